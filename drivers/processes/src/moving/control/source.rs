//! The source's task of one move: freezes and packs the process with its companions, then does what it is
//! ordered.

use super::handover::Order;
use crate::apart::SideBySide;
use crate::host::{self, Status};
use crate::inspect::ProcessEvent;
use crate::moving::descriptors::connections::Departing;
use crate::moving::memory::dirty_tracking::Tracked;
use crate::moving::memory::patterns::Pattern;
use crate::moving::process::freeze::{Freezing, Frozen, TURN_WAIT, give_all_back, thaw_all};
use crate::moving::process::image::goes_on;
use crate::moving::sharing::objects::Journey;
use crate::moving::sharing::precopy::Precopy;
use crate::moving::{Donor, Draft, Hidden, Objects};
use crate::node::Node;
use crate::remote::Fixed;
use crate::remote::Remainder;
use dunix_ids::{NodeId, Pid};
use dunix_migration::Input;
use dunix_wire::processes::moving::IMAGE_BYTES_MAX;
use dunix_wire::processes::relay::Turn;
use dunix_wire::processes::{
    Departure, Errno, Member, MoveId, MoveMessage, MoveReport, MoveWish, Package, PagesHeader,
    ProcessesMessage, Refusal,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

/// How often it is looked for further companions: each look finds what was forked since the last.
const LOOKS_MAX: usize = 16;
/// Who has more stands still for too long, and leaves too much behind, to be moved for a node's load.
const UNASKED_DESCRIPTORS_MAX: usize = 1024;

/// A move that leaves this node.
pub(super) struct Leaving {
    pub(super) node: Arc<Node>,
    pub(super) id: MoveId,
    /// Whom it was asked for.
    pub(super) pid: Pid,
    /// Who moves with it, as far as that is known before they are frozen.
    pub(super) companions: Vec<Pid>,
    /// Names of what they share.
    pub(super) hidden: Hidden,
    pub(super) to: NodeId,
    pub(super) wish: MoveWish,
    /// What the target has made ready for the processes.
    pub(super) drafts: BTreeMap<Pid, Arc<Draft>>,
    /// The same of memory that they share.
    pub(super) precopy: Option<Precopy>,
    /// Where a child has its draft from.
    pub(super) pattern: Option<Arc<Pattern>>,
    /// Relays that go along.
    pub(super) relays: Vec<(Fixed, Turn)>,
    /// What their connections need until it is known where they live.
    pub(super) departing: Arc<Departing>,
    /// It goes without others, or not at all.
    pub(super) is_alone: bool,
    pub(super) orders: mpsc::Receiver<Order>,
    /// Who asked; he may have lost interest.
    pub(super) asker: Option<oneshot::Sender<Result<MoveReport, Refusal>>>,
}

impl Leaving {
    /// Runs the move to its end. `begun`: its threads have been asked to park already.
    pub(super) async fn run(mut self, begun: Option<Result<Freezing, Refusal>>) {
        let mut frozen = Vec::new();
        if let Err(refusal) = self.freeze_all(begun, &mut frozen).await.map_err(gone_is_ended) {
            self.stay(frozen).await;
            self.node.advance_move(Input::NotPacked { id: self.id, refusal: refusal.clone() });
            return self.refuse(refusal);
        }
        let remainder = self.node.remains.begin(Departure::Move(self.id));
        let input = match self.pack(&mut frozen).await.map_err(gone_is_ended) {
            Ok(()) => Input::Packed { id: self.id },
            Err(refusal) => {
                // What was seen of who is being killed is no reason.
                let killed = frozen.iter().find(|one| !goes_on(one.host_pid()));
                let refusal = killed.map_or(refusal, |one| self.about(one.pid(), Refusal::Ended));
                give_all_back(&mut frozen).await;
                Input::NotPacked { id: self.id, refusal }
            }
        };
        self.node.advance_move(input);
        self.node.heed_deadlines();
        match self.orders.recv().await {
            Some(Order::Thaw(refusal)) => {
                self.stay(frozen).await;
                self.node.arrived.notify_waiters();
                self.refuse(refusal);
            }
            Some(Order::Donate { bytes, heard }) => {
                self.donate(frozen, remainder, bytes, heard).await
            }
            // They may run at the target, or may have: what is left here ends.
            Some(_) => {
                self.leave_table(frozen, remainder);
                self.refuse(Refusal::LostWithTarget);
            }
            // Without orders there is no node any more: the host processes end with it.
            None => {}
        }
    }

    /// They go on here, and find their shared memory by its names.
    async fn stay(&mut self, frozen: Vec<Frozen>) {
        self.departing = Arc::default();
        std::mem::take(&mut self.hidden).give_back().await;
        // Their next move may begin once they are thawed, and would take the tracking for a userfaultfd of their own.
        for draft in self.drafts.values().filter(|draft| draft.tracked.is_some()).cloned() {
            let end = move || draft.tracked.iter().for_each(Tracked::end);
            let _ = self.node.runtime.spawn_blocking(end).await;
        }
        thaw_all(frozen).await;
    }

    /// Freezes the process and its companions, the process first. Who is frozen forks no more, so looks
    /// come to an end.
    async fn freeze_all(
        &mut self,
        begun: Option<Result<Freezing, Refusal>>,
        frozen: &mut Vec<Frozen>,
    ) -> Result<(), Refusal> {
        let mut first = match begun {
            Some(begun) => begun?.in_turn(TURN_WAIT).parked().await?,
            None => self.node.freeze_in_turn(self.pid, TURN_WAIT).await?,
        };
        if let Some(draft) = self.drafts.get(&self.pid) {
            first.compare_ahead(draft);
        }
        frozen.push(first);
        // Without those that have ended while memory was copied ahead.
        let (node, id) = (&self.node, self.id);
        let is_leaving = |pid: &Pid| node.look(|state| state.moves.leaving_by(*pid) == Some(id));
        self.companions.retain(is_leaving);
        let mut new = self.companions.clone();
        for _ in 0..LOOKS_MAX {
            self.freeze_some(&new, frozen).await?;
            let known: Vec<Pid> = [self.pid].into_iter().chain(self.companions.clone()).collect();
            let mapped = frozen.iter().map(|one| (one.host_pid(), one.areas().clone())).collect();
            new = self.node.companions_of(&known, self.wish, mapped).await?;
            match new.first() {
                None => {
                    // Somebody may have opened them before.
                    if !self.hidden.hide(&self.node, frozen).await? {
                        return Ok(());
                    }
                }
                Some(companion) if self.is_alone => {
                    return Err(Refusal::SharedMemory {
                        mapping: format!("with process {companion}"),
                    });
                }
                Some(_) => {}
            }
            self.node.with(|state, _| state.moves.machine().join(self.id, &new))?;
            self.companions.extend(&new);
        }
        Err(Refusal::TooLarge { what: "it and who moves with it fork too often".into() })
    }

    /// Freezes processes side by side, and adds them in their order; also those that it got if another one cannot be.
    async fn freeze_some(&self, pids: &[Pid], frozen: &mut Vec<Frozen>) -> Result<(), Refusal> {
        let mut freezing = JoinSet::new();
        for (at, &pid) in pids.iter().enumerate() {
            let node = self.node.clone();
            freezing.spawn_on(async move { (at, pid, node.freeze(pid).await) }, &self.node.runtime);
        }
        let (mut new, mut result) = (BTreeMap::new(), Ok(()));
        while let Some(one) = freezing.join_next().await {
            let (at, pid, one) = one.map_err(|_| Refusal::ShuttingDown)?;
            match one {
                Ok(one) => drop(new.insert(at, one)),
                Err(refusal) => result = result.and(Err(self.about(pid, refusal))),
            }
        }
        frozen.extend(new.into_values());
        result
    }

    /// Names who does not move, if it is not whom the move was asked for.
    fn about(&self, pid: Pid, refusal: Refusal) -> Refusal {
        gone_is_ended(refusal).about(pid, self.pid)
    }

    /// Makes the table hold what comes for the processes from now on, then describes them.
    async fn pack(&mut self, frozen: &mut Vec<Frozen>) -> Result<(), Refusal> {
        let (node, id, to) = (&self.node, self.id, self.to);
        if self.wish.if_welcome && frozen.iter().any(|one| has_many_descriptors(one.host_pid())) {
            let what = "descriptors, for a move that nobody has asked for".into();
            return Err(Refusal::TooLarge { what });
        }
        if self.wish.if_welcome && frozen.iter().any(Frozen::has_aio) {
            let mapping = "a ring of io_setup(2), for a move that nobody has asked for".into();
            return Err(Refusal::Mapping { mapping });
        }
        let read = |one: &Frozen| {
            let status = host::proc_text(one.host_pid(), "status").ok();
            let users = status.as_ref().map(|it| Status::parse(it, node.ids_base).credentials());
            (one.pid(), users, host::usage_by(one.host_pid(), &status.unwrap_or_default()))
        };
        let facts: Vec<_> = frozen.iter().map(read).collect();
        if self.is_alone
            && let Some(child) = frozen.first_mut()
            && let Some(&(_, Some(users), _)) = facts.first()
            && let Some(likeness) = child.follow_siblings(users)
        {
            let host_pid = child.host_pid();
            self.pattern = node.pattern_for((id, to), host_pid, likeness).await;
            if let Some(pattern) = &self.pattern {
                child.compare_ahead(&pattern.draft);
                self.drafts.insert(self.pid, pattern.draft.clone());
            }
        }
        let records = node.with(|state, now| {
            state.moves.machine().hold(id);
            let held = facts.into_iter().map(|(pid, users, used)| {
                if state.moves.leaving_by(pid) != Some(id) || state.host_pid(pid).is_none() {
                    return Err(self.about(pid, Refusal::Ended));
                }
                if let Some(users) = users {
                    state.table.set_credentials(pid, users);
                }
                let held = state.table.begin_move(now, pid, to, used);
                held.map_err(|refusal| self.about(pid, refusal))
            });
            held.collect::<Result<Vec<_>, _>>()
        })?;
        // Signals that were decided before are the host's by now.
        node.settle_effects();
        let copies = self.precopy.as_ref().map(|precopy| precopy.copies.clone());
        let journey = if self.is_alone { Journey::MoveOfChild } else { Journey::Move };
        let pids: Vec<Pid> = frozen.iter().map(Frozen::pid).collect();
        self.departing = Departing::of(node, &pids, to, journey).await.into();
        let journey = (journey, self.departing.clone());
        let mut objects = Objects::of(node, frozen, &self.hidden, copies, journey).await?;
        objects.wish = Some(self.wish);
        let objects = Arc::new(objects);
        let (mut members, mut bytes) = (Vec::new(), 0);
        for (record, image) in records.into_iter().zip(self.describe_all(frozen, &objects).await) {
            let (image, is_drafted) = image.map_err(|refusal| self.about(record.pid, refusal))?;
            bytes += image.len();
            members.push(Member { record, is_drafted, image });
        }
        if bytes > IMAGE_BYTES_MAX {
            return Err(Refusal::TooLarge { what: "descriptions are too long".into() });
        }
        let frozen_micros = micros(frozen.first().map_or(Duration::ZERO, |f| f.since().elapsed()));
        let if_welcome = self.wish.if_welcome;
        let given_up = node.only_held_by(&pids, to);
        let pattern = self.pattern.as_ref().map(|pattern| pattern.id);
        let package =
            Package { id, order: 0, frozen_micros, if_welcome, members, given_up, pattern };
        let bytes = frozen.iter().map(Frozen::eager_bytes).sum();
        node.with(|state, _| {
            state.moves.machine().allow_for(id, bytes);
            state.moves.put_package(package);
        });
        self.relays.clone_from(&objects.pipes.relays);
        Ok(())
    }

    /// Describes processes side by side, as [`Frozen::image`] does each.
    async fn describe_all(
        &self,
        frozen: &mut Vec<Frozen>,
        objects: &Arc<Objects>,
    ) -> Vec<Result<(Vec<u8>, bool), Refusal>> {
        let mut describing = SideBySide::new();
        for (member, mut frozen) in (0..).zip(std::mem::take(frozen)) {
            let pages = PagesHeader { id: self.id, member };
            let (to, is_safe, objects) = (self.to, self.wish.safe, objects.clone());
            let draft = self.drafts.get(&frozen.pid()).cloned();
            let described = async move {
                let image = frozen.image(pages, to, is_safe, &objects, draft).await;
                (member, frozen, image)
            };
            describing.add(described, &self.node.runtime);
        }
        let mut all = BTreeMap::new();
        // One that does not come back is killed: its image may be half of it.
        while let Some(described) = describing.join_next().await {
            all.extend(described.map(|(member, frozen, image)| (member, (frozen, image))));
        }
        let (described, images) = all.into_values().unzip();
        *frozen = described;
        images
    }

    /// They run at the target; what remains gives its pages.
    async fn donate(
        mut self,
        frozen: Vec<Frozen>,
        remainder: Remainder,
        bytes_before: u64,
        heard: Instant,
    ) {
        self.node.runtime.spawn(std::mem::take(&mut self.hidden).hand_over(self.to));
        let frozen_for = frozen.first().map_or(Duration::ZERO, |frozen| heard - frozen.since());
        let tracked = self.drafts.values().filter_map(|draft| draft.tracked.as_ref());
        let own: u64 = tracked.map(|tracked| tracked.bytes).sum();
        let report = MoveReport {
            source: self.node.id,
            target: self.to,
            frozen_micros: micros(frozen_for),
            bytes_ahead: own + self.precopy.as_ref().map_or(0, |precopy| precopy.bytes),
            bytes_before,
            bytes_after: None,
            companions: self.companions.clone(),
        };
        let mut giving = JoinSet::new();
        for (pid, donor) in self.leave_table(frozen, remainder) {
            giving.spawn_on(async move { (pid, donor.finish().await) }, &self.node.runtime);
        }
        self.tell_of(&report);
        if self.wish.no_wait {
            self.answer(Ok(report.clone()));
        }
        loop {
            tokio::select! {
                Some(Ok((pid, given))) = giving.join_next() => {
                    // The end of a donor before the last page is news for the machine.
                    if given.is_err() {
                        self.node.advance_move(Input::HostEnded { id: self.id, pid });
                    }
                }
                order = self.orders.recv() => return self.end(order, report),
            }
        }
    }

    fn end(&mut self, order: Option<Order>, report: MoveReport) {
        self.answer(match order {
            Some(Order::Finish { lost, .. }) if lost.contains(&self.pid) => Err(Refusal::LostPages),
            Some(Order::Finish { bytes, lost }) => match lost.first() {
                Some(&pid) => Err(self.about(pid, Refusal::LostPages)),
                None => Ok(MoveReport { bytes_after: Some(bytes), ..report }),
            },
            _ => Err(Refusal::LostWithTarget),
        });
    }

    /// The processes are the target's: the table lets go of them, the host processes keep their slots.
    fn leave_table(&self, frozen: Vec<Frozen>, remainder: Remainder) -> Vec<(Pid, Donor)> {
        self.departing.note_gone();
        // Before the donors close what they have open.
        for (relay, turn) in &self.relays {
            self.node.pass_relay(relay.clone(), self.to, *turn);
        }
        let mut donors: Vec<(Pid, Donor)> =
            frozen.into_iter().map(|frozen| (frozen.pid(), frozen.donate())).collect();
        let close = |(pid, donor): &mut (Pid, Donor)| {
            (donor.closing.take(), self.node.close_all_remote(*pid))
        };
        let closing: Vec<_> = donors.iter_mut().map(close).collect();
        self.node.runtime.spawn(async move {
            for (here, at_homes) in closing {
                at_homes.done().await;
                if let Some(here) = here {
                    // It ends with the runtime, too.
                    let _ = here.await;
                }
            }
            drop(remainder);
        });
        self.node.with(|state, now| {
            for (pid, _) in &donors {
                state.table.departed(now, *pid);
            }
        });
        // Who was to move next has to be asked for elsewhere.
        self.node.arrived.notify_waiters();
        donors
    }

    fn tell_of(&self, report: &MoveReport) {
        let time = Duration::from_micros(report.frozen_micros);
        let line = format!("moved to {} within {time:.1?}, {} bytes", self.to, report.bytes_before);
        for &pid in [self.pid].iter().chain(&report.companions) {
            self.node.counts.count_move();
            tracing::info!(node = %self.node.id, %pid, "{line}");
            let why = format!(", with process {}", self.pid);
            self.node.note(pid, format!("{line}{}", if pid == self.pid { "" } else { &why }));
        }
    }

    fn refuse(&mut self, refusal: Refusal) {
        self.node.report_refusal(self.pid, self.to, &refusal);
        if let Some(pattern) = self.pattern.take() {
            // It may be the reason.
            self.node.patterns.end_series(pattern.id);
        }
        if !std::mem::take(&mut self.drafts).is_empty() {
            // It may never have heard that the process was to come.
            let closed = MoveMessage::Closed { id: self.id };
            self.node.tell(self.to, &ProcessesMessage::Move(closed));
        }
        // For who goes to what he uses, and has not heard it since he was parked. Tracing is found out before that, and may end at any moment.
        if self.wish.no_wait && !refusal.is_passing() && refusal != Refusal::Traced {
            self.node.with(|state, _| {
                let local = state.locals.get_mut(&self.pid);
                local.into_iter().for_each(|local| local.settled.note_refusal(self.to));
            });
        }
        self.answer(Err(refusal));
    }

    fn answer(&mut self, result: Result<MoveReport, Refusal>) {
        if let Some(asker) = self.asker.take() {
            let _ = asker.send(result);
        }
    }
}

impl Node {
    /// Counts and tells that a process stays.
    pub(super) fn report_refusal(&self, pid: Pid, to: NodeId, refusal: &Refusal) {
        self.counts.count_refusal(refusal);
        let line = format!("did not move to {to}: {refusal}");
        tracing::info!(node = %self.id, %pid, "{line}");
        self.note(pid, line);
        self.announce(|| ProcessEvent::MoveRefused { pid, to, message: refusal.to_string() });
    }
}

fn has_many_descriptors(host_pid: u32) -> bool {
    let all = std::fs::read_dir(format!("/proc/{host_pid}/fd"));
    all.is_ok_and(|mut all| all.nth(UNASKED_DESCRIPTORS_MAX).is_some())
}

/// What the host does not find any more has ended, whatever was tried with it.
pub(crate) fn gone_is_ended(refusal: Refusal) -> Refusal {
    match refusal {
        Refusal::Host { errno: Errno::ESRCH, .. } | Refusal::NoSuchProcess => Refusal::Ended,
        refusal => refusal,
    }
}

pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
