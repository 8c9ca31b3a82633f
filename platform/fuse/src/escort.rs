//! A reader that keeps to the processor of a thread which asks again and again.
//!
//! While processors are idle the kernel wakes the reader on another one than the asker's, and then the asker on one that has gone to
//! sleep: that takes several times as long as most answers. The *escort* is bound to the asker's processor, so it is woken there; and it is
//! under `SCHED_IDLE`, so that processor counts as free when the asker is woken (sched(7)).
//!
//! Such a thread starves where others want its processor. So it is on duty only while there is one for everybody, and
//! [is relieved](crate::readers) when requests stop being taken.
//!
//! Invariant: the escort starts no thread, which would be under its policy for good ([`is_escort`]).

use dunix_linux::{processors, read_text, treatment};
use rustix::process::Pid;
use rustix::thread::{gettid, sched_getcpu, sched_setaffinity};
use std::cell::Cell;
use std::time::{Duration, Instant};

/// So many requests of one thread, none later than [`GAP_MAX`] after the last, are a streak.
const STREAK: u32 = 6;
const GAP_MAX: Duration = Duration::from_millis(1);
/// So many of them an answer by another thread undoes.
const DEFERRED_WEIGHT: u32 = 2;
/// After so many requests outside of streaks nobody is to be followed.
const SCATTERED_MAX: u32 = 32;
/// How long a look at processors counts, which takes 15 to 30 us; one that has found all as it was; and one that has found too few.
const LOOK_EVERY: Duration = Duration::from_micros(500);
const SETTLED_FOR: Duration = Duration::from_millis(3);
const CROWDED_FOR: Duration = Duration::from_millis(5);
/// For so long nobody is followed when two have asked by turns: the other one's requests would wait while he runs.
const SHARED_FOR: Duration = Duration::from_millis(20);

thread_local! {
    static IS_ESCORT: Cell<bool> = const { Cell::new(false) };
}

/// Whether the calling thread must leave it to others to start threads.
#[must_use]
pub fn is_escort() -> bool {
    IS_ESCORT.get()
}

/// Who has made a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Asker {
    /// A thread of the host, which waits for the answer.
    Waiting(u32),
    /// One whom another thread is going to answer, from any processor.
    Deferred,
    /// One that works on meanwhile, for which it needs its processor.
    Working,
    /// The kernel, in passing.
    Nobody,
}

/// What is to be done after a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Advice {
    AsBefore,
    Follow(u32),
    Leave,
}

/// Who has asked of late.
#[derive(Default)]
pub(crate) struct Streaks {
    /// Who asked last, and when; and who before him.
    last: [Option<(u32, Instant)>; 2],
    length: u32,
    scattered: u32,
    next_look: Option<Instant>,
}

impl Streaks {
    /// Notes a request.
    pub(crate) fn note(&mut self, asker: Asker, now: Instant) -> Advice {
        let thread = match asker {
            Asker::Waiting(thread) => thread,
            Asker::Nobody => return Advice::AsBefore,
            Asker::Deferred => {
                self.length = self.length.saturating_sub(DEFERRED_WEIGHT);
                return self.note_scattered();
            }
            Asker::Working => {
                self.length = 0;
                return Advice::Leave;
            }
        };
        let is_close = |(who, when)| who == thread && now - when <= GAP_MAX;
        let [goes_on, is_back] = self.last.map(|last| last.is_some_and(is_close));
        self.last = [Some((thread, now)), self.last[usize::from(goes_on)]];
        self.length = if goes_on { STREAK.min(self.length + 1) } else { 1 };
        if is_back {
            self.next_look = Some(now + SHARED_FOR);
            return Advice::Leave;
        }
        if self.length < STREAK {
            return self.note_scattered();
        }
        self.scattered = 0;
        if self.next_look.is_some_and(|next| now < next) {
            return Advice::AsBefore;
        }
        self.next_look = Some(now + LOOK_EVERY);
        Advice::Follow(thread)
    }

    fn note_scattered(&mut self) -> Advice {
        self.scattered = SCATTERED_MAX.min(self.scattered + 1);
        if self.scattered < SCATTERED_MAX { Advice::AsBefore } else { Advice::Leave }
    }

    /// The escort was at the asker's processor already.
    pub(crate) fn note_settled(&mut self, now: Instant) {
        self.next_look = Some(now + SETTLED_FOR);
    }

    /// There are too few processors.
    pub(crate) fn note_crowd(&mut self, now: Instant) {
        self.next_look = Some(now + CROWDED_FOR);
    }
}

/// The thread that is a connection's escort.
#[derive(Clone, Copy)]
pub(crate) struct Escort(Pid);

impl Escort {
    /// Makes the calling thread one, for good.
    pub(crate) fn enlist() -> Option<Escort> {
        // Else disks, too, would take it for idle: best effort, level 4 (ioprio_set(2)).
        treatment::set_io_priority(2 << 13 | 4).ok()?;
        treatment::set_idle().ok()?;
        IS_ESCORT.set(true);
        Some(Escort(gettid()))
    }

    /// Binds it to the processor that a thread has had last, if that lives. Returns whether the caller was running there.
    pub(crate) fn follow(self, thread: u32) -> bool {
        let Some(processor) = processor_of(thread) else { return false };
        let was_there = processor == sched_getcpu();
        // It stays where it is if it may not use that one.
        let _ = processors::bind(Some(self.0), processor);
        was_there
    }

    /// Lets it run anywhere, and first where the caller does: it may be starving, with a lock in its hands.
    pub(crate) fn release(self) {
        let _ = processors::bind(Some(self.0), sched_getcpu());
        let _ = processors::own().map(|all| sched_setaffinity(Some(self.0), &all));
    }
}

/// Field 39 of proc_pid_stat(5); the third is the first behind the name.
fn processor_of(thread: u32) -> Option<usize> {
    let stat = read_text(format!("/proc/{thread}/task/{thread}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.split(' ').nth(39 - 3)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::thread::{CpuSet, sched_getaffinity};

    /// What else than [`Advice::AsBefore`] is said of requests that come so far apart.
    fn advice(askers: impl Iterator<Item = Asker>, apart: Duration) -> Vec<Advice> {
        let (mut streaks, start) = (Streaks::default(), Instant::now());
        let all =
            askers.zip(0..).map(|(asker, number)| streaks.note(asker, start + apart * number));
        all.filter(|advice| *advice != Advice::AsBefore).collect()
    }

    #[test]
    fn who_asks_again_and_again_is_looked_for_now_and_then() {
        let opens = [Asker::Waiting(7), Asker::Nobody].into_iter().cycle();
        assert_eq!(advice(opens.take(300), LOOK_EVERY / 100), [Advice::Follow(7); 3]);
    }

    #[test]
    fn others_are_left() {
        let (one, other, soon) = (Asker::Waiting(7), Asker::Waiting(8), LOOK_EVERY / 100);
        for (askers, apart) in [
            ([one, other], soon),
            ([one, Asker::Working], soon),
            ([one, Asker::Deferred], soon),
            ([one; 2], GAP_MAX * 2),
        ] {
            let mut said = advice(askers.into_iter().cycle().take(100), apart);
            said.dedup();
            assert_eq!(said, [Advice::Leave], "{askers:?}");
        }
    }

    #[test]
    fn streaks_by_turns_are_not_followed() {
        let turns = (0..1000).map(|number| Asker::Waiting(number / 10 % 2));
        let mut said = advice(turns, LOOK_EVERY / 100);
        said.dedup();
        assert_eq!(said, [Advice::Follow(0), Advice::Leave]);
    }

    #[test]
    fn an_escort_goes_where_a_thread_was_and_is_free_afterwards() {
        let all = processors::own().unwrap();
        let last = (0..CpuSet::MAX_CPU).rfind(|processor| all.is_set(*processor)).unwrap();
        let asker = Escort(gettid());
        processors::bind(None, last).unwrap();
        let escorting = std::thread::spawn(move || {
            let escort = Escort::enlist().unwrap();
            escort.release();
            assert_eq!(sched_getaffinity(None), Ok(all));
            escort.follow(asker.0.as_raw_pid().cast_unsigned());
            (is_escort(), sched_getcpu(), sched_getaffinity(None).unwrap().count())
        });
        assert_eq!(escorting.join().unwrap(), (true, last, 1));
        assert!(!is_escort());
    }
}
