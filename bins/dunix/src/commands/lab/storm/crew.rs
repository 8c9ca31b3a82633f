//! Which processes there are, where they are, and which is to move next.
//!
//! A machine: events and outcomes go in with the time, moves come out. A process is due a random
//! time after it came into being, and again after each move has ended, so that it gets to run
//! between two moves however long they take. No process is asked for twice at a time. Those that have to move together
//! are due at the same instant, so that who is left behind is not late. They are asked for one at a time, and in turn: a second request
//! would wait for the first, and leave them no time to run.

use super::choice::Choices;
use dunix_admin_api::{Event, EventKind, ProcessInfo, ProcessState};
use dunix_ids::{Company, NodeId, Pid};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// Most moves under way at a time: more would only wait for each other.
pub(super) const MOVES_AT_ONCE: usize = 4;
/// Most processes that a storm moves; further ones are left alone.
const PROCESSES_MAX: usize = 4096;

/// A move that is due.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Move {
    pub(super) pid: Pid,
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) company: Company,
    pub(super) safe: bool,
}

/// The processes of the fabric, as far as the storm knows.
pub(super) struct Crew {
    seed: u64,
    mean: Duration,
    nodes: Vec<NodeId>,
    members: BTreeMap<Pid, Member>,
    under_way: usize,
    /// The last number that a group has got.
    groups: u64,
}

struct Member {
    node: NodeId,
    choices: Choices,
    /// When it moves next; `None` while it is being moved.
    due: Option<Instant>,
    /// The same for all who had to move together last time.
    group: u64,
    /// When it was last asked for.
    asked: Option<Instant>,
    /// Who was to go along then.
    company: Company,
}

impl Crew {
    pub(super) fn new(seed: u64, mean: Duration, nodes: Vec<NodeId>) -> Crew {
        Crew { seed, mean, nodes, members: BTreeMap::new(), under_way: 0, groups: 0 }
    }

    /// Takes note of what happened.
    pub(super) fn handle_event(&mut self, now: Instant, event: &Event) {
        match event.kind {
            EventKind::Started { pid, .. } => self.see(now, pid, event.node),
            EventKind::Executed { pid, .. } => self.see(now, pid, event.node),
            EventKind::Moved { pid, .. } => self.see(now, pid, event.node),
            // One under way is forgotten when its move has been answered.
            EventKind::Exited { pid, .. } if !self.is_under_way(pid) => {
                self.members.remove(&pid);
            }
            _ => {}
        }
    }

    /// Takes note of a process of a list, if it is news: of others the list may be older than what is known.
    pub(super) fn handle_listed(&mut self, now: Instant, process: &ProcessInfo) {
        let is_news = !self.members.contains_key(&process.pid);
        if is_news && process.state != ProcessState::Zombie {
            self.see(now, process.pid, process.node);
        }
    }

    fn is_under_way(&self, pid: Pid) -> bool {
        self.members.get(&pid).is_some_and(|member| member.due.is_none())
    }

    fn see(&mut self, now: Instant, pid: Pid, node: NodeId) {
        if let Some(member) = self.members.get_mut(&pid) {
            // An event that was on its way while a move was is older than the move's answer.
            if member.due.is_some() {
                member.node = node;
            }
        } else if self.members.len() < PROCESSES_MAX {
            let mut choices = Choices::new(self.seed, pid);
            let due = Some(now + choices.delay(self.mean));
            self.groups += 1;
            let (group, company) = (self.groups, Company::default());
            self.members.insert(pid, Member { node, choices, due, group, asked: None, company });
        }
    }

    /// The move that is due longest, unless enough are under way.
    pub(super) fn poll_move(&mut self, now: Instant) -> Option<Move> {
        if self.under_way >= MOVES_AT_ONCE {
            return None;
        }
        let (pid, due) = self.first()?;
        let member = self.members.get_mut(&pid).filter(|_| due <= now)?;
        let to = member.choices.target(&self.nodes, member.node)?;
        let (company, safe) = (member.choices.company(), member.choices.is_safe());
        (member.due, member.asked, member.company) = (None, Some(now), company);
        self.under_way += 1;
        Some(Move { pid, from: member.node, to, company, safe })
    }

    /// When [`Crew::poll_move`] has something next, if nothing happens before.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.first().map(|(_, due)| due).filter(|_| self.under_way < MOVES_AT_ONCE)
    }

    fn first(&self) -> Option<(Pid, Instant)> {
        let asked = self.members.values().filter(|member| member.due.is_none());
        let moving: Vec<u64> = asked.map(|member| member.group).collect();
        let resting = self.members.iter().filter(|(_, member)| !moving.contains(&member.group));
        let due = resting.filter_map(|(pid, member)| Some((member.due?, member.asked, *pid)));
        due.min().map(|(due, _, pid)| (pid, due))
    }

    /// A move has ended: the process runs at `node` with its `companions`, or is no more.
    pub(super) fn handle_answer(
        &mut self,
        now: Instant,
        pid: Pid,
        node: Option<NodeId>,
        companions: &[Pid],
    ) {
        self.under_way -= 1;
        let (Some(node), Some(asked)) = (node, self.members.get_mut(&pid)) else {
            self.members.remove(&pid);
            return;
        };
        (asked.node, asked.due) = (node, Some(now));
        // A family need not go together next time.
        let are_bound = asked.company != Company::Family;
        self.groups += 1;
        let mut dues = BTreeMap::new();
        for moved in std::iter::once(&pid).chain(companions) {
            let Some(member) = self.members.get_mut(moved) else { continue };
            if are_bound {
                member.group = self.groups;
            }
            let due =
                *dues.entry(member.group).or_insert_with(|| now + member.choices.delay(self.mean));
            member.due = member.due.and(Some(due));
        }
    }

    /// Moves under way.
    pub(super) fn under_way(&self) -> usize {
        self.under_way
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEAN: Duration = Duration::from_millis(50);

    fn pid(raw: u32) -> Pid {
        Pid::new(raw).unwrap()
    }

    fn event(node: u32, kind: EventKind) -> Event {
        Event { at_unix_ms: 0, node: NodeId(node), kind }
    }

    fn started(raw: u32) -> Event {
        event(1, EventKind::Started { pid: pid(raw), ppid: Pid::INIT })
    }

    fn ended(raw: u32) -> Event {
        let status = dunix_admin_api::ExitStatus::Exited(0);
        event(1, EventKind::Exited { pid: pid(raw), status })
    }

    fn crew(count: u32, now: Instant) -> Crew {
        let mut crew = Crew::new(3, MEAN, vec![NodeId(1), NodeId(2), NodeId(3)]);
        (2..count + 2).for_each(|raw| crew.handle_event(now, &started(raw)));
        crew
    }

    #[test]
    fn each_moves_away_and_again_after_its_answer() {
        let now = Instant::now();
        let mut crew = crew(1, now);
        assert_eq!(crew.poll_move(now), None);
        let due = crew.next_due().unwrap();
        let first = crew.poll_move(due).unwrap();
        assert_eq!((first.pid, first.from), (pid(2), NodeId(1)));
        assert_ne!(first.to, NodeId(1));
        assert_eq!((crew.poll_move(due + MEAN * 100), crew.next_due()), (None, None));
        crew.handle_answer(due, pid(2), Some(first.to), &[]);
        let second = crew.poll_move(crew.next_due().unwrap()).unwrap();
        assert_eq!(second.from, first.to);
        assert_ne!(second.to, first.to);
    }

    #[test]
    fn not_more_than_some_at_once() {
        let now = Instant::now();
        let mut crew = crew(100, now);
        let late = now + MEAN * 100;
        let moves: Vec<Move> = std::iter::from_fn(|| crew.poll_move(late)).collect();
        assert_eq!((moves.len(), crew.under_way()), (MOVES_AT_ONCE, MOVES_AT_ONCE));
        crew.handle_answer(late, moves[0].pid, None, &[]);
        assert!(crew.poll_move(late).is_some_and(|next| next.pid != moves[0].pid));
    }

    #[test]
    fn the_dead_are_left_alone_and_executions_elsewhere_are_followed() {
        let now = Instant::now();
        let mut crew = crew(2, now);
        crew.handle_event(now, &ended(2));
        let args = Vec::new();
        crew.handle_event(
            now,
            &event(3, EventKind::Executed { pid: pid(3), args, reason: String::new() }),
        );
        let only = crew.poll_move(now + MEAN * 100).unwrap();
        assert_eq!((only.pid, only.from), (pid(3), NodeId(3)));
        // Ended while it is moved: the answer says so.
        crew.handle_event(now, &ended(3));
        crew.handle_answer(now, pid(3), None, &[]);
        assert_eq!((crew.next_due(), crew.under_way()), (None, 0));
    }

    #[test]
    fn who_had_to_move_together_is_asked_for_one_at_a_time_and_in_turn() {
        let now = Instant::now();
        let (mut crew, late) = (crew(2, now), now + MEAN * 100);
        let mut bound = None;
        for turn in 0..20 {
            let due = crew.poll_move(late + MEAN * turn).unwrap();
            assert_ne!(Some(due.pid), bound);
            assert_eq!(crew.next_due().is_none(), bound.is_some());
            crew.handle_answer(now, due.pid, Some(due.to), &[pid(5 - due.pid.get())]);
            bound = (bound.is_some() || due.company != Company::Family).then_some(due.pid);
        }
        assert!(bound.is_some());
    }

    #[test]
    fn each_runs_for_the_mean_whoever_goes_along() {
        let exact = MEAN * 9 / 10..MEAN * 11 / 10;
        assert!(exact.contains(&mean_run(|_| false)));
        assert!(exact.contains(&mean_run(|_| true)));
        // Who is taken along may move before his time.
        assert!(mean_run(|due| due.company != Company::Few) < exact.end);
        assert!(mean_run(|due| due.company == Company::Family && due.pid == pid(2)) < exact.end);
    }

    /// The time between two moves of one of ten processes.
    fn mean_run(takes_all: fn(Move) -> bool) -> Duration {
        let begun = Instant::now();
        let (mut crew, mut now, mut moves) = (crew(10, begun), begun, 0_u32);
        for _ in 0..4000 {
            now = crew.next_due().unwrap();
            let due = crew.poll_move(now).unwrap();
            let companions: Vec<Pid> =
                (2..12).map(pid).filter(|pid| *pid != due.pid && takes_all(due)).collect();
            crew.handle_answer(now, due.pid, Some(due.to), &companions);
            for pid in companions.into_iter().chain([due.pid]) {
                let moved = EventKind::Moved { pid, from: due.from, frozen_us: 0 };
                crew.handle_event(now, &event(due.to.0, moved));
                moves += 1;
            }
        }
        (now - begun) * 10 / moves
    }
}
