//! A pipe whose writer and reader have both left its home goes straight from one to the other.
//!
//! ```text
//! before:  writer's node ~~> home ~~> reader's node          after:  writer's node ~~> reader's node
//! ```
//! The home sees to it. It becomes a writer of the reader's pipe that writes nothing, and names the true one as its [heir](super::heirs) when all
//! that took the old way has arrived. Nobody stands still for it.
//!
//! Refuses: a pipe that anybody else has. What he had written before he ended could be overtaken.

use super::carried::Link;
use super::drain::FOREVER;
use super::{Holders, Object, Purpose, Relay};
use crate::node::Node;
use dunix_ids::{NodeId, ObjectId, Pid};
use dunix_transport::{MeshError, MeshStream, StreamEnd};
use dunix_wire::processes::relay::{Direction, Follows, Redirection};
use dunix_wire::processes::{ProcessesAnswer, ProcessesCall, ProcessesMessage};
use dunix_wire::{Topic, decode, encode};
use std::sync::Arc;
use std::time::Duration;

/// The age at which a pipe is first looked at: most have ended by then. Nothing tells when its maker closes it, so there are further looks,
/// each after four times as long.
const FIRST_LOOK: Duration = Duration::from_millis(50);
const LOOKS_MAX: u32 = 6;

/// A pipe of this node that one relay writes and another reads.
struct Detour {
    /// Device and inode.
    file: (u64, u64),
    /// The numbers of its ends.
    inlet: u64,
    outlet: u64,
    reader: NodeId,
    to_reader: Arc<Relay>,
}

impl Node {
    /// Home: a relay has begun at a pipe.
    pub(super) fn look_for_shortcut(self: &Arc<Node>, file: (u64, u64)) {
        if self.detour(file).is_none() {
            return;
        }
        let node = Arc::downgrade(self);
        self.runtime.spawn(async move {
            for look in 0..LOOKS_MAX {
                tokio::time::sleep(FIRST_LOOK * 4u32.pow(look)).await;
                let node = node.upgrade()?;
                if node.cut_short(node.detour(file)?).await.is_some() {
                    break;
                }
            }
            Some(())
        });
    }

    fn detour(&self, file: (u64, u64)) -> Option<Detour> {
        let (mut inlet, mut outlet) = (None, None);
        for link in self.homes.carried.links(file).into_iter().flatten() {
            match link {
                Link::Inlet(object) => inlet = Some(object.serial),
                Link::Outlet(object, to, relay) if relay.pipe().is_none() => {
                    outlet = Some((object.serial, to, relay));
                }
                Link::Intake(..) | Link::Outlet(..) => {}
            }
        }
        let (outlet, reader, to_reader) = outlet?;
        Some(Detour { file, inlet: inlet?, outlet, reader, to_reader })
    }

    /// `None`: not now, or a node has died, and the pipe with it.
    async fn cut_short(self: &Arc<Node>, detour: Detour) -> Option<()> {
        let Detour { file, inlet, outlet, reader, to_reader } = detour;
        let node = self.clone();
        let is_deserted = self.runtime.spawn_blocking(move || node.is_deserted(file));
        let writer = is_deserted.await.ok()?.then(|| self.homes.heirs.only_carrier(inlet))??;
        let (to, _writing) = self.write_beside(reader, outlet).await?;
        let turn = self.give_turn();
        let redirect = ProcessesCall::Redirect { object: inlet, way: Redirection { to, turn } };
        let ProcessesAnswer::Is(true) = self.insist(writer, &redirect).await? else { return None };
        to_reader.drain().await;
        let pass = ProcessesCall::PassRelay { object: to.serial, to: writer, turn };
        self.insist(reader, &pass).await.map(drop)
    }

    /// Makes a call that ends with its answer or its node: a step that is left undone would end the pipe early, or never.
    async fn insist(&self, node: NodeId, call: &ProcessesCall) -> Option<ProcessesAnswer> {
        loop {
            match self.mesh.as_ref()?.call(node, Topic::Processes, encode(call), FOREVER).await {
                // Nothing tells when there is room again.
                Err(MeshError::Congested(_)) => tokio::time::sleep(FIRST_LOOK).await,
                answer => return decode(&answer.ok()?).ok(),
            }
        }
    }

    /// Whether nobody has an end of a pipe but two relays.
    fn is_deserted(&self, file: (u64, u64)) -> bool {
        let is_theirs =
            || self.homes.has_relays_only(file) && self.homes.carried.links(file).len() == 2;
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
        let Link::Intake(_, pipe) = self.homes.carried.of(object).pop()? else { return None };
        let end = Object::new(pipe.upgrade()?.try_clone().ok()?, Purpose::Relay, Vec::new());
        self.homes.keep(end, object.home).ok()
    }

    /// Writer's node: says whether the relay to an object takes another way, when all that it sent before has arrived.
    pub(super) async fn redirect(&self, object: ObjectId, way: Redirection) -> bool {
        let mut links = self.homes.carried.of(object);
        links.retain(|link| matches!(link, Link::Outlet(..)));
        let [Link::Outlet(.., relay)] = &links[..] else { return false };
        relay.redirect(way).await
    }
}
