//! A led connection gives up its socket, which has the very names of the program's at the other side, and can take that one's place.
//!
//! ```text
//!  Led --Lead::take--> Taken: it sends an end of file, and keeps what comes until the other side's --> the taker gets those bytes
//! ```
//! Invariant: a side has one [`Lead`] at a time, and none after it is taken. Who asks the other side to be taken holds his own: never are both.

use crate::lead::{Side, side_of};
use crate::{Names, lock};
use dunix_ids::NodeId;
use dunix_linux::socket_options::is_of_another_network;
use dunix_wire::{names::Connection, processes::rehoming::FLUSHED_BYTES_MAX};
use std::{
    future::poll_fn,
    net::SocketAddr,
    os::fd::{AsFd, BorrowedFd},
    sync::{Arc, Mutex, atomic::Ordering},
    task::{Context, Poll, Waker},
};
use tokio::sync::oneshot;

/// This node's side of a led connection, which nobody else takes meanwhile.
pub struct Lead(Arc<Side>);

impl Names {
    /// Finds the side whose socket has this name and this peer's.
    #[must_use]
    pub fn lead_with(&self, [own, peer]: [SocketAddr; 2]) -> Option<Lead> {
        let ways = [(own, peer), (peer, own)].map(|(server, client)| Connection { server, client });
        let names = self.0.mesh.peers().into_iter().flat_map(|it| ways.map(|way| (it.node, way)));
        let side = names.filter_map(|name| side_of(self, name)).find(|side| {
            side.socket.local_addr().is_ok_and(|it| it == own)
                && side.socket.peer_addr().is_ok_and(|it| it == peer)
                && !is_of_another_network(side.socket.as_fd())
        })?;
        if side.is_claimed.swap(true, Ordering::AcqRel) { None } else { Some(Lead(side)) }
    }
}

impl Lead {
    /// The node of the other side.
    #[must_use]
    pub fn peer(&self) -> NodeId {
        self.0.name.0
    }

    #[must_use]
    pub fn socket(&self) -> BorrowedFd<'_> {
        self.0.socket.as_fd()
    }

    /// Has the socket left alone. When both directions have ended, the result brings what is yet to be written to it; nothing if bytes were lost.
    #[must_use]
    pub fn take(self) -> oneshot::Receiver<Vec<u8>> {
        let (taker, rest) = oneshot::channel();
        let taken = State::Taken(Box::new(Rest { bytes: Vec::new(), taker: Some(taker) }));
        let former = std::mem::replace(&mut *lock(&self.0.taking.0), taken);
        if let State::Led(relay) = former {
            relay.wake();
        }
        rest
    }
}

impl Drop for Lead {
    fn drop(&mut self) {
        self.0.is_claimed.store(self.0.taking.is_taken(), Ordering::Release);
    }
}

/// Whether a side is taken, for its relay.
pub(crate) struct Taking(Mutex<State>);

enum State {
    Led(Waker),
    Taken(Box<Rest>),
}

/// What has come since. It goes to the taker when the side ends.
struct Rest {
    bytes: Vec<u8>,
    taker: Option<oneshot::Sender<Vec<u8>>>,
}

impl Taking {
    pub(crate) fn new() -> Taking {
        Taking(Mutex::new(State::Led(Waker::noop().clone())))
    }

    pub(crate) fn is_taken(&self) -> bool {
        matches!(*lock(&self.0), State::Taken(_))
    }

    /// Waits for that. One task may at a time.
    pub(crate) async fn taken(&self) {
        poll_fn(|cx| self.poll_taken(cx)).await;
    }

    pub(crate) fn poll_taken(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = lock(&self.0);
        let State::Led(relay) = &mut *state else { return Poll::Ready(()) };
        relay.clone_from(cx.waker());
        Poll::Pending
    }

    /// Keeps bytes for the taker.
    pub(crate) fn keep(&self, bytes: &[u8]) {
        match &mut *lock(&self.0) {
            State::Taken(rest) if rest.bytes.len() > FLUSHED_BYTES_MAX => rest.taker = None,
            State::Taken(rest) => rest.bytes.extend_from_slice(bytes),
            State::Led(_) => {}
        }
    }

    /// Some will never come.
    pub(crate) fn note_loss(&self) {
        if let State::Taken(rest) = &mut *lock(&self.0) {
            rest.taker = None;
        }
    }
}

impl Drop for Rest {
    fn drop(&mut self) {
        if let Some(taker) = self.taker.take() {
            // He may have given up.
            let _ = taker.send(std::mem::take(&mut self.bytes));
        }
    }
}
