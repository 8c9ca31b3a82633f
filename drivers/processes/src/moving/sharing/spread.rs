//! Shared memory is spread when one of those who share it is to leave the others: from then on its pages go to whoever uses them
//! ([`crate::shared`]).
//!
//! ```text
//! all who share it stand still ─► what it holds goes into a file of memory ─► each maps that in its place ─► they go on
//! ```
//! Only little memory is worth that, such as the locks of a pool of workers: what many write to all the time belongs to one node. Whoever has spread
//! memory when it is made or arrives has its faults [served](crate::shared) before it runs.
//!
//! **A file of memory** that programs can open, as it has a name or somebody has it open, stays what they have mapped
//! ([`Node::spread_file`]); so does one of which a process of another node maps a part.
//!
//! Refuses: segments of System V, and files of the tree.

use super::objects::{has_name, is_known_elsewhere, is_open_elsewhere, name_of};
use super::sharers::{FileKey, is_memory, key_of, memory_opened_by, shared_file};
use crate::Boxed;
use crate::moving::memory::mappings::shared_areas_of;
use crate::moving::memory::postcopy::{TAKE, make_userfault};
use crate::moving::memory::smaps::Area;
use crate::moving::parked::hall::Hall;
use crate::moving::parked::script::{Particulars, Script, host};
use crate::moving::parked::syscalls::{CLOSE, MMAP};
use crate::moving::process::freeze::{Frozen, unread};
use crate::moving::process::image::goes_on;
use crate::node::Node;
use crate::remote::Holders;
use crate::shared::{Replica, Shown, Users};
use dunix_ids::{NodeId, Pid};
use dunix_linux::Errno;
use dunix_linux::guest_memory::GuestMemory;
use dunix_linux::shortage::or_nothing;
use dunix_linux::userfault::Userfault;
use dunix_wire::memory::OBJECT_BYTES_MAX;
use dunix_wire::processes::Refusal;
use rustix::mm::{MapFlags, ProtFlags};
use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::task::JoinSet;

/// How often it is looked for further sharers: each look finds what was forked since the last.
const LOOKS_MAX: usize = 16;
/// Most mappings of what is spread that a process has: its thread maps all of them in one script, and has a descriptor for each meanwhile.
const MAPPINGS_MAX: usize = 200;

/// How long a page waits for what has been written to pipes before it.
const DRAINED_WITHIN: Duration = Duration::from_secs(1);
/// How long a child may take to stand still that has inherited such memory; it cannot be asked again, and is killed then.
const HEIR_PARKS_WITHIN: Duration = Duration::from_secs(60);

/// What an object holds, and how it is called.
struct Content {
    name: Vec<u8>,
    bytes: Vec<u8>,
}

impl Node {
    /// Whether a process may share memory with others of this node.
    pub(crate) fn has_shared_memory(&self, pid: Pid) -> bool {
        let host_pid = self.look(|state| state.host_pid(pid));
        let areas = host_pid.and_then(|host_pid| shared_areas_of(host_pid).ok());
        areas
            .unwrap_or_default()
            .iter()
            .any(|area| is_memory(area) && self.shared.replica_of(&key_of(area)).is_none())
    }

    /// Sees to it that a process can leave those with whom it shares memory here. Does nothing if it shares none.
    ///
    /// # Errors
    /// [`Refusal::SharedMemory`]: it belongs to one node; or why one of them does not stand still.
    pub(crate) async fn spread_memory(self: &Arc<Node>, pid: Pid) -> Result<(), Refusal> {
        let _turn = self.spreading.lock().await;
        let host_pid = self.look(|state| state.host_pid(pid)).ok_or(Refusal::Ended)?;
        let areas = shared_areas_of(host_pid).map_err(unread)?;
        let new: BTreeMap<FileKey, &Area> =
            self.to_spread(&areas)?.into_iter().map(|area| (key_of(area), area)).collect();
        let is_known_elsewhere = || new.values().any(|area| is_known_elsewhere(self, area));
        if new.is_empty()
            || self.sharers_of(&[pid], BTreeMap::new()).await?.is_empty() && !is_known_elsewhere()
        {
            return Ok(());
        }
        let mut nameless = BTreeSet::new();
        for (key, area) in new {
            match self.open_shared(&key, area).await? {
                Some(file) => drop(self.spread_file(file, true).await?),
                None => drop(nameless.insert(key)),
            }
        }
        if nameless.is_empty() {
            return Ok(());
        }
        let mut frozen = self.freeze_sharers(pid).await?;
        self.refuse_reachable(&frozen, &nameless).await?;
        let contents = self.read_shared(&frozen, &nameless)?;
        let is_exchanged = |area: &Area| is_memory(area) && contents.contains_key(&key_of(area));
        frozen.retain(|one| one.areas().iter().any(is_exchanged));
        // What can fail for other reasons than the end of a process comes first.
        let mut faults = Vec::new();
        for one in &frozen {
            faults.push(match self.shared.is_served(one.host_pid()) {
                true => None,
                false => Some(
                    userfault_of(self, one.hall(), one.pid().get(), Userfault::take_of_shared)
                        .await?,
                ),
            });
        }
        let looking = |errno| host(errno, "making memory for several nodes");
        let mut replicas = BTreeMap::new();
        for (key, Content { name, bytes }) in contents {
            replicas.insert(key, self.shared.make(&name, &bytes).map_err(looking)?);
        }
        for (one, fault) in frozen.iter().zip(faults) {
            let shown = shown_in(one.areas(), &replicas);
            let mapped = self.map_instead(one, &replicas).await;
            let served = mapped.and_then(|()| {
                let served = match fault {
                    Some(fault) => self.shared.serve(one.host_pid(), fault, shown),
                    None => self.shared.show(one.host_pid(), &shown).map(drop),
                };
                served.map_err(looking)
            });
            if let Err(refusal) = served {
                // It has some of the old memory and some of the new.
                kill_unserved(one.pid(), one.host_pid(), &refusal);
            }
        }
        for one in &frozen {
            self.note(one.pid(), "shares memory with others, from any node since now".into());
        }
        tracing::info!(%pid, sharers = frozen.len(), objects = replicas.len(), "memory is spread");
        Ok(())
    }

    /// Freezes a process and all who share memory with it, the process first.
    async fn freeze_sharers(self: &Arc<Node>, pid: Pid) -> Result<Vec<Frozen>, Refusal> {
        let mut frozen = vec![self.freeze(pid).await?];
        for _ in 0..LOOKS_MAX {
            let pids: Vec<Pid> = frozen.iter().map(Frozen::pid).collect();
            let mapped = frozen.iter().map(|one| (one.host_pid(), one.areas().clone())).collect();
            let new = self.sharers_of(&pids, mapped).await?;
            if new.is_empty() {
                return Ok(frozen);
            }
            let mut freezing = JoinSet::new();
            for one in new {
                let node = self.clone();
                freezing.spawn_on(async move { node.freeze(one).await }, &self.runtime);
            }
            while let Some(one) = freezing.join_next().await {
                match one.map_err(|_| Refusal::ShuttingDown)? {
                    Err(Refusal::Ended | Refusal::NoSuchProcess) => {}
                    one => frozen.push(one?),
                }
            }
        }
        Err(Refusal::TooLarge { what: "those that share memory with it fork too often".into() })
    }

    /// Refuses to copy files to which others than these frozen processes can still come. It was looked for their names while all ran, and only
    /// for descriptors that write and have been received.
    async fn refuse_reachable(
        self: &Arc<Node>,
        frozen: &[Frozen],
        nameless: &BTreeSet<FileKey>,
    ) -> Result<(), Refusal> {
        let mut files = BTreeSet::new();
        for one in frozen {
            for area in one.areas().iter() {
                let is_file = is_memory(area) && !area.name.starts_with(b"/dev/zero");
                if is_file
                    && nameless.contains(&key_of(area))
                    && files.insert(key_of(area))
                    && (has_name(one.host_pid(), area, false)? || is_open_elsewhere(self, area))
                {
                    return Err(Refusal::SharedMemory { mapping: Refusal::text(&area.shown()) });
                }
            }
        }
        if files.is_empty() {
            return Ok(());
        }
        if files.iter().any(|file| self.shared.was_sent(file)) {
            let node = self.clone();
            let asked = self.runtime.spawn_blocking(move || Holders::may_any_be_received(&node));
            if asked.await.map_err(|_| Refusal::ShuttingDown)? {
                return Err(Refusal::AlreadyMoving);
            }
        }
        // Somebody may have come to one just before the way there was found to be gone.
        let pids: Vec<Pid> = frozen.iter().map(Frozen::pid).collect();
        let mapped = frozen.iter().map(|one| (one.host_pid(), one.areas().clone())).collect();
        let late = self.sharers_of(&pids, mapped).await?;
        if late.is_empty() { Ok(()) } else { Err(Refusal::Starting) }
    }

    /// The shared memory in these mappings that is not spread yet.
    fn to_spread<'a>(&self, areas: &'a [Area]) -> Result<Vec<&'a Area>, Refusal> {
        if let Some(file) = areas.iter().find(|area| shared_file(area).is_some()) {
            return Err(Refusal::SharedMemory { mapping: Refusal::text(&file.shown()) });
        }
        let is_new =
            |area: &&Area| is_memory(area) && self.shared.replica_of(&key_of(area)).is_none();
        let new: Vec<&Area> = areas.iter().filter(is_new).collect();
        let is_segment = |area: &&&Area| area.is_segment();
        let bytes: u64 = new.iter().map(|area| area.end - area.start).sum();
        match new.iter().find(is_segment).or(new.first()) {
            Some(area)
                if bytes > OBJECT_BYTES_MAX || new.len() > MAPPINGS_MAX || is_segment(&area) =>
            {
                Err(Refusal::SharedMemory { mapping: Refusal::text(&area.shown()) })
            }
            _ => Ok(new),
        }
    }

    /// What frozen processes have of these objects, whole. Whatever else they have mapped, or have mapped meanwhile, may have a name, which
    /// would not lead to a copy.
    fn read_shared(
        &self,
        frozen: &[Frozen],
        nameless: &BTreeSet<FileKey>,
    ) -> Result<BTreeMap<FileKey, Content>, Refusal> {
        let mut contents: BTreeMap<FileKey, Content> = BTreeMap::new();
        for one in frozen {
            let areas = self.to_spread(one.areas())?.into_iter();
            for area in areas.filter(|area| nameless.contains(&key_of(area))) {
                let content = contents
                    .entry(key_of(area))
                    .or_insert_with(|| Content { name: name_of(area), bytes: Vec::new() });
                let length = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
                let (start, end) = (
                    length(area.offset),
                    length(area.offset.saturating_add(area.end - area.start)),
                );
                if end as u64 > OBJECT_BYTES_MAX {
                    return Err(Refusal::SharedMemory { mapping: Refusal::text(&area.shown()) });
                }
                content.bytes.resize(content.bytes.len().max(end), 0);
                // What lies behind the file's end cannot be read.
                let read = GuestMemory::of(one.host_pid());
                let read = read.read_some(area.start, &mut content.bytes[start..end]);
                read.map_err(|errno| host(errno, "reading shared memory"))?;
            }
        }
        for one in frozen {
            let opened = memory_opened_by(one.host_pid())
                .map_err(|errno| host(errno, "looking at shared memory"))?;
            if let Some((_, number)) = opened.iter().find(|(key, _)| contents.contains_key(key)) {
                let mapping = format!("open in process {} as {number}", one.pid());
                return Err(Refusal::SharedMemory { mapping });
            }
        }
        Ok(contents)
    }

    /// Has a frozen process map the replicas where it has the memory that they stand for.
    pub(super) async fn map_instead(
        &self,
        one: &Frozen,
        replicas: &BTreeMap<FileKey, Arc<Replica>>,
    ) -> Result<(), Refusal> {
        let of = |area: &&Area| area.is_shared && replicas.contains_key(&key_of(area));
        let areas: Vec<&Area> = one.areas().iter().filter(of).collect();
        let numbers = free_numbers(one.host_pid(), areas.len())?;
        let opened = areas.iter().map(|area| replicas[&key_of(area)].open());
        let opened: Vec<OwnedFd> = opened
            .collect::<Result<_, Errno>>()
            .map_err(|errno| host(errno, "opening shared memory"))?;
        let mut script = Script::new();
        script.must("taking shared memory", dunix_guest_abi::doorbell::NR, TAKE);
        let flags = u64::from((MapFlags::SHARED | MapFlags::FIXED).bits());
        for (area, number) in areas.iter().zip(&numbers) {
            let protection = u64::from(area.protection) & u64::from(ProtFlags::all().bits());
            let (bytes, number) = (area.end - area.start, number.cast_unsigned().into());
            let args = [area.start, bytes, protection, flags, number, area.offset];
            script.must("mapping shared memory", MMAP, args);
        }
        for number in &numbers {
            let number = number.cast_unsigned().into();
            script.must("closing shared memory", CLOSE, [number, 0, 0, 0, 0, 0]);
        }
        let given = opened.into_iter().zip(numbers.into_iter().map(|number| vec![number]));
        one.hall().offer_descriptors(given.collect());
        one.run(&script).await.map(drop)
    }

    /// Serves the faults of a process that stands still and has spread memory mapped, unless they are.
    pub(crate) async fn serve_memory(
        self: &Arc<Node>,
        (hall, owner): (&Hall, u32),
        shown: Vec<Shown>,
    ) -> Result<(), Refusal> {
        let looking = |errno| host(errno, "serving shared memory");
        if shown.is_empty() || self.shared.show(hall.host_pid, &shown).map_err(looking)? {
            return Ok(());
        }
        let fault = userfault_of(self, hall, owner, Userfault::take_of_shared).await?;
        self.shared.serve(hall.host_pid, fault, shown).map_err(looking)
    }

    /// Whether a process that has just been made has the memory of one whose faults are served: nobody hears of its own.
    pub(crate) fn inherits_memory(&self, pid: Pid) -> bool {
        if !self.shared.is_used() {
            return false;
        }
        let Some(host_pid) = self.look(|state| state.host_pid(pid)) else { return false };
        let is_spread = |area: &Area| self.shared.replica_of(&key_of(area)).is_some();
        let has_any = match or_nothing(shared_areas_of(host_pid)) {
            Ok(areas) => areas.iter().any(is_spread),
            // It may have what its parent has.
            Err(_) => {
                let parent = self.look(|state| state.host_pid(state.table.parent(pid)?));
                parent.is_none_or(|parent| self.shared.serves_memory_of(parent))
            }
        };
        // One that vfork(2) has made uses its parent's.
        has_any && !self.shared.serves_memory_of(host_pid)
    }

    /// Places such a child as soon as its faults are served; it runs nothing before.
    pub(crate) fn place_heir(self: &Arc<Node>, pid: Pid) {
        let (node, begun) = (self.clone(), self.begin_freeze(pid));
        self.runtime.spawn(async move {
            let served = async {
                let frozen = begun?.within(HEIR_PARKS_WITHIN).parked().await?;
                let shown = node.shown_in(frozen.areas());
                node.serve_memory((frozen.hall(), frozen.pid().get()), shown).await
            };
            match served.await {
                Ok(()) => {
                    node.with(|state, _| {
                        state.locals.get_mut(&pid).map(|local| std::mem::take(&mut local.inherited))
                    });
                    node.place_new_child(pid, || ());
                }
                Err(Refusal::Ended) => {}
                Err(refusal) => {
                    if let Some(host_pid) = node.look(|state| state.host_pid(pid)) {
                        kill_unserved(pid, host_pid, &refusal);
                    }
                }
            }
        });
    }

    pub(super) fn shown_in(&self, areas: &[Area]) -> Vec<Shown> {
        let shared = areas.iter().filter(|area| is_memory(area)).map(key_of);
        let replicas = shared.filter_map(|key| Some((key.clone(), self.shared.replica_of(&key)?)));
        shown_in(areas, &replicas.collect())
    }
}

impl Users for Weak<Node> {
    fn note_wait(&self, host_pid: u32, home: NodeId, waited: Duration) {
        if let Some(node) = self.upgrade() {
            node.has_waited(host_pid, home, waited);
        }
    }

    fn drain(&self, host_pids: Vec<u32>) -> Boxed<'static, ()> {
        let Some(node) = self.upgrade() else { return Box::pin(async {}) };
        let written = node.look(|state| {
            let pids = host_pids.iter().filter_map(|host| state.table.from_host(*host));
            let locals = pids.filter_map(|pid| state.locals.get(&pid));
            locals.map(|local| local.remote.written()).collect::<Vec<_>>()
        });
        Box::pin(async move {
            let drain = async {
                for written in written {
                    node.drain(written).await;
                }
            };
            // A pipe that nobody reads holds nobody's lock for ever.
            let _ = tokio::time::timeout(DRAINED_WITHIN, drain).await;
        })
    }
}

fn shown_in(areas: &[Area], replicas: &BTreeMap<FileKey, Arc<Replica>>) -> Vec<Shown> {
    let shared = areas.iter().filter(|area| area.is_shared);
    shared.filter_map(|area| Some(Shown::of(area, replicas.get(&key_of(area))?.clone()))).collect()
}

/// Has a thread that waits for scripts make a userfaultfd, and takes it in one of the ways of [`Userfault`].
pub(crate) async fn userfault_of(
    node: &Node,
    hall: &Hall,
    owner: u32,
    take: fn(u32, i32) -> Result<Userfault, Errno>,
) -> Result<Userfault, Refusal> {
    let number = free_numbers(hall.host_pid, 1)?[0];
    let made = make_userfault(node, hall, owner, number).await?;
    let taken = take(hall.host_pid, made);
    let mut script = Script::new();
    script.must("closing a userfaultfd", CLOSE, [made.cast_unsigned().into(), 0, 0, 0, 0, 0]);
    node.run_script(hall, owner, &script, &Particulars::default()).await?;
    taken.map_err(|errno| host(errno, "watching its memory"))
}

/// Kills a process whose faults cannot be served. It is no error if that is because it is ending, whatever the refusal says.
fn kill_unserved(pid: Pid, host_pid: u32, refusal: &Refusal) {
    if goes_on(host_pid) {
        tracing::error!(%pid, %refusal, "a process is killed: it would not see the memory that it shares");
    }
    crate::launch::kill(host_pid);
}

/// Numbers of descriptors that a process that stands still does not use.
pub(super) fn free_numbers(host_pid: u32, count: usize) -> Result<Vec<i32>, Refusal> {
    let used = std::fs::read_dir(format!("/proc/{host_pid}/fd")).map_err(unread)?;
    let used = used.flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let used: BTreeSet<i32> = used.collect();
    Ok((0..).filter(|number| !used.contains(number)).take(count).collect())
}
