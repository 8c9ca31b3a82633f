//! A founder whose place another machine may take: how long it is sure of that, when it had better leave, and when it may be shut out.
//!
//! ```text
//! the founder's daemon --a pulse, each INTERVAL--> the store <--looks-- a machine that stands by
//!     confirmed: its programs run for TERM                              the same for STILL_MAX: it may fence the other
//! ```
//! Invariant: when a [`Vigil`] finds a pulse still, the [`Tenure`] is over that this pulse has given.

use crate::KeepAlive;
use core::time::Duration;

/// What a founder knows of its own standing. Times are since any fixed instant, by a clock that goes on while the machine is suspended.
#[derive(Clone, Copy, Debug)]
pub struct Tenure {
    until: Duration,
    /// Who has left because of a lapse is heard of by then.
    doubted_until: Duration,
}

/// The founder is about to give up a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Loss {
    /// Nodes whose answers are late, or just were, that one among them; none if its own are not.
    pub silent: usize,
    /// All others that the founder is linked with, that one among them.
    pub linked: usize,
}

impl Tenure {
    /// Time between two pulses.
    pub const INTERVAL: Duration = Duration::from_millis(500);
    /// How long a pulse holds, from its beginning.
    pub const TERM: Duration = Duration::from_millis(3500);

    /// That of a daemon that has just got the store.
    #[must_use]
    pub fn new(now: Duration) -> Tenure {
        Tenure { until: now + Self::TERM, doubted_until: Duration::ZERO }
    }

    /// Returns until when its programs may run.
    #[must_use]
    pub fn until(&self) -> Duration {
        self.until
    }

    /// The store has confirmed a pulse that was `begun` then.
    pub fn handle_pulse(&mut self, begun: Duration, now: Duration) {
        if now > self.until {
            self.doubted_until = now + KeepAlive::SILENCE_MAX;
        }
        self.until = begun + Self::TERM;
    }

    /// Whether it has held of late. If not, nodes may have turned to a successor, or found this daemon silent.
    #[must_use]
    pub fn is_sure(&self, now: Duration) -> bool {
        (self.doubted_until..=self.until).contains(&now)
    }

    /// Whether the founder is to end instead: the others wait for its next life, and those whom it gives up lose their programs.
    #[must_use]
    pub fn yields(&self, now: Duration, loss: Loss) -> bool {
        !self.is_sure(now) || loss.is_isolation()
    }
}

impl Loss {
    /// Whether the founder's own machine is the likelier to be cut off: most nodes are silent, and one at most is heard, which may be beside it.
    fn is_isolation(self) -> bool {
        self.linked <= self.silent + 1 && 2 * self.silent > self.linked + 1
    }
}

/// How a machine that stands by judges the founder's pulse. Only what it has listened to counts, as for a [`KeepAlive`]: a store that is silent is so
/// for the founder, too.
#[derive(Clone, Copy, Debug, Default)]
pub struct Vigil {
    pulse: Option<u64>,
    looked: Duration,
    still: Duration,
}

/// What a [`Vigil`] makes of a look.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Finding {
    Alive,
    /// No daemon has the store, as between two lives.
    Absent,
    /// Its programs stand still by now, if it has any.
    Still,
}

impl Vigil {
    /// Time between two looks.
    pub const INTERVAL: Duration = Duration::from_millis(250);
    /// How long a pulse may stay the same.
    pub const STILL_MAX: Duration = Duration::from_millis(4500);
    /// No more of the time between two looks counts.
    const LOOK_MAX: Duration = Duration::from_millis(500);

    /// The store has just told the number of the last pulse, if there is one.
    pub fn handle_look(&mut self, now: Duration, pulse: Option<u64>) -> Finding {
        let listened = now.saturating_sub(self.looked).min(Self::LOOK_MAX);
        let still = if pulse == self.pulse { self.still + listened } else { Duration::ZERO };
        *self = Vigil { pulse, looked: now, still };
        match pulse {
            None => Finding::Absent,
            Some(_) if still < Self::STILL_MAX => Finding::Alive,
            Some(_) => Finding::Still,
        }
    }
}

const _: () = {
    let term = Tenure::TERM.as_millis();
    assert!(term + Vigil::LOOK_MAX.as_millis() < Vigil::STILL_MAX.as_millis(), "fenced too soon");
    let unnoticed = KeepAlive::SILENCE_MAX.as_millis() - KeepAlive::INTERVAL.as_millis();
    assert!(term < unnoticed, "nodes may lose a founder that is sure of itself");
};

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;
    use proptest::{collection::vec, prelude::*};

    const fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn a_founder_yields_if_it_is_alone_against_most() {
        let yields = |silent, linked| Tenure::new(at(0)).yields(at(1), Loss { silent, linked });
        for (silent, linked) in [(2, 2), (3, 3), (3, 4), (998, 999)] {
            assert!(yields(silent, linked), "{silent} of {linked}");
        }
        for (silent, linked) in [(0, 1), (1, 1), (1, 2), (2, 3), (2, 4), (997, 999)] {
            assert!(!yields(silent, linked), "{silent} of {linked}");
        }
    }

    #[test]
    fn after_a_lapse_nobody_is_given_up_for_a_while() {
        let (mut tenure, leaver) = (Tenure::new(at(0)), Loss { silent: 0, linked: 9 });
        tenure.handle_pulse(at(3000), at(3400));
        assert!(!tenure.yields(at(6500), leaver) && tenure.yields(at(6501), leaver));
        for now in (7000..13_000).step_by(500).map(at) {
            tenure.handle_pulse(now, now);
            assert!(tenure.until() > now && tenure.yields(now, leaver));
        }
        assert!(!tenure.yields(at(13_000), leaver));
    }

    #[test]
    fn only_a_pulse_that_was_listened_to_is_still() {
        let mut vigil = Vigil::default();
        assert_eq!(vigil.handle_look(at(60_000), None), Finding::Absent);
        assert_eq!(vigil.handle_look(at(60_250), Some(1)), Finding::Alive);
        assert_eq!(vigil.handle_look(at(90_000), Some(1)), Finding::Alive, "the store was silent");
        let mut looks = (90_250..).step_by(250).map(at);
        let still = looks.find(|now| vigil.handle_look(*now, Some(1)) == Finding::Still);
        assert_eq!(still, Some(at(94_000)));
        assert_eq!(vigil.handle_look(at(94_250), Some(2)), Finding::Alive);
    }

    /// Of calls that one makes after another, with these delays in ms: when each begins, is at the store, and is answered.
    fn calls(delays: &[[u64; 3]]) -> Vec<[Duration; 3]> {
        let mut now = 0;
        let mut after = |delay| {
            now += delay;
            at(now)
        };
        delays.iter().map(|delays| delays.map(&mut after)).collect()
    }

    fn delays(count: usize) -> impl Strategy<Value = Vec<[u64; 3]>> {
        let delay = || prop_oneof![9 => 1..300_u64, 1 => 300..9000_u64];
        vec([delay(), delay(), delay()], count)
    }

    proptest! {
        #[test]
        fn a_pulse_that_is_found_still_holds_no_more(pulses in delays(10), looks in delays(60)) {
            let (pulses, mut vigil) = (calls(&pulses), Vigil::default());
            for [_, read, answered] in calls(&looks) {
                let mut tenure = Tenure::new(at(0));
                let seen = pulses.iter().filter(|[_, stored, _]| *stored <= read);
                let count = seen.map(|[begun, _, now]| tenure.handle_pulse(*begun, *now)).count();
                if vigil.handle_look(answered, Some(count as u64)) == Finding::Still {
                    prop_assert!(tenure.until() < answered);
                }
            }
        }
    }
}
