//! Fabrics of several machines: `dunix init`, and `dunix node` on each.

mod authority;
mod carried;
mod death;
mod detours;
mod faults;
mod first_node;
mod keys;
mod lease;
mod logs;
mod outside;
mod pids;
mod power;
mod rehoming;
mod rig;
mod standby;
mod starting;
mod tenure;
mod unmet;
mod volumes;

use rig::{DUNIX, Keys, Link, Machine, Routes};
use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, Stdio};
use std::time::Instant;

const UP: &str = "is up at port";

fn start(link: &Link, keys: &Keys, node: u32) -> Machine {
    start_with_fault(link, keys, node, "")
}

/// Starts a node that has a fault at this point.
fn start_with_fault(link: &Link, keys: &Keys, node: u32, fault: &str) -> Machine {
    start_with(link, keys, (node, &[]), fault)
}

/// The same of one with further options.
fn start_with(link: &Link, keys: &Keys, (node, options): (u32, &[&str]), fault: &str) -> Machine {
    let (space, file) = (&link.spaces[node as usize - 1], keys.file(node));
    let arguments = [&["node", &file, "--interface", "port"], options].concat();
    Machine::start_with_fault(space, &arguments, fault)
}

/// Starts a machine's node and waits until it takes part.
fn up(link: &Link, keys: &Keys, node: u32) -> Machine {
    let mut machine = start(link, keys, node);
    machine.wait_until_says(UP);
    machine
}

/// Nodes by name, as `dunix nodes` lists them.
fn lists(nodes: &[&str]) -> impl Fn(&str) -> bool {
    let wanted: Vec<String> = nodes.iter().map(|node| (*node).to_owned()).collect();
    move |json: &str| {
        let list: serde_json::Value = serde_json::from_str(json).expect("JSON");
        let names = list.as_array().expect("a list").iter().map(|node| node["name"].as_str());
        names.map(|name| name.expect("a name")).eq(&wanted)
    }
}

/// Waits for the first line that a program writes.
fn first_line(program: &mut Child) -> String {
    line_of(program.stdout.as_mut())
}

fn line_of(output: Option<&mut impl Read>) -> String {
    let mut line = String::new();
    BufReader::new(output.expect("piped")).read_line(&mut line).expect("read");
    line
}

/// Which nodes run a program with this argument.
fn nodes_of(json: &str, argument: &str) -> Vec<u64> {
    let list: serde_json::Value = serde_json::from_str(json).expect("JSON");
    let runs = |process: &&serde_json::Value| {
        process["args"].as_array().is_some_and(|args| args.iter().any(|one| one == argument))
    };
    let found = list.as_array().expect("a list").iter().filter(runs);
    found.map(|process| process["node"].as_u64().expect("a number")).collect()
}

/// The processes that have this argument.
fn pids_of(json: &str, argument: &str) -> Vec<u64> {
    let list: serde_json::Value = serde_json::from_str(json).expect("JSON");
    let has = |process: &&serde_json::Value| {
        process["args"].as_array().is_some_and(|args| args.iter().any(|one| one == argument))
    };
    let found = list.as_array().expect("a list").iter().filter(has);
    found.map(|process| process["pid"].as_u64().expect("a number")).collect()
}

#[test]
fn two_machines_are_one_fabric() {
    let link = Link::new(2);
    let begun = Instant::now();
    let keys = Keys::new("machines", 2);
    let mut machines = [1, 2].map(|node| start(&link, &keys, node));
    machines.iter_mut().for_each(|machine| machine.wait_until_says(UP));
    let [one, two] = machines;
    let nodes = two.dunix(&["nodes"]);
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let is_here = |line: &str| line.split_whitespace().any(|word| word == host);
    assert_eq!(nodes.lines().filter(|line| is_here(line)).count(), 2, "{nodes}");
    let script = "echo written on n2 > /tmp/dunix-test.note; exec cat /proc/sys/kernel/hostname";
    let host = one.dunix(&["run", "--node", "n2", "--", "sh", "-c", script]);
    assert_eq!(host, "machines\n");
    assert_eq!(one.dunix(&["run", "--", "cat", "/tmp/dunix-test.note"]), "written on n2\n");
    // Elapsed time counts from the fabric's beginning on both, whatever their kernels count.
    for node in ["n1", "n2"] {
        let uptime = one.dunix(&["run", "--node", node, "--", "cut", "-d.", "-f1", "/proc/uptime"]);
        let seconds: u64 = uptime.trim().parse().expect("a number");
        assert!(seconds <= begun.elapsed().as_secs() + 2, "{node}: {uptime}");
        let script = "import os, time
print(time.monotonic() - 0.02 <= os.times().elapsed <= time.monotonic())";
        let is_between =
            one.dunix(&["run", "--node", node, "--", "/usr/bin/python3", "-c", script]);
        assert_eq!(is_between, "True\n", "times(2) at {node}");
    }
    // So does a timer that has stayed behind with a child.
    let script = "import ctypes, os, select, struct, subprocess, sys, time
libc = ctypes.CDLL(None)
timer = libc.timerfd_create(time.CLOCK_MONOTONIC, 0)
child = subprocess.Popen('cat', stdin=subprocess.PIPE, pass_fds=[timer])
subprocess.run([sys.argv[1], 'move', str(os.getpid()), 'n2'], check=True, stdout=subprocess.DEVNULL)
due = time.monotonic_ns() + 200_000_000
libc.timerfd_settime(timer, 1, struct.pack('4q', 0, 0, *divmod(due, 10**9)), None)
print(len(select.select([timer], [], [], 20)[0]), time.monotonic_ns() >= due)";
    assert_eq!(
        one.dunix(&["run", "--local", "--", "/usr/bin/python3", "-c", script, DUNIX]),
        "1 True\n"
    );
    // Each tells what the other has logged, once.
    for (machine, other) in [(&one, "n2"), (&two, "n1")] {
        let (own, told) = (machine.dunix(&["logs"]), machine.dunix(&["logs", "--node", other]));
        let first = told.lines().next().expect("a line");
        assert!(told.lines().all(|line| line.starts_with(other)), "{told}");
        assert_eq!(own.matches(first).count(), 1, "{own}");
    }
    one.end();
    two.end();
}

/// A node whose file is made while the fabric runs takes part in everything; killed, it comes back, and what it ran
/// does not.
#[test]
fn a_node_joins_later_and_comes_back() {
    let link = Link::new(3);
    let keys = Keys::new("later", 2);
    let mut one = start(&link, &keys, 1);
    one.wait_until_says(UP);
    let mut two = start(&link, &keys, 2);
    two.wait_until_says(UP);
    keys.init(&["--add", "1"]);
    let mut three = start(&link, &keys, 3);
    three.wait_until_says(UP);
    // Whoever is up knows everybody, and everybody knows it.
    for machine in [&one, &two, &three] {
        assert!(lists(&["n1", "n2", "n3"])(&machine.dunix(&["nodes", "--json"])));
    }
    assert_eq!(two.dunix(&["run", "--node", "n3", "--", "echo", "new"]), "new\n");

    // Programs are spread onto it; one there has a lock.
    let script =
        "exec 9>/tmp/dunix-test.lock; flock 9; echo locked; DUNIX_PLACE=local exec sleep 4711.1";
    let mut locker = one
        .command(&["run", "--node", "n3", "--", "sh", "-c", script])
        .stdout(Stdio::piped())
        .spawn()
        .expect("nsenter runs");
    assert_eq!(first_line(&mut locker), "locked\n");
    let pipeline = "sleep 4711.2 | sleep 4711.2 | sleep 4711.2";
    let mut spread =
        two.command(&["run", "--spread", "--", "sh", "-c", pipeline]).spawn().expect("runs");
    one.wait_until_prints(&["ps", "--json"], |json| {
        let nodes = nodes_of(json, "4711.2");
        [1, 2, 3].iter().all(|node| nodes.contains(node))
    });

    drop(three);
    // Killed, as whoever asked for it is told; its lock is free.
    assert_eq!(locker.wait().expect("wait").code(), Some(128 + 9));
    one.dunix(&["run", "--node", "n2", "--", "flock", "/tmp/dunix-test.lock", "true"]);
    two.wait_until_prints(&["nodes", "--absent", "--json"], lists(&["n3"]));

    let mut three = start(&link, &keys, 3);
    three.wait_until_says(UP);
    for machine in [&one, &two, &three] {
        assert!(lists(&["n1", "n2", "n3"])(&machine.dunix(&["nodes", "--json"])));
        assert!(lists(&[])(&machine.dunix(&["nodes", "--absent", "--json"])));
    }
    let left = nodes_of(&three.dunix(&["ps", "--json"]), "4711.1");
    assert!(left.is_empty(), "what ran there is dead: {left:?}");
    let script = "exec 9>/tmp/dunix-test.lock; flock 9; echo $(echo again)";
    assert_eq!(two.dunix(&["run", "--node", "n3", "--", "sh", "-c", script]), "again\n");
    // Commands find its second life as they did the first.
    two.dunix(&["ps", "--node", "3"]);
    two.dunix(&["run", "--node", "n3", "--", "sh", "-c", "\"$0\" run --near $$ true", DUNIX]);
    one.dunix(&["run", "--", "pkill", "sleep"]);
    spread.wait().expect("wait");
    for machine in [three, two, one] {
        machine.end();
    }
}

#[test]
fn a_node_that_is_starting_gets_no_programs() {
    let link = Link::new(2);
    let keys = Keys::new("early", 2);
    let one = up(&link, &keys, 1);
    let two = start_with_fault(&link, &keys, 2, "join.after:pause");
    let log = rig::disk(&link.spaces[1]).join("lib/dunix/early/n2.log");
    let is_linked = || std::fs::read_to_string(&log).is_ok_and(|log| log.contains("at join.after"));
    rig::wait_until("it is linked", is_linked);
    one.dunix(&["run", "--spread", "--", "sh", "-ec", "for i in 1 2 3 4; do /bin/true; done"]);
    let named = one.command(&["run", "--node", "n2", "--", "true"]).output().expect("it runs");
    assert!(String::from_utf8_lossy(&named.stderr).contains("no node n2"), "{named:?}");
    drop(two);
    one.end();
}

/// What runs on a node that is emptied outlives it, and what it writes arrives.
#[test]
fn a_machine_can_be_switched_off_once_its_node_is_empty() {
    let link = Link::new(3);
    let keys = Keys::new("drained", 3);
    let mut machines = [1, 2, 3].map(|node| start(&link, &keys, node));
    machines.iter_mut().for_each(|machine| machine.wait_until_says(UP));
    let [one, two, three] = machines;
    let script = "echo begun; seq 9 | while read n; do echo $n; done; until test -e /srv/go; do sleep 0.1; done; \
                  echo ended; exit 7";
    let program = one
        .command(&["run", "--node", "n2", "--", "sh", "-c", script, "4711.8"])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .expect("nsenter runs");
    one.wait_until_prints(&["ps", "--json"], |json| nodes_of(json, "4711.8") == [2_u64]);
    let said = one.dunix(&["drain", "n2"]);
    assert!(said.ends_with("n2 is empty\n"), "{said}");
    let left = nodes_of(&three.dunix(&["ps", "--json"]), "4711.8");
    assert!(!left.is_empty() && !left.contains(&2), "{left:?}");
    two.end();
    one.dunix(&["run", "--", "touch", "/srv/go"]);
    let ended = program.wait_with_output().expect("wait");
    let numbers: String = (1..10).map(|n| format!("{n}\n")).collect();
    assert_eq!(String::from_utf8_lossy(&ended.stdout), format!("begun\n{numbers}ended\n"));
    assert_eq!(ended.status.code(), Some(7));
    let two = up(&link, &keys, 2);
    assert_eq!(one.dunix(&["run", "--node", "n2", "--", "echo", "again"]), "again\n");
    for machine in [three, two, one] {
        machine.end();
    }
}

/// The second node has more processors than the third, and is asked first.
#[test]
fn a_drain_finds_the_node_that_has_the_memory() {
    let link = Link::new(3);
    let keys = Keys::new("roomy", 3);
    let options: [&[&str]; 3] = [&[], &["--memory", "128M"], &["--cpus", "0.25"]];
    let mut machines =
        [1, 2, 3].map(|node| start_with(&link, &keys, (node, options[node as usize - 1]), ""));
    machines.iter_mut().for_each(|machine| machine.wait_until_says(UP));
    let [one, ..] = &machines;
    let script = "import time; kept = b'x' * (160 << 20); print(flush=True); time.sleep(600)";
    let mut run = one.command(&["run", "--node", "n1", "--", "/usr/bin/python3", "-c", script]);
    let mut run = run.stdout(Stdio::piped()).spawn().expect("nsenter runs");
    first_line(&mut run);
    // It fails, for the pipes of that command stay.
    one.command(&["drain", "n1"]).output().expect("nsenter runs");
    let listed = one.dunix(&["ps", "--json"]);
    assert_eq!(nodes_of(&listed, script), [3]);
    let counted = one.dunix(&["metrics"]);
    assert!(counted.contains("little-memory"), "{counted}");
    one.dunix(&["kill", &pids_of(&listed, script)[0].to_string()]);
    run.wait().expect("wait");
    machines.into_iter().rev().for_each(Machine::end);
}

/// Cut off, a node is dead for the others, and its programs are; when the cable is mended it comes back by itself.
#[test]
fn a_node_that_was_cut_off_comes_back() {
    let link = Link::new(2);
    let keys = Keys::new("cut", 2);
    let mut machines = [1, 2].map(|node| start(&link, &keys, node));
    machines.iter_mut().for_each(|machine| machine.wait_until_says(UP));
    let [one, mut two] = machines;
    let mut lost =
        one.command(&["run", "--node", "n2", "--", "sleep", "4711.3"]).spawn().expect("runs");
    one.wait_until_prints(&["ps", "--json"], |json| nodes_of(json, "4711.3") == [2_u64]);
    link.cut(1);
    two.wait_until_says("was cut off from fabric cut");
    assert_eq!(lost.wait().expect("wait").code(), Some(128 + 9));
    assert!(lists(&["n1"])(&one.dunix(&["nodes", "--json"])));
    link.mend(1);
    two.wait_until_says(UP);
    assert!(lists(&["n1", "n2"])(&one.dunix(&["nodes", "--json"])));
    assert_eq!(one.dunix(&["run", "--node", "n2", "--", "echo", "back"]), "back\n");
    assert!(nodes_of(&one.dunix(&["ps", "--json"]), "4711.3").is_empty());

    // If the first machine says nothing, the fabric's end is theirs, too; a new one takes them in.
    link.cut(0);
    two.wait_until_says("was cut off from fabric cut");
    drop(one);
    link.mend(0);
    let mut one = start(&link, &keys, 1);
    one.wait_until_says(UP);
    two.wait_until_says(UP);
    assert_eq!(one.dunix(&["run", "--node", "n2", "--", "echo", "new"]), "new\n");
    two.end();
    one.end();
}

/// Files outlive the fabric, however its nodes end. Another fabric of that name does not get them.
#[test]
fn files_are_there_when_the_fabric_comes_back() {
    let link = Link::new(2);
    let keys = Keys::new("kept", 2);
    let up = || {
        let mut machines = [1, 2].map(|node| start(&link, &keys, node));
        machines.iter_mut().for_each(|machine| machine.wait_until_says(UP));
        machines
    };
    let [one, two] = up();
    let pid_of = |machine: &Machine| -> u32 {
        machine.dunix(&["run", "--", "sh", "-c", "echo $$"]).trim().parse().expect("a PID")
    };
    let pid = pid_of(&two);
    let script = "mkdir -p /srv/work && cd /srv/work && echo of n2 > note && ln note link && sync note && sync -f .";
    two.dunix(&["run", "--node", "n2", "--", "sh", "-c", script]);
    one.dunix(&[
        "run",
        "--node",
        "n1",
        "--",
        "sh",
        "-c",
        "echo fabric:x:1234:1234::/: >> /etc/passwd",
    ]);
    two.dunix(&["limit", "fabric", "--processes", "7"]);
    // Both are killed.
    drop((one, two));
    let [one, two] = up();
    let limits = two.dunix(&["limit", "--json"]);
    assert!(limits.contains(r#""user":"fabric","processes":0,"limit":7"#), "{limits}");
    let forks = "import os, signal
def fork():
    try: return os.fork() or signal.pause()
    except BlockingIOError: return 0
os.setuid(1234)
print(len([os.kill(child, 9) for child in [fork() for _ in range(20)] if child]))";
    let made = one.dunix(&["run", "--local", "--", "/usr/bin/python3", "-c", forks]);
    assert!(made.trim().parse::<u32>().is_ok_and(|made| made <= 7), "{made}");
    assert!(pid_of(&one) > pid + 4096, "a file may still name a process of the first life");
    let script =
        "cat /srv/work/link; id -u fabric; echo more >> /srv/work/note; cat /srv/work/link";
    let seen = two.dunix(&["run", "--node", "n2", "--", "sh", "-c", script]);
    assert_eq!(seen, "of n2\n1234\nof n2\nmore\n");
    two.end();
    one.end();

    let others = Keys::new_in(keys.directory.join("others"), "kept", 1);
    let (status, said) = start(&link, &others, 1).wait_until_ended();
    assert_eq!(status, Some(125));
    assert!(said.contains("has the files of another fabric that was called kept"), "{said}");
}

/// Machines on links of their own: each knows one other, which tells of the rest. One joins by IPv4, one by IPv6.
#[test]
fn machines_with_a_router_between_them_are_one_fabric() {
    let routes = Routes::new(3);
    let keys = Keys::new("routed", 3);
    let start = |node: u32, arguments: &[&str]| {
        let file = keys.file(node);
        let space = &routes.spaces()[node as usize - 1];
        let mut machine = Machine::start(space, &[&["node", file.as_str()], arguments].concat());
        machine.wait_until_says("is up at port");
        machine
    };
    let one = start(1, &["--port", "5000"]);
    let two = start(2, &["--peer", "10.0.0.2:5000"]);
    let three = start(3, &["--peer", "fd00:1::2"]);
    for machine in [&one, &two, &three] {
        assert!(lists(&["n1", "n2", "n3"])(&machine.dunix(&["nodes", "--json"])));
    }
    assert_eq!(three.dunix(&["run", "--node", "n2", "--", "echo", "far"]), "far\n");
    rig::wait_until("n1's kernel probes all its connections within three minutes", || {
        let sockets = ["netns", "exec", &routes.spaces()[0], "ss", "-Hto", "state", "established"];
        let sockets = Command::new("ip").args(sockets).output().expect("ip runs").stdout;
        String::from_utf8_lossy(&sockets).matches("timer:(keepalive,2min").count() == 6
    });
    drop(three);
    let three = start(3, &["--peer", "10.0.1.2"]);
    assert_eq!(two.dunix(&["run", "--node", "n3", "--", "echo", "back"]), "back\n");
    for machine in [three, two, one] {
        machine.end();
    }
}

/// A machine joins by a token, once; its file serves it from then on.
#[test]
fn a_machine_joins_by_invitation() {
    let routes = Routes::new(2);
    let keys = Keys::new("invited", 1);
    let [space, guest] = [0, 1].map(|at| routes.spaces()[at].as_str());
    let mut one = Machine::start(space, &["node", &keys.file(1)]);
    one.wait_until_says(UP);
    let directory = keys.directory.to_str().expect("plain");
    let mut invitation = Command::new("ip")
        .args(["netns", "exec", space, DUNIX, "invite", "--dir", directory])
        .stdout(Stdio::piped())
        .spawn()
        .expect("ip runs");
    let lines = BufReader::new(invitation.stdout.take().expect("piped")).lines();
    let shown = lines.take(2).collect::<Result<Vec<_>, _>>().expect("text").join(" ");
    let words: Vec<&str> = shown.split_whitespace().collect();
    let ["dunix", "join", host, token] = words[..] else { panic!("{shown}") };
    let elsewhere = std::env::temp_dir().join(format!("dunix-guest-{}", std::process::id()));
    let place = elsewhere.to_str().expect("plain");
    let input = keys.directory.join("token");
    std::fs::write(&input, token).expect("written");
    let input = [("INPUT", input.to_str().expect("plain"))];
    let join = || Machine::start_with(guest, &["join", host, "--dir", place], &input);
    let mut two = join();
    two.wait_until_says(UP);
    assert!(invitation.wait().expect("wait").success());
    assert!(lists(&["n1", "n2"])(&one.dunix(&["nodes", "--json"])));
    two.end();
    let (status, said) = join().wait_until_ended();
    assert!(status == Some(125) && said.contains("ask for another (dunix invite)"), "{said}");
    let file = elsewhere.join("n2.json");
    let mut two = Machine::start(guest, &["node", file.to_str().expect("plain")]);
    two.wait_until_says(UP);
    two.end();
    one.end();
    std::fs::remove_dir_all(elsewhere).expect("removed");
}

/// What cannot join is told why, and what to do. Each tries for a long while, so they do it at the same time.
#[test]
#[ignore = "waits for time-outs: part of `cargo xtask test --full`"]
fn a_node_that_is_not_let_in_is_told_why() {
    let refused = [
        ("refused", false, "n2 of fabric refused lives already, at fe80:"),
        ("strangers", true, "take files of the same `dunix init`"),
    ];
    let trying = refused.map(|(fabric, is_stranger, why)| {
        let link = Link::new(3);
        let keys = Keys::new(fabric, 2);
        let machines = [1, 2].map(|node| up(&link, &keys, node));
        let others = Keys::new_in(keys.directory.join("others"), fabric, 2);
        let file = if is_stranger { others.file(2) } else { keys.file(2) };
        // The machines of a test share a kernel, where nodes are told apart by name.
        let text = std::fs::read_to_string(&file).expect("readable");
        let file = format!("{file}.twin");
        std::fs::write(&file, text.replace("\"n2\"", "\"twin\"")).expect("writable");
        let twin = Machine::start(&link.spaces[2], &["node", &file, "--interface", "port"]);
        ((others, keys, link), machines, twin, why)
    });
    for (_kept, [one, two], twin, why) in trying {
        let (status, said) = twin.wait_until_ended();
        assert_eq!(status, Some(125));
        assert!(said.contains(why), "{said}");
        assert!(lists(&["n1", "n2"])(&two.dunix(&["nodes", "--json"])));
        two.end();
        one.end();
    }
}

#[test]
fn bad_arguments_are_named() {
    let keys = Keys::new("errors", 1);
    keys.init(&["--add", "1"]);
    let link = Link::new(1);
    let run = |arguments: &[&str]| {
        let node = Machine::start(&link.spaces[0], &[&["node"][..], arguments].concat());
        let (status, said) = node.wait_until_ended();
        assert_eq!(status, Some(125), "{said}");
        said
    };
    let absent = run(&[&keys.file(1), "--interface", "absent0"]);
    assert!(absent.contains("there is no interface absent0"), "{absent}");
    let unfit = run(&[&keys.file(1), "--interface", "lo"]);
    assert!(unfit.contains("lo is no Ethernet interface"), "{unfit}");
    rig::ip(&["-n", &link.spaces[0], "link", "add", "bridge", "type", "bridge"]);
    rig::ip(&["-n", &link.spaces[0], "link", "set", "port", "master", "bridge"]);
    let taken = run(&[&keys.file(1), "--interface", "port"]);
    assert!(taken.contains("if it is a port of a bridge or a bond, name that"), "{taken}");
    let none = run(&["/etc/passwd", "--interface", "lo"]);
    assert!(none.contains("no node's file"), "{none}");
    let lost = run(&[&keys.file(2)]);
    assert!(lost.contains("where are the others? `dunix node n2.json --peer ADDRESS`"), "{lost}");
}
