//! Files that a node has to itself: it writes and reads them without a word, and tells the authority a little later (a write
//! delegation, RFC 8881, 10.4).
//!
//! ```text
//!  everybody's ──claimed while no other node asks about it──► one node's ──┬─ its handle is closed ─┬─► everybody's
//!                                                                          └─ another node asks ────┘
//!                                                                             (recalled: all is told first)
//! ```
//!
//! Owns: the authority's record of who has which, and of writes that failed when their writers had gone on. Refuses: who has a file
//! open or cached, which [`Holders`](crate::Holders) know. Invariant: no question about a file is being answered while another node has it.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use dunix_ids::{Ino, NodeId};
use dunix_wire::files::{Errno, FileRequest, OwnFile};

/// A further file is not granted: its node asks for each write.
const CLAIMS_MAX: usize = 1 << 16;
/// Of so many files it is known that they have lost a write; beyond, the one with the least number is forgotten.
const LOSSES_MAX: usize = 1 << 12;

/// Which nodes have which files to themselves.
#[derive(Default)]
pub struct Claims {
    granted: BTreeMap<Ino, Claim>,
    /// What questions are about that are being answered, and whose they are.
    asked: Vec<(Ino, NodeId)>,
    /// How many were granted.
    serial: u64,
    /// How many have ended.
    ends: u64,
    /// No further ones are granted.
    is_closed: bool,
}

/// One grant of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Claim {
    /// Who has the file.
    pub node: NodeId,
    /// Which, and by what.
    pub file: OwnFile,
    serial: u64,
}

impl Claims {
    /// A question is about to be answered, until [`Claims::leave`].
    ///
    /// # Errors
    /// What is to be recalled first.
    pub fn enter(&mut self, from: NodeId, request: &FileRequest) -> Result<(), Claim> {
        if let Some(claim) = request.inodes().find_map(|ino| self.against(from, ino)) {
            return Err(claim);
        }
        self.asked.extend(request.inodes().map(|ino| (ino, from)));
        Ok(())
    }

    /// The question has its answer.
    pub fn leave(&mut self, from: NodeId, request: &FileRequest) {
        for ino in request.inodes() {
            if let Some(at) = self.asked.iter().position(|asked| *asked == (ino, from)) {
                self.asked.swap_remove(at);
            }
        }
    }

    /// The claim of another node than `from` on a file.
    #[must_use]
    pub fn against(&self, from: NodeId, ino: Ino) -> Option<Claim> {
        self.granted.get(&ino).copied().filter(|claim| claim.node != from)
    }

    /// Whether another node than `node` is being answered about an inode.
    #[must_use]
    pub fn is_asked(&self, node: NodeId, ino: Ino) -> bool {
        self.asked.iter().any(|&(asked, from)| asked == ino && from != node)
    }

    /// How many claims have ended: who has come upon a file meanwhile may have seen it without its last writes.
    #[must_use]
    pub fn ends(&self) -> u64 {
        self.ends
    }

    /// Gives a file to a node, also anew. `None`: somebody has it by another handle, another node is asking about it, or there are too many.
    pub fn grant(&mut self, node: NodeId, file: OwnFile) -> Option<Claim> {
        let is_asked = self.is_asked(node, file.ino);
        let is_full = self.is_closed || self.granted.len() >= CLAIMS_MAX;
        let is_other = |claim: &Claim| (claim.node, claim.file) != (node, file);
        if is_asked || is_full || self.granted.get(&file.ino).is_some_and(is_other) {
            return None;
        }
        self.serial += 1;
        let claim = Claim { node, file, serial: self.serial };
        self.granted.insert(file.ino, claim);
        Some(claim)
    }

    /// A claim is over. A later one of the same file stays: its node has not heard this recall.
    pub fn end(&mut self, claim: Claim) {
        self.end_if(claim.file.ino, |granted| *granted == claim);
    }

    /// A node has closed a handle, after all that it wrote.
    pub fn released(&mut self, file: OwnFile) {
        self.end_if(file.ino, |granted| granted.file == file);
    }

    fn end_if(&mut self, ino: Ino, is_it: impl FnOnce(&Claim) -> bool) {
        if self.granted.get(&ino).is_some_and(is_it) {
            self.granted.remove(&ino);
            self.ends += 1;
        }
    }

    /// A node is gone, with what it had not told.
    pub fn node_gone(&mut self, node: NodeId) {
        self.granted.retain(|_, claim| claim.node != node);
        self.ends += 1;
    }

    /// Grants none any more. Returns those that there are.
    pub fn close(&mut self) -> Vec<Claim> {
        self.is_closed = true;
        self.granted.values().copied().collect()
    }

    /// Grants them again.
    pub fn reopen(&mut self) {
        self.is_closed = false;
    }

    /// Panics if the record contradicts itself.
    pub fn check_invariants(&self) {
        for &(ino, from) in &self.asked {
            assert_eq!(self.against(from, ino), None, "answered while another node has it");
        }
    }
}

/// Files and directories that have lost a change which was acknowledged. The next write is told, and so are the next fsync(2) and syncfs(2), as where a disk has failed.
/// `Who` tells writers apart: the write, the fsync(2) or the loss of another one does not take the news away.
pub struct Losses<Who>(BTreeMap<Ino, Loss<Who>>);

struct Loss<Who> {
    errno: Errno,
    /// Who has lost a change and not synced since, and whether a write has told him.
    writers: BTreeMap<Who, bool>,
    /// Others that have been told by fsync(2).
    told: BTreeSet<Who>,
    /// Until then anybody's write is told: the program may have moved.
    somebody_knows: bool,
    syncer_knows: bool,
}

impl<Who> Default for Losses<Who> {
    fn default() -> Self {
        Losses(BTreeMap::new())
    }
}

impl<Who: Ord> Losses<Who> {
    /// A change of this inode has failed.
    pub fn note(&mut self, writer: Who, ino: Ino, errno: Errno) {
        let mut writers = self.0.remove(&ino).map(|loss| loss.writers).unwrap_or_default();
        writers.insert(writer, false);
        if self.0.len() >= LOSSES_MAX {
            self.0.pop_first();
        }
        let (told, somebody_knows, syncer_knows) = Default::default();
        self.0.insert(ino, Loss { errno, writers, told, somebody_knows, syncer_knows });
    }

    /// Returns the files of which somebody has lost a change, and not synced since.
    #[must_use]
    pub fn of(&self, writer: &Who) -> Vec<Ino> {
        let lost = self.0.iter().filter(|(_, loss)| loss.writers.contains_key(writer));
        lost.map(|(ino, _)| *ino).collect()
    }

    /// Returns the error with which a request is to fail.
    pub fn report(&mut self, from: Who, request: &FileRequest) -> Option<Errno> {
        match request {
            FileRequest::Fsync { ino, .. } => {
                let loss = self.0.get_mut(ino)?;
                if loss.writers.remove(&from).is_some() && loss.writers.is_empty() {
                    return self.0.remove(ino).map(|loss| loss.errno);
                }
                loss.somebody_knows = true;
                loss.told.insert(from).then_some(loss.errno)
            }
            FileRequest::Write { ino, from_cache: false, .. } => {
                let loss = self.0.get_mut(ino)?;
                let tell = |knows: &mut bool| !core::mem::replace(knows, true);
                let is_first = tell(&mut loss.somebody_knows);
                (loss.writers.get_mut(&from).is_some_and(tell) || is_first).then_some(loss.errno)
            }
            FileRequest::Syncfs => self.0.values_mut().fold(None, |found, loss| {
                (!core::mem::replace(&mut loss.syncer_knows, true)).then_some(loss.errno).or(found)
            }),
            FileRequest::Open { ino, open } if open.truncate => {
                self.0.remove(ino);
                None
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_sync_of_all_hears_of_losses_once_and_leaves_them_to_their_files() {
        let mut losses = Losses::default();
        [5, 6].into_iter().for_each(|ino| losses.note(A, Ino(ino), Errno::ENOSPC));
        let asked = [
            FileRequest::Syncfs,
            FileRequest::Syncfs,
            FileRequest::Fsync { ino: Ino(5), data_only: false },
        ];
        assert_eq!(
            asked.map(|it| losses.report(A, &it)),
            [Some(Errno::ENOSPC), None, Some(Errno::ENOSPC)]
        );
    }

    #[test]
    fn a_writer_hears_of_his_loss_though_another_has() {
        let mut losses = Losses::default();
        losses.note(A, FILE.ino, Errno::ENOSPC);
        let sync = FileRequest::Fsync { ino: FILE.ino, data_only: false };
        let told = [B, B, A, A].map(|from| losses.report(from, &sync).is_some());
        assert_eq!(told, [true, false, true, false]);
    }

    #[test]
    fn nothing_that_another_does_takes_the_news_from_a_writer() {
        let (ino, append, from_cache, unprivileged) = (FILE.ino, false, false, false);
        let write = FileRequest::Write { ino, offset: 0, append, from_cache, unprivileged };
        let sync = FileRequest::Fsync { ino, data_only: false };
        for (other, loses_too) in [(&sync, false), (&write, false), (&sync, true)] {
            let mut losses = Losses::default();
            losses.note(A, ino, Errno::ENOSPC);
            if loses_too {
                losses.note(B, ino, Errno::ENOSPC);
            }
            for (from, request) in [(B, other), (A, &write), (A, &sync)] {
                let told = [(); 2].map(|()| losses.report(from, request));
                assert_eq!(told, [Some(Errno::ENOSPC), None]);
            }
        }
    }

    #[test]
    fn a_writer_who_has_moved_is_told_where_an_earlier_loss_is_known() {
        let (ino, append, from_cache, unprivileged) = (FILE.ino, false, false, false);
        let write = FileRequest::Write { ino, offset: 0, append, from_cache, unprivileged };
        let mut losses = Losses::default();
        for loser in [A, B] {
            losses.note(loser, ino, Errno::ENOSPC);
            assert_eq!([(); 2].map(|()| losses.report(A, &write)), [Some(Errno::ENOSPC), None]);
        }
    }

    const A: NodeId = NodeId(2);
    const B: NodeId = NodeId(3);
    const FILE: OwnFile = OwnFile { ino: Ino(7), handle: 1 };
    const LOOK: FileRequest = FileRequest::Getattr { ino: FILE.ino };

    #[test]
    fn others_wait_until_the_handle_is_closed() {
        let mut claims = Claims::default();
        let claim = claims.grant(A, FILE).expect("nobody has it");
        assert_eq!((claims.enter(A, &LOOK), claims.enter(B, &LOOK)), (Ok(()), Err(claim)));
        assert_eq!(claims.grant(B, FILE), None);
        claims.released(OwnFile { handle: 2, ..FILE });
        assert_eq!(claims.enter(B, &LOOK), Err(claim));
        claims.released(FILE);
        assert_eq!(claims.enter(B, &LOOK), Ok(()));
    }

    #[test]
    fn a_late_answer_to_a_recall_ends_no_later_claim() {
        let mut claims = Claims::default();
        let [first, second] = [(); 2].map(|()| claims.grant(A, FILE).expect("its own"));
        claims.end(first);
        assert_eq!(claims.enter(B, &LOOK), Err(second));
    }

    #[test]
    fn a_loss_is_told_to_a_write_and_to_a_sync() {
        let (ino, mut losses) = (FILE.ino, Losses::default());
        let (append, from_cache, unprivileged) = (false, false, false);
        let write = FileRequest::Write { ino, offset: 0, append, from_cache, unprivileged };
        let sync = FileRequest::Fsync { ino, data_only: false };
        losses.note(A, ino, Errno::ENOSPC);
        let told = [&LOOK, &write, &write, &sync, &sync].map(|it| losses.report(A, it));
        assert_eq!(told, [None, Some(Errno::ENOSPC), None, Some(Errno::ENOSPC), None]);
    }

    proptest! {
        #[test]
        fn nobody_is_answered_about_the_file_of_another(
            steps in proptest::collection::vec((0..5_u8, 1..4_u32, 0..2_u64), 0..100),
        ) {
            let mut claims = Claims::default();
            for (step, node, ino) in steps {
                let (node, file) = (NodeId(node), OwnFile { ino: Ino(ino), handle: node.into() });
                let request = FileRequest::Getattr { ino: file.ino };
                match step {
                    0 => claims.enter(node, &request).unwrap_or_else(|claim| claims.end(claim)),
                    1 => claims.leave(node, &request),
                    2 => _ = claims.grant(node, file),
                    3 => claims.released(file),
                    _ => claims.node_gone(node),
                }
                claims.check_invariants();
            }
        }
    }
}
