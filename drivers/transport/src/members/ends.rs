//! What the end of a lane means for its link.
//!
//! A link ends with its first lane. But a reset does not say that the peer's programs have ended, so between the founder and a node it counts as
//! silence: the node's lease runs out before the founder gives away what it had. Mostly another lane says more at once.
//!
//! Nor does any other fault: the founder waits for the node's goodbye, before which that surrenders its lease, or until its own last answer holds no more.

use super::{Members, News};
use crate::{connect::Greeter, founder::Founder, lane::LaneError, link::Link};
use dunix_ids::NodeId;
use dunix_membership::{Input, KeepAlive, Lease};
use dunix_wire::frame::Lane;
use std::{sync::atomic::Ordering, time::Duration};

impl Members {
    pub(super) fn handle_ended(&mut self, node: NodeId, id: u64, lane: Lane, error: &LaneError) {
        if !matches!(error, LaneError::Stopped) {
            tracing::warn!(peer = %node, ?lane, "connection lost: {error}");
        }
        let is_closed = matches!(error, LaneError::Closed | LaneError::Ended);
        if is_closed || error.is_reset() {
            let mut closed = self.core.closed.lock().expect("no panic under this lock");
            closed.insert(node.member(), node);
        }
        if self.core.config.admits
            && let Some(link) = self.core.link(node).ok().filter(|link| link.id == id)
        {
            let is_founder = node == self.core.founder.node();
            let rests = is_founder && self.core.founder.rests();
            if is_closed {
                link.is_left.store(true, Ordering::Relaxed);
                self.core.lease.tell(&self.core, node, Lease::handle_close);
            } else if error.is_reset() && !rests {
                if self.bear_reset(&link, lane) {
                    return;
                }
            } else if self.core.is_founder() {
                let left = link.stop_vouching();
                if !left.is_zero() {
                    return self.end_after(left, &link, lane);
                }
            }
            let may_return =
                error.may_be_crash() || (link.peer.is_durable && error.may_be_outage());
            if rests || (is_founder && may_return) {
                self.look_for_founder(&link);
            }
        }
        self.step(Input::LinkDown { node, link: id });
    }

    /// Returns whether the link counts on, for [`KeepAlive::SILENCE_MAX`] at most.
    fn bear_reset(&mut self, link: &Link, lane: Lane) -> bool {
        let (node, resets) = (link.peer.node, link.count_reset());
        self.core.lease.tell(&self.core, node, Lease::handle_reset);
        let founder = self.core.founder.node();
        // A goodbye on a lane that is left would have the founder give this node up at once.
        let is_borne = founder == self.core.config.node
            || (node.member() == founder.member() && resets < Lane::ALL.len());
        if is_borne {
            self.end_after(KeepAlive::SILENCE_MAX, link, lane);
        }
        is_borne
    }

    fn end_after(&mut self, delay: Duration, link: &Link, lane: Lane) {
        let (sender, node, link) = (self.sender.clone(), link.peer.node, link.id);
        self.tasks.spawn(async move {
            tokio::time::sleep(delay).await;
            let error = LaneError::Stopped;
            let _ = sender.send(News::Ended { node, link, lane, error }).await;
        });
    }

    /// A member's next life is there: a link with a `former` one need not count any longer if it was reset, or is with a founder that may have
    /// lost power.
    pub(super) fn end_former_links(&mut self, former: impl Fn(NodeId) -> bool) {
        for link in self.core.all_links() {
            let node = link.peer.node;
            if (link.is_reset() || link.peer.is_durable) && former(node) {
                if node == self.core.founder.node() {
                    self.look_for_founder(&link);
                }
                self.step(Input::LinkDown { node, link: link.id });
            }
        }
    }

    /// The founder is waited for from before anybody hears of its end.
    fn look_for_founder(&mut self, link: &Link) {
        tracing::info!(founder = %link.peer.node, "its next life is waited for");
        self.core.founder.lose();
        let (core, greeter) = (self.core.clone(), self.greeter.clone());
        self.tasks.spawn(Founder::look_for(core, greeter, Greeter::place_of(&link.peer)));
    }
}
