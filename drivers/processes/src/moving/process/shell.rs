//! Host processes that are to become somebody: made by the keeper, in the guests' namespaces, with
//! nothing but the shim.

use super::image::Facts;
use crate::moving::memory::mappings::areas_of;
use crate::moving::memory::postcopy;
use crate::moving::memory::smaps::Area;
use crate::moving::parked::hall::{ARRIVING_TID, Hall};
use crate::moving::parked::script;
use crate::node::{Node, lock};
use crate::slots::SlotIndex;
use dunix_keeper::protocol::SpawnSpec;
use dunix_linux::userfault::Userfault;
use dunix_linux::{Errno, scm};
use dunix_wire::processes::Refusal;
use rustix::process::{Resource, getrlimit};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Shells that wait for an arrival; beyond it none is made ready.
const READY_MAX: usize = 2;
/// How long making one ready may take.
const READY_WAIT: Duration = Duration::from_secs(10);
/// How long one waits before it is given up.
pub(crate) const READY_LIFETIME: Duration = Duration::from_secs(30);

/// A spawn that the keeper has not answered yet.
pub(crate) struct Spawning {
    slot: SlotIndex,
    done: oneshot::Sender<Result<Shell, Errno>>,
}

/// A process in arrival mode whose first thread waits for scripts. Dropped, it ends.
pub(crate) struct Shell {
    pub(crate) hall: Arc<Hall>,
    /// For pages that follow.
    userfault: Option<Result<Userfault, Refusal>>,
    /// What it had mapped, and its permitted capabilities, when it was made.
    pub(crate) areas: Vec<Area>,
    pub(crate) capabilities: u64,
    is_settled: bool,
}

impl Shell {
    /// The userfaultfd of its memory.
    ///
    /// # Errors
    /// Why it could not be made.
    pub(crate) fn userfault(&mut self) -> Result<Userfault, Refusal> {
        self.userfault.take().unwrap_or(Err(Refusal::Protocol))
    }

    /// It has become a process of this node.
    pub(crate) fn settle(mut self) {
        self.is_settled = true;
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        if !self.is_settled {
            self.hall.kill();
        }
    }
}

impl Node {
    /// A shell that serves scripts: one that is ready, or a new one.
    pub(crate) async fn take_shell(self: &Arc<Node>) -> Result<Shell, Refusal> {
        loop {
            let Some(shell) = lock(&self.shells).pop() else { break };
            if !shell.hall.has_ended() {
                return Ok(shell);
            }
        }
        self.make_shell().await
    }

    /// Has a shell ready for the next arrival: where one process has moved to, others follow.
    pub(crate) fn ready_a_shell(self: &Arc<Node>) {
        if lock(&self.shells).len() < READY_MAX {
            let node = self.clone();
            self.runtime.spawn(async move { node.add_shell().await });
        }
    }

    /// Makes a shell that is ready for a while, if it can be made.
    async fn add_shell(self: &Arc<Node>) {
        let made = tokio::time::timeout(READY_WAIT, self.make_shell()).await;
        let Ok(Ok(shell)) = made else { return };
        let host_pid = shell.hall.host_pid;
        lock(&self.shells).push(shell);
        self.give_up_later(move |node| {
            lock(&node.shells).retain(|shell| shell.hall.host_pid != host_pid);
        });
    }

    /// Gives up what was made ready for an arrival, if none has taken it in time.
    pub(crate) fn give_up_later(self: &Arc<Node>, forget: impl FnOnce(&Node) + Send + 'static) {
        let node = self.clone();
        self.runtime.spawn(async move {
            tokio::time::sleep(READY_LIFETIME).await;
            forget(&node);
        });
    }

    /// Makes a shell and waits until it serves scripts.
    async fn make_shell(self: &Arc<Node>) -> Result<Shell, Refusal> {
        let mut shell = self.spawn_shell().await?;
        loop {
            if shell.hall.parked().contains_key(&shell.hall.host_pid) {
                shell.userfault = Some(postcopy::userfault_of(self, &shell.hall).await);
                let areas = areas_of(shell.hall.host_pid, "maps");
                shell.areas = areas.map_err(|errno| script::host(errno, "reading mappings"))?;
                shell.capabilities = Facts::of(shell.hall.host_pid)?.capabilities[1];
                return Ok(shell);
            }
            if shell.hall.has_ended() {
                return Err(script::host(Errno::IO, "starting a process"));
            }
            // Bounded by whoever prepares.
            shell.hall.changed.notified().await;
        }
    }

    async fn spawn_shell(self: &Arc<Node>) -> Result<Shell, Refusal> {
        let host = |errno| script::host(errno, "starting a process");
        let (daemon_end, guest_end) = scm::packet_pair().map_err(host)?;
        let (done, outcome) = oneshot::channel();
        let (token, slot) = self.with(|state, _| {
            if state.is_shutting_down {
                return Err(Refusal::ShuttingDown);
            }
            Ok((state.fresh_number(), state.slots.take().ok_or(Refusal::TargetFull)?))
        })?;
        self.arena.begin_park(slot);
        lock(&self.spawning).insert(token, Spawning { slot, done });
        lock(&self.arrivals).push((token, daemon_end));
        self.ring_bell();
        let most = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
        let spec = SpawnSpec {
            root: self.root.clone(),
            cwd: b"/".to_vec(),
            groups: Some(Vec::new()),
            umask: 0o22,
            is_arrival: true,
            // Until it gets those of the process, whose descriptors may have any number.
            limits: vec![(Resource::Nofile as u32, most, most)],
            ..SpawnSpec::default()
        };
        if let Err(error) = self.ask_spawn(token, spec, guest_end, Vec::new()).await {
            tracing::error!(node = %self.id, %error, "the keeper cannot be asked for a process");
            self.shell_refused(token, Errno::IO);
        }
        match outcome.await {
            Ok(Ok(shell)) => Ok(shell),
            Ok(Err(errno)) => Err(host(errno)),
            Err(_) => Err(Refusal::ShuttingDown),
        }
    }

    /// The keeper has forked; tells whether it was for a shell.
    pub(crate) fn shell_spawned(&self, token: u64, host_pid: u32) -> bool {
        let Some(Spawning { slot, done }) = lock(&self.spawning).remove(&token) else {
            return false;
        };
        let pinned = self.with(|state, _| state.slots.pin(slot));
        match self.halls.open(host_pid, pinned, true) {
            // It ends if nobody waits for it any more, or gives up before he has taken it.
            Some(hall) => drop(done.send(Ok(Shell {
                hall,
                userfault: None,
                areas: Vec::new(),
                capabilities: 0,
                is_settled: false,
            }))),
            None => {
                crate::launch::kill(host_pid);
                self.with(|state, _| state.slots.give_back(slot));
                let _ = done.send(Err(Errno::EXIST));
            }
        }
        true
    }

    /// The keeper could not fork; tells whether it was for a shell.
    pub(crate) fn shell_refused(&self, token: u64, errno: Errno) -> bool {
        let Some(Spawning { slot, done }) = lock(&self.spawning).remove(&token) else {
            return false;
        };
        self.arena.end_park(slot);
        self.with(|state, _| state.slots.give_back(slot));
        let _ = done.send(Err(errno));
        true
    }
}

/// The first thread's name in scripts.
pub(crate) const FIRST: u32 = ARRIVING_TID;
