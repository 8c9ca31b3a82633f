//! Memory of huge pages that a program has asked for as such: `MAP_HUGETLB` of mmap(2), `MFD_HUGETLB` of memfd_create(2).
//!
//! Sizes are given as these calls take them, by their logarithm (a *shift*).

use crate::guest_memory::GuestMemory;
use crate::{Errno, Result};
use rustix::fs::{MemfdFlags, fstat, memfd_create};
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};
use std::os::fd::BorrowedFd;
use std::sync::LazyLock;

/// Those that x86-64 has: 2 MiB and 1 GiB.
pub const SHIFTS: [u8; 2] = [21, 30];

/// The size of the pages of such memory, by its `st_dev`: the kernel has a file system for each.
#[must_use]
pub fn shift_of(device: u64) -> Option<u8> {
    static DEVICES: LazyLock<[Option<u64>; 2]> = LazyLock::new(|| {
        SHIFTS.map(|shift| {
            let file = memfd_create(c"", MemfdFlags::CLOEXEC | memfd_flags(shift));
            Some(fstat(file.ok()?).ok()?.st_dev)
        })
    });
    DEVICES.iter().position(|known| *known == Some(device)).map(|at| SHIFTS[at])
}

/// What asks memfd_create(2) for such pages.
#[must_use]
pub fn memfd_flags(shift: u8) -> MemfdFlags {
    MemfdFlags::HUGETLB | MemfdFlags::from_bits_retain(u32::from(shift) << libc::MFD_HUGE_SHIFT)
}

/// What asks mmap(2) for them.
#[must_use]
pub fn map_flags(shift: u8) -> u64 {
    u64::from(MapFlags::HUGETLB.bits()) | u64::from(shift) << libc::MAP_HUGE_SHIFT
}

/// Writes to a file of such pages, which knows no write(2). `shift` is one of [`SHIFTS`].
///
/// # Errors
/// `ENOMEM` or `EFAULT` if the machine has none left.
pub fn write_at(file: BorrowedFd<'_>, shift: u8, offset: u64, bytes: &[u8]) -> Result<()> {
    let within = offset % (1 << shift);
    let length = (within + bytes.len() as u64).next_multiple_of(1 << shift);
    let length = usize::try_from(length).map_err(|_| Errno::INVAL)?;
    let (anywhere, access) = (std::ptr::null_mut(), ProtFlags::READ | ProtFlags::WRITE);
    // SAFETY: the kernel chooses a free place.
    let at = unsafe { mmap(anywhere, length, access, MapFlags::SHARED, file, offset - within) }?;
    // By the kernel: a page that it cannot give would be a SIGBUS to this thread.
    let written = GuestMemory::of(std::process::id()).write(at.addr() as u64 + within, bytes);
    // SAFETY: mapped above, and known to nobody else.
    written.and(unsafe { munmap(at, length) })
}
