//! Reads and writes of files that are open for writing here.
//!
//! Invariant: blocks are kept only of what the authority has answered while this node had the file to itself and did not change it.

use super::{Delegated, Directory, Turn, file::OpenFile, prefetched::disturbed};
use crate::{
    held::changes,
    mapped::{cuts, data_of},
};
use dunix_ids::Ino;
use dunix_volume::delegation::attr_after_write;
use dunix_wire::files::{Attr, Change, FileAnswer, FileReply, FileRequest, OpenMode, OwnFile};

/// Further into a file each write is asked for: its store may have no such offset (`EFBIG`).
const OFFSET_MAX: u64 = 1 << 40;

/// Of a longer file nothing is kept unless it is being read, too.
const UNREAD_BYTES_MAX: u64 = 256 << 10;

/// A request that the authority is to answer.
pub(crate) struct Referred {
    /// What it is asked.
    pub(crate) request: FileRequest,
    /// It has to know all changes first.
    pub(crate) after_changes: bool,
    /// Offset and size of the read for which whole blocks are asked.
    wanted: Option<(u64, u32)>,
    tick: u64,
}

impl Delegated {
    /// `None`: the authority does.
    pub(super) fn answer_about_data(
        &mut self,
        request: &FileRequest,
        payload: &[u8],
        attr: Option<&Attr>,
        opens: impl FnOnce(Ino) -> u32,
    ) -> Option<Turn> {
        match *request {
            FileRequest::Read { ino, .. } | FileRequest::Write { ino, .. } if !self.has(ino) => {
                self.claim(ino);
                None
            }
            FileRequest::Read { ino, offset, size } => {
                let data = self.blocks.read(ino, offset, size)?;
                Some(Turn::Here(FileAnswer::of(Ok(FileReply::Bytes)), data, None))
            }
            FileRequest::Write { ino, offset, append, from_cache: false, .. }
                if offset < OFFSET_MAX
                    && self.may_change(ino)
                    && (!append || self.is_end(ino, offset + payload.len() as u64))
                    && self.owner(ino).is_some_and(|user| self.outlook.has_room(user)) =>
            {
                let file = self.files.get_mut(&ino)?;
                let drop_pages =
                    std::mem::replace(&mut file.has_pages, opens(ino) > 1).then_some(ino);
                let (bytes, at) = (u32::try_from(payload.len()).ok()?, self.outlook.now());
                let answer = FileAnswer::of(Ok(FileReply::Written(bytes)));
                let offset = (!append).then_some(offset);
                let after = attr.and_then(|attr| attr_after_write(attr, offset, bytes, at));
                let after = after.into_iter().collect();
                self.keep(ino, offset, payload);
                let answering = self.directories.iter_mut().filter(|dir| dir.ended.is_none());
                answering.for_each(|dir| dir.delegation.written(ino, at));
                let change = Change::Made { request: request.clone(), bytes, ino: Ino(0), at };
                let excess = self.note(change, payload);
                Some(Turn::Here(FileAnswer { drop_pages, after, ..answer }, Vec::new(), excess))
            }
            FileRequest::Map { ino } => {
                self.files.get_mut(&ino)?.is_mapped = true;
                self.give_up(ino);
                None
            }
            _ => None,
        }
    }

    /// Whether the append that is being answered ends where its kernel believes. Otherwise the authority says where.
    fn is_end(&self, ino: Ino, end: u64) -> bool {
        let is_told =
            |dir: &Directory| dir.ended.is_none() && dir.delegation.is_size_after_write(ino, end);
        self.files.get(&ino).is_some_and(|file| file.is_end_known)
            || self.directories.iter().any(is_told)
    }

    fn owner(&self, ino: Ino) -> Option<u32> {
        let mut directories = self.directories.iter().filter(|dir| dir.ended.is_none());
        directories.find_map(|dir| dir.delegation.owner(ino)).or(self.files.get(&ino)?.owner)
    }

    fn keep(&mut self, ino: Ino, offset: Option<u64>, data: &[u8]) {
        self.touch(ino);
        let is_short = self.blocks.end(ino).is_some_and(|end| end < UNREAD_BYTES_MAX);
        if self.is_kept(ino) || is_short && self.has(ino) {
            self.blocks.write(ino, offset, data);
        } else {
            self.blocks.forget(ino);
        }
    }

    /// Takes notice of what a directory of this node has answered.
    pub(super) fn answered_here(&mut self, request: &FileRequest, answer: &FileAnswer) {
        self.prefetched.overhear(request, answer);
        let empty = match answer.result {
            Ok(FileReply::Created { attr, .. }) => Some(attr.ino),
            Ok(_) if cuts(request) => data_of(request).next(),
            _ => None,
        };
        if let Some(ino) = empty {
            self.forget_data(ino);
            self.blocks.begin(ino);
        }
    }

    /// Whether blocks of a file are kept however long it is.
    fn is_kept(&self, ino: Ino) -> bool {
        self.files.get(&ino).is_some_and(|file| file.is_read) && self.has(ino)
    }

    fn touch(&mut self, ino: Ino) {
        self.tick += 1;
        if let Some(file) = self.files.get_mut(&ino) {
            file.changed = self.tick;
        }
    }

    pub(super) fn forget_data(&mut self, ino: Ino) {
        self.files.entry(ino).and_modify(|file| file.is_end_known = false);
        self.touch(ino);
        self.blocks.forget(ino);
    }

    /// Whether the authority has yet to hear of writes to a file.
    pub(crate) fn is_written(&self, ino: Ino) -> bool {
        self.backlog.is_written(ino)
    }

    /// Says what to ask the authority, whose [turn](Turn) it has just been found to be.
    pub(super) fn refer(&mut self, mut request: FileRequest, after_changes: bool) -> Referred {
        disturbed(&request).for_each(|ino| self.prefetched.races.enter(ino));
        let mut wanted = None;
        if let FileRequest::Read { ino, offset, size } = &mut request
            && self.is_kept(*ino)
            && let Some(around) = self.blocks.around(*ino, *offset, *size)
        {
            wanted = Some((*offset, *size));
            (*offset, *size) = around;
        }
        Referred { request, after_changes, wanted, tick: self.tick }
    }

    /// Takes notice of what the authority has granted, done with a payload, or read. Returns the part of its `data` that was wanted.
    pub(crate) fn answered<'a>(
        &mut self,
        (referred, payload): (&Referred, &[u8]),
        answer: &FileAnswer,
        data: &'a [u8],
    ) -> &'a [u8] {
        disturbed(&referred.request).for_each(|ino| self.prefetched.races.leave(ino));
        self.prefetched.overhear(&referred.request, answer);
        if let (FileRequest::Write { ino, .. }, Ok(_)) = (&referred.request, &answer.result) {
            self.files.entry(*ino).and_modify(|file| file.is_copied = true);
        }
        let is_same = |ino| self.files.get(&ino).is_some_and(|file| file.changed <= referred.tick);
        match (&referred.request, &answer.result) {
            (&FileRequest::Read { ino, offset, size }, Ok(_))
                if let Some(wanted) = referred.wanted =>
            {
                if is_same(ino) {
                    self.blocks.fill(ino, (offset, size), data);
                }
                let before = usize::try_from(wanted.0 - offset).unwrap_or(usize::MAX);
                let data = data.get(before..).unwrap_or_default();
                return &data[..data.len().min(wanted.1 as usize)];
            }
            (
                FileRequest::Mkdir { parent, name, .. },
                &Ok(FileReply::Delegated { attr, numbers, .. }),
            ) => {
                self.begin((*parent, name.clone()), attr, numbers, referred.tick);
            }
            (FileRequest::Create { .. }, &Ok(FileReply::Created { attr, handle, .. }))
                if answer.is_claimed
                    && self.is_unrecalled(attr.ino, referred.tick)
                    && !self.files.contains_key(&attr.ino) =>
            {
                self.files.insert(attr.ino, OpenFile::own(handle, attr.uid));
                self.blocks.begin(attr.ino);
            }
            // What was appended may have been read by now, with the new end.
            (
                &FileRequest::Write { ino, offset, append: false, .. },
                &Ok(FileReply::Written(bytes)),
            ) if bytes as usize == payload.len() && is_same(ino) => {
                self.keep(ino, Some(offset), payload);
            }
            (&FileRequest::Write { ino, append: true, .. }, Ok(FileReply::Written(_)))
                if is_same(ino) =>
            {
                self.forget_data(ino);
                self.files.entry(ino).and_modify(|file| file.is_end_known = true);
            }
            (request, _) if changes(request) => {
                data_of(request).for_each(|ino| self.forget_data(ino))
            }
            _ => {}
        }
        data
    }

    /// A file was opened, or created; `opens` counts this one.
    pub(crate) fn opened(&mut self, file: OwnFile, mode: OpenMode, opens: u32) {
        let OwnFile { ino, handle } = file;
        if mode.write {
            let file = self.files.entry(ino).or_default();
            file.handles.push(handle);
            self.handles.insert(handle, ino);
            self.touch(ino);
        }
        if let Some(file) = self.files.get_mut(&ino) {
            file.has_pages |= opens > 1;
            file.is_read |= mode.read || opens as usize > file.handles.len();
        }
    }

    /// Returns the file if the handle was one for writing.
    pub(super) fn close(&mut self, handle: u64) -> Option<Ino> {
        let ino = self.handles.remove(&handle)?;
        let file = self.files.get_mut(&ino)?;
        file.close(handle);
        if file.handles.is_empty() {
            self.files.remove(&ino);
            if !self.has(ino) {
                self.blocks.forget(ino);
            }
        }
        Some(ino)
    }

    fn claim(&mut self, ino: Ino) {
        self.tick += 1;
        if let Some(handle) = self.files.get_mut(&ino).and_then(|file| file.try_claim(self.tick)) {
            self.errands.claim = Some((OwnFile { ino, handle }, self.tick));
        }
    }

    /// The claim of this tick has its answer.
    pub(crate) fn claimed(&mut self, ino: Ino, tick: u64, answer: &FileAnswer) {
        self.forget_data(ino);
        if let Some(file) = self.files.get_mut(&ino) {
            file.answered(tick, answer.result.is_ok());
        }
    }

    pub(super) fn give_up(&mut self, ino: Ino) {
        self.forget_data(ino);
        if let Some(file) = self.files.get_mut(&ino) {
            file.give_up();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kernel_knows_the_end_if_it_was_right_since_the_grant() {
        let (mut node, ino) = (Delegated::default(), Ino(9));
        node.opened(OwnFile { ino, handle: 1 }, OpenMode { write: true, ..OpenMode::READ }, 1);
        let (append, from_cache, unprivileged) = (true, false, false);
        let write = FileRequest::Write { ino, offset: 0, append, from_cache, unprivileged };
        for (reply, is_overtaken, is_known) in [
            (FileReply::Written(1), false, true),
            (FileReply::Written(1), true, false),
            (FileReply::Written(1), false, true),
            (FileReply::Appended { bytes: 1, end: 9 }, false, false),
        ] {
            let referred = node.refer(write.clone(), false);
            if is_overtaken {
                node.claimed(ino, 0, &FileAnswer::of(Ok(FileReply::Done)));
            }
            node.answered((&referred, b"x".as_slice()), &FileAnswer::of(Ok(reply)), &[]);
            assert_eq!(node.is_end(ino, 1), is_known);
        }
    }
}
