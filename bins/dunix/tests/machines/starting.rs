//! Nodes that start and end with their machines: who has to wait is told for what.

use crate::rig::{Keys, Link, Machine, Routes};
use crate::{UP, line_of, nodes_of, start, up};
use std::os::unix::net::UnixDatagram;
use std::process::Stdio;
use std::time::Duration;

#[test]
fn a_node_says_where_nobody_answers() {
    const WHY: &str = "n2 waits: no node answers at 10.0.0.2:4747: Connection refused";
    let routes = Routes::new(2);
    let keys = Keys::new("unanswered", 2);
    let arguments = ["node", &keys.file(2), "--peer", "10.0.0.2"];
    let mut two = Machine::start(&routes.spaces()[1], &arguments);
    two.wait_until_says(WHY);
    for command in [&["nodes"][..], &["run", "true"]] {
        let output = two.command(command).output().expect("nsenter runs");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(125) && said.contains(WHY), "{output:?}");
    }
    let log = two.dunix(&["logs"]);
    assert_eq!(log.matches("not admitted yet").count(), 1, "{log}");
    let mut one = Machine::start(&routes.spaces()[0], &["node", &keys.file(1)]);
    one.wait_until_says(UP);
    two.wait_until_says(UP);
    assert_eq!(two.dunix(&["run", "echo", "in"]), "in\n");
    two.end();
    one.end();
}

#[test]
fn a_node_says_that_it_is_alone_on_its_link() {
    let link = Link::new(2);
    let keys = Keys::new("solitary", 2);
    let mut two = start(&link, &keys, 2);
    two.wait_until_says("n2 waits: no node of fabric solitary is heard on this link");
    let one = up(&link, &keys, 1);
    two.wait_until_says(UP);
    two.end();
    one.end();
}

/// What `dunix@.service` relies on: sd_notify(3), a drain that names no node, and an end by SIGTERM.
#[test]
fn a_node_is_a_service() {
    let link = Link::new(2);
    let keys = Keys::new("service", 2);
    let path = keys.directory.join("manager");
    let manager = UnixDatagram::bind(&path).expect("bound");
    manager.set_read_timeout(Some(Duration::from_secs(60))).expect("set");
    let hear = || {
        let mut message = [0; 512];
        let length = manager.recv(&mut message).expect("it tells");
        String::from_utf8_lossy(&message[..length]).into_owned()
    };
    let arguments = ["node", &keys.file(2), "--interface", "port"];
    let variable = ("NOTIFY_SOCKET", path.to_str().expect("plain"));
    let two = Machine::start_with(&link.spaces[1], &arguments, &[variable]);
    let first = hear();
    assert!(first.starts_with("STATUS=n2 waits: no node of fabric service is heard"), "{first}");
    let one = up(&link, &keys, 1);
    let ready = std::iter::repeat_with(hear).find(|told| !told.starts_with("STATUS=n2 waits"));
    assert_eq!(ready.as_deref(), Some("READY=1\nSTATUS=node n2 of fabric service is up at port\n"));

    let mut job = one.command(&["run", "--node", "n2", "sleep", "4711.9"]).spawn().expect("runs");
    one.wait_until_prints(&["ps", "--json"], |json| nodes_of(json, "4711.9") == [2_u64]);
    let said = two.dunix(&["drain", "--safe"]);
    assert!(said.ends_with("n2 is empty\n"), "{said}");
    two.end();
    one.dunix(&["run", "pkill", "sleep"]);
    assert_eq!(job.wait().expect("wait").code(), Some(128 + 15));
    one.end();
}

/// All machines are switched on again, and the one that had waited for the first is there earlier.
#[test]
fn the_first_node_does_not_wait_for_one_that_waits_for_it() {
    let routes = Routes::new(2);
    let keys = Keys::new("rebooted", 2);
    let start = |node: u32, peer: &[&str], says: &str| {
        let (file, space) = (keys.file(node), &routes.spaces()[node as usize - 1]);
        let mut machine = Machine::start(space, &[&["node", file.as_str()], peer].concat());
        machine.wait_until_says(says);
        machine
    };
    let peer = ["--peer", "10.0.0.2"];
    [start(1, &[], UP), start(2, &peer, UP)].into_iter().for_each(Machine::end);
    let mut two = start(2, &peer, "n2 waits");
    let one = start(1, &[], UP);
    let log = one.dunix(&["logs", "--node", "n1"]);
    assert!(!log.contains("n2 may wait"), "{log}");
    two.wait_until_says(UP);
    two.end();
    one.end();
}

/// When all machines are shut down, the first one may be the quickest.
#[test]
fn commands_say_that_the_first_node_is_away() {
    const AWAY: &str = "n1, which has the fabric's files, is away";
    let link = Link::new(3);
    let keys = Keys::new("away", 3);
    let [one, two, three] = [1, 2, 3].map(|node| up(&link, &keys, node));
    one.end();
    let drain = two.command(&["drain"]).stderr(Stdio::piped()).spawn().expect("nsenter runs");
    for command in [&["volume", "ls"][..], &["quota"], &["limit"]] {
        let mut waits = two.command(command).stderr(Stdio::piped()).spawn().expect("nsenter runs");
        let said = line_of(waits.stderr.as_mut());
        assert!(said.contains(AWAY), "{command:?}: {said}");
        waits.kill().expect("a child");
        waits.wait().expect("wait");
    }
    let drained = drain.wait_with_output().expect("wait");
    let said = String::from_utf8_lossy(&drained.stderr);
    assert!(drained.status.code() == Some(1) && said.contains(AWAY), "{drained:?}");
    two.end();
    three.end();
}

/// Those of the tests have one host name.
#[test]
fn a_machine_s_name_is_that_of_its_only_node() {
    let link = Link::new(2);
    let keys = Keys::new("by-machine", 2);
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let run = ["run", "--node", &host, "grep", "Node", "/proc/self/status"];
    let one = up(&link, &keys, 1);
    assert_eq!(one.dunix(&run), "Node:\tn1\n");
    assert!(one.dunix(&["ps", "--node", &host]).contains("COMMAND"));
    let two = up(&link, &keys, 2);
    let output = two.command(&run).output().expect("nsenter runs");
    assert!(String::from_utf8_lossy(&output.stderr).contains("no node"), "{output:?}");
    two.end();
    one.end();
}
