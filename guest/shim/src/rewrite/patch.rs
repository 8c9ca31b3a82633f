//! Writing jumps: whether the text may be changed, and how, while other threads run it.
//!
//! ```text
//! one thread:       the site, and all that are known in its page, at once
//! several threads:  the site alone: first byte and the one behind the call := 06 | barrier | the rest | barrier | first byte
//! ```
//! Whoever comes by in between meets 06 and waits in SIGILL ([`super::repair`]). The barriers are
//! membarrier(2)'s, which make all processors fetch anew; without them only one thread's text is written.

use super::arena::Writer;
use crate::arch::cpuid::routine;
use crate::arch::fast::ENTRY_OFFSET;
use crate::fast::is_hot;
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::process::has_daemon;
use crate::thread::Thread;
use core::ops::Range;
use core::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use dunix_shim_core::rewrite::known::{self, Known};
use dunix_shim_core::rewrite::{
    CALL_BYTES, Form, INVALID, JUMP_BYTES, Jump, Slot, choose, cpuid, jump, stub,
};
use dunix_shim_core::{Errno, nr};

const PAGE: u64 = 4096;
/// What is looked at before and from the call on.
const BEFORE: usize = 8;
const FROM: usize = 17;
const MADV_WIPEONFORK: u64 = 18;
const MADV_KEEPONFORK: u64 = 19;
const BARRIER_SYNC_CORE: u64 = 1 << 5;
const BARRIER_REGISTER_SYNC_CORE: u64 = 1 << 6;

/// The call of the site that is being written while other threads run, or 0.
static CHANGED: AtomicU64 = AtomicU64::new(0);

/// Whether an address lies in the site that is being written.
pub(super) fn is_changing(rip: u64) -> bool {
    let call = CHANGED.load(Ordering::SeqCst);
    call != 0 && rip.abs_diff(call) <= JUMP_BYTES
}

/// A call that has trapped, and that one of the forms fits.
pub(super) struct Trapped {
    call: u64,
    form: Form,
    /// The text from the call on.
    from: [u8; FROM],
}

impl Trapped {
    /// Looks at the text around a call of `number`.
    pub(super) fn at(call: u64, number: u64) -> Option<Trapped> {
        let (mut before, mut from) = ([0u8; BEFORE], [0u8; FROM]);
        let has_before = guest::read_bytes(GuestAddr(call - BEFORE as u64), &mut before).is_ok();
        let before = if has_before { &before[..] } else { &[] };
        // The text may end with its page.
        let room = [FROM, host::to_usize(PAGE - call % PAGE).min(FROM)]
            .into_iter()
            .find(|room| guest::read_bytes(GuestAddr(call), &mut from[..*room]).is_ok())?;
        Some(Trapped { call, form: choose(before, &from[..room], number)?, from })
    }

    /// Rewrites it, under the lock.
    ///
    /// # Errors
    /// Its text is not to be written, or there is no slot: it stays as it is.
    pub(super) fn rewrite(&self) -> Result<(), Errno> {
        let Trapped { call, form, ref from } = *self;
        let start = call - form.bytes_before();
        let pages = start & !(PAGE - 1)..(start + JUMP_BYTES).next_multiple_of(PAGE);
        pages.clone().step_by(host::to_usize(PAGE)).try_for_each(check_text)?;
        let is_alone = is_alone();
        if !is_alone {
            register_barriers()?;
        }
        let mut slots = Writer::default();
        let slot = slots.write(form, call, |slot| stub(form, call, slot, from, ENTRY_OFFSET))?;
        let jump = jump(form, call, slot).ok_or(Errno::EINVAL)?;
        let (text, bytes) = (host::PROT_READ | host::PROT_EXEC, pages.end - pages.start);
        // SAFETY: private text of a file, which stays executable for those who are in it.
        unsafe { host::mprotect(pages.start, bytes, text | host::PROT_WRITE) }?;
        if is_alone {
            // SAFETY: writable now, and nobody else runs.
            unsafe {
                (start as *mut Jump).write(jump);
                rewrite_known(&mut slots, pages.clone());
            }
        } else {
            write_among_threads(form, call, jump);
        }
        // SAFETY: as above.
        let _ = unsafe { host::mprotect(pages.start, bytes, text) };
        Ok(())
    }
}

/// Finds what is known in those pages of a dynamic linker's text that have more than one site, which pay for their copy. Yields
/// each site's distance from the text's start.
pub(super) fn search_linker(text: &[u8]) -> impl Iterator<Item = usize> {
    let find = |from| known::find(text, from, is_hot).map(|(at, _)| at);
    let page = |at: usize| (text.as_ptr() as u64 + at as u64) / PAGE;
    let mut sites = core::iter::successors(find(0), move |at| find(at + 1)).peekable();
    let mut last = None;
    core::iter::from_fn(move || {
        loop {
            let site = sites.next()?;
            let neighbours = [last.replace(site), sites.peek().copied()];
            if neighbours.into_iter().flatten().any(|other| page(other) == page(site)) {
                return Some(site);
            }
        }
    })
}

/// Rewrites such sites, under the lock; returns whether all of them are there.
///
/// # Safety
/// The text is mapped privately, readable and writable, and nobody executes it yet.
pub(super) unsafe fn rewrite_linker(
    text: Range<u64>,
    sites: impl DoubleEndedIterator<Item = usize>,
) -> Result<bool, Errno> {
    let mut slots = Writer::beside_linker()?;
    let mut are_there = true;
    // A site is known by what lies before it, which is still as it was found in this order.
    for at in sites.rev() {
        let call = text.start + at as u64;
        // SAFETY: forwarded from the caller.
        unsafe {
            match known::known(bytes_of(&text), at, is_hot) {
                Some(Known::Call(form)) => rewrite_call(&mut slots, call, form),
                Some(Known::Cpuid(moved)) if has_daemon() => rewrite_cpuid(&mut slots, call, moved),
                Some(Known::Cpuid(_)) => {}
                None => are_there = false,
            }
        }
    }
    Ok(are_there)
}

/// # Safety
/// The text is readable, and not written while the slice lives.
pub(super) unsafe fn bytes_of<'a>(text: &Range<u64>) -> &'a [u8] {
    // SAFETY: forwarded from the caller.
    unsafe { core::slice::from_raw_parts(text.start as _, host::to_usize(text.end - text.start)) }
}

/// Rewrites the known calls of a text, as far as there are slots.
///
/// # Safety
/// The text is readable and writable, and nobody else runs.
unsafe fn rewrite_known(slots: &mut Writer, text: Range<u64>) {
    let mut from = 0;
    // SAFETY: forwarded from the caller.
    unsafe {
        while let Some((at, known)) = known::find(bytes_of(&text), from, is_hot) {
            from = at + 1;
            let call = text.start + at as u64;
            if let Known::Call(form) = known
                && !super::is_call(call)
            {
                rewrite_call(slots, call, form);
            }
        }
    }
}

/// # Safety
/// It is a known site of such a text.
unsafe fn rewrite_call(slots: &mut Writer, call: u64, form: Form) {
    let moved = if let Form::Followed(moved) = form { moved } else { 0 };
    // SAFETY: the call and the instruction by which it is known; the rest is forwarded.
    unsafe {
        let code = || core::slice::from_raw_parts(call as _, 2 + moved as usize);
        divert(slots, (form, call), |slot| stub(form, call, slot, code(), ENTRY_OFFSET));
    }
}

/// # Safety
/// As for [`rewrite_call`].
unsafe fn rewrite_cpuid(slots: &mut Writer, call: u64, moved: cpuid::Moved) {
    let start = call - moved.before as u64;
    // Its jump lies as that of a load at the site's start would.
    let place = (Form::Loaded(0), start + JUMP_BYTES);
    // SAFETY: the instructions by which it is known; the rest is forwarded.
    unsafe {
        let code = || core::slice::from_raw_parts(start as _, moved.bytes());
        divert(slots, place, |slot| cpuid::stub(moved, code(), start, slot, routine()));
    }
}

/// Makes a site a jump to its stub, if there is a slot.
///
/// # Safety
/// As for [`rewrite_call`].
unsafe fn divert(
    slots: &mut Writer,
    (form, call): (Form, u64),
    stub: impl FnOnce(u64) -> Option<Slot>,
) {
    if let Some(jump) = slots.write(form, call, stub).ok().and_then(|slot| jump(form, call, slot)) {
        // SAFETY: the site lies in the text.
        unsafe { ((call - form.bytes_before()) as *mut Jump).write(jump) };
    }
}

/// Whether a page is text that a private mapping of a file holds, and that cannot be written.
fn check_text(page: u64) -> Result<(), Errno> {
    if is_writable(page) || is_anonymous(page) || host::is_shared(page) {
        return Err(Errno::EACCES);
    }
    Ok(())
}

/// Lets the kernel `or` nothing into the page, which fails if it cannot be written.
fn is_writable(page: u64) -> bool {
    const FUTEX_WAKE_OP_PRIVATE: u64 = 5 | 128;
    const OP_OR: u64 = 2 << 28;
    // SAFETY: changes nothing; who waits for a futex in text is woken for no reason, as futexes may be.
    unsafe { host::call(nr::FUTEX, [page, FUTEX_WAKE_OP_PRIVATE, 0, 0, page, OP_OR]) }.is_ok()
}

/// Only private anonymous memory can be wiped on fork; nobody forks meanwhile.
fn is_anonymous(page: u64) -> bool {
    // SAFETY: taken back at once, before a fork can see it.
    let wiped = unsafe { host::call(nr::MADVISE, [page, PAGE, MADV_WIPEONFORK, 0, 0, 0]) };
    if wiped.is_ok() {
        // SAFETY: as above.
        let _ = unsafe { host::call(nr::MADVISE, [page, PAGE, MADV_KEEPONFORK, 0, 0, 0]) };
    }
    wiped.is_ok()
}

/// Whether no other thread, of this process or one that shares its memory, can be in the text.
fn is_alone() -> bool {
    let mut threads = 0;
    Thread::for_each(|_| threads += 1);
    threads == 1
}

/// The first time, among threads, this sleeps for a grace period of the kernel's RCU: milliseconds. It holds until an exec.
pub(super) fn register_barriers() -> Result<(), Errno> {
    barrier(BARRIER_REGISTER_SYNC_CORE)
}

fn barrier(command: u64) -> Result<(), Errno> {
    // SAFETY: no effect on memory.
    unsafe { host::call(nr::MEMBARRIER, [command, 0, 0, 0, 0, 0]) }.map(|_| ())
}

fn write_among_threads(form: Form, call: u64, jump: Jump) {
    let start = call - form.bytes_before();
    let store = |at: u64, byte: u8| {
        // SAFETY: inside the site, which is writable now.
        unsafe { &*(at as *const AtomicU8) }.store(byte, Ordering::SeqCst);
    };
    CHANGED.store(call, Ordering::SeqCst);
    store(start, INVALID);
    if let Form::Followed(_) = form {
        // It keeps this value in the jump.
        store(call + CALL_BYTES, INVALID);
    }
    let _ = barrier(BARRIER_SYNC_CORE);
    (start..).zip(jump).skip(1).for_each(|(at, byte)| store(at, byte));
    let _ = barrier(BARRIER_SYNC_CORE);
    store(start, jump[0]);
    let _ = barrier(BARRIER_SYNC_CORE);
    CHANGED.store(0, Ordering::SeqCst);
}
