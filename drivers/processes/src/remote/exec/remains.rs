//! What a process that has moved, or executed a program elsewhere, still has open at the node that it has left, for a moment after it runs at the next.
//!
//! ```text
//!  source: [`Remainder`] ── the host process has closed all, and homes have heard that this node has let go ──► dropped
//!  target: the process closes something ──HasLeft?──► answered then ──► close(2) returns
//! ```
//! A program that may want what its exec closes does not start before that answer.
//! What comes home by a move is closed without a word to the daemon. So the source says beforehand what only those have who move
//! ([`Package::given_up`](dunix_wire::processes::Package::given_up)), and the home keeps that no longer once they are its own.

use crate::node::{Node, lock};
use dunix_ids::{NodeId, Pid};
use dunix_transport::{Mesh, PATIENCE};
use dunix_wire::Topic;
use dunix_wire::processes::{Departure, ProcessesCall};
use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};
use std::sync::{Arc, Mutex};
use tokio::sync::{OnceCell, watch};

/// The departures from this node of which something may be open here.
#[derive(Debug, Default)]
pub(crate) struct Remains {
    open: Open,
    /// Those that last until a host process has ended: the kernel frees its memory before it closes anything.
    by_host: Mutex<BTreeMap<u32, Arc<Remainder>>>,
}

/// With how many there are of each: a process that has come back may execute a program elsewhere again.
type Open = Arc<Mutex<BTreeMap<Departure, (usize, watch::Sender<()>)>>>;

/// One of them, until it is dropped.
#[derive(Debug)]
pub(crate) struct Remainder(Open, Departure);

impl Remains {
    pub(crate) fn begin(&self, departure: Departure) -> Remainder {
        lock(&self.open).entry(departure).or_default().0 += 1;
        Remainder(self.open.clone(), departure)
    }

    /// One that lasts until [`Remains::forget_host`], too.
    pub(super) fn begin_exec(&self, pid: Pid, host_pid: u32) -> Arc<Remainder> {
        let remainder = Arc::new(self.begin(Departure::Exec(pid)));
        lock(&self.by_host).insert(host_pid, remainder.clone());
        remainder
    }

    /// A host process has ended, or stays.
    pub(crate) fn forget_host(&self, host_pid: u32) {
        lock(&self.by_host).remove(&host_pid);
    }

    /// Ends when nothing of a departure is open here.
    pub(crate) fn gone(&self, departure: Departure) -> impl Future<Output = ()> + use<> {
        let open = lock(&self.open).get(&departure).map(|(_, open)| open.subscribe());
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
        if let Entry::Occupied(mut open) = lock(&self.0).entry(self.1) {
            open.get_mut().0 -= 1;
            if open.get().0 == 0 {
                open.remove();
            }
        }
    }
}

/// How a process, or the ancestor whose descriptors it has, has come here.
#[derive(Debug)]
pub(crate) struct CameBy {
    source: NodeId,
    departure: Departure,
    /// No program is to start before it has left.
    is_awaited: bool,
    has_left: OnceCell<()>,
}

impl CameBy {
    pub(crate) fn new(source: NodeId, departure: Departure, is_awaited: bool) -> Arc<CameBy> {
        Arc::new(CameBy { source, departure, is_awaited, has_left: OnceCell::new() })
    }

    /// Whether it was an exec, and no move.
    pub(crate) fn is_exec(&self) -> bool {
        matches!(self.departure, Departure::Exec(_))
    }

    /// Whether the start of a program is to wait for [`CameBy::has_left`].
    pub(crate) fn holds_up_start(&self) -> bool {
        self.is_awaited && !self.has_left.initialized()
    }

    /// Waits until nothing of it is open at its source, which is asked once.
    pub(crate) async fn has_left(self: Arc<CameBy>, mesh: Mesh) {
        let ask = || async {
            let body = dunix_wire::encode(&ProcessesCall::HasLeft(self.departure));
            drop(mesh.call(self.source, Topic::Processes, body, PATIENCE).await);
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

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::task::{Context, Waker};

    #[test]
    fn a_process_has_left_when_all_of_its_execs_have() {
        let (remains, departure) = (Remains::default(), Departure::Exec(Pid::INIT));
        let [earlier, later] = [(); 2].map(|()| remains.begin(departure));
        let mut gone = pin!(remains.gone(departure));
        let mut has_left =
            || gone.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready();
        drop(earlier);
        assert!(!has_left());
        drop(later);
        assert!(has_left());
    }
}
