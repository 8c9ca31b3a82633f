//! `RLIMIT_FSIZE` (getrlimit(2)) for calls that a daemon makes on a file: its kernel knows the daemon's limit only.
//!
//! Where a write begins is asked first, so another writer may come in between, and the file get longer by one write than it may.

use super::remote;
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::thread::Thread;
use dunix_shim_core::fcntl::{F_GETFL, FALLOC_FL_PUNCH_HOLE, O_APPEND, SEEK_CUR};
use dunix_shim_core::io::{Io, RWF_APPEND};
use dunix_shim_core::nr;
use dunix_shim_core::signal::DEAF;
use dunix_shim_core::stat::FileType;

/// A call's number and arguments.
type Call = (u64, [u64; 6]);

/// The call, or a shorter one in its place; `None`: the file would get too long (`EFBIG`).
pub(super) fn fit(thread: &Thread, call: Call) -> Option<Call> {
    let grows = matches!(call.0, nr::FTRUNCATE | nr::FALLOCATE)
        || Io::of(call.0, &call.1).is_some_and(|io| io.writes);
    match grows.then(own).flatten() {
        Some(limit) => fit_to(thread, call, limit),
        None => Some(call),
    }
}

/// The process's limit in bytes, if it has one.
pub(crate) fn own() -> Option<u64> {
    const RLIMIT_FSIZE: u64 = 1;
    host::limit(RLIMIT_FSIZE)
}

#[inline(never)] // It asks the home in turn.
fn fit_to(thread: &Thread, call @ (number, args): Call, limit: u64) -> Option<Call> {
    let [fd, second, third, fourth, ..] = args;
    let size = match remote::status(thread, DEAF, host::int_arg(fd)) {
        Ok(stat) if stat.file_type() == FileType::Regular => stat.size,
        _ => return Some(call),
    };
    // What is wrong with a call otherwise, such as a negative number, its kernel says.
    let unless_beyond =
        |end: u64| (end.cast_signed() < 0 || end <= size.max(limit)).then_some(call);
    let Some(io) = Io::of(number, &args) else {
        return match number {
            nr::FTRUNCATE => unless_beyond(second),
            _ if second & FALLOC_FL_PUNCH_HOLE != 0 => Some(call),
            _ => unless_beyond(third.wrapping_add(fourth)),
        };
    };
    let bytes = remote::bytes_of(io, &args).unwrap_or(0);
    let ask = |number, what, whence| remote::run(thread, DEAF, number, [fd, what, whence, 0, 0, 0]);
    let offset = if io.flags & RWF_APPEND == 0 { io.offset } else { Some(size) };
    let start = match ask(nr::FCNTL, F_GETFL, 0).cast_unsigned() & O_APPEND {
        0 => offset.unwrap_or_else(|| ask(nr::LSEEK, 0, SEEK_CUR).cast_unsigned()),
        _ => size,
    };
    if bytes == 0 || start.cast_signed() < 0 || start.saturating_add(bytes) <= limit {
        return Some(call);
    }
    let room = limit.checked_sub(start).filter(|room| *room > 0)?;
    let [from, bytes] =
        if io.is_vector { first_part(second, third).unwrap_or_default() } else { [second, third] };
    Some((Io { offset, ..io }.plain_number(), [fd, from, bytes.min(room), start, 0, 0]))
}

/// The first part of a vector that is not empty.
fn first_part(vector: u64, parts: u64) -> Option<[u64; 2]> {
    let part = |index: u64| guest::read::<[u64; 2]>(GuestAddr(vector).plus(index * 16)).ok();
    (0..parts).map_while(part).find(|[_, bytes]| *bytes > 0)
}
