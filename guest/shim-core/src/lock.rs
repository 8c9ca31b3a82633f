//! Which bytes of a file a `struct flock` means (fcntl(2)), and which were granted.

use dunix_guest_abi::doorbell::{LOCK_OF_DESCRIPTION, LOCK_WRITE, LockWish};

/// Kinds of locks.
pub const F_RDLCK: i16 = 0;
/// Excludes everybody.
pub const F_WRLCK: i16 = 1;
/// None.
pub const F_UNLCK: i16 = 2;
/// From the file's beginning.
pub const SEEK_SET: i16 = 0;
/// From the offset.
pub const SEEK_CUR: i16 = 1;
/// From the file's end.
pub const SEEK_END: i16 = 2;

/// First and last byte.
pub type Place = (u64, u64);

/// The bytes of a lock whose start counts from `base`; `None` if the kernel refuses such a lock.
#[must_use]
pub fn place(kind: i16, base: i64, start: i64, length: i64) -> Option<Place> {
    if !matches!(kind, F_RDLCK | F_WRLCK | F_UNLCK) {
        return None;
    }
    let start = base.checked_add(start)?;
    let (first, last) = match length {
        0 => (start, i64::MAX),
        1.. => (start, start.checked_add(length - 1)?),
        _ => (start.checked_add(length)?, start.checked_sub(1)?),
    };
    Some((u64::try_from(first).ok()?, u64::try_from(last).ok()?))
}

/// `l_start` and `l_len` of such bytes, from the file's beginning.
#[must_use]
pub const fn start_and_length(first: u64, last: u64) -> (i64, i64) {
    let length = if last >= i64::MAX.cast_unsigned() { 0 } else { last - first + 1 };
    (first.cast_signed(), length.cast_signed())
}

/// `st_dev` and `st_ino`.
pub type File = (u64, u64);

/// How many grants are remembered; a further one takes the place of the oldest.
const GRANTS_MAX: usize = 24;

/// The latest locks that a process was granted.
#[derive(Debug)]
pub struct Grants {
    granted: [(File, LockWish); GRANTS_MAX],
    count: usize,
}

impl Grants {
    /// None.
    pub const NONE: Grants = Grants {
        granted: [((0, 0), LockWish { first: 0, last: 0, flags: 0, reserved: 0 }); GRANTS_MAX],
        count: 0,
    };

    /// Notes one.
    pub fn note(&mut self, file: File, wish: LockWish) {
        self.granted[self.count % GRANTS_MAX] = (file, wish);
        self.count += 1;
    }

    /// Whether one of them is the same owner's, and excludes all whom a wish would.
    #[must_use]
    pub fn cover(&self, file: File, wish: &LockWish) -> bool {
        self.granted.iter().take(self.count).any(|(of, granted)| {
            *of == file
                && (granted.first <= wish.first && wish.last <= granted.last)
                && (granted.flags ^ wish.flags) & LOCK_OF_DESCRIPTION == 0
                && wish.flags & !granted.flags & LOCK_WRITE == 0
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_those_that_the_kernel_takes() {
        let end = i64::MAX.cast_unsigned();
        assert_eq!(place(F_RDLCK, 0, 0, 0), Some((0, end)));
        assert_eq!(place(F_WRLCK, 10, 5, 1), Some((15, 15)));
        assert_eq!(place(F_WRLCK, 10, 0, -10), Some((0, 9)));
        assert_eq!(place(F_WRLCK, 10, 0, -11), None);
        assert_eq!(place(F_WRLCK, 0, -1, 5), None);
        assert_eq!(place(F_WRLCK, i64::MAX, 1, 1), None);
        assert_eq!(place(F_UNLCK, 0, i64::MAX, 2), None);
        assert_eq!(place(3, 0, 0, 1), None);
    }

    #[test]
    fn a_grant_covers_what_is_less() {
        let wish = |first, last, flags| LockWish { first, last, flags, reserved: 0 };
        let (mut grants, file) = (Grants::NONE, (1, 2));
        grants.note(file, wish(10, 19, LOCK_WRITE));
        grants.note(file, wish(30, 39, 0));
        for less in [wish(10, 19, LOCK_WRITE), wish(11, 12, 0), wish(39, 39, 0)] {
            assert!(grants.cover(file, &less) && !grants.cover((1, 3), &less), "{less:?}");
        }
        let others = wish(10, 19, LOCK_OF_DESCRIPTION);
        for more in [wish(9, 19, 0), wish(10, 20, 0), wish(30, 39, LOCK_WRITE), others] {
            assert!(!grants.cover(file, &more), "{more:?}");
        }
    }

    #[test]
    fn a_lock_to_the_end_has_no_length() {
        for (base, start, length) in [(0, 0, 0), (0, 7, 3), (9, -2, -4)] {
            let (first, last) = place(F_WRLCK, base, start, length).expect("a lock");
            let (start, length) = start_and_length(first, last);
            assert_eq!(place(F_WRLCK, 0, start, length), Some((first, last)));
        }
    }
}
