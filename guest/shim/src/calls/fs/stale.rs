//! Calls whose names another node changes meanwhile.
//!
//! A kernel looks a name up, and then asks about the file that it has found. If that has been replaced or removed in between, the answer is
//! `ESTALE`. So it is if the kernel finds a directory that it knows by another name, and cannot lock that at once (`d_splice_alias`,
//! fs/dcache.c). The kernel begins anew then, but only once. Such a call has had no effect, so it is made again.

use crate::calls::Answer;
use crate::host;
use dunix_shim_core::paths::{AT_EMPTY_PATH, Paths, Place};
use dunix_shim_core::{Errno, nr};

/// How often others may be faster.
const TRIES_MAX: u32 = 256;
/// Before each further try it waits so much longer, a third of a second in all: a node that has the directory answers all tries sooner than the
/// holder of the lock may get a processor, and nothing tells when he lets go.
const PAUSE_NS: u64 = 10_000;

/// Whether a call has ended so.
pub(crate) fn is_it(result: i64) -> bool {
    result == Errno::ESTALE.as_result()
}

/// Makes a call until it ends otherwise, unless the folder that it begins in is stale itself: that stays so.
pub(crate) fn outlast(paths: Paths, args: [u64; 6], mut call: impl FnMut() -> Answer) -> Answer {
    let (Paths::Uses(place) | Paths::Makes(place) | Paths::Names(place, _)) = paths;
    let folder = folder_of(place, args);
    let is_lost =
        || host::fstatat(folder, c"".as_ptr() as u64, AT_EMPTY_PATH).err() == Some(Errno::ESTALE);
    for tried in 0..TRIES_MAX {
        match call() {
            Answer::Return(result) if is_it(result) && !is_lost() => {
                pause(u64::from(tried) * PAUSE_NS)
            }
            answer => return answer,
        }
    }
    Answer::Return(Errno::ESTALE.as_result())
}

/// Where a path begins.
pub(crate) fn folder_of(place: Place, args: [u64; 6]) -> u64 {
    if place.has_folder { args[place.at - 1] } else { host::AT_FDCWD }
}

fn pause(nanoseconds: u64) {
    let span = [0, nanoseconds];
    // SAFETY: reads the `timespec`. A signal only makes it shorter.
    let _ = unsafe { host::call(nr::NANOSLEEP, [span.as_ptr() as u64, 0, 0, 0, 0, 0]) };
}
