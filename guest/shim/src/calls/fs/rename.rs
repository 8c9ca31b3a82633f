//! rename(2) of a directory that another node has moved.
//!
//! A kernel has a directory under one name. Where it finds one that it knows by another name it moves its own entry, but not
//! during a rename: that is `ESTALE` then (`d_splice_alias`, fs/dcache.c). So both names are looked at before it is [made again](stale).

use super::stale;
use crate::arch::frame::Context;
use crate::calls::{Answer, blocking};
use crate::host::{self, AT_FDCWD};
use dunix_shim_core::nr;

/// Renames; `args` are those of the call.
pub(crate) fn rename(context: &Context, number: u64, args: [u64; 6]) -> Answer {
    let names = match number {
        nr::RENAME => [(AT_FDCWD, args[0]), (AT_FDCWD, args[1])],
        _ => [(args[0], args[1]), (args[2], args[3])],
    };
    // SAFETY: the guest's own call.
    let answer = unsafe { blocking(context, number, args) };
    if matches!(answer, Answer::Return(result) if stale::is_it(result)) {
        names.into_iter().for_each(look);
    }
    answer
}

/// Has the kernel look a name up. What is wrong with it the call itself says.
fn look((folder, name): (u64, u64)) {
    let _ = host::fstatat(folder, name, host::AT_SYMLINK_NOFOLLOW);
}
