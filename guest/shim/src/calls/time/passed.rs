//! Calls in the pass-on stub that a move signal finds there: each goes on as if none had come, unless its terminal bars it by now.
//!
//! ```text
//! stub --move signal--> not begun, or put back by the kernel: the stub issues it (again)
//!                       whole result:                         the guest has it
//!                       EINTR, or a count cut short:          the gadget does the rest (`rest`)
//!                       under a mask of its own, no result:   as if it had trapped
//! ```

use super::rest::Transfer;
use super::{poll, timed, timeouts};
use crate::arch::frame::Context;
use crate::arch::gadget::{self, ANEW, NOT_BEGUN};
use crate::calls::io::terminal;
use crate::calls::mm::{ipc, memory, shared_memory, spread};
use crate::calls::net::socket;
use crate::calls::{Answer, conclude, handle_with};
use crate::fast;
use crate::host;
use crate::park;
use crate::process::has_daemon;
use crate::restart;
use crate::signal::deliver;
use crate::thread::Thread;
use dunix_shim_core::nr;
use dunix_shim_core::signal::SigSet;
use dunix_shim_core::time::Time;

/// Seconds of a start that is a time stamp; machine code writes them.
const STAMPED: i64 = -1;

/// Lets the guest's context go on in the stub.
pub(crate) fn pass_on(thread: &Thread, context: &mut Context) {
    let number = context.regs.rax;
    thread.pass_number.set(number);
    forget_wait(thread);
    thread.pass_start.set(if may_have_limit(number) { host::now() } else { Time::ZERO });
    thread.pass_return.set(context.regs.rip);
    context.regs.rip = gadget::pass_stub();
    if thread.has_waited.get() {
        gadget::set_waited(context);
    }
}

/// Forgets what [`timed`] has noted of an earlier call. Machine code does not: it passes on no such calls.
pub(crate) fn forget_wait(thread: &Thread) {
    thread.pass_end.set(None);
    thread.pass_mask.set(None);
}

/// The mask that the stub's call sets for its own duration.
pub(crate) fn own_mask(thread: &Thread) -> Option<SigSet> {
    match u64::from(host::uint_arg(thread.pass_number.get())) {
        nr::PPOLL | nr::PSELECT6 | nr::EPOLL_PWAIT => thread.pass_mask.get(),
        _ => None,
    }
}

/// Notes when a call of the fast path begins, as a time stamp: it costs less.
pub(crate) fn note_stamp(thread: &Thread, number: u64) {
    if may_have_limit(number) || timed::is_passed(number) {
        thread.pass_tsc.set(fast::ticks());
        thread.pass_start.set(Time { seconds: STAMPED, nanos: 0 });
    } else {
        thread.pass_start.set(Time::ZERO);
    }
}

/// Whether the object of a call may limit how long it waits: `SO_RCVTIMEO`, `SO_SNDTIMEO`, `VTIME`.
fn may_have_limit(number: u64) -> bool {
    timeouts::option_of(number).is_some()
}

/// The fast path notes a time stamp instead of the time, which is of use on this machine only.
fn settle_start(thread: &Thread) {
    if timed::is_counted_down(thread.pass_number.get()) {
        thread.pass_start.set(host::now());
    } else if thread.pass_start.get().seconds == STAMPED {
        thread.pass_start.set(fast::time_of(thread.pass_tsc.get()));
    }
}

/// A move signal found the stub before its call.
pub(crate) fn before(thread: &Thread, context: &mut Context) {
    settle_start(thread);
    if let Some(own) = own_mask(thread) {
        return go_on_under(thread, context, own);
    }
    if gadget::wants_rest(context) {
        // The kernel keeps the rest of the wait only until a handler has run.
        go_on(thread, context, deliver::INTERRUPTED);
        return;
    }
    let parks = park::count();
    park::if_asked(thread, context.mask);
    let number = context.regs.rax;
    if timed::has_span(number, context.call().1) {
        // The time that the move took counts.
        go_on(thread, context, NOT_BEGUN);
        return;
    }
    let has_parked = park::count() != parks;
    let has_waited = gadget::has_waited(context) && !matches!(number, nr::MMAP | nr::MREMAP);
    let is_read = matches!(number, nr::READ | nr::READV);
    // A signal that waits ends the call, or has the guest make it anew.
    let is_cut = || has_waited && restart::is_handler_due(thread, context.mask);
    if has_daemon() && terminal::is_barred(thread, number, context.call().1) && !is_cut() {
        // It has been stopped in this call, and continued in the background.
        return leave(thread, context);
    }
    // A signal that came while the thread was parked ends what had waited before, wherever the object is now.
    if has_waited
        && (has_parked || is_read && timeouts::is_timed_by_terminal(thread, context.regs.rdi))
    {
        go_on(thread, context, ANEW);
        return;
    }
    leave_if_remote(thread, context, parks);
}

/// Takes a call out of the stub whose object has stayed behind in a move since `parks` was
/// [counted](park::count): it is no call for this node's kernel any more. The guest makes it anew. So it does with a
/// mapping that is shared: others may have the file mapped at another node than this; with a datagram to a port that this
/// node knows nothing of; with a call on an object of System V IPC; and with what only a connection itself understands, of which the bytes are relayed now.
pub(crate) fn leave_if_remote(thread: &Thread, context: &mut Context, parks: u64) -> bool {
    let remote = &thread.process().remote;
    let (number, args) = context.call();
    let [first, second, third, ..] = args;
    // sendfile(2) and kin have two descriptors. Who only looks like one is made anew in vain.
    let is_about_place = || match number {
        nr::MMAP => shared_memory::is_about_place(thread, &args),
        nr::MPROTECT | nr::PKEY_MPROTECT => shared_memory::unprotects(&args),
        nr::MADVISE => memory::collapses_early(args),
        nr::MREMAP => !memory::is_plain_remap(args),
        _ if poll::is_one(number) => poll::has_remote(thread, number, args),
        _ if ipc::names_object(number, args) => true,
        nr::CLOSE_RANGE => !remote.is_empty(),
        _ => {
            [first, second, third]
                .map(host::int_arg)
                .into_iter()
                .any(|fd| remote.has(fd) || spread::may_be(thread.process(), fd))
                || socket::is_unsettled(number, args)
                || socket::is_about_relay(number, args)
        }
    };
    let is_left =
        park::count() != parks && context.regs.rip == gadget::pass_stub() && is_about_place();
    if is_left {
        leave(thread, context);
    }
    is_left
}

/// Has the guest make the call anew that the stub is about to.
fn leave(thread: &Thread, context: &mut Context) {
    context.regs.rip = thread.pass_return.get();
    context.rewind_call();
}

/// A move signal found the stub after its call.
pub(crate) fn after(thread: &Thread, context: &mut Context) {
    settle_start(thread);
    let result = context.regs.rax.cast_signed();
    if let Some(own) = own_mask(thread).filter(|_| result == deliver::INTERRUPTED) {
        return go_on_under(thread, context, own);
    }
    park::if_asked(thread, context.mask);
    go_on(thread, context, result);
}

/// Handles the rest of a wait as if it had trapped: no signal is let in but by its own mask.
fn go_on_under(thread: &Thread, context: &mut Context, own: SigSet) {
    park::if_asked(thread, own);
    context.regs.rax = thread.pass_number.get();
    context.regs.rip = thread.pass_return.get();
    let (number, args) = context.call();
    let args = timed::count_down(number, args, thread.pass_start.get());
    // What the shim never blocks may have been noted by now, and ends the wait.
    thread.has_waited.set(true);
    handle_with(thread, context, number, args);
}

/// Completes the call, which ended with `result` because of a move signal.
fn go_on(thread: &Thread, context: &mut Context, result: i64) {
    let number = thread.pass_number.get();
    context.regs.rax = number;
    let (_, args) = context.call();
    let start = thread.pass_start.get();
    // SAFETY: the guest's own call.
    let result = unsafe {
        timed::complete(thread, context.mask, number, args, start, result).unwrap_or_else(|| {
            Transfer::new(thread, context.mask, number, args, start).complete(result)
        })
    };
    context.regs.rip = thread.pass_return.get();
    conclude(thread, context, Answer::Return(result));
    deliver::finish(thread, context);
}
