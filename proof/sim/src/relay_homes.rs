//! The home of a pipe whose writer moves, as `drivers/processes/src/remote/relays/succession.rs` has it: relays write in the order in which they
//! are named, and the pipe is open while one writes or is promised. Its reader is somebody of that node, who stays.

use crate::{
    Flaw,
    network::Holding,
    relay_truth::Output,
    relays::{FromHome, Heir, PIPE_BYTES, RelayId, ToHome, WINDOW},
    truth::Life,
    world::{Event, World},
};
use dunix_ids::NodeId;
use dunix_streams::{Receiving, Tell};
use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

/// How long a pipe waits for a relay that has been promised.
pub(crate) const CLAIMED_WITHIN: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct Home {
    unread: VecDeque<u8>,
    is_deserted: bool,
    carriers: BTreeMap<RelayId, Inflow>,
    /// Those that are to write, and have not come.
    pub(crate) promised: Vec<Heir>,
    /// Those that have come, and are not promised yet.
    waiting: Vec<(Heir, RelayId)>,
}

/// The stream of a relay that writes.
struct Inflow {
    node: NodeId,
    receiving: Receiving,
    come: VecDeque<u8>,
    is_broken: bool,
}

impl Home {
    fn is_open(&self) -> bool {
        !self.carriers.is_empty() || !self.promised.is_empty()
    }
}

impl World {
    fn home(&mut self, node: NodeId, pipe: Output) -> Option<&mut Home> {
        self.nodes.get_mut(&node)?.homes.get_mut(&pipe)
    }

    pub(crate) fn home_hears(
        &mut self,
        (node, from): (NodeId, NodeId),
        pipe: Output,
        id: RelayId,
        word: ToHome,
    ) {
        match word {
            ToHome::Open(None) => {
                let here = self.nodes.get_mut(&node).expect("the node lives");
                here.homes.insert(pipe, Home::default());
                self.admit((node, from), pipe, id, false);
            }
            ToHome::Open(Some(turn)) => self.claim(node, pipe, (from, turn), id),
            ToHome::Stream(tell, bytes) => {
                let home = self.home(node, pipe);
                let Some(inflow) = home.and_then(|home| home.carriers.get_mut(&id)) else { return };
                inflow.come.extend(bytes);
                let answer = match tell {
                    Tell::Data(count) => inflow.receiving.handle_data(count).map(|_| None),
                    Tell::Sync => inflow.receiving.handle_sync(),
                    Tell::Finish => inflow.receiving.handle_finish(),
                    _ => panic!("the home of {pipe:?} is told {tell:?}"),
                };
                if let Some(tell) = answer.expect("the relay keeps the rules") {
                    self.send_word(node, from, Holding::FromHome(id, FromHome::Stream(tell)));
                }
            }
            ToHome::Pass(heir) => {
                self.pass((node, from), pipe, heir);
                self.send_word(node, from, Holding::FromHome(id, FromHome::Passed));
            }
        }
        self.flow(node, pipe);
    }

    fn claim(&mut self, node: NodeId, pipe: Output, heir: Heir, id: RelayId) {
        let Some(home) = self.home(node, pipe) else {
            return self.send_word(node, heir.0, Holding::FromHome(id, FromHome::Reset));
        };
        if home.promised.extract_if(.., |promised| *promised == heir).count() > 0 {
            self.admit((node, heir.0), pipe, id, true);
        } else {
            home.waiting.push((heir, id));
        }
    }

    /// A node whose relay writes names one that goes on.
    fn pass(&mut self, (node, from): (NodeId, NodeId), pipe: Output, heir: Heir) {
        let may_come = self.is_linked(node, heir.0) || self.flaw == Some(Flaw::DeadHeirIsAwaited);
        let writes = |home: &&mut Home| home.carriers.values().any(|inflow| inflow.node == from);
        let Some(home) = self.home(node, pipe).filter(writes) else { return };
        if let Some(at) = home.waiting.iter().position(|(waiting, _)| *waiting == heir) {
            let (_, id) = home.waiting.remove(at);
            self.admit((node, heir.0), pipe, id, true);
        } else if may_come {
            home.promised.push(heir);
            self.after(CLAIMED_WITHIN, node, Event::GiveUpHeir(pipe, heir));
        }
    }

    fn admit(&mut self, (node, peer): (NodeId, NodeId), pipe: Output, id: RelayId, is_held: bool) {
        let (mut receiving, is_broken) = (Receiving::new(WINDOW), !self.is_linked(node, peer));
        if is_held {
            receiving.hold();
        }
        for word in [FromHome::Admitted].into_iter().chain(receiving.admit().map(FromHome::Stream))
        {
            self.send_word(node, peer, Holding::FromHome(id, word));
        }
        let inflow = Inflow { node: peer, receiving, come: VecDeque::new(), is_broken };
        self.home(node, pipe).expect("it is open").carriers.insert(id, inflow);
    }

    pub(crate) fn give_up_heir(&mut self, node: NodeId, pipe: Output, heir: Heir) {
        if let Some(home) = self.home(node, pipe) {
            home.promised.retain(|promised| *promised != heir);
            self.flow(node, pipe);
        }
    }

    /// What has come goes into the pipe as far as there is room, and relays end.
    fn flow(&mut self, node: NodeId, pipe: Output) {
        let Some(home) = self.home(node, pipe) else { return };
        let mut words = Vec::new();
        home.carriers.retain(|id, inflow| {
            let count = inflow.come.len().min(PIPE_BYTES - home.unread.len());
            home.unread.extend(inflow.come.drain(..count));
            let receiving = &mut inflow.receiving;
            let told =
                if home.is_deserted { receiving.stop() } else { receiving.consume(count as u64) };
            words.extend(told.map(|tell| (inflow.node, *id, FromHome::Stream(tell))));
            let is_lost = inflow.is_broken && inflow.come.is_empty();
            !receiving.is_over() && !is_lost
        });
        if !home.is_open() {
            words.extend(home.waiting.drain(..).map(|((peer, _), id)| (peer, id, FromHome::Reset)));
            if home.is_deserted {
                self.nodes.get_mut(&node).expect("the node lives").homes.remove(&pipe);
            }
        }
        for (peer, id, word) in words {
            self.send_word(node, peer, Holding::FromHome(id, word));
        }
    }

    /// The reader takes so many bytes at most, or finds the end; returns whether he has found anything.
    pub(crate) fn read_output(&mut self, node: NodeId, pipe: Output, most: usize) -> bool {
        let writer_lives = self.writer_lives(pipe);
        let Some(home) = self.home(node, pipe).filter(|home| !home.is_deserted) else {
            return false;
        };
        let bytes: Vec<u8> = home.unread.drain(..most.min(home.unread.len())).collect();
        if bytes.is_empty() && home.is_open() {
            return false;
        }
        if bytes.is_empty() {
            home.is_deserted = true;
            self.relay_truths.reader_sees_end(pipe, writer_lives);
        }
        self.relay_truths.read(pipe, &bytes);
        self.flow(node, pipe);
        true
    }

    pub(crate) fn writer_lives(&self, pipe: Output) -> bool {
        let writer = self.relay_truths.writer(pipe);
        writer.is_some_and(|pid| self.truths.processes[&pid].life == Life::Alive)
    }

    pub(crate) fn desert_output(&mut self, node: NodeId, pipe: Output) {
        self.home(node, pipe).expect("it is there").is_deserted = true;
        self.relay_truths.reader_closes(pipe);
        self.flow(node, pipe);
    }

    /// A link is down: its streams are broken, the turns that the peer has given never come, nor do its relays.
    pub(crate) fn break_homes(&mut self, node: NodeId, peer: NodeId) {
        let is_awaited = self.flaw == Some(Flaw::DeadHeirIsAwaited);
        for pipe in self.nodes[&node].homes.keys().copied().collect::<Vec<Output>>() {
            let home = self.home(node, pipe).expect("it is there");
            home.carriers.values_mut().for_each(|inflow| inflow.is_broken |= inflow.node == peer);
            home.promised.retain(|(heir, _)| *heir != peer || is_awaited);
            let void = home.waiting.extract_if(.., |((_, turn), _)| turn.giver == peer);
            for ((heir, _), id) in void.collect::<Vec<_>>() {
                self.send_word(node, heir, Holding::FromHome(id, FromHome::Reset));
            }
            self.flow(node, pipe);
        }
    }

    /// The pipes that somebody reads, and their homes.
    pub(crate) fn outputs(&self) -> Vec<(NodeId, Output)> {
        let all =
            self.nodes.iter().flat_map(|(node, here)| here.homes.iter().map(move |it| (node, it)));
        all.filter(|(_, (_, home))| !home.is_deserted)
            .map(|(node, (pipe, _))| (*node, *pipe))
            .collect()
    }
}
