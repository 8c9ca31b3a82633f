//! The register with a thread's rights by protection keys (PKRU; Intel's manual, volume 3, "Protection Keys").

use core::arch::asm;
use core::arch::x86_64::__cpuid_count;

/// Its number among the parts of the extended state.
pub(super) const PART: u32 = 9;
/// What the kernel gives a program and a handler: all keys but the first are denied.
pub(super) const INITIAL: u32 = 0x5555_5554;
/// The bits of the first key, which the shim's own memory has.
const FIRST_KEY: u32 = 3;

/// Its offset in the extended state; 0 if the processor has none.
pub(crate) fn place_in_frames() -> usize {
    const EXTENDED_STATE: u32 = 0xd;
    __cpuid_count(EXTENDED_STATE, PART).ebx as usize
}

/// Sets it, but for the first key.
///
/// # Safety
/// The processor has it, and the kernel has turned it on.
pub(crate) unsafe fn set_rights(rights: u32) {
    // SAFETY: forwarded from the caller; the shim's memory stays open.
    unsafe {
        asm!("wrpkru", in("eax") rights & !FIRST_KEY, in("ecx") 0, in("edx") 0, options(nostack))
    };
}
