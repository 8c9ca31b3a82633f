//! The simulator: the machines of many nodes together, over a network that is slow, loses connections,
//! falls apart and whose nodes die. One seed means one run, to the last event.
//!
//! ```text
//! actions --> world: queue of events by time ----> node: membership, process table, moves, pipes, locks
//!               ^                                    |
//!               |   network: links, partitions <-----+ effects
//!               |   hosts: processes that start, stop, end
//!               `-- truth: what is so, kept apart from the tables; checks compare
//! ```
//!
//! Owns: the virtual clock, chance, the network, hosts, and the truth about every process. Refuses: wall
//! clocks, threads, and drivers: what they do between the machines is done here in a few lines.

mod actions;
mod checks;
mod counts;
mod deaths;
mod holders;
mod jobs;
mod kin;
mod leases;
mod lock_moves;
mod lock_truth;
mod locks;
mod members;
mod moving;
mod network;
mod pipe_truth;
mod pipes;
mod processes;
mod relay_homes;
mod relay_truth;
mod relays;
mod report;
mod returns;
mod roused;
mod run;
mod socket_homes;
mod socket_sides;
mod sockets;
mod truth;
mod world;

pub use counts::{PerNode, Traffic};
pub use deaths::CLEAN_UP_MAX;
pub use lock_truth::Locked;
pub use pipe_truth::Piped;
pub use relay_truth::Relayed;
pub use report::{Idle, Report};
pub use run::{idle, run, run_with};

/// What a run is made of.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Plan {
    pub nodes: u32,
    /// Programs run on the first so many nodes.
    pub active: u32,
    /// Things that programs do.
    pub steps: u64,
    /// Nodes that die.
    pub crashes: u32,
    /// Times that the network falls apart for a while, or one connection is lost.
    pub cuts: u32,
    /// Nodes that died come back as new ones. Then the founder says so before it dies, and whoever loses it otherwise is fenced.
    pub returns: bool,
    /// With that: the founder may lose power instead, and whoever finds it silent waits for it.
    pub durable: bool,
    /// Programs do rarer things, too: they are subreapers, make siblings, ask for the signal of a parent's end, ignore SIGCHLD, watch others, signal
    /// everybody, and move while they are stopped.
    pub rare: bool,
    /// With `returns`, and not `durable`: programs have locks, and pipes and connections of other nodes, and take them along when they move. The founder does not rest.
    pub holds: bool,
    /// How long a message takes at most, microseconds.
    pub latency_us_max: u64,
    /// The time between two steps, at most, microseconds.
    pub pause_us_max: u64,
    /// Most processes that live at a time.
    pub alive_max: usize,
}

impl Plan {
    /// A fabric in which nothing goes wrong.
    #[must_use]
    pub const fn calm(nodes: u32) -> Plan {
        Plan {
            nodes,
            active: nodes,
            steps: 1500,
            crashes: 0,
            cuts: 0,
            returns: false,
            durable: false,
            rare: false,
            holds: false,
            latency_us_max: 5000,
            pause_us_max: 10_000,
            alive_max: if nodes > 60 { 2 * nodes as usize } else { 120 },
        }
    }
}

/// Something that all nodes do wrong on purpose, to show that a check can fail.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Flaw {
    /// The bytes of a piece are read from its last to its first.
    BytesTurn,
    /// A reader is told of the end when that comes, whatever it has not read.
    EndOvertakes,
    /// Bytes count as consumed when they come.
    CreditComesEarly,
    /// Pipes are not told that their link is down.
    PipesOutliveLinks,
    /// An alarm is raised only when a peer counts as dead.
    AlarmComesLate,
    /// Leases last for longer than silence is borne.
    LeaseIsLonger,
    /// The target of a move has its kernel lock without a word to the founder.
    LocksComeUnasked,
    /// The target of a move that was given up forgets what the process has there by a later one, too.
    GivenUpMoveUnlocks,
    /// A relay names the next one before its own bytes have arrived.
    RelayPassesAtOnce,
    /// A relay ends when its writer has left, and names no next one.
    RelayNamesNoHeir,
    /// A relay that never had its turn names the next one all the same.
    RefusedRelayPasses,
    /// A pipe waits for the relay of a node that is dead.
    DeadHeirIsAwaited,
    /// What had no room in a socket does not go along with it.
    WaitingBytesStayBehind,
    /// The first byte that a process has written and nobody has taken is in its image twice.
    UnsentBytesGoTwice,
}
