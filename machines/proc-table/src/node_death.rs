//! Which nodes live, and what a death means.
//!
//! ```text
//! unknown --up--> live --down--> settling --all have settled, or too late--> buried
//! ```
//! What the dead node kept for others, its successor is told then ([`crate::successor`]).
//!
//! A death is acted upon only after every survivor has told what the dead node had handed over to
//! it, and has said so ([`ProcMessage::Settled`]): messages from one node arrive in order, so
//! whatever lives on elsewhere is known by then. What was meant for the dead node meanwhile waits,
//! and then goes wherever it belongs. A dead node never comes back under its number: its member's next life has another one.

use crate::{Effect, ProcTable, limits, peers::Settling};
use alloc::{collections::BTreeSet, vec::Vec};
use core::time::Duration;
use dunix_ids::{NodeId, Pid};
use dunix_wire::processes::{MemberState, ParentLink, ProcMessage, RunState};

impl ProcTable {
    pub(crate) fn is_live(&self, node: NodeId) -> bool {
        node == self.config.node || self.peers.is_peer_live(node)
    }

    /// A peer answers. Told again, this does nothing; one that was declared dead is told so.
    pub fn handle_node_up(&mut self, now: Duration, node: NodeId) {
        self.begin(now);
        if node != self.config.node {
            let is_new = !self.peers.is_dead(node) && self.peers.live.insert(node);
            if self.peers.is_dead(node) {
                self.tell_it_is_dead(node);
            }
            if is_new {
                self.tell_of_dead(node, |_| true);
            }
            if is_new && self.coordinator() == Some(node) {
                self.ask_coordinator_now();
                self.tell_successor_of_all();
            }
        }
        self.finish();
    }

    /// A peer was linked before it had a table, and has missed who died. Its word of them may be waited for.
    pub fn handle_table_begun(&mut self, node: NodeId) {
        if self.peers.is_dead(node) {
            self.tell_it_is_dead(node);
        } else if self.peers.is_peer_live(node) && !self.is_fenced {
            let peers = &mut self.peers;
            peers.buried_at.retain(|_, at| self.now < *at + limits::SETTLE_WAIT);
            let is_old = |dead: &NodeId| {
                !peers.buried_at.contains_key(dead) && !peers.untold.contains(&(*dead, node))
            };
            let old = peers.buried.iter().rev().copied().filter(is_old);
            let unnamed: BTreeSet<NodeId> = old.skip(limits::OLD_DEATHS_MAX).collect();
            self.tell_of_dead(node, |dead| !unnamed.contains(&dead));
            self.peers.unnamed.insert(node, unnamed);
        }
    }

    /// Whether a death is not acted upon yet.
    #[must_use]
    pub fn is_settling(&self) -> bool {
        !self.peers.settling.is_empty()
    }

    /// Names the dead to a peer that was not there when they died. What comes to it may still name them, as the place of a lost
    /// child; and whoever names one to it first, it waits for the word of all others.
    fn tell_of_dead(&mut self, newcomer: NodeId, is_named: impl Fn(NodeId) -> bool) {
        let blocks: Vec<u32> = self.blocks.leased().collect();
        for dead in self.peers.dead().into_iter().filter(|node| is_named(*node)) {
            self.send(newcomer, ProcMessage::Settled { dead, blocks: blocks.clone() });
        }
    }

    /// A node was declared dead.
    pub fn handle_node_down(&mut self, now: Duration, node: NodeId) {
        self.begin(now);
        self.mark_dead(node);
        self.peers.sent.retain(|(to, _), _| *to != node);
        self.finish();
    }

    fn mark_dead(&mut self, dead: NodeId) {
        let is_too_many = !self.peers.is_known(dead) && self.peers.count() >= limits::PEERS_MAX;
        if dead == self.config.node || self.peers.is_dead(dead) || is_too_many {
            return;
        }
        self.peers.begin_settling(dead, self.now + limits::SETTLE_WAIT);
        let survivors: Vec<NodeId> = self.peers.live().collect();
        self.fence_if_cut_off();
        self.tell_what_came_from(dead);
        self.leave_all_to(dead);
        self.await_no_longer(dead);
        // What we say to ourselves may tell others something: before the word that all is said.
        self.finish();
        let blocks: Vec<u32> = self.blocks.leased().collect();
        for survivor in survivors {
            let blocks = blocks.clone();
            self.send(survivor, ProcMessage::Settled { dead, blocks });
        }
        let others: Vec<NodeId> = self.peers.settling.keys().copied().collect();
        for other in others {
            self.peers.settle(other, dead);
        }
        self.peers.unnamed.remove(&dead);
        self.peers.untold.retain(|(_, survivor)| *survivor != dead);
        self.bury_settled();
        self.answer_early();
    }

    fn tell_what_came_from(&mut self, dead: NodeId) {
        let adopted: Vec<Pid> = self
            .processes
            .iter()
            .filter(|(_, process)| process.came_from == Some(dead))
            .map(|(pid, _)| *pid)
            .collect();
        for pid in adopted {
            self.tell_all_of(pid);
        }
    }

    pub(crate) fn handle_settled(&mut self, from: NodeId, dead: NodeId, blocks: &[u32]) {
        if dead == self.config.node {
            return; // We are taken for dead: `fence_if_told` has looked at that.
        }
        if from == dead {
            return self.mark_dead(dead); // It has been fenced.
        }
        self.learn_blocks(from, blocks);
        if self.peers.is_peer_live(dead) {
            self.peers.settle_early(dead, from);
            if self.prevails(from, dead) && !self.is_hearsay(from, dead) {
                self.tell_it_is_dead(dead);
            }
        } else if self.peers.is_settling(dead) {
            self.peers.settle(dead, from);
        } else if self.peers.is_buried(dead) {
            self.peers.untold.remove(&(dead, from));
            self.tell_latecomer(from);
            let unnamed = self.peers.unnamed.get_mut(&from);
            if unnamed.is_some_and(|unnamed| unnamed.remove(&dead)) && !self.is_fenced {
                self.tell_of_dead(from, |node| node == dead);
            }
        } else if self.is_hearsay(from, dead) {
            self.peers.settle_early(dead, from);
            self.answer_about_unmet_founder(from, dead);
        } else {
            // It died before this node knew it.
            self.mark_dead(dead);
            self.peers.settle(dead, from);
        }
        self.bury_settled();
        self.answer_early();
    }

    /// Only the founder's next life confirms the death of one that has not met this node, and that may take long. Dead or not, it has
    /// left nothing here: who says that it is dead has both words at once.
    fn answer_about_unmet_founder(&mut self, teller: NodeId, dead: NodeId) {
        if self.is_later_founder(dead) && !self.is_fenced {
            for blocks in [self.blocks.leased().collect(), Vec::new()] {
                self.send(teller, ProcMessage::Settled { dead, blocks });
            }
        }
    }

    /// The founder will not confirm the deaths of nodes that this one never knew, and others wait for its word of them.
    pub(crate) fn believe_hearsay(&mut self) {
        let words = self.peers.settled_early.keys();
        let believed = words
            .filter(|(dead, from)| !self.peers.is_known(*dead) && !self.is_hearsay(*from, *dead));
        for dead in believed.map(|(dead, _)| *dead).collect::<BTreeSet<NodeId>>() {
            self.mark_dead(dead);
        }
    }

    pub(crate) fn expire_settling(&mut self) {
        self.bury_settled();
        self.answer_early();
    }

    fn bury_settled(&mut self) {
        for node in self.peers.due(self.now) {
            // What has been said so far is heard first.
            self.finish();
            self.bury(node);
        }
    }

    fn bury(&mut self, dead: NodeId) {
        let moved = self.numbers_of_owner(dead);
        self.forget_groups_of(dead);
        let coordinator = self.coordinator();
        let was = self.peers.settling.remove(&dead);
        self.peers.buried.insert(dead);
        self.peers.buried_at.insert(dead, self.now);
        self.peers.settled_early.retain(|(_, survivor), _| *survivor != dead);
        self.succeed_coordinator(dead, coordinator);
        self.lose_numbers_of(dead);
        self.lose_members_of(dead);
        // What waited is older than what follows.
        if let Some(Settling { told, parked, .. }) = was {
            self.await_words_about(dead, &told);
            for (number, message) in parked {
                self.send_again(number, message);
            }
        }
        self.tell_new_owners(&moved);
        self.lose_children_on(dead);
        self.lose_parents_on(dead);
        for (pid, tombstone) in self.tombstones.lose_node(self.now, dead) {
            self.mourn(pid, &tombstone);
        }
        self.repeat_ends();
        // Also what was asked since the death was found here: it may have gone there by way of a node that had not found it yet.
        self.operations.doubt_all();
        self.ask_again();
        self.renew_watches();
        self.finish();
        if coordinator == Some(dead) {
            self.tell_successor_of_all();
        } else {
            self.tell_successor(dead);
        }
    }

    /// Sends what was meant for a dead node to wherever it belongs now. What told it how things are
    /// on this node is old: whatever still holds is told anew. What has ceased to, and what others told, is passed on.
    pub(crate) fn send_again(&mut self, number: Pid, message: ProcMessage) {
        use ProcMessage as M;
        match message {
            M::ToProcess { pid, body, .. } => self.send_process(pid, None, body),
            M::Member { state: MemberState { node, .. }, .. }
            | M::Located { node, .. }
            | M::ThreadsAt { node: Some(node), .. }
            | M::SessionGroup { home: node, .. }
                if node == self.config.node => {}
            message => self.send_owner(number, message),
        }
    }

    /// Whether a message says that something is at a node whose death has been acted upon. It has waited somewhere, or come by way of
    /// others; what is there is lost, and so is the word of it.
    pub(crate) fn is_word_of_buried(&self, message: &ProcMessage) -> bool {
        use ProcMessage as M;
        match message {
            M::Member { state: MemberState { node, .. }, .. }
            | M::Located { node, .. }
            | M::ThreadsAt { node: Some(node), .. }
            | M::SessionGroup { home: node, .. } => self.peers.is_buried(*node),
            _ => false,
        }
    }

    /// Keeps a message for a dead node until its death is settled.
    pub(crate) fn park_for_dead(&mut self, node: NodeId, number: Pid, message: ProcMessage) {
        let is_known = self.peers.is_known(node);
        match self.peers.settling.get_mut(&node) {
            Some(Settling { parked, .. }) if parked.len() < limits::PARKED_MAX => {
                parked.push((number, message));
            }
            // A node that is known by its blocks only, and not up yet here: it lives.
            _ if !is_known => self.effects.push_back(Effect::Send { to: node, message }),
            _ => self.undeliverable(message),
        }
    }

    /// Sessions forget the groups whose home died: the next home tells of those that go on.
    fn forget_groups_of(&mut self, dead: NodeId) {
        let stale: Vec<(Pid, Pid)> = self
            .numbers
            .used
            .iter()
            .flat_map(|(sid, number)| number.session.iter().map(|group| (*sid, group)))
            .filter(|(_, (_, home))| **home == dead)
            .map(|(sid, (pgid, _))| (sid, *pgid))
            .collect();
        for (sid, pgid) in stale {
            self.handle_session_group(sid, pgid, dead, false);
        }
    }

    /// Roots that were there are lost: they tell this node of each move. Children are if their
    /// leaser says so: their news may be on a longer way. Of zombies whose nodes are dead the numbers are
    /// claimed (again).
    fn lose_children_on(&mut self, dead: NodeId) {
        let (mut doubtful, mut lost, mut held) = (Vec::new(), Vec::new(), Vec::new());
        for (parent, process) in self.processes.iter() {
            for (child, entry) in process.children.iter() {
                // Of an earlier death too: who asked about it may have been on this node.
                if self.peers.is_buried(entry.node) && !crate::wait::has_ended(entry) {
                    doubtful.push((*parent, *child));
                }
                if self.peers.is_buried(entry.node) && crate::wait::has_ended(entry) {
                    held.push(*child);
                }
            }
        }
        for (root, entry) in self.roots.iter().filter(|(_, entry)| entry.node == dead) {
            lost.push((*root, entry.version.saturating_add(1)));
        }
        for pid in held {
            self.send_owner(pid, ProcMessage::Held { pid });
        }
        for (parent, child) in doubtful {
            self.confirm_child(parent, child);
        }
        for (root, version) in lost {
            self.lose_child(Pid::INIT, root, dead, version);
        }
    }

    /// Launchers that were there are gone. All other parents that are not here are looked for: they
    /// may have been there, or the word of their end may have been lost on its way through there.
    fn lose_parents_on(&mut self, dead: NodeId) {
        let children: Vec<Pid> = self
            .processes
            .iter()
            .filter(|(_, process)| {
                let parent = process.parent;
                let is_launcher = parent.pid == Pid::INIT && parent.node == Some(dead);
                is_launcher
                    || process.is_new_to_parent()
                    || (parent.pid != Pid::INIT && !self.processes.contains_key(&parent.pid))
            })
            .map(|(pid, _)| *pid)
            .collect();
        for pid in children {
            match self.processes.get_mut(&pid) {
                Some(process) if process.parent.pid != Pid::INIT => {
                    process.parent.node = None;
                    self.look_for_parent(pid);
                }
                _ => {
                    self.orphan(pid);
                    if self.is_alive(pid) {
                        self.effects.push_back(Effect::Deserted { pid });
                    }
                }
            }
        }
    }

    /// News of an end may have been lost on the way through the dead node.
    fn repeat_ends(&mut self) {
        let zombies: Vec<Pid> = self
            .processes
            .iter()
            .filter(|(_, process)| {
                process.state == RunState::Zombie && process.parent != ParentLink::ORPHAN
            })
            .map(|(pid, _)| *pid)
            .collect();
        for pid in zombies {
            self.tell_end(pid);
        }
    }
}
