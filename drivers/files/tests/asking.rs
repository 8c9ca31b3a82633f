//! Questions that an earlier answer of the tree has spared. The first node is the authority.

mod common;

use common::{Fabric, Shared, in_private_namespace, shell};
use std::{
    fs::{self, File},
    io::ErrorKind,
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

#[test]
fn a_folder_that_is_there_is_made_without_a_question() {
    with_three("a_folder_that_is_there_is_made_without_a_question", |fabric| {
        let make = |path: &str| fs::create_dir(fabric.at(1, path)).map_err(|error| error.kind());
        let changes = ["rmdir $d", "mv $d $d.old", "mv $d $d.old; mkdir $d", "chmod 700 $d"];
        for (node, (index, change)) in
            (0..3).flat_map(|node| changes.into_iter().enumerate().map(move |it| (node, it)))
        {
            let dir = format!("{node}-{index}");
            fs::create_dir(fabric.at(0, &dir)).expect("mkdir");
            assert_eq!(make(&dir), Err(ErrorKind::AlreadyExists));
            assert_eq!(unasked(fabric, || Ok(make(&dir))), Err(ErrorKind::AlreadyExists));
            shell(&fabric.mounts[node], &format!("d={dir}; {change}"));
            assert_eq!(make(&dir).is_ok(), index < 2, "{change} on {node}");
            let [here, there] =
                [1, 2].map(|node| fs::metadata(fabric.at(node, &dir)).expect("stat"));
            assert_eq!((here.ino(), here.mode()), (there.ino(), there.mode()));
        }
    });
}
