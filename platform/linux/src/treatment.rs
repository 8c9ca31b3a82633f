//! How the kernel treats threads, beside their nice values and limits (sched(7), ioprio_set(2), personality(2)). What is set is the
//! calling thread's.

use crate::{Errno, Result, check, plain_calls};

/// `IOPRIO_WHO_PROCESS`; 0 stands for the calling thread.
const WHO_PROCESS: i64 = 1;

/// Sets its scheduling policy, and the priority of those that have one (sched_setscheduler(2)).
pub fn set_policy(policy: u32, priority: u8) -> Result<()> {
    let priority = libc::c_int::from(priority);
    // SAFETY: `struct sched_param` is the priority alone, and is read only.
    let set = unsafe {
        libc::syscall(libc::SYS_sched_setscheduler, 0, i64::from(policy), &raw const priority)
    };
    check(set).map(drop)
}

/// Puts it under `SCHED_IDLE`, with the shortest slice (since Linux 6.12): such a thread waits for hundreds of times its slice where others
/// want its processor. There is no way back without `CAP_SYS_NICE`, also for the threads that it starts.
pub fn set_idle() -> Result<()> {
    const SLICE_NS: u64 = 100_000;
    let nice = u64::from(rustix::process::getpriority_process(None)?.cast_unsigned());
    // `struct sched_attr`: size and policy (`SCHED_OTHER`), flags, nice and priority, runtime, deadline, period.
    let attributes: [u64; 6] = [48, 0, nice, SLICE_NS, 0, 0];
    // SAFETY: the kernel reads as many bytes as the first field says.
    check(unsafe { libc::syscall(libc::SYS_sched_setattr, 0, attributes.as_ptr(), 0) })?;
    set_policy(libc::SCHED_IDLE.cast_unsigned(), 0)
}

/// Sets the processors that it may use, a bit each (sched_setaffinity(2)).
pub fn set_processors(processors: &[u8]) -> Result<()> {
    // SAFETY: the kernel reads as many bytes as it is told.
    let set = unsafe {
        libc::syscall(libc::SYS_sched_setaffinity, 0, processors.len(), processors.as_ptr())
    };
    check(set).map(drop)
}

/// Sets its priority at disks (ioprio_set(2)).
pub fn set_io_priority(priority: u16) -> Result<()> {
    // SAFETY: takes numbers only.
    check(unsafe { libc::syscall(libc::SYS_ioprio_set, WHO_PROCESS, 0, i64::from(priority)) })
        .map(drop)
}

/// Returns the scheduling policy of a thread, with `SCHED_RESET_ON_FORK` (sched_getscheduler(2)).
pub fn policy_of(thread: u32) -> Result<u32> {
    let (policy, _) = ask(thread, libc::SYS_sched_getscheduler, [0; plain_calls::ARGUMENTS])?;
    u32::try_from(policy).map_err(|_| Errno::INVAL)
}

/// Returns the priority of a thread at disks (ioprio_get(2)).
pub fn io_priority_of(thread: u32) -> Result<u16> {
    let (priority, _) = ask(thread, libc::SYS_ioprio_get, [0; plain_calls::ARGUMENTS])?;
    u16::try_from(priority).map_err(|_| Errno::INVAL)
}

/// Returns the processors that a thread (0: the calling one) may use, a bit each (sched_getaffinity(2)).
pub fn processors_of(thread: u32) -> Result<Vec<u8>> {
    /// For 8192 processors, the most that Linux knows.
    const BYTES: u64 = 1024;
    ask(thread, libc::SYS_sched_getaffinity, [BYTES, 1, 0, 0, 0]).map(|(_, processors)| processors)
}

fn ask(
    thread: u32,
    number: libc::c_long,
    args: [u64; plain_calls::ARGUMENTS],
) -> Result<(i64, Vec<u8>)> {
    let number = u32::try_from(number).map_err(|_| Errno::NOSYS)?;
    plain_calls::run_on_thread(thread, number, args)
}

/// Gives it [settings](dunix_guest_abi::settings), as far as the kernel knows and allows them.
pub fn set_settings(settings: &[i64]) {
    dunix_guest_abi::settings::set(settings, |[option, first, second]| {
        // SAFETY: these take numbers only.
        unsafe { libc::syscall(libc::SYS_prctl, option, first, second, 0_u64, 0_u64) }
    });
}

/// Sets where its pages come from, without the NUMA nodes that this machine lacks (set_mempolicy(2)).
pub fn set_memory_policy(mode: u64, nodes: &[u64]) -> Result<()> {
    let bits = nodes.len() * 64 + 1;
    // SAFETY: the kernel reads one bit less than it is told.
    check(unsafe { libc::syscall(libc::SYS_set_mempolicy, mode, nodes.as_ptr(), bits) }).map(drop)
}

/// Sets its personality, which the programs that it executes keep.
pub fn set_personality(personality: u32) -> Result<()> {
    // SAFETY: takes a number only.
    check(unsafe { libc::syscall(libc::SYS_personality, i64::from(personality)) }).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_is_treated_as_it_says() {
        const BATCH: u32 = 3;
        let best_effort_lowest = 2 << 13 | 7;
        set_policy(BATCH, 0).unwrap();
        set_io_priority(best_effort_lowest).unwrap();
        let own = rustix::thread::gettid().as_raw_nonzero().get().cast_unsigned();
        assert_eq!(policy_of(own), Ok(BATCH));
        assert_eq!(io_priority_of(own), Ok(best_effort_lowest));
        assert_eq!(set_processors(&[0; 8]), Err(Errno::INVAL));
        let all = processors_of(0).unwrap();
        set_processors(&all).unwrap();
        assert_eq!(processors_of(own).as_ref(), Ok(&all));
        set_policy(0, 0).unwrap();
    }
}
