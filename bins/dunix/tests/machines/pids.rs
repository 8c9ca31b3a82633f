//! A fabric that has used up nearly all PIDs: its numbers have ten digits and all 30 bits.

use crate::rig::{DUNIX, Keys, Link, disk};
use crate::up;
use dunix_coordination::{Directory, Key, Register};
use dunix_wire::processes::table::{BLOCK_PIDS, BLOCKS};
use std::{fs, sync::Arc};

const FIRST_BLOCK: u32 = BLOCKS - 128;

#[test]
fn the_greatest_pids_are_as_good_as_any() {
    let link = Link::new(2);
    let keys = Keys::new("pids", 2);
    up(&link, &keys, 1).end();
    // Only the bytes are replaced: the file stays the daemon's.
    let (aside, name) = (disk(&link.spaces[0]), Key::Blocks.name());
    Register::<u32>::new(Arc::new(Directory::new(&aside)), Key::Blocks, 1)
        .write(&FIRST_BLOCK)
        .expect("written");
    let bytes = fs::read(aside.join(name)).expect("read");
    fs::write(aside.join("lib/dunix/pids.files/tree").join(name), bytes).expect("written");

    let [one, two] = [1, 2].map(|node| up(&link, &keys, node));
    let program = include_str!("pids.py");
    let least = one.dunix(&["run", "--local", "--", "/usr/bin/python3", "-c", program, DUNIX]);
    assert!(least.trim().parse::<u32>().expect("a number") >= FIRST_BLOCK * BLOCK_PIDS, "{least}");
    let said = two.dunix(&["run", "--", "sh", "-c", "echo $$; \"$0\" ps", DUNIX]);
    let (pid, list) = said.split_once('\n').expect("lines");
    assert!(list.lines().any(|row| row.split_whitespace().next() == Some(pid)), "{said}");
    two.end();
    one.end();
}
