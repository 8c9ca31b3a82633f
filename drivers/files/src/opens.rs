//! What this node has open at the authority, and which of it serves further opens without asking.
//!
//! ```text
//!  authority's answer ─► in use (users ≥ 1) ──last close──► idle ──► given back: another file needs
//!                            │   ▲                          │ │        the room, or it is recalled
//!                            │   └──────── next reader ─────┘ │
//!                            └─recalled─► not shared ─last close─► given back
//! ```
//!
//! To the authority an open that is shared is one reader that has the file open all the time, and so
//! it is coherent: every change of the file recalls it. Invariants: only opens that read through the
//! cache are shared; what was recalled is never shared again; no more than [`IDLE_MAX`] are idle.

use dunix_ids::Ino;
use dunix_wire::files::{OpenMode, Reclaim};
use std::collections::{BTreeMap, HashMap};

/// So many files that nobody here uses stay open; beyond, the one is given back that rests longest.
pub(crate) const IDLE_MAX: usize = 1 << 15;

/// The opens of one mount, by the authority's numbers.
#[derive(Default)]
pub(crate) struct Opens {
    all: HashMap<u64, Open>,
    /// Granted, and on their way to the kernel.
    coming: HashMap<u64, Reclaim>,
    /// How many there are of a file: that only read, that read and write, and others.
    counts: HashMap<Ino, [u32; 3]>,
    /// The one of a file that is shared.
    shared: HashMap<Ino, u64>,
    /// Those without a user, by the time of their last close.
    idle: BTreeMap<u64, u64>,
    closes: u64,
}

struct Open {
    ino: Ino,
    mode: OpenMode,
    users: u32,
    /// Its key among the idle ones.
    resting: Option<u64>,
    /// How many bytes the kernel has put into its pages while this was shared, and how far they reach.
    filled: (u64, u64),
}

impl Opens {
    /// Has an open [listed](Opens::list) that is about to be added.
    pub(crate) fn foresee(&mut self, open: Reclaim) {
        self.coming.insert(open.handle, open);
    }

    /// It is not added after all.
    pub(crate) fn forgo(&mut self, handle: u64) {
        self.coming.remove(&handle);
    }

    /// Notes an open that the authority has granted; `shareable` if nothing was recalled meanwhile.
    pub(crate) fn add(&mut self, handle: u64, ino: Ino, mode: OpenMode, shareable: bool) {
        self.coming.remove(&handle);
        self.all.insert(handle, Open { ino, mode, users: 1, resting: None, filled: (0, 0) });
        self.counts.entry(ino).or_default()[sort(mode)] += 1;
        if shareable && mode.only_reads() {
            self.shared.entry(ino).or_insert(handle);
        }
    }

    fn remove(&mut self, handle: u64) -> Option<Ino> {
        let Open { ino, mode, .. } = self.all.remove(&handle)?;
        let counts = self.counts.get_mut(&ino)?;
        counts[sort(mode)] -= 1;
        if *counts == [0; 3] {
            self.counts.remove(&ino);
        }
        Some(ino)
    }

    /// How many opens a file has, the idle one too.
    pub(crate) fn count(&self, ino: Ino) -> u32 {
        self.counts.get(&ino).map_or(0, |counts| counts.iter().sum())
    }

    /// Whether it is read by another one than a writer's: the authority counts on pages here at each write then.
    pub(crate) fn is_read(&self, ino: Ino) -> bool {
        self.counts.get(&ino).is_some_and(|&[readers, both, _]| readers > 0 || both > 1)
    }

    /// The file of an open.
    pub(crate) fn file(&self, handle: u64) -> Option<Ino> {
        self.all.get(&handle).map(|open| open.ino)
    }

    /// Whether anybody here has a file open.
    pub(crate) fn is_used(&self, ino: Ino) -> bool {
        let shared = self.shared.get(&ino).and_then(|handle| self.all.get(handle));
        self.count(ino) > u32::from(shared.is_some_and(|open| open.users == 0))
    }

    /// Whether a file is open through the cache, and nothing of it was recalled since.
    pub(crate) fn is_shared(&self, ino: Ino) -> bool {
        self.shared.contains_key(&ino)
    }

    /// The kernel fills so many bytes of a file's pages.
    pub(crate) fn note_fill(&mut self, ino: Ino, offset: u64, bytes: u64) {
        if let Some(open) = self.shared.get(&ino).and_then(|handle| self.all.get_mut(handle)) {
            let end = open.filled.1.max(offset.saturating_add(bytes));
            // What it has dropped by itself comes again.
            open.filled = (open.filled.0.saturating_add(bytes).min(end), end);
        }
    }

    /// How many bytes of a file the kernel has, unless it has needed the room.
    pub(crate) fn cached_bytes(&self, ino: Ino) -> u64 {
        let shared = self.shared.get(&ino).and_then(|handle| self.all.get(handle));
        shared.map_or(0, |open| open.filled.0)
    }

    /// Serves another reader of the file, if one is shared.
    pub(crate) fn share(&mut self, ino: Ino) -> Option<u64> {
        let handle = *self.shared.get(&ino)?;
        let open = self.all.get_mut(&handle)?;
        open.users += 1;
        if let Some(key) = open.resting.take() {
            self.idle.remove(&key);
        }
        Some(handle)
    }

    /// A user closes. Returns what is to be given back to the authority.
    pub(crate) fn close(&mut self, handle: u64) -> Option<u64> {
        let open = self.all.get_mut(&handle)?;
        open.users = open.users.saturating_sub(1);
        if open.users > 0 {
            return None;
        }
        if self.shared.get(&open.ino) != Some(&handle) {
            self.remove(handle);
            return Some(handle);
        }
        self.closes += 1;
        open.resting = Some(self.closes);
        self.idle.insert(self.closes, handle);
        if self.idle.len() <= IDLE_MAX {
            return None;
        }
        let (_, oldest) = self.idle.pop_first()?;
        let ino = self.remove(oldest)?;
        self.shared.remove(&ino);
        Some(oldest)
    }

    /// The file is shared no more. Returns what is to be given back.
    pub(crate) fn unshare(&mut self, ino: Ino) -> Option<u64> {
        let handle = self.shared.remove(&ino)?;
        let key = self.all.get_mut(&handle)?.resting.take()?;
        self.idle.remove(&key);
        self.remove(handle);
        Some(handle)
    }

    /// No file is shared any more. Returns what is to be given back.
    pub(crate) fn unshare_all(&mut self) -> Vec<u64> {
        let files: Vec<Ino> = self.shared.keys().copied().collect();
        files.into_iter().filter_map(|ino| self.unshare(ino)).collect()
    }

    /// Lists them as the authority has to know them.
    pub(crate) fn list(&self) -> Vec<Reclaim> {
        let all = self.all.iter();
        all.map(|(&handle, open)| Reclaim { handle, ino: open.ino, open: open.mode })
            .chain(self.coming.values().copied())
            .collect()
    }
}

/// Its place in [`Opens::counts`].
fn sort(mode: OpenMode) -> usize {
    if mode.read { mode.write.into() } else { 2 }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READ: OpenMode = OpenMode::READ;
    const F: Ino = Ino(7);

    #[test]
    fn readers_share_one_open_that_outlives_them() {
        let mut opens = Opens::default();
        assert_eq!(opens.share(F), None);
        opens.add(1, F, READ, true);
        assert_eq!(opens.share(F), Some(1));
        assert_eq!((opens.close(1), opens.close(1)), (None, None));
        assert_eq!(opens.share(F), Some(1), "it rests");
        assert_eq!(opens.unshare(F), None, "it is in use");
        assert_eq!(opens.share(F), None, "recalled");
        assert_eq!(opens.close(1), Some(1));
        assert!(opens.list().is_empty() && opens.idle.is_empty());
    }

    #[test]
    fn what_was_read_counts_as_cached_until_it_is_recalled() {
        let mut opens = Opens::default();
        opens.add(1, F, READ, true);
        [0, 100, 0].into_iter().for_each(|offset| opens.note_fill(F, offset, 100));
        opens.close(1);
        assert_eq!(opens.cached_bytes(F), 200);
        opens.unshare(F);
        assert_eq!(opens.cached_bytes(F), 0);
    }

    #[test]
    fn a_recall_gives_back_what_rests() {
        let mut opens = Opens::default();
        opens.add(1, F, READ, true);
        assert_eq!(opens.close(1), None);
        assert_eq!(opens.unshare(F), Some(1));
        assert!(opens.list().is_empty() && opens.idle.is_empty());
    }

    #[test]
    fn writers_and_what_was_recalled_on_the_way_are_not_shared() {
        let mut opens = Opens::default();
        opens.add(1, F, OpenMode { write: true, ..READ }, true);
        opens.add(2, F, READ, false);
        assert_eq!(opens.share(F), None);
        assert_eq!((opens.close(1), opens.close(2)), (Some(1), Some(2)));
    }

    #[test]
    fn the_longest_idle_one_makes_room() {
        let mut opens = Opens::default();
        for handle in 0..=IDLE_MAX as u64 {
            opens.add(handle, Ino(handle), READ, true);
        }
        let closed: Vec<_> =
            (0..=IDLE_MAX as u64).filter_map(|handle| opens.close(handle)).collect();
        assert_eq!(closed, vec![0]);
        assert_eq!((opens.share(Ino(0)), opens.share(Ino(1))), (None, Some(1)));
        assert_eq!(opens.unshare_all().len(), IDLE_MAX - 1);
        assert_eq!(opens.list().len(), 1);
    }
}
