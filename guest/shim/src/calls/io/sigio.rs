//! Whom a description signals (fcntl(2), "Managing signals").
//!
//! A process that names itself is signalled by its kernel, by the placeholder if the description is elsewhere. So is one of its node that has
//! the same users and descriptor, with which that goes along when it moves. All others are the daemon's to reach.

use super::remote;
use crate::calls::Answer;
use crate::doorbell::{ring, ring_raw};
use crate::guest::{self, GuestAddr};
use crate::thread::Thread;
use crate::{host, siblings};
use dunix_guest_abi::doorbell::{OP_OWNER, OP_SET_OWNER, OP_TO_HOST, REMOTE_ANEW};
use dunix_guest_abi::signal::{F_OWNER_PGRP, F_OWNER_PID, may_own_again};
use dunix_shim_core::fcntl::{
    F_GETFL, F_GETOWN, F_GETOWN_EX, F_GETOWNER_UIDS, F_SETOWN, F_SETOWN_EX,
};
use dunix_shim_core::signal::DEAF;
use dunix_shim_core::stat::FileType;
use dunix_shim_core::{Errno, nr};

/// `struct f_owner_ex`: what its number is of, and that; 0 is nobody.
pub(crate) type Owner = [u32; 2];
/// How often a description is followed that has left its home; then it is `EIO`.
const TRIES_MAX: u32 = 8;

/// fcntl(2), if it is about the owner.
pub(super) fn fcntl(thread: &Thread, [fd, command, value, ..]: [u64; 6]) -> Option<Answer> {
    let at = GuestAddr(value);
    let result = match u64::from(host::uint_arg(command)) {
        F_SETOWN => set_plain(thread, fd, host::int_arg(value)),
        F_GETOWN => match plain(thread, fd) {
            Ok(id) => return Some(Answer::Number(id.into())),
            Err(error) => Err(error),
        },
        F_SETOWN_EX => guest::read::<Owner>(at).and_then(|owner| set(thread, fd, owner)),
        F_GETOWN_EX => get(thread, fd).and_then(|owner| guest::write(at, &owner)).map(|()| 0),
        _ => return None,
    };
    Some(result.into())
}

/// ioctl(2) about the owner of a socket: the same as by fcntl(2).
pub(super) fn of_socket(
    thread: &Thread,
    sets: bool,
    [fd, _, at, ..]: [u64; 6],
) -> Result<u64, Errno> {
    if host::fstat(fd)?.file_type() != FileType::Socket {
        return Err(Errno::ENOTTY);
    }
    let at = GuestAddr(at);
    if sets {
        return set_plain(thread, fd, guest::read(at)?);
    }
    guest::write(at, &plain(thread, fd)?).map(|()| 0)
}

/// `F_SETOWN`: a process, or a group if the number is negative.
pub(super) fn set_plain(thread: &Thread, fd: u64, id: i32) -> Result<u64, Errno> {
    if id == i32::MIN {
        return Err(Errno::EINVAL);
    }
    set(thread, fd, [if id < 0 { F_OWNER_PGRP } else { F_OWNER_PID }, id.unsigned_abs()])
}

/// `F_GETOWN`.
pub(super) fn plain(thread: &Thread, fd: u64) -> Result<i32, Errno> {
    let [kind, id] = get(thread, fd)?;
    Ok(if kind == F_OWNER_PGRP { -id.cast_signed() } else { id.cast_signed() })
}

/// `F_SETOWN_EX`.
pub(crate) fn set(thread: &Thread, fd: u64, [kind, id]: Owner) -> Result<u64, Errno> {
    at_host(fd, F_GETOWN_EX, [0; 2])?;
    if kind > F_OWNER_PGRP {
        return Err(Errno::EINVAL);
    }
    let is_far = || thread.process().remote.has(host::int_arg(fd));
    // Asked anew after the daemon has been: the process may have moved.
    let own = || match id {
        0 => Some(0),
        _ => siblings::at_host(thread, id).filter(|_| kind != F_OWNER_PGRP),
    };
    if is_far() && own().is_some() {
        // A home that cannot be told signals nobody.
        let _ = ask(thread, OP_SET_OWNER, fd, || Ok([kind, 0]));
    }
    if let Some(own) = own() {
        return at_host(fd, F_SETOWN_EX, [kind, own]).map(|_| 0);
    }
    if kind != F_OWNER_PGRP && !is_far() && let Some(holder) = holder_here(fd, id)
        && at_host(fd, F_SETOWN_EX, [kind, holder]).is_ok()
        // Else he may have left without it.
        && holder_here(fd, id) == Some(holder)
    {
        return Ok(0);
    }
    ask(thread, OP_SET_OWNER, fd, || Ok([kind, id]))?;
    if is_far() {
        at_host(fd, F_SETOWN_EX, [kind, 0])?;
    }
    Ok(0)
}

/// The host's number of a process or thread that stays at this node for now, and has the description by the same number. It needs the caller's
/// users, too: to the kernel the guests' root is not the one whose descriptions signal anybody.
fn holder_here(fd: u64, id: u32) -> Option<u32> {
    const KCMP_FILE: u64 = 0;
    let holder = ring(OP_TO_HOST, [id.into(), 1, 1, 0]).ok()?;
    // SAFETY: only compares.
    let order =
        unsafe { host::call(nr::KCMP, [host::gettid().into(), holder, KCMP_FILE, fd, fd, 0]) };
    (order == Ok(0)).then_some(host::uint_arg(holder))
}

/// `F_GETOWN_EX`.
pub(crate) fn get(thread: &Thread, fd: u64) -> Result<Owner, Errno> {
    let here = || at_host(fd, F_GETOWN_EX, [0; 2]);
    let [kind, id] = here()?;
    if id == 0 && !thread.process().remote.has(host::int_arg(fd)) {
        return Ok([kind, 0]);
    }
    let told = ask(thread, OP_OWNER, fd, here)?;
    Ok(match [told >> 32, told].map(host::uint_arg) {
        [_, 0] if id == 0 => [kind, 0],
        owner => owner,
    })
}

/// Whether the caller has no more rights to signal than who has named the owner last.
pub(crate) fn may_set_again(fd: u64) -> bool {
    // SAFETY: only asks.
    let user = |number| unsafe { host::call(number, [0; 6]) }.map_or(0, host::uint_arg);
    let own = [nr::GETUID, nr::GETEUID].map(user);
    at_host(fd, F_GETOWNER_UIDS, [0; 2]).is_ok_and(|setter| may_own_again(setter, own))
}

fn ask(
    thread: &Thread,
    op: u64,
    fd: u64,
    owner: impl Fn() -> Result<Owner, Errno>,
) -> Result<u64, Errno> {
    for _ in 0..TRIES_MAX {
        let [kind, id] = owner()?.map(u64::from);
        let result = ring_raw(op, [fd, kind, id, 0]);
        if result != REMOTE_ANEW {
            return Errno::check(result);
        }
        // Any call finds where it is now.
        remote::run(thread, DEAF, nr::FCNTL, [fd, F_GETFL, 0, 0, 0, 0]);
    }
    Err(Errno::EIO)
}

fn at_host(fd: u64, command: u64, mut owner: Owner) -> Result<Owner, Errno> {
    // SAFETY: reads or writes the structure, and sets the descriptor's owner at most.
    unsafe { host::call(nr::FCNTL, [fd, command, owner.as_mut_ptr() as u64, 0, 0, 0]) }?;
    Ok(core::hint::black_box(owner))
}
