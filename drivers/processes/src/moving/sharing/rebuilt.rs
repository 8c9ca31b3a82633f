//! Shared memory, pipes, socket pairs, connections and files that have come from another node: the same for all who arrive with them.

use super::named::Unnamed;
use super::objects::{find, runs_of};
use super::segments::{Segment, names_of};
use crate::moving::descriptors::connections::{Begin, MadeConnection};
use crate::moving::descriptors::files::OpenedFiles;
use crate::moving::descriptors::pipes::MadePipe;
use crate::moving::descriptors::socket_pairs::MadePair;
use crate::moving::parked::script::host;
use crate::node::{Node, lock};
use crate::remote::{PendingRelay, Relay, StandsFor, set_flags};
use crate::shared::{Replica, Shown};
use dunix_ids::{NodeId, Pid};
use dunix_linux::guest_memory::GuestMemory;
use dunix_linux::{Errno, huge_pages};
use dunix_wire::processes::pages::PAGE_BYTES;
use dunix_wire::processes::resident::{
    Backing, CONNECTIONS_MAX, Common, Copied, FILES_MAX, Mapping, MemoryKind, MemoryObject,
    OBJECTS_MAX, PAIRS_MAX, PIPES_MAX, places_of,
};
use dunix_wire::processes::{Refusal, SharedName};
use rustix::fs::{
    Gid, MemfdFlags, Mode, OFlags, SealFlags, SeekFrom, Uid, fcntl_add_seals, fstat, ftruncate,
};
use rustix::io::pwrite;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CString;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::{Arc, Mutex};
use tokio::task::JoinSet;

/// Bytes of a block of stat(2).
const BLOCK_BYTES: u64 = 512;
/// How much the kernel maps around a page that is touched, at least where it has not been told otherwise.
const AROUND_BYTES: usize = 64 << 10;

/// What an image's processes share.
#[derive(Default)]
pub(crate) struct Made {
    pieces: Vec<Piece>,
    described: Vec<MemoryObject>,
    places: Vec<u64>,
    pipes: Mutex<Vec<MadePipe>>,
    pairs: Mutex<Vec<MadePair>>,
    connections: Mutex<Vec<MadeConnection>>,
    /// Relays, until the processes live here.
    relays: Mutex<Vec<PendingRelay>>,
    /// Connections of this node that are the processes' again then.
    at_home: Mutex<Vec<u64>>,
    pub(crate) files: OpenedFiles,
    /// Open file descriptions that have been given to somebody.
    descriptions: Mutex<BTreeMap<u32, OwnedFd>>,
    /// Those objects that are to be found by names.
    unnamed: Mutex<BTreeMap<u32, Unnamed>>,
    copied_bytes: u64,
    /// How much more may be written to the objects, if nobody vouches for that.
    room_bytes: Mutex<Option<u64>>,
    /// Objects whose pages a process has been [shown](Made::show).
    shown: Mutex<BTreeSet<u32>>,
}

impl Made {
    /// Makes what the first process's image says that all have.
    ///
    /// # Errors
    /// [`Refusal::Protocol`], or what the host says.
    pub(crate) async fn make(
        node: &Arc<Node>,
        from: NodeId,
        common: &Common,
    ) -> Result<Made, Refusal> {
        let Common { objects, pipes, pairs, connections, files } = common;
        let is_too_much = pipes.len() > PIPES_MAX
            || pairs.len() > PAIRS_MAX
            || connections.len() > CONNECTIONS_MAX
            || files.len() > FILES_MAX;
        if is_too_much {
            return Err(Refusal::Protocol);
        }
        let pipes = pipes.iter().map(|pipe| MadePipe::make(node, pipe));
        let pipes = pipes.collect::<Result<Vec<_>, _>>().map_err(|e| host(e, "making a pipe"))?;
        let (pipes, relays): (Vec<_>, Vec<_>) = pipes.into_iter().unzip();
        let mut relays: Vec<PendingRelay> = relays.into_iter().flatten().collect();
        let pairs = pairs.iter().map(|pair| MadePair::make(node, pair));
        let pairs = pairs.collect::<Result<Vec<_>, _>>().map_err(|e| host(e, "pairing sockets"))?;
        let (mut made, mut at_home) = (Vec::new(), Vec::new());
        for connection in connections {
            let connection = MadeConnection::make(node, connection, StandsFor::Connection);
            let (connection, begin) =
                connection.map_err(|e| host(e, "making a connection's end"))?;
            made.push(connection);
            match begin {
                Begin::Relay(relay) => relays.push(relay),
                Begin::AtHome(socket) => at_home.push(socket),
            }
        }
        Ok(Made {
            pipes: Mutex::new(pipes),
            pairs: Mutex::new(pairs),
            connections: Mutex::new(made),
            relays: Mutex::new(relays),
            at_home: Mutex::new(at_home),
            files: OpenedFiles::new(files),
            ..Made::of(node, from, objects).await?
        })
    }

    /// Makes memory as a peer describes it; what it has been [sent](super::precopy) of it is there already.
    ///
    /// # Errors
    /// As [`Made::make`].
    pub(super) async fn of(
        node: &Arc<Node>,
        from: NodeId,
        objects: &[MemoryObject],
    ) -> Result<Made, Refusal> {
        let places = places_of(objects).filter(|places| places.len() <= OBJECTS_MAX);
        let mut shifts = objects.iter().filter_map(|object| object.huge_shift);
        let are_known = shifts.all(|shift| huge_pages::SHIFTS.contains(&shift));
        let places = places.filter(|_| are_known).ok_or(Refusal::Protocol)?;
        let mut made = Made { places, described: objects.to_vec(), ..Made::default() };
        for (object, at) in objects.iter().zip(0..) {
            let piece = match (&object.kind, object.copied) {
                (_, Some(copied)) => made.take_copied(node, from, at, copied),
                (MemoryKind::Anonymous, None) => make_one(object).map(Piece::File),
                (MemoryKind::File(file), None) => {
                    Unnamed::make(node, file).await.map(|(file, unnamed)| {
                        lock(&made.unnamed).insert(at, unnamed);
                        Piece::File(file)
                    })
                }
                (MemoryKind::Segment(segment), None) => {
                    Segment::make(node, segment, object.bytes).await.map(Piece::Segment)
                }
                (MemoryKind::Spread(id), None) => {
                    let joined = node.shared.join(*id, &object.name, object.bytes).await;
                    joined.map(Piece::Spread)
                }
            };
            let sized = piece
                .and_then(|piece| piece.with_size(object.bytes)?.with_access(node, object.access));
            made.pieces.push(sized.map_err(|errno| host(errno, "making shared memory"))?);
        }
        Ok(made)
    }

    /// Goes on with a file that has been copied ahead.
    fn take_copied(
        &mut self,
        node: &Node,
        from: NodeId,
        object: u32,
        Copied { precopy, object: there }: Copied,
    ) -> Result<Piece, Errno> {
        let known = lock(&node.precopies).get(&(from, precopy)).cloned().ok_or(Errno::STALE)?;
        let Some(Piece::File(file)) = known.pieces.get(there as usize) else {
            return Err(Errno::PROTO);
        };
        let unnamed = lock(&known.unnamed).remove(&there);
        match (&self.described[object as usize].kind, unnamed) {
            (MemoryKind::Anonymous, None) => {}
            (MemoryKind::File(file), Some(unnamed)) => {
                lock(&self.unnamed).insert(object, unnamed.renamed(file)?);
            }
            _ => return Err(Errno::PROTO),
        }
        self.copied_bytes += u64::try_from(fstat(file)?.st_blocks).unwrap_or(0) * BLOCK_BYTES;
        Ok(Piece::File(rustix::io::fcntl_dupfd_cloexec(file, 0)?))
    }

    /// Has writes fail with `ENOMEM` beyond so many bytes. Huge pages have a limit of their own.
    pub(crate) fn limited_to(self, bytes: u64) -> Made {
        Made { room_bytes: Mutex::new(Some(bytes)), ..self }
    }

    /// Bytes that were here before the processes' image came.
    pub(crate) fn copied_bytes(&self) -> u64 {
        self.copied_bytes
    }

    /// Has the first process that maps an object find its pages, so that the kernel tells by its page table where there are any: the
    /// next move copies these ahead.
    pub(crate) fn show(&self, host_pid: u32, mappings: &[Mapping]) {
        let memory = GuestMemory::of(host_pid);
        for Mapping { start, end, backing, .. } in mappings {
            let Backing::Object { object, offset, .. } = backing else { continue };
            let Some(Piece::File(file)) = self.pieces.get(*object as usize) else { continue };
            if !lock(&self.shown).insert(*object) {
                continue;
            }
            let runs = runs_of(file, *offset..offset + (end - start)).unwrap_or_default();
            for run in runs {
                for at in run.step_by(AROUND_BYTES) {
                    // One that has ended shows nothing to anybody.
                    let _ = memory.read_some(start + (at - offset), &mut [0]);
                }
            }
        }
    }

    /// Where a process has mapped what several nodes use.
    pub(crate) fn spread_in(&self, mappings: &[Mapping]) -> Vec<Shown> {
        let shown = mappings.iter().filter_map(|mapping| {
            let Backing::Object { object, offset, .. } = mapping.backing else { return None };
            let Piece::Spread(replica) = self.pieces.get(object as usize)? else { return None };
            let (address, bytes) = (mapping.start, mapping.end - mapping.start);
            Some(Shown { replica: replica.clone(), address, offset, bytes })
        });
        shown.collect()
    }

    /// Has those be found by their names that have some.
    pub(crate) async fn publish(&self) {
        for piece in &self.pieces {
            if let Piece::Segment(segment) = piece
                && let Err(error) = segment.publish()
            {
                tracing::warn!(%error, id = segment.id(), "a segment has not got its owner back");
            }
        }
        let unnamed = std::mem::take(&mut *lock(&self.unnamed));
        let mut publishing: JoinSet<()> = unnamed.into_values().map(Unnamed::publish).collect();
        while publishing.join_next().await.is_some() {}
    }

    /// The names by which other nodes find its segments.
    pub(crate) fn segment_names(&self) -> BTreeSet<SharedName> {
        let segments = self.described.iter().filter_map(|object| match &object.kind {
            MemoryKind::Segment(segment) => Some(segment),
            _ => None,
        });
        segments.flat_map(names_of).collect()
    }

    /// The number of an object that is a segment.
    pub(crate) fn segment(&self, object: u32) -> Option<i32> {
        match self.pieces.get(object as usize)? {
            Piece::Segment(segment) => Some(segment.id()),
            Piece::File(_) | Piece::Spread(_) => None,
        }
    }

    /// How many there are.
    pub(crate) fn count(&self) -> usize {
        self.pieces.len()
    }

    /// Puts what travelled for a place.
    ///
    /// # Errors
    /// [`Errno::PROTO`] for a place that no object has, or what the host says.
    pub(crate) fn write(&self, at: u64, mut bytes: &[u8]) -> Result<(), Errno> {
        let (object, mut offset) = find(&self.places, at).ok_or(Errno::PROTO)?;
        let described = &self.described[object];
        // shmget(2) gives whole pages.
        let unit = if described.is_segment() { PAGE_BYTES } else { 1 };
        let end = described.bytes.checked_next_multiple_of(unit).ok_or(Errno::PROTO)?;
        if offset >= end {
            return Err(Errno::PROTO);
        }
        bytes = &bytes[..bytes.len().min(usize::try_from(end - offset).unwrap_or(usize::MAX))];
        let file = match &self.pieces[object] {
            Piece::File(file) => file,
            Piece::Segment(segment) => return segment.write(offset, bytes),
            Piece::Spread(_) => return Err(Errno::PROTO),
        };
        if let Some(shift) = self.described[object].huge_shift {
            return huge_pages::write_at(file.as_fd(), shift, offset, bytes);
        }
        if let Some(room) = lock(&self.room_bytes).as_mut() {
            *room = room.checked_sub(bytes.len() as u64).ok_or(Errno::NOMEM)?;
        }
        while !bytes.is_empty() {
            let written = pwrite(file, bytes, offset)?;
            (bytes, offset) = (&bytes[written..], offset + written as u64);
        }
        Ok(())
    }

    /// Opens an object for a mapping.
    pub(crate) fn open(&self, object: u32, is_writable: bool) -> Result<OwnedFd, Errno> {
        self.open_for(object, if is_writable { OFlags::RDWR } else { OFlags::RDONLY })
    }

    fn open_for(&self, object: u32, access: OFlags) -> Result<OwnedFd, Errno> {
        let file = match self.pieces.get(object as usize) {
            Some(Piece::File(file)) => file,
            Some(Piece::Spread(replica)) => return replica.open(),
            _ => return Err(Errno::PROTO),
        };
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        rustix::fs::open(path, access | OFlags::CLOEXEC, Mode::empty())
    }

    /// A descriptor of an open file description, which all who share it get.
    pub(crate) fn descriptor(
        &self,
        (object, description): (u32, u32),
        flags: u32,
        offset: u64,
    ) -> Result<OwnedFd, Errno> {
        self.described_as(description, || {
            let opened = self.open_for(object, OFlags::from_bits_retain(flags) & OFlags::RWMODE)?;
            rustix::fs::seek(&opened, SeekFrom::Start(offset))?;
            set_flags(&opened, flags)?;
            Ok(opened)
        })
    }

    /// The same of a pipe's end.
    pub(crate) fn pipe_end(
        &self,
        (pipe, description): (u32, u32),
        flags: u32,
    ) -> Result<OwnedFd, Errno> {
        self.described_as(description, || {
            lock(&self.pipes).get(pipe as usize).ok_or(Errno::PROTO)?.open(flags)
        })
    }

    /// A socket of a pair.
    pub(crate) fn paired_socket(&self, pair: u32, is_second: bool) -> Result<OwnedFd, Errno> {
        lock(&self.pairs).get(pair as usize).ok_or(Errno::PROTO)?.end(is_second)
    }

    /// The processes' end of a connection, and what brings its bytes.
    pub(crate) fn connection(
        &self,
        connection: u32,
    ) -> Result<(OwnedFd, Option<Arc<Relay>>), Errno> {
        let connections = lock(&self.connections);
        let connection = connections.get(connection as usize).ok_or(Errno::PROTO)?;
        Ok((connection.open()?, connection.relay.clone()))
    }

    /// What carries on what is written to a pipe.
    pub(crate) fn relay_of(&self, pipe: u32) -> Option<Arc<Relay>> {
        lock(&self.pipes).get(pipe as usize)?.relay.clone()
    }

    /// The processes live here, this one among them: their relays go on.
    pub(crate) fn start_relays(&self, node: &Arc<Node>, pid: Pid) {
        let relays = std::mem::take(&mut *lock(&self.relays));
        node.start_relays(pid, relays);
        let at_home = std::mem::take(&mut *lock(&self.at_home));
        at_home.into_iter().for_each(|socket| node.homes.came_home(socket));
    }

    /// The same of a file that has been opened for all who share it.
    pub(crate) fn file(&self, file: u32) -> Result<OwnedFd, Errno> {
        self.files.get(file)
    }

    /// A descriptor of the description with a number, which is made for the first who asks.
    pub(crate) fn described_as(
        &self,
        number: u32,
        make: impl FnOnce() -> Result<OwnedFd, Errno>,
    ) -> Result<OwnedFd, Errno> {
        let mut descriptions = lock(&self.descriptions);
        if let Some(known) = descriptions.get(&number) {
            return rustix::io::fcntl_dupfd_cloexec(known, 0);
        }
        let made = make()?;
        let given = rustix::io::fcntl_dupfd_cloexec(&made, 0)?;
        descriptions.insert(number, made);
        Ok(given)
    }

    /// All have what they share: seals what was sealed, and lets go of pipes and files, which are theirs alone.
    pub(crate) fn seal(&self) -> Result<(), Refusal> {
        lock(&self.pipes).clear();
        lock(&self.pairs).clear();
        lock(&self.connections).clear();
        lock(&self.descriptions).clear();
        self.files.let_go();
        for (piece, object) in self.pieces.iter().zip(&self.described) {
            let seals = SealFlags::from_bits_retain(object.seals);
            if let Piece::File(file) = piece
                && !seals.is_empty()
            {
                let sealing = |errno| host(errno, "sealing memory");
                if seals.contains(SealFlags::EXEC) && !seals.contains(SealFlags::WRITE) {
                    // As by `MFD_NOEXEC_SEAL`: this seal keeps everybody from writing to what can be executed.
                    narrow_mode(file, 0o666).map_err(sealing)?;
                }
                fcntl_add_seals(file, seals).map_err(sealing)?;
            }
        }
        Ok(())
    }
}

/// One object as it is here.
enum Piece {
    File(OwnedFd),
    Segment(Segment),
    /// Its pages come when they are used.
    Spread(Arc<Replica>),
}

impl Piece {
    fn with_size(self, bytes: u64) -> Result<Piece, Errno> {
        if let Piece::File(file) = &self {
            ftruncate(file, bytes)?;
        }
        Ok(self)
    }

    fn with_access(self, node: &Node, access: Option<[u32; 3]>) -> Result<Piece, Errno> {
        if let (Piece::File(file), Some([uid, gid, mode])) = (&self, access) {
            let (uid, gid) = (Uid::from_raw(node.own_id(uid)?), Gid::from_raw(node.own_id(gid)?));
            narrow_mode(file, mode)?;
            rustix::fs::fchown(file, Some(uid), Some(gid))?;
        }
        Ok(self)
    }
}

/// Takes all bits but these from a file's mode. None is added: no set-id bit, nor one that this host withholds (`vm.memfd_noexec`).
fn narrow_mode(file: &OwnedFd, kept: u32) -> Result<(), Errno> {
    rustix::fs::fchmod(file, Mode::from_raw_mode(fstat(file)?.st_mode & kept & 0o777))
}

fn make_one(object: &MemoryObject) -> Result<OwnedFd, Errno> {
    let name = CString::new(object.name.as_slice()).map_err(|_| Errno::PROTO)?;
    let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
    let huge = object.huge_shift.map_or(MemfdFlags::empty(), huge_pages::memfd_flags);
    rustix::fs::memfd_create(name, flags | huge)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::io::pread;

    fn object(bytes: u64, name: &str, seals: u32) -> MemoryObject {
        MemoryObject { bytes, name: name.into(), seals, ..MemoryObject::default() }
    }

    fn made(described: &[MemoryObject]) -> Made {
        let piece = |object: &MemoryObject| {
            Piece::File(make_one(object).unwrap()).with_size(object.bytes).unwrap()
        };
        let pieces = described.iter().map(piece).collect();
        let places = places_of(described).unwrap();
        Made { pieces, described: described.to_vec(), places, ..Made::default() }
    }

    #[test]
    fn what_is_written_at_a_place_is_in_its_object() {
        let described = [object(32, "a", 0), object(8192, "b", SealFlags::WRITE.bits())];
        let places = places_of(&described).unwrap();
        let made = made(&described);
        made.write(places[0], &[1; 4096]).unwrap();
        made.write(places[1] + 4096, &[2; 4096]).unwrap();
        assert_eq!(made.write(places[1] + 8192, &[3; 4096]), Err(Errno::PROTO));
        assert_eq!(made.write(0, &[3]), Err(Errno::PROTO));
        made.seal().unwrap();
        assert_eq!(made.write(places[1], &[3]), Err(Errno::PERM));
        let mut bytes = [0; 4097];
        assert_eq!(pread(made.open(0, false).unwrap(), &mut bytes, 0), Ok(32));
        assert_eq!(pread(made.open(1, false).unwrap(), &mut bytes, 4095), Ok(4097));
        assert_eq!((bytes[0], bytes[1]), (0, 2));
    }

    #[test]
    fn an_image_fills_no_more_than_there_is_room_for() {
        let made = made(&[object(8192, "a", 0)]).limited_to(4096);
        assert_eq!(made.write(made.places[0], &[1; 4096]), Ok(()));
        assert_eq!(made.write(made.places[0] + 4096, &[1; 4096]), Err(Errno::NOMEM));
    }

    #[test]
    fn a_description_is_one_for_all() {
        let made = made(&[object(4096, "a", 0)]);
        let of = |description| made.descriptor((0, description), OFlags::RDWR.bits(), 7).unwrap();
        let (one, same, other) = (of(0), of(0), of(1));
        rustix::fs::seek(&one, SeekFrom::Start(99)).unwrap();
        let at = |fd: &OwnedFd| rustix::fs::seek(fd, SeekFrom::Current(0)).unwrap();
        assert_eq!((at(&same), at(&other)), (99, 7));
    }
}
