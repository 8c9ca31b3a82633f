//! Directories and files that a node has to itself, and what it tells of them.

use super::{FileRequest, Time};
use dunix_ids::Ino;
use serde::{Deserialize, Serialize};

/// How many inodes a node can make in a directory that it has to itself.
pub const DELEGATED_INODES: u64 = 1 << 20;
/// Marks the handle of a file that was created there; the rest is the inode's number.
pub const OWN_HANDLE: u64 = 1 << 63;
/// The most changes in one call.
pub const CHANGES_MAX: usize = 4096;

/// What a node did in a directory, or to a file, that it had to itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Change {
    /// It answered this by itself.
    Made {
        /// The question.
        request: FileRequest,
        /// How long its payload is. Those of all changes lie one behind the other in the call's.
        bytes: u32,
        /// What was made; 0 if nothing was.
        ino: Ino,
        /// When, by the authority's clock.
        at: Time,
    },
    /// A file that was created or written so is closed.
    Released {
        /// Its handle.
        handle: u64,
    },
}

/// A directory that a node has to itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OwnDirectory {
    /// The directory.
    pub dir: Ino,
    /// The first of the [`DELEGATED_INODES`] numbers that go with it.
    pub numbers: Ino,
}

/// A file that a node has to itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OwnFile {
    /// The file.
    pub ino: Ino,
    /// An open of it for writing.
    pub handle: u64,
}
