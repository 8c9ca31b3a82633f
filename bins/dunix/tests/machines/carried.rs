//! What a process takes along, its locks and the relays of its pipes, when moves are given up or nodes die.

use crate::rig::{DUNIX, Keys, Link, Machine, wait_until};
use crate::{UP, first_line, lists, start_with_fault, up};
use rustix::process::{Pid, Signal, kill_process};
use std::io::Write;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

/// Within which a death is known (docs/PROMISES.md).
const KNOWN_WITHIN: Duration = Duration::from_secs(10);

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
    let mut one = start_with_fault(&link, &keys, 1, "tries.paired");
    one.wait_until_says(UP);
    let [two, three] = [2, 3].map(|node| up(&link, &keys, node));
    one.dunix(&["run", "--local", "--", "touch", "/tmp/dunix-test.carried"]);
    let mut holder = python(&one, "n2", HOLDS);
    let said = first_line(&mut holder);
    let pid = said.trim();
    let mut first = two.command(&["move", pid, "n3"]).spawn().expect("nsenter runs");
    one.wait_until_prints(&["logs", "--node", "n1"], |said| said.contains("at tries.paired"));
    kill_process(Pid::from_child(&first), Signal::INT).expect("alive");
    assert!(!first.wait().expect("wait").success());
    wait_until("it is given up", || !three.has_open("/tmp/dunix-test.carried"));
    two.dunix(&["move", pid, "n3"]);
    let tried = one.dunix(&["run", "--local", "--", "/usr/bin/python3", "-c", TRIES]);
    assert_eq!(tried, "taken\n");
    drop(holder.stdin.take());
    assert!(holder.wait().expect("wait").success());
    [three, two, one].into_iter().for_each(Machine::end);
}

/// Fills a pipe, starts a child at n2 that writes a letter to it at each node, and moves that to those which it is told. Says what it reads when it
/// is told again.
const TOUR: &str = r#"
import os, signal, subprocess, sys, time
CHILD = """import os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
for letter in b'abcd':
    os.write(1, bytes([letter])), open('/tmp/dunix-test.tour', 'a').write('.')
    signal.sigwait([signal.SIGUSR1])"""
AWAY = 'grep -q ^Node:.n2 /proc/$$/status || DUNIX_PLACE=spread exec sh -c "$0" "$0" "$@"; DUNIX_PLACE=local exec "$@"'
QUIET = {'stdin': subprocess.DEVNULL, 'stderr': subprocess.DEVNULL}
(source, sink), written = os.pipe(), open('/tmp/dunix-test.tour', 'w+')
os.write(sink, b'.' * (64 << 10))
child = subprocess.Popen(['sh', '-c', AWAY, AWAY, sys.executable, '-c', CHILD], stdout=sink, **QUIET)
os.close(sink)
for node in [*input().split(), None]:
    while not written.read(): time.sleep(0.01)
    if node and subprocess.run([sys.argv[1], 'move', str(child.pid), node], stdout=subprocess.DEVNULL, **QUIET).returncode: break
    child.send_signal(signal.SIGUSR1)
print('moved', flush=True), input()
print(open(source).read().lstrip('.'), flush=True)
"#;

fn tell(program: &mut Child, line: &str) {
    writeln!(program.stdin.as_mut().expect("piped"), "{line}").expect("it reads");
}

/// The relay at n3 dies with its letter. That of the second stay at n2 is refused, while the first one there still writes.
#[test]
fn no_relay_goes_on_behind_one_that_was_lost() {
    let link = Link::new(4);
    let keys = Keys::new("gap", 4);
    let [one, two, three, four] = [1, 2, 3, 4].map(|node| up(&link, &keys, node));
    let mut reader = python(&one, "n1", TOUR);
    tell(&mut reader, "n3 n2 n4");
    assert_eq!(first_line(&mut reader), "moved\n");
    drop(three);
    for machine in [&one, &two, &four] {
        machine.wait_until_prints(&["nodes", "--json"], lists(&["n1", "n2", "n4"]));
    }
    tell(&mut reader, "");
    assert_eq!(first_line(&mut reader), "a\n");
    reader.wait().expect("wait");
    [four, two, one].into_iter().for_each(Machine::end);
}

/// The relay that was to go on at the target never comes.
#[test]
fn a_reader_hears_that_its_writer_is_lost_with_the_target() {
    let link = Link::new(3);
    let keys = Keys::new("heirless", 3);
    let [one, two] = [1, 2].map(|node| up(&link, &keys, node));
    let mut three = start_with_fault(&link, &keys, 3, "commit.before");
    three.wait_until_says(UP);
    let mut reader = python(&one, "n1", TOUR);
    tell(&mut reader, "n3");
    assert_eq!(first_line(&mut reader), "moved\n");
    let died = Instant::now();
    assert!(three.has_crashed());
    tell(&mut reader, "");
    assert_eq!(first_line(&mut reader), "a\n");
    assert!(died.elapsed() < KNOWN_WITHIN, "the end came after {:?}", died.elapsed());
    reader.wait().expect("wait");
    drop(three);
    [two, one].into_iter().for_each(Machine::end);
}
