//! Directories and files that other nodes have renamed.
//!
//! A kernel keeps the name by which it has found a directory until it finds it by another one: who works there is told the old name
//! (getcwd(2)), and his children and he himself could go to no other node. So what is above is looked through for the directory, and its
//! new name is looked up once. One that was moved to another parent is not found.

use crate::call::DoorbellCall;
use crate::node::Node;
use dunix_linux::Errno;
use rustix::fs::{Stat, stat};
use std::ffi::OsString;
use std::os::unix::fs::DirEntryExt;
use std::path::Path;
use std::sync::Arc;

/// Most directories that are looked through.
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
pub(super) fn learn_names(host_pid: u32, name: &str) {
    let place = |stat: &Stat| (stat.st_dev, stat.st_ino);
    let mut here = format!("/proc/{host_pid}/{name}");
    for _ in 0..DEPTH_MAX {
        let above = format!("{here}/..");
        let (Ok(own), Ok(parent)) = (stat(&here), stat(&above)) else { return };
        if place(&own) == place(&parent) {
            return;
        }
        if let Some(entry) = entry_of(Path::new(&above), own.st_ino) {
            // Its end is of no interest, its kernel's look at the name is.
            let _ = stat(Path::new(&above).join(entry));
        }
        here = above;
    }
}

/// The name that a file has in a folder. Blocks on the tree.
pub(super) fn entry_of(folder: &Path, inode: u64) -> Option<OsString> {
    let mut entries = std::fs::read_dir(folder).ok()?.flatten();
    entries.find(|entry| entry.ino() == inode).map(|entry| entry.file_name())
}
