//! Nodes that come back: who died, or ended because the others took it for dead, is admitted by the founder as a new node. The founder
//! does not die, but rests at times.

use crate::world::{Event, World};
use dunix_ids::NodeId;
use dunix_membership::{Input, NotAdmitted};
use dunix_proc_table::ProcTable;
use std::time::Duration;

/// The longest that a machine takes to start again, microseconds.
const RESTART_US_MAX: u64 = 5_000_000;
/// Between two questions of a node that was not admitted.
const ASK_AGAIN: Duration = Duration::from_secs(1);

impl World {
    /// Has the machine of a dead node start it again, if machines do.
    pub(crate) fn restart(&mut self, dead: NodeId) {
        if self.plan.returns {
            let delay = Duration::from_micros(1 + self.rng.below(RESTART_US_MAX));
            self.after(delay, dead, Event::Return);
        }
    }

    /// The founder ends when all others know that it comes back.
    pub(crate) fn founder_rests(&mut self) {
        let linked = self.nodes[&self.founder].ends.keys();
        let live = linked.filter(|peer| self.nodes.contains_key(peer));
        for peer in live.copied().collect::<Vec<NodeId>>() {
            self.with(peer, ProcTable::founder_rests);
            self.nodes.entry(peer).and_modify(|there| there.awaits_founder = true);
        }
        self.crash(self.founder, false);
    }

    /// The next life of a node that died asks to be let in.
    pub(crate) fn come_back(&mut self, dead: NodeId) {
        if !self.network.is_whole() {
            return self.after(ASK_AGAIN, dead, Event::Return); // It may be unable to ask.
        }
        if dead == self.founder {
            self.founder = self.admissions.return_founder(dead).expect("it has lives left");
            self.counts.returned += 1;
            return self.start(self.founder);
        }
        let Some(founder) = self.nodes.get(&self.founder) else {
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
