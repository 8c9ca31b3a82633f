//! Locks that inherit priority (futex(2), `FUTEX_LOCK_PI` and kin): their words hold TIDs of the fabric,
//! which the host's kernel takes for dead threads.
//!
//! ```text
//! 0 --lock--> TID --another locks--> TID | WAITERS --unlock--> 0, and all waiters try again
//! ```
//! Kept: who has the lock, its errors and deadlines, the death of an owner of a robust lock. Lost: the
//! owner's boost, and that the most urgent waiter is next, also of a condition variable. Without a daemon the host does all.

use super::robust;
use crate::arch::frame::Context;
use crate::arch::gadget::{NOT_BEGUN, Request};
use crate::calls::Answer;
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::restart;
use crate::signal::deliver::INTERRUPTED;
use crate::thread::Thread;
use dunix_shim_core::futex::{
    ANY_BIT, FUTEX_CLOCK_REALTIME, FUTEX_OWNER_DIED, FUTEX_PRIVATE, FUTEX_TID_MASK,
    FUTEX_WAIT_BITSET, FUTEX_WAITERS, FUTEX_WAKE,
};
use dunix_shim_core::time::Time;
use dunix_shim_core::{Errno, nr};

const FUTEX_CMP_REQUEUE: u64 = 4;
const FUTEX_LOCK_PI: u64 = 6;
const FUTEX_UNLOCK_PI: u64 = 7;
const FUTEX_TRYLOCK_PI: u64 = 8;
const FUTEX_WAIT_REQUEUE_PI: u64 = 11;
const FUTEX_CMP_REQUEUE_PI: u64 = 12;
const FUTEX_LOCK_PI2: u64 = 13;
const WAIT_REQUEUE_PI_BY_DATE: u64 = FUTEX_WAIT_REQUEUE_PI | FUTEX_CLOCK_REALTIME;
const LOCK_PI2_BY_DATE: u64 = FUTEX_LOCK_PI2 | FUTEX_CLOCK_REALTIME;

/// Handles a call on such a lock, or on a robust one; `None`: it is about an ordinary futex.
pub(crate) fn try_handle(thread: &Thread, context: &Context, args: [u64; 6]) -> Option<Answer> {
    let operation = u64::from(host::uint_arg(args[1]));
    let private = operation & FUTEX_PRIVATE;
    let at = GuestAddr(args[0]);
    // The host refuses other flags.
    match operation & !FUTEX_PRIVATE {
        FUTEX_LOCK_PI | LOCK_PI2_BY_DATE => {
            Some(lock(thread, context, at, private | FUTEX_CLOCK_REALTIME, args[3]))
        }
        FUTEX_LOCK_PI2 => Some(lock(thread, context, at, private, args[3])),
        FUTEX_TRYLOCK_PI => Some(match take(thread, at) {
            Ok(None) => Answer::Return(0),
            Ok(Some(_)) => Answer::from(Err(Errno::EAGAIN)),
            Err(error) => Answer::from(Err(error)),
        }),
        FUTEX_UNLOCK_PI => Some(unlock(thread, at, private).into()),
        FUTEX_WAIT_REQUEUE_PI | WAIT_REQUEUE_PI_BY_DATE => {
            let flags = operation & (FUTEX_PRIVATE | FUTEX_CLOCK_REALTIME);
            Some(wait_then_lock(thread, context, flags, args))
        }
        FUTEX_CMP_REQUEUE_PI => Some(wake_for_lock(private, args).into()),
        _ if robust::may_be_wait(args) => {
            robust::try_wait(thread, context, args, deadline(args[3]).ok()?).map(Answer::Return)
        }
        _ => None,
    }
}

/// Whether a call is an ordinary wait until an instant, which a move does not change: what C libraries make of all waits with a limit.
pub(crate) fn waits_until(args @ [_, operation, _, until, ..]: [u64; 6]) -> bool {
    operation & 0x7f == FUTEX_WAIT_BITSET && until != 0 && !robust::may_be_wait(args)
}

/// Waits as long as it takes: no signal ends it, a handler runs and the call begins anew.
fn lock(thread: &Thread, context: &Context, at: GuestAddr, flags: u64, until: u64) -> Answer {
    let limit = match deadline(until) {
        Ok(limit) => limit,
        Err(error) => return Answer::from(Err(error)),
    };
    let end = limit.as_ref().map_or(0, |end| core::ptr::from_ref(end) as u64);
    loop {
        let held = match take(thread, at).and_then(|held| wait_for(at, held, flags)) {
            Ok(Some(held)) => held,
            Ok(None) => return Answer::Return(0),
            Err(Errno::EAGAIN) => continue,
            Err(error) => return Answer::from(Err(error)),
        };
        let args = [at.0, FUTEX_WAIT_BITSET | flags, u64::from(held), end, 0, ANY_BIT];
        let request = Request { mask: context.mask, nr: nr::FUTEX, args };
        let result = robust::try_wait(thread, context, args, limit).unwrap_or_else(|| {
            // SAFETY: the guest's own call, its end in the shim's memory.
            unsafe { restart::keep(thread, request, None) }.result
        });
        match result {
            INTERRUPTED | NOT_BEGUN => return Answer::Return(NOT_BEGUN),
            result if result == 0 || result == Errno::EAGAIN.as_result() => {}
            result => return Answer::Return(result),
        }
    }
}

/// The wait of a condition variable: who is woken takes the lock himself, instead of being given it.
fn wait_then_lock(thread: &Thread, context: &Context, flags: u64, args: [u64; 6]) -> Answer {
    let [at, _, value, until, mutex, _] = args;
    if at == mutex {
        return Answer::from(Err(Errno::EINVAL));
    }
    let args = [at, FUTEX_WAIT_BITSET | flags, value, until, 0, ANY_BIT];
    let request = Request { mask: context.mask, nr: nr::FUTEX, args };
    // SAFETY: the guest's own word and instant.
    match unsafe { restart::keep(thread, request, None) }.result {
        0 => lock(thread, context, GuestAddr(mutex), flags, until),
        INTERRUPTED => Answer::Return(NOT_BEGUN),
        result => Answer::Return(result),
    }
}

/// Its signal: wakes one, and those too that were to be queued for the lock.
fn wake_for_lock(
    private: u64,
    [at, _, woken, queued, mutex, value]: [u64; 6],
) -> Result<u64, Errno> {
    let queued = host::int_arg(queued);
    if at == mutex || host::int_arg(woken) != 1 || queued < 0 {
        return Err(Errno::EINVAL);
    }
    let all = host::fd_arg(queued.saturating_add(1));
    // SAFETY: wakes waiters of a word of the guest's.
    unsafe { host::call(nr::FUTEX, [at, FUTEX_CMP_REQUEUE | private, all, 0, mutex, value]) }
}

/// Reads an optional instant.
fn deadline(at: u64) -> Result<Option<Time>, Errno> {
    if at == 0 {
        return Ok(None);
    }
    let words = guest::read::<[u64; 2]>(GuestAddr(at))?.map(u64::cast_signed);
    Time::of_timespec(words).map(Some).ok_or(Errno::EINVAL)
}

/// Takes the lock if nobody has it; returns the word if somebody else does. Who takes it here says that
/// others wait: some may, whatever became of those who were woken.
fn take(thread: &Thread, at: GuestAddr) -> Result<Option<u32>, Errno> {
    let mut value = guest::read::<u32>(at)?;
    loop {
        match value & FUTEX_TID_MASK {
            0 => {}
            owner if owner == thread.tid.get() => return Err(Errno::EDEADLK),
            _ => return Ok(Some(value)),
        }
        let taken = thread.tid.get() | value & FUTEX_OWNER_DIED | FUTEX_WAITERS;
        match guest::exchange(at, value, taken)? {
            found if found == value => return Ok(None),
            found => value = found,
        }
    }
}

/// Says in the word that somebody waits; returns what it is then. `EAGAIN`: it has changed. `ESRCH`: its
/// owner died with it; one that gave it up and then ended did not, and glibc would wait forever.
fn wait_for(at: GuestAddr, held: Option<u32>, flags: u64) -> Result<Option<u32>, Errno> {
    let Some(held) = held else { return Ok(None) };
    if flags & FUTEX_PRIVATE != 0 && !is_alive(held & FUTEX_TID_MASK) {
        let is_held = guest::read::<u32>(at)? == held;
        return Err(if is_held { Errno::ESRCH } else { Errno::EAGAIN });
    }
    let waited = held | FUTEX_WAITERS;
    let found = guest::exchange(at, held, waited)?;
    if found == held { Ok(Some(waited)) } else { Err(Errno::EAGAIN) }
}

/// Whether a thread of this process has the number.
fn is_alive(tid: u32) -> bool {
    let mut is_alive = false;
    Thread::for_each(|thread| is_alive |= thread.tid.get() == tid);
    is_alive
}

fn unlock(thread: &Thread, at: GuestAddr, private: u64) -> Result<u64, Errno> {
    let mut value = guest::read::<u32>(at)?;
    loop {
        if value & FUTEX_TID_MASK != thread.tid.get() {
            return Err(Errno::EPERM);
        }
        match guest::exchange(at, value, 0)? {
            found if found == value => break,
            found => value = found,
        }
    }
    let all = u64::from(u32::MAX >> 1);
    // SAFETY: wakes waiters of a word of the guest's.
    unsafe { host::call(nr::FUTEX, [at.0, FUTEX_WAKE | private, all, 0, 0, 0]) }.map(|_| 0)
}
