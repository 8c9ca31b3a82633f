//! Frames over an asynchronous byte stream.

use bytes::{Buf, BytesMut};
use dunix_admin_api::{DATA_BYTES_MAX, FRAME_BYTES_MAX, FrameError, decode, encode};
use serde::{Serialize, de::DeserializeOwned};
use std::{
    future::poll_fn,
    io,
    pin::pin,
    task::{Context, Poll},
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};

/// Least room for a read of frames.
const READ_BYTES: usize = 16 << 10;

/// Cuts frames out of a byte stream.
pub(crate) struct FrameReader<R> {
    stream: R,
    buffer: BytesMut,
}

impl FrameReader<OwnedReadHalf> {
    /// Has the caller's runtime watch the socket from now on; `output` is its other half.
    pub(crate) fn take_over(self, output: OwnedWriteHalf) -> io::Result<(Self, OwnedWriteHalf)> {
        let socket = self.stream.reunite(output).map_err(io::Error::other)?.into_std()?;
        let (stream, output) = UnixStream::from_std(socket)?.into_split();
        Ok((FrameReader { stream, buffer: self.buffer }, output))
    }
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(crate) fn new(stream: R) -> FrameReader<R> {
        FrameReader { stream, buffer: BytesMut::with_capacity(READ_BYTES) }
    }

    /// The stream itself, for what is no frame.
    pub(crate) fn stream(&self) -> &R {
        &self.stream
    }

    /// Returns the next frame, or `None` at the end of the stream. May be cancelled: no byte is lost.
    pub(crate) async fn next<F: DeserializeOwned>(&mut self) -> io::Result<Option<F>> {
        loop {
            if let Some(frame) = self.try_take()? {
                return Ok(Some(frame));
            }
            if poll_fn(|cx| self.poll_fill(cx)).await? == 0 {
                return if self.buffer.is_empty() {
                    Ok(None)
                } else {
                    Err(io::ErrorKind::UnexpectedEof.into())
                };
            }
        }
    }

    /// Resolves when the other side has gone, of which no frame is expected; with what is wrong.
    pub(crate) async fn gone(&mut self) -> io::Error {
        loop {
            match self.stream.read_buf(&mut self.buffer).await {
                Ok(0) => return io::ErrorKind::ConnectionAborted.into(),
                Ok(_) if self.buffer.len() <= FRAME_BYTES_MAX => {}
                Ok(_) => return io::ErrorKind::InvalidData.into(),
                Err(error) => return error,
            }
        }
    }

    /// Whether the stream begins with these bytes, none of which is taken.
    pub(crate) async fn begins_with(&mut self, start: &[u8]) -> io::Result<bool> {
        while start.starts_with(&self.buffer) && self.buffer.len() < start.len() {
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                return Ok(false);
            }
        }
        Ok(self.buffer.starts_with(start))
    }

    /// Takes the bytes up to and with `end`, or `None` if they do not come or are more than `most`.
    pub(crate) async fn take_until(
        &mut self,
        end: &[u8],
        most: usize,
    ) -> io::Result<Option<BytesMut>> {
        loop {
            let found = self.buffer.windows(end.len()).position(|window| window == end);
            if let Some(at) = found {
                return Ok(Some(self.buffer.split_to(at + end.len())));
            }
            if self.buffer.len() > most || self.stream.read_buf(&mut self.buffer).await? == 0 {
                return Ok(None);
            }
        }
    }

    /// Reads some bytes. It has no room while it waits between two frames: most sessions are silent.
    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        self.buffer.reserve(READ_BYTES);
        let read = pin!(self.stream.read_buf(&mut self.buffer)).poll(cx);
        if read.is_pending() && self.buffer.is_empty() {
            self.buffer = BytesMut::new();
        }
        read
    }

    fn try_take<F: DeserializeOwned>(&mut self) -> io::Result<Option<F>> {
        let Some(length) = self.buffer.first_chunk::<4>() else { return Ok(None) };
        let length = u32::from_le_bytes(*length) as usize;
        if length > FRAME_BYTES_MAX {
            return Err(invalid(FrameError::TooLong(length)));
        }
        let Some(body) = self.buffer.get(4..4 + length) else {
            let lacking = 4 + length - self.buffer.len();
            self.buffer.reserve(lacking.min(DATA_BYTES_MAX));
            return Ok(None);
        };
        let frame = decode(body).map_err(invalid)?;
        self.buffer.advance(4 + length);
        Ok(Some(frame))
    }
}

/// Writes one frame.
pub(crate) async fn write_frame<F: Serialize>(
    stream: &mut (impl AsyncWrite + Unpin),
    frame: &F,
) -> io::Result<()> {
    stream.write_all(&encode(frame).map_err(invalid)?).await
}

fn invalid(error: FrameError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::time::timeout;

    #[tokio::test]
    async fn a_reader_that_waits_keeps_only_a_frame_that_has_begun() {
        let (mut near, far) = tokio::io::duplex(64);
        let (mut reader, frame) = (FrameReader::new(far), encode(&7_u32).unwrap());
        for (part, has_room) in [(&frame[..4], false), (&frame[4..], true)] {
            assert!(timeout(Duration::ZERO, reader.next::<u32>()).await.is_err());
            assert_eq!(reader.buffer.capacity() > 0, has_room);
            near.write_all(part).await.unwrap();
        }
        assert_eq!(reader.next::<u32>().await.unwrap(), Some(7));
    }
}
