//! Locks and leases of files: a kernel keeps them, and the fabric knows of them.
//!
//! - [`flock`] - locks of whole files
//! - [`record_lock`] - locks of parts of files
//! - [`grants`] - parts that are locked again without a question
//! - [`lease`] - leases

pub(crate) mod flock;
mod grants;
pub(crate) mod lease;
pub(super) mod record_lock;
