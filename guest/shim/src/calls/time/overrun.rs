//! timer_getoverrun(2). A move sets each timer anew, whereby the kernel forgets the count of its last signal, and no call gives that back. So it
//! is noted here when the guest takes the signal. A child in its parent's memory does not move, and the notes are the parent's.

use super::cpu_timer;
use crate::arch::frame::SigInfo;
use crate::host;
use crate::thread::Thread;
use core::sync::atomic::{AtomicU64, Ordering::Relaxed};
use dunix_shim_core::{Errno, nr};

/// `si_code` of a timer's signal.
pub(crate) const SI_TIMER: i32 = -2;
/// Of timers whose numbers are a multiple of this apart, the last one to overrun is known.
const TIMERS_MAX: usize = 64;

/// A timer's number, and its count in the upper half.
#[unsafe(link_section = ".bss.long.3")]
static COUNTS: [AtomicU64; TIMERS_MAX] = [const { AtomicU64::new(0) }; TIMERS_MAX];

/// Answers timer_getoverrun(2) or timer_settime(2).
pub(crate) fn handle(thread: &Thread, number: u64, mut args: [u64; 6]) -> Result<u64, Errno> {
    let timer = host::uint_arg(args[0]);
    let setting = if number == nr::TIMER_SETTIME { cpu_timer::setting(thread, args) } else { None };
    if let Some(setting) = &setting {
        args[2] = setting.as_ptr() as u64;
    }
    // SAFETY: the guest's own call, its setting perhaps in the shim's memory; it does not wait.
    let result = unsafe { host::call(number, args) }?;
    if number == nr::TIMER_SETTIME {
        note(thread, timer, 0);
        return Ok(result);
    }
    Ok(if result == 0 && !thread.is_vfork_child.get() { count_of(timer) } else { result })
}

/// Notes a signal that the guest takes, if it is a timer's.
pub(crate) fn note_signal(thread: &Thread, info: &SigInfo) {
    if info.code == SI_TIMER {
        note(thread, host::uint_arg(info.fields[0]), host::uint_arg(info.fields[0] >> 32));
    }
}

/// Notes what the kernel would say of a timer from now on.
pub(crate) fn note(thread: &Thread, timer: u32, count: u32) {
    if !thread.is_vfork_child.get() && count_of(timer) != u64::from(count) {
        place_of(timer).store(u64::from(timer) | (u64::from(count) << 32), Relaxed);
    }
}

fn count_of(timer: u32) -> u64 {
    let noted = place_of(timer).load(Relaxed);
    if host::uint_arg(noted) == timer { noted >> 32 } else { 0 }
}

fn place_of(timer: u32) -> &'static AtomicU64 {
    &COUNTS[timer as usize % TIMERS_MAX]
}
