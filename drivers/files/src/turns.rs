//! Lets one change at a time have a name. The store may take long for it, which holds up no other name.

use crate::lock;
use dunix_ids::Ino;
use dunix_wire::files::Name;
use std::{
    sync::{Condvar, Mutex, PoisonError},
    time::Duration,
};

/// The names that are being changed, with their directories.
#[derive(Default)]
pub(crate) struct Turns {
    taken: Mutex<Vec<(Ino, Name)>>,
    ended: Condvar,
}

/// Has names until it is dropped.
pub(crate) struct Turn<'a> {
    among: &'a Turns,
    names: Vec<(Ino, Name)>,
}

impl Turns {
    /// Takes all at once; `None`: they were not free in time.
    pub(crate) fn take(&self, names: Vec<(Ino, Name)>, within: Duration) -> Option<Turn<'_>> {
        let waited = self.ended.wait_timeout_while(lock(&self.taken), within, |taken| {
            names.iter().any(|name| taken.contains(name))
        });
        let (mut taken, wait) = waited.unwrap_or_else(PoisonError::into_inner);
        if wait.timed_out() {
            return None;
        }
        taken.extend_from_slice(&names);
        Some(Turn { among: self, names })
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        lock(&self.among.taken).retain(|name| !self.names.contains(name));
        self.among.ended.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_change_holds_up_only_its_names() {
        let turns = Turns::default();
        let take = |names: &str| {
            let names = names.bytes().map(|name| (Ino::ROOT, Name(vec![name])));
            turns.take(names.collect(), Duration::ZERO)
        };
        let slow = take("ab");
        assert!(take("cb").is_none());
        assert!(take("c").is_some());
        drop(slow);
        assert!(take("cb").is_some());
    }
}
