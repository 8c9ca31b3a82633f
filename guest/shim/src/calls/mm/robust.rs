//! Robust futexes: their words hold TIDs of the fabric, so the shim, not the kernel, marks the
//! owner's death (`Documentation/locking/robust-futex-ABI.rst`).
//!
//! ```text
//! exit(2), exit_group(2):  the owner marks its locks
//! killed by a signal:      who waits for one asks now and then whether its owner lives, and marks it
//! ```

use crate::arch::frame::Context;
use crate::arch::gadget::Request;
use crate::doorbell::ring;
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::restart::{self, Timeout};
use crate::thread::Thread;
use dunix_guest_abi::doorbell::OP_LIVES;
use dunix_shim_core::futex::{
    FUTEX_CLOCK_REALTIME, FUTEX_OWNER_DIED, FUTEX_TID_MASK, FUTEX_WAIT, FUTEX_WAIT_BITSET,
    FUTEX_WAITERS,
};
use dunix_shim_core::time::Time;
use dunix_shim_core::{Errno, nr};

/// As the kernel's `ROBUST_LIST_LIMIT`.
const ENTRIES_MAX: usize = 2048;
/// Bytes of `struct robust_list_head`.
const HEAD_BYTES: u64 = 24;
/// How long a lock is waited for before it is asked whether its owner lives; then twice as long each time, up to 0.8 s: idle workers of servers wait so.
const PATIENCE_MS: i64 = 50;
const DOUBLINGS_MAX: u64 = 4;

/// set_robust_list(2).
pub(crate) fn set_robust_list(thread: &Thread, args: [u64; 6]) -> Result<u64, Errno> {
    if args[1] != HEAD_BYTES {
        return Err(Errno::EINVAL);
    }
    thread.robust.set((args[0], args[1]));
    Ok(0)
}

/// Marks every robust futex that the ending thread holds, and wakes one waiter each.
pub(crate) fn release(thread: &Thread) {
    let (head, _) = thread.robust.replace((0, 0));
    if head == 0 {
        return;
    }
    let Ok([first, offset, pending]) = guest::read::<[u64; 3]>(GuestAddr(head)) else { return };
    let mut entry = first & !1;
    for _ in 0..ENTRIES_MAX {
        if entry == head {
            break;
        }
        // The next entry is read before the mark lets others change this one.
        let next = guest::read::<u64>(GuestAddr(entry));
        if entry != pending & !1 {
            mark(thread.tid.get(), entry.wrapping_add(offset));
        }
        let Ok(next) = next else { return };
        entry = next & !1;
    }
    if pending & !1 != 0 {
        mark(thread.tid.get(), (pending & !1).wrapping_add(offset));
    }
}

/// A wait of futex(2) for a robust lock, which ends early as any may: the C library tries again. `None`: it is another call, or its
/// own `limit` is near.
pub(crate) fn try_wait(
    thread: &Thread,
    context: &Context,
    args: [u64; 6],
    limit: Option<Time>,
) -> Option<i64> {
    let (at, owner) = (args[0], host::uint_arg(args[2]) & FUTEX_TID_MASK);
    if !may_be_wait(args) || owner == 0 || pending_lock(thread) != Some(at) {
        return None;
    }
    let end = limit.map(|limit| host::now().plus(time_left(args[1], limit)));
    let is_near = |span| end.is_some_and(|end| end.since(host::now().plus(span)).is_zero());
    if is_near(Time::of_millis(PATIENCE_MS)) {
        mark_if_ended(owner, at);
        return None;
    }
    let args = [at, FUTEX_WAIT, args[2], 0, 0, 0];
    let request = Request { mask: context.mask, nr: nr::FUTEX, args };
    let spans = (0..).map(|turn| Time::of_millis(PATIENCE_MS << DOUBLINGS_MAX.min(turn)));
    for span in spans.take_while(|span| !is_near(*span)) {
        // SAFETY: the guest's own word, a span in the shim's memory.
        let end = unsafe { restart::keep(thread, request, Some(Timeout::starting(3, span))) };
        if end.result != Errno::ETIMEDOUT.as_result() {
            return Some(end.result);
        }
        mark_if_ended(owner, at);
    }
    Some(0)
}

/// Whether a call of futex(2) looks like such a wait.
pub(crate) fn may_be_wait([_, operation, value, ..]: [u64; 6]) -> bool {
    let operation = u64::from(host::uint_arg(operation)) & !FUTEX_CLOCK_REALTIME;
    matches!(operation, FUTEX_WAIT | FUTEX_WAIT_BITSET)
        && host::uint_arg(value) & FUTEX_WAITERS != 0
}

/// The word of the robust lock that a thread is about to take (`list_op_pending`).
fn pending_lock(thread: &Thread) -> Option<u64> {
    let head = Some(thread.robust.get().0).filter(|head| *head != 0)?;
    let [_, offset, pending] = guest::read::<[u64; 3]>(GuestAddr(head)).ok()?;
    (pending & !1 != 0).then(|| (pending & !1).wrapping_add(offset))
}

/// How long a wait may still take, whose limit is a span or an instant as its operation says.
fn time_left(operation: u64, limit: Time) -> Time {
    match u64::from(host::uint_arg(operation)) {
        FUTEX_WAIT => limit,
        FUTEX_WAIT_BITSET => limit.since(host::now()),
        _ => limit.since(host::clock(host::CLOCK_REALTIME).unwrap_or(limit)),
    }
}

/// Twice: a question may fail to catch up with a process that moves on and on.
fn mark_if_ended(owner: u32, at: u64) {
    if (0..2).all(|_| ring(OP_LIVES, [owner.into(), 0, 0, 0]) == Err(Errno::ESRCH)) {
        mark(owner, at);
    }
}

fn mark(owner: u32, at: u64) {
    let at = GuestAddr(at);
    let Ok(mut value) = guest::read::<u32>(at) else { return };
    while value & FUTEX_TID_MASK == owner {
        let dead = value & FUTEX_WAITERS | FUTEX_OWNER_DIED;
        match guest::exchange(at, value, dead) {
            Ok(found) if found == value => {
                if value & FUTEX_WAITERS != 0 {
                    // SAFETY: wakes one waiter of a word, shared or not.
                    let _ = unsafe { host::call(nr::FUTEX, [at.0, 1, 1, 0, 0, 0]) };
                }
                return;
            }
            Ok(found) => value = found,
            Err(_) => return,
        }
    }
}
