//! What the wiring gives this driver, and the two questions the driver asks back.

use crate::Boxed;
use crate::call::DoorbellCall;
use crate::ops::FilePrivileges;
use crate::terminal::{Job, TerminalCall};
use dunix_coordination::Store;
use dunix_guest_abi::doorbell::{
    EXEC_PLACE_LOCAL, EXEC_PLACE_PIN, EXEC_PLACE_POLICY, EXEC_PLACE_SPREAD, LOCK_HOST, OP_LOCK,
};
use dunix_ids::{Ino, NodeId, ObjectId, Pid, VolumeId};
use dunix_linux::Errno;
use dunix_linux::description_locks::{LockAct, PartLock};
use dunix_placement::{ChildDid, NodeLoad, Tied};
use dunix_transport::Mesh;
use dunix_wire::processes::kernel::Kernel;
use dunix_wire::processes::processor::{Baseline, Processor};
use dunix_wire::processes::{SharedName, resident::HeldLock};
use rustix::fs::OFlags;
use std::any::Any;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use tokio::sync::{Notify, oneshot};

/// The nodes that keep what has a name.
pub type Keepers = BTreeMap<SharedName, NodeId>;

/// Everything that a node's process driver needs.
pub struct ProcessesConfig {
    /// This node.
    pub node: NodeId,
    /// The founder: the blocks of PIDs that it may grant; `None`: all. See [`Processes::grant_blocks`](crate::Processes::grant_blocks).
    pub pid_blocks: Option<Range<u32>>,
    /// The founder: who keeps what has a name, as its last life [knew](crate::Processes::keepers).
    pub keepers: Keepers,
    /// The founder: where the limits on processes are kept, if they are to outlive the fabric.
    pub store: Option<Arc<dyn Store>>,
    /// What this node's processors can do.
    pub processor: Processor,
    /// What it [runs on](crate::own_kernel).
    pub kernel: Kernel,
    /// What programs are shown of that; `None`: all.
    pub baseline: Option<Baseline>,
    /// The way to the other nodes; `None`: this node is alone.
    pub mesh: Option<Mesh>,
    /// The daemon's end of the socket to the keeper.
    pub keeper: OwnedFd,
    /// The shim's executable.
    pub shim: &'static [u8],
    /// Where files give privileges; `None`: nowhere.
    pub privileges: Option<FilePrivileges>,
    /// What guests join, in this order (the guests' user namespace first, their mount namespace last).
    pub namespaces: Vec<OwnedFd>,
    /// `timens_offsets` of their time namespace (`time_namespaces`(7)); empty if their clocks are this process's.
    pub clock_offsets: String,
    /// Directory of the guests' root inside their mount namespace; empty: its root.
    pub root: Vec<u8>,
    /// Numbers of file systems here (`st_dev`), and those of the fabric that guests are told in their stead.
    pub devices: Vec<(u32, u32)>,
    /// This node's number for the guests' uid and gid 0.
    pub ids_base: u32,
    /// Bytes of memory that the guests may use together; `None`: all that the machine has.
    pub memory_limit: Option<u64>,
    /// The file of the guests' control group that counts kills for want of memory (`oom_kill`).
    pub memory_events: Option<std::fs::File>,
    /// Where images go.
    pub policy: Arc<dyn Policy>,
    /// Who answers the doorbell's operations that are not about processes.
    pub extension: Arc<dyn Extension>,
}

/// Decides where a new image runs, and a child that fork(2) made.
pub trait Policy: Send + Sync + 'static {
    /// Answers at once, from what is known: the doorbell waits for it.
    fn place(&self, question: &PlaceQuestion) -> Decision;
    /// Has the last word on an exec that [`Policy::place`] has sent to a peer, and may take the time to ask; `None`: it goes there. What
    /// comes with a decision is dropped when the image is at its node. The ties are looked for if they are awaited.
    fn confirm<'a>(
        &'a self,
        _question: &'a PlaceQuestion,
        _to: NodeId,
        _ties: Boxed<'a, Ties>,
    ) -> Boxed<'a, Option<(Decision, Departure)>> {
        Box::pin(std::future::ready(None))
    }
    /// As [`Policy::place`] for a child, before its first instruction and again when it turns out to work by
    /// itself. It moves there; if it cannot, it stays. `None` leaves it open.
    fn place_child(&self, _question: &ChildQuestion) -> Option<Decision> {
        None
    }
    /// As [`Policy::confirm`] for a child that [`Policy::place_child`] has sent to a peer. With a decision comes what [`Policy::departs`] gives.
    fn confirm_child<'a>(
        &'a self,
        _question: &'a ChildQuestion,
        _ties: Boxed<'a, Ties>,
    ) -> Boxed<'a, Option<(Decision, Departure)>> {
        Box::pin(std::future::ready(None))
    }
    /// Whether [`Policy::place_child`] may send a child of this program away before its first instruction. If not, the
    /// child need not tell that it is there.
    fn may_send_child(&self, _program: &[u8]) -> bool {
        true
    }
    /// Hears that a process, by its host PID, begins to move where the policy has said.
    fn departs(&self, _host_pid: u32, _to: NodeId) -> Departure {
        Box::new(())
    }
    /// Hears what children of a program come to.
    fn child_did(&self, _program: &[u8], _what: ChildDid) {}
    /// Hears that a program has ended here.
    fn program_ran(&self, _run: &EndedRun) {}
    /// How busy this node is; `None`: what runs here stays however busy it is.
    fn load(&self) -> Option<NodeLoad> {
        None
    }
    /// Whether a node takes programs that nobody has sent there by name.
    fn takes_programs(&self, _node: NodeId) -> bool {
        true
    }
    /// Bytes of memory that further programs could have here.
    fn memory_free(&self) -> u64 {
        u64::MAX
    }
    /// Whether [`Policy::relieve`] is likely to find a node, by what is known without asking.
    fn knows_relief(&self) -> bool {
        true
    }
    /// Looks for a node that would do better by so many of the programs that run here, which hold so much memory, and holds
    /// a place there. `host_pid`: the one that the others go with; `is_within_baseline`: as in [`ChildQuestion`], of all of them.
    fn relieve(
        &self,
        _host_pid: u32,
        _programs: u32,
        _memory_mib: u32,
        _is_within_baseline: bool,
    ) -> Boxed<'_, Option<Relief>> {
        Box::pin(std::future::ready(None))
    }
}

/// What the policy has of a move: it is dropped when the last page has arrived, or the process stays.
pub type Departure = Box<dyn Send + Sync>;

/// Where a program is to go that computes on a busy node.
pub struct Relief {
    pub to: NodeId,
    pub departure: Departure,
    /// For people.
    pub why: String,
}

/// What is known of an image that is about to start.
#[derive(Clone, Debug)]
pub struct PlaceQuestion {
    pub pid: Pid,
    /// Absolute path of the program; as the user named it for a root.
    pub exe_path: Vec<u8>,
    /// The image is a root of `run`, not an exec.
    pub is_root: bool,
    /// Of the process that executes it.
    pub host_pid: Option<u32>,
    /// Of its parent, if that is here.
    pub parent_host_pid: Option<u32>,
    /// How many children its parent has; 0 if that is not here.
    pub brood: usize,
    /// What it asks for, or has inherited.
    pub wish: PlaceWish,
    pub priority: Priority,
}

/// What is known of a program that has ended.
#[derive(Clone, Debug)]
pub struct EndedRun {
    pub host_pid: u32,
    /// Its absolute path.
    pub program: Arc<[u8]>,
    /// Its CPU time, and that of the children that it has waited for.
    pub used: std::time::Duration,
    /// Where its parent is.
    pub parent: Option<NodeId>,
}

/// What a process has told its kernel's scheduler.
#[derive(Clone, Copy, Default, Debug)]
pub struct Priority {
    /// Its nice value is above 0.
    pub is_nice: bool,
    /// It may use only some of its node's CPUs (sched_setaffinity(2)).
    pub is_bound: bool,
}

/// What a process goes on using wherever it runs.
#[derive(Clone, Default, Debug)]
pub struct Ties {
    /// That of its working directory.
    pub volume: Option<VolumeId>,
    /// What it is about to execute, if the tree has that.
    pub program: Option<Ino>,
    /// The files of the tree that a shell may have opened for it to read, the largest first.
    pub inputs: Vec<Ino>,
    /// The nodes that have the pipes, sockets and terminals of its standard streams; those of unmovable partners first.
    pub partners: Vec<(Tied, NodeId)>,
    /// Memory that it holds, MiB, and loses by an exec.
    pub resident_mib: u32,
}

/// What is known of a child that fork(2) has made and that has executed nothing since.
#[derive(Clone, Debug)]
pub struct ChildQuestion {
    pub pid: Pid,
    pub host_pid: u32,
    /// Absolute path of the program that it shares with its parent.
    pub program: Arc<[u8]>,
    /// What it has inherited.
    pub wish: PlaceWish,
    pub priority: Priority,
    /// It has computed for a while; otherwise it is just made and has run nothing.
    pub is_working: bool,
    /// It has seen no more of its processor than the node's baseline.
    pub is_within_baseline: bool,
}

/// What a process asks for. Its children and later programs inherit that, until an exec has `DUNIX_PLACE` in its environment.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum PlaceWish {
    /// Nothing, or any other value: the fabric's policy decides.
    #[default]
    Policy,
    /// `local`: on the node that it is on.
    Local,
    /// `spread`: every exec on the next node in turn.
    Spread,
    /// `pin`: where the policy has placed it.
    Pin,
}

impl PlaceWish {
    /// Reads the flags of an exec request; a bit that means nothing is ignored. `None`: they say nothing.
    pub(crate) const fn of_flags(flags: u32) -> Option<PlaceWish> {
        if flags & EXEC_PLACE_LOCAL != 0 {
            Some(PlaceWish::Local)
        } else if flags & EXEC_PLACE_SPREAD != 0 {
            Some(PlaceWish::Spread)
        } else if flags & EXEC_PLACE_PIN != 0 {
            Some(PlaceWish::Pin)
        } else if flags & EXEC_PLACE_POLICY != 0 {
            Some(PlaceWish::Policy)
        } else {
            None
        }
    }

    /// The flags of an exec request that ask for it.
    pub(crate) const fn flags(self) -> u32 {
        match self {
            PlaceWish::Policy => EXEC_PLACE_POLICY,
            PlaceWish::Local => EXEC_PLACE_LOCAL,
            PlaceWish::Spread => EXEC_PLACE_SPREAD,
            PlaceWish::Pin => EXEC_PLACE_PIN,
        }
    }

    /// Reads the environment of a root, as the shim does at an exec.
    pub(crate) fn of_environment(environment: &[Vec<u8>]) -> PlaceWish {
        let value = environment.iter().find_map(|entry| entry.strip_prefix(b"DUNIX_PLACE="));
        match value {
            Some(b"local") => PlaceWish::Local,
            Some(b"spread") => PlaceWish::Spread,
            Some(b"pin") => PlaceWish::Pin,
            _ => PlaceWish::Policy,
        }
    }
}

/// Where an image runs, and why, for people.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Decision {
    pub placement: Placement,
    /// At most [`REASON_BYTES_MAX`](dunix_wire::processes::image::REASON_BYTES_MAX) bytes of it are kept.
    pub why: String,
}

/// Where an image runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Placement {
    Here,
    /// At that node; if it refuses, here.
    At(NodeId),
    /// At that node; if it refuses, the exec fails.
    OnlyAt(NodeId),
}

/// Places everything on this node.
#[derive(Clone, Copy, Debug)]
pub struct StayHere;

impl Policy for StayHere {
    fn place(&self, _question: &PlaceQuestion) -> Decision {
        Decision { placement: Placement::Here, why: "everything stays here".into() }
    }
    fn may_send_child(&self, _program: &[u8]) -> bool {
        false
    }
}

/// This node's side of a connection of TCP that is led to or from another node. Nobody else gets it while this lasts.
pub trait Lead: Send {
    /// That node.
    fn peer(&self) -> NodeId;
    fn socket(&self) -> BorrowedFd<'_>;
    /// Has it send an end of file and leave the socket alone. The result brings what has come until the other side's end, unless some was lost.
    fn take(self: Box<Self>) -> oneshot::Receiver<Vec<u8>>;
}

/// Answers the doorbell's operations on terminals and ports, and hears of lost terminals.
pub trait Extension: Send + Sync + 'static {
    /// A call whose operation this driver does not know. Must not block; the answer may be given
    /// later, from anywhere.
    fn handle_call(&self, call: DoorbellCall);
    /// A root that is about to start leads a session that this terminal (of the
    /// [`RunSpec`](crate::RunSpec)) controls. Comes again, with another number, if it could not
    /// start where it should have; not at all if it then does not start.
    fn handle_root(&self, _pid: Pid, _terminal: ObjectId) {}
    /// A process at another node asks something of a terminal that has its home here.
    fn handle_terminal_call(&self, call: TerminalCall) {
        call.conclude(Err(Errno::NOTTY));
    }
    /// Opens the controlling terminal, whose home is here, of a process at another node.
    ///
    /// # Errors
    /// `ENXIO` if it has none here.
    fn open_terminal(&self, _pid: Pid, _job: Job, _flags: OFlags) -> Result<OwnedFd, Errno> {
        Err(Errno::NXIO)
    }
    /// A process at another node is about to name a port with a socket whose home is here, or has got
    /// one, as [`OP_BIND`](dunix_guest_abi::doorbell::OP_BIND),
    /// [`OP_BOUND`](dunix_guest_abi::doorbell::OP_BOUND), [`OP_CONNECT`](dunix_guest_abi::doorbell::OP_CONNECT)
    /// and [`OP_SEND`](dunix_guest_abi::doorbell::OP_SEND) say of a process here.
    fn handle_port_call(&self, call: PortCall) {
        call.conclude(Ok(0));
    }
    /// Which node has a port of TCP or UDP, if one is known to.
    fn port_holder(&self, _port: u16, _is_datagram: bool) -> Boxed<'_, Option<NodeId>> {
        Box::pin(std::future::ready(None))
    }
    /// Has sockets `listen` at a port that another node is about to give up.
    fn handle_port_coming<'a>(
        &'a self,
        _port: u16,
        _is_datagram: bool,
        listen: &'a (dyn Fn() -> Result<(), Errno> + Sync),
    ) -> Boxed<'a, Result<(), Errno>> {
        Box::pin(async { listen() })
    }
    /// Sockets of another node listen in the place of these, and are to get the connections that these have or still get.
    fn handle_port_leaving(
        &self,
        _listeners: Vec<OwnedFd>,
        _is_datagram: bool,
        _to: NodeId,
    ) -> Boxed<'_, ()> {
        Box::pin(async {})
    }
    /// The lead whose socket has this name and this peer's.
    fn lead_with(&self, _names: [SocketAddr; 2]) -> Option<Box<dyn Lead>> {
        None
    }
    /// Answers as [`LockAct::run`] does, for all nodes. A wait that is cancelled ends with `EINTR`.
    fn handle_lock_call<'a>(
        &'a self,
        call: LockCall,
        _cancelled: &'a Notify,
    ) -> Boxed<'a, Result<Option<PartLock>, Errno>> {
        Box::pin(async move {
            match call.act.run(call.descriptor.as_fd()) {
                Err(Errno::AGAIN) if call.waiter.is_some() => Err(Errno::NOLCK),
                other => other,
            }
        })
    }
    /// A process may leave this node with locks of these files of the tree (fcntl(2), `F_SETLK`); until the answer is dropped,
    /// who asks for one of them here waits.
    fn handle_locks_leaving(&self, _files: Vec<u64>) -> LocksLeaving {
        Box::new(())
    }
    /// Opens a regular file of the tree by its number, with this daemon's rights. Blocks on the tree.
    ///
    /// # Errors
    /// What open(2) reports; `EOPNOTSUPP` if the kernel serves the tree.
    fn open_by_number(&self, _ino: u64, _access: OFlags) -> Result<OwnedFd, Errno> {
        Err(Errno::OPNOTSUPP)
    }
    /// A process comes to this node with locks: [`LocksAnswer`] says whether it may set them.
    fn handle_locks_coming(
        &self,
        _pid: Pid,
        _host_pid: u32,
        _locks: Vec<HeldLock>,
        answer: LocksAnswer,
    ) {
        answer.conclude(Ok(Box::new(HostsLocks)));
    }
    /// The leader of a session has ended whose terminal is this node's ([`dunix_proc_table::Effect::HangUp`]), or
    /// [was](crate::Processes::await_leader). It may be told twice.
    fn handle_leader_end(&self, session: Pid);
    /// The process's controlling terminal was taken away.
    fn handle_terminal_lost(&self, pid: Pid);
    /// Whether a file of the tree may have extended attributes, by what is known: answers at once.
    /// `None`: the kernel serves the tree, and may be asked.
    fn may_have_attributes(&self, _ino: u64) -> Option<bool> {
        None
    }
    /// Whether a file of the tree may have a lease here that readers break (fcntl(2), `F_SETLEASE`): answers at once.
    fn has_write_lease(&self, _ino: u64) -> bool {
        false
    }
    /// Returns what ends when all that was written to files here so far would outlive this node; nothing if it would. Must not block.
    /// An authority that has been silent for `silence_max` already is left out.
    fn flush_files(&self, _silence_max: std::time::Duration) -> Vec<Boxed<'static, ()>> {
        Vec::new()
    }
    /// A new image of a process is about to start here; the former one had these threads. Must not block.
    fn handle_exec(&self, _pid: Pid, _threads: &[Pid]) {}
    /// A process has gone from this node.
    fn handle_gone(&self, pid: Pid);
}

/// What a process at another node is about to do with a socket whose home is here.
#[derive(Debug)]
pub struct PortCall {
    /// `OP_BIND`, `OP_BOUND` (no address), `OP_CONNECT` or `OP_SEND` (also of a socket that has no ports).
    pub operation: u64,
    /// A duplicate of the socket.
    pub socket: OwnedFd,
    /// `struct sockaddr` as the process gave it.
    pub address: Vec<u8>,
    pub(crate) answer: oneshot::Sender<Result<u32, Errno>>,
}

impl PortCall {
    /// Lets the call go on (0), says that it is done
    /// ([`IS_BOUND`](dunix_guest_abi::doorbell::IS_BOUND)), or gives its errno; one that is dropped
    /// goes on.
    pub fn conclude(self, result: Result<u32, Errno>) {
        // Who closes it next frees its port.
        drop(self.socket);
        // The caller's node may be gone.
        let _ = self.answer.send(result);
    }
}

/// What a process at another node asks about a lock of a description whose home is here.
#[derive(Debug)]
pub struct LockCall {
    /// A duplicate of its descriptor.
    pub descriptor: OwnedFd,
    /// The file, if it may be the tree's: the number of its file system (major, minor), and its own.
    pub file: Option<((u32, u32), u64)>,
    pub act: LockAct,
    /// The process and the thread that wait for it, if the call is one that does.
    pub waiter: Option<(Pid, Pid)>,
}

/// Lasts while a process leaves with locks.
pub type LocksLeaving = Box<dyn Any + Send + Sync>;

/// The locks of a process that comes. Dropped, it never was here.
pub trait LocksComing: Send + Sync {
    /// The process's kernel has them now.
    fn are_set(&mut self);
    /// The process lives here from now on.
    fn stay(self: Box<Self>);
}

/// Where the answer to [`Extension::handle_locks_coming`] goes: the locks, or the descriptor of one that cannot be had here.
pub struct LocksAnswer(pub(crate) oneshot::Sender<Result<Box<dyn LocksComing>, i32>>);

impl LocksAnswer {
    /// Tells whoever makes the process.
    pub fn conclude(self, result: Result<Box<dyn LocksComing>, i32>) {
        // It may have given up, and drops what it gets.
        let _ = self.0.send(result);
    }
}

/// Locks that the host alone keeps.
struct HostsLocks;

impl LocksComing for HostsLocks {
    fn are_set(&mut self) {}
    fn stay(self: Box<Self>) {}
}

/// Knows no further operation (`ENOSYS`).
#[derive(Clone, Copy, Debug)]
pub struct NoExtension;

impl Extension for NoExtension {
    fn handle_call(&self, call: DoorbellCall) {
        match call.op() {
            // Without a tree that is one on all nodes, the host's locks are all there are.
            OP_LOCK => call.conclude(Ok(LOCK_HOST.cast_signed())),
            _ => call.refuse(Errno::NOSYS),
        }
    }
    fn handle_leader_end(&self, _session: Pid) {}
    fn handle_terminal_lost(&self, _pid: Pid) {}
    fn handle_gone(&self, _pid: Pid) {}
}
