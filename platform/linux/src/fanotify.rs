//! What other processes change in directories (fanotify(7), as far as it needs no capability). Unlike inotify(7) it tells which changes are the
//! listener's own.

use crate::{Result, check};
use rustix::fs::inotify::ReadFlags;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

const NAMES: u64 = libc::FAN_CREATE | libc::FAN_DELETE | libc::FAN_MOVE;
const CONTENTS: u64 = libc::FAN_MODIFY | libc::FAN_CLOSE_WRITE | libc::FAN_ATTRIB;
/// `MAX_HANDLE_SZ`
const HANDLE_BYTES_MAX: usize = 128;
/// What `struct file_handle` has before the handle: its length and type.
const HANDLE_HEAD: usize = 8;

/// Names a directory within its file system: the bytes of a `struct file_handle`.
pub type Handle = Vec<u8>;

/// What somebody else has done; events have the bits of inotify(7).
#[derive(Debug)]
pub enum Change {
    /// A name leads to another file, or to none.
    Name(Handle, Vec<u8>, ReadFlags),
    /// The data or attributes of what it leads to; `.` is the directory.
    File(Handle, Vec<u8>, ReadFlags),
    /// The listener himself has renamed something to this: earlier events may mean it by its former name.
    Renamed(Handle, Vec<u8>),
    /// The directory is no more.
    Removed(Handle),
    /// Anything: events were lost.
    Unknown,
}

/// Makes a listener, which is readable while it has events, and does not block.
///
/// # Errors
/// What fanotify_init(2) reports.
pub fn listen() -> Result<OwnedFd> {
    let flags = libc::FAN_CLOEXEC | libc::FAN_NONBLOCK | libc::FAN_REPORT_DFID_NAME;
    // SAFETY: takes numbers only.
    let raw = unsafe { libc::fanotify_init(flags, 0) };
    check(raw.into())?;
    // SAFETY: the descriptor is new, and nobody else's.
    Ok(unsafe { OwnedFd::from_raw_fd(raw) })
}

/// Has a listener hear of a directory and what is in it; returns what events call that.
///
/// # Errors
/// What name_to_handle_at(2) and fanotify_mark(2) report: not all file systems have handles.
pub fn mark(listener: BorrowedFd<'_>, directory: BorrowedFd<'_>) -> Result<Handle> {
    let (mut room, mut mount) = ([0_u8; HANDLE_HEAD + HANDLE_BYTES_MAX], 0_i32);
    room[..4].copy_from_slice(&HANDLE_BYTES_MAX.to_le_bytes()[..4]);
    let (at, itself) = (directory.as_raw_fd(), c".".as_ptr());
    // SAFETY: the kernel reads the name, and writes the number and no longer a handle than the room says.
    check(unsafe {
        libc::syscall(libc::SYS_name_to_handle_at, at, itself, room.as_mut_ptr(), &raw mut mount, 0)
    })?;
    let mask =
        NAMES | CONTENTS | libc::FAN_DELETE_SELF | libc::FAN_ONDIR | libc::FAN_EVENT_ON_CHILD;
    let listener = listener.as_raw_fd();
    // SAFETY: the kernel reads the name.
    check(unsafe { libc::fanotify_mark(listener, libc::FAN_MARK_ADD, mask, at, itself) }.into())?;
    Ok(split_handle(&room).ok_or(crate::Errno::OVERFLOW)?.0)
}

/// Takes some hundred events, and returns what they tell, in its order.
///
/// # Errors
/// `EAGAIN` if there is none.
pub fn read(listener: BorrowedFd<'_>) -> Result<Vec<Change>> {
    let mut room = [0; 32 << 10];
    let count = rustix::io::read(listener, &mut room)?;
    let (mut rest, mut changes, own) = (&room[..count], Vec::new(), std::process::id());
    while let Some((event, next)) =
        word(rest, 0).and_then(|length| rest.split_at_checked(length as usize))
    {
        changes.extend(change_of(event, own));
        rest = next;
    }
    Ok(changes)
}

/// Reads `struct fanotify_event_metadata`, and the `struct fanotify_event_info_fid` behind it.
fn change_of(event: &[u8], own: u32) -> Option<Change> {
    const MASK_AT: usize = 8;
    const PID_AT: usize = 20;
    const HANDLE_AT: usize = 36;
    let mask = u64::from(word(event, MASK_AT)?);
    if mask & libc::FAN_Q_OVERFLOW != 0 {
        return Some(Change::Unknown);
    }
    let is_own = word(event, PID_AT)? == own;
    if is_own && mask & libc::FAN_MOVED_TO == 0 {
        return None;
    }
    let (directory, name) = split_handle(event.get(HANDLE_AT..)?)?;
    let name = name.split(|byte| *byte == 0).next()?.to_vec();
    let events = ReadFlags::from_bits_retain(word(event, MASK_AT)?);
    Some(match mask {
        _ if is_own => Change::Renamed(directory, name),
        _ if mask & libc::FAN_DELETE_SELF != 0 => Change::Removed(directory),
        _ if mask & NAMES != 0 => Change::Name(directory, name, events),
        _ => Change::File(directory, name, events),
    })
}

fn split_handle(bytes: &[u8]) -> Option<(Handle, &[u8])> {
    let (handle, rest) = bytes.split_at_checked(HANDLE_HEAD + word(bytes, 0)? as usize)?;
    Some((handle.to_vec(), rest))
}

fn word(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(*bytes.get(at..)?.first_chunk()?))
}
