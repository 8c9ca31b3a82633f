//! `OP_WAIT`: wait4(2) and waitid(2).

use crate::call::{Caller, DoorbellCall, errno_of};
use crate::node::{Node, State};
use crate::tracing::Report;
use dunix_guest_abi::doorbell::{
    CHILDREN_REAPED, STOPS_SILENT, SUBREAPER_ASK, WAIT_AGAIN, WaitResult,
};
use dunix_ids::Pid;
use dunix_linux::{Errno, Result};
use dunix_proc_table::{
    CLD_DUMPED, CLD_EXITED, Kind, Maker, WaitFor, WaitOptions, WaitOutcome, Waited,
};

/// Options as `waitid` has them (`linux/wait.h`).
const WNOHANG: u64 = 1;
const WSTOPPED: u64 = 2;
const WEXITED: u64 = 4;
const WCONTINUED: u64 = 8;
const WNOWAIT: u64 = 0x0100_0000;
const WNOTHREAD: u64 = 0x2000_0000;
const WALL: u64 = 0x4000_0000;
const WCLONE: u64 = 0x8000_0000;
const KNOWN: u64 = WNOHANG | WSTOPPED | WEXITED | WCONTINUED | WNOWAIT | WNOTHREAD | WALL | WCLONE;

/// `si_code` of a tracee's stop.
const CLD_TRAPPED: i32 = 4;

/// Id types of `waitid`.
const P_ALL: u64 = 0;
const P_PID: u64 = 1;
const P_PGID: u64 = 2;

impl Node {
    pub(crate) fn handle_wait(&self, call: DoorbellCall) {
        let newest = self.newest_child(&call);
        let result = self.wait(&call);
        if let (Some(newest), Err(Errno::AGAIN)) = (newest, result) {
            return self.hold_parent(call, newest);
        }
        // A child's SIGCHLD is there when it has been waited for: a later one would interrupt whatever comes next.
        self.conclude_in_order(call, result);
    }

    /// `OP_CHILD_POLICY`: what SIGCHLD means to the caller.
    pub(crate) fn handle_child_policy(&self, call: DoorbellCall) {
        let policy = call.arg(1);
        let result = call.caller().map(|caller| {
            let (reaped, silent) = (policy & CHILDREN_REAPED != 0, policy & STOPS_SILENT != 0);
            self.with(|state, _| state.table.set_child_policy(caller.pid, reaped, silent));
            0
        });
        call.conclude(result);
    }

    /// Whether the caller gets its descendants' children when those end.
    pub(crate) fn handle_subreaper(&self, call: DoorbellCall) {
        let result = call.caller().and_then(|Caller { pid, .. }| {
            if call.arg(1) == SUBREAPER_ASK {
                return Ok(self.look(|state| state.table.is_subreaper(pid)).into());
            }
            let is_one = call.arg(1) != 0;
            self.with(|state, now| state.table.set_subreaper(now, pid, is_one))
                .map_err(errno_of)?;
            Ok(0)
        });
        call.conclude(result);
    }

    fn wait(&self, call: &DoorbellCall) -> Result<i64> {
        let Caller { pid: parent, tid, .. } = call.caller()?;
        // The kernel takes options as an int.
        let flags = call.arg(3) & 0xffff_ffff;
        let only_of = (flags & WNOTHREAD != 0).then(|| self.as_maker(parent, tid));
        let options = WaitOptions { only_of, ..options(flags)? };
        // The shim's own stack: who names another place loses his own child.
        let place = call.arg(4);
        let which = self.which(call, parent)?;
        // Asked first: a tracee that ends after this has its end reported before it is none any more.
        let has_tracees = self.tracing.expects(parent, which);
        if let Some(report) = self.traced(parent, which, options) {
            call.memory_at_once().write_plain(place, &result_of_traced(&report))?;
            return Ok(i64::from(report.tid.get()));
        }
        let (outcome, rest) = self.with(|state, now| {
            let outcome = state.table.wait(now, parent, which, options).map_err(errno_of);
            if let Ok(WaitOutcome::Found(waited)) = &outcome
                && (CLD_EXITED..=CLD_DUMPED).contains(&waited.code)
            {
                state.pidfds.note_end(waited.pid);
            }
            (outcome, self.rest(state, parent))
        });
        let outcome = match outcome {
            Err(Errno::CHILD) if has_tracees => WaitOutcome::NotYet,
            outcome => outcome?,
        };
        match outcome {
            WaitOutcome::NotYet if flags & WNOHANG != 0 => {
                call.memory_at_once().write_plain(place, &rest)?;
                Ok(0)
            }
            WaitOutcome::NotYet => Err(Errno::AGAIN),
            WaitOutcome::Found(waited) => {
                let result =
                    WaitResult { seq: rest.seq, children: rest.children, ..result_of(&waited) };
                call.memory_at_once().write_plain(place, &result)?;
                Ok(i64::from(waited.pid.get()))
            }
        }
    }

    /// A thread of a process, as the parent of children.
    fn as_maker(&self, pid: Pid, tid: Pid) -> Maker {
        self.look(|state| {
            let lacks_first = state.locals.get(&pid).is_some_and(|local| local.lacks_first_thread);
            let heir = state.table.threads_of(pid).get(usize::from(lacks_first)).copied();
            Maker { tid, is_heir: heir == Some(tid) }
        })
    }

    /// What a process may know of its children, for its next waits.
    fn rest(&self, state: &State, parent: Pid) -> WaitResult {
        let quiet = state.table.quiet_children(parent).filter(|_| !self.tracing.is_tracer(parent));
        let slot = state.locals.get(&parent).map(|local| local.slot);
        match (quiet.and_then(|count| u32::try_from(count).ok()), slot) {
            (Some(children), Some(slot)) => {
                WaitResult { seq: self.arena.events(slot), children, ..WaitResult::NOTHING }
            }
            _ => WaitResult::NOTHING,
        }
    }

    /// The same as `OP_FORK_DONE` answers it. What was made may be a sibling, or have gone without a zombie.
    pub(super) fn rest_after_fork(&self, parent: Pid, child: Pid) -> i64 {
        self.look(|state| {
            let WaitResult { seq, children, .. } = self.rest(state, parent);
            let is_known = children != WAIT_AGAIN && state.table.has_child(parent, child);
            if is_known { i64::from(children) << 32 | i64::from(seq) } else { 0 }
        })
    }

    /// What a tracer finds before it looks at its children.
    fn traced(&self, tracer: Pid, which: WaitFor, options: WaitOptions) -> Option<Report> {
        let accepts = |state: &State, report: &Report| {
            let is_meant = match which {
                WaitFor::Any => true,
                WaitFor::Child(pid) => report.tid == pid,
                WaitFor::Group(group) => state.table.group(report.process) == Some(group),
            };
            is_meant && (report.code == CLD_TRAPPED || options.exited)
        };
        self.look(|state| self.tracing.find(tracer, |report| accepts(state, report), options.keep))
    }

    fn which(&self, call: &DoorbellCall, parent: Pid) -> Result<WaitFor> {
        let no_child = |_| Errno::CHILD;
        match call.arg(1) {
            P_ALL => Ok(WaitFor::Any),
            P_PID => {
                let pid = call.pid_arg(2).map_err(no_child)?.ok_or(Errno::CHILD)?;
                Ok(WaitFor::Child(pid))
            }
            P_PGID => match call.pid_arg(2).map_err(no_child)? {
                Some(group) => Ok(WaitFor::Group(group)),
                None => {
                    let own = self.look(|state| state.table.group(parent));
                    own.map(WaitFor::Group).ok_or(Errno::CHILD)
                }
            },
            _ => Err(Errno::INVAL),
        }
    }
}

fn options(flags: u64) -> Result<WaitOptions> {
    if flags & !KNOWN != 0 || flags & (WEXITED | WSTOPPED | WCONTINUED) == 0 {
        return Err(Errno::INVAL);
    }
    let kind = match flags {
        _ if flags & WALL != 0 => Kind::All,
        _ if flags & WCLONE != 0 => Kind::Clone,
        _ => Kind::Ordinary,
    };
    Ok(WaitOptions {
        exited: flags & WEXITED != 0,
        stopped: flags & WSTOPPED != 0,
        continued: flags & WCONTINUED != 0,
        keep: flags & WNOWAIT != 0,
        kind,
        only_of: None,
    })
}

fn result_of_traced(report: &Report) -> WaitResult {
    WaitResult {
        pid: report.tid.get(),
        code: report.code,
        status: report.status,
        ..WaitResult::NOTHING
    }
}

fn result_of(waited: &Waited) -> WaitResult {
    WaitResult {
        pid: waited.pid.get(),
        uid: waited.uid,
        code: waited.code,
        status: waited.status,
        rusage: waited.rusage.0,
        ..WaitResult::NOTHING
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_checked() {
        assert_eq!(options(WNOHANG), Err(Errno::INVAL));
        assert_eq!(options(WEXITED | 0x100), Err(Errno::INVAL));
        let all = options(WEXITED | WNOWAIT | WALL).unwrap();
        assert!(all.exited && all.keep && !all.stopped && all.kind == Kind::All);
    }
}
