//! A volume's node keeps all nodes in step with what its machine changes by itself.
//!
//! ```text
//!  news ─► the authority looks what has changed ─► nodes forget that ─► who watches it is told
//! ```

use crate::{Files, authority::HOST};
use dunix_ids::{Ino, NodeId};
use dunix_linux::cpu_clocks::thread_time;
use dunix_volume::Grant;
use dunix_wire::files::{Attr, Happening, Kind, Name, Recall, Time};
use rustix::fs::inotify::ReadFlags;
use std::{os::fd::OwnedFd, sync::Arc, time::Duration};
use tokio::{
    io::{Interest, unix::AsyncFd},
    sync::Notify,
};

/// The least time between two rounds: a log that the machine writes must not keep nodes busy.
const PAUSE: Duration = Duration::from_millis(100);
/// A pause is so many times the processor's time for the round before it, up to a limit: while events are lost each looks at everything.
const PAUSE_PER_WORK: u32 = 9;
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Tells when an authority has something to [follow](crate::authority::Serve::follow).
pub(crate) struct News {
    /// Is readable then.
    pub(crate) events: Arc<OwnedFd>,
    /// Rings for what no event tells, and at the authority's end.
    pub(crate) alarm: Arc<Notify>,
}

impl News {
    pub(crate) fn of(events: rustix::io::Result<OwnedFd>) -> Option<News> {
        let warn = |error| tracing::warn!(%error, "changes of files on this machine will not show");
        Some(News { events: Arc::new(events.map_err(warn).ok()?), alarm: Arc::default() })
    }
}

impl Drop for News {
    fn drop(&mut self) {
        self.alarm.notify_one();
    }
}

/// What an authority has found the machine to have changed.
#[derive(Default)]
pub(crate) struct Followed {
    /// What nodes are to forget.
    pub(crate) recalls: Vec<(NodeId, Recall)>,
    pub(crate) deeds: Vec<Deed>,
    /// What is to be recalled before it looks further.
    pub(crate) grant: Option<Grant>,
}

/// What the machine has done to a name.
pub(crate) struct Deed {
    pub(crate) at: (Ino, Name),
    /// Several may have become one, and their order is not known.
    pub(crate) events: ReadFlags,
    /// The regular file that has lost the name, if nodes know it.
    pub(crate) displaced: Option<Ino>,
}

impl Deed {
    /// What watchers are told, by what the name leads to now, and what the displaced file is if that still is. A rename is a name less and a file
    /// that is made and written.
    pub(crate) fn happenings(&self, now: Option<Attr>, displaced: Option<Attr>) -> Vec<Happening> {
        let has = |events| self.events.intersects(events);
        let is_new = has(ReadFlags::CREATE | ReadFlags::MOVED_TO);
        let was_there = has(ReadFlags::DELETE | ReadFlags::MOVED_FROM) && !is_new;
        let gone = match (self.displaced, now) {
            (Some(ino), _) => {
                let left = displaced.unwrap_or_else(|| gone_file(ino));
                Some(Happening::Removed(Attr { nlink: left.nlink.saturating_add(1), ..left }))
            }
            (None, None) if was_there && has(ReadFlags::ISDIR) => {
                Some(Happening::Left(Kind::Directory))
            }
            (None, None) if was_there => Some(Happening::Left(Kind::File)),
            (None, _) => None,
        };
        let Some(Attr { kind, .. }) = now else { return Vec::from_iter(gone) };
        let has_data = |event| kind == Kind::File && has(event | ReadFlags::MOVED_TO);
        let all = [
            gone,
            is_new.then_some(Happening::Made(kind)),
            has_data(ReadFlags::MODIFY).then_some(Happening::Written),
            has(ReadFlags::ATTRIB).then_some(Happening::Described),
            has_data(ReadFlags::CLOSE_WRITE).then_some(Happening::Closed),
        ];
        all.into_iter().flatten().collect()
    }
}

/// Stands for a file that is no more, in the instant in which a kernel reports its removal.
fn gone_file(ino: Ino) -> Attr {
    let never = Time::default();
    Attr {
        ino,
        kind: Kind::File,
        mode: 0,
        nlink: 0,
        uid: 0,
        gid: 0,
        rdev: 0,
        size: 0,
        blocks: 0,
        atime: never,
        mtime: never,
        ctime: never,
        xattrs: false,
    }
}

impl Files {
    /// On the volume's node, waits until all nodes see what its machine has changed so far.
    pub async fn catch_up(&self) {
        self.follow_round().await;
    }

    /// The same; returns the processor's time for finding out what has changed.
    async fn follow_round(&self) -> Duration {
        let Some(authority) = self.0.authority.clone() else { return Duration::ZERO };
        let (turn, files) = (self.hold_still().await, self.clone());
        // It is not given up half way.
        let followed = self.0.runtime.spawn(async move {
            let follow = || {
                let store = Arc::clone(&authority.store);
                files.0.runtime.spawn_blocking(move || timed(|| store.follow()))
            };
            let mut work = Duration::ZERO;
            while let Ok((Followed { recalls, mut deeds, grant }, spent)) = follow().await {
                work += spent;
                for &(_, recall) in &recalls {
                    // Who is alone with a file answers reads by himself.
                    let (Recall::Pages(ino) | Recall::Attr(ino)) = recall else { continue };
                    let Some(claim) = authority.claims().against(HOST, ino) else { continue };
                    files.recall_claim(claim).await;
                }
                files.recall(recalls).await;
                deeds.retain(|deed| files.0.watches.has_any([deed.at.0].into_iter()));
                if !deeds.is_empty() {
                    let (teller, store) = (files.clone(), Arc::clone(&authority.store));
                    let tell = move || deeds.iter().for_each(|it| teller.publish_deed(&*store, it));
                    // It ends with the runtime.
                    let _ = files.0.runtime.spawn_blocking(tell).await;
                }
                let Some(grant) = grant else { break };
                files.recall_directory(grant).await;
            }
            drop(turn);
            work
        });
        // It ends with the runtime.
        followed.await.unwrap_or_default()
    }

    /// Follows nothing while the result lives: what is [left](Files::left) must not count recalls as made that are not.
    pub async fn hold_still(&self) -> impl Send + use<> {
        Arc::clone(&self.0.following).lock_owned().await
    }

    /// Catches up whenever there is something, as long as anybody else has this. Once, when nodes that have waited for the tree go on.
    pub fn keep_up(&self) {
        let files = Arc::downgrade(&self.0);
        self.keep_up_by(move || files.upgrade().map(Files));
    }

    /// The same by whichever part this node has in the volume at the time.
    pub(crate) fn keep_up_by(&self, part: impl Fn() -> Option<Files> + Send + 'static) {
        let Some(news) = self.0.authority.as_ref().and_then(|it| it.store.news()) else { return };
        let (events, alarm) = (Arc::clone(&news.events), Arc::clone(&news.alarm));
        self.0.runtime.spawn(async move {
            // Not while it pauses, or each event would wake a thread.
            #[expect(
                deprecated,
                reason = "sound for an OwnedFd; the successor is an unsafe function"
            )]
            while let Ok(watched) = AsyncFd::with_interest(Arc::clone(&events), Interest::READABLE)
            {
                tokio::select! {
                    _ = watched.readable() => {}
                    () = alarm.notified() => {}
                }
                drop(watched);
                let work = match part() {
                    Some(files) => files.follow_round().await,
                    None => return,
                };
                tokio::time::sleep(pause_after(work)).await;
            }
            tracing::warn!("changes on this machine show only when a program is started from it");
        });
    }
}

fn pause_after(work: Duration) -> Duration {
    (work * PAUSE_PER_WORK).clamp(PAUSE, PAUSE_MAX)
}

/// Also returns the processor's time for it.
fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let before = thread_time();
    (work(), thread_time().saturating_sub(before))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deeds_are_told_by_what_has_come_of_them() {
        use Happening::{Closed, Left, Made, Removed, Written};
        let told = |events, displaced, now| {
            Deed { at: (Ino::ROOT, Name(b"f".to_vec())), events, displaced }.happenings(now, None)
        };
        let (old, new) = (Attr { nlink: 1, ..gone_file(Ino(7)) }, Some(gone_file(Ino(8))));
        assert_eq!(told(ReadFlags::MODIFY, None, new), [Written]);
        let saved = [Removed(old), Made(Kind::File), Written, Closed];
        assert_eq!(told(ReadFlags::MOVED_TO, Some(old.ino), new), saved);
        assert_eq!(told(ReadFlags::DELETE | ReadFlags::ISDIR, None, None), [Left(Kind::Directory)]);
        assert_eq!(
            told(ReadFlags::CREATE | ReadFlags::MODIFY | ReadFlags::MOVED_FROM, None, None),
            []
        );
    }

    #[test]
    fn work_lengthens_the_pause_and_waiting_does_not() {
        let pauses = [Duration::ZERO, PAUSE, PAUSE_MAX].map(pause_after);
        assert_eq!(pauses, [PAUSE, PAUSE * PAUSE_PER_WORK, PAUSE_MAX]);
        assert!(timed(|| std::thread::sleep(PAUSE)).1 < PAUSE);
    }
}
