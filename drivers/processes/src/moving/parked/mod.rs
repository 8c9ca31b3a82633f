//! Threads that have parked in the shim, and the system calls that they make for this daemon.
//!
//! - [`hall`] - where the threads of one host process are waited for
//! - [`script`] - lists of calls
//! - [`syscalls`] - their numbers and flags

pub(super) mod hall;
pub(super) mod script;
pub(crate) mod syscalls;
