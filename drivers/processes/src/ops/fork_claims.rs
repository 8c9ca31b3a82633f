//! Host PIDs that forking parents have named for their children, until those ring.
//!
//! Invariant: a child has one claim at most, so a parent that lies has no more of them than children.

use dunix_ids::Pid;
use std::collections::BTreeMap;
use std::ops::Deref;

/// Children by their alleged host PIDs.
#[derive(Debug, Default)]
pub(crate) struct ForkClaims {
    by_host: BTreeMap<u32, Pid>,
    by_child: BTreeMap<Pid, u32>,
}

impl ForkClaims {
    /// Takes the place of what was claimed of either.
    pub(crate) fn insert(&mut self, host_pid: u32, child: Pid) {
        self.remove(&host_pid);
        self.forget(child);
        self.by_host.insert(host_pid, child);
        self.by_child.insert(child, host_pid);
    }

    pub(crate) fn remove(&mut self, host_pid: &u32) -> Option<Pid> {
        let child = self.by_host.remove(host_pid)?;
        self.by_child.remove(&child);
        Some(child)
    }

    pub(crate) fn forget(&mut self, child: Pid) {
        if let Some(host_pid) = self.by_child.remove(&child) {
            self.by_host.remove(&host_pid);
        }
    }

    pub(crate) fn host_of(&self, child: Pid) -> Option<u32> {
        self.by_child.get(&child).copied()
    }
}

impl Deref for ForkClaims {
    type Target = BTreeMap<u32, Pid>;

    fn deref(&self) -> &Self::Target {
        &self.by_host
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_has_its_last_claim_only() {
        let (mut claims, child) = (ForkClaims::default(), Pid::INIT);
        claims.insert(7, child);
        claims.insert(8, child);
        assert_eq!((claims.len(), claims.host_of(child)), (1, Some(8)));
        assert_eq!([7, 8].map(|host_pid| claims.remove(&host_pid)), [None, Some(child)]);
        assert_eq!(claims.host_of(child), None);
    }
}
