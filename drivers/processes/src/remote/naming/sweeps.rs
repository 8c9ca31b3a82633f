//! When a table is searched for entries of what is gone, of which nobody tells.

/// Entries that are added between two searches, at least.
const ADDED_MIN: usize = 64;

/// So often that a quarter of a table at most is new; so each entry costs four looks, however long the node lives.
#[derive(Debug, Default)]
pub(super) struct Sweeps {
    added: usize,
}

impl Sweeps {
    /// Counts an entry of a table that has so many; whether that is to be searched now.
    pub(super) fn is_due(&mut self, entries: usize) -> bool {
        self.added += 1;
        let is_due = self.added >= ADDED_MIN.max(entries / 4);
        if is_due {
            self.added = 0;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_that_was_large_is_searched_as_often_as_ever() {
        let mut sweeps = Sweeps::default();
        let mut count = |entries| (0..6400).filter(|_| sweeps.is_due(entries)).count();
        assert_eq!([count(10), count(12_800), count(10)], [100, 2, 100]);
    }
}
