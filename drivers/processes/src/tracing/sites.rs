//! Calls that the shim has rewritten: their tracer sees the guest's own addresses, and may send a thread there.

use dunix_guest_abi::cpuid;
use dunix_guest_abi::slot::{CALL_BYTES, LOAD_BYTES, SLOT_BYTES, Site, Slot, TRAP_AT, target};
use dunix_linux::guest_memory::GuestMemory;

/// What a tracer is to see for an address.
pub(super) fn shown(tid: u32, rip: u64) -> u64 {
    site(tid, rip).map_or(rip, |site| site.shown(rip % SLOT_BYTES))
}

/// Where a thread goes on that its tracer puts at an address: from there the kernel can make the call before it anew.
pub(super) fn real(tid: u32, rip: u64) -> u64 {
    let call = rip.wrapping_sub(CALL_BYTES);
    let slot = [call, call.wrapping_sub(LOAD_BYTES)].into_iter().find_map(|start| {
        let mut jump = [0; _];
        GuestMemory::of(tid).read(start, &mut jump).ok()?;
        target(start, jump).filter(|slot| site(tid, *slot).is_some_and(|site| site.call == call))
    });
    slot.map_or(rip, |slot| slot + TRAP_AT + CALL_BYTES)
}

/// The same for where the shim would have it go on after a call.
pub(super) fn after_call(tid: u32, back: u64) -> u64 {
    match site(tid, back) {
        Some(_) => back - back % SLOT_BYTES + TRAP_AT + CALL_BYTES,
        None => back,
    }
}

/// Whether a trap of the shim is at an address: in the place of a `cpuid`, or in its vDSO.
pub(super) fn is_trap(tid: u32, rip: u64) -> bool {
    let mut code = [0; _];
    GuestMemory::of(tid).read(rip, &mut code).is_ok() && code == cpuid::TRAP
}

/// The site of the slot that an address lies in.
fn site(tid: u32, address: u64) -> Option<Site> {
    let mut slot: Slot = [0; _];
    GuestMemory::of(tid).read(address - address % SLOT_BYTES, &mut slot).ok()?;
    Site::found(&slot)
}
