//! The tree of the fabric, and its other volumes: one node is the authority of a volume, every node mounts it.
//!
//! ```text
//!  kernel ──FUSE──► [`Files`] ──mesh call, Topic::Files──► [`Files`] of the authority's node ──► authority
//!    ▲                 │ (direct on the authority's own node)                                       │
//!    └──forget─────────┴◄──────────────recall, before a change is acknowledged──────────────────────┘
//! ```
//!
//! Owns: a node's mount, the authority where this node is it, what lasts of the tree, recalls and their acknowledgement, leases between nodes.
//! Refuses: permissions (the kernels check them), locks (each kernel keeps those of its own node; the
//! fabric's locks are caught by the shim), FIFO and socket data (but for who may open a FIFO here).
//!
//! Invariants: every request of the kernel is answered within [`REQUEST_DEADLINE`] ([`SYNC_DEADLINE`], if it waits for a disk) from when the authority is there; a node that does
//! not acknowledge a recall within [`RECALL_DEADLINE`] delays a change no longer than that.

mod authority;
mod body;
mod check;
mod delegated;
mod faults;
mod fixed;
mod following;
mod handing;
mod held;
mod host;
mod journal;
mod leases;
mod link;
mod lookout;
pub mod loopback;
mod lower;
mod mapped;
mod mount;
mod objects;
mod once;
mod opens;
mod outbox;
mod own;
mod prefetch;
mod reporter;
mod resignation;
mod running;
mod serving;
mod sightings;
mod sizes;
mod straight;
mod succession;
mod tasks;
mod ticks;
mod turns;
mod volumes;
mod watches;

pub use authority::{
    Authority, Backing, Durability, Earlier, HANDLES_MAX, User, View, VolumeConfig, mark, path_of,
    steward,
};
pub use check::{Checked, check};
pub use link::Link;
pub use lower::{LowerConfig, SetIdProgram};
pub use own::mount_alone;
pub use volumes::Volumes;

use authority::Served;
use bytes::Bytes;
use dunix_fuse::{Features, Root, Session};
use dunix_ids::{Ino, NodeId, VolumeId};
use dunix_transport::{Handler, Mesh, MeshStream, PeerEvent, Responder};
use dunix_wire::{
    Malformed, Topic,
    files::{
        CHANGES_MAX, Errno, FileAnswer, FileCall, FileNotice, FileRequest, GUESSES_MAX, Opening,
        RECLAIMS_MAX, Recall, pack, unpack,
    },
};
use mapped::Fills;
use mount::Mount;
use reporter::Viewpoint;
use running::Programs;
use rustix::fd::OwnedFd;
use serving::{Question, to_peer};
use std::{
    io,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak},
    time::{Duration, Instant},
};
use succession::Standing;
use tasks::Tasks;
use tokio::{
    runtime::Handle,
    sync::{Semaphore, watch},
    task::JoinHandle,
};
use watches::Watches;

/// How long a request of the kernel may take before it fails with EIO.
pub const REQUEST_DEADLINE: Duration = Duration::from_secs(30);
/// How long a disk may take for all that was written to it.
pub const SYNC_DEADLINE: Duration = Duration::from_secs(300);

/// How long the authority may take for a request.
fn deadline_of(request: &FileRequest) -> Duration {
    match request {
        FileRequest::Fsync { .. } | FileRequest::Syncfs | FileRequest::Fallocate { .. } => {
            SYNC_DEADLINE
        }
        _ => REQUEST_DEADLINE,
    }
}

/// How long a node may take to forget something: longer than one that is cut off runs its programs, which would see what is no more. Two
/// recalls fit into a request.
pub const RECALL_DEADLINE: Duration = Duration::from_secs(12);
/// How long a node may take to tell an authority that has forgotten everything what it has open.
const RECLAIMED_WITHIN: Duration = Duration::from_secs(30);
/// How many of the kernel's requests are read at the same time; an answer from elsewhere, or one that
/// takes time, does not hold a thread. One of them becomes the escort.
const THREADS: usize = 5;
/// How many threads may wait for the store of a volume; further work waits for one of them. The tree and all other volumes have the same pool.
const STORE_THREADS_MAX: usize = 64;

/// This node's part in the tree, or in another volume. Cheap to clone.
#[derive(Clone)]
pub struct Files(Arc<Inner>);

struct Inner {
    me: NodeId,
    volume: VolumeId,
    standing: watch::Sender<Standing>,
    /// Held for reading by each call to the authority, until its answer is noted.
    calling: tokio::sync::RwLock<()>,
    authority: Option<Arc<Served>>,
    link: Arc<dyn Link>,
    /// Nothing that runs there may wait for a file of the tree.
    runtime: Tasks,
    /// See [`STORE_THREADS_MAX`].
    store_threads: Arc<Semaphore>,
    /// As many for reads, which a server may answer only when somebody has written.
    read_threads: Arc<Semaphore>,
    /// When questions look whether their askers are being killed.
    looks: Arc<ticks::Ticks>,
    /// Lives as long as the kernel has the mount.
    mount: OnceLock<Weak<Mount>>,
    fifos: OnceLock<FifoGate>,
    fixed: OnceLock<fixed::FixedNames>,
    questions: OnceLock<Listener>,
    symlinks: OnceLock<SymlinkListener>,
    programs: OnceLock<Programs>,
    readers: OnceLock<straight::Readers>,
    fills: Fills,
    watches: Watches,
    viewpoint: OnceLock<Viewpoint>,
    /// See [`Files::set_porch`].
    porch: OnceLock<PathBuf>,
    device: OnceLock<u64>,
    /// Each [sync](Files::sync) takes one of the authority's threads for long.
    syncing: tokio::sync::Mutex<()>,
    /// Held by who [catches up](Files::catch_up).
    following: Arc<tokio::sync::Mutex<()>>,
}

/// Says of a FIFO and a thread of this host whether the thread may open it here.
type FifoGate = Arc<dyn Fn(Ino, u32) -> bool + Send + Sync>;
type Listener = Box<dyn Fn(u32, NodeId) + Send + Sync>;
type SymlinkListener = Box<dyn Fn(&[u8]) + Send + Sync>;

impl Files {
    /// Takes part in the tree whose authority is the founder; `volume` is given on that node and nowhere else. Must be called within a
    /// tokio runtime.
    ///
    /// # Errors
    /// The host's, about the volume's directories.
    pub fn start(mesh: &Mesh, me: NodeId, volume: Option<VolumeConfig>) -> io::Result<Files> {
        // The caller's threads may wait for a file, so what brings it must not run on them.
        let link = Arc::new(mesh.clone());
        let authority = volume.map(Authority::open).transpose()?;
        let runtime = mesh.runtime();
        let authority = authority.map(|authority| shared(authority, me, &runtime));
        let files = Files::over(link, runtime, me, mesh.founder(), authority);
        mesh.register(Topic::Files, Arc::new(files.clone()));
        Ok(files)
    }

    /// As [`Files::start`], over any link; calls and notices from others are handed in by
    /// [`Files::handle`] and [`Files::notice`].
    ///
    /// # Errors
    /// The host's, about the volume's directories.
    pub fn with_link(
        link: Arc<dyn Link>,
        me: NodeId,
        authority_node: NodeId,
        volume: Option<VolumeConfig>,
    ) -> io::Result<Files> {
        let runtime = Handle::current();
        let authority = volume.map(Authority::open).transpose()?;
        let authority = authority.map(|authority| shared(authority, me, &runtime));
        let files = Files::over(link, runtime, me, authority_node, authority);
        files.keep_up();
        Ok(files)
    }

    /// As [`Files::with_link`], for a volume whose files are elsewhere already; where is given to its authority.
    ///
    /// # Errors
    /// As [`Volumes::serve`].
    pub fn with_backing(
        link: Arc<dyn Link>,
        (volume, authority_node): (VolumeId, NodeId),
        me: NodeId,
        backing: Option<Backing>,
    ) -> io::Result<Files> {
        let authority = backing.map(|backing| backing.open(volume, me)).transpose()?;
        Ok(Files::of_volume(volume, link, Handle::current(), me, authority_node, authority))
    }

    fn of_volume(
        volume: VolumeId,
        link: Arc<dyn Link>,
        runtime: Handle,
        me: NodeId,
        authority_node: NodeId,
        authority: Option<Arc<Served>>,
    ) -> Files {
        let threads =
            if volume == VolumeId::TREE { Semaphore::MAX_PERMITS } else { STORE_THREADS_MAX };
        let inner = Inner {
            me,
            volume,
            standing: watch::Sender::new(Standing::new(authority_node)),
            calling: tokio::sync::RwLock::new(()),
            authority,
            link,
            runtime: Tasks(runtime),
            store_threads: Arc::new(Semaphore::new(threads)),
            read_threads: Arc::new(Semaphore::new(threads)),
            looks: Arc::default(),
            mount: OnceLock::new(),
            fifos: OnceLock::new(),
            fixed: OnceLock::new(),
            questions: OnceLock::new(),
            symlinks: OnceLock::new(),
            programs: OnceLock::new(),
            readers: OnceLock::new(),
            fills: Fills::default(),
            watches: Watches::default(),
            viewpoint: OnceLock::new(),
            porch: OnceLock::new(),
            device: OnceLock::new(),
            syncing: tokio::sync::Mutex::new(()),
            following: Arc::default(),
        };
        Files(Arc::new(inner))
    }

    fn over(
        link: Arc<dyn Link>,
        runtime: Handle,
        me: NodeId,
        authority_node: NodeId,
        authority: Option<Arc<Served>>,
    ) -> Files {
        Files::of_volume(VolumeId::TREE, link, runtime, me, authority_node, authority)
    }

    /// Serves the mount behind an open `/dev/fuse`, until the mount goes. Blocks until the kernel has
    /// greeted. A node has one mount.
    ///
    /// # Errors
    /// The descriptor is not that of a fresh mount; there is a mount already (EBUSY).
    pub fn mount(&self, device: OwnedFd) -> io::Result<Features> {
        self.start_session(device, 0, Root::AtTop)
    }

    /// As [`Files::mount`], for a mount of a user namespace in which the tree's id 0 is `id_first`, and with the root
    /// [behind a porch](Root::BehindPorch).
    ///
    /// # Errors
    /// As [`Files::mount`].
    pub fn mount_for_guests(&self, device: OwnedFd, id_first: u32) -> io::Result<Features> {
        self.start_session(device, id_first, Root::BehindPorch)
    }

    fn start_session(&self, device: OwnedFd, id_first: u32, root: Root) -> io::Result<Features> {
        let mount = Arc::new(Mount::new(self.clone()));
        if self.0.mount.set(Arc::downgrade(&mount)).is_err() {
            return Err(rustix::io::Errno::BUSY.into());
        }
        let volume = Arc::clone(&mount) as Arc<dyn dunix_fuse::Volume>;
        let session = Session::start(device, volume, THREADS, id_first, root)?;
        let features = session.features();
        mount.serve(session.caches(), session.requests());
        Ok(features)
    }

    /// Says where this process finds the mount's [porch](Root::BehindPorch), and the mount's `st_dev`. Once. Without it the kernel may go by
    /// former rights of a file that another node keeps changing, and any file with a number is taken for the mount's.
    pub fn set_porch(&self, porch: PathBuf, device: u64) {
        let _ = self.0.device.set(device);
        let _ = self.0.porch.set(porch);
    }

    /// Opens a regular file by way of the porch, also one without a name. Blocks.
    ///
    /// # Errors
    /// What open(2) reports; `ENOENT` without a porch, `ESTALE` for another kind of file.
    pub fn open_by_number(
        &self,
        ino: Ino,
        access: rustix::fs::OFlags,
    ) -> rustix::io::Result<OwnedFd> {
        self.mounted().ok_or(rustix::io::Errno::NOENT)?.open_by_number(ino, access)
    }

    /// Has FIFOs opened here only where `gate` lets a thread of this host; others get
    /// [`ELSEWHERE`](dunix_fuse::ELSEWHERE). Once; `gate` may block. Without it all are opened here.
    pub fn set_fifo_gate(&self, gate: impl Fn(Ino, u32) -> bool + Send + Sync + 'static) {
        let _ = self.0.fifos.set(Arc::new(gate));
    }

    /// Tells of each thread of this host that waits for another node's answer, and which node that is. Once.
    pub fn set_listener(&self, listener: impl Fn(u32, NodeId) + Send + Sync + 'static) {
        let _ = self.0.questions.set(Box::new(listener));
    }

    /// Tells the text of each symbolic link before the kernel gets it. Once; `listener` must not block.
    pub fn set_symlink_listener(&self, listener: impl Fn(&[u8]) + Send + Sync + 'static) {
        let _ = self.0.symlinks.set(Box::new(listener));
    }

    /// Says how often the kernel of this node asked for what, by its names of requests.
    #[must_use]
    pub fn requests(&self) -> Vec<(&'static str, u64)> {
        self.mounted().map(|mount| mount.requests()).unwrap_or_default()
    }

    /// Whether a file is known to have no extended attributes, by what this node was told with its
    /// attributes and may believe.
    #[must_use]
    pub fn has_no_attributes(&self, ino: Ino) -> bool {
        self.mounted().is_some_and(|mount| mount.is_bare(ino))
    }

    /// Whether this node's kernel may have given a lease of a file that readers break.
    #[must_use]
    pub fn has_write_lease(&self, ino: Ino) -> bool {
        self.mounted().is_some_and(|mount| mount.has_write_lease(ino))
    }

    /// Has a thread do what waits for the volume's store, which may stall.
    fn at_store<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> JoinHandle<R> {
        self.0.runtime.spawn_among(&self.0.store_threads, work)
    }

    /// Returns how many bytes of a file this node's kernel has read and may keep. Asks nobody.
    #[must_use]
    pub fn cached_bytes(&self, ino: Ino) -> u64 {
        self.mounted().map_or(0, |mount| mount.held().opens.cached_bytes(ino))
    }

    fn mounted(&self) -> Option<Arc<Mount>> {
        self.0.mount.get()?.upgrade()
    }

    /// Handles a call of a peer and answers it, now or later, with a header and a payload.
    ///
    /// # Errors
    /// The bytes are none.
    pub fn handle(
        &self,
        from: NodeId,
        body: Bytes,
        reply: impl FnOnce(Vec<u8>, Vec<u8>) + Send + 'static,
    ) -> Result<(), Malformed> {
        let in_time = |reply| self.clone().in_time(from, Instant::now() + REQUEST_DEADLINE, reply);
        match unpack::<FileCall>(&body) {
            Ok((FileCall::Ask(request), at)) => {
                let question = Question { from, once: None, request, payload: body.slice(at..) };
                self.ask_authority(question, in_time(reply));
            }
            Ok((FileCall::Change(once, request), at)) => {
                let (once, payload) = (Some(once), body.slice(at..));
                self.ask_authority(Question { from, once, request, payload }, in_time(reply));
            }
            Ok((FileCall::Changes(once, changes, then), at)) if changes.len() <= CHANGES_MAX => {
                self.apply(from, (once, changes), then, body.slice(at..), in_time(reply));
            }
            Ok((FileCall::Straight(read), _)) => self.answer_straight(from, read, in_time(reply)),
            Ok((FileCall::Claim(file), _)) => {
                self.have_done(from, move |authority| authority.claim(from, file), to_peer(reply));
            }
            Ok((FileCall::ClaimDirectory(offer), _)) => {
                let answer = self.clone().hand_over(from, offer);
                self.0.runtime.spawn(async move { to_peer(reply)(answer.await, Vec::new()) });
            }
            Ok((FileCall::Prefetch(guesses), _)) if guesses.len() <= GUESSES_MAX => {
                self.prefetch(from, guesses, in_time(reply));
            }
            Ok((FileCall::Quotas(change), _)) => {
                self.have_done(
                    from,
                    move |authority| authority.quotas.answer(change),
                    to_peer(reply),
                );
            }
            call => {
                return self
                    .handle_plain(from, call, &body, move |header| reply(header, Vec::new()));
            }
        }
        Ok(())
    }

    /// The same of calls whose answers never have a payload.
    fn handle_plain(
        &self,
        from: NodeId,
        call: Result<(FileCall, usize), Malformed>,
        body: &[u8],
        reply: impl FnOnce(Vec<u8>) + Send + 'static,
    ) -> Result<(), Malformed> {
        match call {
            Ok((FileCall::Recall(recalls), _)) if self.is_authority(from) => {
                let files = self.clone();
                self.0.runtime.spawn(async move {
                    files.forget(recalls).await;
                    reply(Vec::new());
                });
            }
            Ok((FileCall::Reclaim(opens), _)) if opens.len() <= RECLAIMS_MAX => {
                let files = self.clone();
                self.0.runtime.spawn_blocking(move || {
                    if let Some(authority) = &files.0.authority {
                        authority.store.reclaim(from, &opens);
                        reply(Vec::new());
                    }
                });
            }
            Ok((FileCall::ReclaimOwn(directories, files), _)) => {
                if let Some(authority) = &self.0.authority {
                    if let Some(tree) = self.tree() {
                        tree.reclaim_directories(from, directories);
                    }
                    for file in files {
                        authority.claims().grant(from, file);
                    }
                    reply(Vec::new());
                }
            }
            Ok((FileCall::Recover, _)) if self.is_authority(from) => {
                let files = self.clone();
                self.0.runtime.spawn(async move {
                    files.reclaim_all(from).await;
                    reply(Vec::new());
                });
            }
            Ok((FileCall::Inherit(after), _)) => {
                let files = self.clone();
                self.0.runtime.spawn(async move {
                    if let Some(heritage) = files.bequeath(from, after).await {
                        reply(pack(&heritage, &[]));
                    }
                });
            }
            Ok((FileCall::Resigned(lost), _)) if self.is_authority(from) => {
                let files = self.clone();
                self.0.runtime.spawn(async move {
                    files.take_leave(lost).await;
                    reply(Vec::new());
                });
            }
            Ok((FileCall::Resume, _)) if self.is_authority(from) => {
                self.resume();
                reply(Vec::new());
            }
            Ok((FileCall::Break(opening), _)) if self.is_authority(from) => {
                let files = self.clone();
                self.0.runtime.spawn(async move {
                    reply(pack(&files.break_leases(opening).await, &[]));
                });
            }
            Ok((FileCall::Runs(ino), _)) if self.is_authority(from) => {
                let files = self.clone();
                self.0.runtime.spawn(async move { reply(pack(&files.runs(ino).await, &[])) });
            }
            // Dropping the reply tells the peer that there is no answer.
            _ => {
                dunix_wire::decode_start::<FileCall>(body)?;
                tracing::warn!(%from, "a call about files is refused");
            }
        }
        Ok(())
    }

    /// Handles a one-way message of a peer.
    ///
    /// # Errors
    /// The bytes are none.
    pub fn notice(&self, from: NodeId, body: &[u8]) -> Result<(), Malformed> {
        match unpack::<FileNotice>(body) {
            Ok((FileNotice::Release(handles), _)) => {
                let files = self.clone();
                self.at_store(move || {
                    handles.into_iter().for_each(|handle| files.release_at_authority(from, handle));
                });
            }
            Ok((FileNotice::Unleased(ino, lease), _)) => {
                if let Some(authority) = &self.0.authority {
                    authority.leases().yielded(from, lease, Opening { ino, writes: true });
                }
            }
            Ok((FileNotice::Returned(numbers), _)) => {
                if let Some(tree) = self.tree() {
                    tree.returned(from, numbers);
                }
            }
            Ok((FileNotice::Behind(micros), _)) => {
                self.0.watches.slow_down(from, Duration::from_micros(micros.into()));
            }
            Ok((FileNotice::Unwatch, _)) => self.0.watches.end(from),
            Ok((FileNotice::Forgotten(life), _)) => {
                if let Some(authority) = self.0.authority.as_ref().filter(|_| life == self.0.me) {
                    authority.store.forgotten_by(from);
                }
            }
            Ok((FileNotice::News(news), _)) if self.is_authority(from) => self.hear(news),
            _ => {
                dunix_wire::decode_start::<FileNotice>(body)?;
                tracing::warn!(%from, "a notice about files is refused");
            }
        }
        Ok(())
    }

    fn is_authority(&self, node: NodeId) -> bool {
        self.0.link.is_authority(self.authority_node(), node)
    }

    /// A node is gone: what it had open is closed. If it is the authority, nothing can be recalled
    /// any more, so that nothing stays cached, unless it comes back or another stands by: nobody changes anything before. It is so when the task has ended.
    pub fn node_gone(&self, node: NodeId) -> JoinHandle<()> {
        let files = self.clone();
        self.0.runtime.spawn_blocking(move || {
            if let Some(authority) = &files.0.authority {
                authority.node_gone(node);
                files.0.watches.end(node);
            } else if files.is_authority(node)
                && !files.0.link.awaits_authority()
                && let Some(mount) = files.mounted()
            {
                if files.awaits_successor(None) {
                    files.0.runtime.spawn(files.clone().outwait(node));
                } else {
                    mount.lose_authority();
                }
            }
        })
    }

    /// Nothing can be recalled by the authority any more, nor told to it.
    fn lose_authority(&self) {
        if let Some(mount) = self.mounted() {
            self.0.runtime.spawn_blocking(move || mount.lose_authority());
        }
    }

    /// A node is there, perhaps again: to the authority this node says what it has open still, unless it knows. A file
    /// that loses its last name before the task has ended may be gone.
    pub fn node_back(&self, node: NodeId) -> Option<JoinHandle<()>> {
        let mount = self.mounted()?;
        if !self.is_authority(node) || self.0.authority.is_some() {
            return None;
        }
        let (files, knows) = (self.clone(), self.0.link.awaits_authority());
        Some(self.0.runtime.spawn(async move {
            let opens = if knows { Vec::new() } else { mount.opens() };
            for opens in opens.chunks(RECLAIMS_MAX) {
                let call = FileCall::Reclaim(opens.to_vec());
                if let Err(error) = files.ask_authority_node(&call, &[], RECALL_DEADLINE).await {
                    tracing::warn!(%error, "open files are not reclaimed");
                }
            }
            for request in mount.announcements() {
                let call = FileCall::Ask(request);
                if let Err(error) = files.ask_authority_node(&call, &[], RECALL_DEADLINE).await {
                    tracing::warn!(%error, "what is mapped or watched here is not known");
                }
            }
            if !knows {
                // What was cached before the authority knew of these opens would not be recalled.
                let _ = files.0.runtime.spawn_blocking(move || mount.forget_all()).await;
            }
        }))
    }

    /// The authority, which has [forgotten](Earlier::Crashed) what these nodes have, has them say so. What nobody says is over.
    pub async fn recover(&self, nodes: &[NodeId]) {
        let Some(authority) = &self.0.authority else { return };
        self.call_all(nodes, &FileCall::Recover, RECLAIMED_WITHIN).await;
        authority.store.end_recovery();
    }

    /// Tells an authority that has forgotten everything what this node has.
    async fn reclaim_all(&self, authority: NodeId) {
        let Some(mount) = self.mounted() else { return };
        let own = mount.delegated().reclaim();
        let opens = mount.opens();
        let opens = opens.chunks(RECLAIMS_MAX).map(|some| FileCall::Reclaim(some.to_vec()));
        let others = mount.announcements().into_iter().map(FileCall::Ask);
        for call in opens.chain(own).chain(others) {
            let call = self.0.link.call(authority, pack(&call, &[]), RECALL_DEADLINE);
            if let Err(error) = call.await {
                tracing::warn!(%error, "open files are not reclaimed");
            }
        }
        // It may wait for pages that the authority has yet to bring.
        self.0.runtime.spawn_blocking(move || {
            mount.forget_all();
            mount.files.tell_authority(&FileNotice::Forgotten(authority));
        });
    }

    /// The authority gives no node anything to itself any more, and has them tell what they did.
    pub async fn end_delegations(&self) {
        let Some(authority) = &self.0.authority else { return };
        for grant in self.tree().map(Authority::stop_delegating).unwrap_or_default() {
            self.recall_directory(grant).await;
        }
        let claims = authority.claims().close();
        for claim in claims {
            self.recall_claim(claim).await;
        }
    }

    /// Returns all that the tree's authority has in memory, for [its next life](VolumeConfig::left). What changes later is not in it. May block.
    #[must_use]
    pub fn left(&self) -> Vec<u8> {
        self.0.authority.as_ref().map(|authority| authority.store.left()).unwrap_or_default()
    }

    fn release_at_authority(&self, node: NodeId, handle: u64) {
        if let Some(authority) = &self.0.authority
            && let Some(ino) = authority.release(node, handle)
        {
            self.publish_close(node, ino);
        }
    }

    /// Returns what ends when the authority has all that was written here so far, or after [`RECALL_DEADLINE`]; `None`: it has, or has left
    /// changes unanswered for `silence_max` already. On the node of a durable tree: when its disk has, or after [`SYNC_DEADLINE`].
    #[must_use]
    pub fn flush(&self, silence_max: Duration) -> Option<impl Future<Output = ()> + Send + use<>> {
        let synced = self.flush_to_disk().map(|synced| (synced, SYNC_DEADLINE));
        let (flushed, deadline) = synced.or_else(|| {
            let mount = self.mounted().filter(|mount| mount.delegated().untold().is_some())?;
            if mount.delegated().is_unanswered_for(silence_max) {
                return None;
            }
            Some((self.0.runtime.spawn(async move { mount.tell_changes().await }), RECALL_DEADLINE))
        })?;
        Some(async move { drop(tokio::time::timeout(deadline, flushed).await) })
    }

    /// Waits until all that was written here so far is on the authority's disk (syncfs(2)).
    ///
    /// # Errors
    /// That disk's; `EIO` without an answer within [`SYNC_DEADLINE`].
    pub async fn sync(self) -> Result<(), Errno> {
        let Some(mount) = self.mounted() else { return Ok(()) };
        let teller = Arc::clone(&mount);
        // It is not given up half way.
        let asked = self.0.runtime.clone().spawn(async move {
            teller.tell_changes().await;
            let _turn = self.0.syncing.lock().await;
            let question = FileCall::Ask(FileRequest::Syncfs);
            let heard = teller.files.ask_authority_node(&question, &[], SYNC_DEADLINE).await;
            heard.map(|(answer, _)| answer)
        });
        let Ok(Ok(Ok(answer))) = tokio::time::timeout(SYNC_DEADLINE, asked).await else {
            return Err(Errno::EIO);
        };
        unpack::<FileAnswer>(&answer).map_err(|_| Errno::EIO)?.0.result?;
        mount.delegated().loss_for(&FileRequest::Syncfs).map_or(Ok(()), Err)
    }

    /// Forgets, as a node that mounts the tree.
    async fn forget(&self, recalls: Vec<Recall>) {
        let Some(mount) = self.mounted() else { return };
        let own: Vec<Ino> = recalls
            .iter()
            .filter_map(|recall| match recall {
                Recall::Delegation(ino) => Some(*ino),
                _ => None,
            })
            .collect();
        mount.forget(recalls).await;
        if !own.is_empty() {
            mount.delegated().end(&own);
            mount.tell_changes().await;
        }
    }
}

/// Locks, whoever panicked.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn shared(authority: Authority, me: NodeId, runtime: &Handle) -> Arc<Served> {
    let authority = Arc::new(authority);
    authority.tend(runtime);
    Served::new(me, authority)
}

/// Whether asking twice changes nothing, and memory may do for an answer.
fn only_reads(request: &FileRequest) -> bool {
    matches!(
        request,
        FileRequest::Lookup { .. }
            | FileRequest::Getattr { .. }
            | FileRequest::Rights { .. }
            | FileRequest::Readlink { .. }
            | FileRequest::Read { .. }
            | FileRequest::Readdir { .. }
            | FileRequest::Getxattr { .. }
            | FileRequest::Listxattr { .. }
    )
}

impl Handler for Files {
    fn handle_message(&self, from: NodeId, body: Bytes) -> Result<(), Malformed> {
        self.notice(from, &body)
    }

    fn handle_call(&self, from: NodeId, body: Bytes, reply: Responder) -> Result<(), Malformed> {
        self.handle(from, body, |header, payload| reply.send_parts(header.into(), payload.into()))
    }

    fn handle_stream(&self, _: NodeId, _: Bytes, _: MeshStream) -> Result<(), Malformed> {
        Err(Malformed)
    }

    fn handle_peer(&self, event: &PeerEvent) {
        match event {
            PeerEvent::Up(peer) => drop(self.node_back(peer.node)),
            PeerEvent::Down(node) => drop(self.node_gone(*node)),
        }
    }
}
