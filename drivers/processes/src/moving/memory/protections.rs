//! What closes memory beside the protection of its mappings: guard regions (madvise(2), `MADV_GUARD_INSTALL`) and keys (pkeys(7)).
//! Both are set when all else is there.

use super::mappings::USER_END;
use super::smaps::EXECUTE;
use crate::moving::parked::syscalls::{MADVISE, PKEY_ALLOC, PKEY_FREE, PKEY_MPROTECT};
use crate::moving::process::restore::Batch;
use dunix_guest_abi::moving::{KEYS, PARK_GUARDED, ParkRecord};
use dunix_linux::page_scan::PageScan;
use dunix_wire::processes::Refusal;
use dunix_wire::processes::resident::{MAPPINGS_MAX, Mapping, ResidentImage};

const MADV_GUARD_INSTALL: u64 = 102;

/// The guard regions of a frozen process, whose threads have `parked`.
///
/// # Errors
/// It may have some, and its kernel does not tell where.
pub(crate) fn guards_of(host_pid: u32, parked: &[ParkRecord]) -> Result<Vec<(u64, u64)>, Refusal> {
    let mut runs = Vec::new();
    if parked.iter().any(|thread| thread.flags & PARK_GUARDED != 0) {
        let found = PageScan::of(host_pid).and_then(|scan| scan.guards(0..USER_END, &mut runs));
        let what = "guard regions, which Linux tells from 6.15 on";
        found.map_err(|_| Refusal::KernelState { what: what.into() })?;
    }
    if runs.len() > MAPPINGS_MAX {
        return Err(Refusal::TooLarge { what: "its guard regions are too many".into() });
    }
    Ok(runs.into_iter().map(|run| (run.start, run.end)).collect())
}

/// Gives a process that arrives its guard regions and keys.
pub(crate) fn set(batch: &mut Batch, image: &ResidentImage) {
    for &(start, end) in &image.guards {
        let args = [start, end - start, MADV_GUARD_INSTALL, 0, 0, 0];
        batch.room(1, 0).must("guarding memory", MADVISE, args);
    }
    // What can only be executed has a key of the kernel's own.
    let is_keyed = |mapping: &&Mapping| mapping.key != 0 && mapping.protection != EXECUTE;
    let keyed = || image.mappings.iter().filter(is_keyed);
    if image.keys == 0 && keyed().next().is_none() {
        return;
    }
    // The kernel gives the lowest that is free, and memory keeps one that has been freed.
    // On a processor without keys all of these fail; but there the first of an address space has an error of its own.
    for _ in 1..KEYS {
        batch.room(1, 0).may(PKEY_ALLOC, [0; 6]);
    }
    for &Mapping { start, end, protection, key, .. } in keyed() {
        let args = [start, end - start, protection.into(), key.into(), 0, 0];
        batch.room(1, 0).must("giving memory its key", PKEY_MPROTECT, args);
    }
    for key in (1..KEYS).filter(|key| image.keys & 1 << key == 0) {
        batch.room(1, 0).may(PKEY_FREE, [key.into(), 0, 0, 0, 0, 0]);
    }
}
