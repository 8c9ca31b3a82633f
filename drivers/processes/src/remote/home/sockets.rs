//! Home: socket calls of holders elsewhere (socket(7)).

use super::credentials::Known;
use super::execute::{Done, anew, value};
use super::in_transit::{Hands, InHand};
use super::objects::Object;
use super::waiting::{Waiting, until_cancelled};
use super::watch::ready_now;
use crate::node::Node;
use crate::remote::naming::unix;
use dunix_guest_abi::doorbell::OP_BOUND;
use dunix_ids::{NodeId, Pid};
use dunix_linux::messages::{self, Along};
use dunix_linux::place::become_user;
use dunix_linux::socket_options::try_is_of_another_network;
use dunix_linux::stand_in::{connect_as_process, listen_as_process};
use dunix_linux::{Errno, Result};
use dunix_wire::processes::image::{DATAGRAM_BYTES_MAX, User};
use dunix_wire::processes::{CallExtra, CallOutcome, DescriptorImage};
use rustix::event::PollFlags;
use rustix::fs::OFlags;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketType, getpeername, sockopt};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::Notify;

/// `MSG_*` of `sys/socket.h`.
const PEEK: i32 = 0x2;
const TRUNCATED_LENGTH: i32 = 0x20;
const DONT_WAIT: i32 = 0x40;
const WAIT_ALL: i32 = 0x100;
const CONTROL_TRUNCATED: i32 = 0x8;
const ERROR_QUEUE: i32 = 0x2000;
/// `SOCK_NONBLOCK` of accept4(2).
const NONBLOCKING: i32 = 0o4000;

fn is_stream(object: &Object) -> bool {
    sockopt::socket_type(&object.original) == Ok(SocketType::STREAM)
}

pub(super) fn is_unix(object: &Object) -> bool {
    sockopt::socket_domain(&object.original) == Ok(AddressFamily::UNIX)
}

/// Whether it is a socket of netlink(7) in a network that a guest has made. This daemon owns the guests' namespace of users, so it has all
/// capabilities in every such network, whichever are in effect; and a request may name another one by a process or descriptor of the daemon's.
fn rules_a_network(object: &Object) -> bool {
    sockopt::socket_domain(&object.original) == Ok(AddressFamily::NETLINK)
        && try_is_of_another_network(object.original.as_fd()) != Ok(false)
}

/// send(2) and kin: bytes, address and flags; descriptors go with the first bytes. A stream
/// takes all before it returns, unless it is cancelled.
async fn send(
    object: &Arc<Object>,
    (data, address, flags): (&[u8], &[u8], i32),
    mut along: Along<'_>,
    cancelled: &Notify,
) -> Result<Done> {
    if rules_a_network(object) {
        return Err(Errno::PERM);
    }
    let mut waiting = Waiting::to_write(object, cancelled).for_socket();
    if flags & DONT_WAIT != 0 {
        waiting = waiting.at_once();
    }
    let socket = object.original.as_fd();
    let flags = flags | DONT_WAIT;
    let is_stream = is_stream(object);
    let mut sent = 0;
    loop {
        let rest = data.get(sent..).unwrap_or(&[]);
        let attempt = || messages::send_with(socket, rest, address, along, flags);
        match waiting.until_done(attempt).await {
            Ok(count) => sent += count,
            Err(errno) if sent == 0 => return Err(errno),
            Err(_) => break,
        }
        along.descriptors = &[];
        if sent >= data.len() || !is_stream {
            break;
        }
    }
    Ok(value(sent))
}

impl Node {
    /// Who a message by a socket is from, if its receiver may be told.
    pub(super) async fn sender_to(
        &self,
        object: &Object,
        pid: Pid,
        named: Option<[u32; 2]>,
    ) -> Option<Known> {
        if is_unix(object) { self.sender(pid, named).await } else { None }
    }

    /// send(2) and kin for a process elsewhere, with descriptors that its node has described. From these on it is this node that
    /// lets them go.
    pub(crate) async fn send(
        self: &Arc<Node>,
        (known, object): (Option<Known>, &Arc<Object>),
        message: (&[u8], &[u8], i32),
        (descriptors, control): (Vec<DescriptorImage>, &[messages::Control]),
        cancelled: &Notify,
    ) -> Result<Done> {
        let along = Along { descriptors: &[], sender: known.as_ref().map(Known::sender), control };
        if descriptors.is_empty() {
            return send(object, message, along, cancelled).await;
        }
        let sent = self.send_with(object, message, (descriptors, along), cancelled).await;
        let sent = sent.unwrap_or_else(super::execute::failed);
        Ok(CallOutcome { extra: CallExtra::Taken, ..sent })
    }

    async fn send_with(
        self: &Arc<Node>,
        object: &Arc<Object>,
        message: (&[u8], &[u8], i32),
        (descriptors, along): (Vec<DescriptorImage>, Along<'_>),
        cancelled: &Notify,
    ) -> Result<Done> {
        let _in_hand = self.passing.hands().take();
        let descriptors = self.delivered(descriptors).await?;
        let borrowed: Vec<BorrowedFd<'_>> = descriptors.iter().map(AsFd::as_fd).collect();
        send(object, message, Along { descriptors: &borrowed, ..along }, cancelled).await
    }

    /// recv(2) and kin, with so many bytes and these flags.
    pub(crate) async fn receive(
        self: &Arc<Node>,
        from: NodeId,
        object: &Arc<Object>,
        (bytes, flags): (u32, i32),
        cancelled: &Notify,
    ) -> Result<Done> {
        let hands = self.passing.hands();
        let (mut outcome, received, _in_hand) =
            receive(object, bytes, flags, (cancelled, hands)).await?;
        object.is_served.store(true, Ordering::Relaxed);
        let CallExtra::Message { control, flags, descriptors, .. } = &mut outcome.extra else {
            return Ok(outcome);
        };
        for_credentials(control, |credentials| self.rename(credentials));
        if !received.is_empty() {
            match self.describe_received(from, received).await {
                Ok(mut offer) => {
                    *descriptors = std::mem::take(&mut offer.descriptors);
                    offer.was_taken();
                }
                Err(_) => *flags |= CONTROL_TRUNCATED,
            }
        }
        Ok(outcome)
    }

    /// Makes `struct ucred` of this node one of the fabric: who has no number there has 0. Who is nobody's peer stays so.
    pub(crate) fn rename(&self, credentials: &mut [u8; 12]) {
        /// The owner of no socket's peer.
        const NONE: [u8; 4] = [0xff; 4];
        let words = credentials.as_chunks_mut::<4>().0;
        let [pid, ids @ ..] = words else { return };
        if ids.iter().all(|id| *id == NONE) {
            return;
        }
        let host = u32::from_ne_bytes(*pid);
        let named = self.look(|state| state.table.was_host(host));
        *pid = named.map_or(0, Pid::get).to_ne_bytes();
        for id in ids {
            *id = self.shown_id(u32::from_ne_bytes(*id)).to_ne_bytes();
        }
    }

    /// The same for the answer to `SO_PEERGROUPS`: room for groups, then how many bytes of it they fill.
    pub(super) fn rename_groups(&self, answer: &mut [u8]) {
        let Some((room, bytes)) = answer.split_last_chunk_mut() else { return };
        let count = u32::from_ne_bytes(*bytes) as usize / size_of::<u32>();
        for group in room.as_chunks_mut().0.iter_mut().take(count) {
            *group = self.shown_id(u32::from_ne_bytes(*group)).to_ne_bytes();
        }
    }
}

/// Calls `visit` for each `struct ucred` in control data (unix(7), `SCM_CREDENTIALS`).
pub(crate) fn for_credentials(control: &mut [u8], mut visit: impl FnMut(&mut [u8; 12])) {
    const HEADER_BYTES: usize = 16;
    /// `SOL_SOCKET`, `SCM_CREDENTIALS`.
    const KIND: [u8; 8] = [1, 0, 0, 0, 2, 0, 0, 0];
    let mut at = 0;
    while let Some(header) = control.get(at..at + HEADER_BYTES) {
        let length = header.first_chunk().map_or(0, |w| u32::from_ne_bytes(*w)) as usize;
        let is_it = header[8..] == KIND;
        let payload = control.get_mut(at + HEADER_BYTES..).and_then(<[u8]>::first_chunk_mut);
        if length < HEADER_BYTES {
            return;
        }
        if let Some(credentials) = payload.filter(|_| is_it) {
            visit(credentials);
        }
        at += length.next_multiple_of(8);
    }
}

/// recv(2) and kin, with the descriptors of the message, which are in hand.
async fn receive(
    object: &Arc<Object>,
    bytes: u32,
    flags: i32,
    (cancelled, hands): (&Notify, &Arc<Hands>),
) -> Result<(Done, Vec<OwnedFd>, Option<InHand>)> {
    let mut waiting = Waiting::to_read(object, cancelled).for_socket();
    if flags & (DONT_WAIT | ERROR_QUEUE) != 0 {
        waiting = waiting.at_once();
    }
    let wants_all = flags & WAIT_ALL != 0 && flags & PEEK == 0 && is_stream(object);
    let socket = object.original.as_fd();
    let flags = (flags & !WAIT_ALL) | DONT_WAIT;
    let mut data = vec![0; (bytes as usize).min(DATAGRAM_BYTES_MAX)];
    let mut filled = 0;
    loop {
        let attempt = || {
            let mut receive = || {
                let receive = || messages::receive(socket, &mut data[filled..], flags);
                hands.receive(receive, |message| !message.descriptors.is_empty())
            };
            match receive() {
                // A socket of datagrams tells of shutdown(2) only who waits. Something may have come just before that.
                Err(Errno::AGAIN) if waiting.waits() && is_read_shut(object) => receive()
                    .map_err(|errno| if errno == Errno::AGAIN { Errno::SHUTDOWN } else { errno }),
                received => received,
            }
        };
        let (message, in_hand) = match waiting.until_done(attempt).await {
            Ok(message) => message,
            Err(errno) if filled == 0 && errno != Errno::SHUTDOWN => return Err(errno),
            // What has come already is not lost.
            Err(_) => {
                let done = with_data(data, filled, filled, CallExtra::None);
                return Ok((done, Vec::new(), None));
            }
        };
        let got = message.bytes.min(data.len() - filled);
        filled += got;
        // What has control data ends a wait for all bytes.
        let is_plain = message.control.is_empty() && message.descriptors.is_empty();
        if wants_all && is_plain && got > 0 && filled < data.len() {
            continue;
        }
        let (address, control, flags_now) = (message.address, message.control, message.flags);
        let descriptors = Vec::new();
        let extra = CallExtra::Message { address, control, flags: flags_now, descriptors };
        let is_length = flags & TRUNCATED_LENGTH != 0 && filled == got;
        let result = if is_length { message.bytes } else { filled };
        return Ok((with_data(data, filled, result, extra), message.descriptors, in_hand));
    }
}

fn is_read_shut(object: &Object) -> bool {
    ready_now(&object.original) & PollFlags::RDHUP.bits() != 0
}

fn with_data(mut data: Vec<u8>, filled: usize, result: usize, extra: CallExtra) -> Done {
    data.truncate(filled);
    CallOutcome { data, extra, ..value(result) }
}

impl Node {
    /// accept4(2): the connection is an object of this node, for the caller's.
    pub(super) async fn accept(
        &self,
        object: &Arc<Object>,
        from: NodeId,
        flags: i32,
        cancelled: &Notify,
    ) -> Result<Done> {
        let mut waiting = Waiting::to_read(object, cancelled).for_socket();
        if sockopt::socket_acceptconn(&object.original) != Ok(true) {
            // It fails, and need not become ready for that.
            waiting = waiting.at_once();
        }
        const READY: u16 = 0x1 | 0x8 | 0x10;
        let is_nonblocking = flags & NONBLOCKING != 0;
        // accept(2) has no flag not to wait.
        let attempt = || {
            object
                .in_turn(waiting.waits(), READY, |fd| messages::accept(fd.as_fd(), is_nonblocking))
        };
        let (connection, address) = waiting.until_done(attempt).await?;
        object.is_served.store(true, Ordering::Relaxed);
        let extra = self.keep_connection(connection, address, from)?;
        Ok(CallOutcome { extra, ..value(0) })
    }

    /// listen(2). Clients of a Unix socket are told who has.
    pub(super) async fn listen(
        self: &Arc<Node>,
        object: &Arc<Object>,
        backlog: i32,
        (pid, user): (Pid, &User),
    ) -> Result<Done> {
        if !is_unix(object) {
            rustix::net::listen(&object.original, backlog)?;
            return self.prepare_port(object, OP_BOUND, &[]).await.map(|_| value(0));
        }
        let (User { uid, gid, groups }, begins) = (self.own_user(user)?, self.standing_for(pid));
        let object = object.clone();
        let listen = move || {
            become_user((uid, gid), &groups)?;
            listen_as_process(object.original.as_fd(), backlog, begins)
        };
        until_cancelled(listen, &Notify::new()).await.map(|()| value(0))
    }

    /// connect(2) of a Unix socket, whose peer is told who has.
    pub(super) async fn connect_unix(
        self: &Arc<Node>,
        object: &Arc<Object>,
        address: &[u8],
        (pid, user): (Pid, &User),
        cancelled: &Notify,
    ) -> Result<Done> {
        let address = match (address.get(unix::FAMILY.len()..), unix::path(address)) {
            (Some([0, name @ ..]), _) => SocketAddrUnix::new_abstract_name(name)?,
            (_, path) => SocketAddrUnix::new(path.ok_or(Errno::INVAL)?)?,
        };
        // It waits while the listener's queue is full, and no event tells when that is over.
        let never = Notify::new();
        let ends_wait =
            if Waiting::to_write(object, cancelled).waits() { cancelled } else { &never };
        let (User { uid, gid, groups }, begins) = (self.own_user(user)?, self.standing_for(pid));
        let object = object.clone();
        let connect = move || {
            become_user((uid, gid), &groups)?;
            let socket = object.original.as_fd();
            let had_none = getpeername(socket).is_err();
            match connect_as_process(socket, &address, begins) {
                // Its process was ended before it could tell.
                Err(Errno::INTR) if had_none && getpeername(socket).is_ok() => Ok(()),
                connected => connected,
            }
        };
        match self.names.connects.pass(cancelled, until_cancelled(connect, ends_wait)).await {
            Some(connected) => connected.map(|()| value(0)),
            None => Ok(anew()),
        }
    }

    /// Notes the host's number of a process that stands for one of another node.
    pub(crate) fn standing_for(self: &Arc<Node>, pid: Pid) -> impl Fn(u32) + Clone + use<> {
        let node = self.clone();
        move |host| node.note_stand_in(host, pid)
    }
}

/// connect(2) of any other socket. A call that is cancelled goes on; made anew, it waits for the same connection.
pub(super) async fn connect(
    object: &Arc<Object>,
    address: &[u8],
    cancelled: &Notify,
) -> Result<Done> {
    let waiting = Waiting::to_write(object, cancelled).for_socket();
    let socket = &object.original;
    let begun = begin_connect(object, waiting.waits(), address);
    match begun {
        Err(Errno::INPROGRESS | Errno::ALREADY) if waiting.waits() => {}
        Err(Errno::ISCONN) if object.is_connecting.swap(false, Ordering::AcqRel) => {
            return Ok(value(0));
        }
        other => return other.map(|()| value(0)),
    }
    object.is_connecting.store(true, Ordering::Release);
    const DECIDED: u16 = 0x4 | 0x8 | 0x10;
    let decided = || if ready_now(socket) & DECIDED == 0 { Err(Errno::AGAIN) } else { Ok(()) };
    let when_over = |errno| if errno == Errno::AGAIN { Errno::INPROGRESS } else { errno };
    waiting.until_done(decided).await.map_err(when_over)?;
    object.is_connecting.store(false, Ordering::Release);
    // A further call takes the outcome, as the one that waits in the kernel would have.
    messages::connect(socket.as_fd(), address)?;
    Ok(value(0))
}

/// Starts to connect without waiting for the peer.
fn begin_connect(object: &Object, waits: bool, address: &[u8]) -> Result<()> {
    let socket = &object.original;
    let _turn = crate::node::lock(&object.turn);
    let flags = rustix::fs::fcntl_getfl(socket)?;
    if waits {
        rustix::fs::fcntl_setfl(socket, flags | OFlags::NONBLOCK)?;
    }
    let begun = messages::connect(socket.as_fd(), address);
    if waits {
        rustix::fs::fcntl_setfl(socket, flags)?;
    }
    begun
}
