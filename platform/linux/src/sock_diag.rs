//! What the kernel tells of sockets by sock_diag(7): who the peer of one of unix(7) is, and which of TCP has an address.

use crate::rtnetlink::{Request, acknowledged};
use crate::{Errno, Result};
use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};
use std::net::SocketAddr;
use std::ops::Range;
use std::os::fd::OwnedFd;

/// A socket's state as its kernel has it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PairedSocket {
    /// The number (`st_ino`) of its peer; 0: that has been closed.
    pub peer: u32,
    /// Bytes that wait to be read.
    pub queued: u32,
    /// It reads nothing more.
    pub is_read_shut: bool,
    /// It writes nothing more.
    pub is_write_shut: bool,
    /// It is bound to a name.
    pub has_name: bool,
}

/// Asks about sockets of the network namespace in which it was opened.
#[derive(Debug)]
pub struct SocketDiag(OwnedFd);

/// `struct nlmsghdr`
const HEADER_BYTES: usize = 16;
/// `struct unix_diag_msg`: family, type, state, padding, number, cookie.
const MESSAGE_BYTES: usize = 16;
/// `SOCK_DIAG_BY_FAMILY`
const BY_FAMILY: u16 = 20;
/// `UNIX_DIAG_NAME`, `_PEER`, `_RQLEN`, `_SHUTDOWN`
const NAME: u16 = 0;
const PEER: u16 = 2;
const QUEUE: u16 = 4;
const SHUTDOWN: u16 = 6;
/// All states, or no cookie.
const ANY: [u8; 4] = [0xff; 4];
/// `SOCK_DGRAM`
const DATAGRAM: u8 = 2;
/// `IPPROTO_TCP`
const TCP: u8 = 6;
/// `struct inet_diag_msg`: family, state and two more bytes; two ports and two addresses; interface, cookie and a time; both queues; two more words.
type InternetSocket = [u8; 72];
const PORT: Range<usize> = 4..6;
const OWN_IP: Range<usize> = 8..24;
const QUEUES: usize = 56;

impl SocketDiag {
    /// # Errors
    /// What socket(2) reports.
    pub fn open() -> Result<SocketDiag> {
        let flags = SocketFlags::CLOEXEC;
        let protocol = Some(netlink::SOCK_DIAG);
        Ok(SocketDiag(socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, protocol)?))
    }

    /// How a socket, given by its number, stands to its peer; none if it had none at any time, or has one that nobody has accepted yet.
    ///
    /// # Errors
    /// `ENOENT` if there is no such socket of unix(7) in the namespace; what the kernel reports that lacks this (`CONFIG_UNIX_DIAG`).
    pub fn look(&self, number: u32) -> Result<Option<PairedSocket>> {
        read(&self.ask_about(number, 1 << NAME | 1 << PEER | 1 << QUEUE)?)
    }

    /// The argument of listen(2) of such a socket that listens.
    #[must_use]
    pub fn backlog(&self, number: u32) -> Option<i32> {
        /// In the first attribute, behind its header and the length of the queue.
        const AT: usize = HEADER_BYTES + MESSAGE_BYTES + 8;
        let answer = self.ask_about(number, 1 << QUEUE).ok()?;
        read(&answer).ok()?;
        Some(i32::from_ne_bytes(*answer.get(AT..)?.first_chunk()?))
    }

    fn ask_about(&self, number: u32, shown: u32) -> Result<Vec<u8>> {
        let family = AddressFamily::UNIX.as_raw().to_ne_bytes()[0];
        let mut request = Request::with_flags(BY_FAMILY, libc::NLM_F_REQUEST);
        request.message.extend([family, 0, 0, 0]);
        let words = [ANY, number.to_ne_bytes(), shown.to_ne_bytes(), ANY, ANY];
        request.message.extend(words.as_flattened());
        request.ask(&self.0)
    }

    /// The family of the socket of TCP that gets what a peer sends to an address of loopback; without a peer, of the listener. A kernel without
    /// `CONFIG_INET_DIAG` finds none.
    #[must_use]
    pub fn family_at(&self, own: SocketAddr, peer: Option<SocketAddr>) -> Option<AddressFamily> {
        self.socket_at(own, peer).map(|found| AddressFamily::from_raw(found[0].into()))
    }

    /// The same of a listener, and whether its queue is full; if several share the address (`SO_REUSEPORT`), whether all are.
    #[must_use]
    pub fn listener_at(&self, own: SocketAddr) -> Option<(AddressFamily, bool)> {
        let found = self.socket_at(own, None)?;
        let is_full = is_full(&found) && are_all_full(&found);
        Some((AddressFamily::from_raw(found[0].into()), is_full))
    }

    fn socket_at(&self, own: SocketAddr, peer: Option<SocketAddr>) -> Option<InternetSocket> {
        /// The number of that interface, in every namespace.
        const LOOPBACK: [u8; 4] = 1_u32.to_ne_bytes();
        let family = if own.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        // `struct inet_diag_req_v2`. A connection from nowhere is looked up as its first packet would be.
        let mut request = Request::with_flags(BY_FAMILY, libc::NLM_F_REQUEST);
        let head = [family.as_raw().to_ne_bytes()[0], TCP, 0, 0];
        let (own, peer) = (port_and_ip(own), peer.map(port_and_ip).unwrap_or_default());
        let parts: [&[u8]; 9] =
            [&head, &ANY, &own.0, &peer.0, &own.1, &peer.1, &LOOPBACK, &ANY, &ANY];
        request.message.extend(parts.concat());
        sockets_in(&request.ask(&self.0).ok()?).next()
    }

    /// Whether a socket of TCP is bound to a port, and neither listens nor is connected. A kernel before Linux 6.8 finds none.
    #[must_use]
    pub fn finds_idle(port: u16) -> bool {
        /// `TCP_BOUND_INACTIVE`, in a set of states.
        const IDLE: u32 = 1 << 13;
        /// `INET_DIAG_REQ_BYTECODE`, and `INET_DIAG_BC_S_EQ`.
        const FILTER: u16 = 1;
        const HAS_PORT: u8 = 11;
        [AddressFamily::INET, AddressFamily::INET6].into_iter().any(|family| {
            let mut request =
                Request::with_flags(BY_FAMILY, libc::NLM_F_REQUEST | libc::NLM_F_DUMP);
            let head = [family.as_raw().to_ne_bytes()[0], TCP, 0, 0];
            request.message.extend([&head[..], &IDLE.to_ne_bytes(), &[0; 48]].concat());
            // The one comparison jumps to the end, or beyond it, which leaves a socket out.
            let [length, kind, beyond, port] = [12, FILTER, 12, port].map(u16::to_ne_bytes);
            request.message.extend([length, kind, [HAS_PORT, 8], beyond, [0; 2], port].concat());
            // Of its own: the rest of a list stays in it.
            let answer = SocketDiag::open().ok().and_then(|diag| request.ask(&diag.0).ok());
            answer.is_some_and(|answer| answer.get(4..6) == Some(&BY_FAMILY.to_ne_bytes()))
        })
    }
}

/// The sockets of TCP that an answer lists.
fn sockets_in(mut answer: &[u8]) -> impl Iterator<Item = InternetSocket> {
    std::iter::from_fn(move || {
        let bytes = (u32::from_ne_bytes(*answer.first_chunk()?) as usize).next_multiple_of(4);
        let message = answer.split_off(..bytes)?;
        (message.get(4..6)? == BY_FAMILY.to_ne_bytes()).then_some(())?;
        message.get(HEADER_BYTES..)?.first_chunk().copied()
    })
}

/// A listener takes one connection more than its backlog.
fn is_full(listener: &InternetSocket) -> bool {
    let queues = listener[QUEUES..].as_chunks().0;
    u32::from_ne_bytes(queues[0]) > u32::from_ne_bytes(queues[1])
}

/// Whether that is so of all listeners with the address of this one, or of the thirty that one answer has room for.
fn are_all_full(listener: &InternetSocket) -> bool {
    /// `TCP_LISTEN`, in a set of states.
    const LISTENS: u32 = 1 << 10;
    let mut request = Request::with_flags(BY_FAMILY, libc::NLM_F_REQUEST | libc::NLM_F_DUMP);
    let head = [listener[0], TCP, 0, 0];
    request.message.extend([&head[..], &LISTENS.to_ne_bytes(), &listener[PORT], &[0; 46]].concat());
    // Of its own: the rest of a list stays in it.
    let answer = SocketDiag::open().ok().and_then(|diag| request.ask(&diag.0).ok());
    let may_take = |other: InternetSocket| other[OWN_IP] == listener[OWN_IP] && !is_full(&other);
    answer.is_some_and(|answer| !sockets_in(&answer).any(may_take))
}

/// As `struct inet_diag_sockid` has them.
fn port_and_ip(address: SocketAddr) -> ([u8; 2], [u8; 16]) {
    let mut ip = [0; 16];
    match address {
        SocketAddr::V4(address) => ip[..4].copy_from_slice(&address.ip().octets()),
        SocketAddr::V6(address) => ip = address.ip().octets(),
    }
    (address.port().to_be_bytes(), ip)
}

/// Reads the kernel's answer.
fn read(answer: &[u8]) -> Result<Option<PairedSocket>> {
    let word = |from: usize| Some(u32::from_ne_bytes(*answer.get(from..)?.first_chunk()?));
    let half = |from: usize| Some(u16::from_ne_bytes(*answer.get(from..)?.first_chunk()?));
    let kind = half(4).ok_or(Errno::BADMSG)?;
    if i32::from(kind) == libc::NLMSG_ERROR {
        return acknowledged(answer).and(Err(Errno::BADMSG));
    }
    let (mut at, mut found) = (HEADER_BYTES + MESSAGE_BYTES, None);
    let mut socket = PairedSocket::default();
    while let (Some(length @ 4..), Some(kind)) = (half(at), half(at + 2)) {
        let value = word(at + 4);
        match kind {
            NAME => socket.has_name = true,
            PEER => found = value,
            QUEUE => socket.queued = value.unwrap_or(0),
            SHUTDOWN => {
                let bits = answer.get(at + 4).copied().unwrap_or(0);
                (socket.is_read_shut, socket.is_write_shut) = (bits & 1 != 0, bits & 2 != 0);
            }
            _ => {}
        }
        at += usize::from(length).next_multiple_of(4);
    }
    // A peer has no number before it is accepted, either. One that was closed has shut a connection down.
    let is_connection = answer.get(HEADER_BYTES + 1).is_some_and(|kind| *kind != DATAGRAM);
    let is_shut = socket.is_read_shut && socket.is_write_shut;
    let peer = found.filter(|peer| *peer != 0 || is_shut || !is_connection);
    Ok(peer.map(|peer| PairedSocket { peer, ..socket }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::fstat;
    use rustix::net::{Shutdown, bind, shutdown, socketpair};

    #[test]
    fn a_pair_is_known_by_both_ends() {
        let diag = SocketDiag::open().unwrap();
        let number = |fd: &OwnedFd| u32::try_from(fstat(fd).unwrap().st_ino).unwrap();
        let (kind, flags) = (SocketType::STREAM, SocketFlags::CLOEXEC);
        let (a, b) = socketpair(AddressFamily::UNIX, kind, flags, None).unwrap();
        rustix::io::write(&a, b"abc").unwrap();
        let look = |fd: &OwnedFd| diag.look(number(fd)).unwrap();
        let plain = PairedSocket::default();
        assert_eq!(look(&a), Some(PairedSocket { peer: number(&b), ..plain }));
        assert_eq!(look(&b), Some(PairedSocket { peer: number(&a), queued: 3, ..plain }));
        shutdown(&a, Shutdown::Write).unwrap();
        assert!(look(&a).unwrap().is_write_shut && look(&b).unwrap().is_read_shut);
        drop(b);
        assert_eq!(look(&a).unwrap().peer, 0);
        let other = rustix::net::socket(AddressFamily::INET, kind, None).unwrap();
        assert_eq!(diag.look(number(&other)), Err(Errno::NOENT));
        // One that was never connected, and one with a name.
        let lone = rustix::net::socket(AddressFamily::UNIX, kind, None).unwrap();
        assert_eq!(look(&lone), None);
        let (a, b) = socketpair(AddressFamily::UNIX, kind, flags, None).unwrap();
        let name = format!("dunix-pairs-{}", std::process::id());
        let name = rustix::net::SocketAddrUnix::new_abstract_name(name.as_bytes()).unwrap();
        bind(&a, &name).unwrap();
        assert!(look(&a).unwrap().has_name && !look(&b).unwrap().has_name);
        // One that waits to be accepted.
        let listener = rustix::net::socket(AddressFamily::UNIX, kind, None).unwrap();
        let name = format!("dunix-listener-{}", std::process::id());
        let name = rustix::net::SocketAddrUnix::new_abstract_name(name.as_bytes()).unwrap();
        bind(&listener, &name).unwrap();
        rustix::net::listen(&listener, 3).unwrap();
        assert_eq!([&listener, &other].map(|it| diag.backlog(number(it))), [Some(3), None]);
        rustix::net::connect(&lone, &name).unwrap();
        assert_eq!(look(&lone), None);
        let accepted = rustix::net::accept(&listener).unwrap();
        assert_eq!(look(&lone).unwrap().peer, number(&accepted));
    }

    #[test]
    fn listeners_are_found_by_the_addresses_that_reach_them() {
        let diag = SocketDiag::open().unwrap();
        for (bound, reaches, misses) in [
            ("127.0.0.1:0", "127.0.0.1", "127.0.0.2"),
            ("0.0.0.0:0", "127.0.0.2", "::1"),
            ("[::1]:0", "::1", "127.0.0.1"),
        ] {
            let listener = std::net::TcpListener::bind(bound).unwrap();
            let port = listener.local_addr().unwrap().port();
            let finds = |ip: &str| {
                diag.family_at(SocketAddr::new(ip.parse().unwrap(), port), None).is_some()
            };
            assert!(finds(reaches) && !finds(misses), "{bound}");
            // Children that other tests are making have a duplicate.
            shutdown(&listener, Shutdown::Read).unwrap();
            assert!(!finds(reaches), "{bound}");
        }
    }

    #[test]
    fn a_short_answer_is_refused() {
        assert_eq!(read(&[0; 3]), Err(Errno::BADMSG));
    }
}
