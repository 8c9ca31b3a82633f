//! A pump's socket: reading and writing it without blocking, with what comes beside its bytes.

use crate::remote::home::credentials::Author;
use crate::remote::home::in_transit::{Hands, InHand};
use crate::remote::home::waiting::{WRITE_AGAIN_AFTER, watch_anew, watch_copy};
use crate::remote::home::watch::{has_hung_up, ready_now};
use crate::remote::relays::ancillary::Message;
use crate::remote::relays::ballast;
use crate::remote::relays::relay::{Course, Relay};
use bytes::Bytes;
use dunix_linux::messages::{self, Along, Apart};
use dunix_linux::{Errno, Result};
use dunix_transport::{Taker, edges::register, room::Room};
use dunix_wire::processes::BorneKind;
use rustix::event::PollFlags;
use rustix::net::{RecvFlags, SendFlags, Shutdown};
use std::future::poll_fn;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;

/// Bytes read from a socket at a time.
pub(super) const SOCKET_CHUNK: usize = 64 * 1024;
/// What tells that there is something to read, an urgent byte included.
pub(super) const READABLE: Interest = Interest::READABLE.add(Interest::PRIORITY);

/// What a pump's descriptor is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum End {
    /// A socket whose description others share: every call says `MSG_DONTWAIT`.
    Socket,
    /// The same of unix(7): descriptors come with its bytes.
    UnixSocket,
}

/// How many bytes wait to be read.
pub(super) fn held(fd: &OwnedFd) -> usize {
    rustix::io::ioctl_fionread(fd).ok().and_then(|it| it.try_into().ok()).unwrap_or(0)
}

pub(super) struct Local {
    /// One for both directions: the runtime takes 256 bytes for each.
    fd: Arc<AsyncFd<Arc<OwnedFd>>>,
    pub(super) end: End,
    /// Where descriptors are in that come with the bytes.
    pub(super) hands: Option<Arc<Hands>>,
    /// Whose [`ballast`] is not read.
    pub(super) relay: Option<Arc<Relay>>,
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
        let fd = Arc::new(register(fd.into(), interest)?);
        Ok(Local { fd, end, hands: None, relay: None, writing: None })
    }

    /// The same socket, for who writes bytes of this author to it.
    pub(super) fn written_by(&self, author: Author) -> Local {
        let writing = Some(Box::new(Writing { author, filled: Notify::new() }));
        Local { fd: self.fd.clone(), end: self.end, hands: None, relay: None, writing }
    }

    /// Gives that back.
    pub(super) fn into_author(self) -> Author {
        self.writing.map(|writing| writing.author).unwrap_or_default()
    }

    pub(super) fn shared_fd(&self) -> Arc<OwnedFd> {
        Arc::clone(self.fd.get_ref())
    }

    pub(super) fn fd(&self) -> &OwnedFd {
        self.fd.get_ref()
    }

    /// Reads at most so many bytes. Room for them is there only meanwhile: most descriptors are idle.
    pub(super) fn try_read(&self, most: usize) -> Result<Taken> {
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
                End::Socket => rustix::net::recv(fd, &mut *room, RecvFlags::DONTWAIT)
                    .map(|(got, _)| plain(got)),
                End::UnixSocket => match &self.relay {
                    Some(relay) => relay.read_written(fd, room),
                    None => messages::read_apart(fd.as_fd(), room, <[u8]>::len),
                },
            };
            match result {
                Err(Errno::INTR) => {}
                result => return result,
            }
        }
    }

    fn try_write(&self, from: &[u8], along: Along<'_>, flags: SendFlags) -> Result<usize> {
        let (socket, now) = (self.fd.get_ref().as_fd(), (flags | SendFlags::DONTWAIT).bits());
        loop {
            let result = messages::send_with(socket, from, &[], along, now.cast_signed());
            if result != Err(Errno::INTR) {
                return result;
            }
        }
    }

    /// Waits until there may be something to read. To the runtime an urgent byte is that, too.
    pub(super) fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.fd.poll_read_ready(cx).map(drop)
    }

    /// Reads some bytes, at most so many; none are the end of file. `EAGAIN`: [`Local::poll_readable`] tells of the next.
    pub(super) async fn read(&self, most: usize) -> Result<Taken> {
        loop {
            let polled = poll_fn(|cx| Poll::Ready(self.fd.poll_read_ready(cx))).await;
            let Poll::Ready(ready) = polled else { return Err(Errno::AGAIN) };
            let mut ready = ready.map_err(|_| Errno::IO)?;
            let is_closed = ready.ready().is_read_closed();
            match self.try_read(most) {
                Err(Errno::AGAIN) if is_closed => Box::pin(self.wait_anew(READABLE)).await,
                Err(Errno::AGAIN) => ready.clear_ready(),
                other => return other,
            }
        }
    }

    /// Writes some bytes, with the descriptors. Given up, it has written nothing.
    pub(super) async fn write(&self, from: &[u8], descriptors: &[BorrowedFd<'_>]) -> Result<usize> {
        self.write_as(from, descriptors, SendFlags::empty()).await
    }

    async fn write_as(
        &self,
        from: &[u8],
        descriptors: &[BorrowedFd<'_>],
        flags: SendFlags,
    ) -> Result<usize> {
        let sender = match &self.writing {
            Some(writing) => writing.author.sender().await,
            None => None,
        };
        let along = Along { descriptors, sender, control: &[] };
        let mut is_closed = false;
        loop {
            // Before any wait: this loop has the runtime forget that there is room.
            match self.try_write(from, along, flags) {
                Err(Errno::AGAIN) => self.writing.iter().for_each(|it| it.filled.notify_one()),
                result => return result,
            }
            if is_closed {
                Box::pin(self.wait_anew(Interest::WRITABLE)).await;
            }
            let ready = match self.end {
                End::UnixSocket => {
                    tokio::time::timeout(WRITE_AGAIN_AFTER, self.fd.writable()).await
                }
                End::Socket => Ok(self.fd.writable().await),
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
                // A socket that knows no urgent bytes goes without.
                if messages::send_urgent(self.fd().as_fd(), &message.bytes) == Err(Errno::AGAIN) {
                    return self.write_as(&message.bytes, &[], SendFlags::OOB).await.map(drop);
                }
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

    /// Writes little pieces of a relay's socket; none while somebody has to be asked whom they are from, or the relay halts.
    pub(super) fn taker(&self, relay: &Arc<Relay>) -> Option<Arc<dyn Taker>> {
        let is_nobody = self.writing.as_ref().filter(|it| !it.author.is_told())?.author.is_nobody();
        let own = self.shared_fd();
        let relay = relay.clone();
        let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        Some(Arc::new(move |bytes: &[u8]| -> usize {
            if !is_nobody() || relay.course() != Course::Runs {
                return 0;
            }
            relay.note_come();
            rustix::net::send(&own, bytes, flags)
                .inspect_err(|it| relay.note_error(*it))
                .unwrap_or(0)
        }))
    }

    /// Waits until a socket [has hung up](has_hung_up), by a watch of its own: writes wait for the same events.
    pub(super) async fn hung_up(&self) -> std::io::Result<()> {
        let own = register(self.fd.get_ref().try_clone()?, Interest::WRITABLE)?;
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
        while let Ok(unread @ 2..) = rustix::io::ioctl_fionread(self.fd.get_ref())
            && !ballast::is_alone(self.fd())
        {
            let most = usize::try_from(unread - 1).unwrap_or(usize::MAX).min(SOCKET_CHUNK);
            let dropped = self.try_read_apart(&mut Room::take().as_mut()[..most]);
            if !dropped.is_ok_and(|dropped| dropped.bytes > 0) {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::pipe::PIPE_BUF;
    use std::os::unix::net::UnixStream;
    use std::time::Duration;

    #[tokio::test]
    async fn an_empty_socket_is_not_waited_for_and_tells_of_an_urgent_byte() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let theirs = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let ours = OwnedFd::from(listener.accept().unwrap().0);
        rustix::net::sockopt::set_socket_oobinline(&ours, true).unwrap();
        let local = Local::new(ours, End::Socket, READABLE | Interest::WRITABLE).unwrap();
        let rounds = async {
            for byte in [1_u8, 2] {
                assert_eq!(local.read(SOCKET_CHUNK).await.err(), Some(Errno::AGAIN));
                rustix::net::send(&theirs, &[byte], SendFlags::OOB).unwrap();
                poll_fn(|cx| local.poll_readable(cx)).await;
                assert_eq!(local.read(SOCKET_CHUNK).await.unwrap().urgent, Some(byte));
            }
        };
        tokio::time::timeout(Duration::from_secs(10), rounds).await.unwrap();
    }

    #[tokio::test]
    async fn an_urgent_byte_finds_room_in_a_full_socket() {
        let (ours, theirs) = UnixStream::pair().unwrap();
        if rustix::net::send(&ours, b"?", SendFlags::OOB) == Err(Errno::OPNOTSUPP) {
            return;
        }
        let local = Local::new(OwnedFd::from(ours), End::UnixSocket, Interest::WRITABLE).unwrap();
        while local.try_write(&[0; PIPE_BUF], Along::default(), SendFlags::empty()).is_ok() {}
        let (bytes, kind, done) =
            (b"!".to_vec(), BorneKind::Urgent, tokio::sync::oneshot::channel().0);
        let mut message = Message { bytes, descriptors: Vec::new(), kind, sender: None, done };
        local.write_message(&mut message).await.unwrap();
        let mut byte = [0_u8];
        rustix::net::recv(&theirs, &mut byte, RecvFlags::OOB).unwrap();
        assert_eq!(&byte, b"!");
        // When that is used up, too, it waits.
        while messages::send_urgent(local.fd().as_fd(), b"?").is_ok() {}
        let write = Box::pin(local.write_message(&mut message));
        assert!(tokio::time::timeout(Duration::ZERO, write).await.is_err());
    }

    #[tokio::test]
    async fn a_write_to_a_full_socket_ends_when_its_peer_reads_no_more() {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let local = Local::new(OwnedFd::from(ours), End::UnixSocket, Interest::WRITABLE).unwrap();
        while local.try_write(&[0; PIPE_BUF], Along::default(), SendFlags::empty()).is_ok() {}
        let mut write = Box::pin(local.write(b"x", &[]));
        assert!(tokio::time::timeout(Duration::ZERO, &mut write).await.is_err());
        rustix::net::shutdown(&theirs, Shutdown::Read).unwrap();
        let written = tokio::time::timeout(Duration::from_secs(10), write).await;
        assert_eq!(written, Ok(Err(Errno::PIPE)));
    }
}
