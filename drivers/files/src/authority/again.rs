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
        let mut tail = vec![0; data.len().checked_sub(usize::try_from(gap.end - size).ok()?)?];
        let start = size.checked_sub(tail.len() as u64)?;
        file.read_exact_at(&mut tail, start).ok()?;
        data.starts_with(&tail).then_some(tail.len())
    }
}

impl Ask<'_> {
    /// Answers what an earlier life has done. Others may not have heard of it.
    pub(super) fn made_before(self, request: &FileRequest, payload: &[u8]) -> Verdict {
        let recalls = self.with_state(|state| Ok(self.former_recalls(state, request)))?;
        let mut outcome = self.former_answer(request, payload)?;
        outcome.recalls.extend(recalls);
        Ok(outcome)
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
