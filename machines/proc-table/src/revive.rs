//! Processes that come back from an image: one, which becomes a root of its node, and what descended from it.
//!
//! ```text
//! begin_checkpoint --records--> image --records--> revive, bind_host --> running
//! ```
//! Invariant: nobody of them needs a stranger. The first one leads the group and the session that it was in before; another group or
//! session is led by one of them, be it a zombie.

use crate::{ProcTable, limits, process::Process, table::Root, wait::has_ended};
use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::time::Duration;
use dunix_ids::{NodeId, ObjectId, Pid};
use dunix_wire::checkpoint::PROCESSES_MAX;
use dunix_wire::processes::{
    Child, ChildState, Credentials, Errno, ParentLink, ProcessRecord, Refusal, RunState,
    moving::THREADS_MAX, record::CHILDREN_MAX,
};

/// Whose numbers those of an image are.
struct Family {
    root: Pid,
    /// The group and the session that the first one was in.
    former: (Pid, Pid),
    /// All of them, and their zombies.
    members: BTreeSet<Pid>,
}

impl Family {
    fn of(records: &[ProcessRecord]) -> Option<Family> {
        let first = records.first()?;
        let ended = records.iter().flat_map(zombies_of).map(|(pid, _)| *pid);
        let members = records.iter().map(|record| record.pid).chain(ended).collect();
        Some(Family { root: first.pid, former: (first.pgid, first.sid), members })
    }

    fn group(&self, pgid: Pid) -> Option<Pid> {
        self.place(pgid, self.former.0)
    }

    fn session(&self, sid: Pid) -> Option<Pid> {
        self.place(sid, self.former.1)
    }

    fn place(&self, number: Pid, former: Pid) -> Option<Pid> {
        if number == former {
            return Some(self.root);
        }
        self.members.contains(&number).then_some(number)
    }

    /// The group and the session that one of them comes back to.
    fn place_of(&self, record: &ProcessRecord) -> Option<(Pid, Pid)> {
        if record.pid == self.root {
            return Some((self.root, self.root));
        }
        let (pgid, sid) = (self.group(record.pgid)?, self.session(record.sid)?);
        // A session's leader leads its group.
        (sid != record.pid || pgid == record.pid).then_some((pgid, sid))
    }
}

fn zombies_of(record: &ProcessRecord) -> impl Iterator<Item = &(Pid, Child)> {
    record.children.iter().filter(|(_, child)| has_ended(child))
}

/// Says whether processes of a node could come back without anybody else; the first one is whom an image is asked of.
///
/// # Errors
/// [`Refusal::HasChildren`]; [`Refusal::KernelState`]: in a group that nobody of them leads; [`Refusal::TooLarge`];
/// [`Refusal::Regrouping`]: its parent has ended since it was counted among them.
pub(crate) fn check_family(records: &[ProcessRecord]) -> Result<(), Refusal> {
    let family = Family::of(records).ok_or(Refusal::NoSuchProcess)?;
    if family.members.len() > PROCESSES_MAX {
        return Err(Refusal::TooLarge { what: "processes, more than an image holds".into() });
    }
    let mut parents = BTreeSet::new();
    for record in records {
        let has_parent = record.pid == family.root || parents.contains(&record.parent.pid);
        parents.insert(record.pid);
        let is_stranger =
            |(pid, child): &&(Pid, Child)| !has_ended(child) && !family.members.contains(pid);
        let strangers = record.children.iter().filter(is_stranger).count();
        let refusal = if !has_parent {
            Refusal::Regrouping
        } else if strangers > 0 {
            Refusal::HasChildren { count: u32::try_from(strangers).unwrap_or(u32::MAX) }
        } else if family.place_of(record).is_none() {
            Refusal::KernelState { what: "the leader of its process group has ended".into() }
        } else {
            continue;
        };
        return Err(refusal.about(record.pid, family.root));
    }
    Ok(())
}

impl ProcTable {
    /// Takes in processes of an image, whose numbers are claimed: the first is a root of this node, which leads a session and
    /// a group of its own, and each other one a child of one before it. Give them and their threads their host
    /// numbers next, then let them run. `terminal` is that of the first one's session. Those that were stopped run, too: send them SIGCONT.
    /// `is_job`: see [`RootSpec::is_job`](crate::RootSpec::is_job).
    ///
    /// # Errors
    /// `EPROTO` if the records are not sound or one of their numbers is here; `EAGAIN` if the table is full.
    pub fn revive(
        &mut self,
        now: Duration,
        records: Vec<ProcessRecord>,
        terminal: Option<ObjectId>,
        is_job: bool,
    ) -> Result<(), Errno> {
        self.begin(now);
        let family = Family::of(&records).ok_or(Errno::EPROTO)?;
        self.check_revived(&family, &records)?;
        let mut revived = Vec::new();
        for record in records {
            let zombies: Vec<(Pid, Child)> = zombies_of(&record).cloned().collect();
            let (pid, sid) = (record.pid, record.sid);
            self.revive_one(&family, record, terminal, is_job);
            revived.push(pid);
            for (zombie, child) in zombies {
                self.revive_zombie((pid, zombie), &family, &child, sid);
                revived.push(zombie);
            }
        }
        for pid in revived {
            self.tell_all_of(pid);
        }
        self.finish();
        Ok(())
    }

    fn check_revived(&self, family: &Family, records: &[ProcessRecord]) -> Result<(), Errno> {
        let (mut numbers, mut parents) = (BTreeSet::new(), BTreeSet::new());
        let (mut threads, mut processes) = (0, 0);
        // The first one is nobody's child, whatever its record says.
        let parent_of: BTreeMap<Pid, Pid> =
            records.iter().skip(1).map(|record| (record.pid, record.parent.pid)).collect();
        for record in records {
            let has_parent = record.pid == family.root || parents.contains(&record.parent.pid);
            parents.insert(record.pid);
            threads += record.threads.len();
            let zombies: Vec<Pid> = zombies_of(record).map(|(pid, _)| *pid).collect();
            processes += 1 + zombies.len();
            let mut its = record.threads.iter().chain(&zombies).chain([&record.pid]);
            let is_stray = |(pid, child): &(Pid, Child)| {
                child.exit_signal > crate::SIGNAL_MAX
                    || !has_ended(child)
                        && family.members.contains(pid)
                        && parent_of.get(pid) != Some(&record.pid)
            };
            let is_sound = has_parent
                && record.children.len() <= CHILDREN_MAX
                && !record.children.iter().any(is_stray)
                && record.exit_signal.max(record.death_signal) <= crate::SIGNAL_MAX
                && record.stopped_by.is_none_or(|signal| signal <= crate::SIGNAL_MAX)
                && record.threads.len() <= THREADS_MAX
                && record.version < u64::MAX / 2
                && family.place_of(record).is_some()
                && its.all(|number| {
                    *number != Pid::INIT
                        && self.process_of(*number).is_none()
                        && numbers.insert(*number)
                });
            if !is_sound {
                return Err(Errno::EPROTO);
            }
        }
        let has_room = self.processes.len() + processes <= limits::PROCESSES_MAX
            && self.threads.has_room(threads);
        if has_room { Ok(()) } else { Err(Errno::EAGAIN) }
    }

    fn revive_one(
        &mut self,
        family: &Family,
        record: ProcessRecord,
        terminal: Option<ObjectId>,
        is_job: bool,
    ) {
        let (pid, threads, node) = (record.pid, record.threads.clone(), self.config.node);
        let is_root = pid == family.root;
        let (pgid, sid) = family.place_of(&record).unwrap_or((pid, pid));
        let has_terminal = is_root || sid == family.root && record.terminal.is_some();
        let parent = match is_root {
            true => self.link_to_launcher(pid, is_job),
            false => self.link_to(record.parent.pid),
        };
        let mut process = Process::of_record(record, node);
        process.roused = None;
        process.came_from = None;
        process.parent = parent;
        process.reapers = self.reapers_below(parent.pid);
        if is_root {
            process.exit_signal = crate::SIGCHLD;
        }
        (process.pgid, process.sid) = (pgid, sid);
        process.terminal = terminal.filter(|_| has_terminal);
        let mut children = process.children.take();
        children.retain(|child, _| family.members.contains(child));
        for (child, entry) in &mut children {
            (entry.node, entry.pgid) = (node, family.group(entry.pgid).unwrap_or(*child));
            if matches!(entry.state, ChildState::Stopped { .. }) {
                entry.state = ChildState::Continued;
            }
        }
        process.children = children.into_iter().collect();
        process.serials.clone_from(&self.serials_to_all);
        process.served.clear();
        process.comm = crate::fork::cut_comm(process.comm);
        process.threads = threads.iter().copied().collect();
        if is_root {
            self.roots
                .insert(pid, Root { node, version: process.version, ran: is_job.then_some(0) });
        }
        self.tombstones.remove(pid);
        self.processes.insert(pid, process);
        for tid in threads {
            self.threads.insert(tid, pid);
        }
    }

    /// One that had ended, and that its parent has not waited for.
    fn revive_zombie(
        &mut self,
        (parent, pid): (Pid, Pid),
        family: &Family,
        child: &Child,
        sid: Pid,
    ) {
        let ChildState::Zombie { status, rusage } = child.state else { return };
        let version = self.processes.get(&parent).map_or(0, |parent| parent.version);
        let users = Credentials::of_user(child.uid);
        let zombie = Process {
            version,
            parent: self.link_to(parent),
            reapers: self.reapers_below(parent),
            exit_signal: child.exit_signal,
            pgid: family.group(child.pgid).unwrap_or(pid),
            sid: family.session(sid).unwrap_or(family.root),
            credentials: users,
            state: RunState::Zombie,
            end: Some((status, rusage)),
            ..Process::blank(pid)
        };
        self.tombstones.remove(pid);
        self.processes.insert(pid, zombie);
    }

    /// Only those that have come back, too: the numbers of others may be strangers' by now.
    fn reapers_below(&self, parent: Pid) -> Vec<Pid> {
        self.processes.get(&parent).map(|it| it.reapers_of_children(parent)).unwrap_or_default()
    }

    fn link_to(&self, parent: Pid) -> ParentLink {
        let node: NodeId = self.config.node;
        let known = self.processes.get(&parent);
        let group = known.map(|process| (process.pgid, process.sid));
        let version = known.map_or(0, |process| process.version);
        ParentLink { pid: parent, node: Some(node), group, version }
    }
}
