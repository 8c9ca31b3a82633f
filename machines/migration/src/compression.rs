//! Whether the pages of a move are compressed: where that has turned out to be quicker.
//!
//! ```text
//! the window fills -> a trial as they are --quick--------------------------> as they are, for a while -> a trial ...
//!                                        `--slow--> a trial compressed ----> the quicker way, for a while -> a trial ...
//! ```
//! Trials, because a source that waits for a slow link may wait for a target too, which is slow to place pages and would be slower
//! still. Where the link is known to be quick none is compressed: while processors are short, trials come out by chance.

use core::time::Duration;

/// Bytes of pages that go at once whatever the link is: a stream's window.
const WINDOW: u64 = 1 << 20;
/// Bytes of pages of a trial.
const TRIAL: u64 = 2 << 20;
/// Bytes of pages between trials.
const WHILE: u64 = 128 << 20;
/// Bytes a second that a processor compresses.
const QUICK_RATE: u64 = 400_000_000;
/// What a trial takes at that rate.
const QUICK: Duration = Duration::from_micros(TRIAL * 1_000_000 / QUICK_RATE);

/// Of one stream of pages.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Compression {
    phase: Phase,
    /// When it began, and how many bytes have gone in it.
    since: Duration,
    bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Phase {
    #[default]
    Filling,
    TryingPlain,
    /// With what the other trial took for a MiB.
    TryingCompressed(Duration),
    Going {
        is_compressed: bool,
    },
}

impl Compression {
    /// Whether the next pages are to be compressed.
    #[must_use]
    pub fn is_on(&self) -> bool {
        matches!(self.phase, Phase::TryingCompressed(_) | Phase::Going { is_compressed: true })
    }

    /// The stream has taken pages of so many bytes, as the process has them. `link_rate`: bytes a second that the network carries, if known.
    pub fn note(&mut self, now: Duration, bytes: u64, link_rate: Option<u64>) {
        self.bytes += bytes;
        let taken = now.saturating_sub(self.since);
        let pace = || taken * 1024 / u32::try_from(self.bytes >> 10).unwrap_or(u32::MAX);
        let is_quick = taken < QUICK || link_rate >= Some(QUICK_RATE);
        let phase = match self.phase {
            Phase::Filling if self.bytes >= WINDOW => Phase::TryingPlain,
            Phase::TryingPlain if self.bytes >= TRIAL && is_quick => {
                Phase::Going { is_compressed: false }
            }
            Phase::TryingPlain if self.bytes >= TRIAL => Phase::TryingCompressed(pace()),
            // Trials are short, and machines noisy: a near tie is not worth two processors' time.
            Phase::TryingCompressed(plain) if self.bytes >= TRIAL => {
                Phase::Going { is_compressed: pace() < plain * 3 / 4 }
            }
            Phase::Going { .. } if self.bytes >= WHILE => Phase::TryingPlain,
            _ => return,
        };
        *self = Compression { phase, since: now, bytes: 0 };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RUN: u64 = 64 << 10;

    /// The share of 512 MiB that is compressed, in hundredths, where a run takes so many microseconds as it is and compressed.
    fn share(micros: impl Fn(u64) -> [u64; 2]) -> u64 {
        share_over(None, micros)
    }

    fn share_over(link_rate: Option<u64>, micros: impl Fn(u64) -> [u64; 2]) -> u64 {
        let (mut compression, mut now, mut compressed) =
            (Compression::default(), Duration::ZERO, 0);
        let runs = (512 << 20) / RUN;
        for run in 0..runs {
            compressed += u64::from(compression.is_on());
            now += Duration::from_micros(micros(run * RUN)[usize::from(compression.is_on())]);
            compression.note(now, RUN, link_rate);
        }
        compressed * 100 / runs
    }

    #[test]
    fn a_slow_link_gets_what_can_be_compressed_so() {
        assert_eq!(share(|_| [560, 190]), 98);
    }

    #[test]
    fn a_quick_link_is_not_even_tried() {
        assert_eq!(share(|_| [60, 10]), 0);
    }

    #[test]
    fn busy_processors_are_not_taken_for_a_slow_link() {
        assert_eq!(share_over(Some(2_000_000_000), |_| [560, 190]), 0);
        assert_eq!(share_over(Some(120_000_000), |_| [560, 190]), 98);
    }

    #[test]
    fn what_gains_nothing_costs_its_trials_only() {
        assert_eq!(share(|_| [560, 560]), 1, "noise");
        assert_eq!(share(|_| [220, 300]), 1, "a slow target");
    }

    #[test]
    fn a_change_is_followed() {
        assert_eq!(share(|sent| if sent < 200 << 20 { [560, 190] } else { [560, 600] }), 51);
    }
}
