//! The instants at which a daemon does what it does again and again.
//!
//! To wake a thread costs more than most such work. Beats are multiples of a period since one instant of the process, so those of
//! periods that divide each other fall together, and stay so. Different nodes have different ones.

use std::{sync::LazyLock, time::Duration};
use tokio::time::{Instant, sleep_until};

static FIRST: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Rounds of some work, of which the first is due at once.
#[derive(Debug)]
pub struct Rounds {
    period: Duration,
    due: Instant,
}

impl Rounds {
    #[must_use]
    pub fn new(period: Duration) -> Rounds {
        Rounds { period, due: Instant::now() }
    }

    /// Waits for the next. Rounds that are late return to the beat in small steps: they may measure what has happened since the last.
    pub async fn tick(&mut self) {
        sleep_until(self.due).await;
        let now = Instant::now();
        self.due = after(now, self.period).max(now + self.period * 7 / 8);
    }
}

/// Returns the first beat after an instant.
pub(crate) fn after(instant: Instant, period: Duration) -> Instant {
    let past = instant.saturating_duration_since(*FIRST).as_nanos() % period.as_nanos();
    instant + (period - Duration::from_nanos(u64::try_from(past).unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn beats_fall_together_whenever_they_are_asked_for() {
        let ms = Duration::from_millis;
        for (asked, period) in [(0, 2000), (1000, 1000), (1503, 500), (1999, 250)] {
            assert_eq!(after(*FIRST + ms(asked), ms(period)), *FIRST + ms(2000));
        }
    }
}
