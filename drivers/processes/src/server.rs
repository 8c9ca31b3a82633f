//! The doorbell's thread: receives what guests and the keeper say and answers at once.
//!
//! One thread, the keeper's socket and one epoll: a bell for the other threads, boot sockets of
//! starting guests, and one seccomp listener for each tree of guests. Nothing here blocks: what has
//! to wait is answered later, from a task or by the table. Calls are handled by [`crate::standby`], where the thread may change.
//!
//! A guest waits for its answer, so this thread is to run on the processor that the guest leaves: to wake another one takes longer than
//! most answers. epoll(7) does not pass that wish of a listener on, poll(2) does; so the thread sleeps in the latter ([`Server::sleep`]).
//! The set tells of no calls at listeners that are polled beside it, and so need not be asked for those.
//!
//! A call of a host thread that no record names yet is kept for [`UNBOUND_WAIT`]: the parent's word
//! on a fork or the keeper's on a spawn may come after the child's first ring. But no thread waits longer than [`SIBLING_WAIT`] at a time for
//! another of its own process: if that one has stopped, the process has not until this one has too.

use crate::call::DoorbellCall;
use crate::node::{Node, exit_status, lock};
use crate::remote::Held;
use dunix_guest_abi::doorbell::{
    NR, OP_COMPLAIN, OP_FORK_CHILD, OP_FROM_HOST, OP_START, RING_ANEW,
};
use dunix_keeper::protocol::{
    ChildChange, MESSAGE_BYTES_MAX, RESOLVED, Report, Resolved, SET_UP_FAILED, SetUpFailure,
};
use dunix_linux::seccomp::Listener;
use dunix_linux::{Errno, scm};
use dunix_wire::processes::{CallOutcome, Rusage};
use rustix::event::{PollFd, PollFlags, epoll, poll};
use rustix::time::Timespec;
use std::collections::{BTreeMap, VecDeque};
use std::iter::once;
use std::ops::ControlFlow;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a call of an unknown host thread is kept, unless a parent or the keeper has yet to speak; then it answers `ESRCH`.
const UNBOUND_WAIT: Duration = Duration::from_secs(2);
/// How long it is kept while the caller's own process is making a thread; then he rings anew.
const SIBLING_WAIT: Duration = Duration::from_millis(20);
/// Most calls kept so; further ones answer `EAGAIN`.
const UNBOUND_MAX: usize = 4096;
/// Most bytes of a message on a boot socket: two paths.
const BOOT_BYTES_MAX: usize = 16 * 1024;
/// Most listeners that are polled beside the set. Each costs every sleep a little; further ones wake this thread on any processor.
const RECENT_MAX: usize = 4;
/// One that was heard no longer ago keeps its place: a change of places takes two system calls.
const RECENT_FOR: Duration = Duration::from_millis(10);

const BELL: u64 = 0;
const KEEPER: u64 = 1;
const SET: u64 = 2;
const FIRST_SOURCE: u64 = 3;

/// The thread's own state.
pub(crate) struct Server {
    node: Arc<Node>,
    epoll: OwnedFd,
    sources: BTreeMap<u64, Source>,
    next_source: u64,
    /// The listeners that are polled beside the set, and when each was heard last.
    recent: BTreeMap<u64, Instant>,
    unbound: Vec<(Patience, DoorbellCall)>,
    /// When young children are to be looked at.
    children_due: Option<Instant>,
    /// When a parent that waits for one is to be answered.
    parent_due: Option<Instant>,
    /// What the last sleep has found, and is not heard yet.
    events: VecDeque<(u64, epoll::EventFlags)>,
    /// Calls whose callers are known, and complaints. Nothing is heard before they are handled.
    known: VecDeque<DoorbellCall>,
    keeper_is_gone: bool,
}

/// What the doorbell's thread does next for a caller.
#[expect(clippy::large_enum_variant, reason = "there is one at a time")]
pub(crate) enum Work {
    New(DoorbellCall),
    /// His call on a descriptor has come to this.
    Answered(Held, CallOutcome),
}

/// How long a call is kept for a name.
#[derive(Clone, Copy)]
struct Patience {
    /// When it is looked at next.
    due: Instant,
    /// When it is given up, unless there is reason to go on.
    end: Instant,
}

enum Source {
    Listener(Arc<Listener>),
    /// The boot socket of a launch.
    Boot {
        launch: u64,
        socket: OwnedFd,
    },
}

impl AsFd for Source {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Source::Listener(listener) => listener.as_fd(),
            Source::Boot { socket, .. } => socket.as_fd(),
        }
    }
}

impl Server {
    pub(crate) fn new(node: Arc<Node>) -> Result<Server, Errno> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let flags = epoll::EventFlags::IN;
        epoll::add(&epoll, &node.bell, epoll::EventData::new_u64(BELL), flags)?;
        Ok(Server {
            node,
            epoll,
            sources: BTreeMap::new(),
            next_source: FIRST_SOURCE,
            recent: BTreeMap::new(),
            unbound: Vec::new(),
            children_due: None,
            parent_due: None,
            events: VecDeque::new(),
            known: VecDeque::new(),
            keeper_is_gone: false,
        })
    }

    /// Hears one event, or sleeps, or gives work to do. Breaks when the node shuts down and the keeper's socket is closed.
    pub(crate) fn step(&mut self) -> ControlFlow<(), Option<Work>> {
        if self.known.is_empty() {
            if self.keeper_is_gone && self.events.is_empty() {
                self.node.handle_keeper_gone();
                return ControlFlow::Break(());
            }
            if self.events.is_empty()
                && let Some((held, outcome)) = self.node.tend_held()
            {
                return ControlFlow::Continue(Some(Work::Answered(held, outcome)));
            }
            match self.serve_once() {
                Ok(()) | Err(Errno::INTR) => {}
                Err(error) => {
                    tracing::error!(node = %self.node.id, %error, "the doorbell cannot wait");
                    return ControlFlow::Break(());
                }
            }
        }
        ControlFlow::Continue(self.known.pop_front().map(Work::New))
    }

    fn serve_once(&mut self) -> Result<(), Errno> {
        match self.events.pop_front() {
            Some((SET, _)) => self.hear_set()?,
            Some((source, flags)) => self.handle_event(source, flags),
            None => {
                self.handle_deadlines();
                self.events = self.sleep()?.into();
            }
        }
        Ok(())
    }

    /// Waits until something is ready, or a deadline has come. The keeper is the first of what it returns: a caller may know of an end already.
    /// The set is the last: listeners change places when that is heard.
    fn sleep(&self) -> Result<Vec<(u64, epoll::EventFlags)>, Errno> {
        let listener = |number: &u64| Some((*number, self.sources.get(number)?.as_fd()));
        let (keeper, set) = ((KEEPER, self.node.keeper.as_fd()), (SET, self.epoll.as_fd()));
        let all = || once(keeper).chain(self.recent.keys().filter_map(listener)).chain([set]);
        let mut polled: Vec<_> =
            all().map(|(_, fd)| PollFd::from_borrowed_fd(fd, PollFlags::IN)).collect();
        let longest = self.until_next_deadline();
        self.node.brief_children.sleep(|| poll(&mut polled, Some(&longest)))?;
        let ready = all().zip(&polled).filter(|(_, it)| !it.revents().is_empty());
        Ok(ready.map(|((number, _), it)| (number, as_of_set(it.revents()))).collect())
    }

    fn hear_set(&mut self) -> Result<(), Errno> {
        let mut events: Vec<epoll::Event> = Vec::with_capacity(64);
        let room = rustix::buffer::spare_capacity(&mut events);
        epoll::wait(&self.epoll, room, Some(&Timespec::default()))?;
        self.events.extend(events.iter().map(|event| (event.data.u64(), event.flags)));
        Ok(())
    }

    fn note_recent(&mut self, listener: u64) {
        let now = Instant::now();
        if self.recent.contains_key(&listener)
            || self.make_room(now) && self.watch_in_set(listener, epoll::EventFlags::empty())
        {
            self.recent.insert(listener, now);
        }
    }

    /// Whether there is a place among the recent listeners, if need be that of one which has fallen silent.
    fn make_room(&mut self, now: Instant) -> bool {
        if self.recent.len() >= RECENT_MAX
            && let Some((&silent, _)) = self.recent.iter().find(|(_, at)| now - **at > RECENT_FOR)
            && self.watch_in_set(silent, epoll::EventFlags::IN)
        {
            self.recent.remove(&silent);
        }
        self.recent.len() < RECENT_MAX
    }

    /// Changes what the set tells of a source; false if that stays as it is.
    fn watch_in_set(&self, number: u64, flags: epoll::EventFlags) -> bool {
        let data = epoll::EventData::new_u64(number);
        let source = self.sources.get(&number);
        source.is_some_and(|source| epoll::modify(&self.epoll, source, data, flags).is_ok())
    }

    fn handle_event(&mut self, source: u64, flags: epoll::EventFlags) {
        match source {
            BELL => self.take_arrivals(),
            KEEPER => self.hear_keeper(),
            _ => match self.sources.get(&source) {
                Some(Source::Listener(listener)) => {
                    let listener = listener.clone();
                    self.hear_listener(source, &listener, flags);
                }
                Some(Source::Boot { .. }) => self.hear_boot(source),
                None => {}
            },
        }
    }

    // Sources.

    fn take_arrivals(&mut self) {
        let mut drained = [0; 8];
        let _ = rustix::io::read(&self.node.bell, &mut drained);
        let arrivals = std::mem::take(&mut *lock(&self.node.arrivals));
        for (launch, socket) in arrivals {
            self.add(Source::Boot { launch, socket });
        }
    }

    fn add(&mut self, source: Source) {
        let number = self.next_source;
        self.next_source += 1;
        let data = epoll::EventData::new_u64(number);
        match epoll::add(&self.epoll, &source, data, epoll::EventFlags::IN) {
            Ok(()) => drop(self.sources.insert(number, source)),
            Err(error) => {
                tracing::error!(%error, "a guest's socket cannot be watched");
                if let Source::Boot { launch, .. } = source {
                    self.node.launch_lost(launch);
                }
            }
        }
    }

    /// Closing the descriptor takes it out of the epoll set.
    fn remove(&mut self, number: u64) -> Option<Source> {
        let source = self.sources.remove(&number)?;
        self.recent.remove(&number);
        let _ = epoll::delete(&self.epoll, &source);
        Some(source)
    }

    // The doorbell.

    fn hear_listener(&mut self, source: u64, listener: &Arc<Listener>, flags: epoll::EventFlags) {
        if !flags.contains(epoll::EventFlags::IN) {
            // A signal in the middle of the look shows as an error; only this is for good: the
            // last guest under this filter has gone.
            if flags.contains(epoll::EventFlags::HUP) {
                self.remove(source);
            }
            return;
        }
        self.note_recent(source);
        match listener.receive() {
            Ok(notification) if i64::from(notification.nr) == NR.cast_signed() => {
                let call = DoorbellCall::new(&self.node, listener.clone(), notification);
                self.node.counts.count_call(call.op());
                self.hear_call(call);
            }
            Ok(notification) => {
                DoorbellCall::new(&self.node, listener.clone(), notification).refuse(Errno::NOSYS);
            }
            // The caller died between the event and the receipt.
            Err(Errno::NOENT | Errno::INTR) => {}
            Err(error) => {
                tracing::debug!(%error, "a listener is gone");
                self.remove(source);
            }
        }
    }

    fn hear_call(&mut self, mut call: DoorbellCall) {
        let caller = self.node.identify(call.host_tid());
        if call.op() == OP_FORK_CHILD {
            if let Err(call) = self.node.try_fork_child(call) {
                self.keep_unbound(call);
            } else {
                self.retry_unbound();
            }
            return;
        }
        match caller {
            Some(_) if self.node.awaits_name(&call) => self.keep_unbound(call),
            Some(caller) => {
                call.set_caller(caller);
                self.known.push_back(call);
            }
            // An arrival that fails never gets a name.
            None if call.op() == OP_COMPLAIN => self.known.push_back(call),
            None => {
                if let Err(call) = self.node.try_arrival_call(call) {
                    self.keep_unbound(call);
                }
            }
        }
    }

    fn keep_unbound(&mut self, call: DoorbellCall) {
        if self.unbound.len() >= UNBOUND_MAX {
            call.refuse(Errno::AGAIN);
            return;
        }
        let now = Instant::now();
        self.unbound.push((Patience { due: now + SIBLING_WAIT, end: now + UNBOUND_WAIT }, call));
    }

    /// Something was bound: some of the calls kept may have an owner now.
    pub(crate) fn retry_unbound(&mut self) {
        for (patience, mut call) in std::mem::take(&mut self.unbound) {
            if call.op() == OP_FORK_CHILD {
                if let Err(call) = self.node.try_fork_child(call) {
                    self.unbound.push((patience, call));
                }
                continue;
            }
            match self.node.look(|state| state.caller_with_errand(call.host_tid())) {
                // The number is another's by now.
                Some(_) if !call.is_pending() => {}
                Some(_) if self.node.awaits_name(&call) => self.unbound.push((patience, call)),
                Some(caller) => {
                    call.set_caller(caller);
                    self.known.push_back(call);
                }
                None => {
                    if let Err(call) = self.node.try_arrival_call(call) {
                        self.unbound.push((patience, call));
                    }
                }
            }
        }
    }

    // Boot sockets.

    fn hear_boot(&mut self, source: u64) {
        let Some(Source::Boot { launch, socket }) = self.sources.get(&source) else { return };
        let launch = *launch;
        let mut body = vec![0; BOOT_BYTES_MAX];
        let (length, fds) = match scm::receive(socket.as_fd(), &mut body, false) {
            // Who has not read what waited for him is said to have reset it, once, before his last words.
            Err(Errno::AGAIN | Errno::CONNRESET) => return,
            Ok(message) => message,
            Err(_) => (0, Vec::new()),
        };
        let listener = fds.into_iter().next();
        match (body.get(..length).unwrap_or(&[]), listener) {
            ([], _) => {
                self.remove(source);
                self.node.launch_lost(launch);
            }
            ([RESOLVED, rest @ ..], None) => match postcard::from_bytes_exact::<Resolved>(rest) {
                Ok(resolved) => {
                    self.node.launch_resolved(launch, resolved);
                    self.retry_unbound();
                }
                Err(_) => self.node.launch_failed(launch, None),
            },
            ([SET_UP_FAILED, rest @ ..], None) => {
                let failure = postcard::from_bytes_exact::<SetUpFailure>(rest).ok();
                self.node.launch_failed(launch, failure);
            }
            (_, Some(listener)) => {
                self.remove(source);
                self.add_listener(listener);
            }
            (words, None) => tracing::error!(launch, "a process says: {}", words.escape_ascii()),
        }
    }

    fn add_listener(&mut self, fd: OwnedFd) {
        match Listener::try_from_fd(fd) {
            Ok(listener) => {
                listener.try_wake_on_same_cpu();
                self.add(Source::Listener(Arc::new(listener)));
            }
            Err(error) => tracing::warn!(%error, "a guest sent no seccomp listener"),
        }
    }

    // The keeper.

    fn hear_keeper(&mut self) {
        while self.known.is_empty() {
            let mut body = [0; MESSAGE_BYTES_MAX];
            match scm::receive(self.node.keeper.as_fd(), &mut body, false) {
                Err(Errno::AGAIN) => return,
                Ok((length, _)) if length > 0 => {
                    match postcard::from_bytes_exact(&body[..length]) {
                        Ok(report) => self.handle_report(report),
                        Err(error) => tracing::error!(%error, "the keeper is not understood"),
                    }
                }
                _ => {
                    self.keeper_is_gone = true;
                    return;
                }
            }
        }
        self.events.push_front((KEEPER, epoll::EventFlags::IN));
    }

    fn handle_report(&mut self, report: Report) {
        match report {
            Report::Spawned { token, pid } => {
                self.node.launch_spawned(token, pid);
                self.retry_unbound();
            }
            Report::Refused { token, errno } => {
                self.node.launch_refused(token, Errno::from_raw_os_error(errno));
            }
            Report::Changed { pid, uid, change, usage } => {
                self.note_user(pid, uid);
                let waiting = self.node.take_held_parent(pid);
                self.handle_change(pid, change, usage);
                // The number of one that has been killed may be another's.
                self.known.extend(waiting.filter(DoorbellCall::is_pending));
                // A child may have been found whose parent has ended or stopped.
                if !self.unbound.is_empty() {
                    self.retry_unbound();
                }
            }
        }
    }

    /// A parent is told who its child is when that ends or stops, not who it was when it executed.
    fn note_user(&self, host_pid: u32, host_uid: u32) {
        let Some(uid) = host_uid.checked_sub(self.node.ids_base) else { return };
        self.node.with(|state, _| {
            if let Some(pid) = state.table.from_host(host_pid) {
                state.table.set_real_user(pid, uid);
            }
        });
    }

    fn handle_change(&mut self, host_pid: u32, change: ChildChange, usage: [u64; 18]) {
        if matches!(change, ChildChange::Stopped(_))
            && let Some(pid) = self.node.look(|state| state.table.from_host(host_pid))
        {
            // Before anybody hears of it: who is stopped reads nothing. Its shim asks anew when it goes on.
            self.node.cancel_calls(self.node.look(|state| state.waiting_calls(pid)));
            self.node.name_children_of_stopped(pid);
        }
        match exit_status(change) {
            Some(status) => self.node.host_ended(host_pid, status, Rusage(usage)),
            None => self.node.with(|state, now| state.host_stopped(now, host_pid, change)),
        }
    }

    // Time.

    fn until_next_deadline(&self) -> Timespec {
        /// Longest sleep, so that a missed wake is a delay and not a hang.
        const IDLE: Duration = Duration::from_secs(5);
        let table = self.node.with(|state, now| {
            state.next_look = state.next_deadline().map_or(now + IDLE, |at| at.min(now + IDLE));
            state.next_look.saturating_sub(now)
        });
        let dues = [self.children_due, self.parent_due, self.node.held_calls.next_deadline()];
        let others = self.unbound.iter().map(|(it, _)| it.due).chain(dues.into_iter().flatten());
        let waits = others.map(|at| at.saturating_duration_since(Instant::now()));
        let wait = waits.fold(table, Duration::min);
        Timespec {
            tv_sec: i64::try_from(wait.as_secs()).unwrap_or(5),
            tv_nsec: i64::from(wait.subsec_nanos()),
        }
    }

    /// Whether a caller's parent, or the keeper, may yet say who it is: it may be slow, or have been stopped. Its end settles that.
    fn may_be_named(&self, call: &DoorbellCall) -> bool {
        let awaits_shell = !lock(&self.node.spawning).is_empty();
        call.is_pending()
            && self.node.look(|state| match (call.op(), call.pid_arg(1)) {
                (OP_FORK_CHILD, pid) => {
                    state.all_unnamed().any(|(child, _)| pid == Ok(Some(child)))
                }
                (OP_START, _) if awaits_shell || !state.launches.is_empty() => true,
                _ => state.awaits_word(),
            })
    }

    fn handle_deadlines(&mut self) {
        self.node.with(|state, now| {
            if state.table.next_deadline().is_some_and(|at| at <= now) {
                state.table.handle_timeout(now);
            }
        });
        self.node.advance_moves_in_time();
        self.children_due = self.node.nursery.tend(&self.node);
        let now = Instant::now();
        self.parent_due = self.node.brief_children.release_overdue(now);
        if self.unbound.iter().any(|(patience, _)| patience.due <= now) {
            for (patience, call) in std::mem::take(&mut self.unbound) {
                self.review_unbound(now, patience, call);
            }
        }
    }

    /// Answers a call that has been kept for long enough, or keeps it further.
    fn review_unbound(&mut self, now: Instant, patience: Patience, call: DoorbellCall) {
        let until = |end| Patience { due: end, end };
        if patience.due > now {
            self.unbound.push((patience, call));
        } else if self.node.is_beside_maker(call.host_tid()) {
            call.answer(RING_ANEW);
        } else if patience.end > now {
            self.unbound.push((until(patience.end), call));
        } else if call.op() == OP_FROM_HOST {
            // It is nobody's name.
            call.answer(0);
        } else if self.may_be_named(&call) {
            self.unbound.push((until(now + UNBOUND_WAIT), call));
        } else if call.op() == OP_FORK_CHILD {
            call.end_caller();
        } else {
            call.refuse(Errno::SRCH);
        }
    }
}

/// What matters of poll(2)'s findings, as epoll(7) would tell it.
fn as_of_set(found: PollFlags) -> epoll::EventFlags {
    let mut flags = epoll::EventFlags::empty();
    flags.set(epoll::EventFlags::IN, found.contains(PollFlags::IN));
    flags.set(epoll::EventFlags::HUP, found.contains(PollFlags::HUP));
    flags
}
