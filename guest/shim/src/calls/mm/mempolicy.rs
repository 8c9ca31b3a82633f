//! Memory policies (set_mempolicy(2), mbind(2)): a thread takes its own along when it moves or executes; for those of ranges the daemon asks,
//! if there may be any.

use crate::calls::Answer;
use crate::host;
use core::sync::atomic::{AtomicBool, Ordering};
use dunix_guest_abi::moving::{NUMA_MASK_BITS, NUMA_MASK_WORDS};
use dunix_guest_abi::settings::MemoryPolicy;
use dunix_shim_core::nr;

const MPOL_DEFAULT: u32 = 0;

/// Some memory has a policy, or had one. Who shares the memory shares this.
static IS_BOUND: AtomicBool = AtomicBool::new(false);

/// Whether a part of the process's memory may have a policy.
pub(crate) fn is_bound() -> bool {
    IS_BOUND.load(Ordering::Relaxed)
}

/// mbind(2).
pub(crate) fn bind() -> Answer {
    IS_BOUND.store(true, Ordering::Relaxed);
    Answer::PassOn
}

/// The policy of a thread.
pub(crate) struct Policy {
    /// `MPOL_*`, with its flags.
    mode: u32,
    nodes: [u64; NUMA_MASK_WORDS],
}

impl Policy {
    /// The caller's, if it has one.
    pub(crate) fn own() -> Option<Policy> {
        let mut own = Policy { mode: MPOL_DEFAULT, nodes: [0; NUMA_MASK_WORDS] };
        let args = [&raw mut own.mode as u64, &raw mut own.nodes as u64, NUMA_MASK_BITS, 0, 0, 0];
        // SAFETY: writes the mode and the mask only.
        unsafe { host::call(nr::GET_MEMPOLICY, args) }.ok()?;
        (own.mode != MPOL_DEFAULT).then_some(own)
    }

    /// As another node is told it.
    pub(crate) fn words(&self) -> MemoryPolicy {
        let mut words: MemoryPolicy = [u64::from(self.mode); _];
        words[1..].copy_from_slice(&self.nodes);
        words
    }

    /// Makes it the caller's, without the NUMA nodes that this machine lacks; it ends if none is left.
    pub(crate) fn set(&self) {
        let args = [u64::from(self.mode), &raw const self.nodes as u64, NUMA_MASK_BITS, 0, 0, 0];
        // SAFETY: reads the mask.
        let _ = unsafe { host::call(nr::SET_MEMPOLICY, args) };
    }
}
