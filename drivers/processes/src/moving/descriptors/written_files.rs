//! Files that an arriving process has open for writing. Each such open is a question to the authority, and the process would ask them one
//! after the other while it stands still: this daemon asks side by side.
//!
//! Refuses: to fail. What is not opened here the process opens by itself, and finds out why it cannot.

use super::files::{open_again, root_of};
use crate::node::lock;
use dunix_keeper::protocol::OpenSpec;
use dunix_wire::processes::resident::FileImage;
use rustix::fs::OFlags;
use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, Weak};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::{JoinSet, spawn_blocking};

/// Most threads for one process; fewer files than that are not worth any.
const THREADS_MAX: usize = 8;
/// Most files of one process.
const FILES_MAX: usize = 256;
/// Most processes of a node at a time, with those given up whose threads still wait for the tree.
const PROCESSES_MAX: usize = 8;

/// What has been opened for a process.
pub(crate) struct Written(Arc<Lent>);

/// Files that one thread closes, whoever drops them: that may wait for who writes.
#[derive(Debug)]
pub(crate) struct Lent {
    /// With the numbers that they get.
    pub(crate) files: Mutex<Vec<(OwnedFd, Vec<i32>)>>,
    turn: Option<SemaphorePermit<'static>>,
    runtime: Handle,
}

impl Drop for Lent {
    fn drop(&mut self) {
        let (files, turn) = (std::mem::take(&mut *lock(&self.files)), self.turn.take());
        if !files.is_empty() {
            self.runtime.spawn_blocking(move || drop((files, turn)));
        }
    }
}

impl Written {
    /// Opens files as a shell sees the tree, with this daemon's rights, and takes them out of `opens`.
    pub(crate) async fn open(host_pid: u32, opens: &mut Vec<OpenSpec>) -> Option<Written> {
        static TURNS: Semaphore = Semaphore::const_new(PROCESSES_MAX);
        let wanted = opens.iter().cloned().enumerate().filter(|(_, open)| is_written(open));
        let wanted: Vec<(usize, OpenSpec)> = wanted.take(FILES_MAX).collect();
        if wanted.len() < THREADS_MAX {
            return None;
        }
        let (turn, root) = (TURNS.try_acquire().ok()?, Arc::new(root_of(host_pid).ok()?));
        let lent = Arc::new(Lent {
            files: Mutex::default(),
            turn: Some(turn),
            runtime: Handle::current(),
        });
        let mut opening = JoinSet::new();
        for some in wanted.chunks(wanted.len().div_ceil(THREADS_MAX)) {
            let (some, root, lent) = (some.to_vec(), root.clone(), lent.clone());
            opening.spawn_blocking(move || {
                let mut opened = Vec::new();
                for (at, open) in some {
                    let Some(file) = open_one(&open, &root) else { continue };
                    lock(&lent.files).push((file, open.numbers));
                    opened.push(at);
                }
                opened
            });
        }
        let mut opened: BTreeSet<usize> = BTreeSet::new();
        while let Some(some) = opening.join_next().await {
            opened.extend(some.ok()?);
        }
        let left =
            std::mem::take(opens).into_iter().enumerate().filter(|(at, _)| !opened.contains(at));
        opens.extend(left.map(|(_, open)| open));
        Some(Written(lent))
    }

    /// For the hall, which may outlive the arrival.
    pub(crate) fn lend(&self) -> Weak<Lent> {
        Arc::downgrade(&self.0)
    }

    /// The process has them: they are its alone when this returns.
    pub(crate) async fn close(self) {
        let close = move || {
            let files = std::mem::take(&mut *lock(&self.0.files));
            drop((files, self));
        };
        // They end with the runtime, too.
        let _ = spawn_blocking(close).await;
    }
}

/// Whether it is a file of the tree that is written, and keeps its flags if it is opened by a link of `/proc`.
fn is_written(open: &OpenSpec) -> bool {
    let flags = OFlags::from_bits_retain(open.flags.cast_unsigned());
    open.meant.is_some_and(|meant| meant.device.is_some())
        && flags.intersects(OFlags::WRONLY | OFlags::RDWR)
        && !flags.intersects(OFlags::PATH | OFlags::NOFOLLOW)
}

fn open_one(open: &OpenSpec, root: &OwnedFd) -> Option<OwnedFd> {
    let (meant, flags, offset) =
        (open.meant?, open.flags.cast_unsigned(), open.offset.unwrap_or(0));
    let image = FileImage { path: open.path.clone(), inode: meant.inode, flags, offset };
    open_again(&image, meant, root).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunix_keeper::protocol::Meant;
    use rustix::fs::{SeekFrom, seek, stat};

    #[tokio::test]
    async fn each_file_is_opened_here_or_left_to_the_process() {
        let own = std::process::id();
        let file = std::env::temp_dir().join(format!("dunix-written-{own}"));
        std::fs::write(&file, "").unwrap();
        let found = stat(&file).unwrap();
        let open = |number: u8| OpenSpec {
            path: file.as_os_str().as_encoded_bytes().to_vec(),
            flags: OFlags::RDWR.bits().cast_signed(),
            offset: Some(number.into()),
            meant: Some(Meant { inode: found.st_ino, device: Some(found.st_dev) }),
            numbers: vec![number.into()],
        };
        let mut opens: Vec<OpenSpec> = (0..20).map(open).collect();
        opens[3].flags = 0;
        opens[7].meant = Some(Meant { inode: found.st_ino + 1, device: Some(found.st_dev) });
        let left = [opens[3].clone(), opens[7].clone()];
        let written = Written::open(own, &mut opens).await.unwrap();
        std::fs::remove_file(&file).unwrap();
        assert_eq!(opens, left);
        assert_eq!(lock(&written.0.files).len(), 18);
        for (fd, numbers) in lock(&written.0.files).iter() {
            assert_eq!(seek(fd, SeekFrom::Current(0)).ok(), u64::try_from(numbers[0]).ok());
        }
        let lent = written.lend();
        written.close().await;
        assert!(lent.upgrade().is_none());
    }
}
