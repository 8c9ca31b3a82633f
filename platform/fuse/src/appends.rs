//! Appends that have ended elsewhere than their kernel believes. No answer to a write sets an offset, one to lseek(2) does ([`tree::APPENDED`](dunix_guest_abi::tree::APPENDED)).
//!
//! Invariant: the writer is prompted to seek before his write is answered. Bounds: one entry for each open description.

use crate::requester;
use dunix_guest_abi::signal::MOVE_SIGNAL;
use dunix_linux::signal::poke;
use dunix_wire::files::FileReply;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// By handle: where its last append has ended, if that is such a one.
#[derive(Default)]
pub(crate) struct Appends(Mutex<BTreeMap<u64, u64>>);

impl Appends {
    /// An append of a thread is about to get this answer.
    pub(crate) fn note(&self, thread: u32, handle: u64, answer: &FileReply) {
        if let FileReply::Appended { end, .. } = *answer {
            self.lock().insert(handle, end);
            prompt(thread);
        } else {
            self.take(handle);
        }
    }

    pub(crate) fn has(&self, handle: u64) -> bool {
        self.lock().contains_key(&handle)
    }

    pub(crate) fn take(&self, handle: u64) -> Option<u64> {
        self.lock().remove(&handle)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A guest's thread enters its shim as soon as its write returns. Who has no shim would die of the signal.
fn prompt(thread: u32) {
    let status = requester::read(&format!("/proc/{thread}/status"));
    let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    let Some(process) = field("Tgid:").and_then(|id| id.parse::<u32>().ok()) else { return };
    let caught = field("SigCgt:").and_then(|set| u64::from_str_radix(set, 16).ok());
    if process == std::process::id() {
        dunix_linux::aimed::prompt();
    } else if caught.is_some_and(|set| set & (1 << (MOVE_SIGNAL - 1)) != 0) {
        // It may have been killed.
        let _ = poke(process, thread);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_append_of_a_description_counts_and_only_once() {
        let appends = Appends::default();
        for handle in [1, 2] {
            appends.note(0, handle, &FileReply::Appended { bytes: 1, end: 9 });
        }
        appends.note(0, 1, &FileReply::Written(1));
        assert_eq!([1, 2, 2].map(|handle| appends.take(handle)), [None, Some(9), None]);
    }
}
