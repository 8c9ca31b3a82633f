//! A wait that a signal has ended looks once more at what it waited for.
//!
//! The kernel looks at the object first, and then for signals: who is written to and then signalled never sees `EINTR`. But here the signal is
//! first for who has stood still for a move while both came, and it may overtake the word of a home or of a file's authority.
//!
//! ```text
//! poll, select, epoll, locks: the same call without waiting; what it finds is the result
//! recv, send:                 the same if the socket is ready, which says nothing of a datagram's receiver
//! read, accept, write:        if the descriptor is ready, the call is made anew after the handler
//! ```
//! Refuses: what is still on its way in a relay.

use super::overrun::SI_TIMER;
use super::poll::{self, POLLERR, POLLHUP, POLLIN, POLLOUT};
use super::timeouts;
use crate::arch::frame::Context;
use crate::arch::gadget::NOT_BEGUN;
use crate::calls::io::copy::PIPE_BUF;
use crate::calls::io::remote;
use crate::calls::locks::flock::LOCK_NB;
use crate::calls::{Answer, dispatch};
use crate::host;
use crate::park;
use crate::signal::deliver::INTERRUPTED;
use crate::signal::mask;
use crate::thread::Thread;
use dunix_guest_abi::signal::SI_KERNEL;
use dunix_shim_core::fcntl::{F_OFD_SETLK, F_OFD_SETLKW, F_SETLK, F_SETLKW};
use dunix_shim_core::signal::{DEAF, SIGTTIN, SIGTTOU};
use dunix_shim_core::socket::MSG_DONTWAIT;
use dunix_shim_core::stat::FileType;
use dunix_shim_core::{Errno, nr};

/// Most descriptors of other nodes whose homes are asked, one after the other.
const ASKED_MAX: usize = 64;

/// The result of the call behind `context` in place of `EINTR`, if it need not have waited; [`NOT_BEGUN`] if the guest is to make it anew.
#[inline(never)] // It would lie in the text that every child runs.
pub(crate) fn instead(thread: &Thread, context: &Context) -> Option<i64> {
    let info = thread.first_noted().filter(|_| !thread.has_traced_registers())?;
    // Those are the answer of a terminal, whatever it has.
    if matches!(info.signal.unsigned_abs(), SIGTTIN | SIGTTOU) {
        return None;
    }
    let (number, mut args) = context.call();
    let [a, b, c, ..] = args;
    let found = match (number, u64::from(host::uint_arg(b))) {
        (nr::FLOCK, _) => {
            args[1] |= LOCK_NB;
            return at_once(thread, context, number, args).filter(|&result| result == 0);
        }
        (nr::FCNTL, command @ (F_SETLKW | F_OFD_SETLKW)) => {
            args[1] = if command == F_SETLKW { F_SETLK } else { F_OFD_SETLK };
            return at_once(thread, context, number, args).filter(|&result| result == 0);
        }
        (nr::EPOLL_WAIT | nr::EPOLL_PWAIT | nr::EPOLL_PWAIT2, _) => {
            ask_homes(thread, info.code);
            // SAFETY: the guest's own call, which does not wait.
            unsafe { host::call(nr::EPOLL_WAIT, [a, b, c, 0, 0, 0]) }.ok()?.cast_signed()
        }
        _ if poll::is_one(number) => {
            ask_homes(thread, info.code);
            poll::look_now(thread, number, args)?
        }
        _ if !is_ready(thread, number, args)? => return None,
        _ => {
            let Some(at) = timeouts::flags_at(number) else { return Some(NOT_BEGUN) };
            args[at] |= MSG_DONTWAIT;
            return at_once(thread, context, number, args);
        }
    };
    (found > 0).then(|| mask::shut_out(thread)).map(|()| found)
}

/// The result of a call that is told not to wait; `None` if it would have.
fn at_once(thread: &Thread, context: &Context, number: u64, args: [u64; 6]) -> Option<i64> {
    loop {
        let parks = park::count();
        let result = match dispatch(thread, &mut Context { mask: DEAF, ..*context }, number, args) {
            Answer::Return(result) => result,
            Answer::PassOn => {
                // SAFETY: the guest's own call, which does not wait.
                unsafe { host::call(number, args) }.map_or_else(Errno::as_result, u64::cast_signed)
            }
            _ => return None,
        };
        if result != NOT_BEGUN || park::count() == parks {
            let is_none = [NOT_BEGUN, INTERRUPTED, Errno::EAGAIN.as_result()].contains(&result);
            return (!is_none).then_some(result);
        }
    }
}

/// Makes placeholders as ready as their objects: a home's answer brings that along. A timer's signal comes after nothing that is on its way.
fn ask_homes(thread: &Thread, code: i32) {
    if !matches!(code, SI_TIMER | SI_KERNEL) {
        for fd in thread.process().remote.all().take(ASKED_MAX) {
            let _ = remote::look(thread, DEAF, fd, POLLIN);
        }
    }
}

/// Whether a call on one descriptor would end at once; `None` if poll(2) cannot tell.
fn is_ready(thread: &Thread, number: u64, args: [u64; 6]) -> Option<bool> {
    let events = match number {
        nr::READ | nr::READV | nr::RECVFROM | nr::RECVMSG | nr::ACCEPT | nr::ACCEPT4 => POLLIN,
        nr::WRITE | nr::SENDTO if args[2] <= PIPE_BUF => POLLOUT,
        nr::WRITE | nr::SENDTO | nr::WRITEV | nr::SENDMSG => 0,
        _ => return None,
    };
    // These may always seem ready.
    let kind = host::fstat(args[0]).ok()?.file_type();
    if matches!(kind, FileType::Regular | FileType::CharacterDevice) {
        return None;
    }
    let ready = remote::look(thread, DEAF, host::int_arg(args[0]), events).ok()?;
    Some(ready & (events | POLLERR | POLLHUP) != 0)
}
