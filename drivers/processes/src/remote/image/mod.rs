//! Images of descriptors: what a process has open is described at one node, and made again at another.
//!
//! - [`capture`] - describing them, and what keeps a process here
//! - [`for_move`] - what a move describes otherwise than an exec
//! - [`for_checkpoint`] - what a checkpoint holds, since it has no home
//! - [`offer`] - what the home keeps until the other node has said yes
//! - [`sharers`] - who else has an open file description
//! - [`readers`] - who else reads a pipe or socket
//! - [`fdinfo`] - `/proc/<pid>/fdinfo`, read
//! - [`file_systems`] - which file system a file is of
//! - [`epoll_sets`] - epoll sets that several processes share
//! - [`timerfd`] - how a timerfd stands
//! - [`signalling`] - descriptions that signal their process
//! - [`rebuild`] - the descriptors of an arriving process
//! - [`restore`] - kernel objects that it alone has
//! - [`fixups`] - what it does by itself once it has them
//! - [`reclaim`] - ports and locks that a checkpoint's processes take again

pub(super) mod capture;
pub(super) mod epoll_sets;
pub(super) mod fdinfo;
pub(super) mod file_systems;
pub(super) mod fixups;
pub(super) mod for_checkpoint;
pub(super) mod for_move;
pub(super) mod offer;
mod readers;
pub(super) mod rebuild;
pub(super) mod reclaim;
pub(super) mod restore;
pub(super) mod sharers;
pub(super) mod signalling;
pub(super) mod timerfd;
