//! Buffers of calls at a home: with pages that only their process can have loaded ([`REMOTE_UNLOADED`]), and with pages that are not there.
//!
//! A home has taken its bytes by the time that they are copied. So a read asks for no more than it has room for.

use super::{copy, remote};
use crate::doorbell::ring_raw;
use crate::guest::{self, GuestAddr, PAGE_BYTES};
use crate::host;
use crate::thread::Thread;
use dunix_guest_abi::doorbell::{LOADED, REMOTE_UNLOADED, RemoteCall};
use dunix_guest_abi::layout;
use dunix_shim_core::io::{Io, PARTS_MAX};
use dunix_shim_core::memory::MADV_POPULATE_READ;
use dunix_shim_core::signal::{DEAF, SigSet};
use dunix_shim_core::socket::{MSG_DONTWAIT, MSG_ERRQUEUE, MSG_OOB, MSG_PEEK, MSG_TRUNC};
use dunix_shim_core::stat::FileType;
use dunix_shim_core::{Errno, nr};

/// Most bytes of one ring: the longest datagram.
const BYTES_MAX: u64 = 1 << 20;

/// Rings about a call, and once more if its buffers have to be loaded first.
///
/// # Safety
/// `call` is the caller's own, and not borrowed.
pub(super) unsafe fn ring(op: u64, call: *mut RemoteCall) -> i64 {
    let at = [call as u64, 0, 0, 0];
    let result = ring_raw(op, at);
    if result != REMOTE_UNLOADED {
        return result;
    }
    // SAFETY: forwarded from the caller; volatile, because the daemon uses it behind the compiler's back.
    let asked = unsafe { call.read_volatile() };
    // To read them is enough, and makes none dirty that the call does not fill. The daemon finds what is still missing.
    let _ = each_part(asked.nr.into(), [asked.args[0], asked.args[1]], asked.done, populate);
    // SAFETY: as above.
    let mark = |marks: u64| unsafe { (&raw mut (*call).marks).write_volatile(marks) };
    mark(asked.marks | LOADED);
    let result = ring_raw(op, at);
    // If the call waits, its pages may be gone again by the next ring.
    mark(asked.marks);
    result
}

/// What becomes of the next bytes of a call.
pub(super) enum Room {
    /// The home is asked as the guest has said.
    All,
    /// It is asked for so many, at least one.
    Part(u64),
    /// It is not asked; the call's result, if nothing has been done before.
    Refused(i64),
}

/// Looks at the buffers of a call behind their first `done` bytes, as read(2) and write(2) would find them (`EFAULT`, or a short count).
#[inline(never)] // It asks the home in turn.
pub(super) fn room(thread: &Thread, mask: SigSet, number: u64, args: &[u64; 6], done: u64) -> Room {
    let io = Io::of(number, args);
    let flags = match number {
        nr::RECVFROM => args[3],
        nr::RECVMSG => args[2],
        _ if io.is_some() => 0,
        _ => return Room::All,
    };
    let fills = io.is_none_or(|io| !io.writes);
    // These take none of the stream's bytes, or copy none.
    if flags & (MSG_ERRQUEUE | MSG_OOB | MSG_PEEK | MSG_TRUNC) != 0 {
        return Room::All;
    }
    let Some(usable) = usable_bytes(number, [args[1], args[2]], done, fills) else {
        return Room::All;
    };
    let kind = remote::status(thread, DEAF, host::int_arg(args[0])).map(|stat| stat.file_type());
    let usable = match kind {
        Ok(FileType::Regular) => usable,
        Ok(FileType::Fifo) if fills => usable,
        Ok(FileType::Fifo) => usable & !(PAGE_BYTES - 1),
        Ok(FileType::Socket) if fills && !remote::has_messages(thread, args[0]) => usable,
        // Linux, too, loses a datagram, a count and a terminal's input.
        _ => return Room::All,
    };
    match usable {
        1.. => Room::Part(usable),
        0 if done > 0 => Room::Refused(Errno::EFAULT.as_result()),
        0 if !fills || io.is_some_and(|io| io.offset.is_some()) => Room::All,
        0 => copy::read_into_nothing(thread, mask, args[0], flags & MSG_DONTWAIT == 0)
            .map_or(Room::All, Room::Refused),
    }
}

/// How many of the next bytes can be used, unless that is all. A part counts as whole if its first and last byte are there; only the first
/// is tried for writing, which would make other pages dirty that the call does not fill.
fn usable_bytes(number: u64, buffers: [u64; 2], done: u64, fills: bool) -> Option<u64> {
    let is_there = |at: u64| guest::read::<u8>(GuestAddr(at)).is_ok();
    let (mut usable, mut is_cut) = (0, false);
    // What is wrong with a vector itself the daemon says.
    let _ = each_part(number, buffers, done, |at, bytes| {
        let is_own = (layout::BASE..layout::END).contains(&at);
        let begins = || match fills && usable == 0 {
            true => guest::exchange(GuestAddr(at & !3), 0, 0).is_ok(),
            false => is_there(at),
        };
        let part = if is_own {
            bytes
        } else if !begins() {
            0
        } else if is_there(at + bytes - 1) {
            bytes
        } else {
            let mut pages =
                (PAGE_BYTES - at % PAGE_BYTES..bytes).step_by(host::to_usize(PAGE_BYTES));
            pages.find(|offset| !is_there(at + offset)).unwrap_or(bytes)
        };
        (usable, is_cut) = (usable + part, part < bytes);
        if is_cut { Err(Errno::EFAULT) } else { Ok(()) }
    });
    is_cut.then_some(usable)
}

/// Visits address and length of each part of the next [`BYTES_MAX`] of a call's buffers, which its second and third argument name.
fn each_part(
    number: u64,
    [first, second]: [u64; 2],
    mut done: u64,
    mut visit: impl FnMut(u64, u64) -> Result<(), Errno>,
) -> Result<(), Errno> {
    let mut room = BYTES_MAX;
    let mut visit_part = |[at, bytes]: [u64; 2]| {
        let skipped = done.min(bytes);
        let wanted = room.min(bytes - skipped);
        done -= skipped;
        room -= wanted;
        if wanted == 0 { Ok(()) } else { visit(at.wrapping_add(skipped), wanted) }
    };
    let [vector, parts] = match (number, Io::of(number, &[0; 6])) {
        (_, Some(Io { is_vector: true, .. })) => [first, second],
        (_, Some(_)) | (nr::SENDTO | nr::RECVFROM, _) => return visit_part([first, second]),
        (nr::SENDMSG | nr::RECVMSG, _) => guest::read::<[[u64; 2]; 2]>(GuestAddr(first))?[1],
        _ => return Ok(()),
    };
    for index in 0..parts.min(PARTS_MAX) {
        visit_part(guest::read::<[u64; 2]>(GuestAddr(vector).plus(index * 16))?)?;
    }
    Ok(())
}

fn populate(at: u64, bytes: u64) -> Result<(), Errno> {
    let before = at % PAGE_BYTES;
    let args = [at - before, before + bytes, MADV_POPULATE_READ.into(), 0, 0, 0];
    // SAFETY: changes no byte.
    unsafe { host::call(nr::MADVISE, args) }.map(drop)
}
