//! The founder as a part that a node plays: it serves the tree and knows who has what. Who speaks to it means the life that it has by then,
//! and waits while it rests.
//!
//! ```text
//!  founder: Rests, on each lane ──► others: keep what they want of it ──Heard──► founder: answers what came before, and ends
//!  its next life: Serves ─────────► others: go on
//! ```
//! Invariant: a founder that has [rested](Mesh::rest) has answered all that it has done for others, and they have the answers. What it has
//! not answered is asked again.
//!
//! **A founder whose process ends without a word** is waited for, too: its machine's kernel closes its connections, which nothing else does. What
//! it had done and not answered is asked again then, so it has to know by itself. Its next life finds the others by what it
//! [knew](Mesh::known). It may yet live, if something on the way has reset all connections (`members/ends.rs`), or may have forgotten the fabric: who waits asks wherever it was,
//! and at the machines that it was told of.
//!
//! **A [durable](crate::MeshConfig::is_durable) founder that falls silent** is waited for alike, without a lease: it may only be cut off.

use crate::{
    Mesh, MeshError,
    connect::Greeter,
    link::Link,
    lookout, meet,
    mesh::{Core, wait},
    outbox::Frame,
};
use bytes::Bytes;
use dunix_ids::NodeId;
use dunix_membership::{Admissions, Endpoint, Loss};
use dunix_wire::{
    Topic,
    frame::{FounderWord, Kind, Lane},
    joining::NodePlace,
};
use serde::{Deserialize, Serialize};
use std::{
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    task::JoinSet,
    time::{Instant, timeout, timeout_at},
};

/// Messages that wait for the founder; a further one is refused.
const UNSENT_MAX: usize = 1 << 16;
/// How long the others may take to hear that it rests, and the founder to answer what they asked before.
const HEARD_WITHIN: Duration = Duration::from_secs(5);
/// How often a founder is looked for that has ended without a word, by so many nodes at most.
const LOOK_EVERY: Duration = Duration::from_secs(1);
const LOOKERS_MAX: usize = 16;
/// How long it may take to write down that a node is given up; then its death is told all the same.
const KEPT_WITHIN: Duration = Duration::from_secs(1);
/// More calls than there are at a time.
const OPEN_CALLS_MAX: u32 = 1 << 24;

/// What the founder knows of the fabric, for its next life.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Rested {
    pub(crate) node: NodeId,
    pub(crate) founding: u64,
    pub admissions: Admissions,
    pub(crate) others: Vec<NodePlace>,
}

impl Rested {
    /// Returns the nodes that there were, the founder's last life among them.
    #[must_use]
    pub fn nodes(&self) -> Vec<NodeId> {
        self.others().chain([self.node]).collect()
    }

    /// Returns the same as of the next life, though that has met nobody yet; `None`: the founder has had all.
    #[must_use]
    pub fn next_life(&self) -> Option<Rested> {
        let mut next = self.clone();
        next.node = next.admissions.return_founder(self.node)?;
        Some(next)
    }

    /// Returns the nodes that there were but for the founder.
    pub fn others(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.others.iter().map(|other| other.node)
    }
}

/// What a node knows of the founder.
pub(crate) struct Founder {
    state: watch::Sender<State>,
    /// What is for it when it serves again, in that order.
    unsent: Mutex<Vec<(Topic, Bytes)>>,
    /// At the founder: the lanes on which its last word was heard.
    heard: watch::Sender<usize>,
    /// At the founder: one is taken by each call of others that has no answer yet.
    open_calls: Arc<Semaphore>,
    /// Where it was seen last, if it is looked for.
    place: Mutex<Option<NodePlace>>,
    /// At a founder that [keeps](Mesh::keep_known) what it knows: the book as its next life would find it.
    kept: watch::Sender<Option<Admissions>>,
    /// At the founder: who [hears of a loss](Mesh::before_giving_up) first.
    umpire: OnceLock<Box<dyn Fn(Loss) + Send + Sync>>,
}

#[derive(Clone, Copy, Debug)]
struct State {
    /// Its present life, or its last.
    node: NodeId,
    rests: bool,
    /// It has begun anew, or had given this node up.
    is_over: bool,
}

/// A call to the founder that has no answer yet.
pub(crate) type OpenCall = OwnedSemaphorePermit;

impl Founder {
    pub(crate) fn new(node: NodeId) -> Founder {
        Founder {
            state: watch::Sender::new(State { node, rests: false, is_over: false }),
            unsent: Mutex::default(),
            heard: watch::Sender::new(0),
            open_calls: Arc::new(Semaphore::new(OPEN_CALLS_MAX as usize)),
            place: Mutex::default(),
            kept: watch::Sender::new(None),
            umpire: OnceLock::new(),
        }
    }

    /// The founder is about to give up a node, and has told nobody.
    pub(crate) fn consult(&self, core: &Core, lost: &Link) {
        let Some(umpire) = self.umpire.get() else { return };
        let links = core.all_links();
        let silent = links.iter().filter(|link| lost.is_silent() && link.is_silent()).count();
        umpire(Loss { silent, linked: links.len() });
    }

    /// Waits until the next life would know of nodes that were given up at that time.
    pub(crate) async fn await_kept(&self, nodes: &[NodeId], since: Instant) {
        let is_kept = |kept: &Option<Admissions>| {
            kept.as_ref().is_none_or(|book| nodes.iter().all(|node| book.is_given_up(*node)))
        };
        let mut kept = self.kept.subscribe();
        if timeout_at(since + KEPT_WITHIN, kept.wait_for(is_kept)).await.is_err() {
            tracing::warn!(?nodes, "given up before that is written down");
        }
    }

    /// It has ended without a word.
    pub(crate) fn lose(&self) {
        self.state.send_modify(|state| state.rests = true);
    }

    /// Somebody with its number was heard of.
    pub(crate) fn note_place(&self, place: NodePlace) {
        if let Some(known) = &mut *self.place.lock().expect("no panic under this lock")
            && known.node.member() == place.node.member()
        {
            *known = place;
        }
    }

    /// Looks for a founder that has ended without a word, until it serves.
    pub(crate) async fn look_for(core: Arc<Core>, greeter: Arc<Greeter>, last: NodePlace) {
        let founder = &core.founder;
        *founder.place.lock().expect("no panic under this lock") = Some(last);
        while founder.rests() {
            let turns = 1 + core.all_links().len() / LOOKERS_MAX;
            tokio::time::sleep(LOOK_EVERY * u32::try_from(turns).unwrap_or(u32::MAX)).await;
            let place = *founder.place.lock().expect("no panic under this lock");
            let Some(place) = place else { return };
            if is_forgotten(&core, &greeter, place).await {
                tracing::error!("the founder has begun anew, or had given this node up");
                founder.state.send_modify(|state| state.is_over = true);
                return;
            }
        }
    }

    pub(crate) fn node(&self) -> NodeId {
        self.state.borrow().node
    }

    pub(crate) fn rests(&self) -> bool {
        self.state.borrow().rests
    }

    /// Notes a call that is being taken, if its topic is one on which the founder is asked.
    pub(crate) fn open_call(&self, topic: Topic) -> Option<OpenCall> {
        let is_asked = matches!(topic, Topic::Files | Topic::Locks | Topic::Names | Topic::Mounts);
        is_asked.then(|| self.open_calls.clone().try_acquire_owned().ok())?
    }

    /// Takes note of what it says on a lane.
    pub(crate) fn hear(&self, core: &Core, link: &Link, lane: Lane, word: FounderWord) {
        match word {
            // Of a life that was held up on another machine while the next one began.
            FounderWord::Rests | FounderWord::Serves if link.peer.node < self.node() => {}
            FounderWord::Rests => {
                self.state.send_modify(|state| state.rests = true);
                say(link, lane, FounderWord::Heard);
            }
            FounderWord::Heard => self.heard.send_modify(|lanes| *lanes += 1),
            FounderWord::Serves => {
                let mut unsent = self.unsent.lock().expect("no panic under this lock");
                let node = link.peer.node;
                for (topic, body) in unsent.drain(..) {
                    if let Err(error) = core.link(node).and_then(|link| link.send(topic, body)) {
                        tracing::warn!(%node, %error, "the founder misses a message");
                    }
                }
                self.place.lock().expect("no panic under this lock").take();
                self.state.send_replace(State { node, rests: false, is_over: false });
            }
        }
    }
}

impl Mesh {
    /// Returns the node that serves the tree, in its present life; while it rests, in its last.
    #[must_use]
    pub fn founder(&self) -> NodeId {
        self.core.founder.node()
    }

    /// Whether a node is the founder, in whichever life.
    #[must_use]
    pub fn is_founder(&self, node: NodeId) -> bool {
        node.member() == self.founder().member()
    }

    /// Whether the founder has ended, or is about to, and comes back.
    #[must_use]
    pub fn founder_rests(&self) -> bool {
        self.core.founder.rests()
    }

    /// Waits until the founder goes on, or has begun the fabric anew, without this node, which waited for it.
    pub async fn forsaken(&self) {
        // The sender lives as long as this.
        let _ = self.core.founder.state.subscribe().wait_for(|state| state.is_over).await;
    }

    /// Returns what the founder, which this node is, knows of the fabric.
    #[must_use]
    pub fn known(&self) -> Rested {
        Rested {
            node: self.node(),
            founding: self.core.founding,
            admissions: self.core.admissions().clone(),
            others: self.core.linked(),
        }
    }

    /// The founder: has what it [knows](Mesh::known) written down, now and after each change. `write` may block.
    pub fn keep_known(&self, write: impl Fn(Rested) + Clone + Send + 'static) {
        self.core.founder.kept.send_replace(Some(Admissions::default()));
        let (mesh, mut news) = (self.clone(), self.news());
        self.core.callers.spawn(async move {
            loop {
                news.borrow_and_update();
                let (write, known) = (write.clone(), mesh.known());
                let book = known.admissions.clone();
                // A task that panicked took the process with it.
                let _ = tokio::task::spawn_blocking(move || write(known)).await;
                mesh.core.founder.kept.send_replace(Some(book));
                if news.changed().await.is_err() {
                    return;
                }
            }
        });
    }

    /// The founder: tells `umpire` of each connection or link that it loses, before anything is made of that. It may end the process instead, and must not
    /// wait. Only the first one counts.
    pub fn before_giving_up(&self, umpire: impl Fn(Loss) + Send + Sync + 'static) {
        let _ = self.core.founder.umpire.set(Box::new(umpire));
    }

    /// The founder, when it is back: gives up all nodes of its former lives but those that have `waited`.
    pub async fn give_up_absent(&self, waited: &[NodeId]) {
        let absent = {
            let mut book = self.core.admissions();
            let absent: Vec<NodeId> = book.elders().filter(|node| !waited.contains(node)).collect();
            absent.iter().for_each(|node| book.give_up(*node));
            absent
        };
        self.core.news.send_replace(());
        self.core.founder.await_kept(&absent, Instant::now()).await;
    }

    /// Tells of each peer that goes up or down, and at the founder of all else that it [knows](Mesh::known).
    #[must_use]
    pub fn news(&self) -> watch::Receiver<()> {
        self.core.news.subscribe()
    }

    /// Calls the founder, as [`Mesh::call`] does, as soon as it is there.
    ///
    /// # Errors
    /// As [`Mesh::call`].
    pub async fn call_founder(
        &self,
        topic: Topic,
        body: Vec<u8>,
        deadline: Duration,
    ) -> Result<Bytes, MeshError> {
        let (body, state) = (Bytes::from(body), &self.core.founder.state);
        loop {
            let begun = {
                // Held until the call is queued: what follows its word that it rests comes too late.
                let State { node, rests, .. } = &*state.borrow();
                (!rests).then(|| (*node, self.begin_call(*node, topic, body.clone())))
            };
            let Some((founder, begun)) = begun else {
                // The sender lives as long as this.
                let _ = state.subscribe().wait_for(|state| !state.rests).await;
                continue;
            };
            let answer = match begun {
                Ok(call) => wait(call, founder, deadline).await,
                Err(error) => Err(error),
            };
            let is_there = !self.founder_rests() && self.founder() == founder;
            if answer.is_ok() || is_there {
                return answer;
            }
        }
    }

    /// Sends the founder a message, as [`Mesh::send`] does; one that rests gets it when it serves again.
    ///
    /// # Errors
    /// As [`Mesh::send`].
    pub fn send_founder(&self, topic: Topic, body: Vec<u8>) -> Result<(), MeshError> {
        let founder = &self.core.founder;
        let mut unsent = founder.unsent.lock().expect("no panic under this lock");
        let state = founder.state.borrow();
        if !state.rests {
            return self.send(state.node, topic, body);
        }
        if unsent.len() >= UNSENT_MAX {
            return Err(MeshError::Congested(state.node));
        }
        unsent.push((topic, body.into()));
        Ok(())
    }

    /// The founder: has all others wait for its next life. When this returns they have the answers to all that it has done for
    /// them, and ask nothing more.
    pub async fn rest(&self) -> Rested {
        let founder = &self.core.founder;
        founder.state.send_modify(|state| state.rests = true);
        self.say_that_it_rests().await;
        let all_answered = founder.open_calls.acquire_many(OPEN_CALLS_MAX);
        if timeout(HEARD_WITHIN, all_answered).await.is_err() {
            tracing::warn!("some questions of others stay without an answer for now");
        }
        // Whoever hears this has the answers that were sent before.
        self.say_that_it_rests().await;
        self.known()
    }

    async fn say_that_it_rests(&self) {
        let mut links = self.core.all_links();
        links.retain(|link| !link.is_reset());
        let heard = &self.core.founder.heard;
        heard.send_replace(0);
        for (link, lane) in links.iter().flat_map(|link| Lane::ALL.map(|lane| (link, lane))) {
            say(link, lane, FounderWord::Rests);
        }
        let all = links.len() * Lane::ALL.len();
        if timeout(HEARD_WITHIN, heard.subscribe().wait_for(|lanes| *lanes >= all)).await.is_err() {
            tracing::warn!("some nodes do not hear that this one rests");
        }
    }

    /// The founder, mostly in its next life: has the others go on.
    pub fn serve(&self) {
        self.core.founder.state.send_modify(|state| state.rests = false);
        for link in self.core.all_links() {
            say(&link, Lane::Control, FounderWord::Serves);
        }
    }
}

/// Asks at the founder's last place, and at the machines that this node was told of: one of them may have stood by.
async fn is_forgotten(core: &Core, greeter: &Arc<Greeter>, last: NodePlace) -> bool {
    let told = lookout::peers_of(&core.config).into_iter();
    let told = told.map(|Endpoint { address, port }| NodePlace { address, port, ..last });
    let mut asked = JoinSet::new();
    for place in told.filter(|place| *place != last).chain([last]) {
        let greeter = greeter.clone();
        asked.spawn(async move { meet::is_forgotten(&greeter, place).await });
    }
    while let Some(answer) = asked.join_next().await {
        if answer.unwrap_or(false) {
            return true;
        }
    }
    false
}

/// A link that is closed needs no word.
fn say(link: &Link, lane: Lane, word: FounderWord) {
    let _ =
        link.outbox(lane).push_always(Frame::new(Kind::Founder, None, word as u64, Bytes::new()));
}
