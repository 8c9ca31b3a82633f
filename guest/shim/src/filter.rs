//! Installing the filter, and handing its listener to the daemon.

use crate::process::{Process, has_daemon};
use crate::{host, rewrite};
use core::sync::atomic::{AtomicBool, Ordering};
use dunix_guest_abi::doorbell::BOOT_FD;
use dunix_shim_core::bpf::{
    Bell, GUEST_PROBE, Instruction, MARK, Program, STRICT, WIDE, WIDE_PROBE,
};
use dunix_shim_core::socket::{SO_TYPE, SOCK_SEQPACKET, SOL_SOCKET};
use dunix_shim_core::table;
use dunix_shim_core::{Errno, nr};

const SET_MODE_FILTER: u64 = 1;
const FLAG_TSYNC: u64 = 1;
const FLAG_NEW_LISTENER: u64 = 1 << 3;
const FLAG_WAIT_KILLABLE_RECV: u64 = 1 << 5;
const PR_SET_NO_NEW_PRIVS: u64 = 38;
const PR_GET_NO_NEW_PRIVS: u64 = 39;

/// `struct sock_fprog`.
#[repr(C)]
struct Prog {
    len: u16,
    filter: *const Instruction,
}

/// Installs the filter; with a daemon returns the listener's descriptor.
///
/// # Errors
/// What seccomp(2) reports.
pub(crate) fn install(bell: Bell) -> Result<i32, Errno> {
    let program = Program::filter(bell);
    let flags = if bell == Bell::Solo { 0 } else { FLAG_NEW_LISTENER | FLAG_WAIT_KILLABLE_RECV };
    install_code(program.instructions(), flags)
}

/// Whether calls of [`dunix_shim_core::table::WIDE`] may be trapped.
static IS_WIDE: AtomicBool = AtomicBool::new(false);

/// Installs the second filter for all threads, unless the caller has it. Only for the caller if any is in strict mode.
///
/// # Errors
/// What seccomp(2) reports.
pub(crate) fn widen(process: &Process) -> Result<(), Errno> {
    // First: other threads trap at once, and without the note their SIGSYS would be taken for the guest's.
    note_wide();
    if has_wide() {
        return Ok(());
    }
    // A child that shares its parent's memory could be killed alone, with the lock.
    if !process.others.are_any() {
        return install_wide();
    }
    // Of two threads only one installs it: a move takes a further filter for the guest's.
    rewrite::LOCK.acquire();
    let installed = if has_wide() { Ok(()) } else { install_wide() };
    rewrite::LOCK.release();
    installed
}

/// The same before the caller changes its user, while that needs no `no_new_privs`: under that, sudo(8) would fail for all that it starts.
pub(crate) fn widen_ahead(process: &Process) {
    // SAFETY: only asks.
    let is_barred =
        || unsafe { host::call(nr::PRCTL, [PR_GET_NO_NEW_PRIVS, 0, 0, 0, 0, 0]) } == Ok(1);
    if has_daemon() && !is_wide() && may_install() && !is_barred() {
        // Else it is tried again when it is needed.
        let _ = widen(process);
    }
}

fn install_wide() -> Result<(), Errno> {
    // Other threads get all of the caller's filters. If one has more, the kernel names it and installs nothing.
    if has_guests_filter() || install_code(&WIDE, FLAG_TSYNC)? != 0 {
        install_code(&WIDE, 0)?;
    }
    Ok(())
}

/// The image began without a filter of the guest's, and nobody in its memory was [marked](mark) since.
static IS_UNMARKED: AtomicBool = AtomicBool::new(false);

/// As [`has_guests_filter`], while an image starts: notes the answer for [`may_be_marked`].
pub(crate) fn find_guests_filter() -> bool {
    let is_there = has_guests_filter();
    IS_UNMARKED.store(!is_there, Ordering::Relaxed);
    is_there
}

/// Whether the calling thread, or one that it descends from, may have called [`mark`]. Mostly the kernel need not be asked.
pub(crate) fn may_be_marked() -> bool {
    !IS_UNMARKED.load(Ordering::Relaxed) && has_guests_filter()
}

/// Sees to it that the caller has a filter which counts as the guest's: with one he stays on his node, with all that he starts.
///
/// # Errors
/// What seccomp(2) reports.
pub(crate) fn mark(process: &Process) -> Result<(), Errno> {
    IS_UNMARKED.store(false, Ordering::Relaxed);
    // Later it could not be given to all threads.
    if has_daemon() {
        widen(process)?;
    }
    // For all threads if that can be: once each had its own, the guest could not give them one in common.
    if !has_guests_filter() && install_code(&MARK, FLAG_TSYNC)? != 0 {
        install_code(&MARK, 0)?;
    }
    Ok(())
}

/// Whether the calling thread may install filters as it is.
pub(crate) fn may_install() -> bool {
    let nothing = Prog { len: 1, filter: core::ptr::null() };
    let args = [SET_MODE_FILTER, 0, &raw const nothing as u64, 0, 0, 0];
    // SAFETY: installs nothing; the kernel looks at the rights before it misses the program.
    unsafe { host::call(nr::SECCOMP, args) != Err(Errno::EACCES) }
}

/// Whether the calling thread has the second filter.
fn has_wide() -> bool {
    // SAFETY: a number that no kernel knows; the filter answers it.
    unsafe { host::call(WIDE_PROBE, [0; 6]) == Err(Errno::EALREADY) }
}

/// Notes whether the second filter is there: filters outlive an exec, the note does not.
pub(crate) fn find_wide() {
    if has_wide() {
        note_wide();
    }
}

/// Leaves the calling thread of the guest the calls of strict mode.
///
/// # Errors
/// What seccomp(2) reports.
pub(crate) fn install_strict() -> Result<(), Errno> {
    install_code(&STRICT, 0).map(drop)
}

/// Whether a filter of the guest's own is there, from this program or one that it executed.
pub(crate) fn has_guests_filter() -> bool {
    // SAFETY: a number that no kernel knows; the filter answers it.
    unsafe { host::call(GUEST_PROBE, [0; 6]) == Err(Errno::EALREADY) }
}

/// The second filter is there: so it is in every process that came by a move.
pub(crate) fn note_wide() {
    IS_WIDE.store(true, Ordering::Relaxed);
}

/// Whether any thread may have the second filter.
pub(crate) fn is_wide() -> bool {
    IS_WIDE.load(Ordering::Relaxed)
}

/// `CAP_SYS_ADMIN` (capabilities(7)).
const ADMIN: u32 = 21;

/// Gives up the right to install filters, if the keeper has lent it: as an ambient one, which no guest
/// begins with, to the image that has installed the first filter. The second is [installed before](widen_ahead).
///
/// # Errors
/// What capget(2) and capset(2) report.
pub(crate) fn give_back(process: &Process) -> Result<(), Errno> {
    const PR_CAP_AMBIENT: u64 = 47;
    const IS_SET: u64 = 1;
    const VERSION: u32 = 0x2008_0522;
    // SAFETY: only asks.
    let is_lent =
        unsafe { host::call(nr::PRCTL, [PR_CAP_AMBIENT, IS_SET, u64::from(ADMIN), 0, 0, 0]) };
    if is_lent != Ok(1) {
        return Ok(());
    }
    widen_ahead(process);
    let header = [VERSION, 0];
    // Two times effective, permitted, inheritable: the lower and the upper halves.
    let mut sets = [0u32; 6];
    let args = [header.as_ptr() as u64, sets.as_mut_ptr() as u64, 0, 0, 0, 0];
    // SAFETY: writes the sets only.
    unsafe { host::call(nr::CAPGET, args) }?;
    for set in &mut sets[..3] {
        *set &= !(1 << ADMIN);
    }
    // SAFETY: reads the sets; a right less.
    unsafe { host::call(nr::CAPSET, args) }.map(drop)
}

fn install_code(code: &[Instruction], flags: u64) -> Result<i32, Errno> {
    let prog = Prog { len: u16::try_from(code.len()).unwrap_or(0), filter: code.as_ptr() };
    let args = [SET_MODE_FILTER, flags, &raw const prog as u64, 0, 0, 0];
    // SAFETY: reads the program only.
    let mut result = unsafe { host::call(nr::SECCOMP, args) };
    if result == Err(Errno::EACCES) {
        // Without CAP_SYS_ADMIN in the user namespace: privileges can no longer be gained by exec.
        // SAFETY: a flag of the process.
        unsafe { host::call(nr::PRCTL, [PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0, 0]) }?;
        // SAFETY: as above.
        result = unsafe { host::call(nr::SECCOMP, args) };
    }
    result.map(host::int_arg)
}

/// Who is to answer the doorbell of a tree of processes that begins with this image.
pub(crate) fn bell() -> Bell {
    const MSG_DONTWAIT: u64 = 0x40;
    if !has_boot_socket() {
        return Bell::Solo;
    }
    let mut byte = 0_u8;
    let args = [host::fd_arg(BOOT_FD), &raw mut byte as u64, 1, MSG_DONTWAIT, 0, 0];
    // SAFETY: writes the byte only.
    let has_baseline = unsafe { host::call(nr::RECVFROM, args) } == Ok(1);
    if has_baseline { Bell::NotifyWithBaseline } else { Bell::Notify }
}

/// Whether the tree was started by a daemon: its socket waits at [`BOOT_FD`].
pub(crate) fn has_boot_socket() -> bool {
    let (mut kind, mut bytes) = (0u32, 4u32);
    let args = [
        host::fd_arg(BOOT_FD),
        SOL_SOCKET,
        SO_TYPE,
        &raw mut kind as u64,
        &raw mut bytes as u64,
        0,
    ];
    // SAFETY: writes the two words only.
    let result = unsafe { host::call(nr::GETSOCKOPT, args) };
    result.is_ok() && kind == SOCK_SEQPACKET
}

/// `struct cmsghdr` with one descriptor.
#[repr(C)]
struct Rights {
    len: u64,
    level: i32,
    kind: i32,
    fd: i32,
    pad: i32,
}

/// `struct msghdr`.
#[repr(C)]
struct Message {
    name: u64,
    name_len: u64,
    parts: u64,
    parts_len: u64,
    control: u64,
    control_len: u64,
    flags: u64,
}

/// Sends the listener to the daemon and closes both descriptors.
///
/// # Errors
/// What sendmsg(2) reports; the socket stays open then, for last words.
pub(crate) fn send_listener(listener: i32) -> Result<(), Errno> {
    let byte = 0u8;
    let part = [&raw const byte as u64, 1];
    let rights = Rights { len: 20, level: 1, kind: 1, fd: listener, pad: 0 };
    let message = Message {
        name: 0,
        name_len: 0,
        parts: &raw const part as u64,
        parts_len: 1,
        control: &raw const rights as u64,
        control_len: size_of::<Rights>() as u64,
        flags: 0,
    };
    let args = [host::fd_arg(BOOT_FD), &raw const message as u64, 0, 0, 0, 0];
    // SAFETY: reads the message only.
    let sent = unsafe { host::call(nr::SENDMSG, args) };
    host::close(listener);
    sent?;
    host::close(BOOT_FD);
    Ok(())
}

/// Whether the shim's own filters trap calls of this number, with some arguments at least.
pub(crate) fn may_trap(number: u64) -> bool {
    let class = table::class(u32::try_from(number).unwrap_or(u32::MAX));
    class.may_trap() || is_wide() && table::WIDE.contains(&number)
}
