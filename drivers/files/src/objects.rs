//! The store of file data: one object a file, named by its inode, in a directory on disk.
//!
//! A file without an object is empty. Owns: the directory `objects` below the upper. Refuses:
//! everything but data and their times; names, owners and modes are the tree's. Invariant: no object
//! is shared by two inodes, and none is left from an earlier life of the volume.

use crate::host::{errno, io_errno};
use dunix_ids::Ino;
use dunix_wire::files::{Errno, Statfs};
use rustix::{
    fd::{AsFd, OwnedFd},
    fs::{AtFlags, Mode, OFlags, Stat},
};
use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
};

const SHARDS: u64 = 256;

pub(crate) struct Objects {
    root: OwnedFd,
}

impl Objects {
    /// Opens the store in `upper`, or makes it. What `keeps` does not say of is removed: no name leads there.
    pub(crate) fn open_store(upper: &Path, keeps: impl Fn(Ino) -> bool) -> io::Result<Objects> {
        let path = upper.join("objects");
        for shard in 0..SHARDS {
            let shard = path.join(format!("{shard:02x}"));
            std::fs::create_dir_all(&shard)?;
            for object in std::fs::read_dir(shard)? {
                let object = object?;
                let ino = object.file_name().to_str().map(|name| u64::from_str_radix(name, 16));
                if !ino.and_then(Result::ok).is_some_and(|ino| keeps(Ino(ino))) {
                    std::fs::remove_file(object.path())?;
                }
            }
        }
        let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(Objects { root: rustix::fs::open(&path, flags, Mode::empty())? })
    }

    /// Opens the object of a file, if it has one.
    pub(crate) fn open(&self, ino: Ino) -> Result<Option<File>, Errno> {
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
        let flags = flags | OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC;
        let fd = rustix::fs::openat(&self.root, name(ino), flags, Mode::from_raw_mode(0o600));
        fd.map(File::from).map_err(errno)
    }

    /// Returns an object's attributes, if there is one.
    pub(crate) fn stat(&self, ino: Ino) -> Option<Stat> {
        rustix::fs::statat(&self.root, name(ino), AtFlags::SYMLINK_NOFOLLOW).ok()
    }

    /// Removes the object of a file that is no more; that it had none is no error.
    pub(crate) fn remove(&self, ino: Ino) {
        match rustix::fs::unlinkat(&self.root, name(ino), AtFlags::empty()) {
            Ok(()) | Err(rustix::io::Errno::NOENT) => {}
            Err(error) => tracing::warn!(?ino, %error, "an object stays behind"),
        }
    }

    pub(crate) fn sizes(&self) -> Result<Statfs, Errno> {
        sizes(&self.root)
    }

    pub(crate) fn sync(&self) -> Result<(), Errno> {
        sync_all(&self.root)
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

/// Copies all data of `from`; the host shares blocks if it can.
pub(crate) fn copy(mut from: &File, mut to: &File) -> Result<(), Errno> {
    io::copy(&mut from, &mut to).map(|_| ()).map_err(|error| io_errno(&error))
}

fn name(ino: Ino) -> String {
    format!("{:02x}/{:x}", ino.0 % SHARDS, ino.0)
}
