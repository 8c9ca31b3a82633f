//! What other programs of this machine change in the directory, which nodes are to forget.
//!
//! Invariant: a folder is marked before a name in it is told, if it can be.

use super::{Directory, State, Store};
use crate::{
    authority::following::{HOST, Recalls},
    following::{Deed, Followed},
};
use dunix_ids::Ino;
use dunix_linux::fanotify::{self, Change, Handle};
use dunix_wire::files::{Kind, Name};
use std::{
    collections::HashMap,
    os::fd::{AsFd, BorrowedFd},
};

/// The most folders that are marked: the kernel keeps each in memory.
const MARKS_MAX: usize = 1 << 16;
/// Enough reads for all events that the kernel keeps.
const READS_MAX: usize = 256;
/// File systems that no other machine changes (statfs(2)): ext4, XFS, Btrfs, tmpfs, F2FS, ZFS, bcachefs.
const LOCAL: [u64; 7] =
    [0xef53, 0x5846_5342, 0x9123_683e, 0x0102_1994, 0xf2f5_2010, 0x2fc1_2fc1, 0xca45_1a4e];

/// The folders that were used, and what events call those that could be marked.
#[derive(Default)]
pub(super) struct Marks {
    handles: HashMap<Ino, Option<Handle>>,
    folders: HashMap<Handle, Ino>,
    has_warned: bool,
    /// Whether the file system is one of [`LOCAL`].
    is_local: bool,
    /// How many changes of names were heard of.
    heard: u64,
    /// How many changes others have made, of any kind.
    pub(super) changes: u64,
}

impl Marks {
    pub(super) fn below(root: Option<BorrowedFd<'_>>) -> Marks {
        let sizes = root.and_then(|root| rustix::fs::fstatfs(root).ok());
        let is_local = sizes.is_some_and(|sizes| LOCAL.contains(&sizes.f_type.cast_unsigned()));
        Marks { is_local, ..Marks::default() }
    }

    /// A count that rises when a change of a folder's names is heard of; `None`: not each one is.
    pub(super) fn heard(&self, dir: Ino) -> Option<u64> {
        (self.is_local && self.handles.get(&dir)?.is_some()).then_some(self.heard)
    }

    pub(super) fn forget(&mut self, dir: Ino) {
        self.handles.remove(&dir).flatten().and_then(|handle| self.folders.remove(&handle));
    }
}

impl<S: Store> Directory<S> {
    /// Hears of a folder from now on.
    pub(super) fn mark(&self, dir: Ino, file: &S::File) {
        let Some((news, folder)) = self.news.as_ref().zip(S::descriptor(file)) else { return };
        let has_room = match &self.state().marks {
            marks if marks.handles.contains_key(&dir) => return,
            marks => marks.folders.len() < MARKS_MAX,
        };
        // Its path may lead to another one by now; and who watches a file asks for its entries.
        let known = self.state().places.file(dir);
        if known != self.store.identity(file) || !matches!(known, Ok((_, Kind::Directory))) {
            return;
        }
        let marked = if has_room {
            fanotify::mark(news.events.as_fd(), folder)
        } else {
            Err(rustix::io::Errno::NOSPC)
        };
        let marks = &mut self.state().marks;
        if let Err(error) = marked
            && !std::mem::replace(&mut marks.has_warned, true)
        {
            tracing::warn!(%error, "not all that others change in a volume's directory will show");
        }
        marks.folders.extend(marked.clone().map(|handle| (handle, dir)));
        marks.handles.insert(dir, marked.ok());
    }

    /// Takes in the changes so far.
    pub(super) fn hear_outsiders(&self) -> Followed {
        let read = |_| fanotify::read(self.news.as_ref()?.events.as_fd()).ok();
        let changes = (0..READS_MAX).map_while(read).flatten();
        let changes = changes.skip_while(|change| matches!(change, Change::Renamed(..)));
        let mut deeds = Vec::new();
        let recalls =
            changes.filter_map(|it| self.recalls_for(&it, &mut deeds)).flatten().collect();
        Followed { recalls, deeds, grant: None }
    }

    fn recalls_for(&self, change: &Change, deeds: &mut Vec<Deed>) -> Option<Recalls> {
        let mut state = self.state();
        state.marks.changes += u64::from(!matches!(change, Change::Renamed(..)));
        state.marks.heard += u64::from(!matches!(change, Change::File(..) | Change::Renamed(..)));
        let (handle, name) = match change {
            Change::Name(handle, name, _)
            | Change::File(handle, name, _)
            | Change::Renamed(handle, name) => (handle, name),
            Change::Removed(handle) => {
                // The next one that is made may get its number.
                let dir = *state.marks.folders.get(handle)?;
                state.marks.forget(dir);
                return Some(state.holders.changed_wholly(dir, HOST));
            }
            Change::Unknown => {
                // Numbers may be of other folders now.
                state.marks.handles.clear();
                let all: Vec<Ino> = state.places.all().collect();
                return Some(
                    all.into_iter()
                        .flat_map(|ino| state.holders.changed_wholly(ino, HOST))
                        .collect(),
                );
            }
        };
        let (dir, mut recalls) = (*state.marks.folders.get(handle)?, Vec::new());
        let former = state.places.named(dir, name);
        if matches!(change, Change::Name(..)) {
            // Kernels keep a link's target for good, and the host may give its number to the next one.
            let is_link = |ino: &Ino| matches!(state.places.file(*ino), Ok((_, Kind::Symlink)));
            former.filter(is_link).into_iter().for_each(|link| state.places.gone(link));
            recalls = state.holders.changed_name(dir, name, HOST, self.now_ms());
            recalls.extend(state.holders.changed_attr(dir, HOST));
            recalls.extend(state.holders.changed_listing(dir));
        }
        drop(state);
        let found = self.known_as(dir, name);
        if matches!(change, Change::Name(..)) {
            recalls.extend(found.into_iter().chain(former).flat_map(|ino| self.state().moved(ino)));
        }
        let (State { holders, places, .. }, former) =
            (&mut *self.state(), former.filter(|_| former != found));
        if let Change::Name(.., events) | Change::File(.., events) = *change
            && name != b"."
        {
            let displaced = former.filter(|ino| matches!(places.file(*ino), Ok((_, Kind::File))));
            deeds.push(Deed { at: (dir, Name(name.clone())), events, displaced });
        }
        for ino in found.into_iter().chain(former) {
            recalls.extend(holders.changed_data(ino, HOST, false).recalls);
        }
        recalls.extend(former.into_iter().flat_map(|ino| holders.lost_name(ino)));
        Some(recalls)
    }

    /// What a name leads to, if nodes know that; it may have been renamed, and is found there from now on.
    fn known_as(&self, dir: Ino, name: &[u8]) -> Option<Ino> {
        if name == b"." {
            return Some(dir);
        }
        let _names = self.using_names();
        let file = self.store.child(&self.folder(dir).ok()?, name).ok()?;
        let (id, kind) = self.store.identity(&file).ok()?;
        let mut state = self.state();
        state.places.ino_of(id)?;
        state.saw(id, kind, (dir, name)).ok()
    }
}
