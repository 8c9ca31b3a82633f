//! Which nodes may keep which listings.
//!
//! Invariant: a node counts until its recall is over, so that a second change is not acknowledged while it still lists what was before the first.

use super::{State, Store};
use crate::authority::following::Recalls;
use dunix_ids::{Ino, NodeId};
use dunix_wire::files::Recall;
use std::{collections::HashMap, time::Instant};

/// By folder: when each node has last listed it.
#[derive(Default)]
pub(super) struct Listers(HashMap<Ino, HashMap<NodeId, Instant>>);

impl Listers {
    pub(super) fn note(&mut self, dir: Ino, node: NodeId) {
        self.0.entry(dir).or_default().insert(node, Instant::now());
    }

    /// A recall is over. What was listed since it has `begun` may be kept.
    pub(super) fn recalled(&mut self, dir: Ino, node: NodeId, begun: Instant) {
        if let Some(nodes) = self.0.get_mut(&dir) {
            nodes.retain(|of, at| *of != node || *at >= begun);
        }
    }

    pub(super) fn forget(&mut self, dir: Ino) {
        self.0.remove(&dir);
    }

    pub(super) fn node_gone(&mut self, node: NodeId) {
        self.0.values_mut().for_each(|nodes| nodes.retain(|of, _| *of != node));
    }
}

impl<S: Store> State<S> {
    /// Whoever may keep a folder's listing is to forget it.
    pub(super) fn changed_listing(&mut self, dir: Ino) -> Recalls {
        // Of nodes that may hold anything.
        let mut recalls = self.holders.changed_listing(dir);
        let nodes = self.listers.0.get(&dir).into_iter().flat_map(HashMap::keys);
        recalls.extend(nodes.map(|node| (*node, Recall::Listing(dir))));
        recalls
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authority::{Directory, Effort, Host};
    use dunix_ids::VolumeId;
    use dunix_wire::files::{Caller, FileRequest, Name};
    use std::{fs::File, os::unix::fs::MetadataExt, time::Duration};

    #[test]
    fn each_change_recalls_a_listing_until_a_recall_is_over() {
        let (place, volume, lister) = (tempfile::tempdir().unwrap(), VolumeId(7), NodeId(2));
        let (root, ino) = (File::open(place.path()).unwrap(), volume.ino(Ino::ROOT.0));
        let owner = root.metadata().unwrap();
        let caller = Caller { uid: owner.uid(), gid: owner.gid(), umask: 0 };
        let store = Directory::serve(volume, Host::new(root.into())).unwrap();
        let ask = |by: NodeId, request: FileRequest| {
            store.answer(by, &request, &[], Effort::Any).unwrap().recalls
        };
        let recalls = |by: NodeId, name: &str| {
            let make =
                FileRequest::Mkdir { parent: ino, name: Name(name.into()), mode: 0o755, caller };
            ask(by, make).contains(&(lister, Recall::Listing(ino)))
        };
        let before = Instant::now();
        ask(lister, FileRequest::Readdir { ino, after: 0, size: 4096 });
        assert!(!recalls(lister, "own"));
        assert!(recalls(NodeId(1), "first") && recalls(NodeId(3), "second"));
        store.recalled_listing(ino, lister, before);
        assert!(recalls(NodeId(1), "third"));
        store.recalled_listing(ino, lister, Instant::now() + Duration::from_secs(1));
        assert!(!recalls(NodeId(1), "fourth"));
    }
}
