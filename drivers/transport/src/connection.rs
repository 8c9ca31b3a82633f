//! The bytes of a lane on their socket: in records of TLS, or as they are where both nodes trust the network.
//!
//! Nothing here waits: what the socket does not take stays with the caller, or in a bounded buffer of TLS.

use crate::{
    framing::{FrameReader, FrameWriter},
    lane::{LaneError, Sink},
    outbox::Frame,
    room,
};
use bytes::{BufMut, Bytes, BytesMut};
use dunix_linux::socket_options::{delivery_rate, least_round_trip, pace_if_far};
use dunix_wire::frame::{Kind, STREAM_CHUNK_BYTES_MAX};
use std::{
    io::{self, BufRead, ErrorKind, IoSlice, Write},
    os::fd::AsFd,
    pin::Pin,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

/// Bytes of text whose records may wait for the socket. A record more than a full body: its header is not to take a write of its own.
const TLS_BUFFER_BYTES: usize = STREAM_CHUNK_BYTES_MAX + (16 << 10);
/// Bytes of records that are asked of the socket at once: all of such a write.
const TLS_READ_BYTES: usize = TLS_BUFFER_BYTES + (4 << 10);
/// Bytes of plain text that are asked of the socket at once. A body that lacks more is read where it belongs, without a copy.
const PLAIN_READ_BYTES: usize = 16 << 10;

/// A connection whose peer is proven.
pub(crate) struct Connection {
    tcp: TcpStream,
    tls: Option<Box<rustls::Connection>>,
    input: BytesMut,
}

impl Connection {
    /// Goes on with the session of the handshake.
    pub(crate) fn encrypted(tcp: TcpStream, mut tls: rustls::Connection) -> Connection {
        pace_if_far(tcp.as_fd());
        tls.set_buffer_limit(Some(TLS_BUFFER_BYTES));
        Connection { tcp, tls: Some(Box::new(tls)), input: room::of(TLS_READ_BYTES) }
    }

    /// Goes on without.
    pub(crate) fn plain(tcp: TcpStream) -> Connection {
        pace_if_far(tcp.as_fd());
        Connection { tcp, tls: None, input: room::of(PLAIN_READ_BYTES) }
    }

    /// Gives the reader what has come; ready when that was anything.
    pub(crate) fn poll_receive<S: Sink>(
        &mut self,
        cx: &mut Context<'_>,
        reader: &mut FrameReader<S>,
    ) -> Poll<Result<(), LaneError>> {
        let Connection { tcp, tls, input } = self;
        let Some(tls) = tls else {
            if let Some((body, lacking)) = reader.open_body()
                && lacking > input.len()
            {
                let mut rest = body.limit(lacking);
                ready!(poll_read(tcp, cx, || tcp.try_read_buf(&mut rest)))?;
                return Poll::Ready(reader.take(&[]));
            }
            let count = ready!(poll_fill(tcp, cx, input))?;
            return Poll::Ready(reader.take(&input[..count]));
        };
        // What the handshake left behind.
        if take_plaintext(tls, reader)? {
            return Poll::Ready(Ok(()));
        }
        let count = ready!(poll_fill(tcp, cx, input))?;
        Poll::Ready(decrypt(tls, &input[..count], reader))
    }

    /// Sends as much as the socket takes; says whether anything went on. The task is woken when it takes more.
    pub(crate) fn send(
        &mut self,
        cx: &mut Context<'_>,
        writer: &mut FrameWriter,
    ) -> io::Result<bool> {
        let Connection { tcp, tls, .. } = self;
        let Some(tls) = tls else {
            return writer.write_with(|pieces| write(tcp, cx, || tcp.try_write_vectored(pieces)));
        };
        let mut progress = writer.write_with(|pieces| tls.writer().write_vectored(pieces))?;
        while tls.wants_write() && write(tcp, cx, || tls.write_tls(&mut Socket(tcp)))? > 0 {
            progress = true;
        }
        Ok(progress)
    }

    pub(crate) fn is_plain(&self) -> bool {
        self.tls.is_none()
    }

    /// The shortest round trip of the last minutes. It is the kernels', so a node that is busy is no further away.
    pub(crate) fn least_round_trip(&self) -> Option<Duration> {
        least_round_trip(self.tcp.as_fd())
    }

    /// Bytes a second that the network has last carried. It is the kernels', so a node that is busy has no slower link.
    pub(crate) fn delivery_rate(&self) -> Option<u64> {
        delivery_rate(self.tcp.as_fd())
    }

    /// Whether the socket has all that was taken from the writer.
    pub(crate) fn is_flushed(&self) -> bool {
        self.tls.as_ref().is_none_or(|tls| !tls.wants_write())
    }

    /// Tells the peer that the end is meant, as far as the socket takes it.
    pub(crate) fn say_goodbye(&mut self, writer: &mut FrameWriter) {
        match &mut self.tls {
            Some(tls) => {
                writer.frames.clear();
                tls.send_close_notify();
            }
            None => {
                // The first may be partly written.
                writer.frames.truncate(1);
                writer.add(Frame::new(Kind::Goodbye, None, 0, Bytes::new()));
            }
        }
        // A peer that does not get it sees the connection end all the same.
        let _ = self.send(&mut Context::from_waker(Waker::noop()), writer);
    }

    /// Sends the rest and the end of this direction, and drops what comes; ready when the other direction has ended too.
    pub(crate) fn poll_linger(
        &mut self,
        cx: &mut Context<'_>,
        writer: &mut FrameWriter,
    ) -> Poll<()> {
        if self.send(cx, writer).is_err() {
            return Poll::Ready(());
        }
        if writer.is_empty() && self.is_flushed() {
            // Never waits, and may be done again.
            let _ = Pin::new(&mut self.tcp).poll_shutdown(cx);
        }
        let Connection { tcp, input, .. } = self;
        while ready!(poll_fill(tcp, cx, input)).is_ok() {}
        Poll::Ready(())
    }
}

/// As [`poll_read`]. If room is left the runtime takes the socket for empty, which spares each message a call that finds nothing.
fn poll_fill(
    tcp: &mut TcpStream,
    cx: &mut Context<'_>,
    room: &mut [u8],
) -> Poll<Result<usize, LaneError>> {
    let mut room = ReadBuf::new(room);
    ready!(Pin::new(tcp).poll_read(cx, &mut room))?;
    let count = room.filled().len();
    Poll::Ready(if count == 0 { Err(LaneError::Ended) } else { Ok(count) })
}

/// Reads by `read` when the socket has something; returns how many bytes.
fn poll_read(
    tcp: &TcpStream,
    cx: &mut Context<'_>,
    mut read: impl FnMut() -> io::Result<usize>,
) -> Poll<Result<usize, LaneError>> {
    loop {
        ready!(tcp.poll_read_ready(cx))?;
        match read() {
            Ok(0) => return Poll::Ready(Err(LaneError::Ended)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            result => return Poll::Ready(result.map_err(LaneError::from)),
        }
    }
}

/// Writes by `write`; returns how many bytes, none if the socket is full.
fn write(
    tcp: &TcpStream,
    cx: &mut Context<'_>,
    mut write: impl FnMut() -> io::Result<usize>,
) -> io::Result<usize> {
    loop {
        match write() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                if tcp.poll_write_ready(cx)?.is_pending() {
                    return Ok(0);
                }
            }
            result => return result,
        }
    }
}

fn decrypt<S: Sink>(
    tls: &mut rustls::Connection,
    mut records: &[u8],
    reader: &mut FrameReader<S>,
) -> Result<(), LaneError> {
    while !records.is_empty() {
        if tls.read_tls(&mut records)? == 0 {
            return Err(LaneError::Closed);
        }
        tls.process_new_packets()?;
        take_plaintext(tls, reader)?;
    }
    Ok(())
}

/// Gives the reader what is decrypted; says whether that was anything.
fn take_plaintext<S: Sink>(
    tls: &mut rustls::Connection,
    reader: &mut FrameReader<S>,
) -> Result<bool, LaneError> {
    let (mut text, mut progress) = (tls.reader(), false);
    loop {
        let count = match text.fill_buf() {
            Ok([]) => return Err(LaneError::Closed),
            Ok(bytes) => reader.take(bytes).map(|()| bytes.len())?,
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(progress),
            Err(error) => return Err(error.into()),
        };
        text.consume(count);
        progress = true;
    }
}

/// Lets the TLS state write to the socket without waiting.
struct Socket<'a>(&'a TcpStream);

impl Write for Socket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(pieces)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
