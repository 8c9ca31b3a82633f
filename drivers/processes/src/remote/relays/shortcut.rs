//! A pipe whose writer and reader have both left its home goes straight from one to the other.
//!
//! ```text
//! before:  writer's node ~~> home ~~> reader's node          after:  writer's node ~~> reader's node
//! ```
//! The home sees to it. It becomes a writer of the reader's pipe that writes nothing, and names the true one as its [heir](super::succession) when all
//! that took the old way has arrived. Nobody stands still for it.
//!
//! A node that is being emptied does so also for several writers, and where its pipe only leads on to another one. These get their turns together, so that
//! nobody overtakes what another one wrote before he ended.
//!
//! Refuses: a pipe that anybody else has.

use super::pipe_ends::Link;
use super::succession::{Heir, WAITING_MAX};
use crate::node::Node;
use crate::remote::{Holders, Object, Purpose, Relay};
use dunix_ids::{NodeId, ObjectId, Pid};
use dunix_transport::{FOREVER, MeshError, MeshStream, StreamEnd};
use dunix_wire::processes::relay::{Direction, Follows, Redirection};
use dunix_wire::processes::{ProcessesAnswer, ProcessesCall, ProcessesMessage};
use dunix_wire::{Topic, decode, encode};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// The age at which a pipe is first looked at: most have ended by then. Nothing tells when its maker closes it, so there are further looks,
/// each after four times as long.
const FIRST_LOOK: Duration = Duration::from_millis(50);
const LOOKS_MAX: u32 = 6;
/// How often a writer that is just moving is asked to take another way, each [`FIRST_LOOK`], while the others wait. Then they go without him.
const ASKED_MAX: u32 = 20;

/// A pipe of this node that relays write and one reads.
struct Detour {
    /// Device and inode.
    file: (u64, u64),
    inlets: Vec<Link>,
    outlet: ObjectId,
    reader: NodeId,
    to_reader: Arc<Relay>,
}

impl Detour {
    /// Whether the pipe is one that its writers and its reader have left, and no stage on their ways.
    fn is_at_home(&self) -> bool {
        self.to_reader.pipe().is_none() && self.inlets.iter().all(|it| matches!(it, Link::Inlet(_)))
    }
}

impl Node {
    /// Home: a relay has begun at a pipe.
    pub(super) fn look_for_shortcut(self: &Arc<Node>, file: (u64, u64)) {
        if self.detour(file).is_none_or(|detour| !detour.is_at_home()) {
            return;
        }
        let node = Arc::downgrade(self);
        self.runtime.spawn(async move {
            for look in 0..LOOKS_MAX {
                tokio::time::sleep(FIRST_LOOK * 4u32.pow(look)).await;
                let node = node.upgrade()?;
                let detour = node.detour(file)?;
                if node.cut_short(detour, 1).await.is_some() {
                    break;
                }
            }
            Some(())
        });
    }

    /// Begins to lead all pipes round this node that can be now. That takes as long as their readers do for what is on its way.
    pub(crate) fn cut_all_short(self: &Arc<Node>) {
        for detour in self.homes.carried.files().into_iter().filter_map(|file| self.detour(file)) {
            // Heirs of moves need places to wait, too.
            self.runtime.spawn(self.clone().cut_short(detour, WAITING_MAX / 2));
        }
    }

    fn detour(&self, file: (u64, u64)) -> Option<Detour> {
        let links = self.homes.carried.links(file).into_iter().flatten();
        let (outlets, inlets): (Vec<_>, Vec<_>) =
            links.partition(|it| matches!(it, Link::Outlet(..)));
        let Ok([Link::Outlet(outlet, reader, to_reader)]) = <[Link; 1]>::try_from(outlets) else {
            return None;
        };
        (!inlets.is_empty()).then_some(Detour { file, inlets, outlet, reader, to_reader })
    }

    /// `None`: not now, it has more than `most` writers, or a node has died, and the pipe with it.
    async fn cut_short(self: Arc<Node>, detour: Detour, most: usize) -> Option<()> {
        let Detour { file, inlets, outlet, reader, to_reader } = detour;
        let to_reader = to_reader.fix_alone()?;
        if self.writers_of(file).filter(|all| all.len() <= most)?.len() > 1 {
            // All will wait for its reader, who must not be waiting for the end of one of them.
            to_reader.drain().await;
        }
        let (node, relays) = (self.clone(), inlets.len() + 1);
        let is_deserted = self.runtime.spawn_blocking(move || node.is_deserted(file, relays));
        is_deserted.await.ok()?.then_some(())?;
        let (to, _writing) = match to_reader.pipe() {
            Some(next) => (next, None),
            None => {
                self.write_beside(reader, outlet.serial).await.map(|(to, it)| (to, Some(it)))?
            }
        };
        to_reader.begin_to_pass();
        let heirs = self.redirect_all(file, to, to_reader.beyond().is_some()).await;
        if !heirs.is_empty() {
            to_reader.gone_written().await;
        }
        for &(writer, turn) in &heirs {
            let pass = ProcessesCall::PassRelay { object: to.serial, to: writer, turn };
            self.insist(to.home, &pass).await;
        }
        to_reader.passed();
        heirs.first().map(drop)
    }

    /// Has the relays that write to a pipe wait for their turns at another one.
    async fn redirect_all(
        self: &Arc<Node>,
        file: (u64, u64),
        to: ObjectId,
        drains: bool,
    ) -> Vec<Heir> {
        let mut heirs = Vec::new();
        for _ in 0..ASKED_MAX {
            let (writers, mut asked) = (self.writers_of(file), JoinSet::new());
            // A node with several for one object takes one at a time.
            for &(object, writer) in writers.iter().flatten().collect::<BTreeSet<_>>() {
                let (node, way) =
                    (self.clone(), Redirection { to, drains, turn: self.give_turn() });
                asked.spawn(async move {
                    let answer =
                        node.insist(writer, &ProcessesCall::Redirect { object, way }).await;
                    (answer? == ProcessesAnswer::Is(true)).then_some((writer, way.turn))
                });
            }
            let all = writers.map(|writers| heirs.len() + writers.len());
            heirs.extend(asked.join_all().await.into_iter().flatten());
            if heirs.is_empty() || all == Some(heirs.len()) {
                break;
            }
            tokio::time::sleep(FIRST_LOOK).await;
        }
        heirs
    }

    /// The relays that write to a pipe, as their objects and nodes; none while one is about to go on for another.
    fn writers_of(&self, file: (u64, u64)) -> Option<Vec<(ObjectId, NodeId)>> {
        let mut writers = Vec::new();
        for link in self.homes.carried.links(file) {
            match link? {
                Link::Intake(object, _) => writers.push((object, object.home)),
                Link::Inlet(object) => {
                    let nodes = self.homes.heirs.settled_carriers(object.serial)?;
                    writers.extend(nodes.into_iter().map(|node| (object, node)));
                }
                Link::Outlet(..) => {}
            }
        }
        Some(writers)
    }

    /// Makes a call that ends with its answer or its node: a step that is left undone would end the pipe early, or never.
    pub(crate) async fn insist(
        &self,
        node: NodeId,
        call: &ProcessesCall,
    ) -> Option<ProcessesAnswer> {
        loop {
            match self.mesh.as_ref()?.call(node, Topic::Processes, encode(call), FOREVER).await {
                // Nothing tells when there is room again.
                Err(MeshError::Congested(_)) => tokio::time::sleep(FIRST_LOOK).await,
                answer => return decode(&answer.ok()?).ok(),
            }
        }
    }

    /// Whether nobody has an end of a pipe but so many relays.
    fn is_deserted(&self, file: (u64, u64), relays: usize) -> bool {
        let is_theirs =
            || self.homes.has_relays_only(file) && self.homes.carried.links(file).len() == relays;
        let link = format!("pipe:[{}]", file.1).into_bytes();
        // Before the processes are looked at and after: see `image/sharers.rs`.
        is_theirs() && {
            let holders = Holders::of(self, [link.clone()]);
            holders.of_link(&link).is_some_and(|all| all.is_empty())
                && is_theirs()
                && !holders.may_lack(self, file)
        }
    }

    /// Becomes a writer of the pipe into which a node reads an object of this one, until the stream is dropped.
    async fn write_beside(&self, reader: NodeId, object: u64) -> Option<(ObjectId, MeshStream)> {
        let answer = self.insist(reader, &ProcessesCall::WriteBeside { object }).await?;
        let ProcessesAnswer::Kept(Some(serial)) = answer else { return None };
        let (end, pid) = (ObjectId { home: reader, serial }, Pid::INIT);
        // It ends its direction when it knows this one.
        if let Some(mut stream) =
            self.open_relay(end, pid, Direction::Write, Follows::Nothing).await
            && stream.recv().await.is_none()
            && stream.end() == Some(StreamEnd::Finished)
        {
            return Some((end, stream));
        }
        self.tell(reader, &ProcessesMessage::RemoteClosed { object: serial, pid, times: 1 });
        None
    }

    /// Reader's node: keeps a write end of the pipe that an object is read into, for that one's home.
    pub(crate) fn keep_beside(&self, object: ObjectId) -> Option<u64> {
        let pipe = self.homes.carried.intake(object)?;
        let end = Object::new(pipe.try_clone().ok()?, Purpose::Relay, Vec::new());
        self.homes.keep(end, object.home).ok()
    }

    /// Writer's node: says whether a relay of an object that leads to a node takes another way, when all that it sent before has arrived.
    pub(crate) async fn redirect(
        &self,
        (object, node): (ObjectId, NodeId),
        way: Redirection,
    ) -> bool {
        for link in self.homes.carried.of(object) {
            if let Link::Outlet(_, to, relay) = link
                && to == node
                && relay.redirect(way).await
            {
                return true;
            }
        }
        false
    }
}
