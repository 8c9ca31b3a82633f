//! The home's side: objects that this node keeps for processes elsewhere, and the calls that it makes on them.
//!
//! - [`objects`] - the objects, and who holds them
//! - [`execute`] - one call
//! - [`waiting`] - calls that wait
//! - [`sockets`] - calls on sockets
//! - [`credentials`] - who is shown to have sent to a Unix socket
//! - [`owners`] - calls that are made with the caller's rights
//! - [`paths`] - calls that name a file
//! - [`flock`] - locks of descriptions
//! - [`lease`] - leases of descriptions
//! - [`spread`] - calls on memory whose pages other nodes may have
//! - [`watch`] - what becomes ready
//! - [`in_transit`] - descriptors in queues and in this daemon's hands
//! - [`recently_held`] - what another node held until lately
//! - [`deferred_close`] - descriptors whose end must not keep anybody waiting

pub(super) mod credentials;
pub(super) mod deferred_close;
pub(super) mod execute;
pub(super) mod flock;
pub(super) mod in_transit;
pub(super) mod lease;
pub(super) mod objects;
pub(super) mod owners;
pub(super) mod paths;
pub(super) mod recently_held;
pub(super) mod sockets;
pub(super) mod spread;
pub(super) mod waiting;
pub(super) mod watch;
