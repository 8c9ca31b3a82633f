//! Sockets with the address of somebody elsewhere (ip(7), `IP_TRANSPARENT`), on the loopback of a network namespace.

use crate::Result;
use crate::capabilities::{self, CapabilitySet};
use crate::datagrams::set_option;
use crate::rtnetlink::RouteSocket;
use std::os::fd::BorrowedFd;
use std::sync::OnceLock;

/// Lets a socket be bound to an address that this machine does not have, and to talk with servers on the caller's loopback; their
/// answers are led back to it from the first call on.
///
/// # Errors
/// `EPERM` without `CAP_NET_ADMIN`; what the kernel says of its rules for routes.
pub fn allow(socket: BorrowedFd<'_>, is_ipv6: bool) -> Result<()> {
    static ROUTED: OnceLock<Result<()>> = OnceLock::new();
    let route = || {
        let socket = RouteSocket::open()?;
        socket.answer_on_loopback(socket.index("lo")?)
    };
    let (level, option) = match is_ipv6 {
        true => (libc::IPPROTO_IPV6, libc::IPV6_TRANSPARENT),
        false => (libc::IPPROTO_IP, libc::IP_TRANSPARENT),
    };
    capabilities::with(CapabilitySet::NET_ADMIN, || {
        (*ROUTED.get_or_init(route))?;
        set_option(socket, level, option)
    })
}
