//! Files of shared memory that programs can open (shm_open(3), sem_open(3), memfd_create(2)): processes of other nodes map them, too.
//!
//! ```text
//! this node:  the file is the replica of its home ─► who has it mapped stands still once ─► his faults are served
//! any node:   mmap(2) ─► the process stands still, and this node's replica is mapped for it ─► the call, made anew, has its outcome
//! ```
//! Who has the file open here stands still once, too: from then on his reads, writes, cuts and seals of it are the daemon's to make, which holds the pages.

use super::named::files_of;
use super::sharers::{FileKey, is_memory, is_memory_file, key_of, key_of_file, memory_opened_by};
use super::spread::free_numbers;
use crate::call::DoorbellCall;
use crate::moving::memory::mappings::shared_areas_of;
use crate::moving::memory::postcopy::TAKE;
use crate::moving::memory::smaps::{Area, WRITE};
use crate::moving::parked::script::{Script, host};
use crate::moving::parked::syscalls::{CLOSE, MMAP};
use crate::moving::process::freeze::Frozen;
use crate::node::Node;
use crate::remote::{MEMORY_FOLDER, open_beneath};
use crate::shared::{Replica, Shown};
use dunix_ids::Pid;
use dunix_linux::Errno;
use dunix_linux::shortage::{numbers_in, or_nothing};
use dunix_linux::userfault::PAGE;
use dunix_wire::memory::{FILE_BYTES_MAX, OBJECT_BYTES_MAX};
use dunix_wire::processes::Refusal;
use rustix::fs::{
    AtFlags, OFlags, SealFlags, Stat, StatxFlags, fcntl_get_seals, fcntl_getfl, fstat,
};
use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// How often it is looked who has a file mapped: each look finds who has mapped it since the last.
const LOOKS_MAX: usize = 50;
/// Pause before it is looked again at who is only being made.
const PAUSE: Duration = Duration::from_millis(2);

/// mmap(2) as a process asks for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct MapWish {
    pub(crate) fd: i32,
    /// All arguments but the descriptor.
    pub(crate) args: [u64; 5],
}

impl MapWish {
    /// `MAP_SHARED` or `MAP_SHARED_VALIDATE`.
    pub(crate) fn is_shared(&self) -> bool {
        self.args[3] & 1 != 0
    }

    pub(crate) fn writes(&self) -> bool {
        self.args[2] & u64::from(WRITE) != 0
    }
}

impl Node {
    /// Opens a file of shared memory for reading and writing, if any program can.
    ///
    /// # Errors
    /// [`Refusal::AlreadyMoving`]: it is leaving, or its name is just being changed. [`Refusal::SharedMemory`]: its name is in a folder.
    pub(super) async fn open_shared(
        self: &Arc<Node>,
        key: &FileKey,
        area: &Area,
    ) -> Result<Option<OwnedFd>, Refusal> {
        if area.name.starts_with(b"/dev/zero") {
            return Ok(None);
        }
        // Names are hidden while memory leaves.
        let _claim = self.away.spread(key).await.ok_or(Refusal::AlreadyMoving)?;
        if let Some(file) = self.shared_as_opened(key.clone()).await {
            return Ok(Some(file));
        }
        let files = files_of(self, BTreeSet::from([key.clone()])).await;
        let files = files.map_err(|errno| host(errno, "looking for names of shared memory"))?;
        match files.into_iter().find_map(|(_, file)| file.names.into_iter().next()) {
            None if is_below_a_folder(area) => {
                Err(Refusal::SharedMemory { mapping: Refusal::text(&area.shown()) })
            }
            None => Ok(None),
            Some(name) => {
                let file = self.open_memory(name, key.clone()).await;
                file.map(Some).ok_or(Refusal::AlreadyMoving)
            }
        }
    }

    /// The same by a descriptor that somebody has, this daemon for one.
    async fn shared_as_opened(self: &Arc<Node>, key: FileKey) -> Option<OwnedFd> {
        let find = move || {
            let taken = |host_pid: u32| {
                let opened =
                    memory_opened_by(host_pid).ok()?.into_iter().filter(|(its, _)| *its == key);
                let taken = opened.filter_map(|(_, fd)| crate::host::take_fd(host_pid, fd).ok());
                taken.into_iter().find(is_writable)
            };
            crate::host::all_processes().into_iter().find_map(taken)
        };
        self.runtime.spawn_blocking(find).await.ok()?
    }

    /// The effective user of a process of this node.
    pub(crate) fn effective_user(&self, pid: Pid) -> Option<u32> {
        Some(self.with(|state, _| state.refresh_credentials(pid, self.ids_base))?.euid)
    }

    /// Whether a user who has a file open so may have it mapped while it is spread. The kernel tells of faults only in mappings that can be made
    /// writable (mprotect(2)), so he has to be one who could write to it anyway.
    pub(crate) fn may_be_lent(&self, file: &OwnedFd, user: u32) -> bool {
        is_writable(file) || fstat(file).is_ok_and(|stat| self.may_write(&stat, user))
    }

    fn may_write(&self, file: &Stat, user: u32) -> bool {
        user == 0
            || file.st_uid.checked_sub(self.ids_base) == Some(user)
            || file.st_mode & 0o002 != 0
    }

    /// Opens a path below `/dev/shm` if it is that file's.
    async fn open_memory(&self, path: Vec<u8>, key: FileKey) -> Option<OwnedFd> {
        let opened = self.at_memory((0, 0), move || {
            let file = open_beneath(&path, OFlags::RDWR | OFlags::NOFOLLOW, 0)?;
            if key_of_file(&fstat(&file)?) == key { Ok(file) } else { Err(Errno::STALE) }
        });
        opened.await.ok()
    }

    /// Spreads a file that a process of another node has open, unless it is; and how it is called.
    ///
    /// # Errors
    /// As [`Node::spread_file`].
    pub(crate) async fn spread_opened(
        self: &Arc<Node>,
        file: OwnedFd,
        writes: bool,
    ) -> Result<(Arc<Replica>, Vec<u8>), Refusal> {
        let name = memory_name(&file)
            .ok_or_else(|| Refusal::SharedMemory { mapping: "what is no shared memory".into() })?;
        let _turn = self.spreading.lock().await;
        Ok((self.spread_file(file, writes).await?, name))
    }

    /// Has the pages of a file go to whoever uses them, on any node. `writes`: other nodes are about to write there, which only little memory is worth;
    /// a large file is spread if nobody can write to what he has mapped of it.
    ///
    /// # Errors
    /// [`Refusal::SharedMemory`]: it is none that can be spread, or why one of those who have it mapped or open does not stand still.
    pub(super) async fn spread_file(
        self: &Arc<Node>,
        file: OwnedFd,
        writes: bool,
    ) -> Result<Arc<Replica>, Refusal> {
        let looking = |errno| host(errno, "looking at shared memory");
        let stat = fstat(&file).map_err(looking)?;
        let (key, bytes) = (key_of_file(&stat), u64::try_from(stat.st_size).unwrap_or(0));
        let _claim = self.away.spread(&key).await.ok_or(Refusal::AlreadyMoving)?;
        if let Some(replica) = self.shared.replica_of(&key) {
            replica.fit(bytes).map_err(looking)?;
            return Ok(replica);
        }
        let name = memory_name(&file).unwrap_or_default();
        let refused =
            || Refusal::SharedMemory { mapping: Refusal::text(&String::from_utf8_lossy(&name)) };
        let is_little = bytes <= OBJECT_BYTES_MAX;
        if bytes == 0 || bytes > FILE_BYTES_MAX || is_sealed(&file) || writes && !is_little {
            return Err(refused());
        }
        let file = match is_writable(&file) {
            true => file,
            false if name.starts_with(MEMORY_FOLDER) => {
                let below = name[MEMORY_FOLDER.len()..].to_vec();
                self.open_memory(below, key.clone()).await.ok_or_else(refused)?
            }
            false => self.shared_as_opened(key.clone()).await.ok_or_else(refused)?,
        };
        let replica = self.shared.make_of(file).map_err(looking)?;
        // Whoever maps it from now on asks.
        self.arena.note_spread_files(true);
        let told = match self.serve_users(&replica, is_little).await {
            Ok(()) => self.tell_holders(&replica).await,
            refused => refused,
        };
        // Until they were told, its holders could seal it without asking.
        let told = told.and_then(|()| {
            if is_sealed(&replica.open().map_err(looking)?) { Err(refused()) } else { Ok(()) }
        });
        match told {
            Ok(()) => {
                tracing::info!(name = %String::from_utf8_lossy(&name), bytes, "shared memory is spread");
                Ok(replica)
            }
            Err(refusal) => {
                self.shared.unmake(&replica);
                Err(refusal)
            }
        }
    }

    /// `OP_SENT`: who receives a file of memory is to find the memory there, wherever its sender is by then. So it is with an epoll set.
    pub(crate) fn handle_sent(&self, call: DoorbellCall) {
        let note = || {
            let (host_pid, number) = (call.caller()?.host_pid, call.int_arg(1));
            self.tables.note_sent(host_pid, number);
            let file = crate::host::take_fd(host_pid, number)?;
            if memory_name(&file).is_some() {
                self.shared.note_sent(key_of_file(&fstat(&file)?));
            }
            Ok(0)
        };
        let noted = note();
        call.conclude(noted);
    }

    /// What a process has mapped goes along with it, whoever may still receive it.
    pub(crate) fn forget_sent(&self, pid: Pid) {
        let host_pid = self.look(|state| state.host_pid(pid));
        let areas = host_pid.and_then(|host_pid| shared_areas_of(host_pid).ok());
        self.shared.forget_sent(areas.unwrap_or_default().iter().map(key_of));
    }

    /// Has nobody ask who only reads what he maps if no file is spread any more.
    pub(crate) fn note_spread_files(&self) {
        if let Ok(_turn) = self.spreading.try_lock()
            && !self.shared.has_files()
        {
            self.arena.note_spread_files(false);
        }
    }

    /// Has all who have a file open stand still for a moment, after which they look at their descriptors. Further looks find whom they have
    /// forked meanwhile. One who is being moved, or executes, looks when that is done.
    ///
    /// # Errors
    /// Why another does not stand still at the last look: he would read zeros for pages that are elsewhere.
    async fn tell_holders(self: &Arc<Node>, replica: &Arc<Replica>) -> Result<(), Refusal> {
        const LOOKS: usize = 3;
        let mut told = BTreeSet::new();
        for look in 1..=LOOKS {
            let (node, ours) = (self.clone(), replica.clone());
            let holders = self.runtime.spawn_blocking(move || node.holders_of(&ours)).await;
            let holders = holders.map_err(|_| Refusal::ShuttingDown)??;
            let mut telling = JoinSet::new();
            for pid in holders.into_iter().filter(|pid| !told.contains(pid)) {
                let node = self.clone();
                let tell = async move { node.freeze(pid).await.map(|_| pid) };
                telling.spawn_on(tell, &self.runtime);
            }
            if telling.is_empty() {
                break;
            }
            for outcome in telling.join_all().await {
                match outcome {
                    Ok(pid) => drop(told.insert(pid)),
                    Err(Refusal::Ended | Refusal::NoSuchProcess) => {}
                    Err(Refusal::AlreadyMoving | Refusal::Starting) => {}
                    Err(refusal) if look == LOOKS => return Err(refusal),
                    Err(_) => {}
                }
            }
        }
        Ok(())
    }

    /// Who has a file open, and not mapped.
    fn holders_of(&self, replica: &Replica) -> Result<Vec<Pid>, Refusal> {
        let looking = |errno| host(errno, "looking who has shared memory open");
        let openers = openers_of(&replica.key).map_err(looking)?.into_iter();
        let holders = openers.filter(|host_pid| !self.shared.shows(*host_pid, replica));
        Ok(holders
            .filter_map(|host_pid| self.look(|state| state.table.from_host(host_pid)))
            .collect())
    }

    /// Serves the faults of all who have a file mapped.
    async fn serve_users(
        self: &Arc<Node>,
        replica: &Arc<Replica>,
        may_write: bool,
    ) -> Result<(), Refusal> {
        for _ in 0..LOOKS_MAX {
            let (node, ours) = (self.clone(), replica.clone());
            let looked = self.runtime.spawn_blocking(move || node.users_of(&ours, may_write));
            let Some(users) = looked.await.map_err(|_| Refusal::ShuttingDown)?? else {
                tokio::time::sleep(PAUSE).await;
                continue;
            };
            if users.is_empty() {
                return Ok(());
            }
            let mut serving = JoinSet::new();
            for pid in users {
                let (node, replica) = (self.clone(), replica.clone());
                let serve = async move {
                    let served = node.serve_user(pid, &replica).await;
                    if served.as_ref().is_err_and(Refusal::is_passing) {
                        // Who has not mapped it yet is found again, too.
                        node.shared.note_mapper(replica.key.clone(), pid);
                    }
                    served
                };
                serving.spawn_on(serve, &self.runtime);
            }
            while let Some(served) = serving.join_next().await {
                match served.map_err(|_| Refusal::ShuttingDown)? {
                    Err(Refusal::Ended | Refusal::NoSuchProcess) => {}
                    Err(refusal) if refusal.is_passing() => tokio::time::sleep(PAUSE).await,
                    served => served?,
                }
            }
        }
        Err(Refusal::Starting)
    }

    async fn serve_user(self: &Arc<Node>, pid: Pid, replica: &Arc<Replica>) -> Result<(), Refusal> {
        let frozen = self.freeze(pid).await?;
        let only_reads = |area: &Area| {
            area.is_shared && key_of(area) == replica.key && area.protection & WRITE == 0
        };
        if let Some(area) = frozen.areas().iter().find(|area| only_reads(area)) {
            let file = replica
                .open()
                .and_then(fstat)
                .map_err(|errno| host(errno, "looking at shared memory"))?;
            if !self.may_write(&file, self.effective_user(pid).ok_or(Refusal::Ended)?) {
                return Err(Refusal::SharedMemory { mapping: Refusal::text(&area.shown()) });
            }
            // Perhaps by a descriptor that only reads, and the kernel tells of no faults there.
            let replicas = BTreeMap::from([(replica.key.clone(), replica.clone())]);
            self.map_instead(&frozen, &replicas).await?;
        }
        let shown = self.shown_in(frozen.areas());
        self.serve_memory((frozen.hall(), frozen.pid().get()), shown).await
    }

    /// Who has a file mapped, or may be about to, and whose faults there are not served. None: one of them is only being made.
    fn users_of(&self, replica: &Replica, may_write: bool) -> Result<Option<Vec<Pid>>, Refusal> {
        let mut strangers = self.halls.strangers();
        strangers.insert(std::process::id());
        let mut found = self.shared.take_mappers(&replica.key);
        let looking = |errno| host(errno, "looking who maps shared memory");
        let processes = numbers_in::<u32>("/proc").map_err(looking)?.into_iter();
        for host_pid in processes.filter(|host_pid| !strangers.contains(host_pid)) {
            let areas = or_nothing(shared_areas_of(host_pid)).map_err(looking)?;
            let its: Vec<&Area> = areas
                .iter()
                .filter(|area| is_memory(area) && key_of(area) == replica.key)
                .collect();
            if let Some(area) = its.iter().find(|area| !may_write && area.protection & WRITE != 0) {
                return Err(Refusal::SharedMemory { mapping: Refusal::text(&area.shown()) });
            }
            if !its.is_empty() && !self.shared.shows(host_pid, replica) {
                match self.look(|state| state.table.from_host(host_pid)) {
                    Some(pid) => found.push(pid),
                    None => return Ok(None),
                }
            }
        }
        Ok(Some(found))
    }

    /// Maps a part of a file whose pages go from node to node for a process, which stands still meanwhile and may do so. Returns the outcome of the call.
    ///
    /// # Errors
    /// Why the process does not stand still.
    pub(crate) async fn map_spread(
        self: &Arc<Node>,
        frozen: &Frozen,
        replica: Arc<Replica>,
        wish: &MapWish,
    ) -> Result<i64, Refusal> {
        let number = free_numbers(frozen.host_pid(), 1)?[0];
        let [at, bytes, protection, flags, offset] = wish.args;
        let mut script = Script::new();
        script.must("taking shared memory", dunix_guest_abi::doorbell::NR, TAKE);
        let fd = number.cast_unsigned().into();
        let mapped = script.may(MMAP, [at, bytes, protection, flags, fd, offset]);
        script.must("closing shared memory", CLOSE, [fd, 0, 0, 0, 0, 0]);
        let opened = replica.open().map_err(|errno| host(errno, "opening shared memory"))?;
        frozen.hall().offer_descriptors(vec![(opened, vec![number])]);
        let address = match frozen.run(&script).await?.value(mapped) {
            Ok(address) => address,
            Err(errno) => return Ok(-i64::from(errno.raw_os_error())),
        };
        let bytes = bytes.next_multiple_of(PAGE);
        let shown = vec![Shown { replica, address, offset, bytes }];
        self.serve_memory((frozen.hall(), frozen.pid().get()), shown).await?;
        Ok(address.cast_signed())
    }
}

/// Whether a mapped file has its name in a folder of `/dev/shm`, where none is looked for.
pub(crate) fn is_below_a_folder(area: &Area) -> bool {
    let below = area.name.strip_prefix(MEMORY_FOLDER);
    below.is_some_and(|below| below.contains(&b'/') && !below.ends_with(b" (deleted)"))
}

/// The host processes that have a file of memory open.
fn openers_of(key: &FileKey) -> Result<Vec<u32>, Errno> {
    let mut openers = Vec::new();
    for host_pid in numbers_in::<u32>("/proc")? {
        if memory_opened_by(host_pid)?.iter().any(|(its, _)| its == key) {
            openers.push(host_pid);
        }
    }
    Ok(openers)
}

/// How the kernel shows a file of shared memory; none if it is another. Asks no file system.
pub(crate) fn memory_name(file: &OwnedFd) -> Option<Vec<u8>> {
    let name = rustix::fs::readlink(format!("/proc/self/fd/{}", file.as_raw_fd()), Vec::new());
    let name = name.ok()?.into_bytes();
    let device = || {
        let how = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
        let found = rustix::fs::statx(file, c"", how, StatxFlags::empty()).ok()?;
        Some(rustix::fs::makedev(found.stx_dev_major, found.stx_dev_minor))
    };
    let has_descriptors = name.starts_with(MEMORY_FOLDER) || name.starts_with(b"/memfd:");
    (has_descriptors && is_memory_file(&name, device)).then_some(name)
}

fn is_sealed(file: &OwnedFd) -> bool {
    fcntl_get_seals(file)
        .is_ok_and(|seals| seals.intersects(SealFlags::WRITE | SealFlags::FUTURE_WRITE))
}

fn is_writable(file: &OwnedFd) -> bool {
    fcntl_getfl(file).is_ok_and(|flags| flags & OFlags::RWMODE == OFlags::RDWR)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_cannot_be_looked_at_is_not_said_to_hold_nothing() {
        let key = key_of_file(&rustix::fs::stat("/").unwrap());
        dunix_linux::shortage::with_free_descriptors(0, || {
            assert_eq!(openers_of(&key), Err(Errno::MFILE));
        });
    }
}
