//! The doorbell's operations, one file a verb.
//!
//! Each handler runs on the doorbell's thread, checks every value that the guest gave, and either
//! answers or hands the call to someone who will. While it is at watched memory [others may run](crate::standby).

mod admit;
mod advise;
mod brief_child;
mod exec;
mod fork;
mod fork_claims;
mod identity;
mod kill;
mod kin;
mod numbers;
mod pages;
mod pidfd;
mod privileges;
mod start;
mod thread;
mod wait;

pub(crate) use admit::Errand;
pub(crate) use brief_child::BriefChildren;
pub(crate) use fork_claims::ForkClaims;
pub(crate) use pidfd::Pidfds;
pub use privileges::FilePrivileges;
pub(crate) use privileges::PrivilegedShim;
pub(crate) use start::{bits, high_bits};

use crate::call::DoorbellCall;
use crate::counts;
use crate::node::Node;
use dunix_guest_abi::doorbell::*;
use std::sync::Arc;

impl Node {
    /// Handles a call whose caller is known, or a complaint.
    pub(crate) fn handle_call(self: &Arc<Node>, mut call: DoorbellCall) {
        let _span = call.enter(self.id);
        match call.op() {
            OP_ADMIT => self.handle_admit(call),
            OP_START => self.handle_start(call),
            OP_FORK_PREPARE => self.handle_fork_prepare(call),
            OP_FORK_DONE => self.handle_fork_done(call),
            OP_THREAD_PREPARE => self.handle_thread_prepare(call),
            OP_THREAD_DONE => self.handle_thread_done(call),
            OP_THREAD_EXIT => self.handle_thread_exit(call),
            OP_EXEC => self.handle_exec(call),
            OP_EXEC_FAILED => self.handle_exec_failed(call),
            OP_WAIT => self.handle_wait(call),
            OP_ENDING => self.handle_ending(call),
            OP_CHILD_POLICY => self.handle_child_policy(call),
            OP_SUBREAPER => self.handle_subreaper(call),
            OP_LIVES if call.arg(2) == LIVES_UNTIL_EXEC => self.handle_executed(call),
            OP_LIVES => self.handle_lives(call),
            OP_DEATH_SIGNAL => self.handle_death_signal(call),
            OP_MOUNTED => self.handle_mounted(call),
            OP_KILL => self.handle_kill(call),
            OP_TGKILL => self.handle_tgkill(call),
            OP_SET_OWNER => self.handle_set_owner(call),
            OP_OWNER => self.handle_owner(call),
            OP_PIPE_SIZE => self.handle_pipe_size(call),
            OP_HALF_CLOSE => self.handle_half_close(call),
            OP_LINGERS => self.handle_lingers(call),
            OP_GETPPID => self.handle_getppid(call),
            OP_GETPGID => self.handle_getpgid(call),
            OP_SETPGID => self.handle_setpgid(call),
            OP_GROUP => self.handle_group(call),
            OP_GETSID => self.handle_getsid(call),
            OP_SETSID => self.handle_setsid(call),
            OP_TO_HOST => self.handle_to_host(call),
            OP_FROM_HOST => self.handle_from_host(call),
            OP_PIDFD_OPEN => self.handle_pidfd_open(call),
            OP_PIDFD => self.handle_pidfd(call),
            OP_PIDFD_GETFD => self.handle_take(call),
            OP_PROCESS_ADVISE => self.handle_process_advise(call),
            OP_PROCESS_RELEASE => self.handle_process_release(call),
            OP_EXE_OPEN => self.handle_exe_open(call),
            OP_EXE_PATH => self.handle_exe_path(call),
            OP_LEARN_CWD => self.handle_learn_cwd(call),
            OP_AWAIT_PAGES => self.handle_await_pages(call),
            OP_AWAIT_PLACING => self.handle_await_placing(call),
            OP_LEARN_SIZE => self.handle_learn_size(call),
            OP_CPUID_SITES => self.handle_cpuid_sites(call),
            OP_LEAVE_BASELINE => self.handle_leave_baseline(call),
            OP_SENT => self.handle_sent(call),
            OP_KNOWS_SENDERS => {
                self.senders.ask();
                call.answer(0);
            }
            OP_PTRACE => self.tracing.request(self, call),
            OP_PROCESSES => self.handle_processes(call),
            OP_DESCRIBE => self.handle_describe(call),
            OP_COMPLAIN => self.handle_complaint(call),
            OP_PROC_NAMES => self.handle_proc_names(call),
            OP_PARKED | OP_SCRIPT_DONE | OP_MOVE_DESCRIPTORS => self.handle_parking(call),
            OP_REMOTE => self.handle_remote(call),
            OP_REMOTE_CANCEL => self.handle_remote_cancel(call),
            OP_REMOTE_FD => self.handle_remote_fd(call),
            OP_NAME_BOUND => self.handle_name_bound(call),
            OP_NAME_CLAIM => self.handle_name_claim(call),
            OP_PASS => self.handle_pass(call),
            OP_RECEIVED => self.handle_received(call),
            OP_BACKGROUND => self.handle_background(call),
            OP_TERMINAL => self.handle_terminal(call),
            OP_OPEN_TERMINAL => self.handle_open_terminal(call),
            op if counts::is_operation(op) => self.extension.handle_call(call),
            op => {
                let text = format!("a process is killed: it asks for {op}, which no shim does");
                self.log_complaint(&call, &text);
                call.end_caller();
            }
        }
    }
}

/// Whether an operation may give a host thread its number in the fabric, for which others wait.
pub(crate) fn may_bind(op: u64) -> bool {
    matches!(op, OP_FORK_DONE | OP_THREAD_DONE | OP_START)
}
