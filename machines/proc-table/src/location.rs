//! Finding a process: by the sender's hint, after its tombstones, and at last by its number's
//! leaser.

use crate::{
    Note, ProcTable, limits,
    number::Place,
    process::{EXEC_WATCH, Held, Watchers},
};
use dunix_ids::{NodeId, Pid};
use dunix_wire::processes::{
    Answer, Errno, ProcMessage, ProcessBody, ReturnTo, SignalAsker,
    table::{ChildChange, HOPS_MAX, Question},
};

impl ProcTable {
    /// Sends to a process, first to where it is believed to be.
    pub(crate) fn send_process(&mut self, pid: Pid, hint: Option<NodeId>, body: ProcessBody) {
        let message = ProcMessage::ToProcess { pid, hops: 0, body };
        self.keep_request(pid, &message);
        if self.processes.contains_key(&pid) {
            return self.send(self.config.node, message);
        }
        match hint.or_else(|| self.tombstones.next_node(pid)) {
            Some(node) if self.is_live(node) => self.send(node, message),
            Some(node) if self.peers.is_settling(node) => self.park_for_dead(node, pid, message),
            _ => self.send_owner(pid, message),
        }
    }

    pub(crate) fn handle_to_process(&mut self, pid: Pid, hops: u8, body: ProcessBody) {
        if pid == Pid::INIT {
            return match body {
                // Their senders answer for process 1 themselves. One that has not is not left waiting.
                ProcessBody::Signal { .. }
                | ProcessBody::Ask { .. }
                | ProcessBody::Regroup { .. } => {
                    self.undeliverable_body(pid, body);
                }
                body => self.handle_to_init(body),
            };
        }
        if let Some(process) = self.processes.get_mut(&pid) {
            if process.is_on_its_way() {
                return self.hold_body(pid, body);
            }
            return self.handle_body(pid, body);
        }
        let message = ProcMessage::ToProcess { pid, hops: hops.saturating_add(1), body };
        if hops >= HOPS_MAX {
            return self.undeliverable(message);
        }
        let tombstone = self.tombstones.next_node(pid);
        if !self.owns(pid) {
            return match tombstone {
                Some(node) => self.send_if_live(node, pid, message),
                None => self.send_owner(pid, message),
            };
        }
        if let Place::Thread { process, node, .. } = self.numbers.place(pid) {
            let ProcMessage::ToProcess { hops, body, .. } = message else { return };
            let message = ProcMessage::ToProcess { pid: process, hops, body };
            return self.send_if_live(node, process, message);
        }
        // The leaser knows best; only of one that has just left here it has not heard yet.
        let next = match self.numbers.place(pid) {
            Place::At { node, .. } if node != self.config.node => Some(node),
            Place::At { .. } => tombstone,
            Place::None | Place::Lost { .. } | Place::Thread { .. } => None,
        };
        match next {
            Some(node) => self.send_if_live(node, pid, message),
            None if self.numbers.place(pid) == Place::None => {
                if let Some(message) = self.hold_for_rebuild(pid, message) {
                    self.undeliverable(message);
                }
            }
            None => self.undeliverable(message),
        }
    }

    fn send_if_live(&mut self, node: NodeId, pid: Pid, message: ProcMessage) {
        if self.is_live(node) {
            self.send(node, message);
        } else if self.peers.is_settling(node) {
            self.park_for_dead(node, pid, message);
        } else {
            self.undeliverable(message);
        }
    }

    /// Keeps what came for a process that is on its way. Signals are answered here and now, but for threads that only its next node may know.
    fn hold_body(&mut self, pid: Pid, body: ProcessBody) {
        let may_be_new =
            |thread| self.processes.get(&pid).is_some_and(|it| it.may_have_made(pid, thread));
        match body {
            ProcessBody::Signal { request, thread, asker } if !thread.is_some_and(may_be_new) => {
                self.handle_signal(pid, thread, &request, asker)
            }
            ProcessBody::Ask { .. } => self.handle_body(pid, body),
            // Its exec has begun.
            ProcessBody::Regroup { reply, .. }
                if self.processes.get(&pid).is_some_and(|process| !process.keeps_threads()) =>
            {
                self.send_reply(reply, Err(Errno::EACCES));
            }
            body => {
                if let Some(process) = self.processes.get_mut(&pid)
                    && process.held.len() < limits::HELD_MESSAGES_MAX
                {
                    process.held.push(Held::Body(body));
                }
            }
        }
    }

    pub(crate) fn handle_body(&mut self, pid: Pid, body: ProcessBody) {
        match body {
            ProcessBody::Signal { request, thread, asker } => {
                self.handle_signal(pid, thread, &request, asker)
            }
            ProcessBody::ChildChanged { child, node, version, change } => {
                self.handle_child_changed(pid, child, node, version, change);
            }
            ProcessBody::ParentChanged { parent, version, node, group, reapers } => {
                self.handle_parent_changed(pid, parent, version, node, (group, reapers));
            }
            ProcessBody::ParentGone { parent, version, reapers } => {
                self.handle_parent_gone(pid, parent, version, reapers);
            }
            ProcessBody::MakerGone { parent } => self.handle_maker_gone(pid, parent),
            ProcessBody::Disowned { parent, of_end } => self.handle_disowned(pid, parent, of_end),
            ProcessBody::Bequest { children, above } => self.handle_bequest(pid, children, &above),
            ProcessBody::Adopt { child, entry } => self.handle_adopt(pid, child, &entry),
            ProcessBody::Taken { parent, node } => self.handle_taken(pid, (parent, node)),
            ProcessBody::ParentDoubtful { parent } => self.handle_parent_doubtful(pid, parent),
            ProcessBody::Reaped => self.handle_reaped(pid),
            ProcessBody::TerminalLost(terminal) => self.take_terminal(pid, terminal),
            ProcessBody::Regroup { sid, pgid, reply } => self.handle_regroup(pid, sid, pgid, reply),
            ProcessBody::Ask { question, reply } => self.answer(pid, question, reply),
        }
    }

    fn answer(&mut self, pid: Pid, question: Question, reply: ReturnTo) {
        let Some(process) = self.processes.get(&pid) else { return };
        let answer = match question {
            Question::End { .. } if process.is_zombie() => Answer::Done,
            Question::End { watch } => return self.keep_watcher(pid, watch, reply),
            Question::Exec { .. } if process.has_execed || process.is_zombie() => Answer::Done,
            Question::Exec { waits: true } => return self.keep_watcher(pid, EXEC_WATCH, reply),
            Question::Lives if process.is_zombie() => {
                return self.send_reply(reply, Err(Errno::ESRCH));
            }
            Question::Lives => Answer::Done,
            Question::Group => Answer::Pid(process.pgid),
            Question::Session => Answer::Pid(process.sid),
            Question::Node | Question::Exec { waits: false } => Answer::Node(self.config.node),
        };
        self.send_reply(reply, Ok(answer));
    }

    /// Keeps who waits for the end of a process. Nobody says when he waits no more: beyond the limit he goes who asked longest ago.
    fn keep_watcher(&mut self, pid: Pid, watch: u64, reply: ReturnTo) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        let watchers = &mut process.watchers;
        watchers.insert((reply.node, watch), (reply.token, self.now));
        if watchers.len() > limits::WATCHERS_MAX
            && let Some((&oldest, _)) = watchers.iter().min_by_key(|(_, (_, asked))| *asked)
        {
            watchers.remove(&oldest);
        }
    }

    /// Answers all who wait for the end of a process.
    pub(crate) fn tell_watchers(&mut self, watchers: Watchers, answer: Answer) {
        for ((node, _), (token, _)) in watchers {
            if self.is_live(node) {
                self.send_reply(ReturnTo { node, token }, Ok(answer));
            }
        }
    }

    /// What a message to nobody means: the asker learns that there is nobody, a child that its
    /// parent is gone.
    pub(crate) fn undeliverable(&mut self, message: ProcMessage) {
        use ProcMessage as M;
        match message {
            M::ToProcess { pid, body, .. } => self.undeliverable_body(pid, body),
            M::MayJoin { reply, .. } => self.send_reply(reply, Err(Errno::EPERM)),
            M::MayLead { reply, .. } => self.send_reply(reply, Ok(Answer::Done)),
            M::AskSession { reply, .. } => self.send_reply(reply, Err(Errno::ESRCH)),
            M::SignalGroup { reply: Some(reply), .. } => {
                self.send_reply(reply, Err(Errno::ESRCH));
            }
            claim @ M::Claim { .. } => self.claim_block(claim),
            _ => {}
        }
    }

    fn undeliverable_body(&mut self, pid: Pid, body: ProcessBody) {
        match body {
            ProcessBody::Signal { asker: SignalAsker::Waits(reply), .. } => {
                // A number that is still held is a zombie's.
                let is_held = matches!(self.numbers.place(pid), Place::Lost { claimed: true });
                let result = if is_held { Ok(Answer::Done) } else { Err(Errno::ESRCH) };
                self.send_reply(reply, result);
            }
            ProcessBody::Ask { reply, .. } | ProcessBody::Regroup { reply, .. } => {
                self.send_reply(reply, Err(Errno::ESRCH));
            }
            ProcessBody::ChildChanged { child, node, change, .. } => {
                self.disown(pid, child, node, matches!(change, ChildChange::Ended { .. }));
            }
            ProcessBody::Bequest { children, above } => self.pass_on(children, &above, None),
            ProcessBody::Adopt { child, entry } => self.disown(pid, child, entry.node, false),
            ProcessBody::Taken { parent, node } => self.tell_burial(pid, (parent, node)),
            ProcessBody::Signal { .. } => self.note(Note::Undeliverable { pid }),
            ProcessBody::ParentChanged { .. }
            | ProcessBody::ParentGone { .. }
            | ProcessBody::MakerGone { .. }
            | ProcessBody::Disowned { .. }
            | ProcessBody::ParentDoubtful { .. }
            | ProcessBody::TerminalLost(_)
            | ProcessBody::Reaped => {}
        }
    }
}
