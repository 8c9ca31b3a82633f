//! Whom the kernel signals about an open file description, and how (fcntl(2), "Managing signals").

use crate::{Result, check};
use dunix_guest_abi::signal::F_OWNER_PGRP;
use std::os::fd::{AsRawFd, BorrowedFd};

const F_GETSIG: libc::c_int = 11;
const F_GETOWN_EX: libc::c_int = 16;
const F_GETOWNER_UIDS: libc::c_int = 17;

/// The process or thread that is signalled; `None` for nobody, and for a group.
///
/// # Errors
/// Those of `F_GETOWN_EX`.
pub fn owner(file: BorrowedFd<'_>) -> Result<Option<u32>> {
    let mut owner = [0_u32; 2];
    // SAFETY: writes one `struct f_owner_ex`, which is two such words.
    check(unsafe {
        libc::syscall(libc::SYS_fcntl, file.as_raw_fd(), F_GETOWN_EX, &raw mut owner)
    })?;
    let [kind, id] = owner;
    Ok((kind != F_OWNER_PGRP && id != 0).then_some(id))
}

/// The real and the effective user of who has named the owner.
///
/// # Errors
/// Those of `F_GETOWNER_UIDS`.
pub fn setter(file: BorrowedFd<'_>) -> Result<[u32; 2]> {
    let mut users = [0_u32; 2];
    // SAFETY: writes two such words.
    check(unsafe {
        libc::syscall(libc::SYS_fcntl, file.as_raw_fd(), F_GETOWNER_UIDS, &raw mut users)
    })?;
    Ok(users)
}

/// Has a process signalled, as far as the calling thread's user may; 0 is nobody.
///
/// # Errors
/// Those of `F_SETOWN`.
pub fn set_owner(file: BorrowedFd<'_>, pid: u32) -> Result<()> {
    // SAFETY: numbers only.
    check(unsafe { libc::syscall(libc::SYS_fcntl, file.as_raw_fd(), libc::F_SETOWN, pid) })
        .map(drop)
}

/// The signal that was chosen in the place of a plain SIGIO, if one was.
///
/// # Errors
/// Those of `F_GETSIG`.
pub fn signal(file: BorrowedFd<'_>) -> Result<Option<u8>> {
    // SAFETY: only asks.
    let signal = check(unsafe { libc::syscall(libc::SYS_fcntl, file.as_raw_fd(), F_GETSIG) })?;
    Ok(u8::try_from(signal).ok().filter(|signal| *signal != 0))
}
