//! Hears what the host changes in directories of the lower (inotify(7)).
//!
//! Invariant: a directory is watched before it is listed, if it can be.

use crate::following::News;
use dunix_ids::Ino;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use std::{
    collections::{BTreeSet, HashMap},
    mem::MaybeUninit,
    os::fd::{AsRawFd, OwnedFd},
    sync::{Mutex, MutexGuard, PoisonError},
};

/// The most watches, of which the machine's root has some thousands for each GiB of memory; and no more than a quarter of his.
const WATCHES_MAX: usize = 1 << 16;
/// Events that are read at a time: as many as the kernel keeps.
const EVENTS_MAX: usize = 1 << 14;

/// What may differ from the lower.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Suspect {
    Everything,
    /// The names of a directory.
    Directory(Ino),
    /// A name, and what is below it if that is another directory by now. `is_touched`: the host has done something to it.
    Entry {
        dir: Ino,
        name: Vec<u8>,
        is_touched: bool,
    },
}

pub(crate) struct Lookout {
    /// `None`: the host gives none.
    pub(crate) news: Option<News>,
    watches_max: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    watches: HashMap<Ino, i32>,
    /// The same by watch: the host may have one directory at several places.
    watched: BTreeSet<(i32, Ino)>,
    suspects: BTreeSet<Suspect>,
    rounds: u64,
    has_warned: bool,
}

impl Lookout {
    pub(crate) fn new() -> Lookout {
        let granted = std::fs::read_to_string("/proc/sys/fs/inotify/max_user_watches");
        let granted = granted.ok().and_then(|text| text.trim().parse().ok()).unwrap_or(usize::MAX);
        Lookout {
            news: News::of(inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)),
            watches_max: WATCHES_MAX.min(granted / 4),
            state: Mutex::default(),
        }
    }

    /// Watches what the lower has for a directory now, if anything. Says whether that very one was watched before.
    pub(crate) fn watch(&self, dir: Ino, opened: Option<&OwnedFd>) -> bool {
        let Some(News { events, .. }) = &self.news else { return false };
        let state = &mut *self.lock();
        let former = state.watches.remove(&dir).inspect(|former| {
            state.watched.remove(&(*former, dir));
        });
        let names = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE;
        let data = WatchFlags::MODIFY | WatchFlags::CLOSE_WRITE | WatchFlags::ATTRIB;
        let watch = opened.filter(|_| state.watches.len() < self.watches_max).and_then(|opened| {
            let path = format!("/proc/self/fd/{}", opened.as_raw_fd());
            inotify::add_watch(events, path, names | data | WatchFlags::EXCL_UNLINK).ok()
        });
        if let Some(watch) = watch {
            state.watches.insert(dir, watch);
            state.watched.insert((watch, dir));
        } else if opened.is_some() && !std::mem::replace(&mut state.has_warned, true) {
            tracing::warn!(
                watched = state.watches.len(),
                "changes in further directories of this machine will not show; raise fs.inotify.max_user_watches"
            );
        }
        if let Some(unused) = former.filter(|former| state.directories(*former).is_empty()) {
            // It has ended with its directory otherwise.
            let _ = inotify::remove_watch(events, unused);
        }
        watch.is_some() && watch == former
    }

    /// Has the tree learn something of the lower. Who has [taken](Lookout::take) an event meanwhile may have found nothing known that it is
    /// about, so that becomes a suspect then.
    pub(crate) fn learning<T>(
        &self,
        learn: impl FnOnce() -> T,
        what: impl FnOnce() -> Option<Suspect>,
    ) -> T {
        let rounds = self.lock().rounds;
        let learnt = learn();
        if self.lock().rounds != rounds {
            what().into_iter().for_each(|suspect| self.suspect(suspect));
        }
        learnt
    }

    pub(crate) fn suspect(&self, suspect: Suspect) {
        self.lock().suspects.insert(suspect);
        self.news.iter().for_each(|news| news.alarm.notify_one());
    }

    /// All since the last time. Does not wait.
    pub(crate) fn take(&self) -> BTreeSet<Suspect> {
        let Some(News { events, .. }) = &self.news else {
            return std::mem::take(&mut self.lock().suspects);
        };
        let (state, mut room) = (&mut *self.lock(), [MaybeUninit::uninit(); 4096]);
        let mut events = inotify::Reader::new(events, &mut room);
        for count in 0.. {
            if count > EVENTS_MAX && events.is_buffer_empty() {
                break;
            }
            let Ok(event) = events.next() else { break };
            state.note(&event);
        }
        state.rounds += u64::from(!state.suspects.is_empty());
        std::mem::take(&mut state.suspects)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn directories(&self, watch: i32) -> Vec<Ino> {
        let its = self.watched.range((watch, Ino(0))..=(watch, Ino(u64::MAX)));
        its.map(|(_, dir)| *dir).collect()
    }

    fn note(&mut self, event: &inotify::Event<'_>) {
        if event.events().contains(ReadFlags::QUEUE_OVERFLOW) {
            self.suspects.insert(Suspect::Everything);
        }
        for dir in self.directories(event.wd()) {
            if let Some(name) = event.file_name().map(|name| name.to_bytes().to_vec()) {
                self.suspects.insert(Suspect::Entry { dir, name, is_touched: true });
            } else if event.events().contains(ReadFlags::IGNORED) {
                self.watches.remove(&dir);
                self.watched.remove(&(event.wd(), dir));
            }
        }
    }
}
