//! What a user may ask of his node: all that ps(1) shows, and of a process what kill(2) would let him. On its machine he may run programs, too.

use super::{AdminBackend, ImagePart, Running, server::CONNECTIONS_MAX};
use dunix_admin_api::{
    AbsentNode, AdminError, CheckpointOutcome, CheckpointRequest, ErrorKind, Event, EventKind,
    Explanation, KillTarget, LimitInfo, LimitRequest, LogPart, MoveOutcome, MoveRequest, NodeInfo,
    ProcessInfo, QuotaInfo, QuotaRequest, RestoreRequest, RunRequest, User, VolumeInfo,
    VolumeRequest, VolumeSource,
};
use dunix_ids::{NodeId, Pid};
use dunix_limits::shares::Shares;
use std::{
    collections::BTreeMap,
    os::fd::OwnedFd,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};
use tokio::sync::{mpsc, oneshot};

/// What the connections of each user have in common.
#[derive(Clone, Default)]
pub(super) struct Connections {
    /// How many he has.
    shares: Arc<Mutex<Shares<CONNECTIONS_MAX>>>,
    /// Held while a process is explained for him: the node makes few explanations at a time.
    turns: Arc<Mutex<BTreeMap<u32, Weak<Turn>>>>,
}

type Turn = tokio::sync::Mutex<()>;

impl Connections {
    fn shares(&self) -> MutexGuard<'_, Shares<CONNECTIONS_MAX>> {
        self.shares.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn turn_of(&self, uid: u32) -> Arc<Turn> {
        let mut turns = self.turns.lock().unwrap_or_else(PoisonError::into_inner);
        turns.retain(|_, turn| turn.strong_count() > 0);
        let turn = turns.get(&uid).and_then(Weak::upgrade).unwrap_or_default();
        turns.insert(uid, Arc::downgrade(&turn));
        turn
    }
}

/// For so many connections counts one that has events: as many of those may wait for it.
const EVENTS_WEIGHT: usize = 32;

/// A part of a user's share of connections, until it is dropped.
struct Share {
    uid: u32,
    amount: usize,
    connections: Connections,
}

impl Share {
    fn take(connections: &Connections, uid: u32, amount: usize) -> Result<Share, AdminError> {
        let mut shares = connections.shares();
        if !shares.has_room(uid, amount) {
            let message = format!("user {uid} has too many connections to this node");
            return Err(AdminError::new(ErrorKind::Limit, message));
        }
        shares.take(uid, amount);
        Ok(Share { uid, amount, connections: connections.clone() })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.connections.shares().give_back(self.uid, self.amount);
    }
}

/// A node's backend for one connection of a user.
pub(super) struct ForUser<B> {
    backend: Arc<B>,
    uid: u32,
    /// Whose his programs are, if he is on the machine.
    runs_as: Option<User>,
    share: Share,
}

impl<B: AdminBackend> ForUser<B> {
    /// For a user of the machine. Refused as [`ForUser::inside`].
    pub(super) fn of_machine(
        backend: Arc<B>,
        user: User,
        connections: &Connections,
    ) -> Result<ForUser<B>, AdminError> {
        let mut this = ForUser::inside(backend, user.uid, connections)?;
        this.runs_as = Some(user);
        Ok(this)
    }

    /// For a program of the fabric; `uid`: as guests number users. Refused if he has his share of connections.
    pub(super) fn inside(
        backend: Arc<B>,
        uid: u32,
        connections: &Connections,
    ) -> Result<ForUser<B>, AdminError> {
        Ok(ForUser { backend, uid, runs_as: None, share: Share::take(connections, uid, 1)? })
    }

    /// What is known of a process that the user may act on.
    async fn own(&self, pid: Pid) -> Result<Explanation, AdminError> {
        let (turn, backend) =
            (self.share.connections.turn_of(self.uid).lock_owned().await, self.backend.clone());
        // It is made even if he hangs up.
        let explained = tokio::spawn(async move {
            let _turn = turn;
            backend.explain(pid).await
        });
        let failed = |_| AdminError::new(ErrorKind::Internal, "the node is ending");
        let explanation = explained.await.map_err(failed)??;
        let owner = explanation.process.uid;
        if self.uid == 0 || self.uid == owner {
            return Ok(explanation);
        }
        let message = format!("process {pid} is user {owner}'s, and you are user {}", self.uid);
        Err(AdminError::new(ErrorKind::Denied, message))
    }
}

/// An event as anybody may hear it. The details of a refusal name a process's mappings and files.
fn public(mut event: Event) -> Event {
    if let EventKind::MoveRefused { message, .. } = &mut event.kind {
        message.truncate(message.find(':').unwrap_or(message.len()));
    }
    event
}

/// What is said to who asks for more.
pub const ROOT_ONLY: &str = "only root can ask for this, on the machine of a node";

pub(super) fn root_only<T>() -> Result<T, AdminError> {
    Err(AdminError::new(ErrorKind::Denied, ROOT_ONLY))
}

impl<B: AdminBackend> AdminBackend for ForUser<B> {
    fn user(&self) -> Option<u32> {
        Some(self.uid)
    }

    async fn ready(&self) -> Result<(), AdminError> {
        self.backend.ready().await
    }

    async fn nodes(&self) -> Result<Vec<NodeInfo>, AdminError> {
        self.backend.nodes().await
    }

    fn absent_nodes(&self) -> Vec<AbsentNode> {
        self.backend.absent_nodes()
    }

    async fn processes(&self) -> Result<Vec<ProcessInfo>, AdminError> {
        self.backend.processes().await
    }

    async fn events(&self) -> Result<mpsc::Receiver<Event>, AdminError> {
        if self.uid == 0 {
            return self.backend.events().await;
        }
        let share = Share::take(&self.share.connections, self.uid, EVENTS_WEIGHT)?;
        let (mut all, (sender, his)) = (self.backend.events().await?, mpsc::channel(1));
        tokio::spawn(async move {
            while let Some(event) = tokio::select! {
                event = all.recv() => event,
                () = sender.closed() => None,
            } && sender.send(public(event)).await.is_ok()
            {}
            drop(share);
        });
        Ok(his)
    }

    async fn metrics(&self, node: Option<&str>) -> Result<String, AdminError> {
        self.backend.metrics(node).await
    }

    async fn explain(&self, pid: Pid) -> Result<Explanation, AdminError> {
        self.own(pid).await
    }

    async fn kill(&self, _: u32, target: KillTarget, signal: u8) -> Result<(), AdminError> {
        if let (1.., KillTarget::Process(pid)) = (self.uid, target) {
            self.own(pid).await?;
        }
        self.backend.kill(self.uid, target, signal).await
    }

    async fn move_process(&self, request: MoveRequest) -> Result<MoveOutcome, AdminError> {
        if self.uid != 0 {
            self.own(request.pid).await?;
        }
        self.backend.move_process(request).await
    }

    async fn volumes(&self, request: VolumeRequest) -> Result<Vec<VolumeInfo>, AdminError> {
        match request {
            VolumeRequest::List => self.backend.volumes(request).await,
            _ => root_only(),
        }
    }

    async fn limits(&self, request: LimitRequest) -> Result<Vec<LimitInfo>, AdminError> {
        match request {
            LimitRequest::List => self.backend.limits(request).await,
            LimitRequest::Set { .. } => root_only(),
        }
    }

    async fn quotas(&self, request: QuotaRequest) -> Result<Vec<QuotaInfo>, AdminError> {
        if request != QuotaRequest::List {
            return root_only();
        }
        let mut quotas = self.backend.quotas(request).await?;
        quotas.retain(|quota| self.uid == 0 || quota.uid.is_none_or(|uid| uid == self.uid));
        Ok(quotas)
    }

    async fn log(&self, _node: NodeId, _offset: u64) -> Result<Option<LogPart>, AdminError> {
        root_only()
    }

    async fn drain(&self, _node: &str, _is_draining: bool) -> Result<(), AdminError> {
        root_only()
    }

    async fn rest(&self) -> Result<Vec<NodeInfo>, AdminError> {
        root_only()
    }

    async fn checkpoint(
        &self,
        _request: CheckpointRequest,
        _parts: mpsc::Sender<ImagePart>,
        _durable: oneshot::Receiver<()>,
    ) -> Result<CheckpointOutcome, AdminError> {
        root_only()
    }

    async fn restore(
        &self,
        _request: RestoreRequest,
        _parts: mpsc::Receiver<Vec<u8>>,
    ) -> Result<Running, AdminError> {
        root_only()
    }

    async fn share(
        &self,
        _name: &str,
        _source: VolumeSource,
        _shared: OwnedFd,
    ) -> Result<(), AdminError> {
        root_only()
    }

    async fn expose(&self, _port: u16, _listener: OwnedFd) -> Result<!, AdminError> {
        root_only()
    }

    async fn run(&self, request: RunRequest) -> Result<Running, AdminError> {
        let Some(user) = self.runs_as.clone() else { return root_only() };
        self.backend.run(RunRequest { user, ..request }).await
    }
}
