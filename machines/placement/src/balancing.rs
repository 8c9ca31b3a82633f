//! Balancing simulated: one node of a fabric gets all the work at once, or what runs on one needs ever more memory.

extern crate std;

use crate::{
    Candidate, NodeLoad, Placement, PlacementInput, Weights, Wish, heavy_leavers,
    is_short_of_memory, leavers, place, settle, surplus, without,
};
use core::time::Duration;
use dunix_ids::{NodeId, Pid};
use std::{println, vec::Vec};

/// Rounds of half a second.
const ROUND: Duration = crate::BALANCE_ROUND;
const BALANCED_WITHIN: Duration = Duration::from_secs(10);
/// Memory of each node, MiB.
const MEMORY_MIB: u32 = 1000;

struct Process {
    pid: u32,
    node: usize,
    wanted: Duration,
    here_since: Duration,
    moves: u8,
    memory_mib: u32,
}

struct Fabric {
    cpus: Vec<u32>,
    processes: Vec<Process>,
    now: Duration,
    random: u64,
    moves: usize,
}

impl Fabric {
    /// Nodes with so many CPUs (hundredths), and all processes on the first.
    fn new(cpus: &[u32], processes: u32, seed: u64) -> Fabric {
        let new = |pid| Process {
            pid,
            node: 0,
            wanted: Duration::ZERO,
            here_since: Duration::ZERO,
            moves: 0,
            memory_mib: 1,
        };
        let processes = (1..=processes).map(new).collect();
        Fabric { cpus: cpus.to_vec(), processes, now: Duration::ZERO, random: seed, moves: 0 }
    }

    fn count(&self, node: usize) -> usize {
        self.processes.iter().filter(|process| process.node == node).count()
    }

    fn load(&self, node: usize) -> NodeLoad {
        let here = self.processes.iter().filter(|process| process.node == node);
        let used: u32 = here.map(|process| process.memory_mib).sum();
        NodeLoad {
            runnable_centi: u32::try_from(self.count(node) * 100).unwrap_or(u32::MAX),
            cpus_centi: self.cpus[node],
            memory_mib: MEMORY_MIB,
            memory_free_mib: MEMORY_MIB.saturating_sub(used),
            ..NodeLoad::default()
        }
    }

    /// Every process computes for a round, or waits to.
    fn compute(&mut self) {
        self.now += ROUND;
        for process in &mut self.processes {
            process.wanted += ROUND;
        }
    }

    fn candidates(&self, node: usize) -> Vec<Candidate> {
        let here = self.processes.iter().filter(|process| process.node == node);
        here.map(|process| Candidate {
            pid: Pid::new(process.pid).expect("no zero"),
            wanted: process.wanted,
            recent: ROUND,
            resident_mib: process.memory_mib,
            here_for: self.now - process.here_since,
            moves: process.moves,
        })
        .collect()
    }

    fn balance(&mut self) {
        for node in 0..self.cpus.len() {
            for pid in leavers(&self.load(node), &self.candidates(node)) {
                if !self.send_away(node, pid) {
                    break;
                }
            }
        }
    }

    /// Each node that is short of memory sends one process away.
    fn make_room(&mut self) {
        for node in 0..self.cpus.len() {
            let load = self.load(node);
            if is_short_of_memory(&load, Weights::DEFAULT) {
                let leavers = heavy_leavers(&load, Weights::DEFAULT, &self.candidates(node));
                leavers.into_iter().any(|pid| self.send_away(node, pid));
            }
        }
    }

    /// Moves a process to a better node, if two that are asked have one.
    fn send_away(&mut self, from: usize, pid: Pid) -> bool {
        let is_it = |process: &&mut Process| process.pid == pid.get();
        let memory_mib = self.processes.iter_mut().find(is_it).expect("one of these").memory_mib;
        let Some(to) = self.better_than(from, memory_mib) else { return false };
        let now = self.now;
        let leaver = self.processes.iter_mut().find(is_it).expect("the same");
        (leaver.node, leaver.here_since, leaver.moves) = (to, now, leaver.moves + 1);
        leaver.wanted = Duration::ZERO;
        self.moves += 1;
        true
    }

    fn better_than(&mut self, node: usize, memory_mib: u32) -> Option<usize> {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let number = |index: usize| NodeId(u32::try_from(index).unwrap_or(0));
        let peers: Vec<_> = (0..self.cpus.len()).filter(|n| *n != node).map(number).collect();
        let input = PlacementInput {
            own: number(node),
            own_load: without(self.load(node), Weights::DEFAULT, memory_mib),
            memory_mib,
            peers: &peers,
            wish: Wish::Best,
            random: self.random.rotate_left(17),
            cursor: 0,
            is_nice: true,
            ties: &[],
            weights: Weights::DEFAULT,
        };
        let Placement::Ask(asked) = place(&input) else { return None };
        let answers = asked.map(|peer| (peer, Some(self.load(peer.0 as usize))));
        let chosen = settle(&input, &answers).0.0 as usize;
        (chosen != node).then_some(chosen)
    }

    /// By how much CPUs of the busiest node have more to do than on average, in parts of that.
    fn imbalance(&self) -> f64 {
        let busy = (0..self.cpus.len())
            .map(|node| self.count(node) as f64 / f64::from(self.cpus[node]))
            .fold(0.0, f64::max);
        let all =
            self.processes.len() as f64 / self.cpus.iter().map(|c| f64::from(*c)).sum::<f64>();
        busy / all - 1.0
    }
}

/// Balanced to within a tenth in ten seconds, and then nothing moves any more.
fn settles(cpus: &[u32], processes: u32) {
    for seed in 1..=8 {
        let mut fabric = Fabric::new(cpus, processes, seed);
        while fabric.now < BALANCED_WITHIN {
            fabric.compute();
            fabric.balance();
        }
        let (imbalance, moves) = (fabric.imbalance(), fabric.moves);
        println!(
            "{} nodes, {processes} processes, seed {seed}: {imbalance:.3} after {moves} moves",
            cpus.len()
        );
        assert!(imbalance <= 0.1, "seed {seed}: {imbalance}");
        assert!(moves <= processes as usize * 3 / 2, "seed {seed}: {moves} moves");
        for _ in 0..240 {
            fabric.compute();
            fabric.balance();
        }
        assert!(fabric.imbalance() <= imbalance, "seed {seed}: it went apart again");
        assert!(fabric.moves <= moves + processes as usize / 10, "seed {seed}: it does not stop");
        let late = fabric.moves;
        (0..240).for_each(|_| {
            fabric.compute();
            fabric.balance();
        });
        assert_eq!(fabric.moves, late, "seed {seed}: it moves for ever");
    }
}

#[test]
fn a_step_of_load_is_balanced_in_ten_seconds_and_then_nothing_moves() {
    settles(&[200; 6], 60);
    settles(&[25; 6], 66);
    settles(&[400; 20], 240);
}

#[test]
fn nodes_of_different_size_get_what_they_can_do() {
    settles(&[100, 200, 400, 800], 120);
}

#[test]
fn nothing_moves_while_cpus_are_free() {
    let mut fabric = Fabric::new(&[400; 4], 4, 1);
    for _ in 0..40 {
        assert_eq!(surplus(&fabric.load(0)), 0);
        fabric.compute();
        fabric.balance();
    }
    assert_eq!(fabric.moves, 0);
}

#[test]
fn what_grows_finds_memory_while_there_is_some() {
    for seed in 1..=8 {
        // 20 processes that come to hold 210 MiB each: 4.2 of 6 GB.
        let mut fabric = Fabric::new(&[2000; 6], 20, seed);
        for _ in 0..105 {
            fabric.now += ROUND;
            for process in &mut fabric.processes {
                process.memory_mib += 2;
            }
            fabric.make_room();
            let least = (0..6).map(|node| fabric.load(node).memory_free_mib).min();
            assert!(least > Some(0), "seed {seed}: a node has none left at {:?}", fabric.now);
        }
        let moves = fabric.moves;
        assert!((16..40).contains(&moves), "seed {seed}: {moves} moves");
        for _ in 0..100 {
            fabric.now += ROUND;
            fabric.make_room();
        }
        assert!(fabric.moves <= moves + 2, "seed {seed}: it does not stop");
    }
}
