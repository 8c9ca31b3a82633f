//! Stops a socket's relay between two pieces, so that another stream can go on from there.
//!
//! ```text
//! a socket's relay:  runs --halt--> halts --end--> ends: its stream is finished, its socket stays as it is
//!                     ^              |              |
//!                     `---dropped----'              `--again: the next stream goes on from the very byte
//! ```

use super::{Order, Orders, Relay, Standing};
use crate::node::lock;
use crate::remote::relays::{mailbox::Mailbox, pump::Socket};
use std::sync::{Arc, atomic::Ordering};
use std::time::Duration;
use tokio::sync::oneshot;

/// How long a socket's relay may take to stop, which it does between two pieces, while it [waits for its reader](Relay::set_waiting).
const READ_WITHIN: Duration = Duration::from_millis(20);
/// How often it gets that time otherwise: it only waits for a processor then.
const HALT_ROUNDS: usize = 50;

/// A pump hears orders.
pub(super) const FREE: u8 = 0;
/// It hears none until somebody at the other side reads.
const WAITS: u8 = 1;
/// The same, and that was waited for in vain.
const OVERDUE: u8 = 2;

/// How a socket's relay goes on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(in crate::remote::relays) enum Course {
    #[default]
    Runs,
    /// It takes nothing, and waits.
    Halts,
    /// Its stream ends, and means nothing by that.
    Ends,
}

/// While it lives, a socket's relay takes nothing.
#[derive(Debug)]
pub(crate) struct Halt {
    relay: Arc<Relay>,
    /// Dropped for the pump.
    _lasts: oneshot::Sender<()>,
}

impl Relay {
    /// Has a socket's relay take nothing more, neither from its socket nor from its stream; none if it does not stop soon, or somebody
    /// else has stopped it.
    pub(crate) async fn halt(self: &Arc<Relay>) -> Option<Halt> {
        let begins = |Standing { course, .. }: &mut Standing| {
            let begins = *course == Course::Runs;
            *course = if begins { Course::Halts } else { *course };
            begins
        };
        if !self.standing.change(begins) {
            return None;
        }
        let (lasts, over) = oneshot::channel();
        let halt = Halt { relay: self.clone(), _lasts: lasts };
        let (halted, told) = oneshot::channel();
        let mut halting = std::pin::pin!(self.order(Order::Halt(halted, over), told));
        for _ in 0..HALT_ROUNDS {
            if tokio::time::timeout(READ_WITHIN, &mut halting).await.is_ok() {
                return Some(halt);
            }
            if self.is_waiting() {
                break;
            }
        }
        None
    }

    /// Its pump begins or ceases to do what ends only when somebody at the other side reads, which may be never.
    pub(in crate::remote::relays) fn set_waiting(&self, waits: bool) {
        self.pump.store(if waits { WAITS } else { FREE }, Ordering::Relaxed);
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.pump.load(Ordering::Relaxed) != FREE
    }

    /// Somebody has given up waiting for that.
    pub(in crate::remote::relays) fn note_overdue(&self) {
        let _ = self.pump.compare_exchange(WAITS, OVERDUE, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Whether it still waits for the same bytes to be read.
    pub(in crate::remote::relays) fn is_overdue(&self) -> bool {
        self.pump.load(Ordering::Relaxed) == OVERDUE
    }

    /// How it goes on.
    pub(in crate::remote::relays) fn course(&self) -> Course {
        self.standing.get().course
    }

    /// Waits until its course is another one than this.
    pub(in crate::remote::relays) async fn turn_from(&self, former: Course) {
        self.standing.until(move |it| (it.course != former).then_some(())).await;
    }

    /// It has ended and is to begin anew: the side of its next pump.
    pub(crate) fn again(&self) -> Orders {
        let queue = Arc::new(Orders::queue());
        lock(&self.channels).orders = Mailbox::Open(queue.clone());
        self.standing.change(|it| it.course = Course::Runs);
        self.set_waiting(false);
        Orders(Some(queue))
    }

    /// It has ended for who has halted it.
    pub(in crate::remote::relays) fn give_back(&self, socket: Socket) {
        let ended = lock(&self.channels).ended.take();
        match ended {
            // Nobody waits for it any more: it is closed.
            Some(ended) => drop(ended.send(socket)),
            None => tracing::error!("a socket's relay has ended for nobody"),
        }
    }
}

impl Halt {
    /// Ends the relay's stream; the socket has all that came then, but for what it had no room for.
    pub(crate) fn end(self) {
        self.relay.standing.change(|it| it.course = Course::Ends);
    }

    /// The same; the socket comes when the relay has ended, or never if that broke.
    pub(crate) fn end_for(self) -> oneshot::Receiver<Socket> {
        let (ended, socket) = oneshot::channel();
        lock(&self.relay.channels).ended = Some(Box::new(ended));
        if self.relay.is_done() {
            drop(lock(&self.relay.channels).ended.take());
        }
        self.end();
        socket
    }
}

impl Drop for Halt {
    fn drop(&mut self) {
        let goes_on = |Standing { course, .. }: &mut Standing| {
            let goes_on = *course == Course::Halts;
            *course = if goes_on { Course::Runs } else { *course };
            goes_on
        };
        self.relay.standing.change(goes_on);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remote::StandsFor;
    use dunix_ids::{NodeId, ObjectId};

    const SOCKET: StandsFor = StandsFor::Carried(ObjectId { home: NodeId(1), serial: 7 });

    #[tokio::test]
    async fn one_at_a_time_halts_a_relay_and_lets_it_go_on_or_ends_it() {
        let (relay, mut orders) = Relay::new((0, 0), None, SOCKET);
        let relay = Arc::new(relay);
        let pump = tokio::spawn(async move {
            while let Order::Halt(halted, _) = orders.next().await {
                let _ = halted.send(());
            }
        });
        let halt = relay.halt().await.unwrap();
        assert!(relay.halt().await.is_none());
        drop(halt);
        assert_eq!(relay.course(), Course::Runs);
        relay.halt().await.unwrap().end();
        assert!(relay.halt().await.is_none() && relay.course() == Course::Ends);
        relay.drain().await;
        pump.await.unwrap();
        let _orders = relay.again();
        assert_eq!(relay.course(), Course::Runs);
        assert!(relay.halt().await.is_none(), "its pump does not answer");
        assert_eq!(relay.course(), Course::Runs);
    }

    #[tokio::test]
    async fn a_late_pump_is_waited_for_unless_it_waits_for_its_reader() {
        for waits in [false, true] {
            let (relay, mut orders) = Relay::new((0, 0), None, SOCKET);
            relay.set_waiting(waits);
            tokio::spawn(async move {
                tokio::time::sleep(READ_WITHIN * 5).await;
                orders.next().await
            });
            assert_eq!(Arc::new(relay).halt().await.is_none(), waits);
        }
    }
}
