//! The scripts that make a shell the process of an image.
//!
//! All of an image's values are checked by [`check`] before anything is built from them.

use crate::moving::checkpoint::rights::Asker;
use crate::moving::memory::mappings::{OWN, SHIM_DATA, USER_END};
use crate::moving::memory::postcopy::TAKE;
use crate::moving::memory::smaps::{self, Area};
use crate::moving::memory::{kernel_pages, policies};
use crate::moving::parked::script::{Outcome, Script, host};
use crate::moving::parked::syscalls::*;
use crate::node::Node;
use crate::remote::Late;
use dunix_guest_abi::doorbell::NR;
use dunix_guest_abi::{layout, tree};
use dunix_keeper::protocol::{Meant, OpenSpec};
use dunix_linux::huge_pages::{SHIFTS, map_flags};
use dunix_wire::processes::image::{DESCRIPTORS_MAX, REASON_BYTES_MAX};
use dunix_wire::processes::kernel::Kernel;
use dunix_wire::processes::moving::THREADS_MAX;
use dunix_wire::processes::resident::*;
use dunix_wire::processes::{ProcessRecord, Refusal};
use rustix::fs::{AtFlags, CWD, StatxFlags, makedev, statx};
use std::collections::{BTreeMap, BTreeSet};

const PAGE: u64 = 4096;
/// `MADV_*` numbers for mapping flags.
const ADVICE: [(u32, u64); 8] = [
    (MAPPING_RANDOM, 1),
    (MAPPING_SEQUENTIAL, 2),
    (MAPPING_NO_FORK, 10),
    (MAPPING_MERGEABLE, 12),
    (MAPPING_HUGE, 14),
    (MAPPING_NO_HUGE, 15),
    (MAPPING_NO_DUMP, 16),
    (MAPPING_WIPE_ON_FORK, 18),
];
/// Of `struct stat`, which begins with `st_dev` and `st_ino`.
const STAT_BYTES: usize = 144;
/// Most groups of a process (`NGROUPS_MAX`).
const GROUPS_MAX: usize = 65536;

/// Scripts one after the other.
#[derive(Default)]
pub(crate) struct Batch(pub(crate) Vec<Script>);

impl Batch {
    /// A script with room for so much.
    pub(crate) fn room(&mut self, calls: usize, bytes: usize) -> &mut Script {
        if !self.0.last().is_some_and(|script| script.has_room(calls, bytes)) {
            self.0.push(Script::new());
        }
        // Just made sure of.
        let last = self.0.len() - 1;
        &mut self.0[last]
    }
}

/// What a peer says of memory is sound enough to be tried; `objects`: how many come with it.
pub(crate) fn check_memory(
    mappings: &[Mapping],
    kernel: &KernelPages,
    objects: usize,
) -> Result<(), Refusal> {
    let is_free = |start: u64, end: u64| OWN.iter().all(|own| end <= own.start || own.end <= start);
    let mut last = PAGE;
    let are_sound = mappings.iter().all(|mapping| {
        let (start, end) = (mapping.start, mapping.end);
        let is_ordered = last <= start && start < end;
        last = end;
        is_ordered
            && is_page(start)
            && is_page(end)
            && is_free(start, end)
            && mapping.protection < 8
            && match mapping.backing {
                Backing::Object { object, offset, .. } => {
                    (object as usize) < objects && offset.is_multiple_of(PAGE)
                }
                Backing::Private { ref file, .. } | Backing::Shared { ref file, .. } => {
                    is_path(&file.path)
                }
                Backing::Nameless { offset, .. } => offset.is_multiple_of(PAGE),
                Backing::Shim | Backing::Anonymous => true,
            }
    });
    let is_kernel_sound = kernel.ranges.iter().all(|&(start, end)| {
        let is_aside = layout::KERNEL_PAGES.start <= start && end <= layout::KERNEL_PAGES.end;
        start < end
            && is_page(start)
            && is_page(end)
            && (end <= layout::BASE || layout::END <= start || is_aside)
    });
    let are_few = mappings.len() <= MAPPINGS_MAX && kernel.ranges.len() <= 8;
    if are_sound && is_kernel_sound && are_few { Ok(()) } else { Err(Refusal::Protocol) }
}

fn is_page(address: u64) -> bool {
    address.is_multiple_of(PAGE) && address <= USER_END
}

fn is_path(path: &[u8]) -> bool {
    path.starts_with(b"/")
        && path.len() < dunix_guest_abi::doorbell::PATH_BYTES
        && !path.contains(&0)
}

/// What a peer says is sound enough to be tried; `objects`: how many come with it.
pub(crate) fn check(
    image: &ResidentImage,
    record: &ProcessRecord,
    objects: usize,
) -> Result<(), Refusal> {
    check_memory(&image.mappings, &image.kernel, objects)?;
    let paths = [&image.cwd, &image.root].into_iter().all(|path| is_path(path));
    let tids = image.threads.iter().map(|thread| thread.tid).skip(1);
    let threads = image.threads.len() <= THREADS_MAX + 1
        && image
            .threads
            .first()
            .is_some_and(|first| first.tid == record.pid && first.rights.is_none())
        && tids.collect::<std::collections::BTreeSet<_>>()
            == record.threads.iter().copied().collect();
    let is_run = |&(start, end): &(u64, u64)| start < end && is_page(start) && is_page(end);
    let signals = image.threads.iter().flat_map(|thread| &thread.signals).chain(&image.signals);
    let sound = paths
        && image.cwd_removed.len() <= REMOVED_MAX
        && image.cwd_removed.iter().all(|(name, _)| name.check().is_ok())
        && image.program.as_ref().is_none_or(|program| is_path(&program.path))
        && threads
        && signals.clone().all(|signal| signal.0.len() == SIGNAL_BYTES)
        && signals.count() <= SIGNALS_MAX
        && image.descriptors.len() <= DESCRIPTORS_MAX
        && image.reason.len() <= REASON_BYTES_MAX
        && image.all_rights().all(|rights| rights.groups.len() <= GROUPS_MAX)
        && image.identity.rlimits.len() <= dunix_linux::identity::LIMITS
        && image.timers.posix.len() <= TIMERS_MAX
        && image.late.len() <= MAPPINGS_MAX
        && image.policies.len() <= MAPPINGS_MAX
        && image.policies.iter().all(policies::is_sound)
        && image.locks.len() <= LOCKS_MAX
        && image.locked_files.len() <= LOCKS_MAX
        && image.bookmarks.len() <= BOOKMARKS_MAX
        && image.locks.iter().all(HeldLock::is_sound)
        && image.memory_locks.len() <= LOCKS_MAX
        && image.memory_locks.iter().all(|held| held.lock.is_sound())
        && image.guards.len() <= MAPPINGS_MAX
        && image.late.iter().chain(&image.guards).all(is_run)
        && image.memory.auxv.len() <= 1024
        && image.exe_path.len() < dunix_guest_abi::doorbell::PATH_BYTES
        && image.threads.iter().all(|thread| {
            thread.name.len() < 16 && thread.processors.len() <= PROCESSORS_BYTES_MAX
        });
    if sound { Ok(()) } else { Err(Refusal::Protocol) }
}

/// Has all that follows be opened as a user: with another effective user than root go all effective capabilities (capabilities(7)), until
/// [`rights`] sets all. The real and the saved one stay, so that he cannot get at the process.
pub(crate) fn access_of(asker: &Asker) -> Script {
    let same = int(-1);
    let mut script = Script::new();
    let groups: Vec<u8> = asker.groups.iter().flat_map(|group| group.to_ne_bytes()).collect();
    let at = script.put(&groups);
    script.must("setgroups", SETGROUPS, [asker.groups.len() as u64, at, 0, 0, 0, 0]);
    script.must("setresgid", SETRESGID, [same, u64::from(asker.gid), same, 0, 0, 0]);
    script.must("setresuid", SETRESUID, [same, u64::from(asker.uid), same, 0, 0, 0]);
    script
}

/// What a process maps and cannot open by a name.
#[derive(Default)]
pub(crate) struct Shared {
    /// Each with whether it may write it. Offered by their places here, from 1 on.
    pub(crate) files: Vec<(Offered, bool)>,
    /// Memory objects that are attached by a number instead.
    pub(crate) segments: BTreeMap<u32, i32>,
}

/// What the daemon opens for a process to map.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Offered {
    Object(u32),
    /// A file of the tree, by its number.
    Nameless(u64),
}

/// What is offered for a mapping, and whether it may write that.
fn offered_for(backing: &Backing) -> Option<(Offered, bool)> {
    match *backing {
        Backing::Object { object, writable, .. } => Some((Offered::Object(object), writable)),
        Backing::Nameless { inode, writable, .. } => Some((Offered::Nameless(inode), writable)),
        _ => None,
    }
}

impl Shared {
    /// `segment`: the number of an object that is one.
    pub(crate) fn of(image: &ResidentImage, segment: impl Fn(u32) -> Option<i32>) -> Shared {
        let mapped = image.mappings.iter().filter_map(|mapping| offered_for(&mapping.backing));
        let mut shared = Shared::default();
        for (offered, is_writable) in mapped.collect::<BTreeSet<_>>() {
            match offered {
                Offered::Object(object) if let Some(id) = segment(object) => {
                    shared.segments.insert(object, id);
                }
                _ => shared.files.push((offered, is_writable)),
            }
        }
        shared
    }
}

/// Closes all that a shell has open and unmaps its memory, whose mappings are `shell`; the pages of the kernel `own` take the place
/// of the source's.
pub(crate) fn clear(batch: &mut Batch, own: Kernel, kernel: &KernelPages, shell: &[Area]) {
    let everything = u64::from(u32::MAX);
    batch.room(1, 0).must("closing all", CLOSE_RANGE, [0, everything, 0, 0, 0, 0]);
    let is_own = |area: &&Area| (layout::BASE..layout::END).contains(&area.start);
    let foreign = shell.iter().filter(|area| area.start < USER_END && !is_own(area));
    for area in foreign.filter(|area| !area.is_kernels()) {
        let bytes = area.end - area.start;
        batch.room(1, 0).must("unmapping", MUNMAP, [area.start, bytes, 0, 0, 0, 0]);
    }
    kernel_pages::put(batch, own, kernel, shell);
}

/// Takes away what [`clear`] and [`map`] have put where it is not to be.
pub(crate) fn unmap<'a>(batch: &mut Batch, mappings: impl Iterator<Item = &'a Mapping>) {
    for mapping in mappings.filter(|mapping| mapping.backing != Backing::Shim) {
        let bytes = mapping.end - mapping.start;
        batch.room(1, 0).must("unmapping", MUNMAP, [mapping.start, bytes, 0, 0, 0, 0]);
    }
}

/// Maps memory into a shell that was cleared. Files are opened at number 0: nothing else is open but what is `shared`.
pub(crate) fn map(
    batch: &mut Batch,
    mappings: &[&Mapping],
    shell: &[Area],
    shared: &Shared,
) -> Result<(), Refusal> {
    if !shared.files.is_empty() {
        batch.room(1, 0).must("taking shared memory", NR, TAKE);
    }
    let mut open = None;
    for mapping in mappings {
        match &mapping.backing {
            Backing::Shim => {
                if !is_covered(shell, mapping) {
                    return Err(Refusal::BuildDiffers);
                }
            }
            Backing::Object { object, writable, .. }
                if let Some(id) = shared.segments.get(object) =>
            {
                attach(batch.room(2, 0), mapping, *id, *writable);
            }
            backing @ (Backing::Object { offset, .. } | Backing::Nameless { offset, .. }) => {
                let at = shared.files.iter().position(|it| Some(*it) == offered_for(backing));
                let fd = at.map_or(u64::MAX, |at| at as u64 + 1);
                if matches!(backing, Backing::Nameless { writable: true, .. }) {
                    announce_mapping(batch.room(2, 64), fd);
                }
                let (bytes, protection) =
                    (mapping.end - mapping.start, u64::from(mapping.protection));
                let flags = flags_of(mapping) | MAP_SHARED;
                let args = [mapping.start, bytes, protection, flags, fd, *offset];
                batch.room(1, 0).must(doing(mapping), MMAP, args);
            }
            Backing::Anonymous => map_memory(batch, mapping),
            Backing::Private { file, offset } | Backing::Shared { file, offset, .. } => {
                map_file(batch.room(6, 4300), mapping, (file, *offset), &mut open);
            }
        }
    }
    close(batch.room(1, 0), &mut open);
    advise(batch, mappings);
    Ok(())
}

/// Lets a shell have huge pages, or not: a page that comes ahead would bring one, with zeros in the place of those that follow. The process sets
/// this again as it had it when it goes on.
pub(crate) fn huge_pages(script: &mut Script, are_allowed: bool) {
    set(script, "choosing the size of pages", PR_SET_THP_DISABLE, (!are_allowed).into());
}

/// Attaches a segment of System V's shared memory.
fn attach(script: &mut Script, mapping: &Mapping, id: i32, is_writable: bool) {
    const SHM_RDONLY: u64 = 0o10000;
    let flags = if is_writable { 0 } else { SHM_RDONLY };
    script.must("attaching shared memory", SHMAT, [int(id), mapping.start, flags, 0, 0, 0]);
    let bytes = mapping.end - mapping.start;
    let args = [mapping.start, bytes, u64::from(mapping.protection), 0, 0, 0];
    script.must("protecting shared memory", MPROTECT, args);
}

fn is_covered(shell: &[Area], mapping: &Mapping) -> bool {
    let mut at = mapping.start;
    for area in shell.iter().filter(|area| SHIM_DATA.contains(&area.start)) {
        if area.start <= at && at < area.end {
            at = area.end;
        }
    }
    at >= mapping.end
}

/// Maps private memory. The kernel has joined what a process got by several calls, and refuses one call for more than its machine has
/// (`vm.overcommit_memory`); so that is asked for in pieces, which it joins again.
fn map_memory(batch: &mut Batch, mapping: &Mapping) {
    const GIB: u64 = 1 << 30;
    let kind = if mapping.flags & MAPPING_DROPPABLE == 0 { MAP_PRIVATE } else { MAP_DROPPABLE };
    let (protection, flags) = (mapping.protection.into(), flags_of(mapping) | MAP_ANONYMOUS | kind);
    let bytes = mapping.end - mapping.start;
    let is_counted = mapping.protection & smaps::WRITE != 0
        && mapping.flags & (MAPPING_NO_RESERVE | MAPPING_HUGE_PAGES | MAPPING_GROWS_DOWN) == 0;
    let most = || (crate::host::memory_bytes() / 2).next_multiple_of(GIB);
    let piece = if is_counted && bytes > GIB { most() } else { bytes };
    for start in (0..bytes.div_ceil(piece)).map(|at| mapping.start + at * piece) {
        let args = [start, piece.min(mapping.end - start), protection, flags, u64::MAX, 0];
        batch.room(1, 0).must(doing(mapping), MMAP, args);
    }
}

/// Maps a file from an offset on. `open`: what is open at number 0 from an earlier mapping; most files have several, one after the
/// other.
fn map_file<'a>(
    script: &mut Script,
    mapping: &Mapping,
    (file, offset): (&'a MappedFile, u64),
    open: &mut Option<&'a MappedFile>,
) {
    let (access, kind) = match mapping.backing {
        Backing::Shared { writable, .. } => (if writable { O_RDWR } else { 0 }, MAP_SHARED),
        _ => (0, MAP_PRIVATE),
    };
    let may_stay = access == 0;
    if !may_stay || *open != Some(file) {
        close(script, open);
        let name = script.put_path(&file.path);
        let access = access | O_NOCTTY | O_CLOEXEC;
        script.must("opening a mapped file", OPENAT, [AT_FDCWD, name, access, 0, 0, 0]);
        *open = Some(file);
    }
    if access == O_RDWR {
        announce_mapping(script, 0);
    }
    let (bytes, protection) = (mapping.end - mapping.start, mapping.protection.into());
    let args = [mapping.start, bytes, protection, flags_of(mapping) | kind, 0, offset];
    script.must("mapping a file", MMAP, args);
    if !may_stay {
        close(script, open);
    }
}

/// Tells a file's volume that it is about to be mapped for writing.
fn announce_mapping(script: &mut Script, fd: u64) {
    let name = script.put(tree::MAPS.to_bytes_with_nul());
    script.may(FGETXATTR, [fd, name, 0, 0, 0, 0]);
    // Has the kernel ask for the size.
    script.may(LSEEK, [fd, 0, SEEK_END, 0, 0, 0]);
}

/// Those of mmap(2), whatever it shows.
fn flags_of(mapping: &Mapping) -> u64 {
    let huge = SHIFTS.map(|shift| (1 << shift, map_flags(shift)));
    let all = [(MAPPING_GROWS_DOWN, MAP_GROWSDOWN), (MAPPING_NO_RESERVE, MAP_NORESERVE)];
    let its = all.into_iter().chain(huge).filter(|(bit, _)| mapping.flags & bit != 0);
    its.fold(MAP_FIXED, |flags, (_, flag)| flags | flag)
}

/// For people, should memory not be there.
fn doing(mapping: &Mapping) -> &'static str {
    match mapping.flags & MAPPING_HUGE_PAGES {
        0 => "mapping memory",
        _ => "reserving huge pages (vm.nr_hugepages)",
    }
}

fn close(script: &mut Script, open: &mut Option<&MappedFile>) {
    if open.take().is_some() {
        script.must("closing a mapped file", CLOSE, [0; 6]);
    }
}

fn advise(batch: &mut Batch, mappings: &[&Mapping]) {
    for mapping in mappings.iter().filter(|mapping| mapping.backing != Backing::Shim) {
        let (start, bytes) = (mapping.start, mapping.end - mapping.start);
        for (_, advice) in ADVICE.iter().filter(|(flag, _)| mapping.flags & flag != 0) {
            batch.room(1, 0).must("madvise", MADVISE, [start, bytes, *advice, 0, 0, 0]);
        }
        if mapping.flags & MAPPING_LOCKED != 0 {
            const ON_FAULT: u64 = 1;
            batch.room(1, 0).must("mlock", MLOCK2, [start, bytes, ON_FAULT, 0, 0, 0]);
        }
    }
}

/// Tells the kernel what is where.
pub(crate) fn layout_of(batch: &mut Batch, memory: &MemoryLayout) {
    let script = batch.room(1, 2048);
    let auxv = script.put(&memory.auxv);
    let mut words = memory.addresses.to_vec();
    words.push(auxv);
    words.push(memory.auxv.len() as u64 | u64::from(u32::MAX) << 32);
    let map = script.put_words(&words);
    let bytes = words.len() as u64 * 8;
    script.must("describing memory", PRCTL, [PR_SET_MM, PR_SET_MM_MAP, map, bytes, 0, 0]);
}

/// What [`descriptors`] opens in one script.
#[derive(Default)]
pub(crate) struct Opened {
    /// Calls that must have given the number 0.
    opens: Vec<usize>,
    /// Where a `struct stat` will be, and which file's it must be.
    stats: Vec<(u64, Meant)>,
}

/// Looks at what the scripts of [`descriptors`] opened.
///
/// # Errors
/// [`Refusal::Renamed`] if a name has become another file's on the way.
pub(crate) fn check_opened(opened: &[Opened], outcomes: &[Outcome]) -> Result<(), Refusal> {
    opened.iter().zip(outcomes).try_for_each(|(opened, outcome)| opened.check(outcome))
}

impl Opened {
    fn check(&self, outcome: &Outcome) -> Result<(), Refusal> {
        if !self.opens.iter().all(|index| outcome.value(*index) == Ok(0)) {
            return Err(Refusal::Protocol);
        }
        let is_it = |&(at, meant): &(u64, Meant)| {
            let [device, inode] = outcome.words::<2>(at);
            meant.is(device, inode)
        };
        if self.stats.iter().all(is_it) {
            return Ok(());
        }
        Err(Refusal::Renamed { what: "a file that it has open".into() })
    }
}

/// Opens the files of the tree at their numbers; then those come that the daemon holds.
/// Nothing is open before. What gets the number 0 comes last.
pub(crate) fn descriptors(opens: &[OpenSpec]) -> (Batch, Vec<Opened>) {
    let mut batch = Batch::default();
    let mut opened = Vec::new();
    let everything = u64::from(u32::MAX);
    batch.room(1, 0).must("closing all", CLOSE_RANGE, [0, everything, 0, 0, 0, 0]);
    let mut sorted: Vec<&OpenSpec> = opens.iter().collect();
    sorted.sort_by_key(|open| open.numbers.contains(&0));
    for open in sorted {
        let (index, stat) = open_at(batch.room(4, open.path.len() + 8 + STAT_BYTES + 8), open);
        opened.resize_with(batch.0.len(), Opened::default);
        if let Some(opened) = opened.last_mut() {
            opened.opens.push(index);
            opened.stats.extend(stat);
        }
        for &number in open.numbers.iter().filter(|number| **number != 0) {
            batch.room(1, 0).must("placing a file", DUP3, [0, int(number), 0, 0, 0, 0]);
        }
        if !open.numbers.contains(&0) {
            batch.room(1, 0).must("closing a file", CLOSE, [0; 6]);
        }
    }
    batch.room(1, 0).must("taking descriptors", NR, TAKE);
    opened.resize_with(batch.0.len(), Opened::default);
    (batch, opened)
}

/// Opens at number 0, and seeks. Returns the index of the open; where its
/// `struct stat` will be, and which file's it must be.
fn open_at(script: &mut Script, open: &OpenSpec) -> (usize, Option<(u64, Meant)>) {
    const NOT_AGAIN: u64 = 0o100 | 0o200 | 0o1000;
    let path = script.put_path(&open.path);
    let flags = u64::from(open.flags.cast_unsigned()) & !NOT_AGAIN | O_NOCTTY;
    let args = [AT_FDCWD, path, flags & !O_CLOEXEC, 0, 0, 0];
    let index = script.must("opening a file", OPENAT, args);
    let stat = open.meant.map(|meant| (script.put(&[0; STAT_BYTES]), meant));
    if let Some((at, _)) = stat {
        script.must("looking at a file", FSTAT, [0, at, 0, 0, 0, 0]);
    }
    if let Some(offset) = open.offset.filter(|offset| *offset != 0) {
        // As `dunix_linux::descriptors::resume_at`.
        script.may(GETDENTS64, [0; 6]);
        script.must("seeking in a file", LSEEK, [0, offset, 0, 0, 0, 0]);
    }
    (index, stat)
}

/// What the process does with its descriptors once it has all.
pub(crate) fn late_descriptors(batch: &mut Batch, host_pid: u32, late: &[Late]) {
    for late in late {
        let script = batch.room(1, 32);
        let data = late.structure().map_or(0, |bytes| script.put(&bytes));
        let (nr, args) = late.call(host_pid, data);
        script.must("restoring a descriptor", nr, args);
    }
}

/// Locks what the process has locked, without waiting.
pub(crate) fn locks(locks: &[HeldLock]) -> Batch {
    const F_SETLK: u64 = 6;
    let mut batch = Batch::default();
    for lock in locks {
        lock_part(&mut batch, F_SETLK, lock);
    }
    batch
}

/// The same for its descriptions of memory. Each who shares one does that; the second changes nothing.
pub(crate) fn memory_locks(batch: &mut Batch, image: &ResidentImage) {
    const F_OFD_SETLK: u64 = 37;
    const LOCK_SH: u64 = 1;
    const LOCK_EX: u64 = 2;
    const LOCK_NB: u64 = 4;
    for held in &image.memory_locks {
        if held.is_whole {
            let kind = if held.lock.is_exclusive { LOCK_EX } else { LOCK_SH };
            let args = [int(held.lock.fd), kind | LOCK_NB, 0, 0, 0, 0];
            batch.room(1, 0).must("locking a file", FLOCK, args);
        } else {
            lock_part(batch, F_OFD_SETLK, &held.lock);
        }
    }
}

/// Adds a command of fcntl(2) with a `struct flock` that counts from the file's beginning.
fn lock_part(batch: &mut Batch, command: u64, lock: &HeldLock) {
    const F_RDLCK: u64 = 0;
    const F_WRLCK: u64 = 1;
    let script = batch.room(1, 40);
    let is_to_end = lock.last == i64::MAX.cast_unsigned();
    let length = if is_to_end { 0 } else { lock.last - lock.first + 1 };
    let kind = if lock.is_exclusive { F_WRLCK } else { F_RDLCK };
    let flock = script.put_words(&[kind, lock.first, length, 0]);
    script.must("locking a file", FCNTL, [int(lock.fd), command, flock, 0, 0, 0]);
}

/// Gives the first thread, which is the only one, the directories of the image, and what else its threads have in common.
pub(crate) fn surroundings(batch: &mut Batch, image: &ResidentImage) {
    let identity = &image.identity;
    let script = batch.room(40, image.root.len() + image.cwd.len() + 64);
    // Else it is there already.
    if image.cwd_removed.is_empty() {
        let cwd = script.put_path(&image.cwd);
        script.must("chdir", CHDIR, [cwd, 0, 0, 0, 0, 0]);
    }
    if image.root != b"/" {
        let root = script.put_path(&image.root);
        script.must("chroot", CHROOT, [root, 0, 0, 0, 0, 0]);
    }
    script.may(UMASK, [u64::from(identity.umask), 0, 0, 0, 0, 0]);
    script.may(PERSONALITY, [u64::from(identity.personality), 0, 0, 0, 0, 0]);
    // Alone it waits for nobody.
    for command in (0..u32::BITS).map(|bit| identity.barriers & 1 << bit).filter(|c| *c != 0) {
        script.may(MEMBARRIER, [u64::from(command), 0, 0, 0, 0, 0]);
    }
}

/// Makes sure that [`surroundings`] have led into the very directories that were meant.
///
/// # Errors
/// [`Refusal::Renamed`] if a name has become another's on the way.
pub(crate) fn check_directories(
    node: &Node,
    host_pid: u32,
    image: &ResidentImage,
) -> Result<(), Refusal> {
    let cwd_inode = image.cwd_inode.filter(|_| image.cwd_removed.is_empty());
    for (name, inode) in [("cwd", cwd_inode), ("root", image.root_inode)] {
        inode.map_or(Ok(()), |inode| check_link(host_pid, name, node.arena.meant(inode)))?;
    }
    Ok(())
}

/// The same for a process's `cwd` or `root`.
pub(super) fn check_link(host_pid: u32, name: &str, meant: Meant) -> Result<(), Refusal> {
    // What the kernel knows already: nobody waits for the tree.
    let link = format!("/proc/{host_pid}/{name}");
    let found = statx(CWD, link, AtFlags::STATX_DONT_SYNC, StatxFlags::INO);
    let found = found.map_err(|errno| host(errno, "looking at its directories"))?;
    match meant.is(makedev(found.stx_dev_major, found.stx_dev_minor), found.stx_ino) {
        true => Ok(()),
        false => Err(Refusal::Renamed { what: format!("its {name}") }),
    }
}

/// Makes a thread of the image who it is; `own` is what the shell may have (its permitted capabilities). Its user cannot get at it before [`open_up`].
pub(crate) fn rights(batch: &mut Batch, rights: &Rights, own: u64) {
    // Before the bounding set is lowered, above which the inheritable one cannot be raised; and none is effective after `access_of`.
    set_capabilities(batch.room(1, 64), [own, own, rights.capabilities[2]]);
    let script = batch.room(6, rights.groups.len() * 4 + 8);
    // A change of users takes none of the rights that are still needed.
    set(script, "setting secure bits", PR_SET_SECUREBITS, NO_SETUID_FIXUP);
    let groups: Vec<u8> = rights.groups.iter().flat_map(|group| group.to_ne_bytes()).collect();
    let at = script.put(&groups);
    let count = rights.groups.len() as u64;
    script.must("setgroups", SETGROUPS, [count, at, 0, 0, 0, 0]);
    let [real, effective, saved] = rights.gids.map(u64::from);
    script.must("setresgid", SETRESGID, [real, effective, saved, 0, 0, 0]);
    let [real, effective, saved] = rights.uids.map(u64::from);
    script.must("setresuid", SETRESUID, [real, effective, saved, 0, 0, 0]);
    let [user, group] = rights.fs_ids.map(u64::from);
    script.may(SETFSGID, [group, 0, 0, 0, 0, 0]);
    script.may(SETFSUID, [user, 0, 0, 0, 0, 0]);
    capabilities(batch, rights, own);
    let script = batch.room(3, 0);
    if rights.no_new_privs {
        set(script, "setting no_new_privs", PR_SET_NO_NEW_PRIVS, 1);
    }
    set(script, "closing it to its user", PR_SET_DUMPABLE, 0);
}

/// Lets its user get at the process, if he could before. For when no thread has the shell's rights, and what was opened with them is checked.
pub(crate) fn open_up(batch: &mut Batch, image: &ResidentImage) {
    // What only root may dump cannot be asked for.
    if image.identity.dumpable == 1 {
        set(batch.room(1, 0), "setting dumpable", PR_SET_DUMPABLE, 1);
    }
}

/// Sets what a process has in files of `/proc`, as far as this node gives it. Nobody is spared when memory is short, whatever an image says:
/// the daemon may do more than the process.
pub(crate) fn files_about(host_pid: u32, identity: &Identity) {
    let set = |file, value: String| {
        if let Err(error) = std::fs::write(format!("/proc/{host_pid}/{file}"), value) {
            tracing::debug!(host_pid, file, %error, "a process has what this node gives");
        }
    };
    if identity.oom_score > 0 {
        set("oom_score_adj", identity.oom_score.to_string());
    }
    if let Some(filter) = identity.core_filter {
        set("coredump_filter", filter.to_string());
    }
}

/// `SECBIT_NO_SETUID_FIXUP`.
const NO_SETUID_FIXUP: u64 = 1 << 2;

fn set(script: &mut Script, doing: &'static str, option: u64, value: u64) {
    script.must(doing, PRCTL, [option, value, 0, 0, 0, 0]);
}

/// Takes what the process does not have of all that the shell has: what needs a right comes before
/// that is gone.
fn capabilities(batch: &mut Batch, rights: &Rights, own: u64) {
    let [effective, permitted, inheritable, bounding, ambient] = rights.capabilities;
    let bits = |set: u64| (0..u64::from(u64::BITS)).filter(move |bit| set & 1 << bit != 0);
    for bit in bits(own & !bounding) {
        set(batch.room(1, 0), "lowering the bounding set", PR_CAPBSET_DROP, bit);
    }
    for bit in bits(ambient) {
        let args = [PR_CAP_AMBIENT, PR_CAP_AMBIENT_RAISE, bit, 0, 0, 0];
        batch.room(1, 0).must("raising a capability", PRCTL, args);
    }
    let secure = u64::from(rights.securebits);
    set(batch.room(1, 0), "setting secure bits", PR_SET_SECUREBITS, secure);
    set_capabilities(batch.room(1, 64), [effective, permitted, inheritable]);
}

/// capset(2) of the calling thread: effective, permitted, inheritable.
fn set_capabilities(script: &mut Script, sets: [u64; 3]) {
    const VERSION: u32 = 0x2008_0522;
    let half = |at: usize| sets.map(|set| set.to_le_bytes().as_chunks::<4>().0[at]);
    let words = [half(0), half(1)].concat();
    let header = script.put(&[VERSION.to_ne_bytes(), [0; 4]].concat());
    let data = script.put(words.as_flattened());
    script.must("setting capabilities", CAPSET, [header, data, 0, 0, 0, 0]);
}

/// What a thread is told before it resumes.
pub(crate) fn thread(script: &mut Script, image: &ResidentImage, thread: &ThreadImage) {
    let name = script.put_path(&thread.name);
    script.may(PRCTL, [PR_SET_NAME, name, 0, 0, 0, 0]);
    if thread.nice != 0 || image.identity.nice != 0 {
        script.may(SETPRIORITY, [0, 0, int(i32::from(thread.nice)), 0, 0, 0]);
    }
    if !thread.processors.is_empty() {
        let bytes = thread.processors.len() as u64;
        let set = script.put(&thread.processors);
        // A node that has none of them gives all that it has.
        script.may(SCHED_SETAFFINITY, [0, bytes, set, 0, 0, 0]);
    }
    if thread.policy != 0 {
        let priority = script.put(&u32::from(thread.priority).to_ne_bytes());
        let policy = u64::from(thread.policy);
        script.must("sched_setscheduler", SCHED_SETSCHEDULER, [0, policy, priority, 0, 0, 0]);
    }
    if thread.io_priority != 0 {
        /// `IOPRIO_WHO_PROCESS`.
        const WHO_PROCESS: u64 = 1;
        script.may(IOPRIO_SET, [WHO_PROCESS, 0, u64::from(thread.io_priority), 0, 0, 0]);
    }
}

/// What the process gets last, when it has what waited for it.
pub(crate) fn limits(batch: &mut Batch, image: &ResidentImage) {
    for (resource, &(soft, hard)) in (0..).zip(&image.identity.rlimits) {
        // What this node may give.
        let most = dunix_linux::identity::limit_of(0, resource).map_or(hard, |(_, most)| most);
        let script = batch.room(1, 16);
        let limit = script.put_words(&[soft.min(most), hard.min(most)]);
        script.may(PRLIMIT64, [0, resource.into(), limit, 0, 0, 0]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_root_is_the_one_that_was_meant_or_none() {
        let root = rustix::fs::stat("/").unwrap();
        let check = |device, inode| {
            check_link(std::process::id(), "root", Meant { inode, device: Some(device) })
        };
        let renamed = Err(Refusal::Renamed { what: "its root".into() });
        assert_eq!(check(root.st_dev, root.st_ino), Ok(()));
        assert_eq!(check(root.st_dev, root.st_ino + 1), renamed);
        assert_eq!(check(root.st_dev + 1, root.st_ino), renamed);
    }
}
