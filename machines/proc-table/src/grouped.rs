//! What is kept by PID and asked for by process group, so that a signal to a group need not look at the others.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Deref;
use dunix_ids::Pid;
use dunix_wire::processes::table::EVERYBODY;

/// What belongs to a process group.
pub(crate) trait InGroup {
    fn pgid(&self) -> Pid;
}

/// It is read as a map, and changed by the methods here. What changes its group is taken out for that.
#[derive(Debug)]
pub(crate) struct Grouped<T> {
    all: BTreeMap<Pid, T>,
    /// The group and the PID of each.
    by_group: BTreeSet<(Pid, Pid)>,
}

impl<T: InGroup> Grouped<T> {
    /// The members of a group, in their order.
    pub(crate) fn members_of(&self, pgid: Pid) -> impl Iterator<Item = Pid> + '_ {
        let from_first = self.by_group.range((pgid, Pid::INIT)..);
        from_first.take_while(move |(group, _)| *group == pgid).map(|(_, pid)| *pid)
    }

    /// The same, or all for [`EVERYBODY`].
    pub(crate) fn addressed_as(&self, pgid: Pid) -> Vec<Pid> {
        match pgid {
            EVERYBODY => self.all.keys().copied().collect(),
            _ => self.members_of(pgid).collect(),
        }
    }

    pub(crate) fn insert(&mut self, pid: Pid, member: T) {
        self.remove(&pid);
        self.by_group.insert((member.pgid(), pid));
        self.all.insert(pid, member);
    }

    pub(crate) fn remove(&mut self, pid: &Pid) -> Option<T> {
        let member = self.all.remove(pid)?;
        self.by_group.remove(&(member.pgid(), *pid));
        Some(member)
    }

    pub(crate) fn get_mut(&mut self, pid: &Pid) -> Option<&mut T> {
        self.all.get_mut(pid)
    }

    /// Whether each is found in its own group, and in no other.
    pub(crate) fn knows_groups(&self) -> bool {
        self.by_group.len() == self.all.len()
            && self.all.iter().all(|(pid, member)| self.by_group.contains(&(member.pgid(), *pid)))
    }
}

impl<T> Default for Grouped<T> {
    fn default() -> Self {
        Grouped { all: BTreeMap::new(), by_group: BTreeSet::new() }
    }
}

impl<T> Deref for Grouped<T> {
    type Target = BTreeMap<Pid, T>;

    fn deref(&self) -> &BTreeMap<Pid, T> {
        &self.all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl InGroup for Pid {
        fn pgid(&self) -> Pid {
            *self
        }
    }

    #[test]
    fn each_is_in_the_group_with_which_it_came_last() {
        let pid = |number| Pid::new(number).unwrap();
        let mut grouped = Grouped::default();
        for (member, group) in [(9, 5), (3, 5), (4, 4), (6, 5), (7, 5), (6, 6)] {
            grouped.insert(pid(member), pid(group));
        }
        assert_eq!(grouped.remove(&pid(7)), Some(pid(5)));
        assert_eq!(grouped.addressed_as(pid(5)), [3, 9].map(pid));
        assert_eq!(grouped.addressed_as(EVERYBODY), [3, 4, 6, 9].map(pid));
        assert!(grouped.knows_groups());
    }
}
