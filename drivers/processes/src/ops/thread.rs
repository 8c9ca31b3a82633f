//! `OP_THREAD_*`: threads get numbers of the fabric.

use super::Errand;
use crate::call::{Caller, DoorbellCall, errno_of};
use crate::node::Node;
use dunix_linux::{Errno, Result};
use dunix_proc_table::{ProcTable, limits::THREADS_MAX};
use std::sync::Arc;

impl Node {
    pub(crate) fn handle_thread_prepare(self: &Arc<Node>, call: DoorbellCall) {
        self.make_numbered(call, Node::prepare_thread);
    }

    fn prepare_thread(&self, call: &DoorbellCall) -> Result<i64> {
        let caller = call.caller()?;
        let tid = self.with(|state, now| {
            state.check_share(caller.pid, self.ids_base, ProcTable::count_threads, THREADS_MAX)?;
            state.table.thread_prepare(now, caller.pid).map_err(errno_of)
        })?;
        Ok(i64::from(tid.get()))
    }

    pub(crate) fn handle_thread_done(&self, call: DoorbellCall) {
        let result = self.thread_done(&call);
        call.conclude(result);
    }

    fn thread_done(&self, call: &DoorbellCall) -> Result<i64> {
        let caller = call.caller()?;
        let tid = call.pid_arg(1)?.ok_or(Errno::INVAL)?;
        let host_tid = u32::try_from(call.arg(2)).map_err(|_| Errno::INVAL)?;
        // A thread that has ended already is known to nobody: its number goes back.
        let is_alive = host_tid != 0 && crate::host::has_thread(caller.host_pid, host_tid);
        self.with(|state, now| {
            if state.table.process_of(tid) != Some(caller.pid) || tid == caller.pid {
                return Err(Errno::SRCH);
            }
            if is_alive {
                state.table.thread_bound(now, tid, host_tid).map_err(errno_of)?;
            } else {
                state.table.thread_exited(now, tid);
            }
            Ok(0)
        })
    }

    /// Who has this number of the host's. A thread that has ended without a word is forgotten: whoever has its number now is not of its process.
    pub(crate) fn identify(&self, host_tid: u32) -> Option<(Caller, Option<Errand>)> {
        let (caller, errand) = self.look(|state| state.caller_with_errand(host_tid))?;
        if caller.tid != caller.pid && crate::host::lacks_thread(caller.host_pid, host_tid) {
            self.with(|state, now| state.table.thread_exited(now, caller.tid));
            return None;
        }
        Some((caller, errand))
    }

    /// Whether a host thread, known or not, belongs to a process that has yet to name a thread that it is making.
    pub(crate) fn is_beside_maker(&self, host_tid: u32) -> bool {
        let makers: Vec<u32> = self.look(|state| state.table.making_threads().collect());
        makers.into_iter().any(|host_pid| crate::host::has_thread(host_pid, host_tid))
    }

    pub(crate) fn handle_thread_exit(&self, call: DoorbellCall) {
        let result = call.caller().and_then(|caller| {
            let tid = call.pid_arg(1)?.ok_or(Errno::INVAL)?;
            self.with(|state, now| {
                if tid == caller.pid {
                    state.locals.get_mut(&tid).ok_or(Errno::SRCH)?.lacks_first_thread = true;
                } else if state.table.process_of(tid) == Some(caller.pid) {
                    state.table.thread_exited(now, tid);
                } else {
                    return Err(Errno::SRCH);
                }
                let has_first =
                    state.locals.get(&caller.pid).is_some_and(|it| !it.lacks_first_thread);
                if has_first || state.table.has_further_threads(caller.pid) {
                    state.table.maker_ended(now, caller.pid, tid);
                }
                Ok(0)
            })
        });
        call.conclude(result);
    }
}
