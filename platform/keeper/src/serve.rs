//! The keeper's loop: one thread, four things to wait for.

use crate::freezer::Freezer;
use crate::guest::{GuestFds, become_guest};
use crate::nursery::Nursery;
use crate::processors::Processors;
use crate::protocol::{self, ProtocolError, Report, Request, SPAWN_FDS_MAX, SpawnSpec};
use dunix_linux::child::{self, Change, Fork};
use dunix_linux::cpu_clocks::thread_time;
use dunix_linux::served_mount::let_go;
use dunix_linux::{Errno, scm, signal};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use std::io::ErrorKind;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

/// How often the keeper looks whether the daemon lives if nothing happens.
const LOOK_AFTER: Duration = Duration::from_secs(1);
/// No more than this share of the time (one in so many) goes to sweeps that find nothing: with 5,000 children each takes 0.2 ms.
const SWEEP_EFFORT: u32 = 10;
/// A sweep that takes no longer counts as free: the clock of CPU time is a system call, and takes about as long as one among few children.
const SWEEP_FREE: Duration = Duration::from_micros(10);
/// Bytes of `struct signalfd_siginfo`, and where its `ssi_pid` is.
const SIGNAL_BYTES: usize = 128;
const SENDER_AT: usize = 12;

/// Why a keeper ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The daemon asked for it, closed its socket or exited with status 0.
    Asked,
    /// The daemon died.
    DaemonDied(Change),
    /// The lifeline closed.
    LifelineClosed,
}

/// Process 1 of a node (or, in tests, any single-threaded process).
#[derive(Debug)]
pub struct Keeper {
    socket: OwnedFd,
    lifeline: Option<OwnedFd>,
    daemon: Option<u32>,
    children: OwnedFd,
    /// A SIGCHLD has come since all children were asked about, and others may have merged with it.
    owes_sweep: bool,
    /// They are not asked about before this.
    next_sweep: Instant,
    /// The last sweep was not [free](SWEEP_FREE), so the effort of the next one is measured.
    sweeps_slowly: bool,
    /// Descriptors that came ahead of their spawn; at most [`SPAWN_FDS_MAX`].
    ahead: Vec<OwnedFd>,
    /// The host group that guests join while it exists.
    group: Option<u32>,
    /// See [`Keeper::with_guest_doors`].
    doors: Vec<OwnedFd>,
    /// There is one once a guest has been started, if there are doors.
    nursery: Option<Nursery>,
    freezer: Option<Freezer>,
    processors: Processors,
}

impl Keeper {
    /// Prepares to serve: `socket` leads to the daemon, `lifeline` ends the node when it closes,
    /// `daemon` is the daemon's host PID if it is this process's child.
    pub fn new(
        socket: OwnedFd,
        lifeline: Option<OwnedFd>,
        daemon: Option<u32>,
    ) -> Result<Keeper, Errno> {
        // Fails only for a group leader, which process 1 and a fresh child are not.
        let _ = rustix::process::setsid();
        let children = signal::child_signals()?;
        set_socket_timeout(&socket, Timeout::Send, Some(Freezer::LOOK_EVERY))?;
        Ok(Keeper {
            socket,
            lifeline,
            daemon,
            children,
            owes_sweep: false,
            next_sweep: Instant::now(),
            sweeps_slowly: false,
            ahead: Vec::new(),
            group: None,
            doors: Vec::new(),
            nursery: None,
            freezer: None,
            processors: Processors::own(),
        })
    }

    /// Makes guests start in control groups, which are entered by writing `0` to each of these open
    /// `cgroup.procs` files (cgroups(7)). None means that guests stay in the keeper's groups.
    #[must_use]
    pub fn with_guest_doors(mut self, doors: Vec<OwnedFd>) -> Keeper {
        self.doors = doors;
        self
    }

    /// Has guests stand still while the node has no lease.
    #[must_use]
    pub fn with_freezer(mut self, freezer: Freezer) -> Keeper {
        self.freezer = Some(freezer);
        self
    }

    /// Serves until the node ends; every child is dead and reaped when it returns.
    pub fn run(mut self) -> Ending {
        let ending = loop {
            match self.serve_once() {
                Ok(None) => {}
                Ok(Some(ending)) => break ending,
                // The daemon is gone or mad: either way the node ends.
                Err(_) => break self.end_daemon(),
            }
        };
        self.end_children();
        ending
    }

    fn serve_once(&mut self) -> Result<Option<Ending>, ProtocolError> {
        let (socket, children, lifeline) = self.wait().map_err(std::io::Error::from)?;
        if lifeline {
            return Ok(Some(Ending::LifelineClosed));
        }
        // Reports first: a spawn must not be confused by a PID that was free already.
        if children && let Some(ending) = self.report_signalled()? {
            return Ok(Some(ending));
        }
        if self.owes_sweep
            && Instant::now() >= self.next_sweep
            && let Some(ending) = self.sweep()?
        {
            return Ok(Some(ending));
        }
        if socket {
            return self.handle_request();
        }
        Ok(None)
    }

    /// Waits for (socket, children, lifeline), or until a sweep is due; holds guests to the lease meanwhile.
    fn wait(&mut self) -> Result<(bool, bool, bool), Errno> {
        let until_sweep = self.next_sweep.saturating_duration_since(Instant::now());
        let look = if self.is_frozen() { Freezer::LOOK_EVERY } else { LOOK_AFTER };
        let longest = if self.owes_sweep { until_sweep.min(look) } else { look };
        let awaited = [
            Some(self.socket.as_fd()),
            Some(self.children.as_fd()),
            self.lifeline.as_ref().map(AsFd::as_fd),
            self.freezer.as_ref().and_then(Freezer::alarm),
        ];
        let [socket, children, lifeline, lease] = ready_within(awaited, longest)?;
        if lease || self.is_frozen() {
            self.follow_lease()?;
        }
        if !(socket || children || self.owes_sweep) {
            self.free_dying_daemon();
        }
        Ok((socket, children, lifeline))
    }

    /// Nothing tells of one that has died but for a thread that waits for its tree, which it served itself.
    fn free_dying_daemon(&self) {
        if self.daemon.is_some_and(child::is_dying) {
            let_go();
        }
    }

    fn is_frozen(&self) -> bool {
        self.freezer.as_ref().is_some_and(Freezer::is_frozen)
    }

    fn follow_lease(&mut self) -> Result<(), Errno> {
        self.freezer.as_mut().map_or(Ok(()), Freezer::follow)
    }

    /// Tells the daemon. One that does not read may be about to lose its lease, or be dead.
    fn say(&mut self, report: &Report) -> Result<(), ProtocolError> {
        loop {
            match protocol::say(self.socket.as_fd(), report) {
                Err(ProtocolError::Host(error)) if error.kind() == ErrorKind::WouldBlock => {
                    self.follow_lease().map_err(std::io::Error::from)?;
                    self.free_dying_daemon();
                }
                said => return said,
            }
        }
    }

    /// Reports the child that a SIGCHLD names.
    fn report_signalled(&mut self) -> Result<Option<Ending>, ProtocolError> {
        let mut info = [0; SIGNAL_BYTES];
        if rustix::io::read(&self.children, &mut info).is_err() {
            return Ok(None);
        }
        self.owes_sweep = true;
        let sender = info[SENDER_AT..].first_chunk().map(|pid| u32::from_ne_bytes(*pid));
        // Who sends one from outside the namespace has no number.
        let Some(pid) = sender.filter(|pid| *pid != 0) else { return Ok(None) };
        match child::next_change(Some(pid)) {
            Ok(Some(report)) => self.report(&report),
            // A sweep has found it, or the sender is no child.
            _ => Ok(None),
        }
    }

    /// Reports all children that have changed.
    fn sweep(&mut self) -> Result<Option<Ending>, ProtocolError> {
        loop {
            let (before, began) = (self.sweeps_slowly.then(thread_time), Instant::now());
            let Some(report) = child::next_change(None).map_err(std::io::Error::from)? else {
                self.sweeps_slowly = began.elapsed() > SWEEP_FREE;
                let effort =
                    before.map_or(Duration::ZERO, |before| thread_time().saturating_sub(before));
                self.next_sweep = Instant::now() + effort * SWEEP_EFFORT;
                self.owes_sweep = false;
                return Ok(None);
            };
            if let Some(ending) = self.report(&report)? {
                return Ok(Some(ending));
            }
        }
    }

    fn report(&mut self, report: &child::Report) -> Result<Option<Ending>, ProtocolError> {
        let child::Report { pid, uid, change, usage } = *report;
        let ended = matches!(change, Change::Exited(_) | Change::Killed { .. });
        if ended && self.daemon == Some(pid) {
            self.daemon = None;
            return Ok(Some(match change {
                Change::Exited(0) => Ending::Asked,
                change => Ending::DaemonDied(change),
            }));
        }
        if self.nursery.as_ref().is_some_and(|nursery| nursery.pid() == pid) {
            self.nursery = self.nursery.take().filter(|_| !ended);
            // A kill may have been for want of memory, and would be put down to another.
            if !matches!(change, Change::Killed { .. }) {
                return Ok(None);
            }
        }
        let change = change.into();
        self.say(&Report::Changed { pid, uid, change, usage })?;
        Ok(None)
    }

    /// Says how the daemon ended, whose socket has closed: an exit closes it before it can be waited for.
    fn end_daemon(&mut self) -> Ending {
        let daemon = self.daemon.take().and_then(|pid| Pid::from_raw(pid.cast_signed()));
        let Some(daemon) = daemon else { return Ending::Asked };
        // One that has begun to exit keeps its status; one that has not must not go on without its node.
        let _ = kill_process(daemon, Signal::KILL);
        let_go();
        let ended = waitpid(Some(daemon), WaitOptions::empty()).ok().flatten();
        let Some((_, status)) = ended else { return Ending::Asked };
        match (status.exit_status(), status.terminating_signal()) {
            (Some(0), _) | (None, None) => Ending::Asked,
            (Some(status), _) => Ending::DaemonDied(Change::Exited(status)),
            (None, Some(signal)) => Ending::DaemonDied(Change::Killed { signal, core: false }),
        }
    }

    fn handle_request(&mut self) -> Result<Option<Ending>, ProtocolError> {
        let mut body = [0; protocol::MESSAGE_BYTES_MAX];
        let (length, fds) =
            scm::receive(self.socket.as_fd(), &mut body, true).map_err(std::io::Error::from)?;
        if length == 0 {
            return Ok(Some(self.end_daemon()));
        }
        if self.ahead.len() + fds.len() > SPAWN_FDS_MAX {
            return Err(ProtocolError::TooMuch("number of descriptors"));
        }
        self.ahead.extend(fds);
        match postcard::from_bytes_exact(&body[..length])? {
            Request::Descriptors => {}
            Request::Shutdown => return Ok(Some(Ending::Asked)),
            Request::Spawn { token } => {
                let fds = std::mem::take(&mut self.ahead);
                let report = match self.spawn(fds) {
                    Ok(pid) => Report::Spawned { token, pid },
                    Err(errno) => Report::Refused { token, errno: errno.raw_os_error() },
                };
                self.say(&report)?;
            }
        }
        Ok(None)
    }

    fn spawn(&mut self, fds: Vec<OwnedFd>) -> Result<u32, Errno> {
        self.group = self.group.filter(|&g| group_exists(g));
        let pid = match self.spawn_in_nursery(&fds) {
            Some(born) => born?,
            None => self.fork_guest(fds)?,
        };
        self.group.get_or_insert(pid);
        Ok(pid)
    }

    /// `None` without a nursery that works.
    fn spawn_in_nursery(&mut self, fds: &[OwnedFd]) -> Option<Result<u32, Errno>> {
        // It is frozen with the guests. A child of the keeper is, too, once it has entered their group.
        if self.doors.is_empty() || self.is_frozen() {
            return None;
        }
        if self.nursery.is_none() {
            self.nursery = Nursery::start(&self.doors, &self.processors).ok();
        }
        // Its end is reported as that of any child.
        self.nursery.as_ref()?.spawn(self.group, fds).ok()
    }

    fn fork_guest(&self, fds: Vec<OwnedFd>) -> Result<u32, Errno> {
        let (spec, fds) = sort_descriptors(fds)?;
        match child::fork_single_threaded()? {
            Fork::Child => {
                self.processors.take_back();
                become_guest(&spec, fds, self.group, &self.doors)
            }
            Fork::Parent(pid) => Ok(pid),
        }
    }

    /// Kills and reaps every child, guests that their parents made beside them included.
    fn end_children(&mut self) {
        loop {
            for pid in children_of_this_thread() {
                let _ = rustix::process::kill_process(pid, Signal::KILL);
            }
            let_go();
            let options = rustix::process::WaitOptions::empty();
            match rustix::process::wait(options) {
                Ok(_) | Err(Errno::INTR) => {}
                Err(_) => return,
            }
        }
    }
}

/// Waits until some of the descriptors are readable, for so long at most; says which are.
fn ready_within<const N: usize>(
    fds: [Option<BorrowedFd<'_>>; N],
    longest: Duration,
) -> Result<[bool; N], Errno> {
    let mut polled: Vec<_> =
        fds.iter().flatten().map(|fd| PollFd::new(fd, PollFlags::IN)).collect();
    match poll(&mut polled, Some(&Timespec::try_from(longest).unwrap_or_default())) {
        Ok(_) | Err(Errno::INTR) => {}
        Err(errno) => return Err(errno),
    }
    let mut ready = polled.iter().map(|polled| !polled.revents().is_empty());
    Ok(fds.map(|fd| fd.is_some() && ready.next() == Some(true)))
}

pub(crate) fn sort_descriptors(fds: Vec<OwnedFd>) -> Result<(SpawnSpec, GuestFds), Errno> {
    let mut fds = fds.into_iter();
    let mut next = || fds.next().ok_or(Errno::INVAL);
    let spec = protocol::unpack_spec(next()?).map_err(|_| Errno::INVAL)?;
    let (shim, boot) = (next()?, next()?);
    let namespaces: Vec<OwnedFd> = fds.by_ref().take(spec.namespaces.into()).collect();
    let descriptors: Vec<OwnedFd> = fds.collect();
    if namespaces.len() != usize::from(spec.namespaces) {
        return Err(Errno::INVAL);
    }
    Ok((spec, GuestFds { shim, boot, namespaces, descriptors }))
}

fn group_exists(group: u32) -> bool {
    Pid::from_raw(group.cast_signed())
        .is_some_and(|group| rustix::process::test_kill_process_group(group).is_ok())
}

fn children_of_this_thread() -> Vec<Pid> {
    let list = std::fs::read_to_string("/proc/thread-self/children").unwrap_or_default();
    list.split_whitespace().filter_map(|p| Pid::from_raw(p.parse().ok()?)).collect()
}
