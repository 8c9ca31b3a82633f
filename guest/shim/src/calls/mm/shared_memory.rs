//! Shared memory of other nodes: its names below `/dev/shm` (shm_overview(7), sem_overview(7)) are the fabric's. Who maps it
//! gets its pages when he uses them, or goes to where it is.

use super::spread;
use crate::arch::frame::Context;
use crate::arch::gadget::NOT_BEGUN;
use crate::calls::io::descriptor;
use crate::calls::io::remote::{self, Attempt};
use crate::calls::pseudo::dev_shm;
use crate::calls::time::uninterruptible;
use crate::calls::{Answer, blocking, blocking_here};
use crate::doorbell::node_facts;
use crate::host::{
    self, MAP_ANONYMOUS, MAP_FIXED, MAP_FIXED_NOREPLACE, MAP_PRIVATE, MAP_SHARED, PROT_WRITE,
};
use crate::park;
use crate::process::has_daemon;
use crate::thread::Thread;
use core::sync::atomic::Ordering;
use dunix_guest_abi::doorbell::{
    MAP_FILE, MEMORY_LINK, MEMORY_LINK_AS, MEMORY_LOOK, MEMORY_OPEN, MEMORY_UNLINK, UNPROTECT_FILES,
};
use dunix_guest_abi::tree;
use dunix_shim_core::fcntl::{CREAT_FLAGS, O_CREAT, O_PATH, O_RDONLY, O_RDWR, O_WRONLY};
use dunix_shim_core::memory_path::MemoryPath;
use dunix_shim_core::stat::{FileType, Stat};
use dunix_shim_core::{Errno, nr};

/// Of access(2).
const READ_OK: u64 = 4;
const WRITE_OK: u64 = 2;
const EXECUTE_OK: u64 = 1;

/// Opens, looks at (access(2)) or removes what has this path, which is at `args[at]`.
pub(crate) fn handle(
    thread: &Thread,
    context: &Context,
    (number, args): (u64, [u64; 6]),
    at: usize,
    path: &MemoryPath,
) -> Answer {
    match number {
        nr::OPEN | nr::OPENAT => {
            open(thread, context, (number, args), path, [args[at + 1], args[at + 2]])
        }
        nr::CREAT => open(thread, context, (number, args), path, [CREAT_FLAGS, args[1]]),
        nr::ACCESS | nr::FACCESSAT | nr::FACCESSAT2 => {
            // SAFETY: the guest's own call.
            let look = || unsafe { blocking(context, number, args) };
            wherever_it_is(look, || access_elsewhere(thread, context, path, args[at + 1]))
        }
        _ => {
            // SAFETY: the guest's own call.
            let remove = || unsafe { blocking(context, number, args) };
            let ask = || {
                remote::use_name(thread, context.mask, MEMORY_UNLINK, [path.address(), 0, 0, 0, 0])
            };
            wherever_it_is(remove, ask)
        }
    }
}

/// link(2) of the first path to the second, which is one name.
pub(crate) fn link(
    thread: &Thread,
    context: &Context,
    args: [u64; 6],
    [old, new]: [&MemoryPath; 2],
) -> Answer {
    let since = departures();
    if let Err(result) = claim(thread, context, new) {
        return Answer::Return(result);
    }
    let link = || match departures() == since {
        // SAFETY: the guest's own call.
        true => unsafe { blocking_here(context, nr::LINK, args) },
        // What has the name may be at another node than the caller now.
        false => Answer::Return(NOT_BEGUN),
    };
    let names = [old.address(), new.address(), 0, 0, 0];
    let ask = || match dev_shm::exists_here(new) {
        // The file's node would not know.
        true => status_elsewhere(thread, context, old, false)
            .map_or_else(|attempt| attempt, |_| Attempt::Ended(Errno::EEXIST.as_result())),
        false => remote::use_name(thread, context.mask, MEMORY_LINK_AS, names),
    };
    wherever_it_is(link, ask)
}

/// Opens what has the name: what is here, else what another node has, else what the call makes.
fn open(
    thread: &Thread,
    context: &Context,
    (number, args): (u64, [u64; 6]),
    path: &MemoryPath,
    [flags, mode]: [u64; 2],
) -> Answer {
    let prompt = (!dev_shm::is_fifo(path)).then(|| uninterruptible::context(thread, context));
    let context = prompt.as_ref().unwrap_or(context);
    let wish = [path.address(), flags, mode, 0, 0];
    let open = || descriptor::opened_here(thread, context, number, args);
    let ask = || {
        let there = remote::use_name(thread, context.mask, MEMORY_OPEN, wish);
        if let Attempt::Ended(fd @ 0..) = there {
            descriptor::note_given(thread, host::int_arg(fd.cast_unsigned()), flags);
        }
        there
    };
    if flags & O_CREAT != 0 {
        return unless_here(ask()).unwrap_or_else(open);
    }
    // What other nodes have written comes home before it is read.
    let found = if spread::may_be_any() { unless_here(ask()) } else { None };
    found.unwrap_or_else(|| wherever_it_is(open, ask))
}

/// `struct stat` of what another node has by a path; `follows`: of what it leads to, if it is a link.
///
/// # Errors
/// The call is the host's, or has ended.
pub(crate) fn status_elsewhere(
    thread: &Thread,
    context: &Context,
    path: &MemoryPath,
    follows: bool,
) -> Result<Stat, Attempt> {
    let mut stat = Stat::default();
    let args = [path.address(), follows.into(), &raw mut stat as u64, 0, 0];
    match remote::use_name(thread, context.mask, MEMORY_LOOK, args) {
        // The daemon has written it.
        Attempt::Ended(0) => Ok(core::hint::black_box(stat)),
        attempt => Err(attempt),
    }
}

/// access(2) of what another node has. To read or write it, it is opened there for a moment.
fn access_elsewhere(thread: &Thread, context: &Context, path: &MemoryPath, wanted: u64) -> Attempt {
    let mode = match status_elsewhere(thread, context, path, true) {
        Ok(stat) => stat.mode,
        Err(attempt) => return attempt,
    };
    let flags = match wanted & (READ_OK | WRITE_OK) {
        _ if wanted & EXECUTE_OK != 0 && mode & 0o111 == 0 => {
            return Attempt::Ended(Errno::EACCES.as_result());
        }
        0 => return Attempt::Ended(0),
        // Only its own node can tell.
        _ if FileType::of(mode) != FileType::Regular => O_PATH,
        READ_OK => O_RDONLY,
        WRITE_OK => O_WRONLY,
        _ => O_RDWR,
    } | host::O_CLOEXEC;
    match remote::use_name(thread, context.mask, MEMORY_OPEN, [path.address(), flags, 0, 0, 0]) {
        Attempt::Ended(fd @ 0..) => {
            let fd = host::int_arg(fd.cast_unsigned());
            descriptor::note_given(thread, fd, flags);
            descriptor::close(thread.process(), fd);
            Attempt::Ended(0)
        }
        there => there,
    }
}

/// Has this node keep a name, unless another one has what it is of.
///
/// # Errors
/// The call's result: `-EEXIST`.
pub(crate) fn claim(thread: &Thread, context: &Context, path: &MemoryPath) -> Result<(), i64> {
    match remote::use_name(thread, context.mask, MEMORY_LINK, [path.address(), 0, 0, 0, 0]) {
        Attempt::Ended(result) => Err(result),
        Attempt::Here(_) => Ok(()),
    }
}

/// Makes a call on what has a name already: on what is here, or by `ask` on what another node has. It may move from node to node
/// meanwhile.
fn wherever_it_is(call: impl Fn() -> Answer, ask: impl Fn() -> Attempt) -> Answer {
    /// How often it is looked for while any shared memory leaves.
    const LOOKS_MAX: u32 = 64;
    let mut answer = call();
    for _ in 0..LOOKS_MAX {
        if !is_missing(&answer) {
            break;
        }
        let since = departures();
        if let Some(answer) = unless_here(ask()) {
            return answer;
        }
        answer = call();
        if departures() == since {
            break;
        }
    }
    answer
}

/// Differs from an earlier answer if shared memory may have left the caller's node since, or the caller.
pub(crate) fn departures() -> (u64, u32) {
    (park::count(), node_facts().memory_left.load(Ordering::Acquire))
}

fn unless_here(attempt: Attempt) -> Option<Answer> {
    match attempt {
        Attempt::Ended(result) => Some(Answer::Return(result)),
        Attempt::Here(_) => None,
    }
}

pub(crate) fn is_missing(answer: &Answer) -> bool {
    matches!(answer, Answer::Return(result) if *result == Errno::ENOENT.as_result())
}

/// Whether it matters where mmap(2) is called: it shares a file, or maps one of another node.
pub(crate) fn is_about_place(thread: &Thread, args: &[u64; 6]) -> bool {
    let is_shared = || args[3] & MAP_SHARED != 0;
    args[3] & MAP_ANONYMOUS == 0
        && (is_shared() || thread.process().remote.has(host::int_arg(args[4])))
}

/// mmap(2) [where it matters](is_about_place): little shared memory comes to whoever maps it; else the process goes to where the memory is, and the
/// host maps it.
pub(crate) fn follow(thread: &Thread, context: &Context, args: [u64; 6]) -> Option<Answer> {
    let fd = host::int_arg(args[4]);
    if thread.process().remote.has(fd)
        && let Some(answer) = unless_here(remote::map(thread, context.mask, nr::MMAP, args))
    {
        return Some(answer);
    }
    let writes = args[2] & PROT_WRITE != 0;
    if args[3] & MAP_SHARED == 0 || !writes && !spread::may_be_any() {
        return None;
    }
    let since = departures();
    let mapped = unless_here(remote::map(thread, context.mask, MAP_FILE.into(), args));
    mapped.or_else(|| writes.then(|| map_beside_others(args, since)))
}

/// Maps a file for writing at the node that was found to have its pages `since` these [`departures`]. Once it is mapped the others do not leave without
/// the caller; if they may have until then, he begins anew.
fn map_beside_others(args: [u64; 6], since: (u64, u32)) -> Answer {
    let [_, bytes, _, flags, fd, _] = args;
    if departures() != since {
        return Answer::Return(NOT_BEGUN);
    }
    // SAFETY: reads the name. Only the fabric's file systems know it.
    let told = unsafe { host::call(nr::FGETXATTR, [fd, tree::MAPS.as_ptr() as u64, 0, 0, 0, 0]) };
    if told.is_err() {
        return Answer::PassOn;
    }
    // Has the kernel ask for the size.
    let _ = host::fstat(fd);
    // SAFETY: the guest's own call.
    let mapped = unsafe { host::call(nr::MMAP, args) };
    match mapped {
        Ok(at) if departures() != since => {
            // What is to be replaced is never free, for other threads to take.
            if flags & (MAP_FIXED | MAP_FIXED_NOREPLACE) == MAP_FIXED {
                let (held, protection) = (MAP_PRIVATE | MAP_FIXED, args[2]);
                // SAFETY: the guest has given this range up.
                let _ = unsafe { host::call(nr::MMAP, [at, bytes, protection, held, fd, args[5]]) };
            } else {
                // SAFETY: the guest has not heard of it.
                unsafe { host::munmap(at, bytes) };
            }
            Answer::Return(NOT_BEGUN)
        }
        _ => mapped.into(),
    }
}

/// Whether it matters where mprotect(2) is called: it lets shared memory be written. That is looked for at the ends of its range.
pub(crate) fn unprotects(&[start, bytes, protection, ..]: &[u64; 6]) -> bool {
    let ends = [start, start.wrapping_add(bytes).wrapping_sub(1)];
    has_daemon()
        && protection & PROT_WRITE != 0
        && bytes > 0
        && ends.into_iter().any(host::is_shared)
}

/// mprotect(2) [where it matters](unprotects): the process goes to where others write the same files.
pub(crate) fn unprotect(thread: &Thread, context: &Context, args: [u64; 6]) -> Option<Answer> {
    unless_here(remote::use_name(
        thread,
        context.mask,
        UNPROTECT_FILES,
        [args[0], args[1], 0, 0, 0],
    ))
}
