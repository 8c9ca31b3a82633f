//! The daemon's start and end.

use super::{
    EXIT_CUT_OFF,
    backend::Backend,
    extension::GuestCalls,
    local::ThisNode,
    logins,
    numbers::Numbers,
    overview::Overview,
    place::ByLoad,
    resolver,
    rest::{self, Diary, Founder, Known, Parts},
    tenure::HeldTenure,
    terminals::NodeTerminals,
    tree,
    volumes::{GuestMounts, among_guests, viewpoint},
};
use crate::admin::{discovery, server};
use anyhow::{Context, Result, bail};
use dunix_admin_api::{
    DESCRIPTOR_ADMIN, DESCRIPTOR_CONFIG, DESCRIPTOR_CPU, DESCRIPTOR_LEASE, DESCRIPTOR_MACHINE,
    DESCRIPTOR_MEMORY, DESCRIPTOR_OOM, NodeConfig,
};
use dunix_coordination::{Directory, Store};
use dunix_files::Volumes;
use dunix_guest_abi::arena::{
    ANONYMOUS, MEMORY_FILES, NODE_FILE_SYSTEMS, PIPES, SOCKETS, node_device, volume_device,
};
use dunix_guest_abi::doorbell::PROCESS_FILES;
use dunix_ids::VolumeId;
use dunix_keeper::{KEEPER_FD, LeaseTimer};
use dunix_lab::{Machine, STORE_DIRECTORY};
use dunix_linux::capabilities::{self, CapabilitySet};
use dunix_linux::unmounted::Unmounted;
use dunix_linux::{
    descriptors::inherited,
    guest_space::{GuestNamespaces, GuestSpaceConfig, UnservedGuestNamespaces},
};
use dunix_load::{Load, MemoryLimit, SampleConfig};
use dunix_locks::Locks;
use dunix_mounts::{Kept, Mounts};
use dunix_names::Names;
use dunix_processes::{FilePrivileges, Keepers, Processes, ProcessesConfig, own_kernel};
use dunix_transport::{Mesh, MeshConfig, MeshError, Network, Rested};
use dunix_wire::processes::{
    kernel::Kernel,
    processor::{Baseline, Processor},
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::{
    fs::{self, File, Permissions},
    io::Read,
    net::SocketAddr,
    ops::Range,
    os::{
        fd::{AsFd, OwnedFd},
        unix::{fs::PermissionsExt, net::UnixListener},
    },
    path::PathBuf,
    process::ExitCode,
    sync::Arc,
};
use tokio::signal::unix::{SignalKind, signal};

/// Greatest bytes of a configuration.
const CONFIG_BYTES_MAX: u64 = 1 << 20;
/// Threads of the daemon's runtime: the doorbell and FUSE have threads of their own.
const RUNTIME_THREADS: usize = 2;

/// Why the daemon ends.
enum End {
    Asked,
    /// The others take this node for dead, or are gone, and it may come back.
    CutOff,
}

/// Runs the daemon until its node ends.
pub fn run_daemon() -> ExitCode {
    super::log::start();
    match start() {
        Ok(End::Asked) => ExitCode::SUCCESS,
        Ok(End::CutOff) => {
            tracing::error!("cut off from the nodes that this one needs, or given up by them");
            ExitCode::from(EXIT_CUT_OFF)
        }
        Err(error) => {
            tracing::error!("the node cannot run: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// What must happen while the daemon has one thread; then the rest.
fn start() -> Result<End> {
    dunix_linux::jitter::begin().context(dunix_linux::jitter::VARIABLE)?;
    let given = |number, what| inherited(number).with_context(|| format!("{what} is missing"));
    let admin = UnixListener::from(given(DESCRIPTOR_ADMIN, "the admin socket")?);
    let config = read_config(given(DESCRIPTOR_CONFIG, "the configuration")?)?;
    let keeper = given(KEEPER_FD, "the socket to the keeper")?;
    let lease = LeaseTimer::from(given(DESCRIPTOR_LEASE, "the timer of the lease")?);
    let machine = given(DESCRIPTOR_MACHINE, "the lender of sockets")?;
    let statistics = File::from(given(DESCRIPTOR_MEMORY, "what tells of memory")?);
    let memory = config.memory.map(|total| MemoryLimit { total, statistics });
    let cpu = File::from(given(DESCRIPTOR_CPU, "what tells of CPU time")?);
    let oom = File::from(given(DESCRIPTOR_OOM, "what counts kills")?);
    // The keeper ends the node when its socket closes: not before this process has said why.
    std::mem::forget(keeper.try_clone()?);
    // It has some for each stream between nodes; the usual soft limit is for programs that call select(2).
    let most = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: most, maximum: most })?;
    let space = GuestSpaceConfig {
        clock_zero_s: config.clock_zero_s,
        source: tree::source(&config)?,
        looked_at: NODE_FILE_SYSTEMS.map(str::to_owned).into(),
        processes: Some(PROCESS_FILES.into()),
        ..GuestSpaceConfig::default()
    };
    dunix_linux::served_mount::hold_namespace()?;
    let (unserved, fuse) = UnservedGuestNamespaces::create(&space)?;
    // It makes calls on sockets of guests, who have no rights in the node's network.
    capabilities::put_aside(CapabilitySet::NET_ADMIN | CapabilitySet::NET_RAW)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(RUNTIME_THREADS)
        .enable_all()
        .build()?;
    let start =
        Start { config, admin, keeper, lease, machine, memory, cpu, oom, space, unserved, fuse };
    let result = runtime.block_on(serve_node(start));
    // Threads of a half-started node may wait for what never comes: they end with the process.
    dunix_transport::eager::shut_down(runtime);
    result
}

struct Start {
    config: NodeConfig,
    admin: UnixListener,
    keeper: OwnedFd,
    lease: LeaseTimer,
    machine: OwnedFd,
    memory: Option<MemoryLimit>,
    cpu: File,
    oom: File,
    space: GuestSpaceConfig,
    unserved: UnservedGuestNamespaces,
    /// `None`: the kernel serves the tree.
    fuse: Option<OwnedFd>,
}

fn read_config(pipe: OwnedFd) -> Result<NodeConfig> {
    let mut text = String::new();
    File::from(pipe).take(CONFIG_BYTES_MAX).read_to_string(&mut text)?;
    serde_json::from_str(&text).context("the configuration is malformed")
}

fn baseline_of(config: &NodeConfig) -> Result<Option<Baseline>> {
    Ok(config.baseline.as_deref().map(str::parse).transpose()?)
}

async fn serve_node(start: Start) -> Result<End> {
    let Start {
        mut config,
        admin,
        keeper,
        lease,
        machine,
        memory,
        cpu,
        oom,
        space,
        mut unserved,
        fuse,
    } = start;
    let machine = Arc::new(Machine::of(machine));
    // What outlives the fabric.
    let store = (config.admits && config.node == config.authority)
        .then(|| Arc::new(Directory::new(tree::UPPER)) as Arc<dyn Store>);
    let tenure = config.store.as_ref().map(|_| HeldTenure::begin());
    let tenure = tenure.transpose().context("the lock of the store")?;
    if config.durable {
        // Before that is promised: an earlier life may have left something to the kernel.
        tree::sync().context("the tree's disk")?;
    }
    let known = store.clone().and_then(|store| rest::take(store, config.durable));
    let rested = known.as_ref().map(|known| known.mesh.clone());
    let mesh = match join_mesh(&config, machine.clone(), rested, &admin).await {
        // Without a word, so that those who are left wait for a founder's next life.
        Err(error) if matches!(error.downcast_ref::<MeshError>(), Some(MeshError::Unmet(_))) => {
            tracing::error!("{error}");
            return Ok(End::CutOff);
        }
        joined => joined?,
    };
    if let Some(tenure) = tenure.clone() {
        mesh.before_giving_up(move |loss| tenure.judge(loss));
    }
    dunix_linux::fault::reach("join", "after");
    // What it knew is of use only if somebody has waited.
    let known = known.filter(|_| mesh.node() != config.node);
    (config.node, config.authority) = (mesh.node(), mesh.founder());
    let diary = store.clone().map(|store| Diary::begin(store, &mesh, &config));
    let left = known.as_ref().map(|known| known.mesh.nodes());
    let is_back = left.is_some();
    let (earlier, Parts { locks, ports, keepers, .. }, asks) =
        known.map(Known::split).unwrap_or_default();
    // Before this node waits for the tree: a founder that has crashed serves that only when all have told it their locks.
    let locks = Locks::start(&mesh, config.node, locks);
    let tree = match fuse {
        Some(fuse) => Some(tree::serve(&config, &mesh, fuse, space.id_first, earlier).await?),
        None => None,
    };
    let process_files = unserved.take_processes();
    // Looks into the tree, so it may wait for the authority's node.
    let namespaces = tokio::task::spawn_blocking(move || unserved.finish()).await??;
    let guests = namespaces.mount.try_clone()?;
    let tree_device = namespaces.tree_device.unwrap_or_default();
    let (cpus_centi, kernel) = (cpus_centi(config.cpus), own_kernel()?);
    let load = Load::start(
        mesh.clone(),
        SampleConfig {
            cpus_centi,
            memory,
            processor: Processor::of(dunix_linux::cpuid),
            baseline: baseline_of(&config)?,
            series: kernel.series,
            cpu_statistics: Some(cpu),
            proc: None,
        },
    );
    let names = Names::start(mesh.clone(), config.node, ports)?;
    let runtime = tokio::runtime::Handle::current();
    let volumes = Volumes::start(&mesh, config.node);
    super::place::tell_of_caches(&load, tree.clone(), volumes.clone());
    let calls =
        GuestCalls::new(names.clone(), locks.clone(), runtime, tree.clone(), volumes.clone());
    let calls = Arc::new(calls);
    let numbers = store.clone().map(|store| Numbers::take(store, is_back)).transpose()?;
    let pid_blocks = numbers.as_ref().filter(|_| !is_back).map(|numbers| numbers.blocks.clone());
    let given =
        Given { keeper, namespaces, kernel, pid_blocks, keepers, store: store.clone(), oom };
    let processes =
        start_processes(&config, &mesh, (&load, &volumes), given, &space, calls.clone())?;
    let stored = tenure.clone();
    // Not before the process table is there, which ends a node that has lost a living founder.
    mesh.set_lease_holder(Box::new(move |until| {
        let until = stored.as_ref().map_or(until, |tenure| tenure.until().min(until));
        if let Err(error) = lease.set(until) {
            tracing::error!(%error, "the keeper does not learn that the lease is renewed");
        }
    }));
    // The table has given up whom a founder could not meet: what they have is theirs until they are gone.
    if let Err(error) = mesh.all_met().await {
        tracing::error!("{error}");
        return Ok(End::CutOff);
    }
    if let Some(numbers) = numbers {
        tokio::spawn(numbers.tend(processes.clone()));
    }
    let mounted = processes.clone();
    locks.set_tree(move |device, ino| mounted.is_of_tree(device, ino));
    let woken = processes.clone();
    locks.set_wake(move |pid| woken.wake(pid));
    let recalled = processes.clone();
    locks.set_recall(move || recalled.recall_locks());
    let settled = processes.clone();
    names.set_settled(move |to, is_settled| settled.settle(to, is_settled));
    if let Some(tree) = &tree {
        let openers = processes.clone();
        tree.set_fifo_gate(move |ino, thread| openers.lets_open(ino, thread));
        let askers = processes.clone();
        tree.set_listener(move |thread, node| askers.has_asked(thread, node));
        let runners = processes.clone();
        tree.set_programs(move |ino| runners.runs(ino));
        let followers = processes.clone();
        tree.set_symlink_listener(move |text| followers.note_link(text));
        tree.set_viewpoint(viewpoint(guests.try_clone()?, PathBuf::from("/"), tree_device));
        tree.set_porch(dunix_linux::served_mount::find_kept(tree_device)?, tree_device.into());
    }
    let (served, name, zero) = (processes.clone(), config.name.clone(), config.clock_zero_s);
    let served = move || served.serve_files(process_files, &name, zero);
    let _process_files = tokio::task::spawn_blocking(served).await??;
    let machine = config.admits.then_some(machine);
    let own = (config.node, machine.clone());
    if config.outside && config.node == config.authority {
        let (guests, root) = (guests.try_clone()?, space.id_first);
        let provided = tokio::task::spawn_blocking(move || resolver::provide(&guests, root));
        if let Err(error) = provided.await? {
            tracing::warn!(%error, "the tree names no name server that answers");
        }
    }
    if config.node == config.authority && !is_back {
        if let Err(error) = logins::begin(&guests, space.id_first).await {
            tracing::warn!(%error, "who(1) will know of nobody");
        }
        if let Err(error) = super::secrets::provide(&guests, space.id_first).await {
            tracing::warn!(%error, "users cannot be given passwords");
        }
    }
    let inside = {
        let (guests, root) = (guests.try_clone()?, space.id_first);
        tokio::task::spawn_blocking(move || listen_inside(&guests, root)).await??
    };
    let tree_users = guests.try_clone()?;
    let users = (processes.clone(), locks.clone());
    let site = GuestMounts::new(own, volumes.clone(), users, guests, space.id_first);
    tree.iter().for_each(|tree| tree.set_fixed_names(site.fixed_names()));
    let founder = diary.zip(tree.clone()).map(|(diary, tree)| {
        Founder::new(mesh.clone(), tree, (locks, names.clone()), processes.clone(), diary)
    });
    if let (Some(founder), Some(left)) = (&founder, &left) {
        // Before volumes are mounted: the others look into the tree for that.
        founder.go_on(left, asks).await;
    }
    tree.iter().for_each(dunix_files::Files::keep_up);
    let table = store.map(|store| Kept { store, others_went_on: is_back });
    let mounts = Mounts::start(&mesh, config.node, Arc::new(site), table).await;
    let mounts = mounts.with_context(|| {
        let kept = config.store.as_deref().unwrap_or(STORE_DIRECTORY);
        format!("{kept}/{}.files/tree/volumes", config.fabric)
    })?;
    let terminals = NodeTerminals::start(config.node, processes.clone(), space.id_first)?;
    calls.set_terminals(terminals.clone());
    load.open();
    tokio::spawn(super::heap::tend());
    let local = ThisNode::new(
        config.clone(),
        mesh.clone(),
        load,
        processes.clone(),
        names.clone(),
        tree.clone(),
        volumes.clone(),
    )
    .with_tenure(tenure.clone());
    let overview = Overview::start(mesh.clone(), config.nodes, Arc::new(local), processes.clone());
    let admits = config.admits;
    let volumes = (tree.clone(), volumes, mounts, machine);
    let parts = (names, founder, tree_users);
    let backend = Backend::new(config, processes.clone(), overview, terminals, volumes, parts)?;
    let (backend, first) = (Arc::new(backend), space.id_first);
    let mut ended = signal(SignalKind::terminate())?;
    let end = tokio::select! {
        () = server::serve(admin, backend.clone()) => bail!("the admin socket closed"),
        () = server::serve_inside(inside, backend, first) => bail!("the guests' socket closed"),
        () = processes.fenced(), if admits => End::CutOff,
        () = mesh.forsaken(), if admits => End::CutOff,
        () = rest::deserted(&processes), if is_back => End::CutOff,
        _ = ended.recv() => End::Asked,
    };
    match end {
        // A keeper that is asked to end does so at once, and says nothing of why.
        End::Asked => processes.shut_down(),
        End::CutOff => tenure.iter().for_each(HeldTenure::confirm),
    }
    mesh.stop().await;
    drop(tree);
    Ok(end)
}

/// Clients of `admin` hear meanwhile what is in the way.
async fn join_mesh(
    config: &NodeConfig,
    machine: Arc<Machine>,
    rested: Option<Rested>,
    admin: &UnixListener,
) -> Result<Mesh> {
    let network = match config.port {
        None => Network::Link {
            interface: config.interface.clone(),
            sockets: config.admits.then_some(machine as _),
        },
        Some(_) => Network::Machine {
            sockets: machine,
            peers: config
                .peers
                .iter()
                .map(|peer| peer.parse::<SocketAddr>())
                .collect::<Result<_, _>>()?,
        },
    };
    let trusted = config.trusted.iter().map(|network| network.parse()).collect::<Result<_, _>>()?;
    let (obstacle, told) = tokio::sync::watch::channel(None);
    let mesh = Mesh::start(MeshConfig {
        fabric: config.fabric.clone(),
        node: config.node,
        founder: config.authority,
        admits: config.admits,
        rested,
        is_durable: config.durable,
        name: config.name.clone(),
        network,
        trusted,
        ca_pem: config.ca_pem.clone(),
        cert_pem: config.cert_pem.clone(),
        key_pem: config.key_pem.clone(),
        obstacle,
    });
    tokio::select! {
        mesh = mesh => Ok(mesh?),
        Err(error) = server::refuse_while_starting(admin.try_clone()?, &config.name, told) => {
            Err(error).context("the admin socket")
        }
    }
}

/// What the node's processes are made of.
struct Given {
    keeper: OwnedFd,
    namespaces: GuestNamespaces,
    kernel: Kernel,
    pid_blocks: Option<Range<u32>>,
    keepers: Keepers,
    store: Option<Arc<dyn Store>>,
    oom: File,
}

fn start_processes(
    config: &NodeConfig,
    mesh: &Mesh,
    (load, volumes): (&Load, &Volumes),
    Given { keeper, namespaces, kernel, pid_blocks, keepers, store, oom }: Given,
    space: &GuestSpaceConfig,
    calls: Arc<GuestCalls>,
) -> Result<Processes> {
    let tree = namespaces.tree_device.map(|own| (own, volume_device(VolumeId::TREE.0)));
    let devices = tree.into_iter().chain(
        (0..).zip(namespaces.devices).filter_map(|(place, own)| Some((own?, node_device(place)))),
    );
    let devices = devices.chain(kernels_devices()?).collect();
    Ok(Processes::start(ProcessesConfig {
        node: config.node,
        pid_blocks,
        keepers,
        store,
        processor: Processor::of(dunix_linux::cpuid),
        baseline: baseline_of(config)?,
        kernel,
        mesh: Some(mesh.clone()),
        keeper,
        shim: dunix_shim_image::SHIM,
        privileges: Some(FilePrivileges {
            tree_mount: namespaces.tree_mount,
            vault: namespaces.vault,
        }),
        clock_offsets: namespaces.clock_offsets,
        namespaces: [
            Some(namespaces.user),
            namespaces.time,
            Some(namespaces.ipc),
            Some(namespaces.mount),
        ]
        .into_iter()
        .flatten()
        .collect(),
        root: Vec::new(),
        devices,
        ids_base: space.id_first,
        memory_limit: config.memory,
        memory_events: Some(oom),
        policy: Arc::new(ByLoad::new(config.node, load.clone(), volumes.clone(), config.spread)),
        extension: calls,
    })?)
}

/// The numbers of the kernel's file systems that are mounted nowhere: here, and as guests see them.
fn kernels_devices() -> std::io::Result<Vec<(u32, u32)>> {
    let all = [
        (Unmounted::Memory, MEMORY_FILES),
        (Unmounted::Pipes, PIPES),
        (Unmounted::Sockets, SOCKETS),
        (Unmounted::Anonymous, ANONYMOUS),
    ];
    let numbers = all.iter().map(|(kind, shown)| {
        let own = u32::try_from(kind.device()?).map_err(std::io::Error::other)?;
        Ok((own, *shown))
    });
    numbers.collect()
}

/// Opens the admin socket that guests have, in their namespace of mounts, where their root has this id.
fn listen_inside(guests: &OwnedFd, root: u32) -> std::io::Result<UnixListener> {
    among_guests(guests, root, || {
        let listener = UnixListener::bind(discovery::INSIDE)?;
        fs::set_permissions(discovery::INSIDE, Permissions::from_mode(0o666))?;
        // Their last close would be this daemon's, and could take as long as their sender likes.
        dunix_linux::socket_options::refuse_descriptors(listener.as_fd());
        Ok(listener)
    })
}

/// Hundredths of a processor; `None` if the configuration sets no limit.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "clamped first")]
fn cpus_centi(cpus: f64) -> Option<u32> {
    (cpus > 0.0).then(|| (cpus * 100.0).clamp(1.0, 1e9) as u32)
}
