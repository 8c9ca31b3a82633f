//! The guest's registers, wherever the shim has put them.
//!
//! GS is the shim's: the guest sees 0 there, and cannot change it.

use super::sites;
use dunix_guest_abi::layout;
use dunix_guest_abi::slot::CALL_BYTES;
use dunix_linux::guest_memory::GuestMemory;
use dunix_linux::ptrace::{self, REGISTERS};
use dunix_linux::{Errno, Result};
use dunix_tracing::{Kind, Shown, View};
use std::ops::Range;

/// `struct user_regs_struct`.
pub(super) type Registers = [u64; REGISTERS];

pub(super) const RAX: usize = 10;
pub(super) const RCX: usize = 11;
pub(super) const RDI: usize = 14;
pub(super) const ORIG_RAX: usize = 15;
pub(super) const RIP: usize = 16;
const CS: usize = 17;
pub(super) const RSP: usize = 19;
const SS: usize = 20;
pub(super) const FS_BASE: usize = 21;
pub(super) const GS_BASE: usize = 22;

/// Offset of `uc_mcontext` in `ucontext_t`.
const MCONTEXT: u64 = 40;
/// Where the words of `struct sigcontext` go, up to `eflags`.
const OF_CONTEXT: [usize; 18] = [9, 8, 7, 6, 3, 2, 1, 0, 14, 13, 4, 5, 12, 10, 11, 19, 16, 18];
/// Where it has the address of the extended state.
const FPSTATE: u64 = MCONTEXT + 23 * 8;
/// The words of a `struct _fpstate` that only the kernel uses; the first says whether there is more than that structure, and another how many
/// bytes in all.
const RESERVED: Range<usize> = 464..512;
const RESERVED_MAGIC: u32 = 0x4650_5853;
const RESERVED_BYTES_AT: usize = 480;
/// `NT_PRFPREG` and `NT_X86_XSTATE`: sets of registers that begin like a `struct _fpstate`.
pub(super) const EXTENDED: [u64; 2] = [2, 0x202];
/// `-ERESTARTSYS`.
const RESTART: u64 = -512_i64 as u64;
/// `-ERESTARTNOHAND`.
const RESTART_NO_HANDLER: u64 = -514_i64 as u64;
/// `-ERESTART_RESTARTBLOCK`: the kernel keeps the rest of the call, for this place.
pub(super) const RESTART_BLOCK: u64 = -516_i64 as u64;
/// How the kernel ends a call that waited, because of a stop: `-EINTR`, and what makes it anew (`ERESTARTSYS` and kin).
const INTERRUPTED: [u64; 5] =
    [-4_i64 as u64, RESTART, RESTART - 1, RESTART_NO_HANDLER, RESTART_BLOCK];
/// `-ENOSYS`, as it is in `rax` at the entry of a call.
const NOT_DONE: u64 = -38_i64 as u64;

/// Where the pass-on stub goes back to.
pub(super) fn pass_return(tid: u32, registers: &Registers) -> Result<u64> {
    ptrace::peek(tid, registers[GS_BASE] + layout::THREAD_PASS_RETURN)
}

/// The registers of a guest whose call the shim serves, from the frame of its handler.
pub(super) fn caught(tid: u32, registers: &Registers) -> Result<Registers> {
    let frame = ptrace::peek(tid, registers[GS_BASE] + layout::THREAD_CAUGHT)?;
    if frame == 0 {
        return Err(Errno::FAULT);
    }
    let words: [u64; 19] = GuestMemory::of(tid).read_plain(frame + MCONTEXT)?;
    let mut found = *registers;
    for (word, to) in words.iter().zip(OF_CONTEXT) {
        found[to] = *word;
    }
    found[CS] = words[18] & 0xffff;
    found[SS] = words[18] >> 48;
    found[ORIG_RAX] = words[13];
    found[RAX] = if has_ended(registers, &found) { registers[RAX] } else { restart(words[13]) };
    Ok(found)
}

/// How the kernel ends the wait of a call for a stop, by what a handler would make of it (signal(7)). Never [`RESTART_BLOCK`]: a tracer may put
/// that back where the kernel has kept nothing.
fn restart(number: u64) -> u64 {
    /// poll(2), select(2), pause(2), nanosleep(2), msgsnd(2), msgrcv(2), rt_sigsuspend(2), clock_nanosleep(2), pselect6(2), ppoll(2).
    const ENDED_BY_HANDLERS: [u64; 10] = [7, 23, 34, 35, 69, 70, 130, 230, 270, 271];
    if ENDED_BY_HANDLERS.contains(&number) { RESTART_NO_HANDLER } else { RESTART }
}

/// Whether the shim has made the guest's own call, to the end.
fn has_ended(own: &Registers, guests: &Registers) -> bool {
    own[ORIG_RAX] == guests[ORIG_RAX] && !INTERRUPTED.contains(&own[RAX])
}

/// What the tracer is to see; `number` is the call that the thread makes or made.
pub(super) fn shown(tid: u32, shown: Shown, number: u64) -> Result<Registers> {
    let own = ptrace::registers(tid)?;
    let mut found = match shown.view {
        View::Direct => own,
        View::Caught => caught(tid, &own)?,
    };
    match (shown.kind, shown.view) {
        (Kind::Enter, View::Caught) => found[RAX] = NOT_DONE,
        (Kind::Exit { .. }, View::Direct) => found[ORIG_RAX] = number,
        _ => {}
    }
    if shown.view == View::Direct && is_shims(own[RIP]) {
        // The kernel keeps the rest of a call that the stub has issued, and goes on with it there.
        found[RIP] = pass_return(tid, &own)?;
        found[RCX] = found[RIP];
    }
    found[GS_BASE] = 0;
    found[RIP] = sites::shown(tid, found[RIP]);
    Ok(found)
}

fn is_shims(rip: u64) -> bool {
    (layout::TEXT_START..layout::TEXT_END).contains(&rip)
}

/// Takes what the tracer has changed of a thread in guest code.
pub(super) fn change(tid: u32, before: &Registers, wanted: &Registers) -> Result<()> {
    let mut own = ptrace::registers(tid)?;
    for index in (0..REGISTERS).filter(|index| before[*index] != wanted[*index]) {
        match index {
            GS_BASE => {}
            RIP => own[RIP] = sites::real(tid, wanted[RIP]),
            // Put back after other code has run, any trap of which makes the kernel forget the rest: the call is made anew.
            RAX if wanted[RAX] == RESTART_BLOCK && wanted[ORIG_RAX].cast_signed() >= 0 => {
                own[RAX] = RESTART_NO_HANDLER;
            }
            _ => own[index] = wanted[index],
        }
    }
    ptrace::set_registers(tid, &own)
}

/// Whether a thread that makes a call for its guest in the shim can go on elsewhere: its tracer knows what became of the call.
pub(super) fn can_leave(tid: u32) -> Result<bool> {
    let own = ptrace::registers(tid)?;
    let has_waited = own[ORIG_RAX].cast_signed() >= 0 && INTERRUPTED.contains(&own[RAX]);
    Ok(has_waited || has_ended(&own, &caught(tid, &own)?))
}

/// Tells the shim which registers the guest is to have when it has given up the call that it serves.
pub(super) fn set_caught(tid: u32, wanted: &Registers) -> Result<()> {
    let mut own = ptrace::registers(tid)?;
    let mut found = *wanted;
    found[RIP] = sites::real(tid, found[RIP]);
    if found[ORIG_RAX].cast_signed() >= 0 && INTERRUPTED[1..].contains(&found[RAX]) {
        // As the kernel would.
        found[RIP] -= CALL_BYTES;
        found[RAX] = found[ORIG_RAX];
    }
    let mut words = [1; layout::THREAD_REGISTERS_WORDS];
    for (word, from) in words[1..].iter_mut().zip(OF_CONTEXT) {
        *word = found[from];
    }
    GuestMemory::of(tid).write_plain(own[GS_BASE] + layout::THREAD_REGISTERS, &words)?;
    if own[FS_BASE] == wanted[FS_BASE] {
        return Ok(());
    }
    own[FS_BASE] = wanted[FS_BASE];
    ptrace::set_registers(tid, &own)
}

/// Reads one of the [`EXTENDED`] sets of a guest whose call the shim serves; returns its bytes.
pub(super) fn caught_extended(tid: u32, kind: u64, into: &mut [u8]) -> Result<usize> {
    let bytes = ptrace::register_set(tid, kind, into)?;
    let (start, room) = extended_state(tid)?;
    let mut found = vec![0; bytes.min(room)];
    GuestMemory::of(tid).read(start, &mut found)?;
    for (at, (to, from)) in into.iter_mut().zip(found).enumerate() {
        if !RESERVED.contains(&at) {
            *to = from;
        }
    }
    Ok(bytes)
}

/// Sets one of them.
pub(super) fn set_caught_extended(tid: u32, kind: u64, from: &[u8]) -> Result<usize> {
    // The kernel says what is wrong with it; to the shim it is nothing.
    let bytes = ptrace::set_register_set(tid, kind, from)?;
    let (start, room) = extended_state(tid)?;
    let from = &from[..from.len().min(room)];
    let memory = GuestMemory::of(tid);
    memory.write(start, &from[..from.len().min(RESERVED.start)])?;
    match from.get(RESERVED.end..) {
        Some(rest) if !rest.is_empty() => memory.write(start + RESERVED.end as u64, rest)?,
        _ => {}
    }
    Ok(bytes)
}

/// Where the frame of the shim's handler has the guest's extended state, and how many bytes.
fn extended_state(tid: u32) -> Result<(u64, usize)> {
    let own = ptrace::registers(tid)?;
    let frame = ptrace::peek(tid, own[GS_BASE] + layout::THREAD_CAUGHT)?;
    let memory = GuestMemory::of(tid);
    let start: u64 = memory.read_plain(frame + FPSTATE)?;
    let word = |at: usize| memory.read_plain::<u32>(start + at as u64);
    let bytes = match word(RESERVED.start)? {
        RESERVED_MAGIC => word(RESERVED_BYTES_AT)? as usize,
        _ => RESERVED.end,
    };
    Ok((start, bytes))
}
