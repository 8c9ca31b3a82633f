//! Process groups, the home's side: who is a member where, whether the group is orphaned, and
//! signals to all of it.
//!
//! A signal to a group goes once to each node that has members, under a serial; the node gives it
//! to all its members of the group that have not had that serial, and sends it after those that
//! moved away lately. So a process that moves or forks meanwhile gets it exactly once. A signal to [`EVERYBODY`] goes to all nodes in the same way.

use crate::{
    Note, ProcTable, SIGCONT, SIGHUP, limits,
    process::{Held, take_serial},
};
use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::time::Duration;
use dunix_ids::{NodeId, Pid};
use dunix_wire::processes::{
    Answer, Errno, ProcMessage, ReturnTo, SignalRequest, SignalSerial,
    table::{EVERYBODY, HOPS_MAX, MemberState},
};

#[derive(Debug)]
pub(crate) struct GroupHome {
    pub(crate) session: Pid,
    pub(crate) members: BTreeMap<Pid, MemberState>,
    /// The living members whose parents keep the group from being orphaned.
    anchors: BTreeSet<Pid>,
    is_orphaned: bool,
}

impl GroupHome {
    fn insert(&mut self, pid: Pid, state: MemberState) {
        self.members.insert(pid, state);
        if state.anchored && !state.zombie {
            self.anchors.insert(pid);
        } else {
            self.anchors.remove(&pid);
        }
    }

    fn remove(&mut self, pid: Pid) {
        self.members.remove(&pid);
        self.anchors.remove(&pid);
    }

    /// Whether its anchors are what its members say.
    pub(crate) fn knows_anchors(&self) -> bool {
        let anchored = self.members.iter().filter(|(_, it)| it.anchored && !it.zombie);
        anchored.map(|(pid, _)| pid).eq(&self.anchors)
    }

    fn lives(&self) -> impl Iterator<Item = &MemberState> {
        self.members.values().filter(|member| !member.zombie)
    }

    fn nodes(&self) -> BTreeSet<NodeId> {
        self.lives().map(|member| member.node).collect()
    }
}

/// A signal to a group whose members are being counted.
#[derive(Debug)]
pub(crate) struct Fan {
    pub(crate) until: Duration,
    awaiting: BTreeSet<NodeId>,
    reply: ReturnTo,
    delivered: u32,
    denied: u32,
}

impl Fan {
    fn result(&self) -> Result<Answer, Errno> {
        match (self.delivered, self.denied) {
            (1.., _) => Ok(Answer::Done),
            (0, 1..) => Err(Errno::EPERM),
            (0, 0) => Err(Errno::ESRCH),
        }
    }
}

impl ProcTable {
    pub(crate) fn handle_member(
        &mut self,
        pgid: Pid,
        sid: Pid,
        pid: Pid,
        state: MemberState,
        by_exit: bool,
    ) {
        if !self.owns(pgid) {
            return self.send_owner(pgid, ProcMessage::Member { pgid, sid, pid, state, by_exit });
        }
        if self.numbers.has_left(pgid, pid, state.version) {
            return;
        }
        let number = self.numbers.used.entry(pgid).or_default();
        let is_new = number.group.is_none();
        let group = number.group.get_or_insert_with(|| GroupHome {
            session: sid,
            members: BTreeMap::new(),
            anchors: BTreeSet::new(),
            is_orphaned: true,
        });
        if group.members.get(&pid).is_some_and(|known| known.version >= state.version) {
            return;
        }
        let moved_session = core::mem::replace(&mut group.session, sid);
        group.insert(pid, state);
        if is_new || moved_session != sid {
            self.tell_session(sid, pgid, true);
        }
        if moved_session != sid {
            self.tell_session(moved_session, pgid, false);
        }
        self.review_orphaning(pgid, by_exit);
    }

    fn tell_session(&mut self, sid: Pid, pgid: Pid, exists: bool) {
        let home = self.config.node;
        self.send_owner(sid, ProcMessage::SessionGroup { sid, pgid, home, exists });
    }

    pub(crate) fn handle_member_left(&mut self, pgid: Pid, pid: Pid, version: u64, by_exit: bool) {
        if !self.owns(pgid) {
            return self.send_owner(pgid, ProcMessage::MemberLeft { pgid, pid, version, by_exit });
        }
        self.numbers.remember_left(self.now, pgid, pid, version);
        let Some(group) = self.numbers.group_mut(pgid) else { return };
        if group.members.get(&pid).is_some_and(|member| member.version < version) {
            group.remove(pid);
            self.review_group(pgid, by_exit);
        }
    }

    /// After members have gone: the group may have ended, or be orphaned.
    fn review_group(&mut self, pgid: Pid, by_exit: bool) {
        let Some(group) = self.numbers.group(pgid) else { return };
        if !group.members.is_empty() {
            return self.review_orphaning(pgid, by_exit);
        }
        let session = group.session;
        if let Some(number) = self.numbers.used.get_mut(&pgid) {
            number.group = None;
        }
        self.free_after_group(pgid);
        self.tell_session(session, pgid, false);
    }

    /// POSIX XSH _exit: when an end orphans a group with a stopped member, all members get SIGHUP
    /// and SIGCONT.
    fn review_orphaning(&mut self, pgid: Pid, by_exit: bool) {
        let Some(group) = self.numbers.group_mut(pgid) else { return };
        let was_orphaned = group.is_orphaned;
        let is_orphaned = group.anchors.is_empty();
        group.is_orphaned = is_orphaned;
        if by_exit && !was_orphaned && is_orphaned && group.lives().any(|member| member.stopped) {
            self.note(Note::OrphanedGroup { pgid });
            for signal in [SIGHUP, SIGCONT] {
                self.fan_out(pgid, SignalRequest::of_fabric(signal), None);
            }
        }
    }

    pub(crate) fn handle_may_join(&mut self, pgid: Pid, sid: Pid, reply: ReturnTo) {
        if !self.knows_group_for(pgid, ProcMessage::MayJoin { pgid, sid, reply }) {
            return;
        }
        let may = self.numbers.group(pgid).is_some_and(|group| group.session == sid);
        self.send_reply(reply, if may { Ok(Answer::Done) } else { Err(Errno::EPERM) });
    }

    pub(crate) fn handle_ask_session(&mut self, pgid: Pid, reply: ReturnTo) {
        if !self.knows_group_for(pgid, ProcMessage::AskSession { pgid, reply }) {
            return;
        }
        let session = self.numbers.group(pgid).map(|group| Answer::Pid(group.session));
        self.send_reply(reply, session.ok_or(Errno::ESRCH));
    }

    pub(crate) fn handle_signal_group(
        &mut self,
        pgid: Pid,
        request: SignalRequest,
        unless_orphaned: bool,
        reply: Option<ReturnTo>,
    ) {
        let message = ProcMessage::SignalGroup { pgid, request, unless_orphaned, reply };
        if !self.knows_all_for(pgid, message) {
            return;
        }
        let refused = match self.numbers.group(pgid) {
            None => Some(Err(Errno::ESRCH)),
            Some(group) if unless_orphaned && group.is_orphaned => Some(Err(Errno::EIO)),
            Some(_) if unless_orphaned && request.signal == 0 => Some(Ok(Answer::Done)),
            // Zombies can be signalled, to no effect.
            Some(group) if group.nodes().is_empty() => Some(Ok(Answer::Done)),
            Some(_) => None,
        };
        match (refused, reply) {
            (None, reply) => self.fan_out(pgid, request, reply),
            (Some(result), Some(reply)) => self.send_reply(reply, result),
            (Some(_), None) => {}
        }
    }

    pub(crate) fn fan_out(&mut self, pgid: Pid, request: SignalRequest, reply: Option<ReturnTo>) {
        let nodes = match pgid {
            EVERYBODY => self.peers.live().chain([self.config.node]).collect(),
            _ => self.numbers.group(pgid).map(GroupHome::nodes).unwrap_or_default(),
        };
        let nodes: BTreeSet<NodeId> = nodes.into_iter().filter(|n| self.is_live(*n)).collect();
        // By the asker's operation, if there is one: he may ask again, and another home.
        let ReturnTo { node, token } = reply.unwrap_or_else(|| self.new_token());
        let serial = SignalSerial { node, serial: token };
        if let Some(reply) = reply {
            if self.fans.len() >= limits::OPERATIONS_MAX {
                return self.send_reply(reply, Err(Errno::EAGAIN));
            }
            if nodes.is_empty() {
                return self.send_reply(reply, Err(Errno::ESRCH));
            }
            let until = self.now + limits::OPERATION_WAIT + limits::OVERDUE_WAIT / 2;
            let awaiting = nodes.clone();
            self.fans.insert(serial, Fan { until, awaiting, reply, delivered: 0, denied: 0 });
        }
        for node in nodes {
            self.send(node, ProcMessage::SignalMembers { pgid, serial, request, hops: 0 });
        }
    }

    pub(crate) fn handle_signal_members(
        &mut self,
        from: NodeId,
        pgid: Pid,
        serial: SignalSerial,
        request: SignalRequest,
        hops: u8,
    ) {
        let (mut delivered, denied) = self.signal_local_members(pgid, serial, &request);
        for node in self.tombstones.take_nodes_without(pgid, serial) {
            if hops < HOPS_MAX && self.is_live(node) {
                let hops = hops + 1;
                self.send(node, ProcMessage::SignalMembers { pgid, serial, request, hops });
                // If all nodes are asked, that one counts for itself.
                delivered += u32::from(pgid != EVERYBODY);
            }
        }
        if hops == 0 {
            self.send(from, ProcMessage::MembersSignalled { serial, delivered, denied });
        }
    }

    /// Signals the members here that have not had this serial; counts those that had as delivered.
    pub(crate) fn signal_local_members(
        &mut self,
        pgid: Pid,
        serial: SignalSerial,
        request: &SignalRequest,
    ) -> (u32, u32) {
        if pgid == EVERYBODY {
            self.spare_later_ones(request.sender.pid, serial);
        }
        let spared = request.sender.pid.filter(|_| pgid == EVERYBODY);
        let members =
            self.processes.addressed_as(pgid).into_iter().filter(|pid| spared != Some(*pid));
        let members: Vec<(Pid, bool)> =
            members.filter_map(|pid| Some((pid, self.processes.get(&pid)?.is_zombie()))).collect();
        let (mut delivered, mut denied) = (0, 0);
        for (pid, is_zombie) in members {
            // Zombies that the group's home still counts can be signalled, to no effect.
            let is_denied =
                !is_zombie && self.signal_member(pid, pgid, serial, request) == Err(Errno::EPERM);
            // Of -1 Linux does not tell that it was not permitted.
            if is_denied && pgid != EVERYBODY {
                denied += 1;
            } else {
                delivered += 1;
            }
        }
        (delivered, denied)
    }

    /// A signal to everybody may come here again, after a process. It is not for the children that its sender makes meanwhile, nor for new roots.
    fn spare_later_ones(&mut self, sender: Option<Pid>, serial: SignalSerial) {
        take_serial(&mut self.serials_to_all, serial);
        if let Some(sender) = sender.and_then(|pid| self.processes.get_mut(&pid)) {
            sender.take_serial(serial);
        }
    }

    fn signal_member(
        &mut self,
        pid: Pid,
        pgid: Pid,
        serial: SignalSerial,
        request: &SignalRequest,
    ) -> Result<(), Errno> {
        let Some(process) = self.processes.get_mut(&pid) else { return Ok(()) };
        if process.is_on_its_way() && !process.has_at_once(pid, &request.sender) {
            crate::kill::check_permission((pid, process), request)?;
            // Its record is packed already: a serial that it lacks must go after it, once.
            let has = process.serials.contains(&serial)
                || process.held.iter().any(|it| it.serial() == Some(serial))
                || process.has_enough_of(request.signal, None);
            if !has && process.held.len() < limits::HELD_MAX {
                let held = Held::Group { pgid, serial, request: *request };
                self.hold_or_strike(pid, held, request);
            }
            return Ok(());
        }
        if process.take_serial(serial) { self.deliver_signal(pid, request) } else { Ok(()) }
    }

    pub(crate) fn handle_members_signalled(
        &mut self,
        from: NodeId,
        serial: SignalSerial,
        delivered: u32,
        denied: u32,
    ) {
        let Some(fan) = self.fans.get_mut(&serial) else { return };
        if !fan.awaiting.remove(&from) {
            return;
        }
        fan.delivered = fan.delivered.saturating_add(delivered);
        fan.denied = fan.denied.saturating_add(denied);
        if fan.awaiting.is_empty() {
            self.close_fan(serial);
        }
    }

    fn close_fan(&mut self, serial: SignalSerial) {
        if let Some(fan) = self.fans.remove(&serial) {
            self.send_reply(fan.reply, fan.result());
        }
    }

    pub(crate) fn expire_fans(&mut self) {
        let due = self.fans.iter().filter(|(_, fan)| fan.until <= self.now);
        for serial in due.map(|(serial, _)| *serial).collect::<Vec<_>>() {
            self.close_fan(serial);
        }
    }

    /// A node has died: its members are gone, and will not be counted.
    pub(crate) fn lose_members_of(&mut self, node: NodeId) {
        for serial in self.fans.keys().copied().collect::<Vec<_>>() {
            self.handle_members_signalled(node, serial, 0, 0);
        }
        let groups: Vec<Pid> = self.numbers.used.keys().copied().collect();
        for pgid in groups {
            let Some(group) = self.numbers.group_mut(pgid) else { continue };
            let before = group.members.len();
            group.members.retain(|_, member| member.node != node);
            group.anchors.retain(|pid| group.members.contains_key(pid));
            if group.members.len() != before {
                self.review_group(pgid, true);
            }
        }
    }
}
