//! Streams between an object's home and the node of its holder.

use super::ancillary::Side;
use super::home_sockets::Carrier;
use super::pipe_ends::{CarriedEnd, Link};
use super::pump::{Ending, Relayed, receive_into, relay_socket, send_pipe};
use super::relay::{Fixed, Orders, Relay, StandsFor};
use super::{connections, succession};
use crate::Boxed;
use crate::node::Node;
use crate::remote::home::objects::Object;
use crate::remote::image::rebuild::PendingRelay;
use dunix_ids::{NodeId, ObjectId, Pid};
use dunix_transport::{MeshStream, StreamReceiver, StreamSender};
use dunix_wire::Topic;
use dunix_wire::processes::relay::{Direction, Follows, Redirection, Turn};
use dunix_wire::processes::{ProcessesCall, ProcessesMessage, StreamHeader, StreamOpening};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How long the home of a pipe may take to hear of its next relay.
const NAMED_WITHIN: Duration = Duration::from_secs(10);
/// How long a pipe waits for a relay that has been promised.
const CLAIMED_WITHIN: Duration = Duration::from_secs(30);

/// A pipe that a relay reads.
struct Outlet {
    pipe: Arc<OwnedFd>,
    end: CarriedEnd,
    relay: Arc<Relay>,
}

impl Outlet {
    fn close(self) {
        drop(self.pipe);
        self.relay.set_done();
    }
}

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
                self.spawn_relay(header.direction, async move {
                    let claimed = node.homes.heirs.claim(header.object, (from, turn)).await;
                    match claimed {
                        Some(pipe) => {
                            node.take_in_bytes(header.object, from, pipe.for_heir(), pipe, stream)
                        }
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
        let direction = header.direction;
        let object = ObjectId { home: self.id, serial: header.object };
        match direction {
            Direction::Write => self.spawn_relay(direction, async move {
                end.link(Link::Inlet(object));
                let pipe = node.homes.heirs.begin(header.object, from, (fd, end));
                node.take_in_bytes(header.object, from, Some(pipe.fd.clone()), pipe, stream);
            }),
            Direction::Read => self.spawn_relay(direction, async move {
                let (relay, orders) = Relay::new(end.file(), None, StandsFor::Itself);
                let (pipe, relay) = (Arc::new(fd), Arc::new(relay));
                relay.note_admitted();
                end.link(Link::Outlet(object, from, relay.clone()));
                node.look_for_shortcut(end.file());
                let (sender, _) = stream.split();
                node.send_out(Outlet { pipe, end, relay }, (sender, None), orders);
            }),
            Direction::Both => {
                let to_carry = self.begin_to_carry((header.object, end, connected), fd, from);
                let first = Carrier { node: from, pid: header.pid, stream };
                self.spawn_relay(direction, async move { node.carry_by(to_carry, first) })
            }
        };
    }

    /// Home: what comes goes into a pipe, by a descriptor that no other relay has.
    fn take_in_bytes(
        self: Arc<Node>,
        object: u64,
        from: NodeId,
        own: Option<Arc<OwnedFd>>,
        pipe: Arc<succession::End>,
        stream: MeshStream,
    ) {
        let (mut sender, receiver) = stream.split();
        sender.finish();
        self.look_for_shortcut(pipe.carried.file());
        let edges = self.homes.edges.clone();
        let ended = move || self.homes.heirs.end(object, from, pipe);
        match own {
            Some(own) => receive_into(&edges, own, receiver, ended),
            None => ended(),
        }
    }

    /// Home: a relay goes on where that of `from` is.
    pub(crate) fn expect_heir(self: &Arc<Node>, object: u64, from: NodeId, heir: succession::Heir) {
        if self.homes.heirs.pass(object, from, heir) {
            let node = self.clone();
            self.spawn_relay(Direction::Write, async move {
                // A death that was heard of before the promise is not told again.
                if node.mesh.as_ref().is_some_and(|mesh| mesh.is_up(heir.0)) {
                    tokio::time::sleep(CLAIMED_WITHIN).await;
                }
                node.homes.heirs.give_up(object, heir);
            });
        }
    }

    /// Holder: the process lives here, its bytes may flow.
    pub(crate) fn start_relay(self: &Arc<Node>, pid: Pid, pending: PendingRelay) {
        let (node, direction) = (self.clone(), pending.direction);
        match direction {
            Direction::Read => self.spawn_relay(direction, node.relay_reading(pid, pending)),
            Direction::Write => self.spawn_relay(direction, node.relay_writing(pid, pending)),
            Direction::Both => self.spawn_relay(direction, node.relay_both(pid, pending, None)),
        };
    }

    /// The same of all that it has. Sockets begin in one task: hundreds side by side would leave gaps in the heap between the records that last.
    pub(crate) fn start_relays(self: &Arc<Node>, pid: Pid, mut all: Vec<PendingRelay>) {
        all.extract_if(.., |it| it.direction != Direction::Both)
            .for_each(|it| self.start_relay(pid, it));
        if all.is_empty() {
            return;
        }
        let node = self.clone();
        self.spawn_relay(Direction::Both, async move {
            for pending in all {
                node.clone().relay_both(pid, pending, None).await;
                tokio::task::yield_now().await;
            }
        });
    }

    /// Holder: opens an object's stream. `None`: the home is gone.
    pub(crate) async fn open_relay(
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
        let PendingRelay { object, direction, socket, end, relay, orders, follows } = pending;
        let pipe = Arc::new(socket.fd);
        end.link(Link::Intake(object, Arc::downgrade(&pipe)));
        let Some(stream) = self.open_relay(object, pid, direction, follows).await else {
            return relay.set_done();
        };
        let (mut sender, receiver) = stream.split();
        sender.finish();
        receive_into(&self.homes.edges, pipe.clone(), receiver, move || {
            // Before its reader sees the end.
            relay.set_done();
            drop((pipe, end, orders));
        });
    }

    async fn relay_writing(self: Arc<Node>, pid: Pid, pending: PendingRelay) {
        let PendingRelay { object, direction, socket, end, relay, orders, follows } = pending;
        end.link(Link::Outlet(object, object.home, relay.clone()));
        let outlet = Outlet { pipe: Arc::new(socket.fd), end, relay };
        let opened = self.open_relay(object, pid, direction, follows).await;
        let Some((sender, answer)) = opened.map(MeshStream::split) else { return outlet.close() };
        self.send_out(outlet, (sender, Some(answer)), orders);
    }

    /// Begins to carry what comes out of a pipe by a stream, and then wherever its relay is [redirected](super::shortcut); then that is done.
    fn send_out(
        self: Arc<Node>,
        outlet: Outlet,
        stream: (StreamSender, Option<StreamReceiver>),
        orders: Orders,
    ) {
        let (Outlet { pipe, end, relay }, edges) = (outlet, self.homes.edges.clone());
        send_pipe(&edges, pipe.clone(), stream, orders, relay, move |way, orders, relay| {
            let outlet = Outlet { pipe, end, relay };
            match way {
                Some(way) => {
                    self.spawn_relay(Direction::Write, self.clone().take_way(way, outlet, orders))
                }
                None => outlet.close(),
            }
        });
    }

    async fn take_way(self: Arc<Node>, way: Redirection, outlet: Outlet, orders: Orders) {
        let Redirection { to, turn, .. } = way;
        outlet.end.link(Link::Outlet(to, to.home, outlet.relay.clone()));
        let opened = self.open_relay(to, Pid::INIT, Direction::Write, Follows::Passed(turn)).await;
        let Some((sender, mut answer)) = opened.map(MeshStream::split) else {
            return outlet.close();
        };
        // Its turn comes when what it has sent by the last way has arrived. Who drains it waits for that, too.
        answer.recv().await;
        outlet.relay.note_answer(answer.end());
        self.send_out(outlet, (sender, None), orders);
    }

    /// Holder: begins to relay a socket, by a stream that may have been `opened` already.
    pub(crate) async fn relay_both(
        self: Arc<Node>,
        pid: Pid,
        pending: PendingRelay,
        mut opened: Option<MeshStream>,
    ) {
        let PendingRelay { object, direction, socket, end, relay, orders, follows } = pending;
        if opened.is_none() {
            opened = self.open_relay(object, pid, direction, follows).await;
        }
        let stream = opened.unwrap_or_else(|| broken_stream(object.home));
        let borne = self.bearing(Side { serial: object.serial, peer: object.home, is_home: false });
        relay_socket(socket, relay, stream, orders, borne, None, move |node, ending| {
            node.end_both(ending, end)
        });
    }

    async fn end_both(self: Arc<Node>, ending: Ending, _end: CarriedEnd) {
        let (Side { serial, peer: home, .. }, relay) = (ending.side, ending.relay.clone());
        match ending.conclude(std::future::ready(false)).await {
            Ok(Relayed::Halted(halted)) => return relay.give_back(halted),
            Ok(Relayed::Broken(fd)) => {
                relay.note_reset();
                self.reset_peer_of(fd, Some(&relay)).await;
            }
            Ok(Relayed::Over(over)) => relay.lift_ballast(&over.fd),
            Err(_) => relay.note_reset(),
        }
        if relay.connection().is_some() {
            let closed = async {
                connections::closed(relay.file()).await;
                Box::pin(self.lingered(ObjectId { home, serial })).await;
            };
            relay.linger(closed).await;
        }
        self.tell(home, &ProcessesMessage::RelayClosed { object: serial });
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
            // The home would take the word for that of an earlier relay of this node, if one still writes.
            if !relay.has_gap() {
                let pass = ProcessesCall::PassRelay { object: object.serial, to, turn };
                let body = dunix_wire::encode(&pass);
                // Without an answer the home is gone, and the pipe with it.
                let _ = mesh.call(object.home, Topic::Processes, body, NAMED_WITHIN).await;
            }
            relay.passed();
        });
    }

    /// Runs a task where a relay does. That of a socket may block when it closes it, or what comes with its bytes.
    fn spawn_relay(&self, direction: Direction, task: impl Future<Output = ()> + Send + 'static) {
        let task: Boxed<'static, ()> = Box::pin(task);
        match direction {
            Direction::Both => drop(self.runtime.0.spawn(task)),
            Direction::Read | Direction::Write => self.homes.pumps.spawner().spawn(task).detach(),
        }
    }
}

/// Stands for one to a node that is gone: the process gets what has come before, and then a reset.
pub(crate) fn broken_stream(peer: NodeId) -> MeshStream {
    let [stream, other] = MeshStream::pair(peer, Topic::Processes);
    other.reset();
    stream
}
