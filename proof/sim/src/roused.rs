//! Stopped processes that move: their hosts run them for that, and stop them again, which nobody may notice.

use crate::world::{Event, World};
use dunix_ids::{NodeId, Pid};
use dunix_proc_table::SIGSTOP;

impl World {
    /// Somebody asks for the move of a stopped process.
    pub(crate) fn move_stopped(&mut self) {
        let mut stopped = self.truths.alive();
        stopped.retain(|pid| self.truths.processes[pid].is_stopped);
        let nodes = self.active_nodes();
        if let Some((pid, to)) = self.rng.pick(&stopped).zip(self.rng.pick(&nodes)) {
            self.start_move(pid, to);
        }
    }

    /// A process is about to be frozen.
    pub(crate) fn rouse(&mut self, node: NodeId, pid: Pid) {
        if self.plan.rare && self.with(node, |table, _| table.rouse(pid)) {
            self.truths.process(pid).is_roused = true;
            self.with(node, |table, now| table.continued(now, pid));
        }
    }

    /// Its move is over, here or at another node.
    pub(crate) fn stop_again(&mut self, node: NodeId, pid: Pid) {
        let is_to_stop = self.with(node, |table, _| table.stop_again(pid));
        assert_eq!(is_to_stop, self.truths.processes[&pid].is_roused, "whether {pid} stops again");
        if is_to_stop {
            let now = self.now;
            self.truths.process(pid).set_stopped(true, now);
            self.soon(node, Event::StoppedAgain(pid));
        }
    }

    pub(crate) fn host_stops_again(&mut self, node: NodeId, pid: Pid) {
        self.truths.process(pid).is_roused = false;
        self.with(node, |table, now| table.stopped(now, pid, SIGSTOP));
    }
}
