//! poll(2), select(2) and kin on sets that hold descriptors of another node.
//!
//! The host waits for them: placeholders are as ready as their objects. What the host finds ready
//! of another node is looked at there before the guest hears of it, for somebody else may have
//! been faster; if nothing remains, the wait goes on.

use super::timed;
use crate::arch::frame::Context;
use crate::arch::gadget::{self, Request};
use crate::calls::io::remote;
use crate::calls::{Answer, blocking};
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::restart::{self, Earlier, Timeout};
use crate::signal::deliver;
use crate::thread::Thread;
use dunix_shim_core::fcntl::F_GETFL;
use dunix_shim_core::signal::{DEAF, SigSet};
use dunix_shim_core::time::Time;
use dunix_shim_core::{Errno, nr};

pub(crate) const POLLIN: u32 = 1;
const POLLPRI: u32 = 2;
pub(crate) const POLLOUT: u32 = 4;
pub(crate) const POLLERR: u32 = 8;
pub(crate) const POLLHUP: u32 = 16;
/// Bytes of `struct pollfd`, and where its events are.
const MEMBER_BYTES: u64 = 8;
const EVENTS_AT: u64 = 4;
/// Bytes of an `fd_set`; programs may make longer sets.
const SET_BYTES: usize = 128;
/// Most bytes of a set that are copied, to the stack. No home is asked about members beyond, and a second turn lacks them.
const SET_BYTES_MAX: usize = 2048;
/// Most turns in which what was ready no longer is when it is looked at.
const TURNS_MAX: usize = 1 << 16;

/// The members of a call, in the guest's memory.
enum Set<'a> {
    /// poll(2): address and number of members.
    Poll(u64, u64),
    /// select(2): number of descriptors, addresses of the three sets, and what they asked for.
    Select(usize, [u64; 3], [&'a [u8]; 3]),
}

/// Handles a call that waits for a set with remote members.
pub(crate) fn try_handle(
    thread: &Thread,
    context: &Context,
    number: u64,
    args: [u64; 6],
) -> Option<Answer> {
    with_remote_set(thread, number, args, |set| wait(thread, context, set, number, args))
}

fn wait(thread: &Thread, context: &Context, set: &Set<'_>, number: u64, args: [u64; 6]) -> Answer {
    let end = (number == nr::POLL && host::int_arg(args[2]) > 0)
        .then(|| host::now().plus(Time::of_millis(i64::from(host::int_arg(args[2])))));
    let only_looks = only_looks(number, args);
    let mut args = args;
    for _ in 0..TURNS_MAX {
        // The other calls write what is left of their span where the guest gave it.
        if let Some(end) = end {
            args[2] = millis(end.since(host::now()));
        }
        let answer = timed::try_handle(thread, context, number, args).unwrap_or_else(|| {
            // SAFETY: the guest's own call.
            unsafe { blocking(context, number, args) }
        });
        let (Answer::Return(found) | Answer::UnderMask(found, _)) = answer else {
            return answer;
        };
        if found <= 0 {
            return answer;
        }
        let begins_anew = only_looks && matches!(answer, Answer::Return(_));
        let looked = set.look(thread, context.mask, found);
        let Some(ready) = set.end_turn(thread, looked, only_looks, begins_anew) else { continue };
        return match answer {
            Answer::UnderMask(_, mask) => Answer::UnderMask(ready, mask),
            _ => Answer::Return(ready),
        };
    }
    Answer::Return(0)
}

/// Whether a call is poll(2), select(2) or of their kin.
pub(crate) fn is_one(number: u64) -> bool {
    matches!(number, nr::POLL | nr::PPOLL | nr::SELECT | nr::PSELECT6)
}

/// Completes a call that a move signal has met, and whose sets are still as they were asked; `None` if no member is another node's.
///
/// # Safety
/// As for [`gadget::once`].
pub(crate) unsafe fn go_on(
    thread: &Thread,
    request: Request,
    timeout: Option<Timeout>,
    earlier: Earlier,
) -> Option<i64> {
    with_remote_set(thread, request.nr, request.args, |set| {
        // SAFETY: forwarded from the caller.
        unsafe { wait_on(thread, set, request, timeout, earlier) }
    })
}

/// # Safety
/// As for [`gadget::once`].
unsafe fn wait_on(
    thread: &Thread,
    set: &Set<'_>,
    request: Request,
    timeout: Option<Timeout>,
    mut earlier: Earlier,
) -> i64 {
    let only_looks = timeout.is_none() && only_looks(request.nr, request.args);
    // Around a call with a mask of its own all signals are blocked.
    let mask = request.mask.for_kernel();
    let mut turns = 0;
    loop {
        let (mut request, mut left) = (request, timeout.map_or(Time::ZERO, |it| it.left()));
        if let Some(timeout) = timeout {
            request.args[timeout.argument] = &raw mut left as u64;
        }
        // SAFETY: forwarded from the caller; the span lives until the call's end.
        let Some(end) = (unsafe { restart::turn(thread, &request, &mut earlier) }) else {
            continue;
        };
        if end.result <= 0 {
            return end.result;
        }
        turns += 1;
        let is_over = only_looks || turns == TURNS_MAX || timeout.is_some() && left.is_zero();
        let looked = set.look(thread, mask, end.result);
        if let Some(result) = set.end_turn(thread, looked, is_over, only_looks) {
            return result;
        }
        earlier = Earlier::Final;
    }
}

/// How many members are ready now, if any; else the sets are as they were asked.
pub(super) fn look_now(thread: &Thread, number: u64, mut args: [u64; 6]) -> Option<i64> {
    with_set(number, args, |set| {
        let mut none = Time::ZERO;
        let number = if let Set::Poll(..) = set {
            args[2] = 0;
            nr::POLL
        } else {
            args[4] = &raw mut none as u64;
            nr::SELECT
        };
        // SAFETY: the guest's own call, which does not wait.
        let found = unsafe { host::call(number, args) }.ok()?.cast_signed();
        let ready = set.look(thread, DEAF, found).ok().filter(|ready| *ready > 0);
        if ready.is_none() {
            let _ = set.ask_again();
        }
        ready
    })
}

/// Whether a call waits for an object of another node.
pub(crate) fn has_remote(thread: &Thread, number: u64, args: [u64; 6]) -> bool {
    with_remote_set(thread, number, args, |_| ()).is_some()
}

/// Whether a call ends at once, whatever it finds.
fn only_looks(number: u64, args: [u64; 6]) -> bool {
    let span = match number {
        nr::POLL => return host::int_arg(args[2]) == 0,
        nr::PPOLL => args[2],
        _ => args[4],
    };
    span != 0 && guest::read::<[u64; 2]>(GuestAddr(span)) == Ok([0, 0])
}

/// What is ready on one descriptor, wherever it lives; with `may_wait` not before anything is. Or an error, or
/// [`NOT_BEGUN`] after a signal.
pub(crate) fn wait_for(thread: &Thread, mask: SigSet, fd: i32, events: u32, may_wait: bool) -> i64 {
    for _ in 0..TURNS_MAX {
        if may_wait && thread.has_signal(mask) {
            return deliver::INTERRUPTED;
        }
        let mut member = [fd.cast_unsigned(), events];
        let span = if may_wait { u64::MAX } else { 0 };
        let args = [member.as_mut_ptr() as u64, 1, span, 0, 0, 0];
        // SAFETY: writes the member only.
        let found = unsafe { gadget::interruptible(&Request { mask, nr: nr::POLL, args }) };
        let ready = member[1] >> 16;
        if found <= 0 || !thread.process().remote.has(fd) {
            return if found <= 0 { found } else { i64::from(ready) };
        }
        match remote::look(thread, mask, fd, events) {
            Ok(0) if may_wait => {}
            Ok(ready) => return i64::from(ready),
            Err(error) => return error.as_result(),
        }
    }
    0
}

/// A span as poll(2) takes it, rounded up.
pub(crate) fn millis(span: Time) -> u64 {
    let millis =
        span.seconds.saturating_mul(1000).saturating_add((span.nanos + 999_999) / 1_000_000);
    u64::try_from(millis.min(i64::from(i32::MAX))).unwrap_or(0)
}

/// Works with the members of a call; `None` if none is another node's.
fn with_remote_set<T>(
    thread: &Thread,
    number: u64,
    args: [u64; 6],
    work: impl FnOnce(&Set<'_>) -> T,
) -> Option<T> {
    with_set(number, args, |set| set.has_remote(thread).then(|| work(set)))
}

fn with_set<T>(number: u64, args: [u64; 6], work: impl FnOnce(&Set<'_>) -> Option<T>) -> Option<T> {
    if matches!(number, nr::POLL | nr::PPOLL) {
        return work(&Set::Poll(args[0], u64::from(host::uint_arg(args[1]))));
    }
    let (count, at) = (usize::try_from(host::int_arg(args[0])).ok()?, [args[1], args[2], args[3]]);
    if count <= 8 * SET_BYTES {
        with_copies::<T, SET_BYTES>(count, at, work)
    } else {
        with_copies::<T, SET_BYTES_MAX>(count, at, work)
    }
}

/// Works with what is there of the sets of select(2): the host says whether that is enough.
#[inline(never)] // The copies would be on the stack of every wait.
fn with_copies<T, const BYTES: usize>(
    count: usize,
    at: [u64; 3],
    work: impl FnOnce(&Set<'_>) -> Option<T>,
) -> Option<T> {
    let (count, mut copies) = (count.min(8 * BYTES), [[0_u8; BYTES]; 3]);
    let mut asked: [&[u8]; 3] = [&[]; 3];
    for ((bits, copy), at) in asked.iter_mut().zip(&mut copies).zip(at).filter(|(_, at)| *at != 0) {
        let bytes = guest::read_some(GuestAddr(at), &mut copy[..count.div_ceil(64) * 8]).ok()?;
        *bits = &copy[..bytes];
    }
    work(&Set::Select(count, at, asked))
}

impl Set<'_> {
    fn has_remote(&self, thread: &Thread) -> bool {
        let remote = &thread.process().remote;
        match self {
            // The host says what it thinks of a set that cannot be read to its end.
            Set::Poll(at, count) => (0..*count)
                .map_while(|index| guest::read(GuestAddr(*at).plus(index * MEMBER_BYTES)).ok())
                .any(|fd: i32| remote.has(fd)),
            Set::Select(_, _, asked) => {
                asked.iter().any(|bits| members(bits, 0).any(|fd| remote.has(host::int_arg(fd))))
            }
        }
    }

    /// Looks at the ready members of other nodes; returns how many members are ready then.
    fn look(&self, thread: &Thread, mask: SigSet, found: i64) -> Result<i64, Errno> {
        match self {
            Set::Poll(at, count) => look_at_members(thread, mask, (*at, *count), found),
            Set::Select(count, at, asked) => look_at_bits(thread, mask, *count, at, asked, found),
        }
    }

    /// The call's result after a [look](Set::look); `None`: nothing was ready after all, and the sets are as they were asked for another turn.
    /// `begins_anew`: after a signal, for who does not wait is not interrupted.
    fn end_turn(
        &self,
        thread: &Thread,
        looked: Result<i64, Errno>,
        is_last: bool,
        begins_anew: bool,
    ) -> Option<i64> {
        match looked {
            Ok(ready) if ready != 0 || is_last => Some(ready),
            Ok(_) if thread.first_noted().is_some() => Some(self.fail(deliver::INTERRUPTED)),
            Ok(_) => self.ask_again().err().map(Errno::as_result),
            Err(Errno::EINTR) if begins_anew => Some(self.fail(gadget::NOT_BEGUN)),
            Err(error) => Some(self.fail(error.as_result())),
        }
    }

    /// Ends the call without a count. Its sets are unchanged then (select(2)), and programs ask again with them.
    fn fail(&self, result: i64) -> i64 {
        self.ask_again().map_or_else(Errno::as_result, |()| result)
    }

    /// Makes the guest's sets what they were: select(2) has overwritten them.
    fn ask_again(&self) -> Result<(), Errno> {
        let Set::Select(_, at, asked) = self else { return Ok(()) };
        at.iter().zip(asked).try_for_each(|(at, bits)| put_back(GuestAddr(*at), bits))
    }
}

fn look_at_members(
    thread: &Thread,
    mask: SigSet,
    (at, count): (u64, u64),
    mut ready: i64,
) -> Result<i64, Errno> {
    for index in 0..count {
        let at = GuestAddr(at).plus(index * MEMBER_BYTES);
        let [fd, events]: [u32; 2] = guest::read(at)?;
        let (asked, shown) = (events & 0xffff, events >> 16);
        if shown == 0 || !thread.process().remote.has(fd.cast_signed()) {
            continue;
        }
        let now = look(thread, mask, fd.cast_signed(), asked)?;
        guest::write(at.plus(EVENTS_AT), &(asked | now << 16))?;
        ready -= i64::from(now == 0);
    }
    Ok(ready)
}

fn look_at_bits(
    thread: &Thread,
    mask: SigSet,
    count: usize,
    at: &[u64; 3],
    asked: &[&[u8]; 3],
    mut ready: i64,
) -> Result<i64, Errno> {
    const MEANS: [u32; 3] = [POLLIN | POLLHUP | POLLERR, POLLOUT | POLLERR, POLLPRI];
    const EVENTS: [u32; 3] = [POLLIN, POLLOUT, POLLPRI];
    for (number, fd) in
        (0..).zip(0..count).filter(|(number, _)| thread.process().remote.has(*number))
    {
        let (byte, bit) = (fd / 8, 1_u8 << (fd % 8));
        let sets =
            || (0..3_usize).filter(|set| asked[*set].get(byte).is_some_and(|bits| bits & bit != 0));
        let (at, mut shown) = (at.map(|at| GuestAddr(at).plus(byte as u64)), [0_u8; 3]);
        for set in sets() {
            shown[set] = guest::read(at[set])?;
        }
        if shown.iter().all(|bits| bits & bit == 0) {
            continue;
        }
        let now = look(thread, mask, number, sets().fold(0, |events, set| events | EVENTS[set]))?;
        for set in sets() {
            let is_ready = now & MEANS[set] != 0;
            ready += i64::from(is_ready) - i64::from(shown[set] & bit != 0);
            let bits = if is_ready { shown[set] | bit } else { shown[set] & !bit };
            guest::write(at[set], &bits)?;
        }
    }
    Ok(ready)
}

/// What is ready at the home; a home that is gone fails every call.
fn look(thread: &Thread, mask: SigSet, fd: i32, events: u32) -> Result<u32, Errno> {
    match remote::look(thread, mask, fd, events) {
        Err(Errno::EINTR) if thread.first_noted().is_some() => Err(Errno::EINTR),
        Err(_) => Ok(POLLERR),
        found => found,
    }
}

/// Writes the words of a set that the host has overwritten. It stops at the end of its table of descriptors, and programs that give their
/// limit for a count rely on that: a word without an open member may be no part of the set.
fn put_back(at: GuestAddr, asked: &[u8]) -> Result<(), Errno> {
    let is_open = |fd: u64| {
        // SAFETY: only asks.
        unsafe { host::call(nr::FCNTL, [fd, F_GETFL, 0, 0, 0, 0]) }.is_ok()
    };
    for (offset, word) in (0_u64..).step_by(8).zip(asked.chunks(8)) {
        let is_changed =
            || guest::read::<[u8; 8]>(at.plus(offset)).is_ok_and(|now| now.iter().ne(word));
        if offset < SET_BYTES as u64 || is_changed() && members(word, 8 * offset).any(is_open) {
            guest::write_bytes(at.plus(offset), word)?;
        }
    }
    Ok(())
}

/// The descriptors in a part of a set that begins with the bit of `first`.
fn members(bits: &[u8], first: u64) -> impl Iterator<Item = u64> {
    let bytes = (first..).step_by(8).zip(bits.iter().copied()).filter(|(_, byte)| *byte != 0);
    bytes.flat_map(|(first, byte)| {
        (0..8_u64).filter(move |bit| byte & (1_u8 << *bit) != 0).map(move |bit| first + bit)
    })
}
