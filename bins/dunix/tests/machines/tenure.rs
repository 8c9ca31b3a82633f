//! The first machine is cut off, hangs, or loses its store, and lives on: the other one takes its place, and the others' programs go on.

use crate::first_node::{begin_log, begin_work, check_log, end_log, end_work};
use crate::lease::computes;
use crate::rig::{Keys, Link, Machine, can_freeze, wait_until};
use crate::standby::{Head, STANDS_BY, await_round};
use crate::{UP, first_line, up};
use dunix_scenarios::{Twice, is_full};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The second and the third node, with programs that would notice a loss.
struct Others {
    nodes: [Machine; 2],
    log: Child,
    work: Vec<Child>,
}

impl Others {
    fn begin(link: &Link, keys: &Keys) -> Others {
        let [two, three] = [2, 3].map(|node| up(link, keys, node));
        let log = begin_log(&two, "");
        let mut work = Vec::new();
        if is_full() {
            work = vec![begin_work(&two, "--local", "one"), begin_work(&three, "--local", "two")];
            await_round(&two);
        }
        Others { nodes: [two, three], log, work }
    }

    /// Starts a program that computes on the first node. Returns what ends when that is told dead, and the host's process.
    fn spin_on(&self, one: &Machine) -> (Child, Pid) {
        let (script, mark) = ("trap '' HUP; echo begun; while :; do :; done", "4711.17");
        let arguments = ["run", "--node", "n1", "--", "nice", "sh", "-c", script, mark];
        let mut run =
            self.nodes[0].command(&arguments).stdout(Stdio::piped()).spawn().expect("runs");
        assert_eq!(first_line(&mut run), "begun\n");
        (run, one.process(mark).expect("it runs there"))
    }

    fn check(&self, one: &Machine) {
        check_log([one, &self.nodes[0], &self.nodes[1]]);
    }

    fn end(self, one: Machine) {
        self.check(&one);
        one.dunix(&["run", "--", "touch", "/srv/enough"]);
        self.work.into_iter().for_each(end_work);
        end_log(&one, self.log);
        one.dunix(&["volume", "fsck", "--data"]);
        self.nodes.into_iter().chain([one]).for_each(Machine::end);
    }
}

fn await_death(mut run: Child) {
    assert_eq!(run.wait().expect("wait").code(), Some(128 + 9));
}

#[test]
fn a_first_machine_that_is_cut_off_gives_way() {
    let link = Link::new(4);
    let keys = Keys::new("yields", 3);
    let heads = Head::both(&link, &keys);
    let (mut one, mut standby) = (heads[0].start(UP), heads[1].start(STANDS_BY));
    let others = Others::begin(&link, &keys);
    let since = Instant::now();
    link.cut(0);
    standby.wait_until_says("this machine takes its place");
    standby.wait_until_says(UP);
    println!("the other machine is up after {:?}", since.elapsed());
    one.wait_until_says(&format!("west is n1; {STANDS_BY}"));
    one.end();
    others.end(standby);
}

#[test]
#[ignore = "takes minutes: part of `cargo xtask test --full`"]
fn the_first_machine_may_be_cut_off_for_any_time() {
    let link = Link::new(4);
    let keys = Keys::new("flaps", 3);
    let heads = Head::both(&link, &keys);
    let mut machines = [heads[0].start(UP), heads[1].start(STANDS_BY)];
    let (others, mut holder) = (Others::begin(&link, &keys), 0);
    for ms in (2500..7500).step_by(300) {
        link.cut(heads[holder].at);
        std::thread::sleep(Duration::from_millis(ms));
        link.mend(heads[holder].at);
        await_round(&others.nodes[0]);
        await_round(&others.nodes[1]);
        let nodes = others.nodes[0].dunix(&["nodes"]);
        if !nodes.contains(heads[holder].name) {
            machines[holder].wait_until_says(STANDS_BY);
            holder = 1 - holder;
        }
        println!("after {ms} ms {} is n1", heads[holder].name);
        others.check(&machines[holder]);
    }
    machines.swap(0, holder);
    let [one, standby] = machines;
    standby.end();
    others.end(one);
}

/// They have ended their links with it, which it is not to take for their deaths.
#[test]
fn a_first_node_that_was_held_up_gives_nobody_up() {
    let link = Link::new(4);
    let keys = Keys::new("lapses", 3);
    let mut one = Head::both(&link, &keys)[0].start(UP);
    let others = Others::begin(&link, &keys);
    let (run, _) = others.spin_on(&one);
    one.signal_daemon(Signal::STOP);
    await_death(run);
    one.signal_daemon(Signal::CONT);
    one.wait_until_says("it comes back");
    one.wait_until_says(UP);
    others.end(one);
}

/// The fence only says whom it means, and this test is the switch of his power.
#[test]
fn a_first_machine_that_hangs_is_fenced_when_its_programs_stand_still() {
    if !can_freeze() {
        return;
    }
    let link = Link::new(4);
    let keys = Keys::new("fenced", 3);
    let heads = Head::both(&link, &keys);
    let one = heads[0].start(UP);
    let mut standby = heads[1].start_fencing("echo \"shut out $1\" >&2; exec sleep 4711.19");
    let others = Others::begin(&link, &keys);
    let (run, program) = others.spin_on(&one);
    assert_eq!(standby.process("4711.19"), None, "nobody is silent");
    one.signal_daemon(Signal::STOP);
    standby.wait_until_says("shut out east");
    assert!(!computes(program));
    heads[0].lose(one);
    standby.wait_until_says(UP);
    assert_eq!(standby.process("4711.19"), None, "it is called off");
    await_death(run);
    others.end(standby);
}

/// Both machines, each with a client of one CephFS for a store.
fn with_ceph<'a>(link: &'a Link, keys: &Keys) -> (Twice, [Head<'a>; 2]) {
    let ceph = Twice::start(Twice::CEPH, &keys.directory).expect("Ceph starts");
    let mut heads = Head::both(link, keys);
    for (head, mount) in heads.iter_mut().zip(["one", "other"]) {
        (head.store, head.mounts_of) = (keys.directory.join(mount), ceph.holder());
    }
    (ceph, heads)
}

/// The host's process that serves a mount.
fn client_of(ceph: &Twice, mount: &str) -> Pid {
    let mut find = Command::new("pgrep");
    find.args([
        "--ns",
        &ceph.holder(),
        "--nslist",
        "net",
        "--full",
        &format!("^ceph-fuse {mount}"),
    ]);
    let found = String::from_utf8_lossy_owned(find.output().expect("pgrep runs").stdout);
    Pid::from_raw(found.trim().parse().expect(&found)).expect("a process")
}

/// What becomes of the first machine's client of CephFS.
#[derive(Clone, Copy, PartialEq)]
enum Fate {
    /// It stands still until it is given up.
    Silent,
    /// So does the machine's node; then both go on.
    Hangs,
    /// It is given up at once.
    Evicted,
}

fn outlive_a_client_of_ceph(fabric: &str, fate: Fate, is_fenced: bool) {
    let link = Link::new(4);
    let keys = Keys::new(fabric, 3);
    let (ceph, heads) = with_ceph(&link, &keys);
    let (holder, folder) = (ceph.holder(), keys.directory.display());
    let evict = format!(
        "nsenter --net --target {holder} ceph --conf {folder}/ceph.conf tell mds.0 client evict client_metadata.mount_point={folder}/one"
    );
    let one = heads[0].start(UP);
    let mut standby =
        if is_fenced { heads[1].start_fencing(&evict) } else { heads[1].start(STANDS_BY) };
    let others = Others::begin(&link, &keys);
    let (run, program) = others.spin_on(&one);
    // Many files in one sync.
    let unpack = "mkdir /srv/many && cd /srv/many && for i in $(seq 300); do echo $i > $i; done";
    others.nodes[1].dunix(&["run", "--local", "--", "sh", "-c", unpack]);

    let (client, since) = (client_of(&ceph, "one"), Instant::now());
    if fate == Fate::Hangs {
        one.signal_daemon(Signal::STOP);
    }
    match fate {
        Fate::Silent | Fate::Hangs => kill_process(client, Signal::STOP).expect("alive"),
        Fate::Evicted => {
            assert!(Command::new("sh").args(["-c", &evict]).status().expect("sh runs").success())
        }
    }
    standby.wait_until_says(UP);
    let taken = since.elapsed();
    println!("the other machine is up after {taken:?}");
    assert!(!computes(program));
    assert!(!is_fenced || taken < Duration::from_secs(40), "CephFS has found out by itself");
    await_death(run);
    others.check(&standby);

    kill_process(client, Signal::CONT).expect("alive");
    if fate == Fate::Hangs {
        one.signal_daemon(Signal::CONT);
    }
    let (status, said) = one.wait_until_ended();
    assert!(status == Some(125) && said.contains("mount that again"), "{status:?}: {said}");
    let many = "cd /srv/many && test \"$(cat $(seq 300))\" = \"$(seq 300)\"";
    standby.dunix(&["run", "--local", "--", "sh", "-c", many]);
    others.end(standby);
}

#[test]
#[ignore = "needs Ceph, and waits a minute for it: part of `cargo xtask test --full`"]
fn the_first_machine_may_lose_its_way_to_cephfs() {
    outlive_a_client_of_ceph("ceph-lost", Fate::Silent, false);
}

#[test]
#[ignore = "needs Ceph, and waits a minute for it: part of `cargo xtask test --full`"]
fn the_first_machine_may_hang_until_cephfs_gives_it_up() {
    outlive_a_client_of_ceph("ceph-hangs", Fate::Hangs, false);
}

#[test]
#[ignore = "needs Ceph: part of `cargo xtask test --full`"]
fn cephfs_may_evict_the_first_machine() {
    outlive_a_client_of_ceph("ceph-evicts", Fate::Evicted, false);
}

#[test]
#[ignore = "needs Ceph: part of `cargo xtask test --full`"]
fn a_silent_machine_is_fenced_off_cephfs() {
    outlive_a_client_of_ceph("ceph-fenced", Fate::Hangs, true);
}

/// Its daemon is still linked with all when the next life comes.
#[test]
#[ignore = "needs Ceph: part of `cargo xtask test --full`"]
fn a_machine_that_has_lost_only_cephfs_is_fenced() {
    outlive_a_client_of_ceph("ceph-parted", Fate::Silent, true);
}

/// As while one server of CephFS takes over from another.
#[test]
#[ignore = "needs Ceph: part of `cargo xtask test --full`"]
fn a_store_that_is_silent_for_all_has_nobody_fenced() {
    if !can_freeze() {
        return;
    }
    let link = Link::new(4);
    let keys = Keys::new("ceph-pauses", 3);
    let (ceph, heads) = with_ceph(&link, &keys);
    let fenced = keys.directory.join("fenced");
    let (one, standby) =
        (heads[0].start(UP), heads[1].start_fencing(&format!(": > {}", fenced.display())));
    let others = Others::begin(&link, &keys);
    let (mut run, program) = others.spin_on(&one);
    let signal = |signal| {
        ["one", "other"].map(|mount| kill_process(client_of(&ceph, mount), signal).expect("alive"))
    };
    signal(Signal::STOP);
    wait_until("it stands still", || !computes(program));
    // For longer than a pulse may.
    assert!((0..3).all(|_| !computes(program)));
    signal(Signal::CONT);
    wait_until("it goes on", || computes(program));
    others.check(&one);
    assert!(run.try_wait().expect("wait").is_none() && !fs::exists(fenced).expect("looked"));
    standby.end();
    others.end(one);
    run.wait().expect("wait");
}

#[test]
#[ignore = "needs Ceph: part of `cargo xtask test --full`"]
fn a_silent_machine_that_stood_by_holds_nobody_up() {
    let link = Link::new(4);
    let keys = Keys::new("ceph-idler", 1);
    let (ceph, heads) = with_ceph(&link, &keys);
    let one = heads[0].start(UP);
    let tree = one.path(&format!("{}/ceph-idler.files/tree", heads[0].store.display()));
    let changed = || fs::metadata(&tree).and_then(|it| it.modified()).expect("it is there");
    let before = changed();
    let standby = heads[1].start(STANDS_BY);
    wait_until("it is noticed", || changed() != before);
    let (client, since) = (client_of(&ceph, "other"), Instant::now());
    kill_process(client, Signal::STOP).expect("alive");
    one.dunix(&["volume", "create", "data", "--size", "16M"]);
    let taken = since.elapsed();
    kill_process(client, Signal::CONT).expect("alive");
    assert!(taken < Duration::from_secs(30), "CephFS has waited for it");
    [standby, one].into_iter().for_each(Machine::end);
}
