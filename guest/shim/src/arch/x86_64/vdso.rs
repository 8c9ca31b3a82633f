//! The way from the stubs of the fabric's vDSO to the host's functions, and back. `rax` points to the function's address.
//!
//! It lies right behind the image, so that signals and moves take it for the guest's own code.

use crate::thread::Thread;
use core::arch::global_asm;
use core::mem::offset_of;
use core::ops::Range;
use dunix_guest_abi::cpuid::TRAP;

/// Among the bits that count a thread's calls: it is to trap when one ends.
pub(crate) const OWES_PARK: u32 = 1 << 31;

unsafe extern "C" {
    static dunix_vdso_counted: u8;
    static dunix_vdso_left: u8;
    static dunix_vdso_trap: u8;
}

global_asm!(
    ".pushsection .clocks,\"ax\",@progbits",
    ".globl dunix_vdso_way, dunix_vdso_counted, dunix_vdso_left, dunix_vdso_trap",
    "dunix_vdso_way:",
    "push rbp",
    "mov rbp, rsp",
    "inc dword ptr gs:[{calls}]",
    "dunix_vdso_counted:",
    "call [rax]",
    "dec dword ptr gs:[{calls}]",
    "dunix_vdso_left:",
    "pop rbp",
    "js dunix_vdso_trap",
    "ret",
    "dunix_vdso_trap:",
    // That of a cpuid, which tracers are not shown.
    ".short {trap}",
    "ret",
    ".popsection",
    calls = const offset_of!(Thread, vdso_calls),
    trap = const u16::from_le_bytes(TRAP),
);

/// Its instructions at which a call is counted.
pub(crate) fn counted() -> Range<u64> {
    &raw const dunix_vdso_counted as u64..&raw const dunix_vdso_left as u64
}

pub(crate) fn trap() -> u64 {
    &raw const dunix_vdso_trap as u64
}
