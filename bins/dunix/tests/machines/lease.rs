//! A node that hangs: its programs do not run while others take them for dead, and those elsewhere are not taken for that.

use crate::rig::{Keys, Link, Machine, can_freeze};
use crate::{UP, first_line, nodes_of, up};
use rustix::process::{Pid, Signal};
use std::process::Stdio;
use std::time::Duration;

/// Tells the process from others.
const MARK: &str = "4711.11";
/// How long a process is watched: one that computes gets a processor within it.
const WATCHED_FOR: Duration = Duration::from_secs(1);

/// Whether a process of the host uses processor time (proc(5), `stat`, fields 14 and 15).
pub(crate) fn computes(pid: Pid) -> bool {
    let used = || {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let (_, fields) = stat.rsplit_once(") ").expect("a name");
        Some(fields.split(' ').skip(11).take(2).collect::<Vec<_>>().join(" "))
    };
    let before = used();
    std::thread::sleep(WATCHED_FOR);
    used() != before
}

/// The daemon can do nothing about it, so its keeper has to.
#[test]
fn programs_stand_still_before_their_hanging_node_counts_as_dead() {
    if !can_freeze() {
        return;
    }
    let link = Link::new(2);
    let keys = Keys::new("lease", 2);
    let [one, mut two] = [1, 2].map(|node| up(&link, &keys, node));
    let script = "echo begun; while :; do :; done";
    let mut run = one.command(&["run", "--node", "n2", "--", "sh", "-c", script, MARK]);
    let mut run = run.stdout(Stdio::piped()).spawn().expect("nsenter runs");
    assert_eq!(first_line(&mut run), "begun\n");
    let program = two.process(MARK).expect("it runs there");
    assert!(computes(program));

    two.signal_daemon(Signal::STOP);
    let listed = one.command(&["ps"]).output().expect("nsenter runs");
    assert!(String::from_utf8_lossy(&listed.stderr).contains("n2 does not answer"), "{listed:?}");
    assert_eq!(run.wait().expect("wait").code(), Some(128 + 9));
    let goes_on = computes(program);
    two.signal_daemon(Signal::CONT);
    assert!(!goes_on, "it was told to be dead");

    two.wait_until_says("was cut off from fabric lease");
    two.wait_until_says(UP);
    assert_eq!(two.process(MARK), None);
    assert_eq!(one.dunix(&["run", "--node", "n2", "--", "echo", "back"]), "back\n");
    two.end();
    one.end();
}

/// The signal goes to who leases the number, and nobody knows yet that he will not answer.
#[test]
fn a_process_is_found_while_the_node_that_has_made_it_hangs() {
    let link = Link::new(3);
    let keys = Keys::new("leaser", 3);
    let [one, mut two, three] = [1, 2, 3].map(|node| up(&link, &keys, node));
    let script = format!("sleep {MARK} <&- >&- 2>&- & echo $!");
    let pid = one.dunix(&["run", "--node", "n2", "-e", "DUNIX_PLACE=local", "sh", "-c", &script]);
    let is_at = |nodes: &'static [u64]| move |json: &str| nodes_of(json, MARK) == nodes;
    one.wait_until_prints(&["ps", "--json"], is_at(&[2]));
    two.dunix(&["move", pid.trim(), "n3"]);

    two.signal_daemon(Signal::STOP);
    let mut kill = one.command(&["run", "--node", "n1", "sh", "-c", &format!("kill {pid}")]);
    let killed = kill.status().expect("nsenter runs");
    two.signal_daemon(Signal::CONT);
    assert!(killed.success(), "{killed}");
    three.wait_until_prints(&["ps", "--json"], is_at(&[]));
    two.wait_until_says(UP);
    [three, two, one].into_iter().for_each(Machine::end);
}
