//! The authority's node gives other nodes directories and new files to themselves, and takes them back.
//!
//! ```text
//!  made by the node ────────────────────────────────────────────────────────────────────┐
//!  offered ─► claimed ─► granted: others are kept off ─► they forget it ─► handed over ─┴─► returned, or recalled
//! ```
//!
//! Invariant: a recall of the directory does not wait until it is handed over. Who causes that may keep his kernel from forgetting.

use crate::{
    Authority, Files,
    authority::{Handing, Outcome},
    held::changes,
};
use dunix_ids::NodeId;
use dunix_volume::Grant;
use dunix_wire::files::{
    Errno, FileAnswer, FileReply, FileRequest, HEADER_BYTES_MAX, Offer, OwnFile, Recall, Room,
};

/// What an answer takes beside the entries, at most.
const ANSWER_BYTES: usize = 256;

impl Files {
    /// The authority, if this node is it and it gives directories away.
    pub(crate) fn tree(&self) -> Option<&Authority> {
        self.0.authority.as_ref()?.store.tree()
    }

    /// Has an answer give a node the directory that it has just made, and offer one that it works in.
    pub(crate) fn delegate(&self, node: NodeId, request: &FileRequest, answer: &mut FileAnswer) {
        let (Some(tree), Ok(reply)) = (self.tree(), &mut answer.result) else { return };
        // One with lists of access has them for what is made there.
        if let (FileRequest::Mkdir { .. }, &FileReply::Entry(attr, lease)) = (request, &*reply)
            && !attr.xattrs
            && let Some(Grant { numbers, .. }) = tree.delegate(attr.ino, node)
        {
            *reply = FileReply::Delegated { attr, lease, numbers };
        }
        if is_spared(request) && answer.room != Some(Room::Short) {
            answer.offer = tree.offer(node, request);
        }
        if let Some(grant) = tree.take_excess_grant() {
            let files = self.clone();
            self.0.runtime.spawn(async move { files.recall_directory(grant).await });
        }
    }

    /// Has an answer give a node the file of the tree that it has just made to write and read it. One that is only written is often for a
    /// program on another node. May block.
    pub(crate) fn cede_new_file(&self, node: NodeId, request: &FileRequest, outcome: &mut Outcome) {
        if let FileRequest::Create { parent, open, .. } = *request
            && open.read
            && open.write
            && let Ok(FileReply::Created { attr, handle, .. }) = outcome.answer.result
            && let Some(authority) = &self.0.authority
            && self.tree().is_some()
            && !self.0.watches.has_any(std::iter::once(parent))
        {
            let claimed = authority.claim(node, OwnFile { ino: attr.ino, handle });
            // Another node may have written to it already.
            outcome.answer.is_claimed = matches!(claimed.answer.result, Ok(FileReply::Attr(now, _)) if (now.size, now.uid) == (0, attr.uid));
            outcome.recalls.extend(claimed.recalls);
        }
    }

    /// Answers [`FileCall::ClaimDirectory`](dunix_wire::files::FileCall::ClaimDirectory).
    pub(crate) async fn hand_over(self, node: NodeId, offer: Offer) -> FileAnswer {
        let files = self.clone();
        let begun = self.0.runtime.spawn_blocking(move || files.begin_handing(node, offer));
        if let Ok(Some(Handing { grant, entries, recalls })) = begun.await {
            self.recall(recalls).await;
            if self.tree().is_some_and(|tree| tree.end_handing(grant, &entries)) {
                self.await_disk().await;
                return FileAnswer::of(Ok(FileReply::Handed { entries, numbers: grant.numbers }));
            }
        }
        FileAnswer::of(Err(Errno::EBUSY))
    }

    fn begin_handing(&self, node: NodeId, offer: Offer) -> Option<Handing> {
        let tree = self.tree()?;
        let handing = tree.begin_handing(self.0.authority.as_ref()?, node, offer)?;
        let handed = handing.entries.iter().filter(|entry| entry.inode.is_some());
        // Watchers would hear late.
        if self.0.watches.has_any(handed.map(|entry| entry.dirent.ino))
            || dunix_wire::encode(&handing.entries).len() + ANSWER_BYTES > HEADER_BYTES_MAX
        {
            tree.recalled(handing.grant, true);
            return None;
        }
        Some(handing)
    }

    /// Makes a directory everybody's again.
    pub(crate) async fn recall_directory(&self, grant: Grant) {
        let has_told = self.recall_from(grant.node, vec![Recall::Delegation(grant.dir)]).await;
        if let Some(tree) = self.tree() {
            tree.recalled(grant, has_told);
        }
    }
}

/// Whether a request is a change that a node would not ask for if it had the directory.
pub(crate) fn is_spared(request: &FileRequest) -> bool {
    match request {
        FileRequest::Open { open, .. } => !open.only_reads(),
        FileRequest::Setattr { set, .. } => set.size.is_none_or(|size| size == 0),
        FileRequest::Write { .. }
        | FileRequest::Fallocate { .. }
        | FileRequest::CopyRange { .. } => false,
        _ => changes(request),
    }
}
