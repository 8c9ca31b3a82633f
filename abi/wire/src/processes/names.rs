//! What has a name in the common tree and lives in one node's kernel: that node is its *keeper*.
//!
//! The founder of the fabric knows who keeps what, from the first use on.

use super::image::{FileRights, User};
use alloc::vec::Vec;
use dunix_ids::{Ino, Pid, VolumeId};
use serde::{Deserialize, Serialize};

/// The name of something that one node keeps for all.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum SharedName {
    /// The pipe of a FIFO of the tree.
    Fifo(Ino),
    /// A socket bound to a file of the tree (unix(7)).
    Socket(Ino),
    /// An abstract name, without the byte 0 before it, of sockets of this type (`SOCK_*`).
    Abstract { kind: u32, name: Vec<u8> },
    /// Shared memory or a semaphore, by its name in `/dev/shm` (shm_overview(7), sem_overview(7)).
    Memory(Vec<u8>),
    /// The pages of a file that is mapped with `MAP_SHARED` for writing (mmap(2)).
    Mapped(Ino),
    /// An object of System V IPC, by its key (svipc(7)).
    Key(IpcKind, i32),
    /// A POSIX message queue, by its name without the slash (mq_overview(7)).
    Queue(Vec<u8>),
    /// All of these: new ones are made where the others are.
    Queues,
    /// An object of System V IPC, by its number. Only segments that have moved have a keeper.
    Number(IpcKind, i32),
    /// A pseudo-terminal, by its number in `/dev/pts` (pts(4)).
    Terminal(u32),
}

/// The kinds of System V IPC.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum IpcKind {
    SharedMemory,
    Semaphores,
    Queue,
}

impl SharedName {
    /// The volume that has the name; `None`: no file has it.
    #[must_use]
    pub const fn volume(&self) -> Option<VolumeId> {
        match self {
            SharedName::Fifo(ino) | SharedName::Socket(ino) | SharedName::Mapped(ino) => {
                Some(ino.volume())
            }
            SharedName::Abstract { .. }
            | SharedName::Memory(_)
            | SharedName::Key(..)
            | SharedName::Number(..)
            | SharedName::Terminal(_)
            | SharedName::Queue(_)
            | SharedName::Queues => None,
        }
    }
}

/// Asks the keeper of a FIFO to open it for a process of the sender, who may do so.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FifoWish {
    /// By which the wish is given up, as a call's.
    pub ticket: u64,
    pub ino: Ino,
    /// As in open(2).
    pub flags: u32,
}

/// Asks the keeper of a socket's name to connect a socket of its own for a process of the sender.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConnectWish {
    /// By which the wish is given up, as a call's.
    pub ticket: u64,
    pub name: SharedName,
    /// `SOCK_*`.
    pub kind: u32,
    /// For whom, as the peer is told (`SO_PEERCRED`).
    pub pid: Pid,
    pub user: User,
    /// It does not wait for room, nor later (`O_NONBLOCK`).
    pub is_nonblocking: bool,
    /// How long it waits for room else (`SO_SNDTIMEO`); 0: for ever.
    pub wait_ms_max: u32,
    /// `SO_PASSCRED`.
    pub wants_credentials: bool,
    /// Level, name and value of further options that were set (setsockopt(2)).
    pub settings: Vec<(i32, i32, Vec<u8>)>,
    /// The asker's own name: a path, or the byte 0 and an abstract name; empty: it has none.
    pub own_name: Vec<u8>,
    /// The socket is for one datagram, and the asker keeps its own.
    pub is_for_letter: bool,
}

/// A TCP or UDP socket that has no address yet.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UnboundSocket {
    pub is_ipv6: bool,
    pub is_datagram: bool,
    /// `O_NONBLOCK`.
    pub is_nonblocking: bool,
    /// Whose it is, as guests number them.
    pub uid: u32,
    pub gid: u32,
    /// Level, name and value of the options that were set (setsockopt(2)).
    pub settings: Vec<(i32, i32, Vec<u8>)>,
}

/// Asks the keeper of a terminal's number to open it, or to describe it, for a process of the sender.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TerminalWish {
    pub number: u32,
    /// As in open(2); without them the answer has `struct stat`.
    pub flags: Option<u32>,
    /// As whom.
    pub rights: FileRights,
}

/// Asks the keeper of a name of shared memory to do this with it for a process of the sender.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemoryWish {
    /// In `/dev/shm`.
    pub name: Vec<u8>,
    pub act: MemoryAct,
    /// As whom.
    pub rights: FileRights,
}

/// What a process does with a name of shared memory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MemoryAct {
    /// open(2): the answer has an object for calls.
    Open { flags: u32, mode: u32 },
    /// stat(2), or lstat(2): the answer has `struct stat`.
    Look { follows: bool },
    /// link(2) to this name: whether it is free.
    Link,
    /// rename(2) to this name: the file that has it is removed, and the asker's node is to keep it.
    Replace,
    /// link(2) of this name: it gets another one, too.
    LinkAs(Vec<u8>),
    /// unlink(2).
    Unlink,
    /// What only its own node can do with it: `EREMOTE` if the callee has it. `makes`: the asker's node is to, if none does.
    Reach { makes: bool },
}

/// A name in `/dev/shm` itself, or in `/dev/pts`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct MemoryEntry {
    /// Where it stands in a listing: a function of the name, the same at every node.
    pub place: u32,
    pub name: Vec<u8>,
    /// As guests see it.
    pub inode: u64,
    /// `DT_*` of getdents(2).
    pub kind: u8,
}
