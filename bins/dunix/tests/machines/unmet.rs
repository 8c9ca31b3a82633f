//! A node that starts cannot reach one that all others reach.

use crate::UP;
use crate::rig::{Keys, Machine, Routes, ip};

/// Starts a machine's node, and waits until it says this.
fn start(routes: &Routes, keys: &Keys, node: u32, says: &str) -> Machine {
    let file = keys.file(node);
    let peer: &[&str] = if node == 1 { &[] } else { &["--peer", "10.0.0.2"] };
    let space = &routes.spaces()[node as usize - 1];
    let mut machine = Machine::start(space, &[&["node", file.as_str()], peer].concat());
    machine.wait_until_says(says);
    machine
}

/// Adds or deletes a route by which all is lost that the third machine sends to an address.
fn blackhole(routes: &Routes, verb: &str, address: &str) {
    ip(&["-n", &routes.spaces()[2], "route", verb, "blackhole", address]);
}

#[test]
#[ignore = "waits for time-outs: part of `cargo xtask test --full`"]
fn a_newcomer_starts_again() {
    let routes = Routes::new(3);
    let keys = Keys::new("unmet-new", 3);
    let [one, two] = [1, 2].map(|node| start(&routes, &keys, node, UP));
    blackhole(&routes, "add", "10.0.1.2");
    let mut three = start(&routes, &keys, 3, "starts again");
    blackhole(&routes, "delete", "10.0.1.2");
    three.wait_until_says(UP);
    three.dunix(&["run", "--node", "n2", "--", "true"]);
    [three, two, one].into_iter().for_each(Machine::end);
}

#[test]
#[ignore = "waits for time-outs: part of `cargo xtask test --full`"]
fn the_first_node_gives_up_who_waits_out_of_its_reach() {
    let routes = Routes::new(3);
    let keys = Keys::new("unmet-first", 3);
    let [one, two, mut three] = [1, 2, 3].map(|node| start(&routes, &keys, node, UP));
    two.dunix(&["run", "--local", "--", "sh", "-c", "echo kept > /dev/shm/note"]);
    one.end();
    blackhole(&routes, "add", "10.0.0.2");
    let one = start(&routes, &keys, 1, UP);
    three.wait_until_says("was cut off");
    assert_eq!(one.dunix(&["run", "--local", "--", "cat", "/dev/shm/note"]), "kept\n");
    blackhole(&routes, "delete", "10.0.0.2");
    three.wait_until_says(UP);
    [three, two, one].into_iter().for_each(Machine::end);
}
