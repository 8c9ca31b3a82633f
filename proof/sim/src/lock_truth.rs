//! The outside checker of locks: it knows what programs were told that they have, and nothing of grants, kernels or moves.
//!
//! A lock may be given to another while its owner stands still, on a node without a lease or on his way from one. Then he must never run again.

use crate::{truth::Life, world::World};
use dunix_ids::{Ino, Pid};
use dunix_wire::locks::LockKind;
use std::collections::BTreeMap;

/// One byte of a file.
pub(crate) type Part = (Ino, u64);
/// The locks of a process.
pub(crate) type Parts = BTreeMap<Part, LockKind>;

/// What became of locks in a run.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Locked {
    pub taken: u64,
    pub refused: u64,
    /// Those that have come to another node with their owners.
    pub moved: u64,
    /// Moves that were given up while their targets asked for the locks, or had them.
    pub given_up: u64,
}

#[derive(Default)]
pub(crate) struct LockTruths {
    pub(crate) owners: BTreeMap<Pid, Parts>,
    /// Whose lock another has got: which, and who.
    overtaken: BTreeMap<Pid, (Part, Pid)>,
    pub(crate) seen: Locked,
}

/// Whether a lock cannot be had beside these of another.
pub(crate) fn excludes(theirs: &Parts, part: Part, kind: LockKind) -> bool {
    theirs.get(&part).is_some_and(|other| kind.max(*other) == LockKind::Write)
}

impl LockTruths {
    pub(crate) fn locks(&mut self, pid: Pid, part: Part, kind: LockKind) {
        let rivals = self.owners.iter().filter(|(_, theirs)| excludes(theirs, part, kind));
        let rivals = rivals.map(|(rival, _)| *rival).filter(|rival| *rival != pid);
        self.overtaken.extend(rivals.map(|rival| (rival, (part, pid))));
        self.owners.entry(pid).or_default().insert(part, kind);
        self.seen.taken += 1;
    }

    pub(crate) fn unlocks(&mut self, pid: Pid, part: Part) {
        self.owners.entry(pid).or_default().remove(&part);
        self.owners.retain(|_, parts| !parts.is_empty());
    }
}

impl World {
    /// Whether a process lives, and neither a move nor its node's keeper holds it.
    pub(crate) fn may_run(&self, pid: Pid) -> bool {
        let truth = &self.truths.processes[&pid];
        let here = self.nodes.get(&truth.node).filter(|here| !here.table.is_fenced());
        let has_lease = here.is_some_and(|here| here.lease.until() > self.now);
        has_lease && truth.life == Life::Alive && truth.frozen.is_none()
    }

    /// Nobody runs whose lock another has, or has had meanwhile.
    pub(crate) fn check_owners(&mut self) {
        let processes = &self.truths.processes;
        let lives = |pid: &Pid| matches!(processes[pid].life, Life::Alive | Life::InTransit);
        self.lock_truths.owners.retain(|pid, _| lives(pid));
        self.lock_truths.overtaken.retain(|pid, _| lives(pid));
        for (pid, (part, other)) in &self.lock_truths.overtaken {
            assert!(!self.may_run(*pid), "a lock has two owners: {part:?}, {pid} and {other}");
        }
    }
}
