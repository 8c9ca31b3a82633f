//! The fabric's vDSO, whose functions call those of whichever kernel the process is on.
//!
//! ```text
//! guest -> stub -> arch::vdso: counts the call -> the host's vDSO -> counts it off -> a trap if the thread was to park meanwhile -> guest
//! ```
//! Invariant: a thread that may still come to an address of the host's vDSO [is counted](is_entered).

use crate::arch::frame::{Context, SigInfo};
use crate::arch::start::plain_time_calls;
use crate::arch::vdso::{self as way, OWES_PARK};
use crate::host;
use crate::park;
use crate::thread::Thread;
use core::sync::atomic::{AtomicU64, Ordering};
use dunix_guest_abi::cpuid::TRAP;
use dunix_guest_abi::layout;
use dunix_shim_core::elf::{self, PAGE};
use dunix_shim_core::vdso;

/// The linker puts it at [`layout::VDSO_START`].
#[used]
#[unsafe(link_section = ".vdso")]
static IMAGE: [u8; vdso::IMAGE_BYTES] = vdso::Image::build(layout::DATA_START);
/// Where its functions go on; the first of the shim's data.
#[used]
#[unsafe(link_section = ".bss.vdso")]
static TARGETS: [AtomicU64; vdso::FUNCTIONS.len()] = [const { AtomicU64::new(0) }; _];
/// Where the host's begins and ends.
static HOSTS: [AtomicU64; 2] = [const { AtomicU64::new(0) }; _];

/// Leads the functions to the host's vDSO, which is at this address.
pub(crate) fn link(start: u64) {
    // SAFETY: the kernel maps at least one page there, headers first.
    let head = unsafe { core::slice::from_raw_parts(start as *const u8, host::to_usize(PAGE)) };
    let load = elf::segment(&head[elf::HEADER_BYTES..]).filter(|it| it.kind == elf::PT_LOAD);
    let bytes = load.map_or(0, |load| load.bytes_memory);
    // SAFETY: the image's only loaded segment says how long it is.
    lead(unsafe { core::slice::from_raw_parts(start as *const u8, host::to_usize(bytes)) });
}

/// The same at another node, whose kernel may have none: 0.
pub(crate) fn link_anew(start: u64) {
    if start == 0 { lead(&[]) } else { link(start) }
}

fn lead(image: &[u8]) {
    let start = image.as_ptr() as u64;
    for ((target, name), plain) in TARGETS.iter().zip(vdso::FUNCTIONS).zip(plain_time_calls()) {
        target.store(vdso::find(image, name).map_or(plain, |at| start + at), Ordering::Relaxed);
    }
    host::set_clock(TARGETS[0].load(Ordering::Relaxed));
    HOSTS[0].store(start, Ordering::Relaxed);
    HOSTS[1].store(start + image.len() as u64, Ordering::Relaxed);
}

/// See [`PARK_IN_VDSO`](dunix_guest_abi::moving::PARK_IN_VDSO).
pub(crate) fn is_entered(thread: &Thread) -> bool {
    thread.vdso_calls.get() & !OWES_PARK != 0
}

/// As [`park::if_asked`]; but a thread that is about to leave the host's vDSO does that first, so that it can go to any kernel.
pub(crate) fn park_if_asked(thread: &Thread, context: &Context) {
    if !is_entered(thread) || !put_off(thread, context.regs.rip) {
        park::if_asked(thread, context.mask);
    }
}

#[inline(never)] // It would lie in the text that every child runs.
fn put_off(thread: &Thread, rip: u64) -> bool {
    let [start, end] = HOSTS.each_ref().map(|it| it.load(Ordering::Relaxed));
    let leaves = (start..end).contains(&rip) || way::counted().contains(&rip);
    if leaves && park::is_asked(thread) {
        thread.vdso_calls.update(|calls| calls | OWES_PARK);
    }
    leaves
}

/// Parks a thread that has put that off; `false` if the signal is not for that.
pub(crate) fn has_left(thread: &Thread, context: &mut Context, info: &SigInfo) -> bool {
    let is_trap = context.regs.rip == way::trap() && crate::signal::is_fault(info);
    if is_trap {
        context.regs.rip += TRAP.len() as u64;
        thread.vdso_calls.update(|calls| calls & !OWES_PARK);
        park::if_asked(thread, context.mask);
    }
    is_trap
}
