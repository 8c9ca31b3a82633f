//! A thread for tasks that touch pipes of guests, which is [relieved](crate::standby) when one of them is held up (decision 0085).
//!
//! The kernel keeps a pipe locked while splice(2) waits for the other side, or a reader or writer for a page. Whoever touches the pipe then waits with
//! him: uninterruptibly, `O_NONBLOCK` or not, also to close it or to ask for its size. A worker of a runtime would keep other tasks waiting, too.
//!
//! Here the runtime only knows of descriptors and timers. The thread enters it to wait for the next task, and runs that outside.

use crate::standby::{self, Post};
use async_task::Runnable;
use std::sync::Arc;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender, WeakUnboundedSender};

pub use async_task::Task;

/// So many tasks run at most before descriptors and timers are looked at.
const TASKS_IN_A_ROW: u32 = 32;

/// Ends with the value. A task that is woken afterwards is dropped by who wakes it.
#[derive(Debug)]
pub struct PipeThread {
    queue: UnboundedSender<Runnable>,
    spawner: Spawner,
}

/// Gives tasks to a [`PipeThread`], and does not keep it alive.
#[derive(Clone, Debug)]
pub struct Spawner(Arc<WeakUnboundedSender<Runnable>>);

impl PipeThread {
    /// Starts one of this name.
    ///
    /// # Errors
    /// There are too many threads or descriptors.
    pub fn start(name: &'static str) -> std::io::Result<PipeThread> {
        let runtime = Builder::new_current_thread().thread_name(name).enable_all().build()?;
        // A task is in it once at most.
        let (queue, woken) = mpsc::unbounded_channel();
        let spawner = Spawner(Arc::new(queue.downgrade()));
        standby::start(name, woken, move |woken, post| serve(&runtime, woken, post))?;
        Ok(PipeThread { queue, spawner })
    }

    #[must_use]
    pub fn spawner(&self) -> &Spawner {
        &self.spawner
    }

    /// How many tasks it has.
    #[must_use]
    pub fn tasks(&self) -> usize {
        self.queue.weak_count() - 1
    }
}

impl Spawner {
    /// Runs a task there until it ends or its handle is dropped. What it spawns by tokio runs on that thread, too, but is not relieved.
    pub fn spawn<F>(&self, task: F) -> Task<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let queue = WeakUnboundedSender::clone(&self.0);
        let schedule = move |woken| drop(queue.upgrade().map(|queue| queue.send(woken)));
        let (first, task) = async_task::spawn(task, schedule);
        first.schedule();
        task
    }
}

type Queue = UnboundedReceiver<Runnable>;

fn serve(runtime: &Runtime, mut queue: Queue, mut post: Post<Queue>) {
    for count in (0..TASKS_IN_A_ROW).cycle() {
        if count == 0 {
            runtime.block_on(tokio::task::yield_now());
        }
        let Some(task) = runtime.block_on(queue.recv()) else { return };
        post.leave(queue);
        // By its handle the runtime stays free for another thread, and the task has a budget all the same.
        runtime.handle().block_on(async { task.run() });
        let Some(kept) = post.resume() else { return };
        queue = kept;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::{RecvTimeoutError, channel};
    use std::sync::{Arc, Barrier};
    use std::time::Duration;
    use tokio::time::sleep;

    const SOON: Duration = Duration::from_secs(10);
    const TICK: Duration = Duration::from_millis(1);

    #[test]
    fn tasks_that_are_held_up_keep_no_other_waiting_and_go_on() {
        const TASKS: usize = 5;
        let thread = PipeThread::start("pipes").unwrap();
        let (all, (done, told)) = (Arc::new(Barrier::new(TASKS)), channel());
        for _ in 0..TASKS {
            let (all, done) = (all.clone(), done.clone());
            let task = async move {
                sleep(TICK).await;
                all.wait();
                sleep(TICK).await;
                done.send(()).unwrap();
            };
            thread.spawner().spawn(task).detach();
        }
        (0..TASKS).for_each(|_| told.recv_timeout(SOON).unwrap());
    }

    #[test]
    fn a_task_that_never_waits_keeps_no_timer_from_firing() {
        let (thread, (done, told)) = (PipeThread::start("pipes").unwrap(), channel());
        let _busy = thread.spawner().spawn(async {
            loop {
                tokio::task::coop::consume_budget().await;
            }
        });
        let _sleeper = thread.spawner().spawn(async move {
            sleep(TICK).await;
            done.send(())
        });
        told.recv_timeout(SOON).unwrap();
    }

    #[test]
    fn tasks_end_with_their_thread() {
        let (thread, (lasts, told)) = (PipeThread::start("pipes").unwrap(), channel());
        let task = async move {
            lasts.send(()).unwrap();
            sleep(crate::FOREVER).await;
        };
        thread.spawner().spawn(task).detach();
        told.recv_timeout(SOON).unwrap();
        drop(thread);
        assert_eq!(told.recv_timeout(SOON), Err(RecvTimeoutError::Disconnected));
    }
}
