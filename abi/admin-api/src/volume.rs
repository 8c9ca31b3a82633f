//! Volumes: parts of the tree with files of their own.

use crate::NodeState;
use alloc::{string::String, vec::Vec};
use dunix_ids::NodeId;
use serde::{Deserialize, Serialize};

/// What is asked about volumes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum VolumeRequest {
    /// Answers with all of them.
    List,
    /// Makes one of a node's memory, whose files take no more than so many bytes.
    CreateMemory {
        name: String,
        /// A name, or a number in decimal; `None`: the node that is asked.
        node: Option<String>,
        bytes: u64,
    },
    /// Mounts one at the same path on all nodes.
    Mount { name: String, path: String },
    /// Takes one away from all nodes; its name, or where it is mounted.
    Unmount { name: String },
    /// Forgets one.
    Remove { name: String },
    /// Has another node serve one that several can; a name, or a number in decimal.
    Move { name: String, node: String },
}

/// One volume.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VolumeInfo {
    pub name: String,
    /// The node that has its files and serves them to all.
    pub node: NodeId,
    /// That node's state: without it every call on the files fails.
    pub state: NodeState,
    /// Those that can serve them as well, and do when that node goes.
    pub others: Vec<NodeId>,
    pub source: VolumeSource,
    /// Where it is mounted, on all nodes.
    pub mounted_at: Option<String>,
    /// Of its file system; `None` if its node does not answer.
    pub bytes_total: Option<u64>,
    pub bytes_free: Option<u64>,
}

/// What a volume's files are.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VolumeSource {
    /// Those of a directory of the node's machine; its path there.
    Directory(String),
    /// Those of a directory that several machines have, on a file system that they share; its path at one of them.
    Shared(String),
    /// In the node's memory, which they take no more of than so many bytes.
    Memory(u64),
    /// Those of a server that speaks 9P.
    Server {
        /// Where it listens: a path or host:port.
        address: String,
        /// What of it is shown, as the server names it.
        export: String,
    },
    /// Those of a directory of the node's machine, copy-on-write; its path there.
    View(String),
}

/// The options of `dunix volume create` that mean the same.
impl core::fmt::Display for VolumeSource {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            VolumeSource::Directory(path) => write!(f, "--path {path}"),
            VolumeSource::Shared(path) => write!(f, "--shared --path {path}"),
            VolumeSource::View(path) => write!(f, "--cow --path {path}"),
            VolumeSource::Memory(bytes) => write!(f, "--size {bytes}"),
            VolumeSource::Server { address, export } if export.is_empty() => {
                write!(f, "--9p {address}")
            }
            VolumeSource::Server { address, export } => {
                write!(f, "--9p {address} --export {export}")
            }
        }
    }
}
