//! Holder: what a call of a guest is about, read from its memory, and its outcome written there.

use crate::remote::home::execute::{INOTIFY_ADD_WATCH, PIDFD_OPEN, READLINK, TEE};
use dunix_guest_abi::doorbell::{
    AS_ONE, ON_THREAD, PATH_BYTES, REMOTE_BYTES_MAX, RemoteCall, USABLE_SHIFT,
};
use dunix_linux::guest_memory::GuestMemory;
use dunix_linux::messages::{ADDRESS_BYTES_MAX, CONTROL_BYTES_MAX, Control, DESCRIPTORS_MAX};
use dunix_linux::plain_calls::{self, Role, Size};
use dunix_linux::{Errno, Result, terminal_calls};
use dunix_wire::files::is_acl;
use dunix_wire::processes::image::{CALL_BYTES_MAX, DATAGRAM_BYTES_MAX};
use dunix_wire::processes::{CallArguments, CallExtra};

pub(crate) const READ: u32 = 0;
pub(crate) const WRITE: u32 = 1;
const FSTAT: u32 = 5;
const POLL: u32 = 7;
pub(super) const LSEEK: u32 = 8;
pub(super) const MMAP: u32 = 9;
pub(super) const IOCTL: u32 = 16;
pub(crate) const READV: u32 = 19;
pub(crate) const WRITEV: u32 = 20;
const CONNECT: u32 = 42;
pub(super) const ACCEPT: u32 = 43;
const SENDTO: u32 = 44;
const RECVFROM: u32 = 45;
pub(crate) const SENDMSG: u32 = 46;
const RECVMSG: u32 = 47;
pub(super) const LISTEN: u32 = 50;
const SETSOCKOPT: u32 = 54;
const GETSOCKOPT: u32 = 55;
pub(crate) const FCNTL: u32 = 72;
/// Opens a FIFO: the descriptor is a handle on it (`O_PATH`), the first argument has the flags.
pub(super) const OPENAT: u32 = 257;
pub(super) const ACCEPT4: u32 = 288;
const PREADV: u32 = 295;
const PWRITEV: u32 = 296;
pub(super) const PREADV2: u32 = 327;
pub(super) const PWRITEV2: u32 = 328;
pub(crate) const PREAD64: u32 = 17;
pub(crate) const PWRITE64: u32 = 18;

/// Opens the other side of a pseudo-terminal by its master; its argument is open flags (tty_ioctl(4)).
pub(crate) const TIOCGPTPEER: u32 = 0x5441;
/// Asks how many bytes there are to read.
pub(crate) const FIONREAD: u32 = 0x541b;

const _: () = assert!(REMOTE_BYTES_MAX == CALL_BYTES_MAX as u64);

/// Most pieces of a scattered call (`UIO_MAXIOV`).
const PIECES_MAX: u64 = 1024;
/// An offset that means the description's own (preadv2(2)).
pub(crate) const OWN_OFFSET: u64 = u64::MAX;

/// A buffer of a guest: address and length (`struct iovec`).
type Piece = [u64; 2];

/// `struct msghdr`: name, its length, pieces, their count, control, its length, flags.
type Header = [u64; 7];

/// Reads what a call is about from the guest.
pub(crate) fn read(memory: &GuestMemory, asked: &RemoteCall) -> Result<CallArguments> {
    let [first, second, third, fourth, fifth] = asked.args;
    let rest = |pieces: Vec<Piece>| remaining(pieces, asked.done);
    match asked.nr {
        // A write is refused by the home, which can do without a wait only on a pipe.
        PREADV2 if fifth & u64::from(RWF_NOWAIT) != 0 => Err(Errno::OPNOTSUPP),
        number if is_transfer(number) => transfer(memory, asked),
        LSEEK => {
            let whence = u8::try_from(second & 0xffff_ffff).map_err(|_| Errno::INVAL)?;
            Ok(CallArguments::Seek { offset: first.cast_signed(), whence })
        }
        IOCTL => ioctl(memory, first, second),
        FSTAT => Ok(CallArguments::Status),
        POLL => {
            let events = u16::try_from(first & 0xffff).map_err(|_| Errno::INVAL)?;
            Ok(CallArguments::Poll { events })
        }
        SENDTO => {
            let data = gather(memory, asked, &rest(vec![[first, second]]))?;
            let address = address(memory, fourth, fifth)?;
            let (descriptors, control) = (Vec::new(), Vec::new());
            Ok(CallArguments::Send {
                data,
                address,
                flags: int(third),
                descriptors,
                control,
                named: None,
            })
        }
        SENDMSG => {
            let header: Header = memory.read_plain(first)?;
            let data = gather(memory, asked, &rest(pieces(memory, header[2], header[3])?))?;
            let address = address(memory, header[0], header[1])?;
            let (descriptors, mut control) = (Vec::new(), control_of(memory, &header)?);
            control.retain(|(level, ..)| *level != SOL_SOCKET);
            Ok(CallArguments::Send {
                data,
                address,
                flags: int(second),
                descriptors,
                control,
                named: None,
            })
        }
        RECVFROM => {
            let bytes = total(&buffers(memory, asked)?);
            Ok(CallArguments::Receive { bytes, flags: int(third) })
        }
        RECVMSG => {
            let bytes = total(&buffers(memory, asked)?);
            Ok(CallArguments::Receive { bytes, flags: int(second) })
        }
        ACCEPT => Ok(CallArguments::Accept { flags: 0 }),
        ACCEPT4 => Ok(CallArguments::Accept { flags: int(third) }),
        CONNECT => {
            Ok(CallArguments::Connect { address: address(memory, first, second)?, user: None })
        }
        PIDFD_OPEN => {
            Ok(CallArguments::Plain { number: PIDFD_OPEN, arguments: [0; 5], input: Vec::new() })
        }
        READLINK => {
            let arguments = [1, second.min(PATH_BYTES as u64), 0, 0, 0];
            Ok(CallArguments::Plain { number: READLINK, arguments, input: Vec::new() })
        }
        TEE => {
            let arguments = [1, second, 0, 0, 0];
            Ok(CallArguments::Plain { number: TEE, arguments, input: Vec::new() })
        }
        INOTIFY_ADD_WATCH => {
            let input = memory.read_string(first, PATH_BYTES)?;
            let arguments = [1, second, input.len() as u64, 0, 0];
            Ok(CallArguments::Plain { number: INOTIFY_ADD_WATCH, arguments, input })
        }
        number => plain(memory, number, asked.args),
    }
}

/// Whether a call is read(2), write(2) or one of their kin.
pub(crate) fn is_transfer(number: u32) -> bool {
    matches!(number, READ | READV | PREAD64 | PREADV | PREADV2)
        || matches!(number, WRITE | WRITEV | PWRITE64 | PWRITEV | PWRITEV2)
}

/// The next piece of such a call.
fn transfer(memory: &GuestMemory, asked: &RemoteCall) -> Result<CallArguments> {
    let (buffers, offset) = (buffers(memory, asked)?, asked.args[2]);
    let at = |number, bytes, input| {
        let arguments = [1, bytes, offset.wrapping_add(asked.done), 0, 0];
        CallArguments::Plain { number, arguments, input }
    };
    Ok(match (asked.nr, offset) {
        (READ | READV, _) | (PREADV2, OWN_OFFSET) => CallArguments::Read { bytes: total(&buffers) },
        (PREAD64 | PREADV | PREADV2, _) => {
            at(PREAD64, bytes_in(&buffers).min(REMOTE_BYTES_MAX), Vec::new())
        }
        (PWRITEV2, _) if asked.args[4] != 0 => CallArguments::WriteWith {
            data: gather(memory, asked, &buffers)?,
            offset: if offset == OWN_OFFSET { offset } else { offset.wrapping_add(asked.done) },
            flags: int(asked.args[4]).cast_unsigned(),
        },
        (WRITE | WRITEV, _) | (PWRITEV2, OWN_OFFSET) => {
            CallArguments::Write { data: gather(memory, asked, &buffers)? }
        }
        _ => {
            let input = gather(memory, asked, &buffers)?;
            at(PWRITE64, input.len() as u64, input)
        }
    })
}

/// What is left of its buffers, or of those of a call that receives.
fn buffers(memory: &GuestMemory, asked: &RemoteCall) -> Result<Vec<Piece>> {
    let [first, second, ..] = asked.args;
    let all = match asked.nr {
        READ | WRITE | PREAD64 | PWRITE64 | RECVFROM => vec![[first, second]],
        RECVMSG => {
            let header: Header = memory.read_plain(first)?;
            pieces(memory, header[2], header[3])?
        }
        _ => pieces(memory, first, second)?,
    };
    let rest = remaining(all, asked.done);
    Ok(match asked.marks >> USABLE_SHIFT {
        0 => rest,
        usable => beginning(rest, usable),
    })
}

/// Among the flags of preadv2(2) and pwritev2(2).
pub(crate) const RWF_NOWAIT: u32 = 8;

/// Bytes of `struct cmsghdr`.
const CONTROL_HEADER_BYTES: usize = 16;
const SOL_SOCKET: i32 = 1;
const SCM_RIGHTS: i32 = 1;
const SCM_CREDENTIALS: i32 = 2;

/// The descriptors that a message carries; they go with its first bytes.
pub(crate) fn descriptors(memory: &GuestMemory, asked: &RemoteCall) -> Result<Vec<i32>> {
    if asked.nr != SENDMSG || asked.done > 0 {
        return Ok(Vec::new());
    }
    let sent = descriptors_in(&control_of(memory, &memory.read_plain(asked.args[0])?)?);
    if sent.len() > DESCRIPTORS_MAX { Err(Errno::INVAL) } else { Ok(sent) }
}

/// The process, user and group that a message names as its sender (`struct ucred` of unix(7)).
pub(crate) fn credentials(memory: &GuestMemory, asked: &RemoteCall) -> Result<Option<[u32; 3]>> {
    if asked.nr != SENDMSG {
        return Ok(None);
    }
    let control = control_of(memory, &memory.read_plain(asked.args[0])?)?;
    let named =
        control.iter().rfind(|(level, kind, _)| (*level, *kind) == (SOL_SOCKET, SCM_CREDENTIALS));
    let words = named.map(|(.., payload)| match payload.as_chunks() {
        (&[pid, uid, gid], []) => Ok([pid, uid, gid].map(u32::from_ne_bytes)),
        _ => Err(Errno::INVAL),
    });
    words.transpose()
}

/// The control messages that the guest sends.
fn control_of(memory: &GuestMemory, header: &Header) -> Result<Vec<Control>> {
    if header[4] == 0 {
        return Ok(Vec::new());
    }
    let bytes = usize::try_from(header[5]).unwrap_or(usize::MAX);
    if bytes > CONTROL_BYTES_MAX {
        return Err(Errno::NOBUFS);
    }
    let mut control = vec![0; bytes];
    memory.read(header[4], &mut control)?;
    messages_in(&control)
}

/// cmsg(3); a length that cannot be is `EINVAL`.
fn messages_in(control: &[u8]) -> Result<Vec<Control>> {
    let word = |at: usize| {
        control.get(at..).and_then(<[u8]>::first_chunk).map_or(0, |w| i32::from_ne_bytes(*w))
    };
    let (mut messages, mut at) = (Vec::new(), 0);
    while at + CONTROL_HEADER_BYTES <= control.len() {
        let length = word(at).unsigned_abs() as usize;
        let whole = control.get(at..at.saturating_add(length)).ok_or(Errno::INVAL)?;
        let payload = whole.get(CONTROL_HEADER_BYTES..).ok_or(Errno::INVAL)?;
        messages.push((word(at + 8), word(at + 12), payload.to_vec()));
        at += length.next_multiple_of(8);
    }
    Ok(messages)
}

/// The numbers in `SCM_RIGHTS` messages.
fn descriptors_in(messages: &[Control]) -> Vec<i32> {
    let rights =
        messages.iter().filter(|(level, kind, _)| (*level, *kind) == (SOL_SOCKET, SCM_RIGHTS));
    let words = rights.flat_map(|(.., payload)| payload.as_chunks().0);
    words.map(|word| i32::from_ne_bytes(*word)).collect()
}

/// How many descriptors fit behind other control data where the guest receives a message.
pub(super) fn descriptors_room(
    memory: &GuestMemory,
    asked: &RemoteCall,
    extra: &CallExtra,
) -> Result<usize> {
    let CallExtra::Message { control, .. } = extra else { return Ok(0) };
    if asked.nr != RECVMSG {
        return Ok(0);
    }
    let header: Header = memory.read_plain(asked.args[0])?;
    let room = if header[4] == 0 { 0 } else { usize::try_from(header[5]).unwrap_or(usize::MAX) };
    Ok(room.saturating_sub(control.len().next_multiple_of(8) + CONTROL_HEADER_BYTES) / 4)
}

/// Adds the numbers of received descriptors to control data.
pub(super) fn add_descriptors(control: &mut Vec<u8>, numbers: &[i32]) {
    if numbers.is_empty() {
        return;
    }
    control.resize(control.len().next_multiple_of(8), 0);
    let length = CONTROL_HEADER_BYTES + 4 * numbers.len();
    control.extend((length as u64).to_ne_bytes());
    let words = [SOL_SOCKET, SCM_RIGHTS].into_iter().chain(numbers.iter().copied());
    control.extend(words.flat_map(i32::to_ne_bytes));
    // The kernel counts the room up to where another one could begin.
    control.resize(control.len().next_multiple_of(8), 0);
}

pub(super) fn int(argument: u64) -> i32 {
    let [a, b, c, d, ..] = argument.to_le_bytes();
    i32::from_le_bytes([a, b, c, d])
}

fn ioctl(memory: &GuestMemory, request: u64, at: u64) -> Result<CallArguments> {
    let request = u32::try_from(request & 0xffff_ffff).map_err(|_| Errno::NOTTY)?;
    if request == TIOCGPTPEER {
        let argument = Vec::new();
        return Ok(CallArguments::Ioctl { request, value: at, argument, answer_bytes: 0 });
    }
    let bytes = terminal_calls::structure_bytes(request).ok_or(Errno::NOTTY)?;
    let mut argument = vec![0; bytes];
    memory.read(at, &mut argument)?;
    let answer_bytes = if terminal_calls::only_reads(request) { 0 } else { bytes };
    let answer_bytes = u32::try_from(answer_bytes).map_err(|_| Errno::INVAL)?;
    Ok(CallArguments::Ioctl { request, value: at, argument, answer_bytes })
}

fn plain(memory: &GuestMemory, number: u32, arguments: [u64; 5]) -> Result<CallArguments> {
    Ok(CallArguments::Plain { number, arguments, input: input_of(memory, number, arguments)? })
}

/// Reads the structures that a [plain call](plain_calls) takes.
pub(crate) fn input_of(memory: &GuestMemory, number: u32, arguments: [u64; 5]) -> Result<Vec<u8>> {
    // Who asks whether a socket has an option expects what getsockopt(2) lists.
    let is_option = matches!(number, SETSOCKOPT | GETSOCKOPT);
    let unknown = if is_option { Errno::NOPROTOOPT } else { Errno::NOSYS };
    let roles = plain_calls::roles(number, &arguments).ok_or(unknown)?;
    let mut input = Vec::new();
    for (at, role) in roles.iter().enumerate().filter(|(at, _)| arguments[*at] != 0) {
        let bytes = match role {
            Role::In(Size::Name) => {
                let bytes = plain_calls::bytes_of(Size::Name, &arguments);
                input.extend(attribute(memory, arguments[at], bytes)?);
                continue;
            }
            Role::In(size) => plain_calls::bytes_of(*size, &arguments),
            Role::Length => 4,
            Role::Value | Role::Out(_) => continue,
        };
        let start = input.len();
        input.resize(start + bytes, 0);
        memory.read(arguments[at], &mut input[start..])?;
    }
    Ok(input)
}

/// Reads the name of an extended attribute, in so many bytes. Only users' and lists of access are known from afar: the others mean something else
/// for the home's daemon.
fn attribute(memory: &GuestMemory, at: u64, bytes: usize) -> Result<Vec<u8>> {
    let too_long = |errno| if errno == Errno::NAMETOOLONG { Errno::RANGE } else { errno };
    let mut name = memory.read_string(at, bytes).map_err(too_long)?;
    let is_known = name.starts_with(b"user.") || is_acl(&name);
    name.resize(bytes, 0);
    is_known.then_some(name).ok_or(Errno::OPNOTSUPP)
}

/// Reads the name of a caller's own socket of unix(7), as [`CONNECT_NAMED`](dunix_guest_abi::doorbell::CONNECT_NAMED) has it.
pub(crate) fn own_name(memory: &GuestMemory, at: u64) -> Result<Vec<u8>> {
    if at == 0 {
        return Ok(Vec::new());
    }
    let mut count = [0];
    memory.read(at, &mut count)?;
    let mut name = address(memory, at.wrapping_add(1), count[0].into())?;
    if let Some(end @ 1..) = name.iter().position(|byte| *byte == 0) {
        // A path ends there.
        name.truncate(end);
    }
    Ok(name)
}

pub(crate) fn address(memory: &GuestMemory, at: u64, bytes: u64) -> Result<Vec<u8>> {
    let bytes = usize::try_from(bytes & 0xffff_ffff).unwrap_or(usize::MAX);
    if at == 0 || bytes == 0 {
        return Ok(Vec::new());
    }
    if bytes > ADDRESS_BYTES_MAX {
        return Err(Errno::INVAL);
    }
    let mut address = vec![0; bytes];
    memory.read(at, &mut address)?;
    Ok(address)
}

fn pieces(memory: &GuestMemory, list: u64, count: u64) -> Result<Vec<Piece>> {
    if count > PIECES_MAX {
        return Err(Errno::INVAL);
    }
    (0..count).map(|i| memory.read_plain(list.wrapping_add(i * 16))).collect()
}

/// `MSG_CTRUNC`: control data did not fit.
pub(super) const CONTROL_TRUNCATED: i32 = 0x8;

/// What is left of pieces after their first `done` bytes.
fn remaining(pieces: Vec<Piece>, mut done: u64) -> Vec<Piece> {
    let rest = |[address, bytes]: Piece| {
        let skipped = done.min(bytes);
        done -= skipped;
        [address.wrapping_add(skipped), bytes - skipped]
    };
    pieces.into_iter().map(rest).filter(|piece| piece[1] > 0).collect()
}

/// The first `room` bytes of pieces.
fn beginning(pieces: Vec<Piece>, mut room: u64) -> Vec<Piece> {
    let part = |[address, bytes]: Piece| {
        let taken = room.min(bytes);
        room -= taken;
        (taken > 0).then_some([address, taken])
    };
    pieces.into_iter().map_while(part).collect()
}

fn bytes_in(pieces: &[Piece]) -> u64 {
    pieces.iter().map(|piece| piece[1]).fold(0, u64::saturating_add)
}

/// How much a read has room for. Of what is no socket its home gives less.
fn total(pieces: &[Piece]) -> u32 {
    u32::try_from(bytes_in(pieces).min(DATAGRAM_BYTES_MAX as u64)).unwrap_or(0)
}

/// Takes the bytes of a write, at most [`CALL_BYTES_MAX`]: a longer write comes short, unless it is a datagram.
fn gather(memory: &GuestMemory, asked: &RemoteCall, pieces: &[Piece]) -> Result<Vec<u8>> {
    let most = match asked.marks & AS_ONE {
        0 => CALL_BYTES_MAX,
        _ if bytes_in(pieces) > DATAGRAM_BYTES_MAX as u64 => return Err(Errno::MSGSIZE),
        _ => DATAGRAM_BYTES_MAX,
    };
    let mut data = Vec::new();
    for &[address, bytes] in pieces {
        let room = (most - data.len()) as u64;
        let start = data.len();
        data.resize(start + usize::try_from(bytes.min(room)).unwrap_or(0), 0);
        memory.read(address, &mut data[start..])?;
    }
    Ok(data)
}

/// Fills the buffers of a call, if it reads or receives. It may be done again.
pub(super) fn scatter(memory: &GuestMemory, asked: &RemoteCall, mut data: &[u8]) -> Result<()> {
    let reads = matches!(asked.nr, READ | READV | PREAD64 | PREADV | PREADV2 | RECVFROM | RECVMSG);
    if !reads || data.is_empty() {
        return Ok(());
    }
    for [address, bytes] in buffers(memory, asked)? {
        let count = usize::try_from(bytes).unwrap_or(usize::MAX).min(data.len());
        let (now, later) = data.split_at(count);
        memory.write(address, now)?;
        data = later;
    }
    Ok(())
}

/// Gives the guest what a call that succeeded brought, but for what is [scattered](scatter).
pub(super) fn write(
    memory: &GuestMemory,
    asked: &RemoteCall,
    data: &[u8],
    extra: &CallExtra,
) -> Result<()> {
    let [first, second, _, fourth, fifth] = asked.args;
    match asked.nr & !ON_THREAD {
        number if is_transfer(number) => Ok(()),
        FSTAT | READLINK | TEE => memory.write(first, data),
        IOCTL if !data.is_empty() => memory.write(second, data),
        RECVFROM => {
            let CallExtra::Message { address, .. } = extra else { return Ok(()) };
            give_counted(memory, fourth, fifth, address)
        }
        RECVMSG => give_message(memory, first, memory.read_plain(first)?, extra),
        ACCEPT | ACCEPT4 => {
            let CallExtra::Accepted { address, .. } = extra else { return Ok(()) };
            give_counted(memory, first, second, address)
        }
        LSEEK | IOCTL | POLL | SENDTO | SENDMSG | CONNECT | PIDFD_OPEN => Ok(()),
        number => give_plain(memory, number, asked.args, data),
    }
}

/// Writes an address and its `socklen_t`, as accept(2) and recvfrom(2) do.
fn give_counted(memory: &GuestMemory, at: u64, length_at: u64, address: &[u8]) -> Result<()> {
    if at == 0 || length_at == 0 {
        return Ok(());
    }
    let room: u32 = memory.read_plain(length_at)?;
    let fitting = address.len().min(room as usize);
    memory.write(at, &address[..fitting])?;
    let length = u32::try_from(address.len()).map_err(|_| Errno::IO)?;
    memory.write(length_at, &length.to_ne_bytes())
}

fn give_message(memory: &GuestMemory, at: u64, header: Header, extra: &CallExtra) -> Result<()> {
    /// Bytes into `struct msghdr`.
    const NAME_LENGTH_AT: u64 = 8;
    const CONTROL_LENGTH_AT: u64 = 40;
    const FLAGS_AT: u64 = 48;
    let CallExtra::Message { address, control, flags, .. } = extra else { return Ok(()) };
    let mut flags = *flags;
    if header[0] != 0 {
        let room = usize::try_from(header[1] & 0xffff_ffff).unwrap_or(0);
        memory.write(header[0], &address[..address.len().min(room)])?;
        let length = u32::try_from(address.len()).map_err(|_| Errno::IO)?;
        memory.write(at.wrapping_add(NAME_LENGTH_AT), &length.to_ne_bytes())?;
    }
    let room = if header[4] == 0 { 0 } else { usize::try_from(header[5]).unwrap_or(usize::MAX) };
    let (control, is_whole) = fitting_control(control, room.min(CONTROL_BYTES_MAX));
    if !is_whole {
        flags |= CONTROL_TRUNCATED;
    }
    memory.write(header[4], &control)?;
    memory.write(at.wrapping_add(CONTROL_LENGTH_AT), &(control.len() as u64).to_ne_bytes())?;
    memory.write(at.wrapping_add(FLAGS_AT), &flags.to_ne_bytes())
}

/// What of control data has room, as the kernel cuts it (cmsg(3)): the last message may be a part of one, never less than a
/// header. Tells whether that is all.
fn fitting_control(control: &[u8], room: usize) -> (Vec<u8>, bool) {
    const HEADER_BYTES: usize = 16;
    let mut fitting = Vec::new();
    while let Some(length) = control.get(fitting.len()..).and_then(<[u8]>::first_chunk) {
        let length = usize::try_from(u64::from_ne_bytes(*length)).unwrap_or(usize::MAX);
        let (at, left) = (fitting.len(), room - fitting.len());
        if left < HEADER_BYTES {
            return (fitting, false);
        }
        // Up to the next one, or the end.
        let space = length
            .max(HEADER_BYTES)
            .checked_next_multiple_of(8)
            .unwrap_or(usize::MAX)
            .min(control.len() - at);
        fitting.extend_from_slice(&control[at..at + space.min(left)]);
        if left < length {
            fitting[at..at + 8].copy_from_slice(&(left as u64).to_ne_bytes());
            return (fitting, false);
        }
    }
    (fitting, true)
}

fn give_plain(
    memory: &GuestMemory,
    number: u32,
    arguments: [u64; 5],
    mut data: &[u8],
) -> Result<()> {
    let roles = plain_calls::roles(number, &arguments).ok_or(Errno::NOSYS)?;
    for (at, role) in roles.iter().enumerate().filter(|(at, _)| arguments[*at] != 0) {
        let bytes = match role {
            Role::Out(Size::Length) => {
                let length: u32 = memory.read_plain(arguments[at + 1])?;
                plain_calls::room_of(length) as usize
            }
            // As many as came.
            Role::Out(Size::Argument(_)) => data.len(),
            Role::Out(Size::Bytes(bytes)) => *bytes,
            Role::Length => 4,
            Role::Value | Role::In(_) | Role::Out(Size::Name) => continue,
        };
        let (now, later) = data.split_at_checked(bytes).ok_or(Errno::IO)?;
        memory.write(arguments[at], now)?;
        data = later;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunix_wire::MESSAGE_BYTES_MAX;
    use proptest::prelude::*;

    /// Two messages of 4 bytes each, which take 24 with their headers.
    #[test]
    fn control_data_is_cut_as_the_kernel_does() {
        let message = |kind: u32, value: u32| {
            let words = [20, 0, 41, kind, value, 0];
            words.iter().flat_map(|word: &u32| word.to_ne_bytes()).collect::<Vec<u8>>()
        };
        let both = [message(52, 7), message(67, 9)].concat();
        assert_eq!(fitting_control(&both, 1024), (both.clone(), true));
        assert_eq!(fitting_control(&both, 48), (both.clone(), true));
        for room in 24..40 {
            assert_eq!(fitting_control(&both, room), (both[..24].to_vec(), false));
        }
        let (cut, is_whole) = fitting_control(&both, 42);
        assert_eq!((cut.len(), cut[24], is_whole), (42, 18, false));
        assert_eq!(fitting_control(&both, 15), (Vec::new(), false));
        assert_eq!(fitting_control(&[], 0), (Vec::new(), true));
    }

    /// Words of a guest's memory.
    const WORDS: usize = 64;

    /// What a guest may pass: a number, or (`true`) the address of one of its words.
    fn word() -> impl Strategy<Value = (bool, u64)> {
        (any::<bool>(), prop_oneof![3 => 0..1024_u64, 1 => any::<u64>()])
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(4000) })]

        /// Whatever a guest says, and has in its memory, is refused or fits into a message.
        #[test]
        fn any_call_is_bounded(
            nr in 0..335_u32,
            args in proptest::array::uniform5(word()),
            done in 0..20_u64,
            words in proptest::collection::vec(word(), WORDS),
        ) {
            let mut own = [0; WORDS];
            let start = own.as_ptr() as u64;
            let told = |(is_address, number): (bool, u64)| {
                if is_address { start + number % (WORDS as u64 * 8) } else { number }
            };
            own.iter_mut().zip(words).for_each(|(to, word)| *to = told(word));
            let memory = GuestMemory::of(std::process::id());
            let asked = RemoteCall { ticket: 0, nr, fd: 0, args: args.map(told), marks: 0, done };
            if let Ok(arguments) = read(&memory, &asked) {
                prop_assert!(dunix_wire::encode(&arguments).len() < MESSAGE_BYTES_MAX);
            }
            let numbers = descriptors(&memory, &asked).unwrap_or_default();
            prop_assert!(numbers.len() <= CONTROL_BYTES_MAX / 4);
            std::hint::black_box(own);
        }
    }

    #[test]
    fn descriptors_are_found_behind_other_control_data() {
        let descriptors_in = |control: &[u8]| messages_in(control).map(|all| descriptors_in(&all));
        let mut control = vec![0; 28];
        control[0] = 28;
        control[8..16].copy_from_slice(&[1, 0, 0, 0, 2, 0, 0, 0]);
        assert_eq!(descriptors_in(&control), Ok(Vec::new()));
        add_descriptors(&mut control, &[5, 7]);
        assert_eq!((control.len(), descriptors_in(&control)), (32 + 24, Ok(vec![5, 7])));
        let mut one = Vec::new();
        add_descriptors(&mut one, &[3]);
        assert_eq!((one.len(), descriptors_in(&one)), (24, Ok(vec![3])));
        control[32] = 99;
        assert_eq!(descriptors_in(&control), Err(Errno::INVAL));
    }

    #[test]
    fn what_is_done_is_skipped() {
        let pieces = vec![[100, 4], [200, 0], [300, 6]];
        assert_eq!(remaining(pieces.clone(), 0), [[100, 4], [300, 6]]);
        assert_eq!(remaining(pieces.clone(), 3), [[103, 1], [300, 6]]);
        assert_eq!(remaining(pieces.clone(), 7), [[303, 3]]);
        assert_eq!(remaining(pieces, 99), Vec::<Piece>::new());
    }
}
