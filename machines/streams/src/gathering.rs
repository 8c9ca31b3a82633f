//! When a relay lets small writes gather before it sends them: a message costs both nodes what 30 KiB in it do.
//!
//! ```text
//! at once --many small pieces in a row--> a pause before each --the writer falls behind its former pace--> at once
//! ```
//! Who waits for answers falls behind with the first pause, and is tried ever more seldom.

use core::time::Duration;

/// A pause is so long at most; one below the least is not worth its timer.
const PAUSE_MAX: Duration = Duration::from_millis(2);
const PAUSE_MIN: Duration = Duration::from_micros(100);
/// What a pause is to gather: half of what a pipe holds, so that its writer never waits.
const PIECE_BYTES: u64 = 32 << 10;
/// Pieces over which a pace is measured, and how often that doubles.
const SPELL: u32 = 32;
const DOUBLINGS_MAX: u8 = 6;
/// How much of a lead counts: a writer may lack a processor for so long.
const LEAD_MAX: Duration = Duration::from_millis(20);

/// Of one direction of a relay.
#[derive(Clone, Copy, Debug, Default)]
pub struct Gathering {
    phase: Phase,
    /// Trials in a row that ended with their first pause.
    failures: u8,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    AtOnce {
        pieces: u32,
        bytes: u64,
        taken: Duration,
    },
    /// `pace`: bytes a second without pauses. `lead`: how far the writer is ahead of three quarters of that.
    Pausing {
        pause: Duration,
        pace: u64,
        lead: Duration,
    },
}

impl Default for Phase {
    fn default() -> Phase {
        Phase::AtOnce { pieces: 0, bytes: 0, taken: Duration::ZERO }
    }
}

impl Gathering {
    /// How long to wait before the next piece is taken.
    #[must_use]
    pub fn pause(&self) -> Option<Duration> {
        match self.phase {
            Phase::AtOnce { .. } => None,
            Phase::Pausing { pause, .. } => Some(pause),
        }
    }

    /// A piece of so many bytes was taken, so long after the last.
    pub fn note(&mut self, piece: u64, after: Duration) {
        let next = match self.phase {
            Phase::AtOnce { pieces, bytes, taken } => {
                self.measure(pieces + 1, bytes + piece, taken + after.min(LEAD_MAX))
            }
            Phase::Pausing { pause, pace, lead } => {
                let pause = match piece {
                    _ if piece > PIECE_BYTES * 3 / 2 => pause / 2,
                    _ if piece < PIECE_BYTES / 2 => PAUSE_MAX.min(pause * 2),
                    _ => pause,
                };
                let lead = (lead + time_for(piece, pace) * 4 / 3).checked_sub(after);
                lead.filter(|_| pause >= PAUSE_MIN).map(|lead| {
                    self.failures = 0;
                    Phase::Pausing { pause, pace, lead: lead.min(LEAD_MAX) }
                })
            }
        };
        self.phase = next.unwrap_or_default();
    }

    fn measure(&mut self, pieces: u32, bytes: u64, taken: Duration) -> Option<Phase> {
        if pieces < SPELL << self.failures {
            return Some(Phase::AtOnce { pieces, bytes, taken });
        }
        let pace = (bytes * 1_000_000).checked_div(taken.as_micros().try_into().ok()?)?;
        let pause = time_for(PIECE_BYTES, pace).min(PAUSE_MAX);
        (pause >= PAUSE_MIN.max(taken / pieces * 2)).then(|| {
            self.failures = DOUBLINGS_MAX.min(self.failures + 1);
            Phase::Pausing { pause, pace, lead: Duration::ZERO }
        })
    }
}

fn time_for(bytes: u64, pace: u64) -> Duration {
    Duration::from_micros(bytes * 1_000_000 / pace.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITES: u64 = 100_000;

    /// A writer writes so many bytes each so many us, `ahead` times at most before they are taken. Returns the messages, and the
    /// time in per cent of what it would be without pauses.
    fn relay(bytes: u64, every: u64, ahead: u64) -> (u64, u64) {
        let (mut gathering, mut writes, mut messages, mut time) = (Gathering::default(), 0, 0, 0);
        while writes < WRITES {
            let pause = u64::try_from(gathering.pause().unwrap_or_default().as_micros()).unwrap();
            let turns = pause.div_ceil(every).max(1);
            gathering.note(turns.min(ahead) * bytes, Duration::from_micros(turns * every));
            (writes, messages, time) = (writes + turns.min(ahead), messages + 1, time + turns);
        }
        (messages, 100 * time / writes)
    }

    #[test]
    fn a_stream_of_small_writes_takes_few_messages() {
        for (bytes, every) in [(4096, 40), (4096, 250), (8, 50)] {
            let (messages, time) = relay(bytes, every, (64 << 10) / bytes);
            assert!(messages < WRITES / 7 && time == 100, "{bytes}, {every}: {messages}, {time}");
        }
    }

    #[test]
    fn who_waits_for_answers_is_hardly_held_up() {
        for (every, ahead) in [(100, 1), (900, 1), (100, 8)] {
            assert!(relay(20, every, ahead).1 <= 101, "{every}, {ahead}");
        }
    }

    #[test]
    fn large_writes_and_rare_ones_never_wait() {
        assert_eq!(relay(64 << 10, 100, 1), (WRITES, 100));
        assert_eq!(relay(80, 1500, 800), (WRITES, 100));
    }
}
