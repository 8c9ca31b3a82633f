//! What a node tells of its pipes to one that [takes an image](crate::moving::Checkpoint) of all who use them.
//!
//! ```text
//!  writer --> stage --outlet ~~ inlet--> stage --outlet ~~ inlet--> last stage <--calls-- reader
//! ```
//! Nothing is changed by it: bytes only go on as they would have.

use super::pipe_ends::Link;
use crate::host;
use crate::moving::{ended_pipe_image, pipe_image};
use crate::node::Node;
use crate::remote::image::capture::{access, is_anonymous};
use crate::remote::{Holders, Purpose, ready_now};
use dunix_ids::{NodeId, ObjectId};
use dunix_wire::processes::{Settled, Stage};
use rustix::event::PollFlags;
use rustix::fs::{OFlags, fcntl_getfl};
use std::collections::BTreeSet;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

/// How long a relay may take to carry on what there is room for.
const DRAINED_WITHIN: Duration = Duration::from_secs(1);

impl Node {
    /// The pipes that are an object, or have an end of one of its relays.
    pub(crate) fn stages_of(&self, object: ObjectId) -> Vec<Stage> {
        let kept = self.homes.get(object.serial).filter(|_| object.home == self.id);
        let kept = kept.filter(|kept| is_anonymous(&kept.original)).and_then(|kept| kept.file());
        let files = kept.into_iter().chain(self.homes.carried.linked(object));
        files.map(|file| self.stage(file)).collect()
    }

    /// How a pipe (device and inode) is joined to others.
    pub(crate) fn stage(&self, file: (u64, u64)) -> Stage {
        let flags = |fd: &OwnedFd| fcntl_getfl(fd).map_or(0, |flags| flags.bits());
        let kept = self.homes.of_file(file).into_iter();
        let called = kept.map(|(serial, object)| (serial, flags(&object.original))).collect();
        let (mut inlets, mut outlets) = (Vec::new(), Vec::new());
        for link in self.homes.carried.links(file).into_iter().flatten() {
            match link {
                Link::Outlet(object, to, _) => outlets.push((object, to)),
                Link::Intake(object, _) => inlets.push((object, object.home)),
                Link::Inlet(object) => {
                    let heirs = Some(self.homes.heirs.nodes(object.serial));
                    let heirs = heirs.filter(|heirs| !heirs.is_empty());
                    let from = heirs.unwrap_or_else(|| [object.home].into());
                    inlets.extend(from.into_iter().map(|from| (object, from)));
                }
            }
        }
        Stage { file, called, inlets, outlets }
    }

    /// Waits until a pipe's bytes are carried on, and makes sure that no further ones come. `known`: as `asker` has found it, whose
    /// callers stand still, as do processes of this node with the host numbers `frozen`.
    pub(crate) async fn settle(
        self: Arc<Node>,
        known: Stage,
        asker: NodeId,
        frozen: Arc<BTreeSet<u32>>,
    ) -> Settled {
        let links = self.homes.carried.links(known.file);
        for link in &links {
            match link {
                Some(Link::Inlet(_) | Link::Intake(..)) => {}
                Some(Link::Outlet(.., relay)) => {
                    if tokio::time::timeout(DRAINED_WITHIN, relay.drain()).await.is_err() {
                        return Settled::Full;
                    }
                    // Its home has yet to hear who goes on.
                    if relay.is_passing() {
                        return Settled::Shared;
                    }
                }
                None => return Settled::Shared,
            }
        }
        let node = self.clone();
        let looked = self.runtime.spawn_blocking(move || node.look_into(&known, asker, &frozen));
        looked.await.ok().flatten().unwrap_or(Settled::Shared)
    }

    /// The rest of [`Node::settle`]; none if others may have an end.
    fn look_into(&self, known: &Stage, asker: NodeId, frozen: &BTreeSet<u32>) -> Option<Settled> {
        let ends = self.ends_of(known.file, asker, frozen)?;
        // Who has left meanwhile has left one of these.
        let now = self.stage(known.file);
        let is_known = now.inlets.iter().all(|inlet| known.inlets.contains(inlet))
            && (&now.called, &now.outlets) == (&known.called, &known.outlets);
        let special = OFlags::DIRECT | OFlags::ASYNC | OFlags::PATH;
        let is_plain =
            |end| self.heralds.flags_of(end).is_ok_and(|flags| !flags.intersects(special));
        if !is_known || !ends.iter().all(is_plain) {
            return None;
        }
        let reads = |end: &&OwnedFd| access(end.as_fd()) != OFlags::WRONLY;
        let writes = |end: &OwnedFd| access(end.as_fd()) != OFlags::RDONLY;
        // Else only a daemon can be writing to it, for a client.
        let is_fed = !now.inlets.is_empty() || ends.iter().any(writes);
        match (ends.iter().find(reads), now.outlets.len()) {
            (None, 1) if is_fed => Some(Settled::Drained),
            (Some(reader), 0) if ready_now(reader) & PollFlags::HUP.bits() != 0 => {
                Some(ended_pipe_image(self, reader).ok()?.map_or(Settled::Full, Settled::Last))
            }
            (Some(reader), 0) if is_fed => {
                Some(pipe_image(self, reader).ok()?.map_or(Settled::Full, Settled::Last))
            }
            _ => None,
        }
    }

    /// The ends of a pipe that are no relay's, if they are those of `asker` and the `frozen` alone.
    fn ends_of(
        &self,
        file: (u64, u64),
        asker: NodeId,
        frozen: &BTreeSet<u32>,
    ) -> Option<Vec<OwnedFd>> {
        let link = format!("pipe:[{}]", file.1).into_bytes();
        let holders = Holders::of(self, [link.clone()]);
        let mut ends = Vec::new();
        for (pid, number) in holders.of_link(&link)? {
            frozen.get(pid)?;
            ends.push(host::take_fd(*pid, *number).ok()?);
        }
        for (serial, object) in self.homes.of_file(file) {
            if object.purpose == Purpose::Relay || !self.homes.has_only(serial, asker) {
                return None;
            }
            ends.push(object.duplicate().ok()?);
        }
        (!holders.may_lack(self, file)).then_some(ends)
    }
}
