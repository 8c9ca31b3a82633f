//! Calls that move bytes from descriptor to descriptor inside the kernel, if one of them lives at another node: the bytes go
//! through a buffer of the shim's.
//!
//! A file is read at a place, so what is not written has not been read. [`pipes`] has the calls that take from where there are no places.

mod pipes;
mod place;

use crate::arch::gadget::{self, Request};
use crate::calls::fs::status;
use crate::calls::mm::spread;
use crate::calls::time::{poll, uninterruptible};
use crate::host;
use crate::park;
use crate::restart::End;
use crate::thread::Thread;
use dunix_shim_core::fcntl::{O_APPEND, O_RDONLY, O_WRONLY, SEEK_SET};
use dunix_shim_core::signal::SigSet;
use dunix_shim_core::stat::FileType;
use dunix_shim_core::{Errno, nr};
use place::{Place, value_of};

/// Bytes that go at a time by the stack, and by memory that is mapped for a longer call.
const CHUNK: usize = 8192;
const LARGE_CHUNK: u64 = 128 << 10;
/// For so much there is room in a pipe that can be written to (pipe(7)).
pub(crate) const PIPE_BUF: u64 = 4096;
const EAGAIN: i64 = -11;
const ESPIPE: i64 = -29;
pub(super) const SPLICE_F_NONBLOCK: u64 = 2;
/// All flags of splice(2).
pub(super) const SPLICE_F_ALL: u64 = 0xf;

/// The result of a read of a file or a stream into memory that is not there, which leaves the bytes where they are. `None`: none are coming,
/// so that the read itself can tell why.
pub(super) fn read_into_nothing(
    thread: &Thread,
    mask: SigSet,
    fd: u64,
    waits: bool,
) -> Option<i64> {
    let (from, flags) = (Place { thread, fd, at: 0 }, if waits { 0 } else { SPLICE_F_NONBLOCK });
    // A listener is refused, however long it has no client.
    from.unread()?;
    match from.flags(O_WRONLY).and_then(|_| from.wait(mask, poll::POLLIN, flags)) {
        Ok(_) => (from.unread()? > 0).then_some(Errno::EFAULT.as_result()),
        Err(result) => Some(result),
    }
}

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
    Some(emulate(thread, mask, number, args).map_or_else(|error| error, u64::cast_signed))
}

#[inline(never)] // It is rare, and its caller lies among what most programs run.
fn emulate(thread: &Thread, mask: SigSet, number: u64, args: [u64; 6]) -> Result<u64, i64> {
    let [first, second, third, fourth, fifth, sixth] = args;
    let (place, flags) =
        (|fd, at| Place { thread, fd, at }, |flags| u64::from(host::uint_arg(flags)));
    match number {
        nr::SENDFILE => sendfile(mask, [place(second, third), place(first, 0)], fourth),
        nr::SPLICE => {
            pipes::splice(mask, [place(first, second), place(third, fourth)], fifth, flags(sixth))
        }
        nr::TEE => pipes::tee(mask, [place(first, 0), place(second, 0)], third, flags(fourth)),
        nr::VMSPLICE => pipes::vmsplice(mask, place(first, 0), [second, third], flags(fourth)),
        _ if flags(sixth) != 0 => Err(Errno::EINVAL.as_result()),
        _ => {
            let ends = [place(first, second), place(third, fourth)];
            range_bytes(uninterruptible::mask(thread, mask), ends, fifth)
                .and_then(|count| from_file(mask, ends, count))
        }
    }
}

/// What becomes of such a call that is to be issued again after a move, if a descriptor has stayed behind: what stands for it
/// here takes bytes, too, and nobody reads them.
pub(crate) fn left_behind(thread: &Thread, request: &Request) -> Option<End> {
    let Request { mask, nr: number, args } = *request;
    between(thread, mask, number, args).map(|result| End { result, is_cut: false })
}

fn sendfile(mask: SigSet, ends: [Place<'_>; 2], count: u64) -> Result<u64, i64> {
    let [from, to] = ends;
    match to.pipe_size().filter(|_| count > 0) {
        Some(_) if from.pipe_size().is_some() => Err(Errno::EINVAL.as_result()),
        Some(size) => pipes::fill(mask, ends, [count, size], 0),
        None => match from_file(mask, ends, count)? {
            // No write has found out whether it may.
            0 => to.flags(O_RDONLY).and(Ok(0)),
            done => Ok(done),
        },
    }
}

/// Of calls that take seekable input only.
fn from_file(mask: SigSet, ends: [Place<'_>; 2], count: u64) -> Result<u64, i64> {
    with_buffer(count, LARGE_CHUNK, |buffer| copy(mask, ends, count, false, buffer))
        .map_err(|error| if error == ESPIPE { Errno::EINVAL.as_result() } else { error })
}

/// How many bytes copy_file_range(2) may copy. Within one file it must not read what it has written.
#[inline(never)] // Its structures would stay on the stack while the call waits.
fn range_bytes(mask: SigSet, [from, to]: [Place<'_>; 2], count: u64) -> Result<u64, i64> {
    let (source, target) = (from.status(mask)?, to.status(mask)?);
    match [source.file_type(), target.file_type()] {
        [FileType::Regular, FileType::Regular] => {}
        types if types.contains(&FileType::Directory) => return Err(Errno::EISDIR.as_result()),
        _ => return Err(Errno::EINVAL.as_result()),
    }
    if to.flags(O_RDONLY)? & O_APPEND != 0 {
        return Err(Errno::EBADF.as_result());
    }
    if (source.dev, source.ino) != (target.dev, target.ino) {
        return Ok(count);
    }
    from.flags(O_WRONLY)?;
    let start = value_of(from.start(mask))?;
    let count = count.min(source.size.saturating_sub(start));
    let overlaps = start.abs_diff(value_of(to.start(mask))?) < count;
    if overlaps { Err(Errno::EINVAL.as_result()) } else { Ok(count) }
}

/// Whether a signal has come during the call.
fn is_signalled(thread: &Thread, mask: SigSet) -> bool {
    thread.has_signal(mask) || uninterruptible::holds_signal(mask)
}

/// Lends a buffer for a call that is to move so many bytes, `most` at a time.
#[inline(never)] // It would be on the stack of every call.
fn with_buffer<T>(count: u64, most: u64, work: impl Fn(&mut [u8]) -> T) -> T {
    let large = (count > CHUNK as u64).then(|| host::with_room(most, &work).ok());
    large.flatten().unwrap_or_else(|| work(&mut [0; CHUNK]))
}

/// Reads at a place and writes: what is not written has not been read, so that nothing is lost. `ESPIPE` if there are no places
/// where it is to read. One that `is_to_pipe` ends where that is full.
fn copy(
    mask: SigSet,
    [from, to]: [Place<'_>; 2],
    count: u64,
    is_to_pipe: bool,
    buffer: &mut [u8],
) -> Result<u64, i64> {
    let thread = from.thread;
    let held = uninterruptible::mask(thread, mask);
    let start = value_of(from.start(held))?;
    let mut done: u64 = 0;
    let failed = loop {
        let bytes = (count - done).min(buffer.len() as u64);
        let at = buffer.as_mut_ptr() as u64;
        let got = from.call(held, nr::PREAD64, [at, bytes, start + done, 0, 0]);
        if got <= 0 {
            break got;
        }
        // What there is room for goes before the handler: else nothing might ever go.
        let is_last = is_signalled(thread, mask) && to.events(mask, poll::POLLOUT) != 0;
        let (mask, got) =
            if is_last { (held, got.min(PIPE_BUF.cast_signed())) } else { (mask, got) };
        if thread.has_signal(mask) {
            break gadget::NOT_BEGUN;
        }
        let parks = park::count();
        let put = match is_to_pipe {
            true => to.offer(mask, [at, got.unsigned_abs()]),
            false => to.write(mask, [at, got.unsigned_abs()], done),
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
        return value_of(failed);
    }
    if from.at == 0 {
        from.insist(nr::LSEEK, [start + done, SEEK_SET, 0, 0, 0]);
    }
    from.advance(done);
    to.advance(done);
    Ok(done)
}

/// For these calls a kernel takes a file to end where it has last heard so, though another node has appended. stat(2) has it ask.
pub(crate) fn learn_size(number: u64, args: [u64; 6]) {
    if status::has_volumes() {
        let _ = host::fstat(args[usize::from(number == nr::SENDFILE)]);
    }
}
