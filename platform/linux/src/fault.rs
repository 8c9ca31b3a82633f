//! Fault points, for tests: with `DUNIX_FAULT=commit.after` in its environment a daemon ends there as by SIGKILL.
//!
//! With `:pause` behind the point it says that it is there and stands still for a while, in which a test may cut its cable.
//! So do its other threads meanwhile, at whatever point they reach.

use rustix::process::{Signal, getpid, kill_process};
use std::sync::{LazyLock, Mutex};
use std::time::Duration;

/// The variable that names the point.
pub const VARIABLE: &str = "DUNIX_FAULT";
/// Longer than it takes until others take a silent node for dead.
const PAUSE: Duration = Duration::from_secs(15);

/// Has the fault, if its point is `name.when`.
pub fn reach(name: &str, when: &str) {
    static WANTED: LazyLock<Option<String>> = LazyLock::new(|| std::env::var(VARIABLE).ok());
    static STANDING: Mutex<()> = Mutex::new(());
    let Some(wanted) = WANTED.as_deref() else { return };
    let _standing = STANDING.lock();
    let paused = wanted.strip_suffix(":pause");
    if paused.unwrap_or(wanted).split_once('.') != Some((name, when)) {
        return;
    }
    if let Some(point) = paused {
        eprintln!("dunix: {VARIABLE}: at {point}");
        std::thread::sleep(PAUSE);
    } else {
        // Everybody may signal himself.
        let _ = kill_process(getpid(), Signal::KILL);
    }
}
