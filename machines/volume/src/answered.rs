//! Which changes that nodes have asked for were made: a node asks again if the authority ended before it had answered, and nothing is to be
//! done twice.
//!
//! ```text
//!  asked ──► made, and recorded with the change ──► answered ──told with a later question──► forgotten
//!                                   └── the authority ends ──► asked again: known ──► answered
//! ```
//! Invariant: a change is known here from when it is recorded until its node has the answer, or has asked for [`CHANGES_MAX`] others.

use crate::tree::Record;
use alloc::collections::BTreeMap;
use dunix_ids::{Ino, NodeId};
use dunix_wire::files::Once;
use serde::{Deserialize, Serialize};

/// So many changes of a node are known at most: more than it can ask for at a time.
pub const CHANGES_MAX: usize = 1 << 17;

/// The changes that may be asked for again, by node and number.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Answered(BTreeMap<(NodeId, u64), Option<Appended>>);

/// Where data were appended to a file: they are there if it is as long.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Appended {
    /// The file.
    pub ino: Ino,
    /// Its size with them.
    pub end: u64,
}

impl Answered {
    /// Whether a change was made.
    #[must_use]
    pub fn has(&self, node: NodeId, number: u64) -> bool {
        self.0.contains_key(&(node, number))
    }

    /// Whether a change was made, or one of so many after it.
    #[must_use]
    pub fn has_any(&self, node: NodeId, number: u64, later: u64) -> bool {
        self.0.range((node, number)..=(node, number.saturating_add(later))).next().is_some()
    }

    /// Where a change has appended data, unless one of so many after it was made, too.
    #[must_use]
    pub fn last_appended(&self, node: NodeId, number: u64, later: u64) -> Option<Appended> {
        let mut made = self.0.range((node, number)..=(node, number.saturating_add(later)));
        *made.next_back().filter(|((_, last), _)| *last == number)?.1
    }

    /// Notes a change that is made now. Returns the record of it, once.
    pub fn note(
        &mut self,
        node: NodeId,
        number: u64,
        appended: Option<Appended>,
    ) -> Option<Record> {
        let is_new = self.0.insert((node, number), appended).is_none();
        // Numbers ascend: those of a node that never says what it has got are not kept for ever.
        self.forget_below(node, number.saturating_sub(CHANGES_MAX as u64));
        is_new.then_some(Record::Answered { node, number, appended })
    }

    /// Forgets what a node will not ask again.
    pub fn settle(&mut self, node: NodeId, once: Once) {
        self.forget_below(node, once.answered.min(once.number));
    }

    fn forget_below(&mut self, node: NodeId, number: u64) {
        self.0.extract_if((node, 0)..(node, number), |_, _| true).for_each(drop);
    }

    /// Forgets a node that is gone.
    pub fn node_gone(&mut self, node: NodeId) {
        self.0.retain(|(of, _), _| *of != node);
    }

    /// Keeps only appended data that `is_there`: others were not written, or in part. Returns these, by node and number.
    pub fn check_appended(
        &mut self,
        is_there: impl Fn(Appended) -> bool,
    ) -> BTreeMap<(NodeId, u64), Appended> {
        let missing = self.0.extract_if(.., |_, appended| !appended.is_none_or(&is_there));
        missing.filter_map(|(change, appended)| Some((change, appended?))).collect()
    }

    /// Returns records of all.
    pub fn records(&self) -> impl Iterator<Item = Record> + '_ {
        let all = self.0.iter();
        all.map(|(&(node, number), &appended)| Record::Answered { node, number, appended })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_known_until_its_node_has_the_answer() {
        const A: NodeId = NodeId(2);
        let mut answered = Answered::default();
        assert!(answered.note(A, 1, None).is_some() && answered.note(A, 1, None).is_none());
        let appended = Appended { ino: Ino(9), end: 10 };
        answered.note(A, 2, Some(appended));
        answered.note(NodeId(3), 1, None);
        answered.settle(A, Once { number: 3, answered: 2 });
        assert!(!answered.has(A, 1) && answered.has(A, 2) && answered.has(NodeId(3), 1));
        let last = |number, later| answered.last_appended(A, number, later);
        assert_eq!([last(2, 9), last(1, 1)], [Some(appended), None]);
        answered.check_appended(|appended| appended.end < 10);
        assert!(!answered.has(A, 2), "to be written");
        answered.note(NodeId(3), CHANGES_MAX as u64 + 2, None);
        assert!(!answered.has(NodeId(3), 1), "it never said that it has the answer");
        answered.node_gone(NodeId(3));
        assert_eq!(answered.records().count(), 0);
    }
}
