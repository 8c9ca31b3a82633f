//! Connected stream sockets that only processes have which move together: the socket stays at its home, and its bytes follow them.
//!
//! ```text
//! home: socket ==relay==> a socket of the process's node --its relay is halted, what it has goes along--> the next node's ==relay== home
//! ```
//! Names and options are the home's to tell. A socket comes back as it is to a process that comes home, unless something waits for it on the way.
//!
//! Refuses: a socket that others may have, one that tells who sends or signals, one with an error that nobody has seen, and both ends of a
//! connection that one process has, which may rely on having at once what it has just sent itself; one of them may still wait in its listener. Those stay, for calls.

use super::opened::{Opened, make_known};
use super::socket_pairs::{PEEK_OFFSET, fill, option_of, peers_of, set_options, take, unread_of};
use crate::host::{guest_id, number_of};
use crate::moving::sharing::objects::Journey;
use crate::node::{Node, lock};
use crate::remote::{
    CarriedEnd, HaltedRelays, Holders, Object, Offer, PendingRelay, Purpose, Relay, Socket,
    StandsFor, is_write_shut, linger_of, ready_now,
};
use crate::slots::Numbered;
use dunix_ids::{NodeId, ObjectId, Pid};
use dunix_linux::Errno;
use dunix_wire::processes::relay::{Direction, Follows};
use dunix_wire::processes::resident::{
    CONNECTION_BYTES_MAX, CONNECTIONS_MAX, ConnectionImage, SocketImage,
};
use rustix::event::PollFlags;
use rustix::fs::{OFlags, Stat, fcntl_getfl, fstat};
use rustix::io::{fcntl_dupfd_cloexec, ioctl_fionread};
use rustix::net::{
    AddressFamily, Shutdown, SocketAddrAny, SocketFlags, SocketType, getpeername, getsockname,
    shutdown, socketpair, sockopt,
};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex};

/// `SO_OOBINLINE`, `SO_RCVLOWAT`, `SO_RCVTIMEO`, `SO_SNDTIMEO`: the others are the home's.
const OPTIONS: [u32; 4] = [10, 18, 20, 21];
/// `SO_LINGER`, which goes along if it has a time.
const LINGER: u32 = 13;
/// `SO_ZEROCOPY`
const ZERO_COPY: u32 = 60;

/// What the source keeps for the connections of frozen processes until it is known where they live.
#[derive(Default)]
pub(crate) struct Departing {
    halted: HaltedRelays,
    /// Sockets of this node that get their first relay.
    offer: Mutex<Option<Offer>>,
}

impl Departing {
    /// Has relays stop that only these processes have, which are to go to a node.
    pub(crate) async fn of(
        node: &Arc<Node>,
        frozen: &[Pid],
        to: NodeId,
        journey: Journey,
    ) -> Departing {
        if journey != Journey::Move {
            return Departing::default();
        }
        let halted = node.halt_relays(frozen, to).await;
        Departing { halted, offer: Mutex::new(Some(Offer::new(node.clone(), to))) }
    }

    /// The processes live elsewhere.
    pub(crate) fn note_gone(&self) {
        if let Some(offer) = lock(&self.offer).take() {
            offer.was_taken();
        }
        self.halted.note_gone();
    }
}

/// The connections that follow frozen processes.
#[derive(Debug, Default)]
pub(crate) struct Connections {
    by_inode: BTreeMap<u64, u32>,
    /// Those that were objects of other nodes to the processes so far.
    by_object: BTreeMap<ObjectId, u32>,
    pub(crate) described: Vec<ConnectionImage>,
}

/// A socket that only these processes have: a connected one, or a listener in which a connection waits.
struct Candidate {
    fd: OwnedFd,
    /// Of unix(7): the number of its peer.
    peer: Option<u32>,
    /// Otherwise: its names.
    names: Option<[SocketAddr; 2]>,
    /// Of a listener: its name.
    listens_at: Option<SocketAddrAny>,
    holders: BTreeSet<u32>,
}

impl Candidate {
    /// None, if it is neither.
    fn of(fd: OwnedFd, peer: Option<u32>, holders: BTreeSet<u32>) -> Option<Candidate> {
        let own = getsockname(&fd).ok();
        let Ok(its) = getpeername(&fd) else {
            let has_one = sockopt::socket_acceptconn(&fd) == Ok(true)
                && ready_now(&fd) & PollFlags::IN.bits() != 0;
            let name = own.filter(|_| has_one)?;
            return Some(Candidate { fd, peer, names: None, listens_at: Some(name), holders });
        };
        let names = [own, its].map(|name| name.and_then(|name| internet(&name)));
        let names = if let [Some(own), Some(its)] = names { Some([own, its]) } else { None };
        Some(Candidate { fd, peer, names, listens_at: None, holders })
    }

    /// Whether its other end may be what waits in a listener.
    fn may_wait_in(&self, listener: &Candidate) -> bool {
        let Some([own, peer]) = self.names else {
            return self.peer.is_none()
                && getpeername(&self.fd).is_ok_and(|name| name == listener.listens_at);
        };
        let port = listener.listens_at.as_ref().and_then(internet).map(|name| name.port());
        port == Some(peer.port()) && (peer.ip().is_loopback() || peer.ip() == own.ip())
    }
}

/// Such sockets, by number.
#[derive(Default)]
struct Candidates {
    connected: BTreeMap<u32, Candidate>,
    listeners: BTreeMap<u32, Candidate>,
    by_names: BTreeMap<[SocketAddr; 2], u32>,
}

impl FromIterator<(u32, Candidate)> for Candidates {
    fn from_iter<T: IntoIterator<Item = (u32, Candidate)>>(sockets: T) -> Candidates {
        let (listeners, connected): (BTreeMap<u32, Candidate>, BTreeMap<u32, Candidate>) =
            sockets.into_iter().partition(|(_, one)| one.listens_at.is_some());
        let named = connected.iter().filter_map(|(number, one)| Some((one.names?, *number)));
        Candidates { by_names: named.collect(), connected, listeners }
    }
}

impl Candidates {
    /// Whether one of those who have a socket has the other end of its connection, too.
    fn have_both_ends(&self, one: &Candidate) -> bool {
        let by_name = one.names.and_then(|[own, peer]| self.by_names.get(&[peer, own]));
        let is_shared = |other: &Candidate| !other.holders.is_disjoint(&one.holders);
        match one.peer.iter().chain(by_name).find_map(|number| self.connected.get(number)) {
            Some(other) => is_shared(other),
            None => self.listeners.values().any(|it| is_shared(it) && one.may_wait_in(it)),
        }
    }
}

impl Connections {
    /// Looks for them among what frozen processes have, given by their host numbers.
    pub(crate) fn of(
        node: &Node,
        host_pids: &BTreeSet<u32>,
        opened: &Opened,
        departing: &Departing,
    ) -> Connections {
        let (mut connections, mut bytes) = (Connections::default(), 0);
        let mut offer = lock(&departing.offer);
        let Some(offer) = offer.as_mut() else { return connections };
        let numbers = opened.sockets().filter_map(|link| number_of(link));
        let look = |number| Some((number, look_at(node, host_pids, opened, number)?));
        let candidates: Candidates = numbers.filter_map(look).collect();
        let halted = departing.halted.numbers();
        let is_relayed = |(number, _): &(&u32, &Candidate)| halted.contains(&u64::from(**number));
        let (relayed, fresh): (Vec<_>, Vec<_>) = candidates.connected.iter().partition(is_relayed);
        let mut take = |connections: &mut Connections, (number, candidate): (&u32, &Candidate)| {
            if connections.is_full() || candidates.have_both_ends(candidate) {
                return;
            }
            let room = CONNECTION_BYTES_MAX - bytes;
            // One that cannot be looked at stays.
            if let Ok(Some(image)) = describe(node, candidate, &departing.halted, offer, room) {
                bytes += bytes_of(&image);
                let at = connections.add(image);
                connections.by_inode.insert((*number).into(), at);
            }
        };
        // First those that have a relay: one that stays would get a further one behind it with each move.
        relayed.into_iter().for_each(|socket| take(&mut connections, socket));
        let room = CONNECTIONS_MAX - connections.described.len();
        for (side, socket) in departing.halted.called().take(room) {
            side.take_along();
            let image = ConnectionImage::new(side.object(), socket.clone());
            let at = connections.add(ConnectionImage { inherits: true, ..image });
            connections.by_object.insert(side.object(), at);
        }
        fresh.into_iter().for_each(|socket| take(&mut connections, socket));
        connections
    }

    fn is_full(&self) -> bool {
        self.described.len() == CONNECTIONS_MAX
    }

    fn add(&mut self, image: ConnectionImage) -> u32 {
        self.described.push(image);
        u32::try_from(self.described.len() - 1).unwrap_or(u32::MAX)
    }

    /// The one that has this socket.
    pub(crate) fn find(&self, inode: u64) -> Option<u32> {
        self.by_inode.get(&inode).copied()
    }

    /// The one that is an object of another node.
    pub(crate) fn find_object(&self, object: ObjectId) -> Option<u32> {
        self.by_object.get(&object).copied()
    }
}

fn bytes_of(image: &ConnectionImage) -> usize {
    image.socket.content.len() + image.waiting.len() + image.unsent.len()
}

fn look_at(
    node: &Node,
    host_pids: &BTreeSet<u32>,
    opened: &Opened,
    number: u32,
) -> Option<Candidate> {
    let holders = opened.holders_of(format!("socket:[{number}]").as_bytes());
    // What stands for an object of another node goes along as it is.
    let stands = |(host, fd): &(u32, i32)| node.look(|state| state.has_remote(*host, *fd));
    if holders.iter().any(stands) {
        return None;
    }
    let fd = take(node, host_pids, opened, number)?;
    let peer = opened.peer_of(number).map(|socket| socket.peer);
    Candidate::of(fd, peer, holders.iter().map(|(pid, _)| *pid).collect())
}

/// An address of ip(7), the same whichever family its socket is of.
fn internet(name: &SocketAddrAny) -> Option<SocketAddr> {
    let address = SocketAddr::try_from(name.clone()).ok()?;
    Some(SocketAddr::new(address.ip().to_canonical(), address.port()))
}

/// Describes a connection; none if it is to stay. `room`: how many bytes may go along.
fn describe(
    node: &Node,
    candidate: &Candidate,
    halted: &HaltedRelays,
    offer: &mut Offer,
    room: usize,
) -> Result<Option<ConnectionImage>, Errno> {
    let (fd, stat) = (&candidate.fd, fstat(&candidate.fd)?);
    let Some(mut socket) = socket_image(node, fd, &stat)? else { return Ok(None) };
    let file = (stat.st_dev, stat.st_ino);
    if let Some(side) = halted.find(file) {
        let Some(Socket { fd: ours, waiting }) = side.relayed() else { return Ok(None) };
        // An image has no place for the mark of an urgent byte.
        if ready_now(ours) & PollFlags::PRI.bits() != 0 {
            return Ok(None);
        }
        let unread = |end: &OwnedFd| {
            let queued = usize::try_from(ioctl_fionread(end)?).unwrap_or(usize::MAX);
            unread_of(end, queued)
        };
        let (Some(content), Some(unsent)) = (unread(fd)?, unread(ours)?) else { return Ok(None) };
        socket.content = content;
        let ObjectId { home, serial: object } = side.object();
        let (inherits, waiting, unsent) = (true, waiting.clone(), side.written(unsent));
        let is_read_shut = has_read_shut(fd);
        let image =
            ConnectionImage { home, object, inherits, socket, waiting, unsent, is_read_shut };
        if bytes_of(&image) > room {
            return Ok(None);
        }
        side.take_along();
        return Ok(Some(image));
    }
    if node.look(|state| state.has_relay(file)) {
        // It was not halted.
        return Ok(None);
    }
    let object = Object::new(fcntl_dupfd_cloexec(fd, 0)?, Purpose::Relay, Vec::new());
    let object = offer.keep(object).map_err(|_| Errno::NFILE)?;
    Ok(Some(ConnectionImage::new(ObjectId { home: node.id, serial: object }, socket)))
}

/// Whether a socket takes nothing more, by its own will or its peer's (poll(2), `POLLRDHUP`).
fn has_read_shut(socket: &OwnedFd) -> bool {
    ready_now(socket) & PollFlags::RDHUP.bits() != 0
}

/// Describes a connected socket without what is in it; none if it cannot be relayed.
pub(crate) fn socket_image(
    node: &Node,
    fd: &OwnedFd,
    stat: &Stat,
) -> Result<Option<SocketImage>, Errno> {
    const FAMILIES: [AddressFamily; 3] =
        [AddressFamily::UNIX, AddressFamily::INET, AddressFamily::INET6];
    let flags = fcntl_getfl(fd)?;
    if flags.contains(OFlags::PATH) {
        return Ok(None);
    }
    let events = PollFlags::from_bits_retain(ready_now(fd));
    let is_plain = !flags.contains(OFlags::ASYNC) && !node.heralds.own(fd)
        && FAMILIES.contains(&sockopt::socket_domain(fd)?)
        // What is over has nothing to bring.
        && !events.intersects(PollFlags::ERR | PollFlags::HUP)
        && sockopt::socket_type(fd)? == SocketType::STREAM
        && !sockopt::socket_passcred(fd).unwrap_or(false)
        && option_of(fd, ZERO_COPY).is_ok_and(|value| value.iter().all(|byte| *byte == 0))
        // TCP of older kernels has none.
        && option_of(fd, PEEK_OFFSET).ok().is_none_or(|value| value == (-1_i32).to_ne_bytes())
        // One that stands for a process is its node's.
        && node.look(|state| state.pidfds.find(stat).is_none());
    if !is_plain {
        return Ok(None);
    }
    // One that this daemon has accepted for a process elsewhere is nobody's.
    let ids = [stat.st_uid, stat.st_gid].map(|id| guest_id(id, node.ids_base));
    let [Some(uid), Some(gid)] = ids else { return Ok(None) };
    let number = u32::try_from(node.arena.shown_number(stat.st_ino));
    let options = OPTIONS.into_iter().chain(linger_of(fd).map(|_| LINGER));
    Ok(Some(SocketImage {
        number: number.map_err(|_| Errno::OVERFLOW)?,
        content: Vec::new(),
        uid,
        gid,
        is_write_shut: is_write_shut(fd),
        flags: flags.bits(),
        options: options.filter_map(|o| Some((o, option_of(fd, o).ok()?))).collect(),
    }))
}

/// Which connected sockets of this node, each with a number, can be relayed: those that no process here has, and but one end of
/// each connection.
pub(crate) fn relayable(
    node: &Node,
    sockets: Vec<(u64, OwnedFd)>,
) -> Vec<(u64, OwnedFd, SocketImage)> {
    let link = |fd: &OwnedFd| Some(format!("socket:[{}]", fstat(fd).ok()?.st_ino).into_bytes());
    let links: Vec<Vec<u8>> = sockets.iter().filter_map(|(_, fd)| link(fd)).collect();
    let (holders, peers) = (Holders::of(node, links.iter().cloned()), peers_of(links.iter()));
    let is_free = |fd: &OwnedFd, stat: &Stat| {
        let its = link(fd).and_then(|link| holders.of_link(&link).map(<[_]>::is_empty));
        its == Some(true) && !holders.may_lack(node, (stat.st_dev, stat.st_ino))
    };
    let look = |(object, fd): (u64, OwnedFd)| {
        let stat = fstat(&fd).ok().filter(|stat| is_free(&fd, stat))?;
        let image = socket_image(node, &fd, &stat).ok()??;
        let number = u32::try_from(stat.st_ino).ok()?;
        let peer = peers.get(&number).map(|socket| socket.peer);
        // As if one process had them all.
        let candidate = Candidate::of(fd, peer, BTreeSet::from([0]))?;
        Some(((number, object, image), (number, candidate)))
    };
    let (images, candidates): (Vec<_>, Vec<_>) = sockets.into_iter().filter_map(look).unzip();
    let mut candidates: Candidates = candidates.into_iter().collect();
    let is_one_end = |number: &u32| {
        candidates.connected.get(number).is_some_and(|one| !candidates.have_both_ends(one))
    };
    let images: Vec<_> = images.into_iter().filter(|(number, ..)| is_one_end(number)).collect();
    let found = images.into_iter().filter_map(|(number, object, image)| {
        Some((object, candidates.connected.remove(&number)?.fd, image))
    });
    found.collect()
}

/// Describes a connection of this node that is new for a process of another one; none if it cannot be relayed, or that node has its other end
/// for calls. `called`: what it has of these.
pub(crate) fn new_to_relay(
    node: &Node,
    socket: &OwnedFd,
    called: &[Arc<Object>],
) -> Option<SocketImage> {
    let image = socket_image(node, socket, &fstat(socket).ok()?).ok()??;
    let number = |fd: &OwnedFd| u32::try_from(fstat(fd).ok()?.st_ino).ok();
    let copy = |fd: &OwnedFd| fcntl_dupfd_cloexec(fd, 0).ok();
    let link = format!("socket:[{}]", number(socket)?).into_bytes();
    let peer = peers_of(std::iter::once(&link)).into_values().next().map(|socket| socket.peer);
    let one = || BTreeSet::from([0]);
    let look = |object: &Arc<Object>| {
        let fd = copy(&object.original)?;
        Some((number(&fd)?, Candidate::of(fd, None, one())?))
    };
    let others: Candidates = called.iter().filter_map(look).collect();
    let is_apart = !others.have_both_ends(&Candidate::of(copy(socket)?, peer, one())?);
    is_apart.then_some(image)
}

/// A connection that has come.
pub(crate) struct MadeConnection {
    fd: OwnedFd,
    /// What brings its bytes; none if it is here itself.
    pub(crate) relay: Option<Arc<Relay>>,
    /// Until its processes have it, nobody else shows that it is there.
    _carried: Option<CarriedEnd>,
}

/// What happens when the processes of a connection live here.
pub(crate) enum Begin {
    Relay(PendingRelay),
    /// Its home forgets that it was away.
    AtHome(u64),
}

impl MadeConnection {
    /// Makes a process's end of what a peer says of it.
    ///
    /// # Errors
    /// As [`super::socket_pairs::MadePair::make`].
    pub(crate) fn make(
        node: &Node,
        image: &ConnectionImage,
        stands_for: fn(ObjectId) -> StandsFor,
    ) -> Result<(MadeConnection, Begin), Errno> {
        let ConnectionImage { home, object, inherits, socket, waiting, unsent, is_read_shut } =
            image;
        if *home == node.id
            && bytes_of(image) == 0
            && let Some(fd) = node.homes.lend(*object)
        {
            set_options(&fd, socket)?;
            // One that has ended meanwhile refuses.
            if socket.is_write_shut {
                let _ = shutdown(&fd, Shutdown::Write);
            }
            if *is_read_shut {
                let _ = shutdown(&fd, Shutdown::Read);
            }
            let made = MadeConnection { fd, relay: None, _carried: None };
            return Ok((made, Begin::AtHome(*object)));
        }
        let (kind, flags) = (SocketType::STREAM, SocketFlags::CLOEXEC);
        let (ours, theirs) = socketpair(AddressFamily::UNIX, kind, flags, None)?;
        fill(&ours, &socket.content)?;
        fill(&theirs, unsent)?;
        set_options(&theirs, socket)?;
        if socket.options.iter().any(|(option, _)| *option == LINGER) {
            node.arena.note_lingering();
        }
        let known = (socket.number, [socket.uid, socket.gid]);
        let carried = make_known(node, &theirs, Numbered::Socket, known)?;
        let (object, stat) = (ObjectId { home: *home, serial: *object }, fstat(&theirs)?);
        let file = (stat.st_dev, stat.st_ino);
        let (relay, orders) = Relay::new(file, None, stands_for(object));
        if socket.is_write_shut {
            relay.lay_ballast(&theirs);
            shutdown(&theirs, Shutdown::Write)?;
        }
        if *is_read_shut {
            shutdown(&theirs, Shutdown::Read)?;
        }
        let (relay, end) = (Arc::new(relay), node.homes.note_end(&ours));
        node.passing.note_relay(&relay);
        let direction = Direction::Both;
        let follows = if *inherits { Follows::Halted } else { Follows::Nothing };
        let made =
            MadeConnection { fd: theirs, relay: Some(relay.clone()), _carried: Some(carried) };
        let socket = Socket { fd: ours, waiting: waiting.clone() };
        let pending = PendingRelay { object, direction, socket, end, relay, orders, follows };
        Ok((made, Begin::Relay(pending)))
    }

    /// A descriptor of it.
    pub(crate) fn open(&self) -> Result<OwnedFd, Errno> {
        fcntl_dupfd_cloexec(&self.fd, 0)
    }
}
