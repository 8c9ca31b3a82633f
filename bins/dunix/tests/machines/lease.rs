//! A node's programs do not run while others take them for dead.

use crate::rig::{Keys, Link};
use crate::{UP, first_line, up};
use rustix::process::{Pid, Signal};
use std::process::Stdio;
use std::time::Duration;

/// Tells the process from others.
const MARK: &str = "4711.11";
/// How long a process is watched: one that computes gets a processor within it.
const WATCHED_FOR: Duration = Duration::from_secs(1);

/// Whether a process of the host uses processor time (proc(5), `stat`, fields 14 and 15).
fn computes(pid: Pid) -> bool {
    let used = || {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("it is there");
        let (_, fields) = stat.rsplit_once(") ").expect("a name");
        fields.split(' ').skip(11).take(2).collect::<Vec<_>>().join(" ")
    };
    let before = used();
    std::thread::sleep(WATCHED_FOR);
    used() != before
}

/// The daemon can do nothing about it, so its keeper has to.
#[test]
fn programs_stand_still_before_their_hanging_node_counts_as_dead() {
    let mounts = std::fs::read_to_string("/proc/self/mounts").expect("mounts");
    if !mounts.contains(" cgroup2 rw") {
        return println!("skipped: needs control groups of version 2");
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
