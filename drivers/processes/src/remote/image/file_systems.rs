//! Which file system a file is of, by the magic numbers of statfs(2).
//!
//! A volume would send that question to its authority: it is known by its device.

use crate::node::Node;
use dunix_guest_abi::arena::is_volume_device;
use dunix_linux::Result;
use dunix_wire::mounts::Mark;
use rustix::fs::{Stat, fstatfs};
use std::os::fd::AsFd;

/// FUSE, which the tree's volumes are to a node's kernel.
const TREE: u64 = Mark::FUSE;
/// Where the kernel tells of processes (proc(5)).
pub(super) const PROC: u64 = 0x9fa0;
/// Where it tells of the machine (sysfs(5)).
pub(super) const SYS: u64 = 0x6265_6572;
/// Files of memory, a memfd among them (tmpfs(5)).
pub(super) const TMPFS: u64 = 0x0102_1994;
/// Where POSIX message queues are (mq_overview(7)).
pub(super) const QUEUES: u64 = 0x1980_0202;
/// Those whose files are one node's: proc, sysfs, devpts, cgroup, cgroup2, tmpfs, mqueue, and the kernel's internal ones.
const OF_A_NODE: [u64; 9] =
    [PROC, SYS, 0x1cd1, 0x0027_e0eb, 0x6367_7270, TMPFS, QUEUES, 0x0904_1934, 0x5346_4846];

impl Node {
    /// May wait for what a user has mounted for himself.
    pub(super) fn file_system_of(&self, fd: impl AsFd, device: u64) -> Result<u64> {
        if self.is_trees(device) {
            return Ok(TREE);
        }
        Ok(u64::try_from(fstatfs(fd)?.f_type).unwrap_or(0))
    }

    /// Whether files with this `st_dev` are the tree's or a volume's: not of a root that is this host's, nor of a user's own server.
    pub(crate) fn is_trees(&self, device: u64) -> bool {
        u32::try_from(self.arena.shown_device(device)).is_ok_and(is_volume_device)
    }

    /// Whether a file is the one that the tree has by its number, also in a root that is this host's.
    pub(super) fn is_in_tree(&self, fd: impl AsFd, stat: &Stat) -> Result<bool> {
        Ok(self.arena.meant(stat.st_ino).is_found(stat) && !self.has_alone(fd, stat.st_dev)?)
    }

    /// Whether a file is this node's alone.
    pub(crate) fn has_alone(&self, fd: impl AsFd, device: u64) -> Result<bool> {
        Ok(OF_A_NODE.contains(&self.file_system_of(fd, device)?))
    }
}
