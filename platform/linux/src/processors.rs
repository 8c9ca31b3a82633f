//! The machine's processors: whether one is free, and keeping a thread to one (sched_setaffinity(2)).

use crate::{Errno, Result, read_text};
use rustix::process::{Pid, getpid};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// Those of this process.
///
/// # Errors
/// `EINVAL` on a machine with more than a [`CpuSet`] holds.
pub fn own() -> Result<CpuSet> {
    sched_getaffinity(Some(getpid()))
}

/// Has a thread (`None`: the calling one) run on one processor only.
///
/// # Errors
/// `EINVAL` if it may not use that one; it stays where it is.
pub fn bind(thread: Option<Pid>, processor: usize) -> Result<()> {
    if processor >= CpuSet::MAX_CPU {
        return Err(Errno::INVAL);
    }
    let mut only = CpuSet::new();
    only.set(processor);
    sched_setaffinity(thread, &only)
}

/// Whether this process has several, and there is one for each thread that wants one beside the caller (proc_loadavg(5)).
#[must_use]
pub fn have_room() -> bool {
    let load = read_text("/proc/loadavg").unwrap_or_default();
    let running = load.split([' ', '/']).nth(3).and_then(|count| count.parse::<u32>().ok());
    let count = own().map_or(0, |all| all.count());
    count > 1 && running.is_some_and(|running| running <= count + 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::thread::sched_getcpu;

    #[test]
    fn a_thread_keeps_to_a_processor_that_there_is() {
        let bound = std::thread::spawn(|| {
            let here = sched_getcpu();
            assert_eq!(bind(None, here), Ok(()));
            assert_eq!(bind(None, CpuSet::MAX_CPU), Err(Errno::INVAL));
            let its = sched_getaffinity(None).unwrap();
            assert!(its.is_set(here) && its.count() == 1);
        });
        bound.join().unwrap();
    }
}
