//! The way from a node to other machines: slirp4netns(1), a network stack in user space that makes each connection of a guest
//! one of this machine's.
//!
//! ```text
//! guest ── tap0 in the node's network namespace ── slirp4netns ── sockets of this machine ── other machines
//! ```
//! Nothing of the machine's own network is changed for it, its loopback is not reached, and nobody outside reaches the node by it.

use crate::networks;
use crate::packets::Packets;
use crate::roles::{Role, start};
use dunix_guest_abi::network::OUTSIDE_INTERFACE;
use dunix_linux::rtnetlink::RouteSocket;
use rustix::io::{FdFlags, fcntl_setfd};
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::process::{Child, Command};
use std::time::Duration;

const PROGRAM: &str = "slirp4netns";
/// The node gets the hundredth of them, which is [the fabric's](dunix_guest_abi::network::FABRIC_ADDRESS).
const ADDRESSES: &str = "198.18.0.0/24";
/// One of them, which asks the name servers of this machine.
pub const NAME_SERVER: &str = "198.18.0.3";
/// The greatest that it takes: fewer frames for as many bytes.
const MTU: &str = "65520";
/// How long one may take to be ready.
const READY_WITHIN: Duration = Duration::from_secs(5);

/// The process that sees to a node's way.
#[derive(Debug)]
pub(crate) struct Outside {
    pub(crate) process: Child,
    socket: Packets,
}

impl Outside {
    /// Starts to connect a node, whose network namespace is given. `log` is for what goes wrong.
    pub(crate) fn start(network: &OwnedFd, log: OwnedFd) -> io::Result<Outside> {
        let (process, socket) = start(Role::Outside, Some(log))?;
        socket.send(&(), &[network.as_fd()])?;
        Ok(Outside { process, socket })
    }

    /// Waits until programs of the node reach other machines.
    ///
    /// # Errors
    /// They never will; the log has the reason.
    pub(crate) fn ready(&self) -> io::Result<()> {
        self.socket.receive_within(READY_WITHIN)
    }
}

/// Runs the program, and runs it again when it ends: new connections have their way then. Tells the owner when the first is ready.
pub(crate) fn run(owner: &Packets) -> io::Result<()> {
    let Some(((), descriptors)) = owner.receive()? else { return Ok(()) };
    let network = descriptors.first().ok_or(io::ErrorKind::InvalidInput)?;
    fcntl_setfd(network, FdFlags::empty())?;
    let mut program = start_program(network)?;
    owner.send(&(), &[])?;
    loop {
        let status = program.wait()?;
        eprintln!(
            "{PROGRAM} ended ({status}), and with it all connections to other machines; it is started again"
        );
        program = start_program(network)?;
    }
}

/// Starts the program, which ends with this process, and waits until it is ready.
fn start_program(network: &OwnedFd) -> io::Result<Child> {
    let (mut told, ready) = io::pipe()?;
    fcntl_setfd(&ready, FdFlags::empty())?;
    let mut program = Command::new("setpriv")
        .args(["--pdeathsig", "KILL", PROGRAM])
        .args(["--configure", "--disable-host-loopback", "--enable-sandbox", "--enable-seccomp"])
        .args(["--mtu", MTU, "--cidr", ADDRESSES, "--netns-type", "path"])
        .arg(format!("--ready-fd={}", ready.as_raw_fd()))
        .arg(format!("/proc/self/fd/{}", network.as_raw_fd()))
        .arg(OUTSIDE_INTERFACE)
        .spawn()?;
    drop(ready);
    if told.read(&mut [0])? == 0 {
        let status = program.wait()?;
        return Err(io::Error::other(format!("{PROGRAM} does not start ({status})")));
    }
    offer_multicast(network)?;
    Ok(program)
}

/// The program has cleared that flag of its interface, and of `lo`.
fn offer_multicast(network: &OwnedFd) -> io::Result<()> {
    networks::within(network, || {
        let route = RouteSocket::open()?;
        Ok(route.offer_multicast(route.index(OUTSIDE_INTERFACE)?)?)
    })
}
