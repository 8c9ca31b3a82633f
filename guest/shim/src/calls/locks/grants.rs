//! Parts of files that a process locks again without a question: what it was granted stands until its node changes the epoch.
//!
//! ```text
//! process:  writes `Locking` ──► epoch the same? ──► host's call ──► clears `Locking`
//! daemon:   changes the epoch ──► reads `Locking` ──► reads the kernel's list
//! ```
//! Invariant: nothing here waits, so no move comes between the look at the epoch and the host's call.

use crate::doorbell::node_facts;
use crate::thread::Thread;
use crate::{host, park};
use core::cell::UnsafeCell;
use core::sync::atomic::{AtomicBool, Ordering, fence};
use dunix_guest_abi::doorbell::{LockWish, Locking};
use dunix_shim_core::lock::{File, Grants};

/// How often a thread looks whether another one is done here, before it asks instead.
const TRIES_MAX: u32 = 200;

/// For whom and how long grants hold: not for a child, nor after a move.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Term {
    pid: u32,
    parks: u64,
    epoch: u32,
}

impl Term {
    fn now(thread: &Thread) -> Term {
        let epoch = node_facts().lock_epoch.load(Ordering::SeqCst);
        Term { pid: thread.process().pid(), parks: park::count(), epoch }
    }
}

struct Standing {
    is_used: AtomicBool,
    granted: UnsafeCell<(Term, Grants)>,
    locking: UnsafeCell<Locking>,
}

// SAFETY: the cells are his who has set `is_used`.
unsafe impl Sync for Standing {}

#[unsafe(link_section = ".bss.long.locks")]
static STANDING: Standing = Standing {
    is_used: AtomicBool::new(false),
    granted: UnsafeCell::new((Term { pid: 0, parks: 0, epoch: 0 }, Grants::NONE)),
    // SAFETY: integers only.
    locking: UnsafeCell::new(unsafe { core::mem::zeroed() }),
};

/// Uses the grants; `None` if another thread does, or did when this process was forked.
fn with<T>(work: impl FnOnce(&mut (Term, Grants)) -> T) -> Option<T> {
    for _ in 0..TRIES_MAX {
        if !STANDING.is_used.swap(true, Ordering::Acquire) {
            // SAFETY: ours now.
            let result = work(unsafe { &mut *STANDING.granted.get() });
            STANDING.is_used.store(false, Ordering::Release);
            return Some(result);
        }
        core::hint::spin_loop();
    }
    None
}

/// Where the daemon finds the process's [`Locking`].
pub(super) fn address() -> u64 {
    STANDING.locking.get() as u64
}

/// A file that is to be locked, and when that was.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Occasion {
    fd: i32,
    file: File,
    term: Term,
}

impl Occasion {
    pub(super) fn now(thread: &Thread, fd: i32) -> Option<Occasion> {
        let stat = host::identity(host::fd_arg(fd)).ok()?;
        Some(Occasion { fd, file: (stat.dev, stat.ino), term: Term::now(thread) })
    }

    /// Notes what has been asked for and granted since.
    pub(super) fn note(self, thread: &Thread, wish: LockWish) {
        if Occasion::now(thread, self.fd) != Some(self) {
            return;
        }
        with(|(term, grants)| {
            if *term != self.term {
                (*term, *grants) = (self.term, Grants::NONE);
            }
            grants.note(self.file, wish);
        });
    }

    /// Has the host `lock` if a grant stands.
    pub(super) fn try_lock<T>(
        self,
        thread: &Thread,
        wish: LockWish,
        lock: impl FnOnce() -> T,
    ) -> Option<T> {
        with(|(term, grants)| {
            if *term != self.term || !grants.cover(self.file, &wish) {
                return None;
            }
            let locking = STANDING.locking.get();
            // SAFETY: ours, as the grants are; volatile, because the daemon reads it.
            let sign = |pid| unsafe { (&raw mut (*locking).pid).write_volatile(pid) };
            // SAFETY: the same.
            unsafe { locking.write_volatile(Locking { wish, fd: self.fd, pid: 0 }) };
            sign(term.pid);
            fence(Ordering::SeqCst);
            let result = (Term::now(thread) == *term).then(lock);
            sign(0);
            result
        })?
    }
}
