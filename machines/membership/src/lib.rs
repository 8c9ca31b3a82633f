//! Which nodes are there: whom to dial, who is up, who is gone.
//!
//! Owns: what beacons claim, dialling with back-off, the one link that counts for each peer, and the
//! order of up and down. Refuses: sockets, keys (a beacon is a claim; a link is proof), and any
//! decision about what a dead node's processes mean.
//!
//! ```text
//! a peer:  unknown -beacon-> claimed -LinkUp-> up -LinkDown-> claimed -silence-> unknown
//!                              | own < peer: dialled, with back-off
//! ```
//!
//! Not every node watches every other, which would cost each the more the more there are. Each watches the next
//! [`WATCHED`] by number, going round, and of the others one after the other for a while. Who finds an answer late raises an
//! alarm, long before that peer counts as dead: then everyone watches everyone for a while, by one connection, so that all who cannot be
//! reached are found at once, however many they are, and by all at nearly the same time.
//!
//! Invariants: at most one link counts for a peer; `Up` and `Down` of a peer alternate, beginning
//! with `Up`; only the lower number of a pair dials; every table is bounded.
#![no_std]
#![forbid(unsafe_code)]
extern crate alloc;

mod admissions;
mod keep_alive;
mod lease;
mod tenure;
#[cfg(test)]
mod tests;

pub use admissions::{Admissions, NotAdmitted};
pub use keep_alive::{KeepAlive, Pulse};
pub use lease::{Lease, Renewal, Standing};
pub use tenure::{Finding, Loss, Tenure, Vigil};

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::{net::Ipv6Addr, time::Duration};
use dunix_ids::NodeId;

/// Greatest number of peers. A further claim makes the longest silent one without a link forgotten,
/// so that a stranger's beacons cannot crowd real nodes out for long.
pub const PEERS_MAX: usize = 4096;
/// Greatest number of dials under way; further ones wait.
pub const DIALS_MAX: usize = 64;
/// Greatest number of addresses remembered for a peer; the longest silent one makes room.
pub const CLAIMS_MAX: usize = 4;
/// A claim that was not repeated for this long is forgotten. A link repeats it until its end: there may be no beacons.
pub const CLAIM_AGE_MAX: Duration = Duration::from_secs(60);
/// Peers that a node watches all the time.
pub const WATCHED: usize = 4;
/// How long every peer is watched after an alarm, and how long the one whose turn it is.
pub const WATCH_TURN: Duration = KeepAlive::SPOKEN;
/// While an alarm lasts this much longer, everyone will ask everyone once more: a doubt needs no further one.
const ALARM_LEFT_MIN: Duration = KeepAlive::INTERVAL.saturating_add(KeepAlive::ANSWER_WAIT);
const RETRY_MIN: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(8);
const BEACON_INTERVAL: Duration = Duration::from_secs(1);
/// With this much more between two beacons for each peer, the link carries at most 50 beacons a second.
const BEACON_INTERVAL_PER_PEER: Duration = Duration::from_millis(20);

/// Where a node claims to be reached.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Endpoint {
    pub address: Ipv6Addr,
    pub port: u16,
}

/// What happened. Times are since any fixed instant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Input {
    /// Someone claims that a node is reached there.
    Beacon { node: NodeId, endpoint: Endpoint },
    /// A dial that was asked for failed.
    DialFailed { node: NodeId, endpoint: Endpoint },
    /// A link with proven identity stands.
    LinkUp { node: NodeId, link: u64 },
    /// A link is gone.
    LinkDown { node: NodeId, link: u64 },
    /// The answer of some peer is late ([`Pulse::Doubt`]).
    Doubt,
    /// A peer has such a doubt.
    Alarm,
    /// Time has passed.
    Tick,
}

/// What is to be done, in order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Connect; report the result.
    Dial { node: NodeId, endpoint: Endpoint },
    /// The peer's link is now this one.
    Up { node: NodeId, link: u64 },
    /// The peer's link is not usable any more; close it if it stands.
    Down { node: NodeId, link: u64 },
    /// Close a link that never counted.
    Refuse { link: u64 },
    /// Watch this much of the peer from now on: nothing, when its link comes up.
    Watch { node: NodeId, link: u64, watched: Watched },
    /// Tell the peer that somebody may be dead.
    Alarm { node: NodeId, link: u64 },
}

/// What is asked for proofs of life though nothing is said there.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Watched {
    #[default]
    Nothing,
    /// One connection, which tells whether the peer lives.
    Peer,
    /// Each connection of the link: one of them may be lost alone.
    Link,
}

#[derive(Clone, Copy, Debug)]
struct Claim {
    endpoint: Endpoint,
    heard: Duration,
    failures: u32,
    dial_after: Duration,
}

#[derive(Clone, Debug, Default)]
struct Entry {
    claims: Vec<Claim>,
    dialling: bool,
    link: Option<u64>,
    watched: Watched,
}

/// The members that one node knows.
#[derive(Clone, Debug)]
pub struct Membership {
    own: NodeId,
    peers: BTreeMap<NodeId, Entry>,
    /// Those of them without a link. What is asked after every beacon looks at these alone.
    missing: BTreeSet<NodeId>,
    /// Until when everyone is watched.
    alarmed_until: Duration,
}

impl Membership {
    #[must_use]
    pub fn new(own: NodeId) -> Membership {
        Membership {
            own,
            peers: BTreeMap::new(),
            missing: BTreeSet::new(),
            alarmed_until: Duration::ZERO,
        }
    }

    /// Takes one input and says what is to be done.
    pub fn step(&mut self, now: Duration, input: Input) -> Vec<Effect> {
        let mut effects = Vec::new();
        let may_change_watch = !matches!(input, Input::Beacon { .. } | Input::DialFailed { .. });
        match input {
            Input::Beacon { node, endpoint } => {
                if !self.handle_beacon(now, node, endpoint) {
                    return effects; // Most beacons: nothing that depends on the number of peers.
                }
            }
            Input::DialFailed { node, endpoint } => self.handle_dial_failed(now, node, endpoint),
            Input::LinkUp { node, link } => self.handle_link_up(node, link, &mut effects),
            Input::LinkDown { node, link } => self.handle_link_down(now, node, link, &mut effects),
            Input::Doubt => self.raise_alarm(now, &mut effects),
            Input::Alarm => self.alarmed_until = now + WATCH_TURN,
            Input::Tick => self.forget(now),
        }
        self.dial(now, &mut effects);
        if may_change_watch {
            self.watch(now, &mut effects);
        }
        self.check_invariants();
        effects
    }

    /// Returns when the next [`Input::Tick`] is due, if nothing happens before.
    #[must_use]
    pub fn deadline(&self, now: Duration) -> Duration {
        let soonest = self.missing().filter_map(|(node, entry)| self.next_dial(node, entry, now));
        let can_dial = self.dials_under_way() < DIALS_MAX;
        let dial = soonest.map(|(claim, _)| claim).filter(|_| can_dial).min();
        let others = [now + CLAIM_AGE_MAX, next_turn(now)];
        let calm = Some(self.alarmed_until).filter(|until| *until > now);
        dial.into_iter().chain(others).chain(calm).min().unwrap_or(now + CLAIM_AGE_MAX)
    }

    /// Returns how a node stands that has a founder to ask for its [`Lease`].
    #[must_use]
    pub fn standing(&self, now: Duration) -> Standing {
        if now < self.alarmed_until { Standing::Alarmed } else { Standing::Calm }
    }

    /// Returns the time between two beacons: longer the more nodes there are.
    #[must_use]
    pub fn beacon_interval(&self) -> Duration {
        let peers = u32::try_from(self.peers.len()).unwrap_or(u32::MAX);
        BEACON_INTERVAL.max(BEACON_INTERVAL_PER_PEER.saturating_mul(peers))
    }

    /// Returns whether there are peers, and all that were heard of are up.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        !self.peers.is_empty() && self.missing.is_empty()
    }

    /// Returns whether a dial of a peer at this place has failed since its last link.
    #[must_use]
    pub fn has_failed(&self, node: NodeId, endpoint: Endpoint) -> bool {
        let is_it = |claim: &Claim| claim.endpoint == endpoint && claim.failures > 0;
        self.peers.get(&node).is_some_and(|entry| entry.claims.iter().any(is_it))
    }

    /// Returns the peers that are up.
    pub fn up(&self) -> impl Iterator<Item = NodeId> {
        self.peers.iter().filter(|(_, entry)| entry.link.is_some()).map(|(node, _)| *node)
    }

    fn missing(&self) -> impl Iterator<Item = (NodeId, &Entry)> {
        self.missing.iter().map(|node| (*node, &self.peers[node]))
    }

    /// Returns whether there may be somebody to dial now.
    fn handle_beacon(&mut self, now: Duration, node: NodeId, endpoint: Endpoint) -> bool {
        if node == self.own || !self.make_room(node) {
            return false;
        }
        let entry = self.peers.entry(node).or_default();
        let has_link = entry.link.is_some();
        if !has_link {
            self.missing.insert(node);
        }
        let claims = &mut entry.claims;
        if let Some(claim) = claims.iter_mut().find(|claim| claim.endpoint == endpoint) {
            claim.heard = now;
            return !has_link;
        }
        if claims.len() == CLAIMS_MAX {
            let oldest = claims.iter().enumerate().min_by_key(|(_, claim)| claim.heard);
            let oldest = oldest.map_or(0, |(index, _)| index);
            claims.swap_remove(oldest);
        }
        claims.push(Claim { endpoint, heard: now, failures: 0, dial_after: now });
        !has_link
    }

    /// Whether the table may hold this peer.
    fn make_room(&mut self, node: NodeId) -> bool {
        if self.peers.len() < PEERS_MAX || self.peers.contains_key(&node) {
            return true;
        }
        let heard = |entry: &Entry| entry.claims.iter().map(|claim| claim.heard).max();
        let idle = self.missing().filter(|(_, entry)| !entry.dialling);
        let oldest = idle.min_by_key(|(_, entry)| heard(entry)).map(|(node, _)| node);
        oldest.is_some_and(|it| self.missing.remove(&it) && self.peers.remove(&it).is_some())
    }

    fn handle_dial_failed(&mut self, now: Duration, node: NodeId, endpoint: Endpoint) {
        let Some(entry) = self.peers.get_mut(&node) else { return };
        entry.dialling = false;
        if let Some(claim) = entry.claims.iter_mut().find(|claim| claim.endpoint == endpoint) {
            let wait = RETRY_MIN.saturating_mul(1 << claim.failures.min(10)).min(RETRY_MAX);
            claim.failures = claim.failures.saturating_add(1);
            claim.dial_after = now + wait;
        }
    }

    fn handle_link_up(&mut self, node: NodeId, link: u64, effects: &mut Vec<Effect>) {
        if node == self.own || !self.make_room(node) {
            effects.push(Effect::Refuse { link });
            return;
        }
        self.missing.remove(&node);
        let entry = self.peers.entry(node).or_default();
        entry.dialling = false;
        for claim in &mut entry.claims {
            claim.failures = 0;
        }
        entry.watched = Watched::Nothing;
        // The newer link wins: whoever dials again has lost the older one.
        if let Some(link) = entry.link.replace(link) {
            effects.push(Effect::Down { node, link });
        }
        effects.push(Effect::Up { node, link });
        let places: Vec<Endpoint> = entry.claims.iter().map(|claim| claim.endpoint).collect();
        self.displace_former_lives(node, &places);
    }

    /// They are not where their successor is. Elsewhere one may still run, and is dialled to be told of its death.
    fn displace_former_lives(&mut self, node: NodeId, places: &[Endpoint]) {
        for (former, entry) in self.peers.range_mut(..node) {
            if former.member() == node.member() {
                entry.claims.retain(|claim| !places.contains(&claim.endpoint));
            }
        }
    }

    fn handle_link_down(
        &mut self,
        now: Duration,
        node: NodeId,
        link: u64,
        effects: &mut Vec<Effect>,
    ) {
        let Some(entry) = self.peers.get_mut(&node) else { return };
        if entry.link != Some(link) {
            return;
        }
        self.missing.insert(node);
        entry.link = None;
        entry.watched = Watched::Nothing;
        for claim in &mut entry.claims {
            claim.heard = now;
            claim.dial_after = now + RETRY_MIN;
        }
        effects.push(Effect::Down { node, link });
    }

    /// Tells everyone, unless all will look anyway.
    fn raise_alarm(&mut self, now: Duration, effects: &mut Vec<Effect>) {
        if self.alarmed_until < now + ALARM_LEFT_MIN {
            let links = self.peers.iter().filter_map(|(node, entry)| Some((*node, entry.link?)));
            effects.extend(links.map(|(node, link)| Effect::Alarm { node, link }));
            self.alarmed_until = now + WATCH_TURN;
        }
    }

    /// Watches whom this node is to watch now, and no others.
    fn watch(&mut self, now: Duration, effects: &mut Vec<Effect>) {
        let chosen = self.to_watch(now);
        let others = if now < self.alarmed_until { Watched::Peer } else { Watched::Nothing };
        for (node, entry) in &mut self.peers {
            let Some(link) = entry.link else { continue };
            let watched = if chosen.contains(node) { Watched::Link } else { others };
            if core::mem::replace(&mut entry.watched, watched) != watched {
                effects.push(Effect::Watch { node: *node, link, watched });
            }
        }
    }

    /// The next ones by number, going round, and one of the others in its turn.
    fn to_watch(&self, now: Duration) -> Vec<NodeId> {
        let after = self.peers.range(self.own..).chain(self.peers.range(..self.own));
        let up = after.filter(|(_, entry)| entry.link.is_some()).map(|(node, _)| *node);
        let up: Vec<NodeId> = up.collect();
        let (always, others) = up.split_at(WATCHED.min(up.len()));
        let mut watched = always.to_vec();
        let turn = usize::try_from(now.as_secs() / WATCH_TURN.as_secs()).unwrap_or(0);
        watched.extend(others.get(turn % others.len().max(1)));
        watched
    }

    fn forget(&mut self, now: Duration) {
        for entry in self.peers.values_mut().filter(|entry| entry.link.is_none()) {
            entry.claims.retain(|claim| now.saturating_sub(claim.heard) < CLAIM_AGE_MAX);
        }
        self.peers
            .retain(|_, entry| entry.link.is_some() || entry.dialling || !entry.claims.is_empty());
        self.missing.retain(|node| self.peers.contains_key(node));
    }

    fn dial(&mut self, now: Duration, effects: &mut Vec<Effect>) {
        let under_way = self.dials_under_way();
        let mut due = Vec::new();
        for (node, entry) in self.missing() {
            let next = self.next_dial(node, entry, now).filter(|(at, _)| *at <= now);
            due.extend(next.map(|(at, endpoint)| (at, node, endpoint)));
        }
        // Who was heard last is dialled first: a claim that waits long is seldom true.
        due.sort_unstable_by(|a, b| b.cmp(a));
        due.truncate(DIALS_MAX.saturating_sub(under_way));
        for (_, node, endpoint) in due {
            if let Some(entry) = self.peers.get_mut(&node) {
                entry.dialling = true;
                effects.push(Effect::Dial { node, endpoint });
            }
        }
    }

    fn dials_under_way(&self) -> usize {
        self.missing().filter(|(_, entry)| entry.dialling).count()
    }

    /// When and where a peer is to be dialled next, if this node is the one who dials.
    fn next_dial(
        &self,
        node: NodeId,
        entry: &Entry,
        now: Duration,
    ) -> Option<(Duration, Endpoint)> {
        if node <= self.own || entry.link.is_some() || entry.dialling {
            return None;
        }
        let fresh = |claim: &&Claim| now.saturating_sub(claim.heard) < CLAIM_AGE_MAX;
        let claims = entry.claims.iter().filter(fresh);
        claims.map(|claim| (claim.dial_after, claim.endpoint)).min()
    }

    /// Asserts what holds between any two steps.
    pub fn check_invariants(&self) {
        assert!(self.peers.len() <= PEERS_MAX, "too many peers");
        assert!(self.dials_under_way() <= DIALS_MAX, "too many dials");
        assert!(!self.peers.contains_key(&self.own), "this node is no peer of itself");
        let unlinked = self.peers.iter().filter(|(_, entry)| entry.link.is_none());
        assert!(unlinked.map(|(node, _)| node).eq(&self.missing), "who has no link is missing");
        for (node, entry) in &self.peers {
            let is_watched = entry.watched != Watched::Nothing;
            assert!(!is_watched || entry.link.is_some(), "what is watched is up");
            assert!(entry.claims.len() <= CLAIMS_MAX, "too many claims");
            assert!(!entry.dialling || entry.link.is_none(), "who is up is not dialled");
            assert!(!entry.dialling || *node > self.own, "the higher number dials");
        }
    }
}

/// When it is the next one's turn to be watched.
fn next_turn(now: Duration) -> Duration {
    let turn = WATCH_TURN.as_secs();
    Duration::from_secs((now.as_secs() / turn + 1) * turn)
}
