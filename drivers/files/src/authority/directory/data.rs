//! Verbs on data.

use super::{Ask, Directory, Handle, OpenFile, Outcome, State, Store, Verdict};
use crate::{
    HANDLES_MAX,
    authority::{
        access_of,
        data::{COPY_BYTES_MAX, write_back, written_at},
    },
    lock,
};
use dunix_ids::{Ino, NodeId};
use dunix_volume::Access;
use dunix_wire::files::{Errno, FileReply, Kind, OpenMode, PAYLOAD_BYTES_MAX, Recall};
use std::sync::Arc;

impl<S: Store> State<S> {
    /// Notes an open.
    pub(super) fn add_open(
        &mut self,
        (node, handle): (NodeId, u64),
        ino: Ino,
        open: OpenMode,
        file: Arc<S::File>,
    ) -> Result<Access, Errno> {
        if self.handles.len() >= HANDLES_MAX {
            return Err(Errno::ENFILE);
        }
        let is_writable = open.write;
        let shared = self.open.entry(ino).or_insert_with(|| OpenFile {
            file: Arc::clone(&file),
            appending: Arc::default(),
            path: (!S::IS_STEADY).then(|| self.places.path(ino).ok()).flatten(),
            is_writable,
            opens: 0,
            writers: 0,
        });
        if is_writable && !shared.is_writable {
            (shared.file, shared.is_writable) = (file, true);
        }
        shared.opens += 1;
        let access = match access_of(open) {
            Access::Cached if !S::IS_STEADY => Access::Direct,
            access => access,
        };
        let access = self.holders.opened(ino, node, access);
        shared.writers += usize::from(access != Access::Cached);
        self.handles.insert(handle, Handle { node, ino, access, only_reads: !open.write });
        if access == Access::Cached {
            self.lasting.insert(handle, ino);
        }
        Ok(access)
    }

    /// What to recall so that a file is closed, if too many are open and its readers have done.
    fn take_excess(&mut self) -> Vec<(NodeId, Recall)> {
        let oldest = (self.open.len() > self.open_max).then(|| self.lasting.pop_first()).flatten();
        let Some((_, ino)) = oldest else { return Vec::new() };
        self.holders.readers(ino).into_iter().map(|node| (node, Recall::Attr(ino))).collect()
    }

    /// Notes the end of an open. Returns the file if nobody has it open any more and no name leads to it.
    pub(super) fn closed(&mut self, ino: Ino, access: Access) -> Option<Arc<S::File>> {
        let shared = self.open.get_mut(&ino)?;
        shared.opens -= 1;
        shared.writers -= usize::from(access != Access::Cached);
        let last = if shared.opens == 0 { self.open.remove(&ino) } else { None };
        last.filter(|_| self.places.path(ino).is_err()).map(|last| last.file)
    }

    pub(super) fn opened(&self, ino: Ino, writes: bool) -> Option<Arc<S::File>> {
        let shared = self.open.get(&ino).filter(|shared| shared.is_writable || !writes);
        shared.map(|shared| Arc::clone(&shared.file))
    }
}

impl<S: Store> Directory<S> {
    /// Opens the data of a file. To be called by who [uses names](Directory::using_names).
    pub(super) fn data(&self, ino: Ino, writes: bool) -> Result<Arc<S::File>, Errno> {
        if let Some(file) = self.state().opened(ino, writes) {
            return Ok(file);
        }
        match self.state().places.file(ino)?.1 {
            Kind::File => {}
            Kind::Directory => return Err(Errno::EISDIR),
            _ => return Err(Errno::EINVAL),
        }
        let found = self.locate(ino)?;
        self.store.open(&found, writes).map(Arc::new)
    }

    /// Cuts a file, or adds zeros. To be called by who [uses names](Directory::using_names).
    pub(super) fn resize(&self, ino: Ino, size: u64) -> Result<(), Errno> {
        let data = self.data(ino, true)?;
        // A server may go by the name that it had when it was opened.
        let file = if S::IS_STEADY { Arc::clone(&data) } else { self.locate(ino)? };
        self.writable()?.resize(&file, size)?;
        self.store.note_size(&data, size);
        Ok(())
    }

    /// Has the readers of a file go on by a descriptor that does not write, if nobody writes any more. Nodes keep their opens for long, and
    /// meanwhile the machine could not execute it (`ETXTBSY`).
    pub(super) fn end_writing(&self, ino: Ino) {
        let is_only_read = |open: &&mut OpenFile<S::File>| open.is_writable && open.writers == 0;
        let file = self.state().open.get_mut(&ino).filter(is_only_read).map(|it| it.file.clone());
        let Some(Ok(reading)) = file.as_ref().map(|file| self.store.open(file, false)) else {
            return;
        };
        if let Some(open) = self.state().open.get_mut(&ino).filter(is_only_read) {
            (open.file, open.is_writable) = (Arc::new(reading), false);
        }
    }

    /// Whether an open file has no name at all. The store is asked only if none is known.
    fn is_removed(&self, ino: Ino) -> bool {
        let state = self.state();
        let file = state.opened(ino, false).filter(|_| state.places.path(ino).is_err());
        drop(state);
        file.is_some_and(|file| self.store.attr(&file).is_ok_and(|attr| attr.nlink == 0))
    }
}

impl<S: Store> Ask<'_, S> {
    pub(super) fn open(self, ino: Ino, open: OpenMode) -> Verdict {
        let _names = self.directory.using_names();
        let mut changed = None;
        if open.truncate {
            self.directory.resize(ino, 0)?;
            changed = Some(self.directory.state().holders.changed_data(ino, self.from, false));
        }
        let (handle, cached) = self.add_open(ino, open)?;
        let mut outcome = Outcome::of(FileReply::Opened { handle, cached });
        if cached && self.directory.is_removed(ino) {
            outcome.answer.unnamed = Some(ino);
        }
        Ok(match changed {
            Some(changed) => outcome.changing(ino, changed),
            None => {
                Outcome { at_once: true, ..outcome.recalling(self.directory.state().take_excess()) }
            }
        })
    }

    /// Opens a file for the asker. Returns the handle, and whether pages may be kept.
    pub(super) fn add_open(self, ino: Ino, open: OpenMode) -> Result<(u64, bool), Errno> {
        let file = self.directory.data(ino, open.write)?;
        let mut state = self.directory.state();
        let handle = state.next_handle;
        let access = state.add_open((self.from, handle), ino, open, file)?;
        state.next_handle += 1;
        Ok((handle, access == Access::Cached))
    }

    /// The data of a file that somebody has open, or had a moment ago.
    fn data(self, ino: Ino, writes: bool) -> Result<Arc<S::File>, Errno> {
        if let Some(file) = self.directory.state().opened(ino, writes) {
            return Ok(file);
        }
        let _names = self.directory.using_names();
        self.directory.data(ino, writes)
    }

    pub(super) fn read(self, ino: Ino, offset: u64, size: u32) -> Verdict {
        let size = usize::try_from(size).unwrap_or(usize::MAX).min(PAYLOAD_BYTES_MAX);
        let opened = self.directory.state().opened(ino, false);
        let file = match opened {
            Some(file) => file,
            None => {
                self.may_take_long()?;
                self.data(ino, false)?
            }
        };
        Ok(Outcome::bytes(self.directory.store.read(&file, offset, size, self.effort)?))
    }

    pub(super) fn write(
        self,
        ino: Ino,
        (offset, append): (u64, bool),
        from_cache: bool,
        data: &[u8],
    ) -> Verdict {
        let file = self.data(ino, true)?;
        let write = |part: &[u8]| {
            self.directory.writable()?.write(&file, (!append).then_some(offset), part)
        };
        let (start, written) = if append {
            let turn =
                self.directory.state().open.get(&ino).map(|open| Arc::clone(&open.appending));
            let turn = turn.unwrap_or_default();
            let _turn = lock(&turn);
            (S::length(&file)?.unwrap_or(offset), write(data)?)
        } else if from_cache && let Some(size) = S::length(&file)? {
            (offset, write_back(size, offset, data, write)?)
        } else {
            (offset, write(data)?)
        };
        let changed = self.directory.state().holders.changed_data(ino, self.from, from_cache);
        let outcome = Outcome::of(written_at(start, written, offset)?).changing(ino, changed);
        Ok(Outcome { at_once: from_cache, ..outcome })
    }

    pub(super) fn fsync(self, ino: Ino, data_only: bool) -> Verdict {
        let opened = self.directory.state().opened(ino, false);
        let file = match opened {
            Some(file) => file,
            None => {
                let _names = self.directory.using_names();
                let found = self.directory.locate(ino)?;
                Arc::new(self.directory.store.open(&found, false)?)
            }
        };
        self.directory.store.sync(&file, data_only)?;
        Ok(Outcome::of(FileReply::Done))
    }

    pub(super) fn fallocate(self, ino: Ino, part: (u64, u64), mode: i32) -> Verdict {
        let file = self.data(ino, true)?;
        self.directory.writable()?.allocate(&file, part, mode)?;
        let changed = self.directory.state().holders.changed_data(ino, self.from, false);
        Ok(Outcome::of(FileReply::Done).changing(ino, changed))
    }

    pub(super) fn lseek(self, ino: Ino, offset: u64, hole: bool) -> Verdict {
        let file = self.data(ino, false)?;
        Ok(Outcome::of(FileReply::Offset(self.directory.store.seek(&file, offset, hole)?)))
    }

    pub(super) fn copy_range(self, from: (Ino, u64), to: (Ino, u64), length: u64) -> Verdict {
        let (source, target) = (self.data(from.0, false)?, self.data(to.0, true)?);
        let length = usize::try_from(length.min(COPY_BYTES_MAX)).map_err(|_| Errno::EINVAL)?;
        let copied = self.directory.writable()?.copy((&source, from.1), (&target, to.1), length)?;
        let changed = self.directory.state().holders.changed_data(to.0, self.from, false);
        let copied = u32::try_from(copied).map_err(|_| Errno::EIO)?;
        Ok(Outcome::of(FileReply::Written(copied)).changing(to.0, changed))
    }
}
