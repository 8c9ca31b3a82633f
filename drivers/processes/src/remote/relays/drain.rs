//! What a process wrote is at its last home before its end is told: relays from this node, and
//! those that go on from the homes of what it holds.

use crate::node::Node;
use crate::remote::Relay;
use dunix_ids::{ObjectId, Pid};
use dunix_transport::FOREVER;
use dunix_wire::Topic;
use dunix_wire::processes::{ProcessesAnswer, ProcessesCall};
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// How long the end of a process waits for its readers once it [is to end](Dismissal).
const GRACE: Duration = Duration::from_secs(1);
/// How long the end of who had a connection waits for what he has sent: natively it would not.
const SENT_WITHIN: Duration = Duration::from_secs(1);
/// When its home is first asked why that takes so long; each further pause is twice the last.
const ASKED_AFTER: Duration = Duration::from_millis(10);
/// How long who leaves waits for the authorities of files; a silent one may be none of his. After so long a silence nobody who leaves waits for it.
const FLUSHED_WITHIN: Duration = Duration::from_secs(1);
/// Who has outlived such a signal for longer ends for another reason.
const OBEYED_WITHIN: Duration = Duration::from_secs(30);
const DISMISSING: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::KILL, Signal::ALARM, Signal::TERM];

/// Whether a process has been told to end. A relay takes more than a pipe holds: natively the signal would have found the process in a
/// write, and its sender may wait for the end without reading.
#[derive(Debug, Default)]
pub(crate) struct Dismissal {
    last: Option<Instant>,
    /// Dropped for who waits.
    awaited: Option<oneshot::Sender<()>>,
}

impl Dismissal {
    /// It is sent this signal, before or after its host process has ended, or dies of it.
    pub(crate) fn note(&mut self, signal: u8) {
        if DISMISSING.iter().any(|it| it.as_raw() == i32::from(signal)) {
            *self = Dismissal { last: Some(Instant::now()), awaited: None };
        }
    }

    /// Its host process has ended: waits until its end waits no longer. What it wrote still arrives, if anybody reads.
    pub(crate) fn due(&mut self) -> impl Future<Output = ()> + use<> {
        let (awaited, told) = oneshot::channel();
        self.awaited =
            self.last.is_none_or(|last| last.elapsed() > OBEYED_WITHIN).then_some(awaited);
        async {
            // Nothing is ever sent.
            let _ = told.await;
            tokio::time::sleep(GRACE).await;
        }
    }
}

/// Where what a process wrote may still be on its way.
#[derive(Debug)]
pub(crate) struct Written {
    /// Relays of this node.
    pub(crate) relays: Vec<Arc<Relay>>,
    /// Objects from whose homes further relays go.
    pub(crate) at: BTreeSet<ObjectId>,
}

impl Written {
    pub(crate) fn is_empty(&self) -> bool {
        self.relays.is_empty() && self.at.is_empty()
    }
}

impl Node {
    /// Waits until all that was written so far has arrived, or never will; for connections not for long.
    pub(crate) async fn drain(self: &Arc<Node>, written: Written) {
        let mut connections = JoinSet::new();
        for relay in &written.relays {
            if relay.is_unpaired_connection() {
                connections.spawn_on(self.clone().drain_connection(relay.clone()), &self.runtime);
            }
        }
        while connections.join_next().await.is_some() {}
        for relay in written.relays {
            if !relay.is_unpaired_connection() {
                relay.drain().await;
            }
            if let Some(beyond) = relay.beyond() {
                self.drain_at(beyond).await;
            }
        }
        for object in written.at {
            self.drain_at(object).await;
        }
    }

    async fn drain_connection(self: Arc<Node>, relay: Arc<Relay>) {
        let Some(socket) = relay.connection() else { return };
        tokio::select! {
            biased;
            () = relay.drain() => {}
            _ = tokio::time::timeout(SENT_WITHIN, self.backed_up(socket, &relay)) => relay.note_overdue(),
        }
    }

    /// Waits until the home of a connection says that nobody would miss what is on its way.
    async fn backed_up(&self, socket: ObjectId, relay: &Relay) {
        let mut pause = ASKED_AFTER;
        loop {
            tokio::time::sleep(pause).await;
            let question =
                ProcessesCall::IsBackedUp { object: socket.serial, is_overdue: relay.is_overdue() };
            let answer = self.ask_peer(socket.home, &question).await;
            if matches!(answer, Ok(ProcessesAnswer::Is(true))) {
                return;
            }
            pause *= 2;
        }
    }

    /// Lets the home of an object wait for its relays.
    async fn drain_at(&self, object: ObjectId) {
        let Some(mesh) = &self.mesh else { return };
        let body = dunix_wire::encode(&ProcessesCall::Drain { object: object.serial });
        // Without an answer the home is gone, and with it what was on its way.
        let _ = mesh.call(object.home, Topic::Processes, body, FOREVER).await;
    }

    /// Begins to have what was written to files here outlive this node, for who leaves it: his end will wait for another one's.
    pub(crate) fn flush_for_departure(&self, pid: Pid) -> impl Future<Output = ()> + use<> {
        let is_needless = self.look(|state| state.parent_stays_here(pid));
        let files =
            if is_needless { Vec::new() } else { self.extension.flush_files(FLUSHED_WITHIN) };
        let deadline = Instant::now() + FLUSHED_WITHIN;
        async move {
            for flushed in files {
                let _ = tokio::time::timeout_at(deadline, flushed).await;
            }
        }
    }

    /// The relays that carry on what was written to an object of this node.
    pub(crate) fn written_to(&self, serial: u64) -> Written {
        Written { relays: self.homes.relays(serial), at: BTreeSet::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_signal_that_was_outlived_cuts_no_output_short() {
        let long_ago = Instant::now().checked_sub(OBEYED_WITHIN * 2);
        let mut dismissal = Dismissal { last: long_ago, awaited: None };
        let due = dismissal.due();
        assert!(dismissal.awaited.is_some());
        dismissal.note(15);
        assert!(tokio::time::timeout(OBEYED_WITHIN, due).await.is_ok());
    }
}
