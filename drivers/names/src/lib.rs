//! One loopback for the fabric: a port bound on any node is taken on all, and a connection to it
//! is led to the node of its listener.
//!
//! ```text
//!  client ──connect──► 127.0.0.1:P  (this driver's listener on the client's node)
//!                          │ mesh stream
//!                          ▼
//!                      127.0.0.1:P' ──connect──► 127.0.0.1:P  (the program's, on its node)
//! ```
//!
//! Both ends see loopback addresses and, if it is free there, the client's own port. The
//! coordinator's [`PortTable`](dunix_registry::PortTable) says who holds a port; holders answer
//! for what is true, also whether a listener's queue is [full].
//!
//! Datagrams have ports of their own, and [stand-ins](datagrams) in the place of sockets at other nodes.
//!
//! What is said of loopback holds for [the fabric's address](dunix_guest_abi::network::FABRIC_ADDRESS), too, and for [multicast and broadcast](groups).
//!
//! Refuses: Unix sockets and other addresses: they are the host's.
//! Invariant: a node never listens on behalf of others on a port that it holds itself.

mod datagrams;
mod full;
mod groups;
mod lead;
mod led_socket;
mod outside;
mod outside_datagrams;
mod passing;
mod refusal;
mod sockets;
mod stand_ins;
mod taking;

use bytes::Bytes;
use dunix_guest_abi::network::{is_local, is_own};
use dunix_ids::NodeId;
use dunix_registry::{PortTable, Reservation, WatchedPorts};
use dunix_transport::{
    Handler, Mesh, MeshError, MeshStream, PeerEvent, Responder, cause, dormant::Place, edges::Edges,
};
use dunix_wire::{
    Malformed, Topic,
    names::{Connection, Listening, NameCall, NameMessage, NameReply, NodePorts},
};
use serde::{Deserialize, Serialize};
pub use sockets::Kind;
use std::{
    collections::{BTreeMap, BTreeSet},
    hash::RandomState,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::{Duration, Instant},
};
pub use taking::Lead;
use tokio::{
    net::TcpListener,
    runtime::Handle,
    task::{JoinHandle, JoinSet},
};

/// How long a question to a peer may take: longer than it takes to give a node up, which ends it. A connection is refused for want of
/// an answer, and must not be because a node is slow.
const CALL_DEADLINE: Duration = Duration::from_secs(30);
/// The most ports of other nodes that one node listens on at a time; a further one takes the place of that which was wanted longest ago.
const LED_PORTS_MAX: usize = 1024;

/// How many free ports of this node are tried for one that no other node has.
const TRIES_MAX: usize = 64;
/// So many of those are ports of UDP [that no client gets](sockets::beyond_clients); then any will do.
const TRIES_BEYOND_MAX: usize = 8;

/// Why a port cannot be had.
#[derive(Debug, thiserror::Error)]
pub enum NamesError {
    /// Another node holds the port (`EADDRINUSE`).
    #[error("port {0} is in use on another node")]
    InUse(u16),
    /// No port is free here and at the other nodes.
    #[error("no port is free: {0}")]
    Exhausted(io::Error),
    /// What bind(2) says.
    #[error("bind: {0}")]
    Bind(io::Error),
    /// The coordinator or the holder does not answer (`EADDRNOTAVAIL`).
    #[error("the port registry cannot be reached: {0}")]
    Peer(#[from] MeshError),
    /// A peer answered out of turn.
    #[error("node {0} gave a malformed answer")]
    Malformed(NodeId),
}

/// This node's part in the fabric's names. Cheap to clone.
#[derive(Clone)]
pub struct Names(Arc<Inner>);

struct Inner {
    mesh: Mesh,
    me: NodeId,
    /// Used at the coordinator only, the founder.
    table: Mutex<PortTable>,
    /// Listeners of this driver, by the address that clients connect to.
    led: Mutex<BTreeMap<SocketAddr, Led>>,
    /// The connections that are led, by the hashes of their names, which are much shorter.
    relayed: Mutex<BTreeMap<u64, Weak<lead::Side>>>,
    hasher: RandomState,
    /// Has their sockets.
    edges: Arc<Edges>,
    datagrams: datagrams::Datagrams,
    /// Ports that this node was ever granted.
    held: Mutex<BTreeSet<(Kind, u16)>>,
    /// Ports for which a bind(2) of this node is under way, and how many.
    about_to_bind: Mutex<BTreeMap<(Kind, u16), u32>>,
    /// Held by who binds a socket, in earnest or to see whether it could: these would fail for each other.
    binding: Mutex<()>,
    /// Written while a listener takes the place of one that led elsewhere.
    inheriting: tokio::sync::RwLock<()>,
    /// Held until listeners that were taken out of `led` are closed: who does not find one there counts on its place.
    stopping: tokio::sync::Mutex<()>,
}

/// Who has which port.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Ports {
    streams: PortTable,
    datagrams: WatchedPorts,
}

/// A program's listener.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Listener {
    holder: NodeId,
    /// It is of IPv6, and is reached by IPv4.
    is_mapped: bool,
}

/// A listener in the place of one at another node.
struct Led {
    listener: Listener,
    socket: Arc<TcpListener>,
    task: JoinHandle<()>,
    /// Dropped after the socket.
    shut: Option<full::Shut>,
    /// When somebody here was last about to connect to it.
    wanted: Instant,
}

impl Names {
    /// Starts to answer peers. The founder owns the table of `ports`, which it has from its [last life](Names::ports), or an empty one.
    ///
    /// # Errors
    /// There are too many descriptors.
    pub fn start(mesh: Mesh, me: NodeId, ports: Ports) -> io::Result<Names> {
        let names = Names(Arc::new(Inner {
            mesh: mesh.clone(),
            me,
            table: Mutex::new(ports.streams),
            led: Mutex::default(),
            relayed: Mutex::default(),
            hasher: RandomState::new(),
            edges: Edges::serve_at(Place::Runtime(Handle::current()))?,
            datagrams: datagrams::Datagrams::new(ports.datagrams),
            held: Mutex::default(),
            about_to_bind: Mutex::default(),
            binding: Mutex::default(),
            inheriting: tokio::sync::RwLock::default(),
            stopping: tokio::sync::Mutex::default(),
        }));
        mesh.register(Topic::Names, Arc::new(names.clone()));
        Ok(names)
    }

    /// Returns who has which port; only the founder knows that.
    #[must_use]
    pub fn ports(&self) -> Ports {
        Ports { streams: lock(&self.0.table).clone(), datagrams: self.0.datagrams.ports() }
    }

    /// Has a socket of this node bound, by `bind`, to a port of its own: with port 0 in `address` to one
    /// that nobody has. `bind` gets the address; until it is done the port counts as bound.
    ///
    /// # Errors
    /// [`NamesError::InUse`] if another node has the port, [`NamesError::Exhausted`] if none is found;
    /// [`NamesError::Bind`] is what `bind` says.
    pub async fn bind(
        &self,
        kind: Kind,
        address: SocketAddr,
        bind: impl Fn(SocketAddr) -> io::Result<()>,
    ) -> Result<(), NamesError> {
        if address.port() != 0 {
            return self.bind_to(kind, address, &bind).await;
        }
        for turn in 0..TRIES_MAX {
            let mut port = sockets::free_port(kind, address).map_err(NamesError::Exhausted)?;
            if kind == Kind::Datagram && turn < TRIES_BEYOND_MAX {
                port = sockets::beyond_clients(port);
                // With `SO_REUSEADDR` the bind would share it.
                if self.stands_in_at(port) || self.is_bound(kind, port) {
                    continue;
                }
            }
            match self.bind_to(kind, SocketAddr::new(address.ip(), port), &bind).await {
                Err(NamesError::InUse(_)) => {}
                // Somebody here was faster.
                Err(NamesError::Bind(error)) if error.kind() == io::ErrorKind::AddrInUse => {}
                settled => return settled,
            }
        }
        Err(NamesError::Exhausted(io::ErrorKind::AddrInUse.into()))
    }

    async fn bind_to(
        &self,
        kind: Kind,
        address: SocketAddr,
        bind: &impl Fn(SocketAddr) -> io::Result<()>,
    ) -> Result<(), NamesError> {
        let _about_to = AboutToBind::new(&self.0, kind, address.port());
        match kind {
            Kind::Stream => self.hold(address).await?,
            Kind::Datagram => self.hold_datagrams(address.port()).await?,
        }
        let _alone = lock(&self.0.binding);
        bind(address).map_err(NamesError::Bind)
    }

    /// Makes the port of a bound TCP socket this node's.
    ///
    /// # Errors
    /// [`NamesError::InUse`] if another node has the port.
    pub async fn hold(&self, address: SocketAddr) -> Result<(), NamesError> {
        let port = address.port();
        if port == 0 || !is_own(address.ip()) {
            return Ok(());
        }
        match self.ask_coordinator(NameCall::Reserve(port)).await? {
            NameReply::Reserved(true) => {
                lock(&self.0.held).insert((Kind::Stream, port));
                self.stop_leading(|at, _| at.port() == port).await;
                Ok(())
            }
            NameReply::Reserved(false) => Err(NamesError::InUse(port)),
            _ => Err(NamesError::Malformed(self.0.mesh.founder())),
        }
    }

    /// Prepares a connect(2) of a TCP socket by a program of this node: if `address` is loopback, or any,
    /// and its listener is elsewhere, this node listens in its place.
    ///
    /// # Errors
    /// A peer that does not answer; the caller lets connect(2) go on and be refused by the host.
    pub async fn prepare_connect(&self, address: SocketAddr) -> Result<(), NamesError> {
        let ip = match address.ip() {
            // To the kernel any address is this one.
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
            ip => ip,
        };
        let address = SocketAddr::new(ip, address.port());
        if !is_local(ip) || address.port() == 0 {
            return Ok(());
        }
        self.follow(address, Instant::now()).await?;
        drop(self.0.inheriting.read().await);
        Ok(())
    }

    /// Has this node listen at an address as another one does now, for a client who has `wanted` that.
    async fn follow(&self, address: SocketAddr, wanted: Instant) -> Result<(), NamesError> {
        match self.listener_of(address).await? {
            Some((listener, _)) if listener.holder == self.0.me => {}
            Some(found) => self.lead(address, found, wanted).await,
            None => self.stop_leading(|at, _| *at == address).await,
        }
        Ok(())
    }

    /// Who listens at a loopback address, and whether his queue is full.
    async fn listener_of(
        &self,
        address: SocketAddr,
    ) -> Result<Option<(Listener, bool)>, NamesError> {
        let at =
            |holder, Listening { is_mapped, is_full }| (Listener { holder, is_mapped }, is_full);
        if let Some(own) = self.listening(address) {
            return Ok(Some(at(self.0.me, own)));
        }
        let holder = self.holder(Kind::Stream, address.port()).await?;
        let Some(holder) = holder.filter(|holder| *holder != self.0.me) else { return Ok(None) };
        match self.ask(holder, NameCall::IsListening(address)).await? {
            NameReply::Listens(found) => Ok(found.map(|it| at(holder, it))),
            _ => Err(NamesError::Malformed(holder)),
        }
    }

    /// The node that was granted a port last; it may have no socket there any more.
    ///
    /// # Errors
    /// The coordinator does not answer.
    pub async fn holder(&self, kind: Kind, port: u16) -> Result<Option<NodeId>, NamesError> {
        if kind == Kind::Datagram {
            return self.watch(port).await;
        }
        match self.ask_coordinator(NameCall::Holder(port)).await? {
            NameReply::Holder(holder) => Ok(holder),
            _ => Err(NamesError::Malformed(self.0.mesh.founder())),
        }
    }

    /// How a program of this node listens at an address.
    fn listening(&self, address: SocketAddr) -> Option<Listening> {
        if self.is_led(address) { None } else { sockets::listening(address) }
    }

    async fn ask(&self, to: NodeId, call: NameCall) -> Result<NameReply, NamesError> {
        let body = dunix_wire::encode(&call);
        let answer = self.0.mesh.call(to, Topic::Names, body, CALL_DEADLINE).await?;
        dunix_wire::decode(&answer).map_err(|_| NamesError::Malformed(to))
    }

    /// Asks the founder, which may have to come back first.
    async fn ask_coordinator(&self, call: NameCall) -> Result<NameReply, NamesError> {
        let (mesh, body) = (&self.0.mesh, dunix_wire::encode(&call));
        let answer = mesh.call_founder(Topic::Names, body, CALL_DEADLINE).await?;
        dunix_wire::decode(&answer).map_err(|_| NamesError::Malformed(mesh.founder()))
    }

    async fn lead(
        &self,
        address: SocketAddr,
        (listener, is_full): (Listener, bool),
        wanted: Instant,
    ) {
        // The port may have changed hands since.
        self.stop_leading(|at, old| *at == address && old.listener != listener).await;
        if let Some(excess) = self.excess(address) {
            self.stop_leading(|at, _| *at == excess).await;
        }
        let shut = |socket: &Arc<TcpListener>| full::Shut::new(self, address, socket);
        let mut led = lock(&self.0.led);
        if let Some(known) = led.get_mut(&address) {
            known.wanted = known.wanted.max(wanted);
            known.shut =
                is_full.then(|| known.shut.take().or_else(|| shut(&known.socket))).flatten();
            return;
        }
        // This machine may have no IPv6.
        let mapped = listener.is_mapped.then(|| sockets::listen(sockets::mapped(address)));
        match mapped.filter(Result::is_ok).unwrap_or_else(|| sockets::listen(address)) {
            Ok(socket) => {
                let socket = Arc::new(socket);
                let shut = is_full.then(|| shut(&socket)).flatten();
                let task =
                    tokio::spawn(lead::accept(self.clone(), socket.clone(), listener.holder));
                led.insert(address, Led { listener, socket, task, shut, wanted });
            }
            Err(error) => tracing::warn!(%address, %error, "cannot listen in a peer's place"),
        }
    }

    /// The place that has to be left for an address.
    fn excess(&self, address: SocketAddr) -> Option<SocketAddr> {
        let led = lock(&self.0.led);
        if led.len() < LED_PORTS_MAX || led.contains_key(&address) {
            return None;
        }
        led.iter().min_by_key(|(_, led)| led.wanted).map(|(at, _)| *at)
    }

    fn is_led(&self, address: SocketAddr) -> bool {
        lock(&self.0.led).contains_key(&address)
    }

    /// Listens no more in certain places. They are free when this returns.
    async fn stop_leading(&self, is_meant: impl Fn(&SocketAddr, &Led) -> bool) {
        let _alone = self.0.stopping.lock().await;
        let ended: Vec<Led> = {
            let mut led = lock(&self.0.led);
            led.extract_if(.., |at, led| is_meant(at, led)).map(|(_, led)| led).collect()
        };
        for led in ended {
            led.task.abort();
            // That it was aborted is no news.
            let _ = led.task.await;
        }
    }

    async fn answer(&self, from: NodeId, call: NameCall) -> NameReply {
        match call {
            NameCall::ReserveDatagrams(port) => self.reserve_datagrams(from, port).await,
            NameCall::IsBoundDatagrams(port) => NameReply::Is(self.is_bound(Kind::Datagram, port)),
            NameCall::Watch(port) => self.note_watcher(from, port),
            NameCall::All => NameReply::Ports(self.own_ports()),
            NameCall::Changed(news) => {
                self.heed(news).await;
                NameReply::Done
            }
            NameCall::Urgent(connection, faces, byte) => {
                lead::pass_urgent(self, (from, connection, faces), byte);
                NameReply::Done
            }
            NameCall::Reserve(port) => NameReply::Reserved(self.reserve(from, port).await),
            NameCall::Pass(port, to) => {
                lock(&self.0.table).settle(to, port, from, false);
                self.forget_if_gone(to);
                NameReply::Done
            }
            NameCall::PassDatagrams(port, to) => {
                self.0.datagrams.pass(port, from, to);
                self.reserve_datagrams(to, port).await;
                self.forget_if_gone(to);
                NameReply::Done
            }
            NameCall::Holder(port) => NameReply::Holder(lock(&self.0.table).holder(port)),
            NameCall::IsBound(port) => NameReply::Is(self.is_bound(Kind::Stream, port)),
            NameCall::IsListening(address) => NameReply::Listens(self.listening(address)),
        }
    }

    /// At the coordinator: decides on a wish to hold a port.
    async fn reserve(&self, from: NodeId, port: u16) -> bool {
        let answer = lock(&self.0.table).reserve(from, port);
        let holder = match answer {
            Reservation::Granted => return true,
            Reservation::Taken(_) => return false,
            Reservation::Ask(holder) => holder,
        };
        // A holder that does not answer keeps its port until its node is declared dead.
        let still_bound =
            !matches!(self.ask(holder, NameCall::IsBound(port)).await, Ok(NameReply::Is(false)));
        let mut table = lock(&self.0.table);
        table.settle(from, port, holder, still_bound) == Reservation::Granted
    }

    /// The founder, which has forgotten who has what, is told by these nodes.
    pub async fn recover(&self, nodes: &[NodeId]) {
        let mut asked = JoinSet::new();
        for node in nodes.iter().copied() {
            let names = self.clone();
            asked.spawn(async move { (node, names.ask(node, NameCall::All).await) });
        }
        while let Some(Ok((node, answer))) = asked.join_next().await {
            match answer {
                Ok(NameReply::Ports(ports)) => {
                    let mut table = lock(&self.0.table);
                    for port in &ports.streams {
                        table.reserve(node, *port);
                    }
                    self.0.datagrams.take(node, &ports);
                }
                answer => tracing::warn!(%node, ?answer, "the ports of a node are not known"),
            }
            self.forget_if_gone(node);
        }
    }

    /// Follows what was noted for a node after a wait: its death may have been heard of meanwhile, and is not told again.
    fn forget_if_gone(&self, node: NodeId) {
        if !self.0.mesh.is_up(node) {
            self.handle_peer(&PeerEvent::Down(node));
        }
    }

    /// The ports that this node holds and watches.
    fn own_ports(&self) -> NodePorts {
        let mut held = lock(&self.0.held).clone();
        held.retain(|&(kind, port)| self.is_in_use(kind, port));
        let of = |kind| held.iter().filter(move |(of, _)| *of == kind).map(|(_, port)| *port);
        let (watched, version) = self.0.datagrams.watched();
        let (streams, datagrams) = (of(Kind::Stream).collect(), of(Kind::Datagram).collect());
        NodePorts { streams, datagrams, watched, version }
    }

    /// Whether a program has a port here. This node's own listener, which leads to another node, has none.
    fn is_in_use(&self, kind: Kind, port: u16) -> bool {
        let is_led = || lock(&self.0.led).keys().any(|at| at.port() == port);
        self.is_bound(kind, port) && !(kind == Kind::Stream && is_led())
    }

    /// Whether a socket of this node is bound to a port, or about to be.
    fn is_bound(&self, kind: Kind, port: u16) -> bool {
        // First: who is no longer about to be is bound.
        let is_about_to = lock(&self.0.about_to_bind).contains_key(&(kind, port));
        if !is_about_to && kind == Kind::Datagram && self.stands_in_at(port) {
            return false;
        }
        let _alone = lock(&self.0.binding);
        is_about_to || sockets::is_bound(kind, port)
    }
}

/// A bind(2) in progress: nobody elsewhere gets the port while it lasts.
struct AboutToBind<'a>(&'a Inner, (Kind, u16));

impl AboutToBind<'_> {
    fn new(inner: &Inner, kind: Kind, port: u16) -> AboutToBind<'_> {
        *lock(&inner.about_to_bind).entry((kind, port)).or_default() += 1;
        AboutToBind(inner, (kind, port))
    }
}

impl Drop for AboutToBind<'_> {
    fn drop(&mut self) {
        let mut all = lock(&self.0.about_to_bind);
        if let Some(count) = all.get_mut(&self.1) {
            *count -= 1;
            if *count == 0 {
                all.remove(&self.1);
            }
        }
    }
}

impl Handler for Names {
    fn handle_message(&self, from: NodeId, body: Bytes) -> Result<(), Malformed> {
        match dunix_wire::decode::<NameMessage>(&body)? {
            NameMessage::Datagram(datagram) => self.deliver(from, datagram),
            NameMessage::Refused { from: sender, to } => self.pass_refusal(from, sender, to),
        }
        Ok(())
    }

    fn handle_call(&self, from: NodeId, body: Bytes, reply: Responder) -> Result<(), Malformed> {
        let call = dunix_wire::decode::<NameCall>(&body)?;
        let names = self.clone();
        tokio::spawn(cause::carry(async move {
            reply.send(dunix_wire::encode(&names.answer(from, call).await));
            names.forget_if_gone(from);
        }));
        Ok(())
    }

    fn handle_stream(
        &self,
        from: NodeId,
        header: Bytes,
        stream: MeshStream,
    ) -> Result<(), Malformed> {
        match dunix_wire::decode::<Connection>(&header)? {
            connection if is_local(connection.server.ip().to_canonical()) => {
                tokio::spawn(lead::arrive(self.clone(), connection, stream));
            }
            _ => tracing::warn!(%from, "a connection to no address of the fabric is refused"),
        }
        Ok(())
    }

    fn handle_peer(&self, event: &PeerEvent) {
        if let PeerEvent::Down(node) = event {
            lock(&self.0.table).handle_node_down(*node);
            self.0.datagrams.handle_node_down(*node);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
