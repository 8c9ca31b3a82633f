//! A directory of this host.
//!
//! Refuses: set-id bits and attributes that give privileges, which would have their effect on the host; devices, which would be
//! the host's; whatever lies outside of the directory: the host follows neither links nor mounts in paths.

use super::store::{At, IDS, Listed, New, STRANGER, Store, harmless, own};
use crate::{
    authority::{
        Effort, Fail,
        data::{length_of, read, write_at_end},
    },
    host::{errno, io_errno, kind_of},
    lower::{kind_at, shown},
};
use dunix_volume::{HostId, acl};
use dunix_wire::{
    files::{
        Attr, Engine, Errno, Kind, RenameMode, SetAttr, SetTime, Statfs, Time, XATTR_BYTES_MAX,
        is_acl,
    },
    mounts::{Mark, PATH_BYTES_MAX},
};
use rustix::{
    fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
    fs::{
        Access, AtFlags, CWD, Dir, FallocateFlags, FileType, Gid, Mode, OFlags, RenameFlags,
        ResolveFlags, SeekFrom, Stat, StatxFlags, Timespec, Timestamps, Uid, XattrFlags,
    },
};
use std::{fs::File, os::unix::fs::FileExt};

/// What lies beneath an open directory.
pub(crate) struct Host {
    root: OwnedFd,
    /// It is seen by an idmapped mount, to which all owners that guests cannot be are [`NOBODY`].
    is_mapped: bool,
    /// A file keeps its time of birth. In an overlay it gets another with its first change.
    has_births: bool,
}

/// `/proc/sys/fs/overflowuid` and `overflowgid`.
const NOBODY: u32 = 65534;
const OVERLAYFS_SUPER_MAGIC: u64 = 0x794c_7630;

impl Host {
    pub(crate) fn new(root: OwnedFd) -> Host {
        let kind = rustix::fs::fstatfs(&root).map(|sizes| sizes.f_type.cast_unsigned());
        Host { root, is_mapped: false, has_births: kind != Ok(OVERLAYFS_SUPER_MAGIC) }
    }

    /// Of an idmapped mount.
    pub(crate) fn mapped(root: OwnedFd) -> Host {
        Host { is_mapped: true, ..Host::new(root) }
    }

    /// Owner and group of a file for guests.
    fn owners(&self, file: &File, stat: &Stat) -> [u32; 2] {
        let ids = [stat.st_uid, stat.st_gid];
        // Not even root may write to a file with an id that is not mapped.
        let is_foreign = self.is_mapped
            && ids.contains(&NOBODY)
            && rustix::fs::accessat(CWD, link(file), Access::WRITE_OK, AtFlags::EACCESS)
                == Err(rustix::io::Errno::ACCESS);
        ids.map(|id| if is_foreign && id == NOBODY { STRANGER } else { id })
    }

    /// Finds what was just made. Who may write to the folder could have put another's file in its place, to be given it.
    fn find_new(&self, (dir, name): At<'_, File>, wanted: Kind) -> Result<File, Errno> {
        let file = self.child(dir, name)?;
        let stat = rustix::fs::fstat(&file).map_err(errno)?;
        let is_new = match kind(&stat)? {
            found if found != wanted => false,
            Kind::Directory => self.list(&file)?.is_empty(),
            _ => stat.st_nlink == 1,
        };
        if is_new { Ok(file) } else { Err(Errno::EEXIST) }
    }

    /// What tells the directory from others.
    pub(crate) fn mark(&self) -> Result<Mark, Errno> {
        let stat = rustix::fs::fstat(&self.root).map_err(errno)?;
        let sizes = rustix::fs::fstatfs(&self.root).map_err(errno)?;
        let block_bytes = u64::try_from(sizes.f_bsize).unwrap_or(0);
        Ok(Mark {
            inode: stat.st_ino,
            file_system: sizes.f_type.cast_unsigned(),
            bytes: sizes.f_blocks.saturating_mul(block_bytes),
        })
    }
}

impl Store for Host {
    type File = File;

    const IS_STEADY: bool = true;
    const HAS_ACLS: bool = true;

    fn descriptor(file: &File) -> Option<BorrowedFd<'_>> {
        Some(file.as_fd())
    }

    fn engine(&self) -> Option<Engine> {
        super::engine::of(&self.root)
    }

    fn find(&self, path: &[u8]) -> Result<File, Errno> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let within = ResolveFlags::BENEATH
            | ResolveFlags::NO_SYMLINKS
            | ResolveFlags::NO_MAGICLINKS
            | ResolveFlags::NO_XDEV;
        let open = |above: &Option<OwnedFd>, path: &[u8]| {
            let from = above.as_ref().unwrap_or(&self.root);
            rustix::fs::openat2(from, path, flags, Mode::empty(), within).map_err(errno)
        };
        // The rename of a folder may have made it longer than the host takes at once.
        let (mut above, mut rest) = (None, path);
        while let Some(first) = rest.get(..=PATH_BYTES_MAX) {
            let slash = first.iter().rposition(|byte| *byte == b'/').ok_or(Errno::ENAMETOOLONG)?;
            (above, rest) = (Some(open(&above, &rest[..slash])?), &rest[slash + 1..]);
        }
        open(&above, rest).map(File::from)
    }

    fn child(&self, dir: &File, name: &[u8]) -> Result<File, Errno> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        rustix::fs::openat(dir, name, flags, Mode::empty()).map(File::from).map_err(errno)
    }

    fn identity(&self, file: &File) -> Result<(HostId, Kind), Errno> {
        let stat = rustix::fs::fstat(file).map_err(errno)?;
        Ok((host_id(&stat), kind(&stat)?))
    }

    fn origin(&self, file: &File) -> Result<(HostId, Kind, u64), Errno> {
        let wanted = StatxFlags::TYPE | StatxFlags::INO | StatxFlags::BTIME;
        let stat = rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, wanted).map_err(errno)?;
        let id = (rustix::fs::makedev(stat.stx_dev_major, stat.stx_dev_minor), stat.stx_ino);
        let kind = kind_of(FileType::from_raw_mode(stat.stx_mode.into())).ok_or(Errno::EIO)?;
        if !self.has_births || stat.stx_mask & StatxFlags::BTIME.bits() == 0 {
            return Ok((id, kind, 0));
        }
        let whole = stat.stx_btime.tv_sec.cast_unsigned().wrapping_mul(1_000_000_000);
        Ok((id, kind, whole.wrapping_add(stat.stx_btime.tv_nsec.into())))
    }

    fn attr(&self, file: &File) -> Result<Attr, Errno> {
        let stat = rustix::fs::fstat(file).map_err(errno)?;
        let kind = kind(&stat)?;
        let mode = harmless(stat.st_mode & 0o7777, kind);
        let [uid, gid] = self.owners(file, &stat);
        // What cannot have any has none.
        let xattrs = self.attributes(file).is_ok_and(|names| !names.is_empty());
        Ok(Attr { mode, uid, gid, xattrs, ..shown(&stat, kind) })
    }

    fn set(&self, file: &File, set: SetAttr) -> Result<(), Errno> {
        if set.uid.or(set.gid).is_some() {
            let (uid, gid) = (set.uid.map(Uid::from_raw), set.gid.map(Gid::from_raw));
            rustix::fs::chownat(file, "", uid, gid, AtFlags::EMPTY_PATH).map_err(errno)?;
        }
        if let Some(mode) = set.mode {
            let mode = harmless(mode, self.identity(file)?.1);
            rustix::fs::chmod(link(file), Mode::from_raw_mode(mode)).map_err(errno)?;
        }
        if set.atime.or(set.mtime).is_some() {
            let times = Timestamps {
                last_access: host_time(set.atime),
                last_modification: host_time(set.mtime),
            };
            rustix::fs::utimensat(file, "", &times, AtFlags::EMPTY_PATH).map_err(errno)?;
        }
        Ok(())
    }

    fn list(&self, dir: &File) -> Result<Vec<Listed>, Errno> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let open = rustix::fs::openat(dir, ".", flags, Mode::empty()).map_err(errno)?;
        let device = host_id(&rustix::fs::fstat(dir).map_err(errno)?).0;
        entries(open, device, |name| kind_at(dir, name))
    }

    fn make(&self, at: At<'_, File>, new: &New<'_>) -> Result<File, Errno> {
        let (dir, name) = at;
        let private = Mode::RWXU;
        let opened = match new.kind {
            Kind::File => {
                let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
                rustix::fs::openat(dir, name, flags, private).map(|file| Some(File::from(file)))
            }
            Kind::Directory => rustix::fs::mkdirat(dir, name, private).map(|()| None),
            Kind::Symlink => rustix::fs::symlinkat(new.target, dir, name).map(|()| None),
            Kind::Fifo => rustix::fs::mknodat(dir, name, FileType::Fifo, private, 0).map(|()| None),
            Kind::Socket => {
                rustix::fs::mknodat(dir, name, FileType::Socket, private, 0).map(|()| None)
            }
            Kind::CharDevice | Kind::BlockDevice => return Err(Errno::EPERM),
        };
        let file = match opened.map_err(errno)?.map_or_else(|| self.find_new(at, new.kind), Ok) {
            // It is not ours to remove.
            Err(Errno::EEXIST) => return Err(Errno::EEXIST),
            file => file,
        };
        file.and_then(|file| settle(file, new)).inspect_err(|_| {
            // What is said is why there is no file; this can only fail for the same reason.
            let _ = self.remove(at, new.kind == Kind::Directory);
        })
    }

    fn make_nameless(&self, dir: &File, new: &New<'_>) -> Result<File, Errno> {
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        let file = rustix::fs::openat(dir, ".", flags, Mode::RWXU).map_err(errno)?;
        settle(File::from(file), new)
    }

    fn link(&self, file: &File, (dir, name): At<'_, File>) -> Result<(), Errno> {
        let flags = AtFlags::SYMLINK_FOLLOW;
        rustix::fs::linkat(CWD, link(file), dir, name, flags).map_err(errno)
    }

    fn remove(&self, (dir, name): At<'_, File>, is_dir: bool) -> Result<(), Errno> {
        let flags = if is_dir { AtFlags::REMOVEDIR } else { AtFlags::empty() };
        rustix::fs::unlinkat(dir, name, flags).map_err(errno)
    }

    fn rename(&self, from: At<'_, File>, to: At<'_, File>, mode: RenameMode) -> Result<(), Errno> {
        let flags = match mode {
            RenameMode::Replace => RenameFlags::empty(),
            RenameMode::NoReplace => RenameFlags::NOREPLACE,
            RenameMode::Exchange => RenameFlags::EXCHANGE,
        };
        rustix::fs::renameat_with(from.0, from.1, to.0, to.1, flags).map_err(errno)
    }

    fn target(&self, file: &File) -> Result<Vec<u8>, Errno> {
        let target = rustix::fs::readlinkat(file, "", Vec::new()).map_err(errno)?;
        Ok(target.into_bytes())
    }

    fn attribute(&self, file: &File, name: &[u8]) -> Result<Vec<u8>, Errno> {
        let bytes = rustix::fs::getxattr_query(link(file), name).map_err(errno)?;
        let mut value = read_grown(bytes, |room| rustix::fs::getxattr(link(file), name, room))?;
        if is_acl(name) {
            // A node's kernel refuses a list with an id that it lacks, and the file with it.
            acl::rename_ids(&mut value, |id| if id < IDS { id } else { STRANGER });
        }
        Ok(value)
    }

    fn attributes(&self, file: &File) -> Result<Vec<u8>, Errno> {
        let bytes = rustix::fs::listxattr_query(link(file)).map_err(errno)?;
        Ok(own::<Host>(&read_grown(bytes, |room| rustix::fs::listxattr(link(file), room))?))
    }

    fn set_attribute(
        &self,
        file: &File,
        name: &[u8],
        value: &[u8],
        flags: i32,
    ) -> Result<(), Errno> {
        let flags = u32::try_from(flags).ok().and_then(XattrFlags::from_bits);
        let flags = flags.ok_or(Errno::EINVAL)?;
        if is_acl(name) {
            // It was read and is written back: whom that stands for would lose his rights.
            if acl::names(value, STRANGER) {
                return Err(Errno::EINVAL);
            }
            disarm(file)?;
        }
        rustix::fs::setxattr(link(file), name, value, flags).map_err(errno)
    }

    fn remove_attribute(&self, file: &File, name: &[u8]) -> Result<(), Errno> {
        rustix::fs::removexattr(link(file), name).map_err(errno)
    }

    fn open(&self, file: &File, writes: bool) -> Result<File, Errno> {
        let access = if writes { OFlags::RDWR } else { OFlags::RDONLY };
        let data = rustix::fs::open(link(file), access | OFlags::CLOEXEC, Mode::empty());
        data.map(File::from).map_err(errno)
    }

    fn read(&self, data: &File, offset: u64, size: usize, effort: Effort) -> Result<Vec<u8>, Fail> {
        Data(data).read(offset, size, effort)
    }

    fn length(data: &File) -> Result<Option<u64>, Errno> {
        length_of(data).map(Some)
    }

    fn write(&self, data: &File, offset: Option<u64>, bytes: &[u8]) -> Result<usize, Errno> {
        Data(data).write(offset, bytes)
    }

    fn resize(&self, data: &File, size: u64) -> Result<(), Errno> {
        disarm(data)?;
        data.set_len(size).map_err(|error| io_errno(&error))
    }

    fn sync(&self, data: &File, data_only: bool) -> Result<(), Errno> {
        Data(data).sync(data_only)
    }

    fn allocate(&self, data: &File, part: (u64, u64), mode: i32) -> Result<(), Errno> {
        Data(data).allocate(part, mode)
    }

    fn seek(&self, data: &File, offset: u64, hole: bool) -> Result<u64, Errno> {
        Data(data).seek(offset, hole)
    }

    fn copy(&self, from: (&File, u64), to: (&File, u64), length: usize) -> Result<usize, Errno> {
        Data(from.0).copy(from.1, to, length)
    }

    fn sync_all(&self) -> Result<(), Errno> {
        crate::objects::sync_all(&self.root)
    }

    fn sizes(&self) -> Result<Statfs, Errno> {
        crate::objects::sizes(&self.root)
    }
}

/// An open file, with the methods of [`Store`] that need no right but its descriptor.
#[derive(Clone, Copy)]
pub(super) struct Data<'a>(pub(super) &'a File);

impl Data<'_> {
    pub(super) fn read(self, offset: u64, size: usize, effort: Effort) -> Result<Vec<u8>, Fail> {
        read(self.0, offset, size, effort)
    }

    pub(super) fn write(self, offset: Option<u64>, bytes: &[u8]) -> Result<usize, Errno> {
        match offset {
            Some(offset) => self.0.write_at(bytes, offset).map_err(|error| io_errno(&error)),
            None => write_at_end(self.0, bytes),
        }
    }

    pub(super) fn sync(self, data_only: bool) -> Result<(), Errno> {
        let synced = if data_only { self.0.sync_data() } else { self.0.sync_all() };
        synced.map_err(|error| io_errno(&error))
    }

    pub(super) fn allocate(self, (offset, length): (u64, u64), mode: i32) -> Result<(), Errno> {
        let flags = u32::try_from(mode).ok().and_then(FallocateFlags::from_bits);
        let flags = flags.ok_or(Errno::EOPNOTSUPP)?;
        rustix::fs::fallocate(self.0, flags, offset, length).map_err(errno)
    }

    pub(super) fn seek(self, offset: u64, hole: bool) -> Result<u64, Errno> {
        let to = if hole { SeekFrom::Hole(offset) } else { SeekFrom::Data(offset) };
        rustix::fs::seek(self.0, to).map_err(errno)
    }

    pub(super) fn copy(
        self,
        mut offset: u64,
        (to, mut to_offset): (&File, u64),
        length: usize,
    ) -> Result<usize, Errno> {
        rustix::fs::copy_file_range(self.0, Some(&mut offset), to, Some(&mut to_offset), length)
            .map_err(errno)
    }
}

/// What a directory of a device has that was just opened. `kind_at` is asked about names where the file system does not tell.
pub(super) fn entries(
    dir: OwnedFd,
    device: u64,
    kind_at: impl Fn(&[u8]) -> Option<Kind>,
) -> Result<Vec<Listed>, Errno> {
    let mut found = Vec::new();
    for entry in Dir::new(dir).map_err(errno)? {
        let entry = entry.map_err(errno)?;
        let name = entry.file_name().to_bytes();
        if name != b"."
            && name != b".."
            && let Some(kind) = kind_of(entry.file_type()).or_else(|| kind_at(name))
        {
            found.push(Listed { name: name.to_vec(), id: (device, entry.ino()), kind });
        }
    }
    Ok(found)
}

/// Gives a new file its owner and its mode.
fn settle(file: File, new: &New<'_>) -> Result<File, Errno> {
    let owner = (Some(Uid::from_raw(new.uid)), Some(Gid::from_raw(new.gid)));
    rustix::fs::chownat(&file, "", owner.0, owner.1, AtFlags::EMPTY_PATH).map_err(errno)?;
    if new.kind != Kind::Symlink {
        rustix::fs::chmod(link(&file), Mode::from_raw_mode(new.mode)).map_err(errno)?;
    }
    Ok(file)
}

/// Takes the set-id bits from a program of the host, which guests do not see. The kernel would leave them when a list of access lets
/// others run it, and when a steward cuts it.
fn disarm(file: &File) -> Result<(), Errno> {
    let stat = rustix::fs::fstat(file).map_err(errno)?;
    let mode = harmless(stat.st_mode, kind(&stat)?);
    if mode == stat.st_mode & 0o7777 {
        return Ok(());
    }
    match rustix::fs::chmod(link(file), Mode::from_raw_mode(mode)) {
        // Who is no root there, as at a server that squashes him, sets no list either, and the bits go with his cut.
        Err(rustix::io::Errno::PERM) => Ok(()),
        changed => changed.map_err(errno),
    }
}

/// Where the host shows what a descriptor is open on, for calls that take a path only. It leads to the file, not to what a
/// symbolic link is about.
fn link(file: &File) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

fn host_id(stat: &Stat) -> HostId {
    (stat.st_dev, stat.st_ino)
}

fn kind(stat: &Stat) -> Result<Kind, Errno> {
    kind_of(FileType::from_raw_mode(stat.st_mode)).ok_or(Errno::EIO)
}

fn host_time(set: Option<SetTime>) -> Timespec {
    match set {
        None => Timespec { tv_sec: 0, tv_nsec: rustix::fs::UTIME_OMIT },
        Some(SetTime::Now) => Timespec { tv_sec: 0, tv_nsec: rustix::fs::UTIME_NOW },
        Some(SetTime::At(Time { secs, nanos })) => {
            Timespec { tv_sec: secs, tv_nsec: i64::from(nanos) }
        }
    }
}

/// Reads an extended attribute, or the list of them, which has just had so many bytes and may have more by now.
fn read_grown(
    bytes: usize,
    fill: impl Fn(&mut [u8]) -> rustix::io::Result<usize>,
) -> Result<Vec<u8>, Errno> {
    let mut room = vec![0_u8; bytes];
    let mut filled = if bytes == 0 { Ok(0) } else { fill(&mut room) };
    if filled == Err(rustix::io::Errno::RANGE) {
        room.resize(XATTR_BYTES_MAX, 0);
        filled = fill(&mut room);
    }
    room.truncate(filled.map_err(errno)?);
    Ok(room)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attribute_may_grow_while_it_is_read() {
        let read = read_grown(2, |room| {
            room.get_mut(..3).ok_or(rustix::io::Errno::RANGE)?.fill(7);
            Ok(3)
        });
        assert_eq!(read, Ok(vec![7; 3]));
    }
}
