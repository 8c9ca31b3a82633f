//! Nodes that die, or are cut off, at each step of a move: the process goes on at one node, or whoever waits for it is told
//! that it was killed. It never runs twice, and of what it writes nothing is lost or doubled. The same holds if the target's memory is full.

use crate::rig::{Keys, Link, Machine, wait_until};
use crate::{UP, first_line, lists, nodes_of, start_with_fault, up};
use dunix_ids::NodeId;
use dunix_linux::cgroup;
use dunix_scenarios::is_full;
use rustix::process::Signal;
use std::fs;
use std::io::{BufRead, BufReader, Lines};
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Stdio};
use std::time::Instant;

/// Tells the process from others.
const MARK: &str = "4711.9";
/// Counts on its standard output, which leads to another node.
const COUNTS: &str = "import itertools, time
for i in itertools.count(): print(i, flush=True); time.sleep(0.002)";
/// The same of one that has 32 MiB, and looks at a part of them for each number.
const COUNTS_AND_HOLDS: &str = "import itertools, time
held, part = b'x' * (32 << 20), 256 << 10
for i in itertools.count():
    assert held.count(b'x', at := i * part % len(held), at + part) == part
    print(i, flush=True); time.sleep(0.002)";
/// Milliseconds between two numbers, at least.
const PAUSE_MS: u128 = 2;
/// Where the process is, and where it is to go.
const SOURCE: u32 = 2;
const TARGET: u32 = 3;

/// A step, whose node dies there, and whether the process outlives that.
type Fault = (&'static str, u32, bool);

/// Until the source has decided the process is the source's; from then on it is the target's, and in need of both
/// until the last page is there.
const FAULTS: [Fault; 16] = [
    ("packed.before", SOURCE, false),
    ("packed.after", SOURCE, false),
    ("prepared.before", SOURCE, false),
    ("prepared.after", SOURCE, false),
    ("committed.before", SOURCE, false),
    ("committed.after", SOURCE, false),
    ("complete.before", SOURCE, true),
    ("complete.after", SOURCE, true),
    ("offered.before", TARGET, true),
    ("offered.after", TARGET, true),
    ("ready.before", TARGET, true),
    ("ready.after", TARGET, true),
    ("commit.before", TARGET, false),
    ("commit.after", TARGET, false),
    ("adopted.after", TARGET, false),
    ("whole.after", TARGET, false),
];

/// With `--safe` it needs the source no more once it runs at the target.
fn safe_faults() -> [Fault; 16] {
    FAULTS.map(|(step, victim, lives)| (step, victim, lives || step.starts_with("committed")))
}

/// A process that counts, started on the first node and moved to [`SOURCE`].
struct Counting {
    client: Child,
    pid: String,
    lines: Lines<BufReader<ChildStdout>>,
    next: u64,
    read: Instant,
}

impl Counting {
    fn start(at: &Machine) -> Counting {
        Counting::start_as(at, COUNTS)
    }

    fn start_as(at: &Machine, program: &str) -> Counting {
        let mut command =
            at.command(&["run", "--node", "n1", "--", "/usr/bin/python3", "-c", program, MARK]);
        let mut client = command.stdout(Stdio::piped()).spawn().expect("nsenter runs");
        let lines = BufReader::new(client.stdout.take().expect("piped")).lines();
        let pid = String::new();
        let mut counting = Counting { client, pid, lines, next: 0, read: Instant::now() };
        assert!(counting.goes_on(), "it does not begin");
        counting.pid = pid_of(&at.dunix(&["ps", "--json"])).expect("it runs").to_string();
        at.dunix(&["move", &counting.pid, &format!("n{SOURCE}")]);
        counting
    }

    /// Reads more than it can have written so far; `false` if that ends before.
    fn goes_on(&mut self) -> bool {
        const MORE: u128 = 200;
        let written = self.read.elapsed().as_millis() / PAUSE_MS;
        self.read = Instant::now();
        for _ in 0..written + MORE {
            let Some(line) = self.lines.next() else { return false };
            assert_eq!(line.expect("read"), self.next.to_string(), "a number is lost or doubled");
            self.next += 1;
        }
        true
    }
}

fn pid_of(json: &str) -> Option<u64> {
    let list: serde_json::Value = serde_json::from_str(json).expect("JSON");
    let has_mark = |process: &&serde_json::Value| {
        process["args"].as_array().is_some_and(|args| args.iter().any(|arg| arg == MARK))
    };
    list.as_array()?.iter().find(has_mark)?["pid"].as_u64()
}

/// What happens to the node.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Death {
    Killed,
    /// It lives on, and nobody hears it.
    CutOff,
}

impl Death {
    /// What `DUNIX_FAULT` says for it.
    pub(crate) fn at(self, step: &str) -> String {
        match self {
            Death::Killed => step.to_owned(),
            Death::CutOff => format!("{step}:pause"),
        }
    }
}

/// Cuts the cable of a node when it pauses at a step.
pub(crate) fn cut_off_at(step: &str, link: &Link, node: u32, machine: &Machine) {
    let (point, own) = (format!("DUNIX_FAULT: at {step}"), format!("n{node}"));
    machine.wait_until_prints(&["logs", "--node", &own], |said| said.contains(&point));
    link.cut(node as usize - 1);
}

/// `options`: of `dunix move`.
fn check(name: &str, faults: &[Fault], death: Death, options: &[&str]) {
    let link = Link::new(3);
    let keys = Keys::new(name, 3);
    let one = up(&link, &keys, 1);
    let mut others: Vec<Machine> = [SOURCE, TARGET].map(|node| up(&link, &keys, node)).into();
    let mut dead = None;
    for &(step, victim, lives) in faults {
        for (at, node) in [SOURCE, TARGET].into_iter().enumerate() {
            if node == victim || dead == Some(node) {
                drop(others.remove(at));
                let fault = if node == victim { death.at(step) } else { String::new() };
                let mut machine = start_with_fault(&link, &keys, node, &fault);
                machine.wait_until_says(UP);
                others.insert(at, machine);
            }
        }
        // Before the cable is cut its last page has gone.
        let lives = lives || death == Death::CutOff && step.starts_with("committed");
        let begun = Instant::now();
        let mut counting = Counting::start(&one);
        let target = format!("n{TARGET}");
        let mut moving =
            one.command(&[&["move", "--json"], options, &[&counting.pid, &target]].concat());
        // A refusal is shown at once: it tells why a step is waited for in vain.
        let moving = moving.stdout(Stdio::piped()).stderr(Stdio::inherit()).spawn();
        let machine = &mut others[(victim - SOURCE) as usize];
        let cable = victim as usize - 1;
        if death == Death::CutOff {
            cut_off_at(step, &link, victim, machine);
        }
        let moved = moving.expect("nsenter runs").wait_with_output().expect("wait");
        assert_eq!(counting.goes_on(), lives, "{step}: {moved:?}");
        match death {
            Death::Killed => assert!(machine.has_crashed(), "{step} was never reached"),
            Death::CutOff => {
                // The move may have been over without it.
                let left = ["n1", if victim == SOURCE { "n3" } else { "n2" }];
                one.wait_until_prints(&["nodes", "--json"], lists(&left));
                link.mend(cable);
            }
        }
        dead = Some(victim);
        let nodes = nodes_of(&one.dunix(&["ps", "--json"]), MARK);
        assert_eq!(nodes.len(), usize::from(lives), "{step}: it runs at {nodes:?}");
        let said = String::from_utf8_lossy(&moved.stdout);
        if moved.status.success() {
            assert_eq!(nodes, [u64::from(TARGET)], "{step}: {said}");
        } else {
            let reason = match (victim, lives) {
                (TARGET, true) => "target-died",
                (TARGET, false) => "lost-",
                _ => "unanswered",
            };
            assert!(said.contains(reason), "{step}: {said}");
        }
        if lives {
            one.dunix(&["kill", "-s", "KILL", &counting.pid]);
        }
        assert_eq!(counting.client.wait().expect("wait").code(), Some(128 + 9), "{step}");
        println!("{step}: {:.1?}", begun.elapsed());
    }
    drop(others);
    one.end();
}

#[test]
fn a_node_dies_at_each_step_of_a_move() {
    let mut faults = FAULTS.to_vec();
    faults.retain(|(step, ..)| is_full() || step.ends_with(".after"));
    check("killed", &faults, Death::Killed, &[]);
}

#[test]
fn a_safe_move_outlives_its_source() {
    let mut faults = safe_faults().to_vec();
    faults.retain(|(step, ..)| is_full() || *step == "committed.before");
    check("safe", &faults, Death::Killed, &["--safe"]);
}

#[test]
#[ignore = "takes minutes: part of `cargo xtask test --full`"]
fn a_node_is_cut_off_at_each_step_of_a_safe_move() {
    check("safe-unheard", &safe_faults(), Death::CutOff, &["--safe"]);
}

#[test]
#[ignore = "takes minutes: part of `cargo xtask test --full`"]
fn a_node_is_cut_off_at_each_step_of_a_move() {
    check("unheard", &FAULTS, Death::CutOff, &[]);
}

/// The memory of the target's programs is full until this is dropped.
struct Full {
    limit: PathBuf,
    former: String,
}

impl Full {
    /// Lowers their limit to what they have and cannot do without.
    fn make(fabric: &str) -> Full {
        let hierarchies = cgroup::hierarchies().expect("control groups");
        let memory = hierarchies.into_iter().find(|it| it.controllers.contains(&"memory"));
        let memory = memory.expect("a memory controller");
        let lives = fs::read_dir(memory.base.join(format!("dunix-{fabric}-n{TARGET}")));
        let mut groups = lives.expect("its group").flatten().map(|life| life.path().join("guests"));
        let guests = groups.find(|group| group.is_dir()).expect("that of its programs");
        let [limit, used, squeeze] = match memory.unified {
            true => ["memory.max", "memory.current", "memory.reclaim"],
            false => ["memory.limit_in_bytes", "memory.usage_in_bytes", "memory.force_empty"],
        }
        .map(|file| guests.join(file));
        let former = fs::read_to_string(&limit).expect("readable");
        // It fails when no more can be taken back.
        let _ = fs::write(squeeze, "1G");
        // Version 1 refuses it if they have taken more meanwhile.
        wait_until("it is full", || fs::write(&limit, fs::read(&used).expect("readable")).is_ok());
        Full { limit, former }
    }
}

impl Drop for Full {
    fn drop(&mut self) {
        fs::write(&self.limit, &self.former).expect("a limit can be raised");
    }
}

/// The target's memory is full from the beginning, or from a step on, at which a daemon stands still for that. Which way it goes is the kernel's choice.
fn check_full(name: &str, options: &[&str]) {
    let lacks = dunix_lab::check_host(3, &["memory"]);
    if !lacks.is_empty() {
        return dunix_skip::skip(format!("this host lacks {lacks:?}"));
    }
    let link = Link::new(3);
    let keys = Keys::new(name, 3);
    let one = up(&link, &keys, 1);
    let mut others = [SOURCE, TARGET].map(|node| Some(up(&link, &keys, node)));
    let (target, mut failed) = (format!("n{TARGET}"), 0);
    for point in [None].into_iter().chain(FAULTS.map(|(step, node, _)| Some((step, node)))) {
        let step = point.map_or("the beginning", |(step, _)| step);
        let stopping = point.map(|(step, node)| {
            let place = &mut others[(node - SOURCE) as usize];
            place.take().into_iter().for_each(Machine::end);
            let machine = start_with_fault(&link, &keys, node, &format!("{step}:stop"));
            place.insert(machine).wait_until_says(UP);
            place.as_ref().expect("it is up")
        });
        let mut counting = Counting::start_as(&one, COUNTS_AND_HOLDS);
        let mut full = point.is_none().then(|| Full::make(name));
        let mut moving =
            one.command(&[&["move", "--json"], options, &[&counting.pid, &target]].concat());
        let moving = moving.stdout(Stdio::piped()).stderr(Stdio::inherit()).spawn();
        if let Some(machine) = stopping {
            wait_until(step, || machine.is_daemon_stopped());
            full = Some(Full::make(name));
            machine.signal_daemon(Signal::CONT);
        }
        let moved = moving.expect("nsenter runs").wait_with_output().expect("wait");
        drop(full);
        let (said, lives) = (String::from_utf8_lossy(&moved.stdout), counting.goes_on());
        println!("{step}: it {}; {}", if lives { "lives" } else { "is dead" }, said.trim());
        failed += usize::from(!moved.status.success());
        let nodes = nodes_of(&one.dunix(&["ps", "--json"]), MARK);
        if lives {
            let node = if moved.status.success() { TARGET } else { SOURCE };
            let member = |node: &u64| NodeId(u32::try_from(*node).expect("a node")).member();
            assert_eq!(nodes.iter().map(member).collect::<Vec<_>>(), [node], "{step}");
            assert!(moved.status.success() || said.contains("little-memory"), "{step}");
            one.dunix(&["kill", "-s", "KILL", &counting.pid]);
        } else {
            assert!(nodes.is_empty(), "{step}: it runs at {nodes:?}");
            assert!(moved.status.success() || said.contains("lost-pages"), "{step}");
        }
        assert_eq!(counting.client.wait().expect("wait").code(), Some(128 + 9), "{step}");
        // Whoever else was killed there, the node takes programs in both ways, and blames no later kill on its memory.
        let script =
            "\"$0\" move $$ n2 >/dev/null && \"$0\" move $$ n3 >/dev/null && echo $$ && kill -9 $$";
        let run = ["run", "--node", &target, "--", "sh", "-c", script, crate::DUNIX];
        let later = one.command(&run).output().expect("nsenter runs");
        assert_eq!(later.status.code(), Some(128 + 9), "{step}: {later:?}");
        let logs = one.dunix(&["logs", "--node", &target]);
        let is_named = |pid: &str| logs.contains(&format!("process {pid} was killed for want"));
        assert_eq!(is_named(&counting.pid), !lives, "{step}: {logs}");
        assert!(!is_named(String::from_utf8_lossy(&later.stdout).trim()), "{step}: {logs}");
    }
    let has_swap = fs::read_to_string("/proc/swaps").is_ok_and(|all| all.lines().count() > 1);
    assert!(failed > 0 || has_swap, "no move met a full memory");
    others.into_iter().flatten().for_each(Machine::end);
    one.end();
}

#[test]
#[ignore = "takes minutes: part of `cargo xtask test --full`"]
fn the_target_s_memory_is_full_at_each_step_of_a_move() {
    check_full("full", &[]);
}

#[test]
#[ignore = "takes minutes: part of `cargo xtask test --full`"]
fn the_target_s_memory_is_full_at_each_step_of_a_safe_move() {
    check_full("safe-full", &["--safe"]);
}

/// Once it has all its pages, a process has left nothing behind.
#[test]
fn a_node_dies_that_a_process_has_left() {
    let link = Link::new(3);
    let keys = Keys::new("left", 3);
    let [one, two, three] = [1, SOURCE, TARGET].map(|node| up(&link, &keys, node));
    let mut counting = Counting::start(&one);
    one.dunix(&["move", &counting.pid, &format!("n{TARGET}")]);
    assert!(counting.goes_on());
    drop(two);
    assert!(counting.goes_on(), "it needs the node that it came from");
    one.dunix(&["kill", "-s", "KILL", &counting.pid]);
    counting.client.wait().expect("wait");
    three.end();
    one.end();
}

/// Two sessions, whose terminals are at n1 and n2 and whose leaders at the other node. Who is hung up says so in `/tmp/dunix-test.hung-up`.
const SESSIONS: &str = "
import fcntl, os, signal, subprocess, sys, termios
def move(node): subprocess.run([sys.argv[1], 'move', str(os.getpid()), node], stdout=subprocess.DEVNULL, check=True)
def note(word): open(f'/tmp/dunix-test.hung-up/{word}', 'w').close()
def hear(who): signal.sigwait([signal.SIGHUP]), note(who), os._exit(0)
os.mkdir('/tmp/dunix-test.hung-up'), signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP])
home, away = ('n1', 'n2') if os.fork() else ('n2', 'n1')
if home == 'n2': move(home)
master, slave = os.openpty()
if os.fork() == 0:
    os.close(master), os.setsid(), fcntl.ioctl(slave, termios.TIOCSCTTY, 0)
    if home == 'n1' and os.fork() == 0: hear('job')
    move(away), note(f'at-{away}'), hear('leader')
signal.pause()
";

/// POSIX XBD 11.1.10, and _exit(2): a terminal ends with its node, as a leader does.
#[test]
fn sessions_hear_of_a_node_s_death() {
    let link = Link::new(2);
    let keys = Keys::new("sessions", 2);
    let [one, two] = [1, 2].map(|node| up(&link, &keys, node));
    let run =
        ["run", "--local", "--", "/usr/bin/python3", "-c", SESSIONS, env!("CARGO_BIN_EXE_dunix")];
    let mut client = one.command(&run).stdout(Stdio::null()).spawn().expect("nsenter runs");
    let list =
        ["run", "--local", "--", "sh", "-c", "ls /tmp/dunix-test.hung-up 2>/dev/null | xargs"];
    one.wait_until_prints(&list, |said| said == "at-n1 at-n2\n");
    drop(two);
    one.wait_until_prints(&list, |said| said == "at-n1 at-n2 job leader\n");
    client.kill().expect("it runs");
    client.wait().expect("wait");
    one.end();
}

/// A child at n1 that reads a pipe of n2, to which its parent writes when it gets SIGUSR1.
const READER: &str = "
import os, signal, subprocess, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
source, sink = os.pipe()
if os.fork() == 0:
    subprocess.run([sys.argv[1], 'move', str(os.getpid()), 'n1'], stdout=subprocess.DEVNULL, check=True)
    print(os.getpid(), os.getppid(), flush=True)
    print(os.read(source, 9), flush=True)
else:
    signal.sigwait([signal.SIGUSR1]), os.write(sink, b'late'), os.wait()
";

/// A process cannot park before the home has given its call up, and the move is given up first.
#[test]
fn a_read_goes_on_when_a_move_is_given_up_for_its_silent_home() {
    let link = Link::new(3);
    let keys = Keys::new("silent", 3);
    let [one, two, three] = [1, 2, 3].map(|node| up(&link, &keys, node));
    let run = [
        "run",
        "--node",
        "n2",
        "--",
        "/usr/bin/python3",
        "-c",
        READER,
        env!("CARGO_BIN_EXE_dunix"),
    ];
    let mut client = one.command(&run).stdout(Stdio::piped()).spawn().expect("nsenter runs");
    let said = first_line(&mut client);
    let (child, parent) = said.trim().split_once(' ').expect("two numbers");
    let status = format!("/proc/{child}/status");
    let waits = || {
        one.wait_until_prints(&["run", "--local", "cat", &status], |said| {
            said.contains("sleeping")
        });
    };
    waits();
    // After a move the shim goes on with the call in another way than it has begun it.
    one.dunix(&["move", child, "n3"]);
    waits();
    two.signal_daemon(Signal::STOP);
    let moved = three.command(&["move", child, "n1"]).output().expect("nsenter runs");
    two.signal_daemon(Signal::CONT);
    assert!(String::from_utf8_lossy(&moved.stderr).contains("is busy"), "{moved:?}");
    one.dunix(&["kill", "-s", "USR1", parent]);
    assert_eq!(first_line(&mut client).trim(), "b'late'");
    assert!(client.wait().expect("wait").success());
    three.end();
    two.end();
    one.end();
}
