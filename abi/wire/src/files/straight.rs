//! What lets a node read a file in its own machine's mount of a shared directory.

use super::Time;
use alloc::{string::String, vec::Vec};
use dunix_ids::Ino;
use serde::{Deserialize, Serialize};

/// What keeps mounts of a directory coherent: of two with the same, each reads at once what the other has written.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Engine {
    /// One file system of one kernel.
    Kernel {
        /// The kernel's `boot_id` (random(4)).
        boot: String,
        /// Its number of the file system.
        device: u64,
    },
    /// CephFS, by the kernel's client.
    Ceph,
    /// CephFS, by ceph-fuse(8).
    CephFuse,
    /// Lustre.
    Lustre,
}

/// A [read](super::FileRequest::Read) that its asker could do by itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StraightRead {
    /// The file.
    pub ino: Ino,
    /// Where it begins.
    pub offset: u64,
    /// How many bytes are wanted.
    pub size: u32,
    /// That of the asker's mount.
    pub engine: Engine,
}

/// Where a file is in the directory, and what it is known by.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Whereabouts {
    /// From the directory.
    pub path: Vec<u8>,
    /// Its inode number in the directory's file system.
    pub at_host: u64,
    /// Its length in bytes.
    pub size: u64,
    /// Its last change, by the time that no program can set back.
    pub ctime: Time,
}
