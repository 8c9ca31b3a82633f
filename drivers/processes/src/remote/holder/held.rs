//! Callers who wait in their rings for a home's answer. The doorbell's thread awaits that itself (decision 0084).
//!
//! ```text
//! held --the outcome comes in time: the bell rings--> answered, on the doorbell's thread
//!   `--it is late, or brings descriptors------------> let go: a task awaits it, and the caller asks again
//! ```
//! Invariant: no other thread fills a caller's buffers. That may take for ever, and only by this one [another stands](crate::standby).

use crate::call::DoorbellCall;
use crate::node::{Node, lock};
use dunix_guest_abi::doorbell::RemoteCall;
use dunix_ids::{NodeId, Pid};
use dunix_linux::Errno;
use dunix_wire::processes::{CallExtra, CallOutcome};
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

/// How long a caller waits in his ring. No signal or move reaches him there.
const HELD_FOR: Duration = Duration::from_millis(1);

/// What a call will come to. It sets no timer: it is polled outside of the runtime, which may have ended.
pub(super) type Coming = Pin<Box<dyn Future<Output = CallOutcome> + Send>>;

/// A ring whose call is under way.
pub(crate) struct Held {
    pub(crate) ring: DoorbellCall,
    pub(super) asked: RemoteCall,
    pub(super) pid: Pid,
    pub(super) home: NodeId,
    pub(super) ticket: u64,
}

/// Those of a node.
#[derive(Default)]
pub(crate) struct HeldCalls {
    /// By their tickets, and so by the instant at which each is let go.
    waiting: Mutex<BTreeMap<u64, (Instant, Held, Coming)>>,
    /// Tickets of those whose outcome is to be looked at.
    woken: Arc<Mutex<Vec<u64>>>,
}

impl HeldCalls {
    /// When the next one is let go.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        lock(&self.waiting).first_key_value().map(|(_, (until, ..))| *until)
    }

    fn take_woken(&self) -> Option<(Instant, Held, Coming)> {
        std::iter::from_fn(|| lock(&self.woken).pop())
            .find_map(|ticket| lock(&self.waiting).remove(&ticket))
    }

    fn take_overdue(&self, now: Instant) -> Option<(Instant, Held, Coming)> {
        let mut waiting = lock(&self.waiting);
        waiting.first_entry().filter(|first| first.get().0 <= now).map(|first| first.remove())
    }
}

/// Wakes the doorbell's thread for one of them.
struct Alarm {
    ticket: u64,
    woken: Arc<Mutex<Vec<u64>>>,
    bell: Arc<OwnedFd>,
}

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        lock(&self.woken).push(self.ticket);
        let _ = rustix::io::write(&self.bell, &1_u64.to_ne_bytes());
    }
}

impl Node {
    /// On the doorbell's thread, which looks at `coming` before it sleeps.
    pub(super) fn hold(&self, held: Held, coming: Coming) {
        let (calls, ticket) = (&self.held_calls, held.ticket);
        lock(&calls.waiting).insert(ticket, (Instant::now() + HELD_FOR, held, coming));
        lock(&calls.woken).push(ticket);
    }

    /// On the doorbell's thread: a call that is [to be answered](Node::answer_held). If there is none, those whose time is over are let go.
    pub(crate) fn tend_held(self: &Arc<Node>) -> Option<(Held, CallOutcome)> {
        let calls = &self.held_calls;
        while let Some((until, held, mut coming)) = calls.take_woken() {
            match self.poll_outcome(held.ticket, &mut coming) {
                Poll::Pending => {
                    lock(&calls.waiting).insert(held.ticket, (until, held, coming));
                }
                // Files that come may have to be opened, which takes its time.
                Poll::Ready(outcome) if brings_descriptors(&outcome) => {
                    self.let_caller_go(held, Box::pin(std::future::ready(outcome)));
                }
                Poll::Ready(outcome) => return Some((held, outcome)),
            }
        }
        let now = Instant::now();
        while let Some((_, held, coming)) = calls.take_overdue(now) {
            self.let_caller_go(held, coming);
        }
        None
    }

    fn poll_outcome(&self, ticket: u64, coming: &mut Coming) -> Poll<CallOutcome> {
        let (woken, bell) = (self.held_calls.woken.clone(), self.bell.clone());
        let waker = Waker::from(Arc::new(Alarm { ticket, woken, bell }));
        coming.as_mut().poll(&mut Context::from_waker(&waker))
    }

    /// Has the caller wait where signals and moves find him.
    fn let_caller_go(self: &Arc<Node>, Held { ring, pid, home, ticket, .. }: Held, coming: Coming) {
        let (node, _span) = (self.clone(), ring.enter_again());
        let noted = ring.memory().write(ring.arg(1), &ticket.to_ne_bytes());
        ring.conclude(noted.and(Err(Errno::AGAIN)));
        self.runtime
            .spawn(async move { node.conclude_call(pid, home, ticket, coming.await).await });
    }
}

fn brings_descriptors(outcome: &CallOutcome) -> bool {
    matches!(&outcome.extra, CallExtra::Message { descriptors, .. } if !descriptors.is_empty())
}
