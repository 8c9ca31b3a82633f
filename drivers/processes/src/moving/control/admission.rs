//! Memory for processes that come: who would need more than is free does not come, as somebody would have to be killed for it.

use crate::node::Node;
use dunix_wire::processes::Refusal;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Bytes that this node's arrivals will have taken when their last pages are here.
#[derive(Clone, Default, Debug)]
pub(crate) struct Promised(Arc<AtomicU64>);

/// What one of them will have taken; dropped when its pages are here, or will not come.
#[derive(Debug)]
pub(crate) struct Room {
    promised: Promised,
    bytes: u64,
}

impl Promised {
    /// Holds so many bytes of the `free` ones.
    fn hold(&self, bytes: u64, free: u64) -> Result<Room, Refusal> {
        let before = self.0.fetch_add(bytes, Ordering::Relaxed);
        let room = Room { promised: self.clone(), bytes };
        let left = free.saturating_sub(before);
        if bytes <= left {
            return Ok(room);
        }
        Err(Refusal::LittleMemory { needed_mib: mib(bytes), free_mib: mib(left) })
    }
}

fn mib(bytes: u64) -> u32 {
    u32::try_from(bytes >> 20).unwrap_or(u32::MAX)
}

/// The refusal of processes that need so many bytes, if somebody was killed for want of memory while they were made ready. That may have been a host
/// process of theirs, whose end shows as any failure of the host, or as their own.
pub(super) fn for_want_of_memory(refusal: Refusal, bytes: u64) -> Refusal {
    match refusal.name() {
        "host" | "ended" => Refusal::LittleMemory { needed_mib: mib(bytes).max(1), free_mib: 0 },
        _ => refusal,
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        self.promised.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Node {
    /// Holds memory for a process that is to come.
    ///
    /// # Errors
    /// [`Refusal::LittleMemory`]
    pub(crate) fn hold_room(&self, bytes: u64) -> Result<Room, Refusal> {
        self.promised.hold(bytes, self.policy.memory_free())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn what_is_promised_is_not_free() {
        let promised = Promised::default();
        let first = promised.hold(60 * MIB, 100 * MIB).expect("there is room");
        let refusal = promised.hold(50 * MIB, 100 * MIB).err();
        assert_eq!(refusal, Some(Refusal::LittleMemory { needed_mib: 50, free_mib: 40 }));
        let _second = promised.hold(40 * MIB, 100 * MIB).expect("what is left");
        drop(first);
        assert!(promised.hold(60 * MIB, 100 * MIB).is_ok());
    }
}
