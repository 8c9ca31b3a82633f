//! execve(2) and execveat(2): the host executes the shim, which then loads the program.
//!
//! Everything that can fail is tried first, because after the host's exec nothing can be reported.
//! With a daemon the program travels as a ticket (`OP_EXEC`); solo, as a descriptor whose number
//! is the first of [`SOLO_ARGUMENTS`](crate::boot::SOLO_ARGUMENTS).

use super::landlock;
use crate::arch::frame::Context;
use crate::arch::gadget::{self, Request};
use crate::boot::{MARK, SOLO_ARGUMENTS};
use crate::calls::Answer;
use crate::calls::fs::path::{self, Path};
use crate::calls::io::remote;
use crate::calls::locks::lease;
use crate::calls::mm::mempolicy::Policy;
use crate::calls::time::uninterruptible;
use crate::doorbell::{node_facts, ring};
use crate::filter;
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::load::{self, Headers, Start};
use crate::process::{EXEC_FN, SHIM_PATH, has_daemon};
use crate::signal::veil;
use crate::thread::Thread;
use core::sync::atomic::Ordering;
use dunix_guest_abi::doorbell::{
    EXEC_BRIEF, EXEC_FILTERED, EXEC_KEEPS_PROGRAM, EXEC_PLACE_LOCAL, EXEC_PLACE_PIN,
    EXEC_PLACE_POLICY, EXEC_PLACE_SPREAD, ExecRequest, OP_EXEC, OP_EXEC_FAILED, list_record_fds,
};
use dunix_guest_abi::script;
use dunix_guest_abi::settings;
use dunix_guest_abi::signal::MOVE_SIGNAL;
use dunix_shim_core::fcntl::{
    AT_EACCESS, F_DUPFD_CLOEXEC, F_GETFD, F_SETFD, FD_CLOEXEC, O_NOCTTY, O_NOFOLLOW, O_NONBLOCK,
};
use dunix_shim_core::signal::{SHIM_MASK, STOPPING, SigSet};
use dunix_shim_core::stat::FileType;
use dunix_shim_core::{Errno, elf, nr, proc_path};

/// Most arguments of a program; Linux's limit is on bytes and lower in practice.
const ARGUMENTS_MAX: usize = 1 << 20;
/// Words added before the guest's arguments: solo's own, and two for each interpreter.
const PREFIX_MAX: usize = SOLO_ARGUMENTS + 2 * script::DEPTH_MAX + 1;
/// `X_OK` of access(2).
const MAY_EXECUTE: u64 = 1;

/// What an exec was asked for.
struct Wanted<'a> {
    dir: u64,
    /// By which the host finds it, with its zero.
    path: &'a [u8],
    /// The same as the new program is told it, with its zero.
    name: &'a [u8],
    flags: u64,
    argv: u64,
    envp: u64,
}

impl Wanted<'_> {
    /// Whether the path leads to the file only together with a descriptor.
    fn is_by_descriptor(&self) -> bool {
        host::int_arg(self.dir) != host::int_arg(host::AT_FDCWD) && !self.path.starts_with(b"/")
    }

    /// Whether an interpreter would not find the file, since that descriptor is closed by the exec.
    fn is_lost_to_interpreter(&self) -> bool {
        self.is_by_descriptor() && !stays_open(self.dir)
    }
}

/// An interpreter line: two zero-terminated texts in one buffer.
struct Interpreter {
    name: [u8; script::HEAD_BYTES],
    name_len: usize,
    argument: [u8; script::HEAD_BYTES],
    has_argument: bool,
}

impl Interpreter {
    const NONE: Interpreter = Interpreter {
        name: [0; script::HEAD_BYTES],
        name_len: 0,
        argument: [0; script::HEAD_BYTES],
        has_argument: false,
    };

    fn set(&mut self, script: &script::Script<'_>) {
        *self = Interpreter::NONE;
        self.name[..script.interpreter.len()].copy_from_slice(script.interpreter);
        self.name_len = script.interpreter.len();
        if let Some(argument) = script.argument {
            self.argument[..argument.len()].copy_from_slice(argument);
            self.has_argument = true;
        }
    }
}

/// A program that may be executed: the open file, and the interpreters that lead to it.
struct Target<'a> {
    fd: i32,
    interpreters: &'a [Interpreter],
}

/// execve(2).
pub(crate) fn execve(thread: &Thread, context: &Context, args: [u64; 6]) -> Answer {
    execveat(thread, context.mask, [host::AT_FDCWD, args[0], args[1], args[2], 0, 0])
}

/// execveat(2), by a guest with this mask.
#[inline(never)] // Its path would be on the stack of every call.
pub(crate) fn execveat(thread: &Thread, mask: SigSet, args: [u64; 6]) -> Answer {
    let [dir, path, argv, envp, flags, _] = args;
    let flags = u64::from(host::uint_arg(flags));
    if flags & !(host::AT_EMPTY_PATH | host::AT_SYMLINK_NOFOLLOW) != 0 {
        return Answer::from(Err(Errno::EINVAL));
    }
    let mut exec = |[path, name]: [&[u8]; 2]| {
        let wanted = Wanted { dir, path, name, flags, argv, envp };
        if wanted.is_by_descriptor() {
            exec_by_descriptor(thread, mask, &wanted)
        } else {
            exec(thread, mask, &wanted)
        }
    };
    path::for_exec(thread, GuestAddr(path), &mut exec).unwrap_or_else(|error| Err(error).into())
}

/// The first program of a solo tree; comes back only with an error.
pub(crate) fn start_solo(thread: &Thread, mask: SigSet, path: u64, argv: u64, envp: u64) -> Errno {
    match execveat(thread, veil::set(thread, mask), [host::AT_FDCWD, path, argv, envp, 0, 0]) {
        Answer::Return(result) => Errno::check(result).err().unwrap_or(Errno::EIO),
        _ => Errno::EIO,
    }
}

/// The name of such a program leads through `/dev/fd` (execveat(2)).
#[inline(never)] // It would be on the stack of every exec.
fn exec_by_descriptor(thread: &Thread, mask: SigSet, wanted: &Wanted) -> Answer {
    let mut digits = [0; 10];
    let used = proc_path::write_number(host::uint_arg(wanted.dir).into(), &mut digits).unwrap_or(0);
    let rest = &wanted.name[..wanted.name.len() - 1];
    let slash: &[u8] = if rest.is_empty() { b"" } else { b"/" };
    match Path::join(&[b"/dev/fd/", &digits[..used], slash, rest]) {
        Ok(name) => exec(thread, mask, &Wanted { name: name.with_zero(), ..*wanted }),
        Err(error) => Answer::from(Err(error)),
    }
}

fn exec(thread: &Thread, mask: SigSet, wanted: &Wanted) -> Answer {
    if descriptor_of(wanted)
        .is_some_and(|fd| remote::go_to_nameless(thread, uninterruptible::mask(thread, mask), fd))
    {
        return Answer::Return(gadget::NOT_BEGUN);
    }
    let mut interpreters = [const { Interpreter::NONE }; script::DEPTH_MAX];
    let mut tries = 0..lease::TRIES_MAX;
    let found = loop {
        let found = find(wanted, &mut interpreters);
        // The holder of a lease has been told, and has yet to yield.
        if !matches!(found, Err(Errno::EAGAIN)) || tries.next().is_none() {
            break found;
        }
        if !lease::pause(thread, mask) {
            return Answer::Return(gadget::NOT_BEGUN);
        }
    };
    let outcome = found.and_then(|(fd, depth)| {
        let target = Target { fd, interpreters: &interpreters[..depth] };
        let result = match arguments(thread, wanted, &target) {
            Err(error) => Err(error),
            Ok(argv) if has_daemon() => {
                thread.process().executing.acquire();
                let failure = with_ticket(thread, mask, &target, wanted, argv);
                thread.process().executing.release();
                failure
            }
            Ok(argv) => solo(veil::with(thread, mask), &target, wanted, argv),
        };
        host::close(target.fd);
        thread.free_scratch();
        result
    });
    match outcome {
        Ok(result) => Answer::Return(result),
        Err(error) => Answer::from(Err(error)),
    }
}

/// The descriptor by which the program is named, if it is.
fn descriptor_of(wanted: &Wanted) -> Option<i32> {
    match wanted.path.split_last()? {
        (_, []) => (wanted.flags & host::AT_EMPTY_PATH != 0).then(|| host::int_arg(wanted.dir)),
        (_, name) => i32::try_from(path::own_descriptor(name)?).ok(),
    }
}

/// Opens and checks the program, following `#!` lines; returns it, and how many of those there were.
fn find(wanted: &Wanted, interpreters: &mut [Interpreter]) -> Result<(i32, usize), Errno> {
    let (mut fd, mut depth) = (open(wanted)?, 0);
    loop {
        let is_script = check(fd, interpreters.get_mut(depth));
        if is_script == Ok(false) {
            return Ok((fd, depth));
        }
        host::close(fd);
        is_script?;
        if wanted.is_lost_to_interpreter() {
            return Err(Errno::ENOENT);
        }
        let next = &interpreters[depth];
        fd = open_file(host::AT_FDCWD, &next.name[..=next.name_len], 0)?;
        depth += 1;
    }
}

fn open(wanted: &Wanted) -> Result<i32, Errno> {
    let path = wanted.path;
    if path.len() == 1 {
        if wanted.flags & host::AT_EMPTY_PATH == 0 {
            return Err(Errno::ENOENT);
        }
        let mut link = [0u8; 32];
        link[..14].copy_from_slice(b"/proc/self/fd/");
        let used = proc_path::write_number(wanted.dir & 0x7fff_ffff, &mut link[14..31]);
        let link = &link[..=14 + used.unwrap_or(0)];
        return open_file(host::AT_FDCWD, link, 0).or_else(|error| match error {
            // There is no `/proc`, or no such descriptor.
            Errno::ENOENT => {
                // SAFETY: makes a descriptor of the shim's own.
                unsafe { host::call(nr::FCNTL, [wanted.dir, F_DUPFD_CLOEXEC, 0, 0, 0, 0]) }
                    .map(host::int_arg)
            }
            error => Err(error),
        });
    }
    let follow = if wanted.flags & host::AT_SYMLINK_NOFOLLOW == 0 { 0 } else { O_NOFOLLOW };
    open_file(wanted.dir, path, follow)
}

/// Opens what may not be a regular file: a FIFO must be refused, not waited for.
fn open_file(dir: u64, path: &[u8], flags: u64) -> Result<i32, Errno> {
    host::openat(dir, path, host::O_CLOEXEC | O_NONBLOCK | flags).map_err(|error| match error {
        // A socket, a terminal of nobody's; a FIFO of the tree.
        Errno::ENXIO | Errno::EREMOTE => Errno::EACCES,
        error => error,
    })
}

/// Checks that the file may be executed, and tells whether it is a script; `ELOOP` if there is no room for its interpreter.
#[inline(never)] // Its buffer would lie below the rest of an exec.
fn check(fd: i32, interpreter: Option<&mut Interpreter>) -> Result<bool, Errno> {
    check_regular(fd)?;
    let empty = 0u8;
    let flags = host::AT_EMPTY_PATH | AT_EACCESS;
    let args = [host::fd_arg(fd), &raw const empty as u64, MAY_EXECUTE, flags, 0, 0];
    // SAFETY: reads an empty path.
    unsafe { host::call(nr::FACCESSAT2, args) }?;
    if landlock::forbids_executing(fd) {
        return Err(Errno::EACCES);
    }
    let mut room: Start = [0; _];
    let start = load::read_start(fd, &mut room)?;
    if start.starts_with(b"#!") {
        let line = script::parse(start).ok_or(Errno::ENOEXEC)?;
        interpreter.ok_or(Errno::ELOOP)?.set(&line);
        return Ok(true);
    }
    Headers::with(fd, start, |headers| headers.with_interpreter(check_linker))?;
    Ok(false)
}

/// Checks a dynamic linker, by its path with its zero. The standard one is not read: nearly every exec would pay for that.
fn check_linker(path: &[u8]) -> Result<(), Errno> {
    let args = [host::AT_FDCWD, path.as_ptr() as u64, MAY_EXECUTE, AT_EACCESS, 0, 0];
    // SAFETY: only asks.
    unsafe { host::call(nr::FACCESSAT2, args) }?;
    if path == elf::STANDARD_LINKER {
        return Ok(());
    }
    let fd = open_file(host::AT_FDCWD, path, O_NOCTTY)?;
    let mut head = [0; elf::HEADER_BYTES];
    let read = check_regular(fd).and_then(|()| host::pread(fd, &mut head, 0));
    host::close(fd);
    if read? < head.len() {
        return Err(Errno::EIO);
    }
    elf::header(&head).map(drop).map_err(|_| Errno::ELIBBAD)
}

fn check_regular(fd: i32) -> Result<(), Errno> {
    let is_regular = host::fstat(host::fd_arg(fd))?.file_type() == FileType::Regular;
    if is_regular { Ok(()) } else { Err(Errno::EACCES) }
}

/// Returns the address of the argument list that the host's exec gets: solo's own words, the
/// interpreters', the guest's.
fn arguments(thread: &Thread, wanted: &Wanted, target: &Target) -> Result<u64, Errno> {
    if has_daemon() && target.interpreters.is_empty() && wanted.argv != 0 {
        return Ok(wanted.argv);
    }
    let count = count(wanted.argv)?;
    let bytes = ((count + PREFIX_MAX + 2) * 8) as u64;
    let flags = host::MAP_PRIVATE | host::MAP_ANONYMOUS;
    // SAFETY: a new mapping, anywhere.
    let list = unsafe { host::mmap(0, bytes, host::PROT_READ | host::PROT_WRITE, flags, -1, 0) }?;
    thread.scratch.set((list, bytes));
    // SAFETY: the new mapping holds this many words.
    let list = unsafe { core::slice::from_raw_parts_mut(list as *mut u64, count + PREFIX_MAX + 2) };
    let mut at = if has_daemon() { 0 } else { SOLO_ARGUMENTS };
    for interpreter in target.interpreters.iter().rev() {
        list[at] = interpreter.name.as_ptr() as u64;
        at += 1;
        if interpreter.has_argument {
            list[at] = interpreter.argument.as_ptr() as u64;
            at += 1;
        }
    }
    let skipped = usize::from(!target.interpreters.is_empty());
    if skipped == 1 {
        list[at] = wanted.name.as_ptr() as u64;
        at += 1;
    }
    for index in skipped..count {
        list[at] = guest::read(GuestAddr(wanted.argv + index as u64 * 8))?;
        at += 1;
    }
    if count == 0 && skipped == 0 {
        // As Linux does since 5.18: a program always has a name.
        list[at] = EMPTY.as_ptr() as u64;
    }
    Ok(list.as_ptr() as u64)
}

static EMPTY: [u8; 1] = [0];

/// Counts a list of pointers.
fn count(list: u64) -> Result<usize, Errno> {
    if list == 0 {
        return Ok(0);
    }
    for index in 0..ARGUMENTS_MAX {
        if guest::read::<u64>(GuestAddr(list + index as u64 * 8))? == 0 {
            return Ok(index);
        }
    }
    Err(Errno::E2BIG)
}

/// Executes the shim by its path, with the program's descriptor left open.
fn solo(mask: SigSet, target: &Target, wanted: &Wanted, argv: u64) -> Result<i64, Errno> {
    let mut number = [0u8; 12];
    let _ = proc_path::write_number(u64::from(target.fd.unsigned_abs()), &mut number);
    // SAFETY: `arguments` left room for these words at the start of its list.
    let list = unsafe { core::slice::from_raw_parts_mut(argv as *mut u64, SOLO_ARGUMENTS) };
    list[0] = MARK.as_ptr() as u64;
    list[1] = number.as_ptr() as u64;
    list[2] = EMPTY.as_ptr() as u64;
    list[3] = wanted.name.as_ptr() as u64;
    leave_open(target.fd);
    let shim = SHIM_PATH.with_zero().as_ptr() as u64;
    // SAFETY: replaces the image, or fails without effect.
    Ok(unsafe { issue(mask, nr::EXECVE, [shim, argv, wanted.envp, 0, 0, 0]) })
}

/// Executes the descriptor that the daemon gives for the program.
fn with_ticket(
    thread: &Thread,
    mask: SigSet,
    target: &Target,
    wanted: &Wanted,
    argv: u64,
) -> Result<i64, Errno> {
    let keeps = thread.has_own_files();
    let own = keeps.then(open_shim).flatten();
    let mut request = brief_request(thread, mask, target.fd, wanted.name, argv, wanted.envp);
    request.flags |= if keeps { EXEC_KEEPS_PROGRAM } else { 0 };
    request.shim_fd = own.unwrap_or(-1);
    let granted = ask(&mut request);
    match own {
        Some(own) if granted == Ok(own) => leave_open(own),
        Some(own) => host::close(own),
        None => {}
    }
    let granted = granted?;
    if keeps {
        leave_open(target.fd);
    }
    // As on Linux, what has come since the call began is the next program's. That gets its mask with the ticket. A stop before the
    // host's exec would keep a parent in vfork(2), where its own cannot reach it.
    let held = mask.union(thread.process().handled().within(SHIM_MASK)).union(STOPPING);
    let result = execute_shim(veil::with(thread, held), granted, argv, wanted.envp);
    host::close(granted);
    let _ = ring(OP_EXEC_FAILED, [0; 4]);
    Ok(result)
}

/// Has the program of a new image start at another node, if that is its place; else comes back.
#[inline(never)] // Its request would be on the stack of every start.
pub(crate) fn place(thread: &Thread, mask: SigSet, exe_fd: i32, argv: u64, envp: u64) {
    // SAFETY: sets a flag of a descriptor of the shim's own, which is not to go along.
    let _ = unsafe { host::call(nr::FCNTL, [host::fd_arg(exe_fd), F_SETFD, FD_CLOEXEC, 0, 0, 0]) };
    let mut request = brief_request(thread, mask, exe_fd, EXEC_FN.with_zero(), argv, envp);
    if let Ok(shim) = ask(&mut request) {
        host::close(shim);
        let _ = ring(OP_EXEC_FAILED, [0; 4]);
    }
}

/// What an exec at this node needs. `name` has its zero.
fn brief_request(
    thread: &Thread,
    mask: SigSet,
    exe_fd: i32,
    name: &[u8],
    argv: u64,
    envp: u64,
) -> ExecRequest {
    ExecRequest {
        exe_fd,
        flags: EXEC_BRIEF | placement(envp),
        exec_fn: name.as_ptr() as u64,
        argv,
        envp,
        signals_ignored: thread.process().ignored().0,
        signals_blocked: veil::with(thread, mask).0,
        private_fds: thread.process().private.words(),
        securebits: 0,
        shim_fd: -1,
        settings: [0; settings::SETTINGS],
        memory_policy: [0; _],
        timers: [[0; 4]; 3],
        linker: crate::rewrite::hint(),
        record_fds: list_record_fds(
            thread.process().record_fds.all().filter(|fd| stays_open(host::fd_arg(*fd))),
        ),
    }
}

/// Returns the shim that is to be executed; does not return if the program starts at another node.
fn ask(request: &mut ExecRequest) -> Result<i32, Errno> {
    let granted = ask_once(request);
    if granted != Err(Errno::EREMOTE) {
        return granted;
    }
    complete(request);
    ask_once(request)
}

fn ask_once(request: &ExecRequest) -> Result<i32, Errno> {
    ring(OP_EXEC, [&raw const *request as u64, 0, 0, 0]).map(host::int_arg)
}

/// Adds what this node's kernel would keep over the exec by itself.
fn complete(request: &mut ExecRequest) {
    request.flags &= !EXEC_BRIEF;
    if filter::has_guests_filter() {
        request.flags |= EXEC_FILTERED;
    }
    request.securebits = securebits();
    request.settings = settings::ask(host::setting);
    if let Some(policy) = Policy::own() {
        request.memory_policy = policy.words();
    }
    request.timers = [0, 1, 2].map(timer);
}

/// Opens the node's shim, if that is this image, and the process has its node's `/proc`.
fn open_shim() -> Option<i32> {
    let fd = open_file(host::AT_FDCWD, b"/proc/self/exe\0", O_NOCTTY).ok()?;
    let wanted = node_facts().file.each_ref().map(|number| number.load(Ordering::Relaxed));
    if host::fstat(host::fd_arg(fd)).is_ok_and(|found| [found.dev, found.ino] == wanted) {
        return Some(fd);
    }
    host::close(fd);
    None
}

/// Whether a descriptor outlives the exec.
fn stays_open(fd: u64) -> bool {
    // SAFETY: only asks.
    let flags = unsafe { host::call(nr::FCNTL, [fd, F_GETFD, 0, 0, 0, 0]) };
    flags == Ok(0)
}

/// Has a descriptor of the shim's own outlive the exec.
fn leave_open(fd: i32) {
    // SAFETY: sets a flag of it.
    let _ = unsafe { host::call(nr::FCNTL, [host::fd_arg(fd), F_SETFD, 0, 0, 0, 0]) };
}

/// Executes a shim by its descriptor; comes back only with an error.
pub(crate) fn execute_shim(mask: SigSet, shim: i32, argv: u64, envp: u64) -> i64 {
    let empty = 0u8;
    let empty = &raw const empty as u64;
    let args = [host::fd_arg(shim), empty, argv, envp, host::AT_EMPTY_PATH, 0];
    // SAFETY: replaces the image, or fails without effect.
    unsafe { issue(mask, nr::EXECVEAT, args) }
}

/// Issues the host's exec under a mask, which the new image inherits. The move signal
/// waits until that has the shim's handlers; [`crate::boot`] takes it out of the mask again.
///
/// # Safety
/// As for a plain system call.
unsafe fn issue(mask: SigSet, nr: u64, args: [u64; 6]) -> i64 {
    let thread = Thread::current();
    // The next image's shim would begin without the time stamp counter.
    if thread.hides_counter.get() {
        host::set_counter(true);
    }
    // SAFETY: forwarded from the caller.
    let result =
        unsafe { gadget::interruptible(&Request { mask: mask.with(MOVE_SIGNAL), nr, args }) };
    if thread.hides_counter.get() {
        host::set_counter(false);
    }
    result
}

/// What root and changes of users mean for the thread's capabilities (capabilities(7)).
pub(crate) fn securebits() -> u32 {
    const PR_GET_SECUREBITS: u64 = 27;
    // SAFETY: only asks.
    let bits = unsafe { host::call(nr::PRCTL, [PR_GET_SECUREBITS, 0, 0, 0, 0, 0]) };
    bits.map_or(0, host::uint_arg)
}

/// getitimer(2).
fn timer(which: u64) -> [u64; 4] {
    let mut timer = [0; 4];
    // SAFETY: writes the structure only.
    let _ = unsafe { host::call(nr::GETITIMER, [which, timer.as_mut_ptr() as u64, 0, 0, 0, 0]) };
    timer
}

/// What the new environment says of the program's place, as bits of the request.
fn placement(envp: u64) -> u32 {
    const NAME: &[u8; 12] = b"DUNIX_PLACE=";
    if envp == 0 {
        return 0;
    }
    for index in 0..ARGUMENTS_MAX as u64 {
        let Ok(entry @ 1..) = guest::read::<u64>(GuestAddr(envp + index * 8)) else { break };
        let mut name = [0; NAME.len()];
        // Shorter entries are others; one that cannot be read fails the exec itself.
        if guest::read_bytes(GuestAddr(entry), &mut name).is_err() || name != *NAME {
            continue;
        }
        let mut value = [0; 8];
        return match guest::read_str(GuestAddr(entry).plus(NAME.len() as u64), &mut value) {
            Ok(b"local") => EXEC_PLACE_LOCAL,
            Ok(b"spread") => EXEC_PLACE_SPREAD,
            Ok(b"pin") => EXEC_PLACE_PIN,
            _ => EXEC_PLACE_POLICY,
        };
    }
    0
}
