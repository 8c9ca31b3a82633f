//! Protection keys (pkeys(7)): the shim looks at a guest's memory with the rights of the thread that it serves.
//!
//! The kernel begins each handler, the shim's too, with all keys but the first denied.

use crate::arch::frame::Context;
use crate::arch::keys;
use crate::baseline::{self, Cause};
use crate::calls::Answer;
use crate::host;
use core::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use dunix_shim_core::{Errno, nr};

/// Where a signal's frame has the rights; 0 until the process has asked for a key.
static RIGHTS_AT: AtomicUsize = AtomicUsize::new(0);
/// Whether the process has asked for a key.
static HAS_ASKED: AtomicBool = AtomicBool::new(false);

/// pkey_alloc(2), which changes the caller's rights and so has to be its own call.
pub(super) fn allocate() -> Answer {
    baseline::leave(Cause::Keys);
    if RIGHTS_AT.load(Ordering::Relaxed) == 0 {
        RIGHTS_AT.store(keys::place_in_frames(), Ordering::Relaxed);
    }
    HAS_ASKED.store(true, Ordering::Relaxed);
    Answer::PassOn
}

/// Where a signal's frame has a thread's rights, if the process may have keys.
pub(crate) fn rights_at() -> Option<usize> {
    Some(RIGHTS_AT.load(Ordering::Relaxed)).filter(|at| *at != 0)
}

/// Takes the rights of what a handler has interrupted.
pub(crate) fn take_rights(context: &Context) {
    if let Some(rights) = rights_at().and_then(|at| context.key_rights(at)) {
        // SAFETY: the processor has keys, since its frames have rights.
        unsafe { keys::set_rights(rights) };
    }
}

/// The keys that the process has, a bit each; the first, which all have, if it has asked for any.
pub(crate) fn allocated() -> u32 {
    /// Nothing is mapped there, which the kernel finds after it has looked at the key.
    const NOWHERE: u64 = 0;
    let is_allocated = |key: &u64| {
        // SAFETY: fails either way.
        unsafe { host::call(nr::PKEY_MPROTECT, [NOWHERE, 1, 0, *key, 0, 0]) == Err(Errno::ENOMEM) }
    };
    let all = rights_at().map_or(0..0, |_| 1..u64::from(dunix_guest_abi::moving::KEYS));
    let first = HAS_ASKED.load(Ordering::Relaxed).then_some(0);
    first.into_iter().chain(all.filter(is_allocated)).map(|key| 1 << key).sum()
}
