//! A running lab: start, link control, end.

use crate::config::{ID_BASE, ID_COUNT, LabConfig};
use crate::devices::granted;
use crate::error::LabError;
use crate::install::{Outcome, Plan, open_namespace};
use crate::janitor::Janitor;
use crate::kept;
use crate::link::Link;
use crate::machine::{self, Opened};
use crate::members::{AUTHORITY, node_configs};
use crate::outside::Outside;
use crate::packets::Packets;
use crate::preflight::check_host;
use crate::roles::{Role, start};
use crate::shared::Shares;
use crate::state::{KEEPER_GROUP, Manifest, State, end_connections, sweep};
use crate::watch::{LabEnd, Watch, Watched};
use dunix_linux::cgroup::{self, Group};
use dunix_linux::scm;
use rustix::fs::OFlags;
use rustix::process::{
    Pid, PidfdFlags, Signal, WaitId, WaitIdOptions, pidfd_open, pidfd_send_signal, waitid,
};
use std::fs::{self, File};
use std::io::{self, PipeReader, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{PermissionsExt, fchown};
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::process::Child;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// How long an installer may take.
const INSTALLED_WITHIN: Duration = Duration::from_secs(20);
/// Between two questions to a node that is not ready.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(20);
/// Most bytes of a dead node's log that a report shows.
const LOG_TAIL_BYTES: usize = 4096;
/// Most bytes of a node's configuration: it must fit into a pipe that nobody reads yet.
const CONFIG_BYTES_MAX: usize = 32 << 10;
/// What is read around a page that a program lacks. More spares few calls, and costs many bytes.
const READ_AHEAD_KIB: u32 = 512;

/// A node as its lab's owner sees it.
#[derive(Clone, Debug)]
pub struct NodeHandle {
    /// The node's number, from 1.
    pub number: u32,
    /// The host's number of its process 1.
    pub keeper: Pid,
    /// Its admin socket.
    pub socket: PathBuf,
    /// Its log.
    pub log: PathBuf,
}

/// A running lab. Ends with the value, with the thread that started it, or with [`Lab::shutdown`].
#[derive(Debug)]
pub struct Lab {
    nodes: Vec<NodeHandle>,
    shared: Arc<Shared>,
    watch: Watch,
}

/// What the owner's threads share.
#[derive(Debug)]
pub(crate) struct Shared(Mutex<Option<Parts>>);

/// All that a lab consists of.
#[derive(Debug)]
pub(crate) struct Parts {
    state: State,
    janitor: Janitor,
    link: Link,
    /// Does what the node asks of its machine.
    machine: Option<JoinHandle<()>>,
    /// The nodes' ways to other machines.
    outsides: Vec<Outside>,
    /// Installers that have not ended yet.
    installers: Vec<Child>,
    pub(crate) keepers: Vec<Keeper>,
    /// The nodes' mount namespaces, in which nobody may be left when they are needed for [`end_connections`].
    mounts: Vec<OwnedFd>,
}

/// Process 1 of a node.
#[derive(Debug)]
pub(crate) struct Keeper {
    pub(crate) handle: NodeHandle,
    pub(crate) pidfd: OwnedFd,
    /// Closing it ends the node.
    lifeline: OwnedFd,
}

impl Lab {
    /// Builds a lab and waits until `is_ready` says so for each node. `is_ready` is asked again
    /// and again, and may give up with an error.
    ///
    /// The lab is bound to the calling thread: when that thread ends, the kernel kills the nodes.
    ///
    /// # Errors
    /// What is wrong with the configuration, the host or a node; nothing is left behind then.
    pub fn start(
        config: &LabConfig,
        is_ready: &mut dyn FnMut(&NodeHandle) -> Result<bool, LabError>,
    ) -> Result<Lab, LabError> {
        check(config)?;
        sweep()?;
        let shared = Arc::new(Shared(Mutex::new(Some(Parts::start(config)?))));
        // From here on the watch or this function's failure path takes the parts apart.
        match Self::populate(config, &shared, is_ready) {
            Ok((nodes, watch)) => Ok(Lab { nodes, shared, watch }),
            Err(error) => {
                shared.end();
                Err(error)
            }
        }
    }

    /// Finds out now what would keep it from [starting](Lab::start) later, as far as that takes no node.
    ///
    /// # Errors
    /// What is wrong with the configuration, the host, or the way to other machines.
    pub fn rehearse(config: &LabConfig) -> Result<(), LabError> {
        check(config)?;
        config.member.iter().try_for_each(|_| Link::start(config).map(drop))
    }

    fn populate(
        config: &LabConfig,
        shared: &Arc<Shared>,
        is_ready: &mut dyn FnMut(&NodeHandle) -> Result<bool, LabError>,
    ) -> Result<(Vec<NodeHandle>, Watch), LabError> {
        let (nodes, watched) = {
            let mut parts = shared.lock();
            let parts = parts.as_mut().ok_or(LabError::Abandoned)?;
            parts.make_nodes(config)?;
            (parts.keepers.iter().map(|k| k.handle.clone()).collect::<Vec<_>>(), parts.watched()?)
        };
        let watch = Watch::start(watched, Arc::clone(shared))?;
        let deadline = Instant::now() + config.ready_within;
        for node in &nodes {
            await_ready(node, &watch, deadline, is_ready)?;
            // Where the host refuses, programs only start more slowly.
            let _ = widen_read_ahead(node.keeper);
        }
        Ok((nodes, watch))
    }

    /// Returns the nodes, in the order of their numbers.
    #[must_use]
    pub fn nodes(&self) -> &[NodeHandle] {
        &self.nodes
    }

    /// Makes a [socket](crate::door_of) to which the members of a group of this machine may connect. It is removed with the lab.
    ///
    /// # Errors
    /// If the lab has ended, or the host refuses.
    pub fn listen_for(&self, group: u32) -> Result<UnixListener, LabError> {
        let parts = self.shared.lock();
        let made = parts.as_ref().ok_or(LabError::Abandoned)?.state.listen_for(group);
        made.map_err(LabError::step("make the socket for users"))
    }

    /// Unplugs a node: nothing passes between it and the others until [`Lab::mend`].
    ///
    /// # Errors
    /// If the lab has ended, or the switch refuses.
    pub fn cut(&self, node: u32) -> Result<(), LabError> {
        self.shared.set_port(node, false)
    }

    /// Plugs a node in again.
    ///
    /// # Errors
    /// As [`Lab::cut`].
    pub fn mend(&self, node: u32) -> Result<(), LabError> {
        self.shared.set_port(node, true)
    }

    /// Returns why the lab ended by itself, or `None` while it runs.
    #[must_use]
    pub fn ended(&self) -> Option<LabEnd> {
        self.watch.ended()
    }

    /// Becomes readable when the lab has ended by itself and everything is removed.
    #[must_use]
    pub fn end_descriptor(&self) -> BorrowedFd<'_> {
        self.watch.end_descriptor()
    }

    /// Ends the lab and removes everything. Returns why it had ended before, if it had.
    pub fn shutdown(mut self) -> Option<LabEnd> {
        // If the watch is taking the lab apart just now, it has its say first.
        self.watch.stop();
        self.watch.ended()
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        self.watch.stop();
        self.shared.end();
    }
}

fn check(config: &LabConfig) -> Result<(), LabError> {
    config.check()?;
    let here = if config.member.is_some() { 1 } else { config.nodes };
    let lacks = check_host(here, &config.controllers());
    if lacks.is_empty() { Ok(()) } else { Err(LabError::Host(lacks)) }
}

fn await_ready(
    node: &NodeHandle,
    watch: &Watch,
    deadline: Instant,
    is_ready: &mut dyn FnMut(&NodeHandle) -> Result<bool, LabError>,
) -> Result<(), LabError> {
    while !is_ready(node)? {
        if let Some(LabEnd { node, status, reason, log }) = watch.ended() {
            return Err(LabError::Node { node, status, reason, log });
        }
        if Instant::now() >= deadline {
            let reason = "it is not ready in time".into();
            let log = tail(&node.log);
            return Err(LabError::Node { node: node.number, status: None, reason, log });
        }
        watch.wait(ASK_AGAIN_AFTER);
    }
    Ok(())
}

/// Has the kernel read [`READ_AHEAD_KIB`] at a time from a node's tree. Only the host's root may, and only once that is served.
fn widen_read_ahead(keeper: Pid) -> io::Result<()> {
    let mounts = dunix_linux::read_text(format!("/proc/{}/mountinfo", keeper.as_raw_nonzero()))?;
    let served = mounts.lines().filter(|line| line.contains(" - fuse.dunix dunix "));
    served.filter_map(|line| line.split(' ').nth(2)).try_for_each(|device| {
        fs::write(format!("/sys/class/bdi/{device}/read_ahead_kb"), READ_AHEAD_KIB.to_string())
    })
}

/// The last lines of a node's log.
pub(crate) fn tail(log: &PathBuf) -> String {
    let bytes = fs::read(log).unwrap_or_default();
    let from = bytes.len().saturating_sub(LOG_TAIL_BYTES);
    let text = String::from_utf8_lossy(&bytes[from..]);
    let whole = text.trim_end().split_once('\n').filter(|_| from > 0).map(|(_, whole)| whole);
    whole.unwrap_or(text.trim_end()).to_owned()
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Option<Parts>> {
        // Each use leaves the parts whole, so a panic elsewhere does not spoil them.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the lab apart, unless that has happened. Returns the nodes with the exit statuses of those that had
    /// ended by themselves.
    pub(crate) fn end(&self) -> Vec<(u32, Option<i32>)> {
        let mut parts = self.lock();
        parts.take().map(Parts::end).unwrap_or_default()
    }

    /// The log of a node, while there is one.
    pub(crate) fn log_tail(&self, node: u32) -> String {
        let parts = self.lock();
        parts.as_ref().map(|parts| tail(&parts.state.log(node))).unwrap_or_default()
    }

    fn set_port(&self, node: u32, up: bool) -> Result<(), LabError> {
        self.lock().as_ref().ok_or(LabError::Abandoned)?.link.set_port(node, up)
    }
}

impl Parts {
    /// Starts what a lab without nodes consists of.
    fn start(config: &LabConfig) -> Result<Parts, LabError> {
        let hierarchies = cgroup::hierarchies().map_err(LabError::step("find the cgroups"))?;
        let manifest = Manifest::new(&config.local_name(), &config.group(), &hierarchies);
        let shares = config.member.as_ref().map(|member| Shares::of(&member.node));
        let state = State::create(Manifest { shares, ..manifest })?;
        // The janitor first: whatever is made later has somebody to remove it.
        let started =
            Janitor::start(&state).and_then(|janitor| Ok((janitor, Link::start(config)?)));
        match started {
            Ok((janitor, link)) => Ok(Parts {
                state,
                janitor,
                link,
                machine: None,
                outsides: Vec::new(),
                installers: Vec::new(),
                keepers: Vec::new(),
                mounts: Vec::new(),
            }),
            Err(error) => {
                // The error above is what matters; the next lab's sweep tries again.
                let _ = state.manifest.remove();
                Err(error)
            }
        }
    }

    fn make_nodes(&mut self, config: &LabConfig) -> Result<(), LabError> {
        let hierarchies = cgroup::hierarchies().map_err(LabError::step("find the cgroups"))?;
        let group = Group::create(&hierarchies, &config.group())
            .map_err(LabError::step("make the cgroups"))?;
        let mut under_way = Vec::new();
        for node in node_configs(config)? {
            let encoded = serde_json::to_vec(&node).map_err(io::Error::from);
            let encoded = encoded.map_err(LabError::step("encode the configuration"))?;
            under_way.push(self.begin_node(config, node.node.0, &group, &encoded)?);
        }
        for installation in under_way {
            self.finish_node(installation, config.outside)?;
        }
        if self.outsides.iter().any(|outside| outside.ready().is_err()) {
            eprintln!("dunix: programs reach no other machines: is slirp4netns installed?");
        }
        for mut installer in self.installers.drain(..) {
            installer.wait().map_err(LabError::step("wait for an installer"))?;
        }
        Ok(())
    }

    /// Starts a node's installer; the nodes' installers then work side by side.
    fn begin_node(
        &mut self,
        config: &LabConfig,
        node: u32,
        group: &Group,
        config_json: &[u8],
    ) -> Result<Installation, LabError> {
        let log_path = self.state.log(node);
        let log = File::create(&log_path).map_err(LabError::state(log_path))?;
        let (child, socket) =
            start(Role::Installer, Some(log.into())).map_err(LabError::step("start installer"))?;
        let pid = Pid::from_child(&child);
        self.installers.push(child);
        let (keeper_group, of_guests) = make_groups(config, group, node)?;
        keeper_group.add(pid).map_err(LabError::step("enter the cgroup"))?;
        let admin = self.listen(node)?;
        let configuration =
            filled_pipe(config_json).map_err(LabError::step("pass the configuration"))?;
        let (lifeline_end, lifeline) = io::pipe().map_err(LabError::step("make the lifeline"))?;
        let upper = (node == AUTHORITY).then(|| self.make_upper(config)).transpose()?;
        let opened = Opened::default();
        let machine =
            self.serve(config, opened.clone()).map_err(LabError::step("serve the node"))?;
        let mut descriptors: Vec<OwnedFd> =
            vec![admin.into(), configuration.into(), lifeline_end.into(), machine];
        descriptors.extend(of_guests);
        let plan = Plan {
            lab: config.name.clone(),
            node,
            id_first: id_first(node),
            upper,
            root: config.root,
            shares: self.state.manifest.shares.iter().flat_map(Shares::all).collect(),
            devices: granted(&config.devices, node)?,
            has_link: matches!(self.link, Link::Switch(_)),
            arguments: config.node_arguments.clone(),
            fault: config.fault.clone(),
        };
        let borrowed: Vec<BorrowedFd<'_>> = descriptors.iter().map(AsFd::as_fd).collect();
        socket.send(&plan, &borrowed).map_err(LabError::step("instruct the installer"))?;
        Ok(Installation { node, socket, lifeline: lifeline.into(), opened })
    }

    /// Waits for an installer, plugs the node in and lets it go.
    fn finish_node(&mut self, installation: Installation, outside: bool) -> Result<(), LabError> {
        let Installation { node, socket, lifeline, opened } = installation;
        let failed = |reason: String| LabError::Node {
            node,
            status: None,
            reason,
            log: tail(&self.state.log(node)),
        };
        let (outcome, descriptors) = socket
            .receive_all_within::<Outcome>(INSTALLED_WITHIN)
            .map_err(|error| failed(format!("its installer: {error}")))?;
        let mut descriptors = descriptors.into_iter();
        let network = descriptors.next();
        let pid = match outcome {
            Outcome::Waits { pid, volumes, lacks } => {
                *opened.lock().unwrap_or_else(PoisonError::into_inner) =
                    volumes.into_iter().zip(descriptors).collect();
                lacks.iter().for_each(|what| eprintln!("dunix: {what}"));
                Pid::from_raw(pid)
            }
            Outcome::Failed(what) => return Err(failed(what)),
        };
        let keeper = pid.ok_or_else(|| failed("no process".into()))?;
        // The owner is the parent and has not reaped: the number is that process's.
        let pidfd = pidfd_open(keeper, PidfdFlags::empty())
            .map_err(|error| failed(format!("pidfd_open: {error}")))?;
        let network = &network.ok_or_else(|| failed("no network".into()))?;
        let handle = NodeHandle {
            number: node,
            keeper,
            socket: self.state.socket(node),
            log: self.state.log(node),
        };
        self.keepers.push(Keeper {
            handle,
            pidfd,
            lifeline: lifeline.try_clone().map_err(LabError::step("keep the lifeline"))?,
        });
        let mounts = open_namespace(keeper, "mnt").map_err(LabError::step("open the mounts"))?;
        self.janitor.hold(mounts.as_fd()).map_err(LabError::step("instruct the janitor"))?;
        self.mounts.push(mounts);
        self.link.plug(node, network)?;
        if outside {
            let log_path = self.state.log(node);
            let log = File::options().append(true).open(&log_path);
            let log = log.map_err(LabError::state(log_path))?;
            let way = Outside::start(network, log.into());
            self.outsides.push(way.map_err(LabError::step("connect a node with other machines"))?);
        }
        rustix::io::write(&lifeline, b"g")
            .map_err(io::Error::from)
            .map_err(LabError::step("let the node go"))?;
        Ok(())
    }

    /// The node's end of a socket on which it asks its machine; nobody answers a lab's.
    fn serve(&mut self, config: &LabConfig, opened: Opened) -> io::Result<OwnedFd> {
        let (ours, theirs) = scm::packet_pair()?;
        if let (Some(shares), Some(member)) = (&self.state.manifest.shares, &config.member)
            && let Some(lender) = self.link.lender()?
        {
            let node = member.node.clone();
            let views = move |makes| kept::views(&node, makes);
            self.machine = Some(machine::serve(ours, lender, shares.clone(), opened, views)?);
        }
        Ok(theirs)
    }

    fn listen(&self, node: u32) -> Result<UnixListener, LabError> {
        let path = self.state.socket(node);
        let listener = UnixListener::bind(&path).map_err(LabError::state(&path))?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600))
            .map_err(LabError::state(&path))?;
        Ok(listener)
    }

    /// Makes the directory for what guests write, owned by the root of the node that has the tree. That of a fabric of machines
    /// may be there.
    fn make_upper(&self, config: &LabConfig) -> Result<PathBuf, LabError> {
        let upper = match &config.member {
            Some(member) => kept::tree(&member.node)?,
            None => {
                let upper = self.state.manifest.store_directory().join("upper");
                let made = fs::create_dir(&upper).and_then(|()| upper.canonicalize());
                made.map_err(LabError::state(&upper))?
            }
        };
        let id = id_first(AUTHORITY);
        let opened = kept::open_plainly(&upper, OFlags::DIRECTORY);
        opened.and_then(|it| fchown(it, Some(id), Some(id))).map_err(LabError::state(&upper))?;
        Ok(upper)
    }

    /// Each process whose end ends the lab.
    fn watched(&self) -> Result<Vec<Watched>, LabError> {
        let step = |error: rustix::io::Errno| LabError::step("watch processes")(error.into());
        let switch = self.link.process().map(|process| ("switch", process));
        let mut all = Vec::new();
        for (name, child) in switch.into_iter().chain([("janitor", &self.janitor.process)]) {
            let pidfd = pidfd_open(Pid::from_child(child), PidfdFlags::empty()).map_err(step)?;
            all.push(Watched { node: 0, name: format!("the {name}"), pid: child.id(), pidfd });
        }
        for keeper in &self.keepers {
            let pidfd = keeper.pidfd.try_clone().map_err(LabError::step("watch processes"))?;
            let (node, pid) =
                (keeper.handle.number, keeper.handle.keeper.as_raw_pid().cast_unsigned());
            all.push(Watched { node, name: format!("node n{node}"), pid, pidfd });
        }
        Ok(all)
    }

    /// Kills every process of the lab, reaps it, and removes all that the manifest names. See [`Shared::end`].
    fn end(mut self) -> Vec<(u32, Option<i32>)> {
        for keeper in &self.keepers {
            // It may have ended already.
            let _ = pidfd_send_signal(&keeper.pidfd, Signal::KILL);
        }
        self.state.manifest.kill();
        end_connections(self.mounts);
        let outsides = self.outsides.iter_mut().map(|outside| &mut outside.process);
        for child in self.installers.iter_mut().chain(self.link.process_mut()).chain(outsides) {
            let _ = child.kill();
            let _ = child.wait();
        }
        let mut statuses = Vec::new();
        for keeper in self.keepers.drain(..) {
            drop(keeper.lifeline);
            let ended = waitid(WaitId::PidFd(keeper.pidfd.as_fd()), WaitIdOptions::EXITED);
            let status = ended.ok().flatten().and_then(|ended| ended.exit_status());
            statuses.push((keeper.handle.number, status));
        }
        if let Some(machine) = self.machine.take() {
            // It ends with the node's last process, and frees the port then.
            let _ = machine.join();
        }
        match self.state.manifest.remove() {
            Ok(()) => self.janitor.dismiss(),
            Err(error) => {
                eprintln!("dunix lab: cleaning up: {error}; the janitor tries again");
                drop(self.janitor);
            }
        }
        statuses
    }
}

/// A node under way.
struct Installation {
    node: u32,
    socket: Packets,
    lifeline: OwnedFd,
    /// Where its daemon looks for what it may share.
    opened: Opened,
}

/// Makes a node's groups: one for its own processes, and one for its guests, of which it returns the file that tells
/// of its memory, its freezer, those which tell of its CPU time and of kills for want of memory, and the doors. The limit of CPU time is for both together, that of memory for the guests.
fn make_groups(
    config: &LabConfig,
    lab: &Group,
    node: u32,
) -> Result<(Group, Vec<OwnedFd>), LabError> {
    let make = || {
        let own = lab.child(&format!("n{node}"))?;
        let (keeper, guests) = (own.child(KEEPER_GROUP)?, own.child("guests")?);
        keeper.prefer(config.own_weight())?;
        if let Some(cpus) = config.cpus_per_node {
            own.limit_cpus(cpus)?;
        }
        if let Some(bytes) = config.memory_per_node {
            guests.limit_memory(bytes)?;
        }
        let mut files = vec![or_null(guests.memory_statistics())?, or_null(guests.freezer())?];
        files.push(or_null(guests.cpu_statistics())?);
        files.push(or_null(guests.memory_events())?);
        files.extend(guests.doors()?);
        io::Result::Ok((keeper, files))
    };
    make().map_err(LabError::step(format!("make the cgroups of node n{node}")))
}

/// `/dev/null` in the place of a file that the host's control groups lack.
fn or_null(file: io::Result<OwnedFd>) -> io::Result<OwnedFd> {
    match file {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => {
            Ok(File::options().read(true).write(true).open("/dev/null")?.into())
        }
        file => file,
    }
}

/// The first host id of a node.
pub(crate) fn id_first(node: u32) -> u32 {
    ID_BASE + node * ID_COUNT
}

/// A pipe that holds these bytes and then ends.
fn filled_pipe(bytes: &[u8]) -> io::Result<PipeReader> {
    if bytes.len() > CONFIG_BYTES_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let (reader, mut writer) = io::pipe()?;
    writer.write_all(bytes)?;
    Ok(reader)
}
