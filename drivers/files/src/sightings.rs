//! What the numbers stand for that this node's kernel has of a directory, kept for its [next authority](crate::succession).
//!
//! Invariant: no sighting is dropped while the kernel has its number, or may be about to get it.

use dunix_ids::Ino;
use dunix_wire::files::{
    FileAnswer, FileReply, FileRequest, Heritage, Name, SIGHTINGS_MAX, Sighting,
};
use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
    time::{Duration, Instant},
};

/// Longer than an answer is kept that was fetched on a guess.
const PASSED_ON_WITHIN: Duration = Duration::from_secs(5);
/// With fewer than these nothing is swept.
const SWEEP_MIN: usize = 4096;

#[derive(Default)]
pub(crate) struct Sightings {
    files: BTreeMap<Ino, Seen>,
    /// The fewest that there were since the last sweep.
    left: usize,
    last_handle: u64,
}

struct Seen {
    sighting: Sighting,
    heard: Instant,
    /// When the last write was answered, unless it has been synced.
    written: Option<Instant>,
}

impl Sightings {
    /// Takes the sightings out of an answer. Returns whether it is time for a [sweep](Sightings::sweep).
    pub(crate) fn hear(&mut self, answer: &mut FileAnswer) -> bool {
        let handles = answer.result.iter().flat_map(FileReply::handles);
        self.last_handle = handles.fold(self.last_handle, u64::max);
        for sighting in answer.seen.drain(..) {
            let written = self.files.get(&sighting.ino).and_then(|seen| seen.written);
            self.files.insert(sighting.ino, Seen { sighting, heard: Instant::now(), written });
        }
        self.files.len() > SWEEP_MIN.max(2 * self.left)
    }

    /// The authority has done what it was asked for at that time.
    pub(crate) fn note_done(&mut self, request: &FileRequest, asked: Instant) {
        match *request {
            FileRequest::Write { ino, .. } | FileRequest::CopyRange { to: ino, .. } => {
                self.files.entry(ino).and_modify(|seen| seen.written = Some(Instant::now()));
            }
            FileRequest::Fsync { ino, .. } => {
                self.files
                    .entry(ino)
                    .and_modify(|seen| seen.written = seen.written.filter(|at| *at > asked));
            }
            _ => {}
        }
    }

    /// Returns the files whose data may be in the memory of the authority's machine only, each once.
    pub(crate) fn take_unsynced(&mut self) -> Vec<Ino> {
        self.files.iter_mut().filter_map(|(ino, seen)| seen.written.take().map(|_| *ino)).collect()
    }

    /// The kernel has given a number back. One that it may be about to get again is left to a sweep.
    pub(crate) fn note_evicted(&mut self, ino: Ino) {
        if self.files.get(&ino).is_some_and(|seen| seen.heard.elapsed() >= PASSED_ON_WITHIN) {
            self.files.remove(&ino);
            self.left = self.left.min(self.files.len());
        }
    }

    /// Drops those of which the kernel knows nothing.
    pub(crate) fn sweep(&mut self, knows: impl Fn(Ino) -> bool) {
        self.files.retain(|ino, seen| knows(*ino) || seen.heard.elapsed() < PASSED_ON_WITHIN);
        self.left = self.files.len();
    }

    /// The file that was last heard to have a name. Goes through all.
    pub(crate) fn named(&self, dir: Ino, name: &Name) -> Option<Ino> {
        let wanted = Some((dir, name.clone()));
        let all = self.files.values().filter(|seen| seen.sighting.name == wanted);
        all.max_by_key(|seen| seen.heard).map(|seen| seen.sighting.ino)
    }

    /// The next ones after a number.
    pub(crate) fn after(&self, ino: Ino) -> Heritage {
        let next = self.files.range((Excluded(ino), Unbounded)).take(SIGHTINGS_MAX);
        let files = next.map(|(_, seen)| seen.sighting.clone()).collect();
        Heritage { files, last_handle: self.last_handle }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunix_wire::files::{Kind, Time};

    #[test]
    fn a_sighting_goes_with_its_inode_unless_it_is_new() {
        let mut sightings = Sightings::default();
        let (now, kind, at) = (Instant::now(), Kind::File, Time::default());
        for (ino, heard) in [(Ino(7), now - PASSED_ON_WITHIN), (Ino(8), now + PASSED_ON_WITHIN)] {
            let sighting = Sighting { ino, kind, at_host: ino.0, birth: 0, name: None, at };
            sightings.files.insert(ino, Seen { sighting, heard, written: None });
            sightings.note_evicted(ino);
        }
        assert_eq!(sightings.files.into_keys().collect::<Vec<_>>(), [Ino(8)]);
    }
}
