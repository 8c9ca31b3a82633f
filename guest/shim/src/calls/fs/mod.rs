//! Calls that name files: what a path leads to in the fabric, and what other nodes have changed meanwhile.
//!
//! - [`path`] - where calls with a path begin
//! - [`status`] - stat(2) and kin
//! - [`renumbered`] - inode numbers of pipes and sockets that have moved
//! - [`entries`] - getdents64(2)
//! - [`getcwd`] - getcwd(2)
//! - [`rename`] - rename(2) of a directory that another node has moved
//! - [`truncate`] - truncate(2), `O_TRUNC`
//! - [`tmpfile`] - `O_TMPFILE`
//! - [`fifo`] - opening FIFOs
//! - [`inotify`] - inotify_add_watch(2)
//! - [`fanotify`] - fanotify(7)
//! - [`mount`] - mount(2) and kin
//! - [`stale`] - names that change during a call
//! - [`recalled`] - attributes that were recalled
//! - [`old_times`] - attributes that were not
//! - [`removed`] - names in a removed directory

pub(super) mod entries;
pub(super) mod fanotify;
pub(super) mod fifo;
pub(super) mod getcwd;
pub(super) mod inotify;
pub(super) mod mount;
pub(super) mod old_times;
pub(super) mod path;
pub(super) mod recalled;
pub(super) mod removed;
pub(super) mod rename;
mod renumbered;
pub(super) mod stale;
pub(super) mod status;
pub(super) mod tmpfile;
pub(super) mod truncate;
