//! Multicast and broadcast of IPv4 (ip(7)): a datagram for many goes to the one node that has its port, whose kernel knows who wants it.
//!
//! A stand-in gets broadcasts as any socket does. For multicast its node is a member of the groups that programs have sent to at its port.
//!
//! Invariant: only while there is that stand-in. Every socket of a port gets what its node is a member for (`IP_MULTICAST_ALL`).

use dunix_guest_abi::network::{Destination, FABRIC_ADDRESS, OUTSIDE_INTERFACE};
use dunix_linux::memberships::INTERFACES;
use rustix::net::netdevice::name_to_index;
use socket2::{Domain, Socket, Type};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::BorrowedFd;

/// The most pairs of group and port; a further one takes the place of the first.
const WANTED_MAX: usize = 1024;
/// The index of `lo` in every network namespace.
const LOOPBACK: u32 = 1;

/// The groups that programs of this node have sent to.
#[derive(Default)]
pub(crate) struct Groups {
    /// With the socket that is a member, one for each: a socket has 20 groups at most.
    wanted: BTreeMap<Destination, Option<Socket>>,
    order: VecDeque<Destination>,
}

impl Groups {
    /// Notes a group; returns the one that is forgotten for it.
    pub(crate) fn want(&mut self, group: Destination) -> Option<Destination> {
        if self.wanted.contains_key(&group) {
            return None;
        }
        self.wanted.insert(group, None);
        self.order.push_back(group);
        let is_full = self.order.len() > WANTED_MAX;
        let first = self.order.pop_front_if(|_| is_full)?;
        self.wanted.remove(&first);
        Some(first)
    }

    /// Joins those of a port that has a stand-in.
    pub(crate) fn join(&mut self, port: u16) {
        for (group, member) in self.of(port).filter(|(_, member)| member.is_none()) {
            let failed = |error: &_| tracing::warn!(%group, port, %error, "multicast stays here");
            *member = member_of(group).inspect_err(failed).ok();
        }
    }

    /// Leaves those of a port that has none any more.
    pub(crate) fn leave(&mut self, port: u16) {
        self.of(port).for_each(|(_, member)| *member = None);
    }

    fn of(&mut self, port: u16) -> impl Iterator<Item = (Ipv4Addr, &mut Option<Socket>)> {
        let from_port = self.wanted.range_mut(Destination { port, group: None }..);
        from_port
            .map_while(move |(it, member)| Some((it.group.filter(|_| it.port == port)?, member)))
    }
}

fn member_of(group: Ipv4Addr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
    for interface in INTERFACES {
        match socket.join_multicast_v4(&group, &interface) {
            // Both are one.
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            joined => joined?,
        }
    }
    Ok(socket)
}

/// The address from which another node is to send a datagram for many, which has come to a stand-in by an interface: by that the kernel there
/// chooses the same one.
pub(crate) fn source(stand_in: BorrowedFd<'_>, source: IpAddr, interface: u32) -> IpAddr {
    let is_beside_way_out =
        || interface == LOOPBACK && name_to_index(stand_in, OUTSIDE_INTERFACE).is_ok();
    match source {
        // Kernels give what is for 224.0.0.0/24 no address of `lo` unless that is named.
        _ if source.is_unspecified() && interface == LOOPBACK => FABRIC_ADDRESS.into(),
        _ if source == FABRIC_ADDRESS && is_beside_way_out() => Ipv4Addr::LOCALHOST.into(),
        _ => source,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_group_makes_room() {
        let group = |port| Destination { port, group: Some(Ipv4Addr::new(239, 1, 2, 3)) };
        let (mut groups, count) = (Groups::default(), u16::try_from(WANTED_MAX).unwrap());
        assert!((1..=count).chain([1, 2]).all(|port| groups.want(group(port)).is_none()));
        assert_eq!(groups.want(group(count + 1)), Some(group(1)));
        assert_eq!([1, 2].map(|port| groups.of(port).count()), [0, 1]);
    }
}
