//! The kernel's file systems that are mounted nowhere.
//!
//! Only their devices tell their files from others: who mounts a file system for himself chooses names and numbers in it.

use crate::Result;
use rustix::event::{EventfdFlags, eventfd};
use rustix::fs::{MemfdFlags, fstat, memfd_create};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use rustix::pipe::{PipeFlags, pipe_with};
use std::sync::OnceLock;

/// One of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unmounted {
    /// Of memfd_create(2), anonymous shared memory and segments of System V, unless they have [huge pages](crate::huge_pages).
    Memory,
    /// Of pipe(2).
    Pipes,
    /// Of socket(2).
    Sockets,
    /// Of eventfd(2) and its kin.
    Anonymous,
}

impl Unmounted {
    /// Its `st_dev`.
    ///
    /// # Errors
    /// `EMFILE` and the like, until it has been found once.
    pub fn device(self) -> Result<u64> {
        static DEVICES: [OnceLock<u64>; 4] = [const { OnceLock::new() }; 4];
        let known = &DEVICES[self as usize];
        if let Some(device) = known.get() {
            return Ok(*device);
        }
        let file = match self {
            Unmounted::Memory => memfd_create(c"device", MemfdFlags::CLOEXEC)?,
            Unmounted::Pipes => pipe_with(PipeFlags::CLOEXEC)?.0,
            Unmounted::Sockets => {
                socket_with(AddressFamily::UNIX, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?
            }
            Unmounted::Anonymous => eventfd(0, EventfdFlags::CLOEXEC)?,
        };
        let device = fstat(file)?.st_dev;
        Ok(*known.get_or_init(|| device))
    }

    /// Whether a file with this `st_dev` is one of its.
    #[must_use]
    pub fn has(self, device: u64) -> bool {
        self.device() == Ok(device)
    }
}
