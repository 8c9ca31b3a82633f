//! Ringing the daemon.

use crate::arch::{gadget, syscall};
use crate::host;
use crate::park;
use crate::process::Process;
use crate::thread::Thread;
use core::sync::atomic::{AtomicU32, Ordering};
use dunix_guest_abi::arena::{FACTS_AT, NodeFacts, Slot};
use dunix_guest_abi::{doorbell, layout};
use dunix_shim_core::futex::FUTEX_WAIT;
use dunix_shim_core::signal::SigSet;
use dunix_shim_core::time::Time;
use dunix_shim_core::{Errno, nr};

/// Rings with up to four arguments and returns the raw answer.
pub(crate) fn ring_raw(op: u64, args: [u64; 4]) -> i64 {
    loop {
        // SAFETY: the daemon reads and writes only the structures that the operation names, which the
        // callers keep alive.
        let answer = unsafe { syscall(doorbell::NR, [op, args[0], args[1], args[2], args[3], 0]) };
        if answer != doorbell::RING_ANEW {
            return answer;
        }
    }
}

/// Rings, with errors split off.
///
/// # Errors
/// What the daemon answers.
pub(crate) fn ring(op: u64, args: [u64; 4]) -> Result<u64, Errno> {
    Errno::check(ring_raw(op, args))
}

/// Asks for leave to make a call at this node, and again if that is granted late: the daemon keeps a name or a turn for a second at least, and who
/// is sent SIGSTOP while he rings stops with the answer in his hand.
pub(crate) fn freshly<T>(ask: impl Fn() -> T, is_granted: impl Fn(&T) -> bool) -> T {
    const FRESH_FOR: Time = Time::of_millis(500);
    /// Other nodes may be that slow.
    const REPEATS_MAX: u32 = 2;
    let mut repeats = 0;
    loop {
        let (asked, answer) = (host::now(), ask());
        if !is_granted(&answer) || host::now().since(asked) <= FRESH_FOR || repeats == REPEATS_MAX {
            return answer;
        }
        repeats += 1;
    }
}

/// The process's slot of the arena.
pub(crate) fn slot(process: &Process) -> &'static Slot {
    slot_at(process.slot.load(Ordering::Relaxed))
}

/// The slot with this index.
pub(crate) fn slot_at(index: u32) -> &'static Slot {
    let index = u64::from(index) % dunix_guest_abi::arena::SLOTS as u64;
    let address = layout::ARENA_START + index * size_of::<Slot>() as u64;
    // SAFETY: with a daemon, the arena is mapped since boot; the daemon writes through atomics.
    unsafe { &*(address as *const Slot) }
}

/// What the daemon publishes for all processes of the node.
pub(crate) fn node_facts() -> &'static NodeFacts {
    let address = layout::ARENA_START + FACTS_AT as u64;
    // SAFETY: as for a slot.
    unsafe { &*(address as *const NodeFacts) }
}

/// How a wait on the slot ended.
#[derive(PartialEq, Eq)]
pub(crate) enum Wake {
    /// Something may have changed.
    Event,
    /// A guest signal was noted.
    Signal,
    /// The daemon's move signal came: [`park::if_asked`] before anything is waited for again.
    Move,
}

/// Waits until the slot's event number is no longer `seen`, or a signal that `mask` accepts comes.
pub(crate) fn wait_event(thread: &Thread, mask: SigSet, seen: u32) -> Wake {
    let word: &AtomicU32 = &slot(thread.process()).event_seq;
    let args = [word.as_ptr() as u64, FUTEX_WAIT, u64::from(seen), 0, 0, 0];
    let request = gadget::Request { mask, nr: nr::FUTEX, args };
    if !thread.has_signal(mask) {
        // SAFETY: waits on a word of the arena.
        let _ = unsafe { gadget::once(&request) };
    }
    if thread.poked.replace(false) {
        Wake::Move
    } else if thread.has_signal(mask) {
        Wake::Signal
    } else {
        Wake::Event
    }
}

/// Rings until the answer is not `-EAGAIN`, waiting for events in between.
///
/// # Errors
/// `Err(None)` if a signal came first, else what the daemon answers.
pub(crate) fn ring_until_done(
    thread: &Thread,
    mask: SigSet,
    op: u64,
    args: [u64; 4],
) -> Result<u64, Option<Errno>> {
    ring_and_wait(thread, mask, op, args, || ())
}

/// The same for a lock. Others pass the thread while it is parked, or the lock would lie idle for all of a move.
///
/// # Errors
/// As [`ring_until_done`].
pub(crate) fn ring_for_lock(
    thread: &Thread,
    mask: SigSet,
    args: [u64; 4],
) -> Result<u64, Option<Errno>> {
    let give_up = |what: u64| {
        let _ = ring(doorbell::OP_LOCK_GIVE_UP, [what, 0, 0, 0]);
    };
    let answer =
        ring_and_wait(thread, mask, doorbell::OP_LOCK, args, || give_up(doorbell::LOCK_ONLY_TURN));
    if matches!(answer, Err(None)) {
        give_up(0);
    }
    answer
}

fn ring_and_wait(
    thread: &Thread,
    mask: SigSet,
    op: u64,
    args: [u64; 4],
    before_parking: impl Fn(),
) -> Result<u64, Option<Errno>> {
    loop {
        let seen = slot(thread.process()).event_seq.load(Ordering::Acquire);
        match ring(op, args) {
            Err(Errno::EAGAIN) => match wait_event(thread, mask, seen) {
                Wake::Event => {}
                Wake::Signal => return Err(None),
                Wake::Move => {
                    if park::is_asked(thread) {
                        before_parking();
                    }
                    park::if_asked(thread, mask);
                }
            },
            Err(error) => return Err(Some(error)),
            Ok(value) => return Ok(value),
        }
    }
}
