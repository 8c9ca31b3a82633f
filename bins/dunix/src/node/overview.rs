//! What the command line is told of the whole fabric, gathered on demand from the nodes.
//!
//! Owns: asking the peers, answering them, and event subscriptions. Refuses: knowing anything of a
//! node by itself; [`Local`] does. Nothing is broadcast: a node sends only to those who asked.

use super::{
    local::{Events, unix_ms},
    log,
};
use bytes::Bytes;
use dunix_admin_api::{
    AbsentNode, Answering, Event, EventKind, Explanation, LogPart, NodeInfo, NodeState, PeerCall,
    PeerReply, ProcessInfo, SubscribeEvents, Traffic,
};
use dunix_ids::{NodeId, Pid};
use dunix_processes::Processes;
use dunix_transport::{
    Handler, Mesh, MeshError, MeshStream, Peer, PeerEvent, Responder, StreamSender,
};
use dunix_wire::Malformed;
use dunix_wire::Topic;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};
use tokio::{
    sync::{Semaphore, mpsc, watch},
    task::JoinSet,
    time::timeout,
};

/// How long a peer may take to answer; one that does not is left out.
const CALL_DEADLINE: Duration = Duration::from_secs(2);
/// How much of that it waits for the homes of terminals; those of a silent one have no name.
const TERMINALS_DEADLINE: Duration = Duration::from_secs(1);
/// So many nodes are asked at a time: more answers would wait for each other, and count as long round trips.
const ASKED_AT_ONCE: usize = 64;
/// So many lists, and so many explanations, are made at a time. Others wait for so long, and then get no answer: their askers may have gone.
const MADE_AT_ONCE: usize = 4;
const TURN_WITHIN: Duration = Duration::from_secs(10);
/// Greatest bytes of one encoded event.
const EVENT_BYTES_MAX: usize = 64 << 10;
/// Events that wait for a slow client before some are dropped (and counted).
const EVENTS_QUEUED_MAX: usize = 1024;
/// How often a process is followed that has just left where it was said to be.
const FOLLOWED_MAX: usize = 8;
/// Most pages of a node's list: more processes than a node can hold.
const PAGES_MAX: usize = 1024;

/// What a node knows of itself.
pub(super) trait Local: Send + Sync + 'static {
    /// This node's name.
    fn name(&self) -> &str;
    /// Says what this node is and how busy.
    fn node(&self) -> NodeInfo;
    /// Lists the processes on this node, by PID: a frame's worth of those above `after`.
    fn processes(&self, after: u32) -> Vec<ProcessInfo>;
    /// Tells all of a process on this node.
    fn explain(&self, pid: Pid) -> Option<Explanation>;
    /// This node's counts, in Prometheus' text form.
    fn metrics(&self) -> String;
    /// Takes no new programs from now on, or takes them again.
    fn drain(&self, is_draining: bool);
    /// Subscribes to what happens on this node from now on.
    fn events(&self) -> Events;
}

/// Answers for the fabric. Cheap to clone.
#[derive(Clone)]
pub(super) struct Overview {
    mesh: Mesh,
    me: NodeId,
    local: Arc<dyn Local>,
    /// Knows which processes there are, and where.
    table: Processes,
    /// The names of the peers that answer. One that has just come up does not yet.
    peers: watch::Sender<Names>,
    /// Whether the others know that this node answers.
    is_introduced: watch::Sender<bool>,
    /// The latest life of each member that has been a peer, as it is listed once it has gone; 0 for a time until then.
    lives: Arc<Mutex<BTreeMap<u32, AbsentNode>>>,
    lists: Arc<Semaphore>,
    explanations: Arc<Semaphore>,
}

type Names = BTreeMap<NodeId, String>;

impl Overview {
    /// Starts to answer peers, in a fabric that begins with so many `nodes`.
    pub(super) fn start(
        mesh: Mesh,
        nodes: u32,
        local: Arc<dyn Local>,
        table: Processes,
    ) -> Overview {
        let (me, (peers, is_introduced, lives)) = (mesh.node(), Default::default());
        let [lists, explanations] = [(); 2].map(|()| Arc::new(Semaphore::new(MADE_AT_ONCE)));
        let overview = Overview {
            mesh: mesh.clone(),
            me,
            local,
            table,
            peers,
            is_introduced,
            lives,
            lists,
            explanations,
        };
        mesh.register(Topic::Administration, Arc::new(overview.clone()));
        tokio::spawn(overview.clone().introduce(nodes));
        overview
    }

    /// Asks everyone once, when so many `nodes` answer: who replies has heard all that this node has said of itself.
    async fn introduce(self, nodes: u32) {
        let others = usize::try_from(nodes.saturating_sub(1)).unwrap_or(usize::MAX);
        let _ = self.peers.subscribe().wait_for(|peers| peers.len() >= others).await;
        self.nodes().await;
        self.is_introduced.send_replace(true);
    }

    /// Waits until the others know that this node answers. That costs them nothing, however often it is given up.
    pub(super) async fn introduced(&self) {
        let _ = self.is_introduced.subscribe().wait_for(|is| *is).await;
    }

    fn everyone(&self) -> Vec<NodeId> {
        let mut nodes = self.mesh.peer_nodes();
        nodes.push(self.me);
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    }

    /// Finds something out of every node, of many at once; in the order of their numbers.
    async fn of_everyone<T, F>(&self, find_out: impl Fn(Overview, NodeId) -> F) -> Vec<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let (mut asking, mut found) = (JoinSet::new(), BTreeMap::new());
        for node in self.everyone() {
            if asking.len() == ASKED_AT_ONCE {
                found.extend(asking.join_next().await.and_then(Result::ok));
            }
            let finding = find_out(self.clone(), node);
            asking.spawn(async move { (node, finding.await) });
        }
        found.extend(asking.join_all().await);
        found.into_values().collect()
    }

    /// Lists the nodes that answer, those that are [suspect](NodeState::Suspect), and the founder though it rests.
    pub(super) async fn nodes(&self) -> Vec<NodeInfo> {
        let ask = async |overview: Overview, node| {
            let asked = Instant::now();
            (node, overview.ask(node, &PeerCall::Node).await, asked.elapsed())
        };
        let answers = self.of_everyone(ask).await;
        let peers: BTreeMap<NodeId, _> =
            self.mesh.peers().into_iter().map(|peer| (peer.node, peer)).collect();
        let mut nodes = Vec::new();
        for (node, answer, took) in answers {
            let peer = peers.get(&node);
            let mut info = match (answer, peer) {
                (Ok(PeerReply::Node(info)), _) => {
                    NodeInfo { rtt_us: peer.and(took.as_micros().try_into().ok()), ..*info }
                }
                (Err(MeshError::TimedOut(_)), Some(peer)) => {
                    self.silent(node, peer.name.clone(), NodeState::Suspect)
                }
                _ => continue,
            };
            info.answering = node == self.me;
            if let Some(peer) = peer {
                info.address = address_of(peer);
                info.plain_text = peer.is_plain;
            }
            nodes.push(info);
        }
        if self.mesh.founder_rests() {
            let founder = self.mesh.founder();
            nodes.push(self.silent(founder, format!("n{}", founder.member()), NodeState::Down));
        }
        nodes
    }

    /// The same without the suspect ones.
    pub(super) async fn known_nodes(&self) -> Vec<NodeInfo> {
        let mut nodes = self.nodes().await;
        nodes.retain(|node| node.state != NodeState::Suspect);
        nodes
    }

    /// Lists the nodes that have gone since this one has started.
    pub(super) fn absent_nodes(&self) -> Vec<AbsentNode> {
        self.lives().values().filter(|life| life.since_unix_ms != 0).cloned().collect()
    }

    fn lives(&self) -> MutexGuard<'_, BTreeMap<u32, AbsentNode>> {
        self.lives.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A node that says nothing of itself.
    fn silent(&self, id: NodeId, name: String, state: NodeState) -> NodeInfo {
        NodeInfo {
            id,
            name,
            machine: String::new(),
            state,
            answering: false,
            tree_authority: id == self.mesh.founder(),
            address: String::new(),
            plain_text: false,
            cpus_milli: 0,
            kernel: String::new(),
            greatest_baseline: String::new(),
            baseline: None,
            load_milli: None,
            processes: 0,
            kept_objects: 0,
            memory_bytes_total: 0,
            memory_bytes_free: 0,
            memory_pressure_milli: 0,
            rtt_us: None,
            coordinate_us: [0; 3],
            traffic: Traffic::default(),
        }
    }

    /// Finds a node by its name or its member's number, without asking it; of two lives the later one.
    pub(super) fn find(&self, name: &str) -> Option<NodeId> {
        let peers = self.mesh.peers();
        let others = peers.iter().map(|peer| (peer.node, peer.name.as_str()));
        let all: Vec<(NodeId, &str)> = others.chain([(self.me, self.local.name())]).collect();
        let latest = |is_meant: &dyn Fn(&(NodeId, &str)) -> bool| {
            all.iter().filter(|node| is_meant(node)).map(|(node, _)| *node).max()
        };
        let number = name.parse::<u32>();
        latest(&|(_, other)| *other == name)
            .or_else(|| latest(&|(node, _)| number == Ok(node.member())))
    }

    /// Lists the processes of all nodes that answer. One that moves meanwhile is listed once, and looked for if none had it.
    pub(super) async fn processes(&self) -> Vec<ProcessInfo> {
        // The table tells of the processes of a silent node only when that counts as dead.
        let expected = tokio::time::timeout(CALL_DEADLINE, self.table.all()).await;
        let ask = async |overview: Overview, node| overview.processes_of(node).await;
        let mut all: Vec<ProcessInfo> = self.of_everyone(ask).await.into_iter().flatten().collect();
        let mut listed = BTreeSet::new();
        all.retain(|process| listed.insert(process.pid));
        for pid in expected.unwrap_or_default().difference(&listed) {
            let found = self.explain(*pid, CALL_DEADLINE).await;
            all.extend(found.ok().flatten().map(|found| found.process));
        }
        all
    }

    /// Those of one node, as far as it answers.
    async fn processes_of(&self, node: NodeId) -> Vec<ProcessInfo> {
        let mut all: Vec<ProcessInfo> = Vec::new();
        for _ in 0..PAGES_MAX {
            let after = all.last().map_or(0, |last| last.pid.get());
            match self.ask(node, &PeerCall::Processes { after }).await {
                Ok(PeerReply::Processes(page)) if !page.is_empty() => all.extend(page),
                _ => break,
            }
        }
        all
    }

    /// Tells all of a process, wherever it runs; `None` if there is none.
    ///
    /// # Errors
    /// Its node has not answered `within` this time. That needs the longer, the more memory and descriptors the process has.
    pub(super) async fn explain(
        &self,
        pid: Pid,
        within: Duration,
    ) -> Result<Option<Explanation>, MeshError> {
        for _ in 0..FOLLOWED_MAX {
            let Some(node) = self.table.node_of(pid).await else { break };
            let reply = self.ask_within(node, &PeerCall::Explain(pid), within).await?;
            if let PeerReply::Explained(Some(found)) = reply {
                return Ok(Some(*found));
            }
        }
        Ok(None)
    }

    /// Tells a node's counts; `None` if it does not answer.
    pub(super) async fn metrics(&self, node: NodeId) -> Option<String> {
        match self.ask(node, &PeerCall::Metrics).await {
            Ok(PeerReply::Metrics(text)) => Some(text),
            _ => None,
        }
    }

    /// Tells what a node still has of its log from an offset on; `None` if it does not answer.
    pub(super) async fn log(&self, node: NodeId, offset: u64) -> Option<LogPart> {
        match self.ask(node, &PeerCall::Log { offset }).await {
            Ok(PeerReply::Log(part)) => Some(part),
            _ => None,
        }
    }

    /// Has a node take no new programs, or take them again; `false` if it does not answer.
    pub(super) async fn drain(&self, node: NodeId, is_draining: bool) -> bool {
        let call = PeerCall::Drain { is_draining };
        matches!(self.ask(node, &call).await, Ok(PeerReply::Done))
    }

    async fn ask(&self, to: NodeId, call: &PeerCall) -> Result<PeerReply, MeshError> {
        self.ask_within(to, call, CALL_DEADLINE).await
    }

    async fn ask_within(
        &self,
        to: NodeId,
        call: &PeerCall,
        within: Duration,
    ) -> Result<PeerReply, MeshError> {
        let body = dunix_wire::encode(call);
        let answer = self.mesh.call(to, Topic::Administration, body, within).await?;
        dunix_wire::decode(&answer).map_err(|_| MeshError::Unanswered(to))
    }

    /// Subscribes to the events of all nodes.
    pub(super) async fn events(&self) -> mpsc::Receiver<Event> {
        let (sender, receiver) = mpsc::channel(EVENTS_QUEUED_MAX);
        tokio::spawn(forward(self.local.events(), sender.clone()));
        let mut peers = self.peers.subscribe();
        let known = peers.borrow_and_update().clone();
        for node in known.keys() {
            self.subscribe(*node, &sender).await;
        }
        tokio::spawn(self.clone().follow_peers(peers, known, sender));
        receiver
    }

    fn greet(&self, peer: NodeId) {
        let greeting = dunix_wire::encode(&Answering(self.local.name().to_owned()));
        // A peer that cannot be reached is about to be forgotten.
        let _ = self.mesh.send(peer, Topic::Administration, greeting);
    }

    async fn subscribe(&self, node: NodeId, sender: &mpsc::Sender<Event>) {
        let header = dunix_wire::encode(&SubscribeEvents);
        if let Ok(stream) = self.mesh.open_stream(node, Topic::Administration, header).await {
            tokio::spawn(receive(stream, sender.clone()));
        }
    }

    /// Tells a subscriber of peers that come and go, and has those that come tell him the rest.
    async fn follow_peers(
        self,
        mut peers: watch::Receiver<Names>,
        mut known: Names,
        sender: mpsc::Sender<Event>,
    ) -> Option<()> {
        let tell = |node, kind| sender.send(Event { at_unix_ms: unix_ms(), node, kind });
        loop {
            tokio::select! {
                changed = peers.changed() => changed.ok()?,
                () = sender.closed() => return None,
            }
            let mut come = peers.borrow_and_update().clone();
            for (node, name) in std::mem::replace(&mut known, come.clone()) {
                if come.remove(&node).is_none() {
                    tell(node, EventKind::NodeDown { name }).await.ok()?;
                }
            }
            for (node, name) in come {
                self.subscribe(node, &sender).await;
                tell(node, EventKind::NodeUp { name }).await.ok()?;
            }
        }
    }

    fn answer(&self, call: &PeerCall) -> PeerReply {
        match call {
            PeerCall::Node => PeerReply::Node(Box::new(self.local.node())),
            PeerCall::Processes { after } => PeerReply::Processes(self.local.processes(*after)),
            PeerCall::Metrics => PeerReply::Metrics(self.local.metrics()),
            PeerCall::Log { offset } => PeerReply::Log(log::since(*offset)),
            PeerCall::Drain { is_draining } => {
                self.local.drain(*is_draining);
                PeerReply::Done
            }
            PeerCall::Explain(pid) => PeerReply::Explained(self.local.explain(*pid).map(Box::new)),
        }
    }
}

impl Handler for Overview {
    fn handle_message(&self, from: NodeId, body: Bytes) -> Result<(), Malformed> {
        let Answering(name) = dunix_wire::decode(&body)?;
        if self.peers.send_if_modified(|peers| peers.insert(from, name).is_none()) {
            self.greet(from);
        }
        Ok(())
    }

    fn handle_call(&self, _from: NodeId, body: Bytes, reply: Responder) -> Result<(), Malformed> {
        let call = dunix_wire::decode::<PeerCall>(&body)?;
        let (overview, table) = (self.clone(), self.table.clone());
        let turns = match call {
            PeerCall::Processes { .. } => Some(self.lists.clone()),
            PeerCall::Explain(_) => Some(self.explanations.clone()),
            _ => None,
        };
        tokio::spawn(async move {
            let turn = match turns {
                Some(turns) => match timeout(TURN_WITHIN, turns.acquire_owned()).await {
                    Ok(turn) => turn.ok(),
                    Err(_) => return,
                },
                None => None,
            };
            // Lists read /proc, which takes its time.
            let answering = tokio::task::spawn_blocking(move || overview.answer(&call));
            let Ok(mut answer) = answering.await else { return };
            drop(turn);
            name_terminals(&table, &mut answer).await;
            reply.send(dunix_wire::encode(&answer));
        });
        Ok(())
    }

    fn handle_stream(
        &self,
        _from: NodeId,
        header: Bytes,
        stream: MeshStream,
    ) -> Result<(), Malformed> {
        dunix_wire::decode::<SubscribeEvents>(&header)?;
        let events = self.local.events();
        let (sender, _) = stream.split();
        tokio::spawn(send(events, sender));
        Ok(())
    }

    fn handle_peer(&self, event: &PeerEvent) {
        match event {
            PeerEvent::Up(peer) => {
                let (id, name, address) = (peer.node, peer.name.clone(), address_of(peer));
                self.lives()
                    .insert(id.member(), AbsentNode { id, name, address, since_unix_ms: 0 });
                self.greet(id);
            }
            PeerEvent::Down(node) => {
                if let Some(life) = self.lives().get_mut(&node.member()).filter(|it| it.id == *node)
                {
                    life.since_unix_ms = unix_ms();
                }
                self.peers.send_modify(|peers| drop(peers.remove(node)));
            }
        }
    }
}

fn address_of(peer: &Peer) -> String {
    IpAddr::from(peer.address).to_canonical().to_string()
}

/// Adds the names of terminals to an answer about processes: only their homes know them.
async fn name_terminals(table: &Processes, answer: &mut PeerReply) {
    let processes = match answer {
        PeerReply::Processes(page) => page.as_mut_slice(),
        PeerReply::Explained(Some(found)) => std::slice::from_mut(&mut found.process),
        _ => return,
    };
    let pids = processes.iter().map(|process| process.pid).collect();
    let numbers = table.terminal_numbers(pids, TERMINALS_DEADLINE).await;
    for process in processes {
        process.terminal = numbers.get(&process.pid).map(|number| format!("pts/{number}"));
    }
}

/// Hands local events on.
async fn forward(mut events: Events, sender: mpsc::Sender<Event>) {
    while let Some(event) = tokio::select! {
        event = events.next() => event,
        () = sender.closed() => None,
    } {
        if sender.send(event).await.is_err() {
            return;
        }
    }
}

/// At the asked node: sends events until the subscriber leaves.
async fn send(mut events: Events, mut stream: StreamSender) {
    while let Some(event) = tokio::select! {
        event = events.next() => event,
        _ = stream.closed() => None,
    } {
        let body = dunix_wire::encode(&event);
        let Ok(length) = u32::try_from(body.len()) else { continue };
        if body.len() > EVENT_BYTES_MAX {
            continue;
        }
        let mut framed = length.to_le_bytes().to_vec();
        framed.extend_from_slice(&body);
        if stream.send(framed.into()).await.is_err() {
            return;
        }
    }
}

/// At the subscriber: reads a node's events until either side leaves.
async fn receive(mut stream: MeshStream, sender: mpsc::Sender<Event>) {
    let mut buffer = Vec::new();
    loop {
        let chunk = tokio::select! {
            chunk = stream.recv() => chunk,
            () = sender.closed() => return,
        };
        let Some(chunk) = chunk else { return };
        buffer.extend_from_slice(&chunk);
        stream.consumed(chunk.len());
        while let Some(event) = match take_event(&mut buffer) {
            Ok(event) => event,
            Err(Malformed) => return tracing::warn!("a malformed event"),
        } {
            if sender.send(event).await.is_err() {
                return;
            }
        }
    }
}

/// Takes one event off the front of `buffer`, if it is whole.
fn take_event(buffer: &mut Vec<u8>) -> Result<Option<Event>, Malformed> {
    let Some((length, rest)) = buffer.split_first_chunk::<4>() else { return Ok(None) };
    let length = usize::try_from(u32::from_le_bytes(*length)).unwrap_or(usize::MAX);
    if length > EVENT_BYTES_MAX {
        return Err(Malformed);
    }
    let Some(body) = rest.get(..length) else { return Ok(None) };
    let event = dunix_wire::decode(body)?;
    buffer.drain(..4 + length);
    Ok(Some(event))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(at: u64) -> Event {
        Event { at_unix_ms: at, node: NodeId(1), kind: EventKind::Lost { events: at } }
    }

    fn framed(event: &Event) -> Vec<u8> {
        let body = dunix_wire::encode(event);
        let mut bytes = u32::try_from(body.len()).unwrap().to_le_bytes().to_vec();
        bytes.extend(body);
        bytes
    }

    #[test]
    fn events_are_taken_whole_from_any_chunks() {
        let bytes: Vec<u8> = [1, 2, 3].iter().flat_map(|at| framed(&event(*at))).collect();
        let (mut buffer, mut taken) = (Vec::new(), Vec::new());
        for byte in bytes {
            buffer.push(byte);
            taken.extend(take_event(&mut buffer).unwrap());
        }
        assert_eq!(taken, [event(1), event(2), event(3)]);
        assert!(buffer.is_empty());
    }

    #[test]
    fn a_senseless_length_is_refused() {
        assert!(take_event(&mut vec![255; 8]).is_err());
    }
}
