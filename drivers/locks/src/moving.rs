//! Locks of a process that moves (fcntl(2), `F_SETLK`).
//!
//! ```text
//!  source                                      target
//!  Leaving: who asks here waits                Coming: asked for at the authority, beside the source's,
//!     |                                           |     then locked by the process's new kernel
//!     |                                           `-- stays: the authority forgets the source's
//!  dropped: its kernel has them no more,        dropped: the authority forgets the target's
//!  or it runs here again
//! ```
//!
//! From the moment when the process runs at the target until the source has closed its descriptors both kernels have its
//! locks: a program of the source that was granted what the process has given up meanwhile would be refused by its kernel.

use crate::{Call, Locks, list};
use dunix_ids::{Ino, Pid};
use dunix_wire::locks::{Lock, LockCall, LockKind, LockNotice, LockOwner, LockReply, LockWish};
use std::{
    sync::{Arc, LazyLock, atomic::Ordering},
    time::Duration,
};
use tokio::sync::watch;

/// How long somebody waits at most for a process that leaves with a lock; then the kernel has the word.
const LEAVING_WAIT: Duration = Duration::from_secs(2);
/// How often a lock that comes is asked for, and after what pause; then its process stays where it is.
const TRIES_MAX: u32 = 100;
const TRY_EVERY: Duration = Duration::from_millis(2);

/// A lock that comes with a process.
#[derive(Clone, Copy, Debug)]
pub struct ComingLock {
    /// The process's descriptor of the file.
    pub descriptor: i32,
    /// What it excludes.
    pub kind: LockKind,
    /// The first byte.
    pub first: u64,
    /// The last byte.
    pub last: u64,
}

/// The locks of a process that is about to live here. Dropped, it never was here by this move.
#[derive(Debug)]
pub struct Coming {
    locks: Locks,
    pid: Pid,
    host_pid: u32,
    calls: Vec<Call>,
    /// The first grant.
    grant: Option<u64>,
    stays: bool,
}

/// Files with locks of a process that is about to live elsewhere: who asks for one of them here waits.
#[derive(Debug)]
pub struct Leaving {
    locks: Locks,
    number: u64,
}

impl Locks {
    /// Has the authority know of the locks of a process that comes. Until [`Coming::are_set`] they count as held.
    ///
    /// # Errors
    /// The descriptor of a lock that it cannot have here; there are none then.
    pub async fn come(&self, pid: Pid, host_pid: u32, locks: &[ComingLock]) -> Result<Coming, i32> {
        let (calls, grant, stays) = Default::default();
        let mut coming = Coming { locks: self.clone(), pid, host_pid, calls, grant, stays };
        for &ComingLock { descriptor, kind, first, last } in locks {
            let Some((device, ino)) = self.file_of(host_pid, descriptor) else { continue };
            // An image may name any descriptor, and the kernel is asked last.
            if !list::may_lock(
                &list::info(host_pid, descriptor).unwrap_or_default(),
                ino,
                Some(kind),
            ) {
                return Err(descriptor);
            }
            let call = self.number_call();
            let lock = Lock { owner: LockOwner::Process(pid), kind, first, last };
            {
                let mut local = self.local();
                local.know(device, ino);
                local.users.insert(host_pid, pid);
                local.pending.insert(call, (ino, lock));
            }
            coming.calls.push(call);
            let grant = self.ask_for_own(ino, lock).await.ok_or(descriptor)?;
            coming.grant.get_or_insert(grant);
        }
        Ok(coming)
    }

    /// Asks for a lock that its owner has at another node. A process that is in its way is about to be refused by the kernel there.
    async fn ask_for_own(&self, ino: Ino, lock: Lock) -> Option<u64> {
        for _ in 0..TRIES_MAX {
            match self
                .ask_authority(&LockCall::Ask { ino, lock, wish: LockWish::Try, is_bare: false })
                .await?
            {
                LockReply::Granted { grant } => return Some(grant),
                LockReply::Taken(Lock { owner: LockOwner::Process(_), .. }) => {
                    tokio::time::sleep(TRY_EVERY).await
                }
                _ => break,
            }
        }
        None
    }

    /// A process may leave, with locks of these files, from now on.
    #[must_use]
    pub fn leave(&self, files: Vec<Ino>) -> Leaving {
        let number = self.0.calls.fetch_add(1, Ordering::Relaxed);
        self.local().leaving.insert(number, files);
        Leaving { locks: self.clone(), number }
    }

    /// Waits while a process leaves with a lock of a file.
    pub(crate) async fn wait_for_leavers(&self, ino: Ino) {
        let is_leaving = || self.local().leaving.values().any(|files| files.contains(&ino));
        let settled = async {
            loop {
                let left = self.0.left.notified();
                tokio::pin!(left);
                left.as_mut().enable();
                if !is_leaving() {
                    return;
                }
                left.await;
            }
        };
        if tokio::time::timeout(LEAVING_WAIT, settled).await.is_err() {
            tracing::warn!(ino = ino.0, "a process with a lock has been leaving for long");
        }
    }

    pub(crate) fn number_call(&self) -> Call {
        Call::Here(self.0.calls.fetch_add(1, Ordering::Relaxed))
    }
}

/// The [fault point](dunix_linux::fault) `tries.paired`: the authority does not decide the first try until a second one has come.
pub(crate) async fn hold_back_for_a_test() {
    static TRIES: LazyLock<watch::Sender<u64>> = LazyLock::new(|| watch::Sender::new(0));
    if dunix_linux::fault::is_at("tries.paired") {
        TRIES.send_modify(|tries| *tries += 1);
        // The sender is never dropped.
        let _ = TRIES.subscribe().wait_for(|tries| *tries >= 2).await;
    }
}

impl Coming {
    /// The process's kernel has them now.
    pub fn are_set(&mut self) {
        let mut local = self.locks.local();
        for call in self.calls.drain(..) {
            local.pending.remove(&call);
        }
    }

    /// The process lives here from now on.
    pub fn stay(mut self) {
        self.stays = true;
        if let Some(grant) = self.grant {
            self.locks.tell_authority(LockNotice::Came { pid: self.pid, grant });
        }
    }
}

impl Drop for Coming {
    fn drop(&mut self) {
        self.are_set();
        if self.stays {
            return;
        }
        let mut local = self.locks.local();
        // The authority may have answered so late that a further move has brought the process. Then what was granted for this one is
        // confirmed away.
        let is_own = |host_pid: &u32, pid: &mut Pid| (*host_pid, *pid) == (self.host_pid, self.pid);
        let has_asked = local.users.extract_if(.., is_own).count() > 0;
        if has_asked && !local.is_user(self.pid) {
            self.locks.tell_gone(local, self.pid);
        }
    }
}

impl Drop for Leaving {
    fn drop(&mut self) {
        self.locks.local().leaving.remove(&self.number);
        self.locks.0.left.notify_waiters();
    }
}

impl std::fmt::Debug for Locks {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Locks(inner) = self;
        formatter
            .debug_struct("Locks")
            .field("node", &inner.me)
            .field("shared", &Arc::strong_count(inner))
            .finish()
    }
}
