//! A process that execs onto another node, and calls on what it left at home.

use super::resident::SocketImage;
use super::{ConnectWish, ProcessRecord};
use alloc::{boxed::Box, string::String, vec::Vec};
use dunix_ids::{NodeId, ObjectId, Pid};
use serde::{Deserialize, Serialize};

/// Most descriptors of an image.
pub const DESCRIPTORS_MAX: usize = 16384;
/// Most places where what a process wrote may be on its way; what is at further ones is not waited for.
pub const UNDRAINED_MAX: usize = 1024;
/// Most bytes of argv and envp together (a remote exec answers `E2BIG` above it).
pub const ARGUMENT_BYTES_MAX: usize = 1 << 20;
/// Greatest bytes of [`ExecImage::reason`].
pub const REASON_BYTES_MAX: usize = 256;
/// Most bytes that one remote call carries in either direction; longer calls come short.
pub const CALL_BYTES_MAX: usize = 256 * 1024;
/// The same of a call that receives from a socket, or sends a datagram; a longer one is `EMSGSIZE`. Linux allows 416 KiB unless
/// `net.core.wmem_max` is raised.
pub const DATAGRAM_BYTES_MAX: usize = 1 << 20;

/// All that a fresh image needs to start at another node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ExecImage {
    pub record: ProcessRecord,
    /// It has no other place to go to: a node that takes no programs takes this one.
    pub must: bool,
    pub argv: Vec<Vec<u8>>,
    pub envp: Vec<Vec<u8>>,
    /// Absolute path of the program in the tree.
    pub exe_path: Vec<u8>,
    /// The number of the file that the exec has opened: the path may be another's by now. `None` for a root.
    pub exe_inode: Option<u64>,
    /// For `AT_EXECFN`.
    pub exec_fn: Vec<u8>,
    pub cwd: Vec<u8>,
    /// Its number, if all nodes have the same for it: the path may be another's by now.
    pub cwd_inode: Option<u64>,
    /// Absolute path of the process's root directory in the tree; `/` unless it called chroot.
    pub root: Vec<u8>,
    /// Its number, unless it is `/`: the path may be another's by now.
    pub root_inode: Option<u64>,
    pub umask: u32,
    pub gid: u32,
    pub egid: u32,
    pub sgid: u32,
    pub groups: Vec<u32>,
    /// The most that it may ever get (capabilities(7), bounding set), a bit each.
    pub bounding: u64,
    /// prctl(2), `PR_SET_NO_NEW_PRIVS`.
    pub no_new_privs: bool,
    /// Soft and hard limits by `RLIMIT_*` number.
    pub rlimits: Vec<(u64, u64)>,
    pub treatment: Treatment,
    /// Bit `n - 1` for signal `n`.
    pub signals_ignored: u64,
    pub signals_blocked: u64,
    /// Signals that were pending at the process when it left; bit `n - 1` for signal `n`.
    pub signals_pending: u64,
    /// `struct itimerval` by `ITIMER_*` number (setitimer(2)).
    pub timers: [[u64; 4]; 3],
    pub descriptors: Vec<DescriptorImage>,
    /// Where what it has written may still be on its way; at most [`UNDRAINED_MAX`].
    pub undrained: Vec<ObjectId>,
    /// The exec ends what the program may want, such as a lock or a port: it is not to start before its source
    /// [has closed all](super::ProcessesCall::HasLeft).
    pub waits_for_source: bool,
    /// What it asks of placement: flags of an exec request.
    pub place: u32,
    /// The user has sent it to its node by name, and the fabric does not move it by itself.
    pub is_pinned: bool,
    /// Why the target was chosen, for people; at most [`REASON_BYTES_MAX`].
    pub reason: String,
}

/// How a kernel treats a process, beside its limits: its children inherit it, and the programs that it executes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Treatment {
    pub nice: i8,
    /// `SCHED_*` (sched(7)) with `SCHED_RESET_ON_FORK`, and the priority of those that have one.
    pub policy: u32,
    pub priority: u8,
    /// Processors that it may use, a bit each; empty: all that its node gives.
    pub processors: Vec<u8>,
    /// As ioprio_get(2) tells it; 0: none of its own.
    pub io_priority: u16,
    /// personality(2).
    pub personality: u32,
    /// `/proc/PID/oom_score_adj`.
    pub oom_score: i16,
    /// `/proc/PID/coredump_filter` (core(5)); `None` if the host does not tell.
    pub core_filter: Option<u32>,
    /// What it has set by prctl(2), in the shim's order; empty: it has what its node gives.
    pub settings: Vec<i64>,
    /// The mode of set_mempolicy(2), then its mask; empty or 0: it has what its node gives.
    pub memory_policy: Vec<u64>,
}

/// One open descriptor.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DescriptorImage {
    /// Its number.
    pub fd: i32,
    pub cloexec: bool,
    /// Index in the image's descriptors of an earlier one with the same open file description.
    pub same_as: Option<u32>,
    pub kind: DescriptorKind,
    /// Of a process that moves.
    pub signalling: Signalling,
}

/// How a pipe, a socket or a terminal tells that it is ready (fcntl(2), 'Managing signals').
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Signalling {
    /// `O_ASYNC`.
    pub is_on: bool,
    /// The process is its owner (`F_SETOWN`).
    pub is_owner: bool,
    /// `F_SETSIG`.
    pub signal: u8,
}

/// The number (`st_ino`), user and group that a process has seen of a pipe which is made anew.
pub type KnownAs = (u32, [u32; 2]);

/// How a descriptor is made at the target.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DescriptorKind {
    /// Opened again in the tree, and `lseek`ed. `inode`: the number that the tree knows it by; a name
    /// may be another file's by then.
    File { path: Vec<u8>, flags: u32, offset: u64, inode: Option<u64> },
    /// Opened again in the tree for mmap, fstat and locks, but offset and data calls run at the
    /// home: other holders may share the offset. Of a directory only the lock (flock(2)) is there; `listed` is its offset.
    SharedFile {
        path: Vec<u8>,
        inode: u64,
        flags: u32,
        home: NodeId,
        object: u64,
        listed: Option<u64>,
    },
    /// A device that every node has alike (`/dev/null`, `/dev/zero`, ...).
    Device { path: Vec<u8>, flags: u32 },
    /// The end of a pipe that the process writes: a pipe there, pumped to the home. `drains`: a
    /// further relay carries it on from there, which an exit has to wait for. `capacity`: `F_GETPIPE_SZ`, bytes. `mode`: `st_mode`.
    PipeWrite {
        flags: u32,
        capacity: u32,
        mode: u32,
        known: Option<KnownAs>,
        home: NodeId,
        object: u64,
        drains: bool,
    },
    /// The end that it reads and nobody else does: a pipe there, fed by the home.
    PipeRead {
        flags: u32,
        capacity: u32,
        mode: u32,
        known: Option<KnownAs>,
        home: NodeId,
        object: u64,
    },
    /// A connected stream socket: a socket pair there, relayed both ways. Names and options are asked for at the
    /// home. `is_pair`: it is one there, too, which is used as pipes are.
    Stream { flags: u32, home: NodeId, object: u64, drains: bool, is_pair: bool },
    /// A placeholder at the target that is as ready as the object is; every call runs at the home.
    /// `drains`: what is written reaches its last home by a relay, which an exit has to wait for.
    /// `ready`: poll(2)'s bits when it was described.
    Remote { flags: u32, home: NodeId, object: u64, what: RemoteKind, drains: bool, ready: u16 },
    /// eventfd(2) that nobody else has.
    Event { flags: u32, count: u64, is_semaphore: bool },
    /// timerfd_create(2) that nobody else has.
    Timer { flags: u32, timer: TimerState },
    /// signalfd(2); bit `n - 1` for signal `n`.
    Signals { flags: u32, mask: u64 },
    /// A [`MemoryObject`](super::resident::MemoryObject) that moves along. `description` tells apart the open file
    /// descriptions that processes which move as one share.
    Memory { object: u32, description: u32, flags: u32, offset: u64 },
    /// An end of a [`PipeImage`](super::resident::PipeImage) that moves along; `description` as for [`Self::Memory`].
    OwnPipe { pipe: u32, description: u32, flags: u32 },
    /// The first or second end of a [`PairImage`](super::resident::PairImage) that moves along.
    OwnPair { pair: u32, is_second: bool },
    /// A [`ConnectionImage`](super::resident::ConnectionImage) whose bytes follow the process.
    OwnConnection { connection: u32 },
    /// A [`FileImage`](super::resident::FileImage) that is opened once for all who share it.
    OwnFile { file: u32 },
    /// epoll(7) set; filled once all other descriptors are there. Those who share one name the same `description`, and one of them has its members.
    Epoll { flags: u32, members: Vec<EpollMember>, description: Option<u32> },
}

/// How a timer of timerfd_create(2) stands. Times are nanoseconds; an instant is one of the timer's own
/// clock as the process sees it, which is the same at all nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TimerState {
    /// `CLOCK_*`.
    pub clock: u32,
    /// `TFD_TIMER_*` bits that it was set with.
    pub set_with: u32,
    /// When it expires next; 0 if it is not armed.
    pub due: u64,
    pub period: u64,
    /// Expirations that nobody has read.
    pub ticks: u64,
}

/// One descriptor that an epoll set watches.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EpollMember {
    pub fd: i32,
    pub events: u32,
    pub data: u64,
    /// If `fd` has been closed since it was added.
    pub duplicate: Option<EpollDuplicate>,
}

/// How the process has a member that has lost its number.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EpollDuplicate {
    pub fd: i32,
    /// A free number, if the lost one is another description's now.
    pub spare: Option<i32>,
}

/// What a remote descriptor is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RemoteKind {
    Terminal {
        pts: u32,
    },
    /// A pipe or FIFO.
    Pipe,
    /// A regular file: always ready, calls do not wait.
    File,
    Directory,
    Socket,
    /// What can be read or polled but not opened a second time: terminals' masters, inotify, shared
    /// eventfd, timerfd and the like.
    Queue,
    /// A regular file of proc(5), which may ask at each call who makes it.
    Proc,
}

/// One call to be run at an object's home.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RemoteCallRequest {
    /// Chosen by the caller's node; names the call in a cancellation.
    pub ticket: u64,
    pub object: u64,
    pub pid: Pid,
    /// The thread, if it calls on a descriptor itself; else as `pid`.
    pub tid: Pid,
    pub job: CallerJob,
    pub call: CallArguments,
    pub context: Option<Box<CallContext>>,
}

/// What a call depends on beside its arguments.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CallContext {
    /// It names a file (unix(7)).
    At(Place),
    /// It is judged by who makes it: fchmod(2), fchown(2), futimens(3), fsetxattr(2) and its kin; those on what proc(5) shows.
    ByRights(FileRights),
    /// It reads a pipe, and its caller writes to these of the same home by relays: see [`CallExtra::Unread`].
    Beside(Vec<u64>),
}

/// Where a caller stands in job control; the home of a terminal goes by it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CallerJob {
    pub group: Pid,
    pub session: Pid,
    pub terminal: Option<ObjectId>,
    /// It takes a terminal, and may take another session's (`CAP_SYS_ADMIN`).
    pub may_steal: bool,
    /// It blocks or ignores SIGTTIN.
    pub deaf_to_ttin: bool,
    /// It blocks or ignores SIGTTOU.
    pub deaf_to_ttou: bool,
}

/// The calls that can be run at a home.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CallArguments {
    /// At most this many bytes.
    Read {
        bytes: u32,
    },
    Write {
        #[serde(with = "serde_bytes")]
        data: Vec<u8>,
    },
    /// pwritev2(2) of a file with `RWF_*` flags; an offset of all ones is the description's own.
    WriteWith {
        #[serde(with = "serde_bytes")]
        data: Vec<u8>,
        offset: u64,
        flags: u32,
    },
    Seek {
        offset: i64,
        whence: u8,
    },
    /// `argument` is the structure's content, or empty if the argument is `value`.
    Ioctl {
        request: u32,
        value: u64,
        argument: Vec<u8>,
        answer_bytes: u32,
    },
    /// `POLL*` bits; returns the ones that hold now.
    Poll {
        events: u16,
    },
    /// One of the ioctls that name sessions and groups (`TIOCSPGRP`, ...), its argument by value.
    Terminal {
        request: u32,
        argument: i32,
    },
    /// `F_SETOWN_EX` of the caller's descriptor `fd`, with his real and effective user.
    SetOwner {
        kind: u32,
        id: Option<Pid>,
        users: [u32; 2],
        fd: i32,
    },
    /// `F_GETOWN_EX`: the kind is in the upper half of the outcome's value.
    Owner,
    /// fstat(2); the outcome's data is x86-64's `struct stat`.
    Status,
    /// A call that does not wait, with its number, its arguments after the descriptor, and the
    /// structures that it reads.
    Plain {
        number: u32,
        arguments: [u64; 5],
        input: Vec<u8>,
    },
    /// sendmsg(2) with `MSG_*` flags; an empty address is none. The numbers of the descriptors that
    /// go along mean nothing.
    Send {
        #[serde(with = "serde_bytes")]
        data: Vec<u8>,
        address: Vec<u8>,
        flags: i32,
        descriptors: Vec<DescriptorImage>,
        /// Control messages for the protocol (cmsg(3)): level, type, data.
        control: Vec<(i32, i32, Vec<u8>)>,
        /// The user and group that the sender has named, and may (`SCM_CREDENTIALS`).
        named: Option<[u32; 2]>,
    },
    /// recvmsg(2) with `MSG_*` flags.
    Receive {
        bytes: u32,
        flags: i32,
    },
    /// accept4(2): a new object of the home, for the caller's node.
    Accept {
        flags: i32,
    },
    Connect {
        address: Vec<u8>,
        /// Who does, if the address is of unix(7).
        user: Option<User>,
    },
    /// listen(2), and who does.
    Listen {
        backlog: i32,
        user: User,
    },
    /// connect(2) of a datagram socket that has a path, to a name that its home's kernel has refused.
    Correspond(Box<ConnectWish>),
}

/// By what a kernel judges what a thread does with files; numbers are the guests'.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FileRights {
    pub uid: u32,
    pub gid: u32,
    pub groups: Vec<u32>,
    /// The effective ones, a bit each (capabilities(7)).
    pub capabilities: u64,
}

/// Where a process looks up names: paths in the tree, and the numbers of the directories that they have to lead to.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Place {
    pub root: Vec<u8>,
    pub root_inode: u64,
    pub cwd: Vec<u8>,
    pub cwd_inode: u64,
    pub user: User,
    pub umask: u32,
}

/// Who a process is to its files and to the peers of its sockets (`SO_PEERCRED`, `SO_PEERGROUPS`): effective ids, as guests number them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct User {
    pub uid: u32,
    pub gid: u32,
    pub groups: Vec<u32>,
}

/// What a remote call returned.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CallOutcome {
    /// As the system call returns it: negative for an errno.
    pub value: i64,
    /// Bytes read, or the structures that the call writes.
    #[serde(with = "serde_bytes")]
    pub data: Vec<u8>,
    pub extra: CallExtra,
    /// What is ready now at the objects of this home that the caller's node watches, as far as it
    /// has changed by the call.
    pub ready: Vec<Readiness>,
}

/// What some calls return beside their bytes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum CallExtra {
    #[default]
    None,
    /// Of a message that was received; the numbers of its descriptors mean nothing.
    Message { address: Vec<u8>, control: Vec<u8>, flags: i32, descriptors: Vec<DescriptorImage> },
    /// The descriptors of a message that was sent are the home's to let go, sent or not.
    Taken,
    /// A connection that was accepted or made, now an object of the home. It is to be relayed if there is an image of it, else called.
    Accepted { object: u64, address: Vec<u8>, ready: u16, image: Option<Box<SocketImage>> },
    /// A terminal that was opened, now an object of the home.
    Opened { object: u64, pts: u32, ready: u16 },
    /// Those of [`CallContext::Beside`] that nobody reads any more.
    Unread(Vec<u64>),
}

/// What is ready at an object.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Readiness {
    pub object: u64,
    /// `POLL*` bits (poll(2)).
    pub events: u16,
    /// Those of them that have not held all the time since the word before: an edge (epoll(7)).
    pub anew: u16,
    /// Grows with each word of the home about anything: an older word is void.
    pub serial: u64,
}
