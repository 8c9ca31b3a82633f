//! A directory's authority ends while its node lives, so that a [successor](crate::succession) finds nothing half done.
//!
//! ```text
//!  claims are recalled ─► calls end, new ones are turned away ─► open files are synced ─► Resigned, to each mount
//!  └───────────────────── it may still refuse, and serves on ────────────────────────┘
//! ```
//!
//! Invariant: each call is answered, or has had no effect and is asked again.

use crate::{
    Files, RECALL_DEADLINE,
    authority::{Awaited, Served},
};
use dunix_ids::NodeId;
use dunix_wire::files::{FileCall, Recall, pack};
use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    task::JoinSet,
    time::{timeout, timeout_at},
};

/// How long calls may take to end, and files to be synced; then the authority serves on.
const FINISHED_WITHIN: Duration = Duration::from_secs(20);
/// How long a moment is waited for at which all open files have names: who reads one that is replaced is soon done.
const NAMED_WITHIN: Duration = Duration::from_millis(500);

impl Files {
    /// Ends the authority, if this is one. The mounts here and at `peers` wait for a successor.
    ///
    /// # Errors
    /// Why it serves on, for people.
    pub(crate) async fn resign(&self, peers: Vec<NodeId>) -> io::Result<()> {
        let Some(authority) = &self.0.authority else { return Ok(()) };
        let finished = timeout(FINISHED_WITHIN, self.finish_calls(authority)).await;
        let late = |_| Err(io::Error::other("its calls do not end in time"));
        finished.unwrap_or_else(late).inspect_err(|_| {
            authority.claims().reopen();
            authority.door.open();
        })?;
        let mut told = JoinSet::new();
        for node in peers {
            let call = pack(&FileCall::Resigned(authority.lost_by(node)), &[]);
            let link = Arc::clone(&self.0.link);
            // Who does not hear it mounts the volume anew.
            told.spawn(async move { link.call(node, call, RECALL_DEADLINE).await.is_ok() });
        }
        if let Some(mount) = self.mounted() {
            mount.files.take_leave(authority.lost_by(self.0.me)).await;
            let store = Arc::clone(&authority.store);
            // It ends with the runtime.
            let _ = self.0.runtime.spawn_blocking(move || mount.learn(store.landmarks())).await;
        }
        told.join_all().await;
        Ok(())
    }

    async fn finish_calls(&self, authority: &Arc<Served>) -> io::Result<()> {
        // A node that misses a step would lose what it has not told.
        self.end_delegations().await;
        loop {
            self.await_names(authority).await?;
            authority.door.close().await.map_err(io::Error::other)?;
            if authority.nameless_opens().is_empty() {
                break;
            }
            authority.door.open();
        }
        let authority = Arc::clone(authority);
        self.0.runtime.spawn_blocking(move || authority.sync_open()).await.map_err(io::Error::other)
    }

    /// Waits for a moment at which a successor would find all that is open.
    async fn await_names(&self, authority: &Served) -> io::Result<()> {
        let mut due: Option<Instant> = None;
        loop {
            let released = authority.released.notified();
            let opens = authority.nameless_opens();
            let Some(&(node, _)) = opens.first() else { return Ok(()) };
            if due.is_some_and(|due| Instant::now() >= due) {
                let why = "has a file open that no other node would find by its name";
                return Err(io::Error::other(format!("a program on {node} {why}")));
            }
            if let Some(due) = due {
                // It looks once more either way.
                let _ = timeout_at(tokio::time::Instant::from_std(due), released).await;
                // On a busy volume that wait is none.
                tokio::task::yield_now().await;
            } else {
                // Nodes keep opens for later readers.
                let recalls: Vec<_> =
                    opens.into_iter().map(|(node, ino)| (node, Recall::Attr(ino))).collect();
                self.recall(recalls).await;
                due = Some(Instant::now() + NAMED_WITHIN);
            }
        }
    }

    /// Notes that the authority waits for a node, until the result is dropped.
    pub(crate) fn awaiting(&self, node: NodeId) -> Option<Awaited> {
        Some(self.0.authority.as_ref()?.door.awaiting(node, Instant::now()))
    }
}
