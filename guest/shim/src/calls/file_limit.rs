//! `RLIMIT_FSIZE` (getrlimit(2)) for calls that a daemon makes on a file: its kernel knows the daemon's limit only.
//!
//! Where a write begins is asked first, so another writer may come in between, and the file get longer by one write than it may.

use super::remote;
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::thread::Thread;
use dunix_shim_core::fcntl::{F_GETFL, O_APPEND};
use dunix_shim_core::nr;
use dunix_shim_core::signal::DEAF;
use dunix_shim_core::stat::FileType;

/// A call's number and arguments.
type Call = (u64, [u64; 6]);

/// The call, or a shorter one in its place; `None`: the file would get too long (`EFBIG`).
pub(super) fn fit(thread: &Thread, call: Call) -> Option<Call> {
    let grows = matches!(call.0, nr::FTRUNCATE | nr::FALLOCATE | nr::WRITE | nr::PWRITE64)
        || matches!(call.0, nr::WRITEV | nr::PWRITEV | nr::PWRITEV2);
    match grows.then(own).flatten() {
        Some(limit) => fit_to(thread, call, limit),
        None => Some(call),
    }
}

/// The process's limit in bytes, if it has one.
pub(super) fn own() -> Option<u64> {
    const RLIMIT_FSIZE: u64 = 1;
    let mut limits = [u64::MAX; 2];
    // SAFETY: writes the two words only.
    unsafe { host::call(nr::GETRLIMIT, [RLIMIT_FSIZE, limits.as_mut_ptr() as u64, 0, 0, 0, 0]) }
        .ok()?;
    Some(limits[0]).filter(|soft| *soft != u64::MAX)
}

#[inline(never)] // It asks the home in turn.
fn fit_to(thread: &Thread, call @ (number, args): Call, limit: u64) -> Option<Call> {
    const SEEK_CUR: u64 = 1;
    const RWF_APPEND: u64 = 0x10;
    const FALLOC_FL_PUNCH_HOLE: u64 = 2;
    let [fd, second, third, fourth, ..] = args;
    let size = match remote::status(thread, DEAF, host::int_arg(fd)) {
        Ok(stat) if stat.file_type() == FileType::Regular => stat.size,
        _ => return Some(call),
    };
    // What is wrong with a call otherwise, such as a negative number, its kernel says.
    let unless_beyond =
        |end: u64| (end.cast_signed() < 0 || end <= size.max(limit)).then_some(call);
    let bytes = match number {
        nr::FTRUNCATE => return unless_beyond(second),
        nr::FALLOCATE if second & FALLOC_FL_PUNCH_HOLE != 0 => return Some(call),
        nr::FALLOCATE => return unless_beyond(third.wrapping_add(fourth)),
        nr::WRITE | nr::PWRITE64 => third,
        _ => remote::vector_bytes(second, third).unwrap_or(0),
    };
    let ask = |number, what, whence| remote::run(thread, DEAF, number, [fd, what, whence, 0, 0, 0]);
    let has_offset =
        !matches!((number, fourth), (nr::WRITE | nr::WRITEV, _) | (nr::PWRITEV2, u64::MAX));
    let appends = number == nr::PWRITEV2 && args[5] & RWF_APPEND != 0;
    let start = match ask(nr::FCNTL, F_GETFL, 0).cast_unsigned() & O_APPEND {
        0 if appends => size,
        0 if has_offset => fourth,
        0 => ask(nr::LSEEK, 0, SEEK_CUR).cast_unsigned(),
        _ => size,
    };
    if bytes == 0 || start.cast_signed() < 0 || start.saturating_add(bytes) <= limit {
        return Some(call);
    }
    let room = limit.checked_sub(start).filter(|room| *room > 0)?;
    let [from, bytes] = match number {
        nr::WRITE | nr::PWRITE64 => [second, third],
        _ => first_part(second, third).unwrap_or_default(),
    };
    let number = if has_offset || appends { nr::PWRITE64 } else { nr::WRITE };
    Some((number, [fd, from, bytes.min(room), start, 0, 0]))
}

/// The first part of a vector that is not empty.
fn first_part(vector: u64, parts: u64) -> Option<[u64; 2]> {
    let part = |index: u64| guest::read::<[u64; 2]>(GuestAddr(vector).plus(index * 16)).ok();
    (0..parts).map_while(part).find(|[_, bytes]| *bytes > 0)
}
