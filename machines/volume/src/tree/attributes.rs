//! Attributes, extended attributes and link targets.
//!
//! Size and times of a file whose data are an object are the object's: the driver puts them in
//! place of what is kept here.

use super::{Content, Meta, Need, Tree, XATTRS_BYTES_MAX};
use crate::acl::Acl;
use alloc::vec::Vec;
use dunix_ids::Ino;
use dunix_wire::files::{
    ACCESS_ACL, Attr, DEFAULT_ACL, Errno, Kind, SetAttr, SetTime, Time, is_acl,
};

const XATTR_CREATE: i32 = 1;
const XATTR_REPLACE: i32 = 2;
const SET_USER_ID: u32 = 0o4000;
const SET_GROUP_ID: u32 = 0o2000;
const GROUP_EXECUTE: u32 = 0o0010;

impl Tree {
    /// Returns the attributes.
    ///
    /// # Errors
    /// A [`Need`]; ESTALE.
    pub fn attr(&self, ino: Ino) -> Result<Attr, Need> {
        Ok(self.meta(ino)?.attr)
    }

    /// The attributes of an inode that is no more. Who has found it an instant before may ask for them, so the driver puts its object's in.
    pub fn last_attr(&mut self, ino: Ino) -> Option<&mut Attr> {
        let node = self.nodes.get_mut(&ino.0).filter(|node| node.content == Content::Gone)?;
        Some(&mut node.meta.as_deref_mut()?.attr)
    }

    /// Changes attributes; of a size, only the consequences (the data are the caller's).
    ///
    /// # Errors
    /// A [`Need`]; ESTALE.
    pub fn set_attr(&mut self, ino: Ino, set: SetAttr, now: Time) -> Result<Attr, Need> {
        let meta = self.meta_mut(ino)?;
        let attr = &mut meta.attr;
        attr.uid = set.uid.unwrap_or(attr.uid);
        attr.gid = set.gid.unwrap_or(attr.gid);
        if set.uid.or(set.gid).is_some() && attr.kind != Kind::Directory || set.size.is_some() {
            attr.mode = without_privilege(attr.mode);
            meta.xattrs.remove(&b"security.capability"[..]);
            attr.xattrs = !meta.xattrs.is_empty();
        }
        if let Some(mode) = set.mode {
            attr.mode = mode & 0o7777;
            if let Some(list) = meta.xattrs.get_mut(ACCESS_ACL) {
                // What is kept is sound.
                let acl = Acl::parse(list).ok().flatten();
                *list = acl.map(|acl| acl.with_mode(mode).to_value()).unwrap_or_default();
            }
        }
        if let Some(size) = set.size {
            attr.size = size;
            attr.mtime = now;
        }
        let at = |time| match time {
            SetTime::Now => now,
            SetTime::At(time) => time,
        };
        attr.atime = set.atime.map_or(attr.atime, at);
        attr.mtime = set.mtime.map_or(attr.mtime, at);
        attr.ctime = now;
        Ok(*attr)
    }

    /// The attributes, for who knows better what has become of the data.
    ///
    /// # Errors
    /// A [`Need`]; ESTALE.
    pub fn attr_mut(&mut self, ino: Ino) -> Result<&mut Attr, Need> {
        Ok(&mut self.meta_mut(ino)?.attr)
    }

    /// Notes a write: privileges go, as Linux has it for a writer without CAP_FSETID. Returns whether
    /// attributes changed.
    pub fn drop_privilege(&mut self, ino: Ino) -> bool {
        let Ok(Meta { attr, xattrs, .. }) = self.meta(ino) else { return false };
        let is_capable = xattrs.contains_key(&b"security.capability"[..]);
        if !is_capable && without_privilege(attr.mode) == attr.mode {
            return false;
        }
        let Ok(meta) = self.meta_mut(ino) else { return false };
        meta.attr.mode = without_privilege(meta.attr.mode);
        meta.xattrs.remove(&b"security.capability"[..]);
        meta.attr.xattrs = !meta.xattrs.is_empty();
        true
    }

    /// Returns a symbolic link's target.
    ///
    /// # Errors
    /// A [`Need`]; EINVAL, ESTALE.
    pub fn readlink(&self, ino: Ino) -> Result<&[u8], Need> {
        let meta = self.meta(ino)?;
        match meta.attr.kind {
            Kind::Symlink => Ok(&meta.target),
            _ => Err(Errno::EINVAL.into()),
        }
    }

    /// Sets an extended attribute; `flags` as in setxattr(2).
    ///
    /// # Errors
    /// A [`Need`]; EEXIST, ENODATA, ENOSPC, EOPNOTSUPP, ESTALE.
    pub fn set_xattr(
        &mut self,
        ino: Ino,
        name: &[u8],
        value: &[u8],
        flags: i32,
        now: Time,
    ) -> Result<(), Need> {
        if is_acl(name) {
            return self.set_acl(ino, name, value, now);
        }
        if name.starts_with(b"system.") {
            return Err(Errno::EOPNOTSUPP.into());
        }
        self.put_xattr(ino, name, value, flags, now)
    }

    /// Sets a list of access. One that says no more than a mode becomes that.
    fn set_acl(&mut self, ino: Ino, name: &[u8], value: &[u8], now: Time) -> Result<(), Need> {
        let Some(acl) = Acl::parse(value)? else { return self.remove_xattr(ino, name, now) };
        if name == DEFAULT_ACL {
            return self.put_xattr(ino, name, &acl.to_value(), 0, now);
        }
        if acl.is_minimal() {
            self.remove_xattr(ino, name, now)?;
        } else {
            self.put_xattr(ino, name, &acl.to_value(), 0, now)?;
        }
        let attr = &mut self.meta_mut(ino)?.attr;
        // Whether its owner is of its group is not known here. If not, he must not make a program that runs as that (chmod(2)).
        if attr.kind != Kind::Directory && !attr.mode & acl.mode() & GROUP_EXECUTE != 0 {
            attr.mode &= !SET_GROUP_ID;
        }
        attr.mode = attr.mode & !0o777 | acl.mode();
        attr.ctime = now;
        Ok(())
    }

    /// Returns a list of access, if the inode has one.
    pub(super) fn acl(&self, ino: Ino, name: &[u8]) -> Result<Option<Acl>, Need> {
        let value = self.meta(ino)?.xattrs.get(name);
        Ok(value.map(|value| Acl::parse(value)).transpose()?.flatten())
    }

    fn put_xattr(
        &mut self,
        ino: Ino,
        name: &[u8],
        value: &[u8],
        flags: i32,
        now: Time,
    ) -> Result<(), Need> {
        let meta = self.meta_mut(ino)?;
        match (flags & (XATTR_CREATE | XATTR_REPLACE), meta.xattrs.contains_key(name)) {
            (XATTR_CREATE, true) => return Err(Errno::EEXIST.into()),
            (XATTR_REPLACE, false) => return Err(Errno::ENODATA.into()),
            _ => {}
        }
        let others = meta.xattrs.iter().filter(|(other, _)| other.as_slice() != name);
        let bytes: usize = others.map(|(name, value)| name.len() + value.len()).sum();
        if bytes + name.len() + value.len() > XATTRS_BYTES_MAX {
            return Err(Errno::ENOSPC.into());
        }
        meta.xattrs.insert(name.to_vec(), value.to_vec());
        meta.attr.xattrs = true;
        meta.attr.ctime = now;
        Ok(())
    }

    /// Returns an extended attribute.
    ///
    /// # Errors
    /// A [`Need`]; ENODATA, ESTALE.
    pub fn xattr(&self, ino: Ino, name: &[u8]) -> Result<&[u8], Need> {
        let value = self.meta(ino)?.xattrs.get(name);
        value.map(Vec::as_slice).ok_or(Need::Refused(Errno::ENODATA))
    }

    /// Returns the names of the extended attributes, each ended by NUL.
    ///
    /// # Errors
    /// A [`Need`]; ESTALE.
    pub fn xattr_names(&self, ino: Ino) -> Result<Vec<u8>, Need> {
        let names = self.meta(ino)?.xattrs.keys();
        Ok(names.flat_map(|name| name.iter().copied().chain([0])).collect())
    }

    /// Removes an extended attribute. A list of access need not be there.
    ///
    /// # Errors
    /// A [`Need`]; ENODATA, ESTALE.
    pub fn remove_xattr(&mut self, ino: Ino, name: &[u8], now: Time) -> Result<(), Need> {
        let meta = self.meta_mut(ino)?;
        if meta.xattrs.remove(name).is_none() {
            return if is_acl(name) { Ok(()) } else { Err(Errno::ENODATA.into()) };
        }
        meta.attr.xattrs = !meta.xattrs.is_empty();
        meta.attr.ctime = now;
        Ok(())
    }
}

fn without_privilege(mode: u32) -> u32 {
    let group = if mode & GROUP_EXECUTE != 0 { SET_GROUP_ID } else { 0 };
    mode & !(SET_USER_ID | group)
}
