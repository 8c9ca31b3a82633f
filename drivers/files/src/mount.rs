//! A node's mount: the kernel's requests go to the authority, its answers to the kernel, its recalls to
//! the kernel's caches.
//!
//! Owns: the order between answers and recalls. Invariant: a lease that was recalled while its answer
//! was on the way never reaches the kernel.
//!
//! ```text
//!  ask: note the count of recalls ─► ... ─► answer: same count? ─yes─► with its lease
//!                                                        └──no──► without
//! ```

mod circles;
mod ends;
mod errand;
mod folders;
mod haste;
mod leased;
mod listings;
mod near;
mod openers;
mod outliving;
mod passages;
mod patient;
mod prefetch;
mod rights;
mod straight;
mod telling;

pub(crate) use folders::Folders;
pub(crate) use leased::Leased;
pub(crate) use listings::Listings;
pub(crate) use passages::Passages;
pub(crate) use rights::Rights;

use crate::{
    Files, Inner,
    delegated::Delegated,
    held::{Changed, Held, Kept, Leaving, name_of},
    lock,
    mapped::cuts,
    once::Numbers,
    reporter::Reporter,
    serving::asked_for_path,
    sizes::Effect,
    watches::asked_if_watched,
};
use circles::{Progress, Unanswered};
use dunix_fuse::{Caches, Instead, Reply, Requests, Volume};
use dunix_ids::{Ino, VolumeId};
use dunix_wire::files::{
    Errno, FileNotice, FileReply, FileRequest, Lease, NamePart, RECLAIMS_MAX, Recall, Reclaim,
};
use errand::{Changing, Errand};
use haste::Haste;
use openers::Openers;
use patient::Patient;
use std::{
    sync::{
        Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError, RwLock, Weak, atomic::AtomicBool,
    },
    time::{Duration, Instant},
};

pub(crate) struct Mount {
    pub(crate) files: Files,
    /// See [`near`].
    near: Mutex<Weak<Inner>>,
    kernel: OnceLock<(Caches, Arc<Requests>)>,
    /// How many recalls came. Held for reading while an answer is given to the kernel.
    recalls: RwLock<u64>,
    held: Mutex<Held>,
    /// With `held`; see [`ends`].
    lesson_ended: Condvar,
    /// Locked before `held` where both are.
    delegated: Mutex<Delegated>,
    /// Held by whoever tells the authority changes.
    telling: tokio::sync::Mutex<()>,
    /// A permit for each thread that teaches [`rights`].
    teaching: tokio::sync::Semaphore,
    patient: Mutex<Patient>,
    numbers: Arc<Numbers>,
    openers: Openers,
    unanswered: Unanswered,
    pub(crate) reporter: Reporter,
    /// Whether everything is being forgotten because no more can be lent.
    emptying: AtomicBool,
    /// Dropping a file's pages. Mostly there are none; but one that is being read is waited for, and its request until the thread is relieved.
    dropping: Arc<Haste>,
    /// Asking the store of this node's own authority, whose host has most in its caches.
    asking: Arc<Haste>,
}

/// An answer that came just before a recall may take effect just after it: the recall of names and of
/// listings is repeated then.
const REPEAT_AFTER: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(1)];
/// For so long after an answer the kernel may not have made the inode of it yet, so that it knows
/// nothing to forget, and would then keep what is old.
const UNBORN: Duration = Duration::from_secs(2);
/// How long a recall waits for such an inode, and how often it looks.
const BIRTH_WITHIN: Duration = Duration::from_millis(200);
const LOOK_EVERY: Duration = Duration::from_millis(1);

impl Mount {
    pub(crate) fn new(files: Files) -> Mount {
        let (kernel, recalls) = (OnceLock::new(), RwLock::new(0));
        Mount {
            files,
            near: Mutex::default(),
            kernel,
            recalls,
            held: Mutex::default(),
            lesson_ended: Condvar::new(),
            delegated: Mutex::default(),
            telling: tokio::sync::Mutex::default(),
            teaching: tokio::sync::Semaphore::new(rights::TEACHERS_MAX),
            patient: Mutex::default(),
            numbers: Arc::default(),
            openers: Openers::default(),
            unanswered: Unanswered::default(),
            reporter: Reporter::default(),
            emptying: AtomicBool::new(false),
            dropping: Haste::new(Duration::from_millis(4), 500),
            asking: Haste::new(Duration::from_micros(300), 10),
        }
    }

    pub(crate) fn serve(&self, caches: Caches, requests: Arc<Requests>) {
        // Set once: a mount is served once.
        let _ = self.kernel.set((caches, requests));
    }

    /// Returns how often the kernel asked for what.
    pub(crate) fn requests(&self) -> Vec<(&'static str, u64)> {
        self.kernel.get().map(|(_, requests)| requests.list()).unwrap_or_default()
    }

    /// Returns what this node has to itself.
    pub(crate) fn delegated(&self) -> MutexGuard<'_, Delegated> {
        lock(&self.delegated)
    }

    /// Does something to that, and sees to what follows from it.
    fn with_delegated<T>(self: &Arc<Self>, work: impl FnOnce(&mut Delegated) -> T) -> T {
        let mut delegated = self.delegated();
        let (done, errands) = (work(&mut delegated), delegated.take_errands());
        drop(delegated);
        self.run(errands);
        done
    }

    /// The authority can neither recall anything any more nor be told.
    pub(crate) fn lose_authority(self: &Arc<Self>) {
        self.delegated().lose();
        self.forget_all();
    }

    /// Makes the kernel forget; blocks until it has.
    fn forget_one(self: &Arc<Self>, recall: Recall, progress: &Mutex<Progress>) {
        match recall {
            Recall::End(ino, _) | Recall::Pages(ino) | Recall::Attr(ino) => {
                self.forget_inode(ino, recall);
            }
            Recall::Fleeting(_) => {
                self.drop_inode(recall);
            }
            Recall::Names(dir, part) => self.take_names(dir, Some(part), progress),
            // They stay in the record: the authority may recall one of them before all are forgotten.
            Recall::AllNames(dir) => {
                self.forget_names(dir, None, progress);
            }
            // What is answered from now on is no lease: see `Files::forget`.
            Recall::Delegation(_) => {}
            Recall::Listing(dir) => self.forget_listing(dir),
        }
    }

    /// No answer that has not reached the kernel lends anything.
    fn begin_recall(self: &Arc<Self>, recalls: &[Recall]) {
        // Before they are counted: who has taken a prefetched answer has read the count by then.
        self.with_delegated(|delegated| delegated.prefetched.recall(recalls));
        let mut count = self.recalls.write().unwrap_or_else(PoisonError::into_inner);
        // In one step: who reads the new count makes no answer of what they take.
        self.held().begin_recall(recalls);
        *count += 1;
    }

    /// Makes the kernel forget everything: the authority cannot recall it any more.
    pub(crate) fn forget_all(self: &Arc<Self>) {
        self.with_delegated(|delegated| delegated.prefetched.clear());
        let (mut inodes, dirs, unused) = {
            let held = &mut *self.held();
            held.changes.doubt_names();
            let dirs = held.names.keys().copied().collect::<Vec<_>>();
            let mut inodes = std::mem::take(&mut held.listed);
            inodes.iter().for_each(|dir| held.listings.doubt(*dir));
            inodes.extend(held.leased.drain().map(|(ino, _)| ino));
            (inodes, dirs, held.opens.unshare_all())
        };
        unused.into_iter().for_each(|handle| self.give_back(handle));
        tracing::info!(
            inodes = inodes.len(),
            dirs = dirs.len(),
            "nothing of the tree stays cached"
        );
        let recalls: Vec<_> = inodes.drain().map(Recall::Pages).collect();
        let unwatched = Mutex::default();
        self.carry_out(recalls, &unwatched);
        dirs.into_iter().for_each(|dir| self.take_names(dir, None, &unwatched));
    }

    fn forget_inode(&self, ino: Ino, recall: Recall) {
        let lent_at = self.held().note_recall(ino);
        self.give_back_open(ino);
        self.wait_for_size(ino, recall);
        let unborn_until = lent_at.map_or_else(Instant::now, |at| at + UNBORN);
        let patience = unborn_until.min(Instant::now() + BIRTH_WITHIN);
        loop {
            // Before the attempt: the inode may be made, and another recall end, just after it.
            let may_be_unborn = self.held().is_recalling(ino);
            if self.drop_inode(recall) || !may_be_unborn || Instant::now() >= patience {
                break;
            }
            std::thread::sleep(LOOK_EVERY);
        }
        self.held().end_recall(ino, lent_at);
    }

    /// Names stay in the record until they are forgotten: a second recall must find them meanwhile.
    fn take_names(self: &Arc<Self>, dir: Ino, part: Option<NamePart>, progress: &Mutex<Progress>) {
        let forgotten = self.forget_names(dir, part, progress);
        self.held().remove_names(dir, forgotten);
    }

    /// Has names in a directory asked for anew. If this node is changing the directory, its kernel
    /// has it locked until the authority has answered, which may in turn wait for the node that caused
    /// this recall: then the names follow as soon as the kernel lets go.
    fn forget_names(
        self: &Arc<Self>,
        dir: Ino,
        part: Option<NamePart>,
        progress: &Mutex<Progress>,
    ) -> Kept {
        let (kept, changing) = {
            let held = self.held();
            (held.kept_names(dir, part), held.changing.contains_key(&dir))
        };
        let Some(last) = kept.1 else { return kept };
        let fresh = last.elapsed() < UNBORN;
        let names = Arc::new(kept.0.clone());
        if changing {
            let (mount, names) = (Arc::clone(self), Arc::clone(&names));
            self.files.0.runtime.spawn_blocking(move || mount.expire(dir, &names));
        } else {
            self.expire_watched(dir, &names, progress);
        }
        if fresh {
            self.repeat(move |mount| mount.expire(dir, &names));
        }
        kept
    }

    /// Has the kernel forget again, what it was still taking in when it was told first.
    fn repeat(self: &Arc<Self>, forget: impl Fn(&Mount) + Send + Sync + 'static) {
        let (mount, forget) = (Arc::clone(self), Arc::new(forget));
        self.files.0.runtime.spawn(async move {
            for delay in REPEAT_AFTER {
                tokio::time::sleep(delay).await;
                let (mount, forget) = (Arc::clone(&mount), Arc::clone(&forget));
                let again = tokio::task::spawn_blocking(move || forget(&mount));
                // It ends with the runtime.
                let _ = again.await;
            }
        });
    }

    pub(crate) fn expire(&self, dir: Ino, names: &[Vec<u8>]) {
        let Some((caches, _)) = self.kernel.get() else { return };
        for name in names {
            if let Err(error) = caches.expire_name(dir, name) {
                tracing::debug!(?dir, %error, "no name to forget");
            }
        }
    }

    /// Returns the opens of this node.
    pub(crate) fn opens(&self) -> Vec<Reclaim> {
        self.held().opens.list()
    }

    /// What else than opens the authority has to know of this node: what it has mapped for writing, its leases, and what its processes watch.
    pub(crate) fn announcements(&self) -> Vec<FileRequest> {
        let maps = self.held().mapped().into_iter().map(|ino| FileRequest::Map { ino });
        let watched = self.reporter.directories().into_iter();
        let leases: Vec<_> = self.held().file_leases.announcements().collect();
        maps.chain(leases).chain(watched.map(|ino| FileRequest::Watch { ino })).collect()
    }

    /// The file is about to change: opens of it are not shared, and one that nobody uses is closed.
    fn give_back_open(&self, ino: Ino) {
        let unused = self.held().opens.unshare(ino);
        if let Some(handle) = unused {
            self.give_back(handle);
        }
    }

    /// Closes an open at the authority.
    fn give_back(&self, handle: u64) {
        let inner = &self.files.0;
        if inner.authority.is_some() {
            return self.files.release_at_authority(inner.me, handle);
        }
        let is_change = |mount: Arc<Mount>| mount.with_delegated(|own| own.released(handle));
        // A mount that goes has told all.
        if !self.files.mounted().is_some_and(is_change) {
            match self.near() {
                Some(part) => part.release_at_authority(inner.me, handle),
                None => self.release_all(&[handle]),
            }
        }
    }

    /// Closes opens that the authority knows all about.
    fn release_all(&self, handles: &[u64]) {
        for some in handles.chunks(RECLAIMS_MAX) {
            self.files.tell_authority(&FileNotice::Release(some.to_vec()));
        }
    }

    /// Says with what this node can open a file by itself; otherwise makes way for an open or a change
    /// of size that the authority is asked for.
    fn open_here(&self, request: &FileRequest) -> Option<FileReply> {
        match request {
            FileRequest::Open { ino, open } if open.only_reads() => {
                let handle = self.held().opens.share(*ino)?;
                Some(FileReply::Opened { handle, cached: true })
            }
            FileRequest::Open { ino, .. } | FileRequest::Setattr { ino, .. } => {
                self.give_back_open(*ino);
                None
            }
            _ => None,
        }
    }

    /// Whether the next reader's open of a file is likely to be shared.
    fn is_unopened_and_lent(&self, ino: Ino) -> bool {
        let held = self.held();
        held.opens.count(ino) == 0 && held.attr(ino).is_some()
    }

    pub(crate) fn held(&self) -> MutexGuard<'_, Held> {
        lock(&self.held)
    }

    /// Drops pages after a change of this node's own. Of a file that is being read only those that it `writes`, if that is known.
    fn drop_own_pages(&self, ino: Ino, writes: Option<(u64, u64)>) {
        let part = writes.filter(|_| self.held().opens.is_read(ino)).zip(self.kernel.get());
        if part.is_none_or(|((offset, bytes), (caches, _))| {
            caches.drop_part(ino, offset, bytes).is_err()
        }) {
            self.drop_inode(Recall::Pages(ino));
        }
    }

    /// Returns whether the kernel knew the inode.
    fn drop_inode(&self, recall: Recall) -> bool {
        let Some((caches, _)) = self.kernel.get() else { return true };
        let known = match recall {
            Recall::End(ino, bytes) => self.lengthen(caches.clone(), ino, bytes),
            Recall::Pages(ino) | Recall::Fleeting(ino) | Recall::Listing(ino) => {
                if !self.held().try_drop_pages(ino, recall) {
                    return true;
                }
                caches.drop_pages(ino)
            }
            Recall::Attr(ino) => caches.drop_attr(ino),
            Recall::Names(..) | Recall::AllNames(_) | Recall::Delegation(_) => return true,
        };
        known.unwrap_or_else(|error| {
            // Only a kernel without the mount refuses.
            tracing::debug!(?recall, %error, "nothing to forget");
            true
        })
    }

    /// Whether the inode is known to have no extended attributes.
    pub(crate) fn is_bare(&self, ino: Ino) -> bool {
        self.held().leased.get(&ino).is_some_and(|lent| lent.bare)
    }

    /// Whether anybody here has a file open, or mapped.
    pub(crate) fn is_open(&self, ino: Ino) -> bool {
        self.held().opens.is_used(ino)
    }

    /// Whether readers of a file may break a lease here.
    pub(crate) fn has_write_lease(&self, ino: Ino) -> bool {
        self.held().file_leases.is_exclusive(ino)
    }

    /// This node changes extended attributes: nobody recalls what it knows of them.
    fn forget_bare(&self, ino: Ino) {
        *self.recalls.write().unwrap_or_else(PoisonError::into_inner) += 1;
        if let Some(lent) = self.held().leased.get_mut(&ino) {
            lent.bare = false;
        }
    }

    fn recall_count(&self) -> u64 {
        *self.recalls.read().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether a thread of the host is this process's.
fn is_own_thread(thread: u32) -> bool {
    std::fs::exists(format!("/proc/self/task/{thread}")).unwrap_or(false)
}

/// The library's side holds the mount by this.
impl Volume for Mount {
    fn root(&self) -> Ino {
        self.files.0.volume.ino(Ino::ROOT.0)
    }

    fn evicted(&self, ino: Ino, answers: u64) {
        self.held().note_evicted(ino, answers);
    }

    fn ask(&self, request: FileRequest, payload: &[u8], mut reply: Reply) {
        let Some(mount) = self.files.mounted() else {
            return reply.send(Err(Errno::EIO), &[]);
        };
        if self.files.takes_fixed_name(&request) {
            return reply.send(Err(Errno::EBUSY), &[]);
        }
        if let Some(opened) = self.open_here(&request) {
            return reply.send(Ok(opened), &[]);
        }
        let bytes_before = match request {
            FileRequest::Getattr { ino } | FileRequest::Setattr { ino, .. } => {
                self.held().sizes.note_question(ino, reply.is_binding())
            }
            _ => 0,
        };
        if let FileRequest::Getattr { ino } = request {
            // Until it is given no recall is begun.
            let _order = self.recalls.read().unwrap_or_else(PoisonError::into_inner);
            let known = self.held().attr(ino);
            if let Some(attr) = known
                && self.doubt_size(&reply, &attr, bytes_before).is_none()
                && !self.may_misjudge(&reply, &attr)
            {
                self.held().sizes.note_answer(ino, attr.size, Instant::now());
                if reply.is_binding() {
                    // A recall that has begun before may have told an end by now.
                    self.held().sizes.note_binding(ino, attr.size, true);
                }
                self.heed_emptying(&mut self.held().sizes, &attr, &mut reply);
                let lease = Lease { attr: true, entry: false };
                return reply.send(Ok(FileReply::Attr(attr, lease)), &[]);
            }
        }
        match request {
            FileRequest::Readdir { ino, after, .. } => self.note_listing(ino, after),
            FileRequest::Watch { ino } => mount.note_watch(ino),
            FileRequest::Map { ino } => self.held().note_mapped(ino),
            // No former size is to be told after it.
            FileRequest::Open { ino, .. } | FileRequest::Setattr { ino, .. } if cuts(&request) => {
                self.held().sizes.set_recalled(ino, None);
            }
            _ => {}
        }
        let recalls_before = self.recall_count();
        let changed = Changed::by(&request);
        let mut held = self.held();
        let attr_before = match request {
            FileRequest::Write { ino, .. } if self.files.0.volume == VolumeId::TREE => {
                held.attr(ino)
            }
            _ => None,
        };
        let changes_before = held.changes.count(changed.map(Changed::named));
        drop(held);
        let opening = match &request {
            FileRequest::Open { ino, open } => Some((Some(*ino), *open)),
            FileRequest::Create { open, .. } => Some((None, *open)),
            _ => None,
        };
        let dressing = match &request {
            FileRequest::Getxattr { .. } if asked_for_path(&request).is_some() => {
                if !is_own_thread(reply.asker()) {
                    return reply.send(Err(Errno::ENODATA), &[]);
                }
                None
            }
            FileRequest::Getxattr { ino, .. }
                if self.is_bare(*ino) && asked_if_watched(&request).is_none() =>
            {
                return reply.send(Err(Errno::ENODATA), &[]);
            }
            FileRequest::Listxattr { ino } if self.is_bare(*ino) => {
                return reply.send(Ok(FileReply::Bytes), &[]);
            }
            FileRequest::Setxattr { ino, .. } => Some(*ino),
            _ => None,
        };
        let (naming, leaving) = (name_of(&request), Leaving::of(&request));
        let changing = Changing::of(&mount, &request);
        let errand = Errand {
            mount,
            reply,
            recalls_before,
            opening,
            dressing,
            naming,
            leaving,
            watches: matches!(request, FileRequest::Watch { .. }),
            reads: matches!(request, FileRequest::Read { .. }),
            passes: false,
            reads_symlink: matches!(request, FileRequest::Readlink { .. }),
            lists: match request {
                FileRequest::Readdir { ino, .. } => Some(ino),
                _ => None,
            },
            cuts: cuts(&request),
            bytes_before,
            effect: Effect::of(&request, payload),
            writes: match request {
                FileRequest::Write { offset, append: false, .. } => {
                    Some((offset, payload.len() as u64))
                }
                _ => None,
            },
            attr_before,
            changed,
            changes_before,
            changing,
            _asked: self.unanswered.note_question(&request),
        };
        errand.run(request, payload);
    }

    fn look_at_fifo(&self, ino: Ino, thread: u32, answer: Box<dyn FnOnce(bool) + Send>) {
        let Some(gate) = self.files.0.fifos.get().cloned() else { return answer(true) };
        self.files.0.runtime.spawn_blocking(move || answer(gate(ino, thread)));
    }

    fn has_acls(&self) -> bool {
        true
    }

    /// Not a directory of the host: two changes can have one time there.
    fn dates_listings(&self) -> bool {
        self.files.0.volume == VolumeId::TREE
    }

    fn keeps_listings(&self) -> bool {
        self.dates_listings() || self.held().listings.are_kept
    }

    fn end_listing(&self, dir: Ino, answer: Box<dyn FnOnce() + Send>) {
        let date = self.held().date(dir);
        let is_doubtful = self.held().listings.end(dir, date);
        let Some(mount) = self.files.mounted().filter(|_| is_doubtful) else { return answer() };
        self.files.0.runtime.spawn_blocking(move || {
            mount.drop_listing(dir);
            answer();
        });
    }

    fn answer_reporter(&self, thread: u32, request: &FileRequest) -> Option<Instead> {
        if let FileRequest::Open { ino, .. } = *request
            && self.held().file_leases.lets_open(ino, thread)
        {
            return Some(Instead::Answer(Err(leased::NOT_OPENED)));
        }
        self.reporter.answer(thread, request, self)
    }

    fn take_porch_file(&self, thread: u32) -> Option<Ino> {
        self.held().rights.take_file_of(thread)
    }

    fn lease(&self, ino: Ino, descriptor: u32, is_exclusive: bool, reply: Reply) {
        // Without a mount the reply is dropped, which is `EIO`.
        if let Some(mount) = self.files.mounted() {
            let tell = move || mount.tell_lease(ino, descriptor, is_exclusive, reply);
            self.files.0.runtime.spawn_blocking(tell);
        }
    }

    fn release(&self, handle: u64) {
        let mut held = self.held();
        let leased = if held.file_leases.is_empty() { None } else { held.opens.file(handle) };
        let unused = held.opens.close(handle);
        drop(held);
        if let Some(ino) = leased {
            self.end_leases(ino);
        }
        if let Some(handle) = unused {
            self.give_back(handle);
        }
    }
}

/// The kernel has no mount any more: what was open for nobody is closed.
impl Drop for Mount {
    fn drop(&mut self) {
        let opens = self.held().opens.list();
        opens.into_iter().for_each(|open| self.give_back(open.handle));
        let prefetched = &mut self.delegated().prefetched;
        prefetched.clear();
        self.release_all(&prefetched.take_unused());
    }
}
