//! Processes that are on their way from this node to others.
//!
//! The kernels' counts are wrong meanwhile, and on busy nodes that lasts for seconds: here a process is still runnable, and there
//! it waits for its pages. Who went by them would keep too few and send all to one node.

use crate::{Load, Reserved, Shared, reservations::RESERVATION};
use dunix_ids::NodeId;
use dunix_wire::load::LoadEntry;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Instant;

/// By host PID: where each goes, and until when that node counts it by a reservation.
#[derive(Default)]
pub(crate) struct Departures(BTreeMap<u32, (NodeId, Instant)>);

impl Departures {
    pub(crate) fn has(&self, host_pid: u32) -> bool {
        self.0.contains_key(&host_pid)
    }

    /// What a node has said of itself, and those that are on their way there.
    pub(crate) fn added_to(&self, entry: LoadEntry, now: Instant) -> LoadEntry {
        let coming = self.0.values().filter(|(to, until)| *to == entry.node && *until <= now);
        let runnable_centi = coming.fold(entry.runnable_centi, |sum, _| sum.saturating_add(100));
        LoadEntry { runnable_centi, ..entry }
    }
}

/// A process counts at the node that it goes to, and not here, as long as this lives.
#[must_use]
pub struct Underway {
    shared: Weak<Shared>,
    host_pid: u32,
    to: NodeId,
    _reserved: Option<Reserved>,
}

impl Load {
    /// A process of this node, by its host PID, begins to move; to a place that has just been reserved, if so.
    /// To this node: it is kept from running for now, and counts all the same.
    pub fn departs(&self, host_pid: u32, to: NodeId, reserved: Option<Reserved>) -> Underway {
        let (mut state, mut until) = (self.shared.lock(), Instant::now());
        if reserved.is_some() {
            // The peer's answer was without it.
            state.window.charge(to);
            until += RESERVATION;
        }
        state.departures.0.insert(host_pid, (to, until));
        Underway { shared: Arc::downgrade(&self.shared), host_pid, to, _reserved: reserved }
    }
}

impl Drop for Underway {
    fn drop(&mut self) {
        let Some(shared) = self.shared.upgrade() else { return };
        let mut state = shared.lock();
        if state.departures.0.get(&self.host_pid).is_some_and(|(to, _)| *to == self.to) {
            state.departures.0.remove(&self.host_pid);
            // What is known of either node is older than its arrival.
            state.charge(&shared.mesh, self.to);
            state.sampler.forget(self.host_pid);
        }
    }
}
