//! Tells the kernel how long a file is: for readers of a [disputed](crate::sizes) one, and for mappings.
//!
//! No notice makes a file shorter. A cut is [taught](super::rights), and recalls of the file wait for that: those of a busy one would overtake each answer.
//!
//! For mappings its last page is not waited for: whoever fills that may be waiting [for this](crate::mapped).
//! The kernel [takes the size](Caches::lengthen) and then locks the page. So another thread tells it, and has done enough when it sleeps for a page.
//! That thread is free again when the fill has its answer.

use super::{LOOK_EVERY, Mount};
use crate::{
    RECALL_DEADLINE,
    held::Held,
    host,
    sizes::{Doubt, Sizes},
};
use dunix_fuse::{Caches, Reply};
use dunix_ids::Ino;
use dunix_wire::files::{Attr, Recall};
use rustix::fs::{AtFlags, StatxFlags, statx};
use std::{
    io,
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    time::{Duration, Instant},
};

/// A thread that has begun so long ago is taken to have got that far: not every kernel says where one sleeps.
const TAKEN_WITHIN: Duration = Duration::from_millis(100);
/// Then a recall goes on: the lesson may be waiting for a page, and that for the recall.
const RECALLS_WAIT: Duration = Duration::from_millis(100);
/// Then a cut stays in doubt: this node's own writes may overtake each answer.
const QUESTIONS_MAX: usize = 4;

impl Mount {
    /// Only for who [wants nothing else](Reply::is_for_size): the rest of an answer is ignored once the doubt is seen to, the mode too.
    pub(super) fn doubt_size(&self, reply: &Reply, attr: &Attr, before: u64) -> Option<Doubt> {
        self.held().sizes.doubt(attr.ino, attr.size, before).filter(|_| reply.is_for_size())
    }

    /// Has the kernel not keep a size that [may be undone](Sizes::may_be_undone).
    pub(super) fn heed_emptying(&self, sizes: &mut Sizes, attr: &Attr, reply: &mut Reply) {
        if self.reporter.is_thread(reply.asker()) {
            sizes.note_reported(attr.ino);
        }
        if sizes.may_be_undone(attr.ino, attr.size, Instant::now()) {
            reply.keep_no_attr();
        }
    }

    /// Sees to it that the kernel has the size in an answer, or a later one.
    pub(super) async fn teach_cut(self: Arc<Self>, attr: Attr) {
        let Attr { ino, kind, size, nlink, .. } = attr;
        // It is to have no name in the porch: see `Rights::note`.
        if nlink == 0 {
            return;
        }
        self.teach(ino, kind, move |mount, path, _| {
            mount.held().sizes.add_lessons(ino, 1);
            let taught = mount.with_handle(ino, path, |file| {
                let look = |how: AtFlags| {
                    statx(file, c"", AtFlags::EMPTY_PATH | how, StatxFlags::SIZE)
                        .map(|found| found.stx_size)
                };
                ask_until_cut(size, look)
                    .inspect(|&(_, bytes)| mount.held().sizes.note_at_most(ino, bytes))
            });
            mount.held().sizes.add_lessons(ino, -1);
            mount.lesson_ended.notify_all();
            let (kept, bytes) = taught?;
            if kept < bytes {
                mount.tell_growth(ino, bytes);
            }
            Ok(())
        })
        .await;
    }

    /// Holds a recall back while a thread of this daemon has the kernel take the file's size.
    pub(super) fn wait_for_size(&self, ino: Ino, recall: Recall) {
        let (due, is_end) = (Instant::now() + RECALLS_WAIT, matches!(recall, Recall::End(..)));
        let dating = || self.held().dating.filter(|&(dated, _)| is_end && dated == ino);
        // Who sleeps for a page has set the size, and the page may be waiting for this. No event tells of that sleep.
        while dating().is_some_and(|(_, thread)| !host::waits_for_page(thread))
            && Instant::now() < due
        {
            std::thread::sleep(LOOK_EVERY);
        }
        let left = due.saturating_duration_since(Instant::now());
        let is_being_taught = |held: &mut Held| held.sizes.is_being_taught(ino);
        drop(self.lesson_ended.wait_timeout_while(self.held(), left, is_being_taught));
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
        self.held().sizes.note_end(ino, bytes);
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

/// Has the kernel ask until it keeps no more than the last answer's `bytes`. Returns both sizes.
fn ask_until_cut(
    mut bytes: u64,
    mut look: impl FnMut(AtFlags) -> rustix::io::Result<u64>,
) -> rustix::io::Result<(u64, u64)> {
    for _ in 0..QUESTIONS_MAX {
        let kept = look(AtFlags::STATX_DONT_SYNC)?;
        if kept > bytes {
            bytes = look(AtFlags::STATX_FORCE_SYNC)?;
        }
        if kept <= bytes {
            return Ok((kept, bytes));
        }
    }
    Err(rustix::io::Errno::AGAIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kernel_is_asked_until_it_is_seen_to_have_a_cut() {
        // What it keeps and what it is answered, by turns.
        let ask = |sizes: &[u64]| {
            let mut sizes = sizes.iter().cycle();
            ask_until_cut(2, |_| Ok(*sizes.next().unwrap())).ok()
        };
        assert_eq!(ask(&[2]), Some((2, 2)));
        assert_eq!(ask(&[9, 2, 9, 3, 3]), Some((3, 3)));
        assert_eq!(ask(&[3, 4]), Some((3, 4)), "it grows");
        assert_eq!(ask(&[9, 2]), None);
    }
}
