//! Host processes that are to become somebody, in the guests' namespaces (decision 0088).
//!
//! ```text
//! keeper --spawns--> stem, with nothing but the shim --forks--> shell
//!                                                                 `-- laid out by a pattern: a stem again --forks--> shell
//! ```

use super::image::Facts;
use crate::moving::memory::mappings::areas_of;
use crate::moving::memory::postcopy;
use crate::moving::memory::smaps::Area;
use crate::moving::parked::hall::{ARRIVING_TID, Hall};
use crate::moving::parked::script::{self, Particulars, Script};
use crate::node::{Node, lock};
use crate::slots::SlotIndex;
use dunix_guest_abi::moving::SCRIPT_FORK;
use dunix_keeper::protocol::SpawnSpec;
use dunix_linux::Errno;
use dunix_linux::userfault::Userfault;
use dunix_wire::processes::Refusal;
use dunix_wire::processes::resident::Privileges;
use rustix::process::{Resource, getrlimit};
use rustix::rand::{GetRandomFlags, getrandom};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Most stems that are kept for privileges; who comes with further ones has a stem to himself.
const STEMS_MAX: usize = 8;
/// How long a stem's child may take to ring.
const BIRTH_WAIT: Duration = Duration::from_secs(10);
/// A bit of shells' tokens that those of launches, which are counted, lack.
const NO_LAUNCH: u64 = 1 << 63;
const STARTING: &str = "starting a process";
/// How long what is made ready for arrivals is kept.
pub(crate) const READY_LIFETIME: Duration = Duration::from_secs(30);

/// A shell whose host process is not known yet.
pub(crate) struct Spawning {
    slot: SlotIndex,
    done: oneshot::Sender<Result<Shell, Errno>>,
}

/// A process in arrival mode whose first thread waits for scripts. Dropped, it ends.
pub(crate) struct Shell {
    pub(crate) hall: Arc<Hall>,
    /// For pages that follow.
    userfault: Option<Result<Userfault, Refusal>>,
    /// What its first stem had mapped, and its permitted capabilities, when that was made.
    pub(crate) areas: Arc<[Area]>,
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

/// A shell that stays as it is, and of which others are forked.
#[derive(Default)]
pub(crate) struct Stem(tokio::sync::Mutex<Option<Shell>>);

impl Stem {
    /// A shell with a copy of its memory. If there is none yet, or it has ended, `grown` becomes it.
    ///
    /// # Errors
    /// Those of `grown`; why the node can have no further process.
    pub(crate) async fn fork(
        &self,
        node: &Arc<Node>,
        grown: impl Future<Output = Result<Shell, Refusal>>,
    ) -> Result<Shell, Refusal> {
        let mut place = self.0.lock().await;
        // Taken out: it ends if its script is given up, which might still run when the next one is written.
        let stem = match place.take().filter(|stem| !stem.hall.has_ended()) {
            Some(stem) => stem,
            None => grown.await?,
        };
        let expected = node.expect_shell()?;
        let mut script = Script::new();
        script.must(STARTING, SCRIPT_FORK, [expected.token, 0, 0, 0, 0, 0]);
        let forked = node.run_script(&stem.hall, FIRST, &script, &Particulars::default()).await;
        forked.map_err(|refusal| match refusal {
            // It is not the process that moves which has.
            Refusal::Ended => script::host(Errno::IO, STARTING),
            refusal => refusal,
        })?;
        let (areas, capabilities) = (stem.areas.clone(), stem.capabilities);
        *place = Some(stem);
        drop(place);
        // Nobody hears of a child that is killed before it has rung.
        let serving = tokio::time::timeout(BIRTH_WAIT, expected.serving()).await;
        let mut shell = serving.unwrap_or(Err(Refusal::TooSlow))?;
        (shell.areas, shell.capabilities) = (areas, capabilities);
        shell.userfault = Some(postcopy::userfault_of(node, &shell.hall).await);
        Ok(shell)
    }

    /// Whether it has a host process that waits.
    pub(crate) fn is_standing(&self) -> bool {
        self.0.try_lock().is_ok_and(|stem| stem.as_ref().is_some_and(|it| !it.hall.has_ended()))
    }
}

/// A shell that is being made. Dropped before that is known, its slot is free again, and the process ends if it comes after all.
struct Expected {
    node: Arc<Node>,
    /// By which it is known. Who could guess it would be given another's memory.
    token: u64,
    outcome: oneshot::Receiver<Result<Shell, Errno>>,
}

impl Expected {
    /// Waits until it serves scripts, for as long as its caller does.
    async fn serving(mut self) -> Result<Shell, Refusal> {
        let shell = (&mut self.outcome).await.map_err(|_| Refusal::ShuttingDown)?;
        let shell = shell.map_err(|errno| script::host(errno, STARTING))?;
        while !shell.hall.parked().contains_key(&shell.hall.host_pid) {
            if shell.hall.has_ended() {
                return Err(script::host(Errno::IO, STARTING));
            }
            shell.hall.changed.notified().await;
        }
        Ok(shell)
    }
}

impl Drop for Expected {
    fn drop(&mut self) {
        self.node.shell_refused(self.token, Errno::CANCELED);
    }
}

impl Node {
    /// A new shell that serves scripts, for a process with these privileges.
    pub(crate) async fn make_shell(self: &Arc<Node>, of: Privileges) -> Result<Shell, Refusal> {
        self.stem_for(of).fork(self, self.spawn_shell()).await
    }

    /// A stem with nothing but the shim. Forks of one get their new mappings from the same place on, so only equals have it in common.
    fn stem_for(self: &Arc<Node>, privileges: Privileges) -> Arc<Stem> {
        let mut stems = lock(&self.stems);
        if stems.len() >= STEMS_MAX && !stems.contains_key(&privileges) {
            return Arc::default();
        }
        let new = || {
            self.give_up_later(move |node| {
                let old = lock(&node.stems).remove(&privileges);
                drop(old);
            });
            Arc::default()
        };
        stems.entry(privileges).or_insert_with(new).clone()
    }

    /// Gives up what was made ready for an arrival, if none has taken it in time.
    pub(crate) fn give_up_later(self: &Arc<Node>, forget: impl FnOnce(&Node) + Send + 'static) {
        let node = self.clone();
        self.runtime.spawn(async move {
            tokio::time::sleep(READY_LIFETIME).await;
            forget(&node);
        });
    }

    fn expect_shell(self: &Arc<Node>) -> Result<Expected, Refusal> {
        let mut secret = [0; 8];
        getrandom(&mut secret, GetRandomFlags::empty()).map_err(|e| script::host(e, STARTING))?;
        let token = u64::from_ne_bytes(secret) | NO_LAUNCH;
        let slot = self.with(|state, _| {
            if state.is_shutting_down {
                return Err(Refusal::ShuttingDown);
            }
            state.slots.take().ok_or(Refusal::TargetFull)
        })?;
        self.arena.begin_park(slot);
        let (done, outcome) = oneshot::channel();
        lock(&self.spawning).insert(token, Spawning { slot, done });
        Ok(Expected { node: self.clone(), token, outcome })
    }

    /// Has the keeper make a shell, and waits until that serves scripts.
    async fn spawn_shell(self: &Arc<Node>) -> Result<Shell, Refusal> {
        let (daemon_end, guest_end) = self.boot_socket().map_err(|e| script::host(e, STARTING))?;
        let expected = self.expect_shell()?;
        let token = expected.token;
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
        let mut shell = expected.serving().await?;
        let areas = areas_of(shell.hall.host_pid, "maps");
        shell.areas = areas.map_err(|errno| script::host(errno, "reading mappings"))?.into();
        shell.capabilities = Facts::of(shell.hall.host_pid)?.capabilities[1];
        Ok(shell)
    }

    /// The keeper or a stem has forked; if that was for a shell which is still expected, this is its slot.
    pub(crate) fn shell_spawned(&self, token: u64, host_pid: u32) -> Option<SlotIndex> {
        let Spawning { slot, done } = lock(&self.spawning).remove(&token)?;
        let pinned = self.with(|state, _| state.slots.pin(slot));
        match self.halls.open(host_pid, pinned, true) {
            // It ends if nobody waits for it any more, or gives up before he has taken it.
            Some(hall) => drop(done.send(Ok(Shell {
                hall,
                userfault: None,
                areas: Arc::default(),
                capabilities: 0,
                is_settled: false,
            }))),
            None => {
                crate::launch::kill(host_pid);
                self.with(|state, _| state.slots.give_back(slot));
                let _ = done.send(Err(Errno::EXIST));
            }
        }
        Some(slot)
    }

    /// Nobody forks for this token, or waits for that; tells whether it was a shell's.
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
