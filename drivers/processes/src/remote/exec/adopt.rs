//! The target's side of a remote exec.

use crate::config::PlaceWish;
use crate::launch::{Launch, LaunchError, Origin};
use crate::moving::sweep_numbers;
use crate::node::Node;
use crate::remote::CameBy;
use crate::remote::image::rebuild::{Owner, Rebuilt};
use dunix_guest_abi::doorbell::list_record_fds;
use dunix_ids::{NodeId, Pid};
use dunix_keeper::protocol::{Program, SpawnSpec};
use dunix_linux::Errno;
use dunix_wire::processes::image::{
    ARGUMENT_BYTES_MAX, DescriptorKind, REASON_BYTES_MAX, UNDRAINED_MAX,
};
use dunix_wire::processes::resident::PROCESSORS_BYTES_MAX;
use dunix_wire::processes::{Departure, ExecImage};
use std::sync::Arc;
use std::time::Duration;

/// Most supplementary groups of a process (`NGROUPS_MAX`).
const GROUPS_MAX: usize = 65536;
/// How long a process that comes back waits for the end of its departure; then it is refused.
const LEFT_WITHIN: Duration = Duration::from_secs(2);

impl Node {
    /// Becomes the node of a process; on an error nothing has changed.
    pub(crate) async fn adopt(
        self: &Arc<Node>,
        from: NodeId,
        image: ExecImage,
    ) -> Result<(), LaunchError> {
        // Before it is looked whether this node takes programs: who drains it waits for those that it has taken.
        self.with(|state, _| state.adoptions += 1);
        let adopted = self.try_adopt(from, image).await;
        self.with(|state, _| state.adoptions -= 1);
        sweep_numbers(self);
        adopted
    }

    /// Waits until this node is done with an earlier stay of a process that comes: what is forgotten later would be the new one's.
    ///
    /// # Errors
    /// `EPROTO`: it is here.
    pub(crate) async fn after_last_stay(&self, pid: Pid) -> Result<(), Errno> {
        let deadline = tokio::time::Instant::now() + LEFT_WITHIN;
        loop {
            let gone = self.arrived.notified();
            if !self.look(|state| state.table.is_here(pid)) {
                self.settle_effects();
                return Ok(());
            }
            tokio::time::timeout_at(deadline, gone).await.map_err(|_| Errno::PROTO)?;
        }
    }

    async fn try_adopt(
        self: &Arc<Node>,
        from: NodeId,
        image: ExecImage,
    ) -> Result<(), LaunchError> {
        check(&image).map_err(LaunchError::Table)?;
        if !image.must && !self.policy.takes_programs(self.id) {
            // Whoever sent it has not heard of that yet.
            return Err(LaunchError::Table(Errno::AGAIN));
        }
        let pid = image.record.pid;
        self.after_last_stay(pid).await.map_err(LaunchError::Table)?;
        let credentials = image.record.credentials;
        let owner = Owner {
            uid: self
                .ids_base
                .checked_add(credentials.euid)
                .ok_or(LaunchError::Table(Errno::PROTO))?,
            gid: self.ids_base.checked_add(image.egid).ok_or(LaunchError::Table(Errno::PROTO))?,
        };
        let rebuilt = self.rebuild(owner, &image.descriptors, None).map_err(LaunchError::Table)?;
        // An image keeps no descriptor that is to be closed on exec, and no epoll set.
        let Rebuilt { descriptors, numbers, opens, mut table, relays, late: _ } = rebuilt;
        table.must_drain(&self.homes, self.id, image.undrained);
        let limits = (0_u32..).zip(&image.rlimits);
        // A root is searched for where it starts; an exec has found its program already.
        let is_root = image.exec_fn.is_empty();
        let path = image.envp.iter().find_map(|v| v.strip_prefix(b"PATH="));
        let came_by = || CameBy::new(from, Departure::Exec(pid), image.waits_for_source);
        table.came_by = (!is_root).then(came_by);
        let search = is_root.then(|| path.unwrap_or(crate::run::DEFAULT_PATH).to_vec());
        let meant = |inode: Option<u64>| inode.map(|inode| self.arena.meant(inode));
        let spec = SpawnSpec {
            program: Program { path: image.exe_path, search, meant: meant(image.exe_inode) },
            argv: image.argv,
            envp: image.envp,
            root: [self.root.as_slice(), root_below(&image.root)].concat(),
            root_meant: meant(image.root_inode),
            cwd: image.cwd,
            cwd_meant: meant(image.cwd_inode),
            // As the exec leaves them.
            uids: [credentials.uid, credentials.euid, credentials.euid],
            gids: [image.gid, image.egid, image.sgid],
            groups: Some(image.groups),
            forbidden: !image.bounding,
            no_new_privs: image.no_new_privs,
            umask: image.umask,
            treatment: image.treatment,
            limits: limits.map(|(resource, &(soft, hard))| (resource, soft, hard)).collect(),
            signals_ignored: image.signals_ignored,
            signals_blocked: image.signals_blocked,
            signals_pending: image.signals_pending,
            timers: image.timers,
            descriptors: numbers,
            opens,
            ..SpawnSpec::default()
        };
        let origin = Origin::Adopted { from, record: Box::new(image.record) };
        let exec_fn = (!is_root).then_some(image.exec_fn);
        let (remote, is_pinned) = (table, image.is_pinned);
        let wish = PlaceWish::of_flags(image.place).unwrap_or_default();
        let signalfds =
            image.descriptors.iter().filter(|it| matches!(it.kind, DescriptorKind::Signals { .. }));
        let record_fds = list_record_fds(signalfds.map(|it| it.fd));
        let launch = Launch {
            pid,
            origin,
            spec,
            descriptors,
            remote,
            exec_fn,
            wish,
            is_pinned,
            placed: image.reason.into(),
            record_fds,
        };
        self.launch(launch).await?;
        self.start_relays(pid, relays);
        Ok(())
    }
}

fn root_below(root: &[u8]) -> &[u8] {
    if root == b"/" { &[] } else { root }
}

/// What a peer says is sound enough to be tried.
fn check(image: &ExecImage) -> Result<(), Errno> {
    let bytes: usize = image.argv.iter().chain(&image.envp).map(|s| s.len() + 1).sum();
    let paths = [&image.exe_path, &image.exec_fn, &image.cwd, &image.root];
    let sound = bytes <= ARGUMENT_BYTES_MAX
        && image.groups.len() <= GROUPS_MAX
        && size_of_val(image.treatment.memory_policy.as_slice())
            <= size_of::<dunix_guest_abi::settings::MemoryPolicy>()
        && image.treatment.processors.len() <= PROCESSORS_BYTES_MAX
        && image.rlimits.len() <= dunix_linux::identity::LIMITS
        && paths.iter().all(|path| path.len() < dunix_guest_abi::doorbell::PATH_BYTES)
        && image.reason.len() <= REASON_BYTES_MAX
        && image.undrained.len() <= UNDRAINED_MAX
        && image.cwd.starts_with(b"/")
        && image.root.starts_with(b"/")
        && (image.exe_path.starts_with(b"/") || image.exec_fn.is_empty());
    if sound { Ok(()) } else { Err(Errno::PROTO) }
}
