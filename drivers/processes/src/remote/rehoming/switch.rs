//! Holder: a socket's relay goes on with another home, while its processes run.
//!
//! ```text
//!  the home opens a stream --> halted, and says so --it names the successor--> flushed --> a new relay, after what was flushed
//!                                     `--it ends the stream--> goes on as it was
//! ```
//! To flush, a relay sends an end of file and keeps what comes until it gets one. The other end does the same, so all that lies between them sees a
//! connection that is closed in order. A true end of file is still in its socket, and is sent again.
//!
//! Refuses: a relay that a move counts on, or whose process reads no more.

use crate::node::Node;
use crate::remote::{PendingRelay, Socket};
use bytes::Bytes;
use dunix_ids::{ObjectId, Pid};
use dunix_transport::MeshStream;
use dunix_wire::processes::ProcessesMessage;
use dunix_wire::processes::relay::{Direction, Follows};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

/// How long moves wait for the next home to take up the relay, before which it would not halt it. It says nothing while it has no room.
const ADMITTED_WITHIN: Duration = Duration::from_millis(250);

impl Node {
    /// Does what the home of a socket says by a stream. The waits end with that node, or with the next.
    pub(crate) async fn switch(
        self: Arc<Node>,
        former: ObjectId,
        mut talk: MeshStream,
    ) -> Option<()> {
        let (pid, relay, switching) = self.look(|state| {
            state.locals.iter().find_map(|(pid, local)| {
                let relay = local.remote.sockets().find(|it| it.connection() == Some(former))?;
                Some((*pid, relay.clone(), relay.try_switch()?))
            })
        })?;
        let halt = relay.halt().await?;
        talk.send(Bytes::from_static(&[0])).await.ok()?;
        let object: ObjectId = dunix_wire::decode(&talk.recv().await?).ok()?;
        switching.aim_at(object);
        drop(talk);
        let flushed = halt.end_for().await;
        self.tell(former.home, &ProcessesMessage::RelayClosed { object: former.serial });
        let socket = flushed.ok().or_else(closed_socket)?;
        let (end, orders) = (self.homes.note_end(&socket.fd), relay.again());
        let (direction, follows) = (Direction::Both, Follows::Halted);
        let stream = self.open_admitted(object, pid).await;
        drop(switching);
        let pending = PendingRelay { object, direction, socket, end, relay, orders, follows };
        self.runtime.spawn(self.clone().relay_both(pid, pending, stream));
        Some(())
    }

    async fn open_admitted(&self, object: ObjectId, pid: Pid) -> Option<MeshStream> {
        let mut stream = self.open_relay(object, pid, Direction::Both, Follows::Halted).await?;
        let _ = tokio::time::timeout(ADMITTED_WITHIN, stream.writable()).await;
        Some(stream)
    }
}

/// Stands for one whose relay has ended meanwhile: the next home may have its last bytes, and waits for its end.
fn closed_socket() -> Option<Socket> {
    Some(OwnedFd::from(UnixStream::pair().ok()?.0).into())
}
