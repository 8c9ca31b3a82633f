//! Processes that are on their way from this node to others.
//!
//! The kernels' counts are wrong meanwhile, and on busy nodes that lasts for seconds: here a process is still runnable, and there
//! it waits for its pages. Who went by them would keep too few and send all to one node.

use crate::{Load, Shared};
use dunix_ids::NodeId;
use dunix_wire::load::LoadEntry;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// Where each goes, by its host PID.
#[derive(Default)]
pub(crate) struct Departures(BTreeMap<u32, NodeId>);

impl Departures {
    pub(crate) fn has(&self, host_pid: u32) -> bool {
        self.0.contains_key(&host_pid)
    }

    /// What a peer has said of itself, and those that are on their way there.
    pub(crate) fn added_to(&self, entry: LoadEntry) -> LoadEntry {
        let coming = self.0.values().filter(|to| **to == entry.node);
        let runnable_centi = coming.fold(entry.runnable_centi, |sum, _| sum.saturating_add(100));
        LoadEntry { runnable_centi, ..entry }
    }
}

/// A process counts at the node that it goes to, and not here, as long as this lives.
#[must_use]
pub struct Underway {
    shared: Weak<Shared>,
    host_pid: u32,
}

impl Load {
    /// A process of this node, by its host PID, begins to move.
    pub fn departs(&self, host_pid: u32, to: NodeId) -> Underway {
        self.shared.lock().departures.0.insert(host_pid, to);
        Underway { shared: Arc::downgrade(&self.shared), host_pid }
    }
}

impl Drop for Underway {
    fn drop(&mut self) {
        let Some(shared) = self.shared.upgrade() else { return };
        let mut state = shared.lock();
        if let Some(to) = state.departures.0.remove(&self.host_pid) {
            // What is known of either node is older than its arrival.
            state.window.charge(to);
            state.sampler.forget(self.host_pid);
        }
    }
}
