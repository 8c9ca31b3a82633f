//! Unix sockets by name (unix(7)): the file is the fabric's, the socket behind it one node's, which the
//! daemon finds. Abstract names are the fabric's, too.

use super::socket;
use crate::arch::frame::Context;
use crate::arch::gadget::NOT_BEGUN;
use crate::calls::Answer;
use crate::calls::io::descriptor;
use crate::calls::io::remote::{self, Attempt};
use crate::calls::time::poll;
use crate::calls::time::timeouts::option;
use crate::doorbell::{freshly, ring, ring_until_done};
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::park;
use crate::signal::deliver::INTERRUPTED;
use crate::thread::Thread;
use dunix_guest_abi::doorbell::{
    CONNECT_AT_ONCE, CONNECT_NAMED, CONNECT_WITH_CREDENTIALS, OP_NAME_BOUND, OP_NAME_CLAIM,
    SEND_NAMED,
};
use dunix_shim_core::fcntl::{F_GETFL, O_NOFOLLOW, O_NONBLOCK, O_PATH};
use dunix_shim_core::signal::DEAF;
use dunix_shim_core::socket::{
    MSG_DONTWAIT, SO_PASSCRED, SO_RCVTIMEO, SO_SNDTIMEO, SO_TYPE, SOCK_DGRAM, SOL_SOCKET,
};
use dunix_shim_core::time::Time;
use dunix_shim_core::{Errno, nr};

const AF_UNIX: u8 = 1;
/// Bytes of `struct sockaddr_un`.
const ADDRESS_BYTES: usize = 110;
/// Where the name begins.
const NAME_AT: usize = 2;
/// Bytes of a name that the kernel gives: a zero and five digits.
const AUTOBOUND: usize = 6;
/// How often a connection is tried that a move interrupts each time; then it is `ECONNREFUSED`.
const TURNS_MAX: u32 = 64;

/// The name in an address.
pub(crate) struct Name {
    /// The address, and a zero behind it.
    address: [u8; ADDRESS_BYTES + 1],
}

impl Name {
    /// The name that bind(2) or connect(2) is given, if it is one of a Unix socket.
    pub(crate) fn of(args: [u64; 6]) -> Option<Name> {
        Name::at(args[1], args[2])
    }

    /// The name in an address of the guest's.
    pub(crate) fn at(address: u64, bytes: u64) -> Option<Name> {
        let at = GuestAddr(address);
        let bytes =
            usize::try_from(bytes).ok().filter(|bytes| (3..=ADDRESS_BYTES).contains(bytes))?;
        let mut address = [0; ADDRESS_BYTES + 1];
        guest::read_bytes(at, &mut address[..bytes]).ok()?;
        (address[..NAME_AT] == [AF_UNIX, 0]).then_some(Name { address })
    }

    fn is_abstract(&self) -> bool {
        self.address[NAME_AT] == 0
    }

    /// Whether a result may be of the socket that has this name while it brings a letter of another node's to somebody else. That is
    /// connected to him; what the name's own socket says, its keeper knows.
    fn may_be_lent(&self, result: i64) -> bool {
        self.is_abstract() && result == Errno::EPERM.as_result()
    }

    /// A descriptor that stands for the file.
    fn handle(&self, flags: u64) -> Result<u64, Errno> {
        let path = self.address[NAME_AT..].as_ptr() as u64;
        let args = [host::AT_FDCWD, path, O_PATH | host::O_CLOEXEC | flags, 0, 0, 0];
        // SAFETY: looks up a path that ends.
        unsafe { host::call(nr::OPENAT, args) }
    }

    /// The same; an abstract name has none.
    fn handle_if_path(&self) -> Result<Option<u64>, Errno> {
        if self.is_abstract() { Ok(None) } else { self.handle(0).map(Some) }
    }
}

/// A move leaves the handle of a removed socket behind.
fn close(handle: u64) {
    descriptor::close(Thread::current().process(), host::int_arg(handle));
}

/// bind(2).
pub(crate) fn bind(thread: &Thread, context: &Context, args: [u64; 6], name: &Name) -> Answer {
    if name.is_abstract() {
        let ask = [args[0], args[1], args[2], 0];
        match freshly(|| ring_until_done(thread, context.mask, OP_NAME_CLAIM, ask), Result::is_ok) {
            Err(Some(Errno::EADDRINUSE)) => return Answer::from(Err(Errno::EADDRINUSE)),
            Err(None) => return Answer::Interrupted,
            // What is wrong with the call, the host finds out.
            _ => {}
        }
    }
    if remote::takes(thread, nr::BIND, &args) {
        // By a move meanwhile.
        return remote::execute(thread, context, nr::BIND, args);
    }
    // SAFETY: the guest's own call; does not wait.
    let result = unsafe { host::call(nr::BIND, args) };
    if name.is_abstract() {
        let _ = ring(OP_NAME_CLAIM, [args[0], args[1], args[2], 1]);
    }
    if result.is_ok()
        && !name.is_abstract()
        && let Ok(handle) = name.handle(O_NOFOLLOW)
    {
        // Who is not told of connects on this node only.
        let _ = ring(OP_NAME_BOUND, [handle, 0, 0, 0]);
        close(handle);
    }
    Answer::from(result)
}

/// Whether a bind(2) has the kernel choose an abstract name.
pub(crate) fn is_autobind(args: [u64; 6]) -> bool {
    host::uint_arg(args[2]) as usize == NAME_AT
        && guest::read(GuestAddr(args[1])) == Ok([AF_UNIX, 0])
}

/// Such a bind(2) of a socket of this node.
pub(crate) fn autobind(thread: &Thread, args: [u64; 6]) -> Result<u64, Errno> {
    // SAFETY: the guest's own call; does not wait.
    unsafe { host::call(nr::BIND, args) }?;
    let mut address = [0; ADDRESS_BYTES + 1];
    if let Some(bytes) = name_of(thread, nr::GETSOCKNAME, args[0], &mut address) {
        let ask = |done| [args[0], address.as_ptr() as u64, (NAME_AT + bytes) as u64, done];
        // A name that another node has chosen, too, is this node's alone.
        let _ = ring_until_done(thread, DEAF, OP_NAME_CLAIM, ask(0));
        let _ = ring(OP_NAME_CLAIM, ask(1));
    }
    Ok(0)
}

/// connect(2).
pub(crate) fn connect(thread: &Thread, context: &Context, args: [u64; 6]) -> Answer {
    let refused = Errno::ECONNREFUSED.as_result();
    let Some(name) = Name::of(args) else { return Answer::PassOn };
    for _ in 0..TURNS_MAX {
        let parks = park::count();
        let result = remote::run(thread, context.mask, nr::CONNECT, args);
        if result != refused && !name.may_be_lent(result) {
            return Answer::Return(result);
        }
        match elsewhere(thread, context, args, &name) {
            // After a move each of two nodes may have taken the socket for the other's.
            Attempt::Ended(there) if there == refused && park::count() == parks => {
                return Answer::Return(result);
            }
            Attempt::Ended(there) if there != refused => return Answer::Return(there),
            _ if thread.first_noted().is_some() => return Answer::Return(NOT_BEGUN),
            Attempt::Ended(_) | Attempt::Here(_) => {}
        }
    }
    Answer::Return(refused)
}

/// Where sendto(2) or sendmsg(2) sends a datagram.
pub(crate) struct Letter {
    name: Name,
    address: [u64; 2],
}

impl Letter {
    /// The letter that a call sends, if it is to a name.
    pub(crate) fn of(number: u64, args: [u64; 6]) -> Option<Letter> {
        let address = match number {
            nr::SENDTO => [args[4], args[5]],
            _ => guest::read(GuestAddr(args[1])).ok()?,
        };
        let address = [address[0], u64::from(host::uint_arg(address[1]))];
        Some(Letter { name: Name::at(address[0], address[1])?, address })
    }
}

/// Whether a message of a sendmmsg(2) is to a name. The first address tells: a Unix socket gets past none of another family.
#[inline(never)] // Its buffer would be on the stack of every call.
pub(crate) fn has_letters(args: [u64; 6]) -> bool {
    let has_address = |at: &GuestAddr| {
        guest::read::<[u64; 2]>(*at)
            .is_ok_and(|[address, bytes]| address != 0 && host::uint_arg(bytes) != 0)
    };
    let first = socket::messages(args).find(has_address);
    first.is_some_and(|at| Letter::of(nr::SENDMSG, [0, at.0, 0, 0, 0, 0]).is_some())
}

/// Such a sendmmsg(2).
#[inline(never)] // Its buffer would be on the stack of every call.
pub(crate) fn send_all(thread: &Thread, context: &Context, args: [u64; 6]) -> i64 {
    remote::each_message(thread, args, |args| match Letter::of(nr::SENDMSG, args) {
        Some(letter) => send(thread, context, nr::SENDMSG, args, &letter),
        None => {
            socket::share(thread, GuestAddr(args[1]));
            remote::run(thread, context.mask, nr::SENDMSG, args)
        }
    })
}

/// sendto(2), sendmsg(2) to a name.
#[inline(never)] // Its buffers would be on the stack of every call.
pub(crate) fn send(
    thread: &Thread,
    context: &Context,
    number: u64,
    args: [u64; 6],
    letter: &Letter,
) -> i64 {
    let refused = Errno::ECONNREFUSED.as_result();
    for _ in 0..TURNS_MAX {
        let parks = park::count();
        let is_far = remote::takes(thread, number, &args);
        let changed = match number {
            nr::SENDMSG if !is_far => socket::send_message(thread, context, args),
            _ => None,
        };
        let result = changed.unwrap_or_else(|| remote::run(thread, context.mask, number, args));
        // What has brought a letter of another node's socket shows its abstract name for a moment, and takes nothing.
        let is_shown_only = result == Errno::EPIPE.as_result()
            && letter.name.is_abstract()
            && option(thread, args[0], SO_TYPE) == Some(SOCK_DGRAM)
            && !is_shut_down(thread, args[0]);
        let result = if is_shown_only { refused } else { result };
        if result != refused && !letter.name.may_be_lent(result) {
            return result;
        }
        match send_elsewhere(thread, context, number, args, letter) {
            // As for connect(2).
            Attempt::Ended(there) if there == refused && park::count() == parks => return result,
            Attempt::Ended(there) if there != refused => return there,
            _ if thread.first_noted().is_some() => return NOT_BEGUN,
            Attempt::Ended(_) | Attempt::Here(_) => {}
        }
    }
    refused
}

/// Lets the node send a datagram to the socket that has the name.
fn send_elsewhere(
    thread: &Thread,
    context: &Context,
    number: u64,
    args: [u64; 6],
    letter: &Letter,
) -> Attempt {
    let refused = Attempt::Ended(Errno::ECONNREFUSED.as_result());
    if option(thread, args[0], SO_TYPE) != Some(SOCK_DGRAM) {
        return refused;
    }
    let mut own = [0_u8; ADDRESS_BYTES + 1];
    let named = name_of(thread, nr::GETSOCKNAME, args[0], &mut own);
    let own = counted(&mut own, named.unwrap_or(0));
    // struct iovec, struct msghdr.
    let piece = [args[1], args[2]];
    let whole = [0, 0, piece.as_ptr() as u64, 1, 0, 0, 0];
    let (message, flags) = match number {
        nr::SENDTO => (whole.as_ptr() as u64, args[3]),
        _ => {
            socket::share(thread, GuestAddr(args[1]));
            (args[1], args[2])
        }
    };
    let at_once = if is_nonblocking(thread, args[0]) { MSG_DONTWAIT } else { 0 };
    let bytes = letter.address[1] | (u64::from(host::uint_arg(flags)) | at_once) << 32;
    let handle = match letter.name.handle_if_path() {
        Ok(handle) => handle,
        Err(error) => return Attempt::Ended(error.as_result()),
    };
    let wish = [letter.address[0], bytes, handle.unwrap_or(u64::MAX), message, own];
    let fd = host::int_arg(args[0]);
    let attempt = remote::ask_elsewhere(thread, context.mask, SEND_NAMED, fd, wish);
    // The daemon reads them.
    core::hint::black_box((&piece, &whole));
    if let Some(handle) = handle {
        close(handle);
    }
    attempt
}

/// A socket's own name of so many bytes, as the daemon is told it: the byte before it in its address counts it then. 0: it has none.
fn counted(address: &mut [u8; ADDRESS_BYTES + 1], bytes: usize) -> u64 {
    address[NAME_AT - 1] = u8::try_from(bytes).unwrap_or(0);
    // The daemon reads it.
    let counted = core::hint::black_box(&address[NAME_AT - 1..]);
    if bytes == 0 { 0 } else { counted.as_ptr() as u64 }
}

/// Whether a datagram socket sends nothing any more (shutdown(2)). The kernel says so before it looks at the address, here one of no socket.
fn is_shut_down(thread: &Thread, fd: u64) -> bool {
    let root = [AF_UNIX, 0, b'/', 0];
    let args = [fd, 0, 0, MSG_DONTWAIT, root.as_ptr() as u64, root.len() as u64];
    remote::run(thread, DEAF, nr::SENDTO, args) == Errno::EPIPE.as_result()
}

fn is_nonblocking(thread: &Thread, fd: u64) -> bool {
    let flags = remote::run(thread, DEAF, nr::FCNTL, [fd, F_GETFL, 0, 0, 0, 0]);
    flags.unsigned_abs() & O_NONBLOCK != 0
}

/// Lets the node connect the socket that has the name.
fn elsewhere(thread: &Thread, context: &Context, args: [u64; 6], name: &Name) -> Attempt {
    let refused = Attempt::Ended(Errno::ECONNREFUSED.as_result());
    let option = |wanted: u64| option::<u32>(thread, args[0], wanted);
    let (Some(kind), Some(passes)) = (option(SO_TYPE), option(SO_PASSCRED)) else { return refused };
    let mut own = [0_u8; ADDRESS_BYTES + 1];
    if kind != SOCK_DGRAM && name_of(thread, nr::GETPEERNAME, args[0], &mut own).is_some() {
        return Attempt::Ended(Errno::EISCONN.as_result());
    }
    let named = name_of(thread, nr::GETSOCKNAME, args[0], &mut own).unwrap_or(0);
    let own = match named {
        0 => 0,
        // connect(2) itself gives one that passes credentials an abstract name (unix(7), autobind).
        AUTOBOUND if own[NAME_AT] == 0 && passes != 0 => 0,
        _ => counted(&mut own, named),
    };
    let at_once = if is_nonblocking(thread, args[0]) { CONNECT_AT_ONCE } else { 0 };
    let credentials = if passes != 0 { CONNECT_WITH_CREDENTIALS } else { 0 };
    let handle = match name.handle_if_path() {
        Ok(handle) => handle,
        Err(error) => return Attempt::Ended(error.as_result()),
    };
    let limits = [SO_RCVTIMEO, SO_SNDTIMEO].map(|name| (name, limit_of(thread, args[0], name)));
    let [_, (_, span)] = limits;
    let wish = [
        args[1],
        args[2] | poll::millis(span) << 32,
        handle.unwrap_or(u64::MAX),
        u64::from(kind) | at_once | credentials,
        own,
    ];
    let attempt = remote::exchange(thread, context.mask, CONNECT_NAMED, args[0], wish);
    if let Some(handle) = handle {
        close(handle);
    }
    match attempt {
        Attempt::Ended(0) => {
            for (name, span) in limits.into_iter().filter(|(_, span)| !span.is_zero()) {
                set_limit(thread, args[0], name, span);
            }
            attempt
        }
        // With a time limit it never begins anew (signal(7)).
        Attempt::Ended(NOT_BEGUN) if !span.is_zero() => Attempt::Ended(INTERRUPTED),
        _ => attempt,
    }
}

/// A socket's `SO_RCVTIMEO` or `SO_SNDTIMEO`; zero: it has none.
fn limit_of(thread: &Thread, fd: u64, name: u64) -> Time {
    option(thread, fd, name).and_then(Time::of_timeval).unwrap_or(Time::ZERO)
}

/// Gives one to the socket that has taken the place of the guest's.
fn set_limit(thread: &Thread, fd: u64, name: u64, span: Time) {
    let value = span.as_timeval();
    let args = [fd, SOL_SOCKET, name, value.as_ptr() as u64, size_of_val(&value) as u64, 0];
    remote::run(thread, DEAF, nr::SETSOCKOPT, args);
    // The daemon reads it.
    core::hint::black_box(&value);
}

/// Writes the address that a socket or its peer has (getsockname(2), getpeername(2)), and tells how many bytes its name has.
fn name_of(
    thread: &Thread,
    number: u64,
    fd: u64,
    address: &mut [u8; ADDRESS_BYTES + 1],
) -> Option<usize> {
    let mut bytes = 110_u32;
    let at = [address.as_mut_ptr() as u64, &raw mut bytes as u64];
    let result = remote::run(thread, DEAF, number, [fd, at[0], at[1], 0, 0, 0]);
    // What was written there is not the compiler's to guess.
    core::hint::black_box(address);
    // SAFETY: our own; volatile, because the daemon writes it behind the compiler's back.
    let bytes = unsafe { (&raw const bytes).read_volatile() } as usize;
    (result == 0).then(|| bytes.saturating_sub(NAME_AT))
}
