//! Descriptors whose end must not keep anybody waiting.
//!
//! A pipe is locked as long as somebody waits in splice(2) for what is to go into it, and close(2) waits for the lock: perhaps for a word
//! that only this node's next message brings. A file of the tree is locked by who writes to it, until this very daemon has served him.
//! A socket may linger until its peer has read (socket(7), `SO_LINGER`). Any of these may wait in the queue of a socket, and end with that.

use super::in_transit::has_passengers;
use crate::node::lock;
use crate::threads::Tasks;
use dunix_linux::waiting_call::drop_briefly;
use rustix::fs::{FileType, fstat, readlink};
use rustix::net::sockopt::socket_linger;
use rustix::pipe::fcntl_getpipe_size;
use std::cell::Cell;
use std::ops::Deref;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// How long the end of a pipe or a terminal is waited for, or to hear that it is a file. It takes microseconds, and whoever hears of it finds the pipe closed.
const CLOSED_WITHIN: Duration = Duration::from_millis(20);
/// How long a pipe has to be locked to count as such; a thread may merely lack a processor.
const LOCKED_AFTER: Duration = Duration::from_secs(1);

thread_local! {
    /// The thread may wait for the lock of a pipe.
    static IS_CLOSER: Cell<bool> = const { Cell::new(false) };
}

/// Drops things that have such descriptors. One thread closes the pipes of all: to wake one for each takes much longer than that. What is left when it
/// is held up goes the usual way.
pub(crate) fn drop_together<T: Send + 'static>(things: Vec<T>) {
    let Some(runtime) = Handle::try_current().ok().filter(|_| things.len() > 1) else { return };
    let (things, (done, dropped)) = (Arc::new(Mutex::new(things)), mpsc::channel::<()>());
    let drop_all = move || std::iter::from_fn(|| lock(&things).pop()).for_each(drop);
    let drop_rest = drop_all.clone();
    runtime.spawn_blocking(move || {
        IS_CLOSER.set(true);
        drop_all();
        IS_CLOSER.set(false);
        drop(done);
    });
    let _ = dropped.recv_timeout(CLOSED_WITHIN);
    drop_rest();
}

/// Whether somebody keeps a pipe locked, as another thread finds out. Blocks.
pub(crate) fn is_locked(pipe: &OwnedFd, runtime: &Tasks) -> bool {
    let Ok(pipe) = pipe.try_clone() else { return false };
    let (done, touched) = mpsc::channel::<()>();
    runtime.spawn_blocking(move || {
        let _ = fcntl_getpipe_size(pipe);
        drop(done);
    });
    touched.recv_timeout(LOCKED_AFTER) == Err(mpsc::RecvTimeoutError::Timeout)
}

/// A descriptor that is closed by another thread if that takes long.
#[derive(Debug)]
pub(crate) struct Aside {
    fd: Option<OwnedFd>,
    /// Dropped when it is closed.
    open: OnceLock<oneshot::Sender<()>>,
}

impl From<OwnedFd> for Aside {
    fn from(fd: OwnedFd) -> Aside {
        Aside { fd: Some(fd), open: OnceLock::new() }
    }
}

impl Aside {
    /// Ends when the descriptor is closed, or lingers; for the first who asks.
    pub(crate) fn closed(&self) -> oneshot::Receiver<()> {
        let (open, closed) = oneshot::channel();
        let _ = self.open.set(open);
        closed
    }

    /// The descriptor, to be closed as any other.
    pub(crate) fn into_inner(mut self) -> OwnedFd {
        self.fd.take().expect("it is there until it is dropped")
    }
}

impl Deref for Aside {
    type Target = OwnedFd;

    fn deref(&self) -> &OwnedFd {
        self.fd.as_ref().expect("it is there until it is dropped")
    }
}

impl AsFd for Aside {
    fn as_fd(&self) -> BorrowedFd<'_> {
        (**self).as_fd()
    }
}

impl Drop for Aside {
    fn drop(&mut self) {
        let Some(fd) = self.fd.take() else { return };
        // Its name says what it is without asking the tree.
        let name = readlink(format!("/proc/self/fd/{}", fd.as_raw_fd()), Vec::new());
        let name = name.as_ref().map_or(&[][..], |name| name.as_bytes());
        let is_socket = name.starts_with(b"socket:");
        let may_wait = name.starts_with(b"pipe:") && !IS_CLOSER.get()
            || name.starts_with(b"/")
            || is_socket && has_passengers(std::process::id(), fd.as_raw_fd());
        let lingers = || socket_linger(&fd).is_ok_and(|span| span.is_some_and(|it| !it.is_zero()));
        if !may_wait && !lingers() {
            return;
        }
        let open = may_wait.then(|| self.open.take());
        let Ok(runtime) = Handle::try_current() else { return };
        let (done, closed) = mpsc::channel();
        runtime.spawn_blocking(move || {
            // Who did not wait that long knows nothing of it. Who cares for the end of a file has asked.
            if is_file(&fd) {
                let _ = done.send(());
            }
            // The threads of the pool are everybody's.
            if is_socket {
                drop_briefly(fd);
            } else {
                drop(fd);
            }
            drop(open);
            let _ = done.send(());
        });
        let _ = closed.recv_timeout(CLOSED_WITHIN);
    }
}

fn is_file(fd: &OwnedFd) -> bool {
    let kind = fstat(fd).map(|stat| FileType::from_raw_mode(stat.st_mode));
    matches!(kind, Ok(FileType::RegularFile | FileType::Directory))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunix_linux::messages::{self, Along};
    use rustix::io::read;
    use rustix::net::sockopt::set_socket_linger;
    use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, send, socketpair};
    use rustix::pipe::{SpliceFlags, pipe, splice};
    use std::time::Instant;

    /// The kernel holds the pipe's lock while it waits at the socket.
    #[test]
    fn a_pipe_that_somebody_splices_into_keeps_nobody_waiting() {
        while_spliced_into(drop);
    }

    #[test]
    fn nor_does_it_keep_pipes_open_that_are_dropped_with_it() {
        while_spliced_into(|held| {
            let [(first, before), (last, behind)] = [pipe().unwrap(), pipe().unwrap()];
            drop_together(vec![before.into(), held, behind.into()]);
            assert_eq!((read(&first, &mut [0]), read(&last, &mut [0])), (Ok(0), Ok(0)));
        });
    }

    fn while_spliced_into(close: impl FnOnce(Aside)) {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let _inside = runtime.enter();
        let (reader, writer) = pipe().unwrap();
        let further = writer.try_clone().unwrap();
        let (near, far) =
            socketpair(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::empty(), None)
                .unwrap();
        let splicing = std::thread::spawn(move || {
            splice(&near, None, &writer, None, 1, SpliceFlags::empty()).unwrap()
        });
        while !splicing.is_finished() && !is_locked(&reader) {}
        let before = Instant::now();
        close(Aside::from(further));
        assert!(before.elapsed() < Duration::from_secs(10));
        rustix::io::write(&far, b"x").unwrap();
        assert_eq!(splicing.join().unwrap(), 1);
        assert_eq!((read(&reader, &mut [0; 2]), read(&reader, &mut [0])), (Ok(1), Ok(0)));
    }

    #[test]
    fn a_socket_that_lingers_keeps_nobody_waiting() {
        ends_at_once(|socket| socket);
    }

    #[test]
    fn nor_does_one_that_lingers_in_a_queue() {
        ends_at_once(|socket| {
            let (sender, queue) = std::os::unix::net::UnixDatagram::pair().unwrap();
            let along = Along { descriptors: &[socket.as_fd()], sender: None, control: &[] };
            messages::send_with(sender.as_fd(), b"x", &[], along, 0).unwrap();
            queue.into()
        });
    }

    /// Drops what is made of a socket that lingers.
    fn ends_at_once(make: impl FnOnce(OwnedFd) -> OwnedFd) {
        const LINGERS: Duration = Duration::from_secs(30);
        let runtime =
            tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
        let _inside = runtime.enter();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let near = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let far = listener.accept().unwrap();
        while send(&near, &[0; 1 << 16], SendFlags::DONTWAIT).is_ok() {}
        set_socket_linger(&near, Some(LINGERS)).unwrap();
        let before = Instant::now();
        drop(Aside::from(make(near.into())));
        runtime.block_on(runtime.spawn_blocking(|| ())).unwrap();
        assert!(before.elapsed() < LINGERS / 2);
        drop(far);
    }

    /// Asked by a thread that may wait for the answer as long as the lock is held.
    fn is_locked(pipe: &OwnedFd) -> bool {
        let (pipe, (done, answer)) = (pipe.try_clone().unwrap(), mpsc::channel());
        std::thread::spawn(move || {
            let _ = rustix::io::ioctl_fionread(&pipe);
            let _ = done.send(());
        });
        answer.recv_timeout(Duration::from_millis(100)).is_err()
    }
}
