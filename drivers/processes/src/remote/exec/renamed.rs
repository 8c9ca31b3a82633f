//! Directories and files that other nodes have renamed.
//!
//! A kernel keeps the name by which it has found a directory until it finds it by another one: who works there is told the old name
//! (getcwd(2)), and his children and he himself could go to no other node. So its file system is asked where the directory is, and that
//! path is looked up once. A file is looked for in the folder that it was in.

use crate::call::DoorbellCall;
use crate::node::Node;
use dunix_guest_abi::{doorbell::PATH_BYTES, tree};
use dunix_linux::Errno;
use rustix::fs::{Stat, getxattr, stat};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirEntryExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Most directories that are above one.
const DEPTH_MAX: usize = 256;

impl Node {
    /// Answers `OP_LEARN_CWD` when the kernel knows the names.
    pub(crate) fn handle_learn_cwd(self: &Arc<Node>, call: DoorbellCall) {
        let Ok(caller) = call.caller() else { return call.refuse(Errno::SRCH) };
        self.runtime.spawn_blocking(move || {
            learn_names(caller.host_tid, "cwd");
            call.answer(0);
        });
    }
}

/// Has the kernel find a directory that a process has (`cwd`, `root`, `fd/N`), and all that is above, by the names that they have now. Blocks on the tree.
pub(crate) fn learn_names(host_pid: u32, name: &str) {
    let place = |stat: &Stat| (stat.st_dev, stat.st_ino);
    let (mut here, mut path) = (PathBuf::from(format!("/proc/{host_pid}/{name}")), None);
    for _ in 0..DEPTH_MAX {
        let above = here.join("..");
        let (Ok(own), Ok(parent)) = (stat(&here), stat(&above)) else { return };
        // What this node has to itself may have none yet, and nobody else has renamed it.
        path = path.or_else(|| path_in_volume(&here));
        let is_top = place(&own) == place(&parent);
        if (is_top || own.st_dev != parent.st_dev)
            && let Some(path) = path.take()
        {
            // Its end is of no interest, its kernel's look at the names is.
            let _ = stat(here.join(path));
        }
        if is_top {
            return;
        }
        here = above;
    }
}

/// Where a directory is in its file system, if that is one of the fabric's.
fn path_in_volume(directory: &Path) -> Option<OsString> {
    let mut path = [0; PATH_BYTES];
    let bytes = getxattr(directory, tree::PATH, &mut path).ok()?;
    Some(OsStr::from_bytes(&path[..bytes]).to_owned())
}

/// The name that a file has in a folder. Blocks on the tree.
pub(crate) fn entry_of(folder: &Path, inode: u64) -> Option<OsString> {
    let mut entries = std::fs::read_dir(folder).ok()?.flatten();
    entries.find(|entry| entry.ino() == inode).map(|entry| entry.file_name())
}
