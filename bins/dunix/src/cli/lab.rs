//! The command for throw-away fabrics.

use clap::{Args, ValueEnum};
use dunix_lab::{Grant, NODES_MAX};
use dunix_wire::processes::processor::Baseline;
use std::{ffi::OsString, ops::RangeInclusive, time::Duration};

/// Build a throw-away fabric on this machine and run a program in it
///
/// Each node gets namespaces, a network link, a control group and a keeper of its own. Without a
/// program the lab stays until interrupted. Leaves nothing behind.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  dunix lab --nodes 3 -- bash                    a shell in a fabric of three nodes
  dunix lab --nodes 3 --spread -- make -j6
  dunix lab --nodes 3 --name demo                keep it until ^C; then: dunix --fabric demo ps
  dunix lab --latency 1ms --loss 0.1% -- bash    as on a network that is not so good
  dunix lab --storm 50ms --seed 7 -- make -j4    while everything is being moved

Programs in the lab may use dunix ps, nodes, top, explain, move, kill and run; commands that are for
the machine, such as drain and logs, need a second terminal.

At its end a storm reports on standard error which moves were asked for, done, and refused for which
reason. It does not change the exit status. Without a program it also says when it has begun: what
is run earlier is not moved at first.")]
pub struct LabArgs {
    /// Number of nodes
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=i64::from(NODES_MAX)))]
    pub nodes: u32,
    /// Name of the fabric [default: that of --fabric; else lab, or lab2, lab3, ... if taken]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Place every exec, and forked workers, on the next node in turn
    #[arg(long)]
    pub spread: bool,
    /// CPUs that each node may use, its daemon counted, such as 0.5
    #[arg(long, value_name = "F")]
    pub cpus_per_node: Option<f64>,
    /// Memory that each node's programs may use, such as 512M
    #[arg(long, value_name = "SIZE", value_parser = super::size)]
    pub memory_per_node: Option<u64>,
    /// Show programs no more of the processors than this, such as x86-64-v2; see dunix-node(1)
    #[arg(long, value_name = "LEVEL[,FEATURE...]")]
    pub baseline: Option<Baseline>,
    /// Where the tree comes from
    #[arg(long, value_name = "ROOT", value_enum, default_value_t = LabRoot::Cow)]
    pub root: LabRoot,
    /// Let programs reach other machines, as those of this machine do (needs slirp4netns)
    #[arg(long)]
    pub outside: bool,
    /// Let nodes speak without encryption once they have proved who they are; see dunix-node(1)
    #[arg(long)]
    pub trust_link: bool,
    /// Let programs use a device of this machine, on all nodes or on one, such as n2:/dev/kvm; see dunix-node(1)
    #[arg(long, value_name = "[NODE:]PATH", value_parser = grant)]
    pub device: Vec<Grant>,
    /// Let the members of this group of the machine use the fabric, each as himself; see dunix-node(1)
    #[arg(long, value_name = "GROUP", value_parser = super::group)]
    pub group: Option<u32>,
    /// How long a frame takes from node to node, one way, such as 200us or 5ms
    #[arg(long, value_name = "T", value_parser = latency)]
    pub latency: Option<Duration>,
    /// Share of frames that the link loses, such as 0.01 or 1%
    #[arg(long, value_name = "P", value_parser = share)]
    pub loss: Option<f64>,
    /// Move every process to another node again and again, each after T on average (such as 50ms)
    #[arg(long, value_name = "T", value_parser = short_time)]
    pub storm: Option<Duration>,
    /// What the storm's choices follow from [default: another one each time, in the report]
    #[arg(long, value_name = "S", requires = "storm")]
    pub seed: Option<u64>,
    /// Print the storm's report as JSON, in one line
    #[arg(long, requires = "storm")]
    pub json: bool,
    /// Program to run in the fabric; the lab ends with it
    #[arg(trailing_var_arg = true, value_name = "CMD")]
    pub command: Vec<OsString>,
}

/// Where a lab's tree comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum LabRoot {
    /// What an unprivileged user of this machine can read; changes are kept apart and thrown away
    Cow,
    /// This machine's root file system, without those mounted on it, read as its root reads it and
    /// without FUSE; changes are kept apart and thrown away. For one node only
    Host,
}

/// A time with its unit, between a millisecond and a minute.
fn short_time(text: &str) -> Result<Duration, String> {
    let wrong = "expected a time between 1ms and 60s, such as 50ms or 0.5s";
    time(text, 0.001..=60.0).ok_or_else(|| wrong.to_owned())
}

/// One that leaves nodes the time to greet each other.
fn latency(text: &str) -> Result<Duration, String> {
    let wrong = "expected a time of 250ms at most, such as 200us or 5ms";
    time(text, 0.0..=0.25).ok_or_else(|| wrong.to_owned())
}

fn time(text: &str, seconds: RangeInclusive<f64>) -> Option<Duration> {
    let units = [("us", 1e6), ("ms", 1e3), ("s", 1.0)];
    let parsed = units.iter().find_map(|(unit, in_a_second)| {
        let number: f64 = text.strip_suffix(unit)?.trim_end().parse().ok()?;
        Some(number / in_a_second)
    });
    parsed.filter(|parsed| seconds.contains(parsed)).map(Duration::from_secs_f64)
}

fn share(text: &str) -> Result<f64, String> {
    let (number, whole) = text.strip_suffix('%').map_or((text, 1.0), |number| (number, 100.0));
    let number = number.parse::<f64>().map_err(|_| "expected a share, such as 0.01 or 1%")?;
    Ok(number / whole)
}

fn grant(text: &str) -> Result<Grant, String> {
    let Some((node, path)) = text.split_once(':').filter(|(node, _)| !node.contains('/')) else {
        return Ok(Grant { node: None, path: text.into() });
    };
    let number = node.trim_prefix('n').parse();
    let number = number.map_err(|_| format!("{node:?} is no node, such as n2"))?;
    Ok(Grant { node: Some(number), path: path.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_units() {
        assert_eq!(short_time("50ms"), Ok(Duration::from_millis(50)));
        assert_eq!(short_time("0.5s"), Ok(Duration::from_millis(500)));
        assert_eq!(latency("200us"), Ok(Duration::from_micros(200)));
        assert!(latency("1s").is_err() && share("1%") == share("0.01"));
        for wrong in ["50", "0ms", "-1s", "61s", "NaNs", "ms", "5 minutes"] {
            assert!(short_time(wrong).is_err(), "{wrong}");
        }
    }
}
