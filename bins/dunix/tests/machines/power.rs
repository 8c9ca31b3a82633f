//! Machines lose power: what was synced is there afterwards.
//!
//! The first one falls silent then. If its tree is durable the others wait for it: they go on if it had lost power, and end if it was only cut off.

use crate::first_node::{begin_log, begin_work, check_log, end_log, end_work};
use crate::rig::{DUNIX, Keys, Link, Machine, can_freeze};
use crate::{UP, first_line, start_with, up};
use dunix_scenarios::amount;
use rustix::{fs::FallocateFlags, process::Signal};
use std::{io::Read, process::Stdio};

/// How many rounds the programs of [`begin_work`] have done.
pub(crate) const ROUNDS: [&str; 5] = ["run", "--", "sh", "-c", "cat /srv/done 2>/dev/null | wc -l"];

fn first_up(link: &Link, keys: &Keys) -> Machine {
    let mut one = start_with(link, keys, (1, &["--durable"]), "");
    one.wait_until_says(UP);
    one
}

pub(crate) fn wait_until_missed(by: &Machine) {
    by.wait_until_prints(&["nodes", "--json"], |json| {
        let nodes: Vec<serde_json::Value> = serde_json::from_str(json).expect("JSON");
        nodes.iter().any(|node| node["name"] == "n1" && node["state"] == "down")
    });
}

/// From both nodes: in the tree, which the first machine keeps, and in a directory and a view of the second one.
#[test]
fn what_was_synced_outlasts_a_loss_of_power() {
    let Some(link) = Link::with_disks(2, 2) else { return };
    let keys = Keys::new("synced", 2);
    let mut machines = [1, 2].map(|node| up(&link, &keys, node));
    for (name, options) in [("plain", &[][..]), ("view", &["--cow"])] {
        let (path, mount) = (format!("/var/lib/{name}"), format!("--mount=/srv/{name}"));
        std::fs::create_dir(machines[1].path(&path)).expect("made");
        machines[1]
            .dunix(&[&["volume", "create", name, "--path", &path, &mount], options].concat());
    }
    let python = ["/usr/bin/python3", "-Bc", include_str!("synced.py")];
    for outage in 0..amount(2, 30) {
        let mut programs = Vec::new();
        for (machine, node) in machines.iter().zip(["n1", "n2"]) {
            for place in ["/srv", "/srv/plain", "/srv/view"] {
                let folder = format!("{place}/{node}.{outage}");
                let mut run = machine.command(&["run", "--node", node, "--"]);
                run.args(python).arg(&folder).stdout(Stdio::piped()).stderr(Stdio::null());
                programs.push((folder, run.spawn().expect("nsenter runs")));
            }
        }
        for (folder, program) in &mut programs {
            let mut first = [0; 2];
            let read = program.stdout.as_mut().expect("piped").read_exact(&mut first);
            assert!(read.is_ok(), "{folder}");
        }
        let mains = [0, 1].map(|at| machines[at].mains(&link, at));
        machines.iter().for_each(|machine| machine.signal_daemon(Signal::STOP));
        for (mains, machine) in mains.into_iter().zip(machines) {
            mains.cut(Some(machine), outage % 2 == 1);
        }
        machines = [1, 2].map(|node| up(&link, &keys, node));
        for (folder, program) in programs {
            let said =
                String::from_utf8_lossy_owned(program.wait_with_output().expect("wait").stdout);
            let last = said.lines().last().unwrap_or("1");
            println!("{folder}: {last}");
            machines[1].dunix(&[&["run", "--"][..], &python, &[&folder, last]].concat());
        }
        machines.iter().for_each(|machine| drop(machine.dunix(&["volume", "fsck", "--data"])));
    }
    machines.into_iter().rev().for_each(Machine::end);
}

/// The first time it stays away until it is missed; later it is back before.
#[test]
fn others_work_on_though_the_first_machine_loses_power() {
    let Some(link) = Link::with_disks(3, 1) else { return };
    let keys = Keys::new("power", 3);
    let mut one = first_up(&link, &keys);
    let [two, three] = [2, 3].map(|node| up(&link, &keys, node));
    let log = begin_log(&two, "");
    let programs = [begin_work(&two, "--local", "one"), begin_work(&three, "--local", "two")];
    for outage in 0..amount(3, 40) {
        let before = two.dunix(&ROUNDS);
        two.wait_until_prints(&ROUNDS, |now| now != before);
        one.mains(&link, 0).cut(Some(one), outage % 2 == 1);
        if outage % 8 == 0 {
            [&two, &three].into_iter().for_each(wait_until_missed);
        }
        one = first_up(&link, &keys);
        check_log([&one, &two, &three]);
    }
    two.dunix(&["run", "--", "touch", "/srv/enough"]);
    programs.into_iter().for_each(end_work);
    end_log(&one, log);
    one.dunix(&["volume", "fsck", "--data"]);
    [two, three, one].into_iter().for_each(Machine::end);
}

/// With the first node's own programs, too, once they have ended; and unlike what its machine has written beside the fabric.
#[test]
fn what_was_answered_outlasts_a_loss_of_power() {
    let Some(link) = Link::with_disks(1, 1) else { return };
    let keys = Keys::new("answered", 1);
    let one = first_up(&link, &keys);
    let show = ["run", "--", "sh", "-c", "cd /srv; stat -c '%n %a %s %y' d/*; cat d/*"];
    let script = "cd /srv; mkdir d; seq 9 > d/a; echo 10 >> d/a; cp d/a d/b; truncate -s 4 d/b
        touch -d 2001-02-03 d/b; chmod 600 d/b; mv d/b d/c";
    one.dunix(&["run", "--", "sh", "-ec", script]);
    let written = one.dunix(&show);
    std::fs::write(one.path("var/lib/beside"), "unsynced").expect("written");
    one.mains(&link, 0).cut(Some(one), false);
    let one = first_up(&link, &keys);
    assert_eq!(one.dunix(&show), written);
    assert_eq!(std::fs::read(one.path("var/lib/beside")).unwrap_or_default(), b"");
    one.end();
}

/// The next life puts a rename on disk that nobody has synced: not before the data.
#[test]
fn a_replaced_file_outlasts_a_crash_and_then_a_loss_of_power() {
    let Some(link) = Link::with_disks(1, 1) else { return };
    let keys = Keys::new("replaced", 1);
    let mut one = up(&link, &keys, 1);
    let script = "cd /srv; echo old > f; sync f; echo new > t; mv t f";
    one.dunix(&["run", "--", "sh", "-ec", script]);
    one.kill_daemon();
    one.wait_until_says(UP);
    one.mains(&link, 0).cut(Some(one), true);
    let one = up(&link, &keys, 1);
    assert_eq!(one.dunix(&["run", "--", "cat", "/srv/f"]), "new\n");
    one.end();
}

/// They do not wait for the disk. Records that it lacks end with the daemon, so a crash takes as much as a loss of power.
#[test]
#[ignore = "takes long: part of `cargo xtask test --full`"]
fn programs_of_a_durable_first_node_lose_no_more_than_their_last_changes() {
    let link = Link::new(2);
    let keys = Keys::new("ahead", 2);
    let (mut one, two) = (first_up(&link, &keys), up(&link, &keys, 2));
    let in_order =
        "while :; do n=$((n + 1)); : > $n; echo $n >> log; test $n = 50 && echo begun; done";
    let of_children = "for n in $(seq 100); do
        $0 run --node n1 -- sh -c \": > $n\" && made=\"$made $n\"; test $n = 50 && echo begun; done; echo $made > log";
    for (node, script) in [("n1", in_order), ("n2", of_children)] {
        let script = format!("mkdir /srv/{node}; cd /srv/{node}; {script}");
        let mut run = two.command(&["run", "--node", node, "-e", "DUNIX_PLACE=local", "--"]);
        run.args(["sh", "-c", &script, DUNIX]).stdin(Stdio::null()).stdout(Stdio::piped());
        let mut program = run.spawn().expect("nsenter runs");
        assert_eq!(first_line(&mut program), "begun\n");
        one.kill_daemon();
        one.wait_until_says("it comes back");
        one.wait_until_says(UP);
        program.wait().expect("wait");
        let check = format!("cd /srv/{node}; test $(wc -w < log) -ge 50 && ls $(cat log)");
        two.dunix(&["run", "--local", "--", "sh", "-c", &check]);
    }
    [two, one].into_iter().for_each(Machine::end);
}

#[test]
fn a_durable_tree_may_be_full_when_it_loses_power() {
    let Some(link) = Link::with_disks(2, 1) else { return };
    let keys = Keys::new("full", 2);
    let (one, two) = (first_up(&link, &keys), up(&link, &keys, 2));
    let run = |script| two.dunix(&["run", "--local", "-e", "LC_ALL=C", "--", "sh", "-c", script]);
    let ballast = std::fs::File::create(one.path("var/lib/ballast")).expect("made");
    rustix::fs::fallocate(ballast, FallocateFlags::empty(), 0, 440 << 20).expect("room");
    run("echo kept > /dev/shm/note");
    let said = run("cd /srv; cat /dev/zero 2>&1 > large; stat -c %s large");
    assert!(said.contains("No space left on device"), "{said}");
    one.mains(&link, 0).cut(Some(one), false);
    let one = first_up(&link, &keys);
    let size = said.lines().last().expect("its size");
    let script = "cd /srv; stat -c %s large; rm large && cp /dev/shm/note . && cat note";
    assert_eq!(run(script), format!("{size}\nkept\n"));
    [two, one].into_iter().for_each(Machine::end);
}

/// It need not be durable for that.
#[test]
fn the_plug_may_be_pulled_when_the_first_node_has_ended() {
    let Some(link) = Link::with_disks(2, 1) else { return };
    let keys = Keys::new("plug", 2);
    let [one, two] = [1, 2].map(|node| up(&link, &keys, node));
    one.dunix(&["run", "--local", "--", "sh", "-c", "echo written > /srv/note"]);
    let mains = one.mains(&link, 0);
    one.end();
    mains.cut(None, false);
    let one = up(&link, &keys, 1);
    assert_eq!(two.dunix(&["run", "--local", "--", "cat", "/srv/note"]), "written\n");
    [two, one].into_iter().for_each(Machine::end);
}

#[test]
fn who_was_cut_off_from_a_durable_first_machine_stands_still_and_ends() {
    if !can_freeze() {
        return;
    }
    let link = Link::new(2);
    let keys = Keys::new("silent", 2);
    let one = first_up(&link, &keys);
    let mut two = up(&link, &keys, 2);
    let mark = "4711.13";
    let script = "trap '' HUP; echo begun; while :; do :; done";
    let mut run = one.command(&["run", "--node", "n2", "--", "sh", "-c", script, mark]);
    let mut run = run.stdout(Stdio::piped()).spawn().expect("nsenter runs");
    assert_eq!(first_line(&mut run), "begun\n");
    let program = two.process(mark).expect("it runs there");

    link.cut(0);
    assert_eq!(run.wait().expect("wait").code(), Some(128 + 9));
    wait_until_missed(&two);
    assert!(!crate::lease::computes(program), "it was told to be dead");
    link.mend(0);
    two.wait_until_says("was cut off from fabric silent");
    two.wait_until_says(UP);
    assert_eq!(two.process(mark), None);
    [two, one].into_iter().for_each(Machine::end);
}
