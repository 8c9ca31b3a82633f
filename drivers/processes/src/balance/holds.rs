//! What keeps a process at its node, though it could move and another node would do better by it.

use crate::config::Priority;
use crate::host;
use crate::moving::{Area, are_pairs, shared_areas_of};
use crate::node::Node;
use dunix_ids::Pid;
use dunix_linux::cpu_clocks::user_and_system;
use dunix_placement::serves;

/// Who has more sockets has not all of them for himself.
const OWN_ENDS_MAX: usize = 64;

/// What a process is to leave for.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) enum Need {
    /// A processor, or answers that come sooner.
    #[default]
    Speed,
    /// Else somebody is killed.
    Memory,
}

impl Node {
    /// Whether a process is to stay. CPUs that it has chosen mean nothing elsewhere, and io_submit(2) does not work from afar.
    /// A server that is moved from its connections serves nobody better.
    pub(super) fn holds_to_here(&self, pid: Pid, need: Need) -> bool {
        let Some(host_pid) = self.look(|state| state.host_pid(pid)) else { return false };
        Priority::of(host_pid).is_bound
            || need == Need::Speed
                && self.has_served(pid, host_pid)
                && self.has_partners(pid, host_pid)
            || shared_areas_of(host_pid).is_ok_and(|areas| areas.iter().any(Area::is_aio_ring))
    }

    /// Whether it [has](serves) since this was asked last.
    fn has_served(&self, pid: Pid, host_pid: u32) -> bool {
        let now = user_and_system(host_pid).unwrap_or_default();
        let before = self.with(|state, _| {
            Some(std::mem::replace(&mut state.locals.get_mut(&pid)?.settled.spent, now))
        });
        let [user, system] = before.unwrap_or_default();
        serves(now[0].saturating_sub(user), now[1].saturating_sub(system))
    }

    /// Whether it has sockets of this node that would stay here. Pairs of which it has both ends go along, as do epoll sets, counters and timers.
    fn has_partners(&self, pid: Pid, host_pid: u32) -> bool {
        let Some(remote) = self.look(|state| Some(state.locals.get(&pid)?.remote.snapshot()))
        else {
            return false;
        };
        let sockets: Vec<_> = host::objects_of(host_pid)
            .filter(|number| remote.get(*number).is_none())
            .filter_map(|number| host::link(host_pid, &format!("fd/{number}")).ok())
            .filter(|link| link.starts_with(b"socket:") && remote.relayed_to(link).is_none())
            .take(OWN_ENDS_MAX + 1)
            .collect();
        sockets.len() > OWN_ENDS_MAX || !are_pairs(&sockets)
    }
}
