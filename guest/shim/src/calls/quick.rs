//! Which calls of a rewritten site need nothing of the shim, or nothing that waits.
//!
//! Each answer is that of [`super::dispatch`], or [`Quick::Trap`], which asks it.

use super::{
    Answer, descriptor, entries, epoll, fifo, ids, lease, memory_names, nameless, path, poll,
    priority, robust, socket, spread, status,
};
use crate::arch::fast;
use crate::doorbell::slot;
use crate::fast::{Quick, rt_sigaction, rt_sigprocmask};
use crate::host;
use crate::process::has_daemon;
use crate::thread::Thread;
use core::sync::atomic::Ordering;
use dunix_guest_abi::arena::{SLOT_BACKGROUND, SLOT_PARK};
use dunix_shim_core::fcntl::{F_DUPFD, F_DUPFD_CLOEXEC};
use dunix_shim_core::nr;
use dunix_shim_core::paths::{self, Paths};

const TCGETS: u32 = 0x5401;
const TIOCGWINSZ: u32 = 0x5413;
const FIONREAD: u32 = 0x541b;

/// The calls that [`decide`] knows, but for those that begin in machine code. One that is missing here always traps.
pub(crate) const CALLS: &[u64] = &[
    nr::ACCEPT,
    nr::ACCEPT4,
    nr::ACCESS,
    nr::CHMOD,
    nr::CHOWN,
    nr::CLOSE,
    nr::COPY_FILE_RANGE,
    nr::DUP,
    nr::DUP2,
    nr::DUP3,
    nr::EPOLL_CTL,
    nr::EPOLL_PWAIT,
    nr::EPOLL_WAIT,
    nr::FACCESSAT,
    nr::FACCESSAT2,
    nr::FCHMODAT,
    nr::FCHOWNAT,
    nr::FCNTL,
    nr::FSTAT,
    nr::FUTEX,
    nr::GETDENTS64,
    nr::GETPGID,
    nr::GETPGRP,
    nr::GETPPID,
    nr::GETSID,
    nr::GETXATTR,
    nr::IOCTL,
    nr::LCHOWN,
    nr::LGETXATTR,
    nr::LINK,
    nr::LISTXATTR,
    nr::LLISTXATTR,
    nr::LSTAT,
    nr::MKDIR,
    nr::MKDIRAT,
    nr::NEWFSTATAT,
    nr::OPEN,
    nr::OPENAT,
    nr::POLL,
    nr::PPOLL,
    nr::PSELECT6,
    nr::READLINK,
    nr::READLINKAT,
    nr::RECVMSG,
    nr::RMDIR,
    nr::RSEQ,
    nr::RT_SIGACTION,
    nr::RT_SIGPROCMASK,
    nr::SENDFILE,
    nr::SENDMSG,
    nr::SENDTO,
    nr::SET_ROBUST_LIST,
    nr::SET_TID_ADDRESS,
    nr::SPLICE,
    nr::STAT,
    nr::STATX,
    nr::SYMLINK,
    nr::SYMLINKAT,
    nr::UNLINK,
    nr::UNLINKAT,
    nr::UTIMENSAT,
];

/// Decides what becomes of a call; it may have been issued already.
pub(crate) fn decide(thread: &Thread, number: u64, args: [u64; 6]) -> Quick {
    match number {
        nr::RT_SIGACTION => rt_sigaction(thread, args),
        nr::RT_SIGPROCMASK => rt_sigprocmask(thread, args),
        nr::READ | nr::WRITE | nr::READV | nr::WRITEV => transfer(thread, host::int_arg(args[0])),
        nr::SENDTO if args[4] != 0 && !socket::goes_at_once(args) => Quick::Trap,
        nr::LSEEK | nr::RECVFROM | nr::SENDTO | nr::ACCEPT | nr::ACCEPT4 => {
            if_near(thread, host::int_arg(args[0]))
        }
        nr::SENDMSG | nr::RECVMSG if socket::is_only_bytes(number, args) => {
            if_near(thread, host::int_arg(args[0]))
        }
        nr::FUTEX if priority::waits_until(args) => Quick::Pass,
        nr::OPEN | nr::OPENAT => open(thread, number, args),
        nr::STAT | nr::LSTAT | nr::NEWFSTATAT | nr::STATX => {
            if is_about_far(thread, number, args) || !path::is_plain(number, args) {
                Quick::Trap
            } else {
                describe(thread, number, args)
            }
        }
        nr::UTIMENSAT if args[1] == 0 => if_near(thread, host::int_arg(args[0])),
        nr::LINK | nr::MKDIR | nr::MKDIRAT | nr::SYMLINK | nr::SYMLINKAT => {
            if memory_names::may_concern(number, args) {
                Quick::Trap
            } else {
                Quick::Pass
            }
        }
        nr::UNLINK
        | nr::UNLINKAT
        | nr::RMDIR
        | nr::ACCESS
        | nr::FACCESSAT
        | nr::FACCESSAT2
        | nr::READLINK
        | nr::READLINKAT
        | nr::CHMOD
        | nr::FCHMODAT
        | nr::CHOWN
        | nr::LCHOWN
        | nr::FCHOWNAT
        | nr::UTIMENSAT
        | nr::GETXATTR
        | nr::LGETXATTR
        | nr::LISTXATTR
        | nr::LLISTXATTR => {
            if is_about_far(thread, number, args) || !path::is_plain(number, args) {
                Quick::Trap
            } else {
                Quick::Pass
            }
        }
        nr::FSTAT => match if_near(thread, host::int_arg(args[0])) {
            Quick::Pass => describe(thread, number, args),
            quick => quick,
        },
        nr::CLOSE => close(thread, host::int_arg(args[0])),
        nr::DUP | nr::DUP2 | nr::DUP3 => duplicate(thread, number, args),
        nr::FCNTL if matches!(host::uint_arg(args[1]).into(), F_DUPFD | F_DUPFD_CLOEXEC) => {
            duplicate(thread, number, args)
        }
        nr::IOCTL if matches!(host::uint_arg(args[1]), TCGETS | TIOCGWINSZ | FIONREAD) => {
            if_near(thread, host::int_arg(args[0]))
        }
        nr::GETPPID | nr::GETPGRP | nr::GETPGID | nr::GETSID => {
            match ids::known(thread, number, args) {
                Some(known) => Ok(known).into(),
                None if has_daemon() => Quick::Trap,
                None => Quick::Pass,
            }
        }
        nr::SET_TID_ADDRESS if has_daemon() => Ok(ids::set_tid_address(thread, args)).into(),
        nr::SET_ROBUST_LIST if has_daemon() => robust::set_robust_list(thread, args).into(),
        nr::SET_TID_ADDRESS | nr::SET_ROBUST_LIST => Quick::Pass,
        nr::RSEQ => super::rseq(thread, args).into(),
        nr::GETDENTS64 => list(thread, args),
        nr::SENDFILE => copy(thread, args[0], args[1]),
        nr::SPLICE | nr::COPY_FILE_RANGE => copy(thread, args[0], args[2]),
        nr::POLL if !waits_for_far(thread, number, args) => Quick::Pass,
        nr::PPOLL if args[3] == 0 && !waits_for_far(thread, number, args) => Quick::Pass,
        nr::PSELECT6 if args[5] == 0 && !waits_for_far(thread, number, args) => Quick::Pass,
        nr::EPOLL_CTL => {
            if has_daemon() && epoll::is_refused(thread, args) {
                Quick::Trap
            } else {
                Quick::Pass
            }
        }
        nr::EPOLL_WAIT => Quick::Pass,
        nr::EPOLL_PWAIT if args[4] == 0 => Quick::Pass,
        _ => Quick::Trap,
    }
}

/// Whether a call with a path names an object of another node by its descriptor. Those with names, such as
/// `/dev/stdin`, are not plain.
fn is_about_far(thread: &Thread, number: u64, args: [u64; 6]) -> bool {
    let has_folder =
        matches!(paths::of(number, &args), Some(Paths::Uses(place)) if place.has_folder);
    has_folder && has_daemon() && thread.process().remote.has(host::int_arg(args[0]))
}

fn waits_for_far(thread: &Thread, number: u64, args: [u64; 6]) -> bool {
    has_daemon() && !thread.process().remote.is_empty() && poll::has_remote(thread, number, args)
}

fn if_near(thread: &Thread, fd: i32) -> Quick {
    if has_daemon() && thread.process().remote.has(fd) { Quick::Trap } else { Quick::Pass }
}

/// read(2), write(2): a process in the background may have to stop, a signalfd's bytes are changed, pages may be elsewhere.
fn transfer(thread: &Thread, fd: i32) -> Quick {
    if !has_daemon() {
        return Quick::Pass;
    }
    let flags = slot(thread.process()).flags.load(Ordering::Relaxed);
    let is_special = thread.process().signalfds.has(fd) || spread::may_be(thread.process(), fd);
    if flags & (SLOT_BACKGROUND | SLOT_PARK) != 0 || is_special {
        return Quick::Trap;
    }
    if_near(thread, fd)
}

/// The same between two descriptors.
fn copy(thread: &Thread, one: u64, other: u64) -> Quick {
    match transfer(thread, host::int_arg(one)) {
        Quick::Pass => transfer(thread, host::int_arg(other)),
        quick => quick,
    }
}

/// stat(2) and kin: the tree's number is the fabric's.
fn describe(thread: &Thread, number: u64, args: [u64; 6]) -> Quick {
    if !status::is_translated() {
        return Quick::Pass;
    }
    // SAFETY: the guest's own call.
    let result = unsafe { fast::call(number, args) };
    if result == 0 {
        status::translate(thread, number, args);
    }
    Quick::Return(result)
}

fn open(thread: &Thread, number: u64, args: [u64; 6]) -> Quick {
    if !path::is_plain(number, args) {
        return Quick::Trap;
    }
    if !has_daemon() {
        return Quick::Pass;
    }
    // SAFETY: the guest's own call.
    let result = unsafe { fast::call(number, args) };
    if fifo::is_elsewhere(result)
        || lease::is_in_the_way(number, args, result)
        || nameless::is_refused(number, args, result)
    {
        return Quick::Trap;
    }
    if let Ok(fd) = i32::try_from(result)
        && fd >= 0
    {
        descriptor::note_opened(thread, fd);
    }
    Quick::Return(result)
}

fn close(thread: &Thread, fd: i32) -> Quick {
    if has_daemon() {
        if thread.process().remote.has(fd) {
            return Quick::Trap;
        }
        descriptor::note_closed(thread.process(), fd);
    }
    Quick::Pass
}

fn duplicate(thread: &Thread, number: u64, args: [u64; 6]) -> Quick {
    if !has_daemon() {
        return Quick::Pass;
    }
    let remote = &thread.process().remote;
    let replaces = matches!(number, nr::DUP2 | nr::DUP3) && remote.has(host::int_arg(args[1]));
    if replaces || remote.has(host::int_arg(args[0])) {
        return Quick::Trap;
    }
    match descriptor::try_handle(thread, number, args) {
        Some(Answer::Return(result)) => Quick::Return(result),
        _ => Quick::Trap,
    }
}

fn list(thread: &Thread, args: [u64; 6]) -> Quick {
    match if_near(thread, host::int_arg(args[0])) {
        Quick::Pass if has_daemon() && entries::is_the_fabrics(thread.process(), args[0]) => {
            Quick::Trap
        }
        quick => quick,
    }
}
