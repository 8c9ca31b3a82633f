//! How often the kernel asked for what. What work on files costs is mostly this: each request wakes a
//! thread, and then the one that asked.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// Counts of one connection, by the kernel's names of requests.
#[derive(Default)]
pub struct Requests(Mutex<BTreeMap<&'static str, u64>>);

impl Requests {
    /// Returns each kind of request that came, and how often.
    #[must_use]
    pub fn list(&self) -> Vec<(&'static str, u64)> {
        self.lock().iter().map(|(&name, &count)| (name, count)).collect()
    }

    pub(crate) fn count(&self, name: &'static str) {
        *self.lock().entry(name).or_default() += 1;
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<&'static str, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
