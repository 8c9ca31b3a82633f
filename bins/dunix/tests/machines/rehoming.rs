//! Pipes, offsets, listeners and connections outlive the machines that they were made on.

use crate::rig::{DUNIX, Keys, Link};
use crate::{first_line, up};
use std::{io::Write, process::Stdio};

#[test]
fn what_is_open_leaves_an_empty_node() {
    outlives_two_machines("rehomed", include_str!("rehoming.py"));
}

#[test]
fn servers_keep_their_names_and_ports() {
    outlives_two_machines("servers", include_str!("servers.py"));
}

#[test]
fn connections_leave_an_empty_node() {
    let script = include_str!("../../../../proof/conformance/tests/programs/detours.py");
    outlives_two_machines("detours", script);
}

fn outlives_two_machines(fabric: &str, script: &str) {
    let link = Link::new(3);
    let keys = Keys::new(fabric, 3);
    let [one, two, three] = [1, 2, 3].map(|node| up(&link, &keys, node));
    let mut program =
        one.command(&["run", "--local", "--", "/usr/bin/python3", "-c", script, DUNIX]);
    let mut program =
        program.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it runs");
    let mut all_work = || {
        writeln!(program.stdin.as_ref().expect("piped")).expect("written");
        assert_eq!(first_line(&mut program), "all work\n");
    };
    all_work();
    for (name, machine) in [("n2", two), ("n3", three)] {
        let said = one.dunix(&["drain", name]);
        assert!(said.ends_with(" is empty\n"), "{said}");
        machine.end();
        all_work();
    }
    assert!(program.wait().expect("wait").success());
    one.end();
}
