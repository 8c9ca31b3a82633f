//! The data of one file: where they are, and the one descriptor that all its opens share.
//!
//! ```text
//!  Lower ──writer()──► Object(none: empty) ──writer()──► Object(some)
//! ```
//!
//! Owns: the copy-up, which only those wait for who use the same file. Invariant: whoever reads after a
//! change was acknowledged reads the change, through whichever open.

use crate::{
    host::{self, time},
    lock,
    lower::Lower,
    objects::{self, Objects},
};
use dunix_ids::Ino;
use dunix_wire::files::{Attr, Errno, Time};
use rustix::fs::Stat;
use std::{
    fs::File,
    os::fd::AsRawFd,
    sync::{Arc, Mutex, MutexGuard, TryLockError},
};

/// What of the old data a change needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Keep {
    All,
    Nothing,
}

pub(crate) struct Body {
    ino: Ino,
    place: Mutex<Place>,
    /// Held by who appends, so that he knows where.
    appending: Mutex<()>,
}

enum Place {
    Lower { path: Vec<u8>, file: Option<Arc<File>> },
    Object { file: Option<Arc<File>> },
}

/// Where to look for data.
#[derive(Clone, Copy)]
pub(crate) struct Stores<'a> {
    pub(crate) lower: &'a Lower,
    pub(crate) objects: &'a Objects,
}

impl Body {
    pub(crate) fn in_lower(ino: Ino, path: Vec<u8>) -> Body {
        Body::at(ino, Place::Lower { path, file: None })
    }

    pub(crate) fn in_object(ino: Ino) -> Body {
        Body::at(ino, Place::Object { file: None })
    }

    fn at(ino: Ino, place: Place) -> Body {
        Body { ino, place: Mutex::new(place), appending: Mutex::default() }
    }

    /// Appends while nobody else does.
    pub(crate) fn append<T>(&self, write: impl FnOnce() -> T) -> T {
        let _turn = lock(&self.appending);
        write()
    }

    /// Whether nobody is at work on the data at this moment.
    pub(crate) fn is_free(&self) -> bool {
        !matches!(self.place.try_lock(), Err(TryLockError::WouldBlock))
    }

    /// Returns a file to read from; `None` is an empty one.
    pub(crate) fn reader(&self, stores: Stores<'_>) -> Result<Option<Arc<File>>, Errno> {
        match &mut *self.lock() {
            Place::Lower { path, file } => {
                if file.is_none() {
                    *file = Some(Arc::new(stores.lower.open(path)?));
                }
                Ok(file.clone())
            }
            Place::Object { file } => {
                if file.is_none() {
                    *file = stores.objects.open(self.ino)?.map(Arc::new);
                }
                Ok(file.clone())
            }
        }
    }

    /// Returns the object, if it is open already.
    pub(crate) fn open_object(&self) -> Option<Arc<File>> {
        match &*self.lock() {
            Place::Lower { .. } => None,
            Place::Object { file } => file.clone(),
        }
    }

    /// Returns a file to write to. Data of the lower are copied first, with their times, which `attr`
    /// has.
    pub(crate) fn writer(
        &self,
        stores: Stores<'_>,
        keep: Keep,
        attr: &Attr,
    ) -> Result<Arc<File>, Errno> {
        let mut place = self.lock();
        let file = match &*place {
            Place::Object { file: Some(file) } => return Ok(Arc::clone(file)),
            Place::Object { file: None } => match stores.objects.create(self.ino) {
                Err(Errno::EEXIST) => Arc::new(stores.objects.obtain(self.ino)?),
                made => {
                    let file = made?;
                    // A file may be much older than its object.
                    set_times(&file, Some(attr.atime), Some(attr.mtime));
                    Arc::new(file)
                }
            },
            Place::Lower { path, file } => {
                // A descriptor of its own: a copy moves the offset.
                let open = || match file {
                    // What has been read so far: the host may have put another file at its path.
                    Some(kept) => File::open(format!("/proc/self/fd/{}", kept.as_raw_fd()))
                        .map_err(|error| host::io_errno(&error)),
                    None => stores.lower.open(path),
                };
                Arc::new(self.copy_up(stores, keep, attr, open)?)
            }
        };
        *place = Place::Object { file: Some(Arc::clone(&file)) };
        Ok(file)
    }

    /// Returns the object's attributes; `None` if there is no object.
    pub(crate) fn stat(&self, stores: Stores<'_>) -> Option<Stat> {
        match &*self.lock() {
            Place::Lower { .. } => None,
            Place::Object { file: Some(file) } => rustix::fs::fstat(file).ok(),
            Place::Object { file: None } => stores.objects.stat(self.ino),
        }
    }

    /// Sets those of the object's times that are given; without an object those of the tree count.
    pub(crate) fn set_times(&self, stores: Stores<'_>, atime: Option<Time>, mtime: Option<Time>) {
        match &*self.lock() {
            Place::Lower { .. } => {}
            Place::Object { file: Some(file) } => set_times(file, atime, mtime),
            Place::Object { file: None } => stores.objects.set_times(self.ino, atime, mtime),
        }
    }

    /// Whether its next use opens a path of the lower.
    pub(crate) fn goes_by_path(&self) -> bool {
        self.place.try_lock().is_ok_and(|place| matches!(*place, Place::Lower { file: None, .. }))
    }

    /// The lower has it elsewhere now, or nowhere. A descriptor serves on.
    pub(crate) fn moved_to(&self, now: Vec<u8>) {
        if let Place::Lower { path, .. } = &mut *self.lock() {
            *path = now;
        }
    }

    /// Whether its descriptor may be all that leads to data which are wanted later: the host has removed the file, or may do so while it is
    /// read bit by bit, as programs are.
    pub(crate) fn is_dear(&self) -> bool {
        /// So much a kernel reads at once.
        const SMALL_BYTES: u64 = 128 << 10;
        let Place::Lower { path, file: Some(file) } = &*self.lock() else { return false };
        path.is_empty() || file.metadata().is_ok_and(|file| file.len() > SMALL_BYTES)
    }

    /// Closes the descriptor; it is opened again when needed.
    pub(crate) fn rest(&self) {
        match &mut *self.lock() {
            Place::Lower { file, .. } | Place::Object { file } => *file = None,
        }
    }

    fn copy_up(
        &self,
        stores: Stores<'_>,
        keep: Keep,
        attr: &Attr,
        open: impl FnOnce() -> Result<File, Errno>,
    ) -> Result<File, Errno> {
        let object = stores.objects.create(self.ino)?;
        if keep == Keep::All {
            let copied = open().and_then(|file| objects::copy(&file, &object));
            // The journal may say at any time that this is the file: without a sync a loss of power would take what it held before.
            let copied =
                copied.and_then(|()| object.sync_all().map_err(|error| host::io_errno(&error)));
            if let Err(errno) = copied {
                stores.objects.remove(self.ino);
                return Err(errno);
            }
            set_times(&object, Some(attr.atime), Some(attr.mtime));
        }
        Ok(object)
    }

    fn lock(&self) -> MutexGuard<'_, Place> {
        lock(&self.place)
    }
}

/// Most by which the host's clock for files is behind: some ticks.
const STAMP_LAG_NANOS: i128 = 50_000_000;

/// Puts an object's size and times in place of the tree's.
#[expect(clippy::unnecessary_cast, reason = "the field's types differ between architectures")]
pub(crate) fn overlay(attr: &mut Attr, stat: &Stat) {
    attr.size = u64::try_from(stat.st_size).unwrap_or(0);
    attr.blocks = u64::try_from(stat.st_blocks).unwrap_or(0);
    attr.atime = time(stat.st_atime as i64, stat.st_atime_nsec as i64);
    attr.mtime = time(stat.st_mtime as i64, stat.st_mtime_nsec as i64);
    // A change of data is [dated](crate::host::date) by that. One that lies ahead of the host's stamp, which lags, was set by hand.
    let stamped = time(stat.st_ctime as i64, stat.st_ctime_nsec as i64);
    let nanos = |time: Time| i128::from(time.secs) * 1_000_000_000 + i128::from(time.nanos);
    let is_date = nanos(attr.mtime) - nanos(stamped) <= STAMP_LAG_NANOS;
    attr.ctime = attr.ctime.max(if is_date { attr.mtime } else { stamped });
}

fn set_times(file: &File, atime: Option<Time>, mtime: Option<Time>) {
    if let Err(errno) = host::set_times(file, atime, mtime) {
        tracing::warn!(?errno, "an object's times cannot be set");
    }
}
