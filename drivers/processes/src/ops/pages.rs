//! Waiting for the pages that follow a move.

use crate::call::DoorbellCall;
use crate::node::Node;
use dunix_ids::Pid;
use dunix_linux::Errno;

impl Node {
    pub(crate) fn handle_await_pages(&self, call: DoorbellCall) {
        let (Ok(caller), Ok(named)) = (call.caller(), call.pid_arg(1)) else {
            return call.refuse(Errno::SRCH);
        };
        self.after_pages(named.unwrap_or(caller.pid), move || call.answer(0));
    }

    pub(crate) fn handle_await_placing(&self, call: DoorbellCall) {
        let Ok(caller) = call.caller() else { return call.refuse(Errno::SRCH) };
        let Some(paging) = self.look(|state| state.paging_of(caller.pid)) else {
            return call.answer(0);
        };
        self.runtime.spawn(async move {
            paging.unhindered().await;
            call.answer(paging.end().is_none().into());
        });
    }

    /// Acts as soon as no page of a process or thread is on its way here. If they are lost, it is killed.
    pub(crate) fn after_pages(&self, id: Pid, act: impl FnOnce() + Send + 'static) {
        let Some(paging) = self.look(|state| state.paging_of(state.table.process_of(id)?)) else {
            return act();
        };
        self.runtime.spawn(async move {
            paging.ended().await;
            act();
        });
    }
}
