//! The calls that need a pipe. Their errors and waits come in the kernel's order. Room is waited for before anything is taken: whoever is to make it
//! may be this thread, when it has its result.
//!
//! ```text
//! from a pipe:                     wait for bytes and room; read no more than that, write all of it, whatever comes; again while both are ready
//! from a socket or a terminal:     the same, once
//! from a file, memory or tee(2):   wait for room, offer; what is not taken has not been read
//! ```

use super::place::{EOPNOTSUPP, Place, value_of};
use super::{
    EAGAIN, ESPIPE, LARGE_CHUNK, PIPE_BUF, SPLICE_F_ALL, SPLICE_F_NONBLOCK, copy, is_signalled,
    with_buffer,
};
use crate::arch::gadget;
use crate::calls::io::remote;
use crate::calls::time::poll::{self, POLLERR, POLLHUP, POLLIN, POLLOUT};
use crate::calls::time::{timeouts, uninterruptible};
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::signal::deliver::INTERRUPTED;
use dunix_shim_core::fcntl::{
    F_GETPIPE_SZ, F_SETPIPE_SZ, O_ACCMODE, O_APPEND, O_NONBLOCK, O_RDONLY, O_WRONLY,
};
use dunix_shim_core::io::{PARTS_MAX, RWF_NOWAIT};
use dunix_shim_core::signal::{DEAF, SIGPIPE, SigSet};
use dunix_shim_core::socket::{AF_UNIX, SO_DOMAIN};
use dunix_shim_core::stat::FileType;
use dunix_shim_core::{Errno, nr};

/// Bytes that tee(2) copies at most: all that a pipe takes, unless the machine allows more (pipe(7), `pipe-max-size`).
const TEED_BYTES_MAX: u64 = 1 << 20;
const EINVAL: i64 = -22;

/// Moves what is there, at most `count` bytes, to where there is room.
pub(super) fn splice(
    mask: SigSet,
    ends: [Place<'_>; 2],
    count: u64,
    flags: u64,
) -> Result<u64, i64> {
    let [from, to] = ends;
    if count == 0 || flags & !SPLICE_F_ALL != 0 {
        return if count == 0 { Ok(0) } else { Err(EINVAL) };
    }
    let (status, size, is_from_pipe) =
        (to.flags(O_RDONLY)?, to.pipe_size(), from.pipe_size().is_some());
    let flags = if size.is_some() && status & O_NONBLOCK != 0 { SPLICE_F_NONBLOCK } else { flags };
    match size {
        _ if is_from_pipe && from.at != 0 || size.is_some() && to.at != 0 => return Err(ESPIPE),
        None if !is_from_pipe || status & O_APPEND != 0 => {
            return from.flags(O_WRONLY).and(Err(EINVAL));
        }
        Some(size) if !is_from_pipe => return fill(mask, ends, [count, size], flags),
        _ => {}
    }
    let has_ended = from.wait(mask, POLLIN, flags)? == POLLHUP.into();
    match size {
        Some(_) => wait_for_room(mask, to, flags)?,
        None if has_ended => return Ok(0),
        None => to.wait(mask, POLLOUT, 0).map(drop)?,
    }
    with_buffer(count, LARGE_CHUNK, |buffer| empty(mask, ends, count, size, buffer))
}

/// Moves at most `count` bytes of a file, a socket or a terminal to a pipe of this size.
pub(super) fn fill(
    mask: SigSet,
    ends: [Place<'_>; 2],
    [count, size]: [u64; 2],
    flags: u64,
) -> Result<u64, i64> {
    let [from, to] = ends;
    let from_stream = |buffer: &mut [u8]| {
        // TCP and terminals go by their own flag alone.
        let is_unix = || timeouts::option::<u32>(from.thread, from.fd, SO_DOMAIN) == Some(AF_UNIX);
        from.wait(
            mask,
            POLLIN,
            if flags & SPLICE_F_NONBLOCK != 0 && is_unix() { flags } else { 0 },
        )?;
        pour(mask, ends, count.min(to.room(Some(size))), buffer)
    };
    with_buffer(count, LARGE_CHUNK, |buffer| {
        loop {
            wait_for_room(mask, to, flags)?;
            match copy(mask, ends, count.min(to.free(size)), true, buffer) {
                Err(ESPIPE) if from.at == 0 => return from_stream(buffer),
                Err(EAGAIN) if from.flags(O_WRONLY)? & O_NONBLOCK == 0 => {}
                result => return result,
            }
        }
    })
}

/// Pours at most `count` bytes of a pipe, all that can go without a wait: who has filled it counts on that. `size`: the other end's, if that is a pipe, too.
fn empty(
    mask: SigSet,
    ends: [Place<'_>; 2],
    count: u64,
    size: Option<u64>,
    by: &mut [u8],
) -> Result<u64, i64> {
    let [from, to] = ends;
    let is_ready = |end: Place<'_>, events: u32| {
        u32::try_from(end.events(mask, events))
            .is_ok_and(|ready| ready & (events | POLLERR) == events)
    };
    let (mut done, mut room) = (0, 0);
    loop {
        let left = count - done;
        if room == 0 {
            room = if left <= PIPE_BUF { left } else { to.room(size) };
        }
        let most = left.min(room).min(by.len() as u64);
        let got = match pour(mask, ends, most, by) {
            Err(_) if done > 0 => return Ok(done),
            result => result?,
        };
        (done, room) = (done + got, room - got);
        let goes_on = got == most
            && done < count
            && from.thread.first_noted().is_none()
            && !is_signalled(from.thread, mask)
            && is_ready(from, POLLIN)
            && (room > 0 || is_ready(to, POLLOUT));
        if !goes_on {
            return Ok(done);
        }
    }
}

/// Reads once and writes all of it. It cannot be put back, so no signal ends the write.
fn pour(mask: SigSet, [from, to]: [Place<'_>; 2], count: u64, by: &mut [u8]) -> Result<u64, i64> {
    let (thread, at, count) = (from.thread, by.as_mut_ptr() as u64, count.min(by.len() as u64));
    // There has just been something to read.
    let mask = if is_signalled(thread, mask) { uninterruptible::mask(thread, mask) } else { mask };
    let got = value_of(from.call(mask, nr::READ, [at, count, 0, 0, 0]))?;
    let mut done = 0;
    while done < got {
        match to.write(DEAF, [at + done, got - done], done) {
            EAGAIN => {
                poll::wait_for(thread, DEAF, host::int_arg(to.fd), POLLOUT, true);
            }
            // By a stop.
            gadget::NOT_BEGUN | INTERRUPTED => {}
            put @ 1.. => done += put.unsigned_abs(),
            failed if done == 0 => return value_of(failed),
            _ => break,
        }
    }
    to.advance(done);
    Ok(done)
}

/// Copies what is in a pipe, at most `count` bytes, to another one that has room.
pub(super) fn tee(mask: SigSet, ends: [Place<'_>; 2], count: u64, flags: u64) -> Result<u64, i64> {
    if flags & !SPLICE_F_ALL != 0 || count == 0 {
        return if flags & !SPLICE_F_ALL == 0 { Ok(0) } else { Err(EINVAL) };
    }
    let [from, to] = ends;
    let held = uninterruptible::mask(from.thread, mask);
    let flags =
        if flags_of_pipes(held, ends)? & O_NONBLOCK != 0 { SPLICE_F_NONBLOCK } else { flags };
    with_buffer(count, TEED_BYTES_MAX, |buffer| {
        loop {
            from.wait(mask, POLLIN, flags)?;
            wait_for_room(mask, to, flags)?;
            let free = to.pipe_size().map_or(PIPE_BUF, |size| to.free(size));
            let (at, most) = (buffer.as_mut_ptr() as u64, count.min(free).min(buffer.len() as u64));
            let got = remote::peek(from.thread, held, host::int_arg(from.fd), [at, most])
                .unwrap_or_else(|| {
                    peek_here(from.fd, &mut buffer[..host::to_usize(most)])
                        .map_or_else(Errno::as_result, u64::cast_signed)
                });
            match if got > 0 { to.offer(mask, [at, got.unsigned_abs()]) } else { got } {
                EAGAIN => {}
                result => return value_of(result),
            }
        }
    })
}

/// The status flags that either has of two different pipes, of which the first can be read and the second written.
#[inline(never)] // Its structures would stay on the stack while the call waits.
fn flags_of_pipes(mask: SigSet, [from, to]: [Place<'_>; 2]) -> Result<u64, i64> {
    let pipe_of = |end: Place<'_>| -> Result<(u64, u64), i64> {
        let stat = end.status(mask)?;
        (stat.file_type() == FileType::Fifo).then_some((stat.dev, stat.ino)).ok_or(EINVAL)
    };
    let flags = from.flags(O_WRONLY)? | to.flags(O_RDONLY)?;
    if pipe_of(from)? == pipe_of(to)? { Err(EINVAL) } else { Ok(flags) }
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

/// Reads from a pipe into a vector of so many parts, or writes of it what the pipe takes at once.
pub(super) fn vmsplice(
    mask: SigSet,
    pipe: Place<'_>,
    [vector, parts]: [u64; 2],
    flags: u64,
) -> Result<u64, i64> {
    let status = pipe.flags(O_ACCMODE)?;
    if flags & !SPLICE_F_ALL != 0 || parts > PARTS_MAX {
        return Err(EINVAL);
    }
    let part = |index: u64| guest::read::<[u64; 2]>(GuestAddr(vector).plus(index * 16));
    let Some(first) = (0..parts).map(part).find(|part| !matches!(part, Ok([_, 0]))) else {
        return Ok(0);
    };
    let first = first.map_err(Errno::as_result)?;
    pipe.pipe_size().ok_or(Errno::EBADF.as_result())?;
    if status & O_ACCMODE == O_RDONLY {
        pipe.wait(mask, POLLIN, flags)?;
        return value_of(pipe.call(mask, nr::READV, [vector, parts, 0, 0, 0]));
    }
    loop {
        wait_for_room(mask, pipe, flags)?;
        let put = match pipe.insist(nr::PWRITEV2, [vector, parts, u64::MAX, 0, RWF_NOWAIT]) {
            EOPNOTSUPP => pipe.offer(mask, first),
            put => put,
        };
        if put != EAGAIN {
            return value_of(put);
        }
    }
}

/// A pipe that nobody reads says so before anything is taken for it.
fn wait_for_room(mask: SigSet, pipe: Place<'_>, flags: u64) -> Result<(), i64> {
    if pipe.wait(mask, POLLOUT, flags)? & u64::from(POLLERR) != 0 {
        remote::raise(pipe.thread, SIGPIPE);
        return Err(Errno::EPIPE.as_result());
    }
    Ok(())
}
