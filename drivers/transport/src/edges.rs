//! One epoll set for many descriptors that are mostly idle. It keeps a waker for each, where the runtime would take 256 bytes.
//!
//! ```text
//! armed --epoll: it is ready--> has an edge --its owner has to wait again--> armed
//! ```
//! One that is not armed wakes nobody, however often it is written to while its owner works or pauses.
//! Invariant: no waker is woken or dropped under the lock: it may own a [`Watched`], which leaves the set when it is dropped.

use crate::dormant::Place;
use dunix_linux::Result;
use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use std::borrow::Borrow;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use tokio::io::{Interest, unix::AsyncFd};

/// Events taken from an epoll set at a time.
const EVENTS_AT_ONCE: usize = 64;

/// The set.
#[derive(Debug)]
pub struct Edges {
    set: OwnedFd,
    place: Place,
    /// By the numbers of descriptors, as many as a daemon may have. `None`: it has an edge.
    wakers: Mutex<Vec<Option<Waker>>>,
}

/// A descriptor in the set.
pub struct Watched {
    edges: Arc<Edges>,
    fd: Arc<OwnedFd>,
}

/// Dropped with its thread or runtime, it lets go of those that sleep.
struct Watcher(Arc<Edges>);

impl Edges {
    /// Makes a set, and has a task at a place wake who waits, as long as that place lasts.
    ///
    /// # Errors
    /// There are too many descriptors.
    pub fn serve_at(place: Place) -> Result<Arc<Edges>> {
        let set = epoll::create(CreateFlags::CLOEXEC)?;
        let followed = rustix::io::fcntl_dupfd_cloexec(&set, 0)?;
        let edges = Arc::new(Edges { set, place, wakers: Mutex::default() });
        let watcher = Watcher(edges.clone());
        edges.place.spawn(follow(followed, move |numbers| watcher.wake(numbers)));
        Ok(edges)
    }

    /// Where those are woken who wait.
    #[must_use]
    pub fn place(&self) -> &Place {
        &self.place
    }

    /// Adds a descriptor, [armed](Watched::arm).
    ///
    /// # Errors
    /// As epoll_ctl(2).
    pub fn watch(self: &Arc<Edges>, fd: Arc<OwnedFd>, events: EventFlags) -> Result<Watched> {
        self.add(fd, events | EventFlags::ONESHOT)
    }

    /// Adds a descriptor that stays armed: each change of these events is an edge (epoll(7), `EPOLLET`), to be [taken](Watched::take_edge).
    ///
    /// # Errors
    /// As epoll_ctl(2).
    pub fn watch_for_good(
        self: &Arc<Edges>,
        fd: Arc<OwnedFd>,
        events: EventFlags,
    ) -> Result<Watched> {
        self.add(fd, events | EventFlags::ET)
    }

    fn add(self: &Arc<Edges>, fd: Arc<OwnedFd>, events: EventFlags) -> Result<Watched> {
        let watched = Watched { edges: self.clone(), fd };
        watched.forget();
        epoll::add(&self.set, watched.fd(), EventData::new_u64(watched.number() as u64), events)?;
        Ok(watched)
    }

    fn change<R>(&self, number: usize, change: impl FnOnce(&mut Option<Waker>) -> R) -> R {
        let mut wakers = self.wakers();
        if let Some(more) = number.checked_sub(wakers.len()) {
            // One that doubled would be a third empty on average.
            let more = more + number / 8 + 4;
            wakers.reserve_exact(more);
            wakers.extend(std::iter::repeat_n(None, more));
        }
        change(&mut wakers[number])
    }

    fn wakers(&self) -> MutexGuard<'_, Vec<Option<Waker>>> {
        self.wakers.lock().expect("no panic under this lock")
    }
}

impl Watched {
    #[must_use]
    pub fn fd(&self) -> &OwnedFd {
        &self.fd
    }

    /// Leaves the set.
    #[must_use]
    pub fn into_fd(self) -> Arc<OwnedFd> {
        self.fd.clone()
    }

    /// Its next edge is when one of these events holds, a hang-up or an error, which may be now.
    ///
    /// # Errors
    /// As epoll_ctl(2).
    pub fn arm(&self, events: EventFlags) -> Result<()> {
        self.forget();
        let data = EventData::new_u64(self.number() as u64);
        epoll::modify(&self.edges.set, self.fd(), data, events | EventFlags::ONESHOT)
    }

    /// Waits until it has an edge, which may be that of an earlier descriptor of its number. One may wait at a time.
    pub fn poll_edge(&self, cx: &mut Context<'_>) -> Poll<()> {
        let renew = |waker: &mut Waker| std::mem::replace(waker, cx.waker().clone());
        let former = self.edges.change(self.number(), |it| it.as_mut().map(renew));
        if former.is_some() { Poll::Pending } else { Poll::Ready(()) }
    }

    /// Whether it has had an edge since the last time. Who asked last is woken by the next.
    pub fn take_edge(&self, cx: &mut Context<'_>) -> bool {
        self.edges.change(self.number(), |it| it.replace(cx.waker().clone())).is_none()
    }

    /// Forgets its edge, and who waited for one.
    fn forget(&self) {
        drop(self.edges.change(self.number(), |it| it.replace(Waker::noop().clone())));
    }

    fn number(&self) -> usize {
        self.fd().as_raw_fd().cast_unsigned() as usize
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        // A close would not do: its description may have other descriptors.
        let _ = epoll::delete(&self.edges.set, self.fd());
        self.forget();
    }
}

impl Watcher {
    fn wake(&self, numbers: &[u64]) -> Option<()> {
        for number in numbers {
            let waker = self.0.change(usize::try_from(*number).ok()?, Option::take);
            waker.into_iter().for_each(Waker::wake);
        }
        Some(())
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let wakers = std::mem::take(&mut *self.0.wakers());
        wakers.into_iter().flatten().for_each(Waker::wake);
    }
}

/// Registers a descriptor with the runtime.
///
/// # Errors
/// As epoll_ctl(2).
#[expect(deprecated, reason = "sound for an OwnedFd; the successor is an unsafe function")]
pub fn register<F: AsRawFd + Borrow<OwnedFd>>(
    fd: F,
    interest: Interest,
) -> std::io::Result<AsyncFd<F>> {
    AsyncFd::with_interest(fd, interest)
}

/// Hands on what happens in an epoll set whose members are edge-triggered or one-shot, until `heed` says `None`.
pub async fn follow(set: OwnedFd, mut heed: impl FnMut(&[u64]) -> Option<()>) {
    let Ok(set) = register(set, Interest::READABLE) else { return };
    loop {
        // To wait for what is ready lets no other task run.
        tokio::task::coop::consume_budget().await;
        let Ok(mut ready) = set.readable().await else { return };
        let members = happenings(set.get_ref());
        if members.len() < EVENTS_AT_ONCE {
            ready.clear_ready();
        }
        if heed(&members).is_none() {
            return;
        }
    }
}

/// The data of some members of an epoll set that have events now.
#[must_use]
pub fn happenings(set: &OwnedFd) -> Vec<u64> {
    let mut events: Vec<Event> = Vec::with_capacity(EVENTS_AT_ONCE);
    let now = Timespec { tv_sec: 0, tv_nsec: 0 };
    let _ = epoll::wait(set, rustix::buffer::spare_capacity(&mut events), Some(&now));
    events.iter().map(|event| event.data.u64()).collect()
}
