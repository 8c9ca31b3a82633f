//! mmap(2) of shared memory whose pages go to whoever uses them ([`crate::shared`]).
//!
//! ```text
//! mmap(2) --> is it spread, or can it be? --yes--> the process stands still, its memory is mapped --> the call, made anew, hears where
//!                                         `--no--> the process goes to the memory, or is there: the host maps it
//! ```
//! Invariant: memory is mapped only for the image that has asked. The next may have privileges; its start forgets calls and jobs.

use super::visit::{GOES_AGAIN_AFTER, GOES_WITHIN};
use crate::call::wire_errno;
use crate::moving::{MapWish, key_of_file, memory_name};
use crate::node::{Local, Node};
use crate::remote::RemoteFd;
use crate::remote::home::execute::failed;
use crate::remote::home::objects::Purpose;
use crate::shared::Replica;
use dunix_ids::{NodeId, Pid};
use dunix_linux::{Errno, Result};
use dunix_wire::Topic;
use dunix_wire::processes::image::RemoteKind;
use dunix_wire::processes::{CallOutcome, ProcessesAnswer, ProcessesCall, SpreadMemory};
use rustix::fs::{OFlags, fcntl_getfl, fstat};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};

/// How long the home may take to spread memory; then the process goes there.
const SPREAD_WITHIN: Duration = Duration::from_secs(10);

/// A call for which a process has memory mapped while it stands still. It makes the call anew, or another thread makes the same one.
#[derive(Clone, Debug)]
pub(crate) struct MapJob {
    wish: MapWish,
    outcome: watch::Receiver<Option<i64>>,
}

impl Node {
    /// The outcome of a call that a process makes anew, if it is there.
    pub(crate) fn take_mapped(&self, pid: Pid, wish: &MapWish) -> Option<i64> {
        self.with(|state, _| {
            let jobs = &mut state.locals.get_mut(&pid)?.mapping;
            let at = jobs.iter().position(|job| job.wish == *wish)?;
            let outcome = *jobs[at].outcome.borrow();
            outcome.inspect(|_| drop(jobs.remove(at)))
        })
    }

    /// Begins to map a descriptor whose object another node has; the ticket of the call. It has an outcome only if the process neither stands still
    /// for it nor goes there.
    pub(crate) fn begin_mapping(
        self: &Arc<Node>,
        pid: Pid,
        fd: RemoteFd,
        wish: MapWish,
    ) -> Result<u64> {
        self.begin_exchange(pid, |node, ticket, cancelled| async move {
            let Some(replica) = node.share(pid, fd, wish).await? else {
                return Err(node.follow_memory(pid, fd.object.home, &cancelled).await);
            };
            let value = node.map((pid, ticket), replica, wish, &cancelled).await;
            Ok((node.id, CallOutcome { value, ..CallOutcome::default() }, Vec::new()))
        })
    }

    /// Asks the home of a file of memory to spread it; none: who maps it has to go there.
    async fn share(&self, pid: Pid, fd: RemoteFd, wish: MapWish) -> Result<Option<Arc<Replica>>> {
        let Some(mesh) = self.mesh.as_ref().filter(|_| wish.is_shared()) else { return Ok(None) };
        let (object, user) = (fd.object.serial, self.effective_user(pid).ok_or(Errno::SRCH)?);
        let call = ProcessesCall::ShareMemory { object, writes: wish.writes(), user };
        let body = dunix_wire::encode(&call);
        let answer = mesh.call(fd.object.home, Topic::Processes, body, SPREAD_WITHIN).await;
        match answer.map(|answer| dunix_wire::decode(&answer)) {
            Ok(Ok(ProcessesAnswer::Shared(Ok(memory)))) => {
                let SpreadMemory { object, name, bytes } = memory;
                Ok(self.shared.join(object, &name, bytes).await.ok())
            }
            Ok(Ok(ProcessesAnswer::Shared(Err(dunix_wire::processes::Errno::EACCES)))) => {
                Err(Errno::ACCESS)
            }
            _ => Ok(None),
        }
    }

    /// At the home: spreads what a process of another node is about to map.
    pub(crate) async fn share_for(
        self: &Arc<Node>,
        object: u64,
        writes: bool,
        user: u32,
    ) -> core::result::Result<SpreadMemory, dunix_wire::processes::Errno> {
        let shared = async {
            let object = self.homes.get(object).ok_or(Errno::STALE)?;
            if object.purpose != Purpose::Calls(RemoteKind::File) {
                return Err(Errno::NODEV);
            }
            let file = object.duplicate()?;
            may_map(&file, writes)?;
            if !self.may_be_lent(&file, user) {
                return Err(Errno::NODEV);
            }
            let (replica, name) = self.spread_opened(file, writes).await.map_err(|refusal| {
                tracing::debug!(%refusal, "who maps memory goes to it");
                Errno::NODEV
            })?;
            let (object, bytes) = (replica.object, replica.bytes());
            Ok(SpreadMemory { object, name, bytes })
        };
        shared.await.map_err(wire_errno)
    }

    /// Maps a file of this node for a process of it if its pages go from node to node; else none, and the host maps it.
    pub(super) async fn map_if_spread(
        self: &Arc<Node>,
        (pid, ticket): (Pid, u64),
        file: &OwnedFd,
        wish: MapWish,
        cancelled: &Notify,
    ) -> Option<i64> {
        memory_name(file)?;
        let stat = fstat(file).ok()?;
        let replica = self.shared.replica_or_mapper(key_of_file(&stat), pid)?;
        let fits = replica.fit(u64::try_from(stat.st_size).unwrap_or(0));
        Some(match fits.and_then(|()| may_map(file, wish.writes())) {
            Ok(()) if !self.may_be_lent(file, self.effective_user(pid)?) => {
                failed(Errno::NODEV).value
            }
            Ok(()) => self.map((pid, ticket), replica, wish, cancelled).await,
            Err(errno) => failed(errno).value,
        })
    }

    /// Has memory mapped for a process, unless somebody is at it for the same call. The outcome of the call: `EINTR` if it is to be made anew.
    async fn map(
        self: &Arc<Node>,
        (pid, ticket): (Pid, u64),
        replica: Arc<Replica>,
        wish: MapWish,
        cancelled: &Notify,
    ) -> i64 {
        let (sender, outcome) = watch::channel(None);
        let ours = MapJob { wish, outcome };
        let job = self.with(|state, _| {
            state.in_flight.get(&(pid, ticket))?;
            let jobs = &mut state.locals.get_mut(&pid)?.mapping;
            let known = jobs.iter().find(|job| job.wish == wish).cloned();
            if known.is_none() {
                jobs.push(ours.clone());
            }
            Some(known)
        });
        let Some(known) = job else { return failed(Errno::INTR).value };
        if known.is_none() {
            let node = self.clone();
            self.runtime.spawn(async move {
                node.map_standing(pid, replica, wish, &sender).await;
            });
        }
        let mut outcome = known.unwrap_or(ours).outcome;
        tokio::select! {
            // The process has not stood still: it has no other way to hear of it.
            ended = outcome.wait_for(Option::is_some) => {
                let value = ended.ok().and_then(|value| *value);
                self.take_mapped(pid, &wish);
                value.unwrap_or_else(|| failed(Errno::NOMEM).value)
            }
            () = cancelled.notified() => failed(Errno::INTR).value,
        }
    }

    async fn map_standing(
        self: &Arc<Node>,
        pid: Pid,
        memory: Arc<Replica>,
        wish: MapWish,
        outcome: &watch::Sender<Option<i64>>,
    ) {
        let deadline = Instant::now() + GOES_WITHIN;
        let ours = outcome.subscribe();
        let has_job = |it: &Local| it.mapping.iter().any(|job| job.outcome.same_channel(&ours));
        let mut has_waited = false;
        let frozen = loop {
            match self.freeze(pid).await {
                _ if !self.look(|state| state.locals.get(&pid).is_some_and(has_job)) => {
                    return self.note(pid, "maps nothing for a program that has gone".into());
                }
                Ok(frozen) => break Ok(frozen),
                Err(refusal) if refusal.is_passing() && Instant::now() < deadline => {
                    if !std::mem::replace(&mut has_waited, true) {
                        self.note(pid, format!("waits to map memory of other nodes: {refusal}"));
                    }
                    tokio::time::sleep(GOES_AGAIN_AFTER).await;
                }
                Err(refusal) => break Err(refusal),
            }
        };
        let mapped = match &frozen {
            Ok(frozen) => self.map_spread(frozen, memory, &wish).await,
            Err(refusal) => Err(refusal.clone()),
        };
        let value = mapped.unwrap_or_else(|refusal| {
            self.note(pid, format!("cannot map memory of other nodes: {refusal}"));
            failed(Errno::NOMEM).value
        });
        // Before it runs again, and asks.
        outcome.send_replace(Some(value));
        drop(frozen);
    }

    /// Brings a process to the node of memory that it maps; why it is not there.
    async fn follow_memory(self: &Arc<Node>, pid: Pid, home: NodeId, cancelled: &Notify) -> Errno {
        let deadline = Instant::now() + GOES_WITHIN;
        loop {
            match self.go_to(pid, home, deadline, cancelled).await {
                Ok(true) => {}
                Ok(false) => return Errno::NODEV,
                Err(errno) => return errno,
            }
        }
    }
}

/// Whether a descriptor lets a process map the file with `MAP_SHARED` (mmap(2)).
fn may_map(file: &OwnedFd, writes: bool) -> Result<()> {
    match fcntl_getfl(file)? & (OFlags::RWMODE | OFlags::PATH) {
        OFlags::RDWR => Ok(()),
        OFlags::RDONLY if !writes => Ok(()),
        _ => Err(Errno::ACCESS),
    }
}
