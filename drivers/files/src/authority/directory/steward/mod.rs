//! A directory of this host whose file system has no idmapped mounts (NFS, ceph-fuse), so that a daemon has no rights in it. A
//! *steward* has them: a process of the machine's root that does in this one directory what the daemon asks for.
//!
//! ```text
//!  daemon: [`Remote`] ──[`Call`], a socket for the answer, the files meant──► steward: [`serve`] ──► [`Host`](super::Host)
//!                     ◄──[`Reply`], the file that was found──
//!          reads and writes by that descriptor
//! ```
//!
//! Invariants: bytes of files never pass the steward; it keeps nothing between calls, and ends with its connection.

mod remote;
mod server;
#[cfg(test)]
mod tests;

pub(crate) use remote::Remote;
pub use server::serve;

use dunix_volume::HostId;
use dunix_wire::{
    files::{Attr, Engine, Errno, Kind, RenameMode, SetAttr, Statfs},
    mounts::Mark,
};
use serde::{Deserialize, Serialize};

/// The greatest message: an extended attribute's value (xattr(7)), and its name.
const MESSAGE_BYTES_MAX: usize = 68 << 10;

/// A method of [`Store`](super::Store), without the files among its arguments. Those come as descriptors, in their order.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Call<'a> {
    Find(&'a [u8]),
    Child(&'a [u8]),
    Attr,
    Set(SetAttr),
    /// Without a name, one that has none.
    Make {
        name: Option<&'a [u8]>,
        kind: Kind,
        mode: u32,
        owner: (u32, u32),
        target: &'a [u8],
    },
    Link(&'a [u8]),
    Remove {
        name: &'a [u8],
        is_dir: bool,
    },
    Rename {
        from: &'a [u8],
        to: &'a [u8],
        mode: RenameMode,
    },
    Target,
    Attribute(&'a [u8]),
    Attributes,
    SetAttribute {
        name: &'a [u8],
        value: &'a [u8],
        flags: i32,
    },
    RemoveAttribute(&'a [u8]),
    Open {
        writes: bool,
    },
    Resize(u64),
    SyncAll,
    Sizes,
    Mark,
    Engine,
}

#[derive(Debug, Serialize, Deserialize)]
enum Reply {
    Done,
    /// Its descriptor comes beside.
    File(HostId, Kind),
    Attr(Attr),
    Bytes(Vec<u8>),
    Sizes(Statfs),
    Mark(Mark),
    Engine(Option<Engine>),
}

type Answer = Result<Reply, Errno>;
