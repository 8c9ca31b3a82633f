//! What scripts ask of timers that a call of the kernel's does not do.
//!
//! `SCRIPT_START_REAL`: the timer of setitimer(2) goes on after a move when it would have. The kernel
//! takes only spans. They count from now, so now is read here, next to the call.
//! `SCRIPT_AWAIT_TIMER`: what a timer has left is worth knowing again.

use crate::arch::frame::SigInfo;
use crate::host;
use crate::signal::deliver;
use dunix_guest_abi::signal::SI_KERNEL;
use dunix_shim_core::signal::SIGALRM;
use dunix_shim_core::time::{Time, standing};
use dunix_shim_core::{Errno, nr};

const ITIMER_REAL: u64 = 0;
const NANOS: u64 = 1_000_000_000;
/// A span that is older than this when the kernel takes it is counted anew: the thread had to wait for
/// its processor.
const OLD_NANOS: u64 = 10_000;
/// How often it is counted at most; the last one counts.
const TRIES_MAX: usize = 8;
/// How long a timer's interrupt is waited for.
const LATE_NANOS_MAX: u64 = 50_000_000;
/// Between two looks whether it has come.
const LATE_PAUSE_NANOS: u64 = 20_000;

/// Lets it expire at `due` of the monotonic clock and then each `period`, in nanoseconds.
pub(crate) fn start(due: u64, period: u64) -> i64 {
    try_start(due, period).map_or_else(Errno::as_result, |()| 0)
}

fn try_start(due: u64, period: u64) -> Result<(), Errno> {
    for _ in 0..TRIES_MAX {
        let now = nanos(host::now());
        let standing = standing(due, period, now);
        if standing.has_expired {
            // One that waits already stays the only one.
            queue_alarm()?;
        }
        if standing.left == 0 {
            return Ok(());
        }
        set(period, standing.left)?;
        if nanos(host::now()).saturating_sub(now) < OLD_NANOS {
            break;
        }
    }
    Ok(())
}

/// Waits while a timer is due and its interrupt late: it shows one unit left then. `nr` asks the timer `which`.
pub(crate) fn await_interrupt(nr: u64, which: u64) -> i64 {
    let begin = nanos(host::now());
    loop {
        let mut setting = [0_u64; 4];
        // SAFETY: writes the structure, if it is one of the two calls that are meant.
        let asked = unsafe { host::call(nr, [which, setting.as_mut_ptr() as u64, 0, 0, 0, 0]) };
        if let Err(error) = asked {
            return error.as_result();
        }
        let is_late = setting[2..] == [0, 1];
        if !is_late || nanos(host::now()).saturating_sub(begin) > LATE_NANOS_MAX {
            return 0;
        }
        let pause = [0, LATE_PAUSE_NANOS];
        // SAFETY: reads the structure. A wait that a signal ends is only shorter.
        let _ = unsafe { host::call(nr::NANOSLEEP, [pause.as_ptr() as u64, 0, 0, 0, 0, 0]) };
    }
}

fn nanos(time: Time) -> u64 {
    let part = |value: i64| value.unsigned_abs();
    part(time.seconds).saturating_mul(NANOS).saturating_add(part(time.nanos))
}

/// Rounds what is left up: no timer expires early, and 0 would stop it.
fn set(period: u64, left: u64) -> Result<(), Errno> {
    let micros = left.div_ceil(1000);
    let setting = [period / NANOS, period % NANOS / 1000, micros / 1_000_000, micros % 1_000_000];
    // SAFETY: reads the structure.
    unsafe { host::call(nr::SETITIMER, [ITIMER_REAL, setting.as_ptr() as u64, 0, 0, 0, 0]) }?;
    Ok(())
}

/// As the kernel's own.
fn queue_alarm() -> Result<(), Errno> {
    deliver::send_process(&SigInfo::new(SIGALRM, SI_KERNEL)).map(drop)
}
