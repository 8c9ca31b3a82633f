//! Operations that wait for other nodes. Each ends: by its reply, or by its deadline.
//!
//! ```text
//! open --no reply in time--> overdue --a node has died since it was opened, and that is settled--> asked again
//! ```
//! The request may have gone to a node that had died without a word, as the leaser of a number, while whom it is for lives. Or it has only
//! waited for that node's word, and now arrives twice: a process remembers which signals it has had, wherever it goes.

use crate::{Effect, ProcTable, Token, limits};
use alloc::{collections::BTreeMap, vec::Vec};
use core::time::Duration;
use dunix_ids::Pid;
use dunix_wire::processes::{Answer, Errno, ProcMessage, ProcessBody, ReturnTo};

/// Who asked.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReplyTo {
    Driver(Token),
    Node(ReturnTo),
}

/// What is done when the reply comes.
#[derive(Debug)]
pub(crate) enum Then {
    /// The driver is told.
    Tell(Token),
    /// The end of a process is waited for: without an answer in time the driver asks again.
    Watch(Token),
    /// setpgid: the process changes its group, and whoever asked for it is told.
    Join { pid: Pid, pgid: Pid, asker: ReplyTo },
    /// setsid.
    Lead { pid: Pid, token: Token },
    /// The host has stopped a process, which is not to be if its group is orphaned.
    Stop { pid: Pid },
    /// A child was on a node that died: it lives where the answer says, or is lost.
    Confirm { parent: Pid, child: Pid },
}

#[derive(Debug)]
struct Operation {
    then: Then,
    until: Duration,
    /// What was asked, of whose number.
    request: Option<(Pid, ProcMessage)>,
    /// It was open when a death was settled.
    may_be_lost: bool,
}

/// The open operations, by a number of their own that counts up: the oldest is first.
#[derive(Debug, Default)]
pub(crate) struct Operations {
    open: BTreeMap<u64, Operation>,
    overdue: BTreeMap<u64, Operation>,
    next: u64,
}

impl Operations {
    pub(crate) fn next_deadline(&self) -> Option<Duration> {
        let oldest = [&self.open, &self.overdue].map(|all| all.values().next());
        oldest.into_iter().flatten().map(|operation| operation.until).min()
    }

    pub(crate) fn len(&self) -> usize {
        self.open.len() + self.overdue.len()
    }

    /// A death has been settled.
    pub(crate) fn doubt_all(&mut self) {
        for operation in self.open.values_mut().chain(self.overdue.values_mut()) {
            operation.may_be_lost = true;
        }
    }
}

impl ProcTable {
    pub(crate) fn reply_now(&mut self, token: Token, result: Result<Answer, Errno>) {
        self.effects.push_back(Effect::Reply { token, result });
    }

    /// Opens an operation, or answers the driver `EAGAIN` if there are too many.
    pub(crate) fn open_operation(&mut self, then: Then) -> Option<ReturnTo> {
        if self.operations.len() >= limits::OPERATIONS_MAX {
            self.conclude(then, Err(Errno::EAGAIN));
            return None;
        }
        let reply = self.new_token();
        let until = self.now + limits::OPERATION_WAIT;
        self.operations
            .open
            .insert(reply.token, Operation { then, until, request: None, may_be_lost: false });
        Some(reply)
    }

    /// A name that nothing else in the fabric has.
    pub(crate) fn new_token(&mut self) -> ReturnTo {
        self.operations.next += 1;
        ReturnTo { node: self.config.node, token: self.operations.next }
    }

    /// Keeps a message for a number if it is the request of an operation of this node.
    pub(crate) fn keep_request(&mut self, number: Pid, message: &ProcMessage) {
        let own = reply_of(message).filter(|reply| reply.node == self.config.node);
        if let Some(operation) = own.and_then(|reply| self.operations.open.get_mut(&reply.token)) {
            operation.request.get_or_insert_with(|| (number, message.clone()));
        }
    }

    /// Repeats the requests that a node may have died with.
    pub(crate) fn ask_again(&mut self) {
        if self.operations.overdue.is_empty() || self.is_settling() {
            return;
        }
        let lost = self.operations.overdue.values_mut().filter(|operation| operation.may_be_lost);
        let requests = lost.filter_map(|operation| {
            operation.may_be_lost = false;
            operation.request.clone()
        });
        for (number, request) in requests.collect::<Vec<_>>() {
            self.send_again(number, request);
        }
    }

    /// Has the driver ask again for all ends that it waits for: a node that has died tells of none.
    pub(crate) fn renew_watches(&mut self) {
        let node = self.config.node;
        self.operations.open.retain(|_, operation| {
            let Then::Watch(token) = operation.then else { return true };
            self.effects.push_back(Effect::Reply { token, result: Ok(Answer::Node(node)) });
            false
        });
    }

    pub(crate) fn send_reply(&mut self, to: ReturnTo, result: Result<Answer, Errno>) {
        self.send(to.node, ProcMessage::Reply { token: to.token, result });
    }

    pub(crate) fn handle_reply(&mut self, token: u64, result: Result<Answer, Errno>) {
        let Operations { open, overdue, .. } = &mut self.operations;
        if let Some(operation) = open.remove(&token).or_else(|| overdue.remove(&token)) {
            self.conclude(operation.then, result);
        }
    }

    fn conclude(&mut self, then: Then, result: Result<Answer, Errno>) {
        match then {
            Then::Tell(token) | Then::Watch(token) => self.reply_now(token, result),
            Then::Join { pid, pgid, asker } => self.conclude_join(pid, pgid, asker, result),
            Then::Confirm { parent, child } => self.conclude_confirm(parent, child, result),
            Then::Stop { pid } => self.conclude_stop(pid, result),
            Then::Lead { pid, token } => self.conclude_lead(pid, token, result),
        }
    }

    pub(crate) fn expire_operations(&mut self) {
        while let Some((token, operation)) = take_due(&mut self.operations.open, self.now) {
            match operation.then {
                // Who was asked may have died with the question: a child is not lost by that.
                Then::Confirm { parent, child } => self.confirm_child(parent, child),
                Then::Watch(token) => self.reply_now(token, Ok(Answer::Node(self.config.node))),
                _ => {
                    let until = operation.until + limits::OVERDUE_WAIT;
                    self.operations.overdue.insert(token, Operation { until, ..operation });
                }
            }
        }
        while let Some((_, operation)) = take_due(&mut self.operations.overdue, self.now) {
            self.conclude(operation.then, Err(Errno::ESRCH));
        }
        self.ask_again();
    }
}

fn take_due(all: &mut BTreeMap<u64, Operation>, now: Duration) -> Option<(u64, Operation)> {
    all.first_entry().filter(|oldest| oldest.get().until <= now).map(|oldest| oldest.remove_entry())
}

/// Who waits for the answer to a request that may be repeated.
fn reply_of(message: &ProcMessage) -> Option<ReturnTo> {
    use {ProcMessage as M, ProcessBody as B};
    match *message {
        M::ToProcess { body: B::Signal { asker, .. }, .. } => asker.reply(),
        M::SignalGroup { reply, .. } => reply,
        M::ToProcess { body: B::Ask { reply, .. } | B::Regroup { reply, .. }, .. }
        | M::MayJoin { reply, .. }
        | M::MayLead { reply, .. }
        | M::AskSession { reply, .. } => Some(reply),
        _ => None,
    }
}
