//! Recalls of names that wait for each other through the locks of two kernels.
//!
//! A change has more directories locked than it names: one that it moves or removes, and those of calls that wait for it. No node sees
//! the circle, only its signs: the recall's thread sleeps at one name, a change from before is unanswered, and no slow question explains
//! the lock. When they last, that thread is left to finish its directory, and another does the rest.

use super::Mount;
use crate::{host, lock};
use dunix_ids::Ino;
use dunix_wire::files::{FileRequest, Recall};
use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

const LOOK_EVERY: Duration = Duration::from_millis(50);
/// So many looks in a row must find the signs. They are counted, since time also passes while the daemon does not run.
const LOOKS_MAX: u32 = 10;

/// Why the kernel may hold locks of directories until it is answered.
#[derive(Clone, Copy, PartialEq)]
enum Cause {
    Change,
    Question(Ino),
}

/// Such requests, and when they came.
#[derive(Default)]
pub(super) struct Unanswered(Arc<Mutex<Vec<(Cause, Instant)>>>);

/// Keeps a request among the [`Unanswered`].
pub(super) struct Asked {
    among: Unanswered,
    entry: (Cause, Instant),
}

/// How far a thread has come with recalls.
#[derive(Default)]
pub(super) struct Progress {
    rest: VecDeque<Recall>,
    expiry: Option<Expiry>,
}

/// The kernel is being told of one name.
#[derive(Clone, Copy, PartialEq)]
struct Expiry {
    dir: Ino,
    thread: u32,
    since: Instant,
}

impl Mount {
    /// Makes the kernel forget; ends when it has, but for names that are caught in a circle.
    pub(crate) async fn forget(self: &Arc<Self>, mut recalls: Vec<Recall>) {
        loop {
            let progress = Arc::new(Mutex::new(Progress::default()));
            let (mount, shown) = (Arc::clone(self), Arc::clone(&progress));
            // It waits for pages that are locked until requests of this node are answered.
            let work =
                self.files.0.runtime.spawn_blocking(move || mount.carry_out(recalls, &shown));
            recalls = tokio::select! {
                _ = work => return,
                rest = self.take_rest_in_circle(&progress) => rest,
            };
        }
    }

    /// Blocks until the kernel has forgotten all that is not taken out of `progress` meanwhile.
    pub(super) fn carry_out(self: &Arc<Self>, recalls: Vec<Recall>, progress: &Mutex<Progress>) {
        self.begin_recall(&recalls);
        lock(progress).rest = recalls.into();
        for recall in std::iter::from_fn(|| lock(progress).rest.pop_front()) {
            self.forget_one(recall, progress);
        }
    }

    pub(super) fn expire_watched(&self, dir: Ino, names: &[Vec<u8>], progress: &Mutex<Progress>) {
        let thread = rustix::thread::gettid().as_raw_pid().cast_unsigned();
        for name in names {
            lock(progress).expiry = Some(Expiry { dir, thread, since: Instant::now() });
            self.expire(dir, std::slice::from_ref(name));
        }
        lock(progress).expiry = None;
    }

    /// Ends only if there is one.
    async fn take_rest_in_circle(&self, progress: &Mutex<Progress>) -> Vec<Recall> {
        let (mut suspect, mut looks) = (None, 0);
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            let mut progress = lock(progress);
            let stuck = progress.expiry.filter(|expiry| {
                self.unanswered.suggest_circle(expiry, Instant::now())
                    && host::is_blocked(expiry.thread)
            });
            looks = if stuck.is_some() && stuck == suspect { looks + 1 } else { 1 };
            suspect = stuck;
            if looks == LOOKS_MAX {
                return std::mem::take(&mut progress.rest).into();
            }
        }
    }
}

impl Unanswered {
    pub(super) fn note_change(&self) -> Asked {
        self.note(Cause::Change)
    }

    pub(super) fn note_question(&self, request: &FileRequest) -> Option<Asked> {
        match *request {
            FileRequest::Lookup { parent: ino, .. }
            | FileRequest::Readdir { ino, .. }
            | FileRequest::Setattr { ino, .. }
            | FileRequest::Fsync { ino, .. } => Some(self.note(Cause::Question(ino))),
            _ => None,
        }
    }

    fn note(&self, cause: Cause) -> Asked {
        let entry = (cause, Instant::now());
        lock(&self.0).push(entry);
        Asked { among: Unanswered(Arc::clone(&self.0)), entry }
    }

    /// Changes that begin after an expiry can be waited for: no circle is made of such alone.
    fn suggest_circle(&self, expiry: &Expiry, now: Instant) -> bool {
        let all = lock(&self.0);
        let first = |cause: Cause| all.iter().filter(|it| it.0 == cause).map(|it| it.1).min();
        first(Cause::Change).is_some_and(|at| at <= expiry.since)
            && first(Cause::Question(expiry.dir)).is_none_or(|at| now < at + LOOK_EVERY)
    }
}

impl Drop for Asked {
    fn drop(&mut self) {
        let mut all = lock(&self.among.0);
        if let Some(index) = all.iter().position(|entry| *entry == self.entry) {
            all.swap_remove(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slowness_is_no_circle() {
        let (unanswered, dir) = (Unanswered::default(), Ino(7));
        let suggest = |since: Instant| {
            unanswered
                .suggest_circle(&Expiry { dir, thread: 0, since }, Instant::now() + LOOK_EVERY)
        };
        let change = unanswered.note_change();
        let began = change.entry.1;
        assert!(!suggest(began - LOOK_EVERY), "the change came later");
        let question = unanswered.note(Cause::Question(dir));
        assert!(!suggest(began), "a question has the lock");
        drop(question);
        let _elsewhere = unanswered.note(Cause::Question(Ino(8)));
        assert!(suggest(began));
        drop(change);
        assert!(!suggest(began), "the change is answered");
    }
}
