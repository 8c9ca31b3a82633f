//! Sends running processes to nodes that have less to do, or more memory, or what they ask for all the time.
//!
//! ```text
//! each round: does anybody wait for another node's answers most of the time? --yes--> it moves there
//!   is memory short? --yes--> the first of the policy's heavy leavers for whom one of two peers has room moves
//!   does anything here wait for a CPU? --no--> nothing is measured
//!   is somebody arriving, or the load the same and no peer known to be better? --yes--> nor then, for some rounds
//!   twice in a row --> what computes, by the kernel's count --> the policy's leavers, one by one:
//!     two peers are asked --no better--> the round ends
//!                         --better-----> it moves while the next is looked at; one that cannot is let alone for a while
//! ```
//! Which leave is the `placement` machine's to say ([`dunix_placement::leavers`], [`dunix_placement::heavy_leavers`]), whom to ask
//! the [`Policy`](crate::Policy)'s.

mod holds;

use crate::config::{Departure, PlaceWish, Relief};
use crate::node::{Local, Node, State};
use crate::remote::Relay;
use dunix_ids::{NodeId, Pid};
use dunix_placement::{
    BALANCE_ROUND, Candidate, NodeLoad, Weights, follows, heavy_leavers, is_short_of_memory,
    leave_together, leavers, questions, surplus, waits,
};
use dunix_transport::beat;
use dunix_wire::processes::{MoveRequest, MoveWish, Refusal};
use holds::Need;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Most processes that are looked at in a round: reading about each takes the kernel 10 us.
const LOOKED_AT_MAX: usize = 1024;
/// After so many looks it is the turn of the next ones.
const LOOKS_IN_A_ROW: usize = 4;
/// How long one that could not move is let alone, after the first time; then twice as long each time.
const LET_ALONE: Duration = Duration::from_secs(5);
const LET_ALONE_MAX: Duration = Duration::from_secs(300);
/// How long one move is waited for to end, well or not.
const MOVE_WAIT: Duration = Duration::from_secs(10);
/// Most moves at a time: on a busy node each of their steps waits for a CPU.
const MOVES_AT_ONCE: usize = 32;
/// Most rounds in a row in which a busy node rests: what it has heard of others may be wrong.
const RESTS_MAX: u8 = 5;
/// How long a refusal answers who asked for a move, and asks again because that parked him.
const REFUSED_FOR: Duration = Duration::from_secs(1);

/// How often a process has waited for answers of one node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Questions {
    all: u32,
    about_files: u32,
}

/// Since when a process runs on its node, and how firmly.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settled {
    pub(crate) since: Instant,
    /// How often balancing has sent it away. Its placement as a new child does not count: that knew less.
    pub(crate) moves: u8,
    /// The user has sent it here by name.
    pub(crate) is_pinned: bool,
    /// The node to which it could not go, and when that was found.
    pub(crate) refused: Option<(NodeId, Instant)>,
    /// Its CPU time as user and as system when it was last asked whether it serves.
    pub(crate) spent: [Duration; 2],
}

impl Settled {
    /// It has been made here.
    pub(crate) fn now() -> Settled {
        let (since, spent) = (Instant::now(), [Duration::ZERO; 2]);
        Settled { since, moves: 0, is_pinned: false, refused: None, spent }
    }

    /// It has come, with so many such moves.
    pub(crate) fn arrived(moves: u8, is_pinned: bool) -> Settled {
        Settled { moves, is_pinned, ..Settled::now() }
    }

    /// It could not go to a node, for a reason that stays.
    pub(crate) fn note_refusal(&mut self, to: NodeId) {
        self.refused = Some((to, Instant::now()));
    }

    /// Whether that has just happened. The next who asks tries again.
    pub(crate) fn was_just_refused(&mut self, to: NodeId) -> bool {
        let is_it = |(node, at): (NodeId, Instant)| node == to && at.elapsed() < REFUSED_FOR;
        self.refused.take().is_some_and(is_it)
    }
}

impl Node {
    /// Whether programs want all CPU time of this node. Those that are leaving do not count.
    pub(crate) fn is_crowded(&self) -> bool {
        self.policy.load().is_some_and(|load| load.runnable_centi >= load.cpus_centi)
    }

    /// Tells the policy of a move that it has asked for; `None`: the process is not here.
    pub(crate) fn departs(&self, pid: Pid, to: NodeId) -> Option<Departure> {
        Some(self.policy.departs(self.look(|state| state.host_pid(pid))?, to))
    }

    /// A thread of a host process has waited for another node.
    pub(crate) fn has_waited(&self, host_tid: u32, of: NodeId, waited: Duration) {
        let count = questions(waited, self.distance(of));
        self.with(|state, _| {
            if let Some(caller) = state.caller(host_tid) {
                state.count_questions(caller.pid, of, count);
            }
        });
    }

    /// The shortest round trip to a node; none while that is not known.
    fn distance(&self, to: NodeId) -> Duration {
        self.mesh.as_ref().and_then(|mesh| mesh.distance(to)).unwrap_or_default()
    }
}

/// Those that leave with a process: itself, and who shares memory with it that belongs to one node; `None` if one of them is to stay.
async fn who_goes_with(
    node: &Arc<Node>,
    pid: Pid,
    candidates: &[Candidate],
    need: Need,
) -> Option<Vec<Candidate>> {
    if node.holds_to_here(pid, need) {
        return None;
    }
    let mut all = vec![pid];
    // The usual one waits for no other thread: on a busy node that takes long.
    if !node.shares_nothing(node.look(|state| state.host_pid(pid))?) {
        if let Err(refusal) = node.spread_memory(pid).await {
            tracing::debug!(%pid, %refusal, "it does not leave those with whom it shares memory");
        }
        let sharers = node.sharers_of(&[pid], BTreeMap::new()).await.ok()?;
        if sharers.iter().any(|pid| node.holds_to_here(*pid, need)) {
            return None;
        }
        all.extend(sharers);
    }
    let of = |pid: &Pid| candidates.iter().find(|candidate| candidate.pid == *pid).copied();
    all.iter().map(of).collect()
}

/// What the last rounds have found.
#[derive(Default)]
struct Balance {
    /// How long each process had wanted a CPU when it was looked at last.
    wanted: BTreeMap<Pid, Wanted>,
    rests: Rests,
    /// How long each process has waited for answers of a node, without a round in between in which it asked nothing.
    waited: BTreeMap<(Pid, NodeId), Duration>,
    /// [`Relay::answered`] in the last round. While it stays no relay is looked at: idle ones are to cost nothing.
    answered: u64,
    /// Who could not move: until when it is let alone, and for how long that is.
    alone: BTreeMap<Pid, (Instant, Duration)>,
    /// What processes leave for in this round.
    need: Need,
    /// How often processes were looked at.
    looks: usize,
    /// Moves, which may outlast their round; each ends with its process, and whether that has had to stay.
    moves: JoinSet<(Pid, bool)>,
    /// Their processes.
    leaving: BTreeSet<Pid>,
}

/// What the kernel has shown of a process.
#[derive(Clone, Copy)]
struct Wanted {
    at: Instant,
    time: Duration,
    is_runnable: bool,
}

impl Wanted {
    /// How long it has wanted a CPU in all, and in each round since an earlier look.
    fn since(self, before: Wanted) -> (Duration, Duration) {
        let passed = self.at.saturating_duration_since(before.at);
        // The kernel counts a wait when it is over, and in a crowd one lasts for rounds.
        let has_waited = before.is_runnable && self.is_runnable && self.time == before.time;
        let all = if has_waited { self.time + passed } else { self.time };
        let rounds = passed.div_duration_f64(BALANCE_ROUND).max(1.0);
        (all, all.saturating_sub(before.time).div_f64(rounds))
    }
}

/// Rounds in which a busy node neither looks at its processes nor asks peers.
#[derive(Default)]
struct Rests {
    in_a_row: u8,
    /// That of the last round which was none.
    surplus: u32,
}

impl Rests {
    /// Whether this round is one. While somebody arrives, what is made ready for him seems to be load.
    fn take(&mut self, surplus: u32, has_arrivals: bool, knows_relief: bool) -> bool {
        let is_useless = has_arrivals || (surplus == self.surplus && !knows_relief);
        if is_useless && self.in_a_row < RESTS_MAX {
            self.in_a_row += 1;
            return true;
        }
        *self = Rests { in_a_row: 0, surplus };
        false
    }
}

/// Balances until the node is gone.
pub(crate) async fn run(node: Weak<Node>) {
    let mut rounds = beat::Rounds::new(BALANCE_ROUND);
    let mut balance = Balance::default();
    loop {
        rounds.tick().await;
        let Some(node) = node.upgrade() else { return };
        while let Some(Ok(end)) = balance.moves.try_join_next() {
            balance.note_end(end);
        }
        node.note_spread_files();
        let has_peers = node.mesh.as_ref().is_some_and(|mesh| mesh.has_peers());
        let has_choice = has_peers && node.look(|state| !state.locals.is_empty());
        let load = if has_choice { node.policy.load() } else { None };
        let is_short = load.is_some_and(|load| is_short_of_memory(&load, Weights::DEFAULT));
        balance.note_need(if is_short { Need::Memory } else { Need::Speed });
        balance.follow(&node, load).await;
        match load {
            Some(load) if is_short => balance.make_room(&node, load).await,
            Some(load) if surplus(&load) > 0 => balance.round(&node, load).await,
            // What was found is of another time when there is something to do again.
            _ => balance.wanted.clear(),
        }
    }
}

/// What came of the wish to send somebody away.
enum Sent {
    Goes,
    /// It cannot move now.
    Stays,
    /// None of those asked is better.
    Nowhere,
}

fn mib(bytes: u64) -> u32 {
    u32::try_from(bytes >> 20).unwrap_or(u32::MAX)
}

impl Balance {
    /// When memory gets short, those are asked anew who were better off here.
    fn note_need(&mut self, need: Need) {
        if std::mem::replace(&mut self.need, need) == Need::Speed && need == Need::Memory {
            self.alone.clear();
        }
    }

    async fn round(&mut self, node: &Arc<Node>, load: NodeLoad) {
        let has_arrivals = node.look(|state| state.moves.counts().1 > 0);
        let knows_relief = node.policy.knows_relief();
        if self.rests.take(surplus(&load), has_arrivals, knows_relief) {
            return;
        }
        let candidates = self.look(node, Instant::now());
        for pid in leavers(&load, &candidates) {
            // No memory is spread on the off chance: the surplus may be of those who wait for files.
            let host_pid = node.look(|state| state.host_pid(pid));
            if !knows_relief && host_pid.is_some_and(|host_pid| !node.shares_nothing(host_pid)) {
                continue;
            }
            let programs = |all: &[Candidate]| match all {
                [_] => Some(1),
                all => leave_together(&load, all),
            };
            let doing = "computes, and goes to";
            if let Sent::Nowhere = self.send_away(node, pid, &candidates, programs, doing).await {
                return;
            }
        }
    }

    /// Sends one away, with those that share memory with it. While it leaves, its memory is still here.
    async fn make_room(&mut self, node: &Arc<Node>, load: NodeLoad) {
        if node.look(|state| state.moves.counts().0 > 0) {
            return;
        }
        let candidates = self.look(node, Instant::now());
        for pid in heavy_leavers(&load, Weights::DEFAULT, &candidates) {
            let programs = |all: &[Candidate]| u32::try_from(all.len()).ok();
            let doing = "needs memory, and goes to";
            let sent = self.send_away(node, pid, &candidates, programs, doing).await;
            self.await_moves(0).await;
            if matches!(sent, Sent::Goes) && !self.is_let_alone(pid, Instant::now()) {
                return;
            }
        }
    }

    /// Moves a process and who shares memory with it, if they may leave (`programs`: as how many) and another node is better.
    async fn send_away(
        &mut self,
        node: &Arc<Node>,
        pid: Pid,
        candidates: &[Candidate],
        programs: impl Fn(&[Candidate]) -> Option<u32>,
        doing: &str,
    ) -> Sent {
        let now = Instant::now();
        let here = node.look(|state| state.locals.get(&pid).and_then(|_| state.host_pid(pid)));
        let Some(host_pid) = here else {
            return Sent::Stays; // It has ended, or gone with another.
        };
        // To find who goes with it spreads its memory, for good.
        let mut peers = node.mesh.iter().flat_map(|mesh| mesh.peer_nodes());
        if !peers.any(|peer| node.policy.takes_programs(peer)) {
            return Sent::Nowhere;
        }
        let all = who_goes_with(node, pid, candidates, self.need).await;
        let Some((programs, all)) = all.and_then(|all| Some((programs(&all)?, all))) else {
            self.let_alone(pid, now);
            return Sent::Stays;
        };
        let memory_mib = all.iter().fold(0_u32, |sum, one| sum.saturating_add(one.resident_mib));
        let is_within = all.iter().all(|one| node.is_within_baseline(one.pid));
        let relief = node.policy.relieve(host_pid, programs, memory_mib, is_within).await;
        let Some(Relief { to, departure, why }) = relief else {
            // The next one may have more nodes to choose from.
            let is_choosy = node.baseline.is_some() && !is_within && node.policy.knows_relief();
            return if is_choosy { Sent::Stays } else { Sent::Nowhere };
        };
        node.explain_move(pid, to, doing, &why);
        self.leaving.insert(pid);
        self.moves.spawn(leave(node, pid, to, Some(departure)));
        // Those who go with it may be the next.
        self.await_moves(if all.len() == 1 { MOVES_AT_ONCE - 1 } else { 0 }).await;
        Sent::Goes
    }

    /// Waits until so many moves are left, at most.
    async fn await_moves(&mut self, left: usize) {
        while self.moves.len() > left {
            if let Some(Ok(end)) = self.moves.join_next().await {
                self.note_end(end);
            }
        }
    }

    fn note_end(&mut self, (pid, stays): (Pid, bool)) {
        self.leaving.remove(&pid);
        if stays {
            self.let_alone(pid, Instant::now());
        }
    }

    /// Sends processes to nodes that they ask most of the time: about files, or about descriptors that live there. How busy those are does
    /// not matter: they work on the questions already.
    async fn follow(&mut self, node: &Arc<Node>, load: Option<NodeLoad>) {
        let answered = Relay::answered();
        let has_answers = std::mem::replace(&mut self.answered, answered) != answered;
        let asked = node.with(|state, _| {
            if has_answers {
                state.count_relayed();
            }
            std::mem::take(&mut state.questions)
        });
        let before = std::mem::take(&mut self.waited);
        let Some(load) = load else { return };
        let now = Instant::now();
        let is_open = |to: NodeId| to != node.id && node.policy.takes_programs(to);
        for ((pid, to), questions) in asked.into_iter().filter(|((_, to), _)| is_open(*to)) {
            let recent = waits(questions.all, node.distance(to));
            let wanted = before.get(&(pid, to)).map_or(recent, |before| *before + recent);
            self.waited.insert((pid, to), wanted);
            let found = node.look(|state| {
                let local = state.locals.get(&pid).filter(|local| self.is_free(pid, local, now))?;
                Some((state.host_pid(pid)?, local.settled))
            });
            let Some((host_pid, settled)) = found else { continue };
            let one = candidate(pid, &status_of(host_pid), settled, now, (wanted, recent));
            if follows(&load, &one, questions.about_files > questions.all / 2) {
                let why = format!("it asked that {} times in half a second", questions.all);
                self.send_to(node, pid, to, &why).await;
            }
        }
    }

    /// Moves a process to a node, unless it or who shares memory with it has something here that would be far from there.
    async fn send_to(&mut self, node: &Arc<Node>, pid: Pid, to: NodeId, why: &str) {
        let sharers = node.sharers_of(&[pid], BTreeMap::new()).await;
        let is_free = sharers.is_ok_and(|sharers| {
            !sharers.into_iter().chain([pid]).any(|pid| node.holds_to_here(pid, self.need))
        });
        if !is_free {
            return self.let_alone(pid, Instant::now());
        }
        node.explain_move(pid, to, "waits for answers, and goes to", why);
        self.moves.spawn(leave(node, pid, to, node.departs(pid, to)));
        self.await_moves(0).await;
    }

    /// Measures what may be moved, and remembers it for the next round.
    fn look(&mut self, node: &Node, now: Instant) -> Vec<Candidate> {
        self.alone.retain(|_, (until, penalty)| *until + *penalty > now);
        let movable = node.look(|state| self.movable(state, now));
        self.looks += 1;
        let before = std::mem::take(&mut self.wanted);
        let mut candidates = Vec::new();
        for (pid, host_pid, settled) in movable {
            let (time, status) = (crate::host::wanted_time_of(host_pid), status_of(host_pid));
            let wanted = Wanted { at: now, time, is_runnable: status.contains("\nState:\tR") };
            self.wanted.insert(pid, wanted);
            // Only what was here at the last look can be compared.
            let times = before.get(&pid).map_or((time, Duration::ZERO), |it| wanted.since(*it));
            candidates.push(candidate(pid, &status, settled, now, times));
        }
        candidates
    }

    fn movable(&self, state: &State, now: Instant) -> Vec<(Pid, u32, Settled)> {
        let free = state.locals.iter().filter(|(pid, local)| self.is_free(**pid, local, now));
        let mut all: Vec<_> = free
            .filter(|(pid, _)| !state.is_gathered(**pid))
            .filter_map(|(pid, local)| Some((*pid, state.host_pid(*pid)?, local.settled)))
            .collect();
        let passed = (self.looks / LOOKS_IN_A_ROW * LOOKED_AT_MAX).checked_rem(all.len());
        all.rotate_left(passed.unwrap_or(0));
        all.truncate(LOOKED_AT_MAX);
        all
    }

    fn is_free(&self, pid: Pid, local: &Local, now: Instant) -> bool {
        local.wish == PlaceWish::Policy
            && !local.settled.is_pinned
            && !local.is_young
            && !local.is_ending
            && !local.lacks_pages()
            && !self.leaving.contains(&pid)
            && !self.is_let_alone(pid, now)
    }

    fn is_let_alone(&self, pid: Pid, now: Instant) -> bool {
        self.alone.get(&pid).is_some_and(|(until, _)| *until > now)
    }

    fn let_alone(&mut self, pid: Pid, now: Instant) {
        let last = self.alone.get(&pid).map(|(_, penalty)| *penalty);
        let penalty = last.map_or(LET_ALONE, |last| (last * 2).min(LET_ALONE_MAX));
        self.alone.insert(pid, (now + penalty, penalty));
    }
}

/// Moves a process, which counts at the other node from now on; ends with it, and whether it has to stay.
fn leave(
    node: &Arc<Node>,
    pid: Pid,
    to: NodeId,
    departure: Option<Departure>,
) -> impl Future<Output = (Pid, bool)> + use<> {
    node.with(|state, _| {
        if let Some(Local { settled, .. }) = state.locals.get_mut(&pid) {
            settled.moves = settled.moves.saturating_add(1);
        }
    });
    let node = node.clone();
    async move {
        let wish = MoveWish { no_wait: true, if_welcome: true, ..MoveWish::default() };
        let moving = node.move_away(MoveRequest { pid, to, wish });
        let moved = tokio::time::timeout(MOVE_WAIT, moving).await;
        drop(departure);
        (pid, !matches!(moved, Ok(None | Some(Ok(_) | Err(Refusal::Ended)))))
    }
}

fn status_of(host_pid: u32) -> String {
    crate::host::proc_text(host_pid, "status").unwrap_or_default()
}

/// A process that has wanted something for so long, in all and in the last round.
fn candidate(
    pid: Pid,
    status: &str,
    settled: Settled,
    now: Instant,
    (wanted, recent): (Duration, Duration),
) -> Candidate {
    let (own, shared) = crate::host::held_bytes(status);
    Candidate {
        pid,
        wanted,
        recent,
        resident_mib: mib(own + shared + crate::host::huge_bytes(status)),
        here_for: now.saturating_duration_since(settled.since),
        moves: settled.moves,
    }
}

impl State {
    /// A process waits for an answer of a node, which may be this one.
    pub(crate) fn count_question(&mut self, pid: Pid, of: NodeId) {
        self.count_questions(pid, of, 1);
    }

    /// The same, of a volume's authority.
    pub(crate) fn count_file_question(&mut self, pid: Pid, of: NodeId) {
        self.count_question(pid, of);
        let asked = self.questions.entry((pid, of)).or_default();
        asked.about_files = asked.about_files.saturating_add(1);
    }

    /// Counts what processes were answered by connections whose bytes are relayed.
    fn count_relayed(&mut self) {
        let relays = self.locals.iter().flat_map(|(pid, local)| {
            local.remote.sockets().filter_map(|relay| Some((*pid, relay.socket()?.home, relay)))
        });
        let answers = relays.map(|(pid, home, relay)| (pid, home, relay.take_answers()));
        let answers: Vec<_> = answers.filter(|(.., count)| *count > 0).collect();
        answers.into_iter().for_each(|(pid, home, count)| self.count_questions(pid, home, count));
    }

    /// The same of as many answers.
    pub(crate) fn count_questions(&mut self, pid: Pid, of: NodeId, count: u32) {
        let asked = self.questions.entry((pid, of)).or_default();
        asked.all = asked.all.saturating_add(count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_has_had_no_turn_has_wanted_one() {
        let before = Wanted { at: Instant::now(), time: BALANCE_ROUND, is_runnable: true };
        let waits = Wanted { at: before.at + BALANCE_ROUND * 2, ..before };
        assert_eq!(waits.since(before), (BALANCE_ROUND * 3, BALANCE_ROUND));
        assert_eq!(waits.since(Wanted { is_runnable: false, ..before }).1, Duration::ZERO);
        let has_run = Wanted { time: BALANCE_ROUND * 2, ..waits };
        assert_eq!(has_run.since(before).1, BALANCE_ROUND / 2);
    }

    #[test]
    fn a_node_rests_for_a_while_if_nothing_is_new() {
        let mut rests = Rests::default();
        assert!(!rests.take(3, false, false));
        assert!((0..RESTS_MAX).all(|_| rests.take(3, false, false)));
        assert!(!rests.take(3, false, false), "what it knows may be wrong");
        assert!(!rests.take(3, false, true), "a peer seems better");
        assert!(rests.take(4, true, true), "somebody arrives");
        assert!(!rests.take(4, false, false), "he has come");
    }
}
