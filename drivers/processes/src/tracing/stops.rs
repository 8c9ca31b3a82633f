//! The kernel's stops, as the machine takes them.

use super::thread::Tracer;
use super::{TRACEES_MAX, sites, view};
use dunix_guest_abi::layout;
use dunix_guest_abi::signal::{ALWAYS_CAUGHT, MOVE_SIGNAL, decode, is_move};
use dunix_guest_abi::slot::CALL_BYTES;
use dunix_linux::guest_memory::GuestMemory;
use dunix_linux::ptrace::{self, CallStop};
use dunix_linux::{Errno, Result};
use dunix_tracing::{Event, Nature, Place, Stop};

const SIGILL: u8 = 4;
const SIGTRAP: u8 = 5;
const SIGSYS: u8 = 31;
/// `si_code` of a SIGSYS that a filter raised.
const SYS_SECCOMP: i32 = 1;
const SIGCHLD: u64 = 17;
const CLONE_VFORK: u64 = 0x4000;

const NR_CLONE: u64 = 56;
const NR_FORK: u64 = 57;
const NR_VFORK: u64 = 58;
const NR_EXECVE: u64 = 59;
const NR_CLONE3: u64 = 435;
const NR_WAIT4: u64 = 61;
const NR_WAITID: u64 = 247;

/// Most signals that are kept while a program is loaded.
const EARLY_MAX: usize = 256;

/// Places in the shim's text.
#[derive(Clone, Copy, Debug)]
pub(super) struct Points {
    /// The stub that issues a call in the guest's own context: its instruction, and behind it.
    stub: (u64, u64),
    /// Where the guest's signals are accepted.
    gadget: (u64, u64),
}

impl Points {
    fn read(tid: u32) -> Result<Points> {
        let word = |index: u64| ptrace::peek(tid, layout::TRACE_POINTS + index * 8);
        Ok(Points { stub: (word(0)?, word(1)?), gadget: (word(2)?, word(3)?) })
    }

    pub(super) fn place(&self, rip: u64) -> Place {
        match rip {
            _ if !(layout::TEXT_START..layout::TEXT_END).contains(&rip) => Place::Guest,
            _ if (self.gadget.0..=self.gadget.1).contains(&rip) => Place::Gadget,
            _ => Place::Shim,
        }
    }

    /// The same when a call has ended: if the kernel keeps its rest, the guest is still in the stub.
    fn place_after(&self, rip: u64) -> Place {
        if rip == self.stub.1 { Place::Guest } else { self.place(rip) }
    }
}

impl Tracer {
    /// A tracee stopped: `code` as a wait reports it.
    pub(super) fn stopped(&mut self, host: u32, code: u32) {
        let Some(record) = self.tracees.get(&host) else { return };
        if record.is_unwanted {
            // A signal goes on its way, SIGSYS above all.
            let event = code >> 8;
            let signal = if event == 0 && code & 0x80 == 0 { code & 0x7f } else { 0 };
            return self.let_go(host, u8::try_from(signal).unwrap_or(0));
        }
        let stop = match self.classify(host, code) {
            Ok(stop) => stop,
            // It has been killed: its end is on the way.
            Err(_) => return,
        };
        let Some(record) = self.tracees.get_mut(&host) else { return };
        match stop {
            Stop::Entry { number, place: Place::Guest } => record.number = number,
            Stop::Interrupted { place: Place::Gadget, number } => record.number = number,
            Stop::Executed => record.number = NR_EXECVE,
            _ => {}
        }
        let act = record.view.handle(stop);
        tracing::trace!(host, ?stop, ?act, "a tracee stopped");
        if !record.view.is_loading() && !record.early.is_empty() {
            self.send_again(host);
        }
        self.act(host, act);
    }

    fn classify(&mut self, host: u32, code: u32) -> Result<Stop> {
        let mut registers = ptrace::registers(host)?;
        let record = self.tracees.get_mut(&host).ok_or(Errno::SRCH)?;
        let points = match record.points {
            Some(points) => points,
            None => *record.points.insert(Points::read(host)?),
        };
        let (signal, event) = (u8::try_from(code & 0x7f).unwrap_or(0), code >> 8);
        if code == u32::from(SIGTRAP) | 0x80 {
            return call_stop(host, &points, &mut registers);
        }
        if event == 0 {
            return self.signal(host, &points, signal, &mut registers);
        }
        let rip = registers[view::RIP];
        match event {
            1..=3 => self.born(host, &registers),
            4 => {
                let before = u32::try_from(ptrace::message(host)?).unwrap_or(host);
                if before != host {
                    self.take_over(host, before);
                } else if let Some(record) = self.tracees.get_mut(&host) {
                    record.former = None;
                }
                // To the kernel this daemon is the tracer, from whom it keeps no privileges.
                if self.node.tracing.is_watched(host) && !self.node.runs_plain_shim(host) {
                    crate::launch::kill(host);
                    return Err(Errno::PERM);
                }
                Ok(Stop::Executed)
            }
            6 => Ok(Stop::Exiting { place: points.place(rip) }),
            _ => {
                leave_stub(host, &points, &mut registers)?;
                let place = points.place_after(registers[view::RIP]);
                if signal == SIGTRAP {
                    let number = match place {
                        Place::Gadget => view::caught(host, &registers)?[view::ORIG_RAX],
                        Place::Guest if registers[view::RIP] == points.stub.1 => {
                            registers[view::ORIG_RAX]
                        }
                        _ => 0,
                    };
                    Ok(Stop::Interrupted { place, number })
                } else {
                    Ok(Stop::Group { signal, place })
                }
            }
        }
    }

    /// A child or thread was made: it is traced like its maker, or let go if nobody asked for it.
    fn born(&mut self, host: u32, registers: &[u64; ptrace::REGISTERS]) -> Result<Stop> {
        let child = u32::try_from(ptrace::message(host)?).map_err(|_| Errno::SRCH)?;
        let caught = view::caught(host, registers)?;
        let number = caught[view::ORIG_RAX];
        let event = kind_of_birth(number, flags_of_birth(host, &caught)?);
        let record = self.tracees.get_mut(&host).ok_or(Errno::SRCH)?;
        record.born = child;
        record.number = number;
        let (hold, view) =
            (self.node.tracing.hold_on(host).ok_or(Errno::SRCH)?, record.view.child());
        let is_wanted =
            event.option() & record.view.options != 0 && self.tracees.len() < TRACEES_MAX;
        if self.adopt_or_kill(child, hold, view).is_ok()
            && let Some(record) = self.tracees.get_mut(&child)
        {
            record.is_unwanted = !is_wanted;
        }
        Ok(Stop::Born { event, number })
    }

    fn signal(
        &mut self,
        host: u32,
        points: &Points,
        number: u8,
        registers: &mut [u64; ptrace::REGISTERS],
    ) -> Result<Stop> {
        let record = self.tracees.get_mut(&host).ok_or(Errno::SRCH)?;
        let mut info = ptrace::signal_info(host)?;
        if let Some(kept) = record.kept.take_if(|kept| kept[0] == number) {
            ptrace::set_signal_info(host, &kept)?;
            info = kept;
        }
        let word =
            |at: usize| i32::from_ne_bytes([info[at], info[at + 1], info[at + 2], info[at + 3]]);
        let (code, sender) = (word(8), word(16).cast_unsigned());
        let place = points.place(registers[view::RIP]);
        let is_filter = number == SIGSYS && code == SYS_SECCOMP && place == Place::Guest;
        // Before its call, without having waited in it.
        let after_stub = registers[view::RCX] == points.stub.1;
        // Sent again, SIGCONT and stops would do their work a second time.
        let is_of_jobs = matches!(number, 18..=22);
        let is_early = registers[view::RIP] == points.stub.0 && !after_stub && !is_of_jobs;
        if !is_filter && !is_early {
            leave_stub(host, points, registers)?;
        }
        let place = if is_early { place } else { points.place_after(registers[view::RIP]) };
        let own = record.name.map_or(0, |(_, process)| process.get());
        let is_move = u32::from(number) == MOVE_SIGNAL && is_move(code, sender, own);
        // Faults of the shim's copies and traps, and a watchpoint or a step that meets the shim.
        let is_of_faults = matches!(number, 4 | 5 | 7 | 8 | 11);
        let is_trap = || number == SIGILL && sites::is_trap(host, registers[view::RIP]);
        let is_shims = code > 0 && is_of_faults && (place != Place::Guest || is_trap());
        let is_let_in = is_of_faults || number == SIGSYS;
        let was_sent = place == Place::Shim && is_let_in && record.kept.is_none();
        let waits = matches!(record.number, NR_WAIT4 | NR_WAITID);
        let nature = if is_filter {
            Nature::Filter
        } else if is_move || is_shims || !record.view.is_loading() && is_fatal(host, number) {
            Nature::Own
        } else if record.view.is_loading() {
            // As a queue of the kernel's that is full.
            if record.early.len() < EARLY_MAX {
                record.early.push(info);
            }
            Nature::Loading
        } else if is_early
            || was_sent
            || place == Place::Gadget && waits && is_of_child(number, code)
        {
            record.kept = Some(info);
            match () {
                () if is_early => Nature::Early,
                () if was_sent => Nature::Sent,
                () => Nature::Child,
            }
        } else {
            Nature::Guest
        };
        Ok(Stop::Signal { number, place, nature })
    }
}

fn call_stop(host: u32, points: &Points, registers: &mut [u64; ptrace::REGISTERS]) -> Result<Stop> {
    match ptrace::call_stop(host)? {
        CallStop::Entry { number, .. } if registers[view::RIP] == points.stub.1 => {
            Ok(Stop::Entry { number, place: Place::Stub })
        }
        CallStop::Entry { number, .. } => {
            Ok(Stop::Entry { number, place: points.place(registers[view::RIP]) })
        }
        CallStop::Exit => {
            // Before its call, the stub is where the shim has just sent the guest: it goes on there.
            if registers[view::RIP] == points.stub.1 {
                leave_stub(host, points, registers)?;
            }
            let place = points.place_after(registers[view::RIP]);
            // The filter puts the number back as if it were the result; SIGSYS tells the two apart.
            let is_trap = place == Place::Guest
                && registers[view::RAX] == registers[view::ORIG_RAX]
                && ptrace::has_pending(host, i32::from(SIGSYS), SYS_SECCOMP)?;
            Ok(Stop::Exit { place, is_trap })
        }
        CallStop::None => Err(Errno::INVAL),
    }
}

/// Takes a thread out of the stub, to where the guest is after its call, or before it.
fn leave_stub(host: u32, points: &Points, registers: &mut [u64; ptrace::REGISTERS]) -> Result<()> {
    let rip = registers[view::RIP];
    let (before, after) = points.stub;
    if rip != before && rip != after || rip == after && registers[view::RAX] == view::RESTART_BLOCK
    {
        return Ok(());
    }
    let back = sites::after_call(host, view::pass_return(host, registers)?);
    registers[view::RIP] = if rip == before { back - CALL_BYTES } else { back };
    registers[view::RCX] = back;
    ptrace::set_registers(host, registers)
}

/// What clone(2) was asked for, or clone3(2), which has it in a structure: flags and, in the fifth word, the exit signal.
fn flags_of_birth(host: u32, registers: &[u64; ptrace::REGISTERS]) -> Result<u64> {
    if registers[view::ORIG_RAX] != NR_CLONE3 {
        return Ok(registers[view::RDI]);
    }
    let [flags, .., exit_signal]: [u64; 5] =
        GuestMemory::of(host).read_plain(registers[view::RDI])?;
    Ok(flags | exit_signal)
}

/// What event the guest's call is, as the kernel would have it (clone(2)).
fn kind_of_birth(number: u64, flags: u64) -> Event {
    match number {
        NR_FORK => Event::Fork,
        NR_VFORK => Event::Vfork,
        NR_CLONE | NR_CLONE3 if flags & CLONE_VFORK != 0 => Event::Vfork,
        NR_CLONE | NR_CLONE3 if flags & 0xff == SIGCHLD => Event::Fork,
        _ => Event::Clone,
    }
}

/// Whether the shim has raised a signal once more for the default action, which ends the process: else it catches these.
fn is_fatal(host: u32, number: u8) -> bool {
    let is_caught = || {
        let status = crate::host::proc_text(host, "status").ok()?;
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"))?;
        Some(u64::from_str_radix(caught.trim(), 16).ok()? >> (number - 1) & 1 != 0)
    };
    ALWAYS_CAUGHT.contains(&number.into()) && is_caught() == Some(false)
}

/// Whether a signal says that a child has ended, stopped or gone on.
fn is_of_child(number: u8, code: i32) -> bool {
    u64::from(number) == SIGCHLD && (1..=6).contains(&decode(code).unwrap_or(code))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn births_are_told_apart_as_by_the_kernel() {
        assert_eq!(kind_of_birth(57, 0), Event::Fork);
        assert_eq!(kind_of_birth(58, 0), Event::Vfork);
        assert_eq!(kind_of_birth(56, 0x4111), Event::Vfork);
        assert_eq!(kind_of_birth(56, 0x120_0011), Event::Fork);
        assert_eq!(kind_of_birth(56, 0x3d_0f00), Event::Clone);
    }
}
