//! Waiting for the pages that follow a move.

use crate::call::DoorbellCall;
use crate::node::Node;
use dunix_linux::Errno;

impl Node {
    /// If they are lost, the caller is killed.
    pub(crate) fn handle_await_pages(&self, call: DoorbellCall) {
        let Ok(caller) = call.caller() else { return call.refuse(Errno::SRCH) };
        let Some(paging) = self.look(|state| state.paging_of(caller.pid)) else {
            return call.answer(0);
        };
        self.runtime.spawn(async move {
            paging.ended().await;
            call.answer(0);
        });
    }
}
