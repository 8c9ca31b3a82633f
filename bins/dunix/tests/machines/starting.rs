//! A node that cannot take part yet says why, to who has started it and to who asks it.

use crate::rig::{Keys, Link, Machine, Routes};
use crate::{UP, start, up};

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
    let keys = Keys::new("unheard", 2);
    let mut two = start(&link, &keys, 2);
    two.wait_until_says("n2 waits: no node of fabric unheard is heard on this link");
    let one = up(&link, &keys, 1);
    two.wait_until_says(UP);
    two.end();
    one.end();
}
