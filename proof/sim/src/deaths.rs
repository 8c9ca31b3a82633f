//! The outside checker of deaths: how long it takes until no survivor has anything left of a dead node.
//!
//! A death is settled by the word of every survivor, so a further death, or a network that is apart, holds it up: the
//! time counts from the last thing that went wrong.

use crate::{
    Plan,
    actions::WAIT,
    truth::{Life, Truth},
    world::{Event, Node, World},
};
use dunix_ids::{NodeId, Pid};
use dunix_proc_table::{WaitFor, WaitOptions, WaitOutcome};
use dunix_wire::processes::ExitStatus;
use std::time::Duration;

/// The longest that a death may take to be cleaned up, on links that are no slower than those of [`Plan::calm`].
pub const CLEAN_UP_MAX: Duration = Duration::from_secs(10);
/// Slower links count so many times: the messages that follow one another from a death to the word to a parent.
const WAYS_MAX: u64 = 10;
/// Between two looks: what is measured is too long by this at most.
const LOOK_EVERY: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(crate) struct Deaths {
    /// When the last thing went wrong, while a death is not cleaned up.
    since: Option<Duration>,
    pub(crate) took_max: Duration,
}

impl World {
    /// A node has died.
    pub(crate) fn begin_inquest(&mut self) {
        if self.deaths.since.replace(self.now).is_none() {
            self.after(LOOK_EVERY, NodeId(0), Event::Inquest);
        }
    }

    /// A connection was lost, or the network is apart.
    pub(crate) fn prolong_inquest(&mut self) {
        self.deaths.since = self.deaths.since.and(Some(self.now));
    }

    /// Looks whether anything is left.
    pub(crate) fn inquest(&mut self) {
        if !self.network.is_whole() {
            self.prolong_inquest();
        }
        let took = self.now - self.deaths.since.expect("a node has died");
        self.deaths.took_max = self.deaths.took_max.max(took);
        let Some(left) = self.left_at_nodes().or_else(|| self.left_of_processes()) else {
            self.deaths.since = None;
            return;
        };
        let slower_us = self.plan.latency_us_max.saturating_sub(Plan::calm(1).latency_us_max);
        let limit = CLEAN_UP_MAX + Duration::from_micros(slower_us * WAYS_MAX);
        assert!(took < limit, "a death is not cleaned up after {took:?}: {left}");
        self.after(LOOK_EVERY, NodeId(0), Event::Inquest);
    }

    fn survivor(&self, node: NodeId) -> Option<&Node> {
        self.nodes.get(&node).filter(|here| !here.table.is_fenced())
    }

    fn left_at_nodes(&self) -> Option<String> {
        let is_dead = |peer: &NodeId| self.truths.dead.contains(peer);
        self.nodes.keys().find_map(|node| {
            let here = self.survivor(*node)?;
            let linked = here.ends.keys().copied().find(is_dead);
            let linked = linked.map(|peer| format!("{node} has a link with {peer}"));
            let heirs = here.homes.values().flat_map(|home| &home.promised).map(|(heir, _)| *heir);
            let piped = here.pipes.peers().chain(heirs).find(is_dead);
            let piped = piped.map(|peer| format!("{node} has a pipe with {peer}"));
            let settles = here.table.is_settling().then(|| format!("{node} settles"));
            linked.or(piped).or(settles)
        })
    }

    fn left_of_processes(&mut self) -> Option<String> {
        let processes = &self.truths.processes;
        let is_lost = |truth: &Truth| match truth.life {
            Life::Ended(status) => status == ExitStatus::Lost || self.is_at_dead(truth),
            _ => false,
        };
        if let Some(orphan) = processes.keys().find(|pid| self.has_dead_parent(**pid)) {
            return Some(format!("{orphan} has a parent that is dead"));
        }
        let lost = processes.iter().filter(|(_, truth)| is_lost(truth) && !truth.kin.is_adopted);
        let lost: Vec<Pid> = lost.map(|(pid, _)| *pid).collect();
        let untold = lost.into_iter().find(|pid| !self.is_end_known(*pid))?;
        Some(format!("the end of {untold} is not told"))
    }

    fn is_at_dead(&self, truth: &Truth) -> bool {
        self.truths.dead.contains(&truth.node)
    }

    fn has_dead_parent(&self, pid: Pid) -> bool {
        let truth = &self.truths.processes[&pid];
        let is_orphan = truth.life == Life::Alive && truth.parent.is_none();
        let here = self.survivor(truth.node).filter(|_| is_orphan);
        let parent = here.and_then(|here| self.truths.processes.get(&here.table.parent(pid)?));
        parent.is_some_and(|parent| self.is_at_dead(parent))
    }

    /// Whether a wait of its parent would find a process that has ended. A root counts as reaped once its launcher is told.
    fn is_end_known(&mut self, pid: Pid) -> bool {
        let truth = &self.truths.processes[&pid];
        let Some(parent) = truth.parent else {
            return truth.launcher.is_none_or(|node| self.survivor(node).is_none());
        };
        let (node, now) = (self.truths.processes[&parent].node, self.now);
        let here = self.nodes.get_mut(&node).filter(|here| !here.table.is_fenced());
        let options = WaitOptions { keep: true, ..WAIT };
        here.is_none_or(|here| {
            let found = here.table.wait(now, parent, WaitFor::Child(pid), options);
            matches!(found, Ok(WaitOutcome::Found(_)))
        })
    }
}
