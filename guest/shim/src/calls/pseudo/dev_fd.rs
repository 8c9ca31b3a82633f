//! Calls that change or test a descriptor's object by a name for the descriptor: `/dev/stdout`, `/proc/self/fd/N`, an empty path. If the object is at
//! another node the host would take the placeholder for it, so they become the calls on the descriptor itself, which its home makes.

use crate::arch::frame::Context;
use crate::arch::gadget::NOT_BEGUN;
use crate::calls::Answer;
use crate::calls::fs::{path, status};
use crate::calls::io::remote::{self, Attempt};
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::process::has_daemon;
use crate::thread::Thread;
use dunix_shim_core::fcntl::AT_EACCESS;
use dunix_shim_core::paths::{self, Paths, Place};
use dunix_shim_core::stat::Stat;
use dunix_shim_core::{Errno, nr};

/// What does the same as a call with a descriptor; for access(2) and its kin that is access(2).
pub(crate) fn twin_of(number: u64) -> Option<u64> {
    Some(match number {
        nr::CHMOD | nr::FCHMODAT | nr::FCHMODAT2 => nr::FCHMOD,
        nr::CHOWN | nr::FCHOWNAT => nr::FCHOWN,
        nr::UTIME | nr::UTIMES | nr::FUTIMESAT | nr::UTIMENSAT => nr::UTIMENSAT,
        nr::TRUNCATE => nr::FTRUNCATE,
        nr::SETXATTR => nr::FSETXATTR,
        nr::GETXATTR => nr::FGETXATTR,
        nr::LISTXATTR => nr::FLISTXATTR,
        nr::REMOVEXATTR => nr::FREMOVEXATTR,
        nr::ACCESS | nr::FACCESSAT | nr::FACCESSAT2 => nr::ACCESS,
        _ => return None,
    })
}

/// The descriptor that a path of a call names, if it may be of another node.
fn far(thread: &Thread, number: u64, args: [u64; 6], place: Place) -> Option<i32> {
    let remote = &thread.process().remote;
    if !has_daemon() || remote.is_empty() {
        return None;
    }
    let mut buffer = [0; 32];
    let fd = match args[place.at] {
        0 => (number == nr::FUTIMESAT).then(|| host::int_arg(args[0]))?,
        path => match guest::read_str(GuestAddr(path), &mut buffer).ok()? {
            b"" if place.flags & host::AT_EMPTY_PATH != 0 => host::int_arg(args[0]),
            _ if !place.follows() => return None,
            path => i32::try_from(path::own_descriptor(path)?).ok()?,
        },
    };
    remote.has(fd).then_some(fd)
}

/// Has the home make it, unless the host has the object, too.
pub(crate) fn try_handle(
    thread: &Thread,
    context: &Context,
    number: u64,
    args: [u64; 6],
) -> Option<Answer> {
    let twin = twin_of(number)?;
    let Paths::Uses(place) = paths::of(number, &args)? else { return None };
    let fd = far(thread, number, args, place)?;
    let [a, b, c, d] = [1, 2, 3, 4].map(|behind| args[place.at + behind]);
    if twin == nr::ACCESS {
        let told = remote::status_at_home(thread, context.mask, fd).transpose()?;
        let judge = |stat| may_use(&stat, a, place.flags).into();
        return Some(told.map_or_else(status::failed, judge));
    }
    let fd = host::fd_arg(fd);
    let times;
    let args = match number {
        nr::UTIME | nr::UTIMES | nr::FUTIMESAT if a != 0 => {
            times = match times_of(number, GuestAddr(a)) {
                Ok(times) => times,
                Err(error) => return Some(Answer::from(Err(error))),
            };
            [fd, 0, times.as_ptr() as u64, 0, 0, 0]
        }
        _ if twin == nr::UTIMENSAT => [fd, 0, a, 0, 0, 0],
        _ => [fd, a, b, c, d, 0],
    };
    match remote::attempt(thread, context.mask, twin, args) {
        Attempt::Ended(result) => Some(Answer::Return(result)),
        Attempt::Here(_) => None,
    }
}

/// The times of utime(2) or utimes(2), as utimensat(2) takes them.
fn times_of(number: u64, at: GuestAddr) -> Result<[u64; 4], Errno> {
    if number == nr::UTIME {
        return guest::read::<[u64; 2]>(at).map(|[used, changed]| [used, 0, changed, 0]);
    }
    let nanos = |micros: u64| (micros < 1_000_000).then(|| micros * 1000).ok_or(Errno::EINVAL);
    let [used, used_micros, changed, changed_micros] = guest::read::<[u64; 4]>(at)?;
    Ok([used, nanos(used_micros)?, changed, nanos(changed_micros)?])
}

/// Before linkat(2) of a descriptor whose file is at another node only: that node's kernel has to do it, so the process goes there. `None`:
/// it is where it has to be.
pub(crate) fn go_to_linked(thread: &Thread, context: &Context, args: [u64; 6]) -> Option<Answer> {
    let Paths::Names(old, _) = paths::of(nr::LINKAT, &args)? else { return None };
    let fd = far(thread, nr::LINKAT, args, old)?;
    if let Err(error) = remote::status_at_home(thread, context.mask, fd).transpose()? {
        return Some(status::failed(error));
    }
    Some(match remote::go_home(thread, context.mask, fd) {
        Attempt::Here(_) => return None,
        Attempt::Ended(NOT_BEGUN) => Answer::Return(NOT_BEGUN),
        Attempt::Ended(_) => Answer::from(Err(Errno::EXDEV)),
    })
}

/// access(2) by `struct stat`, as path_resolution(7) has it. Of a user's further groups none count if he has more than 64.
pub(super) fn may_use(status: &Stat, wanted: u64, flags: u64) -> Result<u64, Errno> {
    let (mode, owner, group) =
        (u64::from(status.mode), u64::from(status.uid), u64::from(status.gid));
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
