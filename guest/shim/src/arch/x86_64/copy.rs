//! Copies between shim and guest memory, and exchanges in it; a fault ends them instead of the process.

use core::arch::{asm, global_asm};

unsafe extern "C" {
    fn dunix_copy(to: *mut u8, from: *const u8, bytes: usize) -> usize;
    static dunix_copy_word_in: u8;
    static dunix_copy_word_out: u8;
    static dunix_copy_bytes: u8;
    static dunix_copy_byte_in: u8;
    static dunix_copy_byte_out: u8;
    static dunix_copy_string: u8;
    static dunix_copy_end: u8;
    fn dunix_exchange(at: *mut u32, expected: u32, new: u32, found: *mut u32) -> u32;
    static dunix_exchange_fault_at: u8;
    static dunix_exchange_fixup: u8;
}

global_asm!(
    ".pushsection .text.copy,\"ax\",@progbits",
    ".globl dunix_copy",
    "dunix_copy:",
    "mov rcx, rdx",
    // A string instruction takes as long to begin as this takes for a few words.
    "cmp rcx, 64",
    "ja 4f",
    "2:",
    "cmp rcx, 8",
    "jb dunix_copy_bytes",
    ".globl dunix_copy_word_in",
    "dunix_copy_word_in:",
    "mov rax, [rsi]",
    ".globl dunix_copy_word_out",
    "dunix_copy_word_out:",
    "mov [rdi], rax",
    "add rsi, 8",
    "add rdi, 8",
    "sub rcx, 8",
    "jmp 2b",
    // Also what a word has that is there in part.
    ".globl dunix_copy_bytes",
    "dunix_copy_bytes:",
    "test rcx, rcx",
    "jz dunix_copy_end",
    ".globl dunix_copy_byte_in",
    "dunix_copy_byte_in:",
    "mov al, [rsi]",
    ".globl dunix_copy_byte_out",
    "dunix_copy_byte_out:",
    "mov [rdi], al",
    "inc rsi",
    "inc rdi",
    "dec rcx",
    "jmp dunix_copy_bytes",
    "4:",
    ".globl dunix_copy_string",
    "dunix_copy_string:",
    "rep movsb",
    ".globl dunix_copy_end",
    "dunix_copy_end:",
    "mov rax, rcx",
    "ret",
    ".globl dunix_exchange",
    "dunix_exchange:",
    "mov eax, esi",
    ".globl dunix_exchange_fault_at",
    "dunix_exchange_fault_at:",
    "lock cmpxchg dword ptr [rdi], edx",
    "mov dword ptr [rcx], eax",
    "xor eax, eax",
    "ret",
    ".globl dunix_exchange_fixup",
    "dunix_exchange_fixup:",
    "mov eax, 1",
    "ret",
    ".popsection",
);

/// Copies and returns how many bytes could not be copied because of a fault.
///
/// # Safety
/// One side is memory of the shim, valid for `bytes`; the other is any address of the guest's.
pub(crate) unsafe fn copy(to: *mut u8, from: *const u8, bytes: usize) -> usize {
    let missing: usize;
    // The compiler's own call would be an indirect one.
    // SAFETY: forwarded from the caller; it changes these registers only, and faults are caught by `fixup`.
    unsafe {
        asm!(
            "call {copy}",
            copy = sym dunix_copy,
            inout("rdi") to => _,
            inout("rsi") from => _,
            in("rdx") bytes,
            out("rcx") _,
            out("rax") missing,
        );
    }
    missing
}

/// Puts `new` in the place of `expected`; returns what was there, `None` after a fault.
///
/// # Safety
/// `at` is an address of the guest's, a multiple of 4.
pub(crate) unsafe fn exchange(at: *mut u32, expected: u32, new: u32) -> Option<u32> {
    let mut found = 0;
    // SAFETY: forwarded from the caller; faults are caught by `fixup`.
    let fault = unsafe { dunix_exchange(at, expected, new, &raw mut found) };
    (fault == 0).then_some(found)
}

/// Where to go on after a fault at `instruction`, if it is one of those here.
pub(crate) fn fixup(instruction: u64) -> Option<u64> {
    let ways = [
        (&raw const dunix_copy_word_in, &raw const dunix_copy_bytes),
        (&raw const dunix_copy_word_out, &raw const dunix_copy_bytes),
        (&raw const dunix_copy_byte_in, &raw const dunix_copy_end),
        (&raw const dunix_copy_byte_out, &raw const dunix_copy_end),
        (&raw const dunix_copy_string, &raw const dunix_copy_end),
        (&raw const dunix_exchange_fault_at, &raw const dunix_exchange_fixup),
    ];
    ways.into_iter().find(|(at, _)| *at as u64 == instruction).map(|(_, go_on)| go_on as u64)
}
