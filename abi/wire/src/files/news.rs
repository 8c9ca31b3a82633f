//! What the authority tells nodes whose programs watch a directory.

use super::{Attr, Kind, Name};
use alloc::vec::Vec;
use dunix_ids::Ino;
use serde::{Deserialize, Serialize};

/// A name, and the way to it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Spot {
    /// Its directory.
    pub dir: Ino,
    /// The path of that, from the volume's root; `.` for the root itself.
    pub folder: Vec<u8>,
    /// The name there.
    pub name: Name,
}

/// What another node did, as inotify(7) knows it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Happening {
    /// The name is new (`IN_CREATE`).
    Made(Kind),
    /// The name is gone from what was this (`IN_DELETE`).
    Removed(Attr),
    /// What is of this kind is there now, where this was before (`IN_MOVED_FROM`, `IN_MOVED_TO`).
    Moved(Spot, Kind, Option<Attr>),
    /// The name is gone from something of this kind, which has got another (`IN_DELETE`).
    Left(Kind),
    /// Data have changed (`IN_MODIFY`).
    Written,
    /// Who wrote has closed the file (`IN_CLOSE_WRITE`).
    Closed,
    /// Attributes have changed (`IN_ATTRIB`).
    Described,
}

/// What happened where.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct News {
    /// The name by which it happened.
    pub at: Spot,
    /// What happened.
    pub what: Happening,
}
