//! What this node says of itself.

use super::{
    metrics::{self, Counts},
    overview::Local,
    tenure::HeldTenure,
};
use dunix_admin_api::{
    DescriptorInfo, Event, EventKind, ExitStatus, Explanation, FRAME_BYTES_MAX, LIST_ITEMS_MAX,
    NodeConfig, NodeInfo, NodeState, ProcessInfo, ProcessState, Traffic,
};
use dunix_files::{Files, Volumes};
use dunix_ids::Pid;
use dunix_load::Load;
use dunix_names::Names;
use dunix_processes::{Place, ProcessDetails, ProcessEvent, Processes};
use dunix_transport::Mesh;
use dunix_wire::load::Coordinate;
use dunix_wire::processes::processor::Baseline;
use dunix_wire::processes::{self as wire, ProcessSummary, RunState};
use tokio::sync::broadcast::{self, error::RecvError};

/// Most arguments of a process in a list or an event.
const ARGUMENTS_MAX: usize = 64;
/// And most bytes of them together: so a frame holds the longest list.
const ARGUMENT_BYTES_MAX: usize = 3 << 10;
/// Most bytes of the descriptors in an explanation, so that a frame holds it; further ones are only counted.
const DESCRIPTORS_BYTES_MAX: usize = FRAME_BYTES_MAX / 2;
/// What one takes in a frame besides its name, rounded up.
const DESCRIPTOR_BYTES: usize = 32;

/// This node, for [`Overview`](super::overview::Overview).
pub(super) struct ThisNode {
    config: NodeConfig,
    mesh: Mesh,
    load: Load,
    processes: Processes,
    names: Names,
    /// `None`: the kernel serves the tree.
    tree: Option<Files>,
    volumes: Volumes,
    /// Of a founder with a store.
    tenure: Option<HeldTenure>,
}

impl ThisNode {
    pub(super) fn new(
        config: NodeConfig,
        mesh: Mesh,
        load: Load,
        processes: Processes,
        names: Names,
        tree: Option<Files>,
        volumes: Volumes,
    ) -> ThisNode {
        ThisNode { config, mesh, load, processes, names, tree, volumes, tenure: None }
    }

    pub(super) fn with_tenure(self, tenure: Option<HeldTenure>) -> ThisNode {
        ThisNode { tenure, ..self }
    }

    fn traffic(&self) -> Traffic {
        let mut traffic = Traffic::default();
        for peer in self.mesh.traffic() {
            if peer.node == self.config.node {
                continue;
            }
            let total = peer.total();
            traffic.stream_bytes_sent += total.stream_bytes_sent;
            traffic.stream_bytes_received += total.stream_bytes_received;
            traffic.message_bytes_sent += total.message_bytes_sent;
            traffic.message_bytes_received += total.message_bytes_received;
        }
        traffic
    }

    fn info(&self, summary: ProcessSummary) -> ProcessInfo {
        let args = shortened(&summary.arguments);
        ProcessInfo {
            pid: summary.pid,
            ppid: Pid::new(summary.ppid).unwrap_or(Pid::INIT),
            pgid: summary.pgid,
            sid: summary.sid,
            node: self.config.node,
            host_pid: summary.host_pid,
            uid: summary.uid,
            state: state_of(summary.state, summary.host_pid),
            threads: summary.threads,
            started_unix_ms: summary.started_seconds.saturating_mul(1000),
            cpu_ms: summary.cpu_micros / 1000,
            resident_bytes: summary.resident_bytes,
            terminal: None,
            comm: summary.comm,
            args,
        }
    }

    fn explanation(&self, details: ProcessDetails) -> Explanation {
        let descriptors = details.descriptors.into_iter().map(|(fd, name, place)| {
            let (mode, home) = match place {
                Place::Here => ("local", None),
                Place::Relayed(object) => ("relayed", Some(object.home)),
                Place::Remote(object) => ("remote", Some(object.home)),
            };
            let (mode, kind) = (mode.to_owned(), kind_of(&name).to_owned());
            DescriptorInfo { fd, kind, name, home, mode }
        });
        let (descriptors, left_out) = those_that_fit(descriptors.collect());
        let story = self.processes.explain(details.summary.pid);
        let story = story.into_iter().map(|line| ("story".to_owned(), line));
        let left_out =
            (left_out > 0).then(|| ("not shown".to_owned(), format!("{left_out} descriptors")));
        let leaser = |pid| self.processes.leaser(pid).unwrap_or(self.config.authority);
        Explanation {
            exe: details.exe_path,
            cwd: details.working_directory,
            placed: details.placed,
            waits_for: details.waits_in,
            unmovable: details.unmovable.map(|refusal| refusal.to_string()),
            pid_leaser: leaser(details.summary.pid),
            group_home: leaser(details.summary.pgid),
            epoch: None,
            descriptors,
            notes: story.chain(left_out).collect(),
            process: self.info(details.summary),
        }
    }
}

impl Local for ThisNode {
    fn name(&self) -> &str {
        &self.config.name
    }

    fn node(&self) -> NodeInfo {
        let memory = self.load.memory();
        let mut kept_objects = self.processes.counts().1;
        if self.load.is_draining() {
            // Most connections that are led have been counted by their sockets.
            kept_objects = self.names.connections().max(kept_objects + self.processes.in_passing());
        }
        let own = self.load.own();
        let Coordinate { point_ns: [x, y], height_ns, .. } = own.coordinate;
        NodeInfo {
            id: self.config.node,
            name: self.config.name.clone(),
            machine: self.config.machine.clone(),
            state: if self.load.is_draining() { NodeState::Draining } else { NodeState::Up },
            answering: false,
            tree_authority: self.config.node == self.config.authority,
            address: String::new(),
            plain_text: false,
            cpus_milli: thousandths(self.config.cpus),
            kernel: rustix::system::uname().release().to_string_lossy().into_owned(),
            greatest_baseline: Baseline::of(&self.load.processor()).to_string(),
            baseline: self.config.baseline.clone(),
            load_milli: Some(own.runnable_centi.saturating_mul(10)),
            processes: u32::try_from(self.processes.count_processes()).unwrap_or(u32::MAX),
            kept_objects: u32::try_from(kept_objects).unwrap_or(u32::MAX),
            memory_bytes_total: memory.total,
            memory_bytes_free: memory.free,
            memory_pressure_milli: u32::from(own.memory_pressure) / 10,
            rtt_us: None,
            coordinate_us: [x, y, height_ns.cast_signed()].map(|ns| ns / 1000),
            traffic: self.traffic(),
        }
    }

    fn processes(&self, after: u32) -> Vec<ProcessInfo> {
        let page = self.processes.page(after, LIST_ITEMS_MAX);
        page.into_iter().map(|summary| self.info(summary)).collect()
    }

    fn explain(&self, pid: Pid) -> Option<Explanation> {
        self.processes.details(pid).map(|details| self.explanation(details))
    }

    fn metrics(&self) -> String {
        let volumes = self.volumes.parts().into_iter();
        let counts = Counts {
            totals: self.processes.totals(),
            traffic: self.mesh.traffic(),
            tree_requests: self.tree.as_ref().map(Files::requests).unwrap_or_default(),
            volume_requests: volumes.map(|(volume, files)| (volume, files.requests())).collect(),
            has_standby: self.tenure.as_ref().map(HeldTenure::has_standby),
        };
        metrics::in_text(&self.node(), &counts)
    }

    fn drain(&self, is_draining: bool) {
        self.load.set_draining(is_draining);
        self.processes.rehome();
    }

    fn events(&self) -> Events {
        Events { node: self.config.node, source: self.processes.events() }
    }
}

/// A subscription to what happens on this node. Without any, the driver has nothing to tell.
pub(super) struct Events {
    node: dunix_ids::NodeId,
    source: broadcast::Receiver<ProcessEvent>,
}

impl Events {
    /// Waits for the next event; a subscriber that is too slow is told how many it missed. `None` when
    /// the driver has ended.
    pub(super) async fn next(&mut self) -> Option<Event> {
        let kind = match self.source.recv().await {
            Ok(ProcessEvent::Started { pid, parent }) => EventKind::Started { pid, ppid: parent },
            Ok(ProcessEvent::Executed { pid, arguments, reason }) => {
                EventKind::Executed { pid, args: shortened(&arguments), reason }
            }
            Ok(ProcessEvent::Exited { pid, status }) => {
                EventKind::Exited { pid, status: exit_status(status) }
            }
            Ok(ProcessEvent::Moved { pid, from, frozen_micros }) => {
                EventKind::Moved { pid, from, frozen_us: frozen_micros }
            }
            Ok(ProcessEvent::MoveRefused { pid, to, message }) => {
                EventKind::MoveRefused { pid, to, message }
            }
            Err(RecvError::Lagged(events)) => EventKind::Lost { events },
            Err(RecvError::Closed) => return None,
        };
        Some(Event { at_unix_ms: unix_ms(), node: self.node, kind })
    }
}

/// What lists and events have of a program's arguments; the rest takes no memory.
fn shortened(arguments: &[String]) -> Vec<String> {
    let mut room = ARGUMENT_BYTES_MAX;
    let cut = |argument: &String| {
        let kept = &argument[..argument.floor_char_boundary(room)];
        room -= kept.len();
        kept.to_owned()
    };
    arguments.iter().take(ARGUMENTS_MAX).map(cut).collect()
}

/// Milliseconds since 1970.
pub(super) fn unix_ms() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    now.map_or(0, |now| u64::try_from(now.as_millis()).unwrap_or(u64::MAX))
}

/// The admin protocol's word for how a process ended.
pub(super) fn exit_status(status: wire::ExitStatus) -> ExitStatus {
    match status {
        wire::ExitStatus::Exited(code) => ExitStatus::Exited(code),
        wire::ExitStatus::Killed { signal, dumped } => {
            ExitStatus::Signaled { signal, core_dumped: dumped }
        }
        // Its node died, which is a kill (SIGKILL) to whoever waits.
        wire::ExitStatus::Lost => ExitStatus::Signaled { signal: 9, core_dumped: false },
    }
}

fn state_of(state: RunState, host_pid: Option<u32>) -> ProcessState {
    match state {
        RunState::Starting => ProcessState::Starting,
        RunState::Stopped(_) => ProcessState::Stopped,
        RunState::Leaving(_) => ProcessState::Moving,
        RunState::Zombie => ProcessState::Zombie,
        // Without a host process it waits for what it wrote to arrive.
        RunState::Running => host_pid.map_or(ProcessState::Sleeping, host_state),
    }
}

/// The state letter of `/proc/PID/stat` (proc(5)).
fn host_state(host_pid: u32) -> ProcessState {
    let text = dunix_linux::read_text(format!("/proc/{host_pid}/stat")).unwrap_or_default();
    let letter = text.rsplit_once(") ").and_then(|(_, rest)| rest.chars().next());
    match letter {
        Some('R') => ProcessState::Running,
        Some('D') => ProcessState::Waiting,
        Some('Z' | 'X') => ProcessState::Zombie,
        _ => ProcessState::Sleeping,
    }
}

/// The first descriptors, and how many follow them.
fn those_that_fit(mut descriptors: Vec<DescriptorInfo>) -> (Vec<DescriptorInfo>, usize) {
    let (all, mut bytes) = (descriptors.len(), 0);
    descriptors.retain(|descriptor| {
        bytes += DESCRIPTOR_BYTES + descriptor.name.len();
        bytes <= DESCRIPTORS_BYTES_MAX
    });
    let left_out = all - descriptors.len();
    (descriptors, left_out)
}

fn kind_of(name: &str) -> &'static str {
    match name {
        name if name.starts_with("pipe:") => "pipe",
        name if name.starts_with("socket:") => "socket",
        name if name.starts_with("/dev/pts/") || name == "/dev/tty" => "terminal",
        name if name.starts_with("anon_inode:") => "anonymous",
        name if name.starts_with("/dev/") => "device",
        _ => "file",
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "clamped to the range of u32 first"
)]
fn thousandths(value: f64) -> u32 {
    (value * 1000.0).clamp(0.0, f64::from(u32::MAX)) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_holds_the_descriptors_that_are_shown() {
        for (all, name_bytes) in [(100_000_u32, 1), (1000, 4000)] {
            let (kind, mode) = ("anonymous".to_owned(), "relayed".to_owned());
            let one =
                DescriptorInfo { fd: 0, kind, name: "x".repeat(name_bytes), home: None, mode };
            let descriptors = (0..all).map(|fd| DescriptorInfo { fd, ..one.clone() });
            let (shown, left_out) = those_that_fit(descriptors.collect());
            assert_eq!(shown.len() + left_out, all as usize);
            assert!(!shown.is_empty() && dunix_wire::encode(&shown).len() <= DESCRIPTORS_BYTES_MAX);
        }
    }
}
