//! Files of memory whose pages other nodes have mapped, and calls of this node that read or write them without mapping them.
//!
//! The host's file lacks the pages that are elsewhere, so the daemon makes these calls, while it holds all pages here. Which file is
//! spread only the daemon knows. While any is, the shim notes the descriptors of memory that it comes by, and forgets those of which
//! the daemon says no. Who has one when its file is spread parks once.

use super::descriptor::TRACKED;
use crate::doorbell::node_facts;
use crate::host;
use crate::process::{Process, has_daemon};
use core::sync::atomic::Ordering;
use dunix_shim_core::fcntl::F_GET_SEALS;
use dunix_shim_core::io::Io;
use dunix_shim_core::nr;

/// Whether other nodes may use pages of files of this one.
pub(super) fn may_be_any() -> bool {
    has_daemon() && node_facts().has_spread_files.load(Ordering::Acquire) != 0
}

/// Whether a descriptor may be of such a file.
pub(super) fn may_be(process: &Process, fd: i32) -> bool {
    process.spread.has(fd) && may_be_any()
}

/// Whether a call may read or write such a file.
pub(super) fn may_use(process: &Process, number: u64, args: &[u64; 6]) -> bool {
    may_be(process, host::int_arg(args[0])) && Io::of(number, args).is_some()
}

/// Looks at a descriptor that the process has come by.
pub(super) fn note(process: &Process, fd: i32) {
    // SAFETY: only asks. No other files have seals.
    let is_memory =
        || unsafe { host::call(nr::FCNTL, [host::fd_arg(fd), F_GET_SEALS, 0, 0, 0, 0]) }.is_ok();
    if may_be_any() && !process.remote.has(fd) && is_memory() {
        process.spread.insert(fd);
        // Without it, calls with an offset are native.
        let _ = crate::filter::widen();
    }
}

/// Looks at all of them: the process has a new program, or has parked.
pub(crate) fn note_all(process: &Process) {
    if may_be_any() {
        (0..TRACKED.cast_signed()).for_each(|fd| note(process, fd));
    }
}
