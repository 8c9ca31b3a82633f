//! The thread that is the tracer to the host.

use super::waiter::Waiter;
use super::{Hold, Message, Report};
use crate::call::DoorbellCall;
use crate::node::Node;
use dunix_guest_abi::signal::{SI_TKILL, encode};
use dunix_ids::Pid;
use dunix_linux::ptrace::{self, Found, Resume};
use dunix_linux::signal::{Payload, queue_to_process};
use dunix_linux::{Errno, Result};
use dunix_proc_table::REAPED;
use dunix_tracing::{Act, How, Kind, Shown, Tracee};
use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Weak};
use std::thread::ThreadId;
use std::time::{Duration, Instant};

const CLD_EXITED: i32 = 1;
const CLD_KILLED: i32 = 2;
const CLD_DUMPED: i32 = 3;
const CLD_TRAPPED: i32 = 4;
const SIGCHLD: i32 = 17;

/// How often waiters begin anew. A thread that executes takes the first one's number (ptrace(2)); if only one of the two is traced,
/// the kernel wakes nobody who waits for the number that is then no tracee's.
const WAIT_ANEW: Duration = Duration::from_millis(250);

/// The thread's state.
pub(super) struct Tracer {
    pub(super) node: Arc<Node>,
    sender: Sender<Message>,
    pub(super) tracees: BTreeMap<u32, Record>,
}

/// A tracee, by its number at the host.
pub(super) struct Record {
    pub(super) tracer: Pid,
    /// Its thread and process, once the table knows them.
    pub(super) name: Option<(Pid, Pid)>,
    /// What is to be shown as soon as they are known.
    unnamed: Option<Shown>,
    /// It is the tracer's own child, whose end is the table's to tell.
    is_child: bool,
    pub(super) view: Tracee,
    /// As it has them itself: a guest may have changed its own.
    pub(super) points: Option<super::stops::Points>,
    /// The call that it was last seen to make.
    pub(super) number: u64,
    /// The child that it made last.
    pub(super) born: u32,
    /// Its number before its last exec, if that has given it the first thread's.
    pub(super) former: Option<Pid>,
    /// Its tracer does not want it: it is let go at its first stop.
    pub(super) is_unwanted: bool,
    /// The registers that its tracer has set while the shim served a call.
    pub(super) set: Option<super::view::Registers>,
    /// A signal that the kernel was told to drop, and gets again.
    pub(super) kept: Option<[u8; ptrace::SIGINFO_BYTES]>,
    /// Those that came while its program was loaded, to be sent again.
    pub(super) early: Vec<[u8; ptrace::SIGINFO_BYTES]>,
    /// It was stopped already when its tracer attached, who is answered when the kernel has it stand still for him.
    pub(super) is_stopped: bool,
    pub(super) attaching: Option<DoorbellCall>,
    waiter: Waiter,
}

/// Begins.
pub(super) fn start(
    node: Weak<Node>,
    sender: Sender<Message>,
    messages: Receiver<Message>,
) -> Result<()> {
    ptrace::prepare_waiters()?;
    let run = move || run(&node, &sender, &messages);
    let spawned = std::thread::Builder::new().name("tracing".into()).spawn(run);
    spawned.map(drop).map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::AGAIN))
}

fn run(node: &Weak<Node>, sender: &Sender<Message>, messages: &Receiver<Message>) {
    let (mut tracees, mut woken) = (BTreeMap::<u32, Record>::new(), Instant::now());
    loop {
        if woken.elapsed() >= WAIT_ANEW {
            tracees.values().for_each(|record| record.waiter.wake());
            woken = Instant::now();
        }
        let patience = if tracees.is_empty() { Duration::MAX } else { WAIT_ANEW };
        let message = match messages.recv_timeout(patience) {
            Ok(message) => message,
            Err(RecvTimeoutError::Timeout) => continue,
            Err(RecvTimeoutError::Disconnected) => return,
        };
        // The node does not outlive its other threads because of this one.
        let Some(node) = node.upgrade() else { return };
        let mut tracer = Tracer { node, sender: sender.clone(), tracees };
        match message {
            Message::Request(call) => tracer.request(call),
            Message::Changed(host, found) => tracer.changed(host, found),
            Message::Vanished(host, waiter) => tracer.vanished(host, waiter),
            Message::TracerGone(pid) => tracer.tracer_gone(pid),
            Message::Named => tracer.named(),
        }
        tracees = tracer.tracees;
    }
}

impl Tracer {
    /// Takes a host thread under its wing; the kernel traces it already, so it would wait in its next stop for ever if that fails.
    pub(super) fn adopt_or_kill(&mut self, host: u32, hold: Hold, view: Tracee) -> Result<()> {
        self.adopt(host, hold, view).inspect_err(|errno| {
            tracing::warn!(host, %errno, "a tracee cannot be waited for, and is killed");
            crate::launch::kill(host);
        })
    }

    fn adopt(&mut self, host: u32, hold: Hold, view: Tracee) -> Result<()> {
        let (tracer, name) = (hold.tracer, self.name_of(host));
        self.node.tracing.insert(host, hold, name);
        let waiter = Waiter::start(host, self.sender.clone());
        let waiter = waiter.inspect_err(|_| self.node.tracing.remove(host))?;
        let record = Record {
            tracer,
            name,
            unnamed: None,
            is_child: self.is_child(name, tracer),
            view,
            points: None,
            number: 0,
            born: 0,
            former: None,
            is_unwanted: false,
            set: None,
            kept: None,
            early: Vec::new(),
            is_stopped: false,
            attaching: None,
            waiter,
        };
        self.tracees.insert(host, record);
        self.publish(name);
        Ok(())
    }

    /// Lets the shim of a thread's process know whether it is traced.
    fn publish(&self, name: Option<(Pid, Pid)>) {
        if let Some((_, process)) = name {
            self.node.refresh_slot(process);
        }
    }

    /// Thread and process of a host thread, if the table knows them yet.
    pub(super) fn name_of(&self, host: u32) -> Option<(Pid, Pid)> {
        let caller = self.node.look(|state| state.caller(host))?;
        Some((caller.tid, caller.pid))
    }

    /// The thread and process of a tracee, looked up until the table knows them.
    pub(super) fn name(&mut self, host: u32) -> Option<(Pid, Pid)> {
        if let Some(name) = self.tracees.get(&host)?.name {
            return Some(name);
        }
        let name = self.name_of(host)?;
        self.node.tracing.set_name(host, name);
        self.publish(Some(name));
        let is_child = self.is_child(Some(name), self.tracees.get(&host)?.tracer);
        let record = self.tracees.get_mut(&host)?;
        (record.name, record.is_child) = (Some(name), is_child);
        Some(name)
    }

    fn is_child(&self, name: Option<(Pid, Pid)>, tracer: Pid) -> bool {
        name.is_some_and(|(tid, process)| {
            tid == process && self.node.look(|state| state.table.parent(process)) == Some(tracer)
        })
    }

    fn changed(&mut self, host: u32, found: Found) {
        if !matches!(found, Found::Stopped(_)) {
            tracing::trace!(host, ?found, "a tracee has ended");
        }
        match found {
            Found::Stopped(status) => self.stopped(host, status),
            Found::Exited(status) => self.ended(host, CLD_EXITED, status),
            Found::Killed { signal, core: false } => self.ended(host, CLD_KILLED, signal),
            Found::Killed { signal, .. } => self.ended(host, CLD_DUMPED, signal),
        }
    }

    /// Carries out what the machine wants.
    pub(super) fn act(&mut self, host: u32, act: Act) {
        match act {
            Act::Show(shown) => self.show(host, shown),
            Act::Run(how, signal) => {
                let how = match how {
                    How::Continue => Resume::Continue,
                    How::ToCall => Resume::ToCall,
                    How::Step => Resume::Step,
                };
                if self.tracees.get(&host).is_some_and(|record| record.view.wants_interruption()) {
                    let _ = ptrace::interrupt(host);
                }
                // One that has been killed meanwhile goes on by itself, to its end.
                let _ = ptrace::resume(host, how, signal);
            }
        }
    }

    fn show(&mut self, host: u32, shown: Shown) {
        let Some((tid, process)) = self.name(host) else {
            // Whoever made it has not named it yet: it stands until then.
            if let Some(record) = self.tracees.get_mut(&host) {
                record.unnamed = Some(shown);
            }
            return;
        };
        let Some(record) = self.tracees.get(&host) else { return };
        let status = shown.status(record.view.is_seized, record.view.options);
        let report = Report { tid, process, code: CLD_TRAPPED, status: status.cast_signed() };
        self.tell(record.tracer, report);
        if let Some(record) = self.tracees.get_mut(&host) {
            record.is_stopped = false;
            record.attaching.take().into_iter().for_each(|call| call.answer(0));
        }
    }

    /// Somebody has been named, perhaps one who is to be shown.
    fn named(&mut self) {
        let waiting = self.tracees.iter().filter(|(_, record)| record.unnamed.is_some());
        for host in waiting.map(|(host, _)| *host).collect::<Vec<u32>>() {
            let shown = self.tracees.get_mut(&host).and_then(|record| record.unnamed.take());
            if let Some(shown) = shown {
                self.show(host, shown);
            }
        }
    }

    /// Lets a tracer know.
    fn tell(&self, tracer: Pid, report: Report) {
        let payload = Payload {
            code: encode(report.code),
            pid: report.tid.get(),
            uid: self.node.ids_base,
            value: u64::from(report.status.cast_unsigned()),
            times: [0; 2],
        };
        // Within the state, as a wait looks: a signal after that one's answer would interrupt whatever comes next.
        self.node.look(|state| {
            self.node.tracing.report(tracer, report);
            if let Some(local) = state.locals.get(&tracer) {
                self.node.arena.wake(local.slot);
            }
            if let Some(host) = state.host_pid(tracer) {
                // One that has ended needs no word.
                let _ = queue_to_process(host, SIGCHLD, &payload);
            }
        });
    }

    fn ended(&mut self, host: u32, code: i32, status: i32) {
        let Some(record) = self.tracees.get(&host) else { return };
        let told = record.name.filter(|_| !record.is_child && !record.is_unwanted);
        let Some((tid, process)) = told else { return drop(self.forget(host)) };
        let tracer = record.tracer;
        // A wait in between finds either the tracee or its end.
        self.tell(tracer, Report { tid, process, code, status });
        self.tracees.remove(&host);
        self.node.tracing.remove(host);
        self.publish(told);
        // One that had found the end by then waits for a tracee that is none any more.
        self.node.wake(tracer);
    }

    /// Traces it no more.
    pub(super) fn forget(&mut self, host: u32) -> Option<Record> {
        let record = self.tracees.get_mut(&host)?;
        record.early.extend(record.kept.take());
        self.send_again(host);
        let record = self.tracees.remove(&host)?;
        self.node.tracing.remove(host);
        self.publish(record.name);
        if let Some((tid, _)) = record.name {
            self.node.tracing.withdraw(record.tracer, tid);
        }
        // Who waits for it now learns that there is nothing to wait for.
        self.node.wake(record.tracer);
        Some(record)
    }

    /// Sends the signals that the tracee was not given when they came.
    pub(super) fn send_again(&mut self, host: u32) {
        let Some(record) = self.tracees.get_mut(&host) else { return };
        // The host takes any thread's number for its process.
        for info in std::mem::take(&mut record.early) {
            let (signal, payload) = payload_of(&info, self.node.ids_base);
            // One that has ended needs none.
            let _ = queue_to_process(host, signal, &payload);
        }
    }

    /// Lets a stopped tracee run on, untraced.
    pub(super) fn let_go(&mut self, host: u32, signal: u8) {
        if ptrace::resume(host, Resume::Detach, signal).is_ok() {
            drop(self.forget(host));
        } else if let Some(record) = self.tracees.get_mut(&host) {
            // It has been killed meanwhile. Its parent learns of that once its tracer has waited for it.
            record.is_unwanted = true;
        }
    }

    /// The same for one that runs, at its next stop.
    pub(super) fn let_go_soon(&mut self, host: u32) {
        if let Some(record) = self.tracees.get_mut(&host) {
            record.is_unwanted = true;
            // One that has ended needs no stop.
            let _ = ptrace::interrupt(host);
        }
    }

    /// After an exec by another than the first thread, whose numbers that one has now. The first has gone without a word.
    pub(super) fn take_over(&mut self, host: u32, before: u32) {
        let Some(old) = self.tracees.get(&before) else { return };
        let Some(hold) = self.node.tracing.hold_on(before) else { return };
        let (name, is_unwanted) = (old.name, old.is_unwanted);
        // First, so that a wait in between finds a tracee.
        if self.adopt_or_kill(host, hold, old.view.clone()).is_ok()
            && let Some(record) = self.tracees.get_mut(&host)
        {
            (record.former, record.is_unwanted) = (name.map(|(tid, _)| tid), is_unwanted);
        }
        drop(self.forget(before));
    }

    /// The kernel knows a tracee by its number no more.
    fn vanished(&mut self, host: u32, waiter: ThreadId) {
        // The waiter of one that was let go says so, too: somebody may have attached again since.
        let Some(record) = self.tracees.get(&host).filter(|it| it.waiter.is(waiter)) else {
            return;
        };
        match record.name.and_then(|(_, process)| self.node.look(|state| state.host_pid(process))) {
            Some(first) if first != host && first != REAPED => self.take_over(first, host),
            _ => drop(self.forget(host)),
        }
    }

    fn tracer_gone(&mut self, tracer: Pid) {
        for host in self.node.tracing.tracees_of(tracer) {
            let Some(record) = self.tracees.get_mut(&host) else { continue };
            if record.view.options & dunix_tracing::options::EXITKILL != 0 {
                crate::launch::kill(host);
                continue;
            }
            // One that is shown is let go now, another at its next stop.
            match record.view.shown() {
                Some(shown) => {
                    let signal = match shown.kind {
                        Kind::Signal { number } => number,
                        _ => record.view.undelivered(),
                    };
                    // One that has ended meanwhile needs none.
                    let _ = self.leave_call(host);
                    self.let_go(host, signal);
                }
                None => self.let_go_soon(host),
            }
        }
    }
}

/// A signal that was delivered, to be queued once more.
fn payload_of(info: &[u8; ptrace::SIGINFO_BYTES], ids_base: u32) -> (i32, Payload) {
    let word = |at: usize| i32::from_ne_bytes([info[at], info[at + 1], info[at + 2], info[at + 3]]);
    let (signal, code) = (word(0), word(8));
    let is_refused = code >= 0 || code == SI_TKILL;
    let long = |at: usize| {
        u64::from(word(at).cast_unsigned()) | u64::from(word(at + 4).cast_unsigned()) << 32
    };
    let payload = Payload {
        code: if is_refused { encode(code) } else { code },
        pid: word(16).cast_unsigned(),
        uid: word(20).cast_unsigned().saturating_add(ids_base),
        value: long(24),
        times: [long(32), long(40)],
    };
    (signal, payload)
}
