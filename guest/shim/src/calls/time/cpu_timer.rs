//! timer_settime(2) with an instant of CPU time: the guest's clock is ahead of this kernel's by what [other nodes have counted](cpu_time).
//! A child in its parent's memory has been at no other node, and the notes are the parent's.

use super::cpu_time;
use super::timed::TIMER_ABSTIME;
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::thread::Thread;
use core::sync::atomic::{AtomicU64, Ordering::Relaxed};
use dunix_shim_core::time::Time;

/// Of timers of CPU time whose numbers are a multiple of this apart, the last one made is known.
const TIMERS_MAX: usize = 256;
/// Zero would stop a timer.
const LONG_AGO: Time = Time { seconds: 0, nanos: 1 };

/// A timer's number, and the guest's name of its clock in the upper half.
#[unsafe(link_section = ".bss.long.timers")]
static CLOCKS: [AtomicU64; TIMERS_MAX] = [const { AtomicU64::new(0) }; TIMERS_MAX];

/// Notes a new timer of any clock: the parent may have had one of this number.
pub(crate) fn note(thread: &Thread, timer: u32, clock: u32) {
    if !thread.is_vfork_child.get() && (cpu_time::is_one(clock) || clock_of(timer).is_some()) {
        let clock = cpu_time::numbered(thread, clock, || thread.tid.get()).unwrap_or(clock);
        place_of(timer).store(u64::from(timer) | (u64::from(clock) << 32), Relaxed);
    }
}

/// The `struct itimerspec` that the kernel is to get in place of the guest's, if it needs another.
pub(super) fn setting(thread: &Thread, [timer, flags, at, ..]: [u64; 6]) -> Option<[i64; 4]> {
    if flags & TIMER_ABSTIME == 0 || thread.is_vfork_child.get() {
        return None;
    }
    let clock = clock_of(host::uint_arg(timer))?;
    let words = guest::read::<[u64; 4]>(GuestAddr(at)).ok()?.map(u64::cast_signed);
    let due = Time::of_timespec([words[2], words[3]]).filter(|due| !due.is_zero())?;
    let here = due.since(cpu_time::elsewhere(thread, clock));
    let here = if here.is_zero() { LONG_AGO } else { here };
    Some([words[0], words[1], here.seconds, here.nanos])
}

fn clock_of(timer: u32) -> Option<u32> {
    let noted = place_of(timer).load(Relaxed);
    let clock = host::uint_arg(noted >> 32);
    (host::uint_arg(noted) == timer && cpu_time::is_one(clock)).then_some(clock)
}

fn place_of(timer: u32) -> &'static AtomicU64 {
    &CLOCKS[timer as usize % TIMERS_MAX]
}
