//! A daemon keeps the memory that it frees, for it would soon have to ask for that again. When it has come to rest it gives back what a burst has left.

use dunix_linux::heap;
use dunix_transport::beat::Rounds;
use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(2);
/// CPU time between two looks of a daemon at rest, at most.
const AT_REST: Duration = Duration::from_millis(40);

/// Never ends.
pub(super) async fn tend() {
    let used = || Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default();
    let (mut rounds, mut before, mut has_worked) = (Rounds::new(LOOK_EVERY), used(), false);
    loop {
        rounds.tick().await;
        let now = used();
        if now - std::mem::replace(&mut before, now) > AT_REST {
            has_worked = true;
        } else if std::mem::take(&mut has_worked) {
            // A task that panicked took the process with it.
            let _ = tokio::task::spawn_blocking(heap::trim).await;
        }
    }
}
