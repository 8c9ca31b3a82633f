//! What the shim decides, apart from the machine code that carries it out.
//!
//! Owns: the class of every system call and why, the seccomp program and what verdicts of others mean, the reading of ELF
//! headers, signal-set and wait-status arithmetic, the text of the vDSO image, the paths under
//! `/proc` that name processes. Refuses: memory of the guest, system calls, unsafe code: everything here runs
//! in a host test.
#![no_std]
#![forbid(unsafe_code)]

#[cfg(test)]
extern crate std;

pub mod bpf;
pub mod cpu_clock;
pub mod elf;
pub mod entries;
pub mod errno;
pub mod fcntl;
pub mod futex;
pub mod io;
pub mod links;
pub mod lock;
pub mod memory;
pub mod memory_path;
pub mod paths;
pub mod proc_path;
pub mod rewrite;
pub mod signal;
pub mod socket;
pub mod stat;
pub mod table;
pub mod time;
pub mod vdso;
pub mod verdict;
pub mod wait;
pub mod xsave;

pub use errno::Errno;
pub use table::nr;
