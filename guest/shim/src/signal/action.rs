//! rt_sigaction(2) and sigaltstack(2).

use super::{kernel_action, veil};
use crate::arch::frame::{AltStack, Context, SS_AUTODISARM, SS_DISABLE, SS_ONSTACK};
use crate::doorbell::ring;
use crate::guest::{self, GuestAddr};
use crate::host::{self, KernelAction};
use crate::process::{Action, Process, has_daemon};
use crate::thread::Thread;
use core::sync::atomic::Ordering;
use dunix_guest_abi::doorbell::{CHILDREN_REAPED, OP_CHILD_POLICY, STOPS_SILENT};
use dunix_guest_abi::signal::ALWAYS_CAUGHT;
use dunix_shim_core::Errno;
use dunix_shim_core::signal::{
    IGNORED_BY_DEFAULT, SIGCHLD, SIGKILL, SIGNAL_MAX, SIGSTOP, SigSet, VEILED,
};

/// Least bytes of an alternate stack.
const MINSIGSTKSZ: u64 = 2048;
/// What no kernel keeps in an action's mask.
const NEVER_BLOCKED: SigSet = SigSet::EMPTY.with(SIGKILL).with(SIGSTOP);

/// Tells the kernel how to treat a signal, given the guest's action.
pub(crate) fn install(number: u32, action: &Action) {
    if let Some(kernel) = for_kernel(number, action) {
        let _ = host::set_action(number, &kernel);
    }
}

/// Whether setting the action, even anew, discards a signal that is pending (sigaction(2), POSIX 2.4.3).
fn discards(number: u32, action: &Action) -> bool {
    match action.handler {
        host::SIG_IGN => true,
        host::SIG_DFL => IGNORED_BY_DEFAULT.has(number),
        _ => false,
    }
}

/// What the kernel is told of an action; `None`: it keeps the shim's own.
fn for_kernel(number: u32, action: &Action) -> Option<KernelAction> {
    let is_plain = action.handler <= host::SIG_IGN;
    if is_plain && ALWAYS_CAUGHT.contains(&number) {
        return None;
    }
    Some(if is_plain {
        KernelAction {
            handler: action.handler,
            flags: action.flags & super::SA_CHILD_BITS,
            restorer: 0,
            mask: SigSet::EMPTY,
        }
    } else if VEILED.has(number) {
        // The daemon's must interrupt nothing for good, nor one that is blocked.
        kernel_action(action.flags | super::SA_RESTART)
    } else {
        kernel_action(action.flags)
    })
}

/// rt_sigaction(2). Unless it `may_ring`, a change that the daemon has to know of is not made: `EAGAIN`.
pub(crate) fn rt_sigaction(thread: &Thread, args: [u64; 6], may_ring: bool) -> Result<u64, Errno> {
    let number = host::uint_arg(args[0]);
    let (new, old) = (GuestAddr(args[1]), GuestAddr(args[2]));
    if args[3] != 8 || number == 0 || number > SIGNAL_MAX {
        return Err(Errno::EINVAL);
    }
    let new = if new.is_null() { None } else { Some(guest::read::<Action>(new)?) };
    if new.is_some() && (number == SIGKILL || number == SIGSTOP) {
        return Err(Errno::EINVAL);
    }
    let concerns_daemon = number == SIGCHLD && has_daemon();
    let previous = thread.process().with_action(number, |action| {
        let previous = *action;
        if let Some(new) = new {
            if concerns_daemon && !may_ring && child_policy(&new) != child_policy(&previous) {
                return Err(Errno::EAGAIN);
            }
            *action = Action { mask: new.mask.without(NEVER_BLOCKED), ..new };
            // posix_spawn(3) sets every signal in the child, most to what they are.
            if discards(number, action)
                || for_kernel(number, action) != for_kernel(number, &previous)
            {
                install(number, action);
            }
        }
        Ok(previous)
    })?;
    if new.is_some_and(|new| new.handler == host::SIG_IGN) {
        veil::discard(thread, SigSet::EMPTY.with(number));
    }
    if concerns_daemon && may_ring {
        tell_child_policy(thread.process());
    }
    if !old.is_null() {
        guest::write(old, &previous)?;
    }
    Ok(0)
}

/// Tells the daemon what SIGCHLD means to the process: it decides which children leave zombies.
fn tell_child_policy(process: &Process) {
    let policy = child_policy(&process.action(SIGCHLD));
    if process.child_policy.swap(policy, Ordering::Relaxed) != policy {
        let _ = ring(OP_CHILD_POLICY, [policy, 0, 0, 0]);
    }
}

fn child_policy(action: &Action) -> u64 {
    const SA_NOCLDSTOP: u64 = 1;
    const SA_NOCLDWAIT: u64 = 2;
    let mut policy = 0;
    if action.handler == host::SIG_IGN || action.flags & SA_NOCLDWAIT != 0 {
        policy |= CHILDREN_REAPED;
    }
    if action.flags & SA_NOCLDSTOP != 0 {
        policy |= STOPS_SILENT;
    }
    policy
}

/// Takes over which signals are ignored, which an exec keeps: as the old image has said, or as the kernel knows.
pub(crate) fn inherit(process: &Process, known: Option<SigSet>) {
    let asked = |number| host::get_action(number).is_ok_and(|it| it.handler == host::SIG_IGN);
    for number in 1..=SIGNAL_MAX {
        if known.map_or_else(|| asked(number), |set| set.has(number)) {
            process.with_action(number, |action| action.handler = host::SIG_IGN);
        }
    }
    if has_daemon() {
        tell_child_policy(process);
    }
}

/// Puts the default in place of all handlers, in a process of one thread; what is ignored stays so (`CLONE_CLEAR_SIGHAND`).
pub(crate) fn clear_handlers(thread: &Thread) {
    for signal in 1..=SIGNAL_MAX {
        thread.process().with_action(signal, |action| {
            if action.handler > host::SIG_IGN {
                action.handler = host::SIG_DFL;
                install(signal, action);
            }
        });
    }
}

/// sigaltstack(2), for the guest's own stack; the kernel's is the shim's.
pub(crate) fn sigaltstack(
    thread: &Thread,
    context: &Context,
    args: [u64; 6],
) -> Result<u64, Errno> {
    let old = thread.altstack.get();
    let is_on = old.holds(context.regs.rsp);
    if args[0] != 0 {
        let new: AltStack = guest::read(GuestAddr(args[0]))?;
        if is_on {
            return Err(Errno::EPERM);
        }
        thread.altstack.set(checked(new)?);
    }
    if args[1] != 0 {
        let mut shown = old;
        if is_on {
            shown.flags |= SS_ONSTACK;
        }
        guest::write(GuestAddr(args[1]), &shown)?;
    }
    Ok(0)
}

fn checked(stack: AltStack) -> Result<AltStack, Errno> {
    let autodisarm = stack.flags & SS_AUTODISARM;
    match stack.flags & !SS_AUTODISARM {
        SS_DISABLE => Ok(AltStack::new(0, SS_DISABLE | autodisarm, 0)),
        0 | SS_ONSTACK if stack.bytes < MINSIGSTKSZ => Err(Errno::ENOMEM),
        0 | SS_ONSTACK => Ok(AltStack::new(stack.start, autodisarm, stack.bytes)),
        _ => Err(Errno::EINVAL),
    }
}

/// What returning from a handler does to the guest's alternate stack.
pub(crate) fn restore_altstack(thread: &Thread, stack: AltStack) {
    if let Ok(stack) = checked(stack) {
        thread.altstack.set(stack);
    }
}
