//! Holder: descriptors stand for an object's successor from now on. Their placeholders stay, and so do the epoll sets that have them.

use crate::node::{Node, lock};
use crate::remote::holder::passing::Held;
use crate::remote::{RemoteFd, RemoteTable};
use dunix_ids::{ObjectId, Pid};
use dunix_wire::processes::rehoming::Successor;
use dunix_wire::processes::{ProcessesAnswer, ProcessesCall};
use std::sync::{Arc, Mutex};

/// Shared by a table, its snapshots and what is described from these. It holds what they name and the table does no more.
#[derive(Debug, Default)]
pub(crate) struct Snapshots(Mutex<Vec<Held>>);

impl Node {
    /// The home of an object names its successor, and holds that meanwhile.
    pub(crate) async fn follow_successor(self: &Arc<Node>, former: ObjectId, next: Successor) {
        let hold = ProcessesCall::Hold { object: next.object.serial };
        if self.insist(next.object.home, &hold).await == Some(ProcessesAnswer::Is(false)) {
            // It has ended with the old home, whose death has to find the placeholders.
            return;
        }
        self.with(|state, _| {
            *state.arrivals.entry(next.object).or_default() += 1;
            for table in state.locals.values_mut().map(|local| &mut local.remote) {
                if let Some(fd) = table.rename(former, next)
                    && let Some(snapshots) = table.snapshots.get()
                {
                    lock(&snapshots.0).push(Held::new(self, fd, None));
                }
                // While a snapshot lasts the object stays held, so that this node is told again.
                if table.snapshots.get().is_some_and(|it| Arc::strong_count(it) == 1) {
                    table.snapshots.take();
                }
            }
        });
        if let Some(events) = self.mirrors.rename(former, next.object) {
            self.watch_from(next.object, events);
        }
        if self.mesh.as_ref().is_some_and(|mesh| !mesh.is_up(next.object.home)) {
            self.mirrors.lose(next.object.home);
        }
        self.release_object(Pid::INIT, former);
        self.release_object(Pid::INIT, next.object);
    }
}

impl RemoteTable {
    /// Returns one of the descriptors as it was, if there are any.
    fn rename(&mut self, former: ObjectId, next: Successor) -> Option<RemoteFd> {
        let Successor { object, drains } = next;
        let numbers = self.by_object.range((former, i32::MIN)..=(former, i32::MAX));
        let its: Vec<_> = numbers.map(|(_, number)| (*number, self.fds[number])).collect();
        for &(number, fd) in &its {
            self.insert(number, RemoteFd { object, drains, ..fd });
        }
        // Else it has got both, and needs both placeholders.
        if !self.mirrors.contains_key(&object)
            && let Some(mirror) = self.mirrors.remove(&former)
        {
            self.keep_mirror(object, mirror);
        }
        its.first().map(|(_, fd)| *fd)
    }
}
