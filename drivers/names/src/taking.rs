//! A led connection gives up its socket, which has the very family and names of the program's at the other side, and can take that one's place.
//!
//! ```text
//!  Led --Lead::take--> Taken: it sends an end of file, and keeps what comes until the other side's --> the taker gets those bytes
//! ```
//! Invariant: a side has one [`Lead`] at a time, and none after it is taken. Who asks the other side to be taken holds his own: never are both.

use crate::lead::{Side, side_of};
use crate::sockets::canonical;
use crate::{Names, lock};
use dunix_guest_abi::network::is_local;
use dunix_ids::NodeId;
use dunix_linux::socket_options::is_of_another_network;
use dunix_wire::{
    names::{Connection, Faces},
    processes::rehoming::FLUSHED_BYTES_MAX,
};
use socket2::{SockAddr, SockRef};
use std::{
    future::poll_fn,
    io,
    net::SocketAddr,
    os::fd::{AsFd, BorrowedFd},
    sync::{Arc, Mutex, atomic::Ordering},
    task::{Context, Poll, Waker},
};
use tokio::sync::oneshot;

/// This node's side of a led connection, which nobody else takes meanwhile.
pub struct Lead(Arc<Side>);

impl Names {
    /// Finds the side whose socket has this name and this peer's, whichever family it is of.
    #[must_use]
    pub fn lead_with(&self, ends: [SocketAddr; 2]) -> Option<Lead> {
        let [own, peer] = ends.map(canonical);
        // A socket that stands for another machine may take any address.
        (is_local(own.ip()) && is_local(peer.ip())).then_some(())?;
        let ways = [
            (Connection { server: own, client: peer }, Faces::Client),
            (Connection { server: peer, client: own }, Faces::Server),
        ];
        let names = self
            .0
            .mesh
            .peer_nodes()
            .into_iter()
            .flat_map(|node| ways.map(|(way, faces)| (node, way, faces)));
        let side = names.filter_map(|name| side_of(self, name)).find(|side| {
            let socket = SockRef::from(&side.socket);
            let name = |it: io::Result<SockAddr>| it.ok()?.as_socket().map(canonical);
            name(socket.local_addr()) == Some(own)
                && name(socket.peer_addr()) == Some(peer)
                && !side.has_urged.load(Ordering::Relaxed)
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

    /// Has those written after all, by who says whether all had room; else they are lost. Returns whether further ones may follow.
    pub(crate) fn write_kept(&self, write: impl FnOnce(&[u8]) -> bool) -> bool {
        let mut state = lock(&self.0);
        let State::Taken(rest) = &mut *state else { return true };
        let kept = std::mem::take(&mut rest.bytes);
        rest.taker = rest.taker.take().filter(|_| kept.is_empty() || write(&kept));
        rest.taker.is_some()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_overtakes_what_is_kept() {
        for has_room in [true, false] {
            let (taker, mut told) = oneshot::channel();
            let rest = Box::new(Rest { bytes: b"before".to_vec(), taker: Some(taker) });
            let taking = Taking(Mutex::new(State::Taken(rest)));
            assert_eq!(taking.write_kept(|kept| kept == b"before" && has_room), has_room);
            taking.keep(b"after");
            drop(taking);
            assert_eq!(told.try_recv().ok(), has_room.then(|| b"after".to_vec()));
        }
    }
}
