//! Numbers of objects of System V IPC, and turns at making them: a kernel is told one next number of each kind, which goes to whoever makes one first.

use super::listed::{column_of, list_of};
use dunix_ids::NodeId;
use dunix_linux::segments;
use dunix_wire::processes::IpcKind;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, OwnedMutexGuard, mpsc};

/// How long a turn lasts at most: who has it may have been stopped.
const TURN_MAX: Duration = Duration::from_secs(1);

/// The queues of a node's makers, by kind.
#[derive(Debug, Default)]
pub(crate) struct Numbering([Queue; 3]);

#[derive(Debug, Default)]
struct Queue {
    turn: Arc<Mutex<()>>,
    /// Makers who have let their turns pass. Each counts until the turn is over during which he has made his call.
    latecomers: Arc<AtomicU32>,
}

/// The next number is his who has this, until all its clones are dropped or [`TURN_MAX`] has passed.
#[derive(Clone, Debug)]
pub(crate) struct MakersTurn {
    _held: mpsc::Sender<()>,
}

impl Numbering {
    /// Waits for those who have asked before.
    pub(crate) async fn turn(&self, kind: IpcKind, runtime: &Handle) -> MakersTurn {
        let queue = &self.0[kind as usize];
        queue.lend(queue.turn.clone().lock_owned().await, runtime)
    }

    /// `None` if it is somebody else's.
    pub(super) fn try_turn(&self, kind: IpcKind, runtime: &Handle) -> Option<MakersTurn> {
        let queue = &self.0[kind as usize];
        Some(queue.lend(queue.turn.clone().try_lock_owned().ok()?, runtime))
    }

    /// Whether a maker may have found no number: he was late, or somebody who was has taken it.
    pub(super) fn is_disturbed(&self, kind: IpcKind) -> bool {
        self.0[kind as usize].latecomers.load(Ordering::SeqCst) > 0
    }
}

impl Queue {
    fn lend(&self, guard: OwnedMutexGuard<()>, runtime: &Handle) -> MakersTurn {
        let (held, mut dropped) = mpsc::channel::<()>(1);
        let (turn, latecomers) = (self.turn.clone(), self.latecomers.clone());
        runtime.spawn(async move {
            if tokio::time::timeout(TURN_MAX, dropped.recv()).await.is_ok() {
                return;
            }
            latecomers.fetch_add(1, Ordering::SeqCst);
            drop(guard);
            dropped.recv().await;
            drop(turn.lock().await);
            latecomers.fetch_sub(1, Ordering::SeqCst);
        });
        MakersTurn { _held: held }
    }
}

/// Kernels keep an object at the place that the lower bits of its number name, or at the next free one; the other bits tell apart those
/// that were there. So many nodes have so many places each; 4,096 are left above them, as many as there are segments (`SHMMNI`).
const PLACE_BITS: u32 = 15;
const NODES: u32 = 112;
const PLACES: u32 = 256;

/// Has the next object of a kind get a number among this node's: kernels would all begin with 0.
pub(super) fn number_next(kind: IpcKind, node: NodeId) -> std::io::Result<()> {
    static MADE: [AtomicU32; 3] = [const { AtomicU32::new(0) }; 3];
    let list = std::fs::read_to_string(list_of(kind)).unwrap_or_default();
    let number = free_number(node, &MADE[kind as usize], &list);
    match kind {
        IpcKind::SharedMemory => segments::number_next(number),
        IpcKind::Semaphores => segments::number_next_semaphores(number),
        IpcKind::Queue => segments::number_next_queue(number),
    }
}

/// The next number of a node whose place no listed object has, if there is one: the next free place may be another node's.
fn free_number(node: NodeId, made: &AtomicU32, list: &str) -> u32 {
    let place_of = |number: u32| number % (1 << PLACE_BITS);
    let numbers = column_of(list, 1).filter_map(|number| number.parse::<u32>().ok());
    let taken: BTreeSet<u32> = numbers.map(place_of).collect();
    let next = || {
        let made = made.fetch_add(1, Ordering::Relaxed);
        let place = node.member() % NODES * PLACES + made % PLACES;
        ((made / PLACES) & 0xffff) << PLACE_BITS | place
    };
    let free = (0..PLACES).map(|_| next()).find(|number| !taken.contains(&place_of(*number)));
    free.unwrap_or_else(next)
}

/// Whether a number is among those of a node.
pub(super) fn is_number_of(node: NodeId, number: i32) -> bool {
    u32::try_from(number).is_ok_and(|it| it % (1 << PLACE_BITS) / PLACES == node.member() % NODES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_that_come_round_pass_over_what_is_still_there() {
        let (node, made) = (NodeId(2), AtomicU32::new(2 * PLACES - 2));
        // From the first round, at the last two places of the node.
        let list = "key semid\n0 766\n0 767\n";
        assert_eq!(free_number(node, &made, list), 2 << PLACE_BITS | 512);
        assert_eq!(free_number(node, &made, list), 2 << PLACE_BITS | 513);
    }
}
