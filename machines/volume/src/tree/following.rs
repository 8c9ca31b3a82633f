//! What the lower's owner changes there shows, but for what the tree has changed itself: data that it has written, names that it has given or
//! taken, owners and modes that it has set. That is what a tree would show that [comes back](super::records).

use super::{Content, Entry, LowerPath, LowerStat, Node, Origin, Removed, Tree};
use alloc::{sync::Arc, vec::Vec};
use dunix_ids::Ino;
use dunix_wire::files::{Attr, Kind, Time};

/// What a name of the lower leads to now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LowerFile {
    /// Device and inode there.
    pub id: (u64, u64),
    pub stat: LowerStat,
    /// It has been changed, whatever its times say: those are coarse.
    pub is_touched: bool,
}

/// How a name differs from the lower's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Drift {
    /// Its inode has other data or attributes.
    Edited(Ino),
    /// It leads to something else than this, or to nothing.
    Displaced(Option<Ino>),
}

impl Tree {
    /// Where the lower has a directory that was taken over, and is still there.
    #[must_use]
    pub fn taken_from(&self, dir: Ino) -> Option<LowerPath> {
        self.names(dir).ok()?;
        self.nodes.get(&dir.0).filter(|node| !node.is_dead())?.lower_path()
    }

    /// All directories that are [taken](Tree::taken_from).
    pub fn all_taken(&self) -> impl Iterator<Item = Ino> {
        self.nodes.keys().map(|dir| Ino(*dir)).filter(|dir| self.taken_from(*dir).is_some())
    }

    /// The names of a directory that follow the lower's.
    pub fn followed_names(&self, dir: Ino) -> impl Iterator<Item = Vec<u8>> {
        let names = self.names(dir).into_iter().flatten().map(|(name, _)| name.to_vec());
        names.filter(move |name| self.followed(dir, name).is_some())
    }

    /// What such a name leads to.
    #[must_use]
    pub fn followed(&self, dir: Ino, name: &[u8]) -> Option<Ino> {
        let Entry { ino, is_lower, .. } = self.entry(dir.0, name)?;
        let node = self.nodes.get(&ino).filter(|node| node.content == Content::Lower)?;
        let is_its_place = || {
            let mut places = node.origin.iter().chain(self.twins.get(&ino).into_iter().flatten());
            self.taken_from(dir).is_some_and(|path| places.any(|place| place.is(&path, name)))
        };
        (is_lower || is_its_place()).then_some(Ino(ino))
    }

    /// The directory and the name by which an inode of the lower was found.
    #[must_use]
    pub fn first_entry(&self, ino: Ino) -> Option<(Ino, Vec<u8>)> {
        let origin = self.nodes.get(&ino.0).filter(|_| ino != self.root)?.origin.as_ref()?;
        Some((Ino(origin.parent), origin.name.to_vec()))
    }

    /// Holds a name against what the lower has there. A directory stays as long as there is anything in it.
    #[must_use]
    pub fn drift(&self, dir: Ino, name: &[u8], found: Option<&LowerFile>) -> Option<Drift> {
        self.taken_from(dir)?;
        if self.entry(dir.0, name).is_none() {
            let is_hidden = self.dir(dir).ok()?.hidden.contains(name);
            return found.filter(|_| !is_hidden).map(|_| Drift::Displaced(None));
        }
        let ino = self.followed(dir, name)?;
        let node = self.nodes.get(&ino.0)?;
        let is_same = |found: &&LowerFile| {
            found.stat.attr.kind == node.kind
                && (node.dir.is_some() || node.lower_number == found.id.1)
                && node.meta.as_ref().is_none_or(|meta| meta.target == found.stat.target)
        };
        let Some(found) = found.filter(is_same) else {
            let is_filled = self.names(ino).is_ok_and(|names| !names.is_empty());
            return (!is_filled).then_some(Drift::Displaced(Some(ino)));
        };
        let (known, now) = (node.meta.as_ref()?.attr, found.stat.attr);
        let differs = match node.kind {
            Kind::Directory => node.edited(now) != Some(known),
            _ => found.is_touched || now.ctime > known.ctime || now.size != known.size,
        };
        differs.then_some(Drift::Edited(ino))
    }

    /// Takes the attributes that an inode has in the lower now.
    pub fn follow_edit(&mut self, ino: Ino, now: Attr) {
        if let Some(node) = self.nodes.get_mut(&ino.0)
            && let Some((attr, meta)) = node.edited(now).zip(node.meta.as_mut())
        {
            meta.attr = attr;
            if node.is_changed && node.kind == Kind::File {
                // Whoever may write it there must not get what was given to it here.
                self.drop_privilege(ino);
            }
        }
    }

    /// Has a name that is [displaced](Drift::Displaced) lead to what it does in the lower, under a new number. Returns what has lost it.
    pub fn follow_name(
        &mut self,
        (dir, name): (Ino, &[u8]),
        found: Option<LowerFile>,
        now: Time,
    ) -> Option<Removed> {
        let (path, name) = (Arc::from(self.taken_from(dir)?), Arc::<[u8]>::from(name));
        let origin = Origin { dir: path, name: Arc::clone(&name), parent: dir.0 };
        let old = self.entry(dir.0, &name);
        let was_dir = old.is_some_and(|old| self.dir(Ino(old.ino)).is_ok());
        let is_dir = found.as_ref().is_some_and(|found| found.stat.attr.kind == Kind::Directory);
        let removed = old
            .map(|old| Ino(old.ino))
            .map(|ino| Removed { ino, gone: self.displace(ino, &origin) });
        let new = found.map(|found| {
            // The file that had this number there may be one of whose end nobody has told yet.
            self.lower_ids.remove(&found.id);
            let new = self.adopt(found.stat.attr.kind, found.id, origin, None);
            if let Some(old) = old {
                self.hand_down(Ino(old.ino), Ino(new), found.stat);
            }
            new
        });
        if self.lower_ids.len() > 2 * self.nodes.len() {
            self.lower_ids.retain(|_, ino| self.nodes.contains_key(ino));
        }
        self.followed_name(dir, &name, new.map(Ino));
        let Node { meta, dir, .. } = self.nodes.get_mut(&dir.0)?;
        let dir = dir.as_mut()?;
        dir.hidden.remove(&name);
        dir.names.as_mut()?.remove(&name);
        let place = old.map(|old| old.cookie).inspect(|cookie| drop(dir.order.remove(cookie)));
        if let Some(new) = new {
            dir.add(name, new, true, place);
        }
        if let Some(meta) = meta {
            (meta.attr.mtime, meta.attr.ctime) = (now, now);
            meta.add_subdirs(i32::from(is_dir) - i32::from(was_dir));
        }
        removed
    }

    /// A file that takes the place of one whose owner or mode may have been set gets these: that is how editors save.
    fn hand_down(&mut self, old: Ino, new: Ino, stat: LowerStat) {
        let is_alike =
            |node: &&Node| node.is_changed && [node.kind, stat.attr.kind] == [Kind::File; 2];
        let Some(old) = self.nodes.get(&old.0).filter(is_alike).and_then(|it| it.meta.as_ref())
        else {
            return;
        };
        let (Attr { mode, uid, gid, xattrs, .. }, all) = (old.attr, old.xattrs.clone());
        self.statted(new, stat);
        if let Ok(meta) = self.meta_mut(new) {
            (meta.attr, meta.xattrs) = (Attr { mode, uid, gid, xattrs, ..meta.attr }, all);
        }
        self.drop_privilege(new);
    }

    /// An inode is not at this place of the lower any more. Returns whether that was its end.
    fn displace(&mut self, ino: Ino, from: &Origin) -> bool {
        let Some(node) = self.nodes.get_mut(&ino.0) else { return false };
        let mut places = self.twins.remove(&ino.0).unwrap_or_default();
        places.extend(node.origin.take());
        places.retain(|place| !place.is(&from.dir, &from.name));
        node.origin = places.pop();
        self.twins.extend((!places.is_empty()).then_some((ino.0, places)));
        if let Some(dir) = &mut node.dir {
            dir.names.get_or_insert_default();
        }
        let Some(attr) = node.meta.as_mut().map(|meta| &mut meta.attr) else {
            return node.origin.is_none() && self.nodes.remove(&ino.0).is_some();
        };
        // The tree may have given it names of its own.
        attr.nlink = match node.origin.is_some() || node.is_changed && node.dir.is_none() {
            true => attr.nlink.saturating_sub(1).max(node.origin.is_some().into()),
            false => 0,
        };
        if node.is_recorded {
            self.changed_origin(ino);
        }
        self.bury(ino)
    }

    /// Has a file's data be read by another of its places in the lower, if the tree has removed the name by which it was found: what the lower
    /// puts there is not followed. Not if it has a name that the tree has given it, which may outlast those places.
    pub(super) fn find_anew(&mut self, ino: Ino) {
        let leads = |place: &Origin| {
            self.entry(place.parent, &place.name).is_some_and(|entry| entry.ino == ino.0)
        };
        let Some(twins) = self.twins.get(&ino.0) else { return };
        let is_lost = self.node(ino).is_ok_and(|node| {
            let names = node.meta.as_ref().map(|meta| meta.attr.nlink.saturating_sub(node.unmet));
            let places = u32::try_from(twins.iter().filter(|place| leads(place)).count()).ok();
            node.is_changed && node.content == Content::Lower && names == places
        });
        if is_lost
            && let Some(at) = twins.iter().position(leads)
            && let Some((twins, node)) = self.twins.get_mut(&ino.0).zip(self.nodes.get_mut(&ino.0))
        {
            node.origin = Some(twins.swap_remove(at));
            self.changed_origin(ino);
        }
    }

    /// The name at a recorded inode's origin is recorded, too.
    fn changed_origin(&mut self, ino: Ino) {
        self.changed(ino);
        if let Some((dir, name)) = self.first_entry(ino)
            && self.entry(dir.0, &name).is_some_and(|entry| entry.ino == ino.0)
        {
            self.changed_name(dir, &Arc::from(name));
        }
    }
}

impl Origin {
    pub(super) fn is(&self, dir: &[u8], name: &[u8]) -> bool {
        (&self.dir[..], &self.name[..]) == (dir, name)
    }
}

impl Node {
    /// Its attributes, if these are the lower's. The times of a directory are those of its names here.
    fn edited(&self, now: Attr) -> Option<Attr> {
        let mut attr = self.meta.as_ref()?.attr;
        if !self.is_changed {
            (attr.mode, attr.uid, attr.gid) = (now.mode, now.uid, now.gid);
        }
        if self.dir.is_none() {
            (attr.size, attr.blocks, attr.mtime) = (now.size, now.blocks, now.mtime);
            attr.ctime = attr.ctime.max(now.ctime);
        }
        Some(attr)
    }
}
