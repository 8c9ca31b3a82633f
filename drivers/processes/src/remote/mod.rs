//! Descriptors whose object lives at another node, on both sides.
//!
//! ```text
//!  home (object's node)                              holder (where the process runs)
//!  image    - what a leaving process holds --------> image    - what an arriving process gets
//!  home     - objects kept for holders     <--call-- holder   - OP_REMOTE, one call at a time
//!           - what becomes ready           --word-->          - a placeholder as ready as the object
//!  relays   - bytes of a pipe or socket    <-stream> relays   - bytes of a local one
//!  rehoming - objects leave an empty node  --------> rehoming - descriptors follow them
//! ```
//!
//! Invariant: an object is kept exactly while a node holds it or an image that names it is under
//! way; the table of a process names only objects that its node holds.
//!
//! - [`exec`] - a program starts at another node
//! - [`image`] - descriptors are described, and made again
//! - [`home`] - objects kept for other nodes, and calls on them
//! - [`holder`] - a process here uses what it has elsewhere
//! - [`relays`] - bytes of pipes and sockets flow in streams
//! - [`naming`] - FIFOs, sockets, /dev/shm and /dev/pts by name
//! - [`locality`] - processes go to what one node alone has
//! - [`rehoming`] - objects get another home

mod exec;
mod holder;
mod home;
mod image;
mod locality;
mod messages;
mod naming;
mod rehoming;
mod relays;

pub(crate) use exec::depart::{Destination, NotGone, empty_record, shortened};
pub(crate) use exec::remains::{CameBy, Remainder, Remains};
pub(crate) use exec::renamed::learn_names;
pub(crate) use holder::calls::InFlight;
pub(crate) use holder::closing::Closing;
pub(crate) use holder::held::{Held, HeldCalls};
pub(crate) use holder::mirror::{Mirror, Mirrors};
pub(crate) use holder::passing::{Passed, Passing};
pub(crate) use home::credentials::Senders;
pub(crate) use home::deferred_close::Aside;
pub(crate) use home::objects::{Homes, Object, Purpose};
pub(crate) use home::watch::{is_write_shut, ready_now, tell_readiness};
pub(crate) use image::capture::{Capture, LOCKED, OWNED, Unmovable, has_owner};
pub(crate) use image::epoll_sets::sharers_of_sets;
pub(crate) use image::fixups::Late;
pub(crate) use image::for_checkpoint::{Fate, Imaged};
pub(crate) use image::for_move::{
    MESSAGE_QUEUE, bound_object, bound_watch, has_locked, shared_file,
};
pub(crate) use image::offer::{
    DROPPED, Offer, directory, name_of, numbered_root, shared_inode, way_to_root,
};
pub(crate) use image::rebuild::{Owner, PendingRelay, Rebuilt, set_flags, set_mode};
pub(crate) use image::reclaim::{FileClaims, Listeners};
pub(crate) use image::sharers::{Holders, Tables};
pub(crate) use locality::mmap::MapJob;
pub(crate) use locality::numbering::Numbering;
pub(crate) use locality::visit::IpcUse;
pub(crate) use messages::MeshFace;
pub(crate) use naming::datagram_peers::Correspondents;
pub(crate) use naming::names::Names;
pub(crate) use naming::ports::PRIVILEGED_PORTS;
pub(crate) use naming::shm::{Claims, FOLDER as MEMORY_FOLDER, open_beneath};
pub(crate) use naming::terminals::Numbers as TerminalNumbers;
pub(crate) use naming::unix::Binding;
pub(crate) use relays::ancillary::Bearings;
pub(crate) use relays::drain::{Dismissal, Written};
pub(crate) use relays::holder_sockets::HaltedRelays;
pub(crate) use relays::lingering::linger_of;
pub(crate) use relays::pipe_ends::CarriedEnd;
pub(crate) use relays::pump::Socket;
pub(crate) use relays::relay::{Fixed, Relay, StandsFor};

use crate::node::{Node, State};
use dunix_ids::{NodeId, ObjectId, Pid};
use dunix_wire::processes::ProcessesMessage;
use dunix_wire::processes::image::{RemoteKind, UNDRAINED_MAX};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

/// One descriptor of a process that lives elsewhere.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RemoteFd {
    pub(crate) object: ObjectId,
    pub(crate) what: RemoteKind,
    /// The file is also open here; only its offset lives at the home.
    pub(crate) is_open_here: bool,
    /// What is written goes on from the home by a relay.
    pub(crate) drains: bool,
}

/// What one process holds at other nodes.
#[derive(Debug, Default)]
pub(crate) struct RemoteTable {
    fds: BTreeMap<i32, RemoteFd>,
    /// The same descriptors, by their objects.
    by_object: BTreeSet<(ObjectId, i32)>,
    /// Those of sockets first: they are looked at in each round of balancing, and there may be thousands of others.
    relays: Vec<Arc<Relay>>,
    /// Objects from whose homes relays carry on what was written, closed ones too.
    drained_at: BTreeSet<ObjectId>,
    /// What stands here for the objects.
    mirrors: BTreeMap<ObjectId, Arc<Mirror>>,
    /// The node that it has left may have them, too.
    pub(crate) came_by: Option<Arc<CameBy>>,
    /// The address of the shim's word that is not 0 while this table and the kernel's differ.
    changing_at: Option<u64>,
    /// Reads of its standard input and writes to its standard output, which may earn these a [relay](relays::promotion).
    standard_calls: [u64; 2],
    snapshots: OnceLock<Arc<rehoming::Snapshots>>,
}

impl RemoteTable {
    /// A forked child holds what its parent holds, and has written to nothing that is closed.
    pub(crate) fn for_child(&self) -> RemoteTable {
        let held = self.fds.values().map(|fd| fd.object);
        self.copy_with(held.filter(|object| self.drained_at.contains(object)).collect())
    }

    /// The table as it is now.
    pub(crate) fn snapshot(&self) -> RemoteTable {
        let snapshots = self.snapshots.get_or_init(Arc::default).clone().into();
        RemoteTable { snapshots, ..self.copy_with(self.drained_at.clone()) }
    }

    fn copy_with(&self, drained_at: BTreeSet<ObjectId>) -> RemoteTable {
        let relays = self.relays.iter().filter(|relay| !relay.is_spent()).cloned().collect();
        let (fds, by_object) = (self.fds.clone(), self.by_object.clone());
        let (mirrors, came_by) = (self.mirrors.clone(), self.came_by.clone());
        RemoteTable {
            fds,
            by_object,
            relays,
            drained_at,
            mirrors,
            came_by,
            ..RemoteTable::default()
        }
    }

    /// The relays that carry on what is written to pipes of this node.
    pub(crate) fn outgoing(&self) -> impl Iterator<Item = &Arc<Relay>> {
        self.relays.iter().filter(|relay| relay.pipe().is_some() && !relay.is_done())
    }

    /// The relays that bring the bytes of sockets.
    pub(crate) fn sockets(&self) -> impl Iterator<Item = &Arc<Relay>> {
        let sockets = self.relays.iter().take_while(|relay| relay.socket().is_some());
        sockets.filter(|relay| !relay.is_done())
    }

    /// The relays whose local end is a file that the process has open.
    fn relays_of(&self, stat: &rustix::fs::Stat) -> Vec<Arc<Relay>> {
        let file = (stat.st_dev, stat.st_ino);
        self.relays.iter().filter(|relay| relay.is_of(file) && !relay.is_spent()).cloned().collect()
    }

    /// Whether a socket of this node brings the bytes of a connection that is no pair: device and inode.
    fn is_unpaired_connection(&self, socket: (u64, u64)) -> bool {
        self.relays.iter().any(|relay| relay.is_of(socket) && relay.is_unpaired_connection())
    }

    /// The connection that a socket of this node brings the bytes of: device and inode.
    fn connection(&self, socket: (u64, u64)) -> Option<ObjectId> {
        self.relays.iter().filter(|relay| relay.is_of(socket)).find_map(|relay| relay.connection())
    }

    /// The object whose bytes a pipe or socket of this node brings or takes, by the text of its link in `/proc/PID/fd`.
    pub(crate) fn relayed_to(&self, link: &[u8]) -> Option<ObjectId> {
        let number = u64::from(crate::host::number_of(link)?);
        let mut relays = self.relays.iter().filter(|relay| !relay.is_done());
        let relay = relays.find(|relay| relay.file().1 == number);
        relay.and_then(|relay| relay.pipe().or(relay.socket()))
    }

    /// Whether it has sockets that are connections elsewhere.
    pub(crate) fn has_connections(&self) -> bool {
        self.relays.iter().any(|relay| relay.connection().is_some())
    }

    pub(crate) fn descriptors(&self) -> Vec<i32> {
        self.fds.keys().copied().collect()
    }

    /// It wrote to what others carry on from there.
    pub(crate) fn must_drain(&mut self, homes: &Homes, own: NodeId, undrained: Vec<ObjectId>) {
        for object in undrained {
            if object.home == own {
                homes.relays(object.serial).into_iter().for_each(|relay| self.add_relay(relay));
            } else {
                self.drained_at.insert(object);
            }
        }
    }

    /// Where what the process wrote may still be on its way, for another node: its end is told there.
    pub(crate) fn undrained(&self, homes: &Homes, own: NodeId) -> Vec<ObjectId> {
        let Written { relays, at } = self.written();
        let here = homes.keep_relays(relays).map(|serial| ObjectId { home: own, serial });
        here.into_iter().chain(at).take(UNDRAINED_MAX).collect()
    }

    /// Where what the process wrote may still be on its way.
    pub(crate) fn written(&self) -> Written {
        let relays = self.relays.iter().filter(|relay| !relay.is_done()).cloned().collect();
        Written { relays, at: self.drained_at.clone() }
    }

    pub(crate) fn get(&self, number: i32) -> Option<RemoteFd> {
        self.fds.get(&number).copied()
    }

    pub(crate) fn insert(&mut self, number: i32, fd: RemoteFd) {
        if fd.drains {
            self.drained_at.insert(fd.object);
        }
        self.replace(number, fd);
    }

    /// Gives a number to a descriptor; returns the one that had it.
    fn replace(&mut self, number: i32, fd: RemoteFd) -> Option<RemoteFd> {
        let former = self.fds.insert(number, fd);
        if let Some(former) = former {
            self.by_object.remove(&(former.object, number));
        }
        self.by_object.insert((fd.object, number));
        former
    }

    /// Keeps what stands for an object while the table names it.
    pub(crate) fn keep_mirror(&mut self, object: ObjectId, mirror: Arc<Mirror>) {
        self.mirrors.insert(object, mirror);
    }

    fn mirror_of(&self, object: ObjectId) -> Option<Arc<Mirror>> {
        self.mirrors.get(&object).cloned()
    }

    /// What stands for the objects.
    pub(crate) fn mirrors(&self) -> impl Iterator<Item = (ObjectId, &Mirror)> {
        self.mirrors.iter().map(|(object, mirror)| (*object, &**mirror))
    }

    /// Removes a descriptor.
    fn remove(&mut self, number: i32) -> Option<RemoteFd> {
        let fd = self.fds.remove(&number)?;
        self.by_object.remove(&(fd.object, number));
        self.drop_mirror(fd.object);
        Some(fd)
    }

    fn drop_mirror(&mut self, object: ObjectId) {
        if !self.holds(object) {
            self.mirrors.remove(&object);
        }
    }

    pub(crate) fn add_relay(&mut self, relay: Arc<Relay>) {
        self.relays.retain(|relay| !relay.is_spent());
        if !self.relays.iter().any(|other| Arc::ptr_eq(other, &relay)) {
            let at = match relay.socket() {
                Some(_) => self.relays.partition_point(|other| other.socket().is_some()),
                None => self.relays.len(),
            };
            self.relays.insert(at, relay);
        }
    }

    fn holds(&self, object: ObjectId) -> bool {
        self.by_object.range((object, i32::MIN)..=(object, i32::MAX)).next().is_some()
    }

    pub(crate) fn objects(&self) -> BTreeSet<ObjectId> {
        self.fds.values().map(|fd| fd.object).collect()
    }
}

impl State {
    /// Whether a descriptor of a process, given by its host number, stands for an object of another node.
    pub(crate) fn has_remote(&self, host_pid: u32, number: i32) -> bool {
        let local = self.table.from_host(host_pid).and_then(|pid| self.locals.get(&pid));
        local.is_some_and(|local| local.remote.get(number).is_some())
    }

    /// Whether a relay brings the bytes of a process's socket, or leads to its names: device and inode.
    pub(crate) fn has_relay(&self, socket: (u64, u64)) -> bool {
        let mut relays = self.locals.values().flat_map(|local| &local.remote.relays);
        relays.any(|relay| relay.is_of(socket) && !relay.is_spent())
    }
}

impl Node {
    /// A process has duplicated a remote descriptor.
    pub(crate) fn duplicate_remote(&self, pid: Pid, from: i32, to: i32) -> bool {
        let replaced = self.with(|state, _| {
            let table = &mut state.locals.get_mut(&pid)?.remote;
            let fd = table.get(from)?;
            let replaced = table.replace(to, fd);
            if let Some(replaced) = replaced {
                table.drop_mirror(replaced.object);
            }
            Some(replaced)
        });
        if let Some(Some(old)) = replaced {
            self.release_object(pid, old.object);
        }
        replaced.is_some()
    }

    /// Sends a one-way message; a peer that cannot be reached is about to be declared dead.
    pub(crate) fn tell(&self, to: NodeId, message: &ProcessesMessage) {
        if to == self.id {
            self.hear(self.id, message.clone());
        } else if let Some(mesh) = &self.mesh {
            let body = dunix_wire::encode(message);
            if let Err(error) = mesh.send(to, dunix_wire::Topic::Processes, body) {
                tracing::debug!(node = %self.id, %to, %error, "a message was not sent");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sockets_are_found_among_pipes() {
        use super::relays::relay::StandsFor::{Carried, Pipe};
        let object = ObjectId { home: NodeId(2), serial: 1 };
        let (mut table, mut pumps) = (RemoteTable::default(), Vec::new());
        for stands_for in [Pipe(object), Carried(object), Pipe(object), Carried(object)] {
            let (relay, orders) = Relay::new((0, 0), None, stands_for);
            table.add_relay(Arc::new(relay));
            pumps.push(orders);
        }
        assert_eq!((table.sockets().count(), table.outgoing().count()), (2, 2));
        drop(pumps);
    }

    #[test]
    fn an_object_is_held_until_its_last_number_is_closed_or_taken() {
        let [one, other] = [1, 2].map(|serial| RemoteFd {
            object: ObjectId { home: NodeId(2), serial },
            what: RemoteKind::Socket,
            is_open_here: false,
            drains: false,
        });
        let mut table = RemoteTable::default();
        table.insert(3, one);
        table.insert(4, one);
        table.insert(4, one);
        table.remove(3);
        assert!(table.for_child().holds(one.object) && !table.holds(other.object));
        table.insert(4, other);
        assert!(!table.holds(one.object) && table.holds(other.object));
    }
}
