//! Changes that a node asks for again, because an earlier life of the authority ended before it had answered.

use super::{Ask, Outcome, State, Verdict, following::Recalls};
use crate::objects::Objects;
use dunix_ids::NodeId;
use dunix_volume::{Answered, Appended};
use dunix_wire::files::{Errno, FileReply, FileRequest};
use std::{collections::BTreeMap, fs::File, ops::Range, os::unix::fs::FileExt};

/// Appends that an earlier life had begun, by node and number: from where their files ended then to where they were to.
pub(super) struct Torn(BTreeMap<(NodeId, u64), Range<u64>>);

impl Torn {
    /// Takes them out of what counts as made.
    pub(super) fn find(answered: &mut Answered, objects: &Objects) -> Torn {
        let size = |ino| objects.stat(ino).and_then(|stat| u64::try_from(stat.st_size).ok());
        let missing = answered.check_appended(|Appended { ino, end }| size(ino) >= Some(end));
        let gap = |(change, Appended { ino, end })| Some((change, size(ino)?..end));
        Torn(missing.into_iter().filter_map(gap).collect())
    }

    /// How many bytes of an append a file of this size ends with, if any.
    pub(super) fn written(
        &self,
        change: (NodeId, u64),
        (file, size): (&File, u64),
        data: &[u8],
    ) -> Option<usize> {
        let gap = self.0.get(&change).filter(|gap| gap.start == size)?;
        let there = data.len().checked_sub(usize::try_from(gap.end - size).ok()?)?;
        fill_in(file, size, &data[..there]).map(|()| there)
    }
}

/// Completes appended data that end there; `None`: something else is there. After a loss of power a file may have its new size, and zeros
/// where the disk had not got the bytes: ext4 does.
fn fill_in(file: &File, end: u64, data: &[u8]) -> Option<()> {
    let (start, mut found) = (end.checked_sub(data.len() as u64)?, vec![0; data.len()]);
    file.read_exact_at(&mut found, start).ok()?;
    if found == data {
        return Some(());
    }
    found.iter().zip(data).all(|(found, byte)| found == byte || *found == 0).then_some(())?;
    let written = file.write_all_at(data, start);
    written.inspect_err(|error| tracing::error!(%error, "appended data stay zeros")).ok()
}

impl Ask<'_> {
    /// [Completes](fill_in) what an earlier life has appended for a change, unless it has made one of so many `later` ones, and so had those data
    /// on disk. Returns what others have cached of them.
    pub(super) fn complete_append(self, number: u64, later: u64, data: &[u8]) -> Recalls {
        let appended = self.authority.state().answered.last_appended(self.from, number, later);
        let Some(Appended { ino, end }) = appended else { return Vec::new() };
        let _changing = self.authority.changing(ino);
        if let Ok(Some(file)) = self.authority.objects.open(ino) {
            fill_in(&file, end, data);
        }
        self.authority.state().holders.changed_in_place(ino, self.from).recalls
    }

    /// Answers what an earlier life has done. Others may not have heard of it.
    pub(super) fn made_before(self, number: u64, request: &FileRequest, payload: &[u8]) -> Verdict {
        let completed = self.complete_append(number, 0, payload);
        let recalls = self.with_state(|state| Ok(self.former_recalls(state, request)))?;
        Ok(self.former_answer(request, payload)?.recalling(completed).recalling(recalls))
    }

    fn former_recalls(self, state: &mut State, request: &FileRequest) -> Recalls {
        match request {
            FileRequest::Mknod { parent, name, .. }
            | FileRequest::Mkdir { parent, name, .. }
            | FileRequest::Symlink { parent, name, .. }
            | FileRequest::Link { parent, name, .. }
            | FileRequest::Create { parent, name, .. }
            | FileRequest::Unlink { parent, name, .. }
            | FileRequest::Rmdir { parent, name, .. } => self.changed_dir(state, *parent, &name.0),
            FileRequest::Rename { parent, name, new_parent, new_name, .. } => {
                let both = [(parent, name), (new_parent, new_name)];
                both.map(|(dir, name)| self.changed_dir(state, *dir, &name.0)).concat()
            }
            FileRequest::Write { ino, unprivileged, .. } => {
                self.change_data(state, *ino, false, *unprivileged).recalls
            }
            FileRequest::Setxattr { ino, .. } | FileRequest::Removexattr { ino, .. } => {
                state.holders.changed_attr(*ino, self.from)
            }
            _ => Vec::new(),
        }
    }

    fn former_answer(self, request: &FileRequest, payload: &[u8]) -> Verdict {
        match request {
            FileRequest::Mknod { parent, name, .. }
            | FileRequest::Mkdir { parent, name, .. }
            | FileRequest::Symlink { parent, name, .. }
            | FileRequest::Link { parent, name, .. } => self.lookup(*parent, name.check()?),
            // Nothing leads to the first one.
            FileRequest::Create { name, .. } if name.0.is_empty() => {
                self.find_room(request, payload)
            }
            FileRequest::Create { parent, name, open, .. } => {
                let outcome = self.lookup(*parent, name.check()?)?;
                let Ok(FileReply::Entry(attr, lease)) = outcome.answer.result else {
                    return Err(Errno::ESTALE.into());
                };
                let handle =
                    self.with_state(|state| Ok(self.add_handle(state, attr.ino, *open)?))?;
                let (handle, cached) = handle;
                Ok(Outcome::of(FileReply::Created { attr, lease, handle, cached }))
            }
            FileRequest::Write { .. } => {
                let written = u32::try_from(payload.len()).map_err(|_| Errno::EINVAL)?;
                Ok(Outcome::of(FileReply::Written(written)))
            }
            _ => Ok(Outcome::of(FileReply::Done)),
        }
    }
}
