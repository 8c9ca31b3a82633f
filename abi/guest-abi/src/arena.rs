//! The arena: one page range per node, written by the daemon, mapped read-only by every guest.
//!
//! Each process has one [`Slot`]. The shim waits for daemon events with `FUTEX_WAIT` (a shared
//! futex: a read-only mapping suffices) on its slot's `event_seq`.
//!
//! It lies in the shim's own file, at [`ARENA_AT`]: so a process has what its next image needs, and is given no descriptor for an exec.

use crate::cpuid;
use crate::network::Destination;
use crate::renumbering::Renumbering;
use core::sync::atomic::{AtomicU32, AtomicU64, Ordering};

/// Slots of an arena: the most processes that a node runs at a time.
pub const SLOTS: usize = 16384;

/// What the daemon publishes for one process.
#[repr(C, align(64))]
pub struct Slot {
    /// Goes up (and is woken as a futex) whenever an answer `-EAGAIN` of the doorbell may have
    /// changed: a child changed state, an operation in flight finished.
    pub event_seq: AtomicU32,
    /// `SLOT_*` bits. Those of the lowest byte take read(2) and kin off the shim's shortest path.
    pub flags: AtomicU32,
    /// Parked threads wait for this number to change (as a futex): the serial of the last script,
    /// or one more for a thaw. See [`moving`](crate::moving).
    pub command_seq: AtomicU32,
    /// Goes up with every freeze, before [`SLOT_PARK`] is set.
    pub park_epoch: AtomicU32,
    /// Its parent, group and session. 0: not known here; the daemon is to be asked.
    pub parent: AtomicU32,
    pub group: AtomicU32,
    pub session: AtomicU32,
}

/// The process has a controlling terminal.
pub const SLOT_HAS_TERMINAL: u32 = 1 << 8;
/// The process's group is not the foreground group of its controlling terminal.
pub const SLOT_BACKGROUND: u32 = 1 << 1;
/// A background write stops (`TOSTOP` is set on the controlling terminal).
pub const SLOT_TOSTOP: u32 = 1 << 9;
/// All threads must park, and stay parked: see [`moving`](crate::moving).
pub const SLOT_PARK: u32 = 1 << 3;
/// One of its threads is traced: calls of rewritten sites trap, so that the tracer sees them.
pub const SLOT_TRACED: u32 = 1 << 4;

/// What is the same for all processes of the node, behind the slots.
#[repr(C, align(4096))]
pub struct NodeFacts {
    /// What `cpuid` answers, in the order of [`cpuid::questions`].
    pub answers: [cpuid::Answer; cpuid::ANSWERS],
    /// What this kernel notes in a signal's frame of the registers there: the first words of `struct _fpx_sw_bytes`.
    pub frame_layout: [AtomicU32; 5],
    /// The file of shim and arena (`st_dev`, `st_ino`).
    pub file: [AtomicU64; 2],
    /// Goes up before another node is told what is locked here: whoever was granted a lock of a file
    /// earlier asks again.
    pub lock_epoch: AtomicU32,
    /// The PID of the child that is to say when it ends ([`OP_ENDING`](crate::doorbell::OP_ENDING)), or 0.
    pub awaited: AtomicU32,
    /// The file systems whose numbers (`st_dev`) guests see as the fabric's: [`volume_device`] or [`node_device`].
    pub devices: Renumbering<DEVICES_MAX>,
    /// This node's number ([`NodeFacts::shown_file`]).
    pub node: AtomicU32,
    /// Bit `port % 32` of word `port / 32`: the port [is settled](NodeFacts::is_settled).
    settled_ports: [AtomicU32; PORT_WORDS],
    /// The device that all pipes have (`st_dev`), as the kernel packs it; 0: none has come from another node.
    pub pipes_device: AtomicU32,
    /// The same of sockets.
    pub sockets_device: AtomicU32,
    /// Goes up before names of shared memory are no longer found here because it moves to another node (shm_overview(7)).
    pub memory_left: AtomicU32,
    /// Not 0: there may be files of shared memory here whose pages other nodes use ([`MAP_FILE`](crate::doorbell::MAP_FILE)).
    pub has_spread_files: AtomicU32,
    /// Not 0: this node's kernel has been told a symbolic link whose text [may be another node's](crate::tree::may_be_far).
    pub has_far_links: AtomicU32,
    /// Not 0: a relayed connection here has had a time to [linger](crate::doorbell::OP_LINGERS).
    pub has_lingering: AtomicU32,
    /// Bytes that the node's programs may use together; 0: all that its machine has.
    pub memory_limit: AtomicU64,
    /// No relay reads a pipe with a higher number here (`st_ino`), or is about to.
    pub last_relayed_pipe: AtomicU64,
    /// Pipes and socket pairs that have come from another node with their processes, and keep the number (`st_ino`, stat(2)) that
    /// they were made with. The kernel numbers both in one sequence.
    pub streams: Renumbering<STREAMS_MAX>,
    /// Files of `/dev/shm` that have, with what [`NodeFacts::shown_file`] has made of their first number: by that C libraries know a semaphore
    /// again (sem_open(3)).
    pub memory_files: Renumbering<MEMORY_FILES_MAX>,
    /// Groups that [are settled](NodeFacts::is_settled), as words, each at the place of its hash. Of two with one place, one is asked about again.
    settled_groups: [AtomicU64; GROUP_WORDS],
}

impl NodeFacts {
    /// Whether a datagram gets where it should when this node's kernel sends it ([`OP_SEND`](crate::doorbell::OP_SEND)).
    #[must_use]
    #[inline]
    pub fn is_settled(&self, to: Destination) -> bool {
        let (word, bit) = self.place_of_port(to.port);
        word.load(Ordering::Acquire) & bit != 0
            && (to.group.is_none()
                || self.place_of_group(to).load(Ordering::Acquire) == to.to_word())
    }

    /// Says that of a port, or of a group at a port.
    pub fn settle(&self, to: Destination, is_settled: bool) {
        let (word, bit) = self.place_of_port(to.port);
        match (to.group, is_settled) {
            (None, true) => drop(word.fetch_or(bit, Ordering::AcqRel)),
            (None, false) => drop(word.fetch_and(!bit, Ordering::AcqRel)),
            (Some(_), true) => self.place_of_group(to).store(to.to_word(), Ordering::Release),
            (Some(_), false) => self.place_of_group(to).store(0, Ordering::Release),
        }
    }

    fn place_of_port(&self, port: u16) -> (&AtomicU32, u32) {
        (&self.settled_ports[usize::from(port / 32)], 1 << (port % 32))
    }

    fn place_of_group(&self, to: Destination) -> &AtomicU64 {
        // Fibonacci hashing (Knuth, 6.4).
        let [highest, ..] = to.to_word().wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes();
        &self.settled_groups[usize::from(highest)]
    }

    /// Whether any file here is the tree's or a volume's. On a node with its host's root there may be none.
    #[must_use]
    pub fn has_volumes(&self) -> bool {
        self.devices.pairs().any(|(_, shown)| u32::try_from(shown).is_ok_and(is_volume_device))
    }

    /// The number of a file (`st_ino`) as guests see it, whose file system they see as `device`. Programs make files in memory at every
    /// node, where they are numbered alike; two of them must not seem to be one, while the folder in which they are is one.
    #[must_use]
    pub fn shown_file(&self, own: u64, device: u32) -> u64 {
        const MQUEUE: u32 = node_device(4);
        const ROOT: u64 = 1;
        if device == ANONYMOUS {
            return ROOT + 1;
        }
        if !matches!(device, NAMED_MEMORY | MQUEUE | MEMORY_FILES) || own <= ROOT {
            return own;
        }
        let first = if device == NAMED_MEMORY { self.memory_files.shown(own) } else { None };
        first.unwrap_or(own | u64::from(self.node.load(Ordering::Relaxed)) << 32)
    }
}

/// Entries for [`NodeFacts::streams`].
pub const STREAMS_MAX: usize = 16384;
/// Most [`NodeFacts::memory_files`] at a time; further ones have this node's numbers.
pub const MEMORY_FILES_MAX: usize = 1024;

/// The tree, as many volumes as there can be, [`NODE_FILE_SYSTEMS`], and those of [`MEMORY_FILES`], [`PIPES`], [`SOCKETS`] and [`ANONYMOUS`].
pub const DEVICES_MAX: usize = 69 + NODE_FILE_SYSTEMS.len();

/// Where guests see the file systems that each node has of its own.
pub const NODE_FILE_SYSTEMS: [&str; 6] =
    ["/proc", "/dev", "/dev/pts", "/dev/shm", "/dev/mqueue", "/sys"];

/// The number of a volume's file system (`st_dev`) at every node; the tree is volume 0. Of the numbers that kernels give
/// file systems without a device (major 0) they are some that kernels do not reach, as they give the lowest that is free.
#[must_use]
pub const fn volume_device(volume: u16) -> u32 {
    join_device(0, FIRST_VOLUME_MINOR + volume as u32)
}

const FIRST_VOLUME_MINOR: u32 = 0xd_0000;

/// Whether a number is a [`volume_device`].
#[must_use]
pub const fn is_volume_device(device: u32) -> bool {
    let (major, minor) = split_device(device);
    major == 0 && minor >> u16::BITS == FIRST_VOLUME_MINOR >> u16::BITS
}

/// The same for a file system that each node has of its own, by its place in [`NODE_FILE_SYSTEMS`].
#[must_use]
pub const fn node_device(place: u32) -> u32 {
    const FIRST_MINOR: u32 = 0xe_0000;
    join_device(0, FIRST_MINOR + place)
}

/// The same for the one that has the files of memfd_create(2).
pub const MEMORY_FILES: u32 = node_device(6);
/// The same for the one that has pipes.
pub const PIPES: u32 = node_device(7);
/// The same for the one that has sockets.
pub const SOCKETS: u32 = node_device(8);
/// The same for the one whose one inode epoll sets, eventfds, timerfds and their like have. Each kernel has its own number for that, too.
pub const ANONYMOUS: u32 = node_device(9);
/// The same for `/dev/shm`.
pub const NAMED_MEMORY: u32 = node_device(3);
const _: () = assert!(NODE_FILE_SYSTEMS.len() == 6);

/// The number of a device as the kernel packs it in 32 bits (`new_encode_dev`).
#[must_use]
pub const fn join_device(major: u32, minor: u32) -> u32 {
    minor & 0xff | (major & 0xfff) << 8 | (minor & 0xf_ff00) << 12
}

/// Major and minor number of a device, as the kernel packs them in 32 bits.
#[must_use]
pub const fn split_device(packed: u32) -> (u32, u32) {
    (packed >> 8 & 0xfff, packed & 0xff | packed >> 12 & 0xf_ff00)
}

/// Words of a bit for each port.
const PORT_WORDS: usize = 65536 / 32;
/// One for each value of a byte.
const GROUP_WORDS: usize = 256;

/// All of an arena. It has nothing but atomic words, all 0 at first.
#[repr(C)]
pub struct Contents {
    pub slots: [Slot; SLOTS],
    pub facts: NodeFacts,
}

/// Where [`NodeFacts`] are.
pub const FACTS_AT: usize = core::mem::offset_of!(Contents, facts);
/// Where in its file an arena begins; the shim is shorter.
pub const ARENA_AT: u64 = 16 << 20;
/// Bytes of an arena.
pub const ARENA_BYTES: usize = size_of::<Contents>();
