//! Checkpoints: a move into a file, and later out of it.
//!
//! - [`dump`] - processes are written to an image
//! - [`load`] - they come back from one
//! - [`rights`] - what an image may make of who restores it

pub(super) mod dump;
pub(super) mod load;
pub(super) mod rights;
