//! What was another node's in part until lately. Its last holder there may have come here with it, after the processes of this
//! node were looked at: nobody would know of him.

use crate::node::lock;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

/// How many are remembered; who looks back further is told that it may have been any.
const REMEMBERED: usize = 4096;

/// A file: device and inode.
type File = (u64, u64);

/// The files whose objects were let go last, the latest at the end.
#[derive(Clone, Debug, Default)]
pub(crate) struct Past(Arc<Mutex<LetGo>>);

#[derive(Debug, Default)]
struct LetGo {
    last: VecDeque<File>,
    count: usize,
}

/// An instant to look back to.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Instant(usize);

impl Past {
    /// An object is let go; the caller has not told anybody yet that it is not here any more.
    pub(crate) fn note(&self, file: File) {
        let mut past = lock(&self.0);
        past.count += 1;
        past.last.push_back(file);
        if past.last.len() > REMEMBERED {
            past.last.pop_front();
        }
    }

    pub(crate) fn now(&self) -> Instant {
        Instant(lock(&self.0).count)
    }

    /// Whether an object of a file may have been let go since.
    pub(crate) fn has(&self, file: File, since: Instant) -> bool {
        let past = lock(&self.0);
        let count = past.count - since.0;
        count > past.last.len() || past.last.iter().rev().take(count).any(|gone| *gone == file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_let_go_is_known_from_then_on() {
        let past = Past::default();
        past.note((1, 7));
        let since = past.now();
        assert!(past.has((1, 7), Instant::default()) && !past.has((1, 7), since));
        past.note((1, 8));
        assert!(past.has((1, 8), since) && !past.has((1, 9), since));
        (0..REMEMBERED).for_each(|_| past.note((2, 2)));
        assert!(past.has((1, 9), since), "too long ago to be known");
        assert!(!past.has((1, 9), past.now()));
    }
}
