//! What a process takes along, its locks and the relays of its pipes, when moves are given up or nodes die.

use crate::rig::{DUNIX, Keys, Link, Machine, wait_until};
use crate::{first_line, up};
use rustix::process::{Pid, Signal, kill_process};
use std::process::{Child, Stdio};

fn python(at: &Machine, node: &str, program: &str) -> Child {
    let run = ["run", "--node", node, "--", "/usr/bin/python3", "-c", program, DUNIX];
    at.command(&run).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("nsenter runs")
}

const HOLDS: &str = "
import fcntl, os, sys
fcntl.lockf(file := open('/tmp/dunix-test.carried'), fcntl.LOCK_SH)
print(os.getpid(), flush=True), sys.stdin.read()
";
const TRIES: &str = "
import fcntl
try: fcntl.lockf(open('/tmp/dunix-test.carried', 'a'), fcntl.LOCK_EX | fcntl.LOCK_NB), print('granted')
except BlockingIOError: print('taken')
";

/// The authority answers the target's question of a move that was given up together with that of the next one.
#[test]
fn a_move_that_was_given_up_takes_no_lock_from_the_next() {
    let link = Link::new(3);
    let keys = Keys::new("relocked", 3);
    let [one, two, three] = [1, 2, 3].map(|node| up(&link, &keys, node));
    one.dunix(&["run", "--local", "--", "touch", "/tmp/dunix-test.carried"]);
    let mut holder = python(&one, "n2", HOLDS);
    let said = first_line(&mut holder);
    let pid = said.trim();
    // From now on the target opens its files without the founder.
    one.dunix(&["move", pid, "n3"]);
    one.dunix(&["move", pid, "n2"]);
    let has_copy = || three.has_open("/tmp/dunix-test.carried");
    wait_until("it has left", || !has_copy());
    let move_on = || {
        let moving = two.command(&["move", pid, "n3"]).stdout(Stdio::null()).spawn();
        wait_until("the target is about to lock", has_copy);
        moving.expect("nsenter runs")
    };
    one.signal_daemon(Signal::STOP);
    let mut first = move_on();
    kill_process(Pid::from_child(&first), Signal::INT).expect("alive");
    assert!(!first.wait().expect("wait").success());
    wait_until("it is given up", || !has_copy());
    let mut second = move_on();
    one.signal_daemon(Signal::CONT);
    assert!(second.wait().expect("wait").success());
    let tried = one.dunix(&["run", "--local", "--", "/usr/bin/python3", "-c", TRIES]);
    assert_eq!(tried, "taken\n");
    drop(holder.stdin.take());
    assert!(holder.wait().expect("wait").success());
    [three, two, one].into_iter().for_each(Machine::end);
}
