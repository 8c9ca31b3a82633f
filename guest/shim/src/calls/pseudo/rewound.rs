//! A process that keeps its own `stat` or `status` open reads a new text after each lseek(2) to the beginning: its descriptor is
//! exchanged for a new [copy](super::proc_text), wherever the last one has stayed.
//!
//! Refuses: a descriptor that has been duplicated, whose offset would part, or asked for its size, which would change.

use crate::arch::fast;
use crate::calls::Answer;
use crate::calls::fs::path;
use crate::calls::io::descriptor;
use crate::host;
use crate::thread::Thread;
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use dunix_shim_core::fcntl::{F_GETFD, SEEK_CUR, SEEK_SET};
use dunix_shim_core::nr;
use dunix_shim_core::signal::SigSet;

/// How many are known at a time; further ones keep their first text.
const TEXTS_MAX: usize = 8;
const FD_BITS: u64 = 0xffff;
const IS_STATUS: u64 = 1 << 16;
const OF_THREAD: u64 = 1 << 17;

/// A text is or was known. Until then close(2) and close_range(2) look for none.
static HAS_ANY: AtomicBool = AtomicBool::new(false);

/// For each its descriptor and kind, and in the upper half whom it tells of; or 0.
pub(crate) struct Texts([AtomicU64; TEXTS_MAX]);

impl Texts {
    pub(crate) const fn new() -> Texts {
        Texts([const { AtomicU64::new(0) }; TEXTS_MAX])
    }

    /// Notes a text of the caller's process, or with `tid` of its thread, by its name below their folder.
    pub(crate) fn note(&self, fd: u64, (pid, tid): (u32, Option<u32>), rest: &[u8]) {
        let whose = tid.map_or(u64::from(pid) << 32, |tid| (u64::from(tid) << 32) | OF_THREAD);
        let kind = if rest == b"/status" { IS_STATUS } else { 0 };
        if fd < u64::from(descriptor::TRACKED) {
            self.put(whose | kind | fd);
        }
    }

    fn put(&self, text: u64) {
        if self.0.iter().any(|place| place.compare_exchange(0, text, Relaxed, Relaxed).is_ok()) {
            HAS_ANY.store(true, Relaxed);
            // A special descriptor would slow down poll(2), and all who get its number later.
            fast::look_at_seeks();
        }
    }

    fn find(&self, fd: i32) -> Option<u64> {
        self.0.iter().map(|place| place.load(Relaxed)).find(|text| is_of(*text, fd))
    }

    pub(crate) fn forget(&self, fd: i32) {
        if !HAS_ANY.load(Relaxed) {
            return;
        }
        for place in self.0.iter().filter(|place| is_of(place.load(Relaxed), fd)) {
            place.store(0, Relaxed);
        }
    }

    pub(crate) fn forget_all(&self) {
        self.0.iter().for_each(|place| place.store(0, Relaxed));
    }
}

fn is_of(text: u64, fd: i32) -> bool {
    text != 0 && host::int_arg(text & FD_BITS) == fd
}

/// Whether an lseek(2) is for [`try_seek`] to look at.
pub(crate) fn may_be(thread: &Thread, args: [u64; 6]) -> bool {
    u64::from(host::uint_arg(args[2])) != SEEK_CUR
        && thread.process().texts.find(host::int_arg(args[0])).is_some()
}

/// Answers such an lseek(2), if there is a new text.
#[inline(never)] // The text would be on the stack of every call.
pub(crate) fn try_seek(thread: &Thread, mask: SigSet, args: [u64; 6]) -> Option<Answer> {
    let (process, fd) = (thread.process(), host::int_arg(args[0]));
    if u64::from(host::uint_arg(args[2])) != SEEK_SET {
        process.texts.forget(fd);
    }
    let text = process.texts.find(fd).filter(|_| args[1] == 0)?;
    let (own, name) = match (text & OF_THREAD != 0, text & IS_STATUS != 0) {
        (false, false) => (process.pid(), "/proc/self/stat"),
        (false, true) => (process.pid(), "/proc/self/status"),
        (true, false) => (thread.tid.get(), "/proc/thread-self/stat"),
        (true, true) => (thread.tid.get(), "/proc/thread-self/status"),
    };
    // A process with the same table (`CLONE_FILES`) may have given the number to another file.
    let is_copy = process.remote.has(fd)
        || descriptor::link_of(args[0], &mut [0; 32]) == Some(&b"/memfd:proc (deleted)"[..]);
    if text >> 32 != u64::from(own) || !is_copy {
        return None;
    }
    // SAFETY: only asks.
    let is_inherited = unsafe { host::call(nr::FCNTL, [args[0], F_GETFD, 0, 0, 0, 0]) } == Ok(0);
    let flags = if is_inherited { 0 } else { host::O_CLOEXEC };
    let new = match path::open_text(thread, mask, name.as_bytes(), host::O_CLOEXEC)? {
        Answer::Return(new) => u64::try_from(new).ok()?,
        _ => return None,
    };
    let exchanged = descriptor::duplicate(process, nr::DUP3, [new, args[0], flags, 0, 0, 0]);
    descriptor::close(process, host::int_arg(new));
    exchanged.ok()?;
    process.texts.put(text);
    Some(Answer::Return(0))
}
