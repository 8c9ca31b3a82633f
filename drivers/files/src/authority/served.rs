//! What is the same for all kinds of volumes: files that a node has to itself, leases, quotas, and whether there is room for what it writes to them.
//!
//! ```text
//!  question ──► another node has its file? ──no──► or a lease that it breaks? ──no──► [`Quotas`] ──► [`Serve`]
//!                          └──yes──► [`Again::Without`]        └──yes──► [`Again::Unleased`]
//! ```
//!
//! Invariant: no answer shows a file without what another node has written to it by itself.

use super::{Again, Done, Effort, Outcome, Serve, door::Door, quotas::Quotas};
use crate::{
    held::{changes, may_be_half_done},
    lock,
    mapped::{data_of, is_written_back},
};
use dunix_ids::{Ino, NodeId};
use dunix_volume::{Claims, Leases, Losses, leases::NotGranted};
use dunix_wire::files::{
    Errno, Fetched, FileAnswer, FileLease, FileReply, FileRequest, Kind, Once, Opening, OwnFile,
    Recall, Room, Sighting,
};
use std::{
    sync::{Arc, Mutex, MutexGuard, atomic::AtomicBool},
    time::{Duration, Instant},
};
use tokio::sync::Notify;

/// With fewer bytes free, or room for fewer files, each write is asked for.
const BYTES_FREE_MIN: u64 = 256 << 20;
const FILES_FREE_MIN: u64 = 1 << 14;
/// How long it is taken to last until others have filled so much, milliseconds; and any more.
const FILLED_IN_MS: u16 = 100;
const FILLED_IN_MS_MAX: u16 = 2000;
/// How long it is known what is free.
const ROOM_KNOWN: Duration = Duration::from_millis(10);
/// How long each write is asked for after one was lost.
const SHORT_AFTER_LOSS: Duration = Duration::from_secs(1);

/// A volume that this node serves.
pub(crate) struct Served {
    pub(crate) store: Arc<dyn Serve>,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) door: Door,
    /// An open has ended.
    pub(crate) released: Notify,
    /// Mounts tell a successor what they have. Their calls wait until that is over, and recalls may wait for those.
    pub(crate) is_recovering: AtomicBool,
    claims: Mutex<Claims>,
    /// Locked before the store's state where both are.
    leases: Mutex<Leases>,
    losses: Mutex<Losses<NodeId>>,
    /// How many times the least that is ample the store has free, and until when that is taken to be so.
    margins: Mutex<(u64, Instant)>,
}

impl Served {
    /// May block.
    pub(crate) fn new(me: NodeId, store: Arc<dyn Serve>) -> Arc<Served> {
        let margins = Mutex::new((0, Instant::now()));
        let quotas = Quotas::of(me, Arc::clone(&store));
        Arc::new(Served {
            store,
            quotas,
            door: Door::default(),
            released: Notify::new(),
            is_recovering: AtomicBool::new(false),
            claims: Mutex::default(),
            leases: Mutex::default(),
            losses: Mutex::default(),
            margins,
        })
    }

    /// [`Serve::answer`].
    pub(crate) fn answer(
        &self,
        from: NodeId,
        request: &FileRequest,
        payload: &[u8],
        effort: Effort,
    ) -> Result<Outcome, Again> {
        // Before quotas ask the store: no deadline ends that wait yet.
        if effort == Effort::Prompt && self.store.defers(request) {
            return Err(Again::Elsewhere);
        }
        self.unclaimed((from, request, payload), None, || {
            self.store.answer(from, request, payload, effort)
        })
    }

    /// [`Serve::answer_once`].
    pub(crate) fn answer_once(
        &self,
        from: NodeId,
        once: Once,
        request: &FileRequest,
        payload: &[u8],
    ) -> Result<Outcome, Again> {
        self.unclaimed((from, request, payload), Some(once), || {
            self.store.answer_once(from, once, request, payload)
        })
    }

    /// Answers while no other node has what is asked about.
    fn unclaimed(
        &self,
        (from, request, payload): (NodeId, &FileRequest, &[u8]),
        once: Option<Once>,
        answer: impl FnOnce() -> Result<Outcome, Again>,
    ) -> Result<Outcome, Again> {
        let mut claims = self.claims();
        claims.enter(from, request).map_err(Again::Without)?;
        let ends = claims.ends();
        drop(claims);
        let answer = || answer().map(|outcome| self.recalling_if_failed(from, request, outcome));
        let outcome = self.unleased(from, request, || {
            let lost = lock(&self.losses).report(from, request);
            match lost {
                // All else is synced.
                Some(errno) if *request == FileRequest::Syncfs => {
                    answer().map(|_| Outcome::failed(errno))
                }
                Some(errno) => Ok(Outcome::failed(errno)),
                // It is counted already, and may have taken the last room.
                None if once.is_some_and(|once| self.store.has_made(from, once)) => {
                    self.quotas.book(from, request, answer)
                }
                None => self.quotas.guard((from, request, payload), answer),
            }
        });
        let mut claims = self.claims();
        claims.leave(from, request);
        let mut outcome = outcome?;
        if let [(node, Recall::Attr(ino))] = outcome.recalls[..]
            && node == from
            && request.takes_name()
        {
            (outcome.recalls, outcome.answer.unnamed) = (Vec::new(), Some(ino));
        }
        // Only now it is known which file a name means.
        if let (FileRequest::Lookup { .. }, Ok(FileReply::Entry(attr, lease))) =
            (request, &mut outcome.answer.result)
            && attr.kind == Kind::File
        {
            if let Some(claim) = claims.against(from, attr.ino) {
                return Err(Again::Without(claim));
            }
            lease.attr &= claims.ends() == ends;
        }
        Ok(outcome)
    }

    /// Adds the recalls of a change that the store may have made in part.
    fn recalling_if_failed(
        &self,
        from: NodeId,
        request: &FileRequest,
        outcome: Outcome,
    ) -> Outcome {
        if !may_be_half_done(request, &outcome.answer) {
            return outcome;
        }
        let changed = self.store.failed(from, request);
        let outcome = Outcome { at_once: is_written_back(request), ..outcome };
        match data_of(request).last() {
            Some(ino) => outcome.changing(ino, changed),
            None => outcome.recalling(changed.recalls),
        }
    }

    /// Answers while no other node has a lease that would be broken.
    fn unleased(
        &self,
        from: NodeId,
        request: &FileRequest,
        answer: impl FnOnce() -> Result<Outcome, Again>,
    ) -> Result<Outcome, Again> {
        if let FileRequest::Lease { ino, lease } = *request {
            return self.lease(from, ino, lease).map_err(|_| Again::Closed(ino, lease));
        }
        let Some(opening) = request.opening() else {
            return answer().map(|outcome| self.unless_leased(from, request, outcome));
        };
        if !self.leases().try_enter(from, opening) {
            return Err(Again::Unleased(opening));
        }
        let outcome = answer();
        self.leases().leave(from, opening);
        outcome
    }

    /// Takes back an open of a file that was to be made, if another node has been faster and has a lease of it already.
    fn unless_leased(&self, from: NodeId, request: &FileRequest, mut outcome: Outcome) -> Outcome {
        if let (FileRequest::Create { open, .. }, &Ok(FileReply::Created { attr, handle, .. })) =
            (request, &outcome.answer.result)
        {
            let opening = Opening { ino: attr.ino, writes: open.write || open.truncate };
            let is_leased = self.leases().against(from, opening).next().is_some();
            if is_leased {
                self.store.release(from, handle);
                outcome.answer.result = Err(Errno::EAGAIN);
            }
        }
        outcome
    }

    /// Records a lease of a node's kernel.
    ///
    /// # Errors
    /// The nodes whose opens are in its way.
    pub(crate) fn lease(
        &self,
        from: NodeId,
        ino: Ino,
        lease: FileLease,
    ) -> Result<Outcome, Vec<NodeId>> {
        let mut leases = self.leases();
        match leases.grant((ino, from), lease, &self.store.opens(ino)) {
            Ok(()) => Ok(Outcome::bytes(Vec::new())),
            Err(NotGranted::Full) => Ok(Outcome::failed(Errno::ENOLCK)),
            Err(NotGranted::Open(nodes)) => Err(nodes),
        }
    }

    /// Gives a node a file to itself, if no other one uses it. May block.
    pub(crate) fn claim(&self, from: NodeId, file: OwnFile) -> Outcome {
        let claim = self.claims().grant(from, file);
        let Some(claim) = claim else { return Outcome::failed(Errno::EBUSY) };
        let look = FileRequest::Getattr { ino: file.ino };
        if let Ok(outcome) = self.store.answer(from, &look, &[], Effort::Any)
            && let Some(recalls) = self.store.cede(from, file)
        {
            return outcome.recalling(recalls);
        }
        self.claims().end(claim);
        Outcome::failed(Errno::EBUSY)
    }

    /// Does what a node did by itself. May block.
    pub(crate) fn redo(&self, from: NodeId, once: Once, done: &Done<'_>) -> Outcome {
        let outcome = self.quotas.book(from, done.request, || self.store.redo(from, once, done));
        let outcome = outcome.unwrap_or_else(|_| Outcome::failed(Errno::EIO));
        let errno = match outcome.answer.result {
            Ok(FileReply::Written(bytes) | FileReply::Appended { bytes, .. })
                if (bytes as usize) < done.payload.len() =>
            {
                Errno::ENOSPC
            }
            Ok(_) => return outcome,
            Err(errno) => errno,
        };
        tracing::warn!(%from, ?errno, request = ?done.request, "what a node did cannot be done here");
        done.request.inodes().for_each(|ino| lock(&self.losses).note(from, ino, errno));
        if data_of(done.request).next().is_some() {
            *lock(&self.margins) = (0, Instant::now() + SHORT_AFTER_LOSS);
        }
        // Its node has counted it for the attributes.
        outcome.recalling(data_of(done.request).map(|ino| (from, Recall::Attr(ino))))
    }

    /// Adds to the answer to another node's change what its kernel is about to ask. May block.
    pub(crate) fn anticipate(&self, from: NodeId, request: &FileRequest, answer: &mut FileAnswer) {
        if !changes(request) || matches!(answer.result, Err(_) | Ok(FileReply::Attr(..))) {
            return;
        }
        for ino in request.inodes().filter(|ino| self.store.renews_attr(*ino, from)) {
            if answer.after.iter().all(|attr| attr.ino != ino)
                && let Ok(look) = self.answer(from, &FileRequest::Getattr { ino }, &[], Effort::Any)
                && let Ok(FileReply::Attr(attr, lease)) = look.answer.result
                && lease.attr
            {
                answer.after.push(attr);
            }
        }
    }

    /// What the numbers in an answer stand for.
    pub(crate) fn sightings(&self, answer: &FileAnswer) -> Vec<Sighting> {
        let mut seen = Vec::new();
        let mut see = |ino: Ino| seen.extend(self.store.sighting(ino));
        match &answer.result {
            Ok(
                FileReply::Entry(attr, _)
                | FileReply::Attr(attr, _)
                | FileReply::Created { attr, .. },
            ) => see(attr.ino),
            Ok(FileReply::Fetched(all)) => {
                for fetched in all {
                    if let Fetched::Name(attr, _) = fetched {
                        see(attr.ino);
                    }
                }
            }
            _ => answer.displaced.iter().flatten().copied().for_each(see),
        }
        seen
    }

    /// The open files that a successor would not find, and who has them.
    pub(crate) fn nameless_opens(&self) -> Vec<(NodeId, Ino)> {
        let is_found = |ino: Ino| {
            self.store.path(ino).is_some()
                && self.store.sighting(ino).is_none_or(|seen| seen.name.is_some())
        };
        let all = self.store.all_opens().into_iter().map(|(ino, node, _)| (node, ino));
        all.filter(|(_, ino)| !is_found(*ino)).collect()
    }

    /// Syncs what is open for writing: fsync(2) on another machine would not. May block.
    pub(crate) fn sync_open(&self) {
        for (ino, node, _) in self.store.all_opens().into_iter().filter(|(_, _, writes)| *writes) {
            let sync = FileRequest::Fsync { ino, data_only: false };
            if let Ok(outcome) = self.store.answer(node, &sync, &[], Effort::Any)
                && let Err(errno) = outcome.answer.result
            {
                lock(&self.losses).note(node, ino, errno);
            }
        }
    }

    /// [`Losses::of`].
    pub(crate) fn lost_by(&self, node: NodeId) -> Vec<Ino> {
        lock(&self.losses).of(&node)
    }

    /// Whether a node may write by itself. May block.
    pub(crate) fn room(&self, from: NodeId) -> Room {
        let (margins, until) = &mut *lock(&self.margins);
        if *until <= Instant::now() {
            let outcome = self.answer(from, &FileRequest::Statfs, &[], Effort::Any);
            *margins = match outcome.map(|outcome| outcome.answer.result) {
                Ok(Ok(FileReply::Statfs(sizes))) => {
                    let free = sizes.blocks_available.saturating_mul(sizes.block_bytes.into());
                    // Some file systems do not count files.
                    let has_files = sizes.files == 0 || sizes.files_free >= FILES_FREE_MIN;
                    if has_files { free / BYTES_FREE_MIN } else { 0 }
                }
                _ => 0,
            };
            *until = Instant::now() + ROOM_KNOWN;
        }
        let Some(but) = self.quotas.near_limits().filter(|_| *margins > 0) else {
            return Room::Short;
        };
        // A quota may be much nearer.
        let margins = if self.quotas.has_limits() { 1 } else { *margins };
        let for_ms = FILLED_IN_MS.saturating_mul(margins.try_into().unwrap_or(u16::MAX));
        Room::Ample { but, for_ms: for_ms.min(FILLED_IN_MS_MAX) }
    }

    /// [`Serve::release`].
    pub(crate) fn release(&self, node: NodeId, handle: u64) -> Option<Ino> {
        let ino = self.store.release(node, handle);
        self.released.notify_waiters();
        let ino = ino?;
        self.claims().released(OwnFile { ino, handle });
        Some(ino)
    }

    /// [`Serve::node_gone`].
    pub(crate) fn node_gone(&self, node: NodeId) {
        self.store.node_gone(node);
        self.claims().node_gone(node);
        self.leases().node_gone(node);
    }

    pub(crate) fn leases(&self) -> MutexGuard<'_, Leases> {
        lock(&self.leases)
    }

    pub(crate) fn claims(&self) -> MutexGuard<'_, Claims> {
        lock(&self.claims)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authority::{Directory, Host};
    use dunix_ids::VolumeId;
    use dunix_wire::{files::SetAttr, quotas::QuotaChange};

    #[test]
    fn what_cannot_be_written_stays_cached() {
        let place = tempfile::tempdir().unwrap();
        let root = std::os::fd::OwnedFd::from(std::fs::File::open(place.path()).unwrap());
        let (asker, other, ino) = (NodeId(1), NodeId(2), Ino::ROOT);
        let served = Served::new(asker, Directory::serve(VolumeId(7), Host::new(root)).unwrap());
        served.answer(other, &FileRequest::Getattr { ino }, &[], Effort::Any).unwrap();
        let change = FileRequest::Setattr { ino, set: SetAttr::default(), by: None };
        let recalls =
            |errno| served.recalling_if_failed(asker, &change, Outcome::failed(errno)).recalls;
        assert!(recalls(Errno::EROFS).is_empty() && recalls(Errno::ETXTBSY).is_empty());
        assert!(recalls(Errno::EIO).contains(&(other, Recall::Attr(ino))), "it had been lent");
    }

    #[test]
    fn quotas_ask_no_store_promptly() {
        let place = tempfile::tempdir().unwrap();
        let root = std::os::fd::OwnedFd::from(std::fs::File::open(place.path()).unwrap());
        let served =
            Served::new(NodeId(1), Directory::serve(VolumeId(7), Host::new(root)).unwrap());
        served.quotas.answer(Some(QuotaChange { user: None, bytes: Some(0), files: None }));
        let change = FileRequest::Fallocate { ino: Ino::ROOT, offset: 0, length: 1 << 20, mode: 0 };
        assert_eq!(served.answer(NodeId(1), &change, &[], Effort::Prompt), Err(Again::Elsewhere));
    }
}
