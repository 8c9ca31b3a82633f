//! Memory that processes of several nodes share: its pages go to whoever uses them.
//!
//! ```text
//! process touches a page ── userfaultfd ──► Watcher ──► Replica: may this node use it so?
//!                                                         │ no: Want ──► Home ── Take ──► the Replicas of other nodes
//!                                                         ▼ ◄── Granted, with what the page holds ──┘
//!                 it is in this node's file of memory, and all processes here that have it mapped go on
//! ```
//! Who may use which page is decided by [`dunix_coherence::Directory`] at the memory's home, the node where it was spread. Each node
//! has the pages that it may use in a file of memory ([`Replica`]), which its processes map as they would any shared memory; what is not there,
//! or may only be read, is a fault that userfaultfd(2) tells of.
//!
//! **Who sleeps on a word** (futex(2)) is woken by his own kernel if the word changes at his node. If it changes elsewhere, he is
//! interrupted as for a move, so that his call looks at the word again.
//!
//! Owns: the memory from when it is spread, its pages and their ways. Refuses: which processes use it, and from where (`moving/sharing/spread.rs`).
//! Everything here runs on the threads that bring pages ([`crate::threads`]), and waits for nothing of a guest.

mod home;
mod replica;
mod sleepers;
mod space;

pub(crate) use replica::{Hold, Replica};
pub(crate) use space::Shown;

use crate::Boxed;
use crate::moving::{FileKey, key_of, shared_areas_of};
use crate::node::lock;
use crate::threads::pause;
use bytes::Bytes;
use dunix_coherence::Effect;
use dunix_ids::{NodeId, ObjectId, Pid};
use dunix_linux::kcmp::same_memory;
use dunix_linux::userfault::{PAGE, Userfault};
use dunix_linux::{Errno, Result};
use dunix_transport::{Handler, Mesh, MeshError, MeshStream, PeerEvent, Responder};
use dunix_wire::Topic;
use dunix_wire::memory::{
    FILE_BYTES_MAX, LastPage, MemoryAnswer, MemoryCall, MemoryNotice, OBJECT_BYTES_MAX,
};
use dunix_wire::{Malformed, decode, encode};
use home::Home;
use replica::{Asking, Given, Settling};
use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd, poll};
use space::Space;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::Notify;

/// How long a node may take to answer before it is asked again: one that does not answer at all is dead much sooner.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// Pause before a page is wanted again that did not come.
const ASK_AGAIN: Duration = Duration::from_millis(5);
/// How long a call on a file waits for one of its pages: a node that has it and does not answer is dead by then.
const GATHERED_WITHIN: Duration = Duration::from_secs(30);
/// Most files that are known to have been sent.
const SENT_MAX: usize = 1024;
/// How long a process may take to map what it has been told to.
const MAPPED_WITHIN: Duration = Duration::from_secs(2);
/// How long what nobody uses may still be used by who is about to come.
const LOOK_AGAIN: Duration = Duration::from_millis(200);
/// How long a file may stay spread after its last mapping has ended; then it is taken to have one.
const UNUSED_WITHIN: Duration = Duration::from_secs(2);
/// Pages of a large file that are asked for with one that is read.
const PAGES_AHEAD: usize = 63;
/// Pauses after which it is looked whether somebody has written to a page that others watch; after the last it is given back as soon as no call holds it.
const SETTLES_AFTER: [Duration; 8] = [
    Duration::from_micros(60),
    Duration::from_micros(60),
    Duration::from_micros(120),
    Duration::from_micros(250),
    Duration::from_micros(500),
    Duration::from_millis(2),
    Duration::from_millis(4),
    Duration::from_millis(8),
];

/// A node's part in all such memory.
pub(crate) struct SharedMemory {
    own: NodeId,
    mesh: Option<Mesh>,
    threads: Handle,
    inside: Mutex<Inside>,
    /// An object has no replica here any more, or its home has heard so.
    left: Notify,
    /// Tells the thread that reads faults of further processes.
    bell: OwnedFd,
    users: OnceLock<Box<dyn Users>>,
}

/// The processes that use such memory, by host PIDs.
pub(crate) trait Users: Send + Sync {
    /// One has waited so long for a page whose home is a node.
    fn note_wait(&self, host_pid: u32, home: NodeId, waited: Duration);

    /// Waits until what they have written to pipes of other nodes has arrived: who sees what they wrote to memory afterwards is to find it.
    fn drain(&self, host_pids: Vec<u32>) -> Boxed<'static, ()>;
}

#[derive(Default)]
struct Inside {
    last_serial: u64,
    homes: BTreeMap<u64, Arc<Mutex<Home>>>,
    replicas: BTreeMap<ObjectId, Arc<Replica>>,
    /// Whose homes do not know yet that nobody here uses them any more.
    leaving: BTreeMap<ObjectId, Arc<Replica>>,
    /// By host PID.
    spaces: BTreeMap<u32, Arc<Space>>,
    has_watcher: bool,
    /// Files of which a descriptor has been sent in a message, which may still wait to be received; the last ones.
    sent: VecDeque<FileKey>,
    /// Who may be mapping which file just now, as one that no other node uses.
    mappers: Vec<(FileKey, Pid, Instant)>,
    /// There is a task that looks again whether something is used.
    looks_again: bool,
}

impl Inside {
    fn replica_of(&self, key: &FileKey) -> Option<Arc<Replica>> {
        self.replicas.values().find(|replica| replica.key == *key).cloned()
    }

    fn note_mapper(&mut self, key: FileKey, pid: Pid) {
        self.mappers.retain(|(.., since)| since.elapsed() < MAPPED_WITHIN);
        self.mappers.push((key, pid, Instant::now()));
    }
}

impl SharedMemory {
    /// Takes part; `threads`: those that bring pages.
    pub(crate) fn new(own: NodeId, mesh: Option<Mesh>, threads: Handle) -> Result<SharedMemory> {
        let bell = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let (inside, left) = (Mutex::default(), Notify::new());
        let users = OnceLock::new();
        Ok(SharedMemory { own, mesh, threads, inside, left, bell, users })
    }

    /// Introduces the processes. Once.
    pub(crate) fn set_users(&self, users: impl Users + 'static) {
        let _ = self.users.set(Box::new(users));
    }

    /// Makes an object that holds this, and whose home is this node.
    pub(crate) fn make(&self, name: &[u8], content: &[u8]) -> Result<Arc<Replica>> {
        self.make_with(|object| Replica::full(object, name, content))
    }

    /// The same of a file of memory that programs of this node have made and go on using. `file` can be read and written.
    pub(crate) fn make_of(&self, file: OwnedFd) -> Result<Arc<Replica>> {
        self.make_with(|object| Replica::of_theirs(object, file))
    }

    fn make_with(&self, make: impl FnOnce(ObjectId) -> Result<Replica>) -> Result<Arc<Replica>> {
        let mut inside = lock(&self.inside);
        inside.last_serial += 1;
        let object = ObjectId { home: self.own, serial: inside.last_serial };
        let replica = Arc::new(make(object)?);
        inside.homes.insert(object.serial, Arc::new(Mutex::new(Home::new(&replica))));
        inside.replicas.insert(object, replica.clone());
        Ok(replica)
    }

    /// An object that has just been made is none: nobody else knows it.
    pub(crate) fn unmake(&self, replica: &Replica) {
        let mut inside = lock(&self.inside);
        inside.homes.remove(&replica.object.serial);
        inside.replicas.remove(&replica.object);
        self.left.notify_waiters();
    }

    /// Takes part in the use of an object; it is left when the last who has the replica lets go of it.
    ///
    /// # Errors
    /// The home does not answer, or knows no such object.
    pub(crate) async fn join(
        &self,
        object: ObjectId,
        name: &[u8],
        bytes: u64,
    ) -> Result<Arc<Replica>> {
        if bytes > FILE_BYTES_MAX {
            return Err(Errno::PROTO);
        }
        loop {
            let left = self.left.notified();
            {
                let inside = lock(&self.inside);
                if let Some(replica) = inside.replicas.get(&object) {
                    replica.fit(bytes)?;
                    return Ok(replica.clone());
                }
                if !inside.leaving.contains_key(&object) {
                    break;
                }
            }
            left.await;
        }
        match self.ask(object.home, &MemoryCall::Join { object }).await {
            Ok(MemoryAnswer::Done) => {}
            Ok(_) => return Err(Errno::STALE),
            Err(_) => return Err(Errno::HOSTUNREACH),
        }
        let replica = Arc::new(Replica::empty(object, name, bytes)?);
        // Another process may have come in the meantime.
        Ok(lock(&self.inside).replicas.entry(object).or_insert(replica).clone())
    }

    /// The object that a file of memory of this node is a replica of.
    pub(crate) fn replica_of(&self, key: &FileKey) -> Option<Arc<Replica>> {
        lock(&self.inside).replica_of(key)
    }

    /// A descriptor of a file is about to be sent.
    pub(crate) fn note_sent(&self, key: FileKey) {
        let sent = &mut lock(&self.inside).sent;
        if !sent.contains(&key) {
            sent.truncate(SENT_MAX - 1);
            sent.push_front(key);
        }
    }

    /// Whether that may not have been received yet.
    pub(crate) fn was_sent(&self, key: &FileKey) -> bool {
        lock(&self.inside).sent.contains(key)
    }

    /// Files that cannot be spread go where their processes go, whoever may still receive them.
    pub(crate) fn forget_sent(&self, keys: impl Iterator<Item = FileKey>) {
        let keys: BTreeSet<FileKey> = keys.collect();
        lock(&self.inside).sent.retain(|key| !keys.contains(key));
    }

    /// [`SharedMemory::replica_of`] for a process that is about to map the file. Without one the host maps it, and whoever spreads the file
    /// meanwhile is to [know](SharedMemory::take_mappers) of that.
    pub(crate) fn replica_or_mapper(&self, key: FileKey, pid: Pid) -> Option<Arc<Replica>> {
        let inside = &mut *lock(&self.inside);
        let known = inside.replica_of(&key);
        if known.is_none() {
            inside.note_mapper(key, pid);
        }
        known
    }

    /// Somebody who has been told to map a file as one that is not spread may still be about to.
    pub(crate) fn note_mapper(&self, key: FileKey, pid: Pid) {
        lock(&self.inside).note_mapper(key, pid);
    }

    /// Forgets and returns who has been told so lately.
    pub(crate) fn take_mappers(&self, key: &FileKey) -> Vec<Pid> {
        let mappers = &mut lock(&self.inside).mappers;
        mappers.extract_if(.., |(its, ..)| its == key).map(|(_, pid, _)| pid).collect()
    }

    /// Whether the faults of a process are served in what it has mapped of an object.
    pub(crate) fn shows(&self, host_pid: u32, replica: &Replica) -> bool {
        let space = lock(&self.inside).spaces.get(&host_pid).cloned();
        space.is_some_and(|space| space.replicas().iter().any(|its| its.object == replica.object))
    }

    /// Serves the faults of a process that does not run in more such memory; false: its faults are not served yet.
    ///
    /// # Errors
    /// What the kernel says to one of the mappings.
    pub(crate) fn show(&self, host_pid: u32, shown: &[Shown]) -> Result<bool> {
        let Some(space) = lock(&self.inside).spaces.get(&host_pid).cloned() else {
            return Ok(false);
        };
        for one in shown {
            if space.add(one)? {
                one.replica.add(&space);
            }
        }
        Ok(true)
    }

    /// Serves the faults of a process that does not run, in what it has mapped of such memory.
    ///
    /// # Errors
    /// What the kernel says to one of the mappings.
    pub(crate) fn serve(
        self: &Arc<Self>,
        host_pid: u32,
        fault: Userfault,
        shown: Vec<Shown>,
    ) -> Result<()> {
        let space = Arc::new(Space::new(host_pid, fault, shown)?);
        for replica in space.replicas() {
            replica.add(&space);
        }
        let mut inside = lock(&self.inside);
        inside.spaces.insert(host_pid, space);
        if !std::mem::replace(&mut inside.has_watcher, true) {
            let memory = Arc::downgrade(self);
            let thread = std::thread::Builder::new().name("shared memory".into());
            if let Err(error) = thread.spawn(move || watch(&memory)) {
                inside.has_watcher = false;
                return Err(Errno::from_io_error(&error).unwrap_or(Errno::AGAIN));
            }
        }
        drop(inside);
        self.ring();
        Ok(())
    }

    /// What the files are called here whose pages go from node to node.
    pub(crate) fn keys(&self) -> BTreeSet<FileKey> {
        lock(&self.inside).replicas.values().map(|replica| replica.key.clone()).collect()
    }

    /// How many objects have their home here and users elsewhere.
    pub(crate) fn kept_for_others(&self) -> usize {
        let homes: Vec<_> = lock(&self.inside).homes.values().cloned().collect();
        homes.iter().filter(|home| lock(home).has_users_but(self.own)).count()
    }

    /// Whether anybody here uses such memory.
    pub(crate) fn is_used(&self) -> bool {
        !lock(&self.inside).replicas.is_empty()
    }

    /// Whether any of it is a file that programs of this node can open.
    pub(crate) fn has_files(&self) -> bool {
        lock(&self.inside).replicas.values().any(|replica| replica.is_theirs)
    }

    /// Whether the memory of a process, all of it, is that of one whose faults are served.
    pub(crate) fn serves_memory_of(&self, host_pid: u32) -> bool {
        let served: Vec<u32> = lock(&self.inside).spaces.keys().copied().collect();
        served.into_iter().any(|other| same_memory(other, host_pid).unwrap_or(false))
    }

    /// Whether a process has such memory mapped, and its faults are served.
    pub(crate) fn is_served(&self, host_pid: u32) -> bool {
        lock(&self.inside).spaces.contains_key(&host_pid)
    }

    /// What a process has mapped of such memory.
    pub(crate) fn replicas_of(&self, host_pid: u32) -> Vec<Arc<Replica>> {
        let space = lock(&self.inside).spaces.get(&host_pid).cloned();
        space.map_or_else(Vec::new, |space| space.replicas())
    }

    /// A host process has ended, or has another program. What it used counts as used until the answer is dropped.
    pub(crate) fn forget(self: &Arc<Self>, host_pid: u32) -> Forgotten {
        let space = lock(&self.inside).spaces.remove(&host_pid);
        Forgotten { memory: self.clone(), space }
    }

    /// Gives back what nobody here uses any more.
    fn leave_unused(self: &Arc<Self>) {
        let mut inside = lock(&self.inside);
        let inside = &mut *inside;
        // The home of a file of theirs has it until no other node does.
        let (own, homes) = (self.own, &inside.homes);
        let is_kept = |replica: &Replica| {
            let home = homes.get(&replica.object.serial).filter(|_| replica.is_theirs);
            home.is_some_and(|home| lock(home).has_users_but(own) || !replica.is_whole())
        };
        let unused = |_: &ObjectId, replica: &mut Arc<Replica>| {
            Arc::strong_count(replica) == 1 + usize::from(replica.is_theirs) && !is_kept(replica)
        };
        let left: Vec<_> = inside.replicas.extract_if(.., unused).collect();
        // Somebody may be about to let go of it, or to use it.
        let used = inside.spaces.values().flat_map(|space| space.replicas());
        let used: BTreeSet<ObjectId> = used.map(|replica| replica.object).collect();
        let is_idle = |replica: &Arc<Replica>| !used.contains(&replica.object) && !is_kept(replica);
        let is_idle = inside.replicas.values().any(is_idle);
        for (object, replica) in left {
            self.left.notify_waiters();
            if replica.is_theirs {
                inside.homes.remove(&object.serial);
                continue;
            }
            inside.leaving.insert(object, replica.clone());
            self.threads.spawn(self.clone().leave(replica));
        }
        if is_idle && !std::mem::replace(&mut inside.looks_again, true) {
            let memory = self.clone();
            self.threads.spawn(async move {
                tokio::time::sleep(LOOK_AGAIN).await;
                lock(&memory.inside).looks_again = false;
                memory.leave_unused();
            });
        }
    }

    /// Waits until a file is spread no more, for as long as that takes if nobody has it mapped: munmap(2) does not wait for it.
    pub(crate) async fn await_unused(self: &Arc<Self>, key: &FileKey) {
        if self.replica_of(key).is_some() {
            // It may have been spread for somebody who never came.
            self.leave_unused();
        }
        let deadline = tokio::time::Instant::now() + UNUSED_WITHIN;
        loop {
            let left = tokio::time::timeout_at(deadline, self.left.notified());
            if self.replica_of(key).is_none() || left.await.is_err() {
                return;
            }
        }
    }

    /// Brings all pages into a file, and takes them from other nodes if it `writes`: for who uses it without mapping it.
    ///
    /// # Errors
    /// `EIO`: one does not come. The host's if it has no room for one.
    pub(crate) async fn gather(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        writes: bool,
    ) -> Result<Hold> {
        let hold = replica.begin_to_hold();
        let mut awaited = None;
        loop {
            let granted = replica.next_grant();
            let Some(page) = replica.hold_on(&hold, writes) else { return Ok(hold) };
            awaited.take_if(|(awaited, _)| *awaited != page);
            if awaited.get_or_insert((page, Instant::now())).1.elapsed() > GATHERED_WITHIN {
                return Err(Errno::IO);
            }
            self.clone().fetch(replica.clone(), page, writes).await?;
            // Somebody else may be at it.
            let _ = tokio::time::timeout(ASK_AGAIN, granted).await;
        }
    }

    /// The same when the last other node has left; then the file is let go of, unless it is used here.
    async fn gather_at_last(self: Arc<Self>, home: Arc<Mutex<Home>>, replica: Arc<Replica>) {
        while !replica.is_whole() && !lock(&home).has_users_but(self.own) {
            if self.gather(&replica, false).await.is_err() {
                tokio::time::sleep(LOOK_AGAIN).await;
            }
        }
        drop(replica);
        lock(&home).is_gathering = false;
        self.leave_unused();
    }

    async fn leave(self: Arc<Self>, replica: Arc<Replica>) {
        let object = replica.object;
        let pages = replica.last_pages();
        if let Err(error) = self.ask(object.home, &MemoryCall::Leave { object, pages }).await {
            tracing::debug!(?object, %error, "shared memory is left without a word");
        }
        lock(&self.inside).leaving.remove(&object);
        self.left.notify_waiters();
    }

    fn ring(&self) {
        let _ = rustix::io::write(&self.bell, &1_u64.to_ne_bytes());
    }

    /// Asks until there is an answer, or the node is dead.
    async fn ask(
        &self,
        node: NodeId,
        call: &MemoryCall,
    ) -> core::result::Result<MemoryAnswer, MeshError> {
        let mesh = self.mesh.as_ref().ok_or(MeshError::Unreachable(node))?;
        let body = encode(call);
        loop {
            match mesh.call(node, Topic::Memory, body.clone(), ANSWER_WITHIN).await {
                Ok(answer) => return decode(&answer).map_err(|_| MeshError::Unanswered(node)),
                Err(MeshError::TimedOut(_) | MeshError::Congested(_)) => {
                    tokio::time::sleep(ASK_AGAIN).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// A thread of a process waits for a page.
    fn fault(self: &Arc<Self>, space: &Arc<Space>, address: u64, writes: bool) {
        if space.find(address).is_some_and(|(replica, page)| page * PAGE < replica.bytes()) {
            return self.serve_fault(space, address, writes);
        }
        // What has grown may wait for events that only the watcher reads.
        let (memory, space) = (self.clone(), space.clone());
        self.threads.spawn(async move { memory.serve_fault(&space, address, writes) });
    }

    fn serve_fault(self: &Arc<Self>, space: &Arc<Space>, address: u64, writes: bool) {
        if let Some((replica, page)) = space.find(address).or_else(|| self.find_new(space, address))
            && let Some(page) = replica.reach(page)
        {
            if !writes && replica.bytes() > OBJECT_BYTES_MAX {
                for next in (page + 1..).take(PAGES_AHEAD) {
                    self.threads.spawn(self.clone().fetch(replica.clone(), next, false));
                }
            }
            let (memory, host_pid, home) = (self.clone(), space.host_pid, replica.object.home);
            self.threads.spawn(async move {
                let since = Instant::now();
                if let Err(errno) = memory.clone().fetch(replica, page, writes).await
                    && memory.is_served(host_pid)
                {
                    tracing::error!(host_pid, %errno, "a process is killed: a page has no room");
                    crate::launch::kill(host_pid);
                }
                if let Some(users) = memory.users.get() {
                    users.note_wait(host_pid, home, since.elapsed());
                }
            });
        }
    }

    /// The page at an address of a mapping that mremap(2) has made longer, of which the kernel tells nothing, or made of a part of one.
    fn find_new(&self, space: &Arc<Space>, address: u64) -> Option<(Arc<Replica>, u64)> {
        let areas = shared_areas_of(space.host_pid).ok()?;
        let area = areas.iter().find(|area| (area.start..area.end).contains(&address))?;
        let shown = Shown::of(area, self.replica_of(&key_of(area))?);
        space.add(&shown).ok()?;
        shown.replica.add(space);
        space.find(address)
    }

    /// Brings a page, unless somebody is at it already: who needs more than that brings is told of again. Fails as [`Replica::install`].
    async fn fetch(self: Arc<Self>, replica: Arc<Replica>, page: u32, writes: bool) -> Result<()> {
        let object = replica.object;
        while let Asking::Wants { has } = replica.begin_to_ask(page, writes) {
            let want = MemoryCall::Want { object, page, writes, has };
            match self.ask(object.home, &want).await {
                Ok(MemoryAnswer::Granted { turn, writes, is_watched, content }) => {
                    if replica.install(page, turn, writes, content)? {
                        if is_watched {
                            self.threads.spawn(self.clone().settle(replica, page, turn));
                        }
                        break;
                    }
                }
                Ok(MemoryAnswer::Beyond { bytes }) => {
                    replica.end_before(page, bytes);
                    break;
                }
                Ok(_) | Err(MeshError::Unreachable(_) | MeshError::Broken(_)) => {
                    replica.end_asking(page);
                    self.lose(&replica);
                    break;
                }
                Err(error) => {
                    tracing::debug!(?object, page, %error, "a page does not come");
                    replica.end_asking(page);
                }
            }
            tokio::time::sleep(ASK_AGAIN).await;
        }
        Ok(())
    }

    /// Tells the home soon what is written to a page, for which others wait.
    async fn settle(self: Arc<Self>, replica: Arc<Replica>, page: u32, turn: u64) {
        let last = SETTLES_AFTER.len() - 1;
        for at in 0.. {
            pause(SETTLES_AFTER[at.min(last)]).await;
            match replica.try_to_settle(page, turn, at >= last) {
                Settling::NotYet => {}
                Settling::Over => return,
                Settling::Done(content) => {
                    self.drain_users(&replica).await;
                    let object = replica.object;
                    let page = LastPage { page, turn, content };
                    // If the home is dead, all of the memory is lost.
                    let _ = self.ask(object.home, &MemoryCall::Settle { object, page }).await;
                    return;
                }
            }
        }
    }

    async fn drain_users(&self, replica: &Replica) {
        if let Some(users) = self.users.get() {
            users.drain(replica.users()).await;
        }
    }

    /// Ends the processes that use an object whose home is gone: they would wait for ever.
    fn lose(&self, replica: &Replica) {
        for host_pid in replica.users() {
            let home = replica.object.home;
            tracing::error!(host_pid, %home, "a process is killed: memory that it shares was on a node that died");
            crate::launch::kill(host_pid);
        }
    }

    /// A node has died.
    pub(crate) fn node_gone(self: &Arc<Self>, node: NodeId) {
        let (homes, replicas) = {
            let inside = lock(&self.inside);
            let homes: Vec<_> = inside.homes.values().cloned().collect();
            let is_its = |replica: &&Arc<Replica>| replica.object.home == node;
            (homes, inside.replicas.values().filter(is_its).cloned().collect::<Vec<_>>())
        };
        for home in homes {
            lock(&home).node_gone(node);
            self.advance(&home);
        }
        replicas.iter().for_each(|replica| self.lose(replica));
    }

    fn home_of(&self, object: ObjectId) -> Option<Arc<Mutex<Home>>> {
        let is_here = object.home == self.own;
        is_here.then(|| lock(&self.inside).homes.get(&object.serial).cloned())?
    }

    /// Does what the directory of an object has decided.
    fn advance(self: &Arc<Self>, home: &Arc<Mutex<Home>>) {
        let (object, effects) = {
            let mut home = lock(home);
            (home.object, home.effects())
        };
        for effect in effects {
            match effect {
                Effect::Take { page, from, turn, keeps } => {
                    let (memory, home) = (self.clone(), home.clone());
                    self.threads.spawn(async move {
                        let take = MemoryCall::Take { object, page, turn, keeps };
                        // The death of a node is heard of in another way.
                        if let Ok(answer) = memory.ask(from, &take).await {
                            lock(&home).taken(page, (from, turn), answer);
                            memory.advance(&home);
                        }
                    });
                }
                Effect::Tell { page, to } => {
                    let notice = encode(&MemoryNotice::Changed { object, page });
                    if let Some(mesh) = &self.mesh {
                        let _ = mesh.send(to, Topic::Memory, notice);
                    }
                }
                // With its answer, by the home.
                Effect::Grant { .. } => {}
            }
        }
        let (is_over, scattered) = {
            let mut home = lock(home);
            (home.is_over(), home.begin_to_gather())
        };
        if is_over {
            lock(&self.inside).homes.remove(&object.serial);
        }
        if let Some(replica) = scattered {
            self.threads.spawn(self.clone().gather_at_last(home.clone(), replica));
        }
    }

    /// The replica that a home means.
    fn replica(&self, object: ObjectId) -> Option<Arc<Replica>> {
        let inside = lock(&self.inside);
        inside.replicas.get(&object).or_else(|| inside.leaving.get(&object)).cloned()
    }

    /// Answers a question of a node, and does what follows from it.
    fn answer(self: &Arc<Self>, from: NodeId, call: MemoryCall, reply: Responder) {
        let (object, is_take) = match &call {
            MemoryCall::Take { object, .. } => (*object, true),
            MemoryCall::Join { object }
            | MemoryCall::Leave { object, .. }
            | MemoryCall::Want { object, .. }
            | MemoryCall::Settle { object, .. } => (*object, false),
        };
        if is_take {
            let replica = self.replica(object).filter(|_| object.home == from);
            let memory = self.clone();
            self.threads.spawn(async move {
                let answer = match (replica, call) {
                    (Some(replica), MemoryCall::Take { page, turn, keeps, .. }) => {
                        let Given { content, was_written, sleeps } =
                            replica.take(page, turn, keeps).await;
                        if was_written {
                            memory.drain_users(&replica).await;
                        }
                        MemoryAnswer::Taken { content, sleeps }
                    }
                    _ => MemoryAnswer::Taken { content: None, sleeps: false },
                };
                reply.send(encode(&answer));
            });
            return;
        }
        match self.home_of(object) {
            Some(home) => {
                lock(&home).hear(from, call, reply);
                self.advance(&home);
            }
            None => reply.send(encode(&MemoryAnswer::Unknown)),
        }
    }
}

/// What a process used that uses it no more.
pub(crate) struct Forgotten {
    memory: Arc<SharedMemory>,
    space: Option<Arc<Space>>,
}

impl Drop for Forgotten {
    fn drop(&mut self) {
        if self.space.take().is_some() {
            self.memory.ring();
            self.memory.leave_unused();
        }
    }
}

impl Drop for SharedMemory {
    fn drop(&mut self) {
        self.ring();
    }
}

/// Reads the faults of all processes until the node is gone.
fn watch(memory: &Weak<SharedMemory>) {
    let Some(bell) = memory.upgrade().and_then(|memory| memory.bell.try_clone().ok()) else {
        return;
    };
    loop {
        let Some(strong) = memory.upgrade() else { return };
        let spaces: Vec<Arc<Space>> = lock(&strong.inside).spaces.values().cloned().collect();
        drop(strong);
        let mut polled = vec![PollFd::new(&bell, PollFlags::IN)];
        polled.extend(spaces.iter().map(|space| PollFd::new(&space.fault, PollFlags::IN)));
        if let Err(error) = poll(&mut polled, None)
            && error != Errno::INTR
        {
            tracing::error!(%error, "nobody hears of faults in shared memory any more");
            return;
        }
        let is_ready: Vec<bool> = polled.iter().map(|fd| !fd.revents().is_empty()).collect();
        let _ = rustix::io::read(bell.as_fd(), &mut [0; 8]);
        let Some(memory) = memory.upgrade() else { return };
        for (space, _) in spaces.iter().zip(&is_ready[1..]).filter(|(_, is_ready)| **is_ready) {
            let (faults, has_unmapped) = space.read();
            for (address, is_write) in faults {
                memory.fault(space, address, is_write);
            }
            if has_unmapped {
                memory.leave_unused();
            }
        }
    }
}

/// The face that the mesh sees. Its methods are called where the proofs of life are, and wait for nothing.
pub(crate) struct MemoryFace(pub(crate) Arc<SharedMemory>);

impl Handler for MemoryFace {
    fn handle_message(&self, from: NodeId, body: Bytes) -> core::result::Result<(), Malformed> {
        match decode::<MemoryNotice>(&body)? {
            MemoryNotice::Changed { object, page } if object.home == from => {
                if let Some(replica) = self.0.replica(object) {
                    self.0.threads.spawn(async move { replica.wake_sleepers(page) });
                }
            }
            _ => tracing::warn!(%from, "a notice about shared memory is refused"),
        }
        Ok(())
    }

    fn handle_call(
        &self,
        from: NodeId,
        body: Bytes,
        reply: Responder,
    ) -> core::result::Result<(), Malformed> {
        self.0.answer(from, decode::<MemoryCall>(&body)?, reply);
        Ok(())
    }

    fn handle_stream(
        &self,
        _: NodeId,
        _header: Bytes,
        _stream: MeshStream,
    ) -> core::result::Result<(), Malformed> {
        Err(Malformed)
    }

    /// Heard of with the process table.
    fn handle_peer(&self, _event: &PeerEvent) {}
}
