//! What happens when a part of a lab dies. Each scenario has a lab of its own.

use super::{dialogue::Dialogue, volumes::Mounted};
use dunix_conformance::{Lab, Scenario, Verdict, run_within, until, wait_within};
use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

const LIMIT: Duration = Duration::from_secs(40);

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("lab_passes_the_status_on", lab_passes_the_status_on),
    Scenario::new("daemon_killed_during_a_run", daemon_killed_during_a_run),
    Scenario::new("forks_in_a_lab_that_is_just_up", forks_in_a_lab_that_is_just_up),
    Scenario::new("killed_lab_leaves_no_process", killed_lab_leaves_no_process),
    Scenario::new("removed_volumes_leave_no_memory", removed_volumes_leave_no_memory),
    Scenario::new("a_machine_that_stood_still_loses_no_node", a_machine_that_stood_still),
    Scenario {
        lacks: lacks_control_groups,
        ..Scenario::new("programs_wait_for_a_slow_keeper", programs_wait_for_a_slow_keeper)
    },
    Scenario {
        lacks: lacks_limits_of_tasks,
        ..Scenario::new("who_gets_no_threads_at_his_next_node_stays", who_gets_no_threads_stays)
    },
];

fn lab_passes_the_status_on(lab: &Lab) -> Verdict {
    let name = format!("{}-own", lab.name);
    let mut command = lab.command(&["lab", "--nodes", "2", "--name", &name, "--"]);
    command.args(["sh", "-c", "echo inside; exit 9"]);
    let outcome = run_within(&mut command, LIMIT)?;
    if outcome.status != 9 || outcome.stdout != "inside\n" {
        return Err(format!("{outcome}"));
    }
    for place in ["/run/dunix", "/var/lib/dunix"] {
        if Path::new(place).join(&name).exists() {
            return Err(format!("{place}/{name} is left behind"));
        }
    }
    Ok(())
}

/// The run ends with an error or as killed; nothing hangs.
fn daemon_killed_during_a_run(_: &Lab) -> Verdict {
    let lab = Lab::start(2)?;
    let mut command = lab.command(&["run", "--node", "n2", "sleep", "1000.7"]);
    let mut run = command.stderr(Stdio::null()).spawn().map_err(|error| error.to_string())?;
    let started = Instant::now();
    while !lab.list("ps")?.iter().any(|process| process["args"][1] == "1000.7") {
        if started.elapsed() > LIMIT {
            return Err("the program did not start".to_owned());
        }
    }
    let daemon = daemons(lab.pid()).pop().ok_or("no daemon found")?;
    kill_process(daemon, Signal::KILL).map_err(|error| error.to_string())?;
    let Some(status) = wait_within(&mut run, LIMIT).map_err(|error| error.to_string())? else {
        let _ = run.kill();
        let _ = run.wait();
        return Err("the run hangs".to_owned());
    };
    match status.code() {
        Some(125 | 137) => Ok(()),
        code => Err(format!("the run ended with {code:?}")),
    }
}

/// A node that is up may have no numbers for processes yet: a fork waits for them.
fn forks_in_a_lab_that_is_just_up(_: &Lab) -> Verdict {
    const NODES: usize = 3;
    let lab = Lab::start(NODES)?;
    for node in (1..=NODES).rev() {
        let node = format!("n{node}");
        let script = "for i in {1..4}; do (exit $i) || s=$s$?; done; echo $s";
        let outcome = lab.dunix(&["run", "--node", &node, "--", "bash", "-c", script])?;
        if (outcome.stdout.as_str(), outcome.stderr.as_str()) != ("1234\n", "") {
            return Err(format!("{node}: {outcome}"));
        }
    }
    Ok(())
}

fn killed_lab_leaves_no_process(_: &Lab) -> Verdict {
    let lab = Lab::start(2)?;
    let before = descendants(lab.pid());
    let pid = i32::try_from(lab.pid()).ok().and_then(Pid::from_raw).ok_or("no pid")?;
    kill_process(pid, Signal::KILL).map_err(|error| error.to_string())?;
    let started = Instant::now();
    while before.iter().any(|pid| Path::new("/proc").join(pid.to_string()).exists()) {
        if started.elapsed() > LIMIT {
            return Err("processes of the lab live on".to_owned());
        }
        // The lab itself is the test's child: it goes when it is waited for.
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

fn removed_volumes_leave_no_memory(_: &Lab) -> Verdict {
    /// Less than two buffers of readers of FUSE.
    const GROWTH_KIB_MAX: u64 = 30 << 10;
    let lab = Lab::start(3)?;
    let of = |daemon: Pid| {
        let told =
            fs::read_to_string(format!("/proc/{}/smaps_rollup", daemon.as_raw_pid())).ok()?;
        let kib =
            |name: &str| told.split_once(name)?.1.split_whitespace().next()?.parse::<u64>().ok();
        // Where the kernel makes huge pages unasked, a byte takes one.
        Some(kib("Anonymous:")? - kib("AnonHugePages:")?)
    };
    let taken = || daemons(lab.pid()).into_iter().map(of).sum::<Option<u64>>().ok_or("no daemon");
    let before = taken()?;
    for _ in 0..5 {
        Mounted::new(&lab, "brief", &["--size", "1M"])?.remove()?;
    }
    let growth = taken()?.saturating_sub(before);
    if growth < GROWTH_KIB_MAX { Ok(()) } else { Err(format!("{growth} KiB more")) }
}

/// Longer than a peer may be silent.
const STANDSTILL: Duration = Duration::from_secs(8);
/// How long all nodes are watched afterwards: who blames another does so at once.
const AFTERWARDS: Duration = Duration::from_secs(3);

/// A machine that is suspended, or has no processor for its nodes, is no dead node.
fn a_machine_that_stood_still(_: &Lab) -> Verdict {
    const NODES: usize = 3;
    let lab = Lab::start(NODES)?;
    let daemons = daemons(lab.pid());
    let tell_all = |signal| daemons.iter().try_for_each(|daemon| kill_process(*daemon, signal));
    let stopped = tell_all(Signal::STOP);
    std::thread::sleep(STANDSTILL);
    stopped.and(tell_all(Signal::CONT)).map_err(|error| error.to_string())?;
    let since = Instant::now();
    while since.elapsed() < AFTERWARDS {
        lab.check_nodes()?;
    }
    let outcome = lab.dunix(&["run", "--node", "n3", "true"])?;
    if outcome.status == 0 { Ok(()) } else { Err(format!("{outcome}")) }
}

/// Longer than a daemon keeps the call of somebody whom nobody is about to name.
const UNNAMED_FOR: Duration = Duration::from_millis(2500);

fn lacks_control_groups() -> Option<&'static str> {
    let mounts = fs::read("/proc/self/mounts").unwrap_or_default();
    let mounts = String::from_utf8_lossy(&mounts);
    let has_some = mounts.contains(" cgroup rw") || mounts.contains(" cgroup2 rw");
    (!has_some).then_some("without control groups a keeper has no nursery")
}

/// A new program may ring long before its daemon hears of its birth.
fn programs_wait_for_a_slow_keeper(_: &Lab) -> Verdict {
    /// As `/proc/PID/syscall` begins in recvmsg(2).
    const RECEIVES: &str = "47 ";
    let lab = Lab::start(1)?;
    lab.dunix(&["run", "true"])?;
    let read = |pid: u32, file: &str| {
        fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default()
    };
    let tell = |pid: u32, signal: Signal| -> Verdict {
        let pid = Pid::from_raw(pid.cast_signed()).ok_or("no pid")?;
        kill_process(pid, signal).map_err(|error| error.to_string())
    };
    let stop = |pid: u32| -> Verdict {
        tell(pid, Signal::STOP)?;
        until("it does not stop", || Ok(read(pid, "stat").contains(") T ")))
    };
    let all = descendants(lab.pid());
    let find =
        |file: &str, word: &str| all.iter().copied().find(|pid| read(*pid, file).contains(word));
    let keeper = find("cmdline", "--keeper").ok_or("no keeper found")?;
    let nursery = find("comm", "nursery").ok_or("no nursery found")?;
    stop(nursery)?;
    let mut run = lab.command(&["run", "true"]).spawn().map_err(|error| error.to_string())?;
    let asked =
        until("the keeper asks nothing", || Ok(read(keeper, "syscall").starts_with(RECEIVES)));
    let born = asked.and(stop(keeper)).and(tell(nursery, Signal::CONT));
    std::thread::sleep(UNNAMED_FOR);
    born.and(tell(keeper, Signal::CONT))?;
    match wait_within(&mut run, LIMIT).map_err(|error| error.to_string())? {
        Some(status) if status.success() => Ok(()),
        status => Err(format!("the run ended with {status:?}")),
    }
}

fn lacks_limits_of_tasks() -> Option<&'static str> {
    let unified = fs::read_to_string("/sys/fs/cgroup/cgroup.controllers").unwrap_or_default();
    let has_them = unified.contains("pids") || Path::new("/sys/fs/cgroup/pids/tasks").exists();
    (!has_them || lacks_control_groups().is_some()).then_some("needs control groups for pids")
}

/// Its source has been told that all is ready by then, and may have committed (decision 0081).
fn who_gets_no_threads_stays(_: &Lab) -> Verdict {
    const PROGRAM: &str = "
import os, sys, threading, zlib
heap, go = os.urandom(4 << 20), threading.Event()
crc, threads = zlib.crc32(heap), [threading.Thread(target=go.wait) for _ in range(6)]
for thread in threads: thread.start()
print(os.getpid(), flush=True)
for line in sys.stdin:
    node = open('/proc/self/status').read().split('Node:')[1].split()[0]
    print(node, len(os.listdir('/proc/self/task')), zlib.crc32(heap) == crc, flush=True)
go.set()
";
    let lab = Lab::start(2)?;
    let place = ["run", "--node", "n1", "--", "python3", "-c", PROGRAM];
    let (mut program, pid) = Dialogue::start(lab.command(&place))?;
    let limit = format!("*/dunix-{}/n2/guests/pids.max", lab.name);
    let found = run_within(Command::new("find").args(["/sys/fs/cgroup", "-path", &limit]), LIMIT)?;
    let refused = ("4", "making a thread failed", "n1 7 True\n");
    for (tasks, word, state) in [refused; 10].into_iter().chain([("max", "moved", "n2 7 True\n")]) {
        fs::write(found.stdout.trim(), tasks).map_err(|error| format!("{limit}: {error}"))?;
        let (moved, said) = (lab.dunix(&["move", pid.trim(), "n2"])?, program.ask("\n")?);
        if !moved.to_string().contains(word) || said != state {
            return Err(format!("with {tasks} tasks at most: {moved}, then {said:?}"));
        }
    }
    program.end("")
}

/// Host PIDs of the daemons of a lab, by PID.
fn daemons(lab: u32) -> Vec<Pid> {
    let is_daemon = |pid: &u32| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        line.split(|byte| *byte == 0).any(|argument| argument == b"--daemon")
    };
    let mut pids: Vec<u32> = descendants(lab).into_iter().filter(is_daemon).collect();
    pids.sort_unstable();
    pids.into_iter().filter_map(|pid| Pid::from_raw(i32::try_from(pid).ok()?)).collect()
}

/// Host PIDs of the processes below a process.
pub(super) fn descendants(root: u32) -> Vec<u32> {
    let mut found = vec![root];
    let mut next = 0;
    while let Some(pid) = found.get(next).copied() {
        next += 1;
        let tasks = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
        for task in tasks {
            let children = fs::read_to_string(task.path().join("children")).unwrap_or_default();
            found.extend(children.split_whitespace().filter_map(|child| child.parse::<u32>().ok()));
        }
    }
    found.retain(|pid| *pid != root);
    found
}
