//! The volumes of a fabric: the founder keeps the table of them, every node mounts what the table says.
//!
//! ```text
//!  a command, at any node ──► founder: table ──Apply(table)──► every node: mounts and unmounts until it is so
//!                                 ▲                                  │
//!                                 └── taken back if a node cannot ◄──┘
//! ```
//!
//! A node that comes later asks for the table, and is told of changes from then on. If it served volumes in an earlier life, it
//! serves them again, and a mount that has not gone on with it is made anew. Owns: the table at the founder and its file, the order of
//! changes, what is mounted here. Refuses: mounting itself ([`Site`]), and serving files. Invariants: a node never goes back to an
//! older table; a change is acknowledged when all nodes that are up have followed.

mod founder;
mod here;

use bytes::Bytes;
use dunix_coordination::{Key, Register, Store};
use dunix_ids::{NodeId, VolumeId};
use dunix_transport::{Handler, Mesh, MeshError, MeshStream, PeerEvent, Responder};
use dunix_volume::Volumes;
use dunix_wire::{
    Malformed, Topic,
    mounts::{MountsCall, MountsReply, Source, Volume, VolumeRefusal, VolumeTable},
};
use here::Here;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};
use tokio::{runtime::Handle, sync::Mutex};

/// How long the founder may take for an answer, which waits for every node to follow a change.
const ANSWER_WITHIN: Duration = Duration::from_secs(60);
/// How long a founder that starts, too, may take until it answers.
const FOUNDER_WITHIN: Duration = Duration::from_secs(60);
/// How often it is asked.
const ASK_EVERY: Duration = Duration::from_millis(20);
/// How long a node that ends tries to hand its volumes over; what is left is taken over as after a death.
const HANDED_OVER_WITHIN: Duration = Duration::from_secs(25);

/// Where volumes are mounted: the guests' mounts of this node. All methods may block.
pub trait Site: Send + Sync + 'static {
    /// Mounts a volume, for all programs of this node.
    ///
    /// # Errors
    /// The host's, about the path; this node has the volume and does not serve it yet.
    fn mount(&self, volume: &Volume, path: &str) -> io::Result<()>;
    /// Makes a mount point again, if it is gone.
    ///
    /// # Errors
    /// The host's; a symbolic link is on the way.
    fn make_mount_point(&self, _path: &str) -> io::Result<()> {
        Ok(())
    }
    /// Takes a mount away.
    ///
    /// # Errors
    /// [`io::ErrorKind::ResourceBusy`] if somebody uses it.
    fn unmount(&self, volume: VolumeId) -> io::Result<()>;
    /// Takes a mount away whose files are served by another node now; who uses it goes on to get errors.
    ///
    /// # Errors
    /// The host's.
    fn abandon(&self, volume: VolumeId) -> io::Result<()>;
    /// Tells a mount who may serve it when its node dies.
    fn note_servers(&self, _volume: &Volume) {}
    /// Whether a mount has gone on with the node that serves the volume now.
    fn has_followed(&self, _volume: &Volume) -> bool {
        false
    }
    /// Whether somebody uses a mount.
    fn is_used(&self, volume: VolumeId) -> bool;
    /// Serves a new volume of this node's memory.
    ///
    /// # Errors
    /// The host's.
    fn lend_memory(&self, volume: VolumeId, bytes: u64) -> io::Result<()>;
    /// Serves what earlier lives of this node have served, and forgets what they served beside. For a [shared](Source::Shared) directory it only
    /// stands by. Returns those that it can serve.
    fn serve_again(&self, volumes: &[Volume]) -> Vec<VolumeId>;
    /// Serves a volume of a directory that this node's machine [shares](Source::Shared) with the one that served it.
    ///
    /// # Errors
    /// The host's; the machine does not share it any more; `ResourceBusy`: an earlier call may yet succeed.
    fn take_over(&self, volume: VolumeId) -> io::Result<()>;
    /// Serves such a volume no more, if it does: its mounts wait for who takes it over.
    ///
    /// # Errors
    /// Why all is as before, for people.
    fn resign(&self, volume: VolumeId) -> io::Result<()>;
    /// Forgets a volume that is no more.
    fn remove(&self, volume: &Volume);
    /// Deletes what this machine keeps of such a one, which somebody has asked for.
    fn discard(&self, volume: &Volume);
}

/// What a node that makes a volume has to do for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Duty {
    /// Serve it from now on.
    Serve,
    /// Be ready to [take it over](Site::take_over).
    StandBy,
}

/// Why a volume is not made or changed.
#[derive(Debug, thiserror::Error)]
pub enum MountsError {
    /// The fabric refuses.
    #[error(transparent)]
    Refused(#[from] VolumeRefusal),
    /// A node that is needed for it does not answer.
    #[error("{0}")]
    Unanswered(#[from] MeshError),
    /// The host does.
    #[error("the files cannot be served: {0}")]
    Host(#[from] io::Error),
}

/// Where the founder keeps its table.
#[derive(Clone, Debug)]
pub struct Kept {
    /// Without a table in it there are only the volumes that others know who went on.
    pub store: Arc<dyn Store>,
    /// Whether this is another life of the founder only, and not of the whole fabric.
    pub others_went_on: bool,
}

/// Of the table in a store.
const VERSION: u8 = 2;

/// This node's part in the table of volumes. Cheap to clone.
#[derive(Clone)]
pub struct Mounts(Arc<Inner>);

struct Inner {
    mesh: Mesh,
    me: NodeId,
    /// The mesh's: all workers of the caller's may wait for a volume that needs another node.
    runtime: Handle,
    /// For what blocks.
    callers: Handle,
    site: Arc<dyn Site>,
    /// Held while the founder decides on a wish, and taken before `table`. That is told, and a node that has gone is replaced, without it.
    turn: Mutex<()>,
    /// Used at the founder only. Held while nodes follow a change, unless they take long.
    table: Mutex<Volumes>,
    /// Where the table is kept, if it outlives the fabric.
    kept: Option<Register<Volumes>>,
    here: Mutex<Here>,
    /// The founder will look again for who serves what nobody does.
    replaces_later: AtomicBool,
    /// Who was asked to take a volume over and has not said whether he does. Nobody else is asked while he is up.
    undecided: Mutex<BTreeMap<VolumeId, NodeId>>,
    /// Volumes whose nodes may have resigned, until somebody has taken them over.
    vacant: Mutex<BTreeSet<VolumeId>>,
}

impl Mounts {
    /// Follows the founder's table from now on, and mounts what it has already. `kept`: where the founder keeps it, if it is to
    /// outlive the fabric. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// The table cannot be read, or is damaged.
    pub async fn start(
        mesh: &Mesh,
        me: NodeId,
        site: Arc<dyn Site>,
        kept: Option<Kept>,
    ) -> io::Result<Mounts> {
        let (mesh, runtime, callers) = (mesh.clone(), mesh.runtime(), Handle::current());
        let mut table = Volumes::default();
        let others_went_on = kept.as_ref().is_some_and(|kept| kept.others_went_on);
        let kept = kept.map(|kept| Register::new(kept.store, Key::Volumes, VERSION));
        if let Some(kept) = &kept {
            let read = kept.read().map_err(|error| {
                let what = "without the file there are only those that waiting nodes know";
                io::Error::new(error.kind(), format!("the table of volumes: {error}; {what}"))
            });
            table = read?.unwrap_or_default();
            if !others_went_on {
                table.come_back();
            }
        }
        let (table, here) = (Mutex::new(table), Mutex::default());
        let (replaces_later, undecided) = (AtomicBool::new(false), Mutex::default());
        let inner = Inner {
            mesh,
            me,
            runtime,
            callers,
            site,
            turn: Mutex::default(),
            table,
            kept,
            here,
            replaces_later,
            undecided,
            vacant: Mutex::default(),
        };
        let mounts = Mounts(Arc::new(inner));
        {
            // Who asks meanwhile waits.
            let volumes = &mut *mounts.0.table.lock().await;
            mounts.0.mesh.register(Topic::Mounts, Arc::new(mounts.clone()));
            if others_went_on && volumes.table().version == 0 {
                mounts.recover(volumes).await;
            }
        }
        let mut first = VolumeTable::default();
        match tokio::time::timeout(FOUNDER_WITHIN, mounts.first_table()).await {
            Ok(Ok(table)) => {
                mounts.serve_again(&table).await;
                first = table;
            }
            Ok(Err(error)) => tracing::warn!(%error, "no volumes are mounted here"),
            Err(_) => tracing::warn!("the founder has no table of volumes; none are mounted here"),
        }
        mounts.begin_to_follow(first).await;
        if others_went_on {
            // Not all may have.
            mounts.replace_node().await;
        }
        Ok(mounts)
    }

    /// Asks a founder that may not answer yet, which nothing announces.
    async fn first_table(&self) -> Result<VolumeTable, MountsError> {
        loop {
            match self.table().await {
                Err(MountsError::Unanswered(MeshError::Unanswered(_))) => {
                    tokio::time::sleep(ASK_EVERY).await;
                }
                other => return other,
            }
        }
    }

    async fn serve_again(&self, table: &VolumeTable) {
        let earlier = table.volumes.iter().filter(|volume| volume.is_of_earlier_life(self.0.me));
        let earlier: Vec<Volume> = earlier.cloned().collect();
        let served = self.at_site(move |site| site.serve_again(&earlier)).await;
        if !served.is_empty()
            && let Err(error) = self.ask_founder(&MountsCall::Serve(served)).await
        {
            tracing::warn!(%error, "volumes of this node stay absent");
        }
    }

    /// Returns all volumes.
    ///
    /// # Errors
    /// The founder does not answer.
    pub async fn table(&self) -> Result<VolumeTable, MountsError> {
        match self.ask_founder(&MountsCall::Table).await? {
            MountsReply::Table(table) => Ok(table),
            _ => Err(MeshError::Unanswered(self.0.mesh.founder()).into()),
        }
    }

    /// Makes a volume of this node, which `serve` is to serve; or has it back, if the node could not serve it again by itself. If there
    /// is one of the same [shared](Source::Shared) directory, this node is to stand by.
    ///
    /// # Errors
    /// The name is taken or none, or `serve` fails: there is no volume then.
    pub async fn create(
        &self,
        name: &str,
        source: Source,
        serve: impl FnOnce(VolumeId, Duty) -> io::Result<()>,
    ) -> Result<(), MountsError> {
        let table = self.table().await?;
        let is_it = |volume: &&Volume| volume.name == name && volume.source == source;
        let absent = table.volumes.iter().find(is_it);
        if let Some(absent) = absent.filter(|volume| volume.is_of_earlier_life(self.0.me)) {
            let is_shared = matches!(source, Source::Shared { .. });
            serve(absent.id, if is_shared { Duty::StandBy } else { Duty::Serve })?;
            let served = MountsCall::Serve(vec![absent.id]);
            return self.ask_founder(&served).await.map(drop);
        }
        let name = name.to_owned();
        let create = MountsCall::Create { name: name.clone(), source };
        let volume = match self.ask_founder(&create).await? {
            MountsReply::Created(volume) => volume,
            MountsReply::Joined(volume) => return Ok(serve(volume, Duty::StandBy)?),
            _ => return Err(MeshError::Unanswered(self.0.mesh.founder()).into()),
        };
        if let Err(error) = serve(volume, Duty::Serve) {
            self.ask_founder(&MountsCall::Remove { name }).await?;
            return Err(error.into());
        }
        Ok(())
    }

    /// Makes a volume of a node's memory, which takes no more than so many bytes.
    ///
    /// # Errors
    /// As [`Mounts::create`].
    pub async fn create_memory(
        &self,
        node: NodeId,
        name: &str,
        bytes: u64,
    ) -> Result<(), MountsError> {
        self.ask(node, &MountsCall::Lend { name: name.to_owned(), bytes }).await.map(drop)
    }

    /// Has all nodes mount a volume.
    ///
    /// # Errors
    /// There is none of this name, it is mounted already, or some node cannot mount it there: then no node does.
    pub async fn mount(&self, name: &str, path: &str) -> Result<(), MountsError> {
        let call = MountsCall::Mount { name: name.to_owned(), path: path.to_owned() };
        self.ask_founder(&call).await.map(drop)
    }

    /// Has no node mount a volume any more. `name`: its name or where it is mounted.
    ///
    /// # Errors
    /// It is in use somewhere: then it stays everywhere.
    pub async fn unmount(&self, name: &str) -> Result<(), MountsError> {
        let call = MountsCall::Unmount { name: name.to_owned() };
        self.ask_founder(&call).await.map(drop)
    }

    /// Has another node serve a volume that several can.
    ///
    /// # Errors
    /// There is none of this name, programs would lose something, or that node cannot.
    pub async fn move_to(&self, name: &str, to: NodeId) -> Result<(), MountsError> {
        let call = MountsCall::Move { name: name.to_owned(), to };
        self.ask_founder(&call).await.map(drop)
    }

    /// Has others serve what this node does, as far as they can: it is about to end.
    pub async fn hand_over_all(&self) {
        let all = async {
            let table = self.0.here.lock().await.table();
            for volume in table.volumes {
                if volume.node == self.0.me && !self.0.mesh.founder_rests() {
                    self.hand_over(&volume).await;
                }
            }
        };
        if tokio::time::timeout(HANDED_OVER_WITHIN, all).await.is_err() {
            tracing::warn!("volumes are not handed over in time");
        }
    }

    async fn hand_over(&self, volume: &Volume) {
        for &node in &volume.others {
            let Err(error) = self.move_to(&volume.name, node).await else { return };
            if !matches!(error, MountsError::Refused(VolumeRefusal::NoServer { .. })) {
                return tracing::warn!(%error, "a volume is not handed over");
            }
        }
    }

    /// Forgets a volume; one of memory is lost with its files.
    ///
    /// # Errors
    /// There is none of this name, or it is mounted.
    pub async fn remove(&self, name: &str) -> Result<(), MountsError> {
        let call = MountsCall::Remove { name: name.to_owned() };
        self.ask_founder(&call).await.map(drop)
    }

    /// Asks a node; that it refuses is an error.
    async fn ask(&self, node: NodeId, call: &MountsCall) -> Result<MountsReply, MountsError> {
        let body = dunix_wire::encode(call);
        read(node, self.0.mesh.call(node, Topic::Mounts, body, ANSWER_WITHIN).await)
    }

    /// The same of the founder, which may have to come back first.
    async fn ask_founder(&self, call: &MountsCall) -> Result<MountsReply, MountsError> {
        let body = dunix_wire::encode(call);
        let answer = self.0.mesh.call_founder(Topic::Mounts, body, ANSWER_WITHIN).await;
        read(self.0.mesh.founder(), answer)
    }

    /// Answers a peer, or this node itself; `None`: what makes no sense.
    async fn answer(&self, from: NodeId, call: MountsCall) -> Option<MountsReply> {
        let result = match call {
            MountsCall::IsUsed(volume) if self.0.mesh.is_founder(from) => {
                return Some(MountsReply::Used(self.is_used(volume).await));
            }
            MountsCall::Apply(table) if self.0.mesh.is_founder(from) => self.follow(table).await,
            MountsCall::Discard(volume) if self.0.mesh.is_founder(from) => {
                self.at_site(move |site| site.discard(&volume)).await;
                Ok(())
            }
            MountsCall::TakeOver(volume) if self.0.mesh.is_founder(from) => {
                let taken = self.at_site(move |site| site.take_over(volume)).await;
                taken
                    .inspect_err(|error| tracing::warn!(%volume, %error, "cannot take it over"))
                    .map_err(|error| self.refusal(volume.to_string(), &error))
            }
            MountsCall::Resign(Volume { id, name, .. }) if self.0.mesh.is_founder(from) => {
                let resigned = self.at_site(move |site| site.resign(id)).await;
                resigned.map_err(|error| VolumeRefusal::Stays { name, why: error.to_string() })
            }
            MountsCall::Lend { name, bytes } => return self.lend(&name, bytes).await,
            call if self.0.me == self.0.mesh.founder() => return self.decide(from, call).await,
            MountsCall::Table if self.0.mesh.is_founder(from) => {
                return Some(MountsReply::Table(self.0.here.lock().await.table()));
            }
            _ => return None,
        };
        Some(reply_of(result))
    }

    async fn lend(&self, name: &str, bytes: u64) -> Option<MountsReply> {
        let site = Arc::clone(&self.0.site);
        let serve = |volume, _| site.lend_memory(volume, bytes);
        match self.create(name, Source::Memory(bytes), serve).await {
            Ok(()) => Some(MountsReply::Done),
            Err(MountsError::Refused(refusal)) => Some(MountsReply::Refused(refusal)),
            Err(MountsError::Host(error)) => {
                let (name, what) = (name.to_owned(), error.to_string());
                let failed = VolumeRefusal::Failed { name, node: self.0.me, what };
                Some(MountsReply::Refused(failed))
            }
            Err(MountsError::Unanswered(_)) => None,
        }
    }
}

fn read(node: NodeId, answer: Result<Bytes, MeshError>) -> Result<MountsReply, MountsError> {
    match dunix_wire::decode(&answer?).map_err(|_| MeshError::Unanswered(node))? {
        MountsReply::Refused(refusal) => Err(refusal.into()),
        reply => Ok(reply),
    }
}

fn reply_of(result: Result<(), VolumeRefusal>) -> MountsReply {
    result.map_or_else(MountsReply::Refused, |()| MountsReply::Done)
}

impl Handler for Mounts {
    fn handle_message(&self, _: NodeId, _: Bytes) -> Result<(), Malformed> {
        Err(Malformed)
    }

    fn handle_call(&self, from: NodeId, body: Bytes, reply: Responder) -> Result<(), Malformed> {
        let call: MountsCall = dunix_wire::decode(&body)?;
        let blocks = matches!(call, MountsCall::Lend { .. });
        let runtime = if blocks { &self.0.callers } else { &self.0.runtime };
        let mounts = self.clone();
        runtime.spawn(async move {
            // Dropping the reply tells the peer that there is no answer.
            if let Some(answer) = mounts.answer(from, call).await {
                reply.send(dunix_wire::encode(&answer));
            }
        });
        Ok(())
    }

    fn handle_stream(&self, _: NodeId, _: Bytes, _: MeshStream) -> Result<(), Malformed> {
        Err(Malformed)
    }

    fn handle_peer(&self, event: &PeerEvent) {
        if self.0.me != self.0.mesh.founder() {
            return;
        }
        let mounts = self.clone();
        match event {
            PeerEvent::Up(peer) => {
                let node = peer.node;
                self.0.runtime.spawn(async move { mounts.tell(node).await });
            }
            PeerEvent::Down(_) => {
                drop(self.0.runtime.spawn(async move { mounts.replace_node().await }))
            }
        }
    }
}
