//! What may have changed while an answer about many inodes was on its way: by a recall, or by this node itself, of which nobody tells it.
//!
//! ```text
//!  a change:      ├─ enter ──────── leave ─┤        a recall: │ touch
//!  an answer:            ├─ begin ───────────────────────────────── end ─┤  ◄── both have overtaken it
//! ```
//!
//! Invariant: an inode that is not among the [`Overtaken`] is as the answer says, whenever that was made.

use alloc::collections::{BTreeMap, BTreeSet};
use dunix_ids::Ino;

/// An answer that more inodes have overtaken is worth nothing.
const OVERTAKEN_MAX: usize = 1 << 14;

/// The changes and the answers that are under way at a node.
#[derive(Default)]
pub struct Races {
    /// How many changes of each inode.
    changing: BTreeMap<Ino, u32>,
    /// Those that are worth something still.
    answers: BTreeMap<u64, Overtaken>,
    begun: u64,
}

/// Stands for an answer that is waited for.
#[must_use]
pub struct Ticket(u64);

/// The inodes of which an answer may say what is no more.
pub type Overtaken = BTreeSet<Ino>;

impl Races {
    /// Something is about to be asked. The authority does not know all about the `untold` ones.
    pub fn begin(&mut self, untold: impl Iterator<Item = Ino>) -> Ticket {
        self.begun += 1;
        self.answers.insert(self.begun, self.changing.keys().copied().chain(untold).collect());
        Ticket(self.begun)
    }

    /// It is answered. `None`: anything may have changed.
    pub fn end(&mut self, Ticket(number): Ticket) -> Option<Overtaken> {
        self.answers.remove(&number)
    }

    /// An inode changes now.
    pub fn touch(&mut self, ino: Ino) {
        self.answers.retain(|_, overtaken| {
            overtaken.insert(ino);
            overtaken.len() <= OVERTAKEN_MAX
        });
    }

    /// An inode changes at some time until it is [left](Races::leave).
    pub fn enter(&mut self, ino: Ino) {
        self.touch(ino);
        *self.changing.entry(ino).or_default() += 1;
    }

    /// That change is answered.
    pub fn leave(&mut self, ino: Ino) {
        if let Some(count @ 2..) = self.changing.remove(&ino) {
            self.changing.insert(ino, count - 1);
        }
    }

    /// Whether a change of an inode is under way.
    #[must_use]
    pub fn is_changing(&self, ino: Ino) -> bool {
        self.changing.contains_key(&ino)
    }

    /// Anything may have changed.
    pub fn touch_all(&mut self) {
        self.answers.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_overlaps_an_answer_has_overtaken_it() {
        let mut races = Races::default();
        [1, 2, 2].map(Ino).into_iter().for_each(|ino| races.enter(ino));
        [1, 2].map(Ino).into_iter().for_each(|ino| races.leave(ino));
        let ticket = races.begin([Ino(3)].into_iter());
        races.leave(Ino(2));
        races.touch(Ino(4));
        races.enter(Ino(5));
        assert_eq!(races.end(ticket), Some([2, 3, 4, 5].map(Ino).into()));
        let ticket = races.begin([].into_iter());
        races.touch_all();
        assert_eq!(races.end(ticket), None);
    }
}
