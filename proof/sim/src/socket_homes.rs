//! The home of a socket whose process moves, as `drivers/processes/src/remote/relays/home_sockets.rs` has it: when its relay has ended it goes on with
//! whoever comes, the last node or the next. Its peer is somebody of that node, who stays, and does not close first.

use crate::{
    network::Holding,
    relay_homes::CLAIMED_WITHIN,
    socket_sides::{Course, Side, Stream},
    sockets::{Connection, FromSocket, ToSocket},
    world::{Event, World},
};
use dunix_ids::NodeId;

#[derive(Default)]
pub(crate) struct Socket {
    side: Side,
    /// How often its relay has been halted.
    halts: u32,
    /// Who may go on with it.
    heirs: Vec<NodeId>,
    /// He has come before the last one's relay ended.
    next: Option<Stream>,
    /// Nobody relays it any more, nor will.
    is_over: bool,
}

impl World {
    fn socket(&mut self, connection: Connection) -> Option<&mut Socket> {
        self.nodes.get_mut(&connection.home)?.sockets.get_mut(&connection)
    }

    fn tell_holder(&mut self, connection: Connection, to: NodeId, word: FromSocket) {
        self.send_word(connection.home, to, Holding::FromSocket(connection, word));
    }

    pub(crate) fn socket_hears(&mut self, from: NodeId, connection: Connection, word: ToSocket) {
        if let ToSocket::Open { id, follows: false } = word {
            let mut socket = Socket::default();
            socket.side.begin(Stream::new(id, from, false));
            let home = self.nodes.get_mut(&connection.home).expect("the node lives");
            home.sockets.insert(connection, socket);
            return;
        }
        let answer = match (word, self.socket(connection)) {
            (ToSocket::Open { id, .. }, Some(socket)) if socket.heirs.contains(&from) => {
                socket.next = Some(Stream::new(id, from, true));
                None
            }
            (ToSocket::Open { id, .. }, _) => Some(FromSocket::Reset(id)),
            (ToSocket::Stream(id, tell, bytes), Some(socket)) => {
                let stream =
                    socket.side.stream.iter_mut().chain(&mut socket.next).find(|it| it.id == id);
                let answer = stream.and_then(|stream| stream.hear(tell, bytes));
                answer.map(|tell| FromSocket::Stream(id, tell, Vec::new()))
            }
            (ToSocket::Halt(to), socket) => {
                Some(FromSocket::Halted(socket.and_then(|socket| socket.halt(from, to))))
            }
            (ToSocket::Left(halts), _) => return self.carrier_left(connection, halts, from),
            (ToSocket::Stream(..), None) => None,
        };
        answer.into_iter().for_each(|word| self.tell_holder(connection, from, word));
        self.pump_socket(connection);
    }

    fn pump_socket(&mut self, connection: Connection) {
        let Some(socket) = self.socket(connection) else { return };
        if let Some((id, peer)) = socket.side.stream.as_ref().map(|it| (it.id, it.peer)) {
            for (tell, bytes) in socket.side.go_on(false) {
                self.tell_holder(connection, peer, FromSocket::Stream(id, tell, bytes));
            }
        }
        let Some(Socket { side, heirs, next, .. }) = self.socket(connection) else { return };
        let has_ended = side.stream.as_ref().is_some_and(|it| it.receiving.ended().is_some());
        if side.is_broken()
            || side.course == Course::Runs && has_ended && side.buffers.waiting.is_empty()
        {
            return self.end_socket(connection);
        }
        if side.is_halted() {
            side.stream = None;
        }
        if let Some(next) = next.take_if(|_| side.stream.is_none()) {
            heirs.clear();
            side.begin(next);
            self.pump_socket(connection);
        }
    }

    fn end_socket(&mut self, connection: Connection) {
        let Some(socket) = self.socket(connection) else { return };
        socket.heirs.clear();
        (socket.side.stream, socket.is_over) = (None, true);
        if let Some(Stream { id, peer, .. }) = socket.next.take() {
            self.tell_holder(connection, peer, FromSocket::Reset(id));
        }
    }

    /// A node does not go on with it after its relay was halted so often.
    fn carrier_left(&mut self, connection: Connection, halts: u32, node: NodeId) {
        let Some(socket) = self.socket(connection).filter(|it| it.is_vacant(halts)) else { return };
        socket.heirs.retain(|heir| *heir != node);
        if socket.heirs.is_empty() {
            self.end_socket(connection);
        } else {
            self.after(CLAIMED_WITHIN, connection.home, Event::GiveUpSocket(connection, halts));
        }
    }

    pub(crate) fn give_up_socket(&mut self, connection: Connection, halts: u32) {
        if self.socket(connection).is_some_and(|socket| socket.is_vacant(halts)) {
            self.end_socket(connection);
        }
    }

    /// A link is down.
    pub(crate) fn break_sockets(&mut self, node: NodeId, peer: NodeId) {
        for connection in self.nodes[&node].sockets.keys().copied().collect::<Vec<Connection>>() {
            let socket = self.socket(connection).expect("it is there");
            let streams = socket.side.stream.iter_mut().chain(&mut socket.next);
            streams.for_each(|stream| stream.is_broken |= stream.peer == peer);
            let halts = socket.halts;
            if socket.heirs.contains(&peer) {
                self.carrier_left(connection, halts, peer);
            }
            self.pump_socket(connection);
        }
    }

    /// The peer sends what there is room for.
    pub(crate) fn peer_sends(&mut self, connection: Connection) {
        let Some(socket) = self.socket(connection).filter(|socket| !socket.is_over) else { return };
        let unsent = socket.side.buffers.unsent.len();
        let bytes = self.write_some(connection.down, unsent);
        self.socket(connection).expect("it is there").side.buffers.unsent.extend(bytes);
        self.pump_socket(connection);
    }

    /// It takes so many bytes at most, or finds the end; returns whether it has found anything.
    pub(crate) fn peer_receives(&mut self, connection: Connection, most: usize) -> bool {
        let writer_lives = self.writer_lives(connection.up);
        let Some(socket) = self.socket(connection) else { return false };
        let unread = &mut socket.side.buffers.unread;
        let bytes: Vec<u8> = unread.drain(..most.min(unread.len())).collect();
        let has_ended = bytes.is_empty() && socket.is_over;
        if has_ended {
            let home = self.nodes.get_mut(&connection.home).expect("the node lives");
            home.sockets.remove(&connection);
            self.relay_truths.reader_sees_end(connection.up, writer_lives);
        }
        self.relay_truths.read(connection.up, &bytes);
        self.pump_socket(connection);
        has_ended || !bytes.is_empty()
    }

    /// Those whose peers have not found their ends.
    pub(crate) fn connections(&self) -> Vec<Connection> {
        self.nodes.values().flat_map(|here| here.sockets.keys().copied()).collect()
    }
}

impl Socket {
    /// Ends the relay with a node, whose process is about to go to another one; returns how often that was so.
    fn halt(&mut self, from: NodeId, to: NodeId) -> Option<u32> {
        self.side
            .stream
            .as_ref()
            .filter(|it| it.peer == from && self.side.course == Course::Runs)?;
        (self.side.course, self.heirs) = (Course::Ends, vec![from, to]);
        self.halts += 1;
        Some(self.halts)
    }

    fn is_vacant(&self, halts: u32) -> bool {
        self.halts == halts && !self.heirs.is_empty()
    }
}
