//! Calls that a signal interrupted: how each goes on, so that a move signal never shows.
//!
//! ```text
//!              kernel's answer to the signal          without a guest signal     a guest signal came
//! NOT_BEGUN    it came before the call                issue                      as it came first
//! ANEW         ERESTARTSYS, put back                  issue                      EINTR, or anew (SA_RESTART)
//! EINTR        never restarted by the kernel          issue, with the time left  EINTR
//! other        done, or a part of it (`is_cut`)       the caller's to complete   the result
//! ```
//! The move signal restarts what can be restarted, so it tells the second row from the third. A
//! guest signal that comes after a move signal finds the gadget shut; it is accepted when the call is
//! issued again, and [`Earlier`] remembers that the call had begun; [`Thread::has_waited`] does where it goes on in
//! another way, as here instead of at its home. No loop here has a limit of its own: each turn takes one signal of the daemon's.

use crate::arch::gadget::{self, ANEW, NOT_BEGUN, Request};
use crate::calls::io::remote::{self, Attempt};
use crate::calls::io::{append, copy, terminal};
use crate::calls::mm::ipc;
use crate::calls::net::socket;
use crate::calls::time::poll;
use crate::calls::time::timeouts::{self, Limit};
use crate::host;
use crate::park;
use crate::process::has_daemon;
use crate::signal::deliver::{self, INTERRUPTED};
use crate::thread::Thread;
use dunix_guest_abi::signal::MOVE_SIGNAL;
use dunix_shim_core::nr;
use dunix_shim_core::signal::SigSet;
use dunix_shim_core::time::Time;

/// A span that a call may wait, kept as the instant of its end while the call is issued again.
#[derive(Clone, Copy)]
pub(crate) struct Timeout {
    /// Which argument points to the span.
    pub(crate) argument: usize,
    end: Time,
    left: Time,
}

impl Timeout {
    /// A wait of `span` that begins now.
    pub(crate) fn starting(argument: usize, span: Time) -> Timeout {
        Timeout { argument, end: host::now().plus(span), left: span }
    }

    /// What is left of a wait of `span` that began at `start`.
    pub(crate) fn since(argument: usize, span: Time, start: Time) -> Timeout {
        Timeout { argument, end: start.plus(span), left: Time::ZERO }.continued()
    }

    /// The same wait for a call that goes on where another one left off.
    pub(crate) fn continued(self) -> Timeout {
        Timeout { left: self.left(), ..self }
    }

    /// The rest of the wait.
    pub(crate) fn left(&self) -> Time {
        self.end.since(host::now())
    }
}

/// What move signals have done to a call so far.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Earlier {
    /// The call has not begun.
    Nothing,
    /// It waited and would have restarted.
    Restartable,
    /// It waited and would have ended with `EINTR`.
    Final,
}

impl Earlier {
    /// How the call ends for the guest, after a turn that no move signal ended.
    fn ends(self, thread: &Thread, result: i64) -> i64 {
        match (self, result) {
            (_, ANEW) | (Earlier::Restartable, NOT_BEGUN) => anew_or_interrupted(thread),
            (Earlier::Final, NOT_BEGUN) => INTERRUPTED,
            _ => result,
        }
    }
}

/// How a call ended.
pub(crate) struct End {
    /// Its result, or [`NOT_BEGUN`] if the guest is to make it again after its handler.
    pub(crate) result: i64,
    /// A move signal ended it: a count may be short of what it would have been.
    pub(crate) is_cut: bool,
}

/// Issues a call until it ends for other reasons than a move signal.
///
/// # Safety
/// As for [`gadget::once`].
pub(crate) unsafe fn keep(thread: &Thread, request: Request, timeout: Option<Timeout>) -> End {
    // SAFETY: forwarded from the caller.
    unsafe { keep_from(thread, request, timeout, Earlier::Nothing, false) }
}

/// The same for a call that has been issued before.
///
/// # Safety
/// As for [`gadget::once`].
pub(crate) unsafe fn keep_after(
    thread: &Thread,
    request: Request,
    timeout: Option<Timeout>,
    earlier: Earlier,
) -> End {
    // SAFETY: forwarded from the caller.
    unsafe { keep_from(thread, request, timeout, earlier, true) }
}

/// # Safety
/// As for [`gadget::once`].
unsafe fn keep_from(
    thread: &Thread,
    mut request: Request,
    mut timeout: Option<Timeout>,
    mut earlier: Earlier,
    mut may_have_moved: bool,
) -> End {
    let start = timeouts::option_of(request.nr).map(|_| host::now());
    loop {
        if may_have_moved && poll::is_one(request.nr) {
            // SAFETY: forwarded from the caller.
            if let Some(result) = unsafe { poll::go_on(thread, request, timeout, earlier) } {
                return End { result, is_cut: false };
            }
        }
        if let Some(timeout) = &mut timeout {
            if earlier != Earlier::Nothing {
                timeout.left = timeout.left();
            }
            request.args[timeout.argument] = &raw const timeout.left as u64;
        }
        // SAFETY: forwarded from the caller; the span lives until the call's end.
        if let Some(end) = unsafe { step(thread, &request, &mut earlier) } {
            return end;
        }
        may_have_moved = true;
        // The kernel would count the object's own limit anew at each turn.
        if let (Some(start), Limit::Some(span)) = (start, timeouts::of(thread, &request)) {
            // SAFETY: forwarded from the caller.
            return unsafe { timeouts::issue(thread, request, start.plus(span), earlier) };
        }
    }
}

/// Issues a call once, wherever its object is by now; `None` as for [`turn`].
///
/// # Safety
/// As for [`gadget::once`].
pub(crate) unsafe fn step(
    thread: &Thread,
    request: &Request,
    earlier: &mut Earlier,
) -> Option<End> {
    if let Some(end) = copy::left_behind(thread, request) {
        return Some(End { result: earlier.ends(thread, end.result), ..end });
    }
    let parks = park::count();
    let at_home = if remote::takes(thread, request.nr, &request.args) {
        Some(remote::attempt(thread, request.mask, request.nr, request.args))
    } else if ipc::names_object(request.nr, request.args) {
        Some(ipc::reach(thread, request.mask, request.nr, request.args))
    } else {
        socket::ask_connection(thread, request.mask, request.nr, request.args)
    };
    match at_home {
        Some(Attempt::Ended(result)) => {
            Some(End { result: earlier.ends(thread, result), is_cut: false })
        }
        Some(Attempt::Here(0)) if park::count() != parks => None,
        None if (*earlier != Earlier::Nothing || thread.has_waited.get())
            && is_barred(thread, request) =>
        {
            Some(End { result: NOT_BEGUN, is_cut: false })
        }
        None if socket::is_send(request.nr) && !socket::try_settle(thread, request) => None,
        // SAFETY: forwarded from the caller.
        Some(Attempt::Here(0)) | None => unsafe {
            turn(thread, &socket::for_host(request), earlier)
        },
        Some(Attempt::Here(done)) => Some(End { result: done.cast_signed(), is_cut: true }),
    }
}

/// Whether a read that has waited is in its terminal's background by now, of which the host knows nothing: the guest makes it anew, and is
/// stopped. A signal ends the wait first.
#[inline(never)] // Its room would be on the stack of every call.
fn is_barred(thread: &Thread, request: &Request) -> bool {
    has_daemon()
        && terminal::is_barred(thread, request.nr, request.args)
        && !thread.has_signal(request.mask)
        && !is_handler_due(thread, request.mask)
}

/// Whether a signal waits that would end a call with this mask. Others wait in the shim, too, as the SIGCONT that ends a stop there.
pub(crate) fn is_handler_due(thread: &Thread, mask: SigSet) -> bool {
    host::pending().within(thread.process().handled()).without(mask).for_kernel() != SigSet::EMPTY
}

/// Issues a call that may mean something else at another node, by its path: if a move comes before it or while it waits, the result is
/// [`NOT_BEGUN`], and the guest makes it anew.
///
/// # Safety
/// As for [`gadget::once`].
pub(crate) unsafe fn here(thread: &Thread, request: &Request) -> i64 {
    let mut earlier = Earlier::Nothing;
    let parks = park::count();
    // SAFETY: forwarded from the caller.
    match unsafe { turn(thread, request, &mut earlier) } {
        Some(end) => end.result,
        None if earlier == Earlier::Nothing => NOT_BEGUN,
        None => {
            // It may end here only to go on at another node, as the open of a FIFO does.
            thread.has_waited.set(true);
            if park::count() != parks && !thread.has_signal(request.mask) {
                return NOT_BEGUN;
            }
            // SAFETY: as before.
            unsafe { keep_after(thread, *request, None, earlier).result }
        }
    }
}

/// Issues a call once; `None`: a move signal ended it, before it had any effect, and the process may be at another node.
///
/// # Safety
/// As for [`gadget::once`].
pub(crate) unsafe fn turn(
    thread: &Thread,
    request: &Request,
    earlier: &mut Earlier,
) -> Option<End> {
    // The signal may have come when it had nothing to end: none will come again. An exec that has begun is not moved.
    if !request.mask.has(MOVE_SIGNAL) {
        let parks = park::count();
        park::if_asked(thread, request.mask);
        if park::count() != parks {
            return None;
        }
    }
    let has_waited = *earlier != Earlier::Nothing || thread.has_waited.get();
    let result = match request.nr {
        _ if has_waited && thread.has_signal(request.mask) => NOT_BEGUN,
        // SAFETY: forwarded from the caller.
        nr::SENDMSG if has_daemon() => unsafe { socket::send_here(thread, request) },
        // SAFETY: forwarded from the caller.
        _ => unsafe { gadget::once(request) },
    };
    if thread.poked.get() || thread.first_noted().is_some() {
        append::follow_append(request.nr, request.args, result);
    }
    // Before a move: what came here only stands for descriptors of other nodes.
    socket::received_here(thread, request, result);
    if !thread.poked.replace(false) {
        return Some(End { result: earlier.ends(thread, result), is_cut: false });
    }
    park::if_asked(thread, request.mask);
    match result {
        NOT_BEGUN => {}
        ANEW => *earlier = Earlier::Restartable,
        INTERRUPTED => *earlier = Earlier::Final,
        _ => return Some(End { result, is_cut: true }),
    }
    None
}

/// A call that the kernel would restart: with `SA_RESTART` it begins anew after the handler.
pub(crate) fn anew_or_interrupted(thread: &Thread) -> i64 {
    if deliver::restarts(thread) { NOT_BEGUN } else { INTERRUPTED }
}
