//! One ring of the doorbell, from its arrival to its answer.
//!
//! Invariant: every call is answered exactly once. One that is dropped unanswered answers `EIO`,
//! so that no guest waits for a daemon that forgot it.

use crate::counts;
use crate::node::Node;
use crate::ops::Errand;
use dunix_guest_abi::doorbell::{OP_AWAIT_PAGES, OP_AWAIT_PLACING, OP_SYNC};
use dunix_ids::{NodeId, Pid};
use dunix_linux::guest_memory::{GuestMemory, Tenant};
use dunix_linux::seccomp::{Listener, Notification};
use dunix_linux::{Errno, Result};
use dunix_transport::cause;
use dunix_wire::processes;
use std::os::fd::{BorrowedFd, OwnedFd, RawFd};
use std::sync::{Arc, Weak};
use tracing::{Span, span::EnteredSpan};

/// Who rings, once the table knows him.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Caller {
    /// The process.
    pub pid: Pid,
    /// The calling thread's number in the fabric (the PID for the first one).
    pub tid: Pid,
    /// The process's number on this host.
    pub host_pid: u32,
    /// The calling thread's. Users, capabilities, directories and namespaces are a thread's, so that rights go by this one.
    pub host_tid: u32,
}

/// A guest's call, waiting for its answer. Arguments are allegations.
#[derive(Debug)]
pub struct DoorbellCall {
    node: Weak<Node>,
    listener: Arc<Listener>,
    notification: Notification,
    caller: Option<Caller>,
    errand: Option<Errand>,
    is_answered: bool,
    /// Has all that is done for it, at any node, if that is logged.
    span: Option<Box<Span>>,
}

/// Names a call that another has to answer.
#[derive(Debug)]
pub(crate) struct Ring {
    listener: Arc<Listener>,
    notification: Notification,
    errand: Option<Errand>,
}

/// A caller has his number as long as he waits.
impl Tenant for Ring {
    fn check(&self) -> Result<()> {
        self.listener.is_pending(self.notification.id).map_err(|_| Errno::SRCH)
    }

    fn written(&self, address: u64) {
        if let Some(errand) = &self.errand {
            errand.end_if_hit(self.notification.tid, address, || self.check().is_err());
        }
    }
}

impl DoorbellCall {
    pub(crate) fn new(
        node: &Arc<Node>,
        listener: Arc<Listener>,
        notification: Notification,
    ) -> DoorbellCall {
        let node = Arc::downgrade(node);
        DoorbellCall {
            node,
            listener,
            notification,
            caller: None,
            errand: None,
            is_answered: false,
            span: None,
        }
    }

    pub(crate) fn ring(&self) -> Ring {
        Ring { listener: self.listener.clone(), notification: self.notification, errand: None }
    }

    pub(crate) fn set_caller(&mut self, (caller, errand): (Caller, Option<Errand>)) {
        self.caller = Some(caller);
        // These use nothing of his, and take as long as others like.
        let only_waits = matches!(self.op(), OP_SYNC | OP_AWAIT_PAGES | OP_AWAIT_PLACING);
        self.errand = errand.filter(|_| !only_waits);
    }

    /// Begins the call's span at this node, and enters it.
    pub(crate) fn enter(&mut self, node: NodeId) -> EnteredSpan {
        let thread = self.caller.map_or(0, |caller| caller.tid.get());
        let (name, [_, arguments @ ..]) = (counts::name_of(self.op()), self.notification.args);
        let span = cause::begin(node, format_args!("{thread} asks: {name}{arguments:x?}"));
        self.span = (!span.is_none()).then(|| Box::new(span.clone()));
        span.entered()
    }

    /// Enters that span, for more work on the call.
    pub(crate) fn enter_again(&self) -> Option<EnteredSpan> {
        self.span.as_deref().cloned().map(Span::entered)
    }

    /// Who rings; [`Errno::SRCH`] before the table knows him.
    pub fn caller(&self) -> Result<Caller> {
        self.caller.ok_or(Errno::SRCH)
    }

    /// The host TID that the kernel vouches for.
    #[must_use]
    pub fn host_tid(&self) -> u32 {
        self.notification.tid
    }

    /// The operation (`OP_*`).
    #[must_use]
    pub fn op(&self) -> u64 {
        self.notification.args[0]
    }

    /// The operation's argument `a1..=a5`.
    #[must_use]
    pub fn arg(&self, number: usize) -> u64 {
        self.notification.args.get(number).copied().unwrap_or(0)
    }

    /// Has the call be handled from now on as if it had this argument.
    pub(crate) fn set_arg(&mut self, number: usize, value: u64) {
        self.notification.args[number] = value;
    }

    /// An argument that the guest means as an `int`.
    #[must_use]
    #[expect(clippy::cast_possible_truncation, reason = "as the kernel takes an int argument")]
    pub fn int_arg(&self, number: usize) -> i32 {
        self.arg(number) as i32
    }

    /// An argument that names a process or thread; `None` for 0, [`Errno::SRCH`] out of range.
    pub fn pid_arg(&self, number: usize) -> Result<Option<Pid>> {
        match u32::try_from(self.arg(number)) {
            Ok(0) => Ok(None),
            Ok(raw) => Pid::new(raw).map(Some).ok_or(Errno::SRCH),
            Err(_) => Err(Errno::SRCH),
        }
    }

    /// The caller's memory, while he waits; then `ESRCH`.
    #[must_use]
    pub fn memory(&self) -> GuestMemory {
        let ring = Ring { errand: self.errand.clone(), ..self.ring() };
        GuestMemory::of_tenant(self.notification.tid, Arc::new(ring))
    }

    /// The same for the handler that has just got the call, until it returns or is at watched memory. No other image starts meanwhile, so
    /// nothing is asked, unless one with privileges may be waiting to.
    pub(crate) fn memory_at_once(&self) -> GuestMemory {
        match &self.errand {
            Some(errand) if !errand.expects_copy() => GuestMemory::of(self.notification.tid),
            _ => self.memory(),
        }
    }

    /// On the doorbell's thread, before another one looks whether the caller gets a shim with privileges.
    pub(crate) fn expect_copy(&self) {
        self.errand.iter().for_each(Errand::expect_copy);
    }

    /// Whether the caller may bind a socket to an address (`struct sockaddr`): ports below 1024 need their capability (ip(7)).
    ///
    /// # Errors
    /// `EACCES`.
    pub fn check_port(&self, address: &[u8]) -> Result<()> {
        self.node.upgrade().ok_or(Errno::SRCH)?.check_port(self.notification.tid, address)
    }

    /// Whether the caller has a capability, given as its bit, among the guests.
    pub(crate) fn has_capability(&self, bit: u64) -> bool {
        let rights = self.node.upgrade().map(|node| node.rights_of(self.notification.tid, 0));
        matches!(rights, Some(Ok(rights)) if rights.capabilities & bit != 0)
    }

    /// Takes a duplicate of the caller's descriptor.
    pub fn take_fd(&self, number: RawFd) -> Result<OwnedFd> {
        let taken = crate::host::take_fd(self.caller()?.host_pid, number)?;
        self.ring().check().map(|()| taken)
    }

    /// Whether the caller still waits; what was read before this holds if it does.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        self.ring().check().is_ok()
    }

    /// Gives the caller a descriptor (`O_CLOEXEC`) and returns its number there.
    pub fn add_fd(&self, fd: BorrowedFd<'_>) -> Result<RawFd> {
        self.listener.add_fd(self.notification.id, fd)
    }

    /// Gives the caller a descriptor at this number, without `O_CLOEXEC`.
    pub(crate) fn set_fd(&self, fd: BorrowedFd<'_>, number: RawFd) -> Result<()> {
        self.listener.set_fd(self.notification.id, fd, number)
    }

    /// Answers with a value.
    pub fn answer(mut self, value: i64) {
        self.send(value);
    }

    /// Answers with an errno.
    pub fn refuse(mut self, errno: Errno) {
        self.send(-i64::from(errno.raw_os_error()));
    }

    /// Answers with a new descriptor of the caller, `O_CLOEXEC`.
    pub fn answer_fd(mut self, fd: BorrowedFd<'_>) {
        match self.listener.answer_fd(self.notification.id, fd) {
            Ok(()) | Err(Errno::NOENT) => self.is_answered = true,
            Err(errno) => self.send(-i64::from(errno.raw_os_error())),
        }
    }

    /// Answers with a result.
    pub fn conclude(self, result: Result<i64>) {
        match result {
            Ok(value) => self.answer(value),
            Err(errno) => self.refuse(errno),
        }
    }

    /// Ends the caller's process, whatever signals wait for it.
    pub(crate) fn end_caller(self) {
        if self.is_pending() {
            crate::launch::kill(self.host_tid());
        }
        self.refuse(Errno::SRCH);
    }

    fn send(&mut self, value: i64) {
        self.is_answered = true;
        if let Some(span) = self.span.as_deref() {
            tracing::debug!(target: cause::TARGET, parent: span, value, "returns");
        }
        // A caller that was killed meanwhile needs no answer.
        let _ = self.listener.answer(self.notification.id, value);
    }
}

impl Drop for DoorbellCall {
    fn drop(&mut self) {
        if !self.is_answered {
            self.send(-i64::from(Errno::IO.raw_os_error()));
        }
    }
}

/// The host's errno for a table's or a peer's; `EIO` if there is no such one.
#[must_use]
pub fn errno_of(errno: processes::Errno) -> Errno {
    errno_by_number(errno.0.into())
}

/// The errno that a guest or a peer names; `EIO` if there is no such one.
pub(crate) fn errno_by_number(number: u64) -> Errno {
    let number = i32::try_from(number).ok().filter(|number| (1..4096).contains(number));
    number.map_or(Errno::IO, Errno::from_raw_os_error)
}

/// The wire's errno for a host's.
pub(crate) fn wire_errno(errno: Errno) -> processes::Errno {
    processes::Errno(u16::try_from(errno.raw_os_error()).unwrap_or(processes::Errno::EIO.0))
}
