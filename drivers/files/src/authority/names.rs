//! Verbs on names.

use super::{Ask, Fail, Outcome, State, Verdict};
use crate::body::overlay;
use dunix_ids::{Ino, NodeId};
use dunix_volume::{
    Content, Grant, Need, owners,
    tree::{New, Removed},
};
use dunix_wire::files::{
    Attr, Errno, FileReply, FileRequest, HEADER_BYTES_MAX, Kind, Lease, Recall, RenameMode,
};

/// A new inode, and what its making is to be followed by.
pub(super) struct Made {
    pub(super) attr: Attr,
    pub(super) lease: Lease,
    pub(super) recalls: Vec<(NodeId, Recall)>,
}

/// What a name leads to.
#[derive(PartialEq)]
enum Found {
    Inode(Attr, Lease),
    /// Whether the asker may keep that.
    Nothing(bool),
    /// Something that another node has to itself.
    Delegated(Grant),
}

impl Ask<'_> {
    pub(super) fn lookup(self, parent: Ino, name: &[u8]) -> Verdict {
        let found = self.with_state(|state| {
            let ino = match state.tree.lookup(parent, name) {
                Err(Need::Refused(Errno::ENOENT)) => {
                    let now_ms = self.authority.now_ms();
                    let lease = state.holders.lend_name(parent, name, self.from, now_ms);
                    return Ok(Found::Nothing(lease));
                }
                found => found?,
            };
            if let Some(grant) = state.grants.against(self.from, ino) {
                return Ok(Found::Delegated(grant));
            }
            let attr = state.tree.attr(ino)?;
            Ok(Found::Inode(attr, self.lease(state, ino, Some((parent, name)))))
        });
        if found == Err(Fail::Errno(Errno::ENOENT)) {
            // The name was listed, and the host has just removed it.
            let mut state = self.authority.state();
            state.tree.vanished(parent, name);
            let recalls = state.holders.changed_listing(parent);
            return Ok(Outcome::of(FileReply::Absent { lease: false }).recalling(recalls));
        }
        Ok(Outcome::of(match found? {
            Found::Inode(attr, lease) => FileReply::Entry(self.present(attr)?, lease),
            Found::Nothing(lease) => FileReply::Absent { lease },
            Found::Delegated(grant) => return Err(Fail::Delegated(grant)),
        }))
    }

    pub(super) fn readdir(self, ino: Ino, after: u64, size: u32) -> Verdict {
        let size = usize::try_from(size).unwrap_or(usize::MAX).min(HEADER_BYTES_MAX / 2);
        let reply = self.with_state(|state| {
            let (entries, end) = state.tree.readdir(ino, after, size)?;
            state.holders.listed(ino, self.from);
            let lease = self.authority.is_tree() && state.tree.lends_listing(ino, end);
            Ok(FileReply::Entries { entries, end, lease })
        })?;
        Ok(Outcome::of(reply))
    }

    pub(super) fn link(self, ino: Ino, (parent, name): (Ino, &[u8]), is_first: bool) -> Verdict {
        let (attr, lease, recalls) = self.with_state(|state| {
            state.tree.check_link(ino, is_first)?;
            let attr = state.tree.link(ino, parent, name, self.now())?;
            let mut recalls = self.changed_dir(state, parent, name);
            recalls.extend(state.holders.changed_attr(ino, self.from));
            Ok((attr, self.lease(state, ino, Some((parent, name))), recalls))
        })?;
        Ok(Outcome::of(FileReply::Entry(self.committed().present(attr)?, lease)).recalling(recalls))
    }

    pub(super) fn unlink(self, request: &FileRequest, parent: Ino, name: &[u8]) -> Verdict {
        self.removing(request, (parent, name), |state| state.tree.unlink(parent, name, self.now()))
    }

    pub(super) fn rmdir(self, request: &FileRequest, parent: Ino, name: &[u8]) -> Verdict {
        self.removing(request, (parent, name), |state| state.tree.rmdir(parent, name, self.now()))
    }

    pub(super) fn rename(
        self,
        request: &FileRequest,
        from: (Ino, &[u8]),
        to: (Ino, &[u8]),
        mode: RenameMode,
    ) -> Verdict {
        self.order_data(from, to)?;
        let (removed, recalls) = self.undelegated(&[from, to], |state| {
            let moved = state.tree.lookup(from.0, from.1)?;
            owners::check(&state.tree, request)?;
            let removed = state.tree.rename(from, to, mode, self.now())?;
            let mut recalls = self.changed_dir(state, from.0, from.1);
            recalls.extend(self.changed_dir(state, to.0, to.1));
            let now_ms = self.authority.now_ms();
            state.holders.carried_name(from, to, self.from, now_ms);
            if mode == RenameMode::Exchange {
                state.holders.carried_name(to, from, self.from, now_ms);
            }
            let exchanged = match mode {
                RenameMode::Exchange => state.tree.lookup(from.0, from.1).ok(),
                _ => None,
            };
            for (ino, parent) in [Some(moved), exchanged].into_iter().flatten().zip([from.0, to.0])
            {
                let is_known = state.holders.is_known_elsewhere(ino, self.from);
                recalls.extend(state.holders.changed_attr(ino, self.from));
                if from.0 != to.0 && state.tree.attr(ino)?.kind == Kind::Directory {
                    if is_known {
                        state.former_parents.insert(parent, now_ms);
                    }
                    // It has another `..` now.
                    recalls.extend(state.holders.changed_listing(ino));
                }
            }
            if let Some(removed) = removed {
                recalls.extend(self.unnamed(state, removed));
            }
            Ok((removed, recalls))
        })?;
        self.bury(removed);
        Ok(Outcome::of(FileReply::Done).recalling(recalls))
    }

    /// Has the data of a file get to the disk before the word that it has replaced another one.
    fn order_data(self, from: (Ino, &[u8]), to: (Ino, &[u8])) -> Result<(), Fail> {
        let Some(journal) = &self.authority.journal else { return Ok(()) };
        let successor = self.unnumbered().with_state(|State { tree, .. }| {
            match tree.lookup(from.0, from.1).and_then(|ino| tree.lookup(to.0, to.1).map(|_| ino)) {
                Err(Need::Refused(_)) => Ok(None),
                found => found.map(Some),
            }
        })?;
        if let Some(late) = successor.filter(|ino| !journal.try_note_successor(*ino)) {
            self.may_take_long()?;
            self.authority.objects.flush(&[late]);
        }
        Ok(())
    }

    /// Makes an inode, if the name is free.
    pub(super) fn new_inode(self, request: &FileRequest, payload: &[u8]) -> Result<Made, Fail> {
        let (parent, name, new) = New::asked(request, payload)?;
        self.with_state(|state| {
            let (new, now) = (new.clone(), self.now());
            let attr = match self.told {
                None => state.tree.create(parent, name, new, now)?,
                Some((ino, _)) if state.grants.may_number(self.from, ino) => {
                    state.tree.create_as(ino, parent, name, new, now)?
                }
                Some(_) => return Err(Errno::EINVAL.into()),
            };
            let recalls = self.changed_dir(state, parent, name);
            Ok(Made { attr, lease: self.lease(state, attr.ino, Some((parent, name))), recalls })
        })
    }

    /// Puts the size and the times of the data, where they are an object, in place of the tree's.
    pub(super) fn present(self, mut attr: Attr) -> Result<Attr, Fail> {
        let ino = attr.ino;
        if attr.kind != Kind::File || self.authority.state().tree.content(ino)?.0 == Content::Lower
        {
            return Ok(attr);
        }
        let stat = match self.body(ino) {
            Err(Fail::Errno(Errno::ESTALE)) => self.authority.objects.stat(ino),
            body => body?.stat(self.authority.stores()),
        };
        match stat {
            Some(stat) => overlay(&mut attr, &stat),
            None if self.authority.objects.is_unreadable(ino) => return Err(Errno::EIO.into()),
            // It may have been removed just now.
            None => attr = self.authority.state().tree.last_attr(ino).map_or(attr, |last| *last),
        }
        Ok(attr)
    }

    pub(super) fn make(self, request: &FileRequest, payload: &[u8]) -> Verdict {
        let made = self.new_inode(request, payload)?;
        Ok(Outcome::of(FileReply::Entry(made.attr, made.lease)).recalling(made.recalls))
    }

    /// Runs a verb that takes names from their files, unless one of those is a directory which another node has to itself, and may have filled. The
    /// asker has looked its name up, but perhaps before it was made.
    fn undelegated<T>(
        self,
        names: &[(Ino, &[u8])],
        mut verb: impl FnMut(&mut State) -> Result<T, Need>,
    ) -> Result<T, Fail> {
        let mut delegated = None;
        let done = self.with_state(|state| {
            delegated = names.iter().find_map(|&(dir, name)| {
                let ino = state.tree.lookup(dir, name).ok()?;
                state.grants.against(self.from, ino).map(Fail::Delegated)
            });
            if delegated.is_some() { Err(Errno::EBUSY.into()) } else { verb(state) }
        });
        delegated.map_or(done, Err)
    }

    fn removing(
        self,
        request: &FileRequest,
        (parent, name): (Ino, &[u8]),
        mut verb: impl FnMut(&mut State) -> Result<Removed, Need>,
    ) -> Verdict {
        let (removed, recalls) = self.undelegated(&[(parent, name)], |state| {
            owners::check(&state.tree, request)?;
            let removed = verb(state)?;
            let mut recalls = self.changed_dir(state, parent, name);
            recalls.extend(self.unnamed(state, removed));
            Ok((removed, recalls))
        })?;
        self.bury(Some(removed));
        Ok(Outcome::of(FileReply::Done).recalling(recalls).displacing(removed.ino))
    }

    /// Recalls what is known of an inode that lost a name; if it lost its last, those who keep it open
    /// for nobody let it go.
    fn unnamed(self, state: &mut State, removed: Removed) -> Vec<(NodeId, Recall)> {
        let mut recalls = state.holders.changed_attr(removed.ino, self.from);
        if !removed.gone {
            recalls.extend(state.holders.lost_name(removed.ino));
        }
        recalls
    }

    fn bury(self, removed: Option<Removed>) {
        if let Some(Removed { ino, gone: true }) = removed {
            self.authority.discard(ino);
        }
    }
}
