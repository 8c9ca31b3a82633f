//! pwritev2(2) with `RWF_APPEND` or `RWF_NOAPPEND`: FUSE passes neither on, so the file system is told beside the call ([`tree::AT_END`]).
//!
//! `O_APPEND` for the time of the call would hold for all who share the description; to close a second one would end the process's locks.
//!
//! Invariant: no handler and no move comes between the three calls.

use super::status;
use crate::host;
use dunix_guest_abi::tree;
use dunix_shim_core::nr;

/// Makes such a call on a description of this node, and returns its raw result. `None`: it is another call, or of no volume's file.
pub(super) fn try_write(number: u64, args: [u64; 6]) -> Option<i64> {
    let aim = tree::aim_of(args[5])
        .filter(|_| number == nr::PWRITEV2 && status::is_of_volume(args[0]))?;
    tell(args[0], aim);
    // SAFETY: the guest's own call, which no handler interrupts on a file.
    let result = unsafe { host::call(number, args) };
    tell(args[0], tree::AS_OPENED);
    Some(result.map_or_else(|error| error.as_result(), u64::cast_signed))
}

/// What is wrong with the descriptor, the write says.
fn tell(fd: u64, request: u32) {
    // SAFETY: no memory is named.
    let _ = unsafe { host::call(nr::IOCTL, [fd, request.into(), 0, 0, 0, 0]) };
}
