//! Frames as bytes: cut into whatever pieces a connection takes, and put together of whatever pieces it gives.

use crate::{
    lane::{LaneError, Sink},
    outbox::Frame,
};
use bytes::{Buf, Bytes};
use dunix_wire::frame::{HEADER_BYTES, Header, Kind};
use std::{
    collections::VecDeque,
    io::{self, IoSlice},
};

/// Frames written in one go.
const FRAMES_MAX: usize = 64;

/// The frames being written; the first may be partly written.
#[derive(Default)]
pub(crate) struct FrameWriter {
    pub(crate) frames: VecDeque<Frame>,
    header: Bytes,
}

impl FrameWriter {
    pub(crate) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Bytes of all bodies, written or not.
    pub(crate) fn body_bytes(&self) -> u64 {
        self.frames.iter().map(|frame| u64::from(frame.header.length)).sum()
    }

    pub(crate) fn add(&mut self, frame: Frame) {
        self.frames.push_back(frame);
        if self.frames.len() == 1 {
            self.begin();
        }
    }

    /// Adds one before all that have not been begun.
    pub(crate) fn add_next(&mut self, frame: Frame) {
        if self.is_empty() { self.add(frame) } else { self.frames.insert(1, frame) }
    }

    /// Prepares the first frame's header; call when the first frame has changed.
    pub(crate) fn begin(&mut self) {
        if let Some(frame) = self.frames.front() {
            self.header = Bytes::copy_from_slice(&frame.header.encode());
        }
    }

    /// Writes until `write` takes nothing; says whether it took anything.
    pub(crate) fn write_with(
        &mut self,
        mut write: impl FnMut(&[IoSlice<'_>]) -> io::Result<usize>,
    ) -> io::Result<bool> {
        let mut progress = false;
        while !self.frames.is_empty() {
            let headers: Vec<[u8; HEADER_BYTES]> = self
                .frames
                .iter()
                .skip(1)
                .take(FRAMES_MAX - 1)
                .map(|f| f.header.encode())
                .collect();
            let mut pieces = Vec::with_capacity(3 * (1 + headers.len()));
            let all = std::iter::once(&self.header[..]).chain(headers.iter().map(|it| &it[..]));
            for (header, frame) in all.zip(&self.frames) {
                pieces.extend([header, &frame.body[..], &frame.rest[..]].map(IoSlice::new));
            }
            let count = write(&pieces)?;
            if count == 0 {
                break;
            }
            progress = true;
            self.advance(count);
        }
        Ok(progress)
    }

    fn advance(&mut self, mut count: usize) {
        while let Some(frame) = self.frames.front_mut() {
            for part in [&mut self.header, &mut frame.body, &mut frame.rest] {
                let written = count.min(part.len());
                part.advance(written);
                count -= written;
                if !part.is_empty() {
                    return;
                }
            }
            self.frames.pop_front();
            self.begin();
            if count == 0 {
                return;
            }
        }
    }
}

/// Puts frames together out of whatever pieces arrive.
pub(crate) struct FrameReader<S> {
    pub(crate) sink: S,
    head: [u8; HEADER_BYTES],
    head_have: usize,
    header: Option<Header>,
    body: Vec<u8>,
    /// The last ping to be answered; earlier ones need no answer of their own.
    pub(crate) pinged: Option<u64>,
    pub(crate) ponged: Option<u64>,
}

impl<S: Sink> FrameReader<S> {
    pub(crate) fn new(sink: S) -> FrameReader<S> {
        FrameReader {
            sink,
            head: [0; HEADER_BYTES],
            head_have: 0,
            header: None,
            body: Vec::new(),
            pinged: None,
            ponged: None,
        }
    }

    pub(crate) fn take(&mut self, mut bytes: &[u8]) -> Result<(), LaneError> {
        loop {
            let Some(header) = self.header else {
                let wanted = (HEADER_BYTES - self.head_have).min(bytes.len());
                self.head[self.head_have..self.head_have + wanted]
                    .copy_from_slice(&bytes[..wanted]);
                self.head_have += wanted;
                bytes = &bytes[wanted..];
                if self.head_have < HEADER_BYTES {
                    return Ok(());
                }
                let header = Header::decode(&self.head)?;
                self.body = Vec::with_capacity(header.length as usize);
                self.header = Some(header);
                continue;
            };
            let wanted = (header.length as usize - self.body.len()).min(bytes.len());
            self.body.extend_from_slice(&bytes[..wanted]);
            bytes = &bytes[wanted..];
            if self.body.len() < header.length as usize {
                return Ok(());
            }
            self.header = None;
            self.head_have = 0;
            self.hand_over(header)?;
        }
    }

    /// Returns the body that is being put together and the bytes that it lacks. Who appends to it calls [`FrameReader::take`] next.
    pub(crate) fn open_body(&mut self) -> Option<(&mut Vec<u8>, usize)> {
        let lacking = self.header?.length as usize - self.body.len();
        Some((&mut self.body, lacking))
    }

    fn hand_over(&mut self, header: Header) -> Result<(), LaneError> {
        match header.kind {
            Kind::Ping => self.pinged = Some(header.id),
            Kind::Pong => self.ponged = Some(header.id),
            Kind::Goodbye => return Err(LaneError::Closed),
            Kind::Hello => return Err(LaneError::Rules("greeted twice".to_owned())),
            _ => self.sink.handle_frame(header, std::mem::take(&mut self.body).into())?,
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection, prelude::*};
    use std::{
        task::{Context, Poll},
        time::Duration,
    };

    #[derive(Default)]
    struct Frames(Vec<(Header, Bytes)>);

    impl Sink for Frames {
        fn handle_frame(&mut self, header: Header, body: Bytes) -> Result<(), LaneError> {
            self.0.push((header, body));
            Ok(())
        }
        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<()> {
            Poll::Ready(())
        }
        fn handle_pong(&mut self, _asked: Duration, _least: Option<Duration>) {}
        fn handle_breach(&mut self, _breach: &LaneError) -> bool {
            false
        }
        fn handle_doubt(&mut self) {}
        fn handle_ping(&mut self) {}
        fn handle_end(&mut self, _error: &LaneError) {}
    }

    fn message(id: u64, body: &'static [u8]) -> Frame {
        let topic = Some(dunix_wire::Topic::Load);
        Frame::new(Kind::Call, topic, id, Bytes::from_static(body))
    }

    #[test]
    fn frames_survive_being_cut_anywhere() {
        let frames = [message(1, b"first"), message(2, b""), message(3, b"third one")];
        let mut bytes = Vec::new();
        for frame in &frames {
            bytes.extend(frame.header.encode());
            bytes.extend(&frame.body);
        }
        for cut in 0..bytes.len() {
            let mut reader = FrameReader::new(Frames::default());
            for piece in [&bytes[..cut], &bytes[cut..]] {
                reader.take(piece).expect("well formed");
            }
            let ids: Vec<u64> = reader.sink.0.iter().map(|(header, _)| header.id).collect();
            assert_eq!(ids, [1, 2, 3], "cut at {cut}");
            assert_eq!(reader.sink.0[2].1, b"third one".as_slice());
        }
    }

    proptest! {
        /// Whatever a peer sends, in whatever pieces: frames within their limits, or a refusal.
        #[test]
        fn noise_is_refused_or_within_limits(
            pieces in collection::vec((0u8..16, 0u8..8, 0u32..100, any::<[u8; 24]>()), 0..20),
            cut in 1usize..40,
        ) {
            let mut bytes = Vec::new();
            for (kind, topic, length, noise) in pieces {
                bytes.extend([kind, topic, 0, 0]);
                bytes.extend(length.to_le_bytes());
                bytes.extend(noise);
            }
            let mut reader = FrameReader::new(Frames::default());
            let _ = bytes.chunks(cut).try_for_each(|piece| reader.take(piece));
            let given: usize = reader.sink.0.iter().map(|(_, body)| HEADER_BYTES + body.len()).sum();
            prop_assert!(given <= bytes.len());
            for (header, body) in &reader.sink.0 {
                prop_assert_eq!(header.length as usize, body.len());
                prop_assert!(body.len() <= header.kind.body_bytes_max());
            }
        }
    }

    #[test]
    fn a_body_in_parts_comes_as_one() {
        for most in 1..60_usize {
            let mut writer = FrameWriter::default();
            for parts in [["ab", "cde"], ["", "abcde"], ["abcde", ""]] {
                let topic = Some(dunix_wire::Topic::Files);
                writer.add(Frame::of_parts(Kind::Reply, topic, 1, parts.map(Bytes::from)));
            }
            let mut reader = FrameReader::new(Frames::default());
            let written = writer.write_with(|pieces| {
                let bytes: Vec<u8> =
                    pieces.iter().flat_map(|it| it.iter().copied()).take(most).collect();
                reader.take(&bytes).expect("well formed");
                Ok(bytes.len())
            });
            assert!(written.unwrap() && reader.sink.0.len() == 3);
            assert!(reader.sink.0.iter().all(|frame| frame.1 == b"abcde".as_slice()));
        }
    }

    #[test]
    fn writing_goes_on_where_it_stopped() {
        let mut writer = FrameWriter::default();
        for (id, body) in [(1, b"abc".as_slice()), (2, b""), (3, b"defg")] {
            writer.add(message(id, body));
        }
        writer.advance(HEADER_BYTES + 1);
        assert_eq!(writer.frames[0].body, b"bc".as_slice());
        writer.advance(2 + 5);
        assert_eq!((writer.frames.len(), writer.header.len()), (2, HEADER_BYTES - 5));
        writer.advance(HEADER_BYTES - 5);
        assert_eq!((writer.frames.len(), writer.header.len()), (1, HEADER_BYTES));
        writer.advance(HEADER_BYTES + 4);
        assert!(writer.is_empty());
    }
}
