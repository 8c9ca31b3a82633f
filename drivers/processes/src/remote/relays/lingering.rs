//! The last close(2) of a relayed connection of TCP waits for its peer (socket(7), `SO_LINGER` with a time).
//!
//! The socket that brings its bytes has that option, too. It means nothing to unix(7), but tells the shim to wait until the relay is spent; and that
//! is when the home has heard from the peer. A node that has had no such socket asks nobody.

use super::connections::{LOOKS, is_closed};
use crate::call::DoorbellCall;
use crate::node::Node;
use crate::remote::Aside;
use dunix_ids::ObjectId;
use dunix_linux::socket_options::is_end_unacknowledged;
use dunix_wire::processes::{ProcessesAnswer, ProcessesCall};
use rustix::net::sockopt::socket_linger;
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

/// How long a socket's close may wait, if at all.
pub(crate) fn linger_of(socket: &OwnedFd) -> Option<Duration> {
    socket_linger(socket).ok()?.filter(|span| !span.is_zero())
}

/// Home: whether the close of a socket would go on after so long.
pub(super) fn lingers(socket: &OwnedFd, waited: Duration) -> bool {
    linger_of(socket).is_some_and(|span| span > waited) && is_end_unacknowledged(socket.as_fd())
}

impl Node {
    /// `OP_LINGERS`.
    pub(crate) fn handle_lingers(&self, call: DoorbellCall) {
        self.arena.note_lingering();
        let socket = (call.arg(1), call.arg(2));
        let goes_on = self.look(|state| state.has_relay(socket)) && is_closed(socket);
        call.answer(goes_on.into());
    }

    /// Home: answers `Lingers`.
    pub(crate) fn lingers(&self, object: u64, waited_secs: u64) -> bool {
        let socket = self.homes.connections.get(object).map(Aside::from);
        socket.is_some_and(|socket| lingers(&socket, Duration::from_secs(waited_secs)))
    }

    /// Holder: waits as long as the close of a connection would at its home.
    pub(super) async fn lingered(&self, ObjectId { home, serial: object }: ObjectId) {
        let (since, mut pause) = (Instant::now(), *LOOKS.start());
        while self.arena.has_lingering() {
            let question =
                ProcessesCall::Lingers { object, waited_secs: since.elapsed().as_secs() };
            if !matches!(self.ask_peer(home, &question).await, Ok(ProcessesAnswer::Is(true))) {
                return;
            }
            tokio::time::sleep(pause).await;
            pause = (since.elapsed() / 4).clamp(*LOOKS.start(), *LOOKS.end());
        }
    }
}
