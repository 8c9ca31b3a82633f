//! Objects that have their home here and are used by processes elsewhere.
//!
//! Who holds an object is counted by arrivals: each image that names it adds one to its target, and
//! a node whose last holder has gone takes away as many as have arrived there. Words of two nodes
//! may come in any order: a count below zero is one whose arrival has not been told yet. An object
//! is let go when every count is zero; all [watches](super::watch) end with it, also of nodes that have asked and never got it.

use super::deferred_close::{Aside, drop_together};
use super::in_transit::own_has_passengers;
use super::recently_held::{Instant, Past};
use super::watch::{Watches, ready_now};
use crate::node::lock;
use crate::remote::rehoming::Gate;
use crate::remote::relays::connections::{Connected, Connections};
use crate::remote::relays::home_sockets::Carriers;
use crate::remote::relays::pipe_ends::{Carried, CarriedEnd};
use crate::remote::relays::relay::Relay;
use crate::remote::relays::succession::Heirs;
use crate::threads::no_thread;
use dunix_ids::{NodeId, ObjectId};
use dunix_linux::waiting_call::briefly;
use dunix_linux::{Errno, Result, kcmp};
use dunix_transport::pipe_thread::PipeThread;
use dunix_transport::{dormant::Place, edges::Edges};
use dunix_wire::processes::image::RemoteKind;
use dunix_wire::processes::rehoming::Successor;
use rustix::fs::{AtFlags, Mode, OFlags, StatxFlags, fcntl_getfl, makedev, open, statx};
use rustix::io::fcntl_dupfd_cloexec;
use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot};

/// Most objects that a node keeps for others; at the limit a remote exec is refused (`ENFILE`).
const OBJECTS_MAX: usize = 65536;

/// Most sockets that a new one is compared with.
const CALLED_MAX: usize = 64;

/// How long the end of an object is waited for; somebody who splices into a pipe can hold that up for ever.
const CLOSED_WITHIN: Duration = Duration::from_secs(1);

/// An object kept for holders elsewhere.
#[derive(Debug)]
pub(crate) struct Object {
    /// A description of our own of a pipe or terminal, which does not wait. It is closed first.
    own: OnceLock<Aside>,
    /// The description itself, as the process had it.
    pub(crate) original: Aside,
    /// The file that it is of: device and inode. Asked for once, since asking the tree takes time.
    file: Option<(u64, u64)>,
    /// What is done with it.
    pub(crate) purpose: Purpose,
    /// Relays that carry on what is written to it: an exit of its holder waits for them.
    relays: Vec<Arc<Relay>>,
    /// Held during calls that have no other way not to wait than to look first.
    pub(crate) turn: Mutex<()>,
    /// A connect was cancelled and went on.
    pub(crate) is_connecting: AtomicBool,
    /// Something was accepted or received since it was last to [leave](crate::remote::rehoming).
    pub(crate) is_served: AtomicBool,
    /// Its lease is [looked at](super::lease) for a holder elsewhere until this is dropped.
    pub(crate) lease_watch: Mutex<Option<oneshot::Sender<()>>>,
    /// Made for the first call: most objects are idle, and small.
    gate: OnceLock<Box<Gate>>,
}

/// How an object is used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    /// A relay takes it away: bytes flow to, from or both ways.
    Relay,
    /// Calls are run on it one by one.
    Calls(RemoteKind),
    /// It has [another home](crate::remote::rehoming), of which not all holders know.
    Forward,
}

impl Purpose {
    /// Whether it may be a socket's.
    fn is_for_socket(self) -> bool {
        matches!(self, Purpose::Relay | Purpose::Calls(RemoteKind::Socket))
    }
}

/// All objects of this node.
#[derive(Debug)]
pub(crate) struct Homes {
    /// Nobody asks the tree under this lock, nor closes what may be a file of it: the mesh's own threads take it, too.
    kept: Mutex<Kept>,
    pub(super) watches: Watches,
    /// What relays of this node have an end of.
    pub(crate) carried: Carried,
    /// What their pumps wait for, of pipes.
    pub(crate) edges: Arc<Edges>,
    /// Where those pumps run.
    pub(crate) pumps: PipeThread,
    /// Where calls on pipes are made: not behind the pumps, which may always have work.
    pub(super) pipe_calls: PipeThread,
    /// Relays that write to pipes of this node.
    pub(crate) heirs: Heirs,
    /// Sockets of this node that are relayed.
    pub(crate) carriers: Arc<Carriers>,
    /// What there is to ask of them.
    pub(crate) connections: Connections,
    /// Held by who [gives them away](crate::remote::rehoming).
    pub(crate) rehoming: tokio::sync::Mutex<()>,
    /// Wakes who looks for connections that only pass through.
    pub(crate) looks: OnceLock<mpsc::Sender<()>>,
    past: Past,
}

/// An object and how often each node was given it.
#[derive(Debug)]
struct Held {
    object: Arc<Object>,
    by: BTreeMap<NodeId, i64>,
}

impl Held {
    fn add(&mut self, node: NodeId, count: i64) {
        let now = self.by.entry(node).or_default();
        *now += count;
        if *now == 0 {
            self.by.remove(&node);
        }
    }
}

#[derive(Debug, Default)]
struct Kept {
    objects: BTreeMap<u64, Held>,
    /// Their numbers, by the files that they are of.
    by_file: BTreeSet<((u64, u64), u64)>,
    /// Relays of objects, until they are done: objects may be let go before.
    relays: BTreeMap<u64, Vec<Arc<Relay>>>,
    /// Calls under way, to be woken if they are cancelled.
    calls: BTreeMap<(NodeId, u64), Arc<Notify>>,
    /// Nodes that have died: words about what they hold may come later.
    dead: BTreeSet<NodeId>,
    /// Those that have got another home; up to [`OBJECTS_MAX`] also if nobody holds them: a call may come after its node has let go.
    replaced: BTreeMap<u64, Successor>,
    last: u64,
}

impl Homes {
    pub(crate) fn new() -> Result<Homes> {
        let past = Past::default();
        let carried = Carried::new(past.clone());
        let (kept, heirs, carriers, connections, rehoming, looks) = Default::default();
        let pumps = PipeThread::start("relays").map_err(no_thread)?;
        let pipe_calls = PipeThread::start("pipe calls").map_err(no_thread)?;
        let (watches, edges) =
            (Watches::new()?, Edges::serve_at(Place::Pipes(pumps.spawner().clone()))?);
        Ok(Homes {
            kept,
            watches,
            carried,
            edges,
            pumps,
            pipe_calls,
            heirs,
            carriers,
            connections,
            rehoming,
            looks,
            past,
        })
    }

    /// Keeps an object for a node and names it; a description that is kept for calls already has
    /// its name.
    pub(crate) fn keep(&self, object: Object, holder: NodeId) -> Result<u64> {
        let mut kept = lock(&self.kept);
        if kept.dead.contains(&holder) {
            return Err(Errno::HOSTUNREACH);
        }
        if let Some(serial) = kept.same_description(&object) {
            if let Some(held) = kept.objects.get_mut(&serial) {
                held.add(holder, 1);
            }
            if matches!(object.purpose, Purpose::Calls(RemoteKind::Pipe | RemoteKind::Socket)) {
                // Only the last close of these can wait, and that is the kept one's.
                drop(object.original.into_inner());
            }
            return Ok(serial);
        }
        if kept.objects.len() >= OBJECTS_MAX {
            return Err(Errno::NFILE);
        }
        kept.last += 1;
        let serial = kept.last;
        if !object.relays.is_empty() {
            kept.relays.retain(|_, relays| relays.iter().any(|relay| !relay.is_spent()));
            kept.relays.insert(serial, object.relays.clone());
        }
        let by = BTreeMap::from([(holder, 1)]);
        kept.by_file.extend(object.file.map(|file| (file, serial)));
        kept.objects.insert(serial, Held { object: Arc::new(object), by });
        Ok(serial)
    }

    /// The object, if it is here.
    pub(crate) fn get(&self, serial: u64) -> Option<Arc<Object>> {
        lock(&self.kept).objects.get(&serial).map(|held| held.object.clone())
    }

    /// The same, unless it has another home or is getting one.
    pub(crate) fn get_staying(&self, serial: u64) -> Option<Arc<Object>> {
        self.get(serial).filter(|it| it.purpose != Purpose::Forward && it.gate().is_open())
    }

    /// Whether it is a pipe for calls. Takes no reference, which might be the last.
    pub(super) fn is_called_pipe(&self, serial: u64) -> bool {
        let is_it = |held: &Held| held.object.purpose == Purpose::Calls(RemoteKind::Pipe);
        lock(&self.kept).objects.get(&serial).is_some_and(is_it)
    }

    /// The numbers of all objects.
    pub(crate) fn serials(&self) -> Vec<u64> {
        lock(&self.kept).objects.keys().copied().collect()
    }

    /// The nodes that hold an object, or are about to.
    pub(crate) fn holders_of(&self, serial: u64) -> Vec<NodeId> {
        let kept = lock(&self.kept);
        let counts = kept.objects.get(&serial).into_iter().flat_map(|held| &held.by);
        counts.filter(|(_, count)| **count > 0).map(|(node, _)| *node).collect()
    }

    /// Lets go of an object, which the caller still has, and keeps its [`Purpose::Forward`] for the same holders.
    pub(crate) fn replace(&self, serial: u64, nothing: OwnedFd, next: Successor) {
        let forward = Object::new(nothing, Purpose::Forward, Vec::new());
        let mut kept = lock(&self.kept);
        kept.note_replaced(serial, next);
        let Some(by) = kept.objects.get(&serial).map(|held| held.by.clone()) else { return };
        self.take_unused(&mut kept, serial);
        kept.objects.insert(serial, Held { object: forward.into(), by });
    }

    /// A relayed socket has got another home.
    pub(crate) fn note_replaced(&self, serial: u64, next: Successor) {
        lock(&self.kept).note_replaced(serial, next);
    }

    /// A number for one that gets this home.
    pub(crate) fn next_serial(&self) -> u64 {
        let mut kept = lock(&self.kept);
        kept.last += 1;
        kept.last
    }

    /// Whether an object has got another home.
    pub(super) fn is_replaced(&self, serial: u64) -> bool {
        lock(&self.kept).replaced.contains_key(&serial)
    }

    /// What has taken the place of an object that somebody still holds.
    pub(crate) fn successor(&self, serial: u64) -> Option<Successor> {
        let kept = lock(&self.kept);
        kept.replaced.get(&serial).copied().filter(|_| kept.objects.contains_key(&serial))
    }

    /// Has names and options of a socket be told when it is no object any more.
    pub(crate) fn ask_about(&self, serial: u64) -> Option<Connected> {
        self.connections.keep(serial, &self.get(serial)?.original).ok()
    }

    /// Hands an object to the relay that carries it from now on.
    pub(crate) fn take_for_relay(
        &self,
        serial: u64,
        holder: NodeId,
    ) -> Option<(Arc<Object>, CarriedEnd)> {
        let mut kept = lock(&self.kept);
        let held = kept.objects.get(&serial)?;
        if held.object.purpose != Purpose::Relay || !held.by.contains_key(&holder) {
            return None;
        }
        let end = self.carried.note(&held.object.original);
        kept.remove(serial).map(|held| (held.object, end))
    }

    /// Sockets on which processes of a node make calls, if they are few.
    pub(crate) fn called_by(&self, holder: NodeId) -> Vec<Arc<Object>> {
        let kept = lock(&self.kept);
        let its = kept.objects.values().filter(|held| held.by.contains_key(&holder));
        let sockets = its.map(|held| &held.object);
        let is_called =
            |object: &&Arc<Object>| object.purpose == Purpose::Calls(RemoteKind::Socket);
        sockets.filter(is_called).take(CALLED_MAX).cloned().collect()
    }

    /// Whether an object is kept for a single node.
    pub(crate) fn has_only(&self, serial: u64, holder: NodeId) -> bool {
        let kept = lock(&self.kept);
        kept.objects.get(&serial).is_some_and(|held| held.by.keys().eq([&holder]))
    }

    /// A process with the object is on its way to a node.
    pub(crate) fn share(&self, serial: u64, with: NodeId) {
        let unused = self.add(&mut lock(&self.kept), serial, with, 1);
        drop(unused);
    }

    /// It has stayed. That node's watch stays, too: it may be for another process, of which word has yet to come.
    pub(crate) fn unshare(&self, serial: u64, with: NodeId) {
        let unused = self.add(&mut lock(&self.kept), serial, with, -1);
        drop(unused);
    }

    /// A node to which `times` processes came with the object holds it no longer.
    pub(crate) fn release(&self, serial: u64, holder: NodeId, times: i64) {
        drop(self.count_out(serial, holder, times));
    }

    /// The same, for who waits until the object is closed, if that was its last holder. As on one machine a call that is under way
    /// keeps it open, and nobody waits then; unless its caller `has_ended`, and it is about to be given up.
    pub(crate) fn close(
        &self,
        serial: u64,
        holder: NodeId,
        times: i64,
        has_ended: bool,
    ) -> impl Future<Output = ()> + use<> {
        let unused = self.count_out(serial, holder, times);
        until_closed(unused.filter(|object| has_ended || Arc::strong_count(object) == 1))
    }

    /// The same of objects that have come home with all who had them at a node, each with how often it has arrived there.
    pub(crate) fn take_all_back(
        &self,
        given_up: Vec<(u64, u32)>,
        holder: NodeId,
    ) -> impl Future<Output = ()> + use<> {
        let take_back = |(serial, times)| self.take_back(serial, holder, times);
        let objects: Vec<_> = given_up.into_iter().filter_map(take_back).collect();
        let closing: Vec<_> = objects.iter().cloned().map(Some).map(until_closed).collect();
        drop_together(objects);
        async move {
            for closed in closing {
                closed.await;
            }
        }
    }

    /// One of them, unless it is anybody else's, or on its way to that node. That node's own word will find nothing then.
    fn take_back(&self, serial: u64, holder: NodeId, times: u32) -> Option<Arc<Object>> {
        // In one step: of an object that somebody got in between, that word would take the count away a second time.
        let mut kept = lock(&self.kept);
        kept.is_all_at(serial, holder, times).then_some(())?;
        self.take_unused(&mut kept, serial)
    }

    /// Whether an object is kept for a single node, and is not on its way there: it has arrived so many times.
    pub(crate) fn is_all_at(&self, serial: u64, holder: NodeId, times: u32) -> bool {
        lock(&self.kept).is_all_at(serial, holder, times)
    }

    /// A node has it no more, and hears of it no more unless it is on its way there again. The object, if nobody holds it then.
    fn count_out(&self, serial: u64, holder: NodeId, times: i64) -> Option<Arc<Object>> {
        let mut kept = lock(&self.kept);
        let unused = self.add(&mut kept, serial, holder, -times);
        let left = kept.objects.get(&serial).and_then(|held| held.by.get(&holder));
        if left.is_none_or(|left| *left < 0) {
            self.watches.forget(serial, holder);
        }
        unused
    }

    /// Adds to the count of a node. The object, if nobody holds it then; it is not to be dropped under the lock.
    fn add(&self, kept: &mut Kept, serial: u64, node: NodeId, more: i64) -> Option<Arc<Object>> {
        let held = kept.objects.get_mut(&serial).filter(|_| !kept.dead.contains(&node))?;
        held.add(node, more);
        if held.by.is_empty() { self.take_unused(kept, serial) } else { None }
    }

    /// A node died.
    pub(crate) fn release_all(&self, holder: NodeId) {
        self.watches.forget_node(holder);
        let mut kept = lock(&self.kept);
        kept.dead.insert(holder);
        let mut unused = Vec::new();
        for serial in kept.objects.keys().copied().collect::<Vec<_>>() {
            let Some(held) = kept.objects.get_mut(&serial) else { continue };
            // Nobody is left to tell of arrivals from there.
            held.by.retain(|node, count| *node != holder && *count > 0);
            if held.by.is_empty() {
                unused.extend(self.take_unused(&mut kept, serial));
            }
        }
        for (_, call) in kept.calls.range((holder, 0)..=(holder, u64::MAX)) {
            call.notify_one();
        }
        drop(kept);
        drop(unused);
    }

    /// Keeps an object no longer, and notes that before anybody misses it.
    fn take_unused(&self, kept: &mut Kept, serial: u64) -> Option<Arc<Object>> {
        let Held { object, .. } = kept.remove(serial)?;
        // A watch would keep it open.
        self.watches.forget_object(serial);
        object.file.into_iter().for_each(|file| self.past.note(file));
        Some(object)
    }

    /// Whether the object of a descriptor is kept for someone's calls.
    pub(crate) fn has_same_file(&self, device: u64, inode: u64) -> bool {
        lock(&self.kept).of_file((device, inode)).next().is_some()
    }

    /// The objects that are of a file, by their numbers.
    pub(crate) fn of_file(&self, file: (u64, u64)) -> Vec<(u64, Arc<Object>)> {
        lock(&self.kept).of_file(file).map(|(serial, held)| (serial, held.object.clone())).collect()
    }

    /// Whether an end of a pipe is another node's, or this daemon's for one.
    pub(crate) fn has_end_of(&self, pipe: (u64, u64)) -> bool {
        // In this order: what is handed to a relay is noted before it is no object any more.
        self.has_same_file(pipe.0, pipe.1) || self.carried.has(pipe)
    }

    /// Whether nobody but relays has an end of a pipe, beside processes of this node.
    pub(crate) fn has_relays_only(&self, pipe: (u64, u64)) -> bool {
        !self.has_same_file(pipe.0, pipe.1) && self.carried.has(pipe)
    }

    /// Notes that this daemon has an end of a pipe.
    pub(crate) fn note_end(&self, fd: &OwnedFd) -> CarriedEnd {
        self.carried.note(fd)
    }

    /// A relayed socket itself, for its process, which comes back; it is his with [`Homes::came_home`].
    pub(crate) fn lend(&self, socket: u64) -> Option<OwnedFd> {
        self.carriers.lend(socket)
    }

    /// The process of a relayed socket has it here.
    pub(crate) fn came_home(&self, socket: u64) {
        self.carriers.end(socket);
    }

    /// An instant for [`Homes::has_let_go`].
    pub(crate) fn now(&self) -> Instant {
        self.past.now()
    }

    /// Whether what was another node's in part, or this daemon's for one, may have been let go since: device and inode.
    pub(crate) fn has_let_go(&self, file: (u64, u64), since: Instant) -> bool {
        self.past.has(file, since)
    }

    /// The numbers (`st_ino`) of all that this daemon has for guests, its sockets among them.
    pub(crate) fn inodes(&self) -> BTreeSet<u64> {
        let files = self.files().into_iter().map(|(_, inode)| inode);
        files.chain(self.connections.inodes()).collect()
    }

    /// All that is another node's in part, or this daemon's for one: device and inode.
    pub(crate) fn files(&self) -> BTreeSet<(u64, u64)> {
        let kept = lock(&self.kept);
        let files = kept.objects.values().filter_map(|held| held.object.file);
        files.chain(self.carried.files()).collect()
    }

    /// Whether a description itself is kept for someone's calls.
    pub(crate) fn has_description(&self, fd: BorrowedFd<'_>) -> bool {
        file_of(fd).is_some_and(|file| lock(&self.kept).named(fd, file).is_some())
    }

    /// The same, or whether it may have been let go since an instant.
    pub(crate) fn had_description(&self, fd: BorrowedFd<'_>, since: Instant) -> bool {
        let Some(file) = file_of(fd) else { return false };
        let is_kept = lock(&self.kept).named(fd, file).is_some();
        is_kept || self.has_let_go(file, since)
    }

    /// Whether descriptors wait in the queue of a socket that is kept here.
    pub(crate) fn have_passengers(&self) -> bool {
        let sockets: Vec<Arc<Object>> = {
            let kept = lock(&self.kept);
            let objects = kept.objects.values().map(|held| &held.object);
            objects.filter(|object| object.purpose.is_for_socket()).cloned().collect()
        };
        sockets.iter().any(|socket| own_has_passengers(&socket.original))
    }

    /// The relays that may still carry what was written to an object, or lead to its names.
    pub(crate) fn relays(&self, serial: u64) -> Vec<Arc<Relay>> {
        let relays = lock(&self.kept).relays.get(&serial).cloned().unwrap_or_default();
        relays.into_iter().filter(|relay| !relay.is_spent()).collect()
    }

    /// Keeps relays until they are done, and names them, as those of an object; `None` without any.
    pub(crate) fn keep_relays(&self, relays: Vec<Arc<Relay>>) -> Option<u64> {
        if relays.is_empty() {
            return None;
        }
        let mut kept = lock(&self.kept);
        let are_all_in = |others: &Vec<Arc<Relay>>| {
            relays.iter().all(|relay| others.iter().any(|other| Arc::ptr_eq(relay, other)))
        };
        let same = kept.relays.iter().find(|(_, others)| are_all_in(others));
        if let Some((serial, _)) = same {
            return Some(*serial);
        }
        kept.relays.retain(|_, relays| relays.iter().any(|relay| !relay.is_spent()));
        kept.last += 1;
        let serial = kept.last;
        kept.relays.insert(serial, relays);
        Some(serial)
    }

    /// Registers a call so that it can be cancelled.
    pub(crate) fn begin_call(&self, from: NodeId, ticket: u64) -> Arc<Notify> {
        let cancelled = Arc::new(Notify::new());
        lock(&self.kept).calls.insert((from, ticket), cancelled.clone());
        cancelled
    }

    pub(crate) fn end_call(&self, from: NodeId, ticket: u64) {
        lock(&self.kept).calls.remove(&(from, ticket));
    }

    pub(crate) fn cancel_call(&self, from: NodeId, ticket: u64) {
        if let Some(call) = lock(&self.kept).calls.get(&(from, ticket)) {
            call.notify_one();
        }
    }

    /// How many objects are kept, and how many of this node's own are relayed.
    pub(crate) fn count(&self, own: NodeId) -> usize {
        let relayed = self.carriers.count() + self.carried.count_of(own);
        lock(&self.kept).objects.len() + relayed + self.connections.lingering()
    }

    /// Of how many further pipes and sockets this daemon has an end.
    pub(crate) fn count_passing(&self, own: NodeId) -> usize {
        let counted = self.carriers.count() + self.carried.count_of(own);
        self.carried.files().len().saturating_sub(counted)
    }
}

/// Lets go of an object at once; the future waits for its end.
fn until_closed(ending: Option<Arc<Object>>) -> impl Future<Output = ()> {
    let closed = ending.map(|object| object.original.closed());
    async move {
        if let Some(closed) = closed {
            let _ = tokio::time::timeout(CLOSED_WITHIN, closed).await;
        }
    }
}

impl Kept {
    fn is_all_at(&self, serial: u64, holder: NodeId, times: u32) -> bool {
        let times = i64::from(times);
        self.objects.get(&serial).is_some_and(|held| held.by.iter().eq([(&holder, &times)]))
    }

    fn note_replaced(&mut self, serial: u64, next: Successor) {
        if self.replaced.len() >= OBJECTS_MAX {
            let oldest = self.replaced.keys().copied().find(|it| !self.objects.contains_key(it));
            if let Some(oldest) = oldest {
                self.replaced.remove(&oldest);
            }
        }
        self.replaced.insert(serial, next);
    }

    fn remove(&mut self, serial: u64) -> Option<Held> {
        let held = self.objects.remove(&serial)?;
        if let Some(file) = held.object.file {
            self.by_file.remove(&(file, serial));
        }
        Some(held)
    }

    /// The objects that are of a file, by their numbers.
    fn of_file(&self, file: (u64, u64)) -> impl Iterator<Item = (u64, &Held)> {
        let its = self.by_file.range((file, 0)..=(file, u64::MAX));
        its.filter_map(|(_, serial)| Some((*serial, self.objects.get(serial)?)))
    }

    fn same_description(&self, object: &Object) -> Option<u64> {
        let serial = self.named(object.original.as_fd(), object.file?)?;
        (self.objects.get(&serial)?.object.purpose == object.purpose).then_some(serial)
    }

    /// The number of a description that is kept for calls.
    fn named(&self, fd: BorrowedFd<'_>, file: (u64, u64)) -> Option<u64> {
        let is_it = |object: &Object| {
            object.purpose != Purpose::Relay
                && kcmp::same_description(object.original.as_fd(), fd).unwrap_or(false)
        };
        self.of_file(file).find(|(_, held)| is_it(&held.object)).map(|(serial, _)| serial)
    }
}

/// The file that a descriptor is of: device and inode.
pub(crate) fn file_of(fd: BorrowedFd<'_>) -> Option<(u64, u64)> {
    // What the kernel knows already: nobody waits for the tree.
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    let stat = statx(fd, c"", flags, StatxFlags::INO).ok()?;
    Some((makedev(stat.stx_dev_major, stat.stx_dev_minor), stat.stx_ino))
}

/// Opens a pipe or terminal a second time, without blocking: a description of our own, so that
/// nobody else's flags change.
pub(crate) fn reopen(fd: BorrowedFd<'_>, access: OFlags) -> Result<OwnedFd> {
    // Anybody can get a handle of any terminal.
    if fcntl_getfl(fd)?.contains(OFlags::PATH) {
        return Err(Errno::BADF);
    }
    let flags = access | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    open(format!("/proc/self/fd/{}", fd.as_raw_fd()), flags, Mode::empty())
}

impl Object {
    pub(crate) fn new(original: OwnedFd, purpose: Purpose, relays: Vec<Arc<Relay>>) -> Object {
        let (own, turn, is_connecting) = (OnceLock::new(), Mutex::default(), false.into());
        let file = file_of(original.as_fd());
        let original = Aside::from(original);
        Object {
            original,
            file,
            purpose,
            relays,
            own,
            turn,
            is_connecting,
            is_served: false.into(),
            lease_watch: Mutex::default(),
            gate: OnceLock::new(),
        }
    }

    /// A description of our own of a pipe or terminal, which does not wait.
    pub(super) fn nonblocking(&self) -> Result<&OwnedFd> {
        if let Some(own) = self.own.get() {
            return Ok(own);
        }
        /// `POLLIN`, `POLLOUT`, `POLLERR` and `POLLHUP` at once.
        const HUNG_UP: u16 = 0x1d;
        if crate::remote::ready_now(&self.original) & HUNG_UP == HUNG_UP {
            // Such a description of a terminal never waits, and does not come to life again as a new one might.
            return Ok(&self.original);
        }
        let flags = fcntl_getfl(&self.original)?;
        let own =
            reopen(self.original.as_fd(), flags & OFlags::RWMODE).map_err(|errno| match errno {
                // A FIFO that nobody reads (fifo(7)): who has it open is told so by a write.
                Errno::NXIO => Errno::PIPE,
                other => other,
            })?;
        if flags.contains(OFlags::DIRECT) {
            // It writes packets (pipe(2)).
            rustix::fs::fcntl_setfl(&own, OFlags::NONBLOCK | OFlags::DIRECT)?;
        }
        Ok(self.own.get_or_init(|| own.into()))
    }

    /// Makes a call that would wait only if some of `events` hold; one caller at a time. `EINTR` if it waits all the same: a process of
    /// this node has been faster, or there is less room than it needs.
    pub(super) fn in_turn<T>(
        &self,
        waits: bool,
        events: u16,
        call: impl FnOnce(&OwnedFd) -> Result<T>,
    ) -> Result<T> {
        let _turn = lock(&self.turn);
        if waits && ready_now(&self.original) & events == 0 {
            return Err(Errno::AGAIN);
        }
        briefly(|| call(&self.original))
    }

    pub(crate) fn gate(&self) -> &Gate {
        self.gate.get_or_init(Box::default)
    }

    /// The connection that it only brings the bytes of.
    pub(crate) fn connection(&self) -> Option<ObjectId> {
        self.relays.iter().find_map(|relay| relay.connection())
    }

    /// The file that it is of: device and inode, if it is known.
    pub(crate) fn file(&self) -> Option<(u64, u64)> {
        self.file
    }

    /// A further descriptor of the description.
    pub(crate) fn duplicate(&self) -> Result<OwnedFd> {
        fcntl_dupfd_cloexec(self.original.as_fd(), 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn objects_are_found_by_their_files_while_they_are_kept() {
        let homes = Homes::new().unwrap();
        let (read, write) = rustix::pipe::pipe().unwrap();
        let file = file_of(read.as_fd()).unwrap();
        let [first, second] = [(read, NodeId(2)), (write, NodeId(3))].map(|(end, holder)| {
            let object = Object::new(end, Purpose::Calls(RemoteKind::Pipe), Vec::new());
            homes.keep(object, holder).unwrap()
        });
        let found = || homes.of_file(file).into_iter().map(|it| it.0).collect::<Vec<_>>();
        assert_eq!(found(), [first, second]);
        homes.release(first, NodeId(2), 1);
        assert_eq!(found(), [second]);
        homes.release_all(NodeId(3));
        assert!(lock(&homes.kept).by_file.is_empty());
    }

    #[tokio::test]
    async fn what_is_taken_back_while_it_is_given_away_is_counted_out_once() {
        let (homes, holder) = (Homes::new().unwrap(), NodeId(2));
        let socket = OwnedFd::from(std::os::unix::net::UnixDatagram::unbound().unwrap());
        let go_and_come = || {
            for _ in 0..2000 {
                let end = socket.try_clone().unwrap();
                let object = Object::new(end, Purpose::Calls(RemoteKind::Socket), Vec::new());
                let serial = homes.keep(object, holder).unwrap();
                assert_eq!(homes.holders_of(serial), [holder]);
                if homes.take_back(serial, holder, 1).is_some() {
                    assert!(homes.get(serial).is_none());
                }
                homes.release(serial, holder, 1);
            }
        };
        std::thread::scope(|scope| {
            scope.spawn(go_and_come);
            go_and_come();
        });
    }

    /// The home, and the number of a pipe's write end that node 2 holds; the read end.
    fn held_pipe() -> (Homes, u64, OwnedFd) {
        let (homes, (read, write)) = (Homes::new().unwrap(), rustix::pipe::pipe().unwrap());
        let object = Object::new(write, Purpose::Calls(RemoteKind::Pipe), Vec::new());
        let serial = homes.keep(object, NodeId(2)).unwrap();
        (homes, serial, read)
    }

    /// A node asks for word of a process's objects before it knows whether it takes the process.
    #[tokio::test]
    async fn a_node_that_has_refused_a_process_keeps_nothing_open() {
        let [two, three] = [NodeId(2), NodeId(3)];
        for asks_at in 0..4 {
            let (homes, serial, _read) = held_pipe();
            let object = Arc::downgrade(&homes.get(serial).unwrap());
            let mut words: Vec<Box<dyn Fn()>> = vec![
                Box::new(|| homes.share(serial, three)),
                Box::new(|| homes.unshare(serial, three)),
                Box::new(|| homes.release(serial, two, 1)),
            ];
            words.insert(asks_at, Box::new(|| homes.watch(serial, three, 0)));
            words.iter().for_each(|word| word());
            assert_eq!(object.strong_count(), 0, "its word was number {asks_at}");
        }
    }

    #[tokio::test]
    async fn late_words_of_others_end_no_watch() {
        let ((homes, serial, _read), three) = (held_pipe(), NodeId(3));
        let is_told = || !homes.watches.changes_for(three, serial, None).is_empty();
        // A process has come and ended, a second one has come; their senders are slow.
        homes.watch(serial, three, 0);
        homes.release(serial, three, 1);
        assert!(!is_told());
        homes.watch(serial, three, 0);
        // Those of the first, and of one that has stayed.
        homes.share(serial, three);
        homes.share(serial, three);
        homes.unshare(serial, three);
        assert!(is_told());
    }

    #[tokio::test]
    async fn late_words_about_a_dead_node_keep_nothing_open() {
        let (homes, [two, three]) = (Homes::new().unwrap(), [NodeId(2), NodeId(3)]);
        let (_read, write) = rustix::pipe::pipe().unwrap();
        let object = Object::new(write, Purpose::Calls(RemoteKind::Pipe), Vec::new());
        let serial = homes.keep(object, two).unwrap();
        homes.share(serial, three);
        homes.release_all(three);
        assert!(homes.count_out(serial, three, 1).is_none());
        assert!(homes.count_out(serial, two, 1).is_some());
        let (_read, write) = rustix::pipe::pipe().unwrap();
        let object = Object::new(write, Purpose::Relay, Vec::new());
        assert_eq!(homes.keep(object, three), Err(Errno::HOSTUNREACH));
    }
}
