//! What a pidfd tells of its process (ioctl `PIDFD_GET_INFO`, since Linux 6.13).

use crate::{Result, check};
use std::os::fd::{AsFd, AsRawFd};

/// The users of a process, as this process numbers them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Users {
    /// Real.
    pub uid: u32,
    /// Effective.
    pub euid: u32,
    /// Saved.
    pub suid: u32,
    /// Its groups, in the same order.
    pub gids: [u32; 3],
}

/// `struct pidfd_info`, its first version.
#[repr(C)]
#[derive(Default)]
struct Info {
    mask: u64,
    cgroup: u64,
    /// Process, thread group, parent.
    numbers: [u32; 3],
    /// Real, effective, saved and file system's, each user and group.
    ids: [[u32; 2]; 4],
    exit_code: i32,
}

const CREDENTIALS: u64 = 1 << 1;
const GET_INFO: u64 = (3 << 30) | ((size_of::<Info>() as u64) << 16) | (0xff << 8) | 11;
const _: () = assert!(size_of::<Info>() == 64);

/// Asks for the users of a process.
///
/// # Errors
/// `ESRCH` if it has ended, `ENOTTY` or `EINVAL` if the kernel does not tell.
pub fn users_of(process: impl AsFd) -> Result<Users> {
    let mut info = Info { mask: CREDENTIALS, ..Info::default() };
    let fd = process.as_fd().as_raw_fd();
    // SAFETY: `info` has the layout and size that GET_INFO encodes.
    check(unsafe { libc::ioctl(fd, GET_INFO, &raw mut info) }.into())?;
    let [[uid, gid], [euid, egid], [suid, sgid], _] = info.ids;
    Ok(Users { uid, euid, suid, gids: [gid, egid, sgid] })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::process::{PidfdFlags, getpid, pidfd_open};

    #[test]
    fn users_are_those_of_proc() {
        let own = pidfd_open(getpid(), PidfdFlags::empty()).unwrap();
        let Ok(users) = users_of(own) else {
            eprintln!("this kernel does not tell");
            return;
        };
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("Uid:")).unwrap();
        let ids: Vec<u32> = line.split_whitespace().map(|id| id.parse().unwrap()).collect();
        assert_eq!([users.uid, users.euid, users.suid], ids[..3]);
    }
}
