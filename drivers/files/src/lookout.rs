//! Hears what the host changes in directories of the lower (inotify(7)).
//!
//! Invariants: a directory is watched before it is listed, if it can be; no event is read under the lock, which look-ups need.

use crate::{following::News, lock};
use dunix_ids::Ino;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use std::{
    collections::{BTreeSet, HashMap},
    mem::MaybeUninit,
    os::fd::{AsRawFd, OwnedFd},
    sync::{Mutex, MutexGuard},
};

/// The most watches, of which the machine's root has some thousands for each GiB of memory; and no more than a quarter of his.
const WATCHES_MAX: usize = 1 << 16;
/// What is read at a time: as many events as the kernel keeps by default, with the longest names. The rest is for the next time.
const READ_BYTES_MAX: usize = (16 + 256) << 14;

/// What may differ from the lower.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Suspect {
    Everything,
    /// The names of a directory.
    Directory(Ino),
    /// A name, and what is below it if that is another directory by now. `events`: the [`ReadFlags`] of what the host has done to it.
    Entry {
        dir: Ino,
        name: Vec<u8>,
        events: u32,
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

/// What events tell, by watch.
#[derive(Default)]
struct Heard {
    names: HashMap<(i32, Vec<u8>), u32>,
    ended: Vec<i32>,
    has_gaps: bool,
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
        let mut heard = Heard::default();
        read_waiting(events, |event| heard.note(event));
        let state = &mut *self.lock();
        state.note(heard);
        state.rounds += u64::from(!state.suspects.is_empty());
        std::mem::take(&mut state.suspects)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

impl State {
    fn directories(&self, watch: i32) -> Vec<Ino> {
        let its = self.watched.range((watch, Ino(0))..=(watch, Ino(u64::MAX)));
        its.map(|(_, dir)| *dir).collect()
    }

    fn note(&mut self, heard: Heard) {
        if heard.has_gaps {
            self.suspects.insert(Suspect::Everything);
        }
        for ((watch, name), events) in heard.names {
            for dir in self.directories(watch) {
                self.suspects.insert(Suspect::Entry { dir, name: name.clone(), events });
            }
        }
        for watch in heard.ended {
            for dir in self.directories(watch) {
                self.watches.remove(&dir);
                self.watched.remove(&(watch, dir));
            }
        }
    }
}

impl Heard {
    fn note(&mut self, event: &inotify::Event<'_>) {
        self.has_gaps |= event.events().contains(ReadFlags::QUEUE_OVERFLOW);
        if let Some(name) = event.file_name() {
            *self.names.entry((event.wd(), name.to_bytes().to_vec())).or_default() |=
                event.events().bits();
        } else if event.events().contains(ReadFlags::IGNORED) {
            self.ended.push(event.wd());
        }
    }
}

/// Reads the events that wait now, by one call. Who writes without pause has another for each that is read; unread, they merge.
fn read_waiting(events: &OwnedFd, mut each: impl FnMut(&inotify::Event<'_>)) {
    let waiting = rustix::io::ioctl_fionread(events).ok().and_then(|it| usize::try_from(it).ok());
    let bytes = waiting.unwrap_or(usize::MAX).min(READ_BYTES_MAX);
    // The reader skips what is not aligned.
    let mut room = vec![MaybeUninit::<u8>::uninit(); bytes + align_of::<u32>()];
    let mut reader = inotify::Reader::new(events, &mut room);
    while let Ok(event) = reader.next() {
        each(&event);
        if reader.is_buffer_empty() {
            break;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{fs::File, io::Write};

    #[test]
    fn all_that_waits_is_read_and_no_writer_is_chased() {
        let (folder, lookout) = (tempfile::tempdir().unwrap(), Lookout::new());
        let mut logs = ["a", "b"].map(|name| File::create(folder.path().join(name)).unwrap());
        lookout.watch(Ino(1), Some(&OwnedFd::from(File::open(folder.path()).unwrap())));
        for turn in 0..1000_usize {
            logs[turn % 2].write_all(b"x").unwrap();
        }
        let mut count = 0;
        read_waiting(&lookout.news.as_ref().unwrap().events, |_| {
            count += 1;
            assert!(count <= 1000);
            logs[0].write_all(b"x").unwrap();
        });
        assert_eq!(count, 1000);
        let later =
            Suspect::Entry { dir: Ino(1), name: b"a".to_vec(), events: ReadFlags::MODIFY.bits() };
        assert_eq!(lookout.take(), BTreeSet::from([later]));
        assert!(lookout.take().is_empty());
    }
}
