//! What the host's sockets of this node say about a port.

use dunix_guest_abi::network::is_local;
use dunix_linux::{sock_diag::SocketDiag, socket_options::avoid_pacing, transparent};
use dunix_wire::names::Listening;
use rustix::net::{AddressFamily, sockopt};
use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, BufRead, BufReader},
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
    os::fd::AsFd,
    sync::LazyLock,
};
use tokio::net::{TcpListener, TcpSocket};

/// What a port is of: each has ports of its own.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    /// TCP.
    Stream,
    /// UDP.
    Datagram,
}

/// Connections that may wait to be accepted on behalf of another node.
const BACKLOG: u32 = 1024;
/// Bytes of a line of `/proc/net/tcp`. Listening sockets come first there, and who reads no more than a line at
/// a time does not have the kernel look through its table of connections, which takes milliseconds.
const LINE_BYTES: usize = 150;
/// `TCP_LISTEN` in `/proc/net/tcp`.
const STATE_LISTEN: &str = "0A";

/// Listens on `address` in the place of a program on another node.
pub(crate) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket_for(address)?;
    socket.set_reuseaddr(true)?;
    // The mesh may have the same port at its own interface.
    socket.bind_device(Some(b"lo"))?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

pub(crate) fn socket_for(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if address.is_ipv6() && canonical(address).is_ipv4() {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    avoid_pacing(socket.as_fd());
    Ok(socket)
}

/// An address as a socket of IPv6 has it (ipv6(7)).
pub(crate) fn mapped(address: SocketAddr) -> SocketAddr {
    let IpAddr::V4(ip) = address.ip() else { return address };
    SocketAddr::new(ip.to_ipv6_mapped().into(), address.port())
}

/// The same whichever family its socket is of.
pub(crate) fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// Whether a socket of IPv6 is known to have this name of IPv4, and this peer.
pub(crate) fn is_mapped(own: SocketAddr, peer: SocketAddr) -> bool {
    own.is_ipv4()
        && SocketDiag::open()
            .is_ok_and(|it| it.family_at(own, Some(peer)) == Some(AddressFamily::INET6))
}

/// Binds a socket to its client's address, which may be another machine's.
pub(crate) fn bind_as(socket: &TcpSocket, client: SocketAddr) -> io::Result<()> {
    if !is_local(client.ip().to_canonical()) {
        transparent::allow(socket.as_fd(), client.is_ipv6())?;
    }
    socket.bind(client)
}

/// A port that is free at this moment for a socket with this address.
pub(crate) fn free_port(kind: Kind, address: SocketAddr) -> io::Result<u16> {
    let any = SocketAddr::new(address.ip(), 0);
    if kind == Kind::Datagram {
        return Ok(UdpSocket::bind(any)?.local_addr()?.port());
    }
    let socket = socket_for(address)?;
    socket.bind(any)?;
    Ok(socket.local_addr()?.port())
}

/// Makes of a random port one that no node's kernel gives to a client, which it does without asking who has it elsewhere. TCP needs
/// none: there connect(2) prefers even ports and bind(2) odd ones.
pub(crate) fn beyond_clients(port: u16) -> u16 {
    /// The end of `ip_local_port_range` in a new network namespace (ip(7)).
    const CLIENTS_LAST: u16 = 60999;
    u16::MAX - port % (u16::MAX - CLIENTS_LAST)
}

/// Tells whether any socket is bound to `port`: a bind(2) of ours would fail.
///
/// `SO_REUSEADDR` keeps connections in TIME_WAIT from counting; and also sockets that have it themselves and have yet to listen.
pub(crate) fn is_bound(kind: Kind, port: u16) -> bool {
    let is_idle =
        || kind == Kind::Stream && is_refused(kind, port, false) && SocketDiag::finds_idle(port);
    // In this order: such a one may begin to listen meanwhile.
    is_idle() || is_refused(kind, port, true)
}

fn is_refused(kind: Kind, port: u16, reuses: bool) -> bool {
    let try_bind = |address: SocketAddr| {
        if kind == Kind::Datagram {
            return UdpSocket::bind(address).map(drop);
        }
        let socket = socket_for(address)?;
        socket.set_reuseaddr(reuses)?;
        socket.bind(address)
    };
    let in_use = |ip: &str| {
        let Ok(ip) = ip.parse::<IpAddr>() else { return false };
        let bound = try_bind(SocketAddr::new(ip, port));
        matches!(bound, Err(error) if error.kind() == io::ErrorKind::AddrInUse)
    };
    in_use("0.0.0.0") || in_use("::")
}

/// Tells of the TCP socket of this node that listens where a connection to `address` arrives.
pub(crate) fn listening(address: SocketAddr) -> Option<Listening> {
    // Not every kernel can be asked so, and one that cannot says that it finds none.
    static CAN_BE_ASKED: LazyLock<bool> = LazyLock::new(|| {
        let Ok(known) = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)) else { return false };
        let is_found = |at| SocketDiag::open().is_ok_and(|it| it.family_at(at, None).is_some());
        known.local_addr().is_ok_and(is_found)
    });
    let Some(Ok(diag)) = CAN_BE_ASKED.then(SocketDiag::open) else {
        return is_listed(address).then(Listening::default);
    };
    let (family, is_full) = diag.listener_at(address)?;
    Some(Listening { is_mapped: address.is_ipv4() && family == AddressFamily::INET6, is_full })
}

/// By the kernel's tables. That takes much longer, and they do not show that a socket is for one interface or for IPv6 only.
fn is_listed(address: SocketAddr) -> bool {
    let reaches = |(ip, port): (IpAddr, u16)| {
        port == address.port()
            && (ip == address.ip() || ip.is_unspecified() && (ip.is_ipv6() || address.is_ipv4()))
    };
    ["/proc/self/net/tcp", "/proc/self/net/tcp6"].iter().any(|table| {
        let Ok(table) = File::open(table) else { return false };
        let lines = BufReader::with_capacity(LINE_BYTES, table).lines().map_while(Result::ok);
        lines.skip(1).map_while(|line| parse_listener(&line)).any(reaches)
    })
}

/// The ports that UDP sockets of this node are connected to (proc(5), `/proc/net/udp`).
pub(crate) fn ports_of_datagram_peers() -> BTreeSet<u16> {
    let port_of = |line: &str| {
        let (_, port) = line.split_ascii_whitespace().nth(2)?.split_once(':')?;
        u16::from_str_radix(port, 16).ok()
    };
    let tables = ["/proc/self/net/udp", "/proc/self/net/udp6"].map(std::fs::read_to_string);
    tables.iter().flatten().flat_map(|table| table.lines()).filter_map(port_of).collect()
}

/// Parses a line of `/proc/net/tcp` or `tcp6` (proc(5)) of a listening socket.
fn parse_listener(line: &str) -> Option<(IpAddr, u16)> {
    let mut fields = line.split_ascii_whitespace().skip(1);
    let (ip, port) = fields.next()?.split_once(':')?;
    if fields.nth(1)? != STATE_LISTEN {
        return None;
    }
    Some((parse_ip(ip)?, u16::from_str_radix(port, 16).ok()?))
}

/// The kernel prints addresses as 32-bit words in the machine's byte order.
fn parse_ip(hex: &str) -> Option<IpAddr> {
    let word = |index: usize| {
        let digits = hex.get(index * 8..index * 8 + 8)?;
        Some(u32::from_str_radix(digits, 16).ok()?.to_ne_bytes())
    };
    match hex.len() {
        8 => Some(IpAddr::from(word(0)?)),
        32 => {
            let mut octets = [0; 16];
            for (index, chunk) in octets.as_chunks_mut().0.iter_mut().enumerate() {
                *chunk = word(index)?;
            }
            Some(IpAddr::from(octets).to_canonical())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv6Addr;

    #[test]
    fn listeners_are_parsed_and_others_skipped() {
        let line = "   0: 0100007F:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000 0";
        assert_eq!(parse_listener(line), Some((Ipv4Addr::LOCALHOST.into(), 8080)));
        assert_eq!(parse_listener(&line.replace("0A", "01")), None);
        let six = "   0: 00000000000000000000000001000000:0050 0:0 0A 0 0";
        assert_eq!(parse_listener(six), Some((Ipv6Addr::LOCALHOST.into(), 80)));
    }

    #[test]
    fn the_hosts_tables_are_believed() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a loopback port");
        let address = listener.local_addr().expect("its address");
        assert!(is_listed(address));
        assert!(is_bound(Kind::Stream, address.port()));
        drop(listener);
        assert_eq!(listening(address), None);
        assert!(!is_bound(Kind::Stream, address.port()));
    }

    #[test]
    fn datagrams_have_ports_of_their_own() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a loopback port");
        let port = listener.local_addr().expect("its address").port();
        let receiver = UdpSocket::bind("[::1]:0").expect("a loopback port");
        let bound = receiver.local_addr().expect("its address").port();
        assert!(is_bound(Kind::Datagram, bound));
        assert!(port == bound || !is_bound(Kind::Datagram, port));
        drop(receiver);
        assert!(!is_bound(Kind::Datagram, bound));
    }

    #[test]
    fn a_wildcard_listener_takes_loopback_connections() {
        let listener = std::net::TcpListener::bind("0.0.0.0:0").expect("a port");
        let port = listener.local_addr().expect("its address").port();
        assert!(is_listed(SocketAddr::from(([127, 0, 0, 1], port))));
        assert_eq!(listening(SocketAddr::from((Ipv6Addr::LOCALHOST, port))), None);
    }
}
