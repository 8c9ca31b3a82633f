//! One request of the kernel on its way to an answer.

use super::{
    Mount,
    circles::Asked,
    near::{Visit, ending},
    telling::{Heard, answer_of},
};
use crate::{
    Files, Question,
    authority::Effort,
    delegated::{Referred, Turn},
    held::{Changed, Leaving, Noted, take_leases},
    host,
    mapped::{Closed, data_of, is_written_back},
    sizes::{Doubt, Effect},
};
use bytes::Bytes;
use dunix_fuse::Reply;
use dunix_guest_abi::tree;
use dunix_ids::{Ino, VolumeId};
use dunix_transport::cause;
use dunix_wire::files::{
    Attr, Errno, FileAnswer, FileReply, FileRequest, Lease, Name, Offer, OpenMode, OwnFile,
    PAYLOAD_BYTES_MAX, Recall,
};
use std::{
    sync::{Arc, PoisonError, atomic::Ordering},
    time::Duration,
};
use tracing::Instrument;

/// How long a node keeps what it has read of a file that another writes to by a mapping.
const READ_PAGES_LIVE: Duration = Duration::from_millis(1);

/// How often it is looked whether somebody is being killed who waits for an authority that rests.
const LOOK_FOR_KILLS: Duration = Duration::from_millis(500);

/// A claim that takes longer waits for a node that the change may have nothing to do with.
const CLAIMED_WITHIN: Duration = Duration::from_millis(200);

/// One request on its way.
pub(super) struct Errand {
    pub(super) mount: Arc<Mount>,
    pub(super) reply: Reply,
    pub(super) recalls_before: u64,
    /// See [`Noted`].
    pub(super) opening: Option<(Option<Ino>, OpenMode)>,
    /// Whose extended attributes it changes.
    pub(super) dressing: Option<Ino>,
    /// See [`Noted`].
    pub(super) naming: Option<(Ino, Name)>,
    /// The name that it takes away.
    pub(super) leaving: Option<Leaving>,
    /// Whether a watch is about to begin, which is not to hear of what was before.
    pub(super) watches: bool,
    /// Whether it reads data.
    pub(super) reads: bool,
    pub(super) reads_symlink: bool,
    /// Whether it has asked for the rights of a [passage](super::passages).
    pub(super) passes: bool,
    /// The directory that it lists.
    pub(super) lists: Option<Ino>,
    /// Whether it [cuts](crate::mapped::cuts) a file.
    pub(super) cuts: bool,
    /// How long its file was to the kernel at most when it was asked, if attributes answer it.
    pub(super) bytes_before: u64,
    pub(super) effect: Option<(Ino, Effect)>,
    /// Offset and length of what it writes.
    pub(super) writes: Option<(u64, u64)>,
    /// Those of the file that it writes, if they were known and it is the tree's: a host dates changes by itself.
    pub(super) attr_before: Option<Attr>,
    pub(super) changed: Option<Changed>,
    /// This node's own changes when it was asked.
    pub(super) changes_before: u64,
    /// Given up just before the answer is passed on.
    pub(super) changing: Option<Changing>,
    pub(super) _asked: Option<Asked>,
}

/// Marks directories as being changed, until the answer is given.
pub(super) struct Changing {
    mount: Arc<Mount>,
    dirs: Vec<Ino>,
    _asked: Asked,
}

impl Errand {
    /// Asks the authority of this very node, on this thread if it can be quick.
    pub(super) fn run_here(
        self,
        (files, visit): (&Files, Option<Visit>),
        request: FileRequest,
        payload: &[u8],
    ) {
        let me = files.0.me;
        let change = files.begin_change(&request, &Closed::default());
        if !files.is_settled(me, &request) {
            let payload = Bytes::copy_from_slice(payload);
            let done = ending(visit, self.in_time(&request));
            return files.ask_settled(Question { from: me, once: None, request, payload }, done);
        }
        let quick = files
            .0
            .authority
            .as_ref()
            .map(|authority| authority.answer(me, &request, payload, Effort::Prompt));
        drop(change);
        match quick {
            Some(Ok(outcome)) => {
                let done = ending(visit, move |answer, data| self.finish(answer, &data));
                files.conclude(me, outcome, done);
            }
            _ => {
                let payload = Bytes::copy_from_slice(payload);
                self.ask_store((files, visit), Question { from: me, once: None, request, payload });
            }
        }
    }

    /// The same, of what memory does not have.
    fn ask_store(self, (files, visit): (&Files, Option<Visit>), question: Question) {
        let is_long = match question.request {
            FileRequest::Fsync { .. }
            | FileRequest::Read { .. }
            | FileRequest::Fallocate { .. } => true,
            FileRequest::CopyRange { length, .. } if length > PAYLOAD_BYTES_MAX as u64 => true,
            // It has all of the file copied from the lower.
            ref other => {
                let authority = files.0.authority.as_ref();
                authority.is_some_and(|it| it.store.copies_up()) && data_of(other).next().is_some()
                    || is_written_back(other)
            }
        };
        let hasty = if is_long { None } else { self.mount.asking.try_begin() };
        let done = ending(visit, self.in_time(&question.request));
        let Some(hasty) = hasty else { return files.ask_patiently(question, done) };
        files.ask_now(Closed::default(), question, move |answer, payload| {
            drop(hasty);
            done(answer, payload);
        });
    }

    /// Asks the authority's node, unless this one can answer.
    pub(super) fn run_there(mut self, request: FileRequest, payload: &[u8]) {
        if let Some(attr) = self.known_folder(&request) {
            let entry = FileReply::Entry(attr, Lease { attr: true, entry: true });
            return self.finish(FileAnswer::of(Ok(entry)), &[]);
        }
        let mount = Arc::clone(&self.mount);
        let offer = mount.delegated().take_offer(&request);
        if let Some(offer) = offer {
            return self.run_after_claim(offer, request, payload.to_vec());
        }
        let opens = |ino| mount.held().opens.count(ino);
        let turn = mount.with_delegated(|delegated| {
            delegated.answer(request, payload, self.attr_before.as_ref(), opens)
        });
        let files = &mount.files.0;
        match turn {
            Turn::Here(answer, payload, None) => self.finish(answer, &payload),
            Turn::Here(answer, payload, Some(call)) => {
                files.runtime.spawn(async move {
                    let mount = Arc::clone(&self.mount);
                    let told = async move { mount.tell(call, None).await };
                    // It is done, whatever becomes of its maker.
                    let _ = unless_killed(&self.mount.files, self.reply.asker(), told).await;
                    self.finish(answer, &payload);
                });
            }
            Turn::Authority(mut referred) => {
                // Only guests have a shim, and only their mounts a porch.
                if let FileRequest::Getattr { ino } = referred.request
                    && files.volume == VolumeId::TREE
                    && files.porch.get().is_some()
                    && mount.held().passages.has(ino)
                {
                    (referred.request, self.passes) = (FileRequest::Rights { ino }, true);
                }
                if let Some(listener) = files.questions.get() {
                    listener(self.reply.asker(), mount.files.authority_node());
                }
                let span =
                    cause::begin(files.me, format_args!("a program asks: {:?}", referred.request));
                let asked = self.refer(referred, Bytes::copy_from_slice(payload));
                files.runtime.spawn_eagerly(asked.instrument(span));
            }
        }
    }

    /// What a look-up finds, if that is [lent](super::folders). Only in the tree: of a host's directory not all changes are recalled.
    fn known_folder(&self, request: &FileRequest) -> Option<Attr> {
        let FileRequest::Lookup { parent, name } = request else { return None };
        let is_tree = self.mount.files.0.volume == VolumeId::TREE;
        is_tree.then(|| self.mount.held().folder(*parent, name))?
    }

    /// A change waits for the claim of a directory, which it would overtake.
    fn run_after_claim(mut self, offer: Offer, request: FileRequest, payload: Vec<u8>) {
        // Recalls of names can wait for it as long as it has not been asked for.
        self.changing = None;
        let runtime = self.mount.files.0.runtime.clone();
        let claimed = runtime.spawn(Arc::clone(&self.mount).claim_directory(offer));
        runtime.spawn(async move {
            let _ = tokio::time::timeout(CLAIMED_WITHIN, claimed).await;
            self.changing = Changing::of(&self.mount, &request);
            self.run_there(request, &payload);
        });
    }

    /// Has the authority answer.
    async fn refer(self, referred: Referred, payload: Bytes) {
        let shareable = self.opening.and_then(|(ino, open)| {
            ino.filter(|ino| open.only_reads() && self.mount.is_unopened_and_lent(*ino))
        });
        let mut lead = None;
        if let Some(ino) = shareable {
            lead = self.mount.openers.lead_or_wait(ino).await;
            if let Some(opened) = self.mount.open_here(&referred.request) {
                return self.reply.send(Ok(opened), &[]);
            }
        }
        let (answer, data) =
            answer_of(ask(&self.mount, self.reply.asker(), &referred, &payload).await);
        let data = self.mount.delegated().answered((&referred, &payload), &answer, &data);
        self.finish(answer, data);
        drop(lead);
    }

    /// Passes an answer on, when the kernel has the [rights](super::rights) that it tells of.
    pub(super) fn finish(self, answer: FileAnswer, payload: &[u8]) {
        if let Ok(FileReply::Attr(attr, _)) = answer.result {
            if self.changed.is_some() {
                // A kernel ignores no answer to its own change.
                self.mount.held().rights.note(&attr, true);
            } else if self.mount.may_misjudge(&self.reply, &attr) {
                let runtime = self.mount.files.0.runtime.clone();
                runtime.spawn(async move {
                    Arc::clone(&self.mount).teach_rights(attr.ino, attr.kind).await;
                    self.pass_on(answer, &[]);
                });
                return;
            }
        }
        self.pass_on(answer, payload);
    }

    /// Passes an answer on, after this node's own pages were dropped if it says so. Those that it reads are locked until then,
    /// and are used before they go; those of a file that it cuts are the kernel's to drop.
    fn pass_on(mut self, answer: FileAnswer, payload: &[u8]) {
        if let Some(ino) = answer.unnamed {
            self.mount.begin_recall(&[Recall::Attr(ino)]);
            // An open counts as recalled, so that it is not kept.
            if self.opening.is_none() {
                self.recalls_before += 1;
            }
            self.mount.give_back_open(ino);
        }
        if self.watches {
            let mount = Arc::clone(&self.mount);
            return mount.reporter.when_reported(move || self.reply.send(answer.result, &[]));
        }
        if let Ok(FileReply::Attr(attr, _)) = answer.result
            && let Some(doubt) = self.mount.doubt_size(&self.reply, &attr, self.bytes_before)
        {
            let runtime = self.mount.files.0.runtime.clone();
            if doubt == Doubt::TooLong {
                runtime.spawn(async move {
                    Arc::clone(&self.mount).teach_cut(attr).await;
                    self.give(answer, &[]);
                });
            } else {
                runtime.spawn_blocking(move || {
                    self.mount.tell_growth(attr.ino, attr.size);
                    self.give(answer, &[]);
                });
            }
            return;
        }
        if let Some(end) = self.take_missed_end(payload) {
            let (runtime, payload) = (self.mount.files.0.runtime.clone(), payload.to_vec());
            runtime.spawn_blocking(move || {
                self.mount.drop_inode(end);
                self.pass_on(answer, &payload);
            });
            return;
        }
        let Some(ino) = answer.drop_pages.filter(|_| !self.cuts && !self.reply.is_uncached())
        else {
            return self.give(answer, payload);
        };
        if self.reads {
            let mount = Arc::clone(&self.mount);
            self.give(answer, payload);
            mount.files.0.runtime.clone().spawn(async move {
                tokio::time::sleep(READ_PAGES_LIVE).await;
                let drop = move || mount.drop_inode(Recall::Fleeting(ino));
                // It ends with the runtime.
                let _ = tokio::task::spawn_blocking(drop).await;
            });
            return;
        }
        if let Some(hasty) = self.mount.dropping.try_begin() {
            self.mount.drop_own_pages(ino, self.writes);
            drop(hasty);
            return self.give(answer, payload);
        }
        let payload = payload.to_vec();
        let runtime = self.mount.files.0.runtime.clone();
        runtime.spawn_blocking(move || {
            self.mount.drop_own_pages(ino, self.writes);
            self.give(answer, &payload);
        });
    }

    /// What the kernel has to hear before a mapping gets these pages, or it would not write all of them back.
    fn take_missed_end(&self, pages: &[u8]) -> Option<Recall> {
        let (ino, Effect::Reads { offset, .. }) = self.effect? else { return None };
        let end = offset.saturating_add(pages.len() as u64);
        let fills = !pages.is_empty() && !self.reply.is_uncached();
        (fills && self.mount.held().sizes.note_fill(ino, offset, end))
            .then_some(Recall::End(ino, end))
    }

    pub(super) fn give(mut self, answer: FileAnswer, payload: &[u8]) {
        if self.reads_symlink
            && let Some(listener) = self.mount.files.0.symlinks.get()
        {
            listener(payload);
        }
        if let Some(ino) = self.dressing {
            self.mount.forget_bare(ino);
        }
        let recalls = self.mount.recalls.read().unwrap_or_else(PoisonError::into_inner);
        let recalled = *recalls != self.recalls_before;
        // Also of one that failed: it may have changed something all the same.
        let changes = match self.changed {
            None => {
                for attr in answer.after.iter().filter(|_| !recalled) {
                    self.mount.held().renew(attr, self.changes_before);
                }
                self.changes_before
            }
            Some(changed) => {
                self.mount.held().note_change(changed, self.changes_before, &answer, recalled)
            }
        };
        let (mut result, mut overtaken) = (answer.result, Vec::new());
        if let Ok(reply) = &mut result {
            if let FileReply::Delegated { attr, lease, .. } = *reply {
                *reply = FileReply::Entry(attr, lease);
            }
            if let (FileReply::Entries { lease, .. }, Some(dir)) = (&*reply, self.lists) {
                self.mount.note_entries(dir, *lease, recalled);
            }
            if recalled {
                take_leases(reply);
            }
            let held = &mut *self.mount.held();
            if let Some((ino, effect)) = self.effect {
                held.sizes.note_effect(ino, effect, payload.len() as u64, recalled);
                if let (Effect::Reads { offset, .. }, false) = (effect, self.reply.is_uncached()) {
                    held.opens.note_fill(ino, offset, payload.len() as u64);
                }
            }
            if let (FileReply::Attr(attr, _), true) = (&mut *reply, self.reply.is_binding()) {
                if recalled && !self.cuts {
                    attr.size = held.sizes.with_growth(attr.ino, attr.size);
                }
                held.sizes.note_binding(attr.ino, attr.size, recalled);
            }
            if let FileReply::Attr(attr, _) | FileReply::Entry(attr, _) = &*reply {
                self.mount.heed_emptying(&mut held.sizes, attr, &mut self.reply);
            }
            if let (FileReply::Done, Some(leaving)) = (&*reply, self.leaving) {
                held.note_leaving(&leaving);
                if recalled {
                    // No answer can take a lease from what the kernel moves to another name.
                    overtaken.extend(self.naming.clone());
                    if let Leaving::Exchanged(dir, name) = leaving {
                        overtaken.push((dir, name));
                    }
                }
            }
            let (opening, naming, passes) = (self.opening, self.naming, self.passes);
            held.note(reply, Noted { opening, naming, changes, passes, recalled });
            if let (FileReply::Attr(attr, Lease { attr: true, .. }), true) = (reply, passes) {
                attr.blocks |= tree::OLD_TIMES;
            }
            if held.is_full() && !self.mount.emptying.swap(true, Ordering::Relaxed) {
                let mount = Arc::clone(&self.mount);
                self.mount.files.0.runtime.spawn_blocking(move || {
                    mount.forget_all();
                    mount.emptying.store(false, Ordering::Relaxed);
                });
            }
        }
        if let (Ok(reply), Some(opening), None) =
            (&result, self.opening, &self.mount.files.0.authority)
        {
            note_opened(&self.mount, reply, opening);
        }
        if let (Err(Errno::EIO | Errno::EINTR), Some(changing)) = (&result, &self.changing) {
            changing.forget_listings();
        }
        if result == Err(Errno::ESTALE) {
            // The kernel walks the path once more, and only once: the recall of a name on it may be on its way.
            self.mount.held().changes.doubt_names();
        }
        // Whoever acts on the answer may cause the next recall: it must find this change ended.
        drop(self.changing);
        if matches!(result, Ok(FileReply::Written(_) | FileReply::Appended { .. })) {
            // It lends nothing, and may be followed by a question.
            drop(recalls);
        }
        if let Some(ino) = answer.drop_pages.filter(|_| self.reads && !self.reply.is_uncached()) {
            // One step. Noted earlier, the write-back that this read has caused would make the kernel ignore the size in the answer;
            // later, the note could outlive the next recall of the pages, and their end would do that to another read.
            let mut held = self.mount.held();
            held.fleeting.insert(ino);
            return self.reply.send(result, payload);
        }
        self.reply.send(result, payload);
        for (dir, name) in overtaken {
            // It waits until the kernel has let go of the directory.
            let mount = Arc::clone(&self.mount);
            self.mount.files.0.runtime.spawn_blocking(move || mount.expire(dir, &[name.0]));
        }
    }
}

/// Asks the authority's node for a thread; if it matters, after that knows what this node did by itself.
async fn ask(mount: &Arc<Mount>, thread: u32, referred: &Referred, payload: &Bytes) -> Heard {
    let (request, after_changes) = (&referred.request, referred.after_changes);
    if let Some(plan) = mount.plan(request) {
        let (asker, request) = (Arc::clone(mount), request.clone());
        let fetched = async move {
            if after_changes {
                asker.tell_changes().await;
            }
            asker.prefetch(request, plan).await
        };
        let after = unless_killed(&mount.files, thread, fetched).await??;
        if let Some((reply, data)) = mount.delegated().prefetched.take(&referred.request) {
            return Ok((FileAnswer { after, ..FileAnswer::of(Ok(reply)) }, data.into()));
        }
    }
    if after_changes {
        let (teller, request, payload) = (Arc::clone(mount), request.clone(), payload.clone());
        let told = async move {
            let heard = teller.tell_before(&request, &payload).await;
            Unheard { mount: teller, heard }
        };
        let mut told = unless_killed(&mount.files, thread, told).await?;
        if let Some(heard) = told.heard.take() {
            return heard;
        }
    }
    // Another thread may have failed to tell them meanwhile.
    if let Some(errno) = mount.delegated().loss_for(request) {
        return Err(errno);
    }
    let looks_up = matches!(request, FileRequest::Lookup { .. });
    let written = if looks_up { mount.delegated().written() } else { Vec::new() };
    let asked = async {
        match mount.read_ahead(request).await {
            Some(data) => Ok((FileAnswer::of(Ok(FileReply::Bytes)), data)),
            None => mount.ask_there(request, payload).await,
        }
    };
    let heard = tokio::select! {
        heard = asked => heard?,
        () = killed_in_vain(&mount.files, thread) => return Err(Errno::EINTR),
    };
    // Only now it is known which file a name means.
    if matches!(heard.0.result, Ok(FileReply::Entry(attr, _)) if written.contains(&attr.ino)) {
        mount.tell_changes().await;
        return mount.ask_there(request, payload).await;
    }
    Ok(heard)
}

/// An answer that may come when its asker has been killed. Unless it is taken, what it has opened is closed.
struct Unheard {
    mount: Arc<Mount>,
    heard: Option<Heard>,
}

impl Drop for Unheard {
    fn drop(&mut self) {
        if let Some(Ok((answer, _))) = &self.heard {
            self.mount.close_unheard(answer);
        }
    }
}

fn note_opened(mount: &Mount, reply: &FileReply, (ino, mode): (Option<Ino>, OpenMode)) {
    let file = match (reply, ino) {
        (&FileReply::Opened { handle, .. }, Some(ino)) => OwnFile { ino, handle },
        (&FileReply::Created { attr, handle, .. }, _) => OwnFile { ino: attr.ino, handle },
        _ => return,
    };
    let mut delegated = mount.delegated();
    let opens = mount.held().opens.count(file.ino);
    delegated.opened(file, mode, opens);
}

/// Has a thread wait for what is not given up half way. That goes on without one that is [killed](killed_in_vain).
///
/// # Errors
/// `EINTR` then.
async fn unless_killed<T: Send + 'static>(
    files: &Files,
    thread: u32,
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, Errno> {
    let mut work = Box::pin(work);
    tokio::select! {
        done = &mut work => Ok(done),
        () = killed_in_vain(files, thread) => {
            files.0.runtime.spawn(work);
            Err(Errno::EINTR)
        }
    }
}

/// Waits until a thread is being killed that still waits for the authority to come back: it ends when it has an answer.
async fn killed_in_vain(files: &Files, thread: u32) {
    while !(files.awaits_authority() && host::is_being_killed(thread)) {
        files.0.looks.wait(&files.0.runtime, LOOK_FOR_KILLS).await;
    }
}

impl Changing {
    pub(super) fn of(mount: &Arc<Mount>, request: &FileRequest) -> Option<Changing> {
        let dirs = match request {
            FileRequest::Mknod { parent, .. }
            | FileRequest::Mkdir { parent, .. }
            | FileRequest::Symlink { parent, .. }
            | FileRequest::Link { parent, .. }
            | FileRequest::Unlink { parent, .. }
            | FileRequest::Rmdir { parent, .. }
            | FileRequest::Create { parent, .. } => vec![*parent],
            FileRequest::Rename { parent, new_parent, .. } => vec![*parent, *new_parent],
            _ => return None,
        };
        let mut held = mount.held();
        for dir in &dirs {
            *held.changing.entry(*dir).or_default() += 1;
            if held.listed.contains(dir) {
                // The kernel looks for its own changes only at the start of a listing that is whole. One that gets whole later
                // would serve who has begun after the change.
                held.listings.doubt(*dir);
            }
        }
        drop(held);
        Some(Changing { mount: Arc::clone(mount), dirs, _asked: mount.unanswered.note_change() })
    }

    /// The change may have had its effect, and the kernel takes it to have failed.
    fn forget_listings(&self) {
        for &dir in &self.dirs {
            let mount = Arc::clone(&self.mount);
            self.mount.files.0.runtime.spawn_blocking(move || mount.forget_listing(dir));
        }
    }
}

impl Drop for Changing {
    fn drop(&mut self) {
        let mut held = self.mount.held();
        for dir in &self.dirs {
            if let Some(count) = held.changing.get_mut(dir) {
                *count -= 1;
                if *count == 0 {
                    held.changing.remove(dir);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::loopback::Loopback;
    use dunix_ids::NodeId;
    use std::time::Instant;

    #[tokio::test]
    async fn what_is_opened_for_nobody_is_not_reclaimed() {
        let (me, runtime) = (NodeId(2), tokio::runtime::Handle::current());
        let link = Loopback::default().link(me);
        let files = Files::of_volume(VolumeId(1), link, runtime, me, NodeId(1), None);
        let mount = Arc::new(Mount::new(files));
        let open = FileRequest::Open { ino: Ino(9), open: OpenMode::READ };
        let mut answer = FileAnswer::of(Ok(FileReply::Opened { handle: 1, cached: false }));
        mount.keep_for_successor([&open], Instant::now(), &mut answer);
        assert_eq!(mount.held().opens.list().len(), 1);
        drop(Unheard { mount: Arc::clone(&mount), heard: Some(Ok((answer, Bytes::new()))) });
        assert!(mount.held().opens.list().is_empty());
    }
}
