//! A call's memory may keep who reads or writes it waiting for ever. Then a thread that stands by becomes the doorbell's (decision 0073).
//!
//! ```text
//! stands by --the other has waited too long--> serves --waits too long--> completes that call --> ends
//! ```
//! Invariant: the [`Server`] changes hands only while a handler is at a guest's memory.

use crate::call::{DoorbellCall, Ring};
use crate::node::{Node, lock};
use crate::server::Server;
use dunix_linux::guest_memory::{Watcher, watched};
use dunix_linux::{Errno, Result};
use std::sync::{Arc, Mutex, Weak};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

/// How long one access may hold up all other calls, and how often that is looked at while there are any.
const HELD_UP_FOR: Duration = Duration::from_millis(50);
/// Most threads; the last has none that stands by, until another ends.
const THREADS_MAX: usize = 1024;

/// Starts the doorbell's first thread.
pub(crate) fn start(node: Arc<Node>) -> Result<()> {
    let server = Box::new(Server::new(node.clone())?);
    spawn(move || Arc::new(Crew { node }).serve(server)).map(drop)
}

/// Each of the threads has one reference.
struct Crew {
    node: Arc<Node>,
}

/// What the thread that serves shares with the one that stands by.
#[derive(Default)]
struct Desk {
    /// Lies here while a call is handled.
    server: Option<Box<Server>>,
    at_memory_since: Option<Instant>,
}

impl Crew {
    /// Serves until the node ends, or another thread has taken over.
    fn serve(self: &Arc<Crew>, mut server: Box<Server>) {
        let desk = Arc::new(Mutex::new(Desk::default()));
        let mut standby: Option<Thread> = None;
        while let Some(call) = server.next_call() {
            standby = standby.or_else(|| self.try_add(Arc::downgrade(&desk)));
            let binds = crate::ops::may_bind(call.op());
            let watch = Watch::new(&call, standby.clone().map(|thread| (desk.clone(), thread)));
            lock(&desk).server = Some(server);
            watched(watch, || self.node.handle_call(call));
            if binds {
                self.node.tracing.named();
            }
            let Some(kept) = lock(&desk).server.take() else { return self.node.ring_bell() };
            server = kept;
            if binds {
                server.retry_unbound();
            }
        }
        drop(desk);
        if let Some(standby) = standby {
            standby.unpark();
        }
    }

    fn try_add(self: &Arc<Crew>, desk: Weak<Mutex<Desk>>) -> Option<Thread> {
        let crew = (Arc::strong_count(self) < THREADS_MAX).then(|| self.clone())?;
        let work = move || {
            if let Some(server) = stand_by(&desk) {
                tracing::debug!(node = %crew.node.id, "a call waits for its memory");
                crew.serve(server);
            }
        };
        spawn(work).ok()
    }
}

/// Waits until it is to take over; `None` at the node's end.
fn stand_by(desk: &Weak<Mutex<Desk>>) -> Option<Box<Server>> {
    loop {
        // To unpark a thread that sleeps takes no system call.
        thread::sleep(HELD_UP_FOR);
        let is_idle = {
            let shared = desk.upgrade()?;
            let mut seen = lock(&shared);
            if seen.at_memory_since.is_some_and(|since| since.elapsed() >= HELD_UP_FOR) {
                return seen.server.take();
            }
            seen.at_memory_since.is_none()
        };
        if is_idle {
            thread::park();
        }
    }
}

fn spawn(work: impl FnOnce() + Send + 'static) -> Result<Thread> {
    match thread::Builder::new().name("doorbell".into()).spawn(work) {
        Ok(handle) => Ok(handle.thread().clone()),
        Err(error) => Err(Errno::from_io_error(&error).unwrap_or(Errno::AGAIN)),
    }
}

/// Watches the accesses for one call.
struct Watch {
    ring: Ring,
    since: Instant,
    standby: Option<(Arc<Mutex<Desk>>, Thread)>,
}

impl Watch {
    fn new(call: &DoorbellCall, standby: Option<(Arc<Mutex<Desk>>, Thread)>) -> Watch {
        Watch { ring: call.ring(), since: Instant::now(), standby }
    }
}

impl Watcher for Watch {
    fn before(&self) {
        if let Some((desk, thread)) = &self.standby {
            lock(desk).at_memory_since = Some(Instant::now());
            thread.unpark();
        }
    }

    fn after(&self) -> Result<()> {
        if let Some((desk, _)) = &self.standby {
            lock(desk).at_memory_since = None;
        }
        // The numbers of a caller that has ended meanwhile may be another's by now.
        let is_gone = self.since.elapsed() >= HELD_UP_FOR && !self.ring.is_pending();
        if is_gone { Err(Errno::SRCH) } else { Ok(()) }
    }
}
