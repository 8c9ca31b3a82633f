//! Nodes that hold only the rights of a directory: its mode, owner and ACL, which a kernel needs for each path through it.
//!
//! Invariant: none of them has a listing of the directory's present time of change. Its kernel would keep that until it hears of another.

use super::{Attributes, Holders, Holding};
use alloc::vec::Vec;
use dunix_ids::{Ino, NodeId};
use dunix_wire::files::Recall;

impl Holders {
    /// As [`Holders::lend_attr`], of a directory whose entries may change without a word to that node; unless it holds more already, or a listing of this time.
    pub fn lend_rights(&mut self, dir: Ino, node: NodeId) {
        let holding = self.inodes.entry(dir).or_default().obtain(node);
        let holds_more = holding.attr == Attributes::All || holding.listing && !holding.is_outdated;
        holding.attr = if holds_more { Attributes::All } else { Attributes::Rights };
    }

    /// As [`Holders::changed_attr`], by a change of the entries of `dir`: who holds only its [rights](Holders::lend_rights) is not told.
    pub fn changed_times(&mut self, dir: Ino, by: NodeId) -> Vec<(NodeId, Recall)> {
        let take = |holding: &mut Holding| {
            holding.is_outdated = holding.listing;
            holding.attr == Attributes::All && holding.take_attr()
        };
        self.take_back(dir, Some(by), take, Recall::Attr(dir))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const F: Ino = Ino(9);

    #[test]
    fn rights_outlast_changes_of_entries_and_no_others() {
        let mut holders = Holders::default();
        holders.lend_rights(F, A);
        assert_eq!(holders.changed_times(F, B), []);
        assert!(holders.is_known_elsewhere(F, B) && !holders.has_attr(F, A));
        assert_eq!(holders.before_handing(F, B), [(A, Recall::Attr(F))]);
        assert_eq!(holders.changed_attr(F, B), [(A, Recall::Attr(F))]);

        let mut holders = Holders::default();
        holders.lend_attr(F, A);
        holders.lend_rights(F, A);
        assert_eq!(holders.changed_times(F, B), [(A, Recall::Attr(F))]);
        holders.lend_rights(F, A);
        assert_eq!(holders.changed_times(F, B), [(A, Recall::Attr(F))], "that one is not over");
        holders.recalled(&[(A, Recall::Attr(F))], holders.turn());
        assert_eq!(holders.changed_times(F, B), []);
    }

    #[test]
    fn who_may_keep_a_listing_hears_of_the_next_entry() {
        let mut holders = Holders::default();
        let is_told = |holders: &mut Holders, change: fn(&mut Holders, Ino, NodeId) -> Vec<_>| {
            let recalls = change(holders, F, B);
            holders.recalled(&recalls, holders.turn());
            holders.lend_rights(F, A);
            holders.check_invariants();
            !recalls.is_empty()
        };
        holders.lend_rights(F, A);
        holders.listed(F, A);
        assert!(is_told(&mut holders, Holders::changed_times));
        assert!(!is_told(&mut holders, Holders::changed_times));
        holders.listed(F, A);
        assert!(is_told(&mut holders, Holders::changed_attr));
        assert!(is_told(&mut holders, Holders::changed_times), "the time was still the listing's");
    }
}
