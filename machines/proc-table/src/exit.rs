//! Ends and stops, as the keeper reports them, and what they mean to parents and children.
//!
//! A zombie stays on the node where the process ended until its parent has waited; then that node
//! takes it out of its group and releases its number, in the order in which it made them known.

use crate::{
    Effect, HostTarget, Note, ProcTable, cld_of,
    operation::Then,
    process::{Held, Process, Way},
    wait,
};
use alloc::vec::Vec;
use core::time::Duration;
use dunix_ids::{NodeId, Pid};
use dunix_wire::processes::{
    Answer, Child, ChildState, Errno, ExitStatus, ParentLink, ProcMessage, ProcessBody, RunState,
    Rusage, Sender, SignalInfo, SignalRequest,
    table::{ChildChange, Question},
};

/// A number that no host gives to anybody (`PID_MAX_LIMIT`, proc_sys_kernel(5)): all that goes by it fails as for who has ended. All who have been
/// [reaped](ProcTable::host_reaped) have it, so it is no key, and leads back to nobody.
pub const REAPED: u32 = 1 << 22;

impl ProcTable {
    /// The host process is gone, and the host gives its number and its threads' to others: they are its no more, however long it takes until it has
    /// [exited](ProcTable::exited). Until then it takes signals as before.
    pub fn host_reaped(&mut self, pid: Pid) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        let Some(host) = process.host else { return };
        process.host = Some(REAPED);
        for tid in &process.threads {
            self.threads.note_reaped(*tid);
        }
        if self.hosts.remove(&host).is_some() {
            self.former_hosts.remember(host, pid);
        }
    }

    /// The host process ended, and all that it wrote has arrived. Unknown PIDs are ignored.
    pub fn exited(&mut self, now: Duration, pid: Pid, status: ExitStatus, rusage: Rusage) {
        self.begin(now);
        match self.processes.get_mut(&pid) {
            Some(process) if process.is_zombie() => {}
            Some(process) if process.leaving.is_some() => process.end = Some((status, rusage)),
            Some(_) => self.end(pid, status, rusage),
            None => {}
        }
        self.finish();
    }

    /// The host process stopped.
    pub fn stopped(&mut self, now: Duration, pid: Pid, signal: u8) {
        self.begin(now);
        if self.processes.get(&pid).is_some_and(|process| process.may_not_stop_by(signal)) {
            self.doubt_stop(pid, signal);
        } else {
            self.stop(pid, signal);
        }
        self.finish();
    }

    /// The host process continued.
    pub fn continued(&mut self, now: Duration, pid: Pid) {
        self.begin(now);
        self.go_on(pid);
        self.finish();
    }

    pub(crate) fn stop(&mut self, pid: Pid, signal: u8) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        if process.roused.is_some() {
            return self.settle_roused(pid);
        }
        if process.leaving.is_some() {
            return hold_run_change(&mut process.held, Held::Stopped(signal));
        }
        if process.state != RunState::Running {
            return;
        }
        process.state = RunState::Stopped(signal);
        let uid = process.credentials.uid;
        self.tell_parent(pid, ChildChange::Stopped { signal, uid });
        self.announce_member(pid, false);
    }

    pub(crate) fn go_on(&mut self, pid: Pid) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        process.doubted_stop = None;
        if process.roused.is_some() {
            return;
        }
        if process.leaving.is_some() {
            return hold_run_change(&mut process.held, Held::Continued);
        }
        if !matches!(process.state, RunState::Stopped(_)) {
            return;
        }
        process.state = RunState::Running;
        let uid = process.credentials.uid;
        self.tell_parent(pid, ChildChange::Continued { uid });
        self.announce_member(pid, false);
    }

    /// Turns a process into a zombie, and that into nothing if nobody waits for it.
    pub(crate) fn end(&mut self, pid: Pid, status: ExitStatus, own: Rusage) {
        self.drop_threads(pid);
        let Some(mut process) = self.processes.remove(&pid) else { return };
        self.unbind_host(&process, pid);
        process.host = None;
        process.state = RunState::Zombie;
        process.leaving = None;
        process.awaits = None;
        process.way = Way::Exec;
        let held = core::mem::take(&mut process.held);
        // The host tells nothing of it any more.
        process.used.add(&own);
        let mut rusage = process.used;
        rusage.add(&process.children_rusage);
        process.end = Some((status, rusage));
        let children = process.children.take();
        // A leader gives its terminal up; any other keeps it until it is waited for, as on Linux.
        let hang_up = if process.sid == pid { process.terminal.take() } else { None };
        process.version += 1;
        let watchers = core::mem::take(&mut process.watchers);
        let session = process.sid;
        self.processes.insert(pid, process);
        self.effects.push_back(Effect::Gone { pid });
        self.bequeath(pid, children.into_iter().collect());
        if let Some(terminal) = hang_up {
            self.effects.push_back(Effect::HangUp { session, terminal });
        }
        self.tell_end(pid);
        // After the parent: who hears of the end and is at its node finds the process waitable.
        self.tell_watchers(watchers, Answer::Done);
        self.announce_member(pid, true);
        // What had to wait for it is a zombie's business now: somebody may wait for the answer.
        for held in held {
            match held {
                Held::Body(ProcessBody::Signal { asker, .. }) if asker.reply().is_none() => {}
                Held::Body(body) => self.send_process(pid, None, body),
                _ => {}
            }
        }
    }

    /// Tells the parent of a zombie, a new one when that has answered; an orphan is reaped at once.
    pub(crate) fn tell_end(&mut self, pid: Pid) {
        let Some(process) = self.processes.get(&pid) else { return };
        let Some((status, rusage)) = process.end else { return };
        if process.parent.pid == Pid::INIT && process.parent.node.is_none() {
            return self.send_process(pid, None, ProcessBody::Reaped);
        }
        if process.is_new_to_parent() {
            return self.introduce(pid);
        }
        let uid = process.credentials.uid;
        let (all, of_children) = (rusage.times(), process.children_rusage.times());
        let ticks = [0, 1].map(|at| ticks_of(all[at].saturating_sub(of_children[at])));
        self.tell_parent(pid, ChildChange::Ended { status, rusage, uid, ticks });
    }

    /// Sends news of a child to its parent, under a version of their own.
    pub(crate) fn tell_parent(&mut self, pid: Pid, change: ChildChange) {
        if self.processes.get(&pid).is_some_and(Process::is_new_to_parent) {
            self.introduce(pid);
            // That says where it is. A second word might overtake it, and be turned down as a stranger's.
            if change == ChildChange::Moved {
                return;
            }
        }
        let node = self.config.node;
        let Some(process) = self.processes.get_mut(&pid) else { return };
        process.version += 1;
        let (parent, version) = (process.parent, process.version);
        let body = ProcessBody::ChildChanged { child: pid, node, version, change };
        match parent {
            ParentLink { pid: Pid::INIT, node: None, .. } => {}
            ParentLink { pid: Pid::INIT, node: Some(launcher), .. } => {
                if self.is_live(launcher) {
                    let message = ProcMessage::ToProcess { pid: Pid::INIT, hops: 0, body };
                    self.send(launcher, message);
                }
            }
            ParentLink { pid: parent, node, .. } => self.send_process(parent, node, body),
        }
    }

    /// The parent's side of a child's news.
    pub(crate) fn handle_child_changed(
        &mut self,
        parent: Pid,
        child: Pid,
        node: NodeId,
        version: u64,
        change: ChildChange,
    ) {
        let is_end = matches!(change, ChildChange::Ended { .. });
        let Some(process) = self.processes.get_mut(&parent).filter(|p| !p.is_zombie()) else {
            return self.disown(parent, child, node, is_end);
        };
        let Some(entry) = process.children.get_mut(&child) else {
            return match change {
                ChildChange::Ended { .. } => self.send_reaped(child, node),
                ChildChange::Moved => self.disown(parent, child, node, false),
                _ => {}
            };
        };
        if change == ChildChange::Buried {
            if !wait::has_ended(entry) {
                process.children.remove(&child);
                self.effects.push_back(Effect::Wake { pid: parent });
            }
            return;
        }
        if change == ChildChange::Ordinary {
            entry.exit_signal = crate::SIGCHLD;
            return self.effects.push_back(Effect::Wake { pid: parent });
        }
        if change == ChildChange::Doubtful {
            let is_news = entry.version < version && version != u64::MAX;
            if is_news && !wait::has_ended(entry) {
                entry.node = node;
            }
            if !wait::has_ended(entry) && (is_news || self.peers.is_dead(entry.node)) {
                self.confirm_child(parent, child);
            }
            return;
        }
        // An end is never stale: nothing comes after it but news that overtook it.
        let is_newest = version > entry.version || is_end;
        // Where a child was last may say what it did there after its next node has spoken.
        let of_kind = match change {
            ChildChange::Stopped { .. } | ChildChange::Continued { .. } => Some(&mut entry.ran),
            ChildChange::Group(_) => Some(&mut entry.regrouped),
            _ => None,
        };
        let is_news = match of_kind {
            Some(newest) if version > *newest => {
                *newest = version;
                true
            }
            Some(_) => false,
            None => is_newest,
        };
        // A zombie has a group, too, by which it is waited for.
        if !is_news || wait::has_ended(entry) && !matches!(change, ChildChange::Group(_)) {
            return;
        }
        if is_newest {
            entry.version = version;
            entry.node = node;
        }
        match change {
            ChildChange::Doubtful | ChildChange::Buried | ChildChange::Ordinary => {}
            ChildChange::Moved => {
                if let Some(body) = self.parent_changed(parent) {
                    self.send_process(child, Some(node), body);
                }
            }
            ChildChange::Group(pgid) => {
                entry.pgid = pgid;
                // A wait for the old group may have no child left to wait for.
                self.effects.push_back(Effect::Wake { pid: parent });
            }
            ChildChange::Stopped { signal, uid } => {
                entry.uid = uid;
                entry.state = ChildState::Stopped { signal, waited: false };
                let status = i32::from(signal);
                self.child_ran(parent, child, uid, crate::CLD_STOPPED, status);
            }
            ChildChange::Continued { uid } => {
                entry.uid = uid;
                entry.state = ChildState::Continued;
                let status = i32::from(crate::SIGCONT);
                self.child_ran(parent, child, uid, crate::CLD_CONTINUED, status);
            }
            ChildChange::Ended { status, rusage, uid, ticks } => {
                entry.uid = uid;
                entry.state = ChildState::Zombie { status, rusage };
                self.child_ended(parent, child, status, uid, ticks);
            }
        }
    }

    /// A child stopped or continued.
    fn child_ran(&mut self, parent: Pid, child: Pid, uid: u32, code: i32, status: i32) {
        self.effects.push_back(Effect::Wake { pid: parent });
        if self.processes.get(&parent).is_some_and(|process| !process.stops_silent) {
            let info = SignalInfo::Child { pid: child, uid, code, status, ticks: [0; 2] };
            self.signal_parent(parent, crate::SIGCHLD, uid, info);
        }
    }

    pub(crate) fn child_ended(
        &mut self,
        parent: Pid,
        child: Pid,
        status: ExitStatus,
        uid: u32,
        ticks: [u32; 2],
    ) {
        let Some(process) = self.processes.get(&parent) else { return };
        let Some(entry) = process.children.get(&child) else { return };
        // The signal needs no permission, and the parent may have become somebody else by an exec.
        let is_asked = process.asked_signals.contains(&entry.exit_signal);
        let exit_signal = if is_asked { entry.exit_signal } else { crate::SIGCHLD };
        if process.children_reaped && exit_signal == crate::SIGCHLD {
            self.reap(parent, child);
        }
        if exit_signal != 0 {
            let (code, status) = cld_of(status);
            let info = SignalInfo::Child { pid: child, uid, code, status, ticks };
            self.signal_parent(parent, exit_signal, uid, info);
        }
        self.effects.push_back(Effect::Wake { pid: parent });
    }

    fn signal_parent(&mut self, parent: Pid, signal: u8, uid: u32, info: SignalInfo) {
        let sender = Sender { pid: None, uid, euid: 0, is_privileged: true, sid: None };
        let request = SignalRequest { signal, info, sender };
        // A queue that is full loses a SIGCHLD as the kernel's would; the wait finds the child.
        let _ = self.deliver_signal(parent, &request);
    }

    /// The launcher's side of a root's news.
    pub(crate) fn handle_to_init(&mut self, body: ProcessBody) {
        let ProcessBody::ChildChanged { child, node, version, change } = body else { return };
        let Some(root) = self.roots.get_mut(&child) else {
            if matches!(change, ChildChange::Ended { .. }) {
                self.send_reaped(child, node);
            }
            return;
        };
        // As with any child, its next node may have spoken first.
        if let ChildChange::Stopped { .. } | ChildChange::Continued { .. } = change
            && let Some(ran) = root.ran.as_mut().filter(|ran| version > **ran)
        {
            *ran = version;
            if let ChildChange::Stopped { signal, .. } = change {
                self.effects.push_back(Effect::RootStopped { pid: child, signal });
            }
        }
        if version <= root.version && !matches!(change, ChildChange::Ended { .. }) {
            return;
        }
        root.node = node;
        if change == ChildChange::Doubtful {
            return self.confirm_child(Pid::INIT, child);
        }
        root.version = version;
        if let ChildChange::Ended { status, rusage, .. } = change {
            self.roots.remove(&child);
            self.effects.push_back(Effect::RootExited { pid: child, status, rusage });
            self.send_reaped(child, node);
        }
    }

    /// A parent is done with a child that has ended. If that was elsewhere, its group's home is told from here, too: the parent's next
    /// question would be there before the word of the child's node.
    pub(crate) fn reap(&mut self, parent: Pid, pid: Pid) {
        let entry = self.processes.get_mut(&parent).and_then(|it| it.children.remove(&pid));
        let Some(Child { node, pgid, version, .. }) = entry else { return };
        self.send_reaped(pid, node);
        if node != self.config.node && !self.peers.is_dead(node) {
            self.reaped.push_front(wait::Reaped { pid, node, version, at: self.now });
            self.reaped.truncate(crate::limits::REAPED_MAX);
            // The next one is that with which the home is told of the end.
            let version = version.saturating_add(2);
            self.send_owner(pgid, ProcMessage::MemberLeft { pgid, pid, version, by_exit: true });
        }
    }

    /// Lets a zombie go: its own node does it, or this one if that node is dead.
    pub(crate) fn send_reaped(&mut self, child: Pid, node: NodeId) {
        if self.peers.is_dead(node) {
            self.send_owner(child, ProcMessage::Released { pid: child, node, version: 0 });
        } else {
            self.send_process(child, Some(node), ProcessBody::Reaped);
        }
    }

    pub(crate) fn handle_reaped(&mut self, pid: Pid) {
        if self.processes.get(&pid).is_some_and(|process| process.is_zombie()) {
            self.bury_zombie(pid);
        }
    }

    /// Takes a process that nobody waits for out of its group and releases its number.
    pub(crate) fn bury_zombie(&mut self, pid: Pid) {
        let Some(process) = self.processes.remove(&pid) else { return };
        let version = process.version.saturating_add(1);
        let pgid = process.pgid;
        self.send_owner(pgid, ProcMessage::MemberLeft { pgid, pid, version, by_exit: false });
        let node = self.config.node;
        self.send_owner(pid, ProcMessage::Released { pid, node, version });
        if let Some(parent) = process.taken_by {
            self.tell_burial(pid, parent);
        }
    }

    pub(crate) fn handle_parent_changed(
        &mut self,
        pid: Pid,
        parent: Pid,
        version: u64,
        node: NodeId,
        (group, reapers): ((Pid, Pid), Vec<Pid>),
    ) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        if process.parent.pid != parent || version < process.parent.version {
            return;
        }
        let was_anchored = process.is_anchored();
        let (is_first_word, is_zombie) = (process.is_new_to_parent(), process.is_zombie());
        process.parent = ParentLink { pid: parent, node: Some(node), group: Some(group), version };
        if process.is_anchored() != was_anchored {
            // If it is a new parent's, the former one has ended.
            self.announce_member(pid, is_first_word);
        }
        self.learn_reapers(pid, reapers);
        if is_first_word && is_zombie {
            self.tell_end(pid);
        }
    }

    /// The process has no parent any more.
    pub(crate) fn orphan(&mut self, pid: Pid) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        let was_anchored = process.is_anchored();
        process.parent = ParentLink::ORPHAN;
        let is_zombie = process.is_zombie();
        self.effects.push_back(Effect::Orphaned { pid });
        if is_zombie {
            self.bury_zombie(pid);
        } else if was_anchored {
            self.announce_member(pid, true);
        }
    }

    /// Asks the parent's node to ask the child's leaser, because `dead` has died. A version of
    /// `u64::MAX` repeats what the parent has heard before.
    pub(crate) fn send_doubt(
        &mut self,
        parent: (Pid, Option<NodeId>),
        child: Pid,
        dead: NodeId,
        version: u64,
    ) {
        let change = ChildChange::Doubtful;
        let body = ProcessBody::ChildChanged { child, node: dead, version, change };
        self.send_process(parent.0, parent.1, body);
    }

    /// Asks a child's leaser whether it lives on after the death of the node that it was on.
    pub(crate) fn confirm_child(&mut self, parent: Pid, child: Pid) {
        if let Some(reply) = self.open_operation(Then::Confirm { parent, child }) {
            let body = ProcessBody::Ask { question: Question::Node, reply };
            self.send_owner(child, ProcMessage::ToProcess { pid: child, hops: 0, body });
        }
    }

    pub(crate) fn conclude_confirm(
        &mut self,
        parent: Pid,
        child: Pid,
        result: Result<Answer, Errno>,
    ) {
        if parent == Pid::INIT {
            let Some(root) = self.roots.get_mut(&child) else { return };
            match result {
                Ok(Answer::Node(node)) => root.node = node,
                _ => {
                    let (node, version) = (root.node, root.version.saturating_add(1));
                    self.lose_child(parent, child, node, version);
                }
            }
            return;
        }
        match self.processes.get_mut(&parent) {
            Some(process) if !process.is_on_its_way() => {
                let Some(entry) = process.children.get_mut(&child) else { return };
                if wait::has_ended(entry) {
                    return;
                }
                match result {
                    Ok(Answer::Node(node)) if self.peers.is_dead(entry.node) => entry.node = node,
                    Ok(_) => {}
                    Err(_) => {
                        let (node, version) = (entry.node, entry.version.saturating_add(1));
                        self.send_owner(child, ProcMessage::Held { pid: child });
                        self.lose_child(parent, child, node, version);
                    }
                }
            }
            // The parent has moved: the doubt follows it.
            _ => self.send_doubt((parent, None), child, self.config.node, u64::MAX),
        }
    }

    pub(crate) fn handle_parent_doubtful(&mut self, pid: Pid, parent: Pid) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        if process.parent.pid == parent && parent != Pid::INIT {
            process.parent.node = None;
            self.look_for_parent(pid);
        }
    }

    /// Speaks to the parent by way of its leaser. If it lives it answers with its node; if not, the
    /// answer is that it is gone.
    pub(crate) fn look_for_parent(&mut self, pid: Pid) {
        match self.processes.get(&pid) {
            Some(process) if process.is_zombie() => self.tell_end(pid),
            Some(_) => self.tell_parent(pid, ChildChange::Moved),
            None => {}
        }
    }

    /// A child was on a node that died.
    pub(crate) fn lose_child(&mut self, parent: Pid, child: Pid, node: NodeId, version: u64) {
        if !self.owns(child) {
            self.note(Note::LostWithNode { pid: child, node });
        }
        let change = ChildChange::Ended {
            status: ExitStatus::Lost,
            rusage: Rusage::default(),
            uid: 0,
            ticks: [0; 2],
        };
        let body = ProcessBody::ChildChanged { child, node, version, change };
        self.send(self.config.node, ProcMessage::ToProcess { pid: parent, hops: 0, body });
    }

    /// The host's number of a process or thread that runs here.
    #[must_use]
    pub fn to_host(&self, id: Pid) -> Option<HostTarget> {
        if let Some(process) = self.processes.get(&id) {
            return process.host.map(HostTarget::Process);
        }
        let thread = self.threads.get(id)?;
        let process = self.processes.get(&thread.process)?.host?;
        Some(HostTarget::Thread { process, thread: thread.host? })
    }
}

/// A time as `clock_t` has it (`USER_HZ`).
fn ticks_of(time: Duration) -> u32 {
    u32::try_from(time.as_millis() / 10).unwrap_or(u32::MAX)
}

/// Only the last stop or continuation while leaving counts.
fn hold_run_change(held: &mut Vec<Held>, change: Held) {
    held.retain(|held| !matches!(held, Held::Stopped(_) | Held::Continued));
    held.push(change);
}
