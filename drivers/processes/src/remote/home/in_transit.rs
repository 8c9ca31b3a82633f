//! Descriptors that no process has and no home, and that are somebody's all the same: those in the queues of
//! sockets of this daemon, and those that it has in its own hands, out of a queue and not described yet, or made from a
//! description and not handed over yet.

use super::watch::{IN, ready_now};
use crate::node::lock;
use crate::remote::image::fdinfo;
use dunix_linux::Result;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, Weak};
use std::time::Duration;

/// How long it is waited for who is reading from a queue: he does not wait for anything, but may for a processor.
const READ_WITHIN: Duration = Duration::from_secs(1);

/// What this daemon has in its hands.
#[derive(Debug, Default)]
pub(crate) struct Hands {
    taken: AtomicU64,
    handed_over: AtomicU64,
    reads: Mutex<Reads>,
    read_ended: Condvar,
    /// Sockets whose bytes are relayed.
    relays: Mutex<Vec<Weak<OwnedFd>>>,
}

/// Reads from queues, numbered as they begin.
#[derive(Debug, Default)]
struct Reads {
    last: u64,
    /// Those of which it is not known yet whether they bring descriptors.
    open: Vec<u64>,
    /// Spares most reads the system call that wakes.
    is_awaited: bool,
}

/// While it lives descriptors are, or may be, in hand.
#[derive(Debug)]
pub(crate) struct InHand(Arc<Hands>);

impl Drop for InHand {
    fn drop(&mut self) {
        self.0.handed_over.fetch_add(1, Ordering::SeqCst);
    }
}

impl Reads {
    fn begin(&mut self) -> u64 {
        self.last += 1;
        self.open.push(self.last);
        self.last
    }
}

/// An instant to look back to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Since(u64);

impl Hands {
    /// Descriptors are about to be taken.
    pub(crate) fn take(self: &Arc<Hands>) -> InHand {
        self.taken.fetch_add(1, Ordering::SeqCst);
        InHand(self.clone())
    }

    /// Takes what comes out of a queue, if there is any; `receive` must not wait. Without descriptors it is as if nobody had looked.
    pub(crate) fn receive<T>(
        self: &Arc<Hands>,
        receive: impl FnOnce() -> Result<T>,
        has_descriptors: impl FnOnce(&T) -> bool,
    ) -> Result<(T, Option<InHand>)> {
        let read = lock(&self.reads).begin();
        let received = receive();
        let in_hand = received.as_ref().is_ok_and(has_descriptors).then(|| self.take());
        let mut reads = lock(&self.reads);
        reads.open.retain(|other| *other != read);
        if std::mem::take(&mut reads.is_awaited) {
            self.read_ended.notify_all();
        }
        Ok((received?, in_hand))
    }

    pub(crate) fn now(&self) -> Since {
        Since(self.handed_over.load(Ordering::SeqCst))
    }

    /// Whether any have been in hand at or after the instant. Blocks for the reads that have begun: where bytes flow there always are some.
    pub(crate) fn had_any(&self, since: Since) -> bool {
        let reads = lock(&self.reads);
        let last = reads.last;
        let waited = self.read_ended.wait_timeout_while(reads, READ_WITHIN, |reads| {
            let is_open = reads.open.iter().any(|read| *read <= last);
            reads.is_awaited |= is_open;
            is_open
        });
        let have_ended = waited.is_ok_and(|(_, wait)| !wait.timed_out());
        !have_ended || self.taken.load(Ordering::SeqCst) != since.0
    }

    /// A socket of this daemon, which others put descriptors into.
    pub(crate) fn note_relay(&self, socket: &Arc<OwnedFd>) {
        let mut relays = lock(&self.relays);
        if relays.len() == relays.capacity() {
            relays.retain(|relay| relay.strong_count() > 0);
            let left = relays.len();
            relays.reserve(left / 2);
        }
        relays.push(Arc::downgrade(socket));
    }

    /// Whether descriptors wait in the queue of a relayed socket.
    pub(crate) fn have_passengers(&self) -> bool {
        let relays: Vec<_> = lock(&self.relays).iter().filter_map(Weak::upgrade).collect();
        relays.iter().any(|relay| own_has_passengers(relay))
    }
}

/// Whether descriptors wait in the queue of a socket, or may.
pub(crate) fn has_passengers(pid: u32, number: i32) -> bool {
    !matches!(passengers(pid, number), Ok(None | Some(0)))
}

/// The same of a socket of this daemon. Most queues are empty, which is cheaper to find out.
pub(crate) fn own_has_passengers(socket: &OwnedFd) -> bool {
    ready_now(socket) & IN != 0 && has_passengers(std::process::id(), socket.as_raw_fd())
}

/// How many do; `None` of a socket that is none of unix(7), and never has any.
pub(crate) fn passengers(pid: u32, number: i32) -> Result<Option<u64>> {
    let info = dunix_linux::shortage::or_nothing(fdinfo::of(pid, number))?;
    Ok(fdinfo::number(&info, "scm_fds:"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunix_linux::Errno;
    use dunix_linux::messages::{self, Along};
    use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};
    use std::os::fd::AsFd;

    #[test]
    fn what_was_in_hand_at_or_after_an_instant_is_known() {
        let hands = Arc::new(Hands::default());
        let before = hands.now();
        assert!(!hands.had_any(before));
        let first = hands.take();
        let during = hands.now();
        assert!(hands.had_any(before) && hands.had_any(during));
        drop(first);
        assert!(hands.had_any(before) && hands.had_any(during));
        let after = hands.now();
        assert!(!hands.had_any(after));
    }

    #[test]
    fn a_read_that_has_begun_counts_by_what_it_brings() {
        for result in [Ok(0), Err(Errno::AGAIN), Ok(1)] {
            let (hands, begun) = (Arc::new(Hands::default()), std::sync::Barrier::new(2));
            let since = hands.now();
            let slowly = || {
                begun.wait();
                std::thread::sleep(Duration::from_millis(10));
                result
            };
            std::thread::scope(|scope| {
                scope.spawn(|| hands.receive(slowly, |count| *count > 0).is_ok());
                begun.wait();
                assert_eq!(hands.had_any(since), result == Ok(1));
            });
        }
    }

    #[test]
    fn one_that_does_not_end_may_bring_anything() {
        let hands = Arc::new(Hands::default());
        assert!(hands.receive(|| Ok(hands.had_any(hands.now())), |_| false).unwrap().0);
    }

    #[test]
    fn descriptors_in_a_relays_queue_are_seen_while_it_is_there() {
        let (kind, flags) = (SocketType::STREAM, SocketFlags::CLOEXEC);
        let (sender, relay) = socketpair(AddressFamily::UNIX, kind, flags, None).unwrap();
        let (hands, relay) = (Hands::default(), Arc::new(relay));
        hands.note_relay(&relay);
        assert!(!hands.have_passengers());
        let along = Along { descriptors: &[sender.as_fd()], sender: None, control: &[] };
        messages::send_with(sender.as_fd(), b"x", &[], along, 0).unwrap();
        assert!(hands.have_passengers());
        drop(relay);
        assert!(!hands.have_passengers());
    }
}
