//! `dunix lab` with real nodes: one module for each subject; here, how a test starts, asks and ends a lab.

mod baseline;
mod ends;
mod host;
mod logs;
mod network;
mod placement;
mod users;

use dunix_lab::traces::{Traces, descendants};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How long the end of a lab may take to complete.
const GONE_WITHIN: Duration = Duration::from_secs(20);
/// One lab a time: the numbers of namespaces, which tests compare, are used again.
static ALONE: Mutex<()> = Mutex::new(());

/// A lab of three nodes whose program waits for a line.
struct Running {
    owner: Child,
    input: ChildStdin,
    name: String,
    traces: Traces,
    _alone: MutexGuard<'static, ()>,
}

/// Starts a lab, or says why this host cannot.
fn start(test: &str, program: &str) -> Option<Running> {
    start_with(test, program, |lab| lab)
}

/// The same with further options or variables.
fn start_with(
    test: &str,
    program: &str,
    more: impl FnOnce(&mut Command) -> &mut Command,
) -> Option<Running> {
    start_sized(test, "0.8", program, more)
}

/// The same of nodes that have so many CPUs.
fn start_sized(
    test: &str,
    cpus: &str,
    program: &str,
    more: impl FnOnce(&mut Command) -> &mut Command,
) -> Option<Running> {
    let lacks = dunix_lab::check_host(3, &["cpu"]);
    if !lacks.is_empty() {
        dunix_skip::skip(format!("this host lacks {lacks:?}"));
        return None;
    }
    let alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let name = format!("{test}-{}", std::process::id());
    let mut lab = Command::new(env!("CARGO_BIN_EXE_dunix"));
    let mut owner =
        more(lab.args(["lab", "--nodes", "3", "--cpus-per-node", cpus, "--name", &name]))
            .args(["--", "sh", "-c", program])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
    let input = owner.stdin.take().unwrap();
    let mut line = String::new();
    BufReader::new(owner.stdout.take().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "up\n", "{:?}", owner.try_wait());
    let traces = Traces::of(&name, owner.id());
    Some(Running { owner, input, name, traces, _alone: alone })
}

impl Running {
    /// Waits for the lab's end; returns its exit status as a shell shows it.
    fn end(mut self) -> i32 {
        use std::os::unix::process::ExitStatusExt;
        let status = self.owner.wait().unwrap();
        let left = self.traces.wait_until_gone(GONE_WITHIN);
        assert!(left.is_empty(), "left after {GONE_WITHIN:?}: {left:#?}");
        status.code().unwrap_or_else(|| 128 + status.signal().unwrap())
    }

    /// What a command of dunix prints.
    fn ask(&self, arguments: &[&str]) -> String {
        let mut dunix = Command::new(env!("CARGO_BIN_EXE_dunix"));
        let output = dunix.args(["--fabric", &self.name]).args(arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// The first process of the lab whose arguments hold a word.
    fn with_argument(&self, word: &str) -> u32 {
        let has = |pid: &&u32| arguments(**pid).iter().any(|argument| argument == word);
        *self.traces.processes.iter().find(has).unwrap()
    }

    fn keeper_of(&self, process: u32) -> u32 {
        self.keepers().into_iter().find(|keeper| descendants(*keeper).contains(&process)).unwrap()
    }

    fn keepers(&self) -> Vec<u32> {
        // A keeper's nursery is a fork of it, under a name of its own.
        let name = |pid: u32| fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        let is_keeper = |pid: &u32| {
            arguments(*pid) == ["/dunix", "node", "--keeper"] && name(*pid) != "nursery\n"
        };
        self.traces.processes.iter().copied().filter(is_keeper).collect()
    }
}

fn arguments(pid: u32) -> Vec<String> {
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let line = String::from_utf8_lossy_owned(line);
    line.trim_end_matches('\0').split('\0').map(str::to_owned).collect()
}

fn send(pid: u32, signal: Signal) {
    kill_process(Pid::from_raw(i32::try_from(pid).unwrap()).unwrap(), signal).unwrap();
}

const WAITS: &str = "echo up; read line; exit $line";

/// A number that `dunix ps` has of each process whose script begins so, by PID.
fn listed(fabric: &str, script: &str, field: &str) -> BTreeMap<u64, u64> {
    let mut list = Command::new(env!("CARGO_BIN_EXE_dunix"));
    let output = list.args(["--fabric", fabric, "ps", "--json"]).output().unwrap();
    let processes: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let is_it = |process: &&serde_json::Value| {
        process["args"][2].as_str().is_some_and(|text| text.starts_with(script))
    };
    let of_it = processes.as_array().unwrap().iter().filter(is_it);
    of_it.map(|one| (one["pid"].as_u64().unwrap(), one[field].as_u64().unwrap())).collect()
}

fn wait_until(limit: Duration, mut is_so: impl FnMut() -> bool) -> bool {
    let end = Instant::now() + limit;
    while !is_so() {
        if Instant::now() > end {
            return false;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    true
}
