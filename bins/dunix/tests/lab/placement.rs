//! Where programs run, and where they go.

use crate::{WAITS, listed, start, start_sized, wait_until};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// What computes on one node goes to the others until all have the same to do, and then stays; what was started on a
/// node by name stays there. When that ends, one that has moved goes back.
#[test]
fn what_computes_is_spread_evenly_and_then_stays() {
    const COMPUTES: &str = "while :; do :; done";
    const PINNED: &str = "while :; do :; done; pinned";
    let Some(mut lab) = start("balance", WAITS) else { return };
    let run = |options: &[&str], script: &str| {
        Command::new(env!("CARGO_BIN_EXE_dunix"))
            .args(["--fabric", &lab.name, "run"])
            .args(options)
            .args(["--", "sh", "-c", script])
            .stdin(Stdio::null())
            .spawn()
            .unwrap()
    };
    let mut guests: Vec<Child> = (0..7).map(|_| run(&[], COMPUTES)).collect();
    guests.extend([run(&["--node", "n1"], PINNED), run(&["--pin"], PINNED)]);
    let mut placed = BTreeMap::new();
    let mut since = Instant::now();
    // A move may have been decided when all were even for the first time.
    let rests = wait_until(Duration::from_secs(60), || {
        let now = nodes_of(&lab.name, COMPUTES);
        if now != placed {
            (placed, since) = (now, Instant::now());
        }
        let is_even = placed.len() == 9 && (1..=3).all(|node| count(&placed, node) == 3);
        is_even && since.elapsed() > Duration::from_secs(3)
    });
    let pinned = nodes_of(&lab.name, PINNED);
    for mut guest in guests.split_off(7) {
        guest.kill().unwrap();
        guest.wait().unwrap();
    }
    let is_even_again = wait_until(Duration::from_secs(30), || {
        let placed = nodes_of(&lab.name, COMPUTES);
        placed.len() == 7 && (1..=3).all(|node| count(&placed, node) >= 2)
    });
    for guest in &mut guests {
        guest.kill().unwrap();
        guest.wait().unwrap();
    }
    lab.input.write_all(b"0\n").unwrap();
    assert_eq!(lab.end(), 0);
    assert!(rests, "{placed:?}");
    assert_eq!((pinned.len(), count(&pinned, 1)), (2, 2), "{pinned:?}");
    assert!(is_even_again);
}

/// A program leaves a busy node, unless those there give way to it, it has chosen that node's CPUs, or it reads a process substitution.
#[test]
fn placement_goes_by_nice_and_affinity() {
    const COMPUTES: &str = "while :; do :; done";
    let Some(mut lab) = start("priority", WAITS) else { return };
    // The first word is started on n1; where it executes awk is left to placement. That counts, since a brief program stays anyway.
    let awk = ["awk", "/^Node:/; END { while (i++ < 2e6); }", "/proc/self/status"];
    let stays = |first: &[&str]| {
        let words = [&["run", "--"], first, &awk].concat();
        // It goes by a sample of who is runnable, which may have the node's own helpers: most of five decide.
        let mut votes = [0; 2];
        while !votes.contains(&3) {
            votes[usize::from(lab.ask(&words).trim_end().ends_with("n1"))] += 1;
        }
        votes[1] == 3
    };
    let beside = |nice: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dunix"));
        command.args(["--fabric", &lab.name, "run", "--local", "--", "nice", "-n", nice]);
        command.args(["sh", "-c", COMPUTES]).stdin(Stdio::null());
        let mut guests: Vec<Child> = (0..4).map(|_| command.spawn().unwrap()).collect();
        // For its first 100 ms a process that waits, as for its pages, counts as a rival however nice it is.
        let computing =
            || listed(&lab.name, COMPUTES, "cpu_ms").into_values().filter(|ms| *ms > 100);
        let are = |count| wait_until(Duration::from_secs(30), || computing().count() == count);
        assert!(are(4));
        let substitutes = ["bash", "-c", r#""$@" <(:); :"#, "-"];
        let found = [&["env"][..], &["nice"], &["taskset", "-c", "0"], &substitutes].map(stays);
        for guest in &mut guests {
            guest.kill().unwrap();
            guest.wait().unwrap();
        }
        assert!(are(0));
        found
    };
    let (usual, nice) = (beside("0"), beside("19"));
    lab.input.write_all(b"0\n").unwrap();
    assert_eq!(lab.end(), 0);
    // The only CPU is no choice.
    let has_choice = std::thread::available_parallelism().unwrap().get() > 1;
    assert_eq!(usual, [false, false, has_choice, true]);
    assert_eq!(nice, [true, false, true, true]);
}

/// Of two idle nodes a program takes the one that has read its input since that was changed, and `dunix explain` says so.
#[test]
fn a_program_goes_where_its_input_is_cached() {
    const COMPUTES: &str = "while :; do :; done";
    const READS: &str = "exec sh -c 'echo $$; read end <&3' 3<&0 < /input";
    let Some(mut lab) = start("caches", WAITS) else { return };
    let run = |how: &[&str], script: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dunix"));
        command.args(["--fabric", &lab.name, "run"]).args(how).args(["--", "sh", "-c", script]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap()
    };
    let explained = || {
        let (mut reader, mut pid) = (run(&[], READS), String::new());
        BufReader::new(reader.stdout.take().unwrap()).read_line(&mut pid).unwrap();
        let said = lab.ask(&["explain", pid.trim_end()]);
        reader.wait().unwrap();
        said
    };
    // It goes by a sample of who is runnable, as above.
    let drawn =
        || (0..5).map(|_| explained()).filter(|it| it.contains("8 MiB of its program")).count();
    let write = |script| lab.ask(&["run", "--local", "sh", "-c", script]);
    write("head -c 8M /dev/zero > /input");
    lab.ask(&["run", "--node", "n3", "cksum", "/input"]);
    let mut guests: Vec<Child> = (0..3).map(|_| run(&["--local"], COMPUTES)).collect();
    let computing = || listed(&lab.name, COMPUTES, "cpu_ms").into_values().filter(|ms| *ms > 100);
    assert!(wait_until(Duration::from_secs(30), || computing().count() == 3));
    let cached = drawn();
    write("echo more >> /input");
    let changed = drawn();
    for guest in &mut guests {
        guest.kill().unwrap();
        guest.wait().unwrap();
    }
    lab.input.write_all(b"0\n").unwrap();
    assert_eq!(lab.end(), 0);
    assert!(cached >= 3 && changed == 0, "{cached} and {changed} of five");
}

/// Children that execute nothing stay while a CPU is free. From a full node they are sent when they are made, or seen to work.
#[test]
#[ignore = "takes all processors: part of `cargo xtask test --full`"]
fn forked_children_leave_a_full_node_only() {
    const FORKS: &str = r#"
import os, signal, sys, time
def node(): return next(line.split()[1] for line in open('/proc/self/status') if line.startswith('Node:'))
while sys.stdin.readline():
    if os.fork() == 0:
        while node() == 'n1' and time.process_time() < 0.2: sum(range(50000))
        print(os.getpid(), node(), flush=True)
        signal.pause()
"#;
    const FILLS: &str = "for i in 1 2 3 4 5 6 7 8; do while :; do :; done & done; echo full; wait";
    // So many that there is room beside all else that counts: the parent, helpers, serving files.
    let Some(mut lab) = start_sized("forks", "8", WAITS, |lab| lab) else { return };
    let dunix = |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dunix"));
        command.args(["--fabric", &lab.name]).args(arguments);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        command
    };
    let lines_of = |guest: &mut Child| BufReader::new(guest.stdout.take().unwrap()).lines();
    let mut parent = dunix(&["run", "--", "/usr/bin/python3", "-c", FORKS]).spawn().unwrap();
    let mut lines = lines_of(&mut parent);
    // Whether the next child has left, and its story at n1, which tells placement from balancing.
    let mut fork = || {
        parent.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
        let line = lines.next().unwrap().unwrap();
        let (pid, node) = line.split_once(' ').unwrap();
        if node != "n1" {
            dunix(&["move", pid, "n1"]).output().unwrap();
        }
        (node != "n1", lab.ask(&["explain", pid]))
    };
    // After two that have worked, the third is placed when it is made.
    let with_room = [fork(), fork(), fork()];
    let mut crowd = dunix(&["run", "--local", "--", "sh", "-c", FILLS]).spawn().unwrap();
    assert_eq!(lines_of(&mut crowd).next().unwrap().unwrap(), "full");
    // One in eight starts here all the same; and any may stay because peers answer late.
    let mut unseen = vec!["was made by fork for", "works, and goes to"];
    wait_until(Duration::from_secs(60), || {
        if let (true, story) = fork()
            && !story.contains("did not move")
        {
            let tells = |how: &str, line: &str| line.contains(how) && line.contains("was busier");
            unseen.retain(|how| !story.lines().any(|line| tells(how, line)));
        }
        unseen.is_empty()
    });
    for mut guest in [crowd, parent] {
        guest.kill().unwrap();
        guest.wait().unwrap();
    }
    lab.input.write_all(b"0\n").unwrap();
    assert_eq!(lab.end(), 0);
    assert!(with_room.iter().all(|(has_left, _)| !has_left), "{with_room:#?}");
    assert!(unseen.is_empty(), "{unseen:?}");
}

/// Workers that wait for their first job for longer than their node looks at new children.
#[test]
fn children_that_begin_to_compute_late_are_spread_too() {
    const LATE: &str = "for i in 1 2 3 4 5 6; do (sleep 4; while :; do :; done) & done";
    let Some(mut lab) = start("late", &format!("{LATE}; {WAITS}")) else { return };
    let mut placed = BTreeMap::new();
    let is_spread = wait_until(Duration::from_secs(30), || {
        placed = nodes_of(&lab.name, LATE);
        (1..=3).all(|node| count(&placed, node) > 0)
    });
    lab.input.write_all(b"0\n").unwrap();
    assert_eq!(lab.end(), 0);
    assert!(is_spread, "{placed:?}");
}

/// Programs with an event loop and a connection leave a crowded node if they compute; a pair that talks all the time stays.
#[test]
fn sockets_hold_only_who_lives_on_them() {
    const HAS_SOCKETS: &str = "
import asyncio, socket, sys
loop, server = asyncio.new_event_loop(), socket.create_server(('127.0.0.1', 0))
own, other = socket.create_connection(server.getsockname()), server.accept()[0]
";
    let computes = format!("'computes'{HAS_SOCKETS}while True: pass");
    let talks = format!("'talks'{HAS_SOCKETS}while True: own.send(b'x'), other.recv(1)");
    let Some(mut lab) = start("sockets", WAITS) else { return };
    let run = |script: &String| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dunix"));
        command.args(["--fabric", &lab.name, "run", "--", "/usr/bin/python3", "-c", script]);
        command.stdin(Stdio::null()).spawn().unwrap()
    };
    // The first are the oldest and the smallest, and would be the first to go.
    let mut guests: Vec<Child> = [&talks; 2].map(run).into();
    let has_worked = |ms: u64| ms > 500;
    let talking = || listed(&lab.name, &talks, "cpu_ms").into_values().filter(|ms| has_worked(*ms));
    assert!(wait_until(Duration::from_secs(30), || talking().count() == 2));
    guests.extend([&computes; 4].map(run));
    let have_left = wait_until(Duration::from_secs(30), || {
        let placed = nodes_of(&lab.name, &computes);
        count(&placed, 2) + count(&placed, 3) >= 3
    });
    let talkers = nodes_of(&lab.name, &talks);
    for guest in &mut guests {
        guest.kill().unwrap();
        guest.wait().unwrap();
    }
    lab.input.write_all(b"0\n").unwrap();
    assert_eq!(lab.end(), 0);
    assert!(have_left);
    assert_eq!(count(&talkers, 1), 2, "{talkers:?}");
}

/// Who waits for another node's answers most of the time goes there: for files of a volume, and for a connection.
#[test]
fn programs_go_to_what_they_use() {
    const UNTIL_MOVED: &str = r#"
import os, socket, sys, time
def node(): return next(line.split()[1] for line in open('/proc/self/status') if line.startswith('Node:'))
def until_moved(use):
    first, end = node(), time.monotonic() + 40
    while node() == first and time.monotonic() < end:
        for _ in range(500): use()
    print(first, node())
"#;
    const WRITES: &str = "
fd = os.open('/far/f', os.O_RDWR | os.O_CREAT)
until_moved(lambda: os.pwrite(fd, b'x', 0))";
    const ANSWERS: &str = "
server = socket.socket(socket.AF_UNIX); server.bind('/tmp/dunix-test.answers'); server.listen()
print('up', flush=True)
client = server.accept()[0]
while byte := client.recv(1): client.send(byte)";
    const TALKS: &str = "
peer = socket.socket(socket.AF_UNIX); peer.connect('/tmp/dunix-test.answers')
until_moved(lambda: peer.send(b'x') and peer.recv(1))";
    let Some(mut lab) = start("distance", WAITS) else { return };
    let dunix = |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dunix"));
        command.args(["--fabric", &lab.name]).args(arguments).stdin(Stdio::null());
        command
    };
    let python = |options: &[&str], script: &str| {
        let script = [UNTIL_MOVED, script].concat();
        let mut command = dunix(&["run"]);
        command.args(options).args(["--", "/usr/bin/python3", "-c", &script]);
        command.stdout(Stdio::piped()).spawn().unwrap()
    };
    for arguments in [
        &["volume", "create", "far", "--size", "1M", "--node", "n3"][..],
        &["run", "--", "mkdir", "/far"],
        &["volume", "mount", "far", "/far"],
    ] {
        assert!(dunix(arguments).status().unwrap().success(), "{arguments:?}");
    }
    let mut server = python(&["--node", "n2"], ANSWERS);
    let mut line = String::new();
    BufReader::new(server.stdout.take().unwrap()).read_line(&mut line).unwrap();
    let [writes, talks] = [WRITES, TALKS].map(|script| python(&[], script));
    let [writes, talks] = [writes, talks].map(|guest| guest.wait_with_output().unwrap().stdout);
    server.wait().unwrap();
    lab.input.write_all(b"0\n").unwrap();
    assert_eq!(lab.end(), 0);
    assert_eq!(String::from_utf8_lossy(&writes), "n1 n3\n");
    assert_eq!(String::from_utf8_lossy(&talks), "n1 n2\n");
}

/// Whether it has to move there or not, a program that another one starts on a node by name executes there.
#[test]
fn a_program_of_the_fabric_pins_what_it_runs_on_a_node() {
    let Some(mut lab) = start("pins", WAITS) else { return };
    let dunix = env!("CARGO_BIN_EXE_dunix");
    let explained = ["n1", "n2"].map(|node| {
        let inside =
            [dunix, "run", "--node", node, "--", "sh", "-c", "exec \"$0\" explain $$", dunix];
        lab.ask(
            &[&["run", "--node", "n1", "--", "sh", "-c", "\"$@\"; :", "sh"][..], &inside[..]]
                .concat(),
        )
    });
    lab.input.write_all(b"0\n").unwrap();
    assert_eq!(lab.end(), 0);
    assert!(
        explained.iter().all(|said| said.contains("this node was asked for")),
        "{explained:#?}"
    );
}

/// A shell, its children and what those fork while they are moved: all of it is at the target then.
#[test]
fn a_tree_of_processes_moves_as_a_whole() {
    const TREE: &str =
        "sh -c 'while sleep 0.05; do :; done; :' & sh -c 'sleep 71; :' & sleep 72 & wait; tree";
    let Some(mut lab) = start("tree", WAITS) else { return };
    let dunix = |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dunix"));
        command.args(["--fabric", &lab.name]).args(arguments).stdin(Stdio::null());
        command
    };
    // What it executes later stays where it is then.
    let run = ["run", "--node", "n1", "-e", "DUNIX_PLACE=local", "--", "sh", "-c", TREE];
    let mut guest = dunix(&run).spawn().unwrap();
    // By PID: where it is, and its command's last word.
    let members = || -> BTreeMap<u64, (u64, String)> {
        let output = dunix(&["ps", "--json"]).output().unwrap();
        let all: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        let of_tree = all.as_array().unwrap().iter().filter(|one| {
            let args = one["args"].as_array().unwrap();
            one["state"] != "zombie" && !args.is_empty()
        });
        let told = |one: &serde_json::Value| {
            let last = one["args"].as_array().unwrap().last().unwrap().as_str().unwrap().to_owned();
            (one["pid"].as_u64().unwrap(), (one["node"].as_u64().unwrap(), last))
        };
        of_tree.map(told).filter(|(_, (_, last))| last != WAITS).collect()
    };
    let is_complete =
        || ["71", "72", "0.05"].iter().all(|word| members().values().any(|(_, last)| last == word));
    assert!(wait_until(Duration::from_secs(20), is_complete), "{:?}", members());
    let root = members().into_iter().find(|(_, (_, last))| last == TREE).unwrap().0.to_string();
    let moved = dunix(&["move", "--with-children", &root, "n2"]).output().unwrap();
    let there = members();
    guest.kill().unwrap();
    guest.wait().unwrap();
    lab.input.write_all(b"0\n").unwrap();
    assert_eq!(lab.end(), 0);
    assert!(moved.status.success(), "{}", String::from_utf8_lossy(&moved.stderr));
    assert!(there.len() >= 5 && there.values().all(|(node, _)| *node == 2), "{there:?}");
}

fn count(placed: &BTreeMap<u64, u64>, node: u64) -> usize {
    placed.values().filter(|at| **at == node).count()
}

/// The nodes of the processes whose script begins so, by PID.
fn nodes_of(fabric: &str, script: &str) -> BTreeMap<u64, u64> {
    listed(fabric, script, "node")
}
