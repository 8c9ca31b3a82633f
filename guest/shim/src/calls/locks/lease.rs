//! Leases (fcntl(2), "Leases"). The kernel where a description lives keeps its lease, and has those wait who break it there. The file system
//! is told of it for those of other nodes: it answers them `EAGAIN` until the holder has yielded, and they wait here.

use crate::arch::frame::Context;
use crate::arch::gadget::{NOT_BEGUN, Request};
use crate::calls::Answer;
use crate::calls::fs::{recalled, truncate};
use crate::calls::io::remote::{self, Attempt};
use crate::calls::io::sigio;
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::process::Process;
use crate::restart::{self, Earlier, End};
use crate::thread::Thread;
use core::sync::atomic::{AtomicU32, Ordering};
use dunix_guest_abi::doorbell::REMOTE_FD_WORDS;
use dunix_guest_abi::tree;
use dunix_shim_core::fcntl::{
    F_GETLEASE, F_GETOWN, F_GETSIG, F_SETLEASE, F_SETOWN, F_SETSIG, O_NONBLOCK,
};
use dunix_shim_core::signal::SigSet;
use dunix_shim_core::time::Time;
use dunix_shim_core::{Errno, nr, proc_path};

const F_WRLCK: u64 = 1;
const F_UNLCK: u64 = 2;
/// Of openat2(2), which has an `EAGAIN` of its own then.
const RESOLVE_CACHED: u64 = 0x20;
/// How long an opener rests before it asks again, and how often it does; then it is `EAGAIN`. A holder's node takes 10 ms for each no, so
/// that this is far beyond the kernel's `lease-break-time`.
const PAUSE: Time = Time::of_millis(1);
pub(crate) const TRIES_MAX: u32 = 60_000;

/// The process that has set a lease last; its children have not.
static HOLDER: AtomicU32 = AtomicU32::new(0);

/// `F_SETLEASE`: the process goes to its description, whose kernel decides first.
pub(super) fn set(thread: &Thread, context: &Context, args: [u64; 6]) -> Answer {
    let fd = host::int_arg(args[0]);
    if thread.process().remote.has(fd)
        && let Attempt::Ended(result) = remote::go_home(thread, context.mask, fd)
    {
        let stays = result == Errno::EREMOTE.as_result();
        return Answer::Return(if stays { Errno::ENOLCK.as_result() } else { result });
    }
    set_here(thread, fd, u64::from(host::uint_arg(args[2]))).into()
}

fn set_here(thread: &Thread, fd: i32, kind: u64) -> Result<u64, Errno> {
    let (before, signal) = (fcntl(fd, F_GETLEASE, 0)?, fcntl(fd, F_GETSIG, 0)?);
    let owner = fcntl(fd, F_GETOWN, 0).unwrap_or(0);
    if kind != F_UNLCK {
        recalled::learn_owner(fd);
    }
    fcntl(fd, F_SETLEASE, kind)?;
    if kind == F_UNLCK {
        return Ok(0);
    }
    if owner == 0 {
        // The kernel would keep one that was this process before it moved.
        fcntl(fd, F_SETOWN, u64::from(host::getpid()))?;
    }
    // Such a child does not move, and the note is its parent's.
    if !thread.is_vfork_child.get() {
        HOLDER.store(thread.process().pid(), Ordering::Relaxed);
    }
    match tell(fd, kind) {
        // Other nodes break more than they need to if they do not hear that it is less now.
        Err(error) if before != F_WRLCK => {
            let named = (owner != 0).then(|| sigio::get(thread, host::fd_arg(fd)));
            // With a lease the kernel ends the choice of signal and owner.
            for (command, value) in [(F_SETLEASE, before), (F_SETSIG, signal), (F_SETOWN, owner)] {
                let _ = fcntl(fd, command, value);
            }
            // A herald is signalled only on the daemon's word.
            if let Some(Ok(named)) = named {
                let _ = sigio::set(thread, host::fd_arg(fd), named);
            }
            Err(error)
        }
        _ => Ok(0),
    }
}

/// Tells the file system of a lease, if it is one of the fabric's.
fn tell(fd: i32, kind: u64) -> Result<(), Errno> {
    let start = if kind == F_WRLCK { tree::WRITE_LEASE } else { tree::READ_LEASE };
    let mut name = [0u8; 48];
    let (head, digits) = name.split_at_mut(start.len());
    head.copy_from_slice(start);
    proc_path::write_number(host::fd_arg(fd), digits).ok_or(Errno::EBADF)?;
    // SAFETY: reads the name, which ends with a zero.
    match unsafe { host::call(nr::FGETXATTR, [host::fd_arg(fd), name.as_ptr() as u64, 0, 0, 0, 0]) }
    {
        Ok(_) | Err(Errno::EOPNOTSUPP | Errno::ENODATA) => Ok(()),
        Err(error) => Err(error),
    }
}

/// A process has arrived, and these descriptors live elsewhere now. Of those that it has come back to, the kernel still signals the host's
/// process that it was when it left.
pub(crate) fn come_back(process: &Process, remote: &[u64; REMOTE_FD_WORDS]) {
    if HOLDER.load(Ordering::Relaxed) != process.pid() {
        return;
    }
    let places = remote.iter().flat_map(|word| (0..u64::BITS).map(move |bit| word >> bit & 1 == 1));
    for (fd, _) in (0..).zip(places).filter(|(fd, is_far)| !is_far && process.remote.has(*fd)) {
        let signals = fcntl(fd, F_GETLEASE, 0).is_ok_and(|kind| kind != F_UNLCK);
        if signals && fcntl(fd, F_GETOWN, 0) == Ok(0) && sigio::may_set_again(host::fd_arg(fd)) {
            let _ = fcntl(fd, F_SETOWN, u64::from(host::getpid()));
        }
    }
}

fn fcntl(fd: i32, command: u64, value: u64) -> Result<u64, Errno> {
    // SAFETY: the commands of this file take a number, and do not wait.
    unsafe { host::call(nr::FCNTL, [host::fd_arg(fd), command, value, 0, 0, 0]) }
}

/// Whether an open or a truncate(2) has ended for a lease at another node, and is to wait.
pub(crate) fn is_in_the_way(number: u64, args: [u64; 6], result: i64) -> bool {
    result == Errno::EAGAIN.as_result()
        && match number {
            nr::OPEN => args[1] & O_NONBLOCK == 0,
            nr::OPENAT => args[2] & O_NONBLOCK == 0,
            nr::OPENAT2 => {
                guest::read::<[u64; 3]>(GuestAddr(args[2])).is_ok_and(|[flags, _, resolve]| {
                    flags & O_NONBLOCK == 0 && resolve & RESOLVE_CACHED == 0
                })
            }
            _ => true,
        }
}

/// Issues such a call as [`restart::here`] does, until no lease is in its way.
///
/// # Safety
/// As for a plain system call.
pub(crate) unsafe fn past_leases(thread: &Thread, request: &Request) -> i64 {
    // SAFETY: forwarded from the caller.
    let issue = || unsafe { restart::here(thread, request) };
    let mut result = issue();
    for _ in 0..TRIES_MAX {
        if !is_in_the_way(request.nr, request.args, result) {
            break;
        }
        result = if pause(thread, request.mask) { issue() } else { NOT_BEGUN };
        if result == NOT_BEGUN && thread.first_noted().is_some() {
            return restart::anew_or_interrupted(thread);
        }
    }
    result
}

/// truncate(2).
pub(crate) fn truncate(thread: &Thread, context: &Context, args: [u64; 6]) -> Answer {
    let request = Request { mask: context.mask, nr: nr::TRUNCATE, args };
    // SAFETY: the guest's own call.
    let result = unsafe { past_leases(thread, &request) };
    truncate::after_call(thread, &request, result);
    Answer::Return(result)
}

/// Rests before a file is asked for again. Returns whether neither a signal nor a move came.
pub(crate) fn pause(thread: &Thread, mask: SigSet) -> bool {
    if thread.first_noted().is_some() {
        return false;
    }
    let span = PAUSE;
    let request =
        Request { mask, nr: nr::NANOSLEEP, args: [&raw const span as u64, 0, 0, 0, 0, 0] };
    // SAFETY: reads the span.
    let end = unsafe { restart::turn(thread, &request, &mut Earlier::Nothing) };
    matches!(end, Some(End { result: 0, is_cut: false }))
}
