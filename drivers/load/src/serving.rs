//! How often other nodes ask this one about files.

use std::time::{Duration, Instant};

/// The least time of which a rate is taken.
const SPAN: Duration = Duration::from_millis(250);

/// Makes a rate of a count.
#[derive(Default)]
pub(crate) struct Serving {
    last: Option<(Instant, u64)>,
    per_second: u32,
}

impl Serving {
    /// Questions a second of late, if there have been so many in all by now.
    pub(crate) fn rate(&mut self, questions: u64, now: Instant) -> u32 {
        let (then, before) = *self.last.get_or_insert((now, questions));
        let span = now.saturating_duration_since(then);
        if span >= SPAN {
            let rate = u128::from(questions.saturating_sub(before)) * 1000 / span.as_millis();
            self.per_second = u32::try_from(rate).unwrap_or(u32::MAX);
            self.last = Some((now, questions));
        }
        self.per_second
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_of_the_last_whole_span() {
        let (mut serving, start) = (Serving::default(), Instant::now());
        let counts = [(0, 70), (1, 90), (500, 170), (600, 900), (1500, 970), (2000, 970)];
        let rates = counts.map(|(ms, all)| serving.rate(all, start + Duration::from_millis(ms)));
        assert_eq!(rates, [0, 0, 200, 200, 800, 0]);
    }
}
