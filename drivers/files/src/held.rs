//! What the kernel of this node may keep, and what it has under way: the node's own record of it.
//!
//! The authority recalls by it; it is also needed when the authority is lost, and to answer what is
//! known here. Invariant: nothing is lent beyond [`LEASED_MAX`] and [`NAMES_MAX`]; whoever finds the
//! record [full](Held::is_full) has everything forgotten.

use crate::{
    mount::{Folders, Leased, Listings, Passages, Rights},
    opens::Opens,
    sightings::Sightings,
    sizes::Sizes,
};
use dunix_ids::Ino;
use dunix_volume::failures::is_refusal;
use dunix_wire::files::{
    Attr, FileAnswer, FileReply, FileRequest, Kind, Lease, Name, NamePart, OpenMode, Recall,
    RenameMode, Time,
};
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    time::Instant,
};

/// What the kernel got, for the case that the authority forgets about it.
#[derive(Default)]
pub(crate) struct Held {
    pub(crate) opens: Opens,
    /// What it has promised to programs.
    pub(crate) file_leases: Leased,
    /// Inodes of which it may keep attributes or pages.
    pub(crate) leased: HashMap<Ino, Lent>,
    /// When those were lent that are being recalled, for a recall that overtakes another.
    recalling: HashMap<Ino, Instant>,
    /// How many answers have named each inode that the kernel has not given back (`FUSE_FORGET`).
    named: HashMap<Ino, u64>,
    pub(crate) sizes: Sizes,
    pub(crate) sightings: Sightings,
    /// Files that were mapped for writing, some of which are open still.
    mapped: HashSet<Ino>,
    /// The file whose dates the [reporter](crate::reporter) is setting, and its thread: the answer would undo an end that is told meanwhile.
    pub(crate) dating: Option<(Ino, u32)>,
    /// Files of which it has just filled pages that another node may store to.
    pub(crate) fleeting: HashSet<Ino>,
    /// Directories whose listing it may keep.
    pub(crate) listed: HashSet<Ino>,
    pub(crate) listings: Listings,
    pub(crate) rights: Rights,
    /// Names that it may keep, by directory.
    pub(crate) names: HashMap<Ino, Names>,
    pub(crate) names_count: usize,
    folders: Folders,
    pub(crate) passages: Passages,
    /// Directories whose names this node is changing: its kernel has them locked.
    pub(crate) changing: HashMap<Ino, u32>,
    pub(crate) changes: OwnChanges,
}

/// When this node began or ended changes: nobody recalls what it knows of their inodes.
pub(crate) struct OwnChanges {
    count: u64,
    /// The count after the last one of each inode, and of those that share its slot.
    of_inodes: Box<[u64; 1 << u8::BITS]>,
    /// The same of names that were taken from directories, and from any: a request does not say whose they were.
    of_names: Box<[u64; 1 << u8::BITS]>,
    of_any_name: u64,
    /// The count from which on names that were asked for are believed.
    names_from: u64,
}

/// Whose attributes a request may change.
#[derive(Clone, Copy)]
pub(crate) struct Changed {
    inodes: [Ino; 2],
    /// Also those of something in these.
    takes_name: bool,
}

impl Changed {
    pub(crate) fn by(request: &FileRequest) -> Option<Changed> {
        let inodes = match request {
            FileRequest::CopyRange { to, .. } => [*to; 2],
            _ => [request.inodes().next()?, request.inodes().last()?],
        };
        changes(request).then_some(Changed { inodes, takes_name: request.takes_name() })
    }

    /// Without what it takes a name from, which only its answer tells.
    pub(crate) fn named(self) -> Changed {
        Changed { takes_name: false, ..self }
    }
}

impl OwnChanges {
    /// Counts one, if there is one. Returns how many there were.
    pub(crate) fn count(&mut self, changed: Option<Changed>) -> u64 {
        let Some(Changed { inodes, takes_name }) = changed else { return self.count };
        self.count += 1;
        for slot in inodes.map(slot) {
            self.of_inodes[slot] = self.count;
            if takes_name {
                (self.of_names[slot], self.of_any_name) = (self.count, self.count);
            }
        }
        self.count
    }

    /// No name that was asked for so far is believed here.
    pub(crate) fn doubt_names(&mut self) {
        self.count += 1;
        self.names_from = self.count;
    }

    /// The count after the last one that may have been of an inode, whose only name may be known to be in `folder`.
    fn last_of(&self, ino: Ino, folder: Option<Ino>) -> u64 {
        self.of_inodes[slot(ino)]
            .max(folder.map_or(self.of_any_name, |dir| self.of_names[slot(dir)]))
    }
}

impl Default for OwnChanges {
    fn default() -> OwnChanges {
        OwnChanges {
            count: 0,
            of_inodes: Box::new([0; _]),
            of_names: Box::new([0; _]),
            of_any_name: 0,
            names_from: 0,
        }
    }
}

fn slot(ino: Ino) -> usize {
    ino.0.to_le_bytes()[0].into()
}

/// By part and name: when the kernel got it.
pub(crate) type Names = BTreeMap<(NamePart, Vec<u8>), Instant>;

/// Names of a directory, and when the kernel got the last of them.
pub(crate) type Kept = (Vec<Vec<u8>>, Option<Instant>);

/// What the kernel was last told of an inode.
#[derive(Clone, Copy)]
pub(crate) struct Lent {
    pub(crate) at: Instant,
    /// It has no extended attributes, and those need not be asked for.
    pub(crate) bare: bool,
    /// Its attributes, and after how many changes of this node's own they were asked for.
    pub(crate) attr: Option<(Attr, u64)>,
    /// It is a [passage](Passages): times, size and links may be others by now.
    is_passed: bool,
    /// Where its only name was then.
    folder: Option<Ino>,
}

impl Lent {
    fn without_attr(at: Instant, bare: bool) -> Lent {
        Lent { at, bare, attr: None, is_passed: false, folder: None }
    }
}

/// A request, as far as it decides what is noted of its answer.
pub(crate) struct Noted {
    /// What is opened by it, if it opens; of a create, the inode comes with the answer.
    pub(crate) opening: Option<(Option<Ino>, OpenMode)>,
    /// The name that it looks up or makes.
    pub(crate) naming: Option<(Ino, Name)>,
    /// The count of [`Held::changes`] when it was asked, or if it changes something, when it was answered.
    pub(crate) changes: u64,
    /// It has asked for rights alone.
    pub(crate) passes: bool,
    /// Something was recalled while the answer was on its way.
    pub(crate) recalled: bool,
}

/// Of no more inodes than these anything is cached.
const LEASED_MAX: usize = 1 << 21;
/// No more names than these are cached.
const NAMES_MAX: usize = 1 << 21;
/// With so many mapped files those are looked for that have been closed.
const MAPPED_MAX: usize = 1 << 12;

impl Held {
    /// Notes that a recall takes a file's pages, unless the kernel is not to hear of it: that would ignore the sizes in answers under way.
    pub(crate) fn try_drop_pages(&mut self, ino: Ino, recall: Recall) -> bool {
        self.fleeting.remove(&ino) || recall != Recall::Fleeting(ino)
    }

    /// What recalls are about to take from the kernel is not known here any more.
    pub(crate) fn begin_recall(&mut self, recalls: &[Recall]) {
        for recall in recalls {
            match *recall {
                Recall::End(ino, _) | Recall::Pages(ino) | Recall::Attr(ino) => {
                    let lent = self.leased.get_mut(&ino).and_then(|lent| lent.attr.take());
                    if lent.is_some_and(|(attr, _)| attr.kind == Kind::Directory) {
                        self.passages.note_recall(ino);
                    }
                }
                Recall::Names(dir, part) => self.folders.forget(dir, Some(part)),
                Recall::AllNames(dir) => self.folders.forget(dir, None),
                Recall::Fleeting(_) | Recall::Listing(_) | Recall::Delegation(_) => {}
            }
        }
    }

    /// An inode is being recalled. Returns when it was lent.
    pub(crate) fn note_recall(&mut self, ino: Ino) -> Option<Instant> {
        self.rights.note_recall(ino);
        self.recalling.extend(self.leased.remove(&ino).map(|lent| (ino, lent.at)));
        self.sizes.set_recalled(ino, Some(Instant::now()));
        self.recalling.get(&ino).copied()
    }

    /// Whether a recall may have to wait for the kernel to make its inode: not once that is evicted, or another recall has ended.
    pub(crate) fn is_recalling(&self, ino: Ino) -> bool {
        self.recalling.contains_key(&ino)
    }

    /// The recall of what was lent then has ended.
    pub(crate) fn end_recall(&mut self, ino: Ino, lent_at: Option<Instant>) {
        if self.recalling.get(&ino).copied() == lent_at {
            self.recalling.remove(&ino);
        }
    }

    /// Whether no more can be lent.
    pub(crate) fn is_full(&self) -> bool {
        self.leased.len().max(self.listed.len()) >= LEASED_MAX || self.names_count >= NAMES_MAX
    }

    pub(crate) fn sweep_sightings(&mut self) {
        self.sightings.sweep(|ino| self.named.contains_key(&ino));
    }

    /// A file is about to be mapped for writing.
    pub(crate) fn note_mapped(&mut self, ino: Ino) {
        if self.mapped.len() >= MAPPED_MAX {
            self.mapped = self.mapped().into_iter().collect();
        }
        self.mapped.insert(ino);
    }

    /// The files that may be mapped for writing.
    pub(crate) fn mapped(&self) -> Vec<Ino> {
        let open = self.opens.list().into_iter().map(|open| open.ino);
        open.filter(|ino| self.mapped.contains(ino)).collect()
    }

    /// This node has done that to a name.
    pub(crate) fn note_leaving(&mut self, leaving: &Leaving) {
        match leaving {
            Leaving::Removed(dir, name) => {
                let key = (NamePart::of(&name.0), name.0.clone());
                let known = self.names.get_mut(dir).and_then(|names| names.remove(&key));
                self.names_count -= usize::from(known.is_some());
            }
            Leaving::Exchanged(dir, name) => self.add_name(*dir, name.clone(), Instant::now()),
        }
    }

    /// The names of a part of a directory; of `None`, those of all parts.
    pub(crate) fn kept_names(&self, dir: Ino, part: Option<NamePart>) -> Kept {
        let Some(names) = self.names.get(&dir) else { return (Vec::new(), None) };
        let first = (part.unwrap_or(NamePart(0)), Vec::<u8>::new());
        let meant =
            names.range(first..).take_while(|(key, _)| part.is_none_or(|part| part == key.0));
        (meant.clone().map(|(key, _)| key.1.clone()).collect(), meant.map(|(_, at)| *at).max())
    }

    /// Takes names out of the record, but for those that the kernel has got again since.
    pub(crate) fn remove_names(&mut self, dir: Ino, (kept, last): Kept) {
        let Some(names) = self.names.get_mut(&dir) else { return };
        for key in kept.into_iter().map(|name| (NamePart::of(&name), name)) {
            if names.get(&key).is_some_and(|at| Some(*at) <= last) {
                names.remove(&key);
                self.names_count -= 1;
            }
        }
        if names.is_empty() {
            self.names.remove(&dir);
        }
    }

    /// The attributes of an inode, if they are lent and this node has not changed them since.
    pub(crate) fn attr(&self, ino: Ino) -> Option<Attr> {
        let lent = self.leased.get(&ino).filter(|lent| !lent.is_passed)?;
        let (attr, changes) = lent.attr?;
        (self.changes.last_of(ino, lent.folder) <= changes).then_some(attr)
    }

    /// Those of the folder that a name leads to, if that is lent, too, and this node has not changed its directory since.
    pub(crate) fn folder(&self, dir: Ino, name: &Name) -> Option<Attr> {
        let (folder, changes) = self.folders.get(dir, name)?;
        let last = self.changes.of_inodes[slot(dir)].max(self.changes.names_from);
        self.attr(folder).filter(|_| last <= changes)
    }

    /// The time of change that is lent of an inode. This node may have changed it since; others, too, if it is a passage that is not listed.
    pub(crate) fn date(&self, ino: Ino) -> Option<Time> {
        Some(self.leased.get(&ino)?.attr?.0.mtime)
    }

    /// Counts the end of a change that has `begun` at that count, and keeps those of its attributes that nothing has overtaken. Returns the count.
    pub(crate) fn note_change(
        &mut self,
        changed: Changed,
        begun: u64,
        answer: &FileAnswer,
        recalled: bool,
    ) -> u64 {
        let holds = |attr: &&Attr| !recalled && self.changes.last_of(attr.ino, None) <= begun;
        let after: Vec<&Attr> = answer.after.iter().filter(holds).collect();
        for &ino in answer.displaced.iter().flatten() {
            self.changes.count(Some(Changed { inodes: [ino; 2], takes_name: false }));
        }
        let changed = if answer.displaced.is_some() { changed.named() } else { changed };
        let count = self.changes.count(Some(changed));
        for attr in after {
            self.renew(attr, count);
        }
        count
    }

    /// Puts attributes that show so many of this node's changes in the place of some that are out of date.
    pub(crate) fn renew(&mut self, attr: &Attr, changes: u64) {
        if self.attr(attr.ino).is_none()
            && let Some(lent) = self.leased.get_mut(&attr.ino)
        {
            (lent.attr, lent.folder) = (Some((*attr, changes)), None);
        }
    }

    /// Notes what the kernel is about to get; of what cannot be noted, the lease is taken.
    pub(crate) fn note(&mut self, reply: &mut FileReply, request: Noted) {
        let Noted { opening, naming, changes, passes, recalled } = request;
        let (at, folder) = (Instant::now(), naming.as_ref().map(|(dir, _)| *dir));
        self.note_name(reply, naming, changes, at);
        if let FileReply::Entry(attr, _) | FileReply::Created { attr, .. } = reply {
            self.note_named(attr.ino);
            self.rights.note(attr, false);
        }
        if let FileReply::Entry(attr, _)
        | FileReply::Attr(attr, _)
        | FileReply::Created { attr, .. } = reply
        {
            self.sizes.note_answer(attr.ino, attr.size, at);
        }
        let full = self.leased.len() >= LEASED_MAX;
        match (&*reply, opening) {
            (FileReply::Entry(_, lease) | FileReply::Attr(_, lease), _) if lease.attr && full => {
                take_leases(reply);
            }
            (FileReply::Entry(attr, lease) | FileReply::Attr(attr, lease), _) if lease.attr => {
                let folder = folder.filter(|_| attr.nlink == 1 || attr.kind == Kind::Directory);
                if passes {
                    self.passages.note_answer(attr.ino, attr.ctime);
                }
                let (bare, lent) = (!attr.xattrs, Some((*attr, changes)));
                self.leased
                    .insert(attr.ino, Lent { at, bare, attr: lent, is_passed: passes, folder });
            }
            (&FileReply::Opened { handle, cached }, Some((Some(ino), open))) => {
                self.leased.entry(ino).or_insert(Lent::without_attr(at, false));
                self.opens.add(handle, ino, open, cached && !recalled);
            }
            (&FileReply::Created { ref attr, handle, lease, cached }, Some((_, open))) => {
                let bare = lease.attr && !attr.xattrs;
                self.leased.insert(attr.ino, Lent::without_attr(at, bare));
                self.opens.add(handle, attr.ino, open, cached && !recalled);
            }
            _ => {}
        }
    }
}

impl Held {
    /// One more answer names an inode.
    pub(crate) fn note_named(&mut self, ino: Ino) {
        *self.named.entry(ino).or_default() += 1;
    }

    /// The kernel has dropped an inode that so many answers had named, and all names below it. A later answer may have named it again.
    pub(crate) fn note_evicted(&mut self, ino: Ino, answers: u64) {
        if let Some(named) = self.named.get_mut(&ino).filter(|named| **named > answers) {
            *named -= answers;
            return;
        }
        self.named.remove(&ino);
        self.recalling.remove(&ino);
        self.sizes.forget(ino);
        self.sightings.note_evicted(ino);
        self.leased.remove(&ino);
        self.listed.remove(&ino);
        self.listings.forget(ino);
        self.rights.forget(ino);
        self.passages.forget(ino);
        self.names_count -= self.names.remove(&ino).map_or(0, |names| names.len());
    }

    fn note_name(
        &mut self,
        reply: &mut FileReply,
        naming: Option<(Ino, Name)>,
        changes: u64,
        at: Instant,
    ) {
        let Some((dir, name)) = naming else { return };
        let lease = match reply {
            FileReply::Entry(_, lease) | FileReply::Created { lease, .. } => &mut lease.entry,
            FileReply::Absent { lease } => lease,
            // A rename: the kernel takes along what it keeps of the name.
            FileReply::Done => return self.add_name(dir, name, at),
            _ => return,
        };
        if self.names_count >= NAMES_MAX {
            *lease = false;
        }
        if !*lease {
            return;
        }
        if let FileReply::Entry(Attr { ino, kind: Kind::Directory, .. }, _) = *reply {
            self.folders.note((dir, name.clone()), ino, changes);
        }
        self.add_name(dir, name, at);
    }

    fn add_name(&mut self, dir: Ino, name: Name, at: Instant) {
        let known = self.names.entry(dir).or_default().insert((NamePart::of(&name.0), name.0), at);
        self.names_count += usize::from(known.is_none());
    }
}

/// Whether a request may change any inode's attributes.
pub(crate) fn changes(request: &FileRequest) -> bool {
    !matches!(
        request,
        FileRequest::Lookup { .. }
            | FileRequest::Getattr { .. }
            | FileRequest::Rights { .. }
            | FileRequest::Readlink { .. }
            | FileRequest::Open { open: OpenMode { truncate: false, .. }, .. }
            | FileRequest::Read { .. }
            | FileRequest::Fsync { .. }
            | FileRequest::Lseek { .. }
            | FileRequest::Readdir { .. }
            | FileRequest::Statfs
            | FileRequest::Syncfs
            | FileRequest::Map { .. }
            | FileRequest::Watch { .. }
            | FileRequest::Lease { .. }
            | FileRequest::Getxattr { .. }
            | FileRequest::Listxattr { .. }
    )
}

/// Whether a request has [failed](dunix_volume::failures), and may have changed something all the same.
pub(crate) fn may_be_half_done(request: &FileRequest, answer: &FileAnswer) -> bool {
    matches!(answer.result, Err(errno) if !is_refusal(errno)) && changes(request)
}

/// Returns the name that the kernel may keep after a request.
pub(crate) fn name_of(request: &FileRequest) -> Option<(Ino, Name)> {
    match request {
        FileRequest::Create { name, .. } if name.0.is_empty() => None,
        FileRequest::Lookup { parent, name }
        | FileRequest::Mknod { parent, name, .. }
        | FileRequest::Mkdir { parent, name, .. }
        | FileRequest::Symlink { parent, name, .. }
        | FileRequest::Link { parent, name, .. }
        | FileRequest::Create { parent, name, .. } => Some((*parent, name.clone())),
        FileRequest::Rename { new_parent, new_name, .. } => Some((*new_parent, new_name.clone())),
        _ => None,
    }
}

/// What a request does to a name beside the [one that it leads to](name_of).
pub(crate) enum Leaving {
    Removed(Ino, Name),
    /// The kernel keeps of it what it has kept of that other one.
    Exchanged(Ino, Name),
}

impl Leaving {
    pub(crate) fn of(request: &FileRequest) -> Option<Leaving> {
        match request {
            FileRequest::Rename { parent, name, mode: RenameMode::Exchange, .. } => {
                Some(Leaving::Exchanged(*parent, name.clone()))
            }
            FileRequest::Unlink { parent, name, .. }
            | FileRequest::Rmdir { parent, name, .. }
            | FileRequest::Rename { parent, name, .. } => {
                Some(Leaving::Removed(*parent, name.clone()))
            }
            _ => None,
        }
    }
}

pub(crate) fn take_leases(reply: &mut FileReply) {
    match reply {
        FileReply::Entry(_, lease)
        | FileReply::Attr(_, lease)
        | FileReply::Created { lease, .. } => *lease = Lease::default(),
        FileReply::Absent { lease } | FileReply::Entries { lease, .. } => *lease = false,
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fleeting_pages_are_dropped_only_while_there_are_some() {
        let (mut held, ino) = (Held::default(), Ino(9));
        for first in [Recall::Fleeting(ino), Recall::Pages(ino)] {
            held.fleeting.insert(ino);
            let recalls = [first, Recall::Fleeting(ino), Recall::Pages(ino)];
            assert_eq!(recalls.map(|recall| held.try_drop_pages(ino, recall)), [true, false, true]);
        }
    }

    /// A kernel that has had three answers about a file.
    fn with_file() -> (Held, Attr) {
        let (mut held, time) = (Held::default(), Time::default());
        let attr = Attr {
            ino: Ino(9),
            kind: Kind::File,
            mode: 0,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            size: 0,
            blocks: 0,
            atime: time,
            mtime: time,
            ctime: time,
            xattrs: false,
        };
        for _ in 0..3 {
            let mut reply = FileReply::Entry(attr, Lease { attr: true, entry: true });
            held.note(
                &mut reply,
                Noted { opening: None, naming: None, changes: 0, passes: false, recalled: false },
            );
        }
        (held, attr)
    }

    #[test]
    fn a_recall_learns_that_its_inode_is_gone() {
        let (mut held, Attr { ino, .. }) = with_file();
        assert!(held.note_recall(ino).is_some());
        held.note_evicted(ino, 2);
        assert!(held.is_recalling(ino));
        held.note_evicted(ino, 1);
        assert!(!held.is_recalling(ino));
    }

    #[test]
    fn an_inode_is_forgotten_with_the_last_answer_that_named_it() {
        let (mut held, attr) = with_file();
        held.note_evicted(attr.ino, 2);
        assert_eq!(held.attr(attr.ino), Some(attr));
        held.note_evicted(attr.ino, 1);
        assert!(held.leased.is_empty());
    }
}
