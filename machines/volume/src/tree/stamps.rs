//! Which files of the lower nodes have open, for a tree that [comes back](super::records) over another lower, or over one that has changed meanwhile.
//!
//! Records give a name of the lower its number again, whatever it leads to by then. Who has read a part of one file must not get the rest of another.

use super::Tree;
use alloc::vec::Vec;
use dunix_ids::Ino;
use dunix_wire::files::Time;
use serde::{Deserialize, Serialize};

/// What tells a file of the lower from others of its name (statx(2)).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Stamp {
    /// Its inode there.
    pub number: u64,
    /// `None`: its file system keeps no such time.
    pub birth: Option<Time>,
    /// Bytes.
    pub size: u64,
    pub mtime: Time,
}

impl Stamp {
    /// Whether the other is of the same file, however that was written since, or of a copy as packages and rsync(1) make them.
    #[must_use]
    pub fn matches(&self, other: &Stamp) -> bool {
        (self.number, self.birth) == (other.number, other.birth)
            || (self.size, self.mtime) == (other.size, other.mtime)
    }
}

impl Tree {
    /// Notes which file of the lower is open, unless that is known. It is forgotten with the last open.
    pub fn stamp(&mut self, ino: Ino, stamp: Stamp) {
        if !self.stamps.contains_key(&ino) {
            self.restamp(ino, Some(stamp));
        }
    }

    /// The same in any case; `None`: none is open.
    pub fn restamp(&mut self, ino: Ino, stamp: Option<Stamp>) {
        let former = match stamp {
            Some(stamp) => self.stamps.insert(ino, stamp),
            None => self.stamps.remove(&ino),
        };
        if former != stamp {
            self.stamped(ino, stamp);
        }
    }

    /// Returns all that are noted: in a tree that has just come back, those of its last life.
    #[must_use]
    pub fn stamps(&self) -> Vec<(Ino, Stamp)> {
        self.stamps.iter().map(|(ino, stamp)| (*ino, *stamp)).collect()
    }

    /// Forgets those of files that nobody has opened since the tree is back.
    pub(super) fn forget_unused_stamps(&mut self) {
        for (ino, _) in self.stamps() {
            if !self.is_open(ino) {
                self.restamp(ino, None);
            }
        }
    }
}
