//! A file that is open for writing here, and whether this node has it to itself.
//!
//! ```text
//!  Shared ──used again, and its pause is over──► Claimed ──granted──► Own ◄── made for reading and writing
//!     ▲                                             │                  │
//!     └───────── refused, recalled, mapped, or the handle is closed ───┘
//! ```
//!
//! Invariant: a grant that a recall has overtaken does not count.

use std::time::{Duration, Instant};

/// How long a file is not claimed again that others have wanted; twice as long each time, so that it does not go to and fro.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// A claim that has lasted so long was worth its recall: the next pause is the shortest again.
const WORTH_FROM: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct OpenFile {
    /// The opens for writing.
    pub(super) handles: Vec<u64>,
    /// Whose it is, as the authority has said last.
    pub(super) owner: Option<u32>,
    /// It is read, too: past the kernel's pages, or by pages that each write takes.
    pub(super) is_read: bool,
    /// It is mapped for writing: the kernel's pages are the truth.
    pub(super) is_mapped: bool,
    /// The authority has made a write. The first one may have to copy the whole file, which may fail, or take long.
    pub(super) is_copied: bool,
    /// The kernel may have pages of it, by another open.
    pub(super) has_pages: bool,
    /// An append has shown that the kernel knows where it ends, since this node has got it.
    pub(super) is_end_known: bool,
    /// The tick at which its data may have changed last.
    pub(super) changed: u64,
    standing: Standing,
    pause: Duration,
    /// When it may be claimed; `None`: it was not used yet, and one use is not worth it.
    claim_from: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Standing {
    #[default]
    Shared,
    /// By a handle, at a tick.
    Claimed(u64, u64),
    /// By a handle, since then.
    Own(u64, Instant),
}

impl OpenFile {
    /// One that was granted when it was made.
    pub(super) fn own(handle: u64, owner: u32) -> OpenFile {
        OpenFile {
            standing: Standing::Own(handle, Instant::now()),
            owner: Some(owner),
            ..OpenFile::default()
        }
    }

    pub(super) fn is_own(&self) -> bool {
        matches!(self.standing, Standing::Own(..))
    }

    /// The handle by which this node has it, or may be about to hear so.
    pub(super) fn claimed_by(&self) -> Option<u64> {
        match self.standing {
            Standing::Shared => None,
            Standing::Claimed(handle, _) | Standing::Own(handle, _) => Some(handle),
        }
    }

    /// It is read or written at the authority. Returns the handle by which it is to be claimed now.
    pub(super) fn try_claim(&mut self, tick: u64) -> Option<u64> {
        let now = Instant::now();
        let is_due = *self.claim_from.get_or_insert(now) < now;
        if !is_due || self.is_mapped || self.standing != Standing::Shared {
            return None;
        }
        let handle = *self.handles.first()?;
        self.standing = Standing::Claimed(handle, tick);
        Some(handle)
    }

    /// The claim of this tick is answered.
    pub(super) fn answered(&mut self, tick: u64, is_granted: bool) {
        match self.standing {
            Standing::Claimed(handle, at) if at == tick && is_granted => {
                self.standing = Standing::Own(handle, Instant::now());
            }
            Standing::Claimed(_, at) if at == tick => self.give_up(),
            _ => {}
        }
    }

    /// A claim that has no answer yet does not count, whatever that will be.
    pub(super) fn withdraw(&mut self) {
        if matches!(self.standing, Standing::Claimed(..)) {
            self.give_up();
        }
    }

    /// It is everybody's, and stays so for a while.
    pub(super) fn give_up(&mut self) {
        let now = Instant::now();
        self.pause = match std::mem::take(&mut self.standing) {
            Standing::Own(_, since) if now >= since + WORTH_FROM => PAUSE_MIN,
            _ => (self.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX),
        };
        self.claim_from = Some(now + self.pause);
    }

    pub(super) fn close(&mut self, handle: u64) {
        self.handles.retain(|open| *open != handle);
        if self.claimed_by() == Some(handle) {
            self.standing = Standing::Shared;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_only_while_claims_are_brief() {
        let mut file = OpenFile::default();
        let pauses = [0, 0, 0, 1, 1, 0].map(|times| {
            file.standing =
                Standing::Own(1, Instant::now() + PAUSE_MAX - times * (PAUSE_MAX + WORTH_FROM));
            file.give_up();
            file.pause.as_millis()
        });
        assert_eq!(pauses, [20, 40, 80, 20, 20, 40]);
    }
}
