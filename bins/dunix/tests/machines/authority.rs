//! The tree's authority is killed at each of its fault points, in the midst of another node's call. That succeeds, and both that node and a third
//! one, which has cached what was before, see what they see without the fault.

use crate::rig::{Keys, Link, Machine};
use crate::{UP, start_with, up};

/// A point, and what `authority.py` does to get there.
type Fault = (&'static str, &'static str);

const SOME: [Fault; 5] = [
    ("fsync.asked", "listings()"),
    ("write.asked", "nameless('c')"),
    ("rename.asked", "exchange('a', 'b')"),
    ("append.noted", "write('a', os.O_APPEND)"),
    ("unlink.told", "alone()"),
];

const OTHERS: [Fault; 25] = [
    ("rename.asked", "os.rename('a', 'b')"),
    ("rename.asked", "os.rename('d', 'e')"),
    ("create.asked", "write('c', os.O_CREAT | os.O_EXCL)"),
    ("create.asked", "nameless('c')"),
    ("link.asked", "nameless('c')"),
    ("link.asked", "os.link('a', 'd/c')"),
    ("mkdir.asked", "alone()"),
    ("mknod.asked", "os.mkfifo('c')"),
    ("symlink.asked", "os.symlink('a', 'c')"),
    ("unlink.asked", "kept = open('a'); os.unlink('a'); print(kept.read())"),
    ("rmdir.asked", "os.rmdir('d')"),
    ("write.asked", "write('a', os.O_APPEND)"),
    ("write.asked", "mapped('a')"),
    ("setattr.asked", "os.chmod('a', 0o600)"),
    ("resize.cut", "write('a', os.O_TRUNC)"),
    ("fsync.asked", "os.fsync(write('a', 0))"),
    ("fallocate.asked", "os.posix_fallocate(write('a', 0), 0, 20)"),
    ("copy_file_range.asked", "os.copy_file_range(os.open('b', 0), write('a', 0), 2)"),
    ("setxattr.asked", "os.setxattr('b', 'user.new', b'1', os.XATTR_CREATE)"),
    ("removexattr.asked", "os.removexattr('a', 'user.old')"),
    ("copy-up.copied", "of_the_machine()"),
    ("create.told", "alone()"),
    ("write.told", "alone()"),
    ("rename.told", "alone()"),
    ("mkdir.told", "alone()"),
];

fn act(machine: &Machine, folder: &str, what: &str) -> String {
    let program = include_str!("authority.py");
    machine.dunix(&["run", "--local", "--", "/usr/bin/python3", "-Bc", program, folder, what])
}

/// `options`: those of the first node.
fn check(name: &str, options: &[&str], faults: &[Fault]) {
    let link = Link::new(3);
    let keys = Keys::new(name, 3);
    let [mut one, two, three] = [1, 2, 3].map(|node| up(&link, &keys, node));
    for (number, &(point, what)) in faults.iter().enumerate() {
        println!("{point}: {what}");
        let [calm, struck] = ["calm", "struck"].map(|kind| format!("/srv/{kind}{number}"));
        let seen = |folder: &str| {
            let steps = [(&three, "show()"), (&two, what), (&three, "show()"), (&two, "show()")];
            steps.map(|(machine, what)| act(machine, folder, what))
        };
        for folder in [&calm, &struck] {
            act(&one, folder, "begin()");
        }
        let expected = seen(&calm);
        drop(one);
        one = start_with(&link, &keys, (1, options), point);
        one.wait_until_says(UP);
        assert_eq!(seen(&struck), expected, "{point}: {what}");
        assert!(one.has_crashed(), "{what} does not get to {point}");
        one.wait_until_says(UP);
        one.dunix(&["volume", "fsck", "--data"]);
    }
    for machine in [two, three, one] {
        machine.end();
    }
}

#[test]
fn changes_are_made_once_though_the_authority_is_killed() {
    check("struck", &[], &SOME);
}

/// It has written data then, and not their records.
#[test]
#[ignore = "mostly repeats the last: part of `cargo xtask test --full`"]
fn changes_are_made_once_though_a_durable_authority_is_killed() {
    check("durable-struck", &["--durable"], &SOME);
}

#[test]
#[ignore = "takes minutes: part of `cargo xtask test --full`"]
fn the_authority_may_be_killed_at_every_point() {
    check("all-struck", &[], &OTHERS);
    check("all-durable", &["--durable"], &OTHERS);
}
