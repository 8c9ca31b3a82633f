//! Calls of rewritten sites, answered or passed on while the guest's signals stay accepted.
//!
//! Only what is hot is here, and only where the answer neither waits in the shim nor asks the daemon: the rest
//! takes the way over the slot's trap and [`crate::calls::handle`], as from a site that is not rewritten.
//!
//! ```text
//! signal in Rust code here -> keep: noted, all blocked, a call that waits ends -> way out by the trap -> end: delivered
//! ```
//! Invariant: [`fast::call`] is never made with a lock held, and [`keep`] takes one only for a signal that found such a
//! call. So no handler waits for a lock that its own thread holds.

use crate::arch::fast::{
    self, CLASS_FLAGS, CLASS_MASK, CLASS_PID, CLASS_POLL, CLASS_QUICK, CLASS_RECEIVE, CLASS_TID,
    CLASS_TRANSFER, CLASS_TRAP, CLASS_UNTIMED, Frame,
};
use crate::arch::frame::{Context, SigInfo};
use crate::arch::gadget::{self, NOT_BEGUN};
use crate::calls::time::passed;
use crate::calls::{self, Answer};
use crate::doorbell::slot;
use crate::process::has_daemon;
use crate::signal::{action, deliver, mask};
use crate::thread::Thread;
use crate::{host, park};
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use dunix_guest_abi::arena::SLOT_TRACED;
use dunix_shim_core::rewrite::TRAP_FROM_TAIL;
use dunix_shim_core::signal::SHIM_MASK;
use dunix_shim_core::time::Time;
use dunix_shim_core::{Errno, nr};

/// What becomes of a call.
pub(crate) enum Quick {
    /// The guest sees this result; [`NOT_BEGUN`] makes it anew after a handler.
    Return(i64),
    /// Issued unchanged from the stub.
    Pass,
    /// Issued from the slot, where the filter judges it as at its site.
    Trap,
}

impl From<Result<u64, Errno>> for Quick {
    fn from(result: Result<u64, Errno>) -> Quick {
        match Answer::from(result) {
            Answer::Return(result) => Quick::Return(result),
            _ => Quick::Trap,
        }
    }
}

/// How a call begins while the fast path is open.
const fn class(number: u64) -> u8 {
    match number {
        nr::READ | nr::WRITE | nr::READV | nr::WRITEV | nr::EPOLL_WAIT => CLASS_TRANSFER,
        nr::LSEEK | nr::PREAD64 | nr::PWRITE64 => CLASS_UNTIMED,
        nr::FCNTL => CLASS_FLAGS,
        nr::POLL => CLASS_POLL,
        nr::RECVFROM => CLASS_RECEIVE,
        nr::RT_SIGPROCMASK => CLASS_MASK,
        nr::GETPID => CLASS_PID,
        nr::GETTID => CLASS_TID,
        _ if calls::quick::rule(number).is_some() => CLASS_QUICK,
        _ => CLASS_TRAP,
    }
}

/// The same for all numbers that the machine code tells apart, worked out before any program starts.
const OPEN: [u8; fast::CLASSES] = {
    let (mut classes, mut number) = ([CLASS_TRAP; _], 0);
    while number < fast::CLASSES {
        classes[number] = class(number as u64);
        number += 1;
    }
    classes
};

static IS_ON: AtomicBool = AtomicBool::new(false);

/// Opens the fast path.
pub(crate) fn open() {
    fast::set_classes(&OPEN);
    note_clock();
    IS_ON.store(true, Ordering::Relaxed);
}

/// Sends all calls over the trap from now on: a filter of the guest's own is to see them.
pub(crate) fn shut() {
    IS_ON.store(false, Ordering::Relaxed);
    fast::set_classes(&[CLASS_TRAP; _]);
}

/// Whether a rewritten site would serve a call better than a trap.
pub(crate) fn is_hot(number: u64) -> bool {
    IS_ON.load(Ordering::Relaxed) && class(number) != CLASS_TRAP && crate::filter::may_trap(number)
}

/// Whether a tracer is to be shown this process's calls, which it is only of those that trap.
pub(crate) fn is_traced(thread: &Thread) -> bool {
    has_daemon() && slot(thread.process()).flags.load(Ordering::Relaxed) & SLOT_TRACED != 0
}

/// Time stamp and time of one instant.
static STAMP: AtomicU64 = AtomicU64::new(0);
static STAMP_NANOS: AtomicU64 = AtomicU64::new(0);

/// A thread may not read the time stamp counter any more: nothing of the shim does so from now on.
static IS_COUNTER_HIDDEN: AtomicBool = AtomicBool::new(false);

/// Does without the counter for good, and so without the host's fast clock and without the fast path.
pub(crate) fn hide_counter() {
    IS_COUNTER_HIDDEN.store(true, Ordering::Relaxed);
    host::set_clock(0);
}

/// The time stamp counter; 0 where it is hidden, so that all calls have just begun.
pub(crate) fn ticks() -> u64 {
    if IS_COUNTER_HIDDEN.load(Ordering::Relaxed) { 0 } else { fast::ticks() }
}

fn nanos(time: Time) -> u64 {
    time.seconds
        .cast_unsigned()
        .wrapping_mul(1_000_000_000)
        .wrapping_add(time.nanos.cast_unsigned())
}

/// Notes an instant of this machine's clocks, to tell the age of time stamps by.
pub(crate) fn note_clock() {
    STAMP.store(ticks(), Ordering::Relaxed);
    STAMP_NANOS.store(nanos(host::now()), Ordering::Relaxed);
}

/// When a call began whose time stamp is `ticks`.
pub(crate) fn time_of(ticks: u64) -> Time {
    // In this order a delay between the two makes the call younger, and its span does not end early.
    let (now_ticks, now) = (self::ticks(), host::now());
    let passed = u128::from(nanos(now).saturating_sub(STAMP_NANOS.load(Ordering::Relaxed)));
    let counted = u128::from(now_ticks.saturating_sub(STAMP.load(Ordering::Relaxed)).max(1));
    let age = u128::from(now_ticks.saturating_sub(ticks)) * passed / counted;
    let began = nanos(now).saturating_sub(u64::try_from(age).unwrap_or(u64::MAX));
    Time {
        seconds: (began / 1_000_000_000).cast_signed(),
        nanos: (began % 1_000_000_000).cast_signed(),
    }
}

/// Called by the machine code with the guest's registers; says in `frame` and thread how it goes on.
pub(crate) extern "C" fn quick(frame: &mut Frame) {
    let thread = Thread::current();
    let number = u64::from(host::uint_arg(frame.regs.rax));
    let tail = thread.pass_return.get();
    thread.fast_result.set(None);
    passed::forget_wait(thread);
    let decision = match calls::quick::rule_of(number) {
        Some(rule) if IS_ON.load(Ordering::Relaxed) && !is_traced(thread) => {
            rule(thread, number, frame.args)
        }
        _ => Quick::Trap,
    };
    match decision {
        Quick::Return(NOT_BEGUN) => {
            // Something is kept, so the way out is the trap, which goes back to the call.
            debug_assert!(thread.has_kept.get());
        }
        Quick::Return(result) => {
            thread.fast_result.set(Some(result));
            frame.regs.rax = result.cast_unsigned();
            thread.fast_target.set(tail);
        }
        Quick::Pass => {
            passed::note_stamp(thread, number);
            thread.fast_target.set(gadget::pass_stub());
        }
        Quick::Trap => thread.fast_target.set(tail + TRAP_FROM_TAIL),
    }
}

/// A signal found Rust code of the fast path: it is delivered by [`end`], with all others blocked until then.
pub(crate) fn keep(thread: &Thread, context: &mut Context, info: Option<&SigInfo>) {
    if let Some(info) = info {
        thread.note(*info);
    }
    if !thread.has_kept.replace(true) {
        thread.kept_mask.set(context.mask);
    }
    context.mask = SHIM_MASK;
    // Asked only about a call that was issued: anywhere else this thread may hold the actions' lock.
    fast::end_call(context, |context| match info {
        Some(info) if !deliver::is_restarting(thread, info) => deliver::INTERRUPTED,
        _ if gadget::wants_rest(context) => deliver::INTERRUPTED,
        _ => {
            thread.has_waited.set(info.is_none());
            NOT_BEGUN
        }
    });
}

/// Ends a way out by the trap: delivers what was kept. `false` if nothing was, and the call is one to handle.
pub(crate) fn end(thread: &Thread, context: &mut Context) -> bool {
    if !thread.has_kept.replace(false) {
        return false;
    }
    context.mask = thread.kept_mask.get();
    match thread.fast_result.take() {
        Some(result) => context.set_result(result),
        None => {
            context.regs.rax = thread.pass_number.get();
            if thread.has_waited.get() {
                // It waits on over the move: a signal that met the guest before its call would not end it.
                calls::handle(thread, context);
                return true;
            }
            context.rewind_call();
        }
    }
    park::if_asked(thread, context.mask);
    deliver::finish(thread, context);
    true
}

/// rt_sigaction(2), unless the daemon has to know.
pub(crate) fn rt_sigaction(thread: &Thread, args: [u64; 6]) -> Quick {
    match action::rt_sigaction(thread, args, false) {
        Err(Errno::EAGAIN) => Quick::Trap,
        result => result.into(),
    }
}

/// rt_sigprocmask(2) by the kernel, which keeps the guest's mask here.
pub(crate) fn rt_sigprocmask(thread: &Thread, args: [u64; 6]) -> Quick {
    // SAFETY: reads a set; the guest's own address is the kernel's to check.
    let issue = |args| unsafe { fast::call(nr::RT_SIGPROCMASK, args) };
    Quick::Return(mask::by_kernel(thread, args, issue).unwrap_or_else(Errno::as_result))
}
