//! signalfd(2): signals that the daemon sent for somebody show as that somebody's.

use super::by_pid::from_host;
use crate::arch::frame::Context;
use crate::calls::io::descriptor;
use crate::calls::time::overrun;
use crate::calls::{Answer, blocking};
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::signal::SI_MESGQ;
use crate::signal::mask;
use crate::thread::Thread;
use dunix_guest_abi::doorbell::SignalFdList;
use dunix_shim_core::io::PARTS_MAX;
use dunix_shim_core::signal::SIGCHLD;
use dunix_shim_core::{Errno, nr};

/// Bytes of `struct signalfd_siginfo`.
const INFO_BYTES: u64 = 128;
/// Words of the part of it that is looked at.
const WORDS: usize = 14;
/// Words: `ssi_signo`, `ssi_code`, `ssi_pid`, `ssi_fd`, `ssi_tid`, `ssi_band`, `ssi_overrun`, `ssi_status`, `ssi_int`, `ssi_ptr` (two).
const SIGNAL: usize = 0;
const CODE: usize = 2;
const SENDER: usize = 3;
const DESCRIPTOR: usize = 5;
const TIMER: usize = 6;
const BAND: usize = 7;
const OVERRUN: usize = 8;
const STATUS: usize = 10;
const VALUE: usize = 11;
const POINTER: usize = 12;

/// Makes a signalfd, or changes one.
pub(crate) fn open(thread: &Thread, number: u64, args: [u64; 6]) -> Result<u64, Errno> {
    let fd = mask::signalfd(number, args)?;
    thread.process().signalfds.insert(host::int_arg(fd));
    Ok(fd)
}

/// Notes those that a new image has. The list is the word of the former one, which may have had fewer rights.
pub(crate) fn inherit(thread: &Thread, list: SignalFdList) {
    list.into_iter().filter(|entry| *entry != 0).for_each(|entry| note(thread, !entry));
}

/// Notes a descriptor from elsewhere, if it is one.
pub(crate) fn note(thread: &Thread, fd: i32) {
    const LINK: &[u8] = b"anon_inode:[signalfd]";
    let mut target = [0u8; 32];
    if descriptor::link_of(host::fd_arg(fd), &mut target).is_some_and(|link| link == LINK) {
        thread.process().signalfds.insert(fd);
    } else {
        thread.process().signalfds.remove(fd);
    }
}

/// read(2), readv(2) or preadv2(2) of one.
pub(crate) fn read(context: &Context, number: u64, args: [u64; 6]) -> Answer {
    // SAFETY: the guest's own call.
    let answer = unsafe { blocking(context, number, args) };
    if let Answer::Return(bytes) = answer
        && let Ok(bytes) = u64::try_from(bytes)
    {
        for at in (0..bytes / INFO_BYTES).map(|index| index * INFO_BYTES) {
            if let Err(error) = rewrite(number, args, at) {
                return Answer::from(Err(error));
            }
        }
    }
    answer
}

/// Restores the record that a call has put behind `at` bytes.
fn rewrite(number: u64, args: [u64; 6], at: u64) -> Result<(), Errno> {
    let mut bytes = [[0u8; 4]; WORDS];
    copy(number, args, at, bytes.as_flattened_mut(), guest::read_bytes)?;
    let words = bytes.map(u32::from_ne_bytes);
    if words[CODE].cast_signed() == overrun::SI_TIMER {
        overrun::note(words[TIMER], words[OVERRUN]);
    }
    bytes = restored(words).map(u32::to_ne_bytes);
    copy(number, args, at, bytes.as_flattened_mut(), |to, from| guest::write_bytes(to, from))
}

/// Copies between `bytes` and what follows the first `skip` bytes of a call's buffers.
fn copy(
    number: u64,
    args: [u64; 6],
    mut skip: u64,
    bytes: &mut [u8],
    piece: impl Fn(GuestAddr, &mut [u8]) -> Result<(), Errno>,
) -> Result<(), Errno> {
    if number == nr::READ {
        return piece(GuestAddr(args[1]).plus(skip), bytes);
    }
    let mut done = 0;
    for index in 0..args[2].min(PARTS_MAX) {
        let [start, room] = guest::read::<[u64; 2]>(GuestAddr(args[1]).plus(index * 16))?;
        let count = host::to_usize(room.saturating_sub(skip)).min(bytes.len() - done);
        if count > 0 {
            piece(GuestAddr(start).plus(skip), &mut bytes[done..done + count])?;
        }
        skip = skip.saturating_sub(room);
        done += count;
        if done == bytes.len() {
            break;
        }
    }
    Ok(())
}

/// Gives one record its real code, or the notice of a message queue its sender. The host filled it as for a queued signal: the child's status,
/// or a descriptor, is in the value.
fn restored(mut words: [u32; WORDS]) -> [u32; WORDS] {
    if words[CODE].cast_signed() == SI_MESGQ {
        words[SENDER] = from_host(words[SENDER]);
        return words;
    }
    if let Some(own) =
        crate::signal::writer_of(words[SIGNAL], words[CODE].cast_signed(), words[SENDER])
    {
        words[SENDER] = own;
        return words;
    }
    let Some(real) = dunix_guest_abi::signal::decode(words[CODE].cast_signed()) else {
        return words;
    };
    words[CODE] = real.cast_unsigned();
    if words[SIGNAL] == SIGCHLD && real != dunix_guest_abi::signal::SI_SIGIO {
        words[STATUS] = words[VALUE];
    } else if dunix_guest_abi::signal::names_descriptor(real) {
        (words[DESCRIPTOR], words[BAND], words[SENDER]) = (words[VALUE], words[SENDER], 0);
    }
    words[VALUE] = 0;
    words[POINTER] = 0;
    words[POINTER + 1] = 0;
    words
}
