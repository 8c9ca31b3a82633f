//! The node's arena and who has which of its slots.

use dunix_guest_abi::arena::{
    ARENA_BYTES, CpuidAnswer, DEVICES_MAX, FACTS_AT, MOVED_FILES_MAX, MovedFile, NAMED_MEMORY,
    NodeFacts, RENUMBERED_MAX, Renumbered, SLOT_PARK, SLOTS, STEADY_LEAVES, SharedDevice, Slot,
    shown_file, volume_device,
};
use dunix_ids::{NodeId, Pid, VolumeId};
use dunix_linux::arena::Arena;
use dunix_linux::{Errno, Result};
use rustix::fs::Stat;
use rustix::thread::futex;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::offset_of;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};

/// A slot's index.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct SlotIndex(u32);

impl SlotIndex {
    pub(crate) fn get(self) -> u32 {
        self.0
    }
}

/// What has a number that its processes take along.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Numbered {
    Pipe,
    Socket,
}

/// The page range that every guest reads.
#[derive(Debug)]
pub(crate) struct SlotArena(Arena);

const WORDS: usize = size_of::<Slot>() / 4;
/// The word that is [`NodeFacts::memory_left`].
const MEMORY_LEFT: usize = (FACTS_AT + offset_of!(NodeFacts, memory_left)) / 4;
/// The word that is [`NodeFacts::node`].
const NODE: usize = (FACTS_AT + offset_of!(NodeFacts, node)) / 4;
/// The word that is [`NodeFacts::has_spread_files`].
const SPREAD_FILES: usize = (FACTS_AT + offset_of!(NodeFacts, has_spread_files)) / 4;
/// The word that is [`NodeFacts::moved_files_used`].
const MOVED_FILES_USED: usize = (FACTS_AT + offset_of!(NodeFacts, moved_files_used)) / 4;

/// Takes a place in a table whose entries have these numbers, or 0: a free one, or that of one which is not among the `living`.
fn take_place(owns: &[&AtomicU32], living: impl FnOnce() -> BTreeSet<u32>) -> Option<u32> {
    /// Nobody has this number, and nobody else takes the place meanwhile.
    const TAKEN: u32 = u32::MAX;
    let swap = |own: &AtomicU32, old, new| {
        own.compare_exchange(old, new, Ordering::AcqRel, Ordering::Relaxed).is_ok()
    };
    let take = || u32::try_from(owns.iter().position(|own| swap(own, 0, TAKEN))?).ok();
    take().or_else(|| {
        // One that takes a place from here on is not among the living.
        let known: Vec<u32> = owns.iter().map(|own| own.load(Ordering::Acquire)).collect();
        let living = living();
        for (own, number) in owns.iter().zip(known) {
            if number != TAKEN && !living.contains(&number) {
                swap(own, number, 0);
            }
        }
        take()
    })
}

impl SlotArena {
    pub(crate) fn new(node: NodeId) -> Result<SlotArena> {
        let arena = Arena::new("arena", ARENA_BYTES)?;
        for (index, leaf) in STEADY_LEAVES.into_iter().enumerate() {
            let at = FACTS_AT + offset_of!(NodeFacts, answers) + index * size_of::<CpuidAnswer>();
            for (register, value) in dunix_linux::cpuid(leaf, 0).into_iter().enumerate() {
                if let Some(word) = arena.word(at / 4 + register) {
                    word.store(value, Ordering::Relaxed);
                }
            }
        }
        if let Some(word) = arena.word(NODE) {
            word.store(node.0, Ordering::Relaxed);
        }
        let arena = SlotArena(arena);
        // What a process remembers of no epoch is nothing.
        arena.recall_locks();
        Ok(arena)
    }

    /// Whatever was granted for flock(2) is to be asked for again.
    pub(crate) fn recall_locks(&self) {
        let at = FACTS_AT + offset_of!(NodeFacts, lock_epoch);
        if let Some(word) = self.0.word(at / 4) {
            word.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Publishes which number guests see from now on of a file system of this node. One caller at a time.
    ///
    /// # Errors
    /// `ENFILE` with too many.
    pub(crate) fn share_device(&self, own: u32, shown: u32) -> Result<()> {
        let entries = (0..).zip((0..DEVICES_MAX).filter_map(|at| self.device(at)));
        let free = entries.into_iter().find(|(_, (own, _))| own.load(Ordering::Relaxed) == 0);
        let (at, (here, fabrics)) = free.ok_or(Errno::NFILE)?;
        fabrics.store(shown, Ordering::Relaxed);
        here.store(own, Ordering::Release);
        if let Some(used) = self.0.word((FACTS_AT + offset_of!(NodeFacts, devices_used)) / 4) {
            used.fetch_max(at + 1, Ordering::Release);
        }
        Ok(())
    }

    /// The file system of a volume is gone: its number may be another one's soon.
    pub(crate) fn forget_device(&self, volume: VolumeId) {
        let devices = (0..DEVICES_MAX).filter_map(|at| self.device(at));
        for (own, fabrics) in devices {
            if fabrics.load(Ordering::Relaxed) == volume_device(volume.0) {
                own.store(0, Ordering::Release);
            }
        }
    }

    /// The numbers of a file and of its file system as guests see them (`st_dev`, `st_ino`).
    pub(crate) fn shown_place(&self, stat: &Stat) -> (u64, u64) {
        let device = self.shown_device(stat.st_dev);
        let node = self.0.word(NODE).map_or(0, |word| word.load(Ordering::Relaxed));
        let file = u32::try_from(device).map(|device| shown_file(stat.st_ino, device, node));
        let moved = (device == u64::from(NAMED_MEMORY)).then(|| self.shown_memory(stat.st_ino));
        (device, moved.flatten().or(file.ok()).unwrap_or(stat.st_ino))
    }

    /// The number of a file system as guests see it; both as stat(2) has them.
    pub(crate) fn shown_device(&self, own: u64) -> u64 {
        let mut devices = (0..DEVICES_MAX).filter_map(|at| self.device(at));
        let known = devices.find(|(here, _)| {
            let here = here.load(Ordering::Acquire);
            here != 0 && u64::from(here) == own
        });
        known.map_or(own, |(_, fabrics)| u64::from(fabrics.load(Ordering::Relaxed)))
    }

    /// This node's number and the fabric's of an entry of [`NodeFacts::devices`].
    fn device(&self, at: usize) -> Option<(&AtomicU32, &AtomicU32)> {
        let entry = FACTS_AT + offset_of!(NodeFacts, devices) + at * size_of::<SharedDevice>();
        let word = |offset: usize| self.0.word((entry + offset) / 4);
        Some((word(offset_of!(SharedDevice, own))?, word(offset_of!(SharedDevice, fabrics))?))
    }

    /// Publishes which number guests see of a pipe or socket, given by its device and its number here. `living`: tells which there are, if
    /// there is no room otherwise.
    ///
    /// # Errors
    /// `ENFILE` with too many.
    pub(crate) fn renumber(
        &self,
        kind: Numbered,
        (device, own): (u32, u32),
        shown: u32,
        living: impl FnOnce() -> BTreeSet<u32>,
    ) -> Result<()> {
        let owns: Vec<_> =
            (0..RENUMBERED_MAX).filter_map(|at| Some(self.renumbered(at)?.0)).collect();
        let at = take_place(&owns, living).ok_or(Errno::NFILE)?;
        let (here, name) = self.renumbered(at as usize).ok_or(Errno::NFILE)?;
        name.store(shown, Ordering::Relaxed);
        here.store(own, Ordering::Release);
        let fact = |offset: usize| self.0.word((FACTS_AT + offset) / 4);
        if let Some(used) = fact(offset_of!(NodeFacts, renumbered_used)) {
            used.fetch_max(at + 1, Ordering::Release);
        }
        let known = match kind {
            Numbered::Pipe => offset_of!(NodeFacts, pipes_device),
            Numbered::Socket => offset_of!(NodeFacts, sockets_device),
        };
        if let Some(known) = fact(known) {
            known.store(device, Ordering::Release);
        }
        Ok(())
    }

    /// The same for a file of `/dev/shm`; with too many it keeps this node's.
    pub(crate) fn renumber_memory(
        &self,
        own: u32,
        shown: u64,
        living: impl FnOnce() -> BTreeSet<u32>,
    ) -> Option<()> {
        let owns: Vec<_> =
            (0..MOVED_FILES_MAX).filter_map(|at| Some(self.moved_file(at)?[0])).collect();
        let at = take_place(&owns, living)?;
        let [here, low, high] = self.moved_file(at as usize)?;
        low.store(u32::try_from(shown & 0xffff_ffff).ok()?, Ordering::Relaxed);
        high.store(u32::try_from(shown >> 32).ok()?, Ordering::Relaxed);
        here.store(own, Ordering::Release);
        self.0.word(MOVED_FILES_USED)?.fetch_max(at + 1, Ordering::Release);
        Some(())
    }

    fn shown_memory(&self, own: u64) -> Option<u64> {
        let used = self.0.word(MOVED_FILES_USED)?.load(Ordering::Acquire) as usize;
        let all = (0..used).filter_map(|at| self.moved_file(at));
        let mut all = all.map(|words| words.map(|word| u64::from(word.load(Ordering::Acquire))));
        all.find(|[here, ..]| *here == own).map(|[_, low, high]| high << 32 | low)
    }

    /// The words of an entry of [`NodeFacts::moved_files`].
    fn moved_file(&self, at: usize) -> Option<[&AtomicU32; 3]> {
        let first =
            (FACTS_AT + offset_of!(NodeFacts, moved_files) + at * size_of::<MovedFile>()) / 4;
        Some([self.0.word(first)?, self.0.word(first + 1)?, self.0.word(first + 2)?])
    }

    /// The number of a pipe or socket as guests see it.
    pub(crate) fn shown_number(&self, own: u64) -> u64 {
        let used = self.0.word((FACTS_AT + offset_of!(NodeFacts, renumbered_used)) / 4);
        let used = used.map_or(0, |used| used.load(Ordering::Acquire) as usize);
        let mut all = (0..used).filter_map(|at| self.renumbered(at));
        let known = all.find(|(here, _)| u64::from(here.load(Ordering::Acquire)) == own);
        known.map_or(own, |(_, shown)| u64::from(shown.load(Ordering::Relaxed)))
    }

    /// The text of a link in `/proc/PID/fd` as guests see it.
    pub(crate) fn shown_link(&self, text: Vec<u8>) -> Vec<u8> {
        let own = |kind: &str| {
            let number = text.strip_prefix(kind.as_bytes())?.strip_suffix(b"]")?;
            std::str::from_utf8(number).ok()?.parse().ok()
        };
        let known = ["pipe:[", "socket:["].into_iter().find_map(|kind| Some((kind, own(kind)?)));
        match known {
            Some((kind, own)) => format!("{kind}{}]", self.shown_number(own)).into_bytes(),
            None => text,
        }
    }

    /// This node's number and the shown one of an entry of [`NodeFacts::renumbered`].
    fn renumbered(&self, at: usize) -> Option<(&AtomicU32, &AtomicU32)> {
        let entry = FACTS_AT + offset_of!(NodeFacts, renumbered) + at * size_of::<Renumbered>();
        let word = |offset: usize| self.0.word((entry + offset) / 4);
        Some((word(offset_of!(Renumbered, own))?, word(offset_of!(Renumbered, shown))?))
    }

    /// Publishes that names of shared memory are about to be no longer found here.
    pub(crate) fn note_memory_left(&self) {
        if let Some(count) = self.0.word(MEMORY_LEFT) {
            count.fetch_add(1, Ordering::AcqRel);
        }
    }

    /// Differs from an earlier answer if there were such names since.
    pub(crate) fn memory_left(&self) -> u32 {
        self.0.word(MEMORY_LEFT).map_or(0, |count| count.load(Ordering::Acquire))
    }

    /// Publishes whether there are files of shared memory here whose pages other nodes use.
    pub(crate) fn note_spread_files(&self, are_there: bool) {
        if let Some(word) = self.0.word(SPREAD_FILES) {
            word.store(are_there.into(), Ordering::Release);
        }
    }

    /// Publishes whether datagrams to a port need not be asked about.
    pub(crate) fn settle_port(&self, port: u16, is_settled: bool) {
        let at = FACTS_AT + offset_of!(NodeFacts, settled_ports);
        let Some(word) = self.0.word(at / 4 + usize::from(port) / 32) else { return };
        let bit = 1 << (port % 32);
        match is_settled {
            true => word.fetch_or(bit, Ordering::AcqRel),
            false => word.fetch_and(!bit, Ordering::AcqRel),
        };
    }

    /// Tells a process that an answer `EAGAIN` may have changed.
    pub(crate) fn wake(&self, slot: SlotIndex) {
        self.note(slot);
        self.wake_waiters(slot);
    }

    /// The first half of [`SlotArena::wake`]: who looks from now on sees it.
    pub(crate) fn note(&self, slot: SlotIndex) {
        if let Some(word) = self.word(slot, offset_of!(Slot, event_seq)) {
            word.fetch_add(1, Ordering::AcqRel);
        }
    }

    /// The second half: who looked before.
    pub(crate) fn wake_waiters(&self, slot: SlotIndex) {
        if let Some(word) = self.word(slot, offset_of!(Slot, event_seq)) {
            let _ = futex::wake(word, futex::Flags::empty(), i32::MAX.cast_unsigned());
        }
    }

    /// How often a process was told so.
    pub(crate) fn events(&self, slot: SlotIndex) -> u32 {
        let word = self.word(slot, offset_of!(Slot, event_seq));
        word.map_or(0, |word| word.load(Ordering::Acquire))
    }

    /// Publishes a process's `SLOT_*` bits, all but [`SLOT_PARK`].
    pub(crate) fn set_flags(&self, slot: SlotIndex, flags: u32) {
        if let Some(word) = self.word(slot, offset_of!(Slot, flags)) {
            let keep = |old| Some(old & SLOT_PARK | flags & !SLOT_PARK);
            let _ = word.fetch_update(Ordering::AcqRel, Ordering::Relaxed, keep);
        }
    }

    /// Publishes who a process's parent, group and session are, as far as they are known.
    pub(crate) fn set_identity(&self, slot: SlotIndex, identity: [Option<Pid>; 3]) {
        let words = [offset_of!(Slot, parent), offset_of!(Slot, group), offset_of!(Slot, session)];
        for (offset, pid) in words.into_iter().zip(identity) {
            if let Some(word) = self.word(slot, offset) {
                word.store(pid.map_or(0, Pid::get), Ordering::Release);
            }
        }
    }

    /// Asks all threads of a process to park; returns the epoch that they ring with.
    pub(crate) fn begin_park(&self, slot: SlotIndex) -> u32 {
        let epoch = self.word(slot, offset_of!(Slot, park_epoch));
        let epoch = epoch.map_or(0, |word| word.fetch_add(1, Ordering::AcqRel).wrapping_add(1));
        if let Some(word) = self.word(slot, offset_of!(Slot, flags)) {
            word.fetch_or(SLOT_PARK, Ordering::AcqRel);
        }
        epoch
    }

    /// Lets parked threads go on.
    pub(crate) fn end_park(&self, slot: SlotIndex) {
        if let Some(word) = self.word(slot, offset_of!(Slot, flags)) {
            word.fetch_and(!SLOT_PARK, Ordering::AcqRel);
        }
        self.command(slot, self.next_command(slot));
    }

    /// The serial that the next script has; never 0.
    pub(crate) fn next_command(&self, slot: SlotIndex) -> u32 {
        let word = self.word(slot, offset_of!(Slot, command_seq));
        word.map_or(1, |word| word.load(Ordering::Acquire).wrapping_add(1).max(1))
    }

    /// Publishes a script, which is in its place.
    pub(crate) fn command(&self, slot: SlotIndex, serial: u32) {
        if let Some(word) = self.word(slot, offset_of!(Slot, command_seq)) {
            word.store(serial, Ordering::Release);
            let _ = futex::wake(word, futex::Flags::empty(), i32::MAX.cast_unsigned());
        }
    }

    fn word(&self, slot: SlotIndex, offset: usize) -> Option<&AtomicU32> {
        self.0.word(slot.0 as usize * WORDS + offset / 4)
    }
}

impl AsFd for SlotArena {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// The slots that nobody has.
#[derive(Debug)]
pub(crate) struct SlotPool {
    free: Vec<u32>,
    next: u32,
    pins: BTreeMap<u32, Weak<()>>,
}

/// While it lives its slot is nobody else's, though its process may have ended: who parks that one, or lets it go, would do so to the next.
#[derive(Debug)]
pub(crate) struct PinnedSlot {
    pub(crate) slot: SlotIndex,
    _pin: Arc<()>,
}

impl SlotPool {
    pub(crate) fn new() -> SlotPool {
        SlotPool { free: Vec::new(), next: 0, pins: BTreeMap::new() }
    }

    /// Pins a slot that somebody has.
    pub(crate) fn pin(&mut self, slot: SlotIndex) -> PinnedSlot {
        let known = self.pins.entry(slot.0).or_default();
        let pin = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&pin);
        PinnedSlot { slot, _pin: pin }
    }

    /// Takes a slot; `None` when all [`SLOTS`] are taken (a fork then fails with `EAGAIN`).
    pub(crate) fn take(&mut self) -> Option<SlotIndex> {
        let is_loose = |index: &u32| self.pins.get(index).is_none_or(|pin| pin.strong_count() == 0);
        if let Some(at) = self.free.iter().rposition(is_loose) {
            let index = self.free.remove(at);
            self.pins.remove(&index);
            return Some(SlotIndex(index));
        }
        if self.next as usize >= SLOTS {
            return None;
        }
        self.next += 1;
        Some(SlotIndex(self.next - 1))
    }

    pub(crate) fn give_back(&mut self, slot: SlotIndex) {
        debug_assert!(!self.free.contains(&slot.0), "slot {} given back twice", slot.0);
        self.free.push(slot.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_run_out_and_come_back() {
        let mut pool = SlotPool::new();
        let first = pool.take().unwrap();
        for _ in 1..SLOTS {
            pool.take().unwrap();
        }
        assert_eq!(pool.take(), None);
        pool.give_back(first);
        assert_eq!(pool.take(), Some(first));
    }

    #[test]
    fn a_pinned_slot_is_not_given_to_another() {
        let mut pool = SlotPool::new();
        let slot = pool.take().unwrap();
        let pins = [pool.pin(slot), pool.pin(slot)];
        pool.give_back(slot);
        for _pin in pins {
            assert_ne!(pool.take(), Some(slot));
        }
        assert_eq!(pool.take(), Some(slot));
    }

    #[test]
    fn a_shared_file_system_has_one_number_until_it_is_gone() {
        let arena = SlotArena::new(NodeId(0)).unwrap();
        let (data, shown) = (VolumeId(300), volume_device(300));
        arena.share_device(45, volume_device(0)).unwrap();
        arena.share_device(46, shown).unwrap();
        assert_eq!(arena.shown_device(45), u64::from(volume_device(0)));
        assert_eq!(arena.shown_device(46), u64::from(shown));
        arena.forget_device(data);
        assert_eq!((arena.shown_device(46), arena.shown_device(0)), (46, 0));
        for own in 47..46 + u32::try_from(DEVICES_MAX).unwrap() {
            arena.share_device(own, shown).unwrap();
        }
        assert_eq!(arena.share_device(9999, shown), Err(Errno::NFILE));
    }

    #[test]
    fn a_file_of_memory_keeps_its_number_while_there_is_room() {
        let (arena, far) = (SlotArena::new(NodeId(0)).unwrap(), 3 << 32);
        let all = 2..2 + u32::try_from(MOVED_FILES_MAX).unwrap();
        for own in all.clone() {
            arena.renumber_memory(own, far + u64::from(own), || panic!("there is room")).unwrap();
        }
        assert_eq!(arena.renumber_memory(9999, far, || all.clone().collect()), None);
        arena.renumber_memory(9999, far, || all.clone().skip(1).collect()).unwrap();
        assert_eq!(
            [2, 3, 9999].map(|own| arena.shown_memory(own)),
            [None, Some(far + 3), Some(far)]
        );
    }

    #[test]
    fn a_pipe_keeps_the_number_that_it_was_made_with() {
        let arena = SlotArena::new(NodeId(0)).unwrap();
        let none = || panic!("there is room");
        arena.renumber(Numbered::Pipe, (14, 70), 7, none).unwrap();
        assert_eq!((arena.shown_number(70), arena.shown_number(71)), (7, 71));
        assert_eq!(arena.shown_link(b"pipe:[70]".to_vec()), b"pipe:[7]");
        assert_eq!(arena.shown_link(b"/tmp/pipe:[70]".to_vec()), b"/tmp/pipe:[70]");
        let all = 100..99 + u32::try_from(RENUMBERED_MAX).unwrap();
        for own in all.clone() {
            arena.renumber(Numbered::Pipe, (14, own), own + 1, none).unwrap();
        }
        let full = || all.clone().chain([70]).collect();
        assert_eq!(arena.renumber(Numbered::Pipe, (14, 71), 8, full), Err(Errno::NFILE));
        // The first one is no more.
        arena.renumber(Numbered::Pipe, (14, 71), 8, || all.clone().collect()).unwrap();
        assert_eq!(
            (arena.shown_number(70), arena.shown_number(71), arena.shown_number(100)),
            (70, 8, 101)
        );
    }

    #[test]
    fn a_wake_shows_in_the_arena() {
        let arena = SlotArena::new(NodeId(0)).unwrap();
        arena.wake(SlotIndex(2));
        arena.set_flags(SlotIndex(2), 5);
        let mut bytes = [0; 8];
        rustix::io::pread(&arena, &mut bytes, 128).unwrap();
        assert_eq!(bytes, [1, 0, 0, 0, 5, 0, 0, 0]);
    }
}
