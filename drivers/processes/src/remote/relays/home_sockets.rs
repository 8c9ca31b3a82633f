//! Home: connected sockets whose bytes are relayed, each by the node where its process is. When that moves on, the relay does.
//!
//! ```text
//!  relay with n2 --HaltRelays: it goes to n3--> halted --n3 opens a stream--> relay with n3
//!                                                  `--n2 does: it stayed--> relay with n2
//! ```
//! One on which the processes of a single node made calls gets its first relay when they move.
//! Invariant: a socket is open as long as a relay carries its bytes, somebody may still go on with it, or it has hung up and its process has it yet.

use super::ancillary::Side;
use super::connections::{self, Connected};
use super::pipe_ends::CarriedEnd;
use super::pump::{Ending, Relayed, Socket, relay_socket};
use super::relay::{Relay, StandsFor};
use super::rows;
use crate::moving::{new_to_relay, relayable};
use crate::node::{Node, lock};
use crate::remote::home::objects::{Object, Purpose};
use crate::remote::home::watch::{has_hung_up, ready_now};
use dunix_ids::{NodeId, ObjectId, Pid};
use dunix_linux::Errno;
use dunix_transport::MeshStream;
use dunix_wire::processes::image::RemoteKind;
use dunix_wire::processes::resident::SocketImage;
use dunix_wire::processes::{CallExtra, HaltedSocket, ProcessesAnswer, ProcessesCall};
use litemap::LiteMap;
use rustix::event::PollFlags;
use rustix::io::fcntl_dupfd_cloexec;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

/// How long a socket waits for the node that its process is said to have gone to.
const CLAIMED_WITHIN: Duration = Duration::from_secs(30);
/// The age of a relay at which it is first asked whether its socket can [leave](crate::remote::rehoming): most have ended by then. Further looks are at
/// four times the age of the last; after so many it stays.
pub(crate) const FIRST_LOOK: Duration = Duration::from_millis(50);
const LOOKS_MAX: u32 = 6;
/// So many are left out for a socket's first relay: a change costs more than a short connection gains.
const LOOKS_SPARED: u32 = 2;
/// After so many there are further ones only as long as its ends talk.
const IDLE_LOOKS_MAX: u32 = 4;

/// The sockets, by the objects that they were.
#[derive(Debug, Default)]
pub(crate) struct Carriers(Mutex<LiteMap<u64, Carried>>);

#[derive(Debug)]
struct Carried {
    /// This side's.
    relay: Arc<Relay>,
    carrier: NodeId,
    /// How often its relay has been halted.
    halts: u32,
    /// From then until somebody goes on with it.
    vacancy: Option<Box<Vacancy>>,
    /// When its present relay began, and how often it was looked at since.
    since: Instant,
    looks: u32,
}

#[derive(Debug, Default)]
struct Vacancy {
    /// Who may go on with it.
    heirs: Vec<NodeId>,
    /// It has all that came for it, and nobody relays it.
    complete: Option<OwnedFd>,
    next: Next,
}

/// A socket whose relay runs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Running {
    pub(crate) serial: u64,
    pub(crate) holder: NodeId,
    /// That of the relay.
    pub(crate) age: Duration,
    /// Whether it is its turn to be looked at.
    pub(crate) is_due: bool,
}

/// A stream by which a node relays a socket.
#[derive(Debug)]
pub(super) struct Carrier {
    pub(super) node: NodeId,
    /// Who has the socket there.
    pub(super) pid: Pid,
    pub(super) stream: MeshStream,
}

/// Who goes on with a socket.
#[derive(Debug, Default)]
enum Next {
    #[default]
    Unknown,
    /// He has come before the last one's relay ended.
    Come(Carrier),
    Awaited(oneshot::Sender<Carrier>),
}

impl Carriers {
    fn begin(&self, object: u64, carrier: NodeId, relay: Arc<Relay>) {
        let (since, looks) = (Instant::now(), LOOKS_SPARED);
        let socket = Carried { relay, carrier, halts: 0, vacancy: None, since, looks };
        rows::insert(&mut lock(&self.0), object, socket);
    }

    /// How long it is until one is due for a look.
    pub(crate) fn next_look(&self) -> Option<Duration> {
        let next = lock(&self.0).values().filter_map(Carried::due).min()?;
        Some(next.saturating_duration_since(Instant::now()))
    }

    /// All that run; those that are due have had their look by this.
    pub(crate) fn look(&self) -> Vec<Running> {
        let (mut all, now) = (lock(&self.0), Instant::now());
        let look = |(serial, socket): (&u64, &mut Carried)| {
            let is_due = socket.due().is_some_and(|due| due <= now);
            socket.looks += u32::from(is_due);
            if is_due && socket.relay.take_answers() == 0 && socket.looks >= IDLE_LOOKS_MAX {
                socket.looks = LOOKS_MAX;
            }
            Running { serial: *serial, holder: socket.carrier, age: now - socket.since, is_due }
        };
        all.iter_mut().filter(|(_, socket)| socket.heirs().is_empty()).map(look).collect()
    }

    /// This side of a relay with a node.
    pub(crate) fn relay(&self, object: u64, carrier: NodeId) -> Option<Arc<Relay>> {
        let all = lock(&self.0);
        all.get(&object)
            .filter(|socket| socket.carrier == carrier)
            .map(|socket| socket.relay.clone())
    }

    /// A relay is about to end, and one with one of these nodes goes on. Returns how often that was so.
    fn expect(&self, object: u64, heirs: Vec<NodeId>) -> Option<u32> {
        let mut all = lock(&self.0);
        let socket = all.get_mut(&object)?;
        socket.vacancy.get_or_insert_default().heirs = heirs;
        socket.halts = socket.halts.wrapping_add(1);
        Some(socket.halts)
    }

    /// Waits for who goes on with a socket; `None` if nobody does.
    async fn next(&self, object: u64, halted: &Socket) -> Option<Carrier> {
        let coming = {
            let mut all = lock(&self.0);
            let socket = all.get_mut(&object)?;
            let vacancy = socket.vacancy.as_mut()?;
            if let Next::Come(next) = std::mem::take(&mut vacancy.next) {
                socket.go_on(next.node);
                return Some(next);
            }
            let is_complete = halted.waiting.is_empty();
            vacancy.complete =
                is_complete.then(|| fcntl_dupfd_cloexec(&halted.fd, 0).ok()).flatten();
            let (next, coming) = oneshot::channel();
            vacancy.next = Next::Awaited(next);
            coming
        };
        coming.await.ok()
    }

    /// A node goes on with a socket by this stream.
    fn claim(&self, object: u64, carrier: Carrier) {
        let (mut all, node) = (lock(&self.0), carrier.node);
        let Some(socket) = all.get_mut(&object).filter(|socket| socket.heirs().contains(&node))
        else {
            drop(all);
            tracing::debug!(%node, object, "a relay that nobody expects");
            return carrier.stream.reset();
        };
        let vacancy = socket.vacancy.get_or_insert_default();
        match std::mem::take(&mut vacancy.next) {
            Next::Awaited(next) => {
                socket.go_on(node);
                // It waits as long as the socket is known.
                let _ = next.send(carrier);
            }
            Next::Unknown | Next::Come(_) => vacancy.next = Next::Come(carrier),
        }
    }

    /// A socket that nobody relays now, if it has all that came for it.
    pub(crate) fn lend(&self, object: u64) -> Option<OwnedFd> {
        let all = lock(&self.0);
        fcntl_dupfd_cloexec(all.get(&object)?.vacancy.as_ref()?.complete.as_ref()?, 0).ok()
    }

    /// A node does not go on with a socket after its relay was halted so often. Returns whether somebody else may.
    fn leave(&self, (object, halts): (u64, u32), node: NodeId) -> bool {
        let mut all = lock(&self.0);
        let is_it = |socket: &&mut Carried| socket.halts == halts && !socket.heirs().is_empty();
        let Some(socket) = all.get_mut(&object).filter(is_it) else { return false };
        socket.vacancy.iter_mut().for_each(|it| it.heirs.retain(|heir| *heir != node));
        let is_over = socket.heirs().is_empty();
        drop(all);
        if is_over {
            self.end(object);
        }
        !is_over
    }

    /// Nobody has gone on with a socket for long.
    fn give_up(&self, (object, halts): (u64, u32)) {
        let is_waiting = |socket: &Carried| socket.halts == halts && !socket.heirs().is_empty();
        let is_over = lock(&self.0).get(&object).is_some_and(is_waiting);
        if is_over {
            tracing::debug!(object, "nobody relays a socket any more");
            self.end(object);
        }
    }

    /// Forgets a socket; returns whether somebody was to go on with it. Who waits for its next relay is told by that.
    pub(crate) fn end(&self, object: u64) -> bool {
        let gone = lock(&self.0).remove(&object);
        let vacancy = gone.and_then(|socket| socket.vacancy);
        vacancy.is_some_and(|it| !it.heirs.is_empty() || matches!(it.next, Next::Come(_)))
    }

    /// Forgets a socket unless somebody is to go on with it; says whether it is gone.
    fn try_end(&self, object: u64) -> bool {
        let mut all = lock(&self.0);
        let may = all.get(&object).is_none_or(|socket| socket.heirs().is_empty());
        if may {
            all.remove(&object);
        }
        may
    }

    /// How many there are.
    pub(crate) fn count(&self) -> usize {
        lock(&self.0).len()
    }

    /// Which sockets a node may go on with, and how often their relays were halted.
    fn expected_of(&self, node: NodeId) -> Vec<(u64, u32)> {
        let all = lock(&self.0);
        let its = all.iter().filter(|(_, socket)| socket.heirs().contains(&node));
        its.map(|(object, socket)| (*object, socket.halts)).collect()
    }
}

impl Carried {
    fn heirs(&self) -> &[NodeId] {
        self.vacancy.as_ref().map_or(&[], |vacancy| &vacancy.heirs)
    }

    fn go_on(&mut self, node: NodeId) {
        (self.carrier, self.vacancy) = (node, None);
        (self.since, self.looks) = (Instant::now(), 0);
    }

    fn due(&self) -> Option<Instant> {
        let is_wanted = self.heirs().is_empty() && self.looks < LOOKS_MAX;
        is_wanted.then(|| self.since + FIRST_LOOK * 4u32.pow(self.looks))
    }
}

/// A socket of this node that is to be relayed.
pub(crate) struct ToCarry {
    socket: Socket,
    kept: Kept,
}

/// What such a socket has from its first relay to its last.
struct Kept {
    object: u64,
    relay: Arc<Relay>,
    end: CarriedEnd,
    /// Without it names and options are what they are of a socket pair.
    connected: Option<Connected>,
}

impl Kept {
    fn keep_for(&self, node: Option<NodeId>) {
        self.connected.iter().for_each(|connected| connected.keep_for(node));
    }
}

impl Node {
    /// Makes a socket of this node known that is relayed from now on, with a node at first. Its names and options can be asked for already.
    pub(crate) fn begin_to_carry(
        &self,
        (object, end, connected): (u64, CarriedEnd, Option<Connected>),
        fd: OwnedFd,
        carrier: NodeId,
    ) -> ToCarry {
        let name = ObjectId { home: self.id, serial: object };
        let relay = Arc::new(Relay::new((0, 0), None, StandsFor::Carried(name)).0);
        self.homes.carriers.begin(object, carrier, relay.clone());
        ToCarry { socket: fd.into(), kept: Kept { object, relay, end, connected } }
    }

    /// Has a socket relayed by the stream that whoever is [expected](Carriers::expect) opens.
    async fn carry(self: Arc<Node>, to_carry: ToCarry) {
        match self.homes.carriers.next(to_carry.kept.object, &to_carry.socket).await {
            Some(next) => self.carry_by(to_carry, next),
            None => self.cease_to_carry(to_carry.kept),
        }
    }

    /// Has it relayed until it ends or its process comes home, first by this stream.
    pub(super) fn carry_by(self: Arc<Node>, ToCarry { socket, kept }: ToCarry, carrier: Carrier) {
        let Carrier { node, pid, stream } = carrier;
        kept.keep_for(Some(node));
        let (relay, orders) = (kept.relay.clone(), kept.relay.again());
        let borne = self.bearing(Side { serial: kept.object, peer: node, is_home: true });
        self.look_for_detours();
        let Kept { end, connected, .. } = kept;
        relay_socket(socket, relay, stream, orders, borne, Some(pid), move |node, ending| {
            let (object, relay) = (ending.side.serial, ending.relay.clone());
            node.end_carrier(ending, Kept { object, relay, end, connected })
        });
    }

    /// Ends its relay with a node, and goes on with the next one if there is to be any.
    async fn end_carrier(self: Arc<Node>, ending: Ending, kept: Kept) {
        let is_closed = self.is_closed_at(ending.side.peer, kept.object);
        let socket = match ending.conclude(is_closed).await {
            Ok(Relayed::Halted(halted)) => Some(halted),
            // It has ended while it was being halted: its node takes that end for the halt's.
            Ok(Relayed::Over(over)) if !self.homes.carriers.try_end(kept.object) => Some(over),
            Ok(Relayed::Broken(fd)) if !has_hung_up(&fd) => {
                self.break_off(fd).await;
                None
            }
            Ok(Relayed::Over(_) | Relayed::Broken(_)) | Err(_) => None,
        };
        let Some(socket) = socket else { return self.cease_to_carry(kept) };
        kept.keep_for(None);
        self.carry(ToCarry { socket, kept }).await;
    }

    fn cease_to_carry(&self, kept: Kept) {
        // Its node takes it for halted, and tells of no close.
        if self.homes.carriers.end(kept.object) {
            kept.keep_for(None);
        }
    }

    /// As [`Node::carry`], of one that has had another home, once it is known what has come for it by that way. Without that, or its holder, it is reset.
    pub(crate) async fn carry_after(
        self: Arc<Node>,
        mut to_carry: ToCarry,
        rest: impl Future<Output = Option<Vec<u8>>>,
    ) {
        if let Some(waiting) = rest.await {
            to_carry.socket.waiting = waiting;
            let first = self.homes.carriers.next(to_carry.kept.object, &to_carry.socket).await;
            if let Some(first) = first {
                return self.carry_by(to_carry, first);
            }
        }
        self.homes.carriers.end(to_carry.kept.object);
        self.break_off(to_carry.socket.fd).await;
    }

    /// Resets the peer of a socket.
    async fn break_off(self: &Arc<Node>, socket: OwnedFd) {
        // unix(7) does not break off so.
        if rustix::net::connect_unspec(&socket).is_err() {
            self.reset_peer_of(socket, None).await;
        }
    }

    /// Has the relay of a socket, if it has one, pass its end on as a reset. `inode`: its number.
    pub(super) fn reset_carried(&self, inode: u64) {
        let Some(object) = self.homes.connections.with_inode(inode) else { return };
        let relay = lock(&self.homes.carriers.0).get(&object).map(|socket| socket.relay.clone());
        relay.iter().for_each(|relay| relay.note_reset());
    }

    /// A socket that has come from a node waits for the relay of another one.
    pub(crate) fn pass_carried(&self, object: u64, from: NodeId, to: NodeId) {
        let halts = self.homes.carriers.expect(object, vec![from, to]).unwrap_or_default();
        self.carrier_left((object, halts), from, false);
    }

    /// Whether the node that relays a socket says that nobody has it any more.
    async fn is_closed_at(&self, carrier: NodeId, object: u64) -> bool {
        let ask = async move {
            let answer = self.ask_peer(carrier, &ProcessesCall::IsClosed { object }).await;
            matches!(answer, Ok(ProcessesAnswer::Is(true)))
        };
        // Each half-closed relay has this future.
        Box::pin(ask).await
    }

    /// At that node: the answer.
    pub(crate) fn is_closed(&self, socket: ObjectId) -> bool {
        let end = self.look(|state| {
            let mut relays = state.locals.values().flat_map(|local| local.remote.sockets());
            Some(relays.find(|relay| relay.socket() == Some(socket))?.file())
        });
        end.is_none_or(connections::is_closed)
    }

    /// A node goes on with a socket of this one.
    pub(super) fn carry_on(&self, object: u64, carrier: Carrier) {
        self.homes.carriers.claim(object, carrier);
    }

    /// The processes of sockets that a node relays are about to go to another one: ends the relays. `called`: sockets on which only they make
    /// calls, which get relays if they can.
    pub(crate) async fn halt_carried(
        self: &Arc<Node>,
        (objects, called): (Vec<u64>, Vec<u64>),
        (from, to): (NodeId, NodeId),
    ) -> Vec<HaltedSocket> {
        let mut halting = JoinSet::new();
        for object in objects {
            let Some(relay) = self.homes.carriers.relay(object, from) else { continue };
            let node = self.clone();
            halting.spawn(async move {
                let halt = relay.halt().await?;
                let halts = node.homes.carriers.expect(object, vec![from, to])?;
                halt.end();
                Some(HaltedSocket { object, halts, image: None })
            });
        }
        let mut halted: Vec<HaltedSocket> =
            halting.join_all().await.into_iter().flatten().collect();
        if !called.is_empty() {
            let node = self.clone();
            let found = self.runtime.spawn_blocking(move || node.carriable(&called, from)).await;
            for (object, fd, image) in found.unwrap_or_default() {
                let end = self.homes.note_end(&fd);
                let connected = self.homes.connections.keep(object, &fd).ok();
                let to_carry = self.begin_to_carry((object, end, connected), fd, from);
                let halts = self.homes.carriers.expect(object, vec![to]).unwrap_or_default();
                self.runtime.spawn(self.clone().carry(to_carry));
                halted.push(HaltedSocket { object, halts, image: Some(image) });
            }
        }
        halted
    }

    /// Which sockets that are kept for calls can be relayed instead: nobody but processes of one node may have them.
    fn carriable(&self, called: &[u64], by: NodeId) -> Vec<(u64, OwnedFd, SocketImage)> {
        const IN_AND_OUT: u16 = PollFlags::IN.union(PollFlags::OUT).bits();
        let take = |&object: &u64| {
            let kept = self.homes.get(object).filter(|_| self.homes.has_only(object, by))?;
            let is_socket = kept.purpose == Purpose::Calls(RemoteKind::Socket);
            let fd = is_socket.then(|| kept.duplicate().ok()).flatten()?;
            // One that is itself the end of a relay which is not keeping up would only take in more.
            let is_idle = || ready_now(&fd) & IN_AND_OUT == PollFlags::OUT.bits();
            (self.homes.relays(object).is_empty() || is_idle()).then_some((object, fd))
        };
        relayable(self, called.iter().filter_map(take).collect())
    }

    /// Keeps a connection of this node that is new for a process of another one, to be relayed if it can be.
    pub(crate) fn keep_connection(
        &self,
        socket: OwnedFd,
        address: Vec<u8>,
        holder: NodeId,
    ) -> Result<CallExtra, Errno> {
        let ready = ready_now(&socket);
        let image = new_to_relay(self, &socket, &self.homes.called_by(holder)).map(Box::new);
        let purpose = match image {
            Some(_) => Purpose::Relay,
            None => Purpose::Calls(RemoteKind::Socket),
        };
        let object = self.homes.keep(Object::new(socket, purpose, Vec::new()), holder)?;
        Ok(CallExtra::Accepted { object, address, ready, image })
    }

    /// A node that relayed a socket of this one does not go on with it; `is_over`: nobody does.
    pub(crate) fn carrier_left(&self, halted: (u64, u32), carrier: NodeId, is_over: bool) {
        let carriers = self.homes.carriers.clone();
        if is_over {
            return carriers.give_up(halted);
        }
        if carriers.leave(halted, carrier) {
            self.runtime.spawn(async move {
                tokio::time::sleep(CLAIMED_WITHIN).await;
                carriers.give_up(halted);
            });
        }
    }

    /// A node died: those that it might have gone on with are somebody else's, or nobody's.
    pub(crate) fn carrier_died(&self, carrier: NodeId) {
        self.homes.connections.release_all(carrier);
        let expected = self.homes.carriers.expected_of(carrier);
        expected.into_iter().for_each(|halted| self.carrier_left(halted, carrier, false));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunix_wire::Topic;
    use std::io::{Read, Write};
    use std::os::unix::net::UnixStream;

    const SOCKET: u64 = 7;
    const NODES: [NodeId; 3] = [NodeId(2), NodeId(3), NodeId(4)];

    /// The home's side of a socket whose relay with the first node has ended, and the socket's peer.
    fn halted(waiting: &[u8]) -> (Arc<Carriers>, Socket, UnixStream) {
        let (carriers, relay) = (Carriers::default(), Relay::new((0, 0), None, StandsFor::Itself));
        let (own, peer) = UnixStream::pair().unwrap();
        carriers.begin(SOCKET, NODES[0], relay.0.into());
        (carriers.into(), Socket { fd: own.into(), waiting: waiting.to_vec() }, peer)
    }

    fn by(node: NodeId) -> Carrier {
        let [stream, _] = MeshStream::pair(NODES[0], Topic::Processes);
        Carrier { node, pid: Pid::INIT, stream }
    }

    #[test]
    fn a_new_socket_is_looked_at_twice_unless_its_ends_talk() {
        for (talks, looks) in [(false, 2), (true, 4)] {
            let (carriers, ..) = halted(b"");
            let relay = carriers.relay(SOCKET, NODES[0]).unwrap();
            for _ in 0..looks {
                let pause = carriers.next_look().unwrap();
                lock(&carriers.0).get_mut(&SOCKET).unwrap().since -= pause;
                if talks {
                    relay.note_sent();
                    relay.note_come();
                }
                assert!(carriers.look()[0].is_due);
            }
            assert_eq!(carriers.next_look(), None);
        }
    }

    #[test]
    fn a_socket_ends_or_is_promised_but_not_both() {
        let ((ended, ..), (promised, ..)) = (halted(b""), halted(b""));
        assert!(ended.try_end(SOCKET) && ended.expect(SOCKET, NODES.to_vec()).is_none());
        assert!(promised.expect(SOCKET, NODES.to_vec()).is_some() && !promised.try_end(SOCKET));
    }

    #[tokio::test]
    async fn who_is_expected_goes_on_whenever_he_comes() {
        let [one, two, three] = NODES;
        let (carriers, socket, _peer) = halted(b"");
        assert!(carriers.relay(SOCKET, one).is_some() && carriers.relay(SOCKET, two).is_none());
        carriers.expect(SOCKET, vec![one, two]);
        carriers.claim(SOCKET, by(three));
        carriers.claim(SOCKET, by(two));
        assert_eq!(carriers.next(SOCKET, &socket).await.unwrap().node, two);
        carriers.expect(SOCKET, vec![two, three]);
        let waits = tokio::spawn({
            let carriers = carriers.clone();
            async move { carriers.next(SOCKET, &socket).await.map(|next| next.node) }
        });
        tokio::task::yield_now().await;
        carriers.claim(SOCKET, by(one));
        carriers.claim(SOCKET, by(two));
        assert_eq!(waits.await.unwrap(), Some(two));
        assert!(carriers.relay(SOCKET, two).is_some());
    }

    #[tokio::test]
    async fn a_socket_ends_when_nobody_is_left_to_go_on() {
        let [one, two, _] = NODES;
        let (carriers, socket, mut peer) = halted(b"");
        let halts = carriers.expect(SOCKET, vec![one, two]).unwrap();
        let waits = tokio::spawn({
            let carriers = carriers.clone();
            async move { carriers.next(SOCKET, &socket).await.is_some() }
        });
        tokio::task::yield_now().await;
        // A word about an earlier time is void.
        assert!(!carriers.leave((SOCKET, halts - 1), one));
        assert!(carriers.leave((SOCKET, halts), one));
        assert_eq!(carriers.expected_of(two), [(SOCKET, halts)]);
        assert!(!carriers.leave((SOCKET, halts), two));
        assert!(!waits.await.unwrap());
        assert_eq!(peer.read(&mut [0]).unwrap(), 0);
    }

    #[tokio::test]
    async fn a_socket_is_lent_if_it_has_all_that_came_for_it() {
        for (waiting, is_lent) in [(&b""[..], true), (b"late", false)] {
            let (carriers, socket, mut peer) = halted(waiting);
            carriers.expect(SOCKET, NODES[..2].to_vec());
            assert!(carriers.lend(SOCKET).is_none());
            let waits = tokio::spawn({
                let carriers = carriers.clone();
                async move { carriers.next(SOCKET, &socket).await.is_some() }
            });
            tokio::task::yield_now().await;
            let lent = carriers.lend(SOCKET);
            assert_eq!(lent.is_some(), is_lent);
            carriers.end(SOCKET);
            assert!(!waits.await.unwrap());
            if let Some(lent) = lent {
                peer.write_all(b"x").unwrap();
                assert_eq!(rustix::io::read(lent, &mut [0; 9]), Ok(1));
            }
        }
    }
}
