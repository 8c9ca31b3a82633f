//! Verbs on names.

use super::{
    Ask, Directory, Outcome, State, Store, Verdict,
    store::{New, harmless},
};
use dunix_ids::{Ino, NodeId};
use dunix_volume::{
    HostId,
    acl::{self, Acl},
    owners,
};
use dunix_wire::files::{
    Attr, By, Caller, DEFAULT_ACL, Errno, FileReply, FileRequest, Kind, Lease, OpenMode, Recall,
    RenameMode, TARGET_BYTES_MAX,
};
use std::sync::Arc;

const SET_GROUP_ID: u32 = 0o2000;

/// A name in a directory.
type At<'a> = (Ino, &'a [u8]);

/// What somebody wants to make.
struct Wish<'a> {
    kind: Kind,
    mode: u32,
    caller: Caller,
    /// Of a symbolic link.
    target: &'a [u8],
}

/// What was made, and whom to tell.
struct Made {
    attr: Attr,
    lease: Lease,
    recalls: Vec<(NodeId, Recall)>,
}

impl<S: Store> State<S> {
    /// A file was seen under a name.
    pub(super) fn saw(
        &mut self,
        id: HostId,
        kind: Kind,
        (dir, name): At<'_>,
    ) -> Result<Ino, Errno> {
        let ino = self.places.saw(id, kind, dir, name)?;
        self.nameless.remove(ino);
        Ok(ino)
    }

    /// A file may be in another folder: if it is a directory, it lists another `..`.
    pub(super) fn moved(&mut self, ino: Ino) -> Vec<(NodeId, Recall)> {
        match self.places.file(ino) {
            Ok((_, Kind::Directory)) => self.holders.changed_listing(ino),
            _ => Vec::new(),
        }
    }

    /// A file is no more, or nobody can find it.
    pub(super) fn forget(&mut self, ino: Ino) {
        self.places.gone(ino);
        self.holders.discard(ino);
        self.marks.forget(ino);
        self.nameless.remove(ino);
    }

    /// Keeps a descriptor of a file without a known name. A regular file that makes room for it has another name, and keeps its number for when
    /// that is seen: nodes know it by that.
    fn keep_nameless(&mut self, ino: Ino, file: Arc<S::File>) {
        let is_fifo = matches!(self.places.file(ino), Ok((_, Kind::Fifo)));
        let oldest = self.nameless.keep(ino, file, is_fifo);
        if let Some(oldest) =
            oldest.filter(|it| !matches!(self.places.file(*it), Ok((_, Kind::File))))
        {
            self.forget(oldest);
        }
    }
}

impl<S: Store> Directory<S> {
    /// Keeps a file that has lost its known name, unless it is no more. What has no data may be in use still: a removed working
    /// directory, a FIFO.
    pub(super) fn rest(&self, ino: Ino, file: Arc<S::File>) {
        let attr = self.store.attr(&file);
        let is_gone = attr.map_or(true, |attr| attr.kind == Kind::File && attr.nlink == 0);
        let mut state = self.state();
        // Its last name may have gone since that look.
        let is_gone = is_gone || state.places.file(ino).is_err();
        if is_gone { state.forget(ino) } else { state.keep_nameless(ino, file) }
    }
}

impl<S: Store> Ask<'_, S> {
    pub(super) fn on_names(self, request: &FileRequest, payload: &[u8]) -> Verdict {
        match request {
            FileRequest::Lookup { parent, name } => self.lookup((*parent, name.check()?)),
            FileRequest::Readdir { ino, after, size } => self.readdir(*ino, *after, *size),
            FileRequest::Mknod { parent, name, mode, caller, .. } => {
                let kind =
                    if mode & 0o170_000 == 0 { Some(Kind::File) } else { Kind::of_mode(*mode) };
                let kind = kind.filter(|kind| !matches!(kind, Kind::Directory | Kind::Symlink));
                let kind = kind.ok_or(Errno::EINVAL)?;
                let wish = Wish { kind, mode: *mode, caller: *caller, target: b"" };
                self.enter((*parent, name.check()?), &wish)
            }
            FileRequest::Mkdir { parent, name, mode, caller } => {
                let wish =
                    Wish { kind: Kind::Directory, mode: *mode, caller: *caller, target: b"" };
                self.enter((*parent, name.check()?), &wish)
            }
            FileRequest::Symlink { parent, name, caller } => {
                if payload.is_empty() || payload.len() > TARGET_BYTES_MAX {
                    return Err(Errno::ENAMETOOLONG.into());
                }
                let wish = Wish { kind: Kind::Symlink, mode: 0, caller: *caller, target: payload };
                self.enter((*parent, name.check()?), &wish)
            }
            FileRequest::Link { ino, parent, name, is_first } => {
                self.link(*ino, (*parent, name.check()?), *is_first)
            }
            FileRequest::Unlink { parent, name, by } => {
                self.unlink((*parent, name.check()?), false, by)
            }
            FileRequest::Rmdir { parent, name, by } => {
                self.unlink((*parent, name.check()?), true, by)
            }
            FileRequest::Rename { parent, name, new_parent, new_name, mode, by } => {
                self.rename((*parent, name.check()?), (*new_parent, new_name.check()?), *mode, by)
            }
            FileRequest::Create { parent, name, mode, open, caller } => {
                let wish = Wish { kind: Kind::File, mode: *mode, caller: *caller, target: b"" };
                if name.0.is_empty() {
                    return self.create_nameless(*parent, &wish, *open);
                }
                self.create((*parent, name.check()?), &wish, *open)
            }
            _ => Err(Errno::EOPNOTSUPP.into()),
        }
    }

    fn lookup(self, at: At<'_>) -> Verdict {
        let _names = self.directory.using_names();
        // Before it is looked up, as all that is lent.
        let lease = self.lend_name(at);
        let dir = self.directory.folder(at.0)?;
        match self.directory.store.child(&dir, at.1) {
            Ok(file) => {
                let (attr, lease) = self.found(at, &file, lease)?;
                Ok(Outcome::of(FileReply::Entry(attr, lease)))
            }
            Err(Errno::ENOENT) => Ok(Outcome::of(FileReply::Absent { lease })),
            Err(errno) => Err(errno.into()),
        }
    }

    fn lend_name(self, (dir, name): At<'_>) -> bool {
        let now_ms = self.directory.now_ms();
        S::IS_STEADY && self.directory.state().holders.lend_name(dir, name, self.from, now_ms)
    }

    /// Tells of a file that has a name.
    fn found(self, at: At<'_>, file: &S::File, entry: bool) -> Result<(Attr, Lease), Errno> {
        let (id, kind, birth) = self.directory.store.origin(file)?;
        let mut state = self.directory.state();
        state.places.prove(id, kind, birth);
        let is_former = |ino: &Ino| {
            !state.open.contains_key(ino) && !state.places.stands_for(*ino, (id, kind, birth))
        };
        if let Some(former) =
            state.places.ino_of(id).filter(|ino| *ino != Ino::ROOT).filter(is_former)
        {
            // The host has removed it.
            state.forget(former);
        }
        let ino = state.saw(id, kind, at)?;
        state.places.born(ino, birth);
        drop(state);
        let (attr, lease) = self.lend(ino, file)?;
        Ok((attr, Lease { entry, ..lease }))
    }

    /// A name in a directory was changed, and with it the directory's attributes and listing.
    fn changed(self, (dir, name): At<'_>) -> Vec<(NodeId, Recall)> {
        let now_ms = self.directory.now_ms();
        let holders = &mut self.directory.state().holders;
        let mut recalls = holders.changed_name(dir, name, self.from, now_ms);
        recalls.extend(holders.changed_attr(dir, self.from));
        recalls.extend(holders.changed_entry(dir, self.from));
        recalls
    }

    fn enter(self, at: At<'_>, wish: &Wish<'_>) -> Verdict {
        let _names = self.directory.changing_names();
        let Made { attr, lease, recalls } = self.make(at, wish)?;
        Ok(Outcome::of(FileReply::Entry(attr, lease)).recalling(recalls))
    }

    fn create(self, at: At<'_>, wish: &Wish<'_>, open: OpenMode) -> Verdict {
        let _names = self.directory.changing_names();
        let Made { attr, lease, recalls } = match self.make(at, wish) {
            // Somebody else made it after the asker's kernel had looked. The kernel looks again, and checks permissions
            // that a maker of a file need not have.
            Err(Errno::EEXIST) if !open.exclusive => Err(Errno::ESTALE),
            made => made,
        }?;
        let (handle, cached) = self.add_open(attr.ino, open)?;
        let reply = FileReply::Created { attr, lease, handle, cached };
        Ok(Outcome::of(reply).recalling(recalls))
    }

    /// Makes a file that ends with its last open, unless it gets a name until then.
    fn create_nameless(self, dir: Ino, wish: &Wish<'_>, open: OpenMode) -> Verdict {
        let _names = self.directory.changing_names();
        let (store, dir) = (&self.directory.store, self.directory.folder(dir)?);
        let new = self.newcomer(&dir, wish)?;
        let file = Arc::new(self.directory.writable()?.make_nameless(&dir, &new)?);
        let (id, kind) = store.identity(&file)?;
        self.directory.disinherit(id);
        let ino = {
            let mut state = self.directory.state();
            let ino = state.places.saw_nameless(id, kind)?;
            state.keep_nameless(ino, Arc::clone(&file));
            ino
        };
        let opened = self.add_open(ino, open);
        self.directory.state().nameless.remove(ino);
        let (handle, cached) = opened.inspect_err(|_| self.directory.state().forget(ino))?;
        let (attr, lease) = self.lend(ino, &file)?;
        Ok(Outcome::of(FileReply::Created { attr, lease, handle, cached }))
    }

    /// Makes a file.
    fn make(self, at: At<'_>, wish: &Wish<'_>) -> Result<Made, Errno> {
        let (store, dir) = (&self.directory.store, self.directory.folder_of(at)?);
        let new = self.newcomer(&dir, wish)?;
        let file = self.directory.writable()?.make((&dir, at.1), &new)?;
        if self.directory.state().places.has_alleged() {
            self.directory.disinherit(store.identity(&file)?.0);
        }
        let recalls = self.changed(at);
        let (attr, lease) = self.found(at, &file, self.lend_name(at))?;
        Ok(Made { attr, lease, recalls })
    }

    /// What a file of its caller's is like in a directory. If that has the set-group-ID bit it is of the directory's group (inode(7)).
    fn newcomer<'a>(self, dir: &S::File, wish: &Wish<'a>) -> Result<New<'a>, Errno> {
        let &Wish { kind, mode, caller, target } = wish;
        let above = self.directory.store.attr(dir)?;
        let inherits = above.mode & SET_GROUP_ID != 0;
        let inherited = if inherits && kind == Kind::Directory { SET_GROUP_ID } else { 0 };
        let mode = match self.default_acl(dir)? {
            _ if kind == Kind::Symlink => mode,
            default => {
                let is_dir = kind == Kind::Directory;
                acl::of_new_file(default.as_ref(), is_dir, mode, caller.umask).0
            }
        };
        let mode = harmless(mode, kind) | inherited;
        let gid = if inherits { above.gid } else { caller.gid };
        Ok(New { kind, mode, uid: caller.uid, gid, target })
    }

    /// The list of access that new files of a directory begin with, which the store gives them.
    fn default_acl(self, dir: &S::File) -> Result<Option<Acl>, Errno> {
        if !S::HAS_ACLS {
            return Ok(None);
        }
        match self.directory.store.attribute(dir, DEFAULT_ACL) {
            Ok(value) => Acl::parse(&value),
            Err(Errno::ENODATA | Errno::EOPNOTSUPP) => Ok(None),
            Err(errno) => Err(errno),
        }
    }

    fn link(self, ino: Ino, at: At<'_>, is_first: bool) -> Verdict {
        let _names = self.directory.changing_names();
        let (file, dir) = (self.directory.locate(ino)?, self.directory.folder_of(at)?);
        if is_first && self.directory.store.attr(&file)?.nlink != 0 {
            return Err(Errno::EPERM.into());
        }
        self.directory.writable()?.link(&file, (&dir, at.1))?;
        let mut recalls = self.changed(at);
        recalls.extend(self.directory.state().holders.changed_attr(ino, self.from));
        let (attr, lease) = self.found(at, &file, self.lend_name(at))?;
        Ok(Outcome::of(FileReply::Entry(attr, lease)).recalling(recalls))
    }

    fn unlink(self, at: At<'_>, is_dir: bool, by: &By) -> Verdict {
        let _names = self.directory.changing_names();
        let (store, dir) = (&self.directory.store, self.directory.folder(at.0)?);
        let file = store.child(&dir, at.1)?;
        owners::check_sticky(by, || store.attr(&dir), || store.attr(&file))?;
        self.directory.writable()?.remove((&dir, at.1), is_dir)?;
        let recalls = self.changed(at);
        Ok(self.lost_name(at, file)?.recalling(recalls))
    }

    fn rename(self, from: At<'_>, to: At<'_>, mode: RenameMode, by: &By) -> Verdict {
        let _names = self.directory.changing_names();
        let (old_dir, new_dir) = (self.directory.folder(from.0)?, self.directory.folder_of(to)?);
        let store = &self.directory.store;
        let moved = store.child(&old_dir, from.1)?;
        let other = match store.child(&new_dir, to.1) {
            Err(Errno::ENOENT) => None,
            other => Some(other?),
        };
        owners::check_sticky(by, || store.attr(&old_dir), || store.attr(&moved))?;
        if let Some(other) = other.as_ref().filter(|_| mode != RenameMode::NoReplace) {
            owners::check_sticky(by, || store.attr(&new_dir), || store.attr(other))?;
        }
        self.directory.writable()?.rename((&old_dir, from.1), (&new_dir, to.1), mode)?;
        let (id, kind) = store.identity(&moved)?;
        let is_it = |other| store.identity(other).is_ok_and(|(other, _)| other == id);
        if other.as_ref().is_some_and(is_it) {
            // Two names of one file: nothing has happened (rename(2)).
            return Ok(Outcome::of(FileReply::Done));
        }
        let mut recalls = self.changed(from);
        recalls.extend(self.changed(to));
        let now_ms = self.directory.now_ms();
        let ino = {
            let mut state = self.directory.state();
            let ino = state.saw(id, kind, to)?;
            state.holders.carried_name(from, to, self.from, now_ms);
            if mode == RenameMode::Exchange {
                state.holders.carried_name(to, from, self.from, now_ms);
            }
            recalls.extend(state.holders.changed_attr(ino, self.from));
            if from.0 != to.0 {
                recalls.extend(state.moved(ino));
            }
            ino
        };
        let outcome = match other {
            Some(other) if mode == RenameMode::Exchange => {
                let (id, kind) = store.identity(&other)?;
                let mut state = self.directory.state();
                let ino = state.saw(id, kind, from)?;
                recalls.extend(state.holders.changed_attr(ino, self.from));
                recalls.extend(state.moved(ino));
                Outcome::of(FileReply::Done).displacing(ino)
            }
            Some(other) => self.lost_name(to, other)?,
            None => Outcome::of(FileReply::Done),
        };
        Ok(outcome.displacing(ino).recalling(recalls))
    }

    /// A name no longer leads to a file: those who keep it open for nobody let it go.
    fn lost_name(self, (dir, name): At<'_>, file: S::File) -> Verdict {
        let id = self.directory.store.identity(&file)?.0;
        let mut state = self.directory.state();
        let Some(ino) = state.places.ino_of(id) else { return Ok(Outcome::of(FileReply::Done)) };
        state.places.lost_name(ino, dir, name);
        let mut recalls = state.holders.changed_attr(ino, self.from);
        recalls.extend(state.holders.lost_name(ino));
        let is_found = state.open.contains_key(&ino) || state.places.path(ino).is_ok();
        drop(state);
        if !is_found {
            self.directory.rest(ino, Arc::new(file));
        }
        Ok(Outcome::of(FileReply::Done).displacing(ino).recalling(recalls))
    }
}
