//! A file that is read from one end to the other is asked for ahead of the kernel, which has two reads on their way at most.
//!
//! ```text
//!  ── read in a row ──┤ the kernel asks for this ├─ here ─┼─ on its way ─┼─ on its way ─┤ not asked for
//! ```
//!
//! Invariant: no more is asked for ahead than half of what was read in a row.

use bytes::Bytes;
use std::{collections::VecDeque, ops::Range};
use tokio::sync::watch;

/// What one call asks for.
pub(crate) const PIECE_BYTES: u32 = 512 << 10;
const PIECE: u64 = PIECE_BYTES as u64;
/// Other calls wait behind them.
const AHEAD_MAX: u64 = 4 * PIECE;

/// Reads of one file in a row.
#[derive(Default)]
pub(super) struct Run {
    read: Range<u64>,
    /// One behind the other.
    pieces: VecDeque<Piece>,
}

/// [`PIECE_BYTES`] of a file, or fewer up to its end.
#[derive(Clone)]
pub(crate) struct Piece {
    offset: u64,
    data: watch::Receiver<Option<Bytes>>,
}

/// The piece that is to be asked for at this offset. If it is dropped, its readers ask for themselves.
pub(crate) type Order = (u64, watch::Sender<Option<Bytes>>);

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
            if offset >= size || offset - wanted.end + PIECE > ahead {
                return (pieces, orders);
            }
            let (order, data) = watch::channel(None);
            self.pieces.push_back(Piece { offset, data });
            orders.push((offset, order));
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.pieces.len() * PIECE_BYTES as usize
    }
}

impl Piece {
    fn end(&self) -> u64 {
        self.offset.saturating_add(PIECE)
    }

    /// Waits for the bytes of a read, or those up to the file's end. `None`: not all come.
    pub(crate) async fn join(pieces: Vec<Piece>, mut offset: u64, size: u32) -> Option<Bytes> {
        let mut joined = Bytes::new();
        for mut piece in pieces {
            let data = piece.data.wait_for(Option::is_some).await.ok()?.clone()?;
            let from = usize::try_from(offset.checked_sub(piece.offset)?).ok()?.min(data.len());
            let part = data.slice(from..data.len().min(from + size as usize - joined.len()));
            joined = if joined.is_empty() { part } else { [joined, part].concat().into() };
            if joined.len() == size as usize || data.len() < PIECE_BYTES as usize {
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
                for (at, order) in orders {
                    ordered += part(at, PIECE_BYTES).len();
                    order.send_replace(Some(part(at, PIECE_BYTES)));
                }
                match Piece::join(pieces, offset, size).await {
                    Some(data) => assert!(data == part(offset, size), "{size} at {offset}"),
                    None => asked += size as usize,
                }
            }
            assert!(
                asked < 3 * PIECE_BYTES as usize && ordered < file.len(),
                "{size}: {asked}, {ordered}"
            );
            assert_eq!(run.bytes(), 0);
        }
    }
}
