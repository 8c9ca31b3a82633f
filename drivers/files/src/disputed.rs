//! Files that were recalled lately, and how long the kernel surely takes them to be.
//!
//! A kernel ignores attributes if a recall or another answer has come since it asked, and the read or seek goes on with the size that it had.
//! Nobody learns of that. So a greater size of such a file is [told](dunix_fuse::Caches::lengthen) before the answer.
//!
//! Invariant: only to who [wants nothing else](dunix_fuse::Reply::is_for_size), for the rest of that answer is ignored then, the mode too.
//! Bounds: one entry for each inode that the kernel has.

use dunix_ids::Ino;
use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

/// An answer so long after the last recall ends a dispute.
const QUIET_AFTER: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Disputed(HashMap<Ino, Dispute>);

struct Dispute {
    recalled: Instant,
    bytes_min: u64,
}

impl Disputed {
    /// A file is recalled that was lent with so many bytes.
    pub(crate) fn note_recall(&mut self, ino: Ino, bytes: u64, now: Instant) {
        self.0.entry(ino).or_insert(Dispute { recalled: now, bytes_min: bytes }).recalled = now;
    }

    /// Whether the kernel has to be told a size.
    pub(crate) fn has_grown(&self, ino: Ino, bytes: u64) -> bool {
        self.0.get(&ino).is_some_and(|dispute| bytes > dispute.bytes_min)
    }

    pub(crate) fn note_told(&mut self, ino: Ino, bytes: u64) {
        self.0.entry(ino).and_modify(|dispute| dispute.bytes_min = bytes);
    }

    /// The kernel gets a size that it may take or not.
    pub(crate) fn note_answer(&mut self, ino: Ino, bytes: u64, now: Instant) {
        let Some(dispute) = self.0.get_mut(&ino) else { return };
        dispute.bytes_min = dispute.bytes_min.min(bytes);
        if now >= dispute.recalled + QUIET_AFTER {
            self.end(ino);
        }
    }

    pub(crate) fn end(&mut self, ino: Ino) {
        self.0.remove(&ino);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_is_told_once_and_only_during_a_dispute() {
        let (mut disputed, ino, now) = (Disputed::default(), Ino(9), Instant::now());
        assert!(!disputed.has_grown(ino, 6));
        disputed.note_recall(ino, 5, now);
        disputed.note_answer(ino, 6, now);
        disputed.note_recall(ino, 6, now);
        assert_eq!([5, 6].map(|bytes| disputed.has_grown(ino, bytes)), [false, true]);
        disputed.note_told(ino, 6);
        assert!(!disputed.has_grown(ino, 6));
        disputed.note_answer(ino, 0, now);
        assert!(disputed.has_grown(ino, 6), "it was cut");
        disputed.note_answer(ino, 0, now + QUIET_AFTER);
        assert!(!disputed.has_grown(ino, 6));
    }
}
