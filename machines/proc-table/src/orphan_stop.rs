//! A member of an orphaned group does not stop by SIGTSTP, SIGTTIN or SIGTTOU (POSIX.1 XSH 2.4.3): no shell would continue it. The host
//! knows nothing of groups, and stops it all the same.
//!
//! ```text
//! the host reports such a stop --its group's home: not orphaned--> it is stopped
//!                              `-orphaned--> SIGCONT, and nobody hears of either
//! ```

use crate::{ProcTable, SIGCONT, SIGSTOP, operation::Then, process::Process};
use dunix_ids::Pid;
use dunix_wire::processes::{Answer, Errno, ProcMessage, RunState, SignalRequest};

impl Process {
    /// Whether it depends on the other members of its group that a signal stops it. A session's first group without a terminal may
    /// be a launcher's job, which passes on the stops of its own shell.
    pub(crate) fn may_not_stop_by(&self, signal: u8) -> bool {
        let runs = self.state == RunState::Running && self.leaving.is_none();
        let may_be_launched = self.pgid == self.sid && self.terminal.is_none();
        signal != SIGSTOP && runs && !self.is_anchored() && !may_be_launched
    }
}

impl ProcTable {
    /// Asks whether the group of a process is orphaned, which the host has stopped.
    pub(crate) fn doubt_stop(&mut self, pid: Pid, signal: u8) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        process.doubted_stop = Some(signal);
        let (pgid, request) = (process.pgid, SignalRequest::of_fabric(0));
        if let reply @ Some(_) = self.open_operation(Then::Stop { pid }) {
            let message = ProcMessage::SignalGroup { pgid, request, unless_orphaned: true, reply };
            self.send_owner(pgid, message);
        }
    }

    pub(crate) fn conclude_stop(&mut self, pid: Pid, result: Result<Answer, Errno>) {
        // Otherwise it has been continued meanwhile.
        let Some(signal) = self.processes.get_mut(&pid).and_then(|it| it.doubted_stop.take())
        else {
            return;
        };
        if result == Err(Errno::EIO) {
            // It is here, and the fabric may.
            let _ = self.deliver_signal(pid, &SignalRequest::of_fabric(SIGCONT));
        } else {
            self.stop(pid, signal);
        }
    }
}
