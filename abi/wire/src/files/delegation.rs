//! Directories and files that a node has to itself, and what it tells of them.

use super::{Attr, Dirent, FileRequest, Time};
use alloc::vec::Vec;
use dunix_ids::Ino;
use serde::{Deserialize, Serialize};

/// How many inodes a node can make in a directory that it has to itself.
pub const DELEGATED_INODES: u64 = 1 << 20;
/// Marks the handle of a file that was opened there; the rest is one of those numbers.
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
        /// The number of what was made, an inode or an open; 0 if nothing was.
        ino: Ino,
        /// When, by the authority's clock.
        at: Time,
    },
    /// A file that was opened or written so is closed.
    Released {
        /// Its handle.
        handle: u64,
    },
}

/// A directory that a node has to itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OwnDirectory {
    /// The directory.
    pub dir: Ino,
    /// The first of the [`DELEGATED_INODES`] numbers that go with it.
    pub numbers: Ino,
    /// The inodes that were there when it got it, the directory too.
    pub adopted: Vec<Ino>,
}

/// A directory in which a node has been at work alone.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Offer {
    /// Which.
    pub dir: Ino,
    /// With the directories below.
    pub is_deep: bool,
}

/// A name of, or in, a directory that a node gets to itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HandedEntry {
    /// Where it is.
    pub dir: Ino,
    /// The name.
    pub dirent: Dirent,
    /// `None`: what it leads to stays the authority's.
    pub inode: Option<HandedInode>,
}

/// An inode that a node gets to itself. It has one name, and no extended attributes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HandedInode {
    /// Its attributes.
    pub attr: Attr,
    /// Of a symbolic link.
    pub target: Vec<u8>,
    /// Of a directory: how many cookies it has given to names that were added.
    pub added: u64,
    /// Of a file: the node may open and write it by itself, too. No other one has its pages, and nothing has to be copied first.
    pub with_data: bool,
}

/// A file that a node has to itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OwnFile {
    /// The file.
    pub ino: Ino,
    /// An open of it for writing.
    pub handle: u64,
}
