//! Processes that come back from an image: as arrivals do, from a file instead of a node.
//!
//! ```text
//! a process's head -> may he have it? -> its numbers are claimed -> Arrival::restore <- memory, as it is read
//!      ^                                   | given back on any failure      |
//!      `-------------------- the next one, or the end: revive, bind, release `
//! ```
//! Nothing of them runs before the last byte of the image has been seen and found sound, and they have their locks and ports again.

use super::dump::{check_files, write_back};
use super::rights;
use crate::call::wire_errno;
use crate::moving::pager::Incoming;
use crate::moving::parked::hall::Hall;
use crate::moving::parked::script::host;
use crate::moving::{Arrival, Made};
use crate::node::{KILLED, Node, Pending, lock};
use crate::remote::{FileClaims, Late, Listeners, Rebuilt};
use crate::run::{Launcher, RunHandle};
use crate::{Boxed, Processes};
use bytes::Bytes;
use dunix_ids::{Company, NodeId, ObjectId, Pid};
use dunix_proc_table::{KillTarget, SIGCONT};
use dunix_transport::{MeshStream, StreamSender};
use dunix_wire::Topic;
use dunix_wire::checkpoint::{
    Description, DescriptionLock, FileIdentity, ImageError, ImageReader, PROCESSES_MAX, Section,
    StreamImage, decode_description,
};
use dunix_wire::processes::moving::THREADS_MAX;
use dunix_wire::processes::resident::{Common, MemoryKind, ResidentImage};
use dunix_wire::processes::table::BLOCK_PIDS;
use dunix_wire::processes::{
    Answer, Child, ChildState, Credentials, Errno, MoveWish, PageFrame, ProcessRecord, Refusal,
    Rusage,
};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

/// Versions that one second is worth: a process that comes back counts on from the date, above all that was ever told
/// of it.
const VERSIONS_PER_SECOND: u64 = 1 << 20;

/// How long the reader of an image may take to say what was wrong with it, once nobody wants it.
const FEED_WAIT: Duration = Duration::from_secs(1);
/// How long a number may be in use still: who gives numbers hears of an end a little later than who waited for it.
const FREED_WITHIN: Duration = Duration::from_secs(1);
const FREED_PAUSE: Duration = Duration::from_millis(10);
/// How long the end of shells or of descriptors is waited for; then their locks and ports may outlast a refusal.
const ENDED_WITHIN: Duration = Duration::from_secs(10);
/// How often the move of restored processes to the node that was asked for is tried while they start programs; then they stay.
const MOVES_MAX: usize = 8;

/// What to restore a process with.
#[derive(Debug)]
pub struct RestoreSpec {
    /// Standard input, output and error.
    pub streams: [OwnedFd; 3],
    /// The session's controlling terminal, if the streams are its.
    pub terminal: Option<ObjectId>,
    /// See [`RunSpec::is_job`](crate::RunSpec::is_job).
    pub is_job: bool,
    /// Where it is to stay.
    pub node: Option<NodeId>,
    pub asker: rights::Asker,
}

/// Processes that run, and why not at the node that was asked for.
type Restored = (RunHandle, Option<Refusal>);

/// Why there is no process.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error(transparent)]
    Refused(#[from] Refusal),
}

/// What a process gets that its image does not hold.
pub(crate) struct Given {
    /// With the numbers that they get.
    pub(crate) descriptors: Vec<(OwnedFd, Vec<i32>)>,
    pub(super) close_on_exec: Vec<i32>,
    pub(crate) description: Description,
    pub(crate) asker: rights::Asker,
    pub(crate) shells: Shells,
}

impl Given {
    fn add_listeners(&mut self, node: &Node, listeners: &mut Listeners) -> Result<(), Refusal> {
        for held in &self.description.listeners {
            rights::check_listener(&self.asker, &held.image)?;
            let socket =
                listeners.open(node, held).map_err(|errno| host(errno, "making a listener"))?;
            self.descriptors.push((socket, vec![held.fd]));
            self.close_on_exec.extend(held.cloexec.then_some(held.fd));
        }
        Ok(())
    }

    pub(crate) fn add_to(&self, rebuilt: &mut Rebuilt) -> Result<(), rustix::io::Errno> {
        for (fd, numbers) in &self.descriptors {
            rebuilt.descriptors.push(rustix::io::fcntl_dupfd_cloexec(fd, 0)?);
            rebuilt.numbers.push(numbers.clone());
        }
        let close = self.close_on_exec.iter().map(|fd| Late::CloseOnExec { fd: *fd });
        rebuilt.late.extend(close);
        Ok(())
    }
}

/// The host processes that were taken for an image. They have its locks, ports and mappings until they have ended.
#[derive(Clone, Default)]
pub(crate) struct Shells(Arc<Mutex<Vec<Arc<Hall>>>>);

impl Shells {
    pub(crate) fn note(&self, hall: Arc<Hall>) {
        lock(&self.0).push(hall);
    }

    /// Waits for the end of all, which have been killed.
    async fn ended(&self) {
        let halls = std::mem::take(&mut *lock(&self.0));
        for hall in halls {
            hall.ended().await;
        }
    }
}

impl Processes {
    /// Makes the processes of an image, whose parts come by `parts`: the first one a root of this node. They run when this returns; with
    /// [`RestoreSpec::node`] they have been moved there, or the refusal comes with their handle. Dropping the future undoes all, or ends them if they run already.
    ///
    /// # Errors
    /// What is wrong with the image, or why they cannot live here. Their locks and ports are free again.
    pub fn restore(
        &self,
        spec: RestoreSpec,
        parts: mpsc::Receiver<Vec<u8>>,
    ) -> Boxed<'_, Result<Restored, RestoreError>> {
        Box::pin(async move {
            let node = &self.0;
            let handle = {
                let shells = Shells::default();
                let restored = node.restore_all(&spec, parts, &shells).await;
                if restored.is_err() {
                    let _ = tokio::time::timeout(ENDED_WITHIN, shells.ended()).await;
                }
                restored?
            };
            let mut refusal = None;
            if let Some(to) = spec.node.filter(|to| *to != node.id) {
                let wish = MoveWish { safe: true, company: Company::Family, ..MoveWish::default() };
                let mut unclaimed = Unclaimed(self, Some(handle.pid));
                for _ in 0..MOVES_MAX {
                    refusal = self.move_to(handle.pid, to, wish).await.err();
                    if refusal.as_ref().is_none_or(|why| why.name() != Refusal::Starting.name()) {
                        break;
                    }
                }
                unclaimed.1 = None;
            }
            // Of an end the exit status tells, and who has lost a companion has moved.
            let stays = |why: &Refusal| {
                !why.is_fatal()
                    && !Refusal::LOSING.contains(&why.name())
                    && *why != Refusal::AlreadyThere
            };
            Ok((handle, refusal.filter(stays)))
        })
    }
}

/// The group of processes that run, and of which who asked for them has not heard yet. It ends with this.
struct Unclaimed<'a>(&'a Processes, Option<Pid>);

impl Drop for Unclaimed<'_> {
    fn drop(&mut self) {
        if let Some(group) = self.1 {
            self.0.signal_group(group, dunix_proc_table::SIGKILL);
        }
    }
}

/// Makes what the processes of an image share, which the first one's says.
async fn make_shared(node: &Arc<Node>, first: &ResidentImage) -> Result<Arc<Made>, Refusal> {
    let mut common = first.common.clone();
    // Nobody is made to seem somebody by an image.
    common.pairs.iter_mut().for_each(|pair| pair.maker = None);
    if names_others(&common) {
        return Err(Refusal::Protocol);
    }
    let made = Made::make(node, node.id, &common).await?;
    Ok(Arc::new(made.limited_to(node.policy.memory_free())))
}

/// Leaves what they share to the processes: a lock that they get from now on ends with their own descriptors.
async fn seal(objects: Arc<Made>) -> Result<(), Refusal> {
    let (files, deadline) = (objects.files.closed(), tokio::time::Instant::now() + ENDED_WITHIN);
    objects.seal()?;
    for closed in files {
        let _ = tokio::time::timeout_at(deadline, closed).await;
    }
    Ok(())
}

/// Whether any of it is had by a name or a number, and so may be anybody's. No checkpoint writes that.
fn names_others(common: &Common) -> bool {
    let mut objects = common.objects.iter();
    objects.any(|object| object.kind != MemoryKind::Anonymous || object.copied.is_some())
        || common.pipes.iter().any(|pipe| pipe.relay.is_some())
        || !common.connections.is_empty()
}

/// A process of an image that could run.
struct Coming {
    record: ProcessRecord,
    arrival: Arrival,
    claimed: Vec<Claimed>,
    locks: Vec<DescriptionLock>,
    files: Vec<FileIdentity>,
}

impl Coming {
    fn has_locks(&self) -> bool {
        !self.locks.is_empty() || !self.arrival.image().locks.is_empty()
    }

    fn claims(&self) -> FileClaims {
        let (host_pid, mapped) = (self.arrival.host_pid(), self.arrival.shared_files());
        FileClaims { pid: self.record.pid, host_pid, locks: self.locks.clone(), mapped }
    }

    /// Looks at its files once more. Until it had its locks, others were free to change them.
    fn check_again(&self, node: &Arc<Node>) -> JoinHandle<Result<(), Refusal>> {
        let (ours, files) = (node.clone(), self.files.clone());
        let (host_pid, image) = (self.arrival.host_pid(), self.arrival.image().clone());
        node.runtime.spawn_blocking(move || {
            write_back(&ours, host_pid, &image)?;
            check_files(host_pid, &files, image).map(drop)
        })
    }
}

/// An image that is being read.
struct Image {
    reader: ImageReader,
    parts: mpsc::Receiver<Vec<u8>>,
    /// What follows the memory of the process before.
    ahead: Option<Section>,
}

impl Image {
    /// The next process; none once the image has ended as it should.
    async fn head(&mut self) -> Result<Option<(Description, ResidentImage)>, RestoreError> {
        let damaged = ImageError::Damaged { offset: 0, section: "order of sections" };
        let section = match self.ahead.take() {
            Some(section) => section,
            None => self.next().await?,
        };
        let description = match section {
            Section::Description(description) => description,
            Section::End { .. } => return Ok(None),
            _ => return Err(damaged.into()),
        };
        let description = decode_description(&description, self.reader.last_payload())?;
        let Section::Resident(resident) = self.next().await? else { return Err(damaged.into()) };
        let resident = dunix_wire::decode(&resident).map_err(|_| Refusal::Protocol)?;
        Ok(Some((description, resident)))
    }

    async fn next(&mut self) -> Result<Section, ImageError> {
        loop {
            if let Some(section) = self.reader.next_section()? {
                return Ok(section);
            }
            match self.parts.recv().await {
                Some(part) => self.reader.feed(&part),
                None => {
                    self.reader.finish()?;
                    return Err(ImageError::NotAnImage);
                }
            }
        }
    }

    /// Makes sure that nothing follows the last section.
    async fn end(&mut self) -> Result<(), ImageError> {
        while let Some(part) = self.parts.recv().await {
            self.reader.feed(&part);
            self.reader.next_section()?;
        }
        self.reader.next_section()?;
        self.reader.finish()
    }
}

/// Sends the memory of the next process of an image as a source does; returns the rest of the image.
async fn feed(mut image: Image, stream: MeshStream) -> Result<Image, ImageError> {
    let (mut sender, mut receiver) = stream.split();
    loop {
        let section = image.next().await?;
        let is_last = matches!(section, Section::End { .. });
        let sent = match section {
            Section::Pages { address, bytes } => send_pages(&mut sender, address, bytes).await,
            next => {
                if is_last {
                    image.end().await?;
                }
                image.ahead = Some(next);
                let staged = Bytes::copy_from_slice(&PageFrame::Staged.encode());
                sender.send(staged).await.map_err(drop)
            }
        };
        // Who does not want more has a reason of his own.
        if sent.is_err() {
            return Ok(image);
        }
        if image.ahead.is_some() {
            break;
        }
    }
    sender.finish();
    while let Some(chunk) = receiver.recv().await {
        receiver.consumed(chunk.len());
    }
    Ok(image)
}

async fn send_pages(sender: &mut StreamSender, address: u64, bytes: Vec<u8>) -> Result<(), ()> {
    let range = address..address.saturating_add(bytes.len() as u64);
    let is_pages = [range.start, range.end].iter().all(|at| at.is_multiple_of(4096));
    if !is_pages {
        return Err(());
    }
    let header = Bytes::copy_from_slice(&PageFrame::Pages(range).encode());
    sender.send(header).await.map_err(drop)?;
    sender.send(bytes.into()).await.map_err(drop)
}

/// What the table is to know of a process of an image.
fn record_of(
    description: &Description,
    resident: &ResidentImage,
    asker: &rights::Asker,
) -> ProcessRecord {
    let mut record = description.record.clone();
    if !asker.is_root() {
        // Zombies count for their users' limits.
        record.children.iter_mut().for_each(|(_, child)| child.uid = asker.uid);
    }
    let [uid, euid, suid] = resident.identity.rights.uids;
    let gids = resident.identity.rights.gids;
    record.credentials = Credentials { uid, suid, gids, ..Credentials::of_user(euid) };
    let seconds = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
    record.version = record.version.max(seconds.saturating_mul(VERSIONS_PER_SECOND));
    record
}

fn has_ended(child: &Child) -> bool {
    matches!(child.state, ChildState::Zombie { .. })
}

/// Whose a process is, and each that it has not waited for.
fn users_of(record: &ProcessRecord) -> Vec<u32> {
    let zombies = record.children.iter().filter(|(_, child)| has_ended(child));
    zombies.map(|(_, child)| child.uid).chain([record.credentials.uid]).collect()
}

fn no_room() -> Refusal {
    Refusal::Host { errno: Errno::EAGAIN, doing: "counting it for `dunix limit`".into() }
}

fn given(description: Description, spec: &RestoreSpec, shells: Shells) -> Result<Given, Refusal> {
    let doing = "giving it standard streams";
    let close_on_exec = description.streams.iter().filter(|s| s.cloexec).map(|s| s.fd).collect();
    let mut descriptors = Vec::new();
    for (number, fd) in (0_u8..).zip(&spec.streams) {
        let its = || description.streams.iter().filter(|stream| stream.stream == number);
        let numbers: Vec<i32> = its().map(|stream: &StreamImage| stream.fd).collect();
        if let Some(first) = its().next() {
            let fd = rustix::io::fcntl_dupfd_cloexec(fd, 0).map_err(|errno| host(errno, doing))?;
            crate::remote::set_flags(&fd, first.flags).map_err(|errno| host(errno, doing))?;
            descriptors.push((fd, numbers));
        }
    }
    Ok(Given { descriptors, close_on_exec, description, asker: spec.asker.clone(), shells })
}

/// Numbers that are ours for a process that is not here yet. Dropped, they are free again.
struct Claimed {
    node: Arc<Node>,
    process: Pid,
    version: u64,
    numbers: Vec<Pid>,
}

impl Drop for Claimed {
    fn drop(&mut self) {
        let (process, version) = (self.process, self.version);
        let numbers = std::mem::take(&mut self.numbers);
        if !numbers.is_empty() {
            self.node.with(|state, now| state.table.unclaim(now, process, version, &numbers));
        }
    }
}

impl Node {
    /// Makes the processes of an image, and lets them run.
    async fn restore_all(
        self: &Arc<Node>,
        spec: &RestoreSpec,
        parts: mpsc::Receiver<Vec<u8>>,
        shells: &Shells,
    ) -> Result<RunHandle, RestoreError> {
        let mut image = Image { reader: ImageReader::default(), parts, ahead: None };
        let (mut coming, mut objects) = (Vec::<Coming>::new(), None::<Arc<Made>>);
        let mut listeners = Listeners::default();
        while let Some(head) = image.head().await? {
            // Zombies count, too.
            if coming.iter().map(|one| one.claimed.len()).sum::<usize>() >= PROCESSES_MAX {
                return Err(Refusal::Protocol.into());
            }
            let shared = match &objects {
                Some(shared) => Arc::clone(shared),
                None => objects.insert(make_shared(self, &head.1).await?).clone(),
            };
            let (one, rest) =
                self.restore_one(spec, head, shared, &mut listeners, shells, image).await?;
            coming.push(one);
            image = rest;
        }
        seal(objects.ok_or(Refusal::Protocol)?).await?;
        for one in &mut coming {
            let claims = one.claims();
            claims.take(self).await?;
        }
        if coming.iter().any(Coming::has_locks) {
            for one in &mut coming {
                let checked = one.check_again(self);
                checked.await.unwrap_or(Err(Refusal::ShuttingDown))?;
            }
        }
        listeners.listen(self).await?;
        let users: Vec<u32> = coming.iter().flat_map(|one| users_of(&one.record)).collect();
        self.borrow_room_for(&users).await.map_err(|_| no_room())?;
        Ok(self.let_in(coming, &users, spec)?)
    }

    /// Makes ready the next process of an image; returns what follows it there.
    async fn restore_one(
        self: &Arc<Node>,
        spec: &RestoreSpec,
        (description, mut resident): (Description, ResidentImage),
        objects: Arc<Made>,
        listeners: &mut Listeners,
        shells: &Shells,
        image: Image,
    ) -> Result<(Coming, Image), RestoreError> {
        rights::check(&spec.asker, &resident)?;
        let record = record_of(&description, &resident, &spec.asker);
        let (node, claimant) = (self.clone(), record.clone());
        // Only the answer tells what is to be given back: it is heard also if this is dropped.
        let claiming = self.runtime.spawn(async move { node.claim_all(&claimant).await });
        let claimed = claiming.await.map_err(|_| Refusal::ShuttingDown)??;
        resident.is_pinned = spec.node.is_some();
        resident.reason = "it was restored here".into();
        let (locks, files) = (description.locks.clone(), description.files.clone());
        let mut given = given(description, spec, shells.clone())?;
        given.add_listeners(self, listeners)?;
        let [near, far] = MeshStream::pair(self.id, Topic::Processes);
        let feeding = tokio::spawn(feed(image, near));
        let pages = Incoming::over(far);
        match Arrival::restore(self, &record, resident, objects, given, pages).await {
            Ok(arrival) => {
                let rest = feeding.await.map_err(|_| Refusal::ShuttingDown)??;
                Ok((Coming { record, arrival, claimed, locks, files }, rest))
            }
            // What is wrong with the image explains it best.
            Err(refusal) => match tokio::time::timeout(FEED_WAIT, feeding).await {
                Ok(Ok(Err(error))) => Err(error.into()),
                _ => Err(refusal.into()),
            },
        }
    }

    /// Claims the numbers of a process with its threads, and of those that it has not waited for.
    async fn claim_all(self: &Arc<Node>, record: &ProcessRecord) -> Result<Vec<Claimed>, Refusal> {
        let mut claimed = Vec::new();
        let zombies = record.children.iter().filter(|(_, child)| has_ended(child));
        let zombies: Vec<_> = zombies.map(|(pid, _)| (*pid, &[][..])).collect();
        if zombies.len() > PROCESSES_MAX || record.threads.len() > THREADS_MAX {
            return Err(Refusal::Protocol);
        }
        for (process, threads) in [(record.pid, &record.threads[..])].into_iter().chain(zombies) {
            claimed.push(self.claim_numbers(process, threads, record.version).await?);
        }
        Ok(claimed)
    }

    async fn claim_numbers(
        self: &Arc<Node>,
        process: Pid,
        threads: &[Pid],
        version: u64,
    ) -> Result<Claimed, Refusal> {
        let mut claimed = Claimed { node: self.clone(), process, version, numbers: Vec::new() };
        let mut numbers: Vec<Pid> = threads.iter().copied().chain([process]).collect();
        // Its own comes first: that is the one to name if it is in use.
        let block = |number: Pid| number.get() / BLOCK_PIDS;
        numbers.sort_unstable_by_key(|n| (block(*n) != block(process), *n != process, *n));
        numbers.dedup();
        if numbers.contains(&Pid::INIT) {
            return Err(Refusal::Protocol);
        }
        let patience = Instant::now() + FREED_WITHIN;
        let mut groups = numbers.chunk_by(|a, b| block(*a) == block(*b)).peekable();
        while let Some(&group) = groups.peek() {
            let (sender, answer) = oneshot::channel();
            self.with(|state, now| {
                let token = state.expect_reply(Pending::Daemon(sender));
                state.table.claim(now, token, process, version, group.to_vec());
            });
            self.ring_bell();
            match answer.await {
                Ok(Ok(Answer::Done)) => {
                    claimed.numbers.extend(group);
                    groups.next();
                }
                Ok(Ok(Answer::Pid(_))) if Instant::now() < patience => {
                    tokio::time::sleep(FREED_PAUSE).await;
                }
                Ok(Ok(Answer::Pid(pid))) => return Err(Refusal::NumberInUse { pid }),
                Ok(Err(Errno::ESRCH)) => {
                    // It may have been given all the same.
                    claimed.numbers.extend(group);
                    return Err(Refusal::NodeNotLive);
                }
                Ok(Err(errno)) => {
                    return Err(Refusal::Host { errno, doing: "asking for its number".into() });
                }
                _ => return Err(Refusal::ShuttingDown),
            }
        }
        Ok(claimed)
    }

    /// Makes them processes of this node, all in one step, and lets them run.
    fn let_in(
        self: &Arc<Node>,
        mut coming: Vec<Coming>,
        users: &[u32],
        &RestoreSpec { terminal, is_job, .. }: &RestoreSpec,
    ) -> Result<RunHandle, Refusal> {
        let pid = coming.first().ok_or(Refusal::Protocol)?.record.pid;
        let records = coming.iter().map(|one| one.record.clone()).collect();
        let (launcher, handle) = Launcher::of(pid);
        self.with(|state, now| {
            if state.is_shutting_down {
                return Err(Refusal::ShuttingDown);
            }
            if coming.iter().any(|one| one.arrival.has_ended()) {
                return Err(Refusal::Ended);
            }
            if state.lacks_room_for(users).is_some() {
                return Err(no_room());
            }
            let revived = state.table.revive(now, records, terminal, is_job);
            revived.map_err(|errno| Refusal::Host { errno, doing: "making it a process".into() })?;
            state.roots.insert(pid, launcher);
            for Coming { record, arrival, .. } in &mut coming {
                if let Err(errno) = arrival.bind(state, now) {
                    let (pid, errno) = (record.pid, wire_errno(errno));
                    tracing::error!(node = %self.id, %pid, ?errno, "a process is lost at its arrival");
                    state.table.exited(now, pid, KILLED, Rusage::default());
                } else if record.stopped_by.is_some() {
                    state.table.kill_by_fabric(now, None, KillTarget::Process(record.pid), SIGCONT);
                }
            }
            Ok(())
        })?;
        // The numbers are the table's from now on.
        coming.iter_mut().flat_map(|one| &mut one.claimed).for_each(|its| its.numbers.clear());
        self.settle_effects();
        if let Some(terminal) = terminal {
            self.extension.handle_root(pid, terminal);
        }
        for Coming { record, arrival, .. } in coming {
            // It needs no further pages.
            drop(arrival.release());
            self.note(record.pid, "was restored here from an image".into());
        }
        Ok(handle)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunix_wire::processes::resident::{ConnectionImage, Copied, MemoryObject, SocketImage};

    #[test]
    fn an_image_shares_only_what_it_holds() {
        let memory = |copied| {
            let objects = vec![MemoryObject { copied, ..MemoryObject::default() }];
            Common { objects, ..Common::default() }
        };
        assert!(!names_others(&memory(None)));
        assert!(names_others(&memory(Some(Copied { precopy: 1, object: 0 }))));
        let socket = SocketImage {
            number: 1,
            content: Vec::new(),
            uid: 0,
            gid: 0,
            is_write_shut: true,
            flags: 0,
            options: Vec::new(),
        };
        let others = ConnectionImage::new(ObjectId { home: NodeId(0), serial: 1 }, socket);
        assert!(names_others(&Common { connections: vec![others], ..Common::default() }));
    }
}
