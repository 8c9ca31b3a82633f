//! Messages about the fabric's loopback ports ([`Topic::Names`](crate::Topic::Names)).

use alloc::vec::Vec;
use core::net::SocketAddr;
use dunix_ids::NodeId;
use serde::{Deserialize, Serialize};

/// A question of one node to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NameCall {
    /// To the coordinator: the asker wants to bind this TCP port.
    Reserve(u16),
    /// To the coordinator: who holds this TCP port?
    Holder(u16),
    /// To the coordinator: this TCP port of the asker's is that node's now.
    Pass(u16, NodeId),
    /// To a holder: is any socket bound to this TCP port?
    IsBound(u16),
    /// To a holder: does a socket listen where a connection to this loopback address arrives?
    IsListening(SocketAddr),
    /// To the coordinator: the asker wants to bind this UDP port.
    ReserveDatagrams(u16),
    /// To a holder: is any socket bound to this UDP port?
    IsBoundDatagrams(u16),
    /// To the coordinator: who holds this UDP port? Whenever that changes, the asker is told.
    Watch(u16),
    /// From the coordinator to who watches a UDP port: it has changed hands. Answered once datagrams from
    /// there reach the new holder.
    Changed(PortNews),
    /// From a coordinator that has forgotten everything: which ports does the node hold or watch?
    All,
    /// To the other side of a connection that is led, when it has written all that came before: this byte is urgent (tcp(7)).
    Urgent(Connection, Faces, u8),
    /// As [`NameCall::Pass`], of a UDP port. Answered when all who watch it have been told.
    PassDatagrams(u16, NodeId),
}

/// Whom the socket of one side of a led connection is connected to. A node has both sides if the listener has come to its client meanwhile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Faces {
    /// It has accepted.
    Client,
    /// It has connected.
    Server,
}

impl Faces {
    /// That of the other side.
    #[must_use]
    pub fn other(self) -> Faces {
        match self {
            Faces::Client => Faces::Server,
            Faces::Server => Faces::Client,
        }
    }
}

/// What a node knows of its ports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodePorts {
    /// TCP ports that it holds.
    pub streams: Vec<u16>,
    /// UDP ports that it holds.
    pub datagrams: Vec<u16>,
    /// UDP ports that it watches.
    pub watched: Vec<u16>,
    /// The latest version of [`PortNews`] that it has heard of.
    pub version: u64,
}

/// Who holds a UDP port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortNews {
    pub port: u16,
    pub holder: Option<NodeId>,
    /// Greater in later news.
    pub version: u64,
}

/// The answer to a [`NameCall`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NameReply {
    /// [`NameCall::Reserve`]: granted, or held by another node.
    Reserved(bool),
    /// [`NameCall::Holder`].
    Holder(Option<NodeId>),
    /// [`NameCall::IsBound`] and [`NameCall::IsBoundDatagrams`].
    Is(bool),
    /// [`NameCall::Watch`], and [`NameCall::ReserveDatagrams`] if it is granted.
    News(PortNews),
    /// [`NameCall::Changed`].
    Done,
    /// [`NameCall::All`].
    Ports(NodePorts),
    /// [`NameCall::IsListening`].
    Listens(Option<Listening>),
}

/// How a socket listens at an address.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listening {
    /// It is of IPv6, and the address of IPv4.
    pub is_mapped: bool,
    /// Its queue takes no further connection (listen(2)).
    pub is_full: bool,
}

/// A one-way message about datagrams on loopback.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NameMessage {
    /// A datagram for a socket of the node that it is sent to.
    Datagram(Datagram),
    /// To the sender's node: nobody receives what was sent (`ECONNREFUSED`).
    Refused {
        /// As in the [`Datagram`].
        from: SocketAddr,
        /// As in the [`Datagram`].
        to: SocketAddr,
    },
}

/// A datagram that crosses nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Datagram {
    /// Where its sender is bound, at its sender's node.
    pub from: SocketAddr,
    /// The receiver's loopback address at its node, or one of multicast or broadcast.
    pub to: SocketAddr,
    /// Its hop limit and its traffic class.
    pub marks: [u8; 2],
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
}

/// Opens a stream that leads a loopback connection to the listener's node. There its addresses are of the family of the client's socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Connection {
    /// Where the client connected to, a loopback address.
    pub server: SocketAddr,
    /// Where it connected from, which may be another machine; the far side's socket takes the same address if it can.
    pub client: SocketAddr,
}
