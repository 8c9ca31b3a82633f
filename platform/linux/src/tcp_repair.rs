//! Connections of TCP within one kernel that have given names and no handshake (`TCP_REPAIR`): a listener may have the port, or none.

use crate::Result;
use crate::capabilities::{self, CapabilitySet};
use crate::socket_options::set_plain;
use libc::{IPPROTO_TCP, TCP_REPAIR, TCP_REPAIR_OPTIONS};
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, connect, socket_with, sockopt};
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};

/// What a handshake on loopback agrees on, as `struct tcp_repair_opt`: size of segments, scales of both windows, selective acknowledgements, and
/// timestamps, without which the names could not be had again for a minute after the close.
const AGREED: [[u32; 2]; 4] = [[2, 65495], [3, 0x7_0007], [4, 0], [8, 0]];

/// Makes two sockets that are connected to each other; given are each one's own name and its peer's. They have `SO_REUSEADDR`, so as to be in no
/// listener's way.
///
/// # Errors
/// `EPERM` without `CAP_NET_ADMIN`; `EADDRNOTAVAIL` if there is such a connection, or an address is not this machine's.
pub fn pair(names: [[SocketAddr; 2]; 2]) -> Result<[OwnedFd; 2]> {
    capabilities::with(CapabilitySet::NET_ADMIN, || {
        let ends = [silent_end(names[0])?, silent_end(names[1])?];
        for end in &ends {
            // It asks its peer for the window now.
            set_repair(end, false)?;
            sockopt::set_socket_reuseaddr(end, true)?;
        }
        Ok(ends)
    })
}

/// Both directions begin at sequence number 0.
fn silent_end([own, peer]: [SocketAddr; 2]) -> Result<OwnedFd> {
    let family = if own.is_ipv6() { AddressFamily::INET6 } else { AddressFamily::INET };
    let socket = socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    set_repair(&socket, true)?;
    bind(&socket, &own)?;
    connect(&socket, &peer)?;
    let agreed: Vec<u8> = AGREED.into_iter().flatten().flat_map(u32::to_ne_bytes).collect();
    set_plain(socket.as_fd(), (IPPROTO_TCP, TCP_REPAIR_OPTIONS), &agreed)?;
    Ok(socket)
}

fn set_repair(socket: &OwnedFd, is_on: bool) -> Result<()> {
    set_plain(socket.as_fd(), (IPPROTO_TCP, TCP_REPAIR), &i32::from(is_on).to_ne_bytes())
}
