//! Files that are cut by a path (truncate(2), `O_TRUNC`), and may be [spread] or at another node.
//!
//! Only the host knows where a path leads, and whether the caller may. So it cuts, and before the call returns the daemon takes the pages from
//! other nodes: it does so for any ftruncate(2) of a file that has become shorter, also one that fails. What comes home behind the file's end is
//! dropped, so whoever makes it longer meanwhile has them brought first.

use crate::arch::gadget::Request;
use crate::calls::Answer;
use crate::calls::io::{descriptor, remote};
use crate::calls::mm::spread;
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::thread::Thread;
use dunix_shim_core::fcntl::{O_CREAT, O_DIRECTORY, O_EXCL, O_PATH, O_TRUNC, SEEK_SET};
use dunix_shim_core::signal::DEAF;
use dunix_shim_core::{Errno, nr};

/// Whether a call that opens a file empties it.
pub(crate) fn empties(number: u64, args: [u64; 6]) -> bool {
    let flags = match number {
        nr::OPEN => args[1],
        nr::OPENAT => args[2],
        nr::OPENAT2 => guest::read::<u64>(GuestAddr(args[2])).unwrap_or(0),
        _ => return number == nr::CREAT,
    };
    flags & O_TRUNC != 0
}

/// Whether open(2) with these flags empties a regular file that is there already.
pub(crate) fn empties_existing(flags: u64) -> bool {
    const ONLY_NEW: u64 = O_CREAT | O_EXCL;
    flags & (O_TRUNC | O_PATH | O_DIRECTORY) == O_TRUNC && flags & ONLY_NEW != ONLY_NEW
}

/// Empties a file of another node that the process cannot go to, and [reopens](descriptor::reopen) it. The offset, which the duplicate
/// shares, goes to the start: else zeros would come before what is written. `EACCES` if `fd` is not open for writing.
#[inline(never)] // It asks the daemon in turn.
pub(super) fn reopen(thread: &Thread, fd: i32, flags: u64) -> Answer {
    if !descriptor::is_any_free() {
        return Answer::from(Err(Errno::EMFILE));
    }
    for (number, third) in [(nr::FTRUNCATE, 0), (nr::LSEEK, SEEK_SET)] {
        match remote::run(thread, DEAF, number, [host::fd_arg(fd), 0, third, 0, 0, 0]) {
            0 => {}
            result if result == Errno::EINVAL.as_result() => {
                return Answer::from(Err(Errno::EACCES));
            }
            result => return Answer::Return(result),
        }
    }
    descriptor::reopen(thread, fd, flags)
}

/// After a call that has opened `fd`.
pub(crate) fn after_open(thread: &Thread, request: &Request, fd: i32) {
    if spread::may_be(thread.process(), fd) && empties(request.nr, request.args) {
        tell(thread, fd);
    }
}

/// After any other call with a path.
pub(crate) fn after_call(thread: &Thread, request: &Request, result: i64) {
    if request.nr == nr::TRUNCATE && result == 0 {
        gather(thread, GuestAddr(request.args[0]));
    }
}

/// Has the pages of what a path leads to brought home, if that is spread and has been cut. The process may move meanwhile.
pub(crate) fn gather(thread: &Thread, path: GuestAddr) {
    if !spread::may_be_any() {
        return;
    }
    let args = [host::AT_FDCWD, path.0, O_PATH | host::O_CLOEXEC, 0, 0, 0];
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
