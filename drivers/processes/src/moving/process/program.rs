//! The program of a process (`/proc/PID/exe`, proc(5)). Its node keeps it open, since it may lose its name; so does the next one.
//!
//! Refuses: what has no name in the tree when the process arrives. That is [copied](super::program_copy).

use crate::moving::descriptors::files::{open_again, root_of};
use crate::node::Node;
use crate::remote::{name_of, shared_inode};
use dunix_ids::Pid;
use dunix_wire::processes::resident::{FileImage, MappedFile};
use rustix::fs::{OFlags, fcntl_getfl, fstat, readlink};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;

/// How the next node finds the program of a frozen process. Blocks on the tree.
pub(super) fn describe(node: &Node, pid: Pid, host_pid: u32) -> Option<MappedFile> {
    let exe = readable(node, pid)?;
    let stat = fstat(&exe).ok()?;
    // To open it elsewhere would break the lease.
    if stat.st_nlink == 0 || node.extension.has_write_lease(stat.st_ino) {
        return None;
    }
    let shown = readlink(format!("/proc/self/fd/{}", exe.as_raw_fd()), Vec::new()).ok()?;
    let name = name_of(node, host_pid, shown.as_bytes(), (stat.st_dev, stat.st_ino))?;
    let path = node.below_root(name);
    let inode = Some(shared_inode(&path, stat.st_ino)?);
    Some(MappedFile { path, inode })
}

/// The program of a process, if it is open for reading: the guest has said which descriptor it is, and can read by the next one (`OP_EXE_OPEN`).
pub(super) fn readable(node: &Node, pid: Pid) -> Option<Arc<OwnedFd>> {
    let exe = node.look(|state| state.locals.get(&pid)?.exe.clone())?;
    let reads = !fcntl_getfl(&exe).ok()?.intersects(OFlags::PATH | OFlags::WRONLY);
    reads.then_some(exe)
}

/// Opens the very file that was described, as a shell sees the tree at this call; none if its name has become another's on the way.
pub(super) fn open(
    node: &Node,
    host_pid: u32,
    program: Option<MappedFile>,
) -> impl Future<Output = Option<Arc<OwnedFd>>> + use<> {
    let runtime = node.runtime.clone();
    let open = program.and_then(|MappedFile { path, inode }| {
        let image = FileImage { path, inode: inode?, flags: OFlags::NONBLOCK.bits(), offset: 0 };
        let meant = Some(node.arena.meant(image.inode)).filter(|meant| meant.device.is_some())?;
        let root = root_of(host_pid).ok()?;
        Some(move || open_again(&image, meant, &root).ok())
    });
    async move { runtime.spawn_blocking(open?).await.ok()?.map(Arc::new) }
}
