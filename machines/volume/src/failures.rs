//! Changes that have failed, perhaps half way: a file is made and cannot be opened, a disk is full after a part.
//!
//! A store does not say how far it got. So others forget what they would after a success, and the asker, whose kernel takes nothing to have
//! happened, does too.
//!
//! Invariant: the asker stays a holder of its names and attributes. Of what it has to itself it gets them again without asking.

use crate::{Changed, Holders};
use alloc::vec::Vec;
use dunix_ids::{Ino, NodeId};
use dunix_wire::files::{Errno, FileRequest, Name, NamePart, OpenMode, Recall, SetAttr};

/// Whether an error is taken to be found before anything is changed. Not `EPERM` and `EACCES`: a store may make a file, and refuse its owner.
#[must_use]
pub fn is_refusal(errno: Errno) -> bool {
    matches!(
        errno,
        Errno::EEXIST
            | Errno::EINVAL
            | Errno::EISDIR
            | Errno::ENAMETOOLONG
            | Errno::ENODATA
            | Errno::ENOENT
            | Errno::ENOTDIR
            | Errno::ENOTEMPTY
            | Errno::EOPNOTSUPP
            | Errno::EROFS
            | Errno::ESTALE
            | Errno::ETXTBSY
            | Errno::EXDEV
    )
}

impl Holders {
    /// Any part of a request of `by` may have been carried out.
    pub fn failed(&mut self, request: &FileRequest, by: NodeId, now_ms: u64) -> Changed {
        let recalls = match request {
            FileRequest::Write { ino, from_cache: true, .. } => {
                return self.changed_data(*ino, by, true);
            }
            FileRequest::Write { ino, .. }
            | FileRequest::Fallocate { ino, .. }
            | FileRequest::CopyRange { to: ino, .. }
            | FileRequest::Setattr { ino, set: SetAttr { size: Some(_), .. }, .. }
            | FileRequest::Open { ino, open: OpenMode { truncate: true, .. } } => {
                let mut recalls = self.changed_in_place(*ino, by).recalls;
                recalls.push((by, Recall::Attr(*ino)));
                return Changed { recalls, drop_own: true };
            }
            FileRequest::Setattr { ino, .. }
            | FileRequest::Setxattr { ino, .. }
            | FileRequest::Removexattr { ino, .. } => self.failed_attr(*ino, by),
            FileRequest::Create { name, .. } if name.0.is_empty() => Vec::new(),
            FileRequest::Mknod { parent, name, .. }
            | FileRequest::Mkdir { parent, name, .. }
            | FileRequest::Symlink { parent, name, .. }
            | FileRequest::Create { parent, name, .. }
            | FileRequest::Unlink { parent, name, .. }
            | FileRequest::Rmdir { parent, name, .. } => {
                self.failed_name(*parent, name, by, now_ms)
            }
            FileRequest::Link { ino, parent, name, .. } => {
                [self.failed_attr(*ino, by), self.failed_name(*parent, name, by, now_ms)].concat()
            }
            FileRequest::Rename { parent, name, new_parent, new_name, .. } => {
                let both = [(parent, name), (new_parent, new_name)];
                both.map(|(dir, name)| self.failed_name(*dir, name, by, now_ms)).concat()
            }
            _ => Vec::new(),
        };
        Changed { recalls, drop_own: false }
    }

    fn failed_attr(&mut self, ino: Ino, by: NodeId) -> Vec<(NodeId, Recall)> {
        let mut recalls = self.changed_attr(ino, by);
        recalls.push((by, Recall::Attr(ino)));
        recalls
    }

    fn failed_name(
        &mut self,
        dir: Ino,
        name: &Name,
        by: NodeId,
        now_ms: u64,
    ) -> Vec<(NodeId, Recall)> {
        let mut recalls = self.failed_attr(dir, by);
        recalls.extend(self.changed_name(dir, &name.0, by, now_ms));
        recalls.extend(self.changed_entry(dir, by));
        recalls
            .extend([(by, Recall::Names(dir, NamePart::of(&name.0))), (by, Recall::Listing(dir))]);
        recalls
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Access;
    use dunix_wire::files::Caller;

    const ASKER: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);
    const F: Ino = Ino(9);

    #[test]
    fn all_forget_a_name_that_may_have_been_made() {
        let mut holders = Holders::default();
        for node in [ASKER, OTHER] {
            holders.lend_attr(F, node);
            holders.listed(F, node);
            assert!(holders.lend_name(F, b"new", node, 0));
        }
        // The verb got so far, and its recalls went with its error.
        holders.changed_name(F, b"new", ASKER, 0);
        let (name, caller) = (Name(b"new".to_vec()), Caller { uid: 0, gid: 0, umask: 0 });
        let create = FileRequest::Create { parent: F, name, mode: 0, open: OpenMode::READ, caller };
        let recalls = holders.failed(&create, ASKER, 0).recalls;
        for recall in [Recall::Attr(F), Recall::Names(F, NamePart::of(b"new")), Recall::Listing(F)]
        {
            assert!(recalls.contains(&(ASKER, recall)) && recalls.contains(&(OTHER, recall)));
        }
        assert!(holders.has_attr(F, ASKER));
        holders.check_invariants();
    }

    #[test]
    fn all_forget_data_but_the_pages_that_are_being_written_back() {
        let mut holders = Holders::default();
        holders.opened(F, OTHER, Access::Cached);
        for from_cache in [false, true] {
            let write = FileRequest::Write {
                ino: F,
                offset: 0,
                append: false,
                from_cache,
                unprivileged: false,
            };
            let changed = holders.failed(&write, ASKER, 0);
            assert!(changed.recalls.contains(&(OTHER, Recall::Pages(F))));
            assert_ne!(changed.drop_own, from_cache);
        }
    }
}
