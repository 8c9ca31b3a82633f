//! What can be used at one node only: the process goes there, unless an answer or pages can come to it.
//!
//! - [`visit`] - a process goes to what it wants
//! - [`listed`] - what of that this kernel has
//! - [`numbering`] - objects of System V IPC are made one at a time
//! - [`devices`] - `/dev/node`
//! - [`thread_info`] - questions about a thread, for which nobody has to go
//! - [`orders`] - changes of its scheduling and limits, likewise
//! - [`zombies`] - calls on a process that has ended
//! - [`mmap`] - mappings of shared memory whose pages come
//! - [`mprotect`] - shared mappings that become writable

pub(super) mod devices;
pub(super) mod listed;
pub(super) mod mmap;
pub(super) mod mprotect;
pub(super) mod numbering;
pub(super) mod orders;
pub(super) mod thread_info;
pub(super) mod visit;
pub(super) mod zombies;
