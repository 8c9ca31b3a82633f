//! Where a program is to run: one pure policy, with the reason in words.
//!
//! Owns: the order of the rules, every weight, what children of a program usually do ([`Habits`]), and which of the
//! processes that run are to go elsewhere ([`leavers`], [`heavy_leavers`]). Refuses: measuring, probing, remembering: its
//! caller brings loads, randomness and the spread's cursor.
//!
//! ```text
//! local only -------> here
//! bound to CPUs ----> here: they are this node's
//! spread -----------> the next node in turn
//! else: room here --> here
//!       no room ----> ask two peers at random, then the best of the two and this node
//! ```
//! Best is a node that has the memory, and then the least of: programs per CPU, and the price of being away from what the program uses ([`Tie`]).
//!
//! Simulated (`simulation.rs`: 80% utilisation, 20% of the nodes originate 80% of the work): programs
//! wait a quarter of their run time, a seventh of what a random choice costs; staying local never
//! catches up. The best node by second-old news is known to be worse than random: everyone herds.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod balance;
#[cfg(test)]
mod balancing;
mod coordinates;
mod habits;
mod memory;
mod reason;
#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

pub use balance::{
    BALANCE_ROUND, Candidate, MOVES_PER_ROUND, follows, leave_together, leavers, questions, serves,
    stands_out, surplus, waits, without,
};
pub use coordinates::{Coordinate, adjusted, distance};
pub use habits::{ChildDid, Habits};
pub use memory::{heavy_leavers, is_short_of_memory};
pub use reason::Reason;

use alloc::vec::Vec;
use dunix_ids::NodeId;

/// Every weight of the policy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Weights {
    /// What a new program is expected to add; hundredths of a CPU.
    pub program_centi: u32,
    /// How much busier than the other, per CPU, this node must be before it sends a program away:
    /// the price of the way there and of cold caches; hundredths of a program.
    pub distance_centi: u32,
    /// The same for the whole node, if that is more; but at most half of what the other would have to do, and nothing if that has a CPU free.
    pub inertia_centi: u32,
    /// The price of a stream that has to be relayed; hundredths of a program per CPU.
    pub stream_centi: u32,
    /// The same of each millisecond of a round trip to its other end. Bytes flow meanwhile.
    pub stream_ms_centi: u32,
    /// As how many streams a partner counts that cannot move: the way to one that can may get shorter.
    pub unmovable_streams: u32,
    /// The same of a round trip to the node that has the files, for which a program waits.
    pub files_ms_centi: u32,
    /// How much dearer than another a peer may be where the program's files are cached, beside the price of what need not be fetched.
    pub cached_centi: u32,
    /// The price of each GiB of memory that has to go along, and of the first GiB of files that have to be fetched.
    pub gib_centi: u32,
    /// The same of each per cent of the time in which somebody at a node waits for memory.
    pub pressure_centi: u32,
    /// A node is short of memory when less than one part in so many of it is free. Then it takes nothing while another has
    /// more, and sends away what runs.
    pub memory_low_part: u32,
    /// The least and the most that this is, MiB.
    pub memory_low_mib: (u32, u32),
}

impl Weights {
    pub const DEFAULT: Weights = Weights {
        program_centi: 100,
        distance_centi: 25,
        inertia_centi: 0,
        stream_centi: 5,
        stream_ms_centi: 5,
        unmovable_streams: 2,
        files_ms_centi: 20,
        cached_centi: 10,
        gib_centi: 50,
        pressure_centi: 4,
        memory_low_part: 16,
        memory_low_mib: (64, 4096),
    };

    /// For who has a place already among programs that come and go: the next new one evens out a difference of one, at no cost.
    #[must_use]
    pub const fn reluctant(self) -> Weights {
        Weights { inertia_centi: 100, ..self }
    }
}

/// How busy a node is, and where.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NodeLoad {
    /// Programs that run or wait for a CPU, reservations included; hundredths.
    pub runnable_centi: u32,
    /// What of that gives way to a program of the usual priority ([`yielding_centi`]).
    pub yielding_centi: u32,
    /// CPUs; hundredths.
    pub cpus_centi: u32,
    /// Memory that its programs may use, MiB.
    pub memory_mib: u32,
    /// What is free of it, MiB.
    pub memory_free_mib: u32,
    /// Share of the last seconds in which somebody waited for memory; hundredths of a per cent.
    pub memory_pressure: u16,
    pub coordinate: Coordinate,
}

/// How much of a CPU, in hundredths, a thread of this nice value leaves to one of the usual priority: each step makes it weigh a fifth less (sched(7)).
#[must_use]
pub fn yielding_centi(nice: i8) -> u32 {
    100 - (0..nice).fold(100, |weight, _| weight * 4 / 5)
}

/// As how many programs it counts that a node answers so many questions a second about its files: one for each sixth of its CPUs, three at
/// most. That is more than it takes, because all who ask wait longer for each program that runs there.
#[must_use]
pub fn serving_programs(questions_per_second: u32, cpus_centi: u32) -> u32 {
    let busy_centi = waits(questions_per_second, core::time::Duration::ZERO).as_millis() / 10;
    let sixths = busy_centi * 6 / u128::from(cpus_centi.max(1));
    u32::try_from(sixths).unwrap_or(u32::MAX).min(3)
}

/// Something of one node that a program uses wherever it runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Tie {
    pub what: Tied,
    pub node: NodeId,
    /// `None`: it is not known where that is.
    pub coordinate: Option<Coordinate>,
}

/// What a [`Tie`] is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Tied {
    /// The volume that the program works in.
    Files,
    /// A partner that never leaves its node: a terminal, or `dunix run` with all its pipes.
    Unmovable,
    /// The other end of any other pipe or socket.
    Stream,
    /// So many KiB of its program and open files that a node says it has cached. They are of no use from elsewhere.
    Cached(u32),
    /// The same as a guess: it was [sent there lately](Habits::sent_to).
    Sent,
}

/// What the user or the lab wants.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wish {
    /// Each program on the next node, loads notwithstanding.
    Spread,
    /// Here.
    Local,
    /// On CPUs that it has chosen (sched_setaffinity(2)), which are this node's.
    Bound,
    /// Wherever it is best.
    Best,
}

/// What a new program is to its parent, by how many children that has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Role {
    /// The only one: a compiler's assembler, a script's command. It takes its parent's place, and is [reluctant](Weights::reluctant).
    Step,
    /// One of a few, as in a pipeline; or its parent is not here.
    #[default]
    Other,
    /// One of many. Their parent counts as a program: while it waits for a CPU, other nodes wait for work.
    Job,
}

impl Role {
    /// That of one of so many children.
    #[must_use]
    pub fn among(children: usize) -> Role {
        match children {
            1 => Role::Step,
            0 | 2..=4 => Role::Other,
            _ => Role::Job,
        }
    }
}

/// What a decision is made from.
#[derive(Clone, Copy, Debug)]
pub struct PlacementInput<'a> {
    pub own: NodeId,
    /// Looked at only if the wish is [`Wish::Best`] and there are peers.
    pub own_load: NodeLoad,
    /// The peers that are up, in the order of their numbers.
    pub peers: &'a [NodeId],
    pub wish: Wish,
    /// What the program is known to hold, MiB: nothing of a new one.
    pub memory_mib: u32,
    /// It gives way to others (nice(2)), so no other gives way to it.
    pub is_nice: bool,
    pub ties: &'a [Tie],
    /// Any number; decides whom to ask.
    pub random: u64,
    /// How often this node has spread the program before.
    pub cursor: u64,
    pub weights: Weights,
}

/// Where the program is to run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Placement {
    /// On this node, perhaps the own one.
    On { node: NodeId, why: Reason },
    /// Ask these peers (twice the same if there is only one) and call [`settle`].
    Ask([NodeId; 2]),
}

/// Decides, or says whom to ask first.
#[must_use]
pub fn place(input: &PlacementInput<'_>) -> Placement {
    let own = input.own;
    match input.wish {
        Wish::Local => Placement::On { node: own, why: Reason::Local },
        Wish::Bound => Placement::On { node: own, why: Reason::Bound },
        Wish::Spread => Placement::On { node: in_turn(input), why: Reason::Spread },
        Wish::Best if input.peers.is_empty() => Placement::On { node: own, why: Reason::Alone },
        Wish::Best if has_room(input, &input.own_load) => {
            Placement::On { node: own, why: Reason::Room { load: input.own_load } }
        }
        Wish::Best => Placement::Ask(two_of(input.peers, input.random)),
    }
}

/// Decides after the peers were asked; `None` stands for no answer. Who has not the memory that a program is known to need does not
/// get it.
#[must_use]
pub fn settle(
    input: &PlacementInput<'_>,
    answers: &[(NodeId, Option<NodeLoad>)],
) -> (NodeId, Reason) {
    let (node, why) = best(input, answers);
    if let Some(cached) = cached_instead(input, answers, node) {
        return cached;
    }
    let (by_load, _) = best(&PlacementInput { ties: &[], ..*input }, answers);
    if by_load == node {
        return (node, why);
    }
    let alike = Weights { unmovable_streams: 1, ..input.weights };
    match best(&PlacementInput { weights: alike, ..*input }, answers) {
        (than, _) if than != node => (node, Reason::Unmovable { than }),
        _ => (node, Reason::Nearer { than: by_load }),
    }
}

/// A peer that has over twice as much of the program's files as the one chosen, is worth leaving for as well, and is little worse. Caches make nobody leave.
fn cached_instead(
    input: &PlacementInput<'_>,
    answers: &[(NodeId, Option<NodeLoad>)],
    than: NodeId,
) -> Option<(NodeId, Reason)> {
    const KIB_OF_GIB: u64 = 1 << 20;
    if than == input.own {
        return None;
    }
    let ties_at = |node| input.ties.iter().filter(move |tie| tie.node == node).map(|tie| tie.what);
    let told = |what| if let Tied::Cached(kib) = what { Some(kib) } else { None };
    let kib_at = |node| ties_at(node).find_map(told).filter(|kib| *kib > 0);
    // A guess is the least that a node can have.
    let has =
        |node| kib_at(node).map_or(ties_at(node).any(|it| it == Tied::Sent).into(), u64::from);
    let cost_at = |node| Some(cost(input, node, &answers.iter().find(|it| it.0 == node)?.1?));
    let more: Vec<_> = answers.iter().copied().filter(|it| has(it.0) > 2 * has(than)).collect();
    let (node, (is_short, price)) = (best(input, &more).0, cost_at(than)?);
    let spared = has(node).saturating_sub(has(than)).min(KIB_OF_GIB);
    let Weights { cached_centi, gib_centi, .. } = input.weights;
    let worth = u64::from(cached_centi) + spared * u64::from(gib_centi) / KIB_OF_GIB;
    let is_near = cost_at(node)? < (is_short, price + worth);
    let why = kib_at(node).map_or(Reason::Sent { than }, |kib| Reason::Cached { kib, than });
    (node != input.own && is_near).then_some((node, why))
}

fn best(input: &PlacementInput<'_>, answers: &[(NodeId, Option<NodeLoad>)]) -> (NodeId, Reason) {
    let here = cost(input, input.own, &input.own_load);
    let answered = answers.iter().filter_map(|(node, load)| load.map(|load| (*node, load)));
    let able = answered.filter(|(node, load)| input.memory_mib == 0 || !cost(input, *node, load).0);
    let best = able.min_by_key(|(node, load)| (cost(input, *node, load), *node));
    let Some((node, load)) = best else {
        return (input.own, Reason::NobodyAnswered { load: input.own_load });
    };
    let (is_short, price) = cost(input, node, &load);
    let loads = (input.own_load, load);
    let carried = u64::from(input.memory_mib) * u64::from(input.weights.gib_centi) / 1024;
    let inertia = u64::from(input.weights.inertia_centi) * 100 / u64::from(load.cpus_centi.max(1));
    let inertia = if has_room(input, &load) { 0 } else { inertia.min(price / 2) };
    let margin = inertia.max(input.weights.distance_centi.into());
    match (is_short, price + margin + carried) < here {
        true if here.0 && !is_short => (node, Reason::MoreMemory { here: loads.0, there: loads.1 }),
        true => (node, Reason::LessBusy { here: loads.0, there: loads.1 }),
        false => (input.own, Reason::NoBetter { here: loads.0, there: loads.1 }),
    }
}

/// Whether the program would find a CPU free.
fn has_room(input: &PlacementInput<'_>, load: &NodeLoad) -> bool {
    rivals_centi(input, load) <= u64::from(load.cpus_centi) && !is_short(input, load)
}

/// Those that would want a node's CPUs as much as the program, and the program.
fn rivals_centi(input: &PlacementInput<'_>, load: &NodeLoad) -> u64 {
    let yielding = if input.is_nice { 0 } else { load.yielding_centi };
    u64::from(load.runnable_centi.saturating_sub(yielding)) + u64::from(input.weights.program_centi)
}

fn is_short(input: &PlacementInput<'_>, load: &NodeLoad) -> bool {
    memory::after(load, input.memory_mib) < memory::low(load, input.weights)
}

/// Short of memory first, then hundredths of programs per CPU with the prices of its ties and of waits for memory; less is better.
fn cost(input: &PlacementInput<'_>, node: NodeId, load: &NodeLoad) -> (bool, u64) {
    let per_cpu = rivals_centi(input, load) * 100 / u64::from(load.cpus_centi.max(1));
    let far = input.ties.iter().filter(|tie| tie.node != node);
    let ties: u64 = far.map(|tie| price(tie, &load.coordinate, input.weights)).sum();
    let pressure = u64::from(load.memory_pressure) * u64::from(input.weights.pressure_centi) / 100;
    (is_short(input, load), per_cpu + ties + pressure)
}

/// What it costs to use something of another node from here.
fn price(tie: &Tie, here: &Coordinate, weights: Weights) -> u64 {
    let streams = |count| (weights.stream_centi * count, weights.stream_ms_centi * count);
    let (flat, of_ms) = match tie.what {
        Tied::Files => (0, weights.files_ms_centi),
        Tied::Unmovable => streams(weights.unmovable_streams),
        Tied::Stream => streams(1),
        Tied::Cached(_) | Tied::Sent => (0, 0),
    };
    let way = tie.coordinate.map(|there| distance(here, &there)).unwrap_or_default();
    u64::from(flat) + u64::try_from((way * of_ms).as_millis()).unwrap_or(u32::MAX.into())
}

/// The first goes to the node after this one, so that nodes that begin at once do not collide.
fn in_turn(input: &PlacementInput<'_>) -> NodeId {
    let peers = input.peers;
    let nodes = peers.len() as u64 + 1;
    let after_own = peers.partition_point(|peer| *peer < input.own) as u64;
    // Positions: the peers after this node, those before it, this node.
    let position = input.cursor % nodes;
    if position == nodes - 1 {
        return input.own;
    }
    let index = (after_own + position) % (nodes - 1);
    usize::try_from(index).ok().and_then(|index| peers.get(index)).copied().unwrap_or(input.own)
}

/// Two different peers, each pair equally likely; `peers` is not empty.
fn two_of(peers: &[NodeId], random: u64) -> [NodeId; 2] {
    let count = peers.len() as u64;
    let first = (random & 0xffff_ffff) % count;
    let second = if count > 1 { (first + 1 + (random >> 32) % (count - 1)) % count } else { first };
    [first, second].map(|index| peers[usize::try_from(index).unwrap_or(0)])
}
