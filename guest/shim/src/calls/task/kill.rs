//! kill(2) and its kin. A signal to oneself is queued here, and so are most to another thread of one's process; others are the daemon's to find.

use crate::arch::frame::SigInfo as KernelInfo;
use crate::calls::Answer;
use crate::calls::mm::memory;
use crate::doorbell::ring;
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::siblings;
use crate::signal::{deliver, from_own};
use crate::thread::Thread;
use dunix_guest_abi::doorbell::{OP_KILL, OP_TGKILL, SigInfo};
use dunix_guest_abi::signal::{SI_TKILL, SI_USER};
use dunix_shim_core::signal::{self, DUMPING, SIGNAL_MAX, SYNCHRONOUS, VEILED};
use dunix_shim_core::{Errno, nr};

/// Handles a call that sends a signal.
pub(crate) fn try_handle(thread: &Thread, number: u64, args: [u64; 6]) -> Option<Answer> {
    let result = match number {
        nr::KILL => kill(thread, host::int_arg(args[0]), args[1]),
        nr::TGKILL | nr::RT_TGSIGQUEUEINFO if host::int_arg(args[0]) == 0 => Err(Errno::EINVAL),
        nr::TGKILL => tgkill(thread, args[0], args[1], args[2]),
        nr::TKILL => tgkill(thread, 0, args[0], args[1]),
        nr::RT_SIGQUEUEINFO => queue(thread, args[0], args[1], GuestAddr(args[2])),
        nr::RT_TGSIGQUEUEINFO => tgqueue(thread, [args[0], args[1]], args[2], GuestAddr(args[3])),
        _ => return None,
    };
    Some(result.into())
}

/// Reads a signal's number.
pub(super) fn check_signal(signal: u64) -> Result<u32, Errno> {
    let signal = host::uint_arg(signal);
    if signal <= SIGNAL_MAX { Ok(signal) } else { Err(Errno::EINVAL) }
}

fn kill(thread: &Thread, pid: i32, signal: u64) -> Result<u64, Errno> {
    let signal = check_signal(signal)?;
    if pid > 0 && pid.unsigned_abs() == thread.process().pid() {
        return kill_own(thread, signal);
    }
    ring(OP_KILL, [host::fd_arg(pid), u64::from(signal), 0, 0])
}

/// Sends a signal to the own process.
pub(super) fn kill_own(thread: &Thread, signal: u32) -> Result<u64, Errno> {
    prepare_for(thread, signal);
    deliver::send_process(&from_own(thread, signal, SI_USER))
}

/// A signal to oneself that has no handler, as that of abort(3), does not enter the shim again.
fn prepare_for(thread: &Thread, signal: u32) {
    if DUMPING.has(signal) && thread.process().action(signal).handler == host::SIG_DFL {
        memory::complete_core(signal);
    }
}

/// Sends a signal to a process by its number.
pub(super) fn kill_other(pid: u32, signal: u32, info: Option<&SigInfo>) -> Result<u64, Errno> {
    let info = info.map_or(0, |info| core::ptr::from_ref(info) as u64);
    ring(OP_KILL, [u64::from(pid), u64::from(signal), info, 0])
}

fn tgkill(thread: &Thread, tgid: u64, tid: u64, signal: u64) -> Result<u64, Errno> {
    let signal = check_signal(signal)?;
    let (group, id) = (host::uint_arg(tgid), host::uint_arg(tid));
    if id.cast_signed() <= 0 || group.cast_signed() < 0 {
        return Err(Errno::EINVAL);
    }
    let is_own = group == 0 || group == thread.process().pid();
    if is_own && id == thread.tid.get() {
        prepare_for(thread, signal);
        return deliver::send_thread(&from_own(thread, signal, SI_TKILL));
    }
    if is_own
        && is_only_for_handler(thread, signal)
        && let Some(sibling) = siblings::at_host(thread, id)
        && deliver::send_to(sibling.into(), &from_own(thread, signal, SI_TKILL)).is_ok()
    {
        return Ok(0);
    }
    ring(OP_TGKILL, [u64::from(group), u64::from(id), u64::from(signal), 0])
}

/// Whether a signal changes nothing that the daemon keeps, and waits for a thread that is parked.
fn is_only_for_handler(thread: &Thread, number: u32) -> bool {
    thread.process().handled().without(SYNCHRONOUS.union(VEILED)).has(number)
        && matches!(signal::default_action(number), signal::Default::Ignore | signal::Default::Kill)
}

/// What a signal carries, which must be this one.
pub(super) fn carried_with(signal: u32, at: GuestAddr) -> Result<SigInfo, Errno> {
    let info: KernelInfo = guest::read(at)?;
    if info.signal.unsigned_abs() != signal {
        return Err(Errno::EINVAL);
    }
    carried(&info)
}

fn carried(info: &KernelInfo) -> Result<SigInfo, Errno> {
    if info.code >= 0 || info.code == SI_TKILL {
        return Err(Errno::EPERM);
    }
    Ok(SigInfo {
        code: info.code,
        pid: host::uint_arg(info.fields[0]),
        uid: host::uint_arg(info.fields[0] >> 32),
        reserved: 0,
        value: info.fields[1],
    })
}

/// What a thread sends itself may have any code: handlers of crashes raise again what they have caught (rt_sigqueueinfo(2)).
fn made_up(signal: u32, info: &KernelInfo) -> KernelInfo {
    KernelInfo { signal: signal.cast_signed(), is_made_up: u32::from(info.code > 0), ..*info }
}

fn queue(thread: &Thread, pid: u64, signal: u64, info: GuestAddr) -> Result<u64, Errno> {
    let (pid, signal, info) = (host::uint_arg(pid), check_signal(signal)?, guest::read(info)?);
    if pid == thread.tid.get() {
        return deliver::send_process(&made_up(signal, &info));
    }
    let info = carried(&info)?;
    if pid.cast_signed() <= 0 {
        // Unlike kill(2) it knows no groups.
        return Err(Errno::ESRCH);
    }
    kill_other(pid, signal, Some(&info))
}

fn tgqueue(thread: &Thread, ids: [u64; 2], signal: u64, info: GuestAddr) -> Result<u64, Errno> {
    let (ids, signal, info) = (ids.map(host::uint_arg), check_signal(signal)?, guest::read(info)?);
    if ids == [thread.process().pid(), thread.tid.get()] {
        return deliver::send_thread(&made_up(signal, &info));
    }
    let ([tgid, tid], info) = (ids.map(u64::from), carried(&info)?);
    ring(OP_TGKILL, [tgid, tid, u64::from(signal), &raw const info as u64])
}
