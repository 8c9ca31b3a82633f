//! Verbs on data.

use super::{
    Ask, Authority, Effort, Fail, Outcome, State, Verdict, durable::Changing, names::Made,
};
use crate::{
    body::Keep,
    host::{date, errno},
    journal::Change,
    lower,
};
use dunix_ids::{Ino, NodeId};
use dunix_linux::{fault, unzeroed};
use dunix_volume::{Access, Appended, Changed, tree::New};
use dunix_wire::files::{
    Attr, Errno, FileReply, FileRequest, Kind, OWN_HANDLE, OpenMode, PAYLOAD_BYTES_MAX, SetAttr,
};
use rustix::{
    fs::{AtFlags, FallocateFlags, SeekFrom, StatxFlags, statx},
    io::ReadWriteFlags,
};
use std::{fs::File, io::IoSlice, os::fd::AsFd, os::unix::fs::FileExt, sync::Arc};

/// Copying more than this at once would let the asker wait for too long.
pub(super) const COPY_BYTES_MAX: u64 = 8 << 20;
/// So much is copied from memory in less time than it takes to wake another thread.
const COPIED_PROMPTLY_MAX: u32 = 128 << 10;
const ENXIO: Errno = Errno(6);

/// How data are written.
#[derive(Clone, Copy)]
pub(super) struct How {
    pub(super) append: bool,
    pub(super) from_cache: bool,
    pub(super) unprivileged: bool,
}

impl Authority {
    /// Whether a node does not have a file open yet, and nobody is writing it.
    pub(crate) fn is_worth_sending(&self, ino: Ino, node: NodeId) -> bool {
        let state = self.state();
        !state.holders.may_be_written(ino) && !state.holders.readers(ino).contains(&node)
    }
}

impl<'a> Ask<'a> {
    pub(super) fn open(self, ino: Ino, open: OpenMode) -> Verdict {
        let attr = self.unnumbered().with_state(|state| state.tree.attr(ino))?;
        let (mut recalls, mut stamp) = (Vec::new(), None);
        if open.read && !open.truncate && self.told.is_none() {
            // What cannot be read is refused now, not at the first read.
            let file = self.reader(ino)?;
            if let (Some(file), false) = (file, self.is_object(ino)?) {
                recalls = self.check_size(&attr, &file)?;
                stamp = self.authority.is_outlived().then(|| lower::stamp(&file)).transpose()?;
            }
        }
        let mut changed = None;
        if open.truncate {
            self.unnumbered().resize(&attr, 0)?;
            let set = SetAttr { size: Some(0), ..SetAttr::default() };
            self.with_state(|state| {
                // First: the change of the size takes privileges without a word.
                changed = Some(self.change_data(state, ino, false, true));
                state.tree.set_attr(ino, set, self.now())
            })?;
        }
        let (handle, cached) = self.with_state(|state| {
            let opened = self.add_handle(state, ino, open)?;
            stamp.into_iter().for_each(|stamp| state.tree.stamp(ino, stamp));
            Ok(opened)
        })?;
        let mut outcome = Outcome::of(FileReply::Opened { handle, cached }).recalling(recalls);
        // After the open is noted: who takes the last name later recalls it.
        if cached && self.authority.state().tree.attr(ino).is_ok_and(|attr| attr.nlink == 0) {
            outcome.answer.unnamed = Some(ino);
        }
        Ok(match changed {
            Some(changed) => outcome.changing(ino, changed),
            None => outcome,
        })
    }

    pub(super) fn create(self, request: &FileRequest, open: OpenMode) -> Verdict {
        let Made { attr, lease, recalls } = match self.new_inode(request, &[]) {
            Err(Fail::Errno(Errno::EEXIST)) if New::may_exist(request) => Err(Errno::ESTALE.into()),
            made => made,
        }?;
        let opened = self.add_handle(&mut self.authority.state(), attr.ino, open);
        let (handle, cached) = opened.inspect_err(|_| self.authority.unused(attr.ino))?;
        let reply = FileReply::Created { attr, lease, handle, cached };
        Ok(Outcome::of(reply).recalling(recalls))
    }

    pub(super) fn read(self, ino: Ino, offset: u64, size: u32) -> Verdict {
        let size = usize::try_from(size).unwrap_or(usize::MAX).min(PAYLOAD_BYTES_MAX);
        let Some(file) = self.reader(ino)? else {
            return Ok(Outcome::bytes(Vec::new()));
        };
        Ok(Outcome::bytes(read(&file, offset, size, self.effort)?))
    }

    pub(super) fn write(self, ino: Ino, offset: u64, how: How, data: &[u8]) -> Verdict {
        let (number, this) = (self.number, self.unnumbered());
        let (file, _changing) = this.writer(ino, Keep::All)?;
        let write = |part: &[u8]| {
            file.write_at(part, offset).map_err(|error| crate::host::io_errno(&error))
        };
        let (start, written) = match number {
            _ if how.from_cache => (offset, write_back(length_of(&file)?, offset, data, write)?),
            _ if !how.append => (offset, write(data)?),
            None => this.body(ino)?.append(|| append(&file, data))?,
            Some(number) => this.append_once(ino, number, &file, data)?,
        };
        date(&file, self.now())?;
        let changed = self.changed_data(ino, how.from_cache, how.unprivileged)?;
        let outcome = Outcome::of(written_at(start, written, offset)?).changing(ino, changed);
        Ok(Outcome { at_once: how.from_cache, ..outcome })
    }

    /// As [`append`], what another life of the authority may be asked for again: by the file's size that can tell whether it is there.
    fn append_once(
        self,
        ino: Ino,
        number: u64,
        file: &File,
        data: &[u8],
    ) -> Result<(u64, usize), Fail> {
        let body = self.body(ino)?;
        let written = body.append(|| {
            let size = length_of(file)?;
            let there =
                self.authority.torn.written((self.from, number), (file, size), data).unwrap_or(0);
            let data = &data[there..];
            let appended = Appended { ino, end: size.saturating_add(data.len() as u64) };
            let mut state = self.authority.state();
            let answered = state.answered.note(self.from, number, Some(appended));
            self.authority.record(&mut state, answered);
            drop(state);
            self.authority.make_durable();
            fault::reach("append", "noted");
            write_at_end(file, data).map(|written| (size - there as u64, there + written))
        });
        Ok(written?)
    }

    pub(super) fn fsync(self, ino: Ino, data_only: bool) -> Verdict {
        self.may_take_long()?;
        let attr = self.with_state(|state| state.tree.attr(ino))?;
        if attr.kind == Kind::File
            && self.is_object(ino)?
            && let Some(file) = self.reader(ino)?
        {
            let synced = if data_only { file.sync_data() } else { file.sync_all() };
            synced.map_err(|error| crate::host::io_errno(&error))?;
            // A full disk does without this record.
            if self.authority.journal.as_ref().is_some_and(|it| it.make_room(Change::Other).is_ok())
            {
                self.with_state(|state| {
                    state.tree.synced(ino);
                    Ok(())
                })?;
            }
        }
        self.authority.sync()?;
        // Only now: a flush that was under way has ended.
        self.authority.objects.take_loss(ino)?;
        Ok(Outcome::of(FileReply::Done))
    }

    pub(super) fn syncfs(self) -> Verdict {
        self.may_take_long()?;
        self.authority.objects.sync()?;
        self.authority.sync()?;
        self.authority.objects.take_any_loss()?;
        Ok(Outcome::of(FileReply::Done))
    }

    pub(super) fn fallocate(self, ino: Ino, offset: u64, length: u64, mode: i32) -> Verdict {
        self.may_take_long()?;
        let flags = u32::try_from(mode).ok().and_then(FallocateFlags::from_bits);
        let flags = flags.ok_or(Errno::EOPNOTSUPP)?;
        let (file, _changing) = self.writer(ino, Keep::All)?;
        rustix::fs::fallocate(&file, flags, offset, length).map_err(errno)?;
        date(&file, self.now())?;
        let changed = self.changed_data(ino, false, true)?;
        Ok(Outcome::of(FileReply::Done).changing(ino, changed))
    }

    /// What others are to forget after a change of data. `drops`: privileges go with it; where the kernel
    /// does not say of a call whether its caller could keep them, they go in any case.
    fn changed_data(self, ino: Ino, from_cache: bool, drops: bool) -> Result<Changed, Fail> {
        self.with_state(|state| Ok(self.change_data(state, ino, from_cache, drops)))
    }

    pub(super) fn change_data(
        self,
        state: &mut State,
        ino: Ino,
        from_cache: bool,
        drops: bool,
    ) -> Changed {
        let dropped = drops && state.tree.drop_privilege(ino);
        let mut changed = match self.told {
            // Its node does not hear that it is to drop its pages.
            Some(_) => state.holders.changed_in_place(ino, self.from),
            None => state.holders.changed_data(ino, self.from, from_cache),
        };
        if dropped {
            changed.recalls.extend(state.holders.lost_privilege(ino));
        }
        changed
    }

    pub(super) fn lseek(self, ino: Ino, offset: u64, hole: bool) -> Verdict {
        let Some(file) = self.reader(ino)? else {
            return Err(ENXIO.into());
        };
        let to = if hole { SeekFrom::Hole(offset) } else { SeekFrom::Data(offset) };
        Ok(Outcome::of(FileReply::Offset(rustix::fs::seek(&file, to).map_err(errno)?)))
    }

    pub(super) fn copy_range(self, from: (Ino, u64), to: (Ino, u64), length: u64) -> Verdict {
        if let (Effort::Prompt, Ok(size @ ..=COPIED_PROMPTLY_MAX)) =
            (self.effort, u32::try_from(length))
        {
            let data = self.read(from.0, from.1, size)?.payload;
            if !data.is_empty() {
                return self.write(
                    to.0,
                    to.1,
                    How { append: false, from_cache: false, unprivileged: true },
                    &data,
                );
            }
        }
        self.may_take_long()?;
        let Some(source) = self.reader(from.0)? else {
            return Ok(Outcome::of(FileReply::Written(0)));
        };
        let (target, _changing) = self.writer(to.0, Keep::All)?;
        let (mut from_offset, mut to_offset) = (from.1, to.1);
        let length = usize::try_from(length.min(COPY_BYTES_MAX)).map_err(|_| Errno::EINVAL)?;
        let copied = rustix::fs::copy_file_range(
            &source,
            Some(&mut from_offset),
            &target,
            Some(&mut to_offset),
            length,
        )
        .map_err(errno)?;
        if copied > 0 {
            date(&target, self.now())?;
        }
        let changed = self.changed_data(to.0, false, true)?;
        let copied = u32::try_from(copied).map_err(|_| Errno::EIO)?;
        Ok(Outcome::of(FileReply::Written(copied)).changing(to.0, changed))
    }

    /// Sets the size of a file's data.
    pub(super) fn resize(self, attr: &Attr, size: u64) -> Result<(), Fail> {
        if attr.kind == Kind::Directory {
            return Err(Errno::EISDIR.into());
        }
        if attr.kind != Kind::File {
            return Err(Errno::EINVAL.into());
        }
        let keep = if size == 0 { Keep::Nothing } else { Keep::All };
        let (file, _changing) = self.writer(attr.ino, keep)?;
        file.set_len(size).map_err(|error| crate::host::io_errno(&error))?;
        fault::reach("resize", "cut");
        Ok(date(&file, self.now())?)
    }

    /// Returns a file to read from; `None` is an empty one. EIO if its object is lost.
    fn reader(self, ino: Ino) -> Result<Option<Arc<File>>, Fail> {
        let (body, stores) = (self.body(ino)?, self.authority.stores());
        let file = body.reader(stores)?;
        if file.is_some() || !self.authority.state().tree.needs_object(ino) {
            return Ok(file);
        }
        // It may have got one just now.
        Ok(Some(body.reader(stores)?.ok_or(Errno::EIO)?))
    }

    /// Returns the file that a change of data goes to, an object from now on, and what is held until that is made.
    fn writer(self, ino: Ino, keep: Keep) -> Result<(Arc<File>, Option<Changing<'a>>), Fail> {
        self.keep_order(ino)?;
        let body = self.body(ino)?;
        let copies = !self.is_object(ino)?;
        if copies {
            self.may_take_long()?;
        } else if let Some(file) = body.open_object() {
            return Ok((file, self.authority.changing(ino)));
        } else if matches!(keep, Keep::All) && self.authority.state().tree.needs_object(ino) {
            // A new object would hide the loss of its last one.
            self.reader(ino)?;
        }
        let attr = self.with_state(|state| state.tree.attr(ino))?;
        let file = body.writer(self.authority.stores(), keep, &attr)?;
        let changing = self.authority.changing(ino);
        if copies {
            fault::reach("copy-up", "copied");
            self.with_state(|state| {
                state.tree.copied_up(ino);
                Ok(())
            })?;
        }
        Ok((file, changing))
    }

    pub(super) fn add_handle(
        self,
        state: &mut State,
        ino: Ino,
        open: OpenMode,
    ) -> Result<(u64, bool), Errno> {
        let handle = self.told.map_or(state.next_handle, |(number, _)| number.0 | OWN_HANDLE);
        if let Some((number, _)) = self.told {
            if !state.grants.may_number(self.from, number) {
                return Err(Errno::EINVAL);
            }
            // Who has emptied a file knows its attributes again.
            state.holders.lend_attr(ino, self.from);
            if let Some(reclaimed) = state.handles.get(&handle) {
                return Ok((handle, reclaimed.access == Access::Cached));
            }
        }
        let access = state.add_open(self.from, handle, ino, open)?;
        state.next_handle += u64::from(self.told.is_none());
        Ok((handle, access == Access::Cached))
    }
}

/// Reads `size` bytes, or fewer up to the end of the file.
pub(super) fn read(file: &File, offset: u64, size: usize, effort: Effort) -> Result<Vec<u8>, Fail> {
    let is_prompt = effort == Effort::Prompt;
    let flags = if is_prompt { ReadWriteFlags::NOWAIT } else { ReadWriteFlags::empty() };
    let mut data: Vec<u8> = Vec::new();
    while data.len() < size {
        let at = offset.saturating_add(data.len() as u64);
        match unzeroed::read_at(file.as_fd(), at, size - data.len(), flags, &mut data) {
            Ok(0) => break,
            // The host has not all of it in memory.
            Err(_) if is_prompt => return Err(Fail::Deferred),
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(errno(error).into()),
        }
    }
    Ok(data)
}

/// Asks for no times: NFS would write the file back for them, and others would date the next write anew.
pub(super) fn length_of(file: &File) -> Result<u64, Errno> {
    Ok(statx(file, c"", AtFlags::EMPTY_PATH, StatxFlags::SIZE).map_err(errno)?.stx_size)
}

/// Has pages of a mapping written up to the `size` of their file: their kernel may not have heard of a cut. The rest counts as written.
pub(super) fn write_back(
    size: u64,
    offset: u64,
    pages: &[u8],
    write: impl FnOnce(&[u8]) -> Result<usize, Errno>,
) -> Result<usize, Errno> {
    let bytes = usize::try_from(size.saturating_sub(offset)).unwrap_or(usize::MAX).min(pages.len());
    let written = write(&pages[..bytes])?;
    Ok(if written == bytes { pages.len() } else { written })
}

/// The answer to a write that has begun at `start`, and whose request has named `offset`.
pub(super) fn written_at(start: u64, bytes: usize, offset: u64) -> Result<FileReply, Errno> {
    let bytes = u32::try_from(bytes).map_err(|_| Errno::EIO)?;
    let end = start.saturating_add(bytes.into());
    Ok(if start == offset { FileReply::Written(bytes) } else { FileReply::Appended { bytes, end } })
}

/// Appends, for who does so alone. Returns where, and how many bytes.
fn append(file: &File, data: &[u8]) -> Result<(u64, usize), Errno> {
    Ok((length_of(file)?, write_at_end(file, data)?))
}

/// Appends; the host's lock of the file makes it one step, whoever else appends.
pub(super) fn write_at_end(file: &File, data: &[u8]) -> Result<usize, Errno> {
    rustix::io::pwritev2(file, &[IoSlice::new(data)], 0, ReadWriteFlags::APPEND).map_err(errno)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_written_back_beyond_the_end() {
        for (size, kept) in [(0, ""), (10, ""), (12, "pa"), (14, "page"), (u64::MAX, "page")] {
            let write = |part: &[u8]| {
                assert_eq!(part, kept.as_bytes());
                Ok(part.len())
            };
            assert_eq!(write_back(size, 10, b"page", write), Ok(4));
        }
        assert_eq!(write_back(12, 10, b"page", |_| Ok(1)), Ok(1), "the disk is full");
    }
}
