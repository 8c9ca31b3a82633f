//! What the kernel tells of datagrams beside their bytes (ip(7), ipv6(7)): hop limit, traffic class and which of a socket's addresses they use; and of those that nobody
//! received, where they went (`IP_RECVERR`).

use crate::{Errno, Result, check, messages};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd, BorrowedFd};

/// Has the kernel keep what it learns of this socket's datagrams, also if the socket is not connected.
///
/// # Errors
/// What setsockopt(2) reports.
pub fn keep_refusals(socket: BorrowedFd<'_>, is_ipv6: bool) -> Result<()> {
    let (level, option) = match is_ipv6 {
        true => (libc::IPPROTO_IPV6, libc::IPV6_RECVERR),
        false => (libc::IPPROTO_IP, libc::IP_RECVERR),
    };
    set_option(socket, level, option)
}

/// Hop limit (time to live) and traffic class (type of service) of a datagram.
pub type Marks = [u8; 2];

/// The level of a family's options, and for each of the [`Marks`] the option that asks for it and the one that has it.
fn options_of(is_ipv6: bool) -> (i32, [(i32, i32); 2]) {
    use libc::{IPV6_HOPLIMIT, IPV6_RECVHOPLIMIT, IPV6_RECVTCLASS, IPV6_TCLASS};
    match is_ipv6 {
        true => (
            libc::IPPROTO_IPV6,
            [(IPV6_RECVHOPLIMIT, IPV6_HOPLIMIT), (IPV6_RECVTCLASS, IPV6_TCLASS)],
        ),
        false => {
            (libc::IPPROTO_IP, [(libc::IP_RECVTTL, libc::IP_TTL), (libc::IP_RECVTOS, libc::IP_TOS)])
        }
    }
}

/// The ends of a datagram, as a socket sees them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ends {
    /// The socket's own: one of IPv4 has all of its machine's and those for many, one of IPv6 `::1`.
    pub own: IpAddr,
    pub other: SocketAddr,
}

/// Has a socket tell the marks and the ends of its datagrams.
///
/// # Errors
/// What setsockopt(2) reports.
pub fn ask_for_details(socket: BorrowedFd<'_>, is_ipv6: bool) -> Result<()> {
    let (level, options) = options_of(is_ipv6);
    let address = (!is_ipv6).then_some(libc::IP_PKTINFO);
    let mut all = options.into_iter().map(|(asks, _)| asks).chain(address);
    all.try_for_each(|option| set_option(socket, level, option))
}

/// What comes with a datagram.
#[derive(Clone, Copy, Debug)]
pub struct Details {
    pub ends: Ends,
    pub marks: Marks,
    /// The index of the interface by which it has come; 0 with IPv6.
    pub interface: u32,
}

/// Takes a datagram without waiting: its length, and its details.
///
/// # Errors
/// What recvmsg(2) reports.
pub fn receive(socket: BorrowedFd<'_>, body: &mut [u8]) -> Result<(usize, Details)> {
    let message = messages::receive(socket, body, libc::MSG_DONTWAIT)?;
    let ends = ends_of(&message).ok_or(Errno::PROTO)?;
    // A byte, or a number whose lowest comes first.
    let told = |(_, kind): (i32, i32)| control_of(&message, kind)?.first().copied();
    let [Some(hops), Some(class)] = options_of(ends.other.is_ipv6()).1.map(told) else {
        return Err(Errno::PROTO);
    };
    let info = control_of(&message, libc::IP_PKTINFO).and_then(<[u8]>::first_chunk);
    let interface = info.copied().map_or(0, u32::from_ne_bytes);
    Ok((message.bytes, Details { ends, marks: [hops, class], interface }))
}

fn ends_of(message: &messages::Message) -> Option<Ends> {
    /// Where `struct in_pktinfo` has the address of the packet's header.
    const DESTINATION: usize = 8;
    let other = parse(&message.address)?;
    let own = match other {
        SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        SocketAddr::V4(_) => {
            let info = control_of(message, libc::IP_PKTINFO)?;
            Ipv4Addr::from(*info.get(DESTINATION..)?.first_chunk::<4>()?).into()
        }
    };
    Some(Ends { own, other })
}

/// What follows the first `struct cmsghdr` of a type.
fn control_of(message: &messages::Message, kind: i32) -> Option<&[u8]> {
    const KIND: usize = 12;
    const DATA: usize = 16;
    let mut rest = &message.control[..];
    loop {
        let length = usize::from_ne_bytes(*rest.first_chunk()?);
        let data = rest.get(DATA..length)?;
        if rest[KIND..DATA] == kind.to_ne_bytes() {
            return Some(data);
        }
        rest = rest.get(length.next_multiple_of(8)..)?;
    }
}

/// Sends a datagram with these marks, without waiting. No message can have a hop limit of 0 with IPv4: then it is the socket's.
///
/// # Errors
/// What sendmsg(2) reports.
pub fn send(socket: BorrowedFd<'_>, body: &[u8], ends: Ends, marks: Marks) -> Result<usize> {
    let (level, [(_, hops), (_, class)]) = options_of(ends.other.is_ipv6());
    let number = |mark: u8| i32::from(mark).to_ne_bytes().to_vec();
    let control = &mut vec![(level, class, number(marks[1]))];
    if marks[0] != 0 || ends.other.is_ipv6() {
        control.push((level, hops, number(marks[0])));
    }
    if let IpAddr::V4(own) = ends.own {
        control.push((level, libc::IP_PKTINFO, [[0; 4], own.octets(), [0; 4]].concat()));
    }
    let address = rustix::net::SocketAddrAny::from(ends.other);
    // SAFETY: so many bytes of the address are set.
    let address = unsafe {
        core::slice::from_raw_parts(address.as_ptr().cast(), address.addr_len() as usize)
    };
    let along = messages::Along { control, ..messages::Along::default() };
    messages::send_with(socket, body, address, along, libc::MSG_DONTWAIT)
}

/// Switches an option of a socket on.
pub(crate) fn set_option(socket: BorrowedFd<'_>, level: i32, option: i32) -> Result<()> {
    let on: libc::c_int = 1;
    let bytes = libc::socklen_t::try_from(size_of_val(&on)).map_err(|_| Errno::INVAL)?;
    // SAFETY: the kernel reads the one word.
    let result = unsafe {
        libc::setsockopt(socket.as_raw_fd(), level, option, (&raw const on).cast(), bytes)
    };
    check(result.into()).map(drop)
}

/// Takes the next datagram that was refused: its ends.
///
/// # Errors
/// `EAGAIN` if there is none.
pub fn take_refused(socket: BorrowedFd<'_>) -> Result<Ends> {
    let flags = libc::MSG_ERRQUEUE | libc::MSG_DONTWAIT;
    let refused = messages::receive(socket, &mut [], flags)?;
    ends_of(&refused).ok_or(Errno::PROTO)
}

/// An address of the internet (`struct sockaddr_in`, `sockaddr_in6`).
fn parse(address: &[u8]) -> Option<SocketAddr> {
    let family = i32::from(u16::from_ne_bytes(*address.first_chunk()?));
    let port = u16::from_be_bytes(*address.get(2..)?.first_chunk()?);
    match family {
        libc::AF_INET => Some((*address.get(4..)?.first_chunk::<4>()?, port).into()),
        libc::AF_INET6 => {
            let ip = Ipv6Addr::from(*address.get(8..)?.first_chunk::<16>()?);
            Some((ip, port).into())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::UdpSocket;
    use std::os::fd::AsFd;

    fn refused_at(ip: &str, own: &str) {
        let gone = UdpSocket::bind((ip, 0)).expect("a port").local_addr().expect("its address");
        let sender = UdpSocket::bind((own, 0)).expect("a port");
        ask_for_details(sender.as_fd(), gone.is_ipv6()).expect("options of the kernel's");
        keep_refusals(sender.as_fd(), gone.is_ipv6()).expect("an option of the kernel's");
        assert_eq!(take_refused(sender.as_fd()), Err(Errno::AGAIN));
        sender.send_to(b"hello", gone).expect("datagrams are sent to nobody, too");
        let mut found = [rustix::event::PollFd::new(&sender, rustix::event::PollFlags::empty())];
        let limit = rustix::event::Timespec { tv_sec: 5, tv_nsec: 0 };
        assert_eq!(rustix::event::poll(&mut found, Some(&limit)), Ok(1));
        let own = own.parse().expect("an address");
        assert_eq!(take_refused(sender.as_fd()), Ok(Ends { own, other: gone }));
    }

    #[test]
    fn the_unconnected_learn_who_was_not_there() {
        refused_at("127.0.0.1", "127.0.0.2");
        refused_at("::1", "::1");
    }
}
