//! Signals that the daemon sends for others.
//!
//! A kernel lets no process queue a signal to another with a non-negative `si_code` or `SI_TKILL`.
//! The daemon therefore queues (`rt_sigqueueinfo`) with a private negative code, and the shim
//! restores the real one before a handler, `sigwaitinfo` or a signalfd shows it. `si_pid` and
//! `si_uid` (and `si_status` for SIGCHLD) are the fabric's already.

/// `si_code` on the wire is `CODE_BASE - real` for a real `si_code` in `SI_TKILL..=SI_KERNEL`.
pub const CODE_BASE: i32 = -0x4400;

/// Sent by kill(2).
pub const SI_USER: i32 = 0;
/// Sent by tgkill(2).
pub const SI_TKILL: i32 = -6;
/// Sent by the kernel.
pub const SI_KERNEL: i32 = 128;
/// Tells of a descriptor, by a signal that has codes of its own.
pub const SI_SIGIO: i32 = -5;

/// The owner of a description is a thread (fcntl(2), `F_SETOWN_EX`).
pub const F_OWNER_TID: u32 = 0;
/// It is a process.
pub const F_OWNER_PID: u32 = 1;
/// It is a process group.
pub const F_OWNER_PGRP: u32 = 2;

/// Whether a description signals nobody more if its `owner` names himself again in the place of its `setter`. Each is a real and an effective
/// user: the kernel judges signals by those of who has named the owner.
#[must_use]
pub fn may_own_again(setter: [u32; 2], owner: [u32; 2]) -> bool {
    setter[1] == 0 || owner.iter().all(|user| setter.contains(user))
}

/// Whether a signal for the owner of a description has `si_band` and `si_fd`: from `POLL_IN` to `POLL_HUP`.
#[must_use]
pub const fn names_descriptor(code: i32) -> bool {
    matches!(code, 1..=6 | SI_SIGIO)
}

/// Turns a real `si_code` that a kernel refuses into the private one.
#[must_use]
pub const fn encode(real: i32) -> i32 {
    CODE_BASE - real
}

/// Turns a private `si_code` back into the real one, or `None` if it is not private.
#[must_use]
pub const fn decode(code: i32) -> Option<i32> {
    if code <= encode(SI_TKILL) && code >= encode(SI_KERNEL) {
        Some(CODE_BASE - code)
    } else {
        None
    }
}

/// Whether a signal is one that the host has sent in the name of a process that writes (SIGPIPE, SIGXFSZ), if its `si_pid` is
/// that one's number at the host.
#[must_use]
pub const fn is_writers(signal: u32, code: i32) -> bool {
    matches!(signal, 13 | 25) && code == 0
}

/// The signal (SIGSTKFLT) that makes a thread look at its slot: it parks if `SLOT_PARK` is set,
/// else nothing happens. Queued by the daemon to host threads with [`MOVE_CODE`]; the shim always
/// catches it and never lets it be blocked. One that a guest sends is the guest's: its `si_code` or
/// `si_pid` says so.
pub const MOVE_SIGNAL: u32 = 16;
/// Signals that always enter the shim, whatever the guest has set: SIGSYS, SIGSEGV, SIGBUS, SIGILL and that one.
pub const ALWAYS_CAUGHT: [u32; 5] = [31, 11, 7, 4, MOVE_SIGNAL];

/// `si_code` of the daemon's [`MOVE_SIGNAL`]. A plain tgkill would not do: it shows the daemon's own
/// number at the host, which may be that of a process in the fabric.
pub const MOVE_CODE: i32 = CODE_BASE - 0x400;

/// Whether a [`MOVE_SIGNAL`] with these fields is the daemon's, or a plain tgkill from outside the
/// process (guests' own carry the sender's fabric PID or another private code). A kernel whose queue
/// is full delivers it without its fields.
#[must_use]
pub const fn is_move(code: i32, sender_pid: u32, own_pid: u32) -> bool {
    code == MOVE_CODE || code == 0 && sender_pid == 0 || code == SI_TKILL && sender_pid != own_pid
}
