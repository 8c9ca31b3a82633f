//! Home: pipes that relays write to. Who writes at another node may move on: his next node's relay goes on where the last one is then, so that
//! no node in between is needed.
//!
//! ```text
//!  relay of n2: all that was written has come --PassRelay: n3 goes on--> relay of n3, which waits for that or is waited for
//!       `-- others may go on to write there
//! ```
//! Invariant: a pipe is open while a relay writes to it or is promised, and no longer: its reader waits for the end.

use super::carried::CarriedEnd;
use crate::node::lock;
use dunix_ids::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, Weak};
use tokio::sync::oneshot;

/// Most relays that wait for their turn at a pipe; a further one is refused.
const WAITING_MAX: usize = 64;

/// The end of a pipe that relays write to.
#[derive(Debug)]
pub(super) struct End {
    pub(super) fd: OwnedFd,
    _carried: CarriedEnd,
}

/// The pipes of this node that relays write to, by the objects that they were.
#[derive(Debug, Default)]
pub(super) struct Heirs(Mutex<BTreeMap<u64, Pipe>>);

#[derive(Debug)]
struct Pipe {
    end: Weak<End>,
    /// The nodes whose relays write.
    carriers: Vec<NodeId>,
    /// Those that are to, and have not come, by the numbers of the promises.
    promised: Vec<(NodeId, Arc<End>, u64)>,
    /// How many there have been.
    promises: u64,
    /// Those that have come, and are not promised yet.
    waiting: Vec<(NodeId, oneshot::Sender<Arc<End>>)>,
}

impl Heirs {
    /// The first relay begins.
    pub(super) fn begin(
        &self,
        object: u64,
        carrier: NodeId,
        (fd, end): (OwnedFd, CarriedEnd),
    ) -> Arc<End> {
        let end = Arc::new(End { fd, _carried: end });
        let (promised, waiting) = (Vec::new(), Vec::new());
        let pipe = Pipe {
            end: Arc::downgrade(&end),
            carriers: vec![carrier],
            promised,
            promises: 0,
            waiting,
        };
        lock(&self.0).insert(object, pipe);
        end
    }

    /// A node whose relay writes says that another one's goes on. Returns the number of a promise, if that is waited for now.
    pub(super) fn pass(&self, object: u64, carrier: NodeId, heir: NodeId) -> Option<u64> {
        let mut pipes = lock(&self.0);
        let pipe = pipes.get_mut(&object)?;
        let mut end = pipe.end.upgrade().filter(|_| pipe.carriers.contains(&carrier))?;
        while let Some(at) = pipe.waiting.iter().position(|(node, _)| *node == heir) {
            // One that waits no more gives it back.
            let Err(back) = pipe.waiting.remove(at).1.send(end) else {
                pipe.carriers.push(heir);
                return None;
            };
            end = back;
        }
        pipe.promises += 1;
        pipe.promised.push((heir, end, pipe.promises));
        Some(pipe.promises)
    }

    /// A promise is old: if its relay has not come, it will not.
    pub(super) fn give_up(&self, object: u64, promise: u64) {
        let mut pipes = lock(&self.0);
        let Some(pipe) = pipes.get_mut(&object) else { return };
        let promise = pipe.promised.iter().position(|(.., number)| *number == promise);
        let promise = promise.map(|at| pipe.promised.remove(at));
        drop(pipes);
        drop(promise);
        self.tidy(object);
    }

    /// A node's relay is to write: returns the pipe when it may, or `None` if it never may.
    pub(super) async fn claim(&self, object: u64, node: NodeId) -> Option<Arc<End>> {
        let waiting = {
            let mut pipes = lock(&self.0);
            let pipe = pipes.get_mut(&object)?;
            if let Some(at) = pipe.promised.iter().position(|(heir, ..)| *heir == node) {
                pipe.carriers.push(node);
                return Some(pipe.promised.remove(at).1);
            }
            pipe.waiting.retain(|(_, claim)| !claim.is_closed());
            if pipe.waiting.len() >= WAITING_MAX {
                return None;
            }
            let (claim, waiting) = oneshot::channel();
            pipe.waiting.push((node, claim));
            waiting
        };
        waiting.await.ok()
    }

    /// The nodes whose relays write to a pipe, or are about to.
    pub(super) fn nodes(&self, object: u64) -> BTreeSet<NodeId> {
        let pipes = lock(&self.0);
        let Some(Pipe { carriers, promised, waiting, .. }) = pipes.get(&object) else {
            return BTreeSet::new();
        };
        let waiting = waiting.iter().filter(|(_, claim)| !claim.is_closed()).map(|(node, _)| node);
        let promised = promised.iter().map(|(node, ..)| node);
        carriers.iter().chain(promised).chain(waiting).copied().collect()
    }

    /// A node's relay has ended.
    pub(super) fn end(&self, object: u64, carrier: NodeId, end: Arc<End>) {
        drop(end);
        if let Some(pipe) = lock(&self.0).get_mut(&object)
            && let Some(at) = pipe.carriers.iter().position(|node| *node == carrier)
        {
            pipe.carriers.remove(at);
        }
        self.tidy(object);
    }

    /// Forgets a pipe that nobody has any more. Who waits for it is told by that.
    fn tidy(&self, object: u64) {
        let mut pipes = lock(&self.0);
        let is_gone = pipes.get(&object).is_some_and(|pipe| pipe.end.strong_count() == 0);
        let gone = if is_gone { pipes.remove(&object) } else { None };
        drop(pipes);
        drop(gone);
    }
}

#[cfg(test)]
mod tests {
    use super::super::carried::Carried;
    use super::super::past::Past;
    use super::*;

    const PIPE: u64 = 7;
    const NODES: [NodeId; 3] = [NodeId(2), NodeId(3), NodeId(4)];

    fn begin(heirs: &Heirs) -> (OwnedFd, Arc<End>) {
        let (read, write) = rustix::pipe::pipe().unwrap();
        let carried = Carried::new(Past::default());
        let end = carried.note(&write);
        (read, heirs.begin(PIPE, NODES[0], (write, end)))
    }

    fn has_ended(read: &OwnedFd) -> bool {
        super::super::ready_now(read) & 0x10 != 0
    }

    #[tokio::test]
    async fn relays_follow_as_they_are_named_whoever_comes_first() {
        let heirs = Arc::new(Heirs::default());
        let [one, two, three] = NODES;
        let (read, first) = begin(&heirs);
        let claim = |node| {
            let heirs = heirs.clone();
            tokio::spawn(async move { heirs.claim(PIPE, node).await })
        };
        let last = claim(three);
        tokio::task::yield_now().await;
        assert!(heirs.pass(PIPE, three, three).is_none(), "it does not write");
        assert!(heirs.pass(PIPE, one, two).is_some(), "it has not come yet");
        heirs.end(PIPE, one, first);
        assert!(!has_ended(&read));
        let second = claim(two).await.unwrap().expect("it was named");
        assert!(heirs.pass(PIPE, two, three).is_none(), "it waits already");
        heirs.end(PIPE, two, second);
        let third = last.await.unwrap().expect("it was named");
        assert!(!has_ended(&read));
        heirs.end(PIPE, three, third);
        assert!(has_ended(&read) && lock(&heirs.0).is_empty());
        assert!(heirs.claim(PIPE, one).await.is_none());
    }

    #[tokio::test]
    async fn who_does_not_come_is_given_up() {
        let heirs = Heirs::default();
        let (read, first) = begin(&heirs);
        let kept = heirs.pass(PIPE, NODES[0], NODES[1]).unwrap();
        let second = heirs.claim(PIPE, NODES[1]).await.unwrap();
        heirs.end(PIPE, NODES[1], second);
        let broken = heirs.pass(PIPE, NODES[0], NODES[1]).unwrap();
        heirs.end(PIPE, NODES[0], first);
        heirs.give_up(PIPE, kept);
        assert!(!has_ended(&read), "a later promise to the same node holds");
        heirs.give_up(PIPE, broken);
        assert!(has_ended(&read) && lock(&heirs.0).is_empty());
    }
}
