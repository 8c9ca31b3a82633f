//! Tasks that begin on the thread that has them made: to wake another one takes longer than many an answer, or than sending a question.
//!
//! The runtime gets such a task when that is first woken: any earlier it would wake two threads, to find that it waits.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};
use tokio::runtime::{Handle, Runtime};

/// How long a runtime's end waits for tasks that are beginning, one of which may be its cause.
const BEGUN_WITHIN: Duration = Duration::from_millis(100);

/// A runtime of this process has ended; and how many tasks are beginning.
static HAS_ENDED: AtomicBool = AtomicBool::new(false);
static BEGINNING: AtomicUsize = AtomicUsize::new(0);
/// Those in their first wait, by their numbers.
static WAITING: Mutex<Waiting> = Mutex::new(BTreeMap::new());
static NEXT: AtomicU64 = AtomicU64::new(0);

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;
type Waiting = BTreeMap<u64, (Handle, Task)>;

/// As [`Handle::spawn`], but the caller runs the task until it first waits, or [yields](tokio::task::yield_now). The runtime must
/// be ended by [`shut_down`].
pub fn spawn(runtime: &Handle, task: impl Future<Output = ()> + Send + 'static) {
    let mut task: Task = Box::pin(task);
    let first =
        Arc::new(FirstWait { number: NEXT.fetch_add(1, SeqCst), is_over: AtomicBool::new(false) });
    let waker = Waker::from(Arc::clone(&first));
    let _entered = runtime.enter();
    BEGINNING.fetch_add(1, SeqCst);
    let is_done =
        !HAS_ENDED.load(SeqCst) && task.as_mut().poll(&mut Context::from_waker(&waker)).is_ready();
    BEGINNING.fetch_sub(1, SeqCst);
    if !is_done {
        waiting().insert(first.number, (runtime.clone(), task));
        // Who came before it was there has not found it.
        if first.is_over.load(SeqCst) || HAS_ENDED.load(SeqCst) {
            waker.wake();
        }
    }
}

/// As [`Runtime::shutdown_background`]. No task begins by itself from now on: its timers would panic.
pub fn shut_down(runtime: Runtime) {
    HAS_ENDED.store(true, SeqCst);
    let since = Instant::now();
    while BEGINNING.load(SeqCst) > 0 && since.elapsed() < BEGUN_WITHIN {
        std::thread::yield_now();
    }
    // They are to end as all tasks do, and not under the locks of whoever wakes them.
    let all = std::mem::take(&mut *waiting());
    for (own, task) in all.into_values() {
        own.spawn(task);
    }
    runtime.shutdown_background();
}

struct FirstWait {
    number: u64,
    is_over: AtomicBool,
}

impl Wake for FirstWait {
    fn wake(self: Arc<Self>) {
        self.is_over.store(true, SeqCst);
        let found = waiting().remove(&self.number);
        if let Some((runtime, task)) = found {
            runtime.spawn(task);
        }
    }
}

fn waiting() -> MutexGuard<'static, Waiting> {
    WAITING.lock().expect("no panic under this lock")
}
