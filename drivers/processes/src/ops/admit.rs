//! `OP_ADMIT`: an image with privileges waits until nothing is being done for the one before it (decision 0019).
//!
//! An exec keeps the host's number, by which memory, descriptors and rights are found; and who has a copy of the shim executes it when he likes.
//!
//! Invariant: whatever goes by that number on a guest's word holds an [`Errand`]. A copy uses no memory before all are over, and is killed if one
//! may have written to it.

use super::privileges::runs;
use crate::call::{Caller, DoorbellCall};
use crate::host::Status;
use crate::node::{Node, State, lock};
use dunix_guest_abi::layout::ARENA_START;
use dunix_ids::Pid;
use dunix_linux::guest_memory::GuestMemory;
use dunix_linux::{Errno, Result};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicIsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

/// How long an image waits; then it ends.
const ADMITTED_WITHIN: Duration = Duration::from_secs(30);
/// An exec builds its stack at the end of all addresses, of 6 MiB at most, and then moves it. No write from below here reaches that.
const FIRST_STACK: u64 = (1 << 47) - (16 << 20);

/// While a clone is held, its process starts no program that gives privileges.
#[derive(Debug, Default)]
pub(crate) struct Errand(Arc<Copies>);

/// The copies of the shim that a process has tickets for, and what they wait for.
#[derive(Debug, Default)]
struct Copies {
    /// Set for good before the first is made, and only by the doorbell's thread: it does not change under a handler.
    are_expected: AtomicBool,
    made: Mutex<Vec<Weak<OwnedFd>>>,
    /// How many errands are held beside the process's own, while that is.
    errands: AtomicIsize,
    /// One of them is over, or the process.
    ended: Notify,
}

impl Clone for Errand {
    fn clone(&self) -> Errand {
        self.0.errands.fetch_add(1, Ordering::SeqCst);
        Errand(self.0.clone())
    }
}

impl Drop for Errand {
    fn drop(&mut self) {
        self.0.errands.fetch_sub(1, Ordering::SeqCst);
        if self.expects_copy() {
            self.0.ended.notify_waiters();
        }
    }
}

impl Errand {
    pub(crate) fn expect_copy(&self) {
        self.0.are_expected.store(true, Ordering::SeqCst);
    }

    pub(crate) fn expects_copy(&self) -> bool {
        self.0.are_expected.load(Ordering::SeqCst)
    }

    pub(super) fn note_copy(&self, copy: &Arc<OwnedFd>) {
        let mut copies = lock(&self.0.made);
        copies.retain(|copy| copy.strong_count() > 0);
        copies.push(Arc::downgrade(copy));
    }

    /// After a write for a caller: kills a copy that has taken his place, if it has memory there. One without a ticket is never admitted.
    pub(crate) fn end_if_hit(&self, host_tid: u32, address: u64, has_gone: impl FnOnce() -> bool) {
        if !self.expects_copy() {
            return;
        }
        let copies: Vec<_> = lock(&self.0.made).iter().filter_map(Weak::upgrade).collect();
        let is_mapped = || GuestMemory::of(host_tid).read(address, &mut [0]) != Err(Errno::FAULT);
        if !copies.is_empty()
            && has_gone()
            && copies.iter().any(|copy| runs(host_tid, copy.as_fd()) == Ok(true))
            && (address >= FIRST_STACK || is_mapped())
        {
            crate::launch::kill(host_tid);
        }
    }

    fn count(&self) -> isize {
        self.0.errands.load(Ordering::SeqCst)
    }
}

impl State {
    pub(crate) fn errand(&self, pid: Pid) -> Option<Errand> {
        Some(self.locals.get(&pid)?.errands.clone())
    }

    /// Who has a host thread's number, and an errand for his call.
    pub(crate) fn caller_with_errand(&self, host_tid: u32) -> Option<(Caller, Option<Errand>)> {
        self.caller(host_tid).map(|caller| (caller, self.errand(caller.pid)))
    }
}

impl Node {
    /// As [`Status::of`], of a thread for which something is to be done. `ESRCH` if an image has its number that has not started: that has
    /// asked for nothing, and may have privileges, also without a ticket.
    pub(crate) fn status_of_caller(&self, host_tid: u32, base: u32) -> Result<Status> {
        let status = Status::of(host_tid, base)?;
        // Afterwards: an exec takes memory before it gives rights.
        if self.has_copied_shim.load(Ordering::SeqCst) {
            GuestMemory::of(host_tid).read(ARENA_START, &mut [0]).map_err(|_| Errno::SRCH)?;
        }
        Ok(status)
    }

    /// Starts work for a process that outlasts its ring.
    pub(crate) fn spawn_errand<T: Send + 'static>(
        &self,
        pid: Pid,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        // Boxed, or the task would have room for it twice.
        let (errand, work) = (self.look(|state| state.errand(pid)), Box::pin(work));
        self.runtime.spawn(async move {
            let _errand = errand;
            work.await
        })
    }

    pub(crate) fn handle_admit(self: &Arc<Node>, call: DoorbellCall) {
        match self.try_admit(&call) {
            Err(Errno::BUSY) => drop(self.runtime.spawn(self.clone().admit_later(call))),
            result => self.conclude_admit(call, result),
        }
    }

    async fn admit_later(self: Arc<Node>, call: DoorbellCall) {
        let result = tokio::time::timeout(ADMITTED_WITHIN, self.await_admission(&call)).await;
        self.conclude_admit(call, result.unwrap_or(Err(Errno::BUSY)));
    }

    /// Who is refused ends without a word of his own.
    fn conclude_admit(&self, call: DoorbellCall, result: Result<()>) {
        if let Err(errno) = result {
            self.log_complaint(
                &call,
                &format!("an image with privileges is not admitted: {errno}"),
            );
        }
        call.conclude(result.map(|()| 0));
    }

    async fn await_admission(&self, call: &DoorbellCall) -> Result<()> {
        let pid = call.caller()?.pid;
        let copies = self.look(|state| state.locals.get(&pid).map(|it| it.errands.0.clone()));
        let copies = copies.ok_or(Errno::SRCH)?;
        loop {
            let (ended, closed) = (copies.ended.notified(), self.halls.closed.notified());
            let result = self.try_admit(call);
            if result != Err(Errno::BUSY) {
                return result;
            }
            tokio::select! {
                () = ended => {}
                () = closed => {}
            }
        }
    }

    /// `EBUSY`: not yet. Its ticket stays, so that no move begins and no descriptor is taken meanwhile.
    fn try_admit(&self, call: &DoorbellCall) -> Result<()> {
        let caller = call.caller()?;
        let found = self.look(|state| {
            let local = state.locals.get(&caller.pid)?;
            Some((local.ticket.as_ref()?.shim.clone(), local.errands.count()))
        });
        let (shim, errands) = found.filter(|_| call.is_pending()).ok_or(Errno::PROTO)?;
        self.check_shim(caller, shim.as_ref())?;
        shim.ok_or(Errno::PROTO)?;
        self.cancel_calls(self.with(|state, _| state.forget_calls(caller.pid)));
        // This call is one. A move would go by what the former image has said when it parked.
        let is_busy = errands > 1 || self.halls.has_parked(caller.host_pid);
        if is_busy { Err(Errno::BUSY) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::process::{Command, Stdio};

    fn survives(program: &str, is_mapped: bool, has_gone: bool) -> bool {
        let mut command = Command::new("/bin/cat");
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        child.stdin.as_mut().unwrap().write_all(b".").unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let copy = Arc::new(OwnedFd::from(std::fs::File::open(program).unwrap()));
        let errand = Errand::default();
        errand.expect_copy();
        errand.note_copy(&copy);
        let maps = std::fs::read_to_string(format!("/proc/{}/maps", child.id())).unwrap();
        let first = u64::from_str_radix(maps.split_once('-').unwrap().0, 16).unwrap();
        errand.end_if_hit(child.id(), first - u64::from(!is_mapped), || has_gone);
        child.wait().unwrap().success()
    }

    #[test]
    fn the_end_of_an_errand_is_told() {
        let own = Errand::default();
        own.expect_copy();
        let (errand, mut ended) = (own.clone(), Box::pin(own.0.ended.notified()));
        assert_eq!((own.count(), ended.as_mut().enable()), (1, false));
        drop(errand);
        assert_eq!((own.count(), ended.as_mut().enable()), (0, true));
    }

    #[test]
    fn only_a_copy_that_has_taken_the_caller_s_place_is_killed() {
        assert!(!survives("/bin/cat", true, true));
        assert!(survives("/bin/cat", false, true));
        assert!(survives("/bin/cat", true, false));
        assert!(survives("/proc/self/exe", true, true));
    }
}
