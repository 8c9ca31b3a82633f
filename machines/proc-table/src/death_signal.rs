//! The signal that a process is sent when its parent ends (`PR_SET_PDEATHSIG` of prctl(2)), wherever the two are.
//!
//! A child does not inherit it; it is kept over exec and moves, and forgotten when the effective user changes. The parent is the thread
//! that forked, and after its end the whole process: so the signal may come twice.

use crate::{Effect, ProcTable, SIGNAL_MAX, process::Process};
use alloc::vec::Vec;
use core::time::Duration;
use dunix_ids::Pid;
use dunix_wire::processes::{Credentials, Errno, ProcessBody, Sender, SignalInfo, SignalRequest};

impl ProcTable {
    /// Says which signal a process is sent when its parent ends; 0: none.
    ///
    /// # Errors
    /// `EINVAL` for a number that is no signal's, `ESRCH`.
    pub fn set_death_signal(&mut self, pid: Pid, signal: u8) -> Result<(), Errno> {
        if signal > SIGNAL_MAX {
            return Err(Errno::EINVAL);
        }
        self.processes.get_mut(&pid).ok_or(Errno::ESRCH)?.death_signal = signal;
        Ok(())
    }

    /// That signal, of a process that is here.
    #[must_use]
    pub fn death_signal(&self, pid: Pid) -> Option<u8> {
        self.processes.get(&pid).map(|process| process.death_signal)
    }

    /// Says which thread of a process has made a child of its own.
    pub fn set_maker(&mut self, parent: Pid, child: Pid, tid: Pid) {
        let entry = self.processes.get_mut(&parent).and_then(|it| it.children.get_mut(&child));
        entry.into_iter().for_each(|entry| entry.maker = Some(tid));
    }

    /// A thread ends, and its process lives on: the children that it has made are told.
    pub fn maker_ended(&mut self, now: Duration, parent: Pid, tid: Pid) {
        self.begin(now);
        let children =
            self.processes.get_mut(&parent).into_iter().flat_map(|it| it.children.makers_mut());
        let made: Vec<_> = children
            .filter_map(|(pid, node, maker)| {
                maker.take_if(|maker| *maker == tid).map(|_| (pid, node))
            })
            .collect();
        for (child, node) in made {
            self.send_process(child, Some(node), ProcessBody::MakerGone { parent });
        }
        self.finish();
    }

    pub(crate) fn handle_maker_gone(&mut self, pid: Pid, parent: Pid) {
        let process = self.processes.get(&pid).filter(|it| it.parent.pid == parent);
        if let Some(signal @ 1..) = process.map(|it| it.death_signal) {
            self.effects.push_back(Effect::Bereaved { pid, parent, signal });
        }
    }

    /// Sends what [`Effect::Bereaved`] names, unless the process has forgotten it meanwhile. It shows as
    /// the parent's, with the process's own user.
    pub fn signal_bereaved(&mut self, now: Duration, pid: Pid, parent: Pid, signal: u8) {
        self.begin(now);
        let process = self.processes.get(&pid);
        // One that has just left is followed.
        if process.is_none_or(|process| process.death_signal == signal) {
            let uid = process.map_or(0, |process| process.credentials.uid);
            let sender =
                Sender { pid: Some(parent), uid, euid: uid, is_privileged: true, sid: None };
            let request = SignalRequest { signal, info: SignalInfo::User, sender };
            self.send_process(pid, None, ProcessBody::signal(request));
        }
        self.finish();
    }
}

impl Process {
    /// It has these users now.
    pub(crate) fn take_credentials(&mut self, credentials: Credentials) {
        if credentials.euid != self.credentials.euid {
            self.death_signal = 0;
        }
        self.credentials = credentials;
    }
}
