//! Answers that have come before their questions.
//!
//! ```text
//!  guessed ──► fetched, and not overtaken ──► kept ─┬─► given to the kernel, once
//!                                                   └─► recalled, changed by this node, or too old: an open is given back
//! ```
//!
//! Invariant: what is kept is what the authority would answer now.

use super::run::{Order, Piece, Run};
use crate::held::changes;
use dunix_ids::Ino;
use dunix_volume::{Guesses, Races, guesses::Plan, races::Ticket};
use dunix_wire::files::{
    ACCESS_ACL, Attr, Fetched, FileAnswer, FileReply, FileRequest, Guess, Kind, Lease, Name,
    NamePart, Recall,
};
use std::{
    collections::{BTreeSet, HashMap},
    ops::Range,
    time::Duration,
};

/// For how long at least. Of a volume twice that at most: others may change a directory of a host, and nobody recalls that.
pub(crate) const KEPT_FOR: Duration = Duration::from_secs(1);
/// With so many bytes of files, or inodes, nothing more is guessed.
const BYTES_MAX: usize = 32 << 20;
const INODES_MAX: usize = 1 << 16;
/// Names and files of the tree stay until nothing was asked for so many times [`KEPT_FOR`], unless there are more names or bytes than these.
const LASTING_ROUNDS: u32 = 10;
const LASTING_NAMES_MAX: usize = 1 << 13;
const LASTING_BYTES_MAX: usize = BYTES_MAX / 2;
/// Then they go all the same: an open keeps others from claiming its file, and the host may have changed that unheard.
const ROUNDS_MAX: u32 = 60;

#[derive(Default)]
pub(crate) struct Prefetched {
    pub(crate) guesses: Guesses,
    pub(super) races: Races,
    inodes: HashMap<Ino, Kept>,
    /// Of two names of one part the later one.
    names: HashMap<(Ino, NamePart), (Name, Ino)>,
    bytes: usize,
    /// How often this node has moved something to another directory, which may be the `..` of a listing since.
    moves: u64,
    /// Opens that are to be given back.
    unused: Vec<u64>,
    /// Somebody sees to it that what is kept [expires](Prefetched::expire).
    is_timed: bool,
    /// What is left of [`LASTING_ROUNDS`].
    rounds_left: u32,
}

#[derive(Default)]
struct Kept {
    attr: Option<Attr>,
    target: Option<Vec<u8>>,
    acl: Option<Vec<u8>>,
    handle: Option<u64>,
    data: Option<Vec<u8>>,
    /// With [`Prefetched::moves`] as it was.
    listing: Option<(FileReply, u64)>,
    /// Names that a directory does not have.
    absent: BTreeSet<Vec<u8>>,
    run: Run,
    /// How often it has not [expired](Prefetched::expire).
    rounds: u32,
}

/// The inodes that a request changes, or announces a change of, beside those that it takes a name from.
pub(super) fn disturbed(request: &FileRequest) -> impl Iterator<Item = Ino> + use<> {
    let announces = matches!(request, FileRequest::Map { .. } | FileRequest::Watch { .. })
        || request.opening().is_some_and(|opening| opening.writes);
    let disturbs = announces || changes(request);
    request.inodes().filter(move |_| disturbs)
}

/// Makes two of the answer to a [`Guess::NamedFile`], if it has both.
fn apart((guess, fetched): (Guess, Fetched)) -> impl Iterator<Item = (Guess, Fetched)> {
    let guess = match guess {
        Guess::NamedFile(dir, name) => Guess::Name(dir, name),
        other => other,
    };
    let (fetched, file) = match fetched {
        Fetched::NamedFile { attr, handle, bytes } => (
            Fetched::Name(attr, None),
            Some((Guess::File(attr.ino), Fetched::File { handle, bytes })),
        ),
        other => (other, None),
    };
    std::iter::once((guess, fetched)).chain(file)
}

impl Prefetched {
    /// [`Guesses::plan`], while there is room. `brings_files`: the authority answers [`Guess::NamedFile`] with them.
    pub(crate) fn plan(
        &mut self,
        request: &FileRequest,
        brings_files: bool,
        is_open: impl Fn(Ino) -> bool,
    ) -> Option<Plan> {
        self.rounds_left = LASTING_ROUNDS;
        if !self.has_room() {
            return None;
        }
        let is_kept = |ino: Ino| self.inodes.get(&ino).is_some_and(|kept| kept.handle.is_some());
        let opens = matches!(request, FileRequest::Open { .. });
        let plan = self.guesses.plan(request, |ino| is_open(ino) || opens && is_kept(ino));
        match request {
            FileRequest::Lookup { parent, name } if brings_files => {
                self.guesses.with_file(*parent, name, plan)
            }
            _ => plan,
        }
    }

    /// [`Guesses::overhear`].
    pub(crate) fn overhear(&mut self, request: &FileRequest, answer: &FileAnswer) {
        if let Ok(reply) = &answer.result {
            self.guesses.overhear(request, reply);
        }
    }

    /// Keeps what nothing has overtaken.
    pub(crate) fn keep(
        &mut self,
        ticket: Ticket,
        answers: impl Iterator<Item = (Guess, Fetched)>,
        mut payload: &[u8],
    ) {
        let overtaken = self.races.end(ticket);
        let holds = |ino| overtaken.as_ref().is_some_and(|overtaken| !overtaken.contains(&ino));
        for answer in answers.flat_map(apart) {
            match answer {
                // This node could take another of its names away, and not know whose that is.
                (_, Fetched::Name(attr, _)) if attr.kind != Kind::Directory && attr.nlink > 1 => {}
                (Guess::Name(dir, name), Fetched::Name(attr, bytes))
                    if holds(dir) && holds(attr.ino) =>
                {
                    self.names.insert((dir, NamePart::of(&name.0)), (name, attr.ino));
                    let kept = self.inodes.entry(attr.ino).or_default();
                    kept.attr = Some(attr);
                    self.bytes -= kept.bytes();
                    (kept.target, kept.acl) =
                        if attr.kind == Kind::Symlink { (bytes, None) } else { (None, bytes) };
                    self.bytes += kept.bytes();
                }
                (Guess::Name(dir, name), Fetched::Absent) if holds(dir) => {
                    self.inodes.entry(dir).or_default().absent.insert(name.0);
                }
                (Guess::File(ino), Fetched::File { handle, bytes }) => {
                    let data = bytes.and_then(|bytes| payload.split_off(..bytes as usize));
                    if holds(ino) {
                        self.keep_file(ino, handle, data)
                    } else {
                        self.unused.push(handle)
                    }
                }
                (Guess::Listing(dir, _), Fetched::Listing(entries, end, lease))
                    if entries
                        .iter()
                        .filter(|entry| entry.name.0 == b"..")
                        .all(|above| holds(above.ino))
                        && holds(dir) =>
                {
                    let reply = FileReply::Entries { entries, end, lease };
                    self.inodes.entry(dir).or_default().listing = Some((reply, self.moves));
                }
                _ => {}
            }
        }
    }

    fn keep_file(&mut self, ino: Ino, handle: u64, data: Option<&[u8]>) {
        let kept = self.inodes.entry(ino).or_default();
        self.unused.extend(kept.handle.replace(handle));
        self.bytes -= kept.bytes();
        kept.data = data.map(<[u8]>::to_vec);
        self.bytes += kept.bytes();
    }

    /// Takes the answer to a request, with its payload.
    pub(crate) fn take(&mut self, request: &FileRequest) -> Option<(FileReply, Vec<u8>)> {
        let reply = match *request {
            FileRequest::Lookup { parent, ref name } => {
                if self.inodes.get_mut(&parent).is_some_and(|dir| dir.absent.remove(&name.0)) {
                    return Some((FileReply::Absent { lease: true }, Vec::new()));
                }
                let named = self.names.remove(&(parent, NamePart::of(&name.0)));
                let (_, ino) = named.filter(|(kept, _)| kept == name)?;
                FileReply::Entry(
                    self.inodes.get_mut(&ino)?.attr.take()?,
                    Lease { attr: true, entry: true },
                )
            }
            FileRequest::Open { ino, open } if open.only_reads() => FileReply::Opened {
                handle: self.inodes.get_mut(&ino)?.handle.take()?,
                cached: true,
            },
            FileRequest::Readdir { ino, after: 0, .. } => {
                self.inodes.get_mut(&ino)?.listing.take_if(|kept| kept.1 == self.moves)?.0
            }
            FileRequest::Readlink { ino } => {
                return Some((FileReply::Bytes, self.inodes.get_mut(&ino)?.target.take()?));
            }
            FileRequest::Getxattr { ino, ref name } if name.0 == ACCESS_ACL => {
                let acl = self.inodes.get_mut(&ino)?.acl.take()?;
                self.bytes -= acl.len();
                return Some((FileReply::Bytes, acl));
            }
            FileRequest::Read { ino, offset, size } => {
                return Some((FileReply::Bytes, self.read(ino, offset, size)?));
            }
            _ => return None,
        };
        Some((reply, Vec::new()))
    }

    /// The data go with their last byte.
    fn read(&mut self, ino: Ino, offset: u64, size: u32) -> Option<Vec<u8>> {
        let (kept, offset) = (self.inodes.get_mut(&ino)?, usize::try_from(offset).ok()?);
        let rest = kept.data.as_ref()?.get(offset..)?;
        if rest.len() > size as usize {
            return Some(rest[..size as usize].to_vec());
        }
        let mut data = kept.data.take()?;
        self.bytes -= data.len();
        Some(data.split_off(offset))
    }

    /// [`Run::read`], of a file whose pages are recalled, and about which the authority knows all.
    pub(crate) fn read_ahead(
        &mut self,
        ino: Ino,
        wanted: Range<u64>,
        size: u64,
    ) -> (Vec<Piece>, Vec<Order>) {
        let is_running = self.inodes.get(&ino).is_some_and(|kept| kept.run.bytes() > 0);
        if self.races.is_changing(ino) || !(is_running || self.has_room()) {
            return Default::default();
        }
        let kept = self.inodes.entry(ino).or_default();
        self.bytes -= kept.bytes();
        let read = kept.run.read(wanted, size);
        self.bytes += kept.bytes();
        kept.rounds = 0;
        read
    }

    fn has_room(&self) -> bool {
        self.bytes < BYTES_MAX && self.inodes.len() < INODES_MAX
    }

    /// Forgets what a request of this node is about to change: nobody recalls that.
    pub(super) fn make_way(&mut self, request: &FileRequest) {
        disturbed(request).for_each(|ino| self.forget(ino));
        let mut unname = |dir, name: &Name| self.names.remove(&(dir, NamePart::of(&name.0)));
        match request {
            FileRequest::Unlink { parent, name, .. } | FileRequest::Rmdir { parent, name, .. } => {
                unname(*parent, name);
            }
            FileRequest::Rename { parent, name, new_parent, new_name, .. } => {
                unname(*parent, name);
                unname(*new_parent, new_name);
                self.moves += u64::from(parent != new_parent);
            }
            _ => {}
        }
    }

    pub(crate) fn recall(&mut self, recalls: &[Recall]) {
        for recall in recalls {
            match *recall {
                Recall::Names(dir, part) => {
                    self.forget_absent(dir);
                    self.names.remove(&(dir, part));
                }
                Recall::AllNames(dir) => {
                    self.forget_absent(dir);
                    self.names.retain(|(of, _), _| *of != dir);
                    self.guesses.forget(dir);
                }
                Recall::End(ino, _)
                | Recall::Pages(ino)
                | Recall::Fleeting(ino)
                | Recall::Attr(ino)
                | Recall::Listing(ino)
                | Recall::Delegation(ino) => {
                    self.forget(ino);
                }
            }
        }
    }

    /// Forgets what was here at the last time already, unless it [may last](LASTING_ROUNDS). Returns whether that is to be done again, [`KEPT_FOR`] later.
    pub(crate) fn expire(&mut self, may_last: bool) -> bool {
        self.rounds_left = self.rounds_left.saturating_sub(1);
        let names: usize = self.inodes.values().map(|kept| 1 + kept.absent.len()).sum();
        let is_little = names <= LASTING_NAMES_MAX && self.bytes <= LASTING_BYTES_MAX;
        let lasts = may_last && is_little && self.rounds_left > 0;
        self.forget_if(|kept| {
            let rounds_max = if lasts && kept.may_be_wanted_later() { ROUNDS_MAX } else { 1 };
            kept.rounds += 1;
            kept.rounds > rounds_max
        });
        self.is_timed = !self.inodes.is_empty();
        self.is_timed
    }

    /// Nothing would be recalled.
    pub(crate) fn clear(&mut self) {
        self.races.touch_all();
        self.forget_if(|_| true);
    }

    /// Whether the caller is to see to it that what is kept [expires](Prefetched::expire).
    pub(super) fn take_expiry(&mut self) -> bool {
        !self.inodes.is_empty() && !std::mem::replace(&mut self.is_timed, true)
    }

    pub(crate) fn take_unused(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.unused)
    }

    fn forget(&mut self, ino: Ino) {
        self.races.touch(ino);
        if let Some(kept) = self.inodes.remove(&ino) {
            self.bytes -= kept.bytes();
            self.unused.extend(kept.handle);
        }
    }

    fn forget_absent(&mut self, dir: Ino) {
        self.races.touch(dir);
        self.inodes.entry(dir).and_modify(|kept| kept.absent.clear());
    }

    fn forget_if(&mut self, mut goes: impl FnMut(&mut Kept) -> bool) {
        for (_, kept) in self.inodes.extract_if(|_, kept| goes(kept)) {
            self.bytes -= kept.bytes();
            self.unused.extend(kept.handle);
        }
        self.names.retain(|_, (_, ino)| self.inodes.contains_key(ino));
        self.inodes.shrink_to_fit();
        self.names.shrink_to_fit();
    }
}

impl Kept {
    /// Who lists folders, or reads in a row, goes on at once or not at all.
    fn may_be_wanted_later(&self) -> bool {
        let is_unused = self.attr.is_some() || self.handle.is_some() || !self.absent.is_empty();
        is_unused && self.listing.is_none() && self.run.bytes() == 0
    }

    fn bytes(&self) -> usize {
        self.data.iter().chain(&self.acl).map(Vec::len).sum::<usize>() + self.run.bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guesses_last_while_questions_go_on() {
        for (may_last, asks, rounds) in
            [(true, true, ROUNDS_MAX), (true, false, LASTING_ROUNDS - 1), (false, true, 1)]
        {
            let mut prefetched = Prefetched::default();
            prefetched.keep_file(Ino(9), 7, None);
            for round in 0..=rounds {
                if asks || round == 0 {
                    assert_eq!(prefetched.plan(&FileRequest::Statfs, true, |_| false), None);
                }
                assert_eq!(prefetched.expire(may_last), round < rounds);
            }
            assert_eq!(prefetched.take_unused(), [7]);
        }
    }
}
