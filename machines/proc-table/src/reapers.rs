//! Who gets the children of a process that ends: the nearest subreaper above it that lives (`PR_SET_CHILD_SUBREAPER` of prctl(2)), else nobody.
//! And children that are born as their maker's siblings (`CLONE_PARENT` of clone(2)).
//!
//! ```text
//!  parent's node:  it ends ──Bequest(all its children)──► reaper's node: they are its children, for all it knows
//!                     └──ParentGone──► child's node ──Adopt(how it is)──►┘ └──ParentChanged──► child's node
//! ```
//! The bequest comes before the word of the parent's end, so that a reaper which waits for a child has that one's children by then. It may be so
//! late that the reaper has waited for one of them already, at whatever node: so that asks after each (`Taken`), and forgets one that is buried.
//!
//! Invariants:
//! - A process knows the subreapers above it, and perhaps some that have just ended: who is turned down by one goes to the next.
//! - A new parent hears of a child's end from the child alone, which has one parent at a time, and only when it has answered: so it waits
//!   for it once, however often it is introduced. Only of a child whose node has died does a bequest tell the end.
//! - Until a new parent has answered, whatever a child says to it follows an `Adopt`: it may come from another node than the first one did.

use crate::{Effect, ProcTable, limits::TOMBSTONE_LIFETIME, process::Process, wait::has_ended};
use alloc::vec::Vec;
use core::time::Duration;
use dunix_ids::{NodeId, Pid};
use dunix_wire::processes::{
    Child, ChildState, Errno, ParentLink, ProcessBody, RunState,
    record::{CHILDREN_MAX, REAPERS_MAX},
    table::ChildChange,
};

impl Process {
    /// The subreapers above the children of a process, the nearest first.
    pub(crate) fn reapers_of_children(&self, pid: Pid) -> Vec<Pid> {
        let own = self.is_subreaper.then_some(pid);
        own.into_iter().chain(self.reapers.iter().copied()).take(REAPERS_MAX).collect()
    }

    /// Whether its parent has not made it, and has not answered yet.
    pub(crate) fn is_new_to_parent(&self) -> bool {
        self.parent.pid != Pid::INIT && self.parent.version == 0
    }

    /// What a new parent is to know of it; not yet that it has ended.
    fn as_child(&self, node: NodeId) -> Child {
        let state = match self.state {
            RunState::Stopped(signal) => ChildState::Stopped { signal, waited: true },
            _ => ChildState::Running,
        };
        Child {
            node,
            version: self.version,
            ran: self.version,
            regrouped: self.version,
            state,
            pgid: self.pgid,
            uid: self.credentials.uid,
            exit_signal: self.exit_signal,
            maker: None,
        }
    }
}

impl ProcTable {
    /// Makes a process a subreaper, or an ordinary one: what its descendants leave becomes its children.
    ///
    /// # Errors
    /// `ESRCH`.
    pub fn set_subreaper(&mut self, now: Duration, pid: Pid, is_one: bool) -> Result<(), Errno> {
        self.begin(now);
        let process = self.processes.get_mut(&pid).ok_or(Errno::ESRCH)?;
        if core::mem::replace(&mut process.is_subreaper, is_one) != is_one {
            process.version += 1;
            self.tell_children_of_parent(pid);
        }
        self.finish();
        Ok(())
    }

    /// Whether a process is a subreaper.
    #[must_use]
    pub fn is_subreaper(&self, pid: Pid) -> bool {
        self.processes.get(&pid).is_some_and(|process| process.is_subreaper)
    }

    /// Gives a new process to its maker's parent.
    pub(crate) fn make_sibling(&mut self, pid: Pid, maker: Pid) {
        let Some(of) = self.processes.get_mut(&maker) else { return };
        of.children.remove(&pid);
        let (parent, exit_signal, reapers) = (of.parent, of.exit_signal, of.reapers.clone());
        let Some(process) = self.processes.get_mut(&pid) else { return };
        (process.exit_signal, process.reapers) = (exit_signal, reapers);
        if parent.pid == Pid::INIT {
            process.parent = ParentLink::ORPHAN;
        } else {
            process.parent = ParentLink { version: 0, ..parent };
            self.introduce(pid);
        }
        self.announce_member(pid, false);
    }

    /// Tells a new parent how its child is.
    pub(crate) fn introduce(&mut self, child: Pid) {
        let Some(process) = self.processes.get_mut(&child) else { return };
        process.version += 1;
        let (parent, entry) = (process.parent, process.as_child(self.config.node).into());
        self.send_process(parent.pid, parent.node, ProcessBody::Adopt { child, entry });
    }

    /// A process has ended that had these children.
    pub(crate) fn bequeath(&mut self, pid: Pid, mut children: Vec<(Pid, Child)>) {
        let Some(process) = self.processes.get(&pid) else { return };
        let (version, reapers, parent) = (process.version, process.reapers.clone(), process.parent);
        for (child, entry) in &mut children {
            (entry.exit_signal, entry.maker) = (crate::SIGCHLD, None);
            if has_ended(entry) {
                if reapers.is_empty() || self.peers.is_dead(entry.node) {
                    continue;
                }
                // It tells of its end itself.
                entry.state = ChildState::Running;
            }
            let gone = ProcessBody::ParentGone { parent: pid, version, reapers: reapers.clone() };
            self.send_process(*child, Some(entry.node), gone);
        }
        // By the way that the news of its own end takes, if that is for the same one.
        let hint = parent.node.filter(|_| reapers.first() == Some(&parent.pid));
        self.pass_on(children, &reapers, hint);
    }

    /// Gives children to the first of these subreapers, who is believed to be at `hint`. If there is none, those that have ended are let go.
    pub(crate) fn pass_on(
        &mut self,
        children: Vec<(Pid, Child)>,
        to: &[Pid],
        hint: Option<NodeId>,
    ) {
        match to.split_first() {
            Some(_) if children.is_empty() => {}
            Some((reaper, above)) => {
                let above = above.iter().copied().take(REAPERS_MAX).collect();
                self.send_process(*reaper, hint, ProcessBody::Bequest { children, above });
            }
            None => {
                for (child, entry) in children.iter().filter(|(_, entry)| has_ended(entry)) {
                    self.send_reaped(*child, entry.node);
                }
            }
        }
    }

    /// A subreaper takes the children of a process that has ended; those that it cannot are for the ones `above` it.
    pub(crate) fn handle_bequest(
        &mut self,
        reaper: Pid,
        mut children: Vec<(Pid, Child)>,
        above: &[Pid],
    ) {
        children.retain(|(child, entry)| !self.take_child(reaper, *child, entry));
        self.pass_on(children, above, None);
    }

    /// A child says how it is to a parent that may not know it yet.
    pub(crate) fn handle_adopt(&mut self, parent: Pid, child: Pid, entry: &Child) {
        if !self.take_child(parent, child, entry) {
            self.disown(parent, child, entry.node, false);
        }
    }

    /// Has a process know of a child. False if it cannot: it has ended, or has too many.
    fn take_child(&mut self, parent: Pid, child: Pid, entry: &Child) -> bool {
        if self.was_reaped_since(child, entry.version) {
            return true;
        }
        let Some(process) = self.processes.get_mut(&parent).filter(|it| !it.is_zombie()) else {
            return false;
        };
        let is_full = process.children.len() >= CHILDREN_MAX;
        let is_new = match process.children.get_mut(&child) {
            Some(known) if has_ended(known) => return true,
            Some(known) => {
                learn(known, entry);
                false
            }
            None if is_full || [parent, Pid::INIT].contains(&child) => return false,
            None => process.children.insert(child, entry.clone()).is_none(),
        };
        self.effects.push_back(Effect::Wake { pid: parent });
        if let ChildState::Zombie { status, .. } = entry.state {
            self.child_ended(parent, child, status, entry.uid, [0; 2]);
            return true;
        }
        let taken = is_new.then_some(ProcessBody::Taken { parent, node: self.config.node });
        for body in self.parent_changed(parent).into_iter().chain(taken) {
            self.send_process(child, Some(entry.node), body);
        }
        if self.peers.is_buried(entry.node) {
            self.confirm_child(parent, child);
        }
        true
    }

    /// Whether a word of this version is about a child that has just been waited for here: not about the next one of its number.
    fn was_reaped_since(&self, child: Pid, version: u64) -> bool {
        let lately = self.reaped.iter().take_while(|it| self.now < it.at + TOMBSTONE_LIFETIME);
        lately.filter(|it| it.pid == child).any(|it| version <= it.version)
    }

    /// A process has taken this one for a child that lives. A zombie may be one that it has waited for.
    pub(crate) fn handle_taken(&mut self, pid: Pid, by: (Pid, NodeId)) {
        if let Some(process) = self.processes.get_mut(&pid).filter(|it| it.is_zombie()) {
            process.taken_by = Some(by);
        }
    }

    /// Tells such a process that there is no child to wait for.
    pub(crate) fn tell_burial(&mut self, child: Pid, (parent, at): (Pid, NodeId)) {
        let (node, change) = (self.config.node, ChildChange::Buried);
        self.send_process(
            parent,
            Some(at),
            ProcessBody::ChildChanged { child, node, version: 0, change },
        );
    }

    /// Answers a child at `node` whose word has found no parent. `of_end`: it was that of its end.
    pub(crate) fn disown(&mut self, parent: Pid, child: Pid, node: NodeId, of_end: bool) {
        self.send_process(child, Some(node), ProcessBody::Disowned { parent, of_end });
    }

    /// A word of a process has found no parent. A zombie that has told its end minds only the answer to that: it may have been waited for.
    pub(crate) fn handle_disowned(&mut self, pid: Pid, parent: Pid, of_end: bool) {
        let Some(process) = self.processes.get(&pid) else { return };
        let has_told_end = process.is_zombie() && !process.is_new_to_parent();
        if process.parent.pid == parent && (of_end || !has_told_end) {
            self.leave_parent(pid, process.reapers.clone());
        }
    }

    /// The parent of a process has ended, and had these subreapers above it.
    pub(crate) fn handle_parent_gone(
        &mut self,
        pid: Pid,
        parent: Pid,
        version: u64,
        reapers: Vec<Pid>,
    ) {
        let Some(process) = self.processes.get(&pid) else { return };
        if process.parent.pid == parent && version >= process.parent.version {
            self.leave_parent(pid, reapers);
        }
    }

    /// A process goes to the first of these subreapers that is above its parent, or has no parent any more.
    fn leave_parent(&mut self, pid: Pid, mut reapers: Vec<Pid>) {
        reapers.truncate(REAPERS_MAX);
        // Only a peer that lies names one below it, and news would go round among them for ever.
        reapers.retain(|reaper| !self.lineage(*reaper).any(|it| it == pid));
        let Some(process) = self.processes.get_mut(&pid) else { return };
        let (parent, signal) = (process.parent.pid, process.death_signal);
        reapers.retain(|reaper| ![parent, Pid::INIT].contains(reaper));
        match reapers.first() {
            Some(reaper) => {
                // Whether it anchors its group is known when the new parent has answered.
                process.parent =
                    ParentLink { pid: *reaper, node: None, version: 0, ..process.parent };
                process.exit_signal = crate::SIGCHLD;
                self.effects.push_back(Effect::Adopted { pid });
                self.introduce(pid);
            }
            None => self.orphan(pid),
        }
        self.learn_reapers(pid, reapers);
        if signal != 0 {
            // Last: its handler finds who its parent is now.
            self.effects.push_back(Effect::Bereaved { pid, parent, signal });
        }
    }

    /// A process and its ancestors, as far as they are here.
    fn lineage(&self, pid: Pid) -> impl Iterator<Item = Pid> {
        let parent = |pid: &Pid| Some(self.processes.get(pid)?.parent.pid);
        core::iter::successors(Some(pid), parent).take(self.processes.len() + 1)
    }

    /// Notes the subreapers above a process, and tells those below it.
    pub(crate) fn learn_reapers(&mut self, pid: Pid, mut reapers: Vec<Pid>) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        reapers.truncate(REAPERS_MAX);
        let is_news = process.reapers != reapers;
        process.reapers = reapers;
        if is_news && !process.children.is_empty() {
            process.version += 1;
            self.tell_children_of_parent(pid);
        }
    }

    /// What a process's children are to know of it.
    pub(crate) fn parent_changed(&self, parent: Pid) -> Option<ProcessBody> {
        let process = self.processes.get(&parent)?;
        Some(ProcessBody::ParentChanged {
            parent,
            version: process.version,
            node: self.config.node,
            group: (process.pgid, process.sid),
            reapers: process.reapers_of_children(parent),
        })
    }

    /// Tells every child how its parent is; zombies too must know whom to outlive.
    pub(crate) fn tell_children_of_parent(&mut self, pid: Pid) {
        let (Some(body), Some(process)) = (self.parent_changed(pid), self.processes.get(&pid))
        else {
            return;
        };
        let children: Vec<(Pid, NodeId)> =
            process.children.iter().map(|(child, entry)| (*child, entry.node)).collect();
        for (child, node) in children {
            self.send_process(child, Some(node), body.clone());
        }
    }
}

/// Takes a word about a child that is taken to live, unless it is old. An end never is, and a stop that was not waited for stays so.
fn learn(known: &mut Child, told: &Child) {
    if told.version > known.version || has_ended(told) {
        let state = match (known.state, told.state) {
            (ChildState::Stopped { .. }, ChildState::Stopped { .. })
            | (ChildState::Continued, ChildState::Running) => known.state,
            _ => told.state,
        };
        *known = Child { state, ..told.clone() };
    }
}
