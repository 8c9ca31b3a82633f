//! `OP_GROUP`: the threads of a process group or of a user, for whose priorities a guest asks.
//!
//! Each node is asked once. A process that moves meanwhile may be missed, as one is that forks meanwhile.

use crate::call::DoorbellCall;
use crate::host::Status;
use crate::node::Node;
use dunix_guest_abi::doorbell::{OF_USER, PROCESSES_MAX};
use dunix_ids::Pid;
use dunix_linux::{Errno, Result};
use dunix_wire::processes::{Kin, ProcessesAnswer, ProcessesCall};
use std::collections::BTreeMap;
use std::sync::Arc;

impl Node {
    pub(crate) fn handle_group(self: &Arc<Node>, call: DoorbellCall) {
        let node = self.clone();
        self.runtime.spawn(async move {
            let told = node.tell_threads(&call).await;
            call.conclude(told);
        });
    }

    /// Those of this node, as [`ProcessesCall::Threads`] says.
    pub(crate) async fn threads_here(self: &Arc<Node>, of: Kin, after: u32) -> Vec<Pid> {
        let node = self.clone();
        // The host's files wait for locks of the process that they tell of.
        let members = self.runtime.spawn_blocking(move || node.processes_here(of));
        let members = members.await.unwrap_or_default();
        let mut threads: Vec<Pid> = self.look(|state| {
            let threads = members.into_iter().flat_map(|pid| state.table.threads_of(pid));
            threads.filter(|id| id.get() > after && state.table.to_host(*id).is_some()).collect()
        });
        threads.sort_unstable();
        threads.truncate(PROCESSES_MAX);
        threads
    }

    async fn tell_threads(self: &Arc<Node>, call: &DoorbellCall) -> Result<i64> {
        let (of, after) = (self.kin_of(call)?, call.int_arg(4).cast_unsigned());
        let room = usize::try_from(call.arg(3)).unwrap_or(0).min(PROCESSES_MAX);
        let mut by_node = vec![self.threads_here(of, after).await];
        for answer in self.ask_all(&ProcessesCall::Threads { of, after }).await {
            if let ProcessesAnswer::Threads(threads) = answer {
                by_node.push(threads);
            }
        }
        let placed = by_node.iter().enumerate();
        let placed: BTreeMap<Pid, usize> = placed
            .flat_map(|(place, threads)| threads.iter().map(move |id| (*id, place)))
            .collect();
        let mut lowest: Vec<(Pid, usize)> = placed.into_iter().take(room).collect();
        // Who changes them goes to each node once.
        lowest.sort_by_key(|(_, place)| *place);
        let bytes: Vec<u8> = lowest.iter().flat_map(|(id, _)| id.get().to_ne_bytes()).collect();
        call.memory().write(call.arg(2), &bytes)?;
        i64::try_from(lowest.len()).map_err(|_| Errno::INVAL)
    }

    fn kin_of(&self, call: &DoorbellCall) -> Result<Kin> {
        let caller = call.caller()?;
        if call.arg(1) & OF_USER == 0 {
            let own = || self.look(|state| state.table.group(caller.pid));
            return call.pid_arg(1)?.or_else(own).map(Kin::Group).ok_or(Errno::SRCH);
        }
        Ok(Kin::User(match call.int_arg(1) {
            -1 => Status::of(caller.host_tid, self.ids_base)?.uids[0],
            user => user.cast_unsigned(),
        }))
    }

    fn processes_here(&self, of: Kin) -> Vec<Pid> {
        let user = match of {
            Kin::Group(group) => return self.look(|state| state.table.group_here(group)),
            Kin::User(user) => user,
        };
        let all: Vec<(Pid, u32)> = self.look(|state| {
            state.locals.keys().filter_map(|pid| Some((*pid, state.host_pid(*pid)?))).collect()
        });
        let is_his = |host| Status::of(host, self.ids_base).is_ok_and(|it| it.uids[0] == user);
        all.into_iter().filter(|(_, host)| is_his(*host)).map(|(pid, _)| pid).collect()
    }
}
