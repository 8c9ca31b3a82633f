//! What the authority's last answers have said of its time and its room, and what they have offered.
//!
//! Invariant: what is done here is dated no earlier than anything that this node has heard of, and no later than the authority's present.

use crate::host;
use dunix_wire::files::{FileAnswer, Offer, Room, Time};
use std::time::{Duration, Instant};

/// How long it is believed that there is room. Who writes less often asks for each write, and loses little by it.
const ROOM_BELIEVED: Duration = Duration::from_millis(100);
/// How long the quickest answer tells the time: clocks drift, and are set.
const TIME_BELIEVED: Duration = Duration::from_secs(1);
/// How long it is believed that no other node works in a directory.
const OFFER_BELIEVED: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct Outlook {
    /// What was said, and when it was heard.
    time: Option<(Time, Instant)>,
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
        Time {
            secs: said.secs.saturating_add_unsigned(since.as_secs()),
            nanos: since.subsec_nanos(),
        }
    }

    /// Whether there was room for a user's files when the authority said so last.
    pub(super) fn had_room(&self, user: u32) -> bool {
        matches!(&self.room, Some((Room::Ample { but }, _)) if !but.contains(&user))
    }

    /// Whether a write to a user's file will not fail when it is told.
    pub(super) fn has_room(&self, user: u32) -> bool {
        self.had_room(user)
            && self.room.as_ref().is_some_and(|(_, heard)| heard.elapsed() < ROOM_BELIEVED)
    }
}
