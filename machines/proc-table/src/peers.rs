//! What this node knows of the others: who lives, whose death is being settled, who is dead.

use crate::limits;
use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::time::Duration;
use dunix_ids::{NodeId, Pid};
use dunix_wire::processes::ProcMessage;

#[derive(Debug)]
pub(crate) enum Peer {
    Live,
    Settling {
        awaiting: BTreeSet<NodeId>,
        until: Duration,
        /// Who has told all that this node has to know as its successor.
        told: BTreeSet<NodeId>,
        /// What was meant for it: by process or by number.
        parked: Vec<(Pid, ProcMessage)>,
    },
    Buried,
}

#[derive(Debug, Default)]
pub(crate) struct Peers {
    pub(crate) by_node: BTreeMap<NodeId, Peer>,
    /// `(dead, survivor)` that settled before the death was known here, and whether it has told its successor all as well.
    pub(crate) settled_early: BTreeMap<(NodeId, NodeId), bool>,
    /// `(dead, survivor)` that have yet to tell this node what the dead one kept.
    pub(crate) untold: BTreeSet<(NodeId, NodeId)>,
    /// Deaths after which this node has not told all yet: it asks who stands in for the dead.
    pub(crate) unsaid: BTreeSet<NodeId>,
    /// When nodes were buried, as long as others may be settling their deaths.
    pub(crate) buried_at: BTreeMap<NodeId, Duration>,
    /// For live peers, the old deaths of which they have not had this node's word.
    pub(crate) unnamed: BTreeMap<NodeId, BTreeSet<NodeId>>,
    /// When this node became the successor of a dead one.
    pub(crate) succeeded_at: Option<Duration>,
    /// What was asked here meanwhile about numbers of which nothing is known yet.
    pub(crate) asked_early: Vec<ProcMessage>,
    /// How many more processes of a real user have left for a node than have come from it.
    pub(crate) sent: BTreeMap<(NodeId, u32), i64>,
}

impl Peers {
    /// Questions that wait for others to tell what they know.
    pub(crate) fn waiting(&self) -> usize {
        let parked = |peer: &Peer| match peer {
            Peer::Settling { parked, .. } => parked.len(),
            _ => 0,
        };
        self.asked_early.len() + self.by_node.values().map(parked).sum::<usize>()
    }

    pub(crate) fn is_peer_live(&self, node: NodeId) -> bool {
        matches!(self.by_node.get(&node), Some(Peer::Live))
    }

    /// Whether messages from the node count: not of a dead node. One that is not announced yet
    /// may speak first.
    pub(crate) fn is_heard(&self, node: NodeId) -> bool {
        matches!(self.by_node.get(&node), Some(Peer::Live) | None)
    }

    pub(crate) fn is_settling(&self, node: NodeId) -> bool {
        matches!(self.by_node.get(&node), Some(Peer::Settling { .. }))
    }

    pub(crate) fn is_buried(&self, node: NodeId) -> bool {
        matches!(self.by_node.get(&node), Some(Peer::Buried))
    }

    pub(crate) fn is_dead(&self, node: NodeId) -> bool {
        self.is_settling(node) || self.is_buried(node)
    }

    /// Known, and not buried: duties that it had are still its.
    pub(crate) fn is_trusted(&self, node: NodeId) -> bool {
        matches!(self.by_node.get(&node), Some(Peer::Live | Peer::Settling { .. }))
    }

    pub(crate) fn trusted(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.by_node.iter().filter(|(_, peer)| !matches!(peer, Peer::Buried)).map(|(n, _)| *n)
    }

    pub(crate) fn live(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.by_node.iter().filter(|(_, peer)| matches!(peer, Peer::Live)).map(|(n, _)| *n)
    }

    pub(crate) fn next_deadline(&self) -> Option<Duration> {
        let settling = self.by_node.values().filter_map(|peer| match peer {
            Peer::Settling { until, .. } => Some(*until),
            _ => None,
        });
        let rebuilt = Some(self.rebuilt_at()).filter(|_| !self.asked_early.is_empty());
        settling.chain(rebuilt).min()
    }

    /// Until when what a dead leaser knew may still be told anew.
    pub(crate) fn rebuilt_at(&self) -> Duration {
        let wait = if self.untold.is_empty() { limits::REBUILD_WAIT } else { limits::SETTLE_WAIT };
        self.succeeded_at.map_or(Duration::ZERO, |at| at + wait)
    }

    pub(crate) fn due(&self, now: Duration) -> Vec<NodeId> {
        self.by_node
            .iter()
            .filter(|(_, peer)| match peer {
                Peer::Settling { awaiting, until, .. } => awaiting.is_empty() || *until <= now,
                _ => false,
            })
            .map(|(node, _)| *node)
            .collect()
    }

    /// Keeps a survivor's word of a death until that is known here.
    pub(crate) fn settle_early(&mut self, dead: NodeId, survivor: NodeId) {
        if self.settled_early.len() < limits::EARLY_WORDS_MAX {
            self.settled_early.entry((dead, survivor)).and_modify(|all| *all = true).or_default();
        }
    }

    /// Begins to wait for the word of all survivors that have not said it yet.
    pub(crate) fn begin_settling(&mut self, dead: NodeId, until: Duration) {
        // What its next life knows is not of this one.
        let survivors = self.live().filter(|node| node.member() != dead.member());
        let (mut awaiting, mut told): (BTreeSet<NodeId>, _) =
            (survivors.collect(), BTreeSet::new());
        self.settled_early.retain(|(node, survivor), has_told_all| {
            if *node == dead {
                awaiting.remove(survivor);
                told.extend(has_told_all.then_some(*survivor));
            }
            *node != dead
        });
        self.by_node.insert(dead, Peer::Settling { awaiting, until, told, parked: Vec::new() });
    }

    /// A survivor has settled a death, or died itself.
    pub(crate) fn settle(&mut self, dead: NodeId, survivor: NodeId) {
        if let Some(Peer::Settling { awaiting, told, .. }) = self.by_node.get_mut(&dead)
            && !awaiting.remove(&survivor)
        {
            told.insert(survivor);
        }
    }
}
