//! The CPU time of processes and threads by their clocks (clock_getcpuclockid(3)), which count nanoseconds where `/proc` has hundredths of a second.

use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

/// `CPUCLOCK_PROF`, `CPUCLOCK_VIRT` and `CPUCLOCK_SCHED` of `linux/posix-timers_types.h`: the first two are sampled at ticks.
const SAMPLED: i32 = 0;
const SAMPLED_AS_USER: i32 = 1;
const SCHEDULER: i32 = 2;

/// The CPU time of the calling thread.
#[must_use]
pub fn thread_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

/// The CPU time of all threads of a process; none if there is no such one.
pub(crate) fn used_by(pid: u32) -> Option<Duration> {
    read(pid, SCHEDULER)
}

/// The same as user and as system, parted as the samples are (getrusage(2)); without any it is the user's.
#[must_use]
pub fn user_and_system(pid: u32) -> Option<[Duration; 2]> {
    let (as_user, sampled, all) = (read(pid, SAMPLED_AS_USER)?, read(pid, SAMPLED)?, used_by(pid)?);
    let user = if sampled.is_zero() { all } else { all.mul_f64(as_user.div_duration_f64(sampled)) };
    Some([user, all.saturating_sub(user)])
}

/// What a clock of a kind counts of a time as user and one as system.
#[must_use]
pub fn counted_by(kind: u64, [user, system]: [Duration; 2]) -> Duration {
    if i32::try_from(kind) == Ok(SAMPLED_AS_USER) { user } else { user.saturating_add(system) }
}

/// The number of a process's clock; none if there is no such kind.
pub(crate) fn clock_of(pid: u32, kind: i32) -> Option<i32> {
    (SAMPLED..=SCHEDULER).contains(&kind).then_some(!i32::try_from(pid).ok()? << 3 | kind)
}

fn read(pid: u32, kind: i32) -> Option<Duration> {
    let clock = clock_of(pid, kind)?;
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the kernel writes `time` alone.
    crate::check(unsafe { libc::clock_gettime(clock, &raw mut time) }.into()).ok()?;
    Some(Duration::new(time.tv_sec.try_into().ok()?, time.tv_nsec.try_into().ok()?))
}
