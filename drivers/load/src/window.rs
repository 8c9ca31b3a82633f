//! What this node knows of the others' loads: the freshest entry for each.

use dunix_ids::NodeId;
use dunix_wire::load::{LoadEntry, WINDOW_ENTRIES_MAX};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// Greatest number of nodes remembered; the oldest entry makes room.
const NODES_MAX: usize = 64;
/// Older entries say nothing any more.
const AGE_MAX: Duration = Duration::from_secs(30);

/// Entries with the instant at which they were true.
#[derive(Default)]
pub(crate) struct Window {
    /// Has the tree, so everybody needs to know where it is, however many there are.
    pub(crate) founder: Option<NodeId>,
    entries: BTreeMap<NodeId, (LoadEntry, Instant)>,
}

impl Window {
    /// Takes an entry that a peer sent, if it is news.
    pub(crate) fn learn(&mut self, entry: LoadEntry, now: Instant) {
        let age = Duration::from_millis(entry.age_ms.into());
        let Some(taken) = now.checked_sub(age).filter(|_| age < AGE_MAX) else { return };
        if self.entries.get(&entry.node).is_some_and(|(_, known)| *known >= taken) {
            return;
        }
        self.entries.insert(entry.node, (entry, taken));
        if self.entries.len() > NODES_MAX {
            let oldest = self
                .entries
                .iter()
                .min_by_key(|(node, (_, taken))| (self.founder == Some(**node), *taken));
            if let Some(oldest) = oldest.map(|(node, _)| *node) {
                self.entries.remove(&oldest);
            }
        }
    }

    /// Counts a program that was just placed on a node, until the node itself is heard again.
    pub(crate) fn charge(&mut self, node: NodeId) {
        if let Some((entry, _)) = self.entries.get_mut(&node) {
            entry.runnable_centi = entry.runnable_centi.saturating_add(100);
        }
    }

    /// Whether a node takes programs: one that has not said otherwise does.
    pub(crate) fn takes(&self, node: NodeId) -> bool {
        self.entries.get(&node).is_none_or(|(entry, _)| entry.cpus_centi > 0)
    }

    /// Returns those that have said otherwise, in order.
    pub(crate) fn draining(&self) -> impl Iterator<Item = NodeId> {
        self.entries.keys().copied().filter(|node| !self.takes(*node))
    }

    /// Returns the last that was heard of a node.
    pub(crate) fn get(&self, node: NodeId) -> Option<&LoadEntry> {
        self.entries.get(&node).map(|(entry, _)| entry)
    }

    pub(crate) fn forget(&mut self, node: NodeId) {
        self.entries.remove(&node);
    }

    /// Returns everything known, by node, with ages as of now.
    pub(crate) fn entries(&mut self, now: Instant) -> Vec<LoadEntry> {
        self.entries.retain(|_, (_, taken)| now.saturating_duration_since(*taken) < AGE_MAX);
        let aged = |(entry, taken): &(LoadEntry, Instant)| {
            let age = now.saturating_duration_since(*taken).as_millis();
            LoadEntry { age_ms: u32::try_from(age).unwrap_or(u32::MAX), ..*entry }
        };
        self.entries.values().map(aged).collect()
    }

    /// Returns what is worth telling a peer: the own entry, the founder's, then the freshest.
    pub(crate) fn best(&mut self, own: LoadEntry, now: Instant) -> Vec<LoadEntry> {
        let mut entries = self.entries(now);
        entries.sort_by_key(|entry| (self.founder != Some(entry.node), entry.age_ms, entry.node));
        entries.insert(0, own);
        entries.truncate(WINDOW_ENTRIES_MAX);
        entries
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(node: u32, runnable_centi: u32, age_ms: u32) -> LoadEntry {
        let (cpus_centi, memory_pressure, memory_mib, memory_free_mib) = (100, 0, 2, 1);
        let node = NodeId(node);
        LoadEntry {
            node,
            runnable_centi,
            yielding_centi: 0,
            cpus_centi,
            memory_pressure,
            memory_mib,
            memory_free_mib,
            coordinate: dunix_wire::load::Coordinate::default(),
            age_ms,
        }
    }

    #[test]
    fn the_fresher_entry_wins() {
        let now = Instant::now() + AGE_MAX;
        let mut window = Window::default();
        window.learn(entry(1, 10, 500), now);
        window.learn(entry(1, 20, 900), now);
        assert_eq!(window.entries(now), [entry(1, 10, 500)]);
        window.learn(entry(1, 30, 100), now);
        let later = now + Duration::from_millis(50);
        assert_eq!(window.entries(later), [entry(1, 30, 150)]);
        assert_eq!(window.entries(now + AGE_MAX), []);
    }

    #[test]
    fn what_was_placed_counts_until_the_node_is_heard_again() {
        let now = Instant::now() + AGE_MAX;
        let mut window = Window::default();
        window.learn(entry(1, 10, 500), now);
        window.charge(NodeId(1));
        assert_eq!(window.entries(now), [entry(1, 110, 500)]);
        window.learn(entry(1, 30, 100), now);
        assert_eq!(window.entries(now), [entry(1, 30, 100)]);
    }

    #[test]
    fn who_is_being_emptied_takes_nothing() {
        let now = Instant::now() + AGE_MAX;
        let mut window = Window::default();
        assert!(window.takes(NodeId(1)), "nothing is known of it");
        window.learn(LoadEntry { cpus_centi: 0, ..entry(1, 10, 500) }, now);
        assert!(!window.takes(NodeId(1)));
        window.learn(entry(1, 10, 400), now);
        assert!(window.takes(NodeId(1)));
    }

    #[test]
    fn the_window_is_bounded_and_keeps_the_founder_and_the_freshest() {
        let now = Instant::now() + AGE_MAX;
        let mut window = Window { founder: Some(NodeId(1)), ..Window::default() };
        for node in 0..200 {
            window.learn(entry(node, 0, 200 - node), now);
        }
        assert_eq!(window.entries(now).len(), NODES_MAX);
        let best = window.best(entry(500, 0, 0), now);
        assert_eq!(best.len(), WINDOW_ENTRIES_MAX);
        assert_eq!([0, 1, 2].map(|at| best[at].node.0), [500, 1, 199]);
    }
}
