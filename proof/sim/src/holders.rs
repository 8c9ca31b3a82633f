//! Processes that have locks, pipes with relays and connections (`--holds`): what they do, at random, and what a move takes along.

use crate::{
    lock_truth::Parts,
    relay_homes::CLAIMED_WITHIN,
    relays::{Bequest, PIPE_BYTES},
    socket_sides::Buffers,
    sockets::Connection,
    world::{Event, World},
};
use dunix_ids::{NodeId, Pid};
use dunix_migration::Input;
use dunix_wire::processes::{MoveId, Refusal};

/// Things that are done in each step.
const DEEDS: usize = 6;
/// Most pipes with relays that are read at a time, and most connections.
const STREAMS_MAX: usize = 6;

/// What the image of a process says that it holds.
#[derive(Clone, Default)]
pub(crate) struct Holdings {
    pub(crate) locks: Parts,
    relay: Option<Bequest>,
    pub(crate) socket: Option<(Connection, Buffers)>,
}

impl World {
    /// Whether a process has any of that. Then it does not exec elsewhere, here.
    pub(crate) fn holds(&self, pid: Pid) -> bool {
        let node = self.truths.processes[&pid].node;
        self.lock_truths.owners.contains_key(&pid)
            || self.nodes.get(&node).is_some_and(|here| here.locks.is_asking(pid))
            || self.relay_of(node, pid).is_some()
            || self.holder_of(node, pid).is_some()
    }

    /// Several things are done with locks and streams, and to those who have them.
    pub(crate) fn use_holdings(&mut self) {
        self.check_owners();
        for _ in 0..DEEDS {
            let runs = |pid: &Pid| self.truths.processes[pid].can_run() && self.may_run(*pid);
            let running: Vec<Pid> = self.truths.alive().into_iter().filter(runs).collect();
            let holders: Vec<Pid> = running.iter().copied().filter(|it| self.holds(*it)).collect();
            let nodes = self.active_nodes();
            let (Some(any), Some(node)) = (self.rng.pick(&running), self.rng.pick(&nodes)) else {
                return;
            };
            let holder = self.rng.pick(&holders).unwrap_or(any);
            match self.rng.below(100) {
                0..10 => self.try_lock(any),
                10..12 => self.try_lock(holder),
                12..15 => self.unlock(holder),
                15..42 => self.use_output(holder, any, node),
                42..77 => self.use_connection(holder, any, node),
                77..96 => self.start_move(holder, node),
                _ => self.ask_anew(),
            }
        }
    }

    /// How many bytes a reader wants.
    fn appetite(&mut self) -> usize {
        1 + usize::try_from(self.rng.below(PIPE_BYTES as u64)).unwrap_or(0)
    }

    fn use_output(&mut self, holder: Pid, any: Pid, node: NodeId) {
        let (outputs, most) = (self.outputs(), self.appetite());
        match (self.rng.below(100), self.rng.pick(&outputs)) {
            (0..66, _) => self.write_output(holder, false),
            (66, _) => self.write_output(holder, true),
            (67..89, Some((home, pipe))) => drop(self.read_output(home, pipe, most)),
            (89, Some((home, pipe))) => self.desert_output(home, pipe),
            _ if outputs.len() < STREAMS_MAX => self.open_output(any, node),
            _ => {}
        }
    }

    fn use_connection(&mut self, holder: Pid, any: Pid, node: NodeId) {
        let (connections, most) = (self.connections(), self.appetite());
        match (self.rng.below(100), self.rng.pick(&connections)) {
            (0..35, _) => self.send(holder),
            (35..60, _) => drop(self.receive(holder, most)),
            (60, _) => self.close_socket(self.truths.processes[&holder].node, holder),
            (61..80, Some(connection)) => self.peer_sends(connection),
            (80..92, Some(connection)) => drop(self.peer_receives(connection, most)),
            _ if connections.len() < STREAMS_MAX => self.connect(any, node),
            _ => {}
        }
    }

    /// Who has asked for a move loses patience, and asks again.
    fn ask_anew(&mut self) {
        let lives = |id: &MoveId| self.nodes.contains_key(&id.source);
        let moving = self.truths.processes.iter().filter_map(|(pid, truth)| {
            Some((*pid, truth.frozen.filter(lives)?, truth.frozen_for?))
        });
        let Some((pid, id, to)) = self.rng.pick(&moving.collect::<Vec<_>>()) else { return };
        self.step(id.source, Input::Cancel { id });
        if self.truths.processes[&pid].can_run() {
            self.start_move(pid, to);
        }
    }

    /// Why a process cannot be frozen now: it is in a call, or its last move has yet to let it go. A real pipe that cannot go along stays, for calls.
    pub(crate) fn check_holdings(&self, node: NodeId, pid: Pid) -> Result<(), Refusal> {
        let here = &self.nodes[&node];
        let stays = self.relay_of(node, pid).is_some_and(|id| self.behind(node, id).is_none());
        let halts = self.holder_of(node, pid).is_some_and(|id| here.holders[&id].leaving.is_some());
        if stays || halts || here.locks.is_asking(pid) { Err(Refusal::Cancelled) } else { Ok(()) }
    }

    /// Makes the image of a frozen process.
    pub(crate) fn pack_holdings(&mut self, id: MoveId, pid: Pid, to: NodeId) {
        let host = self.truths.processes[&pid].host;
        let locks = host.and_then(|host| self.nodes[&id.source].locks.kernel.get(&host));
        let locks = locks.cloned().unwrap_or_default();
        let relay = self.bequeath(id.source, pid, to);
        self.holdings.insert(id, Holdings { locks, relay, socket: None });
        if !self.halt_socket(id, pid, to) {
            self.soon(id.source, Event::Packed(id));
        }
    }

    /// The move is decided.
    pub(crate) fn holdings_set_out(&mut self, id: MoveId, to: NodeId) {
        let Holdings { relay, socket, .. } = self.holdings[&id].clone();
        relay.into_iter().for_each(|bequest| self.relay_truths.goes_to(bequest.pipe, to));
        socket.into_iter().for_each(|(connection, _)| self.socket_goes_to(connection, to));
    }

    /// It is over for its source: the process stays, or it has left or is lost.
    pub(crate) fn settle_holdings(&mut self, id: MoveId, stays: bool) {
        if let Some(bequest) = self.holdings.get(&id).and_then(|holdings| holdings.relay) {
            self.settle_bequest(id.source, bequest, stays);
        }
        self.settle_socket(id, stays);
    }

    /// The process lives at its target.
    pub(crate) fn unpack_holdings(&mut self, node: NodeId, id: MoveId, pid: Pid) {
        let Holdings { relay, socket, .. } = self.holdings[&id].clone();
        relay.into_iter().for_each(|bequest| self.inherit_relay(node, pid, bequest));
        if let Some((connection, buffers)) = socket {
            let is_busy = !buffers.waiting.is_empty() && !buffers.unsent.is_empty();
            self.relay_truths.seen.moved_connected += u64::from(is_busy);
            self.hold_socket(node, pid, connection, Some(buffers));
        }
        self.check_owners();
    }

    /// When all is quiet: all readers read until nothing more comes, and have had all then.
    pub(crate) fn check_streams(&mut self) {
        while self.read_all() {
            self.rest();
        }
        let ups = self.connections().into_iter().map(|connection| connection.up);
        for pipe in self.outputs().into_iter().map(|(_, pipe)| pipe).chain(ups) {
            let writer_lives = self.writer_lives(pipe);
            self.relay_truths.reader_waits(pipe, writer_lives);
        }
        for (_, down) in self.receivers() {
            self.relay_truths.reader_waits(down, true);
        }
        self.relay_truths.check_excuses(&self.truths.cut_off);
    }

    /// Returns whether anybody has found anything.
    fn read_all(&mut self) -> bool {
        let mut has_found = false;
        for (home, pipe) in self.outputs() {
            has_found |= self.read_output(home, pipe, PIPE_BYTES);
        }
        for connection in self.connections() {
            has_found |= self.peer_receives(connection, PIPE_BYTES);
        }
        for (pid, _) in self.receivers() {
            has_found |= self.receive(pid, PIPE_BYTES);
        }
        has_found
    }

    /// When all processes have ended, every reader finds the end, and no relay is left.
    pub(crate) fn wind_up_holdings(&mut self) {
        self.check_streams();
        self.run_until(self.now + CLAIMED_WITHIN);
        self.check_streams();
        for (node, here) in &self.nodes {
            assert!(here.homes.is_empty() && here.relays.is_empty(), "{node} has relays left");
            assert!(here.sockets.is_empty() && here.holders.is_empty(), "{node} has sockets left");
            assert!(here.locks.coming.is_empty(), "locks still come to {node}");
        }
    }
}
