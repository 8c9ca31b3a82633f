//! Where processes went that were here: what still arrives for them is sent after them.

use crate::grouped::{Grouped, InGroup};
use crate::limits::{TOMBSTONE_LIFETIME, TOMBSTONES_MAX};
use crate::process::take_serial;
use alloc::{
    collections::{BTreeSet, VecDeque},
    vec::Vec,
};
use core::time::Duration;
use dunix_ids::{NodeId, Pid};
use dunix_wire::processes::{ParentLink, SignalSerial};

#[derive(Clone, Debug)]
pub(crate) struct Tombstone {
    pub(crate) to: NodeId,
    pub(crate) pgid: Pid,
    /// For the case that nobody ever hears of it again.
    pub(crate) parent: ParentLink,
    pub(crate) reapers: Vec<Pid>,
    pub(crate) children: Vec<Pid>,
    /// Its threads besides the first, if they went along.
    pub(crate) threads: Vec<Pid>,
    /// The version with which it left.
    pub(crate) version: u64,
    /// Group signals that it had when it left, or that were sent after it.
    pub(crate) serials: Vec<SignalSerial>,
}

impl Tombstone {
    fn take_serial(&mut self, serial: SignalSerial) -> bool {
        take_serial(&mut self.serials, serial)
    }
}

impl InGroup for (Duration, Tombstone) {
    fn pgid(&self) -> Pid {
        self.1.pgid
    }

    fn user(&self) -> Option<u32> {
        None
    }
}

#[derive(Debug, Default)]
pub(crate) struct Tombstones {
    by_pid: Grouped<(Duration, Tombstone)>,
    /// In order of age; entries that were replaced or removed are skipped.
    ages: VecDeque<(Duration, Pid)>,
    /// Of those whose nodes have died, with when they were made.
    lost: Vec<(Pid, (Duration, Tombstone))>,
}

impl Tombstones {
    pub(crate) fn insert(&mut self, now: Duration, pid: Pid, tombstone: Tombstone) {
        self.expire(now);
        if self.ages.len() >= TOMBSTONES_MAX {
            self.drop_oldest();
        }
        self.by_pid.insert(pid, (now, tombstone));
        self.ages.push_back((now, pid));
    }

    fn expire(&mut self, now: Duration) {
        while self.ages.front().is_some_and(|(made, _)| *made + TOMBSTONE_LIFETIME <= now) {
            self.drop_oldest();
        }
    }

    fn drop_oldest(&mut self) {
        if let Some((made, pid)) = self.ages.pop_front()
            && self.by_pid.get(&pid).is_some_and(|(current, _)| *current == made)
        {
            self.by_pid.remove(&pid);
        }
    }

    pub(crate) fn remove(&mut self, pid: Pid) -> Option<Tombstone> {
        self.by_pid.remove(&pid).map(|(_, tombstone)| tombstone)
    }

    /// Notes that a group signal follows the process.
    pub(crate) fn note_serial(&mut self, pid: Pid, serial: SignalSerial) {
        if let Some((_, tombstone)) = self.by_pid.get_mut(&pid) {
            tombstone.take_serial(serial);
        }
    }

    pub(crate) fn next_node(&self, pid: Pid) -> Option<NodeId> {
        self.by_pid.get(&pid).map(|(_, tombstone)| tombstone.to)
    }

    /// The nodes that members of this group went to without this signal; they count as having it
    /// from now on. So each departure sends each signal on at most once.
    pub(crate) fn take_nodes_without(
        &mut self,
        pgid: Pid,
        serial: SignalSerial,
    ) -> BTreeSet<NodeId> {
        let members = self.by_pid.addressed_as(pgid).into_iter();
        let nodes = members.filter_map(|pid| {
            let (_, tombstone) = self.by_pid.get_mut(&pid)?;
            tombstone.take_serial(serial).then_some(tombstone.to)
        });
        nodes.collect()
    }

    /// The processes that were members of this group when they left.
    pub(crate) fn members_of(&self, pgid: Pid) -> impl Iterator<Item = Pid> + '_ {
        self.by_pid.members_of(pgid)
    }

    /// Nothing follows those any more that went to a node that has died. Returns them, and those of earlier deaths: what was said of
    /// these may have been on its way through that node.
    pub(crate) fn lose_node(&mut self, now: Duration, node: NodeId) -> Vec<(Pid, Tombstone)> {
        // The number of an older one may be another process's by now.
        self.expire(now);
        self.lost.retain(|(_, (made, _))| now < *made + TOMBSTONE_LIFETIME);
        let there = self.by_pid.iter().filter(|(_, (_, tombstone))| tombstone.to == node);
        for pid in there.map(|(pid, _)| *pid).collect::<Vec<_>>() {
            self.lost.extend(self.by_pid.remove(&pid).map(|entry| (pid, entry)));
        }
        self.lost.drain(..self.lost.len().saturating_sub(TOMBSTONES_MAX));
        self.lost.iter().map(|(pid, (_, tombstone))| (*pid, tombstone.clone())).collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.by_pid.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_who_has_left_of_late_is_lost_with_a_node() {
        let (to, early, late) = (NodeId(3), Pid::new(7).unwrap(), Pid::new(8).unwrap());
        let tombstone = Tombstone {
            to,
            pgid: early,
            parent: ParentLink { pid: Pid::INIT, node: None, group: None, version: 0 },
            reapers: Vec::new(),
            children: Vec::new(),
            threads: Vec::new(),
            version: 1,
            serials: Vec::new(),
        };
        let mut tombstones = Tombstones::default();
        tombstones.insert(Duration::ZERO, early, tombstone.clone());
        tombstones.insert(TOMBSTONE_LIFETIME / 2, late, tombstone);
        let lost = tombstones.lose_node(TOMBSTONE_LIFETIME, to);
        assert_eq!(lost.iter().map(|(pid, _)| *pid).collect::<Vec<_>>(), [late]);
    }
}
