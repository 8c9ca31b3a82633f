//! A first thread that ends before the others (pthread_exit(3) in `main`).
//!
//! The kernel would keep it as a zombie, which shows neither the memory nor the descriptors of its process, and cannot be made at another node. So
//! it does what its end would, and sleeps in the shim until the process is over: that moves as any other.

use super::exit;
use crate::arch::gadget::{self, Request};
use crate::doorbell::{ring, slot};
use crate::filter;
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::park;
use crate::thread::Thread;
use core::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use dunix_guest_abi::arena::SLOT_TRACED;
use dunix_guest_abi::doorbell::OP_THREAD_EXIT;
use dunix_shim_core::futex::{FUTEX_WAIT, FUTEX_WAKE};
use dunix_shim_core::nr;
use dunix_shim_core::signal::SigSet;
use dunix_shim_core::signal::{DEAF, SIG_SETMASK};

/// How often it looks whether it has to end after all (`struct timespec`).
const LOOK_EVERY: [u64; 2] = [1, 0];

/// What the first thread of a process has to know of the others.
pub(crate) struct Others {
    count: AtomicU32,
    /// With which the last of them has ended.
    status: AtomicU32,
    are_alone: AtomicBool,
}

impl Others {
    pub(crate) const fn new() -> Others {
        Others {
            count: AtomicU32::new(0),
            status: AtomicU32::new(0),
            are_alone: AtomicBool::new(false),
        }
    }

    /// Before a thread is made.
    pub(crate) fn add(&self) {
        self.count.fetch_add(1, Ordering::SeqCst);
    }

    /// One has not been made after all, or ends with this status.
    pub(crate) fn remove(&self, status: u64) {
        self.status.store(host::uint_arg(status), Ordering::SeqCst);
        if self.count.fetch_sub(1, Ordering::SeqCst) == 1 && self.are_alone() {
            wake(self.count.as_ptr() as u64);
        }
    }

    /// In the child of a fork. A page that is not written is not copied.
    pub(crate) fn forget(&self) {
        if self.count.load(Ordering::Relaxed) != 0 {
            self.count.store(0, Ordering::Relaxed);
            self.are_alone.store(false, Ordering::Relaxed);
        }
    }

    /// Whether there are some, or one is being made.
    pub(crate) fn are_any(&self) -> bool {
        self.count.load(Ordering::SeqCst) != 0
    }

    /// Whether the first thread has ended.
    pub(crate) fn are_alone(&self) -> bool {
        self.are_alone.load(Ordering::SeqCst)
    }
}

/// Stands in for the zombie. Returns if the thread is to end at the host: it is the only one, or the kernel has to see its end.
pub(super) fn linger(thread: &Thread) {
    let others = &thread.process().others;
    if others.count.load(Ordering::SeqCst) == 0 || is_watched(thread) {
        return;
    }
    others.are_alone.store(true, Ordering::SeqCst);
    let tell = || ring(OP_THREAD_EXIT, [u64::from(thread.tid.get()), 0, 0, 0]);
    let _ = tell();
    leave_memory(thread);
    while !is_watched(thread) {
        let (parks, count) = (park::count(), others.count.load(Ordering::SeqCst));
        if count == 0 {
            exit::exit_group(thread, others.status.load(Ordering::SeqCst).into());
        }
        if !park::is_asked(thread) {
            let (word, span) = (others.count.as_ptr() as u64, LOOK_EVERY.as_ptr() as u64);
            let args = [word, FUTEX_WAIT, count.into(), span, 0, 0];
            // SAFETY: waits on a word of the shim's.
            let _ = unsafe { gadget::once(&Request { mask: DEAF, nr: nr::FUTEX, args }) };
        }
        thread.poked.set(false);
        if thread.first_noted().is_some() {
            return pass_signals_on(thread);
        }
        park::if_asked(thread, SigSet(u64::MAX));
        if park::count() != parks {
            let _ = tell();
        }
    }
}

/// A tracer waits for the thread's end; a filter may end others without a word.
fn is_watched(thread: &Thread) -> bool {
    filter::has_guests_filter()
        || slot(thread.process()).flags.load(Ordering::Relaxed) & SLOT_TRACED != 0
}

/// What the kernel does at a thread's end, after which the guest may use that memory otherwise (set_tid_address(2), rseq(2)).
fn leave_memory(thread: &Thread) {
    const RSEQ_FLAG_UNREGISTER: u64 = 1;
    let (area, bytes, signature) = thread.rseq.take();
    let unregister = [area, bytes.into(), RSEQ_FLAG_UNREGISTER, signature.into(), 0, 0];
    // SAFETY: the kernel forgets addresses of the guest's.
    let _ = unsafe { (host::call(nr::RSEQ, unregister), host::call(nr::SET_TID_ADDRESS, [0; 6])) };
    clear_word(thread);
}

/// Clears the guest's word for a thread's end, in the kernel's place.
pub(super) fn clear_word(thread: &Thread) {
    let word = thread.clear_tid.take();
    if word != 0 && guest::write(GuestAddr(word), &0_u32).is_ok() {
        wake(word);
    }
}

/// It has got signals that the shim never blocks, which are the others'.
fn pass_signals_on(thread: &Thread) {
    let all = u64::MAX;
    // SAFETY: reads the mask; the thread does nothing that raises a signal any more.
    let _ =
        unsafe { host::call(nr::RT_SIGPROCMASK, [SIG_SETMASK, &raw const all as u64, 0, 8, 0, 0]) };
    for info in thread.take_noted().into_iter().flatten() {
        let args = [host::getpid().into(), info.signal.unsigned_abs().into(), 0, 0, 0, 0];
        // SAFETY: no effect on memory.
        let _ = unsafe { host::call(nr::KILL, args) };
    }
}

fn wake(word: u64) {
    // SAFETY: wakes one waiter of a word, shared or not.
    let _ = unsafe { host::call(nr::FUTEX, [word, FUTEX_WAKE, 1, 0, 0, 0]) };
}
