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
//! One of those aside waits for an alarm, which the reader puts off: it wakes once when requests have stopped.
//!
//! During a streak of requests the [escort](crate::escort) reads in the place of that one. It is relieved in the same way.
//!
//! Invariants: while requests can come, a thread reads, or one answers that began less than twice [`PATIENCE`] ago, or
//! all answer; when the connection has ended nobody stays aside for longer than [`REST`].

use crate::alarm::Alarm;
use crate::escort::{Advice, Asker, Escort, Streaks, is_escort};
use crate::linger::Linger;
use dunix_linux::processors;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fd::OwnedFd,
};
use std::{
    cell::Cell,
    io,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// How long an answer may take until another thread reads.
const PATIENCE: Duration = Duration::from_millis(5);
/// An escort that takes fewer requests in that time starves, or is of no use.
const ESCORTED_MIN: u64 = 8;
/// How often it is looked whether the connection has ended.
const REST: Duration = Duration::from_secs(5);

thread_local! {
    /// Whether this thread has given an answer since its last request.
    pub(crate) static HAS_ANSWERED: Cell<bool> = const { Cell::new(false) };
    static IS_WATCHED: Cell<bool> = const { Cell::new(false) };
}

/// Whether the calling thread answers a request, and another will take the next ones if that lasts for some milliseconds.
#[must_use]
pub fn would_be_relieved() -> bool {
    IS_WATCHED.get()
}

/// The threads of one connection.
pub(crate) struct Readers {
    device: Arc<OwnedFd>,
    state: Mutex<State>,
    /// For the one aside that looks after the reader.
    alarm: Alarm,
    /// For the others aside.
    others: Condvar,
    /// For the escort aside.
    duty: Condvar,
    linger: Mutex<Linger>,
}

#[derive(Default)]
struct State {
    /// Threads that wait for a request or are about to, without the escort.
    reading: usize,
    /// Requests that were taken since the alarm was set.
    taken: u64,
    is_watched: bool,
    /// When the alarm rings. It is set while nobody reads but the escort.
    due: Option<Instant>,
    has_ended: bool,
    streaks: Streaks,
    escort: Option<Escort>,
    duty: Duty,
}

impl State {
    /// Whether the calling thread is the one that reads next; and if that is not the escort, whether another is there to relieve it.
    fn leads(&self) -> bool {
        match is_escort() {
            true => self.duty == Duty::On,
            false => self.duty == Duty::Off && self.reading == 0 && self.is_watched,
        }
    }
}

/// What the escort does.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Duty {
    /// It is aside, or there is none.
    #[default]
    Off,
    On,
    /// Another thread reads. Nothing calls the escort back from the kernel, which may give it one more request.
    Relieved,
    /// It has stepped aside, and no other thread reads yet.
    Left,
}

/// A thread answers; when this is dropped it reads again, or steps aside.
pub(crate) struct Answering<'a>(&'a Readers, Asker);

impl Readers {
    /// Makes the record of `threads` that all read.
    pub(crate) fn new(device: Arc<OwnedFd>, threads: usize) -> io::Result<Readers> {
        let state = Mutex::new(State { reading: threads, ..State::default() });
        let [others, duty] = Default::default();
        Ok(Readers { device, state, alarm: Alarm::new()?, others, duty, linger: Mutex::default() })
    }

    /// The calling thread has taken a request.
    pub(crate) fn answering(&self, asker: Asker) -> Answering<'_> {
        let mut state = self.lock();
        state.reading -= usize::from(!is_escort());
        state.taken += 1;
        IS_WATCHED.set(state.is_watched);
        if !is_escort() && state.due.is_none_or(|due| due < Instant::now() + PATIENCE) {
            // Where one follows another, further than it must be: the next ones need not set it.
            let after = if state.due.is_some() { PATIENCE * 2 } else { PATIENCE };
            self.set_alarm(&mut state, Some(after));
        }
        Answering(self, asker)
    }

    fn set_alarm(&self, state: &mut State, after: Option<Duration>) {
        state.due = after.map(|after| Instant::now() + after);
        state.taken = 0;
        self.alarm.set(after);
    }

    /// Has the escort begin, go on or end after a request.
    fn steer(&self, asker: Asker) {
        let now = Instant::now();
        let mut state = self.lock();
        let advice = state.streaks.note(asker, now);
        let leads = state.leads();
        drop(state);
        match advice {
            Advice::Follow(thread) if leads && processors::have_room() => self.follow(thread),
            Advice::Follow(_) if leads => {
                self.lock().streaks.note_crowd(now);
                self.leave();
            }
            Advice::Leave if leads => self.leave(),
            _ => {}
        }
    }

    fn follow(&self, thread: u32) {
        let begins = !is_escort();
        let mut state = self.lock();
        if !state.leads() {
            return;
        }
        if begins {
            self.set_alarm(&mut state, Some(PATIENCE));
        }
        state.escort = state.escort.or_else(Escort::enlist);
        let Some(escort) = state.escort else { return };
        if begins {
            state.duty = Duty::On;
        }
        drop(state);
        let was_there = escort.follow(thread);
        if begins {
            self.duty.notify_one();
        } else if was_there {
            self.lock().streaks.note_settled(Instant::now());
        }
    }

    fn leave(&self) {
        let mut state = self.lock();
        if state.duty == Duty::On && is_escort() {
            state.duty = Duty::Left;
            drop(state);
            // If all of them answer, the watcher reads at the alarm.
            self.others.notify_one();
        }
    }

    /// Returns when the escort is to read.
    fn await_duty(&self) {
        let mut state = self.lock();
        while state.duty != Duty::On && !state.has_ended {
            if state.duty == Duty::Relieved {
                state.duty = Duty::Off;
            }
            state = self.duty.wait_timeout(state, REST).unwrap_or_else(PoisonError::into_inner).0;
            state.has_ended |= state.duty != Duty::On && self.has_ended();
        }
    }

    /// Returns when another thread is to read.
    fn step_aside(&self) {
        let mut state = self.lock();
        while (state.reading > 0 || state.duty == Duty::On) && !state.has_ended {
            state =
                if state.is_watched { self.wait(&self.others, state) } else { self.watch(state) };
        }
        state.reading += 1;
        if state.duty == Duty::Left {
            state.duty = Duty::Off;
        }
        let has_straggler = state.duty == Duty::Relieved;
        drop(state);
        if has_straggler {
            // The kernel wakes one of those who read, which would be the escort; but all who poll.
            self.poll(None);
        } else if let Ok(mut linger) = self.linger.try_lock() {
            linger.wait(|| !self.look().is_empty());
        }
    }

    /// Looks after the reader until it is late.
    fn watch<'a>(&'a self, mut state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        state.is_watched = true;
        while !state.has_ended {
            drop(state);
            let has_ended = !self.alarm.wait(REST) && self.has_ended();
            state = self.lock();
            state.has_ended |= has_ended;
            if state.due.is_some_and(|due| due <= Instant::now()) {
                let is_escorted = state.duty == Duty::On && state.taken >= ESCORTED_MIN;
                self.set_alarm(&mut state, is_escorted.then_some(PATIENCE));
                if state.reading == 0 && !is_escorted {
                    break;
                }
            }
        }
        state.is_watched = false;
        if let (Duty::On, Some(escort)) = (state.duty, state.escort) {
            state.duty = Duty::Relieved;
            escort.release();
        }
        if state.has_ended {
            self.duty.notify_one();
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
        self.poll(Some(&Timespec::default()))
    }

    /// Waits for a request, or for the connection's end.
    fn poll(&self, longest: Option<&Timespec>) -> PollFlags {
        let mut device = [PollFd::new(&*self.device, PollFlags::IN)];
        poll(&mut device, longest).map_or(PollFlags::empty(), |_| device[0].revents())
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
        IS_WATCHED.set(false);
        self.0.steer(match (self.1, HAS_ANSWERED.take()) {
            (Asker::Waiting(_), false) => Asker::Deferred,
            (asker, _) => asker,
        });
        if is_escort() { self.0.await_duty() } else { self.0.step_aside() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_late_is_relieved_and_nothing_rings_afterwards() {
        let (device, _kernel) = rustix::pipe::pipe().unwrap();
        let readers = Readers::new(Arc::new(device), 2).unwrap();
        let (first, begun) = (readers.answering(Asker::Nobody), Instant::now());
        assert!(readers.lock().due.is_some_and(|due| due <= begun + PATIENCE));
        // Another one never comes back from its answer.
        std::mem::forget(readers.answering(Asker::Nobody));
        drop(readers.watch(readers.lock()));
        assert!((PATIENCE..REST).contains(&begun.elapsed()));
        drop(first);
        assert_eq!(readers.lock().reading, 1);
        assert!(!readers.alarm.wait(PATIENCE * 3));
    }
}
