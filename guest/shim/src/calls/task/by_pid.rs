//! Calls on another process or thread, whose number is translated for the host. The call or the caller goes to its node if
//! need be: each kernel knows its own, and what the caller may do.

use super::group_priority;
use crate::arch::frame::Context;
use crate::arch::gadget::NOT_BEGUN;
use crate::calls::Answer;
use crate::calls::io::remote::{self, Attempt};
use crate::calls::locks::lease;
use crate::calls::time::{cpu_time, cpu_timer, overrun};
use crate::doorbell::ring;
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::siblings;
use crate::thread::Thread;
use dunix_guest_abi::doorbell::{OP_FROM_HOST, OP_TO_HOST, TO_MANAGE, TO_WRITE};
use dunix_shim_core::signal::SigSet;
use dunix_shim_core::{Errno, nr};

const PRIO_PROCESS: u32 = 0;
const IOPRIO_WHO_PROCESS: u32 = 1;
const CLONE_NEWPID: u64 = 0x2000_0000;
const CLONE_NEWTIME: u64 = 0x80;
/// A process is on its way to another node. None of these calls fails so by itself.
pub(crate) const LEAVING: Errno = Errno::ESTALE;
/// Stands for any call that nobody makes from afar: its caller [goes there](at_its_node).
pub(crate) const IN_PERSON: u64 = nr::PTRACE;

/// The host's number of a process or thread of the fabric; 0 stays 0 (the caller), and process 1 is each node's own.
///
/// # Errors
/// `ESRCH`: nobody has the number; `EPERM`: he is at another node, whose kernel is not asked.
pub(crate) fn to_host(id: u64) -> Result<u64, Errno> {
    to_host_here(id).map_err(|error| if error == Errno::EREMOTE { Errno::EPERM } else { error })
}

/// The same; `EREMOTE`: he is at another node.
pub(super) fn to_host_here(id: u64) -> Result<u64, Errno> {
    ask_for_host(id, false)
}

/// The same; `is_changed`: [`LEAVING`] if it stands still for a move.
pub(crate) fn ask_for_host(id: u64, is_changed: bool) -> Result<u64, Errno> {
    host_for(id, is_changed.into())
}

/// The same; `purpose`: `a2` of [`OP_TO_HOST`].
fn host_for(id: u64, purpose: u64) -> Result<u64, Errno> {
    match host::uint_arg(id) {
        id @ (0 | 1) => Ok(u64::from(id)),
        // Nobody has it; what is wrong then is the kernel's to say.
        id if id.cast_signed() < 0 => Ok(host::fd_arg(id.cast_signed())),
        id if let Some(own) = siblings::at_host(Thread::current(), id) => Ok(u64::from(own)),
        id => ring(OP_TO_HOST, [u64::from(id), purpose, 0, 0]).map_err(|error| match error {
            Errno::EREMOTE => error,
            Errno::EBUSY => LEAVING,
            _ => Errno::ESRCH,
        }),
    }
}

/// Makes a call with the host's number of a process or thread. What it changes would be lost with one that leaves meanwhile: then it is
/// [made again](at_its_node).
pub(super) fn on_host(
    (number, args): (u64, [u64; 6]),
    id: u64,
    call: impl FnOnce(u64) -> Result<u64, Errno>,
) -> Result<u64, Errno> {
    let is_managed = match number {
        nr::PRLIMIT64 => args[2] != 0,
        nr::SCHED_SETPARAM
        | nr::SCHED_SETSCHEDULER
        | nr::SCHED_SETAFFINITY
        | nr::SCHED_SETATTR
        | nr::SETPRIORITY
        | nr::IOPRIO_SET => true,
        _ => false,
    };
    let purpose = if number == nr::PROCESS_VM_WRITEV { TO_WRITE } else { is_managed.into() };
    let host = host_for(id, if is_managed { TO_MANAGE } else { purpose })?;
    let result = call(host);
    if purpose == 0 && result != Err(Errno::ESRCH) {
        return result;
    }
    match host_for(id, purpose) {
        Ok(now) if now != host => Err(LEAVING),
        Err(error @ (LEAVING | Errno::EREMOTE)) => Err(error),
        _ => result,
    }
}

/// Makes a call on a process or thread, which answers `EREMOTE` if that is another node's: that node makes it if it can, else the
/// caller goes there and makes the call anew. Given are its number, whom it names, and what follows that.
pub(crate) fn at_its_node(
    thread: &Thread,
    mask: SigSet,
    (number, id, [a, b, c]): (u64, u64, [u64; 3]),
    mut call: impl FnMut() -> Result<u64, Errno>,
) -> Answer {
    /// How often the other may have gone on when the caller comes.
    const TURNS_MAX: u32 = 8;
    let later = || {
        lease::pause(thread, mask);
        Answer::Return(NOT_BEGUN)
    };
    for _ in 0..TURNS_MAX {
        match call() {
            Err(Errno::EREMOTE) => {}
            Err(LEAVING) => return later(),
            answer => return answer.into(),
        }
        match remote::reach(thread, mask, number, id, [a, b, c, 0, 0]) {
            Attempt::Ended(result) if result == LEAVING.as_result() => return later(),
            Attempt::Ended(result) => return Answer::Return(result),
            Attempt::Here(_) => {}
        }
    }
    Answer::from(Err(Errno::EPERM))
}

/// The fabric's number of a host process, 0 if it is none of the fabric's.
pub(crate) fn from_host(id: u32) -> u32 {
    match id {
        0 => 0,
        id => ring(OP_FROM_HOST, [u64::from(id), 0, 0, 0]).map_or(0, host::uint_arg),
    }
}

/// Handles a call that names another process.
pub(crate) fn try_handle(
    thread: &Thread,
    context: &Context,
    number: u64,
    args: [u64; 6],
) -> Option<Answer> {
    let at: &[usize] = match number {
        nr::SCHED_SETPARAM
        | nr::SCHED_GETPARAM
        | nr::SCHED_SETSCHEDULER
        | nr::SCHED_GETSCHEDULER
        | nr::SCHED_RR_GET_INTERVAL
        | nr::SCHED_SETAFFINITY
        | nr::SCHED_GETAFFINITY
        | nr::SCHED_SETATTR
        | nr::SCHED_GETATTR
        | nr::PRLIMIT64
        | nr::MOVE_PAGES
        | nr::PROCESS_VM_READV
        | nr::PROCESS_VM_WRITEV => &[0],
        nr::KCMP => &[0, 1],
        nr::GETPRIORITY | nr::SETPRIORITY if host::uint_arg(args[0]) == PRIO_PROCESS => &[1],
        nr::IOPRIO_GET | nr::IOPRIO_SET if host::uint_arg(args[0]) == IOPRIO_WHO_PROCESS => &[1],
        nr::CAPGET | nr::CAPSET => return capabilities(thread, context, number, args),
        nr::TIMER_CREATE => return Some(timer_create(thread, args).into()),
        nr::GET_ROBUST_LIST => return Some(get_robust_list(thread, args).into()),
        nr::UNSHARE if args[0] & (CLONE_NEWPID | CLONE_NEWTIME) != 0 => {
            return Some(Answer::from(Err(Errno::EPERM)));
        }
        nr::GETPRIORITY | nr::SETPRIORITY | nr::IOPRIO_GET | nr::IOPRIO_SET => {
            return group_priority::try_handle(thread, context.mask, number, args);
        }
        _ => return None,
    };
    let [other, a, b, c] = [0, 1, 2, 3].map(|later: usize| args[at[0] + later]);
    let call = || {
        on_host((number, args), other, |host| {
            let mut args = args;
            args[at[0]] = host;
            for &index in &at[1..] {
                args[index] = to_host_here(args[index])?;
            }
            // SAFETY: the guest's own call; none of these waits.
            unsafe { host::call(number, args) }
        })
    };
    Some(at_its_node(thread, context.mask, (number, other, [a, b, c]), call))
}

/// capget(2) and capset(2): the header names a thread, even if it is the caller.
fn capabilities(
    thread: &Thread,
    context: &Context,
    number: u64,
    mut args: [u64; 6],
) -> Option<Answer> {
    // `struct __user_cap_header_struct`: what cannot be read is the host's to refuse.
    let [version, pid]: [u32; 2] = guest::read(GuestAddr(args[0])).ok()?;
    if pid.cast_signed() <= 0 {
        return None;
    }
    let at = GuestAddr(args[0]);
    Some(at_its_node(thread, context.mask, (number, u64::from(pid), [0; 3]), || {
        let mut header = [version, host::uint_arg(to_host_here(u64::from(pid))?)];
        args[0] = header.as_mut_ptr() as u64;
        // SAFETY: reads and writes the header, and the guest's own data.
        let result = unsafe { host::call(number, args) };
        // The kernel may tell the version that it prefers.
        let preferred = core::hint::black_box(header[0]);
        if preferred != version {
            let _ = guest::write(at, &preferred);
        }
        result
    }))
}

/// timer_create(2): `SIGEV_THREAD_ID` names a thread.
fn timer_create(thread: &Thread, mut args: [u64; 6]) -> Result<u64, Errno> {
    const SIGEV_THREAD_ID: u32 = 4;
    /// `struct sigevent`: value, signal and kind, thread.
    const KIND_AT: usize = 3;
    const THREAD_AT: usize = 4;
    let mut event = guest::read::<[u32; 16]>(GuestAddr(args[1])).ok();
    if let Some(event) = event.as_mut().filter(|event| event[KIND_AT] == SIGEV_THREAD_ID) {
        let host = to_host(u64::from(event[THREAD_AT])).map_err(|_| Errno::EINVAL)?;
        event[THREAD_AT] = host::uint_arg(host);
        args[1] = event.as_ptr() as u64;
    }
    let clock = host::uint_arg(args[0]);
    args[0] = cpu_time::clock_of_timer(thread, clock)?;
    // SAFETY: reads the structure, writes the guest's timer id.
    let result = unsafe { host::call(nr::TIMER_CREATE, args) }?;
    let timer = guest::read::<u32>(GuestAddr(args[2]))?;
    // Its parent may have had one of this number.
    overrun::note(thread, timer, 0);
    cpu_timer::note(thread, timer, clock);
    Ok(result)
}

fn get_robust_list(thread: &Thread, args: [u64; 6]) -> Result<u64, Errno> {
    let id = host::uint_arg(args[0]);
    if id != 0 && id != thread.tid.get() {
        return Err(Errno::EPERM);
    }
    let (head, bytes) = thread.robust.get();
    guest::write(GuestAddr(args[2]), &bytes)?;
    guest::write(GuestAddr(args[1]), &head)?;
    Ok(0)
}
