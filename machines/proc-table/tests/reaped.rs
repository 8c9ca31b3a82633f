//! Between the end of a host process and the arrival of all that it wrote.

use core::time::Duration;
use dunix_ids::NodeId;
use dunix_proc_table::{HostTarget, ProcTable, REAPED, RootSpec, TableConfig};
use dunix_wire::processes::{ExitStatus, Rusage};

const NOW: Duration = Duration::ZERO;

#[test]
fn the_host_s_numbers_are_free_for_others() {
    let node = NodeId(1);
    let mut table = ProcTable::new(TableConfig { node, founder: node, needs_founder: true });
    let start = |table: &mut ProcTable| {
        let pid = table.spawn_root(NOW, RootSpec::default()).expect("there are numbers");
        table.bind_host(NOW, pid, 100).expect("it starts");
        let tid = table.thread_prepare(NOW, pid).expect("it runs");
        table.thread_bound(NOW, tid, 101).expect("it is new");
        [pid, tid]
    };
    let owners = |table: &ProcTable| [100, 101].map(|host| table.from_host(host));
    let [pid, tid] = start(&mut table);
    table.host_reaped(pid);
    assert_eq!((owners(&table), table.was_host(100)), ([None; 2], Some(pid)));

    let next = start(&mut table);
    assert_eq!(table.to_host(tid), Some(HostTarget::Thread { process: REAPED, thread: REAPED }));
    table.check_invariants().expect("each number is one's");
    table.exited(NOW, pid, ExitStatus::Exited(0), Rusage::default());
    assert_eq!(owners(&table), next.map(Some));
}

#[test]
fn a_thread_whose_host_number_is_another_s_has_ended() {
    let node = NodeId(1);
    let mut table = ProcTable::new(TableConfig { node, founder: node, needs_founder: true });
    let pid = table.spawn_root(NOW, RootSpec::default()).expect("there are numbers");
    table.bind_host(NOW, pid, 100).expect("it starts");
    let [old, new] = [(); 2].map(|()| table.thread_prepare(NOW, pid).expect("it runs"));
    table.thread_bound(NOW, old, 101).expect("it is new");
    assert!(table.making_threads().eq([100]));

    table.thread_bound(NOW, new, 101).expect("it is new");
    assert_eq!((table.from_host(101), table.process_of(old)), (Some(new), None));
    assert_eq!(table.making_threads().count(), 0);
    table.check_invariants().expect("each number is one's");
}
