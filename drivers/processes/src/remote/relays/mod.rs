//! Relays: who is alone at an end of a pipe or socket has a local one, and a stream carries its bytes.
//!
//! - [`relay`] - one relay, as those see it who do not move its bytes
//! - [`streams`] - the streams between home and holder
//! - [`pump`] - bytes between a descriptor and a stream
//! - [`drain`] - what was written arrives before the writer's end is told
//! - [`unread`] - a reader's end is known before what he has written afterwards
//! - [`monitor`] - a small value whose changes can be waited for
//! - [`mailbox`] - what is left for a pump that may be folded
//! - [`rows`] - tables with a row for each relay
//! - [`promotion`] - a standard input or output gets its relay after the exec
//! - [`filters`] - a stage of a pipeline gets relays when it moves
//! - [`pipe_ends`] - the ends that this daemon has of relayed pipes
//! - [`succession`] - the relay of a writer's next node goes on after the last one
//! - [`shortcut`] - a pipe goes straight from writer to reader
//! - [`stages`] - the parts of a relayed pipe, for a checkpoint
//! - [`capacity`] - the size of a relayed pipe
//! - [`connections`] - names and options of relayed connections
//! - [`home_sockets`] - relayed sockets at their home
//! - [`holder_sockets`] - relayed sockets at their holder
//! - [`ancillary`] - what comes beside a socket's bytes
//! - [`ballast`] - a half-closed socket can still be reset
//! - [`lingering`] - a close waits for the peer

pub(super) mod ancillary;
mod ballast;
pub(super) mod capacity;
pub(super) mod connections;
pub(super) mod drain;
pub(super) mod filters;
pub(super) mod holder_sockets;
pub(super) mod home_sockets;
pub(super) mod lingering;
mod mailbox;
pub(super) mod monitor;
pub(super) mod pipe_ends;
pub(super) mod promotion;
pub(super) mod pump;
pub(super) mod relay;
pub(super) mod rows;
pub(super) mod shortcut;
pub(super) mod stages;
pub(super) mod streams;
pub(super) mod succession;
pub(super) mod unread;
