//! pwritev2(2) whose flags hold on the fabric's file systems, too ([`tree::AT_END`]), and appends that leave the offset at their end there ([`tree::APPENDED`]).

use crate::Result;
use dunix_guest_abi::tree;
use rustix::fs::{OFlags, SeekFrom, fcntl_getfl, fstat, seek};
use rustix::io::{ReadWriteFlags, pwritev2};
use std::io::IoSlice;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::sync::atomic::{AtomicU64, Ordering};

/// How often this process was [prompted](prompt).
static PROMPTS: AtomicU64 = AtomicU64::new(0);
/// How many offsets it has set right.
static FOLLOWED: AtomicU64 = AtomicU64::new(0);

/// Writes to a file with `RWF_*` flags; an offset of all ones is the description's own.
///
/// # Errors
/// Those of pwritev2(2).
pub fn write(file: BorrowedFd<'_>, data: &[u8], offset: u64, flags: u32) -> Result<usize> {
    let is_aimed = tree::aim_of(flags.into()).is_some_and(|aim| tell(file, aim));
    let write =
        || pwritev2(file, &[IoSlice::new(data)], offset, ReadWriteFlags::from_bits_retain(flags));
    let written = if offset == u64::MAX { advancing(file, flags, write) } else { write() };
    if is_aimed {
        tell(file, tree::AS_OPENED);
    }
    written
}

/// Makes a write with these `RWF_*` flags that moves the description's offset.
///
/// # Errors
/// Those of the write.
pub fn advancing(
    file: BorrowedFd<'_>,
    flags: u32,
    write: impl FnOnce() -> Result<usize>,
) -> Result<usize> {
    let prompts = PROMPTS.load(Ordering::SeqCst);
    let written = write()?;
    let is_opened_so = || fcntl_getfl(file).is_ok_and(|own| own.contains(OFlags::APPEND));
    if written > 0
        && PROMPTS.load(Ordering::SeqCst) != prompts
        && tree::appends(flags.into(), is_opened_so)
        && seek(file, SeekFrom::Data(tree::APPENDED)).is_ok()
        && FOLLOWED.fetch_add(1, Ordering::Relaxed).is_multiple_of(tree::APPENDS_PER_LOOK)
    {
        let _ = fstat(file);
    }
    Ok(written)
}

/// Says that an append which some thread of this process is [making](advancing) ends elsewhere than the kernel believes.
pub fn prompt() {
    PROMPTS.fetch_add(1, Ordering::SeqCst);
}

/// Says whether the file system knows the request.
fn tell(file: BorrowedFd<'_>, request: u32) -> bool {
    // SAFETY: no memory is named.
    unsafe { libc::syscall(libc::SYS_ioctl, file.as_raw_fd(), request, 0_usize) == 0 }
}
