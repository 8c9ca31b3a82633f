//! Duplicates of guests' descriptors. That of a file system which a guest serves (fuse(4)) is a danger: the kernel lets this daemon do nothing with
//! it, but each close(2) waits for that guest's answer, which may never come.

use dunix_linux::{Errno, Result};
use rustix::fs::{AtFlags, FileType, StatxFlags, statx};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicUsize, Ordering};

/// Most threads that wait for such an answer; a further descriptor stays open.
const CLOSING_MAX: usize = 1024;

/// A descriptor that may be such a one. To drop it does not wait.
#[derive(Debug)]
pub(crate) struct Taken {
    /// Until it is dropped.
    fd: Option<OwnedFd>,
    kind: Result<FileType>,
    inode: Option<u64>,
}

impl Taken {
    pub(crate) fn new(fd: OwnedFd) -> Taken {
        // What the kernel knows already: nobody waits for the tree.
        let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
        let stat = statx(&fd, c"", flags, StatxFlags::TYPE | StatxFlags::INO);
        let kind = stat.map(|stat| FileType::from_raw_mode(stat.stx_mode.into()));
        Taken { fd: Some(fd), kind, inode: stat.ok().map(|stat| stat.stx_ino) }
    }

    /// Its number, unless a guest serves it.
    pub(crate) fn inode(&self) -> Option<u64> {
        self.inode
    }

    /// Whether it may be a plain file.
    pub(crate) fn may_be_file(&self) -> bool {
        self.kind.is_ok_and(FileType::is_file) || self.is_served_by_guest()
    }

    fn is_served_by_guest(&self) -> bool {
        self.kind == Err(Errno::ACCESS)
    }

    /// The descriptor itself.
    ///
    /// # Errors
    /// `EACCES` if a guest serves it, as for all that could be done with it.
    pub(crate) fn harmless(mut self) -> Result<OwnedFd> {
        let is_harmless = !self.is_served_by_guest();
        self.fd.take_if(|_| is_harmless).ok_or(Errno::ACCESS)
    }
}

impl AsFd for Taken {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_ref().expect("it is there until this is dropped").as_fd()
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        static CLOSING: AtomicUsize = AtomicUsize::new(0);
        let is_danger = self.is_served_by_guest();
        let Some(fd) = self.fd.take_if(|_| is_danger) else { return };
        // Without a thread it must not be closed here.
        let fd = std::mem::ManuallyDrop::new(fd);
        let close = move || {
            drop(std::mem::ManuallyDrop::into_inner(fd));
            CLOSING.fetch_sub(1, Ordering::Relaxed);
        };
        let has_room = CLOSING.fetch_add(1, Ordering::Relaxed) < CLOSING_MAX;
        if !has_room || std::thread::Builder::new().name("close".into()).spawn(close).is_err() {
            CLOSING.fetch_sub(1, Ordering::Relaxed);
            tracing::warn!("a file stays open: the program that serves it does not answer");
        }
    }
}
