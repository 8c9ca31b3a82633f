//! The store of file data: one object a file, named by its inode, in a directory on disk.
//!
//! A file that was never written has none. Owns: the directory `objects` below the upper. Refuses:
//! everything but data and their times; names, owners and modes are the tree's. Invariant: no object
//! is shared by two inodes, and none is left from an earlier life of the volume.

use crate::{
    host::{errno, io_errno, timestamps},
    lock,
};
use dunix_ids::Ino;
use dunix_wire::{
    files::{Errno, Statfs, Time},
    mounts::Mark,
};
use rustix::{
    fd::{AsFd, OwnedFd},
    fs::{AtFlags, Mode, OFlags, SeekFrom, Stat, seek},
};
use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard},
    thread,
};

const SHARDS: u64 = 256;

pub(crate) struct Objects {
    root: OwnedFd,
    /// Then syncfs(2) says yes and does nothing: the kernel tells no such server.
    is_behind_fuse: bool,
    /// The files that may have one. The host is asked about no others: a name that it lacks is dear to look up, and stays in its cache.
    made: Mutex<BTreeSet<Ino>>,
    losses: Mutex<Losses>,
}

/// What [`Objects::flush`] has heard and nobody else yet: the host tells no later descriptor that it could not write.
#[derive(Default)]
struct Losses {
    of_files: BTreeMap<Ino, Errno>,
    of_any: Option<Errno>,
}

impl Objects {
    /// Opens the store in `upper`, or makes it. What `keeps` does not say of is removed: no name leads there.
    pub(crate) fn open_store(upper: &Path, keeps: impl Fn(Ino) -> bool) -> io::Result<Objects> {
        let path = upper.join("objects");
        let mut made = BTreeSet::new();
        for shard in 0..SHARDS {
            let shard = path.join(format!("{shard:02x}"));
            std::fs::create_dir_all(&shard)?;
            for object in std::fs::read_dir(shard)? {
                let object = object?;
                let ino = object.file_name().to_str().map(|name| u64::from_str_radix(name, 16));
                if let Some(ino) = ino.and_then(Result::ok).map(Ino).filter(|ino| keeps(*ino)) {
                    made.insert(ino);
                } else {
                    std::fs::remove_file(object.path())?;
                }
            }
        }
        let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
        let root = rustix::fs::open(&path, flags, Mode::empty())?;
        let is_behind_fuse = rustix::fs::fstatfs(&root)?.f_type.cast_unsigned() == Mark::FUSE;
        Ok(Objects { root, is_behind_fuse, made: Mutex::new(made), losses: Mutex::default() })
    }

    /// Opens the object of a file, if it has one.
    pub(crate) fn open(&self, ino: Ino) -> Result<Option<File>, Errno> {
        if !self.made().contains(&ino) {
            return Ok(None);
        }
        let flags = OFlags::RDWR | OFlags::CLOEXEC;
        match rustix::fs::openat(&self.root, name(ino), flags, Mode::empty()) {
            Ok(fd) => Ok(Some(File::from(fd))),
            Err(rustix::io::Errno::NOENT) => Ok(None),
            Err(other) => Err(errno(other)),
        }
    }

    /// Makes the object of a file that has none.
    pub(crate) fn create(&self, ino: Ino) -> Result<File, Errno> {
        self.open_making(ino, OFlags::EXCL)
    }

    /// Opens the object of a file, and makes it if there is none.
    pub(crate) fn obtain(&self, ino: Ino) -> Result<File, Errno> {
        self.open_making(ino, OFlags::empty())
    }

    fn open_making(&self, ino: Ino, flags: OFlags) -> Result<File, Errno> {
        self.made().insert(ino);
        let flags = flags | OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC;
        let fd = rustix::fs::openat(&self.root, name(ino), flags, Mode::from_raw_mode(0o600));
        fd.map(File::from).map_err(errno)
    }

    /// Returns an object's attributes, if there is one.
    pub(crate) fn stat(&self, ino: Ino) -> Option<Stat> {
        self.try_stat(ino).ok()
    }

    /// Whether the host says neither what an object is like, nor that there is none.
    pub(crate) fn is_unreadable(&self, ino: Ino) -> bool {
        self.try_stat(ino).is_err_and(|errno| errno != rustix::io::Errno::NOENT)
    }

    fn try_stat(&self, ino: Ino) -> rustix::io::Result<Stat> {
        if !self.made().contains(&ino) {
            return Err(rustix::io::Errno::NOENT);
        }
        rustix::fs::statat(&self.root, name(ino), AtFlags::SYMLINK_NOFOLLOW)
    }

    /// Sets those times of an object that are given, if there is one. Needs no descriptor.
    pub(crate) fn set_times(&self, ino: Ino, atime: Option<Time>, mtime: Option<Time>) {
        if !self.made().contains(&ino) {
            return;
        }
        let times = timestamps(atime, mtime);
        match rustix::fs::utimensat(&self.root, name(ino), &times, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(()) | Err(rustix::io::Errno::NOENT) => {}
            Err(errno) => tracing::warn!(?errno, "an object's times cannot be set"),
        }
    }

    /// Removes the object of a file that is no more; that it had none is no error.
    pub(crate) fn remove(&self, ino: Ino) {
        if !self.made().remove(&ino) {
            return;
        }
        self.losses().of_files.remove(&ino);
        match rustix::fs::unlinkat(&self.root, name(ino), AtFlags::empty()) {
            Ok(()) | Err(rustix::io::Errno::NOENT) => {}
            Err(error) => tracing::warn!(?ino, %error, "an object stays behind"),
        }
    }

    pub(crate) fn sizes(&self) -> Result<Statfs, Errno> {
        sizes(&self.root)
    }

    /// Has the data and times of some files on disk, as far as the host can: errors are [kept](Objects::take_loss) for who syncs them himself. Returns
    /// one of them, if there was any.
    pub(crate) fn flush(&self, files: &[Ino]) -> Option<Errno> {
        /// More are sooner done with all else.
        const SINGLY_MAX: usize = 32;
        if self.is_behind_fuse {
            return self.flush_side_by_side(files);
        }
        let all = LazyCell::new(|| {
            let synced = rustix::fs::syncfs(&self.root).map_err(errno);
            synced.inspect_err(|errno| self.losses().of_any = Some(*errno))
        });
        if files.len() > SINGLY_MAX && all.is_ok() {
            return None;
        }
        let failure = LazyCell::get(&all).and_then(|synced| synced.err());
        // syncfs(2) needs no further descriptor.
        self.flush_singly(files, |_| *all).or(failure)
    }

    /// `otherwise` is for one that cannot be opened.
    fn flush_singly(
        &self,
        files: &[Ino],
        otherwise: impl Fn(Errno) -> Result<(), Errno>,
    ) -> Option<Errno> {
        let mut failure = None;
        for &ino in files {
            let synced = match self.open(ino) {
                Ok(Some(object)) => object.sync_all().map_err(|error| io_errno(&error)),
                Ok(None) => Ok(()),
                Err(errno) => otherwise(errno),
            };
            if let Err(errno) = synced {
                tracing::error!(?ino, ?errno, "the data of a file are not on disk");
                let mut losses = self.losses();
                losses.of_files.insert(ino, errno);
                (losses.of_any, failure) = (Some(errno), Some(errno));
            }
        }
        failure
    }

    /// Each takes a way over a network, mostly.
    fn flush_side_by_side(&self, files: &[Ino]) -> Option<Errno> {
        const THREADS_MAX: usize = 16;
        let mut shares = files.chunks(files.len().div_ceil(THREADS_MAX).max(1));
        let own = shares.next()?;
        thread::scope(|scope| {
            let begin = |share| {
                let flush = move || self.flush_singly(share, Err);
                thread::Builder::new().spawn_scoped(scope, flush).map_err(|_| flush())
            };
            let others: Vec<_> = shares.map(begin).collect();
            let failure = self.flush_singly(own, Err);
            let ended = others.into_iter().map(|other| match other {
                Ok(thread) => thread.join().unwrap_or(Some(Errno::EIO)),
                Err(done) => done,
            });
            ended.fold(failure, Option::or)
        })
    }

    /// Fails once after data of a file could not be flushed.
    pub(crate) fn take_loss(&self, ino: Ino) -> Result<(), Errno> {
        self.losses().of_files.remove(&ino).map_or(Ok(()), Err)
    }

    /// The same for any file.
    pub(crate) fn take_any_loss(&self) -> Result<(), Errno> {
        self.losses().of_any.take().map_or(Ok(()), Err)
    }

    pub(crate) fn sync(&self) -> Result<(), Errno> {
        sync_all(&self.root)
    }

    fn losses(&self) -> MutexGuard<'_, Losses> {
        lock(&self.losses)
    }

    fn made(&self) -> MutexGuard<'_, BTreeSet<Ino>> {
        lock(&self.made)
    }
}

/// Returns the objects in `upper`, by their files' numbers, and where they are.
pub(crate) fn list(upper: &Path) -> io::Result<Vec<(Ino, PathBuf)>> {
    let mut found = Vec::new();
    for shard in 0..SHARDS {
        let objects = match std::fs::read_dir(upper.join(format!("objects/{shard:02x}"))) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            other => other?,
        };
        for object in objects {
            let object = object?;
            let name = object.file_name();
            let ino = name.to_str().and_then(|name| u64::from_str_radix(name, 16).ok());
            found.extend(ino.map(|ino| (Ino(ino), object.path())));
        }
    }
    Ok(found)
}

/// Writes all of the file system that a directory of the host is on to its disk.
pub(crate) fn sync_all(directory: impl AsFd) -> Result<(), Errno> {
    let opened = rustix::fs::openat(directory, ".", OFlags::CLOEXEC, Mode::empty());
    opened.and_then(rustix::fs::syncfs).map_err(errno)
}

/// The sizes of the file system that a file of the host is on.
pub(crate) fn sizes(file: impl AsFd) -> Result<Statfs, Errno> {
    let stat = rustix::fs::fstatvfs(file).map_err(errno)?;
    Ok(Statfs {
        blocks: stat.f_blocks,
        blocks_free: stat.f_bfree,
        blocks_available: stat.f_bavail,
        files: stat.f_files,
        files_free: stat.f_ffree,
        block_bytes: u32::try_from(stat.f_frsize).unwrap_or(4096),
    })
}

/// Copies all data of `from` to an empty file. Holes stay holes; the host shares blocks if it can.
pub(crate) fn copy(from: &File, to: &File) -> Result<(), Errno> {
    /// So often it begins anew for a file that the host keeps changing; then it is what cp(1) would make of it.
    const TRIES_MAX: usize = 4;
    for _ in 1..TRIES_MAX {
        if try_copy(from, to).map_err(|error| io_errno(&error))? {
            return Ok(());
        }
        to.set_len(0).map_err(|error| io_errno(&error))?;
    }
    try_copy(from, to).map(drop).map_err(|error| io_errno(&error))
}

/// Returns false if what it has taken for holes may have been cut off meanwhile.
fn try_copy(from: &File, mut to: &File) -> io::Result<bool> {
    let (before, mut copied) = (from.metadata()?, 0);
    let size = read_runs(from, |offset, mut run| {
        seek(to, SeekFrom::Start(offset))?;
        io::copy(&mut run, &mut to).inspect(|bytes| copied += bytes)
    })?;
    let after = from.metadata()?;
    to.set_len(size.min(after.len()))?;
    Ok(copied >= size || (before.len(), before.modified()?) == (after.len(), after.modified()?))
}

/// Has what lies between the holes of a file be read, each run with its offset. Returns the file's size.
pub(crate) fn read_runs(
    file: &File,
    mut read: impl FnMut(u64, io::Take<&File>) -> io::Result<u64>,
) -> io::Result<u64> {
    let (size, mut at) = (file.metadata()?.len(), 0);
    while at < size {
        let start = seek(file, SeekFrom::Data(at));
        let run = start.and_then(|start| seek(file, SeekFrom::Hole(start)).map(|end| start..end));
        let run = match run {
            Err(rustix::io::Errno::NXIO) => break,
            other => other?,
        };
        seek(file, SeekFrom::Start(run.start))?;
        read(run.start, Read::take(file, run.end - run.start))?;
        at = run.end;
    }
    Ok(size)
}

fn name(ino: Ino) -> String {
    format!("{:02x}/{:x}", ino.0 % SHARDS, ino.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{FileExt, MetadataExt};

    #[test]
    fn what_is_cut_during_a_copy_leaves_no_zeros() {
        let [from, to] = [(); 2].map(|()| tempfile::tempfile().unwrap());
        from.write_all_at(&vec![1; 64 << 20], 0).unwrap();
        std::thread::scope(|scope| {
            let copying = scope.spawn(|| copy(&from, &to));
            while to.metadata().unwrap().len() == 0 && !copying.is_finished() {}
            from.set_len(1).unwrap();
            assert_eq!(copying.join().unwrap(), Ok(()));
        });
        let mut last = [0];
        to.read_exact_at(&mut last, to.metadata().unwrap().len() - 1).unwrap();
        assert_eq!(last, [1]);
    }

    #[test]
    fn only_what_was_made_or_kept_is_looked_for() {
        let (upper, [kept, made, other]) = (tempfile::tempdir().unwrap(), [7, 8, 9].map(Ino));
        let open_store = || Objects::open_store(upper.path(), |_| true).unwrap();
        open_store().create(kept).unwrap();
        let objects = open_store();
        objects.create(made).unwrap();
        open_store().create(other).unwrap();
        for ino in [kept, made, other] {
            let found = [objects.stat(ino).is_some(), objects.open(ino).unwrap().is_some()];
            assert_eq!(found, [ino != other; 2]);
            objects.remove(ino);
        }
        assert!(list(upper.path()).unwrap().into_iter().map(|(ino, _)| ino).eq([other]));
    }

    #[test]
    fn a_copy_has_the_holes_of_its_original() {
        const MEBI: u64 = 1 << 20;
        let [from, to] = [(); 2].map(|()| tempfile::tempfile().unwrap());
        let places = [5, 32 * MEBI - 1];
        places.iter().for_each(|at| from.write_all_at(b"data", *at).unwrap());
        from.set_len(64 * MEBI).unwrap();
        copy(&from, &to).unwrap();
        for at in places {
            let mut bytes = [1; 6];
            to.read_exact_at(&mut bytes, at - 1).unwrap();
            assert_eq!(&bytes, b"\0data\0");
        }
        let copied = to.metadata().unwrap();
        assert_eq!(copied.len(), 64 * MEBI);
        assert!(copied.blocks() * 512 < 16 * MEBI, "{} blocks", copied.blocks());
    }

    #[test]
    fn times_are_set_without_a_descriptor() {
        dunix_linux::shortage::with_free_descriptors(16, || {
            let place = tempfile::tempdir().unwrap();
            let objects = Objects::open_store(place.path(), |_| false).unwrap();
            objects.create(Ino(7)).unwrap();
            let _taken: Vec<_> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
            objects.set_times(Ino(7), None, Some(Time { secs: 5, nanos: 0 }));
            assert_eq!(objects.stat(Ino(7)).unwrap().st_mtime, 5);
        });
    }
}
