//! What the node offers on its admin socket, over the drivers.

use super::{
    images, limits,
    local::exit_status,
    moving,
    overview::Overview,
    quotas,
    rest::Founder,
    terminals::{NewTerminal, NodeTerminals},
    users::Users,
    volumes,
};
use crate::admin::{AdminBackend, ImagePart, RunControl, Running, modes};
use dunix_admin_api::{
    AbsentNode, AdminError, CheckpointOutcome, CheckpointRequest, Direction, ErrorKind, Event,
    ExitStatus, Explanation, KillTarget, LimitInfo, LimitRequest, LogPart, MoveOutcome,
    MoveRequest, NodeConfig, NodeInfo, Placement, ProcessInfo, QuotaInfo, QuotaRequest,
    RestoreRequest, RunRequest, TerminalRequest, TerminalSize, User, VolumeInfo, VolumeRequest,
    VolumeSource,
};
use dunix_files::Volumes;
use dunix_ids::{NodeId, ObjectId, Pid};
use dunix_lab::Machine;
use dunix_linux::{Errno, guest_space::GUEST_IDS};
use dunix_mounts::Mounts;
use dunix_names::Names;
use dunix_processes::{Asker, LaunchError, Processes, RestoreSpec, RunError, RunHandle, RunSpec};
use dunix_transport::PATIENCE;
use dunix_transport::pipe_thread::PipeThread;
use dunix_wire::processes::StartStep;
use rustix::fs::{Mode, fchmod};
use rustix::io::fcntl_dupfd_cloexec;
use rustix::net::{SocketType, sockopt::socket_type};
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::termios::{Winsize, tcsetwinsize};
use serde_bytes::ByteBuf;
use std::{
    os::fd::OwnedFd,
    sync::{Arc, OnceLock},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

/// The signals that the backend itself sends.
const SIGHUP: u8 = 1;
const SIGCONT: u8 = 18;
/// SIGHUP, SIGINT, SIGQUIT and SIGTSTP, which a terminal sends to a job whoever's that has become.
const OF_TERMINALS: [u8; 4] = [SIGHUP, 2, 3, 20];
/// So many signals of one run and number are on their way at most; further ones are dropped, as a kernel merges those that wait.
const SIGNALS_MAX: usize = 16;

/// How long a run waits for volumes to follow this machine, which may have a file system that hangs.
const CAUGHT_UP_WITHIN: std::time::Duration = std::time::Duration::from_secs(5);

/// The daemon behind the admin socket.
pub(super) struct Backend {
    config: NodeConfig,
    processes: Processes,
    overview: Overview,
    terminals: Arc<NodeTerminals>,
    tree: Option<dunix_files::Files>,
    volumes: Volumes,
    mounts: Mounts,
    /// `None` in a lab.
    machine: Option<Arc<Machine>>,
    names: Names,
    /// Of machines whose nodes come and go, at the first one.
    founder: Option<Founder>,
    /// The guests' mount namespace.
    guests: OwnedFd,
    /// Carries the streams of runs.
    carrier: PipeThread,
}

impl Backend {
    pub(super) fn new(
        config: NodeConfig,
        processes: Processes,
        overview: Overview,
        terminals: Arc<NodeTerminals>,
        (tree, volumes, mounts, machine): (
            Option<dunix_files::Files>,
            Volumes,
            Mounts,
            Option<Arc<Machine>>,
        ),
        (names, founder, guests): (Names, Option<Founder>, OwnedFd),
    ) -> std::io::Result<Backend> {
        Ok(Backend {
            config,
            processes,
            overview,
            terminals,
            tree,
            volumes,
            mounts,
            machine,
            names,
            founder,
            guests,
            carrier: PipeThread::start("runs")?,
        })
    }

    /// Which node a run asks for; `None` leaves it to the policy.
    async fn node_of(&self, placement: &Placement) -> Result<Option<NodeId>, AdminError> {
        match placement {
            Placement::Policy | Placement::Spread => Ok(None),
            Placement::Local => Ok(Some(self.config.node)),
            Placement::Node(name) => self.find_node(name).await.map(Some),
            Placement::Near(pid) => match self.processes.node_of(*pid).await {
                Some(node) => Ok(Some(node)),
                None => {
                    let message = format!("no process {pid}");
                    Err(AdminError::new(ErrorKind::NoSuchProcess, message))
                }
            },
        }
    }

    async fn find_node(&self, name: &str) -> Result<NodeId, AdminError> {
        let linked = self.overview.find(name);
        if let Some(node) = linked.filter(|node| self.processes.takes_programs(*node)) {
            return Ok(node);
        }
        // One that is still starting is linked, but not listed.
        let nodes = self.overview.nodes().await;
        let listed = linked.filter(|node| nodes.iter().any(|it| it.id == *node));
        let of_machine = || NodeInfo::find(&nodes, name).filter(|node| node.machine == name);
        listed.or_else(|| Some(of_machine()?.id)).ok_or_else(|| {
            let names: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
            let has_gone = self.overview.absent_nodes().iter().any(|it| it.name == name);
            let what =
                if has_gone { format!("{name} has gone") } else { format!("no node {name}") };
            let message = format!("{what}; there are {}", names.join(", "));
            AdminError::new(ErrorKind::NoSuchNode, message)
        })
    }

    async fn start(
        &self,
        request: RunRequest,
        node: Option<NodeId>,
        descriptors: Vec<(OwnedFd, Vec<i32>)>,
        terminal: Option<ObjectId>,
    ) -> Result<RunHandle, AdminError> {
        let bytes = |list: Vec<ByteBuf>| list.into_iter().map(ByteBuf::into_vec).collect();
        let program = request.argv.first().map(|name| name.to_vec()).unwrap_or_default();
        let cwd = request.cwd.to_vec();
        let envp = bytes(request.environment());
        let User { uid, gid, mut groups } = request.user;
        groups.retain(|group| *group < GUEST_IDS);
        let spec = RunSpec {
            uid,
            gid,
            groups,
            program: program.clone(),
            argv: bytes(request.argv),
            envp,
            cwd: cwd.clone(),
            umask: request.umask,
            nice: request.nice,
            soft_limits: request.soft_limits,
            is_wrapper: request.is_wrapper,
            is_job: request.is_job,
            descriptors,
            terminal,
            node,
        };
        self.processes.run(spec).await.map_err(|error| explain(&error, &program, &cwd))
    }

    /// Makes the streams of a user's program.
    async fn ends(
        &self,
        uid: u32,
        terminal: Option<TerminalRequest>,
        has_one_output: bool,
    ) -> Result<Ends, AdminError> {
        let mut ends = match terminal {
            Some(wanted) => self.terminal_ends(uid, wanted).await?,
            None => pipe_ends().map_err(|errno| broke("a pipe", errno))?,
        };
        if !has_one_output {
            let (read, write) = open_to_all().map_err(|errno| broke("a pipe", errno))?;
            (ends.ours.stderr, ends.theirs[2]) = (Some(read), write);
        }
        Ok(ends)
    }

    async fn terminal_ends(&self, uid: u32, wanted: TerminalRequest) -> Result<Ends, AdminError> {
        let broke = |errno| broke("a terminal", errno);
        let opened = self.terminals.open(winsize(wanted.size), uid).await;
        let NewTerminal { master, slave, object } = opened.map_err(broke)?;
        if let Some(modes) = &wanted.modes {
            modes::set(&slave, modes).map_err(broke)?;
        }
        let copy = |fd: &OwnedFd| fcntl_dupfd_cloexec(fd, 0).map_err(broke);
        let (stdin, resized) = (copy(&master)?, copy(&master)?);
        let theirs = [copy(&slave)?, copy(&slave)?, copy(&slave)?];
        let terminal = Some(Terminal { master: resized, _slave: slave });
        let ours = OwnEnds { stdin, stdout: master, stderr: None, terminal };
        Ok(Ends { theirs, terminal: Some(object), ours })
    }

    fn running(&self, uid: u32, handle: RunHandle, ours: OwnEnds) -> Running {
        let OwnEnds { stdin, stdout, stderr, terminal } = ours;
        let RunHandle { pid, end, stops } = handle;
        Running {
            pid,
            node: self.config.node,
            warning: None,
            stdin,
            stdout,
            stderr,
            further: Vec::new(),
            carrier: self.carrier.spawner().clone(),
            control: Box::new(Control {
                pid,
                uid,
                terminal,
                terminals: self.terminals.clone(),
                processes: self.processes.clone(),
                signals: std::array::from_fn(|_| OnceLock::new()),
                runtime: tokio::runtime::Handle::current(),
            }),
            stops,
            exit: Box::pin(async move {
                // The table forgets a root only when its node dies.
                end.await.map_or(KILLED, |end| exit_status(end.status))
            }),
        }
    }
}

/// Both ends of the streams of a program.
struct Ends {
    /// Standard input, output and error; some may be the same.
    theirs: [OwnedFd; 3],
    terminal: Option<ObjectId>,
    ours: OwnEnds,
}

/// What stays here of them (see [`Running`]).
struct OwnEnds {
    stdin: OwnedFd,
    stdout: OwnedFd,
    stderr: Option<OwnedFd>,
    terminal: Option<Terminal>,
}

/// The terminal of a program, as long as that runs.
struct Terminal {
    /// To set its size.
    master: OwnedFd,
    /// Without one its output would end, though the program may open `/dev/tty` again.
    _slave: OwnedFd,
}

/// How a process whose node died is reported.
const KILLED: ExitStatus = ExitStatus::Signaled { signal: 9, core_dumped: false };

fn unanswered(node: NodeId) -> AdminError {
    AdminError::new(ErrorKind::NodeUnreachable, format!("node {node} does not answer"))
}

fn broke(what: &str, errno: Errno) -> AdminError {
    AdminError::new(ErrorKind::Internal, format!("the node cannot make {what}: {errno}"))
}

/// Says why a program did not start as a shell would.
fn explain(error: &RunError, program: &[u8], cwd: &[u8]) -> AdminError {
    let name = String::from_utf8_lossy(program);
    let (kind, message) = match (error.step(), error.errno()) {
        (StartStep::Program, Errno::NOENT | Errno::NOTDIR) => {
            (ErrorKind::ProgramNotFound, format!("{name}: command not found"))
        }
        (StartStep::Program, Errno::LIBACC) => (
            ErrorKind::ProgramNotFound,
            format!("{name}: the interpreter that its first line names is not found"),
        ),
        (StartStep::Program, Errno::NOEXEC) => (
            ErrorKind::ProgramNotExecutable,
            format!("{name}: cannot execute: not a 64-bit x86 program or script"),
        ),
        (StartStep::Program, errno) => {
            (ErrorKind::ProgramNotExecutable, format!("{name}: cannot execute: {errno}"))
        }
        (StartStep::WorkingDirectory, errno) => {
            let cwd = String::from_utf8_lossy(cwd);
            (ErrorKind::NoSuchDirectory, format!("the working directory {cwd}: {errno}"))
        }
        (StartStep::Other, _) => match error {
            RunError::Launch(LaunchError::TooMany) | RunError::Table(_) | RunError::Limited => {
                (ErrorKind::Limit, error.to_string())
            }
            RunError::Launch(_) | RunError::Elsewhere { .. } => {
                (ErrorKind::Internal, format!("{name}: {error}"))
            }
        },
    };
    AdminError::new(kind, message)
}

struct Control {
    pid: Pid,
    /// Who has started it.
    uid: u32,
    terminal: Option<Terminal>,
    terminals: Arc<NodeTerminals>,
    processes: Processes,
    /// By number.
    signals: [OnceLock<Arc<Semaphore>>; 65],
    runtime: tokio::runtime::Handle,
}

impl Control {
    fn send(&self, signal: u8, place: Option<OwnedSemaphorePermit>) {
        let (processes, root) = (self.processes.clone(), self.pid);
        let uid = if OF_TERMINALS.contains(&signal) { 0 } else { self.uid };
        self.runtime.spawn(async move {
            // A group that is gone needs no signal.
            let _ = processes
                .signal_as((uid, Some(root)), dunix_processes::KillTarget::Group(root), signal)
                .await;
            drop(place);
        });
    }
}

impl RunControl for Control {
    fn signal(&self, signal: u8) {
        let Some(places) = self.signals.get(usize::from(signal)) else { return };
        let places = places.get_or_init(|| Arc::new(Semaphore::new(SIGNALS_MAX)));
        if let Ok(place) = places.clone().try_acquire_owned() {
            self.send(signal, Some(place));
        }
    }

    fn resize(&self, size: TerminalSize) {
        if let Some(Terminal { master, .. }) = &self.terminal {
            // A terminal that is hung up has no size.
            let _ = tcsetwinsize(master, winsize(size));
        }
    }

    fn set_background(&self, is_in_background: bool) {
        if self.terminal.is_some() {
            self.terminals.set_background(self.pid, is_in_background);
        }
    }

    fn hang_up(&self) {
        self.send(SIGHUP, None);
        self.send(SIGCONT, None);
    }
}

impl AdminBackend for Backend {
    async fn ready(&self) -> Result<(), AdminError> {
        self.overview.introduced().await;
        if !self.processes.is_ready() {
            let message = format!("{} waits: it has no PIDs to give out yet", self.config.name);
            return Err(AdminError::new(ErrorKind::Starting, message));
        }
        Ok(())
    }

    async fn nodes(&self) -> Result<Vec<NodeInfo>, AdminError> {
        Ok(self.overview.nodes().await)
    }

    fn absent_nodes(&self) -> Vec<AbsentNode> {
        self.overview.absent_nodes()
    }

    async fn processes(&self) -> Result<Vec<ProcessInfo>, AdminError> {
        Ok(self.overview.processes().await)
    }

    async fn explain(&self, pid: Pid) -> Result<Explanation, AdminError> {
        let found = self.overview.explain(pid, PATIENCE).await.map_err(|error| {
            AdminError::new(ErrorKind::NodeUnreachable, format!("process {pid}: {error}"))
        })?;
        found.ok_or_else(|| {
            AdminError::new(ErrorKind::NoSuchProcess, format!("no process {pid}; see `dunix ps`"))
        })
    }

    async fn kill(&self, uid: u32, target: KillTarget, signal: u8) -> Result<(), AdminError> {
        let result = self.processes.signal_as((uid, None), target_of(target), signal).await;
        result.map_err(|errno| match errno {
            Errno::SRCH => {
                let name = match target {
                    KillTarget::Process(pid) => format!("process {pid}"),
                    KillTarget::Group(group) => format!("process group {group}"),
                };
                AdminError::new(ErrorKind::NoSuchProcess, format!("no {name}; see `dunix ps`"))
            }
            Errno::PERM => AdminError::new(ErrorKind::Denied, format!("user {uid} may not")),
            Errno::INVAL => AdminError::new(ErrorKind::Invalid, format!("no signal {signal}")),
            errno => AdminError::new(ErrorKind::Internal, format!("kill: {errno}")),
        })
    }

    async fn move_process(&self, request: MoveRequest) -> Result<MoveOutcome, AdminError> {
        let to = self.find_node(&request.node).await?;
        moving::move_process(&self.processes, &request, to).await
    }

    async fn drain(&self, node: &str, is_draining: bool) -> Result<(), AdminError> {
        let node = self.find_node(node).await?;
        let told = self.overview.drain(node, is_draining).await;
        told.then_some(()).ok_or_else(|| unanswered(node))
    }

    async fn rest(&self) -> Result<Vec<NodeInfo>, AdminError> {
        self.mounts.hand_over_all().await;
        let Some(founder) = &self.founder else { return Ok(Vec::new()) };
        let mut others = self.overview.known_nodes().await;
        others.retain(|node| !node.answering);
        if !others.is_empty() {
            let rested = founder.rest().await;
            rested.map_err(|error| AdminError::new(ErrorKind::Internal, error.to_string()))?;
        }
        Ok(others)
    }

    async fn checkpoint(
        &self,
        request: CheckpointRequest,
        parts: mpsc::Sender<ImagePart>,
        durable: oneshot::Receiver<()>,
    ) -> Result<CheckpointOutcome, AdminError> {
        images::checkpoint(&self.processes, request, parts, durable).await
    }

    async fn restore(
        &self,
        request: RestoreRequest,
        parts: mpsc::Receiver<Vec<u8>>,
    ) -> Result<Running, AdminError> {
        let node = match &request.node {
            Some(name) => Some(self.find_node(name).await?),
            None => None,
        };
        let uid = request.uid;
        let Ends { theirs, terminal, ours } =
            self.ends(uid, request.terminal, request.has_one_output).await?;
        let asker = Asker { uid, gid: request.gid, groups: request.groups };
        let spec = RestoreSpec { streams: theirs, terminal, is_job: request.is_job, node, asker };
        let restored = self.processes.restore(spec, parts).await;
        let (handle, refusal) = restored.map_err(|error| images::not_restored(&error))?;
        let (pid, here) = (handle.pid, self.config.node);
        let warning = refusal.map(|why| format!("process {pid} runs, but stays on {here}: {why}"));
        Ok(Running { warning, ..self.running(uid, handle, ours) })
    }

    async fn metrics(&self, node: Option<&str>) -> Result<String, AdminError> {
        let node = match node {
            Some(name) => self.find_node(name).await?,
            None => self.config.node,
        };
        self.overview.metrics(node).await.ok_or_else(|| unanswered(node))
    }

    async fn log(&self, node: NodeId, offset: u64) -> Result<Option<LogPart>, AdminError> {
        Ok(self.overview.log(node, offset).await)
    }

    async fn volumes(&self, request: VolumeRequest) -> Result<Vec<VolumeInfo>, AdminError> {
        let changed = match request {
            VolumeRequest::List => {
                let nodes = self.overview.known_nodes().await;
                return volumes::list(&self.mounts, &self.volumes, &nodes).await;
            }
            VolumeRequest::CreateMemory { name, node, bytes } => {
                let node = match node {
                    Some(name) => self.find_node(&name).await?,
                    None => self.config.node,
                };
                self.mounts.create_memory(node, &name, bytes).await
            }
            VolumeRequest::Mount { name, path } => self.mounts.mount(&name, &path).await,
            VolumeRequest::Unmount { name } => self.mounts.unmount(&name).await,
            VolumeRequest::Remove { name } => self.mounts.remove(&name).await,
            VolumeRequest::Move { name, node } => {
                self.mounts.move_to(&name, self.find_node(&node).await?).await
            }
        };
        changed.map(|()| Vec::new()).map_err(|error| volumes::explain(&error))
    }

    async fn limits(&self, request: LimitRequest) -> Result<Vec<LimitInfo>, AdminError> {
        let (users, running) = (Users::read(&self.guests).await, self.overview.processes().await);
        limits::answer(&self.processes, &users, running, request).await
    }

    async fn quotas(&self, request: QuotaRequest) -> Result<Vec<QuotaInfo>, AdminError> {
        quotas::answer(&self.mounts, &self.volumes, &Users::read(&self.guests).await, request).await
    }

    async fn share(
        &self,
        name: &str,
        source: VolumeSource,
        shared: OwnedFd,
    ) -> Result<(), AdminError> {
        volumes::share(&self.mounts, &self.volumes, self.machine.as_deref(), (name, source), shared)
            .await
    }

    async fn expose(&self, port: u16, listener: OwnedFd) -> Result<!, AdminError> {
        let ended = match socket_type(&listener) {
            Ok(SocketType::DGRAM) => self.names.expose_datagrams(listener.into(), port).await,
            _ => self.names.expose(listener.into(), port).await,
        };
        ended.map_err(|error| AdminError::new(ErrorKind::Invalid, error.to_string()))
    }

    async fn events(&self) -> Result<mpsc::Receiver<Event>, AdminError> {
        Ok(self.overview.events().await)
    }

    async fn run(&self, request: RunRequest) -> Result<Running, AdminError> {
        let User { uid, gid, .. } = request.user;
        if uid.max(gid) >= GUEST_IDS {
            let message = format!(
                "you are user {uid} of group {gid}, and the fabric has only those below {GUEST_IDS}"
            );
            return Err(AdminError::new(ErrorKind::Denied, message));
        }
        let node = self.node_of(&request.placement).await?;
        // Its user may have saved a file just now.
        let volumes = self.volumes.parts().into_iter().map(|(_, files)| files);
        let each = self.tree.iter().cloned().chain(volumes);
        let each: tokio::task::JoinSet<()> =
            each.map(|files| async move { files.catch_up().await }).collect();
        if tokio::time::timeout(CAUGHT_UP_WITHIN, each.join_all()).await.is_err() {
            tracing::warn!("a program starts before the last changes on this machine show");
        }
        let Ends { theirs: [stdin, stdout, stderr], terminal, ours } =
            self.ends(uid, request.terminal, request.has_one_output).await?;
        let mut descriptors = match (terminal.is_some(), request.has_one_output) {
            (true, true) => vec![(stdin, vec![0, 1, 2])],
            (true, false) => vec![(stdin, vec![0, 1]), (stderr, vec![2])],
            (false, true) => vec![(stdin, vec![0]), (stdout, vec![1, 2])],
            (false, false) => vec![(stdin, vec![0]), (stdout, vec![1]), (stderr, vec![2])],
        };
        let mut further = Vec::new();
        for (&stream, &direction) in &request.further {
            let (theirs, ours) = further_ends(direction).map_err(|errno| broke("a pipe", errno))?;
            descriptors.push((theirs, vec![stream.0.into()]));
            further.push((stream, direction, ours));
        }
        let handle = self.start(request, node, descriptors, terminal).await?;
        Ok(Running { further, ..self.running(uid, handle, ours) })
    }
}

/// A pipe for the input, and one for output and errors.
fn pipe_ends() -> Result<Ends, Errno> {
    let ((in_read, stdin), (stdout, out_write)) = (open_to_all()?, open_to_all()?);
    let theirs = [in_read, fcntl_dupfd_cloexec(&out_write, 0)?, out_write];
    let ours = OwnEnds { stdin, stdout, stderr: None, terminal: None };
    Ok(Ends { theirs, terminal: None, ours })
}

/// The program's end of a further pipe, and this daemon's.
fn further_ends(direction: Direction) -> Result<(OwnedFd, OwnedFd), Errno> {
    let (read, write) = open_to_all()?;
    Ok(match direction {
        Direction::Input => (read, write),
        Direction::Output => (write, read),
    })
}

/// A pipe that who has an end may open by that one's name, as in `echo >/dev/stderr`. It stays this daemon's, by which moves know that they
/// cannot take it along; placement knows it by its mode.
fn open_to_all() -> Result<(OwnedFd, OwnedFd), Errno> {
    let (read, write) = pipe_with(PipeFlags::CLOEXEC)?;
    fchmod(&read, Mode::from_raw_mode(0o666))?;
    Ok((read, write))
}

fn winsize(size: TerminalSize) -> Winsize {
    Winsize { ws_row: size.rows, ws_col: size.cols, ws_xpixel: 0, ws_ypixel: 0 }
}

fn target_of(target: KillTarget) -> dunix_processes::KillTarget {
    match target {
        KillTarget::Process(pid) => dunix_processes::KillTarget::Process(pid),
        KillTarget::Group(group) => dunix_processes::KillTarget::Group(group),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_node_is_not_the_programs_fault() {
        let (node, step, errno) = (NodeId(2), StartStep::Other, Errno::IO);
        let error = RunError::Elsewhere { node, step, errno, reason: "silent".into() };
        std::assert_matches!(explain(&error, b"true", b"/").kind, ErrorKind::Internal);
    }
}
