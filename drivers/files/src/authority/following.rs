//! How the tree learns what the lower has, and what the host changes there. To the nodes that is one more of them, which caches nothing.

use super::{Ask, Authority, Fail, State};
use crate::{
    following::{Deed, Followed},
    host::now,
    lookout::Suspect,
    lower,
};
use dunix_ids::{Ino, NodeId};
use dunix_volume::{
    Grant, Need,
    tree::{Drift, LowerFile, Removed},
};
use dunix_wire::files::{Attr, Errno, Kind, Name, Recall};
use rustix::fs::inotify::ReadFlags;
use std::{collections::BTreeSet, fs::File};

/// No node has this number.
pub(crate) const HOST: NodeId = NodeId(0);

pub(super) type Recalls = Vec<(NodeId, Recall)>;

/// What is yet to be held against the lower, the next last; each says whether all below it has been.
pub(super) type Suspects = Vec<(Suspect, bool)>;

impl Authority {
    /// Tells the tree what it needs of the lower.
    pub(super) fn fetch(&self, need: Need) -> Result<(), Errno> {
        match need {
            Need::List(dir, path) => self
                .lookout
                .learning(|| self.take_over(dir, &path), || Some(Suspect::Directory(dir))),
            Need::Stat(ino, path) => {
                let learn =
                    || self.lower.stat(&path).map(|stat| self.state().tree.statted(ino, stat));
                let suspect = |(dir, name)| Suspect::Entry { dir, name, events: 0 };
                self.lookout.learning(learn, || self.state().tree.first_entry(ino).map(suspect))
            }
            Need::Refused(errno) => Err(errno),
        }
    }

    fn take_over(&self, dir: Ino, path: &[u8]) -> Result<(), Errno> {
        self.watch(dir, path);
        let entries = self.lower.list(path)?;
        // The host may have removed a file that was listed long ago, and given its number to one of these.
        for entry in &entries {
            let Some(first) = self.state().tree.first_name(entry) else { continue };
            if !self.lower.are_one((path, &entry.name[..]), &first) {
                self.state().tree.forget_first_name(entry);
            }
        }
        self.state().tree.listed(dir, entries);
        Ok(())
    }

    /// [`Serve::follow`](super::Serve::follow).
    pub(super) fn follow_lower(&self, suspects: &mut Suspects) -> Followed {
        if suspects.is_empty() {
            suspects.extend(self.lookout.take().into_iter().map(|suspect| (suspect, false)));
        }
        let mut followed = Followed::default();
        while let Some((suspect, is_ripe)) = suspects.pop() {
            if !is_ripe {
                let below = self.below(&suspect).unwrap_or_default();
                suspects.push((suspect, true));
                suspects.extend(below.into_iter().map(|suspect| (suspect, false)));
            } else if let Suspect::Entry { dir, name, events } = &suspect {
                let events = ReadFlags::from_bits_retain(*events);
                if let Err(grant) = self.follow_entry((*dir, name), events, &mut followed) {
                    suspects.push((suspect, true));
                    return Followed { grant: Some(grant), ..followed };
                }
            }
        }
        followed
    }

    /// Watches a directory of the lower; says whether that very one was watched before.
    fn watch(&self, dir: Ino, path: &[u8]) -> bool {
        self.lookout.watch(dir, self.lower.open_directory(path).ok().as_ref())
    }

    fn below(&self, suspect: &Suspect) -> Option<Vec<Suspect>> {
        match *suspect {
            Suspect::Everything => {
                Some(self.state().tree.all_taken().map(Suspect::Directory).collect())
            }
            Suspect::Directory(dir) => {
                let path = self.state().tree.taken_from(dir)?;
                self.watch(dir, &path);
                let mut names: BTreeSet<_> = self.state().tree.followed_names(dir).collect();
                names.extend(self.lower.list(&path).ok()?.into_iter().map(|entry| entry.name));
                Some(
                    names.into_iter().map(|name| Suspect::Entry { dir, name, events: 0 }).collect(),
                )
            }
            Suspect::Entry { dir, ref name, .. } => {
                let below = self.state().tree.followed(dir, name)?;
                let path = self.state().tree.taken_from(below)?;
                (!self.watch(below, &path)).then(|| vec![Suspect::Directory(below)])
            }
        }
    }

    fn follow_entry(
        &self,
        (dir, name): (Ino, &[u8]),
        events: ReadFlags,
        Followed { recalls, deeds, .. }: &mut Followed,
    ) -> Result<(), Grant> {
        let path = self.state().tree.taken_from(dir);
        let Some(Ok(found)) = path.map(|path| self.lower.find(&path, name)) else { return Ok(()) };
        let found = found.map(|found| LowerFile { is_touched: !events.is_empty(), ..found });
        let mut deed = Deed { at: (dir, Name(name.to_vec())), events, displaced: None };
        let mut state = self.state();
        let is_free = |ino| state.grants.against(HOST, ino).map_or(Ok(()), Err);
        match (state.tree.drift(dir, name, found.as_ref()), found) {
            (Some(Drift::Edited(ino)), Some(found)) => {
                is_free(ino)?;
                recalls.extend(state.follow_edit(ino, found.stat.attr));
                if events.is_empty() {
                    deed.events = ReadFlags::MODIFY;
                }
            }
            (Some(Drift::Displaced(old)), found) => {
                old.into_iter().chain([dir]).try_for_each(is_free)?;
                let is_file =
                    |ino: &Ino| state.tree.attr(*ino).is_ok_and(|it| it.kind == Kind::File);
                deed.displaced = old.filter(is_file);
                // Its events may be lost, or yet to come.
                match found {
                    Some(_) => deed.events |= ReadFlags::CREATE,
                    None => deed.events = ReadFlags::DELETE | (events & ReadFlags::ISDIR),
                }
                let removed = state.tree.follow_name((dir, name), found, now());
                self.record(&mut state, None);
                let holders = &mut state.holders;
                recalls.extend(holders.changed_name(dir, name, HOST, self.now_ms()));
                recalls.extend(
                    old.into_iter().chain([dir]).flat_map(|ino| holders.changed_attr(ino, HOST)),
                );
                recalls.extend(old.into_iter().flat_map(|ino| holders.lost_name(ino)));
                drop(state);
                removed.into_iter().for_each(|removed| self.displaced(removed));
            }
            // Of a file that nobody has looked at there is nothing to forget.
            _ if !events.is_empty() && state.tree.followed(dir, name).is_some() => {}
            _ => return Ok(()),
        }
        deeds.push(deed);
        Ok(())
    }

    /// What has the path of a file now is another one.
    fn displaced(&self, Removed { ino, gone }: Removed) {
        if gone {
            return self.discard(ino);
        }
        let body = self.bodies().get(&ino).cloned();
        let content = self.state().tree.content(ino);
        if let (Some(body), Ok((_, path))) = (body, content) {
            body.moved_to(path);
        }
    }
}

impl State {
    fn follow_edit(&mut self, ino: Ino, now: Attr) -> Recalls {
        self.tree.follow_edit(ino, now);
        self.holders.changed_data(ino, HOST, false).recalls
    }
}

impl Ask<'_> {
    /// A file of the lower that is being opened may have been changed unheard: by another of its names, or another machine. It must not be cut
    /// at its former size.
    pub(super) fn check_size(self, known: &Attr, file: &File) -> Result<Recalls, Fail> {
        let now = lower::shown(&rustix::fs::fstat(file).map_err(crate::host::errno)?, Kind::File);
        if now.size == known.size {
            return Ok(Vec::new());
        }
        self.may_take_long()?;
        let mut state = self.authority.state();
        match state.grants.against(HOST, known.ino) {
            Some(grant) => Err(Fail::Delegated(grant)),
            None => Ok(state.follow_edit(known.ino, now)),
        }
    }
}
