//! The source's side: a process stops where it is, and goes on, gives its pages away, or ends.
//!
//! ```text
//! freeze -> Freezing -> Frozen --image--> described, its pages served
//!             | thaw: timers and signals are given back, it goes on
//!             `donate -> Donor: no descriptors, no end that anybody hears of
//! ```

use super::donor::{Donor, close_all};
use super::image;
use super::image::Described;
use super::pending::{Member, Pending, status_of};
use crate::config::LocksLeaving;
use crate::moving::control::source::gone_is_ended;
use crate::moving::memory::dirty_tracking::Copied;
use crate::moving::memory::draft::{Compared, Draft};
use crate::moving::memory::mappings::{self, areas_of};
use crate::moving::memory::patterns::Likeness;
use crate::moving::memory::postcopy::ARRIVING_WAIT;
use crate::moving::memory::smaps::Area;
use crate::moving::pager::{PagingEnd, Serving, WorkingSet};
use crate::moving::parked::hall::Hall;
use crate::moving::parked::script::{Outcome, Particulars, Script, host};
use crate::moving::sharing::objects::Objects;
use crate::node::{Local, Node, State};
use crate::remote::Offer;
use dunix_guest_abi::moving::{PARK_BOUND, PARK_MARKED, PARK_SHARES_MEMORY};
use dunix_ids::{NodeId, Pid};
use dunix_linux::Errno;
use dunix_linux::shortage::{numbers_in, or_nothing};
use dunix_wire::processes::moving::IMAGE_BYTES_MAX;
use dunix_wire::processes::{Credentials, PagesHeader, Refusal};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::{JoinHandle, JoinSet};

/// How long the threads of a process may take to park.
pub(crate) const FREEZE_WAIT: Duration = Duration::from_millis(200);
/// How long, if one of them only waits for a processor.
const RUNNABLE_WAIT: Duration = Duration::from_millis(500);
/// The same while no thread or companion stands still for it: in a crowd its turn takes seconds to come.
pub(crate) const TURN_WAIT: Duration = Duration::from_secs(2);
/// How often they are asked. In between they go on: on a busy machine a thread is late now and then, or the daemon's answer to it.
const FREEZE_TRIES: u32 = 4;
/// Pauses after which a process is asked again that has lent its memory, in milliseconds. Its child may
/// give it back by an exec, by its end or by a death that nobody announces: it is looked at again.
const LENT_PAUSES_MS: [u64; 7] = [2, 4, 8, 16, 32, 64, 128];
/// What `T` of a state means here, where only the host is asked.
const SIGSTOP: u8 = 19;
/// When it is looked whether a thread has ended instead: that rings no bell. Ever more rarely, for looks take the processor that it may wait for.
const LOOK_AGAIN: Duration = Duration::from_millis(2);
const LOOK_AGAIN_MAX: Duration = Duration::from_millis(100);

/// A process whose threads are all parked. It runs no instruction of its own until
/// [`Frozen::thaw`]; the host may still kill it.
///
/// Dropped without a word it goes on if nobody has its image, else it is killed: lost is better than
/// twice.
pub(crate) struct Frozen {
    node: Arc<Node>,
    pid: Pid,
    hall: Arc<Hall>,
    members: Vec<Member>,
    records: Vec<u64>,
    /// What `/proc/PID/maps` shows of it.
    areas: Arc<[Area]>,
    /// That is not all that its memory is.
    is_marked: bool,
    /// Some of it may have a policy (mbind(2)).
    is_bound: bool,
    /// None of its pages follow, as its image has turned out.
    is_safe: bool,
    /// Its first thread's in `/proc`, once it is described.
    status: String,
    since: Instant,
    /// When its threads had parked.
    parked: Instant,
    pending: Pending,
    offer: Option<Offer>,
    serving: Option<Serving>,
    /// Its parent's, if it leaves as a child that fork(2) has made.
    working_set: Option<WorkingSet>,
    /// Which pages of its draft have changed.
    comparing: Option<JoinHandle<Compared>>,
    locks: Option<LocksLeaving>,
    is_settled: bool,
}

impl Node {
    /// Freezes a process that runs here: its threads park, or after
    /// [`FREEZE_WAIT`] it goes on; after [`FREEZE_TRIES`] the refusal names the thread that did not. One whose memory a
    /// child made by vfork(2) uses is asked again for a while: it is lent only until the child's exec. So is
    /// one that is just stopping, or [stopping again](super::stopped).
    pub(crate) async fn freeze(self: &Arc<Node>, pid: Pid) -> Result<Frozen, Refusal> {
        self.freeze_in_turn(pid, RUNNABLE_WAIT).await
    }

    /// The same, with the patience of [`Freezing::in_turn`].
    pub(crate) async fn freeze_in_turn(
        self: &Arc<Node>,
        pid: Pid,
        turn: Duration,
    ) -> Result<Frozen, Refusal> {
        self.wait_for_pages(pid).await?;
        let mut tries = 1;
        for pause in LENT_PAUSES_MS.map(Duration::from_millis) {
            let frozen = async { self.begin_freeze(pid)?.in_turn(turn).parked().await };
            match frozen.await {
                Err(Refusal::SharedMemory { .. } | Refusal::Stopped { .. }) => {}
                Err(Refusal::NotParked { .. }) if tries < FREEZE_TRIES => tries += 1,
                Err(Refusal::AlreadyMoving) if self.look(|state| state.table.is_stopped(pid)) => {}
                other => return other,
            }
            tokio::time::sleep(pause).await;
        }
        self.begin_freeze(pid)?.parked().await
    }

    /// Asks the threads of a process that lacks no pages to park; does not wait for them. They run
    /// none of their own instructions after a system call that they are in.
    pub(crate) fn begin_freeze(self: &Arc<Node>, pid: Pid) -> Result<Freezing, Refusal> {
        let since = Instant::now();
        let (host_pid, pinned) = self.with(|state, _| {
            let local = state.locals.get(&pid).ok_or(Refusal::NoSuchProcess)?;
            if local.is_ending {
                return Err(Refusal::Ended);
            }
            let host_pid = state.host_pid(pid).ok_or(Refusal::Starting)?;
            if local.is_starting() {
                return Err(Refusal::Starting);
            }
            Ok((host_pid, state.slots.pin(local.slot)))
        })?;
        let slot = pinned.slot;
        if self.tracing.concerns(pid) {
            return Err(Refusal::Traced);
        }
        let hall = self.halls.open(host_pid, pinned, false).ok_or(Refusal::AlreadyMoving)?;
        // On an error the process goes on when `frozen` is dropped.
        let mut frozen = Frozen {
            node: self.clone(),
            pid,
            hall,
            members: Vec::new(),
            records: Vec::new(),
            areas: Arc::default(),
            is_marked: false,
            is_bound: false,
            is_safe: false,
            status: String::new(),
            since,
            parked: since,
            pending: Pending::default(),
            offer: None,
            serving: None,
            working_set: None,
            comparing: None,
            locks: None,
            is_settled: false,
        };
        self.with(|state, _| state.table.delay_stops(pid));
        // Once more: only from now on a tracer finds the hall, and waits.
        if self.tracing.concerns(pid) {
            return Err(Refusal::Traced);
        }
        // A SIGSTOP from before is the host's by now.
        self.settle_effects();
        let is_stopped = is_stopped(host_pid)?;
        // Otherwise the table has yet to hear of it, or it is over.
        if is_stopped && !self.with(|state, _| state.table.rouse(pid)) {
            return Err(Refusal::Stopped { signal: SIGSTOP });
        }
        let tasks = tasks_of(host_pid)?;
        frozen.since = Instant::now();
        let epoch = self.arena.begin_park(slot);
        let (within, turn) = (FREEZE_WAIT, RUNNABLE_WAIT);
        let mut freezing = Freezing { frozen, epoch, asked: BTreeSet::new(), within, turn };
        freezing.ask(&tasks);
        self.brief_children.release(pid);
        if is_stopped {
            super::stopped::rouse(host_pid);
        }
        Ok(freezing)
    }

    /// A process that lacks pages of its last move runs on until it has them.
    async fn wait_for_pages(&self, pid: Pid) -> Result<(), Refusal> {
        let Some(paging) = self.look(|state| state.paging_of(pid)) else { return Ok(()) };
        match tokio::time::timeout(ARRIVING_WAIT, paging.ended()).await {
            Ok(PagingEnd::Complete) => Ok(()),
            Ok(PagingEnd::Lost(_)) => Err(Refusal::Ended),
            Err(_) => Err(Refusal::StillArriving),
        }
    }
}

/// A process whose threads have been asked to park. Dropped, it goes on.
pub(crate) struct Freezing {
    frozen: Frozen,
    epoch: u32,
    asked: BTreeSet<u32>,
    within: Duration,
    turn: Duration,
}

impl Freezing {
    /// They have so long for it, instead of [`FREEZE_WAIT`].
    pub(crate) fn within(self, within: Duration) -> Freezing {
        Freezing { within, ..self }
    }

    /// The first of them may wait so long for a processor, instead of [`RUNNABLE_WAIT`].
    pub(crate) fn in_turn(self, turn: Duration) -> Freezing {
        Freezing { turn, ..self }
    }

    /// Waits until all threads have parked.
    pub(crate) async fn parked(mut self) -> Result<Frozen, Refusal> {
        let tasks = self.wait_until_parked().await?;
        let mut frozen = self.frozen;
        frozen.enlist(&tasks)?;
        let areas = areas_of(frozen.hall.host_pid, "maps");
        frozen.areas = areas.map_err(|errno| host_or_end(errno, "reading mappings"))?.into();
        frozen.parked = Instant::now();
        Ok(frozen)
    }

    fn ask(&mut self, tasks: &BTreeSet<u32>) {
        // The first one last: its signals would go to others that are not asked yet.
        for &task in tasks.iter().rev() {
            if self.asked.insert(task) {
                // One that has ended meanwhile is not in the next list.
                let _ = crate::host::poke(self.frozen.hall.host_pid, task);
            }
        }
    }

    /// Returns the parked threads.
    async fn wait_until_parked(&mut self) -> Result<BTreeSet<u32>, Refusal> {
        let (hall, since) = (self.frozen.hall.clone(), self.frozen.since);
        let host_pid = hall.host_pid;
        let deadline = since + self.within;
        let mut tasks = self.asked.clone();
        let mut are_all = false;
        loop {
            self.ask(&tasks);
            hall.expect_parked(tasks.len());
            // A thread that executes gets the number of the first one, which may have parked. Before the look at the hall.
            let is_executing = self
                .frozen
                .node
                .look(|state| state.locals.get(&self.frozen.pid).is_some_and(Local::is_starting));
            let parked = hall.parked();
            if parked.values().any(|p| p.flags & u64::from(PARK_SHARES_MEMORY) != 0) {
                return Err(Refusal::SharedMemory {
                    mapping: "all of it, with a child made by vfork".into(),
                });
            }
            let epoch = u64::from(self.epoch);
            let missing = tasks
                .iter()
                .find(|task| is_executing || parked.get(task).is_none_or(|p| p.epoch != epoch));
            let Some(&missing) = missing else {
                if are_all {
                    return Ok(tasks);
                }
                // A thread may have been made just before its maker parked, and may have executed by now.
                are_all = std::mem::replace(&mut tasks, tasks_of(host_pid)?) == tasks;
                continue;
            };
            are_all = false;
            if hall.has_ended() {
                return Err(Refusal::Ended);
            }
            let patience = if parked.is_empty() { self.turn } else { RUNNABLE_WAIT };
            let waits_for_processor =
                || since.elapsed() < patience && thread_state(host_pid, missing).starts_with('R');
            if Instant::now() >= deadline && !waits_for_processor() {
                return Err(self.frozen.not_parked(missing));
            }
            let pause = since.elapsed().clamp(LOOK_AGAIN, LOOK_AGAIN_MAX);
            if tokio::time::timeout(pause, hall.changed.notified()).await.is_err() {
                tasks = tasks_of(host_pid)?;
            }
        }
    }
}

impl Frozen {
    /// Since when it does not run.
    pub(crate) fn since(&self) -> Instant {
        self.since
    }

    /// It leaves as a child that fork(2) has made, and will want the pages that its siblings have wanted. Tells which of them it is like, unless
    /// its memory has policies: those are set before any page comes.
    pub(crate) fn follow_siblings(&mut self, users: Credentials) -> Option<Likeness> {
        let of = |state: &State| Some(state.locals.get(&self.pid)?.working_set.clone());
        self.working_set = self.node.look(of);
        let family = self.working_set.clone().filter(|_| !self.is_bound)?;
        Some(Likeness { family, areas: self.areas.clone(), is_marked: self.is_marked, users })
    }

    /// Has another thread compare it with the draft that its [image](Frozen::image) is going to get, unless one does: that takes as long as all else. Not while
    /// requests of io_submit(2) may write.
    pub(crate) fn compare_ahead(&mut self, draft: &Arc<Draft>) {
        if self.comparing.is_none() && !self.has_aio() {
            self.comparing = Some(self.compare(draft.clone()));
        }
    }

    fn compare(&self, draft: Arc<Draft>) -> JoinHandle<Compared> {
        let host_pid = self.hall.host_pid;
        self.node.runtime.spawn_blocking(move || draft.compare(host_pid))
    }

    /// Describes it for a node, as [`Member::image`](dunix_wire::processes::Member) wants it, and
    /// from then on serves its pages to that node. Once for each `Frozen`. `is_safe`: all pages go
    /// before it runs there. `objects`: what it shares with the others that `pages` names with it. `draft`: what that node has of it;
    /// tells whether that is of use.
    pub(crate) async fn image(
        &mut self,
        pages: PagesHeader,
        to: NodeId,
        is_safe: bool,
        objects: &Arc<Objects>,
        draft: Option<Arc<Draft>>,
    ) -> Result<(Vec<u8>, bool), Refusal> {
        let node = self.node.clone();
        let flushed = node.flush_for_departure(self.pid);
        // Its pages would be there before their policies are. To copy much memory again would be worse.
        let draft = draft.filter(|draft| !self.is_bound || draft.tracked.is_some());
        let (draft, copied) = self.look_at_tracked(draft).await;
        let is_safe = is_safe || draft.as_ref().is_some_and(|draft| draft.tracked.is_some());
        let begun = self.comparing.take();
        let comparing = draft.clone().map(|draft| begun.unwrap_or_else(|| self.compare(draft)));
        let runtime = &node.runtime;
        let looking = {
            let (node, objects) = (node.clone(), objects.clone());
            let members = self.members.clone();
            runtime.blocking(move || image::look(&node, &members, to, &objects))
        };
        let looking_at_memory = {
            let (node, objects, draft) = (node.clone(), objects.clone(), draft.clone());
            let (host_pid, areas) = (self.hall.host_pid, self.areas.clone());
            let is_marked = self.is_marked;
            self.node.runtime.spawn_blocking(move || {
                let known = (&*areas, draft.as_deref().filter(|_| !is_marked));
                let memory = mappings::describe(&node, host_pid, &objects, known)?;
                Ok((memory, (pages.member == 0).then(|| objects.lacking())))
            })
        };
        let said = async {
            let statuses = self.members.iter().map(|it| status_of(self.hall.host_pid, it.host_tid));
            let statuses = statuses.collect::<Result<Vec<_>, _>>()?;
            let (process, threads) = ((&*self.hall, self.pid), (&self.members[..], &statuses[..]));
            let bound = if self.is_bound { &self.areas[..] } else { &[] };
            let said = image::ask_kernel(&node, process, threads, &mut self.pending, bound).await;
            said.map(|said| (said, statuses))
        };
        // In this order the process runs its script meanwhile. Whatever went wrong, nobody looks at it afterwards.
        let (said, looked) = tokio::join!(biased; said, looking);
        let looked = looked.unwrap_or(Err(Refusal::ShuttingDown));
        let memory = looking_at_memory.await.unwrap_or(Err(Refusal::ShuttingDown));
        let ((said, statuses), looked, (memory, shared)) = (said?, looked?, memory?);
        flushed.await;
        if looked.is_owner() {
            // Its next node makes up only for what has become ready after that look.
            self.pending.take_again(&node, &self.hall, &self.members).await?;
        }
        self.status = statuses.first().cloned().unwrap_or_default();
        let taken = Instant::now();
        let subject = image::Subject {
            pid: self.pid,
            hall: self.hall.clone(),
            members: self.members.clone(),
            records: self.records.clone(),
            statuses,
            signals: self.pending.signals.clone(),
            of_threads: self.pending.of_threads.clone(),
            timers: self.pending.timers.clone(),
            is_safe,
            objects: objects.clone(),
            shared,
            draft,
        };
        // Blocks for what the kernel tells at once.
        let described = image::describe(&node, subject, (looked, memory), &said)?;
        let Described { image, is_drafted, offer, pages: mut travelling, locks } = described;
        let body = dunix_wire::encode(&image);
        if body.len() > IMAGE_BYTES_MAX {
            return Err(Refusal::TooLarge { what: "its description is too long".into() });
        }
        tracing::debug!(
            pid = %self.pid, %to, threads = self.members.len(), mappings = image.mappings.len(),
            image = body.len(), park = ?(self.parked - self.since),
            kernel = ?(taken - self.parked), describe = ?taken.elapsed(), "a process is frozen"
        );
        self.offer = Some(offer);
        self.locks = locks;
        self.is_safe = travelling.source.is_safe;
        travelling.source.working_set = self.working_set.take();
        let source = async move {
            let mut compared = match comparing {
                Some(comparing) => comparing.await.map_err(|_| Errno::CANCELED)?,
                None => Compared::default(),
            };
            compared.copied = copied;
            travelling.find(compared)
        };
        self.serving = Some(node.offers.offer(pages, to, source));
        Ok((body, is_drafted))
    }

    /// About how much of it has to be at its next node before it runs: shared memory and huge pages never follow.
    pub(crate) fn eager_bytes(&self) -> u64 {
        let (own, shared) = crate::host::held_bytes(&self.status);
        shared + crate::host::huge_bytes(&self.status) + if self.is_safe { own } else { 0 }
    }

    /// The draft, unless too much has changed since its pages were copied; and what has not.
    async fn look_at_tracked(&self, draft: Option<Arc<Draft>>) -> (Option<Arc<Draft>>, Copied) {
        let Some(filled) = draft.clone().filter(|draft| draft.tracked.is_some()) else {
            return (draft, Copied::default());
        };
        let (host_pid, is_marked) = (self.hall.host_pid, self.is_marked);
        // A context that was made meanwhile: what its requests write is not noticed.
        let has_aio = self.has_aio();
        let looking = self.node.runtime.spawn_blocking(move || {
            let tracked = filled.tracked.as_ref()?;
            let copied = tracked.copied(host_pid).filter(|_| !has_aio);
            // Its mappings are described without the draft then.
            if copied.is_none() || is_marked {
                tracked.end();
            }
            copied
        });
        match looking.await {
            Ok(Some(copied)) => (draft, copied),
            _ => (None, Copied::default()),
        }
    }

    /// It goes on here. The table must have it as a process of this node again
    /// ([`gave_up_move`](dunix_proc_table::ProcTable::gave_up_move)) before.
    pub(crate) async fn thaw(mut self) {
        self.withdraw();
        self.give_back().await;
        self.let_go();
    }

    /// Gives it what was taken, unless that is done.
    async fn give_back(&mut self) {
        let pending = std::mem::take(&mut self.pending);
        if let Err(refusal) = pending.give_back(&self.node, &self.hall, &self.members, |_| {}).await
            && !self.hall.has_ended()
            && gone_is_ended(refusal.clone()) != Refusal::Ended
        {
            tracing::error!(pid = %self.pid, %refusal, "signals or timers of a process are lost");
        }
    }

    /// It ends without having run on.
    pub(crate) fn end(mut self) {
        self.withdraw();
        self.hall.kill();
        self.let_go();
    }

    /// Waits until it is killed; the refusal for who has asked for `asked`.
    pub(crate) fn ended(&self, asked: Pid) -> impl Future<Output = Refusal> + Send + use<> {
        let (hall, pid) = (self.hall.clone(), self.pid);
        async move {
            hall.ended().await;
            Refusal::Ended.about(pid, asked)
        }
    }

    pub(crate) fn pid(&self) -> Pid {
        self.pid
    }

    /// Has its first thread run a script.
    pub(crate) async fn run(&self, script: &Script) -> Result<Outcome, Refusal> {
        self.node.run_script(&self.hall, self.pid.get(), script, &Particulars::default()).await
    }

    /// What it has mapped; without details.
    pub(crate) fn areas(&self) -> &Arc<[Area]> {
        &self.areas
    }

    /// Where its threads wait.
    pub(crate) fn hall(&self) -> &Hall {
        &self.hall
    }

    /// Its number on this host.
    pub(crate) fn host_pid(&self) -> u32 {
        self.hall.host_pid
    }

    /// It lives elsewhere from now on; what remains serves pages. Call it before the table's
    /// [`departed`](dunix_proc_table::ProcTable::departed): the host process keeps its slot, and its
    /// end is nobody's.
    pub(crate) fn donate(mut self) -> Donor {
        self.is_settled = true;
        let (pid, slot) = (self.pid, self.hall.slot);
        let is_lent = self.hall.try_own();
        self.node.with(|state, _| match state.locals.get_mut(&pid) {
            Some(local) if local.slot == slot => local.slot_is_lent = is_lent,
            // The table has let go of the process, and its slot was lent then.
            _ if !is_lent => state.slots.give_back(slot),
            _ => {}
        });
        if let Some(offer) = self.offer.take() {
            offer.was_taken();
        }
        let closing = close_all(self.node.clone(), self.hall.clone(), self.pid, self.locks.take());
        let closing = Some(self.node.runtime.spawn(closing));
        Donor { hall: self.hall.clone(), serving: self.serving.take(), closing }
    }

    /// Nobody gets its pages any more, and what its descriptors promised is void.
    fn withdraw(&mut self) {
        self.offer = None;
        self.serving = None;
        self.locks = None;
    }

    fn let_go(&mut self) {
        self.is_settled = true;
        self.node.let_run(self.pid, self.hall.clone());
    }

    /// Notes who the parked threads are, the first one first.
    fn enlist(&mut self, tasks: &BTreeSet<u32>) -> Result<(), Refusal> {
        let parked = self.hall.parked();
        let mut members = Vec::new();
        for &host_tid in tasks {
            let tid = self.node.look(|state| state.table.from_host(host_tid));
            let said = parked.get(&host_tid).copied();
            match (tid, said) {
                (Some(tid), Some(said)) if said.tid == tid.get() && said.record != 0 => {
                    self.is_marked |= said.flags & u64::from(PARK_MARKED) != 0;
                    self.is_bound |= said.flags & u64::from(PARK_BOUND) != 0;
                    members.push((Member { tid, host_tid }, said.record));
                }
                _ => return Err(self.not_parked(host_tid)),
            }
        }
        members.sort_by_key(|(member, _)| (member.tid != self.pid, member.tid));
        if members.first().is_none_or(|(first, _)| first.tid != self.pid) {
            return Err(without_first());
        }
        (self.members, self.records) = members.into_iter().unzip();
        Ok(())
    }

    fn not_parked(&self, host_tid: u32) -> Refusal {
        let tid = self.node.look(|state| state.table.from_host(host_tid));
        let state = thread_state(self.hall.host_pid, host_tid);
        Refusal::NotParked { thread: tid.unwrap_or(self.pid), state: Refusal::text(&state) }
    }
}

/// Gives processes that will stay their signals back. For while the table holds later ones, which would overtake those.
pub(crate) async fn give_all_back(frozen: &mut [Frozen]) {
    for one in frozen {
        one.give_back().await;
    }
}

/// Lets all go on, side by side.
pub(crate) async fn thaw_all(frozen: Vec<Frozen>) {
    let mut thawing: JoinSet<()> = frozen.into_iter().map(Frozen::thaw).collect();
    while thawing.join_next().await.is_some() {}
}

impl Drop for Frozen {
    fn drop(&mut self) {
        if self.is_settled {
            return;
        }
        if self.serving.is_some() {
            self.withdraw();
            tracing::error!(pid = %self.pid, "a frozen process was forgotten: it is killed");
            self.hall.kill();
            return;
        }
        if self.pending.is_untouched() {
            self.withdraw();
            self.let_go();
            return;
        }
        // What was taken from it has to be given back first.
        let mut rest = Frozen {
            node: self.node.clone(),
            pid: self.pid,
            hall: self.hall.clone(),
            members: std::mem::take(&mut self.members),
            records: Vec::new(),
            areas: self.areas.clone(),
            is_marked: self.is_marked,
            is_bound: self.is_bound,
            is_safe: self.is_safe,
            status: String::new(),
            since: self.since,
            parked: self.parked,
            pending: std::mem::take(&mut self.pending),
            offer: self.offer.take(),
            serving: None,
            working_set: None,
            comparing: None,
            locks: None,
            is_settled: false,
        };
        rest.withdraw();
        self.node.runtime.spawn(rest.thaw());
    }
}

/// Refuses who is traced by the host, has ended, or has lost his first thread.
pub(crate) fn is_stopped(host_pid: u32) -> Result<bool, Refusal> {
    let facts = image::Facts::of(host_pid)?;
    if facts.tracer != 0 {
        return Err(Refusal::Traced);
    }
    match facts.state {
        b'Z' if tasks_of(host_pid)?.iter().any(|task| image::goes_on(*task)) => {
            Err(without_first())
        }
        b'Z' | b'X' => Err(Refusal::Ended),
        state => Ok(state == b'T'),
    }
}

fn without_first() -> Refusal {
    Refusal::KernelState { what: "its first thread has ended".into() }
}

fn tasks_of(host_pid: u32) -> Result<BTreeSet<u32>, Refusal> {
    let tasks = numbers_in::<u32>(&format!("/proc/{host_pid}/task")).map_err(unread)?;
    let tasks = BTreeSet::from_iter(tasks);
    if tasks.is_empty() { Err(Refusal::Ended) } else { Ok(tasks) }
}

/// What a thread does instead of parking, for people: its state, call and kernel function.
fn thread_state(host_pid: u32, host_tid: u32) -> String {
    let read = |name: &str| {
        let text = dunix_linux::read_text(format!("/proc/{host_pid}/task/{host_tid}/{name}"));
        text.unwrap_or_default()
    };
    let status = read("status");
    let state = status.lines().find_map(|line| line.strip_prefix("State:")).unwrap_or("gone");
    let call = read("syscall");
    let call = call.split_whitespace().next().unwrap_or("unknown").to_owned();
    format!("{}, call {call}, in {}", state.trim(), read("wchan"))
}

/// What it means that a file of `/proc/PID` cannot be read. A shortage is no end: nobody cares for the memory or the children of who has ended.
pub(crate) fn unread(error: impl Into<std::io::Error>) -> Refusal {
    match or_nothing(Err::<(), _>(error)) {
        Ok(()) => Refusal::Ended,
        Err(errno) => host(errno, "reading about it"),
    }
}

/// The host's word for a failure with the process itself.
pub(crate) fn host_or_end(errno: Errno, doing: &str) -> Refusal {
    if errno == Errno::SRCH { Refusal::Ended } else { host(errno, doing) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_cannot_be_looked_at_has_not_ended() {
        assert_eq!(is_stopped(0), Err(Refusal::Ended));
        dunix_linux::shortage::with_free_descriptors(0, || {
            let own = std::process::id();
            for refusal in [is_stopped(own).err(), tasks_of(own).err(), status_of(own, own).err()] {
                std::assert_matches!(refusal, Some(Refusal::Host { .. }));
            }
            assert!(image::goes_on(own));
        });
    }
}
