//! Calls that move bytes from descriptor to descriptor inside the kernel, if one of them lives at another node: the bytes go
//! through a buffer of the shim's.
//!
//! ```text
//! from a file:            read at a place, write (to a pipe: what it takes at once): what is not written has not been read
//! from a pipe or socket:  wait until there is room, read no more than that, write all of it, whatever comes; from a pipe again, while both are ready
//! tee(2):                 wait until there is room, peek, write what it takes at once: nothing has been taken
//! vmsplice(2):            wait until there is room, write what it takes at once
//! ```

use super::remote;
use crate::arch::gadget::{self, Request};
use crate::calls::fs::status;
use crate::calls::mm::spread;
use crate::calls::net::socket::AF_UNIX;
use crate::calls::time::{poll, timeouts, uninterruptible};
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::park;
use crate::restart::{self, End};
use crate::signal::deliver::INTERRUPTED;
use crate::thread::Thread;
use dunix_guest_abi::doorbell::REMOTE_BYTES_MAX;
use dunix_shim_core::fcntl::{
    F_GETFL, F_GETPIPE_SZ, F_SETPIPE_SZ, O_ACCMODE, O_APPEND, O_NONBLOCK, O_PATH, O_RDONLY,
    O_WRONLY, SEEK_CUR, SEEK_SET,
};
use dunix_shim_core::io::{FIONREAD, PARTS_MAX, RWF_NOWAIT};
use dunix_shim_core::signal::{DEAF, SIGPIPE, SigSet};
use dunix_shim_core::socket::{SO_DOMAIN, SO_SNDBUF};
use dunix_shim_core::stat::{FileType, Stat};
use dunix_shim_core::{Errno, nr};

/// Bytes that go at a time by the stack, and by memory that is mapped for a longer call.
const CHUNK: usize = 8192;
const LARGE_CHUNK: u64 = 128 << 10;
/// Bytes that tee(2) copies at most: all that a pipe takes, unless the machine allows more (pipe(7), `pipe-max-size`).
const TEED_BYTES_MAX: u64 = 1 << 20;
/// Most that a socket is given at a time. A relay's may have less room than the connection that it stands for.
const SOCKET_CHUNK: u64 = 32 << 10;
/// For so much there is room in a pipe that can be written to (pipe(7)).
const PIPE_BUF: usize = 4096;
const EAGAIN: i64 = -11;
const ESPIPE: i64 = -29;
const EOPNOTSUPP: i64 = -95;
pub(super) const SPLICE_F_NONBLOCK: u64 = 2;
/// All flags of splice(2).
pub(super) const SPLICE_F_ALL: u64 = 0xf;

/// The result of sendfile(2), splice(2), copy_file_range(2), vmsplice(2) or tee(2) if one of its descriptors lives at another node.
pub(crate) fn between(thread: &Thread, mask: SigSet, number: u64, args: [u64; 6]) -> Option<i64> {
    let descriptors = match number {
        nr::SENDFILE | nr::TEE => &[0, 1][..],
        nr::SPLICE | nr::COPY_FILE_RANGE => &[0, 2],
        nr::VMSPLICE => &[0],
        _ => return None,
    };
    let process = thread.process();
    let is_far = |fd| process.remote.has(fd) || spread::may_be(process, fd);
    if !descriptors.iter().any(|at| is_far(host::int_arg(args[*at]))) {
        learn_size(number, args);
        return None;
    }
    let [first, second, third, fourth, count, flags] = args;
    Some(match number {
        nr::SENDFILE => {
            let ends = [Place { fd: second, at: third }, Place { fd: first, at: 0 }];
            let held = uninterruptible::mask(thread, mask);
            if fourth != 0
                && let Some(size) = ends[1].pipe_size(thread, held)
            {
                return Some(match ends[0].pipe_size(thread, held) {
                    Some(_) => Errno::EINVAL.as_result(),
                    None => into_pipe(thread, mask, ends, [fourth, size], 0),
                });
            }
            match from_file(thread, mask, ends, fourth) {
                // No write has found out whether it may.
                0 => flags_of(thread, held, first, O_RDONLY).err().unwrap_or(0),
                result => result,
            }
        }
        nr::COPY_FILE_RANGE | nr::SPLICE => {
            let ends = [Place { fd: first, at: second }, Place { fd: third, at: fourth }];
            match number {
                nr::SPLICE => splice(thread, mask, ends, count, flags),
                _ if host::uint_arg(flags) != 0 => Errno::EINVAL.as_result(),
                _ => match range_bytes(thread, uninterruptible::mask(thread, mask), ends, count) {
                    Ok(count) => from_file(thread, mask, ends, count),
                    Err(result) => result,
                },
            }
        }
        nr::VMSPLICE => vmsplice(
            thread,
            mask,
            Place { fd: first, at: 0 },
            [second, third],
            host::uint_arg(fourth).into(),
        ),
        _ => tee(thread, mask, [first, second], third, host::uint_arg(fourth).into()),
    })
}

/// What becomes of such a call that is to be issued again after a move, if a descriptor has stayed behind: what stands for it
/// here takes bytes, too, and nobody reads them.
pub(crate) fn left_behind(thread: &Thread, request: &Request) -> Option<End> {
    let Request { mask, nr: number, args } = *request;
    between(thread, mask, number, args).map(|result| End { result, is_cut: false })
}

/// Of calls that take seekable input only.
fn from_file(thread: &Thread, mask: SigSet, ends: [Place; 2], count: u64) -> i64 {
    let result =
        with_buffer(count, LARGE_CHUNK, |buffer| copy(thread, mask, (ends, false), count, buffer));
    if result == ESPIPE { Errno::EINVAL.as_result() } else { result }
}

/// How many bytes copy_file_range(2) may copy, or else its result. Within one file it must not read what it has written.
#[inline(never)] // Its structures would stay on the stack while the call waits.
fn range_bytes(
    thread: &Thread,
    mask: SigSet,
    [from, to]: [Place; 2],
    count: u64,
) -> Result<u64, i64> {
    let (source, target) = (status_of(thread, mask, from.fd)?, status_of(thread, mask, to.fd)?);
    match [source.file_type(), target.file_type()] {
        [FileType::Regular, FileType::Regular] => {}
        types if types.contains(&FileType::Directory) => return Err(Errno::EISDIR.as_result()),
        _ => return Err(Errno::EINVAL.as_result()),
    }
    if flags_of(thread, mask, to.fd, O_RDONLY)? & O_APPEND != 0 {
        return Err(Errno::EBADF.as_result());
    }
    if (source.dev, source.ino) != (target.dev, target.ino) {
        return Ok(count);
    }
    flags_of(thread, mask, from.fd, O_WRONLY)?;
    let start = value_of(from.start(thread, mask))?;
    let count = count.min(source.size.saturating_sub(start));
    let overlaps = start.abs_diff(value_of(to.start(thread, mask))?) < count;
    if overlaps { Err(Errno::EINVAL.as_result()) } else { Ok(count) }
}

/// Unlike for [`Errno::check`], a call that has not begun has none.
fn value_of(result: i64) -> Result<u64, i64> {
    u64::try_from(result).map_err(|_| result)
}

/// The status flags of a descriptor, unless it is open in the way that is `refused`.
fn flags_of(thread: &Thread, mask: SigSet, fd: u64, refused: u64) -> Result<u64, i64> {
    let flags = value_of(call(thread, mask, nr::FCNTL, [fd, F_GETFL, 0, 0, 0, 0]))?;
    let is_usable = flags & O_PATH == 0 && flags & O_ACCMODE != refused;
    if is_usable { Ok(flags) } else { Err(Errno::EBADF.as_result()) }
}

/// fstat(2), for a call that has had no effect yet.
fn status_of(thread: &Thread, mask: SigSet, fd: u64) -> Result<Stat, i64> {
    remote::status(thread, mask, host::int_arg(fd))
        .map_err(|error| if error == Errno::EINTR { gadget::NOT_BEGUN } else { error.as_result() })
}

/// Where a call reads or writes.
#[derive(Clone, Copy)]
struct Place {
    fd: u64,
    /// The address of an offset; 0: the descriptor's own.
    at: u64,
}

impl Place {
    /// The offset in the file, or an error.
    fn start(self, thread: &Thread, mask: SigSet) -> i64 {
        if self.at == 0 {
            return call(thread, mask, nr::LSEEK, [self.fd, 0, SEEK_CUR, 0, 0, 0]);
        }
        match guest::read::<u64>(GuestAddr(self.at)).map(i64::try_from) {
            Ok(Ok(offset)) => offset,
            Ok(Err(_)) => Errno::EINVAL.as_result(),
            Err(_) => Errno::EFAULT.as_result(),
        }
    }

    /// Its size, if it is a pipe.
    fn pipe_size(self, thread: &Thread, mask: SigSet) -> Option<u64> {
        value_of(call(thread, mask, nr::FCNTL, [self.fd, F_GETPIPE_SZ, 0, 0, 0, 0])).ok()
    }

    /// How much of a pipe of this size is free, if its pages are full ones.
    fn free(self, thread: &Thread, mask: SigSet, size: u64) -> u64 {
        let mut queued = u32::MAX;
        call(thread, mask, nr::IOCTL, [self.fd, FIONREAD.into(), &raw mut queued as u64, 0, 0, 0]);
        size.saturating_sub(core::hint::black_box(queued).into())
    }

    /// How many bytes it surely takes without a wait for its reader, now that it can be written to. `size`: as a pipe.
    fn room(self, thread: &Thread, mask: SigSet, size: Option<u64>) -> u64 {
        let blocks =
            || flags_of(thread, mask, self.fd, O_RDONLY).is_ok_and(|it| it & O_NONBLOCK == 0);
        match size {
            Some(size) if self.free(thread, mask, size) == size => size,
            None if self.start(thread, mask) >= 0 => LARGE_CHUNK,
            // A socket can be written to when a third of its buffer is free, or more. One that does not block must not, also if that is wrong.
            None if blocks() => {
                let bytes = timeouts::option::<u32>(thread, self.fd, SO_SNDBUF).unwrap_or(0);
                (u64::from(bytes) / 4).clamp(PIPE_BUF as u64, SOCKET_CHUNK)
            }
            _ => PIPE_BUF as u64,
        }
    }

    /// Writes what a pipe takes at once, now that it can be written to; `EAGAIN` if another writer has been faster.
    fn offer(self, thread: &Thread, mask: SigSet, [from, bytes]: [u64; 2]) -> i64 {
        let mut done = 0;
        loop {
            let part = [from + done, (bytes - done).min(REMOTE_BYTES_MAX)];
            let args = [self.fd, part.as_ptr() as u64, 1, u64::MAX, 0, RWF_NOWAIT];
            match call(thread, mask, nr::PWRITEV2, args) {
                // A FIFO, or a kernel before 6.4.
                EOPNOTSUPP if done == 0 => {
                    let room = self.room(thread, mask, self.pipe_size(thread, mask));
                    return self.write(thread, mask, [from, bytes.min(room)], 0);
                }
                put if put.cast_unsigned() == part[1] && done + part[1] < bytes => done += part[1],
                failed @ ..0 if done == 0 => return failed,
                put => return done.cast_signed() + put.max(0),
            }
        }
    }

    /// Whether it has one of these events now, and no error.
    fn is_ready(self, thread: &Thread, mask: SigSet, events: u32) -> bool {
        let ready = poll::wait_for(thread, mask, host::int_arg(self.fd), events, false);
        u32::try_from(ready).is_ok_and(|ready| ready & (events | poll::POLLERR) == events)
    }

    /// So many bytes have been moved at an offset of the caller's.
    fn advance(self, bytes: u64) {
        let at = GuestAddr(self.at);
        if self.at != 0
            && let Ok(start) = guest::read::<u64>(at)
        {
            let _ = guest::write(at, &start.wrapping_add(bytes));
        }
    }

    /// Writes behind the first `done` bytes.
    fn write(self, thread: &Thread, mask: SigSet, [from, bytes]: [u64; 2], done: u64) -> i64 {
        if self.at == 0 {
            return call(thread, mask, nr::WRITE, [self.fd, from, bytes, 0, 0, 0]);
        }
        match self.start(thread, mask) {
            start @ 0.. => {
                let place = start.cast_unsigned().wrapping_add(done);
                call(thread, mask, nr::PWRITE64, [self.fd, from, bytes, place, 0, 0])
            }
            error => error,
        }
    }
}

/// A call on a descriptor, wherever it lives.
fn call(thread: &Thread, mask: SigSet, number: u64, args: [u64; 6]) -> i64 {
    if remote::takes(thread, number, &args) {
        return remote::run(thread, mask, number, args);
    }
    let request = Request { mask, nr: number, args };
    // SAFETY: the guest's own descriptor, a buffer of the shim's.
    unsafe { gadget::interruptible(&request) }
}

/// Whether a signal has come during the call.
fn is_signalled(thread: &Thread, mask: SigSet) -> bool {
    thread.has_signal(mask) || uninterruptible::holds_signal(mask)
}

/// Lends a buffer for a call that is to move so many bytes, `most` at a time.
#[inline(never)] // It would be on the stack of every call.
fn with_buffer(count: u64, most: u64, work: impl Fn(&mut [u8]) -> i64) -> i64 {
    let large = (count > CHUNK as u64).then(|| host::with_room(most, &work).ok());
    large.flatten().unwrap_or_else(|| work(&mut [0; CHUNK]))
}

/// Reads at a place and writes: what is not written has not been read, so that nothing is lost. `ESPIPE` if there are no places
/// where it is to read. One that `is_to_pipe` ends where that is full.
fn copy(
    thread: &Thread,
    mask: SigSet,
    ([from, to], is_to_pipe): ([Place; 2], bool),
    count: u64,
    buffer: &mut [u8],
) -> i64 {
    let held = uninterruptible::mask(thread, mask);
    let start = from.start(thread, held);
    if start < 0 {
        return start;
    }
    let mut done: u64 = 0;
    let failed = loop {
        let bytes = (count - done).min(buffer.len() as u64);
        let at = buffer.as_mut_ptr() as u64;
        let place = start.unsigned_abs() + done;
        let got = call(thread, held, nr::PREAD64, [from.fd, at, bytes, place, 0, 0]);
        if got <= 0 {
            break got;
        }
        // What there is room for goes before the handler: else nothing might ever go.
        let is_last = is_signalled(thread, mask)
            && poll::wait_for(thread, held, host::int_arg(to.fd), poll::POLLOUT, false) != 0;
        let (mask, got) = if is_last { (held, got.min(PIPE_BUF as i64)) } else { (mask, got) };
        if thread.has_signal(mask) {
            break gadget::NOT_BEGUN;
        }
        let parks = park::count();
        let put = match is_to_pipe {
            true => to.offer(thread, held, [at, got.unsigned_abs()]),
            false => to.write(thread, mask, [at, got.unsigned_abs()], done),
        };
        if put <= 0 {
            break put;
        }
        done += put.unsigned_abs();
        // A move cuts a write short that waits.
        let is_full = put < got && park::count() == parks;
        if is_full || done >= count || is_last || thread.first_noted().is_some() {
            break 0;
        }
    };
    if done == 0 {
        return failed;
    }
    if from.at == 0 {
        let end = start.unsigned_abs() + done;
        call(thread, DEAF, nr::LSEEK, [from.fd, end, SEEK_SET, 0, 0, 0]);
    }
    from.advance(done);
    to.advance(done);
    done.cast_signed()
}

/// Moves what is there, at most `count` bytes, to where there is room. That is waited for before anything is taken: whoever is to make room may be
/// this thread, when it has its result. Errors and waits come in the kernel's order.
fn splice(thread: &Thread, mask: SigSet, ends: [Place; 2], count: u64, flags: u64) -> i64 {
    let ([from, to], held) = (ends, uninterruptible::mask(thread, mask));
    if count == 0 || flags & !SPLICE_F_ALL != 0 {
        return if count == 0 { 0 } else { Errno::EINVAL.as_result() };
    }
    let status = match flags_of(thread, held, to.fd, O_RDONLY) {
        Ok(status) => status,
        Err(result) => return result,
    };
    let (is_from_pipe, size) = (from.pipe_size(thread, held).is_some(), to.pipe_size(thread, held));
    let flags = if size.is_some() && status & O_NONBLOCK != 0 { SPLICE_F_NONBLOCK } else { flags };
    match size {
        _ if is_from_pipe && from.at != 0 || size.is_some() && to.at != 0 => ESPIPE,
        None if !is_from_pipe || status & O_APPEND != 0 => {
            flags_of(thread, held, from.fd, O_WRONLY).err().unwrap_or(Errno::EINVAL.as_result())
        }
        Some(size) if !is_from_pipe => into_pipe(thread, mask, ends, [count, size], flags),
        _ => {
            let has_ended = match wait_in_turn(thread, mask, from.fd, poll::POLLIN, flags) {
                error @ ..0 => return error,
                ready => ready == poll::POLLHUP.into(),
            };
            match size {
                None if has_ended => 0,
                _ => match wait_for_room(thread, mask, to, size.is_some(), flags) {
                    error @ ..0 => error,
                    _ => with_buffer(count, LARGE_CHUNK, |by| {
                        pour_on(thread, mask, ends, (count, size), by)
                    }),
                },
            }
        }
    }
}

/// Moves at most `count` bytes of a file, a socket or a terminal to a pipe of this size.
fn into_pipe(
    thread: &Thread,
    mask: SigSet,
    ends: [Place; 2],
    [count, size]: [u64; 2],
    flags: u64,
) -> i64 {
    let ([from, to], held) = (ends, uninterruptible::mask(thread, mask));
    let from_stream = |buffer: &mut [u8]| {
        // TCP and terminals go by their own flag alone.
        let is_unix = || timeouts::option::<u32>(thread, from.fd, SO_DOMAIN) == Some(AF_UNIX);
        let flags = if flags & SPLICE_F_NONBLOCK != 0 && is_unix() { flags } else { 0 };
        match wait_in_turn(thread, mask, from.fd, poll::POLLIN, flags) {
            error @ ..0 => error,
            _ => pour(thread, mask, ends, count.min(to.room(thread, held, Some(size))), buffer),
        }
    };
    with_buffer(count, LARGE_CHUNK, |buffer| {
        when_there_is_room(thread, mask, to, flags, || {
            let most = count.min(to.free(thread, held, size).max(PIPE_BUF as u64));
            match copy(thread, mask, (ends, true), most, buffer) {
                ESPIPE if from.at == 0 => Some(from_stream(buffer)),
                result => (result != EAGAIN).then_some(result),
            }
        })
    })
}

/// Pours at most `count` bytes of a pipe, all that can go without a wait: who has filled it counts on that. `size`: the other end's, if that is a pipe, too.
fn pour_on(
    thread: &Thread,
    mask: SigSet,
    ends: [Place; 2],
    (count, size): (u64, Option<u64>),
    by: &mut [u8],
) -> i64 {
    let ([from, to], held) = (ends, uninterruptible::mask(thread, mask));
    let (mut done, mut room) = (0, 0);
    loop {
        let left = count - done;
        if room == 0 {
            room = if left <= PIPE_BUF as u64 { left } else { to.room(thread, held, size) };
        }
        let most = left.min(room).min(by.len() as u64);
        let got = match pour(thread, mask, ends, most, by) {
            got @ 1.. => got.unsigned_abs(),
            _ if done > 0 => return done.cast_signed(),
            failed => return failed,
        };
        (done, room) = (done + got, room - got);
        let goes_on = got == most
            && done < count
            && thread.first_noted().is_none()
            && !is_signalled(thread, mask)
            && from.is_ready(thread, held, poll::POLLIN)
            && (room > 0 || to.is_ready(thread, held, poll::POLLOUT));
        if !goes_on {
            return done.cast_signed();
        }
    }
}

/// Copies what is in a pipe, at most `count` bytes, to another one that has room.
fn tee(thread: &Thread, mask: SigSet, ends: [u64; 2], count: u64, flags: u64) -> i64 {
    if flags & !SPLICE_F_ALL != 0 {
        return Errno::EINVAL.as_result();
    }
    if count == 0 {
        return 0;
    }
    let held = uninterruptible::mask(thread, mask);
    let flags = match flags_of_pipes(thread, held, ends) {
        Ok(status) if status & O_NONBLOCK != 0 => SPLICE_F_NONBLOCK,
        Ok(_) => flags,
        Err(result) => return result,
    };
    let [from, to] = ends.map(|fd| Place { fd, at: 0 });
    with_buffer(count, TEED_BYTES_MAX, |buffer| {
        loop {
            if let error @ ..0 = wait_in_turn(thread, mask, from.fd, poll::POLLIN, flags) {
                return error;
            }
            if let error @ ..0 = wait_for_room(thread, mask, to, true, flags) {
                return error;
            }
            let free = to.pipe_size(thread, held).map_or(0, |size| to.free(thread, held, size));
            let most = count.min(buffer.len() as u64).min(free.max(PIPE_BUF as u64));
            let (at, fd) = (buffer.as_mut_ptr() as u64, host::int_arg(from.fd));
            let got = remote::peek(thread, held, fd, [at, most]).unwrap_or_else(|| {
                peek_here(from.fd, &mut buffer[..host::to_usize(most)])
                    .map_or_else(Errno::as_result, u64::cast_signed)
            });
            // What there is room for goes before a handler: else nothing might ever go.
            match if got > 0 { to.offer(thread, held, [at, got.unsigned_abs()]) } else { got } {
                EAGAIN => {}
                result => return result,
            }
        }
    })
}

/// Reads from a pipe into a vector of so many parts, or writes of it what the pipe takes at once.
fn vmsplice(
    thread: &Thread,
    mask: SigSet,
    pipe: Place,
    [vector, parts]: [u64; 2],
    flags: u64,
) -> i64 {
    let held = uninterruptible::mask(thread, mask);
    let status = match value_of(call(thread, held, nr::FCNTL, [pipe.fd, F_GETFL, 0, 0, 0, 0])) {
        Ok(_) if flags & !SPLICE_F_ALL != 0 || parts > PARTS_MAX => {
            return Errno::EINVAL.as_result();
        }
        Ok(status) => status,
        Err(result) => return result,
    };
    let part = |index: u64| guest::read::<[u64; 2]>(GuestAddr(vector).plus(index * 16));
    let first = match (0..parts).map(part).find(|part| !matches!(part, Ok([_, 0]))) {
        None => return 0,
        Some(Err(error)) => return error.as_result(),
        Some(Ok(first)) => first,
    };
    if pipe.pipe_size(thread, held).is_none() {
        return Errno::EBADF.as_result();
    }
    if status & O_ACCMODE == O_RDONLY {
        return match wait_in_turn(thread, mask, pipe.fd, poll::POLLIN, flags) {
            error @ ..0 => error,
            _ => call(thread, mask, nr::READV, [pipe.fd, vector, parts, 0, 0, 0]),
        };
    }
    when_there_is_room(thread, mask, pipe, flags, || {
        let put = match call(
            thread,
            held,
            nr::PWRITEV2,
            [pipe.fd, vector, parts, u64::MAX, 0, RWF_NOWAIT],
        ) {
            EOPNOTSUPP => pipe.offer(thread, held, first),
            put => put,
        };
        (put != EAGAIN).then_some(put)
    })
}

/// Does `work` when a pipe has room, and again if that says `None`: another writer has been faster.
fn when_there_is_room(
    thread: &Thread,
    mask: SigSet,
    pipe: Place,
    flags: u64,
    mut work: impl FnMut() -> Option<i64>,
) -> i64 {
    loop {
        if let error @ ..0 = wait_for_room(thread, mask, pipe, true, flags) {
            return error;
        }
        if let Some(result) = work() {
            return result;
        }
    }
}

/// As [`wait_in_turn`], to write. A pipe that nobody reads says so before anything is taken for it.
fn wait_for_room(thread: &Thread, mask: SigSet, to: Place, is_pipe: bool, flags: u64) -> i64 {
    let ready = wait_in_turn(thread, mask, to.fd, poll::POLLOUT, if is_pipe { flags } else { 0 });
    if is_pipe && ready > 0 && ready & i64::from(poll::POLLERR) != 0 {
        remote::raise(thread, SIGPIPE);
        return Errno::EPIPE.as_result();
    }
    ready
}

/// The status flags that either has of two different pipes, of which the first can be read and the second written.
#[inline(never)] // Its structures would stay on the stack while the call waits.
fn flags_of_pipes(thread: &Thread, mask: SigSet, [from, to]: [u64; 2]) -> Result<u64, i64> {
    let invalid = Errno::EINVAL.as_result();
    let pipe_of = |fd: u64| -> Result<(u64, u64), i64> {
        let stat = status_of(thread, mask, fd)?;
        (stat.file_type() == FileType::Fifo).then_some((stat.dev, stat.ino)).ok_or(invalid)
    };
    let flags = flags_of(thread, mask, from, O_WRONLY)? | flags_of(thread, mask, to, O_RDONLY)?;
    if pipe_of(from)? == pipe_of(to)? { Err(invalid) } else { Ok(flags) }
}

/// As [`remote::peek`], of a pipe of this node: by one of the shim's own, which is closed before the process can move.
fn peek_here(fd: u64, to: &mut [u8]) -> Result<u64, Errno> {
    let mut ends = [0_i32; 2];
    // SAFETY: writes the two numbers only.
    unsafe { host::call(nr::PIPE2, [ends.as_mut_ptr() as u64, host::O_CLOEXEC, 0, 0, 0, 0]) }?;
    let [outlet, inlet] = ends.map(host::fd_arg);
    let (at, most) = (to.as_mut_ptr() as u64, to.len() as u64);
    // SAFETY: these take numbers only. Its user may have used up his share of pages: then less is copied.
    let _ = unsafe {
        let size = host::call(nr::FCNTL, [fd, F_GETPIPE_SZ, 0, 0, 0, 0]);
        size.and_then(|size| host::call(nr::FCNTL, [inlet, F_SETPIPE_SZ, size, 0, 0, 0]))
    };
    // SAFETY: takes numbers only, and does not wait.
    let got = match unsafe { host::call(nr::TEE, [fd, inlet, most, SPLICE_F_NONBLOCK, 0, 0]) } {
        // SAFETY: writes `to` only; the bytes are there.
        Ok(1..) => unsafe { host::call(nr::READ, [outlet, at, most, 0, 0, 0]) },
        nothing => nothing,
    };
    ends.into_iter().for_each(host::close);
    got
}

/// Waits until a descriptor is ready, unless it or the call's flags say not to: then that is `EAGAIN`.
fn wait_in_turn(thread: &Thread, mask: SigSet, fd: u64, events: u32, flags: u64) -> i64 {
    let held = uninterruptible::mask(thread, mask);
    let wait = |may_wait| {
        let mask = if may_wait { mask } else { held };
        poll::wait_for(thread, mask, host::int_arg(fd), events, may_wait)
    };
    let status =
        || flags_of(thread, held, fd, if events == poll::POLLIN { O_WRONLY } else { O_RDONLY });
    let ready = match wait(false) {
        0 => match status() {
            Ok(status) if flags & SPLICE_F_NONBLOCK != 0 || status & O_NONBLOCK != 0 => {
                return EAGAIN;
            }
            Ok(_) => wait(true),
            Err(result) => return result,
        },
        ready => ready,
    };
    // Unlike poll(2) these calls go on after a handler.
    if ready == INTERRUPTED { restart::anew_or_interrupted(thread) } else { ready }
}

/// Reads from a pipe or socket and writes all of it. It cannot be put back, so no signal ends the write.
fn pour(thread: &Thread, mask: SigSet, [from, to]: [Place; 2], count: u64, by: &mut [u8]) -> i64 {
    let (at, count) = (by.as_mut_ptr() as u64, count.min(by.len() as u64));
    // There has just been something to read.
    let mask = if is_signalled(thread, mask) { uninterruptible::mask(thread, mask) } else { mask };
    let got = call(thread, mask, nr::READ, [from.fd, at, count, 0, 0, 0]);
    let mut done = 0;
    while done < got {
        let rest = [at + done.unsigned_abs(), (got - done).unsigned_abs()];
        match to.write(thread, DEAF, rest, done.unsigned_abs()) {
            EAGAIN => {
                poll::wait_for(thread, DEAF, host::int_arg(to.fd), poll::POLLOUT, true);
            }
            // By a stop.
            gadget::NOT_BEGUN | INTERRUPTED => {}
            put @ 1.. => done += put,
            error if done == 0 => return error,
            _ => break,
        }
    }
    to.advance(done.unsigned_abs());
    if got <= 0 { got } else { done }
}

/// For these calls a kernel takes a file to end where it has last heard so, though another node has appended. stat(2) has it ask.
pub(crate) fn learn_size(number: u64, args: [u64; 6]) {
    if status::has_volumes() {
        let _ = host::fstat(args[usize::from(number == nr::SENDFILE)]);
    }
}
