//! The directories that this node has to itself, from their beginning to their end.
//!
//! ```text
//!  made, or handed over and not overtaken ──► answers ──recalled, idle, or asked what it cannot do──► ended ──all told──► given back
//! ```
//!
//! Invariant: no two have the same inode.

use super::{Backlog, Delegated};
use crate::{handing::is_spared, held::changes};
use dunix_ids::Ino;
use dunix_volume::{
    Delegation,
    delegation::{Answer, Referral},
    races::{Overtaken, Ticket},
};
use dunix_wire::files::{Attr, FileAnswer, FileReply, FileRequest, HandedEntry, Name, Offer};

/// With a further one the one ends that was changed longest ago.
const DIRECTORIES_MAX: usize = 16;

pub(super) struct Directory {
    pub(super) delegation: Delegation,
    /// Nothing is answered here any more; it goes when this call is told.
    pub(super) ended: Option<u64>,
    /// The authority does not have to hear of that.
    is_recalled: bool,
    /// The tick of its last change.
    changed: u64,
}

impl Delegated {
    /// `None`: it concerns none.
    pub(super) fn answer_in_directory(
        &mut self,
        request: &FileRequest,
        payload: &[u8],
    ) -> Option<Result<Answer, Referral>> {
        self.forget_ended();
        let has_room = request.maker().is_none_or(|maker| self.outlook.had_room(maker.uid));
        let concerned = self.directories.iter_mut().filter(|dir| dir.delegation.concerns(request));
        let mut concerned: Vec<_> = concerned.collect();
        let answer = match (concerned.as_mut_slice(), request) {
            ([], _) => return None,
            // Its data come with the answer.
            (_, FileRequest::Open { ino, open })
                if open.only_reads() && !self.blocks.has_start(*ino) =>
            {
                Err(Referral::Authority)
            }
            ([dir], _) if dir.ended.is_none() && has_room => {
                if changes(request) {
                    self.tick += 1;
                    dir.changed = self.tick;
                }
                dir.delegation.answer(request, payload, self.outlook.now())
            }
            // One lies in the other.
            (_, FileRequest::Lookup { .. }) => Err(Referral::Authority),
            _ => Err(Referral::End),
        };
        if answer == Err(Referral::End) {
            concerned.into_iter().for_each(|dir| dir.end(&self.backlog));
        }
        Some(answer)
    }

    /// Begins with a directory that was asked for at a tick, unless its recall has come first.
    pub(super) fn begin(&mut self, place: (Ino, Name), attr: Attr, numbers: Ino, asked: u64) {
        if self.is_unrecalled(attr.ino, asked) {
            self.add(Delegation::new(place, attr, numbers));
        }
    }

    /// What is to be claimed before a request is looked at.
    pub(crate) fn take_offer(&mut self, request: &FileRequest) -> Option<Offer> {
        is_spared(request).then(|| self.outlook.take_offer())?
    }

    /// A directory is about to be claimed, once all changes so far are told.
    pub(crate) fn begin_claim(&mut self) -> Ticket {
        self.prefetched.races.begin([].into_iter())
    }

    /// That has its answer. Returns the numbers of the directory, if this node has it now.
    pub(crate) fn adopt(&mut self, ticket: Ticket, answer: &FileAnswer) -> Option<Ino> {
        let overtaken = self.prefetched.races.end(ticket);
        let Ok(FileReply::Handed { ref entries, numbers }) = answer.result else { return None };
        let adopted = overtaken.and_then(|overtaken| self.try_adopt(entries, numbers, &overtaken));
        self.errands.returned.extend(adopted.is_none().then_some(numbers));
        adopted
    }

    fn try_adopt(
        &mut self,
        entries: &[HandedEntry],
        numbers: Ino,
        overtaken: &Overtaken,
    ) -> Option<Ino> {
        let new = Delegation::adopt(entries, numbers)?;
        let adopted = new.granted().adopted;
        let is_replaced = |dir: &Directory| adopted.iter().any(|ino| dir.delegation.has(*ino));
        let replaced =
            self.directories.iter().filter(|dir| is_replaced(dir)).map(|dir| &dir.delegation);
        let is_overtaken = |of: &Delegation| overtaken.iter().any(|ino| of.has(*ino));
        // In the directory above it may have got another name.
        if overtaken.contains(&entries.first()?.dir) || replaced.chain([&new]).any(is_overtaken) {
            return None;
        }
        // They have told all before the claim, and done nothing since.
        self.forget_directories(|dir, _| is_replaced(dir));
        adopted.iter().for_each(|ino| self.forget_data(*ino));
        for listing in entries[1..].chunk_by(|a, b| a.dir == b.dir) {
            let dirents: Vec<_> = listing.iter().map(|entry| entry.dirent.clone()).collect();
            self.prefetched.guesses.listed(listing[0].dir, 0, &dirents);
        }
        self.add(new);
        Some(numbers)
    }

    /// Gives the directory with these numbers back, unless it was changed after a tick. Returns that of its last change while it is here.
    pub(crate) fn end_if_idle(&mut self, numbers: Ino, since: u64) -> Option<u64> {
        let dir =
            self.directories.iter_mut().find(|dir| dir.delegation.numbers().start == numbers)?;
        let changed = dir.changed;
        if changed <= since {
            dir.end(&self.backlog);
        }
        self.forget_ended();
        Some(changed)
    }

    fn add(&mut self, delegation: Delegation) {
        let answering = self.directories.iter_mut().filter(|dir| dir.ended.is_none());
        let answering: Vec<_> = answering.collect();
        if answering.len() >= DIRECTORIES_MAX
            && let Some(oldest) = answering.into_iter().min_by_key(|dir| dir.changed)
        {
            oldest.end(&self.backlog);
        }
        self.tick += 1;
        self.directories.push(Directory {
            delegation,
            ended: None,
            is_recalled: false,
            changed: self.tick,
        });
    }

    fn forget_ended(&mut self) {
        self.forget_directories(Directory::is_over);
    }

    fn forget_directories(&mut self, goes: impl Fn(&Directory, &Backlog) -> bool) {
        for dir in self.directories.extract_if(.., |dir| goes(dir, &self.backlog)) {
            let granted = dir.delegation.granted();
            self.blocks.forget_all(dir.delegation.numbers());
            granted.adopted.into_iter().for_each(|ino| self.blocks.forget(ino));
            self.errands.returned.extend((!dir.is_recalled).then_some(granted.numbers));
        }
    }
}

impl Directory {
    pub(super) fn end(&mut self, backlog: &Backlog) {
        self.ended.get_or_insert(backlog.last());
    }

    pub(super) fn take_back(&mut self, backlog: &Backlog) {
        self.end(backlog);
        self.is_recalled = true;
    }

    pub(super) fn is_over(&self, backlog: &Backlog) -> bool {
        self.ended.is_some_and(|call| backlog.is_told(call))
    }
}
