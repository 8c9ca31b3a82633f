//! The node's lease at work: renewed on the mesh's own threads, as proofs of life are given, and told to whoever holds the node to it.

use crate::{Mesh, mesh::Core, outbox::Frame};
use bytes::Bytes;
use dunix_ids::NodeId;
use dunix_membership::{Lease, Renewal, Standing};
use dunix_wire::frame::{Kind, Lane};
use rustix::time::{ClockId, clock_gettime};
use std::{
    sync::{Condvar, Mutex, MutexGuard},
    time::Duration,
};

/// Is told until when the node's programs may run, by `CLOCK_BOOTTIME` (clock_gettime(2)). It must not wait for anything.
pub type LeaseHolder = Box<dyn Fn(Duration) + Send>;

/// Returns the time of leases, which goes on while the machine is suspended.
#[must_use]
pub fn now() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default()
}

/// Makes a question for a proof of life; its answer says when it was asked.
pub(crate) fn ping() -> Frame {
    let asked = u64::try_from(now().as_micros()).unwrap_or(u64::MAX);
    Frame::new(Kind::Ping, None, asked, Bytes::new())
}

/// A lease, and who is told of it.
pub(crate) struct HeldLease {
    state: Mutex<State>,
    /// The founder has answered.
    vouched: Condvar,
}

struct State {
    lease: Lease,
    holder: Option<LeaseHolder>,
}

impl State {
    fn change<T>(&mut self, change: impl FnOnce(&mut Lease) -> T) -> T {
        let before = self.lease.until();
        let result = change(&mut self.lease);
        let until = self.lease.until();
        let is_news = until < before || until > before.max(now());
        if let Some(holder) = self.holder.as_ref().filter(|_| is_news) {
            holder(until);
        }
        result
    }
}

impl HeldLease {
    pub(crate) fn new() -> HeldLease {
        let state = Mutex::new(State { lease: Lease::new(now()), holder: None });
        HeldLease { state, vouched: Condvar::new() }
    }

    /// Renews it, or asks the founder to.
    pub(crate) fn renew(&self, core: &Core, standing: Standing) {
        let founder = core.founder.node();
        let standing = if core.founder.rests() { Standing::Waiting } else { standing };
        let standing = if founder == core.config.node { Standing::Sovereign } else { standing };
        let renewal = self.lock().change(|lease| lease.renew(now(), standing));
        if let (Renewal::Ask, Ok(link)) = (renewal, core.link(founder)) {
            // Without an answer it runs out.
            let _ = link.outbox(Lane::Control).push_always(ping());
        }
    }

    /// The founder has answered a [`ping`] of that time.
    pub(crate) fn handle_answer(&self, founder: NodeId, asked: Duration) {
        self.lock().change(|lease| lease.handle_answer(founder, asked.min(now())));
        self.vouched.notify_all();
    }

    /// Has it `hear` what became of the link with a peer, if that is the founder. A node that is still starting may outlive that.
    pub(crate) fn tell(&self, core: &Core, peer: NodeId, hear: fn(&mut Lease, NodeId)) {
        let is_founder = peer.member() == core.founder.node().member();
        let mut state = self.lock();
        if is_founder && state.holder.is_some() {
            state.change(|lease| hear(lease, peer));
        }
    }

    /// Ends it now, if that peer is the founder.
    pub(crate) fn surrender(&self, core: &Core, peer: NodeId) {
        self.tell(core, peer, |lease, founder| lease.surrender(founder, now()));
    }

    /// Returns how long a peer is not to be [dialled](Lease::dial_after).
    pub(crate) fn dial_delay(&self, peer: NodeId) -> Duration {
        self.lock().lease.dial_after(peer).saturating_sub(now())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic under this lock")
    }
}

impl Mesh {
    /// Whether this node is sure that the founder has not given it up. Blocks until it is, or for `limit`.
    #[must_use]
    pub fn await_lease(&self, limit: Duration) -> bool {
        let (core, held) = (&self.core, &self.core.lease);
        if core.is_founder() {
            return true;
        }
        // Who leaves is given up at once.
        let lacks = |state: &mut State| state.lease.until() <= now() || *core.stop.borrow();
        let waited = held.vouched.wait_timeout_while(held.lock(), limit, lacks);
        !waited.expect("no panic under this lock").1.timed_out()
    }

    /// Tells `holder` when this node's lease runs out: now, and whenever that changes. No other node takes this one's programs for dead before.
    /// From now on a founder renews nothing with which the link was lost once.
    pub fn set_lease_holder(&self, holder: LeaseHolder) {
        let mut state = self.core.lease.lock();
        holder(state.lease.until());
        state.holder = Some(holder);
    }
}
