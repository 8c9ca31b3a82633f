//! What nodes keep for the next authority of a directory: only the present one knows which files its numbers stand for.

use super::{Kind, Name, OpenMode, Time};
use alloc::vec::Vec;
use dunix_ids::Ino;
use serde::{Deserialize, Serialize};

/// The most sightings in one [`Heritage`].
pub const SIGHTINGS_MAX: usize = 1024;
/// In place of any answer of an authority that is about to resign: nothing was done, and the call is to be made again.
pub const NOT_NOW: &[u8] = &[0xff];

/// Which file a number stands for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Sighting {
    /// The number.
    pub ino: Ino,
    /// What the file is.
    pub kind: Kind,
    /// Its inode number in the directory's file system.
    pub at_host: u64,
    /// Tells it from others that had or will have that number; 0 if nothing does.
    pub birth: u64,
    /// A folder and its name there; `None`: it cannot be found again.
    pub name: Option<(Ino, Name)>,
    /// When that was so, by the authority's clock.
    pub at: Time,
}

/// An open that a node had before the authority took the node to be gone.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Reclaim {
    /// The handle's number then, and again.
    pub handle: u64,
    /// The file.
    pub ino: Ino,
    /// How it was opened.
    pub open: OpenMode,
}

/// The answer to [`FileCall::Inherit`](super::FileCall::Inherit).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Heritage {
    /// In the order of their numbers; none after the last.
    pub files: Vec<Sighting>,
    /// The greatest handle that the node has ever had.
    pub last_handle: u64,
}
