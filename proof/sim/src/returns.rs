//! Nodes that come back: who died, or ended because the others took it for dead, is admitted by the founder as a new node. The founder
//! does not die, but rests at times; a durable one may lose power.

use crate::world::{Event, World};
use dunix_ids::NodeId;
use dunix_membership::{Input, NotAdmitted};
use dunix_proc_table::ProcTable;
use std::time::Duration;

/// The longest that a machine takes to start again, microseconds.
const RESTART_US_MAX: u64 = 5_000_000;
/// The same of a durable founder's, which may be back before or after it is missed.
const FOUNDER_RESTART_US_MAX: u64 = 15_000_000;
/// Between two questions of a node that was not admitted.
const ASK_AGAIN: Duration = Duration::from_secs(1);

impl World {
    /// Has the machine of a dead node start it again, if machines do.
    pub(crate) fn restart(&mut self, dead: NodeId) {
        if self.plan.returns {
            let is_durable = self.plan.durable && dead == self.founder;
            let longest = if is_durable { FOUNDER_RESTART_US_MAX } else { RESTART_US_MAX };
            let delay = Duration::from_micros(1 + self.rng.below(longest));
            self.after(delay, dead, Event::Return);
        }
    }

    /// The founder ends when all others know that it comes back.
    pub(crate) fn founder_rests(&mut self) {
        let linked = self.nodes[&self.founder].ends.keys();
        let live = linked.filter(|peer| self.nodes.contains_key(peer));
        for peer in live.copied().collect::<Vec<NodeId>>() {
            self.await_founder(peer);
        }
        self.crash(self.founder, false);
    }

    fn await_founder(&mut self, node: NodeId) {
        self.with(node, ProcTable::founder_rests);
        self.nodes.entry(node).and_modify(|there| there.awaits_founder = true);
    }

    /// A node has found a peer silent (`drivers/transport/src/members/ends.rs`).
    pub(crate) fn note_silence(&mut self, node: NodeId, peer: NodeId) {
        if self.plan.durable && peer.member() == self.founder.member() {
            let now = self.now;
            self.nodes.entry(node).and_modify(|here| here.lease.surrender(peer, now));
            self.await_founder(node);
        }
    }

    /// A node is about to be linked with a peer: if that is a durable founder, its former life has lost power.
    pub(crate) fn end_former_link(&mut self, node: NodeId, peer: NodeId) {
        let is_founder = self.plan.durable && peer.member() == self.founder.member();
        let Some(here) = self.nodes.get(&node).filter(|_| is_founder) else { return };
        let former = here.ends.range(..peer).find(|(former, _)| former.member() == peer.member());
        if let Some((former, link)) = former.map(|(former, end)| (*former, end.link)) {
            self.await_founder(node);
            self.link_down(node, former, link);
        }
    }

    /// The next life of a node that died asks to be let in.
    pub(crate) fn come_back(&mut self, dead: NodeId) {
        if !self.network.is_whole() {
            return self.after(ASK_AGAIN, dead, Event::Return); // It may be unable to ask.
        }
        if dead == self.founder {
            // Its machine has no other node.
            self.last_leases.remove(&dead);
            // It turns them away.
            let given_up: Vec<NodeId> = self.admissions.given_up().collect();
            given_up.into_iter().for_each(|node| self.crash(node, false));
            self.founder = self.admissions.return_founder(dead).expect("it has lives left");
            self.counts.returned += 1;
            return self.start(self.founder);
        }
        let admits = self.founder_admits();
        let Some(founder) = self.nodes.get(&self.founder).filter(|_| admits) else {
            return self.after(ASK_AGAIN, dead, Event::Return);
        };
        let up: Vec<NodeId> = founder.members.up().collect();
        match self.admissions.admit(dead.member(), up) {
            Ok(node) => {
                self.counts.returned += 1;
                self.start(node);
            }
            Err(NotAdmitted::InUse(_)) => {
                self.members(self.founder, Input::Alarm);
                self.after(ASK_AGAIN, dead, Event::Return);
            }
            Err(NotAdmitted::Exhausted) => panic!("{dead} has had all its lives"),
        }
    }

    /// After a loss of power it admits nobody before it has met all whom its host has not given up. After a rest none of those is silent.
    fn founder_admits(&mut self) -> bool {
        if !self.plan.durable || self.nodes.len() == 1 {
            return true;
        }
        self.let_take_part(self.founder);
        self.nodes.get(&self.founder).is_some_and(|founder| founder.takes_part)
    }

    /// The founder is about to end. A daemon has no table until it has met all whom that names, and gives up if it cannot ask
    /// (`drivers/transport/src/meet.rs`). Here its table would go on, and take the founder's place among the few that it knows.
    pub(crate) fn end_newcomers(&mut self) {
        let founder = self.founder;
        let others: Vec<NodeId> = self.nodes.keys().copied().filter(|it| *it != founder).collect();
        for node in &others {
            self.let_take_part(*node);
        }
        for node in others {
            if !self.nodes[&node].takes_part {
                self.crash(node, false);
            }
        }
    }

    /// A node that is linked with the founder, and with all whom that is linked with, takes part. The founder needs another one for that.
    pub(crate) fn let_take_part(&mut self, node: NodeId) {
        let Some(here) = self.nodes.get(&node).filter(|here| !here.takes_part) else { return };
        let first = here.ends.keys().next().copied();
        let host = if node == self.founder { first } else { Some(self.founder) };
        let Some((host, knows)) = host.and_then(|host| self.nodes.get_key_value(&host)) else {
            return;
        };
        let is_linked = |peer: &NodeId| *peer == node || here.ends.contains_key(peer);
        let takes_part =
            knows.ends.contains_key(&node) && is_linked(host) && knows.ends.keys().all(is_linked);
        self.nodes.entry(node).and_modify(|here| here.takes_part = takes_part);
    }
}
