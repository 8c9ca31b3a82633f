//! Signals: the one handler that the kernel knows, and what happens from there.
//!
//! ```text
//! entry --SIGSYS of a filter----> calls::handle, or what the guest's own filter said
//!       --fault in a copy-------> fixup
//!       --fault in a jump-------> rewrite::repair
//!       --in a cpuid's place----> baseline::answer
//!       --a step of the shim's--> nothing
//!       --behind the vDSO-------> vdso::has_left
//!       --on the fast path------> fast::keep, or the guest as before or after its call (arch::fast)
//!       --move signal-----------> parks, or the interrupted call goes on (restart, calls::passed)
//!       --blocked by the guest--> veil::hold; then as for a move signal
//!       --in the gadget---------> noted; the call ends; deliver::finish delivers
//!       --behind a file's end---> grown: tried again if another node has made it longer
//!       --in guest code---------> deliver::to_guest
//! ```

pub(crate) mod action;
pub(crate) mod deliver;
mod grown;
pub(crate) mod mask;
pub(crate) mod restore;
pub(crate) mod veil;

use crate::arch::frame::{Context, SigInfo, Whose};
use crate::arch::gadget::{self, Place};
use crate::arch::{copy, fast, switch};
use crate::baseline;
use crate::calls::io::append;
use crate::calls::mm::pkeys;
use crate::calls::task::by_pid::from_host;
use crate::calls::task::exit;
use crate::calls::time::passed;
use crate::guest::{self, GuestAddr};
use crate::host::{self, KernelAction};
use crate::process::has_daemon;
use crate::rewrite;
use crate::thread::Thread;
use crate::vdso;
use dunix_guest_abi::signal::{ALWAYS_CAUGHT, MOVE_SIGNAL, is_writers};
use dunix_shim_core::signal::{SHIM_MASK, SIGBUS, SIGSEGV, SIGSYS, SIGTRAP};
use dunix_shim_core::verdict::{self, Verdict};
use dunix_shim_core::{Errno, nr};

/// `SA_SIGINFO`.
pub(crate) const SA_SIGINFO: u64 = 4;
/// `SA_ONSTACK`.
pub(crate) const SA_ONSTACK: u64 = 0x0800_0000;
/// `SA_RESTART`.
pub(crate) const SA_RESTART: u64 = 0x1000_0000;
/// `si_code` of the notice that a message has come (mq_notify(3)).
pub(crate) const SI_MESGQ: i32 = -3;
/// `SA_NODEFER`.
pub(crate) const SA_NODEFER: u64 = 0x4000_0000;
/// `SA_RESETHAND`.
pub(crate) const SA_RESETHAND: u64 = 0x8000_0000;
/// `SA_RESTORER`.
pub(crate) const SA_RESTORER: u64 = 0x0400_0000;
/// `SA_NOCLDSTOP | SA_NOCLDWAIT`.
pub(crate) const SA_CHILD_BITS: u64 = 3;

/// `si_code` of a SIGSYS that the filter raised.
const SYS_SECCOMP: i32 = 1;
/// `si_code` of a SIGTRAP after a single step.
const TRAP_TRACE: i32 = 2;

/// The action that makes the kernel enter the shim; `guest_flags` that change its behaviour stay.
pub(crate) fn kernel_action(guest_flags: u64) -> KernelAction {
    KernelAction {
        handler: entry as *const () as u64,
        flags: SA_SIGINFO
            | SA_ONSTACK
            | SA_NODEFER
            | SA_RESTORER
            | guest_flags & (SA_RESTART | SA_CHILD_BITS),
        restorer: switch::restorer(),
        mask: SHIM_MASK,
    }
}

/// Installs what every process needs before guest code runs.
pub(crate) fn install() -> Result<(), Errno> {
    for signal in ALWAYS_CAUGHT {
        host::set_action(signal, &kernel_action(SA_RESTART))?;
    }
    Ok(())
}

/// Where every caught signal arrives, on the shim's stack.
extern "C" fn entry(signal: i32, info: *mut SigInfo, context: *mut Context) {
    let thread = Thread::current();
    // SAFETY: the kernel made both for this handler, on this stack.
    let (info, context) = unsafe { (&mut *info, &mut *context) };
    pkeys::take_rights(context);
    // The handler's mask is added to the one that it interrupts, and taken off at its end.
    thread.note_mask(context.mask);
    // A handler within another serves the same guest.
    let place = place_of(thread, context);
    let is_outermost = matches!(place, Place::Guest | Place::PassBefore | Place::PassAfter);
    if is_outermost {
        thread.caught.set(&raw const *context as u64);
    }
    if place == Place::PassAfter {
        // Whichever signal is first: the daemon's may come after a handler has begun.
        let number = host::uint_arg(thread.pass_number.get()).into();
        append::follow_append(number, context.call().1, context.regs.rax.cast_signed());
    }
    caught(thread, signal, info, context);
    if is_outermost && thread.first_noted().is_some() {
        deliver::finish(thread, context);
    }
    thread.note_mask(context.mask);
    context.fit(thread, Whose::Shims);
}

/// Where a signal found the thread.
fn place_of(thread: &Thread, context: &Context) -> Place {
    match gadget::place(context.regs.rip) {
        // The fast path reads the time in the host's vDSO.
        Place::Guest if thread.is_fast.get() => Place::Shim,
        place => place,
    }
}

fn caught(thread: &Thread, signal: i32, info: &mut SigInfo, context: &mut Context) {
    if is_verdict(info) && trapped(thread, info, context) {
        return;
    }
    let rip = context.regs.rip;
    if is_fault(info)
        && let Some(go_on) = copy::fixup(rip).or_else(|| fast::fixup(thread, rip))
    {
        context.regs.rip = go_on;
        return;
    }
    if is_own_step(thread, context, info)
        || vdso::has_left(thread, context, info)
        || baseline::answer(context, info)
        || rewrite::repair(context, info)
    {
        return;
    }
    fast::leave(thread, context);
    if is_move(thread, info) {
        poked(thread, info, context);
        return;
    }
    restore_code(info);
    if veil::hold(thread, info) {
        poked(thread, info, context);
        return;
    }
    match place_of(thread, context) {
        Place::Guest if grown::is_it(info, context) => {}
        Place::Guest => {
            leave_native(thread, context, info);
            deliver::to_guest(thread, context, info);
        }
        Place::PassBefore => {
            leave_stub_before(thread, context, info);
            deliver::to_guest(thread, context, info);
        }
        Place::PassAfter => {
            leave_stub_after(thread, context, info);
            deliver::to_guest(thread, context, info);
            mask::restore_saved(thread, context);
        }
        Place::Shim if is_fault(info) => die_of_fault(signal, context),
        // The kernel delivers several at once: this one before the one whose handler is about to begin.
        Place::Shim if context.regs.rip == entry as *const () as u64 => thread.note(*info),
        Place::Shim if thread.is_fast.get() => crate::fast::keep(thread, context, Some(info)),
        place => {
            thread.note(*info);
            end_gadget(context, place);
        }
    }
}

/// Whether the guest's trap flag has followed a call to where the guest is not. To show that as a step before the call would begin it anew, for ever.
fn is_own_step(thread: &Thread, context: &Context, info: &SigInfo) -> bool {
    info.signal.unsigned_abs() == SIGTRAP
        && info.is_kernels()
        && info.code == TRAP_TRACE
        && (place_of(thread, context) != Place::Guest || rewrite::leads_to_call(context.regs.rip))
}

/// A call of the guest's, from a site or from the slot of a rewritten one. `false` if a filter of the guest's
/// wants the signal.
fn trapped(thread: &Thread, info: &mut SigInfo, context: &mut Context) -> bool {
    let tail = rewrite::tail_of_trap(context.regs.rip);
    if let Some(tail) = tail {
        context.regs.rip = tail;
        if crate::fast::end(thread, context) {
            return true;
        }
    }
    match verdict::of(info.errno) {
        Verdict::Result(result) => context.set_result(result),
        Verdict::Signal(data) => {
            info.errno = data;
            return false;
        }
        Verdict::End => exit::end_strictly(thread),
        // A filter of the guest's did.
        Verdict::Shim if !crate::filter::may_trap(context.call().0) => return false,
        Verdict::Shim => {
            if tail.is_none() {
                rewrite::trapped(thread, context);
            }
            crate::calls::handle(thread, context);
        }
    }
    true
}

/// Whether the signal is the daemon's, to make the thread look at its slot.
pub(super) fn is_move(thread: &Thread, info: &SigInfo) -> bool {
    info.signal.unsigned_abs() == MOVE_SIGNAL
        && dunix_guest_abi::signal::is_move(
            info.code,
            host::uint_arg(info.fields[0]),
            thread.process().pid(),
        )
}

/// The daemon asks the thread to look at its slot. The guest must not notice.
fn poked(thread: &Thread, info: &SigInfo, context: &mut Context) {
    match place_of(thread, context) {
        Place::Guest => vdso::park_if_asked(thread, context),
        Place::PassBefore => passed::before(thread, context),
        Place::PassAfter => passed::after(thread, context),
        Place::Shim if thread.is_fast.get() => crate::fast::keep(thread, context, None),
        Place::Shim => {}
        place => {
            if thread.has_traced_registers() {
                thread.note(*info);
            } else {
                thread.poked.set(true);
            }
            end_gadget(context, place);
        }
    }
}

/// Whether the processor raised it here and now, rather than a sender.
pub(crate) fn is_fault(info: &SigInfo) -> bool {
    info.is_kernels() && matches!(info.signal.unsigned_abs(), SIGSEGV | SIGBUS | 4 | 5 | 8)
}

/// Whether it ends who blocks or ignores it: a fault, or the verdict of a filter.
fn is_forced(info: &SigInfo) -> bool {
    is_fault(info) || is_verdict(info)
}

/// Whether a filter has raised it.
fn is_verdict(info: &SigInfo) -> bool {
    info.is_kernels() && info.signal.unsigned_abs() == SIGSYS && info.code == SYS_SECCOMP
}

/// Lets a context in the stub, before its call, look as if it were on the guest's own call, or
/// behind it if the signal ends the call that waited.
fn leave_stub_before(thread: &Thread, context: &mut Context, info: &SigInfo) {
    // One with a mask of its own is never put back for a handler, so it has not let this signal in.
    let has_waited = gadget::has_waited(context) && passed::own_mask(thread).is_none();
    context.regs.rip = thread.pass_return.get();
    if gadget::wants_rest(context) || has_waited && !deliver::is_restarting(thread, info) {
        context.set_result(deliver::INTERRUPTED);
    } else {
        context.rewind_call();
    }
}

/// Lets a context in the stub, after its call, look as if it were behind the guest's own. A signal that the call's own mask has let in is
/// delivered under that.
fn leave_stub_after(thread: &Thread, context: &mut Context, info: &SigInfo) {
    context.regs.rip = thread.pass_return.get();
    if let Some(own) = passed::own_mask(thread)
        && context.regs.rax.cast_signed() == deliver::INTERRUPTED
        && !own.has(info.signal.unsigned_abs())
    {
        thread.saved_mask.set(Some(context.mask));
        context.mask = own.for_kernel();
    }
}

/// A native wait for a futex that the kernel put back because a move signal, which restarts, came
/// first: the guest's own signal ends it as signal(7) says.
fn leave_native(thread: &Thread, context: &mut Context, info: &SigInfo) {
    if !is_fault(info) && is_waiting_for_futex(context) && !deliver::is_restarting(thread, info) {
        context.regs.rip += CALL.len() as u64;
        context.set_result(deliver::INTERRUPTED);
    }
}

/// The call instruction.
const CALL: [u8; 2] = [0x0f, 0x05];

fn is_waiting_for_futex(context: &Context) -> bool {
    let at = context.regs.rip;
    // A call leaves the address behind it in rcx.
    context.regs.rax == nr::FUTEX
        && context.regs.rcx == at.wrapping_add(CALL.len() as u64)
        && (guest::read(GuestAddr(at)) == Ok(CALL) || rewrite::is_call(at))
}

/// Makes the gadget end with what became of its call.
fn end_gadget(context: &mut Context, place: Place) {
    let result = match place {
        Place::GadgetBefore if gadget::wants_rest(context) => deliver::INTERRUPTED,
        Place::GadgetBefore if gadget::has_waited(context) => gadget::ANEW,
        Place::GadgetBefore => gadget::NOT_BEGUN,
        Place::GadgetResult => context.regs.rax.cast_signed(),
        Place::GadgetKept => context.regs.r12.cast_signed(),
        // Elsewhere in the shim a signal is only noted.
        _ => return,
    };
    context.regs.r12 = result.cast_unsigned();
    context.regs.rip = gadget::shut();
    context.mask = SHIM_MASK;
}

/// Shows the real `si_code` of a signal that the daemon sent for somebody, and the sender of one that a write has raised.
pub(crate) fn restore_code(info: &mut SigInfo) {
    let [sender, user] = words(info.fields[SENDER]);
    if let Some(real) = dunix_guest_abi::signal::decode(info.code) {
        info.code = real;
    } else if let Some(own) = writer_of(info.signal.unsigned_abs(), info.code, sender) {
        info.fields[SENDER] = u64::from(own) | u64::from(user) << 32;
    }
}

/// This process's number, if a signal is one that the kernel sends in the name of who writes (pipe(7), setrlimit(2)).
pub(crate) fn writer_of(signal: u32, code: i32, sender: u32) -> Option<u32> {
    let is_own = is_writers(signal, code) && sender == host::getpid();
    is_own.then(|| Thread::current().process().pid())
}

/// A signal with this process for its sender, under the fabric's name.
pub(crate) fn from_own(thread: &Thread, signal: u32, code: i32) -> SigInfo {
    // SAFETY: no effect.
    let user = unsafe { host::call(nr::GETUID, [0; 6]) }.unwrap_or(0);
    let mut info = SigInfo::new(signal, code);
    info.fields[SENDER] = u64::from(thread.process().pid()) | user << 32;
    info
}

/// `si_pid` is the low half of this word of a signal's fields, `si_uid` the other.
const SENDER: usize = 0;

/// A message queue's notice (mq_notify(3)) with its sender in the fabric's numbers; `None` of other signals. The kernel names
/// the process that sent the message.
pub(crate) fn with_sender(info: &SigInfo) -> Option<SigInfo> {
    if info.code != SI_MESGQ || !has_daemon() {
        return None;
    }
    let mut named = *info;
    let [host, user] = words(info.fields[SENDER]);
    named.fields[SENDER] = u64::from(from_host(host)) | u64::from(user) << 32;
    Some(named)
}

fn words(of: u64) -> [u32; 2] {
    [host::uint_arg(of), host::uint_arg(of >> 32)]
}

fn die_of_fault(signal: i32, context: &Context) -> ! {
    crate::report::line("signal", "address", context.regs.cr2);
    crate::report::line(
        "signal",
        "instruction - text",
        context.regs.rip - dunix_guest_abi::layout::TEXT_START,
    );
    crate::report::fatal("fault in the shim", "signal", u64::from(signal.unsigned_abs()))
}
