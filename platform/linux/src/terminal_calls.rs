//! The ioctls of terminals, pipes and sockets that one process may ask for on another's behalf
//! (tty_ioctl(4)): a closed list, each with the size of its structure.

use crate::{Errno, Result, check};
use rustix::fs::{AtFlags, FileType, OFlags, StatxFlags, fcntl_getfl, statx};
use std::os::fd::{AsRawFd, BorrowedFd};

// Requests of this kind have 32-bit numbers; libc types them wider on some targets.
const TCGETS2: u32 = 0x802c_542a;
const TCSETS2: u32 = 0x402c_542b;
const TCSETSW2: u32 = 0x402c_542c;
const TCSETSF2: u32 = 0x402c_542d;

/// Bytes of the structure that a request reads and writes through its argument; `Some(0)`: the
/// argument is a plain value; `None`: not on the list.
///
/// Not listed: what names processes (`TIOCSPGRP`, ...), what injects input (`TIOCSTI`), and what
/// changes flags of a shared description (`FIONBIO`).
#[must_use]
pub const fn structure_bytes(request: u32) -> Option<usize> {
    Some(match request {
        // TCGETS, TCSETS, TCSETSW, TCSETSF: struct termios of the kernel.
        0x5401..=0x5404 => 36,
        // TCGETA, TCSETA, TCSETAW, TCSETAF: struct termio.
        0x5405..=0x5408 => 18,
        TCGETS2 | TCSETS2 | TCSETSW2 | TCSETSF2 => 44,
        // TCSBRK, TCXONC, TCFLSH, TCSBRKP, TIOCSIG: a value.
        0x5409 | 0x540a | 0x540b | 0x5425 | 0x4004_5436 => 0,
        // TIOCEXCL, TIOCNXCL, TIOCSBRK, TIOCCBRK: nothing.
        0x540c | 0x540d | 0x5427 | 0x5428 => 0,
        // TIOCOUTQ, FIONREAD, TIOCSETD, TIOCGETD, TIOCGEXCL: an int.
        0x5411 | 0x541b | 0x5423 | 0x5424 | 0x8004_5440 => 4,
        // TIOCMGET, TIOCMBIS, TIOCMBIC, TIOCMSET, TIOCGSOFTCAR, TIOCSSOFTCAR: an int.
        0x5415..=0x541a => 4,
        // TIOCGPTN, TIOCSPTLCK, TIOCGPTLCK, TIOCGDEV: an int.
        0x8004_5430 | 0x4004_5431 | 0x8004_5439 | 0x8004_5432 => 4,
        // TIOCPKT, TIOCGPKT: an int.
        0x5420 | 0x8004_5438 => 4,
        // TIOCGLCKTRMIOS, TIOCSLCKTRMIOS: as TCGETS.
        0x5456 | 0x5457 => 36,
        // FIGETBSZ, SIOCATMARK, SIOCOUTQNSD: an int.
        0x2 | 0x8905 | 0x894b => 4,
        // TIOCGWINSZ, TIOCSWINSZ.
        0x5413 | 0x5414 => 8,
        _ => return None,
    })
}

/// Whether a listed request only reads its structure, which may be a constant of the caller's.
#[must_use]
pub const fn only_reads(request: u32) -> bool {
    // TCSETS, TCSETA and their kin, TIOCSLCKTRMIOS.
    matches!(request, 0x5402..=0x5404 | 0x5406..=0x5408 | TCSETS2 | TCSETSW2 | TCSETSF2 | 0x5457)
        // TIOCSWINSZ, TIOCMBIS, TIOCMBIC, TIOCMSET, TIOCSSOFTCAR, TIOCPKT, TIOCSETD, TIOCSPTLCK.
        || matches!(request, 0x5414 | 0x5416..=0x5418 | 0x541a | 0x5420 | 0x5423 | 0x4004_5431)
}

/// Runs one listed request; `structure` must have exactly its bytes.
pub fn ioctl(fd: BorrowedFd<'_>, request: u32, value: u64, structure: &mut [u8]) -> Result<i32> {
    let bytes = structure_bytes(request).ok_or(Errno::NOTTY)?;
    if is_for_file_system(fd, request) {
        let is_handle = fcntl_getfl(fd)?.contains(OFlags::PATH);
        return Err(if is_handle { Errno::BADF } else { Errno::NOTTY });
    }
    let number = libc::c_ulong::from(request);
    let result = if bytes == 0 {
        // SAFETY: these requests take their argument by value, and reach no file system.
        unsafe { libc::ioctl(fd.as_raw_fd(), number, value) }
    } else if structure.len() == bytes {
        // SAFETY: the request reads and writes at most `bytes`, which `structure` has.
        unsafe { libc::ioctl(fd.as_raw_fd(), number, structure.as_mut_ptr()) }
    } else {
        return Err(Errno::INVAL);
    };
    let result = check(result.into())?;
    i32::try_from(result).map_err(|_| Errno::OVERFLOW)
}

/// Whether the kernel would hand a request to a file system, none of which knows it. For fuse(4) it goes by the number of `TIOCSIG`, which
/// says that the argument points to an int: it would read this process's memory where the caller likes, and tell him if there is none.
fn is_for_file_system(fd: BorrowedFd<'_>, request: u32) -> bool {
    const FIGETBSZ: u32 = 0x2;
    const FIONREAD: u32 = 0x541b;
    // What the kernel knows already: nobody waits for a server.
    let stat = statx(fd, c"", AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC, StatxFlags::TYPE);
    match stat.map(|stat| FileType::from_raw_mode(stat.stx_mode.into())) {
        Ok(FileType::RegularFile) => !matches!(request, FIGETBSZ | FIONREAD),
        Ok(FileType::Directory) | Err(_) => request != FIGETBSZ,
        Ok(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsFd;

    #[test]
    fn listed_requests_run_and_others_do_not() {
        let (read, write) = rustix::pipe::pipe().unwrap();
        rustix::io::write(&write, b"abc").unwrap();
        let mut count = [0; 4];
        assert_eq!(ioctl(read.as_fd(), 0x541b, 0, &mut count), Ok(0));
        assert_eq!(u32::from_ne_bytes(count), 3);
        assert_eq!(ioctl(read.as_fd(), 0x541b, 0, &mut [0; 3]), Err(Errno::INVAL));
        assert_eq!(ioctl(read.as_fd(), 0x5412, 0, &mut [0; 1]), Err(Errno::NOTTY));
    }

    #[test]
    fn a_file_answers_what_the_kernel_knows_of_it() {
        let file = rustix::fs::memfd_create("t", rustix::fs::MemfdFlags::CLOEXEC).unwrap();
        rustix::fs::ftruncate(&file, 3).unwrap();
        let mut count = [0; 4];
        assert_eq!(ioctl(file.as_fd(), 0x541b, 0, &mut count), Ok(0));
        assert_eq!(u32::from_ne_bytes(count), 3);
        assert_eq!(ioctl(file.as_fd(), 0x2, 0, &mut count), Ok(0));
        assert!(is_for_file_system(file.as_fd(), 0x4004_5436));
    }
}
