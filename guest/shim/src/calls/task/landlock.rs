//! Landlock (landlock(7)): the kernel keeps its rules for files. Those for ports and signals would not see what the daemon does for a
//! process, so they are unknown here, as to an older kernel.

use crate::calls::Answer;
use crate::guest::{self, GuestAddr};
use crate::thread::Thread;
use crate::{filter, host};
use dunix_shim_core::{Errno, nr};

/// `LANDLOCK_CREATE_RULESET_VERSION`.
const ASKS_VERSION: u64 = 1;
/// The last version that has rules for files only.
const VERSION_MAX: u64 = 3;
/// Bytes of the attributes that it has.
const ATTRIBUTE_BYTES: u64 = 8;

/// landlock_create_ruleset(2).
pub(crate) fn create_ruleset(args: [u64; 6]) -> Answer {
    if args[2] == ASKS_VERSION {
        // SAFETY: only asks.
        let version = unsafe { host::call(nr::LANDLOCK_CREATE_RULESET, args) };
        return version.map(|version| version.min(VERSION_MAX)).into();
    }
    match guest::check_unknown(GuestAddr(args[0]), ATTRIBUTE_BYTES, args[1]) {
        Ok(()) => Answer::PassOn,
        Err(error) => Answer::from(Err(error)),
    }
}

/// landlock_restrict_self(2). What the caller starts must be bound as well, so it stays on this node.
pub(crate) fn restrict_self(thread: &Thread, args: [u64; 6]) -> Answer {
    // Flags are of later versions, and one of them restricts other threads.
    if host::uint_arg(args[1]) != 0 {
        return Answer::from(Err(Errno::EINVAL));
    }
    // SAFETY: the guest's own call.
    let result = unsafe { host::call(nr::LANDLOCK_RESTRICT_SELF, args) };
    result.and_then(|_| filter::mark(thread.process())).map(|()| 0).into()
}

/// Whether the caller is forbidden to execute an open file, which the shim only reads. Kernels tell since Linux 6.8: they open a program
/// before they look at its arguments.
pub(super) fn forbids_executing(fd: i32) -> bool {
    const NOWHERE: u64 = u64::MAX;
    if !filter::may_be_marked() {
        return false;
    }
    let args = [host::fd_arg(fd), c"".as_ptr() as u64, NOWHERE, 0, host::AT_EMPTY_PATH, 0];
    // SAFETY: executes nothing, since the arguments cannot be read.
    unsafe { host::call(nr::EXECVEAT, args) == Err(Errno::EACCES) }
}
