//! How much one user may have of a table that all users of a node have in common.
//!
//! ```text
//!  |<------ anybody, but none more than half of all ------>|<-- who has little -->|<- root ->|
//!  0                                                      3/4                   15/16        1
//! ```
//! So it takes more than two dozen users to leave a further one nothing, and root can still end them.

use alloc::collections::BTreeMap;

/// This part of a table is little.
const LITTLE: usize = 128;

/// Whether anybody may have any part of so much, so that nobody need ask whose it is.
#[must_use]
pub fn is_ample(all: usize, max: usize) -> bool {
    all <= max / 2
}

/// Whether a user may have so much, by which all would have so much.
#[must_use]
pub fn is_fair(user: u32, his: usize, all: usize, max: usize) -> bool {
    match user {
        0 => all <= max,
        _ if his <= max / LITTLE => all <= max - max / 16,
        _ => is_ample(his, max) && all <= max - max / 4,
    }
}

/// Who has how much of `MAX`.
#[derive(Debug, Default)]
pub struct Shares<const MAX: usize> {
    by_user: BTreeMap<u32, usize>,
    all: usize,
}

impl<const MAX: usize> Shares<MAX> {
    /// Whether a user may have so much more.
    #[must_use]
    pub fn has_room(&self, user: u32, more: usize) -> bool {
        let his = self.by_user.get(&user).copied().unwrap_or(0);
        is_fair(user, his.saturating_add(more), self.all.saturating_add(more), MAX)
    }

    /// Counts what there was room for.
    pub fn take(&mut self, user: u32, amount: usize) {
        *self.by_user.entry(user).or_default() += amount;
        self.all += amount;
    }

    /// Undoes [`Shares::take`].
    pub fn give_back(&mut self, user: u32, amount: usize) {
        let his = self.by_user.remove(&user).unwrap_or(0);
        self.all -= amount.min(his);
        if his > amount {
            self.by_user.insert(user, his - amount);
        }
    }

    /// What all have together.
    #[must_use]
    pub fn total(&self) -> usize {
        self.all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grab(shares: &mut Shares<1024>, user: u32) -> usize {
        let before = shares.total();
        while shares.has_room(user, 1) {
            shares.take(user, 1);
        }
        shares.total() - before
    }

    #[test]
    fn the_greedy_leave_some_to_others_and_all_of_them_to_root() {
        let mut shares = Shares::default();
        assert_eq!([1, 2].map(|user| grab(&mut shares, user)), [512, 256]);
        assert!((3..27).all(|user| grab(&mut shares, user) == 8));
        assert_eq!([27, 0].map(|user| grab(&mut shares, user)), [0, 64]);
        shares.give_back(1, 512);
        assert_eq!(grab(&mut shares, 1), 256);
    }
}
