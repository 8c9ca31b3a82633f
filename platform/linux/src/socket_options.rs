//! What a program can have set of a TCP or UDP socket before it binds it (socket(7), ip(7), ipv6(7), tcp(7), udp(7)), so that another
//! socket can take its place.
//!
//! Listed is what can be asked back, needs no right, and is a plain value or a short filter. Some values do need one (`SO_PRIORITY`,
//! `IP_OPTIONS`): who sets them for others has `CAP_NET_ADMIN` and `CAP_NET_RAW` [put aside](crate::capabilities::put_aside).

use crate::capabilities::{self, CapabilitySet};
use crate::{Errno, Result, check, memberships};
use libc::{IPPROTO_IP, IPPROTO_IPV6, IPPROTO_TCP, IPPROTO_UDP, SOL_SOCKET};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with, sockopt};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::sync::{LazyLock, OnceLock};
use std::time::Duration;

/// An option's level, its name and its value, as setsockopt(2) takes them.
pub type Setting = (i32, i32, Vec<u8>);

/// Most bytes of a listed option (`IP_OPTIONS`).
const VALUE_BYTES_MAX: usize = 40;
/// Most instructions of a filter that is told, and the bytes of each. With more a socket [has more than settings](has_only_settings).
const INSTRUCTIONS_MAX: u16 = 256;
const INSTRUCTION_BYTES: usize = 8;
/// Most groups that [`peer_of`] tells; with more it tells nothing.
const GROUPS_MAX: usize = 4096;
/// Where `tcpi_min_rtt` is in `struct tcp_info`.
const MIN_RTT_AT: usize = 148;
/// The same of `tcpi_delivery_rate`.
const DELIVERY_RATE_AT: usize = 160;

/// `SO_ATTACH_FILTER` and `SO_GET_FILTER`. As a [`Setting`] its value is the instructions.
const FILTER: (i32, i32) = (SOL_SOCKET, 26);
/// What keeps packets out, and is listed before all else: that, the device, `IP_MINTTL` and `IPV6_MINHOPCOUNT`.
const GUARDS: [(i32, i32); 4] =
    [FILTER, (SOL_SOCKET, libc::SO_BINDTODEVICE), (IPPROTO_IP, 21), (IPPROTO_IPV6, 73)];

/// In the order in which they are set.
const LISTED: [(i32, &[i32]); 6] = [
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
            5,  // SO_DONTROUTE
            11, // SO_NO_CHECK
            37, // SO_TIMESTAMPING
            40, // SO_RXQ_OVFL
            41, // SO_WIFI_STATUS
            42, // SO_PEEK_OFF
            43, // SO_NOFCS
            44, // SO_LOCK_FILTER
            45, // SO_SELECT_ERR_QUEUE
            46, // SO_BUSY_POLL
            47, // SO_MAX_PACING_RATE
            60, // SO_ZEROCOPY
            61, // SO_TXTIME
            63, // SO_TIMESTAMP_NEW
            64, // SO_TIMESTAMPNS_NEW
            65, // SO_TIMESTAMPING_NEW
            74, // SO_TXREHASH
            75, // SO_RCVMARK
            82, // SO_RCVPRIORITY
            83, // SO_PASSRIGHTS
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
            4,  // IP_OPTIONS
            6,  // IP_RECVOPTS
            7,  // IP_RETOPTS
            18, // IP_PASSSEC
            20, // IP_RECVORIGDSTADDR
            23, // IP_CHECKSUM
            24, // IP_BIND_ADDRESS_NO_PORT
            25, // IP_RECVFRAGSIZE
            26, // IP_RECVERR_RFC4884
            32, // IP_MULTICAST_IF
            49, // IP_MULTICAST_ALL
            50, // IP_UNICAST_IF
            51, // IP_LOCAL_PORT_RANGE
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
            2,  // IPV6_2292PKTINFO
            3,  // IPV6_2292HOPOPTS
            4,  // IPV6_2292DSTOPTS
            5,  // IPV6_2292RTHDR
            8,  // IPV6_2292HOPLIMIT
            11, // IPV6_FLOWINFO
            17, // IPV6_MULTICAST_IF
            18, // IPV6_MULTICAST_HOPS
            19, // IPV6_MULTICAST_LOOP
            29, // IPV6_MULTICAST_ALL
            30, // IPV6_ROUTER_ALERT_ISOLATE
            31, // IPV6_RECVERR_RFC4884
            33, // IPV6_FLOWINFO_SEND
            53, // IPV6_RECVHOPOPTS
            56, // IPV6_RECVRTHDR
            58, // IPV6_RECVDSTOPTS
            60, // IPV6_RECVPATHMTU
            62, // IPV6_DONTFRAG
            70, // IPV6_AUTOFLOWLABEL
            72, // IPV6_ADDR_PREFERENCES
            74, // IPV6_RECVORIGDSTADDR
            76, // IPV6_UNICAST_IF
            77, // IPV6_RECVFRAGSIZE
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
            7,  // TCP_SYNCNT
            8,  // TCP_LINGER2
            10, // TCP_WINDOW_CLAMP
            16, // TCP_THIN_LINEAR_TIMEOUTS
            27, // TCP_SAVE_SYN
            30, // TCP_FASTOPEN_CONNECT
            33, // TCP_FASTOPEN_KEY
            34, // TCP_FASTOPEN_NO_COOKIE
            36, // TCP_INQ
            37, // TCP_TX_DELAY
            44, // TCP_RTO_MAX_MS
            45, // TCP_RTO_MIN_US
            46, // TCP_DELACK_MAX_US
        ],
    ),
    (
        IPPROTO_UDP,
        &[
            libc::UDP_SEGMENT,
            libc::UDP_GRO,
            1,   // UDP_CORK
            100, // UDP_ENCAP
            101, // UDP_NO_CHECK6_TX
            102, // UDP_NO_CHECK6_RX
        ],
    ),
    // `IP_TOS` changes it.
    (SOL_SOCKET, &[libc::SO_PRIORITY]),
];

/// The listed options in which a socket differs from a new one of its kind, and its [`memberships`].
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
    let its = listed().filter(|(level, _)| family != AddressFamily::UNIX || *level == SOL_SOCKET);
    let may_be_member = kind == SocketType::DGRAM && option_memory(socket) != 0;
    let groups = if may_be_member { memberships::of(socket) } else { Vec::new() };
    Ok(its.filter_map(differs).chain(groups).collect())
}

/// Whether a new socket with its [settings](settings_of) would do for it. Not so with a layer (`TCP_ULP`), or with what the kernel does not tell
/// but for the memory that it takes: keys (`TCP_MD5SIG`), groups and headers of IPv6, a filter of bpf(2).
#[must_use]
pub fn has_only_settings(socket: BorrowedFd<'_>) -> bool {
    const TCP_ULP: i32 = 31;
    let of_successor = || -> Result<u32> {
        let (family, kind) = (sockopt::socket_domain(socket)?, sockopt::socket_type(socket)?);
        let new = socket_with(family, kind, SocketFlags::CLOEXEC, None)?;
        set_all(new.as_fd(), &settings_of(socket)?)?;
        Ok(option_memory(new.as_fd()))
    };
    let bytes = option_memory(socket);
    get(socket, IPPROTO_TCP, TCP_ULP).unwrap_or_default().is_empty()
        && (bytes == 0 || of_successor().is_ok_and(|its| its >= bytes))
}

/// Sets options of a new socket, but for those that this kernel lacks, such as a way to control congestion.
///
/// # Errors
/// As [`set`], for one that keeps packets out.
pub fn set_all(socket: BorrowedFd<'_>, settings: &[Setting]) -> Result<()> {
    settings.iter().try_for_each(|setting| match set(socket, setting) {
        Err(errno) if GUARDS.contains(&(setting.0, setting.1)) => Err(errno),
        _ => Ok(()),
    })
}

/// Sets an option.
///
/// # Errors
/// `ENOPROTOOPT` if it is not listed, `EINVAL` for a longer filter than is ever told, else what setsockopt(2) reports.
pub fn set(socket: BorrowedFd<'_>, (level, name, value): &Setting) -> Result<()> {
    let joins = *level == IPPROTO_IP && memberships::OPTIONS.contains(name);
    if !joins && !listed().any(|option| option == (*level, *name)) {
        return Err(Errno::NOPROTOOPT);
    }
    if (*level, *name) == FILTER {
        let is_short = value.len() <= usize::from(INSTRUCTIONS_MAX) * INSTRUCTION_BYTES;
        return if is_short { attach_filter(socket, value) } else { Err(Errno::INVAL) };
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

/// Has a TCP socket drop segments with `SYN`: a listener gets no further connections. One that it has just got inherits that, and misses nothing.
///
/// # Errors
/// What setsockopt(2) reports: `EPERM` without `CAP_NET_ADMIN`, on later kernels.
pub fn drop_syns(socket: BorrowedFd<'_>) -> Result<()> {
    /// `struct sock_filter`: load the header's flags; with `SYN` keep nothing, else all.
    const CODE: [[u8; INSTRUCTION_BYTES]; 4] = [
        [0x30, 0, 0, 0, 13, 0, 0, 0],
        [0x45, 0, 0, 1, 2, 0, 0, 0],
        [0x06, 0, 0, 0, 0, 0, 0, 0],
        [0x06, 0, 0, 0, 0xff, 0xff, 0xff, 0xff],
    ];
    capabilities::with(CapabilitySet::NET_ADMIN, || attach_filter(socket, CODE.as_flattened()))
}

/// Takes that back, or any other filter that is not locked.
pub fn remove_filter(socket: BorrowedFd<'_>) {
    let _ = set_plain(socket, (SOL_SOCKET, libc::SO_DETACH_FILTER), &0_i32.to_ne_bytes());
}

/// Whether a socket has a filter (`SO_ATTACH_FILTER`, `SO_ATTACH_BPF`): one that took its place would let in what it keeps out.
#[must_use]
pub fn has_filter(socket: BorrowedFd<'_>) -> bool {
    let (raw, nowhere) = (socket.as_raw_fd(), std::ptr::null_mut());
    let mut length: libc::socklen_t = 0;
    // SAFETY: given no room, the kernel writes the filter's length only.
    let told = unsafe { libc::getsockopt(raw, FILTER.0, FILTER.1, nowhere, &raw mut length) };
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

/// Bytes a second that the network has last carried for a TCP connection (`tcpi_delivery_rate` of `TCP_INFO`); `None` before the first were
/// acknowledged. Pauses of the sender do not lower it (Linux, `net/ipv4/tcp_rate.c`).
#[must_use]
pub fn delivery_rate(socket: BorrowedFd<'_>) -> Option<u64> {
    let info = get(socket, IPPROTO_TCP, libc::TCP_INFO).ok()?;
    Some(u64::from_ne_bytes(*info.get(DELIVERY_RATE_AT..)?.first_chunk()?)).filter(|rate| *rate > 0)
}

/// Whether a socket has a connection of TCP whose peer has not acknowledged its end (`tcpi_state` of `TCP_INFO`).
#[must_use]
pub fn is_end_unacknowledged(socket: BorrowedFd<'_>) -> bool {
    /// `TCP_ESTABLISHED`, `TCP_FIN_WAIT1`, `TCP_CLOSE_WAIT`, `TCP_LAST_ACK`, `TCP_CLOSING`
    const STATES: [u8; 5] = [1, 4, 8, 9, 11];
    let info = get(socket, IPPROTO_TCP, libc::TCP_INFO).unwrap_or_default();
    info.first().is_some_and(|state| STATES.contains(state))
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
    let others =
        LISTED.into_iter().flat_map(|(level, names)| names.iter().map(move |name| (level, *name)));
    GUARDS.into_iter().chain(others)
}

/// The bytes that the kernel has taken for a socket's options (`SK_MEMINFO_OPTMEM`).
fn option_memory(socket: BorrowedFd<'_>) -> u32 {
    const SO_MEMINFO: i32 = 55;
    const OPTMEM: usize = 6;
    let info = get(socket, SOL_SOCKET, SO_MEMINFO).unwrap_or_default();
    info.as_chunks::<4>().0.get(OPTMEM).copied().map_or(0, u32::from_ne_bytes)
}

fn filter_of(socket: BorrowedFd<'_>) -> Result<Vec<u8>> {
    let mut code = vec![0_u8; usize::from(INSTRUCTIONS_MAX) * INSTRUCTION_BYTES];
    let mut count = libc::socklen_t::from(INSTRUCTIONS_MAX);
    let (raw, at) = (socket.as_raw_fd(), code.as_mut_ptr().cast());
    // SAFETY: the kernel writes so many instructions at most, for which there is room, and their count.
    check(unsafe { libc::getsockopt(raw, FILTER.0, FILTER.1, at, &raw mut count) }.into())?;
    code.truncate(count as usize * INSTRUCTION_BYTES);
    Ok(code)
}

fn attach_filter(socket: BorrowedFd<'_>, code: &[u8]) -> Result<()> {
    let len = u16::try_from(code.len() / INSTRUCTION_BYTES).map_err(|_| Errno::INVAL)?;
    let program = libc::sock_fprog { len, filter: code.as_ptr().cast_mut().cast() };
    let bytes = libc::socklen_t::try_from(size_of_val(&program)).map_err(|_| Errno::INVAL)?;
    let (raw, at) = (socket.as_raw_fd(), (&raw const program).cast());
    // SAFETY: the kernel reads the structure and the instructions that it counts, which `code` has.
    check(unsafe { libc::setsockopt(raw, FILTER.0, FILTER.1, at, bytes) }.into()).map(drop)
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
        FILTER => return filter_of(socket),
        // Of this one the kernel tells nothing to who has more room.
        (SOL_SOCKET, libc::SO_NETNS_COOKIE) => size_of::<u64>(),
        (IPPROTO_TCP, libc::TCP_INFO) => DELIVERY_RATE_AT + size_of::<u64>(),
        (SOL_SOCKET, libc::SO_PEERGROUPS) => GROUPS_MAX * size_of::<u32>(),
        _ => VALUE_BYTES_MAX,
    };
    ask(socket, (level, name), vec![0; room])
}

/// getsockopt(2) of an option whose value holds no address, with what is in its room before.
pub(crate) fn ask(
    socket: BorrowedFd<'_>,
    (level, name): (i32, i32),
    mut value: Vec<u8>,
) -> Result<Vec<u8>> {
    let mut bytes = libc::socklen_t::try_from(value.len()).map_err(|_| Errno::INVAL)?;
    let (raw, at) = (socket.as_raw_fd(), value.as_mut_ptr().cast());
    // SAFETY: the kernel writes the value, of the length given at most, and that length. For `IP_MSFILTER` it goes by the count in the value, which
    // is of the room that follows.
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
    fn what_keeps_packets_out_goes_along_or_is_noticed() {
        let socket = rustix::net::socket(AddressFamily::INET, SocketType::DGRAM, None).unwrap();
        let drop_all = [6_u8, 0, 0, 0, 0, 0, 0, 0];
        let device = |name: &[u8]| (SOL_SOCKET, libc::SO_BINDTODEVICE, name.to_vec());
        assert_eq!(set_all(socket.as_fd(), &[device(b"no/such")]), Err(Errno::NODEV));
        let settings = vec![(FILTER.0, FILTER.1, drop_all.to_vec()), device(b"lo\0")];
        set_all(socket.as_fd(), &settings).unwrap();
        assert_eq!(settings_of(socket.as_fd()), Ok(settings));
        assert!(has_only_settings(socket.as_fd()));
        let long = (FILTER.0, FILTER.1, drop_all.repeat(usize::from(INSTRUCTIONS_MAX) + 1));
        assert_eq!(set(socket.as_fd(), &long), Err(Errno::INVAL));
        attach_filter(socket.as_fd(), &long.2).unwrap();
        assert!(!has_only_settings(socket.as_fd()));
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
