//! Limits that an object sets to how long calls on it wait: a socket's `SO_RCVTIMEO` and
//! `SO_SNDTIMEO` (socket(7)), a terminal's `VTIME` (termios(3)).
//!
//! The kernel starts the limit anew with each call, so a call that is issued again waits by ppoll(2) for what is
//! left, and is then issued so that it does not wait. The object may be at any node.

use super::poll::{POLLIN, POLLOUT};
use crate::arch::gadget::{NOT_BEGUN, Request};
use crate::arch::syscall;
use crate::calls::io::remote;
use crate::host;
use crate::restart::{self, Earlier, End, Timeout};
use crate::signal::deliver::INTERRUPTED;
use crate::thread::Thread;
use dunix_shim_core::fcntl::{F_GETFL, O_NONBLOCK};
use dunix_shim_core::signal::DEAF;
use dunix_shim_core::socket::{
    AF_UNIX, MSG_DONTWAIT, SO_DOMAIN, SO_RCVTIMEO, SO_SNDTIMEO, SO_TYPE, SOCK_STREAM, SOL_SOCKET,
};
use dunix_shim_core::time::Time;
use dunix_shim_core::{Errno, nr};

const TCGETS: u64 = 0x5401;
const ICANON: u32 = 2;

/// How long an object lets a call wait.
pub(crate) enum Limit {
    /// Without end.
    None,
    /// That long.
    Some(Time),
}

/// The limit of a call that may wait.
pub(crate) fn of(thread: &Thread, request: &Request) -> Limit {
    let fd = request.args[0];
    let is_read = matches!(request.nr, nr::READ | nr::READV);
    let span = is_read.then(|| terminal_span(thread, fd)).flatten();
    match span.or_else(|| socket_span(thread, request.nr, fd)) {
        Some(span) if may_wait(thread, request) => Limit::Some(span),
        _ => Limit::None,
    }
}

/// Whether neither its own flags nor its descriptor's keep a call from waiting.
fn may_wait(thread: &Thread, request: &Request) -> bool {
    let flags = flags_at(request.nr).map_or(0, |at| request.args[at]);
    // SAFETY: asks only.
    let status = unsafe { ask(thread, nr::FCNTL, [request.args[0], F_GETFL, 0, 0, 0, 0]) };
    flags & MSG_DONTWAIT == 0 && status.cast_unsigned() & O_NONBLOCK == 0
}

/// Which argument of a call has its `MSG_*` flags.
pub(super) fn flags_at(number: u64) -> Option<usize> {
    match number {
        nr::RECVFROM | nr::SENDTO | nr::RECVMMSG | nr::SENDMMSG => Some(3),
        nr::RECVMSG | nr::SENDMSG => Some(2),
        _ => None,
    }
}

/// The option of a socket that limits a call.
pub(crate) fn option_of(number: u64) -> Option<u64> {
    match number {
        nr::READ
        | nr::READV
        | nr::RECVFROM
        | nr::RECVMSG
        | nr::RECVMMSG
        | nr::ACCEPT
        | nr::ACCEPT4 => Some(SO_RCVTIMEO),
        nr::WRITE | nr::WRITEV | nr::SENDTO | nr::SENDMSG | nr::SENDMMSG | nr::CONNECT => {
            Some(SO_SNDTIMEO)
        }
        _ => None,
    }
}

/// Asks the object of a descriptor about itself; the raw result.
///
/// # Safety
/// As for [`syscall`]. The daemon may write behind the compiler's back.
unsafe fn ask(thread: &Thread, number: u64, args: [u64; 6]) -> i64 {
    if remote::takes(thread, number, &args) {
        return remote::run(thread, DEAF, number, args);
    }
    // SAFETY: forwarded from the caller.
    unsafe { syscall(number, args) }
}

/// An option of `SOL_SOCKET`, if `fd` is a socket.
pub(crate) fn option<T: Copy + Default>(thread: &Thread, fd: u64, name: u64) -> Option<T> {
    let (mut value, mut bytes) = (T::default(), u32::try_from(size_of::<T>()).unwrap_or(0));
    let args = [fd, SOL_SOCKET, name, &raw mut value as u64, &raw mut bytes as u64, 0];
    // SAFETY: writes the value only, which is our own.
    unsafe { (ask(thread, nr::GETSOCKOPT, args) == 0).then(|| (&raw const value).read_volatile()) }
}

/// How long a socket lets a call wait, if it has a limit.
pub(crate) fn socket_span(thread: &Thread, number: u64, fd: u64) -> Option<Time> {
    Time::of_timeval(option(thread, fd, option_of(number)?)?).filter(|span| !span.is_zero())
}

/// Whether `fd` is a socket that carries a stream of bytes.
pub(crate) fn is_stream(thread: &Thread, fd: u64) -> bool {
    option(thread, fd, SO_TYPE) == Some(SOCK_STREAM)
}

/// `VTIME` of a terminal that lets reads wait for it (termios(3): `MIN` is 0, `TIME` is not).
fn terminal_span(thread: &Thread, fd: u64) -> Option<Time> {
    let [0, tenths @ 1..=u8::MAX] = min_and_time(thread, fd)? else { return None };
    Some(Time::of_millis(i64::from(tenths) * 100))
}

/// How many bytes a read(2) of a terminal waits for without end, if that is more than the `count` that it has.
#[inline(never)] // It asks the home in turn.
pub(crate) fn terminal_least(
    thread: &Thread,
    number: u64,
    args: [u64; 6],
    count: u64,
) -> Option<u64> {
    const TIOCGPTN: u64 = 0x8004_5430;
    /// Linux waits for no more, whatever `MIN` is.
    const LEAST_MAX: u64 = 64;
    let (fd, most) = (args[0], args[2].min(LEAST_MAX));
    if number != nr::READ || count >= most || thread.first_noted().is_some() {
        return None;
    }
    let [least, 0] = min_and_time(thread, fd)? else { return None };
    let least = most.min(u64::from(least));
    if count >= least {
        return None;
    }
    // A master tells its slave's settings, and does not go by them.
    let mut index = 0u32;
    // SAFETY: writes the number, which is our own.
    let asked = unsafe { ask(thread, nr::IOCTL, [fd, TIOCGPTN, &raw mut index as u64, 0, 0, 0]) };
    (asked == Errno::ENOTTY.as_result()).then_some(least)
}

/// `VMIN` and `VTIME` of a terminal without lines.
fn min_and_time(thread: &Thread, fd: u64) -> Option<[u8; 2]> {
    /// `struct termios` of the kernel: four words of flags, the line, the characters.
    const LOCAL_AT: usize = 3;
    const CHARACTERS_AT: usize = 17;
    const VTIME: usize = 5;
    const VMIN: usize = 6;
    let mut words = [0u32; 16];
    let args = [fd, TCGETS, words.as_mut_ptr() as u64, 0, 0, 0];
    // SAFETY: writes the structure, which is shorter and our own.
    let words =
        unsafe { (ask(thread, nr::IOCTL, args) == 0).then(|| (&raw const words).read_volatile()) }?;
    let character = |index: usize| {
        let at = CHARACTERS_AT + index;
        words[at / 4].to_le_bytes()[at % 4]
    };
    (words[LOCAL_AT] & ICANON == 0).then(|| [VMIN, VTIME].map(character))
}

/// Whether a read of `fd` waits for the terminal's `VTIME`.
pub(crate) fn is_timed_by_terminal(thread: &Thread, fd: u64) -> bool {
    terminal_span(thread, fd).is_some()
}

/// Issues a call again that may wait until `end`.
///
/// # Safety
/// The call is the guest's own.
pub(crate) unsafe fn issue(
    thread: &Thread,
    request: Request,
    end: Time,
    mut earlier: Earlier,
) -> End {
    let whole = |result| End { result, is_cut: false };
    let mut direct = Direct { request, vector: [0; 2], message: [0; 7] };
    loop {
        let now = host::now();
        if now >= end {
            return whole(when_over(thread, &request));
        }
        match wait_ready(thread, &request, end.since(now), earlier).result {
            0 => return whole(when_over(thread, &request)),
            NOT_BEGUN => return whole(INTERRUPTED),
            1.. => {}
            error => return whole(error),
        }
        // SAFETY: forwarded from the caller; what the request points to outlives the call.
        let done = unsafe { restart::step(thread, &direct.without_waiting(thread), &mut earlier) };
        let Some(done) = done else { continue };
        match done.result {
            EALREADY if request.nr == nr::CONNECT => return whole(EINPROGRESS),
            // Ready, and yet not for this caller: another was faster, or poll cannot tell (a full
            // queue of datagrams). The kernel's own wait is the better one then.
            EAGAIN if request.nr != nr::CONNECT => {
                // SAFETY: forwarded from the caller.
                if let Some(done) = unsafe { restart::step(thread, &request, &mut earlier) } {
                    return done;
                }
            }
            // Not waiting may have cut it: the caller looks whether there is a rest.
            result => return End { result, is_cut: done.is_cut || result > 0 },
        }
    }
}

const EAGAIN: i64 = Errno::EAGAIN.as_result();
const EALREADY: i64 = -114;
const EINPROGRESS: i64 = -115;

/// What the call answers when its time is over.
fn when_over(thread: &Thread, request: &Request) -> i64 {
    let fd = request.args[0];
    match request.nr {
        nr::CONNECT if option(thread, fd, SO_DOMAIN) != Some(AF_UNIX) => EINPROGRESS,
        nr::READ | nr::READV if is_timed_by_terminal(thread, fd) => 0,
        _ => EAGAIN,
    }
}

fn wait_ready(thread: &Thread, request: &Request, span: Time, earlier: Earlier) -> End {
    let events = match request.nr {
        nr::WRITE | nr::WRITEV | nr::SENDTO | nr::SENDMSG | nr::SENDMMSG | nr::CONNECT => POLLOUT,
        _ => POLLIN,
    };
    let mut member = [host::uint_arg(request.args[0]), events];
    let args = [member.as_mut_ptr() as u64, 1, 0, 0, 8, 0];
    let poll = Request { mask: request.mask, nr: nr::PPOLL, args };
    // SAFETY: reads and writes the member only.
    unsafe { restart::keep_after(thread, poll, Some(Timeout::starting(2, span)), earlier) }
}

/// A call on a socket, and what its form that does not wait needs.
struct Direct {
    request: Request,
    vector: [u64; 2],
    message: [u64; 7],
}

impl Direct {
    /// The same call with `MSG_DONTWAIT`; calls without such a form stay as they are.
    fn without_waiting(&mut self, thread: &Thread) -> Request {
        let mut request = self.request;
        if let Some(flags) = flags_at(request.nr) {
            request.args[flags] |= MSG_DONTWAIT;
        }
        let [fd, at, length, ..] = request.args;
        let is_socket = || option::<u32>(thread, fd, SO_TYPE).is_some();
        match request.nr {
            nr::READ | nr::WRITE if is_socket() => {
                self.vector = [at, length];
                request = self.as_message(fd, self.vector.as_ptr() as u64, 1);
            }
            nr::READV | nr::WRITEV if is_socket() => request = self.as_message(fd, at, length),
            _ => {}
        }
        request
    }

    fn as_message(&mut self, fd: u64, vector: u64, parts: u64) -> Request {
        self.message = [0, 0, vector, parts, 0, 0, 0];
        let is_read = matches!(self.request.nr, nr::READ | nr::READV);
        let nr = if is_read { nr::RECVMSG } else { nr::SENDMSG };
        let args = [fd, self.message.as_ptr() as u64, MSG_DONTWAIT, 0, 0, 0];
        Request { mask: self.request.mask, nr, args }
    }
}
