//! Tells the kernel how long a file is: for readers of a [disputed](crate::sizes) one, and for mappings.
//!
//! For mappings its last page is not waited for: whoever fills that may be waiting [for this](crate::mapped).
//! The kernel [takes the size](Caches::lengthen) and then locks the page. So another thread tells it, and has done enough when it sleeps for a page.
//! That thread is free again when the fill has its answer.

use super::{LOOK_EVERY, Mount};
use crate::{
    RECALL_DEADLINE, host,
    sizes::{Doubt, Effect},
};
use dunix_fuse::{Caches, Reply};
use dunix_ids::Ino;
use dunix_wire::files::{Attr, Recall};
use std::{
    io,
    sync::mpsc::{self, RecvTimeoutError},
    time::{Duration, Instant},
};

/// A thread that has begun so long ago is taken to have got that far: not every kernel says where one sleeps.
const TAKEN_WITHIN: Duration = Duration::from_millis(100);

impl Mount {
    /// Only for who [wants nothing else](Reply::is_for_size): the rest of an answer is ignored once the doubt is seen to, the mode too.
    pub(super) fn doubt_size(&self, reply: &Reply, attr: &Attr, before: u64) -> Option<Doubt> {
        self.held().sizes.doubt(attr.ino, attr.size, before).filter(|_| reply.is_for_size())
    }

    /// Does what the kernel does when it takes a greater size from an answer, and waits for pages as that does.
    pub(super) fn tell_growth(&self, ino: Ino, bytes: u64) {
        let Some((caches, _)) = self.kernel.get() else { return };
        // Other readers would find zeros behind the former end, and an older answer could bring that back.
        self.drop_inode(Recall::Pages(ino));
        let is_due = self.held().sizes.doubt(ino, bytes, bytes).is_some();
        if is_due && caches.lengthen(ino, bytes).is_ok() {
            self.held().sizes.note_at_least(ino, bytes);
            // It may have been cut and read meanwhile.
            self.drop_inode(Recall::Pages(ino));
        }
    }

    /// Blocks until the kernel takes a file to have at least so many bytes. Returns whether it knows the inode.
    pub(super) fn lengthen(&self, caches: Caches, ino: Ino, bytes: u64) -> io::Result<bool> {
        self.held().sizes.note_effect(ino, Effect::Lengthens(bytes), 0);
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
