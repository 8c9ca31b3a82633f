//! The node's arena and who has which of its slots.

use dunix_guest_abi::arena::{SLOT_PARK, SLOTS, Slot, volume_device};
use dunix_guest_abi::cpuid;
use dunix_guest_abi::moving::wake_bit;
use dunix_guest_abi::network::Destination;
use dunix_guest_abi::renumbering::{Full, Renumbering};
use dunix_ids::{Ino, NodeId, Pid, VolumeId};
use dunix_keeper::protocol::Meant;
use dunix_linux::arena::Arena;
use dunix_linux::signal_frame;
use dunix_linux::{Errno, Result};
use dunix_wire::processes::processor::Baseline;
use rustix::fs::Stat;
use rustix::thread::futex;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZero;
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

/// The page range that every guest reads; its file is the shim that they execute.
#[derive(Debug)]
pub(crate) struct SlotArena(Arena);

/// Adds a pair to a table; if that is full, in the place of one that is not among the `living`. `ENFILE`: that makes no room.
fn add_or_replace<const N: usize>(
    table: &Renumbering<N>,
    (own, shown): (u32, u64),
    living: impl FnOnce() -> BTreeSet<u32>,
) -> Result<()> {
    let added = table.add(own, shown).or_else(|Full| {
        sweep(table, living);
        table.add(own, shown)
    });
    added.map_err(|Full| Errno::NFILE)
}

/// Forgets the pairs that are not among the `living`.
fn sweep<const N: usize>(table: &Renumbering<N>, living: impl FnOnce() -> BTreeSet<u32>) {
    // First: one that is added from here on may not be among the living.
    let known: BTreeSet<u32> = table.pairs().map(|(own, _)| own).collect();
    let gone = &known - &living();
    table.remove(|own| gone.contains(&own));
}

fn wake_all(word: &AtomicU32) {
    let _ = futex::wake(word, futex::Flags::empty(), i32::MAX.cast_unsigned());
}

impl SlotArena {
    pub(crate) fn new(node: NodeId, shim: &[u8]) -> Result<SlotArena> {
        let arena = SlotArena(Arena::new(shim).inspect_err(|errno| {
            tracing::error!(%errno, "the shim cannot be put into memory; vm.memfd_noexec must not be 2");
        })?);
        // Once the kernel has tried to reclaim its pages it maps them one by one: forty faults more for every exec.
        if let Err(error) = arena.0.keep_resident(shim.len()) {
            tracing::debug!(%error, "the shim may be paged out");
        }
        arena.0.facts.node.store(node.0, Ordering::Relaxed);
        // What a process remembers of no epoch is nothing.
        arena.recall_locks();
        Ok(arena)
    }

    /// Publishes what programs are shown of the processor, and how this kernel saves its registers.
    pub(crate) fn tell_processor(&self, baseline: Option<Baseline>) -> Result<()> {
        for (word, mark) in self.0.facts.frame_layout.iter().zip(signal_frame::marks()?) {
            word.store(mark, Ordering::Relaxed);
        }
        for (answer, (leaf, subleaf)) in self.0.facts.answers.iter().zip(cpuid::questions()) {
            let (mask, subleaf) = subleaf.map_or((0, 0), |subleaf| (u32::MAX, subleaf));
            let question =
                [(&answer.leaf, leaf), (&answer.subleaf_mask, mask), (&answer.subleaf, subleaf)];
            let own = dunix_linux::cpuid(leaf, subleaf);
            let shown = baseline.map_or(own, |baseline| baseline.answer((leaf, subleaf), own));
            for (word, value) in answer.registers.iter().zip(shown).chain(question) {
                word.store(value, Ordering::Relaxed);
            }
        }
        Ok(())
    }

    /// Publishes how many bytes of memory programs may use together.
    pub(crate) fn limit_memory(&self, bytes: Option<u64>) {
        self.0.facts.memory_limit.store(bytes.unwrap_or(0), Ordering::Relaxed);
    }

    pub(crate) fn memory_limit(&self) -> Option<u64> {
        Some(self.0.facts.memory_limit.load(Ordering::Relaxed)).filter(|bytes| *bytes != 0)
    }

    /// Whatever was granted for flock(2) is to be asked for again.
    pub(crate) fn recall_locks(&self) {
        self.0.facts.lock_epoch.fetch_add(1, Ordering::SeqCst);
    }

    /// Publishes which number guests see from now on of a file system of this node.
    ///
    /// # Errors
    /// `ENFILE` with too many.
    pub(crate) fn share_device(&self, own: u32, shown: u32) -> Result<()> {
        self.0.facts.devices.add(own, shown.into()).map_err(|Full| Errno::NFILE)
    }

    /// The file system of a volume is gone: its number may be another one's soon.
    pub(crate) fn forget_device(&self, volume: VolumeId) {
        let (devices, shown) = (&self.0.facts.devices, volume_device(volume.0).into());
        devices.remove(|own| devices.shown(own.into()) == Some(shown));
    }

    /// The file system here (`st_dev`) of the file of the tree that has this number; 0 if its volume is not mounted, none on a node that has its
    /// host's root for a tree. Guests choose the numbers of files in what they mount themselves, and the paths that these show.
    pub(crate) fn device_of(&self, inode: u64) -> Option<u64> {
        let own = |volume: VolumeId| {
            let shown = volume_device(volume.0).into();
            self.0.facts.devices.pairs().find(|(_, its)| *its == shown).map(|(own, _)| own.into())
        };
        own(VolumeId::TREE).map(|_| own(Ino(inode).volume()).unwrap_or(0))
    }

    /// What tells the file of the tree that has this number from all others of this node.
    pub(crate) fn meant(&self, inode: u64) -> Meant {
        Meant { inode, device: self.device_of(inode) }
    }

    /// The numbers of a file and of its file system as guests see them (`st_dev`, `st_ino`).
    pub(crate) fn shown_place(&self, stat: &Stat) -> (u64, u64) {
        let device = self.shown_device(stat.st_dev);
        let file = u32::try_from(device).map(|device| self.0.facts.shown_file(stat.st_ino, device));
        (device, file.unwrap_or(stat.st_ino))
    }

    /// The number of a file system as guests see it; both as stat(2) has them.
    pub(crate) fn shown_device(&self, own: u64) -> u64 {
        self.0.facts.devices.shown(own).unwrap_or(own)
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
        let facts = &self.0.facts;
        add_or_replace(&facts.streams, (own, shown.into()), living)?;
        let known = match kind {
            Numbered::Pipe => &facts.pipes_device,
            Numbered::Socket => &facts.sockets_device,
        };
        known.store(device, Ordering::Release);
        Ok(())
    }

    /// The same for a file of `/dev/shm`; with too many it keeps this node's.
    pub(crate) fn renumber_memory(
        &self,
        own: u32,
        shown: u64,
        living: impl FnOnce() -> BTreeSet<u32>,
    ) -> Option<()> {
        add_or_replace(&self.0.facts.memory_files, (own, shown), living).ok()
    }

    /// How many pipes and sockets are [renumbered](SlotArena::renumber); some may be gone.
    pub(crate) fn renumbered(&self) -> usize {
        self.0.facts.streams.count()
    }

    /// Forgets those that are.
    pub(crate) fn sweep_numbers(&self, living: impl FnOnce() -> BTreeSet<u32>) {
        sweep(&self.0.facts.streams, living);
    }

    /// The number of a pipe or socket as guests see it.
    pub(crate) fn shown_number(&self, own: u64) -> u64 {
        self.0.facts.streams.shown(own).unwrap_or(own)
    }

    /// The text of a link in `/proc/PID/fd` as guests see it.
    pub(crate) fn shown_link(&self, text: Vec<u8>) -> Vec<u8> {
        let own = |kind: &str| {
            let number = text.strip_circumfix(kind.as_bytes(), b"]")?;
            std::str::from_utf8(number).ok()?.parse().ok()
        };
        let known = ["pipe:[", "socket:["].into_iter().find_map(|kind| Some((kind, own(kind)?)));
        match known {
            Some((kind, own)) => format!("{kind}{}]", self.shown_number(own)).into_bytes(),
            None => text,
        }
    }

    /// Publishes that a relay is going to read a pipe: device and inode.
    pub(crate) fn note_relayed(&self, (_, pipe): (u64, u64)) {
        self.0.facts.last_relayed_pipe.fetch_max(pipe, Ordering::SeqCst);
    }

    /// Publishes that symbolic links may lead to names of other nodes.
    pub(crate) fn note_far_link(&self) {
        self.0.facts.has_far_links.store(1, Ordering::Release);
    }

    /// Publishes that relayed connections may have a time to linger.
    pub(crate) fn note_lingering(&self) {
        self.0.facts.has_lingering.store(1, Ordering::Release);
    }

    pub(crate) fn has_lingering(&self) -> bool {
        self.0.facts.has_lingering.load(Ordering::Acquire) != 0
    }

    /// Publishes that names of shared memory are about to be no longer found here.
    pub(crate) fn note_memory_left(&self) {
        self.0.facts.memory_left.fetch_add(1, Ordering::AcqRel);
    }

    /// Differs from an earlier answer if there were such names since.
    pub(crate) fn memory_left(&self) -> u32 {
        self.0.facts.memory_left.load(Ordering::Acquire)
    }

    /// Publishes whether there are files of shared memory here whose pages other nodes use.
    pub(crate) fn note_spread_files(&self, are_there: bool) {
        self.0.facts.has_spread_files.store(are_there.into(), Ordering::Release);
    }

    /// Publishes whether datagrams to a port need not be asked about.
    pub(crate) fn settle(&self, to: Destination, is_settled: bool) {
        self.0.facts.settle(to, is_settled);
    }

    /// Tells a process that an answer `EAGAIN` may have changed.
    pub(crate) fn wake(&self, slot: SlotIndex) {
        self.note(slot);
        self.wake_waiters(slot);
    }

    /// The first half of [`SlotArena::wake`]: who looks from now on sees it.
    pub(crate) fn note(&self, slot: SlotIndex) {
        self.slot(slot).event_seq.fetch_add(1, Ordering::AcqRel);
    }

    /// The second half: who looked before.
    pub(crate) fn wake_waiters(&self, slot: SlotIndex) {
        wake_all(&self.slot(slot).event_seq);
    }

    /// How often a process was told so.
    pub(crate) fn events(&self, slot: SlotIndex) -> u32 {
        self.slot(slot).event_seq.load(Ordering::Acquire)
    }

    /// Whether a process's threads are asked to park.
    pub(crate) fn parks(&self, slot: SlotIndex) -> bool {
        self.slot(slot).flags.load(Ordering::Acquire) & SLOT_PARK != 0
    }

    /// Publishes which child is to say that it ends.
    pub(crate) fn note_awaited(&self, child: Option<Pid>) {
        self.0.facts.awaited.store(child.map_or(0, Pid::get), Ordering::Relaxed);
    }

    /// Publishes a process's `SLOT_*` bits, all but [`SLOT_PARK`].
    pub(crate) fn set_flags(&self, slot: SlotIndex, flags: u32) {
        let keep = |old| Some(old & SLOT_PARK | flags & !SLOT_PARK);
        let _ = self.slot(slot).flags.try_update(Ordering::AcqRel, Ordering::Relaxed, keep);
    }

    /// Publishes who a process's parent, group and session are, as far as they are known.
    pub(crate) fn set_identity(&self, slot: SlotIndex, identity: [Option<Pid>; 3]) {
        let Slot { parent, group, session, .. } = self.slot(slot);
        for (word, pid) in [parent, group, session].into_iter().zip(identity) {
            word.store(pid.map_or(0, Pid::get), Ordering::Release);
        }
    }

    /// Asks all threads of a process to park; returns the epoch that they ring with.
    pub(crate) fn begin_park(&self, slot: SlotIndex) -> u32 {
        let epoch = self.slot(slot).park_epoch.fetch_add(1, Ordering::AcqRel).wrapping_add(1);
        self.slot(slot).flags.fetch_or(SLOT_PARK, Ordering::AcqRel);
        epoch
    }

    /// Lets parked threads go on.
    pub(crate) fn end_park(&self, slot: SlotIndex) {
        self.slot(slot).flags.fetch_and(!SLOT_PARK, Ordering::AcqRel);
        let word = &self.slot(slot).command_seq;
        word.store(self.next_command(slot), Ordering::Release);
        wake_all(word);
    }

    /// The serial that the next script has; never 0.
    pub(crate) fn next_command(&self, slot: SlotIndex) -> u32 {
        self.slot(slot).command_seq.load(Ordering::Acquire).wrapping_add(1).max(1)
    }

    /// Publishes a script for a thread, which is in its place.
    pub(crate) fn command(&self, slot: SlotIndex, serial: u32, owner: u32) {
        let word = &self.slot(slot).command_seq;
        word.store(serial, Ordering::Release);
        let bit = NonZero::new(wake_bit(owner)).unwrap_or(NonZero::<u32>::MAX);
        let _ = futex::wake_bitset(word, futex::Flags::empty(), i32::MAX.cast_unsigned(), bit);
    }

    fn slot(&self, slot: SlotIndex) -> &Slot {
        // Only a pool makes indices, below the count of slots.
        &self.0.slots[slot.0 as usize]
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
    use dunix_guest_abi::arena::{DEVICES_MAX, MEMORY_FILES_MAX, STREAMS_MAX};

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
    fn a_node_has_volumes_while_one_is_mounted() {
        let arena = SlotArena::new(NodeId(0), &[]).unwrap();
        arena.share_device(45, dunix_guest_abi::arena::NAMED_MEMORY).unwrap();
        assert!(!arena.0.facts.has_volumes());
        arena.share_device(46, volume_device(3)).unwrap();
        assert!(arena.0.facts.has_volumes());
        arena.forget_device(VolumeId(3));
        assert!(!arena.0.facts.has_volumes());
    }

    #[test]
    fn a_shared_file_system_has_one_number_until_it_is_gone() {
        let arena = SlotArena::new(NodeId(0), &[]).unwrap();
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
        let (arena, far) = (SlotArena::new(NodeId(0), &[]).unwrap(), 3 << 32);
        let all = 2..2 + u32::try_from(MEMORY_FILES_MAX).unwrap();
        for own in all.clone() {
            arena.renumber_memory(own, far + u64::from(own), || panic!("there is room")).unwrap();
        }
        assert_eq!(arena.renumber_memory(9999, far, || all.clone().collect()), None);
        arena.renumber_memory(9999, far, || all.clone().skip(1).collect()).unwrap();
        assert_eq!(
            [2, 3, 9999].map(|own| arena.0.facts.memory_files.shown(own)),
            [None, Some(far + 3), Some(far)]
        );
    }

    #[test]
    fn a_pipe_keeps_the_number_that_it_was_made_with() {
        let arena = SlotArena::new(NodeId(0), &[]).unwrap();
        let none = || panic!("there is room");
        arena.renumber(Numbered::Pipe, (14, 70), 7, none).unwrap();
        assert_eq!((arena.shown_number(70), arena.shown_number(71)), (7, 71));
        assert_eq!(arena.shown_link(b"pipe:[70]".to_vec()), b"pipe:[7]");
        assert_eq!(arena.shown_link(b"/tmp/pipe:[70]".to_vec()), b"/tmp/pipe:[70]");
    }

    #[test]
    fn three_quarters_of_the_table_of_streams_can_be_used() {
        for gap in [1, 2, 5, 1000] {
            let arena = SlotArena::new(NodeId(0), &[]).unwrap();
            // Others make pipes, too, now more and now fewer.
            let mut numbers = (1_u32..).map(|n| n * gap + n * n % 1009 % gap);
            let mut living = BTreeSet::new();
            let add = |own, living: &BTreeSet<u32>| {
                arena.renumber(Numbered::Pipe, (14, own), own + 1, || living.clone())
            };
            let refused = numbers.find(|own| add(*own, &living).is_err() || !living.insert(*own));
            let refused = refused.unwrap();
            assert!(living.len() >= STREAMS_MAX / 4 * 3, "{gap}: {}", living.len());
            assert_eq!(
                (add(refused, &living), arena.renumbered()),
                (Err(Errno::NFILE), living.len())
            );
            let shown = |own: u32| arena.shown_number(own.into()) - u64::from(own);
            assert!(living.iter().all(|own| shown(*own) == 1) && shown(refused) == 0);
            let left: BTreeSet<u32> = living.iter().copied().step_by(2).collect();
            add(refused, &left).unwrap();
            assert!(living.iter().all(|own| shown(*own) == u64::from(left.contains(own))));
            assert_eq!((shown(refused), arena.renumbered()), (1, left.len() + 1));
        }
    }

    #[test]
    fn a_sweep_spares_what_is_renumbered_meanwhile() {
        let arena = SlotArena::new(NodeId(0), &[]).unwrap();
        let add = |own: u32| arena.renumber(Numbered::Pipe, (14, own), 7, BTreeSet::new).unwrap();
        add(1);
        add(2);
        arena.sweep_numbers(|| {
            add(3);
            BTreeSet::from([2])
        });
        assert_eq!(
            (arena.renumbered(), [1, 2, 3].map(|own| arena.shown_number(own))),
            (2, [1, 7, 7])
        );
    }

    #[test]
    fn a_wake_shows_in_the_arena() {
        let arena = SlotArena::new(NodeId(0), &[]).unwrap();
        arena.wake(SlotIndex(2));
        arena.set_flags(SlotIndex(2), 5);
        let mut bytes = [0; 8];
        rustix::io::pread(&arena, &mut bytes, dunix_guest_abi::arena::ARENA_AT + 128).unwrap();
        assert_eq!(bytes, [1, 0, 0, 0, 5, 0, 0, 0]);
    }
}
