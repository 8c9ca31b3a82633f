//! Calls that take a path: `/proc/self/exe` and the processes below `/proc`.

use super::{renumbered, status, truncate};
use crate::arch::frame::Context;
use crate::calls::io::{descriptor, remote, terminal};
use crate::calls::mm::ipc;
use crate::calls::pseudo::links::RESOLVE_NO_SYMLINKS;
use crate::calls::pseudo::proc_exe::{self, Way};
use crate::calls::pseudo::{dev_fd, dev_node, dev_pts, dev_shm, proc_remote, proc_text};
use crate::calls::task::pidfd;
use crate::calls::{Answer, blocking_here};
use crate::doorbell::ring;
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::process::{EXE_PATH, has_daemon, has_process_files};
use crate::signal::veil;
use crate::thread::Thread;
use core::ffi::CStr;
use dunix_guest_abi::doorbell::{
    OP_AWAIT_PAGES, OP_EXE_PATH, OP_TO_HOST, PATH_BYTES, PROCESS_FILES,
};
use dunix_guest_abi::program_copy;
use dunix_shim_core::fcntl::{CREAT_FLAGS, O_DIRECTORY};
use dunix_shim_core::paths::{self, Paths};
use dunix_shim_core::proc_path::{self, ProcPath};
use dunix_shim_core::signal::SigSet;
use dunix_shim_core::stat::{FileType, Stat};
use dunix_shim_core::{Errno, nr};

/// A path of the shim's, zero-terminated.
pub(crate) struct Path {
    bytes: [u8; PATH_BYTES],
    len: usize,
}

impl Path {
    pub(crate) fn join(parts: &[&[u8]]) -> Result<Path, Errno> {
        let mut path = Path { bytes: [0; PATH_BYTES], len: 0 };
        for part in parts {
            let end = path.len + part.len();
            if end >= PATH_BYTES {
                return Err(Errno::ENAMETOOLONG);
            }
            path.bytes[path.len..end].copy_from_slice(part);
            path.len = end;
        }
        Ok(path)
    }

    /// The path with its zero.
    pub(crate) fn with_zero(&self) -> &[u8] {
        &self.bytes[..=self.len]
    }
}

/// What the path means to the host.
enum Meaning {
    /// What it says.
    Plain,
    /// Another path.
    Other(Path),
    /// `exe` of the caller, as a link.
    OwnExe,
    /// What that leads to.
    OwnProgram,
    /// `exe` of another process, as a link to this.
    Exe(Path),
    /// `/proc/self` as a link.
    SelfLink { of_thread: bool },
}

/// Which argument is the path, and whether a final link is followed.
fn path_argument(number: u64, args: [u64; 6]) -> Option<(usize, bool)> {
    match paths::of(number, &args)? {
        Paths::Uses(place) if args[place.at] != 0 => Some((place.at, place.follows())),
        _ => None,
    }
}

/// The first bytes of a path. A whole word is copied sooner, where there is one.
fn start_of(path: GuestAddr) -> Result<[u8; 6], Errno> {
    match guest::read::<u64>(path).map(u64::to_ne_bytes) {
        Ok([start @ .., _, _]) => Ok(start),
        Err(_) => guest::read(path),
    }
}

/// Handles a call if it takes a path that needs care.
pub(crate) fn try_handle(
    thread: &Thread,
    context: &Context,
    number: u64,
    args: [u64; 6],
) -> Option<Answer> {
    let (at, _) = path_argument(number, args)?;
    // Most paths are neither below /proc nor the terminal: a look at the first bytes tells.
    match start_of(GuestAddr(args[at])) {
        Ok(start) if proc_path::may_begin_proc(start) => {}
        Ok(start) if start.starts_with(b"/dev/") && has_daemon() => {}
        Ok(start) => {
            let mut room = [0; FOLDER_BYTES];
            let folder = special_folder(start, args, at, &mut room)?;
            return handle_relative(thread, context, (number, args), at, folder);
        }
        Err(_) => return None,
    }
    handle_special(thread, context, number, args, at)
}

/// The same for a path that is looked up in a folder of proc(5), or in `/dev/pts`.
#[inline(never)] // Its path would be on the stack of every call.
fn handle_relative(
    thread: &Thread,
    context: &Context,
    (number, args): (u64, [u64; 6]),
    at: usize,
    [root, below]: [&[u8]; 2],
) -> Option<Answer> {
    with_path(GuestAddr(args[at]), &|path| {
        let path = Path::join(&[root, below, b"/", path]).ok()?;
        handle_named(thread, context, (number, args), &path.bytes[..path.len])
    })
}

/// Has a copy of a guest's path handled, unless the kernel is to say what is wrong with it.
fn with_path(path: GuestAddr, handle: &dyn Fn(&mut [u8]) -> Option<Answer>) -> Option<Answer> {
    #[inline(never)] // The room for a long one would be on the stack of all.
    fn with_room<const BYTES: usize>(
        path: GuestAddr,
        handle: &dyn Fn(&mut [u8]) -> Option<Answer>,
    ) -> Result<Option<Answer>, Errno> {
        let mut room = [0; BYTES];
        let len = guest::read_str(path, &mut room)?.len();
        Ok(handle(&mut room[..len]))
    }
    with_room::<64>(path, handle).or_else(|_| with_room::<PATH_BYTES>(path, handle)).ok()?
}

/// Room for the path of a process's folder of descriptors.
const FOLDER_BYTES: usize = 32;
/// Of procfs, devpts and FUSE.
const ROOT_INODE: u64 = 1;

/// The path, in two parts, of the folder in which the path at `args[at]`, which begins like this, is looked up, if it needs care then:
/// `/proc`, its `self`, `thread-self`, `PID` or `PID/fd`, or `/dev/pts`.
fn special_folder(
    start: [u8; 6],
    args: [u64; 6],
    at: usize,
    room: &mut [u8; FOLDER_BYTES],
) -> Option<[&[u8]; 2]> {
    const PROC: &[u8] = b"/proc";
    let is_number = proc_path::may_begin_number(start);
    if (is_number || proc_path::may_begin_kernels(start)) && at != 0 && host::int_arg(args[0]) >= 0
    {
        // Most are, which is sooner found than their path.
        if status::has_volumes() && status::is_of_volume(args[0]) {
            return None;
        }
        if let Some(link) = descriptor::link_of(args[0], room)
            && let Some(folder) = link.strip_prefix(PROCESS_FILES.as_bytes())
        {
            return (folder.ends_with(b"/fd") == is_number).then_some([PROC, folder]);
        }
    }
    let folder = if at == 0 { host::AT_FDCWD } else { host::fd_arg(host::int_arg(args[0])) };
    if proc_path::may_begin_own(start) {
        let here = host::identity(folder).ok()?;
        let mut own = [c"/proc/self", c"/proc/thread-self"].into_iter();
        let found = own.find(|own| leads_to(own, &here))?;
        return Some([found.to_bytes(), &b""[..]]);
    }
    if !proc_path::may_begin_process(start) && !start.starts_with(b"0\0") {
        return None;
    }
    // Few folders have the number of a root, so most cost one look.
    let here = host::identity(folder).ok().filter(|here| here.ino == ROOT_INODE)?;
    let mut roots = [c"/proc", c"/dev/pts"].into_iter();
    let root = roots.find(|root| leads_to(root, &here))?;
    Some([root.to_bytes(), &b""[..]])
}

/// Whether the node [has them](has_process_files), and the process has no other `/dev`.
#[inline(never)] // Its path would be on the stack of every call.
pub(crate) fn sees_process_files() -> bool {
    // Nobody is asked: a call that takes long here may never begin between signals.
    let is_mounted = |path: Path| {
        host::fstatat(host::AT_FDCWD, path.with_zero().as_ptr() as u64, host::AT_STATX_DONT_SYNC)
            .is_ok_and(|stat| stat.ino == ROOT_INODE)
    };
    has_process_files() && Path::join(&[PROCESS_FILES.as_bytes()]).is_ok_and(is_mounted)
}

/// Whether a descriptor, or `AT_FDCWD`, is the folder that has a path.
pub(crate) fn is_folder(folder: u64, wanted: &CStr) -> bool {
    host::identity(folder).is_ok_and(|here| leads_to(wanted, &here))
}

fn leads_to(path: &CStr, file: &Stat) -> bool {
    host::fstatat(host::AT_FDCWD, path.as_ptr() as u64, 0)
        .is_ok_and(|found| [found.dev, found.ino] == [file.dev, file.ino])
}

/// The same for a path at `args[at]` that is below `/proc` or a device.
#[inline(never)] // Its paths would be on the stack of every call.
fn handle_special(
    thread: &Thread,
    context: &Context,
    number: u64,
    args: [u64; 6],
    at: usize,
) -> Option<Answer> {
    if has_daemon() && dev_node::has_name(GuestAddr(args[at])) {
        return Some(dev_node::handle(thread, context, number, args, at));
    }
    with_path(GuestAddr(args[at]), &|path| {
        handle_named(thread, context, (number, args), proc_path::tidy(path))
    })
}

fn handle_named(
    thread: &Thread,
    context: &Context,
    call: (u64, [u64; 6]),
    path: &[u8],
) -> Option<Answer> {
    let (number, args) = as_plain_open(call).unwrap_or(call);
    let (at, is_followed) = path_argument(number, args)?;
    // A jail may have none.
    let is_device = |stat: Stat| stat.file_type() != FileType::Regular;
    if path == b"/dev/tty"
        && matches!(number, nr::OPEN | nr::OPENAT)
        && host::fstatat(host::AT_FDCWD, c"/dev/tty".as_ptr() as u64, 0).is_ok_and(is_device)
    {
        return Some(terminal::open_controlling(thread, args[at + 1]).into());
    }
    if has_daemon()
        && let Some(answer) = dev_pts::try_handle(thread, context, (number, args), path)
    {
        return Some(answer);
    }
    if has_daemon()
        && (is_readlink(number) || is_followed && !thread.process().remote.is_empty())
        && let Some(answer) = with_remote(thread, context, number, path, args, at)
    {
        return Some(answer);
    }
    let opens_memory = has_daemon()
        && descriptor::is_open(number)
        && path.starts_with(b"/proc/")
        && path.ends_with(b"/mem");
    if opens_memory {
        await_pages(thread, path);
    }
    if has_process_files()
        && let Some(answer) =
            proc_remote::try_handle(thread, context, (number, args), (at, is_followed), path)
    {
        return Some(answer);
    }
    if has_daemon()
        && matches!(number, nr::OPEN | nr::OPENAT)
        && let Some(answer) = open_text(thread, context.mask, path, args[at + 1])
    {
        return Some(answer);
    }
    let meant = match meaning(thread, path, is_followed) {
        // By its number the host knows another, or none.
        Ok(Meaning::OwnExe) if !is_readlink(number) => {
            Path::join(&[b"/proc/self/exe"]).map(Meaning::Other)
        }
        meant => meant,
    };
    let by_path = |path: &[u8], open: fn(&Thread, &Context, u64, [u64; 6]) -> Answer| {
        let mut args = args;
        args[at] = path.as_ptr() as u64;
        if descriptor::is_open(number) {
            return open(thread, context, number, args);
        }
        // SAFETY: the guest's own call with a path in the shim's memory.
        unsafe { blocking_here(context, number, args) }
    };
    Some(match meant {
        Err(error) => Answer::from(Err(error)),
        // SAFETY: the guest's own call. After a move it would meet a placeholder.
        Ok(Meaning::Plain) if changes_descriptor(number, path) => unsafe {
            blocking_here(context, number, args)
        },
        // If it were passed on, another move could come first.
        Ok(Meaning::Plain) if opens_memory => {
            descriptor::opened_here(thread, context, number, args)
        }
        Ok(Meaning::Plain) => return None,
        Ok(_) if number == nr::OPENAT2 && path.ends_with(b"/exe") && refuses_links(args) => {
            Answer::from(Err(Errno::ELOOP))
        }
        Ok(Meaning::OwnExe) => proc_exe::with(thread, |way| file_link(&way, true, args, at)).into(),
        Ok(Meaning::OwnProgram) => {
            let by_path = |path: &[u8]| by_path(path, descriptor::opened_here);
            proc_exe::with(thread, |way| way.path().map_or_else(status::failed, by_path))
        }
        Ok(Meaning::Exe(exe)) if is_readlink(number) => {
            give_text(&exe.bytes[..exe.len], args, at).into()
        }
        Ok(Meaning::SelfLink { of_thread }) if is_readlink(number) => {
            self_link(thread, of_thread, args, at)
        }
        Ok(Meaning::Exe(_) | Meaning::SelfLink { .. }) => return None,
        Ok(Meaning::Other(other)) => by_path(other.with_zero(), descriptor::opened),
    })
}

/// The open(2) or openat(2) that does the same as a creat(2), or as an openat2(2) which limits no ways.
fn as_plain_open((number, args): (u64, [u64; 6])) -> Option<(u64, [u64; 6])> {
    match number {
        nr::CREAT => Some((nr::OPEN, [args[0], CREAT_FLAGS, args[1], 0, 0, 0])),
        nr::OPENAT2 => {
            let [folder, path, how, bytes, ..] = args;
            let [flags, mode, resolve] = guest::read::<[u64; 3]>(GuestAddr(how)).ok()?;
            let nowhere = [host::fd_arg(-1), c".".as_ptr() as u64, how, bytes, 0, 0];
            // SAFETY: opens nothing. The kernel checks the structure before it misses the folder.
            let is_valid = || unsafe { host::call(number, nowhere) } == Err(Errno::EBADF);
            (resolve == 0 && is_valid()).then_some((nr::OPENAT, [folder, path, flags, mode, 0, 0]))
        }
        _ => None,
    }
}

/// Waits for the pages that follow the process whose `mem` a path names: the kernel would say `EIO` for them.
fn await_pages(thread: &Thread, path: &[u8]) {
    let whose = match proc_path::parse(path, thread.process().pid()) {
        Some(ProcPath::Process { pid, .. }) => u64::from(pid),
        _ => 0,
    };
    let _ = ring(OP_AWAIT_PAGES, [whose, 0, 0, 0]);
}

/// readlink(2) of the host's link of a descriptor, with its zero, if that is of a file of the fabric that has lost its last name.
pub(crate) fn removed_link(link: &[u8], args: [u64; 6], at: usize) -> Option<Answer> {
    // Another server of files may never answer.
    let known =
        host::fstatat(host::AT_FDCWD, link.as_ptr() as u64, host::AT_STATX_DONT_SYNC).ok()?;
    status::fabrics_device(u32::try_from(known.dev).ok()?)?;
    proc_exe::has_no_name(link).then(|| file_link(&Way::Link(link), false, args, at).into())
}

/// readlink(2) of `/proc/self/exe`, or of another link to an open file.
#[inline(never)] // Its path would be on the stack of every call.
fn file_link(way: &Way<'_>, is_program: bool, args: [u64; 6], at: usize) -> Result<u64, Errno> {
    let mut buffer = [0; PATH_BYTES];
    let (name, is_deleted) = match way {
        Way::Name => (EXE_PATH.get(), false),
        // The kernel does not know what other nodes have removed.
        Way::Link(link) => (host::readlink(link, &mut buffer)?, proc_exe::has_no_name(link)),
        Way::Lost => (EXE_PATH.get(), true),
    };
    if is_program && let Some(text) = program_copy::text(name) {
        return give_text(text, args, at);
    }
    let is_told = !is_deleted || name.ends_with(proc_exe::DELETED);
    let text = Path::join(&[name, if is_told { b"" } else { proc_exe::DELETED }])?;
    give_text(&text.bytes[..text.len], args, at)
}

fn changes_descriptor(number: u64, path: &[u8]) -> bool {
    dev_fd::twin_of(number).is_some() && own_descriptor(path).is_some()
}

/// Whether openat2(2) is not to follow links like that of a program.
fn refuses_links(args: [u64; 6]) -> bool {
    const RESOLVE_AT: u64 = 16;
    const RESOLVE_NO_MAGICLINKS: u64 = 2;
    let resolve = guest::read::<u64>(GuestAddr(args[2]).plus(RESOLVE_AT)).unwrap_or(0);
    resolve & (RESOLVE_NO_MAGICLINKS | RESOLVE_NO_SYMLINKS) != 0
}

/// Whether a call's path is neither below `/proc` nor a device: [`try_handle`] would pass it on.
pub(crate) fn is_plain(number: u64, args: [u64; 6]) -> bool {
    let Some((at, _)) = path_argument(number, args) else { return false };
    match start_of(GuestAddr(args[at])) {
        Ok(start) => {
            !proc_path::may_begin_proc(start)
                && !start.starts_with(b"/dev/")
                && (start[0] == b'/' || !dev_shm::is_near())
                && special_folder(start, args, at, &mut [0; FOLDER_BYTES]).is_none()
        }
        Err(_) => false,
    }
}

/// Whether a path is not empty, as far as it can be read.
pub(crate) fn has_name(path: GuestAddr) -> bool {
    !matches!(guest::read::<u8>(path), Ok(0))
}

/// Opens a text that holds numbers: of the objects of System V IPC, of the caller; of others too, if the
/// nodes do not compose theirs.
pub(crate) fn open_text(thread: &Thread, mask: SigSet, path: &[u8], flags: u64) -> Option<Answer> {
    if flags & O_DIRECTORY != 0 {
        return None;
    }
    if let Some(columns) = proc_path::ipc_list(path) {
        let open = |path: Path| ipc::open_list(path.with_zero(), columns, flags);
        return proc_text::has_room().then(|| Path::join(&[path]).and_then(open).into());
    }
    let own = thread.process().pid();
    if let Some(fd) = proc_path::own_descriptor_info(path, own) {
        let subject = pidfd::subject(thread, fd.into()).ok().filter(|_| proc_text::has_room())?;
        return Some(pidfd::open_info(subject, fd, flags).into());
    }
    let (pid, tid, rest) = match proc_path::parse(path, own)? {
        ProcPath::Process { pid, rest } => (pid, None, rest),
        ProcPath::OwnThread { rest } => (own, Some(thread.tid.get()), rest),
        _ => return None,
    };
    if pid == own && proc_text::is_mounts(rest) {
        return proc_text::has_room().then(|| proc_text::open_mounts(flags).into());
    }
    if !proc_text::is_text(rest) || pid != own && sees_process_files() || !proc_text::has_room() {
        return None;
    }
    let place = match tid {
        Some(_) => Path::join(&[b"/proc/thread-self", rest]),
        None if pid == own => Path::join(&[b"/proc/self", rest]),
        None => on_host(pid, rest),
    };
    // The host's are those of the shim, which is at work now.
    let signals = (pid == own).then(|| {
        let (ignored, caught) = (thread.process().ignored(), thread.process().handled());
        [veil::with(thread, mask), ignored, caught].map(|set| set.0)
    });
    let open = |path: Path| proc_text::open((pid, tid), path.with_zero(), rest, flags, signals);
    let opened = place.and_then(open);
    if pid == own
        && let Ok(fd) = opened
    {
        thread.process().texts.note(fd, (pid, tid), rest);
    }
    Some(opened.into())
}

/// Where a file of a process is: in the host's `/proc` if that has it right, else among the files that
/// the nodes compose for each other.
fn place_of(own: u32, pid: u32, rest: &[u8]) -> Result<Path, Errno> {
    let is_own = pid == own;
    let is_composed = proc_path::is_composed(rest) && sees_process_files();
    // What of itself the caller may write to.
    let is_hosts = |file: &[u8]| {
        is_own && !file.is_empty() && !proc_text::is_text(file) && file != proc_path::CHILDREN
    };
    // A text of its own gets here if the shim could not write it.
    let is_elsewhere =
        !is_own || rest.starts_with(b"/task") || proc_text::is_text(rest) && !proc_text::has_room();
    match proc_path::thread_of(rest) {
        // The host's leads to the shim.
        Some((tid, file @ b"/exe")) if sees_process_files() => composed(tid, file),
        Some((tid, file)) if !is_composed || is_hosts(file) => match thread_on_host(pid, tid, file)
        {
            // A thread has a folder as a process does, which is not listed.
            Err(_) if sees_process_files() => composed(tid, file),
            place => place,
        },
        _ if is_composed && is_elsewhere => composed(pid, rest),
        // `self` alone is a link.
        _ if is_own && rest.is_empty() => Path::join(&[b"/proc/self/."]),
        _ if is_own => Path::join(&[b"/proc/self", rest]),
        _ => match on_host(pid, rest) {
            Err(_) if sees_process_files() => composed(pid, rest),
            place => place,
        },
    }
}

/// The path that the nodes compose.
pub(crate) fn composed(pid: u32, rest: &[u8]) -> Result<Path, Errno> {
    let mut digits = [0u8; 12];
    let used = proc_path::write_number(u64::from(pid), &mut digits).unwrap_or(0);
    Path::join(&[PROCESS_FILES.as_bytes(), b"/", &digits[..used], rest])
}

/// The same for a file of the calling thread.
#[inline(never)] // Its path would be on the stack of others.
fn composed_of_thread(thread: &Thread, rest: &[u8]) -> Result<Path, Errno> {
    let below = named(b"/task/", thread.tid.get().into(), rest)?;
    composed(thread.process().pid(), &below.bytes[..below.len])
}

/// The path that the host has for a file of a process of this node.
fn on_host(pid: u32, rest: &[u8]) -> Result<Path, Errno> {
    named(b"/proc/", to_host(pid)?, rest)
}

/// The same for a file of a thread.
fn thread_on_host(pid: u32, tid: u32, rest: &[u8]) -> Result<Path, Errno> {
    let (mut process, mut thread) = ([0u8; 12], [0u8; 12]);
    let process_len = proc_path::write_number(to_host(pid)?, &mut process).unwrap_or(0);
    let thread_len = proc_path::write_number(to_host(tid)?, &mut thread).unwrap_or(0);
    Path::join(&[b"/proc/", &process[..process_len], b"/task/", &thread[..thread_len], rest])
}

fn to_host(id: u32) -> Result<u64, Errno> {
    // A process elsewhere is not in this node's /proc.
    ring(OP_TO_HOST, [u64::from(id), 0, 0, 0]).map_err(|_| Errno::ENOENT)
}

pub(crate) fn named(folder: &[u8], number: u64, rest: &[u8]) -> Result<Path, Errno> {
    let mut digits = [0u8; 12];
    let used = proc_path::write_number(number, &mut digits).unwrap_or(0);
    Path::join(&[folder, &digits[..used], rest])
}

/// The program of a process of this node.
fn exe_of(pid: u32) -> Result<Path, Errno> {
    let mut path = Path { bytes: [0; PATH_BYTES], len: 0 };
    let args = [u64::from(pid), path.bytes.as_mut_ptr() as u64, PATH_BYTES as u64 - 1, 0];
    path.len = host::to_usize(ring(OP_EXE_PATH, args).map_err(|_| Errno::ENOENT)?);
    Ok(path)
}

/// Paths that stand for descriptors of another node: opened as duplicates, read as links.
pub(crate) fn with_remote(
    thread: &Thread,
    context: &Context,
    number: u64,
    path: &[u8],
    args: [u64; 6],
    at: usize,
) -> Option<Answer> {
    match number {
        nr::OPEN | nr::OPENAT => {
            let fd = remote_descriptor(thread, path)?;
            if remote::go_to_open(thread, context.mask, fd, args[at + 1]) {
                return Some(Answer::Return(crate::arch::gadget::NOT_BEGUN));
            }
            Some(match status::opens_at_home(thread, context, fd) {
                Ok(Some(FileType::Regular)) if truncate::empties_existing(args[at + 1]) => {
                    truncate::reopen(thread, fd, args[at + 1])
                }
                Ok(Some(_)) => descriptor::reopen(thread, fd, args[at + 1]),
                Ok(None) => return None,
                Err(error) => status::failed(error),
            })
        }
        nr::READLINK | nr::READLINKAT => {
            // Names such as `/dev/stdin` are links to this one.
            own_descriptor(path).filter(|_| !path.starts_with(b"/dev/std"))?;
            let far =
                remote_descriptor(thread, path).and_then(|fd| {
                    match status::terminal_number(thread, context, fd) {
                        Ok(Some(terminal)) => Some(terminal_link(terminal, args, at).into()),
                        Ok(None) => {
                            remote::link(thread, context.mask, fd, [args[at + 1], args[at + 2]])
                        }
                        Err(error) => Some(status::failed(error)),
                    }
                });
            Some(far.unwrap_or_else(|| own_link(thread, (number, args), at, path).into()))
        }
        _ => None,
    }
}

/// readlink(2) of a descriptor of the caller. Not passed on: a move must come neither before the host has the call nor before its answer is
/// looked at.
#[inline(never)] // Its path would be on the stack of every call.
fn own_link(
    thread: &Thread,
    (number, mut args): (u64, [u64; 6]),
    at: usize,
    path: &[u8],
) -> Result<u64, Errno> {
    // By its number the host knows another, or none.
    let path = match proc_path::parse(path, thread.process().pid()) {
        Some(ProcPath::Process { rest, .. }) => Path::join(&[b"/proc/self", rest])?,
        _ => Path::join(&[path])?,
    };
    args[at] = path.with_zero().as_ptr() as u64;
    // SAFETY: the guest's own call with a path in the shim's memory; it does not wait.
    Ok(match unsafe { host::call(number, args) }? {
        0 => 0,
        bytes => renumbered::rename_link(GuestAddr(args[at + 1]), bytes, args[at + 2]),
    })
}

/// Gives the name of a pseudo-terminal as a link's text.
fn terminal_link(terminal: u32, args: [u64; 6], at: usize) -> Result<u64, Errno> {
    let mut digits = [0u8; 12];
    let used = proc_path::write_number(u64::from(terminal), &mut digits).unwrap_or(0);
    let name = Path::join(&[b"/dev/pts/", &digits[..used]])?;
    give_text(&name.bytes[..name.len], args, at)
}

/// The descriptor of the caller that a path stands for.
pub(crate) fn own_descriptor(path: &[u8]) -> Option<u32> {
    proc_path::own_descriptor(path, Thread::current().process().pid())
}

/// The descriptor that a path stands for, if its object lives at another node: the local
/// placeholder cannot be opened in its stead.
fn remote_descriptor(thread: &Thread, path: &[u8]) -> Option<i32> {
    let fd = i32::try_from(own_descriptor(path)?).ok()?;
    thread.process().remote.has(fd).then_some(fd)
}

pub(crate) fn is_readlink(number: u64) -> bool {
    number == nr::READLINK || number == nr::READLINKAT
}

/// Copies a link's text to the buffer that follows the path argument, as readlink(2) does.
pub(crate) fn give_text(text: &[u8], args: [u64; 6], at: usize) -> Result<u64, Errno> {
    let room = host::int_arg(args[at + 2]);
    if room <= 0 {
        return Err(Errno::EINVAL);
    }
    let text = &text[..text.len().min(room.unsigned_abs() as usize)];
    guest::write_bytes(GuestAddr(args[at + 1]), text)?;
    Ok(text.len() as u64)
}

fn self_link(thread: &Thread, of_thread: bool, args: [u64; 6], at: usize) -> Answer {
    let mut digits = [0u8; 12];
    let pid = u64::from(thread.process().pid());
    let used = proc_path::write_number(pid, &mut digits).unwrap_or(0);
    let text = if of_thread {
        let mut tid_digits = [0u8; 12];
        let tid = u64::from(thread.tid.get());
        let tid_used = proc_path::write_number(tid, &mut tid_digits).unwrap_or(0);
        Path::join(&[&digits[..used], b"/task/", &tid_digits[..tid_used]])
    } else {
        Path::join(&[&digits[..used]])
    };
    Answer::from(text.and_then(|text| give_text(&text.bytes[..text.len], args, at)))
}

fn meaning(thread: &Thread, path: &[u8], is_followed: bool) -> Result<Meaning, Errno> {
    match proc_path::parse(path, thread.process().pid()) {
        None => Ok(Meaning::Plain),
        Some(ProcPath::OwnExe) if is_followed => Ok(Meaning::OwnProgram),
        Some(ProcPath::OwnExe) => Ok(Meaning::OwnExe),
        Some(ProcPath::SelfLink { of_thread }) => Ok(Meaning::SelfLink { of_thread }),
        // What the shim does not write itself.
        Some(ProcPath::OwnThread { rest })
            if !(proc_text::is_text(rest) && proc_text::has_room()) && sees_process_files() =>
        {
            composed_of_thread(thread, rest).map(Meaning::Other)
        }
        Some(ProcPath::OwnThread { .. }) => Ok(Meaning::Plain),
        Some(ProcPath::Process { .. }) if !has_daemon() => Ok(Meaning::Plain),
        Some(ProcPath::Process { pid, rest: b"/exe" }) if !sees_process_files() => {
            let exe = exe_of(pid)?;
            Ok(if is_followed { Meaning::Other(exe) } else { Meaning::Exe(exe) })
        }
        Some(ProcPath::Process { pid, rest }) => {
            place_of(thread.process().pid(), pid, rest).map(Meaning::Other)
        }
    }
}

/// Does something with the path of an execve(2), as the host is to be given it and as it is, each with its zero: `/proc/self/exe` is the program's own.
///
/// # Errors
/// `EFAULT`, `ENAMETOOLONG`.
pub(crate) fn for_exec<T>(
    thread: &Thread,
    address: GuestAddr,
    what: &mut dyn FnMut([&[u8]; 2]) -> T,
) -> Result<T, Errno> {
    let mut short = [0; 256];
    match guest::read_str(address, &mut short) {
        Ok(path) if !path.starts_with(b"/proc/") => {
            let end = path.len();
            Ok(what([&short[..=end]; 2]))
        }
        _ => for_special_exec(thread, address, what),
    }
}

#[inline(never)] // Its paths would be on the stack of every exec.
fn for_special_exec<T>(
    thread: &Thread,
    address: GuestAddr,
    what: &mut dyn FnMut([&[u8]; 2]) -> T,
) -> Result<T, Errno> {
    let mut path = Path { bytes: [0; PATH_BYTES], len: 0 };
    path.len = guest::read_str(address, &mut path.bytes)?.len();
    let mut what = |found: &[u8]| what([found, path.with_zero()]);
    Ok(match &meaning(thread, &path.bytes[..path.len], true)? {
        Meaning::Other(other) => what(other.with_zero()),
        Meaning::OwnProgram => proc_exe::with(thread, |way| way.path().map(what))?,
        _ => what(path.with_zero()),
    })
}
