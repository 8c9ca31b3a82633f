//! By what others find shared memory that moves: names (shm_overview(7), sem_overview(7)), keys (svipc(7)), and files.
//!
//! ```text
//! source: hide --> looked for once more who shares it --> give_back: the processes stay
//!           `-- who asks for the name waits              `-> hand_over: another node keeps it
//! target: make, at a place beside --> publish, as soon as the processes are adopted
//! ```
//! Invariant: a name leads to memory at one node at most, and to none that a process is missing at.

use super::segments;
use super::sharers::{FileKey, is_memory, key_of, key_of_file, shared_file};
use crate::moving::Frozen;
use crate::moving::memory::smaps::Area;
use crate::moving::parked::script::host;
use crate::node::{Node, lock};
use crate::remote::MEMORY_FOLDER;
use crate::slots::SlotArena;
use dunix_ids::{Ino, NodeId};
use dunix_linux::Errno;
use dunix_wire::processes::resident::{LINKS_MAX, MemoryFile, MemoryKind, MemorySegment};
use dunix_wire::processes::{IpcKind, Refusal, SharedName};
use rustix::fs::{
    CWD, Mode, OFlags, RenameFlags, fchmod, fstat, link, lstat, open, renameat_with, unlink,
};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::DirEntry;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::DirEntryExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// How names begin that nobody is to use.
const PLACE: &[u8] = b".dunix-moves-";
/// How long somebody waits for a name that is on its way; then he sees none.
const SETTLED_WITHIN: Duration = Duration::from_secs(10);

static PLACES: AtomicU64 = AtomicU64::new(0);

fn new_place() -> Vec<u8> {
    [PLACE, PLACES.fetch_add(1, Ordering::Relaxed).to_string().as_bytes()].concat()
}

/// Whether a name is one of memory that is on its way.
pub(crate) fn is_hidden_name(name: &[u8]) -> bool {
    name.starts_with(PLACE)
}

/// Names whose memory is leaving this node, or not; and files of memory that are.
#[derive(Debug, Default)]
pub(crate) struct Away {
    names: Mutex<BTreeSet<SharedName>>,
    files: Mutex<BTreeMap<FileKey, Claim>>,
    settled: Notify,
}

/// What a file of memory is about to be. It cannot be both.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Claim {
    /// It goes along with so many moves.
    Leaves(u32),
    /// Its pages are to go to whoever uses them.
    IsSpread,
}

impl Away {
    /// Whether it is not known yet which node has a name.
    pub(crate) fn has(&self, name: &SharedName) -> bool {
        lock(&self.names).contains(name)
    }

    /// Waits until it is known which node has a name.
    pub(crate) async fn settled(&self, name: &SharedName) {
        let wait = async {
            loop {
                let settled = self.settled.notified();
                if !self.has(name) {
                    return;
                }
                settled.await;
            }
        };
        let _ = tokio::time::timeout(SETTLED_WITHIN, wait).await;
    }

    /// The same for a thread's call, which ends with `EINTR` if it is cancelled: the move may be waiting for that thread to park.
    pub(crate) async fn settled_unless(
        &self,
        name: &SharedName,
        cancelled: &Notify,
    ) -> Result<(), Errno> {
        tokio::select! {
            biased;
            () = self.settled(name) => Ok(()),
            () = cancelled.notified() => Err(Errno::INTR),
        }
    }

    fn settle(&self, names: &[SharedName]) {
        lock(&self.names).retain(|name| !names.contains(name));
        self.settled.notify_waiters();
    }

    /// Claims files for a move; false if one of them is being spread.
    fn begin_to_leave(&self, files: &BTreeSet<FileKey>) -> bool {
        let mut claims = lock(&self.files);
        if files.iter().any(|file| claims.get(file) == Some(&Claim::IsSpread)) {
            return false;
        }
        for file in files {
            let claim = claims.entry(file.clone()).or_insert(Claim::Leaves(0));
            if let Claim::Leaves(moves) = claim {
                *moves += 1;
            }
        }
        true
    }

    fn end_leaving(&self, files: &BTreeSet<FileKey>) {
        let mut claims = lock(&self.files);
        for file in files {
            match claims.get_mut(file) {
                Some(Claim::Leaves(moves)) if *moves > 1 => *moves -= 1,
                _ => drop(claims.remove(file)),
            }
        }
        drop(claims);
        self.settled.notify_waiters();
    }

    /// Claims a file that is to be spread, as soon as it does not leave; `None` if that takes too long.
    pub(super) async fn spread(&self, file: &FileKey) -> Option<Spreading<'_>> {
        let wait = async {
            loop {
                let settled = self.settled.notified();
                if let Entry::Vacant(place) = lock(&self.files).entry(file.clone()) {
                    place.insert(Claim::IsSpread);
                    return Spreading { away: self, file: file.clone() };
                }
                settled.await;
            }
        };
        tokio::time::timeout(SETTLED_WITHIN, wait).await.ok()
    }
}

/// A file that is being spread: it does not leave until this is dropped.
pub(super) struct Spreading<'a> {
    away: &'a Away,
    file: FileKey,
}

impl Drop for Spreading<'_> {
    fn drop(&mut self) {
        lock(&self.away.files).remove(&self.file);
        self.away.settled.notify_waiters();
    }
}

/// A segment that is being made and filled here: nobody finds or attaches it until this is dropped.
pub(super) struct Coming {
    node: Arc<Node>,
    names: Vec<SharedName>,
}

impl Coming {
    /// Waits for the end of what it has left here before; `None` if another move still holds its number back.
    pub(super) async fn try_new(node: &Arc<Node>, segment: &MemorySegment) -> Option<Coming> {
        let number = SharedName::Number(IpcKind::SharedMemory, segment.id);
        node.away.settled(&number).await;
        let mut names = segments::names_of(segment);
        names.retain(|name| lock(&node.away.names).insert(name.clone()));
        node.arena.note_memory_left();
        let coming = Coming { node: node.clone(), names };
        coming.names.contains(&number).then_some(coming)
    }
}

impl Drop for Coming {
    fn drop(&mut self) {
        self.node.away.settle(&self.names);
    }
}

/// The names that some frozen processes' memory had. Dropped, it has them again.
#[derive(Default)]
pub(crate) struct Hidden {
    node: Option<Arc<Node>>,
    objects: BTreeMap<FileKey, HiddenObject>,
    leaving: Option<Leaving>,
}

/// Files of memory that go along with a move, until this is dropped.
struct Leaving {
    node: Arc<Node>,
    files: BTreeSet<FileKey>,
}

impl Drop for Leaving {
    fn drop(&mut self) {
        self.node.away.end_leaving(&self.files);
    }
}

/// What nobody finds, and what it is to be again.
struct HiddenObject {
    names: Vec<SharedName>,
    /// Where a file of memory is meanwhile.
    place: Vec<u8>,
    kind: MemoryKind,
    /// Of a segment.
    bytes: u64,
    /// A file with names, open for reading: there may be more in it than is mapped.
    file: Option<OwnedFd>,
}

impl Hidden {
    /// Claims the files of memory that these processes have mapped for their move.
    fn claim(&mut self, node: &Arc<Node>, frozen: &[Frozen]) -> Result<(), Refusal> {
        let areas = frozen.iter().flat_map(|frozen| frozen.areas().iter());
        let keys = areas.filter(|area| is_memory(area)).map(key_of);
        let known = self.leaving.as_ref().map(|leaving| &leaving.files);
        let new: BTreeSet<FileKey> =
            keys.filter(|key| known.is_none_or(|known| !known.contains(key))).collect();
        if !node.away.begin_to_leave(&new) {
            // Who is to be served is this process: it goes on, and is asked again.
            return Err(Refusal::AlreadyMoving);
        }
        let leaving = || Leaving { node: node.clone(), files: BTreeSet::new() };
        self.leaving.get_or_insert_with(leaving).files.extend(new);
        Ok(())
    }

    /// Hides the names of what these processes have mapped; whether there were any that had not been hidden yet.
    pub(crate) async fn hide(
        &mut self,
        node: &Arc<Node>,
        frozen: &[Frozen],
    ) -> Result<bool, Refusal> {
        self.claim(node, frozen)?;
        let hidden = self.hide_names(node, frozen).await;
        let has_names = hidden.map_err(|errno| host(errno, "hiding names of shared memory"))?;
        // A link in a folder, or one that was made since the names were listed, would lead to what is left here.
        if self.files().any(|(_, file)| fstat(file).is_ok_and(|stat| stat.st_nlink > 1)) {
            return Err(Refusal::SharedMemory { mapping: "a file with a further name".into() });
        }
        Ok(has_names)
    }

    async fn hide_names(&mut self, node: &Arc<Node>, frozen: &[Frozen]) -> Result<bool, Errno> {
        let areas = frozen.iter().flat_map(|frozen| shared_by(frozen.areas()));
        // What is spread stays where it is.
        let areas = areas.filter(|(key, _)| node.shared.replica_of(key).is_none());
        let new: BTreeMap<FileKey, Mapped> =
            areas.filter(|(key, _)| !self.objects.contains_key(key)).collect();
        if new.is_empty() {
            return Ok(false);
        }
        self.node = Some(node.clone());
        let (mut files, mut has_names) = (BTreeSet::new(), false);
        for (key, mapped) in new {
            let (names, kind, bytes) = match mapped {
                Mapped::Memory => {
                    files.insert(key);
                    continue;
                }
                Mapped::File(ino) => (vec![SharedName::Mapped(ino)], MemoryKind::Anonymous, 0),
                Mapped::Segment(id) => {
                    let (segment, bytes) = segments::describe(node, id)?;
                    (segments::names_of(&segment), MemoryKind::Segment(segment), bytes)
                }
            };
            has_names |= !names.is_empty();
            self.note(
                node,
                key,
                HiddenObject { names, place: Vec::new(), kind, bytes, file: None },
            );
        }
        if !files.is_empty() {
            has_names |= self.hide_files(node, files).await?;
        }
        Ok(has_names)
    }

    async fn hide_files(
        &mut self,
        node: &Arc<Node>,
        files: BTreeSet<FileKey>,
    ) -> Result<bool, Errno> {
        let mut has_names = false;
        for (key, file) in files_of(node, files).await? {
            let (place, links, owner) = (new_place(), file.names.clone(), (file.uid, file.gid));
            let names = links.iter().cloned().map(SharedName::Memory).collect();
            let kind = match links.is_empty() {
                true => MemoryKind::Anonymous,
                false => MemoryKind::File(file),
            };
            // Noted first: whatever fails, the names come back.
            let object = HiddenObject { names, place: place.clone(), kind, bytes: 0, file: None };
            self.note(node, key.clone(), object);
            if !links.is_empty() {
                has_names = true;
                let path = place.clone();
                node.at_memory((0, 0), move || hide(&place, &links)).await?;
                let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
                let open = move || rustix::fs::open(path, flags, Mode::empty());
                let file = node.at_memory(owner, open).await?;
                if key_of_file(&rustix::fs::fstat(&file)?) != key {
                    return Err(Errno::STALE);
                }
                self.objects.entry(key).and_modify(|object| object.file = Some(file));
            }
        }
        Ok(has_names)
    }

    fn note(&mut self, node: &Node, key: FileKey, object: HiddenObject) {
        if !object.names.is_empty() {
            lock(&node.away.names).extend(object.names.iter().cloned());
            node.arena.note_memory_left();
        }
        self.objects.insert(key, object);
    }

    /// How others came to a mapped object whose names are hidden, and the size of a segment.
    pub(super) fn kind_of(&self, key: &FileKey) -> Option<(MemoryKind, u64)> {
        let object = self.objects.get(key).filter(|it| it.kind != MemoryKind::Anonymous)?;
        Some((object.kind.clone(), object.bytes))
    }

    /// The files that have had names.
    pub(crate) fn files(&self) -> impl Iterator<Item = (&FileKey, &OwnedFd)> {
        self.objects.iter().filter_map(|(key, object)| Some((key, object.file.as_ref()?)))
    }

    /// The memory stays, and has its names again.
    pub(crate) async fn give_back(mut self) {
        if let Some(node) = self.node.take() {
            name_again(node, std::mem::take(&mut self.objects)).await;
        }
    }

    /// Another node has the memory and its names.
    pub(crate) async fn hand_over(mut self, to: NodeId) {
        let (node, objects) = (self.node.take(), std::mem::take(&mut self.objects));
        let Some(node) = node else { return };
        for object in objects.into_values() {
            for name in &object.names {
                if let Err(error) = node.pass_to(name.clone(), to).await {
                    tracing::warn!(node = %node.id, %error, ?name, "nodes do not find shared memory");
                }
                node.claims.forget(name);
            }
            let removed = match object.kind {
                MemoryKind::Anonymous | MemoryKind::Spread(_) => Ok(()),
                MemoryKind::File(_) => node.at_memory((0, 0), move || unlink(object.place)).await,
                MemoryKind::Segment(segment) if segment.is_removed => Ok(()),
                MemoryKind::Segment(segment) => {
                    wait_for_lookers(&node, segment.key).await;
                    dunix_linux::segments::remove(segment.id)
                }
            };
            if let Err(error) = removed {
                tracing::warn!(node = %node.id, %error, "shared memory that has moved stays here");
            }
            for name in object.names {
                match name {
                    SharedName::Number(_, id) => {
                        drop(node.runtime.spawn(see_off(node.clone(), id)))
                    }
                    name => node.away.settle(&[name]),
                }
            }
        }
    }
}

/// Waits for the threads that have been told to call shmget(2) here: without the key they would make a second segment.
async fn wait_for_lookers(node: &Node, key: i32) {
    /// One may have been stopped.
    const CALLED_WITHIN: Duration = Duration::from_secs(2);
    let (name, began) = (SharedName::Key(IpcKind::SharedMemory, key), Instant::now());
    while key != 0
        && began.elapsed() < CALLED_WITHIN
        && node.look(|state| state.locals.values().any(|local| local.ipc.looks_for(&name)))
    {
        tokio::time::sleep(pause_after(began.elapsed())).await;
    }
}

/// Holds back the number of a segment that has moved until the donors have ended: though removed, it can be attached as long as they have it.
async fn see_off(node: Arc<Node>, id: i32) {
    /// Then somebody else is taken to have it.
    const GONE_WITHIN: Duration = Duration::from_secs(120);
    let began = Instant::now();
    let gone = async {
        while dunix_linux::segments::status(id).is_ok_and(|status| status.is_removed) {
            tokio::time::sleep(pause_after(began.elapsed())).await;
        }
    };
    let _ = tokio::time::timeout(GONE_WITHIN, gone).await;
    node.away.settle(&[SharedName::Number(IpcKind::SharedMemory, id)]);
}

/// How long until the next look: a small part of the wait so far, since a move back is late by as much.
fn pause_after(waited: Duration) -> Duration {
    const PAUSE_MIN: Duration = Duration::from_millis(2);
    const PAUSE_MAX: Duration = Duration::from_millis(500);
    (waited / 8).clamp(PAUSE_MIN, PAUSE_MAX)
}

impl Drop for Hidden {
    fn drop(&mut self) {
        if let Some(node) = self.node.take() {
            let objects = std::mem::take(&mut self.objects);
            // Who asks for a name waits until it is settled.
            node.runtime.clone().spawn(name_again(node, objects));
        }
    }
}

/// Has hidden objects be found here again.
async fn name_again(node: Arc<Node>, objects: BTreeMap<FileKey, HiddenObject>) {
    for object in objects.into_values() {
        if let MemoryKind::File(file) = object.kind {
            node.give_names(object.place, file).await;
        }
        node.away.settle(&object.names);
    }
}

/// What a mapping shares that others could find.
enum Mapped {
    /// A file of memory, with names or without.
    Memory,
    /// A segment, by its number.
    Segment(i32),
    /// A file of the tree.
    File(Ino),
}

fn shared_by(areas: &[Area]) -> Vec<(FileKey, Mapped)> {
    let shared = areas.iter().filter_map(|area| {
        let mapped = match (segments::number_of(area), shared_file(area)) {
            (Some(id), _) => Mapped::Segment(id),
            (_, Some(ino)) => Mapped::File(Ino(ino)),
            _ if is_memory(area) && area.name.starts_with(MEMORY_FOLDER) => Mapped::Memory,
            _ => return None,
        };
        Some((key_of(area), mapped))
    });
    shared.collect()
}

/// Looks for the names of files of memory; none if there are none.
pub(super) async fn files_of(
    node: &Arc<Node>,
    files: BTreeSet<FileKey>,
) -> Result<Vec<(FileKey, MemoryFile)>, Errno> {
    let here = node.clone();
    let mut found = node.at_memory((0, 0), move || find(files, &here.arena)).await?;
    for id in found.iter_mut().flat_map(|(_, file)| [&mut file.uid, &mut file.gid]) {
        *id = id.saturating_sub(node.ids_base);
    }
    Ok(found)
}

/// The same; owners are as the host numbers them.
fn find(keys: BTreeSet<FileKey>, arena: &SlotArena) -> Result<Vec<(FileKey, MemoryFile)>, Errno> {
    let nothing = || MemoryFile { names: Vec::new(), mode: 0, uid: 0, gid: 0, number: 0 };
    let mut files: BTreeMap<FileKey, MemoryFile> =
        keys.into_iter().map(|key| (key, nothing())).collect();
    for name in entries()?.map(|entry| entry.file_name().into_vec()) {
        let Ok(stat) = lstat(&name) else { continue };
        let Some(file) = files.get_mut(&key_of_file(&stat)) else { continue };
        if file.names.len() == LINKS_MAX {
            return Err(Errno::MLINK);
        }
        file.names.push(name);
        (file.mode, file.uid, file.gid) = (stat.st_mode & 0o7777, stat.st_uid, stat.st_gid);
        file.number = arena.shown_place(&stat).1;
    }
    Ok(files.into_iter().collect())
}

/// What this node has in the folder, for a thread that works there ([`Node::at_memory`]).
fn entries() -> Result<impl Iterator<Item = DirEntry>, Errno> {
    let entries = std::fs::read_dir(".");
    Ok(entries.map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))?.flatten())
}

/// Has a file that has come keep the number that guests know.
fn keep_number(file: &OwnedFd, number: u64, arena: &SlotArena) -> Option<()> {
    let own = u32::try_from(fstat(file).ok()?.st_ino).ok().filter(|_| number != 0)?;
    let living =
        || entries().into_iter().flatten().filter_map(|it| u32::try_from(it.ino()).ok()).collect();
    arena.renumber_memory(own, number, living)
}

fn hide(place: &[u8], names: &[Vec<u8>]) -> Result<(), Errno> {
    let Some((first, others)) = names.split_first() else { return Ok(()) };
    rustix::fs::rename(first, place)?;
    others.iter().try_for_each(unlink)
}

/// Has a file at a hidden place be called so, and no more by the place.
fn give(place: &[u8], names: &[Vec<u8>]) -> Result<(), Errno> {
    let Some((first, others)) = names.split_first() else { return Ok(()) };
    let linked = others.iter().try_for_each(|other| link(place, other));
    let named = renameat_with(CWD, place, CWD, first, RenameFlags::NOREPLACE);
    if named.is_err() {
        let _ = unlink(place);
    }
    named.and(linked)
}

/// An empty file at a hidden place.
fn make(place: &[u8], mode: u32) -> Result<OwnedFd, Errno> {
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let made = open(place, flags, Mode::RUSR | Mode::WUSR)?;
    fchmod(&made, Mode::from_raw_mode(mode & 0o7777))?;
    Ok(made)
}

/// What a peer says that a file is called.
fn check_names(file: &MemoryFile) -> Result<(), Errno> {
    let is_name = |name: &Vec<u8>| {
        (1..=255).contains(&name.len()) && !name.contains(&b'/') && !name.contains(&0)
    };
    let is_sound = (1..=LINKS_MAX).contains(&file.names.len()) && file.names.iter().all(is_name);
    if is_sound { Ok(()) } else { Err(Errno::PROTO) }
}

/// A file that has come and is to get its names. Dropped before, it is nobody's.
pub(super) struct Unnamed {
    node: Arc<Node>,
    place: Vec<u8>,
    file: MemoryFile,
}

impl Unnamed {
    /// Makes an empty file as a peer describes it.
    pub(super) async fn make(
        node: &Arc<Node>,
        file: &MemoryFile,
    ) -> Result<(OwnedFd, Unnamed), Errno> {
        check_names(file)?;
        let (place, file) = (new_place(), file.clone());
        let (at, mode, number, here) = (place.clone(), file.mode, file.number, node.clone());
        let make =
            move || make(&at, mode).inspect(|made| _ = keep_number(made, number, &here.arena));
        let made = node.at_memory((file.uid, file.gid), make).await?;
        Ok((made, Unnamed { node: node.clone(), place, file }))
    }

    /// The same file, whose names may have changed since.
    pub(super) fn renamed(self, names: &MemoryFile) -> Result<Unnamed, Errno> {
        check_names(names)?;
        let mut unnamed = self;
        unnamed.file.names.clone_from(&names.names);
        Ok(unnamed)
    }

    /// Has it found by its names.
    pub(super) async fn publish(mut self) {
        let names = std::mem::take(&mut self.file.names);
        let file = MemoryFile { names: names.clone(), ..self.file };
        self.node.give_names(std::mem::take(&mut self.place), file).await;
        self.node.adopt_names(names.into_iter().map(SharedName::Memory).collect()).await;
    }
}

impl Drop for Unnamed {
    fn drop(&mut self) {
        if self.file.names.is_empty() {
            return;
        }
        let (node, place) = (self.node.clone(), std::mem::take(&mut self.place));
        self.node.runtime.spawn(async move { node.at_memory((0, 0), move || unlink(place)).await });
    }
}

impl Node {
    /// Keeps the names of what has come.
    pub(crate) async fn adopt_names(self: &Arc<Node>, names: BTreeSet<SharedName>) {
        for name in names {
            self.note_name(name.clone(), None);
            // The other node tells the founder, too, but perhaps only after this one has given it away again.
            if let Err(error) = self.take_name(name).await {
                tracing::warn!(node = %self.id, %error, "nodes may not find shared memory");
            }
        }
    }

    /// As the file's owner, who alone may link it.
    async fn give_names(&self, place: Vec<u8>, file: MemoryFile) {
        let owner = (file.uid, file.gid);
        let given = self.at_memory(owner, move || give(&place, &file.names)).await;
        if let Err(error) = given {
            tracing::warn!(node = %self.id, %error, "shared memory has lost a name");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn who_waits_for_a_name_can_park() {
        let (away, cancelled) = (Away::default(), Notify::new());
        let name = SharedName::Key(IpcKind::SharedMemory, 42);
        cancelled.notify_one();
        assert_eq!(away.settled_unless(&name, &cancelled).await, Ok(()));
        lock(&away.names).insert(name.clone());
        assert_eq!(away.settled_unless(&name, &cancelled).await, Err(Errno::INTR));
    }

    #[test]
    fn a_segment_that_lingers_is_looked_at_ever_more_seldom() {
        let pause_ms = |waited_ms| pause_after(Duration::from_millis(waited_ms)).as_millis();
        assert_eq!([0, 16, 800, 100_000].map(pause_ms), [2, 2, 100, 500]);
    }
}
