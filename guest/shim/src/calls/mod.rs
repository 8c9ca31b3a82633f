//! Trapped system calls: one folder per subject, one place that chooses.
//!
//! What is not named here is passed on: issued unchanged in the guest's own context.
//!
//! - [`task`] - processes and threads, from fork to wait
//! - [`mm`] - mappings, shared memory, futexes
//! - [`fs`] - calls that take a path
//! - [`pseudo`] - /proc and /dev
//! - [`io`] - descriptors, here and at other nodes
//! - [`locks`] - locks and leases of files
//! - [`net`] - sockets
//! - [`time`] - clocks, and waits that a move or signal meets

mod fs;
pub(crate) mod io;
pub(crate) mod locks;
pub(crate) mod mm;
pub(crate) mod net;
pub(crate) mod pseudo;
pub(crate) mod quick;
pub(crate) mod task;
pub(crate) mod time;

use crate::arch::frame::Context;
use crate::arch::gadget;
use crate::baseline;
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::park;
use crate::process::has_daemon;
use crate::restart;
use crate::signal::{action, deliver, mask, restore};
use crate::thread::Thread;
use core::sync::atomic::{AtomicBool, Ordering};
use dunix_shim_core::signal::SigSet;
use dunix_shim_core::{Errno, nr};
use fs::{
    entries, fanotify, getcwd, inotify, mount, path, recalled, removed, rename, stale, status,
    tmpfile, truncate,
};
use io::{append, copy, descriptor, epoll, records, remote, splice, sync, terminal};
use locks::{flock, lease, record_lock};
use mm::{aio, ipc, limit, memory, mempolicy, pi_futex, robust, shared_memory};
use net::{receive, socket, unix};
use pseudo::{dev_fd, dev_shm, links, rewound};
use task::{
    by_pid, clone3, exec, exit, fork, ids, kill, landlock, pidfd, ptrace, seccomp, signalfd, wait,
};
use time::{cpu_time, last_look, overrun, passed, poll, timed, uninterruptible};

/// How a trapped call ends.
#[derive(Clone, Copy)]
pub(crate) enum Answer {
    /// The guest sees this result; [`gadget::NOT_BEGUN`] makes the call anew after the handler.
    Return(i64),
    /// The guest sees this, whatever it is: groups are negative numbers (`F_GETOWN`).
    Number(i64),
    /// The call is issued unchanged from the stub.
    PassOn,
    /// A signal came while the shim waited for the daemon: signal(7) decides.
    Interrupted,
    /// The call ran under this mask, and signals that it let in are noted.
    UnderMask(i64, SigSet),
}

impl From<Result<u64, Errno>> for Answer {
    fn from(result: Result<u64, Errno>) -> Answer {
        Answer::Return(match result {
            Ok(value) => value.cast_signed(),
            Err(error) => error.as_result(),
        })
    }
}

/// Handles the call that trapped in `context`.
pub(crate) fn handle(thread: &Thread, context: &mut Context) {
    let (number, args) = context.call();
    handle_with(thread, context, number, args);
}

/// The same with arguments that may differ from the guest's registers.
fn handle_with(thread: &Thread, context: &mut Context, number: u64, args: [u64; 6]) {
    let (answer, parks) = loop {
        let parks = park::count();
        let answer = if uninterruptible::is_one(number, args) {
            let dispatch = |context: &mut Context| dispatch(thread, context, number, args);
            uninterruptible::handle(thread, context, (number, args), dispatch)
        } else {
            dispatch(thread, context, number, args)
        };
        // A signal that met the guest before its call would not end the wait.
        let goes_on = matches!(answer, Answer::Return(gadget::NOT_BEGUN))
            && thread.has_waited.get()
            && thread.first_noted().is_none()
            && park::count() != parks;
        if !goes_on {
            break (answer, parks);
        }
    };
    conclude(thread, context, answer);
    // The move signal may have come where it ended nothing.
    crate::vdso::park_if_asked(thread, context);
    passed::leave_if_remote(thread, context, parks);
    deliver::finish(thread, context);
    mask::restore_saved(thread, context);
}

/// Gives a context behind its call the answer.
fn conclude(thread: &Thread, context: &mut Context, answer: Answer) {
    let is_interrupted = match answer {
        Answer::Return(gadget::NOT_BEGUN) => thread.has_waited.get() && !deliver::restarts(thread),
        Answer::Interrupted => !deliver::restarts(thread),
        Answer::Return(result) | Answer::UnderMask(result, _) => result == deliver::INTERRUPTED,
        Answer::Number(_) | Answer::PassOn => false,
    };
    let instead = (is_interrupted && has_daemon()).then(|| last_look::instead(thread, context));
    match (instead.flatten(), answer) {
        (Some(gadget::NOT_BEGUN), _) => context.rewind_call(),
        (Some(result), _) => context.set_result(result),
        (None, Answer::UnderMask(result, mask)) => {
            context.set_result(result);
            context.mask = mask;
        }
        (None, _) if is_interrupted => context.set_result(deliver::INTERRUPTED),
        (None, Answer::PassOn) => passed::pass_on(thread, context),
        (None, Answer::Return(gadget::NOT_BEGUN) | Answer::Interrupted) => context.rewind_call(),
        (None, Answer::Return(result) | Answer::Number(result)) => context.set_result(result),
    }
    thread.has_waited.set(false);
}

/// Issues a call with the guest's signals accepted, and changed arguments.
///
/// # Safety
/// As for a plain system call.
pub(crate) unsafe fn blocking(context: &Context, nr: u64, args: [u64; 6]) -> Answer {
    let request = gadget::Request { mask: context.mask, nr, args };
    // SAFETY: forwarded from the caller.
    Answer::Return(unsafe { gadget::interruptible(&request) })
}

/// The same for a call whose path may mean something else at another node.
///
/// # Safety
/// As for a plain system call.
pub(crate) unsafe fn blocking_here(context: &Context, nr: u64, args: [u64; 6]) -> Answer {
    let request = gadget::Request { mask: context.mask, nr, args };
    // SAFETY: forwarded from the caller.
    let result = unsafe { restart::here(Thread::current(), &request) };
    truncate::after_call(Thread::current(), &request, result);
    Answer::Return(result)
}

fn dispatch(thread: &Thread, context: &mut Context, number: u64, args: [u64; 6]) -> Answer {
    let Some(paths) = dunix_shim_core::paths::of(number, &args).filter(|_| has_daemon()) else {
        return dispatch_once(thread, context, number, args);
    };
    if number == nr::TRUNCATE {
        truncate::gather(thread, GuestAddr(args[0]));
    }
    let mut call = || {
        stale::outlast(paths, args, || match dispatch_once(thread, context, number, args) {
            // SAFETY: the guest's own call.
            Answer::PassOn => unsafe { blocking_here(context, number, args) },
            answer => answer,
        })
    };
    let answer = match call() {
        Answer::Return(result)
            if recalled::may_be_owner(number, result) && recalled::learn_owners(paths, args) =>
        {
            call()
        }
        answer => answer,
    };
    match answer {
        Answer::Return(result) if removed::may_be_it(result) => {
            removed::answer(thread, context.mask, paths, args).unwrap_or(answer)
        }
        Answer::Return(result) if links::may_be_it(number, args, result) => {
            links::follow(number, args, |args| dispatch(thread, context, number, args))
                .unwrap_or(answer)
        }
        _ => answer,
    }
}

fn dispatch_once(thread: &Thread, context: &mut Context, number: u64, args: [u64; 6]) -> Answer {
    if number == nr::LINKAT
        && let Some(answer) = dev_fd::go_to_linked(thread, context, args)
    {
        return answer;
    }
    if matches!(number, nr::LINK | nr::LINKAT) && has_daemon() {
        recalled::learn_linked(number, args);
    }
    if has_daemon() && dev_shm::may_concern(number, args) {
        let here = |context: &mut Context| dispatch_here(thread, context, number, args);
        return dev_shm::handle(thread, context, (number, args), here);
    }
    dispatch_here(thread, context, number, args)
}

/// The same for a call whose paths mean at this node what they do in the fabric.
fn dispatch_here(thread: &Thread, context: &mut Context, number: u64, args: [u64; 6]) -> Answer {
    if let Some(answer) = ipc::follow(thread, context, number, args) {
        return answer;
    }
    if baseline::makes_text(number, &args)
        && let Some(answer) = baseline::try_map(thread, number, args)
    {
        return answer;
    }
    match number {
        nr::RT_SIGACTION => action::rt_sigaction(thread, args, true).into(),
        nr::RT_SIGPROCMASK => mask::rt_sigprocmask(thread, context, args).into(),
        nr::RT_SIGPENDING => mask::rt_sigpending(thread, context, args).into(),
        nr::RT_SIGRETURN => {
            restore::rt_sigreturn(thread, context);
            Answer::Return(Errno::EFAULT.as_result())
        }
        nr::SIGALTSTACK => action::sigaltstack(thread, context, args).into(),
        nr::RT_SIGSUSPEND => mask::rt_sigsuspend(thread, context, args),
        nr::POLL | nr::PPOLL | nr::SELECT | nr::PSELECT6
            if has_daemon() && !thread.process().remote.is_empty() =>
        {
            poll::try_handle(thread, context, number, args)
                .or_else(|| timed::try_handle(thread, context, number, args))
                .unwrap_or(Answer::PassOn)
        }
        nr::FUTEX if has_daemon() => pi_futex::try_handle(thread, context, args)
            .or_else(|| memory::try_wake_op(args))
            .or_else(|| timed::try_handle(thread, context, number, args))
            .unwrap_or(Answer::PassOn),
        _ if timed::is_timed(number) => {
            timed::try_handle(thread, context, number, args).unwrap_or(Answer::PassOn)
        }
        nr::RECVMMSG if !thread.process().remote.has(host::int_arg(args[0])) => {
            receive::try_handle(thread, context, number, args).unwrap_or(Answer::PassOn)
        }
        nr::RECVMSG if !has_daemon() => {
            receive::try_handle(thread, context, number, args).unwrap_or(Answer::PassOn)
        }
        nr::RT_SIGTIMEDWAIT => mask::rt_sigtimedwait(thread, context, args),
        nr::SIGNALFD | nr::SIGNALFD4 => signalfd::open(thread, number, args).into(),
        nr::CLONE => fork::clone(thread, context, args).into(),
        nr::CLONE3 => clone3::clone3(thread, context, args).into(),
        nr::FORK => fork::clone(thread, context, [fork::SIGCHLD, 0, 0, 0, 0, 0]).into(),
        nr::VFORK => fork::clone(thread, context, [fork::VFORK_FLAGS, 0, 0, 0, 0, 0]).into(),
        nr::EXECVE => exec::execve(thread, context, args),
        nr::EXECVEAT => exec::execveat(thread, context.mask, args),
        nr::EXIT => exit::exit(thread, args[0]),
        nr::EXIT_GROUP => exit::exit_group(thread, args[0]),
        nr::GETPID => Answer::Return(i64::from(thread.process().pid())),
        nr::GETTID => Answer::Return(i64::from(thread.tid.get())),
        nr::PTRACE => ptrace::ptrace(thread, context, args),
        // Every child, program or parent makes these, and would fault in the text that the last arm goes through.
        nr::SET_ROBUST_LIST if has_daemon() => robust::set_robust_list(thread, args).into(),
        nr::WAIT4 if has_daemon() => wait::wait4(thread, context, args),
        nr::WAITID if has_daemon() => wait::waitid(thread, context, args),
        nr::RSEQ => rseq(thread, args).into(),
        nr::LANDLOCK_CREATE_RULESET => landlock::create_ruleset(args),
        nr::LANDLOCK_RESTRICT_SELF => landlock::restrict_self(thread, args),
        nr::MBIND => mempolicy::bind(),
        nr::SECCOMP => seccomp::seccomp(thread, args),
        nr::PRCTL => seccomp::prctl(thread, args),
        nr::ARCH_PRCTL => arch_prctl(args),
        nr::MMAP if has_daemon() && shared_memory::is_about_place(thread, &args) => {
            memory::try_handle(number, args)
                .or_else(|| shared_memory::follow(thread, context, args))
                .unwrap_or(Answer::PassOn)
        }
        nr::MPROTECT | nr::PKEY_MPROTECT if shared_memory::unprotects(&args) => {
            memory::try_handle(number, args)
                .or_else(|| shared_memory::unprotect(thread, context, args))
                .unwrap_or(Answer::PassOn)
        }
        nr::MMAP
        | nr::MUNMAP
        | nr::MPROTECT
        | nr::PKEY_MPROTECT
        | nr::MADVISE
        | nr::MLOCK
        | nr::MLOCK2
        | nr::MLOCKALL
        | nr::MUNLOCKALL
        | nr::PKEY_ALLOC
        | nr::MREMAP
        | nr::REMAP_FILE_PAGES
        | nr::SHMAT => memory::try_handle(number, args).unwrap_or(Answer::PassOn),
        nr::FSTAT | nr::STAT | nr::LSTAT | nr::NEWFSTATAT | nr::STATX if has_daemon() => {
            status::handle(thread, context, number, args)
        }
        _ => dev_fd::try_handle(thread, context, number, args)
            .or_else(|| path::try_handle(thread, context, number, args))
            .or_else(|| has_daemon().then(|| with_daemon(thread, context, number, args))?)
            .unwrap_or(Answer::PassOn),
    }
}

/// The calls that differ only if there is a fabric.
fn with_daemon(thread: &Thread, context: &Context, number: u64, args: [u64; 6]) -> Option<Answer> {
    if let Some(answer) = terminal::stopped(thread, context, number, args) {
        return Some(answer);
    }
    if terminal::sets_async(number, args) {
        terminal::choose_owner(thread, args[0]);
    }
    match number {
        nr::READ | nr::READV | nr::PREADV2
            if thread.process().record_fds.has(host::int_arg(args[0])) =>
        {
            return Some(records::read(thread, context, number, args));
        }
        nr::LSEEK
            if rewound::may_be(thread, args)
                && let Some(answer) = rewound::try_seek(thread, context.mask, args) =>
        {
            return Some(answer);
        }
        nr::READ | nr::READV | nr::WRITE | nr::WRITEV | nr::LSEEK => {
            return remote::takes(thread, number, &args)
                .then(|| remote::execute(thread, context, number, args));
        }
        nr::IOCTL => return Some(terminal::ioctl(thread, context, args)),
        nr::SENDFILE | nr::SPLICE | nr::COPY_FILE_RANGE | nr::VMSPLICE | nr::TEE => {
            return copy::between(thread, context.mask, number, args)
                .or_else(|| splice::try_wait(thread, context.mask, number, args))
                .map(Answer::Return);
        }
        nr::CONNECT if unix::Name::of(args).is_some() => {
            return Some(unix::connect(thread, context, args));
        }
        nr::BIND if socket::names_own_port(args) => {
            return Some(socket::bind_port(thread, context, args));
        }
        nr::SENDTO | nr::SENDMSG if let Some(letter) = unix::Letter::of(number, args) => {
            return Some(Answer::Return(unix::send(thread, context, number, args, &letter)));
        }
        nr::SENDMMSG if unix::has_letters(args) => {
            return Some(Answer::Return(unix::send_all(thread, context, args)));
        }
        nr::INOTIFY_ADD_WATCH if inotify::goes_home(thread, context.mask, args) => {
            return Some(Answer::Return(crate::arch::gadget::NOT_BEGUN));
        }
        nr::FLOCK if let Some(answer) = flock::try_lock(thread, context, args) => {
            return Some(answer);
        }
        _ if remote::takes(thread, number, &args) => {
            let whole = receive::try_handle(thread, context, number, args);
            return Some(whole.unwrap_or_else(|| remote::execute(thread, context, number, args)));
        }
        nr::SHMGET | nr::SEMGET | nr::MSGGET | nr::MQ_OPEN | nr::MQ_UNLINK => {
            return Some(ipc::get(thread, context, number, args));
        }
        nr::MOUNT | nr::UMOUNT2 | nr::MOVE_MOUNT => {
            return Some(mount::handle(thread, context, number, args));
        }
        nr::TIMER_SETTIME | nr::TIMER_GETOVERRUN => {
            return Some(overrun::handle(thread, number, args).into());
        }
        nr::IO_SETUP => return Some(aio::setup(args).into()),
        nr::IO_DESTROY => return Some(aio::destroy(args).into()),
        nr::IO_SUBMIT => return Some(aio::submit(thread, context.mask, args)),
        nr::PWRITEV2 => return append::try_write(number, args).map(Answer::Return),
        nr::LINKAT => return Some(tmpfile::link(context, args)),
        nr::FLOCK => return None,
        nr::TRUNCATE => return Some(lease::truncate(thread, context, args)),
        nr::CHDIR => {
            // SAFETY: the guest's own call.
            let answer = unsafe { blocking_here(context, number, args) };
            dev_shm::note_directory();
            return Some(answer);
        }
        nr::FCHDIR => return Some(removed::fchdir(thread, context, args)),
        nr::SYNC | nr::SYNCFS => return Some(sync::sync(thread, number, args).into()),
        nr::SYSINFO => return Some(limit::sysinfo(GuestAddr(args[0]), limit::bytes()?).into()),
        nr::SETUID | nr::SETREUID | nr::SETRESUID => {
            crate::filter::widen_ahead(thread.process());
            return None;
        }
        nr::GETCWD => return Some(getcwd::getcwd(args)),
        nr::RENAME | nr::RENAMEAT | nr::RENAMEAT2 => {
            return Some(rename::rename(context, number, args));
        }
        nr::INOTIFY_ADD_WATCH => return Some(inotify::add(GuestAddr(args[1]), args[2])),
        nr::FANOTIFY_INIT => return Some(fanotify::init(thread, args).into()),
        nr::FANOTIFY_MARK => return Some(fanotify::mark(args)),
        nr::EPOLL_CTL => return epoll::refused(thread, args).map(|error| Answer::from(Err(error))),
        nr::GETDENTS64 => return Some(entries::getdents64(thread, context, args)),
        _ if descriptor::is_open(number) => {
            return Some(descriptor::opened(thread, context, number, args));
        }
        _ => {}
    }
    record_lock::try_handle(thread, context, number, args)
        .or_else(|| descriptor::try_handle(thread, context, number, args))
        .or_else(|| ids::try_handle(thread, number, args))
        .or_else(|| kill::try_handle(thread, number, args))
        .or_else(|| pidfd::try_handle(thread, context, number, args))
        .or_else(|| cpu_time::try_handle(thread, context, number, args))
        .or_else(|| socket::try_handle(thread, context, number, args))
        .or_else(|| ipc::try_handle(number, args))
        .or_else(|| by_pid::try_handle(thread, context, number, args))
}

/// rseq(2): the kernel's, with what it registers noted for a move.
fn rseq(thread: &Thread, args: [u64; 6]) -> Result<u64, Errno> {
    const RSEQ_FLAG_UNREGISTER: u64 = 1;
    // SAFETY: the guest's own call.
    let result = unsafe { host::call(nr::RSEQ, args) }?;
    let is_gone = args[2] & RSEQ_FLAG_UNREGISTER != 0;
    let area = (args[0], host::uint_arg(args[1]), host::uint_arg(args[3]));
    thread.rseq.set(if is_gone { (0, 0, 0) } else { area });
    Ok(result)
}

/// See [`PARK_TILES`](dunix_guest_abi::moving::PARK_TILES). As the kernel's permission, a child has it, and a new program has not.
static HAS_TILES: AtomicBool = AtomicBool::new(false);

pub(crate) fn has_tiles() -> bool {
    HAS_TILES.load(Ordering::Relaxed)
}

/// GS belongs to the shim.
fn arch_prctl(args: [u64; 6]) -> Answer {
    const ARCH_SET_GS: u64 = 0x1001;
    const ARCH_GET_GS: u64 = 0x1004;
    const ARCH_REQ_XCOMP_PERM: u64 = 0x1023;
    match u64::from(host::uint_arg(args[0])) {
        ARCH_REQ_XCOMP_PERM => {
            // SAFETY: the guest's own call, which has numbers only.
            let asked = unsafe { host::call(nr::ARCH_PRCTL, args) };
            HAS_TILES.fetch_or(asked.is_ok(), Ordering::Relaxed);
            asked.into()
        }
        ARCH_SET_GS => Answer::Return(Errno::EPERM.as_result()),
        ARCH_GET_GS => guest::write(GuestAddr(args[1]), &0_u64).map(|()| 0).into(),
        _ => Answer::PassOn,
    }
}
