//! Has one thread read the kernel's requests for as long as it is quick.
//!
//! The kernel wakes whoever has waited for longest. If several threads wait, each request wakes another one, on another
//! processor: that costs more than most answers. So the others stay aside, until the reader is not back in time.
//!
//! ```text
//!  reading ──request──► answering ──► reading, if nobody else does; else aside
//!     ▲                                                          │
//!     └────────── no request was taken for [`PATIENCE`] ─────────┘
//! ```
//!
//! Invariants: while requests can come, a thread reads, or one answers that began less than twice [`PATIENCE`] ago, or
//! all answer; when the connection has ended nobody stays aside for longer than [`REST`].

use crate::linger::Linger;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fd::OwnedFd,
};
use std::{
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

/// How long an answer may take until another thread reads.
const PATIENCE: Duration = Duration::from_millis(5);
/// After so many times [`PATIENCE`] without a request nobody looks after the reader until the next one.
const IDLE_MAX: u32 = 20;
/// How often it is looked whether the connection has ended.
const REST: Duration = Duration::from_secs(5);

/// The threads of one connection.
pub(crate) struct Readers {
    device: Arc<OwnedFd>,
    state: Mutex<State>,
    /// For the one aside that looks after the reader.
    watcher: Condvar,
    /// For the others aside.
    others: Condvar,
    linger: Mutex<Linger>,
}

struct State {
    /// Threads that wait for a request or are about to.
    reading: usize,
    /// Requests that were taken.
    taken: u64,
    is_watched: bool,
    /// The watcher is to be told of the next request.
    is_resting: bool,
    has_ended: bool,
}

/// A thread answers; when this is dropped it reads again, or steps aside.
pub(crate) struct Answering<'a>(&'a Readers);

impl Readers {
    /// Makes the record of `threads` that all read.
    pub(crate) fn new(device: Arc<OwnedFd>, threads: usize) -> Readers {
        let state = State {
            reading: threads,
            taken: 0,
            is_watched: false,
            is_resting: false,
            has_ended: false,
        };
        let (watcher, others) = (Condvar::new(), Condvar::new());
        Readers { device, state: Mutex::new(state), watcher, others, linger: Mutex::default() }
    }

    /// The calling thread has taken a request.
    pub(crate) fn answering(&self) -> Answering<'_> {
        let mut state = self.lock();
        state.reading -= 1;
        state.taken += 1;
        if std::mem::take(&mut state.is_resting) {
            self.watcher.notify_one();
        }
        Answering(self)
    }

    /// Returns when the calling thread is to read.
    fn step_aside(&self) {
        let mut state = self.lock();
        while state.reading > 0 && !state.has_ended {
            state =
                if state.is_watched { self.wait(&self.others, state) } else { self.watch(state) };
        }
        state.reading += 1;
    }

    /// Looks after the reader until it is late.
    fn watch<'a>(&self, mut state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        state.is_watched = true;
        let (mut seen, mut idle) = (state.taken, 0);
        loop {
            let rests = idle >= IDLE_MAX;
            state.is_resting = rests;
            let span = if rests { REST } else { PATIENCE };
            let waited = self.watcher.wait_timeout(state, span);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
            state.has_ended |= rests && state.taken == seen && self.has_ended();
            let is_late = state.reading == 0 && state.taken == seen;
            if is_late || state.has_ended {
                break;
            }
            idle = if state.taken == seen { idle + 1 } else { 0 };
            seen = state.taken;
        }
        (state.is_watched, state.is_resting) = (false, false);
        if state.has_ended {
            self.others.notify_all()
        } else {
            self.others.notify_one()
        }
        state
    }

    /// Whether the kernel will never ask again.
    fn has_ended(&self) -> bool {
        self.look().intersects(PollFlags::ERR | PollFlags::HUP)
    }

    fn look(&self) -> PollFlags {
        let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
        let mut device = [PollFd::new(&*self.device, PollFlags::IN)];
        poll(&mut device, Some(&at_once)).map_or(PollFlags::empty(), |_| device[0].revents())
    }

    fn wait<'a>(&self, on: &Condvar, state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        on.wait(state).unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Answering<'_> {
    fn drop(&mut self) {
        self.0.step_aside();
        if let Ok(mut linger) = self.0.linger.try_lock() {
            linger.wait(|| !self.0.look().is_empty());
        }
    }
}
