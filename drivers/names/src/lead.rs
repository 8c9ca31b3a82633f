//! Leads one loopback connection between the client's node and the listener's.
//!
//! Most connections are idle, and a future is as large as its largest state: so what an idle one does not wait for is boxed.

use crate::{Names, lock, sockets};
use bytes::Bytes;
use dunix_ids::NodeId;
use dunix_linux::messages;
use dunix_transport::{MeshStream, StreamEnd, StreamReceiver, StreamSender, room::Room};
use dunix_wire::{
    Topic,
    names::{Connection, NameCall},
};
use rustix::{
    io::Errno,
    net::{RecvFlags, SendFlags, Shutdown, recv, send, shutdown, sockopt},
};
use std::{
    io,
    os::fd::AsFd,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    io::Interest,
    net::{TcpListener, TcpStream},
    sync::{Notify, oneshot},
    time,
};

const AT_ONCE: SendFlags = SendFlags::DONTWAIT.union(SendFlags::NOSIGNAL);
/// What a socket of ours holds each way if its peer is a program of this node; the kernel doubles it. Left to itself it takes megabytes,
/// by which a writer would be further ahead of his reader than on one machine.
const BUFFER_BYTES: usize = 128 << 10;
/// How long to wait before accepting again when descriptors have run out.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Accepts connections for a listener on `holder` until the task is aborted.
pub(crate) async fn accept(names: Names, listener: TcpListener, holder: NodeId) {
    loop {
        let accepted = listener.accept().await;
        match accepted.and_then(|(socket, client)| Ok(([socket.local_addr()?, client], socket))) {
            Ok((ends, socket)) => {
                let [server, client] = ends.map(|it| (it.ip().to_canonical(), it.port()).into());
                let connection = Connection { server, client };
                keep_small(&socket);
                tokio::spawn(depart(names.clone(), socket, connection, holder));
            }
            Err(error) => {
                tracing::warn!(%holder, %error, "cannot accept in a peer's place");
                time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// The client's side: carries an accepted connection to the listener's node.
pub(crate) async fn depart(
    names: Names,
    socket: TcpStream,
    connection: Connection,
    holder: NodeId,
) {
    let header = dunix_wire::encode(&connection);
    match names.0.mesh.open_stream(holder, Topic::Names, header).await {
        Ok(stream) => relay(&names, &connection, socket, stream).await,
        Err(error) => {
            tracing::debug!(?connection, %error, "the listener's node cannot be reached");
            reset(&socket);
        }
    }
}

/// The listener's side: connects to the program; dropping the stream tells the client's side.
pub(crate) async fn arrive(names: Names, connection: Connection, stream: MeshStream) {
    match connect(&connection).await {
        Ok(socket) => {
            keep_small(&socket);
            relay(&names, &connection, socket, stream).await;
        }
        Err(error) => tracing::debug!(?connection, %error, "the listener refuses"),
    }
}

/// Connects from the client's own address and port if they can be had here, so that the server sees them.
pub(crate) async fn connect(connection: &Connection) -> io::Result<TcpStream> {
    let socket = sockets::socket_for(connection.server)?;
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

/// See [`BUFFER_BYTES`]. If the kernel refuses, it holds more.
fn keep_small(socket: &TcpStream) {
    let _ = sockopt::set_socket_recv_buffer_size(socket, BUFFER_BYTES);
    let _ = sockopt::set_socket_send_buffer_size(socket, BUFFER_BYTES);
}

/// Carries bytes both ways, each direction with its own end; a failure of one ends both by a reset.
async fn relay(names: &Names, connection: &Connection, socket: TcpStream, stream: MeshStream) {
    // Small replies must not wait for more. An urgent byte is not waited for unless it is among the others.
    let _ = socket.set_nodelay(true);
    let _ = sockopt::set_socket_oobinline(&socket, true);
    let (reset_seen, is_full, filled) = Default::default();
    let side =
        Side { names, name: (stream.peer(), *connection), reset: reset_seen, is_full, filled };
    let (sender, mut receiver) = stream.split();
    let socket = Arc::new(socket);
    lock(&names.0.relayed).insert(side.name, Arc::downgrade(&socket));
    // What fails is tried again where errors are told.
    let (own, seen) = (socket.clone(), side.reset.clone());
    receiver.set_taker(Box::new(move |bytes| {
        send(&own, bytes, AT_ONCE).inspect_err(|errno| seen.note(errno.kind())).unwrap_or(0)
    }));
    let (writing, has_written) = oneshot::channel();
    let outwards = outwards(&side, &socket, sender, has_written);
    match tokio::try_join!(outwards, inwards(&side, receiver, &socket, writing)) {
        Ok(_) => {}
        Err(Failure::Socket(error)) => tracing::debug!(%error, "a led connection broke"),
        Err(Failure::Peer) => {
            reset(&socket);
            tracing::debug!("a led connection lost its peer");
        }
    }
}

/// This node's side of a connection, while it is relayed.
struct Side<'a> {
    names: &'a Names,
    /// The node of the other side, and which it is.
    name: (NodeId, Connection),
    reset: Arc<Reset>,
    /// Whether bytes wait for room in the socket.
    is_full: AtomicBool,
    /// Told when they begin to.
    filled: Notify,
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

impl Drop for Side<'_> {
    fn drop(&mut self) {
        let mut relayed = lock(&self.names.0.relayed);
        // The next connection of the same ports may have begun.
        if relayed.get(&self.name).is_some_and(|socket| socket.strong_count() == 0) {
            relayed.remove(&self.name);
        }
    }
}

/// Sends an urgent byte (tcp(7), `MSG_OOB`) that the other side of a connection has read. All before it has been written.
pub(crate) fn pass_urgent(names: &Names, name: (NodeId, Connection), byte: u8) {
    let socket = lock(&names.0.relayed).get(&name).and_then(Weak::upgrade);
    let Some(socket) = socket else { return };
    let urge = || send(&socket, &[byte], AT_ONCE | SendFlags::OOB);
    let with_room = |_| {
        let doubled = sockopt::socket_send_buffer_size(&socket)?;
        sockopt::set_socket_send_buffer_size(&socket, doubled)?;
        let sent = urge();
        sockopt::set_socket_send_buffer_size(&socket, doubled / 2).and(sent)
    };
    if let Err(error) = urge().or_else(with_room) {
        tracing::debug!(%error, "an urgent byte is lost");
    }
}

enum Failure {
    Socket(io::Error),
    Peer,
}

/// `has_written`: ends with the other direction, and tells if that has failed.
async fn outwards(
    side: &Side<'_>,
    socket: &TcpStream,
    mut sender: StreamSender,
    mut has_written: oneshot::Receiver<io::ErrorKind>,
) -> Result<(), Failure> {
    let sent = send_all(side, socket, &mut sender, &mut has_written).await;
    if matches!(sent, Err(Failure::Peer)) && sender.is_refused() {
        // The other side was reset, and its last bytes are on their way.
        tokio::select! {
            _ = has_written => {}
            Some(()) = Box::pin(stuck(side, socket)) => {}
        }
    }
    sent
}

/// Waits until the program writes and has no room for what has come. Only a reset ends that, which drops those bytes, as the kernel's would (tcp(7)).
async fn stuck(side: &Side<'_>, socket: &TcpStream) -> Option<()> {
    socket.peek(&mut [0]).await.ok().filter(|bytes| *bytes > 0)?;
    while !side.is_full.load(Ordering::Relaxed) {
        side.filled.notified().await;
    }
    Some(())
}

async fn send_all(
    side: &Side<'_>,
    socket: &TcpStream,
    sender: &mut StreamSender,
    has_written: &mut oneshot::Receiver<io::ErrorKind>,
) -> Result<(), Failure> {
    let error = loop {
        let read = socket.async_io(Interest::READABLE, || read(socket));
        let read = tokio::select! {
            read = read => read,
            _ = sender.closed() => return Err(Failure::Peer),
        };
        match read {
            Ok(Read::Bytes(bytes)) => sender.send(bytes).await.map_err(|_| Failure::Peer)?,
            Ok(Read::Urgent(byte)) => {
                sender.drained().await.map_err(|_| Failure::Peer)?;
                let (peer, connection) = side.name;
                let passed = Box::pin(side.names.ask(peer, NameCall::Urgent(connection, byte)));
                passed.await.map_err(|_| Failure::Peer)?;
            }
            Ok(Read::End) if side.reset.has_come() => break io::ErrorKind::ConnectionReset.into(),
            Ok(Read::End) => {
                sender.finish();
                // Who has closed his socket answers what is still written with a reset.
                tokio::select! {
                    failed = has_written => match failed {
                        Ok(error) => break error.into(),
                        Err(_) => return Ok(()),
                    },
                    _ = socket.ready(Interest::ERROR) => break io::ErrorKind::BrokenPipe.into(),
                }
            }
            Err(error) => break error,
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

/// Reads without waiting. The kernel ends a read before an urgent byte, and tells of one that is next only when that has come.
fn read(socket: &TcpStream) -> io::Result<Read> {
    let mut next = [0];
    if recv(socket, &mut next, RecvFlags::PEEK | RecvFlags::DONTWAIT)?.0 == 0 {
        return Ok(Read::End);
    }
    if messages::is_at_mark(socket.as_fd())? {
        recv(socket, &mut next, RecvFlags::DONTWAIT)?;
        return Ok(Read::Urgent(next[0]));
    }
    let mut room = Room::take();
    let count = socket.try_read(room.as_mut())?;
    Ok(Read::Bytes(room.into_bytes(count)))
}

/// `writing`: lasts as long as this, or is told why that fails.
async fn inwards(
    side: &Side<'_>,
    mut receiver: StreamReceiver,
    socket: &TcpStream,
    writing: oneshot::Sender<io::ErrorKind>,
) -> Result<(), Failure> {
    let written = loop {
        match receiver.recv().await {
            Some(bytes) => match Box::pin(write_all(side, socket, &bytes)).await {
                Ok(()) => receiver.consumed(bytes.len()),
                failed => break failed,
            },
            None if receiver.end() == Some(StreamEnd::Finished) => break end(socket),
            None => return Err(Failure::Peer),
        }
    };
    if let Err(error) = written {
        side.reset.note(error.kind());
        // The other direction ends both, when it has passed on what the program has sent before.
        let _ = writing.send(error.kind());
    }
    Ok(())
}

/// Passes the end of file on. That the connection is over already is the other direction's to find.
fn end(socket: &TcpStream) -> io::Result<()> {
    match shutdown(socket, Shutdown::Write) {
        Ok(()) | Err(Errno::NOTCONN) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

async fn write_all(side: &Side<'_>, socket: &TcpStream, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let write = || {
            let sent = send(socket, bytes, AT_ONCE);
            let is_full = sent == Err(Errno::AGAIN);
            if !side.is_full.swap(is_full, Ordering::Relaxed) && is_full {
                side.filled.notify_one();
            }
            Ok(sent?)
        };
        bytes = &bytes[socket.async_io(Interest::WRITABLE, write).await?..];
    }
    Ok(())
}

/// Makes the close of `socket` a reset: the other end learns that bytes may be missing.
fn reset(socket: &TcpStream) {
    let _ = socket.set_zero_linger();
}
