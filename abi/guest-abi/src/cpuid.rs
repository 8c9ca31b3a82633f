//! The node's table of what `cpuid` answers, for dynamic linkers: on a virtual machine each leaves for the hypervisor, and they ask dozens of times.
//!
//! It has the answers of one processor. Where others would answer otherwise (their own numbers, the caches of a hybrid), that is one at which the
//! program could have begun. On a node with a baseline it has no more than that, and answers every `cpuid` of every file: those are made [`TRAP`].

use core::sync::atomic::AtomicU32;

/// The instruction.
pub const CPUID: [u8; 2] = [0x0f, 0xa2];
/// What stands in its place: `daa`, which raises `SIGILL` in 64 bits, and its own second byte.
pub const TRAP: [u8; 2] = [0x27, CPUID[1]];

/// A row of the table.
#[repr(C, align(32))]
pub struct Answer {
    /// eax, ebx, ecx and edx afterwards.
    pub registers: [AtomicU32; 4],
    /// eax before.
    pub leaf: AtomicU32,
    /// The bits of ecx that count: all or none.
    pub subleaf_mask: AtomicU32,
    /// What those are before.
    pub subleaf: AtomicU32,
}

/// Leaves that dynamic linkers ask for, among which are all that name instructions; the most frequent first, and how many of their subleaves; 0: ecx does not count.
const LEAVES: [(u32, u32); 16] = [
    (4, 5),
    (2, 0),
    (0x8000_0000, 0),
    (0x8000_0005, 0),
    (0x8000_0006, 0),
    (0x8000_001d, 4),
    (0, 0),
    (1, 0),
    (7, 2),
    (0xb, 2),
    (0xd, 8),
    (0x14, 1),
    (0x19, 1),
    (0x8000_0001, 0),
    (0x8000_0007, 0),
    (0x8000_0008, 0),
];

/// Rows of the table.
pub const ANSWERS: usize = 32;

/// Leaf and subleaf of each row.
pub fn questions() -> impl Iterator<Item = (u32, Option<u32>)> {
    LEAVES.into_iter().flat_map(|(leaf, subleaves)| {
        (0..subleaves.max(1)).map(move |subleaf| (leaf, (subleaves > 0).then_some(subleaf)))
    })
}

/// Whether the table has a row of this leaf.
#[inline]
#[must_use]
pub fn has_leaf(leaf: u32) -> bool {
    LEAVES.iter().any(|(known, _)| *known == leaf)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_has_a_question() {
        assert_eq!(questions().count(), ANSWERS);
    }
}
