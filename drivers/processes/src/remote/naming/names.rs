//! What has a name in the common tree and lives in one node's kernel: who keeps it.
//!
//! ```text
//!  user of a name --FindKeeper--> founder: the first who claims it keeps it
//!       `--its own wish--> keeper, which has a handle on the name since before it asked
//! ```
//! The kernel of each node has a pipe of its own behind the same FIFO; one of them is used by all.
//! Invariant: a node that the founder calls a keeper has a handle on the name, until the name is gone
//! from the tree. That handle does not keep a volume from being unmounted.

use super::sweeps::Sweeps;
use crate::config::Keepers;
use crate::node::{Node, lock};
use crate::remote::rehoming::Gate;
use dunix_ids::{NodeId, VolumeId};
use dunix_linux::{Errno, Result};
use dunix_transport::PATIENCE;
use dunix_wire::Topic;
use dunix_wire::processes::{Keeper, ProcessesAnswer, ProcessesCall, ProcessesMessage, SharedName};
use rustix::fs::fstat;
use rustix::mount::{OpenTreeFlags, open_tree};
use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;

/// Most names of the fabric that have a keeper; at the limit nobody becomes one (`ENFILE`).
const NAMES_MAX: usize = 65536;
/// Most names that one node keeps; at the limit it keeps no further one (`ENFILE`).
const KEPT_MAX: usize = 4096;
/// Most terminals of the fabric, as of a machine (`kernel.pty.max`); a further one is `ENOSPC`.
const TERMINALS_MAX: u32 = 4096;
/// How long the founder may take for an answer; then it is `EIO`.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// The names that nodes keep.
#[derive(Debug, Default)]
pub(crate) struct Names {
    /// At the founder: who keeps what.
    keepers: Mutex<BTreeMap<SharedName, Keeper>>,
    /// At the founder: how many claims were granted.
    claims: AtomicU64,
    /// At the founder: the nodes that have died. Others may yet say that they have given them something.
    dead: Mutex<BTreeSet<NodeId>>,
    here: Mutex<Here>,
    /// Shut for clients of other nodes while a listener [leaves](crate::remote::rehoming).
    pub(crate) connects: Gate,
    /// Some listener with an abstract name has come here that way.
    pub(crate) has_adopted_abstract: AtomicBool,
}

#[derive(Debug, Default)]
struct Here {
    names: BTreeMap<SharedName, Kept>,
    sweeps: Sweeps,
}

/// A name that this node keeps, or asks about.
#[derive(Debug)]
struct Kept {
    /// The file with the name, opened with `O_PATH`.
    handle: Arc<OwnedFd>,
    /// Those who wait for the founder's word.
    asking: usize,
    is_here: bool,
    adopted: Option<Adopted>,
}

/// Of a listener that has come from another node, and is bound to a file that only this daemon finds.
#[derive(Debug)]
pub(crate) struct Adopted {
    /// A handle on that file.
    pub(crate) way: Arc<OwnedFd>,
    /// Its device and inode.
    pub(crate) bound: (u64, u64),
    /// The path that the tree's file had then.
    pub(crate) shown: Vec<u8>,
}

impl Names {
    /// `keepers`: what the founder knew in its last life.
    pub(crate) fn new(keepers: Keepers) -> Names {
        let keepers = keepers.into_iter().map(|(name, node)| (name, Keeper { node, claim: 0 }));
        Names { keepers: Mutex::new(keepers.collect()), ..Names::default() }
    }

    pub(crate) fn keepers(&self) -> Keepers {
        lock(&self.keepers).iter().map(|(name, keeper)| (name.clone(), keeper.node)).collect()
    }

    fn new_claim(&self, node: NodeId) -> Keeper {
        Keeper { node, claim: self.claims.fetch_add(1, Ordering::Relaxed) + 1 }
    }

    /// The handle by which this kernel finds what has a name that is kept here.
    pub(crate) fn handle(&self, name: &SharedName) -> Option<Arc<OwnedFd>> {
        let here = lock(&self.here);
        let kept = here.names.get(name)?;
        Some(kept.adopted.as_ref().map_or(&kept.handle, |adopted| &adopted.way).clone())
    }

    /// Whether a listener that this kernel has not found may be here: it is [`Adopted`], or has come since with an abstract name.
    pub(super) fn may_have_come(&self, name: &SharedName) -> bool {
        if matches!(name, SharedName::Abstract { .. }) {
            return self.has_adopted_abstract.load(Ordering::Relaxed);
        }
        lock(&self.here).names.get(name).is_some_and(|kept| kept.adopted.is_some())
    }

    /// Handle and former path of the tree's file, of such a listener that is bound to this one.
    pub(crate) fn adopted_by(&self, bound: (u64, u64)) -> Option<(Arc<OwnedFd>, Vec<u8>)> {
        lock(&self.here).names.values().find_map(|kept| {
            let adopted = kept.adopted.as_ref().filter(|adopted| adopted.bound == bound)?;
            Some((kept.handle.clone(), adopted.shown.clone()))
        })
    }

    /// Whether this node is known to keep a name.
    pub(crate) fn is_here(&self, name: &SharedName) -> bool {
        lock(&self.here).names.get(name).is_some_and(|kept| kept.is_here)
    }

    /// The names that this node keeps.
    pub(crate) fn own(&self) -> Vec<SharedName> {
        let here = lock(&self.here);
        here.names.iter().filter(|(_, kept)| kept.is_here).map(|(name, _)| name.clone()).collect()
    }

    /// At the founder: the nodes that keep names of `/dev/shm`, or did.
    pub(crate) fn memory_keepers(&self) -> Vec<NodeId> {
        let keepers = lock(&self.keepers);
        let of_memory = keepers.iter().filter(|(name, _)| matches!(name, SharedName::Memory(_)));
        Vec::from_iter(of_memory.map(|(_, keeper)| keeper.node).collect::<BTreeSet<_>>())
    }

    /// At the founder: who keeps a name. `not` was found to have no use for it; that is outdated if it has claimed it since.
    fn keeper(
        &self,
        name: SharedName,
        claimed_by: Option<NodeId>,
        not: Option<Keeper>,
    ) -> Option<Keeper> {
        let mut keepers = lock(&self.keepers);
        let known = keepers.get(&name).copied();
        let is_out =
            |it: &Keeper| not.is_some_and(|not| not.node == it.node && not.claim >= it.claim);
        if let Some(keeper) = known.filter(|it| Some(it.node) != claimed_by && !is_out(it)) {
            return Some(keeper);
        }
        let claimer = claimed_by.filter(|_| known.is_some() || keepers.len() < NAMES_MAX)?;
        let keeper = self.new_claim(claimer);
        keepers.insert(name, keeper);
        Some(keeper)
    }

    /// At the founder: has a node keep the lowest number of a terminal, from this one on, that no other does.
    pub(crate) fn claim_terminal(&self, from: u32, node: NodeId) -> Option<u32> {
        let claims = |number: &u32| {
            self.keeper(SharedName::Terminal(*number), Some(node), None)
                .is_some_and(|it| it.node == node)
        };
        (from..TERMINALS_MAX).find(claims)
    }

    /// At the founder: a node has given what has a name to another.
    pub(crate) fn pass(&self, name: SharedName, from: NodeId, to: NodeId) {
        let mut keepers = lock(&self.keepers);
        let is_its = keepers.get(&name).map_or(keepers.len() < NAMES_MAX, |it| it.node == from);
        if is_its && lock(&self.dead).contains(&to) {
            keepers.remove(&name);
        } else if is_its {
            keepers.insert(name, self.new_claim(to));
        }
    }

    /// At the founder: a node keeps a name no more.
    pub(crate) fn gone(&self, from: NodeId, name: &SharedName) {
        let mut keepers = lock(&self.keepers);
        if keepers.get(name).is_some_and(|keeper| keeper.node == from) {
            keepers.remove(name);
        }
    }

    /// At the founder: a node died, and with it what it kept.
    pub(crate) fn node_gone(&self, node: NodeId) {
        lock(&self.dead).insert(node);
        lock(&self.keepers).retain(|_, keeper| keeper.node != node);
    }

    /// Has a handle before anybody can be sent here for it.
    fn begin(&self, name: &SharedName, handle: OwnedFd) -> Result<()> {
        let mut here = lock(&self.here);
        if let Some(kept) = here.names.get_mut(name) {
            kept.asking += 1;
            return Ok(());
        }
        if here.names.len() >= KEPT_MAX {
            return Err(Errno::NFILE);
        }
        let kept = Kept { handle: Arc::new(handle), asking: 1, is_here: false, adopted: None };
        here.names.insert(name.clone(), kept);
        Ok(())
    }

    fn end(&self, name: &SharedName, is_here: bool) {
        let mut here = lock(&self.here);
        let Some(kept) = here.names.get_mut(name) else { return };
        kept.asking -= 1;
        kept.is_here |= is_here;
        let unused = if kept.asking == 0 && !kept.is_here { here.names.remove(name) } else { None };
        drop(here);
        drop(unused);
    }

    /// What to look at again: now and then all names.
    fn to_look_at(&self) -> Vec<(SharedName, Arc<OwnedFd>)> {
        let here = &mut *lock(&self.here);
        if !here.sweeps.is_due(here.names.len()) && here.names.len() < KEPT_MAX {
            return Vec::new();
        }
        let kept = here.names.iter().filter(|(_, kept)| kept.is_here && kept.asking == 0);
        kept.map(|(name, kept)| (name.clone(), kept.handle.clone())).collect()
    }

    /// Lets go of all names that a volume has.
    fn let_go(&self, volume: VolumeId) -> Vec<SharedName> {
        let mut here = lock(&self.here);
        let all = std::mem::take(&mut here.names);
        let (gone, kept) = all.into_iter().partition(|(name, _)| name.volume() == Some(volume));
        here.names = kept;
        drop(here);
        let gone: BTreeMap<SharedName, Kept> = gone;
        gone.into_keys().collect()
    }

    pub(crate) fn forget(&self, name: &SharedName) -> bool {
        let mut here = lock(&self.here);
        let is_idle = here.names.get(name).is_some_and(|kept| kept.asking == 0);
        let forgotten = if is_idle { here.names.remove(name) } else { None };
        drop(here);
        forgotten.is_some()
    }
}

impl Node {
    pub(crate) fn is_founder(&self) -> bool {
        self.mesh.as_ref().is_none_or(|mesh| mesh.founder() == self.id)
    }

    pub(super) fn tell_founder(&self, message: &ProcessesMessage) {
        let Some(mesh) = self.mesh.as_ref().filter(|_| !self.is_founder()) else {
            return self.hear(self.id, message.clone());
        };
        if let Err(error) = mesh.send_founder(Topic::Processes, dunix_wire::encode(message)) {
            tracing::debug!(node = %self.id, %error, "the founder misses a message");
        }
    }

    /// The founder, which has forgotten who keeps what, is told by these nodes.
    pub(crate) async fn recover_names(&self, nodes: &[NodeId]) {
        let Some(mesh) = &self.mesh else { return };
        let mut asked = JoinSet::new();
        for node in nodes.iter().copied() {
            let question = dunix_wire::encode(&ProcessesCall::Names);
            let answer = mesh.call(node, Topic::Processes, question, PATIENCE);
            asked.spawn(async move { (node, answer.await) });
        }
        while let Some(Ok((node, answer))) = asked.join_next().await {
            match answer.ok().and_then(|answer| dunix_wire::decode(&answer).ok()) {
                Some(ProcessesAnswer::Names(names)) => {
                    for name in names {
                        self.names.keeper(name, Some(node), None);
                    }
                }
                _ => tracing::warn!(%node, "the names that a node keeps are not known"),
            }
        }
    }

    /// Who keeps a name; `claims`: this node does if nobody else does.
    pub(crate) async fn find_keeper(
        &self,
        name: SharedName,
        claims: bool,
    ) -> Result<Option<NodeId>> {
        Ok(self.find_keeper_but(name, claims, None).await?.map(|keeper| keeper.node))
    }

    /// The same, but for `not`: an earlier answer, whose node has had no use for the name since.
    pub(crate) async fn find_keeper_but(
        &self,
        name: SharedName,
        claims: bool,
        not: Option<Keeper>,
    ) -> Result<Option<Keeper>> {
        let Some(mesh) = self.mesh.as_ref().filter(|_| !self.is_founder()) else {
            return Ok(self.names.keeper(name, claims.then_some(self.id), not));
        };
        let body = dunix_wire::encode(&ProcessesCall::FindKeeper { name, claims, not });
        let answer = mesh.call_founder(Topic::Processes, body, ANSWER_WITHIN).await;
        match answer.ok().and_then(|answer| dunix_wire::decode(&answer).ok()) {
            Some(ProcessesAnswer::Keeper(keeper)) => Ok(keeper),
            _ => Err(Errno::IO),
        }
    }

    /// Becomes the keeper of a name that is here by now, whoever claimed it before.
    pub(crate) async fn take_name(&self, name: SharedName) -> Result<()> {
        /// How often somebody else claims it meanwhile.
        const TURNS_MAX: usize = 8;
        let mut not = None;
        for _ in 0..TURNS_MAX {
            match self.find_keeper_but(name.clone(), true, not).await? {
                Some(other) if other.node != self.id => not = Some(other.at_any_claim()),
                _ => break,
            }
        }
        Ok(())
    }

    /// Has another node be the keeper of a name that this one keeps.
    pub(crate) async fn pass_to(&self, name: SharedName, to: NodeId) -> Result<()> {
        let Some(mesh) = self.mesh.as_ref().filter(|_| !self.is_founder()) else {
            self.names.pass(name, self.id, to);
            return Ok(());
        };
        let body = dunix_wire::encode(&ProcessesCall::PassName { name, to });
        let answer = mesh.call_founder(Topic::Processes, body, ANSWER_WITHIN).await;
        answer.map(drop).map_err(|_| Errno::IO)
    }

    /// At the founder: answers [`ProcessesCall::FindKeeper`].
    pub(crate) fn keeper_for(
        &self,
        from: NodeId,
        name: SharedName,
        (claims, not): (bool, Option<Keeper>),
    ) -> Option<Keeper> {
        let claimed_by = claims.then_some(from);
        if self.is_founder() { self.names.keeper(name, claimed_by, not) } else { None }
    }

    /// Who keeps the file of a name: this node, which has a handle on it, if nobody else does.
    pub(super) async fn keep_name(
        self: &Arc<Node>,
        name: &SharedName,
        handle: OwnedFd,
    ) -> Result<NodeId> {
        self.begin_to_keep(name, handle).await?;
        let keeper = self.find_keeper(name.clone(), true).await;
        self.names.end(name, keeper == Ok(Some(self.id)));
        keeper?.ok_or(Errno::NFILE)
    }

    /// Keeps the file of a listener that has come here, whoever did before.
    pub(crate) async fn adopt_name(
        self: &Arc<Node>,
        name: &SharedName,
        handle: OwnedFd,
        adopted: Adopted,
    ) -> Result<()> {
        self.begin_to_keep(name, handle).await?;
        lock(&self.names.here).names.get_mut(name).ok_or(Errno::STALE)?.adopted = Some(adopted);
        let taken = self.take_name(name.clone()).await;
        self.names.end(name, taken.is_ok());
        taken
    }

    async fn begin_to_keep(self: &Arc<Node>, name: &SharedName, handle: OwnedFd) -> Result<()> {
        self.look_at_names();
        let is_on_volume = name.volume().is_some_and(|volume| volume != VolumeId::TREE);
        let handle = if is_on_volume && self.names.handle(name).is_none() {
            self.off_its_mount(handle).await?
        } else {
            handle
        };
        self.names.begin(name, handle)
    }

    /// A handle on the same file that does not keep its mount in use: it has a mount of its own.
    async fn off_its_mount(&self, handle: OwnedFd) -> Result<OwnedFd> {
        let root = || b"/".to_vec();
        let work = move || {
            let clone = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
            open_tree(&handle, "", clone | OpenTreeFlags::AT_EMPTY_PATH)
        };
        self.run_in_place(root(), root(), (0, 0), work)?.await.unwrap_or(Err(Errno::IO))
    }

    /// A volume is no longer mounted here: nobody keeps its names.
    pub(crate) fn forget_volume(&self, volume: VolumeId) {
        for name in self.names.let_go(volume) {
            self.tell_founder(&ProcessesMessage::NameGone(name));
        }
    }

    /// Lets go of names that the tree has no more.
    fn look_at_names(self: &Arc<Node>) {
        let kept = self.names.to_look_at();
        if kept.is_empty() {
            return;
        }
        let node = self.clone();
        // It asks the tree, and nobody waits for it.
        self.runtime.spawn_blocking(move || {
            for (name, handle) in kept {
                // A volume knows what was removed only for a while.
                let links = fstat(&handle).map(|stat| stat.st_nlink);
                if matches!(links, Ok(0) | Err(Errno::STALE | Errno::NOENT))
                    && node.names.forget(&name)
                {
                    node.tell_founder(&ProcessesMessage::NameGone(name));
                }
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunix_ids::Ino;

    const NAME: SharedName = SharedName::Fifo(Ino(7));

    #[test]
    fn the_first_claim_counts_until_its_node_is_gone() {
        let names = Names::default();
        let keeper = |claimer: Option<u32>| {
            names.keeper(NAME, claimer.map(NodeId), None).map(|keeper| keeper.node.0)
        };
        assert_eq!([keeper(None), keeper(Some(2)), keeper(Some(3))], [None, Some(2), Some(2)]);
        names.gone(NodeId(3), &NAME);
        assert_eq!(keeper(None), Some(2));
        names.pass(NAME, NodeId(3), NodeId(4));
        names.pass(NAME, NodeId(2), NodeId(5));
        names.node_gone(NodeId(2));
        assert_eq!(keeper(None), Some(5));
        names.node_gone(NodeId(5));
        assert_eq!(keeper(Some(3)), Some(3));
        names.gone(NodeId(3), &NAME);
        assert_eq!(keeper(None), None);
    }

    #[test]
    fn a_name_that_is_given_to_a_dead_node_is_free() {
        let names = Names::default();
        let claim = |node| names.keeper(NAME, Some(NodeId(node)), None).map(|it| it.node.0);
        assert_eq!(claim(2), Some(2));
        names.node_gone(NodeId(3));
        names.pass(NAME, NodeId(2), NodeId(3));
        assert_eq!(claim(4), Some(4));
    }

    #[test]
    fn a_name_is_taken_from_a_keeper_that_has_not_claimed_it_again() {
        let names = Names::default();
        let claim = |node, not| names.keeper(NAME, Some(NodeId(node)), not);
        let (first, second) = (claim(2, None), claim(2, None));
        assert_eq!(claim(3, first), second);
        let third = claim(3, second);
        assert_eq!(third.map(|keeper| keeper.node), Some(NodeId(3)));
        assert_eq!(claim(4, second), third);
    }

    #[test]
    fn a_terminal_gets_the_lowest_number_that_no_other_node_keeps() {
        let names = Names::default();
        let claim = |from, node| names.claim_terminal(from, NodeId(node));
        assert_eq!([claim(0, 1), claim(0, 2), claim(0, 2), claim(1, 1)], [0, 1, 1, 2].map(Some));
        names.gone(NodeId(1), &SharedName::Terminal(0));
        assert_eq!([claim(0, 3), claim(1, 3)], [0, 3].map(Some));
        assert_eq!(
            [claim(TERMINALS_MAX - 1, 1), claim(TERMINALS_MAX - 1, 2)],
            [Some(TERMINALS_MAX - 1), None]
        );
    }

    #[test]
    fn the_names_of_a_volume_go_with_it() {
        let names = Names::default();
        let (there, tree) = (SharedName::Socket(VolumeId(3).ino(7)), NAME);
        for name in [&there, &tree] {
            names.begin(name, std::fs::File::open("/").unwrap().into()).unwrap();
            names.end(name, true);
        }
        assert_eq!(names.let_go(VolumeId(3)), std::slice::from_ref(&there));
        assert!(names.is_here(&tree) && !names.is_here(&there));
        assert_eq!(names.let_go(VolumeId(3)), []);
    }

    #[test]
    fn a_handle_is_there_while_somebody_asks_and_as_long_as_the_node_keeps_it() {
        let handle = || std::fs::File::open("/").unwrap().into();
        let names = Names::default();
        names.begin(&NAME, handle()).unwrap();
        names.begin(&NAME, handle()).unwrap();
        assert!(names.handle(&NAME).is_some() && !names.is_here(&NAME));
        names.end(&NAME, false);
        assert!(names.handle(&NAME).is_some());
        names.end(&NAME, false);
        assert!(names.handle(&NAME).is_none());
        names.begin(&NAME, handle()).unwrap();
        assert!(!names.forget(&NAME));
        names.end(&NAME, true);
        assert!(names.is_here(&NAME) && names.handle(&NAME).is_some());
        assert!(names.forget(&NAME) && !names.forget(&NAME));
    }
}
