//! The pages of one object that this node may use, in a file of memory.
//!
//! ```text
//!   nothing ──install──► read ──install──► write        every process here that has it mapped may do the same
//!      ▲                  ▲ └──── take ───────┤
//!      └────── take ──────┴──── settle ───────┘
//! ```
//! Invariants: a page that may only be read is protected in every process here before it is in the file; one that may not be used is a hole, so
//! that whoever touches it waits; one that a call on the file [holds](Hold) stays as it is.

use super::sleepers::{interrupt, sleepers};
use super::space::Space;
use crate::moving::{FileKey, key_of_file};
use crate::node::lock;
use crate::threads::pause;
use dunix_ids::ObjectId;
use dunix_linux::userfault::PAGE;
use dunix_linux::{Errno, Result};
use dunix_wire::memory::{FILE_BYTES_MAX, LastPage, PAGE_BYTES};
use rustix::fs::{FallocateFlags, MemfdFlags, fallocate, fstat, ftruncate};
use rustix::io::fcntl_dupfd_cloexec;
use std::ffi::CString;
use std::fmt;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// How long a page stays at least: who waited for it is to use it.
const HOLD: Duration = Duration::from_millis(1);
/// Pause before it is looked again whether a call holds a page.
const HELD_AGAIN: Duration = Duration::from_micros(100);
/// How long a grant may take that its end has overtaken.
const GRANT_WAIT: Duration = Duration::from_millis(50);
/// Up to how many bytes other nodes follow a file that grows while they have it mapped.
const GROWN_MAX: u64 = 1 << 30;

pub(crate) struct Replica {
    pub(crate) object: ObjectId,
    /// What the file is called here.
    pub(crate) key: FileKey,
    /// It is not ours, but what the programs of the home have made and can open.
    pub(super) is_theirs: bool,
    bytes: AtomicU64,
    file: OwnedFd,
    inside: Mutex<Inside>,
    /// A grant has come.
    granted: Notify,
}

struct Inside {
    pages: Vec<Page>,
    spaces: Vec<Weak<Space>>,
    holds: Vec<Weak<AtomicU32>>,
}

/// So many pages from the first on stay until this is dropped. Who waits for a page holds none behind it, so no two wait for each other.
pub(crate) struct Hold(Arc<AtomicU32>);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
enum Access {
    #[default]
    Nothing,
    Read,
    Write,
}

#[derive(Clone, Default)]
struct Page {
    access: Access,
    /// The last grant that has come.
    turn: u64,
    since: Option<Instant>,
    /// What it held when it came, if it may be written.
    came: Option<Vec<u8>>,
    is_asked: bool,
    /// This grant and all before it count no more.
    void: u64,
}

/// Whether to ask for a page.
pub(super) enum Asking {
    /// `has`: the turn of what is here of it.
    Wants { has: Option<u64> },
    /// It is here, or about to come.
    Nothing,
}

/// A page that is the home's again.
#[derive(Default)]
pub(super) struct Given {
    pub(super) content: Option<Vec<u8>>,
    /// Since it came.
    pub(super) was_written: bool,
    /// Threads may sleep there until it changes (futex(2)).
    pub(super) sleeps: bool,
}

/// Whether a page has been written.
pub(super) enum Settling {
    NotYet,
    /// It is not this node's any more.
    Over,
    /// It holds this, and may be read only.
    Done(Vec<u8>),
}

impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica").field("object", &self.object).finish_non_exhaustive()
    }
}

impl Replica {
    /// All of an object, which this node may write.
    pub(super) fn full(object: ObjectId, name: &[u8], content: &[u8]) -> Result<Replica> {
        let replica = Replica::with(object, name, content.len() as u64, Access::Write)?;
        replica.write(0, content)?;
        Ok(replica)
    }

    /// An object of which nothing is here. Its file is longer than it, so that the home is asked about what it may have grown by.
    pub(super) fn empty(object: ObjectId, name: &[u8], bytes: u64) -> Result<Replica> {
        let replica = Replica::with(object, name, bytes, Access::Nothing)?;
        ftruncate(&replica.file, bytes.max(GROWN_MAX))?;
        Ok(replica)
    }

    fn with(object: ObjectId, name: &[u8], bytes: u64, access: Access) -> Result<Replica> {
        let name = CString::new(name).map_err(|_| Errno::INVAL)?;
        let file = rustix::fs::memfd_create(name, MemfdFlags::CLOEXEC)?;
        ftruncate(&file, bytes)?;
        Replica::of(object, file, access)
    }

    /// A file that programs of this node have made, all of which it may write. `file` can be read and written.
    pub(super) fn of_theirs(object: ObjectId, file: OwnedFd) -> Result<Replica> {
        Ok(Replica { is_theirs: true, ..Replica::of(object, file, Access::Write)? })
    }

    fn of(object: ObjectId, file: OwnedFd, access: Access) -> Result<Replica> {
        let stat = fstat(&file)?;
        let (key, bytes) = (key_of_file(&stat), u64::try_from(stat.st_size).unwrap_or(0));
        if access == Access::Write && bytes > kept_bytes_max() {
            return Err(Errno::FBIG);
        }
        let pages = vec![Page { access, ..Page::default() }; pages_of(bytes)?];
        let inside = Mutex::new(Inside { pages, spaces: Vec::new(), holds: Vec::new() });
        let (bytes, granted) = (AtomicU64::new(bytes), Notify::new());
        Ok(Replica { object, key, is_theirs: false, bytes, file, inside, granted })
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// The file has been made longer at the home. One that is [too long](kept_bytes_max) now is followed as if nobody had said so.
    pub(crate) fn fit(&self, bytes: u64) -> Result<()> {
        let mut inside = lock(&self.inside);
        if bytes <= self.bytes() || self.is_theirs && bytes > kept_bytes_max() {
            return Ok(());
        }
        let access = if self.is_theirs { Access::Write } else { Access::Nothing };
        if !self.is_theirs {
            ftruncate(&self.file, bytes.max(GROWN_MAX))?;
        }
        inside.extend(pages_of(bytes)?, access);
        self.bytes.store(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Its size at its home, where programs make a file longer without a word.
    pub(super) fn bytes_by_now(&self) -> u64 {
        if let Some(bytes) = self.bytes_of_theirs() {
            let _ = self.fit(bytes.min(GROWN_MAX));
        }
        self.bytes()
    }

    fn bytes_of_theirs(&self) -> Option<u64> {
        u64::try_from(self.is_theirs.then(|| fstat(&self.file))?.ok()?.st_size).ok()
    }

    /// A thread waits for a page, which the object may have got lately. Returns it if it may have to be asked for.
    pub(super) fn reach(&self, page: u64) -> Option<u32> {
        let offset = page * PAGE;
        if offset >= self.bytes() && offset >= self.bytes_by_now() {
            let mut inside = lock(&self.inside);
            if self.is_theirs || offset >= GROWN_MAX {
                // No other node gets it.
                self.provide(&inside, page);
                return None;
            }
            inside.extend(pages_of(offset + PAGE).ok()?, Access::Nothing);
        }
        u32::try_from(page).ok()
    }

    /// A page that was wanted lies behind the object's `bytes`: who waits for it gets `SIGBUS` (mmap(2)).
    pub(super) fn end_before(&self, page: u32, bytes: u64) {
        self.end_asking(page);
        let inside = lock(&self.inside);
        // What has come since the home said so stays.
        let had = inside.pages.iter().rposition(|here| here.access != Access::Nothing);
        let had = had.map_or(0, |last| (last as u64 + 1) * PAGE);
        if !self.is_theirs {
            let _ = ftruncate(&self.file, bytes.max(had).max(self.bytes()));
        }
        inside.spaces().for_each(|space| space.wake(self, page.into()));
    }

    /// Fills the hole of a page that is this node's, and lets go on who waits for it.
    fn provide(&self, inside: &Inside, page: u64) {
        let offset = page * PAGE;
        // No further than a file goes: it may be sealed against growing.
        let room = self.bytes_of_theirs().map_or(PAGE, |bytes| bytes.saturating_sub(offset));
        let _ = fallocate(&self.file, FallocateFlags::KEEP_SIZE, offset, room.min(PAGE));
        inside.spaces().for_each(|space| space.wake(self, page));
    }

    /// A descriptor for a mapping, whose protection keeps from writing there who may not. Faults are served only where the file could be written.
    pub(crate) fn open(&self) -> Result<OwnedFd> {
        fcntl_dupfd_cloexec(&self.file, 0)
    }

    /// A hold on no page yet.
    pub(super) fn begin_to_hold(&self) -> Hold {
        let (hold, holds) = (Arc::default(), &mut lock(&self.inside).holds);
        holds.retain(|hold| hold.strong_count() > 0);
        holds.push(Arc::downgrade(&hold));
        Hold(hold)
    }

    /// Holds all pages up to the first that this node may not read now, or not write, and returns that one.
    pub(super) fn hold_on(&self, hold: &Hold, writes: bool) -> Option<u32> {
        let wanted = if writes { Access::Write } else { Access::Read };
        let (inside, held) = (lock(&self.inside), hold.0.load(Ordering::Relaxed));
        let mut rest = (held..).zip(&inside.pages[held as usize..]);
        let missing = rest.find(|(_, here)| here.access < wanted).map(|(page, _)| page);
        hold.0.store(missing.unwrap_or(u32::MAX), Ordering::Relaxed);
        missing
    }

    /// Is ready when the next page has come.
    pub(super) fn next_grant(&self) -> impl Future<Output = ()> {
        self.granted.notified()
    }

    /// Whether it may use all.
    pub(super) fn is_whole(&self) -> bool {
        lock(&self.inside).pages.iter().all(|here| here.access != Access::Nothing)
    }

    /// What a page holds that this node may use.
    pub(super) fn content(&self, page: u32) -> Option<Vec<u8>> {
        self.read(page).ok()
    }

    /// A process has it mapped, or more of it than before.
    pub(super) fn add(&self, space: &Arc<Space>) {
        let mut inside = lock(&self.inside);
        let is_other =
            |known: &Weak<Space>| known.strong_count() > 0 && known.as_ptr() != Arc::as_ptr(space);
        inside.spaces.retain(is_other);
        for (page, here) in (0..).zip(&inside.pages) {
            if here.access != Access::Write {
                space.protect(self, page, true);
            }
        }
        inside.spaces.push(Arc::downgrade(space));
    }

    /// The host processes that have it mapped.
    pub(super) fn users(&self) -> Vec<u32> {
        lock(&self.inside).spaces().map(|space| space.host_pid).collect()
    }

    /// Says whether a page has to be asked for; then it counts as asked for until [`Replica::install`] or [`Replica::end_asking`].
    pub(super) fn begin_to_ask(&self, page: u32, writes: bool) -> Asking {
        let mut inside = lock(&self.inside);
        let Some(here) = inside.pages.get_mut(page as usize) else { return Asking::Nothing };
        let wanted = if writes { Access::Write } else { Access::Read };
        if here.access >= wanted {
            // The thread has been woken since, or its process has given the page back (madvise(2)).
            self.provide(&inside, page.into());
            return Asking::Nothing;
        }
        if std::mem::replace(&mut here.is_asked, true) {
            return Asking::Nothing;
        }
        Asking::Wants { has: (here.access == Access::Read).then_some(here.turn) }
    }

    /// The page has not come.
    pub(super) fn end_asking(&self, page: u32) {
        if let Some(here) = lock(&self.inside).pages.get_mut(page as usize) {
            here.is_asked = false;
        }
    }

    /// A page has come. Returns whether it counts: what the home has taken back since does not.
    ///
    /// # Errors
    /// The file does not take it. It is not here then, and the home keeps what it holds.
    pub(super) fn install(
        &self,
        page: u32,
        turn: u64,
        writes: bool,
        content: Option<Vec<u8>>,
    ) -> Result<bool> {
        let mut inside = lock(&self.inside);
        let Some(here) = inside.pages.get(page as usize).cloned() else { return Ok(false) };
        let is_void = turn <= here.void;
        let lacks_it = here.access == Access::Nothing && content.is_none();
        if is_void || lacks_it {
            inside.pages[page as usize].is_asked = false;
            return Ok(false);
        }
        if here.access == Access::Nothing {
            if !writes {
                inside.protect(self, page, true);
            }
            let content = content.as_deref().unwrap_or_default();
            if let Err(errno) = self.write(at(page), content) {
                inside.pages[page as usize].is_asked = false;
                // Who has left the asking to another asks himself.
                inside.spaces().for_each(|space| space.wake(self, page.into()));
                return Err(errno);
            }
        }
        if writes {
            inside.protect(self, page, false);
        }
        let access = if writes { Access::Write } else { Access::Read };
        let came = if writes { content.or_else(|| self.read(page).ok()) } else { None };
        let (since, void) = (Some(Instant::now()), here.void);
        inside.pages[page as usize] = Page { access, turn, since, came, is_asked: false, void };
        inside.spaces().for_each(|space| space.wake(self, page.into()));
        drop(inside);
        self.granted.notify_waiters();
        Ok(true)
    }

    /// Gives a page back to the home, or `keeps` it to read, when whoever waited for it has had it for a moment.
    pub(super) async fn take(&self, page: u32, turn: u64, keeps: bool) -> Given {
        let deadline = Instant::now() + GRANT_WAIT;
        loop {
            let granted = self.granted.notified();
            let rest = {
                let mut inside = lock(&self.inside);
                let is_held = inside.is_held(page);
                // What was to be given back by an earlier life has been.
                let here = inside.pages.get_mut(page as usize).filter(|here| here.turn <= turn);
                let Some(here) = here else { break };
                if is_held {
                    Some(HELD_AGAIN)
                } else if here.turn < turn && Instant::now() >= deadline {
                    // What it had before that grant ends with it.
                    here.void = turn;
                    return self.give(&mut inside, page, keeps);
                } else if here.turn < turn {
                    None
                } else {
                    let age = here.since.map_or(HOLD, |since| since.elapsed());
                    let is_used = here.came.is_some() && self.read(page).ok() != here.came;
                    let rest = if is_used { Duration::ZERO } else { HOLD.saturating_sub(age) };
                    if rest.is_zero() {
                        return self.give(&mut inside, page, keeps);
                    }
                    Some(rest)
                }
            };
            match rest {
                Some(rest) => pause(rest).await,
                None => drop(tokio::time::timeout_at(deadline.into(), granted).await),
            }
        }
        Given::default()
    }

    fn give(&self, inside: &mut Inside, page: u32, keeps: bool) -> Given {
        let access = inside.pages[page as usize].access;
        if access == Access::Nothing {
            return Given::default();
        }
        if access == Access::Write {
            inside.protect(self, page, true);
        }
        let content = self.read(page).ok();
        let was_written = access == Access::Write && inside.pages[page as usize].came != content;
        inside.pages[page as usize].came = None;
        inside.pages[page as usize].access = if keeps { Access::Read } else { Access::Nothing };
        let mut sleeps = false;
        if !keeps {
            let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            if let Err(errno) = fallocate(&self.file, hole, at(page), PAGE) {
                tracing::error!(%errno, "a page of shared memory stays where it is");
            }
            sleeps = inside.spaces().any(|space| !self.sleepers(&space, page).is_empty());
        }
        Given { content, was_written, sleeps }
    }

    /// Gives up to write a page that others watch, if it has been written, or `is_late`.
    pub(super) fn try_to_settle(&self, page: u32, turn: u64, is_late: bool) -> Settling {
        let mut inside = lock(&self.inside);
        let here = &inside.pages[page as usize];
        if here.turn != turn || here.access != Access::Write {
            return Settling::Over;
        }
        if inside.is_held(page) || !is_late && self.read(page).ok() == here.came {
            return Settling::NotYet;
        }
        inside.protect(self, page, true);
        // Whoever waited for it has had it.
        let here = &mut inside.pages[page as usize];
        (here.access, here.came, here.since) = (Access::Read, None, None);
        self.read(page).map_or(Settling::Over, Settling::Done)
    }

    /// What all pages hold that could be written here. Nobody has it mapped any more.
    pub(super) fn last_pages(&self) -> Vec<LastPage> {
        let inside = lock(&self.inside);
        let written = (0..).zip(&inside.pages).filter(|(_, here)| here.access == Access::Write);
        let last = written.filter_map(|(page, here)| {
            Some(LastPage { page, turn: here.turn, content: self.read(page).ok()? })
        });
        last.collect()
    }

    /// Another node has written to a page: who sleeps there looks again.
    pub(super) fn wake_sleepers(&self, page: u32) {
        let spaces: Vec<Arc<Space>> = lock(&self.inside).spaces().collect();
        for space in spaces {
            interrupt(space.host_pid, &self.sleepers(&space, page));
        }
    }

    fn sleepers(&self, space: &Space, page: u32) -> Vec<u32> {
        let places = space.places(self, page.into()).into_iter();
        places.flat_map(|start| sleepers(space.host_pid, &(start..start + PAGE))).collect()
    }

    /// All of a page; what is behind the end reads as zeros.
    fn read(&self, page: u32) -> Result<Vec<u8>> {
        let mut content = vec![0; PAGE_BYTES];
        rustix::io::pread(&self.file, &mut content, at(page))?;
        Ok(content)
    }

    fn write(&self, mut offset: u64, content: &[u8]) -> Result<()> {
        let room = self.bytes_of_theirs().map_or(u64::MAX, |bytes| bytes.saturating_sub(offset));
        let room = usize::try_from(room).unwrap_or(usize::MAX);
        let mut content = &content[..content.len().min(room)];
        while !content.is_empty() {
            let written = rustix::io::pwrite(&self.file, content, offset)?;
            (content, offset) = (&content[written..], offset + written as u64);
        }
        Ok(())
    }
}

impl Inside {
    /// Has at least so many pages.
    fn extend(&mut self, pages: usize, access: Access) {
        self.pages.resize(pages.max(self.pages.len()), Page { access, ..Page::default() });
    }

    fn is_held(&self, page: u32) -> bool {
        self.holds.iter().filter_map(Weak::upgrade).any(|hold| page < hold.load(Ordering::Relaxed))
    }

    fn spaces(&self) -> impl Iterator<Item = Arc<Space>> {
        self.spaces.iter().filter_map(Weak::upgrade)
    }

    fn protect(&self, replica: &Replica, page: u32, is_protected: bool) {
        self.spaces().for_each(|space| space.protect(replica, page, is_protected));
    }
}

/// Most bytes of an object whose home is this node: each page has an entry, also those in holes.
fn kept_bytes_max() -> u64 {
    crate::host::memory_bytes().clamp(GROWN_MAX, FILE_BYTES_MAX)
}

fn pages_of(bytes: u64) -> Result<usize> {
    usize::try_from(bytes.div_ceil(PAGE)).map_err(|_| Errno::INVAL)
}

fn at(page: u32) -> u64 {
    u64::from(page) * PAGE
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunix_ids::NodeId;

    const OBJECT: ObjectId = ObjectId { home: NodeId(1), serial: 1 };

    /// The replica of a file of one page, and that file, which has become huge since.
    fn grown_far() -> (Replica, OwnedFd) {
        let file = rustix::fs::memfd_create("sparse", MemfdFlags::CLOEXEC).unwrap();
        ftruncate(&file, PAGE).unwrap();
        let replica = Replica::of_theirs(OBJECT, file.try_clone().unwrap()).unwrap();
        ftruncate(&file, 1 << 62).unwrap();
        (replica, file)
    }

    #[test]
    fn no_entries_are_made_for_more_than_the_machine_holds() {
        let (replica, file) = grown_far();
        assert_eq!(replica.fit(1 << 62), Ok(()));
        assert_eq!(replica.bytes(), PAGE);
        ftruncate(&file, kept_bytes_max() + 1).unwrap();
        assert_eq!(Replica::of_theirs(OBJECT, file).err(), Some(Errno::FBIG));
    }

    #[test]
    fn a_page_that_the_file_does_not_take_is_not_passed_on_as_zeros() {
        let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
        let file = rustix::fs::memfd_create("full", flags).unwrap();
        ftruncate(&file, PAGE).unwrap();
        rustix::fs::fcntl_add_seals(&file, rustix::fs::SealFlags::WRITE).unwrap();
        let replica = Replica::of(OBJECT, file, Access::Nothing).unwrap();
        for turn in [1, 2] {
            assert!(matches!(replica.begin_to_ask(0, true), Asking::Wants { has: None }));
            assert_eq!(replica.install(0, turn, true, Some(vec![7; PAGE_BYTES])), Err(Errno::PERM));
        }
        assert!(replica.last_pages().is_empty());
    }

    #[test]
    fn the_home_has_pages_that_are_too_far_for_a_number() {
        let (replica, file) = grown_far();
        assert_eq!((replica.reach(0), fstat(&file).unwrap().st_blocks), (Some(0), 0));
        assert_eq!(replica.reach(1 << 32), None);
        assert_ne!(fstat(&file).unwrap().st_blocks, 0);
    }
}
