//! Loads exchanged and programs placed between nodes on a link, with made-up processes.

#[path = "../../transport/tests/support/mod.rs"]
mod support;

use dunix_ids::{Ino, NodeId};
use dunix_load::{Load, Program, Reason, Role, SampleConfig, Seen, Wish};
use dunix_transport::{Mesh, keys};
use dunix_wire::{Topic, load::Probe};
use std::{fs, time::Duration};
use support::{FABRIC, PATIENCE, Segment, config};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

/// A directory like `/proc`, gone at the end of the test.
struct Processes(TempDir);

impl Processes {
    fn running(count: u32) -> Processes {
        let processes = Processes(TempDir::new().expect("writable"));
        let path = processes.0.path();
        for pid in 1..=count {
            let directory = path.join((1_000_000 + pid).to_string());
            fs::create_dir_all(&directory).expect("writable");
            fs::write(
                directory.join("stat"),
                format!("{pid} (cc1) R 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 0 1 0 1 1"),
            )
            .expect("writable");
        }
        fs::write(path.join("meminfo"), "MemTotal: 2048000 kB\nMemAvailable: 1024000 kB\n")
            .expect("writable");
        processes
    }

    fn config(&self) -> SampleConfig {
        SampleConfig {
            cpus_centi: Some(100),
            proc: Some(self.0.path().to_owned()),
            ..SampleConfig::default()
        }
    }
}

async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let waited = timeout(PATIENCE, async {
        while !holds() {
            sleep(Duration::from_millis(20)).await;
        }
    });
    waited.await.unwrap_or_else(|_| panic!("never: {what}"));
}

/// Three nodes, of which the first knows the loads of the others.
async fn start(segment: &Segment, samples: [SampleConfig; 3]) -> (Vec<(Mesh, Load)>, Vec<Runtime>) {
    let ca = keys::make_ca(FABRIC).expect("keys");
    let (mut loads, mut runtimes) = (Vec::new(), Vec::new());
    for ((place, sample), number) in segment.places.iter().zip(samples).zip(1u32..) {
        let (runtime, config) = (place.runtime(), config(&ca, number));
        let started = runtime.spawn(async move {
            let mesh = Mesh::start(config).await.expect("the mesh starts");
            (mesh.clone(), Load::start(mesh, sample))
        });
        loads.push(started.await.expect("no panic"));
        runtimes.push(runtime);
    }
    let (mesh, load) = &loads[0];
    until("peers known", || mesh.peers().len() == 2 && load.peers_load().len() == 2).await;
    assert!(!load.takes_programs(NodeId(2)));
    loads.iter().for_each(|(_, load)| load.open());
    for (_, load) in &loads {
        until("all are open", || (1..=3).all(|node| load.takes_programs(NodeId(node)))).await;
    }
    (loads, runtimes)
}

#[tokio::test]
async fn what_has_begun_is_not_sent_to_a_lesser_processor() {
    what_has_begun_avoids_the_second(|sample| sample.processor.features = 1).await;
}

#[tokio::test]
async fn nor_to_an_earlier_kernel() {
    what_has_begun_avoids_the_second(|sample| sample.series = (6, 12)).await;
}

#[tokio::test]
async fn a_program_goes_where_it_has_been() {
    let segment = Segment::new(3);
    let processes = [150, 0, 3].map(Processes::running);
    let large = |it: &Processes| SampleConfig { cpus_centi: Some(10_000), ..it.config() };
    let (loads, runtimes) = start(&segment, processes.each_ref().map(large)).await;
    let place =
        async |path| loads[0].1.confirm(NodeId(2), &Program { path, ..Program::default() }).await.0;
    loads[1].1.set_draining(true);
    until("n2 takes nothing", || !loads[0].1.takes_programs(NodeId(2))).await;
    let python = Program { path: b"python3", ..Program::default() };
    let first = loads[0].1.confirm(NodeId(3), &python).await.0;
    loads[1].1.set_draining(false);
    until("n2 takes programs", || loads[0].1.takes_programs(NodeId(2))).await;
    let (again, other) = (place(b"python3").await, place(b"perl").await);
    runtimes.into_iter().for_each(Runtime::shutdown_background);
    assert_eq!([first, again, other].map(|it| it.node), [3, 3, 2].map(NodeId));
    assert_eq!(again.why, Reason::Sent { than: NodeId(2) });
}

#[tokio::test]
async fn a_program_goes_where_its_files_are_cached_and_not_where_they_were() {
    let segment = Segment::new(3);
    let processes = [150, 0, 3].map(Processes::running);
    let large = |it: &Processes| SampleConfig { cpus_centi: Some(10_000), ..it.config() };
    let (loads, runtimes) = start(&segment, processes.each_ref().map(large)).await;
    loads[2].1.set_cache(|file| if file == Ino(7) { 1 << 20 } else { 0 });
    let place = async |file, inputs| {
        let program = Program { file: Some(Ino(file)), inputs, ..Program::default() };
        loads[0].1.confirm(NodeId(2), &program).await.0
    };
    let placed = [place(5, &[Ino(6), Ino(7)]).await, place(7, &[]).await, place(5, &[]).await];
    runtimes.into_iter().for_each(Runtime::shutdown_background);
    assert_eq!(placed.map(|it| it.node), [3, 3, 2].map(NodeId));
    assert_eq!(placed[0].why, Reason::Cached { kib: 1024, than: NodeId(2) });
}

/// The two other nodes are made better so.
async fn what_has_begun_avoids_the_second(improve: fn(&mut SampleConfig)) {
    let segment = Segment::new(3);
    let processes = [9, 0, 3].map(Processes::running);
    let mut samples = processes.each_ref().map(Processes::config);
    samples.iter_mut().step_by(2).for_each(improve);
    let (loads, runtimes) = start(&segment, samples).await;
    let load = &loads[0].1;
    let new = load.confirm(NodeId(2), &Program::default()).await.0.node;
    let begun = Program { seen: Seen::All, ..Program::default() };
    let child = load.confirm_child(7, &begun, false).await.0.node;
    let balanced = load.relieve(1, 1, Seen::All).await.map(|(placed, _)| placed.node);
    runtimes.into_iter().for_each(Runtime::shutdown_background);
    assert_eq!((new, child, balanced), (NodeId(2), NodeId(3), Some(NodeId(3))));
}

#[tokio::test]
async fn what_has_seen_only_a_baseline_goes_to_a_lesser_processor() {
    let segment = Segment::new(3);
    let processes = [9, 0, 3].map(Processes::running);
    let mut samples = processes.each_ref().map(Processes::config);
    (samples[0].processor.features, samples[2].processor.features) = (1, 1);
    samples[0].baseline = "x86-64".parse().ok();
    let (loads, runtimes) = start(&segment, samples).await;
    let mut went = Vec::new();
    for seen in [Seen::Baseline, Seen::All] {
        went.push(loads[0].1.relieve(1, 1, seen).await.map(|(placed, _)| placed.node));
    }
    runtimes.into_iter().for_each(Runtime::shutdown_background);
    assert_eq!(went, [Some(NodeId(2)), Some(NodeId(3))]);
}

#[tokio::test]
async fn small_differences_are_left_to_new_programs() {
    let segment = Segment::new(3);
    let processes = [3, 1, 4].map(Processes::running);
    for (pid, place) in
        (1_000_001..).zip(["request_wait_answer", "folio_wait_bit_common", "do_wait", "0"])
    {
        let process = processes[2].0.path().join(format!("{pid}"));
        let stat = fs::read_to_string(process.join("stat")).expect("written");
        fs::write(process.join("stat"), stat.replace('R', "S")).expect("writable");
        fs::write(process.join("wchan"), place).expect("writable");
    }
    let (loads, runtimes) = start(&segment, processes.each_ref().map(Processes::config)).await;
    let [busy, least, cold] = [0, 1, 2].map(|node| &loads[node].1);
    assert_eq!(cold.own().runnable_centi, 200, "who waits for a file counts");
    let released =
        || until("released", || least.own().runnable_centi + cold.own().runnable_centi == 300);

    assert!(busy.relieve(1, 0, Seen::All).await.is_some());
    released().await;
    busy.program_ran(7, b"/bin/long", Duration::from_secs(1), None);
    assert!(busy.relieve(1, 0, Seen::All).await.is_none(), "programs come and go");
    released().await;

    let [step, other, job] =
        [1, 2, 12].map(|brood| Program { role: Role::among(brood), ..Program::default() });
    let own = Program { host_pid: Some(1_000_001), ..other };
    assert!(matches!(least.confirm(NodeId(1), &own).await.0.why, Reason::Room { .. }));
    released().await;
    let why = least.confirm(NodeId(1), &Program { role: job.role, ..own }).await.0.why;
    assert!(matches!(why, Reason::NoBetter { .. }), "a job's parent counts: {why}");
    released().await;
    let of_running = Program { parent_host_pid: own.host_pid, ..job };
    let why = least.confirm(NodeId(1), &of_running).await.0.why;
    let is_once = matches!(why, Reason::NoBetter { here, .. } if here.runnable_centi == 100);
    assert!(is_once, "and once if it runs: {why}");
    released().await;
    until("released here", || busy.own().runnable_centi == 300).await;
    let (first, held) = busy.confirm(NodeId(2), &step).await;
    let second = busy.confirm(NodeId(2), &other).await.0;
    let third = busy.confirm(NodeId(2), &step).await.0;
    drop(held);
    runtimes.into_iter().for_each(Runtime::shutdown_background);
    // For the second both peers are as busy, and microseconds of distance decide.
    assert_eq!([first, second, third].map(|placed| placed.node.0 != 1), [true, true, false]);
}

#[tokio::test]
async fn an_only_child_does_not_flee_from_a_parent_that_has_yet_to_wait() {
    let segment = Segment::new(3);
    let processes = [1, 0, 0].map(Processes::running);
    let (loads, runtimes) = start(&segment, processes.each_ref().map(Processes::config)).await;
    let is_staying = |brood| {
        let (role, parent_host_pid) = (Role::among(brood), Some(1_000_001));
        let program = Program { role, parent_host_pid, ..Program::default() };
        loads[0].1.place_now(Wish::Best, &program).node == NodeId(1)
    };
    // In this order: who stays counts for the next.
    let stay = [2, 1].map(is_staying);
    runtimes.into_iter().for_each(Runtime::shutdown_background);
    assert_eq!(stay, [false, true]);
}

#[tokio::test]
async fn a_crowd_is_shared_out_without_a_question_for_each() {
    let segment = Segment::new(3);
    let processes = [40, 0, 0].map(Processes::running);
    let (loads, runtimes) = start(&segment, processes.each_ref().map(Processes::config)).await;
    let load = &loads[0].1;
    let hopes = [load.knows_relief(), loads[1].1.knows_relief()];
    let (mut underway, mut asked) = (Vec::new(), 0);
    for host_pid in 1_000_001..=1_000_012 {
        let (placed, reserved) = load.relieve(1, 0, Seen::All).await.expect("both are better");
        asked += u32::from(reserved.is_some());
        underway.push((placed.node, load.departs(host_pid, placed.node, reserved)));
    }
    let second = underway.into_iter().filter(|(node, _)| *node == NodeId(2)).count();
    runtimes.into_iter().for_each(Runtime::shutdown_background);
    assert_eq!(hopes, [true, false]);
    // What it knew at first may have been too old.
    assert!(asked <= 2 && (5..=7).contains(&second), "{asked} asked, {second} at the second");
}

#[tokio::test]
async fn who_has_room_knows_no_relief_and_who_lacks_memory_asks() {
    let segment = Segment::new(3);
    let processes = [4, 0, 40].map(Processes::running);
    let little = "MemTotal: 2048000 kB\nMemAvailable: 1024 kB\n";
    fs::write(processes[2].0.path().join("meminfo"), little).expect("writable");
    let large = |it: &Processes| SampleConfig { cpus_centi: Some(400), ..it.config() };
    let (loads, runtimes) = start(&segment, processes.each_ref().map(large)).await;
    assert!(!loads[0].1.knows_relief());
    // The second time its news is recent.
    for _ in 0..2 {
        assert!(matches!(loads[2].1.relieve(1, 200, Seen::All).await, Some((_, Some(_)))));
    }
    runtimes.into_iter().for_each(Runtime::shutdown_background);
}

#[tokio::test]
async fn programs_leave_a_busy_node_for_an_idle_one() {
    let segment = Segment::new(3);
    let processes = [3, 0, 3].map(Processes::running);
    let (loads, runtimes) = start(&segment, processes.each_ref().map(Processes::config)).await;
    let (mesh, load) = &loads[0];
    assert_eq!(load.own().runnable_centi, 300);
    let known = load.peers_load();
    assert_eq!((known[0].node, known[0].runnable_centi), (NodeId(2), 0));
    assert_eq!((known[1].node, known[1].runnable_centi), (NodeId(3), 300));

    // Who is held back here counts, and once.
    let held = [7, 1_000_001].map(|host_pid| load.departs(host_pid, NodeId(1), None));
    assert_eq!(load.own().runnable_centi, 400);
    drop(held);
    until("measured anew", || load.own().runnable_centi == 300).await;

    let program = Program { path: b"/bin/program", ..Program::default() };

    // Node 1 is full, node 2 idle. What was known counts for nothing: two peers are asked.
    let (placed, reserved) = load.confirm(NodeId(3), &program).await;
    assert_eq!(placed.node, NodeId(2));
    assert!(matches!(placed.why, Reason::LessBusy { .. }), "{}", placed.why);
    // The place is held: node 2 counts it before any program has come; node 3's was given back.
    assert_eq!(loads[1].1.own().runnable_centi, 100);
    until("node 3 released", || loads[2].1.own().runnable_centi == 300).await;
    drop(reserved);
    until("node 2 released", || loads[1].1.own().runnable_centi == 0).await;

    // Who decide at the same time, knowing the same, do not all go to one node.
    let (one, other) =
        tokio::join!(load.confirm(NodeId(2), &program), loads[2].1.confirm(NodeId(2), &program));
    let (third, fourth) =
        (load.confirm(NodeId(2), &program).await, load.confirm(NodeId(2), &program).await);
    let answers = [one, other, third, fourth];
    assert_eq!(answers.each_ref().map(|(placed, _)| placed.node.0), [2, 2, 2, 1]);
    drop(answers);

    until("node 2 idle", || load.peers_load()[0].runnable_centi == 0).await;
    (0..2).for_each(|_| load.program_ran(7, program.path, Duration::from_millis(1), None));
    assert_eq!(load.place_now(Wish::Best, &program).why, Reason::Brief);
    assert_eq!(load.place_now(Wish::Best, &program).node, NodeId(2));
    let nodes: Vec<u32> = (0..4).map(|_| load.place_now(Wish::Spread, &program).node.0).collect();
    assert_eq!(nodes, [2, 3, 1, 2]);
    assert_eq!(load.place_now(Wish::Local, &program).node, NodeId(1));
    let (idle, _) = loads[1].1.confirm(NodeId(1), &program).await;
    assert!(matches!(idle.why, Reason::Room { .. }));

    // Who is on his way counts there, whatever that node says meanwhile, and not here.
    let working = || load.place_child(Wish::Best, &program, true).expect("placed").node;
    until("node 2 idle again", || load.peers_load()[0].runnable_centi == 0).await;
    until("a new sample", || load.own().runnable_centi == 300).await;
    assert_eq!(working(), NodeId(2));
    let underway = load.departs(1_000_001, NodeId(2), None);
    assert_eq!((load.own().runnable_centi, working()), (200, NodeId(1)));
    drop(underway);

    // Children that leave together: the peer holds a place for each that comes, which counts once.
    until("node 2 idle once more", || load.peers_load()[0].runnable_centi == 0).await;
    let child = |host_pid| load.confirm_child(host_pid, &program, false);
    let children = tokio::join!(child(7), child(8), child(9), child(10));
    let children = <[_; 4]>::from(children);
    assert_eq!(children.each_ref().map(|(placed, _)| placed.node.0), [2, 2, 2, 1]);
    assert_eq!(loads[1].1.own().runnable_centi, 300);

    // All three are as busy now. Places that are held make nobody leave who runs.
    for _ in 0..3 {
        mesh.call(NodeId(3), Topic::Load, Probe::default().encode(), PATIENCE)
            .await
            .expect("answered");
    }
    assert!(loads[2].1.relieve(1, 0, Seen::All).await.is_none());
    drop(children);
    until("their places given back", || loads[1].1.own().runnable_centi == 0).await;

    // A node that goes down is not chosen and not listed.
    loads[1].0.stop().await;
    until("node 2 gone", || load.peers_load().iter().all(|entry| entry.node != NodeId(2))).await;
    assert_ne!(load.place_now(Wish::Best, &program).node, NodeId(2));
    for (mesh, _) in &loads {
        mesh.stop().await;
    }
    for runtime in runtimes {
        runtime.shutdown_background();
    }
}
