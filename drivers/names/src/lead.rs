//! Leads one loopback connection between the client's node and the listener's.
//!
//! Most connections are idle. Such a one has only its [`Relay`], which is [`Dormant`].

use crate::led_socket::{LedSocket, Try};
use crate::{Names, lock, sockets, taking::Taking};
use bytes::Bytes;
use dunix_ids::NodeId;
use dunix_linux::messages;
use dunix_transport::{
    MeshStream, StreamEnd, StreamReceiver, StreamSender, Taker,
    dormant::{self, Dormant},
    room::Room,
};
use dunix_wire::{
    Topic,
    names::{Connection, Faces, NameCall},
};
use rustix::{
    io::Errno,
    net::{RecvFlags, SendFlags, Shutdown, recv, send, shutdown, sockopt},
};
use std::{
    future::poll_fn,
    hash::BuildHasher,
    io,
    net::SocketAddr,
    os::fd::{AsFd, OwnedFd},
    pin::pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU8, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{Notify, oneshot},
    task::coop,
    time,
};

const AT_ONCE: SendFlags = SendFlags::DONTWAIT.union(SendFlags::NOSIGNAL);
/// What a socket of ours holds each way if its peer is a program of this node; the kernel doubles it. Left to itself it takes megabytes,
/// by which a writer would be further ahead of his reader than on one machine.
const BUFFER_BYTES: usize = 128 << 10;
/// How long to wait before accepting again when descriptors have run out.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The node of a connection's other side, which connection it is, and which side this is.
pub(crate) type Name = (NodeId, Connection, Faces);

/// Accepts connections for a listener on `holder` until the task is aborted.
pub(crate) async fn accept(names: Names, listener: Arc<TcpListener>, holder: NodeId) {
    loop {
        let accepted = listener.accept().await;
        match accepted.and_then(|(socket, client)| Ok(([socket.local_addr()?, client], socket))) {
            Ok((ends, socket)) => {
                let [server, client] = ends.map(sockets::canonical);
                let mut connection = Connection { server, client };
                if sockets::is_mapped(client, server) {
                    connection = named_as(connection, sockets::mapped);
                }
                keep_small(&socket);
                let departure = depart(names.clone(), socket, connection, holder);
                tokio::spawn(async move {
                    if let Some(relay) = departure.await {
                        dormant::spawn(relay);
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%holder, %error, "cannot accept in a peer's place");
                time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Carries an accepted connection to the listener's node until it ends, or the future is dropped.
pub(crate) async fn escort(
    names: Names,
    socket: TcpStream,
    connection: Connection,
    holder: NodeId,
) {
    let mut next = depart(names, socket, connection, holder).await;
    while let Some(mut relay) = next {
        poll_fn(|cx| relay.poll_news(cx)).await;
        next = Box::pin(relay.work()).await;
        // It may have left its news for lack of budget.
        coop::consume_budget().await;
    }
}

/// The client's side: opens the way of an accepted connection to the listener's node.
async fn depart(
    names: Names,
    socket: TcpStream,
    connection: Connection,
    holder: NodeId,
) -> Option<Relay> {
    let header = dunix_wire::encode(&connection);
    let opened = names.0.mesh.open_stream(holder, Topic::Names, header).await;
    match opened {
        Ok(stream) => Relay::new(names, connection, Faces::Client, socket, stream),
        Err(error) => {
            tracing::debug!(?connection, %error, "the listener's node cannot be reached");
            reset(&socket);
            None
        }
    }
}

/// The listener's side: connects to the program; dropping the stream tells the client's side.
pub(crate) async fn arrive(names: Names, connection: Connection, mut stream: MeshStream) {
    let connected = loop {
        match connect(&connection).await {
            // The queue is full. Its client is connected, so it waits as one in that queue would: while both sides are there.
            Err(error)
                if error.kind() == io::ErrorKind::TimedOut && stream.writable().await.is_ok() => {}
            connected => break connected,
        }
    };
    match connected {
        Ok(socket) => {
            keep_small(&socket);
            if let Some(relay) = Relay::new(names, connection, Faces::Server, socket, stream) {
                dormant::spawn(relay);
            }
        }
        Err(error) => tracing::debug!(?connection, %error, "the listener refuses"),
    }
}

/// Connects from the client's own address and port if they can be had here, so that the server sees them.
pub(crate) async fn connect(connection: &Connection) -> io::Result<TcpStream> {
    let open = |it: Connection| sockets::socket_for(it.server).map(|socket| (socket, it));
    // This machine may have no IPv6.
    let (socket, connection) =
        open(*connection).or_else(|_| open(named_as(*connection, sockets::canonical)))?;
    socket.set_reuseaddr(true)?;
    if sockets::bind_as(&socket, connection.client).is_ok() {
        match socket.connect(connection.server).await {
            // An earlier connection of the same ports has not been forgotten yet.
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {}
            other => return other,
        }
    }
    sockets::socket_for(connection.server)?.connect(connection.server).await
}

fn named_as(connection: Connection, form: fn(SocketAddr) -> SocketAddr) -> Connection {
    Connection { server: form(connection.server), client: form(connection.client) }
}

/// See [`BUFFER_BYTES`]. If the kernel refuses, it holds more.
fn keep_small(socket: &TcpStream) {
    let _ = sockopt::set_socket_recv_buffer_size(socket, BUFFER_BYTES);
    let _ = sockopt::set_socket_send_buffer_size(socket, BUFFER_BYTES);
}

/// A connection that is relayed. The ends of its stream go with their directions; a failure of one ends both by a reset.
struct Relay {
    sender: Option<StreamSender>,
    receiver: Option<StreamReceiver>,
    side: Arc<Side>,
}

impl Relay {
    /// `None`: the socket cannot be watched, and both sides are reset.
    fn new(
        names: Names,
        connection: Connection,
        faces: Faces,
        socket: TcpStream,
        stream: MeshStream,
    ) -> Option<Relay> {
        // Small replies must not wait for more. An urgent byte is not waited for unless it is among the others.
        let _ = socket.set_nodelay(true);
        let _ = sockopt::set_socket_oobinline(&socket, true);
        let socket = Arc::new(OwnedFd::from(socket.into_std().ok()?));
        let watched = LedSocket::new(&names.0.edges, socket.clone()).inspect_err(|error| {
            tracing::warn!(?connection, %error, "cannot watch a connection");
            reset(&socket);
        });
        let socket = watched.ok()?;
        let name = (stream.peer(), named_as(connection, sockets::canonical), faces);
        let (reset, is_claimed, has_urged) = Default::default();
        let taking = Taking::new();
        let side = Arc::new(Side { names, name, socket, reset, is_claimed, has_urged, taking });
        lock(&side.names.0.relayed).insert(key_of(&side.names, name), Arc::downgrade(&side));
        let (sender, mut receiver) = stream.split();
        receiver.set_taker(side.clone());
        Some(Relay { sender: Some(sender), receiver: Some(receiver), side })
    }

    /// Carries bytes until the connection ends; `None`: until both directions [rest](Flow::rest).
    async fn carry(&mut self) -> Option<Result<(), Failure>> {
        let (side, flow) = (&*self.side, &Flow::default());
        let (writing, has_written) = oneshot::channel();
        let mut outwards = pin!(outwards(side, flow, &mut self.sender, has_written));
        let mut inwards = pin!(inwards(side, flow, &mut self.receiver, writing));
        let mut both = pin!(async { tokio::try_join!(&mut outwards, &mut inwards) });
        poll_fn(|cx| {
            loop {
                match both.as_mut().poll(cx) {
                    Poll::Pending if flow.resting.load(Ordering::Relaxed) == 2 => {
                        break Poll::Ready(None);
                    }
                    Poll::Pending if side.socket.look(cx) => {}
                    polled => break polled.map(|ended| Some(ended.map(drop))),
                }
            }
        })
        .await
    }
}

impl Dormant for Relay {
    /// Waits for all that ends the [rest](Flow::rest) of a direction.
    fn poll_news(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let has_news = self.side.socket.look(cx)
            || self.side.socket.is_worth(Try::Read)
            || self.side.taking.poll_taken(cx).is_ready()
            || self.sender.as_mut().is_some_and(|it| it.poll_closed(cx).is_ready())
            || self.receiver.as_mut().is_some_and(|it| it.poll_received(cx).is_ready());
        if has_news { Poll::Ready(()) } else { Poll::Pending }
    }

    async fn work(mut self) -> Option<Relay> {
        let ended = self.carry().await;
        match ended {
            None => return Some(self),
            Some(Ok(())) => {}
            Some(Err(Failure::Socket(error))) => {
                self.side.reset.note(error.kind());
                if self.side.reset.has_come() {
                    // The socket would not tell it again.
                    self.side.taking.note_loss();
                }
                tracing::debug!(%error, "a led connection broke");
            }
            Some(Err(Failure::Peer)) => {
                reset(&self.side.socket);
                self.side.taking.note_loss();
                tracing::debug!("a led connection lost its peer");
            }
        }
        None
    }
}

/// This node's side of a connection.
pub(crate) struct Side {
    names: Names,
    pub(crate) name: Name,
    pub(crate) socket: LedSocket,
    reset: Reset,
    /// It has a [`Lead`](crate::Lead), or is taken.
    pub(crate) is_claimed: AtomicBool,
    /// It has carried an urgent byte. The next one would have no place among those that are kept for a taker.
    pub(crate) has_urged: AtomicBool,
    pub(crate) taking: Taking,
}

impl Taker for Side {
    /// What fails is tried again where errors are told.
    fn put(&self, bytes: &[u8]) -> usize {
        if self.taking.is_taken() {
            return 0;
        }
        let sent = send(&self.socket, bytes, AT_ONCE);
        sent.inspect_err(|errno| self.reset.note(errno.kind())).unwrap_or(0)
    }
}

/// What the directions of a connection share while it is [carried](Relay::carry).
#[derive(Default)]
struct Flow {
    /// How many of them [rest](Flow::rest).
    resting: AtomicU8,
    /// Whether bytes wait for room in the socket.
    is_full: AtomicBool,
    /// Told when they begin to.
    filled: Notify,
}

impl Flow {
    /// Waits for the next bytes of a direction that has none in hand: it may be dropped meanwhile, and begun anew.
    async fn rest<F: Future>(&self, next: F) -> F::Output {
        self.resting.fetch_add(1, Ordering::Relaxed);
        let next = next.await;
        self.resting.fetch_sub(1, Ordering::Relaxed);
        next
    }
}

/// Whether a write was told of a reset. The kernel tells that once: a read finds the end afterwards, as if all had come.
#[derive(Default)]
struct Reset(AtomicBool);

impl Reset {
    fn note(&self, error: io::ErrorKind) {
        self.0.fetch_or(error == io::ErrorKind::ConnectionReset, Ordering::Relaxed);
    }

    fn has_come(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl Drop for Side {
    fn drop(&mut self) {
        let key = key_of(&self.names, self.name);
        let mut relayed = lock(&self.names.0.relayed);
        // The next connection of the same ports may have begun.
        if relayed.get(&key).is_some_and(|side| side.strong_count() == 0) {
            relayed.remove(&key);
        }
    }
}

fn key_of(names: &Names, (peer, Connection { server, client }, faces): Name) -> u64 {
    names.0.hasher.hash_one((peer.0, server, client, faces))
}

pub(crate) fn side_of(names: &Names, name: Name) -> Option<Arc<Side>> {
    let side = lock(&names.0.relayed).get(&key_of(names, name)).and_then(Weak::upgrade);
    side.filter(|side| side.name == name)
}

/// Sends an urgent byte (tcp(7), `MSG_OOB`) that the other side of a connection has read. All before it has been written.
pub(crate) fn pass_urgent(names: &Names, name: Name, byte: u8) {
    let Some(side) = side_of(names, name) else { return };
    let socket = &side.socket;
    side.has_urged.store(true, Ordering::Relaxed);
    if !side.taking.write_kept(|kept| send(socket, kept, AT_ONCE) == Ok(kept.len())) {
        return;
    }
    if let Err(error) = messages::send_urgent(socket.as_fd(), &[byte]) {
        tracing::debug!(%error, "an urgent byte is lost");
    }
}

enum Failure {
    Socket(io::Error),
    Peer,
}

/// `has_written`: ends with the other direction, and tells if that has failed.
async fn outwards(
    side: &Side,
    flow: &Flow,
    direction: &mut Option<StreamSender>,
    mut has_written: oneshot::Receiver<io::ErrorKind>,
) -> Result<(), Failure> {
    let Some(sender) = direction.as_mut() else { return Ok(()) };
    let sent = send_all(side, flow, sender, &mut has_written).await;
    if matches!(sent, Err(Failure::Peer)) && sender.is_refused() {
        // The other side was reset, and its last bytes are on their way.
        tokio::select! {
            _ = has_written => {}
            Some(()) = Box::pin(stuck(flow, &side.socket)) => {}
        }
    }
    *direction = None;
    sent
}

/// Waits until the program writes and has no room for what has come. Only a reset ends that, which drops those bytes, as the kernel's would (tcp(7)).
async fn stuck(flow: &Flow, socket: &LedSocket) -> Option<()> {
    let peek = || recv(socket, &mut [0], RecvFlags::PEEK | RecvFlags::DONTWAIT);
    socket.until(Try::Read, peek).await.ok().filter(|(bytes, _)| *bytes > 0)?;
    while !flow.is_full.load(Ordering::Relaxed) {
        flow.filled.notified().await;
    }
    Some(())
}

async fn send_all(
    side: &Side,
    flow: &Flow,
    sender: &mut StreamSender,
    has_written: &mut oneshot::Receiver<io::ErrorKind>,
) -> Result<(), Failure> {
    let socket = &side.socket;
    let error = loop {
        let next = async {
            tokio::select! {
                biased;
                () = side.taking.taken(), if !side.reset.has_come() => Some(Ok(Read::End)),
                read = socket.until(Try::Read, || read(socket)) => Some(read),
                _ = sender.closed() => None,
            }
        };
        let next = flow.rest(next).await.ok_or(Failure::Peer)?;
        match next {
            Ok(Read::Bytes(bytes)) => sender.send(bytes).await.map_err(|_| Failure::Peer)?,
            Ok(Read::Urgent(byte)) => {
                side.has_urged.store(true, Ordering::Relaxed);
                sender.drained().await.map_err(|_| Failure::Peer)?;
                let (peer, connection, faces) = side.name;
                let call = NameCall::Urgent(connection, faces.other(), byte);
                let passed = Box::pin(side.names.ask(peer, call));
                passed.await.map_err(|_| Failure::Peer)?;
            }
            Ok(Read::End) if side.reset.has_come() => break io::ErrorKind::ConnectionReset.into(),
            Ok(Read::End) => {
                sender.finish();
                if side.taking.is_taken() {
                    // The taker finds a reset, behind the bytes before it.
                    return Ok(());
                }
                // Who has closed his socket answers what is still written with a reset.
                tokio::select! {
                    failed = has_written => match failed {
                        Ok(error) => break error.into(),
                        Err(_) => return Ok(()),
                    },
                    () = socket.failed() => break io::ErrorKind::BrokenPipe.into(),
                }
            }
            Err(errno) => break errno.into(),
        }
    };
    // What he has sent before is read before the reset.
    let _ = sender.drained().await;
    Err(Failure::Socket(error))
}

/// What comes next from a socket.
enum Read {
    Bytes(Bytes),
    Urgent(u8),
    End,
}

/// Reads without waiting.
fn read(socket: &LedSocket) -> Result<Read, Errno> {
    if let Some(byte) = messages::receive_urgent(socket.as_fd())? {
        return Ok(Read::Urgent(byte));
    }
    let mut room = Room::take();
    let (count, _) = recv(socket, room.as_mut(), RecvFlags::DONTWAIT)?;
    Ok(if count == 0 { Read::End } else { Read::Bytes(room.into_bytes(count)) })
}

/// `writing`: lasts as long as this, or is told why that fails.
async fn inwards(
    side: &Side,
    flow: &Flow,
    direction: &mut Option<StreamReceiver>,
    writing: oneshot::Sender<io::ErrorKind>,
) -> Result<(), Failure> {
    let Some(receiver) = direction.as_mut() else { return Ok(()) };
    let written = loop {
        let next = flow.rest(receiver.recv()).await;
        match next {
            Some(bytes) => match Box::pin(write_all(flow, side, &bytes)).await {
                Ok(()) => receiver.consumed(bytes.len()),
                failed => break failed,
            },
            None if receiver.end() == Some(StreamEnd::Finished) => break end(side),
            None => {
                *direction = None;
                return Err(Failure::Peer);
            }
        }
    };
    *direction = None;
    if let Err(error) = written {
        side.reset.note(error.kind());
        // The other direction ends both, when it has passed on what the program has sent before.
        let _ = writing.send(error.kind());
    }
    Ok(())
}

/// Passes the end of file on. That the connection is over already is the other direction's to find.
fn end(side: &Side) -> io::Result<()> {
    if side.taking.is_taken() {
        return Ok(());
    }
    match shutdown(&side.socket, Shutdown::Write) {
        Ok(()) | Err(Errno::NOTCONN) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

async fn write_all(flow: &Flow, side: &Side, mut bytes: &[u8]) -> io::Result<()> {
    let socket = &side.socket;
    while !bytes.is_empty() {
        let write = || {
            let sent = send(socket, bytes, AT_ONCE);
            let is_full = sent == Err(Errno::AGAIN);
            if !flow.is_full.swap(is_full, Ordering::Relaxed) && is_full {
                flow.filled.notify_one();
            }
            sent
        };
        let count = tokio::select! {
            biased;
            () = side.taking.taken() => {
                side.taking.keep(bytes);
                bytes.len()
            }
            count = socket.until(Try::Write, write) => count?,
        };
        bytes = &bytes[count..];
    }
    Ok(())
}

/// Makes the close of `socket` a reset: the other end learns that bytes may be missing.
fn reset(socket: impl AsFd) {
    let _ = sockopt::set_socket_linger(socket, Some(Duration::ZERO));
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_idle_connection_is_small() {
        let bytes = size_of::<super::Relay>() + size_of::<super::Side>();
        assert!(bytes <= 160, "{bytes} bytes");
    }
}
