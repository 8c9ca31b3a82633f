//! Kernels keep listings of the tree and of a host's directory, as long as they are true.

mod common;

use common::{Fabric, Shared, in_private_namespace, shell};
use rustix::fs::RawDir;
use std::{
    fs::File,
    io::{Seek, SeekFrom},
    mem::MaybeUninit,
    path::Path,
};

/// Has nodes share a file system of some type, all of which the second one has listed.
fn with(test: &str, file_system: &str, body: impl FnOnce(&Fabric)) {
    in_private_namespace(test, || {
        let fill = format!(
            "mount -t {file_system} none $PWD; cd $PWD; for d in a b c d e; do mkdir -p $d/old; done; touch -d @1 *"
        );
        let fabric = Fabric::start(3, Shared::Directory, |at| drop(shell(at, &fill)));
        shell(&fabric.mounts[1], "ls -R; ls -R");
        body(&fabric);
        shell(&fabric.lower, "umount --lazy $PWD");
    });
}

/// Gives folders of the tree with so many names, each by a path to read it and one to change it: at the authority, guessed, delegated, and
/// changed from afar.
fn in_tree(test: &str, names: usize, body: impl Fn(&Path, &Path)) {
    in_private_namespace(test, || {
        let fill = |dirs: &str| {
            format!("for d in {dirs}; do mkdir $d; (cd $d; touch $(seq {names})); done")
        };
        let fabric = Fabric::start(3, Shared::View, |at| drop(shell(at, &fill("a b c d e"))));
        shell(&fabric.mounts[1], "ls . a b");
        shell(&fabric.mounts[1], &fill("own"));
        for (dir, reader, changer) in [("c", 1, 1), ("own", 1, 1), ("d", 0, 0), ("e", 1, 2)] {
            body(&fabric.at(reader, dir), &fabric.at(changer, dir));
        }
    });
}

/// The names of one getdents(2).
fn read_some(dir: &File, bytes: usize) -> Vec<String> {
    let mut room = vec![MaybeUninit::<u8>::uninit(); bytes];
    let (mut entries, mut names) = (RawDir::new(dir, &mut room), Vec::new());
    while let Some(entry) = entries.next() {
        names.push(entry.unwrap().file_name().to_string_lossy().into_owned());
        if entries.is_buffer_empty() {
            break;
        }
    }
    names
}

fn count_rest(dir: &File) -> usize {
    std::iter::repeat_with(|| read_some(dir, 4096).len()).take_while(|count| *count > 0).sum()
}

/// Of a folder with five names.
fn read_around_a_change(dir: &Path, changed: &Path) {
    let older = File::open(dir).unwrap();
    read_some(&older, 4096);
    shell(changed, "touch $(seq -f n%g 0 19)");
    let later = File::open(dir).unwrap();
    let first = read_some(&later, 56).len();
    count_rest(&older);
    assert_eq!(first + count_rest(&later), 27, "{}", dir.display());
}

#[test]
fn an_older_reader_of_the_tree_hides_no_change() {
    in_tree("an_older_reader_of_the_tree_hides_no_change", 5, read_around_a_change);
}

#[test]
fn an_older_reader_hides_no_change_from_a_later_one() {
    with("an_older_reader_hides_no_change_from_a_later_one", "tmpfs", |fabric| {
        shell(&fabric.mounts[1], "mkdir f; cd f; touch $(seq 0 4)");
        let dir = fabric.at(1, "f");
        read_around_a_change(&dir, &dir);
    });
}

#[test]
fn a_reader_goes_on_after_a_name_that_is_gone() {
    with("a_reader_goes_on_after_a_name_that_is_gone", "tmpfs", |fabric| {
        // With one less, and the dots, they fill a page of the kernel.
        shell(&fabric.mounts[1], "mkdir f; cd f; touch $(seq 127)");
        // Elsewhere: a node keeps nothing for a while of what it has listed and then changed.
        let first = File::open(fabric.mounts[2].join("f")).unwrap();
        let names = read_some(&first, 80);
        shell(&fabric.mounts[1], &format!("rm f/{}; ls f", names[2]));
        // As after a move.
        let mut moved = File::open(fabric.mounts[1].join("f")).unwrap();
        moved.seek(SeekFrom::Start(rustix::fs::tell(&first).unwrap())).unwrap();
        assert_eq!(count_rest(&moved), 126);
    });
}

#[test]
fn a_reader_of_the_tree_goes_on_after_a_name_that_is_gone() {
    in_tree("a_reader_of_the_tree_goes_on_after_a_name_that_is_gone", 127, |dir, changed| {
        shell(dir, "ls");
        let reader = File::open(dir).unwrap();
        std::fs::remove_file(changed.join(&read_some(&reader, 80)[2])).unwrap();
        shell(dir, "ls");
        assert_eq!(count_rest(&reader), 126, "{}", dir.display());
    });
}

#[test]
fn the_first_listing_of_the_tree_after_a_change_is_kept() {
    in_private_namespace("the_first_listing_of_the_tree_after_a_change_is_kept", || {
        let fabric = Fabric::start(2, Shared::View, |at| drop(shell(at, "mkdir f")));
        // The last one has the attributes again.
        shell(&fabric.mounts[1], "ls f; mkfifo f/new; ls f; stat f");
        let calls = fabric.nodes.calls();
        assert_eq!(shell(&fabric.mounts[1], "ls f"), "new\n");
        assert_eq!(fabric.nodes.calls(), calls);
    });
}

#[test]
fn a_listing_is_kept_until_it_changes() {
    with("a_listing_is_kept_until_it_changes", "tmpfs", |fabric| {
        let calls = fabric.nodes.calls();
        shell(&fabric.mounts[1], "ls -R; ls -R");
        assert_eq!(fabric.nodes.calls(), calls);
        // No time of change tells.
        shell(&fabric.mounts[0], "rmdir a/old; touch -d @1 a");
        shell(&fabric.mounts[1], ": >b/new; touch -d @1 b");
        shell(&fabric.mounts[2], "mv c/old d/new; touch -d @1 c d");
        fabric.on_host(": >e/new; touch -d @1 e");
        assert_eq!(shell(&fabric.mounts[1], "ls -R"), shell(&fabric.lower, "ls -R"));
    });
}

#[test]
fn none_is_kept_where_changes_may_go_unheard() {
    with("none_is_kept_where_changes_may_go_unheard", "ramfs", |fabric| {
        // At the authority's node, which guesses nothing.
        shell(&fabric.mounts[0], "ls a; ls a");
        shell(&fabric.lower, ": >a/new");
        assert_eq!(shell(&fabric.mounts[0], "ls a"), "new\nold\n");
    });
}
