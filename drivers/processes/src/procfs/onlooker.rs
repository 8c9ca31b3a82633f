//! Who may know what goes on inside a process: ptrace(2), "access mode checking", with the ids for files (`PTRACE_MODE_READ_FSCREDS`).
//!
//! Root may, whatever his capabilities. The files of a process that is not dumpable are his (proc(5)).

use crate::host::TRACE_ANY;
use crate::node::Node;
use dunix_wire::processes::ProcFile;

/// Who asks for a file about a process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Onlooker {
    pub(super) user: u32,
    /// `None` for root, who needs none, and for a thread that is gone.
    rights: Option<Rights>,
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
        Onlooker { user, rights: None }
    }
}

impl Node {
    /// A thread of this node, which is this user for files.
    pub(super) fn onlooker(&self, user: u32, host_tid: u32) -> Onlooker {
        if user == 0 {
            return Onlooker::of_user(user);
        }
        let rights = self.rights_of_any(host_tid).ok().and_then(|its| {
            let own_users = self.own_users(host_tid).ok()?;
            Some(Rights { group: its.fs_ids[1], capabilities: its.capabilities, own_users })
        });
        Onlooker { user, rights }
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
