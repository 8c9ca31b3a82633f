//! Headers of byte streams: of those that carry the descriptors of a process that runs elsewhere,
//! and of those that carry its pages.

use super::resident::{PipeImage, PrecopyHeader, SliceHeader, SocketImage};
use super::{DescriptorImage, PagesHeader};
use crate::checkpoint::CheckpointWish;
use alloc::vec::Vec;
use dunix_ids::{NodeId, ObjectId, Pid};
use serde::{Deserialize, Serialize};

/// First bytes of a stream on [`Topic::Processes`](crate::Topic): what it carries.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StreamOpening {
    /// A descriptor.
    Descriptor(StreamHeader),
    /// The pages of a process that moves, opened by its target.
    Pages(PagesHeader),
    /// Memory that goes to the target of a move before its processes do, opened by their node.
    Precopy(PrecopyHeader),
    /// The image of a process, opened by who wants it.
    Checkpoint(CheckpointWish),
    /// Pages of a process that still runs, for its draft; opened by its node.
    Slice(SliceHeader),
    /// Opened by the home of a socket, to the node that relays it. That halts and sends a byte. It goes on with the [`ObjectId`] that comes
    /// then, or as before if the stream is broken off. Any other end says that the connection is lost.
    Switch { object: u64 },
}

/// A descriptor's stream, opened by the node that adopted the process towards the object's home.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StreamHeader {
    /// The home's number for the object (see [`DescriptorKind`](super::image::DescriptorKind)).
    pub object: u64,
    /// The process for which it was opened.
    pub pid: Pid,
    pub direction: Direction,
    pub follows: Follows,
}

/// After what the bytes of a stream come.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Follows {
    /// It is the object's first.
    Nothing,
    /// A socket's relay that has ended ([`HaltRelays`](super::ProcessesCall::HaltRelays)).
    Halted,
    /// The pipe's relay that [passes](super::ProcessesCall::PassRelay) this turn on.
    Passed(Turn),
}

/// Tells a relay that goes on where another one is from all others, also those of its node: who moves to and fro has several there.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Turn {
    /// The node of the one before, which numbers the turns that it gives.
    pub giver: NodeId,
    pub serial: u64,
}

/// Where the relay of a pipe goes on: at another one, after who has given the turn.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Redirection {
    pub to: ObjectId,
    /// A further relay carries on from there.
    pub drains: bool,
    pub turn: Turn,
}

/// Which way bytes flow, seen from the process.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Direction {
    /// It reads what the home has.
    Read,
    /// It writes to the home.
    Write,
    /// Both, each with its own end (a socket).
    Both,
}

/// A message with descriptors between two relayed sockets (unix(7), `SCM_RIGHTS`), whose numbers mean nothing, or an urgent byte.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BorneMessage {
    /// The object at the home, whose stream the sockets have.
    pub relay: ObjectId,
    /// It goes to the socket at the home.
    pub is_for_home: bool,
    /// At most [`CALL_BYTES_MAX`](super::image::CALL_BYTES_MAX).
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
    pub descriptors: Vec<DescriptorImage>,
    pub kind: BorneKind,
}

/// What a [`BorneMessage`] is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum BorneKind {
    Plain,
    /// `MSG_OOB`
    Urgent,
    /// It has no bytes: the sender's socket has a peer that reads no more (`SHUT_RD`).
    Refusal,
    /// It has none either: whom those that follow are from (`SO_PASSCRED`), as guests number him; process 0 is nobody.
    Sender {
        pid: u32,
        uid: u32,
        gid: u32,
    },
}

/// A pipe of one node's kernel. Programs take several that relays have joined for one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Stage {
    /// Device and inode.
    pub file: (u64, u64),
    /// Its ends on which other nodes make calls: objects of its node, with their flags (`F_GETFL`).
    pub called: Vec<(u64, u32)>,
    /// Relays that write to it: their objects, and the nodes at their other ends.
    pub inlets: Vec<(ObjectId, NodeId)>,
    /// The same of those that read it.
    pub outlets: Vec<(ObjectId, NodeId)>,
}

/// What a [`Stage`] tells of its pipe's size (`F_GETPIPE_SZ`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Capacity {
    /// It is the last, and holds so many bytes.
    Is(u32),
    /// A relay of this object leads on to that node.
    Beyond(ObjectId, NodeId),
    /// A relay is just beginning or ending.
    Unknown,
}

/// What is in a [`Stage`] that nobody writes to for now.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Settled {
    /// It is not known: somebody else may have an end.
    Shared,
    /// More than the next one has room for.
    Full,
    /// Nothing: all has been carried on.
    Drained,
    /// It has no outlet, and holds this.
    Last(PipeImage),
}

/// An end on which calls were made so far, without its bytes: its relay brings those.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum EndImage {
    /// That of a pipe, with its flags (`F_GETFL`).
    Reader { pipe: PipeImage, flags: u32 },
    /// One of a pair.
    Socket(SocketImage),
}
