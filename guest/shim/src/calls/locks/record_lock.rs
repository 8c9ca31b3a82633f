//! Locks of parts of files, fcntl(2): the fabric is asked first (`OP_LOCK`), then the host locks. A node's
//! kernel keeps the locks of its processes and ends them at close, exec and exit. Those of a description are kept at its home.

use super::grants::{self, Occasion};
use super::lease;
use crate::arch::frame::Context;
use crate::arch::gadget::{NOT_BEGUN, Request};
use crate::calls::Answer;
use crate::calls::io::remote::{self, Attempt};
use crate::calls::task::by_pid;
use crate::doorbell::{ring, ring_for_lock};
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::park;
use crate::restart::{self, Earlier};
use crate::thread::Thread;
use dunix_guest_abi::doorbell::{
    LOCK_GRANTED, LOCK_HOST, LOCK_OF_DESCRIPTION, LOCK_TAKEN, LOCK_TEST, LOCK_WAIT, LOCK_WRITE,
    LockFound, LockWish, OP_LOCK, OP_LOCK_DONE,
};
use dunix_shim_core::fcntl::{
    F_GETFL, F_GETLK, F_OFD_GETLK, F_OFD_SETLK, F_OFD_SETLKW, F_SETLEASE, F_SETLK, F_SETLKW,
    O_ACCMODE, O_PATH, O_RDONLY, O_WRONLY, SEEK_CUR,
};
use dunix_shim_core::lock::{self, F_RDLCK, F_UNLCK, F_WRLCK, Place};
use dunix_shim_core::signal::DEAF;
use dunix_shim_core::{Errno, nr};

/// `struct flock`, with its padding.
#[repr(C)]
#[derive(Clone, Copy)]
struct Flock {
    kind: i16,
    whence: i16,
    padding: i32,
    start: i64,
    length: i64,
    pid: i32,
    padding_at_end: i32,
}
// SAFETY: integers only.
unsafe impl guest::Plain for Flock {}

/// Handles a call about locks of a part of a file.
pub(crate) fn try_handle(
    thread: &Thread,
    context: &Context,
    number: u64,
    args: [u64; 6],
) -> Option<Answer> {
    if number != nr::FCNTL {
        return None;
    }
    if is_far(thread, args)
        && let Some(answer) = at_home(thread, context, args)
    {
        return Some(answer);
    }
    match u64::from(host::uint_arg(args[1])) {
        F_GETLK | F_SETLK | F_SETLKW
            if remote::go_to_lock(thread, context.mask, host::int_arg(args[0])) =>
        {
            Some(Answer::Return(NOT_BEGUN))
        }
        F_GETLK | F_OFD_GETLK => Some(test(thread, args).into()),
        F_SETLEASE => Some(lease::set(thread, context, args)),
        F_SETLK | F_SETLKW | F_OFD_SETLK | F_OFD_SETLKW => Some(set(thread, context, args)),
        _ => None,
    }
}

/// Whether a call is about the locks of a description that lives at another node.
fn is_far(thread: &Thread, args: [u64; 6]) -> bool {
    (F_OFD_GETLK..=F_OFD_SETLKW).contains(&u64::from(host::uint_arg(args[1])))
        && thread.process().remote.has(host::int_arg(args[0]))
}

/// Has that node make it. `None`: it is the host's, who also finds out what is wrong with it.
fn at_home(thread: &Thread, context: &Context, args: [u64; 6]) -> Option<Answer> {
    let (command, at) = (u64::from(host::uint_arg(args[1])), GuestAddr(args[2]));
    let asked: Flock = guest::read(at).ok()?;
    let mut flock = asked;
    place(thread, args[0], &mut flock)?;
    // Only a wait is for a signal to end.
    let mask = if command == F_OFD_SETLKW { context.mask } else { DEAF };
    let own = &raw mut flock;
    let call = [command, own as u64, if command == F_OFD_GETLK { own as u64 } else { 0 }, 0, 0];
    let parks = park::count();
    match remote::ask_elsewhere(
        thread,
        mask,
        host::uint_arg(nr::FCNTL),
        host::int_arg(args[0]),
        call,
    ) {
        // The move has led to a third node, where the descriptor only stands for the description.
        Attempt::Here(_) if park::count() != parks && is_far(thread, args) => {
            Some(Answer::Return(NOT_BEGUN))
        }
        Attempt::Here(_) => None,
        Attempt::Ended(0) if command == F_OFD_GETLK => {
            // SAFETY: our structure; volatile, because the daemon writes it behind the compiler's back.
            let found = unsafe { own.read_volatile() };
            let found =
                if found.kind == F_UNLCK { Flock { kind: F_UNLCK, ..asked } } else { found };
            Some(guest::write(at, &found).map(|()| 0).into())
        }
        Attempt::Ended(result) => Some(Answer::Return(result)),
    }
}

/// The result of `F_SETLK` and kin with a descriptor of this node, if nobody has to be asked or waited for.
pub(crate) fn set_quickly(thread: &Thread, args: [u64; 6]) -> Option<Result<u64, Errno>> {
    let flock: Flock = guest::read(GuestAddr(args[2])).ok()?;
    let base = (flock.whence == lock::SEEK_SET).then_some(0)?;
    let place = lock::place(flock.kind, base, flock.start, flock.length)?;
    set_unasked(thread, args[0], &flock, wish(args, flock.kind, place))
}

/// Gives a lock up, or takes one that was granted before.
fn set_unasked(
    thread: &Thread,
    fd: u64,
    flock: &Flock,
    wish: LockWish,
) -> Option<Result<u64, Errno>> {
    let set = || set_at_host(fd, flock, wish);
    if flock.kind == F_UNLCK {
        return Some(set());
    }
    let result = Occasion::now(thread, host::int_arg(fd))?.try_lock(thread, wish, set)?;
    (result.is_ok() || wish.flags & LOCK_WAIT == 0).then_some(result)
}

/// Whether a process that lives at this node has a lock in the way of another one's.
fn is_neighbours(fd: u64, mut flock: Flock, wish: LockWish) -> bool {
    // SAFETY: the structure is here; testing a lock does not wait for it.
    let mut test =
        || unsafe { host::call(nr::FCNTL, [fd, F_GETLK, &raw mut flock as u64, 0, 0, 0]) };
    wish.flags & LOCK_OF_DESCRIPTION == 0
        && test().is_ok()
        && flock.kind != F_UNLCK
        && flock.pid > 0
        && by_pid::from_host(flock.pid.unsigned_abs()) != 0
}

fn set_at_host(fd: u64, flock: &Flock, wish: LockWish) -> Result<u64, Errno> {
    let command = if wish.flags & LOCK_OF_DESCRIPTION == 0 { F_SETLK } else { F_OFD_SETLK };
    // SAFETY: the structure outlives the call, which does not wait.
    unsafe { host::call(nr::FCNTL, [fd, command, core::ptr::from_ref(flock) as u64, 0, 0, 0]) }
}

fn set(thread: &Thread, context: &Context, args: [u64; 6]) -> Answer {
    let mut flock: Flock = match guest::read(GuestAddr(args[2])) {
        Ok(flock) => flock,
        Err(error) => return Answer::from(Err(error)),
    };
    // What is wrong with the call, the host finds out.
    let Some(place) = place(thread, args[0], &mut flock) else {
        return Answer::PassOn;
    };
    let wish = wish(args, flock.kind, place);
    if let Some(result) = set_unasked(thread, args[0], &flock, wish) {
        return result.into();
    }
    if !may_lock(args[0], flock.kind) {
        return Answer::PassOn;
    }
    if wish.flags & LOCK_WAIT == 0 && is_neighbours(args[0], flock, wish) {
        return Answer::from(Err(Errno::EAGAIN));
    }
    let (flags, own) = (wish.flags, [args[0], args[1], &raw const flock as u64, 0, 0, 0]);
    let ask = [args[0], &raw const wish as u64, 0, grants::address()];
    let request = Request { mask: context.mask, nr: nr::FCNTL, args: own };
    let mut earlier = Earlier::Nothing;
    let parks = park::count();
    let has_left = || park::count() != parks && thread.process().remote.has(host::int_arg(args[0]));
    let anew = || {
        thread.has_waited.set(flags & LOCK_WAIT != 0);
        Answer::Return(NOT_BEGUN)
    };
    loop {
        let occasion = Occasion::now(thread, host::int_arg(args[0]));
        let answer = ring_for_lock(thread, context.mask, ask);
        if let (Ok(LOCK_GRANTED | LOCK_HOST), Some(occasion)) = (answer, occasion) {
            occasion.note(thread, wish);
        }
        match answer {
            Ok(LOCK_GRANTED) => {}
            Ok(_) if has_left() => return anew(),
            Ok(LOCK_TAKEN) => return Answer::from(Err(Errno::EAGAIN)),
            Ok(_) => return Answer::PassOn,
            Err(Some(error)) => return Answer::from(Err(error)),
            Err(None) => return Answer::Interrupted,
        }
        // What is granted counts as held here until it is done, so no move comes in between, unless the kernel has to wait:
        // descriptions of this node may be in the way.
        let lock = || match set_at_host(args[0], &flock, wish) {
            Err(Errno::EAGAIN) if flags & LOCK_WAIT != 0 && thread.has_signal(context.mask) => {
                Some(restart::anew_or_interrupted(thread))
            }
            // He was quicker. Processes wait for each other at the authority, which sees their circles.
            Err(Errno::EAGAIN) if flags & LOCK_WAIT != 0 && is_neighbours(args[0], flock, wish) => {
                None
            }
            // SAFETY: the structure outlives the call.
            Err(Errno::EAGAIN) if flags & LOCK_WAIT != 0 => unsafe {
                restart::turn(thread, &request, &mut earlier).map(|end| end.result)
            },
            result => Some(result.map_or_else(Errno::as_result, u64::cast_signed)),
        };
        let end = (!has_left()).then(lock).flatten();
        let _ = ring(OP_LOCK_DONE, [0; 4]);
        if let Some(result) = end {
            return Answer::Return(result);
        }
        // What was granted is the node's that the process may have left.
        if has_left() {
            return anew();
        }
    }
}

/// F_GETLK: first the host's locks, then those of other nodes.
fn test(thread: &Thread, args: [u64; 6]) -> Result<u64, Errno> {
    let at = GuestAddr(args[2]);
    let asked: Flock = guest::read(at)?;
    let mut flock = asked;
    let place = place(thread, args[0], &mut flock);
    let own = [args[0], args[1], &raw mut flock as u64, 0, 0, 0];
    let wanted = flock.kind;
    // SAFETY: the structure is here; testing a lock does not wait for it.
    unsafe { host::call(nr::FCNTL, own) }?;
    let is_taken = flock.kind != F_UNLCK;
    if is_taken && flock.pid > 0 {
        flock.pid = by_pid::from_host(flock.pid.unsigned_abs()).cast_signed();
    }
    // While its process comes or leaves only the fabric knows whose the lock is.
    if is_taken && flock.pid != 0 {
        guest::write(at, &flock)?;
        return Ok(0);
    }
    let mut found = LockFound { first: 0, last: 0, flags: 0, pid: 0 };
    let answer = match place {
        Some(place) => {
            let wish = wish(args, wanted, place);
            ring(OP_LOCK, [args[0], &raw const wish as u64, &raw mut found as u64, 0])?
        }
        None => LOCK_HOST,
    };
    let is_hosts = answer == LOCK_HOST && is_taken;
    let mut result = if is_hosts { flock } else { Flock { kind: F_UNLCK, ..asked } };
    if answer == LOCK_TAKEN {
        result.kind = if found.flags & LOCK_WRITE == 0 { F_RDLCK } else { F_WRLCK };
        result.whence = lock::SEEK_SET;
        (result.start, result.length) = lock::start_and_length(found.first, found.last);
        result.pid = if found.pid == 0 { -1 } else { found.pid.cast_signed() };
    }
    guest::write(at, &result)?;
    Ok(0)
}

/// What a call asks of the fabric.
fn wish(args: [u64; 6], kind: i16, (first, last): Place) -> LockWish {
    let how = match host::uint_arg(args[1]).into() {
        F_GETLK => LOCK_TEST,
        F_SETLKW => LOCK_WAIT,
        F_OFD_GETLK => LOCK_OF_DESCRIPTION | LOCK_TEST,
        F_OFD_SETLK => LOCK_OF_DESCRIPTION,
        F_OFD_SETLKW => LOCK_OF_DESCRIPTION | LOCK_WAIT,
        _ => 0,
    };
    LockWish {
        first,
        last,
        flags: if kind == F_WRLCK { how | LOCK_WRITE } else { how },
        reserved: 0,
    }
}

/// The bytes that are meant, which `flock` then names from the file's beginning; `None` if there are none.
fn place(thread: &Thread, fd: u64, flock: &mut Flock) -> Option<Place> {
    let base = match flock.whence {
        lock::SEEK_SET => 0,
        lock::SEEK_CUR => {
            let args = [fd, 0, SEEK_CUR, 0, 0, 0];
            if thread.process().remote.has(host::int_arg(fd)) {
                remote::run(thread, DEAF, nr::LSEEK, args)
            } else {
                // SAFETY: only asks.
                unsafe { host::call(nr::LSEEK, args) }.ok()?.cast_signed()
            }
        }
        lock::SEEK_END => size(thread, fd)?,
        _ => return None,
    };
    if base < 0 {
        return None;
    }
    let place = lock::place(flock.kind, base, flock.start, flock.length)?;
    flock.whence = lock::SEEK_SET;
    (flock.start, flock.length) = lock::start_and_length(place.0, place.1);
    Some(place)
}

fn size(thread: &Thread, fd: u64) -> Option<i64> {
    let stat = if thread.process().remote.has(host::int_arg(fd)) {
        remote::status(thread, DEAF, host::int_arg(fd))
    } else {
        host::fstat(fd)
    };
    i64::try_from(stat.ok()?.size).ok()
}

/// Whether the descriptor is open for what the lock needs: the host refuses else, before it waits.
fn may_lock(fd: u64, kind: i16) -> bool {
    // SAFETY: only asks.
    let flags = unsafe { host::call(nr::FCNTL, [fd, F_GETFL, 0, 0, 0, 0]) };
    flags.is_ok_and(|flags| match flags & O_ACCMODE {
        _ if flags & O_PATH != 0 => false,
        O_RDONLY => kind == F_RDLCK,
        O_WRONLY => kind == F_WRLCK,
        _ => true,
    })
}
