//! One epoll set for the pipes of all pumps, and for the sockets of those that are folded. It keeps a waker for each, where the runtime would take 256 bytes.
//!
//! ```text
//! armed --epoll: it is ready--> has an edge --its pump has to wait again--> armed
//! ```
//! One that is not armed wakes nobody, however often it is written to while its pump works or pauses.
//! Invariant: no waker is woken or dropped under the lock: it may own a pump, which leaves the set when it is dropped.

use crate::node::lock;
use crate::remote::home::watch::follow;
use crate::remote::relays::rows;
use dunix_linux::Result;
use dunix_transport::pipe_thread::Spawner;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

#[derive(Debug)]
pub(crate) struct Edges {
    set: OwnedFd,
    /// Wakes the pumps, and runs them.
    pub(super) thread: Spawner,
    /// By the numbers of descriptors, as many as a daemon may have. `None`: it has an edge.
    wakers: Mutex<Vec<Option<Waker>>>,
}

/// A descriptor in the set.
pub(super) struct Watched {
    edges: Arc<Edges>,
    fd: Arc<OwnedFd>,
}

/// Dropped with its thread, it lets go of the pumps that sleep.
struct Watcher(Arc<Edges>);

impl Edges {
    /// Makes a set, and has a thread wake who waits, as long as it lives.
    pub(crate) fn serve_on(thread: Spawner) -> Result<Arc<Edges>> {
        let set = epoll::create(CreateFlags::CLOEXEC)?;
        let followed = rustix::io::fcntl_dupfd_cloexec(&set, 0)?;
        let edges = Arc::new(Edges { set, thread, wakers: Mutex::default() });
        let watcher = Watcher(edges.clone());
        edges.thread.spawn(follow(followed, move |numbers| watcher.wake(numbers))).detach();
        Ok(edges)
    }

    /// Adds a descriptor, [armed](Watched::arm).
    pub(super) fn watch(
        self: &Arc<Edges>,
        fd: Arc<OwnedFd>,
        events: EventFlags,
    ) -> Result<Watched> {
        let watched = Watched { edges: self.clone(), fd };
        watched.forget();
        let data = EventData::new_u64(watched.number() as u64);
        epoll::add(&self.set, watched.fd(), data, events | EventFlags::ONESHOT)?;
        Ok(watched)
    }

    fn change<R>(&self, number: usize, change: impl FnOnce(&mut Option<Waker>) -> R) -> R {
        let mut wakers = lock(&self.wakers);
        while wakers.len() <= number {
            rows::make_room(&mut wakers);
            wakers.push(None);
        }
        change(&mut wakers[number])
    }
}

impl Watched {
    pub(super) fn fd(&self) -> &OwnedFd {
        &self.fd
    }

    /// Leaves the set.
    pub(super) fn into_fd(self) -> Arc<OwnedFd> {
        self.fd.clone()
    }

    /// Its next edge is when one of these events holds, a hang-up or an error, which may be now.
    pub(super) fn arm(&self, events: EventFlags) -> Result<()> {
        self.forget();
        let data = EventData::new_u64(self.number() as u64);
        epoll::modify(&self.edges.set, self.fd(), data, events | EventFlags::ONESHOT)
    }

    /// Waits until it has an edge, which may be that of an earlier descriptor of its number. One may wait at a time.
    pub(super) fn poll_edge(&self, cx: &mut Context<'_>) -> Poll<()> {
        let renew = |waker: &mut Waker| std::mem::replace(waker, cx.waker().clone());
        let former = self.edges.change(self.number(), |it| it.as_mut().map(renew));
        if former.is_some() { Poll::Pending } else { Poll::Ready(()) }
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
        let wakers = std::mem::take(&mut *lock(&self.0.wakers));
        wakers.into_iter().flatten().for_each(Waker::wake);
    }
}
