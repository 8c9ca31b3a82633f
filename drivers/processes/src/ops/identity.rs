//! Parents, groups, sessions, and the host's numbers.

use crate::call::DoorbellCall;
use crate::host::Status;
use crate::node::{Node, Pending, State};
use dunix_guest_abi::doorbell::{OP_FROM_HOST, OP_TGKILL, OP_TO_HOST, TO_MANAGE, TO_WRITE};
use dunix_ids::Pid;
use dunix_linux::{Errno, Result};
use dunix_proc_table::{HostTarget, Token};
use std::os::fd::AsFd;
use std::time::Duration;

impl Node {
    /// The program of a process, which the host takes for the shim.
    pub(crate) fn handle_exe_path(&self, call: DoorbellCall) {
        let result = call.pid_arg(1).and_then(|pid| {
            let pid = pid.ok_or(Errno::SRCH)?;
            let path =
                self.look(|state| state.locals.get(&pid).map(|local| local.exe_path.clone()));
            let path = path.ok_or(Errno::SRCH)?;
            let room = usize::try_from(call.arg(3)).unwrap_or(0);
            let path = path.get(..path.len().min(room)).unwrap_or(&[]);
            call.memory().write(call.arg(2), path)?;
            i64::try_from(path.len()).map_err(|_| Errno::INVAL)
        });
        call.conclude(result);
    }

    pub(crate) fn handle_exe_open(&self, call: DoorbellCall) {
        let pid = call.caller().map(|caller| caller.pid);
        match self.look(|state| state.locals.get(&pid.ok()?)?.exe.clone()) {
            Some(exe) => call.answer_fd(exe.as_fd()),
            None => call.refuse(Errno::NOENT),
        }
    }

    pub(crate) fn handle_getppid(&self, call: DoorbellCall) {
        let parent = call.caller().and_then(|caller| {
            let of = call.pid_arg(1)?.unwrap_or(caller.pid);
            self.look(|state| state.table.parent(of)).ok_or(Errno::SRCH)
        });
        call.conclude(parent.map(|pid| i64::from(pid.get())));
    }

    pub(crate) fn handle_getpgid(&self, call: DoorbellCall) {
        self.ask_about_one(call, |state, now, token, pid| state.table.getpgid(now, token, pid));
    }

    pub(crate) fn handle_getsid(&self, call: DoorbellCall) {
        self.ask_about_one(call, |state, now, token, pid| state.table.getsid(now, token, pid));
    }

    pub(crate) fn handle_setpgid(&self, call: DoorbellCall) {
        let asked = (|| {
            if call.int_arg(2) < 0 {
                return Err(Errno::INVAL);
            }
            Ok((call.caller()?.pid, call.pid_arg(1)?, call.pid_arg(2)?))
        })();
        self.ask(call, asked, |state, now, token, (caller, pid, group)| {
            state.table.setpgid(now, token, caller, pid, group);
        });
    }

    pub(crate) fn handle_setsid(&self, call: DoorbellCall) {
        let caller = call.caller();
        self.ask(call, caller, |state, now, token, caller| {
            state.table.setsid(now, token, caller.pid);
        });
    }

    pub(crate) fn handle_lives(&self, call: DoorbellCall) {
        self.ask_about_one(call, |state, now, token, id| state.table.lives(now, token, id));
    }

    pub(crate) fn handle_to_host(&self, call: DoorbellCall) {
        let asked = call.pid_arg(1).and_then(|pid| pid.ok_or(Errno::SRCH));
        let pid = match asked {
            Ok(pid) => pid,
            Err(errno) => return call.refuse(errno),
        };
        let caller = call.caller().ok().map(|caller| caller.pid);
        match self.look(|state| state.table.to_host(pid)) {
            Some(_) if call.arg(2) != 0 && self.is_leaving_without(caller, pid) => {
                call.refuse(Errno::BUSY);
            }
            Some(_) if call.arg(2) == TO_WRITE && self.is_other_leaving(caller, pid) => {
                call.refuse(Errno::BUSY);
            }
            Some(HostTarget::Process(host) | HostTarget::Thread { thread: host, .. }) => {
                if call.arg(2) == TO_MANAGE
                    && caller != Some(pid)
                    && self.is_being_started(pid, host)
                {
                    return call.refuse(Errno::REMOTE);
                }
                let users = |id| Status::of(id, 0).map(|it| [it.uids[0], it.uids[1]]);
                if call.arg(3) != 0 && users(host) != users(call.host_tid()) {
                    return call.refuse(Errno::PERM);
                }
                call.answer(i64::from(host));
            }
            None => self.with(|state, now| {
                let token = state.expect_reply(Pending::Location(call));
                state.table.locate(now, token, pid);
            }),
        }
    }

    /// Whether a process or thread may have been described already. The caller's own process waits for the caller.
    pub(crate) fn is_leaving_without(&self, caller: Option<Pid>, id: Pid) -> bool {
        let found = self.look(|state| {
            let pid = state.table.process_of(id)?;
            Some((pid, state.host_pid(pid)?, state.locals.get(&pid)?.is_executing_away))
        });
        found.is_some_and(|(pid, host_pid, is_executing_away)| {
            caller != Some(pid) && (is_executing_away || self.halls.has(host_pid))
        })
    }

    /// Whether a move has begun of a process or thread that is not the caller's.
    fn is_other_leaving(&self, caller: Option<Pid>, id: Pid) -> bool {
        self.look(|state| {
            let pid = state.table.process_of(id).filter(|pid| Some(*pid) != caller);
            pid.is_some_and(|pid| state.moves.leaving_by(pid).is_some())
        })
    }

    pub(crate) fn handle_from_host(&self, call: DoorbellCall) {
        let host = u32::try_from(call.arg(1)).unwrap_or(0);
        let pid = self.look(|state| state.last_with_host(host));
        call.answer(pid.map_or(0, |pid| i64::from(pid.get())));
    }

    /// Whether a call is about a child or a thread that its maker has yet to name: it may have said something already.
    pub(crate) fn awaits_name(&self, call: &DoorbellCall) -> bool {
        let is_new_thread = |number| {
            let Ok(Some(tid)) = call.pid_arg(number) else { return false };
            self.look(|state| {
                let own = state.caller(call.host_tid()).map(|caller| caller.pid);
                state.table.process_of(tid) == own && state.table.to_host(tid).is_none()
            })
        };
        let host = u32::try_from(call.arg(1)).unwrap_or(0);
        match call.op() {
            OP_TGKILL => is_new_thread(2),
            OP_TO_HOST => is_new_thread(1),
            OP_FROM_HOST if host != std::process::id() => {
                self.look(|state| state.last_with_host(host).is_none() && state.awaits_word())
            }
            _ => false,
        }
    }

    /// Asks the table about the process that `a1` names, 0 being the caller.
    fn ask_about_one(
        &self,
        call: DoorbellCall,
        ask: impl FnOnce(&mut State, Duration, Token, Pid),
    ) {
        let asked = call.caller().and_then(|caller| Ok(call.pid_arg(1)?.unwrap_or(caller.pid)));
        self.ask(call, asked, ask);
    }

    fn ask<T>(
        &self,
        call: DoorbellCall,
        asked: Result<T>,
        ask: impl FnOnce(&mut State, Duration, Token, T),
    ) {
        match asked {
            Err(errno) => call.refuse(errno),
            Ok(asked) => self.with(|state, now| {
                let token = state.expect_reply(Pending::Call(call));
                ask(state, now, token, asked);
            }),
        }
    }
}
