//! A call's memory may keep who reads or writes it waiting for ever. Then a thread that stands by becomes the doorbell's (decision 0073).
//!
//! ```text
//! stands by --the other has waited too long--> serves --another's page has come--> ends
//!                                waits too long |  ^ its page has come
//!                                               v  |
//!                                             relieved
//! ```
//! Invariant: a handler runs only on the thread that has the [`Server`], and loses that only within an access to watched memory.

use crate::call::Ring;
use crate::node::{Node, lock};
use crate::server::{Server, Work};
use dunix_linux::guest_memory::{Tenant, Watcher, with_watcher};
use dunix_linux::{Errno, Result};
use std::ops::ControlFlow;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, Weak};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

/// How long one access may hold up all other calls, and how often that is looked at while there are any.
const HELD_UP_FOR: Duration = Duration::from_millis(50);
/// Most threads; the last has none that stands by, until another ends.
const THREADS_MAX: usize = 1024;

/// Starts the doorbell's first thread.
pub(crate) fn start(node: Arc<Node>) -> Result<()> {
    let (returns, returned) = channel();
    let duty = Box::new(Duty { server: Server::new(node.clone())?, returned });
    spawn(move || serve(Arc::new(Crew { node, returns }), duty)).map(drop)
}

/// Each of the threads has one reference.
struct Crew {
    node: Arc<Node>,
    returns: Sender<Sender<Box<Duty>>>,
}

/// What makes a thread the doorbell's.
struct Duty {
    server: Server,
    /// Threads that were relieved, and want it back.
    returned: Receiver<Sender<Box<Duty>>>,
}

/// What a thread that serves shares with the one that stands by.
struct Desk {
    crew: Arc<Crew>,
    /// Lies here while a call is handled.
    duty: Option<Box<Duty>>,
    at_memory_since: Option<Instant>,
    standby: Option<Thread>,
}

impl Drop for Desk {
    fn drop(&mut self) {
        self.standby.iter().for_each(Thread::unpark);
    }
}

/// Serves until the node ends, or a thread returns that was relieved.
fn serve(crew: Arc<Crew>, mut duty: Box<Duty>) {
    let node = crew.node.clone();
    let desk = Desk { crew, duty: None, at_memory_since: None, standby: None };
    let desk = Arc::new(Mutex::new(desk));
    loop {
        if let Ok(returned) = duty.returned.try_recv() {
            let _ = returned.send(duty);
            return;
        }
        let ControlFlow::Continue(work) = duty.server.step() else { return };
        let Some(work) = work else { continue };
        let (ring, binds) = match &work {
            Work::New(call) => (call.ring(), crate::ops::may_bind(call.op())),
            Work::Answered(held, _) => (held.ring.ring(), false),
        };
        lock(&desk).duty = Some(duty);
        with_watcher(Watch { ring, desk: desk.clone() }, || match work {
            Work::New(call) => node.handle_call(call),
            Work::Answered(held, outcome) => node.answer_held(held, outcome),
        });
        let Some(kept) = lock(&desk).duty.take() else { return };
        duty = kept;
        if binds {
            node.tracing.named();
            duty.server.retry_unbound();
        }
    }
}

fn try_add(crew: &Arc<Crew>, desk: Weak<Mutex<Desk>>) -> Option<Thread> {
    let crew = (Arc::strong_count(crew) < THREADS_MAX).then(|| crew.clone())?;
    let work = move || {
        if let Some(duty) = stand_by(&desk) {
            tracing::debug!(node = %crew.node.id, "a call waits for its memory");
            serve(crew, duty);
        }
    };
    spawn(work).ok()
}

/// Waits until it is to take over; `None` if the other thread has ended.
fn stand_by(desk: &Weak<Mutex<Desk>>) -> Option<Box<Duty>> {
    loop {
        // To unpark a thread that sleeps takes no system call.
        thread::sleep(HELD_UP_FOR);
        let is_idle = {
            let shared = desk.upgrade()?;
            let mut seen = lock(&shared);
            if seen.at_memory_since.is_some_and(|since| since.elapsed() >= HELD_UP_FOR) {
                seen.standby = None;
                return seen.duty.take();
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
    desk: Arc<Mutex<Desk>>,
}

impl Watcher for Watch {
    fn before(&self) {
        let mut desk = lock(&self.desk);
        if desk.standby.is_none() {
            desk.standby = try_add(&desk.crew, Arc::downgrade(&self.desk));
        }
        desk.standby.iter().for_each(Thread::unpark);
        desk.at_memory_since = Some(Instant::now());
    }

    fn after(&self) -> Result<()> {
        let mut desk = lock(&self.desk);
        desk.at_memory_since = None;
        if desk.duty.is_some() {
            return Ok(());
        }
        // Nobody else looks at this desk now. Both channels close at the node's end.
        let (sender, back) = channel();
        desk.crew.returns.send(sender).map_err(|_| Errno::SRCH)?;
        desk.crew.node.ring_bell();
        desk.duty = Some(back.recv().map_err(|_| Errno::SRCH)?);
        // If he still waits, his end is not heard of before the handler goes on.
        self.ring.check()
    }
}
