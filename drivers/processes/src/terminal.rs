//! Controlling terminals, the processes' side: who has which, and what the arena tells the shim of
//! it. Who controls a terminal and which group is in its foreground is decided at the terminal's
//! home, by the [`Extension`](crate::Extension).
//!
//! A process that runs elsewhere than its terminal makes every call on it at the terminal's home,
//! which checks its access there ([`Node::gate`]).
//!
//! Invariant: the flags of a slot follow from the table's group and terminal of its process and
//! from the last published state of that terminal; they are right before the answer of the call
//! that changed them is given.

use crate::Processes;
use crate::call::{Caller, DoorbellCall, errno_of};
use crate::node::{Node, Pending, State};
use dunix_guest_abi::arena::{SLOT_BACKGROUND, SLOT_HAS_TERMINAL, SLOT_TOSTOP, SLOT_TRACED};
use dunix_guest_abi::doorbell::{DEAF_TO_TTIN, DEAF_TO_TTOU, changes_terminal};
use dunix_ids::{NodeId, ObjectId, Pid};
use dunix_linux::Errno;
use dunix_proc_table::{KillTarget, ProcTable, SIGCONT, SIGHUP, Token};
use dunix_wire::processes::{Answer, CallArguments, CallerJob, RemoteCallRequest};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

pub(crate) const TIOCSCTTY: u32 = 0x540e;
const TIOCSPGRP: u32 = 0x5410;
const TIOCNOTTY: u32 = 0x5422;
pub(crate) const SIGTTIN: u8 = 21;
pub(crate) const SIGTTOU: u8 = 22;

/// What the processes of a terminal's session go by.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TerminalState {
    /// Its number in the devpts of its home.
    pub pts: u32,
    /// The session that the terminal controls.
    pub session: Pid,
    /// Its foreground process group.
    pub foreground: Pid,
    /// Background writes stop too.
    pub tostop: bool,
}

/// Where a process stands in job control.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Job {
    /// Its process group.
    pub group: Pid,
    /// Its session.
    pub session: Pid,
    /// Its controlling terminal.
    pub terminal: Option<ObjectId>,
    /// It takes a terminal, and may take another session's (`CAP_SYS_ADMIN`).
    pub may_steal: bool,
}

/// Reads the `DEAF_*` marks of a guest.
pub(crate) trait Deaf {
    fn deaf(self, marks: u64) -> Self;
}

impl Deaf for CallerJob {
    fn deaf(self, marks: u64) -> Self {
        let (deaf_to_ttin, deaf_to_ttou) = (marks & DEAF_TO_TTIN != 0, marks & DEAF_TO_TTOU != 0);
        CallerJob { deaf_to_ttin, deaf_to_ttou, ..self }
    }
}

impl From<CallerJob> for Job {
    fn from(job: CallerJob) -> Job {
        let CallerJob { group, session, terminal, may_steal, .. } = job;
        Job { group, session, terminal, may_steal }
    }
}

/// An ioctl of a process at another node on a terminal whose home is here.
#[derive(Debug)]
pub struct TerminalCall {
    /// The caller.
    pub pid: Pid,
    /// Where it stands.
    pub job: Job,
    /// A duplicate of its descriptor.
    pub fd: OwnedFd,
    /// The request (`TIOCSPGRP`, ...).
    pub request: u64,
    /// Its argument, by value.
    pub argument: i32,
    pub(crate) answer: oneshot::Sender<Result<i64, Errno>>,
}

impl TerminalCall {
    /// Answers the call; one that is dropped answers `EIO`.
    pub fn conclude(self, result: Result<i64, Errno>) {
        // The caller's node may be gone.
        let _ = self.answer.send(result);
    }
}

impl Processes {
    /// Returns how a process of this node stands in job control.
    #[must_use]
    pub fn job(&self, pid: Pid) -> Option<Job> {
        self.0.look(|state| state.job_of(pid)).map(Job::from)
    }

    /// Tells the processes of this node how a terminal stands; `None`: it controls no session any
    /// more. The leader of the session gets it as controlling terminal.
    pub fn publish_terminal(&self, terminal: ObjectId, now: Option<TerminalState>) {
        self.0.publish_terminal(terminal, now);
    }

    /// One process has no controlling terminal from now on (`TIOCNOTTY`).
    pub fn leave_terminal(&self, pid: Pid) {
        self.0.with(|state, _| state.table.set_terminal(pid, None));
        self.0.refresh_slot(pid);
    }

    /// Asks for the session of a group, wherever its members are, or else of the process that may yet found it, as Linux does; `then` gets it,
    /// or `None` without either, on this thread or another.
    pub fn group_session(&self, group: Pid, then: impl FnOnce(Option<Pid>) + Send + 'static) {
        let node = self.0.clone();
        let ask = move |question: fn(&mut ProcTable, Duration, Token, Pid)| {
            let (sender, answer) = oneshot::channel();
            node.with(|state, now| {
                let token = state.expect_reply(Pending::Daemon(sender));
                question(&mut state.table, now, token, group);
            });
            answer
        };
        let session_of = |answer| match answer {
            Ok(Ok(Answer::Pid(session))) => Some(session),
            _ => None,
        };
        let mut answer = ask(ProcTable::group_session);
        // A group of this node's own numbers is answered already.
        let known = answer.try_recv().ok().map(|answer| session_of(Ok(answer)));
        if let Some(session @ Some(_)) = known {
            return then(session);
        }
        self.0.runtime.spawn(async move {
            let of_group = if known.is_none() { session_of(answer.await) } else { None };
            then(match of_group {
                None => session_of(ask(ProcTable::getsid).await),
                found => found,
            });
        });
    }

    /// Signals a group, as the kernel would for a terminal.
    pub fn signal_group(&self, group: Pid, signal: u8) {
        self.signal_by_fabric(KillTarget::Group(group), signal);
    }

    /// Calls `then` when the members of a group have what [`Processes::signal_group`] has sent them so far.
    pub fn after_signals(&self, group: Pid, then: impl FnOnce() + Send + 'static) {
        let (sender, answer) = oneshot::channel();
        self.0.with(|state, now| {
            // The null signal goes their way, and is answered.
            let token = state.expect_reply(Pending::Daemon(sender));
            state.table.kill_by_fabric(now, Some(token), KillTarget::Group(group), 0);
        });
        self.0.runtime.spawn(async move {
            // A group that has ended has nothing to wait for.
            let _ = answer.await;
            then();
        });
    }

    /// Signals a process, as the kernel would for a terminal.
    pub fn signal_process(&self, pid: Pid, signal: u8) {
        self.signal_by_fabric(KillTarget::Process(pid), signal);
    }

    /// Has the extension [told](crate::Extension::handle_leader_end) when the leader of a session has ended, at whatever node.
    pub fn await_leader(&self, session: Pid) {
        self.0.await_leader(session);
    }

    fn signal_by_fabric(&self, target: KillTarget, signal: u8) {
        self.0.with(|state, now| state.table.kill_by_fabric(now, None, target, signal));
    }
}

impl Node {
    /// Begins such a wait, or renews it.
    pub(crate) fn await_leader(&self, session: Pid) {
        /// Other watches are called by the inodes of their descriptors, of which none has this number.
        const WATCH: u64 = 0;
        self.with(|state, now| {
            if state.awaited_leaders.insert(session) {
                let token = state.expect_reply(Pending::Leader(session));
                state.table.watch_end(now, token, WATCH, session);
            }
        });
        self.heed_deadlines();
    }

    /// A node is gone. Its terminals have hung up; and leaders may have ended with it, who tell those of this node nothing.
    pub(crate) fn terminals_lose(&self, node: NodeId) {
        let (leaders, cut_off) = self.with(|state, now| {
            let State { locals, table, terminals, .. } = state;
            let is_cut_off = |pid: &Pid| table.terminal(*pid).is_some_and(|it| it.home == node);
            let cut_off: Vec<Pid> = locals.keys().copied().filter(is_cut_off).collect();
            for &pid in &cut_off {
                table.set_terminal(pid, None);
                if table.session(pid) == Some(pid) {
                    for signal in [SIGHUP, SIGCONT] {
                        table.kill_by_fabric(now, None, KillTarget::Process(pid), signal);
                    }
                }
            }
            (Vec::from_iter(terminals.values().map(|terminal| terminal.session)), cut_off)
        });
        cut_off.into_iter().for_each(|pid| self.refresh_slot(pid));
        leaders.into_iter().for_each(|leader| self.await_leader(leader));
    }

    fn publish_terminal(&self, terminal: ObjectId, now: Option<TerminalState>) {
        let members = self.with(|state, time| match now {
            Some(published) => {
                state.terminals.insert(terminal, published);
                let leader = published.session;
                if state.table.session(leader) == Some(leader) {
                    state.table.set_terminal(leader, Some(terminal));
                }
                state.table.with_terminal(terminal)
            }
            None => {
                let members = state.table.with_terminal(terminal);
                if let Some(last) = state.terminals.remove(&terminal) {
                    state.table.session_terminal_lost(time, last.session, terminal);
                }
                members
            }
        });
        for pid in members {
            self.refresh_slot(pid);
        }
    }

    /// Publishes what a process's shim must know of its place among processes, its terminal and its tracer.
    pub(crate) fn refresh_slot(&self, pid: Pid) {
        self.look(|state| {
            if let Some(local) = state.locals.get(&pid) {
                let table = &state.table;
                let identity = [table.parent(pid), table.group(pid), table.session(pid)];
                self.arena.set_identity(local.slot, identity);
                let traced = self.tracing.tracer_of(pid).map_or(0, |_| SLOT_TRACED);
                self.arena.set_flags(local.slot, state.slot_flags(pid) | traced);
            }
        });
    }
}

impl Node {
    /// Handles `OP_TERMINAL`: here, or at the terminal's home.
    pub(crate) fn handle_terminal(self: &Arc<Node>, call: DoorbellCall) {
        let known = call.caller().ok().and_then(|Caller { pid, .. }| {
            self.look(|state| {
                let fd = state.locals.get(&pid)?.remote.get(call.int_arg(1));
                Some((pid, fd.map(|fd| fd.object), state.job_of(pid)?.deaf(call.arg(4))))
            })
        });
        let Some((pid, object, job)) = known else { return call.refuse(Errno::SRCH) };
        let request = u32::try_from(call.arg(2)).unwrap_or(0);
        let home = object.map_or(self.id, |object| object.home);
        // A home knows of its own terminals only.
        if request == TIOCSCTTY && job.terminal.is_some_and(|own| own.home != home) {
            return call.refuse(Errno::PERM);
        }
        let Some(object) = object.filter(|_| self.mesh.is_some()) else {
            return self.extension.handle_call(call);
        };
        let job = CallerJob { may_steal: call.may_steal_terminal(), ..job };
        let arguments = CallArguments::Terminal { request, argument: call.int_arg(3) };
        let (node, answer) = (self.clone(), self.run_at_home((pid, job), object, arguments));
        self.runtime.spawn(async move {
            let outcome = answer.await;
            if outcome.value == 0 && matches!(request, TIOCSCTTY | TIOCNOTTY) {
                // The home can tell processes of its own node only.
                let serial = outcome.data.first_chunk().map(|serial| u64::from_le_bytes(*serial));
                let terminal = serial.map(|serial| ObjectId { serial, ..object });
                node.with(|state, _| state.table.set_terminal(pid, terminal));
                node.refresh_slot(pid);
            }
            call.answer(outcome.value);
        });
    }

    /// The serial of the terminal here that controls a session, as the outcome of `TIOCSCTTY` has it.
    pub(crate) fn terminal_serial(&self, session: Pid) -> Vec<u8> {
        self.look(|state| {
            let found = state.terminals.iter().find(|(_, terminal)| terminal.session == session);
            found.map_or_else(Vec::new, |(object, _)| object.serial.to_le_bytes().to_vec())
        })
    }

    /// Checks a call of a process elsewhere on a terminal whose home is here (POSIX XBD 11.1.4).
    /// Returns whether it may be made. If not, the group has been signalled, in one step with the check: by the time that the caller
    /// hears of it he may be in the foreground.
    pub(crate) async fn gate(&self, pts: u32, request: &RemoteCallRequest) -> Result<bool, Errno> {
        let signalled = self.with(|state, now| match state.stop_for(pts, request) {
            None => Ok(None),
            Some(SIGTTIN) if request.job.deaf_to_ttin => Err(Errno::IO),
            Some(signal) => {
                let (sender, answer) = oneshot::channel();
                let token = state.expect_reply(Pending::Daemon(sender));
                state.table.background_group(now, token, request.job.group, signal);
                Ok(Some(answer))
            }
        })?;
        let Some(answer) = signalled else { return Ok(true) };
        self.heed_deadlines();
        let sets_group = matches!(request.call, CallArguments::Terminal { .. });
        match answer.await.map_err(|_| Errno::IO)?.map_err(errno_of) {
            // The group's home may not have heard of it yet: the call comes again.
            Ok(_) | Err(Errno::SRCH) => Ok(false),
            // What Linux tells an orphaned group of this request.
            Err(Errno::IO) if sets_group => Err(Errno::NOTTY),
            Err(errno) => Err(errno),
        }
    }
}

impl DoorbellCall {
    /// Whether this is a `TIOCSCTTY` of a thread that may take another session's terminal (tty_ioctl(4)).
    #[must_use]
    pub fn may_steal_terminal(&self) -> bool {
        self.arg(2) == u64::from(TIOCSCTTY) && self.has_capability(crate::host::ADMINISTER)
    }
}

impl State {
    /// How a process stands, deaf to nothing.
    pub(crate) fn job_of(&self, pid: Pid) -> Option<CallerJob> {
        Some(CallerJob {
            group: self.table.group(pid)?,
            session: self.table.session(pid)?,
            terminal: self.table.terminal(pid),
            may_steal: false,
            deaf_to_ttin: false,
            deaf_to_ttou: false,
        })
    }

    /// The signal that a call of a process elsewhere on a terminal of this node earns its group.
    fn stop_for(&self, pts: u32, request: &RemoteCallRequest) -> Option<u8> {
        let job = &request.job;
        let terminal = self.terminals.get(&job.terminal?)?;
        if terminal.pts != pts || terminal.foreground == job.group {
            return None;
        }
        let is_change = match &request.call {
            CallArguments::Read { .. } => return Some(SIGTTIN),
            CallArguments::Write { .. } => terminal.tostop,
            CallArguments::Ioctl { request, .. } => changes_terminal(*request),
            CallArguments::Terminal { request, .. } => *request == TIOCSPGRP,
            _ => false,
        };
        (is_change && !job.deaf_to_ttou).then_some(SIGTTOU)
    }

    /// Whether a process is in the background of its controlling terminal.
    pub(crate) fn is_background(&self, pid: Pid) -> bool {
        self.slot_flags(pid) & SLOT_BACKGROUND != 0
    }

    /// The `SLOT_*` bits of a process. A terminal whose home is another node checks access there.
    pub(crate) fn slot_flags(&self, pid: Pid) -> u32 {
        let Some(terminal) = self.table.terminal(pid) else { return 0 };
        let Some(published) = self.terminals.get(&terminal) else { return SLOT_HAS_TERMINAL };
        let is_background = self.table.group(pid) != Some(published.foreground);
        SLOT_HAS_TERMINAL
            | if is_background { SLOT_BACKGROUND } else { 0 }
            | if published.tostop { SLOT_TOSTOP } else { 0 }
    }
}
