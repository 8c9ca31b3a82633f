//! Carries out the process table on one node.
//!
//! Owns: the doorbell of this node's guests, their arena slots, the start of images, the keeper's
//! reports, remote exec and the descriptors that stay behind. Refuses: terminals and ports (the
//! [`Extension`]'s), placement (the [`Policy`]'s), load, files.
//!
//! ```text
//!  guests --doorbell--> Server thread --\                 /--> signals, arena, answers
//!  keeper --reports---> Server thread ----> State (table) ----> messages to peers
//!  mesh   --messages--> mesh's tasks ---/                 \--> roots' ends
//! ```
//!
//! Architecture invariant: nothing is decided outside of the process table and the state's mutex;
//! no thread blocks on a guest, the keeper or a peer while it holds the mutex.

mod access;
mod apart;
mod balance;
mod baseline;
mod call;
mod children;
mod config;
mod counts;
mod cpu_limit;
mod effects;
mod heralds;
mod host;
mod inspect;
mod launch;
mod limits;
mod list;
mod moving;
mod needs;
mod node;
mod oom;
mod ops;
mod procfs;
mod remote;
mod run;
mod server;
mod shared;
mod slots;
mod standby;
mod taken;
mod terminal;
mod threads;
mod tracing;

pub use call::{Caller, DoorbellCall, errno_of};
pub use config::{
    ChildQuestion, Decision, Departure, EndedRun, Extension, Keepers, Lead, LockCall, LocksAnswer,
    LocksComing, LocksLeaving, NoExtension, PlaceQuestion, PlaceWish, Placement, Policy, PortCall,
    Priority, ProcessesConfig, Relief, StayHere, Ties,
};
pub use counts::Totals;
pub use dunix_placement::{ChildDid, NodeLoad};
pub use dunix_proc_table::KillTarget;
pub use dunix_wire::processes::limits::Subject;
pub use inspect::{Place, ProcessDetails, ProcessEvent};
pub use launch::LaunchError;
pub use moving::{Asker, Checkpoint, RestoreError, RestoreSpec, own_kernel};
pub use node::RootEnd;
pub use ops::FilePrivileges;
pub use run::{RunError, RunHandle, RunSpec};
pub use terminal::{Job, TerminalCall, TerminalState};

use dunix_guest_abi::arena::volume_device;
use dunix_ids::{Ino, NodeId, Pid, VolumeId};
use dunix_keeper::protocol::{Request, say};
use dunix_linux::Errno;
use dunix_proc_table::{ProcTable, TableConfig};
use dunix_transport::Mesh;
use dunix_wire::{Topic, processes::ProcessesMessage};
use limits::Limits;
use node::Node;
use rustix::event::{EventfdFlags, eventfd};
use rustix::process;
use shared::{MemoryFace, SharedMemory};
use std::ops::Range;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use threads::OwnThreads;

/// How often it is looked whether guests that were killed are gone.
const LOOK_FOR_GUESTS: Duration = Duration::from_millis(10);

/// What the larger calls return. An `async fn` is compiled where it is awaited, with all that it awaits: once more in each
/// program and test that calls it.
pub type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A node's process driver. Cheap to clone; [`Processes::shut_down`] ends it.
#[derive(Clone)]
pub struct Processes(Arc<Node>);

impl Processes {
    /// Starts the driver and its doorbell thread; call it inside a tokio runtime.
    pub fn start(config: ProcessesConfig) -> Result<Processes, Errno> {
        let founder = config.mesh.as_ref().map_or(config.node, Mesh::founder);
        let mut table = ProcTable::new(TableConfig {
            node: config.node,
            founder: NodeId(founder.member()),
            needs_founder: true,
        });
        table.founder_is_back(founder);
        if let Some(blocks) = config.pid_blocks.clone() {
            table.grant_within(blocks);
        }
        let arena = slots::SlotArena::new(config.node, config.shim)?;
        arena.tell_processor(config.baseline)?;
        arena.limit_memory(config.memory_limit);
        for (own, shown) in &config.devices {
            if *shown == dunix_guest_abi::arena::NAMED_MEMORY {
                moving::NAMED_MEMORY.get_or_init(|| u64::from(*own));
            }
            arena.share_device(*own, *shown)?;
        }
        let bell = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let runtime = tokio::runtime::Handle::current();
        let homes = remote::Homes::new()?;
        let threads = OwnThreads::start("pages")?;
        let pages = threads.handle().clone();
        let shared = SharedMemory::new(config.node, config.mesh.clone(), pages)?;
        let shared = Arc::new(shared);
        let limits = Limits::new(config.store.clone()).map_err(|error| {
            ::tracing::error!(%error, "the limits on processes cannot be read");
            Errno::from_io_error(&error).unwrap_or(Errno::IO)
        })?;
        let own = (homes, shared);
        let node = Node::new(config, table, arena, bell, own, threads, (runtime, limits));
        let node = Arc::new(node);
        remote::tell_readiness(&node)?;
        node.shared.set_users(Arc::downgrade(&node));
        standby::start(node.clone())?;
        if let Some(mesh) = &node.mesh {
            mesh.register(Topic::Processes, Arc::new(remote::MeshFace(node.clone())));
            mesh.register(Topic::Memory, Arc::new(MemoryFace(node.shared.clone())));
            for peer in mesh.peers() {
                node.tell(peer.node, &ProcessesMessage::TableBegun);
            }
            for unmet in mesh.unmet() {
                node.with(|state, now| state.table.handle_node_down(now, unmet));
            }
            node.runtime.spawn(balance::run(Arc::downgrade(&node)));
            node.runtime.spawn(cpu_limit::run(Arc::downgrade(&node)));
        }
        if node.is_founder() {
            let founder = node.clone();
            node.runtime.spawn(async move { founder.tell_limits(founder.id).await });
        }
        // The founder's first block is granted by its own clock.
        node.with(|state, now| state.table.handle_timeout(now));
        Ok(Processes(node))
    }

    /// Whether processes can start here: a block of PIDs is leased.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.0.look(|state| state.table.is_ready())
    }

    /// Has the founder grant these blocks of PIDs from now on; the end only may be another than before.
    pub fn grant_blocks(&self, blocks: Range<u32>) {
        self.0.with(|state, _| state.table.grant_within(blocks));
    }

    /// Returns the first block of PIDs that was never granted, as far as this node knows.
    #[must_use]
    pub fn next_block(&self) -> u32 {
        self.0.look(|state| state.table.next_block())
    }

    /// Waits until the others take this node for dead; its processes have been killed then, and none starts any more.
    pub async fn fenced(&self) {
        // The sender lives as long as this driver.
        let _ = self.0.is_fenced.subscribe().wait_for(|is_fenced| *is_fenced).await;
    }

    /// Runs a command as the leader of a session of its own.
    pub fn run(&self, spec: RunSpec) -> Boxed<'_, Result<RunHandle, RunError>> {
        Box::pin(self.0.run(spec))
    }

    /// Who keeps the location entry of a number, as far as this node knows.
    #[must_use]
    pub fn leaser(&self, pid: Pid) -> Option<NodeId> {
        self.0.look(|state| state.table.leaser(pid))
    }

    /// The story of a process as this node knows it, in readable lines; empty if it knows nothing.
    #[must_use]
    pub fn explain(&self, pid: Pid) -> Vec<String> {
        self.0.explain(pid)
    }

    /// Says whether processes may send datagrams to a loopback port without asking
    /// ([`OP_SEND`](dunix_guest_abi::doorbell::OP_SEND)) from now on.
    pub fn settle(&self, to: dunix_guest_abi::network::Destination, is_settled: bool) {
        self.0.arena.settle(to, is_settled);
    }

    /// Has guests see the fabric's number of a volume from now on where this node's file system is `own` (`st_dev`). To be
    /// called by one thread at a time.
    ///
    /// # Errors
    /// `ENFILE` with too many.
    pub fn share_device(&self, own: u32, volume: VolumeId) -> Result<(), Errno> {
        self.0.arena.share_device(own, volume_device(volume.0))
    }

    /// Whether a file of this host (`st_dev`, `st_ino`) is one of the tree's or of a volume's.
    #[must_use]
    pub fn is_of_tree(&self, device: u64, ino: Ino) -> bool {
        self.0.arena.device_of(ino.0) == Some(device)
    }

    /// A volume is no longer mounted here.
    pub fn forget_volume(&self, volume: VolumeId) {
        self.0.arena.forget_device(volume);
        self.0.forget_volume(volume);
    }

    /// Tells a process that an answer `EAGAIN` to its doorbell may have changed.
    pub fn wake(&self, pid: Pid) {
        self.0.wake(pid);
    }

    /// The kernel is about to be told the text of a symbolic link.
    pub fn note_link(&self, text: &[u8]) {
        if dunix_guest_abi::tree::may_be_far(text) {
            self.0.arena.note_far_link();
        }
    }

    /// Lets every process ask again before it locks a file (flock(2)), whatever it was granted.
    pub fn recall_locks(&self) {
        self.0.arena.recall_locks();
    }

    /// Whether a thread of this host that looks at a FIFO of the tree may go on; else its open(2) is to
    /// fail. May block for a moment.
    #[must_use]
    pub fn lets_open(&self, ino: Ino, host_tid: u32) -> bool {
        self.0.lets_open(ino, host_tid)
    }

    /// Whether a file of the tree is the program of a process here. Looks at all of them.
    #[must_use]
    pub fn runs(&self, ino: Ino) -> bool {
        let host_pids: Vec<u32> = self
            .0
            .look(|state| state.locals.keys().filter_map(|pid| state.host_pid(*pid)).collect());
        host_pids.into_iter().any(|host_pid| moving::program_of(host_pid) == Some(ino.0))
    }

    /// A thread of this host waits for an answer of another node, about files. Does not wait: that thread may be this daemon's, and have its state.
    pub fn has_asked(&self, host_tid: u32, of: NodeId) {
        self.0.if_free(|state| {
            if let Some(caller) = state.caller(host_tid) {
                state.count_file_question(caller.pid, of);
            }
        });
    }

    /// The node where a process runs; `None` if there is no such process.
    pub async fn node_of(&self, pid: Pid) -> Option<NodeId> {
        self.0.locate(pid).await
    }

    /// Counts that must return to where they were when nothing runs: (processes, objects kept for
    /// other nodes, calls in flight to them).
    #[must_use]
    pub fn counts(&self) -> (usize, usize, usize) {
        let (locals, calls) = self.0.look(|state| (state.locals.len(), state.in_flight.len()));
        (locals, self.0.homes.count(self.0.id) + self.0.shared.kept_for_others(), calls)
    }

    /// [`Policy::takes_programs`].
    #[must_use]
    pub fn takes_programs(&self, node: NodeId) -> bool {
        self.0.policy.takes_programs(node)
    }

    /// Gives what this node keeps for processes elsewhere to their nodes, from now until it [takes programs](Policy::takes_programs).
    pub fn rehome(&self) {
        self.0.runtime.spawn(self.0.clone().rehome_all());
    }

    /// How many processes are coming, leaving or ending, and how many streams have bytes of theirs yet: no list need have them here, and they
    /// would end with this node.
    #[must_use]
    pub fn in_passing(&self) -> usize {
        let streams = self.0.homes.count_passing(self.0.id);
        self.0.look(|state| {
            let (leaving, coming) = state.moves.counts();
            let ending = state.locals.values().filter(|local| local.is_ending).count();
            state.adoptions + leaving + coming + ending + streams
        })
    }

    /// Returns who keeps what has a name; only the founder knows that.
    #[must_use]
    pub fn keepers(&self) -> Keepers {
        self.0.names.keepers()
    }

    /// Limits how many processes a subject has in the fabric, or does so no more.
    ///
    /// # Errors
    /// `EIO`: the founder does not answer, or cannot keep another limit.
    pub async fn set_limit(&self, subject: Subject, processes: Option<u32>) -> Result<(), Errno> {
        self.0.set_limit(subject, processes).await.map(drop)
    }

    /// Returns how many processes subjects may have; who is not among them has no limit.
    ///
    /// # Errors
    /// `EIO`: the founder does not answer.
    pub async fn limits(&self) -> Result<Vec<(Subject, u32)>, Errno> {
        self.0.limits().await
    }

    /// Has these nodes say what they keep: the founder, which this node is, has forgotten it.
    pub async fn recover(&self, nodes: &[NodeId]) {
        self.0.recover_names(nodes).await;
    }

    /// At the founder: a node has gone while it rested, with what it kept. So has its own former life.
    pub fn forget_keeper(&self, node: NodeId) {
        self.0.names.node_gone(node);
    }

    /// Kills this node's guests, and waits until their ends are known, at most so long. None starts here any more.
    pub async fn end_guests(&self, within: Duration) {
        let ended = async {
            loop {
                let guests = self.0.with(|state, _| {
                    state.is_shutting_down = true;
                    state.locals.keys().map(|pid| state.host_pid(*pid)).collect::<Vec<_>>()
                });
                if guests.is_empty() {
                    return;
                }
                let guests = guests.into_iter().flatten();
                let guests = guests.filter_map(|guest| process::Pid::from_raw(guest.cast_signed()));
                for guest in guests {
                    // It may be gone by now.
                    let _ = process::kill_process(guest, process::Signal::KILL);
                }
                tokio::time::sleep(LOOK_FOR_GUESTS).await;
            }
        };
        if tokio::time::timeout(within, ended).await.is_err() {
            ::tracing::warn!("some guests do not end");
        }
    }

    /// Kills this node's guests and ends the keeper.
    pub fn shut_down(&self) {
        self.0.with(|state, _| state.is_shutting_down = true);
        // A keeper that is gone already has killed them.
        let _ = say(self.0.keeper.as_fd(), &Request::Shutdown);
    }
}
