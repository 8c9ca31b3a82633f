//! Tasks that have a thread to themselves: the steps of a move, each of which waits for the one before (decision 0080).
//!
//! A task of the runtime that is woken from outside wakes two workers, and each piece of work that may block goes to a third thread and
//! back. To wake a thread on an idle processor takes longer than most steps do.
//!
//! Invariant: such a task ends with the runtime, as all do, and is not polled afterwards: its timers would panic.

use crate::Boxed;
use crate::node::lock;
use crate::threads::Tasks;
use dunix_transport::cause;
use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};
use std::thread::{self, Thread};
use tokio::task::{JoinError, JoinSet};

thread_local! {
    /// The thread is a task's own.
    static IS_APART: Cell<bool> = const { Cell::new(false) };
}

impl Tasks {
    /// As [`Tasks::spawn`], on a thread of the pool that the task keeps to its end. Who calls this keeps their number well below the pool's, for whose threads they may wait.
    pub(crate) fn spawn_apart(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task: Boxed<'static, ()> = Box::pin(cause::carry(task));
        let apart = Arc::new(Apart { task: Mutex::new(Some(task)), sleeper: Arc::default() });
        let (anchor, tasks) = (Anchor(apart.clone()), self.clone());
        self.spawn(async move {
            let _anchor = anchor;
            // Only the runtime's end makes this fail.
            let _ = tasks.spawn_blocking(move || apart.run()).await;
        });
    }

    /// Does work that may block: here if this is a task's own thread, which holds up all else of that task; else by the pool.
    ///
    /// # Errors
    /// The runtime ends.
    pub(crate) async fn blocking<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, JoinError> {
        if IS_APART.get() { Ok(work()) } else { self.spawn_blocking(work).await }
    }

    /// The same for a task that blocks between its waits.
    pub(crate) async fn blocking_task<R: Send + 'static>(
        &self,
        task: impl Future<Output = R> + Send + 'static,
    ) -> Result<R, JoinError> {
        if IS_APART.get() {
            return Ok(task.await);
        }
        let runtime = self.0.clone();
        self.spawn_blocking(move || runtime.block_on(task)).await
    }
}

struct Apart {
    /// None once it has ended.
    task: Mutex<Option<Boxed<'static, ()>>>,
    sleeper: Arc<Sleeper>,
}

impl Apart {
    fn run(&self) {
        *lock(&self.sleeper.thread) = Some(thread::current());
        let waker = Waker::from(self.sleeper.clone());
        let mut context = Context::from_waker(&waker);
        // Also if the task panics: the pool uses its thread again.
        let _marked = Marked::new();
        loop {
            let mut task = lock(&self.task);
            if task.as_mut().is_none_or(|task| task.as_mut().poll(&mut context).is_ready()) {
                return *task = None;
            }
            drop(task);
            while !self.sleeper.is_woken.swap(false, Ordering::Acquire) {
                thread::park();
            }
        }
    }
}

struct Marked;

impl Marked {
    fn new() -> Marked {
        IS_APART.set(true);
        Marked
    }
}

impl Drop for Marked {
    fn drop(&mut self) {
        IS_APART.set(false);
    }
}

#[derive(Default)]
struct Sleeper {
    thread: Mutex<Option<Thread>>,
    /// Beside the thread's own token, which work that blocks may use up.
    is_woken: AtomicBool,
}

impl Wake for Sleeper {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        let thread = lock(&self.thread).clone();
        thread.iter().for_each(Thread::unpark);
    }
}

/// What the runtime has of such a task. It drops its tasks before it ends its timers.
struct Anchor(Arc<Apart>);

impl Drop for Anchor {
    fn drop(&mut self) {
        let task = lock(&self.0.task).take();
        drop(task);
        self.0.sleeper.clone().wake();
    }
}

/// Tasks that run side by side: the first one as a part of who waits for them, so that one alone wakes nobody. Dropped, they end.
pub(crate) struct SideBySide<T> {
    first: Option<Boxed<'static, T>>,
    others: JoinSet<T>,
}

impl<T: Send + 'static> SideBySide<T> {
    pub(crate) fn new() -> SideBySide<T> {
        SideBySide { first: None, others: JoinSet::new() }
    }

    pub(crate) fn add(&mut self, task: impl Future<Output = T> + Send + 'static, tasks: &Tasks) {
        let task: Boxed<'static, T> = Box::pin(task);
        match self.first {
            None => self.first = Some(task),
            Some(_) => drop(self.others.spawn_on(task, tasks)),
        }
    }

    /// As [`JoinSet::join_next`].
    pub(crate) async fn join_next(&mut self) -> Option<Result<T, JoinError>> {
        let Some(first) = &mut self.first else { return self.others.join_next().await };
        tokio::select! {
            biased;
            Some(other) = self.others.join_next() => Some(other),
            result = first => {
                self.first = None;
                Some(Ok(result))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;
    use std::time::Duration;
    use tokio::runtime::{Builder, Handle};
    use tokio::sync::oneshot;

    const SOON: Duration = Duration::from_secs(10);

    #[tokio::test]
    async fn what_blocks_stays_on_the_tasks_own_thread_and_leaves_the_runtimes() {
        let (tasks, (sender, told)) = (Tasks(Handle::current()), oneshot::channel());
        let here = || thread::current().id();
        assert_ne!(tasks.blocking(here).await.unwrap(), here());
        tasks.clone().spawn_apart(async move {
            let first = here();
            tokio::time::sleep(Duration::from_millis(1)).await;
            // It may wait for the runtime, too.
            let nested = move || Handle::current().block_on(async { here() });
            let later = tasks.blocking(nested).await.unwrap();
            sender
                .send([first, later, tasks.blocking_task(async move { here() }).await.unwrap()])
                .unwrap();
        });
        let [first, later @ ..] = told.await.unwrap();
        assert_eq!(later, [first; 2]);
        assert_ne!(first, here());
    }

    #[tokio::test]
    async fn a_wake_is_not_lost_to_work_that_parks() {
        let (sender, told) = oneshot::channel();
        let mut has_waited = false;
        Tasks(Handle::current()).spawn_apart(async move {
            std::future::poll_fn(|context| {
                if std::mem::replace(&mut has_waited, true) {
                    return std::task::Poll::Ready(());
                }
                context.waker().wake_by_ref();
                thread::park_timeout(SOON);
                std::task::Poll::Pending
            })
            .await;
            sender.send(()).unwrap();
        });
        tokio::time::timeout(SOON, told).await.unwrap().unwrap();
    }

    #[test]
    fn a_task_that_waits_ends_with_the_runtime() {
        let runtime = Builder::new_multi_thread().enable_all().build().unwrap();
        let (sender, told) = channel();
        Tasks(runtime.handle().clone()).spawn_apart(async move {
            sender.send(()).unwrap();
            tokio::time::sleep(SOON * 10).await;
            sender.send(()).unwrap();
        });
        assert_eq!(told.recv_timeout(SOON), Ok(()));
        // Waits for the pool's threads.
        drop(runtime);
        assert_eq!(told.try_recv(), Err(std::sync::mpsc::TryRecvError::Disconnected));
    }

    #[tokio::test]
    async fn the_others_do_not_wait_for_the_first_one() {
        let (tasks, mut all) = (Tasks(Handle::current()), SideBySide::new());
        let (sender, told) = oneshot::channel();
        all.add(async move { told.await.unwrap() }, &tasks);
        all.add(async { 2 }, &tasks);
        assert_eq!(all.join_next().await.unwrap().unwrap(), 2);
        sender.send(1).unwrap();
        assert_eq!(all.join_next().await.unwrap().unwrap(), 1);
        assert!(all.join_next().await.is_none());
    }
}
