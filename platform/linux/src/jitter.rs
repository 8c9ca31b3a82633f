//! Pauses by chance, for tests: with `DUNIX_JITTER=300` in its environment a daemon's threads stand still at one of 300 points.
//!
//! A race whose window is a few microseconds is lost once in thousands of runs, when a thread happens to lose its processor there. Pauses make that
//! common. Points are where memory is taken or given back, which needs no word in the code that is tested, and wherever [`point`] is called.

use std::alloc::{GlobalAlloc, Layout, System};
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The variable that says how many points there are to a pause.
pub const VARIABLE: &str = "DUNIX_JITTER";
/// The shortest pause: time for another thread to be woken and do something.
const PAUSE_MIN: Duration = Duration::from_micros(250);
/// One that is twice as long is half as likely, up to 16 ms.
const DOUBLINGS_MAX: u32 = 6;

/// 0: there are no pauses.
static ONE_IN: AtomicU64 = AtomicU64::new(0);

/// From now on this process pauses as its environment says.
///
/// # Errors
/// If that has something else than a number.
pub fn begin() -> Result<(), std::num::ParseIntError> {
    if let Some(wanted) = std::env::var_os(VARIABLE) {
        ONE_IN.store(wanted.to_string_lossy().parse()?, Ordering::Relaxed);
    }
    Ok(())
}

/// The thread may pause here.
#[inline]
pub fn point() {
    match ONE_IN.load(Ordering::Relaxed) {
        0 => {}
        one_in => pause_by_chance(one_in),
    }
}

/// Allocates nothing.
#[cold]
fn pause_by_chance(one_in: u64) {
    let chance = RandomState::new().hash_one(());
    if chance.is_multiple_of(one_in) {
        std::thread::sleep(PAUSE_MIN * (1 << chance.leading_zeros().min(DOUBLINGS_MAX)));
    }
}

/// The system's allocator, with a [`point`] where memory is taken and where it is given back.
#[derive(Debug)]
pub struct Allocator;

// SAFETY: each call is passed on to `System` as it is, and a point neither allocates nor unwinds.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        point();
        // SAFETY: the caller has the same obligations.
        unsafe { System.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as above.
        unsafe { System.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: as above.
        unsafe { System.realloc(memory, layout, size) }
    }

    #[inline]
    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        point();
        // SAFETY: as above.
        unsafe { System.dealloc(memory, layout) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_of_many_points_pause() {
        let start = std::time::Instant::now();
        (0..200).for_each(|_| pause_by_chance(2));
        assert!(start.elapsed() >= 20 * PAUSE_MIN);
    }
}
