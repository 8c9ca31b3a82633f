//! Messages between the command line and the node on the same machine.
//!
//! One connection carries one [`Request`] and what follows from it:
//!
//! ```text
//! client                          server
//!   Open { version, request } ->
//!                              <- Nodes* | Processes* | Explained | Moved | Metrics | Log | Volumes* | Limits* | Quotas* | Event*, then Done
//!                              <- Started, then frames both ways until Exited     (Request::Run)
//!   Image*, ImageEnd        ->                                                    (Request::Restore)
//!                              <- Started, then as Request::Run
//!                              <- Image*, ImageEnd                                (Request::Checkpoint)
//!   ImageDurable, to stop it ->
//!                              <- Checkpointed
//!                              <- TakesDescriptor                                (Request::Share, Introduce)
//!   a byte, with a descriptor ->
//!                              <- Done                                           (Request::Share)
//!                              <- Failed                                          (any request)
//! ```
//!
//! A frame is its length as `u32`, little endian, and that many bytes of postcard. Neither side
//! takes a frame longer than [`FRAME_BYTES_MAX`]. Bytes of a run's streams flow under credit, each
//! stream apart, so that a blocked one holds up neither the others nor signals nor the exit.
//!
//! Refuses: I/O. What a frame says is an allegation until the receiver has checked it.
#![no_std]
extern crate alloc;

mod checkpoint;
mod error;
mod event;
mod frame;
mod limit;
mod list;
mod log;
mod moving;
mod node_config;
mod peer;
mod quota;
mod run;
mod volume;

pub use checkpoint::{CheckpointOutcome, CheckpointRequest, Checkpointed, RestoreRequest};
pub use error::{AdminError, ErrorKind};
pub use event::{Event, EventKind};
pub use frame::{ClientFrame, FrameError, Request, ServerFrame, decode, encode};
pub use limit::{LimitInfo, LimitRequest};
pub use list::{
    AbsentNode, DescriptorInfo, Explanation, NodeInfo, NodeState, ProcessInfo, ProcessState,
    Traffic,
};
pub use log::{LOG_BYTES_MAX, LogPart};
pub use moving::{MoveOutcome, MoveRefused, MoveRequest, Moved};
pub use node_config::{
    DESCRIPTOR_ADMIN, DESCRIPTOR_CONFIG, DESCRIPTOR_CPU, DESCRIPTOR_GUEST_DOORS, DESCRIPTOR_LEASE,
    DESCRIPTOR_LIFELINE, DESCRIPTOR_MACHINE, DESCRIPTOR_MEMORY, DESCRIPTOR_OOM,
    GUEST_DOORS_VARIABLE, NodeConfig, Root,
};
pub use peer::{Answering, PeerCall, PeerReply, SubscribeEvents};
pub use quota::{QuotaInfo, QuotaRequest};
pub use run::{
    Direction, ExitStatus, KillTarget, Placement, RunRequest, Stream, TerminalModes,
    TerminalRequest, TerminalSize, User,
};
pub use volume::{VolumeInfo, VolumeRequest, VolumeSource};

/// The version of everything in this crate; a server refuses another.
pub const VERSION: u32 = 21;
/// Greatest bytes of a frame, its length field apart.
pub const FRAME_BYTES_MAX: usize = 1 << 20;
/// Greatest bytes of one data frame's payload.
pub const DATA_BYTES_MAX: usize = 64 << 10;
/// Bytes of a stream that its sender may have under way before the receiver has given credit.
pub const WINDOW_BYTES: u32 = 256 << 10;
/// Most [further](RunRequest::further) streams of a run.
pub const FURTHER_MAX: usize = 32;
/// Most entries of a list in one frame; longer lists come in several frames.
pub const LIST_ITEMS_MAX: usize = 256;
/// Greatest bytes of argv and of envp together in a [`RunRequest`].
pub const EXEC_BYTES_MAX: usize = 768 << 10;
