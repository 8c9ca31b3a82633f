//! Sockets: their ports, names and credentials are the fabric's.
//!
//! - [`socket`] - where calls on sockets begin
//! - [`unix`] - Unix sockets by name
//! - [`receive`] - receiving that waits for more than the first message
//! - [`linger`] - a close that waits for a peer at another node

pub(super) mod linger;
pub(super) mod receive;
pub(crate) mod socket;
pub(super) mod unix;
