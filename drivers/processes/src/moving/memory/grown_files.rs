//! Mapped files that other nodes have made longer.
//!
//! A kernel learns a file's size when somebody asks for it, which a fault does not: so the daemon asks for who has had one. The file is found by a
//! descriptor of his or by its name, for the kernel opens mappings (`/proc/PID/map_files`) to the host's own root only.

use super::mappings::areas_of;
use super::smaps::Area;
use crate::call::DoorbellCall;
use crate::node::Node;
use crate::remote::{name_of, way_to_root};
use dunix_linux::Errno;
use rustix::fs::{AtFlags, Mode, OFlags, StatxFlags, makedev, open, statx};
use std::os::fd::OwnedFd;
use std::sync::Arc;

impl Node {
    /// Answers `OP_LEARN_SIZE` when the kernel has asked.
    pub(crate) fn handle_learn_size(self: &Arc<Node>, call: DoorbellCall) {
        let Ok(caller) = call.caller() else { return call.refuse(Errno::SRCH) };
        let node = self.clone();
        self.runtime.spawn_blocking(move || {
            let lags = learn_size(&node, caller.host_tid, call.arg(1));
            call.answer(i64::from(lags == Some(true)));
        });
    }
}

/// Has the kernel ask for the size of the file that is mapped at an address. Returns whether the file reaches there and the kernel still does not
/// know: it drops an answer that a recall has overtaken (`fuse_change_attributes`). Blocks on the tree.
fn learn_size(node: &Node, host_tid: u32, address: u64) -> Option<bool> {
    let areas = areas_of(host_tid, "maps").ok()?;
    let area = areas.iter().find(|area| (area.start..area.end).contains(&address))?;
    let file = mapped_file(node, host_tid, area)?;
    let offset = area.offset.checked_add(address - area.start)?;
    let size = |how: AtFlags| {
        Some(statx(&file, "", AtFlags::EMPTY_PATH | how, StatxFlags::SIZE).ok()?.stx_size)
    };
    Some(size(AtFlags::STATX_FORCE_SYNC)? > offset && size(AtFlags::STATX_DONT_SYNC)? <= offset)
}

/// Whether a mapping is of a file of the tree. Nobody else changes other files, and their servers may be guests, who need not answer.
pub(crate) fn is_of_tree(node: &Node, area: &Area) -> bool {
    node.arena.device_of(area.inode) == Some(area.st_dev())
}

/// The file of the tree that a thread has mapped (`O_PATH`), unless it has neither name nor descriptor. Blocks on the tree.
pub(crate) fn mapped_file(node: &Node, host_tid: u32, area: &Area) -> Option<OwnedFd> {
    is_of_tree(node, area)
        .then(|| opened(host_tid, area).or_else(|| named(node, host_tid, area)))?
}

/// A mapped file, by a descriptor of the thread.
fn opened(host_tid: u32, area: &Area) -> Option<OwnedFd> {
    let descriptors = std::fs::read_dir(format!("/proc/{host_tid}/fd")).ok()?;
    descriptors.flatten().find_map(|entry| hold(entry.path(), area))
}

/// The same by its name.
fn named(node: &Node, host_tid: u32, area: &Area) -> Option<OwnedFd> {
    let name = name_of(node, host_tid, area.path()?, (area.st_dev(), area.inode))?;
    hold([way_to_root(node, host_tid)?.into_bytes(), node.below_root(name)].concat(), area)
}

/// What a way leads to, if that is the mapped file: the guest may have it lead to any other in the next moment.
fn hold(way: impl rustix::path::Arg, area: &Area) -> Option<OwnedFd> {
    let file = open(way, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok()?;
    let how = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    let found = statx(&file, "", how, StatxFlags::INO).ok()?;
    let device = makedev(found.stx_dev_major, found.stx_dev_minor);
    ((device, found.stx_ino) == (area.st_dev(), area.inode)).then_some(file)
}
