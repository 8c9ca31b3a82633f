//! Numbers of futex(2).

/// Waits for a span, if the word has a value.
pub const FUTEX_WAIT: u64 = 0;
/// Wakes who waits.
pub const FUTEX_WAKE: u64 = 1;
/// Waits until an instant.
pub const FUTEX_WAIT_BITSET: u64 = 9;
/// In an operation: the word is no other process's.
pub const FUTEX_PRIVATE: u64 = 128;
/// In an operation: its instant is a date.
pub const FUTEX_CLOCK_REALTIME: u64 = 256;
/// `FUTEX_BITSET_MATCH_ANY`.
pub const ANY_BIT: u64 = 0xffff_ffff;

/// In the word of a lock: somebody waits.
pub const FUTEX_WAITERS: u32 = 0x8000_0000;
/// In the word of a lock: its owner has ended.
pub const FUTEX_OWNER_DIED: u32 = 0x4000_0000;
/// In the word of a lock: its owner.
pub const FUTEX_TID_MASK: u32 = 0x3fff_ffff;
