//! A descriptor that a copy reads or writes, wherever it lives.

use super::{EAGAIN, PIPE_BUF, SPLICE_F_NONBLOCK};
use crate::arch::gadget::{self, Request};
use crate::calls::io::remote;
use crate::calls::time::{poll, timeouts, uninterruptible};
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::restart;
use crate::signal::deliver::INTERRUPTED;
use crate::thread::Thread;
use dunix_guest_abi::doorbell::REMOTE_BYTES_MAX;
use dunix_shim_core::fcntl::{
    F_GETFL, F_GETPIPE_SZ, O_ACCMODE, O_NONBLOCK, O_PATH, O_RDONLY, O_WRONLY, SEEK_CUR,
};
use dunix_shim_core::io::{FIONREAD, RWF_NOWAIT};
use dunix_shim_core::signal::{DEAF, SigSet};
use dunix_shim_core::socket::SO_SNDBUF;
use dunix_shim_core::stat::Stat;
use dunix_shim_core::{Errno, nr};

/// Most that a socket is given at a time. A relay's may have less room than the connection that it stands for.
const SOCKET_CHUNK: u64 = 32 << 10;
pub(super) const EOPNOTSUPP: i64 = -95;

/// Where a call reads or writes. Errors are results of that call.
#[derive(Clone, Copy)]
pub(super) struct Place<'a> {
    pub(super) thread: &'a Thread,
    pub(super) fd: u64,
    /// The address of an offset; 0: the descriptor's own.
    pub(super) at: u64,
}

impl Place<'_> {
    /// Makes a call on it, with the further arguments.
    pub(super) fn call(self, mask: SigSet, number: u64, [a, b, c, d, e]: [u64; 5]) -> i64 {
        let args = [self.fd, a, b, c, d, e];
        if remote::takes(self.thread, number, &args) {
            return remote::run(self.thread, mask, number, args);
        }
        // SAFETY: the guest's own descriptor, a buffer of the shim's or of the guest's call.
        unsafe { gadget::interruptible(&Request { mask, nr: number, args }) }
    }

    /// Makes one that no signal, stop or move ends.
    pub(super) fn insist(self, number: u64, args: [u64; 5]) -> i64 {
        loop {
            match self.call(DEAF, number, args) {
                gadget::NOT_BEGUN | INTERRUPTED => {}
                result => return result,
            }
        }
    }

    /// Its status flags, unless it is open in the way that is `refused`.
    pub(super) fn flags(self, refused: u64) -> Result<u64, i64> {
        let flags = value_of(self.insist(nr::FCNTL, [F_GETFL, 0, 0, 0, 0]))?;
        let is_usable = flags & O_PATH == 0 && flags & O_ACCMODE != refused;
        if is_usable { Ok(flags) } else { Err(Errno::EBADF.as_result()) }
    }

    /// fstat(2), for a call that has had no effect yet.
    pub(super) fn status(self, mask: SigSet) -> Result<Stat, i64> {
        remote::status(self.thread, mask, host::int_arg(self.fd)).map_err(|error| {
            if error == Errno::EINTR { gadget::NOT_BEGUN } else { error.as_result() }
        })
    }

    /// The offset in the file, or an error.
    pub(super) fn start(self, mask: SigSet) -> i64 {
        if self.at == 0 {
            return self.call(mask, nr::LSEEK, [0, SEEK_CUR, 0, 0, 0]);
        }
        match guest::read::<u64>(GuestAddr(self.at)).map(i64::try_from) {
            Ok(Ok(offset)) => offset,
            Ok(Err(_)) => Errno::EINVAL.as_result(),
            Err(_) => Errno::EFAULT.as_result(),
        }
    }

    /// So many bytes have been moved at an offset of the caller's.
    pub(super) fn advance(self, bytes: u64) {
        let at = GuestAddr(self.at);
        if self.at != 0
            && let Ok(start) = guest::read::<u64>(at)
        {
            let _ = guest::write(at, &start.wrapping_add(bytes));
        }
    }

    /// Writes behind the first `done` bytes.
    pub(super) fn write(self, mask: SigSet, [from, bytes]: [u64; 2], done: u64) -> i64 {
        if self.at == 0 {
            return self.call(mask, nr::WRITE, [from, bytes, 0, 0, 0]);
        }
        match self.start(mask) {
            start @ 0.. => {
                let place = start.cast_unsigned().wrapping_add(done);
                self.call(mask, nr::PWRITE64, [from, bytes, place, 0, 0])
            }
            error => error,
        }
    }

    /// Its size, if it is a pipe.
    pub(super) fn pipe_size(self) -> Option<u64> {
        value_of(self.insist(nr::FCNTL, [F_GETPIPE_SZ, 0, 0, 0, 0])).ok()
    }

    /// How much a pipe of this size takes at most, now that it can be written to.
    pub(super) fn free(self, size: u64) -> u64 {
        size.saturating_sub(self.unread().unwrap_or(size)).max(PIPE_BUF)
    }

    /// How many bytes it has to be read, if it tells.
    pub(super) fn unread(self) -> Option<u64> {
        let mut queued = 0_u32;
        let asked = self.insist(nr::IOCTL, [FIONREAD.into(), &raw mut queued as u64, 0, 0, 0]);
        (asked == 0).then(|| core::hint::black_box(queued).into())
    }

    /// How many bytes it surely takes without a wait for its reader, now that it can be written to. `size`: as a pipe.
    pub(super) fn room(self, size: Option<u64>) -> u64 {
        match size {
            Some(size) if self.free(size) == size => size,
            None if self.start(DEAF) >= 0 => u64::MAX,
            // A socket can be written to when a third of its buffer is free, or more. One that does not block must not, also if that is wrong.
            None if self.flags(O_RDONLY).is_ok_and(|flags| flags & O_NONBLOCK == 0) => {
                let bytes = timeouts::option::<u32>(self.thread, self.fd, SO_SNDBUF).unwrap_or(0);
                (u64::from(bytes) / 4).clamp(PIPE_BUF, SOCKET_CHUNK)
            }
            _ => PIPE_BUF,
        }
    }

    /// Writes what a pipe takes at once, now that it can be written to; `EAGAIN` if another writer has been faster.
    pub(super) fn offer(self, mask: SigSet, [from, bytes]: [u64; 2]) -> i64 {
        let mut done = 0;
        loop {
            let part = [from + done, (bytes - done).min(REMOTE_BYTES_MAX)];
            match self.insist(nr::PWRITEV2, [part.as_ptr() as u64, 1, u64::MAX, 0, RWF_NOWAIT]) {
                // A FIFO, or a kernel before 6.4. What there is room for goes before a handler: else nothing might ever go.
                EOPNOTSUPP if done == 0 => {
                    let held = uninterruptible::mask(self.thread, mask);
                    return self.write(held, [from, bytes.min(self.room(self.pipe_size()))], 0);
                }
                put if put.cast_unsigned() == part[1] && done + part[1] < bytes => done += part[1],
                failed @ ..0 if done == 0 => return failed,
                put => return done.cast_signed() + put.max(0),
            }
        }
    }

    /// Which of these events it has now, with errors and hang-ups.
    pub(super) fn events(self, mask: SigSet, events: u32) -> i64 {
        let held = uninterruptible::mask(self.thread, mask);
        poll::wait_for(self.thread, held, host::int_arg(self.fd), events, false)
    }

    /// The same once it has any, unless it or the call's flags say not to wait: then that is `EAGAIN`.
    pub(super) fn wait(self, mask: SigSet, events: u32, flags: u64) -> Result<u64, i64> {
        let mut ready = self.events(mask, events);
        if ready == 0 {
            let status = self.flags(if events == poll::POLLIN { O_WRONLY } else { O_RDONLY })?;
            if flags & SPLICE_F_NONBLOCK != 0 || status & O_NONBLOCK != 0 {
                return Err(EAGAIN);
            }
            ready = poll::wait_for(self.thread, mask, host::int_arg(self.fd), events, true);
        }
        // Unlike poll(2) these calls go on after a handler.
        value_of(if ready == INTERRUPTED {
            restart::anew_or_interrupted(self.thread)
        } else {
            ready
        })
    }
}

/// Unlike for [`Errno::check`], a call that has not begun has none.
pub(super) fn value_of(result: i64) -> Result<u64, i64> {
    u64::try_from(result).map_err(|_| result)
}
