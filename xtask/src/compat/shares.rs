//! Whether a suite that passes in a lab that spreads has been spread at all.

use crate::{fabric::Fabric, interrupt};
use anyhow::{Context, Result};
use std::fmt;

/// The metric that counts the programs of a node.
const STARTED: &str = "dunix_execs_total{at=\"here\"} ";
/// Each node is to have one of so many programs at least.
const ONE_IN: u64 = 5;
/// Of fewer programs, most are those that start the suite.
const PROGRAMS_MIN: u64 = 30;

/// How many programs each node has started.
pub(super) struct Shares(Vec<(String, u64)>);

impl Shares {
    /// Asks the nodes.
    pub(super) fn of(fabric: &Fabric) -> Result<Shares> {
        counts(fabric, STARTED).map(Shares)
    }

    /// Whether each node has its part, if there was enough to share.
    pub(super) fn are_fair(&self) -> bool {
        let all: u64 = self.0.iter().map(|(_, count)| count).sum();
        all < PROGRAMS_MIN || self.0.iter().all(|(_, count)| count * ONE_IN >= all)
    }
}

impl fmt::Display for Shares {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let each: Vec<_> = self.0.iter().map(|(node, count)| format!("{node} {count}")).collect();
        write!(f, "programs: {}", each.join(", "))
    }
}

/// The nodes' names, each with its value of a metric.
fn counts(fabric: &Fabric, metric: &str) -> Result<Vec<(String, u64)>> {
    let of_node = |node: &serde_json::Value| {
        let name = node["name"].as_str().context("a node without a name")?;
        let text = interrupt::output(&mut fabric.dunix(&["metrics", "--node", name]))?;
        let text = String::from_utf8(text)?;
        let count = text.lines().find_map(|line| line.strip_prefix(metric));
        Ok((name.to_owned(), count.with_context(|| format!("{metric}is not counted"))?.parse()?))
    };
    fabric.nodes()?.iter().map(of_node).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_with_less_than_a_fifth_is_noticed() {
        let fair = |counts: [u64; 3]| Shares(counts.map(|n| (String::new(), n)).into()).are_fair();
        assert!(fair([60, 20, 20]) && fair([9, 1, 0]));
        assert!(!fair([61, 20, 19]));
    }
}
