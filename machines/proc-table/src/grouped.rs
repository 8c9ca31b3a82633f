//! What is kept by PID and asked for by process group, so that a signal to a group need not look at the others; and counted by user,
//! so that a fork under a limit need not look at any.

use alloc::collections::{BTreeMap, BTreeSet, btree_map::Entry};
use alloc::vec::Vec;
use core::ops::Deref;
use dunix_ids::Pid;
use dunix_wire::processes::table::EVERYBODY;

/// What belongs to a process group.
pub(crate) trait InGroup {
    fn pgid(&self) -> Pid;

    /// The real user for whom it counts, if it does.
    fn user(&self) -> Option<u32>;
}

/// It is read as a map, and changed by the methods here. What changes its group is taken out for that; see also
/// [`Grouped::change_user`].
#[derive(Debug)]
pub(crate) struct Grouped<T> {
    all: BTreeMap<Pid, T>,
    /// The group and the PID of each.
    by_group: BTreeSet<(Pid, Pid)>,
    /// How many each user has that has any.
    by_user: BTreeMap<u32, usize>,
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

    /// How many a real user has, or all together.
    pub(crate) fn count(&self, user: Option<u32>) -> usize {
        user.map_or(self.all.len(), |user| self.by_user.get(&user).copied().unwrap_or(0))
    }

    pub(crate) fn insert(&mut self, pid: Pid, member: T) {
        self.remove(&pid);
        self.count_in(member.user());
        self.by_group.insert((member.pgid(), pid));
        self.all.insert(pid, member);
    }

    pub(crate) fn remove(&mut self, pid: &Pid) -> Option<T> {
        let member = self.all.remove(pid)?;
        self.by_group.remove(&(member.pgid(), *pid));
        self.count_out(member.user());
        Some(member)
    }

    /// Does to one, if it is there, what may give it another user.
    pub(crate) fn change_user(&mut self, pid: &Pid, change: impl FnOnce(&mut T)) {
        let Some(member) = self.all.get_mut(pid) else { return };
        let before = member.user();
        change(member);
        let after = member.user();
        self.count_in(after);
        self.count_out(before);
    }

    pub(crate) fn get_mut(&mut self, pid: &Pid) -> Option<&mut T> {
        self.all.get_mut(pid)
    }

    /// Whether each is found in its own group, and in no other.
    pub(crate) fn knows_groups(&self) -> bool {
        self.by_group.len() == self.all.len()
            && self.all.iter().all(|(pid, member)| self.by_group.contains(&(member.pgid(), *pid)))
    }

    /// Whether each counts for its own user, and for no other.
    pub(crate) fn knows_users(&self) -> bool {
        let mut found = BTreeMap::new();
        self.all.values().filter_map(T::user).for_each(|user| *found.entry(user).or_default() += 1);
        self.by_user == found
    }

    fn count_in(&mut self, user: Option<u32>) {
        user.into_iter().for_each(|user| *self.by_user.entry(user).or_default() += 1);
    }

    fn count_out(&mut self, user: Option<u32>) {
        if let Some(Entry::Occupied(mut count)) = user.map(|user| self.by_user.entry(user)) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

impl<T> Default for Grouped<T> {
    fn default() -> Self {
        Grouped { all: BTreeMap::new(), by_group: BTreeSet::new(), by_user: BTreeMap::new() }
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

    /// A group and a user.
    impl InGroup for (Pid, u32) {
        fn pgid(&self) -> Pid {
            self.0
        }

        fn user(&self) -> Option<u32> {
            Some(self.1)
        }
    }

    fn pid(number: u32) -> Pid {
        Pid::new(number).unwrap()
    }

    #[test]
    fn each_counts_for_the_user_that_it_has_now() {
        let mut grouped = Grouped::default();
        for (member, user) in [(2, 0), (3, 0), (4, 7), (3, 7), (5, 8)] {
            grouped.insert(pid(member), (pid(2), user));
        }
        for member in [5, 4, 6] {
            grouped.change_user(&pid(member), |it| it.1 = 7);
        }
        grouped.remove(&pid(2));
        assert_eq!([None, Some(0), Some(7), Some(8)].map(|user| grouped.count(user)), [3, 0, 3, 0]);
        assert!(grouped.knows_users());
        grouped.get_mut(&pid(3)).unwrap().1 = 9;
        assert!(!grouped.knows_users());
    }

    #[test]
    fn each_is_in_the_group_with_which_it_came_last() {
        let mut grouped = Grouped::default();
        for (member, group) in [(9, 5), (3, 5), (4, 4), (6, 5), (7, 5), (6, 6)] {
            grouped.insert(pid(member), (pid(group), 0));
        }
        assert_eq!(grouped.remove(&pid(7)), Some((pid(5), 0)));
        assert_eq!(grouped.addressed_as(pid(5)), [3, 9].map(pid));
        assert_eq!(grouped.addressed_as(EVERYBODY), [3, 4, 6, 9].map(pid));
        assert!(grouped.knows_groups());
    }
}
