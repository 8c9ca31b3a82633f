//! Verbs on attributes.

use super::{Ask, Outcome, Verdict};
use dunix_ids::Ino;
use dunix_volume::{Content, owners};
use dunix_wire::files::{
    By, Errno, FileReply, Kind, Lease, SetAttr, SetTime, XATTR_BYTES_MAX, is_acl,
};

impl Ask<'_> {
    pub(super) fn getattr(self, ino: Ino) -> Verdict {
        let (attr, lease) = self.with_state(|state| {
            let attr = state.tree.attr(ino)?;
            Ok((attr, self.lease(state, ino, None)))
        })?;
        Ok(Outcome::of(FileReply::Attr(self.present(attr)?, lease)))
    }

    pub(super) fn rights(self, dir: Ino) -> Verdict {
        let lent = self.with_state(|state| {
            let attr = state.tree.attr(dir)?;
            let is_plain = attr.kind == Kind::Directory
                && state.tree.last_attr(dir).is_none()
                && !state.is_left(dir, self.authority.now_ms());
            Ok(is_plain.then(|| {
                state.holders.lend_rights(dir, self.from);
                FileReply::Attr(attr, Lease { attr: true, entry: false })
            }))
        })?;
        lent.map_or_else(|| self.getattr(dir), |reply| Ok(Outcome::of(reply)))
    }

    pub(super) fn setattr(self, ino: Ino, set: SetAttr, by: &By) -> Verdict {
        if set.atime.or(set.mtime).is_some() {
            self.keep_order(ino)?;
        }
        if let Some(size) = set.size {
            let before = self.unnumbered().with_state(|state| state.tree.attr(ino))?;
            self.unnumbered().resize(&before, size)?;
        }
        let (attr, lease, mut changed) = self.with_state(|state| {
            owners::check_set(by, set, || state.tree.attr(ino))?;
            let attr = state.tree.set_attr(ino, set, self.now())?;
            let mut changed = if set.size.is_some() {
                state.holders.changed_in_place(ino, self.from)
            } else {
                let recalls = state.holders.changed_attr(ino, self.from);
                dunix_volume::Changed { recalls, drop_own: false }
            };
            if let (Kind::Directory, Some(SetTime::At(_))) = (attr.kind, set.mtime) {
                // It may be one that it had before, with other names.
                changed.recalls.extend(state.holders.changed_listing(ino));
            }
            Ok((attr, self.lease(state, ino, None), changed))
        })?;
        if set.atime.or(set.mtime).is_some() && attr.kind == Kind::File {
            let (atime, mtime) = (set.atime.and(Some(attr.atime)), set.mtime.and(Some(attr.mtime)));
            let _changing = self.authority.changing(ino);
            self.committed().body(ino)?.set_times(self.authority.stores(), atime, mtime);
            // Who has looked meanwhile was lent the object's former times.
            changed.recalls.extend(self.authority.state().holders.changed_attr(ino, self.from));
        }
        Ok(Outcome::of(FileReply::Attr(self.committed().present(attr)?, lease))
            .changing(ino, changed))
    }

    pub(super) fn readlink(self, ino: Ino) -> Verdict {
        let target = self.with_state(|state| state.tree.readlink(ino).map(<[u8]>::to_vec))?;
        Ok(Outcome::bytes(target))
    }

    pub(super) fn setxattr(
        self,
        ino: Ino,
        name: &[u8],
        value: &[u8],
        flags: i32,
        by: &By,
    ) -> Verdict {
        if value.len() > XATTR_BYTES_MAX {
            return Err(Errno::ERANGE.into());
        }
        let recalls = self.with_state(|state| {
            owners::check_owner(by, || state.tree.attr(ino))?;
            state.tree.set_xattr(ino, name, value, flags, self.now())?;
            Ok(state.holders.changed_attr(ino, self.from))
        })?;
        Ok(Outcome::of(FileReply::Done).recalling(recalls))
    }

    pub(super) fn getxattr(self, ino: Ino, name: &[u8]) -> Verdict {
        let value = self.with_state(|state| {
            if is_acl(name) {
                // The asker's kernel keeps it, or that there is none, until its attributes are recalled.
                state.holders.lend_attr(ino, self.from);
            }
            state.tree.xattr(ino, name).map(<[u8]>::to_vec)
        })?;
        Ok(Outcome::bytes(value))
    }

    pub(super) fn listxattr(self, ino: Ino) -> Verdict {
        Ok(Outcome::bytes(self.with_state(|state| state.tree.xattr_names(ino))?))
    }

    pub(super) fn removexattr(self, ino: Ino, name: &[u8], by: &By) -> Verdict {
        let recalls = self.with_state(|state| {
            owners::check_owner(by, || state.tree.attr(ino))?;
            state.tree.remove_xattr(ino, name, self.now())?;
            Ok(state.holders.changed_attr(ino, self.from))
        })?;
        Ok(Outcome::of(FileReply::Done).recalling(recalls))
    }

    /// Whether the data are an object's already, so that changing them copies nothing.
    pub(super) fn is_object(self, ino: Ino) -> Result<bool, Errno> {
        Ok(self.authority.state().tree.content(ino)?.0 == Content::Object)
    }
}
