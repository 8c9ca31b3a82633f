//! From a socket to an authenticated lane: TCP, TLS, greeting. A newcomer's question takes the greeting's place.
//!
//! Each greeting says whether its speaker trusts the network to the other. If both do, TLS ends there: the dialler
//! says [`PLAIN_TEXT_BEGINS`], and the other nothing before that, so that no byte of a frame is taken for one of TLS.
//!
//! Refuses: certificates of other authorities, other fabrics and versions, earlier lives of the fabric, a node
//! that claims this node's number, and whoever takes longer than [`HANDSHAKE_TIME_MAX`].

use crate::{MeshConfig, MeshError, Peer, Sockets, connection::Connection, tls};
use dunix_ids::NodeId;
use dunix_linux::socket_options::avoid_pacing;
use dunix_membership::Endpoint;
use dunix_wire::{
    frame::{HEADER_BYTES, Header, Hello, Kind, Lane, PROTOCOL_VERSION},
    joining::{self, JoinAnswer, JoinQuestion, JoinRefusal, NodePlace},
};
use rustix::net::sockopt;
use std::{
    io,
    net::{Ipv6Addr, SocketAddr, SocketAddrV6},
    os::fd::{AsFd, BorrowedFd},
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
    time::timeout,
};
use tokio_rustls::{TlsConnector, server::TlsStream};

/// Time for connecting, TLS and greeting together.
pub(crate) const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(5);

/// An idle connection is probed this often by the kernel of who has dialled. Firewalls forget one after as little as four minutes, and drop what
/// comes on it then; among more than some thirty nodes its turn to be watched comes later.
const IDLE_MAX: Duration = Duration::from_secs(180);
/// Between probes that get no answer.
const PROBE_INTERVAL: Duration = Duration::from_secs(15);

/// The first byte outside of TLS.
const PLAIN_TEXT_BEGINS: u8 = b'P';

/// Why there is no lane.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    /// Includes what TLS has against the peer's key.
    #[error("{0}")]
    Socket(#[from] io::Error),
    #[error("no greeting within {} s", HANDSHAKE_TIME_MAX.as_secs())]
    Slow,
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Mesh(#[from] MeshError),
}

impl ConnectError {
    /// Whether nobody has answered.
    pub(crate) fn is_absence(&self) -> bool {
        use io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
        match self {
            ConnectError::Socket(error) => {
                matches!(
                    error.kind(),
                    ConnectionRefused | HostUnreachable | NetworkUnreachable | TimedOut
                )
            }
            ConnectError::Slow => true,
            ConnectError::Refused(_) | ConnectError::Mesh(_) => false,
        }
    }
}

/// A lane whose peer is proven.
pub(crate) struct LaneMade {
    pub(crate) peer: Peer,
    pub(crate) link: u64,
    pub(crate) lane: Lane,
    pub(crate) connection: Connection,
}

/// A newcomer's question, whose member is proven.
pub(crate) struct Asked {
    pub(crate) member: u32,
    pub(crate) address: Ipv6Addr,
    pub(crate) question: JoinQuestion,
    stream: TlsStream<TcpStream>,
}

impl Asked {
    /// Answers and closes.
    pub(crate) async fn answer(mut self, answer: &JoinAnswer) -> Result<(), ConnectError> {
        let answered = async {
            say(&mut self.stream, Kind::Join, 0, &dunix_wire::encode(answer)).await?;
            self.stream.shutdown().await
        };
        Ok(timeout(HANDSHAKE_TIME_MAX, answered).await.map_err(|_| ConnectError::Slow)??)
    }
}

/// Who has dialled this node.
pub(crate) enum Caller {
    Peer(Box<LaneMade>),
    Newcomer(Box<Asked>),
}

/// How this node reaches others.
#[derive(Clone)]
pub(crate) struct Way {
    pub(crate) tls: tls::Tls,
    /// The interface of link-local addresses.
    pub(crate) scope: u32,
    /// `None`: this node's own.
    pub(crate) sockets: Option<Arc<dyn Sockets>>,
}

impl Way {
    async fn connect(&self, endpoint: Endpoint) -> io::Result<TcpStream> {
        let address = SocketAddrV6::new(endpoint.address, endpoint.port, 0, self.scope);
        let socket = match self.sockets.clone() {
            None => TcpSocket::new_v6()?,
            Some(sockets) => {
                let socket = tokio::task::spawn_blocking(move || sockets.stream()).await??;
                keep_known(socket.as_fd())?;
                TcpSocket::from_std_stream(socket)
            }
        };
        avoid_pacing(socket.as_fd());
        let tcp = socket.connect(SocketAddr::V6(address)).await?;
        tcp.set_nodelay(true)?;
        Ok(tcp)
    }

    /// Takes a connection; returns the member who has made it.
    async fn prove(&self, tcp: TcpStream) -> Result<(u32, TlsStream<TcpStream>), ConnectError> {
        tcp.set_nodelay(true)?;
        let stream = tokio_rustls::TlsAcceptor::from(self.tls.server.clone()).accept(tcp).await?;
        let member = tls::peer_of(stream.get_ref().1.peer_certificates()).ok_or_else(nameless)?;
        Ok((member, stream))
    }

    /// Tells a caller that this node is not admitted, and so is none that he may look for.
    pub(crate) async fn turn_away(&self, tcp: TcpStream) -> Result<(), ConnectError> {
        let told = async {
            let (_, mut stream) = self.prove(tcp).await?;
            if hear(&mut stream).await?.0.kind == Kind::Join {
                let answer = JoinAnswer::Refused(JoinRefusal::Stale);
                say(&mut stream, Kind::Join, 0, &dunix_wire::encode(&answer)).await?;
            }
            Ok(stream.shutdown().await?)
        };
        timeout(HANDSHAKE_TIME_MAX, told).await.map_err(|_| ConnectError::Slow)?
    }

    /// Asks whichever member listens there; returns its number and its answer.
    pub(crate) async fn ask(
        &self,
        endpoint: Endpoint,
        question: &JoinQuestion,
    ) -> Result<(u32, JoinAnswer), ConnectError> {
        let asked = timeout(HANDSHAKE_TIME_MAX, self.ask_slowly(endpoint, question)).await;
        asked.map_err(|_| ConnectError::Slow)?
    }

    async fn ask_slowly(
        &self,
        endpoint: Endpoint,
        question: &JoinQuestion,
    ) -> Result<(u32, JoinAnswer), ConnectError> {
        let tcp = self.connect(endpoint).await?;
        let connector = TlsConnector::from(self.tls.newcomer.clone());
        // Any name: that of the certificate is looked at.
        let mut stream = connector.connect(tls::server_name(NodeId(0))?, tcp).await?;
        let member = tls::peer_of(stream.get_ref().1.peer_certificates()).ok_or_else(nameless)?;
        say(&mut stream, Kind::Join, 0, &dunix_wire::encode(question)).await?;
        let (Header { kind, .. }, body) = hear(&mut stream).await?;
        let answer = Some(kind).filter(|kind| *kind == Kind::Join);
        let answer = answer.and_then(|_| joining::try_answer(&body));
        let answer = answer.ok_or_else(|| refused("it answers something else"))?;
        Ok((member, answer))
    }
}

/// What this node says of itself.
#[derive(Clone)]
pub(crate) struct Greeter {
    pub(crate) config: MeshConfig,
    pub(crate) way: Way,
    pub(crate) instance: u64,
    /// Names the life of the fabric; 0 where nobody is admitted.
    pub(crate) founding: u64,
    /// Where this node listens.
    pub(crate) port: u16,
}

impl Greeter {
    /// Dials all lanes of a link.
    pub(crate) async fn dial(
        &self,
        node: NodeId,
        endpoint: Endpoint,
        link: u64,
    ) -> Result<Vec<LaneMade>, ConnectError> {
        let dialled = async {
            let [a, b, c] = Lane::ALL.map(|lane| self.dial_lane(node, endpoint, link, lane));
            tokio::try_join!(a, b, c)
        };
        let (a, b, c) =
            timeout(HANDSHAKE_TIME_MAX, dialled).await.map_err(|_| ConnectError::Slow)??;
        Ok(vec![a, b, c])
    }

    async fn dial_lane(
        &self,
        node: NodeId,
        endpoint: Endpoint,
        link: u64,
        lane: Lane,
    ) -> Result<LaneMade, ConnectError> {
        let tcp = self.way.connect(endpoint).await?;
        let connector = TlsConnector::from(self.way.tls.client.clone());
        let mut stream = connector.connect(tls::server_name(node)?, tcp).await?;
        let trusts = self.trusts(endpoint.address);
        self.greet(&mut stream, node, (link, lane), trusts).await?;
        let (header, body) = hear(&mut stream).await?;
        let hello = self.check_greeting(header, &body, node.member())?;
        if hello.node != node {
            return Err(refused(format!("it is {:?}, not {node:?}", hello.node)));
        }
        if (hello.link, hello.lane) != (link, lane) {
            return Err(refused("it greeted for another link"));
        }
        let peer = peer(endpoint.address, &hello, trusts);
        let (mut tcp, tls) = stream.into_inner();
        let connection = if peer.is_plain {
            tcp.write_u8(PLAIN_TEXT_BEGINS).await?;
            Connection::plain(tcp)
        } else {
            Connection::encrypted(tcp, tls.into())
        };
        Ok(LaneMade { peer, link, lane, connection })
    }

    /// Answers a dialler.
    pub(crate) async fn accept(
        &self,
        tcp: TcpStream,
        from: SocketAddr,
    ) -> Result<Caller, ConnectError> {
        let accepted = timeout(HANDSHAKE_TIME_MAX, self.accept_caller(tcp, from)).await;
        accepted.map_err(|_| ConnectError::Slow)?
    }

    async fn accept_caller(
        &self,
        tcp: TcpStream,
        from: SocketAddr,
    ) -> Result<Caller, ConnectError> {
        let (member, mut stream) = self.way.prove(tcp).await?;
        let address = match from {
            SocketAddr::V6(address) => *address.ip(),
            SocketAddr::V4(address) => address.ip().to_ipv6_mapped(),
        };
        let (header, body) = hear(&mut stream).await?;
        if header.kind == Kind::Join {
            let question = joining::try_question(&body);
            let question = question.ok_or_else(|| refused("malformed question"))?;
            return Ok(Caller::Newcomer(Box::new(Asked { member, address, question, stream })));
        }
        let hello = self.check_greeting(header, &body, member)?;
        // The lower number dials; a higher one that does is confused, the same one an impostor.
        if hello.node >= self.config.node {
            let (node, own) = (hello.node, self.config.node);
            return Err(refused(format!("{node:?} dialled {own:?}, it should wait")));
        }
        let (link, lane, trusts) = (hello.link, hello.lane, self.trusts(address));
        self.greet(&mut stream, hello.node, (link, lane), trusts).await?;
        let peer = peer(address, &hello, trusts);
        let (mut tcp, tls) = stream.into_inner();
        let connection = if !peer.is_plain {
            Connection::encrypted(tcp, tls.into())
        } else if tcp.read_u8().await? == PLAIN_TEXT_BEGINS {
            Connection::plain(tcp)
        } else {
            return Err(refused("it does not go on in plain text, as it said"));
        };
        Ok(Caller::Peer(Box::new(LaneMade { peer, link, lane, connection })))
    }

    /// Whether this node needs no encryption on the way to an address.
    fn trusts(&self, address: Ipv6Addr) -> bool {
        self.config.trusted.iter().any(|network| network.contains(&address.to_canonical()))
    }

    async fn greet<S: AsyncWrite + Unpin>(
        &self,
        stream: &mut S,
        to: NodeId,
        (link, lane): (u64, Lane),
        trusts: bool,
    ) -> io::Result<()> {
        let hello = Hello {
            version: PROTOCOL_VERSION,
            fabric: self.config.fabric.clone(),
            node: self.config.node,
            founding: self.founding,
            port: self.port,
            name: self.config.name.clone(),
            instance: self.instance,
            link,
            lane,
            trusts,
            is_durable: self.config.is_durable,
        };
        say(stream, Kind::Hello, to.0.into(), &hello.encode()).await
    }

    fn check_greeting(
        &self,
        header: Header,
        body: &[u8],
        member: u32,
    ) -> Result<Hello, ConnectError> {
        if header.kind != Kind::Hello {
            return Err(refused("it did not greet"));
        }
        // Who dials a former life that was here must not be taken for linked with this one.
        if header.id != u64::from(self.config.node.0) {
            return Err(refused("it looks for another node"));
        }
        let hello = Hello::try_decode(body).ok_or_else(|| refused("malformed greeting"))?;
        if hello.version != PROTOCOL_VERSION {
            return Err(refused(format!("it speaks version {}", hello.version)));
        }
        if hello.fabric != self.config.fabric {
            return Err(refused(format!("it is of fabric {:?}", hello.fabric)));
        }
        if hello.node.member() != member {
            return Err(refused(format!("n{member} says that it is {:?}", hello.node)));
        }
        if hello.founding != self.founding {
            return Err(refused("one of us was admitted before the fabric was founded anew"));
        }
        Ok(hello)
    }

    /// Where a peer listens, as this node sees it.
    pub(crate) fn place_of(peer: &Peer) -> NodePlace {
        NodePlace { node: peer.node, address: peer.address, port: peer.port }
    }
}

pub(crate) async fn say<S: AsyncWrite + Unpin>(
    stream: &mut S,
    kind: Kind,
    id: u64,
    body: &[u8],
) -> io::Result<()> {
    let length = u32::try_from(body.len()).map_err(io::Error::other)?;
    let header = Header { kind, topic: None, length, id };
    let bytes = [header.encode().as_slice(), body].concat();
    stream.write_all(&bytes).await?;
    stream.flush().await
}

/// Reads the first frame.
pub(crate) async fn hear<S: AsyncRead + Unpin>(
    stream: &mut S,
) -> Result<(Header, Vec<u8>), ConnectError> {
    let mut head = [0; HEADER_BYTES];
    stream.read_exact(&mut head).await?;
    let header = Header::decode(&head).map_err(|error| refused(format!("malformed: {error}")))?;
    if !matches!(header.kind, Kind::Hello | Kind::Join) {
        return Err(refused("it did not greet"));
    }
    let mut body = vec![0; header.length as usize];
    stream.read_exact(&mut body).await?;
    Ok((header, body))
}

/// Keeps the connection of a machine's socket in the tables of firewalls (tcp(7)).
fn keep_known(socket: BorrowedFd<'_>) -> rustix::io::Result<()> {
    sockopt::set_tcp_keepidle(socket, IDLE_MAX)?;
    sockopt::set_tcp_keepintvl(socket, PROBE_INTERVAL)?;
    sockopt::set_socket_keepalive(socket, true)
}

pub(crate) fn refused(reason: impl Into<String>) -> ConnectError {
    ConnectError::Refused(reason.into())
}

fn nameless() -> ConnectError {
    refused("its certificate names no node")
}

fn peer(address: Ipv6Addr, hello: &Hello, trusts: bool) -> Peer {
    let (node, name, port) = (hello.node, hello.name.clone(), hello.port);
    let Hello { instance, is_durable, .. } = *hello;
    Peer { node, name, address, port, instance, is_plain: trusts && hello.trusts, is_durable }
}
