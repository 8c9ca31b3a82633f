//! Files that were recalled lately, and how long the kernel surely takes them to be.
//!
//! A kernel ignores attributes if a recall or another answer has come since it asked, and the read or seek goes on with the size that it had.
//! Nobody learns of that. So a greater size of such a file is [told](dunix_fuse::Caches::lengthen) before the answer.
//!
//! Invariant: only to who [wants nothing else](dunix_fuse::Reply::is_for_size), for the rest of that answer is ignored then, the mode too.
//! Nor of a file that [was cut](Sizes::is_cut): only an answer that is taken makes one shorter.
//! Bounds: two entries for each inode that the kernel has.

use dunix_ids::Ino;
use dunix_wire::files::FileRequest;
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

/// The size that the kernel was last given of each file, and when.
#[derive(Default)]
pub(crate) struct Sizes(HashMap<Ino, (u64, Instant)>);

impl Sizes {
    pub(crate) fn note(&mut self, ino: Ino, bytes: u64, now: Instant) {
        self.0.insert(ino, (bytes, now));
    }

    /// The kernel takes a file to have at least so many bytes.
    pub(crate) fn note_reach(&mut self, ino: Ino, bytes: u64, now: Instant) {
        if let Some(last) = self.0.get_mut(&ino).filter(|last| last.0 < bytes) {
            *last = (bytes, now);
        }
    }

    /// Whether an answer has fewer bytes than the kernel had when it `asked`.
    pub(crate) fn is_cut(&self, ino: Ino, bytes: u64, asked: Instant) -> bool {
        self.0.get(&ino).is_some_and(|&(last, at)| bytes < last && at <= asked)
    }

    pub(crate) fn forget(&mut self, ino: Ino) {
        self.0.remove(&ino);
    }
}

/// The file that the kernel makes longer by itself if a request succeeds, and how long at most.
pub(crate) fn reach_of(request: &FileRequest, payload: &[u8]) -> Option<(Ino, u64)> {
    match *request {
        FileRequest::Write { ino, offset, .. } => {
            Some((ino, offset.saturating_add(payload.len() as u64)))
        }
        FileRequest::Fallocate { ino, offset, length, .. }
        | FileRequest::CopyRange { to: ino, to_offset: offset, length, .. } => {
            Some((ino, offset.saturating_add(length)))
        }
        _ => None,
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
