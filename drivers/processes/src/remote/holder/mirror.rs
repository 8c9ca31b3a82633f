//! Holder: placeholders that are as ready as the objects at their homes, so that poll(2), select(2)
//! and epoll(7) of the host work on them, together with descriptors of this node.
//!
//! ```text
//!  home's word ---> Mirror --bytes, ends--> peer =====pair===== placeholder <--- guest's poll
//! ```
//! The placeholder is one end of a pair whose other end this daemon has. A byte in it makes it
//! readable, a full buffer keeps it from being writable, a closed end is the end. Guests never move
//! bytes through it: their calls go to the home. Processes of one node that have the same object
//! have the same placeholder. It is the placeholder, too, that signals its owner (`O_ASYNC`).
//! Its description is the guests', who can take `O_NONBLOCK` from it.

use crate::node::{Node, lock};
use crate::remote::home::watch::{IN, OUT, ready_now};
use dunix_ids::{NodeId, ObjectId};
use dunix_linux::socket_options::refuse_descriptors;
use dunix_linux::waiting_call::briefly;
use dunix_linux::{Errno, Result};
use dunix_wire::processes::image::RemoteKind;
use dunix_wire::processes::{CallOutcome, ProcessesMessage, Readiness};
use rustix::fs::{Mode, OFlags, fstat};
use rustix::io::fcntl_dupfd_cloexec;
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, Shutdown, SocketFlags, SocketType, recv, send, shutdown,
    socketpair, sockopt,
};
use rustix::pipe::{PipeFlags, fcntl_setpipe_size, pipe_with};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::{Arc, Mutex, Weak};

const PRI: u16 = 0x2;
const ERR: u16 = 0x8;
const HUP: u16 = 0x10;
const RDHUP: u16 = 0x2000;

/// The smallest pipe and socket buffers that there are: what fills them.
const BUFFER_BYTES: usize = 4096;
/// Most writes that fill the smallest buffers.
const WRITES_MAX: usize = 64;
const AT_ONCE: SendFlags = SendFlags::DONTWAIT.union(SendFlags::NOSIGNAL);

/// The placeholders of a node, by what they stand for; each lives as long as a table names it. An object has several only if they
/// were made for it at different [homes](crate::remote::rehoming).
#[derive(Clone, Debug, Default)]
pub(crate) struct Mirrors(Arc<Mutex<BTreeMap<Key, Weak<Mirror>>>>);

/// An object's home and number, and which of its placeholders is meant. Flat, it is no larger than an [`ObjectId`].
type Key = (NodeId, u64, u32);

/// What stands for one object.
#[derive(Debug)]
pub(crate) struct Mirror {
    shape: Shape,
    /// A duplicate of the guests' descriptor.
    placeholder: OwnedFd,
    /// Its device and inode.
    file: (u64, u64),
    shown: Mutex<Shown>,
}

#[derive(Debug)]
struct Shown {
    /// The other end; `None` while it is closed.
    peer: Option<OwnedFd>,
    events: u16,
    is_readable: bool,
    is_writable: bool,
    /// The other end sends no more: the placeholder is readable for good.
    has_ended: bool,
    /// Of the home's last word.
    serial: u64,
    /// Whose words count no more.
    former_home: Option<NodeId>,
}

/// What a placeholder is made of.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Shape {
    /// Either direction: sockets, terminals, FIFOs open both ways, eventfd and the like.
    Socket,
    /// What can only be read, inotify's queues too.
    PipeReader,
    PipeWriter,
}

impl Shape {
    fn of(what: RemoteKind, flags: u32) -> Option<Shape> {
        let access = OFlags::from_bits_retain(flags) & OFlags::RWMODE;
        match what {
            RemoteKind::File | RemoteKind::Directory | RemoteKind::Proc => None,
            RemoteKind::Pipe | RemoteKind::Queue if access == OFlags::RDONLY => {
                Some(Shape::PipeReader)
            }
            RemoteKind::Pipe if access == OFlags::WRONLY => Some(Shape::PipeWriter),
            _ => Some(Shape::Socket),
        }
    }
}

impl Mirrors {
    /// What stands here for an object with these flags, of which its home last told `ready`; `None`
    /// for what is always ready.
    pub(crate) fn of(
        &self,
        object: ObjectId,
        what: RemoteKind,
        flags: u32,
        ready: u16,
    ) -> Result<Option<Arc<Mirror>>> {
        let Some(shape) = Shape::of(what, flags) else { return Ok(None) };
        let mut mirrors = lock(&self.0);
        if let Some(mirror) = living(mirrors.range(keys_of(object))).pop() {
            return Ok(Some(mirror));
        }
        let mirror = Arc::new(Mirror::new(shape)?);
        // It cannot be filled once its reader is gone.
        if shape == Shape::PipeWriter && ready & OUT == 0 {
            mirror.show(&mut lock(&mirror.shown), 0, 0)?;
        }
        mirror.show(&mut lock(&mirror.shown), ready, 0)?;
        // Not for each of the thousands that one process may bring.
        if mirrors.len().is_power_of_two() {
            mirrors.retain(|_, mirror| mirror.strong_count() > 0);
        }
        mirrors.insert((object.home, object.serial, 0), Arc::downgrade(&mirror));
        Ok(Some(mirror))
    }

    /// Whether a descriptor is a placeholder, of whichever object.
    pub(super) fn have(&self, fd: &OwnedFd) -> Result<bool> {
        let wanted = fstat(fd).map(|stat| (stat.st_dev, stat.st_ino))?;
        let mirrors = living(lock(&self.0).iter());
        Ok(mirrors.iter().any(|mirror| mirror.file == wanted))
    }

    /// What is ready at an object, by what stands for it here. A placeholder shows `POLLPRI` only beside other bytes.
    pub(crate) fn ready(&self, object: ObjectId, fd: &OwnedFd) -> u16 {
        let mirrors = living(lock(&self.0).range(keys_of(object)));
        mirrors.iter().fold(ready_now(fd), |ready, mirror| ready | (mirror.events() & PRI))
    }

    /// Takes out of the outcome of a call what has changed at any object of its home. Whoever has made the call must: it is told once.
    pub(crate) fn hear(&self, home: NodeId, mut outcome: CallOutcome) -> CallOutcome {
        outcome.ready.drain(..).for_each(|readiness| self.set(home, readiness));
        outcome
    }

    /// The home says what is ready.
    pub(crate) fn set(&self, home: NodeId, readiness: Readiness) {
        let object = ObjectId { home, serial: readiness.object };
        let mirrors = living(lock(&self.0).range(keys_of(object)));
        for mirror in mirrors {
            let mut shown = lock(&mirror.shown);
            if shown.former_home == Some(home) {
                continue;
            }
            // Of a word that was overtaken only the edges count.
            let events =
                if readiness.serial > shown.serial { readiness.events } else { shown.events };
            shown.serial = shown.serial.max(readiness.serial);
            if let Err(error) = mirror.show(&mut shown, events, readiness.anew & events) {
                tracing::warn!(?object, %error, "a placeholder does not show what is ready");
            }
        }
    }

    /// What stood for an object stands for another one. Returns what all of that one's show, if it has any.
    pub(crate) fn rename(&self, former: ObjectId, next: ObjectId) -> Option<u16> {
        let mut mirrors = lock(&self.0);
        let its: BTreeMap<_, _> = mirrors.extract_if(keys_of(former), |_, _| true).collect();
        let free = mirrors.range(keys_of(next)).next_back().map_or(0, |(key, _)| key.2 + 1);
        for (which, mirror) in (free..).zip(living(its.iter())) {
            let mut shown = lock(&mirror.shown);
            (shown.serial, shown.former_home) = (0, Some(former.home));
            mirrors.insert((next.home, next.serial, which), Arc::downgrade(&mirror));
        }
        let all = living(mirrors.range(keys_of(next)));
        all.iter().map(|it| it.events()).reduce(|one, other| one & other)
    }

    /// A home died: calls on its objects fail at once, which is what readiness promises.
    pub(crate) fn lose(&self, home: NodeId) {
        let lost = living(lock(&self.0).range((home, 0, 0)..=(home, u64::MAX, u32::MAX)));
        for mirror in lost {
            let mut shown = lock(&mirror.shown);
            shown.serial = u64::MAX;
            let _ = mirror.show(&mut shown, IN | OUT | ERR | HUP | RDHUP, IN | OUT);
        }
    }
}

fn keys_of(ObjectId { home, serial }: ObjectId) -> RangeInclusive<Key> {
    (home, serial, 0)..=(home, serial, u32::MAX)
}

fn living<'a>(mirrors: impl Iterator<Item = (&'a Key, &'a Weak<Mirror>)>) -> Vec<Arc<Mirror>> {
    mirrors.filter_map(|(_, mirror)| mirror.upgrade()).collect()
}

impl Mirror {
    /// A pair that has yet to be told what to show.
    fn new(shape: Shape) -> Result<Mirror> {
        let flags = PipeFlags::CLOEXEC | PipeFlags::NONBLOCK;
        let (placeholder, peer) = match shape {
            Shape::Socket => {
                let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
                let kind = SocketType::STREAM;
                let (placeholder, peer) = socketpair(AddressFamily::UNIX, kind, flags, None)?;
                sockopt::set_socket_send_buffer_size(&placeholder, BUFFER_BYTES)?;
                refuse_descriptors(peer.as_fd());
                (placeholder, peer)
            }
            Shape::PipeReader => pipe_with(flags)?,
            Shape::PipeWriter => {
                let (read, write) = pipe_with(flags)?;
                fcntl_setpipe_size(&write, BUFFER_BYTES)?;
                (write, read)
            }
        };
        let shown = Shown {
            peer: Some(peer),
            events: 0,
            is_readable: false,
            is_writable: true,
            has_ended: false,
            serial: 0,
            former_home: None,
        };
        let file = fstat(&placeholder).map(|stat| (stat.st_dev, stat.st_ino))?;
        Ok(Mirror { shape, placeholder, file, shown: Mutex::new(shown) })
    }

    /// A descriptor for a guest.
    pub(crate) fn duplicate(&self) -> Result<OwnedFd> {
        fcntl_dupfd_cloexec(&self.placeholder, 0)
    }

    /// What is shown now: `POLL*` bits.
    pub(super) fn events(&self) -> u16 {
        lock(&self.shown).events
    }

    /// Makes the placeholder look so. Of the events that hold `anew` there is an edge, also if they were shown before.
    fn show(&self, shown: &mut Shown, events: u16, anew: u16) -> Result<()> {
        let is_news = anew & !OUT != 0;
        if anew & OUT != 0 && self.shape != Shape::PipeReader {
            self.set_writable(shown, false)?;
        }
        let before = std::mem::replace(&mut shown.events, events);
        match self.shape {
            Shape::Socket => {
                // What has failed or hung up is to be asked.
                let (is_readable, was_readable) =
                    (events & (IN | ERR | HUP) != 0, shown.is_readable);
                let is_anew = is_news || (events ^ before) & PRI != 0;
                if is_readable && was_readable && is_anew && (events | before) & PRI == 0 {
                    self.renew_readable(shown)?;
                } else {
                    self.set_readable(shown, is_readable, is_anew)?;
                }
                if events & PRI != 0 && (is_anew || is_readable != was_readable) {
                    self.set_urgent(shown);
                } else if shown.has_ended && before & !events & PRI != 0 {
                    // It is emptied no more, and a plain read would take its error.
                    let flags = RecvFlags::OOB | RecvFlags::DONTWAIT;
                    let _ = recv(&self.placeholder, &mut [0_u8; 1], flags);
                }
                self.set_writable(shown, events & OUT != 0)?;
                self.set_ends(shown, events)
            }
            Shape::PipeReader => {
                // The last bytes before the end: who sees that alone takes it that there are none.
                if events & HUP == 0 || events & IN != 0 && (is_news || !shown.is_readable) {
                    self.set_peer(shown, true, OFlags::WRONLY)?;
                }
                self.set_readable(shown, events & IN != 0, is_news)?;
                self.set_peer(shown, events & HUP == 0, OFlags::WRONLY)
            }
            Shape::PipeWriter => {
                self.set_peer(shown, events & ERR == 0, OFlags::RDONLY)?;
                self.set_writable(shown, events & OUT != 0)
            }
        }
    }

    /// The ends of a connection, which are for good.
    fn set_ends(&self, shown: &mut Shown, events: u16) -> Result<()> {
        let Some(peer) = &shown.peer else {
            if events & ERR == 0 {
                // It has been asked for.
                let _ = sockopt::socket_error(&self.placeholder)?;
            }
            return Ok(());
        };
        if events & RDHUP != 0 && !shown.has_ended {
            shutdown(peer, Shutdown::Write)?;
            shown.has_ended = true;
        }
        // A socket hangs up before it is connected, too, and a terminal's master until its slave is opened again.
        if events & HUP != 0 && events & (RDHUP | ERR) != 0 {
            // unix(7): a close is an error to the other end if something is unread.
            self.empty(peer);
            if events & ERR != 0 {
                let _ = send(&self.placeholder, &[0], AT_ONCE);
            }
            shown.peer = None;
        }
        Ok(())
    }

    /// Opens or closes the other end of a pipe.
    fn set_peer(&self, shown: &mut Shown, is_open: bool, access: OFlags) -> Result<()> {
        if !is_open {
            shown.peer = None;
        } else if shown.peer.is_none() {
            let link = format!("/proc/self/fd/{}", self.placeholder.as_raw_fd());
            let flags = access | OFlags::NONBLOCK | OFlags::CLOEXEC;
            shown.peer = Some(rustix::fs::open(link, flags, Mode::empty())?);
        }
        Ok(())
    }

    fn set_readable(&self, shown: &mut Shown, is_readable: bool, is_news: bool) -> Result<()> {
        if shown.has_ended || shown.is_readable == is_readable && !(is_readable && is_news) {
            return Ok(());
        }
        self.empty(&self.placeholder);
        shown.is_readable = false;
        if is_readable && let Some(peer) = &shown.peer {
            rustix::io::write(peer, &[0])?;
            shown.is_readable = true;
        }
        Ok(())
    }

    /// Makes an edge at a socket that stays readable: the new byte comes before the old one goes.
    fn renew_readable(&self, shown: &Shown) -> Result<()> {
        let Some(peer) = shown.peer.as_ref().filter(|_| !shown.has_ended) else { return Ok(()) };
        let has_byte = ready_now(&self.placeholder) & IN != 0;
        rustix::io::write(peer, &[0])?;
        if has_byte {
            recv(&self.placeholder, &mut [0_u8; 1], RecvFlags::DONTWAIT)?;
        }
        Ok(())
    }

    /// Has the placeholder signal its owner (`SIGURG`) and show `POLLPRI`, if its kernel knows urgent bytes of unix(7). Such a byte makes
    /// it readable, too: so it stays only if it is that anyway.
    fn set_urgent(&self, shown: &Shown) {
        let Some(peer) = &shown.peer else { return };
        if send(peer, &[0], SendFlags::OOB | SendFlags::NOSIGNAL).is_ok() && !shown.is_readable {
            self.empty(&self.placeholder);
        }
    }

    fn set_writable(&self, shown: &mut Shown, is_writable: bool) -> Result<()> {
        let Some(peer) = shown.peer.as_ref().filter(|_| shown.is_writable != is_writable) else {
            return Ok(());
        };
        if is_writable {
            self.empty(peer);
        } else {
            self.fill()?;
        }
        shown.is_writable = is_writable;
        Ok(())
    }

    /// Takes all bytes out of an end of the pair.
    fn empty(&self, end: &OwnedFd) {
        let mut bytes = [0_u8; BUFFER_BYTES];
        let _ = match self.shape {
            Shape::Socket => {
                exhaust(|| recv(end, &mut bytes, RecvFlags::DONTWAIT).map(|(got, _)| got))
            }
            Shape::PipeReader => briefly(|| exhaust(|| rustix::io::read(end, &mut bytes))),
            // The end that reads is this daemon's alone.
            Shape::PipeWriter => exhaust(|| rustix::io::read(end, &mut bytes)),
        };
    }

    /// Puts bytes into the placeholder until it takes no more.
    fn fill(&self) -> Result<()> {
        let bytes = [0_u8; BUFFER_BYTES / 4];
        match self.shape {
            Shape::Socket => exhaust(|| send(&self.placeholder, &bytes, AT_ONCE)),
            _ => briefly(|| exhaust(|| rustix::io::write(&self.placeholder, &bytes))),
        }
    }
}

/// Reads or writes until that would wait.
fn exhaust(mut transfer: impl FnMut() -> Result<usize>) -> Result<()> {
    for _ in 0..WRITES_MAX {
        match transfer() {
            Ok(0) | Err(Errno::AGAIN | Errno::INTR) => return Ok(()),
            Ok(_) => {}
            Err(errno) => return Err(errno),
        }
    }
    Err(Errno::NOBUFS)
}

impl Node {
    /// Asks the home of an object to say when what is not shown as ready becomes so.
    pub(crate) fn watch(&self, object: ObjectId, mirror: &Mirror) {
        self.watch_from(object, mirror.events());
    }

    /// The same; these events are shown.
    pub(crate) fn watch_from(&self, object: ObjectId, events: u16) {
        self.tell(object.home, &ProcessesMessage::RemoteWatch { object: object.serial, events });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mirror(what: RemoteKind, access: OFlags) -> (Mirrors, Arc<Mirror>) {
        let mirrors = Mirrors::default();
        let mirror = mirrors.of(OBJECT, what, access.bits(), 0).unwrap().unwrap();
        (mirrors, mirror)
    }

    const OBJECT: ObjectId = ObjectId { home: NodeId(1), serial: 7 };

    fn shows(mirrors: &Mirrors, mirror: &Mirror, serial: u64, events: u16) -> u16 {
        mirrors.set(NodeId(1), Readiness { object: 7, events, anew: 0, serial });
        ready_now(&mirror.placeholder)
    }

    #[test]
    fn unread_input_shows_while_more_comes() {
        let (mirrors, mirror) = mirror(RemoteKind::Terminal { pts: 0 }, OFlags::RDWR);
        shows(&mirrors, &mirror, 1, IN);
        let typing = std::thread::spawn(move || {
            for serial in 2..10_000 {
                mirrors.set(NodeId(1), Readiness { object: 7, events: IN, anew: IN, serial });
            }
        });
        while !typing.is_finished() {
            assert_eq!(ready_now(&mirror.placeholder), IN);
        }
        assert_eq!(rustix::io::ioctl_fionread(&mirror.placeholder), Ok(1));
    }

    #[test]
    fn an_urgent_byte_is_known_without_others() {
        let (mirrors, mirror) = mirror(RemoteKind::Socket, OFlags::RDWR);
        for (serial, urgent) in [(1, PRI), (2, 0)] {
            shows(&mirrors, &mirror, serial, OUT | urgent);
            assert_eq!(mirrors.ready(OBJECT, &mirror.placeholder) & PRI, urgent);
        }
    }

    #[test]
    fn an_urgent_byte_that_is_read_after_the_end_shows_no_more() {
        for end in [IN | OUT | RDHUP, IN | OUT | RDHUP | HUP | ERR] {
            let (mirrors, mirror) = mirror(RemoteKind::Socket, OFlags::RDWR);
            shows(&mirrors, &mirror, 1, end | PRI);
            assert_eq!(shows(&mirrors, &mirror, 2, end), end, "{end:x}");
        }
    }

    #[test]
    fn placeholders_of_two_homes_both_follow_the_last() {
        let (mirrors, new) = mirror(RemoteKind::Socket, OFlags::RDWR);
        let former = ObjectId { home: NodeId(2), serial: 3 };
        let old = mirrors.of(former, RemoteKind::Socket, OFlags::RDWR.bits(), 0).unwrap().unwrap();
        assert_eq!(mirrors.rename(former, OBJECT), Some(0));
        mirrors.lose(former.home);
        assert_eq!(shows(&mirrors, &old, 1, IN), IN);
        assert_eq!(ready_now(&new.placeholder), IN);
    }

    #[test]
    fn a_placeholder_that_a_guest_has_made_block_keeps_nobody_waiting() {
        for (access, all) in [(OFlags::RDWR, IN | OUT), (OFlags::RDONLY, IN), (OFlags::WRONLY, OUT)]
        {
            let (mirrors, mirror) = mirror(RemoteKind::Pipe, access);
            rustix::fs::fcntl_setfl(mirror.duplicate().unwrap(), OFlags::empty()).unwrap();
            assert_eq!(shows(&mirrors, &mirror, 1, all), all);
            assert_eq!(shows(&mirrors, &mirror, 2, 0), 0);
        }
    }

    #[test]
    fn a_socket_looks_as_it_is_told() {
        let (mirrors, mirror) = mirror(RemoteKind::Socket, OFlags::RDWR);
        assert_eq!(ready_now(&mirror.placeholder), 0);
        let turns = [IN, IN | OUT, OUT, 0, OUT, IN, 0, IN | OUT | RDHUP, IN | OUT | RDHUP | HUP];
        for (serial, events) in (1..).zip(turns) {
            assert_eq!(shows(&mirrors, &mirror, serial, events), events, "{events:x}");
        }
    }

    #[test]
    fn a_socket_whose_peer_sends_no_more_still_shows_its_room_and_its_end() {
        let (mirrors, mirror) = mirror(RemoteKind::Socket, OFlags::RDWR);
        let turns = [OUT, 0, OUT, 0, OUT | HUP].map(|events| events | IN | RDHUP);
        for (serial, events) in (1..).zip(turns) {
            mirrors.set(NodeId(1), Readiness { object: 7, events, anew: events, serial });
            assert_eq!(ready_now(&mirror.placeholder), events, "{events:x}");
        }
    }

    #[test]
    fn what_hangs_up_for_a_while_is_readable_so_long() {
        let (mirrors, mirror) = mirror(RemoteKind::Socket, OFlags::RDWR);
        assert_eq!(shows(&mirrors, &mirror, 1, OUT | HUP), IN | OUT);
        assert_eq!(shows(&mirrors, &mirror, 2, IN | OUT | HUP), IN | OUT);
        assert_eq!(shows(&mirrors, &mirror, 3, OUT), OUT);
        assert_eq!(shows(&mirrors, &mirror, 4, 0), 0);
    }

    #[test]
    fn an_end_is_an_error_if_it_is_one_until_that_is_asked_for() {
        const END: u16 = IN | OUT | RDHUP | HUP;
        for turns in [&[END | ERR, END][..], &[0, END & !OUT, END]] {
            let (mirrors, mirror) = mirror(RemoteKind::Socket, OFlags::RDWR);
            for (serial, events) in (1..).zip(turns) {
                assert_eq!(shows(&mirrors, &mirror, serial, *events) & ERR, events & ERR);
            }
        }
    }

    /// pipe(7): a FIFO may get another writer or reader after its last has left.
    #[test]
    fn pipes_look_as_they_are_told() {
        let (mirrors, reader) = mirror(RemoteKind::Pipe, OFlags::RDONLY);
        for (serial, events) in (1..).zip([IN, IN | HUP, HUP, 0, IN, 0, IN | HUP, HUP, IN | HUP]) {
            assert_eq!(shows(&mirrors, &reader, serial, events), events, "{events:x}");
        }
        let (mirrors, writer) = mirror(RemoteKind::Pipe, OFlags::WRONLY);
        for (serial, events) in (1..).zip([OUT, 0, OUT, OUT | ERR, OUT, 0]) {
            assert_eq!(shows(&mirrors, &writer, serial, events), events, "{events:x}");
        }
    }

    #[test]
    fn an_old_word_is_void_and_a_lost_home_is_told_by_every_call() {
        let (mirrors, mirror) = mirror(RemoteKind::Terminal { pts: 0 }, OFlags::RDWR);
        assert_eq!(shows(&mirrors, &mirror, 5, IN), IN);
        assert_eq!(shows(&mirrors, &mirror, 4, 0), IN);
        mirrors.lose(NodeId(2));
        assert_eq!(ready_now(&mirror.placeholder), IN);
        mirrors.lose(NodeId(1));
        let now = ready_now(&mirror.placeholder);
        assert_eq!(now & (IN | HUP), IN | HUP);
        assert_eq!(shows(&mirrors, &mirror, 9, 0), now);
    }

    #[test]
    fn what_is_ready_anew_has_an_edge_also_by_a_word_that_was_overtaken() {
        use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
        for event in [IN, OUT] {
            let (mirrors, mirror) = mirror(RemoteKind::Socket, OFlags::RDWR);
            let set = epoll::create(CreateFlags::CLOEXEC).unwrap();
            let wanted = EventFlags::from_bits_retain(event.into()) | EventFlags::ET;
            epoll::add(&set, &mirror.placeholder, EventData::new_u64(0), wanted).unwrap();
            let edges = |(serial, anew)| {
                mirrors.set(NodeId(1), Readiness { object: 7, events: event, anew, serial });
                dunix_transport::edges::happenings(&set).len()
            };
            assert_eq!([(1, event), (2, 0), (4, event), (3, event)].map(edges), [1, 0, 1, 1]);
        }
    }

    #[test]
    fn a_node_has_one_placeholder_for_an_object_while_somebody_has_it() {
        let (mirrors, first) = mirror(RemoteKind::Socket, OFlags::RDWR);
        let second = mirrors.of(OBJECT, RemoteKind::Socket, 2, 0).unwrap().unwrap();
        assert!(Arc::ptr_eq(&first, &second));
        assert_eq!(mirrors.have(&first.duplicate().unwrap()), Ok(true));
        assert_eq!(mirrors.have(&pipe_with(PipeFlags::CLOEXEC).unwrap().0), Ok(false));
        drop((first, second));
        let third = mirrors.of(OBJECT, RemoteKind::Socket, 2, IN).unwrap().unwrap();
        assert_eq!(ready_now(&third.placeholder), IN);
        assert!(mirrors.of(OBJECT, RemoteKind::File, 2, 0).unwrap().is_none());
    }
}
