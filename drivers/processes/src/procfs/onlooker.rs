//! Who may know what goes on inside a process: ptrace(2), "access mode checking", with the ids for files (`PTRACE_MODE_READ_FSCREDS`).
//!
//! Root may, whatever his capabilities. The files of a process that is not dumpable are his (proc(5)).

use crate::host::{TRACE_ANY, link};
use crate::node::Node;
use dunix_ids::Pid;
use dunix_wire::processes::ProcFile;

/// Who asks for a file about a process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Onlooker {
    pub(super) user: u32,
    /// `None` for root, who needs none, and for a thread that is gone.
    rights: Option<Rights>,
    /// His process, if he looks at process 1 and has the root and the mounts with which guests begin: they are that one's, too.
    pub(super) like_init: Option<Pid>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Rights {
    group: u32,
    capabilities: u64,
    /// See [`Node::own_users`].
    own_users: Option<u64>,
}

impl Onlooker {
    /// One of whom no more is known.
    pub(super) const fn of_user(user: u32) -> Onlooker {
        Onlooker { user, rights: None, like_init: None }
    }
}

impl Node {
    /// A thread of this node, which is this user for files, and looks `at` a process.
    pub(super) fn onlooker(&self, user: u32, host_tid: u32, at: Pid) -> Onlooker {
        let like_init = (at == Pid::INIT).then(|| self.unconfined(host_tid)).flatten();
        if user == 0 {
            return Onlooker { like_init, ..Onlooker::of_user(user) };
        }
        let rights = self.rights_of_any(host_tid).ok().and_then(|its| {
            let own_users = self.own_users(host_tid).ok()?;
            Some(Rights { group: its.fs_ids[1], capabilities: its.capabilities, own_users })
        });
        Onlooker { user, rights, like_init }
    }

    /// The process of a thread, unless that has a root or mounts of its own.
    fn unconfined(&self, host_tid: u32) -> Option<Pid> {
        let root = self.below_root(link(host_tid, "root").ok()?);
        let pid = self.look(|state| Some(state.caller(host_tid)?.pid));
        pid.filter(|_| root == b"/" && self.has_own_mounts(host_tid) == Ok(false))
    }

    pub(super) fn may_look_into(&self, file: &ProcFile, who: Onlooker) -> bool {
        let Some(rights) = who.rights.filter(|_| who.user == file.uid) else {
            return who.user == 0;
        };
        // Those of one user namespace of their own are at one node.
        let is_within_reach = rights.own_users.is_none() || {
            let host_pid = self.look(|state| state.host_pid(file.process));
            host_pid.is_some_and(|it| self.own_users(it) == Ok(rights.own_users))
        };
        let has_enough = file.needs.is_some_and(|(group, capabilities)| {
            group == rights.group && capabilities & !rights.capabilities == 0
        });
        is_within_reach && (has_enough || rights.capabilities & TRACE_ANY != 0)
    }
}
