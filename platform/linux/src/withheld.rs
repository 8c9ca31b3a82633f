//! A write whose end the kernel cannot fetch, so that a device acts on its beginning alone.

use crate::{Errno, Result, check};
use std::os::fd::{AsRawFd, BorrowedFd};

/// Writes a message whose last byte counts for its length, but is at no address.
///
/// # Errors
/// Those of writev(2) but `EFAULT`; `EINVAL` for an empty message.
pub fn write_but_last(device: BorrowedFd<'_>, message: &[u8]) -> Result<()> {
    let (_, given) = message.split_last().ok_or(Errno::INVAL)?;
    let parts = [
        libc::iovec { iov_base: given.as_ptr().cast_mut().cast(), iov_len: given.len() },
        libc::iovec { iov_base: core::ptr::null_mut(), iov_len: 1 },
    ];
    // SAFETY: the kernel only reads the parts, and checks their addresses.
    let written =
        unsafe { libc::syscall(libc::SYS_writev, device.as_raw_fd(), parts.as_ptr(), parts.len()) };
    match check(written) {
        Ok(_) | Err(Errno::FAULT) => Ok(()),
        Err(errno) => Err(errno),
    }
}
