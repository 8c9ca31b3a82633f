//! Connections that follow their processes (decision 0042), in the order of `drivers/processes/src/remote/relays/holder_sockets.rs`: here the node of
//! the process, in [`socket_homes`](crate::socket_homes) the socket's.
//!
//! ```text
//! source: frozen: its side halts --Halt, Halted--> both streams end --> packed, with all that is in its socket --> left: Left
//!                                                                             `--> it stays: Open
//! target: adopted: Open
//! ```
//! Each direction is a pipe to [`RelayTruths`](crate::relay_truth::RelayTruths).

use crate::{
    Flaw,
    network::Holding,
    relay_truth::Output,
    relays::RelayId,
    socket_sides::{Buffers, Course, Side, Stream},
    world::{Event, World},
};
use dunix_ids::{NodeId, Pid};
use dunix_migration::Input;
use dunix_streams::Tell;
use dunix_wire::processes::{MoveId, Refusal};

/// Names a connection, for all nodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Connection {
    pub(crate) home: NodeId,
    /// What the process writes, and what it reads.
    pub(crate) up: Output,
    pub(crate) down: Output,
}

/// What the node of a process says to the home of its socket.
#[derive(Clone, Debug)]
pub(crate) enum ToSocket {
    Open {
        id: RelayId,
        follows: bool,
    },
    Stream(RelayId, Tell, Vec<u8>),
    /// The process is about to go to this node.
    Halt(NodeId),
    /// This one does not go on with it after so many halts.
    Left(u32),
}

/// What it hears from there.
#[derive(Clone, Debug)]
pub(crate) enum FromSocket {
    Stream(RelayId, Tell, Vec<u8>),
    Reset(RelayId),
    /// How often it has been halted; none if it goes on.
    Halted(Option<u32>),
}

/// A process's end of a connection.
pub(crate) struct Holder {
    connection: Connection,
    /// Until it has closed it.
    pid: Option<Pid>,
    side: Side,
    pub(crate) leaving: Option<Leaving>,
}

/// From when the process is frozen until its relay goes on, here or elsewhere.
#[derive(Clone, Copy)]
pub(crate) struct Leaving {
    id: MoveId,
    halts: u32,
    /// The move was over before the relay had ended.
    stays: bool,
}

/// Names a [`Holder`].
pub(crate) type HolderId = u64;

impl World {
    fn holder(&mut self, node: NodeId, id: HolderId) -> &mut Holder {
        let here = self.nodes.get_mut(&node).expect("the node lives");
        here.holders.get_mut(&id).expect("it is there")
    }

    fn find_holder(&self, node: NodeId, is_it: impl Fn(&Holder) -> bool) -> Option<HolderId> {
        self.nodes.get(&node)?.holders.iter().find(|(_, it)| is_it(it)).map(|(id, _)| *id)
    }

    pub(crate) fn holder_of(&self, node: NodeId, pid: Pid) -> Option<HolderId> {
        self.find_holder(node, |holder| holder.pid == Some(pid))
    }

    /// A process accepts a connection of another node.
    pub(crate) fn connect(&mut self, pid: Pid, home: NodeId) {
        let node = self.truths.processes[&pid].node;
        if node != home && self.holder_of(node, pid).is_none() {
            let [up, down] = [(); 2].map(|()| self.relay_truths.opened(home, pid, node));
            self.hold_socket(node, pid, Connection { home, up, down }, None);
        }
    }

    /// A process lives here; with what was in its socket, if it had one elsewhere.
    pub(crate) fn hold_socket(
        &mut self,
        node: NodeId,
        pid: Pid,
        connection: Connection,
        brought: Option<Buffers>,
    ) {
        let (id, follows, mut side) = (self.rng.number(), brought.is_some(), Side::default());
        side.buffers = brought.unwrap_or_default();
        let holder = Holder { connection, pid: Some(pid), side, leaving: None };
        self.nodes.get_mut(&node).expect("the node lives").holders.insert(id, holder);
        self.open_stream(node, id, follows);
    }

    fn open_stream(&mut self, node: NodeId, holder: HolderId, follows: bool) {
        let (id, connection) = (self.rng.number(), self.holder(node, holder).connection);
        let mut stream = Stream::new(id, connection.home, follows);
        stream.is_broken = !self.is_linked(node, connection.home);
        let its = self.holder(node, holder);
        its.leaving = None;
        its.side.begin(stream);
        self.tell_socket(node, connection, ToSocket::Open { id, follows });
        self.pump_holder(node, holder);
    }

    fn tell_socket(&mut self, node: NodeId, connection: Connection, word: ToSocket) {
        self.send_word(node, connection.home, Holding::ToSocket(connection, word));
    }

    /// A process sends what there is room for.
    pub(crate) fn send(&mut self, pid: Pid) {
        let node = self.truths.processes[&pid].node;
        let Some(id) = self.holder_of(node, pid) else { return };
        let Holder { connection, side, .. } = &self.nodes[&node].holders[&id];
        let (up, unsent) = (connection.up, side.buffers.unsent.len());
        if side.is_broken() {
            self.relay_truths.writer_is_refused(up);
        }
        // He may have been killed while he was frozen, and is about to be again.
        if self.relay_truths.writer(up).is_none() {
            return self.close_socket(node, pid);
        }
        let bytes = self.write_some(up, unsent);
        self.holder(node, id).side.buffers.unsent.extend(bytes);
        self.pump_holder(node, id);
    }

    /// It takes so many bytes at most; returns whether there were any.
    pub(crate) fn receive(&mut self, pid: Pid, most: usize) -> bool {
        let node = self.truths.processes[&pid].node;
        let Some(id) = self.holder_of(node, pid) else { return false };
        let Holder { connection, side, .. } = self.holder(node, id);
        let (down, unread) = (connection.down, &mut side.buffers.unread);
        let bytes: Vec<u8> = unread.drain(..most.min(unread.len())).collect();
        self.relay_truths.read(down, &bytes);
        self.pump_holder(node, id);
        !bytes.is_empty()
    }

    /// A host process has closed its end, or has ended.
    pub(crate) fn close_socket(&mut self, node: NodeId, pid: Pid) {
        let Some(id) = self.holder_of(node, pid) else { return };
        let holder = self.holder(node, id);
        holder.pid = None;
        let Connection { up, down, .. } = holder.connection;
        self.relay_truths.writer_closes(up);
        self.relay_truths.reader_closes(down);
        self.pump_holder(node, id);
    }

    /// The table has let go of a process. If that is frozen, its move sees to the rest.
    pub(crate) fn forget_holder(&mut self, node: NodeId, pid: Pid) {
        let holder = self.holder_of(node, pid).map(|id| &self.nodes[&node].holders[&id]);
        if holder.is_some_and(|holder| holder.leaving.is_none_or(|it| it.stays)) {
            self.close_socket(node, pid);
        }
    }

    /// A process is frozen; returns whether it is packed only when a relay has ended.
    pub(crate) fn halt_socket(&mut self, id: MoveId, pid: Pid, to: NodeId) -> bool {
        let Some(its) = self.holder_of(id.source, pid) else { return false };
        let holder = self.holder(id.source, its);
        holder.side.course = Course::Halts;
        holder.leaving = Some(Leaving { id, halts: 0, stays: false });
        let connection = holder.connection;
        self.tell_socket(id.source, connection, ToSocket::Halt(to));
        self.pump_holder(id.source, its);
        true
    }

    /// The move is over for its source: the process stays, or it has left or is lost.
    pub(crate) fn settle_socket(&mut self, id: MoveId, stays: bool) {
        let node = id.source;
        let leaves = |holder: &Holder| holder.leaving.is_some_and(|it| it.id == id);
        let Some(its) = self.find_holder(node, leaves) else { return };
        let Holder { connection, side, leaving: Some(leaving), .. } = self.holder(node, its) else {
            return;
        };
        let (connection, halts, is_packed) = (*connection, leaving.halts, side.stream.is_none());
        leaving.stays = stays;
        if !stays {
            self.nodes.get_mut(&node).expect("the node lives").holders.remove(&its);
            self.tell_socket(node, connection, ToSocket::Left(halts));
        } else if is_packed {
            self.socket_goes_to(connection, node);
            self.open_stream(node, its, true);
        }
    }

    pub(crate) fn socket_goes_to(&mut self, connection: Connection, node: NodeId) {
        self.relay_truths.goes_to(connection.up, node);
        self.relay_truths.goes_to(connection.down, node);
    }

    fn pump_holder(&mut self, node: NodeId, its: HolderId) {
        let holder = self.holder(node, its);
        let (connection, is_closed) = (holder.connection, holder.pid.is_none());
        let Some(id) = holder.side.stream.as_ref().map(|stream| stream.id) else { return };
        for (tell, bytes) in holder.side.go_on(is_closed) {
            self.tell_socket(node, connection, ToSocket::Stream(id, tell, bytes));
        }
        let Holder { side, leaving, .. } = &self.nodes[&node].holders[&its];
        let stream = side.stream.as_ref().expect("it has not ended");
        match *leaving {
            Some(leaving) if side.is_halted() => self.pack_socket(node, its, leaving),
            Some(_) if stream.is_broken => self.leave_unhalted(node, its),
            None if is_closed && (stream.sending.is_over() || stream.is_broken) => {
                self.nodes.get_mut(&node).expect("the node lives").holders.remove(&its);
            }
            _ => {}
        }
    }

    fn pack_socket(&mut self, node: NodeId, its: HolderId, Leaving { id, stays, .. }: Leaving) {
        if stays {
            return self.open_stream(node, its, true);
        }
        let holder = self.holder(node, its);
        holder.side.stream = None;
        let (connection, mut buffers) = (holder.connection, holder.side.buffers.clone());
        match self.flaw {
            Some(Flaw::WaitingBytesStayBehind) => buffers.waiting.clear(),
            Some(Flaw::UnsentBytesGoTwice) => buffers.unsent.extend(buffers.unsent.clone().front()),
            _ => {}
        }
        self.holdings.entry(id).or_default().socket = Some((connection, buffers));
        self.soon(node, Event::Packed(id));
    }

    /// The relay does not end at its home. A real process would leave its socket behind, for calls; this one stays.
    fn leave_unhalted(&mut self, node: NodeId, its: HolderId) {
        let holder = self.holder(node, its);
        let Some(Leaving { id, .. }) = holder.leaving.take() else { return };
        holder.side.course = Course::Runs;
        self.pump_holder(node, its);
        self.step(node, Input::NotPacked { id, refusal: Refusal::Cancelled });
    }

    pub(crate) fn holder_hears(&mut self, node: NodeId, connection: Connection, word: FromSocket) {
        let is_meant = |holder: &Holder| match &word {
            FromSocket::Stream(id, ..) | FromSocket::Reset(id) => {
                holder.side.stream.as_ref().is_some_and(|stream| stream.id == *id)
            }
            FromSocket::Halted(_) => {
                holder.connection == connection && holder.side.course == Course::Halts
            }
        };
        let Some(its) = self.find_holder(node, is_meant) else { return };
        let Holder { side, leaving, .. } = self.holder(node, its);
        let stream = side.stream.as_mut().expect("it has not ended");
        match word {
            FromSocket::Stream(id, tell, bytes) => {
                if let Some(answer) = stream.hear(tell, bytes) {
                    self.tell_socket(node, connection, ToSocket::Stream(id, answer, Vec::new()));
                }
            }
            FromSocket::Reset(_) => stream.is_broken = true,
            FromSocket::Halted(Some(halts)) => {
                side.course = Course::Ends;
                leaving.iter_mut().for_each(|leaving| leaving.halts = halts);
            }
            FromSocket::Halted(None) => return self.leave_unhalted(node, its),
        }
        self.pump_holder(node, its);
    }

    /// A link is down.
    pub(crate) fn break_holders(&mut self, node: NodeId, home: NodeId) {
        let all = self.nodes[&node].holders.values().filter(|it| it.connection.home == home);
        let streams = all.filter_map(|it| Some((it.connection, it.side.stream.as_ref()?.id)));
        for (connection, id) in streams.collect::<Vec<_>>() {
            self.holder_hears(node, connection, FromSocket::Reset(id));
        }
    }

    /// The processes that have a connection, and what each reads.
    pub(crate) fn receivers(&self) -> Vec<(Pid, Output)> {
        let all = self.nodes.values().flat_map(|here| here.holders.values());
        all.filter_map(|holder| Some((holder.pid?, holder.connection.down))).collect()
    }
}
