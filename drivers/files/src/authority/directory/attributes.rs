//! Verbs on attributes.

use super::{Ask, Outcome, Store, Verdict, store::is_own};
use dunix_ids::Ino;
use dunix_volume::{Changed, owners};
use dunix_wire::files::{
    Attr, By, Errno, FileReply, Kind, Lease, SetAttr, XATTR_BYTES_MAX, is_acl,
};

impl<S: Store> Ask<'_, S> {
    pub(super) fn getattr(self, ino: Ino) -> Verdict {
        let _names = self.directory.using_names();
        let file = self.directory.locate_remains(ino)?;
        let (attr, lease) = self.lend(ino, &file)?;
        Ok(Outcome::of(FileReply::Attr(attr, lease)))
    }

    pub(super) fn setattr(self, ino: Ino, set: SetAttr, by: &By) -> Verdict {
        // No file changes hands between another request's check and its change.
        let sets_ids = set.uid.or(set.gid).is_some();
        let _alone = sets_ids.then(|| self.directory.changing_names());
        let _names = (!sets_ids).then(|| self.directory.using_names());
        let (store, file) = (&self.directory.store, self.directory.locate(ino)?);
        owners::check_set(by, set, || store.attr(&file))?;
        if let Some(size) = set.size {
            self.directory.resize(ino, size)?;
        }
        self.directory.writable()?.set(&file, set)?;
        let changed = {
            let mut state = self.directory.state();
            match set.size {
                Some(_) => state.holders.changed_in_place(ino, self.from),
                None => {
                    let recalls = state.holders.changed_attr(ino, self.from);
                    Changed { recalls, drop_own: false }
                }
            }
        };
        let (attr, lease) = self.lend(ino, &file)?;
        Ok(Outcome::of(FileReply::Attr(attr, lease)).changing(ino, changed))
    }

    pub(super) fn readlink(self, ino: Ino) -> Verdict {
        let _names = self.directory.using_names();
        let file = self.directory.locate(ino)?;
        Ok(Outcome::bytes(self.directory.store.target(&file)?))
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
        check_attribute::<S>(name)?;
        self.changing_attributes(ino, by, |store, file| {
            store.set_attribute(file, name, value, flags)
        })
    }

    pub(super) fn removexattr(self, ino: Ino, name: &[u8], by: &By) -> Verdict {
        check_attribute::<S>(name)?;
        self.changing_attributes(ino, by, |store, file| store.remove_attribute(file, name))
    }

    fn changing_attributes(
        self,
        ino: Ino,
        by: &By,
        change: impl FnOnce(&S, &S::File) -> Result<(), Errno>,
    ) -> Verdict {
        let _names = self.directory.using_names();
        let file = self.directory.locate(ino)?;
        owners::check_owner(by, || self.directory.store.attr(&file))?;
        change(self.directory.writable()?, &file)?;
        let recalls = self.directory.state().holders.changed_attr(ino, self.from);
        Ok(Outcome::of(FileReply::Done).recalling(recalls))
    }

    pub(super) fn getxattr(self, ino: Ino, name: &[u8]) -> Verdict {
        if !is_own::<S>(name) {
            return Err(Errno::ENODATA.into());
        }
        if is_acl(name) {
            // The asker's kernel keeps it, or that there is none, until its attributes are recalled.
            self.directory.state().holders.lend_attr(ino, self.from);
        }
        let _names = self.directory.using_names();
        let file = self.directory.locate(ino)?;
        Ok(Outcome::bytes(self.directory.store.attribute(&file, name)?))
    }

    pub(super) fn listxattr(self, ino: Ino) -> Verdict {
        let _names = self.directory.using_names();
        let file = self.directory.locate(ino)?;
        Ok(Outcome::bytes(self.directory.store.attributes(&file)?))
    }

    /// Lends a file's attributes, and then looks at them.
    pub(super) fn lend(self, ino: Ino, file: &S::File) -> Result<(Attr, Lease), Errno> {
        if S::IS_STEADY {
            let mut state = self.directory.state();
            state.holders.lend_attr(ino, self.from);
            if let Ok((_, Kind::Directory)) = state.places.file(ino) {
                drop(state);
                self.directory.mark(ino, file);
            }
        }
        let attr = self.directory.store.attr(file)?;
        // A kernel gives up for good an inode of which it is told this. A root could not even be unmounted then.
        if i64::try_from(attr.size).is_err() || ino == Ino::ROOT && attr.kind != Kind::Directory {
            return Err(Errno::EIO);
        }
        Ok((Attr { ino, ..attr }, Lease { attr: S::IS_STEADY, entry: false }))
    }
}

fn check_attribute<S: Store>(name: &[u8]) -> Result<(), Errno> {
    match name {
        name if is_own::<S>(name) => Ok(()),
        name if name.starts_with(b"system.") => Err(Errno::EOPNOTSUPP),
        _ => Err(Errno::EPERM),
    }
}
