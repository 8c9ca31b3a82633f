//! Files that are cut by a path (truncate(2), `O_TRUNC`), and may be [spread].
//!
//! Only the host knows where a path leads, and whether the caller may. So it cuts, and before the call returns the daemon takes the pages from
//! other nodes: it does so for any ftruncate(2) of a file that has become shorter, also one that fails.

use super::{descriptor, remote, spread};
use crate::arch::gadget::Request;
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::thread::Thread;
use dunix_shim_core::fcntl::{O_PATH, O_TRUNC};
use dunix_shim_core::nr;
use dunix_shim_core::signal::DEAF;

/// Whether a call that opens a file empties it.
pub(super) fn empties(number: u64, args: [u64; 6]) -> bool {
    let flags = match number {
        nr::OPEN => args[1],
        nr::OPENAT => args[2],
        nr::OPENAT2 => guest::read::<u64>(GuestAddr(args[2])).unwrap_or(0),
        _ => return number == nr::CREAT,
    };
    flags & O_TRUNC != 0
}

/// After a call that has opened `fd`.
pub(super) fn after_open(thread: &Thread, request: &Request, fd: i32) {
    if spread::may_be(thread.process(), fd) && empties(request.nr, request.args) {
        tell(thread, fd);
    }
}

/// After any other call with a path.
pub(super) fn after_call(thread: &Thread, request: &Request, result: i64) {
    if request.nr != nr::TRUNCATE || result != 0 || !spread::may_be_any() {
        return;
    }
    let args = [host::AT_FDCWD, request.args[0], O_PATH | host::O_CLOEXEC, 0, 0, 0];
    // SAFETY: looks the call's own path up. A handle breaks no lease and ends no lock.
    if let Ok(handle) = unsafe { host::call(nr::OPENAT, args) } {
        let handle = host::int_arg(handle);
        tell(thread, handle);
        descriptor::close(thread.process(), handle);
    }
}

#[inline(never)] // It asks the daemon in turn.
fn tell(thread: &Thread, fd: i32) {
    // No length: what others have written since stays.
    remote::attempt(thread, DEAF, nr::FTRUNCATE, [host::fd_arg(fd), u64::MAX, 0, 0, 0, 0]);
}
