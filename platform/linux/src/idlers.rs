//! What was read about processes in `/proc`, kept for as long as they do not run: of thousands most sleep, and asking for a process's clock
//! of CPU time (clock_getcpuclockid(3)) costs a fiftieth of reading about it.
//!
//! The kernel counts a thread that is on a processor at its next tick: for so long one that has just woken still seems to sleep.

use crate::cpu_clocks::used_by;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// For so long a process must not have run before anything is kept of it.
pub const REST: Duration = Duration::from_secs(1);

/// What is known of processes of the caller's PID namespace, by their numbers.
#[derive(Debug)]
pub struct Idlers<T>(HashMap<u32, Seen<T>>);

#[derive(Debug)]
struct Seen<T> {
    used: Duration,
    since: Instant,
    kept: Option<T>,
}

impl<T> Default for Idlers<T> {
    fn default() -> Self {
        Idlers(HashMap::new())
    }
}

impl<T> Idlers<T> {
    /// What was kept of a process, if it has not run since. Otherwise read about it, and offer that to [`Idlers::keep`].
    pub fn known(&mut self, pid: u32, now: Instant) -> Option<&T> {
        let Some(used) = used_by(pid) else {
            self.0.remove(&pid);
            return None;
        };
        let anew = || Seen { used, since: now, kept: None };
        let seen = self.0.entry(pid).or_insert_with(anew);
        if seen.used != used {
            *seen = anew();
        }
        seen.kept.as_ref()
    }

    /// Keeps what was read after [`Idlers::known`] with the same `now`, if the process had rested for [`REST`] by then.
    pub fn keep(&mut self, pid: u32, now: Instant, found: T) {
        let has_rested = |seen: &&mut Seen<T>| now.saturating_duration_since(seen.since) >= REST;
        if let Some(seen) = self.0.get_mut(&pid).filter(has_rested) {
            seen.kept = Some(found);
        }
    }

    /// Forgets those that are not among these, which are sorted.
    pub fn retain(&mut self, living: &[u32]) {
        if self.0.len() > living.len() {
            self.0.retain(|pid, _| living.binary_search(pid).is_ok());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
    use std::io::{Read, Write};
    use std::process::{Command, Stdio};

    #[test]
    fn what_is_kept_holds_until_the_process_runs() {
        let mut cat = Command::new("cat");
        let mut cat = cat.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (pid, process) = (cat.id(), Pid::from_child(&cat));
        let stop = || {
            kill_process(process, Signal::STOP).unwrap();
            waitpid(Some(process), WaitOptions::UNTRACED).unwrap();
            // Its parent is told a moment before it leaves the processor; this waits for that.
            std::fs::read(format!("/proc/{pid}/syscall")).is_ok_and(|text| text != b"running\n")
        };
        assert!(stop());
        let (mut idlers, now) = (Idlers::default(), Instant::now());
        for at in [now, now + REST] {
            assert_eq!(idlers.known(pid, at), None);
            idlers.keep(pid, at, 7);
        }
        assert_eq!(idlers.known(pid, now + REST), Some(&7));
        kill_process(process, Signal::CONT).unwrap();
        cat.stdin.as_mut().unwrap().write_all(b"x").unwrap();
        cat.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        assert!(stop());
        assert_eq!(idlers.known(pid, now + REST), None);
        cat.kill().unwrap();
        cat.wait().unwrap();
        idlers.retain(&[]);
        assert!(idlers.0.is_empty());
    }
}
