//! Opening, duplicating and closing: which descriptors are private, and which live elsewhere.
//!
//! *Private*: no other process shares the open file description; so it may be reopened at another node. Set by opening, kept by
//! duplicates inside the process, lost by all at fork and when descriptors are sent.

use super::remote::Attempt;
use super::{sigio, terminal};
use crate::arch::frame::Context;
use crate::arch::gadget::{self, Request};
use crate::calls::Answer;
use crate::calls::fs::{fifo, tmpfile, truncate};
use crate::calls::locks::lease;
use crate::calls::mm::spread;
use crate::calls::net::linger;
use crate::doorbell::{node_facts, ring};
use crate::host;
use crate::process::Process;
use crate::restart::{self, Earlier};
use crate::thread::Thread;
use core::sync::atomic::Ordering;
use dunix_guest_abi::doorbell::{OP_PIPE_SIZE, OP_REMOTE_FD, REMOTE_FD_WORDS};
use dunix_shim_core::fcntl::{
    F_DUPFD, F_DUPFD_CLOEXEC, F_GETPIPE_SZ, F_SETFD, F_SETPIPE_SZ, O_WRONLY,
};
use dunix_shim_core::{Errno, nr, proc_path};

const CLOSE_RANGE_UNSHARE: u32 = 2;
/// How often a FIFO is opened that a move or its deletion brings elsewhere each time; then it is `EREMOTE`.
const OPENS_MAX: u32 = 64;
/// Descriptors that the bitmaps cover, but that of remote ones.
pub(crate) const TRACKED: u32 = 1024;
const _: () = assert!(TRACKED as usize == 64 * REMOTE_FD_WORDS);

/// Handles a call on the descriptor table.
pub(crate) fn try_handle(
    thread: &Thread,
    context: &Context,
    number: u64,
    args: [u64; 6],
) -> Option<Answer> {
    let process = thread.process();
    // SAFETY: the guest's own call.
    let close = || Answer::from(unsafe { host::call(number, args) });
    match number {
        nr::CLOSE if process.remote.has(host::int_arg(args[0])) => {
            let fd = host::int_arg(args[0]);
            Some(process.remote.change_one(fd, || {
                forget(process, fd);
                close()
            }))
        }
        nr::CLOSE => {
            note_closed(process, host::int_arg(args[0]));
            let may_linger = linger::may_be(args[0]);
            Some(if may_linger {
                linger::close(thread, context.mask, args[0])
            } else {
                Answer::PassOn
            })
        }
        nr::CLOSE_RANGE if host::uint_arg(args[2]) & !CLOSE_RANGE_UNSHARE == 0 => {
            let [first, last] = [args[0], args[1]].map(host::uint_arg);
            (first..=last.min(TRACKED)).for_each(|fd| note_closed(process, fd.cast_signed()));
            let is_meant = |fd: &i32| (first..=last).contains(&fd.cast_unsigned());
            process.record_fds.high().filter(is_meant).for_each(|fd| note_closed(process, fd));
            let mut remote = process.remote.all().filter(is_meant).peekable();
            let has_remote = remote.peek().is_some();
            Some(if has_remote { close_remote(process, remote, close) } else { Answer::PassOn })
        }
        nr::DUP | nr::DUP2 | nr::DUP3 => Some(duplicate(process, number, args).into()),
        nr::FCNTL => fcntl(thread, number, args),
        _ => None,
    }
}

/// Issues a call that opens a file, and marks the descriptor as private.
pub(crate) fn opened(thread: &Thread, context: &Context, number: u64, args: [u64; 6]) -> Answer {
    let request = Request { mask: context.mask, nr: number, args };
    // SAFETY: the guest's own call, its path perhaps in the shim's memory.
    let result = unsafe { lease::past_leases(thread, &request) };
    end_open(thread, context, &request, result)
}

/// The same for a path that means something else at another node: after a move the guest makes the call anew, also one that has waited.
pub(crate) fn opened_here(
    thread: &Thread,
    context: &Context,
    number: u64,
    args: [u64; 6],
) -> Answer {
    let (request, mut earlier) =
        (Request { mask: context.mask, nr: number, args }, Earlier::Nothing);
    // SAFETY: the guest's own call.
    let Some(end) = (unsafe { restart::turn(thread, &request, &mut earlier) }) else {
        thread.has_waited.set(thread.has_waited.get() || earlier != Earlier::Nothing);
        return Answer::Return(gadget::NOT_BEGUN);
    };
    end_open(thread, context, &request, end.result)
}

/// Does what the host could not, by its result.
fn end_open(thread: &Thread, context: &Context, request: &Request, mut result: i64) -> Answer {
    let (number, args) = (request.nr, request.args);
    for _ in 0..OPENS_MAX {
        if !fifo::is_elsewhere(result) {
            break;
        }
        match fifo::open(thread, context, number, args) {
            Attempt::Ended(result) => return Answer::Return(result),
            Attempt::Here(_) if thread.has_signal(context.mask) => result = gadget::NOT_BEGUN,
            // SAFETY: the guest's own call, its path perhaps in the shim's memory.
            Attempt::Here(_) => result = unsafe { restart::here(thread, request) },
        }
    }
    if tmpfile::is_refused(number, args, result) {
        result = match tmpfile::open(thread.process(), number, args) {
            Ok(fd) => fd.cast_signed(),
            Err(error) => error.as_result(),
        };
    }
    if let Ok(fd) = i32::try_from(result)
        && fd >= 0
    {
        note_opened(thread, fd);
        terminal::opened(thread, number, args, fd);
        truncate::after_open(thread, request, fd);
    }
    Answer::Return(result)
}

/// A file was opened: nobody shares it.
pub(crate) fn note_opened(thread: &Thread, fd: i32) {
    note_closed(thread.process(), fd);
    thread.process().private.insert(fd);
    spread::note(thread.process(), fd);
}

/// The daemon has given a descriptor for what another node has opened with these flags.
pub(crate) fn note_given(thread: &Thread, fd: i32, flags: u64) {
    note_closed(thread.process(), fd);
    thread.process().remote.insert(fd);
    // Without it, calls that are native otherwise meet the placeholder.
    let _ = crate::filter::widen(thread.process());
    if flags & host::O_CLOEXEC == 0 {
        // SAFETY: sets the flag only.
        let _ = unsafe { host::call(nr::FCNTL, [host::fd_arg(fd), F_SETFD, 0, 0, 0, 0]) };
    }
}

/// What was known of a number's descriptor, if that lives here, is nothing of the next one's.
pub(crate) fn note_closed(process: &Process, fd: i32) {
    process.grants.forget(fd);
    process.texts.forget(fd);
    process.private.remove(fd);
    process.record_fds.remove(fd);
    process.spread.remove(fd);
    process.watchable.remove(fd);
    process.plain_folders.remove(fd);
    process.no_terminals.remove(fd);
}

/// Whether the process may have one more descriptor. The kernel looks for a number before it finds that a folder cannot be written.
pub(crate) fn is_any_free() -> bool {
    host::openat(host::AT_FDCWD, b"/\0", O_WRONLY) != Err(Errno::EMFILE)
}

/// Whether a call opens a file.
pub(crate) fn is_open(number: u64) -> bool {
    matches!(number, nr::OPEN | nr::OPENAT | nr::OPENAT2 | nr::CREAT)
}

/// What the host's link of a descriptor says, cut at the end of `to`.
pub(crate) fn link_of(fd: u64, to: &mut [u8]) -> Option<&[u8]> {
    let mut link = [0u8; 32];
    write_link(fd, &mut link[..31])?;
    host::readlink(&link, to).ok()
}

/// Writes the path of that link, without a zero, and returns its length.
pub(crate) fn write_link(fd: u64, to: &mut [u8]) -> Option<usize> {
    const PREFIX: &[u8] = b"/proc/self/fd/";
    let (prefix, digits) = to.split_at_mut_checked(PREFIX.len())?;
    prefix.copy_from_slice(PREFIX);
    Some(PREFIX.len() + proc_path::write_number(u64::from(host::uint_arg(fd)), digits)?)
}

fn forget(process: &Process, fd: i32) {
    note_closed(process, fd);
    if process.remote.remove(fd) {
        tell_change(process, fd, -1);
    }
}

/// Tells the daemon of a duplicate of a remote descriptor, or with -1 of its end.
fn tell_change(process: &Process, fd: i32, new: i32) {
    let changing = process.remote.changing_at();
    let _ = ring(OP_REMOTE_FD, [host::fd_arg(fd), host::fd_arg(new), changing, 0]);
}

/// Forgets descriptors and has what stood for them closed at once. A move or a fork in between would take that for the object, also
/// in its duplicates.
fn close_remote<T>(
    process: &Process,
    fds: impl IntoIterator<Item = i32>,
    close: impl FnOnce() -> T,
) -> T {
    process.remote.change(|| {
        fds.into_iter().for_each(|fd| forget(process, fd));
        close()
    })
}

/// Closes a descriptor, wherever its object is.
pub(crate) fn close(process: &Process, fd: i32) {
    close_remote(process, [fd], || host::close(fd));
}

pub(crate) fn duplicate(process: &Process, number: u64, args: [u64; 6]) -> Result<u64, Errno> {
    let [old, wanted] = [args[0], args[1]].map(host::int_arg);
    let duplicate = || {
        // SAFETY: duplicating does not wait.
        let result = unsafe { host::call(number, args) };
        if let Some(new) = result.ok().map(host::int_arg).filter(|new| *new != old) {
            record_duplicate(process, old, new);
        }
        result
    };
    let replaces = matches!(number, nr::DUP2 | nr::DUP3);
    match process.remote.has(old) || replaces && process.remote.has(wanted) {
        true if replaces => process.remote.replace(wanted, duplicate),
        true => process.remote.change(duplicate),
        false => duplicate(),
    }
}

/// Opens a remote descriptor anew by its name: a duplicate that lives at the same home.
pub(crate) fn reopen(thread: &Thread, fd: i32, flags: u64) -> Answer {
    let command = if flags & host::O_CLOEXEC == 0 { F_DUPFD } else { F_DUPFD_CLOEXEC };
    duplicate(thread.process(), nr::FCNTL, [host::fd_arg(fd), command, 0, 0, 0, 0]).into()
}

/// Gives a descriptor of the shim's another number, and leaves the lowest one to the guest. It is closed if there is none.
pub(crate) fn make_way(process: &Process, fd: u64) -> Result<u64, Errno> {
    let next = duplicate(process, nr::FCNTL, [fd, F_DUPFD_CLOEXEC, 0, 0, 0, 0]);
    close(process, host::int_arg(fd));
    next
}

fn record_duplicate(process: &Process, old: i32, new: i32) {
    let is_remote = process.remote.has(old);
    if is_remote && process.remote.has(new) {
        // At no instant do other threads take it for one of this node.
        note_closed(process, new);
        tell_change(process, new, -1);
    } else {
        forget(process, new);
    }
    process.texts.forget(old);
    if process.record_fds.has(old) {
        process.record_fds.insert(new);
    }
    process.spread.duplicate(old, new);
    for known in [&process.private, &process.watchable, &process.plain_folders] {
        known.duplicate(old, new);
    }
    if is_remote {
        tell_change(process, old, new);
        process.remote.insert(new);
    }
}

fn fcntl(thread: &Thread, number: u64, args: [u64; 6]) -> Option<Answer> {
    match u64::from(host::uint_arg(args[1])) {
        F_DUPFD | F_DUPFD_CLOEXEC => Some(duplicate(thread.process(), number, args).into()),
        command @ (F_SETPIPE_SZ | F_GETPIPE_SZ) => Some(pipe_size(command, args).into()),
        _ => sigio::fcntl(thread, args),
    }
}

/// Sets or tells the size of a pipe, which is its reader's if a relay leads there.
fn pipe_size(command: u64, args: [u64; 6]) -> Result<u64, Errno> {
    // SAFETY: the guest's own call, which names no memory.
    let own = unsafe { host::call(nr::FCNTL, args) }?;
    let last = node_facts().last_relayed_pipe.load(Ordering::SeqCst);
    let Some(pipe) = host::identity(args[0]).ok().filter(|pipe| pipe.ino <= last) else {
        return Ok(own);
    };
    let wanted = if command == F_SETPIPE_SZ { own } else { 0 };
    ring(OP_PIPE_SIZE, [args[0], wanted, pipe.dev, pipe.ino])
        .map(|size| if size == 0 { own } else { size })
}
