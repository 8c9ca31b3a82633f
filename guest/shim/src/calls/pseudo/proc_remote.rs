//! What of `/proc` the caller's kernel has only in part: lists of which each node has some rows, and objects of other processes.
//!
//! ```text
//! open of a list ───────────────► the daemon's file with the rows of all nodes
//! stat, readlink of PID/fd/N ───► OP_DESCRIBE
//! stat of PID/ns/KIND ──────────► by the number in its link
//! open of PID/fd/N, PID/mem ────► by its name, if it has one; else the caller goes to the node of the process,
//!                                 or takes a duplicate and opens that, if the object may be at a third
//! ```

use super::dev_pts;
use super::proc_exe::DELETED;
use crate::arch::frame::Context;
use crate::arch::gadget::NOT_BEGUN;
use crate::baseline;
use crate::calls::fs::path::{self, Path};
use crate::calls::fs::{getcwd, status};
use crate::calls::io::descriptor;
use crate::calls::io::remote::{self, Attempt};
use crate::calls::locks::lease;
use crate::calls::mm::limit;
use crate::calls::task::by_pid::{LEAVING, ask_for_host};
use crate::calls::task::pidfd;
use crate::calls::time::uninterruptible;
use crate::calls::{Answer, blocking_here};
use crate::doorbell::ring;
use crate::host;
use crate::park;
use crate::thread::Thread;
use dunix_guest_abi::doorbell::{
    OP_DESCRIBE, PATH_BYTES, PROC_LISTS, PROC_MEMORY, PROC_PROCESSORS, PROCESS_FILES,
};
use dunix_shim_core::fcntl::O_ACCMODE;
use dunix_shim_core::proc_path::{self, ProcPath};
use dunix_shim_core::stat::{FileType, Stat};
use dunix_shim_core::{Errno, nr};

/// A call and its arguments.
type Call = (u64, [u64; 6]);

/// Handles a call whose path is `args[at]`, unless this node's files answer it as well.
pub(crate) fn try_handle(
    thread: &Thread,
    context: &Context,
    call @ (number, args): Call,
    (at, is_followed): (usize, bool),
    path: &[u8],
) -> Option<Answer> {
    let opens = matches!(number, nr::OPEN | nr::OPENAT);
    if opens && let Some(name) = proc_path::list(path, &PROC_LISTS) {
        return open_list(thread, context, call, at, name);
    }
    if opens
        && baseline::is_within()
        && let Some(name) = proc_path::list(path, &[PROC_PROCESSORS])
    {
        return open_list(thread, context, call, at, name);
    }
    if opens
        && limit::bytes().is_some()
        && let Some(name) = proc_path::list(path, &[PROC_MEMORY])
    {
        return open_list(thread, context, call, at, name);
    }
    let own = thread.process().pid();
    let ProcPath::Process { pid, rest } = proc_path::parse(path, own)? else { return None };
    if pid == own || pid == 1 || !path::sees_process_files() {
        return None;
    }
    let asks = path::is_readlink(number) || is_followed && (opens || status::describes(number));
    let fd = proc_path::descriptor(rest).filter(|_| asks);
    let is_namespace = asks && rest.starts_with(b"/ns/") && proc_path::is_object(rest);
    let writes = || args[at + 1] & O_ACCMODE != 0 && proc_path::thread_of(rest).is_none();
    let goes_there = opens && (is_followed && proc_path::is_object(rest) || writes());
    // Asked first: what is told of its descriptors holds only as long as it is there.
    let place =
        (goes_there || fd.is_some() || is_namespace).then(|| ask_for_host(pid.into(), true))?;
    if is_namespace && status::describes(number) && place == Err(Errno::EREMOTE) {
        return match namespace_elsewhere(pid, rest) {
            Ok(stat) => status::tell_call(number, args, &stat),
            Err(error) => Some(status::failed(error)),
        };
    }
    if let Some(fd) = fd
        && let Some(answer) = by_description(thread, context, call, at, (pid, fd))
    {
        return Some(answer);
    }
    at_its_node(thread, context, call, at, (pid, rest), place)
}

/// The status of a namespace of a process at another node. All are alike but for their numbers.
#[inline(never)] // Its path would be on the stack of every call.
fn namespace_elsewhere(pid: u32, rest: &[u8]) -> Result<Stat, Errno> {
    let mut room = [0; 32];
    let link = host::readlink(path::composed(pid, rest)?.with_zero(), &mut room)?;
    let mut stat = host::fstatat(host::AT_FDCWD, c"/proc/thread-self/ns/mnt".as_ptr() as u64, 0)?;
    stat.ino = proc_path::namespace_number(link).ok_or(Errno::ENOENT)?;
    Ok(stat)
}

/// `None`: the caller has a namespace of his own.
#[inline(never)] // Its path would be on the stack of every call.
fn open_list(
    thread: &Thread,
    context: &Context,
    (number, mut args): Call,
    at: usize,
    name: &[u8],
) -> Option<Answer> {
    let whole = Path::join(&[PROCESS_FILES.as_bytes(), b"/", name]).ok()?;
    args[at] = whole.with_zero().as_ptr() as u64;
    match descriptor::opened(thread, context, number, args) {
        Answer::Return(result) if result == Errno::ENOENT.as_result() => None,
        answer => Some(answer),
    }
}

/// Answers by what the daemon says of a descriptor whose process or object is elsewhere.
#[inline(never)] // Its path would be on the stack of every call.
fn by_description(
    thread: &Thread,
    context: &Context,
    (number, mut args): Call,
    at: usize,
    (pid, fd): (u32, u32),
) -> Option<Answer> {
    #[repr(C)]
    struct Description(Stat, [u8; PATH_BYTES]);
    let mut told = Description(Stat::default(), [0; PATH_BYTES]);
    // The text keeps a zero.
    let room = size_of::<Description>() as u64 - 1;
    let bytes = ring(OP_DESCRIBE, [pid.into(), fd.into(), (&raw mut told) as u64, room]).ok()?;
    // The daemon has written it.
    let Description(stat, text) = core::hint::black_box(&told);
    let text = text.get(..host::to_usize(bytes).checked_sub(size_of::<Stat>())?)?;
    if path::is_readlink(number) {
        return Some(path::give_text(text, args, at).into());
    }
    if status::describes(number) {
        return status::tell_call(number, args, stat);
    }
    // Of a process of this node only what has stayed behind is described.
    let is_nameless = stat.file_type() == FileType::Regular && stat.nlink == 0;
    if is_nameless || text.starts_with(b"pipe:") && ask_for_host(pid.into(), true).is_ok() {
        return open_duplicate(thread, context, (number, args), at, (pid, fd));
    }
    if !text.starts_with(b"/") || text.ends_with(DELETED) || text.starts_with(b"/dev/shm/") {
        return None;
    }
    // Its kernel has not heard of what other nodes have done to the name.
    let is_named_so = || getcwd::place(text.as_ptr() as u64).is_ok_and(|[_, ino]| ino == stat.ino);
    if !text.starts_with(b"/dev/") && !is_named_so() {
        return None;
    }
    args[at] = text.as_ptr() as u64;
    let terminal = dev_pts::try_handle(thread, context, (number, args), text);
    Some(terminal.unwrap_or_else(|| descriptor::opened(thread, context, number, args)))
}

/// Opens what another process has as the caller would open it if it were his. `None`: he may not take it (pidfd_getfd(2)).
#[inline(never)] // Its path would be on the stack of every call.
fn open_duplicate(
    thread: &Thread,
    context: &Context,
    (number, mut args): Call,
    at: usize,
    (pid, fd): (u32, u32),
) -> Option<Answer> {
    let (mask, parks) = (uninterruptible::mask(thread, context.mask), park::count());
    let Ok(taken) = pidfd::take(thread, mask, pid, fd.cast_signed()) else {
        // What he knows of the process is another node's then.
        return (park::count() != parks).then_some(Answer::Return(NOT_BEGUN));
    };
    let taken = match descriptor::make_way(thread.process(), taken) {
        Ok(taken) => taken,
        Err(error) => return Some(Answer::from(Err(error))),
    };
    let answer = path::named(b"/proc/self/fd/", taken, b"").ok().map(|own| {
        let name = own.with_zero();
        args[at] = name.as_ptr() as u64;
        path::with_remote(thread, context, number, &name[..name.len() - 1], args, at)
            .unwrap_or_else(|| descriptor::opened_here(thread, context, number, args))
    });
    descriptor::close(thread.process(), host::int_arg(taken));
    answer
}

/// Has the kernel of a process open or describe what follows its folder. `place`: its number at this host, or why it has had none.
/// `None`: there is no such process, or the caller does not get there.
#[inline(never)] // Its path would be on the stack of every call.
fn at_its_node(
    thread: &Thread,
    context: &Context,
    (number, mut args): Call,
    at: usize,
    (pid, rest): (u32, &[u8]),
    place: Result<u64, Errno>,
) -> Option<Answer> {
    let (anew, opens) = (Some(Answer::Return(NOT_BEGUN)), descriptor::is_open(number));
    let host_pid = match place {
        Ok(host_pid) => host_pid,
        Err(LEAVING) => {
            lease::pause(thread, context.mask);
            return anew;
        }
        Err(Errno::EREMOTE) if opens => {
            return match remote::reach(thread, context.mask, number, pid.into(), [0; 5]) {
                Attempt::Here(_) | Attempt::Ended(NOT_BEGUN) => anew,
                Attempt::Ended(_) => None,
            };
        }
        Err(_) => return anew.filter(|_| ask_for_host(pid.into(), true) != place),
    };
    let path = path::named(b"/proc/", host_pid, rest).ok()?;
    args[at] = path.with_zero().as_ptr() as u64;
    let answer = match opens {
        true => descriptor::opened_here(thread, context, number, args),
        // SAFETY: the guest's own call with a path in the shim's memory.
        false => unsafe { blocking_here(context, number, args) },
    };
    let is_link_read = path::is_readlink(number) && matches!(answer, Answer::Return(1..));
    let answer = match is_link_read {
        true => path::removed_link(path.with_zero(), args, at).unwrap_or(answer),
        false => answer,
    };
    let has_left = match ask_for_host(pid.into(), true) {
        Ok(now) => now != host_pid,
        Err(error) => error != Errno::ESRCH,
    };
    if !has_left {
        return Some(answer);
    }
    // Its pipes and its memory have gone along.
    if opens && let Answer::Return(fd @ 0..) = answer {
        descriptor::close(thread.process(), host::int_arg(fd.cast_unsigned()));
    }
    anew
}
