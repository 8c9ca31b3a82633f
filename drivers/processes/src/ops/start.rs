//! `OP_START`: an image begins.

use crate::call::DoorbellCall;
use crate::inspect::ProcessEvent;
use crate::moving::pager::WorkingSet;
use crate::node::{Node, Ticket, TicketExe};
use crate::remote::{Closing, RemoteTable};
use crate::taken::Taken;
use dunix_guest_abi::ABI_VERSION;
use dunix_guest_abi::arena::MEMORY_FILES;
use dunix_guest_abi::doorbell::{
    HIGH_FD_WORDS, PATH_BYTES, REMOTE_FD_WORDS, START_BASELINE, START_CONNECTIONS, START_EXECUTE,
    START_HIGH_FDS, START_PROCESS_FILES, START_REWRITE, START_SIGNALS, START_UNPLACED, StartInfo,
};
use dunix_ids::Pid;
use dunix_keeper::protocol::EXE_FD;
use dunix_linux::guest_memory::plain_bytes;
use dunix_linux::{Errno, Result};
use rustix::fs::{AtFlags, StatxFlags, makedev, statx};
use std::mem::offset_of;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, OnceLock};

/// SIGCHLD in a set of signals.
const SIGCHLD_BIT: u64 = 1 << 16;

impl Node {
    /// Tells a new image who it is and gives it its program and the arena.
    pub(crate) fn handle_start(self: &Arc<Node>, call: DoorbellCall) {
        match self.take_ticket(&call) {
            Ok((ticket, Some(exe))) => {
                call.expect_copy();
                let node = self.clone();
                // Looks at the file, which may wait for this thread.
                self.runtime.spawn_blocking(move || {
                    let result = node.start_privileged(&call, ticket, exe);
                    node.conclude_start(call, result);
                });
            }
            Ok((ticket, None)) => {
                let result = self.start(&call, ticket);
                self.conclude_start(call, result);
            }
            Err(errno) => self.conclude_start(call, Err(errno)),
        }
    }

    fn conclude_start(self: &Arc<Node>, call: DoorbellCall, result: Result<Begun>) {
        if let Err(errno) = &result {
            tracing::warn!(node = %self.id, caller = ?call.caller(), %errno, "an image cannot start");
        }
        match result {
            Ok(Begun::Program { closing, kept_shim }) => {
                let node = self.clone();
                return self.when_closed(closing, move || {
                    node.answer_with_shim(call, kept_shim);
                    node.arrived.notify_waiters();
                });
            }
            Ok(Begun::Shim) => call.answer(0),
            Err(errno) => call.refuse(errno),
        }
        self.arrived.notify_waiters();
    }

    /// Takes what the caller may start; with its program, if that lies with the guest and may give
    /// privileges.
    fn take_ticket(&self, call: &DoorbellCall) -> Result<(Ticket, Option<OwnedFd>)> {
        let caller = call.caller()?;
        if call.arg(3) != u64::from(ABI_VERSION) || call.arg(2) < size_of::<StartInfo>() as u64 {
            return Err(Errno::PROTO);
        }
        // Until here the ticket has kept a freeze from counting them.
        self.halls.outdate(caller.host_pid);
        let ticket = self.with(|state, _| state.locals.get_mut(&caller.pid)?.ticket.take());
        // An image that nobody let start: a guest executed a shim by itself.
        let ticket = ticket.ok_or(Errno::PROTO)?;
        self.check_shim(caller, ticket.shim.as_ref())?;
        // Threads that were forking have ended with the former image.
        self.settle_unnamed(caller.pid);
        let threads = self.look(|state| state.table.threads_of(caller.pid));
        self.extension.handle_exec(caller.pid, &threads);
        if self.privileges.is_none() || !matches!(ticket.exe, TicketExe::AtGuest) {
            return Ok((ticket, None));
        }
        let exe = match call.take_fd(EXE_FD) {
            // What a guest serves gives none.
            Err(Errno::ACCESS) => None,
            exe => Some(exe?),
        };
        Ok((ticket, exe.filter(|exe| self.may_give_privileges(exe.as_fd()))))
    }

    /// A program that was found on this node by somebody without its privileges: if it gives some, it is
    /// executed once more, by a shim that has them.
    fn start_privileged(
        self: &Arc<Node>,
        call: &DoorbellCall,
        ticket: Ticket,
        exe: OwnedFd,
    ) -> Result<Begun> {
        let caller = call.caller()?;
        let Some(shim) = self.privileged_shim(caller, exe.as_fd())? else {
            return self.start(call, ticket);
        };
        let held = self.look(|state| {
            let remote = &state.locals.get(&caller.pid)?.remote;
            Some((remote.descriptors(), connections_flag(remote)))
        });
        let (remote, connections) = held.ok_or(Errno::SRCH)?;
        let info = StartInfo {
            flags: START_EXECUTE | connections | tell_high(call, &remote)?,
            exe_fd: call.add_fd(shim.as_fd())?,
            arena_fd: EXE_FD,
            // Filters are installed while that needs no `no_new_privs`.
            remote_fds: bits(&remote),
            ..StartInfo::new(caller.pid.get())
        };
        call.memory().write_plain(call.arg(1), &info)?;
        let ticket = Ticket { exe: TicketExe::Held(Taken::new(exe)), shim: Some(shim), ..ticket };
        self.with(|state, _| {
            let local = state.locals.get_mut(&caller.pid).ok_or(Errno::SRCH)?;
            local.ticket = Some(ticket);
            Ok(Begun::Shim)
        })
    }

    fn start(self: &Arc<Node>, call: &DoorbellCall, ticket: Ticket) -> Result<Begun> {
        let caller = call.caller()?;
        let begun = self.with(|state, _| {
            let local = state.locals.get_mut(&caller.pid)?;
            local.exe_path = ticket.exe_path.as_slice().into();
            local.wish = ticket.wish;
            local.is_within_baseline = self.baseline.is_some();
            local.give_up_pages();
            local.working_set = WorkingSet::default();
            local.peaks_kib = [0; 2];
            local.lacks_first_thread = false;
            local.ipc.forget_numbers();
            local.remote.forget_image();
            local.mapping.clear();
            let connections = connections_flag(&local.remote);
            Some((
                local.slot,
                local.remote.descriptors(),
                connections,
                state.forget_calls(caller.pid),
                state.table.used_beside(caller.pid).unwrap_or_default(),
            ))
        });
        let (slot, remote, connections, of_other_threads, (elsewhere, children)) =
            begun.ok_or(Errno::SRCH)?;
        self.cancel_calls(of_other_threads);
        drop(self.shared.forget(caller.host_pid));
        self.refresh_slot(caller.pid);
        let open =
            |number: &i32| crate::host::link(caller.host_pid, &format!("fd/{number}")).is_ok();
        let (kept, closed): (Vec<i32>, Vec<i32>) = remote.into_iter().partition(open);
        let exe_fd = match &ticket.exe {
            TicketExe::Held(exe) => call.add_fd(exe.as_fd())?,
            // What gives privileges is started from what was looked at.
            TicketExe::Kept(exe, _) if ticket.shim.is_some() => call.add_fd(exe.as_fd())?,
            TicketExe::Kept(_, number) => *number,
            TicketExe::AtGuest => EXE_FD,
        };
        let signals = if ticket.ignored.is_some() { START_SIGNALS } else { 0 };
        let unplaced = if ticket.is_unplaced { START_UNPLACED } else { 0 };
        let mut info = StartInfo {
            slot: slot.get(),
            flags: self.start_flags(caller.host_pid)
                | signals
                | unplaced
                | connections
                | tell_high(call, &kept)?,
            signals_ignored: ticket.ignored.unwrap_or(0),
            signals_blocked: ticket.blocked,
            record_fds: ticket.record_fds,
            // Who lacks a program's privileges has no say in how its text is changed.
            linker: if ticket.shim.is_some() { [0; _] } else { ticket.linker },
            exe_fd,
            remote_fds: bits(&kept),
            used_elsewhere: elsewhere.0,
            children_used: children.0,
            ..StartInfo::new(caller.pid.get())
        };
        let used = fill(&mut info.paths, &ticket.exe_path, &ticket.exec_fn)?;
        // Without the tail of the paths, which would touch the guest's memory for nothing.
        let bytes = &plain_bytes(&info)[..offset_of!(StartInfo, paths) + used];
        call.memory_at_once().write(call.arg(1), bytes)?;
        self.started(&ticket, caller.pid, caller.host_pid);
        let closing = self.close_on_exec(caller.pid, &closed);
        self.keep_program(call, caller.pid, ticket.exe);
        Ok(Begun::Program { closing, kept_shim: ticket.kept_shim })
    }

    /// Keeps a program open, which may lose its name. Not that of a file system which a guest has mounted.
    fn keep_program(&self, call: &DoorbellCall, pid: Pid, exe: TicketExe) {
        let exe = match exe {
            TicketExe::Held(exe) | TicketExe::Kept(exe, _) => exe.harmless().ok(),
            TicketExe::AtGuest => call.take_fd(EXE_FD).ok(),
        };
        let exe = exe.and_then(|exe| {
            let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
            let stat = statx(&exe, c"", flags, StatxFlags::empty()).ok()?;
            let device = makedev(stat.stx_dev_major, stat.stx_dev_minor);
            let shown = self.arena.shown_device(device);
            let is_memory = shown == u64::from(MEMORY_FILES);
            let copy = if is_memory { self.same_copy(pid, &exe) } else { None };
            copy.or_else(|| (shown != device).then(|| Arc::new(exe)))
        });
        let former = self
            .with(|state, _| Some(std::mem::replace(&mut state.locals.get_mut(&pid)?.exe, exe)));
        drop(former);
    }

    fn start_flags(&self, host_pid: u32) -> u32 {
        // Who traces is to see every call where it is made.
        let is_rewriting = rewrites() && !self.tracing.is_traced(host_pid);
        let flag = |is_on, flag| if is_on { flag } else { 0 };
        flag(is_rewriting, START_REWRITE)
            | flag(self.baseline.is_some(), START_BASELINE)
            | flag(self.proc_facts().is_served, START_PROCESS_FILES)
    }

    fn started(self: &Arc<Node>, ticket: &Ticket, pid: Pid, host_pid: u32) {
        self.counts.count_exec_here();
        self.announce(|| {
            let arguments = crate::host::arguments(host_pid);
            let reason = self.look(|state| Some(state.locals.get(&pid)?.placed.to_string()));
            ProcessEvent::Executed { pid, arguments, reason: reason.unwrap_or_default() }
        });
        let name = ticket.exec_fn.rsplit(|&b| b == b'/').next().unwrap_or(&[]);
        let comm: String = String::from_utf8_lossy(name).chars().take(15).collect();
        // A program that gives privileges has changed them since.
        let known = ticket.users.filter(|_| ticket.shim.is_none());
        let credentials = known.unwrap_or_else(|| {
            crate::host::Status::of(host_pid, self.ids_base)
                .map_or(crate::node::ROOT, |status| status.credentials())
        });
        self.with(|state, now| {
            if let Err(error) = state.table.exec(now, pid, comm, credentials) {
                tracing::warn!(%pid, ?error, "the table does not know who executes");
            }
            // Handlers are gone. Where the ticket does not know, an image that ignores SIGCHLD says so itself.
            let ignores = ticket.ignored.is_some_and(|signals| signals & SIGCHLD_BIT != 0);
            state.table.set_child_policy(pid, ignores, false);
        });
    }
}

/// What an image is answered.
enum Begun {
    /// It runs its program.
    Program { closing: Closing, kept_shim: Option<u32> },
    /// It executes another shim.
    Shim,
}

fn connections_flag(remote: &RemoteTable) -> u32 {
    if remote.has_connections() { START_CONNECTIONS } else { 0 }
}

/// Whether shims rewrite system-call sites: unless the daemon's environment says `DUNIX_REWRITE=0`.
fn rewrites() -> bool {
    static REWRITES: OnceLock<bool> = OnceLock::new();
    *REWRITES.get_or_init(|| std::env::var_os("DUNIX_REWRITE").is_none_or(|value| value != "0"))
}

/// Puts two paths behind one another, each with its zero; returns the bytes used.
fn fill(into: &mut [u8; 2 * PATH_BYTES], path: &[u8], name: &[u8]) -> Result<usize> {
    if path.len().max(name.len()) >= PATH_BYTES {
        return Err(Errno::NAMETOOLONG);
    }
    let at = path.len() + 1;
    into[..path.len()].copy_from_slice(path);
    into[path.len()] = 0;
    into[at..at + name.len()].copy_from_slice(name);
    into[at + name.len()] = 0;
    Ok(at + name.len() + 1)
}

/// Writes the remote descriptors from 1024 on to an image that starts; returns the flag that says so, if there are any.
fn tell_high(call: &DoorbellCall, remote: &[i32]) -> Result<u32> {
    let Some(words) = high_bits(remote) else { return Ok(0) };
    let bytes: Vec<u8> = words.into_iter().flat_map(u64::to_ne_bytes).collect();
    call.memory_at_once().write(call.arg(4), &bytes).map(|()| START_HIGH_FDS)
}

/// A bit for each descriptor below 1024.
pub(crate) fn bits(numbers: &[i32]) -> [u64; REMOTE_FD_WORDS] {
    bits_from(0, numbers)
}

/// A bit for each from there on, if there is one.
pub(crate) fn high_bits(numbers: &[i32]) -> Option<[u64; HIGH_FD_WORDS]> {
    let is_high = |number: &i32| number.cast_unsigned() as usize >= 64 * REMOTE_FD_WORDS;
    numbers.iter().any(is_high).then(|| bits_from(REMOTE_FD_WORDS, numbers))
}

fn bits_from<const WORDS: usize>(first_word: usize, numbers: &[i32]) -> [u64; WORDS] {
    let mut words = [0; WORDS];
    for number in numbers {
        let number = usize::try_from(*number).unwrap_or(usize::MAX);
        if let Some(word) = words.get_mut((number / 64).wrapping_sub(first_word)) {
            *word |= 1 << (number % 64);
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bits_ignore_what_is_out_of_range() {
        let words = bits(&[0, 64, 1023, 1024, -1]);
        assert_eq!((words[0], words[1], words[15]), (1, 1, 1 << 63));
        assert_eq!(high_bits(&[0, 1023]), None);
        let words = high_bits(&[0, 1025, 65535, 65536]).unwrap();
        assert_eq!((words[0], words[1], words[HIGH_FD_WORDS - 1]), (2, 0, 1 << 63));
    }

    #[test]
    fn paths_leave_room_for_their_zeros() {
        let mut into = [0; 2 * PATH_BYTES];
        assert_eq!(fill(&mut into, &[b'a'; PATH_BYTES], b"a"), Err(Errno::NAMETOOLONG));
        assert_eq!(fill(&mut into, b"a", &[b'a'; PATH_BYTES]), Err(Errno::NAMETOOLONG));
        let (path, name) = ([b'a'; PATH_BYTES - 1], [b'b'; PATH_BYTES - 1]);
        assert_eq!(fill(&mut into, &path, &name), Ok(2 * PATH_BYTES));
        assert_eq!((into[PATH_BYTES - 1], into[2 * PATH_BYTES - 1]), (0, 0));
        assert_eq!(fill(&mut into, b"/a", b"b"), Ok(5));
        assert_eq!(&into[..5], b"/a\0b\0");
    }
}
