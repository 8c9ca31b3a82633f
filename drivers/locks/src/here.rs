//! Locks for open file descriptions that live here and are used from other nodes.

use crate::{Answer, Call, How, Locks};
use dunix_ids::Ino;
use dunix_linux::description_locks::{LockAct, PartLock};
use dunix_wire::locks::{Lock, LockKind, LockOwner};
use rustix::io::Errno;
use std::{
    os::fd::{AsFd, OwnedFd},
    time::Duration,
};

/// How soon it is tried again, at first and at most.
const TRY_FIRST: Duration = Duration::from_millis(1);
const TRY_MAX: Duration = Duration::from_millis(16);

/// What a description that lives here is to do about a lock.
#[derive(Debug)]
pub struct FileLock {
    /// One of its descriptors.
    pub descriptor: OwnedFd,
    /// Its file, if that is the tree's: the number of the file system (major, minor), and the file's.
    pub file: Option<((u32, u32), Ino)>,
    /// What.
    pub act: LockAct,
    /// To wait for it.
    pub waits: bool,
}

/// What is about to be locked counts as held until this is dropped.
struct Pending<'a>(&'a Locks, Call);

impl Locks {
    /// As [`LockAct::run`], for all nodes. What is dropped before its end has locked nothing.
    ///
    /// # Errors
    /// `EAGAIN` if somebody else has it and the call does not wait, `ENOLCK` without a word from the authority, else the host's.
    pub async fn lock_here(&self, lock: &FileLock) -> Result<Option<PartLock>, Errno> {
        let mut pause = TRY_FIRST;
        loop {
            match self.try_here(lock).await {
                Err(Errno::AGAIN) if lock.waits => {}
                other => return other,
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(TRY_MAX);
        }
    }

    async fn try_here(&self, lock: &FileLock) -> Result<Option<PartLock>, Errno> {
        let run = |act: LockAct| {
            Ok(act.run(lock.descriptor.as_fd())?.map(|found| self.with_holder(found)))
        };
        let PartLock { is_exclusive, first, last, .. } = lock.act.lock();
        let (Some((device, ino)), Some(is_exclusive)) = (lock.file, is_exclusive) else {
            return run(lock.act);
        };
        self.local().know(device, ino);
        let (owner, how) = match lock.act {
            LockAct::Whole(_) => (LockOwner::Flocks(self.0.me), How::Try),
            LockAct::Set(_) => (LockOwner::Descriptions(self.0.me), How::Try),
            LockAct::Test(_) => (LockOwner::Descriptions(self.0.me), How::Test),
        };
        if matches!(owner, LockOwner::Descriptions(_)) {
            self.wait_for_leavers(ino).await;
        }
        let kind = if is_exclusive { LockKind::Write } else { LockKind::Read };
        let pending = Pending(self, self.number_call());
        match (
            self.ask_about(pending.1, (ino, Lock { owner, kind, first, last }), how).await,
            lock.act,
        ) {
            (Answer::Granted, act) => run(act),
            // As the kernel does when a lock is to be another one and is in others' way.
            (Answer::Taken(_), LockAct::Whole(_)) => {
                run(LockAct::Whole(None)).and(Err(Errno::AGAIN))
            }
            (Answer::Taken(_), LockAct::Set(_)) => Err(Errno::AGAIN),
            (Answer::Taken(Lock { owner, kind, first, last }), LockAct::Test(_)) => {
                let pid =
                    if let LockOwner::Process(pid) = owner { pid.get().cast_signed() } else { -1 };
                Ok(Some(PartLock { is_exclusive: Some(kind == LockKind::Write), first, last, pid }))
            }
            _ => Err(Errno::NOLCK),
        }
    }

    /// Names by its fabric's number the process that has a lock of this node's kernel.
    fn with_holder(&self, found: PartLock) -> PartLock {
        let Ok(host_pid) = u32::try_from(found.pid) else { return found };
        PartLock {
            pid: self.local().users.get(&host_pid).map_or(0, |pid| pid.get().cast_signed()),
            ..found
        }
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.0.local().pending.remove(&self.1);
    }
}
