//! The reserved address range of a guest process.
//!
//! ```text
//! 0x567f_0000_0000  vDSO of the fabric          VDSO_START
//! 0x567f_0000_1000  shim text (read, execute)   TEXT_START..TEXT_END
//! 0x567f_0007_8000  shim data and bss           DATA_START..
//! 0x567f_000A_0000  arena (shared, read-only)   ARENA_START..THREADS_START
//! 0x567f_001E_0000  per-thread states           THREADS_START..THREADS_END
//! 0x567f_5000_0000  script region               SCRIPT_START..SCRIPT_END
//! 0x567f_5010_0000  stacks of an arrival        ARRIVAL_STACKS..ARRIVAL_END
//! 0x567f_6000_0000  another kernel's vDSO       KERNEL_PAGES
//! 0x5680_0000_0000  end of the reserved range   END
//! ```
//! All that a process of one thread has lies in the first 2 MiB, which one page of the kernel's page tables covers: each
//! further one costs every fork, exec and exit some microseconds. The rest is unmapped, until a guest reserves so much that the kernel might give it away.
//!
//! ThreadSanitizer and MemorySanitizer take nearly all addresses for themselves, and end a program that has anything mapped there. What
//! all their versions leave to it is where the kernel puts programs, libraries and stacks, and a little around the first. This is the end
//! of that: 166 GiB or more above a program and its heap, which are the first lines of `/proc/PID/maps` as they are natively.

/// First address of the reserved range; the shim's ELF base.
pub const BASE: u64 = 0x567f_0000_0000;
/// End of the reserved range. One test of the upper half of an address tells whether it is inside.
pub const END: u64 = 0x5680_0000_0000;
/// Where the fabric's vDSO is: in one mapping with the shim's text, but the guest's code, which makes no call.
pub const VDSO_START: u64 = BASE;
/// First address of the shim's text. A call issued from `BASE..TEXT_END` passes the filter.
pub const TEXT_START: u64 = BASE + 0x1000;
/// End of the range that the seccomp filter takes for the shim's text.
pub const TEXT_END: u64 = BASE + 0x7_8000;
/// A shim that gives privileges is entered so far before the plain one's entry ([`OP_ADMIT`](crate::doorbell::OP_ADMIT)).
pub const ADMISSION_BYTES: u64 = 32;
/// Four addresses for whoever traces: the instruction of the stub that issues a guest's call, the one
/// behind it, and the first and the last where the shim waits with the guest's signals accepted.
pub const TRACE_POINTS: u64 = TEXT_START;
/// Where in the state of a thread, which its GS base leads to, the stub's way back is.
pub const THREAD_PASS_RETURN: u64 = 8;
/// Where the address of the signal frame's context is that the shim serves, or 0.
pub const THREAD_CAUGHT: u64 = 24;
/// Bytes of a thread's place in the range of per-thread states.
pub const THREAD_BYTES: u64 = 128 * 1024;
/// Where its state begins there, above its stack: what every call writes of both shares a page.
pub const THREAD_STATE: u64 = THREAD_BYTES - 32 * 1024 - 1024;
/// Where in the state the word is that names the child of a fork
/// ([`OP_FORK_PREPARE`](crate::doorbell::OP_FORK_PREPARE)).
pub const THREAD_FORK_WORD: u64 = 32;
/// Where the registers are that a tracer wants the guest to go on with when the shim has given up its call: a word that is not 0 if there are
/// any, and the first 18 of `struct sigcontext`, from r8 to eflags.
pub const THREAD_REGISTERS: u64 = 40;
/// Words there.
pub const THREAD_REGISTERS_WORDS: usize = 19;
/// First address of the shim's data.
pub const DATA_START: u64 = TEXT_END;
/// Where the node's arena is mapped.
pub const ARENA_START: u64 = BASE + 0xA_0000;
const _: () = assert!(ARENA_START + crate::arena::ARENA_BYTES as u64 <= THREADS_START);
/// First address of the per-thread states.
pub const THREADS_START: u64 = BASE + 0x1E_0000;
/// End of the per-thread states.
pub const THREADS_END: u64 = THREADS_START + THREADS_MAX * THREAD_BYTES;
/// Most threads of a process.
pub const THREADS_MAX: u64 = 8192;
const _: () = assert!(THREADS_START.is_multiple_of(THREAD_BYTES) && THREADS_END <= SCRIPT_START);
/// Where the daemon's scripts are ([`moving`](crate::moving)): the header, a page later the calls,
/// then their data. Mapped when a thread first parks, and at an arrival.
pub const SCRIPT_START: u64 = BASE + 0x5000_0000;
/// First [`ScriptCall`](crate::moving::ScriptCall).
pub const SCRIPT_CALLS: u64 = SCRIPT_START + 0x1000;
/// What the calls point to.
pub const SCRIPT_DATA: u64 = SCRIPT_CALLS
    + crate::moving::SCRIPT_CALLS_MAX as u64 * size_of::<crate::moving::ScriptCall>() as u64;
/// End of the script region.
pub const SCRIPT_END: u64 = SCRIPT_START + 0x10_0000;
/// Stacks of threads that arrive.
pub const ARRIVAL_STACKS: u64 = SCRIPT_END;
/// End of these stacks.
pub const ARRIVAL_END: u64 =
    ARRIVAL_STACKS + crate::moving::ARRIVAL_STACKS_MAX * crate::moving::ARRIVAL_STACK_BYTES;
/// Where the host's vDSO and its data are in a process that has come from another kernel.
pub const KERNEL_PAGES: core::ops::Range<u64> = BASE + 0x6000_0000..BASE + 0x6100_0000;
