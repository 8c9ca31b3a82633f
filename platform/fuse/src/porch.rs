//! A folder before a volume's root, with that as its one name ([`tree::ROOT`]).
//!
//! Linux makes a mount's first inode before it learns that the server has lists of access, and so marks it as one whose list is not to be kept
//! (`ACL_DONT_CACHE`): it asks on each way through, unless the owner goes it. An inode that has been looked up has no such mark. So the first one
//! is a porch, which only who mounts the root passes, once. The server itself may [reach a file](crate::Volume::take_porch_file) there by its number.
//!
//! Invariant: the volume is asked nothing about it, so that mounting waits for no other node, and no recall meets the root's name.

use crate::convert;
use dunix_guest_abi::tree;
use fuser::{Errno, FileAttr, FileType, Generation, INodeNo, ReplyAttr, ReplyEntry};
use std::{ffi::OsStr, time::Duration};

/// The kernel's number of a root behind a porch; no file has it. What stat(2) shows comes with the attributes.
pub(crate) const ROOT: INodeNo = INodeNo(u64::MAX);

pub(crate) fn look_up(name: &OsStr, id_first: u32, reply: ReplyEntry) {
    if name == tree::ROOT {
        // These attributes have run out: the kernel asks for the real ones before it lets anybody in. But chmod(2) and chown(2) go by
        // the owner that it has, and the guests' root has no rights over one who is no guest.
        let root = FileAttr { uid: id_first, gid: id_first, ..folder(ROOT) };
        reply.entry_with_ttls(&Duration::ZERO, &convert::LEASE, &root, Generation(0));
    } else {
        reply.error(Errno::ENOENT);
    }
}

pub(crate) fn describe(reply: ReplyAttr) {
    reply.attr(&convert::LEASE, &folder(INodeNo::ROOT));
}

fn folder(ino: INodeNo) -> FileAttr {
    FileAttr { ino, kind: FileType::Directory, perm: 0o111, nlink: 1, ..convert::no_attr() }
}
