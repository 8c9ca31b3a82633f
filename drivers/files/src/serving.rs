//! The authority's node at work: on which thread a question is answered, and what is recalled before and after.
//!
//! ```text
//!  question ─► what others have changed is fetched ─► the authority answers ─► what others have cached is recalled ─► answer
//! ```
//!
//! Invariant: the threads of the mesh answer only what memory has.

use crate::{
    Files, RECALL_DEADLINE,
    authority::{Again, Done, Effort, Outcome, Served},
    faults, host,
    mapped::{Closed, filled_by, outgrown_ends},
    once::is_made_once,
    only_reads,
};
use bytes::{Buf, Bytes};
use dunix_guest_abi::tree;
use dunix_ids::{Ino, NodeId};
use dunix_volume::claims::Claim;
use dunix_wire::files::{
    Change, Errno, FileAnswer, FileCall, FileReply, FileRequest, Once, RECALLS_MAX, Recall, pack,
};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

/// What a node asks the authority.
pub(crate) struct Question {
    pub(crate) from: NodeId,
    /// It is not to be done twice.
    pub(crate) once: Option<Once>,
    pub(crate) request: FileRequest,
    pub(crate) payload: Bytes,
}

/// The directory whose [path](tree::PATH) a request asks for.
pub(crate) fn asked_for_path(request: &FileRequest) -> Option<Ino> {
    match request {
        FileRequest::Getxattr { ino, name } if name.0 == tree::PATH.to_bytes() => Some(*ino),
        _ => None,
    }
}

impl Files {
    /// Has the authority, which this node is, answer `from`.
    pub(crate) fn ask_authority(
        &self,
        question: Question,
        done: impl FnOnce(FileAnswer, Vec<u8>) + Send + 'static,
    ) {
        let Some(authority) = &self.0.authority else {
            return done(FileAnswer::of(Err(Errno::EIO)), Vec::new());
        };
        let Question { from, request, payload, .. } = &question;
        if !self.is_settled(*from, request) {
            return self.ask_settled(question, done);
        }
        if only_reads(request)
            && let Ok(outcome) = authority.answer(*from, request, payload, Effort::Prompt)
        {
            return self.conclude(*from, outcome, done);
        }
        self.ask_patiently(question, done);
    }

    /// As [`Files::ask_authority`], when others [have written back](crate::mapped) what they had changed, and unless it is about a program that
    /// [runs](crate::running).
    pub(crate) fn ask_settled(
        &self,
        question: Question,
        done: impl FnOnce(FileAnswer, Vec<u8>) + Send + 'static,
    ) {
        let files = self.clone();
        self.0.runtime.spawn(async move {
            if let Some(pause) = files.0.watches.pause_of(question.from, &question.request) {
                tokio::time::sleep(pause).await;
            }
            if files.changes_running(&question.request).await {
                return done(FileAnswer::of(Err(Errno::ETXTBSY)), Vec::new());
            }
            let closed = files.settle(question.from, &question.request).await;
            files.ask_on_thread(closed, question, done);
        });
    }

    /// As [`Files::ask_authority`], for what takes time.
    pub(crate) fn ask_patiently(
        &self,
        question: Question,
        done: impl FnOnce(FileAnswer, Vec<u8>) + Send + 'static,
    ) {
        self.ask_on_thread(Closed::default(), question, done);
    }

    /// The same, with files that stay closed meanwhile.
    fn ask_on_thread(
        &self,
        closed: Closed,
        question: Question,
        done: impl FnOnce(FileAnswer, Vec<u8>) + Send + 'static,
    ) {
        let threads = match question.request {
            FileRequest::Read { .. } => &self.0.read_threads,
            _ => &self.0.store_threads,
        };
        let files = self.clone();
        self.0.runtime.spawn_among(threads, move || files.ask_now(closed, question, done));
    }

    /// The same, on this thread.
    pub(crate) fn ask_now(
        &self,
        closed: Closed,
        question: Question,
        done: impl FnOnce(FileAnswer, Vec<u8>) + Send + 'static,
    ) {
        let Some(authority) = &self.0.authority else { return };
        let change = self.begin_change(&question.request, &closed);
        // Somebody may have mapped the file while this waited for a thread.
        if change.is_some() && !self.unwritten(question.from, &question.request).is_empty() {
            return self.ask_settled(question, done);
        }
        let Question { from, once, request, payload } = question;
        let watched = match request {
            FileRequest::Watch { ino } => self.watch(authority.store.as_ref(), from, ino),
            _ => Ok(()),
        };
        if self.0.watches.is_found_watched(&request) {
            return done(FileAnswer::of(Ok(FileReply::Bytes)), Vec::new());
        }
        if let Some(path) = asked_for_path(&request).and_then(|dir| authority.store.path(dir)) {
            return done(FileAnswer::of(Ok(FileReply::Bytes)), path);
        }
        let draft = self.draft(authority.store.as_ref(), from, &request);
        // Before the read: a mapping that ends meanwhile recalls no other pages, one that begins all.
        let fleeting = filled_by(&request)
            .filter(|ino| !authority.store.mappings(*ino, Some(from)).is_empty());
        let outcome = watched.and_then(|()| match once {
            Some(once) => authority.answer_once(from, once, &request, &payload),
            None => authority.answer(from, &request, &payload, Effort::Any),
        });
        drop(change);
        match outcome {
            Ok(mut outcome) => {
                let news = self.note_done(draft, from, &request, &outcome.answer);
                faults::reach(&request, "asked");
                outcome.at_once |= authority.is_recovering.load(Ordering::SeqCst);
                let ends = outgrown_ends(authority, from, &request, &outcome.answer);
                if from != self.0.me && !only_reads(&request) {
                    outcome.answer.room = Some(authority.room(from));
                    authority.anticipate(from, &request, &mut outcome.answer);
                    self.delegate(from, &request, &mut outcome.answer);
                    self.cede_new_file(from, &request, &mut outcome);
                }
                outcome.answer.drop_pages = fleeting.or(outcome.answer.drop_pages);
                self.open_and_conclude((closed, ends), from, outcome, move |answer, payload| {
                    drop(news);
                    done(answer, payload);
                });
            }
            Err(Again::After(grant)) => {
                let files = self.clone();
                self.0.runtime.spawn(async move {
                    files.recall_directory(grant).await;
                    files.ask_authority(Question { from, once, request, payload }, done);
                });
            }
            Err(Again::Without(claim)) => {
                let files = self.clone();
                self.0.runtime.spawn(async move {
                    files.recall_claim(claim).await;
                    files.ask_authority(Question { from, once, request, payload }, done);
                });
            }
            Err(Again::Unleased(opening)) => {
                let question = Question { from, once, request, payload };
                self.0.runtime.spawn(self.clone().ask_unleased(opening, question, done));
            }
            Err(Again::Closed(ino, lease)) => {
                let files = self.clone();
                self.0.runtime.spawn(async move {
                    done(files.lease_when_closed(from, ino, lease).await, Vec::new());
                });
            }
            // It takes whatever time it needs.
            Err(Again::Elsewhere) => {}
        }
    }

    /// Has the authority do what a node did by itself, and answer what it asks then.
    pub(crate) fn apply(
        &self,
        from: NodeId,
        (once, changes): (Once, Vec<Change>),
        then: Option<FileRequest>,
        mut payload: Bytes,
        done: impl FnOnce(FileAnswer, Vec<u8>) + Send + 'static,
    ) {
        let files = self.clone();
        self.at_store(move || {
            let Some(told) = files.redo(from, once, &changes, &mut payload) else {
                return tracing::warn!(%from, "malformed changes of files");
            };
            let Some(request) = then else { return files.conclude(from, told, done) };
            let number = once.number.saturating_add(changes.len() as u64);
            let once = is_made_once(&request).then_some(Once { number, ..once });
            let question = Question { from, once, request, payload };
            if told.recalls.is_empty() && files.is_settled(from, &question.request) {
                return files.ask_now(Closed::default(), question, done);
            }
            let next = files.clone();
            files.conclude(from, told, move |_, _| next.ask_authority(question, done));
        });
    }

    /// Makes changes in their order, and takes their payloads; `None`: one is missing.
    fn redo(
        &self,
        from: NodeId,
        first: Once,
        changes: &[Change],
        payloads: &mut Bytes,
    ) -> Option<Outcome> {
        let authority = self.0.authority.as_ref()?;
        let mut told = Outcome::of(FileReply::Done);
        for (earlier, change) in (0..).zip(changes) {
            match *change {
                Change::Released { handle } => self.release_at_authority(from, handle),
                Change::Made { ref request, bytes, ino: made, at } => {
                    let once = Once { number: first.number.saturating_add(earlier), ..first };
                    let later = changes.len() as u64 - earlier - 1;
                    let done =
                        Done { request, payload: payloads.get(..bytes as usize)?, made, at, later };
                    let draft = self.draft(authority.store.as_ref(), from, request);
                    let outcome = authority.redo(from, once, &done);
                    faults::reach(request, "told");
                    drop(self.note_done(draft, from, request, &outcome.answer));
                    told.recalls.extend(outcome.recalls);
                    payloads.advance(bytes as usize);
                }
            }
        }
        told.answer.room = Some(authority.room(from));
        Some(told)
    }

    /// As [`to_peer`], for a question that may open a file. From `due` on the asker waits no more, and would never close that.
    pub(crate) fn in_time(
        self,
        from: NodeId,
        due: Instant,
        reply: impl FnOnce(Vec<u8>, Vec<u8>) + Send + 'static,
    ) -> impl FnOnce(FileAnswer, Vec<u8>) + Send + 'static {
        move |answer: FileAnswer, payload: Vec<u8>| match &answer.result {
            Ok(late) if Instant::now() >= due && !late.handles().is_empty() => {
                let handles = late.handles();
                self.0.runtime.clone().spawn_blocking(move || {
                    handles.into_iter().for_each(|handle| self.release_at_authority(from, handle));
                    // An asker that was held up itself may still hear it.
                    to_peer(reply)(FileAnswer::of(Err(Errno::EIO)), Vec::new());
                });
            }
            _ => {
                let seen = self.0.authority.as_ref().map(|authority| authority.sightings(&answer));
                to_peer(reply)(FileAnswer { seen: seen.unwrap_or_default(), ..answer }, payload);
            }
        }
    }

    /// Has the authority do something that may block.
    pub(crate) fn have_done(
        &self,
        asker: NodeId,
        work: impl FnOnce(&Served) -> Outcome + Send + 'static,
        done: impl FnOnce(FileAnswer, Vec<u8>) + Send + 'static,
    ) {
        let files = self.clone();
        self.at_store(move || {
            if let Some(authority) = &files.0.authority {
                files.conclude(asker, work(authority), done);
            }
        });
    }

    /// Makes a file everybody's again. What a node tells later, which does not answer in time, still counts.
    pub(crate) async fn recall_claim(&self, claim: Claim) {
        self.recall_from(claim.node, vec![Recall::Delegation(claim.file.ino)]).await;
        if let Some(authority) = &self.0.authority {
            authority.claims().end(claim);
        }
    }

    /// As [`Files::conclude`], when those who map a file know its [end](outgrown_ends). It stays closed until then.
    fn open_and_conclude(
        &self,
        (closed, ends): (Closed, Vec<(NodeId, Recall)>),
        asker: NodeId,
        outcome: Outcome,
        done: impl FnOnce(FileAnswer, Vec<u8>) + Send + 'static,
    ) {
        if ends.is_empty() {
            drop(closed);
            return self.conclude(asker, outcome, done);
        }
        let files = self.clone();
        self.0.runtime.spawn(async move {
            files.recall(ends).await;
            drop(closed);
            files.conclude(asker, outcome, done);
        });
    }

    /// Gives an answer after the sync and the recalls that it depends on.
    pub(crate) fn conclude(
        &self,
        asker: NodeId,
        outcome: Outcome,
        done: impl FnOnce(FileAnswer, Vec<u8>) + Send + 'static,
    ) {
        if !self.must_await_disk(asker) {
            return self.answer_after_recalls(outcome, done);
        }
        let files = self.clone();
        self.0.runtime.spawn(async move {
            files.await_disk().await;
            files.answer_after_recalls(outcome, done);
        });
    }

    fn answer_after_recalls(
        &self,
        outcome: Outcome,
        done: impl FnOnce(FileAnswer, Vec<u8>) + Send + 'static,
    ) {
        let Outcome { answer, payload, recalls, at_once } = outcome;
        if recalls.is_empty() {
            return done(answer, payload);
        }
        let files = self.clone();
        if at_once {
            done(answer, payload);
            self.0.runtime.spawn(async move { files.recall(recalls).await });
        } else {
            self.0.runtime.spawn(async move {
                files.recall(recalls).await;
                done(answer, payload);
            });
        }
    }

    /// Has nodes forget, and waits until they did or are taken to be gone.
    pub(crate) async fn recall(&self, mut recalls: Vec<(NodeId, Recall)>) {
        let Some(authority) = &self.0.authority else { return };
        recalls.sort_unstable();
        recalls.dedup();
        let tasks: Vec<_> = recalls
            .chunk_by(|a, b| a.0 == b.0)
            .flat_map(|of_node| of_node.chunks(RECALLS_MAX))
            .map(|chunk| {
                let node = chunk[0].0;
                let recalls = chunk.iter().map(|&(_, recall)| recall).collect();
                let (files, store, chunk) =
                    (self.clone(), Arc::clone(&authority.store), chunk.to_vec());
                tokio::spawn(async move {
                    let begun = store.begin_recalls();
                    files.recall_from(node, recalls).await;
                    store.end_recalls(&chunk, begun);
                })
            })
            .collect();
        for task in tasks {
            // A task that panicked took the process with it.
            let _ = task.await;
        }
    }

    /// Returns whether the node has acknowledged it.
    pub(crate) async fn recall_from(&self, node: NodeId, recalls: Vec<Recall>) -> bool {
        let _awaited = self.awaiting(node);
        if node == self.0.me {
            let forgotten = tokio::time::timeout(RECALL_DEADLINE, self.forget(recalls)).await;
            if forgotten.is_err() {
                tracing::warn!(%node, "the kernel does not forget in time");
            }
            return forgotten.is_ok();
        }
        let call = pack(&FileCall::Recall(recalls), &[]);
        let acknowledged = self.0.link.call(node, call, RECALL_DEADLINE).await;
        if let Err(error) = &acknowledged {
            // Without a link the node cannot be told. Its requests are refused too until it is back.
            tracing::warn!(%node, %error, "a recall is not acknowledged");
        }
        acknowledged.is_ok()
    }
}

/// Returns what sends an answer to another node.
pub(crate) fn to_peer(
    reply: impl FnOnce(Vec<u8>, Vec<u8>) + Send,
) -> impl FnOnce(FileAnswer, Vec<u8>) + Send {
    |answer, payload| reply(pack(&FileAnswer { now: Some(host::now()), ..answer }, &[]), payload)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Durability, Earlier, LowerConfig, REQUEST_DEADLINE, VolumeConfig, loopback::Loopback,
    };
    use dunix_wire::files::{Caller, Name, OpenMode, unpack};
    use std::{fs, path::Path};

    const ME: NodeId = NodeId(1);
    const ASKER: NodeId = NodeId(2);

    async fn ask(files: &Files, request: FileRequest, due: Instant) -> Result<FileReply, Errno> {
        let (reply, replied) = tokio::sync::oneshot::channel::<Vec<u8>>();
        let done = files.clone().in_time(ASKER, due, move |body, _| reply.send(body).unwrap());
        let question = Question { from: ASKER, once: None, request, payload: Bytes::new() };
        files.ask_authority(question, done);
        let body = replied.await.unwrap();
        unpack::<FileAnswer>(&body).unwrap().0.result
    }

    fn tree_at(place: &Path) -> Files {
        let (lower, upper) = (place.join("lower"), place.join("upper"));
        fs::create_dir_all(&lower).unwrap();
        fs::create_dir_all(&upper).unwrap();
        let shown = LowerConfig::default();
        let volume = VolumeConfig {
            lower,
            upper,
            durability: Durability::Never,
            earlier: Earlier::Over,
            shown,
        };
        Files::with_link(Loopback::default().link(ME), ME, ME, Some(volume)).unwrap()
    }

    #[tokio::test]
    async fn reads_have_threads_of_their_own() {
        let place = tempfile::tempdir().unwrap();
        let files = tree_at(place.path());
        files.0.store_threads.forget_permits(usize::MAX);
        let request = FileRequest::Read { ino: Ino::ROOT, offset: 0, size: 1 };
        let question = Question { from: ASKER, once: None, request, payload: Bytes::new() };
        let (reply, replied) = tokio::sync::oneshot::channel();
        files.ask_patiently(question, move |_, _| reply.send(()).unwrap());
        tokio::time::timeout(REQUEST_DEADLINE, replied).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn what_is_opened_too_late_for_its_asker_is_closed() {
        let place = tempfile::tempdir().unwrap();
        let files = tree_at(place.path());

        let open = OpenMode { write: true, ..OpenMode::default() };
        let (name, caller) = (Name("file".into()), Caller { uid: 0, gid: 0, umask: 0 });
        let create = FileRequest::Create { parent: Ino::ROOT, name, mode: 0o644, open, caller };
        let ino = match ask(&files, create, Instant::now() + REQUEST_DEADLINE).await {
            Ok(FileReply::Created { attr, .. }) => attr.ino,
            other => panic!("{other:?}"),
        };
        let late = ask(&files, FileRequest::Open { ino, open }, Instant::now()).await;
        assert_eq!(late, Err(Errno::EIO));
        assert_eq!(files.0.authority.as_ref().unwrap().store.opens(ino), [(ASKER, true)]);
    }
}
