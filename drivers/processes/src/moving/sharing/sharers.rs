//! Who shares writable memory with whom on a node: such processes are at one node, so they move as one.
//!
//! What links processes is an object that several have mapped with `MAP_SHARED`: anonymous memory, a memfd, a file of
//! `/dev/shm`, or a file of the tree if they may write it. Of the first three an open descriptor is a link, too.

use crate::moving::memory::mappings::shared_areas_of;
use crate::moving::memory::pages::is_shims;
use crate::moving::memory::smaps::{ANONYMOUS_HUGE, Area, device_name, is_nameless_memory};
use crate::moving::parked::script::host;
use crate::node::{Node, State};
use crate::remote::{MEMORY_FOLDER, sharers_of_sets};
use dunix_ids::Pid;
use dunix_linux::Errno;
use dunix_linux::shortage::{numbers_in, or_nothing};
use dunix_wire::processes::Refusal;
use rustix::fs::{Stat, major, minor};
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// How often a process is waited for that shares the memory and is just being made.
const LOOKS_MAX: usize = 50;
const PAUSE: Duration = Duration::from_millis(2);

/// Names a file on this host: its device, as `/proc/PID/maps` has it, and its inode.
pub(crate) type FileKey = (String, u64);

/// What the kernel shows for files that only memory is in (proc_pid_maps(5)).
const MEMORY: [&[u8]; 4] = [b"/dev/zero (deleted)", ANONYMOUS_HUGE, b"/memfd:", MEMORY_FOLDER];

/// `st_dev` of the guests' `/dev/shm`, if they have one of their own.
pub(crate) static NAMED_MEMORY: OnceLock<u64> = OnceLock::new();

/// Whether it is a shared mapping of the program's: the shim's own, which all guests have, do not link them, nor does a ring that a child has inherited.
fn is_shared(area: &Area) -> bool {
    area.is_shared && !is_shims(area.start) && !area.is_aio_ring()
}

/// Whether it is shared memory of no file of the tree.
pub(crate) fn is_memory(area: &Area) -> bool {
    is_shared(area) && (area.is_segment() || is_memory_file(&area.name, || Some(area.st_dev())))
}

/// Whether a file that the kernel shows by this name is only memory. A guest can have any file shown so, by mounts of his own: its `device` is asked for then.
pub(crate) fn is_memory_file(name: &[u8], device: impl FnOnce() -> Option<u64>) -> bool {
    match MEMORY.iter().find(|start| name.starts_with(start)) {
        Some(&MEMORY_FOLDER) => NAMED_MEMORY.get().is_none_or(|own| device() == Some(*own)),
        Some(_) => device().is_some_and(is_nameless_memory),
        None => false,
    }
}

/// The inode of a file of the tree that a mapping shares for writing.
pub(super) fn shared_file(area: &Area) -> Option<u64> {
    let is_it = is_shared(area) && area.is_writable() && !is_memory(area);
    (is_it && area.inode != 0).then_some(area.inode)
}

/// The inodes of all such files.
pub(crate) fn files_mapped_for_writing() -> Result<BTreeSet<u64>, Errno> {
    let mut files = BTreeSet::new();
    for pid in numbers_in::<u32>("/proc")? {
        files.extend(or_nothing(shared_areas_of(pid))?.iter().filter_map(shared_file));
    }
    Ok(files)
}

/// What the file of a mapping is called here. Segments of System V have numbers of their own.
pub(crate) fn key_of(area: &Area) -> FileKey {
    let is_segment = super::segments::number_of(area).is_some();
    (if is_segment { "SYSV".to_owned() } else { area.device.clone() }, area.inode)
}

/// The objects of a process, by host PID, that link it to who has them, too.
type Links = BTreeMap<u32, BTreeSet<FileKey>>;

/// All that are linked with some of these, over others as well; without these.
fn linked_with(some: &BTreeSet<u32>, links: &Links) -> BTreeSet<u32> {
    let mut found = some.clone();
    let mut objects: BTreeSet<&FileKey> =
        found.iter().filter_map(|pid| links.get(pid)).flatten().collect();
    loop {
        let is_linked = |(pid, its): &(&u32, &BTreeSet<FileKey>)| {
            !found.contains(pid) && its.iter().any(|object| objects.contains(object))
        };
        let new: Vec<(&u32, &BTreeSet<FileKey>)> = links.iter().filter(is_linked).collect();
        if new.is_empty() {
            return found.difference(some).copied().collect();
        }
        for (pid, its) in new {
            found.insert(*pid);
            objects.extend(its);
        }
    }
}

/// What several nodes use by now: it links nobody.
type Spread = BTreeSet<FileKey>;

/// What processes have mapped, by host PID.
pub(crate) type Mapped = BTreeMap<u32, Arc<[Area]>>;

/// What a process has mapped of that kind, and whether any of it can be had open without being mapped. `known`: of whom that need
/// not be read.
fn mapped_by(
    host_pid: u32,
    known: &Mapped,
    spread: &Spread,
) -> Result<(BTreeSet<FileKey>, bool), Errno> {
    let links = |area: &Area| {
        (is_memory(area) || is_shared(area) && area.inode != 0 && area.is_writable())
            && !spread.contains(&key_of(area))
    };
    let areas: Arc<[Area]> = match known.get(&host_pid) {
        Some(areas) => areas.clone(),
        None => or_nothing(shared_areas_of(host_pid))?.into(),
    };
    let areas = areas.iter().filter(|area| links(area));
    let is_file = |area: &&Area| is_memory(area) && !area.name.starts_with(MEMORY[0]);
    Ok((areas.clone().map(key_of).collect(), areas.clone().any(|area| is_file(&area))))
}

/// The files of memory that a process has open, with a descriptor each.
pub(super) fn memory_opened_by(host_pid: u32) -> Result<Vec<(FileKey, i32)>, Errno> {
    let key = |(number, link): (i32, Vec<u8>)| {
        let stat = LazyCell::new(|| rustix::fs::stat(format!("/proc/{host_pid}/fd/{number}")).ok());
        let is_memory = is_memory_file(&link, || stat.map(|stat| stat.st_dev));
        Some((key_of_file(is_memory.then(|| stat.as_ref())??), number))
    };
    Ok(crate::host::descriptor_links(host_pid)?.into_iter().filter_map(key).collect())
}

/// What a file is called here.
pub(crate) fn key_of_file(stat: &Stat) -> FileKey {
    (device_name(major(stat.st_dev), minor(stat.st_dev)), stat.st_ino)
}

/// The host processes that share memory with these. `strangers`: what is no process of the fabric, or no more.
fn look(
    some: &BTreeSet<u32>,
    strangers: &BTreeSet<u32>,
    known: &Mapped,
    spread: &Spread,
) -> Result<BTreeSet<u32>, Errno> {
    let mut links = Links::new();
    let mut may_be_open = false;
    for &pid in some {
        let (mapped, is_file) = mapped_by(pid, known, spread)?;
        may_be_open = may_be_open || is_file || !memory_opened_by(pid)?.is_empty();
        links.insert(pid, mapped);
    }
    if !may_be_open && links.values().all(BTreeSet::is_empty) {
        return Ok(BTreeSet::new());
    }
    let pids = numbers_in::<u32>("/proc")?.into_iter();
    for pid in pids.filter(|pid| !strangers.contains(pid) && !some.contains(pid)) {
        let (mapped, is_file) = mapped_by(pid, known, spread)?;
        may_be_open |= is_file;
        links.insert(pid, mapped);
    }
    if may_be_open {
        // What nobody has mapped is used by calls alone, which work from afar.
        let mapped: BTreeSet<FileKey> = links.values().flatten().cloned().collect();
        // If these map all of it, their own descriptors link them to nobody else.
        let theirs: BTreeSet<&FileKey> =
            some.iter().filter_map(|pid| links.get(pid)).flatten().collect();
        let lack_any = theirs.len() < mapped.len();
        for (pid, its) in links.iter_mut().filter(|(pid, _)| lack_any || !some.contains(*pid)) {
            let open = memory_opened_by(*pid)?.into_iter().map(|(key, _)| key);
            its.extend(open.filter(|key| mapped.contains(key)));
        }
    }
    Ok(linked_with(some, &links))
}

impl Node {
    /// The processes that share memory with these of this node, without them. One that is just being made is waited for. `known`: what
    /// frozen ones have mapped.
    ///
    /// # Errors
    /// [`Refusal::Starting`]: that took too long. [`Refusal::Host`]: this daemon lacks what it takes to look.
    pub(crate) async fn sharers_of(
        self: &Arc<Node>,
        pids: &[Pid],
        known: Mapped,
    ) -> Result<Vec<Pid>, Refusal> {
        self.linked_to(pids, known, false).await
    }

    /// The same; `by_sets`: with those who share an epoll set with any of them.
    pub(crate) async fn linked_to(
        self: &Arc<Node>,
        pids: &[Pid],
        known: Mapped,
        by_sets: bool,
    ) -> Result<Vec<Pid>, Refusal> {
        let known = Arc::new(known);
        for _ in 0..LOOKS_MAX {
            let (node, pids, known) = (self.clone(), pids.to_vec(), known.clone());
            let looked =
                self.runtime.blocking(move || node.look_for_sharers(&pids, &known, by_sets));
            if let Some(sharers) = looked.await.map_err(|_| Refusal::ShuttingDown)?? {
                return Ok(sharers);
            }
            tokio::time::sleep(PAUSE).await;
        }
        Err(Refusal::Starting)
    }

    /// Whether a process has nothing that could link it to another: that is seen without a look at those.
    pub(crate) fn shares_nothing(&self, host_pid: u32) -> bool {
        let mapped = mapped_by(host_pid, &Mapped::new(), &self.shared.keys());
        mapped.is_ok_and(|(mapped, _)| mapped.is_empty())
            && memory_opened_by(host_pid).is_ok_and(|open| open.is_empty())
    }

    /// None if one of them is only being made.
    fn look_for_sharers(
        &self,
        pids: &[Pid],
        known: &Mapped,
        by_sets: bool,
    ) -> Result<Option<Vec<Pid>>, Refusal> {
        let hosts: BTreeSet<u32> =
            self.look(|state| pids.iter().filter_map(|pid| state.host_pid(*pid)).collect());
        // This daemon, and what arrives here or gives its pages away: what they have mapped says nothing.
        let mut strangers = self.halls.strangers();
        strangers.insert(std::process::id());
        let mut found = look(&hosts, &strangers, known, &self.shared.keys())
            .map_err(|errno| host(errno, "looking who shares its memory"))?;
        if by_sets {
            let sharers = sharers_of_sets(&(&hosts | &found), &strangers);
            found
                .extend(sharers.map_err(|errno| host(errno, "looking who shares its epoll sets"))?);
        }
        let is_made = |state: &State, pid: &Pid| {
            state.locals.get(pid).is_some_and(|local| !local.is_starting())
        };
        let of_table = |state: &State| {
            let known = |host: &u32| state.table.from_host(*host).filter(|pid| is_made(state, pid));
            found.iter().map(known).collect::<Option<Vec<Pid>>>()
        };
        Ok(if found.is_empty() { Some(Vec::new()) } else { self.look(of_table) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::moving::memory::smaps;
    use dunix_guest_abi::layout;

    #[test]
    fn links_reach_over_others() {
        let object = |inode| ("00:01".to_owned(), inode);
        let links = Links::from([
            (1, BTreeSet::from([object(7)])),
            (2, BTreeSet::from([object(7), object(8)])),
            (3, BTreeSet::from([object(9)])),
            (4, BTreeSet::from([object(8), ("00:02".to_owned(), 9)])),
            (5, BTreeSet::new()),
        ]);
        let with = |some: &[u32]| linked_with(&some.iter().copied().collect(), &links);
        assert_eq!(with(&[1]), BTreeSet::from([2, 4]));
        assert_eq!(with(&[4, 1]), BTreeSet::from([2]));
        assert!(with(&[3]).is_empty() && with(&[5]).is_empty() && with(&[6]).is_empty());
    }

    fn memory() -> String {
        let device = dunix_linux::unmounted::Unmounted::Memory.device().unwrap();
        device_name(major(device), minor(device))
    }

    #[test]
    fn no_name_makes_memory_of_a_file() {
        for name in ["/SYSV0000beef (deleted)", "/memfd:x (deleted)"] {
            let line = format!("1000-2000 rw-s 0 fe:07 7 {name}\n");
            assert_eq!(shared_file(&smaps::parse(line.as_bytes())[0]), Some(7), "{name}");
        }
    }

    #[test]
    fn what_the_shim_shares_links_nobody() {
        let area = |start: u64| {
            let line =
                format!("{start:x}-{:x} rw-s 0 {} 7 /memfd:x (deleted)\n", start + 4096, memory());
            smaps::parse(line.as_bytes()).remove(0)
        };
        assert!(is_memory(&area(layout::END)));
        assert!(!is_memory(&area(layout::ARENA_START)));
    }

    #[test]
    fn a_file_is_no_segment_however_its_name_begins() {
        let area = |name: &str| {
            let line = format!("1000-2000 rw-s 0 {} 7 {name}\n", memory());
            smaps::parse(line.as_bytes()).remove(0)
        };
        assert!(is_memory(&area("/SYSV0000beef (deleted)")));
        for name in ["/SYSV0000beef", "/SYSV/data", "/SYSVnotes.db (deleted)"] {
            assert_eq!(shared_file(&area(name)), Some(7), "{name}");
        }
    }

    /// Mapped or only open: both keep a process where the memory is.
    #[test]
    fn what_the_host_shows_links_processes() {
        let name = c"sharers";
        let memory = rustix::fs::memfd_create(name, rustix::fs::MemfdFlags::empty()).unwrap();
        let key = key_of_file(&rustix::fs::fstat(&memory).unwrap());
        assert!(memory_opened_by(std::process::id()).unwrap().iter().any(|(open, _)| *open == key));
        assert!(
            !mapped_by(std::process::id(), &Mapped::new(), &Spread::new())
                .unwrap()
                .0
                .contains(&key)
        );
    }

    #[test]
    fn who_cannot_be_looked_at_is_not_said_to_share_nothing() {
        dunix_linux::shortage::with_free_descriptors(0, || {
            let own = BTreeSet::from([std::process::id()]);
            let found = look(&own, &BTreeSet::new(), &Mapped::new(), &Spread::new());
            assert_eq!(found, Err(Errno::MFILE));
        });
    }
}
