//! Names in a directory that has been removed, and has stayed at another node for that.
//!
//! What stands for it here is no directory, so the host says `ENOTDIR`; its home would find no name in it, and make none.

use super::{Answer, prompt, remote, status};
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::thread::Thread;
use dunix_shim_core::Errno;
use dunix_shim_core::paths::{Paths, Place};
use dunix_shim_core::signal::SigSet;
use dunix_shim_core::stat::FileType;

/// Whether a call may have ended so.
pub(super) fn may_be_it(result: i64) -> bool {
    result == Errno::ENOTDIR.as_result() && !Thread::current().process().remote.is_empty()
}

/// The answer to such a call, if one of its paths begins in such a directory.
pub(super) fn answer(
    thread: &Thread,
    mask: SigSet,
    paths: Paths,
    args: [u64; 6],
) -> Option<Answer> {
    let of = |place: Place| {
        let fd = place.has_folder.then(|| host::int_arg(args[place.at - 1]))?;
        let is_relative = guest::read::<u8>(GuestAddr(args[place.at])).ok()? != b'/';
        if !is_relative || !thread.process().remote.has(fd) {
            return None;
        }
        match remote::status_at_home(thread, prompt::mask(thread, mask), fd).transpose()? {
            Ok(stat) => (stat.file_type() == FileType::Directory && stat.nlink == 0)
                .then_some(Answer::Return(Errno::ENOENT.as_result())),
            Err(error) => Some(status::failed(error)),
        }
    };
    match paths {
        Paths::Uses(place) | Paths::Makes(place) => of(place),
        Paths::Names(old, new) => of(old).or_else(|| of(new)),
    }
}
