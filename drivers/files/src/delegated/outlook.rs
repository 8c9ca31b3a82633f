//! What the authority's last answers have said of its time and its room, and what they have offered.
//!
//! Invariant: what is done here is dated no earlier than anything that this node has heard of, and no later than the authority's present.

use crate::host;
use dunix_wire::files::{FileAnswer, Offer, Room, Time};
use std::time::{Duration, Instant};

/// How long the quickest answer tells the time: clocks drift, and are set.
const TIME_BELIEVED: Duration = Duration::from_secs(1);
/// How long it is believed that no other node works in a directory.
const OFFER_BELIEVED: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct Outlook {
    /// What was said, and when it was heard.
    time: Option<(Time, Instant)>,
    /// What the time was taken to be when a slower answer was believed.
    floor: Option<Time>,
    room: Option<(Room, Instant)>,
    offer: Option<(Offer, Instant)>,
}

impl Outlook {
    pub(super) fn hear(&mut self, answer: &FileAnswer) {
        if let Some(room) = &answer.room {
            self.room = Some((room.clone(), Instant::now()));
        }
        self.offer = answer.offer.map(|offer| (offer, Instant::now())).or(self.offer);
        let is_old = self.time.is_none_or(|(_, heard)| heard.elapsed() > TIME_BELIEVED);
        if let Some(now) = answer.now.filter(|now| is_old || *now > self.now()) {
            // A clock that is further behind has been set.
            let before = self.time.map(|_| self.now());
            self.floor = before.filter(|before| before.secs.saturating_sub(now.secs) <= 1);
            self.time = Some((now, Instant::now()));
        }
    }

    pub(super) fn take_offer(&mut self) -> Option<Offer> {
        self.offer
            .take()
            .filter(|(_, heard)| heard.elapsed() < OFFER_BELIEVED)
            .map(|(offer, _)| offer)
    }

    /// The authority's time, less what an answer takes.
    pub(super) fn now(&self) -> Time {
        let Some((said, heard)) = self.time else { return host::now() };
        let since = heard.elapsed() + Duration::from_nanos(said.nanos.into());
        let secs = said.secs.saturating_add_unsigned(since.as_secs());
        let now = Time { secs, nanos: since.subsec_nanos() };
        self.floor.map_or(now, |floor| floor.max(now))
    }

    /// Whether there was room for a user's files when the authority said so last.
    pub(super) fn had_room(&self, user: u32) -> bool {
        matches!(&self.room, Some((Room::Ample { but, .. }, _)) if !but.contains(&user))
    }

    /// Whether a write to a user's file will not fail when it is told.
    pub(super) fn has_room(&self, user: u32) -> bool {
        let Some((Room::Ample { for_ms, .. }, heard)) = self.room else { return false };
        self.had_room(user) && heard.elapsed().as_millis() < for_ms.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunix_wire::files::FileReply;

    #[test]
    fn room_is_believed_for_as_long_as_was_said() {
        let heard = Instant::now() - Duration::from_millis(500);
        let believed = [(100, 0), (u16::MAX, 0), (u16::MAX, 7)].map(|(for_ms, user)| {
            let room = Some((Room::Ample { but: vec![7], for_ms }, heard));
            Outlook { room, ..Outlook::default() }.has_room(user)
        });
        assert_eq!(believed, [false, true, false]);
    }

    #[test]
    fn a_slow_answer_sets_no_time_back_and_a_clock_does() {
        for (said, secs) in [(101, 102), (50, 50)] {
            let heard = Instant::now() - TIME_BELIEVED * 2;
            let time = Some((Time { secs: 100, nanos: 0 }, heard));
            let mut outlook = Outlook { time, ..Outlook::default() };
            let answer = crate::authority::Outcome::of(FileReply::Done).answer;
            outlook.hear(&FileAnswer { now: Some(Time { secs: said, nanos: 0 }), ..answer });
            assert_eq!(outlook.now().secs, secs);
        }
    }
}
