//! A parent is held for the end of a brief child, and the node's threads are bound to that child's processor (decision 0079): nobody is to notice.

use super::faults::descendants;
use dunix_conformance::{Lab, Scenario, Verdict, until};
use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};
use std::fs;
use std::path::{Path, PathBuf};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("signals_end_a_first_wait", signals_end_a_first_wait),
    Scenario {
        lacks: lacks_processors,
        ..Scenario::new("brief_children_leave_nobody_bound", brief_children_leave_nobody_bound)
    },
    Scenario {
        lacks: lacks_processors,
        ..Scenario::new("a_bound_keeper_binds_no_guest", a_bound_keeper_binds_no_guest)
    },
];

/// Waits for children that never end. Each has its parent signalled again and again: by kill(2), or by the kernel, of which no daemon hears.
const INTERRUPTED: &str = "
import fcntl, os, signal, time
class Ended(Exception): pass
def end(*_):
    global waits
    if waits:
        waits = False
        raise Ended
waits, parent, (reader, writer) = False, os.getpid(), os.pipe()
signal.signal(signal.SIGUSR1, end)
fcntl.fcntl(reader, fcntl.F_SETOWN, parent)
fcntl.fcntl(reader, fcntl.F_SETSIG, signal.SIGUSR1)
fcntl.fcntl(reader, fcntl.F_SETFL, os.O_ASYNC)
for send in [lambda: os.kill(parent, signal.SIGUSR1), lambda: os.write(writer, b'.')] * 20:
    child = os.fork()
    while not child:
        time.sleep(0.002)
        send()
    try:
        waits = True
        print(os.waitpid(child, 0))
    except Ended:
        os.kill(child, signal.SIGKILL)
        assert os.waitpid(child, 0) == (child, signal.SIGKILL)
print('all ended')
";

fn signals_end_a_first_wait(lab: &Lab) -> Verdict {
    let run = ["run", "--env", "DUNIX_PLACE=local", "--", "python3", "-c", INTERRUPTED];
    let outcome = lab.dunix(&run)?;
    if outcome.stdout == "all ended\n" { Ok(()) } else { Err(outcome.to_string()) }
}

fn lacks_processors() -> Option<&'static str> {
    let has_some = sched_getaffinity(None).is_ok_and(|all| all.count() > 1);
    (!has_some).then_some("with one processor all are bound to it")
}

/// The line of a thread's `status` that lists its processors.
fn processors(thread: impl AsRef<Path>) -> Option<String> {
    let status = fs::read_to_string(thread.as_ref().join("status")).ok()?;
    status.lines().find(|line| line.starts_with("Cpus_allowed_list:")).map(str::to_owned)
}

fn brief_children_leave_nobody_bound(_: &Lab) -> Verdict {
    let lab = Lab::start(1)?;
    // On a busy machine few children are brief.
    until("no child says that it ends", || {
        lab.script("", "for n in {1..100}; do (:); done")?;
        let metrics = lab.dunix(&["metrics"])?.stdout;
        let count = |line: &str| {
            line.strip_prefix("dunix_doorbell_calls_total{call=\"ending\"} ")?.parse::<u64>().ok()
        };
        Ok(metrics.lines().find_map(count) >= Some(20))
    })?;
    let all = processors("/proc/thread-self").ok_or("no processors")?;
    let is_bound = |thread: &PathBuf| {
        processors(thread).is_some_and(|its| its != all) && is_escort(thread) == Some(false)
    };
    let threads = |pid| fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let mut bound = None;
    let waited = until("a thread stays bound", || {
        let all = descendants(lab.pid()).into_iter().flat_map(threads);
        bound = all.map(|thread| thread.path()).find(is_bound);
        Ok(bound.is_none())
    });
    let name = bound.and_then(|thread| fs::read_to_string(thread.join("comm")).ok());
    waited.map_err(|error| format!("{error}: {name:?}"))
}

/// Whether a thread is under `SCHED_IDLE` (field 41 of proc_pid_stat(5)): that reader of FUSE is bound by design.
fn is_escort(thread: &Path) -> Option<bool> {
    let stat = fs::read_to_string(thread.join("stat")).ok()?;
    Some(stat.rsplit_once(") ")?.1.split(' ').nth(41 - 3)? == "5")
}

fn a_bound_keeper_binds_no_guest(_: &Lab) -> Verdict {
    let lab = Lab::start(1)?;
    let is_keeper = |pid: &u32| {
        fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|it| it.contains("--keeper"))
    };
    let keeper = descendants(lab.pid()).into_iter().find(is_keeper);
    let keeper = keeper.and_then(|it| Pid::from_raw(it.cast_signed())).ok_or("no keeper found")?;
    let mut only = CpuSet::new();
    only.set(sched_getcpu());
    sched_setaffinity(Some(keeper), &only).map_err(|error| error.to_string())?;
    let all = processors("/proc/thread-self").ok_or("no processors")?;
    let outcome = lab.dunix(&["run", "grep", "Cpus_allowed_list:", "/proc/self/status"])?;
    if outcome.stdout.trim_end() == all { Ok(()) } else { Err(outcome.to_string()) }
}
