//! A working directory that has been removed.
//!
//! It goes as the nearest directory above it that is still there, and the names and attributes of those between. The next node's
//! kernel is given [inodes for these](dunix_fuse::open_removed).

use super::restore::check_link;
use super::shell::FIRST;
use crate::moving::memory::postcopy::TAKE;
use crate::moving::parked::hall::Hall;
use crate::moving::parked::script::{Particulars, Script, host};
use crate::moving::parked::syscalls::{CHDIR, FCHDIR};
use crate::node::Node;
use crate::remote::{DROPPED, learn_names, name_of, shared_inode};
use dunix_guest_abi::doorbell::NR;
use dunix_guest_abi::tree::without_old_times;
use dunix_ids::Ino;
use dunix_linux::Errno;
use dunix_wire::files::{Attr, Kind, Name, Time};
use dunix_wire::processes::Refusal;
use dunix_wire::processes::resident::{REMOVED_MAX, ResidentImage};
use rustix::fs::{AtFlags, CWD, Mode, OFlags, StatxFlags, StatxTimestamp, open, stat, statx};
use std::os::fd::{AsFd, OwnedFd};

/// A directory's path in the tree, and its number.
type Place = (Vec<u8>, Option<u64>);
/// See [`ResidentImage::cwd_removed`].
pub(super) type Removed = Vec<(Name, Attr)>;

/// Describes the working directory of a process that has this root; `None` unless it has been removed from the tree. Blocks on the tree.
pub(super) fn describe(node: &Node, host_pid: u32, root: Place) -> Option<(Place, Removed)> {
    let link = |steps: usize| format!("cwd{}", "/..".repeat(steps));
    let way = |steps: usize| format!("/proc/{host_pid}/{}", link(steps));
    let attrs: Vec<Attr> =
        (0..REMOVED_MAX).map_while(|steps| attr_if_removed(node, &way(steps))).collect();
    let (last, steps) = (*attrs.last()?, attrs.len());
    // A copy of its root would not stop its `..`.
    if attrs.iter().any(|attr| Some(attr.ino.0) == root.1) {
        return None;
    }
    learn_names(host_pid, &link(steps));
    let shown = crate::host::link(host_pid, "cwd").ok()?;
    let mut path = shown.trim_suffix(DROPPED).to_vec();
    let mut removed = Removed::new();
    for attr in attrs {
        removed.push((pop_name(&mut path)?, attr));
    }
    let above = match stat(way(steps)) {
        Ok(found) => {
            let name = name_of(node, host_pid, &path, (found.st_dev, found.st_ino))?;
            let path = node.below_root(name);
            let inode = shared_inode(&path, found.st_ino)?;
            (path, Some(inode))
        }
        // No `..` leads out of what its volume has forgotten, and the path may be another's by now: all of it counts as removed.
        Err(Errno::STALE) => {
            let mut path = node.below_root(path);
            while path != root.0
                && let Some(name) = pop_name(&mut path)
            {
                removed.push((name, last));
            }
            root
        }
        Err(_) => return None,
    };
    removed.reverse();
    (removed.len() <= REMOVED_MAX).then_some((above, removed))
}

/// Has a shell work in the removed directory of an image, if that has one. Its descriptor 0 is used for that, and stays open.
///
/// # Errors
/// [`Refusal::Renamed`] if what is above has not stayed in its place.
pub(super) async fn enter(node: &Node, hall: &Hall, image: &ResidentImage) -> Result<(), Refusal> {
    if image.cwd_removed.is_empty() {
        return Ok(());
    }
    let (host_pid, removed) = (hall.host_pid, image.cwd_removed.clone());
    let mut script = Script::new();
    let above = script.put_path(&image.cwd);
    script.must("chdir", CHDIR, [above, 0, 0, 0, 0, 0]);
    node.run_script(hall, FIRST, &script, &Particulars::default()).await?;
    if let Some(inode) = image.cwd_inode {
        check_link(host_pid, "cwd", node.arena.meant(inode))?;
    }
    let opened = node.runtime.spawn_blocking(move || open_below_cwd(host_pid, &removed));
    let opened = opened.await.map_err(|_| Refusal::Ended)?.map_err(|errno| match errno {
        Errno::NOENT => Refusal::Renamed { what: "its cwd".into() },
        errno => host(errno, "opening a removed directory"),
    })?;
    hall.offer_descriptors(vec![(opened, vec![0])]);
    let mut script = Script::new();
    script.must("taking a directory", NR, TAKE);
    script.must("fchdir", FCHDIR, [0; 6]);
    node.run_script(hall, FIRST, &script, &Particulars::default()).await.map(drop)
}

fn open_below_cwd(host_pid: u32, removed: &[(Name, Attr)]) -> Result<OwnedFd, Errno> {
    let mut here =
        open(format!("/proc/{host_pid}/cwd"), OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    for (name, attr) in removed {
        here = dunix_fuse::open_removed(here.as_fd(), &name.0, *attr)?;
    }
    // The kernel gives no process a handle.
    rustix::fs::openat(&here, c".", OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
}

/// Of one that its volume has forgotten, they are the last that the kernel has seen.
fn attr_if_removed(node: &Node, way: &str) -> Option<Attr> {
    let look = |how| statx(CWD, way, how, StatxFlags::BASIC_STATS);
    let found = match look(AtFlags::STATX_FORCE_SYNC) {
        Ok(found) if found.stx_nlink == 0 => found,
        Err(Errno::STALE) => look(AtFlags::STATX_DONT_SYNC).ok()?,
        _ => return None,
    };
    // Who mounts a file system chooses the numbers that it shows. What a volume has forgotten is in the tree once it has moved.
    let device = rustix::fs::makedev(found.stx_dev_major, found.stx_dev_minor);
    if ![found.stx_ino, Ino::ROOT.0].into_iter().any(|ino| node.arena.meant(ino).is(device, ino)) {
        return None;
    }
    let time = |time: StatxTimestamp| Time { secs: time.tv_sec, nanos: time.tv_nsec };
    Some(Attr {
        ino: Ino(found.stx_ino),
        kind: Kind::Directory,
        mode: u32::from(found.stx_mode) & 0o7777,
        nlink: 0,
        uid: found.stx_uid.checked_sub(node.ids_base)?,
        gid: found.stx_gid.checked_sub(node.ids_base)?,
        rdev: 0,
        size: found.stx_size,
        blocks: without_old_times(found.stx_blocks).unwrap_or(found.stx_blocks),
        atime: time(found.stx_atime),
        mtime: time(found.stx_mtime),
        ctime: time(found.stx_ctime),
        xattrs: false,
    })
}

/// Takes the last name off an absolute path.
fn pop_name(path: &mut Vec<u8>) -> Option<Name> {
    let slash = path.iter().rposition(|byte| *byte == b'/')?;
    let name = path.split_off(slash + 1);
    path.truncate(slash.max(1));
    (!name.is_empty()).then_some(Name(name))
}
