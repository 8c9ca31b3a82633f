//! When this node must not go on: the others have declared it dead, or will have.
//!
//! ```text
//! goes on --it lost the founder, or the majority of those it knew----> fenced
//!    `-----the founder or a lower number has declared this node dead-> fenced
//! ```
//! Where nobody can take over what the founder has, the part with the founder goes on, however small it is
//! ([`TableConfig::needs_founder`](crate::TableConfig)). Else the majority does. So it does while the founder is away that has said that it
//! comes back, for [`FOUNDER_AWAY_MAX`](limits::FOUNDER_AWAY_MAX). In its later lives the founder is needed as before, but grants no numbers.
//!
//! The others report to parents that this node's processes were killed; fencing makes that true.
//! Those that count are the live and the dead whose death is not settled: what all survivors have
//! agreed upon changes the number of which a majority is needed. Of two halves the one with the
//! coordinator goes on. Of two nodes that lost only one another the lower number does.
//!
//! Whoever has lost only its connection to a node that others still speak with declares it dead alone. So a node
//! that is fenced says so to all it can reach, and then it is dead for everyone; and who hears of a death
//! of a node that answers passes the word on to that, if it is the one to go. While the founder is there, others pass on only what that says.
//!
//! Invariant: a fenced node stays fenced, and declares nobody dead to others but itself.

use crate::{Effect, ProcTable, limits};
use alloc::vec::Vec;
use core::time::Duration;
use dunix_ids::NodeId;
use dunix_wire::processes::ProcMessage;

/// Without whom nobody goes on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Needed {
    /// The majority goes on.
    Nobody,
    /// The founder, in this life.
    Founder(NodeId),
    /// It comes back until then; this was its last life.
    Away { former: NodeId, until: Duration },
}

impl ProcTable {
    /// The founder is about to end, and comes back.
    pub fn founder_rests(&mut self, now: Duration) {
        if let Needed::Founder(former) = self.needed {
            self.begin(now);
            self.needed = Needed::Away { former, until: now + limits::FOUNDER_AWAY_MAX };
            self.believe_hearsay();
            self.finish();
        }
    }

    /// The founder is there in a later life. What it did here in its first one others do.
    pub fn founder_is_back(&mut self, node: NodeId) {
        if node == self.config.founder {
            return;
        }
        if self.needed != Needed::Nobody {
            self.needed = Needed::Founder(node);
        }
        // Who has come since then never knew the first one, but others may have yet to learn of its death.
        if !self.peers.is_known(self.config.founder) {
            self.peers.buried.insert(self.config.founder);
        }
    }

    pub(crate) fn fence_if_forsaken(&mut self) {
        if matches!(self.needed, Needed::Away { until, .. } if until <= self.now) {
            self.fence();
        }
    }

    /// Returns whether nothing may run here any more ([`Effect::Fenced`] has been queued).
    #[must_use]
    pub fn is_fenced(&self) -> bool {
        self.is_fenced
    }

    /// Another death became known: is it this node that was cut off?
    pub(crate) fn fence_if_cut_off(&mut self) {
        match self.needed {
            Needed::Nobody => self.fence_in_minority(None),
            Needed::Away { former, .. } => self.fence_in_minority(Some(former)),
            Needed::Founder(founder) if self.peers.is_dead(founder) => self.fence(),
            Needed::Founder(_) => {}
        }
    }

    /// `but`: one that is not missed.
    fn fence_in_minority(&mut self, but: Option<NodeId>) {
        let counts = |node: &NodeId| Some(*node) != but;
        let live = 1 + self.peers.live().filter(counts).count();
        let lost = self.peers.settling.keys().copied().filter(counts).count();
        let has_coordinator = self.coordinator().is_some_and(|node| self.is_live(node));
        if lost > live || (lost == live && !has_coordinator) {
            self.fence();
        }
    }

    /// A peer says whom it has declared dead, whatever this node thinks of the peer. One that was never lost passes on the word of another, which prevails.
    pub(crate) fn fence_if_told(&mut self, from: NodeId, message: &ProcMessage) {
        let (own, is_live) = (self.config.node, self.peers.is_peer_live(from));
        if !matches!(message, ProcMessage::Settled { dead, .. } if *dead == own) {
            return;
        }
        if is_live && self.is_needed(own) {
            // Their link was lost before the founder had a table.
            self.tell_it_is_dead(from);
        } else if is_live || self.prevails(from, own) {
            self.fence();
        }
    }

    /// Whether `node` is the one to go on, of two that have lost one another.
    pub(crate) fn prevails(&self, node: NodeId, other: NodeId) -> bool {
        !self.is_needed(other) && (node < other || self.is_needed(node))
    }

    fn is_needed(&self, node: NodeId) -> bool {
        self.needed == Needed::Founder(node)
    }

    /// Whether the word that a node is dead may be of one that has only lost its connection to it, and is about to be
    /// fenced. The founder knows everyone, and whom it takes for dead is.
    pub(crate) fn is_hearsay(&self, from: NodeId, dead: NodeId) -> bool {
        match self.needed {
            Needed::Founder(founder) => ![from, dead, self.config.node].contains(&founder),
            // It may be on its way here. If it has crashed again, its next life says so.
            Needed::Away { .. } => self.is_later_founder(dead),
            Needed::Nobody => false,
        }
    }

    /// Whether a node is a life of the founder after the last one that was here.
    pub(crate) fn is_later_founder(&self, node: NodeId) -> bool {
        let (Needed::Founder(last) | Needed::Away { former: last, .. }) = self.needed else {
            return false;
        };
        node.member() == last.member() && node > last
    }

    /// A node that was declared dead is there again: it may not know.
    pub(crate) fn tell_it_is_dead(&mut self, dead: NodeId) {
        if !self.is_fenced {
            let message = ProcMessage::Settled { dead, blocks: Default::default() };
            self.effects.push_back(Effect::Send { to: dead, message });
        }
    }

    fn fence(&mut self) {
        if core::mem::replace(&mut self.is_fenced, true) {
            return;
        }
        self.effects.push_back(Effect::Fenced);
        let dead = self.config.node;
        let peers: Vec<NodeId> = self.peers.live().collect();
        for peer in peers {
            self.send(peer, ProcMessage::Settled { dead, blocks: Vec::new() });
        }
    }
}
