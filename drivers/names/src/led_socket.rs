//! The socket of a led connection, and what is worth trying on it. It is in a [set](Edges) of this driver's, so that an idle one is small.
//!
//! ```text
//! worth trying --EAGAIN--> in vain --its task looks, and the socket has had any edge--> worth trying
//! ```
//! Invariant: one task has all that wait for it, and [looks](LedSocket::look) after each time that it has polled them. They leave no waker themselves.

use dunix_transport::edges::{Edges, Watched};
use rustix::{
    event::{PollFd, PollFlags, Timespec, epoll::EventFlags, poll},
    io::{Errno, Result},
};
use std::{
    future::poll_fn,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering::Relaxed},
    },
    task::{Context, Poll},
};
use tokio::task::coop;

/// What is tried.
#[derive(Clone, Copy)]
pub(crate) enum Try {
    Read = 1,
    Write = 2,
    /// To find an error.
    Check = 4,
}

pub(crate) struct LedSocket {
    watched: Watched,
    /// A bit for each [`Try`] that is in vain.
    in_vain: AtomicU8,
}

impl LedSocket {
    /// Watches a socket that does not block.
    pub(crate) fn new(edges: &Arc<Edges>, socket: Arc<OwnedFd>) -> Result<LedSocket> {
        let events = EventFlags::IN | EventFlags::PRI | EventFlags::OUT;
        Ok(LedSocket { watched: edges.watch_for_good(socket, events)?, in_vain: AtomicU8::new(0) })
    }

    /// Whether something has become worth trying again. If not, the caller is woken when it may have.
    pub(crate) fn look(&self, cx: &mut Context<'_>) -> bool {
        let has_news = self.in_vain.load(Relaxed) != 0 && self.watched.take_edge(cx);
        if has_news {
            self.in_vain.store(0, Relaxed);
        }
        has_news
    }

    pub(crate) fn is_worth(&self, what: Try) -> bool {
        self.in_vain.load(Relaxed) & what as u8 == 0
    }

    /// Tries until the result is not `EAGAIN`.
    pub(crate) async fn until<R>(
        &self,
        what: Try,
        mut attempt: impl FnMut() -> Result<R>,
    ) -> Result<R> {
        let attempt = poll_fn(|_| match self.is_worth(what).then(&mut attempt) {
            Some(Err(Errno::AGAIN)) | None => {
                self.in_vain.fetch_or(what as u8, Relaxed);
                Poll::Pending
            }
            Some(result) => Poll::Ready(result),
        });
        coop::cooperative(attempt).await
    }

    /// Waits until it has an error, which stays to be told.
    pub(crate) async fn failed(&self) {
        let check = || {
            let mut asked = [PollFd::new(self, PollFlags::empty())];
            rustix::io::retry_on_intr(|| poll(&mut asked, Some(&Timespec::default())))?;
            asked[0].revents().contains(PollFlags::ERR).then_some(()).ok_or(Errno::AGAIN)
        };
        // One that cannot be asked has failed, too.
        let _ = self.until(Try::Check, check).await;
    }
}

impl AsFd for LedSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.watched.fd().as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunix_transport::dormant::Place;
    use rustix::net::sockopt::set_socket_linger;
    use std::{
        io::Write,
        net::{TcpListener, TcpStream},
        pin::pin,
        time::Duration,
    };
    use tokio::{runtime::Handle, time::timeout};

    fn pair() -> (LedSocket, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let own = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        own.set_nonblocking(true).unwrap();
        let edges = Edges::serve_at(Place::Runtime(Handle::current())).unwrap();
        (LedSocket::new(&edges, Arc::new(own.into())).unwrap(), listener.accept().unwrap().0)
    }

    /// Waits as a relay does; `then` is done when it has had to.
    async fn drive<F: Future>(socket: &LedSocket, wait: F, then: impl FnOnce()) -> F::Output {
        let (mut wait, mut then) = (pin!(wait), Some(then));
        let driven = poll_fn(|cx| {
            loop {
                match wait.as_mut().poll(cx) {
                    Poll::Pending if socket.look(cx) => {}
                    Poll::Pending => {
                        then.take().into_iter().for_each(|then| then());
                        break Poll::Pending;
                    }
                    ready => break ready,
                }
            }
        });
        let output = timeout(Duration::from_secs(10), driven).await.expect("it is woken");
        assert!(then.is_none(), "it has not waited");
        output
    }

    #[tokio::test]
    async fn each_arrival_and_a_reset_end_a_wait() {
        let (socket, mut peer) = pair();
        for _ in 0..3 {
            let read = socket.until(Try::Read, || rustix::io::read(&socket, &mut [0; 9]));
            assert_eq!(drive(&socket, read, || peer.write_all(b"ab").unwrap()).await, Ok(2));
        }
        set_socket_linger(&peer, Some(Duration::ZERO)).unwrap();
        drive(&socket, socket.failed(), || drop(peer)).await;
        assert_eq!(rustix::io::read(&socket, &mut [0]), Err(Errno::CONNRESET));
    }
}
