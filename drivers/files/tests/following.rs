//! What the host changes below a view, or in a directory that it shares, shows on all nodes.

mod common;

use common::{Fabric, Shared, in_private_namespace, shell};
use std::{
    fs,
    os::unix::fs::{FileExt, MetadataExt},
    path::Path,
    time::{Duration, Instant},
};

/// Names, kinds, modes, targets and data.
const ALL: &str = "find . -mindepth 1 -printf '%p %y %m %l\\n' | sort; grep -r '' . | sort";

fn with(test: &str, lower: &str, body: impl FnOnce(&mut Fabric)) {
    with_kind(test, Shared::LastingView, lower, body);
}

fn with_kind(test: &str, shared: Shared, lower: &str, body: impl FnOnce(&mut Fabric)) {
    in_private_namespace(test, || {
        let mut fabric = Fabric::start(2, shared, |at| drop(shell(at, lower)));
        assert_shows(&fabric, &fabric.lower, "at first");
        body(&mut fabric);
    });
}

#[track_caller]
fn assert_shows(fabric: &Fabric, model: &Path, when: &str) {
    let expected = shell(model, ALL);
    fabric.mounts.iter().for_each(|mount| assert_eq!(shell(mount, ALL), expected, "{when}"));
}

#[test]
fn all_changes_show_in_a_view() {
    each_kind_of_change_shows("all_changes_show_in_a_view", Shared::LastingView);
}

#[test]
fn all_changes_show_in_a_directory() {
    each_kind_of_change_shows("all_changes_show_in_a_directory", Shared::Directory);
}

fn each_kind_of_change_shows(test: &str, shared: Shared) {
    let lower = "mkdir -p d/e; echo one > f; echo deep > d/e/g; ln -s f l; echo both > a; ln a d/b";
    with_kind(test, shared, lower, |fabric| {
        for change in [
            "echo two > f",
            "echo longer >> f",
            "echo saved > f.new; mv f.new f",
            "rm f; echo again > f",
            "chmod 600 f; chmod 711 d",
            "rm l; ln -s d l",
            "echo edited > d/b",
            "rm a",
            "echo alone >> d/b",
            "mv d moved",
            "echo there > moved/e/g",
            "cp -r moved d; echo other > d/e/h",
            "mv d x; mv moved d; mv x moved",
            "echo swapped | tee d/e/i > moved/e/j",
            "rm -r d f; echo file > d; mkdir f",
            "rm -r moved; mkdir -p moved/e; echo anew > moved/e/g",
            // More events than the kernel keeps.
            "seq 20000 | xargs touch; rm [0-9]*; : > d; rm -r moved",
        ] {
            fabric.on_host(change);
            assert_shows(fabric, &fabric.lower, change);
        }
    });
}

#[test]
fn a_directory_is_followed_where_no_name_is_used() {
    let test = "a_directory_is_followed_where_no_name_is_used";
    with_kind(test, Shared::Directory, "mkdir d; echo one > d/f", |fabric| {
        let open = fs::File::open(fabric.at(1, "d/f")).expect("open");
        let seen = || open.metadata().map(|stat| (stat.len(), stat.nlink())).expect("fstat");
        fabric.on_host("seq 20000 | xargs touch; mkdir new");
        assert_eq!(seen(), (4, 1));
        let links = |root| shell(root, "stat -c %h new");
        assert_eq!(links(&fabric.mounts[1]), links(&fabric.lower));
        fabric.on_host("echo two >> d/f; rm d/f; mkdir new/e");
        assert_eq!(seen(), (8, 0));
        assert_eq!(links(&fabric.mounts[1]), links(&fabric.lower));
    });
}

#[test]
fn what_the_fabric_has_changed_stays_also_over_a_restart() {
    let lower = "mkdir d; for f in written removed closed touched d/old; do echo host > $f; done";
    with("what_the_fabric_has_changed_stays_also_over_a_restart", lower, |fabric| {
        shell(
            &fabric.mounts[1],
            "echo own | tee d/new made > written; rm removed; chmod 4600 closed; touch touched",
        );
        fabric.on_host("rm -r d touched");
        fabric.on_host("echo later | tee made written removed saved > touched; mv saved closed");
        let seen = |fabric: &Fabric| {
            shell(&fabric.mounts[1], "grep -r '' . | sort | xargs; stat -c %a closed")
        };
        let expected = "./closed:later ./d/new:own ./made:own ./touched:later ./written:own\n600\n";
        assert_eq!(seen(fabric), expected);
        fabric.restart(|_| ());
        assert_eq!(seen(fabric), expected);
        fabric.on_host("echo latest | tee closed > touched");
        assert_eq!(seen(fabric), expected.replace("later", "latest"));
    });
}

#[test]
fn a_folder_that_a_node_has_to_itself_follows_too() {
    with("a_folder_that_a_node_has_to_itself_follows_too", "mkdir d; echo old > d/f", |fabric| {
        let work = || shell(&fabric.at(1, "d"), "for n in $(seq 200); do : > $n; done; rm [0-9]*");
        let before = fabric.nodes.calls();
        work();
        assert!(fabric.nodes.calls() - before < 400, "it has not got the folder");
        fabric.on_host("echo new | tee d/g >> d/f");
        assert_eq!(shell(&fabric.at(1, "d"), "cat f g"), "old\nnew\nnew\n");
    });
}

/// As a library is in an upgrade, while so many others are read that descriptors are given up.
#[test]
fn an_open_file_outlives_its_replacement() {
    with("an_open_file_outlives_its_replacement", "true", |fabric| {
        fabric.on_host("yes old | head -c 8000000 > f; for n in $(seq 1500); do echo > $n; done");
        let (open, mut last) = (fs::File::open(fabric.at(1, "f")).expect("open"), [0; 4]);
        shell(&fabric.mounts[0], "cat [0-9]*");
        fabric.on_host("yes new | head -c 8000000 > g; mv g f");
        open.read_exact_at(&mut last, 8_000_000 - 4).expect("read");
        assert_eq!((&last, &shell(&fabric.mounts[1], "tail -1 f")[..]), (b"old\n", "new\n"));
    });
}

#[test]
fn a_write_goes_to_the_file_that_was_read() {
    with("a_write_goes_to_the_file_that_was_read", "printf old > f", |fabric| {
        let open =
            fs::File::options().read(true).write(true).open(fabric.at(1, "f")).expect("open");
        let mut data = [0; 3];
        open.read_exact_at(&mut data, 0).expect("read");
        let _unheard = fabric.hold_still();
        shell(&fabric.lower, "printf new > g; mv g f");
        open.write_all_at(b"O", 0).expect("written");
        open.read_exact_at(&mut data, 0).expect("read");
        assert_eq!(&data, b"Old");
    });
}

/// Whichever name a file was found by, and whether the other one was seen before that was removed or not.
#[test]
fn a_link_does_not_follow_what_comes_in_place_of_a_removed_one() {
    let test = "a_link_does_not_follow_what_comes_in_place_of_a_removed_one";
    with(test, "true", |fabric| {
        fabric.on_host(
            "for d in a b; do mkdir $d $d/below; echo $d > $d/x; ln $d/x $d/below/y; done",
        );
        shell(&fabric.mounts[0], "stat a/x a/below/y b/x; rm a/x b/x; ls b/below");
        fabric.on_host("for d in a b; do echo other > n; mv n $d/x; done");
        assert_eq!(shell(&fabric.mounts[1], "cat a/below/y b/below/y"), "a\nb\n");
        fabric.restart(|_| {});
        assert_eq!(shell(&fabric.mounts[1], "cat a/below/y b/below/y"), "a\nb\n");
    });
}

#[test]
fn a_renamed_file_outlasts_its_other_link() {
    with("a_renamed_file_outlasts_its_other_link", "true", |fabric| {
        fabric.on_host("mkdir first later; echo data > first/a; ln first/a later/b");
        shell(&fabric.mounts[0], "mv first/a renamed; ls later");
        fabric.on_host("rm later/*");
        assert_eq!(shell(&fabric.mounts[1], "cat renamed"), "data\n");
    });
}

/// As in an upgrade of a program with two names.
#[test]
fn all_links_of_a_touched_file_follow_after_a_restart() {
    with("all_links_of_a_touched_file_follow_after_a_restart", "echo old > a; ln a b", |fabric| {
        shell(&fabric.mounts[0], "chmod 600 a");
        (0..2).for_each(|_| fabric.restart(|_| {}));
        fabric.on_host("for f in a b; do echo new > n; mv n $f; done");
        assert_eq!(shell(&fabric.mounts[1], "cat a b"), "new\nnew\n");
    });
}

#[test]
fn a_file_that_has_grown_unheard_is_read_whole() {
    with("a_file_that_has_grown_unheard_is_read_whole", "true", |fabric| {
        fabric.on_host("echo one > f; ln f ../elsewhere");
        assert_eq!(shell(&fabric.mounts[0], "stat -c %s f"), "4\n");
        fabric.on_host("echo two >> ../elsewhere");
        assert_eq!(shell(&fabric.mounts[0], "cat f"), "one\ntwo\n");
    });
}

#[test]
fn nobody_has_to_ask() {
    with("nobody_has_to_ask", "echo old > f", |fabric| {
        shell(&fabric.lower, "echo new > f");
        let deadline = Instant::now() + Duration::from_secs(10);
        while shell(&fabric.mounts[1], "cat f") != "new\n" {
            assert!(Instant::now() < deadline, "it does not show");
        }
    });
}

#[test]
fn so_is_one_in_a_folder_that_a_node_has() {
    with("so_is_one_in_a_folder_that_a_node_has", "mkdir d", |fabric| {
        fabric.on_host("echo one > d/f");
        shell(&fabric.at(1, "d"), "stat f; for n in $(seq 200); do : > $n; done; rm [0-9]*");
        fabric.on_host("ln d/f ../elsewhere; echo two >> ../elsewhere");
        assert_eq!(shell(&fabric.at(1, "d"), "cat f"), "one\ntwo\n");
    });
}

#[test]
fn who_is_alone_with_a_file_follows_too() {
    with_kind(
        "who_is_alone_with_a_file_follows_too",
        Shared::Directory,
        "echo old > f",
        |fabric| {
            let file =
                fs::File::options().read(true).write(true).open(fabric.at(1, "f")).expect("open");
            let mut bytes = [0; 3];
            (0..200).for_each(|_| file.read_exact_at(&mut bytes, 0).expect("read"));
            fabric.on_host("echo newer > f");
            file.read_exact_at(&mut bytes, 0).expect("read");
            assert_eq!(&bytes, b"new");
        },
    );
}
