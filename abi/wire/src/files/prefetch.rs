//! What a node asks for before its programs do.

use super::{Attr, Dirent, Name};
use alloc::vec::Vec;
use dunix_ids::Ino;
use serde::{Deserialize, Serialize};

/// The most guesses in one call.
pub const GUESSES_MAX: usize = 512;

/// What a program is likely to want soon.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Guess {
    /// What a name in a directory leads to.
    Name(Ino, Name),
    /// To read a file.
    File(Ino),
    /// The first entries of a directory, as many as so many bytes hold.
    Listing(Ino, u32),
    /// As [`Guess::Name`], and to read what it leads to if that is a small file.
    NamedFile(Ino, Name),
}

/// The answer to a [`Guess`]. It holds until something about its inode, or its name, is recalled.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Fetched {
    /// It fails, cannot be lent, or would take a word with another node.
    Nothing,
    /// The inode's attributes, and a symbolic link's target or anything else's list of access.
    Name(Attr, Option<Vec<u8>>),
    /// It is open for reading through the node's cache.
    File {
        /// The number of that open.
        handle: u64,
        /// Its size, if all of it comes along. The data of all files lie one behind the other in the payload.
        bytes: Option<u32>,
    },
    /// The entries, whether there are no more, and whether they have a lease.
    Listing(Vec<Dirent>, bool, bool),
    /// The name leads nowhere.
    Absent,
    /// As [`Fetched::Name`] and [`Fetched::File`] together, of a file without extended attributes.
    NamedFile {
        /// Its attributes.
        attr: Attr,
        /// The number of the open.
        handle: u64,
        /// Its size, if all of it comes along.
        bytes: Option<u32>,
    },
}

impl Fetched {
    /// The open that the node has by it.
    #[must_use]
    pub fn handle(&self) -> Option<u64> {
        match self {
            Fetched::File { handle, .. } | Fetched::NamedFile { handle, .. } => Some(*handle),
            _ => None,
        }
    }
}
