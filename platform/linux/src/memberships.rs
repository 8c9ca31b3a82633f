//! The groups of multicast of which a socket is a member (ip(7)), as the options that make another one a member, too. IPv4 only.
//!
//! The kernel lists those of a network, and tells of each whether it is a socket's. An interface is named by an address that it has at all nodes.

use crate::socket_options::{Setting, ask};
use dunix_guest_abi::network::FABRIC_ADDRESS;
use libc::{IP_ADD_MEMBERSHIP, IP_ADD_SOURCE_MEMBERSHIP, IP_BLOCK_SOURCE, IPPROTO_IP};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::os::fd::BorrowedFd;

/// The addresses of the interfaces by which multicast reaches other nodes. Without a way out, both are of `lo`.
pub const INTERFACES: [Ipv4Addr; 2] = [Ipv4Addr::LOCALHOST, FABRIC_ADDRESS];
/// What [`of`] sets.
pub(crate) const OPTIONS: [i32; 3] = [IP_ADD_MEMBERSHIP, IP_ADD_SOURCE_MEMBERSHIP, IP_BLOCK_SOURCE];
/// Of one membership, as `igmp_max_msf` is in a new network namespace.
const SOURCES_MAX: u32 = 10;

type Word = [u8; 4];

/// Those of a socket of this process's network.
pub(crate) fn of(socket: BorrowedFd<'_>) -> Vec<Setting> {
    let table = std::fs::read_to_string("/proc/self/net/igmp").unwrap_or_default();
    // Lines of groups are indented. They have the address as a number in the machine's order of bytes.
    let group_in = |line: &str| {
        let digits = line.strip_prefix('\t')?.split_ascii_whitespace().next()?;
        Some(u32::from_str_radix(digits, 16).ok()?.to_ne_bytes())
    };
    let groups: BTreeSet<Word> = table.lines().filter_map(group_in).collect();
    let all = groups.into_iter().flat_map(|group| INTERFACES.map(|at| [group, at.octets()]));
    all.filter_map(|membership| settings(socket, membership)).flatten().collect()
}

/// `None` if the socket is no member of that group at that interface.
fn settings(socket: BorrowedFd<'_>, membership: [Word; 2]) -> Option<Vec<Setting>> {
    // `struct ip_msfilter`: these two, a mode, a count, and so many sources.
    let mut filter = [&membership[..], &[[0; 4], SOURCES_MAX.to_ne_bytes()]].concat();
    filter.extend([[0; 4]; SOURCES_MAX as usize]);
    let told = ask(socket, (IPPROTO_IP, libc::IP_MSFILTER), filter.concat()).ok()?;
    let [_, _, mode, _, sources @ ..] = told.as_chunks::<4>().0 else { return None };
    let wish =
        |name, source: &[u8]| (IPPROTO_IP, name, [membership.as_flattened(), source].concat());
    let of_sources = |name| sources.iter().map(move |source| wish(name, source));
    Some(match i32::from_ne_bytes(*mode) {
        libc::MCAST_INCLUDE => of_sources(IP_ADD_SOURCE_MEMBERSHIP).collect(),
        _ => {
            [wish(IP_ADD_MEMBERSHIP, &[])].into_iter().chain(of_sources(IP_BLOCK_SOURCE)).collect()
        }
    })
}
