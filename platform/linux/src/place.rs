//! Where a thread looks up names: a root, a directory and a user of its own.

use crate::capabilities::{self, CapabilitySet, set_groups, use_files_as};
use crate::{Errno, Result, check};
use rustix::fs::{CWD, Mode, OFlags, PROC_SUPER_MAGIC, ResolveFlags, fstatfs, open, openat2};
use rustix::net::{AddressFamily, SocketAddrUnix, bind, sockopt};
use rustix::process::{chdir, chroot, fchdir, umask};
use std::ffi::CString;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// Makes the calling thread look up and make names as somebody else does: in this mount namespace,
/// below `root`, from the directory `cwd` there, as this user and group. For good: the thread is to
/// end soon.
///
/// # Errors
/// What unshare(2), setns(2), chroot(2) and chdir(2) report, `EPERM` if the user cannot be taken.
pub fn enter(mounts: BorrowedFd<'_>, root: &Path, cwd: &Path, user: (u32, u32)) -> Result<()> {
    let path = |path: &Path| {
        let bytes = std::os::unix::ffi::OsStrExt::as_bytes(path.as_os_str());
        CString::new(bytes).map_err(|_| Errno::INVAL)
    };
    let (root, cwd) = (path(root)?, path(cwd)?);
    // SAFETY: no borrowed descriptor becomes invalid: directory, root, umask and mounts of this thread
    // alone are changed, and the paths are strings that end.
    unsafe {
        check(libc::unshare(libc::CLONE_FS).into())?;
        check(libc::setns(mounts.as_raw_fd(), libc::CLONE_NEWNS).into())?;
        check(libc::chroot(root.as_ptr()).into())?;
        check(libc::chdir(cwd.as_ptr()).into())?;
    }
    use_files_as(user)
}

/// Opens a path for a thread that has [entered](enter) somebody else's place. To proc(5) that is still a thread of its own process: links
/// there lead to that one's root and descriptors, and files tell of its memory.
///
/// # Errors
/// What openat2(2) reports: `ELOOP` for such a link. `EACCES` for anything else of proc(5), wherever it is mounted.
pub fn open_inside(path: impl rustix::path::Arg, flags: OFlags) -> Result<OwnedFd> {
    let flags = flags | OFlags::CLOEXEC;
    let file = openat2(CWD, path, flags, Mode::empty(), ResolveFlags::NO_MAGICLINKS)?;
    if fstatfs(&file)?.f_type == PROC_SUPER_MAGIC { Err(Errno::ACCESS) } else { Ok(file) }
}

/// Gives the calling thread a table of descriptors of its own, with the first three alone. A process that is killed ends with its last
/// thread, and its descriptors only then: a thread that waits for a file system of its own process would keep that, and itself,
/// for ever. For good; whoever runs on this thread must use no descriptor of others.
///
/// # Errors
/// What close_range(2) reports.
pub fn leave_descriptors() -> Result<()> {
    let flags = libc::CLOSE_RANGE_UNSHARE;
    // SAFETY: numbers only. The other threads keep their table.
    unsafe { check(libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, flags)) }.map(drop)
}

/// Gives a thread that has [entered](enter) a place another root and directory, and a mask for the modes of what it makes (umask(2)). It
/// becomes this user with these groups, and has no capabilities in effect.
///
/// # Errors
/// What chroot(2) and fchdir(2) report; as [`become_user`].
pub fn settle(
    [root, cwd]: [BorrowedFd<'_>; 2],
    user: (u32, u32),
    groups: &[u32],
    mask: u32,
) -> Result<()> {
    fchdir(root).and_then(|()| chroot(".")).and_then(|()| fchdir(cwd))?;
    umask(Mode::from_bits_truncate(mask));
    use_files_as(user)?;
    become_user(user, groups)
}

/// Makes the calling thread this user with these groups, as the peers of its sockets see it (unix(7),
/// `SO_PEERCRED`, `SO_PEERGROUPS`); it uses files as the user that it was for that. For good: the thread is to end soon.
///
/// # Errors
/// What setgroups(2), setresgid(2) and setresuid(2) report.
pub fn become_user((uid, gid): (u32, u32), groups: &[u32]) -> Result<()> {
    const SAME: libc::c_long = -1;
    set_groups(groups)?;
    // SAFETY: numbers only; the plain calls, unlike the C library's, change the calling thread alone.
    unsafe {
        let before = libc::setfsuid(u32::MAX).cast_unsigned();
        check(libc::syscall(libc::SYS_setresgid, SAME, libc::c_long::from(gid), SAME))?;
        check(libc::syscall(libc::SYS_setresuid, SAME, libc::c_long::from(uid), SAME))?;
        // That is its real user, or the new one, which is what allows this.
        libc::setfsuid(before);
    }
    Ok(())
}

/// Binds a socket of unix(7) to a path that others see as its name (getpeername(2)), but that leads nobody to it: its file is made
/// below a root of the calling thread's, which ends, and is removed. For a thread that is to end soon. Returns a handle on the file
/// (`O_PATH`).
///
/// # Errors
/// What making a directory, chroot(2) and bind(2) report.
pub fn bind_apart(socket: BorrowedFd<'_>, path: &Path) -> Result<OwnedFd> {
    /// Removes a directory with all that is in it.
    struct Scratch(PathBuf);
    impl Drop for Scratch {
        fn drop(&mut self) {
            let _ = std::fs::remove_dir_all(&self.0);
        }
    }
    static COUNT: AtomicU64 = AtomicU64::new(0);
    let errno = |error| Errno::from_io_error(&error).unwrap_or(Errno::IO);
    let number = COUNT.fetch_add(1, Ordering::Relaxed);
    let name = format!("dunix-name-{}-{number}", std::process::id());
    let scratch = Scratch(std::env::temp_dir().join(name));
    std::fs::create_dir(&scratch.0).map_err(errno)?;
    let address = SocketAddrUnix::new(path)?;
    // SAFETY: a number only; it parts the calling thread's root and directory from the others'.
    check(unsafe { libc::unshare(libc::CLONE_FS) }.into())?;
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let [root, directory] = ["/", "."].map(|path| open(path, flags, Mode::empty()));
    let (root, directory) = (root?, directory?);
    chroot(&scratch.0)?;
    // There no `..` leads out.
    let bound = chdir("/").and_then(|()| {
        path.parent().map_or(Ok(()), std::fs::create_dir_all).map_err(errno)?;
        bind(socket, &address)?;
        open(path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
    });
    fchdir(&root).and_then(|()| chroot(".")).and_then(|()| fchdir(&directory))?;
    bound
}

/// A handle (`O_PATH`) on the file that a socket of unix(7) is bound to.
///
/// # Errors
/// `ENOENT`: it has none; `EPERM` without `CAP_NET_ADMIN`; `EINVAL` of another socket.
pub fn bound_file(socket: BorrowedFd<'_>) -> Result<OwnedFd> {
    const SIOCUNIXFILE: libc::Ioctl = 0x89e0;
    if sockopt::socket_domain(socket)? != AddressFamily::UNIX {
        return Err(Errno::INVAL);
    }
    capabilities::with(CapabilitySet::NET_ADMIN, || {
        // SAFETY: for such a socket the request has no argument, and returns a descriptor that nobody else has.
        unsafe {
            let number = libc::ioctl(socket.as_raw_fd(), SIOCUNIXFILE, 0_usize);
            check(number.into())?;
            Ok(OwnedFd::from_raw_fd(number))
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsFd;

    #[test]
    fn only_the_thread_has_no_descriptors() {
        let file = std::fs::File::open("/").unwrap();
        let metadata = || file.metadata().map(|_| ()).map_err(|error| error.raw_os_error());
        let alone = std::thread::scope(|scope| {
            let leave = || leave_descriptors().map(|()| metadata()).unwrap();
            scope.spawn(leave).join().unwrap()
        });
        assert_eq!((alone, metadata()), (Err(Some(libc::EBADF)), Ok(())));
    }

    #[test]
    fn nothing_of_the_own_process_is_inside() {
        let open = |path: &str| open_inside(path, OFlags::PATH).map(drop);
        assert_eq!(open("/dev"), Ok(()));
        assert_eq!(open("/proc/self/root/dev"), Err(Errno::LOOP));
        assert_eq!(open("/proc/self/mem"), Err(Errno::ACCESS));
    }

    #[test]
    fn a_socket_has_a_name_that_leads_nowhere() {
        if !rustix::process::geteuid().is_root() {
            return; // Only root changes its root.
        }
        let path = Path::new("/no/such/place/name");
        let named = std::thread::spawn(move || {
            let socket = std::os::unix::net::UnixDatagram::unbound().unwrap();
            let directory = std::env::current_dir().unwrap();
            bind_apart(socket.as_fd(), path).unwrap();
            assert_eq!(std::env::current_dir().unwrap(), directory);
            let other = std::os::unix::net::UnixDatagram::unbound().unwrap();
            bind_apart(other.as_fd(), Path::new("../dunix-outside/x")).unwrap();
            assert!(!std::env::temp_dir().join("dunix-outside").exists());
            socket.local_addr().unwrap().as_pathname().map(Path::to_owned)
        });
        assert_eq!(named.join().unwrap().as_deref(), Some(path));
        assert!(!path.exists());
    }

    #[test]
    fn only_the_thread_is_elsewhere() {
        if !rustix::process::geteuid().is_root() {
            return; // Only root changes its root.
        }
        let before = std::env::current_dir().unwrap();
        let there = std::thread::spawn(|| {
            let mounts = std::fs::File::open("/proc/self/ns/mnt").unwrap();
            let there = (Path::new("/proc"), Path::new("/self"));
            enter(mounts.as_fd(), there.0, there.1, (0, 0)).unwrap();
            (std::env::current_dir().unwrap(), Path::new("/1").exists())
        });
        let (cwd, is_proc) = there.join().unwrap();
        assert!(cwd.starts_with("/") && cwd != before && is_proc);
        assert_eq!(std::env::current_dir().unwrap(), before);
    }
}
