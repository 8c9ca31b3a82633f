//! stat(2) and kin: the numbers of the tree, of volumes, of pipes and of sockets are the fabric's; descriptors of another node, by number or by their names in `/dev/fd`.

use super::{entries, old_times, path, renumbered};
use crate::arch::frame::Context;
use crate::arch::gadget;
use crate::calls::io::remote::{self, Attempt};
use crate::calls::mm::shared_memory;
use crate::calls::pseudo::dev_shm;
use crate::calls::{Answer, blocking_here};
use crate::doorbell::node_facts;
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::park;
use crate::process::has_daemon;
use crate::thread::Thread;
use dunix_guest_abi::arena::{is_volume_device, join_device, split_device};
use dunix_shim_core::stat::{FileType, Stat};
use dunix_shim_core::{Errno, nr};

/// Where `struct statx` has the device's numbers, and where the inode's is.
const STATX_DEVICE: u64 = 136;
const STATX_INODE: u64 = 32;
/// The same of `struct stat`.
const STAT_INODE: u64 = 8;

/// What a call describes.
pub(super) struct Asked {
    /// The descriptor, or the folder that the path is relative to.
    pub(super) fd: i32,
    pub(super) path: Option<GuestAddr>,
    pub(super) flags: u64,
    /// Where the answer goes.
    pub(super) to: GuestAddr,
}

fn asked(number: u64, args: [u64; 6]) -> Option<Asked> {
    let [first, second, third, fourth, fifth, _] = args;
    let (fd, path, flags, to) = match number {
        nr::FSTAT => (first, None, host::AT_EMPTY_PATH, second),
        nr::STAT => (host::AT_FDCWD, Some(first), 0, second),
        nr::LSTAT => (host::AT_FDCWD, Some(first), host::AT_SYMLINK_NOFOLLOW, second),
        nr::NEWFSTATAT => (first, Some(second), fourth, third),
        nr::STATX => (first, Some(second), third, fifth),
        _ => return None,
    };
    Some(Asked { fd: host::int_arg(fd), path: path.map(GuestAddr), flags, to: GuestAddr(to) })
}

/// Whether a call is one of stat(2)'s kin.
pub(crate) fn describes(number: u64) -> bool {
    asked(number, [0; 6]).is_some()
}

/// Whether the host's answers are not the guest's.
pub(crate) fn is_translated() -> bool {
    let facts = node_facts();
    has_daemon() && !(facts.devices.is_unused() && facts.streams.is_unused())
}

/// The fabric's number of a file system that has another one at each node; both as the kernel packs them.
pub(crate) fn fabrics_device(own: u32) -> Option<u32> {
    node_facts().devices.shown(own.into()).map(host::uint_arg)
}

/// Whether any descriptor can be [of a volume](is_of_volume); this takes no call.
pub(crate) fn has_volumes() -> bool {
    has_daemon() && node_facts().has_volumes()
}

/// Whether a descriptor is of a file or a directory of a volume. Its daemon is not asked, and so no other node.
pub(crate) fn is_of_volume(fd: u64) -> bool {
    host::identity(fd).is_ok_and(|stat| {
        matches!(stat.file_type(), FileType::Directory | FileType::Regular)
            && fabrics_device(host::uint_arg(stat.dev)).is_some_and(is_volume_device)
    })
}

/// Whether what the host has told a guest by this call [may be outdated](old_times).
pub(crate) fn has_old_times(number: u64, args: [u64; 6]) -> bool {
    asked(number, args).is_some_and(|asked| old_times::are_told(number, &asked))
}

/// Puts the fabric's number of a file system into what the host has told a guest by this call.
pub(crate) fn translate(thread: &Thread, number: u64, args: [u64; 6]) {
    let Some(Asked { fd, path, flags, to }) = asked(number, args) else { return };
    let is_split = number == nr::STATX;
    let is_of_descriptor = path.is_none() || flags & host::AT_EMPTY_PATH != 0;
    if is_of_descriptor && !is_split && !path.is_some_and(path::has_name) {
        entries::note_status(thread.process(), fd, to);
    }
    let at = if is_split { to.plus(STATX_DEVICE) } else { to };
    // What cannot be read or written the guest has unmapped since.
    let Ok(told) = guest::read::<u64>(at) else { return };
    let (low, high) = (host::uint_arg(told & 0xffff_ffff), host::uint_arg(told >> 32));
    let own = if is_split { join_device(low, high) } else { low };
    let inode = to.plus(if is_split { STATX_INODE } else { STAT_INODE });
    if renumbered::have_come(own)
        && let Some(shown) = guest::read(inode).ok().and_then(renumbered::shown)
    {
        let _ = guest::write(inode, &shown);
    }
    let Some(fabrics) = fabrics_device(own) else { return };
    let (major, minor) = split_device(fabrics);
    let shown =
        if is_split { u64::from(major) | u64::from(minor) << 32 } else { u64::from(fabrics) };
    let _ = guest::write(at, &shown);
    let Ok(own) = guest::read::<u64>(inode) else { return };
    let shown = node_facts().shown_file(own, fabrics);
    if shown != own {
        let _ = guest::write(inode, &shown);
    }
}

/// What the host has told, as a guest is to see it.
pub(crate) fn translated(mut stat: Stat) -> Stat {
    let Ok(own) = u32::try_from(stat.dev) else { return stat };
    if renumbered::have_come(own) {
        stat.ino = renumbered::shown(stat.ino).unwrap_or(stat.ino);
    }
    if let Some(fabrics) = fabrics_device(own) {
        (stat.dev, stat.ino) = (u64::from(fabrics), node_facts().shown_file(stat.ino, fabrics));
    }
    stat
}

/// Handles a call that is made by a trap.
pub(crate) fn handle(thread: &Thread, context: &Context, number: u64, args: [u64; 6]) -> Answer {
    if let Some(answer) = try_handle(thread, context, number, args) {
        return answer;
    }
    let (parks, since) = (park::count(), shared_memory::departures());
    let answer = path::try_handle(thread, context, number, args)
        // SAFETY: the guest's own call.
        .unwrap_or_else(|| unsafe { blocking_here(context, number, args) });
    if shared_memory::is_missing(&answer)
        && let Some(asked) = asked(number, args)
        && asked.path.is_some_and(dev_shm::may_lead_there)
    {
        // The process may have come to its node meanwhile, or it to the process's.
        let anew =
            || (shared_memory::departures() != since).then_some(Answer::Return(gadget::NOT_BEGUN));
        return of_memory(thread, context, number, &asked).or_else(anew).unwrap_or(answer);
    }
    let answer = match (answer, asked(number, args)) {
        (Answer::Return(0), Some(asked)) if old_times::are_told(number, &asked) => {
            old_times::ask_again(thread, context, (number, args), &asked)
        }
        (answer, _) => answer,
    };
    if !matches!(answer, Answer::Return(0)) {
        return answer;
    }
    if park::count() != parks {
        // What the host has told is in the numbers of the node that the process has left.
        return Answer::Return(gadget::NOT_BEGUN);
    }
    translate(thread, number, args);
    answer
}

/// Answers a call about what another node has below `/dev/shm`.
#[inline(never)] // Its path would be on the stack of every call.
fn of_memory(thread: &Thread, context: &Context, number: u64, asked: &Asked) -> Option<Answer> {
    let path = dev_shm::path_of(host::fd_arg(asked.fd), asked.path?)?;
    let follows = asked.flags & host::AT_SYMLINK_NOFOLLOW == 0;
    match shared_memory::status_elsewhere(thread, context, &path, follows) {
        Ok(stat) => Some(tell(number, asked, &stat)),
        Err(Attempt::Ended(result)) => Some(Answer::Return(result)),
        Err(Attempt::Here(_)) => None,
    }
}

/// Ends a call with what another node says of a file.
fn tell(number: u64, asked: &Asked, stat: &Stat) -> Answer {
    let told = match number {
        nr::STATX => guest::write(asked.to, &stat.extended()),
        _ => guest::write(asked.to, stat),
    };
    told.map(|()| 0).into()
}

/// The same for any call; `None`: it describes nothing.
pub(crate) fn tell_call(number: u64, args: [u64; 6], stat: &Stat) -> Option<Answer> {
    Some(tell(number, &asked(number, args)?, stat))
}

/// Answers a call that describes a remote object.
fn try_handle(thread: &Thread, context: &Context, number: u64, args: [u64; 6]) -> Option<Answer> {
    if thread.process().remote.is_empty() {
        return None;
    }
    let asked = asked(number, args)?;
    let fd = described(&asked).filter(|fd| thread.process().remote.has(*fd))?;
    Some(match remote::status(thread, context.mask, fd) {
        Err(error) => failed(error),
        Ok(stat) => tell(number, &asked, &stat),
    })
}

/// How a call ends whose question to a home failed. Those about names never end with `EINTR`: the guest makes them anew.
pub(crate) fn failed(error: Errno) -> Answer {
    match error {
        Errno::EINTR => Answer::Return(gadget::NOT_BEGUN),
        error => Answer::from(Err(error)),
    }
}

/// The descriptor that is described, by number or by name.
fn described(asked: &Asked) -> Option<i32> {
    let Some(path) = asked.path else { return Some(asked.fd) };
    let mut buffer = [0u8; 32];
    match guest::read_str(path, &mut buffer).ok()? {
        b"" if asked.flags & host::AT_EMPTY_PATH != 0 => Some(asked.fd),
        _ if asked.flags & host::AT_SYMLINK_NOFOLLOW != 0 => None,
        name => i32::try_from(super::path::own_descriptor(name)?).ok(),
    }
}

/// What a remote descriptor is, if that has to be opened by its name at its home; else the host can do it here.
///
/// # Errors
/// As the kernel has it: `ENXIO` for a socket, `EACCES` for what has no file, such as a timerfd.
pub(super) fn opens_at_home(
    thread: &Thread,
    context: &Context,
    fd: i32,
) -> Result<Option<FileType>, Errno> {
    let Some(stat) = remote::status_at_home(thread, context.mask, fd)? else { return Ok(None) };
    match stat.file_type() {
        FileType::Socket => Err(Errno::ENXIO),
        FileType::None => Err(Errno::EACCES),
        kind => Ok(Some(kind)),
    }
}

/// Which pseudo-terminal a remote descriptor is.
///
/// # Errors
/// `EINTR` if a signal or a move came first: what it is nobody knows then.
pub(super) fn terminal_number(
    thread: &Thread,
    context: &Context,
    fd: i32,
) -> Result<Option<u32>, Errno> {
    if !thread.process().remote.has(fd) {
        return Ok(None);
    }
    match remote::status(thread, context.mask, fd) {
        Ok(stat) => Ok(stat.terminal_number()),
        Err(Errno::EINTR) => Err(Errno::EINTR),
        Err(_) => Ok(None),
    }
}
