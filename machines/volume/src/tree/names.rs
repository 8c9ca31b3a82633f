//! Making, moving and removing names.
//!
//! Every verb looks at all it needs before it changes anything, so that it can be asked again.

use super::{Content, Dir, Entry, INODES_MAX, Meta, Need, Node, Tree};
use crate::acl;
use alloc::{boxed::Box, sync::Arc, vec::Vec};
use dunix_ids::Ino;
use dunix_wire::files::{
    Attr, Caller, DEFAULT_ACL, Errno, FileRequest, Kind, RenameMode, TARGET_BYTES_MAX, Time,
};

const SET_GROUP_ID: u32 = 0o2000;
const LINKS_MAX: u32 = 65_000;

/// What is to be made.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct New {
    /// What it is.
    pub kind: Kind,
    /// Its permission bits.
    pub mode: u32,
    /// A device's number.
    pub rdev: u32,
    /// Its owner.
    pub caller: Caller,
    /// A symbolic link's target.
    pub target: Vec<u8>,
}

impl New {
    /// Returns what a request makes, with the directory and the name there; an empty one if it is to have none. `payload`: a link's target.
    ///
    /// # Errors
    /// EINVAL (it makes nothing, or no such kind), ENAMETOOLONG.
    pub fn asked<'a>(
        request: &'a FileRequest,
        payload: &[u8],
    ) -> Result<(Ino, &'a [u8], New), Errno> {
        let (parent, name, kind, mode, rdev, caller) = match request {
            FileRequest::Mknod { parent, name, mode, rdev, caller } => {
                let kind = match Kind::of_mode(*mode) {
                    None if mode & 0o170_000 == 0 => Kind::File,
                    None | Some(Kind::Directory | Kind::Symlink) => return Err(Errno::EINVAL),
                    Some(kind) => kind,
                };
                (parent, name, kind, *mode, *rdev, caller)
            }
            FileRequest::Mkdir { parent, name, mode, caller } => {
                (parent, name, Kind::Directory, *mode, 0, caller)
            }
            FileRequest::Symlink { parent, name, caller } => {
                if payload.is_empty() || payload.len() > TARGET_BYTES_MAX {
                    return Err(Errno::ENAMETOOLONG);
                }
                (parent, name, Kind::Symlink, 0o777, 0, caller)
            }
            FileRequest::Create { parent, name, mode, caller, .. } => {
                let new = New {
                    kind: Kind::File,
                    mode: *mode,
                    rdev: 0,
                    caller: *caller,
                    target: Vec::new(),
                };
                let name = if name.0.is_empty() { b"" } else { name.check()? };
                return Ok((*parent, name, new));
            }
            _ => return Err(Errno::EINVAL),
        };
        let target = if kind == Kind::Symlink { payload.to_vec() } else { Vec::new() };
        Ok((*parent, name.check()?, New { kind, mode, rdev, caller: *caller, target }))
    }

    /// Whether what a request makes may be there already. Somebody else made it then after the asker's kernel had looked:
    /// ESTALE has it look again, and check permissions that a maker of a file need not have.
    #[must_use]
    pub fn may_exist(request: &FileRequest) -> bool {
        matches!(request, FileRequest::Create { open, .. } if !open.exclusive)
    }
}

/// An inode that lost a name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Removed {
    /// Which.
    pub ino: Ino,
    /// Whether its data are gone: it has neither names nor opens.
    pub gone: bool,
}

impl Tree {
    /// Refuses what is to be the first name of a file that has one.
    ///
    /// # Errors
    /// `EPERM` then; `ESTALE` if it is gone.
    pub fn check_link(&self, ino: Ino, is_first: bool) -> Result<(), Need> {
        if is_first && self.meta(ino)?.attr.nlink != 0 { Err(Errno::EPERM.into()) } else { Ok(()) }
    }

    /// Makes an inode under a new name; a file without one if that is empty, which ends with its last open if it gets none until then. A
    /// file's data are an object (that the caller makes).
    ///
    /// # Errors
    /// A [`Need`]; EEXIST, ENOENT (the directory was removed), ENOTDIR, ESTALE, ENOSPC.
    pub fn create(&mut self, parent: Ino, name: &[u8], new: New, now: Time) -> Result<Attr, Need> {
        let ino = self.reserve(1);
        let made = self.create_as(ino, parent, name, new, now);
        if made.is_err() {
            self.next_ino = ino.0;
        }
        made
    }

    /// As [`Tree::create`], with a number that was [reserved](Tree::reserve).
    ///
    /// # Errors
    /// As [`Tree::create`]; EINVAL: the number is not free.
    pub fn create_as(
        &mut self,
        ino: Ino,
        parent: Ino,
        name: &[u8],
        new: New,
        now: Time,
    ) -> Result<Attr, Need> {
        if ino.0 >= self.next_ino || self.nodes.contains_key(&ino.0) {
            return Err(Errno::EINVAL.into());
        }
        if self.names(parent)?.contains_key(name) {
            return Err(Errno::EEXIST.into());
        }
        let above = self.live_dir(parent)?;
        let inherits = above.mode & SET_GROUP_ID != 0;
        let gid = if inherits { above.gid } else { new.caller.gid };
        if self.nodes.len() >= INODES_MAX {
            return Err(Errno::ENOSPC.into());
        }
        let is_dir = new.kind == Kind::Directory;
        let (mode, lists) = match new.kind {
            Kind::Symlink => (new.mode, Vec::new()),
            _ => {
                let default = self.acl(parent, DEFAULT_ACL)?;
                acl::of_new_file(default.as_ref(), is_dir, new.mode, new.caller.umask)
            }
        };
        let mode = mode & 0o7777 | if is_dir && inherits { SET_GROUP_ID } else { 0 };
        let size = if is_dir { 4096 } else { new.target.len() as u64 };
        let attr = Attr {
            ino,
            kind: new.kind,
            mode,
            nlink: if is_dir { 2 } else { u32::from(!name.is_empty()) },
            uid: new.caller.uid,
            gid,
            rdev: new.rdev,
            size,
            blocks: if is_dir { 8 } else { 0 },
            atime: now,
            mtime: now,
            ctime: now,
            xattrs: !lists.is_empty(),
        };
        let xattrs = lists.into_iter().map(|(name, acl)| (name.to_vec(), acl.to_value()));
        let meta = Meta { attr, target: new.target, xattrs: xattrs.collect() };
        self.nodes.insert(
            ino.0,
            Node {
                kind: new.kind,
                origin: None,
                lower_number: 0,
                content: Content::Object,
                meta: Some(Box::new(meta)),
                dir: is_dir.then(|| Box::new(Dir::empty(parent.0))),
                opens: 0,
                unmet: 0,
                awaits_name: name.is_empty(),
                is_changed: true,
                is_recorded: false,
                folder: 0,
            },
        );
        self.changed(ino);
        if !name.is_empty() {
            self.insert((parent, name), None, ino, now)?;
        }
        Ok(attr)
    }

    /// Gives a file another name.
    ///
    /// # Errors
    /// A [`Need`]; EEXIST, EPERM (a directory), EMLINK, ENOENT (either was removed), ENOTDIR, ESTALE.
    pub fn link(&mut self, ino: Ino, parent: Ino, name: &[u8], now: Time) -> Result<Attr, Need> {
        if self.names(parent)?.contains_key(name) {
            return Err(Errno::EEXIST.into());
        }
        self.live_dir(parent)?;
        let node = self.node(ino)?;
        let may_be_named = node.awaits_name && node.content != Content::Gone;
        match &self.meta(ino)?.attr {
            Attr { kind: Kind::Directory, .. } => return Err(Errno::EPERM.into()),
            Attr { nlink: 0, .. } if !may_be_named => return Err(Errno::ENOENT.into()),
            Attr { nlink, .. } if *nlink >= LINKS_MAX => return Err(Errno::EMLINK.into()),
            _ => {}
        }
        self.insert((parent, name), None, ino, now)?;
        self.node_mut(ino)?.awaits_name = false;
        let attr = &mut self.meta_mut(ino)?.attr;
        attr.nlink += 1;
        attr.ctime = now;
        Ok(*attr)
    }

    /// Removes a name of something other than a directory.
    ///
    /// # Errors
    /// A [`Need`]; ENOENT, EISDIR, ENOTDIR, ESTALE.
    pub fn unlink(&mut self, parent: Ino, name: &[u8], now: Time) -> Result<Removed, Need> {
        let ino = self.lookup(parent, name)?;
        if self.node(ino)?.kind == Kind::Directory {
            return Err(Errno::EISDIR.into());
        }
        self.live_dir(parent)?;
        self.remove(parent, name, now);
        self.drop_link(ino, now)
    }

    /// Removes an empty directory.
    ///
    /// # Errors
    /// A [`Need`]; ENOENT, ENOTDIR, ENOTEMPTY, ESTALE.
    pub fn rmdir(&mut self, parent: Ino, name: &[u8], now: Time) -> Result<Removed, Need> {
        let ino = self.lookup(parent, name)?;
        self.empty_dir(ino)?;
        self.live_dir(parent)?;
        self.remove(parent, name, now);
        self.add_subdirs(parent, -1);
        self.drop_link(ino, now)
    }

    /// A name of the lower turned out to lead nowhere there: it is dropped, unless more is known of its
    /// inode than that it was listed.
    pub fn vanished(&mut self, parent: Ino, name: &[u8]) {
        let entry = self.names(parent).ok().and_then(|names| names.get(name)).copied();
        let known =
            |entry: &Entry| self.nodes.get(&entry.ino).is_some_and(|node| node.meta.is_some());
        if entry.is_some_and(|entry| !known(&entry))
            && let Some(dir) = self.nodes.get_mut(&parent.0).and_then(|node| node.dir.as_mut())
            && let Some(entry) = dir.names.as_mut().and_then(|names| names.remove(name))
        {
            dir.order.remove(&entry.cookie);
        }
    }

    /// Moves a name. Returns what lost its name by it.
    ///
    /// # Errors
    /// A [`Need`]; as rename(2) and renameat2(2).
    pub fn rename(
        &mut self,
        from: (Ino, &[u8]),
        to: (Ino, &[u8]),
        mode: RenameMode,
        now: Time,
    ) -> Result<Option<Removed>, Need> {
        let source = self.lookup(from.0, from.1)?;
        self.live_dir(from.0)?;
        self.live_dir(to.0)?;
        let target = match self.lookup(to.0, to.1) {
            Ok(ino) => Some(ino),
            Err(Need::Refused(Errno::ENOENT)) => None,
            Err(need) => return Err(need),
        };
        self.refuse_cycle(source, to.0)?;
        match (mode, target) {
            (RenameMode::NoReplace, Some(_)) => Err(Errno::EEXIST.into()),
            (RenameMode::Exchange, None) => Err(Errno::ENOENT.into()),
            (_, Some(target)) if target == source => Ok(None),
            (RenameMode::Exchange, Some(target)) => {
                self.refuse_cycle(target, from.0)?;
                self.exchange((from, source), (to, target), now).map(|()| None)
            }
            (_, Some(target)) => {
                self.refuse_replacing(source, target)?;
                let is_dir = self.node(target)?.kind == Kind::Directory;
                let place = self.remove(to.0, to.1, now);
                if is_dir {
                    self.add_subdirs(to.0, -1);
                }
                let removed = self.drop_link(target, now)?;
                self.carry(from, to, place, source, now)?;
                Ok(Some(removed))
            }
            (_, None) => self.carry(from, to, None, source, now).map(|()| None),
        }
    }

    /// A name that is replaced keeps its `place` in listings, and one that stays in its directory does: who lists it finds each once.
    fn carry(
        &mut self,
        from: (Ino, &[u8]),
        to: (Ino, &[u8]),
        place: Option<u64>,
        ino: Ino,
        now: Time,
    ) -> Result<(), Need> {
        let former = self.remove(from.0, from.1, now).filter(|_| from.0 == to.0);
        if self.node(ino)?.kind == Kind::Directory {
            self.add_subdirs(from.0, -1);
        }
        self.insert(to, place.or(former), ino, now)?;
        self.meta_mut(ino)?.attr.ctime = now;
        Ok(())
    }

    fn exchange(
        &mut self,
        a: ((Ino, &[u8]), Ino),
        b: ((Ino, &[u8]), Ino),
        now: Time,
    ) -> Result<(), Need> {
        let places = [a, b].map(|((parent, name), _)| self.remove(parent, name, now));
        for ((parent, _), ino) in [a, b] {
            if self.node(ino)?.kind == Kind::Directory {
                self.add_subdirs(parent, -1);
            }
        }
        self.insert(b.0, places[1], a.1, now)?;
        self.insert(a.0, places[0], b.1, now)?;
        for ino in [a.1, b.1] {
            self.meta_mut(ino)?.attr.ctime = now;
        }
        Ok(())
    }

    fn refuse_replacing(&self, source: Ino, target: Ino) -> Result<(), Need> {
        let source_is_dir = self.node(source)?.kind == Kind::Directory;
        let target_is_dir = self.node(target)?.kind == Kind::Directory;
        match (source_is_dir, target_is_dir) {
            (true, false) => Err(Errno::ENOTDIR.into()),
            (false, true) => Err(Errno::EISDIR.into()),
            (true, true) => self.empty_dir(target),
            (false, false) => Ok(()),
        }
    }

    /// A directory cannot go below itself: two nodes may ask for halves of a cycle at once, so the
    /// kernels' own checks do not do.
    fn refuse_cycle(&self, moved: Ino, below: Ino) -> Result<(), Need> {
        let mut at = below;
        loop {
            if at == moved {
                return Err(Errno::EINVAL.into());
            }
            if at == self.root {
                return Ok(());
            }
            at = Ino(self.dir(at)?.parent);
        }
    }

    fn empty_dir(&self, ino: Ino) -> Result<(), Need> {
        if self.names(ino)?.is_empty() { Ok(()) } else { Err(Errno::ENOTEMPTY.into()) }
    }

    /// Returns the attributes of a directory that still has a name.
    fn live_dir(&self, ino: Ino) -> Result<&Attr, Need> {
        let meta = self.meta(ino)?;
        if meta.attr.nlink == 0 { Err(Errno::ENOENT.into()) } else { Ok(&meta.attr) }
    }

    fn insert(
        &mut self,
        (parent, name): (Ino, &[u8]),
        place: Option<u64>,
        ino: Ino,
        now: Time,
    ) -> Result<(), Need> {
        let name: Arc<[u8]> = Arc::from(name);
        let is_dir = match &mut self.node_mut(ino)?.dir {
            Some(dir) => {
                (dir.parent, dir.name) = (parent.0, Arc::clone(&name));
                true
            }
            None => false,
        };
        let dir = self.node_mut(parent)?.dir.as_mut().ok_or(Errno::ENOTDIR)?;
        dir.names.as_ref().ok_or(Errno::EIO)?;
        dir.add(Arc::clone(&name), ino.0, false, place);
        self.changed_name(parent, &name);
        if is_dir {
            self.add_subdirs(parent, 1);
        }
        self.touch(parent, now);
        Ok(())
    }

    /// Returns the cookie that the name had.
    fn remove(&mut self, parent: Ino, name: &[u8], now: Time) -> Option<u64> {
        self.touch(parent, now);
        let dir = self.nodes.get_mut(&parent.0)?.dir.as_mut()?;
        let entry = dir.names.as_mut()?.remove(name)?;
        let name = dir.order.remove(&entry.cookie)?;
        if entry.is_lower {
            dir.hidden.insert(Arc::clone(&name));
        }
        self.changed_name(parent, &name);
        Some(entry.cookie)
    }

    fn add_subdirs(&mut self, parent: Ino, change: i32) {
        if let Ok(meta) = self.meta_mut(parent) {
            meta.add_subdirs(change);
        }
    }

    fn drop_link(&mut self, ino: Ino, now: Time) -> Result<Removed, Need> {
        let is_dir = self.node(ino)?.kind == Kind::Directory;
        let attr = &mut self.meta_mut(ino)?.attr;
        attr.nlink = if is_dir { 0 } else { attr.nlink.saturating_sub(1) };
        attr.ctime = now;
        self.find_anew(ino);
        Ok(Removed { ino, gone: self.bury(ino) })
    }
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
