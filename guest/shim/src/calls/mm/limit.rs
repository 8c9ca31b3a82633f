//! A node that may use a part of its machine's memory shows no more: programs size themselves by it.

use crate::doorbell::node_facts;
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::process::has_daemon;
use core::sync::atomic::Ordering;
use dunix_shim_core::{Errno, nr};

/// Words of `struct sysinfo`, and where `totalram`, `freeram`, `sharedram` and `bufferram` are. Its `mem_unit` is 1 with words of 64 bits.
const WORDS: usize = 14;
const AMOUNTS: core::ops::Range<usize> = 4..8;

/// What the node's programs may use together, if that is limited.
pub(crate) fn bytes() -> Option<u64> {
    has_daemon().then(|| node_facts().memory_limit.load(Ordering::Relaxed)).filter(|it| *it != 0)
}

/// sysinfo(2), by which sysconf(3) counts pages.
pub(crate) fn sysinfo(to: GuestAddr, limit: u64) -> Result<u64, Errno> {
    let mut info = [0_u64; WORDS];
    // SAFETY: writes the structure only, whose size is the kernel's.
    unsafe { host::call(nr::SYSINFO, [info.as_mut_ptr() as u64, 0, 0, 0, 0, 0]) }?;
    // What the kernel wrote is not the compiler's to guess.
    let mut info = core::hint::black_box(info);
    info[AMOUNTS].iter_mut().for_each(|amount| *amount = limit.min(*amount));
    guest::write(to, &info).map(|()| 0)
}
