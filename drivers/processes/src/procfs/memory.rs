//! `/proc/meminfo` of a node that may use a part of its machine's memory (`proc_meminfo`(5)).

use crate::node::Node;
use dunix_linux::{Errno, Result};

impl Node {
    /// The machine's text, within what this node has.
    pub(super) fn shown_memory(&self) -> Result<Vec<u8>> {
        let total = self.arena.memory_limit().ok_or(Errno::NOENT)?;
        let machine = dunix_linux::read_text("/proc/meminfo").map_err(|_| Errno::IO)?;
        Ok(within(&machine, total >> 10, self.policy.memory_free() >> 10).into_bytes())
    }
}

/// A machine's text for a node that has so many KiB. What could be had back from caches counts as free, and the rest as its programs'.
fn within(machine: &str, total: u64, free: u64) -> String {
    let free = free.min(total);
    let line = |line: &str| {
        let (name, amount) = line.strip_suffix(" kB")?.split_once(':')?;
        let amount: u64 = amount.trim().parse().ok()?;
        let shown = match name {
            "MemTotal" => amount.min(total),
            "MemFree" | "MemAvailable" => free,
            "Buffers" | "Cached" | "Active(file)" | "Inactive(file)" => 0,
            "SReclaimable" | "KReclaimable" => 0,
            "Active" | "Inactive" | "Active(anon)" | "Inactive(anon)" | "AnonPages" | "Mapped"
            | "Shmem" | "Slab" | "SUnreclaim" => amount.min(total - free),
            _ => return None,
        };
        Some(format!("{:16}{shown:8} kB\n", format!("{name}:")))
    };
    machine.lines().map(|it| line(it).unwrap_or_else(|| format!("{it}\n"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_shows_no_more_than_it_has() {
        let machine = "MemTotal:       24000000 kB\nMemFree:         9000000 kB\nCached:          7000000 kB\n\
            AnonPages:       5000000 kB\nSwapTotal:       1000000 kB\nHugePages_Total:       0\n";
        let node = "MemTotal:         262144 kB\nMemFree:          200000 kB\nCached:                0 kB\n\
            AnonPages:         62144 kB\nSwapTotal:       1000000 kB\nHugePages_Total:       0\n";
        assert_eq!(within(machine, 262_144, 200_000), node);
    }
}
