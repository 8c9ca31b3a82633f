//! Calls for which a kernel goes by the attributes that it has last heard of, though they were recalled. A look at the file has it ask.
//!
//! Errors are left to the call itself. Who skips the look is judged as he was before the other node's change.

use crate::host;
use dunix_shim_core::nr;
use dunix_shim_core::paths::{AT_EMPTY_PATH, AT_SYMLINK_FOLLOW, AT_SYMLINK_NOFOLLOW};

const AT_NO_AUTOMOUNT: u64 = 0x800;
/// Of statx(2). With size or times the kernel would ask after each change of its own, too.
const MODE_LINKS_AND_OWNER: u64 = 0xe;

/// link(2), linkat(2): `protected_hardlinks` goes by mode and owner, and a file without names gets none.
pub(super) fn learn_linked(number: u64, args: [u64; 6]) {
    let (folder, path, flags) = match number {
        nr::LINK => (host::AT_FDCWD, args[0], 0),
        _ => (args[0], args[1], args[4]),
    };
    let itself = if flags & AT_SYMLINK_FOLLOW == 0 { AT_SYMLINK_NOFOLLOW } else { 0 };
    look(folder, path, (flags & AT_EMPTY_PATH) | itself | AT_NO_AUTOMOUNT);
}

/// Before what only the owner of a descriptor's file may do.
pub(super) fn learn_owner(fd: i32) {
    look(host::fd_arg(fd), c"".as_ptr() as u64, AT_EMPTY_PATH);
}

#[inline(never)] // Its room would be on the stack of every call.
fn look(folder: u64, path: u64, flags: u64) {
    // `struct statx`
    let mut words = [0u64; 32];
    let args = [folder, path, flags, MODE_LINKS_AND_OWNER, words.as_mut_ptr() as u64, 0];
    // SAFETY: the kernel reads the path, and writes the structure only.
    let _ = unsafe { host::call(nr::STATX, args) };
}
