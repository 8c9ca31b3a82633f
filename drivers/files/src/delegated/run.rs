//! A file that is read from one end to the other is asked for ahead of the kernel, which has two reads on their way at most.
//!
//! ```text
//!  ── read in a row ──┤ the kernel asks for this ├─ here ─┼─ on its way ─┼─ on its way ─┤ not asked for
//! ```
//!
//! Invariant: no more is asked for ahead than half of what was read in a row.

use bytes::Bytes;
use dunix_wire::files::PAYLOAD_BYTES_MAX;
use std::{collections::VecDeque, ops::Range};
use tokio::sync::watch;

/// What one call asks for, about.
const PIECE: u64 = 512 << 10;
/// Other calls wait behind them.
const AHEAD_MAX: u64 = 4 * PIECE;

/// Reads of one file in a row.
#[derive(Default)]
pub(super) struct Run {
    read: Range<u64>,
    /// One behind the other.
    pieces: VecDeque<Piece>,
}

/// So many bytes of a file, or fewer up to its end.
#[derive(Clone)]
pub(crate) struct Piece {
    offset: u64,
    bytes: u32,
    data: watch::Receiver<Option<Bytes>>,
}

/// Offset and size of a piece that is to be asked for. If it is dropped, its readers ask for themselves.
pub(crate) type Order = (u64, u32, watch::Sender<Option<Bytes>>);

impl Run {
    /// Takes notice of a read. Returns the pieces that have something of it, and which further ones of a file of this size are wanted now.
    pub(super) fn read(&mut self, wanted: Range<u64>, size: u64) -> (Vec<Piece>, Vec<Order>) {
        // Reads of whole blocks overlap, and of what was asked for ahead the kernel may have a part already.
        let last = self.pieces.back().map_or(self.read.end, Piece::end);
        if wanted.end <= self.read.end || !(self.read.start..=last).contains(&wanted.start) {
            *self = Run { read: wanted.clone(), pieces: VecDeque::new() };
        }
        self.read.end = wanted.end;
        let has_some = |piece: &&Piece| piece.offset < wanted.end && wanted.start < piece.end();
        let pieces = self.pieces.iter().filter(has_some).cloned().collect();
        self.pieces.retain(|piece| piece.end().min(size) > wanted.end);
        let ahead = ((self.read.end - self.read.start) / 2).min(AHEAD_MAX);
        let mut orders = Vec::new();
        loop {
            let offset = self.pieces.back().map_or(wanted.end, Piece::end);
            let lead = offset - wanted.end;
            let bytes = piece_bytes(wanted.end - wanted.start, lead);
            if offset >= size || lead + u64::from(bytes) > ahead {
                return (pieces, orders);
            }
            let (order, data) = watch::channel(None);
            self.pieces.push_back(Piece { offset, bytes, data });
            orders.push((offset, bytes, order));
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.pieces.iter().map(|piece| piece.bytes as usize).sum()
    }
}

/// The size of a piece that begins so far behind a read. It ends where a later one of that size will: one across two pieces takes a copy.
fn piece_bytes(read: u64, lead: u64) -> u32 {
    let read = read.clamp(1, PAYLOAD_BYTES_MAX as u64);
    u32::try_from(PIECE.next_multiple_of(read) - lead % read).expect("no more than a payload")
}

impl Piece {
    fn end(&self) -> u64 {
        self.offset.saturating_add(self.bytes.into())
    }

    /// Waits for the bytes of a read, or those up to the file's end. `None`: not all come.
    pub(crate) async fn join(pieces: Vec<Piece>, mut offset: u64, size: u32) -> Option<Bytes> {
        let mut joined = Bytes::new();
        for mut piece in pieces {
            let data = piece.data.wait_for(Option::is_some).await.ok()?.clone()?;
            let from = usize::try_from(offset.checked_sub(piece.offset)?).ok()?.min(data.len());
            let part = data.slice(from..data.len().min(from + size as usize - joined.len()));
            joined = if joined.is_empty() { part } else { [joined, part].concat().into() };
            if joined.len() == size as usize || data.len() < piece.bytes as usize {
                return Some(joined);
            }
            offset = piece.end();
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_come_to_end_where_reads_do() {
        let (mut run, mut offset) = (Run::default(), 0_u64);
        for size in [128_u64 << 10, 1 << 20, 100_000, 512 << 10, 768 << 10] {
            let settled = offset + 2 * AHEAD_MAX;
            while offset < settled + AHEAD_MAX {
                let (pieces, orders) = run.read(offset..offset + size, u64::MAX);
                assert!(offset < settled || pieces.len() == 1, "{size} at {offset}");
                assert!(orders.iter().all(|order| order.1 as usize <= PAYLOAD_BYTES_MAX));
                offset += size;
            }
        }
    }

    #[tokio::test]
    async fn reads_of_any_size_are_answered_from_pieces_that_are_asked_for_once() {
        let file: Bytes = (0..1_300_001_u32).flat_map(u32::to_le_bytes).collect();
        let part = |offset: u64, size: u32| {
            let rest = file.slice(usize::try_from(offset).unwrap()..);
            rest.slice(..rest.len().min(size as usize))
        };
        for size in [4096, 100_000, 128 << 10] {
            let (mut run, mut asked, mut ordered) = (Run::default(), 0, 0);
            for offset in (0..file.len() as u64).step_by(size as usize) {
                let (pieces, orders) =
                    run.read(offset..offset + u64::from(size), file.len() as u64);
                for (at, bytes, order) in orders {
                    ordered += part(at, bytes).len();
                    order.send_replace(Some(part(at, bytes)));
                }
                match Piece::join(pieces, offset, size).await {
                    Some(data) => assert!(data == part(offset, size), "{size} at {offset}"),
                    None => asked += u64::from(size),
                }
            }
            assert!(asked < 3 * PIECE && ordered < file.len(), "{size}: {asked}, {ordered}");
            assert_eq!(run.bytes(), 0);
        }
    }
}
