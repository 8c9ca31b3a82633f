//! A process's address space: what it has mapped, and which pages go before, with and after it. How they travel is [`super::pager`]'s.
//!
//! - [`smaps`] - `/proc/PID/smaps`, read
//! - [`mappings`] - mappings as the next node will make them
//! - [`kernel_pages`] - the host's vDSO, which is the next node's own
//! - [`policies`] - NUMA policies of ranges
//! - [`protections`] - guard regions and protection keys
//! - [`grown_files`] - mapped files that other nodes have made longer
//! - [`pages`] - which pages travel, and where they are put
//! - [`draft`] - what the target lays out while the process runs
//! - [`alike`] - pages that are the same in the drafts of one move
//! - [`patterns`] - drafts that serve many children of one parent
//! - [`dirty_tracking`] - pre-copy into the draft, and what is written meanwhile
//! - [`postcopy`] - pages that follow the process

mod alike;
pub(super) mod dirty_tracking;
pub(super) mod draft;
pub(super) mod grown_files;
pub(super) mod kernel_pages;
pub(super) mod mappings;
pub(super) mod pages;
pub(super) mod patterns;
pub(super) mod policies;
pub(super) mod postcopy;
pub(super) mod protections;
pub(super) mod smaps;
