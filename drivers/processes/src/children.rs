//! Where a child goes that fork(2) made.
//!
//! ```text
//! made -- the policy sends it away at once --> moves before its first instruction
//!   |---- executes, ends ------------------> the policy hears of it
//!   |---- computes for WORKING_TIME -------> the policy is asked again, it moves as it runs
//!   `---- none of these until LAST_LOOK ---> it is left to balancing
//! ```
//! It is made here, by the host's copy on write, and moved: the parent never waits for it. Most
//! children execute at once, and are placed then.

use crate::config::{ChildQuestion, Decision, Departure, EndedRun, Placement, Priority};
use crate::moving::ChildMove;
use crate::node::{Local, Node, lock};
use dunix_ids::{NodeId, Pid};
use dunix_placement::ChildDid;
use dunix_wire::processes::{Refusal, Rusage};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// A child that has used the processor for so long works by itself: several times what a move costs.
const WORKING_TIME: Duration = Duration::from_millis(20);
/// So does one that has had the first of these and wanted the second: among many siblings it would take seconds to get more.
const CROWDED_TIMES: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(100));
/// When it is first looked at; then whenever it is twice as old.
const FIRST_LOOK: Duration = Duration::from_millis(25);
/// How often children are looked at, at most.
const ROUND: Duration = Duration::from_millis(10);
/// A child that has slept, or waited for a processor, until this age is young no more: it is balanced as any process is.
const LAST_LOOK: Duration = Duration::from_secs(2);
/// How often one that works tries to leave, and the pause before the second try; each further one is longer by as much.
const TRIES_MAX: u32 = 8;
const PAUSE: Duration = Duration::from_millis(5);
/// How long a new worker that stays lets those go first that leave; then it begins all the same.
const GIVES_WAY_MAX: Duration = Duration::from_millis(500);
/// If children have been leaving for longer without a break, nobody waits for the last: a server forks for ever, and a move may hang.
const FAN_OUT_MAX: Duration = Duration::from_secs(3);

impl Node {
    /// Places a child that is bound and has not run, and then lets it: if it goes away, its threads have been asked to
    /// park by then.
    pub(crate) fn place_new_child(
        self: &Arc<Node>,
        pid: Pid,
        let_run: impl FnOnce() + Send + 'static,
    ) {
        let (host, parent) = self.look(|state| (state.host_pid(pid), state.table.parent(pid)));
        let is_traced = host.is_some_and(|host| self.tracing.is_traced(host));
        let is_tracers = parent.is_some_and(|parent| self.tracing.is_tracer(parent));
        if self.mesh.is_none() || is_traced || is_tracers {
            return let_run();
        }
        let Some((question, decision)) = self.decide_for_child(pid, false) else {
            self.nursery.add(self, pid);
            return self.give_way(pid, let_run);
        };
        self.confirm_child(question, decision, Some(Box::new(let_run)));
    }

    /// Lets a new child run that stays. On a crowded node it waits for siblings that are leaving: each step of their moves
    /// would queue behind it, while their next nodes are idle.
    fn give_way(self: &Arc<Node>, pid: Pid, let_run: impl FnOnce() + Send + 'static) {
        let parent = self.look(|state| state.table.parent(pid));
        let waits = self.fan_out.is_of(parent, Instant::now())
            && self.is_crowded()
            // They would wait for it to park.
            && !self.has_shared_memory(pid);
        if !waits {
            return let_run();
        }
        // Asleep it would not count, and the node would keep others in its place.
        let (node, place) = (self.clone(), self.departs(pid, self.id));
        self.runtime.spawn(async move {
            let _ = tokio::time::timeout(GIVES_WAY_MAX, node.fan_out.0.closed()).await;
            let_run();
            drop(place);
        });
    }

    /// A young child that works is placed anew; one that has executed or ended is none any more.
    fn look_at_child(self: &Arc<Node>, pid: Pid, age: Duration) {
        let young = |local: &&Local| local.is_young;
        let host = self
            .look(|state| state.locals.get(&pid).filter(young).and_then(|_| state.host_pid(pid)));
        let Some(host_pid) = host else { return };
        if works(crate::host::processor_time_of(host_pid), || crate::host::wanted_time_of(host_pid))
        {
            self.child_works(pid);
        } else if age < LAST_LOOK {
            self.nursery.look_again(pid, age);
        } else {
            self.take_young(pid);
        }
    }

    fn child_works(self: &Arc<Node>, pid: Pid) {
        let program = self.look(|state| state.locals.get(&pid).map(|l| l.exe_path.clone()));
        if let Some(program) = program {
            self.policy.child_did(&program, ChildDid::Worked);
        }
        match self.decide_for_child(pid, true) {
            Some((question, decision)) => self.confirm_child(question, decision, None),
            None => drop(self.take_young(pid)),
        }
    }

    /// A process is about to execute: what forked it learns that, if it was young.
    pub(crate) fn child_executes(&self, pid: Pid) {
        if let Some(program) = self.take_young(pid) {
            self.policy.child_did(&program, ChildDid::Executed);
        }
    }

    /// The same of one that has ended.
    pub(crate) fn child_ended(&self, local: &Local) {
        if local.is_young {
            self.policy.child_did(&local.exe_path, ChildDid::Ended);
        }
    }

    /// The policy hears how long any other process has run, before its parent can start the next.
    pub(crate) fn program_ended(&self, host_pid: u32, used: &Rusage) {
        let run = self.look(|state| {
            let pid = state.table.from_host(host_pid)?;
            let program = state.locals.get(&pid).filter(|local| !local.is_young)?.exe_path.clone();
            let (mut all, of_children) = state.table.used_beside(pid)?;
            all.add(&of_children);
            all.add(used);
            let ([user, system], parent) = (all.times(), state.table.parent_node(pid));
            Some(EndedRun { host_pid, program, used: user.saturating_add(system), parent })
        });
        if let Some(run) = run {
            self.policy.program_ran(&run);
        }
    }

    fn take_young(&self, pid: Pid) -> Option<Arc<[u8]>> {
        self.with(|state, _| {
            let local = state.locals.get_mut(&pid).filter(|local| local.is_young)?;
            local.is_young = false;
            Some(local.exe_path.clone())
        })
    }

    fn decide_for_child(&self, pid: Pid, is_working: bool) -> Option<(ChildQuestion, Decision)> {
        let host_pid = self.look(|state| state.host_pid(pid))?;
        let priority = Priority::of(host_pid);
        let question = self.look(|state| {
            let local = state.locals.get(&pid).filter(|_| !state.is_gathered(pid))?;
            let (program, wish) = (local.exe_path.clone(), local.wish);
            let is_within_baseline = local.is_within_baseline;
            let question = ChildQuestion {
                pid,
                host_pid,
                program,
                wish,
                priority,
                is_working,
                is_within_baseline,
            };
            // Nothing is copied from a process that lacks pages itself.
            (!local.lacks_pages()).then_some(question)
        })?;
        let decision = self.policy.place_child(&question)?;
        Some((question, decision))
    }

    /// The other node that a decision names.
    fn peer_of(&self, decision: &Decision) -> Option<NodeId> {
        match decision.placement {
            Placement::At(node) | Placement::OnlyAt(node) if node != self.id => Some(node),
            _ => None,
        }
    }

    /// Gives the policy its last word on a child that is to leave, and follows it before a new one is let run.
    fn confirm_child(
        self: &Arc<Node>,
        question: ChildQuestion,
        meant: Decision,
        let_run: Option<Box<dyn FnOnce() + Send>>,
    ) {
        let program = self.take_young(question.pid);
        let (own, pid) = (self.clone(), question.pid);
        let then = move |stays: bool| match let_run {
            Some(let_run) if stays => own.give_way(pid, let_run),
            Some(let_run) => let_run(),
            None => {}
        };
        let Some(to) = self.peer_of(&meant) else { return then(true) };
        let parent = self.look(|state| state.table.parent(pid));
        let (node, leaver) = (self.clone(), self.fan_out.join(parent, Instant::now()));
        self.runtime.spawn(async move {
            let ties = node.ties_of(question.pid, question.host_pid, None);
            let confirmed = node.policy.confirm_child(&question, ties).await;
            let as_meant = || (meant, node.policy.departs(question.host_pid, to));
            let (decision, departure) = confirmed.unwrap_or_else(as_meant);
            let stays = node.peer_of(&decision).is_none();
            let departure: Departure = Box::new((departure, leaver));
            node.follow(&question, (decision, departure), program);
            then(stays);
        });
    }

    /// Sends a child where it is to run, if that is elsewhere. `program`: what it was a young child of.
    fn follow(
        self: &Arc<Node>,
        &ChildQuestion { pid, is_working, .. }: &ChildQuestion,
        (decision, departure): (Decision, Departure),
        program: Option<Arc<[u8]>>,
    ) {
        let Some(to) = self.peer_of(&decision) else { return };
        // What it counts as if it cannot go.
        let (refused, story) = match is_working {
            false => (ChildDid::StaysAtFirst, "was made by fork for"),
            true => (ChildDid::Stays, "works, and goes to"),
        };
        self.explain_move(pid, to, story, &decision.why);
        let begun = (!self.has_shared_memory(pid)).then(|| self.move_child(pid, to));
        let node = self.clone();
        self.runtime.spawn(async move {
            let sent =
                node.send_child((pid, to), begun, if is_working { TRIES_MAX } else { 1 }).await;
            drop(departure);
            if let (Err(refusal), Some(program)) = (sent, program) {
                node.child_stays(pid, &program, &refusal, refused);
            }
        });
    }

    /// Moves a child without those who share its memory. It runs between the look at that memory and its freeze, and may map more; and a sibling
    /// that is leaving has it stand still for a moment. So it has several `tries`.
    async fn send_child(
        self: &Arc<Node>,
        (pid, to): (Pid, NodeId),
        mut begun: Option<ChildMove>,
        tries: u32,
    ) -> Result<(), Refusal> {
        let mut tried = 0;
        loop {
            // What cannot be spread is found to be shared when the child is to go, or is its own.
            let spread = if begun.is_some() { Ok(()) } else { self.spread_memory(pid).await };
            let moving = begun.take().unwrap_or_else(|| self.move_child(pid, to));
            let Err(refusal) = moving.ended().await else { return Ok(()) };
            let may_pass = match (&refusal, &spread) {
                (Refusal::SharedMemory { .. }, Ok(())) => true,
                // Its pattern may have been the cause, which is given up then.
                (Refusal::Host { .. }, _) => tried == 0,
                (Refusal::SharedMemory { .. }, Err(cause)) | (cause, _) => cause.is_passing(),
            };
            tracing::debug!(%pid, %refusal, ?spread, "a child has not left");
            tried += 1;
            if !may_pass || tried >= tries {
                return Err(refusal);
            }
            tokio::time::sleep(PAUSE * tried).await;
        }
    }

    /// Has a child's siblings stay if they would meet its refusal, too. One that had run nothing is looked at again when it works.
    fn child_stays(
        self: &Arc<Node>,
        pid: Pid,
        program: &[u8],
        refusal: &Refusal,
        refused: ChildDid,
    ) {
        if is_lasting(refusal) {
            self.policy.child_did(program, refused);
        }
        if refused == ChildDid::StaysAtFirst {
            self.with(|state, _| {
                if let Some(local) = state.locals.get_mut(&pid) {
                    local.is_young = true;
                }
            });
            self.nursery.add(self, pid);
        }
    }
}

/// Children that placement sends away: the parent of the latest, and since when there have been any.
#[derive(Debug)]
pub(crate) struct FanOut(watch::Sender<(Option<Pid>, Instant)>);

impl FanOut {
    pub(crate) fn new() -> FanOut {
        FanOut(watch::Sender::new((None, Instant::now())))
    }

    /// A child is among them until the result is dropped.
    fn join(&self, parent: Option<Pid>, now: Instant) -> Departure {
        let since = if self.0.is_closed() { now } else { self.0.borrow().1 };
        self.0.send_replace((parent, since));
        Box::new(self.0.subscribe())
    }

    /// Whether children of this parent are leaving, and an end of that is to be expected.
    fn is_of(&self, parent: Option<Pid>, now: Instant) -> bool {
        let (latest, since) = *self.0.borrow();
        !self.0.is_closed() && latest == parent && now < since + FAN_OUT_MAX
    }
}

/// Young children that are to be looked at: the kernel tells nobody what a process has computed. Most execute or end before their
/// first look, and are to wake nobody: so their time is kept by the doorbell's thread, which hears of both.
#[derive(Debug, Default)]
pub(crate) struct Nursery(Mutex<Watched>);

#[derive(Debug, Default)]
struct Watched {
    /// When each is looked at next, and how old it is then.
    due: BTreeSet<(Instant, Pid, Duration)>,
    /// A task looks, and will ring the bell.
    is_looking: bool,
    /// When the last one has ended.
    looked: Option<Instant>,
}

impl Nursery {
    pub(crate) fn add(&self, node: &Arc<Node>, pid: Pid) {
        self.add_at_doorbell(pid);
        node.ring_bell();
    }

    /// The same on the doorbell's thread.
    pub(crate) fn add_at_doorbell(&self, pid: Pid) {
        lock(&self.0).due.insert((Instant::now() + FIRST_LOOK, pid, FIRST_LOOK));
    }

    /// Has those looked at who are due, or returns when the doorbell's thread is to call again.
    pub(crate) fn tend(&self, node: &Arc<Node>) -> Option<Instant> {
        let is_young =
            |pid: Pid| node.look(|state| state.locals.get(&pid).is_some_and(|it| it.is_young));
        let next = self.next(is_young)?;
        if next > Instant::now() {
            return Some(next);
        }
        lock(&self.0).is_looking = true;
        node.runtime.spawn(look(Arc::downgrade(node)));
        None
    }

    /// When the next round is due, if there is to be one and none is under way.
    fn next(&self, is_young: impl Fn(Pid) -> bool) -> Option<Instant> {
        let mut watched = lock(&self.0);
        while !watched.is_looking {
            let (at, pid, _) = *watched.due.first()?;
            if is_young(pid) {
                return Some(watched.looked.map_or(at, |looked| at.max(looked + ROUND)));
            }
            watched.due.pop_first();
        }
        None
    }

    fn end_round(&self) {
        let mut watched = lock(&self.0);
        watched.is_looking = false;
        watched.looked = Some(Instant::now());
    }

    fn take_due(&self, now: Instant) -> Vec<(Pid, Duration)> {
        let mut watched = lock(&self.0);
        let due = || {
            let is_due = watched.due.first().is_some_and(|(at, ..)| *at <= now);
            is_due.then(|| watched.due.pop_first()).flatten()
        };
        std::iter::from_fn(due).map(|(_, pid, age)| (pid, age)).collect()
    }

    fn look_again(&self, pid: Pid, age: Duration) {
        lock(&self.0).due.insert((Instant::now() + age, pid, age * 2));
    }
}

/// One round of looks at young children.
async fn look(node: Weak<Node>) {
    let Some(node) = node.upgrade() else { return };
    for (pid, age) in node.nursery.take_due(Instant::now()) {
        node.look_at_child(pid, age);
    }
    node.nursery.end_round();
    node.ring_bell();
}

/// Whether a child works by itself that has used a processor, and wanted one, for so long.
fn works(used: Duration, wanted: impl FnOnce() -> Duration) -> bool {
    used >= WORKING_TIME || used >= CROWDED_TIMES.0 && wanted() >= CROWDED_TIMES.1
}

/// Whether another child of the same program would be refused too.
fn is_lasting(refusal: &Refusal) -> bool {
    matches!(
        refusal,
        Refusal::SharedMemory { .. }
            | Refusal::Mapping { .. }
            | Refusal::Descriptor { .. }
            | Refusal::KernelState { .. }
            | Refusal::TooLarge { .. }
            | Refusal::KernelDiffers { .. }
            | Refusal::BuildDiffers
            | Refusal::ProcessorDiffers { .. }
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_round_is_for_the_first_child_that_is_still_young() {
        let (nursery, began) = (Nursery::default(), Instant::now());
        let [old, new] = [2, 3].map(|raw| Pid::new(raw).unwrap());
        let long = Duration::from_hours(1);
        nursery.look_again(old, long);
        nursery.add_at_doorbell(new);
        assert!(nursery.next(|_| true).is_some_and(|at| at < began + long));
        assert!(nursery.next(|pid| pid == old).is_some_and(|at| at >= began + long));
        assert_eq!(nursery.next(|_| false), None);
    }

    #[test]
    fn only_siblings_give_way_and_not_for_ever() {
        let (fan_out, now) = (FanOut::new(), Instant::now());
        let [parent, stranger] = [2, 3].map(|raw| Some(Pid::new(raw).unwrap()));
        let (first, later) = (fan_out.join(parent, now), now + FAN_OUT_MAX);
        assert!(fan_out.is_of(parent, now) && !fan_out.is_of(stranger, now));
        let second = fan_out.join(parent, later);
        assert!(!fan_out.is_of(parent, later));
        drop((first, second));
        assert!(!fan_out.is_of(parent, now));
        let _after_a_break = fan_out.join(parent, later);
        assert!(fan_out.is_of(parent, later));
    }

    #[test]
    fn a_child_in_a_crowd_works_sooner() {
        let ms = Duration::from_millis;
        let children = [(20, 20), (6, 200), (6, 6), (1, 200)];
        let found = children.map(|(used, wanted)| works(ms(used), || ms(wanted)));
        assert_eq!(found, [true, true, false, false]);
    }
}
