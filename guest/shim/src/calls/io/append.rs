//! pwritev2(2) with `RWF_APPEND` or `RWF_NOAPPEND`: FUSE passes neither on, so the file system is told beside the call ([`tree::AT_END`]).
//!
//! `O_APPEND` for the time of the call would hold for all who share the description; to close a second one would end the process's locks.
//!
//! The kernel leaves the offset of an append by the size that it has heard of last. If that was wrong, the daemon has a signal wait for the
//! write's return, and the offset is [set right](follow_append).
//!
//! Invariant: no handler and no move comes between these calls.

use crate::calls::fs::{entries, status};
use crate::host;
use core::sync::atomic::{AtomicU64, Ordering};
use dunix_guest_abi::tree;
use dunix_shim_core::fcntl::{F_GETFL, O_APPEND, SEEK_DATA};
use dunix_shim_core::io::Io;
use dunix_shim_core::nr;

/// How many offsets were set right.
static FOLLOWED: AtomicU64 = AtomicU64::new(0);

/// Makes such a call on a description of this node, and returns its raw result. `None`: it is another call, or of no volume's file.
pub(crate) fn try_write(number: u64, args: [u64; 6]) -> Option<i64> {
    let aim = tree::aim_of(args[5])
        .filter(|_| number == nr::PWRITEV2 && status::is_of_volume(args[0]))?;
    tell(args[0], aim);
    // SAFETY: the guest's own call, which no handler interrupts on a file.
    let result = unsafe { host::call(number, args) };
    let result = result.map_or_else(|error| error.as_result(), u64::cast_signed);
    if tell(args[0], tree::AS_OPENED) != 0 {
        follow_append(number, args, result);
    }
    Some(result)
}

/// If a call that has just ended with `result` was an append that moves the offset, puts that behind its bytes ([`tree::APPENDED`]).
#[inline(never)] // Its room would be on the stack of every call.
pub(crate) fn follow_append(number: u64, args: [u64; 6], result: i64) {
    let fd = args[0];
    let is_opened_so = || {
        // SAFETY: no effect.
        let flags = unsafe { host::call(nr::FCNTL, [fd, F_GETFL, 0, 0, 0, 0]) };
        flags.is_ok_and(|flags| flags & O_APPEND != 0)
    };
    if let Some(Io { writes: true, offset: None, flags, .. }) = Io::of(number, &args)
        && result > 0
        && status::has_volumes()
        && tree::appends(flags, is_opened_so)
        && status::is_of_volume(fd)
        && entries::seek(fd, tree::APPENDED, SEEK_DATA).is_ok()
        && FOLLOWED.fetch_add(1, Ordering::Relaxed).is_multiple_of(tree::APPENDS_PER_LOOK)
    {
        let _ = host::fstat(fd);
    }
}

/// What is wrong with the descriptor, the write says.
fn tell(fd: u64, request: u32) -> u64 {
    // SAFETY: no memory is named.
    unsafe { host::call(nr::IOCTL, [fd, request.into(), 0, 0, 0, 0]) }.unwrap_or(0)
}
