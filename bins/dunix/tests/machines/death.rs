//! A machine that falls silent: what its peers' programs, and who watches the fabric, learn of it and when.

use crate::detours::ready;
use crate::rig::{DUNIX, Keys, Link};
use crate::{UP, first_line, nodes_of, start, up};
use std::io::{BufRead, BufReader, Read};
use std::process::Stdio;
use std::time::{Duration, Instant};

/// Has a child on the next node, with a pipe, a connection of TCP and one of unix(7); says how each ends.
const PARENT: &str = r#"
import socket, subprocess, sys
tcp, unix = socket.create_server(('127.0.0.1', 8000)), socket.create_server('/tmp/dunix-test.death', family=socket.AF_UNIX)
child = subprocess.Popen([sys.executable, '-c', """import socket, signal
tcp, unix = socket.create_connection(('127.0.0.1', 8000)), socket.socket(socket.AF_UNIX)
unix.connect('/tmp/dunix-test.death'); signal.pause()""", '4711.12'], stdout=subprocess.PIPE, env={'DUNIX_PLACE': 'spread'})
ends = [child.stdout, *[server.accept()[0].makefile('rb') for server in (tcp, unix)]]
print('connected', flush=True)
for end in ends:
    try: print(end.read())
    except ConnectionResetError: print('reset')
print(child.wait())
"#;

/// Starts programs and writes files at its own node until its input ends; says how long the longest turn took, in seconds.
const BYSTANDER: &str = r#"
import os, select, subprocess, time
def turn():
    began = time.monotonic()
    subprocess.run('echo x | cat > /tmp/dunix-test.bystander', shell=True, check=True, env={'DUNIX_PLACE': 'local'})
    return time.monotonic() - began
turn(), print('ready', flush=True)
print(max(turn() for _ in iter(lambda: select.select([0], (), (), .1)[0], [0])))
"#;

#[test]
fn all_hear_of_a_silent_node_within_ten_seconds() {
    let link = Link::new(2);
    let keys = Keys::new("death", 2);
    let one = up(&link, &keys, 1);
    let mut watcher =
        one.command(&["events", "--watch"]).stdout(Stdio::piped()).spawn().expect("nsenter runs");
    let mut events = watcher.stdout.take().expect("piped");
    // Until it has subscribed.
    one.wait_until_prints(&["run", "true"], |_| rustix::io::ioctl_fionread(&events) != Ok(0));
    let _two = up(&link, &keys, 2);
    let mut parent = one.command(&["run", "/usr/bin/python3", "-c", PARENT]);
    let mut parent = parent.stdout(Stdio::piped()).spawn().expect("nsenter runs");
    let mut said =
        BufReader::new(parent.stdout.take().expect("piped")).lines().map_while(Result::ok);
    assert_eq!(said.next().as_deref(), Some("connected"));
    assert!(nodes_of(&one.dunix(&["ps", "--json"]), "4711.12").contains(&2));
    let (mut bystander, mut next_line) = ready(&one, &[BYSTANDER]);

    link.cut(1);
    let cut = Instant::now();
    assert_eq!(said.collect::<Vec<_>>(), ["b''", "reset", "b''", "-9"]);
    assert!(cut.elapsed() < Duration::from_secs(10), "after {:?}", cut.elapsed());
    parent.wait().expect("wait");
    drop(bystander.stdin.take());
    // One that had waited for the silent node would have taken five.
    let longest: f64 = next_line().parse().expect("seconds");
    assert!(longest < 3.0 && bystander.wait().expect("wait").success(), "{longest} s");
    one.end();
    let mut told = String::new();
    events.read_to_string(&mut told).and_then(|_| watcher.wait()).expect("it ends with its node");
    for part in ["node n2 is up", " started by ", "4711.12 [", "node n2 is down", "exited with 0"] {
        assert!(told.contains(part), "{part:?} is not in {told}");
    }
    assert!(!told.contains(" []"), "a program without a reason: {told}");
}

/// The newcomer is linked with the founder, and has no process table until that has given the silent one up.
#[test]
fn a_node_that_joins_meanwhile_does_not_delay_the_news() {
    let link = Link::new(3);
    let keys = Keys::new("meanwhile", 3);
    let [one, _two] = [1, 2].map(|node| up(&link, &keys, node));
    let mut run = one.command(&["run", "--node", "n2", "--", "sh", "-c", "echo begun; read line"]);
    let mut run = run.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("nsenter runs");
    assert_eq!(first_line(&mut run), "begun\n");

    link.cut(1);
    let cut = Instant::now();
    let mut three = start(&link, &keys, 3);
    assert_eq!(run.wait().expect("wait").code(), Some(128 + 9));
    assert!(cut.elapsed() < Duration::from_secs(10), "after {:?}", cut.elapsed());
    three.wait_until_says(UP);
    three.end();
    one.end();
}

/// As when the client alone dies.
#[test]
fn a_run_is_hung_up_when_the_node_of_its_client_dies() {
    let link = Link::new(2);
    let keys = Keys::new("deserted", 2);
    let [one, two] = [1, 2].map(|node| up(&link, &keys, node));
    let script = "sleep 4711.13 & wait";
    let mut run =
        two.command(&["run", "--node", "n1", "-e", "DUNIX_PLACE=local", "sh", "-c", script]);
    let mut client = run.stdin(Stdio::null()).spawn().expect("nsenter runs");
    one.wait_until_prints(&["ps", "--json"], |json| nodes_of(json, "4711.13") == [1]);
    drop(two);
    one.wait_until_prints(&["ps", "--json"], |json| nodes_of(json, "4711.13").is_empty());
    client.wait().expect("wait");
    one.end();
}

/// Makes files at n2, executes a shell until that is elsewhere, and counts them at the end of its input.
const LEAVER: &str = r#"
import os, subprocess, sys
SHELL = '''while read key node; do [ $key = Node: ] && break; done </proc/$$/status
[ $node = n2 ] && exec /bin/sh -c "$0" "$0"; echo ready; read line; set /srv/left/*; echo $#'''
subprocess.run([sys.argv[1], 'move', '--safe', str(os.getpid()), 'n2'], stdout=subprocess.DEVNULL, check=True)
os.system('mkdir /srv/left')
for name in range(30): open(f'/srv/left/{name}', 'w').close()
os.execve('/bin/sh', ['sh', '-c', SHELL, SHELL], {'DUNIX_PLACE': 'spread'})
"#;

#[test]
fn files_outlive_the_node_that_their_maker_has_just_left() {
    let link = Link::new(2);
    let keys = Keys::new("leaver", 2);
    let [one, two] = [1, 2].map(|node| up(&link, &keys, node));
    let (mut program, mut next_line) = ready(&one, &[LEAVER, DUNIX]);
    two.kill_daemon();
    drop(program.stdin.take());
    assert_eq!(next_line(), "30");
    assert!(program.wait().expect("wait").success());
    drop(two);
    one.end();
}

/// Reads a pipe to its end. The writer goes to n2 when his end is his alone, so that it gets a relay.
const READER: &str = r#"
import os, subprocess, sys
WRITER = 'read line; exec "$0" run --node n2 -- /bin/sh -c "echo ready; read line"'
child = subprocess.Popen(['/bin/sh', '-c', WRITER, sys.argv[1]], 0, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
child.stdin.write(b'\n')
os.write(1, child.stdout.readline())
print(child.stdout.read())
"#;

#[test]
fn the_log_tells_of_a_pipe_that_ends_with_a_node() {
    let link = Link::new(2);
    let keys = Keys::new("severed", 2);
    let [one, two] = [1, 2].map(|node| up(&link, &keys, node));
    let (mut program, mut next_line) = ready(&one, &[READER, DUNIX]);
    two.kill_daemon();
    assert_eq!(next_line(), "b''");
    assert!(program.wait().expect("wait").success());
    one.wait_until_prints(&["logs", "--node", "n1"], |said| said.contains("a pipe is lost"));
    drop(two);
    one.end();
}
