//! What a process that has moved still has open at the node that it has left, for a moment after it runs at the next.
//!
//! ```text
//!  source: [`Remainder`] ── the donor has closed all, and homes have heard that this node has let go ──► dropped
//!  target: the process closes something ──HasLeft?──► answered then ──► close(2) returns
//! ```
//! What comes home is closed without a word to the daemon. So the source says beforehand what only those have who move
//! ([`Package::given_up`](dunix_wire::processes::Package::given_up)), and the home keeps that no longer once they are its own.

use crate::node::{Node, lock};
use dunix_ids::{NodeId, Pid};
use dunix_transport::Mesh;
use dunix_wire::Topic;
use dunix_wire::processes::{MoveId, ProcessesCall};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{OnceCell, watch};

/// How long a source may take. One that is silent is dead soon, with all that it has open.
const LEFT_WITHIN: Duration = Duration::from_secs(5);

/// The moves from this node of which something may be open here.
#[derive(Clone, Debug, Default)]
pub(crate) struct Remains(Arc<Mutex<BTreeMap<MoveId, watch::Sender<()>>>>);

/// One of them, until it is dropped.
pub(crate) struct Remainder(Remains, MoveId);

impl Remains {
    pub(crate) fn begin(&self, id: MoveId) -> Remainder {
        lock(&self.0).insert(id, watch::Sender::new(()));
        Remainder(self.clone(), id)
    }

    /// Ends when nothing of a move is open here.
    pub(super) fn gone(&self, id: MoveId) -> impl Future<Output = ()> + use<> {
        let open = lock(&self.0).get(&id).map(watch::Sender::subscribe);
        async move {
            if let Some(mut open) = open {
                // Nothing is ever sent.
                let _ = open.changed().await;
            }
        }
    }
}

impl Drop for Remainder {
    fn drop(&mut self) {
        lock(&self.0.0).remove(&self.1);
    }
}

/// The move by which a process, or the ancestor whose descriptors it has, has come here.
#[derive(Debug)]
pub(crate) struct CameBy {
    id: MoveId,
    has_left: OnceCell<()>,
}

impl CameBy {
    pub(crate) fn new(id: MoveId) -> Arc<CameBy> {
        Arc::new(CameBy { id, has_left: OnceCell::new() })
    }

    /// Waits until nothing of it is open at its source, which is asked once.
    pub(super) async fn has_left(self: Arc<CameBy>, mesh: Mesh) {
        let ask = || async {
            let body = dunix_wire::encode(&ProcessesCall::HasLeft(self.id));
            drop(mesh.call(self.id.source, Topic::Processes, body, LEFT_WITHIN).await);
        };
        self.has_left.get_or_init(ask).await;
    }
}

impl Node {
    /// The objects of `home` that nobody here has but these processes, each with how often it has come here.
    pub(crate) fn only_held_by(&self, pids: &[Pid], home: NodeId) -> Vec<(u64, u32)> {
        self.look(|state| {
            let theirs = pids.iter().filter_map(|pid| state.locals.get(pid));
            let mut objects: BTreeSet<_> = theirs.flat_map(|it| it.remote.objects()).collect();
            objects.retain(|object| object.home == home && !self.passing.holds(*object));
            for (_, other) in state.locals.iter().filter(|(pid, _)| !pids.contains(pid)) {
                if objects.is_empty() {
                    break;
                }
                objects = &objects - &other.remote.objects();
            }
            let times = |object| Some((object, *state.arrivals.get(&object)?));
            objects.into_iter().filter_map(times).map(|(it, times)| (it.serial, times)).collect()
        })
    }
}
