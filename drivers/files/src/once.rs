//! Numbers for the changes that this node asks the authority for: if that ends before it has answered, its next life is asked again, and makes
//! none twice.

use crate::lock;
use dunix_wire::files::{FileRequest, Once};
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard},
};

/// The numbers of one mount.
#[derive(Default)]
pub(crate) struct Numbers(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    next: u64,
    /// The first number of each call that has no answer yet.
    open: BTreeSet<u64>,
}

/// A call with numbers, until it is answered.
pub(crate) struct Numbered {
    pub(crate) once: Once,
    numbers: Arc<Numbers>,
}

impl Numbers {
    /// Begins a call with so many changes.
    pub(crate) fn begin(self: &Arc<Self>, changes: usize) -> Numbered {
        let mut inner = self.lock();
        let number = inner.next;
        inner.next += changes as u64;
        inner.open.insert(number);
        let answered = inner.open.first().copied().unwrap_or(number);
        Numbered { once: Once { number, answered }, numbers: Arc::clone(self) }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        lock(&self.0)
    }
}

impl Drop for Numbered {
    fn drop(&mut self) {
        self.numbers.lock().open.remove(&self.once.number);
    }
}

/// Whether a change would be another one the second time.
pub(crate) fn is_made_once(request: &FileRequest) -> bool {
    matches!(
        request,
        FileRequest::Mknod { .. }
            | FileRequest::Mkdir { .. }
            | FileRequest::Symlink { .. }
            | FileRequest::Link { .. }
            | FileRequest::Unlink { .. }
            | FileRequest::Rmdir { .. }
            | FileRequest::Rename { .. }
            | FileRequest::Create { .. }
            | FileRequest::Write { append: true, .. }
            | FileRequest::Setxattr { .. }
            | FileRequest::Removexattr { .. }
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_below_the_oldest_open_call_are_answered() {
        let numbers = Arc::new(Numbers::default());
        let first = numbers.begin(3);
        assert_eq!(first.once, Once { number: 0, answered: 0 });
        let second = numbers.begin(1);
        assert_eq!(second.once, Once { number: 3, answered: 0 });
        drop(first);
        assert_eq!(numbers.begin(1).once, Once { number: 4, answered: 3 });
        drop(second);
        assert_eq!(numbers.begin(1).once, Once { number: 5, answered: 5 });
    }
}
