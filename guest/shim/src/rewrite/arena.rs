//! Arenas of slots: executable memory near the text whose sites lead there.
//!
//! An arena lies less than 2 GiB from its sites. Any slot suits a site of the loaded form; one of the followed form needs
//! a distance with a certain byte, which eight slots of an arena have. The first arena lies beside the dynamic linker, and so
//! near the libraries, with which it shares the kernel's page tables.

use crate::host;
use core::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use dunix_shim_core::Errno;
use dunix_shim_core::rewrite::{
    ARENA_BYTES, Form, SLOT_BYTES, Site, Slot, jump, slots_of_followed,
};

/// Most arenas of a process.
const ARENAS: usize = 24;
/// Places that are tried for a new arena.
const PLACES: u64 = 48;
const PLACE_STEP: u64 = 0x0200_0000;
/// Linkers put a program that has a fixed address here or higher.
const LOWEST_PROGRAM: u64 = 0x20_0000;
const PAGE: u64 = 4096;
const PAGES: usize = host::to_usize(ARENA_BYTES / PAGE);
const _: () = assert!(PAGE / SLOT_BYTES == u64::BITS as u64);
const SHUT: u64 = host::PROT_READ | host::PROT_EXEC;
/// It stays executable for those who are in other slots.
const OPEN: u64 = SHUT | host::PROT_WRITE;

struct Arena {
    start: AtomicU64,
    /// Which slots are written, a word for each page.
    used: [AtomicU64; PAGES],
}

/// Every start writes this one, and few processes need more.
#[unsafe(link_section = ".bss.steady")]
static FIRST: Arena = Arena::new();
#[unsafe(link_section = ".bss.long.1")]
static FURTHER: [Arena; ARENAS - 1] = [const { Arena::new() }; _];
static COUNT: AtomicUsize = AtomicUsize::new(0);

/// They are filled in order, under the lock.
fn nth(index: usize) -> Option<&'static Arena> {
    index.checked_sub(1).map_or(Some(&FIRST), |index| FURTHER.get(index))
}

fn all() -> impl Iterator<Item = &'static Arena> {
    (0..COUNT.load(Ordering::Acquire)).map_while(nth)
}

impl Arena {
    const fn new() -> Arena {
        Arena { start: AtomicU64::new(0), used: [const { AtomicU64::new(0) }; _] }
    }

    fn start(&self) -> u64 {
        self.start.load(Ordering::Relaxed)
    }

    /// The word and the bit that say whether a slot is written; `None` if it is not this arena's.
    fn mark(&self, slot: u64) -> Option<(&AtomicU64, u64)> {
        let at = slot.checked_sub(self.start())?;
        Some((self.used.get(host::to_usize(at / PAGE))?, 1 << (at % PAGE / SLOT_BYTES)))
    }

    fn is_used(&self, slot: u64) -> bool {
        self.mark(slot).is_some_and(|(word, bit)| word.load(Ordering::Acquire) & bit != 0)
    }

    /// A free slot that suits a site; in a page that has others, if there is a choice.
    fn find(&self, form: Form, call: u64) -> Option<u64> {
        let slot = match form {
            Form::Followed(_) => {
                slots_of_followed(call, self.start()).find(|it| !self.is_used(*it))
            }
            Form::Loaded(_) => {
                let mut pages =
                    (0..).zip(&self.used).map(|(at, it)| (at, it.load(Ordering::Relaxed)));
                let begun = pages.clone().find(|(_, used)| (1..u64::MAX).contains(used));
                let (page, used) = begun.or_else(|| pages.find(|(_, used)| *used == 0))?;
                Some(self.start() + page * PAGE + u64::from(used.trailing_ones()) * SLOT_BYTES)
            }
        };
        slot.filter(|slot| jump(form, call, *slot).is_some())
    }
}

/// Whether a site at an address could lead to an arena.
pub(super) fn is_near(address: u64) -> bool {
    all().any(|arena| arena.start().abs_diff(address) <= (1 << 31) + ARENA_BYTES)
}

/// The written slot of a call that an address lies in, and what it says of its site.
pub(super) fn slot_of(address: u64) -> Option<(u64, Site)> {
    let slot = address & !(SLOT_BYTES - 1);
    // SAFETY: a written slot is readable and never changes again.
    let site = || Site::found(unsafe { &*(slot as *const Slot) });
    all().any(|arena| arena.is_used(slot)).then(site)?.map(|site| (slot, site))
}

/// Writes slots, under the lock. Arenas are writable until it is dropped.
#[derive(Default)]
pub(super) struct Writer {
    /// A bit for each arena.
    open: u32,
}

impl Writer {
    /// Begins with an arena where the kernel puts the next library. Only before the guest runs: later it may count on
    /// finding a range again that it has just unmapped.
    pub(super) fn beside_linker() -> Result<Writer, Errno> {
        let mut writer = Writer::default();
        writer.grow(|| map(0))?;
        Ok(writer)
    }

    /// Writes the `stub` for a free slot that suits a site, in a new arena if need be, and returns the slot.
    pub(super) fn write(
        &mut self,
        form: Form,
        call: u64,
        stub: impl FnOnce(u64) -> Option<Slot>,
    ) -> Result<u64, Errno> {
        let find = || (0..).zip(all()).find_map(|(at, it)| Some((at, it, it.find(form, call)?)));
        let found = find().or_else(|| self.grow(|| near(call)).ok().and_then(|()| find()));
        let (index, arena, slot) = found.ok_or(Errno::ENOMEM)?;
        let (stub, (word, bit)) = stub(slot).zip(arena.mark(slot)).ok_or(Errno::EINVAL)?;
        if self.open & 1 << index == 0 {
            // SAFETY: the shim's own mapping; as a whole, so that the kernel keeps it in one piece.
            unsafe { host::mprotect(arena.start(), ARENA_BYTES, OPEN) }?;
            self.open |= 1 << index;
        }
        // SAFETY: the arena is writable, and nobody knows the slot yet.
        unsafe { (slot as *mut Slot).write(stub) };
        word.fetch_or(bit, Ordering::AcqRel);
        Ok(slot)
    }

    fn grow(&mut self, map: impl FnOnce() -> Result<u64, Errno>) -> Result<(), Errno> {
        let index = COUNT.load(Ordering::Acquire);
        nth(index).ok_or(Errno::ENOMEM)?.start.store(map()?, Ordering::Relaxed);
        COUNT.store(index + 1, Ordering::Release);
        self.open |= 1 << index;
        Ok(())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        for (_, arena) in (0..).zip(all()).filter(|(index, _)| self.open & 1 << index != 0) {
            // SAFETY: as at its opening.
            let _ = unsafe { host::mprotect(arena.start(), ARENA_BYTES, SHUT) };
        }
    }
}

/// Maps an arena that all text around a site reaches, below it: above a program its heap grows (brk(2)).
fn near(call: u64) -> Result<u64, Errno> {
    let call = call & !(ARENA_BYTES - 1);
    let lowest = (1..LOWEST_PROGRAM / ARENA_BYTES).rev().map(|step| step * ARENA_BYTES);
    let distances = (1..=PLACES).map(|step| step * PLACE_STEP + 0x1000_0000);
    let below = distances.map_while(|by| call.checked_sub(by)).filter(|place| *place != 0);
    let mut places = lowest.filter(|_| call < 1 << 31).chain(below);
    places.find_map(|place| map(place).ok()).ok_or(Errno::ENOMEM)
}

/// Maps an open arena at an address; 0: anywhere.
fn map(at: u64) -> Result<u64, Errno> {
    let place = if at == 0 { 0 } else { host::MAP_FIXED_NOREPLACE };
    let flags = host::MAP_PRIVATE | host::MAP_ANONYMOUS | host::MAP_NORESERVE | place;
    // SAFETY: replaces nothing.
    unsafe { host::mmap(at, ARENA_BYTES, OPEN, flags, -1, 0) }
}
