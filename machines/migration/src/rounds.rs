//! Whether a process's own memory is copied while it still runs (pre-copy), and for how long: by its size, by how fast it writes, and by
//! how fast pages travel.
//!
//! ```text
//! little, or in a hurry --> not at all
//! a sample --> a round of all --> rounds of what was written meanwhile --> it stands still for the rest
//!     `------------------------------`--> it writes too much: its pages follow it instead (post-copy), or it stands still at once
//! ```
//! Source: Clark et al., "Live Migration of Virtual Machines", NSDI 2005.

use core::time::Duration;
use dunix_wire::processes::MoveWish;

/// Less goes sooner than it is tracked.
const SAFE_BYTES_MIN: u64 = 8 << 20;
/// Less has followed its process within a second.
const CHOSEN_BYTES_MIN: u64 = 512 << 20;
/// After so many bytes it is looked how much has been written.
const SAMPLE_BYTES: u64 = 64 << 20;
/// No round is made for a rest that takes less.
const SHORT: Duration = Duration::from_millis(2);
/// A process whose pages may follow it does not stand still for a rest that takes more.
const LONG: Duration = Duration::from_millis(100);
const ROUNDS_MAX: u32 = 8;

/// The copying of one process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rounds {
    /// Its pages must not follow it.
    is_safe: bool,
    /// Rounds that were begun, and the bytes of the last.
    count: u32,
    last: u64,
    /// All bytes that were sent, and how long that took.
    sent: u64,
    taken: Duration,
}

/// What follows a round.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum After {
    /// A round of what was written.
    Round,
    /// It stands still for the rest.
    Freeze,
    /// What has been copied is dropped, and all pages follow it.
    GiveUp,
}

impl Rounds {
    /// For a process that holds so many bytes, if it is worth it.
    #[must_use]
    pub fn of(bytes: u64, wish: MoveWish) -> Option<Rounds> {
        let is_worth = match wish {
            MoveWish { safe: true, .. } => bytes >= SAFE_BYTES_MIN,
            MoveWish { no_wait, .. } => !no_wait && bytes >= CHOSEN_BYTES_MIN,
        };
        let taken = Duration::ZERO;
        is_worth.then_some(Rounds { is_safe: wish.safe, count: 1, last: bytes, sent: 0, taken })
    }

    /// So many bytes have been sent in this time. Returns whether that ends a sample: for a safe move, each time that the first round has
    /// sent twice as much.
    pub fn note(&mut self, bytes: u64, taken: Duration) -> bool {
        let before = self.sent;
        (self.sent, self.taken) = (before + bytes, self.taken + taken);
        match self.is_safe {
            true => self.count == 1 && before.checked_ilog2() < self.sent.checked_ilog2(),
            false => (before + 1..=self.sent).contains(&SAMPLE_BYTES),
        }
    }

    /// What ends the copying, if it will not catch up with a process that has written so many bytes during a sample. One whose pages
    /// must not follow it is not given up while it gains by what it leaves alone.
    #[must_use]
    pub fn end_sample(&self, written: u64) -> Option<After> {
        match self.is_safe {
            true => (written >= self.sent.max(self.last / 2)).then_some(After::Freeze),
            false => (written > self.sent / 4).then_some(After::GiveUp),
        }
    }

    /// A round is over, during which so many bytes have been written.
    pub fn end_round(&mut self, written: u64) -> After {
        let is_shrinking = written <= self.last / 4 * 3 && self.count < ROUNDS_MAX;
        if is_shrinking && self.time_of(written) > SHORT {
            (self.count, self.last) = (self.count + 1, written);
            return After::Round;
        }
        if self.stands_still_for(written) { After::Freeze } else { After::GiveUp }
    }

    /// Whether so many bytes are sent while it stands still.
    #[must_use]
    pub fn stands_still_for(&self, bytes: u64) -> bool {
        self.is_safe || self.time_of(bytes) <= LONG
    }

    fn time_of(&self, bytes: u64) -> Duration {
        let micros = self.taken.as_micros() * u128::from(bytes) / u128::from(self.sent.max(1));
        Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// What comes of a process of 1 GiB on a link of a MiB a millisecond, which writes so many MiB while so many travel; and the MiB that
    /// have been sent by then.
    fn course(safe: bool, written: impl Fn(u64) -> u64) -> (After, u64) {
        let mut rounds = Rounds::of(1024 * MIB, MoveWish { safe, ..MoveWish::default() }).unwrap();
        let (mut left, mut all) = (1024, 0);
        loop {
            for _ in 0..left {
                all += 1;
                if rounds.note(MIB, Duration::from_millis(1))
                    && let Some(end) = rounds.end_sample(written(all) * MIB)
                {
                    return (end, all);
                }
            }
            left = written(left).min(1024);
            match rounds.end_round(left * MIB) {
                After::Round => {}
                end => return (end, all),
            }
        }
    }

    #[test]
    fn who_writes_little_is_caught_up_with() {
        assert_eq!(course(false, |_| 0), (After::Freeze, 1024));
        assert_eq!(course(false, |sent| sent / 8), (After::Freeze, 1024 + 128 + 16));
        assert_eq!(course(false, |_| 10), (After::Freeze, 1024 + 10));
    }

    #[test]
    fn who_writes_much_is_followed_by_his_pages_unless_they_must_not() {
        assert_eq!(course(false, |sent| sent), (After::GiveUp, 64));
        assert_eq!(course(false, |sent| if sent > 64 { 200 } else { 0 }), (After::GiveUp, 1224));
        assert_eq!(course(true, |sent| sent * 16), (After::Freeze, 32));
        assert_eq!(course(true, |_| 300), (After::Freeze, 1024 + 300));
        assert_eq!(course(true, |sent| sent / 2), (After::Freeze, 2040));
    }

    #[test]
    fn size_and_wish_say_whether_it_is_begun() {
        let is_begun = |mib, safe, no_wait| {
            Rounds::of(mib * MIB, MoveWish { safe, no_wait, ..MoveWish::default() }).is_some()
        };
        assert!(is_begun(512, false, false) && is_begun(8, true, true));
        assert!(!is_begun(511, false, false) && !is_begun(7, true, false));
        assert!(!is_begun(4096, false, true));
    }
}
