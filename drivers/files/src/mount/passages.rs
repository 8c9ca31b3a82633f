//! Directories whose entries other nodes keep changing, and which programs here only pass through: `/tmp`, or the sources beside which objects are made.
//!
//! A kernel needs a directory's rights for each path through it, and drops all attributes or none. So each change would be a recall at all
//! nodes, and a question of each. Of a passage only the [rights](dunix_wire::files::FileRequest::Rights) are lent, and the kernel's attributes
//! [say so](dunix_guest_abi::tree::OLD_TIMES): the shim has it ask again before a program sees them.
//!
//! ```text
//!  all is lent ──recalled, and once more──► a passage ──some answers in a row are the same──► all is lent
//! ```
//!
//! Invariant: this node answers no question by attributes of which only the rights are lent.

use dunix_ids::Ino;
use dunix_wire::files::Time;
use std::collections::HashMap;

/// After so many it is one.
const RECALLS_ENOUGH: u8 = 2;
/// After so many it is none. One stat(2) may take two, and compilers look once at each folder that they search.
const REPEATS_ENOUGH: u8 = 3;

/// Those that are, or are becoming one. Only directories that the kernel has.
#[derive(Default)]
pub(crate) struct Passages(HashMap<Ino, Passage>);

#[derive(Default)]
struct Passage {
    recalls: u8,
    /// The time of change in the last answer, and how often that was repeated.
    changed: Option<Time>,
    repeats: u8,
}

impl Passages {
    pub(crate) fn note_recall(&mut self, dir: Ino) {
        let passage = self.0.entry(dir).or_default();
        passage.recalls = passage.recalls.saturating_add(1);
    }

    /// An answer about a passage has this time of change.
    pub(crate) fn note_answer(&mut self, dir: Ino, changed: Time) {
        let Some(passage) = self.0.get_mut(&dir) else { return };
        let is_same = passage.changed.replace(changed) == Some(changed);
        passage.repeats = if is_same { passage.repeats + 1 } else { 0 };
        if passage.repeats >= REPEATS_ENOUGH {
            self.forget(dir);
        }
    }

    pub(crate) fn has(&self, dir: Ino) -> bool {
        self.0.get(&dir).is_some_and(|passage| passage.recalls >= RECALLS_ENOUGH)
    }

    pub(crate) fn forget(&mut self, dir: Ino) {
        self.0.remove(&dir);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_passage_lasts_while_it_changes_about_as_often_as_it_is_looked_at() {
        let (mut passages, dir) = (Passages::default(), Ino(7));
        for _ in 0..RECALLS_ENOUGH {
            assert!(!passages.has(dir));
            passages.note_recall(dir);
        }
        for secs in [1, 1, 2, 2, 2, 3, 3, 3, 3] {
            assert!(passages.has(dir));
            passages.note_answer(dir, Time { secs, nanos: 0 });
        }
        assert!(!passages.has(dir));
    }
}
