//! Work that mostly takes less time than it does to wake another thread, and may take any: the thread that takes the kernel's requests does it.
//!
//! Invariants: no more than one such thread is at it, and only one that would be relieved; other requests wait for slow work no more than a
//! small share of the time.

use crate::lock;
use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

const PAUSE_MAX: Duration = Duration::from_secs(2);

/// One kind of such work.
pub(super) struct Haste {
    slow: Duration,
    pause_factor: u32,
    /// From when on it is done at once; `None`: somebody is at it.
    from: Mutex<Option<Instant>>,
}

/// The work lasts until this is dropped.
pub(super) struct Hasty(Arc<Haste>, Instant);

impl Haste {
    /// After work that was `slow` other threads do it for so many times as long, or [`PAUSE_MAX`].
    pub(super) fn new(slow: Duration, pause_factor: u32) -> Arc<Haste> {
        Arc::new(Haste { slow, pause_factor, from: Mutex::new(Some(Instant::now())) })
    }

    /// `None`: another thread is to do it.
    pub(super) fn try_begin(self: &Arc<Self>) -> Option<Hasty> {
        let now = Instant::now();
        self.lock().take_if(|from| *from <= now && dunix_fuse::would_be_relieved())?;
        Some(Hasty(Arc::clone(self), now))
    }

    fn lock(&self) -> MutexGuard<'_, Option<Instant>> {
        lock(&self.from)
    }
}

impl Drop for Hasty {
    fn drop(&mut self) {
        let (Hasty(haste, begun), taken) = (&*self, self.1.elapsed());
        let factor = if taken < haste.slow { 0 } else { haste.pause_factor };
        *haste.lock() = Some(*begun + taken + (taken * factor).min(PAUSE_MAX));
    }
}
