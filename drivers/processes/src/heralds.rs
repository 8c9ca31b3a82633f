//! Owners of descriptions (fcntl(2), "Managing signals") that are not left to the kernel: groups, and processes that have other users than who
//! names them, or do not have the descriptor at his node.
//!
//! ```text
//! description, at its home ──SIGIO──► herald ──► its thread here ──as kill(2), by the setter's users──► the owner
//! ```
//! The kernel keeps which herald a description has, so that one with a herald is never made anew elsewhere. A herald serves all that have the
//! same [`Owner`], until that is gone.

use crate::call::DoorbellCall;
use crate::node::{Node, Pending, lock};
use dunix_guest_abi::signal::{
    F_OWNER_PGRP, F_OWNER_PID, F_OWNER_TID, SI_KERNEL, names_descriptor,
};
use dunix_ids::{ObjectId, Pid};
use dunix_limits::shares::is_fair;
use dunix_linux::herald::{Herald, Notice};
use dunix_linux::{Errno, Result, notices};
use dunix_proc_table::{KillTarget, SIGKILL};
use dunix_wire::processes::{
    self, Answer, CallArguments, CallerJob, Sender, SignalInfo, SignalRequest,
};
use rustix::fs::{OFlags, fcntl_getfl};
use std::collections::BTreeMap;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, Mutex, Weak, mpsc};
use tokio::sync::oneshot;

/// Most heralds of a node, of which a user has his share; then it is `ENOMEM`.
const HERALDS_MAX: usize = 1024;
/// After so much silence it is asked whether an owner is still there.
const LOOK_SECONDS: u32 = 2;
pub(crate) const SIGIO: u8 = 29;

type Outcome = core::result::Result<Answer, processes::Errno>;
const NOBODY: Outcome = Err(processes::Errno::ESRCH);

/// Whom a description signals, and on whose word.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Owner {
    /// `F_OWNER_*`.
    pub(crate) kind: u32,
    pub(crate) id: Pid,
    /// The real and the effective user of who has set it.
    pub(crate) users: [u32; 2],
    /// His number of the descriptor, if he is elsewhere: this kernel knows the daemon's.
    pub(crate) fd: Option<i32>,
}

impl Owner {
    fn target(&self) -> KillTarget {
        match self.kind {
            F_OWNER_TID => KillTarget::Thread { process: None, thread: self.id },
            // To the table that group is everybody.
            F_OWNER_PGRP if self.id != Pid::INIT => KillTarget::Group(self.id),
            _ => KillTarget::Process(self.id),
        }
    }

    /// What he gets of a herald's signal, if that is a description's.
    fn request(&self, Notice { signal, code, fd, band }: Notice) -> Option<SignalRequest> {
        let fd = self.fd.unwrap_or(fd);
        let info = match code {
            SI_KERNEL => SignalInfo::Kernel,
            _ if names_descriptor(code) => {
                SignalInfo::Descriptor { code: code.try_into().ok()?, band, fd }
            }
            _ => return None,
        };
        let sender = sender_of(self.users);
        Some(SignalRequest { signal: signal.try_into().ok()?, info, sender })
    }
}

/// Who sends a description's signals, by the users of who has named its owner. Linux goes by no capability here.
pub(crate) fn sender_of([uid, euid]: [u32; 2]) -> Sender {
    Sender { pid: None, uid, euid, is_privileged: euid == 0, sid: None }
}

/// This node's heralds.
#[derive(Default)]
pub(crate) struct Heralds {
    /// By their numbers at the host.
    all: Mutex<BTreeMap<u32, (Owner, Arc<Herald>)>>,
    /// Is held by who may add one. That closes descriptors, perhaps of the tree: the runtime's threads must not wait for it.
    starting: Mutex<()>,
}

impl Heralds {
    /// Whether one of them owns a description.
    pub(crate) fn own(&self, fd: impl AsFd) -> bool {
        let all = lock(&self.all);
        !all.is_empty()
            && matches!(notices::owner(fd.as_fd()), Ok(Some(it)) if all.contains_key(&it))
    }

    /// The status flags of a description, with `O_ASYNC` also if it only has a herald: either keeps it where it is.
    pub(crate) fn flags_of(&self, fd: impl AsFd) -> Result<OFlags> {
        let flags = fcntl_getfl(fd.as_fd())?;
        Ok(if self.own(fd) { flags | OFlags::ASYNC } else { flags })
    }
}

impl Node {
    pub(crate) fn handle_set_owner(self: &Arc<Node>, call: DoorbellCall) {
        let (fd, kind) = (call.int_arg(1), call.int_arg(2).cast_unsigned());
        let rights = self.rights_of(call.host_tid(), self.ids_base);
        let (id, users) = match (call.pid_arg(3), rights) {
            (Ok(id), Ok(rights)) => (id, [rights.uids[0], rights.uids[1]]),
            (Err(errno), _) | (_, Err(errno)) => return call.refuse(errno),
        };
        if let Some((caller, object)) = self.far_description(&call) {
            let done =
                self.run_at_home(caller, object, CallArguments::SetOwner { kind, id, users, fd });
            self.runtime.spawn(async move { call.answer(done.await.value) });
            return;
        }
        let (node, owner) = (self.clone(), id.map(|id| Owner { kind, id, users, fd: None }));
        self.runtime.spawn_blocking(move || {
            let set = call.take_fd(fd).and_then(|fd| node.set_owner(fd.as_fd(), owner));
            call.conclude(set.map(|()| 0));
        });
    }

    pub(crate) fn handle_owner(self: &Arc<Node>, call: DoorbellCall) {
        let [kind, host] = [2, 3].map(|number| call.int_arg(number).cast_unsigned());
        let (node, far) = (self.clone(), self.far_description(&call).filter(|_| host == 0));
        self.runtime.spawn(async move {
            let value = match far {
                Some((caller, object)) => {
                    node.run_at_home(caller, object, CallArguments::Owner).await.value
                }
                None => node.name_owner(kind, host).await,
            };
            call.answer(value);
        });
    }

    /// Gives a description of this node an owner, or none. Blocks.
    pub(crate) fn set_owner(
        self: &Arc<Node>,
        fd: BorrowedFd<'_>,
        owner: Option<Owner>,
    ) -> Result<()> {
        match owner {
            None => notices::set_owner(fd, 0),
            Some(owner) if owner.kind > F_OWNER_PGRP => Err(Errno::INVAL),
            Some(owner) if self.lacks_owner(owner) => Err(Errno::SRCH),
            Some(owner) => notices::set_owner(fd, self.herald_for(owner)?.pid()),
        }
    }

    /// The owner of a description of this node, as `OP_OWNER` returns him.
    pub(crate) async fn owner_of(&self, fd: BorrowedFd<'_>) -> Result<i64> {
        let host = notices::owner(fd)?.unwrap_or(0);
        Ok(self.name_owner(F_OWNER_PID, host).await)
    }

    async fn name_owner(&self, kind: u32, host: u32) -> i64 {
        let owner = lock(&self.heralds.all).get(&host).map(|(owner, _)| *owner);
        let (kind, id) = match owner {
            Some(owner) => {
                let found = self.signal_owner(owner.target(), SignalRequest::of_fabric(0)).await;
                (owner.kind, (found != Ok(NOBODY)).then_some(owner.id))
            }
            None => (kind, self.look(|state| state.table.was_host(host))),
        };
        i64::from(kind) << 32 | i64::from(id.map_or(0, Pid::get))
    }

    /// Who calls, and the object of his descriptor `a1` if that lives elsewhere.
    fn far_description(&self, call: &DoorbellCall) -> Option<((Pid, CallerJob), ObjectId)> {
        let pid = call.caller().ok()?.pid;
        self.look(|state| {
            let object = state.locals.get(&pid)?.remote.get(call.int_arg(1))?.object;
            Some(((pid, state.job_of(pid)?), object))
        })
    }

    /// Whether nobody has his number: a process may yet found its group. Blocks.
    fn lacks_owner(&self, owner: Owner) -> bool {
        [owner.target(), KillTarget::Process(owner.id)].into_iter().all(|target| {
            self.signal_owner(target, SignalRequest::of_fabric(0)).blocking_recv() == Ok(NOBODY)
        })
    }

    /// Signals as kill(2) does, also if nobody waits for the outcome.
    pub(crate) fn signal_owner(
        &self,
        target: KillTarget,
        request: SignalRequest,
    ) -> oneshot::Receiver<Outcome> {
        let (sender, answer) = oneshot::channel();
        self.with(|state, now| {
            if !request.sender.is_privileged {
                state.refresh_targets(target, self.ids_base);
            }
            let token = state.expect_reply(Pending::Daemon(sender));
            state.table.kill_for(now, token, target, request);
        });
        self.heed_deadlines();
        answer
    }

    fn herald_for(self: &Arc<Node>, owner: Owner) -> Result<Arc<Herald>> {
        let _starting = lock(&self.heralds.starting);
        let all = lock(&self.heralds.all);
        if let Some((_, herald)) = all.values().find(|(its, it)| *its == owner && it.listens()) {
            return Ok(herald.clone());
        }
        let his = all.values().filter(|(its, _)| its.users[0] == owner.users[0]).count();
        if !is_fair(owner.users[0], his + 1, all.len() + 1, HERALDS_MAX) {
            return Err(Errno::NOMEM);
        }
        drop(all);
        let (node, (tell, started)) = (self.clone(), mpsc::channel::<Arc<Herald>>());
        let run = move || {
            let Ok(herald) = Herald::start().map(Arc::new) else { return };
            lock(&node.heralds.all).insert(herald.pid(), (owner, herald.clone()));
            let _ = tell.send(herald.clone());
            let weak = Arc::downgrade(&node);
            drop(node);
            pass_on(&weak, &herald, owner);
        };
        std::thread::Builder::new()
            .name("herald".to_owned())
            .spawn(run)
            .map_err(|_| Errno::NOMEM)?;
        started.recv().map_err(|_| Errno::NOMEM)
    }
}

/// Passes a herald's signals on, one at a time: a flood waits in the kernel, which has rules for that.
fn pass_on(node: &Weak<Node>, herald: &Herald, owner: Owner) {
    loop {
        let request = herald.hear(LOOK_SECONDS).and_then(|notice| owner.request(notice));
        let Some(node) = node.upgrade() else { return };
        let send = |request| node.signal_owner(owner.target(), request).blocking_recv();
        let was_there = request.is_some_and(|request| {
            let mut outcome = send(request);
            // So Linux tells that a queue is full.
            if outcome == Ok(Err(processes::Errno::EAGAIN)) {
                outcome =
                    send(SignalRequest { signal: SIGIO, info: SignalInfo::Kernel, ..request });
            }
            outcome != Ok(NOBODY)
        });
        let is_last = request.is_some_and(|request| request.signal == SIGKILL);
        if is_last || (!was_there && node.lacks_owner(owner)) {
            lock(&node.heralds.all).remove(&herald.pid());
            return;
        }
    }
}
