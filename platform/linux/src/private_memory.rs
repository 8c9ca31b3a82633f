//! Reading much of another process's memory, without making it take more.
//!
//! process_vm_readv(2) pins what it reads, for which the kernel copies each page that a parent or child of fork(2) has, too, at the cost of the
//! process's control group. `/proc/PID/mem` does not, but takes half as long again. So the page table says which one is used.

use crate::guest_memory::GuestMemory;
use crate::{Errno, Result};
use std::fs::File;
use std::os::unix::fs::FileExt;

const PAGE: usize = 4096;
/// To look at the page table does not pay for less.
const FEW_BYTES: usize = 4 * PAGE;
/// Most pages of one read.
const PAGES_MAX: usize = 512;
/// The bit of a word of `proc_pid_pagemap`(5) by which nobody else has mapped its page.
const EXCLUSIVE: u64 = 1 << 56;

/// The memory of a process, as long as that executes nothing.
#[derive(Debug)]
pub struct PrivateMemory {
    pinning: GuestMemory,
    /// `/proc/PID/mem`, which also reads what the process itself may not.
    file: File,
    table: File,
}

impl PrivateMemory {
    /// # Errors
    /// [`Errno::NOENT`] if there is no such process, [`Errno::ACCESS`] without the right to trace it.
    pub fn of(process: u32) -> Result<PrivateMemory> {
        let open = |name| {
            let file = File::open(format!("/proc/{process}/{name}"));
            file.map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))
        };
        let pinning = GuestMemory::of(process);
        Ok(PrivateMemory { pinning, file: open("mem")?, table: open("pagemap")? })
    }

    /// Reads exactly `into.len()` bytes.
    ///
    /// # Errors
    /// As [`PrivateMemory::read_some`].
    pub fn read(&self, address: u64, into: &mut [u8]) -> Result<()> {
        let mut done = 0;
        while done < into.len() {
            done += self.read_some(address + done as u64, &mut into[done..])?;
        }
        Ok(())
    }

    /// Reads at least one byte into what is not empty; how many.
    ///
    /// # Errors
    /// [`Errno::FAULT`] if nobody can read the first one, [`Errno::SRCH`] if the memory is gone.
    pub fn read_some(&self, address: u64, into: &mut [u8]) -> Result<usize> {
        let length = into.len().min((PAGES_MAX - 1) * PAGE);
        let into = &mut into[..length];
        if length > FEW_BYTES
            && self.is_exclusive(address, length)
            && let Ok(done @ 1..) = self.pinning.read_some(address, into)
        {
            return Ok(done);
        }
        match self.file.read_at(into, address) {
            Ok(0) => Err(Errno::SRCH),
            read => read.map_err(|_| Errno::FAULT),
        }
    }

    fn is_exclusive(&self, address: u64, length: usize) -> bool {
        let Ok(address) = usize::try_from(address) else { return false };
        let mut words = [[0; 8]; PAGES_MAX];
        let words = &mut words[..(address % PAGE + length).div_ceil(PAGE)];
        self.table.read_exact_at(words.as_flattened_mut(), (address / PAGE * 8) as u64).is_ok()
            && words.iter().all(|word| u64::from_ne_bytes(*word) & EXCLUSIVE != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_range_is_read_whole_or_is_a_fault() {
        let bytes: Vec<u8> = (0..=250).cycle().take(3 * PAGES_MAX * PAGE).collect();
        let memory = PrivateMemory::of(std::process::id()).unwrap();
        for range in [1..2, PAGE - 1..9 * PAGE, 7..bytes.len()] {
            let mut read = vec![0; range.len()];
            memory.read(bytes[range.start..].as_ptr() as u64, &mut read).unwrap();
            assert!(read == bytes[range]);
        }
        assert_eq!(memory.read(0, &mut vec![0; 9 * PAGE]), Err(Errno::FAULT));
    }
}
