//! The task that knows the members: feeds the membership machine and carries out what it says.
//!
//! ```text
//! beacons heard ---+                      +--> dial
//! lanes made ------+--> machine --effects-+--> up: link, lanes' tasks, handlers told
//! lanes ended -----+                      +--> down: link closed, handlers told
//!
//! Handlers are told by `events`; prompt ones by this task.
//! ```

mod ends;
mod welcome;

pub(crate) use welcome::unix_seconds;

use crate::{
    PeerEvent, beat,
    connect::{Asked, Caller, ConnectError, Greeter, LaneMade},
    discovery::{self, Ear, Heard, RETRY_INTERVAL},
    events::LinkEvent,
    lane::{self, LaneError},
    link::{Link, LinkSink},
    local::{self, Inboxes},
    meet,
    mesh::{Core, random},
};
use dunix_ids::NodeId;
use dunix_membership::{Admissions, Effect, Endpoint, Input, Lease, Membership};
use dunix_wire::{beacon::Beacon, frame::Lane, joining::NodePlace};
use std::{
    collections::{BTreeMap, VecDeque},
    io,
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};
use tokio::{
    net::{TcpListener, TcpStream, UdpSocket},
    sync::{mpsc, watch},
    task::{AbortHandle, JoinHandle, JoinSet},
    time::{Instant, sleep_until},
};

/// News that wait for the task.
const NEWS_MAX: usize = 1024;
/// Handshakes of strangers at once; a further one ends the oldest, so that those who say nothing keep nobody out.
const HANDSHAKES_MAX: usize = 1024;
/// Links of which some lanes are still missing.
const PARTIAL_MAX: usize = 256;
const PARTIAL_AGE_MAX: Duration = Duration::from_secs(10);
/// The first beacons come faster, so that a fabric stands soon after its last node.
const EAGER_BEACONS: u32 = 4;
const EAGER_INTERVAL: Duration = Duration::from_millis(150);
/// Least time between a beacon and one that a newcomer asked for.
const ANSWER_INTERVAL: Duration = Duration::from_millis(50);
/// Least time between the beacons of a node that [nobody is known to look for](Members::beacon_interval): each wakes all nodes.
const SETTLED_INTERVAL: Duration = Duration::from_secs(8);

/// Where there is no link for beacons, it is looked this seldom whether it is time for one.
const NOBODY_HEARS: Duration = Duration::from_hours(1);

/// What the task hears of.
pub(crate) enum News {
    Heard(Heard),
    Accepted(Box<LaneMade>),
    Asked(Box<Asked>),
    Dialled {
        node: NodeId,
        endpoint: Endpoint,
        link: u64,
        lanes: Result<Vec<LaneMade>, ConnectError>,
    },
    Ended {
        node: NodeId,
        link: u64,
        lane: Lane,
        error: LaneError,
    },
}

/// Starts the task. `host`: who knows all with whom this node, a newcomer then, has to be linked.
pub(crate) fn start(
    core: Arc<Core>,
    inboxes: Inboxes,
    events: mpsc::Sender<LinkEvent>,
    greeter: Greeter,
    (listener, beacons): (TcpListener, Option<Arc<UdpSocket>>),
    host: Option<NodePlace>,
) -> JoinHandle<()> {
    let greeter = Arc::new(greeter);
    let (sender, news) = mpsc::channel(NEWS_MAX);
    let mut tasks = JoinSet::new();
    for (lane, inbox) in Lane::ALL.into_iter().zip(inboxes) {
        let run = local::run(core.clone(), inbox);
        match lane {
            Lane::Files => tasks.spawn(run),
            Lane::Control | Lane::Streams => tasks.spawn_on(run, &core.callers),
        };
    }
    tasks.spawn(listen(listener, greeter.clone(), sender.clone()));
    if let Some(beacons) = beacons.clone() {
        tasks.spawn(hear(beacons, core.clone(), sender.clone()));
    }
    if let Some(host) = host {
        tasks.spawn(meet::meet(core.clone(), greeter.clone(), host, sender.clone()));
    }
    let inherited = core.admissions().clone();
    let members = Members {
        inherited,
        machine: Membership::new(core.config.node),
        greeter,
        partial: BTreeMap::new(),
        ready: BTreeMap::new(),
        sender,
        events,
        untold: VecDeque::new(),
        tasks,
        lanes: JoinSet::new(),
        began: Instant::now(),
        beacons,
        eager: EAGER_BEACONS,
        said: None,
        say_at: Instant::now(),
        renew_at: Instant::now(),
        core,
    };
    tokio::spawn(members.run(news))
}

struct Members {
    core: Arc<Core>,
    machine: Membership,
    /// The founder's book as its last life has left it: whom that has given up gets no link.
    inherited: Admissions,
    greeter: Arc<Greeter>,
    /// Lanes that were accepted, until all of their link are there.
    partial: BTreeMap<(NodeId, u64), (Instant, Vec<LaneMade>)>,
    /// Links that the machine is being told of.
    ready: BTreeMap<(NodeId, u64), Made>,
    sender: mpsc::Sender<News>,
    events: mpsc::Sender<LinkEvent>,
    /// Events of the step that is being carried out.
    untold: VecDeque<LinkEvent>,
    /// Everything that runs for the mesh but lanes.
    tasks: JoinSet<()>,
    /// They end with their links.
    lanes: JoinSet<()>,
    began: Instant,
    /// `None`: nodes that start say where they are to each.
    beacons: Option<Arc<UdpSocket>>,
    eager: u32,
    said: Option<Instant>,
    say_at: Instant,
    /// When the lease is renewed next.
    renew_at: Instant,
}

struct Made {
    dialled: bool,
    lanes: Vec<LaneMade>,
}

impl Members {
    async fn run(mut self, mut news: mpsc::Receiver<News>) {
        let mut stop = self.core.stop.subscribe();
        let core = self.core.clone();
        loop {
            let now = self.began.elapsed();
            let deadline = self.began + self.machine.deadline(now);
            tokio::select! {
                () = stopped(&mut stop) => break,
                Some(news) = news.recv() => self.handle_news(news),
                () = sleep_until(self.say_at) => self.say().await,
                () = sleep_until(self.renew_at) => self.renew_lease(),
                () = sleep_until(deadline) => self.step(Input::Tick),
                () = core.alarm.notified() => self.step(Input::Alarm),
                () = core.doubt.notified() => self.step(Input::Doubt),
                Some(_) = self.tasks.join_next() => {}
                Some(_) = self.lanes.join_next() => {}
            }
            self.partial.retain(|_, (since, _)| since.elapsed() < PARTIAL_AGE_MAX);
            while let Some(event) = self.untold.pop_front() {
                tokio::select! {
                    () = stopped(&mut stop) => break,
                    _ = self.events.send(event) => {}
                }
            }
        }
        drop(news);
        self.leave().await;
    }

    /// Closes all links, and waits until each lane has told its peer that this is meant.
    async fn leave(mut self) {
        self.tasks.abort_all();
        let links =
            std::mem::take(&mut *self.core.links.write().expect("no panic under this lock"));
        for link in links.values() {
            link.close();
            link.inboxes().iter().for_each(|inbox| inbox.discard());
        }
        while self.lanes.join_next().await.is_some() {}
    }

    fn renew_lease(&mut self) {
        self.renew_at = beat::after(Instant::now(), Lease::INTERVAL);
        self.core.lease.renew(&self.core, self.machine.standing(self.began.elapsed()));
    }

    /// The founder is always looked for: by a second one that starts, and by nodes that were cut off.
    fn beacon_interval(&self) -> Duration {
        let usual = self.machine.beacon_interval();
        let is_settled = self.machine.is_complete() && !self.core.is_founder();
        if is_settled { usual.max(SETTLED_INTERVAL) } else { usual }
    }

    fn handle_news(&mut self, news: News) {
        match news {
            News::Heard(Heard { node, endpoint, asks }) => {
                if asks {
                    let earliest = self.said.map_or(Instant::now(), |said| said + ANSWER_INTERVAL);
                    self.say_at = self.say_at.min(earliest);
                }
                if let Some(endpoint) = endpoint {
                    let Endpoint { address, port } = endpoint;
                    self.core.founder.note_place(NodePlace { node, address, port });
                    self.step(Input::Beacon { node, endpoint });
                }
            }
            News::Accepted(lane) => self.handle_accepted(*lane),
            News::Asked(asked) => self.welcome(*asked),
            News::Dialled { node, endpoint, lanes: Ok(_), .. }
                if !self.core.admissions().is_present(node) =>
            {
                tracing::warn!(?node, "two machines have its file; the later one counts");
                self.step(Input::DialFailed { node, endpoint });
            }
            News::Dialled { node, link, lanes: Ok(lanes), .. } => {
                self.handle_made(node, link, Made { dialled: true, lanes });
            }
            News::Dialled { node, endpoint, lanes: Err(error), .. } => {
                if error.is_absence() && self.machine.has_failed(node, endpoint) {
                    tracing::debug!(peer = %node, address = %endpoint.address, "no link: {error}");
                } else {
                    tracing::warn!(peer = %node, address = %endpoint.address, "no link: {error}");
                }
                self.step(Input::DialFailed { node, endpoint });
            }
            News::Ended { node, link, lane, error } => self.handle_ended(node, link, lane, &error),
        }
    }

    fn handle_accepted(&mut self, lane: LaneMade) {
        let key = (lane.peer.node, lane.link);
        if self.inherited.is_given_up(key.0) {
            tracing::info!(peer = %key.0, "was given up; its lane is dropped");
            return;
        }
        if self.partial.len() >= PARTIAL_MAX && !self.partial.contains_key(&key) {
            tracing::warn!(peer = %key.0, "too many half-made links; one lane is dropped");
            return;
        }
        let (_, lanes) = self.partial.entry(key).or_insert_with(|| (Instant::now(), Vec::new()));
        if lanes.iter().any(|made| made.lane == lane.lane) {
            tracing::warn!(peer = %key.0, "dialled the same lane twice; the second is dropped");
            return;
        }
        lanes.push(lane);
        if lanes.len() == Lane::ALL.len()
            && let Some((_, lanes)) = self.partial.remove(&key)
        {
            self.handle_made(key.0, key.1, Made { dialled: false, lanes });
        }
    }

    fn handle_made(&mut self, node: NodeId, link: u64, made: Made) {
        self.end_former_links(|other| other.member() == node.member() && other < node);
        self.ready.insert((node, link), made);
        self.step(Input::LinkUp { node, link });
        self.ready.remove(&(node, link));
    }

    fn step(&mut self, input: Input) {
        let now = self.began.elapsed();
        for effect in self.machine.step(now, input) {
            match effect {
                Effect::Dial { node, endpoint } => self.dial(node, endpoint),
                Effect::Up { node, link } => self.up(node, link),
                Effect::Down { node, link } => self.down(node, link),
                Effect::Watch { node, watched, .. } => {
                    self.with_link(node, |link| link.set_watched(watched));
                }
                Effect::Alarm { node, .. } => self.with_link(node, Link::alarm),
                Effect::Refuse { link } => tracing::warn!(link, "no room for another peer"),
            }
        }
        // Somebody may be missing now.
        if let Some(said) = self.said {
            self.say_at = self.say_at.min(said + self.beacon_interval());
        }
    }

    fn with_link(&self, node: NodeId, act: impl FnOnce(&Link)) {
        let links = self.core.links.read().expect("no panic under this lock");
        if let Some(link) = links.get(&node) {
            act(link);
        }
    }

    fn dial(&mut self, node: NodeId, endpoint: Endpoint) {
        let (greeter, sender) = (self.greeter.clone(), self.sender.clone());
        let delay = self.core.lease.dial_delay(node);
        self.tasks.spawn(async move {
            // Even a sleep of no time lasts until the timer's next tick.
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            let link = random();
            let lanes = greeter.dial(node, endpoint, link).await;
            let _ = sender.send(News::Dialled { node, endpoint, link, lanes }).await;
        });
    }

    fn up(&mut self, node: NodeId, id: u64) {
        let Some(Made { dialled, lanes }) = self.ready.remove(&(node, id)) else { return };
        let Some(peer) = lanes.first().map(|lane| lane.peer.clone()) else { return };
        tracing::info!(peer = %node, name = peer.name, address = %peer.address, peer.is_plain, "peer is up");
        let counters = self.core.counters_of(node);
        let link = Link::new(id, peer.clone(), dialled, counters);
        let events = self.core.events.lock().expect("no panic under this lock");
        let mut links = self.core.links.write().expect("no panic under this lock");
        links.insert(node, link.clone());
        drop(links);
        self.tell_prompt(&PeerEvent::Up(peer));
        drop(events);
        self.core.news.send_replace(());
        self.untold.push_back(LinkEvent::Up(link.clone()));
        for lane in lanes {
            self.run_lane(&link, lane);
        }
    }

    fn run_lane(&mut self, link: &Arc<Link>, made: LaneMade) {
        let (lane, node, id) = (made.lane, link.peer.node, link.id);
        let outbox = link.outbox(lane).clone();
        let sink = LinkSink { link: link.clone(), lane, core: self.core.clone(), cause: None };
        let sender = self.sender.clone();
        self.lanes.spawn(async move {
            let error = lane::run(made.connection, outbox, sink).await;
            let _ = sender.send(News::Ended { node, link: id, lane, error }).await;
        });
    }

    fn down(&mut self, node: NodeId, id: u64) {
        if let Ok(link) = self.core.link(node) {
            self.core.founder.consult(&self.core, &link);
        }
        let events = self.core.events.lock().expect("no panic under this lock");
        let mut links = self.core.links.write().expect("no panic under this lock");
        let link = links.remove(&node);
        drop(links);
        let Some(link) = link else { return };
        assert_eq!(link.id, id, "one link for each peer");
        link.close();
        self.core.lease.tell(&self.core, node, Lease::handle_loss);
        if self.core.is_founder() {
            self.core.admissions().give_up(node);
        }
        tracing::info!(peer = %node, "peer is down");
        self.tell_prompt(&PeerEvent::Down(node));
        drop(events);
        self.core.news.send_replace(());
        self.untold.push_back(LinkEvent::Down(link, Instant::now()));
    }

    fn tell_prompt(&self, event: &PeerEvent) {
        let _callers = self.core.callers.enter();
        for handler in self.core.all_handlers(true) {
            handler.handle_peer(event);
        }
    }

    async fn say(&mut self) {
        let config = &self.core.config;
        let asks = self.eager == EAGER_BEACONS;
        let (instance, port) = (self.core.instance, self.greeter.port);
        let beacon = Beacon::new(&config.fabric, config.node, instance, port, asks);
        let now = Instant::now();
        let Some(beacons) = &self.beacons else {
            self.say_at = now + NOBODY_HEARS;
            return;
        };
        self.said = Some(now);
        match discovery::say(beacons, self.greeter.way.scope, &beacon).await {
            Ok(()) if self.eager > 0 => {
                self.eager -= 1;
                self.say_at = now + EAGER_INTERVAL;
            }
            Ok(()) => self.say_at = beat::after(now, self.beacon_interval()),
            // No address yet: duplicate address detection takes a second or two.
            Err(error) => {
                tracing::debug!("no beacon: {error}");
                self.say_at = now + RETRY_INTERVAL;
            }
        }
    }
}

async fn stopped(stop: &mut watch::Receiver<bool>) {
    let _ = stop.wait_for(|stop| *stop).await;
}

async fn hear(beacons: Arc<UdpSocket>, core: Arc<Core>, sender: mpsc::Sender<News>) {
    let config = &core.config;
    let (fabric, own, instance) = (&config.fabric, config.node, core.instance);
    let mut ear = Ear { fabric, own, instance, double: None };
    loop {
        match ear.hear(&beacons).await {
            Ok(heard) => {
                if sender.send(News::Heard(heard)).await.is_err() {
                    return;
                }
            }
            Err(error) => {
                tracing::warn!("no beacons can be heard: {error}");
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

async fn listen(listener: TcpListener, greeter: Arc<Greeter>, sender: mpsc::Sender<News>) {
    let (mut handshakes, mut by_age) = (JoinSet::new(), VecDeque::<AbortHandle>::new());
    loop {
        while handshakes.try_join_next().is_some() {}
        match listener.accept().await {
            Ok((tcp, from)) => {
                let (greeter, sender) = (greeter.clone(), sender.clone());
                by_age.retain(|handshake| !handshake.is_finished());
                if by_age.len() >= HANDSHAKES_MAX {
                    by_age.pop_front().into_iter().for_each(|oldest| oldest.abort());
                }
                let handshake = async move { accept(&greeter, &sender, tcp, from).await };
                by_age.push_back(handshakes.spawn(handshake));
            }
            Err(error) => {
                tracing::warn!("no connection can be accepted: {error}");
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

async fn accept(greeter: &Greeter, sender: &mpsc::Sender<News>, tcp: TcpStream, from: SocketAddr) {
    match greeter.accept(tcp, from).await {
        Ok(caller) => {
            let news = match caller {
                Caller::Peer(lane) => News::Accepted(lane),
                Caller::Newcomer(asked) => News::Asked(asked),
            };
            let _ = sender.send(news).await;
        }
        // Somebody has looked whether the port is open.
        Err(ConnectError::Socket(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
            tracing::debug!(address = %from.ip(), "a caller has left without a greeting");
        }
        Err(error) => tracing::warn!(address = %from.ip(), "a connection is refused: {error}"),
    }
}
