//! The state of a node's process driver, and the one way to change it.
//!
//! Everything that decides is in [`State`] behind one mutex. [`Node::with`] runs a closure on it
//! and then, with the mutex released, carries out the table's effects in the order in which they
//! were decided: whoever finds another thread at that leaves his effects to it.

use crate::balance::Settled;
use crate::call::{Caller, DoorbellCall};
use crate::children::{FanOut, Nursery};
use crate::config::{Decision, Extension, PlaceWish, Policy};
use crate::counts::Counts;
use crate::cpu_limit::Newcomers;
use crate::heralds::Heralds;
use crate::inspect::{EVENTS_KEPT, ProcessEvent};
use crate::launch::Launching;
use crate::limits::Limits;
use crate::list::Stories;
use crate::moving::pager::{Offers, Paging, WorkingSet};
use crate::moving::{
    Away, Halls, Laid, Made, Moves, Patterns, ProgramCopies, Promised, Spawning, Stem,
};
use crate::oom::OomKills;
use crate::ops::{Errand, FilePrivileges, ForkClaims, Pidfds, PrivilegedShim};
use crate::procfs::ProcFacts;
use crate::remote::{
    Bearings, Binding, Claims, Correspondents, Dismissal, HeldCalls, Homes, InFlight, IpcUse,
    MapJob, Mirrors, Names, Numbering, Passing, RemoteTable, Senders,
};
use crate::shared::{Replica, SharedMemory};
use crate::slots::{SlotArena, SlotIndex, SlotPool};
use crate::taken::Taken;
use crate::terminal::TerminalState;
use crate::threads::{OwnThreads, Tasks};
use crate::tracing::Tracing;
use dunix_guest_abi::doorbell::{LinkerHint, RecordFdList};
use dunix_ids::{NodeId, ObjectId, Pid};
use dunix_keeper::protocol::ChildChange;
use dunix_limits::Room;
use dunix_linux::capabilities::is_lent;
use dunix_proc_table::{Effect, HostTarget, KillTarget, ProcTable, Token};
use dunix_transport::Mesh;
use dunix_wire::processes::kernel::Kernel;
use dunix_wire::processes::processor::{Baseline, Processor};
use dunix_wire::processes::resident::Privileges;
use dunix_wire::processes::{Answer, Credentials, Errno, ExitStatus, MoveId, Rusage};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{Notify, broadcast, watch};

/// Ends of host processes that nobody has claimed yet; beyond it the oldest are forgotten.
const EARLY_ENDS_MAX: usize = 1024;
/// The same for stops.
const EARLY_STOPS_MAX: usize = 1024;
/// How long such a stop may still be claimed. Shorter than the host takes to give the number to
/// another process.
const EARLY_STOP_LIFETIME: Duration = Duration::from_secs(2);

/// One node's process driver.
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) mesh: Option<Mesh>,
    pub(crate) keeper: OwnedFd,
    /// The shim's executable.
    pub(crate) shim: &'static [u8],
    /// There may be others than that of the arena, which give privileges.
    pub(crate) has_copied_shim: AtomicBool,
    pub(crate) privileges: Option<FilePrivileges>,
    pub(crate) namespaces: Vec<OwnedFd>,
    pub(crate) clock_offsets: String,
    pub(crate) root: Vec<u8>,
    pub(crate) ids_base: u32,
    pub(crate) policy: Arc<dyn Policy>,
    pub(crate) processor: Processor,
    pub(crate) kernel: Kernel,
    pub(crate) baseline: Option<Baseline>,
    pub(crate) sites: crate::baseline::Sites,
    pub(crate) nursery: Nursery,
    pub(crate) brief_children: crate::ops::BriefChildren,
    pub(crate) fan_out: FanOut,
    pub(crate) tables: crate::remote::Tables,
    pub(crate) extension: Arc<dyn Extension>,
    pub(crate) arena: SlotArena,
    pub(crate) homes: Homes,
    pub(crate) mirrors: Mirrors,
    pub(crate) names: Names,
    pub(crate) terminal_numbers: crate::remote::TerminalNumbers,
    /// Names of sockets that are about to be bound.
    pub(crate) binding: Binding,
    pub(crate) claims: Claims,
    pub(crate) away: Away,
    /// Whose turn it is to make an object of System V IPC.
    pub(crate) numbering: Numbering,
    /// What those who have left have open still.
    pub(crate) remains: crate::remote::Remains,
    /// Descriptors in messages.
    pub(crate) passing: Passing,
    /// What stands for other nodes' sockets of datagrams.
    pub(crate) correspondents: Correspondents,
    /// Who sends to sockets from other nodes.
    pub(crate) senders: Senders,
    /// Who owns descriptions for others.
    pub(crate) heralds: Heralds,
    /// Descriptors in messages of relayed sockets.
    pub(crate) bearings: Bearings,
    /// Pages of processes that leave.
    pub(crate) offers: Offers,
    /// Bring pages: nothing there waits for anything of a guest but its memory.
    pub(crate) page_threads: OwnThreads,
    pub(crate) runtime: Tasks,
    pub(crate) events: broadcast::Sender<ProcessEvent>,
    pub(crate) counts: Counts,
    /// Tells the doorbell's thread that [`Node::arrivals`] or a deadline has changed, or that a held call may have its outcome.
    pub(crate) bell: Arc<OwnedFd>,
    /// Guests that trace guests.
    pub(crate) tracing: Tracing,
    /// A process that moved here, or was just made, may move on.
    pub(crate) arrived: Notify,
    /// On processes; of use at the founder.
    pub(crate) limits: Limits,
    /// There are new numbers for processes and threads.
    pub(crate) numbers: Notify,
    /// The others take this node for dead.
    pub(crate) is_fenced: watch::Sender<bool>,
    /// Held while one spawn is being asked of the keeper.
    pub(crate) asking: Mutex<()>,
    /// Memory that processes of several nodes use.
    pub(crate) shared: Arc<SharedMemory>,
    /// Held while some is spread: those who share it stand still.
    pub(crate) spreading: tokio::sync::Mutex<()>,
    /// Processes that are frozen, arrive, or have given themselves away.
    pub(crate) halls: Halls,
    /// Host processes that are being made for arrivals, by token.
    pub(crate) spawning: Mutex<BTreeMap<u64, Spawning>>,
    /// Those of which they are forked, by whom they are for.
    pub(crate) stems: Mutex<BTreeMap<Privileges, Arc<Stem>>>,
    /// Those that have the memory of a process that may come.
    pub(crate) laid: Mutex<BTreeMap<(MoveId, Pid), Laid>>,
    /// Which call of [`Node::lay`] is to bring one, by a number of its own. Locked before `laid`.
    pub(crate) laying: Mutex<BTreeMap<(MoveId, Pid), u64>>,
    /// Drafts that serve many children.
    pub(crate) patterns: Patterns,
    /// Memory that is copied here ahead of moves, by its source and number.
    pub(crate) precopies: Mutex<BTreeMap<(NodeId, u64), Arc<Made>>>,
    /// Of programs without a name.
    pub(crate) program_copies: ProgramCopies,
    /// Memory of processes that come.
    pub(crate) promised: Promised,
    pub(crate) oom_kills: OomKills,
    /// Names this node's build of the shim.
    pub(crate) shim_name: OnceLock<u64>,
    /// The namespaces in which guests begin, as links say which they are.
    pub(crate) guests_namespaces: OnceLock<Vec<Vec<u8>>>,
    /// What files about processes tell of this node.
    pub(crate) proc_facts: OnceLock<ProcFacts>,
    /// Boot sockets that the doorbell's thread has not seen yet.
    pub(crate) arrivals: Mutex<Vec<(u64, OwnedFd)>>,
    pub(crate) held_calls: HeldCalls,
    started: Instant,
    state: Mutex<State>,
    effects: Mutex<VecDeque<Due>>,
    /// Held by the thread that carries out effects.
    carrying_out: Mutex<()>,
}

/// What is to be done in its turn.
enum Due {
    /// With the span of the system call that led to it: another thread may carry it out.
    Effect(Effect, tracing::Span),
    Answer(DoorbellCall, dunix_linux::Result<i64>),
}

/// What is decided upon.
pub(crate) struct State {
    pub(crate) table: ProcTable,
    /// For how many processes of those who are limited.
    pub(crate) room: Room,
    pub(crate) moves: Moves,
    pub(crate) locals: BTreeMap<Pid, Local>,
    pub(crate) newcomers: Newcomers,
    /// The controlling terminals whose home is this node.
    pub(crate) terminals: BTreeMap<ObjectId, TerminalState>,
    /// Leaders of sessions whose ends terminals of this node wait for.
    pub(crate) awaited_leaders: BTreeSet<Pid>,
    pub(crate) slots: SlotPool,
    /// Host PIDs that a forking parent has named for its child, until the child rings.
    pub(crate) claims: ForkClaims,
    /// Those with [`Local::forked_by`], and since when.
    pub(crate) unbound: BTreeMap<Pid, Instant>,
    pub(crate) launches: BTreeMap<u64, Launching>,
    pub(crate) roots: BTreeMap<Pid, crate::run::Launcher>,
    /// Calls that wait for a process or thread to be set up; each goes on when its sender is dropped.
    pub(crate) held_orders: Vec<(Pid, tokio::sync::oneshot::Sender<()>)>,
    pub(crate) stories: Stories,
    /// What guests have that stands for processes.
    pub(crate) pidfds: Pidfds,
    /// Calls on remote descriptors, by process and ticket.
    pub(crate) in_flight: BTreeMap<(Pid, u64), InFlight>,
    /// How many execs from other nodes are under way.
    pub(crate) adoptions: usize,
    /// How often each process has waited for an answer of a node since the last [round](crate::balance).
    pub(crate) questions: BTreeMap<(Pid, NodeId), crate::balance::Questions>,
    /// How often a process has come here with an object of another node, until the last lets go.
    pub(crate) arrivals: BTreeMap<ObjectId, u32>,
    /// How many mounts of this node's own each session has made that has a process here.
    pub(crate) mounters: BTreeMap<Pid, u32>,
    /// Those that were made with the descriptors or directories of their maker in common (`CLONE_FILES`, `CLONE_FS`), and their makers.
    pub(crate) sharers: BTreeSet<Pid>,
    /// Until when all that descends from a process [stays here](State::is_gathered).
    pub(crate) gathered: BTreeMap<Pid, Instant>,
    pub(crate) is_shutting_down: bool,
    /// When the doorbell's thread looks at deadlines next, at the latest.
    pub(crate) next_look: Duration,
    early_ends: VecDeque<(Instant, u32, ExitStatus, Rusage)>,
    /// Stops and continuations of host processes that nobody has claimed yet.
    early_stops: VecDeque<(Instant, u32, ChildChange)>,
    pending: BTreeMap<u64, Pending>,
    next_token: u64,
}

/// How a root ended.
#[derive(Clone, Copy, Debug)]
pub struct RootEnd {
    pub status: ExitStatus,
    pub rusage: Rusage,
}

/// A process of this node, beside what the table knows.
#[derive(Debug)]
pub(crate) struct Local {
    pub(crate) slot: SlotIndex,
    /// What remains of it here keeps the slot (see [`Donor`](crate::moving::Donor)).
    pub(crate) slot_is_lent: bool,
    /// The parent that prepared the fork, until the child is bound.
    pub(crate) forked_by: Option<Pid>,
    /// Where a child that does not ring has its fork word.
    pub(crate) fork_word: Option<u64>,
    pub(crate) ticket: Option<Ticket>,
    pub(crate) exe_path: Arc<[u8]>,
    /// Its program, if that was started at this node, or had a name in the tree when the process came.
    pub(crate) exe: Option<Arc<OwnedFd>>,
    /// What it has asked for, or inherited.
    pub(crate) wish: PlaceWish,
    /// It was made here by fork(2), has executed nothing since and been asked nowhere.
    pub(crate) is_young: bool,
    /// As far as it has told, it has seen no more of its processor than the [baseline](crate::baseline).
    pub(crate) is_within_baseline: bool,
    /// Since when it runs here, and how firmly.
    pub(crate) settled: Settled,
    /// Why it runs here, for people.
    pub(crate) placed: Arc<str>,
    /// Why it is about to move, unless somebody has just said so.
    pub(crate) leaves_for: Option<Arc<str>>,
    /// Where its exec is to go, until it has asked again in full: the policy counts its decisions, and takes nodes in turn.
    pub(crate) exec_decision: Option<Decision>,
    pub(crate) remote: RemoteTable,
    /// Pages that it, or whom it was forked from, has not got yet from its last node.
    pub(crate) paging: Option<Paging>,
    pub(crate) working_set: WorkingSet,
    /// The [peaks](dunix_guest_abi::proc_text::PEAKS) of its program at earlier nodes.
    pub(crate) peaks_kib: [u64; 2],
    /// What it has asked System V IPC for.
    pub(crate) ipc: IpcUse,
    /// Calls of mmap(2) whose outcome is still to be heard, or to be found.
    pub(crate) mapping: Vec<MapJob>,
    /// Memory of several nodes that its parent had mapped, until its own faults there are served.
    pub(crate) inherited: Vec<Arc<Replica>>,
    /// It executes at another node, or tries to.
    pub(crate) is_executing_away: bool,
    /// Another process has taken descriptors of it, which the shim does not know: none of them counts as private.
    pub(crate) was_taken_from: bool,
    /// Its host process has executed a program that gives privileges, or has tried to.
    pub(crate) got_privileges: bool,
    /// Of which all its errands are clones.
    pub(crate) errands: Errand,
    /// Its first thread has ended, although the host has it.
    pub(crate) lacks_first_thread: bool,
    /// Its host process has ended; the end is told when its relays have drained.
    pub(crate) is_ending: bool,
    pub(crate) dismissal: Dismissal,
}

/// The right to start one image.
#[derive(Debug)]
pub(crate) struct Ticket {
    pub(crate) exe: TicketExe,
    /// The shim that starts it, if the program gives privileges.
    pub(crate) shim: Option<PrivilegedShim>,
    /// Where the guest keeps the plain one open, as it says; never with privileges.
    pub(crate) kept_shim: Option<u32>,
    pub(crate) exe_path: Vec<u8>,
    pub(crate) exec_fn: Vec<u8>,
    pub(crate) wish: PlaceWish,
    /// See [`START_UNPLACED`](dunix_guest_abi::doorbell::START_UNPLACED).
    pub(crate) is_unplaced: bool,
    /// The signals that the new image ignores, if the old one has said so.
    pub(crate) ignored: Option<u64>,
    /// With them, those that it blocks.
    pub(crate) blocked: u64,
    pub(crate) record_fds: RecordFdList,
    pub(crate) linker: LinkerHint,
    /// Who executes it, if that is known already.
    pub(crate) users: Option<Credentials>,
}

/// Where the program of a ticket is.
#[derive(Debug)]
pub(crate) enum TicketExe {
    /// With the daemon.
    Held(Taken),
    /// With the daemon, and open in the guest at this number.
    Kept(Taken, i32),
    /// Already open in the guest at [`dunix_keeper::protocol::EXE_FD`].
    AtGuest,
}

impl TicketExe {
    /// The program, if the daemon has it.
    pub(crate) fn held(&self) -> Option<BorrowedFd<'_>> {
        match self {
            TicketExe::Held(exe) | TicketExe::Kept(exe, _) => Some(exe.as_fd()),
            TicketExe::AtGuest => None,
        }
    }

    /// The program's number, if the daemon has it.
    pub(crate) fn inode(&self) -> Option<u64> {
        match self {
            TicketExe::Held(exe) | TicketExe::Kept(exe, _) => exe.inode(),
            TicketExe::AtGuest => None,
        }
    }
}

/// Who waits for a token.
pub(crate) enum Pending {
    /// A guest; its answer is the table's.
    Call(DoorbellCall),
    /// A guest that asked for a process's host number: wherever it is, it is not here.
    Location(DoorbellCall),
    /// A guest that gets this descriptor for a process if that exists.
    Pidfd(DoorbellCall, OwnedFd),
    /// A descriptor for a process, by its inode.
    End(u64),
    /// A guest that wants to know whether this process has executed.
    Executed(DoorbellCall, Pid),
    /// A process that is woken, to ask again about that child.
    Sleeper(Pid, Pid),
    /// A terminal, for the end of its session's leader.
    Leader(Pid),
    /// The daemon itself.
    Daemon(tokio::sync::oneshot::Sender<Result<Answer, Errno>>),
}

impl Local {
    /// Whether it has been made and runs no image yet.
    pub(crate) fn is_starting(&self) -> bool {
        self.forked_by.is_some() || self.ticket.is_some()
    }
}

impl Node {
    /// See [`Local::peaks_kib`].
    pub(crate) fn earlier_peaks_kib(&self, pid: Pid) -> [u64; 2] {
        self.look(|state| state.locals.get(&pid).map_or([0; 2], |local| local.peaks_kib))
    }

    /// Says why a process is about to move.
    pub(crate) fn explain_move(&self, pid: Pid, to: NodeId, story: &str, why: &str) {
        self.note(pid, format!("{story} {to}: {why}"));
        self.with(|state, _| {
            if let Some(local) = state.locals.get_mut(&pid) {
                local.leaves_for = Some(why.into());
            }
        });
    }

    pub(crate) fn new(
        config: crate::config::ProcessesConfig,
        table: ProcTable,
        arena: SlotArena,
        bell: OwnedFd,
        (homes, shared): (Homes, Arc<SharedMemory>),
        page_threads: OwnThreads,
        (runtime, limits): (Handle, Limits),
    ) -> Node {
        Node {
            id: config.node,
            mesh: config.mesh,
            brief_children: crate::ops::BriefChildren::new(&config.keeper),
            keeper: config.keeper,
            shim: config.shim,
            has_copied_shim: AtomicBool::new(false),
            privileges: config.privileges,
            namespaces: config.namespaces,
            clock_offsets: config.clock_offsets,
            root: config.root,
            ids_base: config.ids_base,
            policy: config.policy,
            processor: config.processor,
            kernel: config.kernel,
            baseline: config.baseline,
            sites: Default::default(),
            nursery: Nursery::default(),
            fan_out: FanOut::new(),
            tables: Default::default(),
            extension: config.extension,
            arena,
            homes,
            mirrors: Mirrors::default(),
            names: Names::new(config.keepers),
            terminal_numbers: Default::default(),
            binding: Binding::default(),
            claims: Claims::default(),
            away: Away::default(),
            numbering: Numbering::default(),
            remains: crate::remote::Remains::default(),
            passing: Passing::default(),
            correspondents: Correspondents::default(),
            senders: Senders::default(),
            heralds: Heralds::default(),
            bearings: Bearings::default(),
            offers: Offers::default(),
            page_threads,
            runtime: Tasks(runtime),
            events: broadcast::Sender::new(EVENTS_KEPT),
            counts: Counts::default(),
            bell: Arc::new(bell),
            tracing: Tracing::default(),
            arrived: Notify::new(),
            numbers: Notify::new(),
            limits,
            is_fenced: watch::Sender::new(false),
            asking: Mutex::default(),
            shared,
            spreading: tokio::sync::Mutex::default(),
            halls: Halls::default(),
            spawning: Mutex::default(),
            stems: Mutex::default(),
            laid: Mutex::default(),
            laying: Mutex::default(),
            patterns: Patterns::default(),
            precopies: Mutex::default(),
            program_copies: ProgramCopies::default(),
            promised: Promised::default(),
            oom_kills: OomKills::new(config.memory_events),
            shim_name: OnceLock::new(),
            guests_namespaces: OnceLock::new(),
            proc_facts: OnceLock::new(),
            arrivals: Mutex::default(),
            held_calls: HeldCalls::default(),
            started: Instant::now(),
            state: Mutex::new(State::new(table, Moves::new(config.node))),
            effects: Mutex::default(),
            carrying_out: Mutex::default(),
        }
    }

    /// The table's clock.
    pub(crate) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Runs `decide` on the state, then carries out what the table wants done.
    pub(crate) fn with<R>(&self, decide: impl FnOnce(&mut State, Duration) -> R) -> R {
        let result = {
            let mut state = lock(&self.state);
            let result = decide(&mut state, self.now());
            state.release_orders();
            let mut effects = lock(&self.effects);
            while let Some(effect) = state.table.poll_effect() {
                if let Effect::Wake { pid } = effect
                    && let Some(local) = state.locals.get(&pid)
                {
                    // Before anybody can hear of the change in another way and ask.
                    self.arena.note(local.slot);
                }
                effects.push_back(Due::Effect(effect, dunix_transport::cause::current()));
            }
            result
        };
        self.carry_out_effects();
        result
    }

    /// Notes what may as well be lost, unless somebody has the state. Not for changes of the table.
    pub(crate) fn if_free(&self, note: impl FnOnce(&mut State)) {
        if let Ok(mut state) = self.state.try_lock() {
            note(&mut state);
        }
    }

    /// Notes the host's number of a process that stands for another. This is for threads that have become a guest's user, and so carries out
    /// no effects: those that wait may be anybody's, and a signal to another user would be refused, and lost.
    pub(crate) fn note_stand_in(&self, host_pid: u32, pid: Pid) {
        lock(&self.state).table.note_former_host(host_pid, pid);
    }

    /// Looks at the state without changing the table.
    pub(crate) fn look<R>(&self, look: impl FnOnce(&State) -> R) -> R {
        look(&lock(&self.state))
    }

    fn carry_out_effects(&self) {
        assert!(!is_lent(), "effects need the daemon's own rights");
        while !lock(&self.effects).is_empty() {
            // Another thread is at it: it looks again after it has let go.
            let Ok(turn) = self.carrying_out.try_lock() else { return };
            self.do_what_is_due(turn);
        }
    }

    fn do_what_is_due(&self, _turn: MutexGuard<'_, ()>) {
        loop {
            let Some(due) = lock(&self.effects).pop_front() else { return };
            match due {
                Due::Effect(effect, span) => span.in_scope(|| self.carry_out(effect)),
                Due::Answer(call, result) => call.conclude(result),
            }
        }
    }

    /// Waits until every effect decided so far has been carried out.
    pub(crate) fn settle_effects(&self) {
        self.do_what_is_due(lock(&self.carrying_out));
        // Others may have left theirs to this thread.
        self.carry_out_effects();
    }

    /// Answers a call when every effect decided so far has been carried out; does not wait for that.
    pub(crate) fn conclude_in_order(&self, call: DoorbellCall, result: dunix_linux::Result<i64>) {
        lock(&self.effects).push_back(Due::Answer(call, result));
        self.carry_out_effects();
    }

    /// Wakes the doorbell's thread if it would sleep beyond a deadline.
    pub(crate) fn heed_deadlines(&self) {
        if self.look(|state| state.next_deadline().is_some_and(|at| at < state.next_look)) {
            self.ring_bell();
        }
    }

    /// Makes the doorbell's thread look at arrivals and deadlines.
    pub(crate) fn ring_bell(&self) {
        let _ = rustix::io::write(&self.bell, &1_u64.to_ne_bytes());
    }
}

impl State {
    pub(crate) fn new(table: ProcTable, moves: Moves) -> State {
        State {
            table,
            moves,
            locals: BTreeMap::new(),
            newcomers: Newcomers::default(),
            terminals: BTreeMap::new(),
            awaited_leaders: BTreeSet::new(),
            slots: SlotPool::new(),
            claims: ForkClaims::default(),
            unbound: BTreeMap::new(),
            launches: BTreeMap::new(),
            roots: BTreeMap::new(),
            held_orders: Vec::new(),
            stories: Stories::default(),
            pidfds: Pidfds::default(),
            in_flight: BTreeMap::new(),
            room: Room::default(),
            adoptions: 0,
            questions: BTreeMap::new(),
            arrivals: BTreeMap::new(),
            mounters: BTreeMap::new(),
            sharers: BTreeSet::new(),
            is_shutting_down: false,
            next_look: Duration::ZERO,
            early_ends: VecDeque::new(),
            early_stops: VecDeque::new(),
            gathered: BTreeMap::new(),
            pending: BTreeMap::new(),
            next_token: 0,
        }
    }

    /// When the table or a move wants to look at the clock.
    pub(crate) fn next_deadline(&self) -> Option<Duration> {
        self.table.next_deadline().into_iter().chain(self.moves.deadline()).min()
    }

    /// A number that no other operation, launch or ticket of this node has.
    pub(crate) fn fresh_number(&mut self) -> u64 {
        self.next_token += 1;
        self.next_token
    }

    /// Keeps `who` until the table answers the token.
    pub(crate) fn expect_reply(&mut self, who: Pending) -> Token {
        let token = self.fresh_number();
        self.pending.insert(token, who);
        Token(token)
    }

    /// Whether a maker is going to be woken for its child.
    pub(crate) fn will_wake(&self, maker: Pid, child: Pid) -> bool {
        self.pending.values().any(|who| match who {
            Pending::Sleeper(sleeper, awaited) => (*sleeper, *awaited) == (maker, child),
            _ => false,
        })
    }

    pub(crate) fn take_pending(&mut self, token: Token) -> Option<Pending> {
        self.pending.remove(&token.0)
    }

    /// The process that a host thread belongs to.
    pub(crate) fn caller(&self, host_tid: u32) -> Option<Caller> {
        let tid = self.table.from_host(host_tid)?;
        let pid = self.table.process_of(tid)?;
        match self.table.to_host(pid)? {
            HostTarget::Process(host_pid) => Some(Caller { pid, tid, host_pid, host_tid }),
            HostTarget::Thread { .. } => None,
        }
    }

    /// The host PID of a process that runs here.
    pub(crate) fn host_pid(&self, pid: Pid) -> Option<u32> {
        match self.table.to_host(pid)? {
            HostTarget::Process(host_pid) => Some(host_pid),
            HostTarget::Thread { .. } => None,
        }
    }

    /// Who has a host number, or had it last. Of a child that has not run, or has ended before it was named, there is only its
    /// parent's claim, which is newer than whoever had the number before.
    pub(crate) fn last_with_host(&self, host: u32) -> Option<Pid> {
        let claimed = || self.claims.get(&host).copied();
        self.table.from_host(host).or_else(claimed).or_else(|| self.table.was_host(host))
    }

    /// Remembers the end of a host process that no record names yet.
    pub(crate) fn remember_early_end(&mut self, host_pid: u32, end: (ExitStatus, Rusage)) {
        if self.early_ends.len() >= EARLY_ENDS_MAX {
            self.early_ends.pop_front();
        }
        self.early_ends.push_back((Instant::now(), host_pid, end.0, end.1));
        self.early_stops.retain(|&(_, stopped, _)| stopped != host_pid);
    }

    /// A host process has stopped, or goes on. A child may do so before its parent has named it, and one that is made here before it is
    /// known.
    pub(crate) fn host_stopped(&mut self, now: Duration, host_pid: u32, change: ChildChange) {
        if let Some(pid) = self.table.from_host(host_pid) {
            return self.note_stop(now, pid, change);
        }
        let keeps = self.awaits_word();
        let is_old = |at: &Instant| at.elapsed() > EARLY_STOP_LIFETIME;
        while self.early_stops.len() >= EARLY_STOPS_MAX
            || !keeps && self.early_stops.front().is_some_and(|(at, ..)| is_old(at))
        {
            self.early_stops.pop_front();
        }
        self.early_stops.push_back((Instant::now(), host_pid, change));
    }

    /// Tells of a process that is just named what it has done before.
    pub(crate) fn note_early_stops(&mut self, now: Duration, pid: Pid, host_pid: u32) {
        let of_it = |&(_, stopped, _): &(Instant, u32, ChildChange)| stopped == host_pid;
        if !self.early_stops.iter().any(of_it) {
            return;
        }
        let (its, others) = std::mem::take(&mut self.early_stops).into_iter().partition(of_it);
        self.early_stops = others;
        let its: VecDeque<_> = its;
        for (_, _, change) in its {
            self.note_stop(now, pid, change);
        }
    }

    fn note_stop(&mut self, now: Duration, pid: Pid, change: ChildChange) {
        match change {
            ChildChange::Stopped(signal) => {
                self.table.stopped(now, pid, u8::try_from(signal).unwrap_or(0));
            }
            _ => self.table.continued(now, pid),
        }
    }

    /// Forgets and returns the end of a child's host process that came before its claim. One from before the fork was another's.
    pub(crate) fn take_early_end(
        &mut self,
        child: Pid,
        host_pid: u32,
    ) -> Option<(ExitStatus, Rusage)> {
        let since = *self.unbound.get(&child)?;
        let mut later =
            self.early_ends.iter().enumerate().rev().take_while(|(_, end)| end.0 >= since);
        let (at, _) = later.find(|(_, end)| end.1 == host_pid)?;
        self.early_ends.remove(at).map(|(_, _, status, rusage)| (status, rusage))
    }

    /// Whether there is a child, perhaps, that does not ring and whose parent has not spoken yet.
    pub(crate) fn awaits_word(&self) -> bool {
        self.all_unnamed().any(|(_, local)| local.fork_word.is_some())
    }

    /// The children that their parents have asked for and not named.
    pub(crate) fn all_unnamed(&self) -> impl Iterator<Item = (Pid, &Local)> {
        let unbound = self.unbound.keys().filter_map(|pid| Some((*pid, self.locals.get(pid)?)));
        unbound.filter(|(pid, local)| self.is_unnamed(*pid, local))
    }

    /// Whether a process is a child that its parent has asked for and not named.
    pub(crate) fn is_unnamed(&self, pid: Pid, local: &Local) -> bool {
        local.forked_by.is_some() && self.claims.host_of(pid).is_none()
    }

    /// Forgets a process that never ran or runs no more; idempotent.
    pub(crate) fn forget(&mut self, pid: Pid) -> Option<Local> {
        let local = self.locals.remove(&pid)?;
        if !local.slot_is_lent {
            self.slots.give_back(local.slot);
        }
        self.claims.forget(pid);
        self.unbound.remove(&pid);
        self.sharers.remove(&pid);
        self.forget_mounters();
        Some(local)
    }

    /// Refreshes what the permission checks go by; tells what that is, if the process runs here.
    pub(crate) fn refresh_credentials(&mut self, pid: Pid, base: u32) -> Option<Credentials> {
        let host_pid = self.host_pid(pid)?;
        let credentials = crate::host::Status::of(host_pid, base).ok()?.credentials();
        self.table.set_credentials(pid, credentials);
        Some(credentials)
    }

    /// The same for those of this node whom a signal is for: a process may have become somebody else
    /// since it executed.
    pub(crate) fn refresh_targets(&mut self, target: KillTarget, base: u32) {
        let process = |number: Pid| self.table.process_of(number).unwrap_or(number);
        let pids: Vec<Pid> = match target {
            KillTarget::Process(pid) => vec![process(pid)],
            KillTarget::Thread { process: Some(pid), .. } => vec![pid],
            KillTarget::Thread { process: None, thread } => vec![process(thread)],
            KillTarget::Group(group) => {
                let is_in = |pid: &&Pid| self.table.group(**pid) == Some(group);
                self.locals.keys().filter(is_in).copied().collect()
            }
            KillTarget::All => self.locals.keys().copied().collect(),
        };
        for pid in pids {
            self.refresh_credentials(pid, base);
        }
    }
}

/// Locks, whoever panicked: the state's invariants are the table's to check.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    dunix_linux::jitter::point();
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The table's words for a host process's end; `None` for a stop or continuation.
pub(crate) fn exit_status(change: ChildChange) -> Option<ExitStatus> {
    match change {
        ChildChange::Exited(status) => {
            Some(ExitStatus::Exited(u8::try_from(status & 0xff).unwrap_or(0)))
        }
        ChildChange::Killed { signal, core } => {
            let signal = u8::try_from(signal).unwrap_or(dunix_proc_table::SIGKILL);
            Some(ExitStatus::Killed { signal, dumped: core })
        }
        ChildChange::Stopped(_) | ChildChange::Continued => None,
    }
}

/// Root of the guests.
pub(crate) const ROOT: Credentials = Credentials::of_user(0);

/// The end of a process whose host process is not what ended.
pub(crate) const KILLED: ExitStatus =
    ExitStatus::Killed { signal: dunix_proc_table::SIGKILL, dumped: false };
