//! Who gets the children of a process that ends: the nearest subreaper above it (`PR_SET_CHILD_SUBREAPER` of prctl(2)), else nobody.
//! And children that are born as their maker's siblings (`CLONE_PARENT` of clone(2)).
//!
//! ```text
//!  parent's node:  it ends ──Adopt(all its children)──► reaper's node: they are its children now
//!                     └──ParentGone(reaper)──► child's node ──Adopt(that child)──►┘ └──ParentChanged──► child's node
//! ```
//! The first word comes before that of the parent's end, so that a reaper which waits for a child finds that one's children at once. The
//! second comes from who knows how the child is; either would do. The first may be so late that the reaper has waited for the child already: so
//! it asks after each that it takes for alive (`Taken`), and forgets one that is buried.
//!
//! Invariant: a process knows the nearest subreaper above it, unless that has ended.

use crate::{Effect, ProcTable, process::Process, wait::has_ended};
use alloc::{vec, vec::Vec};
use core::time::Duration;
use dunix_ids::{NodeId, Pid};
use dunix_wire::processes::{
    Child, ChildState, Errno, ParentLink, ProcessBody, RunState, record::CHILDREN_MAX,
    table::ChildChange,
};

impl Process {
    /// The nearest subreaper above the children of a process.
    pub(crate) fn reaper_of_children(&self, pid: Pid) -> Option<Pid> {
        if self.is_subreaper { Some(pid) } else { self.reaper }
    }

    /// What a parent is to know of it as its child.
    pub(crate) fn as_child(&self, node: NodeId) -> Child {
        let state = match (self.state, self.end) {
            (RunState::Zombie, Some((status, rusage))) => ChildState::Zombie { status, rusage },
            (RunState::Stopped(signal), _) => ChildState::Stopped { signal, waited: true },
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
        let process = self.processes.get_mut(&pid).ok_or(Errno::SRCH)?;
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
        let Some(of) = self.processes.get(&maker) else { return };
        let (parent, exit_signal, reaper) = (of.parent, of.exit_signal, of.reaper);
        if let Some(process) = self.processes.get_mut(&maker) {
            process.children.remove(&pid);
        }
        let node = self.config.node;
        let Some(process) = self.processes.get_mut(&pid) else { return };
        (process.exit_signal, process.reaper) = (exit_signal, reaper);
        if parent.pid == Pid::INIT {
            process.parent = ParentLink::ORPHAN;
        } else {
            process.parent = parent;
            let children = vec![(pid, process.as_child(node))];
            self.send_process(parent.pid, parent.node, ProcessBody::Adopt { children });
        }
        self.announce_member(pid, false);
    }

    /// A process has ended that had these children.
    pub(crate) fn bequeath(&mut self, pid: Pid, children: Vec<(Pid, Child)>) {
        let Some(process) = self.processes.get(&pid) else { return };
        let (version, reaper, parent) = (process.version, process.reaper, process.parent);
        for (child, entry) in &children {
            match (has_ended(entry), reaper) {
                (true, Some(_)) => {}
                (true, None) => self.send_reaped(*child, entry.node),
                (false, reaper) => {
                    let gone = ProcessBody::ParentGone { parent: pid, version, reaper };
                    self.send_process(*child, Some(entry.node), gone);
                }
            }
        }
        if let Some(reaper) = reaper.filter(|_| !children.is_empty()) {
            // By the way that the news of its own end takes, if that is for the same one.
            let hint = if parent.pid == reaper { parent.node } else { None };
            self.send_process(reaper, hint, ProcessBody::Adopt { children });
        }
    }

    /// These are a process's children from now on.
    pub(crate) fn handle_adopt(&mut self, parent: Pid, children: Vec<(Pid, Child)>) {
        for (child, entry) in children {
            let process = self.processes.get_mut(&parent);
            match process.filter(|it| !it.is_zombie() && it.children.len() < CHILDREN_MAX) {
                Some(process) => {
                    let is_news = match process.children.get_mut(&child) {
                        None => {
                            process.children.insert(child, entry.clone());
                            true
                        }
                        Some(known) => {
                            let has_ended = !has_ended(known) && has_ended(&entry);
                            if has_ended || entry.version > known.version {
                                known.node = entry.node;
                                known.version = known.version.max(entry.version);
                            }
                            if has_ended {
                                known.state = entry.state;
                            }
                            has_ended
                        }
                    };
                    self.took_child(parent, child, &entry, is_news);
                }
                None => self.refuse_child(parent, child, &entry),
            }
        }
    }

    fn took_child(&mut self, parent: Pid, child: Pid, entry: &Child, is_news: bool) {
        self.effects.push_back(Effect::Wake { pid: parent });
        match entry.state {
            ChildState::Zombie { status, .. } if is_news => {
                self.child_ended(parent, child, status, entry.uid);
            }
            ChildState::Zombie { .. } => {}
            _ => {
                if let Some(body) = self.parent_changed(parent) {
                    self.send_process(child, Some(entry.node), body);
                }
                if is_news {
                    self.send_process(child, Some(entry.node), ProcessBody::Taken { parent });
                }
            }
        }
    }

    /// A process has taken this one for a child that lives. A zombie may be one that it has waited for.
    pub(crate) fn handle_taken(&mut self, pid: Pid, parent: Pid) {
        if let Some(process) = self.processes.get_mut(&pid).filter(|it| it.is_zombie()) {
            process.taken_by = Some(parent);
        }
    }

    /// Tells such a process that there is no child to wait for.
    pub(crate) fn tell_burial(&mut self, child: Pid, parent: Pid) {
        let (node, change) = (self.config.node, ChildChange::Buried);
        self.send_process(
            parent,
            None,
            ProcessBody::ChildChanged { child, node, version: 0, change },
        );
    }

    /// A process cannot have a child: it has ended, or has too many.
    pub(crate) fn refuse_child(&mut self, parent: Pid, child: Pid, entry: &Child) {
        if has_ended(entry) {
            return self.send_reaped(child, entry.node);
        }
        let reaper = self.processes.get(&parent).and_then(|process| process.reaper);
        let gone = ProcessBody::ParentGone { parent, version: u64::MAX, reaper };
        self.send_process(child, Some(entry.node), gone);
    }

    /// The parent of a process has ended.
    pub(crate) fn handle_parent_gone(
        &mut self,
        pid: Pid,
        parent: Pid,
        version: u64,
        reaper: Option<Pid>,
    ) {
        let Some(process) = self.processes.get(&pid) else { return };
        if process.parent.pid != parent || version < process.parent.version {
            return;
        }
        let signal = process.death_signal;
        let reaper = reaper.or(process.reaper).filter(|reaper| ![parent, pid].contains(reaper));
        self.learn_reaper(pid, reaper);
        match reaper {
            Some(reaper) => self.go_to_reaper(pid, reaper, version != u64::MAX),
            None => self.orphan(pid),
        }
        if signal != 0 {
            // Last: its handler finds who its parent is now.
            self.effects.push_back(Effect::Bereaved { pid, parent, signal });
        }
    }

    /// The process is a child of a subreaper now, which is told so. `was_alive`: to its parent, at that one's end.
    fn go_to_reaper(&mut self, pid: Pid, reaper: Pid, was_alive: bool) {
        let node = self.config.node;
        let Some(process) = self.processes.get_mut(&pid) else { return };
        // Whether it anchors its group is known when the new parent has answered.
        process.parent = ParentLink { pid: reaper, node: None, version: 0, ..process.parent };
        process.exit_signal = crate::SIGCHLD;
        process.version += 1;
        let child = process.as_child(node);
        self.effects.push_back(Effect::Adopted { pid });
        if has_ended(&child) && !was_alive {
            // The parent's node may have told how it ended.
            self.tell_end(pid);
        } else {
            let children = vec![(pid, child)];
            self.send_process(reaper, None, ProcessBody::Adopt { children });
        }
    }

    /// Notes the nearest subreaper above a process, and tells those below it.
    pub(crate) fn learn_reaper(&mut self, pid: Pid, reaper: Option<Pid>) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        let is_news = core::mem::replace(&mut process.reaper, reaper) != reaper;
        if is_news && !process.is_subreaper && !process.children.is_empty() {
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
            reaper: process.reaper_of_children(parent),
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
