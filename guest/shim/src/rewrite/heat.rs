//! How often calls have trapped in each page of text.
//!
//! A page takes another one's entry, and threads may lose a count: either only delays a rewriting.

use core::sync::atomic::{AtomicU64, Ordering};

/// Traps of a page before it is rewritten. That costs what seven do, but who has made three makes more.
const TRAPS_BEFORE: u64 = 3;
/// Traps of a page before it is tried again.
const TRAPS_AFTER_FAILURE: u64 = 1000;
/// An entry is the address of a page, and in these bits how many traps are still to come.
const LEFT: u64 = 4095;

static PAGES: [AtomicU64; 31] = [const { AtomicU64::new(0) }; _];

fn entry(call: u64) -> &'static AtomicU64 {
    &PAGES[crate::host::to_usize(call / (LEFT + 1)) % PAGES.len()]
}

/// Counts a trap, and tells whether its page is hot.
pub(super) fn count(call: u64) -> bool {
    let known = entry(call).load(Ordering::Relaxed);
    let left = if known & !LEFT == call & !LEFT { known & LEFT } else { TRAPS_BEFORE };
    expect(call, left.saturating_sub(1));
    left <= 1
}

/// Counts anew after an attempt to rewrite a site.
pub(super) fn settle(call: u64, is_rewritten: bool) {
    expect(call, if is_rewritten { TRAPS_BEFORE } else { TRAPS_AFTER_FAILURE });
}

fn expect(call: u64, traps: u64) {
    entry(call).store(call & !LEFT | traps, Ordering::Relaxed);
}
