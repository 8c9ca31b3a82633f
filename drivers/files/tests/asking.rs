//! Questions that an earlier answer of the tree has spared. The first node is the authority.

mod common;

use common::{Fabric, Shared, in_private_namespace};
use std::{
    fs::{self, File},
    os::unix::fs::{FileExt, MetadataExt},
    path::Path,
};

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

fn with_three(test: &str, body: impl FnOnce(&Fabric)) {
    let fill = |lower: &Path| {
        for name in NAMES {
            fs::write(lower.join(name), "old").expect("write");
        }
    };
    in_private_namespace(test, || body(&Fabric::start(3, Shared::View, fill)));
}

#[track_caller]
fn unasked<T>(fabric: &Fabric, work: impl FnOnce() -> std::io::Result<T>) -> T {
    let before = fabric.nodes.calls();
    let done = work().expect("it works");
    assert_eq!(fabric.nodes.calls(), before, "the authority is asked");
    done
}

#[test]
fn a_look_up_brings_a_file_whose_neighbours_were_read() {
    with_three("a_look_up_brings_a_file_whose_neighbours_were_read", |fabric| {
        for (index, name) in NAMES.into_iter().enumerate() {
            let path = fabric.at(1, name);
            fs::metadata(&path).expect("stat");
            match index {
                0 | 1 => assert_eq!(fs::read(path).expect("read"), b"old"),
                2 => assert_eq!(unasked(fabric, || fs::read(path)), b"old"),
                _ => {
                    fs::write(fabric.at(index - 2, name), "new").expect("write");
                    assert_eq!(fs::read(path).expect("read"), b"new");
                }
            }
        }
    });
}

#[test]
fn files_with_several_names_are_looked_up_once() {
    with_three("files_with_several_names_are_looked_up_once", |fabric| {
        for name in NAMES {
            fs::hard_link(fabric.at(0, name), fabric.at(0, &name.repeat(2))).expect("link");
        }
        for name in ["a", "b"] {
            fs::read(fabric.at(1, name)).expect("read");
        }
        let before = fabric.nodes.calls();
        fs::metadata(fabric.at(1, "c")).expect("stat");
        assert_eq!(fabric.nodes.calls(), before + 1);
    });
}

#[test]
fn changes_and_opens_bring_attributes() {
    with_three("changes_and_opens_bring_attributes", |fabric| {
        let file = File::create(fabric.at(1, "a")).expect("open");
        assert_eq!(unasked(fabric, || file.metadata()).len(), 0);
        file.write_all_at(b"x", 0).expect("write");
        fs::remove_file(fabric.at(1, "b")).expect("unlink");
        assert_eq!(unasked(fabric, || file.metadata()).len(), 1);
        fs::remove_file(fabric.at(1, "a")).expect("unlink");
        assert_eq!(file.metadata().expect("stat").nlink(), 0);

        fs::rename(fabric.at(2, "c"), fabric.at(2, "f")).expect("rename");
        let file = File::open(fabric.at(2, "f")).expect("open");
        // After a read the kernel asks for the time of access.
        file.read_exact_at(&mut [0; 3], 0).expect("read");
        assert_eq!(unasked(fabric, || file.metadata()).len(), 3);
        fs::write(fabric.at(0, "f"), "longer").expect("write");
        assert_eq!(file.metadata().expect("stat").len(), 6);
    });
}

#[test]
fn who_makes_a_file_to_read_it_has_it_at_once() {
    with_three("who_makes_a_file_to_read_it_has_it_at_once", |fabric| {
        let (file, mut data) = (File::create_new(fabric.at(1, "f")).expect("open"), [0_u8; 8]);
        assert_eq!(unasked(fabric, || file.read_at(&mut data, 0)), 0);
        file.write_all_at(b"x", 2).expect("write");
        assert_eq!(unasked(fabric, || file.read_at(&mut data, 0)), 3);
        assert_eq!(&data[..3], b"\0\0x");
        fs::write(fabric.at(2, "f"), "another").expect("write");
        assert_eq!(file.read_at(&mut data, 0).expect("read"), 7);
        assert_eq!(&data[..7], b"another");
    });
}
