//! Leases of nodes that need their founder, and the outside checker of them: no process is told to be lost that may still run.
//!
//! To others a daemon that hangs is a machine without power; its programs would run until its last lease is over.

use crate::{
    Flaw,
    network::Payload,
    world::{Event, Node, World},
};
use dunix_ids::{NodeId, Pid};
use dunix_membership::{Lease, Renewal, Standing};

impl World {
    /// Renews a node's lease, or asks the founder to.
    pub(crate) fn renew_lease(&mut self, node: NodeId) {
        let (now, founder) = (self.now, self.founder);
        let Some(here) = self.nodes.get_mut(&node) else { return };
        let standing =
            if here.awaits_founder { Standing::Waiting } else { here.members.standing(now) };
        let standing = if node == founder { Standing::Sovereign } else { standing };
        if self.flaw == Some(Flaw::LeaseIsLonger) {
            here.lease.handle_answer(founder, now + Lease::TERM);
        }
        if here.lease.renew(now, standing) == Renewal::Ask {
            self.post(node, founder, Payload::Ping(now));
        }
        self.after(Lease::INTERVAL, node, Event::Renew);
        let Some(here) = self.nodes.get_mut(&node) else { return };
        for (pid, there) in std::mem::take(&mut here.untold) {
            self.check_lease(node, pid, there);
        }
    }

    /// `teller` takes a process for lost with its node.
    pub(crate) fn check_lease(&mut self, teller: NodeId, pid: Pid, node: NodeId) {
        let is_frozen = |here: &&mut Node| self.plan.durable && here.lease.until() <= self.now;
        if let Some(here) = self.nodes.get_mut(&teller).filter(is_frozen) {
            // It may be the one that is cut off, and waits. Its programs hear of it if they go on.
            return here.untold.push((pid, node));
        }
        let goes_on = |node| self.nodes.get(&node).filter(|it| !it.table.is_fenced());
        if !self.plan.returns || goes_on(teller).is_none() {
            return;
        }
        // While the founder is away the majority goes on, and who is in the minority finds that out by himself.
        let there = goes_on(node).filter(|there| !there.awaits_founder);
        let lease = there.map(|there| &there.lease).or(self.last_leases.get(&node));
        let (now, until) = (self.now, lease.map(Lease::until).unwrap_or_default());
        assert!(
            until <= now,
            "{teller} takes {pid} for lost at {now:?}, and {node} has a lease until {until:?}"
        );
    }
}
