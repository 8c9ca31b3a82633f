//! Files of which this node's kernel may have given leases (fcntl(2), "Leases"), and how it hears of opens at other nodes: a thread of this
//! daemon begins the same open here.
//!
//! ```text
//!  its open(2) ─► the kernel signals the holders, and waits until they yield or their time is up ─► it asks the mount, which refuses
//! ```
//!
//! Owns: a handle (`O_PATH`) on each such file, which no lease counts as an open. Invariant: none outlives the file's last open here.

use super::Mount;
use crate::host::errno;
use dunix_fuse::{Reply, Volume};
use dunix_ids::Ino;
use dunix_wire::files::{Errno, FileLease, FileNotice, FileRequest, Opening};
use rustix::fs::{FileType, Mode, OFlags, fstat, open};
use std::{
    collections::{HashMap, HashSet},
    os::fd::{AsRawFd, OwnedFd},
    sync::Arc,
    time::Duration,
};
use tokio::sync::watch;

/// Of so many files there are leases; one of a further file is `ENOLCK`.
const FILES_MAX: usize = 1 << 14;
/// How long holders are waited for before the opener is told to ask again.
const YIELDS_WITHIN: Duration = Duration::from_millis(10);
/// What the mount answers to an open that was only to break leases.
pub(super) const NOT_OPENED: Errno = Errno::EBUSY;

#[derive(Default)]
pub(crate) struct Leased {
    files: HashMap<Ino, File>,
    serial: u64,
    /// The threads that are breaking leases.
    breakers: HashSet<u32>,
}

struct File {
    handle: Arc<OwnedFd>,
    /// The last one.
    lease: FileLease,
    /// Closed when the thread ends that waits in the place of readers; of writers.
    waiters: [Option<watch::Receiver<()>>; 2],
}

impl Leased {
    pub(super) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// The kernel lets a thread open a file, so that it has no exclusive lease. Returns whether that was only to break leases.
    pub(super) fn lets_open(&mut self, ino: Ino, thread: u32) -> bool {
        if let Some(file) = self.files.get_mut(&ino) {
            file.lease.is_exclusive = false;
        }
        self.breakers.contains(&thread)
    }

    /// Whether a file may have a lease that readers break.
    pub(crate) fn is_exclusive(&self, ino: Ino) -> bool {
        self.files.get(&ino).is_some_and(|file| file.lease.is_exclusive)
    }

    /// What an authority has to know of them.
    pub(super) fn announcements(&self) -> impl Iterator<Item = FileRequest> {
        self.files.iter().map(|(&ino, file)| FileRequest::Lease { ino, lease: file.lease })
    }

    fn note(&mut self, ino: Ino, handle: OwnedFd, is_exclusive: bool) -> Result<FileLease, Errno> {
        if self.files.len() >= FILES_MAX && !self.files.contains_key(&ino) {
            return Err(Errno::ENOLCK);
        }
        self.serial += 1;
        let lease = FileLease { is_exclusive, serial: self.serial };
        let new = || File { handle: Arc::new(handle), lease, waiters: [None, None] };
        self.files.entry(ino).or_insert_with(new).lease = lease;
        Ok(lease)
    }
}

impl Mount {
    /// Has the authority know of a lease that a descriptor of the asker has got. May block.
    pub(super) fn tell_lease(&self, ino: Ino, descriptor: u32, is_exclusive: bool, reply: Reply) {
        let handle = handle_on((self.files.0.device.get(), ino), reply.asker(), descriptor);
        match handle.and_then(|handle| self.held().file_leases.note(ino, handle, is_exclusive)) {
            Ok(lease) => self.ask(FileRequest::Lease { ino, lease }, &[], reply),
            Err(errno) => reply.send(Err(errno), &[]),
        }
    }

    /// A description of a file is closed: with the last one its leases have ended.
    pub(super) fn end_leases(&self, ino: Ino) {
        let ended = {
            let held = &mut *self.held();
            if held.opens.is_used(ino) { None } else { held.file_leases.files.remove(&ino) }
        };
        if let Some(file) = ended {
            self.files.tell_authority(&FileNotice::Unleased(ino, file.lease));
        }
    }

    /// Tells the holders of leases that an open elsewhere breaks. Returns whether there are none, now or a moment later.
    pub(crate) async fn break_leases(self: Arc<Self>, opening: Opening) -> bool {
        let Some((handle, mut waiter)) = self.waiter(opening) else { return true };
        // Whether it ends or not: only the kernel knows what there is by now.
        let _ = tokio::time::timeout(YIELDS_WITHIN, waiter.changed()).await;
        let runtime = self.files.0.runtime.clone();
        let looks = move || self.begin_open(&handle, opening, OFlags::NONBLOCK);
        runtime.spawn_blocking(looks).await.unwrap_or(false)
    }

    /// Has a thread wait in the opener's place, unless one does: as long as it does, the kernel gives no lease that the open would break.
    fn waiter(self: &Arc<Self>, opening: Opening) -> Option<(Arc<OwnedFd>, watch::Receiver<()>)> {
        let mut held = self.held();
        let file = held.file_leases.files.get_mut(&opening.ino)?;
        let waiter = &mut file.waiters[usize::from(opening.writes)];
        waiter.take_if(|waiter| waiter.has_changed().is_err());
        let start = || {
            let (waits, waiter) = watch::channel(());
            let (mount, handle) = (Arc::clone(self), Arc::clone(&file.handle));
            let thread = std::thread::Builder::new().name("lease".into()).spawn(move || {
                mount.begin_open(&handle, opening, OFlags::empty());
                drop(waits);
            });
            if let Err(error) = thread {
                tracing::warn!(%error, "new leases may keep an opener waiting");
            }
            waiter
        };
        Some((Arc::clone(&file.handle), waiter.get_or_insert_with(start).clone()))
    }

    /// Begins an open, which opens nothing. Returns whether no lease was in its way.
    fn begin_open(&self, handle: &OwnedFd, opening: Opening, flags: OFlags) -> bool {
        let thread = rustix::thread::gettid().as_raw_pid().cast_unsigned();
        let access = if opening.writes { OFlags::WRONLY } else { OFlags::RDONLY };
        let name = format!("/proc/self/fd/{}", handle.as_raw_fd());
        self.held().file_leases.breakers.insert(thread);
        let opened = open(name, access | flags | OFlags::CLOEXEC, Mode::empty());
        self.held().file_leases.breakers.remove(&thread);
        let error = opened.err().map(errno);
        if !matches!(error, Some(Errno::EAGAIN | NOT_OPENED)) {
            tracing::warn!(?opening, ?error, "holders of leases do not hear of an open");
        }
        error != Some(Errno::EAGAIN)
    }
}

/// A handle on the file behind a descriptor of a thread, which says that it is this one.
fn handle_on(
    (device, ino): (Option<&u64>, Ino),
    thread: u32,
    descriptor: u32,
) -> Result<OwnedFd, Errno> {
    let name = format!("/proc/{thread}/fd/{descriptor}");
    let handle = open(name, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).map_err(errno)?;
    let stat = fstat(&handle).map_err(errno)?;
    let is_file = FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile;
    let is_it = stat.st_ino == ino.0 && device.is_none_or(|device| *device == stat.st_dev);
    if is_file && is_it { Ok(handle) } else { Err(Errno::EBADF) }
}
