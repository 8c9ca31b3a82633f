//! Symbolic links into `/dev/shm` and `/dev/pts`. The kernel finds only this node's names there, so a call that has failed is made again with
//! the path that the link stands for.
//!
//! Nothing is looked at on a node whose kernel has never read such a link. Refuses: openat2(2), which has rules of its own for links.

use crate::calls::Answer;
use crate::calls::fs::stale::folder_of;
use crate::doorbell::node_facts;
use crate::guest::{self, GuestAddr};
use crate::host;
use core::sync::atomic::Ordering;
use dunix_guest_abi::tree;
use dunix_shim_core::fcntl::O_PATH;
use dunix_shim_core::links::{Room, expand};
use dunix_shim_core::paths::{self, Paths, Place};
use dunix_shim_core::stat::FileType;
use dunix_shim_core::{Errno, nr};

const RESOLVE_NO_XDEV: u64 = 1;
pub(crate) const RESOLVE_NO_SYMLINKS: u64 = 4;

/// Whether a call may have failed for that. `EACCES` is for who would make a file in `/dev/pts`.
pub(crate) fn may_be_it(number: u64, args: [u64; 6], result: i64) -> bool {
    (result == Errno::ENOENT.as_result() || result == Errno::EACCES.as_result())
        && node_facts().has_far_links.load(Ordering::Acquire) != 0
        && number != nr::OPENAT2
        && places(number, args).any(|place| leaves_by_link(place, args))
}

/// Makes such a call `again`, with one path more that has no such link; `None` if none has any.
#[inline(never)] // Its path would be on the stack of every call.
pub(crate) fn follow(
    number: u64,
    mut args: [u64; 6],
    again: impl FnOnce([u64; 6]) -> Answer,
) -> Option<Answer> {
    let mut path: Room = [0; _];
    let place = places(number, args).find(|place| read_far(*place, args, &mut path).is_some())?;
    // No path of a guest's is in the shim's own memory.
    let answer = host::with_room(path.len() as u64, |room| {
        room.copy_from_slice(&path);
        args[place.at] = room.as_ptr() as u64;
        again(args)
    });
    answer.ok()
}

fn places(number: u64, args: [u64; 6]) -> impl Iterator<Item = Place> {
    let places = match paths::of(number, &args) {
        Some(Paths::Uses(place) | Paths::Makes(place)) => [Some(place), None],
        Some(Paths::Names(old, new)) => [Some(old), Some(new)],
        None => [None; 2],
    };
    places.into_iter().flatten()
}

/// Whether a path has a link in it, and comes to another mount.
#[cold]
fn leaves_by_link(place: Place, args: [u64; 6]) -> bool {
    let open = |resolve: u64| {
        // `struct open_how`
        let how = [O_PATH | host::O_CLOEXEC, 0, resolve];
        let (folder, bytes) = (folder_of(place, args), size_of_val(&how) as u64);
        let args = [folder, args[place.at], how.as_ptr() as u64, bytes, 0, 0];
        // SAFETY: looks the guest's own path up.
        unsafe { host::call(nr::OPENAT2, args) }.map(host::int_arg).map(host::close)
    };
    open(RESOLVE_NO_SYMLINKS) == Err(Errno::ELOOP) && open(RESOLVE_NO_XDEV) == Err(Errno::EXDEV)
}

/// Reads the path that one of a call stands for, if it has such a link.
fn read_far(place: Place, args: [u64; 6], path: &mut Room) -> Option<()> {
    let (folder, at) = (folder_of(place, args), args[place.at]);
    guest::read_str(GuestAddr(at), path).ok()?;
    expand(path, place.follows(), |link, to| read_trusted(folder, link, to))?;
    // Links can be read that may not be followed (`nosymfollow`).
    let found = host::fstatat(folder, at, place.flags & host::AT_SYMLINK_NOFOLLOW);
    matches!(found, Ok(_) | Err(Errno::ENOENT)).then_some(())
}

/// Reads a link by its path with its zero, unless it is a stranger's in a folder like `/tmp` (`protected_symlinks`, proc_sys_fs(5)): he could
/// take it away whenever the kernel is asked.
fn read_trusted(folder: u64, path: &[u8], to: &mut [u8]) -> Option<usize> {
    const STICKY_FOR_ALL: u32 = 0o1002;
    let link = host::fstatat(folder, path.as_ptr() as u64, host::AT_SYMLINK_NOFOLLOW).ok();
    let owner = link.filter(|link| link.file_type() == FileType::Link)?.uid;
    let above = tree::folder_of(path);
    *to.get_mut(above.len())? = 0;
    to[..above.len()].copy_from_slice(above);
    let above = host::fstatat(folder, to.as_ptr() as u64, 0).ok()?;
    // SAFETY: only asks, as no user has this number.
    let user = || unsafe { host::call(nr::SETFSUID, [u64::from(u32::MAX), 0, 0, 0, 0, 0]) };
    let is_common = above.mode & STICKY_FOR_ALL == STICKY_FOR_ALL;
    if is_common && owner != above.uid && user() != Ok(u64::from(owner)) {
        return None;
    }
    host::readlinkat(folder, path, to).ok()
}
