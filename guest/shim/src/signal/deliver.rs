//! Delivery: from a signal that the kernel handed over to the guest's handler.

use super::{SA_NODEFER, SA_ONSTACK, SA_RESETHAND, SA_RESTART, is_fault, is_forced, is_move, veil};
use crate::arch::frame::{self, AltStack, Context, Handler, SS_AUTODISARM, SigInfo};
use crate::calls::mm::memory;
use crate::calls::time::overrun;
use crate::host;
use crate::process::Action;
use crate::rewrite;
use crate::thread::Thread;
use dunix_guest_abi::signal::{SI_KERNEL, SI_TKILL, encode};
use dunix_shim_core::signal::{self, SIGSEGV, SIGSTOP, SYNCHRONOUS, SigSet};
use dunix_shim_core::{Errno, nr};

/// Makes `context`, which is in guest code, enter the guest's handler for a signal.
pub(crate) fn to_guest(thread: &Thread, context: &mut Context, info: &SigInfo) {
    let named = super::with_sender(info);
    let info = named.as_ref().unwrap_or(info);
    let number = info.signal.unsigned_abs();
    context.regs.rip = rewrite::shown(context.regs.rip);
    if is_forced(info) && veil::of(thread).has(number) {
        return by_default(thread, context, info);
    }
    overrun::note_signal(thread, info);
    let action = take_action(thread, number);
    match action.handler {
        host::SIG_DFL => by_default(thread, context, info),
        host::SIG_IGN if is_forced(info) => by_default(thread, context, info),
        host::SIG_IGN => {}
        _ => {
            let (saved_mask, veiled) = (thread.saved_mask.get(), veil::of(thread));
            let handler = describe(thread, context, &action, number);
            if frame::enter_handler(context, info, &handler).is_err() {
                thread.saved_mask.set(saved_mask);
                veil::set(thread, veiled);
                overflow(thread, context, number);
            } else if handler.stack.is_some_and(|s| s.flags & SS_AUTODISARM != 0) {
                thread.altstack.set(AltStack::NONE);
            }
        }
    }
}

/// Reads the action; a one-shot handler is reset.
fn take_action(thread: &Thread, number: u32) -> Action {
    thread.process().with_action(number, |action| {
        let taken = *action;
        if taken.handler > host::SIG_IGN && taken.flags & SA_RESETHAND != 0 {
            action.handler = host::SIG_DFL;
            super::action::install(number, action);
        }
        taken
    })
}

fn describe(thread: &Thread, context: &Context, action: &Action, number: u32) -> Handler {
    let saved_stack = thread.altstack.get();
    let is_usable = saved_stack.flags & frame::SS_DISABLE == 0 && saved_stack.bytes > 0;
    let own =
        if action.flags & SA_NODEFER == 0 { SigSet::EMPTY.with(number) } else { SigSet::EMPTY };
    let mask = veil::with(thread, context.mask);
    Handler {
        address: action.handler,
        restorer: action.restorer,
        stack: (action.flags & SA_ONSTACK != 0 && is_usable).then_some(saved_stack),
        saved_stack,
        saved_mask: thread.saved_mask.take().unwrap_or(mask),
        mask: veil::set(thread, mask.union(action.mask).union(own)),
    }
}

/// Only signals that the shim always catches come here without a handler of the guest's.
fn by_default(thread: &Thread, context: &mut Context, info: &SigInfo) {
    let number = info.signal.unsigned_abs();
    if signal::default_action(number) == signal::Default::Ignore {
        return;
    }
    memory::complete_core(number);
    let plain =
        host::KernelAction { handler: host::SIG_DFL, flags: 0, restorer: 0, mask: SigSet::EMPTY };
    let _ = host::set_action(number, &plain);
    // An instruction's fault happens again by itself, and meets the default action as soon as this handler returns. Anything else is sent
    // again: `SI_KERNEL` is also the code for a frame that could not be written or resumed.
    if is_fault(info) && info.code != SI_KERNEL {
        return;
    }
    if is_fault(info) {
        // It waits for the guest's registers, which a core is to have.
        host::block(SigSet::EMPTY.with(number));
        thread.saved_mask.set(None);
    }
    context.mask = context.mask.without(SigSet::EMPTY.with(number));
    let _ = send_thread(info);
}

/// Queues a signal to the calling thread, to wait until the guest's are accepted; it is lost if too many wait.
pub(super) fn send_later(thread: &Thread, info: &SigInfo) {
    // On the fast path they are.
    if !thread.is_fast.get() {
        host::block(SigSet::EMPTY.with(info.signal.unsigned_abs()));
    }
    if is_move(thread, info) {
        // It is not: that is the look of one that a guest has sent, once its code has been restored.
        let _ = send_to(host::gettid().into(), info);
    } else {
        let _ = send_thread(info);
    }
}

/// Queues a signal to a thread of this process, by its number at the host, as the daemon would.
pub(crate) fn send_to(thread: u64, info: &SigInfo) -> Result<u64, Errno> {
    queue(thread, &disguised(info))
}

/// Queues a signal to the calling process.
pub(crate) fn send_process(info: &SigInfo) -> Result<u64, Errno> {
    // Only its first thread may use every code.
    let info = if host::gettid() == host::getpid() { *info } else { disguised(info) };
    let (signal, info) = (info.signal.unsigned_abs().into(), &raw const info as u64);
    // SAFETY: reads `info`.
    unsafe { host::call(nr::RT_SIGQUEUEINFO, [host::getpid().into(), signal, info, 0, 0, 0]) }
}

/// Queues a signal to the calling thread; `EAGAIN` if too many wait.
pub(crate) fn send_thread(info: &SigInfo) -> Result<u64, Errno> {
    // To oneself every code is allowed. But what looks like a fault the kernel would deliver with the next trap, blocked or not.
    queue(host::gettid().into(), &if info.is_made_up == 0 { *info } else { disguised(info) })
}

/// With a code that the kernel takes from others.
fn disguised(info: &SigInfo) -> SigInfo {
    let is_refused = info.code >= 0 || info.code == SI_TKILL;
    SigInfo { code: if is_refused { encode(info.code) } else { info.code }, ..*info }
}

fn queue(thread: u64, info: &SigInfo) -> Result<u64, Errno> {
    let (signal, info) = (info.signal.unsigned_abs().into(), &raw const *info as u64);
    // SAFETY: reads `info`.
    unsafe {
        host::call(nr::RT_TGSIGQUEUEINFO, [host::getpid().into(), thread, signal, info, 0, 0])
    }
}

/// The handler's frame does not fit: SIGSEGV, and if that was it, the end (as in the kernel).
fn overflow(thread: &Thread, context: &mut Context, number: u32) {
    let info = SigInfo::new(SIGSEGV, SI_KERNEL);
    if number == SIGSEGV || context.mask.has(SIGSEGV) {
        return by_default(thread, context, &info);
    }
    // Only one level deep: the second time it is SIGSEGV itself that does not fit.
    to_guest(thread, context, &info);
}

/// Ends an emulated or gadget call: its result, then the signals that were noted meanwhile. Those that the guest blocks by now are the
/// kernel's to hold.
pub(crate) fn finish(thread: &Thread, context: &mut Context) {
    if thread.first_noted().is_some() || thread.has_traced_registers() {
        deliver_noted(thread, context);
    }
}

#[inline(never)] // The signals would be on the stack of every call.
fn deliver_noted(thread: &Thread, context: &mut Context) {
    let mut noted = thread.take_noted();
    if let Some(registers) = thread.take_traced_registers() {
        context.set_registers(registers);
        // It had the shim leave the call, no more.
        for slot in &mut noted {
            *slot = slot.filter(|info| !is_move(thread, info) && !veil::hold(thread, info));
        }
    }
    let mut is_first = true;
    for slot in &mut noted {
        let Some(info) = slot else { continue };
        let number = info.signal.unsigned_abs();
        // Somebody may have sent what is let in for faults of the shim's own.
        let was_let_in = is_first && (info.is_kernels() || !SYNCHRONOUS.has(number));
        if was_let_in || !veil::with(thread, context.mask).has(number) || number == SIGSTOP {
            to_guest(thread, context, info);
            *slot = None;
        }
        is_first = false;
    }
    for info in noted.iter().flatten() {
        // Nothing here touches the guest's memory any more.
        send_later(thread, info);
    }
}

/// Whether the call that a noted signal interrupted begins anew after the handler (signal(7)).
pub(crate) fn restarts(thread: &Thread) -> bool {
    thread.first_noted().is_none_or(|info| is_restarting(thread, &info))
}

/// Whether a call begins anew after this signal's handler, if calls of its kind do.
pub(crate) fn is_restarting(thread: &Thread, info: &SigInfo) -> bool {
    let action = thread.process().action(info.signal.unsigned_abs());
    action.handler <= host::SIG_IGN || action.flags & SA_RESTART != 0
}

/// The result of an interrupted call that never restarts.
pub(crate) const INTERRUPTED: i64 = Errno::EINTR.as_result();
