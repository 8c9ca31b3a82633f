//! The rest of a call that a move signal cut: bytes still to be moved, time still to be waited.
//!
//! What moved before counts. A guest signal during the rest ends the call with that count, or, if
//! nothing had moved, as signal(7) says. A limit of the object's own (`SO_RCVTIMEO`, `SO_SNDTIMEO`,
//! `VTIME`) holds for the call as a whole.

use super::timeouts::{self, Limit};
use crate::arch::gadget::{ANEW, NOT_BEGUN, Request};
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::restart::{self, Earlier, End};
use crate::signal::deliver::INTERRUPTED;
use crate::thread::Thread;
use dunix_guest_abi::doorbell::REMOTE_BYTES_MAX;
use dunix_shim_core::io::{Io, PARTS_MAX};
use dunix_shim_core::nr;
use dunix_shim_core::signal::SigSet;
use dunix_shim_core::socket::{MESSAGE_BYTES, MESSAGE_COUNT_AT, MSG_PEEK, MSG_WAITALL};
use dunix_shim_core::stat::FileType;
use dunix_shim_core::time::Time;

/// What of a call remains after a count.
enum Rest {
    /// Nothing: a short count is the call's own.
    Nothing,
    /// The same call from further on: which arguments are the address, if any, and the length.
    Onward(Option<usize>, usize),
    /// The parts of a vector, one at a time: its address and its number of parts.
    Parts(u64, u64),
    /// Further messages of sendmmsg(2).
    Messages,
    /// Everything: the count took nothing away.
    All,
}

/// A call that moves bytes, or waits under a limit of its object's.
pub(crate) struct Transfer<'a> {
    thread: &'a Thread,
    mask: SigSet,
    number: u64,
    args: [u64; 6],
    /// When the guest made the call.
    start: Time,
}

impl<'a> Transfer<'a> {
    pub(crate) fn new(
        thread: &'a Thread,
        mask: SigSet,
        number: u64,
        args: [u64; 6],
        start: Time,
    ) -> Transfer<'a> {
        Transfer { thread, mask, number, args, start }
    }

    fn fd(&self) -> i32 {
        host::int_arg(self.args[0])
    }

    fn io(&self) -> Option<Io> {
        Io::of(self.number, &self.args)
    }

    /// Completes the call, whose first turn a move signal ended with `result`.
    ///
    /// # Safety
    /// The call is the guest's own.
    pub(crate) unsafe fn complete(mut self, result: i64) -> i64 {
        let mut end = End { result, is_cut: true };
        let mut done = 0;
        loop {
            // SAFETY: forwarded from the caller.
            end = unsafe { self.until_begun(end) };
            if end.result <= 0 {
                return if done > 0 { done } else { end.result };
            }
            let count = end.result.unsigned_abs();
            done += end.result;
            if !end.is_cut {
                return done;
            }
            if let Some(offset) = self.io().and_then(|io| io.offset) {
                self.args[3] = offset.wrapping_add(count);
            }
            let rest = match timeouts::terminal_least(self.thread, self.number, self.args, count) {
                Some(least) => {
                    // With more room the rest would wait for all of `VMIN` again.
                    self.args[2] = least;
                    Rest::Onward(Some(1), 2)
                }
                None => self.rest(count),
            };
            match rest {
                Rest::Nothing => return done,
                Rest::All => done = 0,
                Rest::Onward(address, length) => {
                    if let Some(address) = address {
                        self.args[address] = self.args[address].wrapping_add(count);
                    }
                    self.args[length] = self.args[length].saturating_sub(count);
                    if self.args[length] == 0 {
                        return done;
                    }
                }
                Rest::Parts(vector, parts) => {
                    // SAFETY: forwarded from the caller.
                    return done + unsafe { self.parts(vector, parts, count) };
                }
                // SAFETY: forwarded from the caller.
                Rest::Messages => match unsafe { self.message_done(count) } {
                    true => {}
                    false => return done,
                },
            }
            // SAFETY: forwarded from the caller.
            end = unsafe { self.issue(Earlier::Nothing) };
        }
    }

    /// Issues the call anew as long as nothing but a move signal ended it.
    ///
    /// # Safety
    /// As for [`Transfer::complete`].
    unsafe fn until_begun(&self, end: End) -> End {
        let earlier = match end.result {
            _ if !end.is_cut => return end,
            INTERRUPTED if self.number == nr::CLOSE => return End { result: 0, is_cut: false },
            INTERRUPTED => Earlier::Final,
            ANEW => Earlier::Restartable,
            NOT_BEGUN => Earlier::Nothing,
            _ => return end,
        };
        // SAFETY: forwarded from the caller.
        unsafe { self.issue(earlier) }
    }

    /// # Safety
    /// As for [`Transfer::complete`].
    unsafe fn issue(&self, earlier: Earlier) -> End {
        let request = Request { mask: self.mask, nr: self.number, args: self.args };
        match timeouts::of(self.thread, &request) {
            Limit::None => {
                // SAFETY: forwarded from the caller.
                unsafe { restart::keep_after(self.thread, request, None, earlier) }
            }
            Limit::Some(span) => {
                let end = self.start.plus(span);
                // SAFETY: forwarded from the caller.
                unsafe { timeouts::issue(self.thread, request, end, earlier) }
            }
        }
    }

    /// What remains of the call after `count` bytes (or messages).
    fn rest(&self, count: u64) -> Rest {
        let [_, second, third, fourth, ..] = self.args;
        if let Some(io) = self.io() {
            return match self.goes_on(io, count) {
                true if io.is_vector => Rest::Parts(second, third),
                true => Rest::Onward(Some(1), 2),
                false => Rest::Nothing,
            };
        }
        match self.number {
            nr::SENDTO => Rest::Onward(Some(1), 2),
            nr::SENDMSG => match vector_of(second) {
                Some((vector, parts)) => Rest::Parts(vector, parts),
                None => Rest::Nothing,
            },
            nr::SENDMMSG => Rest::Messages,
            nr::GETRANDOM => Rest::Onward(Some(0), 1),
            nr::RECVFROM
                if fourth & MSG_WAITALL != 0 && timeouts::is_stream(self.thread, self.args[0]) =>
            {
                if fourth & MSG_PEEK == 0 {
                    Rest::Onward(Some(1), 2)
                } else if count < third {
                    Rest::All
                } else {
                    Rest::Nothing
                }
            }
            // The kernel itself moves the offsets that these point to. What a pipe has no room for
            // is not waited for.
            nr::SENDFILE if file_type(self.fd()) != FileType::Fifo => Rest::Onward(None, 3),
            nr::COPY_FILE_RANGE => Rest::Onward(None, 4),
            _ => Rest::Nothing,
        }
    }

    /// Whether a read or write would not have ended with `count` bytes by itself.
    fn goes_on(&self, io: Io, count: u64) -> bool {
        if count.is_multiple_of(REMOTE_BYTES_MAX) && file_type(self.fd()) == FileType::Regular {
            // Its home has done some pieces, and the process has come there. The parts of a write would lose its flags.
            return !io.writes || io.flags == 0;
        }
        if io.writes { takes_all(self.fd()) } else { gives_all(self.fd()) }
    }

    /// Moves what a vector holds behind its first `skip` bytes; returns how much that was.
    ///
    /// # Safety
    /// As for [`Transfer::complete`].
    unsafe fn parts(&self, vector: u64, parts: u64, mut skip: u64) -> i64 {
        let mut done = 0;
        for index in 0..parts.min(PARTS_MAX) {
            let Ok([start, bytes]) = guest::read::<[u64; 2]>(GuestAddr(vector).plus(index * 16))
            else {
                break;
            };
            let skipped = skip.min(bytes);
            skip -= skipped;
            let left = bytes - skipped;
            if left == 0 {
                continue;
            }
            // SAFETY: forwarded from the caller.
            let moved = unsafe { self.part([start.wrapping_add(skipped), left], done) };
            done += moved.max(0);
            if moved < left.cast_signed() {
                break;
            }
        }
        done
    }

    /// Moves one part, behind others that have had `done` bytes.
    ///
    /// # Safety
    /// As for [`Transfer::complete`].
    unsafe fn part(&self, [start, bytes]: [u64; 2], done: i64) -> i64 {
        let (number, fourth) = match self.io() {
            Some(io) => (io.plain_number(), io.offset.unwrap_or(0).wrapping_add_signed(done)),
            None if self.number == nr::SENDMSG => (nr::SENDTO, self.args[2]),
            None => (nr::SENDTO, self.args[3]),
        };
        let args = [self.args[0], start, bytes, fourth, 0, 0];
        let part = Transfer::new(self.thread, self.mask, number, args, self.start);
        // SAFETY: forwarded from the caller.
        unsafe { part.complete(NOT_BEGUN) }
    }

    /// After `count` messages: completes the last of them and makes the call one for the others.
    /// Returns whether there are any.
    ///
    /// # Safety
    /// As for [`Transfer::complete`].
    unsafe fn message_done(&mut self, count: u64) -> bool {
        let last = GuestAddr(self.args[1]).plus((count - 1) * MESSAGE_BYTES);
        let sent = guest::read::<u32>(last.plus(MESSAGE_COUNT_AT)).unwrap_or(0);
        if let Some((vector, parts)) = vector_of(last.0) {
            // SAFETY: forwarded from the caller.
            let more = unsafe { self.parts(vector, parts, u64::from(sent)) };
            let total = sent.saturating_add(u32::try_from(more).unwrap_or(0));
            let _ = guest::write(last.plus(MESSAGE_COUNT_AT), &total);
        }
        self.args[1] += count * MESSAGE_BYTES;
        self.args[2] -= count;
        self.args[2] > 0 && self.thread.first_noted().is_none()
    }
}

/// Address and number of the parts of a `struct msghdr`.
fn vector_of(message: u64) -> Option<(u64, u64)> {
    let words: [u64; 4] = guest::read(GuestAddr(message)).ok()?;
    Some((words[2], words[3]))
}

fn file_type(fd: i32) -> FileType {
    host::fstat(host::fd_arg(fd)).map_or(FileType::None, |stat| stat.file_type())
}

/// Whether a write waits until all bytes are taken, unless a signal comes.
fn takes_all(fd: i32) -> bool {
    matches!(file_type(fd), FileType::Fifo | FileType::Socket | FileType::CharacterDevice)
}

/// Whether a read fills its buffer, unless a signal comes: `/dev/zero`, `/dev/urandom` and kin.
fn gives_all(fd: i32) -> bool {
    const MEMORY_MAJOR: u64 = 1;
    let device = host::fstat(host::fd_arg(fd)).ok().and_then(|stat| stat.character_device());
    matches!(device, Some([MEMORY_MAJOR, _]))
}
