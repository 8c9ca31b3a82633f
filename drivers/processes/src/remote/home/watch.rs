//! Home: what becomes ready at objects that processes elsewhere have.
//!
//! ```text
//! told not ready --epoll: ready--> told ready      (a message, once)
//!      ^                              |
//!      `---- a call's answer: not ready any more ---'  (with the answer, watched again)
//! ```
//! Each node is told what it does not know yet: an object that stays ready costs nothing, however
//! much goes through it. But who has [found the end](Finding) of what is there may wait for an edge: whatever comes after that is news.
//! So is all input of a terminal: who has overlooked a key is woken by the next. It is not counted, for `FIONREAD` waits for the page faults of readers.
//! Invariant: an object is in the epoll set with exactly the events that are news to some node, so that none of them is missed.

use super::execute::TEE;
use super::objects::{Object, Purpose};
use crate::node::{Node, lock};
use crate::remote::Homes;
use dunix_ids::NodeId;
use dunix_linux::{Errno, Result};
use dunix_transport::edges::follow;
use dunix_wire::processes::image::RemoteKind;
use dunix_wire::processes::{CallArguments, ProcessesMessage, Readiness};
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{SendFlags, send};
use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, Weak};

/// Most objects that are looked at after one call; changes of others come as messages.
const LOOKED_AT_MAX: usize = 256;
/// Who has not looked again after so many edges is told of no more: a writer could make them faster than a link carries them.
const EDGES_MAX: u32 = 1024;

pub(crate) const IN: u16 = 0x1;
pub(crate) const OUT: u16 = 0x4;
/// With them `POLLPRI` and `POLLRDHUP`: what is waited for.
const WAITED_FOR: u16 = IN | OUT | 0x2 | 0x2000;
/// With them `POLLERR` and `POLLHUP`.
const ALL: u16 = WAITED_FOR | 0x8 | 0x10;

/// What other nodes believe to be ready here.
#[derive(Debug)]
pub(crate) struct Watches {
    set: OwnedFd,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    last: u64,
    watched: BTreeMap<u64, Watched>,
    by_node: BTreeMap<NodeId, BTreeSet<u64>>,
}

#[derive(Debug)]
struct Watched {
    object: Arc<Object>,
    /// What each node was told last.
    told: BTreeMap<NodeId, u16>,
    /// Those that have peeked at all there was, since there was nothing last (of a terminal: all nodes), and of how many more edges each is told.
    peekers: BTreeMap<NodeId, u32>,
    /// What the epoll set waits for.
    armed: u16,
}

/// The end of what is ready, as a call has found it (epoll(7)).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Finding {
    /// These events had ceased to hold.
    UsedUp(u16),
    /// It has seen all bytes, and left them.
    Peeked,
    /// It has added to a counter. That is an edge each time, so loops of events need never read the one that wakes them.
    Counted,
}

/// So many bytes a call wants, and what it has found if it gets fewer.
#[derive(Clone, Copy)]
pub(super) struct Demand(usize, Finding);

impl Demand {
    pub(super) fn of(call: &CallArguments, purpose: Purpose) -> Option<Demand> {
        /// What counters are read by, which leaves nothing of them (eventfd(2), timerfd_create(2)).
        const COUNTER_BYTES: u32 = 8;
        const MSG_PEEK: i32 = 2;
        let is_queue = purpose == Purpose::Calls(RemoteKind::Queue);
        let (read, written) = (Finding::UsedUp(IN), Finding::UsedUp(OUT));
        Some(match call {
            CallArguments::Read { bytes: COUNTER_BYTES } if is_queue => Demand(usize::MAX, read),
            CallArguments::Receive { bytes, flags } if flags & MSG_PEEK != 0 => {
                Demand(*bytes as usize, Finding::Peeked)
            }
            CallArguments::Read { bytes } | CallArguments::Receive { bytes, .. } => {
                Demand(*bytes as usize, read)
            }
            CallArguments::Plain { number: TEE, arguments, .. } => {
                Demand(usize::try_from(arguments[1]).unwrap_or(usize::MAX), Finding::Peeked)
            }
            CallArguments::Accept { .. } => Demand(0, read),
            CallArguments::Write { data } if is_queue && data.len() == COUNTER_BYTES as usize => {
                Demand(data.len(), Finding::Counted)
            }
            CallArguments::Write { data }
            | CallArguments::WriteWith { data, .. }
            | CallArguments::Send { data, .. } => Demand(data.len(), written),
            _ => return None,
        })
    }

    /// What the call's result tells a program: `EAGAIN`, less than was asked for, or that it has counted.
    pub(super) fn finding(self, result: i64) -> Option<Finding> {
        let is_short = usize::try_from(result).is_ok_and(|bytes| (1..self.0).contains(&bytes));
        let is_at_end = is_short || result == -i64::from(Errno::AGAIN.raw_os_error());
        match self.1 {
            Finding::Counted if is_at_end => Some(Finding::UsedUp(OUT)),
            Finding::Counted => (result > 0).then_some(Finding::Counted),
            finding => is_at_end.then_some(finding),
        }
    }
}

/// What is ready at a description now.
pub(crate) fn ready_now(fd: &OwnedFd) -> u16 {
    let mut polled = [PollFd::new(fd, PollFlags::from_bits_retain(WAITED_FOR))];
    poll_now(&mut polled);
    polled[0].revents().bits() & ALL
}

/// Whether the write end of a pipe has no reader any more (poll(2), `POLLERR`).
pub(crate) fn is_broken(pipe: &OwnedFd) -> bool {
    ready_now(pipe) & PollFlags::ERR.bits() != 0
}

/// Whether nothing goes through a socket either way any more (poll(2), `POLLHUP`).
pub(crate) fn has_hung_up(socket: &OwnedFd) -> bool {
    ready_now(socket) & PollFlags::HUP.bits() != 0
}

/// Whether writes to a connected stream socket fail for good. An error that has ended it is left for its process to see.
pub(crate) fn is_write_shut(socket: &OwnedFd) -> bool {
    has_hung_up(socket)
        || send(socket, &[], SendFlags::DONTWAIT | SendFlags::NOSIGNAL) == Err(Errno::PIPE)
}

fn poll_now(polled: &mut [PollFd<'_>]) {
    while poll(polled, Some(&Timespec { tv_sec: 0, tv_nsec: 0 })) == Err(Errno::INTR) {}
}

fn interest(armed: u16) -> EventFlags {
    EventFlags::from_bits_retain(u32::from(armed)) | EventFlags::ET
}

impl Watches {
    pub(crate) fn new() -> Result<Watches> {
        Ok(Watches { set: epoll::create(CreateFlags::CLOEXEC)?, state: Mutex::default() })
    }

    /// A node wants to know of an object, of which it was told `told`.
    pub(crate) fn watch(&self, serial: u64, object: Arc<Object>, node: NodeId, told: u16) {
        let mut state = lock(&self.state);
        let fresh =
            Watched { object, told: BTreeMap::new(), peekers: BTreeMap::new(), armed: WAITED_FOR };
        if let std::collections::btree_map::Entry::Vacant(entry) = state.watched.entry(serial) {
            let data = EventData::new_u64(serial);
            if epoll::add(&self.set, &fresh.object.original, data, interest(WAITED_FOR)).is_err() {
                // A file: it is always ready.
                return;
            }
            entry.insert(fresh);
        }
        state.by_node.entry(node).or_default().insert(serial);
        if let Some(watched) = state.watched.get_mut(&serial) {
            watched.told.insert(node, told);
            watched.follow_keys(node);
            watched.arm(&self.set, serial);
        }
    }

    /// What has changed since the node was told, which it is by this. `found`: by its call on an object.
    pub(super) fn changes_for(
        &self,
        node: NodeId,
        called: u64,
        found: Option<Finding>,
    ) -> Vec<Readiness> {
        let mut guard = lock(&self.state);
        let state = &mut *guard;
        let Some(serials) = state.by_node.get(&node) else { return Vec::new() };
        let serials: Vec<u64> = std::iter::once(called)
            .filter(|called| serials.contains(called))
            .chain(serials.iter().copied().filter(|serial| *serial != called))
            .take(LOOKED_AT_MAX)
            .collect();
        if found == Some(Finding::Peeked)
            && let Some(watched) = state.watched.get_mut(&called)
            && watched.told.contains_key(&node)
        {
            watched.peekers.insert(node, EDGES_MAX);
            watched.arm(&self.set, called);
        }
        let objects: Vec<Arc<Object>> =
            serials.iter().filter_map(|s| Some(state.watched.get(s)?.object.clone())).collect();
        let mut polled: Vec<PollFd<'_>> = objects
            .iter()
            .map(|object| PollFd::new(&object.original, PollFlags::from_bits_retain(WAITED_FOR)))
            .collect();
        poll_now(&mut polled);
        let mut changes = Vec::new();
        for (serial, polled) in serials.iter().zip(&polled) {
            let events = polled.revents().bits() & ALL;
            let ceased = match found {
                Some(Finding::UsedUp(events)) if *serial == called => events,
                Some(Finding::Counted) if *serial == called => IN,
                _ => 0,
            };
            let news = state.tell(&self.set, *serial, node, (events, ceased));
            // Another call's answer may have that word, and come later: who has read all would find more, and wait for it.
            let is_repeated = *serial == called && events & IN == 0;
            changes.extend(news.or_else(|| is_repeated.then(|| state.word(*serial, events, 0))));
        }
        changes
    }

    /// What to tell whom of an object at which something has happened.
    fn happened(&self, serial: u64) -> Vec<(NodeId, Readiness)> {
        let mut state = lock(&self.state);
        let Some(watched) = state.watched.get(&serial) else { return Vec::new() };
        let events = ready_now(&watched.object.original);
        let news: Vec<_> = watched.news().filter(|(_, news)| events & news != 0).collect();
        let mut messages = Vec::new();
        for (node, news) in news {
            let readiness = state.tell(&self.set, serial, node, (events, news));
            messages.extend(readiness.map(|readiness| (node, readiness)));
        }
        messages
    }

    /// A node has an object no more.
    pub(crate) fn forget(&self, serial: u64, node: NodeId) {
        let mut state = lock(&self.state);
        if let Some(serials) = state.by_node.get_mut(&node) {
            serials.remove(&serial);
        }
        let Some(watched) = state.watched.get_mut(&serial) else { return };
        watched.told.remove(&node);
        watched.peekers.remove(&node);
        if watched.told.is_empty()
            && let Some(watched) = state.watched.remove(&serial)
        {
            // While the description lives on elsewhere, the set would go on to watch it.
            let _ = epoll::delete(&self.set, &watched.object.original);
        }
    }

    /// No node has it any more.
    pub(super) fn forget_object(&self, serial: u64) {
        let told = lock(&self.state).watched.get(&serial).map(|watched| watched.told.clone());
        told.into_iter().flatten().for_each(|(node, _)| self.forget(serial, node));
    }

    /// A node died.
    pub(super) fn forget_node(&self, node: NodeId) {
        let serials = lock(&self.state).by_node.remove(&node).unwrap_or_default();
        for serial in serials {
            self.forget(serial, node);
        }
    }
}

impl State {
    /// `events` hold now; some have `ceased` to for a moment.
    fn tell(
        &mut self,
        set: &OwnedFd,
        serial: u64,
        node: NodeId,
        (events, ceased): (u16, u16),
    ) -> Option<Readiness> {
        let watched = self.watched.get_mut(&serial)?;
        let told = watched.told.get_mut(&node)?;
        let anew = events & (!*told | ceased);
        if *told == events && anew == 0 {
            return None;
        }
        *told = events;
        if events & IN == 0 {
            watched.peekers.remove(&node);
            watched.follow_keys(node);
        } else if let Some(edges) = watched.peekers.get_mut(&node) {
            *edges = edges.saturating_sub(1);
        }
        watched.arm(set, serial);
        Some(self.word(serial, events, anew))
    }

    fn word(&mut self, object: u64, events: u16, anew: u16) -> Readiness {
        self.last += 1;
        Readiness { object, events, anew, serial: self.last }
    }
}

impl Watched {
    /// The events that would be news to each node.
    fn news(&self) -> impl Iterator<Item = (NodeId, u16)> {
        let more =
            |node| if self.peekers.get(node).is_some_and(|edges| *edges > 0) { IN } else { 0 };
        self.told.iter().map(move |(node, told)| (*node, !told | more(node)))
    }

    /// Has a node told of a terminal's next edges.
    fn follow_keys(&mut self, node: NodeId) {
        if matches!(self.object.purpose, Purpose::Calls(RemoteKind::Terminal { .. })) {
            self.peekers.insert(node, EDGES_MAX);
        }
    }

    /// Waits for news; what holds by now is found at once.
    fn arm(&mut self, set: &OwnedFd, serial: u64) {
        let armed = self.news().fold(0, |armed, (_, news)| armed | news) & WAITED_FOR;
        if armed != self.armed {
            self.armed = armed;
            let data = EventData::new_u64(serial);
            let _ = epoll::modify(set, &self.object.original, data, interest(armed));
        }
    }
}

impl Homes {
    /// A node has an object of this one and wants to know when it becomes ready.
    pub(crate) fn watch(&self, serial: u64, node: NodeId, told: u16) {
        if let Some(object) = self.get(serial) {
            self.watches.watch(serial, object, node, told);
            // It may have gone meanwhile, and its other watches with it.
            if self.is_replaced(serial) || self.get(serial).is_none() {
                self.watches.forget_object(serial);
            }
        }
    }
}

/// Tells other nodes what becomes ready here, as long as the node lives.
pub(crate) fn tell_readiness(node: &Arc<Node>) -> Result<()> {
    let set = rustix::io::fcntl_dupfd_cloexec(node.homes.watches.set.as_fd(), 0)?;
    let runtime = node.runtime.clone();
    let node = Arc::downgrade(node);
    runtime.spawn(follow(set, move |serials| tell_all(&node, serials)));
    Ok(())
}

/// `None` if the node is no more.
fn tell_all(node: &Weak<Node>, serials: &[u64]) -> Option<()> {
    let node = node.upgrade()?;
    for serial in serials {
        for (to, readiness) in node.homes.watches.happened(*serial) {
            node.tell(to, &ProcessesMessage::RemoteReady(readiness));
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunix_transport::edges::happenings;

    const HUP: u16 = 16;

    fn kept(original: OwnedFd) -> Arc<Object> {
        Arc::new(Object::new(original, Purpose::Calls(RemoteKind::Pipe), Vec::new()))
    }

    fn told(watches: &Watches) -> Vec<(u32, u16)> {
        let serials = happenings(&watches.set);
        let all = serials.into_iter().flat_map(|serial| watches.happened(serial));
        all.map(|(node, readiness)| (node.0, readiness.events)).collect()
    }

    #[test]
    fn what_becomes_ready_is_told_once_until_it_is_not() {
        let watches = Watches::new().unwrap();
        let (read, write) = rustix::pipe::pipe().unwrap();
        let object = kept(read);
        watches.watch(1, object.clone(), NodeId(2), 0);
        watches.watch(1, object.clone(), NodeId(3), 0);
        assert_eq!(told(&watches), []);
        rustix::io::write(&write, b"ab").unwrap();
        assert_eq!(told(&watches), [(2, IN), (3, IN)]);
        rustix::io::write(&write, b"c").unwrap();
        assert_eq!(told(&watches), [], "they know");
        rustix::io::read(&object.original, &mut [0; 9]).unwrap();
        let after_call = |called| -> Vec<u16> {
            watches.changes_for(NodeId(2), called, None).iter().map(|it| it.events).collect()
        };
        assert_eq!([7, 7].map(after_call), [vec![0], vec![]]);
        assert_eq!(after_call(1), [0], "the reader's own answer may come first");
        rustix::io::write(&write, b"d").unwrap();
        assert_eq!(told(&watches), [(2, IN)], "the third still believes in the first bytes");
        drop(write);
        assert_eq!(told(&watches), [(2, IN | HUP), (3, IN | HUP)]);
        assert_eq!(told(&watches), [], "an end is no news twice");
    }

    #[test]
    fn what_comes_between_a_short_read_and_the_look_is_news() {
        let watches = Watches::new().unwrap();
        let (read, write) = rustix::pipe::pipe().unwrap();
        rustix::io::write(&write, b"later").unwrap();
        watches.watch(1, kept(read), NodeId(2), IN);
        let demand =
            Demand::of(&CallArguments::Read { bytes: 8 }, Purpose::Calls(RemoteKind::Pipe))
                .unwrap();
        let anew = |result| {
            watches.changes_for(NodeId(2), 1, demand.finding(result)).pop().map(|it| it.anew)
        };
        assert_eq!([8, 5, -11, 0].map(anew), [None, Some(IN), Some(IN), None]);
    }

    #[test]
    fn what_comes_after_a_peek_at_all_is_news_until_nothing_is_left() {
        let watches = Watches::new().unwrap();
        let (read, write) = rustix::pipe::pipe().unwrap();
        let (object, more) = (kept(read), || rustix::io::write(&write, b"x").unwrap());
        more();
        watches.watch(1, object.clone(), NodeId(2), IN);
        watches.changes_for(NodeId(2), 1, Some(Finding::Peeked));
        told(&watches);
        watches.changes_for(NodeId(2), 1, Some(Finding::Peeked));
        assert_eq!(told(&watches), [], "who peeks again is not woken again");
        more();
        assert_eq!(told(&watches), [(2, IN)]);
        rustix::io::read(&object.original, &mut [0; 9]).unwrap();
        watches.changes_for(NodeId(2), 1, None);
        assert_eq!([(); 2].map(|()| (more(), told(&watches)).1.len()), [1, 0]);
    }

    #[test]
    fn each_key_is_news_whoever_has_read_earlier_ones() {
        let watches = Watches::new().unwrap();
        // A terminal would have its input a moment later.
        let (read, write) = rustix::pipe::pipe().unwrap();
        let purpose = Purpose::Calls(RemoteKind::Terminal { pts: 0 });
        let object = Arc::new(Object::new(read, purpose, Vec::new()));
        watches.watch(1, object.clone(), NodeId(2), 0);
        let is_told = || {
            rustix::io::write(&write, b"k").unwrap();
            told(&watches) == [(2, IN)]
        };
        let take = || rustix::io::read(&object.original, &mut [0; 9]).unwrap();
        assert!(is_told());
        take();
        assert!(is_told(), "a process of the home has taken the first");
        take();
        watches.changes_for(NodeId(2), 1, None);
        assert!((0..EDGES_MAX).all(|_| is_told()));
        assert!(!is_told());
    }

    #[test]
    fn a_wrong_belief_is_corrected_at_once() {
        let watches = Watches::new().unwrap();
        let (read, write) = rustix::pipe::pipe().unwrap();
        watches.watch(1, kept(write), NodeId(2), 0);
        assert_eq!(told(&watches), [(2, OUT)]);
        rustix::io::write(&lock(&watches.state).watched[&1].object.original, b"x").unwrap();
        watches.watch(2, kept(read), NodeId(2), 0);
        let changes = watches.changes_for(NodeId(2), 1, None);
        assert_eq!(
            changes.iter().map(|c| (c.object, c.events)).collect::<Vec<_>>(),
            [(1, OUT), (2, IN)]
        );
    }

    #[test]
    fn a_forgotten_object_is_not_watched_though_it_lives() {
        let watches = Watches::new().unwrap();
        let (read, write) = rustix::pipe::pipe().unwrap();
        let object = kept(read);
        watches.watch(1, object.clone(), NodeId(2), 0);
        watches.forget(1, NodeId(2));
        watches.watch(2, object.clone(), NodeId(3), 0);
        watches.forget_node(NodeId(3));
        rustix::io::write(&write, b"x").unwrap();
        assert_eq!(happenings(&watches.set), []);
        assert!(lock(&watches.state).watched.is_empty());
        drop(object);
    }
}
