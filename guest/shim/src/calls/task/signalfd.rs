//! signalfd(2): signals that the daemon sent for somebody show as that somebody's.

use super::by_pid::from_host;
use crate::calls::io::records::Buffers;
use crate::calls::time::overrun;
use crate::host;
use crate::signal::SI_MESGQ;
use crate::signal::mask;
use crate::thread::Thread;
use dunix_shim_core::Errno;
use dunix_shim_core::signal::SIGCHLD;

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
    thread.process().record_fds.insert(host::int_arg(fd));
    Ok(fd)
}

/// Restores the records in so many bytes that a call has read.
pub(crate) fn rewrite(thread: &Thread, buffers: &Buffers, bytes: u64) -> Result<(), Errno> {
    for at in (0..bytes / INFO_BYTES).map(|index| index * INFO_BYTES) {
        let words = buffers.read::<WORDS>(at)?;
        if words[CODE].cast_signed() == overrun::SI_TIMER {
            overrun::note(thread, words[TIMER], words[OVERRUN]);
        }
        buffers.write(at, restored(words))?;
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
