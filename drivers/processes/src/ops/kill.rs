//! `OP_KILL`, `OP_TGKILL`, `OP_BACKGROUND`, `OP_DEATH_SIGNAL`: signals that guests send, or ask for.

use crate::call::{Caller, DoorbellCall, errno_of};
use crate::node::{Node, Pending};
use crate::terminal::{SIGTTIN, SIGTTOU};
use dunix_guest_abi::doorbell::SigInfo;
use dunix_linux::{Errno, Result};
use dunix_proc_table::{KillTarget, SIGNAL_MAX};
use dunix_wire::processes::SignalInfo;

impl Node {
    pub(crate) fn handle_kill(&self, call: DoorbellCall) {
        let asked = self.kill_target(&call).and_then(|target| {
            Ok((target, signal_arg(&call, 2)?, info_arg(&call, 3, SignalInfo::User)?))
        });
        self.kill(call, asked);
    }

    pub(crate) fn handle_tgkill(&self, call: DoorbellCall) {
        let asked = thread_target(&call).and_then(|target| {
            Ok((target, signal_arg(&call, 3)?, info_arg(&call, 4, SignalInfo::Thread)?))
        });
        self.kill(call, asked);
    }

    /// A background process touches its terminal.
    pub(crate) fn handle_background(&self, call: DoorbellCall) {
        let asked = call.caller().and_then(|caller| match u8::try_from(call.arg(1)) {
            Ok(signal @ (SIGTTIN | SIGTTOU)) => Ok((caller.pid, signal)),
            _ => Err(Errno::INVAL),
        });
        match asked {
            Err(errno) => call.refuse(errno),
            // The foreground has changed since the shim looked: the call just starts again.
            Ok((pid, _)) if !self.look(|state| state.is_background(pid)) => call.answer(0),
            Ok((pid, signal)) => self.with(|state, now| {
                let token = state.expect_reply(Pending::Call(call));
                state.table.background(now, token, pid, signal);
            }),
        }
    }

    /// A process says which signal it wants when its parent ends, or asks.
    pub(crate) fn handle_death_signal(&self, call: DoorbellCall) {
        let result = call.caller().and_then(|Caller { pid, .. }| {
            self.with(|state, _| {
                // A change of users before this call does not count against what it sets.
                state.refresh_credentials(pid, self.ids_base);
                if call.arg(2) != 0 {
                    return state.table.death_signal(pid).map(i64::from).ok_or(Errno::SRCH);
                }
                let signal = u8::try_from(call.arg(1)).map_err(|_| Errno::INVAL)?;
                state.table.set_death_signal(pid, signal).map(|()| 0).map_err(errno_of)
            })
        });
        call.conclude(result);
    }

    fn kill(&self, call: DoorbellCall, asked: Result<(KillTarget, u8, SignalInfo)>) {
        let asked = asked.and_then(|asked| Ok((call.caller()?, asked)));
        let (caller, (target, signal, info)) = match asked {
            Ok(asked) => asked,
            Err(errno) => return call.refuse(errno),
        };
        let own = match self.rights_of(caller.host_tid, self.ids_base) {
            Ok(own) => own.credentials(),
            Err(errno) => return call.refuse(errno),
        };
        self.with(|state, now| {
            if !own.is_privileged {
                state.refresh_targets(target, self.ids_base);
            }
            let token = state.expect_reply(Pending::Call(call));
            state.table.kill_with(now, token, (caller.pid, own), target, signal, info);
        });
    }

    fn kill_target(&self, call: &DoorbellCall) -> Result<KillTarget> {
        let caller = call.caller()?.pid;
        let group = self.look(|state| state.table.group(caller)).ok_or(Errno::SRCH)?;
        KillTarget::of_kill(call.int_arg(1), group).ok_or(Errno::SRCH)
    }
}

fn thread_target(call: &DoorbellCall) -> Result<KillTarget> {
    if call.int_arg(1) < 0 || call.int_arg(2) <= 0 {
        return Err(Errno::INVAL);
    }
    let thread = call.pid_arg(2)?.ok_or(Errno::INVAL)?;
    Ok(KillTarget::Thread { process: call.pid_arg(1)?, thread })
}

fn signal_arg(call: &DoorbellCall, number: usize) -> Result<u8> {
    let signal = u8::try_from(call.int_arg(number)).map_err(|_| Errno::INVAL)?;
    if signal <= SIGNAL_MAX { Ok(signal) } else { Err(Errno::INVAL) }
}

/// The guest's siginfo, if it gives one; only codes that the kernel lets users send.
fn info_arg(call: &DoorbellCall, number: usize, plain: SignalInfo) -> Result<SignalInfo> {
    if call.arg(number) == 0 {
        return Ok(plain);
    }
    let info: SigInfo = call.memory().read_plain(call.arg(number))?;
    match info.code {
        code if code < 0 => Ok(SignalInfo::Queued { code, value: info.value }),
        _ => Err(Errno::PERM),
    }
}
