//! The mesh: finds peers on the link, speaks mutual TLS, carries messages, calls and byte streams.
//!
//! The lowest driver: other drivers may depend on it, and on no other driver.
//!
//! ```text
//! discovery  beacons on the interface      ->  membership machine  ->  who is dialled, up, down
//! join       a node that starts is admitted, and linked with everyone before it takes part
//! connect    TCP + TLS + greeting          ->  link: three lanes to one peer
//! lane       frames on one connection      <-> link: calls, streams, messages of one peer
//! connection the bytes of a lane: by TLS, or as they are where both nodes trust the network
//! lease      how long programs may run     <-  membership machine, the founder's proofs of life
//! stream     credit, half-close            <-  streams machine
//! cause      the system call that a message is sent for, in the logs of both nodes
//! inbox      what came, until its handler takes it; events: peers come and go
//! ```
//!
//! Invariants: a handler hears of a peer's `Up` before anything from that peer, and of nothing from
//! it after `Down`; a call is answered, refused or fails, within its deadline; every queue is bounded.

pub mod beat;
mod breach;
pub mod cause;
mod connect;
mod connection;
mod discovery;
pub mod dormant;
pub mod eager;
pub mod edges;
mod events;
mod founder;
mod framing;
mod inbox;
pub mod invitation;
mod join;
pub mod keys;
mod lane;
mod lease;
mod link;
mod local;
mod lookout;
mod meet;
mod members;
mod mesh;
mod outbox;
pub mod pipe_thread;
pub mod room;
pub mod standby;
mod statistics;
mod stream;
mod stream_table;
mod tls;

pub use founder::Rested;
pub use lease::{LeaseHolder, now as lease_clock};
pub use link::Responder;
pub use mesh::Mesh;
pub use outbox::corked;
pub use statistics::{PeerTraffic, TopicTraffic};
pub use stream::{MeshStream, StreamEnd, StreamError, StreamReceiver, StreamSender, Taker};
pub use tls::provider as tls_provider;

use bytes::Bytes;
use dunix_ids::NodeId;
use dunix_wire::Malformed;
use ipnet::IpNet;
use std::{
    fmt::Debug,
    io,
    net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream},
    sync::Arc,
};
use tokio::sync::watch;

/// How long to wait for an answer whose absence a program would see. A call ends sooner when its peer dies, so this only bounds what a living
/// one fails to answer: slowness is no death.
pub const PATIENCE: std::time::Duration = std::time::Duration::from_secs(30);
/// A wait that only an answer or a death ends. A [call](Mesh::call) with it sets no timer, and so needs no runtime.
pub const FOREVER: std::time::Duration = std::time::Duration::from_secs(365 * 86400);

/// Who a node is and how it reaches its fabric.
#[derive(Clone, Debug)]
pub struct MeshConfig {
    pub fabric: String,
    /// The node; where nodes are admitted, its member's first life.
    pub node: NodeId,
    /// The one that serves the tree, in its first life.
    pub founder: NodeId,
    /// Whether nodes come and go, and the founder admits them. Else all nodes of the fabric are known from its beginning, and none comes
    /// back.
    pub admits: bool,
    /// The founder: what it [knew](Mesh::rest) when it rested.
    pub rested: Option<Rested>,
    /// The founder: its next life goes on even after a loss of power, so others wait for it when it falls silent.
    pub is_durable: bool,
    pub name: String,
    pub network: Network,
    /// Peers with an address in one of these are spoken to in plain text once they are proven, if they trust this node's address, too.
    pub trusted: Vec<IpNet>,
    /// PEM: the fabric's CA, this node's certificate chain, its key.
    pub ca_pem: String,
    pub cert_pem: String,
    pub key_pem: String,
    /// Is told what [`Mesh::start`] waits for, in words for people; `None` when that is over.
    pub obstacle: watch::Sender<Option<String>>,
}

/// How a node reaches the others.
#[derive(Clone, Debug)]
pub enum Network {
    /// By an interface that is on one link with them: beacons tell where they are. It is in the network of the sockets, or else in the node's own.
    Link { interface: String, sockets: Option<Arc<dyn Sockets>> },
    /// By sockets of its machine. It asks at `peers` where the others are; the founder needs none.
    Machine { sockets: Arc<dyn Sockets>, peers: Vec<SocketAddr> },
}

/// Gives sockets of the machine that a node is on, or of its link; its own network reaches no other node.
pub trait Sockets: Debug + Send + Sync + 'static {
    /// Returns the one that listens for other nodes; it does not block.
    ///
    /// # Errors
    /// The machine's.
    fn listener(&self) -> io::Result<TcpListener>;
    /// Returns one that is connected to nobody yet, for IPv6 and mapped IPv4 addresses; it does not block.
    ///
    /// # Errors
    /// The machine's.
    fn stream(&self) -> io::Result<TcpStream>;
    /// Returns one of IPv6 for beacons, which is not bound yet.
    ///
    /// # Errors
    /// The machine's; it has none unless they are of a link.
    fn datagrams(&self) -> io::Result<std::net::UdpSocket>;
}

/// A peer that answers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Peer {
    pub node: NodeId,
    pub name: String,
    pub address: Ipv6Addr,
    /// The TCP port that it listens on.
    pub port: u16,
    /// Different after each start of the peer's daemon.
    pub instance: u64,
    /// What is exchanged with it is not encrypted; see [`MeshConfig::trusted`].
    pub is_plain: bool,
    /// See [`MeshConfig::is_durable`].
    pub is_durable: bool,
}

/// What happened to a peer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerEvent {
    Up(Peer),
    Down(NodeId),
}

/// Why something did not reach a peer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MeshError {
    #[error("node {0} is not known or not reachable")]
    Unreachable(NodeId),
    #[error("node {0} did not answer in time")]
    TimedOut(NodeId),
    #[error("the connection to node {0} broke")]
    Broken(NodeId),
    /// The peer has no handler for the topic, or the handler dropped its [`Responder`].
    #[error("node {0} has no answer to this call")]
    Unanswered(NodeId),
    /// More waits for this peer than the mesh holds; nothing was sent.
    #[error("too much waits for node {0}")]
    Congested(NodeId),
    #[error("a message of {0} bytes is too long")]
    TooLong(usize),
    /// For people, with what they can do.
    #[error("{0}")]
    NotAdmitted(String),
    /// A node that starts gets no link with one that was there; for people.
    #[error("{0}")]
    Unmet(String),
    #[error("{0}")]
    Host(String),
}

/// What a driver does with what peers send on its topic. All methods are called on the runtime that the
/// mesh was started in, never from within a method of the mesh (but [`Mesh::register`] tells of the
/// peers that are up already). One that waits delays what else comes from that peer, and no proof of
/// life. Of [`Topic::Files`](dunix_wire::Topic::Files) alone they are called on the mesh's own threads
/// and may not block, nor take a lock under which anybody blocks: what others wait for waits for nobody.
///
/// Who is sent bytes that are no message of the topic says [`Malformed`], and the peer is cut off.
#[expect(clippy::missing_errors_doc, reason = "the same for all methods, and said above")]
pub trait Handler: Send + Sync + 'static {
    /// A one-way message. Messages and calls of one topic from one peer arrive in the order sent.
    fn handle_message(&self, from: NodeId, body: Bytes) -> Result<(), Malformed>;
    /// A call; the answer may be given later, from anywhere.
    fn handle_call(&self, from: NodeId, body: Bytes, reply: Responder) -> Result<(), Malformed>;
    /// Whether this call may be handled on the mesh's own threads, by their rules, if all before it has been: that spares a wake. Asked there.
    fn is_quick(&self, _call: &[u8]) -> bool {
        false
    }
    /// A byte stream that a peer opened.
    fn handle_stream(
        &self,
        from: NodeId,
        header: Bytes,
        stream: MeshStream,
    ) -> Result<(), Malformed>;
    /// A peer came or went. May not call [`Mesh::register`].
    fn handle_peer(&self, event: &PeerEvent);
}
