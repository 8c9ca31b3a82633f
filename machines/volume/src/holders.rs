//! Which node may have cached what, and whom a change has to reach first.
//!
//! What a node writes to a mapping of a file is in its pages only, until they are recalled. So they are before
//! others read or write the file, and nobody else keeps pages of it.
//!
//! A node holds pages of an inode from its first cached open until they are recalled, and may map what
//! it has open for reading and writing; it holds attributes and names from the answer that carried a
//! lease. A change computes the recalls and takes the holdings back at
//! once: what a node is granted later shows the change already. Until a recall is [over](Holders::recalled), further changes make it again.
//!
//! Nodes that have outlived an authority which has forgotten everything may hold anything, until they say that they do not.
//!
//! Owns: the table of holdings. Refuses: waiting; the driver waits for the acknowledgements.
//! Invariant: no holding is empty, and a node that is gone holds nothing.

mod rights;

use crate::{by_node::ByNode, names::LentNames, pending::Pending};
use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use dunix_ids::{Ino, NodeId};
use dunix_wire::files::{HandedEntry, NamePart, Recall};
use serde::{Deserialize, Serialize};

/// How a file is open on a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Access {
    /// For reading, through the node's page cache.
    Cached,
    /// For reading and writing past the page cache; it can still be mapped.
    Direct,
    /// For writing only: neither cached nor mapped.
    Blind,
}

/// What a change of data means for caches.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Changed {
    /// What these nodes must forget before the change is acknowledged.
    pub recalls: Vec<(NodeId, Recall)>,
    /// Whether the changing node drops its own pages.
    pub drop_own: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
struct Holding {
    cached_opens: u32,
    direct_opens: u32,
    blind_opens: u32,
    pages: bool,
    attr: Attributes,
    listing: bool,
    /// An entry has changed since it was listed, so that the next time of change which its kernel hears ends the listing.
    #[serde(skip)]
    is_outdated: bool,
}

/// Which of an inode's a node may keep.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
enum Attributes {
    #[default]
    None,
    All,
    /// Those of a directory that stay when its entries change.
    Rights,
}

impl Holding {
    /// Returns whether it had any.
    fn take_attr(&mut self) -> bool {
        core::mem::take(&mut self.attr) != Attributes::None
    }

    fn is_empty(self) -> bool {
        self == Holding::default()
    }
}

/// The holdings of all nodes.
#[derive(Default, Serialize, Deserialize)]
pub struct Holders {
    inodes: BTreeMap<Ino, ByNode<Holding>>,
    /// Which nodes may write to a file by a mapping, of which nobody hears.
    mapped: BTreeMap<Ino, Vec<NodeId>>,
    names: LentNames,
    /// Nodes that may hold anything.
    doubtful: BTreeSet<NodeId>,
    #[serde(skip)]
    pending: Pending,
}

impl Holders {
    /// Begins with nodes that hold what nobody knows any more.
    #[must_use]
    pub fn in_doubt(nodes: impl IntoIterator<Item = NodeId>) -> Holders {
        Holders { doubtful: nodes.into_iter().collect(), ..Holders::default() }
    }

    /// Whether a node may hold anything.
    #[must_use]
    pub fn is_in_doubt(&self, node: NodeId) -> bool {
        self.doubtful.contains(&node)
    }

    /// A node may hold anything.
    pub fn doubt(&mut self, node: NodeId) {
        self.doubtful.insert(node);
    }

    /// A node holds only what is known here.
    pub fn settle(&mut self, node: NodeId) {
        self.doubtful.remove(&node);
    }

    /// Dates recalls that are about to be sent.
    #[must_use]
    pub fn turn(&self) -> u64 {
        self.pending.turn
    }

    /// Recalls are over that were `begun` in that [turn](Holders::turn).
    pub fn recalled(&mut self, recalls: &[(NodeId, Recall)], begun: u64) {
        for &(node, recall) in recalls {
            self.pending.end(node, recall, begun);
        }
    }

    /// Has all nodes in doubt but one forget something.
    fn doubtful_but(
        &self,
        by: Option<NodeId>,
        recall: Recall,
    ) -> impl Iterator<Item = (NodeId, Recall)> + use<> {
        let doubtful = self.doubtful.iter().copied().filter(move |node| Some(*node) != by);
        doubtful.map(|node| (node, recall)).collect::<Vec<_>>().into_iter()
    }

    /// Notes that `node` opened `ino`. Returns how it may use it.
    pub fn opened(&mut self, ino: Ino, node: NodeId, access: Access) -> Access {
        let is_read_only = access == Access::Cached;
        let access = match is_read_only && !self.mappings(ino, Some(node)).is_empty() {
            true => Access::Direct,
            false => access,
        };
        let holding = self.inodes.entry(ino).or_default().obtain(node);
        match access {
            Access::Cached => {
                holding.cached_opens += 1;
                holding.pages = true;
            }
            Access::Direct => holding.direct_opens += 1,
            Access::Blind => holding.blind_opens += 1,
        }
        access
    }

    /// Notes that `node` closed one of its opens. Its pages stay.
    pub fn closed(&mut self, ino: Ino, node: NodeId, access: Access) {
        if let Some(holding) = self.inodes.get_mut(&ino).and_then(|nodes| nodes.get_mut(node)) {
            let opens = match access {
                Access::Cached => &mut holding.cached_opens,
                Access::Direct => {
                    // It may have been mapped.
                    holding.pages = true;
                    &mut holding.direct_opens
                }
                Access::Blind => &mut holding.blind_opens,
            };
            *opens = opens.saturating_sub(1);
            let left = *holding;
            if left.direct_opens == 0 {
                self.unmap(ino, node);
            }
            if left.is_empty() {
                self.prune(ino, node);
            }
        }
    }

    /// Notes that `node` may write to `ino` by a mapping for as long as it has the file open for reading and writing. Returns
    /// what the others are to forget before.
    pub fn mapped(&mut self, ino: Ino, node: NodeId) -> Vec<(NodeId, Recall)> {
        let doubtful = self.doubtful_but(Some(node), Recall::Pages(ino));
        let Some(nodes) = self.inodes.get_mut(&ino) else { return Vec::new() };
        if nodes.get(node).is_none_or(|holding| holding.direct_opens == 0) {
            return Vec::new();
        }
        let mappers = self.mapped.entry(ino).or_default();
        mappers.retain(|other| *other != node);
        mappers.push(node);
        let others = nodes.iter_mut().filter(|(other, holding)| {
            *other != node && (holding.pages || holding.direct_opens > 0)
        });
        let recalls = others.map(|(other, holding)| {
            holding.pages = holding.cached_opens > 0;
            self.pending.note(other, Recall::Pages(ino))
        });
        let mut recalls: Vec<_> = recalls.chain(doubtful).collect();
        self.pending.repeat(Recall::Pages(ino), Some(node), &mut recalls);
        recalls
    }

    /// What is to be recalled before data of `ino` are read by `reader`, or written by anybody: the pages of those who may write to
    /// them by mappings, the latest last. A reader's kernel looks at its own.
    #[must_use]
    pub fn mappings(&self, ino: Ino, reader: Option<NodeId>) -> Vec<(NodeId, Recall)> {
        let mappers = self.mapped.get(&ino).into_iter().flatten();
        let others = mappers.filter(|mapper| Some(**mapper) != reader);
        others.map(|&mapper| (mapper, Recall::Pages(ino))).collect()
    }

    /// The nodes that have a file open for reading through their caches.
    #[must_use]
    pub fn readers(&self, ino: Ino) -> Vec<NodeId> {
        let open = self.holdings(ino).filter(|(_, holding)| holding.cached_opens > 0);
        open.map(|(node, _)| node).collect()
    }

    /// Whether any node has a file open in a way that lets it write.
    #[must_use]
    pub fn may_be_written(&self, ino: Ino) -> bool {
        self.holdings(ino).any(|(_, holding)| holding.direct_opens + holding.blind_opens > 0)
    }

    fn unmap(&mut self, ino: Ino, node: NodeId) {
        if let Some(mappers) = self.mapped.get_mut(&ino) {
            mappers.retain(|other| *other != node);
            if mappers.is_empty() {
                self.mapped.remove(&ino);
            }
        }
    }

    /// Notes that `node` was told attributes of `ino` that it may keep.
    pub fn lend_attr(&mut self, ino: Ino, node: NodeId) {
        self.inodes.entry(ino).or_default().obtain(node).attr = Attributes::All;
    }

    /// Whether `node` may keep all attributes of `ino`.
    #[must_use]
    pub fn has_attr(&self, ino: Ino, node: NodeId) -> bool {
        let holding = self.inodes.get(&ino).and_then(|nodes| nodes.get(node));
        holding.is_some_and(|holding| holding.attr == Attributes::All)
    }

    /// Whether another node than `node` has looked at an inode.
    #[must_use]
    pub fn is_known_elsewhere(&self, ino: Ino, node: NodeId) -> bool {
        self.others(ino, node).next().is_some()
            || self.doubtful.iter().any(|other| *other != node)
            || self.pending.nodes(Recall::Attr(ino)).any(|other| other != node)
    }

    fn others(&self, ino: Ino, node: NodeId) -> impl Iterator<Item = (NodeId, Holding)> {
        self.holdings(ino).filter(move |(of, _)| *of != node)
    }

    fn holdings(&self, ino: Ino) -> impl Iterator<Item = (NodeId, Holding)> {
        let all = self.inodes.get(&ino).into_iter().flat_map(ByNode::iter);
        all.map(|(of, holding)| (of, *holding))
    }

    /// Whether `node` may get an inode with its directory: no other one is writing it, and nobody by a mapping.
    #[must_use]
    pub fn may_hand(&self, ino: Ino, node: NodeId) -> bool {
        self.doubtful.is_empty()
            && !self.mapped.contains_key(&ino)
            && self
                .others(ino, node)
                .all(|(_, holding)| holding.direct_opens + holding.blind_opens == 0)
    }

    /// Whether another node than `node` may have pages of a file.
    #[must_use]
    pub fn is_read_elsewhere(&self, ino: Ino, node: NodeId) -> bool {
        self.others(ino, node).any(|(_, holding)| holding.pages)
            || self.pending.nodes(Recall::Pages(ino)).any(|other| other != node)
    }

    /// What the others are to forget before `node` gets an inode. They hold it until it is [handed](Holders::handed): that may not come about.
    #[must_use]
    pub fn before_handing(&self, ino: Ino, node: NodeId) -> Vec<(NodeId, Recall)> {
        let knowers = self
            .others(ino, node)
            .filter(|(_, holding)| holding.attr != Attributes::None || holding.cached_opens > 0);
        let keepers = self.names.keepers(ino).into_iter().filter(move |of| *of != node);
        let mut recalls: Vec<_> = knowers
            .map(move |(of, _)| (of, Recall::Attr(ino)))
            .chain(keepers.map(move |of| (of, Recall::AllNames(ino))))
            .collect();
        self.pending.repeat(Recall::Attr(ino), Some(node), &mut recalls);
        self.pending.repeat(Recall::AllNames(ino), Some(node), &mut recalls);
        recalls
    }

    /// The others have forgotten that, and `node` may keep all that it was handed.
    pub fn handed(&mut self, entries: &[HandedEntry], node: NodeId, now_ms: u64) {
        let inodes = entries.iter().enumerate().filter(|(_, entry)| entry.inode.is_some());
        for (index, HandedEntry { dir, dirent, .. }) in inodes {
            for made in self.changed_attr(dirent.ino, node) {
                self.pending.cancel(made);
            }
            self.lend_attr(dirent.ino, node);
            self.names.leave_to(dirent.ino, node);
            if index > 0 {
                self.lend_name(*dir, &dirent.name.0, node, now_ms);
            }
        }
    }

    /// `node` is about to change data of `ino` without a word. Returns what the others are to forget before; `None`: they may read it
    /// at any time, or it is mapped.
    pub fn cede(&mut self, ino: Ino, node: NodeId) -> Option<Vec<(NodeId, Recall)>> {
        let is_read = self
            .others(ino, node)
            .any(|(_, holding)| holding.cached_opens + holding.direct_opens > 0);
        if is_read || self.mapped.contains_key(&ino) || !self.doubtful.is_empty() {
            return None;
        }
        // As by a mapping: the node's own pages stay.
        let mut recalls = self.take_data(ino, node, true).recalls;
        self.repeat_data(ino, node, &mut recalls);
        self.pending.cancel((node, Recall::Attr(ino)));
        self.lend_attr(ino, node);
        Some(recalls.into_iter().filter(|(of, _)| *of != node).collect())
    }

    /// Notes that `node` was told entries of `dir`. It keeps them for as long as the directory's time of change is the
    /// same, which it has to know for that.
    pub fn listed(&mut self, dir: Ino, node: NodeId) {
        let holding = self.inodes.entry(dir).or_default().obtain(node);
        (holding.listing, holding.is_outdated) = (true, false);
        if holding.attr == Attributes::Rights {
            holding.attr = Attributes::All;
        }
    }

    /// The listing of `dir` may be another one though the directory's time of change does not tell: whoever
    /// keeps it is to forget it, the node that caused that, too.
    pub fn changed_listing(&mut self, dir: Ino) -> Vec<(NodeId, Recall)> {
        let take = |holding: &mut Holding| {
            holding.is_outdated = false;
            core::mem::take(&mut holding.listing)
        };
        self.take_back(dir, None, take, Recall::Listing(dir))
    }

    /// The same after a change of a name by `by`, whose kernel knows.
    pub fn changed_entry(&mut self, dir: Ino, by: NodeId) -> Vec<(NodeId, Recall)> {
        let mut recalls = self.changed_listing(dir);
        if recalls.extract_if(.., |(node, _)| *node == by).count() > 0 {
            // It may never get the answer.
            self.listed(dir, by);
            self.pending.cancel((by, Recall::Listing(dir)));
        }
        recalls
    }

    /// Says whether `node` may keep a name in `dir`, and notes it if so.
    pub fn lend_name(&mut self, dir: Ino, name: &[u8], node: NodeId, now_ms: u64) -> bool {
        self.names.lend(dir, NamePart::of(name), node, now_ms)
    }

    /// The data (and so the attributes) of `ino` were changed by `by`. `from_cache`: by the writing
    /// back of dirty pages, which `by` still holds and has locked.
    pub fn changed_data(&mut self, ino: Ino, by: NodeId, from_cache: bool) -> Changed {
        let mut changed = self.take_data(ino, by, from_cache);
        // A write-back waits for no recall.
        if !from_cache {
            self.repeat_data(ino, by, &mut changed.recalls);
            changed.drop_own |= self.pending.nodes(Recall::Pages(ino)).any(|node| node == by);
        }
        changed
    }

    fn repeat_data(&self, ino: Ino, by: NodeId, recalls: &mut Vec<(NodeId, Recall)>) {
        self.pending.repeat(Recall::Pages(ino), Some(by), recalls);
        self.pending.repeat(Recall::Attr(ino), Some(by), recalls);
    }

    fn take_data(&mut self, ino: Ino, by: NodeId, from_cache: bool) -> Changed {
        let mut changed = Changed {
            recalls: self.doubtful_but(Some(by), Recall::Pages(ino)).collect(),
            drop_own: !from_cache && self.doubtful.contains(&by),
        };
        let Some(nodes) = self.inodes.get_mut(&ino) else { return changed };
        // The others have only pages that they drop by themselves.
        let is_foreseen = from_cache && self.mapped.get(&ino).is_some_and(|all| all.contains(&by));
        nodes.retain(|node, holding| {
            if is_foreseen {
                if node != by && holding.cached_opens + holding.direct_opens > 0 {
                    changed.recalls.push((node, Recall::Fleeting(ino)));
                }
                if holding.take_attr() {
                    changed.recalls.push(self.pending.note(node, Recall::Attr(ino)));
                }
                return !holding.is_empty();
            }
            if node == by && !from_cache {
                // A kernel drops the pages that it writes past before it does so; another open may
                // have brought back what was there then. Of the attributes it knows.
                changed.drop_own |= holding.pages || holding.direct_opens > 1;
            } else {
                let (maps, had_attr) =
                    (holding.pages || holding.direct_opens > 0, holding.take_attr());
                if node != by && maps {
                    changed.recalls.push(self.pending.note(node, Recall::Pages(ino)));
                } else if had_attr {
                    changed.recalls.push(self.pending.note(node, Recall::Attr(ino)));
                }
            }
            if node != by || !from_cache {
                // What is open may be cached again at any time.
                holding.pages = holding.cached_opens > 0;
            }
            !holding.is_empty()
        });
        if nodes.is_empty() {
            self.inodes.remove(&ino);
        }
        changed
    }

    /// The same by a node whose kernel may keep its pages, as it does if a size is set that is the same as before.
    pub fn changed_in_place(&mut self, ino: Ino, by: NodeId) -> Changed {
        let own = self.inodes.get(&ino).and_then(|nodes| nodes.get(by));
        let had_pages = own.is_some_and(|holding| holding.pages);
        let changed = self.changed_data(ino, by, false);
        if had_pages {
            self.inodes.entry(ino).or_default().obtain(by).pages = true;
        }
        changed
    }

    /// Anything of `ino` may have been changed by `by`, which has nothing of it: data, attributes, names in it.
    pub fn changed_wholly(&mut self, ino: Ino, by: NodeId) -> Vec<(NodeId, Recall)> {
        let mut recalls = self.changed_data(ino, by, false).recalls;
        recalls.extend(self.changed_listing(ino));
        recalls.extend(self.names.keepers(ino).into_iter().map(|of| (of, Recall::AllNames(ino))));
        self.pending.repeat(Recall::AllNames(ino), None, &mut recalls);
        recalls
    }

    /// Attributes of `ino` were changed by `by`, whose kernel knows.
    pub fn changed_attr(&mut self, ino: Ino, by: NodeId) -> Vec<(NodeId, Recall)> {
        self.take_back(ino, Some(by), Holding::take_attr, Recall::Attr(ino))
    }

    /// Privileges of `ino` went with a change of its data: no kernel knows, the writer's neither.
    pub fn lost_privilege(&mut self, ino: Ino) -> Vec<(NodeId, Recall)> {
        self.take_back(ino, None, Holding::take_attr, Recall::Attr(ino))
    }

    /// Recalls what `take` takes of each node's holding, `but` one's.
    fn take_back(
        &mut self,
        ino: Ino,
        but: Option<NodeId>,
        take: impl Fn(&mut Holding) -> bool,
        recall: Recall,
    ) -> Vec<(NodeId, Recall)> {
        let mut recalls: Vec<_> = self.doubtful_but(but, recall).collect();
        if let Some(nodes) = self.inodes.get_mut(&ino) {
            nodes.retain(|node, holding| {
                if Some(node) != but && take(holding) {
                    recalls.push(self.pending.note(node, recall));
                }
                !holding.is_empty()
            });
            if nodes.is_empty() {
                self.inodes.remove(&ino);
            }
        }
        self.pending.repeat(recall, but, &mut recalls);
        recalls
    }

    /// `ino` lost a name and is still open: nodes that have it open for reading, the one that took the
    /// name away too, may do so for nobody, and are to look.
    pub fn lost_name(&self, ino: Ino) -> Vec<(NodeId, Recall)> {
        self.readers(ino).into_iter().map(|node| (node, Recall::Attr(ino))).collect()
    }

    /// A name in `dir` was changed by `by`, whose kernel knows.
    pub fn changed_name(
        &mut self,
        dir: Ino,
        name: &[u8],
        by: NodeId,
        now_ms: u64,
    ) -> Vec<(NodeId, Recall)> {
        let part = NamePart::of(name);
        let recall = Recall::Names(dir, part);
        let keepers = self.names.changed(dir, part, by, now_ms).into_iter();
        let mut recalls: Vec<_> = keepers.map(|node| self.pending.note(node, recall)).collect();
        recalls.extend(self.doubtful_but(Some(by), recall));
        self.pending.repeat(recall, Some(by), &mut recalls);
        recalls
    }

    /// `node` moved a name: its kernel moves what it keeps of the name along.
    pub fn carried_name(
        &mut self,
        from: (Ino, &[u8]),
        to: (Ino, &[u8]),
        node: NodeId,
        now_ms: u64,
    ) {
        let part = |(dir, name)| (dir, NamePart::of(name));
        self.names.carried(part(from), part(to), node, now_ms);
    }

    /// Forgets an inode that is no more.
    pub fn discard(&mut self, ino: Ino) {
        self.inodes.remove(&ino);
        self.mapped.remove(&ino);
        self.names.discard(ino);
        self.pending.discard(ino);
    }

    /// Forgets a node that is gone.
    pub fn node_gone(&mut self, node: NodeId) {
        self.inodes.retain(|_, nodes| {
            nodes.remove(node);
            !nodes.is_empty()
        });
        self.mapped.retain(|_, nodes| {
            nodes.retain(|other| *other != node);
            !nodes.is_empty()
        });
        self.names.node_gone(node);
        self.pending.node_gone(node);
        self.settle(node);
    }

    /// Panics if the table contradicts itself.
    pub fn check_invariants(&self) {
        for (ino, mappers) in &self.mapped {
            let opens = |node| self.inodes.get(ino)?.get(node).map(|holding| holding.direct_opens);
            assert!(mappers.iter().all(|node| opens(*node) > Some(0)), "mapped, but not open");
        }
        for nodes in self.inodes.values() {
            assert!(!nodes.is_empty(), "an inode without holdings");
            for (_, holding) in nodes.iter() {
                assert!(!holding.is_empty(), "an empty holding");
                assert!(holding.cached_opens == 0 || holding.pages, "open, but without pages");
            }
        }
    }

    fn prune(&mut self, ino: Ino, node: NodeId) {
        if let Some(nodes) = self.inodes.get_mut(&ino) {
            nodes.remove(node);
            if nodes.is_empty() {
                self.inodes.remove(&ino);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;
    use proptest::prelude::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const F: Ino = Ino(9);

    #[test]
    fn readers_elsewhere_are_recalled_even_after_they_closed() {
        let mut holders = Holders::default();
        holders.opened(F, A, Access::Cached);
        holders.closed(F, A, Access::Cached);
        let changed = holders.changed_data(F, B, false);
        assert_eq!(changed.recalls, vec![(A, Recall::Pages(F))]);
        assert!(!changed.drop_own);
        holders.recalled(&changed.recalls, holders.turn());
        assert_eq!(holders.changed_data(F, B, false), Changed::default(), "recalled once");
    }

    #[test]
    fn who_had_it_open_for_both_may_have_pages_of_a_mapping() {
        let mut holders = Holders::default();
        holders.opened(F, A, Access::Direct);
        holders.closed(F, A, Access::Direct);
        assert_eq!(holders.changed_data(F, B, false).recalls, vec![(A, Recall::Pages(F))]);
    }

    #[test]
    fn an_open_reader_is_recalled_at_each_change() {
        let mut holders = Holders::default();
        holders.opened(F, A, Access::Cached);
        for _ in 0..3 {
            assert_eq!(holders.changed_data(F, B, false).recalls, vec![(A, Recall::Pages(F))]);
        }
    }

    #[test]
    fn a_writer_drops_its_own_pages_but_not_those_that_it_writes_back() {
        let mut holders = Holders::default();
        holders.opened(F, A, Access::Cached);
        assert!(holders.changed_data(F, A, false).drop_own);
        assert!(!holders.changed_data(F, A, true).drop_own);
        holders.opened(F, B, Access::Direct);
        assert!(!holders.changed_data(F, B, false).drop_own, "the kernel does it by itself");
    }

    #[test]
    fn what_a_mapping_has_is_fetched_before_others_look() {
        let mut holders = Holders::default();
        assert_eq!(holders.opened(F, B, Access::Cached), Access::Cached);
        assert_eq!(holders.mapped(F, A), vec![], "not open");
        holders.opened(F, A, Access::Direct);
        assert_eq!(holders.mapped(F, A), vec![(B, Recall::Pages(F))]);
        assert_eq!(holders.mappings(F, Some(B)), vec![(A, Recall::Pages(F))]);
        assert_eq!(holders.mappings(F, Some(A)), vec![]);
        assert_eq!(holders.mappings(F, None), vec![(A, Recall::Pages(F))], "to be written");
        assert_eq!(holders.opened(F, B, Access::Cached), Access::Direct, "it keeps no more");
        holders.check_invariants();
        holders.closed(F, A, Access::Direct);
        assert_eq!(holders.mappings(F, None), vec![]);
        assert_eq!(holders.opened(F, B, Access::Cached), Access::Cached);
        holders.check_invariants();
    }

    #[test]
    fn who_may_read_by_a_mapping_forgets_it_when_another_writes_by_one() {
        let mut holders = Holders::default();
        holders.opened(F, A, Access::Direct);
        holders.opened(F, B, Access::Direct);
        assert_eq!(holders.mapped(F, A), vec![(B, Recall::Pages(F))]);
    }

    #[test]
    fn what_a_mapping_writes_back_recalls_only_what_was_lent_since() {
        let mut holders = Holders::default();
        holders.opened(F, A, Access::Direct);
        holders.opened(F, B, Access::Cached);
        assert_eq!(holders.changed_data(F, A, true).recalls, [(B, Recall::Pages(F))], "untold");
        holders.mapped(F, A);
        assert_eq!(holders.changed_data(F, A, true).recalls, [(B, Recall::Fleeting(F))]);
        holders.closed(F, B, Access::Cached);
        holders.lend_attr(F, B);
        assert_eq!(holders.changed_data(F, A, true).recalls, [(B, Recall::Attr(F))]);
        assert_eq!(holders.changed_data(F, A, false).recalls, [(B, Recall::Pages(F))]);
        holders.check_invariants();
    }

    #[test]
    fn who_may_hold_anything_is_told_of_every_change_until_it_is_certain() {
        let mut holders = Holders::in_doubt([A, B]);
        let changed = holders.changed_data(F, A, false);
        assert_eq!((changed.recalls, changed.drop_own), (vec![(B, Recall::Pages(F))], true));
        assert_eq!(holders.changed_attr(F, B), vec![(A, Recall::Attr(F))]);
        let name = Recall::Names(F, NamePart::of(b"name"));
        assert_eq!(holders.changed_name(F, b"name", A, 0), vec![(B, name)]);
        assert_eq!(holders.changed_listing(F).len(), 2);
        assert!(holders.is_known_elsewhere(F, A));
        holders.settle(B);
        holders.node_gone(A);
        assert_eq!(holders.changed_data(F, NodeId(3), false), Changed::default());
        assert!(!holders.is_known_elsewhere(F, A));
    }

    /// write(2): the kernel of the node that wrote does not know that a set-id bit went.
    #[test]
    fn whoever_knows_privileges_that_went_is_told_the_writer_too() {
        let mut holders = Holders::default();
        holders.lend_attr(F, A);
        holders.lend_attr(F, B);
        assert_eq!(holders.changed_data(F, A, false).recalls, vec![(B, Recall::Attr(F))]);
        holders.recalled(&[(B, Recall::Attr(F))], holders.turn());
        assert_eq!(holders.lost_privilege(F), vec![(A, Recall::Attr(F))]);
        holders.recalled(&[(A, Recall::Attr(F))], holders.turn());
        assert_eq!(holders.lost_privilege(F), vec![]);
        holders.check_invariants();
    }

    #[test]
    fn a_listing_is_kept_beyond_the_attributes() {
        let mut holders = Holders::default();
        holders.lend_attr(F, A);
        holders.listed(F, A);
        holders.listed(F, B);
        assert_eq!(holders.changed_attr(F, B), vec![(A, Recall::Attr(F))]);
        let listings = vec![(A, Recall::Listing(F)), (B, Recall::Listing(F))];
        assert_eq!(holders.changed_listing(F), listings);
        holders.recalled(&listings, holders.turn());
        assert_eq!(holders.changed_listing(F), vec![]);
        holders.listed(F, A);
        assert_eq!(holders.changed_entry(F, A), vec![]);
        assert_eq!(holders.changed_entry(F, B), vec![(A, Recall::Listing(F))]);
        holders.check_invariants();
    }

    proptest! {
        /// Against a model that keeps what each node would show: nobody shows what is old.
        #[test]
        fn nobody_keeps_what_was_changed(steps in proptest::collection::vec((0_u8..7, 1_u32..4, 0_u64..3), 1..200)) {
            let mut holders = Holders::default();
            let mut version = [0_u32; 3];
            let mut shown: BTreeMap<(NodeId, u64), u32> = BTreeMap::new();
            let mut opens: BTreeMap<(NodeId, u64), u32> = BTreeMap::new();
            for (step, node, file) in steps {
                let (node, ino, at) = (NodeId(node), Ino(file), usize::try_from(file).expect("small"));
                match step {
                    0 => {
                        holders.opened(ino, node, Access::Cached);
                        *opens.entry((node, file)).or_default() += 1;
                    }
                    1 if opens.get(&(node, file)).is_some_and(|&n| n > 0) => {
                        holders.closed(ino, node, Access::Cached);
                        *opens.entry((node, file)).or_default() -= 1;
                    }
                    2 if opens.get(&(node, file)).is_some_and(|&n| n > 0) => {
                        // A read: the page stays beyond the close.
                        shown.insert((node, file), version[at]);
                    }
                    3 | 4 => {
                        version[at] += 1;
                        let changed = holders.changed_data(ino, node, false);
                        if changed.drop_own {
                            shown.remove(&(node, file));
                        }
                        holders.recalled(&changed.recalls, holders.turn());
                        for (other, recall) in changed.recalls {
                            prop_assert_eq!(recall, Recall::Pages(ino));
                            shown.remove(&(other, file));
                        }
                    }
                    5 => {
                        holders.node_gone(node);
                        shown.retain(|key, _| key.0 != node);
                        opens.retain(|key, _| key.0 != node);
                    }
                    _ => {}
                }
                holders.check_invariants();
                for (key, seen) in &shown {
                    prop_assert_eq!(*seen, version[usize::try_from(key.1).expect("small")]);
                }
            }
        }
    }
}
