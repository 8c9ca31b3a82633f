//! The source's side of a remote exec, and of a root that starts elsewhere.

use crate::call::{Caller, DoorbellCall, errno_of};
use crate::config::{Decision, Departure, PlaceQuestion, PlaceWish, Placement};
use crate::host::Status;
use crate::moving::treatment_of;
use crate::node::{Node, Ticket};
use crate::remote::Closing;
use crate::remote::image::capture::{Capture, Unmovable};
use crate::remote::image::offer::{Offer, directory, inside, numbered_root};
use dunix_guest_abi::doorbell::{EXEC_FILTERED, ExecRequest, PATH_BYTES, REMOTE_FD_WORDS};
use dunix_ids::{NodeId, Pid};
use dunix_linux::guest_memory::GuestMemory;
use dunix_linux::shortage::or_nothing;
use dunix_linux::{Errno, identity};
use dunix_wire::Topic;
use dunix_wire::processes::image::{
    ARGUMENT_BYTES_MAX, DescriptorKind, REASON_BYTES_MAX, RemoteKind,
};
use dunix_wire::processes::{
    DescriptorImage, ExecImage, ProcessRecord, ProcessesAnswer, ProcessesCall, Rusage, StartStep,
    Treatment,
};
use std::sync::Arc;
use std::time::Duration;

/// How long the other node may take to become the process's node.
const ADOPTION_WAIT: Duration = Duration::from_secs(30);

const RLIMIT_STACK: usize = 3;

/// `SECBIT_KEEP_CAPS`, which an exec clears.
const KEEP_CAPABILITIES: u32 = 1 << 4;

/// SIGKILL in a signal set; a thread has it pending when its process is being killed.
const SIGKILL_BIT: u64 = 1 << (dunix_proc_table::SIGKILL - 1);

/// The signals of which several may wait, each with a value.
const REAL_TIME_BITS: u64 = !0 << 31;

/// SIGCONT and the four that stop, which undo each other. The other node raises what waits when later signals may have come already.
const JOB_CONTROL_BITS: u64 = 0b1_1111 << (dunix_proc_table::SIGCONT - 1);

/// Why a process did not go.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotGone {
    #[error("it cannot move: {0}")]
    Unmovable(#[from] Unmovable),
    #[error("the process table refuses: {0}")]
    Table(Errno),
    #[error("a signal waits that stops or continues it")]
    JobControl,
    #[error("the other node refuses: {reason}")]
    Refused { step: StartStep, errno: Errno, reason: String },
    #[error("the other node was not reached: {0}")]
    NotReached(String),
    /// Nobody knows whether the other node runs it.
    #[error("the other node fell silent during the hand-over: {0}")]
    Unsettled(String),
}

impl NotGone {
    pub(crate) fn errno(&self) -> Errno {
        match self {
            NotGone::Unmovable(Unmovable::Host(errno)) | NotGone::Table(errno) => *errno,
            NotGone::Unmovable(_) | NotGone::JobControl => Errno::NOTSUP,
            NotGone::Refused { errno, .. } => *errno,
            NotGone::NotReached(_) | NotGone::Unsettled(_) => Errno::HOSTUNREACH,
        }
    }

    /// The step of the start that failed.
    pub(crate) fn step(&self) -> StartStep {
        match self {
            NotGone::Refused { step, .. } => *step,
            _ => StartStep::Other,
        }
    }
}

impl From<Errno> for NotGone {
    fn from(errno: Errno) -> NotGone {
        NotGone::Unmovable(Unmovable::Host(errno))
    }
}

/// Where an image is to go.
pub(crate) struct Destination {
    pub(crate) node: NodeId,
    /// The exec fails if it cannot go there.
    pub(crate) must: bool,
    /// Why there, for people.
    pub(crate) why: String,
}

impl Node {
    /// Executes at another node; if that fails, here, unless it must be there.
    pub(crate) fn exec_at(
        self: &Arc<Node>,
        destination: Destination,
        question: PlaceQuestion,
        call: DoorbellCall,
        request: ExecRequest,
        ticket: Ticket,
    ) {
        let Ok(caller) = call.caller() else { return call.refuse(Errno::SRCH) };
        // No shim asks so. The failure of a second departure would call off the first, which may run there already.
        if self.look(|state| state.locals.get(&caller.pid).is_some_and(|it| it.is_executing_away)) {
            return call.refuse(Errno::AGAIN);
        }
        self.note_executing_away(caller.pid, true);
        let node = self.clone();
        self.runtime.spawn(async move {
            let (destination, _place) =
                match node.confirm(destination, &question, caller, &ticket).await {
                    Ok(confirmed) => confirmed,
                    Err(why) => {
                        node.note_executing_away(caller.pid, false);
                        return node.exec_here(call, ticket, why);
                    }
                };
            let Destination { node: to, must, .. } = destination;
            let gone = node.go(&destination, caller, &call, &request, &ticket).await;
            match gone {
                Ok(()) => {
                    node.note(caller.pid, format!("executed {} at {to}", shown(&ticket)));
                    // A stop would keep what remains, and what that has open.
                    call.end_caller();
                }
                Err(error) => {
                    let line = format!("{} stayed here instead of {to}: {error}", shown(&ticket));
                    tracing::info!(node = %node.id, pid = %caller.pid, "{line}");
                    node.note(caller.pid, line);
                    node.after_failure(call, ticket, &error, must);
                }
            }
        });
    }

    /// Gives the policy its last word; returns what that holds for the image, too. The error says why it stays after all.
    async fn confirm(
        self: &Arc<Node>,
        meant: Destination,
        question: &PlaceQuestion,
        Caller { pid, host_tid, .. }: Caller,
        ticket: &Ticket,
    ) -> Result<(Destination, Option<Departure>), String> {
        if meant.must {
            return Ok((meant, None));
        }
        let ties = self.ties_of(pid, host_tid, ticket.exe.held());
        match self.policy.confirm(question, meant.node, ties).await {
            None => Ok((meant, None)),
            Some((Decision { placement: Placement::At(node), why }, place)) if node != self.id => {
                Ok((Destination { node, must: false, why }, Some(place)))
            }
            Some((decision, _)) => Err(decision.why),
        }
    }

    fn after_failure(&self, call: DoorbellCall, ticket: Ticket, error: &NotGone, must: bool) {
        let Ok(caller) = call.caller() else { return call.refuse(Errno::SRCH) };
        if let NotGone::Unsettled(_) = error {
            // It may run there: it must not run here as well. Its parent hears of a kill.
            self.with(|state, now| {
                state.table.stayed(now, caller.pid);
                state.table.exited(now, caller.pid, crate::node::KILLED, Rusage::default());
            });
            return call.end_caller();
        }
        self.with(|state, now| state.table.stayed(now, caller.pid));
        self.note_executing_away(caller.pid, false);
        // execve(2) does not know `EBUSY`.
        if must && !matches!(error, NotGone::Table(Errno::BUSY) | NotGone::JobControl) {
            return call.refuse(error.errno());
        }
        self.exec_here(call, ticket, format!("it could not go elsewhere: {error}"));
    }

    fn note_executing_away(&self, pid: Pid, is: bool) {
        self.with(|state, _| {
            if let Some(local) = state.locals.get_mut(&pid) {
                local.is_executing_away = is;
            }
        });
    }

    async fn go(
        self: &Arc<Node>,
        destination: &Destination,
        caller: Caller,
        call: &DoorbellCall,
        request: &ExecRequest,
        ticket: &Ticket,
    ) -> Result<(), NotGone> {
        let Caller { pid, host_pid, host_tid, .. } = caller;
        let (to, must) = (destination.node, destination.must);
        let found = self.look(|state| {
            let local = state.locals.get(&pid)?;
            Some((local.remote.snapshot(), local.was_taken_from, local.ipc.clone()))
        });
        let (remote, was_taken_from, ipc) = found.unwrap_or_default();
        let private = if was_taken_from { [0; REMOTE_FD_WORDS] } else { request.private_fds };
        let undrained = remote.undrained(&self.homes, self.id);
        let flushed = self.flush_for_departure(pid);
        let (node, memory, request) = (self.clone(), call.memory(), *request);
        let (exe_path, exec_fn) = (ticket.exe_path.clone(), ticket.exec_fn.clone());
        // Looks into the tree and the guest's memory, which may wait for this runtime's threads.
        let described = self.runtime.spawn_blocking(move || {
            let capture = Capture::new(node.clone(), to, host_pid, remote, private).must_go(must);
            node.check_namespaces(host_pid)?;
            if ipc.has_undoing() {
                return Err(Unmovable::Undoing.into());
            }
            let image = image_of(host_tid, &memory, &request, exe_path, exec_fn, &node)?;
            Ok::<_, NotGone>((capture.run()?, image))
        });
        let (offer, mut image) = described.await.unwrap_or(Err(Errno::IO.into()))?;
        if !must && ticket.wish == PlaceWish::Policy {
            self.check_named_pipes(&image.argv, &offer.descriptors)?;
        }
        flushed.await;
        image.must = must;
        image.place = ticket.wish.flags();
        image.exe_inode = ticket.exe.inode();
        image.reason = shortened(&destination.why);
        image.undrained = undrained;
        image.waits_for_source =
            offer.closes_something || self.look(|state| state.is_last_holder(pid));
        let last_look = |image: &mut ExecImage| {
            let status = Status::of(host_tid, self.ids_base)?;
            // What was read is the caller's only if he still waits.
            let is_waiting = call.is_pending();
            image.signals_pending = match status.signals_pending {
                0 => 0,
                pending => pending & !signals_of_timers(host_pid)?,
            };
            if image.signals_pending & JOB_CONTROL_BITS != 0 {
                return Err(NotGone::JobControl);
            }
            image.record.credentials = status.credentials();
            image.record.used.add(&crate::host::usage_of(host_pid));
            let is_dying = status.signals_pending & SIGKILL_BIT != 0;
            if is_waiting && !is_dying { Ok(()) } else { Err(NotGone::from(Errno::SRCH)) }
        };
        let remainder = self.remains.begin_exec(pid, host_pid);
        let sent = self.send_away(to, pid, &mut image, offer, last_look).await;
        let closing = sent.inspect_err(|_| self.remains.forget_host(host_pid))?;
        self.when_closed(closing, move || drop(remainder));
        self.counts.count_exec_elsewhere();
        Ok(())
    }

    /// Refuses who is about to read a pipe of this node by calls from afar, as in `diff <(a) <(b)`: the shell keeps those ends, so they get no relays.
    fn check_named_pipes(
        &self,
        argv: &[Vec<u8>],
        descriptors: &[DescriptorImage],
    ) -> Result<(), Unmovable> {
        let is_called = |it: &&DescriptorImage| matches!(it.kind, DescriptorKind::Remote { home, what: RemoteKind::Pipe, .. } if home == self.id);
        let is_named = |fd: &i32| {
            let ending = format!("/fd/{fd}");
            argv.iter().any(|argument| argument.ends_with(ending.as_bytes()))
        };
        let what = "a pipe that an argument names, and that others have too";
        let named = descriptors.iter().filter(is_called).map(|it| it.fd).find(is_named);
        named.map_or(Ok(()), |fd| Err(Unmovable::Descriptor { fd, what }))
    }

    /// Hands a process over: from the answer on it lives there. `last_look` runs when no signal
    /// reaches the process here any more. Returns what this node lets go of for it.
    pub(crate) async fn send_away(
        self: &Arc<Node>,
        to: NodeId,
        pid: Pid,
        image: &mut ExecImage,
        mut offer: Offer,
        last_look: impl FnOnce(&mut ExecImage) -> Result<(), NotGone>,
    ) -> Result<Closing, NotGone> {
        let mesh = self.mesh.clone().ok_or(NotGone::NotReached("this node is alone".into()))?;
        offer.see_from(&image.root);
        image.descriptors = std::mem::take(&mut offer.descriptors);
        let record = self.with(|state, now| {
            state.refresh_credentials(pid, self.ids_base);
            state.table.depart(now, pid, to)
        });
        image.record = record.map_err(|errno| NotGone::Table(errno_of(errno)))?;
        self.settle_effects();
        last_look(image)?;
        offer.announce();
        let body = dunix_wire::encode(&ProcessesCall::Exec(Box::new(image.clone())));
        let answer = mesh.call(to, Topic::Processes, body, ADOPTION_WAIT).await;
        settle(answer)?;
        let closing = self.close_all_remote(pid);
        if !self.with(|state, now| state.table.departed(now, pid)) {
            return Err(NotGone::Unsettled("it adopted the process and died".into()));
        }
        offer.was_taken();
        Ok(closing)
    }
}

fn settle(answer: Result<bytes::Bytes, dunix_transport::MeshError>) -> Result<(), NotGone> {
    use dunix_transport::MeshError as M;
    match answer {
        Ok(body) => match dunix_wire::decode(&body) {
            Ok(ProcessesAnswer::Adopted) => Ok(()),
            Ok(ProcessesAnswer::Refused { step, errno, reason }) => {
                Err(NotGone::Refused { step, errno: errno_of(errno), reason })
            }
            _ => Err(NotGone::Unsettled("its answer makes no sense".into())),
        },
        Err(error @ (M::TimedOut(_) | M::Broken(_) | M::Unanswered(_))) => {
            Err(NotGone::Unsettled(error.to_string()))
        }
        Err(error) => Err(NotGone::NotReached(error.to_string())),
    }
}

/// All of a process but its record and descriptors.
fn image_of(
    host_tid: u32,
    memory: &GuestMemory,
    request: &ExecRequest,
    exe_path: Vec<u8>,
    exec_fn: Vec<u8>,
    node: &Node,
) -> Result<ExecImage, NotGone> {
    if request.flags & EXEC_FILTERED != 0 {
        return Err(Unmovable::Sandbox("a filter for system calls").into());
    }
    let status = Status::of(host_tid, node.ids_base)?;
    // What an exec makes of these the other node would have to be told.
    if request.securebits & !KEEP_CAPABILITIES != 0 || !has_plain_capabilities(&status) {
        return Err(NotGone::Unmovable(Unmovable::Capabilities));
    }
    if status.signals_pending & REAL_TIME_BITS != 0 {
        return Err(Unmovable::QueuedSignals.into());
    }
    let rlimits = identity::limits_of(host_tid)?;
    let [argv, envp] = arguments_of(memory, request, rlimits[RLIMIT_STACK].0)?;
    let [gid, egid, sgid] = status.gids;
    let (root, root_inode) = numbered_root(directory(node, host_tid, "root")?)?;
    let (cwd, cwd_inode) = directory(node, host_tid, "cwd")?;
    Ok(ExecImage {
        record: empty_record(),
        must: false,
        argv,
        envp,
        exe_path: inside(&root, node.below_root(exe_path)),
        exe_inode: None,
        exec_fn,
        cwd: inside(&root, cwd),
        cwd_inode,
        root,
        root_inode,
        umask: status.umask,
        gid,
        egid,
        sgid,
        groups: status.groups,
        bounding: status.bounding,
        no_new_privs: status.no_new_privs,
        rlimits: rlimits.to_vec(),
        treatment: Treatment {
            settings: request.settings.into(),
            memory_policy: request.memory_policy.into(),
            ..treatment_of(host_tid)?
        },
        signals_ignored: request.signals_ignored,
        signals_blocked: request.signals_blocked,
        signals_pending: status.signals_pending,
        timers: request.timers,
        descriptors: Vec::new(),
        undrained: Vec::new(),
        waits_for_source: false,
        place: 0,
        is_pinned: false,
        reason: String::new(),
    })
}

/// Whether a thread has after an exec what one has that the keeper starts with its users and its bounding set.
fn has_plain_capabilities(status: &Status) -> bool {
    let ([uid, euid, _], [gid, egid, _]) = (status.uids, status.gids);
    let is_plain = match (status.no_new_privs, euid) {
        // Root gets no more than he has then.
        (true, _) => uid != 0 && euid != 0 || status.bounding & !status.permitted == 0,
        // Else the shim could not install its filter without `no_new_privs`.
        (false, 0) => status.bounding & crate::host::ADMINISTER != 0,
        (false, _) => (uid, gid) == (euid, egid),
    };
    is_plain && status.inheritable | status.ambient == 0
}

/// The signals of a process's timers (timer_create(2)), a bit each: an exec discards them.
fn signals_of_timers(host_pid: u32) -> Result<u64, Errno> {
    let timers = or_nothing(dunix_linux::read_text(format!("/proc/{host_pid}/timers")))?;
    let bit_of = |line: &str| {
        let number: u32 = line.strip_prefix("signal: ")?.split('/').next()?.parse().ok()?;
        1_u64.checked_shl(number.checked_sub(1)?)
    };
    Ok(timers.lines().filter_map(bit_of).fold(0, |set, bit| set | bit))
}

/// The arguments and the environment of an exec by who may have a stack of so many bytes.
///
/// # Errors
/// `E2BIG` if a kernel may say so (execve(2)): the caller hears that only from his own.
fn arguments_of(
    memory: &GuestMemory,
    request: &ExecRequest,
    stack_bytes: u64,
) -> Result<[Vec<Vec<u8>>; 2], Errno> {
    /// `MAX_ARG_STRLEN`, and what all may have together in any case.
    const STRING_BYTES_MAX: usize = 128 << 10;
    /// For what the kernel and the shim add.
    const MARGIN: usize = 2 * PATH_BYTES;
    let allowed = usize::try_from(stack_bytes / 4).unwrap_or(usize::MAX);
    let mut room = allowed.clamp(STRING_BYTES_MAX, ARGUMENT_BYTES_MAX) - MARGIN;
    let mut read = |list| {
        let strings = memory.read_strings(list, room)?;
        // Each with its zero and its pointer.
        let bytes = strings.iter().map(|string| string.len() + 9).sum();
        room = room.checked_sub(bytes).ok_or(Errno::TOOBIG)?;
        let are_short = strings.iter().all(|string| string.len() < STRING_BYTES_MAX);
        if are_short { Ok(strings) } else { Err(Errno::TOOBIG) }
    };
    Ok([read(request.argv)?, read(request.envp)?])
}

/// As much of a reason as travels.
pub(crate) fn shortened(reason: &str) -> String {
    reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].to_owned()
}

/// A record to be filled in by the table when the process departs.
pub(crate) fn empty_record() -> ProcessRecord {
    ProcessRecord {
        pid: Pid::INIT,
        version: 0,
        parent: dunix_wire::processes::ParentLink {
            pid: Pid::INIT,
            node: None,
            group: None,
            version: 0,
        },
        exit_signal: 0,
        pgid: Pid::INIT,
        sid: Pid::INIT,
        terminal: None,
        credentials: crate::node::ROOT,
        children_reaped: false,
        stops_silent: false,
        is_subreaper: false,
        death_signal: 0,
        reapers: Vec::new(),
        children: Vec::new(),
        asked_signals: Default::default(),
        children_rusage: Rusage::default(),
        serials: Vec::new(),
        served: Vec::new(),
        started_seconds: crate::host::unix_seconds(),
        has_execed: false,
        is_wrapper: false,
        threads: Vec::new(),
        used: Rusage::default(),
        stopped_by: None,
        lessees: Vec::new(),
        comm: String::new(),
    }
}

fn shown(ticket: &Ticket) -> String {
    String::from_utf8_lossy(&ticket.exe_path).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_that_cannot_be_read_are_not_none() {
        dunix_linux::shortage::with_free_descriptors(0, || {
            assert_eq!(signals_of_timers(std::process::id()), Err(Errno::MFILE));
        });
    }
}
