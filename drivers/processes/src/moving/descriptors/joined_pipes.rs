//! Pipes that lead by way of other nodes, in an image: programs that were started apart write to and read from [`Stage`]s of their own,
//! which relays join. The image has one pipe for all of them.
//!
//! ```text
//! an end that a frozen process has --follow each relay--> all stages --settle, writers' first--> what the last one holds
//! ```
//! Refuses: a pipe that anybody else may have an end of, and one whose bytes do not all fit into its last stage; input that is
//! unread while more may come.

use super::opened::{ByLink, is_pipe, note};
use super::pipes::Pipes;
use crate::host;
use crate::moving::parked::script::host as host_failure;
use crate::node::Node;
use crate::remote::{Holders, ready_now};
use dunix_ids::{NodeId, ObjectId, Pid};
use dunix_wire::processes::image::RemoteKind;
use dunix_wire::processes::resident::PipeImage;
use dunix_wire::processes::{ProcessesAnswer, ProcessesCall, Refusal, Settled, Stage};
use rustix::event::PollFlags;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Most stages of one pipe.
const STAGES_MAX: usize = 1024;
/// How often a pipe is looked at that others seem to have: nodes that its processes have just left take a moment to let go of it.
const LOOKS_MAX: usize = 5;
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// Why an image does not hold a pipe.
pub(crate) const SHARED: &str = "its other end is another process's";
const FULL: &str =
    "a pipe with more bytes on their way than an image holds; see `dunix run --local`";
const UNREAD: &str = "input that it has not read, and of which more may come; ask again, or redirect inside the fabric: \
    `dunix run -- sh -c 'exec job <file'`";

/// A descriptor of a frozen process for a pipe.
#[derive(Clone, Debug)]
struct End {
    pid: Pid,
    /// Its process's host number, and its own.
    descriptor: (u32, i32),
    /// What it is at this node: device and inode.
    file: (u64, u64),
    /// What that only stands for.
    object: Option<ObjectId>,
    writes: bool,
}

impl End {
    /// Whether it is read, and bytes wait in it.
    async fn has_unread(&self, node: &Node) -> Result<bool, Refusal> {
        let (host_pid, number) = self.descriptor;
        let ready = match self.object {
            _ if self.writes => return Ok(false),
            Some(object) => node.ready_at_home(self.pid, object).await,
            None => host::take_fd(host_pid, number).map(|end| ready_now(&end)),
        };
        let ready = ready.map_err(|errno| host_failure(errno, "looking at its input"))?;
        Ok(ready & PollFlags::IN.bits() != 0)
    }

    /// `asked`: the first process of the image.
    fn refusal(&self, what: &str, asked: Pid) -> Refusal {
        Refusal::Descriptor { fd: self.descriptor.1, what: what.into() }.about(self.pid, asked)
    }
}

/// The stages of one pipe, by node and file.
#[derive(Default)]
struct Stages {
    all: BTreeMap<(NodeId, (u64, u64)), Stage>,
    /// A relay has only one end for now, or a node has not answered.
    is_partial: bool,
}

/// Descriptors that are only read or only written, and lead where one of the first process's standard streams does: the same number for
/// the same pipe.
#[derive(Default)]
pub(crate) struct Streams {
    by_descriptor: BTreeMap<(u32, i32), usize>,
    /// An end of each pipe.
    pipes: Vec<End>,
}

impl Streams {
    pub(crate) fn pipe_of(&self, descriptor: (u32, i32)) -> Option<usize> {
        self.by_descriptor.get(&descriptor).copied()
    }

    /// Refuses the image of process `asked` if input has come since [`join`].
    pub(crate) async fn check_read(&self, node: &Node, asked: Pid) -> Result<(), Refusal> {
        for end in &self.pipes {
            if end.has_unread(node).await? {
                return Err(end.refusal(UNREAD, asked));
            }
        }
        Ok(())
    }
}

/// Adds the pipes that frozen processes alone have, wherever these lead through. `frozen`: their PIDs and host numbers; `root`: the host
/// number of the one whose standard streams are given anew, but for input that has ended and is not all read: that is a pipe like these.
///
/// # Errors
/// [`Refusal::Descriptor`] for one that holds too much, or that others may have.
pub(crate) async fn join(
    node: &Arc<Node>,
    frozen: &[(Pid, u32)],
    root: Option<u32>,
    pipes: &mut Pipes,
) -> Result<Streams, Refusal> {
    let host_pids = Arc::new(frozen.iter().map(|(_, host_pid)| *host_pid).collect());
    let mut left: Vec<End> = frozen.iter().flat_map(|process| ends_of(node, *process)).collect();
    left.retain(|end| end.object.is_some() || pipes.find(end.file.1).is_none());
    let mut streams = Streams::default();
    while let Some(first) = left.pop() {
        let stages = Stages::around(node, &first).await;
        let is_its = |end: &mut End| end.file == first.file || stages.have(node, end);
        let mut ends: Vec<End> = left.extract_if(.., is_its).collect();
        ends.push(first.clone());
        let is_stream = |end: &End| Some(end.descriptor.0) == root && end.descriptor.1 < 3;
        let is_standard =
            ends.iter().any(is_stream) && ends.iter().all(|end| end.writes == first.writes);
        if is_standard && !first.has_unread(node).await? {
            let pipe = streams.pipes.len();
            streams.by_descriptor.extend(ends.iter().map(|end| (end.descriptor, pipe)));
            streams.pipes.push(first);
            continue;
        }
        let what = match settle(node, stages, &ends, &host_pids).await {
            (Settled::Last(image), stages) => match stages.add_to(node, pipes, image) {
                true => continue,
                false => FULL,
            },
            (Settled::Full, _) => FULL,
            (Settled::Shared | Settled::Drained, _) => SHARED,
        };
        return Err(first.refusal(if is_standard { UNREAD } else { what }, frozen[0].0));
    }
    Ok(streams)
}

fn ends_of(node: &Node, (pid, host_pid): (Pid, u32)) -> Vec<End> {
    let mut by_link = ByLink::new();
    note(host_pid, is_pipe, &mut by_link);
    let end = |descriptor: (u32, i32), writes| {
        let stat = rustix::fs::fstat(host::take_fd(host_pid, descriptor.1).ok()?).ok()?;
        let remote = node.look(|state| state.locals.get(&pid)?.remote.get(descriptor.1));
        // Pipes stand for other queues, too.
        if remote.is_some_and(|remote| remote.what != RemoteKind::Pipe) {
            return None;
        }
        let object = remote.map(|remote| remote.object);
        Some(End { pid, descriptor, file: (stat.st_dev, stat.st_ino), object, writes })
    };
    let mut all = Vec::new();
    for ends in by_link.into_values() {
        all.extend(ends.readers.into_iter().filter_map(|reader| end(reader, false)));
        all.extend(ends.writers.into_iter().filter_map(|writer| end(writer, true)));
    }
    all
}

/// Finds out what a pipe holds, of which frozen processes have these `ends`, and what it is made of then.
async fn settle(
    node: &Arc<Node>,
    mut stages: Stages,
    ends: &[End],
    frozen: &Arc<BTreeSet<u32>>,
) -> (Settled, Stages) {
    for _ in 1..LOOKS_MAX {
        let settled = stages.settle(node, ends, frozen).await;
        if settled != Settled::Shared {
            return (settled, stages);
        }
        tokio::time::sleep(LOOK_AGAIN_AFTER).await;
        stages = Stages::around(node, &ends[0]).await;
    }
    match stages.settle(node, ends, frozen).await {
        // A pipe that changes its way is not whole until the old one is empty.
        Settled::Shared if stages.are_full(node, frozen).await => (Settled::Full, stages),
        settled => (settled, stages),
    }
}

impl Stages {
    /// Follows all relays from an end, both ways.
    async fn around(node: &Node, end: &End) -> Stages {
        let (mut stages, mut asked) = (Stages::default(), BTreeSet::new());
        let mut open = match end.object {
            Some(object) => vec![(object, object.home)],
            None => stages.add(node.id, node.stage(end.file)),
        };
        while let Some((object, at)) = open.pop() {
            if !asked.insert((object, at)) {
                continue;
            }
            let found = match node.ask_peer(at, &ProcessesCall::Stages(object)).await {
                Ok(ProcessesAnswer::Stages(found)) if stages.all.len() < STAGES_MAX => found,
                _ => Vec::new(),
            };
            stages.is_partial |= found.is_empty();
            open.extend(found.into_iter().flat_map(|stage| stages.add(at, stage)));
        }
        stages
    }

    /// Returns where its relays lead.
    fn add(&mut self, at: NodeId, stage: Stage) -> Vec<(ObjectId, NodeId)> {
        let links = [&stage.inlets[..], &stage.outlets].concat();
        self.all.insert((at, stage.file), stage);
        links
    }

    /// The ends on which calls are made, with their flags.
    fn called(&self) -> impl Iterator<Item = (ObjectId, u32)> {
        self.all.iter().flat_map(|(&(home, _), stage)| {
            stage.called.iter().map(move |&(serial, flags)| (ObjectId { home, serial }, flags))
        })
    }

    fn have(&self, node: &Node, end: &End) -> bool {
        match end.object {
            Some(object) => self.called().any(|(called, _)| called == object),
            None => self.all.contains_key(&(node.id, end.file)),
        }
    }

    /// Through how many relays the bytes of a stage have yet to go.
    fn way_of(&self, (at, stage): (NodeId, &Stage)) -> usize {
        let next = |(from, stage): &(NodeId, &Stage)| {
            let (object, to) = *stage.outlets.first()?;
            let there = self.all.iter().filter(|((at, _), _)| *at == to);
            let mut fed = there.filter(|(_, next)| next.inlets.contains(&(object, *from)));
            fed.next().map(|(_, next)| (to, next))
        };
        std::iter::successors(Some((at, stage)), next).take(self.all.len()).count()
    }

    /// Has all bytes go to the last stage, and returns what that says.
    async fn settle(&self, node: &Arc<Node>, ends: &[End], frozen: &Arc<BTreeSet<u32>>) -> Settled {
        let is_had = |(object, _)| ends.iter().any(|end| end.object == Some(object));
        let is_whole = !self.is_partial && ends.iter().all(|end| self.have(node, end));
        if !is_whole || !self.called().all(is_had) || !call_alone(node, ends, frozen).await {
            return Settled::Shared;
        }
        let mut order: Vec<_> = self.all.iter().map(|((at, _), stage)| (*at, stage)).collect();
        order.sort_by_cached_key(|stage| Reverse(self.way_of(*stage)));
        let mut settled = Settled::Drained;
        for (at, stage) in order {
            settled = match settled {
                Settled::Drained => settle_at(node, at, stage.clone(), frozen).await,
                Settled::Full => return Settled::Full,
                // Or two of them are read.
                Settled::Shared | Settled::Last(_) => return Settled::Shared,
            };
        }
        settled
    }

    /// Whether one of them cannot pass its bytes on.
    async fn are_full(&self, node: &Arc<Node>, frozen: &Arc<BTreeSet<u32>>) -> bool {
        for ((at, _), stage) in self.all.iter().filter(|(_, stage)| !stage.outlets.is_empty()) {
            if settle_at(node, *at, stage.clone(), frozen).await == Settled::Full {
                return true;
            }
        }
        false
    }

    /// Says whether there was room.
    fn add_to(&self, node: &Node, pipes: &mut Pipes, image: PipeImage) -> bool {
        let here = self.all.keys().filter(|(at, _)| *at == node.id);
        pipes.join(image, here.map(|(_, (_, inode))| *inode), self.called())
    }
}

async fn settle_at(
    node: &Arc<Node>,
    at: NodeId,
    stage: Stage,
    frozen: &Arc<BTreeSet<u32>>,
) -> Settled {
    if at == node.id {
        return node.clone().settle(stage, at, frozen.clone()).await;
    }
    match node.ask_peer(at, &ProcessesCall::Settle(stage)).await {
        Ok(ProcessesAnswer::Settled(settled)) => settled,
        _ => Settled::Shared,
    }
}

/// Whether nobody else at this node has the objects of other nodes that these ends stand for.
async fn call_alone(node: &Arc<Node>, ends: &[End], frozen: &Arc<BTreeSet<u32>>) -> bool {
    let placeholders = ends.iter().filter(|end| end.object.is_some());
    let links: Vec<Vec<u8>> =
        placeholders.map(|end| format!("pipe:[{}]", end.file.1).into_bytes()).collect();
    let (ours, frozen) = (node.clone(), frozen.clone());
    let looked = node.runtime.spawn_blocking(move || {
        let holders = Holders::of(&ours, links.clone());
        let are_frozen = |all: &[(u32, i32)]| all.iter().all(|(pid, _)| frozen.contains(pid));
        links.iter().all(|link| holders.of_link(link).is_some_and(are_frozen))
    });
    looked.await.unwrap_or(false)
}
