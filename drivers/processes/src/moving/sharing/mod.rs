//! What several processes share, memory above all: it travels once with all of them, or is spread between nodes.
//!
//! - [`sharers`] - who shares writable memory with whom
//! - [`objects`] - all that they share, at the source
//! - [`rebuilt`] - the same at the target
//! - [`precopy`] - shared memory is copied while they run
//! - [`named`] - names and keys by which others find it
//! - [`segments`] - segments of System V
//! - [`spread`] - it is spread when one leaves the others
//! - [`spread_file`] - the same for files that programs can open

pub(super) mod named;
pub(super) mod objects;
pub(super) mod precopy;
pub(super) mod rebuilt;
pub(super) mod segments;
pub(super) mod sharers;
pub(super) mod spread;
pub(super) mod spread_file;
