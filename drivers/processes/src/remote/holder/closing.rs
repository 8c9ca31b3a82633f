//! The end of descriptors whose objects live at other nodes.
//!
//! ```text
//!  close, dup2, exec, exit ──the node's last holder──► home: closes the object, if no other node has it
//!     return, or are told  ◄───────────────────────────┘
//! ```
//! Connections and pipes whose bytes are relayed end with their streams instead.
//!
//! Invariant: who hears that a process has closed something, or has ended, finds its port free, its lock gone and its other end alone.

use crate::node::{Node, State};
use crate::remote::RemoteTable;
use dunix_ids::{ObjectId, Pid};
use dunix_transport::{PATIENCE, corked};
use dunix_wire::Topic;
use dunix_wire::processes::{ProcessesCall, ProcessesMessage};
use std::pin::Pin;

/// Objects that homes are about to close. They do so whether or not somebody waits.
#[derive(Default)]
#[must_use]
pub(crate) struct Closing(Vec<Pin<Box<dyn Future<Output = ()> + Send>>>);

impl Closing {
    pub(crate) async fn done(self) {
        for answer in self.0 {
            answer.await;
        }
    }
}

impl State {
    /// Whether a process has an object of another node that nobody here goes on to have.
    pub(crate) fn is_last_holder(&self, pid: Pid) -> bool {
        let stay = || self.locals.iter().filter(|(other, it)| **other != pid && !it.is_ending);
        let is_last = |object| !stay().any(|(_, other)| other.remote.holds(object));
        self.locals.get(&pid).is_some_and(|local| local.remote.objects().into_iter().any(is_last))
    }
}

impl Node {
    /// A process is forgotten: what it still has, and no other process here, is let go.
    pub(crate) fn release_remote(&self, pid: Pid, table: RemoteTable) {
        for object in table.objects() {
            self.release_object(pid, object);
        }
    }

    /// Closes descriptors. They are the process's no more when this returns: their numbers may be others' soon.
    pub(crate) fn close_remote(&self, pid: Pid, numbers: &[i32]) -> Closing {
        self.close_at_homes(pid, numbers, false)
    }

    /// The same for an exec, which may have begun at another node.
    pub(crate) fn close_on_exec(&self, pid: Pid, numbers: &[i32]) -> Closing {
        let mut closing = self.close_remote(pid, numbers);
        if let Some(mesh) = &self.mesh
            && let Some(came_by) = self.look(|state| state.locals.get(&pid)?.remote.came_by.clone())
            && came_by.holds_up_start()
        {
            closing.0.push(Box::pin(came_by.has_left(mesh.clone())));
        }
        closing
    }

    /// Closes all descriptors of a process that has ended or left, and gives up its calls.
    pub(crate) fn close_all_remote(&self, pid: Pid) -> Closing {
        let (numbers, abandoned) = self.with(|state, _| {
            (state.locals.get(&pid).map(|it| it.remote.descriptors()), state.forget_calls(pid))
        });
        self.cancel_calls(abandoned);
        self.close_at_homes(pid, &numbers.unwrap_or_default(), true)
    }

    /// Does something as soon as the objects are closed.
    pub(crate) fn when_closed(&self, closing: Closing, then: impl FnOnce() + Send + 'static) {
        if closing.0.is_empty() {
            return then();
        }
        self.runtime.spawn(async move {
            closing.done().await;
            then();
        });
    }

    fn close_at_homes(&self, pid: Pid, numbers: &[i32], has_ended: bool) -> Closing {
        let mut closing = Closing::default();
        if numbers.is_empty() {
            return closing;
        }
        let taken = self.with(|state, _| {
            let table = &mut state.locals.get_mut(&pid)?.remote;
            let objects = numbers.iter().filter_map(|number| Some(table.remove(*number)?.object));
            Some((objects.collect::<Vec<_>>(), table.came_by.clone()))
        });
        let (objects, came_by) = taken.unwrap_or_default();
        let Some(mesh) = &self.mesh else {
            objects.into_iter().for_each(|object| self.release_object(pid, object));
            return closing;
        };
        corked(|| {
            for object in objects {
                let Some(times) = self.let_go(object) else { continue };
                let call = ProcessesCall::LetGo { object: object.serial, times, has_ended };
                let body = dunix_wire::encode(&call);
                let answer = mesh.call(object.home, Topic::Processes, body, PATIENCE);
                closing.0.push(Box::pin(async move { drop(answer.await) }));
            }
        });
        if let Some(came_by) = came_by.filter(|_| !closing.0.is_empty()) {
            // First, so that it is asked while the others answer.
            closing.0.insert(0, Box::pin(came_by.has_left(mesh.clone())));
        }
        closing
    }

    /// How often an object has come here, if nobody here holds it any more.
    fn let_go(&self, object: ObjectId) -> Option<u32> {
        self.with(|state, _| {
            let is_held =
                state.locals.values().any(|l| l.remote.holds(object)) || self.passing.holds(object);
            if is_held { None } else { state.arrivals.remove(&object) }
        })
    }

    /// Lets go of an object for which nobody waits.
    pub(crate) fn release_object(&self, pid: Pid, object: ObjectId) {
        if let Some(times) = self.let_go(object) {
            let closed = ProcessesMessage::RemoteClosed { object: object.serial, pid, times };
            self.tell(object.home, &closed);
        }
    }
}
