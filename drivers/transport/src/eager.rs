//! Tasks that begin on the thread that has them made: to wake another one takes longer than many an answer, or than sending a question.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::task::{Context, Waker};
use std::time::{Duration, Instant};
use tokio::runtime::{Handle, Runtime};

/// How long a runtime's end waits for tasks that are beginning, one of which may be its cause.
const BEGUN_WITHIN: Duration = Duration::from_millis(100);

/// A runtime of this process has ended; and how many tasks are beginning.
static HAS_ENDED: AtomicBool = AtomicBool::new(false);
static BEGINNING: AtomicUsize = AtomicUsize::new(0);

/// As [`Handle::spawn`], but the caller runs the task until it first waits, or [yields](tokio::task::yield_now). The runtime must
/// be ended by [`shut_down`].
pub fn spawn(runtime: &Handle, task: impl Future<Output = ()> + Send + 'static) {
    let mut task: Pin<Box<dyn Future<Output = ()> + Send>> = Box::pin(task);
    let _entered = runtime.enter();
    BEGINNING.fetch_add(1, SeqCst);
    let is_done = !HAS_ENDED.load(SeqCst)
        && task.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready();
    BEGINNING.fetch_sub(1, SeqCst);
    if !is_done {
        runtime.spawn(task);
    }
}

/// As [`Runtime::shutdown_background`]. No task begins by itself from now on: its timers would panic.
pub fn shut_down(runtime: Runtime) {
    HAS_ENDED.store(true, SeqCst);
    let since = Instant::now();
    while BEGINNING.load(SeqCst) > 0 && since.elapsed() < BEGUN_WITHIN {
        std::thread::yield_now();
    }
    runtime.shutdown_background();
}
