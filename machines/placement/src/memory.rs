//! Which processes are to leave a node whose memory runs out.
//!
//! ```text
//! free < low --> the smallest of those that free enough, then the next larger; then the others, the largest first
//!   each: two peers are asked that have room for it ([`settle`](crate::settle)) --> one moves, and it is looked again
//! ```
//! A program that needs more memory than its node has is killed: so neither age nor the cost of a move keeps anybody.

use crate::{Candidate, NodeLoad, Weights};
use alloc::vec::Vec;
use dunix_ids::Pid;

/// Who frees less than this part of what is needed stays: its move would help nobody.
const WORTHWHILE: u32 = 8;

/// Whether a node has so little memory left that something should leave it.
#[must_use]
pub fn is_short_of_memory(load: &NodeLoad, weights: Weights) -> bool {
    load.memory_free_mib < low(load, weights)
}

/// The processes of a node that is short of memory of which one is to leave, the best first.
#[must_use]
pub fn heavy_leavers(load: &NodeLoad, weights: Weights, candidates: &[Candidate]) -> Vec<Pid> {
    // So much that it is not short again at once.
    let needed = (2 * low(load, weights)).saturating_sub(load.memory_free_mib);
    let is_worthwhile = |one: &&Candidate| one.resident_mib >= (needed / WORTHWHILE).max(1);
    let mut leavers: Vec<_> = candidates.iter().filter(is_worthwhile).collect();
    leavers.sort_by_key(|one| {
        let is_enough = one.resident_mib >= needed;
        let size = if is_enough { one.resident_mib } else { u32::MAX - one.resident_mib };
        (!is_enough, size, one.pid)
    });
    leavers.into_iter().map(|one| one.pid).collect()
}

/// The memory below which a node is short of it, MiB.
pub(crate) fn low(load: &NodeLoad, weights: Weights) -> u32 {
    let (least, most) = weights.memory_low_mib;
    (load.memory_mib / weights.memory_low_part.max(1)).clamp(least, most.max(least))
}

/// What would be free with a program that holds so much, MiB.
pub(crate) fn after(load: &NodeLoad, memory_mib: u32) -> u32 {
    load.memory_free_mib.saturating_sub(memory_mib)
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::time::Duration;

    fn node(memory_mib: u32, memory_free_mib: u32) -> NodeLoad {
        NodeLoad {
            runnable_centi: 0,
            cpus_centi: 100,
            memory_mib,
            memory_free_mib,
            ..NodeLoad::default()
        }
    }

    fn holding(pid: u32, resident_mib: u32) -> Candidate {
        Candidate {
            pid: Pid::new(pid).expect("no zero"),
            wanted: Duration::ZERO,
            recent: Duration::ZERO,
            resident_mib,
            here_for: Duration::ZERO,
            moves: 9,
        }
    }

    #[test]
    fn a_node_is_short_when_a_small_part_is_free() {
        let is_short = |total, free| is_short_of_memory(&node(total, free), Weights::DEFAULT);
        assert!(is_short(1000, 63) && !is_short(1000, 64));
        assert!(is_short(16_000, 999) && !is_short(16_000, 1000));
        assert!(is_short(1_000_000, 4095) && !is_short(1_000_000, 4096));
    }

    #[test]
    fn the_smallest_that_is_enough_goes_first() {
        let sizes = [(1, 3), (2, 500), (3, 120), (4, 40), (5, 70), (6, 128)];
        let all = sizes.map(|(pid, mib)| holding(pid, mib));
        let leavers = heavy_leavers(&node(1000, 8), Weights::DEFAULT, &all);
        let leavers: Vec<u32> = leavers.iter().map(|pid| pid.get()).collect();
        assert_eq!(leavers, [3, 6, 2, 5, 4], "120 MiB are needed, and 3 would not help");
    }
}
