//! What a program can have set of a TCP or UDP socket before it binds it (socket(7), ip(7), ipv6(7), tcp(7), udp(7)), so that another
//! socket can take its place.
//!
//! Listed is what can be asked back, needs no right, and is a plain value.

use crate::{Errno, Result, check};
use libc::{IPPROTO_IP, IPPROTO_IPV6, IPPROTO_TCP, IPPROTO_UDP, SOL_SOCKET};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with, sockopt};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::sync::{LazyLock, OnceLock};
use std::time::Duration;

/// An option's level, its name and its value, as setsockopt(2) takes them.
pub type Setting = (i32, i32, Vec<u8>);

/// Most bytes of a listed option (`struct timeval`, `TCP_CA_NAME_MAX`).
const VALUE_BYTES_MAX: usize = 16;
/// Most groups that [`peer_of`] tells; with more it tells nothing.
const GROUPS_MAX: usize = 4096;
/// Where `tcpi_min_rtt` is in `struct tcp_info`.
const MIN_RTT_AT: usize = 148;

const LISTED: [(i32, &[i32]); 5] = [
    (
        SOL_SOCKET,
        &[
            libc::SO_REUSEADDR,
            libc::SO_REUSEPORT,
            libc::SO_KEEPALIVE,
            libc::SO_BROADCAST,
            libc::SO_OOBINLINE,
            libc::SO_LINGER,
            libc::SO_RCVBUF,
            libc::SO_SNDBUF,
            libc::SO_RCVLOWAT,
            libc::SO_RCVTIMEO,
            libc::SO_SNDTIMEO,
            libc::SO_TIMESTAMP,
            libc::SO_TIMESTAMPNS,
        ],
    ),
    (
        IPPROTO_IP,
        &[
            libc::IP_TOS,
            libc::IP_TTL,
            libc::IP_PKTINFO,
            libc::IP_MTU_DISCOVER,
            libc::IP_RECVERR,
            libc::IP_RECVTTL,
            libc::IP_RECVTOS,
            libc::IP_FREEBIND,
            libc::IP_MULTICAST_TTL,
            libc::IP_MULTICAST_LOOP,
        ],
    ),
    (
        IPPROTO_IPV6,
        &[
            libc::IPV6_V6ONLY,
            libc::IPV6_TCLASS,
            libc::IPV6_UNICAST_HOPS,
            libc::IPV6_RECVPKTINFO,
            libc::IPV6_MTU_DISCOVER,
            libc::IPV6_RECVERR,
            libc::IPV6_RECVHOPLIMIT,
            libc::IPV6_RECVTCLASS,
        ],
    ),
    (
        IPPROTO_TCP,
        &[
            libc::TCP_NODELAY,
            libc::TCP_MAXSEG,
            libc::TCP_CORK,
            libc::TCP_KEEPIDLE,
            libc::TCP_KEEPINTVL,
            libc::TCP_KEEPCNT,
            libc::TCP_DEFER_ACCEPT,
            libc::TCP_CONGESTION,
            libc::TCP_USER_TIMEOUT,
            libc::TCP_FASTOPEN,
            libc::TCP_NOTSENT_LOWAT,
        ],
    ),
    (IPPROTO_UDP, &[libc::UDP_SEGMENT, libc::UDP_GRO]),
];

/// The listed options in which a socket differs from a new one of its kind.
///
/// # Errors
/// What getsockopt(2) reports of what is no socket; what socket(2) reports.
pub fn settings_of(socket: BorrowedFd<'_>) -> Result<Vec<Setting>> {
    let (family, kind) = (sockopt::socket_domain(socket)?, sockopt::socket_type(socket)?);
    let new = socket_with(family, kind, SocketFlags::CLOEXEC, None)?;
    let differs = |(level, name)| {
        let value = get(socket, level, name).ok()?;
        let is_set = get(new.as_fd(), level, name).as_ref() != Ok(&value);
        is_set.then(|| (level, name, as_it_was_set((level, name), value)))
    };
    Ok(listed().filter_map(differs).collect())
}

/// Sets an option.
///
/// # Errors
/// `ENOPROTOOPT` if it is not listed, else what setsockopt(2) reports.
pub fn set(socket: BorrowedFd<'_>, (level, name, value): &Setting) -> Result<()> {
    if !listed().any(|option| option == (*level, *name)) {
        return Err(Errno::NOPROTOOPT);
    }
    set_plain(socket, (*level, *name), value)
}

/// The same of any option whose value holds no address.
pub(crate) fn set_plain(
    socket: BorrowedFd<'_>,
    (level, name): (i32, i32),
    value: &[u8],
) -> Result<()> {
    let bytes = libc::socklen_t::try_from(value.len()).map_err(|_| Errno::INVAL)?;
    let (raw, at) = (socket.as_raw_fd(), value.as_ptr().cast());
    // SAFETY: the kernel reads the value, of the length given; callers name no option that holds an address.
    check(unsafe { libc::setsockopt(raw, level, name, at, bytes) }.into()).map(drop)
}

/// Lets nobody send descriptors to a socket of unix(7), or to those that it accepts. Before Linux 6.16 it does nothing.
pub fn refuse_descriptors(socket: BorrowedFd<'_>) {
    const SO_PASSRIGHTS: i32 = 83;
    let off = 0_i32;
    // SAFETY: the kernel reads the value, of the length given.
    unsafe {
        libc::setsockopt(socket.as_raw_fd(), SOL_SOCKET, SO_PASSRIGHTS, (&raw const off).cast(), 4);
    }
}

/// Whether a socket has a filter (`SO_ATTACH_FILTER`, `SO_ATTACH_BPF`): one that took its place would let in what it keeps out.
#[must_use]
pub fn has_filter(socket: BorrowedFd<'_>) -> bool {
    const SO_GET_FILTER: i32 = 26;
    let (raw, nowhere) = (socket.as_raw_fd(), std::ptr::null_mut());
    let mut length: libc::socklen_t = 0;
    // SAFETY: given no room, the kernel writes the filter's length only.
    let told =
        unsafe { libc::getsockopt(raw, SOL_SOCKET, SO_GET_FILTER, nowhere, &raw mut length) };
    // One of bpf(2) is not told.
    told != 0 || length != 0
}

/// Whether a socket was made in another network namespace than this process's. Before Linux 5.14 that is not known: it is not.
#[must_use]
pub fn is_of_another_network(socket: BorrowedFd<'_>) -> bool {
    try_is_of_another_network(socket) == Ok(true)
}

/// The same where rights depend on it.
///
/// # Errors
/// Those of socket(2), until this process's network is known.
pub fn try_is_of_another_network(socket: BorrowedFd<'_>) -> Result<bool> {
    fn network(socket: BorrowedFd<'_>) -> Option<Vec<u8>> {
        get(socket, SOL_SOCKET, libc::SO_NETNS_COOKIE).ok()
    }
    static OWN: OnceLock<Option<Vec<u8>>> = OnceLock::new();
    let own = match OWN.get() {
        Some(own) => own,
        None => {
            let any =
                socket_with(AddressFamily::UNIX, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
            OWN.get_or_init(|| network(any.as_fd()))
        }
    };
    Ok(own.is_some() && network(socket) != *own)
}

/// The shortest round trip that a TCP connection has seen in the last minutes (`tcpi_min_rtt` of `TCP_INFO`, tcp(7)); `None` before the first.
#[must_use]
pub fn least_round_trip(socket: BorrowedFd<'_>) -> Option<Duration> {
    let info = get(socket, IPPROTO_TCP, libc::TCP_INFO).ok()?;
    let us = u32::from_ne_bytes(*info.get(MIN_RTT_AT..)?.first_chunk()?);
    (us != u32::MAX).then(|| Duration::from_micros(us.into()))
}

/// The argument of listen(2) of a TCP socket that listens, which `TCP_INFO` has as `tcpi_sacked`.
#[must_use]
pub fn backlog(socket: BorrowedFd<'_>) -> Option<i32> {
    const SACKED_AT: usize = 28;
    let info = get(socket, IPPROTO_TCP, libc::TCP_INFO).ok()?;
    Some(i32::from_ne_bytes(*info.get(SACKED_AT..)?.first_chunk()?))
}

/// Process, user and group that a socket of unix(7) has as its peer, and further groups; a listener has who called listen(2).
#[must_use]
pub fn peer_of(socket: BorrowedFd<'_>) -> Option<([u32; 3], Vec<u32>)> {
    let words = |name: i32| -> Option<Vec<u32>> {
        let bytes = get(socket, SOL_SOCKET, name).ok()?;
        Some(bytes.as_chunks::<4>().0.iter().copied().map(u32::from_ne_bytes).collect())
    };
    Some((words(libc::SO_PEERCRED)?.try_into().ok()?, words(libc::SO_PEERGROUPS)?))
}

/// Has the connections of a TCP socket do without BBR, which spaces packets by timers to keep queues short that near peers do not have. Any other
/// choice of the machine's stands.
///
/// For a socket that has no connection yet. One that has begun with BBR stays paced under any other algorithm, at a rate that delayed
/// acknowledgements bring down to a few MB/s.
pub fn avoid_pacing(socket: BorrowedFd<'_>) {
    if PACER.is_some() {
        // Every kernel has the second, for everybody (tcp(7)).
        let _ = sockopt::set_tcp_congestion(socket, "cubic")
            .or_else(|_| sockopt::set_tcp_congestion(socket, "reno"));
    }
}

/// Takes [`avoid_pacing`] back for a connection that has turned out to lead far.
pub fn pace_if_far(socket: BorrowedFd<'_>) {
    /// Within one building.
    const NEAR: Duration = Duration::from_millis(1);
    if let Some(name) = &*PACER
        && least_round_trip(socket).is_some_and(|time| time >= NEAR)
    {
        // It works either way.
        let _ = sockopt::set_tcp_congestion(socket, name);
    }
}

/// The machine's algorithm of congestion control, if that is BBR.
static PACER: LazyLock<Option<String>> = LazyLock::new(|| {
    let any = socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None);
    sockopt::tcp_congestion(any.ok()?).ok().filter(|name| name.starts_with("bbr"))
});

fn listed() -> impl Iterator<Item = (i32, i32)> {
    LISTED.into_iter().flat_map(|(level, names)| names.iter().map(move |name| (level, *name)))
}

/// The kernel doubles the sizes of buffers.
fn as_it_was_set(option: (i32, i32), value: Vec<u8>) -> Vec<u8> {
    match (option, value.first_chunk()) {
        ((SOL_SOCKET, libc::SO_RCVBUF | libc::SO_SNDBUF), Some(bytes)) => {
            (i32::from_ne_bytes(*bytes) / 2).to_ne_bytes().to_vec()
        }
        _ => value,
    }
}

fn get(socket: BorrowedFd<'_>, level: i32, name: i32) -> Result<Vec<u8>> {
    let room = match (level, name) {
        // Of this one the kernel tells nothing to who has more room.
        (SOL_SOCKET, libc::SO_NETNS_COOKIE) => size_of::<u64>(),
        (IPPROTO_TCP, libc::TCP_INFO) => MIN_RTT_AT + size_of::<u32>(),
        (SOL_SOCKET, libc::SO_PEERGROUPS) => GROUPS_MAX * size_of::<u32>(),
        _ => VALUE_BYTES_MAX,
    };
    let mut value = vec![0; room];
    let mut bytes = libc::socklen_t::try_from(value.len()).map_err(|_| Errno::INVAL)?;
    let (raw, at) = (socket.as_raw_fd(), value.as_mut_ptr().cast());
    // SAFETY: the kernel writes the value, of the length given at most, and that length.
    check(unsafe { libc::getsockopt(raw, level, name, at, &raw mut bytes) }.into())?;
    value.truncate(bytes as usize);
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::OwnedFd;

    fn tcp() -> OwnedFd {
        rustix::net::socket(AddressFamily::INET6, SocketType::STREAM, None).unwrap()
    }

    #[test]
    fn a_socket_gets_what_was_set_of_another() {
        let (first, second) = (tcp(), tcp());
        assert_eq!(settings_of(first.as_fd()), Ok(Vec::new()));
        sockopt::set_socket_reuseport(&first, true).unwrap();
        sockopt::set_socket_recv_buffer_size(&first, 20_000).unwrap();
        sockopt::set_socket_linger(&first, Some(Duration::from_secs(3))).unwrap();
        sockopt::set_tcp_nodelay(&first, true).unwrap();
        let settings = settings_of(first.as_fd()).unwrap();
        assert_eq!(settings.len(), 4);
        settings.iter().for_each(|setting| set(second.as_fd(), setting).unwrap());
        assert_eq!(settings_of(second.as_fd()), Ok(settings));
        assert_eq!(sockopt::socket_recv_buffer_size(&second), Ok(40_000));
    }

    #[test]
    fn what_needs_a_right_is_not_set() {
        let mark = (SOL_SOCKET, libc::SO_MARK, 1_i32.to_ne_bytes().to_vec());
        assert_eq!(set(tcp().as_fd(), &mark), Err(Errno::NOPROTOOPT));
    }

    #[test]
    fn a_shortage_does_not_make_all_networks_one() {
        crate::shortage::with_free_descriptors(2, || {
            let (socket, last) = std::os::unix::net::UnixStream::pair().unwrap();
            assert_eq!(try_is_of_another_network(socket.as_fd()), Err(Errno::MFILE));
            drop(last);
            assert_eq!(try_is_of_another_network(socket.as_fd()), Ok(false));
        });
    }
}
