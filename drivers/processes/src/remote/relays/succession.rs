//! Home: pipes that relays write to. Who writes at another node may move on: his next node's relay goes on where the last one is then, so that
//! no node in between is needed.
//!
//! ```text
//!  relay of n2: all that was written has come --PassRelay: n3 goes on--> relay of n3, which waits for that or is waited for
//!       `-- others may go on to write there
//! ```
//! Invariant: a pipe is open while a relay writes to it or is promised, and no longer: its reader waits for the end.

use super::pipe_ends::CarriedEnd;
use crate::node::lock;
use crate::remote::home::objects::reopen;
use dunix_ids::NodeId;
use dunix_wire::processes::relay::Turn;
use rustix::fs::OFlags;
use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, Weak};
use tokio::sync::oneshot;

/// Most relays that wait for their turn at a pipe; a further one is refused.
pub(super) const WAITING_MAX: usize = 1024;

/// A relay that goes on where another one is, and its node.
pub(crate) type Heir = (NodeId, Turn);

/// The end of a pipe that relays write to.
#[derive(Debug)]
pub(crate) struct End {
    /// The first one writes by this.
    pub(crate) fd: Arc<OwnedFd>,
    pub(crate) carried: CarriedEnd,
}

impl End {
    /// What a further one writes by. A duplicate is the last resort: an epoll set within another takes 500 of one description.
    pub(super) fn for_heir(&self) -> Option<Arc<OwnedFd>> {
        reopen(self.fd.as_fd(), OFlags::WRONLY).or_else(|_| self.fd.try_clone()).ok().map(Arc::new)
    }
}

/// The pipes of this node that relays write to, by the objects that they were.
#[derive(Debug, Default)]
pub(crate) struct Heirs(Mutex<BTreeMap<u64, Pipe>>);

#[derive(Debug)]
struct Pipe {
    end: Weak<End>,
    /// The node of its first relay, which most pipes keep.
    first: NodeId,
    /// Made when anybody asks.
    relays: Option<Box<Relays>>,
}

#[derive(Debug, Default)]
struct Relays {
    /// The nodes whose relays write.
    carriers: Vec<NodeId>,
    /// Those that are to, and have not come.
    promised: Vec<(Heir, Arc<End>)>,
    /// Those that have come, and are not promised yet.
    waiting: Vec<(Heir, oneshot::Sender<Arc<End>>)>,
}

impl Pipe {
    fn relays(&mut self) -> &mut Relays {
        let first = self.first;
        self.relays
            .get_or_insert_with(|| Box::new(Relays { carriers: vec![first], ..Relays::default() }))
    }
}

impl Relays {
    fn take_promise(&mut self, heir: Heir) -> Option<Arc<End>> {
        let at = self.promised.iter().position(|(promised, _)| *promised == heir)?;
        Some(self.promised.remove(at).1)
    }
}

impl Heirs {
    /// The first relay begins.
    pub(crate) fn begin(
        &self,
        object: u64,
        carrier: NodeId,
        (fd, end): (OwnedFd, CarriedEnd),
    ) -> Arc<End> {
        let end = Arc::new(End { fd: Arc::new(fd), carried: end });
        let pipe = Pipe { end: Arc::downgrade(&end), first: carrier, relays: None };
        lock(&self.0).insert(object, pipe);
        end
    }

    /// A node whose relay writes names one that goes on. Says whether that is waited for now.
    pub(crate) fn pass(&self, object: u64, carrier: NodeId, heir: Heir) -> bool {
        let mut pipes = lock(&self.0);
        let Some(pipe) = pipes.get_mut(&object) else { return false };
        let (end, pipe) = (pipe.end.upgrade(), pipe.relays());
        let Some(end) = end.filter(|_| pipe.carriers.contains(&carrier)) else {
            return false;
        };
        let Some(at) = pipe.waiting.iter().position(|(waiting, _)| *waiting == heir) else {
            pipe.promised.push((heir, end));
            return true;
        };
        if pipe.waiting.remove(at).1.send(end).is_ok() {
            pipe.carriers.push(heir.0);
        }
        false
    }

    /// A promise is old: if its relay has not come, it will not.
    pub(super) fn give_up(&self, object: u64, heir: Heir) {
        let promise =
            lock(&self.0).get_mut(&object).and_then(|pipe| pipe.relays().take_promise(heir));
        drop(promise);
        self.tidy(object);
    }

    /// A relay is to write: returns the pipe when it may, or `None` if it never may.
    pub(crate) async fn claim(&self, object: u64, heir: Heir) -> Option<Arc<End>> {
        let waiting = {
            let mut pipes = lock(&self.0);
            let pipe = pipes.get_mut(&object)?.relays();
            if let Some(end) = pipe.take_promise(heir) {
                pipe.carriers.push(heir.0);
                return Some(end);
            }
            pipe.waiting.retain(|(_, claim)| !claim.is_closed());
            if pipe.waiting.len() >= WAITING_MAX {
                return None;
            }
            let (claim, waiting) = oneshot::channel();
            pipe.waiting.push((heir, claim));
            waiting
        };
        waiting.await.ok()
    }

    /// The end of a pipe that relays write to.
    pub(super) fn inlet(&self, object: u64) -> Option<Arc<OwnedFd>> {
        lock(&self.0).get(&object)?.end.upgrade().map(|end| end.fd.clone())
    }

    /// The nodes whose relays write to a pipe, or are about to.
    pub(super) fn nodes(&self, object: u64) -> BTreeSet<NodeId> {
        let mut pipes = lock(&self.0);
        let Some(Relays { carriers, promised, waiting }) = pipes.get_mut(&object).map(Pipe::relays)
        else {
            return BTreeSet::new();
        };
        let waiting = waiting.iter().filter(|(_, claim)| !claim.is_closed()).map(|(heir, _)| heir);
        let heirs = promised.iter().map(|(heir, _)| heir).chain(waiting);
        carriers.iter().chain(heirs.map(|(node, _)| node)).copied().collect()
    }

    /// The node of each relay that writes to a pipe, if no other is about to.
    pub(super) fn settled_carriers(&self, object: u64) -> Option<Vec<NodeId>> {
        let mut pipes = lock(&self.0);
        let Relays { carriers, promised, waiting } = pipes.get_mut(&object)?.relays();
        (promised.is_empty() && waiting.is_empty()).then(|| carriers.clone())
    }

    /// A node died: the turns that it has given never come, nor do its relays.
    pub(crate) fn node_died(&self, dead: NodeId) {
        let mut void = Vec::new();
        for (object, pipe) in lock(&self.0).iter_mut() {
            let Some(relays) = &mut pipe.relays else { continue };
            relays.waiting.retain(|((_, turn), _)| turn.giver != dead);
            let heirs = relays.promised.iter().map(|(heir, _)| (*object, *heir));
            void.extend(heirs.filter(|(_, (node, _))| *node == dead));
        }
        void.into_iter().for_each(|(object, heir)| self.give_up(object, heir));
    }

    /// A node's relay has ended.
    pub(crate) fn end(&self, object: u64, carrier: NodeId, end: Arc<End>) {
        drop(end);
        if let Some(pipe) = lock(&self.0).get_mut(&object).map(Pipe::relays)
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
    use super::*;
    use crate::remote::home::recently_held::Past;
    use crate::remote::relays::pipe_ends::Carried;
    use tokio::task::JoinHandle;

    const PIPE: u64 = 7;
    const NODES: [NodeId; 3] = [NodeId(2), NodeId(3), NodeId(4)];

    fn begin(heirs: &Heirs) -> (OwnedFd, Arc<End>) {
        let (read, write) = rustix::pipe::pipe().unwrap();
        let carried = Carried::new(Past::default());
        let end = carried.note(&write);
        (read, heirs.begin(PIPE, NODES[0], (write, end)))
    }

    fn has_ended(read: &OwnedFd) -> bool {
        crate::remote::ready_now(read) & 0x10 != 0
    }

    /// The relay that a node has for the turn of this number.
    fn heir(node: NodeId, serial: u64) -> Heir {
        (node, Turn { giver: NODES[0], serial })
    }

    async fn claim(heirs: &Arc<Heirs>, heir: Heir) -> JoinHandle<Option<Arc<End>>> {
        let heirs = heirs.clone();
        let claim = tokio::spawn(async move { heirs.claim(PIPE, heir).await });
        tokio::task::yield_now().await;
        claim
    }

    #[tokio::test]
    async fn relays_follow_as_they_are_named_whoever_comes_first() {
        let heirs = Arc::new(Heirs::default());
        let [one, two, three] = NODES;
        let (read, first) = begin(&heirs);
        let last = claim(&heirs, heir(three, 2)).await;
        assert!(!heirs.pass(PIPE, three, heir(three, 2)), "it does not write");
        assert!(heirs.pass(PIPE, one, heir(two, 1)), "it has not come yet");
        heirs.end(PIPE, one, first);
        assert!(!has_ended(&read));
        let second = heirs.claim(PIPE, heir(two, 1)).await.expect("it was named");
        assert!(!heirs.pass(PIPE, two, heir(three, 2)), "it waits already");
        heirs.end(PIPE, two, second);
        let third = last.await.unwrap().expect("it was named");
        assert!(!has_ended(&read));
        heirs.end(PIPE, three, third);
        assert!(has_ended(&read) && lock(&heirs.0).is_empty());
        assert!(heirs.claim(PIPE, heir(one, 3)).await.is_none());
    }

    #[tokio::test]
    async fn a_later_relay_of_the_same_node_waits_for_its_own_turn() {
        let heirs = Arc::new(Heirs::default());
        let [one, two, _] = NODES;
        let (_read, _first) = begin(&heirs);
        let later = claim(&heirs, heir(two, 3)).await;
        assert!(heirs.pass(PIPE, one, heir(two, 1)), "who waits is another one");
        let latest = claim(&heirs, heir(two, 5)).await;
        assert!(!later.is_finished() && !latest.is_finished());
        assert!(heirs.claim(PIPE, heir(two, 1)).await.is_some());
    }

    #[test]
    fn an_heir_has_a_description_of_its_own() {
        let (_read, first) = begin(&Heirs::default());
        let own = first.for_heir().unwrap();
        assert!(rustix::fs::fcntl_getfl(&own).unwrap().contains(OFlags::NONBLOCK));
        assert!(!rustix::fs::fcntl_getfl(&first.fd).unwrap().contains(OFlags::NONBLOCK));
    }

    #[tokio::test]
    async fn who_does_not_come_is_given_up() {
        let heirs = Heirs::default();
        let [one, two, _] = NODES;
        let (kept, broken) = (heir(two, 1), heir(two, 2));
        let (read, first) = begin(&heirs);
        assert!(heirs.pass(PIPE, one, kept));
        let second = heirs.claim(PIPE, kept).await.unwrap();
        heirs.end(PIPE, two, second);
        assert!(heirs.pass(PIPE, one, broken));
        heirs.end(PIPE, one, first);
        heirs.give_up(PIPE, kept);
        assert!(!has_ended(&read), "a later promise to the same node holds");
        heirs.give_up(PIPE, broken);
        assert!(has_ended(&read) && lock(&heirs.0).is_empty());
    }
}
