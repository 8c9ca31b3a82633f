//! Mounts that a server behind /dev/fuse answers for, and how they come to and leave a mount namespace while programs run there.
//!
//! A mount is made by the node's daemon, to whose user namespace it belongs, and attached nowhere. Who attaches it has joined the
//! guests' mount namespace ([`place::enter`](crate::place::enter)).

use crate::clone::as_errno;
use crate::place;
use dunix_guest_abi::tree;
use rustix::fs::{self, AtFlags, CWD, Mode, OFlags, StatxFlags};
use rustix::io::{self, Errno};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags,
    fsconfig_create, fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen, move_mount,
    open_tree, unmount,
};
use rustix::process::Pid;
use std::collections::BTreeMap;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// A mount that is attached nowhere yet.
#[derive(Debug)]
pub struct ServedMount {
    mount: OwnedFd,
    /// The kernel's number of the mount (statx(2), `STATX_MNT_ID`).
    pub id: u64,
    /// The number of its file system (`st_dev`).
    pub device: u32,
}

impl ServedMount {
    /// Makes a mount without set-id effect and devices. Returns the FUSE descriptor, too: whoever has it must serve it before
    /// anybody looks into the mount. `id_first` is this namespace's id for the files' id 0.
    ///
    /// # Errors
    /// What open(2) reports of /dev/fuse, and fsmount(2).
    pub fn make(name: &str, id_first: u32) -> io::Result<(ServedMount, OwnedFd)> {
        let fuse = fs::open("/dev/fuse", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())?;
        let restricted = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NODEV;
        let mount = make_served(name, id_first, fuse.as_fd(), restricted)?;
        let (id, device) = look_at(mount.as_fd())?;
        Ok((ServedMount { mount, id, device }, fuse))
    }

    /// Exchanges it for a mount of the real root ([`tree::ROOT`]), once it is served, and for the porch. For who is in the node's own mount namespace.
    ///
    /// # Errors
    /// What mkdir(2), move_mount(2) and open_tree(2) report.
    pub fn pass_porch(self) -> io::Result<(ServedMount, KeptMount)> {
        let porch = KeptMount::attach(self.mount)?;
        let mount = clone_at(&format!("{}/{}", porch.path, tree::ROOT))?;
        let (id, device) = look_at(mount.as_fd())?;
        Ok((ServedMount { mount, id, device }, porch))
    }

    /// Attaches it at a directory of the caller's mount namespace, for all who are in it.
    ///
    /// # Errors
    /// What open(2) and move_mount(2) report: `ENOENT`, `ENOTDIR`, ...
    pub fn attach(self, path: &Path) -> io::Result<()> {
        let directory = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let there = fs::open(path, directory, Mode::empty())?;
        let flags =
            MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
        move_mount(&self.mount, "", there, "", flags)
    }
}

/// Takes the mount of this number away from a path of the caller's mount namespace. That somebody else has done so is no error.
///
/// # Errors
/// `EBUSY` if it is in use, or something else is mounted over it.
pub fn detach(path: &Path, id: u64) -> io::Result<()> {
    if is_mounted(path, id)? { unmount(path, UnmountFlags::empty()) } else { Ok(()) }
}

/// Takes the mount of this number away from a path of the caller's mount namespace, with all that is mounted below it, even if it is in
/// use: who uses it keeps it.
///
/// # Errors
/// `EBUSY` if something else is mounted over it.
pub fn abandon(path: &Path, id: u64) -> io::Result<()> {
    if is_mounted(path, id)? { unmount(path, UnmountFlags::DETACH) } else { Ok(()) }
}

/// Whether anybody uses a mount of the caller's mount namespace: has a file of it open, works in it, or has mounted something
/// there.
///
/// # Errors
/// As [`detach`].
pub fn is_used(path: &Path, id: u64) -> io::Result<bool> {
    // The first such call marks a mount that is not in use, and a second would take it away. To look at it takes the mark
    // off (umount2(2)).
    if !is_mounted(path, id)? {
        return Ok(false);
    }
    match unmount(path, UnmountFlags::EXPIRE) {
        Err(Errno::AGAIN) => Ok(false),
        Err(Errno::BUSY) => Ok(true),
        Err(error) => Err(error),
        // Nobody else marks mounts, and the mark was off.
        Ok(()) => Err(Errno::INVAL),
    }
}

/// Whether the mount is what a path leads to, or gone.
fn is_mounted(path: &Path, id: u64) -> io::Result<bool> {
    let there = fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
    if there.and_then(|there| look_at(there.as_fd())).is_ok_and(|(there, _)| there == id) {
        return Ok(true);
    }
    let mounts = crate::read_text("/proc/thread-self/mountinfo").map_err(as_errno)?;
    let id = id.to_string();
    let is_covered = mounts.lines().any(|line| line.split(' ').next() == Some(id.as_str()));
    if is_covered { Err(Errno::BUSY) } else { Ok(false) }
}

/// Where a node's own mount namespace has a mount of all that its daemon serves.
const KEPT_IN: &str = "/run/dunix-served";

/// A mount by which [`let_go`] finds a connection, which lasts at least as long. To be dropped in the node's own mount namespace; that
/// may wait for the server.
#[derive(Debug)]
pub struct KeptMount {
    path: String,
}

impl KeptMount {
    fn attach(mount: OwnedFd) -> io::Result<KeptMount> {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let path = format!("{KEPT_IN}/{}", COUNT.fetch_add(1, Ordering::Relaxed));
        std::fs::create_dir_all(&path).map_err(as_errno)?;
        let kept = KeptMount { path };
        move_mount(mount, "", CWD, &kept.path, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
        Ok(kept)
    }
}

impl Drop for KeptMount {
    fn drop(&mut self) {
        // What stays goes with the node.
        let _ = unmount(&self.path, UnmountFlags::DETACH);
        let _ = fs::rmdir(&self.path);
    }
}

/// Attaches a mount for good where [`let_go`] finds it, and returns another mount of the same file system, attached nowhere.
pub(crate) fn keep(mount: OwnedFd) -> io::Result<OwnedFd> {
    let kept = std::mem::ManuallyDrop::new(KeptMount::attach(mount)?);
    clone_at(&kept.path)
}

/// Where the mount of a file system (`st_dev`) is [kept](KeptMount). For who is in the node's own mount namespace.
///
/// # Errors
/// `ENOENT` if it is not found.
pub fn find_kept(device: u32) -> io::Result<PathBuf> {
    let is_it = |path: &PathBuf| {
        let there = fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
        there.and_then(|there| look_at(there.as_fd())).is_ok_and(|(_, there)| there == device)
    };
    let all = std::fs::read_dir(KEPT_IN).map_err(as_errno)?;
    all.map_while(Result::ok).map(|kept| kept.path()).find(is_it).ok_or(Errno::NOENT)
}

fn clone_at(path: &str) -> io::Result<OwnedFd> {
    open_tree(CWD, path, OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC)
}

/// Ends the connections between all kept mounts and their server, which has died: who waits for an answer gets an error. Else a thread of the
/// server's that asked its own process would keep that, and its end of the connection, for ever. For who is in the node's own mount
/// namespace; elsewhere, and the second time, nothing happens.
pub fn let_go() {
    let Ok(all) = std::fs::read_dir(KEPT_IN) else { return };
    let flags = UnmountFlags::FORCE | UnmountFlags::DETACH | UnmountFlags::NOFOLLOW;
    for kept in all.map_while(Result::ok) {
        let _ = unmount(kept.path(), flags);
    }
}

/// Keeps the caller's mount namespace open for good. So a thread that keeps the server's end of a connection also keeps the mount by which that
/// is ended, whichever namespace it has joined, and shows it to [`namespaces_of`].
///
/// # Errors
/// What open(2) reports.
pub fn hold_namespace() -> io::Result<()> {
    open_namespace(Path::new("/proc/self/ns/mnt")).map(std::mem::forget)
}

/// The mount namespaces that any threads of killed processes are in or have open, each once.
#[must_use]
pub fn namespaces_of(processes: impl Iterator<Item = Pid>) -> Vec<OwnedFd> {
    let threads =
        processes.flat_map(|pid| paths_in(format!("/proc/{}/task", pid.as_raw_pid()).into()));
    let links =
        threads.flat_map(|thread| paths_in(thread.join("fd")).chain([thread.join("ns/mnt")]));
    let mut found = BTreeMap::new();
    for link in links {
        if let Ok(name) = fs::readlink(&link, Vec::new())
            && name.as_bytes().starts_with(b"mnt:[")
            && let Ok(mounts) = open_namespace(&link)
        {
            found.insert(name, mounts);
        }
    }
    found.into_values().collect()
}

fn paths_in(directory: PathBuf) -> impl Iterator<Item = PathBuf> {
    std::fs::read_dir(directory).into_iter().flatten().map_while(Result::ok).map(|it| it.path())
}

fn open_namespace(link: &Path) -> io::Result<OwnedFd> {
    // Another's descriptor may be a FIFO by now.
    fs::open(link, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())
}

/// Does what [`let_go`] does in a node's mount namespace, for who is elsewhere.
///
/// # Errors
/// What unshare(2) and setns(2) report.
pub fn let_go_in(mounts: BorrowedFd<'_>) -> io::Result<()> {
    let work = || {
        place::enter(mounts, Path::new("/"), Path::new("/"), (0, 0))?;
        let_go();
        Ok(())
    };
    std::thread::scope(|scope| scope.spawn(work).join()).unwrap_or(Err(Errno::IO))
}

/// Makes a mount that a server behind `fuse` answers for, attached nowhere.
pub(crate) fn make_served(
    name: &str,
    id_first: u32,
    fuse: BorrowedFd<'_>,
    attributes: MountAttrFlags,
) -> io::Result<OwnedFd> {
    let root = id_first.to_string();
    let context = fsopen("fuse", FsOpenFlags::FSOPEN_CLOEXEC)?;
    let options = [
        ("source", name),
        ("subtype", "dunix"),
        ("fd", &fuse.as_raw_fd().to_string()),
        ("rootmode", "40000"),
        ("user_id", &root),
        ("group_id", &root),
    ];
    for (key, value) in options {
        fsconfig_set_string(&context, key, value)?;
    }
    fsconfig_set_flag(&context, "allow_other")?;
    fsconfig_set_flag(&context, "default_permissions")?;
    fsconfig_create(&context)?;
    fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, attributes)
}

/// The kernel's number of a mount, and of its file system (`st_dev`), without a question to whoever serves it.
pub(crate) fn look_at(mount: BorrowedFd<'_>) -> io::Result<(u64, u32)> {
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    let found = fs::statx(mount, c"", flags, StatxFlags::MNT_ID)?;
    let device = fs::makedev(found.stx_dev_major, found.stx_dev_minor);
    Ok((found.stx_mnt_id, u32::try_from(device).unwrap_or(0)))
}
