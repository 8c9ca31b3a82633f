//! Sockets: ports and credentials are the fabric's.

use super::receive::{self, CONTROL_AT, CONTROL_BYTES_AT};
use super::{linger, unix};
use crate::arch::frame::Context;
use crate::arch::gadget::{self, NOT_BEGUN, Request};
use crate::calls::Answer;
use crate::calls::fs::path;
use crate::calls::io::records;
use crate::calls::io::remote::{self, Attempt};
use crate::calls::mm::spread;
use crate::calls::task::by_pid;
use crate::calls::time::rest::Transfer;
use crate::calls::time::uninterruptible;
use crate::doorbell::{self, ring, ring_until_done};
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::park;
use crate::process::{has_connections, has_daemon, set_has_connections};
use crate::thread::Thread;
use core::net::{Ipv4Addr, Ipv6Addr};
use dunix_guest_abi::doorbell::{
    BIND_SHARED, OP_BIND, OP_BOUND, OP_CONNECT, OP_HALF_CLOSE, OP_KNOWS_SENDERS, OP_LINGERS,
    OP_PASS, OP_RECEIVED, OP_SEND, OP_SENT, REMOTE_FD_WORDS, is_connections_option,
    is_option_of_both,
};
use dunix_guest_abi::network::{Destination, is_own};
use dunix_shim_core::fcntl::{F_GETFL, F_SETFD, F_SETFL, O_NONBLOCK};
use dunix_shim_core::io::PARTS_MAX;
use dunix_shim_core::signal::SigSet;
use dunix_shim_core::socket::{
    AF_UNIX, MESSAGE_BYTES, MSG_ERRQUEUE, MSG_FASTOPEN, SO_DOMAIN, SO_LINGER, SO_PASSCRED,
    SO_PEERCRED, SO_PROTOCOL, SOL_SOCKET,
};
use dunix_shim_core::stat::FileType;
use dunix_shim_core::{Errno, nr};

const AF_UNSPEC: u8 = 0;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const AF_NETLINK: u8 = 16;
/// Control messages that the shim looks through; a longer rest passes unchanged.
const CONTROL_BYTES_MAX: usize = 4096;
/// Most descriptors that one message carries (`SCM_MAX_FD`).
const DESCRIPTORS_MAX: usize = 253;
const SCM_RIGHTS: u32 = 1;
const SCM_CREDENTIALS: u32 = 2;
const CMSG_HEADER_BYTES: usize = 16;

/// Handles a call on sockets.
pub(crate) fn try_handle(
    thread: &Thread,
    context: &Context,
    number: u64,
    args: [u64; 6],
) -> Option<Answer> {
    let (parks, has_waited) = (park::count(), thread.has_waited.get());
    match ask_connection(thread, context.mask, number, args) {
        Some(Attempt::Ended(result)) => return Some(Answer::Return(result)),
        // The descriptor may be anything now. No signal ends a question.
        Some(Attempt::Here(_)) if park::count() != parks => {
            thread.has_waited.set(has_waited);
            return Some(Answer::Return(NOT_BEGUN));
        }
        _ => {}
    }
    match number {
        nr::BIND if unix::is_autobind(args) => Some(unix::autobind(thread, args).into()),
        nr::BIND => unix::Name::of(args)
            .map(|name| unix::bind(thread, context, args, &name))
            .or_else(|| bind_to_pid(thread, args)),
        nr::LISTEN => {
            // SAFETY: does not wait.
            let result = unsafe { host::call(number, args) };
            if result.is_ok() {
                let _ = ring(OP_BOUND, [args[0], 0, 0, 0]);
            }
            Some(result.into())
        }
        nr::SHUTDOWN if half_closes_relay(args) => {
            let _ = ring(OP_HALF_CLOSE, [args[0], 0, 0, 0]);
            // SAFETY: does not wait.
            Some(unsafe { host::call(number, args) }.into())
        }
        nr::CONNECT => connect(thread, context, args),
        nr::GETSOCKOPT => Some(peer_credentials(args).into()),
        nr::SETSOCKOPT => Some(set_option(args).into()),
        nr::SENDTO if args[3] & MSG_FASTOPEN != 0 => {
            own_port(GuestAddr(args[4]), args[5])?;
            ask(thread, context, OP_CONNECT, [args[0], args[4], args[5], 0, 0, 0]).err()
        }
        nr::SENDTO if is_address_in_vain(args) => {
            let transfer = Transfer::new(thread, context.mask, number, args, host::now());
            // SAFETY: the guest's own call.
            Some(Answer::Return(unsafe { transfer.complete(NOT_BEGUN) }))
        }
        nr::SENDTO => prepare_send(thread, context, number, args),
        nr::SENDMMSG => prepare_send(thread, context, number, args)
            .or_else(|| send_messages(thread, context, args)),
        // As a kernel without that module answers: ss(8) reads `/proc/net` then.
        nr::SENDMSG if asks_for_ports(args) && path::sees_process_files() => {
            Some(Answer::from(Err(Errno::ENOENT)))
        }
        nr::SENDMSG => prepare_send(thread, context, number, args)
            .or_else(|| send_message(thread, context, args).map(Answer::Return)),
        nr::RECVMSG => receive_message(thread, context, args),
        _ => None,
    }
}

/// Gives a socket of netlink(7) the number of its process, where the kernel would choose the host's. `None`: the call is to be made as it is, as
/// for a second socket.
fn bind_to_pid(thread: &Thread, [fd, at, bytes, ..]: [u64; 6]) -> Option<Answer> {
    /// Of `struct sockaddr_nl`.
    const BYTES: u32 = 12;
    let [family, port, groups]: [u32; 3] = guest::read(GuestAddr(at)).ok()?;
    let fits = (BYTES..=ADDRESS_BYTES_MAX).contains(&host::uint_arg(bytes));
    if family & 0xffff != u32::from(AF_NETLINK) || port != 0 || !fits {
        return None;
    }
    let address = [family, thread.process().pid(), groups];
    let args = [fd, address.as_ptr() as u64, BYTES.into(), 0, 0, 0];
    // SAFETY: reads the address, and does not wait.
    let result = unsafe { host::call(nr::BIND, args) };
    result.is_ok().then_some(Answer::Return(0))
}

/// `struct sockaddr_storage`: bind(2) takes no longer address.
const ADDRESS_BYTES_MAX: u32 = 128;

/// The port of an address if it is one of the machine's [own](is_own).
fn own_port(at: GuestAddr, bytes: u64) -> Option<Destination> {
    let mut address = [0u8; 28];
    let bytes = host::to_usize(host::uint_arg(bytes).into()).min(address.len());
    if bytes < 8 || guest::read_bytes(at, &mut address[..bytes]).is_err() {
        return None;
    }
    let ip = match address[0] {
        // bind(2) takes either, for old programs.
        AF_INET | AF_UNSPEC => Ipv4Addr::from(*address[4..].first_chunk::<4>()?),
        AF_INET6 => match Ipv6Addr::from(*address[8..].first_chunk::<16>()?) {
            ip if ip.is_loopback() || ip.is_unspecified() => Ipv4Addr::LOCALHOST,
            ip => ip.to_ipv4_mapped()?,
        },
        _ => return None,
    };
    let port = u16::from_be_bytes([address[2], address[3]]);
    is_own(ip.into()).then(|| Destination::of((ip, port).into()))
}

/// Whether the daemon must be asked before a datagram goes to an address, and for which port.
fn unsettled_port(at: GuestAddr, bytes: u64) -> Option<Destination> {
    if at.0 == 0 {
        return None;
    }
    own_port(at, bytes).filter(|to| to.port != 0 && !doorbell::node_facts().is_settled(*to))
}

/// Whether a sendto(2) names an address for a relayed connection: tcp(7) does not look at it, but the socket that brings the bytes would.
fn is_address_in_vain([fd, .., address, _]: [u64; 6]) -> bool {
    address != 0
        && has_connections()
        && matches!(guest::read::<u8>(GuestAddr(address)), Ok(AF_INET | AF_INET6))
        && domain_of(fd) == Ok(AF_UNIX)
}

/// A call as this node's kernel is to have it: without such an address.
pub(crate) fn for_host(request: &Request) -> Request {
    let Request { nr: number, mut args, .. } = *request;
    if number == nr::SENDTO && is_address_in_vain(args) {
        args[4..].fill(0);
    }
    Request { args, ..*request }
}

/// Whether a sendto(2) with an address is the kernel's alone.
pub(crate) fn goes_at_once(args: [u64; 6]) -> bool {
    let [.., address, bytes] = args;
    !has_daemon()
        || (unsettled_port(GuestAddr(address), bytes).is_none()
            && unix::Name::at(address, bytes).is_none()
            && args[3] & MSG_FASTOPEN == 0
            && !is_address_in_vain(args))
}

/// Whether a sendmsg(2) or recvmsg(2) is no more than send(2) or recvfrom(2) of a vector.
pub(crate) fn is_only_bytes(number: u64, [_, message, flags, ..]: [u64; 6]) -> bool {
    let Ok(message @ [address, ..]) = guest::read::<[u64; 7]>(GuestAddr(message)) else {
        return false;
    };
    let is_plain = if number == nr::SENDMSG {
        address == 0
    } else {
        !receive::wants_all(flags) && flags & MSG_ERRQUEUE == 0
    };
    is_plain && control_of(&message).is_none()
}

/// Before sendto(2), sendmsg(2) or sendmmsg(2): has datagrams get to receivers at other nodes. An answer ends
/// the call.
fn prepare_send(thread: &Thread, context: &Context, number: u64, args: [u64; 6]) -> Option<Answer> {
    find_unsettled(number, args, |to| {
        ask(thread, context, OP_SEND, [to.to_word(), 0, 0, 0, 0, 0]).err()
    })
}

/// Whether a call sends to a port of which this node has not asked.
pub(crate) fn is_unsettled(number: u64, args: [u64; 6]) -> bool {
    is_send(number) && find_unsettled(number, args, Some).is_some()
}

/// Whether a call sends, and may name addresses.
pub(crate) fn is_send(number: u64) -> bool {
    matches!(number, nr::SENDTO | nr::SENDMSG | nr::SENDMMSG)
}

/// Asks about the ports of such a call, which may have begun at another node. Returns whether the process has stayed meanwhile.
#[inline(never)] // Its room would be on the stack of every call.
pub(crate) fn try_settle(thread: &Thread, request: &Request) -> bool {
    let parks = park::count();
    // Who has never moved has asked here.
    if parks != 0 && has_daemon() {
        let mask = uninterruptible::mask(thread, request.mask);
        // Without an answer datagrams are lost, as any may be.
        let _ = find_unsettled(request.nr, request.args, |to| {
            ring_until_done(thread, mask, OP_SEND, [to.to_word(), 0, 0, 0]).err()
        });
    }
    park::count() == parks
}

/// The first thing that `visit` finds of the ports that a call sends to and of which this node has not asked.
fn find_unsettled<T>(
    number: u64,
    args: [u64; 6],
    visit: impl Fn(Destination) -> Option<T>,
) -> Option<T> {
    let at_address = |address: u64, bytes: u64| visit(unsettled_port(GuestAddr(address), bytes)?);
    let of_message = |at: GuestAddr| {
        let [address, bytes] = guest::read::<[u64; 2]>(at).ok()?;
        at_address(address, u64::from(host::uint_arg(bytes)))
    };
    match number {
        nr::SENDTO => at_address(args[4], args[5]),
        nr::SENDMSG => of_message(GuestAddr(args[1])),
        _ => messages(args).find_map(of_message),
    }
}

/// Where the messages of a sendmmsg(2) or recvmmsg(2) are.
pub(crate) fn messages(args: [u64; 6]) -> impl Iterator<Item = GuestAddr> {
    let count = u64::from(host::uint_arg(args[2])).min(PARTS_MAX);
    (0..count).map(move |index| GuestAddr(args[1]).plus(index * MESSAGE_BYTES))
}

/// Asks the port registry; an answer ends the call. A daemon without one says `ENOSYS`: the host's
/// call goes on.
fn ask(thread: &Thread, context: &Context, op: u64, args: [u64; 6]) -> Result<u64, Answer> {
    let mask = uninterruptible::mask(thread, context.mask);
    match ring_until_done(thread, mask, op, [args[0], args[1], args[2], 0]) {
        Ok(value) => Ok(value),
        Err(Some(Errno::ENOSYS)) => Ok(0),
        Err(Some(error)) => Err(Answer::from(Err(error))),
        Err(None) => Err(Answer::Interrupted),
    }
}

/// Whether a bind(2) is to one of the machine's own addresses.
pub(crate) fn names_own_port(args: [u64; 6]) -> bool {
    host::uint_arg(args[2]) <= ADDRESS_BYTES_MAX && own_port(GuestAddr(args[1]), args[2]).is_some()
}

/// bind(2) to such an address. The kernel of the node that has its port decides whether it may be shared.
pub(crate) fn bind_port(thread: &Thread, context: &Context, args: [u64; 6]) -> Answer {
    let [fd, wish @ ..] = args;
    match bind_at_home(thread, context, args) {
        Answer::Return(result) if result == Errno::EADDRINUSE.as_result() => {
            match remote::exchange(thread, context.mask, BIND_SHARED, fd, wish) {
                Attempt::Ended(result) => Answer::Return(result),
                Attempt::Here(_) => Answer::Return(result),
            }
        }
        answer => answer,
    }
}

/// Binds a socket at its own node.
fn bind_at_home(thread: &Thread, context: &Context, args: [u64; 6]) -> Answer {
    if !remote::takes(thread, nr::BIND, &args) {
        match ask(thread, context, OP_BIND, args) {
            Ok(0) => {}
            Ok(_) => return Answer::Return(0),
            Err(answer) => return answer,
        }
    }
    // Also by a move while the registry was asked.
    if remote::takes(thread, nr::BIND, &args) {
        return remote::execute(thread, context, nr::BIND, args);
    }
    // SAFETY: does not wait.
    unsafe { host::call(nr::BIND, args) }.into()
}

fn connect(thread: &Thread, context: &Context, args: [u64; 6]) -> Option<Answer> {
    own_port(GuestAddr(args[1]), args[2]).filter(|to| to.port != 0)?;
    let parks = park::count();
    if let Err(answer) = ask(thread, context, OP_CONNECT, args) {
        return Some(answer);
    }
    (park::count() == parks && uninterruptible::holds_signal(context.mask))
        .then(|| connect_at_once(thread, args))?
}

/// connect(2) while a signal waits, which must not come first: the registry would be asked again. As on Linux the connection is
/// begun, and only a wait for it is interrupted; `None` then.
fn connect_at_once(thread: &Thread, args: [u64; 6]) -> Option<Answer> {
    // SAFETY: the commands take a number.
    let fcntl =
        |command, value| unsafe { host::call(nr::FCNTL, [args[0], command, value, 0, 0, 0]) };
    // SAFETY: the guest's own call, which does not wait with that flag.
    let connect = || unsafe { host::call(nr::CONNECT, args) };
    let flags = fcntl(F_GETFL, 0).ok()?;
    if flags & O_NONBLOCK != 0 {
        return Some(connect().into());
    }
    fcntl(F_SETFL, flags | O_NONBLOCK).ok()?;
    // The second call tells what has come of the first.
    let result =
        connect().or_else(|error| if error == Errno::EINPROGRESS { connect() } else { Err(error) });
    let _ = fcntl(F_SETFL, flags);
    let waits = result == Err(Errno::EALREADY);
    thread.has_waited.set(waits);
    (!waits).then(|| result.into())
}

/// Whether a call may be about a connection that lives at another node, and mean something else to the socket of this one that brings its
/// bytes. A move may make it so, or end that.
pub(crate) fn is_about_relay(number: u64, args: [u64; 6]) -> bool {
    is_question(number, args)
        || number == nr::SENDTO && is_address_in_vain(args)
        || number == nr::SHUTDOWN && half_closes_relay(args)
}

/// Whether a shutdown(2) may end the writing, and only that, to such a socket.
pub(crate) fn half_closes_relay(args: [u64; 6]) -> bool {
    const SHUT_WR: u32 = 1;
    has_connections() && host::uint_arg(args[1]) == SHUT_WR && domain_of(args[0]) == Ok(AF_UNIX)
}

/// Whether that is so of its names, options or queue of errors.
fn is_question(number: u64, args: [u64; 6]) -> bool {
    let is_asked = || match number {
        nr::GETSOCKNAME | nr::GETPEERNAME => true,
        nr::CONNECT => unix::Name::of(args).is_none(),
        nr::GETSOCKOPT | nr::SETSOCKOPT => is_connections_option(option_named(args)),
        _ => wants_errors(number, args),
    };
    has_connections() && is_asked() && domain_of(args[0]) == Ok(AF_UNIX)
}

/// Whether a call about the options or names of a socket of this node needs nothing of the shim.
pub(crate) fn is_the_kernels(number: u64, args: [u64; 6]) -> bool {
    !matches!(option_named(args), [SOL_SOCKET, SO_PEERCRED | SO_PASSCRED])
        && !is_question(number, args)
}

/// Whether a call receives from the queue of errors (recv(2)).
fn wants_errors(number: u64, args: [u64; 6]) -> bool {
    match number {
        nr::RECVMSG => args[2] & MSG_ERRQUEUE != 0,
        nr::RECVFROM | nr::RECVMMSG => args[3] & MSG_ERRQUEUE != 0,
        _ => false,
    }
}

/// Answers such a call if the connection is of TCP: no errors are relayed. The socket that brings its bytes would give those instead,
/// as any of unix(7) does.
fn tell_no_errors(thread: &Thread, mask: SigSet, fd: u64) -> Option<Attempt> {
    match domain_at_home(thread, mask, fd) {
        Ok(AF_UNIX) => Some(Attempt::Here(0)),
        Ok(_) => Some(Attempt::Ended(Errno::EAGAIN.as_result())),
        Err(attempt) => attempt,
    }
}

/// The address family of a relayed connection; else what [`ask_connection`] says.
pub(super) fn domain_at_home(
    thread: &Thread,
    mask: SigSet,
    fd: u64,
) -> Result<u32, Option<Attempt>> {
    let (mut domain, mut bytes) = (AF_UNIX, size_of::<u32>());
    let args = [fd, SOL_SOCKET, SO_DOMAIN, (&raw mut domain) as u64, (&raw mut bytes) as u64, 0];
    match ask_connection(thread, mask, nr::GETSOCKOPT, args) {
        // The daemon has written it.
        Some(Attempt::Ended(0)) => Ok(core::hint::black_box(domain)),
        attempt => Err(attempt),
    }
}

/// The level and the name of the option that getsockopt(2) or setsockopt(2) is about.
fn option_named(args: [u64; 6]) -> [u64; 2] {
    [args[1], args[2]].map(|arg| host::uint_arg(arg).into())
}

/// Has a connection's home answer such a [question](is_question); `None`: it is none.
pub(crate) fn ask_connection(
    thread: &Thread,
    mask: SigSet,
    number: u64,
    args: [u64; 6],
) -> Option<Attempt> {
    let [fd, rest @ ..] = args;
    if wants_errors(number, args) {
        return tell_no_errors(thread, mask, fd);
    }
    let (nr, fd) = (host::uint_arg(number), host::int_arg(fd));
    let ask = || match remote::ask_elsewhere(thread, mask, nr, fd, rest) {
        // Its home has forgotten it.
        Attempt::Ended(result) if result == Errno::EBADF.as_result() => Attempt::Here(0),
        Attempt::Ended(0) if number == nr::SETSOCKOPT && is_option_of_both(option_named(args)) => {
            Attempt::Ended(set_option(args).map_or_else(Errno::as_result, u64::cast_signed))
        }
        attempt => attempt,
    };
    is_question(number, args).then(ask)
}

/// getsockopt(2) of `SO_PEERCRED`: the peer's PID comes first in `struct ucred`.
fn peer_credentials(args: [u64; 6]) -> Result<u64, Errno> {
    // SAFETY: the guest's own call; does not wait.
    let result = unsafe { host::call(nr::GETSOCKOPT, args) }?;
    if option_named(args) == [SOL_SOCKET, SO_PEERCRED] {
        let at = GuestAddr(args[3]);
        let pid: u32 = guest::read(at)?;
        guest::write(at, &by_pid::from_host(pid))?;
    }
    Ok(result)
}

/// setsockopt(2). `SO_PASSCRED`: who sends from another node is nobody there unless the daemon says who he is. It is told of `SO_LINGER`, too.
fn set_option(args: [u64; 6]) -> Result<u64, Errno> {
    // SAFETY: the guest's own call; does not wait.
    let result = unsafe { host::call(nr::SETSOCKOPT, args) }?;
    if option_named(args) == [SOL_SOCKET, SO_PASSCRED]
        && guest::read::<u32>(GuestAddr(args[3]))? != 0
        && domain_of(args[0]) == Ok(AF_UNIX)
    {
        let _ = ring(OP_KNOWS_SENDERS, [0; 4]);
    }
    if option_named(args) == [SOL_SOCKET, SO_LINGER] && linger::seconds_of(args[0]) != 0 {
        let _ = ring(OP_LINGERS, [0; 4]);
    }
    Ok(result)
}

/// Whether a sendmsg(2) asks the kernel for all of its sockets of TCP or UDP (sock_diag(7)), which are one node's.
fn asks_for_ports([fd, message, ..]: [u64; 6]) -> bool {
    const NETLINK_SOCK_DIAG: u32 = 4;
    const SOCK_DIAG_BY_FAMILY: u8 = 20;
    /// The higher byte of `NLM_F_DUMP`.
    const DUMP: u8 = 3;
    const TCP: u8 = 6;
    const UDP: u8 = 17;
    let Ok([address @ (1..), _, parts]) = guest::read::<[u64; 3]>(GuestAddr(message)) else {
        return false;
    };
    // `struct nlmsghdr`, and how `struct inet_diag_req_v2` begins.
    let request = || guest::read::<[u8; 18]>(GuestAddr(guest::read(GuestAddr(parts))?));
    guest::read(GuestAddr(address)) == Ok(AF_NETLINK)
        && matches!(request(), Ok([_, _, _, _, SOCK_DIAG_BY_FAMILY, 0, _, DUMP, .., TCP | UDP]))
        && option_of(fd, SO_PROTOCOL) == Ok(NETLINK_SOCK_DIAG)
}

/// The address family of a socket.
pub(super) fn domain_of(fd: u64) -> Result<u32, Errno> {
    option_of(fd, SO_DOMAIN)
}

/// An option of `SOL_SOCKET` that is a number.
fn option_of(fd: u64, option: u64) -> Result<u32, Errno> {
    let (mut value, mut bytes) = (0_u32, size_of::<u32>());
    let to = [(&raw mut value) as u64, (&raw mut bytes) as u64];
    // SAFETY: writes both, with their sizes.
    unsafe { host::call(nr::GETSOCKOPT, [fd, SOL_SOCKET, option, to[0], to[1], 0]) }?;
    // What the kernel wrote is not the compiler's to guess.
    Ok(core::hint::black_box(value))
}

/// Calls `visit` with the kind and the payload of each message of `SOL_SOCKET` in a control buffer.
fn for_messages(control: &mut [u8], mut visit: impl FnMut(u32, &mut [u8])) {
    let mut at = 0;
    while let Some(header) = control.get(at..at + CMSG_HEADER_BYTES) {
        let word = |from: usize| {
            u32::from_le_bytes([header[from], header[from + 1], header[from + 2], header[from + 3]])
        };
        let (len, level, kind) = (word(0) as usize, word(8), word(12));
        if len < CMSG_HEADER_BYTES {
            return;
        }
        let end = control.len().min(at.saturating_add(len));
        if u64::from(level) == SOL_SOCKET
            && let Some(payload) = control.get_mut(at + CMSG_HEADER_BYTES..end)
        {
            visit(kind, payload);
        }
        at = at.saturating_add(len).next_multiple_of(8);
    }
}

fn word_of(bytes: &[u8]) -> u32 {
    bytes.first_chunk().map_or(0, |word| u32::from_le_bytes(*word))
}

fn control_of(message: &[u64; 7]) -> Option<(GuestAddr, usize)> {
    let bytes = usize::try_from(message[CONTROL_BYTES_AT]).ok()?.min(CONTROL_BYTES_MAX);
    (message[CONTROL_AT] != 0 && bytes >= CMSG_HEADER_BYTES)
        .then_some((GuestAddr(message[CONTROL_AT]), bytes))
}

/// Whether a message may carry descriptors: then others may share what was private, which is noted.
pub(crate) fn share(thread: &Thread, message: GuestAddr) -> bool {
    let is_shared = guest::read(message).is_ok_and(|message| control_of(&message).is_some());
    if is_shared {
        thread.process().private.set_words(&[0; REMOTE_FD_WORDS]);
    }
    is_shared
}

/// Whether a descriptor of this node is one for [`OP_SENT`].
fn is_announced(number: u32) -> bool {
    host::fstat(number.into())
        .is_ok_and(|stat| matches!(stat.file_type(), FileType::Regular | FileType::None))
}

/// Tokens of the descriptors that a message carries and that live at another node.
struct Tokens {
    fds: [i32; DESCRIPTORS_MAX],
    count: usize,
}

impl Tokens {
    /// Puts a token in the place of a descriptor.
    fn replace(&mut self, number: &mut [u8]) -> Result<(), Errno> {
        let slot = self.fds.get_mut(self.count).ok_or(Errno::EINVAL)?;
        let token = ring(OP_PASS, [u64::from(word_of(number)), 0, 0, 0])?;
        *slot = host::int_arg(token);
        self.count += 1;
        number.copy_from_slice(&slot.to_le_bytes());
        Ok(())
    }
}

impl Drop for Tokens {
    fn drop(&mut self) {
        for fd in self.fds.iter().take(self.count) {
            // SAFETY: a descriptor of the shim's own.
            let _ = unsafe { host::call(nr::CLOSE, [host::fd_arg(*fd), 0, 0, 0, 0, 0]) };
        }
    }
}

/// sendmsg(2), if a message may carry more than bytes.
pub(super) fn send_message(thread: &Thread, context: &Context, args: [u64; 6]) -> Option<i64> {
    share(thread, GuestAddr(args[1])).then(|| {
        let transfer = Transfer::new(thread, context.mask, nr::SENDMSG, args, host::now());
        // SAFETY: the guest's own call.
        unsafe { transfer.complete(NOT_BEGUN) }
    })
}

/// sendmmsg(2), if one of the messages may.
fn send_messages(thread: &Thread, context: &Context, args: [u64; 6]) -> Option<Answer> {
    let one_by_one = messages(args).any(|at| share(thread, at));
    one_by_one.then(|| Answer::Return(remote::messages(thread, context.mask, nr::SENDMMSG, args)))
}

/// Issues a sendmsg(2), as [`gadget::once`]. Its receiver gets the descriptors and PIDs that the guest means. What stands for them meanwhile
/// is of this node alone, so it is closed before the process can move.
///
/// # Safety
/// As for [`gadget::once`].
#[inline(never)] // Its buffer would be on the stack of every call.
pub(crate) unsafe fn send_here(thread: &Thread, request: &Request) -> i64 {
    let mut control = [0u8; CONTROL_BYTES_MAX];
    let mut tokens = Tokens { fds: [0; DESCRIPTORS_MAX], count: 0 };
    let at = GuestAddr(request.args[1]);
    let mut message: [u64; 7] = guest::read(at).unwrap_or_default();
    let mut request = *request;
    if let Some((from, bytes)) = control_of(&message)
        && message[CONTROL_BYTES_AT] == bytes as u64
        && guest::read_bytes(from, &mut control[..bytes]).is_ok()
    {
        if let Err(error) = translate(thread, &mut control[..bytes], &mut tokens) {
            return error.as_result();
        }
        message[CONTROL_AT] = control.as_ptr() as u64;
        request.args[1] = message.as_ptr() as u64;
    } else if control_of(&message).is_some() {
        let _ = ring(OP_SENT, [host::fd_arg(-1), 0, 0, 0]);
    }
    // SAFETY: forwarded from the caller; what the request points to outlives the call.
    unsafe { gadget::once(&request) }
}

/// Makes control data that the guest sends the host's.
fn translate(thread: &Thread, control: &mut [u8], tokens: &mut Tokens) -> Result<(), Errno> {
    let mut outcome = Ok(());
    for_messages(control, |kind, payload| match kind {
        SCM_CREDENTIALS => {
            if let Some(pid) = payload.first_chunk_mut::<4>()
                && let Ok(host) = by_pid::to_host(u64::from(word_of(pid)))
            {
                *pid = host::uint_arg(host).to_le_bytes();
            }
        }
        SCM_RIGHTS => {
            for number in payload.as_chunks_mut::<4>().0 {
                if thread.process().remote.has(word_of(number).cast_signed()) {
                    outcome = outcome.and_then(|()| tokens.replace(number));
                } else if is_announced(word_of(number)) {
                    let _ = ring(OP_SENT, [word_of(number).into(), 0, 0, 0]);
                }
            }
        }
        _ => {}
    });
    outcome
}

fn receive_message(thread: &Thread, context: &Context, args: [u64; 6]) -> Option<Answer> {
    let before: [u64; 7] = guest::read(GuestAddr(args[1])).ok()?;
    let has_control = control_of(&before).is_some();
    if !has_control && !receive::wants_all(args[2]) {
        return None;
    }
    // SAFETY: the guest's own call.
    let result = unsafe { receive::message(thread, context.mask, args) }?;
    Some(Answer::Return(result))
}

/// Sees to what a call of the guest's has received from queues of this node, if it was one that receives messages.
pub(crate) fn received_here(thread: &Thread, request: &Request, result: i64) {
    let [_, at, second, fourth, ..] = request.args;
    let (messages, flags) = match request.nr {
        nr::RECVMSG => (1, second),
        nr::RECVMMSG => (result.max(0).unsigned_abs(), fourth),
        _ => return,
    };
    if result < 0 || !has_daemon() {
        return;
    }
    for index in 0..messages {
        let at = GuestAddr(at).plus(index * MESSAGE_BYTES);
        let _ = received(thread, at, flags, Sender::Here);
    }
}

/// Whose numbers the control data of a received message has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sender {
    /// The host's: a queue of this node.
    Here,
    /// The fabric's: a queue at another node, from which the daemon has installed descriptors.
    Elsewhere,
}

/// Makes what came with a message the fabric's: credentials and descriptors.
///
/// # Errors
/// `EFAULT`.
#[inline(never)] // Its buffer would be on the stack of every call.
pub(crate) fn received(
    thread: &Thread,
    at: GuestAddr,
    flags: u64,
    sender: Sender,
) -> Result<(), Errno> {
    const MSG_CMSG_CLOEXEC: u64 = 0x4000_0000;
    let message: [u64; 7] = guest::read(at)?;
    let Some((at, bytes)) = control_of(&message) else { return Ok(()) };
    let mut control = [0u8; CONTROL_BYTES_MAX];
    let control = &mut control[..bytes];
    guest::read_bytes(at, control)?;
    let mut is_changed = false;
    for_messages(control, |kind, payload| match kind {
        SCM_CREDENTIALS if sender == Sender::Here => {
            if let Some(pid) = payload.first_chunk_mut::<4>() {
                *pid = by_pid::from_host(word_of(pid)).to_le_bytes();
                is_changed = true;
            }
        }
        SCM_RIGHTS => adopt(thread, payload, flags & MSG_CMSG_CLOEXEC != 0, sender),
        _ => {}
    });
    if is_changed { guest::write_bytes(at, control) } else { Ok(()) }
}

/// Makes received descriptors what they are: tokens become what they stand for.
fn adopt(thread: &Thread, payload: &[u8], is_cloexec: bool, sender: Sender) {
    let mut list = [0i32; DESCRIPTORS_MAX];
    let mut count = 0;
    for (slot, number) in list.iter_mut().zip(payload.as_chunks::<4>().0) {
        *slot = word_of(number).cast_signed();
        count += 1;
    }
    let _ = adopt_all(thread, &mut list[..count], is_cloexec, sender);
}

/// The same for a descriptor that the daemon took from another process; it is closed if it cannot be one of the guest's.
///
/// # Errors
/// `EMFILE`, what the daemon answers.
pub(crate) fn adopt_taken(thread: &Thread, fd: i32) -> Result<u64, Errno> {
    let number = host::fd_arg(fd);
    adopt_all(thread, &mut [fd], true, Sender::Here).inspect_err(|_| {
        // SAFETY: the guest has not seen it.
        let _ = unsafe { host::call(nr::CLOSE, [number, 0, 0, 0, 0, 0]) };
    })?;
    Ok(number)
}

fn adopt_all(
    thread: &Thread,
    list: &mut [i32],
    is_cloexec: bool,
    sender: Sender,
) -> Result<(), Errno> {
    for fd in &*list {
        thread.process().private.remove(*fd);
        thread.process().no_terminals.remove(*fd);
    }
    let result = ring(OP_RECEIVED, [list.as_mut_ptr() as u64, list.len() as u64, 0, 0]);
    if result == Ok(1) {
        set_has_connections();
        // Its shutdown(2) and questions would be native.
        let _ = crate::filter::widen(thread.process());
    }
    for listed in list {
        // SAFETY: our list; volatile, because the daemon writes it behind the compiler's back.
        let listed = unsafe { (&raw const *listed).read_volatile() };
        let (number, is_remote) = if listed < 0 { (!listed, true) } else { (listed, false) };
        if is_remote {
            thread.process().remote.insert(number);
            // Without it, calls that are native otherwise meet the placeholder.
            let _ = crate::filter::widen(thread.process());
        }
        spread::note(thread.process(), number);
        records::note(thread, number);
        if is_remote || sender == Sender::Elsewhere {
            let args = [host::fd_arg(number), F_SETFD, u64::from(is_cloexec), 0, 0, 0];
            // SAFETY: sets the flag only.
            let _ = unsafe { host::call(nr::FCNTL, args) };
        }
    }
    result.map(|_| ())
}
