//! pwritev2(2) whose flags hold on the fabric's file systems, too ([`tree::AT_END`]).

use crate::Result;
use dunix_guest_abi::tree;
use rustix::io::{ReadWriteFlags, pwritev2};
use std::io::IoSlice;
use std::os::fd::{AsRawFd, BorrowedFd};

/// Writes to a file with `RWF_*` flags; an offset of all ones is the description's own.
///
/// # Errors
/// Those of pwritev2(2).
pub fn write(file: BorrowedFd<'_>, data: &[u8], offset: u64, flags: u32) -> Result<usize> {
    let is_aimed = tree::aim_of(flags.into()).is_some_and(|aim| tell(file, aim));
    let flags = ReadWriteFlags::from_bits_retain(flags);
    let written = pwritev2(file, &[IoSlice::new(data)], offset, flags);
    if is_aimed {
        tell(file, tree::AS_OPENED);
    }
    written
}

/// Says whether the file system knows the request.
fn tell(file: BorrowedFd<'_>, request: u32) -> bool {
    // SAFETY: no memory is named.
    unsafe { libc::syscall(libc::SYS_ioctl, file.as_raw_fd(), request, 0_usize) == 0 }
}
