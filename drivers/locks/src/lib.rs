//! Locks of files and of parts of them (flock(2), fcntl(2)) over all nodes of a fabric.
//!
//! ```text
//!  shim ──1 may I?──► this driver ──► authority: table ──► holders' nodes: do they hold it still?
//!    │                                   │
//!    ├──2 the host's own fcntl(2)        └── who waits: asked again until nothing is in the way
//!    └──3 it is done
//! ```
//!
//! Each node's kernel keeps the locks of its processes, and ends them at close, exec and exit; nothing of that is
//! reported. The tree's authority keeps a [table](dunix_locks_table) of what it granted. Before it refuses
//! anybody for an entry, the holder's node looks into its kernel's list (`/proc/locks`, proc(5)).
//!
//! What is granted for flock(2) is granted to the node, whose descriptions lock and unlock the file as they like: nobody is
//! asked again until the authority has asked here. Before that is answered, the grant is recalled. For as long a process
//! locks again the parts that it was granted.
//!
//! Refuses: files that are not the tree's; which process a lock's holder is to another node's programs is told by number
//! only. Invariants: between 1 and 3 a lock counts as held; a grant is in the authority's table as long as it is
//! not recalled.

mod authority;
mod flocked;
mod here;
mod list;
mod moving;
mod unasked;

use bytes::Bytes;
use dunix_ids::{Ino, NodeId, Pid, VolumeId};
pub use dunix_locks_table::LockTable;
use dunix_transport::{Handler, Mesh, MeshError, MeshStream, PeerEvent, Responder, cause};
use dunix_wire::{
    Malformed, Topic,
    locks::{FILES_MAX, Lock, LockCall, LockKind, LockNotice, LockOwner, LockReply, LockWish},
};
use flocked::Flocked;
pub use here::FileLock;
use list::{Device, Entry, Holder};
pub use moving::{Coming, ComingLock, Leaving};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, atomic::AtomicU64},
    time::Duration,
};
use tokio::{runtime::Handle, sync::Notify};

/// How long the authority may take for an answer, which may wait for other nodes' words.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// The tree has one number, or a few, and each volume one; what a guest mounts under their name comes after.
const DEVICES_MAX: usize = 128;

/// Files that may be locked here unasked; when they are more, all are recalled.
const GRANTS_MAX: usize = 4096;

/// This node's part in the locks. Cheap to clone.
#[derive(Clone)]
pub struct Locks(Arc<Inner>);

struct Inner {
    mesh: Mesh,
    me: NodeId,
    runtime: Handle,
    /// Used at the authority only.
    table: Mutex<LockTable>,
    /// Whether somebody looks after those who wait. Locked within `table`.
    is_watching: Mutex<bool>,
    local: Mutex<Local>,
    wake: OnceLock<Box<dyn Fn(Pid) + Send + Sync>>,
    recall: OnceLock<Box<dyn Fn() + Send + Sync>>,
    is_of_tree: OnceLock<Box<dyn Fn(u64, Ino) -> bool + Send + Sync>>,
    /// The kernel's list has locks of descriptions whose locker has ended.
    lists_ended: bool,
    /// Numbers the calls that are made here for others, and the moves from here.
    calls: AtomicU64,
    /// A process that was leaving has left, or stays.
    left: Notify,
}

/// What this node knows of its processes.
#[derive(Default)]
struct Local {
    /// Those that have asked for a lock, by the host's number.
    users: BTreeMap<u32, Pid>,
    /// How many programs each process has started here.
    images: BTreeMap<Pid, u64>,
    /// What is about to be locked.
    pending: BTreeMap<Call, (Ino, Lock)>,
    /// Who waits from elsewhere, and how he is woken.
    afar: BTreeMap<Call, Arc<Notify>>,
    /// What this node's descriptions may lock (flock(2)).
    grants: BTreeMap<Ino, LockKind>,
    flocked: Flocked,
    /// Files of which parts may be locked unasked.
    standing: BTreeSet<Ino>,
    /// Who may do so: his number on this host, and where in his memory he tells of it.
    lockers: BTreeMap<Pid, (u32, u64)>,
    /// Files with locks of processes that may be about to leave, by the number of the move.
    leaving: BTreeMap<u64, Vec<Ino>>,
    /// The numbers under which the kernel lists this node's mounts. It gives them again, also to other nodes of the same machine.
    devices: BTreeSet<(VolumeId, Device)>,
}

impl Local {
    /// Notes what is about to be locked. Not for a process that has gone or executed meanwhile: nothing would end that.
    fn begin(&mut self, call: Call, wish: (Ino, Lock)) -> bool {
        let is_here = match call {
            Call::Thread { pid, image, .. } => self.is_user(pid) && image == self.image_of(pid),
            Call::Here(_) | Call::Afar { .. } => true,
        };
        if is_here {
            self.pending.insert(call, wish);
        }
        is_here
    }

    /// The authority has let this node's descriptions lock a file. That holds only if the call is still pending: else a question that
    /// has overtaken the answer was not told of it, and has ended the grant.
    fn accept(&mut self, call: Call, how: How) -> Answer {
        let Some(&(ino, Lock { kind, .. })) = self.pending.get(&call) else { return Answer::None };
        self.flocked.add(ino);
        if how != How::Keep {
            let known = self.grants.entry(ino).or_insert(kind);
            *known = kind.max(*known);
        }
        Answer::Granted
    }

    fn is_user(&self, pid: Pid) -> bool {
        self.users.values().any(|user| *user == pid)
    }

    fn image_of(&self, pid: Pid) -> u64 {
        self.images.get(&pid).copied().unwrap_or(0)
    }

    /// The threads that a process has had so far lock nothing any more.
    fn end_image(&mut self, pid: Pid) {
        self.pending.retain(|call, _| !matches!(call, Call::Thread { pid: of, .. } if *of == pid));
        self.lockers.remove(&pid);
        *self.images.entry(pid).or_default() += 1;
    }

    /// Forgets a process; returns whether it has asked for a lock.
    fn forget(&mut self, pid: Pid) -> bool {
        self.end_image(pid);
        self.images.remove(&pid);
        let before = self.users.len();
        self.users.retain(|_, user| *user != pid);
        self.users.len() < before
    }

    /// Files that may be locked here without a further question, and are perhaps not yet in the kernel's list.
    fn about_to_be_locked(&self) -> BTreeSet<Ino> {
        let pending = self.pending.values().map(|(ino, _)| *ino);
        pending.chain(self.grants.keys().copied()).collect()
    }

    /// Whether a lock would wait for all that those wait for who are about to lock some of its bytes. They count as holders, but hold nobody up.
    fn is_behind_pending(&self, ino: Ino, lock: Lock) -> bool {
        self.pending.values().filter(|(of, it)| *of == ino && it.owner == lock.owner).all(
            |(_, it)| {
                let is_within =
                    it.kind <= lock.kind && lock.first <= it.first && it.last <= lock.last;
                is_within || it.last < lock.first || lock.last < it.first
            },
        )
    }

    /// Notes the number of the mount that a file is on.
    fn know(&mut self, device: Device, ino: Ino) {
        if self.devices.len() < DEVICES_MAX {
            self.devices.insert((ino.volume(), device));
        }
    }
}

/// What is about to lock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Call {
    /// A thread of a process of this node.
    Thread { pid: Pid, tid: Pid, image: u64 },
    /// This driver, for a process elsewhere.
    Here(u64),
    /// The same for a thread that waits.
    Afar { pid: Pid, tid: Pid, number: u64 },
}

impl Call {
    /// The process and the thread by which the authority knows it, if it may wait.
    fn caller(self) -> Option<(Pid, Pid)> {
        match self {
            Call::Thread { pid, tid, .. } | Call::Afar { pid, tid, .. } => Some((pid, tid)),
            Call::Here(_) => None,
        }
    }
}

impl Asker {
    fn call(&self) -> Call {
        Call::Thread { pid: self.pid, tid: self.tid, image: self.image }
    }
}

/// Who asks.
#[derive(Clone, Copy, Debug)]
pub struct Asker {
    /// The process.
    pub pid: Pid,
    /// The thread.
    pub tid: Pid,
    /// The process's number on this host.
    pub host_pid: u32,
    /// Which of the process's programs: the first threads of all have the same number.
    image: u64,
}

/// What is asked about the bytes `first..=last` of a file.
#[derive(Clone, Copy, Debug)]
pub struct Wish {
    /// The asker's descriptor.
    pub descriptor: i32,
    /// The first byte.
    pub first: u64,
    /// The last byte.
    pub last: u64,
    /// What the lock excludes.
    pub kind: LockKind,
    /// Who is to have it.
    pub by: By,
    /// What about it.
    pub how: How,
}

impl Wish {
    /// The lock that a process of a node means.
    fn lock(self, pid: Pid, node: NodeId) -> Lock {
        let owner = match self.by {
            By::Process => LockOwner::Process(pid),
            By::Description => LockOwner::Descriptions(node),
            By::File => LockOwner::Flocks(node),
        };
        Lock { owner, kind: self.kind, first: self.first, last: self.last }
    }
}

/// Who is to have a lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum By {
    /// The process (fcntl(2), `F_SETLK`).
    Process,
    /// The open file description (`F_OFD_SETLK`).
    Description,
    /// The open file description, of the whole file (flock(2)).
    File,
}

/// What is asked about a lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum How {
    /// To have it, or not.
    Try,
    /// The same, but not before those who wait.
    Yield,
    /// To keep what the kernel has handed on, or not. The node is granted no more: neighbours would line up in the kernel unasked.
    Keep,
    /// To have it, or to be woken when it may be worth to ask again.
    Wait,
    /// Whether somebody at another node is in its way.
    Test,
}

/// What came of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Answer {
    /// The file is not the tree's: the host keeps its locks.
    NotOurs,
    /// The host is to lock it now; then [`Locks::done`].
    Granted,
    /// This is in its way.
    Taken(Lock),
    /// The asker will be woken; after [`How::Yield`], if he asks to wait.
    Waits,
    /// `EDEADLK`.
    Deadlock,
    /// `ENOLCK`: too many locks, a daemon without descriptors, or no word from the authority.
    None,
}

impl Locks {
    /// Starts to answer peers. The founder keeps the `table`, which it has from its [last life](Locks::granted), or an empty one. Must be
    /// called within a tokio runtime.
    #[must_use]
    pub fn start(mesh: &Mesh, me: NodeId, table: LockTable) -> Locks {
        let is_waited_for = table.is_waited_for();
        let locks = Locks(Arc::new(Inner {
            mesh: mesh.clone(),
            me,
            runtime: Handle::current(),
            table: Mutex::new(table),
            is_watching: Mutex::default(),
            local: Mutex::default(),
            wake: OnceLock::new(),
            recall: OnceLock::new(),
            is_of_tree: OnceLock::new(),
            lists_ended: list::lists_ended(),
            calls: AtomicU64::new(0),
            left: Notify::new(),
        }));
        mesh.register(Topic::Locks, Arc::new(locks.clone()));
        if is_waited_for {
            locks.begin_to_watch();
        }
        locks
    }

    /// Returns what was granted, and who waits; only the founder knows that.
    #[must_use]
    pub fn granted(&self) -> LockTable {
        self.table().clone()
    }

    /// Says how a process is told to ask again; once.
    pub fn set_wake(&self, wake: impl Fn(Pid) + Send + Sync + 'static) {
        let _ = self.0.wake.set(Box::new(wake));
    }

    /// Says how processes are told to ask again before they lock a file, whatever they were granted; once.
    pub fn set_recall(&self, recall: impl Fn() + Send + Sync + 'static) {
        let _ = self.0.recall.set(Box::new(recall));
    }

    /// Says how it is told whether a file of this host (`st_dev`, `st_ino`) is one of the tree's or of a volume's; once.
    pub fn set_tree(&self, is_of_tree: impl Fn(u64, Ino) -> bool + Send + Sync + 'static) {
        let _ = self.0.is_of_tree.set(Box::new(is_of_tree));
    }

    /// The file that a descriptor of a process is open on, if its locks are the fabric's.
    fn file_of(&self, host_pid: u32, descriptor: i32) -> Option<(Device, Ino)> {
        list::file_of(host_pid, descriptor).filter(|file| self.is_of_tree(*file))
    }

    /// Not a file of a user's own mount, which may have any number.
    fn is_of_tree(&self, ((major, minor), ino): (Device, Ino)) -> bool {
        self.0.is_of_tree.get().is_some_and(|is| is(rustix::fs::makedev(major, minor), ino))
    }

    /// Names a thread that has just rung, before a later [exec](Locks::executed) can be heard of.
    #[must_use]
    pub fn asker(&self, pid: Pid, tid: Pid, host_pid: u32) -> Asker {
        Asker { pid, tid, host_pid, image: self.local().image_of(pid) }
    }

    /// Asks about a lock. What was granted counts as held until [`Locks::done`]; who gives the address of a
    /// [`Locking`](dunix_guest_abi::doorbell::Locking) may take it again until it is recalled.
    pub async fn ask(&self, asker: Asker, wish: Wish, locking: Option<u64>) -> Answer {
        let answer = self.ask_by_descriptor(asker, wish, locking).await;
        // He may have a place: by an earlier question, when the descriptor was still open, or by one without an answer.
        if matches!((wish.how, answer), (How::Wait, Answer::NotOurs | Answer::None)) {
            let local = self.local();
            // After an exec, the place of the first thread is the new program's.
            let is_replaced = asker.tid == asker.pid && asker.image != local.image_of(asker.pid);
            if local.users.contains_key(&asker.host_pid) && !is_replaced {
                self.give_up(asker.tid);
            }
        }
        answer
    }

    async fn ask_by_descriptor(&self, asker: Asker, wish: Wish, locking: Option<u64>) -> Answer {
        let Some((device, ino)) = self.file_of(asker.host_pid, wish.descriptor) else {
            return Answer::NotOurs;
        };
        let kind = (wish.by != By::File).then_some(wish.kind);
        let mut has_none = false;
        if wish.how != How::Test {
            // In this order: who has gone before this has no descriptors.
            self.local().users.insert(asker.host_pid, asker.pid);
            let Ok(info) = list::info(asker.host_pid, wish.descriptor) else { return Answer::None };
            if !list::may_lock(&info, ino, kind) {
                // The kernel refuses it.
                return Answer::NotOurs;
            }
            has_none = match wish.by {
                By::File => list::strongest(&info, Holder::Flock).is_none(),
                By::Description => list::strongest(&info, Holder::Description).is_none(),
                By::Process => false,
            };
        }
        let lock = wish.lock(asker.pid, self.0.me);
        if let Some(address) = locking {
            self.let_stand(asker, address, ino);
        }
        self.local().know(device, ino);
        if wish.by != By::File {
            self.wait_for_leavers(ino).await;
        }
        self.ask_about(asker.call(), (ino, lock), wish.how, has_none).await
    }

    /// Asks about a lock of a file of the tree; what was granted is pending then. `has_none`: it is for a description that is known to have no lock.
    async fn ask_about(
        &self,
        call: Call,
        (ino, lock): (Ino, Lock),
        how: How,
        has_none: bool,
    ) -> Answer {
        let is_of_file = matches!(lock.owner, LockOwner::Flocks(_));
        if how != How::Test {
            let mut local = self.local();
            if !local.begin(call, (ino, lock)) {
                return Answer::None;
            }
            // Who has a place in the line does not leave it for what a neighbour was granted.
            let is_in_line = how == How::Wait && has_none;
            if is_of_file
                && !is_in_line
                && local.grants.get(&ino).is_some_and(|kind| *kind >= lock.kind)
            {
                drop(local);
                // The authority may have it among those who wait.
                if let (How::Wait, Some((_, tid))) = (how, call.caller()) {
                    self.give_up(tid);
                }
                return Answer::Granted;
            }
        }
        let wish = match (how, call.caller()) {
            (How::Wait, Some((pid, tid))) => LockWish::Wait { thread: tid, process: pid },
            (How::Yield, Some((_, tid))) => LockWish::Yield { thread: tid },
            (How::Test, _) => LockWish::Test,
            _ => LockWish::Try,
        };
        let is_bare = has_none && self.local().is_behind_pending(ino, lock);
        let answer = match self.ask_authority(&LockCall::Ask { ino, lock, wish, is_bare }).await {
            Some(LockReply::Granted { .. }) => {
                if is_of_file && how != How::Test {
                    let mut local = self.local();
                    if local.grants.len() >= GRANTS_MAX {
                        local.grants.clear();
                        self.recall(&mut local);
                    }
                    return local.accept(call, how);
                }
                return Answer::Granted;
            }
            // He has nothing to give up, and would unlock what another thread gets for the description meanwhile.
            Some(LockReply::Taken(_)) if how == How::Yield && has_none => Answer::Waits,
            Some(LockReply::Taken(other)) => Answer::Taken(other),
            Some(LockReply::Waits) => Answer::Waits,
            Some(LockReply::Deadlock) => Answer::Deadlock,
            Some(LockReply::Full | LockReply::Held(_)) | None => Answer::None,
        };
        self.local().pending.remove(&call);
        answer
    }

    /// A thread has made use of what it was granted, or has not.
    pub fn done(&self, asker: Asker) {
        self.local().pending.remove(&asker.call());
    }

    /// A thread waits no more, though the authority has granted it nothing.
    pub fn give_up(&self, thread: Pid) {
        self.tell_authority(LockNotice::GivenUp(thread));
    }

    /// A thread that waits is about to park: no lock is kept for it until it asks again.
    pub fn give_up_turn(&self, thread: Pid) {
        self.tell_authority(LockNotice::Parks(thread));
    }

    /// A process with these threads has executed a program. It keeps its locks, but not what they were waiting for or about to lock.
    pub fn executed(&self, pid: Pid, threads: &[Pid]) {
        self.local().end_image(pid);
        if threads.len() > 1 && self.local().is_user(pid) {
            threads.iter().for_each(|thread| self.give_up(*thread));
        }
    }

    /// A process has gone from this node, or ended.
    pub fn gone(&self, pid: Pid) {
        let mut local = self.local();
        if local.forget(pid) {
            local.flocked.note_locker_gone();
            self.tell_gone(local, pid);
        }
    }

    /// Has the threads of a process ask again that wait here, or from elsewhere.
    fn handle_retry(&self, pid: Pid) {
        let (local, mut waits_afar) = (self.local(), false);
        for (call, woken) in &local.afar {
            if call.caller().is_some_and(|(of, _)| of == pid) {
                woken.notify_one();
                waits_afar = true;
            }
        }
        if local.is_user(pid) {
            drop(local);
            self.wake(pid);
        } else if !waits_afar {
            // It may have been killed while the authority considered its wish.
            self.tell_gone(local, pid);
        }
    }

    /// Says that a process has nothing here, before it can come and ask: a later word would end what it is granted then.
    fn tell_gone(&self, local: MutexGuard<'_, Local>, pid: Pid) {
        self.tell_authority(LockNotice::Gone(pid));
        drop(local);
    }

    /// A volume is not mounted at this node any more.
    pub fn forget_volume(&self, volume: VolumeId) {
        let local = &mut *self.local();
        local.devices.retain(|(of, _)| *of != volume);
        // Its next mount may get the same number: who locked there unasked would be missed in the kernel's list.
        local.grants.retain(|ino, _| ino.volume() != volume);
        self.recall(local);
    }

    /// Has a process ask again for what it waits for.
    fn wake(&self, pid: Pid) {
        if let Some(wake) = self.0.wake.get() {
            wake(pid);
        }
    }

    /// All files that processes of this node may have locked, or are about to.
    fn files(&self) -> std::io::Result<Vec<Ino>> {
        self.recall(&mut self.local());
        let mut files = self.local().about_to_be_locked();
        files.extend(self.being_locked()?.into_iter().map(|(ino, _)| ino));
        let text = list::read(|_| self.0.lists_ended)?;
        let devices = self.local().devices.clone();
        let ours = list::entries(&text).filter(|entry| devices.contains(&entry.mount()));
        files.extend(ours.map(|entry| entry.ino));
        Ok(files.into_iter().collect())
    }

    /// The locks of these files that processes of this node have, or are about to, but for what the thread `asker` asks for.
    fn held(&self, inos: &[Ino], asker: Option<Pid>) -> std::io::Result<Vec<(Ino, Lock)>> {
        // In this order: who is not about to lock any more is in the kernel's list.
        let (mut held, users, devices, is_flocked, grants, about_to) = {
            let mut local = self.local();
            let granted = local.grants.len();
            local.grants.retain(|ino, _| !inos.contains(ino));
            if local.grants.len() < granted || inos.iter().any(|ino| local.standing.contains(ino)) {
                self.recall(&mut local);
            }
            let asks = |call: &Call| call.caller().is_some_and(|(_, tid)| Some(tid) == asker);
            let pending =
                local.pending.iter().filter(|(call, (ino, _))| !asks(call) && inos.contains(ino));
            let pending = pending.map(|(_, wish)| *wish).collect::<Vec<_>>();
            let Local { users, devices, flocked, .. } = &*local;
            let about_to = flocked.are_too_many().then(|| local.about_to_be_locked());
            let is_flocked = flocked.may_have(inos);
            (pending, users.clone(), devices.clone(), is_flocked, flocked.grants, about_to)
        };
        held.extend(self.being_locked()?.into_iter().filter(|(ino, _)| inos.contains(ino)));
        // One lock of a whole file tells of all: no other kind can be beside it.
        let shows_all = |text: &str| {
            let flocks = list::entries(text)
                .filter(|entry| entry.holder == Holder::Flock && devices.contains(&entry.mount()));
            let flocked: Vec<Ino> = flocks.map(|entry| entry.ino).collect();
            about_to.is_none() && inos.iter().all(|ino| flocked.contains(ino))
        };
        let text = list::read(|text| {
            self.0.lists_ended
                || !is_flocked
                || shows_all(text)
                || about_to.is_none() && self.lockers_live(inos)
        })?;
        held.extend(list::entries(&text).filter_map(|entry| {
            let owner = match entry.holder {
                Holder::Process(host_pid) => LockOwner::Process(*users.get(&host_pid)?),
                Holder::Description => LockOwner::Descriptions(self.0.me),
                Holder::Flock => LockOwner::Flocks(self.0.me),
            };
            let is_asked = inos.contains(&entry.ino) && devices.contains(&entry.mount());
            let Entry { kind, first, last, .. } = entry;
            is_asked.then_some((entry.ino, Lock { owner, kind, first, last }))
        }));
        if let Some(about_to) = about_to {
            let flocks = list::entries(&text).filter(|entry| matches!(entry.holder, Holder::Flock));
            self.local().flocked.keep_only(flocks.map(|entry| entry.ino).chain(about_to), grants);
        } else if is_flocked {
            let is_free = |ino: &&Ino| {
                !held
                    .iter()
                    .any(|(of, lock)| of == *ino && matches!(lock.owner, LockOwner::Flocks(_)))
            };
            let mut local = self.local();
            inos.iter().filter(is_free).for_each(|ino| local.flocked.forget(*ino, grants));
        }
        Ok(held)
    }

    /// Whether all who may have locked these files as a whole are still there: a list that was read before this has their locks.
    fn lockers_live(&self, inos: &[Ino]) -> bool {
        let local = self.local();
        if local.flocked.may_outlast_locker(inos) {
            return false;
        }
        let users = local.users.clone();
        drop(local);
        // An end is heard of later than the kernel knows it.
        users.into_keys().all(list::exists)
    }

    async fn call(&self, to: NodeId, call: &LockCall) -> Option<LockReply> {
        let body = dunix_wire::encode(call);
        read(to, self.0.mesh.call(to, Topic::Locks, body, ANSWER_WITHIN).await)
    }

    /// Asks the founder, which may have to come back first.
    async fn ask_authority(&self, call: &LockCall) -> Option<LockReply> {
        let body = dunix_wire::encode(call);
        let answer = self.0.mesh.call_founder(Topic::Locks, body, ANSWER_WITHIN).await;
        read(self.0.mesh.founder(), answer)
    }

    fn tell_authority(&self, notice: LockNotice) {
        if let Err(error) = self.0.mesh.send_founder(Topic::Locks, dunix_wire::encode(&notice)) {
            tracing::debug!(%error, "a notice about locks is lost");
        }
    }

    fn tell(&self, to: NodeId, notice: LockNotice) {
        if let Err(error) = self.0.mesh.send(to, Topic::Locks, dunix_wire::encode(&notice)) {
            // A node that is not reached is soon declared dead, and what it held with it.
            tracing::debug!(node = %to, %error, "a notice about locks is lost");
        }
    }

    fn local(&self) -> MutexGuard<'_, Local> {
        self.0.local.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn read(node: NodeId, answer: Result<Bytes, MeshError>) -> Option<LockReply> {
    let answer = answer.inspect_err(|error| tracing::warn!(%node, %error, "no answer about locks"));
    let reply = dunix_wire::decode(&answer.ok()?);
    reply.inspect_err(|_| tracing::warn!(%node, "a malformed answer about locks")).ok()
}

/// A node that does not know what it holds gives no answer, and so keeps what the authority knows of.
fn tell_held(reply: Responder, held: std::io::Result<Vec<(Ino, Lock)>>) {
    match held {
        Ok(held) => reply.send(dunix_wire::encode(&LockReply::Held(held))),
        Err(error) => tracing::error!(%error, "the kernel's locks cannot be read"),
    }
}

impl Handler for Locks {
    fn handle_message(&self, from: NodeId, body: Bytes) -> Result<(), Malformed> {
        match dunix_wire::decode(&body)? {
            LockNotice::Retry(pid) if self.0.mesh.is_founder(from) => self.handle_retry(pid),
            LockNotice::GivenUp(thread) => self.waits_no_more(from, thread),
            LockNotice::Parks(thread) => self.table().pass_over(from, thread),
            LockNotice::Gone(pid) => self.process_gone(from, pid),
            LockNotice::Came { pid, grant } => self.process_came(from, pid, grant),
            _ => tracing::warn!(%from, "a notice about locks is refused"),
        }
        Ok(())
    }

    fn handle_call(&self, from: NodeId, body: Bytes, reply: Responder) -> Result<(), Malformed> {
        let locks = self.clone();
        match dunix_wire::decode(&body)? {
            LockCall::Ask { ino, lock, wish, is_bare }
                if self.0.me == self.0.mesh.founder() && authority::is_sound(from, &lock) =>
            {
                self.0.runtime.spawn(cause::carry(async move {
                    if wish == LockWish::Try {
                        moving::hold_back_for_a_test().await;
                    }
                    reply.send(dunix_wire::encode(
                        &locks.decide(from, ino, lock, wish, is_bare).await,
                    ));
                    locks.forget_if_gone(from);
                }));
            }
            LockCall::Held { inos, asker }
                if self.0.mesh.is_founder(from) && inos.len() <= FILES_MAX =>
            {
                self.0.runtime.spawn_blocking(move || {
                    tell_held(reply, locks.held(&inos, asker));
                });
            }
            LockCall::All if self.0.mesh.is_founder(from) => {
                self.0.runtime.spawn_blocking(move || {
                    tell_held(reply, locks.files().and_then(|files| locks.held(&files, None)));
                    let users: Vec<Pid> = locks.local().users.values().copied().collect();
                    users.into_iter().for_each(|user| locks.wake(user));
                });
            }
            // Dropping the reply tells the peer that there is no answer.
            _ => tracing::warn!(%from, "a question about locks is refused"),
        }
        Ok(())
    }

    fn handle_stream(&self, _: NodeId, _: Bytes, _: MeshStream) -> Result<(), Malformed> {
        Err(Malformed)
    }

    fn handle_peer(&self, event: &PeerEvent) {
        if let PeerEvent::Down(node) = event {
            self.node_gone(*node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_killed_while_he_asks_leaves_nothing() {
        let (pid, mut local) = (Pid::new(7).unwrap(), Local::default());
        let (call, owner) =
            (Call::Thread { pid, tid: pid, image: 0 }, LockOwner::Flocks(NodeId(2)));
        let wish = (Ino(5), Lock { owner, kind: LockKind::Write, first: 0, last: 0 });
        local.users.insert(70, pid);
        assert!(local.begin(call, wish));
        assert!(local.forget(pid));
        assert_eq!(local.accept(call, How::Wait), Answer::None, "before the answer");
        assert!(!local.begin(call, wish), "before the question");
        assert!(local.about_to_be_locked().is_empty());
    }

    #[test]
    fn a_thread_that_an_exec_kills_leaves_nothing() {
        let (pid, mut local) = (Pid::new(7).unwrap(), Local::default());
        let [killed, new] = [0, 1].map(|image| Call::Thread { pid, tid: pid, image });
        let owner = LockOwner::Flocks(NodeId(2));
        let wish = (Ino(5), Lock { owner, kind: LockKind::Write, first: 0, last: 0 });
        local.users.insert(70, pid);
        assert!(local.begin(killed, wish));
        local.end_image(pid);
        assert!(!local.begin(killed, wish), "a late question");
        assert!(local.about_to_be_locked().is_empty());
        assert!(local.begin(new, wish));
        assert_eq!(local.accept(killed, How::Try), Answer::None, "a late answer");
        assert!(local.forget(pid));
        assert!(local.images.is_empty());
    }
}
