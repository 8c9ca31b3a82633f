//! At a node with a baseline a process sees no more of its processor than that, and so can go on at any other that has as much.
//!
//! ```text
//! a file is mapped to be executed -> the daemon says where it has cpuid -> each is a TRAP -> SIGILL -> the node's table answers
//! other code, or a file of which that is not known -> the process has left the baseline: it may have seen everything
//! ```
//! Invariant: no `cpuid` that it can come to is mapped in a process that [is within](is_within), from the end of the call that has mapped it.

use crate::arch::frame::{Context, SigInfo};
use crate::calls::Answer;
use crate::doorbell::{node_facts, ring};
use crate::guest::{self, GuestAddr};
use crate::host::{
    self, MAP_ANONYMOUS, MAP_FIXED, MAP_PRIVATE, MAP_SHARED, PROT_EXEC, PROT_READ, PROT_WRITE,
};
use crate::thread::Thread;
use core::arch::x86_64::__cpuid_count;
use core::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use dunix_guest_abi::cpuid::{CPUID, TRAP};
use dunix_guest_abi::doorbell::{CPUID_SITES_MAX, OP_CPUID_SITES, OP_LEAVE_BASELINE};
use dunix_shim_core::elf::PAGE;
use dunix_shim_core::memory::outside;
use dunix_shim_core::signal::SIGILL;
use dunix_shim_core::{Errno, nr};

static IS_WITHIN: AtomicBool = AtomicBool::new(false);
/// The image has begun within one.
static HAS_TRAPS: AtomicBool = AtomicBool::new(false);

/// The image is about to be loaded at a node with a baseline.
pub(crate) fn enter() {
    IS_WITHIN.store(true, Ordering::Relaxed);
    HAS_TRAPS.store(true, Ordering::Relaxed);
}

/// See [`PARK_BASELINE`](dunix_guest_abi::moving::PARK_BASELINE).
pub(crate) fn is_within() -> bool {
    IS_WITHIN.load(Ordering::Relaxed)
}

/// The process has come to a node, which `keeps` it within or not.
pub(crate) fn arrive(keeps: bool) {
    IS_WITHIN.fetch_and(keeps, Ordering::Relaxed);
}

/// Why a process leaves.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    Code,
    Keys,
}

#[inline(never)]
pub(crate) fn leave(cause: Cause) {
    if IS_WITHIN.swap(false, Ordering::Relaxed) {
        // Placement goes by the daemon's note; a move asks the process.
        let _ = ring(OP_LEAVE_BASELINE, [(cause == Cause::Keys).into(), 0, 0, 0]);
    }
}

/// Whether a call makes memory executable that the shim has to see.
pub(crate) fn makes_text(number: u64, args: &[u64; 6]) -> bool {
    matches!(number, nr::MMAP | nr::MPROTECT | nr::PKEY_MPROTECT)
        && args[2] & PROT_EXEC != 0
        && is_within()
}

/// Handles [such a call](makes_text); `None`: the process has left, and it is a call as any other.
#[inline(never)]
pub(crate) fn try_map(thread: &Thread, number: u64, args: [u64; 6]) -> Option<Answer> {
    let [at, bytes, protection, flags, fd, offset] = args;
    let is_of_file = number == nr::MMAP
        && flags & (MAP_SHARED | MAP_ANONYMOUS) == 0
        && !thread.process().remote.has(host::int_arg(fd))
        && outside(at & !(PAGE - 1), bytes).is_none();
    if !is_of_file {
        leave(Cause::Code);
        return None;
    }
    // For its notes only.
    let _ = crate::calls::mm::memory::try_handle(number, args);
    // SAFETY: the guest's own call, outside of the shim's memory.
    let mapped = unsafe { host::call(number, args) };
    if let Ok(start) = mapped {
        hide(Text { fd: host::int_arg(fd), offset, start, bytes, protection });
    }
    Some(mapped.into())
}

/// A part of a file that has just been mapped privately, to be executed.
#[derive(Clone, Copy)]
pub(crate) struct Text {
    pub(crate) fd: i32,
    /// Of its first page.
    pub(crate) offset: u64,
    pub(crate) start: u64,
    pub(crate) bytes: u64,
    pub(crate) protection: u64,
}

/// Has the `cpuid` of a text trap, or leaves.
#[inline(never)]
pub(crate) fn hide(text: Text) {
    // What can be written may become any code; a trap that cannot be read is not known again.
    if text.protection & (PROT_READ | PROT_WRITE) != PROT_READ || text.set_traps().is_err() {
        leave(Cause::Code);
    }
}

impl Text {
    fn set_traps(&self) -> Result<(), Errno> {
        let end = self.offset.saturating_add(self.bytes.next_multiple_of(PAGE));
        let (mut room, mut from) = ([0_u64; CPUID_SITES_MAX], self.offset);
        loop {
            let question = [host::fd_arg(self.fd), from, end, room.as_mut_ptr() as u64];
            let count = host::to_usize(ring(OP_CPUID_SITES, question)?);
            let sites = room.get(..count).ok_or(Errno::EINVAL)?;
            let Some(last) = sites.last() else { return Ok(()) };
            // All of it, so that it stays one mapping.
            // SAFETY: nobody has been told of it yet.
            unsafe { host::mprotect(self.start, self.bytes, PROT_READ | PROT_WRITE) }?;
            let set = sites.iter().try_for_each(|site| self.set_trap(*site));
            self.protect().and(set)?;
            if count < CPUID_SITES_MAX {
                return Ok(());
            }
            from = last + 1;
        }
    }

    /// Where nothing that was written may be executed (`PR_SET_MDWE`, SELinux) it fails, and the text is the file's again.
    fn protect(&self) -> Result<(), Errno> {
        let Text { fd, offset, start, bytes, protection } = *self;
        // SAFETY: as it was.
        unsafe { host::mprotect(start, bytes, protection) }.map(drop).inspect_err(|_| {
            // SAFETY: in its own place.
            let _ = unsafe {
                host::mmap(start, bytes, protection, MAP_PRIVATE | MAP_FIXED, fd, offset)
            };
        })
    }

    /// Unless it has become a [jump](crate::rewrite::linker).
    fn set_trap(&self, offset: u64) -> Result<(), Errno> {
        let at = GuestAddr(self.start).plus(offset.wrapping_sub(self.offset));
        if guest::read(at) == Ok(CPUID) { guest::write(at, &TRAP) } else { Ok(()) }
    }
}

/// Does what the `cpuid` would have done whose trap has raised a signal; `false` if none has.
pub(crate) fn answer(context: &mut Context, info: &SigInfo) -> bool {
    info.signal.unsigned_abs() == SIGILL
        && HAS_TRAPS.load(Ordering::Relaxed)
        && info.is_kernels()
        && answer_trap(context)
}

#[inline(never)]
fn answer_trap(context: &mut Context) -> bool {
    let r = &mut context.regs;
    if guest::read(GuestAddr(r.rip)) != Ok(TRAP) {
        return false;
    }
    [r.rax, r.rbx, r.rcx, r.rdx] =
        shown(host::uint_arg(r.rax), host::uint_arg(r.rcx)).map(u64::from);
    r.rip += TRAP.len() as u64;
    true
}

/// The table's answer, but for the number of the very processor, by which programs find out which ones share a core.
pub(crate) fn shown(leaf: u32, subleaf: u32) -> [u32; 4] {
    const TOPOLOGY: u32 = 0xb;
    let own = || {
        let answer = __cpuid_count(leaf, subleaf);
        [answer.eax, answer.ebx, answer.ecx, answer.edx]
    };
    let word = |word: &AtomicU32| word.load(Ordering::Relaxed);
    let mut rows = node_facts().answers.iter();
    let row = rows
        .find(|it| word(&it.leaf) == leaf && word(&it.subleaf) == subleaf & word(&it.subleaf_mask));
    match (leaf, row.map(|row| row.registers.each_ref().map(word))) {
        (TOPOLOGY, _) | (_, None) => own(),
        (1, Some([eax, _, ecx, edx])) => [eax, own()[1], ecx, edx],
        (_, Some(answer)) => answer,
    }
}
