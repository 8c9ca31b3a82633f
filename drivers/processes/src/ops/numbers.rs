//! Numbers for new processes and threads while the node's next block of them is on its way: as good as
//! there, so that nobody hears of it but by a wait.

use crate::call::DoorbellCall;
use crate::limits::NO_ROOM;
use crate::node::Node;
use dunix_linux::{Errno, Result};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long a fork, or a new thread, waits for a block before it fails with `EAGAIN`.
const NUMBERS_WAIT: Duration = Duration::from_secs(15);

/// What makes a process or a thread, and its answer; `EAGAIN` if there is no number for it.
type Make = fn(&Node, &DoorbellCall) -> Result<i64>;

/// What its maker sees.
fn shown(errno: Errno) -> Errno {
    if errno == NO_ROOM { Errno::AGAIN } else { errno }
}

impl Node {
    /// Answers with what `make` says of what it has made.
    pub(super) fn make_numbered(self: &Arc<Node>, call: DoorbellCall, make: Make) {
        let made = make(self, &call);
        if made != Err(NO_ROOM) && !self.waits_for_numbers(&made) {
            // Who forks looks for the signals that his child has come too late for.
            return self.conclude_in_order(call, made);
        }
        let (node, until) = (self.clone(), Instant::now() + NUMBERS_WAIT);
        self.runtime.spawn(async move {
            let user = |node: &Node| {
                let caller = call.caller().ok()?;
                node.look(|state| Some(state.table.summary(caller.pid)?.uid))
            };
            loop {
                let granted = node.numbers.notified();
                tokio::pin!(granted);
                // A block that comes after the next try is not missed.
                granted.as_mut().enable();
                let made = make(&node, &call);
                if made == Err(NO_ROOM) && Instant::now() < until {
                    let room = match user(&node) {
                        Some(user) => node.borrow_room(user).await,
                        None => Err(Errno::SRCH),
                    };
                    match room {
                        Ok(()) => continue,
                        Err(errno) => return call.refuse(errno),
                    }
                }
                if !node.waits_for_numbers(&made) || Instant::now() >= until {
                    return node.conclude_in_order(call, made.map_err(shown));
                }
                // Whether it came is seen by the next try.
                let _ = timeout_at(until, granted).await;
            }
        });
    }

    fn waits_for_numbers(&self, made: &Result<i64>) -> bool {
        *made == Err(Errno::AGAIN) && self.look(|state| state.table.awaits_numbers())
    }
}
