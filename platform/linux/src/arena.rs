//! A node's arena, which this process writes and others may only read: a sealed memfd, which begins with the shim, and a mapping.
//!
//! Invariant: after [`Arena::new`] nobody can write, map writable, shrink or grow the file except
//! through the one mapping that the arena holds, whatever descriptor he has.

use crate::{Errno, Result};
use dunix_guest_abi::arena::{ARENA_AT, ARENA_BYTES, Contents};
use rustix::fs::{
    MemfdFlags, Mode, SealFlags, fchmod, fcntl_add_seals, fstat, ftruncate, memfd_create,
};
use rustix::mm::{MapFlags, ProtFlags, mlock, mmap, munmap};
use std::ops::Deref;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::ptr::NonNull;
use std::sync::atomic::Ordering;

/// Shared [`Contents`].
#[derive(Debug)]
pub struct Arena {
    fd: OwnedFd,
    contents: NonNull<Contents>,
}

// SAFETY: the memory is only reached through atomics.
unsafe impl Send for Arena {}
// SAFETY: the memory is only reached through atomics.
unsafe impl Sync for Arena {}

impl Arena {
    /// Makes an arena that knows nothing but its file, behind a program that everybody may execute.
    ///
    /// # Errors
    /// `EACCES` where no memory may be executed (`vm.memfd_noexec` is 2); `EFBIG` for a program that reaches [`ARENA_AT`].
    pub fn new(shim: &[u8]) -> Result<Arena> {
        let fd = executable(shim)?;
        let file = fstat(&fd)?;
        ftruncate(&fd, ARENA_AT + ARENA_BYTES as u64)?;
        let prot = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: a new mapping at an address of the kernel's choice overlaps nothing.
        let address = unsafe {
            mmap(core::ptr::null_mut(), ARENA_BYTES, prot, MapFlags::SHARED, &fd, ARENA_AT)
        }?;
        fcntl_add_seals(
            &fd,
            SealFlags::FUTURE_WRITE | SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL,
        )?;
        let read_only =
            std::fs::File::open(format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&fd)));
        // Without /proc the seals alone keep readers from writing.
        let fd = read_only.map_or(fd, OwnedFd::from);
        let contents = NonNull::new(address.cast()).ok_or(Errno::NOMEM)?;
        let arena = Arena { fd, contents };
        for (word, number) in arena.facts.file.iter().zip([file.st_dev, file.st_ino]) {
            word.store(number, Ordering::Relaxed);
        }
        Ok(arena)
    }

    /// Keeps the first `bytes` of the file in memory until this process ends.
    ///
    /// # Errors
    /// Those of mmap(2) and mlock(2): `ENOMEM` or `EPERM` beyond `RLIMIT_MEMLOCK`.
    pub fn keep_resident(&self, bytes: usize) -> Result<()> {
        let anywhere = core::ptr::null_mut();
        // SAFETY: a new mapping at an address of the kernel's choice overlaps nothing, and nothing reads it.
        unsafe { mlock(mmap(anywhere, bytes, ProtFlags::READ, MapFlags::SHARED, self, 0)?, bytes) }
    }
}

/// An empty file in memory that may be executed and sealed.
///
/// # Errors
/// Those of memfd_create(2).
pub fn executable_memory(name: &[u8]) -> Result<OwnedFd> {
    let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
    match memfd_create(name, flags | MemfdFlags::EXEC) {
        // Before Linux 6.3 all are.
        Err(Errno::INVAL) => memfd_create(name, flags),
        made => made,
    }
}

fn executable(program: &[u8]) -> Result<OwnedFd> {
    let fd = executable_memory(b"shim")?;
    if program.len() as u64 > ARENA_AT {
        return Err(Errno::FBIG);
    }
    if rustix::io::write(&fd, program)? != program.len() {
        return Err(Errno::NOMEM);
    }
    fchmod(&fd, Mode::from_raw_mode(0o555))?;
    Ok(fd)
}

impl Deref for Arena {
    type Target = Contents;

    fn deref(&self) -> &Contents {
        // SAFETY: the mapping has this size, lives as long as `self` and is aligned to a page; any bytes are valid atomic words.
        unsafe { self.contents.as_ref() }
    }
}

/// The descriptor that may be given to readers.
impl AsFd for Arena {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

impl Drop for Arena {
    fn drop(&mut self) {
        // SAFETY: the mapping is ours, and no reference outlives `self`.
        let _ = unsafe { munmap(self.contents.as_ptr().cast(), ARENA_BYTES) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_see_and_cannot_write() {
        let arena = Arena::new(b"shim").unwrap();
        arena.slots[0].park_epoch.store(9, Ordering::Release);
        let mut bytes = [0; 4];
        assert_eq!((rustix::io::pread(&arena, &mut bytes, 0), &bytes), (Ok(4), b"shim"));
        assert_eq!(rustix::io::pread(&arena, &mut bytes, ARENA_AT + 12), Ok(4));
        assert_eq!(u32::from_ne_bytes(bytes), 9);
        let path = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&arena.as_fd()));
        if let Ok(file) = std::fs::OpenOptions::new().write(true).open(path) {
            assert_eq!(rustix::io::pwrite(&file, b"x", 0), Err(Errno::PERM));
        }
    }
}
