//! Calls on scheduling and limits of another node's process or thread that need a permission. The caller stays: a process with his rights makes
//! the call there, so the kernel decides (decision 0039).

use crate::host::{ADMINISTER, Status};
use crate::node::{Node, State, TicketExe};
use crate::remote::holder::arguments::input_of;
use dunix_ids::Pid;
use dunix_linux::capabilities::CapabilitySet;
use dunix_linux::guest_memory::GuestMemory;
use dunix_linux::plain_calls::{self, ATTRIBUTES_BYTES_MAX};
use dunix_linux::stand_in::Rights;
use dunix_linux::{Errno, Result};
use dunix_wire::processes::{CallOutcome, RunState, ThreadOrder, ThreadQuestion};
use std::time::Duration;
use tokio::sync::oneshot;

const SCHED_SETAFFINITY: u32 = 203;
pub(super) const PRLIMIT: u32 = 302;
const SCHED_SETATTR: u32 = 314;
/// For 8192 processors, the most that Linux knows.
const PROCESSORS_BYTES_MAX: u64 = 1024;
/// Of the first `struct sched_attr`.
const ATTRIBUTES_BYTES_MIN: u64 = 48;
/// How long a call waits for what is new; then it is made all the same.
const SET_UP_WITHIN: Duration = Duration::from_secs(5);

impl Node {
    /// Adds the caller's rights and structures to a question that needs them.
    pub(crate) fn with_order(
        &self,
        host_tid: u32,
        memory: &GuestMemory,
        question: ThreadQuestion,
    ) -> Result<ThreadQuestion> {
        let ThreadQuestion { id, number, mut arguments, .. } = question;
        if !plain_calls::is_order(number) {
            return Ok(question);
        }
        if number == SCHED_SETAFFINITY {
            arguments[0] = (arguments[0] & 0xffff_ffff).min(PROCESSORS_BYTES_MAX);
        }
        if number == SCHED_SETATTR && arguments[0] != 0 {
            let size: u32 = memory.read_plain(arguments[0])?;
            arguments[2] = u64::from(size).clamp(ATTRIBUTES_BYTES_MIN, ATTRIBUTES_BYTES_MAX as u64);
        }
        let input = input_of(memory, number, arguments)?;
        let Status { uids: [uid, euid, _], gids, capabilities: effective, permitted, .. } =
            self.rights_of(host_tid, self.ids_base)?;
        let (gid, has_own_users) = (gids[0], self.own_users(host_tid)?.is_some());
        let order = ThreadOrder { uid, euid, gid, effective, permitted, has_own_users, input };
        Ok(ThreadQuestion { id, number, arguments, order: Some(order) })
    }

    /// Whether a neighbour's own call would be undone, or refused for the capability that the keeper lends: it is made as from afar.
    pub(crate) fn is_being_started(&self, id: Pid, host: u32) -> bool {
        self.look(|state| state.is_being_set_up(id))
            || Status::of(host, 0).is_ok_and(|it| it.ambient & ADMINISTER != 0)
    }

    /// Waits until a process or thread of this node can take such a call.
    pub(super) async fn until_set_up(&self, id: Pid) {
        if self.look(|state| state.is_being_set_up(id)) {
            let released = self.with(|state, _| state.hold_order(id));
            let _ = tokio::time::timeout(SET_UP_WITHIN, released).await;
        }
    }

    /// Makes such a call on a process or thread of this node.
    ///
    /// # Errors
    /// The call's; `ESTALE`: a change may be lost with a process that leaves, and is to be made again.
    pub(super) async fn obey(
        &self,
        question: &ThreadQuestion,
        order: &ThreadOrder,
    ) -> Result<CallOutcome> {
        let id = question.id;
        let host_now = || self.look(|state| state.number_at_host(id));
        let host = host_now().ok_or(Errno::SRCH)?;
        let changes = question.number != PRLIMIT || question.arguments[1] != 0;
        let check_stays = || {
            let is_leaving = changes && self.is_leaving_without(None, id);
            (!is_leaving && host_now() == Some(host)).then_some(()).ok_or(Errno::STALE)
        };
        check_stays()?;
        let outcome = self.order_host(host, question, order).await;
        check_stays().and(outcome)
    }

    async fn order_host(
        &self,
        host: u32,
        question: &ThreadQuestion,
        order: &ThreadOrder,
    ) -> Result<CallOutcome> {
        let rights = self.rights_over(host, order)?;
        let ThreadQuestion { number, arguments, .. } = *question;
        let input = order.input.clone();
        let make = move || plain_calls::order_thread(host, number, arguments, &input, rights);
        let (value, data) = self.runtime.spawn_blocking(make).await.unwrap_or(Err(Errno::IO))?;
        Ok(CallOutcome { value, data, ..CallOutcome::default() })
    }

    /// With which a process of this daemon's namespace may do to a thread what the caller may.
    fn rights_over(&self, host: u32, order: &ThreadOrder) -> Result<Rights> {
        let other = Status::of(host, 0)?;
        // The capabilities count for the node's own processes, too, and one of these may have got the number of a thread that has ended unseen.
        if other.uids[2] < self.ids_base {
            return Err(Errno::SRCH);
        }
        // The kernel refuses who lacks a capability of the other's, and the keeper lends this one to a shim that starts.
        let lent = other.ambient & ADMINISTER;
        let euid = self.own_id(order.euid)?;
        let is_maker = !order.has_own_users && self.maker_of_users(host) == Some(euid);
        let as_maker = if is_maker { u64::MAX } else { 0 };
        Ok(Rights {
            uid: self.own_id(order.uid)?,
            euid,
            gid: self.own_id(order.gid)?,
            effective: CapabilitySet::from_bits_retain(order.effective | as_maker),
            permitted: CapabilitySet::from_bits_retain(order.permitted | as_maker | lent),
        })
    }
}

impl State {
    fn hold_order(&mut self, id: Pid) -> oneshot::Receiver<()> {
        let (held, released) = oneshot::channel();
        self.held_orders.push((id, held));
        released
    }

    /// Lets the calls go on whose process or thread is set up, or gone. Follows every change.
    pub(crate) fn release_orders(&mut self) {
        if self.held_orders.is_empty() {
            return;
        }
        let mut orders = std::mem::take(&mut self.held_orders);
        orders.retain(|(id, held)| !held.is_closed() && self.is_being_set_up(*id));
        self.held_orders = orders;
    }

    /// Whether its maker has yet to name it, or the keeper may yet give it the limits and scheduling with which it has left another node.
    fn is_being_set_up(&self, id: Pid) -> bool {
        let ticket = self.locals.get(&id).and_then(|local| local.ticket.as_ref());
        let is_launched = ticket.is_some_and(|ticket| matches!(ticket.exe, TicketExe::AtGuest));
        let state = self.table.process_of(id).and_then(|pid| self.table.run_state(pid));
        matches!(state, Some(RunState::Starting | RunState::Running))
            && (is_launched || self.number_at_host(id).is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{moving::Moves, node::ROOT};
    use dunix_ids::NodeId;
    use dunix_proc_table::{ProcTable, RootSpec, TableConfig};
    use tokio::sync::oneshot::error::TryRecvError;

    #[test]
    fn an_order_is_held_until_its_process_is_named() {
        let (node, now) = (NodeId(1), Duration::ZERO);
        let table = ProcTable::new(TableConfig { node, founder: node, needs_founder: true });
        let mut state = State::new(table, Moves::new(node));
        let root = RootSpec { credentials: ROOT, ..RootSpec::default() };
        let pid = state.table.spawn_root(now, root).unwrap();
        let mut released = state.hold_order(pid);
        drop(state.hold_order(pid));
        state.release_orders();
        assert_eq!(released.try_recv(), Err(TryRecvError::Empty));
        assert_eq!(state.held_orders.len(), 1, "who has given up is forgotten");
        state.table.bind_host(now, pid, 70).unwrap();
        state.release_orders();
        assert_eq!(released.try_recv(), Err(TryRecvError::Closed));
    }
}
