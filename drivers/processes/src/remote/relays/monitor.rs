//! A value whose changes can be waited for. It adds 16 bytes to who has it; a channel of the runtime takes 350 to 1,300, and each of
//! thousands of idle relays would have two.

use crate::node::lock;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::{Notify, futures::OwnedNotified};

#[derive(Debug)]
pub(super) struct Monitor<T>(Mutex<State<T>>);

#[derive(Debug)]
struct State<T> {
    value: T,
    /// Told of the next change, if somebody waits for that.
    changed: Option<Arc<Notify>>,
}

impl<T> Monitor<T> {
    pub(super) fn new(value: T) -> Monitor<T> {
        Monitor(Mutex::new(State { value, changed: None }))
    }

    pub(super) fn look<R>(&self, look: impl FnOnce(&T) -> R) -> R {
        look(&lock(&self.0).value)
    }

    /// Changes it, and has all who wait look again.
    pub(super) fn change<R>(&self, change: impl FnOnce(&mut T) -> R) -> R {
        let mut state = lock(&self.0);
        let result = change(&mut state.value);
        tell(state);
        result
    }

    /// Returns what it was.
    pub(super) fn replace(&self, value: T) -> T {
        self.change(|own| std::mem::replace(own, value))
    }

    /// Waits until `attempt` succeeds, which may change it only then. Given up, it has changed nothing.
    pub(super) async fn until<R>(&self, mut attempt: impl FnMut(&mut T) -> Option<R>) -> R {
        loop {
            match self.try_change(&mut attempt) {
                Ok(result) => return result,
                Err(changed) => changed.await,
            }
        }
    }

    /// The error hears of the next change, though it is not polled yet.
    fn try_change<R>(&self, attempt: impl FnOnce(&mut T) -> Option<R>) -> Result<R, OwnedNotified> {
        let mut state = lock(&self.0);
        let Some(result) = attempt(&mut state.value) else {
            return Err(state.changed.get_or_insert_default().clone().notified_owned());
        };
        tell(state);
        Ok(result)
    }
}

impl<T: Copy> Monitor<T> {
    pub(super) fn get(&self) -> T {
        lock(&self.0).value
    }
}

/// Wakes who waits, without the lock.
fn tell<T>(mut state: MutexGuard<'_, State<T>>) {
    let changed = state.changed.take();
    drop(state);
    changed.iter().for_each(|it| it.notify_waiters());
}
