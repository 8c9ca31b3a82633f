//! Ranges of memory that a guest names, and the reserved one, which is not the guest's: to it, nothing is there; and which
//! calls mark memory in a way that `/proc/PID/maps` does not show.

use crate::nr;
use dunix_guest_abi::layout::{BASE, END};

/// `MADV_DONTNEED`.
pub const MADV_DONTNEED: u32 = 4;
/// `MADV_FREE`.
pub const MADV_FREE: u32 = 8;
/// `MADV_POPULATE_READ`.
pub const MADV_POPULATE_READ: u32 = 22;
/// `MADV_POPULATE_WRITE`.
pub const MADV_POPULATE_WRITE: u32 = 23;
/// `MADV_GUARD_INSTALL`.
pub const MADV_GUARD_INSTALL: u32 = 102;
/// `MAP_DROPPABLE`, `MAP_GROWSDOWN`, `MAP_LOCKED`.
pub const MARKING_FLAGS: u32 = 0x8 | 0x100 | 0x2000;

/// Whether a call may leave a mark on memory that only `/proc/PID/smaps` shows, and that means something: mmap(2) may leave
/// hints for the kernel besides.
#[must_use]
pub fn leaves_mark(number: u64, args: &[u64; 6]) -> bool {
    /// `MADV_NORMAL`, `_WILLNEED`, `_DONTNEED`, `_FREE`, `_REMOVE`, `_COLD` to `_COLLAPSE`, and those of guard regions.
    const fn is_about_pages(advice: u64) -> bool {
        matches!(advice & 0xffff_ffff, 0 | 3 | 4 | 8 | 9 | 20..=25 | 102 | 103)
    }
    match number {
        nr::MMAP => args[3] & u64::from(MARKING_FLAGS) != 0,
        nr::MADVISE => !is_about_pages(args[2]),
        nr::MLOCK | nr::MLOCK2 | nr::MLOCKALL | nr::PKEY_ALLOC => true,
        _ => false,
    }
}

/// Pages that the host maps (x86-64).
const PAGE: u64 = 4096;

/// The parts of a range below and above the reserved range, as address and length, if it meets that; `None`
/// if it does not, or is no range: the host says what is wrong with it.
#[must_use]
pub fn outside(start: u64, length: u64) -> Option<[Option<(u64, u64)>; 2]> {
    let end = start.checked_add(length.checked_next_multiple_of(PAGE)?)?;
    if length == 0 || !start.is_multiple_of(PAGE) || end <= BASE || start >= END {
        return None;
    }
    let below = (start < BASE).then(|| (start, BASE - start));
    let above = (end > END).then(|| (END, end - END));
    Some([below, above])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_lies_around_the_reserved_range_is_the_guests() {
        let all = BASE + (1 << 40);
        assert_eq!(outside(0, all), Some([Some((0, BASE)), Some((END, all - END))]));
        assert_eq!(outside(BASE, END - BASE), Some([None, None]));
        assert_eq!(outside(BASE - PAGE, 1), None);
        assert_eq!(outside(BASE - PAGE, PAGE + 1), Some([Some((BASE - PAGE, PAGE)), None]));
        assert_eq!(outside(END - PAGE, 2 * PAGE), Some([None, Some((END, PAGE))]));
        assert_eq!(outside(END, PAGE), None);
    }

    #[test]
    fn what_is_said_of_memory_for_good_leaves_a_mark() {
        let advised = |advice| leaves_mark(nr::MADVISE, &[0, 0, advice, 0, 0, 0]);
        assert!(advised(10) && advised(14) && !advised(4) && !advised(8) && !advised(21));
        let mapped = |flags| leaves_mark(nr::MMAP, &[0, 0, 3, flags, 0, 0]);
        assert!(mapped(0x2022) && mapped(0x28) && !mapped(0x2_0022));
        assert!(leaves_mark(nr::MLOCKALL, &[0; 6]) && !leaves_mark(nr::MUNMAP, &[!0; 6]));
    }

    #[test]
    fn what_is_no_range_is_the_hosts_to_refuse() {
        assert_eq!(outside(BASE, 0), None);
        assert_eq!(outside(BASE + 1, PAGE), None);
        assert_eq!(outside(0, u64::MAX), None);
        assert_eq!(outside(BASE, u64::MAX - PAGE), None);
    }
}
