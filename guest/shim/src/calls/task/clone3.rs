//! clone3(2): clone(2) with its arguments in a structure, and a few more.

use super::fork::{self, Wanted};
use crate::arch::frame::Context;
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::thread::Thread;
use dunix_shim_core::Errno;
use dunix_shim_core::signal::SIGNAL_MAX;

/// `struct clone_args`, in words: what every kernel has, and what there is.
const WORDS_MIN: usize = 8;
const WORDS: usize = 11;

const CLONE_NEWTIME: u64 = 0x80;
const CLONE_SIGHAND: u64 = 0x800;
const CLONE_PARENT: u64 = 0x8000;
const CLONE_THREAD: u64 = 0x1_0000;
const CLONE_DETACHED: u64 = 0x40_0000;
const CLONE_CLEAR_SIGHAND: u64 = 1 << 32;
const CLONE_INTO_CGROUP: u64 = 1 << 33;
/// Later kernels have flags among these that confine a child: who asks for one must not believe that he has got it.
const UNKNOWN: u64 = u64::MAX << 34;
/// What clone(2) takes for the exit signal, and `CLONE_NEWTIME` here.
const LOW_BYTE: u64 = 0xff;

/// clone3(2).
pub(crate) fn clone3(thread: &Thread, context: &mut Context, args: [u64; 6]) -> Result<u64, Errno> {
    fork::start(thread, context, &wanted(GuestAddr(args[0]), args[1])?)
}

fn wanted(at: GuestAddr, bytes: u64) -> Result<Wanted, Errno> {
    let words = read(at, bytes)?;
    let [flags, pidfd, child_tid, parent_tid, exit_signal, stack, stack_bytes, tls, ..] = words;
    let [_, _, _, _, _, _, _, _, _, tids, _] = words;
    let has_both = |bits: u64| flags & bits == bits;
    let is_wrong = flags & (UNKNOWN | CLONE_DETACHED | LOW_BYTE & !CLONE_NEWTIME) != 0
        || has_both(CLONE_SIGHAND | CLONE_CLEAR_SIGHAND)
        || flags & (CLONE_THREAD | CLONE_PARENT) != 0 && exit_signal != 0
        || exit_signal > u64::from(SIGNAL_MAX)
        || (stack == 0) != (stack_bytes == 0);
    if is_wrong {
        return Err(Errno::EINVAL);
    }
    if flags & CLONE_NEWTIME != 0 || tids != 0 {
        // The fabric gives the numbers; clocks are its own.
        return Err(Errno::EPERM);
    }
    if flags & CLONE_INTO_CGROUP != 0 {
        return Err(Errno::EOPNOTSUPP);
    }
    Ok(Wanted {
        flags: u64::from(host::uint_arg(flags)) | exit_signal,
        stack: stack.wrapping_add(stack_bytes),
        parent_tid: GuestAddr(parent_tid),
        child_tid: GuestAddr(child_tid),
        tls,
        pidfd: GuestAddr(pidfd),
        clears_handlers: flags & CLONE_CLEAR_SIGHAND != 0,
    })
}

/// Reads the structure, of which the caller knows `bytes`.
fn read(at: GuestAddr, bytes: u64) -> Result<[u64; WORDS], Errno> {
    guest::check_unknown(at, (WORDS * 8) as u64, bytes)?;
    if bytes < (WORDS_MIN * 8) as u64 {
        return Err(Errno::EINVAL);
    }
    // At once: C libraries block all signals for this call, and then each read costs a question to the kernel.
    let mut words = [[0u8; 8]; WORDS];
    let known = WORDS.min(host::to_usize(bytes / 8));
    guest::read_bytes(at, words[..known].as_flattened_mut())?;
    Ok(words.map(u64::from_ne_bytes))
}
