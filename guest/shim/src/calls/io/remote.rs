//! Calls on descriptors whose object lives at another node: the home executes them (`OP_REMOTE`).

use super::buffers::Room;
use super::epoll::Watches;
use super::{buffers, descriptor, file_limit, terminal};
use crate::arch::frame::Context;
use crate::arch::gadget;
use crate::calls::Answer;
use crate::calls::fs::{old_times, status, truncate};
use crate::calls::mm::spread;
use crate::calls::net::socket::{self, Sender};
use crate::calls::time::rest::Transfer;
use crate::calls::time::{timeouts, uninterruptible};
use crate::doorbell::{Wake, freshly, slot, wait_event};
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::park;
use crate::process::set_has_connections;
use crate::restart;
use crate::signal::deliver;
use crate::thread::Thread;
use core::sync::atomic::Ordering;
use dunix_guest_abi::doorbell::{
    ACCEPTED_RELAYED, AS_ONE, CONNECTED_ITSELF, GO_HOME, ON_THREAD, OP_REMOTE, OP_REMOTE_CANCEL,
    REMOTE_ANEW, REMOTE_BACKGROUND, REMOTE_BYTES_MAX, REMOTE_NOT, REMOTE_OWN_PIPE,
    REMOTE_OWN_SOCKET, RemoteCall, USABLE_SHIFT,
};
use dunix_guest_abi::signal::SI_USER;
use dunix_shim_core::fcntl::{
    F_GETFD, F_GETFL, F_SETFD, F_SETFL, F_SETSIG, O_ACCMODE, O_ASYNC, O_NONBLOCK, O_PATH, O_RDONLY,
    O_WRONLY,
};
use dunix_shim_core::io::{Io, PARTS_MAX, RWF_NOSIGNAL};
use dunix_shim_core::signal::{DEAF, SIGPIPE, SIGXFSZ, SigSet};
use dunix_shim_core::socket::{
    MESSAGE_COUNT_AT, MSG_DONTWAIT, MSG_NOSIGNAL, MSG_PEEK, MSG_WAITALL, MSG_WAITFORONE, SO_TYPE,
    SOCK_STREAM,
};
use dunix_shim_core::stat::{FileType, Stat};
use dunix_shim_core::{Errno, nr, table};

/// `EPIPE`, after which a writer also gets SIGPIPE.
const EPIPE: i64 = -32;
/// How often a call is made anew that another thread's dup2(2) may have met; then its answer counts.
const REPLACEMENTS_MAX: u32 = 64;

/// Whether a call is the home's to execute, its descriptor being one of another node. Files that are open
/// here too come back from the daemon ([`REMOTE_NOT`]). Of memory that is [spread] this node is the home.
pub(crate) fn takes(thread: &Thread, number: u64, args: &[u64; 6]) -> bool {
    let (process, fd) = (thread.process(), host::int_arg(args[0]));
    table::is_at_home(number, args[1]) && process.remote.has_settled(fd)
        || spread::may_use(process, number, args)
}

/// How a call at the home ended.
enum Outcome {
    /// With this raw result.
    Done(i64),
    /// A signal or a stop came before it had any effect.
    Interrupted,
    /// It had no effect, and after a move it is not to be made in the same way: the process has come to the object, or that may limit
    /// how long calls wait.
    Here,
}

/// Lets the home execute a call of the guest's that it [takes](takes). After a move it may [begin anew](begins_anew).
pub(crate) fn execute(thread: &Thread, context: &Context, number: u64, args: [u64; 6]) -> Answer {
    Answer::Return(run_as(thread, context.mask, number, args, true))
}

/// Lets the home execute a call, or the host what remains of it: the result for the guest, or
/// [`gadget::NOT_BEGUN`] if the guest is to make it anew after its handler.
pub(crate) fn run(thread: &Thread, mask: SigSet, number: u64, args: [u64; 6]) -> i64 {
    run_as(thread, mask, number, args, false)
}

/// `is_whole`: it is all of the guest's call, not a part of it or a question of the shim's.
fn run_as(thread: &Thread, mask: SigSet, number: u64, args: [u64; 6], is_whole: bool) -> i64 {
    let (start, parks) = (host::now(), park::count());
    let done = match takes(thread, number, &args).then(|| attempt(thread, mask, number, args)) {
        Some(Attempt::Ended(result)) => return result,
        Some(Attempt::Here(0)) if thread.has_signal(mask) => return gadget::NOT_BEGUN,
        Some(Attempt::Here(0))
            if is_whole && park::count() != parks && begins_anew(thread, number, args) =>
        {
            return gadget::NOT_BEGUN;
        }
        Some(Attempt::Here(0)) if let Some(result) = super::append::try_write(number, args) => {
            return result;
        }
        Some(Attempt::Here(done)) if thread.has_signal(mask) => return done.cast_signed(),
        Some(Attempt::Here(done)) => done,
        None => 0,
    };
    let transfer = Transfer::new(thread, mask, number, args, start);
    // SAFETY: the guest's own call.
    unsafe { transfer.complete(if done > 0 { done.cast_signed() } else { gadget::NOT_BEGUN }) }
}

/// Whether a call of which nothing was done before a move is handled from its beginning: the host alone knows nothing of the fabric's ports,
/// PIDs and watches. A wait that its object may limit goes on instead, with the time that is left.
#[inline(never)] // It asks the home in turn.
fn begins_anew(thread: &Thread, number: u64, args: [u64; 6]) -> bool {
    !thread.has_waited.get()
        || timeouts::option_of(number).is_none()
        || socket::is_unsettled(number, args)
        || number == nr::CONNECT && timeouts::socket_span(thread, number, args[0]).is_none()
}

/// What became of a call that the home was to execute.
pub(crate) enum Attempt {
    /// It ended, with the result for the guest or [`gadget::NOT_BEGUN`].
    Ended(i64),
    /// What remains after so many bytes is to be issued anew: the object is here, or a move has come between.
    Here(u64),
}

/// Lets the home execute a call as long as the object is there. Whoever issues calls to the host
/// goes on from here and comes back: neither waits inside the other, or a call that waits over
/// many moves would fill the stack.
pub(crate) fn attempt(thread: &Thread, mask: SigSet, number: u64, args: [u64; 6]) -> Attempt {
    match number {
        nr::RECVMMSG | nr::SENDMMSG => {
            return Attempt::Ended(messages(thread, mask, number, args));
        }
        _ if let Some(io @ Io { is_vector: true, offset: None, .. }) = Io::of(number, &args)
            && bytes_of(io, &args) == Some(0) =>
        {
            return Attempt::Ended(without_bytes(thread, io, args[0]));
        }
        nr::ACCEPT4
            if u64::from(host::uint_arg(args[3])) & !(host::O_CLOEXEC | O_NONBLOCK) != 0 =>
        {
            return Attempt::Ended(Errno::EINVAL.as_result());
        }
        // The connection is to stay in its queue.
        nr::ACCEPT | nr::ACCEPT4 if !descriptor::is_any_free() => {
            return Attempt::Ended(Errno::EMFILE.as_result());
        }
        _ => {}
    }
    if number == nr::SENDMSG {
        socket::share(thread, GuestAddr(args[1]));
    }
    let Some((number, args)) = file_limit::fit(thread, (number, args)) else {
        raise(thread, SIGXFSZ);
        return Attempt::Ended(Errno::EFBIG.as_result());
    };
    let wanted = bytes_wanted(number, &args);
    let mut call = Call::new(thread, mask, number, args);
    if wanted > Some(REMOTE_BYTES_MAX) && has_messages(thread, args[0]) {
        call.marks |= AS_ONE;
    }
    let (mut done, marks) = (0, call.marks);
    let result = loop {
        call.done = done;
        call.marks = match buffers::room(thread, mask, number, &args, done) {
            Room::All => marks,
            Room::Part(bytes) => marks | bytes << USABLE_SHIFT,
            Room::Refused(_) if done > 0 => break done.cast_signed(),
            Room::Refused(result) => break result,
        };
        let result = match call.ask_home(thread, mask) {
            Outcome::Done(result) => result,
            // By a stop, of which the daemon may have heard late.
            Outcome::Interrupted if done > 0 && thread.first_noted().is_none() => continue,
            Outcome::Interrupted if done > 0 => break done.cast_signed(),
            Outcome::Interrupted => match interrupted(thread, number, args[0]) {
                gadget::NOT_BEGUN if try_wait_on(thread) => continue,
                result => break result,
            },
            Outcome::Here => return goes_on(thread, done),
        };
        match result {
            REMOTE_NOT => {
                thread.process().spread.remove(call.fd);
                return Attempt::Here(done);
            }
            REMOTE_OWN_PIPE | REMOTE_OWN_SOCKET => {
                thread.process().remote.remove(call.fd);
                if result == REMOTE_OWN_SOCKET {
                    set_has_connections();
                }
                return Attempt::Here(done);
            }
            REMOTE_BACKGROUND if done == 0 => {
                return Attempt::Ended(terminal::stop_for(thread, number));
            }
            _ if result <= 0 && done > 0 => {
                // Unlike a socket, a pipe signals all the same.
                let is_pipe = || timeouts::option::<u32>(thread, args[0], SO_TYPE).is_none();
                if result == EPIPE && raises_sigpipe(number, &args) && is_pipe() {
                    raise(thread, SIGPIPE);
                }
                break done.cast_signed();
            }
            _ if result <= 0 => break result,
            _ => {}
        }
        match wanted {
            // A call comes short at any length: of a move, or of what one message carries.
            Some(wanted) if done + result.unsigned_abs() < wanted => done += result.unsigned_abs(),
            None if result.unsigned_abs() == REMOTE_BYTES_MAX
                && reads_on(thread, number, &args, done + REMOTE_BYTES_MAX) =>
            {
                done += REMOTE_BYTES_MAX;
            }
            None if done == 0
                && park::is_asked(thread)
                && timeouts::terminal_least(thread, number, args, result.unsigned_abs())
                    .is_some() =>
            {
                return goes_on(thread, result.unsigned_abs());
            }
            _ => break (done + result.unsigned_abs()).cast_signed(),
        }
    };
    match number {
        nr::ACCEPT if result >= 0 => return Attempt::Ended(gained(thread, 0, result)),
        nr::ACCEPT4 if result >= 0 => return Attempt::Ended(gained(thread, args[3], result)),
        nr::IOCTL if result >= 0 && terminal::opens_peer(args[1]) => {
            return Attempt::Ended(gained(thread, args[2], result));
        }
        nr::FCNTL if result >= 0 => signal_as_set(args),
        nr::RECVMSG if result >= 0 => {
            let _ = socket::received(thread, GuestAddr(args[1]), args[2], Sender::Elsewhere);
        }
        _ => {}
    }
    if result == EPIPE && raises_sigpipe(number, &args) && !has_messages(thread, args[0]) {
        raise(thread, SIGPIPE);
    }
    Attempt::Ended(result)
}

/// The result of a vector that has no bytes. The object never hears of it: unlike write(2) it sends no empty datagram.
#[inline(never)] // It asks the home in turn.
fn without_bytes(thread: &Thread, io: Io, fd: u64) -> i64 {
    let refused = if io.writes { O_RDONLY } else { O_WRONLY };
    match Errno::check(run(thread, DEAF, nr::FCNTL, [fd, F_GETFL, 0, 0, 0, 0])) {
        Ok(flags) if flags & O_PATH == 0 && flags & O_ACCMODE != refused => 0,
        Ok(_) => Errno::EBADF.as_result(),
        Err(error) => error.as_result(),
    }
}

/// A call has waited at the home, and goes on in another way after a move.
fn goes_on(thread: &Thread, done: u64) -> Attempt {
    thread.has_waited.set(true);
    Attempt::Here(done)
}

/// Notes that a call has waited which the daemon has given up, and lets it go on in the shim unless a signal has ended it. One that has
/// come during a stop would meet the guest before its call otherwise, and end nothing.
fn try_wait_on(thread: &Thread) -> bool {
    thread.has_waited.set(true);
    thread.first_noted().is_none()
}

/// How a call ends that waited at the home when a signal came: on a socket with a time limit it never begins anew (signal(7)).
#[inline(never)] // It asks the home in turn.
fn interrupted(thread: &Thread, number: u64, fd: u64) -> i64 {
    match restart::anew_or_interrupted(thread) {
        gadget::NOT_BEGUN if timeouts::socket_span(thread, number, fd).is_some() => {
            deliver::INTERRUPTED
        }
        result => result,
    }
}

/// Opens the FIFO that `handle` stands for, which may be at another node: then the descriptor is the
/// FIFO's, else the open is the host's.
pub(crate) fn open(thread: &Thread, mask: SigSet, handle: i32, flags: u64) -> Attempt {
    let nr = host::uint_arg(nr::OPENAT);
    let args = [flags, 0, 0, 0, 0];
    about_place(thread, mask, RemoteCall { ticket: 0, nr, fd: handle, args, marks: 0, done: 0 })
}

/// Does with a name what `wish` says, a call that the doorbell's contract names, unless it is the host's to do.
pub(crate) fn use_name(thread: &Thread, mask: SigSet, wish: u32, args: [u64; 5]) -> Attempt {
    let call = RemoteCall { ticket: 0, nr: wish, fd: -1, args, marks: 0, done: 0 };
    until(thread, mask, call, || false)
}

/// Has the node of a process or thread make a call on it that can be made from afar, or else goes there. `args` are those after the one that
/// names it. Who does not get there is told `EPERM`.
pub(crate) fn reach(
    thread: &Thread,
    mask: SigSet,
    number: u64,
    id: u64,
    args: [u64; 5],
) -> Attempt {
    let (nr, fd) = (host::uint_arg(number) | ON_THREAD, host::int_arg(id));
    match until(thread, mask, RemoteCall { ticket: 0, nr, fd, args, marks: 0, done: 0 }, || false) {
        Attempt::Ended(result) if result == Errno::ENODEV.as_result() => {
            Attempt::Ended(Errno::EPERM.as_result())
        }
        attempt => attempt,
    }
}

/// Has the daemon map a descriptor for mmap(2) with these arguments, or bring the process to where the host can. `number`:
/// that of mmap(2) for one whose object is at another node, else [`MAP_FILE`](dunix_guest_abi::doorbell::MAP_FILE).
pub(crate) fn map(thread: &Thread, mask: SigSet, number: u64, args: [u64; 6]) -> Attempt {
    let [at, bytes, protection, flags, fd, offset] = args;
    let (nr, fd) = (host::uint_arg(number), host::int_arg(fd));
    let args = [at, bytes, protection, flags, offset];
    let is_there = || number == nr::MMAP && !thread.process().remote.has(fd);
    until(thread, mask, RemoteCall { ticket: 0, nr, fd, args, marks: 0, done: 0 }, is_there)
}

/// Brings the process to a file without a name that it has left behind: only that node's kernel can open it anew, execute or lock it.
/// Returns whether the guest's call is to be made anew; else the descriptor is no such, or the process cannot go.
pub(crate) fn go_to_nameless(thread: &Thread, mask: SigSet, fd: i32) -> bool {
    go_to_file(thread, mask, fd, is_nameless)
}

/// The same, for open(2) with these flags, also of a pipe or a file with a name of which a duplicate would not do.
pub(crate) fn go_to_open(thread: &Thread, mask: SigSet, fd: i32, flags: u64) -> bool {
    let differs = || {
        let now = run(thread, DEAF, nr::FCNTL, [host::fd_arg(fd), F_GETFL, 0, 0, 0, 0]);
        Errno::check(now).is_ok_and(|now| (now ^ flags) & (O_ACCMODE | O_NONBLOCK) != 0)
    };
    go_to_file(thread, mask, fd, |stat| match stat.file_type() {
        FileType::Regular => is_nameless(stat) || truncate::empties_existing(flags),
        FileType::Fifo => differs(),
        _ => false,
    })
}

fn is_nameless(stat: &Stat) -> bool {
    stat.file_type() == FileType::Regular && stat.nlink == 0
}

/// The same, for a lock, of any file that is not open at this node.
pub(crate) fn go_to_lock(thread: &Thread, mask: SigSet, fd: i32) -> bool {
    let is_file = |stat: &Stat| stat.file_type() == FileType::Regular;
    go_to_file(thread, mask, fd, |stat| {
        is_nameless(stat) || is_file(stat) && !status_here(fd).is_ok_and(|stat| is_file(&stat))
    })
}

/// The same, of any descriptor; `is_wanted` is told what that is at its home.
pub(crate) fn go_to_file(
    thread: &Thread,
    mask: SigSet,
    fd: i32,
    is_wanted: impl Fn(&Stat) -> bool,
) -> bool {
    let is_far = || thread.process().remote.has(fd);
    if !is_far() {
        return false;
    }
    match status_at_home(thread, mask, fd) {
        Ok(Some(stat)) if is_wanted(&stat) => {}
        status => return status.err() == Some(Errno::EINTR),
    }
    match go_home(thread, mask, fd) {
        Attempt::Here(_) => !is_far(),
        Attempt::Ended(result) => [gadget::NOT_BEGUN, Errno::EINTR.as_result()].contains(&result),
    }
}

/// Brings the process to the node of a file that it has open.
pub(crate) fn go_home(thread: &Thread, mask: SigSet, fd: i32) -> Attempt {
    let call = RemoteCall { ticket: 0, nr: GO_HOME, fd, args: [0; 5], marks: 0, done: 0 };
    until(thread, mask, call, || !thread.process().remote.has(fd))
}

/// Makes a call whose answer depends on where the process is, anew after each move that does not bring it there. No handler
/// interrupts it.
fn until(thread: &Thread, mask: SigSet, call: RemoteCall, is_there: impl Fn() -> bool) -> Attempt {
    /// How often it is made; then it is `ENODEV`.
    const TRIES_MAX: u32 = 64;
    let mask = uninterruptible::mask(thread, mask);
    for _ in 0..TRIES_MAX {
        let is_for_host = |outcome: &Outcome| matches!(outcome, Outcome::Done(REMOTE_NOT));
        match freshly(|| ask_home(thread, mask, call), is_for_host) {
            Outcome::Here if !is_there() => {}
            Outcome::Here | Outcome::Done(REMOTE_NOT) => return Attempt::Here(0),
            Outcome::Interrupted => return Attempt::Ended(gadget::NOT_BEGUN),
            Outcome::Done(result) => return Attempt::Ended(result),
        }
    }
    Attempt::Ended(Errno::ENODEV.as_result())
}

/// Makes a call on the socket `fd` that may be another node's to answer: a call on a connection, or one that the doorbell's contract
/// names and that reaches a name.
pub(crate) fn ask_elsewhere(
    thread: &Thread,
    mask: SigSet,
    nr: u32,
    fd: i32,
    args: [u64; 5],
) -> Attempt {
    about_place(thread, mask, RemoteCall { ticket: 0, nr, fd, args, marks: 0, done: 0 })
}

/// The same for a call after which the descriptor may be another object, of any node. It ends with 0 or an errno.
pub(crate) fn exchange(
    thread: &Thread,
    mask: SigSet,
    wish: u32,
    fd: u64,
    args: [u64; 5],
) -> Attempt {
    let number = host::int_arg(fd);
    // SAFETY: asks for the flag only.
    let close_on_exec = unsafe { host::call(nr::FCNTL, [fd, F_GETFD, 0, 0, 0, 0]) };
    // The kernel forgets them with the socket that is exchanged.
    let watches = Watches::of(thread, number);
    let is_far = match ask_elsewhere(thread, mask, wish, number, args) {
        Attempt::Ended(CONNECTED_ITSELF) => return Attempt::Ended(0),
        Attempt::Ended(result @ 0..) => result == 0,
        attempt => return attempt,
    };
    watches.renew(thread);
    if is_far {
        thread.process().remote.insert(number);
        // Without it, calls that are native otherwise meet the placeholder.
        let _ = crate::filter::widen(thread.process());
    } else {
        thread.process().remote.remove(number);
    }
    let args = [fd, F_SETFD, close_on_exec.unwrap_or(0), 0, 0, 0];
    // SAFETY: sets the flag only.
    let _ = unsafe { host::call(nr::FCNTL, args) };
    Attempt::Ended(0)
}

/// Makes a call whose answer depends on where the process is.
fn about_place(thread: &Thread, mask: SigSet, call: RemoteCall) -> Attempt {
    let parks = park::count();
    loop {
        match ask_home(thread, mask, call) {
            Outcome::Here => return goes_on(thread, 0),
            Outcome::Done(REMOTE_NOT) => return Attempt::Here(0),
            Outcome::Done(result) => return Attempt::Ended(result),
            Outcome::Interrupted if try_wait_on(thread) => park::if_asked(thread, mask),
            Outcome::Interrupted => return Attempt::Ended(restart::anew_or_interrupted(thread)),
        }
        if park::count() != parks {
            return Attempt::Here(0);
        }
    }
}

/// A connection that was accepted lives where its listener does, and a terminal where its master does. The daemon gives
/// descriptors with `FD_CLOEXEC`, and tells if one only brings the connection's bytes. `SOCK_CLOEXEC` is `O_CLOEXEC`.
fn gained(thread: &Thread, flags: u64, answer: i64) -> i64 {
    let fd = host::int_arg(answer.unsigned_abs() & !ACCEPTED_RELAYED);
    if answer.unsigned_abs() & ACCEPTED_RELAYED == 0 {
        thread.process().remote.insert(fd);
    } else {
        set_has_connections();
    }
    if flags & host::O_CLOEXEC == 0 {
        // SAFETY: sets the flag only.
        let _ = unsafe { host::call(nr::FCNTL, [host::fd_arg(fd), F_SETFD, 0, 0, 0, 0]) };
    }
    i64::from(fd)
}

/// After fcntl(2) at the home: a placeholder becomes ready when its object does, so it is what signals (`O_ASYNC`, `F_SETSIG`).
fn signal_as_set([fd, command, value, ..]: [u64; 6]) {
    let is_on = u32::from(value & O_ASYNC != 0);
    let (number, command, value) = match host::uint_arg(command).into() {
        F_SETFL => (nr::IOCTL, terminal::FIOASYNC, &raw const is_on as u64),
        F_SETSIG => (nr::FCNTL, command, value),
        _ => return,
    };
    // SAFETY: reads the word, or takes a number. What stands for a file refuses the former, as that does.
    let _ = unsafe { host::call(number, [fd, command, value, 0, 0, 0]) };
}

/// How many bytes a call goes on for until all are moved; `None`: any count is its end.
fn bytes_wanted(number: u64, args: &[u64; 6]) -> Option<u64> {
    match number {
        nr::SENDTO => Some(args[2]),
        nr::SENDMSG => {
            let [_, _, vector, parts] = guest::read::<[u64; 4]>(GuestAddr(args[1])).ok()?;
            vector_bytes(vector, parts)
        }
        nr::RECVFROM if args[3] & (MSG_WAITALL | MSG_PEEK) == MSG_WAITALL => Some(args[2]),
        _ => bytes_of(Io::of(number, args).filter(|io| io.writes)?, args),
    }
}

/// Whether a read has room for more than it has got, and is one of a regular file: that comes short at the file's end only.
#[inline(never)] // It asks the home in turn.
fn reads_on(thread: &Thread, number: u64, args: &[u64; 6], done: u64) -> bool {
    let room = Io::of(number, args).and_then(|io| bytes_of(io, args));
    let is_regular = |stat: Stat| stat.file_type() == FileType::Regular;
    room > Some(done) && status(thread, DEAF, host::int_arg(args[0])).is_ok_and(is_regular)
}

/// How many bytes the buffers of a call have; `None`: its kernel is to refuse it.
pub(super) fn bytes_of(io: Io, args: &[u64; 6]) -> Option<u64> {
    if io.is_vector { vector_bytes(args[1], args[2]) } else { Some(args[2]) }
}

fn vector_bytes(vector: u64, parts: u64) -> Option<u64> {
    if parts > PARTS_MAX {
        return None;
    }
    let mut total: u64 = 0;
    for index in 0..parts {
        let [_, bytes] = guest::read::<[u64; 2]>(GuestAddr(vector).plus(index * 16)).ok()?;
        total = total.saturating_add(bytes);
    }
    Some(total)
}

fn raises_sigpipe(number: u64, args: &[u64; 6]) -> bool {
    match number {
        nr::WRITE | nr::WRITEV => true,
        nr::PWRITEV2 => args[5] & RWF_NOSIGNAL == 0,
        nr::SENDTO => args[3] & MSG_NOSIGNAL == 0,
        nr::SENDMSG => args[2] & MSG_NOSIGNAL == 0,
        _ => false,
    }
}

/// Whether a descriptor is a socket that is no stream: Linux raises no SIGPIPE for those.
pub(super) fn has_messages(thread: &Thread, fd: u64) -> bool {
    timeouts::option(thread, fd, SO_TYPE).is_some_and(|kind: u32| kind != SOCK_STREAM)
}

/// recvmmsg(2), sendmmsg(2): message by message. An error after the first ends the call with the count.
pub(crate) fn messages(thread: &Thread, mask: SigSet, number: u64, args: [u64; 6]) -> i64 {
    let one = if number == nr::RECVMMSG { nr::RECVMSG } else { nr::SENDMSG };
    each_message(thread, args, |args| run(thread, mask, one, args))
}

/// The same, where `call` makes each recvmsg(2) or sendmsg(2).
pub(crate) fn each_message(thread: &Thread, args: [u64; 6], call: impl Fn([u64; 6]) -> i64) -> i64 {
    let [fd, _, _, mut flags, ..] = args;
    let mut done = 0;
    for at in socket::messages(args) {
        let result = call([fd, at.0, flags & !MSG_WAITFORONE, 0, 0, 0]);
        if result < 0 {
            return if done > 0 { done } else { result };
        }
        if guest::write(at.plus(MESSAGE_COUNT_AT), &host::uint_arg(result.unsigned_abs())).is_err()
        {
            return if done > 0 { done } else { Errno::EFAULT.as_result() };
        }
        if flags & MSG_WAITFORONE != 0 {
            flags |= MSG_DONTWAIT;
        }
        done += 1;
        if thread.first_noted().is_some() {
            break;
        }
    }
    done
}

/// A call of ours to the home.
struct Call {
    number: u64,
    fd: i32,
    args: [u64; 5],
    marks: u64,
    done: u64,
}

impl Call {
    fn new(thread: &Thread, mask: SigSet, number: u64, args: [u64; 6]) -> Call {
        let [fd, rest @ ..] = args;
        let marks = terminal::deafness(thread, mask);
        Call { number, fd: host::int_arg(fd), args: rest, marks, done: 0 }
    }
}

impl Call {
    fn ask_home(&self, thread: &Thread, mask: SigSet) -> Outcome {
        let nr = host::uint_arg(self.number);
        let Call { fd, args, marks, done, .. } = *self;
        let ask = || ask_home(thread, mask, RemoteCall { ticket: 0, nr, fd, args, marks, done });
        let remote = &thread.process().remote;
        // The daemon has forgotten the number, or the home the object: neither has had an effect.
        let misses = [REMOTE_NOT, Errno::EBADF.as_result()];
        for _ in 0..REPLACEMENTS_MAX {
            let before = remote.replacements();
            let outcome = ask();
            if !matches!(outcome, Outcome::Done(result) if misses.contains(&result)) {
                return outcome;
            }
            remote.settle(fd);
            if remote.replacements() == before {
                return outcome;
            }
        }
        ask()
    }
}

/// Rings until the home has answered. The daemon gives a call in flight a ticket and takes it away
/// with the answer, so that the object's own `EAGAIN` is not mistaken for 'not yet'.
fn ask_home(thread: &Thread, mask: SigSet, mut call: RemoteCall) -> Outcome {
    // The move signal may have ended the part of a call that came before this one.
    park::if_asked(thread, mask);
    let fd = call.fd;
    // Where it is then it may find the name itself, or map the object.
    let is_about_place =
        call.nr > u32::from(u16::MAX) || matches!(u64::from(call.nr), nr::MMAP | nr::OPENAT);
    // The home would count a limit from its beginning again.
    let may_have_limit = call.done == 0 && timeouts::option_of(call.nr.into()).is_some();
    let call = &raw mut call;
    loop {
        let seen = event(thread);
        // SAFETY: our structure.
        let result = unsafe { buffers::ring(OP_REMOTE, call) };
        if result == REMOTE_ANEW {
            continue;
        }
        if result == deliver::INTERRUPTED {
            // The daemon has given it up while the process was stopped.
            return Outcome::Interrupted;
        }
        if result != Errno::EAGAIN.as_result() || !is_in_flight(call) {
            return Outcome::Done(result);
        }
        match wait_event(thread, mask, seen) {
            Wake::Event => {}
            Wake::Signal => return cancel(thread, call),
            Wake::Move if !park::is_asked(thread) => {}
            // No answer can find the process while it moves: the call begins anew where it is then.
            Wake::Move => match cancel(thread, call) {
                Outcome::Interrupted => {
                    // The move may have been given up while the home took its time: then all is as it was.
                    let parks = park::count();
                    park::if_asked(thread, mask);
                    // SAFETY: our structure, of which the daemon knows nothing any more.
                    unsafe { (&raw mut (*call).ticket).write_volatile(0) };
                    let is_other =
                        is_about_place || may_have_limit || !thread.process().remote.has(fd);
                    if is_other && park::count() != parks {
                        return Outcome::Here;
                    }
                }
                done => return done,
            },
        }
    }
}

/// Whether the daemon has taken the call and not answered yet.
fn is_in_flight(call: *const RemoteCall) -> bool {
    // SAFETY: our structure; volatile, because the daemon writes it behind the compiler's back.
    unsafe { (&raw const (*call).ticket).read_volatile() != 0 }
}

/// Gives up a call in flight, unless it took effect.
fn cancel(thread: &Thread, call: *mut RemoteCall) -> Outcome {
    loop {
        let seen = event(thread);
        // SAFETY: our structure.
        match unsafe { buffers::ring(OP_REMOTE_CANCEL, call) } {
            result if result == Errno::EAGAIN.as_result() && is_in_flight(call) => {
                // The home's last word is on its way; guest signals wait that long.
                host::futex_wait(&slot(thread.process()).event_seq, seen);
            }
            deliver::INTERRUPTED | REMOTE_ANEW => return Outcome::Interrupted,
            result => return Outcome::Done(result),
        }
    }
}

fn event(thread: &Thread) -> u32 {
    slot(thread.process()).event_seq.load(Ordering::Acquire)
}

/// fstat(2) wherever the object is.
///
/// # Errors
/// As [`status_at_home`].
pub(crate) fn status(thread: &Thread, mask: SigSet, fd: i32) -> Result<Stat, Errno> {
    if let Some(stat) = status_at_home(thread, mask, fd)? {
        return Ok(stat);
    }
    status_here(fd)
}

fn status_here(fd: i32) -> Result<Stat, Errno> {
    old_times::fstat(host::fd_arg(fd)).map(status::translated)
}

/// fstat(2) at the home; `None`: the file is open here, too, or only here.
///
/// # Errors
/// `EINTR` if a signal was noted, or what the home says.
pub(crate) fn status_at_home(
    thread: &Thread,
    mask: SigSet,
    fd: i32,
) -> Result<Option<Stat>, Errno> {
    let mut stat = Stat::default();
    let args = [host::fd_arg(fd), &raw mut stat as u64, 0, 0, 0, 0];
    match Call::new(thread, mask, nr::FSTAT, args).ask_home(thread, mask) {
        Outcome::Done(REMOTE_NOT) | Outcome::Here => Ok(None),
        Outcome::Done(result) => Errno::check(result).map(|_| Some(stat)),
        Outcome::Interrupted => Err(Errno::EINTR),
    }
}

/// readlink(2) of a descriptor's name in `/proc/self/fd`, to a buffer with its length; `None`: the host has it right.
pub(crate) fn link(thread: &Thread, mask: SigSet, fd: i32, buffer: [u64; 2]) -> Option<Answer> {
    let [to, room] = [buffer[0], u64::from(host::uint_arg(buffer[1]))];
    if host::int_arg(room) <= 0 {
        return Some(Answer::from(Err(Errno::EINVAL)));
    }
    let args = [host::fd_arg(fd), to, room, 0, 0, 0];
    match Call::new(thread, mask, nr::READLINK, args).ask_home(thread, mask) {
        Outcome::Done(REMOTE_NOT) | Outcome::Here => None,
        Outcome::Done(result) => Some(Answer::Return(result)),
        Outcome::Interrupted => Some(Answer::Return(gadget::NOT_BEGUN)),
    }
}

/// Copies the first bytes of a pipe to a buffer with its length, and leaves them there. It does not wait: 0 is the end, `EAGAIN` too early.
/// `None`: the pipe is of this node.
pub(super) fn peek(thread: &Thread, mask: SigSet, fd: i32, [to, room]: [u64; 2]) -> Option<i64> {
    if !thread.process().remote.has(fd) {
        return None;
    }
    let args = [host::fd_arg(fd), to, room, 0, 0, 0];
    match Call::new(thread, mask, nr::TEE, args).ask_home(thread, mask) {
        Outcome::Done(REMOTE_NOT) | Outcome::Here => None,
        Outcome::Done(result) => Some(result),
        Outcome::Interrupted => Some(gadget::NOT_BEGUN),
    }
}

/// The kernel would have sent this signal with an error; it comes when the guest's mask is back.
pub(super) fn raise(thread: &Thread, signal: u32) {
    let _ = deliver::send_thread(&crate::signal::from_own(thread, signal, SI_USER));
}

/// Asks the home what is ready now on a remote descriptor: poll(2)'s `revents`.
///
/// # Errors
/// `EINTR` if a signal was noted, or what the home says.
pub(crate) fn look(thread: &Thread, mask: SigSet, fd: i32, events: u32) -> Result<u32, Errno> {
    let args = [host::fd_arg(fd), u64::from(events), 0, 0, 0, 0];
    match Call::new(thread, mask, nr::POLL, args).ask_home(thread, mask) {
        Outcome::Interrupted => Err(Errno::EINTR),
        Outcome::Here | Outcome::Done(REMOTE_NOT) => look_here(fd, events),
        Outcome::Done(result) => Errno::check(result).map(host::uint_arg),
    }
}

/// What is ready now on a descriptor of this node.
fn look_here(fd: i32, events: u32) -> Result<u32, Errno> {
    let mut member = [fd.cast_unsigned(), events & 0xffff];
    // SAFETY: writes the member only; does not wait.
    unsafe { host::call(nr::POLL, [member.as_mut_ptr() as u64, 1, 0, 0, 0, 0]) }?;
    Ok(member[1] >> 16)
}
