//! Carries a placement decision out: asks, reserves, releases.

use crate::{Load, NodeLoad, Reason, Role, Wish};
use dunix_ids::{Ino, NodeId};
use dunix_placement::{
    Placement, PlacementInput, Tie, Tied, is_short_of_memory, place, settle, stands_out, without,
};
use dunix_transport::Mesh;
use dunix_wire::{
    Topic,
    load::{LoadEntry, LoadMessage, PROBED_FILES_MAX, Probe, Probed},
};
use std::time::{Duration, Instant};

/// A peer that does not answer a probe within this time, beside a round trip, is not chosen.
const PROBE_TIME_MAX: Duration = Duration::from_millis(100);

/// Entries as young as this are as good as an answer.
const FRESH_MS: u32 = 100;
/// The same for a node that [`stands_out`].
const RECENT_MS: u32 = 1000;

/// For so long after a program's end others are expected to come and go.
const TURNOVER: Duration = Duration::from_secs(5);

/// What is known of a program that is to be placed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Program<'a> {
    pub path: &'a [u8],
    /// Its number, if that is known.
    pub file: Option<Ino>,
    /// The files that it has open, the largest first.
    pub inputs: &'a [Ino],
    /// Its nice value is above 0.
    pub is_nice: bool,
    pub role: Role,
    /// The process that executes it.
    pub host_pid: Option<u32>,
    /// Its parent, if that is here.
    pub parent_host_pid: Option<u32>,
    /// The node of the volume that it works in; `None`: the tree's.
    pub files: Option<NodeId>,
    /// What its streams lead to, and where.
    pub partners: &'a [(Tied, NodeId)],
    pub seen: Seen,
    /// The memory that would go with it, MiB.
    pub memory_mib: u32,
}

/// What a program may have seen of its processor, and chosen its code by.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Seen {
    /// It has not begun.
    #[default]
    Nothing,
    /// Its node's baseline.
    Baseline,
    All,
}

impl Seen {
    /// Of one that runs.
    #[must_use]
    pub fn by_running(is_within_baseline: bool) -> Seen {
        if is_within_baseline { Seen::Baseline } else { Seen::All }
    }
}

impl Program<'_> {
    #[must_use]
    pub fn has_begun(&self) -> bool {
        self.seen != Seen::Nothing
    }
}

/// Where a program is to run, and why.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Placed {
    pub node: NodeId,
    /// Its text is what `dunix explain` shows.
    pub why: Reason,
}

/// A place that a peer holds for a program. It is given back when this is dropped: the program counts by itself then, or does not come.
#[must_use]
pub struct Reserved {
    mesh: Mesh,
    node: NodeId,
    number: u64,
}

impl Drop for Reserved {
    fn drop(&mut self) {
        // If it does not arrive, the reservation runs out by itself.
        let _ = self.mesh.send(self.node, Topic::Load, LoadMessage::Release(self.number).encode());
    }
}

impl Load {
    /// Asks afresh before a program goes where [`Load::place_now`] has said: that peer and another one, a partner's or one that has read its files if that seems to have room.
    /// Each holds a place for it.
    /// Returns where it is to run, and the place there: here, if neither answers. One that is silent may be dead, and take the program with it.
    pub async fn confirm(
        &self,
        likely: NodeId,
        program: &Program<'_>,
    ) -> (Placed, Option<Reserved>) {
        let (placed, reserved) = self.decide_afresh(likely, program, false).await;
        (self.placed(placed.node, placed.why), reserved)
    }

    /// As [`Load::confirm`], but that only the peer counts it; `is_running`: it is a part of this node's load.
    pub(crate) async fn decide_afresh(
        &self,
        likely: NodeId,
        program: &Program<'_>,
        is_running: bool,
    ) -> (Placed, Option<Reserved>) {
        let (peers, ties) = (self.peers(program), self.ties(program));
        let largest = program.inputs.first().copied();
        let mut input = self.input(Wish::Best, program, &peers, &ties);
        if is_running {
            input.own_load = without(input.own_load, input.weights, 0);
        }
        let asked = match place(&input) {
            Placement::Ask([first, second]) => {
                let reader = largest.and_then(|file| self.shared.lock().habits.reader_of(file));
                let sent = ties.iter().filter(|tie| tie.what == Tied::Sent).map(|tie| tie.node);
                let partners = program.partners.iter().map(|(_, node)| *node);
                let tied = partners
                    .chain(reader)
                    .chain(sent)
                    .filter(|node| peers.contains(node) && self.seems_free(*node));
                let other = tied.chain([first]).find(|node| *node != likely);
                [likely, other.unwrap_or(second)]
            }
            Placement::On { node, why } => return (Placed { node, why }, None),
        };
        let (placed, reserved) = self.ask(&input, asked, program).await;
        if placed.node != input.own {
            let habits = &mut self.shared.lock().habits;
            habits.note_sent(program.path, placed.node);
            if let Some(file) = largest {
                habits.note_input(file, placed.node);
            }
        }
        (placed, reserved)
    }

    /// Decides at once where a program is to run, from what is known of others. Nothing is reserved at the other
    /// node, only remembered here; some peers are asked for next time.
    pub fn place_now(&self, wish: Wish, program: &Program<'_>) -> Placed {
        let mut state = self.shared.lock();
        if wish == Wish::Best && !state.is_draining && state.habits.succeeds(program.path) {
            return Placed { node: self.shared.mesh.node(), why: Reason::Brief };
        }
        drop(state);
        let placed = self.decide_now(wish, program, false);
        self.placed(placed.node, placed.why)
    }

    /// Learns that a program has ended here after so much CPU time, its children's included. Its parent's node hears
    /// that there is room, in time for the next one.
    pub fn program_ran(
        &self,
        host_pid: u32,
        program: &[u8],
        used: Duration,
        parent: Option<NodeId>,
    ) {
        let mut state = self.shared.lock();
        state.sampler.forget(host_pid);
        if state.habits.note_run(program, used) {
            return;
        }
        state.ended = Some(Instant::now());
        drop(state);
        if let Some(parent) = parent.filter(|node| *node != self.shared.mesh.node()) {
            self.shared.tell_own(parent);
        }
    }

    /// As [`Load::place_now`], but that it is counted nowhere; `is_running`: it is a part of this node's load.
    pub(crate) fn decide_now(&self, wish: Wish, program: &Program<'_>, is_running: bool) -> Placed {
        let (peers, ties) = (self.peers(program), self.ties(program));
        let mut input = self.input(wish, program, &peers, &ties);
        if is_running {
            input.own_load = without(input.own_load, input.weights, 0);
        }
        match place(&input) {
            Placement::On { node, why } => Placed { node, why },
            Placement::Ask(asked) => {
                let known = self.peers_load();
                // Where jobs have ended, their nodes have said so.
                let age_max = if program.role == Role::Job { u32::MAX } else { FRESH_MS };
                let useful =
                    |entry: &&LoadEntry| entry.age_ms <= age_max || asked.contains(&entry.node);
                let loads: Vec<_> = known
                    .iter()
                    .filter(useful)
                    .filter(|entry| peers.binary_search(&entry.node).is_ok())
                    .map(|entry| (entry.node, Some(self.peer_load(*entry))))
                    .collect();
                let (node, why) = settle(&input, &loads);
                // Two peers are probed for who leaves, so that in a fan-out all are heard often. No other follows a step soon.
                if node == input.own && program.role != Role::Step {
                    self.shared.ask_some(&peers);
                } else if program.has_begun() {
                    let fresh = known.iter().filter(|entry| entry.age_ms <= FRESH_MS);
                    let mut is_fresh = is_among(fresh.map(|entry| entry.node));
                    let is_unheard = |peer: &NodeId| *peer != node && !is_fresh(peer);
                    let unheard: Vec<_> = peers.iter().copied().filter(is_unheard).collect();
                    self.shared.ask_some(&unheard);
                }
                Placed { node, why }
            }
        }
    }

    /// How many threads of a process of this host wanted a CPU when it was looked at last.
    #[must_use]
    pub fn running_threads(&self, host_pid: u32) -> u32 {
        self.shared.lock().sampler.runnable(|running| running == host_pid).0
    }

    /// Looks for a peer that is better off, even with so many of the programs that run here, which hold so much memory,
    /// than this node would be without them, and reserves a place there unless this one [`stands_out`]. `None`: neither the one that
    /// seemed best was, nor another.
    pub async fn relieve(
        &self,
        programs: u32,
        memory_mib: u32,
        seen: Seen,
    ) -> Option<(Placed, Option<Reserved>)> {
        let peers = self.peers(&Program { seen, ..computing(memory_mib) });
        let input = self.input_of_relief(&peers, programs, memory_mib);
        let Placement::Ask(mut asked) = place(&input) else { return None };
        let known = self.known_loads(&peers);
        let (node, why) = settle(&input, &known);
        let is_recent = |entry: &LoadEntry| entry.node == node && entry.age_ms <= RECENT_MS;
        // Who is refused is let alone for seconds, which a node without memory does not have.
        if programs == 1
            && !is_short_of_memory(&self.own_load(), input.weights)
            && stands_out(&input.own_load, known.iter().filter_map(|(_, load)| *load))
            && self.peers_load().iter().any(is_recent)
        {
            return Some((Placed { node, why }, None));
        }
        if node != input.own && !asked.contains(&node) {
            asked[0] = node;
        }
        let (placed, reserved) = self.ask(&input, asked, &Program::default()).await;
        reserved.is_some().then_some((placed, reserved))
    }

    /// Whether [`Load::relieve`] would find a peer, by what is known without asking.
    #[must_use]
    pub fn knows_relief(&self) -> bool {
        let peers = self.peers(&computing(0));
        let input = self.input_of_relief(&peers, 1, 0);
        matches!(place(&input), Placement::Ask(_))
            && settle(&input, &self.known_loads(&peers)).0 != input.own
    }

    fn input_of_relief<'a>(
        &self,
        peers: &'a [NodeId],
        programs: u32,
        memory_mib: u32,
    ) -> PlacementInput<'a> {
        let mut input = self.input(Wish::Best, &computing(memory_mib), peers, &[]);
        input.weights.program_centi = input.weights.program_centi.saturating_mul(programs);
        // They were chosen for being worth their moves.
        input.weights.gib_centi = 0;
        if self.shared.lock().ended.is_some_and(|ended| ended.elapsed() < TURNOVER) {
            input.weights = input.weights.reluctant();
        }
        input.own_load = without(self.running_load(), input.weights, memory_mib);
        input
    }

    /// The last that was heard of these peers, in the form of answers.
    fn known_loads(&self, peers: &[NodeId]) -> Vec<(NodeId, Option<NodeLoad>)> {
        let known = self.peers_load().into_iter();
        let known = known.filter(|entry| peers.binary_search(&entry.node).is_ok());
        known.map(|entry| (entry.node, Some(self.peer_load(entry)))).collect()
    }

    /// How busy this node is now.
    #[must_use]
    pub fn own_load(&self) -> NodeLoad {
        node_load(&self.own())
    }

    /// The same without those who are only expected. Any peer that asks has a place held for a moment:
    /// a node that made room for these would have the next one make room, without an end.
    fn running_load(&self) -> NodeLoad {
        let entry = self.own();
        let state = self.shared.lock();
        let (running, _) = state.sampler.runnable(|host_pid| !state.departures.has(host_pid));
        node_load(&LoadEntry { runnable_centi: running.saturating_mul(100), ..entry })
    }

    fn peer_load(&self, entry: LoadEntry) -> NodeLoad {
        node_load(&self.shared.lock().departures.added_to(entry, Instant::now()))
    }

    /// The peers that would take a program. Every exec asks, and there may be thousands: none is looked up.
    fn peers(&self, program: &Program<'_>) -> Vec<NodeId> {
        let mut peers = self.shared.mesh.peer_nodes();
        let state = self.shared.lock();
        let fit = state.fits.iter().filter(|(_, fits)| **fits >= program.seen);
        peers.retain(is_among(fit.map(|(node, _)| *node)));
        let mut is_draining = is_among(state.window.draining());
        peers.retain(|node| !is_draining(node));
        peers
    }

    /// Whether a peer had a CPU free when it was last heard of.
    fn seems_free(&self, node: NodeId) -> bool {
        let state = self.shared.lock();
        state.window.get(node).is_some_and(|entry| entry.runnable_centi < entry.cpus_centi)
    }

    fn ties(&self, program: &Program<'_>) -> Vec<Tie> {
        let mesh = &self.shared.mesh;
        let files = (Tied::Files, program.files.unwrap_or_else(|| mesh.founder()));
        let streams = program.partners.iter().copied();
        let state = self.shared.lock();
        let coordinate = |node| match node == mesh.node() {
            true => Some(state.coordinate),
            false => state.window.get(node).map(|entry| entry.coordinate),
        };
        let tie = |(what, node)| Tie { what, node, coordinate: coordinate(node) };
        let caches = state.habits.sent_to(program.path).iter().map(|node| (Tied::Sent, *node));
        streams.chain([files]).chain(caches).map(tie).collect()
    }

    fn input<'a>(
        &self,
        wish: Wish,
        program: &Program<'_>,
        peers: &'a [NodeId],
        ties: &'a [Tie],
    ) -> PlacementInput<'a> {
        let own = self.shared.mesh.node();
        let mut state = self.shared.lock();
        // Its own turn would come, too; and its CPUs are about to go.
        let may_stay = matches!(wish, Wish::Spread | Wish::Bound);
        let wish = if may_stay && state.is_draining { Wish::Best } else { wish };
        // Measuring takes longer than deciding: not where there is no choice.
        let is_choice = wish == Wish::Best && !peers.is_empty();
        let weights = match program.role {
            Role::Step => self.shared.weights.reluctant(),
            Role::Other | Role::Job => self.shared.weights,
        };
        let mut own_load = match is_choice {
            true => node_load(&state.entry_for(Some(program), &self.shared.mesh, Instant::now())),
            false => NodeLoad::default(),
        };
        let cursor = if wish == Wish::Spread { state.turns.take(program.path) } else { 0 };
        let random = state.random.next();
        let Program { is_nice, memory_mib, .. } = *program;
        // Here it has that already.
        own_load.memory_free_mib = own_load.memory_free_mib.saturating_add(memory_mib);
        PlacementInput {
            own,
            own_load,
            peers,
            wish,
            memory_mib,
            is_nice,
            ties,
            random,
            cursor,
            weights,
        }
    }

    /// A program counts at once, not only when it is first seen to run.
    pub(crate) fn placed(&self, node: NodeId, why: Reason) -> Placed {
        self.shared.lock().charge(&self.shared.mesh, node);
        Placed { node, why }
    }

    async fn probe(&self, node: NodeId, probe: &Probe) -> Option<(Probed, Reserved)> {
        let mesh = &self.shared.mesh;
        let patience = PROBE_TIME_MAX + mesh.distance(node).unwrap_or_default();
        let answer = mesh.call(node, Topic::Load, probe.encode(), patience).await.ok()?;
        let Some(probed) = Probed::try_decode(&answer) else {
            tracing::warn!(%node, "a malformed answer to a probe");
            return None;
        };
        self.shared.lock().window.learn(LoadEntry { node, ..probed.load }, Instant::now());
        Some((probed, Reserved { mesh: mesh.clone(), node, number: probed.reservation }))
    }

    /// Asks two peers, perhaps one and the same, and gives back the place at whom was not chosen.
    async fn ask(
        &self,
        input: &PlacementInput<'_>,
        [a, b]: [NodeId; 2],
        program: &Program<'_>,
    ) -> (Placed, Option<Reserved>) {
        let files = program.file.iter().chain(program.inputs).copied();
        let probe = Probe { files: files.take(PROBED_FILES_MAX).collect() };
        let (of_a, of_b) = match a == b {
            true => (self.probe(a, &probe).await, None),
            false => tokio::join!(self.probe(a, &probe), self.probe(b, &probe)),
        };
        let answers: Vec<_> = [of_a, of_b].into_iter().flatten().collect();
        let load = |(it, place): &(Probed, Reserved)| (place.node, Some(self.peer_load(it.load)));
        let cache = |(it, place): &(Probed, Reserved)| Tie {
            what: Tied::Cached(it.cached_kib),
            node: place.node,
            coordinate: None,
        };
        // No guess stands against an answer.
        let ties = input.ties.iter().filter(|tie| tie.what != Tied::Sent || program.file.is_none());
        let ties: Vec<_> = ties.copied().chain(answers.iter().map(cache)).collect();
        let input = PlacementInput { ties: &ties, ..*input };
        let (node, why) = settle(&input, &answers.iter().map(load).collect::<Vec<_>>());
        let mut places = answers.into_iter().map(|(_, place)| place);
        (Placed { node, why }, places.find(|place| place.node == node))
    }
}

/// Says of nodes, which must be asked for in order, whether they are among these, which are in order.
fn is_among(nodes: impl Iterator<Item = NodeId>) -> impl FnMut(&NodeId) -> bool {
    let mut nodes = nodes.peekable();
    move |asked| {
        while nodes.next_if(|node| node < asked).is_some() {}
        nodes.peek() == Some(asked)
    }
}

/// What balancing moves waits for no file or stream; and the CPUs of all nodes are to be used, also by who gives way.
fn computing(memory_mib: u32) -> Program<'static> {
    Program { is_nice: true, seen: Seen::Baseline, memory_mib, ..Program::default() }
}

fn node_load(entry: &LoadEntry) -> NodeLoad {
    NodeLoad {
        runnable_centi: entry.runnable_centi,
        yielding_centi: entry.yielding_centi,
        cpus_centi: entry.cpus_centi,
        memory_mib: entry.memory_mib,
        memory_free_mib: entry.memory_free_mib,
        memory_pressure: entry.memory_pressure,
        coordinate: entry.coordinate,
    }
}
