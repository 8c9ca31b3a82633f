//! Open file descriptions that go along with processes. Those that stay at a home are [`crate::remote`]'s.
//!
//! - [`opened`] - what frozen processes have open, and who else has it
//! - [`pipes`] - pipes, with what is in them
//! - [`joined_pipes`] - pipes that lead by way of other nodes, in a checkpoint
//! - [`socket_pairs`] - socket pairs, with what is in them
//! - [`connections`] - connected sockets, whose bytes follow
//! - [`files`] - files whose offset they share
//! - [`handles`] - handles that have stayed behind are taken back
//! - [`lookups`] - files that are read are looked up ahead
//! - [`written_files`] - files that are written are opened side by side
//! - [`locked_files`] - locked files without a name are opened by their numbers
//! - [`thread_files`] - files of `/proc` about threads are opened when those are there
//! - [`bookmarks`] - the list of its own mappings is read on at the same address
//! - [`sigio`] - descriptions that signal their process

pub(super) mod bookmarks;
pub(super) mod connections;
pub(super) mod files;
pub(super) mod handles;
pub(super) mod joined_pipes;
pub(super) mod locked_files;
mod lookups;
pub(super) mod opened;
pub(super) mod pipes;
pub(super) mod sigio;
pub(super) mod socket_pairs;
pub(super) mod thread_files;
pub(super) mod written_files;
