//! Where a path leads in its file system, and by which other paths this machine's mounts show the same (proc_pid_mountinfo(5)).
//!
//! Refuses: symbolic links; to ask a file system, which may hang; what a server of files shows again, as NFS and overlays do.

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use std::{
    ffi::OsString,
    io,
    os::unix::ffi::OsStringExt,
    path::{Path, PathBuf},
};

/// A file, whichever mount shows it.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Place {
    /// Its file system's numbers.
    device: String,
    /// From the top of that.
    path: PathBuf,
}

impl Place {
    /// The way here from another one, if this is that or lies in it.
    pub(crate) fn below(&self, other: &Place) -> Option<&Path> {
        self.path.strip_prefix(&other.path).ok().filter(|_| self.device == other.device)
    }
}

/// The mounts that this process has.
pub(crate) struct Mounts {
    all: Vec<Mount>,
    /// That of its root. It is not among them after a chroot(2) into its middle.
    root: u64,
}

struct Mount {
    id: u64,
    parent: u64,
    shown: Place,
    point: PathBuf,
}

impl Mounts {
    pub(crate) fn read() -> io::Result<Mounts> {
        let root = statx(CWD, "/", AtFlags::STATX_DONT_SYNC, StatxFlags::MNT_ID)?.stx_mnt_id;
        Ok(Mounts::parse(&dunix_linux::read_bytes("/proc/self/mountinfo")?, root))
    }

    /// Where an absolute path leads.
    pub(crate) fn place(&self, path: &Path) -> Option<Place> {
        let id = self.mount_of(path);
        let Mount { shown, point, .. } = self.all.iter().find(|mount| mount.id == id)?;
        let path = shown.path.join(path.strip_prefix(point).ok()?);
        Some(Place { device: shown.device.clone(), path })
    }

    /// The paths that lead to a place. That on the root's mount counts even if it is covered: a copy of that mount alone shows it.
    pub(crate) fn paths_to(&self, place: &Place) -> impl Iterator<Item = PathBuf> {
        self.all.iter().filter_map(|mount| {
            let path =
                mount.point.join(place.below(&mount.shown)?).components().collect::<PathBuf>();
            (mount.id == self.root || self.mount_of(&path) == mount.id).then_some(path)
        })
    }

    /// Where something is mounted that is a place or lies in it.
    pub(crate) fn parts_of(&self, place: &Place) -> impl Iterator<Item = PathBuf> {
        let parts = self.all.iter().filter(|mount| mount.shown.below(place).is_some());
        parts.filter(|it| self.mount_of(&it.point) == it.id).map(|it| it.point.clone())
    }

    /// Goes from mount to mount as a look-up does.
    fn mount_of(&self, path: &Path) -> u64 {
        let next = |id: &u64| {
            let on_it = self.all.iter().filter(|it| it.parent == *id && it.point != Path::new("/"));
            let on_the_way = on_it.filter(|mount| path.starts_with(&mount.point));
            on_the_way.min_by_key(|mount| mount.point.as_os_str().len()).map(|mount| mount.id)
        };
        // A list that changed while it was read may have a circle.
        let way = std::iter::successors(Some(self.root), next).take(self.all.len() + 1);
        way.last().unwrap_or(self.root)
    }

    fn parse(text: &[u8], root: u64) -> Mounts {
        let mount = |line: &[u8]| {
            let mut fields = line.split(|byte| *byte == b' ');
            let mut word = || str::from_utf8(fields.next()?).ok();
            let (id, parent) = (word()?.parse().ok()?, word()?.parse().ok()?);
            let shown = Place { device: word()?.to_owned(), path: unescaped(fields.next()?) };
            Some(Mount { id, parent, shown, point: unescaped(fields.next()?) })
        };
        Mounts { all: text.split(|byte| *byte == b'\n').filter_map(mount).collect(), root }
    }
}

/// The kernel writes blanks and backslashes as a backslash and three octal digits.
fn unescaped(field: &[u8]) -> PathBuf {
    let mut pieces = field.split(|byte| *byte == b'\\');
    let mut path = pieces.next().unwrap_or_default().to_vec();
    for (digits, rest) in pieces.filter_map(|piece| piece.split_at_checked(3)) {
        path.push(digits.iter().fold(0, |byte, digit| byte << 3 | digit & 7));
        path.extend(rest);
    }
    OsString::from_vec(path).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTS: &[u8] = b"1 0 8:1 /@ / rw - btrfs a rw
2 1 8:1 /@/var /mnt/a\\040b rw - btrfs a rw
3 1 8:1 /@/var/state/part /part rw - btrfs a rw
4 1 8:1 / /covered/top rw - btrfs a rw
5 1 0:9 / /covered rw - tmpfs b rw
6 1 8:1 /@/var/state /twice rw - btrfs a rw
7 6 0:8 /@/var/state /twice rw - tmpfs c rw
8 1 8:1 /@/var/stately /beside rw - btrfs a rw
";

    #[test]
    fn a_place_is_known_by_each_mount_that_shows_it() {
        let mounts = Mounts::parse(MOUNTS, 1);
        let place = |path: &str| mounts.place(Path::new(path)).unwrap();
        let state = place("/var/state");
        assert_eq!(place("/mnt/a b/state"), state);
        assert_eq!(place("/part/x").below(&state), Some(Path::new("part/x")));
        for other in ["/covered/top/@/var/state", "/twice", "/beside", "/var"] {
            assert_eq!(place(other).below(&state), None, "{other}");
        }
        let paths: Vec<_> = mounts.paths_to(&state).chain(mounts.parts_of(&state)).collect();
        assert_eq!(paths, ["/var/state", "/mnt/a b/state", "/part"].map(PathBuf::from));
    }
}
