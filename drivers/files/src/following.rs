//! The tree's node keeps the tree in step with its machine.
//!
//! ```text
//!  lookout: suspects ─► the authority holds them against the lower ─► nodes forget what has changed
//! ```

use crate::Files;
use std::{sync::Arc, time::Duration};
use tokio::io::{Interest, unix::AsyncFd};

/// The least time between two rounds: a log that the machine writes must not keep nodes busy.
const PAUSE: Duration = Duration::from_millis(100);

impl Files {
    /// On the tree's node, waits until all nodes see what its machine has changed so far.
    pub async fn catch_up(&self) {
        let Some(tree) = self.tree() else { return };
        let turn = Arc::clone(&self.0.following).lock_owned().await;
        let mut suspects: Vec<_> = tree.lookout.take().into_iter().map(|it| (it, false)).collect();
        if suspects.is_empty() {
            return;
        }
        let files = self.clone();
        // It is not given up half way.
        let followed = self.0.runtime.spawn(async move {
            while !suspects.is_empty() {
                let own = files.clone();
                let follow = move || Some((own.tree()?.follow(&mut suspects), suspects));
                let Ok(Some(((recalls, grant), left))) =
                    files.0.runtime.spawn_blocking(follow).await
                else {
                    break;
                };
                files.recall(recalls).await;
                if let Some(grant) = grant {
                    files.recall_directory(grant).await;
                }
                suspects = left;
            }
            drop(turn);
        });
        // It ends with the runtime.
        let _ = followed.await;
    }

    /// Follows nothing while the result lives: what is [left](Files::left) must not count recalls as made that are not.
    pub async fn hold_still(&self) -> impl Send + use<> {
        Arc::clone(&self.0.following).lock_owned().await
    }

    /// Catches up whenever there is something, as long as anybody else has the tree. Once, when nodes that have waited for the tree go on.
    pub fn keep_up(&self) {
        let Some(lookout) = self.tree().map(|tree| &tree.lookout) else { return };
        let Some(events) = lookout.events.clone() else { return };
        let (files, alarm) = (Arc::downgrade(&self.0), Arc::clone(&lookout.alarm));
        self.0.runtime.spawn(async move {
            // Not while it pauses, or each event would wake a thread.
            #[expect(
                deprecated,
                reason = "sound for an OwnedFd; the successor is an unsafe function"
            )]
            while let Ok(watched) = AsyncFd::with_interest(Arc::clone(&events), Interest::READABLE)
            {
                tokio::select! {
                    _ = watched.readable() => {}
                    () = alarm.notified() => {}
                }
                drop(watched);
                let Some(files) = files.upgrade() else { return };
                Files(files).catch_up().await;
                tokio::time::sleep(PAUSE).await;
            }
            tracing::warn!("changes on this machine show only when a program is started from it");
        });
    }
}
