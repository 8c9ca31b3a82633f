//! Stopped processes (SIGSTOP, ^Z) move, too. Their threads cannot park, so the host process is continued when each has the move signal
//! waiting, and stopped again before any leaves the shim. The table tells nobody.
//!
//! Invariant: it runs none of its own instructions in between, and never gets that SIGCONT.

use crate::moving::parked::hall::Hall;
use crate::node::Node;
use dunix_ids::Pid;
use dunix_linux::signal::queue_to_process;
use dunix_proc_table::{SIGCONT, SIGSTOP};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often it is looked whether the table has heard of the stop, and for how long.
const LOOK_AGAIN: Duration = Duration::from_millis(1);
const STOPS_WITHIN: Duration = Duration::from_secs(5);

/// Continues a host process whose threads have all been asked to park.
pub(super) fn rouse(host_pid: u32) {
    send(host_pid, SIGCONT);
}

fn send(host_pid: u32, signal: u8) {
    // One that has ended is found out by who waits for it.
    let _ = queue_to_process(host_pid, signal.into(), &crate::host::own_mark());
}

impl Node {
    /// Lets the parked threads of a process go, and closes their hall; those of one that was stopped when it is so again.
    pub(super) fn let_run(self: &Arc<Node>, pid: Pid, hall: Arc<Hall>) {
        let open = move |node: &Node, hall: &Arc<Hall>| {
            node.arena.end_park(hall.slot);
            node.with(|state, now| state.table.allow_stops(now, pid));
            // Last: it may be frozen anew from here on.
            node.halls.close(hall);
            node.refresh_slot(pid);
        };
        if !self.stops_again(pid, &hall) {
            return open(self, &hall);
        }
        let node = self.clone();
        self.runtime.spawn(async move {
            let deadline = Instant::now() + STOPS_WITHIN;
            while node.stops_again(pid, &hall) && Instant::now() < deadline {
                tokio::time::sleep(LOOK_AGAIN).await;
            }
            open(&node, &hall);
        });
    }

    /// Has the host stop a process if the table waits for that. Under the table's lock: no SIGCONT that it has held is overtaken.
    fn stops_again(&self, pid: Pid, hall: &Hall) -> bool {
        self.with(|state, _| {
            let is_to_stop = !hall.has_ended() && state.table.stop_again(pid);
            if is_to_stop {
                send(hall.host_pid, SIGSTOP);
            }
            is_to_stop
        })
    }
}
