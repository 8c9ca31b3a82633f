//! The first machine has everybody's files: it is switched off, or its node is killed, and what runs elsewhere waits for it and cannot
//! tell that it has.

use crate::rig::{Keys, Link, Machine, disk, wait_until};
use crate::{UP, first_line, line_of, lists, nodes_of, pids_of, start, start_with_fault, up};
use dunix_scenarios::amount;
use rustix::process::Signal;
use std::process::{Child, Stdio};
use std::time::Duration;

/// How many lines the log of [`begin_log`] has.
const COUNT: [&str; 5] = ["run", "--", "sh", "-c", "cat /srv/log 2>/dev/null | wc -l"];

/// Starts a program on a machine that has a lock, a file without a name, and a log, of which others see each line at once. With each line it
/// does `more`, until `/srv/go` is there.
pub(crate) fn begin_log(machine: &Machine, more: &str) -> Child {
    let script = format!(
        "exec 9> /srv/lock; flock 9; echo kept > /srv/gone; exec 8< /srv/gone; rm /srv/gone; n=0
        until test -e /srv/go; do n=$((n + 1)); echo $n >> /srv/log || exit 3; {more}
        done
        cat <&8; echo $n; exit 7"
    );
    let mut command = machine.command(&["run", "--local", "--", "bash", "-c", &script, "4711.9"]);
    let program = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
    machine.wait_until_prints(&COUNT, |lines| lines != "0\n");
    program.expect("nsenter runs")
}

/// All know each other, and the program of [`begin_log`] has its lock still and writes on.
pub(crate) fn check_log(machines: [&Machine; 3]) {
    for machine in machines {
        assert!(lists(&["n1", "n2", "n3"])(&machine.dunix(&["nodes", "--json"])));
    }
    let [one, .., three] = machines;
    let script = "flock --nonblock /srv/lock true || echo locked";
    assert_eq!(one.dunix(&["run", "--local", "--", "sh", "-c", script]), "locked\n");
    let lines = three.dunix(&COUNT);
    three.wait_until_prints(&COUNT, |more| *more != lines);
}

/// Ends the program of [`begin_log`], which has lost nothing. Returns the log.
pub(crate) fn end_log(machine: &Machine, program: Child) -> String {
    machine.dunix(&["run", "--node", "n3", "--", "touch", "/srv/go"]);
    let ended = program.wait_with_output().expect("wait");
    let log = machine.dunix(&["run", "--", "cat", "/srv/log"]);
    let count = log.lines().count();
    assert_eq!(String::from_utf8_lossy(&ended.stdout), format!("kept\n{count}\n"));
    assert_eq!(ended.status.code(), Some(7));
    assert!(log.lines().zip(1..).all(|(line, number)| line == number.to_string()), "{log}");
    log
}

#[test]
fn the_first_machine_can_be_switched_off_for_a_while() {
    let link = Link::new(3);
    let keys = Keys::new("rests", 3);
    let [one, two, three] = [1, 2, 3].map(|node| up(&link, &keys, node));
    let program = begin_log(&two, "");
    let script = "echo $$; while echo >> /srv/blank; do :; done";
    let mut waits = two.command(&["run", "--node", "n2", "--", "bash", "-c", script]);
    let mut waits = waits.stdout(Stdio::piped()).spawn().expect("nsenter runs");
    let pid = first_line(&mut waits);
    one.end();
    // Who waits can be killed.
    two.dunix(&["kill", "-s", "KILL", pid.trim()]);
    assert_eq!(waits.wait().expect("wait").code(), Some(128 + 9));
    // Who begins meanwhile is told what he waits for.
    let mut late =
        two.command(&["run", "--", "true"]).stderr(Stdio::piped()).spawn().expect("runs");
    let said = line_of(late.stderr.as_mut());
    assert!(said.contains("n1, which has the fabric's files, is away"), "{said}");
    let mut one = up(&link, &keys, 1);
    assert!(late.wait().expect("wait").success());
    for _ in 0..amount(1, 2) {
        one.end();
        assert_eq!(nodes_of(&three.dunix(&["ps", "--json"]), "4711.9"), [2]);
        one = up(&link, &keys, 1);
        check_log([&one, &two, &three]);
    }
    end_log(&one, program);
    one.dunix(&["run", "--", "flock", "--nonblock", "/srv/lock", "true"]);
    for machine in [two, three, one] {
        machine.end();
    }
}

/// Names that programs have claimed are free when they were its own, and stay when they are another node's.
#[test]
fn claimed_names_outlast_the_first_node() {
    let link = Link::new(2);
    let keys = Keys::new("claims", 2);
    let [one, two] = [1, 2].map(|node| up(&link, &keys, node));
    let at = |node, script| two.dunix(&["run", "--node", node, "--", "sh", "-c", script]);
    at("n1", "echo first > /dev/shm/one; mkfifo /srv/pipe; : <> /srv/pipe");
    one.end();
    let mut one = up(&link, &keys, 1);
    assert_eq!(at("n2", ": <> /srv/pipe && echo second > /dev/shm/one && ls /dev/shm"), "one\n");
    one.kill_daemon();
    one.wait_until_says("it comes back");
    one.wait_until_says(UP);
    assert_eq!(one.dunix(&["run", "--local", "--", "cat", "/dev/shm/one"]), "second\n");
    two.end();
    one.end();
}

#[test]
fn the_first_node_may_crash() {
    let link = Link::new(3);
    let keys = Keys::new("crashes", 3);
    let [mut one, two, three] = [1, 2, 3].map(|node| up(&link, &keys, node));
    two.dunix(&["volume", "create", "data", "--size", "16M"]);
    two.dunix(&["run", "--", "mkdir", "/data"]);
    two.dunix(&["volume", "mount", "data", "/data"]);
    // Processes are counted by a founder that has forgotten who has room for how many.
    two.dunix(&["limit", "--processes", "500"]);
    let more = "echo $n >> /data/log || exit 5
        mkdir /srv/$n && echo $n > /srv/$n/f && mv /srv/$n /srv/d$n && rm -r /srv/d$n || exit 4";
    let program = begin_log(&two, more);
    // Others wait for the lock, at a FIFO, and at a port.
    let begin = |machine: &Machine, place: &str, arguments: &[&str]| {
        let mut command = machine.command(&[&["run", "--node", place, "--"], arguments].concat());
        command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().expect("nsenter runs")
    };
    let locker = begin(&three, "n3", &["flock", "/srv/lock", "echo", "mine"]);
    two.dunix(&["run", "--", "mkfifo", "/srv/pipe"]);
    let reader = begin(&two, "n2", &["cat", "/srv/pipe"]);
    let server =
        "import socket; s = socket.create_server(('127.0.0.1', 4711)); print('up', flush=True)
while s.accept()[0].send(b'served'): pass";
    let mut server = begin(&two, "n2", &["/usr/bin/python3", "-c", server]);
    assert_eq!(first_line(&mut server), "up\n");
    let client =
        "import errno, socket; print(socket.create_connection(('127.0.0.1', 4711)).recv(9))
try: socket.create_server(('127.0.0.1', 4711))
except OSError as error: print(errno.errorcode[error.errno])";
    let client = &["run", "--node", "n3", "--", "/usr/bin/python3", "-c", client];
    for crash in 0..amount(2, 4) {
        if crash % 2 == 0 {
            one.kill_daemon();
            one.wait_until_says("it comes back");
            one.wait_until_says(UP);
        } else {
            drop(one);
            one = up(&link, &keys, 1);
        }
        check_log([&one, &two, &three]);
        assert_eq!(three.dunix(client), "b'served'\nEADDRINUSE\n");
    }
    two.dunix(&["limit", "--processes", "0"]);
    assert_eq!(three.command(&["run", "--node", "n3", "true"]).status().unwrap().code(), Some(125));
    two.dunix(&["limit", "--processes", "none"]);
    one.dunix(&["run", "--node", "n3", "--", "sh", "-c", "echo written > /srv/pipe; rm /srv/pipe"]);
    one.dunix(&["run", "--", "pkill", "python3"]);
    server.wait().expect("wait");
    let said = |program: Child| {
        let ended = program.wait_with_output().expect("wait");
        String::from_utf8_lossy_owned(ended.stdout)
    };
    assert_eq!(said(reader), "written\n");
    let log = end_log(&one, program);
    assert_eq!(said(locker), "mine\n");
    assert_eq!(one.dunix(&["run", "--", "cat", "/data/log"]), log);
    let left = "cd /srv; ls -d d[0-9]* [0-9]* 2>/dev/null || echo nothing";
    assert_eq!(one.dunix(&["run", "--", "sh", "-c", left]), "nothing\n");
    one.dunix(&["run", "--", "flock", "--nonblock", "/srv/lock", "true"]);
    for machine in [two, three, one] {
        machine.end();
    }
}

#[test]
fn the_first_node_may_crash_while_it_starts() {
    let link = Link::new(2);
    let keys = Keys::new("starting", 2);
    let [one, two] = [1, 2].map(|node| up(&link, &keys, node));
    two.dunix(&["run", "--local", "--", "sh", "-c", "echo kept > /dev/shm/note"]);
    one.end();
    let mut one = start_with_fault(&link, &keys, 1, "join.after");
    one.wait_until_says("starts again");
    one.wait_until_says(UP);
    assert_eq!(one.dunix(&["run", "--local", "--", "cat", "/dev/shm/note"]), "kept\n");
    two.end();
    one.end();
}

/// Without the first node the second one is never up.
#[test]
fn a_start_that_always_crashes_is_given_up() {
    let link = Link::new(2);
    let keys = Keys::new("hopeless", 2);
    let mut two = start(&link, &keys, 2);
    for _ in 0..6 {
        wait_until("it has a daemon", || two.process("--daemon").is_some());
        two.kill_daemon();
        two.wait_until_says("did not start");
    }
    assert_eq!(two.wait_until_ended().0, Some(125));
}

/// Waits until the first node, which answers no command yet, has logged this.
fn wait_until_logged(link: &Link, fabric: &str, text: &str) {
    let log = disk(&link.spaces[0]).join(format!("lib/dunix/{fabric}/n1.log"));
    wait_until(text, || std::fs::read_to_string(&log).is_ok_and(|log| log.contains(text)));
}

/// Kills the daemons of all who wait for the first node, which starts: the fabric begins anew.
fn desert<const N: usize>(mut one: Machine, others: [Machine; N]) {
    others.iter().for_each(Machine::kill_daemon);
    one.wait_until_says(UP);
    for mut other in others {
        other.wait_until_says(UP);
        other.dunix(&["run", "--node", "n1", "--", "true"]);
        other.end();
    }
    one.end();
}

#[test]
#[ignore = "waits for time-outs: part of `cargo xtask test --full`"]
fn all_who_wait_may_end_while_the_first_node_meets_them() {
    let link = Link::new(3);
    let keys = Keys::new("unmet", 3);
    let [one, two, three] = [1, 2, 3].map(|node| up(&link, &keys, node));
    one.end();
    three.signal_daemon(Signal::STOP);
    let one = start(&link, &keys, 1);
    wait_until_logged(&link, "unmet", "peer is up");
    desert(one, [two, three]);
}

#[test]
#[ignore = "waits for time-outs: part of `cargo xtask test --full`"]
fn all_who_wait_may_end_before_the_first_node_has_pids() {
    let link = Link::new(2);
    let keys = Keys::new("deserted", 2);
    let [one, two] = [1, 2].map(|node| up(&link, &keys, node));
    one.end();
    let one = start_with_fault(&link, &keys, 1, "join.after:pause");
    wait_until_logged(&link, "deserted", "at join.after");
    desert(one, [two]);
}

/// Commits files and looks at them, through FIFOs as well, until `/srv/enough` is there; then all of it must be there and whole.
const WORK: &str = "mkdir -p /srv/$1 && cd /srv/$1 && git init -q . && n=0
    until test -e /srv/enough; do
        n=$((n + 1)); seq $n $((n + 99)) > $((n % 9)); mkfifo pipe; (tac $((n % 9)) > pipe) &
        sort -n < pipe | cmp - $((n % 9)) || exit 3; wait $! || exit 4; rm pipe
        : > log; for i in $(seq 100); do
            echo longer > last; printf $i > last; echo >> last; read i < last; echo $i >> log
        done
        seq 100 | cmp - log && echo 100 | cmp - last || exit 6
        git add . && git -c user.name=n -c user.email=e commit -qm $n || exit 5
        echo $n >> /srv/done
    done
    git fsck --strict 2>&1 && test $(git log --oneline | wc -l) = $n && echo $1 has done $n";

/// Starts [`WORK`] under this name.
pub(crate) fn begin_work(machine: &Machine, place: &str, name: &str) -> Child {
    let mut command = machine.command(&["run", place, "--", "sh", "-c", WORK, "sh", name]);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().expect("nsenter runs")
}

/// Waits for the end of [`WORK`], which succeeds.
pub(crate) fn end_work(program: Child) {
    let ended = program.wait_with_output().expect("wait");
    assert!(ended.status.success() && !ended.stdout.is_empty(), "{ended:?}");
}

#[test]
fn others_work_on_while_the_first_node_crashes() {
    let link = Link::new(3);
    let keys = Keys::new("crashing", 3);
    let [mut one, two, three] = [1, 2, 3].map(|node| up(&link, &keys, node));
    let programs = [begin_work(&two, "--local", "one"), begin_work(&three, "--local", "two")];
    let count = &["run", "--", "sh", "-c", "cat /srv/done 2>/dev/null | wc -l"];
    for _ in 0..amount(2, 8) {
        let before: u32 = two.dunix(count).trim().parse().expect("a number");
        let more = |now: &str| now.trim().parse::<u32>().is_ok_and(|now| now > before + 2);
        two.wait_until_prints(count, more);
        drop(one);
        one = up(&link, &keys, 1);
    }
    two.dunix(&["run", "--", "touch", "/srv/enough"]);
    programs.into_iter().for_each(end_work);
    for machine in [two, three, one] {
        machine.end();
    }
}

/// The same at any time, also while it comes back.
#[test]
#[ignore = "takes minutes: part of `cargo xtask test --full`"]
fn the_first_node_may_crash_at_any_time() {
    let link = Link::new(3);
    let keys = Keys::new("any-time", 3);
    let [mut one, two, three] = [1, 2, 3].map(|node| up(&link, &keys, node));
    let programs = [begin_work(&two, "--local", "one"), begin_work(&three, "--local", "two")];
    let count = &["run", "--", "sh", "-c", "cat /srv/done 2>/dev/null | wc -l"];
    let seed = std::env::var("SEED")
        .map_or_else(|_| u64::from(std::process::id()), |seed| seed.parse().expect("a number"));
    println!("SEED={seed}");
    two.wait_until_prints(&["ps", "--json"], |json| pids_of(json, WORK).len() == 2);
    let pids = pids_of(&two.dunix(&["ps", "--json"]), WORK);
    let mut moves = Vec::new();
    let mut random = seed;
    for round in 0..40 {
        // Knuth's (MMIX).
        random =
            random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        // They are moved as well, or not, if just then nothing can be.
        for (pid, node) in pids.iter().zip(["n2", "n3", "n2"].iter().skip(round % 2)) {
            let mut command = two.command(&["move", "--with-children", &pid.to_string(), node]);
            let moving = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
            moves.push(moving.expect("nsenter runs"));
        }
        std::thread::sleep(Duration::from_millis((random >> 33) % 1500));
        drop(one);
        one = start(&link, &keys, 1);
        if round % 8 == 7 {
            one.wait_until_says(UP);
            let before = two.dunix(count);
            two.wait_until_prints(count, |now| now != before);
        }
    }
    two.dunix(&["run", "--", "touch", "/srv/enough"]);
    programs.into_iter().for_each(end_work);
    let moved = moves.into_iter().map(|mut moving| moving.wait().expect("wait").success());
    println!("{} moves done", moved.filter(|is_done| *is_done).count());
    for machine in [two, three, one] {
        machine.end();
    }
}

/// What a machine runs is moved away, then it is switched off and on, the first one as any other: nobody's work is lost.
#[test]
#[ignore = "takes long: part of `cargo xtask test --full`"]
fn machines_are_switched_off_and_on_while_others_work() {
    let link = Link::new(3);
    let keys = Keys::new("rolling", 3);
    let mut machines = [1, 2, 3].map(|node| Some(up(&link, &keys, node)));
    let begin = |machine: &Option<Machine>, name| {
        begin_work(machine.as_ref().expect("it is up"), "--spread", name)
    };
    let programs = [begin(&machines[1], "one"), begin(&machines[2], "two")];
    let count = &["run", "--", "sh", "-c", "cat /srv/done 2>/dev/null | wc -l"];
    for _ in 0..amount(1, 6) {
        let machine = machines[0].take().expect("it is up");
        let before: u32 = machine.dunix(count).trim().parse().expect("a number");
        let more = |now: &str| now.trim().parse::<u32>().is_ok_and(|now| now > before + 2);
        machine.wait_until_prints(count, more);
        // It fails while others have pipes there, which is waited out below.
        let said = machine.command(&["drain", "n1"]).output().expect("nsenter runs").stdout;
        let said = String::from_utf8_lossy(&said);
        assert!(said.contains("n1 is empty") && said.contains("it has the tree"), "{said}");
        machine.wait_until_prints(&["nodes", "--json"], |json| {
            let nodes: Vec<serde_json::Value> = serde_json::from_str(json).expect("JSON");
            nodes.iter().any(|node| node["name"] == "n1" && node["kept_objects"] == 0)
        });
        machine.end();
        machines[0] = Some(up(&link, &keys, 1));
    }
    machines[0].as_ref().expect("it is up").dunix(&["run", "--", "touch", "/srv/enough"]);
    programs.into_iter().for_each(end_work);
    machines.into_iter().rev().flatten().for_each(Machine::end);
}
