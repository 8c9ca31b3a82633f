//! Where threads have said that their writes go, whatever the flags of the description are ([`tree::AT_END`]).
//!
//! Bounds: one entry for each number of a thread. That of one which is killed in its write goes with the description.

use dunix_guest_abi::tree;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// By thread: the handle of the description, and whether it appends.
#[derive(Default)]
pub(crate) struct Aims(Mutex<BTreeMap<u32, (u64, bool)>>);

impl Aims {
    /// Takes a request of ioctl(2); says whether it is about this.
    pub(crate) fn try_note(&self, thread: u32, handle: u64, request: u32) -> bool {
        match request {
            // All threads of other PID namespaces have that number.
            _ if thread == 0 => return false,
            tree::AT_END => self.lock().insert(thread, (handle, true)),
            tree::AT_OFFSET => self.lock().insert(thread, (handle, false)),
            tree::AS_OPENED => self.lock().remove(&thread),
            _ => return false,
        };
        true
    }

    /// `None`: the description decides.
    pub(crate) fn appends(&self, thread: u32, handle: u64) -> Option<bool> {
        let (of, appends) = *self.lock().get(&thread)?;
        (of == handle).then_some(appends)
    }

    /// A description is closed.
    pub(crate) fn forget(&self, handle: u64) {
        self.lock().retain(|_, (of, _)| *of != handle);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, (u64, bool)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_aim_is_one_threads_and_ends_with_its_description() {
        let aims = Aims::default();
        assert!(aims.try_note(7, 1, tree::AT_END));
        let found = [aims.appends(7, 1), aims.appends(8, 1), aims.appends(7, 2)];
        assert_eq!(found, [Some(true), None, None]);
        aims.forget(1);
        assert_eq!(aims.appends(7, 1), None);
    }
}
