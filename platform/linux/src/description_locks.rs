//! Locks that belong to an open file description: of a whole file (flock(2)), and of parts (fcntl(2), `F_OFD_SETLK`).

use crate::{Errno, Result, check};
use rustix::fs::{FlockOperation, flock};
use std::os::fd::{AsRawFd, BorrowedFd};

/// Bytes of `struct flock`.
pub const FLOCK_BYTES: usize = 32;
/// As a last byte: all that are to come.
const END: u64 = i64::MAX.cast_unsigned();
const F_RDLCK: u64 = 0;
const F_WRLCK: u64 = 1;
const F_UNLCK: u64 = 2;

/// What is done about a lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LockAct {
    /// The whole file is locked, as in [`PartLock::is_exclusive`].
    Whole(Option<bool>),
    /// A part is.
    Set(PartLock),
    /// It is asked what is in the way of that.
    Test(PartLock),
}

impl LockAct {
    /// Does it without waiting. Returns what a test has found.
    ///
    /// # Errors
    /// `EAGAIN`: another lock is in the way; those of flock(2) and fcntl(2).
    pub fn run(self, file: BorrowedFd<'_>) -> Result<Option<PartLock>> {
        match self {
            LockAct::Whole(None) => flock(file, FlockOperation::NonBlockingUnlock)?,
            LockAct::Whole(Some(false)) => flock(file, FlockOperation::NonBlockingLockShared)?,
            LockAct::Whole(Some(true)) => flock(file, FlockOperation::NonBlockingLockExclusive)?,
            LockAct::Set(lock) => drop(lock.call(file, libc::F_OFD_SETLK)?),
            LockAct::Test(lock) => {
                let found = PartLock::read(&lock.call(file, libc::F_OFD_GETLK)?)?;
                return Ok(found.is_exclusive.map(|_| found));
            }
        }
        Ok(None)
    }

    /// The lock that it is about.
    #[must_use]
    pub fn lock(self) -> PartLock {
        match self {
            LockAct::Whole(is_exclusive) => PartLock { is_exclusive, first: 0, last: END, pid: 0 },
            LockAct::Set(lock) | LockAct::Test(lock) => lock,
        }
    }
}

/// A `struct flock` that counts from the beginning of the file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PartLock {
    /// Whether it excludes readers, too; `None`: no lock (`F_UNLCK`).
    pub is_exclusive: Option<bool>,
    /// The first byte.
    pub first: u64,
    /// The last one.
    pub last: u64,
    /// Of one that was found: the process that has it, -1 for a description. Else 0.
    pub pid: i32,
}

impl PartLock {
    /// Reads one as a process has it.
    ///
    /// # Errors
    /// `EINVAL`: it is none, or counts otherwise.
    pub fn read(bytes: &[u8]) -> Result<PartLock> {
        let (&[how, first, length, [a, b, c, d, ..]], []) = bytes.as_chunks::<8>() else {
            return Err(Errno::INVAL);
        };
        let [how, first, length] = [how, first, length].map(u64::from_le_bytes);
        // Its type, and `SEEK_SET`.
        let is_exclusive = match how & 0xffff_ffff {
            F_RDLCK => Some(false),
            F_WRLCK => Some(true),
            F_UNLCK => None,
            _ => return Err(Errno::INVAL),
        };
        let last = length.checked_sub(1).map_or(END, |more| first.saturating_add(more));
        let lock = PartLock { is_exclusive, first, last, pid: i32::from_le_bytes([a, b, c, d]) };
        if first <= last && last <= END { Ok(lock) } else { Err(Errno::INVAL) }
    }

    /// As a process has it.
    #[must_use]
    pub fn bytes(&self) -> Vec<u8> {
        let how = self.is_exclusive.map_or(F_UNLCK, |is| if is { F_WRLCK } else { F_RDLCK });
        let length = if self.last >= END { 0 } else { self.last.saturating_sub(self.first) + 1 };
        [how, self.first, length, self.pid.cast_unsigned().into()].map(u64::to_le_bytes).concat()
    }

    fn call(&self, file: BorrowedFd<'_>, command: libc::c_int) -> Result<Vec<u8>> {
        const _: () = assert!(size_of::<libc::flock>() == FLOCK_BYTES);
        let mut flock = self.bytes();
        // SAFETY: both commands read and write one `struct flock`, of any alignment; `bytes` gives as many.
        check(unsafe {
            libc::syscall(libc::SYS_fcntl, file.as_raw_fd(), command, flock.as_mut_ptr())
        })?;
        Ok(flock)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{fs::File, os::fd::AsFd};

    #[test]
    fn another_description_finds_what_was_locked() {
        let one = rustix::fs::memfd_create("t", rustix::fs::MemfdFlags::CLOEXEC).unwrap();
        let other = File::open(format!("/proc/self/fd/{}", one.as_raw_fd())).unwrap();
        let all = PartLock { is_exclusive: Some(false), first: 0, last: END, pid: 0 };
        for last in [5, END] {
            let lock = PartLock { is_exclusive: Some(true), first: 5, last, pid: 0 };
            assert_eq!(LockAct::Set(lock).run(one.as_fd()), Ok(None));
            assert_eq!(LockAct::Set(all).run(other.as_fd()), Err(Errno::AGAIN));
            assert_eq!(
                LockAct::Test(all).run(other.as_fd()),
                Ok(Some(PartLock { pid: -1, ..lock }))
            );
        }
        assert_eq!(LockAct::Test(all).run(one.as_fd()), Ok(None));
        assert_eq!(PartLock::read(&[255; FLOCK_BYTES]), Err(Errno::INVAL));
    }
}
