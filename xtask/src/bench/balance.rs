//! A step of load: how soon programs that all begin to compute on one node are spread evenly, and whether they stay then.

use super::stats::{Ratio, Series};
use crate::{fabric::Fabric, interrupt};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader},
    path::Path,
    process::Stdio,
    time::{Duration, Instant},
};

const RUNS: usize = 3;
const NODES: u32 = 6;
/// Of each node.
const CPUS: &str = "0.25";
const PROGRAMS: usize = 60;
/// The most that a node has in balance: a tenth more than its share.
const EVEN: usize = PROGRAMS * 11 / 10 / NODES as usize;
/// The longest that it may take until then, s.
const BOUND: f64 = 10.0;
/// Children that have slept for so long are no longer placed as new ones.
const ASLEEP_FOR: Duration = Duration::from_secs(4);
/// Between two listings, which the nodes pay for.
const LOOK_EVERY: Duration = Duration::from_millis(500);
const GIVEN_UP_AFTER: Duration = Duration::from_mins(1);
/// How long the last moves, which make even what is within the tenth, may go on; and how long none is to follow.
const WATCHED_FOR: Duration = Duration::from_secs(10);

pub(super) fn measure(binaries: &Path) -> Result<Vec<Ratio>> {
    println!("\n{PROGRAMS} programs begin to compute on one of {NODES} nodes of {CPUS} CPUs");
    let (mut times, mut moved) = (Series::new("until they are within a tenth of even", "s"), 0);
    for _ in 0..RUNS {
        let (time, restless) = step(binaries)?;
        times.push(time.as_secs_f64());
        moved += restless;
    }
    println!("{times}");
    Ok(vec![
        Ratio::of("time until a step of load is balanced / 10 s", times.median() / BOUND)
            .at_most(1.0),
        Ratio::of("programs that move 10 to 20 s after that", moved as f64).at_most(0.0),
    ])
}

/// Returns the time until balance, and how many programs have moved long after.
fn step(binaries: &Path) -> Result<(Duration, usize)> {
    let fabric = Fabric::start(binaries, "bench-balance", NODES, &["--cpus-per-node", CPUS])?;
    let script = format!(
        "exec 3<&0; for i in {{1..{PROGRAMS}}}; do (read <&3; while :; do :; done) & done; echo; wait"
    );
    let mut command = fabric.dunix(&["run", "--", "bash", "-c", &script]);
    let mut shell = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    BufReader::new(shell.stdout.as_mut().context("no output")?).read_line(&mut String::new())?;
    interrupt::sleep(ASLEEP_FOR)?;
    ensure!(most_on_a_node(&placed(&fabric)?) == PROGRAMS, "they have left before the step");
    drop(shell.stdin.take());
    let begun = Instant::now();
    while most_on_a_node(&placed(&fabric)?) > EVEN && begun.elapsed() < GIVEN_UP_AFTER {
        interrupt::sleep(LOOK_EVERY)?;
    }
    let time = begun.elapsed();
    interrupt::sleep(WATCHED_FOR)?;
    let before = placed(&fabric)?;
    interrupt::sleep(WATCHED_FOR)?;
    let after = placed(&fabric)?;
    let moved = after.iter().filter(|(pid, node)| before.get(pid) != Some(node)).count();
    shell.kill()?;
    shell.wait()?;
    println!(
        "  {:?} after {time:.1?} and {WATCHED_FOR:?}; then {moved} have moved: {:?}",
        counts(&before),
        counts(&after)
    );
    Ok((time, moved))
}

/// The nodes of the shell's children, by PID.
fn placed(fabric: &Fabric) -> Result<BTreeMap<u64, u64>> {
    let text = interrupt::output(&mut fabric.dunix(&["ps", "--json"]))?;
    let all: Vec<Value> = serde_json::from_slice(&text).context("dunix ps --json")?;
    let is_child = |one: &&Value| all.iter().any(|other| other["pid"] == one["ppid"]);
    let children = all.iter().filter(is_child);
    let placed = children.filter_map(|one| Some((one["pid"].as_u64()?, one["node"].as_u64()?)));
    let placed: BTreeMap<_, _> = placed.collect();
    ensure!(placed.len() == PROGRAMS, "{} of {PROGRAMS} programs are listed", placed.len());
    Ok(placed)
}

/// How many each node has.
fn counts(placed: &BTreeMap<u64, u64>) -> Vec<usize> {
    (1..=NODES.into()).map(|node| placed.values().filter(|at| **at == node).count()).collect()
}

fn most_on_a_node(placed: &BTreeMap<u64, u64>) -> usize {
    counts(placed).into_iter().max().unwrap_or(0)
}
