//! Has the kernel of this node report to those who watch files (inotify(7), fanotify(7)) what other nodes did to them.
//!
//! The kernel reports what is done by way of it. So a thread does the same once more, and its requests are answered here as if
//! it had an effect:
//!
//! ```text
//!  News: "f" was made in "d" ─► thread: mknod d/f ─► kernel: is there an f? ─► told: no
//!                                                     kernel: make it       ─► told of a stand-in ─► IN_CREATE
//! ```
//! The kernel keeps no name that this thread is told. But it takes sizes, and drops what mappings have stored beyond them: so a file that is made is a
//! stand-in, an open one that is removed is described as it is now, and no end of a mapped one is told while its dates are set.
//!
//! The thread has no descriptors of this process, so that these are closed, and the
//! kernel answers it, when the process is killed; what needs some is done by another thread, which hands it the news one by one.

use crate::{
    Files,
    held::{Held, Noted},
    lock,
    mount::Mount,
    outbox::spots,
    watches::SWEEP_AFTER,
};
use dunix_fuse::Instead;
use dunix_ids::Ino;
use dunix_linux::shortage::{numbers_in, or_nothing};
use dunix_wire::files::{
    Attr, Errno, FileNotice, FileReply, FileRequest, Happening, Kind, Lease, Name, News, Spot,
};
use rustix::{
    fd::{AsFd, OwnedFd},
    fs::{
        AtFlags, CWD, FileType, Mode, OFlags, ResolveFlags, StatxFlags, Timespec, Timestamps,
        UTIME_NOW, UTIME_OMIT, makedev,
    },
};
use std::{
    collections::BTreeSet,
    ffi::OsStr,
    io,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, Weak,
        atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering},
        mpsc::{Receiver, SyncSender, TrySendError, sync_channel},
    },
    time::{Duration, Instant},
};

/// So many news wait at most; the kernel, too, forgets those that nobody reads (`max_queued_events`).
const NEWS_MAX: usize = 16384;
/// From so many on the authority is told that this node is [behind](FileNotice::Behind).
const BEHIND_FROM: usize = NEWS_MAX / 8;
/// It is told again with each so many that come.
const BEHIND_EVERY: usize = 16;
/// What changes wait for each further one that waits here, in microseconds: 57 ms at most.
const PAUSE_MICROS: usize = 4;
/// How often it is looked whether anybody here still watches anything.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// How often threads that did not start are tried again at most; news are dropped meanwhile.
const START_EVERY: Duration = Duration::from_secs(1);
/// So often news follow a folder that is renamed again and again; then they are dropped.
const PATHS_MAX: usize = 8;
/// So often news are tried by one path: who looks for their name at that moment has the kernel remember that it is absent.
const ATTEMPTS_MAX: usize = 2;

/// Makes the calling thread see names as guests do, and use no descriptors of others; returns where the volume lies, and its `st_dev`.
pub(crate) type Viewpoint = Arc<dyn Fn() -> io::Result<(PathBuf, u64)> + Send + Sync>;

/// The thread that does again what others did.
#[derive(Default)]
pub(crate) struct Reporter {
    /// Its number; 0 if there is none.
    thread: AtomicU32,
    /// What it reports now.
    now: Mutex<Option<News>>,
    /// Whether the kernel has asked for the name that this is about.
    is_looked_up: AtomicBool,
    /// Whether news were ever dropped, which is said once.
    has_dropped: AtomicBool,
    /// How many news have come.
    heard: AtomicUsize,
    /// Each of those that wait has it, too.
    waiting: Arc<()>,
    /// With when its threads were started.
    queue: Mutex<Option<(SyncSender<Queued>, Instant)>>,
    /// Held while something is reported.
    turn: Mutex<()>,
    watched: Mutex<Watched>,
}

/// What waits for its turn.
enum Queued {
    News {
        news: Box<News>,
        _waiting: Arc<()>,
    },
    /// To be done when all before it is reported.
    Then(Box<dyn FnOnce() + Send>),
}

/// What the authority knows to be watched here.
#[derive(Default)]
struct Watched {
    directories: BTreeSet<Ino>,
    /// How many are new since it was asked which are still there.
    added: usize,
    /// How often it was told.
    told: u64,
    /// When it was looked whether anybody here watches anything.
    looked: Option<Instant>,
}

impl Files {
    /// Has guests hear of changes by other nodes that they watch for. `viewpoint` makes the calling thread see names as guests do, with
    /// a table of descriptors of its own, and returns where this volume lies and its `st_dev` at this node. Once.
    pub fn set_viewpoint(
        &self,
        viewpoint: impl Fn() -> io::Result<(PathBuf, u64)> + Send + Sync + 'static,
    ) {
        let _ = self.0.viewpoint.set(Arc::new(viewpoint));
    }

    /// Something that processes of this node may watch was done by another.
    pub(crate) fn hear(&self, news: News) {
        let (Some(mount), Some(viewpoint)) = (self.mounted(), self.0.viewpoint.get()) else {
            return;
        };
        self.end_watches(&mount);
        if let Some(micros) = mount.reporter.count_news() {
            self.tell_authority(&FileNotice::Behind(micros));
        }
        let queued =
            Queued::News { news: Box::new(news), _waiting: mount.reporter.waiting.clone() };
        mount.reporter.enqueue(Instant::now(), queued, |news| {
            let (mount, viewpoint) = (Arc::downgrade(&mount), viewpoint.clone());
            let run = move || {
                if let Err(error) = report_all(&mount, &viewpoint, &news) {
                    tracing::warn!(%error, "who watches files does not hear of other nodes");
                }
            };
            // Without a thread the news are not received, and dropped. The caller may be an escort.
            self.0.runtime.spawn(async { drop(thread("news").spawn(run)) });
        });
    }
}

impl Files {
    /// Says so, now and then, if nobody here watches anything any more.
    fn end_watches(&self, mount: &Arc<Mount>) {
        let watched = &mut *mount.reporter.watched();
        if watched.looked.is_some_and(|looked| looked.elapsed() < LOOK_EVERY) {
            return;
        }
        watched.looked = Some(Instant::now());
        let (files, mount, told) = (self.clone(), Arc::clone(mount), watched.told);
        self.0.runtime.spawn_blocking(move || {
            if is_anything_watched().unwrap_or(true) {
                return;
            }
            // Who watches something from now on tells the authority after this.
            let watched = &mut *mount.reporter.watched();
            if watched.told == told {
                watched.directories.clear();
                files.tell_authority(&FileNotice::Unwatch);
            }
        });
    }
}

impl Reporter {
    fn now(&self) -> MutexGuard<'_, Option<News>> {
        lock(&self.now)
    }

    /// While it is held nothing is reported.
    pub(crate) fn turn(&self) -> MutexGuard<'_, ()> {
        lock(&self.turn)
    }

    fn watched(&self) -> MutexGuard<'_, Watched> {
        lock(&self.watched)
    }

    fn queue(&self) -> MutexGuard<'_, Option<(SyncSender<Queued>, Instant)>> {
        lock(&self.queue)
    }

    /// One more has come. Returns how many microseconds changes are to wait, if it is time to say so.
    fn count_news(&self) -> Option<u16> {
        let is_due = self.heard.fetch_add(1, Ordering::Relaxed).is_multiple_of(BEHIND_EVERY);
        let beyond = Arc::strong_count(&self.waiting).checked_sub(BEHIND_FROM)?;
        is_due.then(|| u16::try_from(beyond * PAUSE_MICROS).unwrap_or(u16::MAX))
    }

    /// Has something wait for its turn. `start` is given a new queue if nobody receives from the last.
    fn enqueue(&self, now: Instant, mut queued: Queued, start: impl FnOnce(Receiver<Queued>)) {
        let mut queue = self.queue();
        if let Some((sender, started)) = &*queue {
            queued = match sender.try_send(queued) {
                Ok(()) => return,
                Err(TrySendError::Disconnected(queued)) if now >= *started + START_EVERY => queued,
                Err(_) => {
                    if !self.has_dropped.swap(true, Ordering::Relaxed) {
                        tracing::warn!("too much happens: who watches files misses some of it");
                    }
                    return;
                }
            };
        }
        let (sender, receiver) = sync_channel(NEWS_MAX);
        // It is empty, and its receiver is here.
        let _ = sender.try_send(queued);
        *queue = Some((sender, now));
        start(receiver);
    }

    /// The authority is about to be told of a directory; `None`: it never has to be again. Returns whether it is time to ask which are still there.
    pub(crate) fn note_watch(&self, dir: Option<Ino>) -> bool {
        let watched = &mut *self.watched();
        watched.told += 1;
        watched.added += usize::from(dir.is_some_and(|dir| watched.directories.insert(dir)));
        let is_due = watched.added >= SWEEP_AFTER.max(watched.directories.len() / 2);
        if is_due {
            watched.added = 0;
        }
        is_due
    }

    /// Forgets what is no directory, or no more, by the answer to a question for its attributes.
    pub(crate) fn forget_if_gone(&self, dir: Ino, answer: &Result<FileReply, Errno>) {
        let is_gone = match answer {
            Ok(FileReply::Attr(attr, _)) => attr.kind != Kind::Directory || attr.nlink == 0,
            other => matches!(other, Err(Errno::ESTALE)),
        };
        if is_gone {
            self.watched().directories.remove(&dir);
        }
    }

    /// Does something when all is reported that this node has heard of; at once if that is too much.
    pub(crate) fn when_reported(&self, then: impl FnOnce() + Send + 'static) {
        let queue = self.queue().clone();
        let Some((queue, _)) = queue else { return then() };
        if let Err(
            TrySendError::Full(Queued::Then(then)) | TrySendError::Disconnected(Queued::Then(then)),
        ) = queue.try_send(Queued::Then(Box::new(then)))
        {
            then();
        }
    }

    /// What the authority has been told of, and may have forgotten.
    pub(crate) fn directories(&self) -> Vec<Ino> {
        self.watched().directories.iter().copied().collect()
    }

    pub(crate) fn is_thread(&self, thread: u32) -> bool {
        thread != 0 && thread == self.thread.load(Ordering::Relaxed)
    }

    /// What this thread of the host is told; `None`: what everybody is.
    pub(crate) fn answer(
        &self,
        thread: u32,
        request: &FileRequest,
        mount: &Mount,
    ) -> Option<Instead> {
        if !self.is_thread(thread) {
            return None;
        }
        let now = self.now();
        let News { at, what } = now.as_ref()?;
        let is = |spot: &Spot, dir: &Ino, name: &Name| spot.dir == *dir && spot.name == *name;
        let entry = |attr| former_entry(&mut mount.held(), attr);
        let absent = || Instead::Answer(Ok(FileReply::Absent { lease: false }));
        let real = |spot: &Spot| FileRequest::Lookup { parent: spot.dir, name: spot.name.clone() };
        if matches!(request, FileRequest::Lookup { parent, name } if is(at, parent, name)) {
            self.is_looked_up.store(true, Ordering::Release);
        }
        Some(match (request, what) {
            (FileRequest::Lookup { parent, name }, what) if is(at, parent, name) => match what {
                Happening::Made(_) => absent(),
                Happening::Removed(attr) => entry(*attr),
                Happening::Moved(to, kind, _) => Instead::Found(*kind, real(to)),
                Happening::Left(kind) => Instead::StandIn(*kind),
                Happening::Written | Happening::Closed => Instead::StandInIfGone,
                Happening::Described => return None,
            },
            (FileRequest::Lookup { parent, name }, Happening::Moved(to, _, replaced))
                if is(to, parent, name) =>
            {
                replaced.map_or_else(absent, entry)
            }
            (FileRequest::Mknod { mode, .. }, _) => {
                Instead::StandIn(Kind::of_mode(*mode).unwrap_or(Kind::File))
            }
            (FileRequest::Symlink { .. }, _) => Instead::StandIn(Kind::Symlink),
            (FileRequest::Mkdir { .. }, _) => Instead::Found(Kind::Directory, real(at)),
            (
                FileRequest::Unlink { .. } | FileRequest::Rmdir { .. } | FileRequest::Rename { .. },
                _,
            ) => {
                // Else the kernel is about to take the name from what has got it since. `ESTALE` has it ask, and try once more.
                let is_meant = self.is_looked_up.load(Ordering::Acquire);
                Instead::Answer(if is_meant { Ok(FileReply::Done) } else { Err(Errno::ESTALE) })
            }
            (FileRequest::Setattr { ino, .. }, _) => {
                mount.held().dating = Some((*ino, thread));
                Instead::Ask(FileRequest::Getattr { ino: *ino })
            }
            // No open has this number.
            (FileRequest::Open { .. }, _) => {
                Instead::Answer(Ok(FileReply::Opened { handle: 0, cached: false }))
            }
            _ => return None,
        })
    }
}

/// What a name led to before it was removed. Who has that open may have changed it since.
fn former_entry(held: &mut Held, attr: Attr) -> Instead {
    if held.opens.is_used(attr.ino) {
        held.note_named(attr.ino);
        return Instead::Former(attr);
    }
    let mut entry = FileReply::Entry(attr, Lease::default());
    held.note(
        &mut entry,
        Noted { opening: None, naming: None, changes: 0, passes: false, recalled: true },
    );
    Instead::Answer(Ok(entry))
}

fn thread(name: &str) -> std::thread::Builder {
    std::thread::Builder::new().name(name.to_owned())
}

/// Hands the news to the thread that repeats them, one by one.
fn report_all(
    mount: &Weak<Mount>,
    viewpoint: &Viewpoint,
    queue: &Receiver<Queued>,
) -> io::Result<()> {
    let (give, given) = sync_channel(0);
    let (answer, answers) = sync_channel(0);
    let viewpoint = Arc::clone(viewpoint);
    thread("reporter").spawn(move || repeat_all(viewpoint, &given, &answer))?;
    let ended = || Err(io::ErrorKind::BrokenPipe.into());
    let number = answers.recv().unwrap_or_else(|_| ended())?;
    let mut next = None;
    while let Some(queued) = next.take().or_else(|| queue.recv().ok()) {
        let news = match queued {
            Queued::News { news, .. } => *news,
            Queued::Then(then) => {
                then();
                continue;
            }
        };
        let Some(mount) = mount.upgrade() else { break };
        // What is repeated is reported once, as the kernel does.
        next = queue
            .try_iter()
            .find(|other| !matches!(other, Queued::News { news: same, .. } if **same == news));
        let _turn = mount.reporter.turn();
        mount.reporter.thread.store(number, Ordering::Relaxed);
        let attempt = |news: &News| {
            for spot in spots(news) {
                mount.expire(spot.dir, std::slice::from_ref(&spot.name.0));
            }
            mount.reporter.is_looked_up.store(false, Ordering::Release);
            *mount.reporter.now() = Some(news.clone());
            let reported = give
                .send(news.clone())
                .map_or_else(|_| ended(), |()| answers.recv().unwrap_or_else(|_| ended()));
            *mount.reporter.now() = None;
            mount.held().dating = None;
            if let Err(error) = &reported {
                tracing::debug!(%error, "something cannot be repeated for its watchers");
            }
            reported.is_ok()
        };
        report(news, &attempt, &|dir| mount.present_path(dir));
    }
    Ok(())
}

/// Has news repeated where their folders are by now. A rename that cannot be, as from a folder that is gone, is a name less and a name more.
fn report(mut news: News, attempt: &dyn Fn(&News) -> bool, path: &dyn Fn(Ino) -> Option<Vec<u8>>) {
    let follow = |spot: &mut Spot| {
        let Some(now) = path(spot.dir) else { return false };
        let is_new = now != spot.folder;
        spot.folder = now;
        is_new
    };
    for _ in 0..PATHS_MAX {
        if (0..ATTEMPTS_MAX).any(|_| attempt(&news)) {
            return;
        }
        let mut is_elsewhere = follow(&mut news.at);
        if let Happening::Moved(to, ..) = &mut news.what {
            is_elsewhere |= follow(to);
        }
        if !is_elsewhere {
            break;
        }
    }
    if let News { at, what: Happening::Moved(to, kind, _) } = news {
        report(News { at, what: Happening::Left(kind) }, attempt, path);
        report(News { at: to, what: Happening::Made(kind) }, attempt, path);
    }
}

/// Does again what is given, and answers with this thread's number, once before all. Uses no descriptor that it has not opened.
fn repeat_all(viewpoint: Viewpoint, given: &Receiver<News>, answer: &SyncSender<io::Result<u32>>) {
    let number = rustix::thread::gettid().as_raw_pid().cast_unsigned();
    let ((root, device), begun) = match viewpoint() {
        Ok(volume) => (volume, Ok(number)),
        Err(error) => ((PathBuf::new(), 0), Err(error)),
    };
    // While who waits for the answer has it, too: the last one closes its descriptors, which this thread no longer has.
    drop(viewpoint);
    let mut said = answer.send(begun);
    while let (Ok(()), Ok(news)) = (&said, given.recv()) {
        said = answer.send(
            repeat((root.as_path(), device), &news).map(|()| number).map_err(io::Error::from),
        );
    }
}

/// Does again what others did, for the kernel to report it.
fn repeat(volume: (&Path, u64), News { at, what }: &News) -> rustix::io::Result<()> {
    let folder = open_folder(volume, at)?;
    let name = OsStr::from_bytes(&at.name.0);
    match what {
        Happening::Made(kind) => make(&folder, name, *kind),
        Happening::Removed(Attr { kind, .. }) | Happening::Left(kind) => {
            let is_folder = *kind == Kind::Directory;
            let flags = if is_folder { AtFlags::REMOVEDIR } else { AtFlags::empty() };
            rustix::fs::unlinkat(&folder, name, flags)
        }
        Happening::Moved(to, ..) => {
            let there = open_folder(volume, to)?;
            rustix::fs::renameat(&folder, name, &there, OsStr::from_bytes(&to.name.0))
        }
        Happening::Written => date(&folder, name, UTIME_OMIT),
        Happening::Described => date(&folder, name, UTIME_NOW),
        Happening::Closed => {
            let flags = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
            rustix::fs::openat(&folder, name, flags, Mode::empty()).map(drop)
        }
    }
}

/// In a folder of any other file system, what this thread does would have an effect.
fn open_folder((root, device): (&Path, u64), spot: &Spot) -> rustix::io::Result<OwnedFd> {
    let path = root.join(OsStr::from_bytes(&spot.folder));
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let folder =
        rustix::fs::openat2(CWD, &path, flags, Mode::empty(), ResolveFlags::NO_MAGICLINKS)?;
    // Something else may be mounted there, or have got a name on the way: a link, for one.
    let how = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    let found = rustix::fs::statx(&folder, c"", how, StatxFlags::INO)?;
    let is_it = makedev(found.stx_dev_major, found.stx_dev_minor) == device
        && (spot.dir == Ino::ROOT || found.stx_ino == spot.dir.0);
    if is_it { Ok(folder) } else { Err(rustix::io::Errno::STALE) }
}

fn make(folder: impl AsFd, name: &OsStr, kind: Kind) -> rustix::io::Result<()> {
    let mode = Mode::RUSR | Mode::WUSR;
    let kind = match kind {
        Kind::Directory => return rustix::fs::mkdirat(folder, name, mode),
        Kind::Symlink => return rustix::fs::symlinkat(c"?", folder, name),
        Kind::Fifo => FileType::Fifo,
        Kind::Socket => FileType::Socket,
        _ => FileType::RegularFile,
    };
    rustix::fs::mknodat(folder, name, kind, mode, 0)
}

/// A new date of its last change is one of its data, with one of its last use it is one of its attributes.
fn date(folder: impl AsFd, name: &OsStr, last_use: i64) -> rustix::io::Result<()> {
    let time = |tv_nsec| Timespec { tv_sec: 0, tv_nsec };
    let times = Timestamps { last_access: time(last_use), last_modification: time(UTIME_NOW) };
    rustix::fs::utimensat(folder, name, &times, AtFlags::SYMLINK_NOFOLLOW)
}

/// Whether a process that this node can see watches anything.
fn is_anything_watched() -> dunix_linux::Result<bool> {
    for process in numbers_in::<u32>("/proc")? {
        for descriptor in numbers_in::<u32>(&format!("/proc/{process}/fd"))? {
            let link = or_nothing(std::fs::read_link(format!("/proc/{process}/fd/{descriptor}")))?;
            // This one keeps no groups for others: its own hear of the machine.
            let is_group =
                link == Path::new("anon_inode:[fanotify]") && process != std::process::id();
            if is_group || link == Path::new("anon_inode:inotify") {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_repeated_in_another_file_system() {
        let found = rustix::fs::stat("/dev").unwrap();
        for dir in [Ino(found.st_ino), Ino::ROOT] {
            let spot = Spot { dir, folder: b"dev".to_vec(), name: Name(b"x".to_vec()) };
            let open = |device| open_folder((Path::new("/"), device), &spot).map(drop);
            assert_eq!(open(found.st_dev), Ok(()));
            assert_eq!(open(found.st_dev + 1), Err(rustix::io::Errno::STALE));
        }
    }

    #[test]
    fn a_rename_from_a_removed_folder_to_a_renamed_one_is_heard_of() {
        let spot = |dir: u64, folder: &str| Spot {
            dir: Ino(dir),
            folder: folder.into(),
            name: Name(b"x".to_vec()),
        };
        let heard = std::cell::RefCell::new(Vec::new());
        let attempt = |news: &News| {
            let is_there = spots(news).all(|spot| spot.folder == b"new");
            heard.borrow_mut().extend(is_there.then(|| news.clone()));
            is_there
        };
        let what = Happening::Moved(spot(8, "old"), Kind::File, None);
        report(News { at: spot(7, "gone"), what }, &attempt, &|dir| {
            (dir == Ino(8)).then(|| b"new".to_vec())
        });
        assert_eq!(heard.take(), [News { at: spot(8, "new"), what: Happening::Made(Kind::File) }]);
    }

    #[test]
    fn news_are_tried_again_in_a_folder_that_stays() {
        let at = Spot { dir: Ino::ROOT, folder: Vec::new(), name: Name(b"x".to_vec()) };
        let attempts = std::cell::Cell::new(0);
        let attempt = |_: &News| attempts.replace(attempts.get() + 1) > 0;
        report(News { at, what: Happening::Left(Kind::File) }, &attempt, &|_| Some(Vec::new()));
        assert_eq!(attempts.get(), 2);
    }

    #[test]
    fn directories_that_were_watched_and_removed_do_not_pile_up() {
        let reporter = Reporter::default();
        for ino in 1..=3 * SWEEP_AFTER as u64 {
            if reporter.note_watch(Some(Ino(ino))) {
                for dir in reporter.directories() {
                    let errno = if dir == Ino(7) { Errno::EIO } else { Errno::ESTALE };
                    reporter.forget_if_gone(dir, &Err(errno));
                }
            }
        }
        assert_eq!(reporter.directories(), [Ino(7)]);
    }

    #[test]
    fn threads_that_did_not_start_are_tried_again() {
        let (reporter, now) = (Reporter::default(), Instant::now());
        let something = || Queued::Then(Box::new(|| ()));
        reporter.enqueue(now, something(), drop);
        reporter.enqueue(now, something(), |_| panic!("it is too early"));
        let mut queue = None;
        reporter.enqueue(now + START_EVERY, something(), |new| queue = Some(new));
        reporter.enqueue(now + 2 * START_EVERY, something(), |_| panic!("they run"));
        assert_eq!(queue.unwrap().try_iter().count(), 2);
    }
}
