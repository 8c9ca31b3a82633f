//! All that can happen to one process that moves among three nodes, up to a few moves, ends, failures and deaths: every
//! order of events, not some.
//!
//! Whatever was ever said may arrive at any time, any number of times, or never: that is loss, doubling and reordering at
//! once. Time does not pass: words are said again at every step, and patience may end at any. In every state that can be reached
//! the process runs once at most; and if nothing more goes wrong from there, all comes to rest, and it runs unless it
//! ended or a node died that had a part in it.

use crate::{Effect, Input, Migration, PACK_WAIT, source, target};
use alloc::{
    collections::{BTreeMap, BTreeSet},
    format,
    string::String,
    vec,
    vec::Vec,
};
use core::{
    hash::{Hash, Hasher},
    time::Duration,
};
use dunix_ids::{NodeId, Pid};
use dunix_wire::processes::{MoveId, MoveMessage, Refusal};
use stateright::{Checker, Model, Property};

const NODES: u32 = 3;

/// How much may happen.
#[derive(Clone, Copy, Debug)]
struct Budget {
    moves: u8,
    deaths: u8,
    /// Host processes that end by themselves.
    ends: u8,
    /// Freezes, preparations and adoptions that fail, and patience that ends.
    failures: u8,
}

#[derive(Clone, PartialEq, Debug)]
enum Payload {
    Offer { id: MoveId, order: u64 },
    Word(MoveMessage),
}

/// A host process, as its node's driver has it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Host {
    Runs,
    Frozen(MoveId),
    Ready(MoveId),
}

/// What a node's driver works at.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Task {
    Pack(MoveId),
    Prepare(MoveId),
    Adopt(MoveId),
    /// Pages are on their way.
    Fetch(MoveId),
}

#[derive(Clone, Debug)]
struct State {
    /// Who lives.
    nodes: BTreeMap<NodeId, Migration>,
    hosts: BTreeSet<(NodeId, Host)>,
    /// All that was ever said, by its text: from, to, what.
    words: BTreeMap<String, (NodeId, NodeId, Payload)>,
    tasks: BTreeSet<(NodeId, Task)>,
    /// Who has not heard yet of whose death.
    news: BTreeSet<(NodeId, NodeId)>,
    /// It ended, or a node died that had a part in it.
    is_excused: bool,
    left: Budget,
    /// What a driver would not have expected.
    fault: Option<String>,
}

#[derive(Clone, PartialEq, Debug)]
enum Action {
    Move {
        from: NodeId,
        to: NodeId,
    },
    Arrive(String),
    Succeed(NodeId, Task),
    /// The adoption, with pages missing.
    AdoptInPart(NodeId, MoveId),
    Fail(NodeId, Task),
    LosePatience(NodeId, MoveId),
    End(NodeId, Host),
    Die(NodeId),
    Hear(NodeId, NodeId),
}

// Everything of a state is in its text.
impl Hash for State {
    fn hash<H: Hasher>(&self, state: &mut H) {
        format!("{self:?}").hash(state);
    }
}

impl PartialEq for State {
    fn eq(&self, other: &State) -> bool {
        format!("{self:?}") == format!("{other:?}")
    }
}

fn pid() -> Pid {
    Pid::new(100).expect("a number")
}

impl State {
    fn new(left: Budget) -> State {
        let nodes = (1..=NODES).map(NodeId);
        State {
            nodes: nodes.map(|node| (node, Migration::new(node))).collect(),
            hosts: BTreeSet::from([(NodeId(1), Host::Runs)]),
            words: BTreeMap::new(),
            tasks: BTreeSet::new(),
            news: BTreeSet::new(),
            is_excused: false,
            left,
            fault: None,
        }
    }

    fn expect(&mut self, holds: bool, what: &str) {
        if !holds && self.fault.is_none() {
            self.fault = Some(what.into());
        }
    }

    fn step(&mut self, node: NodeId, input: Input) {
        let Some(machine) = self.nodes.get_mut(&node) else { return };
        let effects = machine.step(Duration::ZERO, input);
        machine.check_invariants();
        stop_clock(machine);
        for effect in effects {
            self.carry_out(node, effect);
        }
    }

    fn say(&mut self, from: NodeId, to: NodeId, payload: Payload) {
        self.words.insert(format!("{from} {to} {payload:?}"), (from, to, payload));
    }

    fn carry_out(&mut self, node: NodeId, effect: Effect) {
        match effect {
            Effect::Send { to, message } => self.say(node, to, Payload::Word(message)),
            Effect::Offer { id, to, order } => self.say(node, to, Payload::Offer { id, order }),
            Effect::Decide { id, .. } => {
                let is_frozen = self.hosts.contains(&(node, Host::Frozen(id)));
                self.expect(is_frozen || self.is_excused, "it is decided of who is not frozen");
            }
            Effect::Stay { id, .. } => {
                if self.hosts.remove(&(node, Host::Frozen(id))) {
                    self.hosts.insert((node, Host::Runs));
                }
            }
            Effect::Left { .. } => {}
            Effect::Finish { id, .. } => {
                let is_wanted = self.tasks.iter().any(|(_, task)| *task == Task::Fetch(id));
                self.expect(!is_wanted, "a donor goes before the last page");
                self.hosts.remove(&(node, Host::Frozen(id)));
            }
            Effect::Lose { id, .. } => {
                self.is_excused = true;
                self.hosts.remove(&(node, Host::Frozen(id)));
            }
            Effect::Prepare { id, .. } => {
                self.hosts.insert((node, Host::Ready(id)));
                self.tasks.insert((node, Task::Prepare(id)));
            }
            Effect::Adopt { id, .. } => {
                self.tasks.insert((node, Task::Adopt(id)));
            }
            Effect::Discard { id, .. } => {
                self.hosts.remove(&(node, Host::Ready(id)));
            }
            Effect::Kill { id, .. } => {
                self.expect(self.is_excused, "it is killed, and nobody died");
                self.tasks.remove(&(node, Task::Fetch(id)));
                self.hosts.remove(&(node, Host::Runs));
            }
        }
    }

    fn start(&mut self, from: NodeId, to: NodeId) {
        let Some(machine) = self.nodes.get_mut(&from) else { return };
        if let Ok(id) = machine.start(Duration::ZERO, &[pid()], to) {
            stop_clock(machine);
            self.tasks.insert((from, Task::Pack(id)));
        }
    }

    fn succeed(&mut self, node: NodeId, task: Task) {
        self.tasks.remove(&(node, task));
        match task {
            Task::Pack(id) => {
                let leaves = self.nodes[&node].leaving_by(pid()) == Some(id);
                if leaves && self.hosts.remove(&(node, Host::Runs)) {
                    self.hosts.insert((node, Host::Frozen(id)));
                    self.step(node, Input::Packed { id });
                }
            }
            Task::Prepare(id) => self.step(node, Input::Ready { id }),
            Task::Adopt(id) => self.adopt(node, id, true),
            Task::Fetch(id) => self.step(node, Input::Whole { id, bytes: 1, lost: Vec::new() }),
        }
    }

    fn adopt(&mut self, node: NodeId, id: MoveId, is_whole: bool) {
        self.tasks.remove(&(node, Task::Adopt(id)));
        if !self.hosts.remove(&(node, Host::Ready(id))) {
            // It ended while it was being taken in.
            return self.step(node, Input::Failed { id, refusal: Refusal::Ended });
        }
        self.hosts.insert((node, Host::Runs));
        if !is_whole {
            self.tasks.insert((node, Task::Fetch(id)));
        }
        self.step(node, Input::Adopted { id, bytes: 1, is_whole });
    }

    fn fail(&mut self, node: NodeId, task: Task) {
        self.tasks.remove(&(node, task));
        let refusal = Refusal::TargetFull;
        match task {
            Task::Pack(id) => self.step(node, Input::NotPacked { id, refusal }),
            Task::Prepare(id) | Task::Adopt(id) => {
                self.hosts.remove(&(node, Host::Ready(id)));
                self.step(node, Input::Failed { id, refusal });
            }
            // Pages fail with their donor only.
            Task::Fetch(_) => {}
        }
    }

    fn lose_patience(&mut self, node: NodeId, id: MoveId) {
        if let Some(outgoing) = self.nodes.get_mut(&node).and_then(|it| it.outgoing.get_mut(&id)) {
            outgoing.end_patience();
        }
        self.step(node, Input::Tick);
    }

    fn end(&mut self, node: NodeId, host: Host) {
        self.hosts.remove(&(node, host));
        match host {
            Host::Runs => {
                self.is_excused = true;
                if let Some(id) = self.nodes[&node].leaving_by(pid()) {
                    self.step(node, Input::HostEnded { id, pid: pid() });
                }
                let fetches =
                    |(at, task): &&(NodeId, Task)| *at == node && matches!(task, Task::Fetch(_));
                if let Some(&(_, Task::Fetch(id))) = self.tasks.iter().find(fetches) {
                    self.tasks.remove(&(node, Task::Fetch(id)));
                    self.step(node, Input::Whole { id, bytes: 0, lost: Vec::new() });
                }
            }
            Host::Frozen(id) => {
                self.is_excused = true;
                self.step(node, Input::HostEnded { id, pid: pid() });
            }
            Host::Ready(id) => self.step(node, Input::Failed { id, refusal: Refusal::Ended }),
        }
    }

    fn die(&mut self, node: NodeId) {
        self.nodes.remove(&node);
        self.is_excused |= self.hosts.iter().any(|(at, _)| *at == node);
        self.hosts.retain(|(at, _)| *at != node);
        self.tasks.retain(|(at, _)| *at != node);
        self.news.retain(|(at, _)| *at != node);
        self.news.extend(self.nodes.keys().map(|survivor| (*survivor, node)));
    }

    fn arrive(&mut self, word: &str) {
        let Some((from, to, payload)) = self.words.get(word).cloned() else { return };
        let input = match payload {
            Payload::Offer { id, order } => Input::Offered { from, id, order, pids: vec![pid()] },
            Payload::Word(message) => Input::Message { from, message },
        };
        self.step(to, input);
    }

    fn act(&mut self, action: &Action) {
        match action {
            Action::Move { from, to } => {
                self.left.moves -= 1;
                self.start(*from, *to);
            }
            Action::Arrive(word) => self.arrive(word),
            Action::Succeed(node, task) => self.succeed(*node, *task),
            Action::AdoptInPart(node, id) => self.adopt(*node, *id, false),
            Action::Fail(node, task) => {
                self.left.failures -= 1;
                self.fail(*node, *task);
            }
            Action::LosePatience(node, id) => {
                self.left.failures -= 1;
                self.lose_patience(*node, *id);
            }
            Action::End(node, host) => {
                self.left.ends -= 1;
                self.end(*node, *host);
            }
            Action::Die(node) => {
                self.left.deaths -= 1;
                self.die(*node);
            }
            Action::Hear(node, dead) => {
                self.news.remove(&(*node, *dead));
                self.step(*node, Input::NodeDown { node: *dead });
            }
        }
    }

    /// Whether pages can come: their donor is there.
    fn can_end(&self, task: Task) -> bool {
        match task {
            Task::Fetch(id) => self.hosts.contains(&(id.source, Host::Frozen(id))),
            _ => true,
        }
    }

    fn runs(&self) -> usize {
        self.hosts.iter().filter(|(_, host)| *host == Host::Runs).count()
    }

    fn is_at_rest(&self) -> bool {
        self.nodes.values().all(|machine| machine.counts() == (0, 0))
            && self.tasks.is_empty()
            && self.hosts.iter().all(|(_, host)| *host == Host::Runs)
            && self.fault.is_none()
            && (self.runs() == 1 || self.is_excused && self.runs() == 0)
    }

    /// Lets everything end well: what is on its way is lost, but nothing from now on.
    fn rests_in_the_end(&self) -> bool {
        /// More than any words need.
        const ROUNDS: usize = 24;
        let mut state = self.clone();
        for round in 0..ROUNDS {
            state.words.clear();
            for node in state.nodes.keys().copied().collect::<Vec<_>>() {
                state.step(node, Input::Tick);
            }
            for (node, dead) in state.news.clone() {
                state.act(&Action::Hear(node, dead));
            }
            for (node, task) in state.tasks.clone() {
                if state.can_end(task) {
                    state.succeed(node, task);
                }
            }
            let mut heard = BTreeSet::new();
            while let Some(word) = state.words.keys().find(|word| !heard.contains(*word)).cloned() {
                state.arrive(&word);
                heard.insert(word);
            }
            if state.is_at_rest() {
                return true;
            }
            // An offer is said once: if it was lost, only patience ends the move.
            if round % 8 == 7 {
                for (node, id) in state.impatient() {
                    state.lose_patience(node, id);
                }
            }
        }
        false
    }

    fn impatient(&self) -> Vec<(NodeId, MoveId)> {
        let waits = |phase| matches!(phase, source::Phase::Freezing | source::Phase::Preparing);
        let of = |(node, machine): (&NodeId, &Migration)| {
            let waiting = machine.outgoing.iter().filter(|(_, outgoing)| waits(outgoing.phase));
            waiting.map(|(id, _)| (*node, *id)).collect::<Vec<_>>()
        };
        self.nodes.iter().flat_map(of).collect()
    }
}

/// Takes time out of a machine, so that states are equal that differ in it only.
fn stop_clock(machine: &mut Migration) {
    machine.now = Duration::ZERO;
    machine.outgoing.values_mut().for_each(source::Outgoing::stop_clock);
    machine.incoming.values_mut().for_each(target::Incoming::stop_clock);
}

impl source::Outgoing {
    fn stop_clock(&mut self) {
        (self.until, self.repeat) = (PACK_WAIT, Duration::ZERO);
    }

    fn end_patience(&mut self) {
        self.until = Duration::ZERO;
    }
}

impl target::Incoming {
    fn stop_clock(&mut self) {
        self.repeat = Duration::ZERO;
    }
}

struct Fabric(Budget);

impl Model for Fabric {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(self.0)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.fault.is_some() {
            return;
        }
        let left = state.left;
        let is_alive = |node: &NodeId| state.nodes.contains_key(node);
        let words = state.words.iter().filter(|(_, (_, to, _))| is_alive(to));
        actions.extend(words.map(|(text, _)| Action::Arrive(text.clone())));
        for &(node, task) in state.tasks.iter().filter(|(_, task)| state.can_end(*task)) {
            actions.push(Action::Succeed(node, task));
            if let Task::Adopt(id) = task {
                actions.push(Action::AdoptInPart(node, id));
            }
            if left.failures > 0 && !matches!(task, Task::Fetch(_)) {
                actions.push(Action::Fail(node, task));
            }
        }
        if left.failures > 0 {
            let waiting = state.impatient().into_iter();
            actions.extend(waiting.map(|(node, id)| Action::LosePatience(node, id)));
        }
        actions.extend(state.news.iter().map(|(node, dead)| Action::Hear(*node, *dead)));
        if left.moves > 0 {
            let running = state.hosts.iter().filter(|(_, host)| *host == Host::Runs);
            for &(from, _) in running {
                let others = state.nodes.keys().filter(|to| **to != from);
                actions.extend(others.map(|to| Action::Move { from, to: *to }));
            }
        }
        if left.ends > 0 {
            actions.extend(state.hosts.iter().map(|(node, host)| Action::End(*node, *host)));
        }
        if left.deaths > 0 && state.nodes.len() > 1 {
            actions.extend(state.nodes.keys().map(|node| Action::Die(*node)));
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        state.act(&action);
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("it runs once at most", |_, state: &State| state.runs() <= 1),
            Property::always("drivers meet what they expect", |_, state: &State| {
                state.fault.is_none()
            }),
            Property::always("all comes to rest", |_, state: &State| state.rests_in_the_end()),
            Property::sometimes("it arrives", |_, state: &State| {
                state.is_at_rest() && !state.hosts.contains(&(NodeId(1), Host::Runs))
            }),
        ]
    }
}

/// Visits every state and returns how many there are.
fn check(budget: Budget) -> usize {
    let checker = Fabric(budget).checker().threads(2).spawn_bfs().join();
    checker.assert_properties();
    std::eprintln!("{budget:?}: {} states", checker.unique_state_count());
    checker.unique_state_count()
}

#[test]
fn one_move_and_every_misfortune() {
    let states = check(Budget { moves: 1, deaths: 2, ends: 2, failures: 2 });
    assert!(states > 5000, "{states}");
}

#[test]
fn two_moves_and_one_misfortune() {
    let calm = check(Budget { moves: 2, deaths: 0, ends: 0, failures: 0 });
    for (deaths, ends, failures) in [(1, 0, 0), (0, 1, 0), (0, 0, 1)] {
        let states = check(Budget { moves: 2, deaths, ends, failures });
        assert!(states > calm, "{states}");
    }
}

#[test]
#[ignore = "takes long: part of `cargo xtask test --full`"]
fn two_moves_and_one_misfortune_of_each_kind() {
    let states = check(Budget { moves: 2, deaths: 1, ends: 1, failures: 1 });
    assert!(states > 50_000, "{states}");
}

#[test]
#[ignore = "takes minutes: part of `cargo xtask test --full`"]
fn three_moves() {
    let states = check(Budget { moves: 3, deaths: 1, ends: 0, failures: 1 });
    assert!(states > 100_000, "{states}");
}
