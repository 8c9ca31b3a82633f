//! Which running processes a busy node is to send away, if a peer turns out to be less busy.
//!
//! ```text
//! surplus: more programs want a CPU than there are --> candidates, cheapest first
//!   each: two peers are asked, as for a new program ([`settle`](crate::settle)) --> moves, or the round ends
//! ```
//! A process that has computed for long will compute for long: it is expected to go on for as
//! long as it has (Harchol-Balter and Downey, "Exploiting process lifetime distributions for dynamic load balancing", 1997). So
//! one moves only if it has wanted a CPU for several times longer than its move takes. Each move makes it stay longer where it comes to,
//! so that loads which change all the time do not make anybody move all the time.

use crate::{NodeLoad, Weights};
use alloc::vec::Vec;
use core::time::Duration;
use dunix_ids::Pid;

/// How often a node looks whether it has too much to do.
pub const BALANCE_ROUND: Duration = Duration::from_millis(500);
/// Most processes that leave a node in one round.
pub const MOVES_PER_ROUND: usize = 32;
/// A process stays so long where it is, and twice as long after each move.
const STAY: Duration = Duration::from_secs(2);
/// So many times less who waits for descriptors or pages of another node: he may be a hundred times slower for it.
const SOONER: u32 = 8;
/// So many times as long a question is taken to last on a busy node, at most.
const SLOWER_MAX: u32 = 4;
/// Doublings of [`STAY`], at most: about four minutes.
const DOUBLINGS_MAX: u32 = 7;
/// CPU time that a move of a small process costs: two nodes work for it.
const MOVE_COST: Duration = Duration::from_millis(40);
/// What each further MiB costs.
const MIB_COST: Duration = Duration::from_millis(2);
/// How many times the cost of its move a process is to have wanted a CPU: what it gains is a part of what it has yet to do.
const COSTS: u32 = 4;

/// From so many waiting programs on it takes long to ask peers for each.
const CROWD: u32 = 8;

/// A process that could be sent away.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Candidate {
    pub pid: Pid,
    /// How long it has had a CPU or waited for one, on this node; of all its threads together.
    pub wanted: Duration,
    /// The same in the last [`BALANCE_ROUND`].
    pub recent: Duration,
    /// Memory that it holds, MiB.
    pub resident_mib: u32,
    /// How long it has been on this node.
    pub here_for: Duration,
    /// How often it has been sent away by these rules.
    pub moves: u8,
}

/// Who spends one part in so many of his CPU time in the kernel does more than compute.
const SERVING_PART: u32 = 10;

/// Whether a process that has had so much CPU time as user and as system may be living on its sockets; one that has had none may.
/// A call on a socket of another node takes some fifty times as long as one here.
#[must_use]
pub fn serves(user: Duration, system: Duration) -> bool {
    system * SERVING_PART >= user + system
}

/// How long a question to another node takes on average, beside its way: a wake here and one there, twice.
const QUESTION: Duration = Duration::from_micros(500);

/// How long a process has waited for the answers to so many questions to a node, a round trip to which takes `distance`.
#[must_use]
pub fn waits(questions: u32, distance: Duration) -> Duration {
    (QUESTION + distance).saturating_mul(questions)
}

/// As how many questions to that node such a wait counts.
#[must_use]
pub fn questions(waited: Duration, distance: Duration) -> u32 {
    u32::try_from(waited.as_micros().div_ceil(waits(1, distance).as_micros())).unwrap_or(u32::MAX)
}

/// Whether a process is to go to the node that it asks, about files or descriptors that are there: it waits for answers as long as others
/// compute who leave a busy node, [`wanted`](Candidate::wanted) and [`recent`](Candidate::recent) being times of that. Questions
/// `about_files` may end when they have filled this node's caches; who has others goes sooner, and the more so the busier the node is:
/// each of their steps waits for a CPU there.
#[must_use]
pub fn follows(load: &NodeLoad, one: &Candidate, about_files: bool) -> bool {
    if about_files {
        return may_leave(load, one);
    }
    let slower = (load.runnable_centi / load.cpus_centi.max(1)).clamp(1, SLOWER_MAX);
    let [wanted, recent] = [one.wanted, one.recent].map(|time| time.saturating_mul(slower));
    let here_for = one.here_for.saturating_mul(SOONER);
    may_leave(load, &Candidate { wanted, recent, here_for, ..*one })
}

/// How many programs of a node wait while others have its CPUs.
#[must_use]
pub fn surplus(load: &NodeLoad) -> u32 {
    load.runnable_centi.saturating_sub(load.cpus_centi) / 100
}

/// Whether a node may send programs away without asking: a crowd waits there, and it is twice as busy as each peer that it knows of. So it is alone
/// in sending many, and old news leads no herd astray.
#[must_use]
pub fn stands_out(own: &NodeLoad, mut peers: impl Iterator<Item = NodeLoad>) -> bool {
    let busy =
        |load: &NodeLoad| u64::from(load.runnable_centi) * 100 / u64::from(load.cpus_centi.max(1));
    surplus(own) >= CROWD && peers.all(|peer| busy(&peer) * 2 <= busy(own))
}

/// The load that a node has without a part of its running programs, which has these weights and holds so much memory.
#[must_use]
pub fn without(load: NodeLoad, weights: Weights, memory_mib: u32) -> NodeLoad {
    NodeLoad {
        runnable_centi: load.runnable_centi.saturating_sub(weights.program_centi),
        memory_free_mib: load.memory_free_mib.saturating_add(memory_mib),
        ..load
    }
}

/// The processes that are to leave a node of this load, if they find a better one: the cheapest first.
#[must_use]
pub fn leavers(load: &NodeLoad, candidates: &[Candidate]) -> Vec<Pid> {
    let mut leavers: Vec<_> = candidates.iter().filter(|one| may_leave(load, one)).collect();
    leavers.sort_by_key(|one| (one.resident_mib, core::cmp::Reverse(one.wanted), one.pid));
    let count = usize::try_from(surplus(load)).unwrap_or(usize::MAX).min(MOVES_PER_ROUND);
    leavers.into_iter().take(count).map(|one| one.pid).collect()
}

/// Whether processes that can only move together are to leave: how many of them want a CPU. `None`: they stay, because they are
/// worth less than their move together, one of them has come lately, or fewer programs wait.
#[must_use]
pub fn leave_together(load: &NodeLoad, sharers: &[Candidate]) -> Option<u32> {
    let sum = |of: fn(&Candidate) -> Duration| sharers.iter().map(of).sum::<Duration>();
    let is_settled = sharers.iter().all(has_stayed);
    let resident_mib = sharers.iter().fold(0_u32, |all, one| all.saturating_add(one.resident_mib));
    let count = u32::try_from(sharers.len()).unwrap_or(u32::MAX);
    let computing = u32::try_from(sharers.iter().filter(|one| computes(one)).count()).ok()?;
    let pays = sum(|one| one.wanted) >= cost(load, count, resident_mib) * COSTS;
    (is_settled && pays && (1..=surplus(load)).contains(&computing)).then_some(computing)
}

fn may_leave(load: &NodeLoad, one: &Candidate) -> bool {
    computes(one) && has_stayed(one) && one.wanted >= cost(load, 1, one.resident_mib) * COSTS
}

fn computes(one: &Candidate) -> bool {
    one.recent * 2 >= BALANCE_ROUND
}

fn has_stayed(one: &Candidate) -> bool {
    one.here_for >= STAY * (1 << u32::from(one.moves).min(DOUBLINGS_MAX))
}

/// What it costs to move so many processes with so much memory.
fn cost(load: &NodeLoad, processes: u32, resident_mib: u32) -> Duration {
    let cost = MOVE_COST.saturating_mul(processes) + MIB_COST.saturating_mul(resident_mib);
    // A node of a quarter of a CPU takes four times as long for it.
    cost * 100 / load.cpus_centi.clamp(1, 100)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEAR: Duration = Duration::ZERO;
    const BUSY: NodeLoad = NodeLoad {
        runnable_centi: 400,
        yielding_centi: 0,
        cpus_centi: 100,
        memory_mib: 2000,
        memory_free_mib: 1000,
        memory_pressure: 0,
        coordinate: crate::Coordinate { point_ns: [0, 0], height_ns: 0, confidence_milli: 0 },
    };

    fn worker(pid: u32) -> Candidate {
        Candidate {
            pid: Pid::new(pid).expect("no zero"),
            wanted: Duration::from_secs(1),
            recent: BALANCE_ROUND,
            resident_mib: 10,
            here_for: Duration::from_secs(3),
            moves: 0,
        }
    }

    fn numbers(load: &NodeLoad, candidates: &[Candidate]) -> Vec<u32> {
        leavers(load, candidates).iter().map(|pid| pid.get()).collect()
    }

    #[test]
    fn as_many_leave_as_wait_and_the_smallest_first() {
        let large = Candidate { resident_mib: 100, ..worker(1) };
        let all = [large, worker(2), worker(3), worker(4)];
        assert_eq!(numbers(&BUSY, &all), [2, 3, 4]);
        assert_eq!(numbers(&NodeLoad { runnable_centi: 299, ..BUSY }, &all), [2]);
        assert!(numbers(&NodeLoad { runnable_centi: 199, ..BUSY }, &all).is_empty());
        let many: Vec<_> = (1..100).map(worker).collect();
        let crowd = NodeLoad { runnable_centi: 9900, ..BUSY };
        assert_eq!(numbers(&crowd, &many).len(), MOVES_PER_ROUND);
    }

    #[test]
    fn a_crowd_stands_out_unless_a_peer_has_one_too() {
        let load = |programs: u32| NodeLoad { runnable_centi: programs * 100, ..BUSY };
        let does = |own, peers: [u32; 2]| stands_out(&load(own), peers.into_iter().map(load));
        assert!(does(20, [0, 10]));
        assert!(!does(20, [0, 11]) && !does(4, [0, 0]));
    }

    #[test]
    fn who_waits_for_answers_half_of_the_time_goes_there() {
        let asks = |in_round, before| {
            let (recent, wanted) = (waits(in_round, NEAR), waits(in_round + before, NEAR));
            follows(&BUSY, &Candidate { recent, wanted, ..worker(1) }, true)
        };
        assert!(asks(500, 1000));
        assert!(!asks(499, 10_000), "it does something else, too");
        assert!(!asks(400, 0) && !asks(479, 0), "the move costs 60 ms, four times");
    }

    #[test]
    fn who_does_nothing_but_ask_goes_there_however_far_it_is() {
        for distance in [0, 1, 10, 100].map(Duration::from_millis) {
            let asked = questions(BALANCE_ROUND, distance);
            let (recent, wanted) = (waits(asked, distance), waits(2 * asked, distance));
            assert!(recent >= BALANCE_ROUND && asked as u128 * distance.as_millis() < 510);
            assert!(follows(&BUSY, &Candidate { recent, wanted, ..worker(1) }, true));
        }
    }

    #[test]
    fn fewer_questions_are_enough_on_a_busy_node() {
        let one = Candidate { recent: waits(200, NEAR), wanted: waits(1000, NEAR), ..worker(1) };
        assert!(follows(&BUSY, &one, false));
        assert!(!follows(&NodeLoad { runnable_centi: 100, ..BUSY }, &one, false));
    }

    #[test]
    fn who_has_just_come_follows_descriptors_but_not_files() {
        let new = Candidate { here_for: BALANCE_ROUND, moves: 0, ..worker(1) };
        assert!(follows(&BUSY, &new, false) && !follows(&BUSY, &new, true));
        assert!(!follows(&BUSY, &Candidate { moves: 2, ..new }, false), "it goes to and fro");
    }

    #[test]
    fn sharers_leave_if_all_may_and_as_many_wait() {
        let idle = Candidate { recent: Duration::ZERO, wanted: Duration::ZERO, ..worker(3) };
        assert_eq!(leave_together(&BUSY, &[worker(1), worker(2), idle]), Some(2));
        let few = NodeLoad { runnable_centi: 299, ..BUSY };
        assert_eq!(leave_together(&few, &[worker(1), worker(2)]), None);
        assert_eq!(leave_together(&few, &[worker(1), idle]), Some(1));
        let new = Candidate { here_for: Duration::from_secs(1), ..idle };
        let huge = Candidate { resident_mib: 1000, ..idle };
        for stays in [&[worker(1), new][..], &[worker(1), huge], &[idle], &[]] {
            assert_eq!(leave_together(&BUSY, stays), None);
        }
    }

    #[test]
    fn who_waits_for_other_things_or_is_new_or_dear_stays() {
        let idle = Candidate { recent: BALANCE_ROUND / 3, ..worker(1) };
        let new = Candidate { here_for: Duration::from_secs(1), ..worker(2) };
        let moved = Candidate { moves: 1, ..worker(3) };
        let huge = Candidate { resident_mib: 10_000, ..worker(4) };
        assert!(numbers(&BUSY, &[idle, new, moved, huge]).is_empty());
        let moved = Candidate { here_for: Duration::from_secs(4), ..moved };
        let huge = Candidate { wanted: Duration::from_secs(100), ..huge };
        assert_eq!(numbers(&BUSY, &[idle, new, moved, huge]), [3, 4]);
        let slow = NodeLoad { cpus_centi: 25, ..BUSY };
        assert_eq!(numbers(&slow, &[worker(6)]), [6], "60 ms of a quarter of a CPU, four times");
        let younger = Candidate { wanted: Duration::from_millis(950), ..worker(6) };
        assert!(numbers(&slow, &[younger]).is_empty());
        let often = Candidate { moves: 200, here_for: Duration::from_secs(255), ..worker(5) };
        assert!(numbers(&BUSY, &[often]).is_empty());
        let often = Candidate { here_for: Duration::from_secs(256), ..often };
        assert_eq!(numbers(&BUSY, &[often]), [5]);
    }
}
