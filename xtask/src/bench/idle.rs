//! What pipes and connections between two nodes take while nothing flows: memory and processor time of both daemons.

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

/// Streams of a program: fewer than 1,024 descriptors, or what it starts stays with it.
const STREAMS: u64 = 480;
/// Homes of the streams, by turns: a daemon has up to two descriptors for each of its own and one for each of the other's, and may have 20,000 only.
const NODES: [&str; 2] = ["n1", "n2"];
/// So many lead to the other node at least.
const COUNT: u64 = 10_000;
/// How long the daemons are watched, with the streams and without.
const WATCHED_FOR: Duration = Duration::from_secs(5);
/// Daemons look closely at a process until it has slept for a second, and for detours of a connection until 3.2 s after its move; later if there are many.
const SETTLED_AFTER: Duration = Duration::from_secs(8);
/// What is taken for no processor time, in ms a second.
const MS_MAX: f64 = 1.0;
/// What 10,000 streams may take, in KiB for each: 20 MiB together.
const KIB_MAX: f64 = 20.0 * 1024.0 / 10_000.0;

/// Makes streams of a [`Kind`] with a program on the next node, or one that is to move there; tells its node and PID. Each has carried a byte, but
/// for called pipes.
const HOLDER: &str = "
import os, socket, subprocess, sys
kind, count = sys.argv[1], int(sys.argv[2])
def start(code, ends):
    code = f'''import os, socket, sys; {code}
print(open('/proc/%d/status' % os.getpid()).read().split('Node:')[1].split()[0], flush=True); sys.stdin.readline()'''
    child = subprocess.Popen([sys.executable, '-c', code], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
        pass_fds=ends, env={**os.environ, 'DUNIX_PLACE': 'local' if kind == 'Moved' else 'spread'})
    for end in ends: os.close(end)
    return child
if kind in ('Tcp', 'Unix', 'Moved'):
    socket.setdefaulttimeout(60)
    family, name = (socket.AF_UNIX, f'{chr(0)}idle{os.getpid()}') if kind == 'Unix' else (socket.AF_INET, ('127.0.0.1', 0))
    server = socket.create_server(name, family=family, backlog=count)
    child = start(f'own = [socket.socket({int(family)}) for _ in range({count})]; [it.connect({server.getsockname()}) for it in own]; [it.send(bytes(1)) for it in own]', [])
    own = [server.accept()[0] for _ in range(count)]
    assert all(it.recv(1) for it in own)
else:
    reads, writes = zip(*(os.pipe() for _ in range(count)))
    child = start('pass', reads) if kind == 'Called' else start(f'[os.write(it, bytes(1)) for it in {writes}]', writes)
    assert kind == 'Called' or all(os.read(it, 1) for it in reads)
print(child.stdout.readline().split()[0].decode(), child.pid, flush=True)
sys.stdin.readline()
";

/// What a stream is; [`HOLDER`] knows these names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    /// A pipe whose reader makes calls at its home.
    Called,
    /// A pipe whose writer has a relay.
    Relayed,
    /// A connection over the fabric's loopback.
    Tcp,
    /// One of unix(7), whose client makes calls at the server's node.
    Unix,
    /// One of TCP that has followed its client, by a relay.
    Moved,
}

/// A program with its streams; dropped, it ends.
struct Holder(Child);

impl Holder {
    /// Starts it on a node; whether its streams lead to the other one.
    fn start(fabric: &Fabric, kind: Kind, home: &str, count: u64) -> Result<(Holder, bool)> {
        let (name, count) = (format!("{kind:?}"), count.to_string());
        let arguments = ["run", "--node", home, "--", "python3", "-c", HOLDER, &name, &count];
        let mut command: Command = fabric.dunix(&arguments);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let output = child.stdout.take().context("no output")?;
        let holder = Holder(child);
        let mut line = String::new();
        BufReader::new(output).read_line(&mut line)?;
        let told = line.trim().split_once(' ');
        let (node, pid) =
            told.with_context(|| format!("a program with {count} streams did not start"))?;
        if kind == Kind::Moved {
            let other = NODES[usize::from(home == NODES[0])];
            let moved = fabric.dunix(&["move", pid, other]).stdout(Stdio::null()).status()?;
            ensure!(moved.success(), "a program with {count} streams did not move");
        }
        Ok((holder, kind == Kind::Moved || node != home))
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        let _ = self.0.wait();
    }
}

pub(super) fn measure(binaries: &Path) -> Result<Vec<Ratio>> {
    let mut ratios = measure_kind(binaries, Kind::Called, "called pipes")?;
    ratios.extend(measure_kind(binaries, Kind::Relayed, "relayed pipes")?);
    ratios.extend(measure_kind(binaries, Kind::Tcp, "TCP connections")?);
    ratios.extend(measure_kind(binaries, Kind::Unix, "called Unix connections")?);
    ratios.extend(measure_kind(binaries, Kind::Moved, "moved connections")?);
    Ok(ratios)
}

/// Measures in a lab of its own: daemons keep what others have freed.
fn measure_kind(binaries: &Path, kind: Kind, name: &str) -> Result<Vec<Ratio>> {
    println!("\nidle {name} between nodes");
    let fabric = Fabric::start(binaries, "bench-idle", 2, &[])?;
    // What the first programs take is not the streams'.
    let _first = NODES
        .repeat(2)
        .into_iter()
        .map(|home| Holder::start(&fabric, kind, home, 1))
        .collect::<Result<Vec<_>>>()?;
    // What daemons give back when they come to rest would be taken off the figure.
    std::thread::sleep(SETTLED_AFTER);
    let sent_before = bytes_sent(&fabric)?;
    let (before, mut count, mut holders) = (memory_kib(&fabric)?, 0, Vec::new());
    while count < COUNT {
        ensure!(holders.len() as u64 * STREAMS < 4 * COUNT, "few {name} lead to the other node");
        let (holder, is_elsewhere) =
            Holder::start(&fabric, kind, NODES[holders.len() % 2], STREAMS)?;
        holders.push(holder);
        count += if is_elsewhere { STREAMS } else { 0 };
    }
    let sent = bytes_sent(&fabric)? - sent_before;
    ensure!(
        !matches!(kind, Kind::Relayed | Kind::Tcp) || sent >= count,
        "only {sent} bytes of {count} {name} have crossed"
    );
    let mut each = Series::new("memory of both daemons, each", "KiB");
    let with = ms_a_second(&fabric)?;
    // Now that they have come to rest.
    each.push(memory_kib(&fabric)?.saturating_sub(before) as f64 / count as f64);
    // Daemons look at each process, too: as many, with one each.
    let homes = NODES.into_iter().cycle().take(holders.len());
    drop(holders);
    let _few =
        homes.map(|home| Holder::start(&fabric, kind, home, 1)).collect::<Result<Vec<_>>>()?;
    let without = ms_a_second(&fabric)?;
    println!(
        "{each}\n  {count} {name}; ms of CPU time a second: {with:.1}, with the same programs but one each {without:.1}"
    );
    let share = each.median() / KIB_MAX;
    Ok(vec![
        Ratio::of(&format!("memory of 10,000 idle {name} / 20 MiB"), share).at_most(1.0),
        Ratio::of("ms of CPU time that they add to a second", with - without).at_most(MS_MAX),
    ])
}

/// What streams have carried from node to node.
fn bytes_sent(fabric: &Fabric) -> Result<u64> {
    let nodes = fabric.nodes()?;
    Ok(nodes.iter().filter_map(|node| node["traffic"]["stream_bytes_sent"].as_u64()).sum())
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
