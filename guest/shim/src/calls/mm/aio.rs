//! Contexts of io_setup(2), which move while none of their requests is in flight.
//!
//! No kernel tells whether one is. But each request ends with one event, and fewer are in flight than the ring has places: so none is if the
//! ring's tail has come as far as the count of requests. A ring travels as plain memory; at the next node a new one is wound to the same
//! place, filled, and put over that. Its address is the context's name, and programs read events there by themselves.

use crate::arch::fast;
use crate::arch::gadget::{self, ANEW, NOT_BEGUN, Request};
use crate::calls::Answer;
use crate::calls::io::remote::{self, Attempt};
use crate::guest::{self, GuestAddr};
use crate::process::Lock;
use crate::thread::Thread;
use crate::{host, park};
use core::sync::atomic::Ordering::SeqCst;
use core::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize};
use dunix_guest_abi::signal::MOVE_SIGNAL;
use dunix_shim_core::signal::{DEAF, SHIM_MASK, SIG_BLOCK, SIG_UNBLOCK, SigSet};
use dunix_shim_core::{Errno, nr};

/// A process that has had more at a time stays where it is.
const RINGS_MAX: usize = 256;
/// Of `struct io_event`, and of a ring's header.
const EVENT_BYTES: u64 = 32;
const IOCB_CMD_POLL: u32 = 5;

#[unsafe(link_section = ".bss.long.rings")]
static RINGS: [Ring; RINGS_MAX] = [const { Ring::new() }; RINGS_MAX];
/// How many of them have ever been used: other processes never touch their pages.
static USED: AtomicUsize = AtomicUsize::new(0);
/// There may be a context that is not among them.
static HAS_UNKNOWN: AtomicBool = AtomicBool::new(false);
/// Held while a parked process may lack a ring.
static RENEWING: Lock = Lock::new();

/// io_setup(2).
pub(crate) fn setup(args: [u64; 6]) -> Result<u64, Errno> {
    // SAFETY: the guest's own call.
    unsafe { host::call(nr::IO_SETUP, args) }?;
    // If the address is known, a ring has been unmapped whose context lives on.
    let address = guest::read::<u64>(GuestAddr(args[1])).ok().filter(|at| find(*at).is_none());
    let place = address.and_then(|at| {
        RINGS.iter().position(|ring| ring.address.compare_exchange(0, at, SeqCst, SeqCst).is_ok())
    });
    match place {
        Some(place) => {
            RINGS[place].asked.store(host::uint_arg(args[0]), SeqCst);
            RINGS[place].submitted.store(0, SeqCst);
            USED.fetch_max(place + 1, SeqCst);
        }
        None => HAS_UNKNOWN.store(true, SeqCst),
    }
    Ok(0)
}

/// io_destroy(2), which waits for what is in flight.
pub(crate) fn destroy(args: [u64; 6]) -> Result<u64, Errno> {
    // First: another thread's new ring may get the address.
    let known = find(args[0]).inspect(|ring| ring.address.store(0, SeqCst));
    // SAFETY: the guest's own call.
    let result = unsafe { host::call(nr::IO_DESTROY, args) };
    HAS_UNKNOWN.fetch_or(known.is_some() && result.is_err(), SeqCst);
    result
}

/// io_submit(2).
pub(crate) fn submit(thread: &Thread, mask: SigSet, mut args: [u64; 6]) -> Answer {
    let reached = reach(thread, mask, GuestAddr(args[2]), args[1]);
    thread.has_waited.set(false);
    args[1] = match reached {
        Ok(count) => count,
        Err(answer) => return answer,
    };
    let request = Request { mask: mask.union(held_back(thread)), nr: nr::IO_SUBMIT, args };
    // SAFETY: the guest's own call, or a first part of it.
    let result = unsafe { gadget::once(&request) };
    thread.poked.set(false);
    note_submitted(args[0], result);
    Answer::Return(if result == ANEW { NOT_BEGUN } else { result })
}

/// The same on the fast path, unless it may name an object of another node.
pub(crate) fn submit_quickly(thread: &Thread, args: [u64; 6]) -> Option<i64> {
    let remote = &thread.process().remote;
    let is_remote = |fd| remote.has(fd);
    if !remote.is_empty() && first_with(GuestAddr(args[2]), args[1], is_remote).is_some() {
        return None;
    }
    let held = held_back(thread);
    let Some(before) = change_mask(SIG_BLOCK, held) else { return Some(NOT_BEGUN) };
    let held = held.without(before);
    // SAFETY: the guest's own call.
    let result = unsafe { fast::call(nr::IO_SUBMIT, args) };
    // Once a signal is kept no call begins, and the mask that it has found is the guest's.
    if change_mask(SIG_UNBLOCK, held).is_none() {
        thread.kept_mask.set(thread.kept_mask.get().without(held));
    }
    note_submitted(args[0], result);
    Some(result)
}

/// The signals that would end a request that waits within io_submit(2) with `EINTR`, as none does on Linux.
fn held_back(thread: &Thread) -> SigSet {
    let process = thread.process();
    // The kernel drops what a process ignores unless its first thread blocks that, as it does in the shim: then another is woken for it.
    let is_first = thread.tid.get() == process.pid();
    let ignored = if is_first { SigSet::EMPTY } else { process.discarded() };
    ignored.within(SHIM_MASK).with(MOVE_SIGNAL)
}

/// rt_sigprocmask(2) on the fast path: the former mask, or `None` if a signal came first.
fn change_mask(how: u64, set: SigSet) -> Option<SigSet> {
    let mut before = SigSet::EMPTY;
    let args = [how, &raw const set as u64, &raw mut before as u64, 8, 0, 0];
    // SAFETY: reads one set, and writes the other.
    let result = unsafe { fast::call(nr::RT_SIGPROCMASK, args) };
    (result != NOT_BEGUN).then_some(before)
}

fn note_submitted(context: u64, result: i64) {
    if let (Ok(count), Some(ring)) = (u64::try_from(result), find(context)) {
        ring.submitted.fetch_add(count, SeqCst);
    }
}

/// In a child of fork(2), which has no contexts.
#[inline(always)] // Each child would fault in this module's text.
pub(crate) fn forget() {
    // Not written without need: that would cost a child a copy of the page.
    if USED.load(SeqCst) != 0 {
        rings().for_each(|ring| ring.address.store(0, SeqCst));
        HAS_UNKNOWN.store(false, SeqCst);
        RENEWING.release();
    }
}

/// Whether the process may have any.
pub(crate) fn has_contexts() -> bool {
    HAS_UNKNOWN.load(SeqCst) || rings().next().is_some()
}

/// `SCRIPT_AWAIT_REQUESTS`. An eventfd gets its count after the ring has got the event, and only io_destroy(2) waits for that.
///
/// # Errors
/// `EBUSY`, or as for [`restore`]. The process can go on.
pub(crate) fn await_requests(has_eventfd: bool) -> Result<(), Errno> {
    RENEWING.acquire();
    let is_idle = park::is_asked(Thread::current()) && await_idle();
    let result = match is_idle {
        true if has_eventfd => rings().try_for_each(Ring::renew),
        true => Ok(()),
        false => Err(Errno::EBUSY),
    };
    RENEWING.release();
    result
}

/// For a thread that has been let go: the daemon may have given up in the middle of [`await_requests`].
pub(crate) fn await_rings() {
    if has_contexts() {
        RENEWING.acquire();
        RENEWING.release();
    }
}

/// Waits a while for all events, and tells whether they have come.
fn await_idle() -> bool {
    const TURNS_MAX: usize = 50;
    const TURN: [u64; 2] = [0, 1_000_000];
    if HAS_UNKNOWN.load(SeqCst) {
        return false;
    }
    for _ in 0..TURNS_MAX {
        if rings().all(Ring::is_idle) {
            return true;
        }
        // SAFETY: reads the span only.
        let _ = unsafe { host::call(nr::NANOSLEEP, [TURN.as_ptr() as u64, 0, 0, 0, 0, 0]) };
    }
    false
}

/// Makes the contexts of a process that arrives.
///
/// # Errors
/// `EAGAIN`: the machine has too many (`fs.aio-max-nr`); `ERANGE`: it has so many processors that its rings are longer.
pub(crate) fn restore() -> Result<(), Errno> {
    rings().try_for_each(Ring::renew)
}

fn rings() -> impl Iterator<Item = &'static Ring> {
    RINGS.iter().take(USED.load(SeqCst)).filter(|ring| ring.address.load(SeqCst) != 0)
}

fn find(address: u64) -> Option<&'static Ring> {
    rings().find(|ring| ring.address.load(SeqCst) == address)
}

/// Brings the process to what a list of requests names; returns how many of them this node's kernel can take, or else the call's answer.
fn reach(thread: &Thread, mask: SigSet, list: GuestAddr, count: u64) -> Result<u64, Answer> {
    /// Then it is `EAGAIN`: a request's file and its eventfd may be at different nodes.
    const MOVES_MAX: usize = 16;
    /// Of what nobody goes to. After `EAGAIN` a program would try for ever.
    const NEVER: i64 = Errno::EINVAL.as_result();
    if thread.process().remote.is_empty() || count.cast_signed() < 0 {
        return Ok(count);
    }
    let (mut has_asked, mut is_refused) = (false, false);
    for _ in 0..MOVES_MAX {
        let parks = park::count();
        match first_with(list, count, |fd| is_far(thread, fd)) {
            _ if park::count() != parks => {}
            None => return Ok(count),
            Some((before @ 1.., _)) if has_asked => return Ok(before),
            Some(_) if is_refused => break,
            Some((_, fd)) => {
                has_asked = true;
                is_refused = match remote::go_home(thread, mask, fd) {
                    Attempt::Ended(result @ (NOT_BEGUN | NEVER)) => {
                        return Err(Answer::Return(result));
                    }
                    Attempt::Ended(result) => result != Errno::EINTR.as_result(),
                    Attempt::Here(_) => false,
                };
            }
        }
    }
    Err(Answer::Return(Errno::EAGAIN.as_result()))
}

/// Whether a descriptor is open at another node only.
fn is_far(thread: &Thread, fd: i32) -> bool {
    thread.process().remote.has(fd) && !matches!(remote::status_at_home(thread, DEAF, fd), Ok(None))
}

/// The first request that needs the object of such a descriptor: its index, and the descriptor.
fn first_with(list: GuestAddr, count: u64, is_it: impl Fn(i32) -> bool) -> Option<(u64, i32)> {
    const IOCB_FLAG_RESFD: u32 = 1;
    for index in 0..count {
        // The kernel, too, ends at what it cannot read.
        let at = GuestAddr(guest::read(list.plus(8 * index)).ok()?);
        let [_, _, _, _, command, file, .., flags, counter] = guest::read::<[u32; 16]>(at).ok()?;
        // What stands for an object here is ready when that is.
        let file = (command & 0xffff != IOCB_CMD_POLL).then_some(file);
        let counter = (flags & IOCB_FLAG_RESFD != 0).then_some(counter);
        if let Some(fd) =
            file.into_iter().chain(counter).map(u32::cast_signed).find(|fd| is_it(*fd))
        {
            return Some((index, fd));
        }
    }
    None
}

/// What the shim knows of a context.
struct Ring {
    /// 0: there is none.
    address: AtomicU64,
    /// Requests that the kernel has taken.
    submitted: AtomicU64,
    /// The argument of io_setup(2).
    asked: AtomicU32,
}

impl Ring {
    const fn new() -> Ring {
        Ring { address: AtomicU64::new(0), submitted: AtomicU64::new(0), asked: AtomicU32::new(0) }
    }

    fn is_idle(&self) -> bool {
        Header::of(GuestAddr(self.address.load(SeqCst)))
            .is_ok_and(|header| self.submitted.load(SeqCst) % header.places == header.tail)
    }

    /// Puts a new ring in the place of an idle one, or of its copy.
    fn renew(&self) -> Result<(), Errno> {
        const MREMAP_MAYMOVE_FIXED: u64 = 3;
        const EVENTS_PER_PAGE: u64 = 4096 / EVENT_BYTES;
        let old = GuestAddr(self.address.load(SeqCst));
        let header = Header::of(old)?;
        // A ring has two places for each request, in whole pages; the last machine may have given more, for its processors.
        let least = header.places.saturating_sub(EVENTS_PER_PAGE) / 2;
        let (asked, mut ring) = (least.max(self.asked.load(SeqCst).into()), 0u64);
        // SAFETY: writes the word, and maps where nothing is.
        unsafe { host::call(nr::IO_SETUP, [asked, &raw mut ring as u64, 0, 0, 0, 0]) }?;
        let filled = fill(GuestAddr(ring), old, &header);
        let spare = if filled.is_ok() { old.0 } else { ring };
        // SAFETY: no thread of the guest's runs. A copy is no context, and is left alone.
        let _ = unsafe { host::call(nr::IO_DESTROY, [spare, 0, 0, 0, 0, 0]) };
        filled?;
        let bytes = (header.places + 1) * EVENT_BYTES;
        let args = [ring, bytes, bytes, MREMAP_MAYMOVE_FIXED, old.0, 0];
        // SAFETY: replaces what has just been read as the guest's.
        unsafe { host::call(nr::MREMAP, args) }.map(drop)
    }
}

/// `struct aio_ring`. Events from the head up to the tail are unread.
struct Header {
    places: u64,
    head: u64,
    tail: u64,
}

impl Header {
    const HEAD_AT: u64 = 8;
    const MAGIC: u32 = 0xa10a_10a1;

    fn of(ring: GuestAddr) -> Result<Header, Errno> {
        let [_, places @ 1..=u32::MAX, head, tail, Header::MAGIC] = guest::read::<[u32; 5]>(ring)?
        else {
            return Err(Errno::EINVAL);
        };
        let [places, head, tail] = [places, head % places, tail % places].map(u64::from);
        Ok(Header { places, head, tail })
    }
}

/// Makes a new ring like an old one, which has this header.
fn fill(ring: GuestAddr, old: GuestAddr, header: &Header) -> Result<(), Errno> {
    if Header::of(ring)?.places != header.places {
        return Err(Errno::ERANGE);
    }
    // SAFETY: has numbers only.
    let ready = host::int_arg(unsafe { host::call(nr::EVENTFD2, [0; 6]) }?);
    let wound = wind(ring, header, ready);
    host::close(ready);
    wound?;
    for at in (1..=header.places).map(|place| place * EVENT_BYTES) {
        guest::write(ring.plus(at), &guest::read::<[u64; 4]>(old.plus(at))?)?;
    }
    Ok(())
}

/// Gives a new ring the head and the tail of another. The kernel has a tail of its own, which only requests advance: polls of what is `ready`.
fn wind(ring: GuestAddr, like: &Header, ready: i32) -> Result<(), Errno> {
    const POLLOUT: u32 = 4;
    let mut poll = [0u32; 16];
    poll[4..7].copy_from_slice(&[IOCB_CMD_POLL, ready.cast_unsigned(), POLLOUT]);
    let list = [poll.as_mut_ptr() as u64; 32];
    let all = if like.tail < like.head { like.tail + like.places } else { like.tail };
    let mut done = 0;
    while done < all {
        let args = [ring.0, (all - done).min(list.len() as u64), list.as_ptr() as u64, 0, 0, 0];
        // SAFETY: reads the list, and writes the request's key. It takes one at least, or fails.
        done += unsafe { host::call(nr::IO_SUBMIT, args) }?;
        guest::write(ring.plus(Header::HEAD_AT), &host::uint_arg(done.min(like.head)))?;
    }
    Ok(())
}
