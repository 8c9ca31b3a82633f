//! `dunix node`: this machine as a node of a fabric; inside of it, the node's keeper and daemon.

mod fence;
mod standby;

use super::lab::{Readiness, host, open_door, readiness, report_end, signal_status, supervise};
use super::{EXIT_DUNIX, Failure, init, runtime};
use crate::{
    admin::{client, discovery::Fabric},
    cli::{NodeArgs, NodePlaceArgs},
    keeper, node,
};
use dunix_lab::{
    Grant, LINK_NETWORK, Lab, LabConfig, LabEnd, LabError, Member, NodeConfig, NodeHandle,
    files_directory,
};
use dunix_linux::signal::{take_signal, termination_signals};
use dunix_wire::processes::processor::{Baseline, Processor};
use sd_notify::NotifyState;
use standby::Standby;
use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::ops::ControlFlow;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// The port of machines whose nodes are not on one link.
const PORT: u16 = 4747;
/// More nodes are only counted in a message.
const NAMED_MAX: usize = 8;

/// Runs until the node ends.
pub fn run(args: &NodeArgs) -> ExitCode {
    match &args.file {
        _ if args.daemon => node::run_daemon(),
        Some(file) => match be_node(file, &args.place) {
            Ok(status) => ExitCode::from(status),
            Err(error) => {
                say!("dunix: {error}");
                ExitCode::from(EXIT_DUNIX)
            }
        },
        None => keeper::run(),
    }
}

/// A daemon that crashes sooner than this after its start does not do so by chance.
const UP_AT_LEAST: Duration = Duration::from_secs(10);
/// So often in a row it is started again all the same.
const EARLY_CRASHES_MAX: u32 = 5;
/// So often in a row a node is started again that has crashed or was cut off before it was up.
const FAILED_STARTS_MAX: u32 = 5;

/// Is the node, and is it again whenever the others have taken it for dead, or its daemon has crashed.
pub(super) fn be_node(file: &Path, args: &NodePlaceArgs) -> Result<u8, LabError> {
    let mut node: NodeConfig = init::read(file, "node's file")?;
    let of_file = node.baseline.as_deref().map(str::parse::<Baseline>).transpose();
    let of_file =
        of_file.map_err(|error| LabError::Config(format!("{}: {error}", file.display())))?;
    let baseline = args.baseline.or(of_file);
    baseline.into_iter().try_for_each(check_baseline)?;
    node.baseline = baseline.map(|baseline| baseline.to_string());
    node.machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let is_first = node.node == node.authority;
    node.store = args.store.as_deref().filter(|_| is_first).map(standby::find_store).transpose()?;
    node.durable = is_first && (args.durable || node.store.is_some());
    let place = match &args.interface {
        Some(interface) => {
            node.port = None;
            interface.clone()
        }
        None => {
            let port = args.port.or(node.port).unwrap_or(PORT);
            node.port = Some(port);
            node.peers = peers(&node, &args.peer)?;
            format!("port {port}")
        }
    };
    let (name, fabric) = (node.name.clone(), node.fabric.clone());
    let hint = if std::io::stderr().is_terminal() { "; ^C ends it" } else { "" };
    let mut up = format!("node {name} of fabric {fabric} is up at {place}{hint}");
    if is_first {
        let kept = node.store.clone().map_or_else(|| files_directory(&fabric), PathBuf::from);
        up += &format!("\nthe fabric's files are kept in {}", kept.display());
    }
    let standby =
        node.store.as_deref().map(|store| Standby::new(&node, store, args.fence.as_deref()));
    let mut standby = standby.transpose()?;
    let mut config = LabConfig::of_member(Member { node, interface: args.interface.clone() });
    (config.cpus_per_node, config.memory_per_node) = (args.cpus, args.memory);
    config.outside = args.outside;
    config.trusted = args.trust_network.iter().map(ToString::to_string).collect();
    config.trusted.extend(args.trust_link.then(|| LINK_NETWORK.to_owned()));
    config.devices =
        args.device.iter().map(|path| Grant { node: None, path: path.clone() }).collect();
    if standby.is_some() {
        Lab::rehearse(&config)?;
    }
    let (mut early_crashes, mut failed_starts, mut yields) = (0, 0, false);
    loop {
        if let Some(standby) = &mut standby
            && let ControlFlow::Break(status) = standby.await_turn(yields)?
        {
            return Ok(status);
        }
        let started = Instant::now();
        let ended = run_until_ended(&config, args.group, &up);
        let own_end = match &ended {
            // Not if somebody ended it just then: the other nodes end, too, and their ends cut it off.
            Ok((EXIT_DUNIX, Some(LabEnd { status, .. }))) | Err(LabError::Node { status, .. }) => {
                status.and_then(|status| u8::try_from(status).ok())
            }
            _ => None,
        };
        yields = own_end == Some(node::EXIT_YIELDS);
        let has_crashed = yields || own_end == Some(node::EXIT_CRASHED);
        let was_cut_off = own_end == Some(node::EXIT_CUT_OFF);
        // Its next life is asked the same again.
        config.fault = None;
        if let Err(error) = &ended
            && (has_crashed || was_cut_off)
            && failed_starts < FAILED_STARTS_MAX
        {
            failed_starts += 1;
            say!("dunix: {error}\n{name} starts again ...");
            continue;
        }
        failed_starts = 0;
        match ended? {
            _ if was_cut_off => {
                say!(
                    "{name} was cut off from fabric {fabric}: what ran here is dead; it comes back ..."
                );
            }
            (_, Some(end)) if has_crashed && early_crashes < EARLY_CRASHES_MAX => {
                // A cable may come and go for any time.
                let is_early = !yields && started.elapsed() < UP_AT_LEAST;
                early_crashes = if is_early { early_crashes + 1 } else { 0 };
                report_end("node", &end);
                say!("what ran on {name} is dead; it comes back ...");
            }
            (status, end) => {
                end.inspect(|end| report_end("node", end));
                return Ok(status);
            }
        }
    }
}

/// Fails unless this machine has all of a baseline.
pub(super) fn check_baseline(baseline: Baseline) -> Result<(), LabError> {
    let own = Processor::of(dunix_linux::cpuid);
    let Some(what) = own.lacks(&baseline.needs(&own)) else { return Ok(()) };
    let most = baseline.common(Baseline::of(&own));
    let hint = format!("what they have of it is --baseline {most}");
    Err(LabError::Config(format!("this machine's processors lack {what} of the baseline; {hint}")))
}

/// Starts the node, says what it waits for and then that it is `up`, and waits for a signal or the end. Returns the exit status, and why it
/// ended if it did by itself.
fn run_until_ended(
    config: &LabConfig,
    group: Option<u32>,
    up: &str,
) -> Result<(u8, Option<LabEnd>), LabError> {
    let signals = termination_signals().map_err(|error| host("block signals", error.into()))?;
    let (mut caught, mut said) = (None, BTreeSet::new());
    let started = Lab::start(config, &mut |node| {
        caught = take_signal(signals.as_fd()).unwrap_or(None);
        if caught.is_some() {
            return Err(LabError::Abandoned);
        }
        let readiness = readiness(node)?;
        if let Readiness::Waits(why) = &readiness
            && said.insert(why.clone())
        {
            say!("{why}");
            tell_manager(&[NotifyState::Status(why)]);
        }
        Ok(matches!(readiness, Readiness::Ready))
    });
    let lab = match (started, caught) {
        (Err(LabError::Abandoned), Some(signal)) => {
            return Ok((signal_status(signal).shell_code(), None));
        }
        (started, _) => started?,
    };
    let _door = group.map(|group| open_door(&lab, group)).transpose()?;
    say!("{up}");
    tell_manager(&[NotifyState::Ready, NotifyState::Status(up.lines().next().unwrap_or_default())]);
    let status = supervise(&lab, &signals, None)?;
    if lab.ended().is_none() {
        lab.nodes().iter().for_each(rest);
    }
    Ok((status.shell_code(), lab.shutdown()))
}

/// Tells the manager of services that has started this process, if one has (sd_notify(3)).
fn tell_manager(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        say!("dunix: the manager of services is not told: {error}");
    }
}

/// Lets a node that is about to be ended have others wait for it, if they need it.
fn rest(node: &NodeHandle) {
    let fabric = Fabric { name: String::new(), sockets: vec![node.socket.clone()] };
    let Ok(runtime) = runtime() else { return };
    match runtime.block_on(client::rest(&fabric)) {
        Ok(others) if others.is_empty() => {}
        Ok(others) => {
            let names: Vec<&str> = others.iter().map(|node| node.name.as_str()).collect();
            let who = if names.len() > NAMED_MAX {
                format!("{} nodes", names.len())
            } else {
                names.join(", ")
            };
            say!(
                "what runs on {who} needs this node's files, and waits for half an hour until it is back"
            );
        }
        Err(error) => {
            let Failure { message, .. } = error.into();
            say!("dunix: the other nodes do not wait for this one: {message}");
        }
    }
}

/// Addresses of machines with other nodes, from the node's file and the command line.
fn peers(node: &NodeConfig, given: &[String]) -> Result<Vec<String>, LabError> {
    let all = node.peers.iter().chain(given);
    let found = all.map(|peer| resolve(peer, PORT)).collect::<Result<Vec<_>, _>>()?.concat();
    if found.is_empty() && node.node != node.authority {
        let name = &node.name;
        return Err(LabError::Config(format!(
            "where are the others? `dunix node {name}.json --peer ADDRESS` asks a machine with a node, \
             `--interface NAME` finds those on one link"
        )));
    }
    Ok(found.iter().map(SocketAddr::to_string).collect())
}

/// Reads `ADDRESS` or `ADDRESS:PORT`; an address is a number or a name.
pub(super) fn resolve(peer: &str, port: u16) -> Result<Vec<SocketAddr>, LabError> {
    let number = peer.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    if let Ok(address) = number {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let has_port = peer.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let found = if has_port { peer.to_socket_addrs() } else { (peer, port).to_socket_addrs() };
    found.map(Iterator::collect).map_err(|error| LabError::Config(format!("{peer}: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_have_a_port_or_the_usual_one() {
        let read = |peer| {
            resolve(peer, PORT).unwrap().iter().map(SocketAddr::to_string).collect::<Vec<_>>()
        };
        assert_eq!(read("192.0.2.1"), ["192.0.2.1:4747"]);
        assert_eq!(read("192.0.2.1:5000"), ["192.0.2.1:5000"]);
        assert_eq!(read("2001:db8::1"), ["[2001:db8::1]:4747"]);
        assert_eq!(read("[2001:db8::1]"), ["[2001:db8::1]:4747"]);
        assert_eq!(read("[2001:db8::1]:5000"), ["[2001:db8::1]:5000"]);
        assert!(resolve("no such name", PORT).unwrap_err().to_string().contains("no such name: "));
    }
}
