//! Carrying out what the process table decided.

use crate::call::errno_of;
use crate::node::{Node, Pending, RootEnd};
use dunix_guest_abi::signal::{SI_KERNEL, SI_TKILL, encode};
use dunix_ids::{NodeId, Pid};
use dunix_linux::signal::{Payload, queue_to_process, queue_to_thread, send_to_process};
use dunix_proc_table::{Effect, HostTarget, KillTarget, Note, SIGCONT, SIGHUP, Token};
use dunix_wire::processes::{Answer, Errno, ProcMessage, ProcessesMessage, SignalInfo};
use dunix_wire::{Topic, encode as encode_message};
use std::os::fd::AsFd;

/// `si_code` of what kill(2) sends.
const SI_USER: i32 = 0;

impl Node {
    /// Does one thing. It waits for no guest and no peer; a hang-up does for a thread that hands over the terminals' effects, which
    /// therefore must not [settle](Node::settle_effects) these.
    pub(crate) fn carry_out(&self, effect: Effect) {
        match effect {
            Effect::Send { to, message } => self.send_to_table(to, message),
            Effect::Signal { pid, target, signal, info, sender_pid, sender_uid, awaited_by } => {
                let had_room =
                    self.signal(pid, target, signal, &payload(info, sender_pid, sender_uid));
                self.brief_children.release(pid);
                if let Some(sender) = awaited_by {
                    self.with(|state, now| state.table.signal_was_queued(now, sender, had_room));
                }
            }
            Effect::Wake { pid } => self.wake_waiters(pid),
            Effect::Arrived { .. } => self.arrived.notify_waiters(),
            Effect::Reply { token, result } => self.reply(token, result),
            Effect::RootExited { pid, status, rusage } => {
                let root = self.with(|state, _| state.roots.remove(&pid));
                if let Some(root) = root {
                    // Whoever ran it may have lost interest.
                    let _ = root.end.send(RootEnd { status, rusage });
                }
            }
            Effect::RootStopped { pid, signal } => self.look(|state| {
                // One that has not been heard of yet says as much.
                let _ = state.roots.get(&pid).map(|root| root.stops.try_send(signal));
            }),
            Effect::Gone { pid } => {
                self.forget(pid);
                // Moves that waited for it have nobody to wait for any more.
                self.arrived.notify_waiters();
            }
            Effect::Regrouped { pid } | Effect::Orphaned { pid } | Effect::Adopted { pid } => {
                self.refresh_slot(pid);
            }
            Effect::Deserted { pid } => self.with(|state, now| {
                for signal in [SIGHUP, SIGCONT] {
                    state.table.kill_by_fabric(now, None, KillTarget::Group(pid), signal);
                }
            }),
            Effect::Bereaved { pid, parent, signal } => self.with(|state, now| {
                state.refresh_credentials(pid, self.ids_base);
                state.table.signal_bereaved(now, pid, parent, signal);
            }),
            Effect::TerminalLost { pid } => {
                self.refresh_slot(pid);
                self.extension.handle_terminal_lost(pid);
            }
            Effect::HangUp { session, terminal } if terminal.home != self.id => {
                self.tell(terminal.home, &ProcessesMessage::TerminalHangUp { session, terminal });
            }
            Effect::HangUp { session, .. } => self.extension.handle_leader_end(session),
            Effect::Fenced => self.fence(),
            Effect::Note(note) => {
                tracing::info!(node = %self.id, ?note, "process table");
                if matches!(note, Note::BlockGranted { .. }) {
                    self.numbers.notify_waiters();
                }
            }
        }
    }

    /// Tells a process that what it waits for may have come.
    pub(crate) fn wake(&self, pid: Pid) {
        if let Some(slot) = self.look(|state| state.locals.get(&pid).map(|local| local.slot)) {
            self.arena.wake(slot);
            self.brief_children.release(pid);
        }
    }

    fn wake_waiters(&self, pid: Pid) {
        if let Some(slot) = self.look(|state| state.locals.get(&pid).map(|local| local.slot)) {
            self.arena.wake_waiters(slot);
            self.brief_children.release(pid);
        }
    }

    fn send_to_table(&self, to: NodeId, message: ProcMessage) {
        let Some(mesh) = &self.mesh else { return };
        let body = encode_message(&ProcessesMessage::Table(message));
        if let Err(error) = mesh.send(to, Topic::Processes, body) {
            // The peer's death, which follows, settles what the message was about.
            tracing::debug!(node = %self.id, %to, %error, "a message to a table was not sent");
        }
    }

    /// Queues a signal; false: too many wait already.
    fn signal(&self, pid: Pid, target: HostTarget, signal: u8, payload: &Payload) -> bool {
        let has_ended = self.with(|state, _| {
            let Some(local) = state.locals.get_mut(&pid) else { return true };
            local.dismissal.note(signal);
            local.is_ending
        });
        // Its host number may already be another's.
        if has_ended {
            return true;
        }
        let payload = &Payload { uid: payload.uid.saturating_add(self.ids_base), ..*payload };
        if signal == SIGCONT {
            self.warn_of_background(pid);
        }
        let result = match target {
            HostTarget::Process(host) => match queue_to_process(host, i32::from(signal), payload) {
                // kill(2) needs no room: the signal comes without its sender.
                Err(dunix_linux::Errno::AGAIN) if payload.code == encode(SI_USER) => {
                    send_to_process(host, i32::from(signal))
                }
                result => result,
            },
            HostTarget::Thread { process, thread } => {
                queue_to_thread(process, thread, i32::from(signal), payload)
            }
        };
        if let Err(errno) = result {
            tracing::debug!(node = %self.id, %pid, signal, %errno, "a signal was not delivered");
        }
        result != Err(dunix_linux::Errno::AGAIN)
    }

    /// Has the shim of a process that goes on in the background look at the reads that it was stopped in: the host would just make them anew.
    fn warn_of_background(&self, pid: Pid) {
        let host_pid = self.look(|state| state.host_pid(pid).filter(|_| state.is_background(pid)));
        let Some(host_pid) = host_pid else { return };
        for thread in crate::host::threads_of(host_pid) {
            // One that has ended reads nothing.
            let _ = crate::host::poke(host_pid, thread);
        }
    }

    fn reply(&self, token: Token, result: Result<Answer, Errno>) {
        let Some(pending) = self.with(|state, _| state.take_pending(token)) else { return };
        match (pending, result) {
            (Pending::End(inode), result) => self.end_was_watched(inode, result),
            (Pending::Executed(call, child), Ok(Answer::Node(_))) => self.await_exec(call, child),
            // Also if too many operations are open: to go on too early is better than never.
            (Pending::Executed(call, _), _) => call.answer(0),
            (Pending::Sleeper(pid, _), _) => self.wake(pid),
            (Pending::Leader(session), result) => {
                self.with(|state, _| state.awaited_leaders.remove(&session));
                match result {
                    Ok(Answer::Node(_)) => self.await_leader(session),
                    // Too many operations are open: rather no hang-up than one of a session that lives.
                    Err(Errno::EAGAIN) => {}
                    _ => self.extension.handle_leader_end(session),
                }
            }
            (Pending::Pidfd(call, pidfd), Ok(_)) => call.answer_fd(pidfd.as_fd()),
            (Pending::Call(call), Ok(answer)) => call.answer(value_of(answer)),
            (Pending::Location(call), Ok(_)) => call.refuse(dunix_linux::Errno::REMOTE),
            (
                Pending::Call(call) | Pending::Location(call) | Pending::Pidfd(call, ..),
                Err(errno),
            ) => {
                call.refuse(errno_of(errno));
            }
            (Pending::Daemon(sender), result) => drop(sender.send(result)),
        }
    }

    fn forget(&self, pid: Pid) {
        self.tracing.process_gone(pid);
        self.settle_unnamed(pid);
        let (local, abandoned) = self.with(|state, _| (state.forget(pid), state.forget_calls(pid)));
        self.cancel_calls(abandoned);
        if let Some(mut local) = local {
            local.give_up_pages();
            self.child_ended(&local);
            self.release_remote(pid, local.remote);
            self.extension.handle_gone(pid);
        }
    }
}

fn value_of(answer: Answer) -> i64 {
    match answer {
        Answer::Done => 0,
        Answer::Pid(pid) => i64::from(pid.get()),
        Answer::Node(node) => i64::from(node.0),
    }
}

/// What a signal carries, with codes that the host accepts from a daemon.
fn payload(info: SignalInfo, pid: u32, uid: u32) -> Payload {
    let plain = |real| Payload { code: encode(real), pid, uid, ..Payload::default() };
    match info {
        SignalInfo::User => plain(0),
        SignalInfo::Thread => plain(SI_TKILL),
        SignalInfo::Queued { code, value } if code < 0 && code != SI_TKILL => {
            Payload { code, value, ..plain(0) }
        }
        SignalInfo::Queued { value, .. } => Payload { value, ..plain(0) },
        SignalInfo::Kernel => Payload { pid: 0, uid: 0, ..plain(SI_KERNEL) },
        // `si_band` lies where senders are, `si_fd` where values do.
        SignalInfo::Descriptor { code, band, fd } => {
            Payload { pid: band, uid: 0, value: fd.cast_unsigned().into(), ..plain(code.into()) }
        }
        SignalInfo::Child { pid, uid, code, status, ticks } => Payload {
            code: encode(code),
            pid: pid.get(),
            uid,
            // `si_status` lies over the low half of `si_value`.
            value: u64::from(status.cast_unsigned()),
            times: ticks.map(u64::from),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunix_guest_abi::signal::decode;

    #[test]
    fn codes_survive_the_private_form() {
        for (info, code) in [
            (SignalInfo::User, 0),
            (SignalInfo::Thread, SI_TKILL),
            (SignalInfo::Kernel, SI_KERNEL),
            (SignalInfo::Child { pid: Pid::INIT, uid: 0, code: 2, status: 9, ticks: [0; 2] }, 2),
        ] {
            assert_eq!(decode(payload(info, 7, 0).code), Some(code), "{info:?}");
        }
        let queued = payload(SignalInfo::Queued { code: -1, value: 42 }, 7, 3);
        assert_eq!((queued.code, queued.value, queued.pid, queued.uid), (-1, 42, 7, 3));
        let forged = payload(SignalInfo::Queued { code: 5, value: 42 }, 7, 3);
        assert_eq!(decode(forged.code), Some(0));
    }
}
