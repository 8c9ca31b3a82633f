//! close(2) of a relayed connection of TCP with a time to linger (socket(7), `SO_LINGER`). A signal or a move ends the wait, and is no error.

use super::socket::{domain_at_home, domain_of};
use crate::arch::gadget::{self, NOT_BEGUN, Request};
use crate::calls::Answer;
use crate::doorbell::{node_facts, ring};
use crate::process::has_connections;
use crate::thread::Thread;
use crate::{host, park};
use core::sync::atomic::Ordering;
use dunix_guest_abi::doorbell::OP_LINGERS;
use dunix_shim_core::io::FIONREAD;
use dunix_shim_core::nr;
use dunix_shim_core::signal::SigSet;
use dunix_shim_core::socket::{AF_UNIX, SO_LINGER, SOL_SOCKET};

/// The first and the longest pause between questions to the daemon.
const FIRST_PAUSE_NS: i64 = 500_000;
const PAUSE_NS_MAX: i64 = 50_000_000;

/// Whether a descriptor may be such a connection.
pub(crate) fn may_be(fd: u64) -> bool {
    has_connections()
        && node_facts().has_lingering.load(Ordering::Acquire) != 0
        && seconds_of(fd) != 0
}

/// The time of a socket of unix(7); 0: it has none, or is none.
pub(super) fn seconds_of(fd: u64) -> u32 {
    let (mut linger, mut bytes) = ([0_u32; 2], size_of::<[u32; 2]>());
    let args = [fd, SOL_SOCKET, SO_LINGER, (&raw mut linger) as u64, (&raw mut bytes) as u64, 0];
    // SAFETY: writes both, with their sizes.
    let _ = unsafe { host::call(nr::GETSOCKOPT, args) };
    let [is_on, seconds] = core::hint::black_box(linger);
    if is_on != 0 && domain_of(fd) == Ok(AF_UNIX) { seconds } else { 0 }
}

/// Closes a descriptor that [may be](may_be) one.
pub(crate) fn close(thread: &Thread, mask: SigSet, fd: u64) -> Answer {
    let (parks, has_waited) = (park::count(), thread.has_waited.get());
    let is_tcp = domain_at_home(thread, mask, fd).is_ok_and(|domain| domain != AF_UNIX);
    thread.has_waited.set(has_waited);
    if park::count() != parks {
        return Answer::Return(NOT_BEGUN);
    }
    let (true, Ok(socket)) = (is_tcp && !ends_at_once(fd), host::identity(fd)) else {
        return Answer::PassOn;
    };
    let (seconds, began, mut pause) = (i64::from(seconds_of(fd)), host::now(), FIRST_PAUSE_NS);
    host::close(host::int_arg(fd));
    while host::now().since(began).as_timeval()[0] < seconds
        && !thread.has_signal(mask)
        && ring(OP_LINGERS, [socket.dev, socket.ino, 0, 0]) == Ok(1)
    {
        let span = [0, pause];
        let sleep =
            Request { mask, nr: nr::NANOSLEEP, args: [span.as_ptr() as u64, 0, 0, 0, 0, 0] };
        // SAFETY: reads the span.
        let slept = unsafe { gadget::interruptible(&sleep) };
        if slept != 0 {
            break;
        }
        pause = (pause * 2).min(PAUSE_NS_MAX);
    }
    Answer::Return(0)
}

/// Whether it has hung up, or has unread bytes, for which TCP resets.
fn ends_at_once(fd: u64) -> bool {
    // `struct pollfd`, without events.
    let (mut member, mut unread) = ([host::uint_arg(fd), 0], 0_u32);
    // SAFETY: they write these two, and do not wait.
    let ready = unsafe {
        let _ = host::call(nr::IOCTL, [fd, FIONREAD.into(), (&raw mut unread) as u64, 0, 0, 0]);
        host::call(nr::POLL, [(&raw mut member) as u64, 1, 0, 0, 0, 0])
    };
    ready != Ok(0) || core::hint::black_box(unread) != 0
}
