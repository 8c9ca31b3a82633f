//! Files that are made without a name (`O_TMPFILE` of open(2)). The kernel cannot ask every file system for one, the fabric's among them: these
//! know what is meant by a certain kind of name. On others a name is taken away at once.

use crate::arch::frame::Context;
use crate::arch::gadget::NOT_BEGUN;
use crate::calls::io::descriptor;
use crate::calls::mm::shared_memory;
use crate::calls::{Answer, blocking_here};
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::park;
use crate::process::Process;
use dunix_guest_abi::tree;
use dunix_shim_core::fcntl::{O_CREAT, O_DIRECTORY, O_EXCL, O_PATH};
use dunix_shim_core::stat::S_IFREG;
use dunix_shim_core::{Errno, nr};

/// The flag proper: `O_TMPFILE` has `O_DIRECTORY` as well.
const TMPFILE: u64 = 0o20_000_000;
const DIGITS: usize = 16;
const NAME_BYTES: usize = tree::NAMELESS.len() + DIGITS + 1;

/// Whether an open ended because the kernel cannot ask the file system for a file without a name.
pub(crate) fn is_refused(number: u64, args: [u64; 6], result: i64) -> bool {
    result == Errno::EOPNOTSUPP.as_result()
        && flags_of(number, args).is_some_and(|flags| flags & TMPFILE != 0)
}

fn flags_of(number: u64, args: [u64; 6]) -> Option<u64> {
    match number {
        nr::OPEN => Some(args[1]),
        nr::OPENAT => Some(args[2]),
        _ => None,
    }
}

/// Opens such a file.
#[inline(never)] // Its name would be on the stack of every open.
pub(crate) fn open(process: &Process, number: u64, args: [u64; 6]) -> Result<u64, Errno> {
    let (folder, path, flags, mode) = match number {
        nr::OPEN => (host::AT_FDCWD, args[0], args[1], args[2]),
        _ => (args[0], args[1], args[2], args[3]),
    };
    let as_handle = O_PATH | O_DIRECTORY | host::O_CLOEXEC;
    // SAFETY: looks the guest's own path up.
    let folder = unsafe { host::call(nr::OPENAT, [folder, path, as_handle, 0, 0, 0]) }?;
    let folder = descriptor::make_way(process, folder)?;
    let made = make(folder, flags & !(TMPFILE | O_DIRECTORY) | O_CREAT | O_EXCL, mode);
    // SAFETY: a descriptor of the shim's own.
    let _ = unsafe { host::call(nr::CLOSE, [folder, 0, 0, 0, 0, 0]) };
    made
}

fn make(folder: u64, flags: u64, mode: u64) -> Result<u64, Errno> {
    let name = new_name()?;
    let at = GuestAddr(name.as_ptr() as u64);
    // SAFETY: makes a file of the guest's.
    let made = unsafe { host::call(nr::OPENAT, [folder, at.0, flags, mode, 0, 0]) }?;
    // SAFETY: takes its name away, if it has one.
    let _ = unsafe { host::call(nr::UNLINKAT, [folder, at.0, 0, 0, 0, 0]) };
    Ok(made)
}

/// linkat(2): the host's, but for files that were made so: kernels link nothing that has no name.
pub(crate) fn link(context: &Context, args: [u64; 6]) -> Answer {
    let parks = park::count();
    // SAFETY: the guest's own call.
    let answer = unsafe { blocking_here(context, nr::LINKAT, args) };
    if !shared_memory::is_missing(&answer) {
        return answer;
    }
    if park::count() != parks {
        // The file may have stayed behind.
        return Answer::Return(NOT_BEGUN);
    }
    named(args).map_or(answer, |result| result.map(|_| 0).into())
}

/// Gives a file its first name; `None`: it is none of those.
fn named(args: [u64; 6]) -> Option<Result<u64, Errno>> {
    let mut buffer = [0u8; 32];
    let fd = match guest::read_str(GuestAddr(args[1]), &mut buffer).ok()? {
        b"" if args[4] & host::AT_EMPTY_PATH != 0 => args[0],
        path => u64::from(super::path::own_descriptor(path)?),
    };
    let ask = [fd, tree::NAMED.as_ptr() as u64, 0, 0, 0, 0];
    // SAFETY: reads the name. Only the fabric's file systems know it.
    unsafe { host::call(nr::FGETXATTR, ask) }.ok()?;
    let mode = u64::from(S_IFREG) | u64::from(tree::NAMED_MODE);
    // SAFETY: reads the guest's path.
    Some(unsafe { host::call(nr::MKNODAT, [args[2], args[3], mode, 0, 0, 0]) })
}

/// A name that no other file has, zero-terminated.
fn new_name() -> Result<[u8; NAME_BYTES], Errno> {
    let mut digits = [0u8; DIGITS];
    let room = [digits.as_mut_ptr() as u64, DIGITS as u64, 0, 0, 0, 0];
    // SAFETY: fills the digits.
    unsafe { host::call(nr::GETRANDOM, room) }?;
    let mut name = [0u8; NAME_BYTES];
    let (start, rest) = name.split_at_mut(tree::NAMELESS.len());
    start.copy_from_slice(tree::NAMELESS);
    for (to, digit) in rest.iter_mut().zip(digits) {
        *to = b'a' + digit % 16;
    }
    Ok(name)
}
