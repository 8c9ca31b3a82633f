//! Fault points, for tests: with `DUNIX_FAULT=commit.after` in its environment a daemon ends there as by SIGKILL.
//!
//! With `:pause` behind the point it says that it is there and stands still for a while, in which a test may cut its cable.
//! So do its other threads meanwhile, at whatever point they reach. With `:stop` it stops as by SIGSTOP when it first gets there, until a test
//! has it go on.

use rustix::process::{Signal, getpid, kill_process};
use std::sync::{LazyLock, Mutex, Once};
use std::time::Duration;

/// The variable that names the point.
pub const VARIABLE: &str = "DUNIX_FAULT";
/// Longer than it takes until others take a silent node for dead.
const PAUSE: Duration = Duration::from_secs(15);

static WANTED: LazyLock<Option<String>> = LazyLock::new(|| std::env::var(VARIABLE).ok());

/// Whether this is the point, for one that has a fault of its own kind. Says so then.
#[must_use]
pub fn is_at(point: &str) -> bool {
    let is_there = WANTED.as_deref() == Some(point);
    if is_there {
        eprintln!("dunix: {VARIABLE}: at {point}");
    }
    is_there
}

/// Has the fault, if its point is `name.when`.
pub fn reach(name: &str, when: &str) {
    static STANDING: Mutex<()> = Mutex::new(());
    static STOPPED: Once = Once::new();
    let Some(wanted) = WANTED.as_deref() else { return };
    let _standing = STANDING.lock();
    let (point, how) = wanted.split_once(':').unwrap_or((wanted, ""));
    if point.split_once('.') != Some((name, when)) {
        return;
    }
    match how {
        "pause" => {
            eprintln!("dunix: {VARIABLE}: at {point}");
            std::thread::sleep(PAUSE);
        }
        "stop" => STOPPED.call_once(|| {
            // SAFETY: raise takes a plain number, and this signal has no handler. After kill(2) this thread might go on for a while.
            unsafe { libc::raise(libc::SIGSTOP) };
        }),
        _ => {
            // Everybody may signal himself.
            let _ = kill_process(getpid(), Signal::KILL);
        }
    }
}
