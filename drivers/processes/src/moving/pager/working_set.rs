//! The memory that the children of one program touch first, learned from what earlier ones have asked for.

use crate::node::lock;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// Most windows that go ahead of a child, and most that are counted.
const SENT_MAX: usize = 64;
const COUNTED_MAX: usize = 4 * SENT_MAX;
/// What only one child has asked for is its own work, not its program's.
const ASKERS_MIN: u8 = 2;

/// Shared by a process and what it forks, until each executes: they have the same addresses.
#[derive(Clone, Default, Debug)]
pub(crate) struct WorkingSet(Arc<Mutex<BTreeMap<u64, u8>>>);

impl WorkingSet {
    /// A child that has just begun elsewhere waits for the window at this address.
    pub(super) fn note(&self, window: u64) {
        let mut askers = lock(&self.0);
        if askers.values().filter(|count| **count >= ASKERS_MIN).count() >= SENT_MAX {
            return;
        }
        if askers.len() >= COUNTED_MAX {
            askers.retain(|_, count| *count >= ASKERS_MIN);
        }
        let count = askers.entry(window).or_default();
        *count = count.saturating_add(1);
    }

    /// Whether both are of one family.
    pub(crate) fn is(&self, other: &WorkingSet) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Addresses of the windows that the next child will want.
    pub(crate) fn windows(&self) -> Vec<u64> {
        let askers = lock(&self.0);
        askers.iter().filter(|(_, count)| **count >= ASKERS_MIN).map(|(at, _)| *at).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_two_have_wanted_is_kept_within_bounds() {
        let set = WorkingSet::default();
        [7, 3, 7].into_iter().for_each(|window| set.note(window));
        (100..10_000).for_each(|window| set.note(window));
        assert_eq!(set.windows(), [7]);
        assert!(lock(&set.0).len() <= COUNTED_MAX);
        (20_000..21_000).flat_map(|window| [window; 2]).for_each(|window| set.note(window));
        assert_eq!(set.windows().len(), SENT_MAX);
    }
}
