//! What connects the nodes: the lab's own switch, or an interface or a port of the machine to other machines.
//!
//! Invariant: no interface on a machine's link is in a node's network, where guests could reach that link and be reached from it.

use crate::config::{LabConfig, Member};
use crate::error::LabError;
use crate::machine::{self, Lender};
use crate::networks;
use crate::switch::{NODE_INTERFACE, Switch};
use dunix_linux::rtnetlink::RouteSocket;
use rustix::io::Errno;
use std::net::TcpListener;
use std::os::fd::{AsFd, OwnedFd};
use std::process::Child;
use std::{fs, io};

/// What connects the nodes.
#[derive(Debug)]
pub(crate) enum Link {
    /// The lab's own switch.
    Switch(Switch),
    /// A network namespace with nothing but an interface beside one of the machine's.
    Interface(OwnedFd),
    /// The machine's own sockets; this one listens.
    Sockets(TcpListener),
}

impl Link {
    pub(crate) fn start(config: &LabConfig) -> Result<Link, LabError> {
        let Some(Member { node, interface }) = &config.member else {
            return Switch::start(config.impairment).map(Link::Switch);
        };
        if let Some(interface) = interface {
            return network_beside(interface).map(Link::Interface);
        }
        let port = node.port.unwrap_or(0);
        let listening = machine::listen(port).map(Link::Sockets);
        listening.map_err(LabError::step(format!("listen on port {port} of this machine")))
    }

    /// Connects a node, whose network namespace is given, with the others, unless it borrows its sockets.
    pub(crate) fn plug(&self, node: u32, network: &OwnedFd) -> Result<(), LabError> {
        match self {
            Link::Switch(switch) => switch.plug(node, network),
            Link::Interface(_) | Link::Sockets(_) => Ok(()),
        }
    }

    /// Where it borrows them from, if it does.
    pub(crate) fn lender(&self) -> io::Result<Option<Lender>> {
        Ok(match self {
            Link::Switch(_) => None,
            Link::Interface(network) => Some(Lender::Link(network.try_clone()?)),
            Link::Sockets(listener) => Some(Lender::Machine(listener.try_clone()?)),
        })
    }

    /// Takes a node's port up or down; a port that is down passes nothing either way.
    pub(crate) fn set_port(&self, node: u32, up: bool) -> Result<(), LabError> {
        match self {
            Link::Switch(switch) => switch.set_port(node, up),
            Link::Interface(_) | Link::Sockets(_) => {
                Err(LabError::Config("the node is plugged into no switch".into()))
            }
        }
    }

    /// The process that holds the link, if there is one.
    pub(crate) fn process(&self) -> Option<&Child> {
        match self {
            Link::Switch(switch) => Some(&switch.process),
            Link::Interface(_) | Link::Sockets(_) => None,
        }
    }

    pub(crate) fn process_mut(&mut self) -> Option<&mut Child> {
        match self {
            Link::Switch(switch) => Some(&mut switch.process),
            Link::Interface(_) | Link::Sockets(_) => None,
        }
    }
}

/// Makes a network namespace that is on the link of an interface of the machine.
fn network_beside(interface: &str) -> Result<OwnedFd, LabError> {
    let network = networks::make().map_err(LabError::step("make the network of the link"))?;
    let plug = || -> rustix::io::Result<()> {
        let route = RouteSocket::open()?;
        route.create_sibling(NODE_INTERFACE, route.index(interface)?, network.as_fd())
    };
    plug().map_err(|error| match error {
        Errno::NODEV => LabError::Config(format!("there is no interface {interface}")),
        Errno::INVAL => LabError::Config(format!("{interface} is no Ethernet interface; without --interface the node uses the machine's addresses")),
        Errno::BUSY => LabError::Config(format!("{interface} is taken; if it is a port of a bridge or a bond, name that")),
        Errno::OPNOTSUPP => LabError::Step {
            step: "plug the node in".into(),
            source: io::Error::other("the kernel has no macvlan (CONFIG_MACVLAN)"),
        },
        error => LabError::step(format!("plug the node into {interface}"))(error.into()),
    })?;
    networks::within(&network, bring_up).map_err(LabError::step("take the link up"))?;
    Ok(network)
}

/// Takes the interface up that the caller's network has on the link. Its link-local address is one by chance, and usable at once; no router gives it another.
pub(crate) fn bring_up() -> io::Result<()> {
    for scope in ["all", NODE_INTERFACE] {
        for option in ["accept_dad", "accept_ra"] {
            fs::write(format!("/proc/sys/net/ipv6/conf/{scope}/{option}"), "0")?;
        }
    }
    let route = RouteSocket::open()?;
    Ok(route.set_up(route.index(NODE_INTERFACE)?, true)?)
}
