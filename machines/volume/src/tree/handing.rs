//! A part of the authority's tree becomes a tree of its own at a node.
//!
//! There an inode that was not handed over is as one of the lower that was only listed: any verb on it has a [`Need`](super::Need).
//! Invariant: the same verbs lead to the same names, attributes and cookies in both.

use super::{COOKIE_MIDDLE, COOKIE_PARENT, Content, Dir, Entry, Meta, Node, Origin, Tree};
use alloc::{boxed::Box, collections::BTreeMap, sync::Arc, vec::Vec};
use dunix_ids::Ino;
use dunix_wire::files::{Dirent, HandedEntry, HandedInode, Kind, Name, Offer};

impl Tree {
    /// Notes where somebody has found an inode.
    pub fn found_in(&mut self, ino: Ino, dir: Ino) {
        if let Ok(node) = self.node_mut(ino) {
            node.folder = dir.0;
        }
    }

    /// The directory that an inode is, or was found in, and those above it but the root.
    pub fn folders(&self, ino: Ino) -> impl Iterator<Item = Ino> {
        let first =
            self.node(ino).ok().map(|node| if node.dir.is_some() { ino } else { Ino(node.folder) });
        let all = core::iter::successors(first, |dir| Some(Ino(self.dir(*dir).ok()?.parent)));
        all.take_while(|dir| dir.0 != 0 && *dir != self.root)
    }

    /// What a node would get for an offer, of the inodes that it `may_have`. `None`: not the directory, or more than so many entries.
    pub fn hand(
        &self,
        offer: Offer,
        entries_max: usize,
        may_have: impl Fn(Ino) -> bool,
    ) -> Option<Vec<HandedEntry>> {
        let Dir { parent, name, .. } = self.dir(offer.dir).ok()?;
        let own =
            self.names(Ino(*parent)).ok()?.get(name).filter(|entry| entry.ino == offer.dir.0)?;
        let (ino, kind) = (offer.dir, Kind::Directory);
        let dirent = Dirent { ino, cookie: own.cookie, kind, name: Name(name.to_vec()) };
        let inode = Some(self.handed(ino).filter(|_| may_have(ino))?);
        let mut entries = Vec::from([HandedEntry { dir: Ino(*parent), dirent, inode }]);
        let mut dirs = Vec::from([ino]);
        while let Some(dir) = dirs.pop() {
            if entries.len() + self.names(dir).ok()?.len() > entries_max {
                return None;
            }
            for dirent in self.readdir(dir, COOKIE_PARENT, usize::MAX).ok()?.0 {
                let is_dir = dirent.kind == Kind::Directory;
                let inode = self
                    .handed(dirent.ino)
                    .filter(|_| (offer.is_deep || !is_dir) && may_have(dirent.ino));
                dirs.extend((is_dir && inode.is_some()).then_some(dirent.ino));
                entries.push(HandedEntry { dir, dirent, inode });
            }
        }
        Some(entries)
    }

    fn handed(&self, ino: Ino) -> Option<HandedInode> {
        let node = self.node(ino).ok()?;
        let Meta { attr, target, xattrs } = node.meta.as_deref()?;
        let is_whole = node.dir.as_ref().map_or(attr.nlink == 1, |dir| dir.names.is_some());
        (is_whole && xattrs.is_empty()).then(|| HandedInode {
            attr: *attr,
            target: target.clone(),
            added: node.dir.as_ref().map_or(0, |dir| dir.added),
            with_data: node.content == Content::Object,
        })
    }

    /// Makes the tree of what was [handed](Tree::hand) over. Inodes get numbers from `first` on. `None`: that is no tree.
    #[must_use]
    pub fn of_handed(entries: &[HandedEntry], first: Ino) -> Option<Tree> {
        let (own, below) = entries.split_first()?;
        let mut tree = Tree::of_root(own.dirent.ino, Node::of_handed(own)?, first.0);
        tree.names(tree.root).ok()?;
        for entry in below {
            let Dirent { ino, cookie, .. } = entry.dirent;
            let name: Arc<[u8]> = Arc::from(entry.dirent.name.check().ok()?);
            let dir = tree.node_mut(entry.dir).ok()?.dir.as_mut()?;
            let named = Entry { ino: ino.0, cookie, is_lower: false };
            let is_new = dir.names.as_mut()?.insert(Arc::clone(&name), named).is_none()
                && dir.order.insert(cookie, name).is_none();
            // Only what was not handed over may have several names.
            let before = tree.nodes.insert(ino.0, Node::of_handed(entry)?);
            if !is_new
                || before.is_some_and(|before| before.meta.is_some() || entry.inode.is_some())
            {
                return None;
            }
        }
        Some(tree)
    }
}

impl Node {
    fn of_handed(HandedEntry { dir, dirent, inode }: &HandedEntry) -> Option<Node> {
        let origin =
            Origin { dir: Arc::default(), name: Arc::from(&dirent.name.0[..]), parent: dir.0 };
        let mut node = Node::of_lower(dirent.kind, origin);
        let Some(HandedInode { attr, target, added, .. }) = inode.clone() else {
            return Some(node);
        };
        node.meta = Some(Box::new(Meta { attr, target, xattrs: BTreeMap::new() }));
        if let Some(dir) = &mut node.dir {
            (dir.names, dir.added) = (Some(BTreeMap::new()), added);
        }
        ((attr.ino, attr.kind) == (dirent.ino, dirent.kind) && added < COOKIE_MIDDLE / 2)
            .then_some(node)
    }
}
