//! Messages about memory that processes of several nodes share ([`Topic::Memory`](crate::Topic::Memory)).
//!
//! Each object has a home, which grants its pages; a *turn* is the number of such a grant.

use alloc::vec::Vec;
use dunix_ids::ObjectId;
use serde::{Deserialize, Serialize};

/// Bytes of a page.
pub const PAGE_BYTES: usize = 4096;
/// Most bytes of an object, and of all that a process shares in this way: so much goes into one message.
pub const OBJECT_BYTES_MAX: u64 = 1 << 20;
/// The same of a file that other nodes only read: their pages are asked for one by one.
pub const FILE_BYTES_MAX: u64 = 1 << 40;

/// A question.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MemoryCall {
    /// To the home: processes of the asker's node are about to use the object. [`MemoryAnswer::Done`]
    Join {
        /// Which.
        object: ObjectId,
    },
    /// To the home: none does any more. [`MemoryAnswer::Done`]
    Leave {
        /// Which.
        object: ObjectId,
        /// The pages that could be written there.
        pages: Vec<LastPage>,
    },
    /// To the home: a process wants to use a page. [`MemoryAnswer::Granted`]
    Want {
        /// Of this object.
        object: ObjectId,
        /// Its number.
        page: u32,
        /// Whether it may have to be written.
        writes: bool,
        /// The turn of what the node has of the page, if it has it.
        has: Option<u64>,
    },
    /// From the home: the node gives a page back, or goes on reading it. [`MemoryAnswer::Taken`]
    Take {
        /// Of this object.
        object: ObjectId,
        /// Its number.
        page: u32,
        /// The grant that ends.
        turn: u64,
        /// Whether it may be read there from now on.
        keeps: bool,
    },
    /// To the home: the node has written, and goes on reading. [`MemoryAnswer::Done`]
    Settle {
        /// Of this object.
        object: ObjectId,
        /// The page.
        page: LastPage,
    },
}

/// What a page held when a node stopped writing to it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LastPage {
    /// Its number.
    pub page: u32,
    /// The grant by which it could be written.
    pub turn: u64,
    /// [`PAGE_BYTES`] of them.
    #[serde(with = "serde_bytes")]
    pub content: Vec<u8>,
}

/// An answer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MemoryAnswer {
    /// It is.
    Done,
    /// The page is the asker's to use.
    Granted {
        /// The number of the grant.
        turn: u64,
        /// Whether it may be written.
        writes: bool,
        /// Somebody waits for what is written: it is to be settled soon.
        is_watched: bool,
        /// What it holds, unless the asker has that.
        #[serde(with = "serde_bytes")]
        content: Option<Vec<u8>>,
    },
    /// The page is the home's.
    Taken {
        /// What it holds, if it could be written.
        #[serde(with = "serde_bytes")]
        content: Option<Vec<u8>>,
        /// Threads may sleep there until it changes (futex(2)).
        sleeps: bool,
    },
    /// There is no such object, or the node is none of its members.
    Unknown,
    /// The page that is wanted lies behind the end.
    Beyond {
        /// Of the object.
        bytes: u64,
    },
}

/// A one-way message, from the home.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MemoryNotice {
    /// Another node has written to a page on which threads may sleep.
    Changed {
        /// Of this object.
        object: ObjectId,
        /// Its number.
        page: u32,
    },
}
