//! Reads of files into memory that nobody has filled with zeros first.

use crate::{Errno, Result, check};
use rustix::io::ReadWriteFlags;
use std::os::fd::{AsRawFd, BorrowedFd};

/// Appends at most so many bytes of a file from an offset on; returns how many.
///
/// # Errors
/// Those of preadv2(2).
pub fn read_at(
    file: BorrowedFd<'_>,
    offset: u64,
    most: usize,
    flags: ReadWriteFlags,
    into: &mut Vec<u8>,
) -> Result<usize> {
    let offset = i64::try_from(offset).map_err(|_| Errno::INVAL)?;
    into.reserve_exact(most);
    let room =
        libc::iovec { iov_base: into.spare_capacity_mut().as_mut_ptr().cast(), iov_len: most };
    let (file, flags) = (file.as_raw_fd(), flags.bits().cast_signed());
    // SAFETY: the kernel writes only to the room, which has just been reserved.
    let read = unsafe { libc::preadv2(file, &raw const room, 1, offset, flags) };
    let read = usize::try_from(check(read as i64)?).map_err(|_| Errno::IO)?;
    // SAFETY: the kernel has filled so many bytes of the room.
    unsafe { into.set_len(into.len() + read) };
    Ok(read)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::{MemfdFlags, memfd_create};
    use std::os::fd::AsFd;

    #[test]
    fn no_more_is_appended_than_is_wanted_and_there() {
        let file = memfd_create("file", MemfdFlags::CLOEXEC).unwrap();
        rustix::io::write(&file, b"abcdef").unwrap();
        let mut data = Vec::with_capacity(8);
        for (offset, most, read) in
            [(0, 2, Ok(2)), (3, 99, Ok(3)), (6, 1, Ok(0)), (u64::MAX, 1, Err(Errno::INVAL))]
        {
            assert_eq!(
                read_at(file.as_fd(), offset, most, ReadWriteFlags::empty(), &mut data),
                read
            );
        }
        assert_eq!(data, b"abdef");
    }
}
