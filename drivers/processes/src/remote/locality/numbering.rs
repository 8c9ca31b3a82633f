//! Turns at making objects of System V IPC: a kernel is told one next number of each kind, which goes to whoever makes one first.

use dunix_wire::processes::IpcKind;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, OwnedMutexGuard, mpsc};

/// How long a turn lasts at most: who has it may have been stopped.
const TURN_MAX: Duration = Duration::from_secs(1);

/// The queues of a node's makers, by kind.
#[derive(Debug, Default)]
pub(crate) struct Numbering([Arc<Mutex<()>>; 3]);

/// The next number is his who has this, until all its clones are dropped or [`TURN_MAX`] has passed.
#[derive(Clone, Debug)]
pub(crate) struct MakersTurn {
    _held: mpsc::Sender<()>,
}

impl Numbering {
    /// Waits for those who have asked before.
    pub(crate) async fn turn(&self, kind: IpcKind, runtime: &Handle) -> MakersTurn {
        lend(self.0[kind as usize].clone().lock_owned().await, runtime)
    }

    /// `None` if it is somebody else's.
    pub(super) fn try_turn(&self, kind: IpcKind, runtime: &Handle) -> Option<MakersTurn> {
        Some(lend(self.0[kind as usize].clone().try_lock_owned().ok()?, runtime))
    }
}

fn lend(guard: OwnedMutexGuard<()>, runtime: &Handle) -> MakersTurn {
    let (held, mut dropped) = mpsc::channel::<()>(1);
    runtime.spawn(async move {
        let _ = tokio::time::timeout(TURN_MAX, dropped.recv()).await;
        drop(guard);
    });
    MakersTurn { _held: held }
}
