//! A pipe whose writer and reader have both left its home goes straight from one to the other.
//!
//! ```text
//! before:  writer's node ~~> home ~~> reader's node          after:  writer's node ~~> reader's node
//! ```
//! The home sees to it. It becomes a writer of the reader's pipe that writes nothing, and names the true one as its [heir](super::heirs) when all
//! that took the old way has arrived. Nobody stands still for it.
//!
//! A node that is being emptied does so also for several writers, and where its pipe only leads on to another one. These get their turns together, so that
//! nobody overtakes what another one wrote before he ended.
//!
//! Refuses: a pipe that anybody else has.

use super::carried::Link;
use super::drain::FOREVER;
use super::heirs::WAITING_MAX;
use super::{Holders, Object, Purpose, Relay};
use crate::node::Node;
use dunix_ids::{NodeId, ObjectId, Pid};
use dunix_transport::{MeshError, MeshStream, StreamEnd};
use dunix_wire::processes::relay::{Direction, Follows, Redirection};
use dunix_wire::processes::{ProcessesAnswer, ProcessesCall, ProcessesMessage};
use dunix_wire::{Topic, decode, encode};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// The age at which a pipe is first looked at: most have ended by then. Nothing tells when its maker closes it, so there are further looks,
/// each after four times as long.
const FIRST_LOOK: Duration = Duration::from_millis(50);
const LOOKS_MAX: u32 = 6;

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
    /// Whether it is one between two stages of a pipeline.
    fn is_plain(&self) -> bool {
        self.inlets.len() == 1 && self.to_reader.pipe().is_none()
    }
}

impl Node {
    /// Home: a relay has begun at a pipe.
    pub(super) fn look_for_shortcut(self: &Arc<Node>, file: (u64, u64)) {
        if self.detour(file).is_none_or(|detour| detour.to_reader.pipe().is_some()) {
            return;
        }
        let node = Arc::downgrade(self);
        self.runtime.spawn(async move {
            for look in 0..LOOKS_MAX {
                tokio::time::sleep(FIRST_LOOK * 4u32.pow(look)).await;
                let node = node.upgrade()?;
                let detour = node.detour(file)?;
                if detour.is_plain() && node.cut_short(detour).await.is_some() {
                    break;
                }
            }
            Some(())
        });
    }

    /// Begins to lead all pipes round this node that can be now. That takes as long as their readers do for what is on its way.
    pub(super) fn cut_all_short(self: &Arc<Node>) {
        for detour in self.homes.carried.files().into_iter().filter_map(|file| self.detour(file)) {
            self.runtime.spawn(self.clone().cut_short(detour));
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

    /// `None`: not now, or a node has died, and the pipe with it.
    async fn cut_short(self: Arc<Node>, detour: Detour) -> Option<()> {
        let Detour { file, inlets, outlet, reader, to_reader } = detour;
        let to_reader = to_reader.fix_alone()?;
        let (node, relays) = (self.clone(), inlets.len() + 1);
        let is_deserted = self.runtime.spawn_blocking(move || node.is_deserted(file, relays));
        is_deserted.await.ok()?.then_some(())?;
        // Heirs of moves need places to wait, too.
        let writers = inlets.iter().take(WAITING_MAX / 2).map(|inlet| self.writers_by(inlet));
        let writers = writers.collect::<Option<Vec<_>>>()?.concat();
        let (to, _writing) = match to_reader.pipe() {
            Some(next) => (next, None),
            None => {
                self.write_beside(reader, outlet.serial).await.map(|(to, it)| (to, Some(it)))?
            }
        };
        to_reader.begin_to_pass();
        let mut redirecting = JoinSet::new();
        for (object, writer) in writers {
            let (node, turn, drains) =
                (self.clone(), self.give_turn(), to_reader.beyond().is_some());
            redirecting.spawn(async move {
                let redirect =
                    ProcessesCall::Redirect { object, way: Redirection { to, drains, turn } };
                let does = node.insist(writer, &redirect).await == Some(ProcessesAnswer::Is(true));
                does.then_some(ProcessesCall::PassRelay { object: to.serial, to: writer, turn })
            });
        }
        let passes: Vec<_> = redirecting.join_all().await.into_iter().flatten().collect();
        if !passes.is_empty() {
            to_reader.gone_written().await;
        }
        for pass in &passes {
            self.insist(to.home, pass).await;
        }
        to_reader.passed();
        passes.first().map(drop)
    }

    /// The relays that write by an end, as their object and node; none while one is about to go on for another.
    fn writers_by(&self, inlet: &Link) -> Option<Vec<(ObjectId, NodeId)>> {
        match *inlet {
            Link::Intake(object, _) => Some(vec![(object, object.home)]),
            Link::Inlet(object) => {
                let nodes = self.homes.heirs.settled_carriers(object.serial)?;
                Some(nodes.into_iter().map(|node| (object, node)).collect())
            }
            Link::Outlet(..) => None,
        }
    }

    /// Makes a call that ends with its answer or its node: a step that is left undone would end the pipe early, or never.
    pub(super) async fn insist(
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
        // Before the processes are looked at and after: see `alone.rs`.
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
    pub(super) fn keep_beside(&self, object: ObjectId) -> Option<u64> {
        let pipe = self.homes.carried.of(object).into_iter().find_map(|link| match link {
            Link::Intake(_, pipe) => pipe.upgrade(),
            _ => None,
        });
        let end = Object::new(pipe?.try_clone().ok()?, Purpose::Relay, Vec::new());
        self.homes.keep(end, object.home).ok()
    }

    /// Writer's node: says whether a relay of an object that leads to a node takes another way, when all that it sent before has arrived.
    pub(super) async fn redirect(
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
