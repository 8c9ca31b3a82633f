//! Questions that an earlier answer of the tree has spared. The first node is the authority.

mod common;

use common::{Fabric, Shared, in_private_namespace};
use std::{fs, path::Path};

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
