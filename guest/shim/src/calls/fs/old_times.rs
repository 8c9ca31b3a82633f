//! stat(2) and kin of a directory whose attributes the kernel keeps while they change ([`OLD_TIMES`](dunix_guest_abi::tree::OLD_TIMES)).

use super::{path, status::Asked};
use crate::arch::frame::Context;
use crate::calls::{Answer, blocking_here};
use crate::thread::Thread;
use crate::{guest, host};
use dunix_guest_abi::tree::without_old_times;
use dunix_shim_core::paths::{
    AT_EMPTY_PATH, AT_NO_AUTOMOUNT, AT_STATX_DONT_SYNC, AT_STATX_FORCE_SYNC,
};
use dunix_shim_core::stat::{BASIC, Stat};
use dunix_shim_core::{Errno, nr};

/// Which word of `struct statx` has the blocks, and which of `struct stat`.
const STATX_BLOCKS: usize = 6;
const STAT_BLOCKS: usize = 8;

/// Whether the host has told a guest such by this call.
pub(super) fn are_told(number: u64, asked: &Asked) -> bool {
    let word = if number == nr::STATX { STATX_BLOCKS } else { STAT_BLOCKS };
    guest::read(asked.to.plus(word as u64 * 8)).ok().and_then(without_old_times).is_some()
}

/// Makes such a call again so that the file system is asked, unless the guest has wished that it is not. The answer is in the host's numbers.
#[inline(never)] // Its room would be on the stack of every call.
pub(super) fn ask_again(
    thread: &Thread,
    context: &Context,
    (number, args): (u64, [u64; 6]),
    &Asked { fd, path, flags, to }: &Asked,
) -> Answer {
    let (flags, wanted) = match number {
        nr::STATX if flags & AT_STATX_DONT_SYNC != 0 => (flags, args[3]),
        nr::STATX => (flags | AT_STATX_FORCE_SYNC, args[3] | BASIC),
        _ => (flags & !AT_STATX_DONT_SYNC | AT_STATX_FORCE_SYNC | AT_NO_AUTOMOUNT, BASIC),
    };
    let (mut words, path) = ([0; 32], path.map_or(c"".as_ptr() as u64, |path| path.0));
    let args = [host::fd_arg(fd), path, flags, wanted, (&raw mut words) as u64, 0];
    let answer = path::try_handle(thread, context, nr::STATX, args)
        // SAFETY: the kernel reads the path, and writes the structure only.
        .unwrap_or_else(|| unsafe { blocking_here(context, nr::STATX, args) });
    if !matches!(answer, Answer::Return(0)) {
        return answer;
    }
    unmark(&mut words);
    let told = match number {
        nr::STATX => guest::write(to, &words),
        _ => guest::write(to, &Stat::of_extended(&words)),
    };
    told.map(|()| 0).into()
}

/// fstat(2) without them, in the host's numbers.
pub(crate) fn fstat(fd: u64) -> Result<Stat, Errno> {
    let stat = host::fstat(fd)?;
    if without_old_times(stat.blocks).is_some() { fstat_again(fd) } else { Ok(stat) }
}

#[inline(never)] // Its room would be on the stack of every call.
fn fstat_again(fd: u64) -> Result<Stat, Errno> {
    let (mut words, flags) = ([0; 32], AT_EMPTY_PATH | AT_STATX_FORCE_SYNC);
    host::statx(fd, c"".as_ptr() as u64, flags, BASIC, &mut words)?;
    unmark(&mut words);
    Ok(Stat::of_extended(&words))
}

fn unmark(words: &mut [u64; 32]) {
    let blocks = &mut words[STATX_BLOCKS];
    *blocks = without_old_times(*blocks).unwrap_or(*blocks);
}
