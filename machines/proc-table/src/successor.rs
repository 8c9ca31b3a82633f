//! What a dead node kept for others (places of processes, groups, sessions), its successor is told anew by all.
//!
//! ```text
//! others:     bury --what they had told the dead node--> successor --Settled, once more: that is all--> successor
//! successor:  questions about numbers of which it knows nothing, and what concerns all members of their groups, wait until all have said so
//! ```

use crate::{ProcTable, limits};
use alloc::{collections::BTreeSet, vec::Vec};
use dunix_ids::{NodeId, Pid};
use dunix_wire::processes::ProcMessage;

impl ProcTable {
    /// A survivor learns of a death that has been acted upon here: what it was told meanwhile as the successor of the dead
    /// node, it has passed on to that.
    pub(crate) fn tell_latecomer(&mut self, survivor: NodeId) {
        if self.coordinator() == Some(survivor) {
            let moved = self.numbers_of_owner(survivor);
            self.tell_new_owners(&moved);
        }
    }

    /// Takes up what was asked while others had yet to tell what a dead leaser knew.
    pub(crate) fn answer_early(&mut self) {
        if !self.is_rebuilding() && self.peers.settling.is_empty() {
            for message in core::mem::take(&mut self.peers.asked_early) {
                self.send(self.config.node, message);
            }
        }
    }

    /// Whether others may still tell what a dead leaser knew.
    pub(crate) fn is_rebuilding(&self) -> bool {
        self.now < self.peers.rebuilt_at()
    }

    /// Keeps a question about a number of a dead leaser, of which not all is known here, while
    /// others may still tell, and behind those that wait. Returns the message if it is to be answered now.
    pub(crate) fn hold_for_rebuild(
        &mut self,
        number: Pid,
        message: ProcMessage,
    ) -> Option<ProcMessage> {
        // A coordinator that has succeeded another does not know whose each block was: its leaser's death may be one that is not settled.
        let is_in_doubt = !self.peers.settling.is_empty() && !self.is_leaser_buried(number);
        let is_early = self.is_rebuilding() || is_in_doubt || !self.peers.asked_early.is_empty();
        let is_early = is_early && !self.leases(number);
        if is_early && self.peers.asked_early.len() < limits::PARKED_MAX {
            self.peers.asked_early.push(message);
            return None;
        }
        Some(message)
    }

    /// Whether a message that needs all members of a group or session is for this node, and now. If not, it is sent on or kept.
    pub(crate) fn knows_all_for(&mut self, number: Pid, message: ProcMessage) -> bool {
        if !self.owns(number) {
            self.send_owner(number, message);
            return false;
        }
        self.hold_for_rebuild(number, message).is_some()
    }

    /// The same for one that needs only the group's session, which any one member tells.
    pub(crate) fn knows_group_for(&mut self, pgid: Pid, message: ProcMessage) -> bool {
        let is_known = self.owns(pgid) && self.numbers.group(pgid).is_some();
        is_known || self.knows_all_for(pgid, message)
    }

    /// As the successor of a dead node: all others tell what it kept for them.
    pub(crate) fn await_words_about(&mut self, dead: NodeId, told: &BTreeSet<NodeId>) {
        if self.coordinator() == Some(self.config.node) {
            let untold = self.peers.live().filter(|node| !told.contains(node));
            let untold: Vec<(NodeId, NodeId)> = untold.map(|node| (dead, node)).collect();
            self.peers.untold.extend(untold);
            self.peers.succeeded_at = Some(self.now);
        }
    }

    /// Says that this is all that was to be told to the successor of a dead node, once it is.
    pub(crate) fn tell_successor(&mut self, dead: NodeId) {
        if !self.blocks.are_owners_known() {
            self.peers.unsaid.insert(dead);
            return;
        }
        let successor = self.coordinator().filter(|node| *node != self.config.node);
        if let Some(successor) = successor.filter(|node| self.is_live(*node) && !self.is_fenced) {
            self.send(successor, ProcMessage::Settled { dead, blocks: Vec::new() });
        }
    }

    /// The coordinator is a new one, or new to this node. It may have acted on deaths in another order, and wait for words that
    /// were meant for the last one, or for nobody.
    pub(crate) fn tell_successor_of_all(&mut self) {
        for dead in self.peers.buried.clone() {
            self.tell_successor(dead);
        }
    }

    /// What waited for a block's owner has been sent.
    pub(crate) fn tell_successor_the_rest(&mut self) {
        if self.blocks.are_owners_known() {
            for dead in core::mem::take(&mut self.peers.unsaid) {
                self.tell_successor(dead);
            }
        }
    }

    /// The numbers that this node has told something to their owner about, if that is `owner`.
    pub(crate) fn numbers_of_owner(&self, owner: NodeId) -> BTreeSet<Pid> {
        let of_processes = self.processes.iter().flat_map(|(pid, process)| [*pid, process.pgid]);
        let of_processes = of_processes.chain(self.threads.iter().map(|(tid, _)| tid));
        let of_homes =
            self.numbers.used.values().filter_map(|n| n.group.as_ref()).map(|g| g.session);
        of_processes.chain(of_homes).filter(|number| self.owner(*number) == Some(owner)).collect()
    }

    /// Tells the new owners of these numbers all that this node knows of them.
    pub(crate) fn tell_new_owners(&mut self, moved: &BTreeSet<Pid>) {
        let node = self.config.node;
        // Also of one that is leaving: what its next node says of it counts more.
        let processes: Vec<Pid> = self.processes.keys().copied().collect();
        for pid in processes {
            if moved.contains(&pid)
                && let Some(process) = self.processes.get_mut(&pid)
            {
                process.version += 1;
                let version = process.version;
                self.send_owner(pid, ProcMessage::Located { pid, node, version });
            }
            if self.group(pid).is_some_and(|pgid| moved.contains(&pgid)) {
                self.announce_member(pid, false);
            }
            if self.threads_of(pid).iter().skip(1).any(|tid| moved.contains(tid)) {
                self.tell_threads(pid);
            }
        }
        let groups: Vec<(Pid, Pid)> = self
            .numbers
            .used
            .iter()
            .filter_map(|(pgid, number)| Some((*pgid, number.group.as_ref()?.session)))
            .filter(|(_, sid)| moved.contains(sid))
            .collect();
        for (pgid, sid) in groups {
            self.send_owner(sid, ProcMessage::SessionGroup { sid, pgid, home: node, exists: true });
        }
    }
}
