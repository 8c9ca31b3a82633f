//! Listings that the kernel keeps by a lease, where a directory's time of change does not tell.
//!
//! From the first lease on a kernel keeps all listings of a mount; but it uses none before it has asked for its end.
//!
//! Invariant: one that has no lease, or that the kernel may have taken in after its recall, is dropped before that is answered.

use super::{Mount, UNBORN};
use dunix_fuse::Volume;
use dunix_ids::Ino;
use dunix_wire::files::Recall;
use std::{collections::HashMap, sync::Arc, time::Instant};

#[derive(Default)]
pub(crate) struct Listings {
    /// Whether any that is not dated has had a lease.
    pub(super) are_kept: bool,
    /// Those that are not to be used again, and when that was last found. Only of inodes that the kernel has.
    doubtful: HashMap<Ino, Instant>,
}

impl Listings {
    /// The kernel is about to get entries.
    fn note(&mut self, dir: Ino, lease: bool) {
        self.are_kept |= lease;
        if !lease {
            self.doubt(dir);
        }
    }

    pub(super) fn doubt(&mut self, dir: Ino) {
        if self.are_kept {
            self.refuse(dir);
        }
    }

    fn refuse(&mut self, dir: Ino) {
        self.doubtful.insert(dir, Instant::now());
    }

    pub(super) fn is_doubtful(&self, dir: Ino) -> bool {
        self.doubtful.contains_key(&dir)
    }

    pub(crate) fn forget(&mut self, dir: Ino) {
        self.doubtful.remove(&dir);
    }

    /// The doubt stays while another thread may be taking entries in.
    fn dropped(&mut self, dir: Ino, at: Instant) {
        if self.doubtful.get(&dir).is_some_and(|since| *since + UNBORN < at) {
            self.forget(dir);
        }
    }
}

impl Mount {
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
