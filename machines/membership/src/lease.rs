//! How long a node's programs may run: no longer than it is sure that nobody has been told of their death.
//!
//! ```text
//! calm, and in time ----------------> renewed by the node's own word, for TERM
//! an alarm, a reset, or held up ----> the founder is asked ----it answers----> renewed from the question on, for VOUCHED
//!                                                          `---it does not---> the lease runs out
//! ```
//! A death is told when every survivor has found the node silent for [`KeepAlive::SILENCE_MAX`]. Nobody asks the founder while all is calm, so
//! what a node costs it does not grow with their number. A lease that has run out is no death, but only the founder renews it.

use crate::KeepAlive;
use core::time::Duration;
use dunix_ids::NodeId;

/// What a node knows of how others see it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// It is the founder: there is nobody to ask.
    Sovereign,
    /// The founder is away and comes back.
    Waiting,
    /// No answer is late, here or anywhere that it has heard of.
    Calm,
    /// Somebody may be dead or cut off, and it may be this node.
    Alarmed,
}

/// What has come of a renewal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Renewal {
    Granted,
    /// Ask the founder for a proof of life, and tell [`Lease::handle_answer`].
    Ask,
}

/// A node's one lease. Times are since any fixed instant, by a clock that goes on while the machine is suspended.
#[derive(Clone, Copy, Debug)]
pub struct Lease {
    until: Duration,
    /// The last life of the founder with which a link was lost.
    lost: Option<NodeId>,
    /// A life of the founder that may have given the node up, and may as well have crashed.
    doubted: Option<NodeId>,
}

impl Lease {
    /// Time between two renewals.
    pub const INTERVAL: Duration = Duration::from_secs(1);
    /// How long a node's own word holds. A doubt ends the calm 2.75 s after the last question that was answered.
    pub const TERM: Duration = Duration::from_secs(3);
    /// How long an answer of the founder holds, from its question.
    pub const VOUCHED: Duration = Duration::from_secs(5);
    /// A renewal that is later than this was held up, and so were the node's proofs of life.
    const LATE: Duration = Duration::from_millis(200);

    /// That of a node that has just started.
    #[must_use]
    pub fn new(now: Duration) -> Lease {
        Lease { until: now + Self::TERM, lost: None, doubted: None }
    }

    /// Returns when it runs out, or has.
    #[must_use]
    pub fn until(&self) -> Duration {
        self.until
    }

    /// Is called each [`Lease::INTERVAL`].
    pub fn renew(&mut self, now: Duration, standing: Standing) -> Renewal {
        let is_in_time = now + Self::TERM <= self.until + Self::INTERVAL + Self::LATE;
        match standing {
            _ if self.doubted.is_some() => Renewal::Ask,
            Standing::Calm if !is_in_time => Renewal::Ask,
            Standing::Waiting if self.until <= now => Renewal::Ask,
            Standing::Alarmed => Renewal::Ask,
            Standing::Calm | Standing::Waiting | Standing::Sovereign => {
                self.until = self.until.max(now + Self::TERM);
                Renewal::Granted
            }
        }
    }

    /// The founder has answered a question of that time, so it has heard the node since.
    pub fn handle_answer(&mut self, founder: NodeId, asked: Duration) {
        if Some(founder) > self.lost {
            self.until = self.until.max(asked + Self::VOUCHED);
            self.doubted = None;
        }
    }

    /// The link with the founder is lost. If that lives it has given the node up, and links again only to say so: its answers count no more.
    pub fn handle_loss(&mut self, founder: NodeId) {
        self.lost = self.lost.max(Some(founder));
    }

    /// The node is about to do what has the founder give it up at once.
    pub fn surrender(&mut self, founder: NodeId, now: Duration) {
        self.handle_loss(founder);
        self.until = self.until.min(now);
    }

    /// A connection with the founder was reset, which anything on the way can do: the node's own word counts no more either.
    pub fn handle_reset(&mut self, founder: NodeId) {
        self.handle_loss(founder);
        self.doubted = self.doubted.or(Some(founder));
    }

    /// Returns from when on a peer may be dialled: a founder that waits out a reset gives the node up at once for a new link.
    #[must_use]
    pub fn dial_after(&self, peer: NodeId) -> Duration {
        if self.doubted.is_some() && self.lost == Some(peer) { self.until } else { Duration::ZERO }
    }

    /// The founder or its kernel has closed a connection in order, which explains why others were reset.
    pub fn handle_close(&mut self, founder: NodeId) {
        self.doubted = self.doubted.filter(|doubted| *doubted != founder);
    }
}

const _: () = {
    let doubted = KeepAlive::INTERVAL.as_millis() + KeepAlive::ANSWER_WAIT.as_millis();
    let own = doubted + Lease::LATE.as_millis() + Lease::TERM.as_millis();
    let dead = KeepAlive::SILENCE_MAX.as_millis();
    assert!(own < dead && Lease::VOUCHED.as_millis() < dead, "a lease outlasts its node");
};

#[cfg(test)]
mod tests {
    use super::{Renewal::*, Standing::*, *};

    const FOUNDER: NodeId = NodeId(1);

    const fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn nobody_is_asked_while_all_is_calm() {
        let mut lease = Lease::new(at(0));
        for second in 1..100 {
            assert_eq!((lease.renew(at(second), Calm), lease.until()), (Granted, at(second + 3)));
        }
    }

    #[test]
    fn in_an_alarm_only_the_founder_renews() {
        let mut lease = Lease::new(at(0));
        assert_eq!((lease.renew(at(1), Alarmed), lease.until()), (Ask, at(3)));
        lease.handle_answer(FOUNDER, at(1));
        assert_eq!((lease.renew(at(2), Alarmed), lease.until()), (Ask, at(6)));
        assert_eq!((lease.renew(at(3), Calm), lease.until()), (Granted, at(6)));
    }

    #[test]
    fn who_was_held_up_does_not_take_his_own_word() {
        let mut lease = Lease::new(at(0));
        assert_eq!((lease.renew(at(2), Calm), lease.until()), (Ask, at(3)));
        assert_eq!(lease.renew(at(60), Calm), Ask);
        // The answer to the first question has waited all the time.
        lease.handle_answer(FOUNDER, at(2));
        assert_eq!((lease.renew(at(61), Calm), lease.until()), (Ask, at(7)));
        lease.handle_answer(FOUNDER, at(61));
        assert_eq!((lease.renew(at(62), Calm), lease.until()), (Granted, at(66)));
    }

    #[test]
    fn who_waits_for_the_founder_keeps_his_lease_but_gets_none_back() {
        let mut lease = Lease::new(at(0));
        assert_eq!((lease.renew(at(2), Waiting), lease.until()), (Granted, at(5)));
        assert_eq!((lease.renew(at(5), Waiting), lease.until()), (Ask, at(5)));
    }

    #[test]
    fn after_a_lost_link_only_the_founders_next_life_renews() {
        let mut lease = Lease::new(at(0));
        lease.handle_loss(FOUNDER);
        lease.handle_answer(FOUNDER, at(60));
        assert_eq!(lease.until(), at(3));
        lease.handle_answer(NodeId::of_life(1, 1).unwrap(), at(60));
        assert_eq!(lease.until(), at(65));
    }

    #[test]
    fn after_a_reset_the_own_word_is_void_until_a_later_life_answers() {
        let [second, third] = [1, 2].map(|life| NodeId::of_life(1, life).unwrap());
        let mut lease = Lease::new(at(0));
        lease.handle_reset(FOUNDER);
        lease.handle_answer(FOUNDER, at(1));
        assert_eq!(lease.renew(at(1), Calm), Ask);
        lease.handle_reset(second);
        lease.handle_close(second);
        assert_eq!((lease.renew(at(2), Waiting), lease.until()), (Ask, at(3)));
        lease.handle_answer(third, at(60));
        assert_eq!(lease.renew(at(61), Calm), Granted);
    }

    #[test]
    fn what_is_surrendered_is_not_renewed() {
        let mut lease = Lease::new(at(0));
        lease.surrender(FOUNDER, at(1));
        lease.handle_close(FOUNDER);
        lease.handle_answer(FOUNDER, at(1));
        for standing in [Calm, Waiting] {
            assert_eq!((lease.renew(at(1), standing), lease.until()), (Ask, at(1)));
        }
    }

    #[test]
    fn after_a_reset_only_the_next_life_is_dialled_while_it_holds() {
        let mut lease = Lease::new(at(0));
        lease.handle_reset(FOUNDER);
        assert_eq!(lease.dial_after(FOUNDER), at(3));
        assert_eq!(lease.dial_after(NodeId::of_life(1, 1).unwrap()), at(0));
    }

    #[test]
    fn a_crash_may_reset_some_connections() {
        let mut lease = Lease::new(at(0));
        lease.handle_reset(FOUNDER);
        lease.handle_close(FOUNDER);
        assert_eq!((lease.renew(at(1), Waiting), lease.until()), (Granted, at(4)));
    }

    #[test]
    fn with_nobody_to_ask_the_own_word_holds() {
        let mut lease = Lease::new(at(0));
        assert_eq!((lease.renew(at(60), Sovereign), lease.until()), (Granted, at(63)));
    }
}
