//! Measures this node's load, exchanges it, and decides where programs are placed.
//!
//! Owns: sampling ([`Sampler`]), the window of what is known of others, this node's coordinate, reservations, who is on its way, the spread's
//! turns. The policy is the `placement` machine's.
//!
//! ```text
//! Sampler --fresh--> own entry --+--> window --1/s, one peer at random--> peers
//!                                +--> probe from a peer: entry + reservation + how much of its files is cached
//! place_now: policy -> here | there, by what is known
//! confirm:   ask two, reserve at both, release the loser at once and the winner when the program has come
//! ```

mod children;
mod memory;
mod place;
mod reservations;
mod sample;
mod serving;
mod turns;
mod underway;
mod window;

pub use dunix_placement::{ChildDid, NodeLoad, Reason, Role, Wish};
pub use memory::{Memory, MemoryLimit};
pub use place::{Placed, Program, Reserved, Seen};
pub use sample::SampleConfig;
pub use underway::Underway;

use bytes::Bytes;
use dunix_ids::{Ino, NodeId};
use dunix_placement::{Coordinate, Habits, Weights, adjusted, serving_programs};
use dunix_transport::{Handler, Mesh, MeshStream, PeerEvent, Responder, beat};
use dunix_wire::{
    Malformed, Topic,
    load::{LoadEntry, LoadMessage, Probe, Probed},
    processes::{kernel::Series, processor::Processor},
};
use reservations::Reservations;
use sample::Sampler;
use serving::Serving;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, OnceLock, Weak},
    time::{Duration, Instant},
};
use turns::Turns;
use underway::Departures;
use window::Window;

/// Time between two windows sent.
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(1);
/// Least time between two rounds of asking peers.
const ASK_INTERVAL: Duration = Duration::from_millis(20);
/// Peers asked in one round.
const ASKED_MAX: usize = 4;

/// The load of this node and what it knows of others. Cheap to clone.
#[derive(Clone)]
pub struct Load {
    shared: Arc<Shared>,
}

struct Shared {
    mesh: Mesh,
    weights: Weights,
    processor: Processor,
    /// What those need of one who are within this node's baseline.
    baseline: Processor,
    series: Series,
    state: Mutex<State>,
    cached_bytes: OnceLock<Box<dyn Fn(Ino) -> u64 + Send + Sync>>,
    /// Held while peers are asked for a child.
    child_turn: tokio::sync::Mutex<()>,
}

struct State {
    sampler: Sampler,
    serving: Serving,
    window: Window,
    /// The most that a program may have seen here for a peer to go on with it. That tells its processors when it is [open](Load::open).
    fits: BTreeMap<NodeId, Seen>,
    reservations: Reservations,
    departures: Departures,
    turns: Turns,
    habits: Habits,
    coordinate: Coordinate,
    /// Programs placed here since the last sample, which does not show them.
    unseen: u32,
    /// When peers were last asked for their windows.
    asked: Option<Instant>,
    /// When a program last ended here that was not brief.
    ended: Option<Instant>,
    random: Random,
    /// This node is being emptied: it takes no programs, and gives away what it can.
    is_draining: bool,
    is_open: bool,
}

impl Load {
    /// Begins to measure and to exchange; needs a tokio runtime. Ends when the last clone is dropped.
    #[must_use]
    pub fn start(mesh: Mesh, config: SampleConfig) -> Load {
        let (weights, processor, series) = (Weights::DEFAULT, config.processor, config.series);
        let baseline = config.baseline.map_or(processor, |baseline| baseline.needs(&processor));
        let state = State {
            sampler: Sampler::new(config),
            serving: Serving::default(),
            window: Window::default(),
            fits: BTreeMap::new(),
            reservations: Reservations::default(),
            departures: Departures::default(),
            turns: Turns::default(),
            habits: Habits::default(),
            coordinate: Coordinate::default(),
            unseen: 0,
            asked: None,
            ended: None,
            random: Random::new(),
            is_draining: false,
            is_open: false,
        };
        let (state, child_turn) = (Mutex::new(state), tokio::sync::Mutex::new(()));
        let cached_bytes = OnceLock::new();
        let shared = Arc::new(Shared {
            mesh,
            weights,
            processor,
            baseline,
            series,
            state,
            cached_bytes,
            child_turn,
        });
        let handler = LoadHandler { shared: Arc::downgrade(&shared) };
        shared.mesh.register(Topic::Load, Arc::new(handler));
        tokio::spawn(exchange(Arc::downgrade(&shared)));
        Load { shared }
    }

    /// Says, once, what tells how many bytes of a file this node has cached. That must not wait.
    pub fn set_cache(&self, cached_bytes: impl Fn(Ino) -> u64 + Send + Sync + 'static) {
        let _ = self.shared.cached_bytes.set(Box::new(cached_bytes));
    }

    /// Returns this node's load now, reservations included.
    #[must_use]
    pub fn own(&self) -> LoadEntry {
        self.shared.own_entry()
    }

    /// Returns what this node's processors can do.
    #[must_use]
    pub fn processor(&self) -> Processor {
        self.shared.processor
    }

    /// Says that this node has all that programs need. Until then no peer places any here.
    pub fn open(&self) {
        self.shared.lock().is_open = true;
        self.shared.mesh.peers().iter().for_each(|peer| self.shared.tell_processor(peer.node));
    }

    /// Has programs placed elsewhere from now on, or here again, and tells all nodes.
    pub fn set_draining(&self, is_draining: bool) {
        self.shared.lock().is_draining = is_draining;
        self.shared.mesh.peers().iter().for_each(|peer| self.shared.tell_own(peer.node));
    }

    /// Whether this node takes no programs.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.shared.lock().is_draining
    }

    /// Whether a node takes programs, as far as is known here.
    #[must_use]
    pub fn takes_programs(&self, node: NodeId) -> bool {
        let state = self.shared.lock();
        if node == self.shared.mesh.node() { !state.is_draining } else { state.peer_takes(node) }
    }

    /// Returns this node's memory now.
    #[must_use]
    pub fn memory(&self) -> Memory {
        self.shared.lock().sampler.memory()
    }

    /// Returns what is known of the peers that are up, with the age of each entry.
    #[must_use]
    pub fn peers_load(&self) -> Vec<LoadEntry> {
        self.shared.lock().window.entries(Instant::now())
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic under this lock")
    }

    fn own_entry(&self) -> LoadEntry {
        let mut state = self.lock();
        state.own_entry(&self.mesh, Instant::now())
    }

    fn handle_message(&self, from: NodeId, message: LoadMessage) {
        let (now, distance) = (Instant::now(), self.mesh.distance(from));
        let mut state = self.lock();
        match message {
            LoadMessage::Window(entries) => {
                let own = self.mesh.node();
                let sender = entries.first().filter(|entry| entry.node == from);
                if let Some((sender, distance)) = sender.zip(distance) {
                    let random = state.random.next();
                    state.coordinate =
                        adjusted(state.coordinate, &sender.coordinate, distance, random);
                }
                state.window.founder = Some(self.mesh.founder());
                for entry in entries {
                    if entry.node != own {
                        state.window.learn(entry, now);
                    }
                }
            }
            LoadMessage::Release(reservation) => state.reservations.release(reservation),
            LoadMessage::Machine(theirs, series) => {
                let fits = match [&self.processor, &self.baseline].map(|it| theirs.lacks(it)) {
                    _ if series < self.series => Seen::Nothing,
                    [None, _] => Seen::All,
                    [_, None] => Seen::Baseline,
                    _ => Seen::Nothing,
                };
                if state.fits.insert(from, fits).is_none() {
                    drop(state);
                    // It may not have listened yet when it came.
                    self.tell_processor(from);
                }
            }
            LoadMessage::Ask => {
                drop(state);
                self.tell_own(from);
            }
        }
    }

    fn tell_processor(&self, to: NodeId) {
        if !self.lock().is_open {
            return;
        }
        // A peer that cannot be reached is about to be forgotten.
        let _ = self.mesh.send(
            to,
            Topic::Load,
            LoadMessage::Machine(self.processor, self.series).encode(),
        );
    }

    /// Sends this node's own entry to a peer.
    fn tell_own(&self, to: NodeId) {
        let window = LoadMessage::Window(vec![self.own_entry()]).encode();
        // A peer that cannot be reached just now needs no window.
        let _ = self.mesh.send(to, Topic::Load, window);
    }

    /// Asks some peers how they are, for the next decision rather than for this one.
    fn ask_some(&self, peers: &[NodeId]) {
        let mut state = self.lock();
        let now = Instant::now();
        if state.asked.is_some_and(|asked| now.saturating_duration_since(asked) < ASK_INTERVAL) {
            return;
        }
        state.asked = Some(now);
        let first = state.random.next();
        drop(state);
        let count = peers.len();
        let first = usize::try_from(first % count.max(1) as u64).unwrap_or(0);
        for peer in peers.iter().cycle().skip(first).take(count.min(ASKED_MAX)) {
            let _ = self.mesh.send(*peer, Topic::Load, LoadMessage::Ask.encode());
        }
    }

    fn probe(&self, Probe { files }: Probe) -> Probed {
        let cached =
            self.cached_bytes.get().map_or(0, |of| files.into_iter().map(|it| of(it) >> 10).sum());
        let cached_kib = u32::try_from(cached).unwrap_or(u32::MAX);
        let now = Instant::now();
        let mut state = self.lock();
        let load = state.own_entry(&self.mesh, now);
        Probed { load, reservation: state.reservations.add(now), cached_kib }
    }

    /// Sends the window to one peer at random.
    fn exchange(&self) {
        let peers = self.mesh.peer_nodes();
        let mut state = self.lock();
        let Some(&peer) = state.random.one_of(&peers) else { return };
        let now = Instant::now();
        let own = state.own_entry(&self.mesh, now);
        let entries = state.window.best(own, now);
        drop(state);
        // A peer that cannot be reached just now needs no window.
        let _ = self.mesh.send(peer, Topic::Load, LoadMessage::Window(entries).encode());
    }
}

impl State {
    fn peer_takes(&self, peer: NodeId) -> bool {
        self.fits.contains_key(&peer) && self.window.takes(peer)
    }

    /// Counts one more program at a node until that is measured or heard again.
    fn charge(&mut self, mesh: &Mesh, node: NodeId) {
        if node == mesh.node() {
            self.unseen = self.unseen.saturating_add(1);
        } else {
            self.window.charge(node);
        }
    }

    fn own_entry(&mut self, mesh: &Mesh, now: Instant) -> LoadEntry {
        self.entry_for(None, mesh, now)
    }

    /// As [`State::own_entry`], but as it looks to a program that asks where to go.
    fn entry_for(&mut self, asker: Option<&Program<'_>>, mesh: &Mesh, now: Instant) -> LoadEntry {
        let (sample, is_new) = self.sampler.fresh(now);
        if is_new {
            self.unseen = 0;
        }
        let expected = self.reservations.count(now);
        let executes = asker.and_then(|asker| asker.host_pid);
        let stays = |host_pid| !self.departures.has(host_pid) && Some(host_pid) != executes;
        let (running, young) = self.sampler.runnable(stays);
        let is_child = asker.is_some_and(|asker| asker.has_begun());
        let young = young.saturating_sub(is_child.into()).saturating_add(self.unseen);
        let parent = asker.and_then(|asker| asker.parent_host_pid).filter(|parent| stays(*parent));
        let of_parent = self.sampler.runnable(|pid| Some(pid) == parent);
        let (running, young) = match (asker.map(|asker| asker.role), of_parent) {
            // Its parent has yet to get to its wait.
            (Some(Role::Step), (1.., _)) => (running.saturating_sub(1), young),
            // Or may be one of these, and waits for it.
            (Some(Role::Step), _) => (running, young.saturating_sub(1)),
            (Some(Role::Job), (0, 0)) => (running, young.saturating_add(1)),
            _ => (running, young),
        };
        let questions = mesh.calls_taken(Topic::Files) + mesh.calls_taken(Topic::Volumes);
        let serving = serving_programs(self.serving.rate(questions, now), sample.cpus_centi);
        let runnable = [young, expected, serving].into_iter().fold(running, u32::saturating_add);
        let entry = LoadEntry {
            node: mesh.node(),
            runnable_centi: runnable.saturating_mul(100),
            yielding_centi: self.sampler.yielding_centi(stays),
            cpus_centi: if self.is_draining { 0 } else { sample.cpus_centi },
            memory_pressure: sample.memory_pressure,
            memory_mib: mib(sample.memory.total),
            memory_free_mib: mib(sample.memory.free),
            coordinate: self.coordinate,
            age_ms: 0,
        };
        self.departures.added_to(entry, now)
    }
}

fn mib(bytes: u64) -> u32 {
    u32::try_from(bytes >> 20).unwrap_or(u32::MAX)
}

async fn exchange(shared: Weak<Shared>) {
    let mut rounds = beat::Rounds::new(EXCHANGE_INTERVAL);
    loop {
        rounds.tick().await;
        let Some(shared) = shared.upgrade() else { return };
        shared.exchange();
    }
}

struct LoadHandler {
    shared: Weak<Shared>,
}

impl Handler for LoadHandler {
    fn handle_message(&self, from: NodeId, body: Bytes) -> Result<(), Malformed> {
        let message = LoadMessage::try_decode(&body).ok_or(Malformed)?;
        if let Some(shared) = self.shared.upgrade() {
            shared.handle_message(from, message);
        }
        Ok(())
    }

    fn handle_call(&self, _from: NodeId, body: Bytes, reply: Responder) -> Result<(), Malformed> {
        let probe = Probe::try_decode(&body).ok_or(Malformed)?;
        if let Some(shared) = self.shared.upgrade() {
            reply.send(shared.probe(probe).encode());
        }
        Ok(())
    }

    fn handle_stream(
        &self,
        _from: NodeId,
        _header: Bytes,
        _stream: MeshStream,
    ) -> Result<(), Malformed> {
        Err(Malformed)
    }

    fn handle_peer(&self, event: &PeerEvent) {
        let Some(shared) = self.shared.upgrade() else { return };
        match event {
            PeerEvent::Up(peer) => {
                // So that both know each other before the first tick.
                shared.tell_processor(peer.node);
                shared.tell_own(peer.node);
            }
            PeerEvent::Down(node) => {
                let mut state = shared.lock();
                state.window.forget(*node);
                state.fits.remove(node);
            }
        }
    }
}

/// A small generator for choices that need no secrecy (xorshift64*).
struct Random(u64);

impl Random {
    fn new() -> Random {
        let mut bytes = [0; 8];
        // Without randomness every node makes the same choices: worse placement, nothing else.
        let _ = rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::NONBLOCK);
        Random(u64::from_le_bytes(bytes) | 1)
    }

    fn next(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    fn one_of<'a, T>(&mut self, from: &'a [T]) -> Option<&'a T> {
        let index = self.next().checked_rem(from.len() as u64)?;
        from.get(usize::try_from(index).ok()?)
    }
}
