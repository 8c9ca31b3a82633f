//! Leases (fcntl(2), "Leases") at the authority's node: opens that break those of other nodes, and leases that others' opens are in the way of.
//!
//! ```text
//!  open ─► another node has a lease ─► it is asked, and tells the holders ─┬─ they have yielded ─► answered
//!                                                                          └─ not yet ─► EAGAIN: who waits, asks again
//! ```
//!
//! Invariant: no request of a kernel waits for a holder. The opener's shim does, where signals and moves find it.

use crate::{Files, RECALL_DEADLINE, serving::Question};
use dunix_ids::{Ino, NodeId};
use dunix_wire::files::{
    Errno, FileAnswer, FileCall, FileLease, FileReply, Opening, Recall, pack, unpack,
};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// A kernel tells of a close some time after close(2) has returned: so long a lease waits before it is refused, and so often it looks.
const CLOSED_WITHIN: Duration = Duration::from_millis(50);
const LOOK_EVERY: Duration = Duration::from_millis(2);

impl Files {
    /// Has the authority answer an open if the leases that it breaks are given up.
    pub(crate) async fn ask_unleased(
        self,
        opening: Opening,
        question: Question,
        done: impl FnOnce(FileAnswer, Vec<u8>) + Send + 'static,
    ) {
        let Some(authority) = &self.0.authority else { return };
        let mut asked = JoinSet::new();
        for (node, lease) in authority.leases().against(question.from, opening) {
            let files = self.clone();
            asked.spawn(async move { files.yields(node, opening).await.then_some((node, lease)) });
        }
        for (node, lease) in asked.join_all().await.into_iter().flatten() {
            authority.leases().yielded(node, lease, opening);
        }
        let is_leased = authority.leases().against(question.from, opening).next().is_some();
        if is_leased {
            return done(FileAnswer::of(Err(Errno::EAGAIN)), Vec::new());
        }
        self.ask_authority(question, done);
    }

    /// Whether a node has no lease any more that an open breaks. One that does not answer has, until it is gone.
    async fn yields(&self, node: NodeId, opening: Opening) -> bool {
        let _awaited = self.awaiting(node);
        if node == self.0.me {
            let answer = tokio::time::timeout(RECALL_DEADLINE, self.break_leases(opening)).await;
            return answer.is_ok_and(|answer| answer.result.is_ok());
        }
        let call = pack(&FileCall::Break(opening), &[]);
        let body = self.0.link.call(node, call, RECALL_DEADLINE).await;
        body.is_ok_and(|body| {
            unpack::<FileAnswer>(&body).is_ok_and(|(said, _)| said.result.is_ok())
        })
    }

    /// Answers [`FileCall::Break`].
    pub(crate) async fn break_leases(&self, opening: Opening) -> FileAnswer {
        let is_free = match self.mounted() {
            Some(mount) => mount.break_leases(opening).await,
            None => true,
        };
        FileAnswer::of(if is_free { Ok(FileReply::Done) } else { Err(Errno::EAGAIN) })
    }

    /// Records a lease if the opens in its way are of nobody: kept for later readers, or closed without the authority knowing.
    pub(crate) async fn lease_when_closed(
        &self,
        from: NodeId,
        ino: Ino,
        lease: FileLease,
    ) -> FileAnswer {
        let mut deadline = None;
        while let Some(authority) = &self.0.authority {
            let nodes = match authority.lease(from, ino, lease) {
                Ok(outcome) => return outcome.answer,
                Err(_) if deadline.is_some_and(|deadline| Instant::now() > deadline) => break,
                Err(nodes) => nodes,
            };
            let recalls = |node| [(node, Recall::Attr(ino)), (node, Recall::Delegation(ino))];
            self.recall(nodes.into_iter().flat_map(recalls).collect()).await;
            deadline.get_or_insert_with(|| Instant::now() + CLOSED_WITHIN);
            tokio::time::sleep(LOOK_EVERY).await;
        }
        FileAnswer::of(Err(Errno::EAGAIN))
    }
}
