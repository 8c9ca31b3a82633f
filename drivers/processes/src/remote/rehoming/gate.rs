//! Keeps calls away from an object while it is given to another node.

use dunix_linux::{Errno, Result};
use std::pin::pin;
use tokio::sync::{Notify, RwLock, RwLockWriteGuard};

/// What all calls on an object pass.
#[derive(Debug, Default)]
pub(crate) struct Gate {
    /// Read as long as a call lasts.
    has_left: RwLock<bool>,
    shuts: Notify,
}

impl Gate {
    /// Makes a call that ends with `EINTR` if it is `cancelled` before it has had an effect. `None`: it has had none, and is to be made anew.
    pub(crate) async fn pass<T>(
        &self,
        cancelled: &Notify,
        call: impl Future<Output = Result<T>>,
    ) -> Option<Result<T>> {
        let shuts = self.shuts.notified();
        let has_left = tokio::select! {
            biased;
            has_left = self.has_left.read() => has_left,
            () = cancelled.notified() => return None,
        };
        if *has_left {
            return None;
        }
        let mut call = pin!(call);
        tokio::select! {
            biased;
            outcome = &mut call => return Some(outcome),
            () = shuts => cancelled.notify_one(),
        }
        Some(call.await).filter(|outcome| !matches!(outcome, Err(Errno::INTR)))
    }

    /// Ends the calls that wait, and keeps new ones waiting until the guard is dropped. If that says true then, none is made any more.
    pub(super) async fn shut(&self) -> RwLockWriteGuard<'_, bool> {
        tokio::join!(biased; self.has_left.write(), async { self.shuts.notify_waiters() }).0
    }

    /// Whether a process may be given the description itself.
    pub(crate) fn is_open(&self) -> bool {
        self.has_left.try_read().is_ok_and(|has_left| !*has_left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_call_that_is_turned_out_keeps_what_it_has_done() {
        for (ends_with, told) in [(Err(Errno::INTR), None), (Ok(7), Some(Ok(7)))] {
            let (gate, cancelled) = (Gate::default(), Notify::new());
            let call = async {
                cancelled.notified().await;
                ends_with
            };
            let (outcome, _shut) = tokio::join!(biased; gate.pass(&cancelled, call), gate.shut());
            assert_eq!(outcome, told);
            assert!(!gate.is_open());
        }
    }

    #[tokio::test]
    async fn a_call_at_a_shut_gate_is_made_if_its_object_stays() {
        for (leaves, told) in [(true, None), (false, Some(Ok(7)))] {
            let (gate, cancelled) = (Gate::default(), Notify::new());
            let mut shut = gate.shut().await;
            let call = gate.pass(&cancelled, async { Ok(7) });
            assert_eq!(tokio::join!(biased; call, async move { *shut = leaves }).0, told);
            assert_eq!(gate.is_open(), !leaves);
        }
    }
}
