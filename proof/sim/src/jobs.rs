//! The outside checker of job control: who is stopped, to a parent; and which groups are hung up because an end has orphaned them (POSIX XSH `_exit`).
//!
//! A group's home hears of its members a little later, and from several nodes: only what has been so for that long counts.

use crate::{
    truth::{Life, Truth, Truths},
    world::World,
};
use dunix_ids::Pid;
use dunix_proc_table::{Kind, WaitFor, WaitOptions, WaitOutcome};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

#[derive(Default)]
pub(crate) struct Jobs {
    /// The groups that are not orphaned, with the members that anchor them, and when those changed last.
    anchored: BTreeMap<Pid, (BTreeSet<Pid>, Duration)>,
    /// Groups that are to be hung up, and when they were orphaned.
    pub(crate) owed: BTreeMap<Pid, Duration>,
}

impl Truths {
    /// By group, the members whose parents are in other groups of their session.
    fn anchors(&self) -> BTreeMap<Pid, BTreeSet<Pid>> {
        let mut anchors = BTreeMap::<Pid, BTreeSet<Pid>>::new();
        for (pid, truth) in self.processes.iter().filter(|(_, truth)| truth.life == Life::Alive) {
            let parent = truth.parent.map(|parent| &self.processes[&parent]);
            if parent.is_some_and(|parent| parent.sid == truth.sid && parent.pgid != truth.pgid) {
                anchors.entry(truth.pgid).or_default().insert(*pid);
            }
        }
        anchors
    }

    /// How long the home may not know: the news of a parent may wait for a move, too.
    fn lag(&self) -> Duration {
        self.news_delay_max * 3
    }

    fn has_lasted(&self, since: Duration) -> bool {
        since + self.lag() <= self.now
    }

    /// A process has ended (`by_exit`), or changed its group.
    pub(crate) fn review_groups(&mut self, by_exit: bool) {
        let mut before = std::mem::take(&mut self.jobs.anchored);
        for (pgid, anchors) in self.anchors() {
            let same = before.remove(&pgid).filter(|(were, _)| *were == anchors);
            self.jobs.anchored.insert(pgid, same.unwrap_or((anchors, self.now)));
            self.jobs.owed.remove(&pgid);
        }
        for (pgid, (_, since)) in before {
            let is_stopped = |truth: &Truth| {
                let is_member = truth.pgid == pgid && self.has_lasted(truth.in_group_since);
                is_member && truth.stopped_since.is_some_and(|since| self.has_lasted(since))
            };
            if by_exit && self.has_lasted(since) && self.processes.values().any(is_stopped) {
                self.jobs.owed.insert(pgid, self.now);
            }
        }
    }

    /// A group's home takes it for orphaned, and hangs it up.
    pub(crate) fn hung_up(&mut self, pgid: Pid) {
        self.jobs.owed.remove(&pgid);
        let anchored = self.jobs.anchored.get(&pgid).filter(|(_, since)| self.has_lasted(*since));
        assert!(
            !self.is_calm() || anchored.is_none(),
            "group {pgid} is hung up, and has {anchored:?}"
        );
    }

    /// When all is quiet: who was stopped when his group was orphaned, and still is, was overlooked.
    pub(crate) fn check_hang_ups(&self) {
        for (pgid, at) in self.jobs.owed.iter().filter(|_| self.is_calm()) {
            let is_left = |truth: &Truth| {
                truth.pgid == *pgid
                    && truth.in_group_since < *at
                    && truth.stopped_since.is_some_and(|since| since + self.lag() <= *at)
            };
            assert!(
                !self.processes.values().any(is_left),
                "group {pgid} was orphaned at {at:?}, and not hung up"
            );
        }
    }
}

/// When all is quiet: a parent finds those of the children that it has made stopped that are. None has been waited for as such.
pub(crate) fn check_stops(world: &mut World) {
    const STOPS: WaitOptions = WaitOptions {
        exited: false,
        stopped: true,
        continued: false,
        keep: true,
        kind: Kind::All,
        only_of: None,
    };
    if !world.truths.is_calm() {
        return; // The word of a stop may be lost with a node that it goes through.
    }
    for pid in world.truths.alive() {
        let truth = &world.truths.processes[&pid];
        let Some(parent) = truth.parent.filter(|_| !truth.kin.is_adopted) else { continue };
        let (node, is_stopped) = (world.truths.processes[&parent].node, truth.is_stopped);
        let found =
            world.with(node, |table, now| table.wait(now, parent, WaitFor::Child(pid), STOPS));
        assert_eq!(
            matches!(found, Ok(WaitOutcome::Found(_))),
            is_stopped,
            "whether {pid} is stopped, to {parent}"
        );
    }
}
