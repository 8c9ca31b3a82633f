//! What [rewritten](dunix_shim_core::rewrite::cpuid) `cpuid` instructions call instead: looks into the node's table, and asks the processor for the rest.
//!
//! It lies in the page of the vDSO, so that signals and moves take it for the guest's own code. It changes eax, ebx, ecx and edx only.

use core::arch::global_asm;
use core::mem::offset_of;
use dunix_guest_abi::arena::{FACTS_AT, NodeFacts};
use dunix_guest_abi::cpuid::{ANSWERS, Answer};
use dunix_guest_abi::layout::ARENA_START;
use dunix_shim_core::rewrite::cpuid::RED_ZONE;

const TABLE: u64 = ARENA_START + (FACTS_AT + offset_of!(NodeFacts, answers)) as u64;

unsafe extern "C" {
    static dunix_cpuid: u8;
}

global_asm!(
    ".pushsection .cpuid,\"ax\",@progbits",
    ".globl dunix_cpuid",
    "dunix_cpuid:",
    "pushfq",
    "movabs rdx, {table}",
    "2:",
    "mov ebx, ecx",
    "and ebx, [rdx + {subleaf_mask}]",
    "cmp ebx, [rdx + {subleaf}]",
    "jne 3f",
    "cmp eax, [rdx + {leaf}]",
    "jne 3f",
    "mov eax, [rdx + {registers}]",
    "mov ebx, [rdx + {registers} + 4]",
    "mov ecx, [rdx + {registers} + 8]",
    "mov edx, [rdx + {registers} + 12]",
    "jmp 4f",
    "3:",
    "add rdx, {row}",
    "movabs rbx, {end}",
    "cmp rdx, rbx",
    "jb 2b",
    "cpuid",
    "4:",
    "popfq",
    "ret {red_zone}",
    ".popsection",
    table = const TABLE,
    end = const TABLE + size_of::<[Answer; ANSWERS]>() as u64,
    row = const size_of::<Answer>(),
    registers = const offset_of!(Answer, registers),
    leaf = const offset_of!(Answer, leaf),
    subleaf_mask = const offset_of!(Answer, subleaf_mask),
    subleaf = const offset_of!(Answer, subleaf),
    red_zone = const RED_ZONE,
);

/// Its address.
pub(crate) fn routine() -> u64 {
    &raw const dunix_cpuid as u64
}
