//! A stopped process whose shim is to work for the daemon, as for a move: its host process runs meanwhile, and to everybody else it stays
//! stopped.
//!
//! ```text
//! stopped --rouse--> roused --(it may move)--> stop_again --the host reports the stop--> stopped
//! ```
//! Invariant: what the host reports in between is nobody's news, and signals that stop or continue it are held.

use crate::{
    ProcTable, SIGCONT,
    process::{Process, Stops},
};
use dunix_ids::Pid;
use dunix_wire::processes::RunState;

/// The last of the signals of job control, which begin with SIGCONT.
pub(crate) const SIGTTOU: u8 = 22;

/// The stop that a process is in while its host process runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Roused {
    /// By which it was stopped.
    pub(crate) signal: u8,
    /// The host has been told to stop it again.
    is_stopping: bool,
}

impl Roused {
    pub(crate) fn from(signal: u8) -> Roused {
        Roused { signal, is_stopping: false }
    }
}

impl Process {
    /// Whether a signal has to wait until the host process is stopped again.
    pub(crate) fn waits_for_its_stop(&self, signal: u8) -> bool {
        self.roused.is_some() && (SIGCONT..=SIGTTOU).contains(&signal)
    }
}

impl ProcTable {
    /// Whether a process is stopped, to everybody but the daemon.
    #[must_use]
    pub fn is_stopped(&self, pid: Pid) -> bool {
        self.processes.get(&pid).is_some_and(|it| matches!(it.state, RunState::Stopped(_)))
    }

    /// The driver is about to continue the host process of a stopped process. Returns false, and nothing is noted, if the table does not
    /// know it as stopped, it has been roused already, or it has had a SIGCONT since [`ProcTable::delay_stops`].
    pub fn rouse(&mut self, pid: Pid) -> bool {
        let Some(process) = self.processes.get_mut(&pid) else { return false };
        let (RunState::Stopped(signal), None) = (process.state, process.roused) else {
            return false;
        };
        if matches!(process.stops, Stops::Later { was_continued: true, .. }) {
            return false;
        }
        process.roused = Some(Roused::from(signal));
        true
    }

    /// Whether the driver is to stop the host process before it lets it go on: so from [`ProcTable::rouse`], at this node or the one
    /// that it has come from, until the host reports a stop after this was asked.
    pub fn stop_again(&mut self, pid: Pid) -> bool {
        let roused = self.processes.get_mut(&pid).filter(|process| !process.is_zombie());
        let Some(roused) = roused.and_then(|process| process.roused.as_mut()) else { return false };
        roused.is_stopping = true;
        true
    }

    /// The host reports the stop of a process that has been roused.
    pub(crate) fn settle_roused(&mut self, pid: Pid) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        if process.roused.take_if(|roused| roused.is_stopping).is_some() && !process.is_on_its_way()
        {
            self.deliver_held(pid);
        }
    }
}
