//! Directories that a node has to itself: it made them, and no other node has looked at them yet.
//!
//! ```text
//!  authority: mkdir ──numbers for inodes──► node: [`Delegation`] ──[`Change`]s, in order──► authority: the same again
//!                                                     └──recalled, because another node looks: all changes are told first
//! ```
//!
//! Owns: names and attributes below such a directory, by the same [`Tree`] as the authority's, so that both come to the
//! same; at the authority, who has which. Refuses: data: what depends on them is the authority's to answer, after it was
//! told of all changes; but for the attributes of a file that was only written here, without holes.
//! Invariant: what changes something is answered here only with a [`Change`] that says so.

use crate::tree::{Need, New, Tree};
use alloc::{collections::BTreeMap, vec::Vec};
use core::ops::Range;
use dunix_ids::{Ino, NodeId};
use dunix_wire::files::{
    Attr, Change, DELEGATED_INODES, Errno, FileReply, FileRequest, Kind, Lease, Name, OWN_HANDLE,
    SetAttr, SetTime, Time,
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
    /// The files that have data.
    files: BTreeMap<Ino, Data>,
}

/// What is known of a file's data.
#[derive(Clone, Copy)]
struct Data {
    size: u64,
    modified: Modified,
}

/// When they were changed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Modified {
    /// The authority will say the same.
    At(Time),
    /// By a write that the authority dates, unless it is [made here](Delegation::written).
    Being,
    /// Only the authority knows, or how much room they take.
    Unknown,
}

const LEASED: Lease = Lease { attr: true, entry: true };
const SECTOR_BYTES: u64 = 512;
/// What stores allocate at a time, as a rule.
const BLOCK_BYTES: u64 = 4096;

impl Delegation {
    /// Begins with a directory that was just made. Inodes get numbers from `first` on.
    #[must_use]
    pub fn new(place: (Ino, Name), attr: Attr, first: Ino) -> Delegation {
        let numbers = first.0..first.0.saturating_add(DELEGATED_INODES);
        let tree = Tree::of_directory(attr, place.0, first);
        Delegation { place, root: attr.ino, numbers, tree, files: BTreeMap::new() }
    }

    /// Returns the first number that inodes get here.
    #[must_use]
    pub fn numbers(&self) -> Ino {
        Ino(self.numbers.start)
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
        if request.inodes().any(|ino| !self.has(ino)) {
            // Its own attributes are not older than its last change, whoever says them.
            let looks = matches!(request, FileRequest::Lookup { .. });
            return Err(if looks { Referral::Authority } else { Referral::End });
        }
        match self.try_answer(request, payload, now) {
            Ok(answer) => answer,
            // It was removed long ago.
            Err(Need::Refused(Errno::ESTALE)) => Err(Referral::Authority),
            Err(Need::Refused(errno)) => here(Err(errno)),
            // Nothing here was ever in a lower directory.
            Err(Need::List(..) | Need::Stat(..)) => Err(Referral::End),
        }
    }

    fn try_answer(
        &mut self,
        request: &FileRequest,
        payload: &[u8],
        now: Time,
    ) -> Result<Result<Answer, Referral>, Need> {
        let mut made = Ino(0);
        let reply = match request {
            FileRequest::Lookup { parent, name } => {
                return match self.tree.lookup(*parent, name.check()?) {
                    Ok(ino) => self.known(ino, |attr| FileReply::Entry(attr, LEASED)),
                    // The authority does not know that this is asked: it could not recall the answer.
                    Err(Need::Refused(Errno::ENOENT)) => {
                        Ok(here(Ok(FileReply::Absent { lease: false })))
                    }
                    Err(need) => Err(need),
                };
            }
            FileRequest::Getattr { ino } => {
                let lease = Lease { entry: false, ..LEASED };
                return self.known(*ino, |attr| FileReply::Attr(attr, lease));
            }
            FileRequest::Readlink { ino } => {
                let payload = self.tree.readlink(*ino)?.to_vec();
                return Ok(Ok(Answer { result: Ok(FileReply::Bytes), payload, change: None }));
            }
            FileRequest::Setattr { ino, set } if set.size.is_none() => {
                self.tree.set_attr(*ino, *set, now)?;
                self.redate(*ino, set.mtime, now);
                let (attr, lease) = self.shown(*ino)?;
                FileReply::Attr(attr, Lease { entry: false, ..lease })
            }
            FileRequest::Mknod { .. }
            | FileRequest::Mkdir { .. }
            | FileRequest::Symlink { .. }
            | FileRequest::Create { .. } => {
                if self.tree.next_number() >= self.numbers.end {
                    return Ok(Err(Referral::End));
                }
                let attr = self.make(request, payload, now)?;
                made = attr.ino;
                match request {
                    FileRequest::Create { open, .. } => {
                        self.tree.opened(made)?;
                        let handle = made.0 | OWN_HANDLE;
                        FileReply::Created { attr, lease: LEASED, handle, cached: !open.write }
                    }
                    _ => FileReply::Entry(attr, LEASED),
                }
            }
            FileRequest::Link { ino, parent, name, is_first } => {
                self.tree.check_link(*ino, *is_first)?;
                self.tree.link(*ino, *parent, name.check()?, now)?;
                let (attr, lease) = self.shown(*ino)?;
                FileReply::Entry(attr, lease)
            }
            FileRequest::Unlink { parent, name } => {
                self.tree.unlink(*parent, name.check()?, now)?;
                FileReply::Done
            }
            FileRequest::Rmdir { parent, name } => {
                self.tree.rmdir(*parent, name.check()?, now)?;
                FileReply::Done
            }
            FileRequest::Rename { parent, name, new_parent, new_name, mode } => {
                let (from, to) = ((*parent, name.check()?), (*new_parent, new_name.check()?));
                self.tree.rename(from, to, *mode, now)?;
                FileReply::Done
            }
            other => return self.data(other, payload.len() as u64, now).map(Err),
        };
        let request = request.clone();
        let bytes = u32::try_from(payload.len()).map_err(|_| Errno::EINVAL)?;
        let change = Some(Change::Made { request, bytes, ino: made, at: now });
        Ok(Ok(Answer { result: Ok(reply), payload: Vec::new(), change }))
    }

    /// Takes notice of what the authority is asked for.
    fn data(&mut self, request: &FileRequest, bytes: u64, now: Time) -> Result<Referral, Need> {
        match *request {
            FileRequest::Write { ino, offset, append, unprivileged, .. } => {
                let has_lost = unprivileged && self.tree.drop_privilege(ino);
                let data =
                    self.files.entry(ino).or_insert(Data { size: 0, modified: Modified::At(now) });
                let offset = if append { data.size } else { offset };
                data.modified = match data.modified {
                    Modified::At(_) if offset <= data.size && !has_lost => Modified::Being,
                    _ => Modified::Unknown,
                };
                data.size = offset.saturating_add(bytes).max(data.size);
            }
            FileRequest::Map { ino } => {
                self.files.entry(ino).and_modify(|data| data.modified = Modified::Unknown);
            }
            FileRequest::Setattr { ino, set } => self.resize(ino, set, now)?,
            FileRequest::Open { ino, open } if open.truncate => {
                self.resize(ino, SetAttr { size: Some(0), ..SetAttr::default() }, now)?;
            }
            FileRequest::Open { .. }
            | FileRequest::Read { .. }
            | FileRequest::Fsync { .. }
            | FileRequest::Lseek { .. }
            | FileRequest::Readdir { .. }
            | FileRequest::Lease { .. }
            | FileRequest::Getxattr { .. }
            | FileRequest::Listxattr { .. }
            | FileRequest::Statfs => {}
            // What others do in a folder that is watched is told by the authority, which has to know its files.
            _ => return Ok(Referral::End),
        }
        Ok(Referral::Authority)
    }

    fn resize(&mut self, ino: Ino, set: SetAttr, now: Time) -> Result<(), Need> {
        if self.tree.set_attr(ino, set, now)?.kind == Kind::File {
            self.files.insert(
                ino,
                Data { size: set.size.unwrap_or_default(), modified: Modified::Unknown },
            );
        }
        Ok(())
    }

    /// The write that was just referred is made by this node after all, and told with this time.
    pub fn written(&mut self, ino: Ino, at: Time) {
        if let Some(data) = self.files.get_mut(&ino).filter(|data| data.modified == Modified::Being)
        {
            data.modified = Modified::At(at);
        }
    }

    /// With a time that lies ahead a file's change of status is dated by the authority's store.
    fn redate(&mut self, ino: Ino, mtime: Option<SetTime>, now: Time) {
        let (Some(data), Some(mtime)) = (self.files.get_mut(&ino), mtime) else { return };
        let at = if let SetTime::At(at) = mtime { at } else { now };
        data.modified = match data.modified {
            Modified::At(_) if (Time::default()..=now).contains(&at) => Modified::At(at),
            _ => Modified::Unknown,
        };
    }

    /// A file that was created here is closed.
    pub fn released(&mut self, handle: u64) {
        let ino = Ino(handle & !OWN_HANDLE);
        if self.has(ino) {
            self.tree.closed(ino);
        }
    }

    fn make(&mut self, request: &FileRequest, payload: &[u8], now: Time) -> Result<Attr, Need> {
        let (parent, name, new) = New::asked(request, payload)?;
        match self.tree.create(parent, name, new, now) {
            Err(Need::Refused(Errno::EEXIST)) if New::may_exist(request) => {
                Err(Errno::ESTALE.into())
            }
            made => made,
        }
    }

    /// Tells attributes that are wholly known here.
    fn known(
        &self,
        ino: Ino,
        reply: impl Fn(Attr) -> FileReply,
    ) -> Result<Result<Answer, Referral>, Need> {
        let (attr, lease) = self.shown(ino)?;
        Ok(if lease.attr { here(Ok(reply(attr))) } else { Err(Referral::Authority) })
    }

    /// Attributes with the size that a file has by now; without a lease if its dates are to be asked for.
    fn shown(&self, ino: Ino) -> Result<(Attr, Lease), Need> {
        let attr = self.tree.attr(ino)?;
        let Some(&Data { size, modified }) = self.files.get(&ino) else {
            return Ok((attr, LEASED));
        };
        let blocks = size.div_ceil(BLOCK_BYTES) * (BLOCK_BYTES / SECTOR_BYTES);
        let attr = Attr { size, blocks, ..attr };
        Ok(match modified {
            Modified::At(mtime) => (Attr { mtime, ctime: attr.ctime.max(mtime), ..attr }, LEASED),
            Modified::Being | Modified::Unknown => (attr, Lease { attr: false, ..LEASED }),
        })
    }

    /// Whether an inode is the directory or lies below it.
    #[must_use]
    pub fn has(&self, ino: Ino) -> bool {
        ino == self.root || self.numbers.contains(&ino.0)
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

fn here(result: Result<FileReply, Errno>) -> Result<Answer, Referral> {
    Ok(Answer { result, payload: Vec::new(), change: None })
}

/// The names of directories that a question looks at, moves or takes away.
fn names(request: &FileRequest) -> [Option<(Ino, &Name)>; 2] {
    match request {
        FileRequest::Lookup { parent, name } | FileRequest::Rmdir { parent, name } => {
            [Some((*parent, name)), None]
        }
        FileRequest::Rename { parent, name, new_parent, new_name, .. } => {
            [Some((*parent, name)), Some((*new_parent, new_name))]
        }
        _ => [None, None],
    }
}

/// Which nodes have which directories to themselves: the authority's record.
#[derive(Default)]
pub struct Delegations {
    /// By the first of the numbers that go with it.
    granted: BTreeMap<u64, (Ino, NodeId)>,
    /// The first number, by directory.
    firsts: BTreeMap<Ino, u64>,
    /// The first number of the last one that was found [too many](Delegations::take_excess).
    excess: u64,
    /// No further ones are granted.
    is_closed: bool,
}

/// A further directory is not delegated: who would answer for it asks, as ever.
const DELEGATIONS_MAX: usize = 4096;

impl Delegations {
    /// Grants none any more. Returns those that there are.
    pub fn close(&mut self) -> Vec<(NodeId, Ino)> {
        self.is_closed = true;
        self.firsts
            .values()
            .filter_map(|first| self.granted.get(first))
            .map(|(root, node)| (*node, *root))
            .collect()
    }

    /// Notes that `node` has a directory to itself, with the inode numbers from `first` on; `false`: there are too many.
    pub fn grant(&mut self, root: Ino, node: NodeId, first: Ino) -> bool {
        if self.is_closed || self.granted.len() >= DELEGATIONS_MAX {
            return false;
        }
        self.granted.insert(first.0, (root, node));
        self.firsts.insert(root, first.0);
        true
    }

    /// Returns the oldest, and each once, if there are many: nodes do not say of which they make no use any more.
    pub fn take_excess(&mut self) -> Option<(NodeId, Ino)> {
        if self.granted.len() <= DELEGATIONS_MAX / 2 {
            return None;
        }
        let (first, (root, node)) = self.granted.range(self.excess + 1..).next()?;
        self.excess = *first;
        Some((*node, *root))
    }

    /// Returns who has a directory to itself.
    #[must_use]
    pub fn holder(&self, root: Ino) -> Option<NodeId> {
        self.granted.get(self.firsts.get(&root)?).map(|(_, node)| *node)
    }

    /// Whether `node` may give an inode this number.
    #[must_use]
    pub fn may_number(&self, node: NodeId, ino: Ino) -> bool {
        let below = self.granted.range(..=ino.0).next_back();
        below
            .is_some_and(|(first, (_, holder))| *holder == node && ino.0 - first < DELEGATED_INODES)
    }

    /// The directory is everybody's, though its holder has not told all: what it tells later still counts.
    pub fn open(&mut self, root: Ino) {
        self.firsts.remove(&root);
    }

    /// The directory is everybody's, or gone.
    pub fn end(&mut self, root: Ino) {
        if let Some(first) = self.firsts.remove(&root) {
            self.granted.remove(&first);
        }
    }

    /// A node is gone, with what it had not told.
    pub fn node_gone(&mut self, node: NodeId) {
        self.granted.retain(|_, (_, holder)| *holder != node);
        self.firsts.retain(|_, first| self.granted.contains_key(first));
    }
}

#[cfg(test)]
#[path = "delegation_tests.rs"]
mod tests;
