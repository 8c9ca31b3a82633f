//! Recalls that are not over: their nodes may still show what was taken back.
//!
//! A further change makes them again. It must not wait for the earlier ones instead: those may wait for locks that its request holds.
//!
//! Invariant: only a recall that was begun after the last taking back ends it.

use alloc::{collections::BTreeMap, vec::Vec};
use dunix_ids::{Ino, NodeId};
use dunix_wire::files::{NamePart, Recall};

#[derive(Default)]
pub(crate) struct Pending {
    turns: BTreeMap<(Recall, NodeId), u64>,
    /// How many were noted so far.
    pub(crate) turn: u64,
}

impl Pending {
    /// Something is taken back. Returns its recall.
    pub(crate) fn note(&mut self, node: NodeId, recall: Recall) -> (NodeId, Recall) {
        self.turn += 1;
        self.turns.insert((recall, node), self.turn);
        (node, recall)
    }

    /// A recall is over that was `begun` in that turn.
    pub(crate) fn end(&mut self, node: NodeId, recall: Recall, begun: u64) {
        if self.turns.get(&(recall, node)).is_some_and(|turn| *turn <= begun) {
            self.cancel((node, recall));
        }
    }

    pub(crate) fn cancel(&mut self, (node, recall): (NodeId, Recall)) {
        self.turns.remove(&(recall, node));
    }

    pub(crate) fn node_gone(&mut self, node: NodeId) {
        self.turns.retain(|(_, of), _| *of != node);
    }

    /// An inode is no more. Recalls that were never sent are left to the next change, and none will come.
    pub(crate) fn discard(&mut self, ino: Ino) {
        let all = [Recall::Attr(ino), Recall::Listing(ino), Recall::AllNames(ino)];
        let left: Vec<_> = all.into_iter().flat_map(|recall| self.concerning(recall)).collect();
        for recall in left {
            self.cancel(recall);
        }
    }

    /// The nodes that have yet to forget something, some perhaps twice.
    pub(crate) fn nodes(&self, recall: Recall) -> impl Iterator<Item = NodeId> {
        self.concerning(recall).map(|(node, _)| node)
    }

    fn concerning(&self, recall: Recall) -> impl Iterator<Item = (NodeId, Recall)> {
        let names = |dir: Ino, part| Recall::Names(dir, NamePart(part));
        let (first, last) = match recall {
            Recall::AllNames(dir) => (names(dir, 0), names(dir, u16::MAX)),
            _ => (recall, recall),
        };
        let ranges = wider(recall).map(|wider| (wider, wider)).into_iter().chain([(first, last)]);
        ranges
            .flat_map(move |(from, to)| {
                self.turns.range((from, NodeId(0))..=(to, NodeId(u32::MAX)))
            })
            .map(|((recall, node), _)| (*node, *recall))
    }

    /// Adds a recall for those nodes, `but` one.
    pub(crate) fn repeat(
        &self,
        recall: Recall,
        but: Option<NodeId>,
        recalls: &mut Vec<(NodeId, Recall)>,
    ) {
        if self.turns.is_empty() {
            return;
        }
        for node in self.nodes(recall).filter(|node| Some(*node) != but) {
            let has = |recall: Recall| recalls.contains(&(node, recall));
            if !has(recall) && !wider(recall).is_some_and(has) {
                recalls.push((node, recall));
            }
        }
    }
}

/// The recall that includes another.
fn wider(recall: Recall) -> Option<Recall> {
    match recall {
        Recall::Attr(ino) => Some(Recall::Pages(ino)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Access, Holders};

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const F: Ino = Ino(9);

    fn lend_all(holders: &mut Holders, now_ms: u64) {
        holders.opened(F, A, Access::Cached);
        holders.closed(F, A, Access::Cached);
        holders.lend_attr(F, A);
        holders.listed(F, A);
        assert!(holders.lend_name(F, b"name", A, now_ms));
    }

    fn check(recall: Recall, change: impl Fn(&mut Holders) -> Vec<(NodeId, Recall)>) {
        let holders = &mut Holders::default();
        lend_all(holders, 0);
        assert_eq!(change(holders), [(A, recall)]);
        let first = holders.turn();
        assert_eq!(change(holders), [(A, recall)], "the first is on its way");
        lend_all(holders, 10_000);
        assert_eq!(change(holders), [(A, recall)]);
        let third = holders.turn();
        holders.recalled(&[(A, recall)], first);
        assert_eq!(change(holders), [(A, recall)], "it was lent again");
        holders.recalled(&[(A, recall)], third);
        assert!(change(holders).is_empty());
    }

    #[test]
    fn each_change_recalls_until_a_recall_is_over() {
        check(Recall::Pages(F), |holders| holders.changed_data(F, B, false).recalls);
        check(Recall::Attr(F), |holders| holders.changed_attr(F, B));
        check(Recall::Listing(F), |holders| holders.changed_entry(F, B));
        check(Recall::Names(F, NamePart::of(b"name")), |holders| {
            holders.changed_name(F, b"name", B, 0)
        });
    }

    #[test]
    fn recalls_that_were_never_sent_go_with_their_inode() {
        let holders = &mut Holders::default();
        lend_all(holders, 0);
        holders.changed_attr(F, B);
        holders.changed_name(F, b"name", B, 0);
        holders.changed_wholly(F, B);
        holders.discard(F);
        assert!(holders.changed_wholly(F, B).is_empty());
    }

    #[test]
    fn nothing_else_overtakes_a_recall_but_a_write_back() {
        let holders = &mut Holders::default();
        lend_all(holders, 0);
        holders.changed_data(F, B, false);
        assert!(holders.changed_data(F, B, true).recalls.is_empty());
        assert!(holders.changed_data(F, A, false).drop_own);
        assert_eq!(holders.changed_attr(F, B), [(A, Recall::Attr(F))]);
        assert!(holders.before_handing(F, B).contains(&(A, Recall::Attr(F))));
        assert_eq!(holders.cede(F, B).unwrap(), [(A, Recall::Pages(F))]);
        holders.opened(F, B, Access::Direct);
        assert_eq!(holders.mapped(F, B), [(A, Recall::Pages(F))]);
    }
}
