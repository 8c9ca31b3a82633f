//! A duty that one thread has at a time, and that another takes over when the kernel holds that one up (decision 0073).
//!
//! ```text
//! stands by --the other has been away too long--> serves --its work is done--> ends
//!                                     leaves its post |  ^ is back in time
//!                                                     v  |
//!                                                     away --is back too late--> relieved
//! ```

use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

/// How long one absence may hold up the duty, and how often that is looked at while there are any.
const HELD_UP_FOR: Duration = Duration::from_millis(50);
/// Most threads of one duty; the last has none that stands by, until another ends.
const THREADS_MAX: usize = 1024;

/// Starts the first thread of this name that serves a duty. Each further one calls `serve`, too.
///
/// # Errors
/// There are too many threads.
pub fn start<D: Send + 'static>(
    name: &'static str,
    duty: D,
    serve: impl Fn(D, Post<D>) + Send + Sync + 'static,
) -> std::io::Result<()> {
    let crew = Arc::new(Crew { name, serve: Box::new(serve) });
    crew.spawn(move || Some(duty)).map(drop)
}

/// Each of the threads has one reference.
struct Crew<D> {
    name: &'static str,
    serve: Box<dyn Fn(D, Post<D>) + Send + Sync>,
}

impl<D: Send + 'static> Crew<D> {
    /// Starts a thread that serves if it gets the duty.
    fn spawn(
        self: Arc<Self>,
        wait: impl FnOnce() -> Option<D> + Send + 'static,
    ) -> std::io::Result<Thread> {
        let thread = thread::Builder::new().name(self.name.into()).spawn(move || {
            let Some(duty) = wait() else { return };
            let post = Post { crew: Arc::downgrade(&self), desk: Arc::default(), standby: None };
            (self.serve)(duty, post);
        });
        Ok(thread?.thread().clone())
    }
}

/// Where the duty lies while its thread is away, and since when.
type Desk<D> = Mutex<Option<(D, Instant)>>;

/// What a thread that serves has of the one that stands by. That ends with it.
pub struct Post<D> {
    crew: Weak<Crew<D>>,
    desk: Arc<Desk<D>>,
    /// Started at the first absence.
    standby: Option<Thread>,
}

impl<D: Send + 'static> Post<D> {
    /// The caller begins something that may keep him waiting for ever.
    pub fn leave(&mut self, duty: D) {
        if self.standby.is_none() {
            self.standby = self.try_add();
        }
        *lock(&self.desk) = Some((duty, Instant::now()));
        self.standby.iter().for_each(Thread::unpark);
    }

    /// He is back. `None`: another thread has the duty now.
    pub fn resume(&mut self) -> Option<D> {
        let left = lock(&self.desk).take();
        if left.is_none() {
            self.standby = None;
        }
        left.map(|(duty, _)| duty)
    }

    fn try_add(&self) -> Option<Thread> {
        let crew = self.crew.upgrade().filter(|crew| Arc::strong_count(crew) <= THREADS_MAX)?;
        let desk = Arc::downgrade(&self.desk);
        crew.spawn(move || stand_by(&desk)).ok()
    }
}

impl<D> Drop for Post<D> {
    fn drop(&mut self) {
        // First: it is to find that gone.
        drop(std::mem::take(&mut self.desk));
        self.standby.iter().for_each(Thread::unpark);
    }
}

/// Waits until it is to take over; `None` if the other thread has ended.
fn stand_by<D>(desk: &Weak<Desk<D>>) -> Option<D> {
    loop {
        // To unpark a thread that sleeps takes no system call.
        thread::sleep(HELD_UP_FOR);
        let is_idle = {
            let desk = desk.upgrade()?;
            let mut left = lock(&desk);
            if let Some((duty, _)) = left.take_if(|(_, since)| since.elapsed() >= HELD_UP_FOR) {
                tracing::debug!(name = thread::current().name(), "a thread is held up");
                return Some(duty);
            }
            left.is_none()
        };
        if is_idle {
            thread::park();
        }
    }
}

fn lock<D>(desk: &Desk<D>) -> MutexGuard<'_, Option<(D, Instant)>> {
    desk.lock().expect("no panic under this lock")
}
