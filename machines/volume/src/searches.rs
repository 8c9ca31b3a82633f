//! Search paths: who misses a name in one directory and tries another will do the same with the next name, as shells, compilers and
//! dynamic linkers do.
//!
//! Invariant: there are no more guesses than [`EARNED`] for each step of a search that was seen.

use alloc::{collections::VecDeque, vec::Vec};
use dunix_ids::Ino;
use dunix_wire::files::Name;

/// Of directories, and of searches that go on side by side; the oldest is forgotten.
const REMEMBERED_MAX: usize = 16;
const EARNED: usize = 8;
const CREDIT_MAX: usize = 16 * REMEMBERED_MAX;

/// The searches of one mount.
#[derive(Default)]
pub(crate) struct Searches {
    /// Names that were not found, and where last; the latest first.
    missed: VecDeque<(Name, Ino)>,
    /// The directories that were searched; the latest first.
    path: VecDeque<Ino>,
    credit: usize,
}

impl Searches {
    /// A look-up has its answer.
    pub(crate) fn note(&mut self, dir: Ino, name: &Name, is_absent: bool) {
        let index = self.missed.iter().position(|(missed, _)| missed == name);
        if let Some((_, before)) = index.and_then(|index| self.missed.remove(index))
            && before != dir
        {
            self.path.retain(|other| ![before, dir].contains(other));
            self.path.push_front(before);
            self.path.push_front(dir);
            self.path.truncate(REMEMBERED_MAX);
            self.credit = CREDIT_MAX.min(self.credit + EARNED);
        }
        if is_absent {
            self.missed.push_front((name.clone(), dir));
            self.missed.truncate(REMEMBERED_MAX);
        }
    }

    /// Where a name is going to be looked for, beginning with this directory. `None`: nowhere else.
    pub(crate) fn path_from(&mut self, dir: Ino) -> Option<Vec<Ino>> {
        let index = self.path.iter().position(|other| *other == dir)?;
        self.credit = self.credit.checked_sub(self.path.len() - 1)?;
        let mut path = Vec::from(self.path.clone());
        path.swap(0, index);
        Some(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_earns_a_few_guesses_along_its_path() {
        let (mut searches, name) = (Searches::default(), Name(b"x".to_vec()));
        for (dir, is_absent) in [(1, true), (2, true), (3, false), (4, false)] {
            searches.note(Ino(dir), &name, is_absent);
        }
        assert_eq!(searches.path_from(Ino(4)), None, "it was found before");
        for _ in 0..EARNED {
            assert_eq!(searches.path_from(Ino(1)), Some([1, 2, 3].map(Ino).to_vec()));
        }
        assert_eq!(searches.path_from(Ino(1)), None);
    }
}
