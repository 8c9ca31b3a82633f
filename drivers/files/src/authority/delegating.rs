//! Verbs on directories that nodes get [to themselves](dunix_volume::delegation).

use super::{Ask, Authority, Effort, Served, State};
use dunix_ids::{Ino, NodeId};
use dunix_volume::{Grant, Need};
use dunix_wire::files::{DELEGATED_INODES, FileRequest, HandedEntry, Offer, OwnDirectory, Recall};

/// A directory with more is not handed over.
const ENTRIES_MAX: usize = 4096;

/// A directory that other nodes are kept off, and have yet to forget.
pub(crate) struct Handing {
    pub(crate) grant: Grant,
    pub(crate) entries: Vec<HandedEntry>,
    pub(crate) recalls: Vec<(NodeId, Recall)>,
}

impl Authority {
    /// Lets a node ask.
    ///
    /// # Errors
    /// What is to be recalled first.
    pub(super) fn admit(&self, from: NodeId, request: &FileRequest) -> Result<(), Grant> {
        let State { tree, grants, streaks, .. } = &mut *self.state();
        if streaks.go_on(self.now_ms()) {
            request.inodes().for_each(|ino| streaks.asked(from, tree.folders(ino)));
        }
        request.inodes().find_map(|ino| grants.against(from, ino)).map_or(Ok(()), Err)
    }

    /// Gives a directory that a node has just made to that node alone, unless another has looked at it already.
    pub(crate) fn delegate(&self, dir: Ino, node: NodeId) -> Option<Grant> {
        let state = &mut *self.state();
        if state.holders.is_known_elsewhere(dir, node) || state.tree.last_attr(dir).is_some() {
            return None;
        }
        self.grant(state, node, dir, vec![dir])
    }

    /// Counts a request that was answered, and that its node could have answered in a directory of its own. Returns one that is worth having by now.
    pub(crate) fn offer(&self, node: NodeId, request: &FileRequest) -> Option<Offer> {
        let ino = request.inodes().last()?;
        let state = &mut *self.state();
        let offers = state.streaks.changed(node, state.tree.folders(ino), self.now_ms());
        let is_light = |&(offer, weight_max): &(Offer, usize)| {
            let entries = state.hand(node, offer, weight_max);
            entries.is_some_and(|entries| {
                entries.len() + state.recalls(node, &entries).len() <= weight_max
            })
        };
        offers.into_iter().rev().find(is_light).map(|(offer, _)| offer)
    }

    /// Begins to hand a directory over. `None`: others use it, or it has become too large. May block.
    pub(crate) fn begin_handing(
        &self,
        served: &Served,
        node: NodeId,
        offer: Offer,
    ) -> Option<Handing> {
        let listed = self.state().hand(node, offer, ENTRIES_MAX)?;
        for entry in listed.iter().filter(|entry| entry.inode.is_none()) {
            let attr = self.state().tree.attr(entry.dirent.ino);
            if let Err(need @ Need::Stat(..)) = attr {
                self.fetch(need).ok()?;
            }
        }
        let mut handing = {
            // Who is not being answered now finds the grant.
            let (claims, state) = (served.claims(), &mut *self.state());
            let mut entries = state.hand(node, offer, ENTRIES_MAX)?;
            if inodes(&entries)
                .any(|ino| claims.is_asked(node, ino) || claims.against(node, ino).is_some())
            {
                return None;
            }
            for inode in entries.iter_mut().filter_map(|entry| entry.inode.as_mut()) {
                inode.with_data &= !state.holders.is_read_elsewhere(inode.attr.ino, node);
            }
            let grant = self.grant(state, node, offer.dir, inodes(&entries).collect())?;
            Handing { grant, recalls: state.recalls(node, &entries), entries }
        };
        let ask =
            Ask { authority: self, from: node, effort: Effort::Any, told: None, number: None };
        for inode in handing.entries.iter_mut().filter_map(|entry| entry.inode.as_mut()) {
            // It fails for what the node itself has removed meanwhile, which then takes nothing.
            inode.attr = ask.present(inode.attr).unwrap_or(inode.attr);
        }
        Some(handing)
    }

    /// The others have forgotten it. Returns whether none of them has had it recalled meanwhile.
    pub(crate) fn end_handing(&self, grant: Grant, entries: &[HandedEntry]) -> bool {
        let state = &mut *self.state();
        let stands = state.grants.stands(grant);
        if stands {
            state.holders.handed(entries, grant.node, self.now_ms());
        }
        stands
    }

    /// A directory was taken back. `has_told`: its node has told all that it did there.
    pub(crate) fn recalled(&self, grant: Grant, has_told: bool) {
        let state = &mut *self.state();
        if state.grants.stands(grant) {
            state.streaks.recalled(grant.dir, self.now_ms());
        }
        state.grants.end(grant.node, grant.numbers, has_told);
    }

    /// A node has given back the directory with these numbers.
    pub(crate) fn returned(&self, node: NodeId, numbers: Ino) {
        self.state().grants.end(node, numbers, true);
    }

    /// [`dunix_volume::Grants::take_excess`].
    pub(crate) fn take_excess_grant(&self) -> Option<Grant> {
        self.state().grants.take_excess()
    }

    /// Gives no further directory away. Returns those that nodes have.
    pub(crate) fn stop_delegating(&self) -> Vec<Grant> {
        self.state().grants.close()
    }

    /// Has a node keep directories which it had before the authority forgot everything.
    pub(crate) fn reclaim_directories(&self, node: NodeId, directories: Vec<OwnDirectory>) {
        let state = &mut *self.state();
        for own in directories {
            // Whatever it makes there is below the numbers that were given away.
            let was_given =
                own.numbers.0.saturating_add(DELEGATED_INODES) <= state.tree.next_number();
            if was_given && state.holders.is_in_doubt(node) {
                state.grants.grant(node, own);
            }
        }
    }

    fn grant(&self, state: &mut State, node: NodeId, dir: Ino, adopted: Vec<Ino>) -> Option<Grant> {
        let numbers = state.tree.reserve(DELEGATED_INODES);
        self.record(state, None);
        state.grants.grant(node, OwnDirectory { dir, numbers, adopted })
    }
}

impl State {
    fn hand(&self, node: NodeId, offer: Offer, entries_max: usize) -> Option<Vec<HandedEntry>> {
        let may_have = |ino| {
            self.holders.may_hand(ino, node)
                && !self.former_parents.contains_key(&ino)
                && self.grants.against(node, ino).is_none()
        };
        self.tree.hand(offer, entries_max.min(ENTRIES_MAX), may_have)
    }

    fn recalls(&self, node: NodeId, entries: &[HandedEntry]) -> Vec<(NodeId, Recall)> {
        inodes(entries).flat_map(|ino| self.holders.before_handing(ino, node)).collect()
    }
}

/// Those that are handed over.
fn inodes(entries: &[HandedEntry]) -> impl Iterator<Item = Ino> {
    entries.iter().filter_map(|entry| Some(entry.inode.as_ref()?.attr.ino))
}
