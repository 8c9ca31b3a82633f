//! Rare ties of parents and children: subreapers and the signal of a parent's end (prctl(2)), siblings (clone(2)), and no zombies (wait(2)).

use crate::{
    processes::SIGUSR1,
    truth::{Life, Truth, Truths},
    world::{Event, World},
};
use dunix_ids::{NodeId, Pid};
use dunix_proc_table::WaitFor;
use dunix_wire::processes::ExitStatus;

/// What is true of a process in these respects.
#[derive(Debug, Default)]
pub(crate) struct Kin {
    is_subreaper: bool,
    /// Its parent has not made it, and may never hear of it if nodes die.
    pub(crate) is_adopted: bool,
    /// Where a parent has waited for it.
    pub(crate) waited_at: Option<NodeId>,
    /// Its children leave no zombies.
    ignores_children: bool,
    /// For whom it has left none.
    pub(crate) ignored_by: Option<Pid>,
    wants_death_signal: bool,
    /// A parent has ended since it had that signal last.
    is_owed_death_signal: bool,
    /// The parents for whose ends it had it.
    mourned: Vec<Pid>,
}

impl Kin {
    /// Of a process that this one makes.
    pub(crate) fn inherited(&self) -> Kin {
        Kin { ignores_children: self.ignores_children, ..Kin::default() }
    }

    /// Its parent has ended.
    pub(crate) fn bereave(&mut self) {
        self.is_adopted = true;
        self.is_owed_death_signal = self.wants_death_signal;
    }
}

impl World {
    /// A process does one of these things.
    pub(crate) fn use_kin(&mut self, node: NodeId, pid: Pid) {
        match self.rng.below(5) {
            // As programs do it, before they fork: descendants at other nodes would hear of it a little later.
            0 | 1 if self.truths.children(pid).is_empty() => {
                self.truths.process(pid).kin.is_subreaper = true;
                self.with(node, |table, now| table.set_subreaper(now, pid, true)).expect("it runs");
            }
            2 => {
                self.truths.process(pid).kin.wants_death_signal = true;
                self.with(node, |table, _| table.set_death_signal(pid, SIGUSR1)).expect("it runs");
            }
            3 if self.truths.alive().len() < self.plan.alive_max => self.fork_sibling(node, pid),
            // An end that is on its way is treated as the parent wishes when it comes.
            4 if self.truths.children(pid).is_empty()
                && self.nodes[&node].table.children_of(pid).is_empty()
                && !self.truths.processes[&pid].kin.is_subreaper =>
            {
                let ignores = self.rng.below(2) == 0;
                self.truths.process(pid).kin.ignores_children = ignores;
                self.with(node, |table, _| table.set_child_policy(pid, ignores, false));
            }
            _ => {}
        }
    }

    /// When all is quiet: what the deaths of nodes leave open is as the tables have it.
    pub(crate) fn settle_kin(&mut self) {
        self.forget_unheard_of();
        self.wait_anew();
    }

    /// Subreapers wait for those that a lost parent has waited for.
    fn wait_anew(&mut self) {
        for pid in self.truths.alive() {
            let Truth { node, waits, .. } = self.truths.processes[&pid];
            for child in self.nodes[&node].table.children_of(pid) {
                if self.truths.processes[&child].life == Life::Reaped {
                    self.wait(node, pid, WaitFor::Child(child));
                    self.truths.process(pid).waits = waits;
                    self.rest();
                }
            }
        }
    }

    /// Who was lost before its new parent had heard of it is not waited for.
    fn forget_unheard_of(&mut self) {
        let truths = &self.truths;
        let is_unheard_of = |(pid, truth): &(&Pid, &Truth)| {
            let Life::Ended(status) = truth.life else { return false };
            let is_lost = status == ExitStatus::Lost || truths.cut_off.contains(&truth.node);
            let knows = |parent| {
                self.nodes[&truths.processes[&parent].node].table.children_of(parent).contains(pid)
            };
            is_lost && truth.kin.is_adopted && !truth.parent.is_some_and(knows)
        };
        let unheard_of: Vec<Pid> =
            truths.processes.iter().filter(is_unheard_of).map(|(pid, _)| *pid).collect();
        for pid in unheard_of {
            self.truths.process(pid).life = Life::Reaped;
        }
    }

    fn fork_sibling(&mut self, node: NodeId, maker: Pid) {
        let Ok(pid) = self.with(node, |table, now| table.fork_sibling(now, maker)) else { return };
        let of = &self.truths.processes[&maker];
        let mut truth = Truth::new(node, of.parent, (of.pgid, of.sid), self.now);
        (truth.launcher, truth.kin) = (None, Kin { is_adopted: true, ..of.kin.inherited() });
        self.counts.forks += 1;
        self.truths.born(pid, truth);
        self.truths.review_groups(false);
        self.soon(node, Event::Bind(pid));
    }
}

impl Truths {
    /// Who gets the children of a process that ends: the nearest subreaper above it.
    pub(crate) fn heir_of(&self, pid: Pid) -> Option<Pid> {
        let parent = |pid: &Pid| self.processes[pid].parent;
        std::iter::successors(parent(&pid), parent).find(|it| self.processes[it].kin.is_subreaper)
    }

    /// Who ignores SIGCHLD has no zombies, nor those that he inherits (wait(2), NOTES).
    pub(crate) fn reap_for_who_ignores(&mut self) {
        let ignores = |parent| self.processes[&parent].kin.ignores_children;
        let is_reaped = |(_, truth): &(&Pid, &Truth)| {
            matches!(truth.life, Life::Ended(_)) && truth.parent.is_some_and(ignores)
        };
        let reaped: Vec<Pid> =
            self.processes.iter().filter(is_reaped).map(|(pid, _)| *pid).collect();
        for pid in reaped {
            let truth = self.process(pid);
            (truth.life, truth.kin.ignored_by) = (Life::Reaped, truth.parent);
        }
    }

    /// A process is sent the signal of a parent's end: once for each.
    pub(crate) fn mourns(&mut self, pid: Pid, parent: Pid) {
        let kin = &mut self.process(pid).kin;
        assert!(!kin.mourned.contains(&parent), "{pid} is told twice of the end of {parent}");
        kin.mourned.push(parent);
        kin.is_owed_death_signal = false;
    }

    /// When all is quiet: who has asked for that signal has had it.
    pub(crate) fn check_death_signals(&self) {
        if self.has_cuts {
            return; // A parent may be taken for lost before it ends.
        }
        let is_owed = |truth: &Truth| truth.life == Life::Alive && truth.kin.is_owed_death_signal;
        let owed = self.processes.iter().find(|(_, truth)| is_owed(truth));
        assert!(owed.is_none(), "the end of a parent was not signalled: {owed:?}");
    }
}
