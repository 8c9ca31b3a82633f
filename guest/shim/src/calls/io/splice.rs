//! splice(2) from a socket of this node that has nothing yet.
//!
//! The kernel would keep the pipe locked while it waits, and whoever touches that waits with it, `O_NONBLOCK` or not: the daemon, too, if the other
//! end is used from afar, now or later. So the wait is made by poll(2), and the call anew after it.

use super::copy::{SPLICE_F_ALL, SPLICE_F_NONBLOCK};
use crate::arch::gadget::NOT_BEGUN;
use crate::calls::time::poll::{self, POLLIN, POLLOUT};
use crate::calls::time::timeouts;
use crate::host;
use crate::restart;
use crate::signal::deliver::INTERRUPTED;
use crate::thread::Thread;
use dunix_shim_core::fcntl::{F_GETFL, O_ACCMODE, O_NONBLOCK, O_RDONLY};
use dunix_shim_core::nr;
use dunix_shim_core::signal::SigSet;
use dunix_shim_core::socket::{SO_ACCEPTCONN, SO_PROTOCOL, SO_RCVLOWAT};
use dunix_shim_core::stat::FileType;

/// Whether a call may be such a one.
pub(crate) fn may_wait(number: u64, args: [u64; 6]) -> bool {
    let [from, from_at, _, to_at, count, _] = args;
    number == nr::SPLICE
        && (from_at, to_at) == (0, 0)
        && count != 0
        && ready(from, POLLIN) == Some(0)
        && status(from).is_some_and(|flags| flags & O_NONBLOCK == 0)
        && is_a(from, FileType::Socket)
}

/// Waits in the kernel's place. `None`: that would not wait, or not for what poll(2) does.
#[inline(never)] // Its structures would be on the stack of every call.
pub(crate) fn try_wait(thread: &Thread, mask: SigSet, number: u64, args: [u64; 6]) -> Option<i64> {
    let (from, to, flags) = (args[0], args[2], u64::from(host::uint_arg(args[5])));
    let option = |name| timeouts::option::<u32>(thread, from, name);
    let is_plain = may_wait(number, args)
        && flags & !SPLICE_F_ALL == 0
        && is_a(to, FileType::Fifo)
        && timeouts::is_stream(thread, from)
        && timeouts::socket_span(thread, nr::READ, from).is_none()
        && (option(SO_ACCEPTCONN), option(SO_RCVLOWAT)) == (Some(0), Some(1));
    if !is_plain {
        return None;
    }
    let of_pipe = status(to).filter(|flags| flags & O_ACCMODE != O_RDONLY)?;
    let is_hasty = flags & SPLICE_F_NONBLOCK != 0 || of_pipe & O_NONBLOCK != 0;
    let (fd, events) = match ready(to, POLLOUT)? {
        0 if !is_hasty => (to, POLLOUT),
        // TCP goes by its own flag alone.
        POLLOUT if !is_hasty || option(SO_PROTOCOL) == Some(IPPROTO_TCP) => (from, POLLIN),
        _ => return None,
    };
    Some(match poll::wait_for(thread, mask, host::int_arg(fd), events, true) {
        INTERRUPTED => restart::anew_or_interrupted(thread),
        0.. => NOT_BEGUN,
        error => error,
    })
}

const IPPROTO_TCP: u32 = 6;

fn ready(fd: u64, events: u32) -> Option<u32> {
    let mut member = [host::uint_arg(fd), events];
    // SAFETY: writes the member only, and does not wait.
    match unsafe { host::call(nr::POLL, [member.as_mut_ptr() as u64, 1, 0, 0, 0, 0]) } {
        // A signal is told of only if nothing is ready.
        Err(error) if error.as_result() != INTERRUPTED => None,
        _ => Some(member[1] >> 16),
    }
}

fn status(fd: u64) -> Option<u64> {
    // SAFETY: asks only.
    unsafe { host::call(nr::FCNTL, [fd, F_GETFL, 0, 0, 0, 0]) }.ok()
}

fn is_a(fd: u64, kind: FileType) -> bool {
    host::fstat(fd).is_ok_and(|stat| stat.file_type() == kind)
}
