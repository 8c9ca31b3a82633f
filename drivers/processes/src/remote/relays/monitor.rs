//! A value whose changes can be waited for. It adds 40 bytes to who has it; a channel of the runtime takes 350 to 1,300, and each of
//! thousands of idle relays would have two.

use crate::node::lock;
use std::sync::Mutex;
use tokio::sync::Notify;

#[derive(Debug)]
pub(super) struct Monitor<T> {
    value: Mutex<T>,
    changed: Notify,
}

impl<T> Monitor<T> {
    pub(super) fn new(value: T) -> Monitor<T> {
        Monitor { value: Mutex::new(value), changed: Notify::new() }
    }

    pub(super) fn look<R>(&self, look: impl FnOnce(&T) -> R) -> R {
        look(&lock(&self.value))
    }

    /// Changes it, and has all who wait look again.
    pub(super) fn change<R>(&self, change: impl FnOnce(&mut T) -> R) -> R {
        let result = change(&mut lock(&self.value));
        self.changed.notify_waiters();
        result
    }

    /// Returns what it was.
    pub(super) fn replace(&self, value: T) -> T {
        self.change(|own| std::mem::replace(own, value))
    }

    /// Waits until `attempt` succeeds, which may change it only then. Given up, it has changed nothing.
    pub(super) async fn until<R>(&self, mut attempt: impl FnMut(&mut T) -> Option<R>) -> R {
        loop {
            // It hears of all changes from here on, though it is not polled yet.
            let changed = self.changed.notified();
            if let Some(result) = self.try_change(&mut attempt) {
                return result;
            }
            changed.await;
        }
    }

    fn try_change<R>(&self, attempt: impl FnOnce(&mut T) -> Option<R>) -> Option<R> {
        let result = attempt(&mut lock(&self.value))?;
        self.changed.notify_waiters();
        Some(result)
    }
}

impl<T: Copy> Monitor<T> {
    pub(super) fn get(&self) -> T {
        *lock(&self.value)
    }
}
