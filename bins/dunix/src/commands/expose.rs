//! `dunix expose`: ports of this machine that lead into the fabric.
//!
//! The sockets are made here, where the machine's network is, and handed to a node; this process says how long they are open.

use super::Failure;
use crate::{
    admin::{client, discovery::Fabric},
    cli::{ExposeArgs, Exposure},
};
use rustix::io::Errno;
use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket},
    os::fd::{AsFd, OwnedFd},
};
use tokio::task::JoinSet;

/// Runs until interrupted, or until the fabric ends.
pub async fn run(fabric: &Fabric, args: &ExposeArgs) -> Result<(), Failure> {
    let mut open = JoinSet::new();
    for &Exposure { outside, inside, is_udp } in &args.ports {
        let listener = if is_udp {
            bind(args.address, outside, |at| UdpSocket::bind(at).map(OwnedFd::from))
        } else {
            bind(args.address, outside, |at| TcpListener::bind(at).map(OwnedFd::from))
        };
        let listener = listener
            .map_err(|error| Failure::failed(format!("port {outside} of this machine: {error}")))?;
        let exposed = client::expose(fabric, inside, listener.as_fd()).await?;
        let (kind, name) = (if is_udp { "/udp" } else { "" }, &fabric.name);
        say!("port {outside}{kind} leads to port {inside} of fabric {name}; ^C ends it");
        open.spawn(exposed.ended());
    }
    match open.join_next().await {
        Some(Ok(error)) => Err(error.into()),
        // A task that panicked took the process with it.
        _ => Ok(()),
    }
}

/// Binds to an address, or to all that the machine has.
fn bind(
    address: Option<IpAddr>,
    port: u16,
    bind: impl Fn(SocketAddr) -> io::Result<OwnedFd>,
) -> io::Result<OwnedFd> {
    let any = IpAddr::from(Ipv6Addr::UNSPECIFIED);
    match bind(SocketAddr::new(address.unwrap_or(any), port)) {
        Err(error)
            if address.is_none() && Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT) =>
        {
            bind(SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)))
        }
        bound => bound,
    }
}
