//! Socket pairs (socketpair(2)) that only processes have which move together: they go along, with what is in them.
//!
//! ```text
//! source: pairs_among(their sockets), Pairs::of -- PairImage --> target: MadePair::make -> ends of the arrivals
//! ```
//! What is in a pair is looked at and not read: if they do not move, nothing has happened to it. An end that has been closed by the one
//! who had it stays closed.
//!
//! Refuses: a pair of which others may have an end, one with a name or a filter, one that tells who sends, one with an error or an urgent byte that nobody has seen yet, and
//! messages that wait in one that is not a stream. Such a pair stays at its home, as other sockets do.

use super::opened::{Opened, make_known};
use crate::host::{self, number_of};
use crate::node::Node;
use crate::remote::{CarriedEnd, ready_now, set_flags};
use crate::slots::Numbered;
use dunix_ids::Pid;
use dunix_linux::sock_diag::{PairedSocket, SocketDiag};
use dunix_linux::stand_in::pair_as_process;
use dunix_linux::{Errno, place, plain_calls, socket_options};
use dunix_wire::processes::resident::{PAIR_BYTES_MAX, PAIRS_MAX, PairImage, SocketImage};
use rustix::event::PollFlags;
use rustix::fs::{OFlags, fcntl_getfl, fstat};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, Shutdown, SocketFlags, SocketType, getpeername, recv,
    send, shutdown, socketpair, sockopt,
};
use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

/// Most sockets that are looked at, at some microseconds each: who has more serves connections.
const SOCKETS_MAX: usize = 1024;
const SOL_SOCKET: u32 = 1;
/// The numbers of setsockopt(2) and getsockopt(2).
const SET: u32 = 54;
const GET: u32 = 55;
/// `SO_SNDBUF`, `SO_RCVBUF`: the kernel tells twice what was set.
const ROOM: [u32; 2] = [7, 8];
/// `SO_KEEPALIVE`, `SO_OOBINLINE`, `SO_PRIORITY`, `SO_LINGER`, `SO_RCVLOWAT`, `SO_RCVTIMEO`, `SO_SNDTIMEO`, `SO_TIMESTAMP`.
const OPTIONS: [u32; 8] = [9, 10, 12, 13, 18, 20, 21, 29];
/// Options that kernels may lack, with the value of a new socket: they go along where they have another. `SO_PASSSEC`, `SO_TIMESTAMP_NEW`,
/// `SO_TIMESTAMPNS_NEW`, `SO_PASSPIDFD`, `SO_PASSRIGHTS`. Each costs a call for each end, so none is here that changes nothing for a pair's messages.
const RARE: [(u32, i32); 5] = [(34, 0), (63, 0), (64, 0), (76, 0), (83, 1)];
/// `SO_PEEK_OFF`
pub(super) const PEEK_OFFSET: u32 = 42;
/// `SO_TIMESTAMPNS`
const STAMPS_NANOSECONDS: u32 = 35;
/// Most bytes that wait in a socket that goes along: kernels give that much room to anybody (`net.core.wmem_max`, twice).
const END_BYTES_MAX: usize = 384 << 10;
/// Bytes of the longest of their values.
const OPTION_BYTES: u32 = 16;

/// The ends of a pair that processes have, by number; one if the other has been closed.
#[derive(Debug)]
pub(super) struct Pair(Vec<u32>);

impl Pair {
    /// Whether a link in `/proc/PID/fd` is one of its ends.
    pub(super) fn has(&self, link: &[u8]) -> bool {
        number_of(link).is_some_and(|number| self.0.contains(&number))
    }
}

/// How sockets of unix(7) stand to their peers, by number; given are the texts of their links.
pub(super) fn peers_of<'a>(
    links: impl Iterator<Item = &'a Vec<u8>>,
) -> BTreeMap<u32, PairedSocket> {
    let numbers: BTreeSet<u32> = links.filter_map(|link| number_of(link)).collect();
    let is_worth_it = (1..=SOCKETS_MAX).contains(&numbers.len());
    // A kernel that does not tell has none.
    let Some(diag) = is_worth_it.then(SocketDiag::open).and_then(Result::ok) else {
        return BTreeMap::new();
    };
    let look = |number| Some((number, diag.look(number).ok()??));
    numbers.into_iter().filter_map(look).collect()
}

/// Finds the pairs among sockets: with both ends, or one whose peer has been closed.
pub(super) fn pairs_among(sockets: &BTreeMap<u32, PairedSocket>) -> Vec<Pair> {
    let pair = |(&number, socket): (&u32, &PairedSocket)| match socket.peer {
        _ if socket.has_name => None,
        0 => Some(Pair(vec![number])),
        // Each is found once.
        peer if number < peer => {
            sockets.get(&peer).filter(|other| !other.has_name).map(|_| Pair(vec![number, peer]))
        }
        _ => None,
    };
    sockets.iter().filter_map(pair).collect()
}

/// Whether each of these sockets is an end of a pair among them; given are the texts of their links.
pub(crate) fn are_pairs(links: &[Vec<u8>]) -> bool {
    let pairs = pairs_among(&peers_of(links.iter()));
    links.iter().all(|link| pairs.iter().any(|pair| pair.has(link)))
}

/// The pairs of frozen processes that nobody else has an end of.
#[derive(Debug, Default)]
pub(crate) struct Pairs {
    /// Which pair a socket is of, and whether it is its second end.
    by_inode: BTreeMap<u64, (u32, bool)>,
    pub(crate) described: Vec<PairImage>,
}

impl Pairs {
    /// Looks at the pairs of frozen processes, given by their host numbers.
    pub(crate) fn of(node: &Node, host_pids: &BTreeSet<u32>, opened: &Opened) -> Pairs {
        let (mut pairs, mut bytes) = (Pairs::default(), 0);
        for Pair(ends) in opened.pairs().iter().take(PAIRS_MAX) {
            // One that cannot be looked at stays.
            let taken = ends.iter().map(|end| take(node, host_pids, opened, *end));
            let Some(taken) = taken.collect::<Option<Vec<OwnedFd>>>() else { continue };
            let Ok(Some(image)) = describe(node, ends, &taken) else { continue };
            bytes += image.ends.iter().flatten().map(|end| end.content.len()).sum::<usize>();
            if bytes > PAIR_BYTES_MAX {
                break;
            }
            let at = u32::try_from(pairs.described.len()).unwrap_or(u32::MAX);
            for (number, is_second) in ends.iter().zip([false, true]) {
                pairs.by_inode.insert((*number).into(), (at, is_second));
            }
            pairs.described.push(image);
        }
        pairs
    }

    /// The pair that goes along and has this socket, and whether it is its second end.
    pub(crate) fn find(&self, inode: u64) -> Option<(u32, bool)> {
        self.by_inode.get(&inode).copied()
    }
}

/// Takes a socket that only these processes have.
pub(super) fn take(
    node: &Node,
    host_pids: &BTreeSet<u32>,
    opened: &Opened,
    number: u32,
) -> Option<OwnedFd> {
    let holders = opened.holders_of(format!("socket:[{number}]").as_bytes());
    let &(pid, fd) = holders.first()?;
    if holders.iter().any(|(pid, _)| !host_pids.contains(pid)) {
        return None;
    }
    let socket = host::take_fd(pid, fd).ok()?;
    let stat = fstat(&socket).ok()?;
    let is_theirs =
        !node.homes.has_end_of((stat.st_dev, stat.st_ino)) && !opened.may_lack(node, &stat);
    is_theirs.then_some(socket)
}

/// Describes a pair that nobody else has; none if it is to stay.
fn describe(node: &Node, ends: &[u32], taken: &[OwnedFd]) -> Result<Option<PairImage>, Errno> {
    let Some(first) = taken.first() else { return Ok(None) };
    let kind = sockopt::socket_type(first)?;
    let (mut images, diag) = ([None, None], SocketDiag::open()?);
    for ((image, number), socket) in images.iter_mut().zip(ends).zip(taken) {
        // Anew: who has let go of it since the pair was found may have written to it first.
        let Some(state) = diag.look(*number)? else { return Ok(None) };
        let flags = fcntl_getfl(socket)?;
        if flags.contains(OFlags::ASYNC)
            || state.has_name
            || node.heralds.own(socket)
            || sockopt::socket_passcred(socket)?
            || peer_has_name(socket)
            || socket_options::has_filter(socket.as_fd())
            || option_of(socket, PEEK_OFFSET)? != (-1_i32).to_ne_bytes()
            || option_of(socket, STAMPS_NANOSECONDS)? != [0; 4]
        {
            return Ok(None);
        }
        let Some(content) = content_of(socket, kind, &state)? else { return Ok(None) };
        let (number, stat) = (node.arena.shown_number((*number).into()), fstat(socket)?);
        // It is what is left of a connection, whose names its node can ask for.
        if node.look(|state| state.has_relay((stat.st_dev, stat.st_ino))) {
            return Ok(None);
        }
        // One that this daemon has made is nobody's of the fabric.
        let ids = [stat.st_uid, stat.st_gid].map(|id| id.checked_sub(node.ids_base));
        let [Some(uid), Some(gid)] = ids else { return Ok(None) };
        *image = Some(SocketImage {
            number: u32::try_from(number).map_err(|_| Errno::OVERFLOW)?,
            content,
            uid,
            gid,
            is_write_shut: state.is_write_shut && (state.peer != 0 || kind == SocketType::DGRAM),
            flags: flags.bits(),
            options: options_of(socket)?,
        });
    }
    Ok(Some(PairImage { kind: kind.as_raw(), maker: maker_of(node, first)?, ends: images }))
}

/// Also one that has been closed is still called so.
fn peer_has_name(socket: &OwnedFd) -> bool {
    /// Those of an address that has only its family.
    const UNNAMED_BYTES: u32 = 2;
    matches!(getpeername(socket), Ok(Some(name)) if name.addr_len() > UNNAMED_BYTES)
}

/// Who has made a pair, as guests know him.
fn maker_of(node: &Node, socket: &OwnedFd) -> Result<Option<[u32; 3]>, Errno> {
    let peer = sockopt::socket_peercred(socket)?;
    let host = peer.pid.as_raw_pid().cast_unsigned();
    let pid = node.look(|state| state.table.was_host(host));
    let ids = [peer.uid.as_raw(), peer.gid.as_raw()].map(|id| id.checked_sub(node.ids_base));
    Ok(match (pid, ids) {
        (Some(pid), [Some(uid), Some(gid)]) => Some([pid.get(), uid, gid]),
        _ => None,
    })
}

/// What waits in a socket, which stays there; none if it cannot go along.
fn content_of(
    socket: &OwnedFd,
    kind: SocketType,
    state: &PairedSocket,
) -> Result<Option<Vec<u8>>, Errno> {
    let events = PollFlags::from_bits_retain(ready_now(socket));
    if events.intersects(PollFlags::ERR | PollFlags::PRI) {
        return Ok(None);
    }
    if kind != SocketType::STREAM {
        return Ok((!events.contains(PollFlags::IN)).then(Vec::new));
    }
    unread_of(socket, usize::try_from(state.queued).unwrap_or(usize::MAX))
}

/// What waits in a stream socket of unix(7), which stays there; none if it is too much, or cannot be looked at.
pub(super) fn unread_of(socket: &OwnedFd, queued: usize) -> Result<Option<Vec<u8>>, Errno> {
    if queued == 0 || queued > END_BYTES_MAX {
        return Ok((queued == 0).then(Vec::new));
    }
    if option_of(socket, PEEK_OFFSET)? != (-1_i32).to_ne_bytes() {
        // This would be one of his looks.
        return Ok(None);
    }
    let mut content = vec![0; queued];
    let (got, _) = recv(socket, &mut content[..], RecvFlags::PEEK | RecvFlags::DONTWAIT)?;
    Ok((got == queued).then_some(content))
}

pub(super) fn option_of(socket: &OwnedFd, option: u32) -> Result<Vec<u8>, Errno> {
    let arguments = [SOL_SOCKET.into(), option.into(), 1, 1, 0];
    let room = OPTION_BYTES.to_ne_bytes();
    let (_, mut value) = plain_calls::run(socket.as_fd(), GET, arguments, &room)?;
    // How long it is comes last.
    let length = value.last_chunk().map_or(0, |word| u32::from_ne_bytes(*word));
    value.truncate(length as usize);
    Ok(value)
}

fn options_of(socket: &OwnedFd) -> Result<Vec<(u32, Vec<u8>)>, Errno> {
    let read = |option| Ok((option, option_of(socket, option)?));
    let halved = |(option, value): (u32, Vec<u8>)| {
        let room = value.first_chunk().map_or(0, |word| u32::from_ne_bytes(*word));
        (option, Vec::from((room / 2).to_ne_bytes()))
    };
    let rooms = ROOM.into_iter().map(|option| read(option).map(halved));
    let rare = RARE.into_iter().filter_map(|(option, usual)| {
        let value = option_of(socket, option).ok()?;
        (!value.starts_with(&usual.to_ne_bytes())).then_some((option, value))
    });
    rooms.chain(OPTIONS.into_iter().map(read)).chain(rare.map(Ok)).collect()
}

/// A pair that has come.
pub(crate) struct MadePair {
    ends: [Option<OwnedFd>; 2],
    /// Until its processes have it, nobody else shows that it is there.
    _carried: Vec<CarriedEnd>,
}

impl MadePair {
    /// Makes a pair of what a peer says of it.
    ///
    /// # Errors
    /// `PROTO` if that makes no sense, `NOSPC` if this host does not let it hold so much, `NFILE` if too many have come.
    pub(crate) fn make(node: &Arc<Node>, image: &PairImage) -> Result<MadePair, Errno> {
        let kind = SocketType::from_raw(image.kind);
        if ![SocketType::STREAM, SocketType::DGRAM, SocketType::SEQPACKET].contains(&kind) {
            return Err(Errno::PROTO);
        }
        let pair = match image.maker {
            Some(maker) => pair_by(node, kind, maker)?,
            None => socketpair(AddressFamily::UNIX, kind, SocketFlags::CLOEXEC, None)?,
        };
        let (pair, mut carried) = ([pair.0, pair.1], Vec::new());
        // Each by way of the other one.
        for (peer, image) in pair.iter().rev().zip(&image.ends) {
            image.iter().try_for_each(|image| fill(peer, &image.content))?;
        }
        for (socket, image) in pair.iter().zip(&image.ends) {
            if let Some(image) = image {
                set_options(socket, image)?;
                let known = (image.number, [image.uid, image.gid]);
                carried.push(make_known(node, socket, Numbered::Socket, known)?);
            }
        }
        for (socket, image) in pair.iter().zip(&image.ends) {
            if image.as_ref().is_some_and(|image| image.is_write_shut) {
                shutdown(socket, Shutdown::Write)?;
            }
        }
        let [first, second] = pair;
        let kept = |socket, image: &Option<SocketImage>| image.is_some().then_some(socket);
        let ends = [kept(first, &image.ends[0]), kept(second, &image.ends[1])];
        Ok(MadePair { ends, _carried: carried })
    }

    /// One of its ends.
    pub(crate) fn end(&self, is_second: bool) -> Result<OwnedFd, Errno> {
        let end = self.ends[usize::from(is_second)].as_ref().ok_or(Errno::PROTO)?;
        rustix::io::fcntl_dupfd_cloexec(end, 0)
    }
}

/// Makes a pair as a process of the fabric would that is not here, by its number, user and group.
fn pair_by(
    node: &Arc<Node>,
    kind: SocketType,
    [pid, uid, gid]: [u32; 3],
) -> Result<(OwnedFd, OwnedFd), Errno> {
    let pid = Pid::new(pid).ok_or(Errno::PROTO)?;
    let [uid, gid] = [uid, gid].map(|id| node.ids_base.checked_add(id).ok_or(Errno::PROTO));
    let (user, node) = ((uid?, gid?), node.clone());
    let make = move || {
        place::become_user(user, &[])?;
        pair_as_process(kind, |host| node.note_stand_in(host, pid))
    };
    // Whoever becomes a user stays it.
    let made = std::thread::Builder::new().name("pairs".to_owned()).spawn(make);
    made.map_err(|_| Errno::AGAIN)?.join().unwrap_or(Err(Errno::IO))
}

/// Has a socket's content come by its peer.
pub(super) fn fill(peer: &OwnedFd, mut content: &[u8]) -> Result<(), Errno> {
    if content.is_empty() {
        return Ok(());
    }
    // The kernel takes the last piece whole if there is any room: so there may be more than fits at once.
    let usual = sockopt::socket_send_buffer_size(peer)?;
    sockopt::set_socket_send_buffer_size(peer, END_BYTES_MAX)?;
    while !content.is_empty() {
        let sent = send(peer, content, SendFlags::DONTWAIT);
        let sent = sent.map_err(|e| if e == Errno::AGAIN { Errno::NOSPC } else { e })?;
        content = &content[sent..];
    }
    // The kernel doubles what it is told (socket(7)).
    sockopt::set_socket_send_buffer_size(peer, usual / 2)
}

/// Sets options and status flags.
pub(super) fn set_options(own: &OwnedFd, image: &SocketImage) -> Result<(), Errno> {
    for (option, value) in &image.options {
        let is_rare = RARE.iter().any(|(rare, _)| rare == option);
        if !ROOM.contains(option) && !OPTIONS.contains(option) && !is_rare {
            return Err(Errno::PROTO);
        }
        let arguments = [SOL_SOCKET.into(), u64::from(*option), 1, value.len() as u64, 0];
        plain_calls::run(own.as_fd(), SET, arguments, value)?;
    }
    set_flags(own, image.flags)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(kind: SocketType) -> (OwnedFd, OwnedFd) {
        socketpair(AddressFamily::UNIX, kind, SocketFlags::CLOEXEC, None).unwrap()
    }

    fn link_of(fd: &OwnedFd) -> Vec<u8> {
        format!("socket:[{}]", fstat(fd).unwrap().st_ino).into_bytes()
    }

    #[test]
    fn pairs_are_found_whole_or_half_closed() {
        let ((a, b), (c, d), (e, f)) =
            (pair(SocketType::STREAM), pair(SocketType::STREAM), pair(SocketType::DGRAM));
        drop(d);
        let [a, b, c, e, f] = [&a, &b, &c, &e, &f].map(link_of);
        // Somebody else has the other end of one.
        let found = pairs_among(&peers_of([&b, &a, &c, &e].into_iter()));
        assert_eq!(found.len(), 2);
        assert!(found.iter().any(|pair| pair.has(&a) && pair.has(&b) && pair.0.len() == 2));
        assert!(found.iter().any(|pair| pair.has(&c) && pair.0.len() == 1));
        assert!(!found.iter().any(|pair| pair.has(&e) || pair.has(&f)));
    }

    #[test]
    fn what_waits_is_copied_and_stays() {
        let (a, b) = pair(SocketType::STREAM);
        let content = |socket: &OwnedFd, kind| {
            let number = u32::try_from(fstat(socket).unwrap().st_ino).unwrap();
            let state = SocketDiag::open().unwrap().look(number).unwrap().unwrap();
            content_of(socket, kind, &state).unwrap()
        };
        assert_eq!(content(&b, SocketType::STREAM), Some(Vec::new()));
        for part in [&b"one"[..], b"two"] {
            rustix::io::write(&a, part).unwrap();
        }
        for _ in 0..2 {
            assert_eq!(content(&b, SocketType::STREAM).as_deref(), Some(&b"onetwo"[..]));
        }
        // An error is told once.
        drop(b);
        assert_eq!(content(&a, SocketType::STREAM), None);
        assert_eq!(rustix::io::read(&a, &mut [0; 1]), Err(Errno::CONNRESET));
        let (a, b) = pair(SocketType::DGRAM);
        assert_eq!(content(&b, SocketType::DGRAM), Some(Vec::new()));
        rustix::io::write(&a, b"x").unwrap();
        assert_eq!(content(&b, SocketType::DGRAM), None);
    }

    #[test]
    fn a_full_socket_can_be_filled_again() {
        for piece in [1000, 64 << 10] {
            let ((a, b), (_other, peer)) = (pair(SocketType::STREAM), pair(SocketType::STREAM));
            let piece = vec![7; piece];
            while send(&a, &piece, SendFlags::DONTWAIT).is_ok() {}
            let number = u32::try_from(fstat(&b).unwrap().st_ino).unwrap();
            let state = SocketDiag::open().unwrap().look(number).unwrap().unwrap();
            let content = content_of(&b, SocketType::STREAM, &state).unwrap().unwrap();
            assert_eq!(fill(&peer, &content), Ok(()));
        }
    }

    #[test]
    fn options_are_as_they_were() {
        let ((a, b), (other, peer)) = (pair(SocketType::STREAM), pair(SocketType::STREAM));
        sockopt::set_socket_recv_buffer_size(&a, 30_000).unwrap();
        let second = Some(std::time::Duration::from_secs(1));
        sockopt::set_socket_timeout(&a, sockopt::Timeout::Recv, second).unwrap();
        let options = options_of(&a).unwrap();
        assert_ne!(options, options_of(&b).unwrap());
        let (content, flags) = (b"unread".to_vec(), OFlags::NONBLOCK.bits());
        let (number, uid, gid, is_write_shut) = (0, 0, 0, false);
        let image = SocketImage { number, content, uid, gid, is_write_shut, flags, options };
        fill(&peer, &image.content).unwrap();
        set_options(&other, &image).unwrap();
        assert_eq!(options_of(&other).unwrap(), image.options);
        let mut got = [0; 9];
        assert_eq!(rustix::io::read(&other, &mut got), Ok(6));
        assert_eq!(rustix::io::read(&other, &mut got), Err(Errno::AGAIN));
    }
}
