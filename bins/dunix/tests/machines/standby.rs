//! Two machines have the first node's file and one store: one is the node, and the other takes its place.

use crate::first_node::{begin_log, begin_work, check_log, end_log, end_work};
use crate::power::ROUNDS;
use crate::rig::{Keys, Link, Machine, Routes, disk};
use crate::{UP, first_line, up};
use dunix_scenarios::amount;
use rustix::process::Signal;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant, UNIX_EPOCH};

pub(crate) const STANDS_BY: &str = "this machine stands by";
/// The machines that have the first node's file: where they are on a link of four, and their names.
const HEADS: [(usize, &str); 2] = [(0, "east"), (3, "west")];

/// What one of those is started with.
pub(crate) struct Head<'a> {
    link: &'a Link,
    pub(crate) at: usize,
    pub(crate) name: &'a str,
    file: String,
    pub(crate) store: PathBuf,
    /// The process whose mounts have the store.
    pub(crate) mounts_of: String,
}

impl<'a> Head<'a> {
    /// Both, with a folder of the host for a store.
    pub(crate) fn both(link: &'a Link, keys: &Keys) -> [Head<'a>; 2] {
        let store = disk(&link.spaces[1]).join("store");
        fs::create_dir_all(&store).expect("made");
        HEADS.map(|(at, name)| {
            let (file, mounts_of) = (keys.file(1), std::process::id().to_string());
            Head { link, at, name, file, store: store.clone(), mounts_of }
        })
    }

    pub(crate) fn start_with(&self, options: &[&str]) -> Machine {
        let arguments = [&["node", &self.file, "--interface", "port"], options].concat();
        let variables = [("MACHINE", self.name), ("MOUNTS_OF", &self.mounts_of)];
        Machine::start_with(&self.link.spaces[self.at], &arguments, &variables)
    }

    pub(crate) fn start(&self, until_says: &str) -> Machine {
        let mut machine = self.start_with(&["--store", self.store.to_str().expect("plain")]);
        machine.wait_until_says(until_says);
        machine
    }

    /// Has it stand by, with this script for a fence.
    pub(crate) fn start_fencing(&self, script: &str) -> Machine {
        let fence = format!("{}.fence", self.file);
        // Not by this process: a child of another thread could have it open for writing when it is run.
        let write = "printf '#!/bin/sh\\n%s\\n' \"$1\" > \"$0\" && chmod +x \"$0\"";
        assert!(
            Command::new("sh")
                .args(["-c", write, &fence, script])
                .status()
                .expect("sh runs")
                .success()
        );
        let mut machine =
            self.start_with(&["--store", self.store.to_str().expect("plain"), "--fence", &fence]);
        machine.wait_until_says(STANDS_BY);
        machine
    }

    /// Ends its node at this instant, and unheard.
    pub(crate) fn lose(&self, machine: Machine) {
        machine.signal_daemon(Signal::STOP);
        self.link.cut(self.at);
        drop(machine);
        self.link.replace(self.at);
    }
}

pub(crate) fn await_round(machine: &Machine) {
    let before = machine.dunix(&ROUNDS);
    machine.wait_until_prints(&ROUNDS, |now| now != before);
}

/// The two take turns: one is lost, the next is ended in order, and so on.
#[test]
fn others_work_on_when_another_machine_takes_the_first_one_s_place() {
    let link = Link::new(4);
    let keys = Keys::new("standby", 3);
    let heads = Head::both(&link, &keys);
    let mut one = heads[0].start(UP);
    let [two, three] = [2, 3].map(|node| up(&link, &keys, node));
    two.dunix(&["volume", "create", "data", "--size", "16M", "--mount=/srv/data"]);
    let log = begin_log(&two, "echo $n >> /srv/data/log || exit 5");
    let programs = [begin_work(&two, "--local", "one"), begin_work(&three, "--local", "two")];
    for turn in 0..amount(3, 30) {
        let (present, next) = (&heads[turn % 2], &heads[(turn + 1) % 2]);
        let mut standby = next.start(&format!("{} is n1; {STANDS_BY}", present.name));
        await_round(&two);
        let since = Instant::now();
        if turn % 3 == 1 {
            one.end()
        } else {
            present.lose(one)
        }
        standby.wait_until_says(UP);
        println!("{} is up after {:?}", next.name, since.elapsed());
        one = standby;
        check_log([&one, &two, &three]);
        assert!(three.dunix(&["nodes"]).contains(next.name));
    }
    two.dunix(&["run", "--", "touch", "/srv/enough"]);
    programs.into_iter().for_each(end_work);
    assert_eq!(end_log(&one, log), one.dunix(&["run", "--", "cat", "/srv/data/log"]));
    assert!(one.dunix(&["volume", "fsck", "--data"]).contains("store/standby.files/tree"));
    [two, three, one].into_iter().for_each(Machine::end);
}

/// Nobody reads a part of one file and the rest of another.
#[test]
fn open_files_of_the_first_machine_go_on_where_the_next_has_copies() {
    let link = Link::new(4);
    let keys = Keys::new("copies", 2);
    let heads = Head::both(&link, &keys);
    for (head, date) in heads.iter().zip([1, 2]) {
        let folder = disk(&link.spaces[head.at]).join("srv");
        fs::create_dir_all(&folder).expect("made");
        for (name, text, date) in [("copy", "same", 0), ("other", head.name, date)] {
            fs::write(folder.join(name), format!("{text}\n{text}\n")).expect("written");
            let dated = File::open(folder.join(name))
                .and_then(|file| file.set_modified(UNIX_EPOCH + Duration::from_secs(date)));
            dated.expect("dated");
        }
    }
    let (one, mut standby, two) =
        (heads[0].start(UP), heads[1].start(STANDS_BY), up(&link, &keys, 2));
    let script = "cd /srv; exec 3< copy 4< other; read a <&3; read b <&4; echo $a $b; read _
        cat <&3; cat <&4 2>&1; cat other";
    let mut program = two.command(&["run", "--local", "-e", "LC_ALL=C", "--", "sh", "-c", script]);
    let mut program = program.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("runs");
    assert_eq!(first_line(&mut program), "same east\n");
    one.end();
    standby.wait_until_says(UP);
    two.wait_until_prints(&["run", "--local", "--", "cat", "/srv/other"], |it| {
        it == "west\nwest\n"
    });
    let said = String::from_utf8_lossy_owned(program.wait_with_output().expect("wait").stdout);
    assert_eq!(said, "same\ncat: -: Stale file handle\nwest\nwest\n");
    [two, standby].into_iter().for_each(Machine::end);
}

#[test]
fn volumes_of_the_first_node_are_there_as_far_as_its_machine_has_them() {
    let link = Link::new(4);
    let keys = Keys::new("heads", 2);
    let heads = Head::both(&link, &keys);
    let (one, mut standby) = (heads[0].start(UP), heads[1].start(STANDS_BY));
    let two = up(&link, &keys, 2);
    let store = ["volume", "create", "store", "--path", heads[0].store.to_str().expect("plain")];
    let refused = one.command(&store).output().expect("nsenter runs");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("state of fabrics"), "{refused:?}");
    fs::create_dir(one.path("var/lib/own")).expect("made");
    one.dunix(&["volume", "create", "own", "--path", "/var/lib/own", "--mount=/srv/own"]);
    one.dunix(&[
        "volume",
        "create",
        "view",
        "--cow",
        "--path",
        "/var/lib/own",
        "--mount=/srv/view",
    ]);
    one.dunix(&["volume", "create", "memory", "--size", "16M", "--mount=/srv/memory"]);
    let run = |script| ["run", "--local", "--", "sh", "-c", script];
    two.dunix(&run("cd /srv; for it in own view memory; do echo $it > $it/$it; done; sync"));
    let show = run(
        "cd /srv; for it in own view memory; do ls $it > /dev/null 2>&1 && echo $it: $(cat $it/$it); done; :",
    );

    heads[0].lose(one);
    standby.wait_until_says(UP);
    two.wait_until_prints(&show, |it| it == "memory:\n");
    let mut one = heads[0].start(STANDS_BY);
    standby.end();
    one.wait_until_says(UP);
    two.wait_until_prints(&show, |it| it == "own: own\nview: view\nmemory:\n");
    [two, one].into_iter().for_each(Machine::end);
}

/// Who starts later finds the node at either; who was given up hears that from either.
#[test]
fn a_machine_stands_by_beyond_a_router() {
    let routes = Routes::new(4);
    let keys = Keys::new("beyond", 3);
    let start = |at: usize, node, name, until_says| {
        let (file, store) = (keys.file(node), keys.directory.to_str().expect("plain"));
        let options = ["--store", store, "--peer", "10.0.0.2", "--peer", "10.0.3.2"];
        let arguments = [&["node", &file][..], &options].concat();
        let mut machine =
            Machine::start_with(&routes.spaces()[at], &arguments, &[("MACHINE", name)]);
        machine.wait_until_says(until_says);
        machine
    };
    let (one, mut standby) = (start(0, 1, "east", UP), start(3, 1, "west", STANDS_BY));
    let mut two = start(1, 2, "two", UP);
    two.dunix(&["run", "--local", "--", "sh", "-c", "echo kept > /dev/shm/note"]);
    drop(one);
    standby.wait_until_says(UP);
    let three = start(2, 3, "three", UP);
    assert_eq!(three.dunix(&["run", "--local", "--", "cat", "/dev/shm/note"]), "kept\n");
    three.end();

    standby.end();
    fs::remove_file(keys.directory.join("beyond.files/tree/members")).expect("it is there");
    let one = start(0, 1, "east", UP);
    two.wait_until_says("was cut off from fabric beyond");
    two.wait_until_says(UP);
    [two, one].into_iter().for_each(Machine::end);
}

/// Each machine has a node for programs as well, which commands mean unless they say otherwise.
#[test]
fn a_machine_with_another_node_stands_by() {
    let link = Link::new(4);
    let keys = Keys::new("beside", 3);
    let heads = Head::both(&link, &keys);
    let (one, mut standby) = (heads[0].start(UP), heads[1].start(STANDS_BY));
    let [two, three] = [(&one, 2), (&standby, 3)].map(|(machine, node)| {
        let mut beside = machine.start_beside(&["node", &keys.file(node), "--interface", "port"]);
        beside.wait_until_says(UP);
        beside
    });
    let log = begin_log(&three, "");
    let node_of = |machine: &Machine, options: &[&str]| {
        machine
            .dunix(&[options, &["run", "--local", "grep", "^Node", "/proc/self/status"]].concat())
    };
    assert_eq!(node_of(&one, &[]), "Node:\tn2\n");
    drop(one);
    standby.wait_until_says(UP);
    check_log([&standby, &two, &three]);
    assert_eq!(node_of(&standby, &["--fabric", "beside"]), "Node:\tn3\n");
    assert_eq!(node_of(&standby, &["--fabric", "beside:n1"]), "Node:\tn1\n");
    end_log(&two, log);
    [two, three, standby].into_iter().for_each(Machine::end);
}

/// No mistake begins the fabric anew, and each says what to do.
#[test]
fn files_get_into_a_store_and_are_not_overlooked_there() {
    let link = Link::new(4);
    let keys = Keys::new("stored", 1);
    let [head, other] = Head::both(&link, &keys);
    let refusal = |options: &[&str]| {
        let (status, said) = head.start_with(options).wait_until_ended();
        assert_eq!(status, Some(125), "{said}");
        said
    };
    let one = up(&link, &keys, 1);
    one.dunix(&["run", "--", "sh", "-c", "echo kept > /srv/note"]);
    one.end();

    let store = head.store.to_str().expect("plain");
    assert!(refusal(&["--store", store, "--fence", "/etc/passwd"]).contains("name a program"));
    assert!(refusal(&["--store", &format!("{store}/not")]).contains("is it mounted?"));
    let said = refusal(&["--store", store]);
    let (_, advice) = said.split_once("to go on with them: ").expect(&said);
    let advice = advice.replace("/var/lib/", &format!("{}/lib/", disk(&link.spaces[0]).display()));
    assert!(Command::new("sh").args(["-c", &advice]).status().expect("sh runs").success());
    let one = head.start(UP);
    assert_eq!(one.dunix(&["run", "--", "cat", "/srv/note"]), "kept\n");
    let listed = one.dunix(&["run", "--", "ls", "-A", &format!("{store}/stored.files")]);
    assert_eq!(listed, "", "programs do not see the store");
    let arguments = ["node", &other.file, "--interface", "nowhere", "--store", store];
    let (status, said) = Machine::start(&link.spaces[other.at], &arguments).wait_until_ended();
    assert!(status == Some(125) && said.contains("nowhere"), "it could never take over: {said}");
    let standby = other.start(STANDS_BY);
    one.wait_until_prints(&["metrics"], |metrics| metrics.contains("\ndunix_standby 1\n"));
    standby.end();
    one.wait_until_prints(&["metrics"], |metrics| metrics.contains("\ndunix_standby 0\n"));
    one.end();

    let tree = head.store.join("stored.files/tree");
    fs::rename(&tree, head.store.join("elsewhere")).expect("moved");
    std::os::unix::fs::symlink(head.store.join("elsewhere"), &tree).expect("made");
    assert!(refusal(&["--store", store]).contains("symbolic links"));
    assert!(refusal(&[]).contains(&format!("say --store {store}")));
    assert!(
        refusal(&["--store", keys.directory.to_str().expect("plain")]).contains("is that mounted?")
    );
    let strangers = Keys::new_in(keys.directory.join("strangers"), "stored", 1);
    let mut stranger = Head { file: strangers.file(1), ..other }.start_with(&["--store", store]);
    stranger.wait_until_says("has the files of another fabric");
}

/// As a file system does that has given the machine up. No program of another node is told of that.
#[test]
fn a_first_node_whose_store_fails_ends() {
    let Some(link) = Link::with_disks(4, 1) else { return };
    let keys = Keys::new("failing", 3);
    let [head, _] = Head::both(&link, &keys);
    let head = Head { store: "/var/lib".into(), ..head };
    let mut one = head.start(UP);
    let [two, three] = [2, 3].map(|node| up(&link, &keys, node));
    let log = begin_log(&two, "");
    let programs = [begin_work(&two, "--local", "one"), begin_work(&three, "--local", "two")];
    for _ in 0..amount(1, 20) {
        await_round(&two);
        let mains = one.mains(&link, 0);
        mains.fail(|| assert_eq!(one.wait_until_ended().0, Some(125)));
        one = head.start(UP);
        check_log([&one, &two, &three]);
    }
    two.dunix(&["run", "--", "touch", "/srv/enough"]);
    programs.into_iter().for_each(end_work);
    end_log(&one, log);
    [two, three, one].into_iter().for_each(Machine::end);
}
