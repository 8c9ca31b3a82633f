//! A pump's end of a pipe, a description of our own with `O_NONBLOCK`: reading and writing it, and widening the pipe.

use super::local::{Taken, held};
use super::writes;
use crate::remote::home::watch::is_broken;
use bytes::Bytes;
use dunix_linux::{Errno, Result};
use dunix_transport::edges::{Edges, Watched};
use dunix_transport::room::Room;
use dunix_wire::frame::STREAM_CHUNK_BYTES_MAX;
use rustix::event::epoll::EventFlags;
use rustix::io::retry_on_intr;
use rustix::pipe::{PIPE_BUF, fcntl_getpipe_size, fcntl_setpipe_size};
use std::future::poll_fn;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

/// Size of a pipe that carries much between nodes: so much flows for each time that somebody waits.
pub(crate) const PIPE_BYTES: usize = STREAM_CHUNK_BYTES_MAX;
/// Size of a pipe that nobody has set (pipe(7)).
pub(crate) const USUAL_PIPE_BYTES: usize = 64 << 10;
/// When so many bytes have been carried, a pipe of the usual size gets [`PIPE_BYTES`].
const BULK_BYTES: u32 = 16 << 20;
/// How long a pipe is full before it is looked why.
const CRAMPED_AFTER: Duration = Duration::from_millis(20);

pub(super) struct PipeEnd {
    watched: Watched,
    /// Bytes that were read or written, as far as it counts.
    carried: u32,
    /// Its pump has found it empty, after its pause.
    pub(super) was_empty: bool,
}

impl PipeEnd {
    pub(super) fn new(edges: &Arc<Edges>, fd: Arc<OwnedFd>, events: EventFlags) -> Result<PipeEnd> {
        Ok(PipeEnd { watched: edges.watch(fd, events)?, carried: 0, was_empty: false })
    }

    pub(super) fn fd(&self) -> &OwnedFd {
        self.watched.fd()
    }

    /// Takes at most so many bytes, parted where that parts [no small write](writes); none are the end of file.
    pub(super) fn try_read(&mut self, most: usize) -> Result<Taken> {
        let taken = self.take_pieces(most);
        if matches!(taken, Err(Errno::AGAIN)) {
            self.watched.arm(EventFlags::IN)?;
        }
        taken
    }

    fn take_pieces(&mut self, most: usize) -> Result<Taken> {
        let lengths = writes::pieces_in(self.fd(), most)?;
        let mut bytes = self.read(lengths.iter().sum())?;
        self.count(bytes.len());
        let plain = lengths.iter().map(|length| bytes.split_to(bytes.len().min(*length))).collect();
        Ok(Taken { plain, ..Taken::default() })
    }

    /// Few bytes take no [`Room`]: the daemon would keep it, and they would be copied out of it.
    fn read(&self, most: usize) -> Result<Bytes> {
        let read = |into: &mut [u8]| retry_on_intr(|| rustix::io::read(self.fd(), &mut *into));
        if most <= PIPE_BUF {
            let mut bytes = vec![0_u8; most];
            let count = read(bytes.as_mut_slice())?;
            bytes.truncate(count);
            return Ok(Bytes::from(bytes));
        }
        let mut room = Room::take();
        let count = read(&mut room.as_mut()[..most])?;
        Ok(room.into_bytes(count))
    }

    /// Waits until a first call, or the one that has just said `EAGAIN`, is worth trying.
    pub(super) fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.watched.poll_edge(cx)
    }

    /// Writes some bytes.
    pub(super) async fn write(&mut self, from: &[u8]) -> Result<usize> {
        loop {
            let written = retry_on_intr(|| rustix::io::write(self.fd(), from));
            if written != Err(Errno::AGAIN) {
                return written.inspect(|bytes| self.count(*bytes));
            }
            self.watched.arm(EventFlags::OUT)?;
            self.widen_if_cramped(from.len()).await;
            poll_fn(|cx| self.poll_ready(cx)).await;
        }
    }

    /// Waits until its reader has left.
    pub(super) fn poll_reader_gone(&self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(self.poll_ready(cx));
            if is_broken(self.fd()) || self.watched.arm(EventFlags::empty()).is_err() {
                return Poll::Ready(());
            }
        }
    }

    /// Counts bytes, and widens a pipe that has carried many.
    fn count(&mut self, bytes: usize) {
        let before = self.carried;
        self.carried = before.saturating_add(bytes.try_into().unwrap_or(u32::MAX));
        if before < BULK_BYTES && self.carried >= BULK_BYTES {
            self.widen();
        }
    }

    /// Widens a pipe that stays full though it should have room for so many bytes more. Small writes come joined, and leave gaps in its
    /// pages that they would not have left one by one; its reader may be waiting for their writer's end.
    async fn widen_if_cramped(&self, bytes: usize) {
        if self.carried < BULK_BYTES
            && tokio::time::timeout(CRAMPED_AFTER, poll_fn(|cx| self.poll_ready(cx))).await.is_err()
            && held(self.fd()) + bytes <= USUAL_PIPE_BYTES
        {
            self.widen();
        }
    }

    fn widen(&self) {
        if fcntl_getpipe_size(self.fd()) == Ok(USUAL_PIPE_BYTES) {
            // Its user may have used up his share of pages.
            let _ = fcntl_setpipe_size(self.fd(), PIPE_BYTES);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remote::home::objects::reopen;
    use dunix_transport::{dormant::Place, pipe_thread::PipeThread};
    use rustix::fs::OFlags;
    use rustix::pipe::{PipeFlags, pipe_with};
    use std::os::fd::AsFd;

    async fn is_ready(end: &PipeEnd, within_ms: u64) -> bool {
        let ready = poll_fn(|cx| end.poll_ready(cx));
        tokio::time::timeout(Duration::from_millis(within_ms), ready).await.is_ok()
    }

    #[tokio::test]
    async fn a_writer_that_has_waited_for_room_hears_that_its_reader_leaves() {
        let thread = PipeThread::start("relays").unwrap();
        let edges = Edges::serve_at(Place::Pipes(thread.spawner().clone())).unwrap();
        let (read, write) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK).unwrap();
        while rustix::io::write(&write, &[0; PIPE_BUF]).is_ok() {}
        let mut end = PipeEnd::new(&edges, write.into(), EventFlags::empty()).unwrap();
        let patience = Duration::from_secs(10);
        let cx = || Context::from_waker(std::task::Waker::noop());
        let mut written = Box::pin(end.write(b"x"));
        assert!(written.as_mut().poll(&mut cx()).is_pending());
        while rustix::io::read(&read, &mut [0_u8; PIPE_BUF]).is_ok() {}
        assert_eq!(tokio::time::timeout(patience, written).await, Ok(Ok(1)));
        assert!(end.poll_reader_gone(&mut cx()).is_pending());
        drop(read);
        let gone = poll_fn(|cx| end.poll_reader_gone(cx));
        assert!(tokio::time::timeout(patience, gone).await.is_ok());
    }

    #[tokio::test]
    async fn a_reader_sleeps_again_when_a_pipe_that_had_hung_up_has_a_new_writer() {
        let thread = PipeThread::start("relays").unwrap();
        let edges = Edges::serve_at(Place::Pipes(thread.spawner().clone())).unwrap();
        let read = Arc::new(pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK).unwrap().0);
        // Twice, as a relay that is redirected.
        for _ in 0..2 {
            let mut end = PipeEnd::new(&edges, read.clone(), EventFlags::IN).unwrap();
            assert!(is_ready(&end, 10_000).await && end.try_read(PIPE_BUF).unwrap().is_end());
            let writer = reopen(end.fd().as_fd(), OFlags::WRONLY).unwrap();
            assert_eq!(end.try_read(PIPE_BUF).err(), Some(Errno::AGAIN));
            assert!(!is_ready(&end, 20).await);
            drop(writer);
            assert!(is_ready(&end, 10_000).await && end.try_read(PIPE_BUF).unwrap().is_end());
        }
    }
}
