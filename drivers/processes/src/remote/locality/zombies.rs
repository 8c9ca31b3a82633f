//! Changes to a process that has ended and is not waited for: who starts a short program and then sets its priority or its processors may
//! come too late. No kernel has it any more, so nothing is changed, and the values are not looked at.

use crate::node::Node;
use dunix_ids::Pid;
use dunix_linux::capabilities::CapabilitySet;
use dunix_linux::{Errno, Result};
use dunix_wire::processes::RunState;

/// The numbers of setpriority(2), sched_setparam(2), sched_setscheduler(2), sched_setaffinity(2), ioprio_set(2) and sched_setattr(2).
const SCHEDULING: [u32; 6] = [141, 142, 144, 203, 251, 314];
/// Those of prlimit(2), process_vm_readv(2), process_vm_writev(2) and sched_getattr(2), which need what it has no more.
const IN_VAIN: [u32; 4] = [302, 310, 311, 315];

impl Node {
    /// What such a call of a thread comes to, if `id` is a zombie of this node.
    pub(crate) fn call_on_zombie(
        &self,
        host_tid: u32,
        number: u32,
        id: Pid,
    ) -> Option<Result<i64>> {
        let owner = self.look(|state| {
            let is_zombie = state.table.summary(id)?.state == RunState::Zombie;
            state.table.credentials(id).filter(|_| is_zombie)
        })?;
        if !SCHEDULING.contains(&number) {
            return IN_VAIN.contains(&number).then_some(Err(Errno::SRCH));
        }
        Some(self.rights_of(host_tid, self.ids_base).and_then(|caller| {
            let his = CapabilitySet::from_bits_retain(caller.capabilities);
            let is_owner = [owner.uid, owner.euid].contains(&caller.uids[1]);
            (is_owner || his.contains(CapabilitySet::SYS_NICE)).then_some(0).ok_or(Errno::PERM)
        }))
    }
}
