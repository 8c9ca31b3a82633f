//! Paths below `/dev/shm`. Each name in it is one node's, with all that is below it.
//!
//! ```text
//!  files: open, stat, access, link, unlink --> done from afar (crate::calls::mm::shared_memory)
//!  all else, unless the name is here ------> the process goes to the name's node, and the host does it
//! ```
//! Refuses: paths that lead there by dots; [links](super::links) are replaced first. Relative ones count if they are looked up in `/dev/shm` itself; who is in a folder below
//! it is at that folder's node.

use crate::arch::frame::Context;
use crate::arch::gadget::NOT_BEGUN;
use crate::calls::fs::{path, status};
use crate::calls::io::remote::{self, Attempt};
use crate::calls::mm::shared_memory::{self, claim, departures, is_missing, status_elsewhere};
use crate::calls::{Answer, blocking_here};
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::thread::Thread;
use core::ffi::CStr;
use core::sync::atomic::{AtomicBool, Ordering};
use dunix_guest_abi::doorbell::{MEMORY_LINK, MEMORY_REACH};
use dunix_shim_core::fcntl::AT_REMOVEDIR;
use dunix_shim_core::memory_path::{FOLDER, MemoryPath};
use dunix_shim_core::paths::{self, Paths, Place};
use dunix_shim_core::stat::{FileType, Stat};
use dunix_shim_core::{Errno, nr};

const ITSELF: &CStr = c"/dev/shm";

/// The process has worked in `/dev/shm` itself, or had it open: its relative paths are looked at from then on.
static IS_NEAR: AtomicBool = AtomicBool::new(false);

/// What a call does with its paths.
#[derive(Clone, Copy)]
enum Use {
    /// What is done with files from afar.
    Far(Place),
    /// Anything else with what is there.
    Near(Place),
    Makes(Place),
    /// It gives what has the first the second.
    Names(Place, Place),
}

/// stat(2) and its kin [ask afterwards](crate::calls::fs::status).
fn use_of(number: u64, args: [u64; 6]) -> Option<Use> {
    Some(match (paths::of(number, &args)?, number) {
        (_, nr::STAT | nr::LSTAT | nr::NEWFSTATAT | nr::STATX) => return None,
        (Paths::Uses(place), nr::UNLINKAT) if args[2] & AT_REMOVEDIR != 0 => Use::Near(place),
        (Paths::Uses(place), nr::OPEN | nr::OPENAT | nr::CREAT | nr::UNLINK | nr::UNLINKAT)
        | (Paths::Uses(place), nr::ACCESS | nr::FACCESSAT | nr::FACCESSAT2) => Use::Far(place),
        (Paths::Uses(place), _) => Use::Near(place),
        (Paths::Makes(place), _) => Use::Makes(place),
        (Paths::Names(old, new), _) => Use::Names(old, new),
    })
}

fn folder_at(place: Place, args: [u64; 6]) -> u64 {
    if place.has_folder { host::fd_arg(host::int_arg(args[place.at - 1])) } else { host::AT_FDCWD }
}

fn path_at(place: Place, args: [u64; 6]) -> Option<MemoryPath> {
    path_of(folder_at(place, args), GuestAddr(args[place.at]))
}

/// Whether a path may lead there, by a look at its first bytes.
pub(crate) fn may_lead_there(path: GuestAddr) -> bool {
    !path.is_null()
        && (guest::read::<[u8; 8]>(path).is_ok_and(|start| start == ITSELF.to_bytes())
            || is_near() && guest::read::<u8>(path).is_ok_and(|first| !matches!(first, 0 | b'/')))
}

/// Whether relative paths may lead there.
pub(crate) fn is_near() -> bool {
    IS_NEAR.load(Ordering::Relaxed)
}

/// Whether a call has a path that may.
pub(crate) fn may_concern(number: u64, args: [u64; 6]) -> bool {
    let leads = |place: Place| may_lead_there(GuestAddr(args[place.at]));
    match use_of(number, args) {
        Some(Use::Far(place) | Use::Near(place) | Use::Makes(place)) => leads(place),
        Some(Use::Names(old, new)) => leads(old) || leads(new),
        None => false,
    }
}

/// What a path is below `/dev/shm`, if it leads there from a folder.
pub(crate) fn path_of(folder: u64, path: GuestAddr) -> Option<MemoryPath> {
    let mut buffer = [0; MemoryPath::BYTES];
    let path = guest::read_str(path, &mut buffer).ok()?;
    if path.starts_with(b"/") {
        let below = MemoryPath::absolute(path)?;
        IS_NEAR.fetch_or(below.is_itself(), Ordering::Relaxed);
        return Some(below).filter(|below| !below.is_itself() && own_device().is_some());
    }
    let below = MemoryPath::relative(path).filter(|below| !below.is_itself())?;
    (is_near() && is_itself(folder)).then_some(below)
}

/// Looks where the process works, as it begins or has changed that.
pub(crate) fn note_directory() {
    let mut path = [0_u8; FOLDER.len()];
    // SAFETY: writes the buffer only; a longer path is an error.
    let told = unsafe {
        host::call(nr::GETCWD, [path.as_mut_ptr() as u64, path.len() as u64, 0, 0, 0, 0])
    };
    if told.is_ok() && core::hint::black_box(path) == ITSELF.to_bytes_with_nul() {
        IS_NEAR.store(true, Ordering::Relaxed);
    }
}

/// Whether a descriptor is `/dev/shm` itself.
pub(crate) fn is_itself(fd: u64) -> bool {
    let is_it = path::is_folder(fd, ITSELF) && own_device().is_some();
    IS_NEAR.fetch_or(is_it, Ordering::Relaxed);
    is_it
}

/// The host's number of the file system, unless the process has something else in its place.
fn own_device() -> Option<u64> {
    const ROOT_INODE: u64 = 1;
    let Stat { dev, ino, .. } = host::fstatat(host::AT_FDCWD, ITSELF.as_ptr() as u64, 0).ok()?;
    let is_fabrics = status::fabrics_device(u32::try_from(dev).ok()?).is_some();
    (is_fabrics && ino == ROOT_INODE).then_some(dev)
}

/// Whether a path names a FIFO of this node.
pub(crate) fn is_fifo(path: &MemoryPath) -> bool {
    host::fstatat(host::AT_FDCWD, path.address(), 0)
        .is_ok_and(|stat| stat.file_type() == FileType::Fifo)
}

/// Whether the first name of a path is at this node, or no other can have it.
fn is_here(path: &MemoryPath) -> bool {
    exists_here(&path.top()) || own_device().is_none()
}

/// Whether this node has something by a path.
pub(crate) fn exists_here(path: &MemoryPath) -> bool {
    host::fstatat(host::AT_FDCWD, path.address(), host::AT_SYMLINK_NOFOLLOW).is_ok()
}

/// Handles a call that [may concern](may_concern) another node. `here` makes it as if it did not.
#[inline(never)] // Its paths would be on the stack of every call.
pub(crate) fn handle(
    thread: &Thread,
    context: &mut Context,
    (number, args): (u64, [u64; 6]),
    here: impl FnOnce(&mut Context) -> Answer,
) -> Answer {
    let since = departures();
    let went = match use_of(number, args) {
        Some(Use::Far(place)) => {
            let path = path_at(place, args);
            let handle =
                |path| shared_memory::handle(thread, context, (number, args), place.at, &path);
            return path.map(handle).unwrap_or_else(|| here(context));
        }
        Some(Use::Near(place)) if number == nr::CHDIR => {
            path_at(place, args).map(|path| enter(thread, context, &path))
        }
        Some(Use::Near(place)) if matches!(number, nr::EXECVE | nr::EXECVEAT) => {
            path_at(place, args).map(|path| reach_program(thread, context, &path))
        }
        Some(Use::Near(place)) => {
            path_at(place, args).map(|path| reach(thread, context, &path, false))
        }
        Some(Use::Makes(place)) => {
            path_at(place, args).map(|path| reach(thread, context, &path, path.is_top()))
        }
        Some(Use::Names(old, new)) => match (path_at(old, args), path_at(new, args)) {
            (None, None) => None,
            (Some(old), Some(new)) if number == nr::LINK && new.is_top() => {
                return shared_memory::link(thread, context, args, [&old, &new]);
            }
            paths => Some(prepare_naming(thread, context, (number, args), old, paths)),
        },
        None => None,
    };
    let answer = match went {
        None => return here(context),
        Some(Err(result)) => return Answer::Return(result),
        Some(Ok(())) if departures() != since => return Answer::Return(NOT_BEGUN),
        // A name that is made after a move would be at a node that has not claimed it.
        Some(Ok(())) if matches!(use_of(number, args), Some(Use::Names(..))) => Answer::PassOn,
        Some(Ok(())) => here(context),
    };
    let answer = match answer {
        // SAFETY: the guest's own call.
        Answer::PassOn => unsafe { blocking_here(context, number, args) },
        answer => answer,
    };
    if is_missing(&answer) && departures() != since { Answer::Return(NOT_BEGUN) } else { answer }
}

/// How it went to bring the process to a name. An error is the call's result, [`NOT_BEGUN`] if the process is there now.
type Went = Result<(), i64>;

/// Goes to the node that has the first name of a path; `makes`: if none has, this one is to.
fn reach(thread: &Thread, context: &Context, path: &MemoryPath, makes: bool) -> Went {
    if is_here(path) {
        return Ok(());
    }
    let args = [path.address(), u64::from(makes), 0, 0, 0];
    match remote::use_name(thread, context.mask, MEMORY_REACH, args) {
        Attempt::Here(_) => Ok(()),
        Attempt::Ended(result) => Err(result),
    }
}

/// The same for execve(2), if the program is there. A search of `PATH` would end at the `EREMOTE` of who cannot go (vfork(2)).
fn reach_program(thread: &Thread, context: &Context, path: &MemoryPath) -> Went {
    if !is_here(path)
        && let Err(Attempt::Ended(result)) = status_elsewhere(thread, context, path, false)
    {
        return Err(result);
    }
    reach(thread, context, path, false)
}

/// The same for chdir(2). The folder that the process is about to leave may be what keeps it here.
fn enter(thread: &Thread, context: &Context, path: &MemoryPath) -> Went {
    // SAFETY: reads a string of the shim's.
    let change = |to: *const u8| unsafe { host::call(nr::CHDIR, [to as u64, 0, 0, 0, 0, 0]) };
    let stays = Err(Errno::EREMOTE.as_result());
    let went = reach(thread, context, path, false);
    let mut before = [0_u8; MemoryPath::BYTES];
    let room = [before.as_mut_ptr() as u64, before.len() as u64, 0, 0, 0, 0];
    // SAFETY: writes the buffer only.
    let is_known = || unsafe { host::call(nr::GETCWD, room) }.is_ok();
    if went != stays || !is_known() || !core::hint::black_box(&before).starts_with(FOLDER) {
        return went;
    }
    let _ = change(ITSELF.as_ptr().cast());
    let went = reach(thread, context, path, false);
    if went == stays {
        let _ = change(before.as_ptr());
    }
    went
}

/// Before rename(2) and link(2): goes to what is to get a name, and has that node keep it. Nodes are to each other as file systems are
/// (`EXDEV`).
fn prepare_naming(
    thread: &Thread,
    context: &Context,
    (number, args): (u64, [u64; 6]),
    source: Place,
    (old, new): (Option<MemoryPath>, Option<MemoryPath>),
) -> Went {
    const RENAME_NOREPLACE: u64 = 1;
    let across = Err(Errno::EXDEV.as_result());
    match old.map_or(Ok(()), |old| reach(thread, context, &old, false)) {
        Err(result) if result == Errno::EREMOTE.as_result() => return across,
        went => went?,
    }
    let Some(new) = new.filter(|new| !is_here(new)) else { return Ok(()) };
    let how = match number {
        nr::LINK | nr::LINKAT => RENAME_NOREPLACE,
        nr::RENAMEAT2 => args[4],
        _ => 0,
    };
    // What is wrong with it, the host finds out.
    let Ok(status) = host::fstatat(folder_at(source, args), args[source.at], source.flags) else {
        return Ok(());
    };
    let top = new.top();
    if !new.is_top() || own_device() != Some(status.dev) {
        return if status_elsewhere(thread, context, &top, false).is_ok() {
            across
        } else {
            Ok(())
        };
    }
    if how == 0 && may_replace(&status) {
        return match remote::use_name(
            thread,
            context.mask,
            MEMORY_LINK,
            [top.address(), 1, 0, 0, 0],
        ) {
            Attempt::Here(_) => Ok(()),
            Attempt::Ended(result) => Err(result),
        };
    }
    match claim(thread, context, &top) {
        Err(result) if result == Errno::EEXIST.as_result() && how != RENAME_NOREPLACE => across,
        claimed => claimed,
    }
}

/// Whether it is certain that a file can take the place of another one, which is removed first: it is no folder, and the caller's.
fn may_replace(status: &Stat) -> bool {
    // SAFETY: only asks.
    let user = unsafe { host::call(nr::GETEUID, [0; 6]) };
    status.file_type() != FileType::Directory && (user == Ok(0) || user == Ok(status.uid.into()))
}
