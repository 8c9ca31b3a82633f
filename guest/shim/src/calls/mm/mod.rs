//! Memory: mappings, what processes share, and the locks and rings that lie in it.
//!
//! - [`memory`] - mapping calls, and the reserved range
//! - [`fence`] - keeps the kernel from giving that range away
//! - [`limit`] - how much memory the node has
//! - [`pkeys`] - protection keys
//! - [`mempolicy`] - NUMA policies
//! - [`shared_memory`] - shared memory of other nodes
//! - [`spread`] - calls on files whose pages other nodes have
//! - [`ipc`] - System V IPC
//! - [`robust`] - robust futexes
//! - [`pi_futex`] - futexes that inherit priority
//! - [`aio`] - contexts of io_setup(2)

pub(crate) mod aio;
pub(crate) mod fence;
pub(crate) mod ipc;
pub(super) mod limit;
pub(crate) mod memory;
pub(crate) mod mempolicy;
pub(super) mod pi_futex;
pub(crate) mod pkeys;
pub(super) mod robust;
pub(super) mod shared_memory;
pub(crate) mod spread;
