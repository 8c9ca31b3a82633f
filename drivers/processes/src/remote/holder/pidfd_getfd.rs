//! `OP_PIDFD_GETFD`: a descriptor of another process, on whichever node (pidfd_getfd(2)).
//!
//! ```text
//!  asker's node                                    node of the process
//!  ring -> handle_take ---- here ----> duplicate or token
//!                      `--- Take ----> give_taken: described as for a message
//!  OP_RECEIVED <- descriptor or token <-- admit <--image--'
//! ```
//! Nothing is taken from a process that comes, leaves or executes elsewhere: what it has open is being described then.
//! The asker waits outside of the daemon meanwhile, so that it can be moved itself.

use super::passing::Standing;
use crate::call::{DoorbellCall, errno_of, wire_errno};
use crate::host;
use crate::node::{Node, State};
use crate::ops::Errand;
use crate::remote::{Offer, RemoteTable};
use dunix_ids::{NodeId, Pid};
use dunix_linux::guest_memory::GuestMemory;
use dunix_linux::{Errno, Result};
use dunix_transport::{FOREVER, Responder};
use dunix_wire::processes::{DescriptorImage, ProcessesAnswer, ProcessesCall, Refusal, TakeWish};
use dunix_wire::{Topic, decode, encode};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

/// How often a process is followed that moves on before it could be asked.
const FOLLOWED_MAX: usize = 8;
/// After which an asker looks again at a process on its way.
const PAUSE: Duration = Duration::from_millis(2);

/// Where a process was, and what its descriptor stood for if that lives elsewhere.
struct Seen {
    host_pid: u32,
    standing: Option<Standing>,
    /// It gets no privileges after the taker was judged.
    _errand: Errand,
}

impl Node {
    pub(crate) fn handle_take(self: &Arc<Node>, call: DoorbellCall) {
        let node = self.clone();
        self.runtime.spawn(async move {
            let _in_hand = node.passing.hands().take();
            match node.take(&call).await {
                Ok(fd) => call.answer_fd(fd.as_fd()),
                Err(errno) => {
                    if errno == Errno::AGAIN {
                        node.wake_soon(&call);
                    }
                    call.refuse(errno);
                }
            }
        });
    }

    fn wake_soon(self: &Arc<Node>, call: &DoorbellCall) {
        let Ok(caller) = call.caller() else { return };
        let node = self.clone();
        self.runtime.spawn(async move {
            tokio::time::sleep(PAUSE).await;
            node.wake(caller.pid);
        });
    }

    async fn take(self: &Arc<Node>, call: &DoorbellCall) -> Result<OwnedFd> {
        let asker = self.asker(call.caller()?.host_tid)?;
        let (pid, number) = (call.pid_arg(1)?.ok_or(Errno::SRCH)?, call.int_arg(2));
        if pid == Pid::INIT {
            // The keeper is nobody's to take from.
            return Err(Errno::PERM);
        }
        let wish = TakeWish { pid, number, asker };
        for _ in 0..FOLLOWED_MAX {
            let at = self.node_of(pid).await.ok_or(Errno::SRCH)?;
            let taken = if at == self.id {
                self.take_here(wish).await
            } else {
                self.take_at(at, wish).await
            };
            match taken {
                // It has moved, or ended: its number's leaser knows.
                Err(Errno::SRCH) => {}
                taken => return taken,
            }
        }
        Err(Errno::SRCH)
    }

    async fn take_here(self: &Arc<Node>, wish: TakeWish) -> Result<OwnedFd> {
        let node = self.clone();
        // The host's call waits for an exec of the process.
        let taken = self.runtime.spawn_blocking(move || node.take_now(wish)).await;
        taken.unwrap_or(Err(Errno::IO))
    }

    fn take_now(self: &Arc<Node>, wish: TakeWish) -> Result<OwnedFd> {
        let (seen, fd) = self.look_at(wish)?;
        self.tables.note_sent(std::process::id(), fd.as_raw_fd());
        let fd = match seen.standing.clone() {
            Some(standing) => self.token_of(fd, standing)?,
            None => fd,
        };
        self.check_still(wish, &seen).map(|()| fd)
    }

    /// How things are with the descriptor of a wish, and a duplicate of it.
    fn look_at(&self, wish: TakeWish) -> Result<(Seen, OwnedFd)> {
        let (host_pid, _errand) = self.open_to(wish)?;
        let seen = Seen { host_pid, standing: self.stands_for(wish.pid, wish.number), _errand };
        if seen.standing.is_none() && self.is_changing(wish.pid, host_pid) {
            // What has stood for an object may not be closed yet.
            return Err(Errno::AGAIN);
        }
        let fd = host::take_fd(host_pid, wish.number);
        self.check_still(wish, &seen)?;
        let fd = fd?;
        // It is becoming a duplicate of something.
        let is_between = seen.standing.is_none() && self.mirrors.have(&fd)?;
        if is_between { Err(Errno::AGAIN) } else { Ok((seen, fd)) }
    }

    /// Whether they still are so, once the object is kept for the taker. Its process does not wait for that: if it has closed the descriptor
    /// or moved meanwhile, the home may have let go before it has heard of the taker.
    fn check_still(&self, wish: TakeWish, seen: &Seen) -> Result<()> {
        let what = |standing: Option<&Standing>| standing.map(|(remote, _)| *remote);
        let now = self.stands_for(wish.pid, wish.number);
        let is_there = self.look(|state| state.settled(wish.pid))? == seen.host_pid;
        let is_same = what(now.as_ref()) == what(seen.standing.as_ref());
        if is_there && is_same { Ok(()) } else { Err(Errno::AGAIN) }
    }

    /// Notes where a process's image shows that it is closing or duplicating descriptors of other nodes.
    pub(super) fn note_changing(&self, pid: Pid, at: u64) {
        self.with(|state, _| state.locals.get_mut(&pid).map(|it| it.remote.changing_at = Some(at)));
    }

    fn is_changing(&self, pid: Pid, host_pid: u32) -> bool {
        let at = self.look(|state| state.locals.get(&pid)?.remote.changing_at);
        at.is_some_and(|at| {
            GuestMemory::of(host_pid).read_plain(at).is_ok_and(|word: u32| word != 0)
        })
    }

    /// Finds the process of a wish, checks it, and notes that what the process has open may be shared from now on.
    fn open_to(&self, wish: TakeWish) -> Result<(u32, Errand)> {
        // In one step, or strangers could keep a program from starting by asking again and again.
        let (host_pid, errand) = self.look(|state| -> Result<_> {
            Ok((state.settled(wish.pid)?, state.errand(wish.pid).ok_or(Errno::SRCH)?))
        })?;
        self.check_access(&wish.asker, host_pid)?;
        self.with(|state, _| {
            let host_pid = state.settled(wish.pid)?;
            let local = state.locals.get_mut(&wish.pid).ok_or(Errno::SRCH)?;
            local.was_taken_from = true;
            Ok((host_pid, errand))
        })
    }

    async fn take_at(self: &Arc<Node>, at: NodeId, wish: TakeWish) -> Result<OwnedFd> {
        let mesh = self.mesh.as_ref().ok_or(Errno::SRCH)?;
        let body = encode(&ProcessesCall::Take(wish));
        // No time-out: an answer that nobody awaits would leave its object kept for this node.
        let answer =
            mesh.call(at, Topic::Processes, body, FOREVER).await.map_err(|_| Errno::SRCH)?;
        let image = match decode(&answer) {
            Ok(ProcessesAnswer::Taken(taken)) => taken.map_err(errno_of)?,
            _ => return Err(Errno::PROTO),
        };
        let admitted = self.admit(vec![image]).await?.pop().ok_or(Errno::PROTO)?;
        self.underway(admitted)
    }

    /// Gives a process of another node what it wants of one of this.
    pub(crate) async fn give_taken(self: &Arc<Node>, to: NodeId, wish: TakeWish, reply: Responder) {
        let _in_hand = self.passing.hands().take();
        let (taken, offer) = match self.describe_taken(to, wish).await {
            Ok((image, offer)) => (Ok(image), Some(offer)),
            Err(errno) => (Err(wire_errno(errno)), None),
        };
        // Who dies before the answer comes lets go of all.
        if let Some(offer) = offer {
            offer.was_taken();
        }
        reply.send(encode(&ProcessesAnswer::Taken(taken)));
    }

    async fn describe_taken(
        self: &Arc<Node>,
        to: NodeId,
        wish: TakeWish,
    ) -> Result<(DescriptorImage, Offer)> {
        let node = self.clone();
        let looked = self.runtime.spawn_blocking(move || node.look_at(wish));
        let (seen, _) = looked.await.unwrap_or(Err(Errno::IO))?;
        let offer = self.describe_sent(to, wish.pid, seen.host_pid, vec![wish.number]).await;
        self.check_still(wish, &seen)?;
        let mut offer = offer?;
        let image = std::mem::take(&mut offer.descriptors).pop().ok_or(Errno::IO)?;
        Ok((image, offer))
    }
}

impl RemoteTable {
    /// Its process has another image.
    pub(crate) fn forget_image(&mut self) {
        self.changing_at = None;
    }
}

impl State {
    /// The host process of one whose descriptors are where they stay for now; `EAGAIN` while they are not.
    fn settled(&self, pid: Pid) -> Result<u32> {
        let local = self.locals.get(&pid).filter(|local| !local.is_ending).ok_or(Errno::SRCH)?;
        match self.table.check_move(pid) {
            Err(Refusal::NoSuchProcess | Refusal::Ended) => return Err(Errno::SRCH),
            Err(Refusal::Starting | Refusal::AlreadyMoving | Refusal::StillArriving) => {
                return Err(Errno::AGAIN);
            }
            _ => {}
        }
        if local.is_starting() || local.is_executing_away || self.is_moving(pid) {
            return Err(Errno::AGAIN);
        }
        self.host_pid(pid).ok_or(Errno::SRCH)
    }

    /// Whether a process is on its way to another node, or to this one.
    pub(crate) fn is_moving(&self, pid: Pid) -> bool {
        self.moves.leaving_by(pid).is_some() || self.moves.arriving_by(pid).is_some()
    }
}
