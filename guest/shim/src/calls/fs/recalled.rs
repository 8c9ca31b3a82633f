//! Calls for which a kernel goes by the attributes that it has last heard of, though they were recalled. A look at the file has it ask.
//!
//! Errors are left to the call itself. Who skips the look is judged as he was before the other node's change.

use super::stale::folder_of;
use crate::host;
use dunix_shim_core::paths::{
    self, AT_EMPTY_PATH, AT_NO_AUTOMOUNT, AT_SYMLINK_NOFOLLOW, Paths, Place,
};
use dunix_shim_core::{Errno, nr};

/// Of statx(2). With size or times the kernel would ask after each change of its own, too.
const MODE_LINKS_AND_OWNER: u64 = 0xe;
/// The calls that go by the owner of what their paths name.
const FOR_OWNERS: &[u64] = &[
    nr::CHMOD,
    nr::FCHMODAT,
    nr::FCHMODAT2,
    nr::CHOWN,
    nr::LCHOWN,
    nr::FCHOWNAT,
    nr::UTIME,
    nr::UTIMES,
    nr::FUTIMESAT,
    nr::UTIMENSAT,
    nr::SETXATTR,
    nr::LSETXATTR,
    nr::REMOVEXATTR,
    nr::LREMOVEXATTR,
    nr::UNLINK,
    nr::UNLINKAT,
    nr::RMDIR,
    nr::RENAME,
    nr::RENAMEAT,
    nr::RENAMEAT2,
];

/// link(2), linkat(2): `protected_hardlinks` goes by mode and owner, and a file without names gets none.
pub(crate) fn learn_linked(number: u64, args: [u64; 6]) {
    if let Some(Paths::Names(old, _)) = paths::of(number, &args) {
        look_at(old, args);
    }
}

/// Whether a call may have been refused because of a former owner.
pub(crate) fn may_be_owner(number: u64, result: i64) -> bool {
    result == Errno::EPERM.as_result() && FOR_OWNERS.contains(&number)
}

/// After such a refusal. Returns whether the call's paths name any file.
pub(crate) fn learn_owners(paths: Paths, args: [u64; 6]) -> bool {
    match paths {
        Paths::Uses(place) | Paths::Makes(place) => look_at(place, args),
        Paths::Names(old, new) => look_at(old, args) | look_at(new, args),
    }
}

/// Before what only the owner of a descriptor's file may do.
pub(crate) fn learn_owner(fd: i32) {
    look(host::fd_arg(fd), c"".as_ptr() as u64, AT_EMPTY_PATH);
}

fn look_at(place: Place, args: [u64; 6]) -> bool {
    let flags = place.flags & (AT_EMPTY_PATH | AT_SYMLINK_NOFOLLOW);
    look(folder_of(place, args), args[place.at], flags | AT_NO_AUTOMOUNT)
}

#[inline(never)] // Its room would be on the stack of every call.
fn look(folder: u64, path: u64, flags: u64) -> bool {
    host::statx(folder, path, flags, MODE_LINKS_AND_OWNER, &mut [0; 32]).is_ok()
}
