//! Signals: kill(2), tkill(2), tgkill(2), the queued forms, and the fabric's own.
//!
//! Who may signal whom is decided where the target is, by its users there (kill(2)).

use crate::{
    Effect, HostTarget, KillTarget, ProcTable, SIGCONT, SIGHUP, SIGKILL, SIGNAL_MAX, SIGSTOP,
    Token, limits,
    operation::Then,
    process::{Held, Process, Stops, take_serial},
    rouse::SIGTTOU,
};
use alloc::{boxed::Box, vec::Vec};
use core::time::Duration;
use dunix_ids::{NodeId, Pid};
use dunix_wire::processes::{
    Answer, Credentials, Errno, ProcMessage, ProcessBody, ReturnTo, Sender, SignalAsker,
    SignalInfo, SignalRequest, table::EVERYBODY,
};

impl ProcTable {
    /// kill, tkill, tgkill and the sigqueue forms by a process that runs here. Answers `Done`,
    /// `EINVAL`, `ESRCH`, `EPERM`, `EAGAIN` (too many held or open).
    pub fn kill(
        &mut self,
        now: Duration,
        token: Token,
        caller: Pid,
        target: KillTarget,
        signal: u8,
        info: SignalInfo,
    ) {
        // Of nobody it does not matter.
        let own = self.processes.get(&caller).map_or(Credentials::of_user(0), |it| it.credentials);
        self.kill_with(now, token, (caller, own), target, signal, info);
    }

    /// As [`ProcTable::kill`], by a thread with these credentials.
    pub fn kill_with(
        &mut self,
        now: Duration,
        token: Token,
        (caller, Credentials { uid, euid, is_privileged, .. }): (Pid, Credentials),
        target: KillTarget,
        signal: u8,
        info: SignalInfo,
    ) {
        self.begin(now);
        match self.processes.get(&caller) {
            Some(process) => {
                let (pid, sid) = (Some(caller), Some(process.sid));
                let sender = Sender { pid, uid, euid, is_privileged, sid };
                let request = SignalRequest { signal, info, sender };
                self.kill_as(Some(token), target, request);
            }
            None => self.reply_now(token, Err(Errno::ESRCH)),
        }
        self.finish();
    }

    /// A signal from the fabric itself (a terminal's ^C, `dunix kill`): always permitted, shown as
    /// sent by the kernel, unless it would be a fault then. Answers as [`ProcTable::kill`], if a token is given.
    pub fn kill_by_fabric(
        &mut self,
        now: Duration,
        token: Option<Token>,
        target: KillTarget,
        signal: u8,
    ) {
        self.begin(now);
        self.kill_as(token, target, SignalRequest::of_fabric(signal));
        self.finish();
    }

    /// A signal whose sender need not run here, or at all. Answers as [`ProcTable::kill`].
    pub fn kill_for(
        &mut self,
        now: Duration,
        token: Token,
        target: KillTarget,
        request: SignalRequest,
    ) {
        self.begin(now);
        self.kill_as(Some(token), target, request);
        self.finish();
    }

    fn kill_as(&mut self, token: Option<Token>, target: KillTarget, request: SignalRequest) {
        if request.signal > SIGNAL_MAX {
            if let Some(token) = token {
                self.reply_now(token, Err(Errno::EINVAL));
            }
            return;
        }
        match target {
            KillTarget::Process(thread @ Pid::INIT)
            | KillTarget::Thread { process: Some(Pid::INIT), thread }
            | KillTarget::Thread { process: None, thread: thread @ Pid::INIT } => {
                self.kill_init(token, thread, request);
            }
            target => {
                let reply = match token {
                    None => None,
                    Some(token) => match self.open_operation(Then::Tell(token)) {
                        None => return,
                        reply => reply,
                    },
                };
                self.kill_one(target, request, reply);
            }
        }
    }

    fn kill_one(&mut self, target: KillTarget, request: SignalRequest, reply: Option<ReturnTo>) {
        let (pid, thread) = match target {
            KillTarget::Group(pgid) => {
                let message =
                    ProcMessage::SignalGroup { pgid, request, unless_orphaned: false, reply };
                return self.send_owner(pgid, message);
            }
            // A thread's number stands for its process.
            KillTarget::Process(pid) => (self.process_of(pid).unwrap_or(pid), None),
            KillTarget::Thread { process: Some(process), thread } => (process, Some(thread)),
            KillTarget::Thread { process: None, thread } => {
                (self.process_of(thread).unwrap_or(thread), Some(thread))
            }
            KillTarget::All => return self.fan_out(EVERYBODY, request, reply),
        };
        let hint = request.sender.pid.and_then(|caller| self.child_node(caller, pid));
        // Behind the word that it has been waited for.
        let reaped = self.reaped.iter().find(|it| it.pid == pid && self.is_live(it.node));
        let hint = hint.or(reaped.map(|it| it.node));
        let asker = reply.map_or(SignalAsker::Nobody, SignalAsker::Waits);
        self.send_process(pid, hint, ProcessBody::Signal { request, thread, asker });
    }

    /// Where a process believes its child to be.
    fn child_node(&self, parent: Pid, child: Pid) -> Option<NodeId> {
        self.processes.get(&parent)?.children.get(&child).map(|entry| entry.node)
    }

    /// No program runs as process 1: it may be asked for, and ignores all signals.
    fn kill_init(&mut self, token: Option<Token>, thread: Pid, request: SignalRequest) {
        let Some(token) = token else { return };
        let result = match thread {
            Pid::INIT if request.sender.is_privileged => Ok(Answer::Done),
            Pid::INIT => Err(Errno::EPERM),
            _ => Err(Errno::ESRCH),
        };
        self.reply_now(token, result);
    }

    /// Delivers a signal and answers its sender, unless the host has to say first whether it has room.
    pub(crate) fn handle_signal(
        &mut self,
        pid: Pid,
        thread: Option<Pid>,
        request: &SignalRequest,
        asker: SignalAsker,
    ) {
        let (next, reply) = (self.effects.len(), asker.reply());
        let delivered = self.deliver_once(pid, thread, request, asker.operation());
        let result = delivered.map(|()| Answer::Done);
        match (self.effects.get_mut(next), reply) {
            (Some(Effect::Signal { awaited_by, .. }), _) if needs_room(request) => {
                *awaited_by = reply;
            }
            (_, Some(reply)) => self.send_reply(reply, result),
            (_, None) => {}
        }
    }

    /// The host has been given a signal that somebody awaits. Without room for it (`RLIMIT_SIGPENDING`) he gets `EAGAIN`.
    pub fn signal_was_queued(&mut self, now: Duration, awaited_by: ReturnTo, had_room: bool) {
        self.begin(now);
        self.send_reply(awaited_by, if had_room { Ok(Answer::Done) } else { Err(Errno::EAGAIN) });
        self.finish();
    }

    /// Gives a signal that is never repeated to a process, as [`ProcTable::deliver_once`].
    pub(crate) fn deliver_signal(
        &mut self,
        pid: Pid,
        request: &SignalRequest,
    ) -> Result<(), Errno> {
        self.deliver_once(pid, None, request, None)
    }

    /// Gives a signal to a process or a thread that is here, if the sender may and it has not had that of this operation.
    ///
    /// # Errors
    /// `EINVAL` for a number that a peer made up, `EPERM`, `ESRCH` for a thread that is not its,
    /// `EAGAIN` if too many are held.
    fn deliver_once(
        &mut self,
        pid: Pid,
        thread: Option<Pid>,
        request: &SignalRequest,
        operation: Option<ReturnTo>,
    ) -> Result<(), Errno> {
        let process = self.processes.get_mut(&pid).ok_or(Errno::ESRCH)?;
        check_permission((pid, process), request)?;
        let whom = thread;
        let thread = thread.filter(|thread| *thread != pid);
        if thread.is_some_and(|thread| !process.threads.contains(&thread)) {
            return Err(Errno::ESRCH);
        }
        if request.signal == 0 || process.is_zombie() {
            return Ok(());
        }
        if is_job_control(request.signal) {
            process.last_control = Some(request.signal);
        }
        let is_in_between = process.is_in_between() && !process.has_at_once(pid, &request.sender);
        if is_in_between || process.waits_for_its_stop(request.signal) {
            return self.hold_signal(pid, whom, request, operation);
        }
        if operation.is_some_and(|operation| !take_serial(&mut process.served, operation)) {
            return Ok(());
        }
        if let Stops::Later { waiting, was_continued } = &mut process.stops {
            match request.signal {
                // Who stops itself has not parked, and does not.
                SIGSTOP if request.sender.pid != Some(pid) => {
                    *waiting = Some(*request);
                    return Ok(());
                }
                // It takes back what has not stopped the process yet.
                SIGCONT => (*waiting, *was_continued) = (None, true),
                _ => {}
            }
        }
        let Some(host) = process.host else { return Ok(()) };
        let target = match thread {
            None => HostTarget::Process(host),
            Some(thread) => self.to_host(thread).ok_or(Errno::ESRCH)?,
        };
        // tgkill to the first thread is for that thread alone, whose host number is the process's.
        let is_for_thread = whom.is_some() || request.info == SignalInfo::Thread;
        let target = match target {
            HostTarget::Process(process) if is_for_thread => {
                HostTarget::Thread { process, thread: process }
            }
            target => target,
        };
        self.signal_host(pid, target, request);
        if request.signal == SIGCONT {
            // As in the kernel, by the sending: the host's report may come when the process is stopped anew.
            self.go_on(pid);
        } else if *request == SignalRequest::of_fabric(SIGHUP) {
            self.hang_up_wrapped(pid);
        }
        Ok(())
    }

    /// Hangs up the children of a [wrapper](crate::RootSpec::is_wrapper) that have left its group, as a shell with job control does.
    fn hang_up_wrapped(&mut self, pid: Pid) {
        let Some(wrapper) = self.processes.get(&pid).filter(|it| it.is_wrapper) else { return };
        let apart = wrapper.children.iter().filter(|(_, child)| child.pgid != wrapper.pgid);
        let apart: Vec<Pid> = apart.map(|(child, _)| *child).collect();
        for child in apart {
            for signal in [SIGHUP, SIGCONT] {
                // As by kill(2), which is not passed on again: a peer may name any children.
                let request =
                    SignalRequest { info: SignalInfo::User, ..SignalRequest::of_fabric(signal) };
                self.kill_one(KillTarget::Process(child), request, None);
            }
        }
    }

    /// The shim of a process is about to work for the daemon, which a stop would hold up for as long as it lasts: a SIGSTOP
    /// waits for [`ProcTable::allow_stops`], or goes along if the process leaves.
    pub fn delay_stops(&mut self, pid: Pid) {
        if let Some(process) = self.processes.get_mut(&pid) {
            process.stops = Stops::Later { waiting: None, was_continued: false };
        }
    }

    /// The shim has done its work, and the process is about to go on.
    pub fn allow_stops(&mut self, now: Duration, pid: Pid) {
        self.begin(now);
        let stops = self.processes.get_mut(&pid).map(|process| core::mem::take(&mut process.stops));
        if let Some(Stops::Later { waiting: Some(request), .. }) = stops {
            // Its sender was permitted to; the process may have ended since.
            let _ = self.deliver_signal(pid, &request);
        }
        self.finish();
    }

    fn hold_signal(
        &mut self,
        pid: Pid,
        thread: Option<Pid>,
        request: &SignalRequest,
        operation: Option<ReturnTo>,
    ) -> Result<(), Errno> {
        let process = self.processes.get_mut(&pid).ok_or(Errno::ESRCH)?;
        if process.has_enough_of(request.signal, thread) {
            return Ok(());
        }
        let signals = process.held.iter().filter(|held| is_signal(held)).count();
        if signals >= limits::HELD_MAX {
            return Err(Errno::EAGAIN);
        }
        // It is permitted already, whatever users the next image has: the fabric forwards it, and a
        // thread that does not come along leaves it to the process.
        let thread = thread.filter(|_| process.keeps_threads());
        let asker = operation.map_or(SignalAsker::Nobody, SignalAsker::Answered);
        let body = ProcessBody::Signal { request: *request, thread, asker };
        self.hold_or_strike(pid, Held::Body(body), request);
        Ok(())
    }

    /// Holds a signal. One that kills a frozen process does so at once, and is held for the case that
    /// it is decided to run elsewhere before its end is known.
    pub(crate) fn hold_or_strike(&mut self, pid: Pid, held: Held, request: &SignalRequest) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        let host = process.host.filter(|_| process.is_frozen() && request.signal == SIGKILL);
        let Some(host) = host else { return process.held.push(held) };
        process.held.push(Held::Struck(Box::new(held)));
        self.signal_host(pid, HostTarget::Process(host), request);
    }

    fn signal_host(&mut self, pid: Pid, target: HostTarget, request: &SignalRequest) {
        self.effects.push_back(Effect::Signal {
            pid,
            target,
            signal: request.signal,
            info: request.info,
            sender_pid: request.sender.pid.map_or(0, Pid::get),
            sender_uid: request.sender.uid,
            awaited_by: None,
        });
    }

    /// Says when a process was made, in seconds since the epoch; the first word counts.
    pub fn set_start(&mut self, pid: Pid, seconds: u64) {
        if let Some(process) = self.processes.get_mut(&pid).filter(|p| p.started_seconds == 0) {
            process.started_seconds = seconds;
        }
    }

    /// Sets what permission checks go by. The driver refreshes it from the host before it hands in
    /// a call or a message that signals the process.
    pub fn set_credentials(&mut self, pid: Pid, credentials: Credentials) {
        self.processes.change_user(&pid, |process| process.take_credentials(credentials));
    }

    /// Sets the user that a parent is told of with the next change of its child (`si_uid`).
    pub fn set_real_user(&mut self, pid: Pid, uid: u32) {
        self.processes.change_user(&pid, |process| process.credentials.uid = uid);
    }
}

pub(crate) fn check_permission(
    (pid, process): (Pid, &Process),
    request: &SignalRequest,
) -> Result<(), Errno> {
    if request.signal > SIGNAL_MAX {
        return Err(Errno::EINVAL);
    }
    let (sender, target) = (&request.sender, &process.credentials);
    let same_user =
        [sender.uid, sender.euid].into_iter().any(|user| user == target.uid || user == target.suid);
    let may = sender.is_privileged
        || same_user
        // Its threads may be different users.
        || sender.pid == Some(pid)
        || (request.signal == SIGCONT && sender.sid == Some(process.sid));
    if may { Ok(()) } else { Err(Errno::EPERM) }
}

/// Whether a signal is refused where too many wait (sigqueue(3)); others lose what they carry at most.
fn needs_room(request: &SignalRequest) -> bool {
    request.signal >= SIGRTMIN && request.info != SignalInfo::User
}

/// The first real-time signal, as the kernel counts.
const SIGRTMIN: u8 = 32;

impl Process {
    /// Whether a signal merges with one that is held, as standard ones do that wait (signal(7)): so a flood of them leaves room for others.
    pub(crate) fn has_enough_of(&self, signal: u8, whom: Option<Pid>) -> bool {
        let is_same = |held: &Held| match held {
            Held::Body(ProcessBody::Signal { request, thread, .. }) => {
                (request.signal, *thread) == (signal, whom)
            }
            Held::Group { request, .. } => (request.signal, None) == (signal, whom),
            _ => false,
        };
        // Stops and continues take each other back.
        let merges = signal < SIGRTMIN && !is_job_control(signal);
        merges && self.held.len() >= limits::HELD_MAX / 2 && self.held.iter().any(is_same)
    }
}

fn is_job_control(signal: u8) -> bool {
    (SIGCONT..=SIGTTOU).contains(&signal)
}

/// POSIX XSH 2.4.1: SIGCONT discards the stops that wait, and each of these a SIGCONT.
pub(crate) fn discards(later: u8, waiting: u8) -> bool {
    is_job_control(later) && is_job_control(waiting) && (later == SIGCONT) != (waiting == SIGCONT)
}

fn is_signal(held: &Held) -> bool {
    match held {
        Held::Body(ProcessBody::Signal { .. }) => true,
        Held::Struck(held) => is_signal(held),
        _ => false,
    }
}
