//! When there are no numbers left.

use core::time::Duration;
use dunix_ids::NodeId;
use dunix_proc_table::{ProcTable, RootSpec, SIGCHLD, TableConfig, limits::QUARANTINE};
use dunix_wire::processes::{Errno, ExitStatus, Rusage, table::BLOCK_PIDS};
use std::collections::BTreeSet;

const NOW: Duration = Duration::ZERO;

/// fork(2), `EAGAIN`.
#[test]
fn a_fork_is_refused_until_there_are_further_numbers() {
    let node = NodeId(1);
    let mut table = ProcTable::new(TableConfig { node, founder: node, needs_founder: true });
    table.grant_within(0..1);
    // No process has so many children.
    let parents = [100, 101].map(|host| {
        let parent = table.spawn_root(NOW, RootSpec::default()).expect("there are numbers");
        table.bind_host(NOW, parent, host).expect("it starts");
        parent
    });
    let mut given = BTreeSet::from(parents);
    let mut turns = parents.into_iter().cycle();
    while let Ok(child) = table.fork(NOW, turns.next().expect("for ever"), SIGCHLD) {
        assert!(given.insert(child), "{child} is given twice");
    }
    let numbers: Vec<u32> = given.iter().map(|pid| pid.get()).collect();
    assert_eq!(numbers, Vec::from_iter(2..BLOCK_PIDS));
    assert_eq!(table.fork(NOW, parents[0], SIGCHLD), Err(Errno::EAGAIN));
    assert_eq!(table.spawn_root(NOW, RootSpec::default()), Err(Errno::EAGAIN));
    table.check_invariants().expect("nothing is half made");

    table.grant_within(0..2);
    let later = table.next_deadline().expect("it asks again");
    table.handle_timeout(later);
    let child = table.fork(later, parents[0], SIGCHLD).expect("a further block was granted");
    assert_eq!(child.get(), BLOCK_PIDS);
}

#[test]
fn a_number_rests_before_it_is_given_again() {
    let node = NodeId(1);
    let mut table = ProcTable::new(TableConfig { node, founder: node, needs_founder: true });
    table.grant_within(0..1);
    let [reaps, leaves] = [100, 101].map(|host| {
        let parent = table.spawn_root(NOW, RootSpec::default()).expect("there are numbers");
        table.bind_host(NOW, parent, host).expect("it starts");
        parent
    });
    table.set_child_policy(reaps, true, false);
    let [gone, _zombie] = [(reaps, 102), (leaves, 103)].map(|(parent, host)| {
        let child = table.fork(NOW, parent, SIGCHLD).expect("there are numbers");
        table.bind_host(NOW, child, host).expect("it starts");
        table.exited(NOW, child, ExitStatus::Exited(0), Rusage::default());
        child
    });
    while [reaps, leaves].iter().any(|parent| table.fork(NOW, *parent, SIGCHLD).is_ok()) {}

    let early = QUARANTINE - Duration::from_millis(1);
    assert_eq!(table.fork(early, leaves, SIGCHLD), Err(Errno::EAGAIN));
    assert_eq!(table.fork(QUARANTINE, leaves, SIGCHLD), Ok(gone));
    assert_eq!(table.fork(QUARANTINE * 2, leaves, SIGCHLD), Err(Errno::EAGAIN), "a zombie has its");
}
