//! The lower directory of a copy-on-write volume: read, and never written.
//!
//! Owns: the open root, what is hidden below it, how its owners and modes are shown. Refuses: symbolic
//! links on the way. Invariants: a path never leads out of the root; a set-id bit is shown only with the
//! file's true owner and group.
//!
//! Ids that this daemon's user namespace lacks look alike (65534), root's and everybody's: shown as root,
//! which lets nobody do more than before. A set-id bit would. So it is left out, unless somebody who can
//! tell has said whose the file is ([`LowerConfig::set_ids`]).

use crate::host::{errno, kind_of, time};
use dunix_ids::Ino;
use dunix_volume::{
    LowerEntry, LowerStat,
    tree::{LowerFile, Stamp},
};
use dunix_wire::files::{Attr, Errno, Kind};
use rustix::{
    fd::{AsFd, OwnedFd},
    fs::{AtFlags, Dir, FileType, Mode, OFlags, ResolveFlags, Stat, StatxFlags, StatxTimestamp},
};
use std::{fs::File, path::Path};

const PERMISSIONS: u32 = 0o1777;
const SET_IDS: u32 = 0o6000;
const OVERFLOW_UID: u32 = 65534;
/// File systems of the kernel that a machine may have mounted anywhere, as in a chroot (statfs(2)): proc, sysfs, cgroup, cgroup2, debugfs, tracefs.
/// They would tell guests what they tell this daemon, such as its memory.
const KERNELS: [u64; 6] = [0x9fa0, 0x6265_6572, 0x0027_e0eb, 0x6367_7270, 0x6462_6720, 0x7472_6163];

/// What of the lower is shown.
#[derive(Clone, Debug)]
pub struct LowerConfig {
    /// Paths below the root, without leading slash, that do not exist in the volume.
    pub hidden: Vec<String>,
    /// Directories that are empty in the volume, for others to be mounted on.
    pub hollow: Vec<String>,
    /// Its programs that give their owner or group to who executes them; others are shown without
    /// their set-id bits.
    pub set_ids: Vec<SetIdProgram>,
}

/// A program with set-id bits, as whoever can tell owners apart saw it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SetIdProgram {
    /// Below the lower's root, without leading slash.
    pub path: String,
    /// What stat(2) says of the file that was seen.
    pub device: u64,
    pub inode: u64,
    /// The set-id bits.
    pub bits: u32,
    /// Owner and group as guests number them.
    pub uid: u32,
    pub gid: u32,
}

impl Default for LowerConfig {
    fn default() -> LowerConfig {
        let list = |paths: &[&str]| paths.iter().map(|path| String::from(*path)).collect();
        LowerConfig {
            hidden: list(&["run/dunix", "var/lib/dunix"]),
            hollow: list(&["proc", "sys", "dev"]),
            set_ids: Vec::new(),
        }
    }
}

impl LowerConfig {
    /// For the directory at this absolute path of the host: hides what is hidden there of the host's root.
    #[must_use]
    pub fn below(directory: &Path) -> LowerConfig {
        let within = |hidden: String| {
            let hidden = Path::new("/").join(hidden);
            hidden.strip_prefix(directory).ok()?.to_str().map(str::to_owned)
        };
        let hidden = LowerConfig::default().hidden.into_iter().filter_map(within).collect();
        LowerConfig { hidden, hollow: Vec::new(), set_ids: Vec::new() }
    }
}

pub(crate) struct Lower {
    root: OwnedFd,
    config: LowerConfig,
}

impl Lower {
    pub(crate) fn open_root(root: &Path, config: LowerConfig) -> rustix::io::Result<Lower> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(Lower { root: rustix::fs::open(root, flags, Mode::empty())?, config })
    }

    /// Lists a directory; one that this daemon may not read is shown empty, so that a guest's root
    /// can use its home though the host's is closed to it.
    pub(crate) fn list(&self, path: &[u8]) -> Result<Vec<LowerEntry>, Errno> {
        let fd = match self.open_directory(path) {
            Ok(fd) => fd,
            // The host may have put something else in its place since it was seen.
            Err(Errno::EACCES | Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => {
                return Ok(Vec::new());
            }
            Err(other) => return Err(other),
        };
        let device = rustix::fs::fstat(&fd).map_err(errno)?.st_dev;
        let mut entries = Vec::new();
        let listing = match Dir::read_from(&fd) {
            // It may be read, but not searched.
            Err(rustix::io::Errno::ACCESS) => return Ok(entries),
            other => other.map_err(errno)?,
        };
        for entry in listing {
            let entry = entry.map_err(errno)?;
            let name = entry.file_name().to_bytes().to_vec();
            if name == b"." || name == b".." || self.hides(path, &name) {
                continue;
            }
            let kind = match entry.file_type() {
                FileType::Unknown => kind_at(&fd, &name),
                known => kind_of(known),
            };
            if let Some(kind) = kind {
                entries.push(LowerEntry { name, kind, id: (device, entry.ino()) });
            }
        }
        Ok(entries)
    }

    /// Opens a directory whose names show.
    pub(crate) fn open_directory(&self, path: &[u8]) -> Result<OwnedFd, Errno> {
        let is_hollow = self.config.hollow.iter().any(|hollow| hollow.as_bytes() == path);
        if is_hollow { Err(Errno::EACCES) } else { self.open_content(path, OFlags::DIRECTORY) }
    }

    /// What a name of such a directory shows.
    pub(crate) fn find(&self, dir: &[u8], name: &[u8]) -> Result<Option<LowerFile>, Errno> {
        let found = self.open_directory(dir).and_then(|opened| {
            // As in listings: an overlay gives files other devices than their directories.
            let device = rustix::fs::fstat(opened).map_err(errno)?.st_dev;
            let (inode, stat) = self.file(&joined(dir, name))?;
            Ok(LowerFile { id: (device, inode), stat, is_touched: false })
        });
        match found {
            Err(Errno::EACCES | Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => Ok(None),
            found => Ok(found.map(|found| (!self.hides(dir, name)).then_some(found))?),
        }
    }

    /// Whether a name of a directory and another path lead to one file now.
    pub(crate) fn are_one(&self, (dir, name): (&[u8], &[u8]), other: &[u8]) -> bool {
        let id = |path: &[u8]| {
            let stat = rustix::fs::statat(&self.root, path, AtFlags::SYMLINK_NOFOLLOW).ok()?;
            Some((stat.st_dev, stat.st_ino))
        };
        id(&joined(dir, name)) == id(other)
    }

    pub(crate) fn stat(&self, path: &[u8]) -> Result<LowerStat, Errno> {
        Ok(self.file(path)?.1)
    }

    /// Returns the [`stamp`] of what a path leads to.
    pub(crate) fn stamp(&self, path: &[u8]) -> Result<Stamp, Errno> {
        stamp(self.open_at(path, OFlags::PATH)?)
    }

    /// With the host's number.
    fn file(&self, path: &[u8]) -> Result<(u64, LowerStat), Errno> {
        // A user of the host may have put a link in the place of a directory: to what is hidden, or to this daemon's `/proc/self`.
        let found = match self.open_at(path, OFlags::PATH) {
            Err(Errno::ELOOP) => Err(Errno::ENOENT),
            found => found,
        }?;
        let stat = rustix::fs::fstat(&found).map_err(errno)?;
        let kind = kind_of(FileType::from_raw_mode(stat.st_mode)).ok_or(Errno::EIO)?;
        let target = if kind == Kind::Symlink {
            let target = rustix::fs::readlinkat(&found, "", Vec::new()).map_err(errno)?;
            target.into_bytes()
        } else {
            Vec::new()
        };
        let attr = self.with_set_ids(path, &stat, shown(&stat, kind));
        Ok((stat.st_ino, LowerStat { attr, target }))
    }

    /// Adds the set-id bits of a program whose owner and group are known, and these.
    fn with_set_ids(&self, path: &[u8], stat: &Stat, attr: Attr) -> Attr {
        if stat.st_mode & SET_IDS == 0 || attr.kind != Kind::File {
            return attr;
        }
        let found = self.config.set_ids.iter().find(|known| known.path.as_bytes() == path);
        match found {
            // Something else may have taken its place.
            Some(known)
                if (known.device, known.inode, known.bits)
                    == (stat.st_dev, stat.st_ino, stat.st_mode & SET_IDS) =>
            {
                Attr { mode: attr.mode | known.bits, uid: known.uid, gid: known.gid, ..attr }
            }
            _ => attr,
        }
    }

    /// Opens a file; one that the host has removed has no path.
    pub(crate) fn open(&self, path: &[u8]) -> Result<File, Errno> {
        if path.is_empty() {
            return Err(Errno::EIO);
        }
        self.open_content(path, OFlags::NONBLOCK).map(File::from)
    }

    /// Opens names or data, unless they are the [kernel's](KERNELS).
    fn open_content(&self, path: &[u8], flags: OFlags) -> Result<OwnedFd, Errno> {
        let opened = self.open_at(path, flags)?;
        let kind = rustix::fs::fstatfs(&opened).map(|sizes| sizes.f_type.cast_unsigned());
        if kind.is_ok_and(|kind| KERNELS.contains(&kind)) { Err(Errno::EACCES) } else { Ok(opened) }
    }

    fn open_at(&self, path: &[u8], flags: OFlags) -> Result<OwnedFd, Errno> {
        let path = if path.is_empty() { &b"."[..] } else { path };
        let flags = flags | OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let within =
            ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_MAGICLINKS;
        rustix::fs::openat2(&self.root, path, flags, Mode::empty(), within).map_err(errno)
    }

    fn hides(&self, dir: &[u8], name: &[u8]) -> bool {
        self.config.hidden.iter().any(|hidden| match hidden.rsplit_once('/') {
            Some((above, last)) => above.as_bytes() == dir && last.as_bytes() == name,
            None => dir.is_empty() && hidden.as_bytes() == name,
        })
    }
}

/// Returns what tells an open file from others.
pub(crate) fn stamp(file: impl AsFd) -> Result<Stamp, Errno> {
    let wanted = StatxFlags::INO | StatxFlags::BTIME | StatxFlags::SIZE | StatxFlags::MTIME;
    let found = rustix::fs::statx(file, c"", AtFlags::EMPTY_PATH, wanted).map_err(errno)?;
    let at = |at: StatxTimestamp| time(at.tv_sec, at.tv_nsec.into());
    let birth = (found.stx_mask & StatxFlags::BTIME.bits() != 0).then(|| at(found.stx_btime));
    Ok(Stamp { number: found.stx_ino, birth, size: found.stx_size, mtime: at(found.stx_mtime) })
}

fn joined(dir: &[u8], name: &[u8]) -> Vec<u8> {
    if dir.is_empty() { name.to_vec() } else { [dir, name].join(&b'/') }
}

pub(crate) fn kind_at(dir: impl AsFd, name: &[u8]) -> Option<Kind> {
    let stat = rustix::fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
    kind_of(FileType::from_raw_mode(stat.st_mode))
}

/// An owner that is not mapped into our user namespace is the host's: root, to the guests.
fn owner(id: u32) -> u32 {
    if id == OVERFLOW_UID { 0 } else { id }
}

#[expect(clippy::unnecessary_cast, reason = "the field's types differ between architectures")]
pub(crate) fn shown(stat: &Stat, kind: Kind) -> Attr {
    Attr {
        ino: Ino(0),
        kind,
        mode: stat.st_mode & PERMISSIONS,
        nlink: u32::try_from(stat.st_nlink).unwrap_or(u32::MAX),
        uid: owner(stat.st_uid),
        gid: owner(stat.st_gid),
        rdev: u32::try_from(stat.st_rdev).unwrap_or(0),
        size: u64::try_from(stat.st_size).unwrap_or(0),
        blocks: u64::try_from(stat.st_blocks).unwrap_or(0),
        atime: time(stat.st_atime as i64, stat.st_atime_nsec as i64),
        mtime: time(stat.st_mtime as i64, stat.st_mtime_nsec as i64),
        ctime: time(stat.st_ctime as i64, stat.st_ctime_nsec as i64),
        // Those of the lower are not shown.
        xattrs: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_directory_that_may_not_be_searched_is_empty() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("closed/below")).unwrap();
        for (path, mode) in [("", 0o755), ("closed", 0o644)] {
            let mode = std::fs::Permissions::from_mode(mode);
            std::fs::set_permissions(dir.path().join(path), mode).unwrap();
        }
        let lower = Lower::open_root(dir.path(), LowerConfig::default()).unwrap();
        let unprivileged = std::thread::spawn(move || {
            // Who is not root stays who he is.
            let _ = rustix::thread::set_thread_uid(rustix::thread::Uid::from_raw(OVERFLOW_UID));
            lower.list(b"closed")
        });
        assert_eq!(unprivileged.join().unwrap(), Ok(Vec::new()));
    }

    #[test]
    fn nothing_of_the_kernel_is_shown() {
        let config = LowerConfig { hollow: Vec::new(), ..LowerConfig::default() };
        let lower = Lower::open_root(Path::new("/"), config).unwrap();
        assert_eq!(lower.list(b"proc"), Ok(Vec::new()));
        let memory = format!("proc/{}/mem", std::process::id());
        assert_eq!(lower.open(memory.as_bytes()).err(), Some(Errno::EACCES));
    }

    /// Who cannot tell root from somebody else shows no bit that makes somebody root.
    #[test]
    fn set_id_bits_are_shown_of_known_programs_only() {
        let dir = std::env::temp_dir().join(format!("dunix-lower-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        for name in ["known", "unknown"] {
            std::fs::write(dir.join(name), "").unwrap();
            let mode = std::fs::Permissions::from_mode(0o6755);
            std::fs::set_permissions(dir.join(name), mode).unwrap();
        }
        let stat = rustix::fs::stat(dir.join("known")).unwrap();
        let known = SetIdProgram {
            path: "known".into(),
            device: stat.st_dev,
            inode: stat.st_ino,
            bits: 0o6000,
            uid: 7,
            gid: 8,
        };
        let shown = |name: &str, set_ids: &[SetIdProgram]| {
            let config = LowerConfig { set_ids: set_ids.to_vec(), ..LowerConfig::default() };
            let attr = Lower::open_root(&dir, config).unwrap().stat(name.as_bytes()).unwrap().attr;
            (attr.mode, attr.uid, attr.gid)
        };
        let plain = shown("known", &[]);
        assert_eq!(plain.0, 0o755);
        assert_eq!(shown("known", std::slice::from_ref(&known)), (0o6755, 7, 8));
        assert_eq!(shown("unknown", std::slice::from_ref(&known)), plain);
        let other = SetIdProgram { inode: known.inode + 1, ..known.clone() };
        assert_eq!(shown("known", &[other]), plain, "another file");
        let other = SetIdProgram { bits: 0o4000, ..known };
        assert_eq!(shown("known", &[other]), plain, "it had other bits");
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn attributes_are_not_found_through_links() {
        let dir = std::env::temp_dir().join(format!("dunix-lower-links-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        std::os::unix::fs::symlink("/proc/self", dir.join("link")).unwrap();
        let lower = Lower::open_root(&dir, LowerConfig::default()).unwrap();
        assert_eq!(lower.stat(b"").unwrap().attr.kind, Kind::Directory);
        assert_eq!(lower.stat(b"link").unwrap().target, b"/proc/self");
        assert_eq!(lower.stat(b"link/exe"), Err(Errno::ENOENT));
        std::fs::remove_dir_all(dir).unwrap();
    }
}
