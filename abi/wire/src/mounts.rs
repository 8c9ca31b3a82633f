//! Messages about the volumes of a fabric: which there are, and where they are mounted
//! ([`Topic::Mounts`](crate::Topic::Mounts)).
//!
//! The founder of the fabric keeps the table. Every node has all of it and mounts what it says.

use alloc::{string::String, vec::Vec};
use dunix_ids::{NodeId, VolumeId};
use serde::{Deserialize, Serialize};

/// The most volumes beside the tree at a time.
pub const VOLUMES_MAX: usize = 64;
/// The longest name of a volume, in bytes.
pub const NAME_BYTES_MAX: usize = 64;
/// The longest path of a mount point, in bytes (`PATH_MAX` less its NUL).
pub const PATH_BYTES_MAX: usize = 4095;

/// What a volume's files are.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Source {
    /// Those of a directory of its node's machine; its path there, for people.
    Directory(String),
    /// In its node's memory, which they take no more of than so many bytes.
    Memory(u64),
    /// Those of a server that speaks 9P, to which its node has a connection.
    Server {
        /// Where the server was found, for people.
        address: String,
        /// What of it is shown, as the server names it.
        export: String,
    },
    /// Those of a directory that several machines have, on a file system that they share.
    Shared {
        /// Its path at the machine of who made the volume, for people.
        path: String,
        /// By what it is known.
        mark: Mark,
    },
    /// Those of a directory of its node's machine, copy-on-write; its path there.
    View(String),
}

/// What all machines see alike of a directory that they share, and hardly of another one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Mark {
    /// Its inode number.
    pub inode: u64,
    /// The type of its file system (`f_type`, statfs(2)).
    pub file_system: u64,
    /// How large that is, in bytes.
    pub bytes: u64,
}

impl Mark {
    /// The [type](Mark::file_system) of CephFS.
    pub const CEPH: u64 = 0x00c3_6400;
    /// That of all file systems in user space.
    pub const FUSE: u64 = 0x6573_5546;
    /// That of NFS.
    pub const NFS: u64 = 0x6969;
    /// That of Lustre.
    pub const LUSTRE: u64 = 0x0bd0_0bd0;

    /// Whether both may be of one directory, at different times.
    #[must_use]
    pub fn matches(&self, other: &Mark) -> bool {
        /// Their sizes change with their disks, pools and quotas.
        const ELASTIC: [u64; 4] = [Mark::CEPH, Mark::FUSE, Mark::NFS, Mark::LUSTRE];
        (self.inode, self.file_system) == (other.inode, other.file_system)
            && (self.bytes == other.bytes || ELASTIC.contains(&self.file_system))
    }
}

/// One volume.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Volume {
    /// Its number.
    pub id: VolumeId,
    /// Its name, unique in the fabric.
    pub name: String,
    /// Its authority: the node that has the files and serves them to all. One that has gone may come back as another.
    pub node: NodeId,
    /// Those that can serve it as well: one of them does when that node goes.
    pub others: Vec<NodeId>,
    /// What they are.
    pub source: Source,
    /// Where it is mounted, on all nodes.
    pub mounted_at: Option<String>,
}

impl Volume {
    /// Who serves it or can.
    pub fn servers(&self) -> impl Iterator<Item = NodeId> {
        core::iter::once(self.node).chain(self.others.iter().copied())
    }

    /// Whether a member served it, or could, that is back as this node, and does not yet.
    #[must_use]
    pub fn is_of_earlier_life(&self, node: NodeId) -> bool {
        self.servers().any(|server| server.member() == node.member() && server != node)
    }
}

/// All volumes beside the tree.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct VolumeTable {
    /// Goes up with each change.
    pub version: u64,
    /// By number.
    pub volumes: Vec<Volume>,
}

/// Why the table is not changed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[expect(missing_docs, reason = "their texts describe them")]
pub enum VolumeRefusal {
    #[error("there is no volume {0}; see `dunix volume ls`")]
    NoVolume(String),
    #[error("there is a volume {0} already")]
    NameTaken(String),
    #[error("{0:?} is no name for a volume: 1 to {most} of a-z, A-Z, 0-9, -, _ and ., which is not the first", most = NAME_BYTES_MAX)]
    BadName(String),
    #[error("{0:?} is no path for a volume: name a directory below /, without . or ..")]
    BadPath(String),
    #[error("volume {name} is mounted at {path}")]
    Mounted { name: String, path: String },
    #[error("volume {0} is not mounted")]
    NotMounted(String),
    #[error("volume {name} is mounted at {path} already")]
    PathTaken { name: String, path: String },
    #[error("volume {0} is another directory than this; see `dunix volume status`")]
    OtherDirectory(String),
    #[error(
        "node {node} cannot serve volume {name}: its machine has to have the same directory (dunix volume create --shared)"
    )]
    NoServer { name: String, node: NodeId },
    #[error(
        "there are {} volumes already, or this fabric has had {} in all",
        VOLUMES_MAX,
        u16::MAX
    )]
    TooMany,
    #[error("volume {name} is in use on {node}")]
    Busy { name: String, node: NodeId },
    #[error("node {node} cannot mount volume {name}: {what}")]
    Failed { name: String, node: NodeId, what: String },
    #[error("the table of volumes cannot be kept: {0}")]
    NotKept(String),
    #[error("volume {name} stays where it is: {why}")]
    Stays { name: String, why: String },
}

/// A question.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MountsCall {
    /// To the founder: the table as it is. From one that has none: the table that a node follows.
    Table,
    /// To the founder: the asker has a new volume.
    Create {
        /// Its name.
        name: String,
        /// What its files are.
        source: Source,
    },
    /// To the founder: the asker serves these volumes, which a node served that it was before; for shared ones it stands by.
    Serve(Vec<VolumeId>),
    /// To the founder: have all nodes mount a volume.
    Mount {
        /// Its name.
        name: String,
        /// Where.
        path: String,
    },
    /// To the founder: have no node mount a volume any more, if nobody uses it.
    Unmount {
        /// Its name, or where it is mounted.
        name: String,
    },
    /// To the founder: have another node serve a volume that several can.
    Move {
        /// Its name.
        name: String,
        /// Who is to serve it.
        to: NodeId,
    },
    /// From the founder: serve this volume from now on. Only [`VolumeRefusal::Failed`] says that the node will not.
    TakeOver(VolumeId),
    /// To the founder: there is no such volume any more.
    Remove {
        /// Its name.
        name: String,
    },
    /// To any node: make a volume of its memory.
    Lend {
        /// Its name.
        name: String,
        /// The most bytes that its files may take.
        bytes: u64,
    },
    /// From the founder: do programs use the volume?
    IsUsed(VolumeId),
    /// From the founder: mount and unmount until it is as the table says.
    Apply(VolumeTable),
    /// From the founder: somebody has removed this volume. A table that only lacks it may be one that was lost.
    Discard(Volume),
    /// From the founder: serve this volume no more, and have its mounts wait for who takes it over.
    Resign(Volume),
    /// To the founder: have the asker [apply](MountsCall::Apply) the table, and change nothing meanwhile but who serves what nobody does.
    Follow,
}

/// The answer to a [`MountsCall`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MountsReply {
    /// To [`MountsCall::Table`].
    Table(VolumeTable),
    /// The new volume's number: the asker is to serve it.
    Created(VolumeId),
    /// The number of one that is there, which the asker may have to serve later.
    Joined(VolumeId),
    /// It is done.
    Done,
    /// Nothing has changed.
    Refused(VolumeRefusal),
    /// To [`MountsCall::IsUsed`].
    Used(bool),
}
