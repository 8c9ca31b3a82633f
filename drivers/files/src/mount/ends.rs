//! Tells the kernel how long a file is, without waiting for its last page: whoever fills that may be waiting [for this](crate::mapped).
//!
//! The kernel [takes the size](Caches::lengthen) and then locks the page. So another thread tells it, and has done enough when it sleeps for a page.
//! That thread is free again when the fill has its answer.

use super::{LOOK_EVERY, Mount};
use crate::{RECALL_DEADLINE, host};
use dunix_fuse::Caches;
use dunix_ids::Ino;
use std::{
    io,
    sync::mpsc::{self, RecvTimeoutError},
    time::{Duration, Instant},
};

/// A thread that has begun so long ago is taken to have got that far: not every kernel says where one sleeps.
const TAKEN_WITHIN: Duration = Duration::from_millis(100);

impl Mount {
    /// Blocks until the kernel takes a file to have at least so many bytes. Returns whether it knows the inode.
    pub(super) fn lengthen(&self, caches: Caches, ino: Ino, bytes: u64) -> io::Result<bool> {
        let (begin, begun) = mpsc::channel();
        let (end, ended) = mpsc::channel();
        self.files.0.runtime.spawn_blocking(move || {
            // Nobody may listen any more.
            let _ = begin.send(rustix::thread::gettid().as_raw_pid().cast_unsigned());
            let _ = end.send(caches.lengthen(ino, bytes));
        });
        let thread = begun.recv_timeout(RECALL_DEADLINE).map_err(io::Error::other)?;
        let due = Instant::now() + TAKEN_WITHIN;
        loop {
            match ended.recv_timeout(LOOK_EVERY) {
                Err(RecvTimeoutError::Timeout) => {}
                known => return known.map_err(io::Error::other)?,
            }
            if host::waits_for_page(thread) || Instant::now() >= due {
                return Ok(true);
            }
        }
    }
}
