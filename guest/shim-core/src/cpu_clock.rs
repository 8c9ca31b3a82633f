//! Clocks that name a process or thread (clock_getcpuclockid(3)), which C libraries compute as `!number << 3 | kind`.
//!
//! That has room for 28 bits and a sign, and the fabric's numbers have 30: one more makes the clock positive, and the last is lost.

/// Bits of such a clock besides its subject: what it counts, and whether for a thread.
pub const KIND_BITS: u32 = 3;
/// The kernel's fixed clocks are below this, with `CLOCK_AUX_LAST`; taken as unsigned, all others name somebody.
pub const NAMING_FROM: u32 = 24;
/// The bit of a number that its clock does not have.
const LOST: u32 = 1 << (u32::BITS - KIND_BITS);

/// Returns whom a clock names: of the two that have it, the one nearer to the asker's PID, since numbers are granted in order.
#[must_use]
pub fn subject(clock: u32, asker: u32) -> u32 {
    let low = !clock >> KIND_BITS;
    // 0 is the asker, 1 the reaper.
    if low > 1 && asker > low + LOST / 2 { low + LOST } else { low }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_of_any_size_are_found_again() {
        let clock = |number: u32| (!number << KIND_BITS) | 2;
        for number in [4711, 1 << 28, LOST - 4, LOST + 2, 1_000_000_000, 2 * LOST - 4] {
            assert!(clock(number) >= NAMING_FROM);
            for asker in [number - 4096, number, number + 4096] {
                assert_eq!([0, 1, number].map(|one| subject(clock(one), asker)), [0, 1, number]);
            }
        }
    }
}
