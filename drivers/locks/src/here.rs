//! Locks for open file descriptions that live here and are used from other nodes.

use crate::{Answer, Call, How, Locks, list};
use dunix_ids::{Ino, Pid};
use dunix_linux::description_locks::{LockAct, PartLock};
use dunix_wire::locks::{Lock, LockKind, LockOwner};
use rustix::io::Errno;
use std::{
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    sync::{Arc, Mutex, PoisonError, atomic::Ordering},
    time::Duration,
};
use tokio::sync::Notify;

/// How soon what this node's kernel has refused is tried again, at first and at most.
const TRY_FIRST: Duration = Duration::from_millis(1);
const TRY_MAX: Duration = Duration::from_millis(16);

/// When the authority is asked again though it has not called: it forgets those who wait when it ends, or their process leaves this node.
const ASK_AGAIN: Duration = Duration::from_millis(250);

/// Held while a whole file is locked, and from a look at such a lock until it is given up. Neither waits.
static WHOLE: Mutex<()> = Mutex::new(());

/// What a description that lives here is to do about a lock.
#[derive(Debug)]
pub struct FileLock {
    /// One of its descriptors.
    pub descriptor: OwnedFd,
    /// Its file, if that is the tree's: the number of the file system (major, minor), and the file's.
    pub file: Option<((u32, u32), Ino)>,
    /// What.
    pub act: LockAct,
    /// The process and the thread that wait for it, if the call is one that does.
    pub waiter: Option<(Pid, Pid)>,
}

/// What is about to be locked counts as held until this is dropped.
struct Pending<'a>(&'a Locks, Call);

/// A thread elsewhere is woken here until this is dropped.
struct Waiting<'a>(&'a Locks, Call);

/// What a try came to, unless it is refused.
enum Tried {
    Done(Option<PartLock>),
    /// The caller has a place at the authority.
    Waits,
}

impl Locks {
    /// As [`LockAct::run`], for all nodes. Only a wait is `cancelled`: a lock that is free is had, however often signals come.
    ///
    /// # Errors
    /// `EAGAIN` if somebody else has it and the call does not wait, `EINTR`, `ENOLCK` without a word from the authority, else the host's.
    pub async fn lock_here(
        &self,
        lock: &FileLock,
        cancelled: &Notify,
    ) -> Result<Option<PartLock>, Errno> {
        let mut converts =
            lock.act == LockAct::Whole(Some(true)) && list::may_share(lock.descriptor.as_fd());
        let Some((pid, tid)) = lock.waiter else {
            return match self.try_here(lock, self.number_call(), How::Try, converts).await? {
                Tried::Done(found) => Ok(found),
                Tried::Waits => Err(Errno::NOLCK),
            };
        };
        let call = Call::Afar { pid, tid, number: self.0.calls.fetch_add(1, Ordering::Relaxed) };
        let (woken, _waiting) = (Arc::new(Notify::new()), Waiting(self, call));
        self.local().afar.insert(call, woken.clone());
        let mut next = TRY_FIRST;
        let errno = loop {
            // A question is not cancelled: the authority would give him a place after he has given it up.
            let pause = match self.try_here(lock, call, How::Wait, converts).await {
                Ok(Tried::Done(found)) => return Ok(found),
                Ok(Tried::Waits) => ASK_AGAIN,
                Err(Errno::AGAIN) => next,
                Err(errno) => break errno,
            };
            // What the description has from now on, another call has locked.
            converts = false;
            next = (next * 2).min(TRY_MAX);
            tokio::select! {
                biased;
                () = cancelled.notified() => break Errno::INTR,
                _ = tokio::time::timeout(pause, woken.notified()) => {}
            }
        };
        self.give_up(tid);
        Err(errno)
    }

    /// `converts`: a shared lock of the whole file is to become an exclusive one.
    async fn try_here(
        &self,
        lock: &FileLock,
        call: Call,
        how: How,
        converts: bool,
    ) -> Result<Tried, Errno> {
        let run = |act: LockAct| -> Result<Tried, Errno> {
            Ok(Tried::Done(act.run(lock.descriptor.as_fd())?.map(|found| self.with_holder(found))))
        };
        let PartLock { is_exclusive, first, last, .. } = lock.act.lock();
        let file = lock.file.filter(|file| self.is_of_tree(*file));
        let (Some((device, ino)), Some(is_exclusive)) = (file, is_exclusive) else {
            return run(lock.act);
        };
        self.local().know(device, ino);
        let (owner, how) = match lock.act {
            LockAct::Whole(_) => (LockOwner::Flocks(self.0.me), how),
            LockAct::Set(_) => (LockOwner::Descriptions(self.0.me), how),
            LockAct::Test(_) => (LockOwner::Descriptions(self.0.me), How::Test),
        };
        if matches!(owner, LockOwner::Descriptions(_)) {
            self.wait_for_leavers(ino).await;
        }
        let kind = if is_exclusive { LockKind::Write } else { LockKind::Read };
        let pending = Pending(self, call);
        let answer =
            self.ask_about(pending.1, (ino, Lock { owner, kind, first, last }), how, false).await;
        if converts && matches!(answer, Answer::Taken(_) | Answer::Waits) {
            give_up_shared(lock.descriptor.as_fd())?;
        }
        match (answer, lock.act) {
            (Answer::Granted, act @ LockAct::Whole(_)) => {
                let _turn = WHOLE.lock().unwrap_or_else(PoisonError::into_inner);
                run(act)
            }
            (Answer::Granted, act) => run(act),
            (Answer::Waits, _) => Ok(Tried::Waits),
            (Answer::Taken(_), LockAct::Whole(_) | LockAct::Set(_)) => Err(Errno::AGAIN),
            (Answer::Taken(Lock { owner, kind, first, last }), LockAct::Test(_)) => {
                let pid =
                    if let LockOwner::Process(pid) = owner { pid.get().cast_signed() } else { -1 };
                let is_exclusive = Some(kind == LockKind::Write);
                Ok(Tried::Done(Some(PartLock { is_exclusive, first, last, pid })))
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

/// As the kernel does when a lock is to be another one and is in others' way. The refusal may be older than what another call was granted.
fn give_up_shared(descriptor: BorrowedFd<'_>) -> Result<(), Errno> {
    let _turn = WHOLE.lock().unwrap_or_else(PoisonError::into_inner);
    if list::may_share(descriptor) {
        LockAct::Whole(None).run(descriptor)?;
    }
    Ok(())
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.local().afar.remove(&self.1);
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.0.local().pending.remove(&self.1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::{MemfdFlags, memfd_create};
    use std::{fs::File, os::fd::AsRawFd};

    #[test]
    fn a_late_refusal_leaves_an_exclusive_lock() {
        for (is_exclusive, then) in [(false, Ok(None)), (true, Err(Errno::AGAIN))] {
            let file = memfd_create("locked", MemfdFlags::CLOEXEC).unwrap();
            let other = File::open(format!("/proc/self/fd/{}", file.as_raw_fd())).unwrap();
            LockAct::Whole(Some(is_exclusive)).run(file.as_fd()).unwrap();
            give_up_shared(file.as_fd()).unwrap();
            assert_eq!(LockAct::Whole(Some(true)).run(other.as_fd()), then);
        }
    }
}
