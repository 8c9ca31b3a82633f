//! UDP on the fabric's loopback: datagrams between sockets of different nodes.
//!
//! ```text
//!      sender's node                                    receiver's node
//!  program :Q ──send──► stand-in for :P ── mesh ──► stand-in for :Q ──send──► program :P
//!  program :Q ◄──send── stand-in for :P ◄── mesh ── stand-in for :Q ◄──send── program :P
//! ```
//!
//! A node asks the coordinator about a port when a program first sends there, and hears of changes from
//! then on; such a port is *settled*, and what is sent to it is the kernel's alone. Between programs of one
//! node a datagram never meets this driver. A port that the kernel gives to a sender without bind(2) is known
//! where it has sent to; if it is taken there, its stand-in has another.
//!
//! Invariant: what comes from a peer is never sent to a stand-in, so no datagram goes round.

use crate::sockets::Kind;
use crate::stand_ins::{Original, Removed, StandIns};
use crate::{Names, NamesError, groups, lock, refusal};
use dunix_guest_abi::network::{Destination, is_for_many, is_local, is_own};
use dunix_ids::NodeId;
use dunix_linux::datagrams::{self as host, Details, Ends, Marks};
use dunix_registry::{Reservation, WatchedPorts};
use dunix_transport::MeshError;
use dunix_wire::Topic;
use dunix_wire::names::{Datagram, NameCall, NameMessage, NameReply, NodePorts, PortNews};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::task::JoinHandle;
use tokio::time;

/// The greatest datagram, and a byte.
const DATAGRAM_BYTES: usize = 1 << 16;
/// How long a datagram waits for room to its node, and how often; then it is dropped.
const ROOM_PAUSE: Duration = Duration::from_millis(1);
const ROOM_TURNS_MAX: u32 = 100;
/// How often a stand-in tries to send one. A way out complains at any time of those for many, which it gets as well.
const SEND_TURNS_MAX: u32 = 8;

/// Told of ports and groups that have become settled, or are so no more.
type Settled = Box<dyn Fn(Destination, bool) + Send + Sync>;

/// What a node knows about ports of datagrams.
pub(crate) struct Datagrams {
    /// Used at the coordinator only.
    table: Mutex<WatchedPorts>,
    known: Mutex<Known>,
    settled: OnceLock<Settled>,
}

/// Each map has an entry for a port at most.
#[derive(Default)]
struct Known {
    stand_ins: StandIns,
    /// The versions of the last news.
    versions: BTreeMap<u16, u64>,
    settled: BTreeSet<u16>,
    /// Ports of other nodes that a client here had when their stand-ins were to be bound. None is settled: nobody tells when he goes.
    blocked: BTreeSet<u16>,
}

impl Datagrams {
    pub(crate) fn new(ports: WatchedPorts) -> Datagrams {
        Datagrams { table: Mutex::new(ports), known: Mutex::default(), settled: OnceLock::new() }
    }

    pub(crate) fn ports(&self) -> WatchedPorts {
        lock(&self.table).clone()
    }

    /// The ports of which this node is told, and the latest version that it has heard of.
    pub(crate) fn watched(&self) -> (Vec<u16>, u64) {
        let known = lock(&self.known);
        let version = known.versions.values().max().copied().unwrap_or_default();
        (known.versions.keys().copied().collect(), version)
    }

    /// Makes room for the stand-ins of a port. Others go whose port nobody has used for longest; this node has to ask about that anew.
    fn make_room(&self, known: &mut Known) {
        for port in known.stand_ins.excess() {
            // First: nobody sends any more to where they were.
            self.mark(known, port, false);
            // Nobody waits for its addresses.
            let _ = known.stand_ins.leave_port(port);
        }
    }

    /// Notes whether a port is settled, and tells of a change.
    fn mark(&self, known: &mut Known, port: u16, is_settled: bool) {
        let is_changed =
            if is_settled { known.settled.insert(port) } else { known.settled.remove(&port) };
        if is_changed {
            self.publish(Destination { port, group: None }, is_settled);
        }
    }

    /// Has what is sent to a group go the way of its port.
    fn settle_group(&self, group: Destination) {
        let mut known = lock(&self.known);
        if let Some(forgotten) = known.stand_ins.want(group) {
            self.publish(forgotten, false);
        }
        self.publish(group, true);
    }

    fn publish(&self, to: Destination, is_settled: bool) {
        if let Some(settled) = self.settled.get() {
            settled(to, is_settled);
        }
    }

    /// At the coordinator, which has forgotten everything: takes what a node says of its ports.
    pub(crate) fn take(&self, node: NodeId, ports: &NodePorts) {
        let mut table = lock(&self.table);
        for port in &ports.datagrams {
            table.reserve(node, *port);
        }
        for port in &ports.watched {
            table.watch(node, *port);
        }
        table.follow(ports.version);
    }

    /// At the coordinator: a node gives a port to another.
    pub(crate) fn pass(&self, port: u16, from: NodeId, to: NodeId) {
        lock(&self.table).settle(to, port, from, false);
    }

    /// Removes the stand-ins of a port, those of senders too. Their addresses are free when this returns.
    pub(crate) async fn leave_port(&self, port: u16) {
        let removed = lock(&self.known).stand_ins.leave_port(port);
        removed.closed().await;
    }

    pub(crate) fn handle_node_down(&self, node: NodeId) {
        lock(&self.table).handle_node_down(node);
        // Nobody waits for their addresses.
        let _ = lock(&self.known).stand_ins.leave_node(node);
    }
}

impl Names {
    /// Has `settled` told of each UDP port, and each group at one, whether [`Names::prepare_send`] need not be asked from now on.
    pub fn set_settled(&self, settled: impl Fn(Destination, bool) + Send + Sync + 'static) {
        // A node sets it once.
        let _ = self.0.datagrams.settled.set(Box::new(settled));
    }

    /// Prepares that a program of this node sends a datagram to an address, or connects a UDP socket to it:
    /// if the address is loopback and its receiver is elsewhere, this node receives in its place.
    ///
    /// # Errors
    /// The coordinator does not answer; the caller lets the datagram go where it may.
    pub async fn prepare_send(&self, address: SocketAddr) -> Result<(), NamesError> {
        let to @ Destination { port, group } = Destination::of(address);
        if port == 0 || !is_own(address.ip()) {
            return Ok(());
        }
        if group.is_some() {
            self.0.datagrams.settle_group(to);
        }
        if lock(&self.0.datagrams.known).settled.contains(&port) {
            return Ok(());
        }
        if self.is_blocked(port) {
            return self.watch(port).await.map(drop);
        }
        if self.stands_in_at(port) {
            // The coordinator has been asked since there is a stand-in.
            return Ok(());
        }
        if self.is_bound(Kind::Datagram, port) {
            // It may go on at once.
            let names = self.clone();
            tokio::spawn(async move { names.watch(port).await });
            return Ok(());
        }
        self.watch(port).await.map(drop)
    }

    /// Has this node told of a port from now on; returns who holds it.
    pub(crate) async fn watch(&self, port: u16) -> Result<Option<NodeId>, NamesError> {
        let news = match self.ask_coordinator(NameCall::Watch(port)).await? {
            NameReply::News(news) if news.port == port => news,
            _ => return Err(NamesError::Malformed(self.0.mesh.founder())),
        };
        if self.is_outdated(news).await {
            let mut known = lock(&self.0.datagrams.known);
            if *known.versions.entry(port).or_default() <= news.version {
                known.blocked.remove(&port);
            }
        } else {
            self.heed(news).await;
        }
        let mut known = lock(&self.0.datagrams.known);
        let is_settled = !known.blocked.contains(&port);
        self.0.datagrams.mark(&mut known, port, is_settled);
        Ok(news.holder)
    }

    /// Whether news would give a sender's port or stand-in to a holder that has closed its socket long ago; the coordinator is not told of that.
    async fn is_outdated(&self, PortNews { port, holder, .. }: PortNews) -> bool {
        let is_used = self.stands_in_at(port) || self.is_blocked(port);
        let other = holder.filter(|holder| *holder != self.0.me && is_used);
        let Some(holder) = other else { return false };
        matches!(self.ask(holder, NameCall::IsBoundDatagrams(port)).await, Ok(NameReply::Is(false)))
    }

    /// Makes a UDP port this node's.
    pub(crate) async fn hold_datagrams(&self, port: u16) -> Result<(), NamesError> {
        match self.ask_coordinator(NameCall::ReserveDatagrams(port)).await? {
            NameReply::News(news) if news.port == port => {
                self.heed(news).await;
                lock(&self.0.held).insert((Kind::Datagram, port));
                self.0.datagrams.leave_port(port).await;
                Ok(())
            }
            NameReply::Reserved(false) => Err(NamesError::InUse(port)),
            _ => Err(NamesError::Malformed(self.0.mesh.founder())),
        }
    }

    pub(crate) fn stands_in_at(&self, port: u16) -> bool {
        lock(&self.0.datagrams.known).stand_ins.has_port(port)
    }

    fn is_blocked(&self, port: u16) -> bool {
        lock(&self.0.datagrams.known).blocked.contains(&port)
    }

    /// Does what news of a port ask for, unless later ones have come.
    pub(crate) async fn heed(&self, news: PortNews) {
        let removed = self.apply(news);
        if let Some(removed) = removed {
            removed.closed().await;
        }
    }

    fn apply(&self, news: PortNews) -> Option<Removed> {
        let mut known = lock(&self.0.datagrams.known);
        let version = known.versions.entry(news.port).or_default();
        if *version > news.version {
            return None;
        }
        *version = news.version;
        known.blocked.remove(&news.port);
        match news.holder {
            Some(holder) if holder != self.0.me => {
                self.0.datagrams.make_room(&mut known);
                // Who looks whether the port is bound has it for a moment.
                let _alone = lock(&self.0.binding);
                if known.stand_ins.lead(news.port, holder, |socket, at| self.serve(socket, at)) {
                    known.blocked.insert(news.port);
                    self.0.datagrams.mark(&mut known, news.port, false);
                }
                None
            }
            _ => Some(known.stand_ins.stop_leading(news.port)),
        }
    }

    /// At the coordinator: decides on a wish to hold a UDP port, and tells who watches it.
    pub(crate) async fn reserve_datagrams(&self, from: NodeId, port: u16) -> NameReply {
        let table = &self.0.datagrams.table;
        let mut answer = lock(table).reserve(from, port);
        if let Reservation::Ask(holder) = answer {
            let asked = self.ask(holder, NameCall::IsBoundDatagrams(port)).await;
            // A holder that does not answer keeps its port until its node is declared dead.
            let still_bound = !matches!(asked, Ok(NameReply::Is(false)));
            answer = lock(table).settle(from, port, holder, still_bound);
        }
        if answer != Reservation::Granted {
            return NameReply::Reserved(false);
        }
        let (news, watchers) = {
            let table = lock(table);
            (news_of(port, table.news(port)), table.watchers(from, port))
        };
        let told: Vec<_> =
            watchers.into_iter().map(|node| tokio::spawn(self.clone().tell(node, news))).collect();
        for told in told {
            // Who does not answer learns of it when it is back, or is dead.
            let _ = told.await;
        }
        NameReply::News(news)
    }

    async fn tell(self, node: NodeId, news: PortNews) {
        if let Err(error) = self.ask(node, NameCall::Changed(news)).await {
            tracing::warn!(%node, port = news.port, %error, "cannot tell who holds a port");
        }
    }

    /// At the coordinator.
    pub(crate) fn note_watcher(&self, from: NodeId, port: u16) -> NameReply {
        NameReply::News(news_of(port, lock(&self.0.datagrams.table).watch(from, port)))
    }

    /// Sends a peer's datagram to the program that it is for, from the sender's stand-in.
    pub(crate) fn deliver(&self, node: NodeId, datagram: Datagram) {
        let Datagram { from, to, marks, bytes } = datagram;
        if !is_within(from.ip(), to.ip()) {
            tracing::warn!(%node, %to, "a datagram for no address of the fabric");
            return;
        }
        let sender = Original::at(node, from);
        let (new, socket) = {
            let mut known = lock(&self.0.datagrams.known);
            if known.stand_ins.original_at(to).is_some() {
                drop(known);
                self.refuse(node, from, to);
                return;
            }
            let is_new = known.stand_ins.address_of(sender).is_none();
            if is_new {
                self.0.datagrams.make_room(&mut known);
            }
            let socket = known.stand_ins.of_sender(sender, |socket, at| self.serve(socket, at));
            (known.stand_ins.address_of(sender).filter(|_| is_new), socket)
        };
        if let Some(at) = new {
            // Programs here send to this port, which may be another node's one day.
            let names = self.clone();
            tokio::spawn(async move { names.watch(at.port()).await });
        }
        let ends = Ends { own: from.ip(), other: to };
        let sent = socket.and_then(|socket| send(&socket, &bytes, ends, marks));
        if let Err(error) = sent {
            tracing::debug!(%from, %to, %error, "a datagram is lost");
        }
    }

    /// Passes on what a stand-in receives, and what it learns of refusals, until the task is aborted.
    fn serve(&self, socket: Arc<UdpSocket>, at: SocketAddr) -> JoinHandle<()> {
        let names = self.clone();
        tokio::spawn(async move {
            loop {
                // To wait for what is ready lets no other task run.
                tokio::task::coop::consume_budget().await;
                let Ok(ready) = socket.ready(Interest::READABLE | Interest::ERROR).await else {
                    return;
                };
                if ready.is_error() {
                    names.pass_refusals(&socket, at);
                }
                match socket.try_io(Interest::READABLE, || receive(&socket)) {
                    Ok((bytes, ends, marks)) => names.pass_on(at, ends, marks, bytes).await,
                    // Nothing there, or a refusal, whose destination the kernel keeps as well.
                    Err(_) => tokio::task::yield_now().await,
                }
            }
        })
    }

    async fn pass_on(&self, at: SocketAddr, ends: Ends, marks: Marks, bytes: Vec<u8>) {
        let original = lock(&self.0.datagrams.known).stand_ins.used_at(at);
        let original = original.filter(|_| is_within(ends.other.ip(), ends.own));
        let Some(Original { node, address }) = original else { return };
        let (from, to) = (ends.other, SocketAddr::new(ends.own, address.port()));
        let message = NameMessage::Datagram(Datagram { from, to, marks, bytes });
        let message = dunix_wire::encode(&message);
        for _ in 0..ROOM_TURNS_MAX {
            match self.0.mesh.offer(node, Topic::Names, message.clone()) {
                Err(MeshError::Congested(_)) => time::sleep(ROOM_PAUSE).await,
                Ok(()) => return,
                Err(error) => {
                    tracing::debug!(%from, %to, %error, "a datagram is lost");
                    return;
                }
            }
        }
        tracing::debug!(%from, %to, "a datagram is lost: too much waits");
    }

    /// Tells the original of a stand-in which of its datagrams nobody received.
    fn pass_refusals(&self, socket: &UdpSocket, at: SocketAddr) {
        let take = || Ok(host::take_refused(socket.as_fd())?);
        while let Ok(Ends { own, other }) = socket.try_io(Interest::ERROR, take) {
            let sender = lock(&self.0.datagrams.known).stand_ins.original_at(at);
            if let Some(Original { node, address }) = sender {
                self.refuse(node, SocketAddr::new(own, address.port()), other);
            }
        }
    }

    fn refuse(&self, node: NodeId, from: SocketAddr, to: SocketAddr) {
        let message = NameMessage::Refused { from, to };
        // A sender that does not hear of it is as one on a machine that sends no ICMP.
        let _ = self.0.mesh.offer(node, Topic::Names, dunix_wire::encode(&message));
    }

    /// Tells a program of this node that nobody received its datagram at `node`.
    pub(crate) fn pass_refusal(&self, node: NodeId, from: SocketAddr, to: SocketAddr) {
        let at = lock(&self.0.datagrams.known).stand_ins.address_of(Original::at(node, to));
        if let Some(at) = at.filter(|_| is_local(from.ip()) && is_local(to.ip()))
            && let Err(error) = refusal::tell(from, SocketAddr::new(to.ip(), at.port()))
        {
            tracing::debug!(%from, %to, %error, "a sender does not hear of a refusal");
        }
    }
}

/// Whether a datagram is from a program of the fabric, and for such.
fn is_within(from: IpAddr, to: IpAddr) -> bool {
    is_local(from) && (is_local(to) || is_for_many(to)) && from.is_ipv4() == to.is_ipv4()
}

fn news_of(port: u16, (holder, version): (Option<NodeId>, u64)) -> PortNews {
    PortNews { port, holder, version }
}

/// sendto(2), again if it fails: it may report what has become of an earlier datagram instead.
fn send(socket: &UdpSocket, bytes: &[u8], ends: Ends, marks: Marks) -> io::Result<()> {
    let send = || host::send(socket.as_fd(), bytes, ends, marks).map(drop);
    Ok((1..SEND_TURNS_MAX).fold(send(), |sent, _| sent.or_else(|_| send()))?)
}

/// Takes a datagram that waits in a stand-in.
fn receive(socket: &UdpSocket) -> io::Result<(Vec<u8>, Ends, Marks)> {
    thread_local! {
        /// One for all stand-ins, of which there may be a thousand.
        static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; DATAGRAM_BYTES]);
    }
    BUFFER.with_borrow_mut(|buffer| {
        let (bytes, Details { mut ends, marks, interface }) =
            host::receive(socket.as_fd(), buffer)?;
        if is_for_many(ends.own) {
            ends.other.set_ip(groups::source(socket.as_fd(), ends.other.ip(), interface));
        }
        Ok((buffer[..bytes].to_vec(), ends, marks))
    })
}
