//! Has the reader wait awake for the next request while they come close behind one another.
//!
//! To fall asleep and to be woken by another processor takes longer than most programs need for their next call. Lingering in vain is
//! waste, and holds up an asker who needs this very processor: after each such time it is left out for twice as many requests.
//!
//! Invariant: where it never helps, it costs [`LINGER`] for each [`PAUSE_MAX`] requests.

use std::time::{Duration, Instant};

/// About what sleeping and waking cost.
const LINGER: Duration = Duration::from_micros(20);
/// In requests.
const PAUSE_MAX: u32 = 256;

/// How lingering has gone.
#[derive(Clone, Copy, Default)]
pub(crate) struct Linger {
    /// For how many requests it is left out after the next time in vain.
    pause: u32,
    /// For how many more it is left out.
    left: u32,
}

impl Linger {
    /// Returns when a request `is_there`, or it is better to sleep.
    pub(crate) fn wait(&mut self, is_there: impl Fn() -> bool) {
        if self.left > 0 {
            self.left -= 1;
            return;
        }
        // An asker on this processor has run first: that says nothing.
        if is_there() {
            return;
        }
        let until = Instant::now() + LINGER;
        while !is_there() {
            if Instant::now() >= until {
                self.left = self.pause;
                self.pause = (self.pause * 2).clamp(1, PAUSE_MAX);
                return;
            }
        }
        self.pause /= 2;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    /// For how many of so many requests it was looked; each is there at this look.
    fn tries(linger: &mut Linger, requests: u32, comes_at: u32) -> usize {
        let is_tried = |_: &u32| {
            let looks = Cell::new(0);
            linger.wait(|| looks.replace(looks.get() + 1) == comes_at);
            looks.get() > 0
        };
        (0..requests).filter(is_tried).count()
    }

    #[test]
    fn it_is_left_out_while_it_does_not_help() {
        let mut linger = Linger::default();
        assert!(tries(&mut linger, 10 * PAUSE_MAX, u32::MAX) < 20);
        tries(&mut linger, PAUSE_MAX, 1);
        assert_eq!(tries(&mut linger, 100, 1), 100);
    }
}
