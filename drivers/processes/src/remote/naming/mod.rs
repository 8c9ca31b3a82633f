//! What lives in one node's kernel, and is found from all by a name or a port.
//!
//! - [`names`] - which node keeps a name
//! - [`sweeps`] - when tables are searched for what is gone
//! - [`fifo`] - FIFOs of the tree
//! - [`unix`] - Unix sockets that are bound and connected by name
//! - [`datagrams`] - datagrams that are sent to a name
//! - [`datagram_peers`] - datagram sockets that have a name and are connected to one
//! - [`ports`] - ports that sockets of several nodes share
//! - [`shm`] - `/dev/shm`
//! - [`terminals`] - `/dev/pts`
//! - [`listing`] - listings of these two folders

pub(super) mod datagram_peers;
pub(super) mod datagrams;
pub(super) mod fifo;
pub(super) mod listing;
pub(super) mod names;
pub(super) mod ports;
pub(super) mod shm;
pub(super) mod sweeps;
pub(super) mod terminals;
pub(super) mod unix;
