//! Work in directories that another node has made: it takes few calls, and nobody can tell.

mod common;

use common::{Fabric, Shared, in_private_namespace, shell};
use std::{
    fs::{self, File},
    io::{ErrorKind, Read},
    os::unix::fs::{MetadataExt, PermissionsExt},
    sync::atomic::{AtomicU32, Ordering},
    time::Instant,
};

/// Has the authority's node make a directory with so many files, each of which holds its name.
fn fill(fabric: &Fabric, dir: &str, files: u32) {
    fs::create_dir_all(fabric.at(0, dir)).expect("mkdir");
    for name in (0..files).map(|number| format!("{number:03}")) {
        fs::write(fabric.at(0, dir).join(&name), name).expect("write");
    }
}

/// The calls that some work takes, but for those by which a node tells what it did: one every 5 ms, however little that is.
fn calls(fabric: &Fabric, work: impl FnOnce()) -> u128 {
    let (before, begun) = (fabric.nodes.calls(), Instant::now());
    work();
    u128::from(fabric.nodes.calls() - before).saturating_sub(begun.elapsed().as_millis() / 5)
}

/// Makes and removes a file until the second node does that by itself.
fn take(fabric: &Fabric, dir: &str) {
    let path = fabric.at(1, dir).join("taken");
    let is_silent = |_| {
        let before = fabric.nodes.calls();
        fs::write(&path, "").and_then(|()| fs::remove_file(&path)).expect("a file");
        fabric.nodes.calls() == before
    };
    assert!((0..10_000).any(is_silent), "each change is asked for");
}

#[test]
fn who_reads_all_of_a_directory_asks_little() {
    in_private_namespace("who_reads_all_of_a_directory_asks_little", || {
        for shared in [Shared::View, Shared::Directory] {
            let fabric = Fabric::start(2, shared, |_| ());
            fill(&fabric, "d", 1000);
            let all = shell(&fabric.at(0, "d"), "cat *");
            assert_eq!(shell(&fabric.at(1, "d"), "cat *"), all);
            let calls = fabric.nodes.calls();
            assert!(calls < 500, "{shared:?}: {calls} calls for 1,000 files");
        }
    });
}

#[test]
fn a_change_in_a_directory_of_a_host_brings_its_attributes() {
    in_private_namespace("a_change_in_a_directory_of_a_host_brings_its_attributes", || {
        let fabric = Fabric::start(2, Shared::Directory, |_| ());
        let here = fabric.at(1, "");
        // One by one: a change of one inode counts for some others, and their numbers are the host's.
        for (change, path) in [("mkdir d; : >d/f", "d"), ("echo text >d/f", "d/f")] {
            shell(&here, change);
            let (before, look) = (fabric.nodes.calls(), format!("stat -c '%s %y %z' {path}"));
            assert_eq!(shell(&here, &look), shell(&fabric.lower, &look));
            assert_eq!(fabric.nodes.calls(), before, "{change}");
        }
        let look = "stat -c '%s %h %y %z' d d/f";
        for change in ["ln d/f g; ln g h", "rm g", "mv h i", ": >j; mv j i", "mv d e; mv e d"] {
            shell(&here, change);
            assert_eq!(shell(&here, look), shell(&fabric.lower, look), "{change}");
        }
    });
}

#[test]
fn what_was_fetched_early_is_not_shown_after_a_change() {
    in_private_namespace("what_was_fetched_early_is_not_shown_after_a_change", || {
        for (shared, changer) in
            [Shared::View, Shared::Directory].into_iter().flat_map(|it| [(it, 1), (it, 2)])
        {
            let fabric = Fabric::start(3, shared, |_| ());
            fill(&fabric, "d", 60);
            (0..30).for_each(|number| fill(&fabric, &format!("e/{number:03}"), 1));
            let files = fabric.objects();
            shell(&fabric.at(1, ""), "cat d/0[0-3]? && ls e/0[01]?");
            let change = "touch e/021/new; cd d; echo more >>041; echo >042; chmod 600 043; rm 044; mv 045 046; ln 047 new";
            shell(&fabric.at(changer, ""), change);
            let look = "ls e/021; cd d; for n in $(seq -w 041 047); do stat -c '%s %a %h' $n && cat $n || :; done";
            assert_eq!(
                shell(&fabric.at(1, ""), look),
                shell(&fabric.at(0, ""), look),
                "{shared:?}, {changer}"
            );
            fabric.wait_for_objects(files.saturating_sub(2));
        }
    });
}

#[test]
fn who_works_alone_in_a_directory_asks_little() {
    in_private_namespace("who_works_alone_in_a_directory_asks_little", || {
        let fabric = Fabric::start(3, Shared::View, |_| ());
        (0..100).for_each(|number| fill(&fabric, &format!("d/{number}"), 10));
        let script = "for n in $(seq 500); do echo $n >state; read m <state; echo $m >>log; done";
        let rewriting = calls(&fabric, || drop(shell(&fabric.at(1, "d"), script)));
        assert!(rewriting < 300, "{rewriting} calls for 1,500 opens");
        shell(&fabric.at(2, "d"), "seq 500 | cmp - log");
        let removing = calls(&fabric, || fs::remove_dir_all(fabric.at(1, "d")).expect("remove"));
        assert!(removing < 700, "{removing} calls for 1,100 names");
        assert!(!fabric.at(0, "d/99/009").exists());
        fabric.wait_for_objects(0);
    });
}

#[test]
fn a_missed_name_is_found_once_it_is_made() {
    in_private_namespace("a_missed_name_is_found_once_it_is_made", || {
        let fabric = Fabric::start(3, Shared::View, |_| ());
        fill(&fabric, "d", 1);
        take(&fabric, "d");
        assert!((0..3).all(|_| !fabric.at(1, "d/new").exists()));
        fs::write(fabric.at(2, "d/new"), "").expect("write");
        assert!(fabric.at(1, "d/new").exists());
    });
}

/// It asks by no name, and has all in its caches.
#[test]
fn who_has_a_file_open_sees_what_the_node_with_its_directory_does() {
    in_private_namespace("who_has_a_file_open_sees_what_the_node_with_its_directory_does", || {
        let fabric = Fabric::start(3, Shared::View, |_| ());
        fill(&fabric, "d", 1);
        let (path, mut text) = (fabric.at(1, "d/000"), String::new());
        let mut file = File::open(fabric.at(2, "d/000")).expect("open");
        file.read_to_string(&mut text).expect("read");
        take(&fabric, "d");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("chmod");
        assert_eq!(file.metadata().expect("stat").mode() & 0o777, 0o600);
        take(&fabric, "d");
        fs::write(&path, "---new").and_then(|()| fs::remove_file(&path)).expect("write");
        file.read_to_string(&mut text).expect("read");
        assert_eq!((&*text, file.metadata().expect("stat").nlink()), ("000new", 0));
    });
}

/// Two nodes make the same names, in bursts, so that directories are handed over and recalled at any moment; a third one looks.
#[test]
fn a_name_has_one_maker_while_its_directory_goes_to_and_fro() {
    in_private_namespace("a_name_has_one_maker_while_its_directory_goes_to_and_fro", || {
        const NAMES: u32 = 60;
        let fabric = Fabric::start(3, Shared::View, |_| ());
        for round in 0..100 {
            let (dir, made, begun) = (round.to_string(), AtomicU32::new(0), Instant::now());
            fill(&fabric, &dir, 5);
            let at = |node, number: u32| fabric.at(node, &dir).join(format!("n{number}"));
            let wait_for = |count| {
                while made.load(Ordering::SeqCst) < count {
                    assert!(begun.elapsed() < dunix_files::RECALL_DEADLINE, "a node waits");
                    std::thread::yield_now();
                }
            };
            let make = |node, first| {
                wait_for(first);
                for number in first..NAMES {
                    match File::create_new(at(node, number)) {
                        Ok(_) => drop(made.fetch_add(1, Ordering::SeqCst)),
                        Err(error) => assert_eq!(error.kind(), ErrorKind::AlreadyExists),
                    }
                }
            };
            assert!((0..NAMES).all(|number| !at(0, number).exists()));
            std::thread::scope(|scope| {
                scope.spawn(|| make(1, 0));
                scope.spawn(|| make(2, round % 20));
                for count in [3 + round % 7, NAMES] {
                    wait_for(count);
                    let there = (0..NAMES).filter(|number| at(0, *number).exists()).count();
                    assert!(there >= count as usize, "{there} of {count}");
                }
            });
            assert_eq!(made.into_inner(), NAMES);
        }
    });
}
