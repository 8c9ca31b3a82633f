//! What connects the nodes: the lab's own switch, or an interface or a port of the machine to other machines.

use crate::config::{LabConfig, Member};
use crate::error::LabError;
use crate::machine;
use crate::switch::{NODE_INTERFACE, Switch};
use dunix_linux::rtnetlink::RouteSocket;
use rustix::io::Errno;
use std::io;
use std::net::TcpListener;
use std::os::fd::{AsFd, OwnedFd};
use std::process::Child;

/// What connects the nodes.
#[derive(Debug)]
pub(crate) enum Link {
    /// The lab's own switch.
    Switch(Switch),
    /// This interface of the machine.
    Interface(String),
    /// The machine's own sockets; this one listens.
    Sockets(TcpListener),
}

impl Link {
    pub(crate) fn start(config: &LabConfig) -> Result<Link, LabError> {
        let Some(Member { node, interface }) = &config.member else {
            return Switch::start(config.impairment).map(Link::Switch);
        };
        if let Some(interface) = interface {
            return Ok(Link::Interface(interface.clone()));
        }
        let port = node.port.unwrap_or(0);
        let listening = machine::listen(port).map(Link::Sockets);
        listening.map_err(LabError::step(format!("listen on port {port} of this machine")))
    }

    /// Connects a node, whose network namespace is given, with the others.
    pub(crate) fn plug(&self, node: u32, network: &OwnedFd) -> Result<(), LabError> {
        let interface = match self {
            Link::Switch(switch) => return switch.plug(node, network),
            Link::Interface(name) => name,
            Link::Sockets(_) => return Ok(()),
        };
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
