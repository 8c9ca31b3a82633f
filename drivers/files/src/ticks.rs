//! One timer for many short waits: each that is set ahead of all others wakes a thread of the runtime.
//!
//! Invariant: it is set once at most after the last wait has begun.

use crate::tasks::Tasks;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::sync::Notify;

/// What those share who look at something equally often.
#[derive(Default)]
pub(crate) struct Ticks {
    is_set: AtomicBool,
    tick: Notify,
}

impl Ticks {
    /// Waits for the next one, which comes within a `period`.
    pub(crate) async fn wait(self: &Arc<Self>, runtime: &Tasks, period: Duration) {
        let tick = self.tick.notified();
        if !self.is_set.swap(true, SeqCst) {
            let ticks = Arc::clone(self);
            runtime.spawn_eagerly(async move {
                tokio::time::sleep(period).await;
                ticks.is_set.store(false, SeqCst);
                ticks.tick.notify_waiters();
            });
        }
        tick.await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn who_comes_later_goes_by_the_first_one_s_timer() {
        let (ticks, runtime) =
            (Arc::new(Ticks::default()), Tasks(tokio::runtime::Handle::current()));
        let (short, long) = (Duration::from_millis(5), Duration::from_secs(60));
        for _ in 0..2 {
            let both =
                async { tokio::join!(ticks.wait(&runtime, short), ticks.wait(&runtime, long)) };
            assert!(tokio::time::timeout(long / 2, both).await.is_ok());
        }
    }
}
