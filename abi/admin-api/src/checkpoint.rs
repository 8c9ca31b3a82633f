//! Processes in files, and out of them again.

use crate::{MoveRefused, TerminalRequest};
use alloc::{string::String, vec::Vec};
use dunix_ids::{NodeId, Pid};
use serde::{Deserialize, Serialize};

/// A wish for the image of a process.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CheckpointRequest {
    pub pid: Pid,
    /// It ends once the client says that the image is durable; otherwise it goes on.
    pub stop: bool,
    /// All that descends from it and runs at its node is in the image, too.
    pub with_children: bool,
}

/// What came of a [`CheckpointRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CheckpointOutcome {
    Taken(Checkpointed),
    /// There is no image, and the process goes on unless it is said to be gone.
    Refused(MoveRefused),
}

/// A checkpoint that took place.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Checkpointed {
    /// Where the process ran.
    pub node: NodeId,
    /// How long it stood still, in microseconds; up to its end if it was stopped.
    pub frozen_us: u64,
    /// Bytes of its memory in the image.
    pub memory_bytes: u64,
    /// It has ended.
    pub stopped: bool,
    /// Who is in the image besides.
    pub companions: Vec<Pid>,
}

/// A wish for a process out of an image, with the rights that whoever asks has. Who may open the socket is root of the
/// fabric, so his word is as good as the kernel's. The image follows in [`ClientFrame::Image`](crate::ClientFrame::Image)s.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RestoreRequest {
    /// Where it is to run (a name, or a number in decimal); else the policy decides.
    pub node: Option<String>,
    /// Give it such a terminal in the place of its standard streams.
    pub terminal: Option<TerminalRequest>,
    /// See [`RunRequest::has_one_output`](crate::RunRequest::has_one_output).
    pub has_one_output: bool,
    /// See [`RunRequest::is_job`](crate::RunRequest::is_job).
    pub is_job: bool,
    pub uid: u32,
    pub gid: u32,
    /// Supplementary ones.
    pub groups: Vec<u32>,
}
