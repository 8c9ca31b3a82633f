//! Which calls of a rewritten site need nothing of the shim, or nothing that waits.
//!
//! Each answer is that of [`super::dispatch`], or [`Quick::Trap`], which asks it.

use super::fs::{entries, fifo, path, recalled, removed, stale, status, tmpfile, truncate};
use super::io::{descriptor, epoll, terminal};
use super::locks::{lease, record_lock};
use super::mm::{aio, memory, pi_futex, robust, shared_memory, spread};
use super::net::{linger, socket};
use super::pseudo::{dev_shm, links, rewound};
use super::task::ids;
use super::time::{cpu_time, overrun, poll, timed};
use crate::arch::fast;
use crate::calls::io::{copy, splice};
use crate::doorbell::slot;
use crate::fast::{Quick, rt_sigaction, rt_sigprocmask};
use crate::host;
use crate::process::has_daemon;
use crate::thread::Thread;
use core::sync::atomic::Ordering;
use dunix_guest_abi::arena::{SLOT_BACKGROUND, SLOT_PARK};
use dunix_shim_core::fcntl::{
    F_DUPFD, F_DUPFD_CLOEXEC, F_GETFD, F_OFD_SETLK, F_OFD_SETLKW, F_SETFL, F_SETLK, F_SETLKW,
    SEEK_CUR,
};
use dunix_shim_core::io::{FIONBIO, FIONREAD};
use dunix_shim_core::memory::outside;
use dunix_shim_core::paths::{self, Paths};
use dunix_shim_core::socket::MSG_ERRQUEUE;
use dunix_shim_core::{Errno, nr};

const TCGETS: u32 = 0x5401;
const TIOCGWINSZ: u32 = 0x5413;

/// Decides what becomes of a call with this number and these arguments; it may have been issued already.
type Rule = fn(&Thread, u64, [u64; 6]) -> Quick;

/// The rule for calls of a number. Those without one always trap.
pub(crate) fn rule_of(number: u64) -> Option<Rule> {
    /// A match would be one more indirect jump, which is foreseen badly behind a system call.
    static RULES: [Option<Rule>; fast::CLASSES] = {
        let (mut rules, mut number) = ([None; _], 0);
        while number < fast::CLASSES {
            rules[number] = rule(number as u64);
            number += 1;
        }
        rules
    };
    RULES.get(host::to_usize(number)).map_or_else(|| rule(number), |rule| *rule)
}

/// The same, for tables that are worked out before any program starts.
pub(crate) const fn rule(number: u64) -> Option<Rule> {
    Some(match number {
        nr::RT_SIGACTION => |thread, _, args| rt_sigaction(thread, args),
        nr::RT_SIGPROCMASK => |thread, _, args| rt_sigprocmask(thread, args),
        nr::READ
        | nr::WRITE
        | nr::READV
        | nr::WRITEV
        | nr::PREAD64
        | nr::PWRITE64
        | nr::PREADV
        | nr::PWRITEV => {
            |thread, number, args| transfer(thread, number, args, host::int_arg(args[0]))
        }
        nr::RECVFROM => |thread, _, args| if_near_and(args[3] & MSG_ERRQUEUE == 0, thread, args),
        nr::LSEEK => |thread, _, args| if_near_and(!rewound::may_be(thread, args), thread, args),
        nr::SHUTDOWN => {
            |thread, _, args| if_near_and(!socket::half_closes_relay(args), thread, args)
        }
        nr::ACCEPT
        | nr::ACCEPT4
        | nr::FSYNC
        | nr::FDATASYNC
        | nr::SYNC_FILE_RANGE
        | nr::FSTATFS
        | nr::FGETXATTR
        | nr::FLISTXATTR
        | nr::FADVISE64
        | nr::FCHMOD
        | nr::FCHOWN
        | nr::TIMERFD_SETTIME => |thread, _, args| if_near(thread, host::int_arg(args[0])),
        nr::FTRUNCATE => |thread, number, args| {
            if_near_and(!spread::may_use(thread.process(), number, &args), thread, args)
        },
        nr::SENDTO => {
            |thread, _, args| if_near_and(args[4] == 0 || socket::goes_at_once(args), thread, args)
        }
        nr::SENDMSG | nr::RECVMSG => {
            |thread, number, args| if_near_and(socket::is_only_bytes(number, args), thread, args)
        }
        nr::GETSOCKOPT | nr::SETSOCKOPT | nr::GETSOCKNAME | nr::GETPEERNAME => {
            |thread, number, args| if_near_and(socket::is_the_kernels(number, args), thread, args)
        }
        nr::IOCTL => |thread, _, args| control(thread, args),
        nr::MPROTECT => |_, number, args| {
            let is_plain =
                !shared_memory::unprotects(&args) && !crate::baseline::makes_text(number, &args);
            pass_if(outside(args[0], args[1]).is_none() && is_plain)
        },
        nr::MADVISE => |_, _, args| pass_if(memory::is_plain_advice(args)),
        nr::MREMAP => |_, _, args| pass_if(memory::is_plain_remap(args)),
        nr::FUTEX => futex,
        nr::NANOSLEEP | nr::CLOCK_NANOSLEEP => |thread, number, args| {
            pass_if(timed::sleeps_until(number, args) || timed::try_note_end(thread, number, args))
        },
        nr::IO_SUBMIT => {
            |thread, _, args| aio::submit_quickly(thread, args).map_or(Quick::Trap, Quick::Return)
        }
        nr::OPEN | nr::OPENAT => open,
        nr::STAT | nr::LSTAT | nr::NEWFSTATAT | nr::STATX => {
            |thread, number, args| match is_plain(thread, number, args) {
                true => describe(thread, number, args),
                false => Quick::Trap,
            }
        }
        nr::FSTAT => |thread, number, args| match if_near(thread, host::int_arg(args[0])) {
            Quick::Pass => describe(thread, number, args),
            quick => quick,
        },
        nr::UTIMENSAT => |thread, number, args| match args[1] {
            0 => if_near(thread, host::int_arg(args[0])),
            _ => if_plain(thread, number, args),
        },
        nr::LINK => |_, number, args| {
            if has_daemon() {
                recalled::learn_linked(number, args);
            }
            by_path(!dev_shm::may_concern(number, args), number, args)
        },
        nr::MKDIR | nr::MKDIRAT | nr::SYMLINK | nr::SYMLINKAT => {
            |_, number, args| by_path(!dev_shm::may_concern(number, args), number, args)
        }
        nr::UNLINK | nr::UNLINKAT | nr::RMDIR | nr::READLINK | nr::READLINKAT => if_plain,
        nr::ACCESS | nr::FACCESSAT | nr::FACCESSAT2 => if_plain,
        nr::CHMOD | nr::FCHMODAT | nr::CHOWN | nr::LCHOWN | nr::FCHOWNAT => if_plain,
        nr::GETXATTR | nr::LGETXATTR | nr::LISTXATTR | nr::LLISTXATTR => if_plain,
        nr::FCHDIR => |_, number, args| by_path(true, number, args),
        nr::CLOSE => |thread, _, args| close(thread, host::int_arg(args[0])),
        nr::DUP | nr::DUP2 | nr::DUP3 => duplicate,
        nr::FCNTL => |thread, number, args| match host::uint_arg(args[1]).into() {
            F_DUPFD | F_DUPFD_CLOEXEC => duplicate(thread, number, args),
            F_SETFL if terminal::sets_async(number, args) => Quick::Trap,
            F_GETFD..=F_SETFL => if_near(thread, host::int_arg(args[0])),
            F_SETLK | F_SETLKW | F_OFD_SETLK | F_OFD_SETLKW => set_lock(thread, args),
            _ => Quick::Trap,
        },
        nr::GETPPID | nr::GETPGRP | nr::GETPGID | nr::GETSID => {
            |thread, number, args| match ids::known(thread, number, args) {
                Some(known) => Ok(known).into(),
                None => pass_if(!has_daemon()),
            }
        }
        nr::SET_TID_ADDRESS => |thread, _, args| match has_daemon() {
            true => Ok(ids::set_tid_address(thread, args)).into(),
            false => Quick::Pass,
        },
        nr::SET_ROBUST_LIST => |thread, _, args| match has_daemon() {
            true => robust::set_robust_list(thread, args).into(),
            false => Quick::Pass,
        },
        nr::GETRUSAGE => |thread, _, args| match has_daemon() {
            true => cpu_time::getrusage(thread, args).into(),
            false => Quick::Pass,
        },
        nr::TIMER_SETTIME | nr::TIMER_GETOVERRUN => |thread, number, args| match has_daemon() {
            true => overrun::handle(thread, number, args).into(),
            false => Quick::Pass,
        },
        nr::RSEQ => |thread, _, args| super::rseq(thread, args).into(),
        nr::GETDENTS64 => |thread, _, args| list(thread, args),
        nr::SENDFILE => |thread, number, args| copy(thread, number, args, args[1]),
        nr::SPLICE | nr::COPY_FILE_RANGE => {
            |thread, number, args| copy(thread, number, args, args[2])
        }
        nr::POLL => |thread, number, args| pass_if(!waits_for_far(thread, number, args)),
        nr::PPOLL | nr::PSELECT6 => {
            |thread, number, args| match waits_for_far(thread, number, args) {
                true => Quick::Trap,
                false => wait_under(thread, number, args),
            }
        }
        nr::EPOLL_CTL => {
            |thread, _, args| pass_if(!(has_daemon() && epoll::is_refused(thread, args)))
        }
        nr::EPOLL_WAIT => |_, _, _| Quick::Pass,
        nr::EPOLL_PWAIT => wait_under,
        _ => return None,
    })
}

fn pass_if(is_plain: bool) -> Quick {
    if is_plain { Quick::Pass } else { Quick::Trap }
}

/// Whether a call's path is the kernel's alone to look up.
fn is_plain(thread: &Thread, number: u64, args: [u64; 6]) -> bool {
    !is_about_far(thread, number, args) && path::is_plain(number, args)
}

fn if_plain(thread: &Thread, number: u64, args: [u64; 6]) -> Quick {
    by_path(is_plain(thread, number, args), number, args)
}

fn by_path(is_plain: bool, number: u64, args: [u64; 6]) -> Quick {
    if !is_plain || !has_daemon() {
        return pass_if(is_plain);
    }
    issue(number, args).map_or(Quick::Trap, Quick::Return)
}

/// Issues the guest's call; `None` if it turns out to be [`stale`], in what is [`removed`], or led away by [`links`].
fn issue(number: u64, args: [u64; 6]) -> Option<i64> {
    // SAFETY: the guest's own call.
    let result = unsafe { fast::call(number, args) };
    let is_stale = stale::is_it(result) || recalled::may_be_owner(number, result);
    let may_be_far = removed::may_be_it(result) || links::may_be_it(number, args, result);
    (!is_stale && !may_be_far).then_some(result)
}

/// A call whose first argument is a descriptor, and whose others may need nothing of the shim.
fn if_near_and(is_plain: bool, thread: &Thread, args: [u64; 6]) -> Quick {
    if is_plain { if_near(thread, host::int_arg(args[0])) } else { Quick::Trap }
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

/// A wait that may have a mask of its own. Some are the shim's to set if it does wait.
fn wait_under(thread: &Thread, number: u64, args: [u64; 6]) -> Quick {
    if timed::try_note_mask(thread, number, args) {
        return Quick::Pass;
    }
    timed::if_ready(number, args).map_or(Quick::Trap, Quick::Return)
}

fn futex(thread: &Thread, number: u64, args: [u64; 6]) -> Quick {
    if !memory::is_wake_op(args) {
        return pass_if(pi_futex::waits_until(args) || timed::try_note_end(thread, number, args));
    }
    // SAFETY: the guest's own call.
    let result = unsafe { fast::call(nr::FUTEX, args) };
    if result == Errno::EFAULT.as_result() { Quick::Trap } else { Quick::Return(result) }
}

fn if_near(thread: &Thread, fd: i32) -> Quick {
    pass_if(!(has_daemon() && thread.process().remote.may_have(fd)))
}

/// read(2), write(2): a process in the background may have to stop, records are rewritten, pages may be elsewhere.
fn transfer(thread: &Thread, number: u64, args: [u64; 6], fd: i32) -> Quick {
    if !has_daemon() {
        return Quick::Pass;
    }
    let flags = slot(thread.process()).flags.load(Ordering::Relaxed);
    let is_special = thread.process().record_fds.has(fd) || spread::may_be(thread.process(), fd);
    let may_stop = flags & SLOT_BACKGROUND != 0 && terminal::may_stop(thread, number, args);
    if flags & SLOT_PARK != 0 || is_special || may_stop {
        return Quick::Trap;
    }
    if_near(thread, fd)
}

/// The same between the first argument and another descriptor.
fn copy(thread: &Thread, number: u64, args: [u64; 6], other: u64) -> Quick {
    let passes = |fd| matches!(transfer(thread, number, args, host::int_arg(fd)), Quick::Pass);
    let may_wait = || has_daemon() && splice::may_wait(number, args);
    let is_plain = passes(args[0]) && passes(other) && !may_wait();
    if is_plain {
        copy::learn_size(number, args);
    }
    pass_if(is_plain)
}

/// stat(2) and kin: the tree's number is the fabric's.
fn describe(thread: &Thread, number: u64, args: [u64; 6]) -> Quick {
    if !status::is_translated() {
        return Quick::Pass;
    }
    let Some(result) = issue(number, args) else { return Quick::Trap };
    if result == 0 {
        if status::has_old_times(number, args) {
            return Quick::Trap;
        }
        status::translate(thread, number, args);
    }
    Quick::Return(result)
}

fn open(thread: &Thread, number: u64, args: [u64; 6]) -> Quick {
    if !path::is_plain(number, args) || spread::may_be_any() && truncate::empties(number, args) {
        return Quick::Trap;
    }
    if !has_daemon() {
        return Quick::Pass;
    }
    let Some(result) = issue(number, args) else { return Quick::Trap };
    if fifo::is_elsewhere(result)
        || lease::is_in_the_way(number, args, result)
        || tmpfile::is_refused(number, args, result)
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
        if thread.process().remote.has(fd) || linger::may_be(host::fd_arg(fd)) {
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
    descriptor::duplicate(thread.process(), number, args).into()
}

/// ioctl(2). Shells and interpreters ask of each file whether it is a terminal, which the kernel would ask the daemon.
fn control(thread: &Thread, args: [u64; 6]) -> Quick {
    let request = host::uint_arg(args[1]);
    // No terminal, pipe or handle (`O_PATH`) has an offset.
    let is_file = || {
        status::has_volumes()
            && entries::seek(args[0], 0, SEEK_CUR).is_ok()
            && status::is_of_volume(args[0])
    };
    match if_near_and(matches!(request, TCGETS | TIOCGWINSZ | FIONREAD | FIONBIO), thread, args) {
        Quick::Pass if request == TCGETS && is_file() => Err(Errno::ENOTTY).into(),
        Quick::Pass if request == FIONREAD && is_file() => {
            copy::learn_size(nr::IOCTL, args);
            Quick::Pass
        }
        quick => quick,
    }
}

fn set_lock(thread: &Thread, args: [u64; 6]) -> Quick {
    match if_near(thread, host::int_arg(args[0])) {
        Quick::Pass if has_daemon() => {
            record_lock::set_quickly(thread, args).map_or(Quick::Trap, Quick::from)
        }
        quick => quick,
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
