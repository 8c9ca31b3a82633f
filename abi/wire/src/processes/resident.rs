//! A running process as it lies in a host: what [`Package::image`](super::moving::Package) holds.
//!
//! Owns: mappings, threads and what the kernel keeps for a process. Refuses: pages, which flow on a
//! stream ([`PagesHeader`](super::PagesHeader)), and what the process table knows ([`ProcessRecord`](super::ProcessRecord)).
//! Everything here is a peer's word: the target checks each value before it uses it.

use super::DescriptorImage;
use super::pages::{ADDRESS_END, OBJECTS_START, PAGE_BYTES};
use crate::checkpoint::DescriptionLock;
use crate::files::{Attr, Name};
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;
use dunix_ids::{NodeId, ObjectId, Pid};
use serde::{Deserialize, Serialize};

/// Most mappings of a process that moves.
pub const MAPPINGS_MAX: usize = 8192;
/// Most signals that wait at a process and its threads together.
pub const SIGNALS_MAX: usize = 4096;
/// Most POSIX timers (timer_create(2)), and the greatest id plus one.
pub const TIMERS_MAX: usize = 256;
/// Most removed directories, one in the other, in which a process works that moves.
pub const REMOVED_MAX: usize = 256;

/// A frozen process without its pages.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ResidentImage {
    /// Names the build of the shim: code addresses of it lie on the stacks.
    pub shim: u64,
    pub kernel: KernelPages,
    /// What it was shown at the node where it has run.
    pub processor: super::processor::Processor,
    /// `/proc/self/exe` as the fabric shows it.
    pub exe_path: Vec<u8>,
    /// That file, if it still has a name in the tree.
    pub program: Option<MappedFile>,
    /// What it asks of placement: flags of an exec request.
    pub place: u32,
    /// How often balancing has sent it away.
    pub moves: u8,
    /// It was sent to its node by name, and the fabric does not move it by itself.
    pub is_pinned: bool,
    /// Why it moves, for people; at most [`REASON_BYTES_MAX`](super::image::REASON_BYTES_MAX).
    pub reason: String,
    pub cwd: Vec<u8>,
    /// Its number, if all nodes have the same for it: the path may be another's by now.
    pub cwd_inode: Option<u64>,
    /// Directories that have been removed, the first from `cwd` and each further from the one before: it works in the last.
    pub cwd_removed: Vec<(Name, Attr)>,
    /// Absolute path of the root directory in the tree.
    pub root: Vec<u8>,
    /// Its number, unless it is `/`: the path may be another's by now.
    pub root_inode: Option<u64>,
    pub identity: Identity,
    pub memory: MemoryLayout,
    /// What its monotonic clock showed while it was frozen, in nanoseconds.
    pub monotonic_ns: u64,
    /// By address, none overlapping.
    pub mappings: Vec<Mapping>,
    /// Of processes that move as one, the first one's image has this for all.
    pub common: Common,
    /// The first one is the process's.
    pub threads: Vec<ThreadImage>,
    pub descriptors: Vec<DescriptorImage>,
    /// Where what it has written may still be on its way; at most
    /// [`UNDRAINED_MAX`](super::image::UNDRAINED_MAX).
    pub undrained: Vec<ObjectId>,
    /// Signals that wait for any thread, in their order.
    pub signals: Vec<SignalImage>,
    pub timers: Timers,
    /// Ranges of private anonymous memory whose pages follow while it runs; none if all come before.
    pub late: Vec<(u64, u64)>,
    /// Bytes of memory that it needs, files apart.
    pub held_bytes: u64,
    /// `VmPeak` and `VmHWM` of its `status` in `/proc`.
    pub peaks_kib: [u64; 2],
    /// The numbers of the segments of System V's shared memory that it may know.
    pub segments: Vec<i32>,
    /// What it has locked in files of the tree and in memory that goes along; at most [`LOCKS_MAX`].
    pub locks: Vec<HeldLock>,
    /// Its descriptions of those files that go by no name; at most [`LOCKS_MAX`].
    pub locked_files: Vec<LockedFile>,
    /// At most [`BOOKMARKS_MAX`].
    pub bookmarks: Vec<Bookmark>,
    /// What its descriptions have locked in memory that goes along; at most [`LOCKS_MAX`].
    pub memory_locks: Vec<DescriptionLock>,
    /// Of those mappings that have one.
    pub policies: Vec<RangePolicy>,
    /// Guard regions (madvise(2)): start, end; at most [`MAPPINGS_MAX`].
    pub guards: Vec<(u64, u64)>,
    /// The protection keys that it has, a bit each; the first if it has asked for any.
    pub keys: u32,
}

/// Where the pages of a mapping are to come from (mbind(2)).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RangePolicy {
    pub start: u64,
    pub end: u64,
    /// `MPOL_*`, with its flags.
    pub mode: u64,
    /// NUMA nodes, a bit each.
    pub nodes: Vec<u64>,
}

/// What processes that move as one have, and nobody else.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Common {
    /// What [`Backing::Object`] shows, at most [`OBJECTS_MAX`].
    pub objects: Vec<MemoryObject>,
    /// At most [`PIPES_MAX`].
    pub pipes: Vec<PipeImage>,
    /// At most [`PAIRS_MAX`].
    pub pairs: Vec<PairImage>,
    /// At most [`CONNECTIONS_MAX`].
    pub connections: Vec<ConnectionImage>,
    /// Files whose offset they share, at most [`FILES_MAX`].
    pub files: Vec<FileImage>,
}

/// What the target of a move makes ready while the process still runs: its memory as it was a moment ago.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DraftImage {
    /// As in [`ResidentImage`].
    pub shim: u64,
    pub kernel: KernelPages,
    /// Those of its first thread.
    pub privileges: Privileges,
    /// By address, none overlapping, all [unshared](Backing::is_unshared).
    pub mappings: Vec<Mapping>,
    /// Some of the pages that have to be there before the process runs; at most [`DRAFT_BYTES_MAX`] in all.
    pub pages: Vec<DraftPages>,
}

/// Most bytes of pages that go with a draft.
pub const DRAFT_BYTES_MAX: usize = 3 << 19;

/// Whole pages of one mapping, one after the other.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DraftPages {
    pub address: u64,
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
}

/// Most locks of a process that moves.
pub const LOCKS_MAX: usize = 1024;

/// A description that stays at its home, of a file of the tree that its process has locked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LockedFile {
    /// A descriptor of it.
    pub fd: i32,
    pub inode: u64,
    /// `O_RDONLY`, `O_WRONLY` or `O_RDWR`.
    pub access: u32,
}

/// Most lists of its own mappings in which a process keeps its place; in further ones it keeps its offset.
pub const BOOKMARKS_MAX: usize = 16;

/// How far a process has read its own `maps` or `smaps` (proc(5)).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Bookmark {
    /// A descriptor of the list.
    pub fd: i32,
    /// Where the first mapping starts of which it has read nothing; `u64::MAX` if there is none.
    pub next: u64,
    /// Bytes that it has yet to read of the one before.
    pub unread: u32,
}

/// A lock of a process on the bytes `first..=last` of a file (fcntl(2), `F_SETLK`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HeldLock {
    /// A descriptor of the file.
    pub fd: i32,
    /// `F_WRLCK`, not `F_RDLCK`.
    pub is_exclusive: bool,
    /// The first byte.
    pub first: u64,
    /// The last byte; `i64::MAX` for all to come.
    pub last: u64,
}

impl HeldLock {
    /// Whether a file can have these bytes.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.first <= self.last && i64::try_from(self.last).is_ok()
    }
}

/// What the kernel maps into every process.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KernelPages {
    pub of: super::kernel::Kernel,
    /// A thread is amid a call of their code.
    pub are_entered: bool,
    /// `[vvar]` and `[vdso]`, together, by address: start and end.
    pub ranges: Vec<(u64, u64)>,
}

/// Who the process is to its kernel, in guests' numbers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Identity {
    /// Those of its first thread.
    pub rights: Rights,
    pub umask: u32,
    /// Soft and hard limits by `RLIMIT_*` number.
    pub rlimits: Vec<(u64, u64)>,
    pub nice: i8,
    /// prctl(2): `PR_GET_DUMPABLE`.
    pub dumpable: u8,
    pub personality: u32,
    /// `/proc/PID/oom_score_adj`; 0 if the host does not tell.
    pub oom_score: i16,
    /// `/proc/PID/coredump_filter` (core(5)); `None` likewise.
    pub core_filter: Option<u32>,
    /// The commands of membarrier(2) that it has registered for; 0 if its kernel does not tell.
    pub barriers: u32,
}

/// What a thread may do (credentials(7)), in guests' numbers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Rights {
    /// Real, effective, saved.
    pub uids: [u32; 3],
    pub gids: [u32; 3],
    /// User and group for access to files (setfsuid(2)).
    pub fs_ids: [u32; 2],
    pub groups: Vec<u32>,
    /// prctl(2): `PR_GET_NO_NEW_PRIVS`, `PR_GET_SECUREBITS`.
    pub no_new_privs: bool,
    pub securebits: u32,
    /// Effective, permitted, inheritable, bounding, ambient (capabilities(7)).
    pub capabilities: [u64; 5],
}

/// The part of [`Rights`] that a process cannot get back once it has given it up. Those that differ in it are not to learn where each other's memory lies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Privileges {
    /// Real, effective, saved.
    pub uids: [u32; 3],
    pub gids: [u32; 3],
    /// Capabilities, a bit each.
    pub permitted: u64,
}

impl From<&Rights> for Privileges {
    fn from(rights: &Rights) -> Privileges {
        Privileges { uids: rights.uids, gids: rights.gids, permitted: rights.capabilities[1] }
    }
}

impl ResidentImage {
    /// The rights of its first thread, and of those that have others.
    pub fn all_rights(&self) -> impl Iterator<Item = &Rights> {
        let others = self.threads.iter().filter_map(|thread| thread.rights.as_ref());
        [&self.identity.rights].into_iter().chain(others)
    }
}

/// `struct prctl_mm_map` (prctl(2), `PR_SET_MM_MAP`).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemoryLayout {
    /// `start_code` to `env_end`, in the structure's order.
    pub addresses: [u64; 11],
    pub auxv: Vec<u8>,
}

impl MemoryLayout {
    /// Arguments and environment, which the kernel shows in `/proc/PID`.
    #[must_use]
    pub fn shown(&self) -> Range<u64> {
        let [.., arguments, _, _, environment_end] = self.addresses;
        arguments..environment_end
    }
}

/// One mapping.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Mapping {
    pub start: u64,
    pub end: u64,
    /// `PROT_*` bits.
    pub protection: u8,
    /// Its protection key (pkeys(7)).
    pub key: u8,
    /// `MAPPING_*` bits.
    pub flags: u32,
    pub backing: Backing,
}

/// It grows down (`MAP_GROWSDOWN`).
pub const MAPPING_GROWS_DOWN: u32 = 1 << 0;
/// mlock2(2).
pub const MAPPING_LOCKED: u32 = 1 << 1;
/// `MAP_NORESERVE`.
pub const MAPPING_NO_RESERVE: u32 = 1 << 2;
/// madvise(2): `MADV_DONTDUMP`.
pub const MAPPING_NO_DUMP: u32 = 1 << 3;
/// `MADV_DONTFORK`.
pub const MAPPING_NO_FORK: u32 = 1 << 4;
/// `MADV_WIPEONFORK`.
pub const MAPPING_WIPE_ON_FORK: u32 = 1 << 5;
/// `MADV_HUGEPAGE`.
pub const MAPPING_HUGE: u32 = 1 << 6;
/// `MADV_NOHUGEPAGE`.
pub const MAPPING_NO_HUGE: u32 = 1 << 7;
/// `MADV_SEQUENTIAL`.
pub const MAPPING_SEQUENTIAL: u32 = 1 << 8;
/// `MADV_RANDOM`.
pub const MAPPING_RANDOM: u32 = 1 << 9;
/// `MADV_MERGEABLE`.
pub const MAPPING_MERGEABLE: u32 = 1 << 10;
/// `MAP_DROPPABLE`: the kernel may make zeroes of it at any time.
pub const MAPPING_DROPPABLE: u32 = 1 << 11;
/// `MAP_HUGETLB`, with pages of 2 MiB and of 1 GiB: the bit's number is the logarithm of their size.
pub const MAPPING_HUGE_PAGES: u32 = 1 << 21 | 1 << 30;

/// What a mapping shows.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Backing {
    /// The shim's data, which every process of the same build has there already; its pages travel.
    Shim,
    /// Zeroes; its pages travel. Also what was a file's that is gone or replaced.
    Anonymous,
    /// A file of the tree, private: pages that the process changed travel.
    Private { file: MappedFile, offset: u64 },
    /// A file of the tree, shared. `writable`: it was opened for writing.
    Shared { file: MappedFile, offset: u64, writable: bool },
    /// A [`MemoryObject`], by its place in the image. `writable`: it may be written by this mapping.
    Object { object: u32, offset: u64, writable: bool },
    /// As `Shared`, of a file that is found by no name: it is opened by its number. Never in a checkpoint, whose numbers may be anybody's.
    Nameless { inode: u64, offset: u64, writable: bool },
}

/// Which file a mapping shows.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MappedFile {
    pub path: Vec<u8>,
    /// Its number: the path may be another's by now. `None` of a device, and in a checkpoint, which tells files apart by itself.
    pub inode: Option<u64>,
}

/// A program that is to be copied.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ProgramImage {
    /// The node of which the first copy was taken, and its `st_dev` and `st_ino` there.
    pub file: (NodeId, u64, u64),
    /// Its `st_ctim`: the number may have been another file's.
    pub changed: (i64, u64),
    /// The text of `/proc/PID/exe`.
    pub link: Vec<u8>,
    pub bytes: u64,
    /// User and group, as guests number them, and mode.
    pub access: [u32; 3],
}

impl Backing {
    /// The file that it shows, if that has a name in the tree.
    #[must_use]
    pub const fn file(&self) -> Option<&MappedFile> {
        match self {
            Backing::Private { file, .. } | Backing::Shared { file, .. } => Some(file),
            Backing::Shim
            | Backing::Anonymous
            | Backing::Object { .. }
            | Backing::Nameless { .. } => None,
        }
    }

    /// Whether it needs no descriptor from the daemon, and nobody else sees what the process writes there, if it can.
    #[must_use]
    pub const fn is_unshared(&self) -> bool {
        !matches!(
            self,
            Backing::Shared { writable: true, .. }
                | Backing::Object { .. }
                | Backing::Nameless { .. }
        )
    }
}

/// Most pipes that move along.
pub const PIPES_MAX: usize = 256;
/// Most bytes in all of them together: two full ones of the greatest size that users get, as programs have that copy by tee(2), and some usual ones.
pub const PIPE_BYTES_MAX: usize = (2 << 20) + (256 << 10);

/// A pipe without a name, with all of its ends.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PipeImage {
    /// Its number as guests know it (`st_ino`).
    pub number: u32,
    /// What nobody has read yet.
    #[serde(with = "serde_bytes")]
    pub content: Vec<u8>,
    /// How much it takes (`F_GETPIPE_SZ`).
    pub capacity: u32,
    /// Owner, as guests number them: whoever opens `/dev/fd/N` needs the right to.
    pub uid: u32,
    pub gid: u32,
    /// `st_mode`.
    pub mode: u32,
    /// Nobody reads it but a relay, which goes along.
    pub relay: Option<PipeRelay>,
}

/// Where what is written to a pipe goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PipeRelay {
    /// The pipe at its home.
    pub object: ObjectId,
    /// A further relay carries it on from there, which an exit has to wait for.
    pub drains: bool,
    /// How many earlier relays may still wait for the reader; at most [`PIPE_RELAYS_MAX`].
    pub behind: u8,
    pub turn: super::relay::Turn,
}

/// Most relays that wait for their turn at a pipe, one behind the other. Each has what its own pipe holds.
pub const PIPE_RELAYS_MAX: u8 = 4;

/// Most socket pairs that move along.
pub const PAIRS_MAX: usize = 256;
/// Most bytes in all of them together.
pub const PAIR_BYTES_MAX: usize = 1 << 20;

/// What socketpair(2) has made, with both ends.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PairImage {
    /// `SOCK_*`.
    pub kind: u32,
    /// Who has made it, as `SO_PEERCRED` tells: process, user and group; none if that is not known.
    pub maker: Option<[u32; 3]>,
    /// The second may have been closed.
    pub ends: [Option<SocketImage>; 2],
}

/// One end of a pair.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SocketImage {
    /// Its number as guests know it (`st_ino`).
    pub number: u32,
    /// What it has not read yet.
    #[serde(with = "serde_bytes")]
    pub content: Vec<u8>,
    /// Owner, as guests number them.
    pub uid: u32,
    pub gid: u32,
    /// It writes nothing more (shutdown(2)).
    pub is_write_shut: bool,
    /// Status flags (`O_NONBLOCK`).
    pub flags: u32,
    /// Options of `SOL_SOCKET` with the values to set.
    pub options: Vec<(u32, Vec<u8>)>,
}

/// Most connections that follow processes which move as one; further ones stay at their home.
pub const CONNECTIONS_MAX: usize = 512;
/// Most bytes in all of them.
pub const CONNECTION_BYTES_MAX: usize = 512 << 10;

/// A connected stream socket. It stays at its home, and what it sends and receives is relayed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConnectionImage {
    pub home: NodeId,
    /// The home's number for it.
    pub object: u64,
    /// The relay of the last node has ended; a new one goes on ([`HaltRelays`](super::ProcessesCall::HaltRelays)).
    pub inherits: bool,
    /// The process's end.
    pub socket: SocketImage,
    /// What comes behind its content.
    #[serde(with = "serde_bytes")]
    pub waiting: Vec<u8>,
    /// What it has written and no relay has taken.
    #[serde(with = "serde_bytes")]
    pub unsent: Vec<u8>,
    /// Nothing comes behind its content any more (shutdown(2), `SHUT_RD`).
    pub is_read_shut: bool,
}

impl ConnectionImage {
    /// One that has had no relay, so that all its bytes are at its home.
    #[must_use]
    pub fn new(
        ObjectId { home, serial: object }: ObjectId,
        socket: SocketImage,
    ) -> ConnectionImage {
        let (waiting, unsent, inherits, is_read_shut) = Default::default();
        ConnectionImage { home, object, inherits, socket, waiting, unsent, is_read_shut }
    }
}

/// Most open files that processes share which move as one.
pub const FILES_MAX: usize = 1024;

/// An open file description of the tree that several of them have.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FileImage {
    /// Below the tree's root.
    pub path: Vec<u8>,
    /// The number that the tree knows it by; a name may be another file's by then.
    pub inode: u64,
    /// `O_*` bits.
    pub flags: u32,
    pub offset: u64,
}

/// Most memory objects of processes that move as one: the first thread of each has two descriptors for each meanwhile.
pub const OBJECTS_MAX: usize = 400;

/// Memory that mappings and processes share: its pages travel once.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MemoryObject {
    pub bytes: u64,
    /// That of memfd_create(2), or what its mappings were called otherwise.
    pub name: Vec<u8>,
    /// `F_SEAL_*` bits (fcntl(2)).
    pub seals: u32,
    /// User and group, as guests number them, and mode of one without a name that is open: they say who may open it again.
    pub access: Option<[u32; 3]>,
    /// The logarithm of the size of its pages, if they are huge ones (`MAP_HUGETLB`, `MFD_HUGETLB`).
    pub huge_shift: Option<u8>,
    pub kind: MemoryKind,
    /// What the target has of it already.
    pub copied: Option<Copied>,
}

/// An object of a [`PrecopyHeader`], which only the pages that differ are sent of again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Copied {
    /// [`PrecopyHeader::number`]
    pub precopy: u64,
    /// Its place among the objects there.
    pub object: u32,
}

/// Shared memory that is copied to the target of a move while the processes still run: header of a stream of
/// [`Pages`](super::PageFrame::Pages) at the objects' [places](places_of). The target keeps what has come as long as the stream lasts.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PrecopyHeader {
    /// The source's, and not used again.
    pub number: u64,
    /// Bytes that the objects hold.
    pub held_bytes: u64,
    /// At most [`OBJECTS_MAX`], none a segment.
    pub objects: Vec<MemoryObject>,
}

/// First bytes of a stream of [`PageFrame`](super::PageFrame)s, up to `Staged`, that go into the [`DraftImage`] of a process. The target
/// finishes the stream when they are in place.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SliceHeader {
    pub id: super::MoveId,
    pub pid: Pid,
    /// Bytes of pages that the target has not had yet, these among them.
    pub bytes_lacking: u64,
}

impl MemoryObject {
    /// Whether it is a segment of System V's shared memory.
    #[must_use]
    pub const fn is_segment(&self) -> bool {
        matches!(self.kind, MemoryKind::Segment(_))
    }

    /// The number of a segment.
    #[must_use]
    pub const fn segment(&self) -> Option<i32> {
        match &self.kind {
            MemoryKind::Segment(segment) => Some(segment.id),
            _ => None,
        }
    }
}

/// How others come to a memory object.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum MemoryKind {
    /// Not at all.
    #[default]
    Anonymous,
    /// By a name (shm_overview(7)).
    File(MemoryFile),
    /// By a key and a number (svipc(7)).
    Segment(MemorySegment),
    /// By being a child of who has it; processes of several nodes use it, and its pages go [from node to node](crate::memory).
    Spread(ObjectId),
}

/// Most names of a memory object.
pub const LINKS_MAX: usize = 16;

/// What a memory object is called in `/dev/shm`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemoryFile {
    /// One to [`LINKS_MAX`].
    pub names: Vec<Vec<u8>>,
    /// Permission bits.
    pub mode: u32,
    /// Owner, as guests number them.
    pub uid: u32,
    pub gid: u32,
    /// Its `st_ino`, as guests know it; 0: it is to have a new one.
    pub number: u64,
}

/// Where the pages of each object are among those of the first process: one after the other from [`OBJECTS_START`] on.
/// None if there is no room for all.
#[must_use]
pub fn places_of(objects: &[MemoryObject]) -> Option<Vec<u64>> {
    let mut next = OBJECTS_START;
    let place = |object: &MemoryObject| {
        let place = next;
        next = next.checked_add(object.bytes.checked_next_multiple_of(PAGE_BYTES)?)?;
        (next <= ADDRESS_END).then_some(place)
    };
    objects.iter().map(place).collect()
}

/// A segment of System V's shared memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemorySegment {
    /// By which programs name it.
    pub id: i32,
    /// 0 if it has none.
    pub key: i32,
    /// Permission bits.
    pub mode: u32,
    /// Owner, as guests number them.
    pub uid: u32,
    pub gid: u32,
    /// It goes with its last attachment.
    pub is_removed: bool,
}

/// One thread.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ThreadImage {
    pub tid: Pid,
    /// Address of its `ParkRecord`.
    pub record: u64,
    /// `PR_SET_NAME`.
    pub name: Vec<u8>,
    /// Signals that wait for this thread alone, in their order.
    pub signals: Vec<SignalImage>,
    pub nice: i8,
    /// `SCHED_*` (sched(7)), and the priority of those that have one.
    pub policy: u8,
    pub priority: u8,
    /// As ioprio_get(2) tells it; 0: none of its own.
    pub io_priority: u16,
    /// Processors that it may use, a bit each; empty: all that its node gives.
    pub processors: Vec<u8>,
    /// Unless they are the first thread's.
    pub rights: Option<Rights>,
}

/// Most bytes of [`ThreadImage::processors`].
pub const PROCESSORS_BYTES_MAX: usize = 1024;

/// A `siginfo_t` of x86-64.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SignalImage(pub Vec<u8>);

/// Bytes of a `siginfo_t`.
pub const SIGNAL_BYTES: usize = 128;

/// What fires later. Instants are nanoseconds of the timer's own clock as the process sees it, which
/// is the same at both nodes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Timers {
    /// setitimer(2): `ITIMER_REAL`, if it runs.
    pub real: Option<Running>,
    /// `ITIMER_VIRTUAL` and `ITIMER_PROF`: `struct itimerval`, with the time that is left.
    pub of_cpu: [[u64; 4]; 2],
    /// timer_create(2), by id.
    pub posix: Vec<PosixTimer>,
}

/// A timer that runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Running {
    /// When it expires next. In the past: nobody has heard of all expirations from then on.
    pub due: u64,
    /// Nanoseconds between two expirations; 0: it expires once.
    pub period: u64,
}

/// One timer of timer_create(2).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PosixTimer {
    pub id: u32,
    /// Negative: one of CPU time, as it is named with the number 0 (clock_getcpuclockid(3)). Such a timer is due after a span, since
    /// these clocks begin anew.
    pub clock: i32,
    /// The thread whose CPU time that counts, unless it is the process's.
    pub counted: Option<Pid>,
    /// `SIGEV_*`.
    pub notify: u32,
    pub signal: u32,
    pub value: u64,
    /// The thread that `SIGEV_THREAD_ID` names.
    pub thread: Option<Pid>,
    /// If it runs.
    pub running: Option<Running>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    #[test]
    fn objects_lie_one_after_the_other() {
        let object = |bytes| MemoryObject { bytes, ..MemoryObject::default() };
        let places = places_of(&[object(32), object(0), object(8192), object(1)]);
        let pages = [0, 1, 1, 3].map(|page| OBJECTS_START + page * PAGE_BYTES);
        assert_eq!(places, Some(pages.to_vec()));
        assert_eq!(places_of(&[object(ADDRESS_END - OBJECTS_START)]), Some(vec![OBJECTS_START]));
        assert_eq!(places_of(&[object(1), object(ADDRESS_END - OBJECTS_START)]), None);
        assert_eq!(places_of(&[object(u64::MAX)]), None);
    }
}
