//! Sees to it that the kernel has a file's new mode, owner and group before it judges anybody by them.
//!
//! A kernel ignores attributes that a recall or a write has overtaken, and its check goes on with those that it had, however old (`fuse_permission`).
//! It does not say so. So after a change of them answers are held back, and a thread of this daemon *teaches* it:
//!
//! ```text
//!  takes a handle on the file ─► has the kernel ask ─► has that kept the answer? ─yes─► the asker is answered
//!                                       ▲──────────────────────no──┘
//! ```
//!
//! It finds a file by a passing name in the porch, for which it needs no lock that an asker may hold. A directory, which that would move, it finds by
//! its path: that locks a folder only for a name that the kernel does not have.

use super::Mount;
use dunix_fuse::Reply;
use dunix_guest_abi::tree;
use dunix_ids::Ino;
use dunix_wire::files::{Attr, FileAnswer, FileCall, FileRequest, Kind, Name, unpack};
use rustix::{
    fd::{AsRawFd, OwnedFd},
    fs::{
        AtFlags, FileType, Mode, OFlags, ResolveFlags, StatxFlags, fstat, lstat, open, openat2,
        statx,
    },
    io,
};
use std::{
    collections::HashMap,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

/// Then the asker is answered all the same, and the doubt stays. Far below [`crate::RECALL_DEADLINE`]: a recall may wait for a lock of his.
const TAUGHT_WITHIN: Duration = Duration::from_secs(2);
/// So that the recall of an answer's lease does not overtake the next question, too.
const ASK_EVERY: Duration = Duration::from_millis(1);
/// Further ones wait: the answers to them may need threads of the same pool.
pub(super) const TEACHERS_MAX: usize = 32;
const HANDLE: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// What the kernel was told of the files that it has.
#[derive(Default)]
pub(crate) struct Rights {
    files: HashMap<Ino, Told>,
    /// The threads that teach, each with what it is about to look up in the porch.
    teachers: HashMap<u32, Option<Ino>>,
}

#[derive(Default)]
struct Told {
    mode: u32,
    owners: [u32; 2],
    /// How often they were other ones, and after how many of those times the kernel was seen to have them.
    changes: u32,
    taught: u32,
    /// Not while it was never recalled and has only gained permissions, as each copy does that gets its mode by an ACL.
    matters: bool,
}

impl Rights {
    /// The kernel is about to get attributes. `is_sure`: it takes them in any case.
    pub(crate) fn note(&mut self, attr: &Attr, is_sure: bool) {
        // The end of a name in the porch would tell watchers of a file without others that it is gone.
        if attr.nlink == 0 {
            return self.forget(attr.ino);
        }
        let (mode, owners) = (attr.mode, [attr.uid, attr.gid]);
        let told = self.files.entry(attr.ino).or_insert(Told { mode, owners, ..Told::default() });
        if (told.mode, told.owners) != (mode, owners) && !is_sure {
            told.changes = told.changes.wrapping_add(1);
            told.matters |= told.owners != owners || (told.mode | (mode & 0o777)) != mode;
        }
        (told.mode, told.owners) = (mode, owners);
    }

    pub(crate) fn note_recall(&mut self, ino: Ino) {
        self.files.entry(ino).and_modify(|told| told.matters = true);
    }

    pub(crate) fn forget(&mut self, ino: Ino) {
        self.files.remove(&ino);
    }

    pub(super) fn take_file_of(&mut self, teacher: u32) -> Option<Ino> {
        self.teachers.get_mut(&teacher)?.take()
    }

    /// The count of changes, if the kernel may have missed one.
    fn doubt(&self, ino: Ino) -> Option<u32> {
        let told = self.files.get(&ino)?;
        (told.matters && told.taught != told.changes).then_some(told.changes)
    }

    fn note_taught(&mut self, ino: Ino, changes: u32) {
        if let Some(told) = self.files.get_mut(&ino).filter(|told| told.changes == changes) {
            told.taught = changes;
        }
    }
}

impl Mount {
    /// Notes an answer. Returns whether it has to wait for [`Mount::teach_rights`].
    pub(super) fn may_misjudge(&self, reply: &Reply, attr: &Attr) -> bool {
        let mut held = self.held();
        held.rights.note(attr, false);
        held.rights.doubt(attr.ino).is_some()
            && !held.rights.teachers.contains_key(&reply.asker())
            && self.files.0.porch.get().is_some()
    }

    pub(super) async fn teach_rights(self: Arc<Self>, ino: Ino, kind: Kind) {
        self.teach(ino, kind, move |mount, path, due| {
            let doubt = mount.held().rights.doubt(ino);
            let Some(changes) = doubt else { return Ok(()) };
            mount.with_handle(ino, path, |file| ask_until_kept(file, due))?;
            mount.held().rights.note_taught(ino, changes);
            Ok(())
        })
        .await;
    }

    /// Of a file that the kernel cannot drop meanwhile, since somebody waits for its attributes. The `lesson` gets a directory's path, and when it is due.
    pub(super) async fn teach(
        self: Arc<Self>,
        ino: Ino,
        kind: Kind,
        lesson: impl FnOnce(&Mount, Option<&[u8]>, Instant) -> io::Result<()> + Send + 'static,
    ) {
        let (runtime, due) = (self.files.0.runtime.clone(), Instant::now() + TAUGHT_WITHIN);
        // A task of its own, so that the permit lasts as long as the thread.
        let taught = runtime.spawn(async move {
            let _permit =
                tokio::time::timeout(TAUGHT_WITHIN, self.teaching.acquire()).await.ok()?;
            let path = if kind == Kind::Directory { Some(self.ask_path(ino).await?) } else { None };
            let mount = Arc::clone(&self);
            tokio::task::spawn_blocking(move || lesson(&mount, path.as_deref(), due)).await.ok()
        });
        match tokio::time::timeout(TAUGHT_WITHIN, taught).await {
            Ok(Ok(Some(Ok(())))) => {}
            outcome => tracing::debug!(?ino, ?outcome, "the kernel may go by former attributes"),
        }
    }

    pub(super) async fn ask_path(&self, dir: Ino) -> Option<Vec<u8>> {
        let name = Name(tree::PATH.to_bytes().to_vec());
        let question = FileCall::Ask(FileRequest::Getxattr { ino: dir, name });
        let (heard, _) = self.files.ask_authority_node(&question, &[], TAUGHT_WITHIN).await.ok()?;
        let (answer, at) = unpack::<FileAnswer>(&heard).ok()?;
        answer.result.is_ok().then(|| heard[at..].to_vec())
    }

    pub(crate) fn open_by_number(&self, ino: Ino, access: OFlags) -> io::Result<OwnedFd> {
        self.with_handle(ino, None, |handle| {
            let found = fstat(handle)?;
            let is_regular = FileType::from_raw_mode(found.st_mode) == FileType::RegularFile;
            if !is_regular || found.st_ino != ino.0 {
                return Err(io::Errno::STALE);
            }
            let link = format!("/proc/self/fd/{}", handle.as_raw_fd());
            open(link, (access & OFlags::RWMODE) | OFlags::CLOEXEC, Mode::empty())
        })
    }

    /// `path`: of a directory.
    pub(super) fn with_handle<T>(
        &self,
        ino: Ino,
        path: Option<&[u8]>,
        work: impl FnOnce(&OwnedFd) -> io::Result<T>,
    ) -> io::Result<T> {
        let porch = self.files.0.porch.get().ok_or(io::Errno::NOENT)?;
        let thread = rustix::thread::gettid().as_raw_pid().cast_unsigned();
        let name = porch.join(thread.to_string());
        self.held().rights.teachers.insert(thread, path.is_none().then_some(ino));
        let handle = match path {
            Some(path) => open_directory(porch, path, ino),
            None => open(&name, HANDLE, Mode::empty()).inspect(|_| self.held().note_named(ino)),
        };
        let done = handle.and_then(|file| work(&file));
        self.held().rights.teachers.remove(&thread);
        // It fails now, so that the kernel drops the name, which would keep the inode.
        let _ = lstat(&name);
        done
    }
}

/// `path` is only what the authority says, and may be another's by now.
fn open_directory(porch: &Path, path: &[u8], dir: Ino) -> io::Result<OwnedFd> {
    // By itself: after `ESTALE` the kernel looks all of a path up again, and the porch does not know the root's rights.
    let root = open(porch.join(tree::ROOT), HANDLE, Mode::empty())?;
    if dir == Ino::ROOT {
        return Ok(root);
    }
    let within = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
    let handle = openat2(&root, path, HANDLE, Mode::empty(), within)?;
    let found =
        statx(&handle, c"", AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC, StatxFlags::INO)?;
    if found.stx_ino == dir.0 { Ok(handle) } else { Err(io::Errno::STALE) }
}

/// statx(2) that asks returns the answer, whether that is kept or not; one that does not ask, what the kernel has.
fn ask_until_kept(file: &OwnedFd, due: Instant) -> io::Result<()> {
    let rights = |how: AtFlags| {
        statx(file, c"", AtFlags::EMPTY_PATH | how, StatxFlags::BASIC_STATS)
            .map(|found| (found.stx_mode, found.stx_uid, found.stx_gid))
    };
    while rights(AtFlags::STATX_FORCE_SYNC)? != rights(AtFlags::STATX_DONT_SYNC)? {
        if Instant::now() >= due {
            return Err(io::Errno::TIMEDOUT);
        }
        std::thread::sleep(ASK_EVERY);
    }
    Ok(())
}
