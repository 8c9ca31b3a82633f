//! What pipes between two nodes take while nothing flows: memory and processor time of both daemons.

use super::{
    peers::daemons,
    stats::{Ratio, Series},
};
use crate::fabric::Fabric;
use anyhow::{Context, Result, ensure};
use std::{
    collections::BTreeMap,
    fs,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

/// Pipes of a program: fewer than 1,024 descriptors, or what it starts stays with it.
const PIPES: u64 = 480;
/// Homes of the pipes, by turns: a daemon has two descriptors for each of its own and one for each of the other's, and may have 20,000 only.
const NODES: [&str; 2] = ["n1", "n2"];
/// So many lead to the other node at least.
const COUNT: u64 = 10_000;
/// How long the daemons are watched, with the pipes and without.
const WATCHED_FOR: Duration = Duration::from_secs(5);
/// Daemons look closely at a process until it has slept for a second.
const SETTLED_AFTER: Duration = Duration::from_secs(3);
/// What is taken for no processor time, in ms a second.
const MS_MAX: f64 = 1.0;
/// What 10,000 pipes may take, in KiB for each: 20 MiB together.
const KIB_MAX: f64 = 20.0 * 1024.0 / 10_000.0;

/// Makes pipes whose read ends a program on the next node has; tells on which node that is.
const HOLDER: &str = "
import os, subprocess, sys
pipes = [os.pipe() for _ in range(int(sys.argv[1]))]
child = subprocess.Popen(['sh', '-c', 'grep Node: /proc/$$/status; read line'], stdin=subprocess.PIPE,
    stdout=subprocess.PIPE, pass_fds=[read for read, _ in pipes], env={**os.environ, 'DUNIX_PLACE': 'spread'})
for read, _ in pipes: os.close(read)
print(child.stdout.readline().split()[1].decode(), flush=True)
sys.stdin.readline()
";

/// A program with its pipes; dropped, it ends.
struct Holder(Child);

impl Holder {
    /// Starts it on a node; whether its pipes lead to the other one.
    fn start(fabric: &Fabric, home: &str, pipes: u64) -> Result<(Holder, bool)> {
        let arguments = ["run", "--node", home, "--", "python3", "-c", HOLDER, &pipes.to_string()];
        let mut command: Command = fabric.dunix(&arguments);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let output = child.stdout.take().context("no output")?;
        let holder = Holder(child);
        let mut node = String::new();
        BufReader::new(output).read_line(&mut node)?;
        ensure!(!node.is_empty(), "a program with {pipes} pipes did not start");
        Ok((holder, node.trim() != home))
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        let _ = self.0.wait();
    }
}

pub(super) fn measure(binaries: &Path) -> Result<Vec<Ratio>> {
    println!("\nidle pipes between nodes");
    let fabric = Fabric::start(binaries, "bench-idle", 2, &[])?;
    // What the first programs take is not the pipes'.
    let _first = NODES
        .repeat(2)
        .into_iter()
        .map(|home| Holder::start(&fabric, home, 1))
        .collect::<Result<Vec<_>>>()?;
    let (before, mut count, mut holders) = (memory_kib(&fabric)?, 0, Vec::new());
    while count < COUNT {
        ensure!(holders.len() as u64 * PIPES < 4 * COUNT, "few pipes lead to the other node");
        let (holder, is_elsewhere) = Holder::start(&fabric, NODES[holders.len() % 2], PIPES)?;
        holders.push(holder);
        count += if is_elsewhere { PIPES } else { 0 };
    }
    let mut each = Series::new("memory of both daemons, a pipe", "KiB");
    each.push(memory_kib(&fabric)?.saturating_sub(before) as f64 / count as f64);
    let with = ms_a_second(&fabric)?;
    // Daemons look at each process, too: as many, with a pipe each.
    let homes = NODES.into_iter().cycle().take(holders.len());
    drop(holders);
    let _few = homes.map(|home| Holder::start(&fabric, home, 1)).collect::<Result<Vec<_>>>()?;
    let without = ms_a_second(&fabric)?;
    println!(
        "{each}\n  {count} pipes; ms of CPU time a second: {with:.1}, with the same programs but a pipe each {without:.1}"
    );
    let share = each.median() / KIB_MAX;
    Ok(vec![
        Ratio::of("memory of 10,000 idle pipes / 20 MiB", share).at_most(1.0),
        Ratio::of("ms of CPU time that they add to a second", with - without).at_most(MS_MAX),
    ])
}

/// What the daemons of a lab take of a second, in which nothing happens.
fn ms_a_second(fabric: &Fabric) -> Result<f64> {
    let used_ns = || {
        let threads =
            |pid| fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
        let threads = daemons(fabric.pid()).into_iter().flat_map(threads);
        let used = threads.filter_map(|thread| {
            let text = fs::read_to_string(thread.path().join("schedstat")).ok()?;
            Some((thread.path(), text.split(' ').next()?.parse::<u64>().ok()?))
        });
        used.collect::<BTreeMap<_, _>>()
    };
    std::thread::sleep(SETTLED_AFTER);
    let before = used_ns();
    ensure!(!before.is_empty(), "the kernel does not tell what threads use");
    std::thread::sleep(WATCHED_FOR);
    let more =
        |(thread, ns): (&PathBuf, &u64)| ns.saturating_sub(*before.get(thread).unwrap_or(&0));
    Ok(used_ns().iter().map(more).sum::<u64>() as f64 / 1e6 / WATCHED_FOR.as_secs_f64())
}

/// What the daemons of a lab have in memory.
fn memory_kib(fabric: &Fabric) -> Result<u64> {
    let of = |pid: u32| {
        let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup"))?;
        let line = text.lines().find_map(|line| line.strip_prefix("Rss:"));
        let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
        kib.with_context(|| format!("memory of process {pid}"))
    };
    daemons(fabric.pid()).into_iter().map(of).sum()
}
