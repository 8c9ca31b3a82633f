//! Carries the words of [`dunix_limits`] between the founder, which has the limits, and the nodes, which count.
//!
//! Only a process that is to be made for who is limited waits for anybody, and only if its node has no room left.

use crate::Boxed;
use crate::node::{Node, State};
use dunix_coordination::{Key, Register, Store};
use dunix_ids::{NodeId, Pid};
use dunix_limits::shares::{is_ample, is_fair};
use dunix_limits::{LIMITS_MAX, Lender, Loan};
use dunix_linux::{Errno, Result};
use dunix_proc_table::ProcTable;
use dunix_wire::Topic;
use dunix_wire::processes::limits::{LimitsAnswer, LimitsCall, Subject};
use dunix_wire::processes::{ProcessesAnswer, ProcessesCall};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

/// What a process that cannot be made lacks: room among its user's, which the founder may lend. Its maker sees `EAGAIN`.
pub(crate) const NO_ROOM: Errno = Errno::USERS;
/// How long a node may take for an answer; a silent one is dead soon, with its processes.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// Of the list in a store.
const VERSION: u8 = 1;

/// The founder's part.
#[derive(Debug, Default)]
pub(crate) struct Limits {
    /// Held while nodes are asked.
    lender: Mutex<Lender>,
    /// Where a list is kept that outlives the fabric.
    kept: Option<Register<Vec<(Subject, u32)>>>,
}

impl Limits {
    /// With what is in the store.
    ///
    /// # Errors
    /// The store's; `InvalidData` if the list is damaged.
    pub(crate) fn new(store: Option<Arc<dyn Store>>) -> io::Result<Limits> {
        let kept = store.map(|store| Register::new(store, Key::Limits, VERSION));
        let limits = match &kept {
            Some(kept) => kept.read()?.unwrap_or_default(),
            None => Vec::new(),
        };
        Ok(Limits { lender: Mutex::new(Lender::new(limits)), kept })
    }
}

impl State {
    /// The real user of a process of this node, when the host was last asked.
    pub(crate) fn user_of(&self, pid: Pid) -> Result<u32> {
        Ok(self.table.credentials(pid).ok_or(Errno::SRCH)?.uid)
    }

    /// Checks that a process's user may have one more of what `count` counts. `RLIMIT_NPROC` does not see to that: the host knows neither
    /// zombies nor numbers that were only asked for.
    pub(crate) fn check_share(
        &mut self,
        pid: Pid,
        base: u32,
        count: fn(&ProcTable, Option<u32>) -> usize,
        max: usize,
    ) -> Result<()> {
        let all = count(&self.table, None) + 1;
        if is_ample(all, max) {
            return Ok(());
        }
        self.refresh_credentials(pid, base);
        let user = self.user_of(pid)?;
        let his = if user == 0 { all } else { count(&self.table, Some(user)) + 1 };
        if is_fair(user, his, all, max) { Ok(()) } else { Err(Errno::AGAIN) }
    }

    /// What a user has no room for another process in, and how much is used here.
    pub(crate) fn lacks_room(&self, user: u32) -> Option<(Subject, i64)> {
        if self.room.is_boundless() {
            return None;
        }
        self.room.lacks(user, |subject| self.count(subject))
    }

    /// The same for processes that come all at once, given by their users: what is used when the last one comes.
    pub(crate) fn lacks_room_for(&self, users: &[u32]) -> Option<(Subject, i64)> {
        let before_last = |subject: Subject| {
            let counts = |user: &u32| [Subject::All, Subject::User(*user)].contains(&subject);
            let coming: i64 = users.iter().map(|user| i64::from(counts(user))).sum();
            self.count(subject) + coming - 1
        };
        let distinct: BTreeSet<u32> = users.iter().copied().collect();
        distinct.into_iter().find_map(|user| self.room.lacks(user, before_last))
    }

    fn count(&self, subject: Subject) -> i64 {
        let user = match subject {
            Subject::All => None,
            Subject::User(user) => Some(user),
        };
        self.table.part_of(user)
    }
}

impl Node {
    /// Waits until there may be room for another process of a user.
    ///
    /// # Errors
    /// `EAGAIN`: there is none in the whole fabric, or the founder does not answer.
    pub(crate) async fn borrow_room(self: &Arc<Node>, user: u32) -> Result<()> {
        let Some(lacked) = self.look(|state| state.lacks_room(user)) else { return Ok(()) };
        self.borrow_more(lacked).await
    }

    /// The same for processes that come all at once, given by their users.
    pub(crate) async fn borrow_room_for(self: &Arc<Node>, users: &[u32]) -> Result<()> {
        // A loan for each user, and one for everybody.
        for _ in 0..=users.len() {
            let Some(lacked) = self.look(|state| state.lacks_room_for(users)) else { break };
            self.borrow_more(lacked).await?;
        }
        Ok(())
    }

    async fn borrow_more(self: &Arc<Node>, (subject, used): (Subject, i64)) -> Result<()> {
        let lent = self.ask_limits(None, LimitsCall::Borrow { subject, used }).await;
        let Some(LimitsAnswer::Lent { room: Some(room), turn }) = lent else {
            return Err(Errno::AGAIN);
        };
        self.with(|state, _| state.room.borrow(subject, room, turn));
        Ok(())
    }

    /// Limits how many processes a subject has, or does so no more; returns all limits.
    pub(crate) async fn set_limit(
        self: &Arc<Node>,
        subject: Subject,
        processes: Option<u32>,
    ) -> Result<Vec<(Subject, u32)>> {
        self.limits_by(LimitsCall::Set { subject, processes }).await
    }

    /// Returns all limits.
    pub(crate) async fn limits(self: &Arc<Node>) -> Result<Vec<(Subject, u32)>> {
        self.limits_by(LimitsCall::Table).await
    }

    async fn limits_by(self: &Arc<Node>, call: LimitsCall) -> Result<Vec<(Subject, u32)>> {
        match self.ask_limits(None, call).await {
            Some(LimitsAnswer::Table(limits)) => Ok(limits),
            _ => Err(Errno::IO),
        }
    }

    /// Asks a node, or the founder.
    async fn ask_limits(
        self: &Arc<Node>,
        node: Option<NodeId>,
        call: LimitsCall,
    ) -> Option<LimitsAnswer> {
        let to = node.or(self.mesh.as_ref().map(dunix_transport::Mesh::founder));
        let Some(mesh) = self.mesh.as_ref().filter(|_| to != Some(self.id)) else {
            return self.answer_limits(self.id, call).await;
        };
        let body = dunix_wire::encode(&ProcessesCall::Limits(call));
        let answer = match node {
            Some(node) => mesh.call(node, Topic::Processes, body, ANSWER_WITHIN).await,
            None => mesh.call_founder(Topic::Processes, body, ANSWER_WITHIN).await,
        };
        match dunix_wire::decode(&answer.ok()?) {
            Ok(ProcessesAnswer::Limits(answer)) => answer,
            _ => None,
        }
    }

    /// Answers a node; `None`: it is not for that one to say so, or not for this one to answer.
    pub(crate) fn answer_limits(
        self: &Arc<Node>,
        from: NodeId,
        call: LimitsCall,
    ) -> Boxed<'_, Option<LimitsAnswer>> {
        // Boxed: the founder asks itself, too.
        Box::pin(self.answer_about_limits(from, call))
    }

    async fn answer_about_limits(
        self: &Arc<Node>,
        from: NodeId,
        call: LimitsCall,
    ) -> Option<LimitsAnswer> {
        let founds = |node| self.mesh.as_ref().is_none_or(|mesh| mesh.is_founder(node));
        match call {
            LimitsCall::Limited { subjects, turn } if founds(from) => {
                Some(LimitsAnswer::Used(self.with(|state, _| {
                    let subjects = subjects.into_iter().take(LIMITS_MAX);
                    let used: Vec<_> = subjects.map(|one| (one, state.count(one))).collect();
                    state.room.limit(used.iter().copied(), turn);
                    used.into_iter().map(|(_, used)| used).collect()
                })))
            }
            LimitsCall::GiveBack { subject, turn } if founds(from) => {
                Some(LimitsAnswer::Used(self.with(|state, _| {
                    let used = state.count(subject);
                    state.room.give_back(subject, used, turn);
                    vec![used]
                })))
            }
            _ if !founds(self.id) => None,
            LimitsCall::Table => {
                Some(LimitsAnswer::Table(self.limits.lender.lock().await.limits()))
            }
            LimitsCall::Set { subject, processes } => self.change_limit(subject, processes).await,
            LimitsCall::Borrow { subject, used } => Some(self.lend(from, subject, used).await),
            LimitsCall::Limited { .. } | LimitsCall::GiveBack { .. } => None,
        }
    }

    async fn change_limit(
        self: &Arc<Node>,
        subject: Subject,
        processes: Option<u32>,
    ) -> Option<LimitsAnswer> {
        let mut lender = self.limits.lender.lock().await;
        let before = lender.limits().into_iter().find(|(one, _)| *one == subject);
        if !lender.set(subject, processes) {
            return None;
        }
        let limits = lender.limits();
        if let Some(kept) = self.limits.kept.clone() {
            let written = limits.clone();
            let write = move || kept.write(&written);
            let written = self.runtime.spawn_blocking(write).await;
            if !matches!(written, Ok(Ok(()))) {
                tracing::warn!(?written, "a limit is not changed: it cannot be kept");
                lender.set(subject, before.map(|(_, limit)| limit));
                return None;
            }
        }
        self.tell_limited(&mut lender, self.everybody()).await;
        Some(LimitsAnswer::Table(limits))
    }

    /// At the founder: a node is there, and hears who is limited.
    pub(crate) async fn tell_limits(self: &Arc<Node>, node: NodeId) {
        let mut lender = self.limits.lender.lock().await;
        if !lender.limits().is_empty() {
            self.tell_limited(&mut lender, vec![node]).await;
        }
    }

    /// At the founder: a node is gone with its processes. Those that it has sent to others count there now.
    pub(crate) async fn forget_room(self: &Arc<Node>, node: NodeId) {
        let mut lender = self.limits.lender.lock().await;
        lender.forget(node);
        if !lender.limits().is_empty() {
            self.tell_limited(&mut lender, self.everybody()).await;
        }
    }

    fn everybody(&self) -> Vec<NodeId> {
        let peers = self.mesh.iter().flat_map(dunix_transport::Mesh::peers);
        peers.map(|peer| peer.node).chain([self.id]).collect()
    }

    async fn tell_limited(self: &Arc<Node>, lender: &mut Lender, nodes: Vec<NodeId>) {
        let subjects: Vec<Subject> = lender.limits().into_iter().map(|(one, _)| one).collect();
        let turn = lender.next_turn();
        let call = LimitsCall::Limited { subjects: subjects.clone(), turn };
        for (node, used) in self.ask_used(nodes, &call).await {
            for (subject, used) in subjects.iter().zip(used) {
                lender.note_used(*subject, node, used);
            }
        }
    }

    async fn lend(self: &Arc<Node>, to: NodeId, subject: Subject, used: i64) -> LimitsAnswer {
        let mut lender = self.limits.lender.lock().await;
        let mut loan = lender.lend(subject, to, used, false);
        if let Loan::Ask { nodes, turn } = loan {
            let call = LimitsCall::GiveBack { subject, turn };
            for (node, used) in self.ask_used(nodes, &call).await {
                used.first().into_iter().for_each(|used| lender.note_used(subject, node, *used));
            }
            loan = lender.lend(subject, to, used, true);
        }
        match loan {
            Loan::Lent { room, turn } => LimitsAnswer::Lent { room: Some(room), turn },
            Loan::Ask { turn, .. } => LimitsAnswer::Lent { room: None, turn },
            Loan::Full => LimitsAnswer::Lent { room: None, turn: lender.next_turn() },
        }
    }

    /// Asks nodes what they use. Who does not answer has what it had.
    async fn ask_used(
        self: &Arc<Node>,
        nodes: Vec<NodeId>,
        call: &LimitsCall,
    ) -> Vec<(NodeId, Vec<i64>)> {
        let mut asked = JoinSet::new();
        for node in nodes {
            let (this, call) = (self.clone(), call.clone());
            let ask = async move { (node, this.ask_limits(Some(node), call).await) };
            asked.spawn_on(ask, &self.runtime);
        }
        let answered = asked.join_all().await.into_iter();
        let used = answered.filter_map(|(node, answer)| match answer {
            Some(LimitsAnswer::Used(used)) => Some((node, used)),
            _ => None,
        });
        used.collect()
    }
}
