//! The children of a process, kept so that a wait need not look at those that have nothing for it.

use alloc::collections::{BTreeMap, BTreeSet};
use core::ops::{Deref, RangeBounds};
use dunix_ids::{NodeId, Pid};
use dunix_wire::processes::{Child, ChildState};

/// Whether a child is an ordinary one that has nothing for a wait of whatever options.
pub(crate) fn is_quiet(child: &Child) -> bool {
    child.exit_signal == crate::SIGCHLD
        && matches!(child.state, ChildState::Running | ChildState::Stopped { waited: true, .. })
}

/// They are read as a map, and changed by the methods here.
#[derive(Debug, Default)]
pub(crate) struct Children {
    all: BTreeMap<Pid, Child>,
    /// Those that are not [quiet](is_quiet), and `lent`.
    notable: BTreeSet<Pid>,
    /// Who was last given out to be changed: what has become of it is looked at the next time.
    lent: Option<Pid>,
}

impl Children {
    /// All among these numbers that are not [quiet](is_quiet), in their order, and perhaps one that is.
    pub(crate) fn notable(
        &self,
        numbers: impl RangeBounds<Pid>,
    ) -> impl Iterator<Item = (&Pid, &Child)> {
        self.notable.range(numbers).filter_map(|pid| self.all.get_key_value(pid))
    }

    pub(crate) fn insert(&mut self, pid: Pid, child: Child) -> Option<Child> {
        let former = self.all.insert(pid, child);
        self.review(pid);
        former
    }

    pub(crate) fn remove(&mut self, pid: &Pid) -> Option<Child> {
        self.notable.remove(pid);
        self.all.remove(pid)
    }

    pub(crate) fn get_mut(&mut self, pid: &Pid) -> Option<&mut Child> {
        if let Some(former) = self.lent.replace(*pid) {
            self.review(former);
        }
        let child = self.all.get_mut(pid)?;
        self.notable.insert(*pid);
        Some(child)
    }

    /// Each child, its node, and the thread that has made it.
    pub(crate) fn makers_mut(&mut self) -> impl Iterator<Item = (Pid, NodeId, &mut Option<Pid>)> {
        self.all.iter_mut().map(|(pid, child)| (*pid, child.node, &mut child.maker))
    }

    pub(crate) fn take(&mut self) -> BTreeMap<Pid, Child> {
        core::mem::take(self).all
    }

    fn review(&mut self, pid: Pid) {
        if self.all.get(&pid).is_none_or(is_quiet) {
            self.notable.remove(&pid);
        } else {
            self.notable.insert(pid);
        }
    }
}

impl Deref for Children {
    type Target = BTreeMap<Pid, Child>;

    fn deref(&self) -> &BTreeMap<Pid, Child> {
        &self.all
    }
}

impl FromIterator<(Pid, Child)> for Children {
    fn from_iter<I: IntoIterator<Item = (Pid, Child)>>(entries: I) -> Children {
        let mut children = Children::default();
        for (pid, child) in entries {
            children.insert(pid, child);
        }
        children
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    #[test]
    fn quiet_children_are_passed_over() {
        let pid = |number| Pid::new(number).unwrap();
        let child = Child {
            node: NodeId(1),
            version: 1,
            ran: 1,
            regrouped: 1,
            state: ChildState::Running,
            pgid: pid(2),
            uid: 0,
            exit_signal: crate::SIGCHLD,
            maker: None,
        };
        let notable = |all: &Children| all.notable(..).map(|it| it.0.get()).collect::<Vec<_>>();
        let mut children: Children = (3..100).map(|number| (pid(number), child.clone())).collect();
        assert!(notable(&children).is_empty());
        children.get_mut(&pid(50)).unwrap().state = ChildState::Continued;
        (3..100).for_each(|number| children.get_mut(&pid(number)).unwrap().uid = 7);
        assert_eq!(notable(&children), [50, 99]);
        children.remove(&pid(50));
        children.insert(pid(100), Child { exit_signal: 0, ..child });
        assert!(children.get_mut(&pid(101)).is_none());
        assert_eq!(notable(&children), [100]);
    }
}
