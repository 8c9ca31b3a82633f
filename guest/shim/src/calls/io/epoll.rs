//! epoll_ctl(2): files and folders cannot be watched, and what is watched stays so if another object takes its place.
//!
//! To the host's kernel a file of the tree is one of FUSE, which might answer poll: it would take it into
//! the set and call it ready for ever.

use super::remote::{self, Attempt};
use crate::calls::fs::status;
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::thread::Thread;
use dunix_guest_abi::doorbell::{REMOTE_FD_WORDS, WATCH_LOOK};
use dunix_shim_core::signal::DEAF;
use dunix_shim_core::stat::FileType;
use dunix_shim_core::{Errno, nr, proc_path};

/// Bytes of `struct epoll_event`.
type Event = [u8; 12];
const EPOLL_CTL_ADD: u64 = 1;
const EPOLL_CTL_DEL: u64 = 2;
/// Sets in which one descriptor is watched at most.
const SETS_MAX: usize = 4;

/// Where a descriptor is watched, and how.
pub(crate) struct Watches {
    fd: i32,
    sets: [Option<(u64, Event)>; SETS_MAX],
}

impl Watches {
    /// Finds the sets by looking at each descriptor: only for what was ever taken into one.
    #[inline(never)] // Its buffers would be on the stack of every call.
    pub(crate) fn of(thread: &Thread, fd: i32) -> Watches {
        let mut watches = Watches { fd, sets: [None; SETS_MAX] };
        if fd.cast_unsigned() < super::descriptor::TRACKED && !thread.process().watchable.has(fd) {
            return watches;
        }
        let sets = (0..64 * REMOTE_FD_WORDS as u64).filter(|&set| may_be_set(set));
        let members = sets.filter_map(|set| Some((set, event_in(thread, set, fd)?)));
        for (to, member) in watches.sets.iter_mut().zip(members) {
            *to = Some(member);
        }
        watches
    }

    /// Has the object that the descriptor is now watched in the same way.
    pub(crate) fn renew(&self, thread: &Thread) {
        for (set, event) in self.sets.iter().flatten() {
            let _ = control(*set, EPOLL_CTL_ADD, self.fd, event);
            thread.process().watchable.insert(self.fd);
        }
    }
}

fn control(set: u64, operation: u64, fd: i32, event: &Event) -> Result<u64, Errno> {
    let args = [set, operation, host::fd_arg(fd), event.as_ptr() as u64, 0, 0];
    // SAFETY: reads the event only.
    unsafe { host::call(nr::EPOLL_CTL, args) }
}

/// Whether a descriptor has a file of no type, as epoll sets have.
fn may_be_set(fd: u64) -> bool {
    host::fstat(fd).is_ok_and(|stat| stat.file_type() == FileType::None)
}

/// For which events a set has a descriptor, and with which data.
fn event_in(thread: &Thread, set: u64, fd: i32) -> Option<Event> {
    const FOLDER: &[u8] = b"/proc/self/fdinfo/";
    let mut path = [0u8; 40];
    path[..FOLDER.len()].copy_from_slice(FOLDER);
    proc_path::write_number(set, &mut path[FOLDER.len()..])?;
    let Ok(info) = host::openat(host::AT_FDCWD, &path, host::O_CLOEXEC) else {
        return ask_for_event(thread, set, fd);
    };
    let (mut text, mut at) = ([0u8; 1024], 0);
    let found = loop {
        let got = host::pread(info, &mut text, at).unwrap_or(0);
        // A part of a line is read again.
        let Some(end) = text[..got].iter().rposition(|&byte| byte == b'\n') else { break None };
        let mut lines = text[..end].split(|&byte| byte == b'\n').filter_map(proc_path::watched);
        if let Some(found) = lines.find(|(of, ..)| i32::try_from(*of) == Ok(fd)) {
            break Some(found);
        }
        at += end as u64 + 1;
    };
    host::close(info);
    let (_, events, data) = found?;
    let mut event = [0; 12];
    event[..4].copy_from_slice(&events.to_ne_bytes());
    event[4..].copy_from_slice(&data.to_ne_bytes());
    Some(event)
}

/// The same for who has no `/proc`, as after chroot(2): the daemon has one.
fn ask_for_event(thread: &Thread, set: u64, fd: i32) -> Option<Event> {
    let mut event: Event = [0; 12];
    let asked = [set, host::fd_arg(fd), event.as_mut_ptr() as u64, 0, 0];
    let is_told = matches!(remote::use_name(thread, DEAF, WATCH_LOOK, asked), Attempt::Ended(0));
    // The daemon has written it.
    is_told.then_some(core::hint::black_box(event))
}

/// Whether the call adds a file of the tree. What is none is remembered until it is closed: programs take the same
/// descriptors out of a set and in again all the time.
pub(crate) fn is_refused(thread: &Thread, args: [u64; 6]) -> bool {
    let (watchable, fd) = (&thread.process().watchable, host::int_arg(args[2]));
    if u64::from(host::uint_arg(args[1])) != EPOLL_CTL_ADD || watchable.has(fd) {
        return false;
    }
    let is_file = is_file_of_tree(args[2]);
    if !is_file {
        watchable.insert(fd);
    }
    is_file
}

/// The error of adding a file of the tree; `None`: the call is the host's.
pub(crate) fn refused(thread: &Thread, args: [u64; 6]) -> Option<Errno> {
    if !is_refused(thread, args) {
        return None;
    }
    // What Linux finds first.
    if let Err(error) = guest::read::<Event>(GuestAddr(args[3])) {
        return Some(error);
    }
    // SAFETY: takes out what is in no set: tells only whether there is a descriptor.
    let result = unsafe { host::call(nr::EPOLL_CTL, [args[0], EPOLL_CTL_DEL, args[2], 0, 0, 0]) };
    Some(if result == Err(Errno::EBADF) { Errno::EBADF } else { Errno::EPERM })
}

pub(super) fn is_file_of_tree(fd: u64) -> bool {
    const FUSE_SUPER_MAGIC: u64 = 0x6573_5546;
    if !host::identity(fd)
        .is_ok_and(|stat| matches!(stat.file_type(), FileType::Directory | FileType::Regular))
    {
        return false;
    }
    if status::is_of_volume(fd) {
        return true;
    }
    // What a user has mounted for himself.
    let mut system = [0u64; 15];
    // SAFETY: writes the structure only.
    let is_known = unsafe { host::call(nr::FSTATFS, [fd, system.as_mut_ptr() as u64, 0, 0, 0, 0]) };
    is_known.is_ok() && system[0] == FUSE_SUPER_MAGIC
}
