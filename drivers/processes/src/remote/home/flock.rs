//! Locks of a description that has its home here, for a process elsewhere: flock(2), and `F_OFD_SETLK` of fcntl(2) with its kin.

use super::execute::Done;
use super::objects::Object;
use crate::config::LockCall;
use crate::node::Node;
use dunix_ids::Pid;
use dunix_linux::description_locks::{LockAct, PartLock};
use dunix_linux::{Errno, Result};
use dunix_wire::processes::CallOutcome;
use rustix::fs::{major, minor};
use std::sync::Arc;
use tokio::sync::Notify;

/// The number of flock(2).
pub(crate) const FLOCK: u32 = 73;
const LOCK_SH: u64 = 1;
const LOCK_EX: u64 = 2;
const LOCK_NB: u64 = 4;
const LOCK_UN: u64 = 8;
const F_OFD_GETLK: u64 = 36;
const F_OFD_SETLKW: u64 = 38;

/// What an operation of flock(2) does, and whether it waits.
pub(super) fn of_file(operation: u64) -> Result<(LockAct, bool)> {
    let is_exclusive = match operation & 0xffff_ffff & !LOCK_NB {
        LOCK_SH => Some(false),
        LOCK_EX => Some(true),
        LOCK_UN => None,
        _ => return Err(Errno::INVAL),
    };
    Ok((LockAct::Whole(is_exclusive), operation & LOCK_NB == 0))
}

/// The same of a command of fcntl(2), with its `struct flock`.
pub(super) fn of_part(command: u64, flock: &[u8]) -> Result<(LockAct, bool)> {
    let (command, lock) = (command & 0xffff_ffff, PartLock::read(flock)?);
    let act = if command == F_OFD_GETLK { LockAct::Test(lock) } else { LockAct::Set(lock) };
    Ok((act, command == F_OFD_SETLKW))
}

impl Node {
    /// Does it as the fabric lets it; a wait ends when it is cancelled.
    pub(crate) async fn lock_at_home(
        self: &Arc<Node>,
        object: &Arc<Object>,
        caller: (Pid, Pid),
        (act, waits): (LockAct, bool),
        cancelled: &Notify,
    ) -> Result<Done> {
        let (node, described) = (self.clone(), object.clone());
        let describe = move || {
            let descriptor = described.duplicate()?;
            let device = described.file().map_or(0, |(device, _)| device);
            let is_trees = !node.has_alone(&descriptor, device)?;
            Ok::<_, Errno>((descriptor, described.file().filter(|_| is_trees)))
        };
        let described = self.runtime.spawn_blocking(describe).await;
        let (descriptor, file) = described.unwrap_or(Err(Errno::IO))?;
        let file = file.map(|(device, ino)| ((major(device), minor(device)), ino));
        let call = LockCall { descriptor, file, act, waiter: waits.then_some(caller) };
        let found = self.extension.handle_lock_call(call, cancelled).await?;
        let data = match act {
            LockAct::Test(asked) => {
                found.unwrap_or(PartLock { is_exclusive: None, ..asked }).bytes()
            }
            _ => Vec::new(),
        };
        Ok(CallOutcome { data, ..CallOutcome::default() })
    }
}
