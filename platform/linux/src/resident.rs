//! Files whose pages stay in memory (mlock(2)).

use crate::Result;
use rustix::mm::{MapFlags, ProtFlags, mlock, mmap};
use std::os::fd::BorrowedFd;

/// Keeps the first `bytes` of a file in memory until this process ends.
///
/// # Errors
/// Those of mmap(2) and mlock(2): `ENOMEM` or `EPERM` beyond `RLIMIT_MEMLOCK`.
pub fn keep(file: BorrowedFd<'_>, bytes: usize) -> Result<()> {
    // SAFETY: a new mapping at an address of the kernel's choice overlaps nothing, and nothing reads it.
    unsafe {
        let start = mmap(core::ptr::null_mut(), bytes, ProtFlags::READ, MapFlags::SHARED, file, 0)?;
        mlock(start, bytes)
    }
}
