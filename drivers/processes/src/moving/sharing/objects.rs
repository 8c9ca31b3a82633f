//! What processes share on its way from node to node: memory, which travels once, whoever shows it, [`Pipes`], [`Pairs`],
//! [`Connections`] and [`Files`].
//!
//! ```text
//! source: Objects::of(frozen processes) -- MemoryObject --> target: Made::make -> mapped and open in the arrivals
//!           `-- pages, with those of the first process --------->     `-- write ... seal
//! ```
//! An object is read by a descriptor that one of the processes has, or else where it is mapped: the kernel opens
//! mappings (`/proc/PID/map_files`) to the host's own root only.
//!
//! Refuses: memory that others could still come to by a name that is not [hidden](Hidden), such as a key of shmget(2), or have
//! open at other nodes.

use super::named::Hidden;
use super::precopy::Copies;
use super::sharers::{FileKey, is_memory, key_of, memory_opened_by};
use crate::moving::descriptors::connections::{Connections, Departing};
use crate::moving::descriptors::files::Files;
use crate::moving::descriptors::opened::Opened;
use crate::moving::descriptors::pipes::{Pipes, Relays, relays_of};
use crate::moving::descriptors::socket_pairs::Pairs;
use crate::moving::memory::draft::without;
use crate::moving::memory::mappings;
use crate::moving::memory::smaps::Area;
use crate::moving::parked::script::{Script, host};
use crate::moving::parked::syscalls::MINCORE;
use crate::moving::process::freeze::Frozen;
use crate::node::{Node, lock};
use crate::remote::{Holders, MEMORY_FOLDER, Unmovable};
use crate::shared::Replica;
use dunix_guest_abi::moving::SCRIPT_DATA_BYTES;
use dunix_ids::ObjectId;
use dunix_linux::guest_memory::GuestMemory;
use dunix_linux::shortage::or_nothing;
use dunix_linux::unmounted::Unmounted;
use dunix_linux::{Errno, kcmp};
use dunix_wire::processes::image::DescriptorKind;
use dunix_wire::processes::pages::PAGE_BYTES;
use dunix_wire::processes::resident::{
    Common, FILES_MAX, FileImage, MemoryKind, MemoryObject, OBJECTS_MAX, places_of,
};
use dunix_wire::processes::{MoveWish, Refusal};
use rustix::fs::{
    MemfdFlags, OFlags, SeekFrom, Stat, fcntl_get_seals, fcntl_getfl, fstat, makedev,
};
use rustix::io::fcntl_dupfd_cloexec;
use rustix::io::pread;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::num::NonZero;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{DirEntryExt, FileExt};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

/// Longest name that memfd_create(2) takes.
const NAME_BYTES_MAX: usize = 249;
/// Bytes that are compared at a time: they stay in a processor's cache.
const COMPARED_BYTES: usize = 256 << 10;
/// So many take longer than it takes to start a thread.
const PIECES_PER_THREAD: usize = 16;
/// Pages that the kernel is asked about at a time, a byte each.
const PAGES_PER_SCRIPT: u64 = SCRIPT_DATA_BYTES / 2;

/// What frozen processes of this node share.
#[derive(Debug, Default)]
pub(crate) struct Objects {
    by_file: BTreeMap<FileKey, u32>,
    /// A descriptor of each that one of the processes has open.
    opened: Vec<Option<OwnedFd>>,
    /// Where the others can be read, each byte once.
    shown: Vec<Shown>,
    pub(crate) described: Vec<MemoryObject>,
    places: Vec<u64>,
    /// Where there are pages, by their places among those of a process.
    extents: Vec<Range<u64>>,
    /// What the target has of them.
    copies: Option<Arc<Copies>>,
    pub(crate) pipes: Pipes,
    pairs: Pairs,
    connections: Connections,
    pub(crate) files: Files,
    /// What their move was asked for with; none for an image.
    pub(crate) wish: Option<MoveWish>,
    /// The host's numbers of the processes; none of a child that leaves alone.
    pub(crate) host_pids: BTreeSet<u32>,
    /// Who has what the processes have open, if that is known.
    pub(crate) holders: Option<Arc<Holders>>,
    /// Open file descriptions of all that have been described, in their [order](kcmp::order): a descriptor of ours, and a number.
    descriptions: Mutex<Vec<(OwnedFd, u32)>>,
}

/// What becomes of processes that are described.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Journey {
    /// They go on at another node.
    Move,
    /// The same of a child that has just been forked, whose pipes lead to its siblings.
    MoveOfChild,
    /// They go into an image, or nobody hands their relays over.
    WithoutRelays,
}

/// A part of an object as a process has it mapped.
#[derive(Debug)]
struct Shown {
    object: usize,
    offsets: Range<u64>,
    /// Which of the frozen processes.
    member: usize,
    host_pid: u32,
    address: u64,
}

/// Where a part of an object can be read.
pub(crate) enum Found<'a> {
    File(&'a OwnedFd, u64),
    Memory { host_pid: u32, address: u64 },
}

impl Objects {
    /// Looks at what frozen processes share; `copies`: what the target has of it, `departing`: what is kept for their connections.
    ///
    /// # Errors
    /// [`Refusal::SharedMemory`] for what has a name, [`Refusal::TooLarge`], or what the host says.
    pub(crate) async fn of(
        node: &Arc<Node>,
        frozen: &[Frozen],
        hidden: &Hidden,
        copies: Option<Arc<Copies>>,
        (journey, departing): (Journey, Arc<Departing>),
    ) -> Result<Objects, Refusal> {
        // Before anything that they have is looked at.
        for one in frozen {
            one.await_requests().await.map_err(|it| it.about(one.pid(), frozen[0].pid()))?;
        }
        let mut objects = Objects::default();
        if journey != Journey::MoveOfChild {
            let host_pids = frozen.iter().map(Frozen::host_pid).collect();
            let relays = match journey {
                Journey::WithoutRelays => Relays::default(),
                _ => relays_of(node, &host_pids),
            };
            objects = look_at_opened(node, host_pids, relays, departing).await;
        }
        objects.copies = copies;
        for (member, frozen) in frozen.iter().enumerate() {
            let host_pid = frozen.host_pid();
            for area in frozen.areas().iter().filter(|area| is_memory(area)) {
                if let Some(replica) = node.shared.replica_of(&key_of(area)) {
                    if journey == Journey::WithoutRelays {
                        let mapping = "with processes of other nodes".into();
                        return Err(Refusal::SharedMemory { mapping });
                    }
                    objects.add_spread(area, &replica);
                    continue;
                }
                let kind = hidden.kind_of(&key_of(area));
                refuse_names(node, host_pid, area, kind.is_some())?;
                objects.add((member, host_pid), area, kind);
            }
        }
        if objects.described.is_empty() {
            return Ok(objects);
        }
        let looking = |errno| host(errno, "looking at shared memory");
        for (key, file) in hidden.files() {
            objects.take(node, key, || fcntl_dupfd_cloexec(file, 0)).map_err(looking)?;
        }
        for frozen in frozen {
            objects.open(node, frozen.host_pid()).map_err(looking)?;
        }
        for frozen in frozen {
            objects.refuse_disorder(frozen.areas())?;
        }
        let places = places_of(&objects.described).filter(|places| places.len() <= OBJECTS_MAX);
        let too_large = Refusal::TooLarge { what: "it shares too much memory".into() };
        objects.places = places.ok_or(too_large)?;
        objects.look_into_files().map_err(looking)?;
        objects.look_into_mappings(frozen).await?;
        objects.extents.sort_unstable_by_key(|extent| extent.start);
        let (files, described) = (&objects.by_file, &mut objects.described);
        for (file, object) in files.iter().filter(|_| objects.copies.is_some()) {
            let object = &mut described[*object as usize];
            object.copied = objects.copies.as_ref().and_then(|copies| copies.of(file, object));
        }
        Ok(objects)
    }

    /// All that the processes have together, for the next node.
    pub(crate) fn common(&self) -> Common {
        Common {
            objects: self.described.clone(),
            pipes: self.pipes.described.clone(),
            pairs: self.pairs.described.clone(),
            connections: self.connections.described.clone(),
            files: self.files.described.clone(),
        }
    }

    fn add(
        &mut self,
        (member, host_pid): (usize, u32),
        area: &Area,
        kind: Option<(MemoryKind, u64)>,
    ) {
        let next = u32::try_from(self.described.len()).unwrap_or(u32::MAX);
        let object = *self.by_file.entry(key_of(area)).or_insert(next) as usize;
        if object == self.described.len() {
            let (kind, bytes) = kind.unwrap_or_default();
            self.described.push(MemoryObject { bytes, ..object_of(area, kind) });
            self.opened.push(None);
        }
        let offsets = area.offset..area.offset + (area.end - area.start);
        if !self.described[object].is_segment() {
            self.described[object].bytes = self.described[object].bytes.max(offsets.end);
        }
        let known = self.shown.iter().filter(|shown| shown.object == object);
        let known: Vec<Range<u64>> = known.map(|shown| shown.offsets.clone()).collect();
        for offsets in without(offsets, &known) {
            let address = area.start + (offsets.start - area.offset);
            self.shown.push(Shown { object, offsets, member, host_pid, address });
        }
    }

    /// Adds memory whose pages do not travel with who has it mapped.
    fn add_spread(&mut self, area: &Area, replica: &Replica) {
        let next = u32::try_from(self.described.len()).unwrap_or(u32::MAX);
        if *self.by_file.entry(key_of(area)).or_insert(next) == next {
            let object = object_of(area, MemoryKind::Spread(replica.object));
            self.described.push(MemoryObject { bytes: replica.bytes(), ..object });
            self.opened.push(None);
        }
    }

    /// Whether a mapping shows such memory: its faults are this daemon's.
    pub(crate) fn is_spread(&self, area: &Area) -> bool {
        let object = self.shown_by(area).and_then(|object| self.described.get(object as usize));
        object.is_some_and(|object| matches!(object.kind, MemoryKind::Spread(_)))
    }

    /// Whether a file is one of the objects.
    pub(crate) fn has_memory(&self, key: &FileKey) -> bool {
        self.by_file.contains_key(key)
    }

    /// For an image: adds a file without a name, which `/proc` shows as `link`, as memory. Says whether there was room. Blocks on the tree.
    pub(crate) fn add_copy(
        &mut self,
        node: &Node,
        fd: &OwnedFd,
        stat: &Stat,
        link: &[u8],
    ) -> Result<bool, Errno> {
        let (bytes, name) = (stat.st_size.cast_unsigned(), name_by(link));
        let mut object = MemoryObject { bytes, name, ..MemoryObject::default() };
        note_rights(node, &mut object, fd, stat);
        let (mut described, at) = (self.described.clone(), self.described.len());
        described.push(object);
        let Some(places) = places_of(&described).filter(|_| at < OBJECTS_MAX) else {
            return Ok(false);
        };
        let (copy, place) = (copy_of(fd, bytes)?, places[at]);
        let runs = runs_of(&copy, 0..bytes)?.into_iter();
        self.extents.extend(runs.map(|run| place + run.start..place + run.end));
        let key = super::sharers::key_of_file(stat);
        self.by_file.insert(key, u32::try_from(at).unwrap_or(u32::MAX));
        self.opened.push(Some(copy));
        (self.described, self.places) = (described, places);
        Ok(true)
    }

    /// For an image: adds a file that is opened once for all who share it; its number, if there is room.
    pub(crate) fn add_file(&mut self, image: FileImage) -> Option<u32> {
        let at = self.files.described.len();
        let file = u32::try_from(at).ok().filter(|_| at < FILES_MAX)?;
        self.files.described.push(image);
        Some(file)
    }

    /// Takes a descriptor of each object that a process has open.
    fn open(&mut self, node: &Node, host_pid: u32) -> Result<(), Errno> {
        for (key, number) in memory_opened_by(host_pid)? {
            self.take(node, &key, || crate::host::take_fd(host_pid, number))?;
        }
        Ok(())
    }

    /// Has an object be read by a descriptor, unless it is by another one.
    fn take(
        &mut self,
        node: &Node,
        key: &FileKey,
        fd: impl FnOnce() -> Result<OwnedFd, Errno>,
    ) -> Result<(), Errno> {
        let Some(&object) = self.by_file.get(key) else { return Ok(()) };
        let (described, opened) =
            (&mut self.described[object as usize], &mut self.opened[object as usize]);
        if opened.is_some() || matches!(described.kind, MemoryKind::Spread(_)) {
            return Ok(());
        }
        let mut fd = fd()?;
        if fcntl_getfl(&fd)?.intersects(OFlags::WRONLY | OFlags::PATH) {
            let name = format!("/proc/self/fd/{}", fd.as_raw_fd());
            fd = rustix::fs::open(name, OFlags::CLOEXEC, rustix::fs::Mode::empty())?;
        }
        let stat = fstat(&fd)?;
        described.bytes = u64::try_from(stat.st_size).unwrap_or(0);
        if described.kind == MemoryKind::Anonymous {
            note_rights(node, described, &fd, &stat);
        }
        *opened = Some(fd);
        Ok(())
    }

    /// Refuses pages that remap_file_pages(2) has put into another order, where nobody has the memory open: others may be mapped
    /// nowhere now, and be wanted again. A ring that shows twice in a row is in order.
    fn refuse_disorder(&self, areas: &[Area]) -> Result<(), Refusal> {
        let shared = areas.iter().filter(|area| area.is_shared && !self.is_spread(area));
        let shown = shared.filter_map(|area| Some((self.shown_by(area)?, area)));
        let shown = shown.filter(|(object, _)| self.opened[*object as usize].is_none());
        let shown: Vec<(u32, &Area)> = shown.collect();
        for [(object, one), (other, next)] in shown.array_windows() {
            let bytes = one.end - one.start;
            let is_next = object == other && one.end == next.start;
            if !is_next || next.offset == one.offset + bytes {
                continue;
            }
            let is_again = next.offset == one.offset && next.end - next.start == bytes;
            if !is_again || shown.iter().filter(|(its, _)| its == object).count() > 2 {
                let mapping = Refusal::text(&format!("{}, in another order", next.shown()));
                return Err(Refusal::Mapping { mapping });
            }
        }
        Ok(())
    }

    fn look_into_files(&mut self) -> Result<(), Errno> {
        let files = self.opened.iter().zip(&self.described).zip(&self.places);
        for ((file, object), place) in files {
            let Some(file) = file else { continue };
            // The description is the process's own: its offset stays what it was.
            let offset = rustix::fs::seek(file, SeekFrom::Current(0))?;
            let runs = runs_of(file, 0..object.bytes)?.into_iter();
            self.extents.extend(runs.map(|run| place + run.start..place + run.end));
            rustix::fs::seek(file, SeekFrom::Start(offset))?;
        }
        Ok(())
    }

    async fn look_into_mappings(&mut self, frozen: &[Frozen]) -> Result<(), Refusal> {
        for shown in self.shown.iter().filter(|shown| self.opened[shown.object].is_none()) {
            let place = self.places[shown.object] + shown.offsets.start;
            let bytes = shown.offsets.end - shown.offsets.start;
            let there = match self.described[shown.object].huge_shift {
                None => pages_of(&frozen[shown.member], shown.address, bytes).await?,
                // Of these the kernel tells only which the asker has touched himself.
                Some(_) => std::iter::once(0..bytes).collect(),
            };
            self.extents.extend(there.into_iter().map(|r| place + r.start..place + r.end));
        }
        Ok(())
    }

    /// The object that a mapping shows.
    pub(crate) fn shown_by(&self, area: &Area) -> Option<u32> {
        self.by_file.get(&key_of(area)).copied().filter(|_| area.is_shared)
    }

    /// Whether a mapping can be made again: a segment is attached as a whole.
    pub(crate) fn is_made_again(&self, object: u32, area: &Area) -> bool {
        let object = &self.described[object as usize];
        let is_whole = area.offset == 0
            && Some(area.end - area.start) == object.bytes.checked_next_multiple_of(PAGE_BYTES);
        !object.is_segment() || is_whole
    }

    /// The numbers of the segments.
    pub(crate) fn segments(&self) -> Vec<i32> {
        self.described.iter().filter_map(MemoryObject::segment).collect()
    }

    /// Where there is what the target lacks or has otherwise, by its place among the pages of the first process. Reads all that it has.
    pub(crate) fn lacking(&self) -> Vec<Range<u64>> {
        let Some(copies) = &self.copies else { return self.extents.clone() };
        let cut = |extent: &Range<u64>| {
            let end = extent.end;
            let starts = extent.clone().step_by(COMPARED_BYTES);
            starts.map(move |start| start..end.min(start + COMPARED_BYTES as u64))
        };
        let pieces: Vec<Range<u64>> = self.extents.iter().flat_map(cut).collect();
        let processors = std::thread::available_parallelism().map_or(1, NonZero::get);
        let next = AtomicUsize::new(0);
        let compare = || {
            let (mut lacking, mut buffer) = (Vec::new(), vec![0; COMPARED_BYTES]);
            while let Some(piece) = pieces.get(next.fetch_add(1, Ordering::Relaxed)) {
                self.compare(copies, piece, &mut buffer, &mut lacking);
            }
            lacking
        };
        let mut lacking: Vec<Range<u64>> = std::thread::scope(|scope| {
            let others = processors.min(pieces.len() / PIECES_PER_THREAD).saturating_sub(1);
            // Those that the host lets start do all the work.
            let start = |_| std::thread::Builder::new().spawn_scoped(scope, compare).ok();
            let others: Vec<_> = (0..others).map_while(start).collect();
            let own = compare();
            // Of one that is lost nobody knows what it looked at: all travels.
            let all = |_| self.extents.clone();
            let found = others.into_iter().flat_map(|other| other.join().unwrap_or_else(all));
            own.into_iter().chain(found).collect()
        });
        lacking.extend(self.given_up(copies));
        lacking
    }

    /// Adds what of a piece of an extent is to travel.
    fn compare(
        &self,
        copies: &Copies,
        piece: &Range<u64>,
        buffer: &mut [u8],
        lacking: &mut Vec<Range<u64>>,
    ) {
        let Some((object, offset)) = find(&self.places, piece.start) else { return };
        let pages = &mut buffer[..usize::try_from(piece.end - piece.start).unwrap_or(0)];
        match self.described[object].copied {
            Some(copied) if self.read(piece.start, pages).is_ok() => {
                let place = piece.start - offset;
                let different = copies.differ(copied, offset, pages);
                lacking.extend(different.map(|page| place + page.start..place + page.end));
            }
            _ => lacking.push(piece.clone()),
        }
    }

    /// Pages that the target has and that are no more: they read as zeros now.
    fn given_up<'a>(&'a self, copies: &'a Copies) -> impl Iterator<Item = Range<u64>> + 'a {
        let is_there = |place: u64| {
            let after = self.extents.partition_point(|extent| extent.start <= place);
            after.checked_sub(1).is_some_and(|at| place < self.extents[at].end)
        };
        let objects = self.described.iter().zip(&self.places);
        let copied = objects.filter_map(|(object, place)| Some((object, place, object.copied?)));
        let pages = copied.flat_map(|(object, place, copied)| {
            let offsets = copies.pages_of(copied).filter(|offset| *offset < object.bytes);
            offsets.map(move |offset| place + offset)
        });
        pages.filter(move |place| !is_there(*place)).map(|place| place..place + PAGE_BYTES)
    }

    /// Reads all of some pages; what is behind an object's end reads as zeros.
    pub(crate) fn read(&self, at: u64, into: &mut [u8]) -> Result<(), Errno> {
        match self.find(at).ok_or(Errno::FAULT)? {
            Found::Memory { host_pid, address } => GuestMemory::of(host_pid).read(address, into),
            Found::File(file, offset) => {
                let mut done = 0;
                while done < into.len() {
                    match pread(file, &mut into[done..], offset + done as u64)? {
                        0 => break,
                        more => done += more,
                    }
                }
                into[done..].fill(0);
                Ok(())
            }
        }
    }

    /// Where to read what has a place in an extent; all of the extent is there.
    pub(crate) fn find(&self, at: u64) -> Option<Found<'_>> {
        let (object, offset) = find(&self.places, at)?;
        if let Some(file) = &self.opened[object] {
            return Some(Found::File(file, offset));
        }
        let has_it = |shown: &&Shown| shown.object == object && shown.offsets.contains(&offset);
        let shown = self.shown.iter().find(has_it)?;
        let address = shown.address + (offset - shown.offsets.start);
        Some(Found::Memory { host_pid: shown.host_pid, address })
    }

    /// Describes a descriptor of what is shared; none if it is of something else.
    pub(crate) fn describe(
        &self,
        number: i32,
        fd: &OwnedFd,
        stat: &Stat,
    ) -> Result<Option<DescriptorKind>, Unmovable> {
        let flags = fcntl_getfl(fd)?;
        if let Some(pipe) = self.pipes.find(stat.st_ino).filter(|_| is_pipe(stat, flags)) {
            let (description, flags) = (self.description_of(fd)?, flags.bits());
            return Ok(Some(DescriptorKind::OwnPipe { pipe, description, flags }));
        }
        let is_socket = Unmounted::Sockets.has(stat.st_dev) && !flags.contains(OFlags::PATH);
        if let Some((pair, is_second)) = self.pairs.find(stat.st_ino).filter(|_| is_socket) {
            return Ok(Some(DescriptorKind::OwnPair { pair, is_second }));
        }
        if let Some(connection) = self.connections.find(stat.st_ino).filter(|_| is_socket) {
            return Ok(Some(DescriptorKind::OwnConnection { connection }));
        }
        if let Some(file) = self.files.find(fd, stat) {
            return Ok(Some(DescriptorKind::OwnFile { file }));
        }
        let Some(&object) = self.by_file.get(&super::sharers::key_of_file(stat)) else {
            return Ok(None);
        };
        if matches!(self.described[object as usize].kind, MemoryKind::Spread(_)) {
            // It stays at its home; what is mapped needs no descriptor.
            return Ok(None);
        }
        if flags.contains(OFlags::PATH) {
            // A kernel gives a process no handle that another one has opened.
            let what = "a handle (O_PATH) on memory that is mapped";
            return Err(Unmovable::Descriptor { fd: number, what });
        }
        let (description, flags) = (self.description_of(fd)?, flags.bits());
        let offset = rustix::fs::seek(fd, SeekFrom::Current(0))?;
        Ok(Some(DescriptorKind::Memory { object, description, flags, offset }))
    }

    /// Describes what stands for an object of another node, if that is an end of a pipe that is [joined](crate::moving::descriptors::joined_pipes).
    pub(crate) fn describe_joined(
        &self,
        placeholder: &OwnedFd,
        object: ObjectId,
    ) -> Result<Option<DescriptorKind>, Unmovable> {
        let Some((pipe, flags)) = self.pipes.find_object(object) else { return Ok(None) };
        let description = self.description_of(placeholder)?;
        Ok(Some(DescriptorKind::OwnPipe { pipe, description, flags }))
    }

    /// The connection that follows the processes, of those that were an object of another node to them so far.
    pub(crate) fn connection_to(&self, object: ObjectId) -> Option<u32> {
        self.connections.find_object(object)
    }

    /// The number of an open file description, the same for all who share it.
    pub(crate) fn description_of(&self, fd: &OwnedFd) -> Result<u32, Unmovable> {
        let mut descriptions = lock(&self.descriptions);
        match kcmp::search(&descriptions, |(known, _)| known.as_fd(), fd.as_fd()) {
            Ok(at) => Ok(descriptions[at].1),
            Err(place) => {
                let number = u32::try_from(descriptions.len()).map_err(|_| Unmovable::TooMany)?;
                descriptions.insert(place, (rustix::io::fcntl_dupfd_cloexec(fd, 0)?, number));
                Ok(number)
            }
        }
    }
}

/// Notes the seals, the owner and the mode of a file without a name.
fn note_rights(node: &Node, object: &mut MemoryObject, fd: &OwnedFd, stat: &Stat) {
    object.seals = fcntl_get_seals(fd).map_or(0, |seals| seals.bits());
    let [uid, gid] = [stat.st_uid, stat.st_gid].map(|id| id.checked_sub(node.ids_base));
    object.access = uid.zip(gid).map(|(uid, gid)| [uid, gid, stat.st_mode]);
}

/// Memory with the first `bytes` of a file, and holes for long runs of zeros: who reads pages must not wait for the tree.
fn copy_of(file: &OwnedFd, bytes: u64) -> Result<OwnedFd, Errno> {
    let copy = File::from(rustix::fs::memfd_create(c"image", MemfdFlags::CLOEXEC)?);
    rustix::fs::ftruncate(&copy, bytes)?;
    let (mut buffer, mut at) = (vec![0_u8; COMPARED_BYTES], 0_u64);
    while at < bytes {
        let read = pread(file, &mut buffer[..], at)?;
        if read == 0 {
            return Err(Errno::IO);
        }
        if buffer[..read].iter().any(|byte| *byte != 0) {
            copy.write_all_at(&buffer[..read], at).map_err(|_| Errno::NOMEM)?;
        }
        at += read as u64;
    }
    Ok(copy.into())
}

/// The whole pages of a file that hold anything, within a range.
pub(super) fn runs_of(file: &OwnedFd, range: Range<u64>) -> Result<Vec<Range<u64>>, Errno> {
    let (mut runs, mut at) = (Vec::new(), range.start);
    let end = range.end.next_multiple_of(PAGE_BYTES);
    while at < range.end {
        let start = match rustix::fs::seek(file, SeekFrom::Data(at)) {
            Ok(start) if start < end => start,
            Ok(_) | Err(Errno::NXIO) => break,
            Err(errno) => return Err(errno),
        };
        at = rustix::fs::seek(file, SeekFrom::Hole(start))?.next_multiple_of(PAGE_BYTES).min(end);
        runs.push(start & !(PAGE_BYTES - 1)..at);
    }
    Ok(runs)
}

/// Looks into the tree, which may wait for this runtime's threads: elsewhere.
async fn look_at_opened(
    node: &Arc<Node>,
    host_pids: BTreeSet<u32>,
    relays: Relays,
    departing: Arc<Departing>,
) -> Objects {
    let ours = node.clone();
    let looked = node.runtime.blocking(move || {
        let opened = Opened::by(&ours, &host_pids, &relays);
        let pipes = Pipes::of(&ours, &host_pids, &opened, &relays);
        let pairs = Pairs::of(&ours, &host_pids, &opened);
        let connections = Connections::of(&ours, &host_pids, &opened, &departing);
        let files = Files::of(&ours, &host_pids, &opened);
        let holders = Some(opened.holders).filter(|holders| holders.is_certain);
        Objects { pipes, pairs, connections, files, host_pids, holders, ..Objects::default() }
    });
    // Without an answer all stays at its home.
    looked.await.unwrap_or_default()
}

fn is_pipe(stat: &Stat, flags: OFlags) -> bool {
    Unmounted::Pipes.has(stat.st_dev) && !flags.contains(OFlags::PATH)
}

/// The object whose place holds an address, and the offset in it.
pub(super) fn find(places: &[u64], at: u64) -> Option<(usize, u64)> {
    let object = places.partition_point(|place| *place <= at).checked_sub(1)?;
    Some((object, at - places[object]))
}

/// Whether processes of other nodes have what is mapped open, or somebody is about to receive a descriptor of it.
pub(super) fn is_known_elsewhere(node: &Node, area: &Area) -> bool {
    is_open_elsewhere(node, area) || node.shared.was_sent(&key_of(area))
}

/// Whether processes of other nodes have what is mapped open.
pub(super) fn is_open_elsewhere(node: &Node, area: &Area) -> bool {
    let number = |hexadecimal: &str| u32::from_str_radix(hexadecimal, 16).ok();
    let device = area.device.split_once(':');
    let device = device.and_then(|(a, b)| Some(makedev(number(a)?, number(b)?))).unwrap_or(0);
    node.homes.has_same_file(device, area.inode)
}

/// What others could still come to stays, and who has it mapped.
fn refuse_names(node: &Node, host_pid: u32, area: &Area, is_hidden: bool) -> Result<(), Refusal> {
    if has_name(host_pid, area, is_hidden)? || is_known_elsewhere(node, area) {
        return Err(Refusal::SharedMemory { mapping: Refusal::text(&area.shown()) });
    }
    Ok(())
}

/// Whether what a frozen process has mapped has a name that is not hidden.
pub(super) fn has_name(host_pid: u32, area: &Area, is_hidden: bool) -> Result<bool, Refusal> {
    // sem_open(3) makes a file under another name than the one that it then gets.
    let is_listed = !is_hidden
        && area.name.starts_with(MEMORY_FOLDER)
        && is_named(host_pid, area.inode)
            .map_err(|errno| host(errno, "looking for names of shared memory"))?;
    let is_deleted = area.name.ends_with(b" (deleted)") && !area.is_segment();
    Ok(is_listed || !is_deleted && !is_hidden)
}

/// Whether a file has a name in the `/dev/shm` of a process.
fn is_named(host_pid: u32, inode: u64) -> Result<bool, Errno> {
    let names = std::fs::read_dir(format!("/proc/{host_pid}/root/dev/shm"));
    or_nothing(names.map(|names| names.flatten().any(|entry| entry.ino() == inode)))
}

/// What a mapping shows, without a size.
pub(super) fn object_of(area: &Area, kind: MemoryKind) -> MemoryObject {
    let (name, huge_shift) = (name_of(area), area.huge_shift());
    MemoryObject { name, huge_shift, kind, ..MemoryObject::default() }
}

/// The name that the memory has at the next node: for people, who see it in `/proc/PID/maps`.
pub(super) fn name_of(area: &Area) -> Vec<u8> {
    name_by(&area.name)
}

fn name_by(shown: &[u8]) -> Vec<u8> {
    let name = shown.trim_suffix(b" (deleted)").trim_prefix(b"/memfd:");
    name[..name.len().min(NAME_BYTES_MAX)].to_vec()
}

/// Which parts of a shared mapping have pages, whoever has touched them; from its start on.
async fn pages_of(frozen: &Frozen, address: u64, bytes: u64) -> Result<Vec<Range<u64>>, Refusal> {
    let swap = rustix::system::sysinfo();
    if swap.totalswap != swap.freeswap {
        // The kernel does not tell pages that are swapped out from none.
        if bytes > crate::host::memory_bytes() {
            return Err(mappings::exceeds_memory());
        }
        return Ok(std::iter::once(0..bytes).collect());
    }
    let (mut there, mut at): (Vec<Range<u64>>, u64) = (Vec::new(), 0);
    while at < bytes {
        let part = (bytes - at).min(PAGES_PER_SCRIPT * PAGE_BYTES);
        let pages = usize::try_from(part / PAGE_BYTES).unwrap_or(0);
        let mut script = Script::new();
        let vector = script.put(&vec![0; pages]);
        script.must("looking for shared pages", MINCORE, [address + at, part, vector, 0, 0, 0]);
        let outcome = frozen.run(&script).await?;
        for (page, byte) in (0_u64..).zip(outcome.bytes(vector, pages)) {
            let start = at + page * PAGE_BYTES;
            match there.last_mut() {
                _ if byte & 1 == 0 => {}
                Some(last) if last.end == start => last.end += PAGE_BYTES,
                _ => there.push(start..start + PAGE_BYTES),
            }
        }
        at += part;
    }
    Ok(there)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_cannot_be_looked_for_is_not_said_to_have_no_name() {
        dunix_linux::shortage::with_free_descriptors(0, || {
            assert_eq!(is_named(std::process::id(), 1), Err(Errno::MFILE));
        });
    }
}
