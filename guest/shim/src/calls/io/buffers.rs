//! Buffers of calls at a home, with pages that only their process can have loaded ([`REMOTE_UNLOADED`]).

use crate::doorbell::ring_raw;
use crate::guest::{self, GuestAddr};
use crate::host;
use dunix_guest_abi::doorbell::{LOADED, REMOTE_UNLOADED, RemoteCall};
use dunix_shim_core::io::{Io, PARTS_MAX};
use dunix_shim_core::memory::MADV_POPULATE_READ;
use dunix_shim_core::{Errno, nr};

/// Most bytes that are loaded for one ring: the longest datagram.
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
    // The daemon finds what is still missing.
    let _ = load(&asked);
    // SAFETY: as above.
    let mark = |marks: u64| unsafe { (&raw mut (*call).marks).write_volatile(marks) };
    mark(asked.marks | LOADED);
    let result = ring_raw(op, at);
    // If the call waits, its pages may be gone again by the next ring.
    mark(asked.marks);
    result
}

/// Loads the next bytes of a call's buffers. To read them is enough, and makes none dirty that the call does not fill.
#[cold]
fn load(call: &RemoteCall) -> Result<(), Errno> {
    let (number, [first, second, ..]) = (u64::from(call.nr), call.args);
    let (mut done, mut room) = (call.done, BYTES_MAX);
    let mut load_part = |[at, bytes]: [u64; 2]| {
        let skipped = done.min(bytes);
        let wanted = room.min(bytes - skipped);
        done -= skipped;
        room -= wanted;
        if wanted == 0 { Ok(()) } else { populate(at.wrapping_add(skipped), wanted) }
    };
    let [vector, parts] = match (number, Io::of(number, &[0; 6])) {
        (_, Some(Io { is_vector: true, .. })) => [first, second],
        (_, Some(_)) | (nr::SENDTO | nr::RECVFROM, _) => return load_part([first, second]),
        (nr::SENDMSG | nr::RECVMSG, _) => guest::read::<[[u64; 2]; 2]>(GuestAddr(first))?[1],
        _ => return Ok(()),
    };
    for index in 0..parts.min(PARTS_MAX) {
        load_part(guest::read::<[u64; 2]>(GuestAddr(vector).plus(index * 16))?)?;
    }
    Ok(())
}

fn populate(at: u64, bytes: u64) -> Result<(), Errno> {
    let args = [at & !0xfff, (at & 0xfff) + bytes, MADV_POPULATE_READ.into(), 0, 0, 0];
    // SAFETY: changes no byte.
    unsafe { host::call(nr::MADVISE, args) }.map(drop)
}
