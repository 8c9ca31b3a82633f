//! Work that has a task only while there is something to do. Most streams are idle, and a task is as large as the largest state of its future.
//!
//! ```text
//! Up --no news: its task ends--> Asleep --woken: a task begins--> Roused --it looks for news--> Up --woken--> Roused
//! ```
//! What sleeps belongs to its wakers. Who wakes it after its runtime has ended drops it, and so must hold no lock that this needs.

use crate::pipe_thread::Spawner;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Wake, Waker};
use tokio::{runtime::Handle, task::coop};

/// What mostly waits.
pub trait Dormant: Sized + Send + 'static {
    /// Waits until there is something to do. It leaves the waker with each source of news, each time: [`Dormant::work`] has another one.
    fn poll_news(&mut self, cx: &mut Context<'_>) -> Poll<()>;

    /// Does that; returns itself unless it has ended.
    fn work(self) -> impl Future<Output = Option<Self>> + Send;
}

/// Has it work on the caller's runtime whenever it has news, until it ends.
pub fn spawn(dormant: impl Dormant) {
    spawn_at(Place::Runtime(Handle::current()), dormant);
}

/// The same at another place.
pub fn spawn_at(place: Place, dormant: impl Dormant) {
    Arc::new(Bed { place, state: Mutex::new(State::Asleep(dormant)) }).wake();
}

struct Bed<T> {
    place: Place,
    state: Mutex<State<T>>,
}

/// Where tasks run.
#[derive(Clone, Debug)]
pub enum Place {
    Runtime(Handle),
    /// A thread for pipes.
    Pipes(Spawner),
}

impl Place {
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        match self {
            Place::Runtime(runtime) => drop(runtime.spawn(task)),
            Place::Pipes(thread) => thread.spawn(task).detach(),
        }
    }
}

enum State<T> {
    Up,
    /// It is to look for news once more before it sleeps.
    Roused,
    Asleep(T),
}

impl<T: Dormant> Bed<T> {
    async fn run(self: Arc<Self>, mut dormant: T) {
        let waker = Waker::from(self.clone());
        loop {
            *self.state() = State::Up;
            let has_news = dormant.poll_news(&mut Context::from_waker(&waker)).is_ready();
            // Boxed: hundreds may wait for their first turn.
            let awake =
                if has_news { Box::pin(dormant.work()).await } else { self.try_sleep(dormant) };
            let Some(awake) = awake else { return };
            dormant = awake;
            // It may have left its news for lack of budget.
            coop::consume_budget().await;
        }
    }

    /// Gives it back if it was woken while it looked for news.
    fn try_sleep(&self, dormant: T) -> Option<T> {
        let mut state = self.state();
        if matches!(*state, State::Roused) {
            return Some(dormant);
        }
        *state = State::Asleep(dormant);
        None
    }

    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().expect("no panic under this lock")
    }
}

impl<T: Dormant> Wake for Bed<T> {
    fn wake(self: Arc<Self>) {
        let former = std::mem::replace(&mut *self.state(), State::Roused);
        if let State::Asleep(dormant) = former {
            self.place.spawn(self.clone().run(dormant));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MeshStream, StreamReceiver, StreamSender};
    use bytes::Bytes;
    use dunix_ids::NodeId;
    use dunix_wire::Topic;
    use tokio::sync::oneshot;

    struct Echo(StreamSender, StreamReceiver);

    impl Dormant for Echo {
        fn poll_news(&mut self, cx: &mut Context<'_>) -> Poll<()> {
            self.1.poll_received(cx)
        }

        async fn work(mut self) -> Option<Echo> {
            let bytes = self.1.recv().await?;
            self.0.send(bytes).await.ok()?;
            Some(self)
        }
    }

    async fn echo(rounds: usize) -> MeshStream {
        let [mut near, far] = MeshStream::pair(NodeId(1), Topic::Names);
        let (sender, receiver) = far.split();
        spawn(Echo(sender, receiver));
        for _ in 0..rounds {
            near.send(Bytes::from_static(b"x")).await.unwrap();
            assert!(near.recv().await.is_some());
        }
        near
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_news_are_slept_through() {
        tokio::time::timeout(std::time::Duration::from_secs(60), echo(5000)).await.unwrap();
    }

    /// Has no news at the first look, which does this; tells when it works.
    struct Late(Option<fn(&mut Context<'_>)>, oneshot::Sender<()>);

    impl Dormant for Late {
        fn poll_news(&mut self, cx: &mut Context<'_>) -> Poll<()> {
            let Some(look) = self.0.take() else { return Poll::Ready(()) };
            look(cx);
            Poll::Pending
        }

        async fn work(self) -> Option<Late> {
            self.1.send(()).unwrap();
            None
        }
    }

    async fn works_after(look: fn(&mut Context<'_>)) -> bool {
        let (works, has_worked) = oneshot::channel();
        spawn(Late(Some(look), works));
        has_worked.await.is_ok()
    }

    #[tokio::test]
    async fn it_looks_again_if_it_was_woken_meanwhile_or_had_no_budget() {
        fn spend_budget(cx: &mut Context<'_>) {
            while let Poll::Ready(unit) = coop::poll_proceed(cx) {
                unit.made_progress();
            }
        }
        assert!(works_after(|cx| cx.waker().wake_by_ref()).await);
        assert!(works_after(spend_budget).await);
        assert!(!works_after(|_| {}).await, "nobody has its waker");
    }

    #[test]
    fn what_sleeps_has_no_task_and_may_outlast_its_runtime() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let mut near = runtime.block_on(echo(2));
        assert_eq!(runtime.metrics().num_alive_tasks(), 0);
        drop(runtime);
        near.finish();
        assert!(near.end().is_some());
    }
}
