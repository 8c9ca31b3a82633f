//! Small translations between the host's types and the fabric's.

use dunix_wire::files::{Errno, Kind, Time};
use rustix::fs::{FileType, Timespec, Timestamps, UTIME_OMIT};
use std::{
    fs::File,
    time::{SystemTime, UNIX_EPOCH},
};

/// In a signal set.
const SIGKILL_BIT: u64 = 1 << 8;

pub(crate) fn errno(host: rustix::io::Errno) -> Errno {
    Errno(u16::try_from(host.raw_os_error()).unwrap_or(Errno::EIO.0))
}

pub(crate) fn io_errno(error: &std::io::Error) -> Errno {
    error.raw_os_error().and_then(|raw| u16::try_from(raw).ok()).map_or(Errno::EIO, Errno)
}

pub(crate) fn kind_of(file_type: FileType) -> Option<Kind> {
    Some(match file_type {
        FileType::RegularFile => Kind::File,
        FileType::Directory => Kind::Directory,
        FileType::Symlink => Kind::Symlink,
        FileType::Fifo => Kind::Fifo,
        FileType::Socket => Kind::Socket,
        FileType::CharacterDevice => Kind::CharDevice,
        FileType::BlockDevice => Kind::BlockDevice,
        FileType::Unknown => return None,
    })
}

pub(crate) fn time(secs: i64, nanos: i64) -> Time {
    Time { secs, nanos: u32::try_from(nanos).unwrap_or(0) }
}

/// Whether a thread of this host is being killed (proc(5), `SigPnd`).
pub(crate) fn is_being_killed(thread: u32) -> bool {
    let status = dunix_linux::read_text(format!("/proc/{thread}/status")).unwrap_or_default();
    let pending = status.lines().find_map(|line| line.strip_prefix("SigPnd:"));
    let pending = pending.and_then(|set| u64::from_str_radix(set.trim(), 16).ok());
    pending.is_some_and(|set| set & SIGKILL_BIT != 0)
}

/// Whether a thread of this process sleeps until a page is unlocked (proc(5), `wchan`).
pub(crate) fn waits_for_page(thread: u32) -> bool {
    let place = dunix_linux::read_text(format!("/proc/self/task/{thread}/wchan"));
    place.is_ok_and(|name| name.contains("folio_wait_bit") || name.contains("folio_lock"))
}

/// Whether a thread of this process sleeps as at a lock of the kernel's, and does not just lack a processor (proc(5), `State`).
pub(crate) fn is_blocked(thread: u32) -> bool {
    let status = dunix_linux::read_text(format!("/proc/self/task/{thread}/status"));
    status.is_ok_and(|status| status.contains("\nState:\tD"))
}

pub(crate) fn now() -> Time {
    match SystemTime::now().duration_since(UNIX_EPOCH) {
        Ok(since) => Time {
            secs: i64::try_from(since.as_secs()).unwrap_or(i64::MAX),
            nanos: since.subsec_nanos(),
        },
        Err(_) => Time::default(),
    }
}

/// Gives a file that was just changed the time at which that was asked for, by the clock that dates all else: the host's for files lags.
pub(crate) fn date(file: &File, at: Time) -> Result<(), Errno> {
    set_times(file, None, Some(at))
}

/// Sets those times of a file that are given.
pub(crate) fn set_times(
    file: &File,
    atime: Option<Time>,
    mtime: Option<Time>,
) -> Result<(), Errno> {
    rustix::fs::futimens(file, &timestamps(atime, mtime)).map_err(errno)
}

pub(crate) fn timestamps(atime: Option<Time>, mtime: Option<Time>) -> Timestamps {
    let spec = |time: Option<Time>| match time {
        Some(Time { secs, nanos }) => Timespec { tv_sec: secs, tv_nsec: nanos.into() },
        None => Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
    };
    Timestamps { last_access: spec(atime), last_modification: spec(mtime) }
}

pub(crate) fn io_error(Errno(raw): Errno) -> std::io::Error {
    std::io::Error::from_raw_os_error(raw.into())
}
