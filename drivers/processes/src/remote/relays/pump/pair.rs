//! Two pumps in one task, so that both can be taken out of it when neither has anything to do.

use crate::Boxed;
use dunix_transport::dormant::Dormant;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::task::coop;
use tokio::time::{Instant, sleep};

/// One of two that share a task.
enum Pump<T> {
    Waits(T),
    Works(Boxed<'static, Option<T>>),
    Ended,
}

impl<T: Dormant> Pump<T> {
    /// Has it work as long as it can; says whether there was anything to do.
    fn advance(&mut self, cx: &mut Context<'_>) -> bool {
        let mut has_worked = false;
        loop {
            match self {
                Pump::Waits(pump) => {
                    let Poll::Ready(budget) = coop::poll_proceed(cx) else { return true };
                    if pump.poll_news(cx).is_pending() {
                        return has_worked;
                    }
                    budget.made_progress();
                    if let Pump::Waits(pump) = std::mem::replace(self, Pump::Ended) {
                        *self = Pump::Works(Box::pin(pump.work()));
                    }
                }
                Pump::Works(work) => {
                    let Poll::Ready(left) = work.as_mut().poll(cx) else { return true };
                    (*self, has_worked) = (left.map_or(Pump::Ended, Pump::Waits), true);
                }
                Pump::Ended => return has_worked,
            }
        }
    }
}

/// Has two work side by side until both have ended; or gives them back when neither has had anything to do for `idle_for`, or twice as long.
pub(super) async fn until_idle<A: Dormant, B: Dormant>(
    (one, other): (A, B),
    idle_for: Duration,
) -> Option<(A, B)> {
    let mut pumps = (Pump::Waits(one), Pump::Waits(other));
    let (mut look, mut has_worked, mut is_swapped) = (pin!(sleep(idle_for)), false, false);
    poll_fn(|cx| {
        // The first may use up the task's budget.
        is_swapped = !is_swapped;
        for is_second in [is_swapped, !is_swapped] {
            has_worked |= if is_second { pumps.1.advance(cx) } else { pumps.0.advance(cx) };
        }
        match pumps {
            (Pump::Ended, Pump::Ended) => Poll::Ready(()),
            (Pump::Waits(_), Pump::Waits(_)) => loop {
                ready!(look.as_mut().poll(cx));
                if !std::mem::take(&mut has_worked) {
                    return Poll::Ready(());
                }
                look.as_mut().reset(Instant::now() + idle_for);
            },
            _ => Poll::Pending,
        }
    })
    .await;
    if let (Pump::Waits(one), Pump::Waits(other)) = pumps { Some((one, other)) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};
    use tokio::sync::mpsc::{self, UnboundedReceiver};
    use tokio::time::timeout;

    const BRIEF: Duration = Duration::from_millis(5);

    /// Sleeps as long as it is told, each time; ends with its channel.
    struct Sleeper(UnboundedReceiver<Duration>, Option<Duration>);

    impl Dormant for Sleeper {
        fn poll_news(&mut self, cx: &mut Context<'_>) -> Poll<()> {
            self.0.poll_recv(cx).map(|told| self.1 = told)
        }

        async fn work(self) -> Option<Self> {
            sleep(self.1?).await;
            Some(self)
        }
    }

    #[tokio::test]
    async fn both_are_given_back_when_neither_works_and_not_when_one_has_ended() {
        let [(one, first), (other, second)] = [(); 2].map(|()| mpsc::unbounded_channel());
        let since = Instant::now();
        other.send(10 * BRIEF).unwrap();
        let both = until_idle((Sleeper(first, None), Sleeper(second, None)), BRIEF).await.unwrap();
        assert!(since.elapsed() >= 11 * BRIEF);
        drop(one);
        let mut left = pin!(until_idle(both, BRIEF));
        assert!(timeout(5 * BRIEF, &mut left).await.is_err());
        drop(other);
        assert!(left.await.is_none());
    }

    /// Always has work, until the other has done so much.
    struct Flooded([Arc<AtomicU32>; 2]);

    impl Dormant for Flooded {
        fn poll_news(&mut self, _: &mut Context<'_>) -> Poll<()> {
            Poll::Ready(())
        }

        async fn work(self) -> Option<Self> {
            self.0[0].fetch_add(1, Ordering::Relaxed);
            self.0.iter().any(|done| done.load(Ordering::Relaxed) < 1000).then_some(self)
        }
    }

    #[tokio::test]
    async fn one_that_always_has_work_leaves_the_other_its_turns() {
        let [one, other]: [Arc<AtomicU32>; 2] = Default::default();
        let both = (Flooded([one.clone(), other.clone()]), Flooded([other, one]));
        assert!(timeout(Duration::from_secs(10), until_idle(both, BRIEF)).await.is_ok());
    }
}
