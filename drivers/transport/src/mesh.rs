//! This node's part of the mesh, as the drivers hold it.

use crate::{
    FOREVER, Handler, MeshConfig, MeshError, MeshStream, Network, Peer, PeerEvent, PeerTraffic,
    Responder,
    connect::{Greeter, Way},
    discovery::{self, Place},
    events::{self, Announced, EVENTS_MAX},
    founder::Founder,
    inbox::Delivery,
    join::{self, Admission},
    lease::HeldLease,
    link::{Answer, Link},
    local::Local,
    meet, members,
    statistics::Counters,
    stream::Cell,
    tls::Tls,
};
use bytes::Bytes;
use dunix_ids::NodeId;
use dunix_membership::Admissions;
use dunix_wire::{
    MESSAGE_BYTES_MAX, Topic,
    frame::{Lane, NAME_BYTES_MAX, STREAM_HEADER_BYTES_MAX},
    joining::NodePlace,
};
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, RwLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    runtime::{Handle, Runtime},
    sync::{Notify, mpsc, oneshot, watch},
    task::JoinHandle,
    time::timeout,
};

/// This node's part of the mesh. Cheap to clone; runs until [`Mesh::stop`], on threads of its own, and
/// calls handlers where it was started.
#[derive(Clone)]
pub struct Mesh {
    pub(crate) core: Arc<Core>,
}

impl Mesh {
    /// Opens the sockets and begins to look for peers, in the calling thread's network namespace.
    /// Handlers run on the calling tokio runtime. Where nodes are admitted, this returns once the node is, and is linked
    /// with all others; a founder that comes back may leave some [unmet](Mesh::unmet).
    ///
    /// # Errors
    /// [`MeshError::Host`]: the keys do not fit the node, or the interface cannot be used.
    /// [`MeshError::NotAdmitted`]: the fabric does not want the node, or is not there.
    /// [`MeshError::Unmet`]: one of its nodes cannot be reached.
    pub async fn start(config: MeshConfig) -> Result<Mesh, MeshError> {
        let runtime = own_runtime()?;
        let started = start_on(runtime.handle(), config).await;
        match started {
            Ok(core) => {
                *core.runtime.lock().expect("no panic under this lock") = Some(runtime);
                Ok(Mesh { core })
            }
            Err(error) => {
                runtime.shutdown_background();
                Err(error)
            }
        }
    }

    /// Returns those who have waited for the founder, which this node is, and have got no link with it. It has to give them up.
    #[must_use]
    pub fn unmet(&self) -> Vec<NodeId> {
        // The host is among them whenever one question to it has failed.
        self.core.unmet_nodes().into_iter().filter(|node| !self.is_up(*node)).collect()
    }

    /// Waits until nobody is [unmet](Mesh::unmet).
    ///
    /// # Errors
    /// [`MeshError::Unmet`]: one of them stays.
    pub async fn all_met(&self) -> Result<(), MeshError> {
        meet::all_met(&self.core).await
    }

    /// Leaves the mesh: peers see this node go down at once, handlers hear nothing any more. A peer that does not answer is waited for a second.
    pub async fn stop(&self) {
        self.core.stop.send_replace(true);
        let task = self.core.task.lock().expect("no panic under this lock").take();
        let telling = self.core.telling.lock().expect("no panic under this lock").take();
        for task in [task, telling].into_iter().flatten() {
            let _ = task.await;
        }
        self.core.end_runtime();
    }

    /// Ends the mesh as the death of the node would: sockets close, nothing is said, handlers and
    /// callers on this node are told nothing. For tests.
    pub fn abort(&self) {
        for link in self.core.links.read().expect("no panic under this lock").values() {
            // Calls that are dropped below would say so.
            link.mute();
            link.inboxes().iter().for_each(|inbox| inbox.discard());
        }
        let telling = self.core.telling.lock().expect("no panic under this lock").take();
        telling.inspect(JoinHandle::abort);
        self.core.end_runtime();
    }

    /// Returns this node, as it was admitted.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.core.config.node
    }

    /// Gives a topic its handler; the handler is told of the peers that are up already. What comes
    /// before is dropped (messages) or [`MeshError::Unanswered`] (calls). Not to be called from
    /// within a handler.
    pub fn register(&self, topic: Topic, handler: Arc<dyn Handler>) {
        let _callers = self.core.callers.enter();
        if events::is_prompt(topic) {
            let _events = self.core.events.lock().expect("no panic under this lock");
            self.core.set_handler(topic, handler.clone());
            self.peers().into_iter().for_each(|peer| handler.handle_peer(&PeerEvent::Up(peer)));
            return;
        }
        let announced = self.core.announced.0.lock().expect("no panic under this lock");
        self.core.set_handler(topic, handler.clone());
        for peer in announced.values() {
            handler.handle_peer(&PeerEvent::Up(peer.clone()));
        }
    }

    /// Returns the runtime of the mesh's own threads: for what must go on whatever the caller's
    /// runtime waits for. No task there may block. It ends with the mesh.
    ///
    /// # Panics
    /// After [`Mesh::stop`].
    #[must_use]
    pub fn runtime(&self) -> Handle {
        let runtime = self.core.runtime.lock().expect("no panic under this lock");
        runtime.as_ref().expect("the mesh runs").handle().clone()
    }

    /// Returns the peers that are up, by number; not this node.
    #[must_use]
    pub fn peers(&self) -> Vec<Peer> {
        let links = self.core.links.read().expect("no panic under this lock");
        links.values().map(|link| link.peer.clone()).collect()
    }

    /// Returns only their numbers, in order.
    #[must_use]
    pub fn peer_nodes(&self) -> Vec<NodeId> {
        self.core.links.read().expect("no panic under this lock").keys().copied().collect()
    }

    /// Whether any peer is up.
    #[must_use]
    pub fn has_peers(&self) -> bool {
        !self.core.links.read().expect("no panic under this lock").is_empty()
    }

    /// Whether a node is this one or a peer that is up. If so, handlers have yet to hear that it is down.
    #[must_use]
    pub fn is_up(&self, node: NodeId) -> bool {
        node == self.node() || self.core.link(node).is_ok()
    }

    /// Whether a peer that is down has closed a connection, or its kernel has. Else its machine may have lost what it had in memory.
    #[must_use]
    pub fn has_closed(&self, node: NodeId) -> bool {
        self.core.has_closed(node)
    }

    /// Returns the shortest round trip to a peer that its connection has seen of late; `None` before the first.
    #[must_use]
    pub fn distance(&self, to: NodeId) -> Option<Duration> {
        *self.core.link(to).ok()?.distance.lock().expect("no panic under this lock")
    }

    /// Returns what was exchanged with the last life of each peer ever seen, and with this node itself.
    #[must_use]
    pub fn traffic(&self) -> Vec<PeerTraffic> {
        let counters = self.core.counters.lock().expect("no panic under this lock");
        counters.iter().map(|(node, counters)| counters.read(*node)).collect()
    }

    /// Returns how many calls of a topic other nodes have made here.
    #[must_use]
    pub fn calls_taken(&self, topic: Topic) -> u64 {
        self.core.calls[topic as usize - 1].load(Ordering::Relaxed)
    }

    /// Queues a one-way message, to this node too. Messages and calls of a topic keep their order.
    ///
    /// # Errors
    /// Nothing was sent.
    pub fn send(&self, to: NodeId, topic: Topic, body: Vec<u8>) -> Result<(), MeshError> {
        if to != self.node() {
            return self.core.link(to)?.send(topic, body.into());
        }
        self.core.deliver(topic, |body| Delivery::Message(topic, body), body.into())
    }

    /// As [`Mesh::send`] to a peer, for what programs can send without an end.
    ///
    /// # Errors
    /// Nothing was sent; [`MeshError::Congested`] if much waits for the peer.
    pub fn offer(&self, to: NodeId, topic: Topic, body: Vec<u8>) -> Result<(), MeshError> {
        self.core.link(to)?.offer(topic, body.into())
    }

    /// Calls a node, this one too. The call is queued before this returns, so that order is that of
    /// the calls of this function; the future waits for the answer. Dropping it forgets the answer.
    ///
    /// # Errors
    /// After [`MeshError::TimedOut`], [`MeshError::Broken`] or [`MeshError::Unanswered`] the callee
    /// may have acted; after the others it has not.
    pub fn call(
        &self,
        to: NodeId,
        topic: Topic,
        body: Vec<u8>,
        deadline: Duration,
    ) -> impl Future<Output = Result<Bytes, MeshError>> + Send + use<> {
        let begun = self.begin_call(to, topic, body.into());
        async move {
            let call = begun?;
            wait(call, to, deadline).await
        }
    }

    pub(crate) fn begin_call(
        &self,
        to: NodeId,
        topic: Topic,
        body: Bytes,
    ) -> Result<Call, MeshError> {
        if to != self.node() {
            let link = self.core.link(to)?;
            let (id, receiver) = link.call(topic, body)?;
            return Ok(Call { receiver, remote: Some((link, id)) });
        }
        let (sender, receiver) = oneshot::channel();
        let reply = Responder::local(to, sender);
        self.core.deliver(topic, |body| Delivery::Call(topic, body, reply), body)?;
        Ok(Call { receiver, remote: None })
    }

    /// Opens a stream to a node, this one too; bytes may be sent at once. A node that does not want
    /// the stream resets it.
    ///
    /// # Errors
    /// No stream was opened.
    pub async fn open_stream(
        &self,
        to: NodeId,
        topic: Topic,
        header: Vec<u8>,
    ) -> Result<MeshStream, MeshError> {
        if header.len() > STREAM_HEADER_BYTES_MAX {
            return Err(MeshError::TooLong(header.len()));
        }
        if to != self.node() {
            return self.core.link(to)?.open_stream(topic, header.into());
        }
        let counters = self.core.counters_of(to);
        counters.count_stream(topic);
        let [near, far] = Cell::local_pair(to, topic, &counters).map(MeshStream::new);
        let delivery = Delivery::Stream(topic, header.into(), far);
        self.core.local.deliver(&self.core, Lane::Streams, delivery)?;
        Ok(near)
    }
}

/// Starts everything on the mesh's own threads.
async fn start_on(own: &Handle, mut config: MeshConfig) -> Result<Arc<Core>, MeshError> {
    if config.fabric.len() > NAME_BYTES_MAX || config.name.len() > NAME_BYTES_MAX {
        return Err(MeshError::Host(format!("a name is longer than {NAME_BYTES_MAX} bytes")));
    }
    let tls = Tls::new(&config)?;
    let Place { beacons, listener, scope, port } = {
        let _own = own.enter();
        discovery::open(&config.network)?
    };
    let sockets = match &config.network {
        Network::Machine { sockets, .. } => Some(sockets.clone()),
        Network::Link { sockets, .. } => sockets.clone(),
    };
    let (way, instance) = (Way { tls, scope, sockets }, random());
    let (given, its_way, its_beacons) = (config.clone(), way.clone(), beacons.clone());
    let asked = own.spawn(async move {
        let admission =
            join::admission(given, its_way, (&listener, its_beacons), (instance, port)).await;
        admission.map(|admission| (admission, listener))
    });
    let (admission, listener) =
        asked.await.map_err(|error| MeshError::Host(format!("the mesh's threads: {error}")))??;
    config.node = admission.node;
    let (founding, host) = (admission.founding, admission.host);
    let greeter = Greeter { config: config.clone(), way, instance, founding, port };
    let (core, inboxes) = Core::new(config, instance, admission);
    let core = Arc::new(core);
    let task = {
        let _own = own.enter();
        let (sender, receiver) = mpsc::channel(EVENTS_MAX);
        let telling = core.callers.spawn(events::run(core.clone(), receiver));
        *core.telling.lock().expect("no panic under this lock") = Some(telling);
        members::start(core.clone(), inboxes, sender, greeter, (listener, beacons), host)
    };
    *core.task.lock().expect("no panic under this lock") = Some(task);
    tokio::select! {
        biased;
        met = meet::all_met(&core) => {
            // The host, while it answers, passes on the founder's word that the others are dead.
            let has_host = host.is_some_and(|host| !core.unmet_nodes().contains(&host.node));
            if !has_host || !core.is_founder() {
                met?;
            }
        }
        host = host_gone(&core, host) => {
            return Err(MeshError::Unmet(format!("{host}, which has waited for this node, is gone")));
        }
    }
    Ok(core)
}

/// Waits until the host of a founder that comes back has closed their link; at other nodes for ever.
async fn host_gone(core: &Core, host: Option<NodePlace>) -> NodeId {
    let host = host.filter(|_| core.is_founder());
    let Some(NodePlace { node, .. }) = host else { return std::future::pending().await };
    // The sender lives as long as the core.
    let _ = core.news.subscribe().wait_for(|()| core.has_closed(node)).await;
    node
}

/// A call whose answer is awaited.
pub(crate) struct Call {
    receiver: oneshot::Receiver<Answer>,
    remote: Option<(Arc<Link>, u64)>,
}

impl Drop for Call {
    fn drop(&mut self) {
        if let Some((link, id)) = self.remote.take() {
            link.forget_call(id);
        }
    }
}

pub(crate) async fn wait(mut call: Call, to: NodeId, deadline: Duration) -> Answer {
    let answer = &mut call.receiver;
    match if deadline < FOREVER { timeout(deadline, answer).await } else { Ok(answer.await) } {
        Ok(Ok(answer)) => {
            call.remote = None;
            answer
        }
        Ok(Err(_)) => Err(MeshError::Broken(to)),
        Err(_) => Err(MeshError::TimedOut(to)),
    }
}

/// What the mesh's parts share.
pub(crate) struct Core {
    pub(crate) config: MeshConfig,
    pub(crate) instance: u64,
    /// Names the life of the fabric.
    pub(crate) founding: u64,
    pub(crate) founder: Founder,
    pub(crate) lease: HeldLease,
    /// The founder's; empty at others.
    admissions: Mutex<Admissions>,
    /// Who is there, or was admitted, has changed.
    pub(crate) news: watch::Sender<()>,
    pub(crate) links: RwLock<BTreeMap<NodeId, Arc<Link>>>,
    /// The last life of each member that [has closed](Mesh::has_closed) a connection.
    pub(crate) closed: Mutex<BTreeMap<u32, NodeId>>,
    pub(crate) local: Local,
    pub(crate) stop: watch::Sender<bool>,
    /// Held while [prompt](events::is_prompt) handlers hear of peers that come and go.
    pub(crate) events: Mutex<()>,
    pub(crate) announced: Announced,
    /// A peer has a doubt of another one.
    pub(crate) alarm: Notify,
    /// A peer's answer is late.
    pub(crate) doubt: Notify,
    /// Who is not linked with this node yet and must be before it takes part; `None`: it does.
    pub(crate) unmet: watch::Sender<Option<Vec<NodePlace>>>,
    /// How many calls of each topic peers have made.
    pub(crate) calls: [AtomicU64; Topic::COUNT],
    handlers: RwLock<[Option<Arc<dyn Handler>>; Topic::COUNT]>,
    counters: Mutex<BTreeMap<NodeId, Arc<Counters>>>,
    task: Mutex<Option<JoinHandle<()>>>,
    /// Tells handlers of peers.
    telling: Mutex<Option<JoinHandle<()>>>,
    /// The mesh's own threads: a caller's runtime that is stuck, perhaps waiting for this very mesh,
    /// must not stop the proofs of life.
    runtime: Mutex<Option<Runtime>>,
    /// The runtime that the mesh was started in; handlers and what they spawn run there.
    pub(crate) callers: Handle,
}

/// Threads of the mesh's runtime: one may encrypt bulk while the other answers.
const THREADS: usize = 2;

fn own_runtime() -> Result<Runtime, MeshError> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(THREADS)
        .thread_name("mesh")
        .enable_all()
        .build()
        .map_err(|error| MeshError::Host(format!("no threads for the mesh: {error}")))
}

impl Core {
    pub(crate) fn is_founder(&self) -> bool {
        self.founder.node() == self.config.node
    }

    fn unmet_nodes(&self) -> Vec<NodeId> {
        self.unmet.borrow().iter().flatten().map(|place| place.node).collect()
    }

    fn has_closed(&self, node: NodeId) -> bool {
        self.closed.lock().expect("no panic under this lock").get(&node.member()) == Some(&node)
    }

    fn new(
        config: MeshConfig,
        instance: u64,
        Admission { founding, founder, admissions, host, .. }: Admission,
    ) -> (Core, crate::local::Inboxes) {
        let (local, inboxes) = Local::new();
        let core = Core {
            config,
            instance,
            founding,
            founder: Founder::new(founder),
            lease: HeldLease::new(),
            admissions: Mutex::new(admissions),
            news: watch::Sender::new(()),
            links: RwLock::default(),
            calls: Default::default(),
            local,
            stop: watch::Sender::new(false),
            events: Mutex::default(),
            announced: Announced::default(),
            alarm: Notify::new(),
            doubt: Notify::new(),
            unmet: watch::Sender::new(host.map(|host| vec![host])),
            handlers: RwLock::default(),
            counters: Mutex::default(),
            closed: Mutex::default(),
            task: Mutex::default(),
            telling: Mutex::default(),
            runtime: Mutex::default(),
            callers: Handle::current(),
        };
        (core, inboxes)
    }

    /// Returns a topic's handler. Not called with the lock held, so that handlers may register.
    pub(crate) fn handler(&self, topic: Topic) -> Option<Arc<dyn Handler>> {
        let handlers = self.handlers.read().expect("no panic under this lock");
        handlers[topic as usize - 1].clone()
    }

    fn end_runtime(&self) {
        let runtime = self.runtime.lock().expect("no panic under this lock").take();
        if let Some(runtime) = runtime {
            // Does not wait: this may be one of its own threads.
            crate::eager::shut_down(runtime);
        }
    }

    fn set_handler(&self, topic: Topic, handler: Arc<dyn Handler>) {
        let mut handlers = self.handlers.write().expect("no panic under this lock");
        handlers[topic as usize - 1] = Some(handler);
    }

    /// Returns the handlers of the topics that are, or are not, [prompt](events::is_prompt).
    pub(crate) fn all_handlers(&self, prompt: bool) -> Vec<Arc<dyn Handler>> {
        let topics = (1..=u8::MAX).map_while(Topic::of_byte);
        let chosen = topics.filter(|topic| events::is_prompt(*topic) == prompt);
        chosen.filter_map(|topic| self.handler(topic)).collect()
    }

    pub(crate) fn counters_of(&self, node: NodeId) -> Arc<Counters> {
        let mut counters = self.counters.lock().expect("no panic under this lock");
        // Of a member's lives the last one counts, so that there are never more than members.
        counters.retain(|other, _| other.member() != node.member() || *other >= node);
        counters.entry(node).or_default().clone()
    }

    pub(crate) fn admissions(&self) -> MutexGuard<'_, Admissions> {
        self.admissions.lock().expect("no panic under this lock")
    }

    pub(crate) fn all_links(&self) -> Vec<Arc<Link>> {
        let links = self.links.read().expect("no panic under this lock");
        links.values().cloned().collect()
    }

    /// The nodes that this one has links with.
    pub(crate) fn linked(&self) -> Vec<NodePlace> {
        self.all_links().iter().map(|link| Greeter::place_of(&link.peer)).collect()
    }

    pub(crate) fn link(&self, to: NodeId) -> Result<Arc<Link>, MeshError> {
        let links = self.links.read().expect("no panic under this lock");
        links.get(&to).cloned().ok_or(MeshError::Unreachable(to))
    }

    fn deliver(
        &self,
        topic: Topic,
        delivery: impl FnOnce(Bytes) -> Delivery,
        body: Bytes,
    ) -> Result<(), MeshError> {
        if body.len() > MESSAGE_BYTES_MAX {
            return Err(MeshError::TooLong(body.len()));
        }
        self.local.deliver(self, Lane::of_topic(topic), delivery(body))
    }
}

/// A number that nobody else has chosen.
pub(crate) fn random() -> u64 {
    let mut bytes = [0; 8];
    // Blocks only until the host has randomness at all; short reads do not happen below 256 bytes.
    let got = rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty());
    assert_eq!(got, Ok(bytes.len()), "the host has no randomness");
    u64::from_le_bytes(bytes)
}
