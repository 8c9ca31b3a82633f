//! The host's numbers of a process's own threads, as far as they are known without the daemon.
//!
//! Each thread but the first notes its own, and may take another one's entry. All are forgotten when one parks, so none gets to another node.

use crate::host;
use crate::process::PROCESS;
use crate::thread::Thread;
use core::sync::atomic::{AtomicU64, Ordering::SeqCst};

/// The fabric's number in the upper half, the host's in the lower; or 0.
#[unsafe(link_section = ".bss.long.9")]
static KNOWN: [AtomicU64; 512] = [const { AtomicU64::new(0) }; _];

/// The host's number of a thread of the caller's process; `None`: the daemon is to be asked.
pub(crate) fn at_host(thread: &Thread, id: u32) -> Option<u32> {
    if id == thread.tid.get() {
        return Some(host::gettid());
    }
    if id == thread.process().pid() {
        return Some(host::getpid());
    }
    let known = has_entries(thread).then(|| entry(id).load(SeqCst))?;
    (known != 0 && known >> 32 == u64::from(id)).then_some(host::uint_arg(known))
}

/// The calling thread begins, or goes on after it has parked.
pub(crate) fn note(thread: &Thread) {
    let id = thread.tid.get();
    if has_entries(thread) && id != thread.process().pid() {
        entry(id).store(u64::from(id) << 32 | u64::from(host::gettid()), SeqCst);
    }
}

/// The calling thread ends.
pub(crate) fn forget(thread: &Thread) {
    let id = thread.tid.get();
    if entry(id).load(SeqCst) >> 32 == u64::from(id) {
        entry(id).store(0, SeqCst);
    }
}

/// The calling thread parks, or is the child of a fork that still counts its parent's threads.
pub(crate) fn forget_all(thread: &Thread) {
    if has_entries(thread) {
        for known in KNOWN.iter().filter(|known| known.load(SeqCst) != 0) {
            known.store(0, SeqCst);
        }
    }
}

/// A process of one thread does not touch their page, nor does a child that shares memory.
fn has_entries(thread: &Thread) -> bool {
    core::ptr::eq(thread.process(), &raw const PROCESS) && PROCESS.others.are_any()
}

fn entry(id: u32) -> &'static AtomicU64 {
    &KNOWN[host::to_usize(u64::from(id)) % KNOWN.len()]
}
