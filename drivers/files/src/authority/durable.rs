//! A tree that answers nothing before its disk has it, so that a loss of power takes no more than a crash does.
//!
//! ```text
//!  changes ─► objects are written, records held back ─► one sync for all who wait: the objects, then the records ─► answers
//! ```
//!
//! Owns: which objects the disk may lack, and whose turn it is to sync. Invariant: a record is written when the data of all earlier changes
//! are on disk, for it says that those need not be made again.

use super::Authority;
use crate::{Files, journal::Journal, lock};
use dunix_ids::Ino;
use dunix_wire::files::Errno;
use std::{
    collections::BTreeMap,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

/// What a tree with [`Durability::OnAnswer`](super::Durability::OnAnswer) has more.
#[derive(Default)]
pub(super) struct Durable {
    unsynced: Mutex<BTreeMap<Ino, Changes>>,
    /// How many syncs were begun for answers.
    syncs: AtomicU64,
    /// Held during each of those.
    turn: tokio::sync::Mutex<()>,
}

/// Of one object, since it was on disk.
#[derive(Clone, Copy, Default)]
struct Changes {
    begun: u64,
    ended: u64,
}

/// A change of an object, until it is made. Others may see it before.
pub(super) struct Changing<'a>(&'a Durable, Ino);

impl Drop for Changing<'_> {
    fn drop(&mut self) {
        lock(&self.0.unsynced).entry(self.1).or_default().ended += 1;
    }
}

impl Durable {
    fn change(&self, ino: Ino) -> Changing<'_> {
        lock(&self.unsynced).entry(ino).or_default().begun += 1;
        Changing(self, ino)
    }

    /// Has `flush` put all changed objects on disk. One caller at a time.
    fn sync(&self, flush: impl FnOnce(&[Ino])) {
        let before = lock(&self.unsynced).clone();
        flush(&before.keys().copied().collect::<Vec<Ino>>());
        let is_synced = |ino: &Ino, now: &Changes| {
            before.get(ino).is_some_and(|before| before.ended == now.begun)
        };
        lock(&self.unsynced).retain(|ino, now| !is_synced(ino, now));
    }
}

impl Authority {
    /// Is held while the data or times of an object are changed.
    pub(super) fn changing(&self, ino: Ino) -> Option<Changing<'_>> {
        self.durable.as_ref().map(|durable| durable.change(ino))
    }

    /// Whether an answer of now may show what it has to have on disk, and has not.
    pub(crate) fn is_ahead_of_disk(&self) -> bool {
        self.durable.as_ref().is_some_and(|durable| {
            !lock(&durable.unsynced).is_empty()
                || self.journal.as_ref().is_some_and(Journal::is_ahead_of_disk)
        })
    }

    /// Waits until it is not [ahead of its disk](Authority::is_ahead_of_disk) by anything that was done so far.
    ///
    /// If the disk fails the process [ends](give_up).
    pub(super) fn make_durable(&self) {
        if self.durable.is_some()
            && let Err(errno) = self.sync()
        {
            give_up(errno);
        }
    }

    /// Has the objects on disk that are to be there before the journal.
    pub(super) fn sync_data(&self, successors: &[Ino]) {
        let Some(durable) = &self.durable else {
            self.objects.flush(successors);
            return;
        };
        durable.sync(|changed| match self.objects.flush(changed) {
            // The next life would have no more room, and nobody could make any.
            None | Some(Errno::ENOSPC | Errno::EDQUOT) => {}
            Some(errno) => give_up(errno),
        });
    }
}

/// The kernel has forgotten what it could not write, so nothing can be answered any more. The next life is asked again.
fn give_up(errno: Errno) -> ! {
    tracing::error!(?errno, "the disk of a durable tree has failed");
    std::process::abort();
}

impl Files {
    /// As [`Authority::make_durable`]. Those who come during one sync share the next.
    pub(crate) async fn await_disk(&self) {
        let tree = self.tree().filter(|tree| tree.is_ahead_of_disk());
        let Some(durable) = tree.and_then(|tree| tree.durable.as_ref()) else { return };
        let begun = durable.syncs.load(Ordering::SeqCst);
        let _turn = durable.turn.lock().await;
        if durable.syncs.load(Ordering::SeqCst) == begun {
            durable.syncs.store(begun + 1, Ordering::SeqCst);
            let files = self.clone();
            if self.at_store(move || files.tree().map(Authority::make_durable)).await.is_err() {
                // The runtime ends.
                std::future::pending().await
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_changed_during_a_sync_is_synced_again() {
        let durable = Durable::default();
        let synced = |meanwhile: &mut dyn FnMut()| {
            let mut files = Vec::new();
            durable.sync(|some| {
                files.extend(some.iter().map(|ino| ino.0));
                meanwhile();
            });
            files
        };
        drop([1, 2].map(|ino| durable.change(Ino(ino))));
        let mut at_work = Some(durable.change(Ino(3)));
        assert_eq!(synced(&mut || drop((durable.change(Ino(2)), at_work.take()))), [1, 2, 3]);
        assert_eq!(synced(&mut || ()), [2, 3]);
        assert_eq!(synced(&mut || ()), []);
    }
}
