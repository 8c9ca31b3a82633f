//! `/proc/self/exe` (proc(5)), which to the host is the shim. The program is found by its name as long as it has that; else the daemon has it
//! open, or a copy of it.
//!
//! Refuses: to lead to a program without a name that a move has not copied.

use crate::calls::io::descriptor;
use crate::doorbell::ring;
use crate::host;
use crate::process::{EXE_PATH, has_daemon};
use crate::thread::Thread;
use core::sync::atomic::{AtomicU64, Ordering};
use dunix_guest_abi::doorbell::OP_EXE_OPEN;
use dunix_shim_core::{Errno, proc_path};

/// What the kernel puts behind the name that a file has had.
pub(crate) const DELETED: &[u8] = b" (deleted)";

/// The program's number, which is the same at all nodes.
static INODE: AtomicU64 = AtomicU64::new(0);

/// Notes the program of a new image.
pub(crate) fn note(fd: i32) {
    INODE.store(host::fstat(host::fd_arg(fd)).map_or(0, |stat| stat.ino), Ordering::Relaxed);
}

/// Whether the file behind a link, with its zero, has lost its last name.
pub(crate) fn has_no_name(link: &[u8]) -> bool {
    host::fstatat(host::AT_FDCWD, link.as_ptr() as u64, 0).is_ok_and(|stat| stat.nlink == 0)
}

/// How the host gets to the program.
pub(crate) enum Way<'a> {
    /// By the name that it was started by.
    Name,
    /// By this name of a descriptor, with its zero.
    Link(&'a [u8]),
    Lost,
}

impl Way<'_> {
    /// With its zero.
    pub(crate) fn path(&self) -> Result<&[u8], Errno> {
        match self {
            Way::Name => Ok(EXE_PATH.with_zero()),
            Way::Link(link) => Ok(link),
            Way::Lost => Err(Errno::ENOENT),
        }
    }
}

/// Does something with the program.
pub(crate) fn with<T>(thread: &Thread, what: impl FnOnce(Way<'_>) -> T) -> T {
    const FOLDER: &[u8] = b"/proc/self/fd/";
    let named = || {
        host::fstatat(
            host::AT_FDCWD,
            EXE_PATH.with_zero().as_ptr() as u64,
            host::AT_SYMLINK_NOFOLLOW,
        )
        .map(|stat| stat.ino)
    };
    if !has_daemon() || named() == Ok(INODE.load(Ordering::Relaxed)) {
        return what(Way::Name);
    }
    let opened = ring(OP_EXE_OPEN, [0; 4]);
    let Ok(fd) = opened.and_then(|fd| descriptor::make_way(thread.process(), fd)) else {
        // Who may not look there is told so by the host.
        return what(if named() == Err(Errno::EACCES) { Way::Name } else { Way::Lost });
    };
    let mut link = [0_u8; 32];
    link[..FOLDER.len()].copy_from_slice(FOLDER);
    let used = proc_path::write_number(fd, &mut link[FOLDER.len()..31]).unwrap_or(0);
    let done = what(Way::Link(&link[..=FOLDER.len() + used]));
    descriptor::close(thread.process(), host::int_arg(fd));
    done
}
