//! Threads apart from the runtime's and the mesh's.
//!
//! A guest that waits for a page may hold a lock of the kernel meanwhile: a pipe's, when it reads into the page or writes it. So who
//! brings pages must not be who [touches pipes](dunix_transport::pipe_thread), and neither may be who shows other nodes that this one lives.

use dunix_linux::capabilities::is_lent;
use dunix_linux::{Errno, Result};
use dunix_transport::cause;
use dunix_transport::edges::register;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use std::ops::Deref;
use std::pin::Pin;
use std::time::Duration;
use tokio::io::Interest;
use tokio::runtime::{Builder, EnterGuard, Handle, Runtime};
use tokio::task::JoinHandle;

/// One may work while the other waits.
const THREADS: usize = 2;

/// Ends with the value, and what runs there with it.
#[derive(Debug)]
pub(crate) struct OwnThreads(Option<Runtime>);

impl OwnThreads {
    /// Starts the threads of this name.
    ///
    /// # Errors
    /// [`Errno::AGAIN`]: there are too many.
    pub(crate) fn start(name: &str) -> Result<OwnThreads> {
        let threads = Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name(name)
            .enable_all()
            .build();
        threads.map(|threads| OwnThreads(Some(threads))).map_err(no_thread)
    }

    /// Where to spawn what is to run there.
    ///
    /// # Panics
    /// While the value is dropped.
    pub(crate) fn handle(&self) -> &Handle {
        self.0.as_ref().expect("the threads end with this value").handle()
    }

    /// Has the calling thread spawn there while the guard lives.
    pub(crate) fn enter(&self) -> EnterGuard<'_> {
        self.handle().enter()
    }
}

/// Why a thread could not be started.
#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
pub(crate) fn no_thread(error: std::io::Error) -> Errno {
    Errno::from_io_error(&error).unwrap_or(Errno::AGAIN)
}

/// The daemon's runtime. What is spawned by this goes on in the span of the system call that its spawner works for.
#[derive(Clone, Debug)]
pub(crate) struct Tasks(pub(crate) Handle);

impl Tasks {
    /// As [`Handle::spawn`]. Boxed, so that the runtime's code is compiled for each type of result, not for each task.
    pub(crate) fn spawn<F>(&self, task: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let task: Pin<Box<dyn Future<Output = F::Output> + Send>> = Box::pin(task);
        self.0.spawn(cause::carry(task))
    }

    /// As [`Handle::spawn_blocking`].
    pub(crate) fn spawn_blocking<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> JoinHandle<R> {
        assert!(!is_lent(), "a thread of the pool would inherit a guest's rights");
        let span = cause::current();
        self.0
            .spawn_blocking(Box::new(move || span.in_scope(work)) as Box<dyn FnOnce() -> R + Send>)
    }
}

impl Deref for Tasks {
    type Target = Handle;

    fn deref(&self) -> &Handle {
        &self.0
    }
}

/// Sleeps for a time that may be well below a millisecond, which is as little as the runtime's own timers know.
pub(crate) async fn pause(time: Duration) {
    if set_timer(time).await.is_err() {
        tokio::time::sleep(time).await;
    }
}

async fn set_timer(time: Duration) -> std::io::Result<()> {
    let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
    let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
    let at =
        Timespec::try_from(time.max(Duration::from_nanos(1))).map_err(std::io::Error::other)?;
    let once = Itimerspec { it_interval: Timespec::default(), it_value: at };
    timerfd_settime(&timer, TimerfdTimerFlags::empty(), &once)?;
    register(timer, Interest::READABLE)?.readable().await.map(drop)
}

impl Drop for OwnThreads {
    fn drop(&mut self) {
        if let Some(threads) = self.0.take() {
            // Does not wait: this may be a thread of some runtime.
            threads.shutdown_background();
        }
    }
}
