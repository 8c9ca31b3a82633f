//! Paths below `/proc` and `/dev`, of which the host's kernel knows one node's part only.
//!
//! - [`proc_text`] - a process's `stat` and `status`
//! - [`rewound`] - these, read again after lseek(2)
//! - [`proc_remote`] - what other nodes have of `/proc`
//! - [`proc_exe`] - `/proc/self/exe`
//! - [`dev_fd`] - names for descriptors, such as `/dev/stdout`
//! - [`dev_node`] - `/dev/node`
//! - [`dev_shm`] - `/dev/shm`
//! - [`dev_pts`] - `/dev/pts`
//! - [`links`] - symbolic links into the last two

pub(super) mod dev_fd;
pub(super) mod dev_node;
pub(super) mod dev_pts;
pub(crate) mod dev_shm;
pub(super) mod links;
pub(crate) mod proc_exe;
pub(super) mod proc_remote;
pub(super) mod proc_text;
pub(crate) mod rewound;
