//! Asking for a move, at any node: the process is found, and its node moves it.

use super::handover::Order;
use super::source::Leaving;
use crate::moving::sharing::precopy::Precopy;
use crate::moving::{Draft, Hidden};
use crate::node::{Local, Node, Pending};
use crate::{Boxed, Processes};
use dunix_ids::{Company, NodeId, Pid};
use dunix_wire::Topic;
use dunix_wire::processes::{
    Answer, MoveId, MoveReport, MoveRequest, MoveWish, ProcessesAnswer, ProcessesCall,
    ProcessesMessage, Refusal,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

/// How often a process is looked for that has gone on when it is asked for.
const LOOKS_MAX: usize = 8;
/// How often a move is tried while processes end that would move with the one that is asked for.
const TRIES_MAX: usize = 8;
/// The names of such ends.
const GONE: [&str; 2] = ["ended", "no-such-process"];
/// How long a move waits for what the process's last node has of it, messages and pages, for an
/// image to begin, and for the end of another move.
const ARRIVAL_WAIT: Duration = Duration::from_secs(5);
/// The pause before a process is looked for again that is on its way.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(5);
/// Longest wait for a move at another node: all its phases, and the pages of a large process.
const MOVE_WAIT: Duration = Duration::from_secs(600);

impl Processes {
    /// Moves a running process to a node, from wherever it runs or is going. Answers when its last page has
    /// arrived, or with [`MoveWish::no_wait`] when it runs there. Dropping the future cancels a move that is not decided.
    ///
    /// # Errors
    /// The reason why it did not move; [`Refusal::is_fatal`] tells whether it still lives.
    pub fn move_to(
        &self,
        pid: Pid,
        to: NodeId,
        wish: MoveWish,
    ) -> Boxed<'_, Result<MoveReport, Refusal>> {
        Box::pin(async move {
            let request = MoveRequest { pid, to, wish };
            let deadline = Instant::now() + ARRIVAL_WAIT;
            loop {
                match self.0.find_and_move(request).await {
                    Err(refusal)
                        if refusal.name() == "already-moving" && Instant::now() < deadline =>
                    {
                        tokio::time::sleep(ASK_AGAIN_AFTER).await;
                    }
                    result => return result,
                }
            }
        })
    }

    /// Moves that are not over: (leaving this node, coming to it).
    #[must_use]
    pub fn moves(&self) -> (usize, usize) {
        self.0.look(|state| state.moves.counts())
    }
}

/// The move of a child, or why it has not begun.
pub(crate) struct ChildMove(Result<oneshot::Receiver<Result<MoveReport, Refusal>>, Refusal>);

impl ChildMove {
    /// Waits for its last page.
    pub(crate) async fn ended(self) -> Result<MoveReport, Refusal> {
        self.0?.await.unwrap_or(Err(Refusal::ShuttingDown))
    }
}

/// Whether anybody still wants a move: until the sender is dropped. `None`: it is wanted in any case.
type Interest = Option<watch::Receiver<()>>;

/// A move that another node was asked for, by its ticket. Dropped, it is cancelled, which means nothing after its end.
struct Asked<'a>(&'a Node, NodeId, u64);

impl Drop for Asked<'_> {
    fn drop(&mut self) {
        self.0.tell(self.1, &ProcessesMessage::CancelRemoteCall { ticket: self.2 });
    }
}

/// A move and its orders.
type Started = (MoveId, mpsc::Receiver<Order>);

impl Node {
    pub(crate) async fn locate(&self, pid: Pid) -> Option<NodeId> {
        let (sender, answer) = oneshot::channel();
        self.with(|state, now| {
            let token = state.expect_reply(Pending::Daemon(sender));
            state.table.locate(now, token, pid);
        });
        self.heed_deadlines();
        match answer.await {
            Ok(Ok(Answer::Node(node))) => Some(node),
            _ => None,
        }
    }

    async fn find_and_move(self: &Arc<Node>, request: MoveRequest) -> Result<MoveReport, Refusal> {
        for _ in 0..LOOKS_MAX {
            let at = self.locate(request.pid).await.ok_or(Refusal::NoSuchProcess)?;
            if let Some(result) = self.move_at(at, request).await {
                return result;
            }
        }
        Err(Refusal::NotFound)
    }

    async fn move_at(
        self: &Arc<Node>,
        at: NodeId,
        request: MoveRequest,
    ) -> Option<Result<MoveReport, Refusal>> {
        if at == self.id {
            return self.move_while_wanted(request).await;
        }
        let Some(mesh) = &self.mesh else { return Some(Err(Refusal::NodeNotLive)) };
        let ticket = self.with(|state, _| state.fresh_number());
        let _asked = Asked(self, at, ticket);
        let body = dunix_wire::encode(&ProcessesCall::Move { request, ticket });
        let answer = mesh.call(at, Topic::Processes, body, MOVE_WAIT).await;
        match answer.map(|body| dunix_wire::decode(&body)) {
            Ok(Ok(ProcessesAnswer::Moved(moved))) => moved,
            Ok(_) => Some(Err(Refusal::Protocol)),
            Err(error) => Some(Err(Refusal::Unanswered { why: Refusal::text(&error.to_string()) })),
        }
    }

    /// Begins a move of a process and of its companions.
    fn start_move(&self, pid: Pid, companions: &[Pid], to: NodeId) -> Result<Started, Refusal> {
        let pids: Vec<Pid> = [pid].iter().chain(companions).copied().collect();
        self.with(|state, now| {
            if state.is_shutting_down {
                return Err(Refusal::ShuttingDown);
            }
            for &one in &pids {
                state.table.check_move(one).map_err(|refusal| refusal.about(one, pid))?;
                if state.locals.get(&one).is_some_and(Local::is_starting) {
                    return Err(Refusal::Starting.about(one, pid));
                }
            }
            if to != self.id && !state.table.is_node_live(to) {
                return Err(Refusal::NodeNotLive);
            }
            let id = state.moves.machine().start(now, &pids, to)?;
            Ok((id, state.moves.enlist(id)))
        })
    }

    /// Begins the move as soon as what the processes' last node has of them is here, and all have been made.
    async fn start_when_arrived(
        self: &Arc<Node>,
        MoveRequest { pid, to, wish }: MoveRequest,
    ) -> Result<(Started, Vec<Pid>), Refusal> {
        let deadline = Instant::now() + ARRIVAL_WAIT;
        loop {
            let arrived = self.arrived.notified();
            let companions = self.companions_of(&[pid], wish, BTreeMap::new()).await?;
            let refusal = match self.start_move(pid, &companions, to) {
                Ok(started) => return Ok((started, companions)),
                Err(refusal) => refusal,
            };
            if !self.is_passing(pid, &refusal)
                || tokio::time::timeout_at(deadline, arrived).await.is_err()
            {
                return Err(refusal);
            }
        }
    }

    /// Whether what is in the way of a move will soon be over: also a move of others that takes the process along, or one of
    /// its companions.
    fn is_passing(&self, pid: Pid, refusal: &Refusal) -> bool {
        match refusal.name() {
            "still-arriving" | "starting" => true,
            "already-moving" => {
                let is_taken_along = self.look(|state| state.moves.is_taken_along(pid));
                is_taken_along || matches!(refusal, Refusal::Companion { .. })
            }
            _ => false,
        }
    }

    /// Moves a process of this node; `None` if it is not (any more). Dropping the future stops nothing: a move that was left half begun
    /// would be in the way of all others.
    pub(crate) async fn move_away(
        self: &Arc<Node>,
        request: MoveRequest,
    ) -> Option<Result<MoveReport, Refusal>> {
        self.move_apart(request, None).await
    }

    /// The same, but that dropping the future cancels it.
    pub(crate) async fn move_while_wanted(
        self: &Arc<Node>,
        request: MoveRequest,
    ) -> Option<Result<MoveReport, Refusal>> {
        let (_wanted, interest) = watch::channel(());
        self.move_apart(request, Some(interest)).await
    }

    async fn move_apart(
        self: &Arc<Node>,
        request: MoveRequest,
        interest: Interest,
    ) -> Option<Result<MoveReport, Refusal>> {
        let node = self.clone();
        let moving =
            self.runtime.spawn(async move { node.move_in_tries(request, &interest).await });
        moving.await.unwrap_or(Some(Err(Refusal::ShuttingDown)))
    }

    async fn move_in_tries(
        self: &Arc<Node>,
        request: MoveRequest,
        interest: &Interest,
    ) -> Option<Result<MoveReport, Refusal>> {
        if request.wish.pins {
            // Its image takes that along.
            self.with(|state, _| {
                if let Some(local) = state.locals.get_mut(&request.pid) {
                    local.settled.is_pinned = true;
                }
            });
        }
        if request.wish.company == Company::Few
            && self.has_shared_memory(request.pid)
            && let Err(refusal) = self.spread_memory(request.pid).await
        {
            tracing::debug!(pid = %request.pid, %refusal, "it moves with those who share its memory");
        }
        let mut has_spread = false;
        for _ in 1..TRIES_MAX {
            match self.try_move_away(request, interest).await {
                // Others can come to it here. What cannot be spread leaves them.
                Some(Err(refusal)) if refusal.name() == "shared-memory" && !has_spread => {
                    has_spread = true;
                    let holder = match &refusal {
                        Refusal::Companion { pid, .. } => *pid,
                        _ => request.pid,
                    };
                    let spread = self.spread_memory(holder).await;
                    if spread.is_err_and(|refusal| !refusal.is_passing()) {
                        self.forget_sent(holder);
                    }
                }
                // The others go without who has ended meanwhile.
                Some(Err(refusal @ Refusal::Companion { .. }))
                    if GONE.contains(&refusal.name()) => {}
                moved => return moved,
            }
        }
        self.try_move_away(request, interest).await
    }

    async fn try_move_away(
        self: &Arc<Node>,
        request: MoveRequest,
        interest: &Interest,
    ) -> Option<Result<MoveReport, Refusal>> {
        let MoveRequest { pid, to, .. } = request;
        let ((id, orders), companions) = match self.start_when_arrived(request).await {
            Err(Refusal::NoSuchProcess) => return None,
            // Nothing is in the way of the one, and the other is asked for again.
            Err(refusal @ (Refusal::AlreadyThere | Refusal::AlreadyMoving)) => {
                return Some(Err(refusal));
            }
            Err(refusal) => {
                self.report_refusal(pid, to, &refusal);
                return Some(Err(refusal));
            }
            Ok(started) => started,
        };
        if let Some(mut interest) = interest.clone() {
            let node = self.clone();
            self.runtime.spawn(async move {
                // Nothing is ever sent.
                let _ = interest.changed().await;
                node.advance_move(dunix_migration::Input::Cancel { id });
            });
        }
        let all: Vec<Pid> = [pid].into_iter().chain(companions.iter().copied()).collect();
        self.foretell_programs(&all, to).await;
        // Lookups and drafts are more work for a shorter halt, during which others use the CPUs of a crowded node.
        let halts_at_once = request.wish.if_welcome && self.is_crowded();
        if !halts_at_once {
            // First: memory that has been copied would change meanwhile.
            self.foretell_files(&all, to).await;
        }
        let precopy = self.precopy(id, &all, to).await;
        let drafts = match halts_at_once {
            true => BTreeMap::new(),
            false => self.foretell_all(id, &all, (to, request.wish)).await,
        };
        let family = Family { companions, drafts, precopy, is_alone: false };
        let (leaving, answer) = self.leaving((id, orders), request, family);
        self.runtime.spawn_apart(leaving.run(None));
        Some(answer.await.unwrap_or(Err(Refusal::ShuttingDown)))
    }

    /// Moves a child of this node's that fork(2) made, if it shares memory with nobody. Its threads have been asked to park when this
    /// returns.
    pub(crate) fn move_child(self: &Arc<Node>, pid: Pid, to: NodeId) -> ChildMove {
        ChildMove(self.start_move(pid, &[], to).map(|started| {
            let wish = MoveWish { if_welcome: true, ..MoveWish::default() };
            let begun = self.begin_freeze(pid);
            let family = Family { is_alone: true, ..Family::default() };
            let (leaving, answer) = self.leaving(started, MoveRequest { pid, to, wish }, family);
            self.runtime.spawn_apart(leaving.run(Some(begun)));
            answer
        }))
    }

    /// A move that has been started, and what its asker hears in the end.
    fn leaving(
        self: &Arc<Node>,
        (id, orders): Started,
        MoveRequest { pid, to, wish }: MoveRequest,
        Family { companions, drafts, precopy, is_alone }: Family,
    ) -> (Leaving, oneshot::Receiver<Result<MoveReport, Refusal>>) {
        let (asker, answer) = oneshot::channel();
        let (node, asker, hidden) = (self.clone(), Some(asker), Hidden::default());
        let leaving = Leaving {
            node,
            id,
            pid,
            companions,
            hidden,
            to,
            wish,
            drafts,
            precopy,
            pattern: None,
            relays: Vec::new(),
            departing: Arc::default(),
            is_alone,
            orders,
            asker,
        };
        (leaving, answer)
    }
}

/// Who moves with whom the move was asked for, and what the target has of them.
#[derive(Default)]
struct Family {
    companions: Vec<Pid>,
    drafts: BTreeMap<Pid, Arc<Draft>>,
    precopy: Option<Precopy>,
    is_alone: bool,
}
