//! The outside checker: what is true of every process, kept apart from the tables and compared
//! with what they say.
//!
//! While the network is cut, a node that is about to be fenced may take for lost what lives, and be taken for
//! lost itself. Such a report is noted with the nodes that must have been fenced, or have died, when all is
//! quiet again: then nobody is left who saw both.

use crate::{jobs::Jobs, kin::Kin};
use dunix_ids::{NodeId, Pid};
use dunix_proc_table::{Token, WaitFor, Waited, cld_of};
use dunix_wire::processes::{Answer, Errno, ExitStatus, MoveId, record::SERIALS_MAX};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Life {
    Alive,
    /// Its source has died and its image is still on the way.
    InTransit,
    Ended(ExitStatus),
    Reaped,
}

#[derive(Debug)]
pub(crate) struct Truth {
    pub(crate) node: NodeId,
    pub(crate) host: Option<u32>,
    /// `None`: a root or an orphan.
    pub(crate) parent: Option<Pid>,
    /// Who asks for the end of a root.
    pub(crate) launcher: Option<NodeId>,
    pub(crate) life: Life,
    pub(crate) pgid: Pid,
    pub(crate) sid: Pid,
    pub(crate) is_stopped: bool,
    pub(crate) stopped_since: Option<Duration>,
    /// It is stopped, and its host process runs for a move.
    pub(crate) is_roused: bool,
    /// Where it is going to.
    pub(crate) leaving: Option<NodeId>,
    /// Signals it had, by the value that names each, with how many it had before.
    pub(crate) received: BTreeMap<u64, usize>,
    /// Those that may have been discarded, having been held for its exec: SIGSTOP if it has had a SIGCONT since an exec elsewhere, and the reverse.
    /// `None` before such an exec.
    pub(crate) discarded: Option<BTreeSet<u8>>,
    pub(crate) in_group_since: Duration,
    /// It was lost before its parent had to have heard of that group.
    is_group_untold: bool,
    at_node_since: Duration,
    /// Besides the first.
    pub(crate) threads: BTreeSet<Pid>,
    /// It moves: frozen where it was.
    pub(crate) frozen: Option<MoveId>,
    /// Where that move goes.
    pub(crate) frozen_for: Option<NodeId>,
    /// It may run at its target.
    pub(crate) is_decided: bool,
    /// What the host did to the frozen process.
    pub(crate) stops_later: bool,
    pub(crate) host_end: Option<ExitStatus>,
    /// It is in wait(2) for these.
    pub(crate) waits: Option<WaitFor>,
    /// Its way to another node, from when it may run there.
    pub(crate) passage: Option<Passage>,
    pub(crate) kin: Kin,
    /// Its parent has been told that it was lost, and it was not.
    is_given_up: bool,
}

/// The way of a process to another node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Passage {
    from: NodeId,
    to: NodeId,
    /// The source does not expect it back.
    is_given_up: bool,
    /// Nothing will arrive at the target any more.
    is_closed: bool,
}

/// What an open operation does when it succeeds.
#[derive(Clone, Debug)]
pub(crate) enum Pending {
    /// `target`: a process, and which of its threads; none for a group.
    Kill {
        value: u64,
        target: Option<(Pid, Option<Pid>)>,
    },
    Group,
    Session,
    Watch {
        pid: Pid,
    },
    Locate {
        pid: Pid,
    },
}

/// A signal to a group: who had to get it.
#[derive(Debug)]
pub(crate) struct GroupSignal {
    pub(crate) value: u64,
    pub(crate) pgid: Pid,
    pub(crate) sent_at: Duration,
    pub(crate) members: BTreeSet<Pid>,
    pub(crate) is_answered: bool,
}

impl Truth {
    /// A process that begins, in a group and a session.
    pub(crate) fn new(
        node: NodeId,
        parent: Option<Pid>,
        (pgid, sid): (Pid, Pid),
        now: Duration,
    ) -> Truth {
        Truth {
            node,
            host: None,
            parent,
            launcher: parent.is_none().then_some(node),
            life: Life::Alive,
            pgid,
            sid,
            is_stopped: false,
            stopped_since: None,
            is_roused: false,
            leaving: None,
            received: BTreeMap::new(),
            discarded: None,
            in_group_since: now,
            is_group_untold: false,
            at_node_since: now,
            threads: BTreeSet::new(),
            frozen: None,
            frozen_for: None,
            is_decided: false,
            stops_later: false,
            host_end: None,
            waits: None,
            passage: None,
            kin: Kin::default(),
            is_given_up: false,
        }
    }

    /// Whether it runs code: bound, not stopped, not leaving or frozen.
    pub(crate) fn can_run(&self) -> bool {
        let is_on_its_way = self.leaving.is_some() || self.frozen.is_some();
        self.life == Life::Alive && self.host.is_some() && !self.is_stopped && !is_on_its_way
    }

    /// Where it is, or is on its way to.
    fn destination(&self) -> NodeId {
        self.passage.map_or(self.node, |passage| passage.to)
    }

    pub(crate) fn set_stopped(&mut self, is_stopped: bool, now: Duration) {
        self.stopped_since = self.stopped_since.or(Some(now)).filter(|_| is_stopped);
        match self.frozen {
            Some(_) => self.stops_later = is_stopped,
            None => self.is_stopped = is_stopped,
        }
    }
}

#[derive(Default)]
pub(crate) struct Truths {
    pub(crate) processes: BTreeMap<Pid, Truth>,
    pub(crate) pending: BTreeMap<u64, (NodeId, Pending)>,
    pub(crate) dead: BTreeSet<NodeId>,
    /// Nodes that have died or were fenced.
    pub(crate) cut_off: BTreeSet<NodeId>,
    /// What may have been said only if one of these nodes is cut off in the end.
    excuses: Vec<(String, [NodeId; 3])>,
    /// Whether connections between nodes that live have been cut.
    pub(crate) has_cuts: bool,
    pub(crate) group_signals: Vec<GroupSignal>,
    /// Signals to one process that were answered with success.
    pub(crate) delivered: Vec<(u64, (Pid, Option<Pid>))>,
    /// The signal of each value.
    pub(crate) sent: BTreeMap<u64, u8>,
    pub(crate) jobs: Jobs,
    pub(crate) roots_reported: u64,
    pub(crate) answers: u64,
    pub(crate) reused: u64,
    pub(crate) now: Duration,
    /// How long news may take to the home of a group and back: a signal that is sent at the same
    /// time as a member joins may miss it.
    pub(crate) news_delay_max: Duration,
}

impl Truths {
    pub(crate) fn alive(&self) -> Vec<Pid> {
        self.processes.iter().filter(|(_, t)| t.life == Life::Alive).map(|(pid, _)| *pid).collect()
    }

    /// Whether nothing has gone wrong so far.
    pub(crate) fn is_calm(&self) -> bool {
        self.cut_off.is_empty() && !self.has_cuts
    }

    /// Those that run code and do not wait.
    pub(crate) fn running(&self) -> Vec<Pid> {
        let running = self.processes.iter().filter(|(_, t)| t.can_run() && t.waits.is_none());
        running.map(|(pid, _)| *pid).collect()
    }

    /// Those that live at a node.
    pub(crate) fn at(&self, node: NodeId) -> Vec<Pid> {
        let there = self.processes.iter().filter(|(_, t)| t.life == Life::Alive && t.node == node);
        there.map(|(pid, _)| *pid).collect()
    }

    pub(crate) fn process(&mut self, pid: Pid) -> &mut Truth {
        self.processes.get_mut(&pid).expect("it was born")
    }

    pub(crate) fn is_in_wait(&self, pid: Pid) -> bool {
        self.processes.get(&pid).is_some_and(|truth| truth.waits.is_some())
    }

    /// Those that a process may wait for.
    pub(crate) fn children(&self, pid: Pid) -> Vec<Pid> {
        let is_child =
            |t: &Truth| t.parent == Some(pid) && t.life != Life::Reaped && !t.is_given_up;
        self.processes.iter().filter(|(_, t)| is_child(t)).map(|(child, _)| *child).collect()
    }

    /// No PID is given out while anything still has it.
    pub(crate) fn born(&mut self, pid: Pid, truth: Truth) {
        let held = self.processes.iter().find(|(other, t)| {
            let is_there = t.life != Life::Reaped;
            is_there && (**other == pid || t.pgid == pid || t.sid == pid) && truth.sid != pid
        });
        assert!(held.is_none(), "PID {pid} was given out while {held:?} has it");
        self.check_no_thread(pid);
        if self.processes.insert(pid, truth).is_some() {
            self.reused += 1;
            // What its last holder was sent is not owed to this one.
            self.delivered.retain(|(_, (target, _))| *target != pid);
            for signal in &mut self.group_signals {
                signal.members.remove(&pid);
            }
        }
    }

    /// Nobody has a thread of that number.
    pub(crate) fn check_no_thread(&self, number: Pid) {
        let holder = self.processes.iter().find(|(_, t)| t.threads.contains(&number));
        assert!(holder.is_none(), "{number} was given out while it is a thread's: {holder:?}");
    }

    pub(crate) fn end(&mut self, pid: Pid, status: ExitStatus) {
        let Some(truth) = self.processes.get_mut(&pid) else { return };
        let is_claimed = truth.parent.is_some() || truth.launcher.is_some();
        truth.life =
            if !is_claimed || truth.is_given_up { Life::Reaped } else { Life::Ended(status) };
        truth.host = None;
        truth.is_group_untold =
            status == ExitStatus::Lost && self.now < truth.in_group_since + self.news_delay_max;
        (truth.leaving, truth.is_roused) = (None, false);
        (truth.frozen, truth.is_decided, truth.host_end) = (None, false, None);
        (truth.waits, truth.passage, truth.stopped_since) = (None, None, None);
        truth.threads.clear();
        let heir = self.heir_of(pid);
        for child in self.processes.values_mut().filter(|t| t.parent == Some(pid)) {
            child.parent = heir;
            child.is_given_up &= heir.is_none();
            child.kin.bereave();
            if heir.is_none() && matches!(child.life, Life::Ended(_)) {
                child.life = Life::Reaped;
            }
        }
        self.reap_for_who_ignores();
        self.review_groups(true);
    }

    /// A process runs at the node that it went to.
    pub(crate) fn arrived(&mut self, pid: Pid, node: NodeId) {
        let now = self.now;
        let truth = self.process(pid);
        std::assert_matches!(truth.life, Life::Alive | Life::InTransit, "{pid} runs after its end");
        let is_expected = truth.passage.is_some_and(|passage| passage.to == node);
        assert!(is_expected, "{pid} runs twice: at {} and {node}", truth.node);
        truth.life = Life::Alive;
        (truth.node, truth.at_node_since) = (node, now);
        truth.host = None;
        (truth.leaving, truth.passage, truth.is_stopped) = (None, None, false);
        truth.stopped_since = None;
        truth.threads.clear();
    }

    /// A process may run at another node from now on; not if that has died, which nobody may know yet.
    pub(crate) fn sets_out(&mut self, pid: Pid, from: NodeId, to: NodeId) {
        let is_closed = self.dead.contains(&to);
        self.process(pid).passage = Some(Passage { from, to, is_given_up: false, is_closed });
    }

    /// It was refused where it went to: it is lost if nobody takes it back.
    pub(crate) fn never_arrives(&mut self, pid: Pid, node: NodeId) {
        let passage = self.process(pid).passage.as_mut().filter(|passage| passage.to == node);
        if let Some(passage) = passage {
            passage.is_closed = true;
        }
        self.settle_passage(pid);
    }

    /// A node has no link with a peer any more: what was on its way over it does not come.
    pub(crate) fn link_ended(&mut self, node: NodeId, peer: NodeId) {
        self.end_passages(|passage| {
            passage.is_given_up |= passage.from == node && passage.to == peer;
            passage.is_closed |= passage.to == node && passage.from == peer;
        });
    }

    pub(crate) fn node_died(&mut self, dead: NodeId) {
        for pid in self.at(dead) {
            let truth = self.process(pid);
            // An exec has been sent; a move that is decided will be, or has been.
            match truth.passage.filter(|_| truth.frozen.is_none() || truth.is_decided) {
                Some(_) => (truth.life, truth.host) = (Life::InTransit, None),
                None => self.end(pid, ExitStatus::Lost),
            }
        }
        self.end_passages(|passage| {
            passage.is_given_up |= passage.from == dead;
            passage.is_closed |= passage.to == dead;
        });
        self.lose_launcher(dead);
    }

    fn end_passages(&mut self, change: impl Fn(&mut Passage)) {
        let mut under_way = Vec::new();
        for (pid, truth) in &mut self.processes {
            if let Some(passage) = &mut truth.passage {
                change(passage);
                under_way.push(*pid);
            }
        }
        under_way.into_iter().for_each(|pid| self.settle_passage(pid));
    }

    fn settle_passage(&mut self, pid: Pid) {
        let truth = self.process(pid);
        let Some(passage) = truth.passage else { return };
        match (passage.is_given_up, passage.is_closed) {
            (true, true) => self.end(pid, ExitStatus::Lost),
            (true, false) => (truth.life, truth.host) = (Life::InTransit, None),
            (false, _) => {}
        }
    }

    /// When all is quiet: everyone has heard who is cut off.
    pub(crate) fn lose_launchers(&mut self) {
        for node in self.cut_off.clone() {
            self.lose_launcher(node);
        }
    }

    /// Nobody asks for the ends of the roots that a dead node launched.
    fn lose_launcher(&mut self, dead: NodeId) {
        for truth in self.processes.values_mut().filter(|t| t.launcher == Some(dead)) {
            truth.launcher = None;
            if matches!(truth.life, Life::Ended(_)) {
                truth.life = Life::Reaped;
            }
        }
    }

    /// An end is reported once, to the parent, as it was; or as lost if the node died later.
    pub(crate) fn reported(&mut self, parent: Pid, found: &Waited) {
        let here = self.processes[&parent].node;
        let told = (found.code, found.status);
        let truth = self.processes.get_mut(&found.pid).expect("it was born");
        if truth.kin.ignored_by.take_if(|former| *former != parent).is_some() {
            return; // That parent ended before it heard of it: as if the child had ended later.
        }
        if let Some(there) =
            truth.kin.waited_at.replace(here).filter(|_| truth.life == Life::Reaped)
        {
            // Its node had not heard of that when it lost the parent's, and gave it to a subreaper.
            let what = format!("{} is waited for twice", found.pid);
            return self.excuses.push((what, [there, here, here]));
        }
        let former = truth.parent.filter(|former| *former != parent && self.has_cuts);
        if let Some(former) = former {
            // Only if that is about to be lost.
            let what = format!("{parent} reaps {}, a child of {former}", found.pid);
            let former = &self.processes[&former];
            self.excuses.push((what, [here, former.node, former.destination()]));
        }
        let is_its = former.is_some() || self.processes[&found.pid].parent == Some(parent);
        if !is_its || !self.is_end(found.pid, |status| told == cld_of(status)) {
            let is_lost = told == cld_of(ExitStatus::Lost);
            let what = format!("{} reaps {}, {told:?}", parent, found.pid);
            return self.give_up(found.pid, here, is_lost, what);
        }
        self.process(found.pid).life = Life::Reaped;
    }

    pub(crate) fn root_reported(&mut self, here: NodeId, pid: Pid, status: ExitStatus) {
        if !self.is_end(pid, |ended| status == ended) {
            let is_lost = status == ExitStatus::Lost;
            return self.give_up(pid, here, is_lost, format!("root {pid}: {status:?}"));
        }
        self.process(pid).life = Life::Reaped;
        self.roots_reported += 1;
    }

    /// Whether a process has ended like this; those of dead and of fenced nodes may also count as lost.
    fn is_end(&self, pid: Pid, is_told: impl Fn(ExitStatus) -> bool) -> bool {
        let truth = &self.processes[&pid];
        let Life::Ended(status) = truth.life else { return false };
        is_told(status) || (self.cut_off.contains(&truth.node) && is_told(ExitStatus::Lost))
    }

    /// A report that is not true: `here` it is believed to be lost with a node.
    fn give_up(&mut self, pid: Pid, here: NodeId, is_lost: bool, what: String) {
        let truth = &self.processes[&pid];
        if truth.life == Life::Reaped && self.cut_off.contains(&here) {
            return;
        }
        let what = format!("{what}, but it is {:?} at {}", truth.life, truth.node);
        assert!(is_lost && self.has_cuts && truth.life != Life::Reaped, "{what}");
        self.excuses.push((what, [here, truth.node, truth.destination()]));
        let truth = self.process(pid);
        truth.is_given_up = true;
        if matches!(truth.life, Life::Ended(_)) {
            truth.life = Life::Reaped;
        }
    }

    /// When all is quiet: whoever was taken for lost is cut off, or who took them for it.
    pub(crate) fn check_excuses(&mut self) {
        for (what, nodes) in std::mem::take(&mut self.excuses) {
            let is_excused = nodes.iter().any(|node| self.cut_off.contains(node));
            assert!(is_excused, "{what}, and none of {nodes:?} was cut off");
        }
    }

    /// When all is quiet: nobody waits for what has happened.
    pub(crate) fn check_waits(&self) {
        let waiting = self.processes.iter().filter_map(|(pid, truth)| Some((pid, truth.waits?)));
        for (pid, which) in waiting.filter(|(pid, _)| self.processes[pid].can_run()) {
            let children = self.processes.iter().filter(|(_, t)| t.parent == Some(*pid));
            let answer = children.clone().find(|(_, t)| {
                let is_member = which == WaitFor::Group(t.pgid) && !t.is_group_untold;
                (which == WaitFor::Any || is_member) && matches!(t.life, Life::Ended(_))
            });
            assert!(answer.is_none(), "{pid} waits for ever for {answer:?}");
            let has_any = children.into_iter().any(|(_, t)| t.life != Life::Reaped);
            assert!(has_any || which != WaitFor::Any, "{pid} waits for ever for nobody");
        }
    }

    pub(crate) fn received(&mut self, pid: Pid, value: u64) {
        let is_calm = self.is_calm();
        let received = &mut self.process(pid).received;
        let count = received.len();
        if let Some(before) = received.insert(value, count) {
            // One is repeated if a node has died, and a process remembers only so many.
            assert!(!is_calm && count - before > SERIALS_MAX, "{pid} had signal {value} twice");
        }
    }

    pub(crate) fn answered(&mut self, token: Token, result: Result<Answer, Errno>) {
        let (_, pending) = self.pending.remove(&token.0).expect("one answer per operation");
        self.answers += 1;
        match pending {
            Pending::Kill { value, target: Some(target) } if result.is_ok() => {
                self.delivered.push((value, target));
            }
            Pending::Kill { target: Some(target), .. } if !self.has_cuts => {
                assert!(self.has_ended(target), "a signal for {target:?} is answered {result:?}");
            }
            Pending::Kill { value, .. } => {
                let signal = self.group_signals.iter_mut().rfind(|signal| signal.value == value);
                signal.into_iter().for_each(|signal| signal.is_answered = true);
            }
            Pending::Watch { pid } => {
                let lives = matches!(result, Ok(Answer::Node(_)));
                assert!(
                    lives || self.has_cuts || self.has_ended((pid, None)),
                    "{pid} is told to have ended"
                );
            }
            // What came of it is told where the process is.
            Pending::Group | Pending::Session => {}
            Pending::Locate { pid } => {
                let truth = &self.processes[&pid];
                assert_eq!(result, Ok(Answer::Node(truth.node)), "where {pid} is");
            }
        }
    }

    /// Of a process, or of one of its threads.
    fn has_ended(&self, (pid, thread): (Pid, Option<Pid>)) -> bool {
        let truth = &self.processes[&pid];
        let is_gone = |thread| !truth.threads.contains(&thread) || truth.leaving.is_some();
        truth.life != Life::Alive || thread.is_some_and(is_gone)
    }

    pub(crate) fn regrouped(&mut self, pid: Pid, pgid: Pid, sid: Pid) {
        let now = self.now;
        let truth = self.processes.get_mut(&pid).expect("a group has processes");
        // Also if it is back where it was: of two changes at once only the last is seen.
        truth.in_group_since = now;
        let left = std::mem::replace(&mut truth.pgid, pgid);
        truth.sid = sid;
        // To its home this may be what has orphaned that group.
        self.jobs.owed.remove(&left);
        self.review_groups(false);
    }

    /// Who is in a group while nothing happens: the living, and zombies that a parent may wait for,
    /// but for those that were lost with a node.
    pub(crate) fn members(&self, pgid: Pid) -> BTreeSet<Pid> {
        self.processes
            .iter()
            .filter(|(_, t)| t.pgid == pgid && !self.cut_off.contains(&t.node))
            .filter(|(_, t)| matches!(t.life, Life::Alive | Life::Ended(_)))
            .filter(|(_, t)| t.life != Life::Ended(ExitStatus::Lost))
            .map(|(pid, _)| *pid)
            .collect()
    }

    /// Whether a process has had a signal, or one that discards it (POSIX XSH 2.4.1).
    fn has_had(&self, pid: Pid, value: u64) -> bool {
        let Truth { received, discarded, .. } = &self.processes[&pid];
        let both = discarded.as_ref().zip(self.sent.get(&value));
        received.contains_key(&value) || both.is_some_and(|(all, signal)| all.contains(signal))
    }

    /// Every signal that was answered with success has arrived, unless its target has ended.
    pub(crate) fn check_signals(&self) {
        // One on its way through a dead node, or held there for a process that left, is lost with it.
        let has_deaths = !self.cut_off.is_empty();
        for &(value, target @ (pid, _)) in self.delivered.iter().filter(|_| !has_deaths) {
            let has = self.has_had(pid, value) || self.has_ended(target);
            assert!(has, "{pid} never had signal {value}, which was answered with success");
        }
        for signal in &self.group_signals {
            let was_known = |since| since + self.news_delay_max <= signal.sent_at;
            let counts = |truth: &Truth| {
                !has_deaths
                    || signal.is_answered && !self.has_cuts && was_known(truth.at_node_since)
            };
            for pid in &signal.members {
                let truth = &self.processes[pid];
                let stayed = truth.life == Life::Alive
                    && truth.pgid == signal.pgid
                    && was_known(truth.in_group_since);
                let has = self.has_had(*pid, signal.value);
                let is_missed = !has && stayed && counts(truth);
                assert!(!is_missed, "{pid} never had its group's signal {}", signal.value);
            }
        }
    }
}
