//! A directory's authority has died or [resigned](crate::resignation), and the mounts go on with its successor.
//!
//! ```text
//!  successor ──Inherit──► each mount: asks nothing more, and says what its numbers stand for
//!            ──Recover──► says what it has open and to itself, and forgets what it has cached
//!            ──Resume───► asks the successor
//! ```
//!
//! Invariants: each step is over for all before the next begins, so that no number is given twice; a mount that has missed one never asks the
//! successor; none leaves an authority that serves, nor follows a member that the table of volumes does not name.

use crate::{Files, RECALL_DEADLINE, RECLAIMED_WITHIN};
use bytes::Bytes;
use dunix_ids::{Ino, NodeId};
use dunix_transport::MeshError;
use dunix_wire::files::{FileCall, FileNotice, Heritage, NOT_NOW, pack, unpack};
use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};
use tokio::{
    sync::RwLockReadGuard,
    task::JoinSet,
    time::{sleep, timeout},
};

/// How long calls wait for a successor, from the death on; then they fail until there is one. A shared file system may stall for a minute
/// when one of its machines dies.
const SUCCEEDED_WITHIN: Duration = Duration::from_secs(90);
/// How long a node may take to hear of the death, too, and to tell its numbers.
const INHERITED_WITHIN: Duration = Duration::from_secs(15);
/// Pause before a call is made again that was [turned away](NOT_NOW).
pub(crate) const ASK_AGAIN: Duration = Duration::from_millis(10);
/// Notices that wait for the successor; a further one is dropped.
const UNSENT_MAX: usize = 1 << 16;

/// Who the authority is.
pub(crate) struct Standing {
    node: NodeId,
    /// That is a successor, which does not serve yet; or it has resigned.
    is_passing: bool,
    has_resigned: bool,
    /// Who may succeed, in this life or a later one; nobody unless the volume is mounted.
    servers: Vec<NodeId>,
    awaited_since: Option<Instant>,
    unsent: Vec<FileNotice>,
}

impl Standing {
    pub(crate) fn new(node: NodeId) -> Standing {
        let (servers, unsent) = (Vec::new(), Vec::new());
        Standing {
            node,
            is_passing: false,
            has_resigned: false,
            servers,
            awaited_since: None,
            unsent,
        }
    }
}

/// A mount's side.
impl Files {
    pub(crate) fn authority_node(&self) -> NodeId {
        self.0.standing.borrow().node
    }

    pub(crate) fn set_servers(&self, servers: Vec<NodeId>) {
        self.0.standing.send_modify(|standing| standing.servers = servers);
    }

    /// Whether the volume is mounted, and has been told to ask this node.
    pub(crate) fn is_served_by(&self, node: NodeId) -> bool {
        let standing = self.0.standing.borrow();
        standing.node == node && !standing.is_passing && !standing.servers.is_empty()
    }

    /// Whether nobody serves now, and somebody is about to.
    pub(crate) fn awaits_authority(&self) -> bool {
        self.0.link.awaits_authority() || self.awaits_successor(None)
    }

    /// `lost`: a node that is gone, though the link may not say so yet.
    pub(crate) fn awaits_successor(&self, lost: Option<NodeId>) -> bool {
        let standing = self.0.standing.borrow();
        let is_late = standing.awaited_since.is_some_and(|at| at.elapsed() >= SUCCEEDED_WITHIN);
        if standing.servers.is_empty() || is_late {
            return false;
        }
        let is_up = |node: NodeId| Some(node) != lost && self.0.link.is_up(node);
        if is_up(standing.node) {
            standing.is_passing
        } else {
            standing.servers.iter().copied().any(is_up)
        }
    }

    /// Waits as long as that is so.
    pub(crate) async fn await_successor(&self, lost: Option<NodeId>) {
        while self.awaits_successor(lost) {
            let (mut news, peers) = (self.0.standing.subscribe(), self.0.link.news());
            // Unless it has come just now.
            if self.awaits_successor(lost) {
                self.0.standing.send_if_modified(|standing| {
                    if matches!(news.has_changed(), Ok(false)) {
                        standing.awaited_since.get_or_insert_with(Instant::now);
                    }
                    false
                });
                let since = self.0.standing.borrow().awaited_since;
                let waited = since.map_or(Duration::ZERO, |at| at.elapsed());
                tokio::select! {
                    _ = timeout(SUCCEEDED_WITHIN.saturating_sub(waited), news.changed()) => {}
                    () = peers => {}
                }
            }
        }
    }

    async fn await_death(&self, node: NodeId) {
        loop {
            let news = self.0.link.news();
            if !self.0.link.is_up(node) {
                return;
            }
            news.await;
        }
    }

    /// Gives up what a node that is gone has lent, unless another one succeeds it in time.
    pub(crate) async fn outwait(self, gone: NodeId) {
        self.await_successor(None).await;
        if self.authority_node() == gone {
            self.lose_authority();
        }
    }

    /// Returns the answer, and what keeps this node from [taking leave](Files::take_leave) until that is noted.
    pub(crate) async fn ask_authority_node(
        &self,
        call: &FileCall,
        payload: &[u8],
        deadline: Duration,
    ) -> Result<(Bytes, RwLockReadGuard<'_, ()>), MeshError> {
        let begun = Instant::now();
        loop {
            self.await_successor(None).await;
            let calling = self.0.calling.read().await;
            let (node, is_passing) = {
                let standing = self.0.standing.borrow();
                (standing.node, standing.is_passing)
            };
            if !is_passing {
                let answer = self.0.link.ask(node, pack(call, payload), deadline).await?;
                if answer[..] != *NOT_NOW {
                    return Ok((answer, calling));
                }
            }
            drop(calling);
            let is_in_vain = !self.awaits_successor(None) && self.0.standing.borrow().is_passing;
            if is_passing && is_in_vain || begun.elapsed() >= SUCCEEDED_WITHIN {
                return Err(MeshError::Unanswered(node));
            }
            sleep(ASK_AGAIN).await;
        }
    }

    /// Answers [`FileCall::Resigned`], when no call is on its way there or back; each has its deadline.
    pub(crate) async fn take_leave(&self, lost: Vec<Ino>) {
        let Some(mount) = self.mounted() else { return };
        lost.into_iter().for_each(|ino| mount.delegated().note_loss(ino));
        self.0.standing.send_modify(|standing| {
            (standing.is_passing, standing.has_resigned) = (true, true);
        });
        let _alone = self.0.calling.write().await;
        mount.leave_authority(true);
    }

    /// Tells the authority something that needs no answer. To a successor it must not overtake what is reclaimed.
    pub(crate) fn tell_authority(&self, notice: &FileNotice) {
        let mut way = None;
        self.0.standing.send_if_modified(|standing| {
            if !standing.is_passing {
                way = Some(standing.node);
            } else if standing.unsent.len() < UNSENT_MAX {
                standing.unsent.push(notice.clone());
            }
            false
        });
        let Some(node) = way else { return };
        if self.0.authority.is_some() {
            // What this node has packed is not malformed.
            let _ = self.notice(self.0.me, &pack(notice, &[]));
        } else if let Err(error) = self.0.link.tell(node, pack(notice, &[])) {
            tracing::debug!(%error, ?notice, "a notice is lost with the link");
        }
    }

    /// Answers [`FileCall::Inherit`], unless this node has no mount that could go on with that one.
    pub(crate) async fn bequeath(&self, successor: NodeId, after: Ino) -> Option<Heritage> {
        let may_succeed = |server: &NodeId| server.member() == successor.member();
        let is_named = self.0.standing.borrow().servers.iter().any(may_succeed);
        let mount = self.mounted().filter(|_| is_named && self.0.authority.is_none())?;
        let former = self.authority_node();
        let is_by_death = former != successor && !self.0.standing.borrow().has_resigned;
        if is_by_death {
            timeout(INHERITED_WITHIN, self.await_death(former)).await.ok()?;
        }
        // Another one may have been faster.
        let follows = self.0.standing.send_if_modified(|standing| {
            if standing.node == former {
                (standing.node, standing.is_passing) = (successor, true);
                (standing.has_resigned, standing.awaited_since) = (false, None);
            }
            standing.node == successor
        });
        if follows && is_by_death {
            mount.leave_authority(self.0.link.has_closed(former));
        }
        follows.then(|| mount.heritage(after))
    }

    /// Answers [`FileCall::Resume`].
    pub(crate) fn resume(&self) {
        let Some(mount) = self.mounted() else { return };
        let mut unsent = Vec::new();
        mount.files.0.standing.send_if_modified(|standing| {
            standing.awaited_since = None;
            unsent = std::mem::take(&mut standing.unsent);
            std::mem::take(&mut standing.is_passing)
        });
        unsent.iter().for_each(|notice| mount.files.tell_authority(notice));
    }
}

/// The successor's side.
impl Files {
    /// Learns the numbers that these nodes have. Returns those that have told all.
    pub(crate) async fn inherit(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        let mut asked = JoinSet::new();
        for &node in nodes {
            let files = self.clone();
            let told = async move { timeout(INHERITED_WITHIN, files.inherit_from(node)).await };
            asked.spawn_on(told, &self.0.runtime);
        }
        asked.join_all().await.into_iter().filter_map(|told| told.ok().flatten()).collect()
    }

    async fn inherit_from(&self, node: NodeId) -> Option<NodeId> {
        let (store, mut after) = (&self.0.authority.as_ref()?.store, Ino(0));
        loop {
            let call = pack(&FileCall::Inherit(after), &[]);
            let answer = self.0.link.call(node, call, INHERITED_WITHIN).await.ok()?;
            let (heritage, _) = unpack::<Heritage>(&answer).ok()?;
            store.inherit(node, &heritage);
            let Some(last) = heritage.files.last() else { return Some(node) };
            after = last.ino;
        }
    }

    /// Recalls from the mount that another part of this node has, and reports to it.
    pub(crate) fn adopt_mount(&self, former: Files) {
        let Some(mount) = former.mounted() else { return };
        // This part is new, and has none of them.
        let _ = self.0.mount.set(Arc::downgrade(&mount));
        if let Some(viewpoint) = former.0.viewpoint.get() {
            let _ = self.0.viewpoint.set(Arc::clone(viewpoint));
        }
        let former = Arc::downgrade(&former.0);
        self.set_programs(move |ino| {
            former
                .upgrade()
                .is_some_and(|former| former.programs.get().is_some_and(|runs| runs(ino)))
        });
    }

    /// Has those nodes reclaim and go on that have `told` their numbers. Of the others that were `asked` nothing is kept.
    pub(crate) async fn succeed(&self, asked: &[NodeId], told: &[NodeId]) {
        let Some(authority) = &self.0.authority else { return };
        authority.is_recovering.store(true, Ordering::SeqCst);
        let recovered = self.call_all(told, &FileCall::Recover, RECLAIMED_WITHIN).await;
        authority.is_recovering.store(false, Ordering::SeqCst);
        for &node in asked.iter().filter(|node| !recovered.contains(node)) {
            // It ends with the runtime.
            let _ = self.node_gone(node).await;
        }
        self.call_all(&recovered, &FileCall::Resume, RECALL_DEADLINE).await;
    }

    /// Returns the nodes that have answered.
    pub(crate) async fn call_all(
        &self,
        nodes: &[NodeId],
        call: &FileCall,
        deadline: Duration,
    ) -> Vec<NodeId> {
        let mut asked = JoinSet::new();
        for &node in nodes {
            let (files, call) = (self.clone(), pack(call, &[]));
            let answered = async move {
                let answer = files.0.link.call(node, call, deadline).await;
                if let Err(error) = &answer {
                    tracing::warn!(%node, %error, "what a node has open is closed");
                }
                answer.is_ok().then_some(node)
            };
            asked.spawn_on(answered, &self.0.runtime);
        }
        asked.join_all().await.into_iter().flatten().collect()
    }
}
