//! `OP_FORK_*`: a child is prepared, made by the host, and bound.
//!
//! ```text
//! parent: FORK_PREPARE -> pid      clone      FORK_DONE(pid, host)  -> claim
//! child:                             `------- FORK_CHILD(pid)       -> bound, if the claim agrees
//! ```
//! A child that nobody may want to hold or to send away does not ring: its parent gets PID and slot for it before the
//! clone, and puts them into its own memory. There the daemon finds them when the parent names the host process, as a
//! proof that it has a copy of the parent's memory, and binds it. What the child asks before that is kept.
//!
//! A parent that dies between the first and the last leaves no child that rings ([`Node::settle_unnamed`]); one that does
//! not is found by its word ([`Node::find_unnamed`]), as it is when its parent stops.
//! Neither word is believed alone: the parent could name another's process, a stranger could take
//! the child's number. The kernel vouches for who rings, the parent for whom it made.

use crate::balance::Settled;
use crate::call::{Caller, DoorbellCall, errno_of};
use crate::limits::NO_ROOM;
use crate::node::{Local, Node, Pending, State};
use crate::remote::{Dismissal, RemoteTable};
use crate::shared::Replica;
use crate::slots::SlotIndex;
use dunix_guest_abi::doorbell::{ChildInfo, FORK_RINGS, FORK_SLOT_SHIFT};
use dunix_guest_abi::layout;
use dunix_ids::Pid;
use dunix_linux::{Errno, Result};
use dunix_proc_table::{ProcTable, limits::PROCESSES_MAX};
use dunix_wire::processes::{Credentials, ExitStatus, Rusage};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// clone(2): the child is its maker's sibling.
const CLONE_PARENT: u64 = 0x8000;
/// The child has its maker's table of descriptors.
const CLONE_FILES: u64 = 0x400;
/// And its root, working directory and umask.
const CLONE_FS: u64 = 0x200;

impl Node {
    pub(crate) fn handle_fork_prepare(self: &Arc<Node>, call: DoorbellCall) {
        let has_to_wait = |pid: &Pid| {
            let paging = self.look(|state| state.paging_of(*pid));
            paging.is_some_and(|paging| !paging.allows_forks() || call.arg(3) != 0)
        };
        let Some(pid) = call.caller().ok().map(|caller| caller.pid).filter(has_to_wait) else {
            return self.make_numbered(call, Node::prepare_fork);
        };
        // The child would find zeros where pages are missing, or get those that are to be wiped.
        let node = self.clone();
        self.after_pages(pid, move || node.make_numbered(call, Node::prepare_fork));
    }

    fn prepare_fork(&self, call: &DoorbellCall) -> Result<i64> {
        // The low byte of clone's flags; a sibling has its maker's.
        let exit_signal = u8::try_from(call.arg(1) & 0xff).ok();
        let exit_signal = exit_signal.filter(|_| call.arg(1) & CLONE_PARENT == 0);
        let Caller { pid: parent, tid, host_pid, .. } = call.caller()?;
        if call.arg(1) & CLONE_FILES != 0 {
            self.tables.note_shared();
        }
        let inherited = self.shared.replicas_of(host_pid);
        let rings = || !inherited.is_empty() || self.rings(parent);
        let word = Some(call.arg(2)).filter(|word| is_fork_word(*word) && !rings());
        let (pid, slot) = self.with(|state, now| {
            if !state.room.is_boundless()
                && let Some(Credentials { uid, .. }) =
                    state.refresh_credentials(parent, self.ids_base)
                && state.lacks_room(uid).is_some()
            {
                return Err(NO_ROOM);
            }
            state.check_share(parent, self.ids_base, ProcTable::count_processes, PROCESSES_MAX)?;
            let (pid, slot) = state.prepare(now, parent, exit_signal, word, inherited)?;
            state.table.set_maker(parent, pid, tid);
            if call.arg(1) & (CLONE_FILES | CLONE_FS) != 0 {
                state.sharers.extend([parent, pid]);
            }
            Ok((pid, slot))
        })?;
        self.refresh_slot(pid);
        let answer = fork_word(pid, slot) | if word.is_none() { FORK_RINGS } else { 0 };
        Ok(answer.cast_signed())
    }

    /// Whether children of a process are to say that they are there before they run anything: those that may
    /// be sent away, that lack pages, or that somebody traces. So are those that inherit memory of several nodes.
    fn rings(&self, parent: Pid) -> bool {
        let (program, paging) = self.look(|state| {
            let program = state.locals.get(&parent).map(|local| local.exe_path.clone());
            (program, state.paging_of(parent))
        });
        paging.is_some()
            || self.tracing.concerns(parent)
            || self.mesh.is_some()
                && program.is_none_or(|program| self.policy.may_send_child(&program))
    }

    pub(crate) fn handle_fork_done(self: &Arc<Node>, call: DoorbellCall) {
        let result = self.fork_done(&call);
        call.conclude(result);
    }

    fn fork_done(self: &Arc<Node>, call: &DoorbellCall) -> Result<i64> {
        let parent = call.caller()?.pid;
        let child = call.pid_arg(1)?.ok_or(Errno::INVAL)?;
        let host_pid = u32::try_from(call.arg(2)).map_err(|_| Errno::INVAL)?;
        self.name_child(parent, child, host_pid)?;
        Ok(self.rest_after_fork(parent, child))
    }

    /// Takes a parent's word that a host process is its child; 0: there is none.
    fn name_child(self: &Arc<Node>, parent: Pid, child: Pid, host_pid: u32) -> Result<()> {
        self.identify(host_pid);
        // Whoever has the word lives: an end of this number from before was another's, one from after is the child's.
        let before = self.with(|state, _| state.take_early_end(child, host_pid));
        let has_word = host_pid != 0 && self.has_fork_word(parent, child, host_pid);
        let done = self.with(|state, now| {
            let prepared =
                state.locals.get(&child).is_some_and(|local| local.forked_by == Some(parent));
            if !prepared {
                return Err(Errno::SRCH);
            }
            if host_pid == 0 {
                let remote = state.unmake(now, child).map(Box::new);
                return Ok(remote.map_or(Done::Nothing, Done::Unmade));
            }
            // A claim without the word is somebody else's mere allegation.
            let is_claimed = !has_word && state.claims.contains_key(&host_pid);
            if state.table.from_host(host_pid).is_some() || is_claimed {
                return Err(Errno::EXIST);
            }
            let after = state.take_early_end(child, host_pid);
            let (early, done) = if has_word {
                state.claims.remove(&host_pid);
                state.bind_child(now, child, host_pid)?;
                (after, Done::Bound)
            } else {
                state.claims.insert(host_pid, child);
                (after.or(before), Done::Nothing)
            };
            Ok(early.map_or(done, |(status, rusage)| Done::Ended(status, rusage)))
        })?;
        if host_pid != 0 {
            self.counts.count_fork();
            self.announce(|| crate::ProcessEvent::Started { pid: child, parent });
        }
        match done {
            // The child has ended before its parent could name it.
            Done::Ended(status, rusage) => self.host_ended(host_pid, status, rusage),
            Done::Bound => {
                if self.mesh.is_some() {
                    self.nursery.add_at_doorbell(child);
                }
                self.arrived.notify_waiters();
            }
            Done::Unmade(remote) => self.release_remote(child, *remote),
            Done::Nothing => {}
        }
        Ok(())
    }

    /// The maker of a child with memory of its own waits for its exec or end (`CLONE_VFORK`), wherever the two are by then.
    pub(crate) fn handle_executed(&self, call: DoorbellCall) {
        let Ok(Some(child)) = call.pid_arg(1) else { return call.refuse(Errno::SRCH) };
        self.with(|state, now| {
            let token = state.expect_reply(Pending::Executed(call, child));
            state.table.has_executed(now, token, child);
        });
    }

    /// It has not come to that yet. The maker waits on its slot, where a move finds it.
    pub(crate) fn await_exec(&self, call: DoorbellCall, child: Pid) {
        if let Ok(maker) = call.caller() {
            self.with(|state, now| {
                // It asks again at each event of its process, and at the end of each watch: those would add up.
                if !state.will_wake(maker.pid, child) {
                    let token = state.expect_reply(Pending::Sleeper(maker.pid, child));
                    state.table.watch_exec(now, token, child);
                }
            });
        }
        call.refuse(Errno::AGAIN);
    }

    /// Whether a host process has the word of a child of `parent` that does not ring: only who has a copy
    /// of that process's memory, or shares it, has it there.
    fn has_fork_word(&self, parent: Pid, child: Pid, host_pid: u32) -> bool {
        let word = self.look(|state| {
            let local = state.locals.get(&child).filter(|it| it.forked_by == Some(parent))?;
            Some((local.fork_word?, fork_word(child, local.slot)))
        });
        word.is_some_and(|(at, word)| {
            dunix_linux::guest_memory::GuestMemory::of(host_pid).read_plain(at) == Ok(word)
        })
    }

    /// A process cannot name the children that it has asked for any more: they are found, or given up.
    pub(crate) fn settle_unnamed(&self, parent: Pid) {
        self.find_unnamed(parent);
        while let Some((child, remote)) = self.with(|state, now| {
            let (child, _) = state.unnamed_children(parent).next()?;
            Some((child, state.unmake(now, child)?))
        }) {
            // Its parent may have closed these since.
            self.release_remote(child, remote);
        }
    }

    /// Finds the children that a process has made, and not named before it ended, if they do not ring. Ends those whose
    /// name is in doubt.
    fn find_unnamed(&self, parent: Pid) {
        for (host_pid, words) in self.hosts_with_words(parent) {
            // Threads that forked at the same time: which of them made it nobody can tell any more.
            let [child] = words[..] else {
                crate::launch::kill(host_pid);
                continue;
            };
            // It lives on as any child does whose parent has ended.
            let bound = self.with(|state, now| state.bind_child(now, child, host_pid).map(drop));
            tracing::debug!(node = %self.id, %child, host_pid, ?bound, "found by its word");
        }
    }

    /// A process has stopped, perhaps within a fork. Children that run already are named without it, unless there is a doubt: they are to stop
    /// with their group, and else to go on.
    pub(crate) fn name_children_of_stopped(self: &Arc<Node>, parent: Pid) {
        let rings = |(_, local): (Pid, &Local)| local.fork_word.is_none();
        // One that rings may have a copy of another's word, and no other.
        if self.look(|state| state.unnamed_children(parent).any(rings)) {
            return;
        }
        for (host_pid, words) in self.hosts_with_words(parent) {
            if let [child] = words[..] {
                let named = self.name_child(parent, child, host_pid);
                tracing::debug!(node = %self.id, %child, host_pid, ?named, "found by its word");
            }
        }
    }

    /// The host processes without a name that have words of a parent's unnamed children, each with those that are unnamed still when it is its turn.
    fn hosts_with_words(&self, parent: Pid) -> impl Iterator<Item = (u32, Vec<Pid>)> {
        let unnamed = self.look(|state| state.unnamed(parent));
        let hosts = (!unnamed.is_empty()).then(crate::host::all_processes).into_iter().flatten();
        let is_free = |host_pid: &u32| {
            self.look(|state| {
                state.table.from_host(*host_pid).is_none() && !state.claims.contains_key(host_pid)
            })
        };
        hosts.filter(is_free).filter_map(move |host_pid| {
            let has_word = |child: &Pid| self.has_fork_word(parent, *child, host_pid);
            let words: Vec<Pid> = unnamed.iter().copied().filter(has_word).collect();
            (!words.is_empty()).then_some((host_pid, words))
        })
    }

    /// Binds the child that rings, or gives the call back until its parent has spoken.
    pub(crate) fn try_fork_child(
        self: &Arc<Node>,
        call: DoorbellCall,
    ) -> core::result::Result<(), DoorbellCall> {
        let host_tid = call.host_tid();
        let Ok(Some(pid)) = call.pid_arg(1) else {
            call.refuse(Errno::SRCH);
            return Ok(());
        };
        let bound = self.with(|state, now| {
            if !state.locals.contains_key(&pid) {
                return Some(Err(Errno::SRCH));
            }
            if state.claims.get(&host_tid) != Some(&pid) {
                return None;
            }
            state.claims.remove(&host_tid);
            Some(state.bind_child(now, pid, host_tid))
        });
        match bound {
            None => return Err(call),
            // Nobody's: its parent died within fork(2), before it could name it, which is as if it had died before.
            Some(Err(_)) => call.end_caller(),
            // Those that were known when the pages were lost have been killed.
            Some(Ok(_)) if self.look(|state| state.lacks_lost_pages(pid)) => call.end_caller(),
            Some(Ok(info)) => {
                let written = call.memory().write_plain(call.arg(2), &info);
                self.tracing.named();
                let node = self.clone();
                // It has run nothing yet, and runs nothing here if it is placed elsewhere.
                // Signals that were held for it come first: their senders have been answered.
                let let_run = move || node.conclude_in_order(call, written.map(|()| 0));
                if self.inherits_memory(pid) {
                    self.place_heir(pid);
                    let_run();
                } else {
                    self.place_new_child(pid, let_run);
                }
                self.arrived.notify_waiters();
            }
        }
        Ok(())
    }
}

/// What a parent's word on its child has led to.
enum Done {
    Nothing,
    Unmade(Box<RemoteTable>),
    Bound,
    Ended(ExitStatus, Rusage),
}

/// What a child has in its fork word.
fn fork_word(pid: Pid, slot: SlotIndex) -> u64 {
    u64::from(pid.get()) | u64::from(slot.get()) << FORK_SLOT_SHIFT
}

/// Whether an address is that of a fork word in the state of a thread, where only the shim writes.
fn is_fork_word(address: u64) -> bool {
    let at = address.wrapping_sub(layout::THREADS_START) % layout::THREAD_BYTES;
    (layout::THREADS_START..layout::THREADS_END).contains(&address)
        && at == layout::THREAD_STATE + layout::THREAD_FORK_WORD
}

impl State {
    /// The children that a process has asked for and not named, and that do not ring.
    fn unnamed(&self, parent: Pid) -> Vec<Pid> {
        let children = self.unnamed_children(parent);
        children.filter(|(_, local)| local.fork_word.is_some()).map(|(child, _)| child).collect()
    }

    fn unnamed_children(&self, parent: Pid) -> impl Iterator<Item = (Pid, &Local)> {
        self.all_unnamed().filter(move |(_, local)| local.forked_by == Some(parent))
    }

    /// A child never was.
    fn unmake(&mut self, now: Duration, child: Pid) -> Option<RemoteTable> {
        self.table.fork_failed(now, child);
        self.forget(child).map(|local| local.remote)
    }

    fn prepare(
        &mut self,
        now: Duration,
        parent: Pid,
        exit_signal: Option<u8>,
        fork_word: Option<u64>,
        inherited: Vec<Arc<Replica>>,
    ) -> Result<(Pid, SlotIndex)> {
        if self.is_shutting_down {
            return Err(Errno::AGAIN);
        }
        let local = self.locals.get(&parent).ok_or(Errno::SRCH)?;
        let (exe_path, remote) = (local.exe_path.clone(), local.remote.for_child());
        let (exe, wish, ipc) = (local.exe.clone(), local.wish, local.ipc.for_child());
        let (working_set, is_within_baseline) =
            (local.working_set.clone(), local.is_within_baseline);
        let placed = "its parent made it here by fork".into();
        let paging = self.paging_of(parent);
        let slot = self.slots.take().ok_or(Errno::AGAIN)?;
        let born = match exit_signal {
            Some(signal) => self.table.fork(now, parent, signal),
            None => self.table.fork_sibling(now, parent),
        };
        match born {
            Ok(pid) => {
                let forked_by = Some(parent);
                let local = Local {
                    slot,
                    slot_is_lent: false,
                    ipc,
                    mapping: Vec::new(),
                    inherited,
                    is_executing_away: false,
                    was_taken_from: false,
                    got_privileges: false,
                    errands: Default::default(),
                    forked_by,
                    fork_word,
                    ticket: None,
                    exe_path,
                    exe,
                    wish,
                    is_young: true,
                    is_within_baseline,
                    settled: Settled::now(),
                    placed,
                    leaves_for: None,
                    exec_decision: None,
                    remote,
                    paging,
                    working_set,
                    peaks_kib: [0; 2],
                    lacks_first_thread: false,
                    is_ending: false,
                    dismissal: Dismissal::default(),
                };
                self.locals.insert(pid, local);
                self.unbound.insert(pid, Instant::now());
                Ok((pid, slot))
            }
            Err(errno) => {
                self.slots.give_back(slot);
                Err(errno_of(errno))
            }
        }
    }

    fn bind_child(&mut self, now: Duration, pid: Pid, host_pid: u32) -> Result<ChildInfo> {
        self.table.bind_host(now, pid, host_pid).map_err(errno_of)?;
        self.table.set_start(pid, crate::host::unix_seconds());
        self.note_early_stops(now, pid, host_pid);
        let local = self.locals.get_mut(&pid).ok_or(Errno::SRCH)?;
        local.forked_by = None;
        self.unbound.remove(&pid);
        Ok(ChildInfo { slot: local.slot.get(), flags: 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fork_word_is_in_the_state_of_a_thread_and_nowhere_else() {
        let first = layout::THREADS_START + layout::THREAD_STATE + layout::THREAD_FORK_WORD;
        assert!(is_fork_word(first) && is_fork_word(first + 7 * layout::THREAD_BYTES));
        for wrong in [0, first - 8, first + 1, first - layout::THREAD_BYTES, layout::DATA_START] {
            assert!(!is_fork_word(wrong), "{wrong:x}");
        }
        assert!(!is_fork_word(first + layout::THREADS_END - layout::THREADS_START));
    }
}
