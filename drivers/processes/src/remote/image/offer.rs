//! A description under way: what the home keeps for it until the other node has said yes.

use super::capture::Unmovable;
use crate::node::Node;
use crate::remote::RemoteTable;
use crate::remote::exec::renamed::{entry_of, learn_names};
use crate::remote::home::objects::Object;
use crate::remote::rehoming::Snapshots;
use dunix_ids::{NodeId, ObjectId};
use dunix_linux::Errno;
use dunix_wire::checkpoint::DescriptionLock;
use dunix_wire::processes::image::DescriptorKind;
use dunix_wire::processes::resident::{Bookmark, HeldLock, LockedFile};
use dunix_wire::processes::{DescriptorImage, ProcessesMessage};
use rustix::fs::{Mode, OFlags, ResolveFlags, Stat, fstat, open, openat2};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

/// Described descriptors. Dropped, everything is as it was before; [`Offer::was_taken`] ends that.
pub(crate) struct Offer {
    pub(crate) node: Arc<Node>,
    pub(crate) to: NodeId,
    kept: Vec<u64>,
    /// What the image carries; with [`Offer::announce`] it may be sent.
    pub(crate) descriptors: Vec<DescriptorImage>,
    /// Locks of parts of files that go along, with their files' inodes.
    pub(crate) locks: Vec<(HeldLock, u64)>,
    /// Descriptions of those files that go by no name.
    pub(crate) locked_files: Vec<LockedFile>,
    pub(crate) bookmarks: Vec<Bookmark>,
    /// Locks of descriptions of memory that goes along.
    pub(crate) memory_locks: Vec<DescriptionLock>,
    /// An exec closes a socket, or a file with a lock.
    pub(crate) closes_something: bool,
    /// Objects of third nodes that go along.
    passed_on: BTreeSet<ObjectId>,
    is_announced: bool,
    /// It goes in a message, which may outlive all that holds an object here: also the objects of the
    /// other node itself are held for it until it has them.
    is_message: bool,
    _snapshots: Option<Arc<Snapshots>>,
}

impl Offer {
    pub(crate) fn new(node: Arc<Node>, to: NodeId) -> Offer {
        let (kept, descriptors, passed_on) = (Vec::new(), Vec::new(), BTreeSet::new());
        let (locks, closes_something, is_announced, is_message) = Default::default();
        Offer {
            node,
            to,
            kept,
            descriptors,
            locks,
            locked_files: Vec::new(),
            bookmarks: Vec::new(),
            memory_locks: Vec::new(),
            closes_something,
            passed_on,
            is_announced,
            is_message,
            _snapshots: None,
        }
    }

    /// What a snapshot of a table names stays this node's as long as this lasts.
    pub(super) fn out_of(mut self, table: &RemoteTable) -> Offer {
        self._snapshots = table.snapshots.get().cloned();
        self
    }

    /// The same for descriptors of a message.
    pub(super) fn of_message(node: Arc<Node>, to: NodeId) -> Offer {
        let mut offer = Offer::new(node, to);
        offer.is_message = true;
        offer
    }

    /// Keeps an object of this node for the other.
    pub(crate) fn keep(&mut self, object: Object) -> Result<u64, Unmovable> {
        if let Some(pipe) = object.file().filter(|_| object.awaits_outlet()) {
            self.node.arena.note_relayed(pipe);
        }
        let serial = self.node.homes.keep(object, self.to)?;
        self.kept.push(serial);
        Ok(serial)
    }

    /// An object of a third node goes along.
    pub(super) fn pass_on(&mut self, object: ObjectId) {
        if object.home != self.to || self.is_message {
            self.passed_on.insert(object);
        }
    }

    /// Tells third nodes that the other node is about to hold their objects too. To be called once,
    /// before the image is sent: they learn it before this node lets go of them.
    pub(crate) fn announce(&mut self) {
        debug_assert!(!self.is_announced);
        self.is_announced = true;
        for object in &self.passed_on {
            let shared = ProcessesMessage::RemoteShared { object: object.serial, with: self.to };
            self.node.tell(object.home, &shared);
        }
    }

    /// The paths of files as a process sees them whose root directory is `root` in the tree.
    pub(crate) fn see_from(&mut self, root: &[u8]) {
        for descriptor in &mut self.descriptors {
            if let DescriptorKind::File { path, .. } | DescriptorKind::SharedFile { path, .. } =
                &mut descriptor.kind
            {
                *path = inside(root, self.node.below_root(std::mem::take(path)));
            }
        }
    }

    /// The other node holds the objects now.
    pub(crate) fn was_taken(mut self) {
        self.kept.clear();
        self.is_announced = false;
    }
}

impl Drop for Offer {
    fn drop(&mut self) {
        for serial in &self.kept {
            self.node.homes.release(*serial, self.to, 1);
        }
        if self.is_announced {
            for object in &self.passed_on {
                let unshared =
                    ProcessesMessage::RemoteUnshared { object: object.serial, with: self.to };
                self.node.tell(object.home, &unshared);
            }
        }
    }
}

impl Node {
    /// A path of the guests' mount namespace as a path below their root.
    pub(crate) fn below_root(&self, path: Vec<u8>) -> Vec<u8> {
        match path.strip_prefix(self.root.as_slice()) {
            Some(rest) if rest.starts_with(b"/") => rest.to_vec(),
            Some([]) => b"/".to_vec(),
            _ => path,
        }
    }
}

/// What the host appends to the path of a file whose name its kernel has dropped. That does not only happen to names that are
/// gone: FUSE also drops one that two processes look up while a third makes the file.
pub(crate) const DROPPED: &[u8] = b" (deleted)";

/// Under which name the tree has this very file, given by device and inode, and by the path that a descriptor or a mapping of a process shows.
/// What another node has renamed keeps its old name in this node's kernel, and that may be another
/// file's by now: it is looked for in its folder.
///
/// Other nodes open the name with all rights. So what only shows a path of the tree, as a file of a guest's own mounts may, has none.
pub(crate) fn name_of(
    node: &Node,
    host_pid: u32,
    shown: &[u8],
    file: (u64, u64),
) -> Option<Vec<u8>> {
    name_below(node, &way_to_root(node, host_pid)?, shown, file)
}

/// The same; `top` leads to the guests' root.
pub(crate) fn name_below(
    node: &Node,
    top: &str,
    shown: &[u8],
    (device, inode): (u64, u64),
) -> Option<Vec<u8>> {
    let is_of_node = shared_inode(&node.below_root(shown.to_vec()), inode).is_none();
    if !is_of_node && !node.arena.meant(inode).is(device, inode) {
        return None;
    }
    let is_it = |stat: Stat| stat.st_ino == inode && (!is_of_node || stat.st_dev == device);
    let way = |path: &[u8]| [top.as_bytes(), &node.below_root(path.to_vec())].concat();
    let names_it = |path: &&[u8]| match is_of_node {
        true => stat_by_no_link(top, &node.below_root(path.to_vec())).is_ok_and(is_it),
        false => rustix::fs::stat(way(path)).is_ok_and(is_it),
    };
    let known = shown.strip_suffix(DROPPED).into_iter().chain([shown]).find(names_it);
    known.map(<[u8]>::to_vec).or_else(|| {
        let folder = &shown[..=shown.iter().rposition(|byte| *byte == b'/')?];
        // Numbers of what is not the tree's mean nothing there; the kernel shows memory as files of `/`.
        let seen = node.below_root(folder.to_vec());
        shared_inode(&seen, inode).filter(|_| seen != b"/")?;
        let name = entry_of(Path::new(OsStr::from_bytes(&way(folder))), inode)?;
        Some([folder, name.as_bytes()].concat())
    })
}

/// As [`name_of`], for a name that goes with the file's number. Other nodes take that for a number of the tree wherever the path begins, and a link
/// in their `/dev/shm` may lead there.
pub(super) fn name_in_tree(
    node: &Node,
    host_pid: u32,
    shown: &[u8],
    stat: &Stat,
) -> Option<Vec<u8>> {
    name_of(node, host_pid, shown, (stat.st_dev, stat.st_ino))
        .filter(|_| node.arena.meant(stat.st_ino).is_found(stat))
}

/// What is at an absolute path below `top`. A link could lead into a guest's own mounts here (`/proc/PID/root`) and to any file at another node,
/// which has no number to check if it is mapped.
fn stat_by_no_link(top: &str, path: &[u8]) -> Result<Stat, Errno> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let (top, path) = (open(top, flags, Mode::empty())?, [&b"."[..], path].concat());
    fstat(openat2(top, path, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS)?)
}

/// The way to the guests' root by that of a process, which does not stop the `..` of others.
pub(crate) fn way_to_root(node: &Node, host_pid: u32) -> Option<String> {
    let root = node.below_root(crate::host::link(host_pid, "root").ok()?);
    let depth = root.split(|byte| *byte == b'/').filter(|name| !name.is_empty()).count();
    Some(format!("/proc/{host_pid}/root{}", "/..".repeat(depth)))
}

/// The number by which another node can tell that a path of the tree still leads to a file; none of what each node has its own of.
pub(crate) fn shared_inode(path: &[u8], inode: u64) -> Option<u64> {
    let first = path.split(|byte| *byte == b'/').nth(1);
    (!matches!(first, Some(b"dev" | b"proc" | b"sys"))).then_some(inode)
}

/// The path of a process's `cwd` or `root`, as the host shows it, and its [number](shared_inode).
///
/// # Errors
/// `ENOENT` if it has been removed; what the host says.
pub(crate) fn directory(
    node: &Node,
    host_pid: u32,
    name: &str,
) -> Result<(Vec<u8>, Option<u64>), Errno> {
    match known_directory(node, host_pid, name) {
        Err(Errno::NOENT) => {
            learn_names(host_pid, name);
            known_directory(node, host_pid, name)
        }
        known => known,
    }
}

fn known_directory(
    node: &Node,
    host_pid: u32,
    name: &str,
) -> Result<(Vec<u8>, Option<u64>), Errno> {
    let path = crate::host::link(host_pid, name)?;
    let Stat { st_dev: device, st_ino: inode, st_nlink: links, .. } =
        rustix::fs::stat(format!("/proc/{host_pid}/{name}"))?;
    let name = name_of(node, host_pid, &path, (device, inode))
        .filter(|name| links > 0 || !name.ends_with(DROPPED));
    let path = node.below_root(name.ok_or(Errno::NOENT)?);
    let inode = shared_inode(&path, inode);
    Ok((path, inode))
}

/// The [`directory`] that is a process's root; `/` needs no number, since no name leads to it.
///
/// # Errors
/// It has none: at another node its path is another directory's, which anybody may have made.
pub(crate) fn numbered_root(
    (path, inode): (Vec<u8>, Option<u64>),
) -> Result<(Vec<u8>, Option<u64>), Unmovable> {
    match inode {
        _ if path == b"/" => Ok((path, None)),
        Some(_) => Ok((path, inode)),
        None => Err(Unmovable::Sandbox("a root directory in /dev, /proc or /sys")),
    }
}

/// A path as the process sees it, if it lies inside of the process's root.
pub(crate) fn inside(root: &[u8], path: Vec<u8>) -> Vec<u8> {
    match path.strip_prefix(root) {
        Some([]) => b"/".to_vec(),
        Some(rest) if rest.starts_with(b"/") => rest.to_vec(),
        _ => path,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_each_node_has_is_named_by_no_link() {
        let found = |path: &[u8]| stat_by_no_link("/proc/self/root", path).map(drop);
        assert_eq!(found(b"/dev/zero"), Ok(()));
        let linked = format!("/proc/{}/root/dev/zero", std::process::id());
        assert_eq!(found(linked.as_bytes()), Err(Errno::LOOP));
    }
}
