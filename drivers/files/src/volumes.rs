//! A node's part in all volumes beside the tree: one [`Files`] for each, told apart by the number at the end of a message.
//!
//! ```text
//!  mesh, Topic::Volumes ──► [`Volumes`] ──volume's number──► [`Files`] of that volume
//! ```
//!
//! Refuses: which volumes there are, and where they are mounted. Invariant: the authority of a volume that this node serves is
//! there from [`Volumes::serve`] to [`Volumes::resign`] or [`Volumes::remove`], whatever is mounted meanwhile.

use crate::{
    Files, Link, REQUEST_DEADLINE,
    authority::{Backing, Served, nearby},
    lock,
    mount::Mount,
    straight::{Reader, Readers},
    tasks::Tasks,
};
use bytes::Bytes;
use dunix_ids::{Ino, NodeId, VolumeId};
use dunix_transport::{Handler, Mesh, MeshError, MeshStream, PeerEvent, Responder};
use dunix_wire::{
    Malformed, Topic,
    files::{
        FileAnswer, FileCall, FileReply, FileRequest, NOT_NOW, Statfs, address, addressee, pack,
        unpack,
    },
    quotas::{Quota, QuotaChange},
};
use std::{
    collections::BTreeMap,
    future::Future,
    io,
    os::fd::OwnedFd,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

/// How long a change of a shared directory waits for the node's lease; then it fails. A node that was given up has ended by then.
const LEASED_WITHIN: Duration = Duration::from_secs(20);

/// All volumes that this node serves or mounts. Cheap to clone.
#[derive(Clone)]
pub struct Volumes {
    mesh: Mesh,
    me: NodeId,
    all: Arc<Mutex<BTreeMap<VolumeId, Part>>>,
    /// Directories that this node can serve, too.
    ready: Arc<Mutex<BTreeMap<VolumeId, Arc<Mutex<OwnedFd>>>>>,
    readers: Readers,
}

/// This node's part in a volume.
struct Part {
    files: Files,
    authority: Option<Arc<Served>>,
}

impl Volumes {
    /// Answers peers from now on.
    #[must_use]
    pub fn start(mesh: &Mesh, me: NodeId) -> Volumes {
        let volumes = Volumes {
            mesh: mesh.clone(),
            me,
            all: Arc::default(),
            ready: Arc::default(),
            readers: Readers::default(),
        };
        mesh.register(Topic::Volumes, Arc::new(volumes.clone()));
        volumes
    }

    /// Serves files as a volume, to all nodes. May block.
    ///
    /// # Errors
    /// Those of the host or the server; `ENOTDIR`.
    pub fn serve(&self, volume: VolumeId, backing: Backing) -> io::Result<()> {
        let authority = backing.open(volume, self.me)?;
        let files = self.part(volume, self.me, Some(authority.clone()));
        if let Some(former) = self.install(&files, authority) {
            former.lose_authority();
        }
        Ok(())
    }

    /// Serves a directory that a node has served which has resigned or is gone, perhaps an earlier life of this one. Mounts go on with this one. Blocks.
    ///
    /// # Errors
    /// As [`Volumes::serve`].
    pub fn succeed(&self, volume: VolumeId, directory: OwnedFd) -> io::Result<()> {
        // The founder asks again if it could not note the answer.
        if self.is_served_by(volume, self.me) {
            return Ok(());
        }
        let authority = Backing::Directory(directory).open(volume, self.me)?;
        if self.shared(volume).is_some() {
            let mesh = self.mesh.clone();
            authority.store.set_fence(Box::new(move || mesh.await_lease(LEASED_WITHIN)));
        }
        let files = self.part(volume, self.me, Some(authority.clone()));
        let volumes = self.clone();
        self.wait_for(async move {
            let mut nodes = volumes.mesh.peer_nodes();
            nodes.push(volumes.me);
            let told = files.inherit(&nodes).await;
            match volumes.install(&files, authority) {
                Some(former) if told.contains(&volumes.me) => files.adopt_mount(former),
                Some(former) => former.lose_authority(),
                None => {}
            }
            files.succeed(&nodes, &told).await;
        })
    }

    /// Blocks until the mesh's threads have done something.
    fn wait_for<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> io::Result<T> {
        let (done, is_done) = std::sync::mpsc::channel::<T>();
        self.mesh.runtime().spawn(async move {
            let result = work.await;
            let _ = done.send(result);
        });
        is_done.recv().map_err(io::Error::other)
    }

    /// Says with whom a volume's mount here may go on when its authority dies; with nobody when it has been taken away.
    pub fn set_servers(&self, volume: VolumeId, servers: Vec<NodeId>) {
        if let Some(mount) = self.mount(volume) {
            mount.files.set_servers(servers);
        }
    }

    /// Whether a volume's mount here asks this node.
    #[must_use]
    pub fn is_served_by(&self, volume: VolumeId, node: NodeId) -> bool {
        self.mount(volume).is_some_and(|mount| mount.files.is_served_by(node))
    }

    fn mount(&self, volume: VolumeId) -> Option<Arc<Mount>> {
        self.lock().get(&volume)?.files.mounted()
    }

    /// Has an authority answer from now on. Returns this node's former part in its volume.
    fn install(&self, files: &Files, authority: Arc<Served>) -> Option<Files> {
        let volume = files.0.volume;
        let (all, served) = (Arc::downgrade(&self.all), Arc::downgrade(&authority));
        let former =
            self.lock().insert(volume, Part { files: files.clone(), authority: Some(authority) });
        files.keep_up_by(move || {
            let all = all.upgrade()?;
            let all = lock(&all);
            let Part { files, authority } = all.get(&volume)?;
            (Arc::as_ptr(authority.as_ref()?) == served.as_ptr()).then(|| files.clone())
        });
        former.map(|part| part.files)
    }

    /// Keeps a directory for [`Volumes::take_over`], and to read files there.
    pub fn stand_by(&self, volume: VolumeId, directory: OwnedFd) {
        match nearby(&directory) {
            Ok(store) => {
                self.readers.lock().insert(volume, Reader::new(store, Tasks(self.mesh.runtime())));
            }
            Err(error) => tracing::warn!(%error, "a shared directory is not read here"),
        }
        let directory = Arc::new(Mutex::new(directory));
        lock(&self.ready).insert(volume, directory);
    }

    /// Serves a volume that another node has served. May block.
    ///
    /// # Errors
    /// The host's; `NotFound`: there is no directory for it; `ResourceBusy`: an earlier call waits for the host still.
    pub fn take_over(&self, volume: VolumeId) -> io::Result<()> {
        let ready = self.shared(volume).ok_or(io::ErrorKind::NotFound)?;
        let directory = ready.try_lock().map_err(|_| io::ErrorKind::ResourceBusy)?;
        self.succeed(volume, directory.try_clone()?)
    }

    /// Serves a shared directory no more. Its mounts wait until some node [takes it over](Volumes::take_over), perhaps this one. Blocks.
    ///
    /// # Errors
    /// Why all is as before, for people.
    pub fn resign(&self, volume: VolumeId) -> io::Result<()> {
        let ready = self.shared(volume).ok_or(io::ErrorKind::NotFound)?;
        let _turn =
            ready.try_lock().map_err(|_| io::Error::other("an earlier move is not over"))?;
        let Some(files) = self.files(volume) else { return Ok(()) };
        let peers = self.mesh.peer_nodes();
        let resigning = files.clone();
        self.wait_for(async move { resigning.resign(peers).await })??;
        if let Some(mount) = files.mounted() {
            self.lock().insert(volume, Part { files: mount.files.clone(), authority: None });
        } else {
            self.lock().remove(&volume);
        }
        Ok(())
    }

    fn shared(&self, volume: VolumeId) -> Option<Arc<Mutex<OwnedFd>>> {
        lock(&self.ready).get(&volume).cloned()
    }

    fn files(&self, volume: VolumeId) -> Option<Files> {
        self.lock().get(&volume).map(|part| part.files.clone())
    }

    /// What was [opened](Volumes::open) has its mount, which nobody uses yet.
    pub fn note_mounted(&self, files: &Files) {
        if let Some(part) = self.files(files.0.volume).filter(|it| !Arc::ptr_eq(&it.0, &files.0))
            && let Some(mount) = files.mounted()
        {
            part.adopt_mount(files.clone());
            mount.set_near(Some(&part));
        }
    }

    /// Returns what serves a fresh mount of a volume here, which is to be [noted](Volumes::note_mounted); its authority is `node`.
    ///
    /// # Errors
    /// That is this node, which does not serve it yet; or one that is gone, while this one serves.
    pub fn open(&self, volume: VolumeId, node: NodeId) -> io::Result<Files> {
        let is_gone = !self.mesh.is_up(node);
        let may_resign = node == self.me && self.shared(volume).is_some();
        let mut all = self.lock();
        let authority = all.get(&volume).and_then(|part| part.authority.clone());
        // A successor serves before a table says so.
        if is_gone && authority.is_some() {
            return Err(io::Error::other("its node is gone"));
        }
        // Another node may have taken it over.
        let authority = authority.filter(|_| node == self.me);
        if node == self.me && authority.is_none() {
            return Err(io::Error::other("its node does not serve it yet"));
        }
        let files = self.part(volume, node, authority.clone());
        let part = Part { files: files.clone(), authority };
        if let Some(former) = all.insert(volume, part) {
            // What a mount has cached that was abandoned would not be recalled.
            former.files.lose_authority();
        }
        // A mount that is to outlive this node's authority has a part of its own.
        Ok(if may_resign { self.part(volume, node, None) } else { files })
    }

    /// Does something while nothing is done in the volume's mount here but by guests.
    pub fn undisturbed<T>(&self, volume: VolumeId, work: impl FnOnce() -> T) -> T {
        let mount = self.mount(volume);
        let _turn = mount.as_ref().map(|mount| mount.reporter.turn());
        work()
    }

    /// [`Files::flush`] of each that needs it.
    #[must_use]
    pub fn flush(&self, silence_max: Duration) -> Vec<impl Future<Output = ()> + Send + use<>> {
        self.lock().values().filter_map(|part| part.files.flush(silence_max)).collect()
    }

    /// This node's part in each.
    #[must_use]
    pub fn parts(&self) -> Vec<(VolumeId, Files)> {
        self.lock().iter().map(|(volume, part)| (*volume, part.files.clone())).collect()
    }

    /// [`Files::has_write_lease`] of the file's volume.
    #[must_use]
    pub fn has_write_lease(&self, ino: Ino) -> bool {
        self.lock().get(&ino.volume()).is_some_and(|part| part.files.has_write_lease(ino))
    }

    /// Forgets a volume that is no more.
    pub fn remove(&self, volume: VolumeId) {
        self.lock().remove(&volume);
        self.readers.lock().remove(&volume);
        lock(&self.ready).remove(&volume);
    }

    /// Asks a volume's node how large it is and what is free.
    ///
    /// # Errors
    /// No answer within `deadline`, or not one to this question.
    pub async fn sizes(
        &self,
        volume: VolumeId,
        node: NodeId,
        deadline: Duration,
    ) -> Result<Statfs, MeshError> {
        let link = VolumeLink { mesh: self.mesh.clone(), volume };
        let question = pack(&FileCall::Ask(FileRequest::Statfs), &[]);
        let answer = link.call(node, question, deadline.min(REQUEST_DEADLINE)).await?;
        match unpack::<FileAnswer>(&answer) {
            Ok((FileAnswer { result: Ok(FileReply::Statfs(sizes)), .. }, _)) => Ok(sizes),
            _ => Err(MeshError::Unanswered(node)),
        }
    }

    /// Changes a quota of a volume, or none. Returns all that it has. `node` serves it; of the tree, that is the founder.
    ///
    /// # Errors
    /// No answer; the store's, which keeps them as an extended attribute.
    pub async fn quotas(
        &self,
        volume: Option<(VolumeId, NodeId)>,
        change: Option<QuotaChange>,
    ) -> io::Result<Vec<Quota>> {
        let question = pack(&FileCall::Quotas(change), &[]);
        let answer = match volume {
            None => self.mesh.call_founder(Topic::Files, question, REQUEST_DEADLINE).await,
            Some((volume, node)) => {
                VolumeLink { mesh: self.mesh.clone(), volume }
                    .call(node, question, REQUEST_DEADLINE)
                    .await
            }
        };
        let answer = answer.map_err(io::Error::other)?;
        if answer[..] == *NOT_NOW {
            return Err(io::Error::other("the volume is moving to another node; try again"));
        }
        match unpack::<FileAnswer>(&answer).map(|(answer, _)| answer.result) {
            Ok(Ok(FileReply::Quotas(quotas))) => Ok(quotas),
            Ok(Err(errno)) => Err(crate::host::io_error(errno)),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    fn part(&self, volume: VolumeId, node: NodeId, authority: Option<Arc<Served>>) -> Files {
        let link = Arc::new(VolumeLink { mesh: self.mesh.clone(), volume });
        let files = Files::of_volume(volume, link, self.mesh.runtime(), self.me, node, authority);
        // It is new, and has none.
        let _ = files.0.readers.set(self.readers.clone());
        files
    }

    fn find(&self, body: &[u8]) -> Result<Option<(Files, usize)>, Malformed> {
        let (length, volume) = addressee(body)?;
        Ok(self.lock().get(&volume).map(|part| (part.files.clone(), length)))
    }

    /// [`Files::cached_bytes`] of a file of any volume.
    #[must_use]
    pub fn cached_bytes(&self, ino: Ino) -> u64 {
        self.files(ino.volume()).map_or(0, |files| files.cached_bytes(ino))
    }

    /// Returns the node that serves a volume which is known here.
    #[must_use]
    pub fn node_of(&self, volume: VolumeId) -> Option<NodeId> {
        self.lock().get(&volume).map(|part| part.files.authority_node())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<VolumeId, Part>> {
        lock(&self.all)
    }
}

impl Handler for Volumes {
    fn handle_message(&self, from: NodeId, body: Bytes) -> Result<(), Malformed> {
        let Some((files, length)) = self.find(&body)? else { return Ok(()) };
        files.notice(from, &body[..length])
    }

    fn handle_call(&self, from: NodeId, body: Bytes, reply: Responder) -> Result<(), Malformed> {
        // Dropping the reply tells the peer that there is no answer.
        let Some((files, length)) = self.find(&body)? else { return Ok(()) };
        let body = body.slice(..length);
        let admitted = files.0.authority.as_ref().map(|it| it.door.try_admit_call(from, &body));
        if matches!(admitted, Some(None)) {
            reply.send(NOT_NOW.to_vec());
            return Ok(());
        }
        files.handle(from, body, move |header, payload| {
            reply.send_parts(header.into(), payload.into());
            drop(admitted);
        })
    }

    fn handle_stream(&self, _: NodeId, _: Bytes, _: MeshStream) -> Result<(), Malformed> {
        Err(Malformed)
    }

    fn handle_peer(&self, event: &PeerEvent) {
        let all: Vec<Files> = self.lock().values().map(|part| part.files.clone()).collect();
        all.iter().for_each(|files| files.handle_peer(event));
    }
}

/// Carries what is said about one volume.
struct VolumeLink {
    mesh: Mesh,
    volume: VolumeId,
}

impl Link for VolumeLink {
    fn call(
        &self,
        to: NodeId,
        body: Vec<u8>,
        deadline: Duration,
    ) -> Pin<Box<dyn Future<Output = Result<Bytes, MeshError>> + Send + '_>> {
        let body = address(body, self.volume);
        Box::pin(self.mesh.call(to, Topic::Volumes, body, deadline))
    }

    fn send(&self, to: NodeId, body: Vec<u8>) -> Result<(), MeshError> {
        self.mesh.send(to, Topic::Volumes, address(body, self.volume))
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.mesh.is_up(node)
    }

    fn news(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        let mut news = self.mesh.news();
        Box::pin(async move {
            // The sender is the mesh's, which this link has.
            let _ = news.changed().await;
        })
    }

    fn has_closed(&self, node: NodeId) -> bool {
        self.mesh.has_closed(node)
    }
}
