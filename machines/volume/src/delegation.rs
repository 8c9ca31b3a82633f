//! Directories that a node has to itself: it has made them or [worked there alone](crate::streaks), and no other node has looked since.
//!
//! ```text
//!  authority: what is there, and numbers ──► node: [`Delegation`] ──[`Change`]s, in order──► authority: the same again
//!                                                     └──recalled, because another node looks: all changes are told first
//! ```
//!
//! Owns: names, attributes and opens in such a directory, by the same [`Tree`] as the authority's, so that both come to the
//! same. Refuses: data; and the attributes of a file that has holes, or whose data the authority was asked to change.
//! Invariants: what changes something is answered here only with a [`Change`] that says so; no such change takes names or pages from another node.

use crate::{
    owners,
    tree::{Need, New, Tree},
};
use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::ops::Range;
use dunix_ids::Ino;
use dunix_wire::files::{
    Attr, Change, DELEGATED_INODES, Errno, FileReply, FileRequest, HandedEntry, Kind, Lease, Name,
    NamePart, OWN_HANDLE, OpenMode, OwnDirectory, SetAttr, SetTime, Time, is_acl,
};

/// An answer of this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Answer {
    /// The answer proper.
    pub result: Result<FileReply, Errno>,
    /// A link's target.
    pub payload: Vec<u8>,
    /// What the authority is to be told, with the payload of the question.
    pub change: Option<Change>,
}

/// Why this node does not answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Referral {
    /// The authority does, when it knows all changes.
    Authority,
    /// As [`Referral::Authority`], and nothing is answered here any more: it concerns more than this directory.
    End,
}

/// What a node knows of a directory that it has to itself.
pub struct Delegation {
    /// The directory above, and the name there.
    place: (Ino, Name),
    root: Ino,
    numbers: Range<u64>,
    tree: Tree,
    /// What was there before, the directory too.
    adopted: BTreeSet<Ino>,
    /// The files that the authority opens and writes.
    shared: BTreeSet<Ino>,
    /// The files whose attributes only the authority knows.
    unknown: BTreeSet<Ino>,
    /// The file that the last question has made one of those, and its size if that write is [made here](Delegation::written).
    write: Option<(Ino, u64)>,
    /// Names that were looked up in vain.
    missed: BTreeSet<(Ino, NamePart)>,
    /// What was opened here.
    handles: BTreeMap<u64, Ino>,
}

/// Why a verb is not done here.
enum Not {
    Possible(Errno),
    Here(Referral),
}

impl From<Need> for Not {
    fn from(need: Need) -> Not {
        match need {
            // It was removed long ago.
            Need::Refused(Errno::ESTALE) => ASK,
            Need::Refused(errno) => Not::Possible(errno),
            // It was not handed over.
            Need::List(..) | Need::Stat(..) => END,
        }
    }
}

impl From<Errno> for Not {
    fn from(errno: Errno) -> Not {
        Need::Refused(errno).into()
    }
}

const ASK: Not = Not::Here(Referral::Authority);
const END: Not = Not::Here(Referral::End);
/// With any of these bits a file may be running somewhere, or lose a privilege when it is cut.
const PROGRAM_BITS: u32 = SET_ID_BITS | 0o111;
const SET_ID_BITS: u32 = 0o6000;
/// With more it begins anew.
const MISSED_MAX: usize = 1 << 13;
const ATTR_LEASED: Lease = Lease { attr: true, entry: false };
const LEASED: Lease = Lease { attr: true, entry: true };
const SECTOR_BYTES: u64 = 512;
/// What stores allocate at a time, as a rule.
const BLOCK_BYTES: u64 = 4096;

impl Delegation {
    /// Begins with a directory that was just made. Inodes get numbers from `first` on.
    #[must_use]
    pub fn new(place: (Ino, Name), attr: Attr, first: Ino) -> Delegation {
        let tree = Tree::of_directory(attr, place.0, first);
        Delegation::of(place, attr.ino, tree)
    }

    /// Begins with one that was [handed over](FileReply::Handed); `None`: that is malformed.
    #[must_use]
    pub fn adopt(entries: &[HandedEntry], first: Ino) -> Option<Delegation> {
        let (tree, own) = (Tree::of_handed(entries, first)?, entries.first()?);
        let inodes = || entries.iter().filter_map(|entry| entry.inode.as_ref());
        Some(Delegation {
            adopted: inodes().map(|inode| inode.attr.ino).collect(),
            shared: inodes().filter(|inode| !inode.with_data).map(|inode| inode.attr.ino).collect(),
            ..Delegation::of((own.dir, own.dirent.name.clone()), own.dirent.ino, tree)
        })
    }

    fn of(place: (Ino, Name), root: Ino, tree: Tree) -> Delegation {
        let numbers = tree.next_number()..tree.next_number().saturating_add(DELEGATED_INODES);
        let (adopted, shared, unknown) = ([root].into(), BTreeSet::new(), BTreeSet::new());
        Delegation {
            place,
            root,
            numbers,
            tree,
            adopted,
            shared,
            unknown,
            write: None,
            missed: BTreeSet::new(),
            handles: BTreeMap::new(),
        }
    }

    /// Returns the directory.
    #[must_use]
    pub fn root(&self) -> Ino {
        self.root
    }

    /// Returns the numbers that inodes get here.
    #[must_use]
    pub fn numbers(&self) -> Range<Ino> {
        Ino(self.numbers.start)..Ino(self.numbers.end)
    }

    /// Returns what the authority has granted.
    #[must_use]
    pub fn granted(&self) -> OwnDirectory {
        let adopted = self.adopted.iter().copied().collect();
        OwnDirectory { dir: self.root, numbers: self.numbers().start, adopted }
    }

    /// Whether a question is about the directory, its name, or anything below it.
    #[must_use]
    pub fn concerns(&self, request: &FileRequest) -> bool {
        request.inodes().any(|ino| self.has(ino))
            || names(request).into_iter().flatten().any(|name| self.is_place(name))
    }

    /// Answers a question that [concerns](Self::concerns) it, with `now` as the authority's time.
    ///
    /// # Errors
    /// A [`Referral`].
    pub fn answer(
        &mut self,
        request: &FileRequest,
        payload: &[u8],
        now: Time,
    ) -> Result<Answer, Referral> {
        self.write = None;
        match self.try_answer(request, payload, now) {
            Ok(answer) => Ok(answer),
            Err(Not::Possible(errno)) => Ok(Answer::of(Err(errno))),
            Err(Not::Here(referral)) => Err(referral),
        }
    }

    fn try_answer(
        &mut self,
        request: &FileRequest,
        payload: &[u8],
        now: Time,
    ) -> Result<Answer, Not> {
        let bytes = u32::try_from(payload.len()).map_err(|_| Errno::EINVAL)?;
        let told = |reply, request, ino| Answer {
            change: Some(Change::Made { request, bytes, ino, at: now }),
            ..Answer::of(Ok(reply))
        };
        match *request {
            FileRequest::Lookup { parent, ref name } => Ok(match self.look_up(parent, name)? {
                // The authority has to know who keeps that, and who keeps a listing.
                kept @ FileReply::Absent { lease: true } => told(kept, request.clone(), Ino(0)),
                reply => Answer::of(Ok(reply)),
            }),
            FileRequest::CopyRange { to: ino, .. } | FileRequest::Fallocate { ino, .. } => {
                self.unknown.extend(self.has(ino).then_some(ino));
                self.tree.drop_privilege(ino);
                Err(ASK)
            }
            _ if request.inodes().any(|ino| !self.has(ino)) => Err(END),
            _ if self.tree.next_number() >= self.numbers.end => Err(END),
            FileRequest::Getattr { ino } => {
                Ok(Answer::of(Ok(FileReply::Attr(self.known(ino)?, ATTR_LEASED))))
            }
            FileRequest::Readlink { ino } => {
                let payload = self.tree.readlink(ino)?.to_vec();
                Ok(Answer { payload, ..Answer::of(Ok(FileReply::Bytes)) })
            }
            FileRequest::Readdir { ino, after, size } => {
                let (entries, end) = self.tree.readdir(ino, after, size as usize)?;
                Ok(told(
                    FileReply::Entries { entries, end, lease: self.tree.lends_listing(ino, end) },
                    FileRequest::Readdir { ino, after, size: 0 },
                    Ino(0),
                ))
            }
            FileRequest::Write { ino, offset, append, unprivileged, .. } => {
                self.notice_write(ino, (!append).then_some(offset), bytes, unprivileged);
                Err(ASK)
            }
            FileRequest::Map { ino } => {
                self.unknown.insert(ino);
                self.shared.insert(ino);
                Err(ASK)
            }
            FileRequest::Read { .. }
            | FileRequest::Fsync { .. }
            | FileRequest::Lseek { .. }
            | FileRequest::Lease { .. }
            | FileRequest::Getxattr { .. }
            | FileRequest::Listxattr { .. } => Err(ASK),
            _ => {
                owners::check(&self.tree, request)?;
                let next = self.tree.next_number();
                let reply = self.change(request, payload, now)?;
                Ok(told(
                    reply,
                    request.clone().allowed(),
                    Ino(if self.tree.next_number() > next { next } else { 0 }),
                ))
            }
        }
    }

    fn look_up(&mut self, parent: Ino, name: &Name) -> Result<FileReply, Not> {
        match self.tree.lookup(parent, name.check()?) {
            Ok(ino) => Ok(FileReply::Entry(self.known(ino)?, LEASED)),
            // The first time it is likely to be made next.
            Err(Need::Refused(Errno::ENOENT)) => {
                if self.missed.len() >= MISSED_MAX {
                    self.missed.clear();
                }
                Ok(FileReply::Absent {
                    lease: !self.missed.insert((parent, NamePart::of(&name.0))),
                })
            }
            // The directory's own name, or that of something which was not handed over.
            Err(_) => Err(ASK),
        }
    }

    fn change(
        &mut self,
        request: &FileRequest,
        payload: &[u8],
        now: Time,
    ) -> Result<FileReply, Not> {
        match request {
            FileRequest::Setattr { ino, set, .. } => {
                return Ok(FileReply::Attr(self.set_attr(*ino, *set, now)?, ATTR_LEASED));
            }
            FileRequest::Open { ino, open } => return self.open(*ino, *open, now),
            FileRequest::Mknod { .. } | FileRequest::Mkdir { .. } | FileRequest::Symlink { .. } => {
                return Ok(FileReply::Entry(self.make(request, payload, now)?, LEASED));
            }
            FileRequest::Create { open, .. } => {
                let attr = self.make(request, payload, now)?;
                let handle = self.add_handle(attr.ino, attr.ino)?;
                return Ok(FileReply::Created { attr, lease: LEASED, handle, cached: !open.write });
            }
            FileRequest::Link { ino, parent, name, is_first } if self.known(*ino).is_ok() => {
                self.tree.check_link(*ino, *is_first)?;
                return Ok(FileReply::Entry(
                    self.tree.link(*ino, *parent, name.check()?, now)?,
                    LEASED,
                ));
            }
            FileRequest::Unlink { parent, name, .. } => {
                self.tree.unlink(*parent, name.check()?, now).map(drop)?
            }
            FileRequest::Rmdir { parent, name, .. } => {
                self.tree.rmdir(*parent, name.check()?, now).map(drop)?
            }
            FileRequest::Rename { parent, name, new_parent, new_name, mode, .. } => {
                let (from, to) = ((*parent, name.check()?), (*new_parent, new_name.check()?));
                if self.is_adopted_directory(from) || self.is_adopted_directory(to) {
                    return Err(END);
                }
                self.tree.rename(from, to, *mode, now)?;
            }
            // cp(1) and sed(1) set modes so.
            FileRequest::Setxattr { ino, name, flags, .. } if is_acl(&name.0) => {
                self.tree.set_xattr(*ino, &name.0, payload, *flags, now)?;
            }
            FileRequest::Removexattr { ino, name, .. } if is_acl(&name.0) => {
                self.tree.remove_xattr(*ino, &name.0, now)?;
            }
            // What others do in a folder that is watched is told by the authority, which has to know its files.
            _ => return Err(END),
        }
        Ok(FileReply::Done)
    }

    /// Programs of other nodes may be at work below such a one, and ask for their path.
    fn is_adopted_directory(&self, (dir, name): (Ino, &[u8])) -> bool {
        let attr = self.tree.lookup(dir, name).and_then(|ino| self.tree.attr(ino));
        attr.is_ok_and(|attr| attr.kind == Kind::Directory && self.adopted.contains(&attr.ino))
    }

    fn make(&mut self, request: &FileRequest, payload: &[u8], now: Time) -> Result<Attr, Not> {
        let (parent, name, new) = New::asked(request, payload)?;
        match self.tree.create(parent, name, new, now) {
            Err(Need::Refused(Errno::EEXIST)) if New::may_exist(request) => {
                Err(Not::Possible(Errno::ESTALE))
            }
            made => Ok(made?),
        }
    }

    fn open(&mut self, ino: Ino, open: OpenMode, now: Time) -> Result<FileReply, Not> {
        if open.truncate {
            self.set_attr(ino, SetAttr { size: Some(0), ..SetAttr::default() }, now)?;
        }
        if !self.may_open(&self.tree.attr(ino)?, !open.only_reads()) {
            return Err(ASK);
        }
        let number = self.tree.reserve(1);
        Ok(FileReply::Opened { handle: self.add_handle(ino, number)?, cached: !open.write })
    }

    /// Whether a file without a name is still there depends on opens that only the authority knows.
    fn may_open(&self, attr: &Attr, writes: bool) -> bool {
        self.has_data(attr.ino) && attr.nlink > 0 && !(writes && attr.mode & PROGRAM_BITS != 0)
    }

    fn add_handle(&mut self, ino: Ino, number: Ino) -> Result<u64, Errno> {
        self.tree.opened(ino)?;
        self.handles.insert(number.0 | OWN_HANDLE, ino);
        Ok(number.0 | OWN_HANDLE)
    }

    /// A handle is closed.
    pub fn released(&mut self, handle: u64) {
        if let Some(ino) = self.handles.remove(&handle) {
            self.tree.closed(ino);
        }
    }

    /// Also what the authority is asked for is done here: a file is known again once it is emptied.
    fn set_attr(&mut self, ino: Ino, set: SetAttr, now: Time) -> Result<Attr, Not> {
        let before = self.tree.attr(ino)?;
        self.tree.set_attr(ino, set, now)?;
        let is_emptied = set.size == Some(0) && self.may_open(&before, true);
        // With a time that lies ahead a file's change of status is dated by the authority's store.
        let is_odd =
            matches!(set.mtime, Some(SetTime::At(at)) if !(Time::default()..=now).contains(&at));
        if before.kind == Kind::File && (is_odd || set.size.is_some() && !is_emptied) {
            self.unknown.insert(ino);
        } else if is_emptied {
            self.unknown.remove(&ino);
            self.tree.attr_mut(ino)?.blocks = 0;
        }
        self.known(ino)
    }

    /// So many bytes are about to be written at an offset, or at the end.
    fn notice_write(&mut self, ino: Ino, offset: Option<u64>, bytes: u32, unprivileged: bool) {
        let has_lost = unprivileged && self.tree.drop_privilege(ino);
        if let Ok(attr) = self.known(ino)
            && let Some(size) = size_after_write(&attr, offset, bytes)
            && !has_lost
        {
            self.write = Some((ino, size));
        }
        self.unknown.insert(ino);
    }

    /// Whether the write that was just referred is known to leave its file with this size.
    #[must_use]
    pub fn is_size_after_write(&self, ino: Ino, size: u64) -> bool {
        self.write == Some((ino, size))
    }

    /// The write that was just referred is made by this node after all, and told with this time.
    pub fn written(&mut self, ino: Ino, at: Time) {
        if let Some((_, size)) = self.write.take_if(|(of, _)| *of == ino)
            && let Ok(attr) = self.tree.attr_mut(ino)
        {
            *attr = with_size(attr, size, at);
            self.unknown.remove(&ino);
        }
    }

    fn known(&self, ino: Ino) -> Result<Attr, Not> {
        if self.unknown.contains(&ino) { Err(ASK) } else { Ok(self.tree.attr(ino)?) }
    }

    /// Whether an inode was handed over, or made here.
    #[must_use]
    pub fn has(&self, ino: Ino) -> bool {
        self.numbers.contains(&ino.0) || self.adopted.contains(&ino)
    }

    /// Whether no other node knows its data, either.
    #[must_use]
    pub fn has_data(&self, ino: Ino) -> bool {
        self.has(ino) && !self.shared.contains(&ino)
    }

    /// Whose an inode here is.
    #[must_use]
    pub fn owner(&self, ino: Ino) -> Option<u32> {
        self.tree.attr(ino).ok().map(|attr| attr.uid)
    }

    fn is_place(&self, (parent, name): (Ino, &Name)) -> bool {
        (parent, name) == (self.place.0, &self.place.1)
    }
}

impl Answer {
    fn of(result: Result<FileReply, Errno>) -> Answer {
        Answer { result, payload: Vec::new(), change: None }
    }
}

/// What a write of so many bytes, at an offset or at the end, makes of the attributes of a file of the tree if it is told with this time. `None`: only
/// the authority knows, for the file has holes, or privileges that a writer may take from it.
#[must_use]
pub fn attr_after_write(attr: &Attr, offset: Option<u64>, bytes: u32, at: Time) -> Option<Attr> {
    let is_plain = attr.mode & SET_ID_BITS == 0 && !attr.xattrs;
    Some(with_size(attr, size_after_write(attr, offset, bytes).filter(|_| is_plain)?, at))
}

/// `None`: there is a hole then.
fn size_after_write(attr: &Attr, offset: Option<u64>, bytes: u32) -> Option<u64> {
    let offset = offset.unwrap_or(attr.size);
    (offset <= attr.size && attr.size.div_ceil(SECTOR_BYTES) <= attr.blocks)
        .then(|| offset.saturating_add(bytes.into()).max(attr.size))
}

fn with_size(attr: &Attr, size: u64, at: Time) -> Attr {
    let blocks = attr.blocks.max(size.div_ceil(BLOCK_BYTES) * (BLOCK_BYTES / SECTOR_BYTES));
    Attr { size, blocks, mtime: at, ctime: attr.ctime.max(at), ..*attr }
}

/// The names of directories that a question looks at, moves or takes away.
fn names(request: &FileRequest) -> [Option<(Ino, &Name)>; 2] {
    match request {
        FileRequest::Lookup { parent, name } | FileRequest::Rmdir { parent, name, .. } => {
            [Some((*parent, name)), None]
        }
        FileRequest::Rename { parent, name, new_parent, new_name, .. } => {
            [Some((*parent, name)), Some((*new_parent, new_name))]
        }
        _ => [None, None],
    }
}

#[cfg(test)]
#[path = "delegation_tests.rs"]
mod tests;
