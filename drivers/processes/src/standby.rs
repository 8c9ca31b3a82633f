//! A call's memory may keep who reads or writes it waiting for ever. Then a thread that [stands by](standby) becomes the doorbell's (decision 0073),
//! until the page has come and the one that was relieved asks for the doorbell back.
//!
//! Invariant: a handler runs only on the thread that has the [`Server`], and loses that only within an access to watched memory.

use crate::call::Ring;
use crate::node::Node;
use crate::server::{Server, Work};
use dunix_linux::guest_memory::{Tenant, Watcher, with_watcher};
use dunix_linux::{Errno, Result};
use dunix_transport::standby::{self, Post};
use std::cell::{Cell, RefCell};
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

/// Starts the doorbell's first thread.
pub(crate) fn start(node: Arc<Node>) -> Result<()> {
    let (returns, returned) = channel();
    let duty = Box::new(Duty { server: Server::new(node.clone())?, returned });
    let started = standby::start("doorbell", duty, move |duty, post| {
        let (node, returns) = (node.clone(), returns.clone());
        serve(&Rc::new(Desk { node, returns, post: post.into(), duty: Cell::new(None) }), duty);
    });
    started.map_err(crate::threads::no_thread)
}

/// What makes a thread the doorbell's.
struct Duty {
    server: Server,
    /// Threads that were relieved, and want it back.
    returned: Receiver<Sender<Box<Duty>>>,
}

/// What a thread that serves shares with who watches its accesses.
struct Desk {
    node: Arc<Node>,
    returns: Sender<Sender<Box<Duty>>>,
    post: RefCell<Post<Box<Duty>>>,
    /// Lies here while a call is handled.
    duty: Cell<Option<Box<Duty>>>,
}

/// Serves until the node ends, or a thread returns that was relieved.
fn serve(desk: &Rc<Desk>, mut duty: Box<Duty>) {
    let node = &desk.node;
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
        desk.duty.set(Some(duty));
        with_watcher(Watch { ring, desk: desk.clone() }, || match work {
            Work::New(call) => node.handle_call(call),
            Work::Answered(held, outcome) => node.answer_held(held, outcome),
        });
        let Some(kept) = desk.duty.take() else { return };
        duty = kept;
        if binds {
            node.tracing.named();
            duty.server.retry_unbound();
        }
    }
}

/// Watches the accesses for one call.
struct Watch {
    ring: Ring,
    desk: Rc<Desk>,
}

impl Watcher for Watch {
    fn before(&self) {
        if let Some(duty) = self.desk.duty.take() {
            self.desk.post.borrow_mut().leave(duty);
        }
    }

    fn after(&self) -> Result<()> {
        let desk = &self.desk;
        if let kept @ Some(_) = desk.post.borrow_mut().resume() {
            desk.duty.set(kept);
            return Ok(());
        }
        // Both channels close at the node's end.
        let (sender, back) = channel();
        desk.returns.send(sender).map_err(|_| Errno::SRCH)?;
        desk.node.ring_bell();
        desk.duty.set(Some(back.recv().map_err(|_| Errno::SRCH)?));
        // If he still waits, his end is not heard of before the handler goes on.
        self.ring.check()
    }
}
