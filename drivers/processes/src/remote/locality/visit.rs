//! Processes go to what can be used at one node only: objects of System V IPC (svipc(7)), POSIX message queues (mq_overview(7)),
//! files that others have mapped for writing (mmap(2)), devices, files that are to have a lease or a name, and other processes, of which a kernel is asked.
//!
//! ```text
//!  shmget(2), semget(2), msgget(2), mq_open(3), mmap(2)
//!       --> founder: who keeps it? --another node--> the process moves, and makes its call there
//! ```
//! The number of a System V object tells at which node it was made, and who uses one goes there. He stays from then on, until he needs something of another node.
//! Threads that need different nodes have turns. Segments that are attached move with all who have them, as mapped files do. Who has a message queue open stays,
//! so these are all made at one node.

use super::listed::{exists, is_segment_listed, without_object};
use super::numbering::{MakersTurn, is_number_of, number_next};
use crate::moving::MapWish;
use crate::node::Node;
use dunix_guest_abi::doorbell::{PATH_BYTES, REMOTE_NOT};
use dunix_ids::{Company, Ino, NodeId, Pid};
use dunix_linux::guest_memory::GuestMemory;
use dunix_linux::{Errno, Result, segments};
use dunix_wire::processes::{CallOutcome, IpcKind, MoveRequest, MoveWish, SharedName};
use rustix::fs::fstat;
use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;

const SHMGET: u64 = 29;
const SEMGET: u64 = 64;
const MSGGET: u64 = 68;
const MQ_OPEN: u64 = 240;
const MQ_UNLINK: u64 = 241;
/// Longest name of a message queue (`NAME_MAX`).
const QUEUE_NAME_BYTES_MAX: usize = 255;
/// `IPC_CREAT`, and `O_CREAT` of a message queue.
const CREATE: u64 = 0o1000;
const CREATE_QUEUE: u64 = 0o100;
/// `IPC_PRIVATE`: always a new object.
const PRIVATE: i32 = 0;
/// How long a process tries to go while something passing is in the way, such as another move.
pub(crate) const GOES_WITHIN: Duration = Duration::from_secs(10);
pub(super) const GOES_AGAIN_AFTER: Duration = Duration::from_millis(5);
/// How often who cannot go to the mappers of a file asks whether they are still there.
const MAPPERS_ASKED_AFTER: Duration = Duration::from_millis(50);
/// How long a process stays for one thread's object before it goes to another's. Both may wait for hours, and each turn is a move.
const THREADS_TURN: Duration = Duration::from_millis(100);
/// How long after an arrival the thread has made its call for which the process has come.
const TOLD_WITHIN: Duration = Duration::from_millis(2);
/// How often the keeper is asked for anew: what had the key may have been removed there.
const TURNS_MAX: usize = 3;

/// What a process has asked for since it executed its program.
#[derive(Clone, Default, Debug)]
pub(crate) struct IpcUse {
    /// Its threads that are in shmget(2), semget(2) or msgget(2).
    asks: BTreeMap<Pid, Ask>,
    /// The bond for which its last move was refused.
    refused_for: Option<Bond>,
    /// Numbers that it has got.
    numbers: Vec<(IpcKind, i32)>,
    /// There are more than [`NUMBERS_MAX`].
    are_more: bool,
    /// It has asked for something of another node, and gives them up for that: its shim finds their objects again.
    is_leaving: bool,
    /// The thread that has got the first of them, and when.
    first_user: Option<(Pid, Instant)>,
    /// Sets of semaphores in which the kernel undoes something when it ends (`SEM_UNDO`, semop(2)). That outlasts an exec, and is not a child's.
    undoing: BTreeSet<i32>,
}

/// A thread's call for a number.
#[derive(Clone, Debug)]
struct Ask {
    /// The key that it may make: this node does not give that up meanwhile.
    makes: Option<(IpcKind, i32)>,
    /// The key with which it has been told to make its call here.
    due: Option<SharedName>,
    _turn: Option<MakersTurn>,
}

/// What keeps a process at this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Bond {
    /// It has something to be undone, or knows too many numbers.
    Lasting,
    /// It knows this number.
    Object(IpcKind, i32),
    /// It is about to get one.
    Asking,
}

impl Bond {
    /// Whether another try is worth it. `is_away`: whether a segment comes or goes; the kernel lists it meanwhile.
    fn has_passed(self, is_away: impl FnOnce(&SharedName) -> bool) -> bool {
        match self {
            Bond::Lasting => false,
            Bond::Object(kind, number) => {
                is_away(&SharedName::Number(kind, number)) || !exists(kind, number)
            }
            Bond::Asking => true,
        }
    }
}

/// Most threads of a process that ask at a time; beyond that one is forgotten.
const ASKS_MAX: usize = 4096;
/// Most numbers of a process that are told apart.
const NUMBERS_MAX: usize = 64;

impl IpcUse {
    /// What keeps it here, such as a number that means nothing elsewhere; `attached`: segments that would go with it.
    pub(crate) fn bond(&self, attached: &[i32]) -> Option<Bond> {
        if self.are_more && !self.is_leaving || self.has_undoing() {
            return Some(Bond::Lasting);
        }
        let goes = |kind, number| {
            self.is_leaving || kind == IpcKind::SharedMemory && attached.contains(&number)
        };
        let mut numbers = self.numbers.iter().copied();
        match numbers.find(|&(kind, number)| !goes(kind, number) && exists(kind, number)) {
            Some((kind, number)) => Some(Bond::Object(kind, number)),
            None => self.asks.values().any(|ask| ask.due.is_some()).then_some(Bond::Asking),
        }
    }

    /// It has not moved because of this.
    pub(crate) fn note_refusal(&mut self, bond: Bond) {
        self.refused_for = Some(bond);
    }

    /// Whether one of its threads may be making an object with this key.
    pub(crate) fn may_make(&self, kind: IpcKind, key: i32) -> bool {
        self.asks.values().any(|ask| ask.makes == Some((kind, key)))
    }

    /// Whether one of its threads is about to look for this key in this node's kernel.
    pub(crate) fn looks_for(&self, key: &SharedName) -> bool {
        self.asks.values().any(|ask| ask.due.as_ref() == Some(key))
    }

    fn ask(&mut self, tid: Pid, ask: Ask) {
        if self.asks.len() >= ASKS_MAX {
            self.asks.pop_first();
        }
        self.asks.insert(tid, ask);
    }

    /// Whether the end of its process at this node's kernel would change a semaphore.
    pub(crate) fn has_undoing(&self) -> bool {
        self.undoing.iter().any(|number| exists(IpcKind::Semaphores, *number))
    }

    /// Until when a thread waits before it takes its process away from what another one uses.
    fn turn_of_other(&self, tid: Pid) -> Option<Instant> {
        self.first_user.filter(|(user, _)| *user != tid).map(|(_, since)| since + THREADS_TURN)
    }

    /// It has a new program.
    pub(crate) fn forget_numbers(&mut self) {
        *self = IpcUse { undoing: std::mem::take(&mut self.undoing), ..IpcUse::default() };
    }

    fn note_undoing(&mut self, number: i32) {
        if self.undoing.len() >= NUMBERS_MAX {
            self.undoing.retain(|number| exists(IpcKind::Semaphores, *number));
        }
        // Beyond that it is bound by the others.
        if self.undoing.len() < NUMBERS_MAX {
            self.undoing.insert(number);
        }
    }

    /// Those of these segments whose numbers it knows.
    pub(crate) fn segments(&self, attached: &[i32]) -> Vec<i32> {
        let knows = |number: &i32| self.numbers.contains(&(IpcKind::SharedMemory, *number));
        attached.iter().copied().filter(knows).collect()
    }

    /// What a process that has moved knows.
    pub(crate) fn of_segments(segments: &[i32]) -> IpcUse {
        let numbers = segments.iter().map(|number| (IpcKind::SharedMemory, *number));
        IpcUse { numbers: numbers.take(NUMBERS_MAX).collect(), ..IpcUse::default() }
    }

    /// What a child knows.
    pub(crate) fn for_child(&self) -> IpcUse {
        IpcUse { numbers: self.numbers.clone(), are_more: self.are_more, ..IpcUse::default() }
    }

    /// A call has returned.
    fn learn(&mut self, tid: Pid, kind: IpcKind, number: Option<i32>) {
        self.asks.remove(&tid);
        let Some(number) = number.filter(|number| !self.numbers.contains(&(kind, *number))) else {
            return;
        };
        self.first_user.get_or_insert_with(|| (tid, Instant::now()));
        if self.numbers.len() == NUMBERS_MAX && !self.are_more {
            self.numbers.retain(|&(kind, number)| exists(kind, number));
        }
        if self.numbers.len() < NUMBERS_MAX {
            self.numbers.push((kind, number));
        } else {
            self.are_more = true;
        }
    }
}

fn kind_of(number: u64) -> Result<IpcKind> {
    Ok(match number {
        SHMGET => IpcKind::SharedMemory,
        SEMGET => IpcKind::Semaphores,
        MSGGET => IpcKind::Queue,
        _ => return Err(Errno::INVAL),
    })
}

/// What a process is about to use.
pub(crate) enum Wanted {
    /// An object of System V IPC. `makes`: it is made if there is none.
    Object { kind: IpcKind, key: i32, makes: bool },
    /// The same by a number that nothing has here, or that of a segment.
    Numbered(IpcKind, i32),
    /// A POSIX message queue, to open or to remove.
    Queue { name: Vec<u8>, makes: bool },
    /// A file that it maps with `MAP_SHARED`.
    File(OwnedFd, MapWish),
    /// A file of the tree that it has mapped so, and is to write from now on.
    Mapping(Ino),
    /// A process or thread that it makes a call on.
    Process(Pid),
    /// A device of this other node.
    Device(NodeId),
    /// A description that lives at this other node.
    Home(NodeId),
    /// The name of the terminal with this number.
    Terminal(u32),
}

impl Wanted {
    /// `args`: the number of the system call, the key, the flags.
    pub(crate) fn object(args: [u64; 5]) -> Result<Wanted> {
        let [number, key, flags, ..] = args;
        let kind = kind_of(number)?;
        let key = u32::try_from(key & 0xffff_ffff).unwrap_or(0).cast_signed();
        Ok(Wanted::Object { kind, key, makes: flags & CREATE != 0 })
    }

    /// `args`: the number of the system call that makes such objects, and the object's.
    pub(crate) fn numbered(args: [u64; 5]) -> Result<Wanted> {
        Ok(Wanted::Numbered(kind_of(args[0])?, i32::try_from(args[1]).map_err(|_| Errno::INVAL)?))
    }

    /// `args`: the number of the system call, the address of the name, the flags; `None` for a call about something else.
    pub(crate) fn queue(memory: &GuestMemory, args: [u64; 5]) -> Result<Option<Wanted>> {
        let [number, at, flags, ..] = args;
        let makes = match number {
            MQ_OPEN => flags & CREATE_QUEUE != 0,
            MQ_UNLINK => false,
            _ => return Ok(None),
        };
        let name = memory.read_string(at, PATH_BYTES)?;
        Ok(Some(Wanted::Queue { name, makes }))
    }

    /// Kind and key of the object of System V IPC that may be made.
    fn makes(&self) -> Option<(IpcKind, i32)> {
        match *self {
            Wanted::Object { kind, key, makes } if makes || key == PRIVATE => Some((kind, key)),
            _ => None,
        }
    }

    /// The key or number of an object of System V IPC.
    fn ipc_name(&self) -> Option<SharedName> {
        match *self {
            Wanted::Object { kind, key, .. } => Some(SharedName::Key(kind, key)),
            Wanted::Numbered(kind, number) => Some(SharedName::Number(kind, number)),
            _ => None,
        }
    }

    /// Whether no other node can have it.
    fn is_new(&self) -> bool {
        match self {
            Wanted::Object { key, .. } => *key == PRIVATE,
            // The kernel says what is wrong with a name that none can have.
            Wanted::Queue { name, .. } => {
                name.is_empty() || name.len() > QUEUE_NAME_BYTES_MAX || name.contains(&b'/')
            }
            _ => false,
        }
    }

    /// By which nodes find it, and whether the asker keeps it if nobody does. None: it is this node's alone. May ask the tree.
    fn name(&self, node: &Node) -> Result<Option<(SharedName, bool)>> {
        match self {
            Wanted::Object { kind, key, makes } => Ok(Some((SharedName::Key(*kind, *key), *makes))),
            Wanted::Queue { name, makes } => Ok(Some((SharedName::Queue(name.clone()), *makes))),
            // Who only reads sees what others write, wherever they are.
            Wanted::File(_, wish) if !wish.writes() => Ok(None),
            Wanted::File(file, _) => {
                let stat = fstat(file)?;
                Ok(node
                    .is_trees(stat.st_dev)
                    .then_some((SharedName::Mapped(Ino(stat.st_ino)), true)))
            }
            Wanted::Mapping(ino) => Ok(Some((SharedName::Mapped(*ino), true))),
            Wanted::Numbered(..)
            | Wanted::Process(_)
            | Wanted::Device(_)
            | Wanted::Home(_)
            | Wanted::Terminal(_) => Ok(None),
        }
    }

    /// What the call ends with if the process cannot go.
    fn refusal(&self) -> Errno {
        match self {
            Wanted::Object { makes: true, .. } | Wanted::Queue { makes: true, .. } => Errno::NOSPC,
            Wanted::Object { makes: false, .. } | Wanted::Queue { makes: false, .. } => {
                Errno::NOENT
            }
            Wanted::File(..) | Wanted::Device(_) => Errno::NODEV,
            Wanted::Mapping(_) => Errno::ACCESS,
            Wanted::Numbered(..) => Errno::INVAL,
            Wanted::Process(_) => Errno::PERM,
            Wanted::Home(_) | Wanted::Terminal(_) => Errno::REMOTE,
        }
    }
}

impl Node {
    /// Works on what a process has asked for, if it is here.
    pub(crate) fn with_ipc<R>(&self, pid: Pid, work: impl FnOnce(&mut IpcUse) -> R) -> Option<R> {
        self.with(|state, _| state.locals.get_mut(&pid).map(|local| work(&mut local.ipc)))
    }

    /// Whether a thread may make its call for an object or a message queue here at once: there is nobody to ask or to wait for.
    pub(crate) fn try_get_here(&self, thread: (Pid, Pid), wanted: &Wanted) -> bool {
        if !wanted.is_new() && self.mesh.is_some() {
            return false;
        }
        if matches!(wanted, Wanted::Object { .. }) {
            match wanted.makes().map(|(kind, _)| self.numbering.try_turn(kind, &self.runtime)) {
                Some(None) => return false,
                turn => self.note_use(thread, wanted, turn.flatten()),
            }
        }
        true
    }

    /// Brings a thread to where it gets the number of an object, and waits for its turn if it may make that.
    async fn go_to_get(
        self: &Arc<Node>,
        (pid, tid): (Pid, Pid),
        wanted: &Arc<Wanted>,
        cancelled: &Notify,
    ) -> Result<()> {
        let (makes, deadline) = (wanted.makes(), Instant::now() + GOES_WITHIN);
        let moves = matches!(**wanted, Wanted::Object { kind: IpcKind::SharedMemory, .. })
            && !wanted.is_new();
        loop {
            let left = self.arena.memory_left();
            self.with_ipc(pid, |ipc| ipc.ask(tid, Ask { makes, due: None, _turn: None }));
            if !wanted.is_new() && self.mesh.is_some() {
                self.go_to_keeper(pid, wanted, cancelled).await?;
            }
            let turn = match makes {
                Some((kind, _)) => tokio::select! {
                    biased;
                    () = cancelled.notified() => return Err(Errno::INTR),
                    turn = self.numbering.turn(kind, &self.runtime) => Some(turn),
                },
                None => None,
            };
            self.note_use((pid, tid), wanted, turn);
            // In this order: a segment that leaves from now on keeps its key here until the call is made.
            if !moves || self.arena.memory_left() == left || Instant::now() >= deadline {
                return Ok(());
            }
        }
    }

    /// The thread is about to learn the number of an object.
    fn note_use(&self, (pid, tid): (Pid, Pid), wanted: &Wanted, turn: Option<MakersTurn>) {
        let makes = wanted.makes();
        if let Some((kind, _)) = makes
            && let Err(error) = number_next(kind, self.id)
        {
            tracing::debug!(%error, "an object may get a number that another node has");
        }
        self.with_ipc(pid, |ipc| ipc.ask(tid, Ask { makes, due: wanted.ipc_name(), _turn: turn }));
    }

    /// It has learnt it, or has not. `args`: the number of the system call, what that returned, and whether something is to be undone.
    /// `ESTALE`: he is to make it anew, for nobody else has heard of it and other nodes would not find it.
    pub(crate) fn note_number(&self, (pid, tid): (Pid, Pid), args: [u64; 5]) -> Result<()> {
        let kind = kind_of(args[0])?;
        let number = i32::try_from(args[1].cast_signed()).ok().filter(|number| *number >= 0);
        let is_stray = number.is_some_and(|number| !is_number_of(self.id, number))
            && self.numbering.is_disturbed(kind);
        let noted = self.with_ipc(pid, |ipc| {
            let is_private =
                ipc.asks.get(&tid).is_some_and(|ask| ask.makes == Some((kind, PRIVATE)));
            ipc.learn(tid, kind, number);
            if let (Some(number), 1) = (number, args[2]) {
                ipc.note_undoing(number);
            }
            if is_stray && is_private { Err(Errno::STALE) } else { Ok(()) }
        });
        noted.unwrap_or(Ok(()))
    }

    /// Begins to bring a process to the node that has what it wants; the ticket of the call. Its outcome is [`REMOTE_NOT`] if that
    /// is this node.
    pub(crate) fn begin_going(
        self: &Arc<Node>,
        (pid, tid): (Pid, Pid),
        wanted: Wanted,
    ) -> Result<u64> {
        self.begin_exchange(pid, |node, ticket, cancelled| async move {
            let wanted = Arc::new(wanted);
            if let Wanted::Numbered(IpcKind::Semaphores | IpcKind::Queue, _) = *wanted {
                node.await_turn((pid, tid), &cancelled).await?;
            }
            if !matches!(*wanted, Wanted::Object { .. }) {
                node.go_to_keeper(pid, &wanted, &cancelled).await?;
            } else if let Err(errno) = node.go_to_get((pid, tid), &wanted, &cancelled).await {
                node.with_ipc(pid, |ipc| ipc.asks.remove(&tid));
                return Err(errno);
            }
            let mapped = match &*wanted {
                Wanted::File(file, wish) => {
                    node.map_if_spread((pid, ticket), file, *wish, &cancelled).await
                }
                _ => None,
            };
            let value = mapped.unwrap_or(REMOTE_NOT);
            Ok((node.id, CallOutcome { value, ..CallOutcome::default() }, Vec::new()))
        })
    }

    /// Waits while it is another thread's turn at this node's objects.
    async fn await_turn(&self, (pid, tid): (Pid, Pid), cancelled: &Notify) -> Result<()> {
        // The other one tells of itself in the instant in which both have arrived.
        let since = self.look(|state| Some(state.locals.get(&pid)?.settled.since));
        let wait = async {
            tokio::time::sleep_until((since? + TOLD_WITHIN).into()).await;
            let until = self.with_ipc(pid, |ipc| ipc.turn_of_other(tid))??;
            tokio::time::sleep_until(until.into()).await;
            Some(())
        };
        tokio::select! {
            biased;
            () = cancelled.notified() => Err(Errno::INTR),
            _ = wait => Ok(()),
        }
    }

    /// Brings a process to the node that has what it wants, which may itself be moving; ends without an error if that is here.
    pub(super) async fn go_to_keeper(
        self: &Arc<Node>,
        pid: Pid,
        wanted: &Arc<Wanted>,
        cancelled: &Notify,
    ) -> Result<()> {
        let deadline = Instant::now() + GOES_WITHIN;
        if let Wanted::Queue { name, makes: true } = &**wanted {
            self.join_queues(pid, name, deadline, cancelled).await?;
        }
        loop {
            if let Some(name) = wanted.ipc_name() {
                self.away.settled_unless(&name, cancelled).await?;
                // For as long as the move takes: what is written to it meanwhile would be lost.
                if self.away.has(&name) {
                    continue;
                }
            }
            let Some(keeper) = self.other_keeper(pid, wanted, cancelled).await? else {
                return Ok(());
            };
            if self.would_stay_behind(wanted).await {
                if Instant::now() >= deadline {
                    self.note(
                        pid,
                        format!("cannot take a removed file to {keeper}, which has it mapped"),
                    );
                    return Err(wanted.refusal());
                }
                tokio::select! {
                    () = tokio::time::sleep(MAPPERS_ASKED_AFTER) => continue,
                    () = cancelled.notified() => return Err(Errno::INTR),
                }
            }
            if self.go_to(pid, keeper, deadline, cancelled).await? {
                continue;
            }
            // A segment may have come since its keeper was asked for, and be what keeps the process here.
            let name = wanted.ipc_name().ok_or(wanted.refusal())?;
            let is_here = is_segment_listed(&name);
            if !self.away.has(&name) {
                return if is_here { Ok(()) } else { Err(wanted.refusal()) };
            }
        }
    }

    /// Whether a file is wanted that has no name. Its descriptor does not move, so the process would come back for it, and so on for ever.
    async fn would_stay_behind(&self, wanted: &Arc<Wanted>) -> bool {
        if !matches!(**wanted, Wanted::File(..)) {
            return false;
        }
        let wanted = wanted.clone();
        let is_nameless = move || matches!(&*wanted, Wanted::File(file, _) if fstat(file).is_ok_and(|it| it.st_nlink == 0));
        self.runtime.spawn_blocking(is_nameless).await.unwrap_or(false)
    }

    /// Brings a process that is to make a message queue to where the others are, if it can go.
    async fn join_queues(
        self: &Arc<Node>,
        pid: Pid,
        name: &[u8],
        deadline: Instant,
        cancelled: &Notify,
    ) -> Result<()> {
        let name = SharedName::Queue(name.to_vec());
        let is_here = without_object(vec![name.clone()]).is_empty();
        if is_here || self.other_keeper_of(pid, name, false, cancelled).await?.is_some() {
            return Ok(());
        }
        while let Some(keeper) =
            self.other_keeper_of(pid, SharedName::Queues, true, cancelled).await?
            && self.go_to(pid, keeper, deadline, cancelled).await?
        {}
        Ok(())
    }

    /// Moves a process to a node. Returns whether it should be tried again; else it stays.
    ///
    /// # Errors
    /// `EINTR`: it has gone, its thread parks, or a signal has come. A move goes on.
    pub(crate) async fn go_to(
        self: &Arc<Node>,
        pid: Pid,
        to: NodeId,
        deadline: Instant,
        cancelled: &Notify,
    ) -> Result<bool> {
        if self.stays(pid, to) {
            return Ok(false);
        }
        self.with_ipc(pid, |ipc| ipc.is_leaving = true);
        // Its memory is spread first: a try that fails for that would answer who asks again.
        let wish = MoveWish { no_wait: true, company: Company::Few, ..MoveWish::default() };
        let going = async {
            let Some(Err(refusal)) = self.move_away(MoveRequest { pid, to, wish }).await else {
                // It has gone, there or elsewhere, and makes its call anew.
                return Err(Errno::INTR);
            };
            if refusal.is_passing() && Instant::now() < deadline {
                tokio::time::sleep(GOES_AGAIN_AFTER).await;
                return Ok(true);
            }
            tracing::info!(%pid, %to, %refusal, "a process cannot go to what it uses");
            self.note(pid, format!("cannot go to {to}, which has what it uses: {refusal}"));
            Ok(false)
        };
        tokio::select! {
            again = going => again,
            () = cancelled.notified() => Err(Errno::INTR),
        }
    }

    /// Whether it is known that a process cannot go to a node. A try that fails late has parked who waits for it, so that he asks again.
    fn stays(&self, pid: Pid, to: NodeId) -> bool {
        let (was_refused, host_pid) = self.with(|state, _| {
            let local = state.locals.get_mut(&pid);
            (local.is_some_and(|local| local.settled.was_just_refused(to)), state.host_pid(pid))
        });
        // Another thread may have had an object here for a moment only.
        let bond = self.with_ipc(pid, |ipc| ipc.refused_for.take_if(|_| was_refused)).flatten();
        let has_passed = bond.is_some_and(|bond| bond.has_passed(|name| self.away.has(name)));
        let was_refused = was_refused && !has_passed;
        was_refused || host_pid.is_some_and(|host_pid| self.check_namespaces(host_pid).is_err())
    }

    /// Which other node has what a process wants.
    async fn other_keeper(
        self: &Arc<Node>,
        pid: Pid,
        wanted: &Arc<Wanted>,
        cancelled: &Notify,
    ) -> Result<Option<NodeId>> {
        if matches!(**wanted, Wanted::Home(home) if home == self.id) {
            // It has followed the process here, which gets the description itself only by arriving.
            let mut peers = self.mesh.iter().flat_map(|mesh| mesh.peer_nodes());
            // One that was emptied may be switched off at any moment.
            let detour = peers.find(|node| self.policy.takes_programs(*node));
            return detour.map(Some).ok_or(wanted.refusal());
        }
        if let Wanted::Device(node) | Wanted::Home(node) = **wanted {
            return Ok(Some(node));
        }
        if let Wanted::Terminal(number) = **wanted {
            return self.keeper_of_terminal(number).await;
        }
        if let Wanted::Process(other) = &**wanted {
            return Ok(self.node_of(*other).await.filter(|node| *node != self.id));
        }
        if let Wanted::Numbered(kind, number) = **wanted {
            return self.other_keeper_by_number(pid, kind, number, cancelled).await;
        }
        // The tree may be asked.
        let (node, asked) = (self.clone(), wanted.clone());
        let named = self.runtime.spawn_blocking(move || asked.name(&node));
        let name = named.await.unwrap_or(Err(Errno::IO))?;
        let Some((name, claims)) = name else { return Ok(None) };
        self.other_keeper_of(pid, name, claims, cancelled).await
    }

    /// Which other node has the object of a number: the one that made it, unless it is a segment that has moved.
    async fn other_keeper_by_number(
        self: &Arc<Node>,
        pid: Pid,
        kind: IpcKind,
        number: i32,
        cancelled: &Notify,
    ) -> Result<Option<NodeId>> {
        let (name, moves) = (SharedName::Number(kind, number), kind == IpcKind::SharedMemory);
        if moves && exists(kind, number) {
            return Ok(None);
        }
        let peers = self.mesh.iter().flat_map(|mesh| mesh.peer_nodes());
        let makers: Vec<NodeId> = peers.filter(|node| is_number_of(*node, number)).collect();
        for maker in makers {
            if self.is_bound_at(maker, name.clone()).await {
                return Ok(Some(maker));
            }
        }
        // In this order: a node tells the founder before it lets go of a segment.
        if moves { self.other_keeper_of(pid, name, false, cancelled).await } else { Ok(None) }
    }

    /// Whether what is wanted is a segment that is here, and neither comes nor goes.
    pub(crate) fn has_segment(&self, wanted: &Wanted) -> bool {
        let Wanted::Numbered(kind @ IpcKind::SharedMemory, number) = *wanted else { return false };
        !self.away.has(&SharedName::Number(kind, number)) && segments::status(number).is_ok()
    }

    /// Which other node has what a name is of. `claims`: else this one does, for the process.
    pub(crate) async fn other_keeper_of(
        self: &Arc<Node>,
        pid: Pid,
        name: SharedName,
        claims: bool,
        cancelled: &Notify,
    ) -> Result<Option<NodeId>> {
        if claims {
            self.note_name(name.clone(), Some(pid));
        }
        self.away.settled_unless(&name, cancelled).await?;
        let mut not = None;
        for _ in 0..TURNS_MAX {
            let found = self.find_keeper_but(name.clone(), claims, not).await?;
            match found.map(|keeper| keeper.node).filter(|node| *node != self.id) {
                Some(keeper) if !self.is_bound_at(keeper, name.clone()).await => not = found,
                other => return Ok(other),
            }
        }
        // It claims the name again and again: that is where it is to be made.
        Ok(not.filter(|_| claims).map(|keeper| keeper.node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_has_a_number_that_means_nothing_elsewhere_is_bound() {
        let _segment = match dunix_linux::segments::Attached::make(23 << 15 | 4712, 0, 4096) {
            Err(Errno::ACCESS | Errno::NOENT) => return, // Not root, or the kernel does not let choose.
            made => made.unwrap(),
        };
        let mut used = IpcUse::default();
        assert_eq!(used.bond(&[]), None);
        let tid = Pid::new(7).unwrap();
        used.learn(tid, IpcKind::SharedMemory, Some(23 << 15 | 4712));
        used.learn(tid, IpcKind::SharedMemory, Some(23 << 15 | 4713));
        assert!(!used.bond(&[]).unwrap().has_passed(|_| false), "one is there");
        assert!(used.bond(&[]).unwrap().has_passed(|_| true), "it is on its way");
        assert_eq!(used.for_child().bond(&[]), used.bond(&[]));
        assert_eq!(used.bond(&[23 << 15 | 4712]), None, "it goes along, and the other is no more");
        assert!(Bond::Object(IpcKind::SharedMemory, 23 << 15 | 4713).has_passed(|_| false));
        assert_eq!(used.segments(&[23 << 15 | 4712, 5]), [23 << 15 | 4712]);
        dunix_linux::segments::remove(23 << 15 | 4712).unwrap();
    }

    #[test]
    fn each_thread_that_asks_keeps_its_key_and_its_process_here() {
        let (mut used, kind) = (IpcUse::default(), IpcKind::Queue);
        let [first, second] = [7, 8].map(|tid| Pid::new(tid).unwrap());
        let key = SharedName::Key(kind, 42);
        let ask = |is_due: bool| Ask {
            makes: Some((kind, 42)),
            due: is_due.then_some(key.clone()),
            _turn: None,
        };
        used.ask(first, ask(false));
        assert_eq!((used.bond(&[]), used.may_make(kind, 42)), (None, true));
        assert!(!used.looks_for(&key));
        used.ask(second, ask(true));
        assert!(used.looks_for(&key));
        used.learn(first, kind, None);
        assert_eq!((used.bond(&[]), used.may_make(kind, 42)), (Some(Bond::Asking), true));
        assert_eq!(used.for_child().bond(&[]), None);
        used.learn(second, kind, None);
        assert_eq!((used.bond(&[]), used.may_make(kind, 42)), (None, false));
    }
}
