//! `OP_EXEC`: an image asks to be replaced, here or at another node.

use crate::call::DoorbellCall;
use crate::config::{Decision, PlaceQuestion, PlaceWish, Placement, Policy, Priority, StayHere};
use crate::host;
use crate::node::{Node, State, Ticket, TicketExe};
use crate::remote::{Destination, MEMORY_FOLDER};
use dunix_guest_abi::doorbell::{EXEC_BRIEF, EXEC_KEEPS_PROGRAM, ExecRequest, PATH_BYTES};
use dunix_ids::Pid;
use dunix_linux::{Errno, Result};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::Arc;

impl Node {
    pub(crate) fn handle_exec(self: &Arc<Node>, call: DoorbellCall) {
        let Ok(caller) = call.caller() else { return call.refuse(Errno::SRCH) };
        let wish = self.look(|state| Some(state.locals.get(&caller.pid)?.wish)).unwrap_or_default();
        let (request, ticket) = match read_request(&call, self.ids_base, wish) {
            Ok(read) => read,
            Err(errno) => return call.refuse(errno),
        };
        self.child_executes(caller.pid);
        if ticket.exe.held().is_some_and(|exe| self.may_give_privileges(exe)) {
            return self.look_for_privileges(call, request, ticket);
        }
        self.exec_placed(call, request, ticket);
    }

    /// A program that gives privileges starts here, where the kernel knows who executes it.
    fn look_for_privileges(
        self: &Arc<Node>,
        call: DoorbellCall,
        request: ExecRequest,
        mut ticket: Ticket,
    ) {
        call.expect_copy();
        let node = self.clone();
        // Looks at the file, which may wait for this thread.
        self.runtime.spawn_blocking(move || {
            let shim = match (ticket.exe.held(), call.caller()) {
                (Some(exe), Ok(caller)) => node.privileged_shim(caller, exe),
                _ => Ok(None),
            };
            match shim {
                Ok(_) if !call.is_pending() => {}
                Ok(None) => node.exec_placed(call, request, ticket),
                Ok(shim) => {
                    (ticket.shim, ticket.kept_shim) = (shim, None);
                    node.exec_here(call, ticket, "its file gives it privileges".into());
                }
                Err(errno) => call.refuse(errno),
            }
        });
    }

    fn exec_placed(self: &Arc<Node>, call: DoorbellCall, request: ExecRequest, ticket: Ticket) {
        let Ok(caller) = call.caller() else { return call.refuse(Errno::SRCH) };
        if self.look(|state| state.is_gathered(caller.pid)) {
            return self.exec_here(call, ticket, "its tree is wanted for a checkpoint".into());
        }
        let is_pinned = |state: &State| Some(state.locals.get(&caller.pid)?.settled.is_pinned);
        // A node that was named for this very process goes before all but `spread` in the new environment.
        let asks_to_go = PlaceWish::of_flags(request.flags) == Some(PlaceWish::Spread);
        if !asks_to_go && self.look(is_pinned) == Some(true) {
            return self.exec_here(call, ticket, "this node was asked for".into());
        }
        let may_go = self.mesh.is_some() && !self.tracing.concerns(caller.pid);
        // They would run on beside a program that starts elsewhere. Who has none makes none while he waits.
        if may_go && self.look(|state| state.table.has_further_threads(caller.pid)) {
            let ticket = Ticket { is_unplaced: ticket.wish != PlaceWish::Local, ..ticket };
            return self.exec_here(call, ticket, "it had threads, which its exec has ended".into());
        }
        let exe_path = ticket.exe_path.clone();
        if may_go && self.below_root(exe_path.clone()).starts_with(MEMORY_FOLDER) {
            return self.exec_here(call, ticket, "its program is in this node's /dev/shm".into());
        }
        let (wish, priority) = (ticket.wish, Priority::of(caller.host_tid));
        let (pid, is_root) = (caller.pid, false);
        let (host_pid, parent_host_pid, brood) = self.look(|state| {
            let parent = state.table.parent(pid).and_then(|parent| state.host_pid(parent));
            (state.host_pid(pid), parent, state.table.brood(pid))
        });
        let question = PlaceQuestion {
            pid,
            exe_path,
            is_root,
            host_pid,
            parent_host_pid,
            brood,
            wish,
            priority,
        };
        let is_brief = request.flags & EXEC_BRIEF != 0;
        let earlier = if is_brief { None } else { self.replace_decision(caller.pid, None) };
        let Decision { placement, why } = match may_go {
            true => earlier.unwrap_or_else(|| self.policy.place(&question)),
            false => StayHere.place(&question),
        };
        match placement {
            Placement::At(node) | Placement::OnlyAt(node) if node != self.id => {
                if is_brief {
                    self.replace_decision(caller.pid, Some(Decision { placement, why }));
                    return call.refuse(Errno::REMOTE);
                }
                let must = matches!(placement, Placement::OnlyAt(_));
                self.exec_at(Destination { node, must, why }, question, call, request, ticket);
            }
            _ => self.exec_here(call, ticket, why),
        }
    }

    fn replace_decision(&self, pid: Pid, next: Option<Decision>) -> Option<Decision> {
        self.with(|state, _| {
            std::mem::replace(&mut state.locals.get_mut(&pid)?.exec_decision, next)
        })
    }

    /// Grants the exec: the caller gets the shim, its next image the ticket's program.
    pub(crate) fn exec_here(&self, call: DoorbellCall, ticket: Ticket, why: String) {
        let (shim, kept) = (ticket.shim.clone(), ticket.kept_shim);
        let granted = call.caller().and_then(|caller| {
            self.with(|state, _| {
                let local = state.locals.get_mut(&caller.pid).ok_or(Errno::SRCH)?;
                local.placed = why.into();
                Ok(local.ticket.replace(ticket))
            })
        });
        match granted.map(drop) {
            Ok(()) => match shim {
                Some(privileged) => call.answer_fd(privileged.as_fd()),
                None => self.answer_with_shim(call, kept),
            },
            Err(errno) => call.refuse(errno),
        }
    }

    /// Answers with a descriptor of the file that has shim and arena. To give one takes three wakes, two of them on other processors; so one will do that
    /// the caller has `kept`.
    pub(crate) fn answer_with_shim(&self, call: DoorbellCall, kept: Option<u32>) {
        match kept {
            Some(number) => call.answer(number.into()),
            None => call.answer_fd(self.arena.as_fd()),
        }
    }

    pub(crate) fn handle_exec_failed(&self, call: DoorbellCall) {
        if let Ok(caller) = call.caller() {
            // Not within the state: the close of its program may wait for the tree.
            drop(self.with(|state, _| state.locals.get_mut(&caller.pid)?.ticket.take()));
            self.arrived.notify_waiters();
        }
        call.answer(0);
    }
}

/// Reads and checks what the guest asks for.
fn read_request(
    call: &DoorbellCall,
    ids_base: u32,
    inherited: PlaceWish,
) -> Result<(ExecRequest, Ticket)> {
    let request: ExecRequest = call.memory_at_once().read_plain(call.arg(1))?;
    let exec_fn = call.memory_at_once().read_string(request.exec_fn, PATH_BYTES)?;
    let caller = call.caller()?;
    let (exe, users) = host::take_fd_and_users(caller.host_pid, request.exe_fd, ids_base)?;
    // Other threads may have others.
    let users = users.filter(|_| caller.tid == caller.pid);
    if !exe.may_be_file() {
        return Err(Errno::ACCESS);
    }
    let link = format!("/proc/self/fd/{}", exe.as_fd().as_raw_fd());
    // It may be longer than `PATH_MAX`.
    let exe_path =
        rustix::fs::readlink(link, Vec::new()).map_or_else(|_| exec_fn.clone(), Vec::from);
    // What was read belongs to this caller only if he still waits.
    if !call.is_pending() {
        return Err(Errno::SRCH);
    }
    let wish = PlaceWish::of_flags(request.flags).unwrap_or(inherited);
    let keeps = request.flags & EXEC_KEEPS_PROGRAM != 0;
    let exe = if keeps { TicketExe::Kept(exe, request.exe_fd) } else { TicketExe::Held(exe) };
    let ignored = Some(request.signals_ignored);
    let kept_shim = u32::try_from(request.shim_fd).ok().filter(|_| keeps);
    let ticket = Ticket {
        exe,
        shim: None,
        kept_shim,
        exe_path,
        exec_fn,
        wish,
        is_unplaced: false,
        ignored,
        blocked: request.signals_blocked,
        record_fds: request.record_fds,
        linker: request.linker,
        users,
    };
    Ok((request, ticket))
}
