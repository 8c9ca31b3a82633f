//! The commands of the scenarios, and how effects are written down.

use dunix_ids::{NodeId, Pid};
use dunix_migration::{Effect, Input, Migration};
use dunix_scenarios::Stage;
use dunix_wire::processes::{MoveId, MoveMessage, Refusal};
use std::{
    collections::{BTreeMap, VecDeque},
    fmt::Write,
    time::Duration,
};

#[derive(Clone)]
enum Payload {
    Offer { id: MoveId, order: u64 },
    Word(MoveMessage),
}

/// Some nodes, and what is on its way between each pair, in order.
#[derive(Default)]
pub(crate) struct Nodes {
    now: Duration,
    machines: BTreeMap<NodeId, Migration>,
    links: BTreeMap<(NodeId, NodeId), VecDeque<Payload>>,
    /// What will come a second time.
    copies: BTreeMap<(NodeId, NodeId), VecDeque<Payload>>,
    pids: BTreeMap<MoveId, Vec<Pid>>,
}

impl Stage for Nodes {
    fn command(&mut self, line: &str, out: &mut String) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let refusal = Refusal::TargetFull;
        match words.as_slice() {
            ["nodes", count] => {
                let nodes = (1..=count.parse().expect("a number")).map(NodeId);
                self.machines = nodes.map(|node| (node, Migration::new(node))).collect();
            }
            ["start", pids, from, to] => self.start(pids, node_of(from), node_of(to), out),
            ["join", pids, id] => self.join(pids, id_of(id), out),
            ["hold", id] => {
                let id = id_of(id);
                self.machines.get_mut(&id.source).expect("it is there").hold(id);
            }
            ["packed", id] => self.at_source(id, out, |id| Input::Packed { id }),
            ["not-packed", id] => {
                self.at_source(id, out, |id| Input::NotPacked { id, refusal });
            }
            ["ended", pid, id] => {
                let pid = pids_of(pid)[0];
                self.at_source(id, out, |id| Input::HostEnded { id, pid });
                // What is packed is of the others.
                let id = id_of(id);
                let leaving = self.machines[&id.source].who_leaves_by(id).to_vec();
                self.pids.insert(id, leaving);
            }
            ["ready", node, id] => self.at(node, id, out, |id| Input::Ready { id }),
            ["failed", node, id] => self.at(node, id, out, |id| Input::Failed { id, refusal }),
            ["adopted", node, id] => {
                self.at(node, id, out, |id| Input::Adopted { id, bytes: 7, is_whole: false });
            }
            ["whole", node, id] => {
                self.at(node, id, out, |id| Input::Whole { id, bytes: 9, lost: Vec::new() });
            }
            ["down", at, dead] => {
                self.step(node_of(at), Input::NodeDown { node: node_of(dead) }, out);
            }
            ["deliver", from, to] => self.deliver(node_of(from), node_of(to), out),
            ["lose", from, to] => {
                self.links.remove(&(node_of(from), node_of(to)));
            }
            // What is on its way comes again whenever the network pleases.
            ["copy", from, to] => {
                let link = (node_of(from), node_of(to));
                let words = self.links.get(&link).cloned().unwrap_or_default();
                self.copies.entry(link).or_default().extend(words);
            }
            ["again", from, to] => {
                let link = (node_of(from), node_of(to));
                let words = self.copies.remove(&link).unwrap_or_default();
                self.links.entry(link).or_default().extend(words);
                self.deliver(link.0, link.1, out);
            }
            ["tick", ms] => {
                self.now += Duration::from_millis(ms.parse().expect("a number"));
                for node in self.machines.keys().copied().collect::<Vec<_>>() {
                    self.step(node, Input::Tick, out);
                }
            }
            _ => panic!("no such command: {line}"),
        }
    }
}

impl Nodes {
    fn start(&mut self, pids: &str, from: NodeId, to: NodeId, out: &mut String) {
        let pids = pids_of(pids);
        let machine = self.machines.get_mut(&from).expect("it is there");
        match machine.start(self.now, &pids, to) {
            Ok(id) => {
                writeln!(out, "{from}: freezes {} for {id}", list(&pids))
                    .expect("a string takes it");
                self.pids.insert(id, pids);
            }
            Err(refusal) => {
                writeln!(out, "{from}: {}: {refusal}", list(&pids)).expect("a string takes it");
            }
        }
    }

    fn join(&mut self, pids: &str, id: MoveId, out: &mut String) {
        let pids = pids_of(pids);
        let machine = self.machines.get_mut(&id.source).expect("it is there");
        let words = match machine.join(id, &pids) {
            Ok(()) => {
                self.pids.entry(id).or_default().extend(&pids);
                format!("freezes {} for {id}, too", list(&pids))
            }
            Err(refusal) => format!("{}: {refusal}", list(&pids)),
        };
        writeln!(out, "{}: {words}", id.source).expect("a string takes it");
    }

    fn at_source(&mut self, id: &str, out: &mut String, input: impl FnOnce(MoveId) -> Input) {
        let id = id_of(id);
        self.step(id.source, input(id), out);
    }

    fn at(&mut self, node: &str, id: &str, out: &mut String, input: impl FnOnce(MoveId) -> Input) {
        self.step(node_of(node), input(id_of(id)), out);
    }

    fn deliver(&mut self, from: NodeId, to: NodeId, out: &mut String) {
        while let Some(payload) = self.links.get_mut(&(from, to)).and_then(VecDeque::pop_front) {
            let input = match payload {
                Payload::Offer { id, order } => {
                    Input::Offered { from, id, order, pids: self.pids[&id].clone() }
                }
                Payload::Word(message) => Input::Message { from, message },
            };
            self.step(to, input, out);
        }
    }

    fn step(&mut self, node: NodeId, input: Input, out: &mut String) {
        let machine = self.machines.get_mut(&node).expect("it is there");
        let effects = machine.step(self.now, input);
        machine.check_invariants();
        for effect in effects {
            writeln!(out, "{node}: {}", words(&effect)).expect("a string takes it");
            match effect {
                Effect::Send { to, message } => self.post(node, to, Payload::Word(message)),
                Effect::Offer { id, to, order } => {
                    self.post(node, to, Payload::Offer { id, order });
                }
                _ => {}
            }
        }
    }

    fn post(&mut self, from: NodeId, to: NodeId, payload: Payload) {
        self.links.entry((from, to)).or_default().push_back(payload);
    }
}

fn words(effect: &Effect) -> String {
    match effect {
        Effect::Send { to, message } => {
            let word = match message {
                MoveMessage::Prepare(_) => "prepare",
                MoveMessage::Prepared { .. } => "prepared",
                MoveMessage::Refused { refusal, .. } => &format!("refused, {}", refusal.name()),
                MoveMessage::Commit { .. } => "commit",
                MoveMessage::Committed { .. } => "committed",
                MoveMessage::Complete { lost, .. } if !lost.is_empty() => "complete, but killed",
                MoveMessage::Complete { .. } => "complete",
                MoveMessage::Closed { .. } => "closed",
                MoveMessage::DonorLost { .. } => "donor lost",
            };
            format!("-> {to} {}: {word}", message.id())
        }
        Effect::Offer { id, to, .. } => format!("-> {to} {id}: the package"),
        Effect::Decide { pids, .. } => format!("{} runs there or nowhere", list(pids)),
        Effect::Stay { pids, refusal, .. } => format!("{} stays: {refusal}", list(pids)),
        Effect::Left { pids, bytes, .. } => format!("{} has left with {bytes} bytes", list(pids)),
        Effect::Finish { lost, .. } if !lost.is_empty() => {
            format!("{} was killed there", list(lost))
        }
        Effect::Finish { pids, bytes, .. } => {
            format!("{} has its last page, {bytes} bytes", list(pids))
        }
        Effect::Lose { pids, .. } => format!("{} is lost with the target", list(pids)),
        Effect::Prepare { pids, .. } => format!("prepares {}", list(pids)),
        Effect::Adopt { pids, .. } => format!("adopts {}", list(pids)),
        Effect::Discard { pids, .. } => format!("discards {}", list(pids)),
        Effect::Kill { pids, .. } => format!("kills {}, whose pages are gone", list(pids)),
    }
}

fn node_of(text: &str) -> NodeId {
    NodeId(text.trim_start_matches('n').parse().expect("a node"))
}

fn id_of(text: &str) -> MoveId {
    let (source, epoch) = text.split_once('.').expect("a move");
    MoveId { source: node_of(source), epoch: epoch.parse().expect("a number") }
}

/// Processes that move as one: `5+6`.
fn pids_of(text: &str) -> Vec<Pid> {
    let numbers = text.split('+').map(|pid| pid.parse().expect("a number"));
    numbers.map(|number| Pid::new(number).expect("a PID")).collect()
}

fn list(pids: &[Pid]) -> String {
    pids.iter().map(Pid::to_string).collect::<Vec<_>>().join("+")
}
