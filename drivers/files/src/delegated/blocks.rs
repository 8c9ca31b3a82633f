//! What is known here of the data of files that this node has to itself: who has a file open for writing reads and writes it past the kernel's pages.
//!
//! Invariants: a block is as the file is with all that was written here, and zeros follow its bytes; if a block reaches beyond
//! the end, that is known; nothing is here only, so that any block may go.

use dunix_ids::Ino;
use dunix_wire::files::PAYLOAD_BYTES_MAX;
use std::{
    collections::{BTreeMap, VecDeque},
    ops::{Range, RangeBounds},
};

const BLOCK_BYTES: usize = 16 << 10;
const BLOCK: u64 = BLOCK_BYTES as u64;
/// Beyond, blocks go in turn.
const BYTES_MAX: usize = 32 << 20;
/// What a block takes beside its bytes, about.
const BLOCK_EXTRA_BYTES: usize = 128;
/// What is read or written in larger pieces is not kept at once: a question weighs little beside them.
const PIECE_BYTES_MAX: usize = 128 << 10;
/// So many reads of such pieces are remembered. A file that takes more would only drive out others.
const PASSED_MAX: usize = 32;

#[derive(Default)]
pub(super) struct Blocks {
    /// By file and offset.
    blocks: BTreeMap<(Ino, u64), Vec<u8>>,
    /// What they take.
    bytes: usize,
    /// The sizes of files.
    ends: BTreeMap<Ino, u64>,
    /// The block that went last.
    hand: Option<(Ino, u64)>,
    /// What was read last and not kept, the oldest first.
    passed: VecDeque<(Ino, Range<u64>)>,
}

impl Blocks {
    /// What to ask the authority for, so that whole blocks come; `None`: it is too much to keep, unless it is read again soon.
    /// So it is by a kernel that drops a file's pages at each mmap(2), as for all who go past them (`fuse_file_mmap`).
    pub(super) fn around(&mut self, ino: Ino, offset: u64, size: u32) -> Option<(u64, u32)> {
        let read = offset..offset.checked_add(size.into())?;
        let (first, end) = (offset - offset % BLOCK, read.end.checked_next_multiple_of(BLOCK)?);
        let overlaps =
            |it: &(Ino, Range<u64>)| it.0 == ino && it.1.start < read.end && offset < it.1.end;
        if size as usize > PIECE_BYTES_MAX && !self.passed.iter().any(overlaps) {
            if self.passed.len() == PASSED_MAX {
                self.passed.pop_front();
            }
            self.passed.push_back((ino, read));
            return None;
        }
        let fits = end - first <= PAYLOAD_BYTES_MAX as u64 && i64::try_from(end).is_ok();
        fits.then_some((first, u32::try_from(end - first).ok()?))
    }

    /// Reads `size` bytes, or fewer up to the end of the file; `None`: not all are here.
    pub(super) fn read(&self, ino: Ino, offset: u64, size: u32) -> Option<Vec<u8>> {
        let left = self.ends.get(&ino).map_or(u64::MAX, |end| end.saturating_sub(offset));
        let size = usize::try_from(left.min(size.into())).ok()?;
        let mut data = Vec::new();
        for (block, part) in parts(offset, size) {
            let (bytes, end) = (self.blocks.get(&(ino, block))?, data.len() + part.len());
            data.extend_from_slice(
                bytes.get(part.start..part.end.min(bytes.len())).unwrap_or_default(),
            );
            data.resize(end, 0);
        }
        Some(data)
    }

    /// Takes what the authority has answered when it was asked for what is [around](Blocks::around) something.
    pub(super) fn fill(&mut self, ino: Ino, (offset, size): (u64, u32), data: &[u8]) {
        if data.len() < size as usize && (offset == 0 || !data.is_empty()) {
            self.ends.insert(ino, offset + data.len() as u64);
        }
        for (block, data) in (offset..).step_by(BLOCK_BYTES).zip(data.chunks(BLOCK_BYTES)) {
            self.put((ino, block), 0, data);
        }
    }

    /// Takes notice of a write at an offset, or at the end.
    pub(super) fn write(&mut self, ino: Ino, offset: Option<u64>, mut data: &[u8]) {
        let end = self.ends.get(&ino).copied();
        // An end that is not known lies beyond all blocks.
        let Some(offset) = offset.or(end) else { return };
        if let Some(end) = end {
            self.ends.insert(ino, end.max(offset + data.len() as u64));
        }
        let is_kept = data.len() <= PIECE_BYTES_MAX;
        for (block, part) in parts(offset, data.len()) {
            let (piece, rest) = data.split_at(part.len());
            let is_whole = part.len() == BLOCK_BYTES || end.is_some_and(|end| end <= block);
            if is_kept && is_whole || self.blocks.contains_key(&(ino, block)) {
                self.put((ino, block), part.start, piece);
            }
            data = rest;
        }
    }

    /// A file's size, if that is known.
    pub(super) fn end(&self, ino: Ino) -> Option<u64> {
        self.ends.get(&ino).copied()
    }

    /// Whether who begins to read a file finds something here.
    pub(super) fn has_start(&self, ino: Ino) -> bool {
        self.end(ino) == Some(0) || self.blocks.contains_key(&(ino, 0))
    }

    /// A file is empty.
    pub(super) fn begin(&mut self, ino: Ino) {
        self.ends.insert(ino, 0);
    }

    /// Nothing is known of a file any more.
    pub(super) fn forget(&mut self, ino: Ino) {
        self.ends.remove(&ino);
        self.remove((ino, 0)..=(ino, u64::MAX));
    }

    /// The same of several.
    pub(super) fn forget_all(&mut self, files: Range<Ino>) {
        self.remove((files.start, 0)..(files.end, 0));
        self.ends.extract_if(files, |_, _| true).for_each(drop);
    }

    fn remove(&mut self, keys: impl RangeBounds<(Ino, u64)>) {
        let gone = self.blocks.extract_if(keys, |_, _| true);
        self.bytes -= gone.map(|(_, block)| BLOCK_EXTRA_BYTES + block.capacity()).sum::<usize>();
    }

    /// Changes a block, one of zeros if it was not here.
    fn put(&mut self, key: (Ino, u64), at: usize, data: &[u8]) {
        let block = self.blocks.entry(key).or_insert_with(|| {
            self.bytes += BLOCK_EXTRA_BYTES;
            Vec::new()
        });
        let (before, end) = (block.capacity(), at + data.len());
        block.resize(block.len().max(end), 0);
        block[at..end].copy_from_slice(data);
        self.bytes += block.capacity() - before;
        while self.bytes > BYTES_MAX {
            let later = self.hand.and_then(|hand| self.blocks.range(hand..).next());
            let Some((&next, _)) = later.or(self.blocks.first_key_value()) else { return };
            self.hand = Some(next);
            self.remove(next..=next);
        }
    }
}

/// The blocks in which so many bytes from an offset lie, and where in each.
fn parts(offset: u64, mut left: usize) -> impl Iterator<Item = (u64, Range<usize>)> {
    let mut within = usize::try_from(offset % BLOCK).unwrap_or_default();
    (offset - offset % BLOCK..).step_by(BLOCK_BYTES).map_while(move |block| {
        let from = std::mem::take(&mut within);
        let bytes = left.min(BLOCK_BYTES - from);
        left -= bytes;
        (bytes > 0).then_some((block, from..from + bytes))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCKS_MAX: usize = BYTES_MAX / (BLOCK_EXTRA_BYTES + BLOCK_BYTES);
    use proptest::prelude::*;

    const FILE: Ino = Ino(7);

    fn part(file: &[u8], (offset, size): (u64, u32)) -> Vec<u8> {
        file.iter().skip(usize::try_from(offset).unwrap()).take(size as usize).copied().collect()
    }

    #[test]
    fn so_many_blocks_are_kept() {
        let mut blocks = Blocks::default();
        blocks.begin(FILE);
        (0..2 * BLOCKS_MAX).for_each(|_| blocks.write(FILE, None, &[1; BLOCK_BYTES]));
        assert_eq!(blocks.blocks.len(), BLOCKS_MAX);
        assert_eq!(blocks.read(FILE, 2 * BLOCKS_MAX as u64 * BLOCK - 1, 9), Some(vec![1]));
    }

    #[test]
    fn large_reads_are_kept_only_if_they_come_again_soon() {
        const LARGE: u32 = 500_000;
        let mut blocks = Blocks::default();
        let mut is_kept =
            |piece| blocks.around(FILE, piece as u64 * u64::from(LARGE), LARGE).is_some();
        assert!(!(0..=PASSED_MAX).chain(0..=PASSED_MAX).any(&mut is_kept));
        assert!(is_kept(PASSED_MAX));
    }

    proptest! {
        #[test]
        fn what_is_read_is_what_the_file_has(
            length in 0..60_000_usize,
            steps in proptest::collection::vec((0..4_u8, 0..100_000_u32, 1..40_000_u32, 1..255_u8), 0..40),
        ) {
            let (mut blocks, mut file) = (Blocks::default(), vec![255; length]);
            for (step, offset, size, byte) in steps {
                if step < 2 {
                    let at = if step == 0 { file.len() } else { offset as usize };
                    file.resize(file.len().max(at + size as usize), 0);
                    file[at..][..size as usize].fill(byte);
                    blocks.write(FILE, (step == 1).then_some(offset.into()), &vec![byte; size as usize]);
                } else if let Some(data) = blocks.read(FILE, offset.into(), size) {
                    prop_assert!(data == part(&file, (offset.into(), size)));
                } else {
                    let asked = blocks.around(FILE, offset.into(), size).expect("little");
                    blocks.fill(FILE, asked, &part(&file, asked));
                    let is_within = (offset as usize) < file.len();
                    prop_assert!(!is_within || blocks.read(FILE, offset.into(), size).is_some());
                }
            }
        }
    }
}
