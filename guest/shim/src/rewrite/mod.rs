//! Rewriting: hot sites of trapped calls become jumps to the fast path.
//!
//! ```text
//! SIGSYS -> trapped: counted -- its page is hot --> the site is a jump, its stub in an arena; so are those known beside it
//! start  -> linker:  the sites that are known there, before it runs
//! SIGILL -> repair:  inside a rewritten site --> goes on where it meant to
//! addresses: guest's <- shown -- context's;  guest's -- real -> context's
//! ```
//! Only text is rewritten that maps a file privately and cannot be written, and nothing that the shim itself
//! maps. Text with jumps belongs to the process: a fork copies it, a move carries it, an exec loses it.
//! Slots are never given back, so whoever is in one may stay; when arenas are full,
//! sites stay as they are.

mod arena;
mod heat;
mod patch;

use crate::arch::frame::{Context, SigInfo};
use crate::fast;
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::process::Lock;
use crate::thread::Thread;
use core::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use dunix_guest_abi::doorbell::{LINKER_HINT_WORDS, LinkerHint};
use dunix_guest_abi::layout;
use dunix_guest_abi::settings::ASK_DENIES_WRITE_EXECUTE;
use dunix_guest_abi::slot::target;
use dunix_shim_core::rewrite::{CALL_BYTES, LOAD_BYTES, SLOT_BYTES, Site, TAIL_AT, TRAP_AT};
use dunix_shim_core::signal::SIGILL;
use patch::Trapped;

/// Held while anything is rewritten or the second filter installed, and by fork, so that no child finds half a jump.
pub(crate) static LOCK: Lock = Lock::new();
static IS_ON: AtomicBool = AtomicBool::new(false);

/// Lets sites be rewritten from now on, unless a filter of the guest's is to see all calls, or no text may be written.
pub(crate) fn start() {
    if crate::filter::find_guests_filter() || host::setting(ASK_DENIES_WRITE_EXECUTE) > 0 {
        return;
    }
    IS_ON.store(true, Ordering::Relaxed);
    fast::open();
}

/// Rewrites nothing more, and lets every call trap: a filter of the guest's own is to see them.
pub(crate) fn stop() {
    IS_ON.store(false, Ordering::Relaxed);
    fast::shut();
}

/// Whether sites are rewritten.
pub(crate) fn is_on() -> bool {
    IS_ON.load(Ordering::Relaxed)
}

/// Before a second thread is made: asks for what rewriting among threads needs, while the kernel grants that at once.
pub(crate) fn expect_threads() {
    if is_on() {
        // Who rewrites asks again, and heeds a refusal.
        let _ = patch::register_barriers();
    }
}

/// Rewrites the calls of a dynamic linker's executable segment, and answers its `cpuid` from the node's table.
///
/// # Safety
/// The segment is mapped privately, readable and writable, and nobody executes it yet.
pub(crate) unsafe fn linker(start: u64, bytes: u64) {
    let text = start..start + bytes;
    // Under the second filter more calls are hot.
    let key = host::uint_arg(bytes * 2 + u64::from(crate::filter::is_wide()));
    let [hinted, sites @ ..] = &HINT;
    if hinted.swap(key, Ordering::Relaxed) != key {
        // SAFETY: forwarded from the caller.
        let mut found = patch::search_linker(unsafe { patch::bytes_of(&text) });
        for site in sites {
            site.store(found.next().map_or(0, |at| host::uint_arg(at as u64)), Ordering::Relaxed);
        }
    }
    let sites = sites.iter().map(|site| site.load(Ordering::Relaxed) as usize);
    LOCK.acquire();
    // SAFETY: forwarded from the caller. What is not rewritten traps, or asks the processor.
    if unsafe { patch::rewrite_linker(text, sites.filter(|at| *at != 0)) } != Ok(true) {
        // Another linker's hint would keep all later images from finding the rest.
        hinted.store(0, Ordering::Relaxed);
    }
    LOCK.release();
}

/// What tells the last linker from others, and where its first sites are, then zeros. Most programs have the same as the one that executes them.
#[unsafe(link_section = ".bss.steady")]
static HINT: [AtomicU32; LINKER_HINT_WORDS] = [const { AtomicU32::new(0) }; _];

pub(crate) fn hint() -> LinkerHint {
    HINT.each_ref().map(|word| word.load(Ordering::Relaxed))
}

/// Only while an image starts.
pub(crate) fn note_hint(hint: &LinkerHint) {
    HINT.iter().zip(hint).for_each(|(word, value)| word.store(*value, Ordering::Relaxed));
}

/// Counts a trap; rewrites the site if its page is hot. The context then goes on behind the jump.
pub(crate) fn trapped(thread: &Thread, context: &mut Context) {
    let number = context.call().0;
    if !is_on() || !fast::is_hot(number) || fast::is_traced(thread) {
        return;
    }
    let call = context.regs.rip.wrapping_sub(CALL_BYTES);
    let is_ours = (layout::BASE..layout::END).contains(&call) || arena::slot_of(call).is_some();
    if is_ours || !heat::count(call) {
        return;
    }
    // A child that shares its parent's memory could be killed alone, with the lock.
    if thread.is_vfork_child.get() {
        leave_to_parent(call, number);
    } else {
        rewrite(call, number);
        context.regs.rip = real(context.regs.rip);
    }
}

fn rewrite(call: u64, number: u64) {
    LOCK.acquire();
    // The call of a loaded site traps for whoever makes it anew, and another thread may have been quicker.
    if let Some(site) = Trapped::at(call, number).filter(|_| !is_call(call)) {
        heat::settle(call, site.rewrite().is_ok());
    }
    LOCK.release();
}

/// Sites that were hot in children that share the process's memory, with the number that trapped there. What finds no room
/// is hot in the next child as well.
static LEFT: [(AtomicU64, AtomicU64); 4] = [const { (AtomicU64::new(0), AtomicU64::new(0)) }; 4];

fn leave_to_parent(call: u64, number: u64) {
    let is_left = |entry: &&(AtomicU64, AtomicU64)| entry.0.load(Ordering::Acquire) == call;
    if LEFT.iter().find(is_left).is_some() {
        return;
    }
    // Number first: whoever takes the site in between rewrites what traps by another number only if it fits.
    if let Some((site, of)) = LEFT.iter().find(|entry| entry.0.load(Ordering::Acquire) == 0) {
        of.store(number, Ordering::Relaxed);
        let _ = site.compare_exchange(0, call, Ordering::AcqRel, Ordering::Relaxed);
    }
}

/// Rewrites what a child left that has just ended or executed.
pub(crate) fn take_left(thread: &Thread) {
    if !is_on() || thread.is_vfork_child.get() {
        return;
    }
    for (site, of) in &LEFT {
        let number = of.load(Ordering::Relaxed);
        let call = site.swap(0, Ordering::AcqRel);
        if call != 0 {
            rewrite(call, number);
        }
    }
}

/// The slot of the site whose jump begins at `start`, if that still is what it was made.
fn slot_from(start: u64) -> Option<(u64, Site)> {
    if !arena::is_near(start) {
        return None;
    }
    let slot = target(start, guest::read(GuestAddr(start)).ok()?)?;
    arena::slot_of(slot).filter(|(_, site)| site.start() == start)
}

/// Whether a rewritten site has its call instruction at this address.
pub(crate) fn is_call(at: u64) -> bool {
    let starts = [at, at.wrapping_sub(LOAD_BYTES)];
    starts.into_iter().filter_map(slot_from).any(|(_, site)| site.call == at)
}

/// What the guest is to see for an address of a context.
pub(crate) fn shown(rip: u64) -> u64 {
    match arena::slot_of(rip) {
        Some((_, site)) => site.shown(rip % SLOT_BYTES),
        None => rip,
    }
}

/// Whether an address lies in a slot, before the call that it stands for.
pub(crate) fn leads_to_call(rip: u64) -> bool {
    arena::slot_of(rip).is_some_and(|(_, site)| site.shown(rip % SLOT_BYTES) <= site.call)
}

/// Where a context goes on that the guest says is at `rip`.
pub(crate) fn real(rip: u64) -> u64 {
    match slot_from(rip.wrapping_sub(CALL_BYTES)) {
        Some((slot, site)) if site.hides_after() => slot + TAIL_AT,
        _ => rip,
    }
}

/// Where the guest makes a call anew behind which a context is at `rip`: at the call instruction,
/// even if it is hidden now, because only there the number is the one that the guest had.
pub(crate) fn before(rip: u64) -> u64 {
    match arena::slot_of(rip) {
        Some((_, site)) => site.call,
        None => rip - CALL_BYTES,
    }
}

/// The tail of the slot whose trap raised the signal in a context at `rip`.
pub(crate) fn tail_of_trap(rip: u64) -> Option<u64> {
    let (slot, _) = arena::slot_of(rip)?;
    (rip - slot == TRAP_AT + CALL_BYTES).then_some(slot + TAIL_AT)
}

/// Sets right what meets the inside of a rewritten site; `false` if the fault is the guest's own.
pub(crate) fn repair(context: &mut Context, info: &SigInfo) -> bool {
    if info.signal.unsigned_abs() != SIGILL || !info.is_kernels() {
        return false;
    }
    let rip = context.regs.rip;
    if patch::is_changing(rip) {
        // Another thread is writing the jump: it is there in a moment.
        host::yield_now();
        return true;
    }
    context.regs.rip = real(rip);
    // Or the jump has been completed since.
    context.regs.rip != rip || slot_from(rip).is_some()
}
