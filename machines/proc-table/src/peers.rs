//! What this node knows of the others: who lives, whose death is being settled, who is dead.
//!
//! Invariant: a node is live, settling or buried, or none of these. What is asked at every step looks at no live ones: there may be thousands.

use crate::limits;
use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::time::Duration;
use dunix_ids::{NodeId, Pid};
use dunix_wire::processes::ProcMessage;

/// A death that is not acted upon yet.
#[derive(Debug)]
pub(crate) struct Settling {
    awaiting: BTreeSet<NodeId>,
    until: Duration,
    /// Who has told all that this node has to know as its successor.
    pub(crate) told: BTreeSet<NodeId>,
    /// What was meant for the dead node: by process or by number.
    pub(crate) parked: Vec<(Pid, ProcMessage)>,
}

#[derive(Debug, Default)]
pub(crate) struct Peers {
    pub(crate) live: BTreeSet<NodeId>,
    pub(crate) settling: BTreeMap<NodeId, Settling>,
    pub(crate) buried: BTreeSet<NodeId>,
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
        let parked = self.settling.values().map(|death| death.parked.len());
        self.asked_early.len() + parked.sum::<usize>()
    }

    pub(crate) fn count(&self) -> usize {
        self.live.len() + self.settling.len() + self.buried.len()
    }

    pub(crate) fn is_known(&self, node: NodeId) -> bool {
        self.is_peer_live(node) || self.is_dead(node)
    }

    pub(crate) fn is_peer_live(&self, node: NodeId) -> bool {
        self.live.contains(&node)
    }

    /// Whether messages from the node count: not of a dead node. One that is not announced yet
    /// may speak first.
    pub(crate) fn is_heard(&self, node: NodeId) -> bool {
        !self.is_dead(node)
    }

    pub(crate) fn is_settling(&self, node: NodeId) -> bool {
        self.settling.contains_key(&node)
    }

    pub(crate) fn is_buried(&self, node: NodeId) -> bool {
        self.buried.contains(&node)
    }

    pub(crate) fn is_dead(&self, node: NodeId) -> bool {
        self.is_settling(node) || self.is_buried(node)
    }

    /// Known, and not buried: duties that it had are still its.
    pub(crate) fn is_trusted(&self, node: NodeId) -> bool {
        self.is_peer_live(node) || self.is_settling(node)
    }

    pub(crate) fn lowest_trusted(&self) -> Option<NodeId> {
        self.live().take(1).chain(self.settling.keys().copied().take(1)).min()
    }

    pub(crate) fn live(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.live.iter().copied()
    }

    pub(crate) fn dead(&self) -> BTreeSet<NodeId> {
        self.settling.keys().chain(&self.buried).copied().collect()
    }

    pub(crate) fn next_deadline(&self) -> Option<Duration> {
        let rebuilt = (!self.asked_early.is_empty()).then(|| self.rebuilt_at());
        self.settling.values().map(|death| death.until).min().or(rebuilt)
    }

    /// Until when what a dead leaser knew may still be told anew.
    pub(crate) fn rebuilt_at(&self) -> Duration {
        let wait = if self.untold.is_empty() { limits::REBUILD_WAIT } else { limits::SETTLE_WAIT };
        self.succeeded_at.map_or(Duration::ZERO, |at| at + wait)
    }

    pub(crate) fn due(&self, now: Duration) -> Vec<NodeId> {
        let is_due = |death: &Settling| death.awaiting.is_empty() || death.until <= now;
        self.settling.iter().filter(|(_, death)| is_due(death)).map(|(node, _)| *node).collect()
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
        self.live.remove(&dead);
        self.settling.insert(dead, Settling { awaiting, until, told, parked: Vec::new() });
    }

    /// A survivor has settled a death, or died itself.
    pub(crate) fn settle(&mut self, dead: NodeId, survivor: NodeId) {
        if let Some(Settling { awaiting, told, .. }) = self.settling.get_mut(&dead)
            && !awaiting.remove(&survivor)
        {
            told.insert(survivor);
        }
    }
}
