//! What nodes ask each other for `/proc`: numbers of processes, and files about one process.

use alloc::vec::Vec;
use dunix_ids::Pid;
use serde::{Deserialize, Serialize};

/// The longest path of a [`ProcQuestion`], in bytes.
pub const PROC_PATH_BYTES_MAX: usize = 64;
/// Most bytes of a text in one answer; who gets so many of a process's [asks on](ProcQuestion::from).
pub const PROC_TEXT_BYTES_MAX: usize = 1 << 20;

/// Asks the node of a process for one of its files.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ProcQuestion {
    /// The process, or one of its threads.
    pub id: Pid,
    /// It is meant as a thread: `/proc/PID/task/ID`.
    pub as_thread: bool,
    /// The file below its folder (`stat`, `fd/3`), empty for the folder itself.
    pub path: Vec<u8>,
    /// Whether the contents are wanted; else only whose it is.
    pub contents: bool,
    /// From which byte on.
    pub from: u64,
}

/// One file about a process.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ProcFile {
    /// The process that it is about, or about one of whose threads.
    pub process: Pid,
    /// Its owner and group, as guests see them.
    pub uid: u32,
    /// As `uid`.
    pub gid: u32,
    /// Its permissions, if the host has it. Those of a descriptor's link tell what it is open for (proc(5)).
    pub mode: u32,
    /// What its owner needs to look into the process (ptrace(2), "access mode checking"): this group, and these capabilities. `None` if
    /// that has ids of several users or groups, is root's, or no contents were asked for.
    pub needs: Option<(u32, u64)>,
    /// What is in it: a text, a link's target, or the names in a folder, each ended by NUL.
    #[serde(with = "serde_bytes")]
    pub contents: Vec<u8>,
}
