//! Relays that follow who writes (decision 0037), in the order of `drivers/processes/src/remote/relays`: here the writer's node, in
//! [`relay_homes`](crate::relay_homes) the reader's.
//!
//! ```text
//! source: frozen: a turn is given --> left: its relay has had its own turn --> all has arrived --Pass, Passed--> Finish
//! target: adopted --Open, with that turn--> the writer fills his pipe --Admitted--> bytes flow
//! ```
//! What is in the writer's pipe does not move with him. All that programs see is told to [`RelayTruths`](crate::relay_truth::RelayTruths).

use crate::{Flaw, network::Holding, relay_truth::Output, world::World};
use dunix_ids::{NodeId, Pid};
use dunix_streams::{Sending, Tell};
use dunix_wire::processes::{relay::Turn, resident::PIPE_RELAYS_MAX};
use std::collections::VecDeque;

/// Small, so that both are used up all the time.
pub(crate) const WINDOW: u64 = 7;
pub(crate) const PIPE_BYTES: usize = 12;

/// Names a relay and its stream, for all nodes.
pub(crate) type RelayId = u64;
/// A relay that goes on where another one is, and its node.
pub(crate) type Heir = (NodeId, Turn);

/// What a relay says to the home of its pipe.
#[derive(Clone, Debug)]
pub(crate) enum ToHome {
    /// The first relay has no turn.
    Open(Option<Turn>),
    Stream(Tell, Vec<u8>),
    Pass(Heir),
}

/// What it hears from there.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FromHome {
    Admitted,
    /// It never has its turn.
    Reset,
    Stream(Tell),
    Passed,
}

/// What an image says of a relay that goes along.
#[derive(Clone, Copy)]
pub(crate) struct Bequest {
    pub(crate) pipe: Output,
    home: NodeId,
    /// The source's relay.
    last: RelayId,
    heir: Heir,
    behind: u8,
}

pub(crate) struct Relay {
    pipe: Output,
    pub(crate) home: NodeId,
    /// Who has the other end of its pipe at this node.
    pub(crate) writer: Option<Pid>,
    unsent: VecDeque<u8>,
    sending: Sending,
    /// How many earlier ones it waits for, at most.
    behind: u8,
    /// The home has taken it for one of its own, or never will.
    is_admitted: bool,
    /// It was the latter.
    has_gap: bool,
    pub(crate) is_done: bool,
    passing: Passing,
}

#[derive(Clone, Copy, PartialEq)]
enum Passing {
    No,
    /// Its writer is frozen, and may stay.
    Offered,
    /// He has left.
    Drains(Heir),
    Asked,
}

impl World {
    fn relay(&mut self, node: NodeId, id: RelayId) -> Option<&mut Relay> {
        self.nodes.get_mut(&node)?.relays.get_mut(&id)
    }

    /// The relay that carries on what a process writes.
    pub(crate) fn relay_of(&self, node: NodeId, pid: Pid) -> Option<RelayId> {
        let mut relays = self.nodes.get(&node)?.relays.iter();
        relays.find(|(_, relay)| relay.writer == Some(pid)).map(|(id, _)| *id)
    }

    /// A process gets an output that is read at another node, as if it had been started from there.
    pub(crate) fn open_output(&mut self, pid: Pid, home: NodeId) {
        let node = self.truths.processes[&pid].node;
        if node != home && self.relay_of(node, pid).is_none() {
            let pipe = self.relay_truths.opened(home, pid, node);
            self.start_relay(node, pid, (pipe, home), None);
        }
    }

    /// The process lives here.
    pub(crate) fn inherit_relay(&mut self, node: NodeId, pid: Pid, bequest: Bequest) {
        let Bequest { pipe, home, heir: (_, turn), behind, .. } = bequest;
        self.relay_truths.moved(pipe);
        self.start_relay(node, pid, (pipe, home), Some((turn, behind)));
    }

    fn start_relay(
        &mut self,
        node: NodeId,
        pid: Pid,
        (pipe, home): (Output, NodeId),
        follows: Option<(Turn, u8)>,
    ) {
        let (id, mut sending, (turn, behind)) =
            (self.rng.number(), Sending::new(WINDOW), follows.unzip());
        if turn.is_some() {
            sending.hold();
        }
        let is_done = !self.is_linked(node, home);
        let relay = Relay {
            pipe,
            home,
            writer: Some(pid),
            unsent: VecDeque::new(),
            sending,
            behind: behind.unwrap_or(0),
            is_admitted: is_done,
            has_gap: false,
            is_done,
            passing: Passing::No,
        };
        self.nodes.get_mut(&node).expect("the node lives").relays.insert(id, relay);
        self.send_word(node, home, Holding::ToHome(pipe, id, ToHome::Open(turn)));
    }

    /// A process writes what there is room for, or closes its end.
    pub(crate) fn write_output(&mut self, pid: Pid, closes: bool) {
        let node = self.truths.processes[&pid].node;
        let Some(id) = self.relay_of(node, pid) else { return };
        let Relay { pipe, is_done, ref unsent, .. } = self.nodes[&node].relays[&id];
        let held = unsent.len();
        if is_done && !closes {
            self.relay_truths.writer_is_refused(pipe);
        }
        // He may have been killed while he was frozen, and is about to be again.
        if closes || self.relay_truths.writer(pipe).is_none() {
            return self.close_output(node, pid);
        }
        let bytes = self.write_some(pipe, held);
        self.relay(node, id).expect("it has a writer").unsent.extend(bytes);
        self.pump(node, id);
    }

    /// Some bytes that are written to a buffer which holds so many.
    pub(crate) fn write_some(&mut self, pipe: Output, held: usize) -> Vec<u8> {
        let count = (PIPE_BYTES.saturating_sub(held) as u64).min(1 + self.rng.below(WINDOW));
        let bytes: Vec<u8> = (0..count).map(|_| self.rng.number().to_le_bytes()[0]).collect();
        self.relay_truths.wrote(pipe, &bytes);
        bytes
    }

    /// A host process has closed its end, or has ended.
    pub(crate) fn close_output(&mut self, node: NodeId, pid: Pid) {
        let Some(id) = self.relay_of(node, pid) else { return };
        let relay = self.relay(node, id).expect("it has a writer");
        relay.writer = None;
        let pipe = relay.pipe;
        self.relay_truths.writer_closes(pipe);
        self.pump(node, id);
    }

    /// The table has let go of a process. If that is frozen, its move sees to the rest.
    pub(crate) fn forget_writer(&mut self, node: NodeId, pid: Pid) {
        let relay = self.relay_of(node, pid).and_then(|id| self.relay(node, id));
        if relay.is_some_and(|relay| relay.passing != Passing::Offered) {
            self.close_output(node, pid);
        }
    }

    /// How many relays one that goes on after this would wait for; none if the pipe cannot go along.
    pub(crate) fn behind(&self, node: NodeId, id: RelayId) -> Option<u8> {
        let relay = &self.nodes[&node].relays[&id];
        let behind = Some(relay.behind).filter(|behind| (1..PIPE_RELAYS_MAX).contains(behind));
        (if relay.is_admitted { Some(0) } else { behind }).map(|behind| behind + 1)
    }

    /// A process is frozen. A pipe that nobody reads any more stays behind.
    pub(crate) fn bequeath(&mut self, node: NodeId, pid: Pid, to: NodeId) -> Option<Bequest> {
        let last = self.relay_of(node, pid)?;
        let (behind, turn) =
            (self.behind(node, last)?, Turn { giver: node, serial: self.rng.number() });
        let relay = self.relay(node, last)?;
        if relay.is_done {
            self.write_output(pid, false);
            return None;
        }
        relay.passing = Passing::Offered;
        Some(Bequest { pipe: relay.pipe, home: relay.home, last, heir: (to, turn), behind })
    }

    /// The move is over for its source: the process stays, or it has left or is lost.
    pub(crate) fn settle_bequest(&mut self, node: NodeId, bequest: Bequest, stays: bool) {
        let is_nameless = self.flaw == Some(Flaw::RelayNamesNoHeir);
        // A move may be lost after its process has left.
        let relay = self.relay(node, bequest.last);
        let Some(relay) = relay.filter(|relay| relay.passing == Passing::Offered) else { return };
        if stays {
            relay.passing = Passing::No;
            self.relay_truths.goes_to(bequest.pipe, node);
        } else {
            relay.passing = if is_nameless { Passing::No } else { Passing::Drains(bequest.heir) };
            relay.writer = None;
        }
        self.pump(node, bequest.last);
    }

    /// A relay goes on as far as it can.
    fn pump(&mut self, node: NodeId, id: RelayId) {
        let Some(home) = self.relay(node, id).map(|relay| relay.home) else { return };
        let (flaw, is_linked) = (self.flaw, self.is_linked(node, home));
        let relay = self.relay(node, id).expect("it is there");
        let (pipe, words) = (relay.pipe, relay.go_on(flaw));
        if relay.passing == Passing::Asked && !is_linked {
            relay.passing = Passing::No;
        }
        if relay.is_done && relay.writer.is_none() && relay.passing == Passing::No {
            self.nodes.get_mut(&node).expect("the node lives").relays.remove(&id);
        }
        for word in words {
            self.send_word(node, home, Holding::ToHome(pipe, id, word));
        }
    }

    pub(crate) fn relay_hears(&mut self, node: NodeId, id: RelayId, word: FromHome) {
        let Some(relay) = self.relay(node, id) else { return };
        match word {
            FromHome::Admitted => relay.is_admitted = true,
            FromHome::Reset => (relay.has_gap, relay.is_done) = (true, true),
            FromHome::Stream(Tell::Consumed(offset)) => {
                relay.sending.handle_consumed(offset).expect("the home keeps the rules");
            }
            FromHome::Stream(_) => relay.is_done = true,
            FromHome::Passed => relay.passing = Passing::No,
        }
        self.pump(node, id);
    }

    /// A link is down.
    pub(crate) fn break_relays(&mut self, node: NodeId, home: NodeId) {
        let relays = self.nodes[&node].relays.iter().filter(|(_, relay)| relay.home == home);
        for id in relays.map(|(id, _)| *id).collect::<Vec<RelayId>>() {
            self.relay_hears(node, id, FromHome::Reset);
        }
    }
}

impl Relay {
    /// Returns what the home is to be told.
    fn go_on(&mut self, flaw: Option<Flaw>) -> Vec<ToHome> {
        let mut words = Vec::new();
        let plain = |tell| ToHome::Stream(tell, Vec::new());
        self.is_done |= self.sending.is_over();
        if self.is_done {
            self.is_admitted = true;
            self.unsent.clear();
        } else if let Ok(Some(tell @ Tell::Data(count))) =
            self.sending.send(self.unsent.len() as u64)
        {
            let count = usize::try_from(count).expect("a window at most");
            words.push(ToHome::Stream(tell, self.unsent.drain(..count).collect()));
        }
        let is_sent = self.unsent.is_empty();
        let has_arrived = self.is_done || is_sent && self.sending.drained() == Ok(true);
        let has_credit = !self.is_done && self.sending.credit().is_ok_and(|credit| credit > 0);
        match self.passing {
            Passing::Drains(_) if !self.is_admitted => {}
            Passing::Drains(_) if self.has_gap && flaw != Some(Flaw::RefusedRelayPasses) => {
                self.passing = Passing::No;
            }
            Passing::Drains(heir) if has_arrived || flaw == Some(Flaw::RelayPassesAtOnce) => {
                self.passing = Passing::Asked;
                words.push(ToHome::Pass(heir));
            }
            Passing::Drains(_) if is_sent => words.extend(self.sending.ask_drained().map(plain)),
            Passing::Drains(_) | Passing::Asked => {}
            // The end of file is read as bytes are, on credit.
            _ if self.writer.is_none() && is_sent && has_credit => {
                words.extend(self.sending.finish().map(plain));
                self.is_done = self.sending.is_over();
            }
            _ => {}
        }
        words
    }
}
