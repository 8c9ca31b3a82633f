//! What only a file's owner may do, judged in one step with the change: a kernel goes by the owner and group that it saw last, also after a recall.
//!
//! Refuses: modes and lists of access, for which kernels do ask. Invariant: what Linux allows of a file as it is (fs/attr.c, `check_sticky`) is allowed here.

use crate::tree::{Need, Tree};
use dunix_ids::Ino;
use dunix_wire::files::{
    Attr, By, Errno, FileRequest, Name, RenameMode, Requester, SetAttr, SetTime,
};

const SET_GROUP_ID: u32 = 0o2000;
const STICKY: u32 = 0o1000;

/// Judges chmod(2), chown(2) and utimensat(2).
///
/// # Errors
/// `EPERM`, also for a set-group-ID bit that the kernel would have left out; and those of the look at the file.
pub fn check_set<E: From<Errno>>(
    by: &By,
    set: SetAttr,
    file: impl FnOnce() -> Result<Attr, E>,
) -> Result<(), E> {
    // Who may write may cut a file, which dates it, and touch it.
    let sets_times = set.size.is_none()
        && !matches!(
            (set.atime, set.mtime),
            (None, None) | (Some(SetTime::Now), Some(SetTime::Now))
        );
    let (needs_owner, sets_ids) = (sets_times || set.mode.is_some(), set.uid.or(set.gid).is_some());
    let Some(by) = by.as_deref().filter(|_| needs_owner || sets_ids) else { return Ok(()) };
    let file = file()?;
    if needs_owner {
        allow_if(is_as_owner(by, &file))?;
    }
    if sets_ids {
        let stays_his = by.uid == file.uid
            && set.uid.is_none_or(|uid| uid == file.uid)
            && set.gid.is_none_or(|gid| gid == file.gid || by.groups.contains(&gid));
        allow_if(stays_his || by.has_chown && is_mapped(by, &file))?;
    }
    if set.mode.is_some_and(|mode| mode & SET_GROUP_ID != 0) {
        let is_member = by.groups.contains(&set.gid.unwrap_or(file.gid));
        allow_if(is_member || by.has_fsetid && is_mapped(by, &file))?;
    }
    Ok(())
}

/// Judges a change of a list of access (acl(5)).
///
/// # Errors
/// `EPERM`, and those of the look at the file.
pub fn check_owner<E: From<Errno>>(
    by: &By,
    file: impl FnOnce() -> Result<Attr, E>,
) -> Result<(), E> {
    let Some(by) = by else { return Ok(()) };
    Ok(allow_if(is_as_owner(by, &file()?))?)
}

/// Judges that a file loses its name in a directory, which may be sticky (inode(7)).
///
/// # Errors
/// `EPERM`, and those of the looks at the two.
pub fn check_sticky<E: From<Errno>>(
    by: &By,
    dir: impl FnOnce() -> Result<Attr, E>,
    file: impl FnOnce() -> Result<Attr, E>,
) -> Result<(), E> {
    let Some(by) = by else { return Ok(()) };
    let dir = dir()?;
    if dir.mode & STICKY == 0 || dir.uid == by.uid {
        return Ok(());
    }
    let file = file()?;
    Ok(allow_if(file.uid == by.uid || by.has_fowner && is_mapped(by, &file))?)
}

/// Judges a request by what a tree has.
///
/// # Errors
/// A [`Need`]; `EPERM`, `ESTALE`.
pub fn check(tree: &Tree, request: &FileRequest) -> Result<(), Need> {
    let check_name = |by: &By, dir: Ino, name: &Name| {
        match check_sticky(by, || tree.attr(dir), || tree.attr(tree.lookup(dir, &name.0)?)) {
            // What is not there is the verb's matter.
            Err(Need::Refused(Errno::ENOENT | Errno::ESTALE)) => Ok(()),
            verdict => verdict,
        }
    };
    match request {
        FileRequest::Setattr { ino, set, by } => check_set(by, *set, || tree.attr(*ino)),
        FileRequest::Setxattr { ino, by, .. } | FileRequest::Removexattr { ino, by, .. } => {
            check_owner(by, || tree.attr(*ino))
        }
        FileRequest::Unlink { parent, name, by }
        | FileRequest::Rmdir { parent, name, by }
        | FileRequest::Rename { parent, name, by, mode: RenameMode::NoReplace, .. } => {
            check_name(by, *parent, name)
        }
        FileRequest::Rename { parent, name, new_parent, new_name, by, .. } => {
            check_name(by, *parent, name)?;
            check_name(by, *new_parent, new_name)
        }
        _ => Ok(()),
    }
}

fn is_as_owner(by: &Requester, file: &Attr) -> bool {
    by.uid == file.uid || by.has_fowner && by.mapped_users.iter().any(|ids| ids.contains(&file.uid))
}

fn is_mapped(by: &Requester, file: &Attr) -> bool {
    by.mapped_users.iter().any(|ids| ids.contains(&file.uid))
        && by.mapped_groups.iter().any(|ids| ids.contains(&file.gid))
}

fn allow_if(may: bool) -> Result<(), Errno> {
    if may { Ok(()) } else { Err(Errno::EPERM) }
}
