//! Terminals: requests that name groups, and background reads and writes (POSIX.1 11.1.4).

use super::{descriptor, remote, sigio};
use crate::arch::frame::Context;
use crate::arch::gadget::NOT_BEGUN;
use crate::calls::fs::status;
use crate::calls::task::ids;
use crate::calls::{Answer, blocking};
use crate::doorbell::{ring, ring_raw, slot};
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::process::has_daemon;
use crate::signal::SA_RESTART;
use crate::signal::deliver;
use crate::thread::Thread;
use core::sync::atomic::Ordering;
use dunix_guest_abi::arena::{SLOT_BACKGROUND, SLOT_HAS_TERMINAL, SLOT_TOSTOP};
use dunix_guest_abi::doorbell::{
    DEAF_TO_TTIN, DEAF_TO_TTOU, OP_BACKGROUND, OP_GETSID, OP_OPEN_TERMINAL, OP_TERMINAL,
    OPENED_REMOTE, REMOTE_BACKGROUND, changes_terminal, sets_attributes,
};
use dunix_shim_core::fcntl::{
    F_GETFL, F_SETFD, F_SETFL, O_ACCMODE, O_ASYNC, O_NOCTTY, O_NONBLOCK, O_WRONLY,
};
use dunix_shim_core::io::{FIONREAD, Io};
use dunix_shim_core::signal::{DEAF, SIGTTIN, SIGTTOU, SigSet};
use dunix_shim_core::{Errno, nr};

const TCSETA: u32 = 0x5406;
const TCSETAF: u32 = 0x5408;
const TIOCSCTTY: u64 = 0x540e;
const TIOCGPGRP: u64 = 0x540f;
const TIOCSPGRP: u64 = 0x5410;
const TIOCSWINSZ: u64 = 0x5414;
const TIOCSIG: u64 = 0x4004_5436;
const TIOCNOTTY: u64 = 0x5422;
const TIOCGSID: u64 = 0x5429;
const FIONBIO: u64 = dunix_shim_core::io::FIONBIO as u64;
pub(super) const FIOASYNC: u64 = 0x5452;
const FIOSETOWN: u64 = 0x8901;
const SIOCSPGRP: u64 = 0x8902;
const FIOGETOWN: u64 = 0x8903;
const SIOCGPGRP: u64 = 0x8904;
/// Opens the other side of a terminal by its master.
const TIOCGPTPEER: u64 = 0x5441;

/// ioctl(2) with a terminal's request.
pub(crate) fn ioctl(thread: &Thread, context: &Context, args: [u64; 6]) -> Answer {
    let request = u64::from(host::uint_arg(args[1]));
    let fd = host::int_arg(args[0]);
    match request {
        TIOCGPGRP | TIOCGSID => {
            let answer = ring(OP_TERMINAL, [host::fd_arg(fd), request, 0, 0]);
            answer
                .and_then(|id| guest::write(GuestAddr(args[2]), &host::uint_arg(id)))
                .map(|()| 0)
                .into()
        }
        TIOCSPGRP => {
            let group = match guest::read::<u32>(GuestAddr(args[2])) {
                Ok(group) => group,
                Err(error) => return Answer::from(Err(error)),
            };
            match stopped_change(thread, context, fd) {
                // What Linux tells an orphaned group of this request.
                Some(Answer::Return(result)) if result == Errno::EIO.as_result() => {
                    return Answer::from(Err(Errno::ENOTTY));
                }
                Some(answer) => return answer,
                None => {}
            }
            let deaf = deafness(thread, context.mask);
            match ring_raw(OP_TERMINAL, [host::fd_arg(fd), request, u64::from(group), deaf]) {
                REMOTE_BACKGROUND => Answer::Return(stop_result(thread, SIGTTOU)),
                result => Answer::Return(result),
            }
        }
        TIOCSCTTY | TIOCNOTTY => ring(OP_TERMINAL, [host::fd_arg(fd), request, args[2], 0]).into(),
        FIOSETOWN | SIOCSPGRP => sigio::of_socket(thread, true, args).into(),
        FIOGETOWN | SIOCGPGRP => sigio::of_socket(thread, false, args).into(),
        TIOCSWINSZ | TIOCSIG if has_daemon() => and_tell(thread, context, args, TIOCSWINSZ),
        _ => {
            if changes_terminal(host::uint_arg(request))
                && let Some(answer) = stopped_change(thread, context, fd)
            {
                return answer;
            }
            match request {
                _ if may_change_tostop(thread, args) => and_tell(thread, context, args, request),
                _ if !remote::takes(thread, nr::IOCTL, &args) => {
                    if request == u64::from(FIONREAD)
                        && has_daemon()
                        && status::is_of_volume(args[0])
                    {
                        super::copy::learn_size(nr::IOCTL, args);
                    }
                    Answer::PassOn
                }
                FIONBIO => set_flag(thread, args, O_NONBLOCK).into(),
                FIOASYNC => set_flag(thread, args, O_ASYNC).into(),
                _ => remote::execute(thread, context, nr::IOCTL, args),
            }
        }
    }
}

/// Whether a request may change what the daemon knows of `TOSTOP`. The slot has that only of a terminal of this node.
fn may_change_tostop(thread: &Thread, args: [u64; 6]) -> bool {
    const TOSTOP: u32 = 0o400;
    let (request, flags) = (host::uint_arg(args[1]), flags(thread));
    // `c_lflag`; the words of `struct termio` are short.
    let at = if (TCSETA..=TCSETAF).contains(&request) { 6 } else { 12 };
    let differs = |modes: u32| (modes & TOSTOP != 0) != (flags & SLOT_TOSTOP != 0);
    sets_attributes(request)
        && flags & SLOT_HAS_TERMINAL != 0
        && (remote::takes(thread, nr::IOCTL, &args)
            || guest::read(GuestAddr(args[2]).plus(at)).is_ok_and(differs))
}

/// Makes a request, and then `told` of the daemon: the foreground group has its signal when it returns, the background its `TOSTOP`.
fn and_tell(thread: &Thread, context: &Context, args: [u64; 6], told: u64) -> Answer {
    let answer = if remote::takes(thread, nr::IOCTL, &args) {
        remote::execute(thread, context, nr::IOCTL, args)
    } else {
        // SAFETY: the guest's own call.
        unsafe { blocking(context, nr::IOCTL, args) }
    };
    if matches!(answer, Answer::Return(0)) {
        // A terminal that is not the fabric's concerns none of its groups.
        let _ = ring(OP_TERMINAL, [host::fd_arg(host::int_arg(args[0])), told, 0, 0]);
    }
    answer
}

/// `FIONBIO` or `FIOASYNC` on a descriptor of another node: a flag of the description at its home.
fn set_flag(thread: &Thread, args: [u64; 6], flag: u64) -> Result<u64, Errno> {
    let is_on: i32 = guest::read(GuestAddr(args[2]))?;
    let call = |command, flags| {
        let args = [args[0], command, flags, 0, 0, 0];
        Errno::check(remote::run(thread, DEAF, nr::FCNTL, args))
    };
    let flags = call(F_GETFL, 0)? & !flag;
    call(F_SETFL, if is_on == 0 { flags } else { flags | flag })
}

/// Whether a call has `O_ASYNC` on afterwards.
pub(crate) fn sets_async(number: u64, [_, command, value, ..]: [u64; 6]) -> bool {
    match (number, u64::from(host::uint_arg(command))) {
        (nr::FCNTL, F_SETFL) => value & O_ASYNC != 0,
        (nr::IOCTL, FIOASYNC) => guest::read::<i32>(GuestAddr(value)).is_ok_and(|on| on != 0),
        _ => false,
    }
}

/// Before such a call: if it turns the flag on for the caller's terminal, and that has no owner, the foreground group becomes it.
pub(crate) fn choose_owner(thread: &Thread, fd: u64) {
    let is_terminal = || {
        remote::status(thread, DEAF, host::int_arg(fd))
            .is_ok_and(|it| it.terminal_number().is_some())
    };
    let status_flags =
        || Errno::check(remote::run(thread, DEAF, nr::FCNTL, [fd, F_GETFL, 0, 0, 0, 0]));
    if flags(thread) & SLOT_HAS_TERMINAL != 0
        && is_terminal()
        && status_flags().is_ok_and(|flags| flags & O_ASYNC == 0)
        && sigio::plain(thread, fd) == Ok(0)
        && let Ok(group) = ring(OP_TERMINAL, [fd, TIOCGPGRP, 0, 0])
    {
        // A group that has ended is not signalled.
        let _ = sigio::set_plain(thread, fd, -host::int_arg(group));
    }
}

/// open(2) of `/dev/tty`.
pub(crate) fn open_controlling(thread: &Thread, flags: u64) -> Result<u64, Errno> {
    let answer = ring(OP_OPEN_TERMINAL, [flags, 0, 0, 0])?;
    let fd = host::int_arg(answer);
    descriptor::note_closed(thread.process(), fd);
    if answer & OPENED_REMOTE != 0 {
        thread.process().remote.insert(fd);
        // Without it, calls that are native otherwise meet the placeholder.
        let _ = crate::filter::widen(thread.process());
    }
    if flags & host::O_CLOEXEC == 0 {
        // SAFETY: clears the flag that the daemon's way of giving descriptors sets.
        unsafe { host::call(nr::FCNTL, [host::fd_arg(fd), F_SETFD, 0, 0, 0, 0]) }?;
    }
    Ok(u64::from(fd.unsigned_abs()))
}

/// Whether a request returns a descriptor.
pub(crate) fn opens_peer(request: u64) -> bool {
    u64::from(host::uint_arg(request)) == TIOCGPTPEER
}

/// A terminal opened for reading and without `O_NOCTTY` becomes the controlling terminal of a leader that has none
/// (open(2)); the daemon knows who leads.
pub(crate) fn opened(thread: &Thread, number: u64, args: [u64; 6], fd: i32) {
    let (path, open_flags) = match number {
        nr::OPEN => (args[0], args[1]),
        nr::OPENAT => (args[1], args[2]),
        _ => return,
    };
    let may_take = open_flags & O_NOCTTY == 0 && open_flags & O_ACCMODE != O_WRONLY;
    if !may_take || !has_daemon() || flags(thread) & SLOT_HAS_TERMINAL != 0 {
        return;
    }
    if guest::read::<[u8; 9]>(GuestAddr(path)).is_ok_and(|start| start == *b"/dev/pts/") {
        // Not a leader, taken by another session, no terminal: the open stands all the same.
        let _ = ring(OP_TERMINAL, [host::fd_arg(fd), TIOCSCTTY, 0, 0]);
    }
}

fn flags(thread: &Thread) -> u32 {
    slot(thread.process()).flags.load(Ordering::Acquire)
}

fn is_background(flags: u32) -> bool {
    flags & (SLOT_HAS_TERMINAL | SLOT_BACKGROUND) == SLOT_HAS_TERMINAL | SLOT_BACKGROUND
}

/// Whether `fd` is a side of the caller's controlling terminal. A master tells its session to anybody.
fn is_controlling(thread: &Thread, fd: i32) -> bool {
    let own = || ids::known(thread, nr::GETSID, [0; 6]).or_else(|| ring(OP_GETSID, [0; 4]).ok());
    ring(OP_TERMINAL, [host::fd_arg(fd), TIOCGSID, 0, 0]).is_ok_and(|its| Some(its) == own())
}

/// Whether `fd` is the slave of a pseudo-terminal of this node: a master's bytes are anybody's, and a home checks for itself. What is none
/// is remembered until it is closed.
fn is_slave(thread: &Thread, fd: i32) -> bool {
    let known = &thread.process().no_terminals;
    if (known.has(fd) && !Thread::shares_files()) || thread.process().remote.has(fd) {
        return false;
    }
    let look = || {
        let stat = host::identity(host::fd_arg(fd)).ok()?;
        Some(stat.terminal_number().is_some())
    };
    let found = look();
    if found == Some(false) {
        known.insert(fd);
        // Another thread may have replaced it meanwhile.
        if known.has(fd) && !thread.has_own_files() && look() != found {
            known.remove(fd);
        }
    }
    found == Some(true)
}

/// The descriptors that a call reads from and writes to, in a way that a terminal takes.
fn ends(number: u64, args: [u64; 6]) -> [Option<i32>; 2] {
    let fd = |at: usize| Some(host::int_arg(args[at]));
    match (number, Io::of(number, &args)) {
        (nr::SPLICE, _) => [fd(0), fd(2)],
        (nr::SENDFILE, _) => [fd(1), fd(0)],
        (_, Some(Io { writes: false, offset: None, .. })) => [fd(0), None],
        (_, Some(Io { writes: true, offset: None, .. })) => [None, fd(0)],
        _ => [None; 2],
    }
}

/// Whether a call of a process in the background may be [`stopped`]. The daemon is not asked.
pub(crate) fn may_stop(thread: &Thread, number: u64, args: [u64; 6]) -> bool {
    let [from, to] = ends(number, args);
    let is_one = |end: Option<i32>| end.is_some_and(|fd| is_slave(thread, fd));
    is_one(from) || (flags(thread) & SLOT_TOSTOP != 0 && is_one(to))
}

/// Whether a call reads the caller's terminal, in whose background it is.
pub(crate) fn is_barred(thread: &Thread, number: u64, args: [u64; 6]) -> bool {
    matches!(ends(number, args), [Some(fd), _] if may_not_read(thread, fd))
}

fn may_not_read(thread: &Thread, fd: i32) -> bool {
    is_background(flags(thread)) && is_slave(thread, fd) && is_controlling(thread, fd)
}

/// What a call must do first, if it moves bytes from or to the caller's terminal, in whose background it is.
pub(crate) fn stopped(
    thread: &Thread,
    context: &Context,
    number: u64,
    args: [u64; 6],
) -> Option<Answer> {
    let [from, to] = ends(number, args);
    if !from.is_some_and(|fd| may_not_read(thread, fd)) {
        return stopped_write(thread, context, to?);
    }
    if is_deaf(thread, context.mask, SIGTTIN) {
        return Some(Answer::from(Err(Errno::EIO)));
    }
    Some(stop(thread, SIGTTIN))
}

/// The same for a write, which stops only with `TOSTOP`.
fn stopped_write(thread: &Thread, context: &Context, fd: i32) -> Option<Answer> {
    let flags = flags(thread);
    let is_change = is_background(flags) && flags & SLOT_TOSTOP != 0 && is_slave(thread, fd);
    if is_change { stopped_change(thread, context, fd) } else { None }
}

/// The same for a change of the terminal, which always stops.
fn stopped_change(thread: &Thread, context: &Context, fd: i32) -> Option<Answer> {
    may_not_change(thread, context, fd).then(|| stop(thread, SIGTTOU))
}

fn may_not_change(thread: &Thread, context: &Context, fd: i32) -> bool {
    is_background(flags(thread))
        && !is_deaf(thread, context.mask, SIGTTOU)
        && is_controlling(thread, fd)
}

/// Whether the signal is blocked or ignored.
fn is_deaf(thread: &Thread, mask: SigSet, signal: u32) -> bool {
    mask.has(signal) || thread.process().action(signal).handler == host::SIG_IGN
}

/// Which signals of terminal access the caller does not hear, for the home of a terminal elsewhere.
pub(crate) fn deafness(thread: &Thread, mask: SigSet) -> u64 {
    let bit = |signal, bit| if is_deaf(thread, mask, signal) { bit } else { 0 };
    bit(SIGTTIN, DEAF_TO_TTIN) | bit(SIGTTOU, DEAF_TO_TTOU)
}

/// The result of a call for which the home of a terminal elsewhere has signalled a group in the background.
pub(crate) fn stop_for(thread: &Thread, number: u64) -> i64 {
    let reads = matches!(number, nr::READ | nr::READV | nr::PREADV2);
    stop_result(thread, if reads { SIGTTIN } else { SIGTTOU })
}

/// Lets the daemon signal the group. The call begins anew once the signal has had its effect.
fn stop(thread: &Thread, signal: u32) -> Answer {
    Answer::Return(match ring(OP_BACKGROUND, [u64::from(signal), 0, 0, 0]) {
        Ok(_) => stop_result(thread, signal),
        Err(error) => error.as_result(),
    })
}

fn stop_result(thread: &Thread, signal: u32) -> i64 {
    let action = thread.process().action(signal);
    let is_cut_short = action.handler > host::SIG_IGN && action.flags & SA_RESTART == 0;
    if is_cut_short { deliver::INTERRUPTED } else { NOT_BEGUN }
}
