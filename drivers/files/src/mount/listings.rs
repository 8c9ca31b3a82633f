//! Listings that the kernel keeps by a directory's time of change (its date), or by a lease where that does not tell.
//!
//! From the first lease on a kernel keeps all listings of a mount; but it uses none before it has asked for its end.
//!
//! Invariant: one that has no lease, or that the kernel may have taken in after its recall, is dropped before that is answered.
//! So is one that has entries of an earlier date: the kernel compares dates only at the start of a listing that is whole.

use super::{Mount, UNBORN};
use dunix_fuse::Volume;
use dunix_ids::Ino;
use dunix_wire::files::{Recall, Time};
use std::{collections::HashMap, sync::Arc, time::Instant};

#[derive(Default)]
pub(crate) struct Listings {
    /// Whether any that is not dated has had a lease.
    pub(super) are_kept: bool,
    /// Those that are not to be used again, and when that was last found. Only of inodes that the kernel has.
    doubtful: HashMap<Ino, Instant>,
    /// The last one of each dated directory that the kernel has.
    passes: HashMap<Ino, Pass>,
}

/// The kernel's asking for a listing from its start.
struct Pass {
    /// The directory's at that time. `None`: it is not known, or known to be past.
    date: Option<Time>,
    /// Whether an end was told since.
    has_ended: bool,
}

impl Pass {
    fn is_of(&self, date: Option<Time>) -> bool {
        date.is_some() && self.date == date
    }
}

impl Listings {
    /// The kernel is about to get entries.
    fn note(&mut self, dir: Ino, lease: bool) {
        self.are_kept |= lease;
        if !lease {
            self.doubt(dir);
        }
    }

    /// Notes a pass. Returns whether what the kernel has is to be dropped first.
    fn begin(&mut self, dir: Ino, date: Option<Time>) -> bool {
        let last = self.passes.insert(dir, Pass { date, has_ended: false });
        let Some(stale) = last.filter(|last| !last.is_of(date)) else { return false };
        if !stale.has_ended {
            // At its end: a kernel that loses the page which it fills never gets the listing whole.
            self.refuse(dir);
        }
        // Mostly it has nothing then; but that end may have been a still older reader's.
        stale.has_ended
    }

    /// Notes an end. Returns whether what the kernel has is to be dropped first.
    pub(super) fn end(&mut self, dir: Ino, date: Option<Time>) -> bool {
        let mut is_mixed = false;
        if let Some(pass) = self.passes.get_mut(&dir) {
            is_mixed = !pass.has_ended && !pass.is_of(date);
            pass.has_ended = true;
        }
        is_mixed || self.is_doubtful(dir)
    }

    pub(super) fn doubt(&mut self, dir: Ino) {
        if let Some(pass) = self.passes.get_mut(&dir) {
            pass.date = None;
        }
        if self.are_kept {
            self.refuse(dir);
        }
    }

    fn refuse(&mut self, dir: Ino) {
        self.doubtful.insert(dir, Instant::now());
    }

    fn is_doubtful(&self, dir: Ino) -> bool {
        self.doubtful.contains_key(&dir)
    }

    pub(crate) fn forget(&mut self, dir: Ino) {
        self.doubtful.remove(&dir);
        self.passes.remove(&dir);
    }

    /// The doubt stays while another thread may be taking entries in.
    fn dropped(&mut self, dir: Ino, at: Instant) {
        if self.doubtful.get(&dir).is_some_and(|since| *since + UNBORN < at) {
            self.doubtful.remove(&dir);
        }
    }
}

impl Mount {
    /// The kernel asks for the entries after a cookie.
    pub(super) fn note_listing(&self, dir: Ino, after: u64) {
        let mut held = self.held();
        held.listed.insert(dir);
        let date = held.date(dir);
        if after == 0 && self.dates_listings() && held.listings.begin(dir, date) {
            drop(held);
            self.drop_listing(dir);
        }
    }

    /// The kernel is about to get entries. Something may have been `recalled` while they were on their way.
    pub(super) fn note_entries(&self, dir: Ino, lease: bool, recalled: bool) {
        if !self.dates_listings() {
            self.held().listings.note(dir, lease && !recalled);
        } else if !lease {
            self.held().listings.refuse(dir);
        }
    }

    /// Carries out [`Recall::Listing`]. May block.
    pub(super) fn forget_listing(self: &Arc<Self>, dir: Ino) {
        let mut held = self.held();
        if held.listed.remove(&dir) {
            held.listings.doubt(dir);
        }
        drop(held);
        self.drop_listing(dir);
        self.repeat(move |mount| mount.drop_listing(dir));
    }

    /// May block.
    pub(super) fn drop_listing(&self, dir: Ino) {
        let at = Instant::now();
        self.drop_inode(Recall::Listing(dir));
        self.held().listings.dropped(dir, at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passes_may_overlap_while_the_date_is_the_same() {
        let (mut listings, dir) = (Listings::default(), Ino(9));
        let date = |secs| Some(Time { secs, nanos: 0 });
        for _ in 0..2 {
            assert!(!listings.begin(dir, date(1)));
        }
        assert!(!listings.end(dir, date(1)));
        assert!(listings.begin(dir, date(2)) && !listings.end(dir, date(2)));
        assert!(listings.begin(dir, date(3)) && listings.end(dir, date(4)));
        assert!(listings.begin(dir, date(4)));
        assert!(!listings.begin(dir, date(5)) && listings.end(dir, date(5)));
    }

    #[test]
    fn a_doubt_lasts_until_a_late_drop() {
        let (mut listings, dir, begun) = (Listings::default(), Ino(9), Instant::now());
        listings.note(dir, false);
        assert!(!listings.are_kept && !listings.is_doubtful(dir));
        for lease in [true, false, true] {
            listings.note(dir, lease);
        }
        listings.dropped(dir, begun);
        assert!(listings.are_kept && listings.is_doubtful(dir));
        listings.dropped(dir, Instant::now() + UNBORN * 2);
        assert!(!listings.is_doubtful(dir));
    }
}
