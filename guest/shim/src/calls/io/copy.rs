//! Calls that move bytes from descriptor to descriptor inside the kernel, if one of them lives at another node: the bytes go
//! through a buffer of the shim's.
//!
//! ```text
//! from a file:            read at a place, write: what is not written has not been read
//! from a pipe or socket:  wait until there is room, read no more than that, write all of it, whatever comes; from a pipe again, while both are ready
//! tee(2):                 wait until there is room, peek at no more than that, write: nothing has been taken
//! ```

use super::remote;
use crate::arch::gadget::{self, Request};
use crate::calls::fs::status;
use crate::calls::mm::spread;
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
use dunix_shim_core::io::FIONREAD;
use dunix_shim_core::signal::{DEAF, SigSet};
use dunix_shim_core::socket::SO_SNDBUF;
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
            match from_file(thread, mask, ends, fourth) {
                // No write has found out whether it may.
                0 => flags_of(thread, uninterruptible::mask(thread, mask), first, O_RDONLY)
                    .err()
                    .unwrap_or(0),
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
        nr::VMSPLICE => match call(thread, mask, nr::FCNTL, [first, F_GETFL, 0, 0, 0, 0]) {
            error if error < 0 => error,
            access if access.cast_unsigned() & O_ACCMODE == O_RDONLY => {
                call(thread, mask, nr::READV, [first, second, third, 0, 0, 0])
            }
            _ => call(thread, mask, nr::WRITEV, [first, second, third, 0, 0, 0]),
        },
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
    let result = with_buffer(count, LARGE_CHUNK, |buffer| copy(thread, mask, ends, count, buffer));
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

    /// How many bytes it takes without a wait for its reader, now that it can be written to.
    fn room(self, thread: &Thread, mask: SigSet) -> u64 {
        let mask = uninterruptible::mask(thread, mask);
        let ask = |number, what, at| call(thread, mask, number, [self.fd, what, at, 0, 0, 0]);
        let is_empty = || {
            let mut queued: u32 = 1;
            ask(nr::IOCTL, FIONREAD.into(), &raw mut queued as u64);
            core::hint::black_box(queued) == 0
        };
        match ask(nr::FCNTL, F_GETPIPE_SZ, 0) {
            size @ 1.. if is_empty() => size.unsigned_abs(),
            ..=0 if self.start(thread, mask) >= 0 => LARGE_CHUNK,
            // A socket can be written to when a third of its buffer is free, or more. One that does not block must not, also if that is wrong.
            ..=0 if ask(nr::FCNTL, F_GETFL, 0).cast_unsigned() & O_NONBLOCK == 0 => {
                let bytes = timeouts::option::<u32>(thread, self.fd, SO_SNDBUF).unwrap_or(0);
                (u64::from(bytes) / 4).clamp(PIPE_BUF as u64, SOCKET_CHUNK)
            }
            _ => PIPE_BUF as u64,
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
/// where it is to read.
fn copy(
    thread: &Thread,
    mask: SigSet,
    [from, to]: [Place; 2],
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
        let put = to.write(thread, mask, [at, got.unsigned_abs()], done);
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

/// Moves what is there, at most `count` bytes, to where there is room. That is waited for first: whoever is to make room may be
/// this thread, when it has its result.
fn splice(thread: &Thread, mask: SigSet, ends: [Place; 2], count: u64, flags: u64) -> i64 {
    let [from, to] = ends;
    let ready = wait_in_turn(thread, mask, to.fd, poll::POLLOUT, flags);
    if ready <= 0 {
        return ready;
    }
    let is_little = count <= PIPE_BUF as u64;
    let room = if is_little { count } else { count.min(to.room(thread, mask)) };
    with_buffer(room, LARGE_CHUNK, |buffer| match copy(thread, mask, ends, room, buffer) {
        ESPIPE if from.at == 0 => match wait_in_turn(thread, mask, from.fd, poll::POLLIN, flags) {
            1.. => pour_on(thread, mask, ends, [count, room], buffer),
            error => error,
        },
        result => result,
    })
}

/// Pours at most `count` bytes, for some of which there is `room`. Of a pipe all goes that can without a wait: who has filled it counts on that.
fn pour_on(
    thread: &Thread,
    mask: SigSet,
    ends: [Place; 2],
    [count, mut room]: [u64; 2],
    by: &mut [u8],
) -> i64 {
    let ([from, to], held) = (ends, uninterruptible::mask(thread, mask));
    let is_pipe = || call(thread, held, nr::FCNTL, [from.fd, F_GETPIPE_SZ, 0, 0, 0, 0]) > 0;
    let mut done: u64 = 0;
    loop {
        let most = (count - done).min(room).min(by.len() as u64);
        let got = match pour(thread, mask, ends, most, by) {
            got @ 1.. => got.unsigned_abs(),
            _ if done > 0 => return done.cast_signed(),
            failed => return failed,
        };
        let is_first = done == 0;
        (done, room) = (done + got, room - got);
        let goes_on = got == most
            && done < count
            && thread.first_noted().is_none()
            && !is_signalled(thread, mask)
            && from.is_ready(thread, held, poll::POLLIN)
            && (room > 0 || to.is_ready(thread, held, poll::POLLOUT))
            && (!is_first || is_pipe());
        if !goes_on {
            return done.cast_signed();
        }
        if room == 0 {
            room = to.room(thread, mask);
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
            match wait_in_turn(thread, mask, to.fd, poll::POLLOUT, flags) {
                1.. => {}
                0 => continue,
                error => return error,
            }
            let most = count.min(buffer.len() as u64);
            let most = if most <= PIPE_BUF as u64 { most } else { most.min(to.room(thread, mask)) };
            let (at, fd) = (buffer.as_mut_ptr() as u64, host::int_arg(from.fd));
            let got = remote::peek(thread, held, fd, [at, most]).unwrap_or_else(|| {
                peek_here(from.fd, &mut buffer[..host::to_usize(most)])
                    .map_or_else(Errno::as_result, u64::cast_signed)
            });
            match got {
                // What there is room for goes before the handler: else nothing might ever go, or only some of its messages.
                1.. => {
                    let is_long = got.unsigned_abs() > REMOTE_BYTES_MAX;
                    let mask = if is_long || is_signalled(thread, mask) { held } else { mask };
                    return to.write(thread, mask, [at, got.unsigned_abs()], 0);
                }
                EAGAIN => {}
                end => return end,
            }
            let ready = wait_in_turn(thread, mask, from.fd, poll::POLLIN, flags);
            if ready < 0 {
                return ready;
            }
        }
    })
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
    let ask = |what| call(thread, held, nr::FCNTL, [fd, what, 0, 0, 0, 0]);
    // The flag is about pipes only.
    let is_hasty = || {
        flags & SPLICE_F_NONBLOCK != 0 && ask(F_GETPIPE_SZ) > 0
            || ask(F_GETFL).cast_unsigned() & O_NONBLOCK != 0
    };
    let ready = match wait(false) {
        0 if is_hasty() => return EAGAIN,
        0 => wait(true),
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

const ESPIPE: i64 = -29;

/// For these calls a kernel takes a file to end where it has last heard so, though another node has appended. stat(2) has it ask.
pub(crate) fn learn_size(number: u64, args: [u64; 6]) {
    if status::has_volumes() {
        let _ = host::fstat(args[usize::from(number == nr::SENDFILE)]);
    }
}
