//! The daemon's scripts: lists of system calls that a parked or arriving thread executes.
//!
//! The protocol is [`dunix_guest_abi::moving`]'s. Everything here works on the script region and the
//! stack only, because at an arrival the daemon overwrites the shim's data meanwhile.

use crate::arch::syscall;
use crate::calls::mm::aio;
use crate::{arrive, host, interval, park};
use core::ops::Range;
use core::sync::atomic::{AtomicU32, Ordering};
use dunix_guest_abi::layout::{ARRIVAL_END, SCRIPT_CALLS, SCRIPT_END, SCRIPT_START};
use dunix_guest_abi::moving::{
    CALL_STOP_ON_ERROR, CALL_STOP_ON_SUCCESS, SCRIPT_AWAIT_REQUESTS, SCRIPT_AWAIT_TIMER,
    SCRIPT_CALLS_MAX, SCRIPT_CLONE, SCRIPT_FORK, SCRIPT_RESUME, SCRIPT_START_REAL, ScriptCall,
    ScriptHeader, wake_bit,
};
use dunix_shim_core::futex::FUTEX_WAIT_BITSET;
use dunix_shim_core::{Errno, nr};

const HEADER: *mut ScriptHeader = SCRIPT_START as *mut ScriptHeader;
const CALLS: *mut ScriptCall = SCRIPT_CALLS as *mut ScriptCall;

/// Who runs scripts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// A thread in [`crate::park`], on its shim stack.
    Parked,
    /// A thread of [`crate::arrive`], on an arrival stack.
    Arriving,
}

/// Whether the script region is there. Forked children inherit both, and arrivals get both.
static IS_MAPPED: AtomicU32 = AtomicU32::new(0);

/// Maps the script region if no thread has yet.
///
/// # Errors
/// `ENOMEM`.
pub(crate) fn map() -> Result<(), Errno> {
    if IS_MAPPED.load(Ordering::Acquire) == 0 {
        match map_range(SCRIPT_END) {
            Ok(()) | Err(Errno::EEXIST) => IS_MAPPED.store(1, Ordering::Release),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Maps the script region and the stacks of an arrival.
///
/// # Errors
/// `ENOMEM`.
pub(crate) fn map_for_arrival() -> Result<(), Errno> {
    map_range(ARRIVAL_END)
}

fn map_range(end: u64) -> Result<(), Errno> {
    let flags =
        host::MAP_PRIVATE | host::MAP_ANONYMOUS | host::MAP_NORESERVE | host::MAP_FIXED_NOREPLACE;
    let prot = host::PROT_READ | host::PROT_WRITE;
    // SAFETY: never replaces a mapping.
    unsafe { host::mmap(SCRIPT_START, end - SCRIPT_START, prot, flags, -1, 0) }.map(|_| ())
}

/// The header, as the daemon and the shim left it.
pub(crate) fn header() -> ScriptHeader {
    // SAFETY: mapped since the first park or the arrival; volatile, because the daemon writes it.
    unsafe { HEADER.read_volatile() }
}

/// Notes at an arrival which slot the process has.
pub(crate) fn set_slot(slot: u32) {
    // SAFETY: mapped, and the daemon writes only after the first ring.
    unsafe { (&raw mut (*HEADER).slot).write_volatile(slot) };
}

/// Runs the script that `command_seq`'s value `seen` published, if it is `owner`'s and new; returns
/// how many calls were done.
pub(crate) fn run(owner: u32, seen: u32, role: Role) -> Option<u32> {
    let header = header();
    if header.owner != owner || header.serial != seen || header.finished == seen {
        return None;
    }
    let calls = 0..header.count.min(SCRIPT_CALLS_MAX);
    let done = perform(calls, role, |done| end(done, seen), park::resumed);
    end(done, seen);
    Some(done)
}

/// Does the calls of a thread that the call at this index has made; returns its TID, unless it has resumed.
pub(crate) fn run_own(made_at: u32) -> u64 {
    // SAFETY: inside the region, which stays as it is until this thread has rung.
    let made_by = unsafe { CALLS.add(made_at as usize).read_volatile() };
    perform(made_at + 1..behind(made_at, &made_by), Role::Arriving, drop, park::parked);
    made_by.args[0]
}

/// Sleeps until there may be a later script than `seen` for this thread, or a thaw.
pub(crate) fn wait(command_seq: &AtomicU32, seen: u32, tid: u32) {
    let (word, bit) = (command_seq.as_ptr() as u64, wake_bit(tid).into());
    // SAFETY: the word is alive during the call.
    let _ = unsafe { host::call(nr::FUTEX, [word, FUTEX_WAIT_BITSET, seen.into(), 0, 0, bit]) };
}

/// Does calls, and returns the index behind the last that it did. A thread that resumes or forks tells that to `leaving` before; the former goes on in `resumed`.
fn perform(calls: Range<u32>, role: Role, leaving: impl Fn(u32), resumed: park::Waiting) -> u32 {
    let mut next = calls.start;
    while next < calls.end {
        let at = next;
        // SAFETY: below the limit, hence inside the region.
        let call = unsafe { CALLS.add(at as usize) };
        // SAFETY: as above; volatile, because the daemon wrote it.
        let wanted = unsafe { call.read_volatile() };
        // SAFETY: as above.
        let note = |result| unsafe { (&raw mut (*call).result).write_volatile(result) };
        next = behind(at, &wanted);
        let result = match wanted.nr {
            SCRIPT_CLONE if role == Role::Arriving => arrive::clone(wanted.args, at),
            SCRIPT_RESUME if role == Role::Arriving && next == calls.end => {
                arrive::resume(wanted.args, resumed, || {
                    note(0);
                    leaving(next);
                })
            }
            SCRIPT_FORK if role == Role::Arriving && next == calls.end => {
                // First: the child has a copy of this script, and is not to take it for a new one.
                leaving(next);
                arrive::fork(wanted.args[0])
            }
            _ => execute(&wanted, role),
        };
        note(result);
        let ends_it =
            if Errno::check(result).is_ok() { CALL_STOP_ON_SUCCESS } else { CALL_STOP_ON_ERROR };
        if wanted.flags & ends_it != 0 {
            break;
        }
    }
    next
}

/// The index behind a call, and behind those of the thread that it makes.
fn behind(at: u32, call: &ScriptCall) -> u32 {
    let its = if call.nr == SCRIPT_CLONE { host::uint_arg(call.args[3]) } else { 0 };
    (at + 1).saturating_add(its).min(SCRIPT_CALLS_MAX)
}

fn end(done: u32, serial: u32) {
    // SAFETY: mapped, and only the script's owner writes these.
    unsafe {
        (&raw mut (*HEADER).done).write_volatile(done);
        (&raw mut (*HEADER).finished).write_volatile(serial);
    }
}

fn execute(call: &ScriptCall, role: Role) -> i64 {
    match call.nr {
        SCRIPT_START_REAL if role == Role::Parked => interval::start(call.args[0], call.args[1]),
        SCRIPT_AWAIT_TIMER if role == Role::Parked => {
            interval::await_interrupt(call.args[0], call.args[1])
        }
        SCRIPT_AWAIT_REQUESTS if role == Role::Parked => {
            aio::await_requests(call.args[0] != 0).map_or_else(Errno::as_result, |()| 0)
        }
        SCRIPT_CLONE
        | SCRIPT_FORK
        | SCRIPT_RESUME
        | SCRIPT_AWAIT_REQUESTS
        | SCRIPT_START_REAL
        | SCRIPT_AWAIT_TIMER => Errno::EINVAL.as_result(),
        // SAFETY: the daemon, which started this process, answers for what its calls do.
        number => unsafe { syscall(number, call.args) },
    }
}
