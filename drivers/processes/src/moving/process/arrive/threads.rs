//! The threads of an arriving process are made and resume, with what names them: files of `/proc`, timers, signals that wait.

use super::Maker;
use crate::moving::descriptors::{sigio, thread_files};
use crate::moving::parked::hall::{Hall, Parked};
use crate::moving::parked::script::{Script, collect};
use crate::moving::process::pending::{Member, Pending};
use crate::moving::process::restore::{self, Batch};
use crate::moving::process::shell::FIRST;
use crate::moving::process::timers;
use dunix_guest_abi::layout::ARRIVAL_STACKS;
use dunix_guest_abi::moving::{
    ARRIVAL_STACK_BYTES, ARRIVAL_STACKS_MAX, RESUME_PROCESS, SCRIPT_DATA_BYTES, SCRIPT_RESUME,
};
use dunix_ids::Pid;
use dunix_linux::identity::LIMITS;
use dunix_wire::processes::Refusal;
use dunix_wire::processes::resident::{PROCESSORS_BYTES_MAX, ThreadImage};

/// What a script needs at most to make a thread and resume it.
const THREAD_CALLS: usize = 8;
const THREAD_BYTES: usize = PROCESSORS_BYTES_MAX + 64;
const _: () = assert!(ARRIVAL_STACKS_MAX * THREAD_BYTES as u64 <= SCRIPT_DATA_BYTES);
/// So many threads are made in about the time of a word to the source and back.
const FEW_THREADS: usize = 8;
/// What the first thread's last script has besides: its limits, and its own resuming.
const LAST_CALLS: usize = THREAD_CALLS + LIMITS + 1;
const LAST_BYTES: usize = THREAD_BYTES + 32 * LIMITS;

impl Maker {
    /// Whether what is left to do here is brief, and the process depends on this node for much longer anyway: until its last page has come.
    pub(super) fn is_nearly_ready(&self) -> bool {
        !self.image.late.is_empty()
            && self.image.program.is_some()
            && self.has_plain_threads()
            && self.pending().is_empty()
    }

    /// Whether they are few, nothing names them, and the limits of the process cannot keep one from becoming what it was.
    fn has_plain_threads(&self) -> bool {
        let image = &self.image;
        image.threads.len() <= FEW_THREADS
            && image.threads.iter().all(|thread| thread.nice == 0 && thread.policy == 0)
            && image.timers.posix.is_empty()
            && !image.descriptors.iter().any(thread_files::is_deferred)
    }

    /// Makes the further threads and lets all resume, the first one last: it makes the others. `own`: the capabilities of the shell, if
    /// the first one has them still. No thread has them when any resumes: that goes by the process's memory, and could write scripts.
    /// `batch`: what the first one does before anything else. `vdso`: where this kernel's is.
    pub(super) async fn resume_threads(
        &self,
        hall: &Hall,
        mut batch: Batch,
        mut own: Option<u64>,
        vdso: u64,
    ) -> Result<Vec<Member>, Refusal> {
        let threads = &self.image.threads;
        let Some((first, further)) = threads.split_first() else { return Err(Refusal::Protocol) };
        let mut members = vec![Member { tid: first.tid, host_tid: hall.host_pid }];
        let at_once = usize::try_from(ARRIVAL_STACKS_MAX - 1).unwrap_or(1);
        let mut further: Vec<&ThreadImage> = further.iter().collect();
        further.sort_by_key(|thread| thread.rights.is_none());
        if further.get(at_once).is_some_and(|thread| thread.rights.is_some()) {
            let what = format!("more than {at_once} threads have other rights than the first");
            return Err(Refusal::TooLarge { what });
        }
        // These resume beside the first one, by its script.
        let is_one_script = own.is_none() && self.has_plain_threads() && self.high_fds.is_empty();
        let beside = if is_one_script { std::mem::take(&mut further) } else { Vec::new() };
        for group in further.chunks(at_once) {
            hall.expect_parked(members.len() + group.len());
            let calls = self.spawn_threads(&mut batch, group, own.is_none());
            let making = self.await_threads(hall, std::mem::take(&mut batch), group, &calls);
            let made: Vec<_> = group.iter().copied().zip(making.await?).collect();
            if let Some(own) = own.take() {
                self.take_rights(hall, &made, own).await?;
                for (thread, _) in &made {
                    let mut script = Script::new();
                    self.resume_further(&mut script, thread);
                    self.run(hall, thread.tid.get(), &script).await?;
                }
            }
            members.extend(made.into_iter().map(|(it, host_tid)| Member { tid: it.tid, host_tid }));
        }
        self.open_thread_files(hall, &mut batch, &members).await?;
        let host_tid =
            |tid| members.iter().find(|member| member.tid == tid).map(|member| member.host_tid);
        self.create_timers(hall, host_tid).await?;
        hall.expect_parked(threads.len());
        batch.room(
            beside.len() * THREAD_CALLS + LAST_CALLS,
            beside.len() * THREAD_BYTES + LAST_BYTES,
        );
        let calls = self.spawn_threads(&mut batch, &beside, true);
        restore::thread(batch.room(THREAD_CALLS, THREAD_BYTES), &self.image, first);
        // What waits may be more than the limits allow.
        if self.pending().is_empty() {
            restore::limits(&mut batch, &self.image);
        }
        let script = batch.room(1, 8 * self.high_fds.len());
        let high = if self.high_fds.is_empty() { 0 } else { script.put_words(&self.high_fds) };
        script.must("resuming", SCRIPT_RESUME, [first.record, RESUME_PROCESS, high, vdso, 0, 0]);
        let made = beside.iter().zip(self.await_threads(hall, batch, &beside, &calls).await?);
        members.extend(made.map(|(it, host_tid)| Member { tid: it.tid, host_tid }));
        Ok(members)
    }

    /// Opens the files of `/proc` about the threads. `batch`: what the first one has yet to do.
    async fn open_thread_files(
        &self,
        hall: &Hall,
        batch: &mut Batch,
        members: &[Member],
    ) -> Result<(), Refusal> {
        let all = &self.image.descriptors;
        for (index, image) in all.iter().enumerate() {
            if thread_files::is_deferred(image) {
                self.run_batch(hall, std::mem::take(batch)).await?;
                let (script, call) = thread_files::open(image, members).ok_or(Refusal::Protocol)?;
                let opened =
                    self.run(hall, FIRST, &script).await?.and_then(|it| it.value(call).ok());
                thread_files::place(batch, all, index, opened.ok_or(Refusal::Protocol)?);
            }
        }
        Ok(())
    }

    /// Makes the timers of timer_create(2), which name the threads.
    async fn create_timers(
        &self,
        hall: &Hall,
        host_tid: impl Fn(Pid) -> Option<u32>,
    ) -> Result<(), Refusal> {
        let timers = &self.image.timers.posix;
        if timers.is_empty() {
            return Ok(());
        }
        let mut script = Script::new();
        let asked = timers::ask_for_ids(&mut script);
        let answer = self.run(hall, FIRST, &script).await?;
        let is_told = answer.is_some_and(|outcome| outcome.value(asked).is_ok());
        let ids = if is_told { timers::Ids::Told } else { timers::Ids::Counted };
        let (batch, created) = timers::create_posix(timers, ids, host_tid)?;
        let outcomes = self.run_batch(hall, batch).await?;
        created.iter().try_for_each(|created| created.check(&outcomes))
    }

    /// Gives the threads, which have resumed, what waited for them. Not before: the signal actions of
    /// the process, which drop what they ignore, are made when the first one resumes.
    pub(super) async fn give_pending(
        &self,
        hall: &Hall,
        members: &[Member],
    ) -> Result<(), Refusal> {
        let mut pending = self.pending();
        pending.signals.extend(sigio::missed(&self.node.mirrors, hall.host_pid, &self.image));
        if pending.is_empty() {
            return Ok(());
        }
        let limits = |batch: &mut Batch| restore::limits(batch, &self.image);
        pending.give_back(&self.node, hall, members, limits).await
    }

    fn pending(&self) -> Pending {
        let image = &self.image;
        let of_threads = image.threads.iter().map(|thread| (thread.tid, thread.signals.clone()));
        Pending::of_image(&image.timers, &image.signals, of_threads)
    }

    fn resume_further(&self, script: &mut Script, thread: &ThreadImage) {
        restore::thread(script, &self.image, thread);
        script.must("resuming a thread", SCRIPT_RESUME, [thread.record, 0, 0, 0, 0, 0]);
    }

    /// Adds the making of threads, which may `resume` at once, side by side; returns those calls.
    fn spawn_threads(
        &self,
        batch: &mut Batch,
        threads: &[&ThreadImage],
        resume: bool,
    ) -> Vec<usize> {
        let script = batch.room(threads.len() * THREAD_CALLS, threads.len() * THREAD_BYTES);
        let spawn = |(number, thread): (u64, &&ThreadImage)| {
            let top = ARRIVAL_STACKS + number * ARRIVAL_STACK_BYTES;
            script.spawn(thread.tid.get(), top, |own| {
                if resume {
                    self.resume_further(own, thread);
                }
            })
        };
        (2..).zip(threads).map(spawn).collect()
    }

    /// Runs scripts of which the last makes threads by these calls; returns their host numbers when all wait.
    async fn await_threads(
        &self,
        hall: &Hall,
        mut batch: Batch,
        threads: &[&ThreadImage],
        calls: &[usize],
    ) -> Result<Vec<u32>, Refusal> {
        let script = batch.0.pop().ok_or(Refusal::Protocol)?;
        self.run_batch(hall, batch).await?;
        let outcome = self.node.run_script(hall, FIRST, &script, &self.particulars).await?;
        if threads.is_empty() {
            return Ok(Vec::new());
        }
        let made = calls.iter().map(|&call| {
            outcome
                .value(call)
                .ok()
                .and_then(|tid| u32::try_from(tid).ok())
                .ok_or(Refusal::Protocol)
        });
        let made: Vec<u32> = made.collect::<Result<_, _>>()?;
        loop {
            let parked = hall.parked();
            let is_there = |(tid, thread): (&u32, &&ThreadImage)| {
                parked.get(tid).is_some_and(|parked: &Parked| parked.tid == thread.tid.get())
            };
            if made.iter().zip(threads).all(is_there) {
                // Only now it shows whether their own calls have failed.
                return collect(hall, &script).map(|_| made);
            }
            if hall.has_ended() {
                return Err(Refusal::Ended);
            }
            hall.changed.notified().await;
        }
    }
}
