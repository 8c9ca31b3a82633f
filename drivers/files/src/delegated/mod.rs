//! The directories and files that this node has to itself, and what it did to them that the authority has yet to be told.
//!
//! ```text
//!  request ─┬─ about one of its [`directories`] ─────────────────────────────────┬─► answered here; changes join the [`Backlog`]
//!           ├─ reads or writes a file there, or one that it has claimed ─────────┘
//!           ├─ was guessed, and its answer [`Prefetched`] ──► answered here
//!           └─ anything else ──► the authority, after the backlog if that matters
//! ```
//!
//! Owns: who answers. Refuses: waiting; [`Errands`] say what the mount is to ask and to tell. Invariants: the authority learns of changes in
//! their order; it answers no question about what was changed here, and makes no later change, before it knows.

mod backlog;
mod blocks;
mod data;
mod directories;
mod file;
mod outlook;
mod prefetched;
mod run;

pub(crate) use backlog::Batch;
pub(crate) use data::Referred;
pub(crate) use prefetched::KEPT_FOR;
pub(crate) use run::Piece;

use crate::{held::changes, mapped::is_written_back};
use backlog::Backlog;
use blocks::Blocks;
use directories::Directory;
use dunix_ids::Ino;
use dunix_volume::{Losses, delegation::Answer, races::Ticket};
use dunix_wire::files::{
    Attr, Change, Errno, FileAnswer, FileCall, FileReply, FileRequest, OWN_HANDLE, OwnFile,
};
use file::OpenFile;
use outlook::Outlook;
use prefetched::Prefetched;
use std::collections::{HashMap, VecDeque};

/// An inode whose grant more recalls have overtaken is taken to be among them.
const RECALLED_MAX: usize = 64;
/// More bytes are copied by the authority (copy_file_range(2)).
const COPIED_HERE_MAX: u64 = 256 << 10;

#[derive(Default)]
pub(crate) struct Delegated {
    directories: Vec<Directory>,
    /// What is open for writing, and by which handles.
    files: HashMap<Ino, OpenFile>,
    handles: HashMap<u64, Ino>,
    blocks: Blocks,
    pub(crate) prefetched: Prefetched,
    backlog: Backlog,
    outlook: Outlook,
    losses: Losses<()>,
    /// Orders what happens to files.
    tick: u64,
    /// What was recalled last, with the ticks; and the tick up to which that is not known any more.
    recalled: VecDeque<(Ino, u64)>,
    forgotten: u64,
    errands: Errands,
}

/// What nobody waits for, and the mount has to see to.
#[derive(Default)]
pub(crate) struct Errands {
    /// This call is to be made soon, and those before at once.
    pub(crate) call: Option<u64>,
    /// This file is to be [claimed](Delegated::claimed), with this tick.
    pub(crate) claim: Option<(OwnFile, u64)>,
    /// These opens, which nobody has used, are to be closed.
    pub(crate) unused: Vec<u64>,
    /// The directories with these numbers are to be given back.
    pub(crate) returned: Vec<Ino>,
    /// What is prefetched is to [expire](Prefetched::expire).
    pub(crate) expiry: bool,
}

/// Who answers a question.
pub(crate) enum Turn {
    /// The authority, which is to be asked in any case, and its answer [noticed](Delegated::answered).
    Authority(Referred),
    /// This node has, with a payload. If so much waits to be told, the asker waits for this call.
    Here(FileAnswer, Vec<u8>, Option<u64>),
}

impl Delegated {
    /// The error that a request is to report because changes were lost.
    pub(crate) fn loss_for(&mut self, request: &FileRequest) -> Option<Errno> {
        self.losses.report((), request)
    }

    /// What was written to a file and told may be lost all the same.
    pub(crate) fn note_loss(&mut self, ino: Ino) {
        self.losses.note((), ino, Errno::EIO);
        self.give_up(ino);
    }

    /// Answers a question if this node can. `opens` says how often a file is open here; `attr` is what is lent of one that is written.
    pub(crate) fn answer(
        &mut self,
        request: FileRequest,
        payload: &[u8],
        attr: Option<&Attr>,
        opens: impl FnOnce(Ino) -> u32,
    ) -> Turn {
        if let Some(errno) = self.loss_for(&request) {
            return Turn::Here(FileAnswer::of(Err(errno)), Vec::new(), None);
        }
        if matches!(request, FileRequest::CopyRange { to, length: ..=COPIED_HERE_MAX, .. } if self.has(to))
        {
            // The kernel reads and writes instead.
            return Turn::Here(FileAnswer::of(Err(Errno::EOPNOTSUPP)), Vec::new(), None);
        }
        self.prefetched.make_way(&request);
        let is_concerned = match self.answer_in_directory(&request, payload) {
            Some(Ok(Answer { result, payload: target, change })) => {
                let excess = change.and_then(|change| self.note(change, payload));
                let answer = FileAnswer::of(result);
                self.answered_here(&request, &answer);
                return Turn::Here(answer, target, excess);
            }
            referral => referral.is_some(),
        };
        if let Some(turn) = self.answer_about_data(&request, payload, attr, opens) {
            return turn;
        }
        if let Some((reply, payload)) = self.prefetched.take(&request) {
            // A search does not go on to the next entry.
            if !matches!(reply, FileReply::Absent { .. }) {
                self.prefetched.guesses.hit(&request);
            }
            let answer = FileAnswer::of(Ok(reply));
            self.prefetched.overhear(&request, &answer);
            return Turn::Here(answer, payload, None);
        }
        let is_later = changes(&request) || matches!(request, FileRequest::Fsync { .. });
        let waits = is_concerned
            || request == FileRequest::Statfs && self.untold().is_some()
            || request.inodes().any(|ino| self.backlog.is_written(ino))
            || is_later && self.backlog.changed().next().is_some();
        // The authority knows a file since it was mapped, and may wait for its pages before it answers who tells it changes.
        let after_changes = waits && !is_written_back(&request);
        Turn::Authority(self.refer(request, after_changes))
    }

    /// The authority is about to be asked about inodes that are not known yet.
    pub(crate) fn begin_race(&mut self) -> Ticket {
        self.prefetched.races.begin(self.backlog.changed())
    }

    /// Has a change told. Returns the call that its maker is to wait for.
    fn note(&mut self, change: Change, payload: &[u8]) -> Option<u64> {
        if let Change::Made { request, .. } = &change {
            request.inodes().for_each(|ino| self.prefetched.races.touch(ino));
        }
        self.errands.call = self.backlog.push(change, payload).or(self.errands.call);
        self.backlog.excess()
    }

    pub(crate) fn take_errands(&mut self) -> Errands {
        Errands {
            unused: self.prefetched.take_unused(),
            expiry: self.prefetched.take_expiry(),
            ..std::mem::take(&mut self.errands)
        }
    }

    /// Takes notice of what an answer of the authority says besides.
    pub(crate) fn hear(&mut self, answer: &FileAnswer) {
        self.outlook.hear(answer);
        if let Ok(FileReply::Attr(attr, _)) = answer.result
            && let Some(file) = self.files.get_mut(&attr.ino)
        {
            file.owner = Some(attr.uid);
        }
    }

    /// A handle is closed. Returns whether the authority is told so with the changes, which it has to know before.
    pub(crate) fn released(&mut self, handle: u64) -> bool {
        let is_written = match self.close(handle) {
            Some(ino) => self.backlog.is_written(ino),
            // After a write that comes later than its reader's close, the authority would take this kernel to have no pages.
            None => self.backlog.written().next().is_some(),
        };
        let is_own = handle & OWN_HANDLE != 0;
        if is_own {
            self.directories.iter_mut().for_each(|dir| dir.delegation.released(handle));
        }
        if is_own || is_written {
            self.note(Change::Released { handle }, &[]);
        }
        is_own || is_written
    }

    /// Answers nothing about these directories and files any more.
    pub(crate) fn end(&mut self, own: &[Ino]) {
        let ended = self.directories.iter_mut().filter(|dir| own.contains(&dir.delegation.root()));
        ended.for_each(|dir| dir.take_back(&self.backlog));
        for &ino in own {
            self.prefetched.races.touch(ino);
            self.give_up(ino);
            self.recalled.push_back((ino, self.tick));
        }
        let excess = self.recalled.len().saturating_sub(RECALLED_MAX);
        self.forgotten =
            self.recalled.drain(..excess).fold(self.forgotten, |last, (_, tick)| last.max(tick));
    }

    /// Whether the grant of a new inode counts, which was asked for at a tick.
    fn is_unrecalled(&self, new: Ino, asked: u64) -> bool {
        asked >= self.forgotten && self.recalled.iter().all(|(ino, _)| *ino != new)
    }

    /// No such grant counts that is on its way.
    fn void_grants(&mut self) {
        self.tick += 1;
        self.forgotten = self.tick;
    }

    /// Whether this node has an inode to itself.
    pub(crate) fn has(&self, ino: Ino) -> bool {
        self.has_if(ino, OpenFile::is_own)
    }

    /// The same, and it is known to be no file of a view's lower directory.
    fn may_change(&self, ino: Ino) -> bool {
        self.has_if(ino, |file| file.is_own() && file.is_copied)
    }

    fn has_if(&self, ino: Ino, is_claimed: fn(&OpenFile) -> bool) -> bool {
        let file = self.files.get(&ino);
        let is_below = |dir: &Directory| dir.ended.is_none() && dir.delegation.has_data(ino);
        !file.is_some_and(|file| file.is_mapped)
            && (file.is_some_and(is_claimed) || self.directories.iter().any(is_below))
    }

    /// Whether the authority answers a question soon, and without a word to any node that may wait for this one's changes.
    pub(crate) fn is_undisputed(&self, request: &FileRequest) -> bool {
        // A name may lead to what another node has.
        !matches!(
            request,
            FileRequest::Fsync { .. } | FileRequest::Statfs | FileRequest::Lookup { .. }
        ) && request.inodes().all(|ino| self.may_change(ino))
    }

    /// Names all that this node has to itself, for an authority that has forgotten what was lent with the directories: so those end.
    pub(crate) fn reclaim(&mut self) -> Vec<FileCall> {
        self.prefetched.clear();
        self.directories.iter_mut().for_each(|dir| dir.end(&self.backlog));
        // Another node may have the file, and the authority believes who comes first.
        self.files.values_mut().for_each(OpenFile::withdraw);
        self.void_grants();
        let own =
            |dir: &Directory| FileCall::ReclaimOwn(vec![dir.delegation.granted()], Vec::new());
        let untold = self.directories.iter().filter(|dir| !dir.is_over(&self.backlog));
        let claimed = |ino| self.files.get(&ino).and_then(OpenFile::claimed_by);
        // What is closed, and not told yet, is this node's until it is recalled.
        let closed = self.backlog.written().map(|ino| OwnFile { ino, handle: 0 });
        let open =
            self.files.keys().filter_map(|&ino| Some(OwnFile { ino, handle: claimed(ino)? }));
        untold
            .map(own)
            .chain([FileCall::ReclaimOwn(Vec::new(), closed.chain(open).collect())])
            .collect()
    }

    /// The authority is lost, and with it what it was not told.
    pub(crate) fn lose(&mut self) {
        let inodes = self.backlog.changed().count();
        if let Some(ino) = self.backlog.written().chain(self.backlog.changed()).next() {
            let volume = ino.volume();
            tracing::warn!(?volume, inodes, "changes that this node has made by itself are lost");
        }
        let lost = self.backlog.written().chain(self.backlog.changed());
        lost.for_each(|ino| self.losses.note((), ino, Errno::EIO));
        self.backlog.settle(self.backlog.last());
        self.directories.clear();
        self.prefetched.clear();
        self.void_grants();
        self.files.values_mut().for_each(OpenFile::give_up);
        self.blocks = Blocks::default();
    }

    /// The number of the last call, unless the authority has it.
    pub(crate) fn untold(&self) -> Option<u64> {
        Some(self.backlog.last()).filter(|last| !self.backlog.is_told(*last))
    }

    /// The files whose data the authority does not have yet.
    pub(crate) fn written(&self) -> Vec<Ino> {
        self.backlog.written().collect()
    }

    /// Whether a call is likely to get more changes if it waits.
    pub(crate) fn is_streaming(&self, call: u64) -> bool {
        self.backlog.is_streaming(call)
    }

    /// Takes the next call, unless it is a later one than `last`; one at a time, until it is [told](Delegated::told).
    pub(crate) fn take(&mut self, last: u64) -> Option<Batch> {
        self.backlog.take(last)
    }

    /// Whether a call has been on its way for so long.
    pub(crate) fn is_unanswered_for(&self, time: std::time::Duration) -> bool {
        self.backlog.is_unanswered_for(time)
    }

    pub(crate) fn told(&mut self, call: u64) {
        self.backlog.settle(call);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunix_wire::files::OpenMode;

    #[test]
    fn room_is_asked_for_after_all_changes() {
        let mut node = Delegated::default();
        node.released(OWN_HANDLE);
        let turn = node.answer(FileRequest::Statfs, &[], None, |_| 0);
        assert!(matches!(turn, Turn::Authority(Referred { after_changes: true, .. })));
    }

    #[test]
    fn only_what_was_granted_is_reclaimed() {
        let (mut node, grant) = (Delegated::default(), FileAnswer::of(Ok(FileReply::Done)));
        let [own, asked] = [7, 8].map(|handle| OwnFile { ino: Ino(handle), handle });
        for file in [own, asked] {
            node.opened(file, OpenMode { write: true, ..OpenMode::default() }, 1);
            // Not at its first use.
            while node.files.get_mut(&file.ino).unwrap().try_claim(1).is_none() {}
        }
        node.claimed(own.ino, 1, &grant);
        assert_eq!(node.reclaim(), [FileCall::ReclaimOwn(Vec::new(), vec![own])]);
        node.claimed(asked.ino, 1, &grant);
        assert!(node.has(own.ino) && !node.has(asked.ino));
    }
}
