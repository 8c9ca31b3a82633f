//! The addresses of IPv4 that mean the same at all nodes, and where datagrams go.

use core::net::{IpAddr, Ipv4Addr, SocketAddr};

/// The address that all nodes have beside loopback, and that leads to all; no network has it (RFC 2544).
pub const FABRIC_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 100);
/// The interface of a node's way to other machines, if it has one. That has [`FABRIC_ADDRESS`], too, in a network of 256.
pub const OUTSIDE_INTERFACE: &str = "tap0";
const OUTSIDE_BROADCAST: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 255);

/// Whether every node has an address.
#[must_use]
pub fn is_local(ip: IpAddr) -> bool {
    ip.is_loopback() || ip == FABRIC_ADDRESS
}

/// Whether an address is one of multicast or broadcast of IPv4 (ip(7)), other than that of the loopback's network.
#[must_use]
pub fn is_for_many(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V4(ip) if ip.is_multicast() || ip.is_broadcast() || ip == OUTSIDE_BROADCAST)
}

/// Whether an address is [local](is_local), [for many](is_for_many), or the wildcard: its ports are the fabric's.
#[must_use]
pub fn is_own(ip: IpAddr) -> bool {
    is_local(ip) || is_for_many(ip) || ip.is_unspecified()
}

/// What a node has to know of a datagram's address before that is sent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Destination {
    pub port: u16,
    /// That of multicast, if it is one.
    pub group: Option<Ipv4Addr>,
}

impl Destination {
    #[must_use]
    pub fn of(address: SocketAddr) -> Destination {
        let group = match address.ip().to_canonical() {
            IpAddr::V4(ip) if ip.is_multicast() => Some(ip),
            _ => None,
        };
        Destination { port: address.port(), group }
    }

    /// An address that it is [of](Destination::of).
    #[must_use]
    pub fn address(self) -> SocketAddr {
        (self.group.unwrap_or(Ipv4Addr::LOCALHOST), self.port).into()
    }

    /// The group in the bits above the port.
    #[must_use]
    pub fn to_word(self) -> u64 {
        u64::from(self.group.map_or(0, Ipv4Addr::to_bits)) << u16::BITS | u64::from(self.port)
    }

    /// The reverse of [`Destination::to_word`]; what is no group counts as none.
    #[must_use]
    pub fn from_word(word: u64) -> Destination {
        let [_, _, group @ .., high, low] = word.to_be_bytes();
        Destination::of((group, u16::from_be_bytes([high, low])).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_groups_are_kept_of_addresses() {
        let of = |text: &str| Destination::of(text.parse().unwrap());
        let group = of("239.1.2.3:7400");
        assert_eq!(group, Destination { port: 7400, group: Some(Ipv4Addr::new(239, 1, 2, 3)) });
        assert_eq!(of("[::ffff:239.1.2.3]:7400"), group);
        assert_eq!(of("255.255.255.255:67"), of("[::1]:67"));
        for it in [group, of("127.0.0.2:65535")] {
            assert_eq!(Destination::from_word(it.to_word()), it);
            assert_eq!(Destination::of(it.address()), it);
        }
        assert_eq!(Destination::from_word(u64::MAX).group, None);
    }
}
