//! Files that an arriving process has open for writing. Each such open is a question to the authority, and the process would ask them one
//! after the other while it stands still: this daemon asks side by side.
//!
//! Refuses: to fail. What is not opened here the process opens by itself, and finds out why it cannot.

use super::files::{open_again, root_of};
use crate::remote::Aside;
use dunix_keeper::protocol::OpenSpec;
use dunix_wire::processes::resident::FileImage;
use rustix::fs::OFlags;
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Weak};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::{JoinSet, spawn_blocking};

/// Most threads for one process; fewer files than that are not worth any.
const THREADS_MAX: usize = 8;
/// Most files of one process.
const FILES_MAX: usize = 256;
/// Most processes of a node at a time.
const PROCESSES_MAX: usize = 8;

/// Descriptors, with the numbers that they get.
pub(super) type Lent = Vec<(Aside, Vec<i32>)>;

/// What has been opened for a process.
pub(super) struct Written {
    files: Arc<Lent>,
    _turn: SemaphorePermit<'static>,
}

impl Written {
    /// Opens files as a shell sees the tree, with this daemon's rights, and takes them out of `opens`.
    pub(super) async fn open(host_pid: u32, opens: &mut Vec<OpenSpec>) -> Option<Written> {
        static TURNS: Semaphore = Semaphore::const_new(PROCESSES_MAX);
        let wanted = opens.iter().cloned().enumerate().filter(|(_, open)| is_written(open));
        let wanted: Vec<(usize, OpenSpec)> = wanted.take(FILES_MAX).collect();
        if wanted.len() < THREADS_MAX {
            return None;
        }
        let (turn, root) = (TURNS.try_acquire().ok()?, Arc::new(root_of(host_pid).ok()?));
        let mut opening = JoinSet::new();
        for some in wanted.chunks(wanted.len().div_ceil(THREADS_MAX)) {
            let (some, root) = (some.to_vec(), root.clone());
            opening.spawn_blocking(move || {
                let opened =
                    some.into_iter().filter_map(|(at, it)| Some((at, open_one(it, &root)?)));
                opened.collect::<Vec<_>>()
            });
        }
        let mut opened: BTreeMap<usize, Aside> = BTreeMap::new();
        while let Some(some) = opening.join_next().await {
            opened.extend(some.unwrap_or_default());
        }
        let mut files = Lent::new();
        for (at, open) in std::mem::take(opens).into_iter().enumerate() {
            match opened.remove(&at) {
                Some(file) => files.push((file, open.numbers)),
                None => opens.push(open),
            }
        }
        Some(Written { files: Arc::new(files), _turn: turn })
    }

    /// For the doorbell's thread, which is not to close them: that may wait for who writes.
    pub(super) fn lend(&self) -> Weak<Lent> {
        Arc::downgrade(&self.files)
    }

    /// The process has them: they are its alone when this returns.
    pub(super) async fn close(self) {
        let files = Arc::into_inner(self.files).unwrap_or_default();
        let close = move || files.into_iter().for_each(|(file, _)| drop(file.into_inner()));
        // They end with the runtime, too.
        let _ = spawn_blocking(close).await;
    }
}

/// Whether it is a file of the tree that is written, and can be opened by a link of `/proc`.
fn is_written(open: &OpenSpec) -> bool {
    let flags = OFlags::from_bits_retain(open.flags.cast_unsigned());
    open.meant.is_some_and(|meant| meant.device.is_some())
        && flags.intersects(OFlags::WRONLY | OFlags::RDWR)
        && !flags.intersects(OFlags::PATH | OFlags::NOFOLLOW)
}

fn open_one(open: OpenSpec, root: &OwnedFd) -> Option<Aside> {
    let (meant, flags, offset) =
        (open.meant?, open.flags.cast_unsigned(), open.offset.unwrap_or(0));
    let image = FileImage { path: open.path, inode: meant.inode, flags, offset };
    open_again(&image, meant, root).ok().map(Aside::from)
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
        assert_eq!(written.files.len(), 18);
        for (fd, numbers) in written.files.iter() {
            assert_eq!(seek(fd, SeekFrom::Current(0)).ok(), u64::try_from(numbers[0]).ok());
        }
        let lent = written.lend();
        written.close().await;
        assert!(lent.upgrade().is_none());
    }
}
