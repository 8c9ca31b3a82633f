//! A pump's descriptor: reading and writing it without blocking, with what comes beside a socket's bytes.

use super::writes;
use crate::remote::bearing::Message;
use crate::remote::hands::{Hands, InHand};
use crate::remote::relay::{Course, Relay};
use crate::remote::senders::Author;
use crate::remote::waiting::{WRITE_AGAIN_AFTER, watch_anew, watch_copy};
use crate::remote::watch::{has_hung_up, ready_now};
use bytes::Bytes;
use dunix_linux::messages::{self, Along, Apart};
use dunix_linux::{Errno, Result};
use dunix_transport::{Taker, room::Room};
use dunix_wire::frame::STREAM_CHUNK_BYTES_MAX;
use dunix_wire::processes::BorneKind;
use rustix::event::PollFlags;
use rustix::net::{RecvFlags, SendFlags, Shutdown};
use rustix::pipe::{fcntl_getpipe_size, fcntl_setpipe_size};
use std::borrow::Borrow;
use std::future::poll_fn;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;

/// Bytes read from a socket at a time.
const SOCKET_CHUNK: usize = 64 * 1024;
/// Size of a pipe that carries much between nodes: so much flows for each time that somebody waits.
const PIPE_BYTES: usize = STREAM_CHUNK_BYTES_MAX;
/// Size of a pipe that nobody has set (pipe(7)).
const USUAL_PIPE_BYTES: usize = 64 << 10;
/// When so many bytes have been carried, a pipe of the usual size gets [`PIPE_BYTES`].
const BULK_BYTES: usize = 16 << 20;
/// How long a pipe is full before it is looked why.
const CRAMPED_AFTER: Duration = Duration::from_millis(20);

/// What a pump's descriptor is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum End {
    /// A pipe with `O_NONBLOCK`, our own description.
    Pipe,
    /// A socket whose description others share: every call says `MSG_DONTWAIT`.
    Socket,
    /// The same of unix(7): descriptors come with its bytes.
    UnixSocket,
}

impl End {
    /// Bytes read at a time.
    pub(super) fn chunk(self) -> usize {
        if self == End::Pipe { PIPE_BYTES } else { SOCKET_CHUNK }
    }

    /// What tells that there is something to read, an urgent byte included.
    pub(super) fn readable(self) -> Interest {
        match self {
            End::Pipe => Interest::READABLE,
            End::Socket | End::UnixSocket => Interest::READABLE | Interest::PRIORITY,
        }
    }
}

/// Registers a descriptor with the runtime.
#[expect(deprecated, reason = "sound for an OwnedFd; the successor is an unsafe function")]
pub(crate) fn watch<F: AsRawFd + Borrow<OwnedFd>>(
    fd: F,
    interest: Interest,
) -> std::io::Result<AsyncFd<F>> {
    AsyncFd::with_interest(fd, interest)
}

pub(super) struct Local {
    fd: AsyncFd<Arc<OwnedFd>>,
    pub(super) end: End,
    /// Bytes that were read or written.
    carried: AtomicUsize,
    /// Where descriptors are in that come with the bytes.
    pub(super) hands: Option<Arc<Hands>>,
    writing: Option<Box<Writing>>,
}

/// What only a socket has that is [written to](Local::written_by).
struct Writing {
    author: Author,
    /// A write has found no room.
    filled: Notify,
}

/// What was read.
#[derive(Default)]
pub(super) struct Taken {
    /// Sent without descriptors; each piece is to be written at once.
    pub(super) plain: Vec<Bytes>,
    /// Sent with them.
    pub(super) message: Bytes,
    pub(super) descriptors: Vec<OwnedFd>,
    /// Says whom all are from, if the socket's process wants to know.
    pub(super) control: Vec<u8>,
    pub(super) in_hand: Option<InHand>,
    /// Nothing else then.
    pub(super) urgent: Option<u8>,
}

impl Taken {
    pub(super) fn len(&self) -> usize {
        self.plain.iter().chain([&self.message]).map(Bytes::len).sum()
    }

    pub(super) fn is_end(&self) -> bool {
        self.len() == 0 && self.urgent.is_none()
    }
}

impl AsRawFd for Local {
    fn as_raw_fd(&self) -> RawFd {
        self.fd.as_raw_fd()
    }
}

impl Local {
    pub(super) fn new(
        fd: impl Into<Arc<OwnedFd>>,
        end: End,
        interest: Interest,
    ) -> std::io::Result<Local> {
        Ok(Local {
            fd: watch(fd.into(), interest)?,
            end,
            hands: None,
            carried: AtomicUsize::new(0),
            writing: None,
        })
    }

    /// It is a socket, to which bytes of this author are written.
    pub(super) fn written_by(self, author: Author) -> Local {
        Local { writing: Some(Box::new(Writing { author, filled: Notify::new() })), ..self }
    }

    pub(super) fn fd(&self) -> &OwnedFd {
        self.fd.get_ref()
    }

    /// Counts bytes, and widens a pipe that has carried many.
    fn count(&self, bytes: usize) {
        let before = self.carried.fetch_add(bytes, Ordering::Relaxed);
        if self.end == End::Pipe && before < BULK_BYTES && before + bytes >= BULK_BYTES {
            self.widen();
        }
    }

    fn widen(&self) {
        if fcntl_getpipe_size(self.fd()) == Ok(USUAL_PIPE_BYTES) {
            // Its user may have used up his share of pages.
            let _ = fcntl_setpipe_size(self.fd(), PIPE_BYTES);
        }
    }

    /// How many bytes wait to be read.
    pub(super) fn held(&self) -> usize {
        rustix::io::ioctl_fionread(self.fd()).ok().and_then(|it| it.try_into().ok()).unwrap_or(0)
    }

    /// Widens a pipe that stays full though it should have room for so many bytes more. Small writes come joined, and leave gaps in its
    /// pages that they would not have left one by one; its reader may be waiting for their writer's end.
    async fn widen_if_cramped(&self, bytes: usize) {
        let may_be = self.end == End::Pipe && self.carried.load(Ordering::Relaxed) < BULK_BYTES;
        if may_be
            && tokio::time::timeout(CRAMPED_AFTER, self.fd.writable()).await.is_err()
            && self.held() + bytes <= USUAL_PIPE_BYTES
        {
            self.widen();
        }
    }

    /// Takes at most so many bytes of a pipe, parted where that parts [no small write](writes).
    fn try_take_pieces(&self, most: usize) -> Result<Vec<Bytes>> {
        let lengths = writes::pieces_in(self.fd.get_ref(), most)?;
        let mut room = Room::take();
        let read = self.try_read_apart(&mut room.as_mut()[..lengths.iter().sum()])?.bytes;
        self.count(read);
        let mut bytes = room.into_bytes(read);
        Ok(lengths.iter().map(|length| bytes.split_to(bytes.len().min(*length))).collect())
    }

    /// Reads at most so many bytes. Room for them is there only meanwhile: most descriptors are idle.
    pub(super) fn try_read(&self, most: usize) -> Result<Taken> {
        if self.end == End::Pipe {
            return Ok(Taken { plain: self.try_take_pieces(most)?, ..Taken::default() });
        }
        if let urgent @ Some(_) = messages::receive_urgent(self.fd.get_ref().as_fd())? {
            return Ok(Taken { urgent, ..Taken::default() });
        }
        let mut room = Room::take();
        let mut read = || self.try_read_apart(&mut room.as_mut()[..most]);
        let (apart, in_hand) = match &self.hands {
            Some(hands) => hands.receive(read, |apart| !apart.descriptors.is_empty())?,
            None => (read()?, None),
        };
        let Apart { plain, bytes, descriptors, control } = apart;
        let mut read = room.into_bytes(bytes);
        let message = read.split_off(plain);
        Ok(Taken { plain: vec![read], message, descriptors, control, in_hand, urgent: None })
    }

    fn try_read_apart(&self, room: &mut [u8]) -> Result<Apart> {
        let plain = |bytes| Apart { plain: bytes, bytes, ..Apart::default() };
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
    pub(super) async fn read(&self, most: usize) -> Result<Taken> {
        let interest = self.end.readable();
        loop {
            let mut ready = self.fd.ready(interest).await.map_err(|_| Errno::IO)?;
            let is_closed = ready.ready().is_read_closed();
            match self.try_read(most) {
                Err(Errno::AGAIN) if is_closed => Box::pin(self.wait_anew(interest)).await,
                Err(Errno::AGAIN) => ready.clear_ready(),
                other => return other,
            }
        }
    }

    /// Waits until a pipe may have something to read.
    pub(super) fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.fd.poll_read_ready(cx).map(drop)
    }

    /// Ends if [`Local::read`], which is to be polled before it, waits for no more than [`Local::poll_readable`] does.
    pub(super) fn emptied(&self) -> impl Future<Output = ()> {
        poll_fn(
            move |cx| {
                if self.poll_readable(cx).is_ready() { Poll::Pending } else { Poll::Ready(()) }
            },
        )
    }

    /// Writes some bytes, with the descriptors. Given up, it has written nothing.
    pub(super) async fn write(&self, from: &[u8], descriptors: &[BorrowedFd<'_>]) -> Result<usize> {
        let sender = match &self.writing {
            Some(writing) => writing.author.sender().await,
            None => None,
        };
        let along = Along { descriptors, sender, control: &[] };
        let mut is_closed = false;
        loop {
            // Before any wait: `poll_reader_gone` and this loop have the runtime forget that there is room.
            match self.try_write(from, along) {
                Err(Errno::AGAIN) => self.writing.iter().for_each(|it| it.filled.notify_one()),
                result => return result,
            }
            self.widen_if_cramped(from.len()).await;
            if is_closed {
                Box::pin(self.wait_anew(Interest::WRITABLE)).await;
            }
            let ready = match self.end {
                End::UnixSocket => {
                    tokio::time::timeout(WRITE_AGAIN_AFTER, self.fd.writable()).await
                }
                End::Pipe | End::Socket => Ok(self.fd.writable().await),
            };
            let Ok(ready) = ready else { continue };
            let mut ready = ready.map_err(|_| Errno::IO)?;
            is_closed = ready.ready().is_write_closed();
            ready.clear_ready();
        }
    }

    /// Waits by a watch of its own, after a hang-up.
    async fn wait_anew(&self, interest: Interest) {
        // Without one the pause has to do.
        if let Ok(own) = watch_anew(self.fd(), interest).await {
            let _ = own.ready(interest).await;
        }
    }

    /// Writes a message, or does what it says.
    pub(super) async fn write_message(&self, message: &mut Message) -> Result<()> {
        match message.kind {
            BorneKind::Plain => return self.write_all(&message.bytes, &message.descriptors).await,
            BorneKind::Urgent => {
                let flags = (SendFlags::DONTWAIT | SendFlags::OOB).bits().cast_signed();
                let (socket, along) = (self.fd.get_ref().as_fd(), Along::default());
                // There is room for all that came before, which has been written. A socket that knows no urgent bytes goes without.
                let _ = messages::send_with(socket, &message.bytes, &[], along, flags);
            }
            BorneKind::Refusal if self.end == End::UnixSocket => self.refuse(),
            // A peer of TCP does not learn of it.
            BorneKind::Refusal => {}
            BorneKind::Sender { .. } => {
                self.writing.iter().for_each(|it| it.author.tell(message.sender.take()));
            }
        }
        Ok(())
    }

    async fn write_all(&self, mut from: &[u8], descriptors: &[OwnedFd]) -> Result<()> {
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
    pub(super) fn taker(&self, relay: &Arc<Relay>) -> Option<Arc<dyn Taker>> {
        let is_nobody = self.writing.as_ref()?.author.is_nobody();
        let own = Arc::clone(self.fd.get_ref());
        let relay = relay.clone();
        let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        Some(Arc::new(move |bytes: &[u8]| -> usize {
            if !is_nobody() || relay.course() != Course::Runs {
                return 0;
            }
            relay.note_come();
            rustix::net::send(&own, bytes, flags).unwrap_or(0)
        }))
    }

    /// Waits until a socket [has hung up](has_hung_up), by a watch of its own: writes wait for the same events.
    pub(super) async fn hung_up(&self) -> std::io::Result<()> {
        let own = watch(self.fd.get_ref().try_clone()?, Interest::WRITABLE)?;
        while !has_hung_up(self.fd()) {
            own.writable().await?.clear_ready();
        }
        Ok(())
    }

    /// Waits until [`Local::write`] has no room in a socket.
    pub(super) async fn full(&self) {
        let Some(writing) = &self.writing else { return };
        while ready_now(self.fd.get_ref()) & PollFlags::OUT.bits() != 0 {
            writing.filled.notified().await;
        }
    }

    /// Waits until a socket that nobody reads has bytes, or its end; says which.
    pub(super) async fn gets_bytes(&self) -> bool {
        let Ok(own) = watch_copy(self.fd(), Interest::READABLE) else { return false };
        own.readable().await.is_ok()
            && rustix::io::ioctl_fionread(&own).is_ok_and(|bytes| bytes > 0)
    }

    /// Lets the peer of a Unix socket write no more (`EPIPE`).
    pub(super) fn refuse(&self) {
        let _ = rustix::net::shutdown(self.fd.get_ref(), Shutdown::Read);
        // poll(2) tells him that only when he has room. One byte stays unread, for which the close resets him (unix(7)).
        while let Ok(unread @ 2..) = rustix::io::ioctl_fionread(self.fd.get_ref()) {
            let most = usize::try_from(unread - 1).unwrap_or(usize::MAX).min(self.end.chunk());
            let dropped = self.try_read_apart(&mut Room::take().as_mut()[..most]);
            if !dropped.is_ok_and(|dropped| dropped.bytes > 0) {
                break;
            }
        }
    }

    /// Waits until the reader of a pipe has left.
    pub(super) fn poll_reader_gone(&self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            let Ok(mut ready) = ready!(self.fd.poll_write_ready(cx)) else {
                return Poll::Ready(());
            };
            if ready.ready().is_write_closed() {
                return Poll::Ready(());
            }
            ready.clear_ready();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remote::homes::reopen;
    use rustix::fs::OFlags;
    use rustix::pipe::{PIPE_BUF, PipeFlags, pipe_with};
    use std::os::unix::net::UnixStream;

    #[tokio::test]
    async fn a_write_to_a_full_socket_ends_when_its_peer_reads_no_more() {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let local = Local::new(OwnedFd::from(ours), End::UnixSocket, Interest::WRITABLE).unwrap();
        while local.try_write(&[0; PIPE_BUF], Along::default()).is_ok() {}
        let mut write = Box::pin(local.write(b"x", &[]));
        assert!(tokio::time::timeout(Duration::ZERO, &mut write).await.is_err());
        rustix::net::shutdown(&theirs, Shutdown::Read).unwrap();
        let written = tokio::time::timeout(Duration::from_secs(10), write).await;
        assert_eq!(written, Ok(Err(Errno::PIPE)));
    }

    #[tokio::test]
    async fn a_read_sleeps_again_when_a_pipe_that_had_hung_up_has_a_new_writer() {
        let (read, _) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK).unwrap();
        let local = Local::new(read, End::Pipe, Interest::READABLE).unwrap();
        assert!(local.read(PIPE_BUF).await.unwrap().is_end());
        let writer = reopen(local.fd().as_fd(), OFlags::WRONLY).unwrap();
        let (stay, stays) = std::sync::mpsc::channel::<()>();
        std::thread::spawn(move || {
            // Nothing else ends a read that spins.
            let _ = stays.recv_timeout(Duration::from_secs(10));
            drop(writer);
        });
        let mut read = std::pin::pin!(local.read(PIPE_BUF));
        assert!(tokio::time::timeout(Duration::from_millis(20), &mut read).await.is_err());
        drop(stay);
        assert!(read.await.unwrap().is_end());
    }
}
