//! Streams between an object's home and the node of its holder.

use super::carried::{CarriedEnd, Link};
use super::carriers::Carrier;
use super::homes::Object;
use super::pump::{Relayed, receive_into, relay_socket, send_pipe};
use super::rebuild::PendingRelay;
use super::relay::{Fixed, Orders, Relay, StandsFor};
use super::{connections, heirs};
use crate::node::Node;
use dunix_ids::{NodeId, ObjectId, Pid};
use dunix_transport::MeshStream;
use dunix_wire::Topic;
use dunix_wire::processes::relay::{Direction, Follows, Redirection, Turn};
use dunix_wire::processes::{ProcessesCall, ProcessesMessage, StreamHeader, StreamOpening};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;

/// How long the home of a pipe may take to hear of its next relay.
const NAMED_WITHIN: Duration = Duration::from_secs(10);
/// How long a pipe waits for a relay that has been promised.
const CLAIMED_WITHIN: Duration = Duration::from_secs(30);

impl Node {
    /// Home: a holder has opened the stream of an object.
    pub(crate) fn serve_stream(
        self: &Arc<Node>,
        from: NodeId,
        header: StreamHeader,
        mut stream: MeshStream,
    ) {
        let node = self.clone();
        match header.follows {
            Follows::Halted => {
                stream.hold();
                return self
                    .carry_on(header.object, Carrier { node: from, pid: header.pid, stream });
            }
            Follows::Passed(turn) => {
                stream.hold();
                self.carriers(header.direction).spawn(async move {
                    match node.homes.heirs.claim(header.object, (from, turn)).await {
                        Some(pipe) => node.take_in_bytes(header.object, from, pipe, stream).await,
                        None => stream.reset(),
                    }
                });
                return;
            }
            Follows::Nothing => {}
        }
        // Whoever asks for the names of a socket finds it among the objects, or here.
        let is_socket = header.direction == Direction::Both;
        let connected = is_socket.then(|| self.homes.ask_about(header.object)).flatten();
        let Some((object, end)) = self.homes.take_for_relay(header.object, from) else {
            tracing::debug!(node = %self.id, %from, ?header, "a stream to no object");
            return stream.reset();
        };
        let fd = match Arc::try_unwrap(object) {
            Ok(Object { original, .. }) => original.into_inner(),
            // Somebody is just looking at it.
            Err(object) => match object.duplicate() {
                Ok(fd) => fd,
                Err(errno) => {
                    tracing::error!(node = %self.id, %from, ?header, %errno, "a relay cannot begin");
                    return stream.reset();
                }
            },
        };
        let on = self.carriers(header.direction);
        let object = ObjectId { home: self.id, serial: header.object };
        match header.direction {
            Direction::Write => on.spawn(async move {
                end.link(Link::Inlet(object));
                let pipe = node.homes.heirs.begin(header.object, from, (fd, end));
                node.take_in_bytes(header.object, from, pipe, stream).await;
            }),
            Direction::Read => on.spawn(async move {
                let (relay, mut orders) = Relay::new(end.file(), None, StandsFor::Itself);
                let (pipe, relay) = (Arc::new(fd), Arc::new(relay));
                relay.note_admitted();
                end.link(Link::Outlet(object, from, relay.clone()));
                node.look_for_shortcut(end.file());
                let (sender, _) = stream.split();
                let way = send_pipe(pipe.clone(), sender, &mut orders, Some(relay.clone())).await;
                // Boxed: most pumps are idle, and small.
                Box::pin(node.take_ways(way, (pipe, end), relay, orders)).await;
            }),
            Direction::Both => {
                let to_carry = self.begin_to_carry((header.object, end, connected), fd, from);
                let first = Carrier { node: from, pid: header.pid, stream };
                on.spawn(node.carry(to_carry, Some(first)))
            }
        };
    }

    /// Home: what comes goes into a pipe.
    async fn take_in_bytes(
        self: &Arc<Node>,
        object: u64,
        from: NodeId,
        pipe: Arc<heirs::End>,
        stream: MeshStream,
    ) {
        let (mut sender, mut receiver) = stream.split();
        sender.finish();
        self.look_for_shortcut(pipe.carried.file());
        // Heirs have the same end.
        if let Ok(own) = pipe.fd.try_clone() {
            receive_into(own.into(), &mut receiver).await;
        }
        self.homes.heirs.end(object, from, pipe);
    }

    /// Home: a relay goes on where that of `from` is.
    pub(super) fn expect_heir(self: &Arc<Node>, object: u64, from: NodeId, heir: heirs::Heir) {
        if self.homes.heirs.pass(object, from, heir) {
            let node = self.clone();
            self.runtime.spawn(async move {
                tokio::time::sleep(CLAIMED_WITHIN).await;
                node.homes.heirs.give_up(object, heir);
            });
        }
    }

    /// Holder: the process lives here, its bytes may flow.
    pub(crate) fn start_relay(self: &Arc<Node>, pid: Pid, pending: PendingRelay) {
        let (node, on) = (self.clone(), self.carriers(pending.direction));
        match pending.direction {
            Direction::Read => on.spawn(node.relay_reading(pid, pending)),
            Direction::Write => on.spawn(node.relay_writing(pid, pending)),
            Direction::Both => on.spawn(node.relay_both(pid, pending)),
        };
    }

    /// Holder: opens an object's stream. `None`: the home is gone, and closing the descriptor tells the process.
    pub(super) async fn open_relay(
        &self,
        object: ObjectId,
        pid: Pid,
        direction: Direction,
        follows: Follows,
    ) -> Option<MeshStream> {
        let header = StreamHeader { object: object.serial, pid, direction, follows };
        let header = dunix_wire::encode(&StreamOpening::Descriptor(header));
        let opened = self.mesh.as_ref()?.open_stream(object.home, Topic::Processes, header).await;
        let tell = |error| tracing::debug!(?object, %error, "a relay could not start");
        let mut stream = opened.map_err(tell).ok()?;
        if follows != Follows::Nothing {
            // Else each move would let a writer get a further window ahead of a reader who takes nothing.
            stream.hold();
        }
        Some(stream)
    }

    async fn relay_reading(self: Arc<Node>, pid: Pid, pending: PendingRelay) {
        let PendingRelay { object, direction, socket, end, relay, follows, .. } = pending;
        let pipe = Arc::new(socket.fd);
        end.link(Link::Intake(object, Arc::downgrade(&pipe)));
        if let Some(stream) = self.open_relay(object, pid, direction, follows).await {
            let (mut sender, mut receiver) = stream.split();
            sender.finish();
            receive_into(pipe.clone(), &mut receiver).await;
        }
        // Before its reader sees the end.
        relay.set_done();
    }

    /// No `async fn`, whose future would have room for `pending` three times.
    fn relay_writing(
        self: Arc<Node>,
        pid: Pid,
        pending: PendingRelay,
    ) -> impl Future<Output = ()> + Send {
        let PendingRelay { object, direction, socket, end, relay, mut orders, follows } = pending;
        let (pipe, mut way) = (Arc::new(socket.fd), None);
        async move {
            end.link(Link::Outlet(object, object.home, relay.clone()));
            if let Some(stream) = self.open_relay(object, pid, direction, follows).await {
                let (sender, mut receiver) = stream.split();
                let admitted = async {
                    // The home ends its direction when it begins to take this one's bytes.
                    receiver.recv().await;
                    relay.note_admitted();
                    std::future::pending().await
                };
                way = tokio::select! {
                    way = send_pipe(pipe.clone(), sender, &mut orders, Some(relay.clone())) => way,
                    never = admitted => never,
                };
            }
            Box::pin(self.take_ways(way, (pipe, end), relay, orders)).await;
        }
    }

    /// Carries what comes out of a pipe wherever its relay is [redirected](super::shortcut), if it is; then that is done.
    async fn take_ways(
        &self,
        mut way: Option<Redirection>,
        (pipe, end): (Arc<OwnedFd>, CarriedEnd),
        relay: Arc<Relay>,
        mut orders: Orders,
    ) {
        while let Some(Redirection { to, turn, .. }) = way {
            end.link(Link::Outlet(to, to.home, relay.clone()));
            let opened = self.open_relay(to, Pid::INIT, Direction::Write, Follows::Passed(turn));
            let Some((sender, mut receiver)) = opened.await.map(MeshStream::split) else { break };
            // Its turn comes when what it has sent by the last way has arrived. Who drains it waits for that, too.
            receiver.recv().await;
            relay.note_admitted();
            way = send_pipe(pipe.clone(), sender, &mut orders, Some(relay.clone())).await;
        }
        drop(pipe);
        relay.set_done();
    }

    async fn relay_both(self: Arc<Node>, pid: Pid, pending: PendingRelay) {
        let PendingRelay { object, direction, socket, end: _end, relay, orders, follows } = pending;
        if let Some(stream) = self.open_relay(object, pid, direction, follows).await {
            let bearing = self.bearing(object.home, (object, false));
            let (stream, is_closed) = (stream.split(), std::future::ready(false));
            match relay_socket(socket, &relay, stream, orders, bearing, None, is_closed).await {
                Ok(Relayed::Halted(halted)) => return relay.give_back(halted),
                Ok(Relayed::Broken(fd)) => self.reset_peer_of(fd, Some(&relay)).await,
                Ok(Relayed::Over) | Err(_) => {}
            }
            if relay.connection().is_some() {
                relay.linger(connections::closed(relay.file())).await;
            }
            self.tell(object.home, &ProcessesMessage::RelayClosed { object: object.serial });
        }
        relay.set_done();
    }

    /// Holder: a turn for a relay that may go on where one of this node is.
    pub(crate) fn give_turn(&self) -> Turn {
        static GIVEN: AtomicU64 = AtomicU64::new(0);
        Turn { giver: self.id, serial: GIVEN.fetch_add(1, Ordering::Relaxed) }
    }

    /// Holder: processes that wrote to a pipe by a relay of this node do so by one of another node from now on.
    pub(crate) fn pass_relay(self: &Arc<Node>, relay: Fixed, to: NodeId, turn: Turn) {
        let (Some(object), Some(mesh)) = (relay.pipe(), self.mesh.clone()) else { return };
        relay.begin_to_pass();
        self.runtime.spawn(async move {
            relay.gone_written().await;
            let pass = ProcessesCall::PassRelay { object: object.serial, to, turn };
            let body = dunix_wire::encode(&pass);
            // Without an answer the home is gone, and the pipe with it.
            let _ = mesh.call(object.home, Topic::Processes, body, NAMED_WITHIN).await;
            relay.passed();
        });
    }

    /// Where a relay runs. That of a socket may block when it closes it, or what comes with its bytes.
    fn carriers(&self, direction: Direction) -> &Handle {
        if direction == Direction::Both { &self.runtime } else { self.relay_threads.handle() }
    }
}
