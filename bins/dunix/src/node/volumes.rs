//! The fabric's volumes at this node: served from directories of the machine or from memory, mounted where guests see them.

use super::{settings, views};
use dunix_admin_api::{AdminError, ErrorKind, NodeInfo, NodeState, VolumeInfo, VolumeSource};
use dunix_files::{Backing, Volumes};
use dunix_ids::{Ino, NodeId, VolumeId};
use dunix_lab::Machine;
use dunix_linux::{
    mounts::make_memory,
    place,
    served_mount::{KeptMount, ServedMount, abandon, detach, find_kept, is_used},
};
use dunix_locks::Locks;
use dunix_mounts::{Duty, Mounts, MountsError, Site};
use dunix_processes::Processes;
use dunix_wire::mounts::{Source, Volume, VolumeRefusal};
use std::{
    collections::BTreeMap,
    io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::{ffi::OsStrExt, fs::MetadataExt},
    },
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

/// The mode of the root of a volume in memory: everybody's, as of `/tmp`.
const MEMORY_MODE: &str = "1777";
/// How long a volume's node may take to tell its sizes.
const SIZES_WITHIN: Duration = Duration::from_secs(2);

/// Where this node's guests have volumes mounted.
pub(super) struct GuestMounts {
    me: NodeId,
    /// Has a list of the directories that it shares; `None` in a lab, which keeps nothing.
    machine: Option<Arc<Machine>>,
    volumes: Volumes,
    processes: Processes,
    locks: Locks,
    /// The guests' mount namespace.
    mounts: OwnedFd,
    /// This node's id for the guests' id 0.
    id_first: u32,
    mounted: Arc<Mutex<BTreeMap<VolumeId, Mounted>>>,
}

struct Mounted {
    path: PathBuf,
    /// The kernel's number of the mount.
    id: u64,
    /// The names that lead there, with their directories.
    way: Vec<(Ino, Vec<u8>)>,
    _porch: KeptMount,
}

impl GuestMounts {
    pub(super) fn new(
        (me, machine): (NodeId, Option<Arc<Machine>>),
        volumes: Volumes,
        (processes, locks): (Processes, Locks),
        mounts: OwnedFd,
        id_first: u32,
    ) -> GuestMounts {
        let mounted = Arc::default();
        GuestMounts { me, machine, volumes, processes, locks, mounts, id_first, mounted }
    }

    fn mounted(&self) -> MutexGuard<'_, BTreeMap<VolumeId, Mounted>> {
        self.mounted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Says whether a name leads to a mount point. Other nodes' kernels would drop their mounts if it changed.
    pub(super) fn fixed_names(&self) -> impl Fn(Ino, &[u8]) -> bool + Send + Sync + use<> {
        let mounted = Arc::clone(&self.mounted);
        move |dir, name| {
            let mounted = mounted.lock().unwrap_or_else(PoisonError::into_inner);
            mounted.values().flat_map(|mount| &mount.way).any(|(of, is)| *of == dir && is == name)
        }
    }

    /// Serves what a volume of an earlier life had, or as much room of memory; stands by if it is shared.
    fn serve_one(&self, volume: &Volume, shared: &mut BTreeMap<String, OwnedFd>) -> io::Result<()> {
        if let Source::Memory(bytes) = volume.source {
            return self.lend_memory(volume.id, bytes);
        }
        // Nobody has connected this life to a server.
        let directory = shared.remove(&volume.name).ok_or_else(|| {
            let (name, source) = (&volume.name, shown(volume.source.clone()));
            let what = "its machine does not share it; if it is to, run there: dunix volume create";
            io::Error::other(format!("{what} {name} {source}"))
        })?;
        if let Source::View(path) = &volume.source {
            let (machine, name) = (self.machine.as_deref(), volume.name.as_str());
            let view = views::backing(machine, (volume.id, name), (directory, path.as_str()))?;
            return self.volumes.serve(volume.id, view);
        }
        if !matches!(volume.source, Source::Shared { .. }) {
            return self.volumes.succeed(volume.id, directory);
        }
        self.volumes.stand_by(volume.id, directory);
        Ok(())
    }

    fn forget_shared(&self, volume: &str) {
        if let Some(machine) = &self.machine
            && let Err(error) = machine.forget_shared(volume)
        {
            tracing::warn!(%error, volume, "the machine goes on to share its directory");
        }
    }

    /// Does something with a mount, by its path and number, where guests see it.
    fn with_mount<T: Send>(
        &self,
        volume: VolumeId,
        work: impl FnOnce(&Path, u64) -> rustix::io::Result<T> + Send,
    ) -> io::Result<T> {
        let found = self.mounted().get(&volume).map(|mount| (mount.path.clone(), mount.id));
        let (path, id) = found.ok_or(io::ErrorKind::NotFound)?;
        self.among_guests(|| work(&path, id))
    }

    fn forget_mount(&self, volume: VolumeId) {
        let mounted = self.mounted().remove(&volume);
        // Not under the lock, which the volume's server takes.
        drop(mounted);
        self.volumes.set_servers(volume, Vec::new());
        self.locks.forget_volume(volume);
        self.processes.forget_volume(volume);
    }

    fn among_guests<T: Send>(
        &self,
        work: impl FnOnce() -> rustix::io::Result<T> + Send,
    ) -> io::Result<T> {
        among_guests(&self.mounts, 0, || work().map_err(io::Error::from))
    }
}

/// Runs `work` on a thread that looks names up as guests do, and makes files as this user of the node, with a group of the same number.
/// Blocks on the tree.
pub(super) fn among_guests<T: Send>(
    mounts: &OwnedFd,
    user: u32,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    among_guests_as(mounts, (user, user), work)
}

/// As [`among_guests`], with this user and group.
pub(super) fn among_guests_as<T: Send>(
    mounts: &OwnedFd,
    owner: (u32, u32),
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    let root = Path::new("/");
    let run = || {
        place::enter(mounts.as_fd(), root, root, owner)?;
        work()
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("mounts".into()).spawn_scoped(scope, run)?;
        // One that panicked took the process with it.
        thread.join().unwrap_or_else(|_| Err(rustix::io::Errno::IO.into()))
    })
}

/// The names of a path, as it is written and without links, as far as they can be looked up.
fn way_to(path: &Path) -> Vec<(Ino, Vec<u8>)> {
    let step = |at: &Path| {
        Some((Ino(at.parent()?.metadata().ok()?.ino()), at.file_name()?.as_bytes().to_vec()))
    };
    let real = path.canonicalize().unwrap_or_default();
    path.ancestors().chain(real.ancestors()).filter_map(step).collect()
}

impl Site for GuestMounts {
    fn mount(&self, volume: &Volume, path: &str) -> io::Result<()> {
        let way = among_guests(&self.mounts, 0, || Ok(way_to(Path::new(path))))?;
        let files = self.volumes.open(volume.id, volume.node)?;
        files.set_fixed_names(self.fixed_names());
        let openers = self.processes.clone();
        files.set_fifo_gate(move |ino, thread| openers.lets_open(ino, thread));
        let askers = self.processes.clone();
        files.set_listener(move |thread, node| askers.has_asked(thread, node));
        let runners = self.processes.clone();
        files.set_programs(move |ino| runners.runs(ino));
        let followers = self.processes.clone();
        files.set_symlink_listener(move |text| followers.note_link(text));
        let (mount, fuse) = ServedMount::make(&volume.name, self.id_first)?;
        files.set_viewpoint(viewpoint(self.mounts.try_clone()?, PathBuf::from(path), mount.device));
        files.mount_for_guests(fuse, self.id_first)?;
        self.volumes.note_mounted(&files);
        let (mount, porch) = mount.pass_porch()?;
        files.set_porch(find_kept(mount.device)?, mount.device.into());
        let (id, device, path) = (mount.id, mount.device, PathBuf::from(path));
        // Before anybody can see another number.
        self.processes.share_device(device, volume.id)?;
        if let Err(error) = self.among_guests(|| mount.attach(&path)) {
            self.processes.forget_volume(volume.id);
            if error.kind() != io::ErrorKind::NotFound {
                return Err(error);
            }
            let how = "there is no such directory; dunix volume mount --mkdir makes it";
            return Err(io::Error::new(error.kind(), how));
        }
        self.mounted().insert(volume.id, Mounted { path, id, way, _porch: porch });
        Ok(())
    }

    fn make_mount_point(&self, path: &str) -> io::Result<()> {
        among_guests(&self.mounts, self.id_first, || {
            rustix::process::umask(rustix::fs::Mode::empty());
            if Path::new(path).try_exists()? { Ok(()) } else { settings::make_folders(path) }
        })
    }

    fn unmount(&self, volume: VolumeId) -> io::Result<()> {
        self.volumes.undisturbed(volume, || self.with_mount(volume, detach))?;
        self.forget_mount(volume);
        Ok(())
    }

    fn abandon(&self, volume: VolumeId) -> io::Result<()> {
        // Nobody is to wait for a successor any more, nor the look at the mount.
        self.volumes.set_servers(volume, Vec::new());
        self.with_mount(volume, abandon)?;
        self.forget_mount(volume);
        Ok(())
    }

    fn note_servers(&self, volume: &Volume) {
        self.volumes.set_servers(volume.id, volume.servers().collect());
    }

    fn has_followed(&self, volume: &Volume) -> bool {
        self.volumes.is_served_by(volume.id, volume.node)
    }

    fn is_used(&self, volume: VolumeId) -> bool {
        // What cannot be found is not in use; taking it away says why.
        let is_used = || self.with_mount(volume, is_used).unwrap_or(false);
        self.volumes.undisturbed(volume, is_used)
    }

    fn lend_memory(&self, volume: VolumeId, bytes: u64) -> io::Result<()> {
        self.volumes.serve(volume, Backing::Memory(make_memory(bytes, MEMORY_MODE)?))
    }

    fn serve_again(&self, volumes: &[Volume]) -> Vec<VolumeId> {
        let shared = self.machine.as_ref().map(|machine| machine.take_shared()).transpose();
        let shared = shared.inspect_err(|error| tracing::error!(%error, "no shared directories"));
        let mut shared = shared.ok().flatten().unwrap_or_default();
        let mut served = Vec::new();
        for volume in volumes {
            match self.serve_one(volume, &mut shared) {
                Ok(()) => served.push(volume.id),
                Err(error) => tracing::error!("volume {} stays absent: {error}", volume.name),
            }
        }
        // Their volumes were removed while this node was away.
        shared.into_keys().for_each(|volume| self.forget_shared(&volume));
        self.machine.iter().for_each(|machine| views::retain(machine, volumes));
        served
    }

    fn take_over(&self, volume: VolumeId) -> io::Result<()> {
        self.volumes.take_over(volume)
    }

    fn resign(&self, volume: VolumeId) -> io::Result<()> {
        self.volumes.resign(volume)
    }

    fn remove(&self, volume: &Volume) {
        self.volumes.remove(volume.id);
        let is_directory =
            matches!(volume.source, Source::Directory(_) | Source::View(_) | Source::Shared { .. });
        let is_its = volume.servers().any(|server| server.member() == self.me.member());
        if is_directory && is_its {
            self.forget_shared(&volume.name);
        }
    }

    fn discard(&self, volume: &Volume) {
        if matches!(volume.source, Source::View(_)) && volume.node.member() == self.me.member() {
            self.machine.iter().for_each(|machine| views::remove(machine, volume));
        }
    }
}

/// Has threads see names as guests do, to whom `path` is where the volume of this device lies, and gives them descriptors of their own.
pub(super) fn viewpoint(
    mounts: OwnedFd,
    path: PathBuf,
    device: u32,
) -> impl Fn() -> io::Result<(PathBuf, u64)> + Send + Sync + 'static {
    let root = Path::new("/");
    move || {
        place::enter(mounts.as_fd(), root, root, (0, 0))?;
        place::leave_descriptors()?;
        Ok((path.clone(), u64::from(device)))
    }
}

/// Lists all volumes, with what their nodes say of their sizes.
pub(super) async fn list(
    mounts: &Mounts,
    volumes: &Volumes,
    nodes: &[NodeInfo],
) -> Result<Vec<VolumeInfo>, AdminError> {
    let table = mounts.table().await.map_err(|error| explain(&error))?;
    let mut list = Vec::new();
    for volume in table.volumes {
        let state = nodes.iter().find(|node| node.id == volume.node).map(|node| node.state);
        let sizes = match state {
            Some(_) => volumes.sizes(volume.id, volume.node, SIZES_WITHIN).await.ok(),
            None => None,
        };
        let bytes = |blocks: u64, block: u32| blocks.saturating_mul(block.into());
        list.push(VolumeInfo {
            name: volume.name,
            node: volume.node,
            state: state.unwrap_or(NodeState::Down),
            others: volume.others,
            source: shown(volume.source),
            mounted_at: volume.mounted_at,
            bytes_total: sizes.map(|sizes| bytes(sizes.blocks, sizes.block_bytes)),
            bytes_free: sizes.map(|sizes| bytes(sizes.blocks_available, sizes.block_bytes)),
        });
    }
    Ok(list)
}

fn shown(source: Source) -> VolumeSource {
    match source {
        Source::Directory(path) => VolumeSource::Directory(path),
        Source::Shared { path, .. } => VolumeSource::Shared(path),
        Source::View(path) => VolumeSource::View(path),
        Source::Memory(bytes) => VolumeSource::Memory(bytes),
        Source::Server { address, export } => VolumeSource::Server { address, export },
    }
}

/// Makes a directory, or what a connection leads to, a volume of this node.
pub(super) async fn share(
    mounts: &Mounts,
    volumes: &Volumes,
    machine: Option<&Machine>,
    (name, source): (&str, VolumeSource),
    shared: OwnedFd,
) -> Result<(), AdminError> {
    let (source, backing) = match source {
        VolumeSource::Shared(path) => {
            let mark = tokio::task::block_in_place(|| dunix_files::mark(&shared));
            let mark = mark.map_err(|error| explain(&error.into()))?;
            let serve = |volume, duty| {
                volumes.stand_by(volume, shared);
                match duty {
                    Duty::Serve => tokio::task::block_in_place(|| volumes.take_over(volume)),
                    Duty::StandBy => Ok(()),
                }
            };
            let created = mounts.create(name, Source::Shared { path, mark }, serve);
            return created.await.map_err(|error| explain(&error));
        }
        VolumeSource::View(path) => {
            let table = mounts.table().await.map_err(|error| explain(&error))?;
            let serve = |volume, _| {
                tokio::task::block_in_place(|| {
                    // After the loss of a table, names and numbers come again.
                    if !table.volumes.iter().any(|known| known.id == volume) {
                        machine.iter().for_each(|it| views::begin_afresh(it, volume, name));
                    }
                    let view = views::backing(machine, (volume, name), (shared, path.as_str()));
                    view.and_then(|view| volumes.serve(volume, view))
                })
            };
            let created = mounts.create(name, Source::View(path.clone()), serve);
            return created.await.map_err(|error| explain(&error));
        }
        VolumeSource::Directory(path) => (Source::Directory(path), Backing::Directory(shared)),
        VolumeSource::Server { address, export } => {
            let backing =
                Backing::Server { connection: shared, export: export.clone(), user: None };
            (Source::Server { address, export }, backing)
        }
        VolumeSource::Memory(_) => {
            return Err(AdminError::new(ErrorKind::Invalid, "memory has no descriptor"));
        }
    };
    // A server may take its time.
    let serve = |volume, _| tokio::task::block_in_place(|| volumes.serve(volume, backing));
    mounts.create(name, source, serve).await.map_err(|error| explain(&error))
}

/// Says why a volume is not made or changed.
pub(super) fn explain(error: &MountsError) -> AdminError {
    let kind = match error {
        MountsError::Refused(VolumeRefusal::TooMany) => ErrorKind::Limit,
        MountsError::Refused(_) => ErrorKind::Invalid,
        MountsError::Unanswered(_) => ErrorKind::NodeUnreachable,
        MountsError::Host(_) => ErrorKind::Internal,
    };
    AdminError::new(kind, error.to_string())
}
