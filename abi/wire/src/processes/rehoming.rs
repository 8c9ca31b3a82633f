//! Objects that get another home, because theirs is being emptied.

use super::UnboundSocket;
use super::relay::Direction;
use super::resident::{FileImage, PipeImage};
use alloc::vec::Vec;
use core::net::SocketAddr;
use dunix_ids::ObjectId;
use serde::{Deserialize, Serialize};

/// Most descriptions of one [`ObjectImage`].
pub const DESCRIPTIONS_MAX: usize = 1024;

/// Open file descriptions that have to be in one kernel.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ObjectImage {
    /// Ends of a pipe, by their flags (`F_GETFL`). Without a `link` it has no others.
    Pipe { pipe: PipeImage, ends: Vec<u32>, link: Option<PipeLink> },
    /// A file or a directory of the tree.
    File(FileImage),
    /// All that listen at one port of TCP.
    Listeners(Vec<ListenerImage>),
}

/// A relay between a new pipe and the sender's.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PipeLink {
    pub object: ObjectId,
    /// What the ends that leave do.
    pub direction: Direction,
    /// A further relay carries on from there.
    pub drains: bool,
}

/// A socket after bind(2) and listen(2).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ListenerImage {
    pub socket: UnboundSocket,
    /// `st_ino`, as programs know it.
    pub number: u32,
    pub address: SocketAddr,
    pub backlog: i32,
}

/// What has taken the place of an object.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Successor {
    pub object: ObjectId,
    /// What is written to it goes on by a relay.
    pub drains: bool,
}
