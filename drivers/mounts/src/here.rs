//! What is mounted at this node, and how it comes to be what the table says.

use crate::Mounts;
use dunix_ids::{NodeId, VolumeId};
use dunix_wire::mounts::{MountsCall, Volume, VolumeRefusal, VolumeTable};
use std::{collections::BTreeMap, io, path::Path, sync::Arc, time::Duration};

/// Pause before it is tried again to mount or unmount what could not be; twice as long each time, until the last.
const TRY_AGAIN: Duration = Duration::from_millis(50);
const TRY_AGAIN_MAX: Duration = Duration::from_secs(30);

/// Volumes that could not be mounted or unmounted, and why.
type Failures = Vec<(VolumeId, io::Error)>;

/// The table that this node follows, as far as it could.
#[derive(Debug, Default)]
pub(crate) struct Here {
    version: u64,
    /// Until the founder knows what this node serves again, tables are only kept: a mount by an older one would end that service.
    has_begun: bool,
    /// Until then mount points are made: those in `/tmp`, `/run` or a volume in memory do not outlive the fabric.
    has_started: bool,
    kept: Option<VolumeTable>,
    /// Those of the last table.
    known: BTreeMap<VolumeId, Volume>,
    mounted: BTreeMap<VolumeId, Mounted>,
}

#[derive(Debug)]
struct Mounted {
    path: String,
    /// Whom it asks.
    node: NodeId,
}

impl Here {
    pub(crate) fn table(&self) -> VolumeTable {
        let volumes = self.known.values().cloned().collect();
        self.kept.clone().unwrap_or(VolumeTable { version: self.version, volumes })
    }

    fn newest(&mut self, table: VolumeTable) -> VolumeTable {
        self.kept.take().filter(|kept| kept.version > table.version).unwrap_or(table)
    }

    /// Mounts of files that another node serves now, and what is mounted below them: those above others first.
    fn outdated(&self) -> Vec<VolumeId> {
        let is_moved = |(id, mounted): &(&VolumeId, &Mounted)| {
            self.known.get(id).is_some_and(|volume| volume.node != mounted.node)
        };
        let moved: Vec<_> = self.mounted.iter().filter(is_moved).map(|(_, at)| &at.path).collect();
        let is_below = |path: &str| moved.iter().any(|above| Path::new(path).starts_with(above));
        let outdated = self.mounted.iter().filter(|(_, mounted)| is_below(&mounted.path));
        let mut outdated: Vec<_> = outdated.map(|(id, mounted)| (&mounted.path, *id)).collect();
        outdated.sort();
        outdated.into_iter().map(|(_, id)| id).collect()
    }

    /// The volume of one of these mounts, unless that is below another one: a kernel drops what is mounted on a name that it cannot look up.
    fn uppermost(&self, id: VolumeId, among: &[VolumeId]) -> Option<Volume> {
        let path = Path::new(&self.mounted.get(&id)?.path);
        let mut others = among.iter().filter(|other| **other != id);
        let is_below = others
            .any(|other| self.mounted.get(other).is_some_and(|it| path.starts_with(&it.path)));
        self.known.get(&id).filter(|_| !is_below).cloned()
    }

    /// Mounts that the table does not have.
    fn superfluous(&self) -> Vec<VolumeId> {
        let is_wanted = |(id, mounted): &(&VolumeId, &Mounted)| {
            let at = self.known.get(id).and_then(|volume| volume.mounted_at.as_ref());
            at == Some(&mounted.path)
        };
        self.mounted.iter().filter(|mount| !is_wanted(mount)).map(|(id, _)| *id).collect()
    }

    /// What is to be mounted, and where: those above others first.
    fn missing(&self) -> Vec<(String, Volume)> {
        let missing = self.known.values().filter(|volume| !self.mounted.contains_key(&volume.id));
        let mut missing: Vec<(String, Volume)> = missing
            .filter_map(|volume| Some((volume.mounted_at.clone()?, volume.clone())))
            .collect();
        missing.sort_by(|(one, _), (other, _)| one.cmp(other));
        missing
    }
}

impl Mounts {
    /// Mounts and unmounts until it is as the table says; one that is older than what this node follows is passed over. What
    /// is not possible is tried again until there is a newer table.
    ///
    /// # Errors
    /// The first volume that was changed and with which that is not possible; the others are as they are to be.
    pub(crate) async fn follow(&self, table: VolumeTable) -> Result<(), VolumeRefusal> {
        let here = &mut *self.0.here.lock().await;
        let table = here.newest(table);
        if here.has_begun {
            return self.apply(here, table).await;
        }
        here.kept = Some(table);
        Ok(())
    }

    /// Follows this table or a newer one that has come, and all from now on.
    pub(crate) async fn begin_to_follow(&self, table: VolumeTable) {
        self.0.here.lock().await.has_begun = true;
        // A mount that is made while its volume moves would miss a step of that, and hold up the others.
        if table.volumes.iter().any(|volume| volume.mounted_at.is_some())
            && let Err(error) = self.ask_founder(&MountsCall::Follow).await
        {
            tracing::warn!(%error, "volumes are mounted by a table that may be outdated");
        }
        let here = &mut *self.0.here.lock().await;
        let table = here.newest(table);
        // It has said what is missing.
        let _ = self.apply(here, table).await;
        here.has_started = true;
    }

    async fn apply(&self, here: &mut Here, table: VolumeTable) -> Result<(), VolumeRefusal> {
        if table.version <= here.version {
            return Ok(());
        }
        here.version = table.version;
        let wanted = table.volumes.into_iter().map(|volume| (volume.id, volume)).collect();
        let before = std::mem::replace(&mut here.known, wanted);
        let failures = self.settle(here).await;
        if !failures.is_empty() {
            self.0.runtime.spawn(self.clone().try_again(here.version));
        }
        for gone in before.values().filter(|volume| !here.known.contains_key(&volume.id)) {
            let gone = gone.clone();
            self.at_site(move |site| site.remove(&gone)).await;
        }
        self.report(failures, &before, &here.known)
    }

    async fn try_again(self, version: u64) {
        let mut pause = TRY_AGAIN;
        loop {
            tokio::time::sleep(pause).await;
            let here = &mut *self.0.here.lock().await;
            if here.version != version || self.settle(here).await.is_empty() {
                return;
            }
            pause = TRY_AGAIN_MAX.min(pause * 2);
        }
    }

    /// Mounts and unmounts what can be.
    async fn settle(&self, here: &mut Here) -> Failures {
        let mut failures = Vec::new();
        let outdated = here.outdated();
        let outdated: Vec<_> =
            outdated.iter().map(|&id| (id, here.uppermost(id, &outdated))).collect();
        for (id, uppermost) in outdated {
            if let Some(volume) = uppermost {
                let node = volume.node;
                if self.at_site(move |site| site.has_followed(&volume)).await {
                    here.mounted.entry(id).and_modify(|mounted| mounted.node = node);
                    continue;
                }
            }
            match self.at_site(move |site| site.abandon(id)).await {
                Ok(()) => drop(here.mounted.remove(&id)),
                Err(error) => failures.push((id, error)),
            }
        }
        for id in here.superfluous() {
            match self.at_site(move |site| site.unmount(id)).await {
                Ok(()) => drop(here.mounted.remove(&id)),
                Err(error) => failures.push((id, error)),
            }
        }
        for (path, volume) in here.missing() {
            if !here.has_started {
                let at = path.clone();
                if let Err(error) = self.at_site(move |site| site.make_mount_point(&at)).await {
                    tracing::warn!(%error, path, "a mount point is not made again");
                }
            }
            let (id, node, at) = (volume.id, volume.node, path.clone());
            match self.at_site(move |site| site.mount(&volume, &at)).await {
                Ok(()) => drop(here.mounted.insert(id, Mounted { path, node })),
                Err(error) => failures.push((id, error)),
            }
        }
        let mounted: Vec<Volume> =
            here.mounted.keys().filter_map(|id| here.known.get(id)).cloned().collect();
        self.at_site(move |site| mounted.iter().for_each(|volume| site.note_servers(volume))).await;
        failures
    }

    /// Logs what could not be done, and returns the first that this change asked for.
    fn report(
        &self,
        failures: Failures,
        before: &BTreeMap<VolumeId, Volume>,
        now: &BTreeMap<VolumeId, Volume>,
    ) -> Result<(), VolumeRefusal> {
        let mut result = Ok(());
        for (id, error) in failures {
            let (old, new) = (before.get(&id), now.get(&id));
            let name = new.or(old).map(|volume| volume.name.clone()).unwrap_or_default();
            let refusal = self.refusal(name, &error);
            tracing::warn!(%refusal, "this node cannot follow the table of volumes");
            // What an earlier change asked for is only tried again.
            if old != new {
                result = result.and(Err(refusal));
            }
        }
        result
    }

    /// Whether a program of this node uses a volume.
    pub(crate) async fn is_used(&self, volume: VolumeId) -> bool {
        let here = self.0.here.lock().await;
        here.mounted.contains_key(&volume) && self.at_site(move |site| site.is_used(volume)).await
    }

    pub(crate) fn refusal(&self, name: String, error: &io::Error) -> VolumeRefusal {
        let node = self.0.me;
        match error.kind() {
            io::ErrorKind::ResourceBusy => VolumeRefusal::Busy { name, node },
            _ => VolumeRefusal::Failed { name, node, what: error.to_string() },
        }
    }

    pub(crate) async fn at_site<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn crate::Site) -> T + Send + 'static,
    ) -> T {
        let site = Arc::clone(&self.0.site);
        self.blocking(move || work(&*site)).await
    }

    /// Does what waits for the host.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        match self.0.callers.spawn_blocking(work).await {
            Ok(done) => done,
            // It panicked, which ends the daemon, or the runtime ends: nobody waits.
            Err(_) => std::future::pending().await,
        }
    }
}
