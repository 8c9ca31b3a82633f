//! `OP_REMOTE*`: a process here calls on what it has elsewhere.
//!
//! ```text
//! new call -> held --answer from the home--> answered
//!                `--late--> in flight (a ticket) --answer from the home--> done -> taken by the next OP_REMOTE
//!                               `--OP_REMOTE_CANCEL--> cancelled at the home, its answer follows
//! ```
//! Who calls on a descriptor [waits in his ring](super::held) for a moment, as most homes answer at once. Whoever rings with a ticket in flight gets
//! `EAGAIN` and waits on his slot, where signals and moves find him. A call whose outcome
//! is given has its ticket set to 0, so that an `EAGAIN` of the object itself is told apart.

use super::arguments::{self, FCNTL, OPENAT};
use super::held::{Coming, Held};
use super::request::{Turn, act_on_name};
use crate::call::{Caller, DoorbellCall};
use crate::node::{Node, State};
use crate::remote::home::execute::failed;
use crate::remote::image::fdinfo;
use crate::remote::{Mirror, Passed, RemoteFd};
use dunix_guest_abi::doorbell::{
    ACCEPTED_RELAYED, BIND_SHARED, CONNECT_NAMED, CONNECTED_ITSELF, LOADED, MEMORY_LIST,
    MEMORY_LOOK, MEMORY_OPEN, OPENED_REMOTE, REMOTE_FDS, REMOTE_NOT, REMOTE_UNLOADED, RemoteCall,
    SEND_NAMED, TERMINAL_LIST, TERMINAL_LOOK, TERMINAL_MADE, TERMINAL_OPEN, WATCH_LOOK,
};
use dunix_ids::{NodeId, ObjectId, Pid};
use dunix_linux::{Errno, Result};
use dunix_transport::{FOREVER, PATIENCE};
use dunix_wire::Topic;
use dunix_wire::processes::image::{DATAGRAM_BYTES_MAX, RemoteKind};
use dunix_wire::processes::{
    CallArguments, CallContext, CallExtra, CallOutcome, CallerJob, ProcessesAnswer, ProcessesCall,
    ProcessesMessage, RemoteCallRequest,
};
use rustix::fs::OFlags;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::sync::oneshot;

/// Most calls of one node in flight; at the limit a new one answers `ENOMEM`.
const IN_FLIGHT_MAX: usize = 65536;

/// A call of a process here.
#[derive(Debug)]
pub(crate) struct InFlight {
    home: NodeId,
    outcome: Option<CallOutcome>,
    /// Descriptors that came with it.
    passed: Vec<Passed>,
}

/// What a call has come to that may give its caller another socket: the node of that, the outcome, and the socket if it is of this node.
pub(crate) type Exchanged = (NodeId, CallOutcome, Vec<Passed>);

/// What a ring is told.
enum Answer {
    Now(i64),
    /// The call has begun, and its outcome is the answer.
    Begin(Box<Beginning>),
}

/// A call on a descriptor, with the descriptors that it sends.
struct Beginning {
    pid: Pid,
    tid: Pid,
    asked: RemoteCall,
    fd: RemoteFd,
    job: CallerJob,
    call: CallArguments,
    context: Option<Box<CallContext>>,
    host_pid: u32,
    sent: Vec<i32>,
}

impl Node {
    pub(crate) fn handle_remote(self: &Arc<Node>, call: DoorbellCall) {
        match self.remote_call(&call) {
            Ok(Answer::Now(value)) => call.answer(value),
            Ok(Answer::Begin(beginning)) => self.begin(call, *beginning),
            Err(errno) => call.refuse(errno),
        }
    }

    fn remote_call(self: &Arc<Node>, call: &DoorbellCall) -> Result<Answer> {
        let (caller, at) = (call.caller()?, call.arg(1));
        let Caller { pid, tid, host_pid, host_tid } = caller;
        let asked: RemoteCall = call.memory_at_once().read_plain(at)?;
        let turn = match self.turn(caller, &call.memory().watched(), &asked) {
            Err(Errno::FAULT) if asked.marks & LOADED == 0 => {
                return Ok(Answer::Now(REMOTE_UNLOADED));
            }
            turn => turn?,
        };
        // Where pages were lost, what was read may be zeros. It is being killed.
        if self.look(|state| state.lacks_lost_pages(pid)) {
            return Err(Errno::SRCH);
        }
        let ticket = match turn {
            Turn::NotYet => return Err(Errno::AGAIN),
            Turn::Local => return Ok(Answer::Now(REMOTE_NOT)),
            Turn::Ended(outcome) => return Ok(Answer::Now(outcome)),
            Turn::Done(home, outcome, passed) => {
                return self.give(call, &asked, home, outcome, passed).map(Answer::Now);
            }
            Turn::Open(number, flags) => self.begin_open(caller, number, flags)?,
            Turn::Connect(address, own_name) => {
                self.begin_connect(caller, &asked, &address, own_name)?
            }
            Turn::Bind(address) => self.begin_bind(caller, asked.fd, address)?,
            Turn::Send(letter) => self.begin_letter(caller, *letter)?,
            Turn::Name(named) => self.begin_named(caller, named)?,
            Turn::List(folder, after, room) => self.begin_listing(pid, folder, after, room)?,
            Turn::Number => self.begin_numbering(caller, asked.fd)?,
            Turn::Terminal(number, flags) => self.begin_named_terminal(caller, number, flags)?,
            Turn::Go(wanted) => self.begin_going((pid, tid), wanted)?,
            Turn::Unprotect(range) => self.begin_unprotecting(caller, range)?,
            Turn::Ask(question) => self.begin_telling(pid, question)?,
            Turn::Member(set, fd) => self.begin_own(pid, |node, _| async move {
                // Whoever holds the set's lock may be waiting for a page.
                let look = node.runtime.spawn_blocking(move || fdinfo::event_in(host_tid, set, fd));
                let data = look.await.unwrap_or(Err(Errno::IO))?;
                Ok(CallOutcome { data, ..CallOutcome::default() })
            })?,
            Turn::Map(fd, wish) => self.begin_mapping(pid, fd, wish)?,
            Turn::Spread(file, call) => {
                self.begin_own(pid, |node, cancelled| node.on_spread(file, call, cancelled))?
            }
            Turn::Begin(fd, job, call, context, sent) => {
                let begun = Beginning { pid, tid, asked, fd, job, call, context, host_pid, sent };
                return Ok(Answer::Begin(begun.into()));
            }
        };
        call.memory().write(at, &ticket.to_ne_bytes())?;
        Err(Errno::AGAIN)
    }

    /// Lets the home make a call, whose caller waits in his ring for now; unless its descriptor may get a [relay](crate::remote::relays::promotion) first.
    fn begin(self: &Arc<Node>, ring: DoorbellCall, beginning: Beginning) {
        let Beginning { pid, tid, asked, fd, job, call, context, host_pid, sent } = beginning;
        let home = fd.object.home;
        // The home cannot give up a call before it has it, and descriptors take their time to be described.
        let first = if sent.is_empty() { home } else { self.id };
        let reads_far_pipe = home != self.id
            && fd.what == RemoteKind::Pipe
            && matches!(call, CallArguments::Read { .. });
        let (begun, outputs) = self.with(|state, _| {
            let is_due = home != self.id && state.is_relay_due(pid, &asked, fd);
            let outputs = if reads_far_pipe { state.outputs_at(pid, home) } else { None };
            ((!is_due).then(|| state.begin_call(pid, first)), outputs)
        });
        let context =
            context.or_else(|| Some(CallContext::Beside(outputs.as_ref()?.pipes()).into()));
        let ticket = match begun {
            Some(Ok(ticket)) => ticket,
            Some(Err(errno)) => return ring.refuse(errno),
            None => return self.ask_for_relay(ring, asked.fd),
        };
        let request =
            RemoteCallRequest { ticket, object: fd.object.serial, pid, tid, job, call, context };
        let coming: Coming = if !sent.is_empty() {
            let (node, cancelled) = (self.clone(), self.homes.begin_call(self.id, ticket));
            outcome_of_task(self.spawn_errand(pid, async move {
                let sent = (host_pid, sent);
                let outcome = node.send_descriptors(home, request, sent, &cancelled).await;
                node.homes.end_call(node.id, ticket);
                outcome
            }))
        } else if home == self.id {
            // Not by the mesh: the word that gives it up would overtake it.
            let (done, outcome) = oneshot::channel();
            self.begin_to_execute(home, request, |outcome| drop(done.send(outcome)));
            outcome_of_task(outcome)
        } else {
            // The calls of one process go out in the order in which it makes them. One on a terminal may wait for its user for ever.
            let outcome = self.send_home(home, request, FOREVER);
            match outputs {
                Some(outputs) => Box::pin(self.clone().heed_unread(outputs, outcome)),
                None => Box::pin(outcome),
            }
        };
        self.hold(Held { ring, asked, pid, home, ticket }, coming);
    }

    /// Sends a call to its home; it is under way when this returns. `EIO` if that does not answer.
    pub(crate) fn send_home(
        &self,
        home: NodeId,
        request: RemoteCallRequest,
        within: Duration,
    ) -> impl Future<Output = CallOutcome> + use<> {
        let answer = self.mesh.as_ref().map(|mesh| {
            let body = dunix_wire::encode(&ProcessesCall::Remote(request));
            mesh.call(home, Topic::Processes, body, within)
        });
        let mirrors = self.mirrors.clone();
        async move {
            match answer {
                Some(answer) => mirrors.hear(home, outcome_of(answer.await.ok().as_deref())),
                None => outcome_of(None),
            }
        }
    }

    /// Answers a ring with what its call has come to in time.
    pub(crate) fn answer_held(self: &Arc<Node>, held: Held, outcome: CallOutcome) {
        let Held { ring, asked, pid, home, ticket } = held;
        let (_span, outcome) = (ring.enter_again(), self.mirrors.hear(home, outcome));
        if self.with(|state, _| state.in_flight.remove(&(pid, ticket))).is_none() {
            // Its caller has ended meanwhile.
            return self.settle_call(pid, home, ticket, outcome, Vec::new());
        }
        let result = self.give(&ring, &asked, home, outcome, Vec::new());
        ring.conclude(result);
    }

    /// Begins a call that this node itself sees to; its ticket. `work` is made of this node and of who is notified if the caller gives it up.
    pub(crate) fn begin_own<W>(
        self: &Arc<Node>,
        pid: Pid,
        work: impl FnOnce(Arc<Node>, Arc<Notify>) -> W,
    ) -> Result<u64>
    where
        W: Future<Output = Result<CallOutcome>> + Send + 'static,
    {
        self.begin_exchange(pid, |node, _, cancelled| {
            let (own, work) = (node.id, work(node, cancelled));
            async move { Ok((own, work.await?, Vec::new())) }
        })
    }

    /// The same for a call whose outcome may be another node's; `work` is made of the ticket, too.
    pub(crate) fn begin_exchange<W>(
        self: &Arc<Node>,
        pid: Pid,
        work: impl FnOnce(Arc<Node>, u64, Arc<Notify>) -> W,
    ) -> Result<u64>
    where
        W: Future<Output = Result<Exchanged>> + Send + 'static,
    {
        let ticket = self.with(|state, _| state.begin_call(pid, self.id))?;
        let cancelled = self.homes.begin_call(self.id, ticket);
        let (node, work) = (self.clone(), work(self.clone(), ticket, cancelled));
        self.spawn_errand(pid, async move {
            let (home, outcome, passed) =
                work.await.unwrap_or_else(|errno| (node.id, failed(errno), Vec::new()));
            node.homes.end_call(node.id, ticket);
            node.settle_call(pid, home, ticket, outcome, passed);
        });
        Ok(ticket)
    }

    /// Has a call that waits for nothing run at an object's home, as [`Node::send_home`].
    pub(crate) fn run_at_home(
        &self,
        caller: (Pid, CallerJob),
        object: ObjectId,
        call: CallArguments,
    ) -> impl Future<Output = CallOutcome> + use<> {
        self.send_home(object.home, self.own_request(caller, object.serial, call), PATIENCE)
    }

    /// A call that this daemon makes for a process. It has a ticket of its own, since this node may be the home.
    pub(crate) fn own_request(
        &self,
        (pid, job): (Pid, CallerJob),
        object: u64,
        call: CallArguments,
    ) -> RemoteCallRequest {
        let ticket = self.with(|state, _| state.fresh_number());
        RemoteCallRequest { ticket, object, pid, tid: pid, job, call, context: None }
    }

    /// Has a call run at its home, where it is given up if `cancelled` is notified. `EIO` if that does not answer.
    pub(crate) async fn call_home(
        &self,
        home: NodeId,
        request: RemoteCallRequest,
        cancelled: &Notify,
    ) -> CallOutcome {
        let Some(mesh) = &self.mesh else { return outcome_of(None) };
        let at = (home, request.ticket);
        self.call_until(mesh, at, &ProcessesCall::Remote(request), cancelled).await
    }

    /// The status flags of the description behind a descriptor of a process here.
    pub(crate) async fn flags_at_home(&self, pid: Pid, object: ObjectId) -> Result<u32> {
        const F_GETFL: u64 = 3;
        let job = self.look(|state| state.job_of(pid)).ok_or(Errno::SRCH)?;
        let (arguments, input) = ([F_GETFL, 0, 0, 0, 0], Vec::new());
        let call = CallArguments::Plain { number: FCNTL, arguments, input };
        let outcome = self.run_at_home((pid, job), object, call).await;
        u32::try_from(outcome.value).map_err(|_| Errno::IO)
    }

    /// Whether another node's object can be read, as `POLL*` bits.
    pub(crate) async fn ready_at_home(&self, pid: Pid, object: ObjectId) -> Result<u16> {
        let job = self.look(|state| state.job_of(pid)).ok_or(Errno::SRCH)?;
        let call = CallArguments::Poll { events: rustix::event::PollFlags::IN.bits() };
        let outcome = self.run_at_home((pid, job), object, call).await;
        u16::try_from(outcome.value).map_err(|_| Errno::IO)
    }

    /// Sends a message with descriptors of a process here.
    pub(crate) async fn send_descriptors(
        self: &Arc<Node>,
        home: NodeId,
        mut request: RemoteCallRequest,
        (host_pid, sent): (u32, Vec<i32>),
        cancelled: &Notify,
    ) -> CallOutcome {
        let mut offer = match self.describe_sent(home, request.pid, host_pid, sent).await {
            Ok(offer) => offer,
            Err(errno) => return failed(errno),
        };
        if let CallArguments::Send { descriptors, .. } = &mut request.call {
            *descriptors = std::mem::take(&mut offer.descriptors);
        }
        let outcome = self.call_home(home, request, cancelled).await;
        if outcome.extra == CallExtra::Taken {
            offer.was_taken();
        }
        outcome
    }

    /// Keeps what a call came to until its caller asks. What the home says besides is heard: what has become ready, and descriptors.
    pub(crate) async fn conclude_call(
        self: &Arc<Node>,
        pid: Pid,
        home: NodeId,
        ticket: u64,
        outcome: CallOutcome,
    ) {
        let mut outcome = self.mirrors.hear(home, outcome);
        let mut passed = Vec::new();
        if let CallExtra::Message { descriptors, flags, .. } = &mut outcome.extra
            && !descriptors.is_empty()
        {
            match self.admit(std::mem::take(descriptors)).await {
                Ok(admitted) => passed = admitted,
                Err(error) => {
                    self.note(pid, format!("lost descriptors of a message: {error}"));
                    *flags |= arguments::CONTROL_TRUNCATED;
                }
            }
        }
        self.settle_call(pid, home, ticket, outcome, passed);
    }

    /// The same with what came with the outcome.
    pub(super) fn settle_call(
        &self,
        pid: Pid,
        home: NodeId,
        ticket: u64,
        outcome: CallOutcome,
        passed: Vec<Passed>,
    ) {
        let made = match outcome.extra {
            CallExtra::Accepted { object, .. } | CallExtra::Opened { object, .. } => Some(object),
            _ => None,
        };
        let is_awaited = self.with(|state, _| {
            let Some(call) = state.in_flight.get_mut(&(pid, ticket)) else { return false };
            call.home = home;
            call.outcome = Some(outcome);
            call.passed = passed;
            true
        });
        if let Some(object) = made.filter(|_| !is_awaited) {
            // Its caller has ended meanwhile.
            self.tell(home, &ProcessesMessage::RemoteClosed { object, pid, times: 1 });
        }
        self.wake(pid);
    }

    pub(crate) fn handle_remote_cancel(self: &Arc<Node>, call: DoorbellCall) {
        let result = self.remote_cancel(&call);
        call.conclude(result);
    }

    /// Gives a call up. If it took effect after all its result is the answer; while the home's word
    /// is outstanding the answer is `EAGAIN`, and the shim asks again.
    fn remote_cancel(self: &Arc<Node>, call: &DoorbellCall) -> Result<i64> {
        let (pid, memory, at) = (call.caller()?.pid, call.memory_at_once(), call.arg(1));
        let asked: RemoteCall = memory.read_plain(at)?;
        match self.with(|state, _| state.outcome(pid, asked.ticket))? {
            Turn::Done(home, outcome, passed) => self.give(call, &asked, home, outcome, passed),
            _ => {
                let home =
                    self.look(|state| state.in_flight.get(&(pid, asked.ticket)).map(|c| c.home));
                let message = ProcessesMessage::CancelRemoteCall { ticket: asked.ticket };
                self.tell(home.ok_or(Errno::INTR)?, &message);
                Err(Errno::AGAIN)
            }
        }
    }

    /// Gives the guest the outcome: its data where the call wanted it, then the ticket's end.
    fn give(
        self: &Arc<Node>,
        call: &DoorbellCall,
        asked: &RemoteCall,
        home: NodeId,
        mut outcome: CallOutcome,
        passed: Vec<Passed>,
    ) -> Result<i64> {
        let memory = call.memory().watched();
        memory.write(call.arg(1), &0_u64.to_ne_bytes())?;
        if outcome.value < 0 {
            return Ok(outcome.value);
        }
        if asked.nr == CONNECT_NAMED && outcome.value == CONNECTED_ITSELF {
            return Ok(outcome.value);
        }
        if matches!(asked.nr, CONNECT_NAMED | BIND_SHARED | TERMINAL_MADE) {
            return self.give_instead(call, asked.fd, home, &outcome.extra, &passed);
        }
        match arguments::scatter(&memory, asked, &outcome.data) {
            Err(Errno::FAULT) if asked.marks & LOADED == 0 => {
                return self.keep_until_loaded(call, (home, outcome, passed));
            }
            scattered => scattered?,
        }
        if !passed.is_empty() {
            let room = arguments::descriptors_room(&memory, asked, &outcome.extra)?;
            let count = passed.len();
            let numbers = self.give_passed(call, passed, room);
            if let CallExtra::Message { control, flags, .. } = &mut outcome.extra {
                arguments::add_descriptors(control, &numbers);
                *flags |= if numbers.len() < count { arguments::CONTROL_TRUNCATED } else { 0 };
            }
        }
        if let (OPENAT, CallExtra::Opened { object, ready, .. }) = (asked.nr, &outcome.extra) {
            let object = (ObjectId { home, serial: *object }, RemoteKind::Pipe);
            return self.exchange_object(call, asked.fd, object, asked.args[0], *ready);
        }
        if let (MEMORY_OPEN, CallExtra::Opened { object, ready, .. }) = (asked.nr, &outcome.extra) {
            let object = ObjectId { home, serial: *object };
            return self.give_object(call, object, RemoteKind::File, *ready);
        }
        if matches!(
            asked.nr,
            MEMORY_LIST | MEMORY_LOOK | TERMINAL_LIST | TERMINAL_LOOK | WATCH_LOOK
        ) {
            return memory.write(asked.args[2], &outcome.data).map(|()| outcome.value);
        }
        if act_on_name(asked).is_some() || asked.nr == SEND_NAMED {
            return Ok(outcome.value);
        }
        if asked.nr != TERMINAL_OPEN {
            arguments::write(&memory, asked, &outcome.data, &outcome.extra)?;
        }
        match outcome.extra {
            // The listener has followed its process here.
            CallExtra::Accepted { object, .. } if home == self.id => {
                let given = self.homes.get(object).map(|it| call.add_fd(it.original.as_fd()));
                self.homes.release(object, home, 1);
                Ok(i64::from(given.ok_or(Errno::CONNABORTED)??) | ACCEPTED_RELAYED.cast_signed())
            }
            CallExtra::Accepted { object, image: Some(image), .. } => {
                let object = ObjectId { home, serial: object };
                let number = self.give_relayed(call, object, *image)?;
                Ok(i64::from(number) | ACCEPTED_RELAYED.cast_signed())
            }
            CallExtra::Accepted { object, ready, .. } => {
                let object = ObjectId { home, serial: object };
                self.give_object(call, object, RemoteKind::Socket, ready)
            }
            CallExtra::Opened { object, pts, ready } => {
                let object = ObjectId { home, serial: object };
                self.give_object(call, object, RemoteKind::Terminal { pts }, ready)
            }
            _ => Ok(outcome.value),
        }
    }

    /// Keeps what a read has brought under a new ticket, while the caller loads his buffers.
    fn keep_until_loaded(
        &self,
        call: &DoorbellCall,
        (home, outcome, passed): Exchanged,
    ) -> Result<i64> {
        let pid = call.caller()?.pid;
        let ticket = self.with(|state, _| {
            // It takes the place of the call that has brought it, so it is never refused.
            let ticket = state.fresh_number();
            state
                .in_flight
                .insert((pid, ticket), InFlight { home, outcome: Some(outcome), passed });
            ticket
        });
        if let Err(errno) = call.memory().write(call.arg(1), &ticket.to_ne_bytes()) {
            // His calls may have been forgotten already.
            self.with(|state, _| state.in_flight.remove(&(pid, ticket)));
            return Err(errno);
        }
        Ok(REMOTE_UNLOADED)
    }

    /// An object that a home has made for the caller becomes its descriptor, `O_CLOEXEC`.
    fn give_object(
        &self,
        call: &DoorbellCall,
        object: ObjectId,
        what: RemoteKind,
        ready: u16,
    ) -> Result<i64> {
        let given = self.mirrors.of(object, what, OFlags::RDWR.bits(), ready);
        let placed = given.and_then(|mirror| {
            let placeholder = match &mirror {
                Some(mirror) => mirror.duplicate()?,
                None => super::passing::nothing()?,
            };
            Ok((call.add_fd(placeholder.as_fd())?, mirror))
        });
        self.note_object(call, object, what, placed)
    }

    /// Gives the caller a socket, or a master, in the place of its own: 1 if it is of this node, else 0.
    fn give_instead(
        &self,
        call: &DoorbellCall,
        number: i32,
        home: NodeId,
        extra: &CallExtra,
        passed: &[Passed],
    ) -> Result<i64> {
        let pid = call.caller()?.pid;
        match (extra, passed) {
            (CallExtra::Accepted { object, ready, .. }, _) => {
                let object = (ObjectId { home, serial: *object }, RemoteKind::Socket);
                let flags = u64::from(OFlags::RDWR.bits());
                self.exchange_object(call, number, object, flags, *ready)?;
                Ok(0)
            }
            (_, [socket]) => {
                call.set_fd(socket.fd(), number)?;
                drop(self.close_remote(pid, &[number]));
                Ok(1)
            }
            _ => Err(Errno::PROTO),
        }
    }

    /// The same, opened with these flags, in the place of the caller's descriptor `number`, without
    /// `O_CLOEXEC`.
    fn exchange_object(
        &self,
        call: &DoorbellCall,
        number: i32,
        (object, what): (ObjectId, RemoteKind),
        flags: u64,
        ready: u16,
    ) -> Result<i64> {
        let access = u32::try_from(flags & u64::from(OFlags::RWMODE.bits())).unwrap_or(0);
        let given = self.mirrors.of(object, what, access, ready);
        let placed = given.and_then(|mirror| {
            let mirror = mirror.ok_or(Errno::PROTO)?;
            if number < REMOTE_FDS {
                call.set_fd(mirror.duplicate()?.as_fd(), number)?;
            }
            Ok((number, Some(mirror)))
        });
        if placed.is_ok() {
            drop(self.close_remote(call.caller()?.pid, &[number]));
        }
        self.note_object(call, object, what, placed)
    }

    /// Notes a descriptor that the caller was given for an object.
    fn note_object(
        &self,
        call: &DoorbellCall,
        object: ObjectId,
        what: RemoteKind,
        placed: Result<(i32, Option<Arc<Mirror>>)>,
    ) -> Result<i64> {
        let pid = call.caller()?.pid;
        let (number, mirror) = match placed {
            Ok((number, mirror)) if number < REMOTE_FDS => (number, mirror),
            failed => {
                let closed =
                    ProcessesMessage::RemoteClosed { object: object.serial, pid, times: 1 };
                self.tell(object.home, &closed);
                return failed.and(Err(Errno::MFILE));
            }
        };
        if let Some(mirror) = &mirror {
            self.watch(object, mirror);
        }
        let fd = RemoteFd { object, what, is_open_here: false, drains: false };
        self.with(|state, _| {
            *state.arrivals.entry(object).or_default() += 1;
            if let Some(local) = state.locals.get_mut(&pid) {
                local.remote.insert(number, fd);
                if let Some(mirror) = mirror {
                    local.remote.keep_mirror(object, mirror);
                }
            }
        });
        Ok(i64::from(number))
    }

    /// Handles `OP_OPEN_TERMINAL`: here, or at the terminal's home.
    pub(crate) fn handle_open_terminal(self: &Arc<Node>, call: DoorbellCall) {
        let asker = call
            .caller()
            .ok()
            .and_then(|caller| Some((caller.pid, self.look(|state| state.job_of(caller.pid))?)));
        let elsewhere = asker.and_then(|(pid, job)| Some((pid, job, job.terminal?.home)));
        let elsewhere = elsewhere.filter(|(.., home)| *home != self.id);
        let (Some((pid, job, home)), Some(mesh)) = (elsewhere, &self.mesh) else {
            return self.extension.handle_call(call);
        };
        let flags = call.int_arg(1).cast_unsigned();
        let body = dunix_wire::encode(&ProcessesCall::OpenTerminal { pid, job, flags });
        let answer = mesh.call(home, Topic::Processes, body, PATIENCE);
        let node = self.clone();
        self.runtime.spawn(async move {
            let outcome = outcome_of(answer.await.ok().as_deref());
            let CallExtra::Opened { object, pts, ready } = outcome.extra else {
                // As it is for who has no controlling terminal (tty(4)).
                return call.refuse(Errno::NXIO);
            };
            let (object, what) = (ObjectId { home, serial: object }, RemoteKind::Terminal { pts });
            let given = node.give_object(&call, object, what, ready);
            call.conclude(given.map(|number| number | OPENED_REMOTE.cast_signed()));
        });
    }

    pub(crate) fn handle_remote_fd(self: &Arc<Node>, call: DoorbellCall) {
        let Ok(caller) = call.caller() else { return call.refuse(Errno::SRCH) };
        let (from, to) = (call.int_arg(1), call.int_arg(2));
        self.note_changing(caller.pid, call.arg(3));
        if to < 0 {
            let closing = self.close_remote(caller.pid, &[from]);
            return self.when_closed(closing, move || call.answer(0));
        }
        if self.duplicate_remote(caller.pid, from, to) {
            call.answer(0);
        } else {
            call.refuse(Errno::BADF);
        }
    }
}

impl State {
    /// Notes a call of a process; its ticket.
    pub(crate) fn begin_call(&mut self, pid: Pid, home: NodeId) -> Result<u64> {
        if self.in_flight.len() >= IN_FLIGHT_MAX {
            return Err(Errno::NOMEM);
        }
        let ticket = self.fresh_number();
        self.count_question(pid, home);
        let call = InFlight { home, outcome: None, passed: Vec::new() };
        self.in_flight.insert((pid, ticket), call);
        Ok(ticket)
    }

    pub(super) fn outcome(&mut self, pid: Pid, ticket: u64) -> Result<Turn> {
        let call = self.in_flight.get_mut(&(pid, ticket)).ok_or(Errno::INVAL)?;
        match call.outcome.take() {
            None => Ok(Turn::NotYet),
            Some(outcome) => {
                let home = call.home;
                let passed = self.in_flight.remove(&(pid, ticket)).map(|call| call.passed);
                Ok(Turn::Done(home, outcome, passed.unwrap_or_default()))
            }
        }
    }

    /// A process has gone, or its threads have: nobody will ask for these outcomes. Returns [the calls that wait](State::waiting_calls).
    pub(crate) fn forget_calls(&mut self, pid: Pid) -> Vec<(NodeId, u64)> {
        let abandoned = self.waiting_calls(pid);
        self.in_flight.extract_if((pid, 0)..=(pid, u64::MAX), |_, _| true).for_each(drop);
        abandoned
    }

    /// Homes and tickets of the calls of a process that have no outcome yet.
    pub(crate) fn waiting_calls(&self, pid: Pid) -> Vec<(NodeId, u64)> {
        let its = self.in_flight.range((pid, 0)..=(pid, u64::MAX));
        let waiting = its.filter(|(_, call)| call.outcome.is_none());
        waiting.map(|((_, ticket), call)| (call.home, *ticket)).collect()
    }
}

impl Node {
    /// Has calls that wait end with `EINTR` at their homes, so that they take nothing which comes from now on.
    pub(crate) fn cancel_calls(&self, calls: Vec<(NodeId, u64)>) {
        for (home, ticket) in calls {
            self.tell(home, &ProcessesMessage::CancelRemoteCall { ticket });
        }
    }
}

fn outcome_of_task<E>(
    task: impl Future<Output = std::result::Result<CallOutcome, E>> + Send + 'static,
) -> Coming {
    Box::pin(async { task.await.unwrap_or_else(|_| failed(Errno::IO)) })
}

pub(crate) fn outcome_of(answer: Option<&[u8]>) -> CallOutcome {
    match answer.map(dunix_wire::decode) {
        Some(Ok(ProcessesAnswer::Remote(outcome))) if outcome.data.len() <= DATAGRAM_BYTES_MAX => {
            outcome
        }
        // The home is gone, or mad.
        _ => failed(Errno::IO),
    }
}
