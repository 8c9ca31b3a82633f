//! Shared memory is copied to the target of a move while the processes still run (pre-copy): when they stand still, only what
//! they have written meanwhile travels.
//!
//! ```text
//! source: Node::precopy --- pages, round by round ---> target: Node::keep_precopy, a file of memory for each object
//!         freeze, Copies::differ --- the rest, with the package ---> Made::of goes on with these files
//!         the move is over, the stream ends ---------------------->  what nobody has taken is gone
//! ```
//! Invariant: of each page that has been sent the source knows the hash; any other page reads as zeros at the target.

use super::named::files_of;
use super::objects::object_of;
use super::segments::number_of;
use super::sharers::{FileKey, is_memory, key_of};
use crate::moving::Made;
use crate::moving::memory::mappings::shared_areas_of;
use crate::moving::memory::smaps::Area;
use crate::moving::pager::{Frames, Item};
use crate::moving::parked::script;
use crate::node::{Node, lock};
use bytes::{Bytes, BytesMut};
use dunix_ids::{NodeId, Pid};
use dunix_linux::Errno;
use dunix_linux::guest_memory::GuestMemory;
use dunix_linux::page_scan::PageScan;
use dunix_transport::{MeshStream, StreamReceiver, StreamSender};
use dunix_wire::Topic;
use dunix_wire::processes::pages::{PAGE_BYTES, WINDOW_BYTES};
use dunix_wire::processes::resident::{
    Copied, MemoryKind, MemoryObject, OBJECTS_MAX, PrecopyHeader, places_of,
};
use dunix_wire::processes::{MoveId, PageFrame, Refusal, StreamOpening};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_128;

/// What is less travels sooner than it is looked at twice.
const LEAST_BYTES: u64 = 1 << 20;
/// How often all is looked through, at most; each time finds what was written during the last.
const ROUNDS_MAX: u32 = 5;
/// Bytes that are sent together.
const BATCH_BYTES: usize = 256 << 10;
/// How long the target may take no bytes.
const SEND_WAIT: Duration = Duration::from_secs(10);
/// Most pre-copies that a node keeps.
const KEPT_MAX: usize = 64;
const PAGE: usize = 4096;

/// Memory that a move's target keeps as long as this lasts.
pub(crate) struct Precopy {
    pub(crate) copies: Arc<Copies>,
    /// That have been sent.
    pub(crate) bytes: u64,
    _stream: (StreamSender, StreamReceiver),
}

/// What the target has.
#[derive(Default, Debug)]
pub(crate) struct Copies {
    number: u64,
    objects: Vec<MemoryObject>,
    places: Vec<u64>,
    by_file: BTreeMap<FileKey, usize>,
    /// By place.
    pages: BTreeMap<u64, Page>,
}

#[derive(Clone, Copy, Debug)]
struct Page {
    hash: u128,
    /// In which it was looked at last.
    round: u32,
}

/// A part of an object, as a process has it mapped.
#[derive(Clone, Debug)]
struct Part {
    host_pid: u32,
    addresses: Range<u64>,
    place: u64,
}

impl Copies {
    /// What the target has of an object, if it can go on with that.
    pub(crate) fn of(&self, file: &FileKey, now: &MemoryObject) -> Option<Copied> {
        let at = *self.by_file.get(file)?;
        let is_same = match (&self.objects[at].kind, &now.kind) {
            (MemoryKind::Anonymous, MemoryKind::Anonymous) => true,
            (MemoryKind::File(then), MemoryKind::File(now)) => {
                (then.mode, then.uid, then.gid) == (now.mode, now.uid, now.gid)
            }
            _ => false,
        };
        let object = u32::try_from(at).ok()?;
        is_same.then_some(Copied { precopy: self.number, object })
    }

    /// Which of these pages, from an offset in an object on, the target has otherwise.
    pub(super) fn differ<'a>(
        &'a self,
        copied: Copied,
        offset: u64,
        pages: &'a [u8],
    ) -> impl Iterator<Item = Range<u64>> + 'a {
        let at = copied.object as usize;
        let (place, bytes) = (self.places[at], self.objects[at].bytes);
        // It may have grown since, into the places of the next one.
        let known = move |offset| self.pages.get(&(place + offset)).filter(|_| offset < bytes);
        let pages = pages.chunks(PAGE).zip((offset..).step_by(PAGE));
        let is_other = move |&(page, offset): &(&[u8], u64)| match known(offset) {
            Some(known) => known.hash != xxh3_128(page),
            None => *page != [0; PAGE],
        };
        pages.filter(is_other).map(|(_, offset)| offset..offset + PAGE_BYTES)
    }

    /// The offsets in an object of all pages that the target has.
    pub(super) fn pages_of(&self, copied: Copied) -> impl Iterator<Item = u64> + '_ {
        let at = copied.object as usize;
        let (start, bytes) = (self.places[at], self.objects[at].bytes);
        self.pages.range(start..start + bytes).map(move |(place, _)| place - start)
    }

    /// Sends what differs from what the target has, and returns how many bytes that were. What has ended or is mapped no more is passed
    /// over.
    fn run_round(
        &mut self,
        round: u32,
        parts: &[Part],
        mut send: impl FnMut(Bytes) -> Result<(), Errno>,
    ) -> Result<u64, Errno> {
        let (mut batch, mut sent) = (BytesMut::new(), 0);
        let mut buffer = vec![0; usize::try_from(WINDOW_BYTES).unwrap_or(PAGE)];
        for Part { host_pid, addresses, place } in parts {
            let memory = GuestMemory::of(*host_pid);
            for window in pages_in(*host_pid, addresses.clone()).into_iter().flat_map(windows) {
                let (at, pages) = (place + (window.start - addresses.start), bytes_of(&window));
                let pages = &mut buffer[..pages];
                if self.is_done(at, pages.len(), round) || memory.read(window.start, pages).is_err()
                {
                    continue;
                }
                for changed in self.note(at, pages, round) {
                    let bytes = bytes_of(&(at..changed.start))..bytes_of(&(at..changed.end));
                    batch.extend_from_slice(&PageFrame::Pages(changed).encode());
                    batch.extend_from_slice(&pages[bytes]);
                }
                if batch.len() >= BATCH_BYTES {
                    sent += batch.len() as u64;
                    send(batch.split().freeze())?;
                }
            }
        }
        sent += batch.len() as u64;
        send(batch.freeze())?;
        Ok(sent)
    }

    /// Whether another process has shown all of these pages in this round.
    fn is_done(&self, at: u64, bytes: usize, round: u32) -> bool {
        let known = self.pages.range(at..at + bytes as u64);
        known.filter(|(_, page)| page.round == round).count() == bytes / PAGE
    }

    /// Notes what pages are now; returns the runs of those that are to be sent.
    fn note(&mut self, at: u64, pages: &[u8], round: u32) -> Vec<Range<u64>> {
        let mut changed: Vec<Range<u64>> = Vec::new();
        for (page, at) in pages.chunks(PAGE).zip((at..).step_by(PAGE)) {
            let hash = xxh3_128(page);
            let is_there = match self.pages.insert(at, Page { hash, round }) {
                Some(before) => before.hash == hash,
                None => *page == [0; PAGE],
            };
            match changed.last_mut() {
                _ if is_there => {}
                Some(last) if last.end == at => last.end += PAGE_BYTES,
                _ => changed.push(at..at + PAGE_BYTES),
            }
        }
        changed
    }
}

fn bytes_of(range: &Range<u64>) -> usize {
    usize::try_from(range.end - range.start).unwrap_or(usize::MAX)
}

/// Cuts a run of pages into what one frame may carry.
fn windows(run: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let step = usize::try_from(WINDOW_BYTES).unwrap_or(PAGE);
    run.clone().step_by(step).map(move |start| start..run.end.min(start + WINDOW_BYTES))
}

/// A shared mapping of a process, and how many bytes of it there are.
struct Mapped {
    host_pid: u32,
    area: Area,
    held_bytes: u64,
}

/// All that these processes share, but for segments, which get their numbers when they arrive.
fn mapped_by(host_pids: Vec<u32>) -> Vec<Mapped> {
    let mut mapped = Vec::new();
    for host_pid in host_pids {
        let areas = shared_areas_of(host_pid).unwrap_or_default().into_iter();
        for area in areas.filter(|area| is_memory(area) && number_of(area).is_none()) {
            let pages = pages_in(host_pid, area.start..area.end);
            let held_bytes = pages.iter().map(|run| run.end - run.start).sum();
            mapped.push(Mapped { host_pid, area, held_bytes });
        }
    }
    mapped
}

/// The pages that a process has touched of what it maps there; none if it has ended.
fn pages_in(host_pid: u32, addresses: Range<u64>) -> Vec<Range<u64>> {
    let mut runs = Vec::new();
    let scan = PageScan::of(host_pid).map(PageScan::with_files);
    let _ = scan.and_then(|scan| scan.own_pages(addresses, &mut runs));
    runs
}

/// What processes share that is worth it, and where it is mapped; with the bytes that it holds.
async fn look(node: &Arc<Node>, host_pids: Vec<u32>) -> Option<(Copies, Vec<Part>, u64)> {
    let mut mapped = node.runtime.spawn_blocking(move || mapped_by(host_pids)).await.ok()?;
    mapped.retain(|mapped| node.shared.replica_of(&key_of(&mapped.area)).is_none());
    if mapped.is_empty() {
        return None;
    }
    let files: BTreeSet<FileKey> = mapped.iter().map(|mapped| key_of(&mapped.area)).collect();
    let named: BTreeMap<FileKey, _> = files_of(node, files).await.ok()?.into_iter().collect();
    let number = node.with(|state, _| state.fresh_number());
    let (mut copies, mut held) = (Copies { number, ..Copies::default() }, Vec::new());
    for Mapped { area, held_bytes, .. } in &mapped {
        let (key, objects) = (key_of(area), &mut copies.objects);
        let at = *copies.by_file.entry(key.clone()).or_insert(objects.len());
        if at == objects.len() {
            let file = named.get(&key).filter(|file| !file.names.is_empty());
            let kind = file.map_or(MemoryKind::Anonymous, |file| MemoryKind::File(file.clone()));
            objects.push(object_of(area, kind));
            held.push(0);
        }
        let end = area.offset + (area.end - area.start);
        objects[at].bytes = objects[at].bytes.max(end);
        held[at] = u64::max(held[at], *held_bytes);
    }
    copies.places = places_of(&copies.objects).filter(|places| places.len() <= OBJECTS_MAX)?;
    let part = |Mapped { host_pid, area, .. }| {
        let place = copies.places[copies.by_file[&key_of(&area)]] + area.offset;
        Part { host_pid, addresses: area.start..area.end, place }
    };
    let parts = mapped.into_iter().map(part).collect();
    let held = held.iter().sum();
    (held >= LEAST_BYTES).then_some((copies, parts, held))
}

impl Node {
    /// Copies what processes share to the target of their move, which is begun; none if there is little, or the target does not take it:
    /// then all travels while they stand still.
    pub(crate) async fn precopy(
        self: &Arc<Node>,
        id: MoveId,
        pids: &[Pid],
        to: NodeId,
    ) -> Option<Precopy> {
        let mesh = self.mesh.as_ref()?;
        let host_pids = self.look(|state| pids.iter().filter_map(|p| state.host_pid(*p)).collect());
        let (mut copies, parts, held_bytes) = look(self, host_pids).await?;
        let (number, objects) = (copies.number, copies.objects.clone());
        let opening = StreamOpening::Precopy(PrecopyHeader { number, held_bytes, objects });
        let stream = mesh.open_stream(to, Topic::Processes, dunix_wire::encode(&opening)).await;
        let (mut sender, receiver) = stream.ok()?.split();
        let node = self.clone();
        let copying = self.runtime.spawn_blocking(move || {
            let mut send = |bytes| {
                let postponed = node.with(|state, now| state.moves.machine().postpone(now, id));
                postponed.map_err(|_| Errno::CANCELED)?;
                let sent = tokio::time::timeout(SEND_WAIT, sender.send(bytes));
                node.runtime.block_on(sent).ok().and_then(Result::ok).ok_or(Errno::PIPE)
            };
            let (mut last, mut all) = (held_bytes, 0);
            for round in 1..=ROUNDS_MAX {
                let sent = copies.run_round(round, &parts, &mut send)?;
                all += sent;
                // Who writes as fast as it travels is not caught up with.
                if sent < LEAST_BYTES || (round > 1 && sent > last / 2) {
                    break;
                }
                last = sent;
            }
            let drained = tokio::time::timeout(SEND_WAIT, sender.drained());
            node.runtime.block_on(drained).ok().and_then(Result::ok).ok_or(Errno::PIPE)?;
            Ok::<_, Errno>((copies, all, sender))
        });
        match copying.await.ok()? {
            Ok((copies, bytes, sender)) => {
                Some(Precopy { copies: Arc::new(copies), bytes, _stream: (sender, receiver) })
            }
            Err(error) => {
                tracing::debug!(node = %self.id, %id, %error, "shared memory is not copied ahead");
                None
            }
        }
    }

    /// Keeps what a peer copies ahead of a move, as long as it has the stream open.
    pub(crate) async fn keep_precopy(
        self: Arc<Node>,
        from: NodeId,
        header: PrecopyHeader,
        stream: MeshStream,
    ) {
        let name = (from, header.number);
        let kept = self.take_precopy(name, header, stream).await;
        lock(&self.precopies).remove(&name);
        if let Err(refusal) = kept {
            tracing::debug!(node = %self.id, %from, %refusal, "shared memory is not taken ahead");
        }
    }

    async fn take_precopy(
        self: &Arc<Node>,
        name: (NodeId, u64),
        header: PrecopyHeader,
        mut stream: MeshStream,
    ) -> Result<(), Refusal> {
        let PrecopyHeader { held_bytes, objects, .. } = header;
        if objects.iter().any(|object| object.is_segment() || object.copied.is_some()) {
            return Err(Refusal::Protocol);
        }
        let mut room = Some(self.hold_room(held_bytes)?);
        let made = Arc::new(Made::of(self, name.0, &objects).await?);
        {
            let mut precopies = lock(&self.precopies);
            if precopies.len() >= KEPT_MAX {
                return Err(Refusal::TooManyMoves);
            }
            precopies.insert(name, made.clone());
        }
        let (mut frames, mut items, mut came) = (Frames::default(), Vec::new(), 0);
        while let Some(chunk) = stream.recv().await {
            let bytes = chunk.len();
            frames.take(chunk, &mut items).map_err(|_| Refusal::Protocol)?;
            for item in items.drain(..) {
                let Item::Pages(at, pages) = item else { return Err(Refusal::Protocol) };
                let written = made.write(at, &pages);
                written.map_err(|errno| script::host(errno, "writing shared memory"))?;
            }
            stream.consumed(bytes);
            came += bytes as u64;
            // From then on it is among what is not free.
            room = room.filter(|_| came < held_bytes);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGES: usize = 40;

    /// Sends rounds of this process's own memory; what the target would have then.
    #[test]
    fn only_what_was_written_is_sent_again() {
        let (bytes, own) = (PAGES * PAGE, std::process::id());
        // Else a write would bring its neighbours, too.
        rustix::thread::disable_transparent_huge_pages(true).unwrap();
        // So much is always mapped afresh: nobody has touched it.
        let fresh = vec![0_u8; 64 << 20];
        let start = (fresh.as_ptr() as u64).next_multiple_of(PAGE_BYTES);
        let memory = GuestMemory::of(own);
        let write = |page: usize, byte: u8| {
            memory.write(start + (page * PAGE) as u64 + 7, &[byte]).unwrap();
        };
        (0..PAGES - 2).for_each(|page| write(page, 1));
        write(5, 0);
        let object = |bytes| MemoryObject { bytes, ..MemoryObject::default() };
        let objects = vec![object(PAGE_BYTES), object(bytes as u64)];
        let places = places_of(&objects).unwrap();
        let addresses = start..start + bytes as u64;
        let part = Part { host_pid: own, addresses, place: places[1] };
        let mut copies = Copies { objects, places: places.clone(), ..Copies::default() };
        let mut run = |round| {
            let (mut sent, mut frames) = (Vec::new(), Frames::default());
            let parts = [part.clone(), part.clone()];
            let ran = copies.run_round(round, &parts, |bytes| {
                frames.take(bytes, &mut sent).map_err(|_| Errno::PROTO)
            });
            ran.unwrap();
            let pages = sent.into_iter().flat_map(|item| {
                let Item::Pages(at, pages) = item else { panic!("{item:?}") };
                assert!(pages.chunks(PAGE).all(|page| page[7] == u8::try_from(round).unwrap()));
                (at - places[1]) / PAGE_BYTES..(at - places[1] + pages.len() as u64) / PAGE_BYTES
            });
            pages.collect::<Vec<u64>>()
        };
        // One that was never written is not there, and one that is zero again is there as such.
        assert_eq!(run(1), (0..38).filter(|page| *page != 5).collect::<Vec<u64>>());
        write(3, 2);
        write(39, 2);
        assert_eq!(run(2), [3, 39]);
        write(4, 9);
        let copied = Copied { precopy: 0, object: 1 };
        let mut now = vec![0; bytes];
        memory.read(start, &mut now).unwrap();
        let offset = 4 * PAGE_BYTES;
        assert_eq!(copies.differ(copied, 0, &now).count(), 1, "zeros need not be sent");
        now[38 * PAGE] = 1;
        let different: Vec<_> = copies.differ(copied, 0, &now).collect();
        assert_eq!(different, [offset..offset + PAGE_BYTES, 38 * PAGE_BYTES..39 * PAGE_BYTES]);
        assert_eq!(copies.pages_of(copied).count(), PAGES - 1);
        let grown =
            copies.differ(Copied { object: 0, ..copied }, places[1] - places[0], &now[..PAGE]);
        assert_eq!(grown.count(), 1, "the target has these bytes of another object only");
    }
}
