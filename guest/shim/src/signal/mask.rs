//! rt_sigprocmask(2) and the calls that wait under a mask of their own.

use super::{deliver, veil};
use crate::arch::frame::{Context, SigInfo};
use crate::arch::gadget;
use crate::calls::Answer;
use crate::calls::time::overrun;
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::restart::{self, Timeout};
use crate::thread::Thread;
use dunix_shim_core::signal::{SHIM_MASK, SIG_UNBLOCK, SigSet, VEILED, change_mask};
use dunix_shim_core::time::Time;
use dunix_shim_core::{Errno, nr};

/// Bytes of the kernel's `sigset_t`.
const SIGSET_BYTES: u64 = 8;

/// rt_sigprocmask(2): edits the mask that the trapped context returns to.
pub(crate) fn rt_sigprocmask(
    thread: &Thread,
    context: &mut Context,
    args: [u64; 6],
) -> Result<u64, Errno> {
    if args[3] != SIGSET_BYTES {
        return Err(Errno::EINVAL);
    }
    let old = veil::with(thread, context.mask);
    if args[1] != 0 {
        let set: SigSet = guest::read(GuestAddr(args[1]))?;
        let new = change_mask(old, host::uint_arg(args[0]).into(), set).ok_or(Errno::EINVAL)?;
        context.mask = veil::set(thread, new);
    }
    if args[2] != 0 {
        guest::write(GuestAddr(args[2]), &old)?;
    }
    Ok(0)
}

/// The same on the fast path, where the kernel keeps the guest's mask: `issue` makes the call.
pub(crate) fn by_kernel(
    thread: &Thread,
    mut args: [u64; 6],
    issue: impl FnOnce([u64; 6]) -> i64,
) -> Result<i64, Errno> {
    if args[3] != SIGSET_BYTES {
        return Err(Errno::EINVAL);
    }
    let (how, old) = (u64::from(host::uint_arg(args[0])), veil::of(thread));
    let set = (args[1] != 0).then(|| guest::read::<SigSet>(GuestAddr(args[1]))).transpose()?;
    let kernels = set.map(|set| if how == SIG_UNBLOCK { set } else { set.for_kernel() });
    args[1] = kernels.as_ref().map_or(0, |set| core::ptr::from_ref(set) as u64);
    let result = issue(args);
    // It may have failed after it had changed the mask: the old one has no place to go.
    if let Some(set) = set.filter(|_| result != gadget::NOT_BEGUN) {
        thread.note_mask_change(how, set);
        veil::set(thread, change_mask(old, how, set).unwrap_or(old));
    }
    if result == 0 && args[2] != 0 && old != SigSet::EMPTY {
        let at = GuestAddr(args[2]);
        guest::write(at, &guest::read::<SigSet>(at)?.union(old))?;
    }
    Ok(result)
}

/// rt_sigpending(2).
pub(crate) fn rt_sigpending(
    thread: &Thread,
    context: &Context,
    args: [u64; 6],
) -> Result<u64, Errno> {
    let set = host::pending().within(context.mask).union(veil::pending(thread)).0.to_ne_bytes();
    let told = set.get(..host::to_usize(args[1])).ok_or(Errno::EINVAL)?;
    guest::write_bytes(GuestAddr(args[0]), told).map(|()| 0)
}

/// Issues a call that sets `mask` for its own duration, of which `args` have the kernel's part. That does it atomically, so the
/// gadget is entered with all signals blocked. What is let in is delivered under the call's own mask.
///
/// # Safety
/// As for [`restart::keep`].
pub(crate) unsafe fn issue_under(
    thread: &Thread,
    context: &Context,
    mask: SigSet,
    (nr, args): (u64, [u64; 6]),
    timeout: Option<Timeout>,
) -> Answer {
    let own = veil::with(thread, context.mask);
    veil::set(thread, mask);
    let request = gadget::Request { mask: SHIM_MASK, nr, args };
    // SAFETY: forwarded from the caller.
    let result = unsafe { restart::keep(thread, request, timeout) }.result;
    if thread.first_noted().is_none() {
        veil::set(thread, own);
        return Answer::Return(result);
    }
    thread.saved_mask.set(Some(own));
    let result = if result == gadget::NOT_BEGUN { deliver::INTERRUPTED } else { result };
    Answer::UnderMask(result, mask.for_kernel())
}

/// Ends a call's own mask as if that had let in nothing: what is noted waits, if the guest blocks it.
pub(crate) fn shut_out(thread: &Thread) {
    let Some(own) = thread.saved_mask.take() else { return };
    veil::set(thread, own);
    for info in thread.take_noted().into_iter().flatten() {
        if !own.has(info.signal.unsigned_abs()) {
            thread.note(info);
        } else if !veil::hold(thread, &info) {
            deliver::send_later(thread, &info);
        }
    }
}

/// Ends a call's own mask, unless the return of a handler is to.
pub(crate) fn restore_saved(thread: &Thread, context: &mut Context) {
    if let Some(original) = thread.saved_mask.take() {
        context.mask = veil::set(thread, original);
    }
}

pub(crate) fn guest_set(at: u64, bytes: u64) -> Result<SigSet, Errno> {
    if bytes != SIGSET_BYTES {
        return Err(Errno::EINVAL);
    }
    guest::read(GuestAddr(at))
}

/// rt_sigsuspend(2).
pub(crate) fn rt_sigsuspend(thread: &Thread, context: &Context, args: [u64; 6]) -> Answer {
    match guest_set(args[0], args[1]) {
        Err(error) => Answer::from(Err(error)),
        Ok(mask) => {
            let kernels = mask.for_kernel();
            let call = (nr::RT_SIGSUSPEND, [&raw const kernels as u64, SIGSET_BYTES, 0, 0, 0, 0]);
            // SAFETY: reads the mask only.
            unsafe { issue_under(thread, context, mask, call, None) }
        }
    }
}

/// rt_sigtimedwait(2).
pub(crate) fn rt_sigtimedwait(thread: &Thread, context: &Context, args: [u64; 6]) -> Answer {
    let (set, veiled) = match guest_set(args[0], args[3]) {
        Ok(set) => (set.for_kernel(), set.within(VEILED)),
        Err(error) => return Answer::from(Err(error)),
    };
    let mut info = SigInfo::new(0, 0);
    let call = [&raw const set as u64, &raw mut info as u64, args[2], SIGSET_BYTES, 0, 0];
    let request = gadget::Request { mask: context.mask, nr: nr::RT_SIGTIMEDWAIT, args: call };
    // A span that cannot be read or is wrong stays the kernel's to refuse.
    let span = guest::read::<[u64; 2]>(GuestAddr(args[2])).ok();
    let span = span.and_then(|words| Time::of_timespec(words.map(u64::cast_signed)));
    let timeout = span.map(|span| Timeout::starting(2, span));
    let own = veil::of(thread);
    if veiled != SigSet::EMPTY {
        // These end the wait as any signal would that is accepted, and not before it begins.
        host::block(veiled);
        veil::set(thread, own.without(veiled));
    }
    // SAFETY: the timeout is the guest's or ours, set and info are ours.
    let mut result = unsafe { restart::keep(thread, request, timeout) }.result;
    veil::set(thread, own);
    for noted in thread.take_noted().into_iter().flatten() {
        if result <= 0 && veiled.has(noted.signal.unsigned_abs()) {
            (info, result) = (noted, noted.signal.into());
        } else if !veil::hold(thread, &noted) {
            thread.note(noted);
        }
    }
    overrun::note_signal(thread, &info);
    if result > 0 && args[1] != 0 {
        super::restore_code(&mut info);
        info = super::with_sender(&info).unwrap_or(info);
        if let Err(error) = guest::write(GuestAddr(args[1]), &info) {
            return Answer::from(Err(error));
        }
    }
    Answer::Return(result)
}

/// signalfd4(2) with the shim's signals taken out of the set.
pub(crate) fn signalfd(nr: u64, mut args: [u64; 6]) -> Result<u64, Errno> {
    let set = guest_set(args[1], args[2])?.for_kernel();
    args[1] = &raw const set as u64;
    // SAFETY: reads the set only.
    unsafe { host::call(nr, args) }
}
