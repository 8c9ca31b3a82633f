//! A socket's relay while nothing flows: one record without a task, of which [its pumps](super::sockets) are made when there is news.
//!
//! ```text
//! folded --bytes, an end, an order or a message--> pumps --nothing to do for a while--> folded
//! ```
//! It begins so. What waits for it meanwhile is in the socket, the stream, or a [mailbox](super::super::mailbox).

use super::Socket;
use super::local::End;
use super::sockets::{Extras, Parts, Then, run_pumps, watch};
use crate::remote::home::credentials::{Author, Writer};
use crate::remote::relays::ancillary::Borne;
use crate::remote::relays::relay::{Course, Orders, Relay};
use dunix_ids::Pid;
use dunix_transport::MeshStream;
use dunix_transport::dormant::{self, Dormant};
use dunix_transport::edges::Watched;
use rustix::net::{AddressFamily, sockopt};
use std::sync::Arc;
use std::task::{Context, Poll};

struct Folded<F> {
    socket: Watched,
    end: End,
    parts: Parts<F>,
    /// Whom the bytes are from that come for a socket of unix(7), at its home.
    writer: Option<Pid>,
    extras: Option<Box<Extras>>,
    /// Its stream is yet to be admitted.
    is_due: bool,
}

/// Begins to relay a connected socket both ways. `writer`: who has the other side, at its home.
pub(in crate::remote::relays) fn relay_socket<F: Then>(
    Socket { fd, waiting }: Socket,
    relay: Arc<Relay>,
    stream: MeshStream,
    orders: Orders,
    borne: Borne,
    writer: Option<Pid>,
    then: F,
) {
    let (Some(bearer), fd) = (borne.bearer(), Arc::new(fd)) else { return };
    let parts = Parts { stream: stream.split(), relay, borne, then };
    // See `receive_urgent`. A process that gets this socket back brings its own choice.
    let inline = sockopt::set_socket_oobinline(&fd, true);
    let socket = match inline.and_then(|()| watch(bearer.node(), fd.clone())) {
        Ok(socket) => socket,
        Err(errno) => return drop(tokio::spawn(parts.fail(bearer.node().clone(), errno.into()))),
    };
    let is_unix = sockopt::socket_domain(&fd) == Ok(AddressFamily::UNIX);
    let (end, writer) = if is_unix { (End::UnixSocket, writer) } else { (End::Socket, None) };
    if is_unix {
        bearer.hands().note_relay(&fd);
    }
    drop(fd);
    orders.put_aside();
    let is_due = !waiting.is_empty() || parts.relay.course() != Course::Runs;
    let extras = is_due.then(|| Box::new(Extras { brought: waiting, ..Extras::default() }));
    let mut folded = Folded { socket, end, parts, writer, extras, is_due };
    if !is_due {
        folded.parts.stream.1.admit();
    }
    dormant::spawn(folded);
}

impl<F: Then> Dormant for Folded<F> {
    fn poll_news(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Parts { stream: (sender, receiver), relay, borne, .. } = &mut self.parts;
        let has_news = self.is_due
            || self.socket.poll_edge(cx).is_ready()
            || receiver.poll_received(cx).is_ready()
            || sender.poll_closed(cx).is_ready()
            || relay.poll_ordered(cx).is_ready()
            || borne.poll_announced(cx).is_ready();
        if has_news { Poll::Ready(()) } else { Poll::Pending }
    }

    async fn work(self) -> Option<Self> {
        let Folded { socket, end, parts, writer, extras, .. } = self;
        let (bearer, mut extras) = (parts.borne.bearer()?, *extras.unwrap_or_default());
        if !extras.author.has_learnt() {
            extras.author = Author::new(writer.map(|pid| Writer::new(bearer.node().clone(), pid)));
        }
        let (socket, parts, extras) = run_pumps((socket, end), parts, extras).await?;
        let extras =
            (extras.author.has_learnt() || !extras.control.is_empty()).then(|| Box::new(extras));
        Some(Folded { socket, end, parts, writer, extras, is_due: false })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_side_of_an_idle_connection_is_small() {
        let bytes = size_of::<Folded<()>>() + size_of::<Relay>();
        assert!(bytes <= 232, "{bytes} bytes");
    }
}
