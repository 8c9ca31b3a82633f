//! Home: calls that wait for an object, each until it has its effect, is cancelled, or the object's
//! own time-out is over. A call is tried before it waits, and without waiting again whenever the
//! object is ready: whoever else uses the object may be faster.

use super::objects::{Object, Purpose};
use super::sockets::is_unix;
use super::watch::ready_now;
use dunix_linux::waiting_call::{Thread, WaitingCall};
use dunix_linux::{Errno, Result};
use dunix_transport::FOREVER;
use dunix_transport::edges::register;
use dunix_wire::processes::image::RemoteKind;
use rustix::event::PollFlags;
use rustix::fs::{OFlags, fcntl_getfl};
use rustix::net::sockopt::{Timeout, socket_timeout};
use std::mem::DropGuard;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

/// Most calls that wait on threads of their own; at the limit it is `ENFILE`.
const THREADS_MAX: usize = 1024;
static THREADS: AtomicUsize = AtomicUsize::new(0);
/// How often such a call is interrupted until it ends: it may not have begun when it is given up.
const INTERRUPT_EVERY: Duration = Duration::from_millis(2);
/// The pause of a call that has to wait though its object has hung up or has input, which it may go on saying.
const WATCH_AGAIN_AFTER: Duration = Duration::from_millis(2);
/// How often a write to a full Unix socket is tried all the same: poll(2) does not tell of a shutdown(2) of that direction alone.
pub(crate) const WRITE_AGAIN_AFTER: Duration = Duration::from_millis(250);

/// Registers a copy of a descriptor with the runtime, which knows nothing yet of that.
pub(crate) fn watch_copy(fd: impl AsFd, interest: Interest) -> Result<AsyncFd<OwnedFd>> {
    register(rustix::io::fcntl_dupfd_cloexec(fd, 0)?, interest).map_err(|_| Errno::IO)
}

/// The same after a hang-up: the runtime takes one to be for ever, but a pipe gets new ends, and a terminal is opened again.
pub(crate) async fn watch_anew(fd: impl AsFd, interest: Interest) -> Result<AsyncFd<OwnedFd>> {
    tokio::time::sleep(WATCH_AGAIN_AFTER).await;
    watch_copy(fd, interest)
}

/// Makes a call that may wait in the kernel for ever, on a thread of its own.
///
/// # Errors
/// The call's, which is `EINTR` if it was cancelled while it waited.
pub(crate) async fn until_cancelled<T: Send + 'static>(
    call: impl FnOnce() -> Result<T> + Send + 'static,
    cancelled: &Notify,
) -> Result<T> {
    on_thread(Thread::New, call, cancelled).await
}

/// The same on that kind of thread.
pub(super) async fn on_thread<T: Send + 'static>(
    thread: Thread,
    call: impl FnOnce() -> Result<T> + Send + 'static,
    cancelled: &Notify,
) -> Result<T> {
    let before = THREADS.fetch_add(1, Ordering::AcqRel);
    let turn = DropGuard::new((), |()| _ = THREADS.fetch_sub(1, Ordering::AcqRel));
    if before >= THREADS_MAX {
        return Err(Errno::NFILE);
    }
    let (answer, mut result) = oneshot::channel();
    let waiting = WaitingCall::start(thread, call, move |result| {
        drop(turn);
        // Who asked waits until the call has ended, or its node is ending.
        let _ = answer.send(result);
    })?;
    tokio::select! {
        result = &mut result => return result.unwrap_or(Err(Errno::IO)),
        () = cancelled.notified() => {}
    }
    loop {
        waiting.interrupt();
        tokio::select! {
            result = &mut result => return result.unwrap_or(Err(Errno::IO)),
            () = tokio::time::sleep(INTERRUPT_EVERY) => {}
        }
    }
}

/// A call that may wait.
pub(super) struct Waiting<'a> {
    pub(super) object: &'a Arc<Object>,
    pub(super) cancelled: &'a Notify,
    waits: bool,
    interest: Interest,
    deadline: Option<Instant>,
}

impl<'a> Waiting<'a> {
    /// A call that waits to read, as the description's flags want it.
    pub(super) fn to_read(object: &'a Arc<Object>, cancelled: &'a Notify) -> Waiting<'a> {
        Waiting::new(object, cancelled, Interest::READABLE)
    }

    /// A call that waits to write, as the description's flags want it.
    pub(super) fn to_write(object: &'a Arc<Object>, cancelled: &'a Notify) -> Waiting<'a> {
        Waiting::new(object, cancelled, Interest::WRITABLE)
    }

    fn new(object: &'a Arc<Object>, cancelled: &'a Notify, interest: Interest) -> Waiting<'a> {
        let flags = fcntl_getfl(&object.original).unwrap_or(OFlags::NONBLOCK);
        let waits = !flags.contains(OFlags::NONBLOCK);
        Waiting { object, cancelled, waits, interest, deadline: None }
    }

    /// It does not wait, whatever the flags say.
    pub(super) fn at_once(self) -> Waiting<'a> {
        Waiting { waits: false, ..self }
    }

    /// It waits no longer than this.
    pub(super) fn within(self, span: Duration) -> Waiting<'a> {
        Waiting { deadline: Some(Instant::now() + span), ..self }
    }

    pub(super) fn waits(&self) -> bool {
        self.waits
    }

    /// It waits no longer than the socket's time-out (`SO_RCVTIMEO`, `SO_SNDTIMEO`).
    pub(super) fn for_socket(self) -> Waiting<'a> {
        let which = if self.interest.is_readable() { Timeout::Recv } else { Timeout::Send };
        let timeout = socket_timeout(&self.object.original, which).ok().flatten();
        Waiting { deadline: timeout.map(|timeout| Instant::now() + timeout), ..self }
    }

    /// Whether a read that was told `EAGAIN` is of a terminal with input. Linux says so while another reader is in the call, and wakes nobody
    /// for what that one leaves.
    fn is_behind_a_reader(&self) -> bool {
        self.interest.is_readable()
            && matches!(self.object.purpose, Purpose::Calls(RemoteKind::Terminal { .. }))
            && ready_now(&self.object.original) & PollFlags::IN.bits() != 0
    }

    /// Makes attempts, which answer `EAGAIN` while it is too early and `EINTR` if they have had to wait, until one has an outcome.
    ///
    /// # Errors
    /// The attempt's, `EINTR` if it is cancelled, `EAGAIN` if it must not wait or its time is over.
    pub(super) async fn until_done<T>(&self, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
        match attempt() {
            Err(Errno::AGAIN | Errno::INTR) if self.waits => {}
            other => return other,
        }
        // A datagram that is refused makes its socket neither readable nor writable.
        let interest = self.interest | Interest::ERROR;
        let fd = &self.object.original;
        let is_unix_write = self.interest.is_writable() && is_unix(self.object);
        let pause = if is_unix_write { WRITE_AGAIN_AFTER } else { FOREVER };
        let wait = async {
            let mut queue = watch_copy(fd, interest)?;
            loop {
                let Ok(ready) = tokio::time::timeout(pause, queue.ready(interest)).await else {
                    match attempt() {
                        Err(Errno::AGAIN | Errno::INTR) => continue,
                        other => return other,
                    }
                };
                let Ok(mut ready) = ready else { return Err(Errno::IO) };
                let is_closed = ready.ready().is_read_closed() || ready.ready().is_write_closed();
                match attempt() {
                    Err(Errno::AGAIN) if is_closed || self.is_behind_a_reader() => {
                        queue = watch_anew(fd, interest).await?;
                    }
                    Err(Errno::AGAIN) => ready.clear_ready(),
                    Err(Errno::INTR) => tokio::task::yield_now().await,
                    other => return other,
                }
            }
        };
        let deadline = self.deadline.unwrap_or_else(|| Instant::now() + FOREVER);
        tokio::select! {
            biased;
            // First: what comes after its caller has been stopped is not his.
            () = self.cancelled.notified() => Err(Errno::INTR),
            outcome = wait => outcome,
            () = tokio::time::sleep_until(deadline) => Err(Errno::AGAIN),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remote::home::objects::reopen;

    #[tokio::test]
    async fn a_call_sleeps_again_when_a_pipe_that_had_hung_up_has_a_new_writer() {
        let (read, _) = rustix::pipe::pipe().unwrap();
        let object = Arc::new(Object::new(read, Purpose::Calls(RemoteKind::Pipe), Vec::new()));
        let (never, mut attempts, mut writers) = (Notify::new(), 0, Vec::new());
        let attempt = || {
            attempts += 1;
            // The first attempt is made before it waits.
            if attempts == 2 {
                writers.push(reopen(object.original.as_fd(), OFlags::WRONLY).unwrap());
            }
            if attempts > 2 { Ok(()) } else { Err(Errno::AGAIN) }
        };
        let waiting = Waiting::to_read(&object, &never).within(Duration::from_millis(50));
        assert_eq!(waiting.until_done(attempt).await, Err(Errno::AGAIN));
    }

    #[tokio::test]
    async fn a_read_of_a_terminal_gets_what_another_reader_has_left() {
        let (read, write) = rustix::pipe::pipe().unwrap();
        rustix::io::write(&write, b"\n").unwrap();
        let purpose = Purpose::Calls(RemoteKind::Terminal { pts: 0 });
        let object = Arc::new(Object::new(read, purpose, Vec::new()));
        let (never, mut attempts) = (Notify::new(), 0);
        let attempt = || {
            attempts += 1;
            if attempts > 3 { Ok(()) } else { Err(Errno::AGAIN) }
        };
        let waiting = Waiting::to_read(&object, &never).within(Duration::from_secs(30));
        assert_eq!(waiting.until_done(attempt).await, Ok(()));
    }
}
