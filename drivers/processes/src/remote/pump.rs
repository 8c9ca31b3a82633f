//! Pumps: bytes between a descriptor and a mesh stream, in order, with the ends passed on.
//!
//! ```text
//! writer there -> local pipe -> send_from -> stream -> receive_into -> the home's pipe -> reader
//! ```
//! Descriptors in a socket's messages go beside the stream ([`Bearer`]), each between its own bytes.
//! End of file follows the last byte. A reader that leaves stops the stream, the other side's pump
//! then closes its descriptor, and the writer there gets SIGPIPE as it would here.

use super::bearing::{Bearer, Borne, Message};
use super::hands::{Hands, InHand};
use super::relay::{Course, Order, Orders, Relay};
use super::senders::Writer;
use bytes::{Buf, Bytes};
use dunix_linux::messages::{self, Along, Apart};
use dunix_linux::{Errno, Result};
use dunix_transport::{StreamEnd, StreamReceiver, StreamSender, Taker, room::Room};
use dunix_wire::frame::{STREAM_CHUNK_BYTES_MAX, STREAM_WINDOW_BYTES};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, Shutdown, sockopt};
use rustix::pipe::{fcntl_getpipe_size, fcntl_setpipe_size};
use std::collections::VecDeque;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;

/// Bytes read from a socket at a time.
const SOCKET_CHUNK: usize = 64 * 1024;
/// Size of a pipe that carries much between nodes: so much flows for each time that somebody waits.
const PIPE_BYTES: usize = STREAM_CHUNK_BYTES_MAX;
/// Size of a pipe that nobody has set (pipe(7)).
const USUAL_PIPE_BYTES: usize = 64 << 10;
/// When so many bytes have been carried, a pipe of the usual size gets [`PIPE_BYTES`].
const BULK_BYTES: usize = 16 << 20;
/// Bytes that a socket's relay has under way at a time: its process's next node is given what it has not read. Credit comes back by
/// quarters of the window.
const UNDER_WAY: u64 = STREAM_WINDOW_BYTES / 2;

/// What a pump's descriptor is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum End {
    /// A pipe with `O_NONBLOCK`, our own description.
    Pipe,
    /// A socket whose description others share: every call says `MSG_DONTWAIT`.
    Socket,
    /// The same of unix(7): descriptors come with its bytes.
    UnixSocket,
}

impl End {
    /// Bytes read at a time.
    fn chunk(self) -> usize {
        if self == End::Pipe { PIPE_BYTES } else { SOCKET_CHUNK }
    }

    /// What tells that there is something to read, an urgent byte included.
    fn readable(self) -> Interest {
        match self {
            End::Pipe => Interest::READABLE,
            End::Socket | End::UnixSocket => Interest::READABLE | Interest::PRIORITY,
        }
    }
}

/// Registers a descriptor with the runtime.
#[expect(deprecated, reason = "sound for an OwnedFd; the successor is an unsafe function")]
pub(crate) fn watch(fd: OwnedFd, interest: Interest) -> std::io::Result<AsyncFd<OwnedFd>> {
    AsyncFd::with_interest(fd, interest)
}

struct Local {
    fd: AsyncFd<OwnedFd>,
    end: End,
    /// Where descriptors are in that come with the bytes.
    hands: Option<Arc<Hands>>,
    /// Whom the bytes that are written are from, if that can be asked.
    writer: Option<Writer>,
    /// Bytes that were read or written.
    carried: AtomicUsize,
}

/// What was read.
struct Taken {
    /// Sent without descriptors.
    plain: Bytes,
    /// Sent with them.
    message: Bytes,
    descriptors: Vec<OwnedFd>,
    in_hand: Option<InHand>,
    /// Nothing else then.
    urgent: Option<u8>,
}

impl Taken {
    fn is_end(&self) -> bool {
        self.plain.is_empty() && self.message.is_empty() && self.urgent.is_none()
    }
}

impl AsRawFd for Local {
    fn as_raw_fd(&self) -> RawFd {
        self.fd.as_raw_fd()
    }
}

impl Local {
    fn new(fd: OwnedFd, end: End, interest: Interest) -> std::io::Result<Local> {
        Ok(Local {
            fd: watch(fd, interest)?,
            end,
            hands: None,
            writer: None,
            carried: AtomicUsize::new(0),
        })
    }

    /// Counts bytes, and widens a pipe that has carried many.
    fn count(&self, bytes: usize) {
        let before = self.carried.fetch_add(bytes, Ordering::Relaxed);
        let is_bulk = self.end == End::Pipe && before < BULK_BYTES && before + bytes >= BULK_BYTES;
        if is_bulk && fcntl_getpipe_size(self.fd.get_ref()) == Ok(USUAL_PIPE_BYTES) {
            // A gain, no need: its user may have used up his share of pages.
            let _ = fcntl_setpipe_size(self.fd.get_ref(), PIPE_BYTES);
        }
    }

    /// Reads at most so many bytes. Room for them is there only meanwhile: most descriptors are idle.
    fn try_read(&self, most: usize) -> Result<Taken> {
        if self.end != End::Pipe
            && let urgent @ Some(_) = messages::receive_urgent(self.fd.get_ref().as_fd())?
        {
            let (plain, message, descriptors) = Default::default();
            return Ok(Taken { plain, message, descriptors, in_hand: None, urgent });
        }
        let mut room = Room::take();
        let mut read = || self.try_read_apart(&mut room.as_mut()[..most]);
        let (apart, in_hand) = match &self.hands {
            Some(hands) => hands.receive(read, |apart| !apart.descriptors.is_empty())?,
            None => (read()?, None),
        };
        let Apart { plain, bytes, descriptors } = apart;
        self.count(bytes);
        let mut read = room.into_bytes(bytes);
        let message = read.split_off(plain);
        Ok(Taken { plain: read, message, descriptors, in_hand, urgent: None })
    }

    fn try_read_apart(&self, room: &mut [u8]) -> Result<Apart> {
        let plain = |bytes| Apart { plain: bytes, bytes, descriptors: Vec::new() };
        let fd = self.fd.get_ref();
        loop {
            let result = match self.end {
                End::Pipe => rustix::io::read(fd, &mut *room).map(plain),
                End::Socket => rustix::net::recv(fd, &mut *room, RecvFlags::DONTWAIT)
                    .map(|(got, _)| plain(got)),
                End::UnixSocket => messages::read_apart(fd.as_fd(), room),
            };
            match result {
                Err(Errno::INTR) => {}
                result => return result,
            }
        }
    }

    fn try_write(&self, from: &[u8], along: Along<'_>) -> Result<usize> {
        loop {
            let result = match self.end {
                End::Pipe => rustix::io::write(self.fd.get_ref(), from),
                End::Socket | End::UnixSocket => {
                    let (socket, now) = (self.fd.get_ref().as_fd(), SendFlags::DONTWAIT.bits());
                    messages::send_with(socket, from, &[], along, now.cast_signed())
                }
            };
            if result != Err(Errno::INTR) {
                return result.inspect(|bytes| self.count(*bytes));
            }
        }
    }

    /// Reads some bytes, at most so many; none are the end of file.
    async fn read(&self, most: usize) -> Result<Taken> {
        let interest = self.end.readable();
        loop {
            let mut ready = self.fd.ready(interest).await.map_err(|_| Errno::IO)?;
            match self.try_read(most) {
                Err(Errno::AGAIN) => ready.clear_ready(),
                other => return other,
            }
        }
    }

    /// Writes some bytes, with the descriptors. Given up, it has written nothing.
    async fn write(&self, from: &[u8], descriptors: &[BorrowedFd<'_>]) -> Result<usize> {
        let sender = match &self.writer {
            Some(writer) => writer.sender().await,
            None => None,
        };
        let along = Along { descriptors, sender, control: &[] };
        loop {
            let mut ready = self.fd.writable().await.map_err(|_| Errno::IO)?;
            match self.try_write(from, along) {
                Err(Errno::AGAIN) => ready.clear_ready(),
                result => return result,
            }
        }
    }

    /// Writes a message.
    async fn write_message(&self, message: &Message) -> Result<()> {
        let Message { bytes, descriptors, is_urgent, .. } = message;
        if *is_urgent {
            let flags = (SendFlags::DONTWAIT | SendFlags::OOB).bits().cast_signed();
            let (socket, along) = (self.fd.get_ref().as_fd(), Along::default());
            // There is room for all that came before, which has been written. A socket that knows no urgent bytes goes without.
            let _ = messages::send_with(socket, bytes, &[], along, flags);
            return Ok(());
        }
        let mut from = &bytes[..];
        let mut descriptors: Vec<BorrowedFd<'_>> = descriptors.iter().map(AsFd::as_fd).collect();
        while !from.is_empty() {
            let count = self.write(from, &descriptors).await?;
            from = from.get(count..).unwrap_or(&[]);
            descriptors.clear();
        }
        Ok(())
    }

    /// Writes little pieces of a relay's socket; none while somebody has to be asked whom they are from, or the relay halts. A pipe may be one that
    /// waits for a page.
    fn taker(&self, relay: &Arc<Relay>) -> Option<Taker> {
        if self.end == End::Pipe {
            return None;
        }
        let is_nobody = self.writer.as_ref().map(Writer::is_nobody);
        let own = rustix::io::fcntl_dupfd_cloexec(self.fd.get_ref(), 0).ok()?;
        let (relay, course) = (relay.clone(), relay.course());
        let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        Some(Box::new(move |bytes| {
            let is_free = is_nobody.as_ref().is_none_or(|is_nobody| is_nobody());
            if !is_free || *course.borrow() != Course::Runs {
                return 0;
            }
            relay.note_come();
            rustix::net::send(&own, bytes, flags).unwrap_or(0)
        }))
    }

    /// Waits until the reader of a pipe has left.
    async fn reader_gone(&self) {
        loop {
            let Ok(mut ready) = self.fd.ready(Interest::ERROR).await else { return };
            if ready.ready().is_error() {
                return;
            }
            ready.clear_ready();
        }
    }
}

/// Carries what comes out of a descriptor to the other node, until its end or the reader's.
///
/// Bytes are taken from the descriptor only when the stream has credit for them, so that a reader
/// there that leaves loses no more than a pipe's buffer would. `relay`: how others see this pump, if they do.
pub(crate) async fn send_from(
    fd: OwnedFd,
    end: End,
    stream: StreamSender,
    mut orders: Orders,
    bearer: Option<Bearer>,
    relay: Option<Arc<Relay>>,
) {
    let Ok(mut local) = Local::new(fd, end, end.readable()) else { return };
    local.hands = bearer.as_ref().map(|bearer| bearer.hands().clone());
    let mut sending = Sending { local, stream, bearer };
    loop {
        let taken = tokio::select! {
            biased;
            order = orders.next() => {
                match order {
                    Order::Drain(done) => {
                        if sending.drain_now().await.is_err() {
                            return;
                        }
                        let _ = done.send(());
                    }
                    Order::Halt(halted) => {
                        let _ = halted.send(());
                        if let Some(relay) = &relay && has_to_end(relay).await {
                            break;
                        }
                    }
                }
                continue;
            }
            taken = sending.read_on_credit() => taken,
        };
        match taken {
            Some(taken) if taken.is_end() => break,
            Some(taken) => {
                relay.iter().for_each(|relay| relay.note_sent());
                if sending.send(taken).await.is_err() {
                    return;
                }
            }
            None => return,
        }
    }
    if let Some(relay) = relay.filter(|relay| relay.is_passing()) {
        let _ = sending.stream.drained().await;
        relay.wait_until_passed().await;
    }
    sending.stream.finish();
    // Whoever waits for this pump waits for the bytes' arrival; new drains are answered by the end.
    let _ = sending.stream.drained().await;
}

/// Waits until it is decided whether a relay that was halted ends.
async fn has_to_end(relay: &Relay) -> bool {
    let mut course = relay.course();
    let course = course.wait_for(|course| *course != Course::Halts).await;
    course.is_ok_and(|course| *course == Course::Ends)
}

/// A pump away from this node.
struct Sending {
    local: Local,
    stream: StreamSender,
    bearer: Option<Bearer>,
}

impl Sending {
    /// Reads some bytes once the stream takes any; none are the end of file. `None`: nobody takes them any
    /// more, or a socket was reset, which the other side sees as a stream that breaks off.
    async fn read_on_credit(&mut self) -> Option<Taken> {
        // A message with descriptors is not parted for lack of credit.
        let others = usize::try_from(STREAM_WINDOW_BYTES - UNDER_WAY).unwrap_or(usize::MAX);
        let most = self.local.end.chunk();
        let least = if self.local.end == End::Pipe { 1 } else { others + most };
        let credit = self.stream.writable_for(least).await.ok()?.clamp(1, most);
        tokio::select! {
            biased;
            taken = self.local.read(credit) => taken.ok(),
            _ = self.stream.closed() => None,
        }
    }

    /// Sends what was read.
    async fn send(&mut self, taken: Taken) -> core::result::Result<(), ()> {
        let Taken { plain, message, descriptors, in_hand: _in_hand, urgent } = taken;
        if let (Some(byte), Some(bearer)) = (urgent, &self.bearer) {
            return bearer.bear_urgent(&mut self.stream, byte).await;
        }
        self.stream.send(plain).await.map_err(drop)?;
        match &self.bearer {
            Some(bearer) if !descriptors.is_empty() => {
                bearer.bear(&mut self.stream, message, descriptors).await
            }
            _ => self.stream.send(message).await.map_err(drop),
        }
    }

    /// Sends all that is there now and waits for its arrival.
    async fn drain_now(&mut self) -> core::result::Result<(), ()> {
        loop {
            match self.local.try_read(self.local.end.chunk()) {
                Err(Errno::AGAIN) => break,
                Ok(taken) if taken.is_end() => break,
                Ok(taken) => self.send(taken).await?,
                Err(_) => return Err(()),
            }
        }
        self.stream.drained().await.map_err(drop)
    }
}

/// How a stream's bytes ended at their descriptor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Received {
    /// All came, and then the end.
    Finished,
    /// The sender broke off or its node died.
    Broken,
    /// Whoever reads the descriptor has left.
    ReaderGone,
    /// The relay was halted, and goes on elsewhere.
    Halted,
}

/// What has come for a descriptor and is not in it yet.
#[derive(Default)]
struct Waiting {
    pieces: VecDeque<Bytes>,
    /// So many bytes came by an earlier stream, which hears nothing of them.
    inherited: usize,
}

impl Waiting {
    fn written(&mut self, count: usize, stream: &mut StreamReceiver) {
        if let Some(piece) = self.pieces.front_mut() {
            piece.advance(count);
            if piece.is_empty() {
                self.pieces.pop_front();
            }
        }
        let inherited = self.inherited.min(count);
        self.inherited -= inherited;
        stream.consumed(count - inherited);
    }

    fn into_bytes(self) -> Vec<u8> {
        self.pieces.into_iter().flatten().collect()
    }
}

/// Carries a stream's bytes into a pipe until either side ends; gives the pipe back.
pub(crate) async fn receive_into(pipe: OwnedFd, stream: &mut StreamReceiver) -> Option<OwnedFd> {
    let local = Local::new(pipe, End::Pipe, Interest::WRITABLE).ok()?;
    take_in(&local, stream, None, &mut Waiting::default(), None).await;
    Some(local.fd.into_inner())
}

/// Carries a stream's bytes into a descriptor until either side ends, or the relay is halted for good.
async fn take_in(
    local: &Local,
    stream: &mut StreamReceiver,
    mut borne: Option<Borne>,
    waiting: &mut Waiting,
    relay: Option<&Arc<Relay>>,
) -> Received {
    if let Some(taker) = relay.and_then(|relay| local.taker(relay)) {
        stream.set_taker(taker);
    }
    let (mut has_ended, mut course) = (false, relay.map(|relay| relay.course()));
    loop {
        let now = course.as_mut().map_or(Course::Runs, |course| *course.borrow_and_update());
        if let Some(piece) = waiting.pieces.front().filter(|_| now == Course::Runs) {
            tokio::select! {
                biased;
                written = local.write(piece, &[]) => match written {
                    Ok(count) => waiting.written(count, stream),
                    Err(_) => return Received::ReaderGone,
                },
                () = turn(&mut course) => {}
            }
            continue;
        }
        match now {
            Course::Runs if has_ended => return Received::Finished,
            Course::Ends if has_ended => return Received::Halted,
            // All that an earlier stream has brought is written.
            Course::Runs => stream.admit(),
            _ => {}
        }
        tokio::select! {
            bytes = stream.recv(), if !has_ended => match bytes {
                Some(bytes) => {
                    relay.into_iter().for_each(|relay| relay.note_come());
                    waiting.pieces.push_back(bytes);
                }
                None if stream.end() == Some(StreamEnd::Finished) => has_ended = true,
                None => return Received::Broken,
            },
            message = next_borne(&mut borne) => {
                if local.write_message(&message).await.is_err() {
                    return Received::ReaderGone;
                }
                // Who sent it may be gone.
                let _ = message.done.send(());
            }
            () = local.reader_gone(), if local.end == End::Pipe => return Received::ReaderGone,
            () = turn(&mut course) => {}
        }
    }
}

/// Waits until a relay's course is another one.
async fn turn(course: &mut Option<watch::Receiver<Course>>) {
    let Some(course) = course else { return std::future::pending().await };
    // The sender lives as long as the relay.
    let _ = course.changed().await;
}

async fn next_borne(borne: &mut Option<Borne>) -> Message {
    match borne {
        Some(borne) => borne.next().await,
        None => std::future::pending().await,
    }
}

/// A descriptor that is to be relayed, for the first time or anew.
#[derive(Debug)]
pub(crate) struct Socket {
    pub(crate) fd: OwnedFd,
    /// What has come for it by an earlier relay and had no room in it.
    pub(crate) waiting: Vec<u8>,
}

impl From<OwnedFd> for Socket {
    fn from(fd: OwnedFd) -> Socket {
        Socket { fd, waiting: Vec::new() }
    }
}

/// How a socket's relay has ended.
pub(super) enum Relayed {
    Over,
    /// It was halted for good, and may go on elsewhere.
    Halted(Socket),
    /// The other side has broken off: a connection that was reset, or a node that is gone.
    Broken(OwnedFd),
}

/// Relays a connected socket both ways until both ways have ended. `writer`: whom the bytes are from that come for it, at its home.
/// `is_closed`: whether the other side has ended by a close, not by shutdown(2).
pub(super) async fn relay_socket(
    socket: Socket,
    relay: &Arc<Relay>,
    (sender, mut receiver): (StreamSender, StreamReceiver),
    orders: Orders,
    (bearer, borne): (Bearer, Borne),
    writer: Option<Writer>,
    is_closed: impl Future<Output = bool>,
) -> std::io::Result<Relayed> {
    let fd = Arc::new(socket.fd);
    bearer.hands().note_relay(&fd);
    let reading = rustix::io::fcntl_dupfd_cloexec(&fd, 0)?;
    let is_unix = sockopt::socket_domain(&fd) == Ok(AddressFamily::UNIX);
    let end = if is_unix { End::UnixSocket } else { End::Socket };
    let mut local = Local::new(rustix::io::fcntl_dupfd_cloexec(&fd, 0)?, end, Interest::WRITABLE)?;
    local.writer = writer.filter(|_| is_unix);
    let (bearer, known) = (Some(bearer), Some(relay.clone()));
    let outgoing = tokio::spawn(send_from(reading, end, sender, orders, bearer, known));
    let inherited = socket.waiting.len();
    let pieces = Some(socket.waiting.into()).filter(|piece: &Bytes| !piece.is_empty());
    let mut waiting = Waiting { pieces: pieces.into_iter().collect(), inherited };
    let ended = take_in(&local, &mut receiver, Some(borne), &mut waiting, Some(relay)).await;
    drop((local, receiver));
    let aborts = || !is_unix && sockopt::socket_linger(&fd) == Ok(Some(std::time::Duration::ZERO));
    // socket(7): a close without time to linger resets.
    let is_aborted = ended == Received::Finished && aborts() && is_closed.await;
    let ended = if is_aborted { Received::Broken } else { ended };
    match ended {
        // Half-close. If the whole other end is gone, our descriptor is closed below as well.
        Received::Finished => drop(rustix::net::shutdown(&fd, Shutdown::Write)),
        // Nobody takes what it sends.
        Received::Broken => outgoing.abort(),
        Received::ReaderGone | Received::Halted => {}
    }
    let _ = outgoing.await;
    let fd = rustix::io::fcntl_dupfd_cloexec(&fd, 0)?;
    Ok(match ended {
        Received::Broken => Relayed::Broken(fd),
        _ if *relay.course().borrow() == Course::Ends => {
            Relayed::Halted(Socket { fd, waiting: waiting.into_bytes() })
        }
        _ => Relayed::Over,
    })
}
