//! Objects that get another home, because theirs is being emptied or is a detour.

use super::UnboundSocket;
use super::image::User;
use super::relay::Direction;
use super::resident::{FileImage, PipeImage};
use alloc::{boxed::Box, vec::Vec};
use core::net::SocketAddr;
use dunix_ids::{NodeId, ObjectId, Pid};
use serde::{Deserialize, Serialize};

/// Most descriptions of one [`ObjectImage`].
pub const DESCRIPTIONS_MAX: usize = 1024;
/// Most bytes that are kept for one end of a connection that changes its home, far more than kernels hold. With more it is broken off.
pub const FLUSHED_BYTES_MAX: usize = 64 << 20;

/// Open file descriptions that have to be in one kernel.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ObjectImage {
    /// Ends of a pipe, by their flags (`F_GETFL`). Without a `link` it has no others.
    Pipe { pipe: PipeImage, ends: Vec<u32>, link: Option<PipeLink> },
    /// A file or a directory of the tree.
    File(FileImage),
    /// All that listen at one port of TCP, or are bound to one of UDP.
    Listeners(Vec<ListenerImage>),
    /// A listener of unix(7).
    Named(Box<NamedImage>),
    /// One socket of a connection that is led between the sender and the callee.
    Led(Box<ConnectedImage>),
    /// Both sockets of a connection.
    Connection(Box<[ConnectedImage; 2]>),
}

/// A connected stream socket, without its bytes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConnectedImage {
    /// The node that relays it, and opens a stream that [follows](super::relay::Follows::Halted) its last one.
    pub holder: NodeId,
    pub names: EndNames,
    /// As in [`UnboundSocket`].
    pub settings: Vec<(i32, i32, Vec<u8>)>,
    /// `st_ino`, as programs know it.
    pub number: u32,
    /// `st_uid` and `st_gid`.
    pub owner: [u32; 2],
}

/// What such a socket tells of itself and its peer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum EndNames {
    /// Its own, and its peer's.
    Tcp([SocketAddr; 2]),
    Unix(UnixNames),
}

/// The same of unix(7).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UnixNames {
    /// Its own; empty if it has none.
    pub path: Vec<u8>,
    /// `SO_PEERCRED`.
    pub peer: Option<Pid>,
    pub user: User,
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

/// A socket after bind(2) and, with TCP, listen(2).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ListenerImage {
    pub socket: UnboundSocket,
    /// `st_ino`, as programs know it.
    pub number: u32,
    pub address: SocketAddr,
    pub backlog: i32,
}

/// The same of unix(7).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NamedImage {
    /// `SOCK_*`.
    pub kind: u32,
    /// The path that it was bound to; without a `file` its abstract name.
    pub address: Vec<u8>,
    /// Present path and number of its file in the tree.
    pub file: Option<(Vec<u8>, u64)>,
    pub backlog: i32,
    pub is_nonblocking: bool,
    /// `SO_PASSCRED`.
    pub wants_credentials: bool,
    /// As in [`UnboundSocket`].
    pub settings: Vec<(i32, i32, Vec<u8>)>,
    /// `st_ino`, as programs know it.
    pub number: u32,
    /// `st_uid` and `st_gid`.
    pub owner: [u32; 2],
    /// Who has called listen(2), as clients are told (`SO_PEERCRED`).
    pub pid: Option<Pid>,
    pub user: User,
}

/// What has taken the place of an object.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Successor {
    pub object: ObjectId,
    /// What is written to it goes on by a relay.
    pub drains: bool,
}
