//! What streams of the fabric are compared with: TCP, plain and with TLS, between the namespaces of two nodes.

use crate::{fabric::Fabric, interrupt};
use anyhow::{Context, Result};
use std::{
    fs,
    io::{BufRead, BufReader, Read},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// Of one stream.
pub(super) const BYTES: u64 = 1 << 30;
/// What sends and receives them, among the binaries.
pub(super) const PROGRAM: &str = "dunix-bench-peer";

/// What [`BYTES`] took.
pub(super) struct Run {
    pub(super) seconds: f64,
    /// Of both sides.
    pub(super) cpu_seconds: f64,
}

/// The plain streams' two ends, in the nodes' network namespaces.
pub(super) struct Peers {
    program: PathBuf,
    /// A process in each node's namespace.
    from: u32,
    to: u32,
    address: String,
}

impl Peers {
    pub(super) fn find(binaries: &Path, fabric: &Fabric) -> Result<Peers> {
        let nodes = fabric.nodes()?;
        // A node knows the addresses of the others, not its own.
        let address = nodes.iter().find_map(|node| {
            node["address"].as_str().filter(|address| !address.is_empty()).map(str::to_owned)
        });
        let address = address.context("no node has an address")?;
        let hex = hex_of(&address).with_context(|| format!("{address} is no address"))?;
        let (to, from): (Vec<u32>, Vec<u32>) =
            daemons(fabric.pid()).into_iter().partition(|pid| has_address(*pid, &hex));
        let (from, to) = from.first().zip(to.first()).context("the nodes are not found")?;
        let program = binaries.join(PROGRAM);
        Ok(Peers { program, from: *from, to: *to, address })
    }

    /// A program's command where streams begin.
    pub(super) fn here(&self, program: &str) -> Command {
        within(self.from, Path::new(program))
    }

    /// The same where they end.
    pub(super) fn there(&self, program: &str) -> Command {
        within(self.to, Path::new(program))
    }

    /// Where they end, with the interface.
    pub(super) fn address(&self) -> String {
        self.address.clone()
    }

    /// Sends [`BYTES`] once, by `tcp` or `tls`.
    pub(super) fn run(&self, kind: &str) -> Result<Run> {
        self.send("send", kind)
    }

    /// The same from a pipe and into one.
    pub(super) fn relay(&self, kind: &str) -> Result<Run> {
        self.send("relay", kind)
    }

    /// The same without splice(2) into the second.
    pub(super) fn copy(&self, kind: &str) -> Result<Run> {
        self.send("copy", kind)
    }

    /// Sends as much into fresh memory.
    pub(super) fn keep(&self, kind: &str) -> Result<Run> {
        self.send("keep", kind)
    }

    fn send(&self, how: &str, kind: &str) -> Result<Run> {
        let [from, to] = [self.from, self.to].map(|pid| within(pid, &self.program));
        let address = self.address.split('%').next().unwrap_or_default();
        transfer((from, to), [how, kind, address])
    }
}

/// Has [`BYTES`] sent from one `dunix-bench-peer` to another; the words are the sender's first arguments.
pub(super) fn transfer((mut from, mut to): (Command, Command), words: [&str; 3]) -> Result<Run> {
    let mut server = to.args(["serve", words[1]]).stdout(Stdio::piped()).spawn()?;
    let mut output = BufReader::new(server.stdout.take().context("no output")?);
    let mut line = String::new();
    output.read_line(&mut line)?;
    let said: Vec<&str> = line.split_whitespace().collect();
    let (port, certificate) = said.split_first().context("the peer did not start")?;
    from.args(words).arg(port).arg(BYTES.to_string()).args(certificate);
    let sent = interrupt::output(&mut from);
    if sent.is_err() {
        // It would wait for ever.
        let _ = server.kill();
    }
    let mut received = String::new();
    output.read_to_string(&mut received)?;
    server.wait()?;
    let (sender, receiver) = (figures(&String::from_utf8(sent?)?)?, figures(&received)?);
    Ok(Run { seconds: sender.0, cpu_seconds: sender.1 + receiver.1 })
}

/// A program's command in the network namespace of a process.
fn within(pid: u32, program: &Path) -> Command {
    let mut command = Command::new("nsenter");
    command.args(["--net", "--target", &pid.to_string()]).arg(program).stdin(Stdio::null());
    command
}

fn figures(text: &str) -> Result<(f64, f64)> {
    let (seconds, cpu) = text.trim().split_once(' ').context("the peer printed no figures")?;
    Ok((seconds.parse()?, cpu.parse()?))
}

/// An address as `/proc/net/if_inet6` writes it.
fn hex_of(address: &str) -> Option<String> {
    let address: std::net::Ipv6Addr = address.split('%').next()?.parse().ok()?;
    Some(address.octets().iter().map(|byte| format!("{byte:02x}")).collect())
}

fn has_address(pid: u32, hex: &str) -> bool {
    let list = fs::read_to_string(format!("/proc/{pid}/net/if_inet6")).unwrap_or_default();
    list.lines().any(|line| line.starts_with(hex))
}

/// Host PIDs of the lab's daemons.
pub(super) fn daemons(lab: u32) -> Vec<u32> {
    let mut found = vec![lab];
    let mut next = 0;
    while let Some(pid) = found.get(next).copied() {
        next += 1;
        for task in fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
            let children = fs::read_to_string(task.path().join("children")).unwrap_or_default();
            found.extend(children.split_whitespace().filter_map(|child| child.parse::<u32>().ok()));
        }
    }
    found.retain(|pid| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        line.split(|byte| *byte == 0).any(|argument| argument == b"--daemon")
    });
    found
}
