//! Calls that change or test a descriptor's object by a name for the descriptor: `/dev/stdout`, `/proc/self/fd/N`, an empty path. If the object is at
//! another node the host would take the placeholder for it, so they become the calls on the descriptor itself, which its home makes.

use super::remote::{self, Attempt};
use super::{Answer, status};
use crate::arch::frame::Context;
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::process::has_daemon;
use crate::thread::Thread;
use dunix_shim_core::{Errno, nr, proc_path};

const AT_SYMLINK_NOFOLLOW: u64 = 0x100;
const AT_EACCESS: u64 = 0x200;

/// Such a call.
pub(super) struct Named {
    fd: i32,
    /// What does the same with a descriptor; access(2) has none.
    number: u64,
    /// The arguments behind the path.
    rest: [u64; 4],
    flags: u64,
}

/// The call, if it names a descriptor that may be of another node.
pub(super) fn far(thread: &Thread, number: u64, args: [u64; 6]) -> Option<Named> {
    let (at, flags, number) = match number {
        nr::CHMOD => (0, 0, nr::FCHMOD),
        nr::FCHMODAT => (1, 0, nr::FCHMOD),
        nr::FCHMODAT2 => (1, args[3], nr::FCHMOD),
        nr::CHOWN => (0, 0, nr::FCHOWN),
        nr::FCHOWNAT => (1, args[4], nr::FCHOWN),
        nr::UTIMENSAT => (1, args[3], nr::UTIMENSAT),
        nr::TRUNCATE => (0, 0, nr::FTRUNCATE),
        nr::SETXATTR => (0, 0, nr::FSETXATTR),
        nr::GETXATTR => (0, 0, nr::FGETXATTR),
        nr::LISTXATTR => (0, 0, nr::FLISTXATTR),
        nr::REMOVEXATTR => (0, 0, nr::FREMOVEXATTR),
        nr::ACCESS => (0, 0, nr::ACCESS),
        nr::FACCESSAT => (1, 0, nr::ACCESS),
        nr::FACCESSAT2 => (1, args[3], nr::ACCESS),
        _ => return None,
    };
    let remote = &thread.process().remote;
    if !has_daemon() || remote.is_empty() || args[at] == 0 {
        return None;
    }
    let mut buffer = [0; 32];
    let fd = match guest::read_str(GuestAddr(args[at]), &mut buffer).ok()? {
        b"" if flags & host::AT_EMPTY_PATH != 0 => host::int_arg(args[0]),
        _ if flags & AT_SYMLINK_NOFOLLOW != 0 => return None,
        path => i32::try_from(proc_path::own_descriptor(path)?).ok()?,
    };
    let rest = [args[at + 1], args[at + 2], args[at + 3], args[at + 4]];
    remote.has(fd).then_some(Named { fd, number, rest, flags })
}

/// Has the home make it, unless the host has the object, too.
pub(super) fn try_handle(
    thread: &Thread,
    context: &Context,
    number: u64,
    args: [u64; 6],
) -> Option<Answer> {
    let Named { fd, number, rest: [a, b, c, d], flags } = far(thread, number, args)?;
    if number == nr::ACCESS {
        let told = remote::status_at_home(thread, context.mask, fd).transpose()?;
        return Some(told.map_or_else(status::failed, |words| may_use(&words, a, flags).into()));
    }
    let fd = host::fd_arg(fd);
    let args = if number == nr::UTIMENSAT { [fd, 0, a, 0, 0, 0] } else { [fd, a, b, c, d, 0] };
    match remote::attempt(thread, context.mask, number, args) {
        Attempt::Ended(result) => Some(Answer::Return(result)),
        Attempt::Here(_) => None,
    }
}

/// access(2) by `struct stat`, as path_resolution(7) has it. Of a user's further groups none count if he has more than 64.
fn may_use(status: &[u64; 18], wanted: u64, flags: u64) -> Result<u64, Errno> {
    let (mode, owner, group) = (status[3], status[3] >> 32, status[4] & 0xffff_ffff);
    let ids =
        if flags & AT_EACCESS == 0 { [nr::GETUID, nr::GETGID] } else { [nr::GETEUID, nr::GETEGID] };
    // SAFETY: only ask.
    let [uid, gid] = ids.map(|number| unsafe { host::call(number, [0; 6]) });
    let is_member = || {
        let mut groups = [u32::MAX; 64];
        let room = [groups.len() as u64, groups.as_mut_ptr() as u64, 0, 0, 0, 0];
        // SAFETY: writes the list only.
        let _ = unsafe { host::call(nr::GETGROUPS, room) };
        core::hint::black_box(groups).iter().any(|his| u64::from(*his) == group)
    };
    let allowed = match uid? {
        0 => 0o6 | u64::from(mode & 0o111 != 0),
        uid if uid == owner => mode >> 6,
        _ if gid? == group || is_member() => mode >> 3,
        _ => mode,
    };
    if wanted & 0o7 & !allowed == 0 { Ok(0) } else { Err(Errno::EACCES) }
}
